"""Looks up a partition's records by their timestamps, on the volume and in the bucket.

The bucket is searched only below the start of the local log. That boundary can move while a lookup waits for the disk or
the bucket, because local retention deletes uploaded segments. Each lookup orders its searches so that it misses no record.
"""

from typing import TYPE_CHECKING, Protocol

from strandline_broker.replica.remote import OffsetAt, RemoteError, RemoteLog
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from strandline_broker.log.log import Log
    from strandline_broker.replica.tier import PartitionTier


class Tiers(Protocol):
    """The two places that have a partition's records."""

    log: Log
    tier: PartitionTier | None
    """None if the partition is not tiered. Tiering may be enabled during a lookup."""


async def offset_for_timestamp(tiers: Tiers, timestamp: int, end: int) -> OffsetAt | None:
    """Return the first record below `end`, in either tier, whose timestamp is at least `timestamp` (ms).

    Raises KafkaError LEADER_NOT_AVAILABLE or KAFKA_STORAGE_ERROR if the bucket is needed but cannot be read.
    """

    def lookup(bucket: RemoteLog, upper: int) -> Awaitable[OffsetAt | None]:
        return bucket.offset_for_timestamp(timestamp, upper)

    local_start = tiers.log.start_offset
    remote = await _search_bucket(tiers, end, lookup)
    if remote is not None:
        return remote
    local = await tiers.log.offset_for_timestamp(timestamp, end)
    if tiers.log.start_offset != local_start:
        # Records were offloaded meanwhile, so both searches may have missed them.
        remote = await _search_bucket(tiers, end, lookup)
        if remote is not None:
            return remote
    return OffsetAt(*local) if local is not None else None


async def max_timestamp(tiers: Tiers, end: int) -> OffsetAt | None:
    """Return the first record with the highest timestamp among those below `end`, None if none has one.

    Raises KafkaError as `offset_for_timestamp` does.
    """
    # The bucket comes last, so that its search includes the records that were offloaded meanwhile.
    local_fields = await tiers.log.max_timestamp(end)
    remote = await _search_bucket(tiers, end, lambda bucket, upper: bucket.max_timestamp(upper))
    if local_fields is None:
        return remote
    local = OffsetAt(*local_fields)
    if remote is not None and remote.timestamp >= local.timestamp:
        return remote
    return local


async def _search_bucket(
    tiers: Tiers, end: int, lookup: Callable[[RemoteLog, int], Awaitable[OffsetAt | None]]
) -> OffsetAt | None:
    """Run a lookup on the records below `end` that exist only in the bucket. Raises KafkaError."""
    if tiers.tier is None or tiers.tier.is_fully_local:
        return None
    try:
        return await lookup(tiers.tier.loaded(), min(end, tiers.log.start_offset))
    except RemoteError as error:
        raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(error)) from error
