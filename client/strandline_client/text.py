r"""Formats text for a terminal.

Names, messages and records may contain control characters, which a terminal would interpret. Text output shows them as
`\x1b`. JSON and YAML use their own escapes, so the values are preserved.
"""

import re
import sys
from collections.abc import Iterable, Sequence

# Control characters except tab, Unicode line separators, and bidirectional overrides.
_UNSAFE = re.compile("[\x00-\x08\x0a-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
# The same without the newline, for text of several lines.
UNSAFE_IN_LINES = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
_NAMED_ESCAPES = {"\n": r"\n", "\r": r"\r"}


def format_table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Format a table like kubectl, with three spaces between columns and control characters escaped."""
    lines = [tuple(map(printable, line)) for line in (tuple(columns), *rows)]
    widths = [max(len(line[i]) for line in lines) for i in range(len(columns))]
    return "\n".join(
        "   ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip()
        for line in lines
    )


def short_age(age_ms: int) -> str:
    """Return an age as kubectl shows it: 5s, 3m, 2h, 12d."""
    seconds = max(0, age_ms // 1000)
    for unit, size in (("d", 86_400), ("h", 3_600), ("m", 60)):
        if seconds >= 2 * size:
            return f"{seconds // size}{unit}"
    return f"{seconds}s"


def warn(text: str) -> None:
    """Print a warning on standard error."""
    sys.stderr.write(f"warning: {printable(text)}\n")
    sys.stderr.flush()


def note(text: str) -> None:
    """Print a remark that needs no action on standard error."""
    sys.stderr.write(f"note: {printable(text)}\n")
    sys.stderr.flush()


def is_interactive() -> bool:
    """Return whether a person can read standard error and respond. A script that redirects it would miss a prompt."""
    return sys.stdin is not None and sys.stdin.isatty() and sys.stderr.isatty()


def escape_json(text: str, unsafe: re.Pattern[str] = _UNSAFE) -> str:
    """Escape the characters in encoded JSON that a terminal would interpret. The JSON keeps its value.

    The default pattern also escapes newlines, which suits JSON on one line. Pass `UNSAFE_IN_LINES` for indented JSON,
    whose line breaks must remain.
    """
    return unsafe.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def printable(data: bytes | str | None) -> str:
    """Escape untrusted text or bytes for display on one terminal line.

    Newlines are escaped too, so a value cannot pass for another line of output. Use `safe` for a message that may have
    several lines. None, such as the key of a record without a key, is shown as `null`.
    """
    if data is None:
        return "null"
    text = data if isinstance(data, str) else data.decode("utf-8", "backslashreplace")
    return _UNSAFE.sub(_escape, text)


def safe(text: str) -> str:
    """Escape untrusted text for a terminal, preserving newlines."""
    return UNSAFE_IN_LINES.sub(_escape, text)


def _escape(match: re.Match[str]) -> str:
    character = match[0]
    if character in _NAMED_ESCAPES:
        return _NAMED_ESCAPES[character]
    code = ord(character)
    return f"\\x{code:02x}" if code < 256 else f"\\u{code:04x}"
