"""One interface to groups of all types. librdkafka serves consumer groups, and our own client serves share groups."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple

import click

from strandline_broker.share.failures import FailedRecords
from strandline_cli.client.admin import groups, share_groups
from strandline_cli.client.admin.groups import SHARE, Group, GroupListing, Offsets, PartitionLag
from strandline_cli.client.admin.losses import total_failed, total_lost, with_losses
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin, UnsupportedSettingError
from strandline_cli.client.connection import Target
from strandline_cli.client.counting import lags
from strandline_cli.client.positions import Partition

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient


class TopicProgress(NamedTuple):
    """The sums of a group's `PartitionLag` rows in a topic. None means unknown."""

    lag: int | None
    lost: int | None
    skipped: int | None
    failed: FailedRecords | None


class AllGroups:
    """The groups of a cluster. All methods raise ClickException."""

    def __init__(self, target: Target, admin: AdminClient, protocol: ProtocolAdmin) -> None:
        self._target = target
        self._admin = admin
        self._protocol = protocol

    def list_all(self) -> tuple[dict[str, GroupListing], list[str]]:
        """Return the groups of all types by name, and the reasons why some may be missing."""
        found, errors = groups.list_groups(self._admin)
        try:
            others, other_errors = groups.list_other_groups(self._protocol)
        except click.ClickException as error:
            others, other_errors = {}, [error.message]
        # A broker that failed one client has usually failed both.
        errors = errors or [f"share groups are not listed: {text}" for text in other_errors]
        # Brokers accept commits without a group id, as Kafka does, but librdkafka rejects every request about that group.
        if found.pop("", None) is not None:
            errors.append("the group with an empty name is not shown; give its consumers a group.id")
        return others | found, errors

    def list_consuming(self) -> tuple[dict[str, GroupListing], list[str]]:
        """Like `list_all`, without the groups that have no offsets to show, such as Kafka Connect's."""
        found, errors = self.list_all()
        return {name: listing for name, listing in found.items() if listing.is_consuming}, errors

    def listings(self) -> dict[str, GroupListing]:
        """Like `list_consuming`, but print a warning for each reason why groups may be missing."""
        found, errors = self.list_consuming()
        for error in errors:
            click.echo(f"some groups may be missing: {error}", err=True)
        return found

    def describe(self, listings: Collection[GroupListing], *, skip_failed: bool) -> dict[str, Group]:
        """Return listed groups by name. `skip_failed` omits those that cannot be described."""
        consumers = [listing.name for listing in listings if listing.type != SHARE]
        found = groups.describe_groups(self._admin, consumers, skip_failed=skip_failed)
        for name in (listing.name for listing in listings if listing.type == SHARE):
            try:
                group = share_groups.describe_group(self._protocol, name)
            except click.ClickException:
                if not skip_failed:
                    raise
            else:
                found[name] = group or Group(name, SHARE, groups.DEAD, None, "", [])
        return found

    def dropped_records(self, group: Group, partitions: Collection[Partition]) -> dict[Partition, int]:
        """See `share_groups.dropped_records`."""
        return share_groups.dropped_records(self._protocol, group.name, partitions)

    def get(self, name: str) -> Group | None:
        """Return a group, or None if it does not exist."""
        group = groups.describe_groups(self._admin, [name])[name]
        if group.members or group.state != groups.DEAD:
            return group
        try:
            return (
                share_groups.describe_group(self._protocol, name)
                if share_groups.is_supported(self._protocol)
                else None
            )
        except UnsupportedSettingError:
            # Commands for consumer groups must work with every setting of librdkafka. A listing reports the reason.
            return None

    def find(self, name: str) -> Group:
        """Return a group that must exist."""
        group = self.get(name)
        if group is None:
            raise groups.no_group(name, self.list_consuming()[0])
        return group

    def offsets(self, group: Group) -> Mapping[Partition, int | None]:
        """Return the committed offsets of a consumer group, or the start offsets of a share group, which may be unknown."""
        if group.type != SHARE:
            return groups.committed_offsets(self._admin, [group.name])[group.name]
        found = share_groups.start_offsets(self._protocol, group.name)
        return {partition: offset.start for partition, offset in found.items()}

    def set_offsets(self, group: Group, offsets: Offsets) -> None:
        """Change the offsets of a group without members. This creates a group that does not exist."""
        if group.type != SHARE:
            groups.commit_offsets(self._admin, group.name, offsets)
            return
        share_groups.alter_offsets(self._protocol, group.name, offsets)

    def delete_offsets(self, group: Group, topic: str) -> None:
        """Delete the offsets that a group without members has in a topic."""
        partitions = [] if group.type == SHARE else [key for key in self.offsets(group) if key[0] == topic]
        if group.type == SHARE:
            share_groups.delete_offsets(self._protocol, group.name, topic)
        else:
            groups.delete_offsets(self._protocol, group.name, partitions)

    def topic_progress(
        self, described: Mapping[str, Group], topics: Collection[str] | None = None
    ) -> dict[str, dict[str, TopicProgress]]:
        """Return each group's lag and lost records in `topics`, or in all its topics.

        A lag is None if that of any partition is unknown. A group is omitted if its offsets cannot be read.
        """
        by_group = with_losses(self._admin, self._protocol, described, self._group_lags(described, topics))
        return {name: _progress_by_topic(rows) for name, rows in by_group.items()}

    def partition_lags(self, group: Group) -> list[PartitionLag]:
        """Return a group's lag and lost records in each partition that has an offset or is assigned to a member."""
        if group.type == SHARE:
            by_group = self._share_lags([group], None, skip_failed=False)
        else:
            by_group = {group.name: groups.partition_lags(self._target, self._admin, group)}
        return with_losses(self._admin, self._protocol, {group.name: group}, by_group)[group.name]

    def _group_lags(
        self, described: Mapping[str, Group], topics: Collection[str] | None
    ) -> dict[str, list[PartitionLag]]:
        consumers = {name: group for name, group in described.items() if group.type != SHARE}
        shared = [group for group in described.values() if group.type == SHARE]
        by_group = groups.group_lags(self._target, self._admin, consumers, topics)
        return by_group | self._share_lags(shared, topics, skip_failed=True)

    def _share_lags(
        self, shared: Iterable[Group], topics: Collection[str] | None, *, skip_failed: bool
    ) -> dict[str, list[PartitionLag]]:
        progress = []
        for group in shared:
            try:
                known = (
                    {}
                    if group.state == groups.DEAD
                    else share_groups.start_offsets(self._protocol, group.name)
                )
            except click.ClickException:
                if skip_failed:
                    continue
                raise
            offsets = (
                dict.fromkeys(group.members_by_partition(), share_groups.ShareOffset(None, None)) | known
            )
            progress.append((group, {key: offsets[key] for key in offsets if not topics or key[0] in topics}))
        ends = groups.end_offsets(
            self._admin, {partition for _, offsets in progress for partition in offsets}
        )
        starts = {
            (key, start)
            for _, offsets in progress
            for key, (start, _) in offsets.items()
            if start is not None
        }
        records = lags(self._target, self._admin, starts, ends)
        found: dict[str, list[PartitionLag]] = {}
        for group, offsets in progress:
            members, rows = group.members_by_partition(), found.setdefault(group.name, [])
            for partition, (start, lag) in sorted(offsets.items()):
                # The broker's lag includes markers and deleted records, and the count includes acknowledged ones.
                counted = None if start is None else records.get((partition, start))
                smaller = min((limit for limit in (lag, counted) if limit is not None), default=None)
                rows.append(
                    PartitionLag(*partition, start, ends.get(partition), smaller, members.get(partition, []))
                )
        return found


def _progress_by_topic(rows: Iterable[PartitionLag]) -> dict[str, TopicProgress]:
    by_topic: dict[str, list[PartitionLag]] = {}
    for row in rows:
        by_topic.setdefault(row.topic, []).append(row)
    return {
        topic: TopicProgress(
            lag=groups.total_lag([row.lag for row in parts]),
            lost=total_lost(row.lost for row in parts),
            skipped=total_lost(row.skipped for row in parts),
            failed=total_failed(row.failed for row in parts),
        )
        for topic, parts in by_topic.items()
    }


def connect(target: Target) -> tuple[AdminClient, AllGroups]:
    """Return the clients for the running command, which closes them when it ends."""
    admin = target.admin()
    protocol = click.get_current_context().with_resource(contextlib.closing(ProtocolAdmin(target)))
    return admin, AllGroups(target, admin, protocol)
