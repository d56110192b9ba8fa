"""Gives a tiered log the producer snapshot at its next local start, before retention offloads the earlier segments.

The roll has usually written that snapshot. It is missing if recovery or a repair has dropped it, or if it was too large
to keep. The offloading then waits for a *rebuild*, which replays the batches since the previous snapshot.

A rebuild is a series of short steps in the log's `FileChanges`, because a roll and its acknowledgements wait for all
earlier steps. The logs of a broker take turns (`disk/turns.py`), because an upgrade or a crash affects many at once.
If the rebuild fails, for example at a damaged range, the offloading continues without the snapshot.
"""

import errno
import logging
from collections import deque
from typing import TYPE_CHECKING, Final

from strandline_broker.log.producers import NO_OFFSET, ProducerState, encode, replay_segment
from strandline_broker.log.state.producer_history import segments_between
from strandline_broker.seams.disk import DiskError
from strandline_broker.seams.threads import sharing_gil

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline_broker.log.log import Log
    from strandline_broker.log.segments.segment import Segment
    from strandline_protocol.batch import BatchHeader

logger = logging.getLogger(__name__)
STEP_BYTES: Final = 256 << 10
"""The size of the batches that one step replays. That is at most 4,000 batches."""


def prepare_start(log: Log, offset: int) -> int:
    """Return how far the local start may move toward the segment at `offset` now, and begin a rebuild if it needs one."""
    history, first_offset = log.history, log.segments[0].base_offset
    if not _needs_rebuild(log, offset):
        return offset
    # Use a finished rebuild first. A busy log could otherwise want a later offset after each one, and never offload.
    if not _has_rebuilt(log, offset) and history.rebuilding_offset is None:
        _Rebuild(log, offset).start()
    if history.rebuilt_offset is not None and _has_rebuilt(log, offset):
        return history.rebuilt_offset
    return first_offset


def _has_rebuilt(log: Log, end_offset: int) -> bool:
    """Return whether a finished rebuild allows the deletion of some segments below `end_offset`."""
    offset = log.history.rebuilt_offset
    return offset is not None and log.segments[1].base_offset <= offset <= end_offset


def _needs_rebuild(log: Log, offset: int) -> bool:
    """Return whether the log would lack the state of offloaded batches, and a replay can supply it."""
    if log.tier is None or offset <= log.tier.log_start or offset in log.snapshots.offsets:
        return False
    previous_offset = max((snapshot for snapshot in log.snapshots if snapshot < offset), default=0)
    return _has_all_batches_from(log, previous_offset)


def _has_all_batches_from(log: Log, offset: int) -> bool:
    return offset >= max(log.segments[0].base_offset, log.compaction.offsets.compacted_below)


class _Rebuild:
    """Writes a missing snapshot. The replay runs in threads, and `_continue` on the event loop."""

    def __init__(self, log: Log, offset: int) -> None:
        self._log = log
        self._offset = offset
        self._revision = log.history.revision
        self._live_ids = {entry.producer_id for entry in log.producers}
        self._producers = ProducerState()
        # The offset at which the replay begins, once the first step has loaded the state there.
        self._base_offset: int | None = None
        # The segments that remain to be read, and the position in the first of them.
        self._segments = deque(log.segments[: log.segment_of(offset)])
        self._position = 0
        self._snapshot: bytes | None = None

    def start(self) -> None:
        """Queue the first step, or run all steps if the log's changes are inline."""
        changes = self._log.changes
        self._log.history.begin_rebuild(self._offset)
        if changes.is_inline:
            changes.add(self._complete, self._continue, self._give_up)
        else:
            self._log.turns.request(changes, self._add_step)

    def _add_step(self) -> None:
        if not self._is_cancelled:
            self._log.changes.add(self._advance, self._continue, self._give_up, background=True)

    def _complete(self) -> None:
        while self._snapshot is None:
            self._advance()

    def _advance(self) -> None:
        """Replay the next batches, and encode the snapshot after the last one. Blocks. Raises DiskError."""
        if self._base_offset is None:
            self._base_offset = self._load_base()
        if self._segments:
            self._replay_next(self._segments[0], self._base_offset)
        if self._producers.replay_gaps:
            raise DiskError(errno.EBADMSG, f"offset {self._producers.replay_gaps[0].first_offset} is damaged")
        if not self._segments:
            # Expired producers would otherwise pass from each rebuilt snapshot to the next.
            self._snapshot = encode(
                entry
                for entry in self._producers
                if entry.producer_id in self._live_ids or entry.txn_first_offset != NO_OFFSET
            )

    def _replay_next(self, segment: Segment, base_offset: int) -> None:
        segment.was_replayed = True
        try:
            replay_segment(self._producers, segment, self._next_headers(segment), base_offset, self._offset)
        finally:
            # The event loop may have deleted the segment meanwhile, and a later step may reuse its path.
            self._log.files.evict(segment.path)
        self._producers.take_aborted()  # the indexes have them
        self._producers.settle_transactions(self._offset)

    def _load_base(self) -> int:
        segments = list(self._segments)
        base = self._log.history.base_at(segments, self._offset)
        if not base.is_exact:
            raise DiskError(errno.EBADMSG, "no earlier snapshot is intact")
        self._producers.load(base.entries, base.offset)
        self._segments = deque(segments_between(segments, base.offset, self._offset))
        return base.offset

    def _next_headers(self, segment: Segment) -> Iterator[tuple[int, BatchHeader]]:
        """Yield the headers of one step, and move past them."""
        end_position = self._position + STEP_BYTES
        for position, header in sharing_gil(segment.intact_headers(self._position)):
            if position >= end_position:
                self._position = position
                return
            if header.base_offset >= self._offset:
                raise DiskError(
                    errno.EBADMSG, f"a batch has the wrong offset {header.base_offset}", segment.path
                )
            yield position, header
        self._segments.popleft()
        self._position = 0

    @property
    def _is_cancelled(self) -> bool:
        return bool(self._log.failed) or self._log.history.revision != self._revision

    def _continue(self) -> None:
        log = self._log
        if self._is_cancelled:
            return
        assert self._base_offset is not None
        if not _has_all_batches_from(log, self._base_offset):
            log.history.end_rebuild()  # a deletion or a cleaning has overtaken the replay
        elif self._snapshot is not None:
            log.snapshots.insert(self._offset, self._snapshot, log.transaction_check())
            log.snapshots.keep_for_start(self._offset)
            log.history.end_rebuild()
        elif log.changes.is_inline or log.cleaning is not None:
            log.history.cancel_rebuild()  # the log is closing, or its segments are being replaced
        else:
            log.turns.request(log.changes, self._add_step)

    def _give_up(self, error: OSError) -> None:
        if not self._is_cancelled:
            logger.warning(
                "%s: cannot rebuild the producer snapshot at %d: %s", self._log.directory, self._offset, error
            )
            self._log.history.end_rebuild()
