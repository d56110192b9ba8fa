"""Finds the damage that a consumer has met, without waiting for the next scrub (docs/design/log.md#damage-on-the-volume).

Between two scrubs, the broker can send Java's consumer a damaged batch, because `sendfile` passes the bytes from the file
straight to the socket. Only the client sees the wrong checksum, and the Kafka protocol has no way to report it. The client
is stuck, and keeps fetching the same offset.

The broker takes such repeats as a hint. It counts them for each offset, and verifies the batches at the offset with the
most repeats. Healthy consumer groups also fetch the same offsets as each other, so most hints are false. The broker
therefore runs at most one check per `CHECK_INTERVAL_S`.
"""

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from strandline_broker.log.segments.scan import CorruptBatch, iter_verified
from strandline_broker.seams.threads import sharing_gil
from strandline_protocol.errors import KafkaError

if TYPE_CHECKING:
    from collections.abc import Callable
    from concurrent.futures import Executor

    from strandline_broker.log.log import Log
    from strandline_protocol.file_range import ReadableFile

logger = logging.getLogger(__name__)

REPEAT_AFTER_S: Final = 1.0
"""The time that must pass before another fetch of the same offset counts as a repeat.

All consumers at the log end fetch the same offset within moments of each other, which is no sign of damage.
"""
CHECK_INTERVAL_S: Final = 0.5
_CHECKED_BYTES: Final = 1 << 20
"""The default of `max.partition.fetch.bytes`. A check covers the batches that begin within this size, and the next one,
which confirms their offsets."""
_MAX_TRACKED: Final = 16_384
"""The most offsets to remember. At this limit all are forgotten, and a stuck consumer soon adds its offset again."""


class RepeatedReads:
    """The recently fetched offsets of one broker.

    This class has no task of its own. It calls `wake` when it has an offset to check, and its owner then calls
    `check_if_due` at the time `due_at`.
    """

    def __init__(self, executor: Executor, wake: Callable[[], None]) -> None:
        self._executor = executor
        self._wake = wake
        self._loop = asyncio.get_running_loop()
        # For each log directory and offset: when the last counted fetch arrived, and the number of repeats until then.
        # These are plain tuples, because `note` runs on the fetch path.
        self._fetches: dict[tuple[str, int], tuple[float, int]] = {}
        # The fetch with the most repeats since the last check. A blocked consumer soon outranks the healthy ones.
        self._candidate: tuple[Log, int] | None = None
        self._candidate_repeats = 0
        self._next_check_at = 0.0

    @property
    def due_at(self) -> float | None:
        """The loop time at which `check_if_due` has work, or None."""
        return self._next_check_at if self._candidate is not None else None

    def note(self, log: Log, offset: int) -> None:
        """Record that a consumer is sent the records from `offset` on."""
        key, now = (log.directory, offset), self._loop.time()
        last = self._fetches.get(key)
        if last is None:
            if len(self._fetches) >= _MAX_TRACKED:
                self._fetches.clear()
            self._fetches[key] = (now, 0)
            return
        counted_at, repeats = last
        if now < counted_at + REPEAT_AFTER_S:
            return
        repeats += 1
        self._fetches[key] = (now, repeats)
        if repeats > self._candidate_repeats:
            self._candidate, self._candidate_repeats = (log, offset), repeats
            self._wake()

    async def check_if_due(self) -> None:
        """Verify the batches of the most repeated fetch, and report any damage to their log."""
        if self._candidate is None or self._loop.time() < self._next_check_at:
            return
        log, offset = self._candidate
        self._candidate, self._candidate_repeats = None, 0
        self._fetches.pop((log.directory, offset), None)
        if log.failed:
            return

        def locate() -> tuple[ReadableFile, int, int, range]:
            segment = log.segments[log.segment_of(offset)]
            position = segment.position_of(offset)
            segment.require_cached(position, 0)
            return segment.file, position, segment.size, range(segment.base_offset, segment.next_offset)

        try:
            file, start, end, offsets = await log.when_cached(locate)
            await self._loop.run_in_executor(self._executor, _verify, file, start, end, offsets)
        except (CorruptBatch, KafkaError, OSError) as error:
            logger.info("%s: a consumer keeps fetching offset %d: %s", log.directory, offset, error)
            if not log.failed:
                log.report_damage(offset)
        self._next_check_at = self._loop.time() + CHECK_INTERVAL_S


def _verify(file: ReadableFile, start: int, end: int, offsets: range) -> None:
    """Verify the first batches between two positions. Blocks. Raises CorruptBatch, OSError.

    The checksums do not cover the offsets, which must rise and stay within the segment's `offsets`.
    """
    next_offset = offsets.start
    for position, header in sharing_gil(iter_verified(file, start, end)):
        if header.base_offset < next_offset or header.next_offset > offsets.stop:
            raise CorruptBatch(file.path, position, f"offset {header.base_offset} is out of order")
        next_offset = header.next_offset
        if position >= start + _CHECKED_BYTES:
            return
