"""Decides which segments of tiered logs should be sealed before they are full (docs/design/tiering.md#what-is-uploaded).

A tiered log can delete a segment from the broker's volume after uploading it. Only a sealed segment can be uploaded. An
active segment is normally sealed when it reaches `segment.bytes` or the deadline for its upload, but twenty active segments
can fill a volume before either happens. Sealing some of them early lets their bytes move from right to left in this picture
of a log:

    |-- released --|-- backlog --|-- active --|
      in the bucket   sealed, and    not sealed
                      not uploaded

Each seal creates an object, so each rule has a minimum size. Smaller segments wait for the upload deadline. The caller
passes the chosen segments to `PartitionTier.request_seal` on their leaders. A follower seals where its leader has sealed.

A request names an offset, and the leader seals only if that offset is in its active segment. The requests of several
replicas thus create one object. A volume requests nothing for a log that an upload would not free: a compacted log, a log
with a guarded range, or a log whose uploads are off.
"""

from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline_broker.log.log import Log

MIN_SEAL_BYTES: Final = 1 << 20
"""The smallest segment that is sealed to free a volume, to start a new replica, or to match the leader's segments."""
MIN_RETENTION_SEAL_BYTES: Final = 16 << 20
"""The smallest segment that is sealed for local retention, which is less urgent than a full volume."""
ACTIVE_SHARE: Final = 0.25
"""The share of the usable space that active segments may take. The rest absorbs the writes during their uploads."""
MIN_ACTIVE_SHARE: Final = 0.02
"""The share of the volume that active segments may always take, because sealing them would hardly relieve it."""


class LocalBytes(NamedTuple):
    """The size of a tiered log on the volume, divided by what must happen before the bytes can be deleted.

    Segments that no upload would free are not counted. These are the segments of a compacted log, those that wait while
    uploads are switched off, and those that a guarded range keeps on the volume (from `log.tier.guarded_from` on).
    """

    log: Log
    released: int = 0
    """Segments that may be deleted now."""
    backlog: int = 0
    """Sealed segments that wait for their upload."""
    active: int = 0
    """The active segment, unless it is released."""
    blocked: int = 0
    """The part of `backlog` and `active` that an open transaction keeps from being uploaded."""


def measure_log(log: Log) -> LocalBytes:
    """Return how much of a log tiering can free."""
    tier, config = log.tier, log.config
    if tier is None or log.failed or config.compact:
        return LocalBytes(log)
    if log.end_offset <= tier.deletable_end:
        return LocalBytes(log, released=log.size_bytes)
    unreleased = _bytes_from_segment_of(log, tier.deletable_end)
    released = log.size_bytes - unreleased
    if not config.tierable or config.remote_log_copy_disable or tier.guarded_from < log.end_offset:
        return LocalBytes(log, released)
    blocked = 0
    if log.first_unstable_offset < log.active.base_offset:
        blocked = min(_bytes_from_segment_of(log, log.first_unstable_offset), unreleased)
    return LocalBytes(log, released, unreleased - log.active.size, log.active.size, blocked)


def _bytes_from_segment_of(log: Log, offset: int) -> int:
    """Return the total size of the segment that contains `offset` and of all later segments."""
    first = log.segment_of(max(offset, log.segments[0].base_offset))
    return sum(segment.size for segment in log.segments[first:])


def plan_seals(sizes: Sequence[LocalBytes], room_bytes: int, volume_bytes: int) -> dict[Log, int]:
    """Choose the segments to seal so that a volume does not fill up.

    The result maps a log to an offset, and asks the log's leader to seal the segment that contains this offset. It is empty
    while the bytes that are not uploaded yet stay within the share that active segments may take.

    `room_bytes` can be written before producers are throttled. The largest active segments are chosen first, so the objects
    are as large as the volume allows. For example, with 8 GiB of usable space the active segments may take 2 GiB. Twenty
    equally busy partitions then settle at objects of about 200 MiB.
    """
    active_bytes = sum(size.active for size in sizes)
    usable_bytes = room_bytes + active_bytes + sum(size.released for size in sizes)
    allowed_bytes = max(ACTIVE_SHARE * usable_bytes, MIN_ACTIVE_SHARE * volume_bytes)
    seals: dict[Log, int] = {}
    if active_bytes + sum(size.backlog for size in sizes) <= allowed_bytes:
        return seals
    # A follower can have sealed a segment whose records are still in the leader's active segment. That backlog is not
    # uploaded until the leader seals too, so request a seal at the last offset of the backlog. If the leader has already
    # sealed that offset, the request has no effect.
    for size in sizes:
        if size.backlog >= MIN_SEAL_BYTES:
            seals[size.log] = size.log.active.base_offset - 1
    for size in sorted(sizes, key=lambda size: size.active, reverse=True):
        if active_bytes <= allowed_bytes or size.active < MIN_SEAL_BYTES:
            break
        active_bytes -= size.active
        log = size.log
        assert log.tier is not None, "only a tiered log has active bytes"
        seals[log] = max(log.active.base_offset, log.tier.deletable_end)
    return seals


def exceeds_local_retention(log: Log, now_ms: int) -> bool:
    """Return whether the active segment is larger or older than local retention allows, and worth an object."""
    active = log.active
    if active.size < MIN_RETENTION_SEAL_BYTES or log.config.compact:
        return False
    retention_ms, retention_bytes = log.config.local_retention
    is_too_large = 0 <= retention_bytes < active.size
    is_too_old = 0 <= retention_ms < log.age_ms(active.base_offset, now_ms)
    return is_too_large or is_too_old


def seal_with_leader(log: Log, now_ms: int) -> None:
    """On a follower, seal the active segment if the next record begins a segment of the leader. Raises KafkaError.

    If both replicas end their segments at the same offset, one upload by the leader lets the follower delete a whole
    segment too. The follower learns the leader's boundaries from `log.state.append_times`. The leader stores a *mark*, an
    offset with its append time, for the first record of each segment, and a Fetch response has records of only one
    segment. A mark at the follower's log end therefore shows where a segment of the leader begins.
    """
    if (
        log.append_times.has_mark(log.end_offset)
        and log.active.size >= MIN_SEAL_BYTES
        and not log.config.compact
    ):
        log.seal(now_ms)


def seal_if_released(log: Log, now_ms: int) -> None:
    """Seal an active segment whose records are all in the bucket, so that it can be deleted. Raises KafkaError.

    A follower has such a segment if no record has followed the leader's last upload.
    """
    tier = log.tier
    if tier is not None and log.active.size >= MIN_SEAL_BYTES and log.end_offset <= tier.deletable_end:
        log.seal(now_ms)
