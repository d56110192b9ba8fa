"""Builds a `strandline groups reset` command that a user can paste into a shell, whatever the group's name is."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import click

if TYPE_CHECKING:
    from strandline_cli.client.connection import Target

# Any other setting could hold a secret.
_PUBLIC_SETTING: Final = re.compile(
    r"security\.protocol|sasl\.(mechanisms?|username)|ssl\.[a-z]+\.location|ssl\.endpoint\.identification\.algorithm"
    r"|enable\.ssl\.certificate\.verification|client\.id"
)
_IRRELEVANT_SETTINGS: Final = ("bootstrap.servers", "isolation.level")


class ClusterOptions(NamedTuple):
    """The options that select a cluster from any directory, and the names of what they omit."""

    words: Sequence[str] = ()
    omitted: Sequence[str] = ()


def cluster_options_of(target: Target, properties: Path | None, assignments: Sequence[str]) -> ClusterOptions:
    """Return the options with which a command was started, without any value that could be a secret."""
    words = ["--server", target.server] if target.server else ["--data-dir", str(target.data_dir.absolute())]
    omitted = []
    if properties is not None and properties.is_file() and not properties.is_relative_to("/dev"):
        words += ["--properties", str(properties.absolute())]
    elif properties is not None:
        omitted.append("--properties")
    for assignment in assignments:
        name, _, value = (part.strip() for part in assignment.partition("="))
        if _PUBLIC_SETTING.fullmatch(name):
            words += ["--property", f"{name}={value}"]
        elif name not in _IRRELEVANT_SETTINGS:
            omitted.append(f"--property {name}")
    return ClusterOptions(words, omitted)


def current_cluster_options(target: Target) -> ClusterOptions:
    """Return `cluster_options_of` for the running command."""
    parameters = click.get_current_context().params
    return cluster_options_of(target, parameters.get("properties"), parameters.get("client_settings") or ())


def quote(word: str) -> str:
    """Quote a word for a shell, so that the command is one line of visible characters."""
    # In fish, a backslash can escape the closing quote. Inside $'...', this leaves no quote or backslash of the word.
    if word.isprintable() and "\\" not in word:
        return shlex.quote(word)
    data = word.encode(errors="surrogateescape")
    return "$'" + re.sub(rb"[^\w ./-]", lambda match: b"\\x%02x" % match[0][0], data).decode() + "'"


def reset_command(
    group: str, topic: str, partitions: Sequence[int], offset: int, options: ClusterOptions
) -> str:
    """Return the command that sets a group's offset in these partitions."""
    # The command removes the prefix `group/` once. It protects a name that looks like an option or has such a prefix.
    name = f"group/{group}" if group.startswith("-") or "/" in group else group
    words = ["strandline", "groups", "reset", name, "--topic", topic]
    for partition in partitions:
        words += ["--partition", str(partition)]
    words += ["--to", str(offset), *options.words]
    return " ".join(map(quote, words))
