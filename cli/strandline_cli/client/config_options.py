"""The options `--config` and `--unset`, which change the configs of topics and groups.

A command adds the options with `config_option` and `unset_option`. `parse_changes` turns their values into one mapping,
and `incremental_changes` turns that mapping into the entries of a request. For example:

    --config retention.ms=7d --unset cleanup.policy
    {"retention.ms": "604800000", "cleanup.policy": None}
"""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

import click

from strandline_cli.client.name_arguments import check_encoding
from strandline_cli.client.options import Option
from strandline_cli.output import Command, warn_each
from strandline_cli.retention_text import retention_notes
from strandline_client.text import note

if TYPE_CHECKING:
    from confluent_kafka.admin import ConfigEntry  # type: ignore[attr-defined]


def config_option(help_text: str) -> Callable[[Command], Command]:
    """Add `--config KEY=VALUE`, and pass its values as `assignments`."""
    return click.option(
        "-c",
        "--config",
        "assignments",
        cls=Option,
        aliases=("--set",),
        multiple=True,
        metavar="KEY=VALUE",
        help=f"{help_text} Repeatable.",
    )


def unset_option(command: Command) -> Command:
    """Add `--unset KEY`."""
    return click.option(
        "--unset",
        cls=Option,
        aliases=("--delete-config",),
        multiple=True,
        metavar="KEY",
        help="Setting to reset to its default. Repeatable.",
    )(command)


def parse_assignments(assignments: Sequence[str]) -> dict[str, str]:
    """Return the values of `--config` by key, with durations and sizes converted to numbers. Raises UsageError.

    This also prints to standard error: a warning for each value that is ambiguous, and a note that repeats each
    retention limit in words, so that the user notices a wrong unit.
    """
    from strandline_operator.controller.losses import ambiguous_settings

    config = {}
    for assignment in assignments:
        check_encoding(assignment)
        key, equals, value = assignment.partition("=")
        if not equals:
            raise click.UsageError(f"--config {assignment}: expected KEY=VALUE")
        warn_each(ambiguous_settings({key.strip(): value}))
        config[_config_name(key)] = _in_base_unit(key.strip(), value.strip())
    for sentence in retention_notes(config):
        note(sentence)
    return config


def parse_changes(assignments: Sequence[str], unset: Sequence[str]) -> dict[str, str | None]:
    """Return the values of `--config` by key, and None for each key of `--unset`. Raises UsageError."""
    return {**parse_assignments(assignments), **dict.fromkeys(map(_config_name, unset))}


def _config_name(text: str) -> str:
    """Return the name of a config without surrounding blanks. Raises UsageError if it is empty or not UTF-8."""
    check_encoding(text)
    if not text.strip():
        raise click.UsageError("the name of a config must not be empty")
    return text.strip()


def incremental_changes(wanted: Mapping[str, str | None]) -> list[ConfigEntry]:
    """Return the entries for IncrementalAlterConfigs. None resets a config to its default."""
    from confluent_kafka.admin import AlterConfigOpType, ConfigEntry  # type: ignore[attr-defined]

    entries = []
    for key, value in wanted.items():
        operation = AlterConfigOpType.DELETE if value is None else AlterConfigOpType.SET
        entries.append(ConfigEntry(key, value, incremental_operation=operation))
    return entries


def abbreviate_time_units(text: str) -> str:
    """Shorten the name of each time unit to its first letter, so that `7 days` becomes `7 d`."""
    return re.sub(
        r"(?i)(?<![a-z])(sec|second|min|minute|hr|hour|day|week)s?\b", lambda match: match[1][0], text
    )


def _in_base_unit(key: str, text: str) -> str:
    """Convert a value such as `7 days` or `1GiB` to the number that every cluster accepts. Other text is unchanged."""
    from strandline_cluster.settings.topic_config import Unit, parse_whole_number

    unit = Unit.of(key)
    if unit is Unit.NOTHING:
        return text
    try:
        return str(parse_whole_number(abbreviate_time_units(text), unit))
    except ValueError:
        return text  # The broker's error names the valid forms.
