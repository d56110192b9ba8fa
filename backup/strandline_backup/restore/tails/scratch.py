"""The temporary file in which a restore keeps the tails of all partitions.

The file has no name, so the operating system removes it however the process ends. All methods block, and may be called
from any thread.
"""

import contextlib
import os
import tempfile
import threading
import weakref
from collections.abc import Iterator
from typing import IO, Final, NamedTuple

from crc32c import crc32c

from strandline_cluster.validation.quantity import size
from strandline_tiered.stores.object_store import SourceFailed

IN_SCRATCH: Final = -1


class Extent(NamedTuple):
    """A range of the scratch file, or of an object in the source's bucket."""

    position: int
    size: int
    checksum: int
    """The CRC-32C of its bytes."""
    location: int = IN_SCRATCH
    """The number by which a `PieceStore` knows the object."""


class ScratchFile:
    """An append-only file that is created on first use. Its methods raise SourceFailed if the disk fails or is full."""

    def __init__(self) -> None:
        self._file: IO[bytes] | None = None
        self._size = 0
        self._is_closed = False
        # The thread of a cancelled task keeps running, and must not use a descriptor that was closed and reused.
        self._lock = threading.Lock()

    def append(self, data: bytes | memoryview) -> Extent:
        """Write data at the end of the file."""
        with self._descriptor() as descriptor:
            position, remaining = self._size, memoryview(data)
            while remaining:
                written = os.pwrite(descriptor, remaining, self._size)
                self._size += written
                remaining = remaining[written:]
        return Extent(position, len(data), crc32c(data))

    def read(self, extent: Extent) -> bytes:
        """Return the verified bytes of an extent."""
        data = self.read_unverified(extent)
        if crc32c(data) != extent.checksum:
            raise SourceFailed(f"a temporary file in {tempfile.gettempdir()} is damaged; check its disk")
        return data

    def read_unverified(self, extent: Extent) -> bytes:
        """Return bytes that the caller verifies by other means."""
        with self._descriptor() as descriptor:
            return os.pread(descriptor, extent.size, extent.position)

    def close(self) -> None:
        """Free the disk space."""
        with self._lock:
            self._is_closed = True
            if self._file is not None:
                self._file.close()

    @contextlib.contextmanager
    def _descriptor(self) -> Iterator[int]:
        with self._lock:
            if self._is_closed:
                raise SourceFailed("the temporary file of the tails is closed")
            try:
                if self._file is None:
                    self._file = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115  # `close` ends its life
                    weakref.finalize(self, self._file.close)
                yield self._file.fileno()
            except OSError as error:
                raise SourceFailed(
                    f"{tempfile.tempdir} cannot keep the source's tails after {size(self._size)} ({error.strerror}). "
                    "Free space there, or set TMPDIR to a larger directory"
                ) from error
