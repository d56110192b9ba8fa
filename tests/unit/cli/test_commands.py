"""The command table lists every command, and every entry can be called."""

import importlib
from pathlib import Path

import click

from strandline_cli import main as cli

PACKAGE = Path(cli.__file__).with_name("commands")


def test_every_command_is_in_the_table_and_has_help() -> None:
    context = click.Context(cli.main)
    found: set[click.Command] = set()
    inner: set[click.Command] = set()
    for path in PACKAGE.rglob("*.py"):
        if path.stem.startswith("__"):
            continue
        dotted = ".".join(path.relative_to(PACKAGE).with_suffix("").parts)
        module = importlib.import_module(f"strandline_cli.commands.{dotted}")
        commands = {one for one in vars(module).values() if isinstance(one, click.Command)}
        inner |= {
            one for group in commands if isinstance(group, click.Group) for one in group.commands.values()
        }
        found |= {one for one in commands if one.callback.__module__ == module.__name__}
    assert {one.name for one in found - inner} == set(cli.COMMANDS), "give each command a row in `COMMANDS`"
    for name in cli.COMMANDS:
        command = cli.main.get_command(context, name)
        assert command is not None
        assert command.name == name
        assert command.help
