"""Decides when the bucket's copy of a compacted log is uploaded again, and which local records have expired.

Every replica keeps the whole of a compacted log, and the bucket has only a copy
(docs/design/tiering.md#compacted-topics). The cleaner removes superseded records from the local log, but uploaded objects
are immutable, so the copy keeps those records and grows. The leader therefore occasionally does a *rewrite*: it uploads
its log again from some offset on, and replaces the objects from that offset on. There are three reasons for a rewrite:

- It frees at least as many bytes in the bucket as it uploads.
- Removed records must leave the bucket within a week, or within `max.compaction.lag.ms` and at a flush. This is a
  *refresh*.
- The cleaner has joined so many small segments that the copy has far more objects than the log has segments.

The archiver calls `rewrite_start` to decide. `Tiering` calls `expired_below` wherever retention depends on the local log.

A change of `cleanup.policy` has these effects:

- If `compact` is added, replicas stop offloading. A replica removes no tombstone or marker until the log start has passed
  the offloaded records, or it has the whole log again.
- If `compact` is removed and the cleaner has removed records, the leader rewrites the whole copy. Until then, nothing is
  offloaded, and retention measures the local log. A replica then deletes its segments below `removed_below` in one step,
  so a consumer never reads a value in the bucket and misses its tombstone on the volume.
"""

import zlib
from typing import TYPE_CHECKING

from strandline_broker.log.config import LONG_MAX
from strandline_broker.log.housekeeping.fragmentation import allowance
from strandline_broker.log.segments.record_times import is_older
from strandline_broker.log.segments.scan import CorruptBatch
from strandline_broker.tiering.pacing import MAX_GAP_S
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_tiered.formats.manifest import Manifest, PageRef, parts_above
from strandline_tiered.protocol.replacement import rewrite_starts, worthwhile_rewrite

if TYPE_CHECKING:
    from strandline_broker.log.log import Log
    from strandline_tiered.formats.keys import PartitionKeys

MIN_REFRESH_MS = 24 * 3_600_000
"""Minimum time between the rewrites that `max.compaction.lag.ms` causes. It limits their cost to one log per day."""
DEFAULT_REFRESH_MS = 7 * 24 * 3_600_000
"""How long removed records may stay in the bucket if the topic does not set `max.compaction.lag.ms`."""
REFRESH_SPREAD_MS = 3_600_000
"""The period over which those *weekly* refreshes become due, so that an election does not start one at once."""
REFRESH_BYTES_PER_S = 10_000_000
"""The average rate of a broker's weekly refreshes, which leaves the upload slots to new records."""
_REFRESH_SHARE = 0.25
"""The part of a configured bandwidth limit that weekly refreshes may use."""


def bytes_from(log: Log, offset: int) -> int:
    """Return the size of the local log from `offset` on. Raises KafkaError(KAFKA_STORAGE_ERROR)."""
    if offset <= log.start_offset:
        return log.size_bytes
    first = log.segment_of(offset)
    try:
        before = log.segments[first].position_of(offset)
    except (OSError, CorruptBatch) as error:
        raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"{log.directory}: {error}") from error
    return sum(segment.size for segment in log.segments[first:]) - before


class RefreshSchedule:
    """Decides when a partition's refresh is due, during a leadership that began at `elected_at_ms`."""

    def __init__(self, keys: PartitionKeys, leader_epoch: int, elected_at_ms: int) -> None:
        self._elected_at_ms = elected_at_ms
        # The delay differs in each epoch, so that a partition with frequent elections also gets its turn.
        seed = f"{keys.topic_id}/{keys.partition}/{leader_epoch}"
        self._delay_ms = zlib.crc32(seed.encode()) % REFRESH_SPREAD_MS

    def is_due(self, lag_ms: int, copied_at_ms: int, now_ms: int) -> bool:
        """Whether the bucket may have kept removed records for too long. `lag_ms` is `max.compaction.lag.ms`."""
        if lag_ms != LONG_MAX:
            return now_ms - copied_at_ms > max(lag_ms, MIN_REFRESH_MS)
        # After an upgrade or a long suspension, all copies are overdue when their leaders are elected.
        earliest_ms = max(copied_at_ms + DEFAULT_REFRESH_MS - REFRESH_SPREAD_MS, self._elected_at_ms)
        return now_ms > earliest_ms + self._delay_ms


def refresh_gap_s(log_bytes: int, limit_bytes_per_s: int) -> float:
    """Return the time from a log's weekly refresh to the broker's next one. The bandwidth limit is 0 if there is none."""
    bytes_per_s: float = REFRESH_BYTES_PER_S
    if limit_bytes_per_s:
        bytes_per_s = min(bytes_per_s, _REFRESH_SHARE * limit_bytes_per_s)
    return max(MAX_GAP_S, log_bytes / bytes_per_s)


def rewrite_start(log: Log, manifest: Manifest, *, is_refresh_due: bool) -> int | None:
    """Return the offset from which the bucket's copy should be rewritten, or None if no rewrite is due.

    Raises KafkaError if the local log cannot be read.
    """
    starts = rewrite_starts(manifest, log.start_offset, log.compaction.offsets.removed_below)
    if _is_fragmented(log, manifest, starts[0]) or (is_refresh_due and has_removed_records(log, manifest)):
        return starts[0]
    not_uploaded_bytes = bytes_from(log, manifest.end_offset)

    def local_bytes(start: int) -> int:
        """Return the local size of the records from `start` to the manifest's end, which a rewrite would replace."""
        return bytes_from(log, start) - not_uploaded_bytes

    return worthwhile_rewrite(manifest, starts, local_bytes)


def has_removed_records(log: Log, manifest: Manifest) -> bool:
    """Whether the bucket's copy may have records that the cleaner has removed. Raises KafkaError."""
    start = rewrite_starts(manifest, log.start_offset, log.compaction.offsets.removed_below)[0]
    stored_bytes = sum(part.size for part in manifest.parts if part.end_offset > start)
    # The cleaned log can also be the larger one, because a delete horizon lengthens the timestamp deltas in a tombstone's
    # batch.
    return stored_bytes > 0 and stored_bytes != bytes_from(log, start) - bytes_from(log, manifest.end_offset)


def _is_fragmented(log: Log, manifest: Manifest, start: int) -> bool:
    """Whether a rewrite from `start`, which stores one object for each segment, saves more than the log's allowance."""
    replaced = sum(part.count if isinstance(part, PageRef) else 1 for part in parts_above(manifest, start))
    return replaced - len(log.segments) > allowance(log.size_bytes)


def expired_below(log: Log, high_watermark: int, now_ms: int) -> int:
    """Return the log start offset that `retention.ms` and `retention.bytes` require of the local log.

    Whole segments expire, oldest first, up to the first one that must stay or that has uncommitted records. The size of
    the bucket's copy does not count, because the copy also holds records that the cleaner has removed.
    """
    config = log.config
    # Without `retention.bytes`, the excess is negative, so that not even an empty segment fits into it.
    excess_bytes = log.size_bytes - config.retention_bytes if config.retention_bytes >= 0 else -1
    ends = [*(segment.base_offset for segment in log.segments[1:]), log.end_offset]
    log_start = log.start_offset
    for segment, end in zip(log.segments, ends, strict=True):
        is_deleted = end <= log_start
        is_old = config.retention_ms >= 0 and is_older(segment, now_ms - config.retention_ms)
        is_excess = excess_bytes >= segment.size
        if end > high_watermark or not (is_deleted or is_old or is_excess):
            break
        excess_bytes -= segment.size
        log_start = max(log_start, end)
    return log_start
