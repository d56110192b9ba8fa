"""Reads and prints the details that `strandline groups describe` shows.

`read_description` collects a `GroupDescription` from the brokers. `print_description` shows it as text, and
`description_json` turns it into the document for `-o json`.

The two types of groups are shown differently. In a consumer group, each partition has a committed offset and at most
one member, its *owner*, so one table has both. In a share group, a partition has a start offset and any number of
members, so the members get their own table. A share group also reports its *dropped* records, which are those that it
gave up on without keeping them in a dead-letter topic, and how many of them are *exhausted*: not requeued yet.
"""

import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import click

from strandline_broker.security.throttles import WINDOW_MS
from strandline_cli.client.admin.all_groups import AllGroups
from strandline_cli.client.admin.diagnosis import diagnose
from strandline_cli.client.admin.findings import Diagnosis, name_client, name_partitions, period
from strandline_cli.client.admin.group_facts import Activity
from strandline_cli.client.admin.groups import SHARE, Group, Member, PartitionLag
from strandline_cli.client.positions import Partition
from strandline_cli.commands.lag_table import print_recovery, print_with_losses
from strandline_cli.output import plural, print_table, printable
from strandline_client.text import note, short_age
from strandline_cluster.settings.group_config import DEAD_LETTER_TOPIC

_MAX_UNKNOWN_REASONS = 5
_MAX_FACT_LINES = 5


@dataclass(frozen=True, slots=True)
class GroupDescription:
    """A group with its progress in each partition."""

    group: Group
    partitions: list[PartitionLag]
    dropped_records: Mapping[Partition, int]
    """How many records a share group has dropped in each partition since its leader started.

    A partition is absent if its count is unknown. The mapping is empty for a consumer group.
    """
    exhausted_records: Mapping[Partition, int]
    """Likewise, how many dropped records wait for a requeue. These counts are stored, so they survive restarts."""
    config: Mapping[str, str] | None
    """The configs that the group sets, or None if they cannot be read."""
    activity: Activity
    diagnosis: Diagnosis

    @property
    def is_share(self) -> bool:
        """Whether this is a share group."""
        return self.group.type == SHARE

    @property
    def sorted_members(self) -> list[Member]:
        """The members, ordered by client id and member id."""
        return sorted(self.group.members, key=lambda member: (member.client_id, member.member_id))

    def dropped_in(self, progress: PartitionLag) -> int | None:
        """Return the number of dropped records in a partition, or None if it is unknown."""
        return self.dropped_records.get((progress.topic, progress.partition))


def read_description(cluster: AllGroups, group: Group, config: Mapping[str, str] | None) -> GroupDescription:
    """Read a group's progress from the brokers. `config` has the group's configs, or None. Raises ClickException."""
    partitions = cluster.partition_lags(group)
    dropped_records: dict[Partition, int] = {}
    exhausted_records: dict[Partition, int] = {}
    if group.type == SHARE:
        keys = [(progress.topic, progress.partition) for progress in partitions]
        dropped_records = cluster.dropped_records(group, keys)
        exhausted_records = cluster.exhausted_records(group, keys)
    activity = cluster.activity(group, partitions)
    return GroupDescription(
        group,
        partitions,
        dropped_records,
        exhausted_records,
        config,
        activity,
        diagnose(group, partitions, activity),
    )


# -- text --------------------------------------------------------------------------------------------------------------


def print_description(description: GroupDescription) -> None:
    """Print a headline, the tables of the group's type, the measured facts, why the group is behind, and its configs."""
    group = description.group
    noun = "share group" if description.is_share else "group"
    click.echo(f"{noun} {printable(group.name)}: {group.state}, {plural(len(group.members), 'member')}")
    if description.is_share:
        _print_share_partitions(description)
        _print_share_members(description.sorted_members)
    else:
        _print_consumer_partitions(group.name, description.partitions, description.activity)
    _print_last_commit(description)
    _print_rebalances(description.activity)
    _print_throttling(description.activity)
    _print_diagnosis(description)
    for key, value in (description.config or {}).items():
        click.echo(printable(f"{key}={value}"))


def _print_last_commit(description: GroupDescription) -> None:
    """Print the only sign of life that a group without members has."""
    age_ms = description.activity.last_commit_age_ms
    if age_ms is not None and not description.group.members:
        click.echo(
            f"last commit: {short_age(age_ms)} ago (consumers that assign their own partitions are not members)"
        )


def _print_rebalances(activity: Activity) -> None:
    lines = []
    for trigger in reversed(activity.triggers or ()):
        reason = f" ({trigger.client_reason})" if trigger.client_reason else ""
        client = name_client(trigger.client_id, trigger.host)
        lines.append(f"{short_age(trigger.age_ms)} ago, {client}: {trigger.cause.replace('_', ' ')}{reason}")
    _print_facts("recent rebalances", lines)


def _print_throttling(activity: Activity) -> None:
    lines = [
        f"{name_client(client_id, member.host)}: {paused_ms / 1000:.1f}s by {limit} on broker {broker_id}"
        for member, client_id, broker_id, limit, paused_ms in activity.throttling or ()
    ]
    _print_facts(f"throttling in the last {period(WINDOW_MS)}", lines)


def _print_facts(title: str, lines: list[str]) -> None:
    if not lines:
        return
    click.echo(f"{title}:")
    for line in lines[:_MAX_FACT_LINES]:
        click.echo(f"  {printable(line)}")
    if len(lines) > _MAX_FACT_LINES:
        click.echo(f"  -o json shows {len(lines) - _MAX_FACT_LINES} more")


def _print_diagnosis(description: GroupDescription) -> None:
    diagnosis = description.diagnosis
    for finding in diagnosis.findings:
        click.echo(printable(f"{finding.kind.words}: {finding.message}"))
        click.echo(f"  {finding.advice}")
    # For a group without members, the headline already explains the lag.
    if diagnosis.unknown and description.group.members:
        subject = "other causes of lag are" if diagnosis.findings else "the cause of the lag is"
        note(f"{subject} unknown: {'; '.join(diagnosis.unknown[:_MAX_UNKNOWN_REASONS])}")


def _print_consumer_partitions(group_name: str, partitions: list[PartitionLag], activity: Activity) -> None:
    """Print a consumer group's table, and then how to recover the records that its consumers have skipped, if any."""
    if not partitions:
        return
    ages = {partition: short_age(commit.progress_ms) for partition, commit in activity.commits.items()}
    print_with_losses(
        ("TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "CLIENT", "HOST", "ADVANCED"),
        [
            [*_progress_cells(progress), *_owner_cells(progress), ages.get(progress.key)]
            for progress in partitions
        ],
        losses=[progress.lost for progress in partitions],
        skipped=[progress.skipped for progress in partitions],
    )
    uncommitted = [row.key for row in partitions if row.counts_from_first_record]
    if uncommitted:
        note(f"no commit yet in {name_partitions(uncommitted)}, so LAG counts from the first record")
    recovery_offsets = {
        (progress.topic, progress.partition): progress.recover_from
        for progress in partitions
        if progress.recover_from is not None
    }
    print_recovery(group_name, recovery_offsets)


def _print_share_partitions(description: GroupDescription) -> None:
    """Print a share group's table, the totals of its failed records, and its dead-letter topic."""
    partitions = description.partitions
    if not partitions:
        return
    print_with_losses(
        ("TOPIC", "PARTITION", "START", "END", "LAG", "MEMBERS"),
        [[*_progress_cells(progress), len(progress.members)] for progress in partitions],
        losses=[progress.lost for progress in partitions],
    )
    dropped = [description.dropped_in(progress) for progress in partitions]
    exhausted = [description.exhausted_records.get(progress.key) for progress in partitions]
    click.echo(f"records dropped since the leaders started: {_total(dropped)}")
    click.echo(f"records rejected since the brokers started: {_total(list(map(_rejected_in, partitions)))}")
    click.echo(f"dropped records that wait for a requeue: {_total(exhausted)}")
    for topic in sorted({topic for (topic, _), count in description.exhausted_records.items() if count}):
        click.echo(
            printable(f"  strandline groups requeue {shlex.quote(description.group.name)} --topic {topic}")
        )
    if description.config is not None:
        click.echo(printable(f"dead-letter topic: {description.config.get(DEAD_LETTER_TOPIC) or 'none'}"))


def _total(counts: Sequence[int | None]) -> str:
    """Return a sum over partitions. A partial sum could hide failed records, so one unknown count makes it unknown."""
    return "unknown" if None in counts else str(sum(filter(None, counts)))


def _rejected_in(progress: PartitionLag) -> int | None:
    """Return the number of rejected records without a dead letter, or None if it is unknown."""
    return None if progress.failed is None else progress.failed.rejected


def _print_share_members(members: list[Member]) -> None:
    if not members:
        return
    click.echo()
    rows = [(member.member_id, member.client_id, _host(member), len(member.partitions)) for member in members]
    print_table(("MEMBER", "CLIENT", "HOST", "PARTITIONS"), rows)


def _progress_cells(progress: PartitionLag) -> list[object]:
    return [progress.topic, progress.partition, progress.committed, progress.end, progress.lag]


def _owner_cells(progress: PartitionLag) -> list[object]:
    """Return the cells CLIENT and HOST for a partition of a consumer group. Both are None if it is not assigned."""
    if not progress.members:
        return [None, None]
    owner = progress.members[0]
    return [owner.client_id, _host(owner)]


def _host(member: Member) -> str | None:
    """Return a member's address without the slash of Java's notation, in which Kafka reports it, as in `/10.0.0.1`."""
    return member.host.removeprefix("/") if member.host else member.host


# -- JSON --------------------------------------------------------------------------------------------------------------


def description_json(description: GroupDescription) -> dict[str, Any]:
    """Return the document that `-o json` prints."""
    group = description.group
    document: dict[str, Any] = {
        "group": group.name,
        "type": group.type,
        "state": group.state,
        "members": len(group.members),
        "partitions": [_partition_json(description, progress) for progress in description.partitions],
    }
    if description.is_share:
        document["consumers"] = [_member_json(member) for member in description.sorted_members]
    document |= description.activity.to_json()
    document["diagnosis"] = description.diagnosis.to_json()
    document["config"] = description.config
    return document


def _partition_json(description: GroupDescription, progress: PartitionLag) -> dict[str, Any]:
    """Return a partition's JSON. `client` and `host` describe its owner, so they are always null for a share group."""
    document: dict[str, Any] = {
        **progress.to_json(),
        **description.activity.partition_json(progress.key),
        "client": None,
        "host": None,
    }
    if description.is_share:
        document["memberIds"] = [member.member_id for member in progress.members]
        document["dropped"] = description.dropped_in(progress)
        document["rejected"] = _rejected_in(progress)
        document["exhausted"] = description.exhausted_records.get(progress.key)
    elif progress.members:
        owner = progress.members[0]
        document["client"] = owner.client_id
        document["host"] = owner.host
    return document


def _member_json(member: Member) -> dict[str, Any]:
    return {
        "memberId": member.member_id,
        "client": member.client_id,
        "host": member.host,
        "partitions": len(member.partitions),
    }
