"""Iterates over the record batches in a segment file.

A segment file is a sequence of batches with nothing between them. Each batch header has the length of its batch, so the
only way to find the next batch is to read the header of the current one. A *position* is a byte offset in the file, as
opposed to the offset of a record.

- `iter_headers` trusts the records and reads only headers. It skips the bodies of large batches, so it suits lookups.
- `iter_verified` reads every byte and verifies the checksums, for callers that cannot trust the file.

Both read the file in chunks, so that many small batches share one system call.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from strandline_protocol.batch import HEADER_SIZE, LOG_OVERHEAD, MAGIC, BatchHeader, crc_ok, read_header

if TYPE_CHECKING:
    from strandline_protocol.file_range import ReadableFile

_HEADER_CHUNK = 16 << 10
"""Bytes per read of a header scan. It is small because the bodies that a chunk includes are read in vain."""
_VERIFY_CHUNK = 1 << 20
"""Bytes per read of a verifying scan. A larger batch is read in one piece."""
_MIN_LENGTH = HEADER_SIZE - LOG_OVERHEAD
"""The length field of a batch without records. The field does not count the first `LOG_OVERHEAD` bytes."""


class CorruptBatch(Exception):  # noqa: N818 # named after Kafka's CorruptRecordException
    """The data at a position in a segment is not a valid batch, or its checksum is wrong."""

    def __init__(self, path: str, position: int, reason: str) -> None:
        super().__init__(f"{path} at byte {position}: {reason}")
        self.path = path
        self.position = position
        self.reason = reason


def check_header(header: BatchHeader, path: str, position: int, end: int) -> None:
    """Raise CorruptBatch unless the header is plausible and its batch fits before `end`."""
    length = header.length
    if header.magic != MAGIC:
        raise CorruptBatch(path, position, f"magic {header.magic}, expected {MAGIC}")
    if length < _MIN_LENGTH or position + LOG_OVERHEAD + length > end:
        raise CorruptBatch(
            path, position, f"a batch of {length + LOG_OVERHEAD} bytes where {end - position} are left"
        )
    if header.base_offset < 0 or header.last_offset_delta < 0:
        raise CorruptBatch(path, position, f"offset {header.base_offset} + {header.last_offset_delta}")


def iter_headers(file: ReadableFile, position: int, end: int) -> Iterator[tuple[int, BatchHeader]]:
    """Yield (position, header) of each batch in `[position, end)`.

    Checksums are not verified. Raises CorruptBatch.
    """
    chunk = b""
    chunk_start = position
    while position < end:
        start = position - chunk_start
        if start + HEADER_SIZE > len(chunk):
            chunk = file.pread(min(_HEADER_CHUNK, end - position), position)
            chunk_start = position
            start = 0
            if len(chunk) < HEADER_SIZE:
                raise CorruptBatch(
                    file.path, position, f"{end - position} bytes are too short for a batch header"
                )
        header = read_header(chunk, start)
        check_header(header, file.path, position, end)
        yield position, header
        position += LOG_OVERHEAD + header.length


def iter_verified(file: ReadableFile, position: int, end: int) -> Iterator[tuple[int, BatchHeader]]:
    """Like `iter_headers`, but also verify the checksum of every batch. Raises CorruptBatch."""
    chunk = memoryview(b"")
    chunk_start = position
    while position < end:
        start = position - chunk_start
        if start + HEADER_SIZE > len(chunk):
            chunk = _refill(file, position, min(_VERIFY_CHUNK, end - position))
            chunk_start = position
            start = 0
            if len(chunk) < HEADER_SIZE:
                raise CorruptBatch(
                    file.path, position, f"{end - position} bytes are too short for a batch header"
                )
        header = read_header(chunk, start)
        check_header(header, file.path, position, end)
        size = LOG_OVERHEAD + header.length
        if start + size > len(chunk):
            # The checksum needs the whole batch in one buffer, so read again from the start of the batch.
            wanted = max(size, min(_VERIFY_CHUNK, end - position))
            chunk = _refill(file, position, wanted)
            chunk_start = position
            start = 0
            if len(chunk) < size:
                raise CorruptBatch(file.path, position, f"the file ends within a batch of {size} bytes")
        if not crc_ok(chunk[start : start + size]):
            raise CorruptBatch(
                file.path, position, f"wrong checksum of the batch at offset {header.base_offset}"
            )
        yield position, header
        position += size


def _refill(file: ReadableFile, position: int, length: int) -> memoryview:
    return memoryview(file.pread(length, position))
