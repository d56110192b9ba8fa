"""Builds a `strandline groups reset` command that a user can paste into a shell, whatever the group's name is.

When a command advises the user to move a group's offset, it prints the complete command for that. The printed command
must reach the same cluster, so it repeats the user's connection options (`ClusterOptions`). It must not reveal a
secret, and the shell must not interpret any part of the group's name (`quote`).
"""

import re
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import click

if TYPE_CHECKING:
    from strandline_cli.client.connection import Target

# The client settings whose values may be printed. Any other setting could hold a secret.
_PUBLIC_SETTING: Final = re.compile(
    r"security\.protocol|sasl\.(mechanisms?|username)|ssl\.[a-z]+\.location|ssl\.endpoint\.identification\.algorithm"
    r"|enable\.ssl\.certificate\.verification|client\.id"
)
_IRRELEVANT_SETTINGS: Final = ("bootstrap.servers", "isolation.level")
"""Settings that the printed command does not need, so their omission is not reported."""


class ClusterOptions(NamedTuple):
    """The options with which another command reaches the same cluster, from any working directory."""

    words: Sequence[str] = ()
    """The arguments to append to the command, not yet quoted."""
    omitted: Sequence[str] = ()
    """The options that could not be repeated, without their values. The user must add them again."""


def cluster_options_of(target: Target, properties: Path | None, assignments: Sequence[str]) -> ClusterOptions:
    """Return the options with which a command was started, without any value that could be a secret."""
    words = ["--server", target.server] if target.server else ["--data-dir", str(target.data_dir.absolute())]
    omitted = []
    # A pipe or a path such as /dev/stdin would not have the same content for the next command.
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
    if word.isprintable() and "\\" not in word:
        return shlex.quote(word)
    # Plain quotes would not do: they leave control characters as they are, and in the fish shell a backslash can escape
    # the closing quote. Use $'...' with a hexadecimal escape for every special byte, so that none of the word's own
    # quotes or backslashes remains.
    data = word.encode(errors="surrogateescape")
    return "$'" + re.sub(rb"[^\w ./-]", lambda match: b"\\x%02x" % match[0][0], data).decode() + "'"


def reset_command(
    group: str, topic: str, partitions: Sequence[int], offset: int, options: ClusterOptions
) -> str:
    """Return the command that sets a group's offset in these partitions."""
    # `groups reset` removes one leading `group/` from its argument. Adding that prefix therefore keeps a name such as `-x`
    # from being read as an option, and a name such as `group/x` from losing its own prefix.
    name = f"group/{group}" if group.startswith("-") or "/" in group else group
    words = ["strandline", "groups", "reset", name, "--topic", topic]
    for partition in partitions:
        words += ["--partition", str(partition)]
    words += ["--to", str(offset), *options.words]
    return " ".join(map(quote, words))
