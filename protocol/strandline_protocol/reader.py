"""Reads the body of a Produce or Fetch message from front to back, without copying its records.

A message arrives as a memoryview, because its records may be large. Compiled code needs several calls into the
interpreter to read a number from a memoryview, but only a few instructions to read it from `bytes`. A `Reader` therefore
copies a short stretch of the message, its *window*, and takes the fields from there. Most messages need one window.

The reader also hides how *flexible* versions differ from earlier ones (see `primitives`), so one decoder serves
all versions of a message. A decoder takes consecutive numbers together, and reads them with `librt.strings`:

    fields = reader.take(6)
    acks: int = read_i16_be(fields, 0)
    timeout_ms: int = read_i32_be(fields, 2)

The annotations matter. Without them, compiled variables have 16 or 32 bits, and their arithmetic wraps around.
"""

from typing import Final, final

from librt.strings import read_i32_be
from mypy_extensions import mypyc_attr

from strandline_protocol.errors import DecodeError
from strandline_protocol.primitives import (
    Buffer,
    read_compact_nullable_string,
    read_nullable_string,
    read_tagged_fields,
    read_uvarint,
    skip_tagged_fields,
)

MAX_PARTITIONS: Final = 200_000
"""Maximum partitions in one message. A frame of tiny entries would otherwise expand twentyfold in memory."""
WINDOW_BYTES: Final = 448
"""The size of a window. A copy of this size still comes from Python's fast allocator for small objects."""


@final
@mypyc_attr(acyclic=True)
class Reader:
    """A position in a message. The methods advance it, and raise DecodeError or one of `primitives.MALFORMED`."""

    __slots__ = ("_at", "_frame", "_is_flexible", "_partitions_left", "_window", "_window_start")

    def __init__(self, frame: memoryview, position: int, is_flexible: bool) -> None:
        self._frame = frame
        self._is_flexible = is_flexible
        self._window = (frame if len(frame) <= WINDOW_BYTES else frame[:WINDOW_BYTES]).tobytes()
        self._window_start = 0
        # The position of the next field, counted from the start of the window. It may lie beyond the window's end.
        self._at = position
        self._partitions_left = MAX_PARTITIONS

    def bytes_left(self) -> int:
        """Return the number of bytes that have not been read."""
        return len(self._frame) - self._window_start - self._at

    def _move_window(self, size: int) -> None:
        """Start a new window, of at least `size` bytes, at the next field."""
        start = self._window_start + self._at
        if start + size > len(self._frame):
            raise DecodeError(f"field of {size} bytes where {self.bytes_left()} are left")
        self._window = self._frame[start : start + max(size, WINDOW_BYTES)].tobytes()
        self._window_start = start
        self._at = 0

    def take(self, size: int) -> bytes:
        """Return a copy of the next `size` bytes; `size` must not be negative."""
        if self._at + size > len(self._window):
            self._move_window(size)
        start = self._at
        self._at = end = start + size
        return self._window[start:end]

    def take_records(self, size: int) -> memoryview:
        """Return the next `size` bytes as a slice of the message, which shares its lifetime and writability."""
        start = self._window_start + self._at
        if size < 0 or start + size > len(self._frame):
            raise DecodeError(f"records of {size} bytes where {self.bytes_left()} are left")
        self._at += size
        return self._frame[start : start + size]

    def skip_if(self, expected: bytes) -> bool:
        """Skip the next bytes if they equal `expected`, and return whether they did."""
        size = len(expected)
        if size > self.bytes_left():
            return False
        if self.take(size) == expected:
            return True
        self._at -= size
        return False

    def matches_ahead(self, distance: int, expected: bytes) -> bool:
        """Return whether `expected` follows after `distance` further bytes. The position does not change."""
        size = distance + len(expected)
        if size > self.bytes_left():
            return False
        upcoming = self.take(size)
        self._at -= size
        return upcoming[distance:] == expected

    def skip_byte_if(self, expected: int) -> bool:
        """Skip the next byte, which must exist, if it equals `expected`. Return whether it did."""
        if self._at >= len(self._window):
            self._move_window(1)
        if self._window[self._at] != expected:
            return False
        self._at += 1
        return True

    def read_length(self) -> int:
        """Read the length of an array or of records, which is -1 for null. The caller checks its range."""
        if not self._is_flexible:
            return read_i32_be(self.take(4), 0)
        window = self._window
        at = self._at
        if at + 1 < len(window):  # most varints have one or two bytes
            low = window[at]
            if low < 0x80:
                self._at = at + 1
                return low - 1
            high = window[at + 1]
            if high < 0x80:
                self._at = at + 2
                return (high << 7 | low & 0x7F) - 1
        value, end = read_uvarint(self._frame, self._window_start + at)
        self._at = end - self._window_start
        return value - 1

    def read_count(self, *, of_partitions: bool) -> int:
        """Read the length of an array of topics or partitions. All partitions of a message share `MAX_PARTITIONS`."""
        count = self.read_length()
        if count < 0:
            raise DecodeError("null or negative array")
        encoded_count = count + 1 if self._is_flexible else count
        if encoded_count > self._partitions_left:
            raise DecodeError(f"more than {MAX_PARTITIONS} partitions in one message")
        if of_partitions:
            self._partitions_left -= encoded_count
        return count

    def read_nullable_string(self) -> str | None:
        """Read a string or null. Bytes that are not UTF-8 are replaced."""
        if not self._is_flexible:
            text, end = read_nullable_string(self._frame, self._window_start + self._at)
        elif self.skip_byte_if(0):
            return None
        else:
            text, end = read_compact_nullable_string(self._frame, self._window_start + self._at)
        self._at = end - self._window_start
        return text

    def read_string(self) -> str:
        """Read a string that may not be null."""
        if self._is_flexible and self.skip_byte_if(1):
            return ""
        text = self.read_nullable_string()
        if text is None:
            raise DecodeError("null in a non-nullable string")
        return text

    def skip_tags(self) -> None:
        """Skip the tagged fields at the end of a structure, if the version has them."""
        if not self._is_flexible:
            return
        if self._at >= len(self._window):
            self._move_window(1)
        if self._window[self._at] == 0:
            self._at += 1
        else:
            self._at = skip_tagged_fields(self._frame, self._window_start + self._at) - self._window_start

    def read_tags(self) -> dict[int, Buffer]:
        """Read the tagged fields at the end of a structure of a flexible version."""
        tags, end = read_tagged_fields(self._frame, self._window_start + self._at)
        self._at = end - self._window_start
        return tags
