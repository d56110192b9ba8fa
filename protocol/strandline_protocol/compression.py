"""Compression of record batches, with a limit on their decompressed size.

The broker stores batches as the producer compressed them, and decompresses them to read their records. A few bytes can
claim to expand to gigabytes, so every codec checks the limit before it allocates. The number of blocks is limited too,
because a flood of empty blocks would cost CPU time without ever reaching the size limit.

A *framing* is the container format around a codec's compressed blocks. A batch that the broker accepts must be readable by
every consumer, so the accepted framings are those that Kafka's Java client reads:

    codec    framing                                                         bytes after the end
    gzip     one or more members                                             ignored
    snappy   one raw block, or one or more streams of snappy-java's blocks   ignored if fewer than four
    lz4      one frame with independent blocks                               ignored
    zstd     one or more frames                                              rejected

The Java client cannot read several LZ4 frames, or *linked* LZ4 blocks, which refer to data in earlier blocks. `decompress`
rejects those only with `strict`, because batches that are already stored may have them and must remain readable.

Source: Apache Kafka, `CompressionType`, `Lz4BlockInputStream`; snappy-java `SnappyInputStream`; the LZ4 frame format.
"""

import struct
import zlib
from collections.abc import Callable, Iterator
from compression import zstd
from enum import IntEnum
from functools import partial
from typing import Final

import cramjam

from strandline_protocol.errors import DecodeError, TooLargeError
from strandline_protocol.primitives import Buffer

MAX_DECOMPRESSED_BYTES: Final = 256 << 20
"""Default limit for one batch. It is well above any sensible `max.message.bytes` but still protects memory."""

_GZIP_WBITS: Final = 31  # zlib's code for the gzip framing with the largest window
_GZIP_MAGIC: Final = b"\x1f\x8b\x08"
_INPUT_BYTES: Final = 32 << 10
"""The size of the pieces in which gzip and zstd get their input. See `_decompress_streams`."""

# Xerial is the publisher of snappy-java. The header ends with the version and the oldest compatible version.
_XERIAL_MAGIC: Final = b"\x82SNAPPY\x00"
_XERIAL_HEADER: Final = _XERIAL_MAGIC + struct.pack(">ii", 1, 1)
_XERIAL_BLOCK_BYTES: Final = 32 << 10
_SNAPPY_MAX_RATIO: Final = 64
"""No valid snappy block expands by more than this factor, so a block that claims more is corrupt."""

# Magic number, version 1 with independent blocks, 64 KiB block size, and the checksum of those two bytes.
_LZ4_HEADER: Final = b"\x04\x22\x4d\x18\x60\x40\x82"
_LZ4_MAGIC: Final = _LZ4_HEADER[:4]
# The flags in the byte after the magic number.
_LZ4_INDEPENDENT_BLOCKS: Final = 0x20
_LZ4_BLOCK_CHECKSUMS: Final = 0x10
_LZ4_CONTENT_SIZE: Final = 0x08
_LZ4_CONTENT_CHECKSUM: Final = 0x04
_LZ4_DICTIONARY: Final = 0x01
_LZ4_BLOCK_BYTES: Final = 64 << 10
_LZ4_STORED: Final = 0x80000000  # set in the size of a block that is not compressed

_SCRATCH_BYTES: Final = 1 << 20
"""The size of the reusable output buffers for LZ4. Most batches fit, and so need no new buffer."""
# A batch may have this many blocks, plus one for every `_LIMIT_BYTES_PER_BLOCK` of its size limit.
_MIN_BLOCKS: Final = 16
_LIMIT_BYTES_PER_BLOCK: Final = 256
_INT32 = struct.Struct(">i")
_UINT32_LE = struct.Struct("<I")
_scratch_buffers: list[memoryview] = []
"""The reusable output buffers that are idle. A thread takes one out while it decompresses, so none is ever shared."""


class Compression(IntEnum):
    """Compression types, the three lowest bits of a batch's attributes."""

    NONE = 0
    GZIP = 1
    SNAPPY = 2
    LZ4 = 3
    ZSTD = 4


def compress(kind: Compression, data: bytes) -> bytes:
    """Compress the records of a batch so that every Kafka client can read them."""
    if kind is Compression.NONE:
        return data
    if kind is Compression.GZIP:
        return zlib.compress(data, wbits=_GZIP_WBITS)
    if kind is Compression.SNAPPY:
        return _compress_snappy(data)
    if kind is Compression.LZ4:
        return _compress_lz4(data)
    return zstd.compress(data)


def decompress(
    kind: int, data: Buffer, limit: int = MAX_DECOMPRESSED_BYTES, *, strict: bool = False
) -> Buffer:
    """Decompress the records of a batch. With `strict`, a framing that Java cannot read counts as broken.

    Raises TooLargeError if they expand beyond `limit` bytes, DecodeError if they are broken or use an unknown
    compression type.
    """
    if kind == Compression.NONE or not data:
        if len(data) > limit:
            raise TooLargeError(f"records of {len(data)} bytes exceed {limit}")
        return data
    try:
        if kind == Compression.GZIP:
            return _decompress_gzip(data, limit)
        if kind == Compression.SNAPPY:
            return _decompress_snappy(data, limit)
        if kind == Compression.LZ4:
            return _decompress_lz4(data, limit, strict=strict)
        if kind == Compression.ZSTD:
            return _decompress_zstd(data, limit)
    except (cramjam.DecompressionError, zlib.error, zstd.ZstdError, struct.error, IndexError) as error:
        raise DecodeError(f"cannot decompress {Compression(kind).name.lower()} records: {error}") from error
    raise DecodeError(f"unknown compression type {kind}")


def _block_allowance(limit: int) -> Iterator[int]:
    """Return an iterator that yields once for each block that a batch may have, and then raises TooLargeError.

    The decoders loop over it instead of using `while True`. Even an empty block costs a microsecond, so the size limit
    alone would not limit their time.
    """
    max_blocks = _MIN_BLOCKS + limit // _LIMIT_BYTES_PER_BLOCK
    yield from range(max_blocks)
    raise TooLargeError(f"the compressed records have more than {max_blocks} blocks")


def _decompress_gzip(data: Buffer, limit: int) -> bytes:
    def has_member_at(pos: int) -> bool:
        return data[pos : pos + len(_GZIP_MAGIC)] == _GZIP_MAGIC

    return _decompress_streams("gzip", partial(zlib.decompressobj, _GZIP_WBITS), has_member_at, data, limit)


def _decompress_zstd(data: Buffer, limit: int) -> bytes:
    return _decompress_streams("zstd", zstd.ZstdDecompressor, lambda pos: pos < len(data), data, limit)


def _decompress_streams(
    codec: str,
    new_decompressor: Callable[[], zlib._Decompress | zstd.ZstdDecompressor],
    has_stream_at: Callable[[int], bool],
    data: Buffer,
    limit: int,
) -> bytes:
    """Decompress consecutive streams, which gzip calls members and zstd calls frames."""
    parts: list[bytes] = []
    room = limit
    pos = 0
    decompressor = new_decompressor()
    for _ in _block_allowance(limit):
        # At the end of each stream, the decompressor copies all input that it has not used. With many small streams,
        # passing the whole rest each time would take quadratic time, so the input is passed in pieces.
        piece = data[pos : pos + _INPUT_BYTES]
        if not piece:
            raise DecodeError(f"{codec} records are truncated")
        part = decompressor.decompress(piece, room + 1)  # the extra byte reveals that the limit is exceeded
        parts.append(part)
        room -= len(part)
        if room < 0:
            raise TooLargeError(f"{codec} records expand beyond {limit} bytes")
        pos += len(piece) - len(decompressor.unused_data)
        if decompressor.eof:
            if not has_stream_at(pos):
                break
            decompressor = new_decompressor()
    return b"".join(parts)


def _compress_snappy(data: bytes) -> bytes:
    parts = [_XERIAL_HEADER]
    view = memoryview(data)
    for start in range(0, len(data), _XERIAL_BLOCK_BYTES):
        block = bytes(cramjam.snappy.compress_raw(view[start : start + _XERIAL_BLOCK_BYTES]))
        parts += (_INT32.pack(len(block)), block)
    return b"".join(parts)


def _decompress_snappy(data: Buffer, limit: int) -> bytes:
    """Decompress snappy-java's framing or one raw block; clients write either."""
    if bytes(data[: len(_XERIAL_MAGIC)]) != _XERIAL_MAGIC:
        return _decompress_snappy_block(data, limit)
    parts: list[bytes] = []
    pos = len(_XERIAL_HEADER)
    for _ in _block_allowance(limit):
        if len(data) - pos < _INT32.size:
            break
        (size,) = _INT32.unpack_from(data, pos)
        # Another stream may follow. The first bytes of its header then read as a negative block size.
        if size < 0 and data[pos : pos + len(_XERIAL_HEADER)] == _XERIAL_HEADER:
            pos += len(_XERIAL_HEADER)
            continue
        pos += 4
        if size < 0 or size > len(data) - pos:
            raise DecodeError(f"snappy block of {size} bytes where {len(data) - pos} are left")
        part = _decompress_snappy_block(data[pos : pos + size], limit)
        limit -= len(part)
        parts.append(part)
        pos += size
    return b"".join(parts)


def _decompress_snappy_block(block: Buffer, limit: int) -> bytes:
    size = cramjam.snappy.decompress_raw_len(block)
    if size > len(block) * _SNAPPY_MAX_RATIO:
        raise DecodeError(f"snappy block of {len(block)} bytes claims to expand to {size}")
    if size > limit:
        raise TooLargeError(f"snappy records expand beyond the limit by a block of {size} bytes")
    return bytes(cramjam.snappy.decompress_raw(block))


def _compress_lz4(data: bytes) -> bytes:
    """Build an LZ4 frame of independent blocks, which the Java client requires. Blocks that would grow are stored as is."""
    parts = [_LZ4_HEADER]
    view = memoryview(data)
    for start in range(0, len(data), _LZ4_BLOCK_BYTES):
        raw = view[start : start + _LZ4_BLOCK_BYTES]
        block = bytes(cramjam.lz4.compress_block(raw, store_size=False))
        if len(block) < len(raw):
            parts += (_UINT32_LE.pack(len(block)), block)
        else:
            parts += (_UINT32_LE.pack(len(raw) | _LZ4_STORED), bytes(raw))
    parts.append(bytes(4))  # a block size of 0 ends the frame
    return b"".join(parts)


def _decompress_lz4(data: Buffer, limit: int, *, strict: bool) -> Buffer:
    """Find the end of the LZ4 frames, and decompress only those, so that trailing bytes are ignored as in Java."""
    if data[:4] != _LZ4_MAGIC:
        raise DecodeError("lz4 records do not begin with a frame")
    allowance = _block_allowance(limit)
    end = _lz4_frame_end(data, 0, allowance)
    flags = data[4]
    has_linked_blocks = not flags & _LZ4_INDEPENDENT_BLOCKS
    if strict and (has_linked_blocks or flags & _LZ4_DICTIONARY):
        raise DecodeError(
            "Java clients cannot read linked LZ4 blocks or dictionaries; write independent blocks"
        )
    while data[end : end + 4] == _LZ4_MAGIC:
        if strict:
            raise DecodeError("Java clients read only the first LZ4 frame; write one frame per batch")
        end = _lz4_frame_end(data, end, allowance)
    return _decompress_growing(data[:end], limit)


def _lz4_frame_end(data: Buffer, pos: int, allowance: Iterator[int]) -> int:
    """Return the position after the frame that begins at `pos`. Each block uses up one item of `allowance`."""
    flags = data[pos + 4]
    pos += len(_LZ4_HEADER)
    if flags & _LZ4_CONTENT_SIZE:
        pos += 8
    if flags & _LZ4_DICTIONARY:
        pos += 4
    # Each block has 4 bytes for its size, and optionally 4 for its checksum.
    block_overhead = 8 if flags & _LZ4_BLOCK_CHECKSUMS else 4
    for _ in allowance:
        size = _UINT32_LE.unpack_from(data, pos)[0] & ~_LZ4_STORED
        if not size:
            break
        pos += block_overhead + size
    pos += 4  # the block size of 0 that ends the frame
    if flags & _LZ4_CONTENT_CHECKSUM:
        pos += 4
    if pos > len(data):
        raise DecodeError("lz4 records are truncated")
    return pos


def _decompress_growing(data: Buffer, limit: int) -> Buffer:
    """Decompress into successively larger buffers, because LZ4 frames need not state their content size.

    The first try uses a scratch buffer. Whenever the output does not fit, decompression starts again with a buffer that
    is at least four times as large, up to `limit`.
    """
    try:
        scratch = _scratch_buffers.pop()
    except IndexError:
        scratch = memoryview(bytearray(_SCRATCH_BYTES))
    try:
        target = scratch[:limit]
        while True:
            written = _decompress_if_fits(data, target)
            if written is not None:
                break
            if len(target) >= limit:
                raise TooLargeError(f"records expand beyond {limit} bytes")
            larger_size = 4 * max(len(target), len(data))
            target = memoryview(bytearray(min(limit, larger_size)))
        if target.obj is scratch.obj:
            return bytes(target[:written])  # a copy, because the scratch buffer is reused
        return target[:written]
    finally:
        _scratch_buffers.append(scratch)


def _decompress_if_fits(data: Buffer, target: memoryview) -> int | None:
    """Decompress into `target`. Return the number of bytes written, or None if `target` is too small."""
    try:
        return cramjam.lz4.decompress_into(data, target)
    except cramjam.DecompressionError as error:
        # Only the message distinguishes a buffer that is too small from corrupt input.
        if "whole buffer" not in str(error):
            raise
        return None
