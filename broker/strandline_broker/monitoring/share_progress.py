"""Reads the progress of the share groups that this broker coordinates, for their lag.

The group coordinator knows only a group's partitions. Their start offsets are in the share coordinators, which may be other
brokers. If a share coordinator does not respond, its previous response is used.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.errors import KafkaError
from strandline_broker.share.state import UNSET, SharePartitionKey, ShareSummary

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from strandline_broker.server.broker import Broker

logger = logging.getLogger(__name__)

MAX_SUMMARIES: Final = 10_000
"""Share partitions that are read in one round. Those that were read longest ago come first."""
_MAX_CONCURRENT_READS: Final = 500
"""Reads in flight. They share connections with the writes of acknowledgements, which must not wait long."""


class Progress(NamedTuple):
    """A group's offsets in a topic, by partition: committed offsets, or the start offsets of a share group.

    `completed` holds the number of acknowledged and archived offsets after each start offset.
    """

    group: str
    group_type: str
    topic: str
    offsets: Mapping[int, int]
    completed: Mapping[int, int]


class ShareProgress:
    """The last known summary of each share partition."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._keys: dict[tuple[str, str], list[SharePartitionKey]] = {}  # by group and topic name
        # None means that the partition has no state.
        self._summaries: dict[SharePartitionKey, ShareSummary | None] = {}
        # An ordered set, with the least recently requested partition first.
        self._queue: dict[SharePartitionKey, None] = {}

    async def refresh(self, timeout_s: float) -> None:
        """Read the summaries that are due, as far as the share coordinators respond in time."""
        await self._find_partitions()
        due = list(islice(self._queue, MAX_SUMMARIES))
        try:
            async with asyncio.timeout(timeout_s):
                for start in range(0, len(due), _MAX_CONCURRENT_READS):
                    await asyncio.gather(*map(self._read, due[start : start + _MAX_CONCURRENT_READS]))
        except TimeoutError:
            logger.debug("reading the start offsets of share groups timed out")

    async def _find_partitions(self) -> None:
        """List the share partitions, and forget those that no longer exist. New ones go to the front of the queue."""
        keys: dict[tuple[str, str], list[SharePartitionKey]] = defaultdict(list)
        current: dict[SharePartitionKey, None] = {}
        for slot in list(self._broker.groups.active_slots()):
            shard = slot.machine
            for group in shard.share_group_ids():
                for topic, topic_id, index in shard.share_partitions_of(group):
                    key = SharePartitionKey(group, topic_id, index)
                    keys[group, topic].append(key)
                    current[key] = None
                await asyncio.sleep(0)
        self._keys = keys
        for key in self._queue.keys() - current.keys():
            del self._queue[key]
            self._summaries.pop(key, None)
        new_keys = {key: None for key in current if key not in self._queue}
        self._queue = new_keys | self._queue

    async def _read(self, key: SharePartitionKey) -> None:
        # Requeue before reading, so that a partition whose read fails does not starve the others.
        del self._queue[key]
        self._queue[key] = None
        try:
            self._summaries[key] = await self._broker.share_state.summarize(key)
        except KafkaError as error:
            logger.debug("cannot read the start offset of %r: %r", key, error)

    def by_topic(self) -> Iterator[Progress]:
        """Yield each group's progress in each topic, unless a partition has not been read yet.

        A partition without a start offset is omitted, because no member has fetched from it.
        """
        for (group, topic), partitions in self._keys.items():
            if any(key not in self._summaries for key in partitions):
                continue
            offsets, completed = {}, {}
            for key in partitions:
                summary = self._summaries[key]
                if summary is not None and summary.start_offset != UNSET:
                    offsets[key.partition] = summary.start_offset
                    completed[key.partition] = max(summary.delivery_complete_count, 0)
            if offsets:
                yield Progress(group, "share", topic, offsets, completed)
