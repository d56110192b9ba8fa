"""Builds the command that moves a consumer group past one record. The console shows the command, and never runs it.

The command has an absolute offset, the record's plus one. A committed offset plus one would be wrong, because the
committed offset may be that of a transaction marker, and a relative move would skip more each time it runs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from strandline_cli.client.admin.groups import SHARE, Group, committed_offsets
from strandline_cli.client.positions import list_offsets
from strandline_cli.client.reset_command import ClusterOptions, reset_command
from strandline_cli.console import records

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

    from strandline_cli.client.connection import Target

MAX_COUNTED_OFFSETS: Final = 10_000


def command(group: str, topic: str, partition: int, offset: int, options: ClusterOptions) -> str:
    """Return the command that makes the record after `offset` the group's next one."""
    return reset_command(group, topic, [partition], offset + 1, options)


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
    # This raises ClickException unless the record exists and the user may read it.
    records.read_record(target, admin, topic, partition, offset, uncommitted=True)
    committed = committed_offsets(admin, [group.name])[group.name].get((topic, partition))
    if committed is not None and committed > offset:
        return {"problem": f"the group is already past this record, at offset {committed}"}
    first = list_offsets(admin, [(topic, partition)], "earliest").get((topic, partition), 0)
    offsets = range(max(first, committed or 0), offset + 1)
    counts: dict[str, int | None] = {"records": None, "uncommitted": None}
    if len(offsets) <= MAX_COUNTED_OFFSETS:
        counts = _count_records(target, admin, topic, partition, offsets)
    return {
        "command": command(group.name, topic, partition, offset, options),
        "omitted": options.omitted,
        "committed": committed,
        "first": offsets.start,
        "members": len(group.members),
        **counts,
    }


def _count_records(
    target: Target, admin: AdminClient, topic: str, partition: int, offsets: range
) -> dict[str, int | None]:
    """Count the committed records in a range, and those of aborted or open transactions."""
    # A consumer with read_committed receives nothing, not even the end, after an open transaction begins.
    stable_offsets = list_offsets(admin, [(topic, partition)], "latest", committed=True)
    stable_offset = stable_offsets.get((topic, partition), 0)
    decided = range(offsets.start, min(offsets.stop, stable_offset))
    committed = records.offsets_in(target, topic, {partition: decided}, uncommitted=False)[partition]
    stored = records.offsets_in(target, topic, {partition: offsets}, uncommitted=True)[partition]
    return {"records": len(committed), "uncommitted": len(stored) - len(committed)}
