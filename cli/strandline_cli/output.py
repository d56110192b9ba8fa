r"""Output formats (`-o`, as in kubectl) and escaping of untrusted text.

Names, messages and records may contain control characters, which a terminal would interpret. Text output shows them as
`\x1b`. JSON and YAML use their own escapes, so the values are preserved.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import click

Command = Callable[..., Any]
TABLE, WIDE, JSON, YAML, NAME = "table", "wide", "json", "yaml", "name"
MACHINE_FORMATS = (JSON, YAML, NAME)
# Control characters except tab, Unicode line separators, and bidirectional overrides.
_UNSAFE = re.compile("[\x00-\x08\x0a-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
_UNSAFE_IN_LINES = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
_SHORT = {"\n": r"\n", "\r": r"\r"}


class _Format(click.Choice[str]):
    """An output format. Accepts `-o=json`, as kubectl does."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Parse the option's value."""
        word = str(value).removeprefix("=")
        if re.match(r"(jsonpath|go-template|custom-columns)\b", word):
            self.fail(f"{word!r} is not supported; pipe -o json into jq", param, ctx)
        return str(super().convert(word, param, ctx))


def output_option(command: Command) -> Command:
    """Add `-o`, and pass it as `output`."""
    return click.option(
        "-o",
        "--output",
        type=_Format([TABLE, WIDE, JSON, YAML, NAME], case_sensitive=False),
        default=TABLE,
        show_default=True,
        help="Output format. wide adds columns, json and yaml include all fields, and name prints only names.",
    )(command)


def print_object(output: str, value: Any, names: Iterable[str] = ()) -> bool:
    """Print `value` if `output` is a machine-readable format, and return whether it is. `-o name` prints `names`."""
    if output == JSON:
        print_json(value)
    elif output == YAML:
        click.echo(to_yaml(value))
    elif output == NAME:
        for name in names:
            click.echo(printable(name))
    return output in MACHINE_FORMATS


def format_table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Format a table like kubectl, with three spaces between columns and control characters escaped."""
    lines = [tuple(map(printable, line)) for line in (tuple(columns), *rows)]
    widths = [max(len(line[i]) for line in lines) for i in range(len(columns))]
    return "\n".join(
        "   ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip()
        for line in lines
    )


def print_table(columns: Sequence[str], rows: Iterable[Iterable[object]]) -> None:
    """Print a table. A missing value appears as `-`."""
    click.echo(
        format_table(columns, [tuple("-" if cell is None else str(cell) for cell in row) for row in rows])
    )


def plural(count: int, noun: str) -> str:
    """Return `1 topic` or `2 topics`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def warn(text: str) -> None:
    """Print a warning on standard error."""
    click.echo(f"warning: {printable(text)}", err=True)


yes_option = click.option(
    "-y", "--yes", is_flag=True, help="Skip the confirmation prompt that is shown on a terminal."
)


def confirm(question: str, *, yes: bool, preview: Callable[[], None] = lambda: None) -> None:
    """On a terminal, show the preview and prompt for confirmation, unless `yes` is set. Raises Abort."""
    if not yes and sys.stdin.isatty():
        preview()
        click.confirm(question, abort=True)


def listed(items: Sequence[Any], *, one: bool) -> Any:
    """Wrap objects in a List, as kubectl does. With `one`, return the single object that was requested by name."""
    return items[0] if one else {"apiVersion": "v1", "kind": "List", "items": items}


def print_json(value: Any) -> None:
    """Print an object as JSON, with indentation."""
    import orjson

    click.echo(escape_json(orjson.dumps(value, option=orjson.OPT_INDENT_2).decode(), _UNSAFE_IN_LINES))


def escape_json(text: str, unsafe: re.Pattern[str] = _UNSAFE) -> str:
    """Escape the characters that JSON allows but a terminal would interpret."""
    return unsafe.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def to_yaml(value: Any) -> str:
    """Return an object as YAML, without a trailing newline."""
    import yaml

    text: str = yaml.safe_dump(value, sort_keys=False, allow_unicode=True)
    if _UNSAFE_IN_LINES.search(text):
        text = yaml.safe_dump(value, sort_keys=False)
    return text.rstrip()


def printable(data: bytes | str | None) -> str:
    """Escape untrusted text or bytes for display on one terminal line."""
    if data is None:
        return "null"
    text = data if isinstance(data, str) else data.decode("utf-8", "backslashreplace")
    return _UNSAFE.sub(_escape, text)


def safe(text: str) -> str:
    """Escape untrusted text for a terminal, preserving newlines."""
    return _UNSAFE_IN_LINES.sub(_escape, text)


def _escape(found: re.Match[str]) -> str:
    code = ord(found[0])
    return _SHORT.get(found[0]) or (f"\\x{code:02x}" if code < 256 else f"\\u{code:04x}")
