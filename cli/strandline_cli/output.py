"""Output formats (`-o`, as in kubectl) and prompts. Commands also import the functions of `text` from here.

The formats table and wide are for people, and each command chooses its own columns. The *machine formats* json, yaml
and name are for scripts, and `print_object` prints them for every command. A typical command therefore ends like this:

    if not print_object(output, value, names):
        print_table(columns, rows)
"""

import re
import sys
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import click

from strandline_client.text import UNSAFE_IN_LINES
from strandline_client.text import escape_json as escape_json
from strandline_client.text import format_table as format_table
from strandline_client.text import printable as printable
from strandline_client.text import safe as safe
from strandline_client.text import warn as warn
from strandline_cluster.reports.wording import plural as plural

Command = Callable[..., Any]
TABLE, WIDE, JSON, YAML, NAME = "table", "wide", "json", "yaml", "name"
MACHINE_FORMATS = (JSON, YAML, NAME)


class _Format(click.Choice[str]):
    """An output format. Accepts `-o=json`, as kubectl does."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Parse the option's value."""
        word = str(value).removeprefix("=")
        if re.match(r"(jsonpath|go-template|custom-columns)\b", word):
            self.fail(f"{word!r} is not supported; pipe -o json into jq", param, ctx)
        return str(super().convert(word, param, ctx))


output_option = click.option(
    "-o",
    "--output",
    type=_Format([TABLE, WIDE, JSON, YAML, NAME], case_sensitive=False),
    default=TABLE,
    show_default=True,
    help="Output format. wide adds columns, json and yaml include all fields, and name prints only names.",
)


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


def print_table(columns: Sequence[str], rows: Iterable[Iterable[object]]) -> None:
    """Print a table. A missing value appears as `-`."""
    text_rows = [tuple("-" if cell is None else str(cell) for cell in row) for row in rows]
    click.echo(format_table(columns, text_rows))


def warn_each(warnings: Iterable[str]) -> None:
    """Print warnings on standard error."""
    for warning in warnings:
        warn(warning)


yes_option = click.option(
    "-y", "--yes", is_flag=True, help="Skip the confirmation prompt that is shown on a terminal."
)


dry_run_option = click.option("--dry-run", is_flag=True, help="Show the result without changing anything.")


def confirm(question: str, *, yes: bool, preview: Callable[[], None] = lambda: None) -> None:
    """Ask the user to confirm a change, and raise Abort if the user declines.

    `preview` is called before the prompt, to show what will change. If `yes` is set, or if standard input is not a
    terminal, there is neither a preview nor a prompt, and the command continues.
    """
    if not yes and sys.stdin.isatty():
        preview()
        click.confirm(question, abort=True)


def listed(items: Sequence[Any], *, one: bool) -> Any:
    """Wrap objects in a List, as kubectl does. With `one`, return the single object that was requested by name."""
    return items[0] if one else {"apiVersion": "v1", "kind": "List", "items": items}


def print_json(value: Any) -> None:
    """Print an object as JSON, with indentation."""
    import orjson

    click.echo(escape_json(orjson.dumps(value, option=orjson.OPT_INDENT_2).decode(), UNSAFE_IN_LINES))


def to_yaml(value: Any) -> str:
    """Return an object as YAML, without a trailing newline."""
    import yaml

    text: str = yaml.safe_dump(value, sort_keys=False, allow_unicode=True)
    if UNSAFE_IN_LINES.search(text):
        # The text has a character that a terminal would interpret. Without `allow_unicode`, YAML escapes it, along with
        # all other characters outside ASCII.
        text = yaml.safe_dump(value, sort_keys=False)
    return text.rstrip()
