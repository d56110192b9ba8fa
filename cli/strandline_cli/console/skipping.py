"""Builds the command that moves a consumer group past one record. The console shows the command, and never runs it.

The command has an absolute offset, the record's plus one. A committed offset plus one would be wrong, because the
committed offset may be that of a transaction marker, and a relative move would skip more each time it runs.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from strandline_cli.client.admin.groups import SHARE, Group, committed_offsets
from strandline_cli.client.positions import list_offsets
from strandline_cli.console import records

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

    from strandline_cli.client.connection import Target

MAX_COUNTED_OFFSETS: Final = 10_000
# Any other setting could hold a secret.
_PUBLIC_SETTING: Final = re.compile(
    r"security\.protocol|sasl\.(mechanisms?|username)|ssl\.[a-z]+\.location|ssl\.endpoint\.identification\.algorithm"
    r"|enable\.ssl\.certificate\.verification|client\.id"
)
_IRRELEVANT_SETTINGS: Final = ("bootstrap.servers", "isolation.level")


class ClusterOptions(NamedTuple):
    """The options that select the console's cluster from any directory, and the names of what they omit."""

    words: Sequence[str] = ()
    omitted: Sequence[str] = ()


def cluster_options_of(target: Target, properties: Path | None, assignments: Sequence[str]) -> ClusterOptions:
    """Return the options with which the console was started, without any value that could be a secret."""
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


def quote(word: str) -> str:
    """Quote a word for a shell, so that the command is one line of visible characters."""
    # In fish, a backslash can escape the closing quote. Inside $'...', this leaves no quote or backslash of the word.
    if word.isprintable() and "\\" not in word:
        return shlex.quote(word)
    data = word.encode(errors="surrogateescape")
    return "$'" + re.sub(rb"[^\w ./-]", lambda match: b"\\x%02x" % match[0][0], data).decode() + "'"


def command(group: str, topic: str, partition: int, offset: int, options: ClusterOptions) -> str:
    """Return the command that makes the record after `offset` the group's next one."""
    # The command removes the prefix `group/` once. It protects a name that looks like an option or has such a prefix.
    name = f"group/{group}" if group.startswith("-") or "/" in group else group
    position = ("--topic", topic, "--partition", str(partition), "--to", str(offset + 1))
    return " ".join(map(quote, ("strandline", "groups", "reset", name, *position, *options.words)))


def plan(
    target: Target,
    admin: AdminClient,
    group: Group,
    topic: str,
    partition: int,
    offset: int,
    options: ClusterOptions,
) -> dict[str, Any]:
    """Return the command and what it skips, or the reason why there is none. Raises ClickException."""
    if group.type == SHARE:
        return {"problem": "a share group needs no command, because it drops a record at its delivery limit"}
    if "\0" in group.name:
        return {"problem": "a shell cannot pass this group's name, because it contains a zero byte"}
    records.read_record(target, admin, topic, partition, offset, uncommitted=True)
    committed = committed_offsets(admin, [group.name])[group.name].get((topic, partition))
    if committed is not None and committed > offset:
        return {"problem": f"the group is already past this record, at offset {committed}"}
    first = list_offsets(admin, [(topic, partition)], "earliest").get((topic, partition), 0)
    offsets = range(max(first, committed or 0), offset + 1)
    counts: dict[str, int | None] = {"records": None, "uncommitted": None}
    if len(offsets) <= MAX_COUNTED_OFFSETS:
        # A consumer with read_committed receives nothing, not even the end, after an open transaction begins.
        stable = list_offsets(admin, [(topic, partition)], "latest", committed=True).get(
            (topic, partition), 0
        )
        decided = range(offsets.start, min(offsets.stop, stable))
        visible = len(records.offsets_in(target, topic, {partition: decided}, uncommitted=False)[partition])
        stored = len(records.offsets_in(target, topic, {partition: offsets}, uncommitted=True)[partition])
        counts = {"records": visible, "uncommitted": stored - visible}
    return {
        "command": command(group.name, topic, partition, offset, options),
        "omitted": options.omitted,
        "committed": committed,
        "first": offsets.start,
        "members": len(group.members),
        **counts,
    }
