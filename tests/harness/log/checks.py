"""Reads of logs and segment objects that only tests need, to check what the product has written."""

from strandline_broker.log.log import Log
from strandline_broker.log.segments.scan import CorruptBatch, iter_verified
from strandline_tiered.formats.segment_object import Trailer


def corrupt_batches(log: Log) -> list[CorruptBatch]:
    """Check the checksum and order of every batch, and return the first problem in each segment."""
    findings: list[CorruptBatch] = []
    for segment in log.segments:
        next_offset = segment.base_offset
        try:
            for position, header in iter_verified(segment.file, 0, segment.size):
                if header.base_offset < next_offset:
                    reason = f"offset {header.base_offset} where {next_offset} was expected"
                    raise CorruptBatch(segment.path, position, reason)
                next_offset = header.last_offset + 1
        except CorruptBatch as error:
            findings.append(error)
    return findings


def position_of_time(trailer: Trailer, timestamp: int) -> int:
    """Return a position from which to scan for the first record with a timestamp (ms) at or after this one."""
    entry = trailer.time_entry(timestamp)
    if entry is None:
        return 0
    _, offset = entry
    return trailer.position_of(offset)
