"""Reads and changes consumer groups, and computes their lag, for the commands that show or reset groups.

The types in this module describe both consumer groups and share groups. The requests for share groups are in
`share_groups`, and `all_groups` chooses the right requests for each group.

Brokers do not report the *lag* of a consumer group, which is the number of records that the group has yet to read. This
module computes the lag in three steps:

1. Find the group's *position* in each partition. The position is the committed offset, or 0 if the partition is
   or was assigned to a member that has not committed.
2. Read the end offset of each partition.
3. Count the records between the position and the end, with `client.counting`.

Most requests go through librdkafka's admin client. Those that librdkafka lacks go through `ProtocolAdmin`, and
`committed` reads the committed offsets.
"""

import contextlib
import random
import re
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import click

from strandline_broker.share.failures import FailedRecords
from strandline_cli.client.admin import topics as admin_topics
from strandline_cli.client.admin.committed import Offsets, committed_offsets
from strandline_cli.client.admin.group_descriptions import request_descriptions
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.connection import TIMEOUT_S, Target
from strandline_cli.client.counting import lags
from strandline_cli.client.positions import Partition, known_offsets
from strandline_cli.client.results import explain, is_error, result_of, results_of
from strandline_client.kafka.requests.groups import delete_committed, list_groups_at
from strandline_cluster.network.backoff import Backoff
from strandline_cluster.reports.wording import did_you_mean
from strandline_cluster.settings.mirroring import is_copier_group_of

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

SHARE: Final = "share"
"""The type of a share group."""
DEAD: Final = "dead"
"""The state of a group that does not exist."""
_MAX_LOAD_PAUSE_S: Final = 0.5
_LIST_TIMEOUT_S: Final = 5.0
"""How long `list_other_groups` waits for each broker."""


@dataclass(frozen=True, slots=True)
class GroupListing:
    """A group as ListGroups reports it, without members or offsets.

    A consumer group has the `type` `classic` or `consumer`, after its rebalance protocol, or `unknown` if the broker
    does not report types. Any other group has its protocol as the type, such as `share` or `connect`.
    """

    name: str
    type: str
    state: str

    @property
    def is_consuming(self) -> bool:
        """Whether this is a consumer group or a share group."""
        return self.type in ("classic", "consumer", "unknown", SHARE)


@dataclass(frozen=True, slots=True)
class Member:
    """A member of a group, with the partitions that are assigned to it."""

    member_id: str
    client_id: str
    host: str
    instance_id: str | None
    """The `group.instance.id` of a static member, or None for any other member."""
    partitions: list[Partition]


@dataclass(frozen=True, slots=True)
class Group:
    """A group with its members."""

    name: str
    type: str
    """As in `GroupListing`."""
    state: str
    """Kafka's name for the state, in lower-case words, such as `stable` or `preparing rebalance`."""
    coordinator: int | None
    """The id of the broker that coordinates the group, or None if it is unknown."""
    assignor: str
    members: list[Member]

    @property
    def is_rebalancing(self) -> bool:
        """Whether a classic group is between two assignments. A consumer group keeps working while it reconciles."""
        return self.state in ("preparing rebalance", "completing rebalance")

    def members_by_partition(self) -> dict[Partition, list[Member]]:
        """Return the members of each assigned partition. Only in a share group can a partition have several."""
        readers: dict[Partition, list[Member]] = {}
        for member in self.members:
            for partition in member.partitions:
                readers.setdefault(partition, []).append(member)
        return readers


@dataclass(frozen=True, slots=True)
class PartitionLag:
    """A group's progress in one partition, which is one row of `strandline groups describe`.

    This module fills in the fields up to `members`. The later fields need other requests, so `losses.with_losses` adds
    them.
    """

    topic: str
    partition: int
    committed: int | None
    """The committed offset, or the start offset of a share group. None if the group has no offset in the partition."""
    end: int | None
    """The partition's end offset, or None if the partition is offline or the user may not describe its topic."""
    lag: int | None
    """The number of records that the group has yet to read, or None if that is unknown."""
    members: list[Member]
    """The members to which the partition is assigned."""
    lost: int | None = None
    """The records that were deleted before the group read them, or None if that is unknown."""
    skipped: int | None = None
    """The records that existed when the group's consumers jumped over them, or None if that is unknown."""
    recover_from: int | None = None
    """A reset to this offset recovers the skipped records. None if there are none, or if all are deleted by now."""
    failed: FailedRecords | None = None
    """A share group's dropped records and dead letters since the brokers started, or None if they are unknown."""

    @property
    def key(self) -> Partition:
        """The topic and the partition."""
        return self.topic, self.partition

    @property
    def counts_from_first_record(self) -> bool:
        """Whether the partition has lag, but no commit yet."""
        return bool(self.committed is None and self.lag)

    @property
    def is_beyond_end(self) -> bool:
        """Whether the lag is 0 only because the committed offset is greater than the partition's end."""
        if self.committed is None or self.end is None:
            return False
        return self.lag == 0 and self.committed > self.end

    def to_json(self) -> dict[str, Any]:
        """Return the fields that both `groups describe` and the console report."""
        return {
            "topic": self.topic,
            "partition": self.partition,
            "committed": self.committed,
            "end": self.end,
            "lag": self.lag,
            "lost": self.lost,
            "skipped": self.skipped,
            "recoverFrom": self.recover_from,
        }


def list_groups(admin: AdminClient) -> tuple[dict[str, GroupListing], list[str]]:
    """Return the consumer groups by name, and the errors of brokers that did not list theirs."""
    listed = result_of(admin.list_consumer_groups(request_timeout=TIMEOUT_S))
    listings = {
        listing.group_id: GroupListing(listing.group_id, _type_name(listing), _state_name(listing))
        for listing in listed.valid
    }
    return listings, [explain(error) for error in listed.errors]


def list_other_groups(admin: ProtocolAdmin) -> tuple[dict[str, GroupListing], list[str]]:
    """Like `list_groups`, for the groups that librdkafka omits, such as share groups and Kafka Connect's."""
    listings, errors = {}, []
    for broker_id in admin.broker_ids():
        try:
            listed = admin.call_once(partial(list_groups_at, broker=broker_id), broker_id, _LIST_TIMEOUT_S)
        except click.ClickException as error:
            errors.append(f"broker {broker_id}: {error.message}")
            continue
        for group in listed:
            # Consumer groups have the protocol `consumer` or no protocol, and `list_groups` already returns them.
            if group.protocol not in ("", "consumer"):
                kafka_state = group.state or "unknown"
                # `PreparingRebalance` becomes `preparing rebalance`.
                state = re.sub(r"\B([A-Z])", r" \1", kafka_state).lower()
                listings[group.name] = GroupListing(group.name, group.protocol, state)
    return listings, errors


def describe_groups(
    admin: AdminClient,
    names: Collection[str],
    reconnect: Callable[[], AdminClient],
    *,
    skip_failed: bool = False,
) -> dict[str, Group]:
    """Return the state and the members of consumer groups, by name.

    A group that does not exist is returned with the state DEAD. So is a share group, because librdkafka cannot describe
    it.

    A request fails if the group's coordinator is unavailable, or if the user may list the group but not describe it.
    The failure raises ClickException, unless `skip_failed` is set, which omits the group from the result.

    librdkafka remembers each group's coordinator, even after that broker has responded with NOT_COORDINATOR. Only a new
    client finds the new coordinator, so this function then calls `reconnect` and repeats the request.
    """
    from confluent_kafka import KafkaError

    if not names:
        return {}
    futures = _describe_when_loaded(admin, names)
    moved = [name for name, future in futures.items() if is_error(future, KafkaError.NOT_COORDINATOR)]
    if moved:
        # If no new client can connect, only the moved groups fail, with their first error.
        with contextlib.suppress(click.ClickException):
            futures |= _describe_when_loaded(reconnect(), moved)
    return {
        name: _group_from_description(result)
        for name, result in results_of(futures, skip_failed=skip_failed).items()
    }


def request_deletion(admin: AdminClient, names: Sequence[str]) -> Mapping[str, Future[None]]:
    """Delete groups of any type, and return a future for each name."""
    return admin.delete_consumer_groups(list(names), request_timeout=TIMEOUT_S)


def _describe_when_loaded(admin: AdminClient, names: Collection[str]) -> dict[str, Future[Any]]:
    """Request descriptions, and retry while a new coordinator loads its groups, which librdkafka does not do."""
    from confluent_kafka import KafkaError

    futures: dict[str, Future[Any]] = {}
    backoff = Backoff(random.SystemRandom(), cap_s=_MAX_LOAD_PAUSE_S)
    pending, deadline = list(names), time.monotonic() + TIMEOUT_S
    while True:
        futures |= request_descriptions(admin, pending, TIMEOUT_S)
        pending = [
            name for name in pending if is_error(futures[name], KafkaError.COORDINATOR_LOAD_IN_PROGRESS)
        ]
        if not pending or time.monotonic() >= deadline:
            return futures
        time.sleep(backoff.next_s())


def no_group(name: str, known: Iterable[str]) -> click.ClickException:
    """Return the error for a group that does not exist. The message suggests a similar name from `known`."""
    return click.ClickException(
        f"there is no group {name}{did_you_mean(name, known)}; list them with: strandline groups"
    )


def commit_offsets(admin: AdminClient, name: str, offsets: Offsets) -> None:
    """Commit offsets on behalf of a group. The coordinator accepts this only while the group has no members."""
    from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition

    new_offsets = [TopicPartition(*partition, offset) for partition, offset in offsets.items()]
    futures = admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(name, new_offsets)])
    for result in result_of(futures[name]).topic_partitions:
        if result.error:
            raise click.ClickException(f"{result.topic}-{result.partition}: {explain(result.error)}")


def delete_offsets(admin: ProtocolAdmin, name: str, partitions: Iterable[Partition]) -> None:
    """Delete a group's committed offsets in these partitions."""
    admin.call(partial(delete_committed, group=name, keys=list(partitions)))


def group_lags(
    target: Target,
    admin: AdminClient,
    protocol: ProtocolAdmin,
    groups: Mapping[str, Group],
    topics: Collection[str] | None,
    join_offsets: Mapping[str, Offsets],
) -> dict[str, list[PartitionLag]]:
    """Return the progress of many groups, by group name. If `topics` is given, other topics are ignored.

    Unlike repeated calls of `partition_lags`, this reads the end offsets and counts the records once for all groups. A
    group is omitted if its offsets cannot be read. Offsets that only store the progress of a mirror are omitted too
    (see `_without_copier_offsets`).
    """
    committed = committed_offsets(admin, protocol, groups, skip_failed=True)
    positions_by_group = {}
    for name, offsets in committed.items():
        positions_by_group[name] = {
            partition: offset
            for partition, offset in _lag_positions(groups[name], offsets, join_offsets.get(name, {})).items()
            if topics is None or partition[0] in topics
        }
    positions_by_group = _without_copier_offsets(admin, groups, positions_by_group)
    positions = {position for offsets in positions_by_group.values() for position in offsets.items()}
    ends = end_offsets(admin, {partition for partition, _ in positions})
    lag_by_position = lags(target, admin, positions, ends)
    return {
        name: _build_lag_rows(groups[name], committed[name], offsets, ends, lag_by_position)
        for name, offsets in positions_by_group.items()
    }


def total_lag(parts: Collection[int | None]) -> int | None:
    """Return the sum of lags, or None if any of them is unknown."""
    return None if None in parts else sum(filter(None, parts))


def partition_lags(
    target: Target,
    admin: AdminClient,
    protocol: ProtocolAdmin,
    group: Group,
    join_offsets: Offsets | None = None,
) -> list[PartitionLag]:
    """Return a group's progress in each partition that has a committed offset or is assigned to a member."""
    committed = committed_offsets(admin, protocol, [group.name])[group.name]
    positions = _lag_positions(group, committed, join_offsets or {})
    ends = end_offsets(admin, positions)
    consumed = _without_copier_offsets(admin, {group.name: group}, {group.name: positions})[group.name]
    # The offsets of a mirror's copier keep their rows, but no lag is computed for them.
    lag_by_position = lags(target, admin, consumed.items(), ends)
    return _build_lag_rows(group, committed, positions, ends, lag_by_position)


def _build_lag_rows(
    group: Group,
    committed: Offsets,
    positions: Offsets,
    ends: Offsets,
    lag_by_position: Mapping[tuple[Partition, int], int],
) -> list[PartitionLag]:
    """Return a row for each partition in `positions`, in order. A value that a mapping lacks becomes None."""
    readers = group.members_by_partition()
    return [
        PartitionLag(
            *partition,
            committed.get(partition),
            ends.get(partition),
            lag_by_position.get((partition, positions[partition])),
            readers.get(partition, []),
        )
        for partition in sorted(positions)
    ]


def _lag_positions(group: Group, committed: Offsets, join_offsets: Offsets) -> Offsets:
    """Return the offsets that lag is measured from.

    A partition without a commit counts from its beginning. Otherwise a consumer that is stuck on its first record,
    or has stopped before it reached the partition, would have no lag. The coordinator has a *join offset* for each such
    partition that was ever assigned.
    """
    assigned = [partition for member in group.members for partition in member.partitions]
    return dict.fromkeys([*join_offsets, *assigned], 0) | committed


def _without_copier_offsets(
    admin: AdminClient, groups: Mapping[str, Group], positions_by_group: Mapping[str, Offsets]
) -> dict[str, Offsets]:
    """Return each group's positions without those that only store the progress of a mirror.

    A mirrored topic is a copy of a topic in another cluster. The copier stores its progress as the committed offsets of
    groups with reserved names, such as `orders.mirror`. These offsets stop moving once the topic is promoted to accept
    producers, so their lag would grow forever although no consumer is behind.
    """
    # An application may use a reserved name too. The offsets of a group in a topic are therefore a copier's only if the
    # name matches, the group has no members, and the topic is mirrored. The last test needs a request, so the first two
    # select the candidates.
    candidates = set()
    for name, offsets in positions_by_group.items():
        for topic, _ in offsets:
            if is_copier_group_of(name, topic) and not groups[name].members:
                candidates.add((name, topic))
    mirrored = admin_topics.mirrored_topics(admin, {topic for _, topic in candidates})
    copier_pairs = {(name, topic) for name, topic in candidates if topic in mirrored}
    remaining = {}
    for name, offsets in positions_by_group.items():
        remaining[name] = {
            (topic, number): offset
            for (topic, number), offset in offsets.items()
            if (name, topic) not in copier_pairs
        }
    return remaining


def end_offsets(admin: AdminClient, partitions: Collection[Partition]) -> Offsets:
    """Return the end offsets of the partitions that the user may describe and whose leaders respond."""
    # Request all topics, because the broker then omits those that the user may not describe. A request by name would be
    # denied.
    topics = admin.list_topics(timeout=TIMEOUT_S).topics if partitions else {}
    online = []
    for topic, number in partitions:
        is_visible = topic in topics and number in topics[topic].partitions
        # ListOffsets would wait for a missing leader.
        if is_visible and topics[topic].partitions[number].leader >= 0:
            online.append((topic, number))
    return known_offsets(admin, online, "latest")


def _group_from_description(description: Any) -> Group:
    """Convert librdkafka's description of a consumer group."""
    members = [
        Member(
            member.member_id,
            member.client_id,
            member.host,
            member.group_instance_id,
            sorted((part.topic, part.partition) for part in member.assignment.topic_partitions),
        )
        for member in description.members
    ]
    coordinator = description.coordinator.id if description.coordinator else None
    return Group(
        description.group_id,
        _type_name(description),
        _state_name(description),
        coordinator,
        description.partition_assignor,
        members,
    )


def _state_name(group: Any) -> str:
    # librdkafka has no names for Assigning and Reconciling, the two states in which a consumer group rebalances.
    if group.state.name == "UNKNOWN" and _type_name(group) == "consumer":
        return "reconciling"
    # librdkafka's PREPARING_REBALANCING and COMPLETING_REBALANCING differ from Kafka's names.
    return str(group.state.name).lower().replace("_", " ").replace("rebalancing", "rebalance")


def _type_name(group: Any) -> str:
    # The attribute is missing if the broker does not report types.
    return str(group.type.name).lower() if getattr(group, "type", None) else "unknown"
