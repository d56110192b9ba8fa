"""Measures what a new replica needs on its volume.

The leader reports the size of a copy in ListOffsets, on the inter-broker listener only:

| field | request | response |
|---|---|---|
| topic name | the topic id in hexadecimal, so that hidden partitions have a size too | |
| `timestamp` | `COPY_SIZE` | the bytes that a new replica copies |
| `offset` | | the offset at which a new replica starts |

A leader of an earlier version responds with UNSUPPORTED_VERSION.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.log.scan import CorruptBatch

if TYPE_CHECKING:
    from strandline_broker.log.log import Log

COPY_SIZE: Final = -999


class CopySize(NamedTuple):
    """The records that a new replica copies from its leader."""

    byte_count: int
    start_offset: int


async def copy_size(log: Log) -> CopySize:
    """Return the part of a leader's log that a new replica copies. Raises KafkaError.

    The replica skips the records in the bucket, unless the log is compacted or the bucket has lost them.
    """
    start_offset = log.start_offset
    if log.tier is not None and not log.config.compact:
        start_offset = max(start_offset, log.tier.deletable_end)
    return CopySize(await bytes_from(log, start_offset), start_offset)


async def bytes_from(log: Log, offset: int) -> int:
    """Return the size of a log's records from `offset` on. Raises KafkaError."""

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
