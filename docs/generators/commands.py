"""The command reference, generated from the click commands: an index and one page per top-level command."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import click
from docs.generators.markdown import page, table

from strandline_cli.main import COMMANDS, main

_SOURCE: Final = "the help texts in cli/strandline_cli/commands"
_WIDTH: Final = 110
_INTRODUCTION: Final = """\
Each page shows the output of `--help`. Commands exit with 0 on success, with 1 on a failure and with 2 on wrong usage.
As in kubectl, `diff` exits with 1 if something would change and with 2 if it fails.
"""


def pages() -> dict[str, str]:
    """Return the pages by their paths below docs/reference."""
    root = click.Context(main, info_name="strandline", terminal_width=_WIDTH, **main.context_settings)
    # Commands without a summary are aliases for the spellings of other tools.
    summaries = {name: summary for name, (_, summary) in COMMANDS.items() if summary}
    rows = [(f"[`{name}`]({name}.md)", summary) for name, summary in summaries.items()]
    result = {
        "commands/README.md": page("Commands", _SOURCE, _INTRODUCTION, table(("command", "purpose"), rows))
    }
    for name in summaries:
        result[f"commands/{name}.md"] = page(f"strandline {name}", _SOURCE, *_help_blocks(main, root, name))
    return result


def _help_blocks(group: click.Group, parent: click.Context, name: str) -> Iterator[str]:
    """Yield the help of a command, followed by a section for each of its subcommands."""
    command = group.get_command(parent, name)
    if command is None or command.hidden:
        return
    context = click.Context(command, info_name=name, parent=parent)
    if group is not main:
        yield f"## {context.command_path}"
    yield f"```text\n{command.get_help(context)}\n```"
    if isinstance(command, click.Group):
        for subcommand in command.list_commands(context):
            yield from _help_blocks(command, context, subcommand)
