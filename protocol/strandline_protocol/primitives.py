"""Kafka's primitive types, for the hand-written codecs of this package.

Readers take `(buffer, position)` and return `(value, next position)`. They raise DecodeError or one of the `MALFORMED`
exceptions, which each codec catches once for the whole message. Every length is checked against the remaining bytes before
anything is sliced or allocated. `reader` handles the usual cases itself, and calls these functions for the rest.

A *varint* has seven bits in each byte, lowest first, and the high bit marks that another byte follows. A signed varint is
*zigzag* encoded: 0, -1, 1, -2 become 0, 1, 2, 3. The *flexible* versions of an API use *compact* strings and arrays, which
start with a varint of their length plus one, so that 0 means null. In these versions, each structure ends with a block of
optional tagged fields: their count, and then the tag, size and bytes of each.

Source: https://kafka.apache.org/protocol#protocol_types, KIP-482 (compact types and tagged fields).
"""

import struct
from collections.abc import Callable
from typing import Final

from mypy_extensions import mypyc_attr

from strandline_protocol.errors import DecodeError, EncodeError

MALFORMED: Final = (struct.error, IndexError, UnicodeDecodeError)
"""The exceptions raised by reading past the end or by invalid UTF-8. Every codec converts them to DecodeError."""
INT16: Final = struct.Struct(">h")
INT32: Final = struct.Struct(">i")
INT64: Final = struct.Struct(">q")
NO_TAGS: Final = 0
"""The only byte of an empty block of tagged fields."""
UUID_BYTES: Final = 16
NO_UUID: Final = bytes(UUID_BYTES)
"""The zero UUID stands for "none" on the wire."""
Buffer = bytes | bytearray | memoryview
_MAX_VARINT_SHIFT: Final = 28
"""The bit position of the fifth byte of a varint, which is the last byte that a 32-bit value needs."""
_MAX_STRING_BYTES: Final = 0x7FFF
"""The longest string that an int16 length can describe. The encoders apply the limit to compact strings, too."""
_MAX_CACHED_STRINGS: Final = 4096
"""The number of entries at which a cache of encoded strings is emptied, so that it cannot grow without limit."""
_MAX_CACHED_STRING_BYTES: Final = 256
"""The longest encoded string that is cached. A topic name has at most 249 bytes, so every valid name fits."""
_ONE_BYTE_VARINTS: Final = tuple(bytes((value,)) for value in range(0x80))


def read_uvarint(buf: Buffer, pos: int) -> tuple[int, int]:
    """Read an unsigned varint of at most five bytes and 32 bits."""
    byte = buf[pos]
    pos += 1
    if byte < 0x80:
        return byte, pos
    value = byte & 0x7F
    shift = 7
    while True:
        byte = buf[pos]
        pos += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            break
        shift += 7
        if shift > _MAX_VARINT_SHIFT:
            raise DecodeError("varint is longer than five bytes")
    if value > 0xFFFFFFFF:
        raise DecodeError("varint has more than 32 bits")
    return value, pos


def read_varint(buf: Buffer, pos: int) -> tuple[int, int]:
    """Read a zigzag varint (int32)."""
    value, pos = read_uvarint(buf, pos)
    return (value >> 1) ^ -(value & 1), pos


def read_varlong(buf: Buffer, pos: int) -> tuple[int, int]:
    """Read a zigzag varint of at most ten bytes (int64)."""
    value = 0
    shift = 0
    while True:
        byte = buf[pos]
        pos += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            break
        shift += 7
        if shift > 63:
            raise DecodeError("varlong is longer than ten bytes")
    if value > 0xFFFFFFFFFFFFFFFF:
        raise DecodeError("varlong has more than 64 bits")
    return (value >> 1) ^ -(value & 1), pos


def read_compact_length(buf: Buffer, pos: int) -> tuple[int, int]:
    """Read the length of a compact type: -1 for null, else checked against the bytes that are left.

    Every element of an array takes at least one byte, so the check bounds element counts as well.
    """
    length, pos = read_uvarint(buf, pos)
    length -= 1
    if length > len(buf) - pos:
        raise DecodeError(f"length {length} exceeds the {len(buf) - pos} bytes that are left")
    return length, pos


def read_array_length(buf: Buffer, pos: int, element_size: int) -> tuple[int, int]:
    """Read the int32 length of an array whose elements take at least `element_size` bytes; -1 for null."""
    (length,) = INT32.unpack_from(buf, pos)
    pos += 4
    if length < -1 or length * element_size > len(buf) - pos:
        raise DecodeError(f"array of {length} elements in {len(buf) - pos} bytes")
    return length, pos


def _decode_invalid_utf8(data: Buffer) -> str:
    """Decode a string that is not valid UTF-8, and replace the invalid bytes with U+FFFD, as Kafka does.

    U+FFFD takes three bytes, so the string can grow. The broker may have to write the string into a response or a
    stored record later, so this raises DecodeError if the result is too long to encode.
    """
    text = str(data[: _MAX_STRING_BYTES + 1], "utf-8", "replace")
    if len(text.encode()) > _MAX_STRING_BYTES:
        raise DecodeError(f"string of {len(data)} bytes that are not UTF-8")
    return text


def read_compact_nullable_string(buf: Buffer, pos: int) -> tuple[str | None, int]:
    """Read a compact string or null."""
    length, pos = read_compact_length(buf, pos)
    if length < 0:
        return None, pos
    end = pos + length
    try:
        return str(buf[pos:end], "utf-8"), end
    except UnicodeDecodeError:
        return _decode_invalid_utf8(buf[pos:end]), end


def read_compact_string(buf: Buffer, pos: int) -> tuple[str, int]:
    """Read a compact string that may not be null."""
    value, pos = read_compact_nullable_string(buf, pos)
    if value is None:
        raise DecodeError("null in a non-nullable string")
    return value, pos


def read_nullable_string(buf: Buffer, pos: int) -> tuple[str | None, int]:
    """Read a string with an int16 length, or null."""
    (length,) = INT16.unpack_from(buf, pos)
    pos += 2
    if length < 0:
        if length == -1:
            return None, pos
        raise DecodeError(f"string of {length} bytes")
    end = pos + length
    if end > len(buf):
        raise DecodeError(f"string of {length} bytes where {len(buf) - pos} are left")
    try:
        return str(buf[pos:end], "utf-8"), end
    except UnicodeDecodeError:
        return _decode_invalid_utf8(buf[pos:end]), end


def read_string(buf: Buffer, pos: int) -> tuple[str, int]:
    """Read a string with an int16 length that may not be null."""
    value, pos = read_nullable_string(buf, pos)
    if value is None:
        raise DecodeError("null in a non-nullable string")
    return value, pos


def skip_tagged_fields(buf: Buffer, pos: int) -> int:
    """Skip a block of tagged fields, and return the position after it."""
    count, pos = read_uvarint(buf, pos)
    if count > len(buf) - pos:
        raise DecodeError(f"{count} tagged fields in {len(buf) - pos} bytes")
    for _ in range(count):
        _tag, pos = read_uvarint(buf, pos)
        size, pos = read_uvarint(buf, pos)
        pos += size
        if pos > len(buf):
            raise DecodeError("tagged field exceeds the message")
    return pos


def read_tagged_fields(buf: Buffer, pos: int) -> tuple[dict[int, Buffer], int]:
    """Read a block of tagged fields into {tag: bytes}, without copying them."""
    count, pos = read_uvarint(buf, pos)
    if count > len(buf) - pos:
        raise DecodeError(f"{count} tagged fields in {len(buf) - pos} bytes")
    fields: dict[int, Buffer] = {}
    for _ in range(count):
        tag, pos = read_uvarint(buf, pos)
        size, pos = read_uvarint(buf, pos)
        end = pos + size
        if end > len(buf):
            raise DecodeError("tagged field exceeds the message")
        if tag in fields:
            raise DecodeError(f"tagged field {tag} appears twice")
        fields[tag] = buf[pos:end]
        pos = end
    return fields, pos


def encode_uvarint(value: int) -> bytes:
    """Encode an unsigned varint; `value` must not be negative."""
    if value < 0x80:
        return _ONE_BYTE_VARINTS[value]
    # Two and three bytes are unrolled for speed.
    if value < 0x4000:
        return bytes((value & 0x7F | 0x80, value >> 7))
    if value < 0x200000:
        return bytes((value & 0x7F | 0x80, value >> 7 & 0x7F | 0x80, value >> 14))
    out = bytearray()
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def encode_varint(value: int) -> bytes:
    """Encode a zigzag varint of an int32 or int64."""
    return encode_uvarint(value << 1 if value >= 0 else (-value << 1) - 1)


class _EncodedStrings(dict[str, bytes]):
    """A cache of encoded strings, because the same topic names appear in every response.

    Responses also echo names that a client made up, so long strings are not cached.
    """

    def __init__(self, encode: Callable[[str], bytes]) -> None:
        super().__init__()
        self._encode = encode

    def __missing__(self, value: str) -> bytes:
        encoded = self._encode(value)
        if len(encoded) <= _MAX_CACHED_STRING_BYTES:
            if len(self) >= _MAX_CACHED_STRINGS:
                self.clear()
            self[value] = encoded
        return encoded


def encode_uncached_string(value: str) -> bytes:
    """Like `encode_string`, for values such as member ids, which would displace the names in its cache."""
    data = value.encode()
    if len(data) > _MAX_STRING_BYTES:
        raise EncodeError(f"string of {len(data)} bytes exceeds {_MAX_STRING_BYTES}")
    return INT16.pack(len(data)) + data


def _encode_compact_string(value: str) -> bytes:
    data = value.encode()
    if len(data) > _MAX_STRING_BYTES:
        raise EncodeError(f"string of {len(data)} bytes exceeds {_MAX_STRING_BYTES}")
    return encode_uvarint(len(data) + 1) + data


_strings: Final = _EncodedStrings(encode_uncached_string)
_compact_strings: Final = _EncodedStrings(_encode_compact_string)

# With `__getitem__` as the function, a cache hit runs no Python code.
encode_string: Final[Callable[[str], bytes]] = _strings.__getitem__
"""Encode a string with an int16 length."""
encode_compact_string: Final[Callable[[str], bytes]] = _compact_strings.__getitem__
"""Encode a compact string."""


def clear_cached_strings() -> None:
    """Empty the caches of encoded strings."""
    _strings.clear()
    _compact_strings.clear()


def encode_nullable_string(value: str | None) -> bytes:
    """Encode a string with an int16 length, or null."""
    return b"\xff\xff" if value is None else encode_string(value)


def encode_compact_nullable_string(value: str | None) -> bytes:
    """Encode a compact string or null."""
    return b"\x00" if value is None else encode_compact_string(value)


def with_correlation_id(frame: bytes, correlation_id: int) -> bytes:
    """Return a copy of a cached response frame that responds to another request.

    A frame begins with four bytes of length and four bytes of correlation id, by which the client matches the response
    to its request. Only the correlation id is replaced.
    """
    return frame[:4] + INT32.pack(correlation_id) + frame[8:]


@mypyc_attr(native_class=False)
class ErrorNotingBuffer(bytearray):
    """An output buffer that passes each error code that is written to it, other than NONE, to `on_error`."""

    __slots__ = ("on_error",)

    on_error: Callable[[int], None]


@mypyc_attr(native_class=False)
class EncodedRow(bytes):
    """An element of a response array that is already encoded, as `cold.encode_row` returns it.

    The type tells the writers of `schema` to copy these bytes into the response unchanged.
    """

    __slots__ = ()
