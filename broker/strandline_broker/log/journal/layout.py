"""The journal's file names and bytes (docs/formats.md, "Journal").

A *ring* is a file of a fixed size that is overwritten in a circle. Each write is a *group* of whole pages, which has a
header and any number of *entries*. An entry is a copy of bytes that were appended to a segment.

Page numbers keep rising when the ring wraps, so page `n` is at the index `n % page_count` of the file. The number of a
group's first page therefore also serves as its sequence number. A group may continue at the start of the file.
"""

import re
import struct
from typing import Final, NamedTuple

from crc32c import crc32c

PAGE_BYTES: Final = 4096
MIN_RING_BYTES: Final = 4 * PAGE_BYTES
DAMAGED_RING: Final = "journal.damaged"
"""The last ring that a replay found damaged. No broker reads this file."""

_CHECKSUM: Final = struct.Struct(">I")
_GROUP_FIELDS: Final = struct.Struct(">QIQQI")
GROUP_HEADER_BYTES: Final = 36
_ENTRY_FIELDS: Final = struct.Struct(">QqII")
ENTRY_HEADER_BYTES: Final = 24

_RING_NAME: Final = re.compile(r"journal-([0-9a-f]{16})")
_TOKEN_NAME: Final = re.compile(r"([0-9a-f]{16})\.([1-9][0-9]*)\.journal")


class GroupHeader(NamedTuple):
    """The fields that follow a group's checksum."""

    ring_id: int
    """Random, so that the bytes of a record cannot pass for a header."""
    page_count: int
    """The size of the ring."""
    page: int
    """The number of the group's first page."""
    tail: int
    """The first page of the oldest group that a replay needs."""
    length: int
    """The bytes of the header and the entries, without the zeros that fill the last page."""


class EntryHeader(NamedTuple):
    """Where the `length` bytes after this header belong."""

    token_number: int
    base_offset: int
    position: int
    length: int


class TokenId(NamedTuple):
    """The parts of a token's file name."""

    ring_id: int
    number: int


def pages_for(byte_count: int) -> int:
    """Return the number of pages that hold `byte_count` bytes."""
    return (byte_count + PAGE_BYTES - 1) // PAGE_BYTES


def encode_group(ring_id: int, page_count: int, page: int, tail: int, entries: bytes) -> bytes:
    """Return a group, filled up to whole pages."""
    length = GROUP_HEADER_BYTES + len(entries)
    fields: bytes = _GROUP_FIELDS.pack(ring_id, page_count, page, tail, length)
    checksum: bytes = _CHECKSUM.pack(crc32c(entries, crc32c(fields)))
    return b"".join([checksum, fields, entries, bytes(-length % PAGE_BYTES)])


def decode_group_header(data: bytes, start: int) -> GroupHeader:
    """Return the header at `start`, without verifying it."""
    return GroupHeader(*_GROUP_FIELDS.unpack_from(data, start + _CHECKSUM.size))


def is_group_intact(group: bytes) -> bool:
    """Return whether a group, without its padding, matches its checksum."""
    return group.startswith(_CHECKSUM.pack(crc32c(group[_CHECKSUM.size :])))


def encode_entry_header(token_number: int, base_offset: int, position: int, length: int) -> bytes:
    """See `EntryHeader`."""
    return _ENTRY_FIELDS.pack(token_number, base_offset, position, length)


def decode_entry_header(data: bytes, start: int) -> EntryHeader:
    """Return the header of the entry at `start`."""
    return EntryHeader(*_ENTRY_FIELDS.unpack_from(data, start))


def ring_name(ring_id: int) -> str:
    """Return the file name of a ring."""
    return f"journal-{ring_id:016x}"


def parse_ring_name(name: str) -> int | None:
    """Return the id in a ring's file name, or None for other names."""
    match = _RING_NAME.fullmatch(name)
    return int(match[1], 16) if match is not None else None


def token_name(token: TokenId) -> str:
    """Return the file name of a token."""
    return f"{token.ring_id:016x}.{token.number}.journal"


def parse_token_name(name: str) -> TokenId | None:
    """Return the parts of a token's file name, or None for other names."""
    match = _TOKEN_NAME.fullmatch(name)
    return TokenId(int(match[1], 16), int(match[2])) if match is not None else None
