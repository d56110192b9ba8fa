"""Queries consumer groups: their state, members, committed offsets and lag."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import click

from strandline_operator.cli.client import TIMEOUT_S, Target, explain, failed, is_error, result_of
from strandline_operator.cli.counting import lags
from strandline_operator.cli.positions import Partition, list_offsets

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

_NO_OFFSET: Final = -1001
_LIST_TIMEOUT_S: Final = 5.0
Offsets = dict[Partition, int]


@dataclass(frozen=True, slots=True)
class GroupListing:
    """A group as ListGroups reports it. `type` is `classic`, `consumer` or `unknown`."""

    name: str
    type: str
    state: str


@dataclass(frozen=True, slots=True)
class Member:
    """A member of a group, with the partitions that are assigned to it."""

    member_id: str
    client_id: str
    host: str
    instance_id: str | None
    partitions: list[Partition]


@dataclass(frozen=True, slots=True)
class Group:
    """A group with its members."""

    name: str
    type: str
    state: str
    coordinator: int | None
    assignor: str
    members: list[Member]


@dataclass(frozen=True, slots=True)
class PartitionLag:
    """A group's progress in a partition. `end` and `lag` are None if it is offline or hidden from the user."""

    topic: str
    partition: int
    committed: int | None
    end: int | None
    lag: int | None
    member: Member | None


def list_groups(admin: AdminClient) -> tuple[dict[str, GroupListing], list[str]]:
    """Return the groups by name, and the errors of brokers that did not list theirs."""
    listed = result_of(admin.list_consumer_groups(request_timeout=TIMEOUT_S))
    found = {
        listing.group_id: GroupListing(listing.group_id, _type(listing), _state(listing))
        for listing in listed.valid
    }
    return found, [explain(error) for error in listed.errors]


def list_other_groups(admin: AdminClient, known: Collection[str]) -> list[GroupListing]:
    """Return the groups that `list_groups` omits because they do not consume partitions, such as Kafka Connect's.

    Only librdkafka's older call lists them. It uses DescribeGroups, which reports nothing about share and streams groups.
    """
    from confluent_kafka import KafkaError, KafkaException

    try:
        found: list[Any] = admin.list_groups(timeout=_LIST_TIMEOUT_S)
    except KafkaException as error:
        raise failed(explain(error.args[0]), error.args[0]) from None
    return [
        GroupListing(group.id, group.protocol_type, re.sub(r"\B([A-Z])", r" \1", group.state).lower())
        if group.protocol_type
        else GroupListing(group.id, "share or streams", "unknown")
        for group in found
        if group.id not in known
        and (group.error is None or group.error.code() == KafkaError.GROUP_ID_NOT_FOUND)
    ]


def describe_groups(
    admin: AdminClient, names: Collection[str], *, skip_denied: bool = False
) -> dict[str, Group]:
    """Return groups by name. A group that does not exist has the state `dead`.

    A user with Describe on the cluster can list groups without permission to describe them. `skip_denied` omits those.
    """
    from confluent_kafka import KafkaError

    futures = admin.describe_consumer_groups(list(names), request_timeout=TIMEOUT_S) if names else {}
    return {
        name: _group(result_of(future))
        for name, future in futures.items()
        if not (skip_denied and is_error(future, KafkaError.GROUP_AUTHORIZATION_FAILED))
    }


def find_group(admin: AdminClient, name: str) -> Group:
    """Return a group. Raises ClickException if it does not exist."""
    group = describe_groups(admin, [name])[name]
    if group.members or group.state != "dead":
        return group
    raise no_group(name, list_groups(admin)[0])


def no_group(name: str, known: Iterable[str]) -> click.ClickException:
    """Return the error for a group that does not exist."""
    from strandline_operator.validation.schema import did_you_mean

    return click.ClickException(
        f"there is no group {name}{did_you_mean(name, known)}; list them with: strandline groups"
    )


def committed_offsets(admin: AdminClient, names: Iterable[str]) -> dict[str, Offsets]:
    """Return the committed offsets of each group. librdkafka accepts only one group per request."""
    from confluent_kafka import ConsumerGroupTopicPartitions

    futures = {
        name: admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(name)])[name] for name in names
    }
    return {
        name: {
            (partition.topic, partition.partition): partition.offset
            for partition in result_of(future).topic_partitions
            if partition.offset != _NO_OFFSET
        }
        for name, future in futures.items()
    }


def topic_lags(
    target: Target, admin: AdminClient, groups: Mapping[str, Group], topics: Collection[str] | None = None
) -> dict[str, dict[str, int | None]]:
    """Return each group's lag in `topics`, or in all its topics.

    A topic's lag is the sum of the lags that `partition_lags` reports, or None if all its partitions are offline or hidden.
    """
    by_group = {
        name: {
            partition: offset
            for partition, offset in _read_positions(groups[name], committed).items()
            if topics is None or partition[0] in topics
        }
        for name, committed in committed_offsets(admin, groups).items()
    }
    positions = {position for offsets in by_group.values() for position in offsets.items()}
    ends = _end_offsets(admin, {partition for partition, _ in positions})
    lag_by_position = lags(target, admin, positions, ends)
    found: dict[str, dict[str, int | None]] = {name: {} for name in groups}
    for name, offsets in by_group.items():
        totals = found[name]
        for (topic, number), offset in sorted(offsets.items()):
            lag = lag_by_position.get(((topic, number), offset))
            totals[topic] = totals.get(topic) if lag is None else (totals.get(topic) or 0) + lag
    return found


def partition_lags(target: Target, admin: AdminClient, group: Group) -> list[PartitionLag]:
    """Return a group's progress in each partition that has a committed offset or is assigned to a member."""
    committed = committed_offsets(admin, [group.name])[group.name]
    readers = {partition: member for member in group.members for partition in member.partitions}
    positions = _read_positions(group, committed)
    ends = _end_offsets(admin, positions)
    lag_by_position = lags(target, admin, positions.items(), ends)
    return [
        PartitionLag(
            *partition,
            committed.get(partition),
            ends.get(partition),
            lag_by_position.get((partition, positions[partition])),
            readers.get(partition),
        )
        for partition in sorted(positions)
    ]


def _read_positions(group: Group, committed: Offsets) -> Offsets:
    """Return the offsets that lag is measured from.

    An assigned partition without a committed offset counts from its beginning. Otherwise a consumer that is stuck on its
    first record would have no lag.
    """
    return {partition: 0 for member in group.members for partition in member.partitions} | committed


def _end_offsets(admin: AdminClient, partitions: Collection[Partition]) -> Offsets:
    """Return the end offsets of the partitions that have a leader and that the user may describe."""
    # A list of all topics omits hidden topics without a denial. ListOffsets would wait for a missing leader.
    topics = admin.list_topics(timeout=TIMEOUT_S).topics if partitions else {}
    online = [
        (topic, number)
        for topic, number in partitions
        if topic in topics
        and number in topics[topic].partitions
        and topics[topic].partitions[number].leader >= 0
    ]
    return list_offsets(admin, online, "latest")


def _group(found: Any) -> Group:
    members = [
        Member(
            member.member_id,
            member.client_id,
            member.host,
            member.group_instance_id,
            sorted((part.topic, part.partition) for part in member.assignment.topic_partitions),
        )
        for member in found.members
    ]
    coordinator = found.coordinator.id if found.coordinator else None
    return Group(found.group_id, _type(found), _state(found), coordinator, found.partition_assignor, members)


def _state(group: Any) -> str:
    # librdkafka has no names for Assigning and Reconciling, the two states in which a consumer group rebalances.
    if group.state.name == "UNKNOWN" and _type(group) == "consumer":
        return "reconciling"
    return str(group.state.name).lower().replace("_", " ")


def _type(group: Any) -> str:
    # The attribute is missing if the broker does not report types.
    return str(group.type.name).lower() if getattr(group, "type", None) else "unknown"
