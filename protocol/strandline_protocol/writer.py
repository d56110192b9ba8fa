"""Writes the fields that Produce and Fetch messages have in common.

The encoders append to a `BytesWriter` of `librt`, mypyc's runtime library. Its functions become a few instructions in
compiled code, and are ordinary functions otherwise. In both forms they reject a number that does not fit its field.
`primitives` explains varints, flexible versions and tagged fields.
"""

import struct
from typing import Final

from librt.strings import BytesWriter, write_i32_be

from strandline_protocol.errors import EncodeError
from strandline_protocol.primitives import NO_TAGS, UUID_BYTES, encode_compact_string, encode_string

UNENCODABLE: Final = (struct.error, AttributeError, IndexError, OverflowError, TypeError, ValueError)
"""The exceptions raised by a value that does not fit its field. Every encoder converts them to EncodeError."""
_MAX_FRAME_BYTES: Final = 0x7FFFFFFF


def start_response(correlation_id: int, is_flexible: bool) -> BytesWriter:
    """Return a writer with the header of a response. `finish_response` fills in the length prefix."""
    out = BytesWriter()
    write_i32_be(out, 0)
    write_i32_be(out, correlation_id)
    if is_flexible:
        out.append(NO_TAGS)
    return out


def finish_response(out: BytesWriter, later_bytes: int = 0) -> bytes:
    """Return the written bytes with their length prefix. `later_bytes` is the size of the frame's other parts."""
    written: int = len(out)
    length = written - 4 + later_bytes
    if length > _MAX_FRAME_BYTES:
        raise EncodeError(f"a response of {length} bytes does not fit into a frame")
    position = 3
    while length:
        out[position] = length & 0xFF
        length >>= 8
        position -= 1
    return out.getvalue()


def write_length(out: BytesWriter, length: int, is_flexible: bool = True) -> None:
    """Write the length of an array or of records, which is -1 for null."""
    if not is_flexible:
        write_i32_be(out, length)
        return
    value = length + 1
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)


def write_topic_id(out: BytesWriter, topic: str | bytes) -> None:
    """Write a topic in a version that identifies topics by id."""
    if not isinstance(topic, bytes) or len(topic) != UUID_BYTES:
        raise EncodeError(f"this version carries topic ids of 16 bytes, not {topic!r}")
    out.write(topic)


def write_topic_name(out: BytesWriter, topic: str | bytes, is_flexible: bool) -> None:
    """Write a topic in a version that identifies topics by name."""
    if not isinstance(topic, str):
        raise EncodeError(f"this version carries topic names, not {topic!r}")
    out.write(encode_compact_string(topic) if is_flexible else encode_string(topic))
