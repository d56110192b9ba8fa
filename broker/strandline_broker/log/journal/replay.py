"""Reads a ring (`layout.py`), and writes a log's entries back into its segments.

Groups are written one at a time, so a crash can tear only the newest one, whose records were not acknowledged. Every group
from the tail of the newest intact group up to that group must therefore be intact. Otherwise the ring is *damaged*, and it
is unknown which logs had entries in the bad groups.

Everything here blocks and raises DiskError.
"""

import errno
import struct
from collections.abc import Iterable, Iterator
from contextlib import closing
from itertools import groupby
from typing import Final, NamedTuple

from crc32c import crc32c

from strandline_broker.log.journal.layout import (
    ENTRY_HEADER_BYTES,
    GROUP_HEADER_BYTES,
    PAGE_BYTES,
    GroupHeader,
    decode_entry_header,
    decode_group_header,
    is_group_intact,
    pages_for,
)
from strandline_broker.log.names import LOG_SUFFIX, file_name
from strandline_broker.seams.disk import Disk, DiskError, File

_SCAN_BYTES: Final = 256 * PAGE_BYTES
_INDEX_ROW: Final = struct.Struct("QII")
"""The location, size and checksum of an entry. Like page numbers, locations keep rising when the ring wraps."""


class Entry(NamedTuple):
    """Bytes that belong at `position` in the segment with `base_offset`."""

    base_offset: int
    position: int
    data: bytes


class RingReader:
    """The entries of a ring that is no longer written. The constructor scans the ring, and keeps only their locations."""

    def __init__(self, file: File, ring_id: int) -> None:
        self.is_damaged = False
        self.is_outdated = False
        """Whether a new reader must scan the ring again."""
        self._file = file
        self._ring_bytes = file.size()
        # By token number, an `_INDEX_ROW` for each entry.
        self._index: dict[int, bytearray] = {}
        # The error of each page that the volume cannot read, by the page's position in the file.
        self._unreadable: dict[int, OSError] = {}
        self._index_groups(sorted(self._find_headers(ring_id), key=lambda header: header.page))

    def entries(self, token_number: int) -> Iterator[Entry]:
        """Yield the entries of one token, oldest first."""
        for location, size, checksum in _INDEX_ROW.iter_unpack(self._index.get(token_number, b"")):
            entry = self._read(location, size)
            if crc32c(entry) != checksum:
                # The page of a failed write goes back to its former bytes when the kernel evicts it.
                self.is_outdated = True
                raise DiskError(errno.EAGAIN, "the ring has changed since it was scanned", self._file.path)
            header = decode_entry_header(entry, 0)
            yield Entry(header.base_offset, header.position, entry[ENTRY_HEADER_BYTES:])

    def _find_headers(self, ring_id: int) -> Iterator[GroupHeader]:
        """Yield the plausible headers. A file whose size has changed has none."""
        for chunk_start in range(0, self._ring_bytes, _SCAN_BYTES):
            chunk = self._read_chunk(chunk_start)
            for start in range(0, len(chunk) - GROUP_HEADER_BYTES, PAGE_BYTES):
                header = decode_group_header(chunk, start)
                is_of_ring = header.ring_id == ring_id and header.page_count * PAGE_BYTES == self._ring_bytes
                if is_of_ring and GROUP_HEADER_BYTES <= header.length <= self._ring_bytes:
                    yield header

    def _read_chunk(self, start: int) -> bytes:
        """Return a part of the file, with zeros for unreadable pages, because a replay needs few of the pages."""
        try:
            return self._file.pread(_SCAN_BYTES, start)
        except OSError:
            end = min(start + _SCAN_BYTES, self._ring_bytes)
            return b"".join(map(self._read_page, range(start, end, PAGE_BYTES)))

    def _read_page(self, position: int) -> bytes:
        try:
            return self._file.pread(PAGE_BYTES, position)
        except OSError as error:
            self._unreadable[position] = error
            return bytes(PAGE_BYTES)

    def _require_readable(self, pages: range) -> None:
        """Raise the error of an unreadable page. Such a page is no proof of damage, because a retry may succeed."""
        for page in pages:
            error = self._unreadable.get(page * PAGE_BYTES % self._ring_bytes)
            if error is not None:
                raise error

    def _index_groups(self, headers: list[GroupHeader]) -> None:
        newest = next((header for header in reversed(headers) if self._read_group(header) is not None), None)
        if newest is None:
            self._require_readable(range(pages_for(self._ring_bytes)))
            self.is_damaged = True  # a ring gets its first group before any token names it
            return
        # The page after the newest group may begin an even newer one.
        self._require_readable(range(newest.tail, newest.page + pages_for(newest.length) + 1))
        expected_page = newest.tail
        for header in headers:
            group = self._read_group(header) if expected_page <= header.page <= newest.page else None
            if group is None:
                continue
            if header.page != expected_page:
                self.is_damaged = True
            self._index_entries(group, header.page * PAGE_BYTES)
            expected_page = header.page + pages_for(header.length)

    def _index_entries(self, group: bytes, group_location: int) -> None:
        start = GROUP_HEADER_BYTES
        while start < len(group):
            header = decode_entry_header(group, start)
            size = ENTRY_HEADER_BYTES + header.length
            row = _INDEX_ROW.pack(group_location + start, size, crc32c(group[start : start + size]))
            self._index.setdefault(header.token_number, bytearray()).extend(row)
            start += size

    def _read_group(self, header: GroupHeader) -> bytes | None:
        """Return the group of a header, or None if it is not intact."""
        group = self._read(header.page * PAGE_BYTES, header.length)
        # A damaged page number can point at another group, which has a valid checksum.
        return group if is_group_intact(group) and decode_group_header(group, 0) == header else None

    def _read(self, location: int, length: int) -> bytes:
        data = self._file.pread(length, location % self._ring_bytes)
        if len(data) < length:
            data += self._file.pread(length - len(data), 0)
        return data


def apply_entries(disk: Disk, directory: str, entries: Iterable[Entry]) -> bool:
    """Write entries into a log's segments durably. Return False if a segment lacks bytes that precede an entry."""
    is_complete = True
    for base_offset, entries_of_segment in groupby(entries, lambda entry: entry.base_offset):
        try:
            file = disk.open(f"{directory}/{file_name(base_offset, LOG_SUFFIX)}")
        except FileNotFoundError:
            continue  # retention has removed the segment, or else recovery reports that it is missing
        with closing(file):
            # Bytes that look present are written too. They may be zeros, or pages that a failed sync has left in the cache.
            for entry in entries_of_segment:
                if entry.position <= file.size():
                    file.pwrite(entry.data, entry.position)
                else:
                    is_complete = False
            file.datasync()
    return is_complete
