"""Reads a ring (`layout.py`), and writes a log's entries back into its segments.

Groups are written one at a time, so a crash can tear only the newest one, whose records were not acknowledged. Every group
from the tail of the newest intact group up to that group must therefore be intact. Otherwise the ring is *damaged*, and it
is unknown which logs had entries in the bad groups.

Everything here blocks and raises DiskError.
"""

from __future__ import annotations

from array import array
from contextlib import closing
from itertools import groupby
from typing import TYPE_CHECKING, Final, NamedTuple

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

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from strandline_broker.seams.disk import Disk, File

_SCAN_BYTES: Final = 256 * PAGE_BYTES


class Entry(NamedTuple):
    """Bytes that belong at `position` in the segment with `base_offset`."""

    base_offset: int
    position: int
    data: bytes


class RingReader:
    """The entries of a ring that is no longer written. The constructor scans the ring, and keeps only their locations."""

    def __init__(self, file: File, ring_id: int) -> None:
        self.is_damaged = False
        self._file = file
        self._ring_bytes = file.size()
        # By token number, where each entry begins. Like page numbers, these byte counts keep rising when the ring wraps.
        self._locations: dict[int, array[int]] = {}
        self._index_groups(sorted(self._find_headers(ring_id), key=lambda header: header.page))

    def entries(self, token_number: int) -> Iterator[Entry]:
        """Yield the entries of one token, oldest first."""
        for location in self._locations.get(token_number, ()):
            header = decode_entry_header(self._read(location, ENTRY_HEADER_BYTES), 0)
            data = self._read(location + ENTRY_HEADER_BYTES, header.length)
            yield Entry(header.base_offset, header.position, data)

    def _find_headers(self, ring_id: int) -> Iterator[GroupHeader]:
        """Yield the plausible headers. A file whose size has changed has none."""
        for chunk_start in range(0, self._ring_bytes, _SCAN_BYTES):
            chunk = self._file.pread(_SCAN_BYTES, chunk_start)
            for start in range(0, len(chunk) - GROUP_HEADER_BYTES, PAGE_BYTES):
                header = decode_group_header(chunk, start)
                is_of_ring = header.ring_id == ring_id and header.page_count * PAGE_BYTES == self._ring_bytes
                if is_of_ring and GROUP_HEADER_BYTES <= header.length <= self._ring_bytes:
                    yield header

    def _index_groups(self, headers: list[GroupHeader]) -> None:
        newest = next((header for header in reversed(headers) if self._read_group(header) is not None), None)
        if newest is None:
            self.is_damaged = True  # a ring gets its first group before any token names it
            return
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
            self._locations.setdefault(header.token_number, array("q")).append(group_location + start)
            start += ENTRY_HEADER_BYTES + header.length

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
