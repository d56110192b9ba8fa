"""Queries a topic's partitions, offsets, record counts and settings."""

from __future__ import annotations

import contextlib
import time
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import click

from strandline_broker.wire.apis import ApiKey
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.connection import (
    TIMEOUT_S,
    Target,
    UnknownTopicError,
    explain,
    failed,
    find_topic,
    permitted_topics,
    result_of,
)
from strandline_cli.client.counting import lags
from strandline_cli.client.positions import Partition, known_offsets
from strandline_cluster.mirroring import MIRROR_SOURCE

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

MAX_COUNTED_OFFSETS: Final = 2_000
"""Records are counted by reading them only in ranges up to this length."""
# The special timestamps of ListOffsets for tiered storage (KIP-405, KIP-1005).
_EARLIEST_LOCAL: Final = -4
_LATEST_TIERED: Final = -5
_METADATA_WAIT_S: Final = 5.0
_METADATA_POLL_S: Final = 0.05


@dataclass(frozen=True, slots=True)
class PartitionInfo:
    """A partition's replicas and offsets. An offset is None unless a leader reports it."""

    partition: int
    leader: int | None
    replicas: list[int]
    isr: list[int]
    start: int | None
    end: int | None


@dataclass(frozen=True, slots=True)
class Setting:
    """A topic setting. `value` is None if the broker hides it."""

    name: str
    value: str | None
    is_default: bool


def describe_partitions(admin: AdminClient, topic: str) -> list[PartitionInfo]:
    """Return the partitions of a topic, in order. Raises ClickException if the topic does not exist."""
    found = sorted(find_topic(admin, topic).partitions, key=lambda partition: partition.id)
    leaders = _leaders(found)
    # ListOffsets for a partition without a leader would wait until it times out.
    online = [(topic, number) for number in leaders]
    starts, ends = known_offsets(admin, online, "earliest"), known_offsets(admin, online, "latest")
    return [
        PartitionInfo(
            partition.id,
            leaders.get(partition.id),
            [node.id for node in partition.replicas],
            [node.id for node in partition.isr],
            starts.get((topic, partition.id)),
            ends.get((topic, partition.id)),
        )
        for partition in found
    ]


def wait_for_partitions(admin: AdminClient, partitions: Mapping[str, Collection[int]]) -> None:
    """Wait a few seconds at most until brokers report a leader for these partitions. Raises ClickException.

    Brokers learn of a new topic or partition shortly after the cluster store has it.
    """
    deadline = time.monotonic() + _METADATA_WAIT_S
    for topic, numbers in partitions.items():
        while time.monotonic() < deadline:
            with contextlib.suppress(UnknownTopicError):
                if _leaders(find_topic(admin, topic).partitions).keys() >= set(numbers):
                    break
            time.sleep(_METADATA_POLL_S)


def _leaders(partitions: Iterable[Any]) -> dict[int, int]:
    return {
        partition.id: partition.leader.id
        for partition in partitions
        if partition.leader and partition.leader.id >= 0
    }


def count_records(
    target: Target, admin: AdminClient, topic: str, partitions: Iterable[PartitionInfo]
) -> dict[int, int]:
    """Return the number of records in each partition that has a leader.

    The count of a small partition is exact if the user may read it. Any other count is the number of offsets, which is an
    upper limit because it includes transaction markers and compacted records.
    """
    ranges = {
        (topic, partition.partition): range(partition.start, partition.end)
        for partition in partitions
        if partition.start is not None and partition.end is not None
    }
    return {number: count for (_, number), count in count_ranges(target, admin, ranges).items()}


def count_topics(
    target: Target, admin: AdminClient, names: Iterable[str], timeout_s: float
) -> dict[str, int]:
    """Like `count_records`, for whole topics. A topic is omitted if it is hidden from the user or has unknown offsets.

    Raises ClickException if the controller does not respond within the timeout.
    """
    from confluent_kafka import KafkaException

    # Counting checks permissions at the controller, with a long timeout, so fail early if the controller is down.
    result_of(admin.describe_cluster(request_timeout=timeout_s))
    try:
        known = admin.list_topics(timeout=timeout_s).topics
    except KafkaException as error:
        raise failed(explain(error.args[0]), error.args[0]) from None
    ranges = topic_ranges(admin, known, names, timeout_s)
    totals: Counter[str] = Counter()
    for (name, _), count in count_ranges(target, admin, ranges).items():
        totals[name] += count
    return dict(totals)


def topic_ranges(
    admin: AdminClient, metadata: Mapping[str, Any], names: Iterable[str], timeout_s: float
) -> dict[Partition, range]:
    """Return the offsets of all partitions of each topic. A topic is omitted if any of its offsets is unknown."""
    online = [
        (name, number)
        for name in names
        if name in metadata and all(partition.leader >= 0 for partition in metadata[name].partitions.values())
        for number in metadata[name].partitions
    ]
    starts = known_offsets(admin, online, "earliest", timeout_s=timeout_s)
    ends = known_offsets(admin, starts, "latest", timeout_s=timeout_s)
    incomplete = {name for name, _ in set(online) - ends.keys()}
    return {part: range(starts[part], end) for part, end in ends.items() if part[0] not in incomplete}


def count_ranges(
    target: Target, admin: AdminClient, ranges: Mapping[Partition, range]
) -> dict[Partition, int]:
    """Count the records of small ranges by reading them. Other ranges count offsets."""
    small = {
        partition: offsets for partition, offsets in ranges.items() if len(offsets) <= MAX_COUNTED_OFFSETS
    }
    starts = [(partition, offsets.start) for partition, offsets in small.items()]
    counted = lags(target, admin, starts, {partition: offsets.stop for partition, offsets in small.items()})
    return {
        partition: counted.get((partition, offsets.start), len(offsets))
        for partition, offsets in ranges.items()
    }


def tier_offsets(
    admin: ProtocolAdmin, leaders: Mapping[Partition, int]
) -> dict[Partition, tuple[int | None, int | None]]:
    """Return each partition's first offset on its leader's volume, and the offset after its last one in the bucket.

    The result is empty for brokers before Kafka 3.9, which cannot report them.
    """
    if not admin.supports(ApiKey.LIST_OFFSETS):
        return {}
    local, tiered = (_special_offsets(admin, leaders, at) for at in (_EARLIEST_LOCAL, _LATEST_TIERED))
    return {
        partition: (local.get(partition), tiered[partition] + 1 if partition in tiered else None)
        for partition in leaders
    }


def _special_offsets(admin: ProtocolAdmin, leaders: Mapping[Partition, int], at: int) -> dict[Partition, int]:
    by_leader: dict[int, dict[str, list[object]]] = {}
    for (topic, number), leader in leaders.items():
        part = {"partition_index": number, "timestamp": at}
        by_leader.setdefault(leader, {}).setdefault(topic, []).append(part)
    found = {}
    for leader, wanted in by_leader.items():
        topics = [{"name": name, "partitions": parts} for name, parts in wanted.items()]
        for result in admin.send(ApiKey.LIST_OFFSETS, {"replica_id": -1, "topics": topics}, leader).topics:
            for response in result.partitions:
                if not response.error_code and response.offset >= 0:
                    found[result.name, response.partition_index] = response.offset
    return found


def describe_settings(admin: AdminClient, topic: str) -> list[Setting] | None:
    """Return a topic's settings by name, or None if the user lacks the permission DescribeConfigs."""
    from confluent_kafka.admin import ConfigResource  # type: ignore[attr-defined]

    if not permitted_topics(admin, [topic], "DESCRIBE_CONFIGS"):
        return None
    resource = ConfigResource(ConfigResource.Type.TOPIC, topic)
    entries = result_of(admin.describe_configs([resource], request_timeout=TIMEOUT_S)[resource])
    return [Setting(name, entry.value, bool(entry.is_default)) for name, entry in sorted(entries.items())]


def mirrored_topics(admin: AdminClient, names: Collection[str]) -> set[str]:
    """Return the topics that are known to have `mirror.source`. That needs the permission DescribeConfigs."""
    from confluent_kafka.admin import ConfigResource  # type: ignore[attr-defined]

    found = set()
    with contextlib.suppress(click.ClickException):
        permitted = permitted_topics(admin, names, "DESCRIBE_CONFIGS")
        resources = [ConfigResource(ConfigResource.Type.TOPIC, name) for name in permitted]
        futures = admin.describe_configs(resources, request_timeout=TIMEOUT_S) if resources else {}
        for resource, future in futures.items():
            if (entry := result_of(future).get(MIRROR_SOURCE)) is not None and entry.value:
                found.add(resource.name)
    return found
