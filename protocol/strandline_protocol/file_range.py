"""Ranges of files, which a Fetch response holds instead of the bytes of its records."""

from typing import Protocol, final


class ReadableFile(Protocol):
    """The part of an open file that a scan needs."""

    path: str

    def pread(self, length: int, offset: int) -> bytes:
        """Read up to `length` bytes; shorter only at the end of the file."""
        ...


class SendableFile(ReadableFile, Protocol):
    """The part of an open file that the sender of a response needs."""

    def fileno(self) -> int:
        """Return a descriptor usable with `os.sendfile`, or -1 if there is none (simulated files)."""
        ...

    def pread_into(self, buffer: bytearray | memoryview, offset: int) -> int:
        """Read into `buffer`; return the number of bytes read, 0 at the end of the file."""
        ...

    def is_cached(self, offset: int, length: int) -> bool:
        """Return whether a range is in the page cache, so that reading it does not wait for the disk.

        False can also mean that the system cannot tell. Only the event loop may call this.
        """
        ...


@final
class FileRange:
    """A range of a file that a response sends without copying it through Python."""

    __slots__ = ("data", "file", "length", "offset")

    def __init__(self, file: SendableFile, offset: int, length: int) -> None:
        self.file = file
        self.offset = offset
        self.length = length
        self.data: bytes | None = None
        """The bytes, once `try_read` has read them. Responses that share this object then need no further read."""

    def __len__(self) -> int:
        return self.length

    def read(self) -> bytes:
        """Read and return the bytes, for a caller that cannot use `sendfile`."""
        return self.file.pread(self.length, self.offset)

    def try_read(self) -> bytes | None:
        """Read the bytes into `data` and return them. Return None if the file is unreadable or too short."""
        try:
            data = self.file.pread(self.length, self.offset)
        except OSError:
            return None  # the sender of the range reports the error
        if len(data) == self.length:
            self.data = data
        return self.data
