"""Finds the records that `strandline topics delete-records` would delete, and rejects a deletion that is unsafe.

Kafka deletes records only from the start of a partition. A `DeletionPlan` has exact offsets, also for a position such as
`end`, so a record that arrives after the plan was shown is never deleted. `record_deletion` carries the plan out.

ListOffsets skips the oldest records if the bucket has lost them, although they belong to the log until they are deleted
(see `reading.gaps`). A plan lists such offsets separately, because they cannot be counted and have no known time.
"""

import time
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from strandline_cli.client.admin.all_groups import AllGroups
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.admin.topics import describe_values
from strandline_cli.client.denials import advice
from strandline_cli.client.lookups import find_topic, permitted_topics
from strandline_cli.client.positions import OffsetQuery, Partition, known_offsets, list_offsets, reject_time
from strandline_client.kafka.errors import RequestError
from strandline_client.kafka.model import Extent
from strandline_client.offsets import name_offsets
from strandline_client.reading.positions import Kind, Position
from strandline_cluster.settings.mirroring import is_following
from strandline_cluster.validation.quantity import format_time

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

    from strandline_client.kafka.cluster import Cluster, TopicInfo

_METADATA_TIMEOUT_S: Final = 5.0
_MAX_GROUPS: Final = 1_000
_SELECT_OTHERS: Final = (
    "nothing was deleted; check `strandline status`, or select the other partitions with --partition"
)


class Unreadable(NamedTuple):
    """Offsets at the start of a log that the leader cannot serve."""

    start: int | None
    """None if the log start is unknown, so that the offsets may also have been deleted earlier."""
    stop: int


@dataclass(frozen=True, slots=True)
class DeletionPlan:
    """The offsets to delete from the selected partitions of a topic."""

    topic: str
    topic_id: bytes
    """Distinguishes the topic from a later one with the same name."""
    settings: Mapping[str, str] | None
    """None if the user lacks the permission DescribeConfigs."""
    deleted: Mapping[Partition, range]
    """From each partition's first readable offset to its new log start. The range may be empty."""
    kept: Mapping[Partition, range]
    unreadable: Mapping[Partition, Unreadable]
    """The offsets before `deleted` that are deleted too, for the partitions that have any."""

    @property
    def new_starts(self) -> dict[Partition, int]:
        """The new log start of each partition that loses offsets."""
        starts = {partition: unreadable.stop for partition, unreadable in self.unreadable.items()}
        return starts | {partition: offsets.stop for partition, offsets in self.deleted.items() if offsets}


class UnreadOffsets(NamedTuple):
    """The offsets that a plan deletes before groups have consumed them."""

    count_by_group: dict[str, int]
    omissions: list[str]
    """The reasons why groups may be missing."""


def plan_deletion(
    admin: AdminClient, protocol: ProtocolAdmin, topic: str, numbers: Collection[int], before: Position
) -> DeletionPlan:
    """Plan to delete all records before a position. Empty `numbers` select all partitions. Raises ClickException."""
    description = find_topic(admin, topic)
    topic_id = read_topic(protocol, topic).id
    if description.is_internal:
        raise click.ClickException(
            f"topic {topic} is internal, and the brokers need all its records; to remove a group's offsets, use: "
            "strandline groups delete"
        )
    if not permitted_topics(admin, [topic], "DELETE"):
        raise click.ClickException(f"topic {topic}: {advice('TOPIC_AUTHORIZATION_FAILED')}")
    settings = _read_settings(admin, topic)
    if settings is not None:
        _check_settings(topic, settings)
    partitions = _select_partitions(description, numbers)
    starts = _read_starts(admin, partitions, before)
    ends = _read_offsets(admin, partitions, "latest")
    if before.kind is Kind.OFFSET:
        _check_offset(before.number, ends, has_selection=bool(numbers))
    stops = starts if before.kind is Kind.BEGINNING else _resolve(admin, before, ends)
    deleted, kept = {}, {}
    for partition in partitions:
        new_start = max(starts[partition], stops[partition])
        deleted[partition] = range(starts[partition], new_start)
        kept[partition] = range(new_start, ends[partition])
    readable = {partition: range(starts[partition], ends[partition]) for partition in partitions}
    unreadable = _find_unreadable(before, readable, stops, _read_log_starts(protocol, topic, readable))
    plan = DeletionPlan(topic, topic_id, settings, deleted, kept, unreadable)
    _check_transactions(admin, plan.new_starts)
    return plan


def read_topic(protocol: ProtocolAdmin, topic: str) -> TopicInfo:
    """Return a topic's id and leaders. Unlike `find_topic`, this moves on from a stalled broker. Raises ClickException."""

    def attempt() -> dict[str, TopicInfo]:
        return protocol.call_once(lambda cluster: cluster.describe([topic]), timeout_s=_METADATA_TIMEOUT_S)

    described = protocol.retrying(attempt)
    if topic not in described:
        raise click.ClickException(
            f"the cluster no longer reports topic {topic}; check it with: strandline topics"
        )
    return described[topic]


def leaders_of(description: Any) -> dict[Partition, int]:
    """Return the leader of each partition of a TopicDescription. A partition without a leader is omitted."""
    return {
        (description.name, partition.id): partition.leader.id
        for partition in description.partitions
        if partition.leader is not None and partition.leader.id >= 0
    }


def _read_settings(admin: AdminClient, topic: str) -> dict[str, str] | None:
    values = describe_values(admin, [topic]).get(topic)
    if values is None:
        return None
    return {name: value for name, value in values.items() if value is not None}


def _check_settings(topic: str, settings: Mapping[str, str]) -> None:
    # Brokers accept the request for a mirrored topic, because the mirror itself sends it.
    if is_following(settings):
        raise click.ClickException(
            f"a mirror copies topic {topic}; delete the records in its source, which deletes them here too, or "
            "promote the topic first"
        )
    if settings.get("cleanup.policy") == "compact":
        raise click.ClickException(
            f"topic {topic} has cleanup.policy=compact, which forbids deleting by offset; delete a key with a "
            f"""tombstone: echo '{{"key": "KEY", "value": null}}' | strandline produce {topic} --json --partition N"""
        )


def _select_partitions(description: Any, numbers: Collection[int]) -> list[Partition]:
    topic, partition_count = description.name, len(description.partitions)
    if numbers and max(numbers) >= partition_count:
        raise click.ClickException(
            f"topic {topic} has no partition {max(numbers)}; its last partition is {partition_count - 1}"
        )
    partitions = [(topic, number) for number in sorted(set(numbers or range(partition_count)))]
    leaders = leaders_of(description)
    offline = [f"{topic}-{number}" for _, number in partitions if (topic, number) not in leaders]
    if offline:
        raise click.ClickException(f"there is no leader for {', '.join(offline)}; {_SELECT_OTHERS}")
    return partitions


def _read_offsets(
    admin: AdminClient, partitions: Collection[Partition], at: OffsetQuery, *, committed: bool = False
) -> dict[Partition, int]:
    """Like `list_offsets`, but require every partition."""
    try:
        offsets = list_offsets(admin, partitions, at, committed=committed)
    except click.ClickException as error:
        raise click.ClickException(f"{error.message}; {_SELECT_OTHERS}") from None
    if len(offsets) < len(partitions):
        raise click.ClickException("the topic is being created or deleted; nothing was deleted, so try again")
    return offsets


def _read_starts(
    admin: AdminClient, partitions: Collection[Partition], before: Position
) -> dict[Partition, int]:
    """Return each partition's first readable offset."""
    try:
        return _read_offsets(admin, partitions, "earliest")
    except click.ClickException:
        if before.kind is not Kind.OFFSET:
            raise
    # A leader whose tiering is stuck may not know this offset, and a deletion is the way out. Assume the largest range.
    return dict.fromkeys(partitions, 0) | known_offsets(admin, partitions, "earliest")


def _read_log_starts(
    protocol: ProtocolAdmin, topic: str, readable: Mapping[Partition, range]
) -> dict[Partition, int]:
    """Return the log starts that may precede the readable offsets, as far as they are known. That needs Read."""
    from strandline_client.kafka.requests.offsets import read_extents

    candidates = {partition: offsets for partition, offsets in readable.items() if offsets.start > 0}

    async def request(cluster: Cluster) -> dict[Partition, Extent | RequestError]:
        await cluster.refresh([topic])
        return await read_extents(cluster, candidates)

    try:
        extents = protocol.call_once(request, timeout_s=_METADATA_TIMEOUT_S) if candidates else {}
    except click.ClickException:
        return {}
    return {
        partition: extent.log_start for partition, extent in extents.items() if isinstance(extent, Extent)
    }


def _find_unreadable(
    before: Position,
    readable: Mapping[Partition, range],
    stops: Mapping[Partition, int],
    log_starts: Mapping[Partition, int],
) -> dict[Partition, Unreadable]:
    unreadable = {}
    for partition, offsets in readable.items():
        log_start, stop = log_starts.get(partition), min(offsets.start, stops[partition])
        deletes_later_records = stops[partition] > offsets.start
        if log_start is None:
            # Only the leader can tell whether the user's offset deletes anything, so it must get the request.
            is_deleted = before.kind is Kind.OFFSET and not deletes_later_records
        else:
            # Lost records may be newer than a given time, and a backup may still bring them back.
            is_deleted = before.kind in (Kind.OFFSET, Kind.END) or deletes_later_records
        if is_deleted and stop > (log_start or 0):
            unreadable[partition] = Unreadable(log_start, stop)
    return unreadable


def _check_offset(offset: int, ends: Mapping[Partition, int], *, has_selection: bool) -> None:
    """Reject a doubtful offset. Other commands use the nearest valid offset, which here could delete everything."""
    if offset < 0:
        raise click.UsageError("--before takes no negative offset; to delete all records, use --before end")
    reject_time(offset, ends)
    if len(ends) > 1 and not has_selection:
        raise click.UsageError("each partition has its own offsets; add --partition, or give a time or `end`")
    exceeded = {partition: end for partition, end in ends.items() if offset > end}
    if exceeded:
        raise click.ClickException(
            f"offset {offset} is after the end of {name_offsets(exceeded)}; to delete all records, use --before end"
        )


def _resolve(admin: AdminClient, before: Position, ends: Mapping[Partition, int]) -> Mapping[Partition, int]:
    if before.kind is Kind.END:
        return ends
    if before.kind is Kind.OFFSET:
        return dict.fromkeys(ends, before.number)
    if before.number > time.time() * 1000:
        raise click.UsageError(
            f"--before is in the future, because it is {format_time(time.time_ns() // 1_000_000)} now; check the "
            "time zone, or use --before end to delete all records"
        )
    first_kept = _read_offsets(admin, ends, before.number)
    # A negative offset means that all records are older. The ends were read earlier, so they cover no newer record.
    return {
        partition: ends[partition] if offset < 0 else min(offset, ends[partition])
        for partition, offset in first_kept.items()
    }


def _check_transactions(admin: AdminClient, new_starts: Mapping[Partition, int]) -> None:
    """Reject a deletion within an open transaction. Its commit would succeed, although no consumer got its records."""
    stable_offsets = _read_offsets(admin, new_starts, "latest", committed=True)
    open_at = {
        partition: offset for partition, offset in stable_offsets.items() if offset < new_starts[partition]
    }
    if open_at:
        raise click.ClickException(
            f"an open transaction begins in {name_offsets(open_at)}, so nothing was deleted; choose an earlier "
            "position, or wait until `strandline transactions` shows that it has ended"
        )


def find_unread(groups: AllGroups, plan: DeletionPlan) -> UnreadOffsets:
    """Compare a plan with the offsets of the consumer groups and share groups that the user may describe."""
    try:
        listings, omissions = groups.list_consuming()
        described = groups.describe(list(listings.values())[:_MAX_GROUPS], skip_failed=True)
    except click.ClickException as error:
        return UnreadOffsets({}, [error.message])
    if len(described) < len(listings):
        omissions.append(f"only {len(described)} of {len(listings)} groups were searched")
    count_by_group = {}
    for name, group in sorted(described.items()):
        try:
            positions = groups.offsets(group)
        except click.ClickException as error:
            # Each further group might wait for the same unavailable coordinator.
            omissions.append(f"the search ended at group {name}: {error.message}")
            break
        consumed_topics = {topic for topic, _ in (*positions, *group.members_by_partition())}
        if plan.topic in consumed_topics and (count := _count_unread(plan, positions)):
            count_by_group[name] = count
    return UnreadOffsets(count_by_group, omissions)


def _count_unread(plan: DeletionPlan, positions: Mapping[Partition, int | None]) -> int:
    """Count the deleted offsets at or after a group's positions. Without a position, a whole partition is unread."""
    count = 0
    for partition, offsets in plan.deleted.items():
        first_unread = max(offsets.start, positions.get(partition) or 0)
        count += max(offsets.stop - first_unread, 0)
    return count
