"""A line on standard error that shows the progress of a long command, only on a terminal."""

import os
import sys
import time
from typing import Final

_DELAY_S: Final = 1.0
"""A command that finishes within this time shows no progress."""
_INTERVAL_S: Final = 0.25
_ERASE_REST: Final = "\x1b[K"


class ProgressLine:
    """Call `show` whenever `is_due`, and `clear` before other output and at the end."""

    def __init__(self, *, is_wanted: bool = True) -> None:
        self.is_enabled = is_wanted and sys.stderr.isatty() and os.environ.get("TERM") != "dumb"
        self._due_at = time.monotonic() + _DELAY_S
        self._is_visible = False

    def is_due(self) -> bool:
        """Return whether it is time to update the line."""
        return self.is_enabled and time.monotonic() >= self._due_at

    def show(self, text: str) -> None:
        """Replace the line. The cursor returns to its start, so that a warning overwrites the short text."""
        sys.stderr.write(f"{text}{_ERASE_REST}\r")
        sys.stderr.flush()
        self._is_visible = bool(text)
        self._due_at = time.monotonic() + _INTERVAL_S

    def clear(self) -> None:
        """Erase the line, and delay the next one."""
        if self._is_visible:
            self.show("")
        self._due_at = time.monotonic() + _DELAY_S
