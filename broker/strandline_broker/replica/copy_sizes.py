"""Measures how many bytes a new replica must copy from its leader.

A broker starts a new replica only if the replica fits on its volume (`replica.copy_room`). Only the leader knows the size,
so the broker sends it a ListOffsets request with the special timestamp `COPY_SIZE`. The leader computes the response with
`copy_size`. The broker then subtracts what it has already copied, which it measures with `bytes_from`.

This extension of ListOffsets is served on the inter-broker listener only. It reuses three fields:

| field | request | response |
|---|---|---|
| topic name | the topic id in hexadecimal | |
| `timestamp` | `COPY_SIZE` | the bytes that a new replica copies |
| `offset` | | the offset at which a new replica starts |

The request uses the id because a deleted topic is replicated until it is purged, but can no longer be found by its name.
"""

from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.log.segments.scan import CorruptBatch
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from strandline_broker.log.log import Log

COPY_SIZE: Final = -999
"""The ListOffsets timestamp that requests a size. Kafka's own special timestamps are negative too, such as -1 and -2."""


class CopySize(NamedTuple):
    """The records that a new replica copies from its leader."""

    byte_count: int
    start_offset: int


async def copy_size(log: Log) -> CopySize:
    """Return the part of a leader's log that a new replica copies. Raises KafkaError.

    A replica of a tiered partition does not copy the records that are safe in the bucket, so it starts after them. It does
    copy records that the bucket has lost, and it copies the whole log of a compacted topic.
    """
    start_offset = log.start_offset
    if log.tier is not None and not log.config.compact:
        start_offset = max(start_offset, log.tier.deletable_end)
    return CopySize(await bytes_from(log, start_offset), start_offset)


async def bytes_from(log: Log, offset: int) -> int:
    """Return the bytes that a log's records take on the volume, from `offset` to the log end. Raises KafkaError.

    Finding the position of `offset` may need a read from the disk, for which this function waits.
    """

    def measure() -> int:
        if offset >= log.end_offset:
            return 0
        segment_index = log.segment_of(offset)
        segment = log.segments[segment_index]
        earlier_bytes = sum(earlier.size for earlier in log.segments[:segment_index])
        skipped_bytes = segment.position_of(offset) if offset > segment.base_offset else 0
        return log.size_bytes - earlier_bytes - skipped_bytes

    try:
        return await log.when_cached(measure)
    except CorruptBatch as error:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, str(error)) from error
