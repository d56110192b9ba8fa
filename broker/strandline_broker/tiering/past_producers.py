"""Computes the producer state that a log had at an earlier offset.

An uploaded object stores the state at its end, and a new replica receives the state at its start. Without it, a replica
would not recognize the retry of an earlier batch, or a transaction that is open there.

The state comes from the log's `ProducerHistory`, and is usually the snapshot at a segment's end.
"""

from typing import TYPE_CHECKING

from strandline_broker.log.producers import ProducerState
from strandline_broker.log.producers import decode as decode_snapshot
from strandline_broker.log.producers import encode as encode_snapshot
from strandline_broker.log.segments.scan import CorruptBatch
from strandline_broker.log.state.producer_history import Base, segments_between

if TYPE_CHECKING:
    from strandline_broker.log.log import Log
    from strandline_broker.log.segments.segment import Segment

_RECENT_STATES = 4
"""The number of results of `producers_at` that are cached per partition. Each concurrent upload continues from one."""


def producers_at(
    log: Log,
    segments: list[Segment],
    snapshots: list[int],
    offset: int,
    rebuilt: dict[int, bytes] | None = None,
    earliest_ms: int = 0,
) -> bytes:
    """Return the encoded producer state at `offset`, which lies in the last of `segments`. Blocks.

    `snapshots` are the offsets at which the log has a snapshot file. The result is added to the cache `rebuilt`, by
    offset, and later calls use it like a snapshot. A backlog without snapshots would otherwise be replayed for each upload.
    A replay omits the snapshot's producers that have expired at `earliest_ms`, or they would accumulate. Raises OSError,
    CorruptBatch.
    """
    rebuilt = {} if rebuilt is None else rebuilt
    base = log.history.base_at(segments, offset, snapshots)
    if base.offset == offset and base.encoded is not None:
        return base.encoded
    cached = {start: data for start, data in rebuilt.copy().items() if base.offset <= start <= offset}
    if cached:
        base = Base(max(cached), decode_snapshot(cached[max(cached)]), base.is_exact)
    producers = log.history.state_at(
        segments, offset, _without_expired(base, log, earliest_ms), is_concurrent=True
    )
    for gap in producers.replay_gaps:
        # An administrator unblocks the uploads of a damaged log by deleting the lost records.
        if gap.end_offset > log.start_offset:
            segment = segments_between(segments, gap.first_offset, gap.end_offset)[0]
            raise CorruptBatch(segment.path, 0, f"the batch at offset {gap.first_offset} is damaged")
    producers.end_deleted_gaps(log.start_offset)
    encoded = encode_snapshot(producers)
    rebuilt[offset] = encoded
    for old_offset in list(rebuilt)[:-_RECENT_STATES]:
        rebuilt.pop(old_offset, None)  # another upload's thread may have removed it
    return encoded


def _without_expired(base: Base, log: Log, earliest_ms: int) -> Base:
    producers = ProducerState(expiration_ms=log.producers.expiration_ms)
    producers.load(base.entries, base.offset)
    now_ms = max(log.now_ms, earliest_ms)
    producers.expire(now_ms, now_ms - earliest_ms)
    return Base(base.offset, list(producers), base.is_exact)
