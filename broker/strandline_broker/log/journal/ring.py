"""Writes the groups of one ring (`layout.py`), and never overwrites a group that a replay may need.

An append changes a file's size, so its sync must also commit the file system's own journal. The ring is filled with zeros
in advance and then only overwritten, so a group costs a single request to the volume.

    ── reusable ── tail ────── a replay reads these groups ────── head ── reusable ──

Each group names the tail, and a replay starts at the tail of the newest intact group. The pages below a new tail thus
become reusable only when the group that names it is durable. One page always stays free for such a group.

A ring is sealed after a failed write, and before it is read. A sealed ring is never written again.
"""

import errno
import threading
from typing import Final

from strandline_broker.log.journal.layout import GROUP_HEADER_BYTES, PAGE_BYTES, encode_group
from strandline_broker.seams.disk import DiskError, File

_FILL_PAGES: Final = 64
"""The zeros that are synced at once. More would delay the syncs that producers wait for."""


class Ring:
    """A ring that this process has created. Call `fill` until `is_filled`, and then `write` one group at a time."""

    def __init__(self, file: File, ring_id: int, page_count: int) -> None:
        self.id = ring_id
        self.page_count = page_count
        self.head = 0
        """The page at which the next group begins."""
        self.tail = 0
        """The tail that the newest durable group names."""
        self.is_sealed = False
        self._file = file
        self._filled_pages = 0
        self._write_lock = threading.Lock()

    @property
    def is_filled(self) -> bool:
        """Whether the file has its full size."""
        return self._filled_pages == self.page_count

    @property
    def room_bytes(self) -> int:
        """The size that the entries of the next group may have."""
        free_pages = self.page_count - (self.head - self.tail)
        return max(0, (free_pages - 1) * PAGE_BYTES - GROUP_HEADER_BYTES)

    def fill(self) -> None:
        """Write and sync the next part of the zeros. Blocks. Raises DiskError."""
        zeros = bytes(PAGE_BYTES)
        end = min(self._filled_pages + _FILL_PAGES, self.page_count)
        # Linux caches a large write as one unit, which makes every later write of one of its pages more expensive.
        for page in range(self._filled_pages, end):
            self._file.pwrite(zeros, page * PAGE_BYTES)
        self._file.datasync()
        self._filled_pages = end

    def write(self, tail: int, entries: bytes) -> None:
        """Write a group at the head, and make it durable. Blocks. Raises DiskError."""
        group = encode_group(self.id, self.page_count, self.head, tail, entries)
        end = self.head + len(group) // PAGE_BYTES
        assert self.tail <= tail <= self.head
        assert end - self.tail <= self.page_count, "the group would overwrite the tail"
        with self._write_lock:
            if self.is_sealed:
                raise DiskError(errno.ECANCELED, "the ring is sealed", self._file.path)
            try:
                self._write_at_head(group)
            except OSError:
                self.is_sealed = True
                raise
            self.head = end
            self.tail = tail

    def _write_at_head(self, group: bytes) -> None:
        position = self.head % self.page_count * PAGE_BYTES
        bytes_to_end = self.page_count * PAGE_BYTES - position
        self._file.pwrite_durably(group[:bytes_to_end], position)
        if len(group) > bytes_to_end:
            self._file.pwrite_durably(group[bytes_to_end:], 0)

    def seal(self) -> None:
        """Wait for the running write, reject all later ones, and close the file. Blocks."""
        with self._write_lock:
            self.is_sealed = True
            self._file.close()
