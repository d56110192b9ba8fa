"""Builds the command that moves a consumer group past one record, such as a record on which its consumers keep failing.

The console never changes the cluster. It shows this command together with the number of records that it would skip, and
the user runs the command in a terminal.

The command names an absolute offset, which is the record's offset plus one. Advancing the group's committed offset by
one would be wrong for two reasons. The committed offset may point at a transaction marker before the record, so the
group would still receive the record. And a relative move would skip another record each time the user runs it.
"""

from typing import TYPE_CHECKING, Any, Final

from strandline_cli.client.admin.groups import SHARE, Group
from strandline_cli.client.positions import list_offsets
from strandline_cli.client.reset_command import ClusterOptions, reset_command
from strandline_cli.console import records
from strandline_cli.console.reading import offsets_in

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

    from strandline_cli.client.admin.all_groups import AllGroups
    from strandline_cli.client.connection import Target

MAX_COUNTED_OFFSETS: Final = 10_000
"""Counting the skipped records means reading them, so they are not counted if they span more offsets than this."""


def command(group: str, topic: str, partition: int, offset: int, options: ClusterOptions) -> str:
    """Return the command that makes the record after `offset` the group's next one."""
    return reset_command(group, topic, [partition], offset + 1, options)


def plan(
    target: Target,
    admin: AdminClient,
    groups: AllGroups,
    group: Group,
    topic: str,
    partition: int,
    offset: int,
    options: ClusterOptions,
) -> dict[str, Any]:
    """Return the JSON that describes how `group` can skip the record at `offset`. Raises ClickException.

    If no command applies, the only field is `problem`, with the reason. Otherwise the result has the `command` and its
    effect. The command skips everything from the offset `first` up to and including the record. `records` counts the
    committed records among these, and `uncommitted` counts the others. Both are None if there are too many to count.
    """
    if group.type == SHARE:
        return {"problem": "a share group needs no command, because it drops a record at its delivery limit"}
    if "\0" in group.name:
        return {"problem": "a shell cannot pass this group's name, because it contains a zero byte"}
    # This raises ClickException unless the record exists and the user may read it.
    records.read_record(target, admin, topic, partition, offset, uncommitted=True)
    committed = groups.offsets(group).get((topic, partition))
    if committed is not None and committed > offset:
        return {"problem": f"the group is already past this record, at offset {committed}"}
    log_start = list_offsets(admin, [(topic, partition)], "earliest").get((topic, partition), 0)
    offsets = range(max(log_start, committed or 0), offset + 1)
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
    # A consumer with read_committed receives nothing from the last stable offset on, not even the end of the partition.
    # A read beyond that offset would wait until it times out, so the committed records are counted only up to it.
    stable_offsets = list_offsets(admin, [(topic, partition)], "latest", committed=True)
    stable_offset = stable_offsets.get((topic, partition), 0)
    decided = range(offsets.start, min(offsets.stop, stable_offset))
    committed = offsets_in(target, topic, {partition: decided}, uncommitted=False)[partition]
    stored = offsets_in(target, topic, {partition: offsets}, uncommitted=True)[partition]
    return {"records": len(committed), "uncommitted": len(stored) - len(committed)}
