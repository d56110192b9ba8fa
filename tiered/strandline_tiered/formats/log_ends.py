"""Where the partitions end in a restore point or a tail, and the JSON form of that (docs/design/backup.md#tails). Pure.

The next tail starts at these ends, and a restore to a tail stops there.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple
from uuid import UUID

from strandline_tiered.formats import envelope
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.epochs import NO_EPOCH
from strandline_tiered.formats.point_cut import Cut, OpenTransaction, check_cut


class LogEnd(NamedTuple):
    """Where one partition ends. The defaults describe a new partition."""

    offset: int = 0
    """The offset after the last record."""
    epoch: int = NO_EPOCH
    """The leader epoch of the last record, or `NO_EPOCH` if no record is left."""
    log_start: int = 0
    """The log start offset. It never decreases from one tail to the next."""
    open_transactions: tuple[OpenTransaction, ...] = ()
    """Oldest first. A point from before format 11 has them only in its parts."""

    @property
    def cut(self) -> Cut:
        """The cut at this end, without a manifest."""
        return Cut(self.offset, None, self.open_transactions)


type LogEnds = Mapping[tuple[UUID, int], LogEnd]
"""By topic id and partition index."""


def ends_to_json(ends: LogEnds) -> dict[str, list[Any]]:
    """Return {topic id: [[partition, offset, epoch, log start, [open transaction, ...]], ...]}."""
    topics: dict[UUID, list[Any]] = {}
    for (topic_id, index), (offset, epoch, log_start, transactions) in ends.items():
        row = (index, offset, epoch, log_start, tuple(map(tuple, transactions)))
        topics.setdefault(topic_id, []).append(row)
    return {str(topic_id): rows for topic_id, rows in topics.items()}


def ends_of(topics: Mapping[str, Sequence[Sequence[Any]]]) -> dict[tuple[UUID, int], LogEnd]:
    """Return the inverse of `ends_to_json`. Raises FormatError, or one of `envelope.MALFORMED` for a wrong shape."""
    ends = {}
    for text, rows in topics.items():
        topic_id = envelope.uuid(text, "topic id")
        for index, *fields in rows:
            ends[topic_id, envelope.number(index, "partition")] = _end_of(*fields)
    return ends


def _end_of(offset: int, epoch: int, log_start: int, transactions: Sequence[Sequence[int]]) -> LogEnd:
    end = LogEnd(
        envelope.number(offset, "end offset"),
        envelope.number(epoch, "leader epoch", least=NO_EPOCH),
        envelope.number(log_start, "log start offset"),
        tuple([OpenTransaction(*envelope.numbers(*transaction)) for transaction in transactions]),
    )
    if end.log_start > end.offset:
        raise FormatError(f"a log cannot start at offset {end.log_start} and end at {end.offset}")
    if end.open_transactions:
        check_cut(end.cut)
    return end
