"""Computes where the new replicas of a tiered partition start (docs/design/tiering.md#claim-then-read-write-then-look).

A new replica starts where the bucket ends, and copies only newer records. It needs the leader epochs and the producer
state at that offset. The leader takes both from its local log, so a reassignment works while the bucket is unavailable.

The result is stored in `PartitionTier.start`, from where Fetch responses take it. Replicas that arrive together share one
result.

On a new replica's first fetch, the leader seals and uploads its active segment, and the replica waits at most 15 s for
that. A replica that returns with an old log starts over in the same way if a reassignment adds it, or if the tiered data
that it lacks exceeds the data on its disk.
"""

import asyncio
import logging
import math
from collections.abc import Iterator
from concurrent.futures import Executor
from contextlib import contextmanager
from typing import TYPE_CHECKING

from strandline_broker.log.segments.scan import CorruptBatch
from strandline_broker.tiering.past_producers import producers_at
from strandline_protocol.errors import KafkaError
from strandline_protocol.fetch_tags import TierStart

if TYPE_CHECKING:
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock

logger = logging.getLogger(__name__)

START_VALID_S = 30.0
"""How long a computed start offset for new replicas is reused."""
MAX_START_BYTES = 1 << 20
"""Maximum size of the producer state sent to a new replica. The replica reads a larger state from the bucket."""


class ReplicaStart:
    """The start for new replicas in one leader epoch. `executor` reads the log.

    If the start is not ready, the archiver calls `begin_refresh`. Its task then enters `refreshing`, uploads the records
    that the replicas should not have to copy, and calls `compute`.
    """

    def __init__(self, partition: Partition, executor: Executor, clock: Clock) -> None:
        assert partition.tier is not None, "only tiered partitions are archived"
        self._partition = partition
        self._tier = partition.tier
        self._leading = partition.tier.require_leading()
        self._executor = executor
        self._clock = clock
        self._is_refreshing = False
        # The monotonic time until which the result of the last refresh is reused.
        self._valid_until = -math.inf

    @property
    def is_ready(self) -> bool:
        """Whether a new replica can use the result of the last refresh."""
        start = self._leading.start
        is_recent = self._clock.monotonic() < self._valid_until
        is_in_local_log = start is None or start.offset >= self._partition.log.start_offset
        return is_recent and is_in_local_log

    def begin_refresh(self) -> bool:
        """Reserve the next refresh for the caller, or return False if a refresh is already in progress."""
        if self._is_refreshing:
            return False
        self._is_refreshing = True
        return True

    @contextmanager
    def refreshing(self) -> Iterator[None]:
        """End the refresh after the block. A storage error is logged, and leaves the replicas without a start."""
        try:
            yield
        except (OSError, CorruptBatch, KafkaError) as error:
            logger.warning(
                "%r: new replicas must load their initial state from the bucket: %s", self._partition, error
            )
            self._leading.start = None
        finally:
            self._is_refreshing = False
            self._valid_until = self._clock.monotonic() + START_VALID_S

    async def compute(self) -> None:
        """Set the start to the end of the tiered data, or to None if the state there is too large to send.

        Everything below the local start offset is known to be tiered, even while the manifest cannot be loaded. Raises
        OSError, CorruptBatch.
        """
        log = self._partition.log
        offset = max(min(self._tier.tiered_through, self._tier.guarded_from), log.start_offset)
        epochs = tuple((epoch, start) for epoch, start in log.epochs.entries if start < offset)
        # The thread gets copies, because the log's lists change on the event loop.
        segments = log.segments[: log.segment_of(offset) + 1]
        snapshots = list(log.snapshots)
        producers = await asyncio.get_running_loop().run_in_executor(
            self._executor, producers_at, log, segments, snapshots, offset
        )
        self._leading.start = (
            TierStart(offset, epochs, producers) if len(producers) <= MAX_START_BYTES else None
        )
