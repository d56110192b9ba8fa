"""Lets commands treat consumer groups and share groups alike.

A *consumer group* assigns each partition to one member, and stores a committed offset for the partition. In a share
group, the start offset takes the place of the committed offset.

The two types need different requests. librdkafka sends those for consumer groups, and the project's own client,
`ProtocolAdmin`, sends those for share groups. `AllGroups` chooses the client by the type of the group. A command gets
an instance from `connect`.
"""

import contextlib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from strandline_broker.share.failures import FailedRecords
from strandline_cli.client.admin import groups, share_groups
from strandline_cli.client.admin.activity import read_activities
from strandline_cli.client.admin.committed import Offsets, committed_offsets
from strandline_cli.client.admin.diagnosis import diagnose, is_caught_up
from strandline_cli.client.admin.findings import Kind
from strandline_cli.client.admin.group_facts import Activity
from strandline_cli.client.admin.groups import SHARE, Group, GroupListing, PartitionLag
from strandline_cli.client.admin.losses import (
    coordinator_counts,
    join_offsets,
    total_failed,
    total_lost,
    with_losses,
)
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin, UnsupportedSettingError
from strandline_cli.client.connection import Target
from strandline_cli.client.counting import lags
from strandline_cli.client.positions import Partition
from strandline_client.kafka.requests.groups import ShareOffset

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient


class TopicProgress(NamedTuple):
    """The sums of a group's `PartitionLag` rows in a topic. None means unknown."""

    lag: int | None
    lost: int | None
    skipped: int | None
    failed: FailedRecords | None
    has_uncommitted: bool = False
    """Whether the lag includes a partition without a commit, which counts from its first record."""


class GroupHealth(NamedTuple):
    """What a list of groups shows of a group's diagnosis."""

    findings: Sequence[Kind] = ()
    idle_ms: int | None = None
    """The time since the last commit of a group without members. None if the group has members, or the time is unknown."""

    def to_json(self) -> dict[str, Any]:
        """Return the fields that `-o json` and the console add to the group's row."""
        return {"findings": [kind.value for kind in self.findings], "idleMs": self.idle_ms}


class AllGroups:
    """The groups of a cluster. All methods raise ClickException.

    The admin client is replaced if a coordinator has moved. A caller that keeps `admin` for later requests about groups
    passes `replace_admin`, which receives the outdated client and returns a new one.
    """

    def __init__(
        self,
        target: Target,
        admin: AdminClient,
        protocol: ProtocolAdmin,
        replace_admin: Callable[[AdminClient], AdminClient] | None = None,
    ) -> None:
        self._target = target
        self._admin = admin
        self._protocol = protocol
        self._replace_admin = replace_admin

    @property
    def admin(self) -> AdminClient:
        """The current admin client."""
        return self._admin

    def _reconnect(self) -> AdminClient:
        self._admin = self._replace_admin(self._admin) if self._replace_admin else self._target.admin()
        return self._admin

    def list_all(self) -> tuple[dict[str, GroupListing], list[str]]:
        """Return the groups of all types by name, and the reasons why some may be missing.

        Each broker lists only the groups that it coordinates. If a broker fails, the groups of the other brokers are
        still returned.
        """
        consumer_groups, errors = groups.list_groups(self._admin)
        try:
            other_groups, other_errors = groups.list_other_groups(self._protocol)
        except click.ClickException as error:
            other_groups, other_errors = {}, [error.message]
        # A broker that failed one client has usually failed both, so only one client's errors are reported.
        if not errors:
            errors = [f"share groups are not listed: {text}" for text in other_errors]
        # Brokers accept commits without a group id, as Kafka does, but librdkafka rejects every request about that group.
        if "" in consumer_groups:
            del consumer_groups[""]
            errors.append("the group with an empty name is not shown; give its consumers a group.id")
        return other_groups | consumer_groups, errors

    def list_consuming(self) -> tuple[dict[str, GroupListing], list[str]]:
        """Like `list_all`, without the groups that have no offsets to show, such as Kafka Connect's."""
        listings, errors = self.list_all()
        return {name: listing for name, listing in listings.items() if listing.is_consuming}, errors

    def listings(self) -> dict[str, GroupListing]:
        """Like `list_consuming`, but print a warning for each reason why groups may be missing."""
        listings, errors = self.list_consuming()
        for error in errors:
            click.echo(f"some groups may be missing: {error}", err=True)
        return listings

    def describe(self, listings: Collection[GroupListing], *, skip_failed: bool) -> dict[str, Group]:
        """Return listed groups by name. `skip_failed` omits those that cannot be described."""
        consumers = [listing.name for listing in listings if listing.type != SHARE]
        described = groups.describe_groups(self._admin, consumers, self._reconnect, skip_failed=skip_failed)
        share_names = [listing.name for listing in listings if listing.type == SHARE]
        for name in share_names:
            try:
                group = share_groups.describe_group(self._protocol, name)
            except click.ClickException:
                if skip_failed:
                    continue
                raise
            if group is None:
                # The group was deleted after it was listed.
                group = Group(name, SHARE, groups.DEAD, coordinator=None, assignor="", members=[])
            described[name] = group
        return described

    def dropped_records(self, group: Group, partitions: Collection[Partition]) -> dict[Partition, int]:
        """Return how many records a share group has dropped in each partition since the partition's leader started."""
        return share_groups.dropped_records(self._protocol, group.name, partitions)

    def exhausted_records(self, group: Group, partitions: Collection[Partition]) -> dict[Partition, int]:
        """Return how many of a share group's dropped records wait for a requeue in each partition."""
        return share_groups.exhausted_records(self._protocol, group.name, partitions)

    def get(self, name: str) -> Group | None:
        """Return a group, or None if it does not exist."""
        group = groups.describe_groups(self._admin, [name], self._reconnect)[name]
        if group.members or group.state != groups.DEAD:
            return group
        # DEAD without members normally means that the group does not exist. librdkafka reports a share group in the same
        # way, so look for a share group of that name before giving up.
        try:
            if not share_groups.is_supported(self._protocol):
                return None
            return share_groups.describe_group(self._protocol, name)
        except UnsupportedSettingError:
            # Commands for consumer groups must work with every setting of librdkafka. A listing reports the reason.
            return None

    def find(self, name: str) -> Group:
        """Return a group. If it does not exist, raise the error of `groups.no_group`."""
        group = self.get(name)
        if group is None:
            listings, _ = self.list_consuming()
            raise groups.no_group(name, listings)
        return group

    def offsets(self, group: Group) -> Mapping[Partition, int | None]:
        """Return the committed offsets of a consumer group, or the start offsets of a share group, which may be unknown."""
        if group.type != SHARE:
            return committed_offsets(self._admin, self._protocol, [group.name])[group.name]
        share_offsets = share_groups.start_offsets(self._protocol, group.name)
        return {partition: offset.start for partition, offset in share_offsets.items()}

    def partitions(self, group: Group) -> list[Partition]:
        """Return the partitions in which a group has an offset, or which it was assigned without committing one."""
        uncommitted = join_offsets(coordinator_counts(self._protocol, [group])).get(group.name, {})
        return sorted({*self.offsets(group), *uncommitted})

    def set_offsets(self, group: Group, offsets: Offsets) -> None:
        """Change the offsets of a group without members. This creates a group that does not exist."""
        if group.type != SHARE:
            groups.commit_offsets(self._admin, group.name, offsets)
            return
        share_groups.alter_offsets(self._protocol, group.name, offsets)

    def delete_offsets(self, group: Group, topic: str) -> None:
        """Delete the offsets that a group without members has in a topic."""
        if group.type == SHARE:
            share_groups.delete_offsets(self._protocol, group.name, topic)
            return
        partitions = [(name, number) for name, number in self.partitions(group) if name == topic]
        groups.delete_offsets(self._protocol, group.name, partitions)

    def topic_progress(
        self, described: Mapping[str, Group], topics: Collection[str] | None = None
    ) -> dict[str, dict[str, TopicProgress]]:
        """Return each group's lag and lost records in `topics`, or in all its topics.

        A lag is None if that of any partition is unknown. A group is omitted if its offsets cannot be read.
        """
        return {
            name: progress_by_topic(rows) for name, rows in self.partition_progress(described, topics).items()
        }

    def partition_progress(
        self, described: Mapping[str, Group], topics: Collection[str] | None = None
    ) -> dict[str, list[PartitionLag]]:
        """Like `topic_progress`, with a row for each partition."""
        counts = coordinator_counts(self._protocol, described.values())
        lags_by_group = self._group_lags(described, topics, join_offsets(counts))
        return with_losses(self._admin, self._protocol, described, lags_by_group, counts)

    def health(
        self, described: Mapping[str, Group], progress: Mapping[str, Sequence[PartitionLag]]
    ) -> dict[str, GroupHealth]:
        """Diagnose the groups in `progress`. Running groups without lag need no requests, and are omitted."""
        selected = [
            described[name]
            for name, rows in progress.items()
            if not (described[name].members and is_caught_up(rows))
        ]
        health = {}
        for name, activity in read_activities(self._admin, self._protocol, selected, progress).items():
            group = described[name]
            idle_ms = None if group.members else activity.last_commit_age_ms
            health[name] = GroupHealth(diagnose(group, progress[name], activity).kinds, idle_ms)
        return health

    def partition_lags(self, group: Group) -> list[PartitionLag]:
        """Return a group's lag and lost records in each partition that has an offset or is assigned to a member."""
        counts = coordinator_counts(self._protocol, [group])
        if group.type == SHARE:
            by_group = self._share_lags([group], None, skip_failed=False)
        else:
            joined_at = join_offsets(counts).get(group.name)
            rows = groups.partition_lags(self._target, self._admin, self._protocol, group, joined_at)
            by_group = {group.name: rows}
        return with_losses(self._admin, self._protocol, {group.name: group}, by_group, counts)[group.name]

    def activity(self, group: Group, rows: Sequence[PartitionLag]) -> Activity:
        """Return the facts that explain the lag in `rows`."""
        return read_activities(self._admin, self._protocol, [group], {group.name: rows})[group.name]

    def _group_lags(
        self, described: Mapping[str, Group], topics: Collection[str] | None, joined_at: Mapping[str, Offsets]
    ) -> dict[str, list[PartitionLag]]:
        consumers = {name: group for name, group in described.items() if group.type != SHARE}
        shared = [group for group in described.values() if group.type == SHARE]
        by_group = groups.group_lags(self._target, self._admin, self._protocol, consumers, topics, joined_at)
        return by_group | self._share_lags(shared, topics, skip_failed=True)

    def _share_lags(
        self, shared: Iterable[Group], topics: Collection[str] | None, *, skip_failed: bool
    ) -> dict[str, list[PartitionLag]]:
        """Return each share group's lag in each of its partitions, limited to `topics` if any are given.

        `skip_failed` omits a group whose offsets cannot be read, instead of raising the error.
        """
        progress = []
        for group in shared:
            try:
                offsets = self._share_offsets(group, topics)
            except click.ClickException:
                if skip_failed:
                    continue
                raise
            progress.append((group, offsets))

        # Groups often read the same partitions, so request the end offsets and count the records once for all groups.
        partitions: set[Partition] = set()
        positions: set[tuple[Partition, int]] = set()
        for _, offsets in progress:
            for partition, offset in offsets.items():
                partitions.add(partition)
                if offset.start is not None:
                    positions.add((partition, offset.start))
        ends = groups.end_offsets(self._admin, partitions)
        record_counts = lags(self._target, self._admin, positions, ends)

        rows_by_group: dict[str, list[PartitionLag]] = {}
        for group, offsets in progress:
            members = group.members_by_partition()
            rows = rows_by_group.setdefault(group.name, [])
            for partition, (start, broker_lag) in sorted(offsets.items()):
                record_count = None if start is None else record_counts.get((partition, start))
                lag = _smaller_lag(broker_lag, record_count)
                rows.append(
                    PartitionLag(*partition, start, ends.get(partition), lag, members.get(partition, []))
                )
        return rows_by_group

    def _share_offsets(self, group: Group, topics: Collection[str] | None) -> dict[Partition, ShareOffset]:
        """Return a share group's progress in each partition that has an offset or is assigned to a member."""
        unknown = ShareOffset(start=None, lag=None)
        offsets = dict.fromkeys(group.members_by_partition(), unknown)
        if group.state != groups.DEAD:
            offsets |= share_groups.start_offsets(self._protocol, group.name)
        if not topics:
            return offsets
        return {(topic, number): offset for (topic, number), offset in offsets.items() if topic in topics}


def _smaller_lag(broker_lag: int | None, record_count: int | None) -> int | None:
    """Return the better of two estimates of a share group's lag, or None if both are unknown.

    Both can only be too high, so the smaller one is closer. `broker_lag`, which the broker reports, includes
    transaction markers and deleted records. `record_count`, the number of records after the start offset, includes
    records that are already acknowledged.
    """
    if broker_lag is None:
        return record_count
    if record_count is None:
        return broker_lag
    return min(broker_lag, record_count)


def progress_by_topic(rows: Iterable[PartitionLag]) -> dict[str, TopicProgress]:
    """Return the sums of a group's rows in each topic."""
    by_topic: dict[str, list[PartitionLag]] = {}
    for row in rows:
        by_topic.setdefault(row.topic, []).append(row)
    return {
        topic: TopicProgress(
            lag=groups.total_lag([row.lag for row in parts]),
            lost=total_lost(row.lost for row in parts),
            skipped=total_lost(row.skipped for row in parts),
            failed=total_failed(row.failed for row in parts),
            has_uncommitted=any(row.counts_from_first_record for row in parts),
        )
        for topic, parts in by_topic.items()
    }


def connect(target: Target) -> tuple[AdminClient, AllGroups]:
    """Return the clients for the running command, which closes them when it ends."""
    admin = target.admin()
    protocol = click.get_current_context().with_resource(contextlib.closing(ProtocolAdmin(target)))
    return admin, AllGroups(target, admin, protocol)
