"""The codec for compressed Fetch responses between brokers (docs/formats.md, "Between brokers").

A response to a follower often has a single record, which hardly shrinks alone. All compressed responses of a connection
therefore form one zstd frame that never ends, in which a record can refer to the records of earlier responses:

    first response:   length, correlation id, tagged field (length and checksum of the body), frame header, blocks
    later responses:  length, correlation id, tagged field, blocks

Both sides keep the most recent bodies in a *window*, and the two windows must stay equal. Every result of `compress` must
therefore reach `decompress`, in order, and neither object may outlive its connection. Plain responses bypass both.

The checksum detects unequal windows. The checksums of batches are not enough: a follower would fetch a damaged batch again,
and each retry would only refer to the damaged copy in its window.

Import this module lazily, because only brokers with `replica_compression` need zstd.
"""

import struct
from compression import zstd
from typing import Final

from crc32c import crc32c

from strandline_protocol.errors import DecodeError
from strandline_protocol.fetch_tags import COMPRESSION_TAG
from strandline_protocol.primitives import Buffer, encode_uvarint

MAX_BODY_BYTES: Final = 256 * 1024
"""The largest body that may be compressed. This limits how long one call blocks the event loop."""
PLAIN_HEADER_BYTES: Final = 9
"""The bytes before the body of a plain response: its length, the correlation id, and no tagged fields."""

_LEVEL: Final = 1
_WINDOW_LOG: Final = 20  # 1 MiB
_PREFIX_BYTES: Final = 4
# The value of the header's tagged field: the length and the CRC-32C of the original body.
_FIELD: Final = struct.Struct(">II")
# The number of tagged fields, then the tag and the size of the only one.
_FIELD_START: Final = b"\x01" + encode_uvarint(COMPRESSION_TAG) + encode_uvarint(_FIELD.size)
_HEADER: Final = struct.Struct(f">ii{len(_FIELD_START)}sII")

# RFC 8878, 3.1.1: the magic number, and a descriptor without optional fields. The size of the window follows in one byte.
_FRAME_START: Final = b"\x28\xb5\x2f\xfd\x00"
_FRAME_HEADER_BYTES: Final = len(_FRAME_START) + 1
_BLOCK_HEADER_BYTES: Final = 3
_RUN_LENGTH_BLOCK: Final = 1
# Far more blocks than zstd makes of the largest body.
_MAX_BLOCKS: Final = 1024


class ResponseCompressor:
    """The leader's end of one connection's stream."""

    def __init__(self) -> None:
        parameter = zstd.CompressionParameter
        self._context = zstd.ZstdCompressor(
            options={parameter.compression_level: _LEVEL, parameter.window_log: _WINDOW_LOG}
        )

    def compress(self, correlation_id: int, body: bytes) -> bytes:
        """Return a whole response for a body of at most `MAX_BODY_BYTES`. The caller must send it, even if it grew."""
        blocks: bytes = self._context.compress(body, zstd.ZstdCompressor.FLUSH_BLOCK)
        length = _HEADER.size - _PREFIX_BYTES + len(blocks)
        return _HEADER.pack(length, correlation_id, _FIELD_START, len(body), crc32c(body)) + blocks


class ResponseDecompressor:
    """The follower's end of one connection's stream. It is unusable after an error."""

    def __init__(self) -> None:
        self._context = zstd.ZstdDecompressor(
            options={zstd.DecompressionParameter.window_log_max: _WINDOW_LOG}
        )
        self._expects_frame_header = True

    def decompress(self, field: Buffer, compressed: memoryview) -> memoryview:
        """Return the original body in a writable buffer. `field` is the header's tagged field. Raises DecodeError."""
        if len(field) != _FIELD.size:
            raise DecodeError(f"its tagged field has {len(field)} bytes instead of {_FIELD.size}")
        length, checksum = _FIELD.unpack(field)
        if not 0 < length <= MAX_BODY_BYTES:
            raise DecodeError(f"it states a length of {length} bytes; the range is 1 to {MAX_BODY_BYTES}")
        blocks_start = 0
        if self._expects_frame_header:
            if compressed[: len(_FRAME_START)].tobytes() != _FRAME_START:
                raise DecodeError("it does not start a zstd stream")
            self._expects_frame_header = False
            blocks_start = _FRAME_HEADER_BYTES
        _check_whole_blocks(compressed, blocks_start)
        try:
            # One further byte reveals a body that is longer than stated.
            body = self._context.decompress(compressed, length + 1)
        except zstd.ZstdError as error:
            raise DecodeError(str(error)) from error
        if len(body) != length:
            raise DecodeError(f"it does not have the stated length of {length} bytes")
        if crc32c(body) != checksum:
            raise DecodeError("its checksum does not match")
        return memoryview(bytearray(body))


def _check_whole_blocks(compressed: memoryview, position: int) -> None:
    """Raise DecodeError unless the bytes from `position` are whole blocks of a frame that continues.

    zstd would silently keep an incomplete block, and join it with the next response.
    """
    end = len(compressed)
    for _ in range(_MAX_BLOCKS):
        if position + _BLOCK_HEADER_BYTES > end:
            raise DecodeError("it ends within a block")
        # From the lowest bit: whether the block is the last one, its type (2 bits), and its size.
        header = compressed[position] | compressed[position + 1] << 8 | compressed[position + 2] << 16
        if header & 1:
            raise DecodeError("it ends the zstd stream")
        block_type = header >> 1 & 3
        content_bytes = 1 if block_type == _RUN_LENGTH_BLOCK else header >> 3
        position += _BLOCK_HEADER_BYTES + content_bytes
        if position == end:
            return
    raise DecodeError(f"it has more than {_MAX_BLOCKS} blocks")
