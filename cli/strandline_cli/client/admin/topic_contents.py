"""Reads what `strandline describe TOPIC` needs from running brokers. `commands.topic_contents` prints the result.

A topic's *contents* are the offsets and record counts of its partitions, its retention settings, the groups that
consume it, its clients, and its *tiers*: which offsets are on the leader's volume, and which are in the bucket.

The description should be useful even if brokers are down or the user lacks permissions. `read_contents` therefore does
not raise if a request fails. It fills in a `ContentsReport` step by step, and records there why a part is missing.
"""

import contextlib
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import click

from strandline_cli.client.admin import topics
from strandline_cli.client.admin.all_groups import AllGroups, TopicProgress
from strandline_cli.client.admin.clients import TopicClients, read_clients
from strandline_cli.client.admin.groups import Group
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.connection import Target
from strandline_cli.client.positions import Partition, known_offsets
from strandline_cluster.reports.wording import first_names

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

MAX_TOPICS: Final = 20
"""A description of more topics omits their contents, which cost several requests per topic."""
_MAX_GROUPS: Final = 1_000
"""The most groups that are searched for consumers. Kafka cannot list a topic's groups, so each group costs a request."""
_RETENTION_SETTINGS: Final = (
    "cleanup.policy",
    "retention.ms",
    "retention.bytes",
    "local.retention.ms",
    "local.retention.bytes",
)


@dataclass(frozen=True, slots=True)
class PartitionContents:
    """The offsets and the record count of a partition. None means unknown."""

    start: int | None = None
    end: int | None = None
    last_stable: int | None = None
    """The first offset of the oldest open transaction, or else the end."""
    record_count: int | None = None
    """Exact for a small partition, and otherwise an upper limit (see `topics.count_records`)."""
    tiers: topics.TierOffsets = field(default_factory=topics.TierOffsets)


@dataclass(frozen=True, slots=True)
class ConsumingGroup:
    """A group that has an offset or an assigned partition in a topic."""

    group: Group
    member_count: int
    """The members that have a partition of this topic."""
    progress: TopicProgress


@dataclass(slots=True)
class TopicContents:
    """The contents of one topic. A field keeps its default if it was not read."""

    partitions: dict[int, PartitionContents] = field(default_factory=dict)
    """By partition number."""
    retention_settings: dict[str, str] | None = None
    """The values of `_RETENTION_SETTINGS`. None if they were not read, as without the permission DescribeConfigs."""
    consumers: list[ConsumingGroup] | None = None
    """An empty list means that no consuming group was found. None means that the search did not complete."""
    clients: TopicClients | None = None


@dataclass(slots=True)
class ContentsReport:
    """The contents of all requested topics, and the reasons why parts are missing."""

    by_topic: dict[str, TopicContents]
    omissions: list[str] = field(default_factory=list)
    """A message for the user about each part that was left out while the other requests continued."""
    failure: click.ClickException | None = None
    """The error that ended the requests. `by_topic` has what was read before it."""


def read_contents(
    target: Target, online_partitions: Mapping[str, Collection[int]], admin: AdminClient | None = None
) -> ContentsReport:
    """Read the contents of the topics that are the keys of `online_partitions`.

    The values of `online_partitions` are the numbers of the partitions that the caller knows to have a leader. Brokers
    learn of a new partition after a short delay, so this function first waits until they report these leaders.

    A caller that already has an admin client passes it as `admin`. Otherwise this function connects, and a failure to
    connect becomes the report's `failure`.
    """
    report = ContentsReport({name: TopicContents() for name in online_partitions})
    try:
        admin = target.admin() if admin is None else admin
        if len(online_partitions) > MAX_TOPICS:
            report.omissions.append(
                f"record counts, tiers and consumers are shown for up to {MAX_TOPICS} topics; name the topics"
            )
            return report
        with contextlib.closing(ProtocolAdmin(target)) as protocol:
            topics.wait_for_partitions(admin, online_partitions)
            _add_partitions_and_retention(report, target, admin, protocol)
            _add_consumers(report, AllGroups(target, admin, protocol))
            clients = read_clients(protocol, report.by_topic)
            for name, contents in report.by_topic.items():
                contents.clients = clients.of_topic(name)
    except click.ClickException as error:
        report.failure = error
    return report


def _add_partitions_and_retention(
    report: ContentsReport, target: Target, admin: AdminClient, protocol: ProtocolAdmin
) -> None:
    """Fill in `partitions` and `retention_settings` of each topic in the report. Raises ClickException."""
    partitions_by_topic = {name: topics.describe_partitions(admin, name) for name in report.by_topic}
    leaders: dict[Partition, int] = {}
    for name, partitions in partitions_by_topic.items():
        leaders |= {(name, info.partition): info.leader for info in partitions if info.leader is not None}
    stable_offsets = known_offsets(admin, leaders, "latest", committed=True)
    try:
        tiers = topics.tier_offsets(protocol, leaders)
    except click.ClickException as error:
        report.omissions.append(f"tiers are omitted: {error.message}")
        tiers = {}
    for name, contents in report.by_topic.items():
        record_counts = topics.count_records(target, admin, name, partitions_by_topic[name])
        for info in partitions_by_topic[name]:
            contents.partitions[info.partition] = PartitionContents(
                start=info.start,
                end=info.end,
                last_stable=stable_offsets.get((name, info.partition)),
                record_count=record_counts.get(info.partition),
                tiers=tiers.get((name, info.partition), topics.TierOffsets()),
            )
        if settings := topics.describe_settings(admin, name):
            contents.retention_settings = {
                setting.name: setting.value
                for setting in settings
                if setting.name in _RETENTION_SETTINGS and setting.value is not None
            }


def _add_consumers(report: ContentsReport, all_groups: AllGroups) -> None:
    """Fill in `consumers` of each topic in the report, by reading the offsets of all groups. Raises ClickException."""
    listings, errors = all_groups.list_consuming()
    if len(listings) > _MAX_GROUPS:
        errors.append(f"only the first {_MAX_GROUPS} groups were searched")
    report.omissions += [f"some consumers may be missing: {error}" for error in errors]
    names = sorted(listings)[:_MAX_GROUPS]
    groups = all_groups.describe([listings[name] for name in names], skip_failed=True)
    progress_by_group = all_groups.topic_progress(groups, list(report.by_topic))
    if unread := [name for name in names if name not in progress_by_group]:
        report.omissions.append(
            f"some consumers may be missing: these groups cannot be read: {first_names(unread)}"
        )
    for topic, contents in report.by_topic.items():
        contents.consumers = [
            ConsumingGroup(groups[name], _count_members(groups[name], topic), progress[topic])
            for name, progress in sorted(progress_by_group.items())
            if topic in progress
        ]


def _count_members(group: Group, topic: str) -> int:
    """Return how many members of the group are assigned at least one partition of the topic."""
    return sum(any(name == topic for name, _ in member.partitions) for member in group.members)
