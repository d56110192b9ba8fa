"""Queries the partitions, offsets, record counts and settings of topics, for the commands that show or change topics.

A partition's *range* is its offsets from the log start up to the end. The length of the range can overstate the number
of records, because transaction markers and compacted records have offsets too. Kafka has no request for the true
number, so this module reads a short range to count its records, and uses the length as an estimate for a long one.

Functions that take an `AdminClient` send their requests through librdkafka. Those that take a `ProtocolAdmin` use
Strandline's own client, because librdkafka lacks the request.
"""

import contextlib
import time
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import click

from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.connection import TIMEOUT_S, Target
from strandline_cli.client.counting import lags, sample_counts
from strandline_cli.client.lookups import find_topic, find_topics, permitted_topics
from strandline_cli.client.positions import Partition, known_offsets
from strandline_cli.client.results import UnknownTopicError, explain, failed, result_of
from strandline_cluster.settings.mirroring import MIRROR_SOURCE
from strandline_protocol.apis import ApiKey

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient, TopicMetadata  # type: ignore[attr-defined]

MAX_COUNTED_OFFSETS: Final = 2_000
"""Records are counted by reading them only in ranges up to this length."""
# Instead of a time, ListOffsets accepts these values to query tiered storage (KIP-405, KIP-1005). They select the first
# offset on the leader's volume, and the last offset in the bucket.
_EARLIEST_LOCAL: Final = -4
_LATEST_TIERED: Final = -5
_TIER_QUERIES_VERSION: Final = 9
_METADATA_WAIT_S: Final = 5.0
"""The longest time that `wait_for_partitions` waits, for all topics together."""
_METADATA_POLL_S: Final = 0.05


@dataclass(frozen=True, slots=True)
class PartitionInfo:
    """A partition's replicas and offsets. An offset is None unless a leader reports it."""

    partition: int
    leader: int | None
    """The id of the leading broker, or None if the partition is offline."""
    replicas: list[int]
    isr: list[int]
    """The ids of the in-sync replicas."""
    start: int | None = None
    end: int | None = None


@dataclass(frozen=True, slots=True)
class TierOffsets:
    """Where a partition's records are stored. An offset is None unless the leader reports it."""

    volume_start: int | None = None
    """The first offset on the leader's volume."""
    bucket_end: int | None = None
    """The offset after the last one in the bucket."""


@dataclass(frozen=True, slots=True)
class Setting:
    """A topic setting. `value` is None if the broker hides it."""

    name: str
    value: str | None
    is_default: bool


def describe_partitions(admin: AdminClient, topic: str) -> list[PartitionInfo]:
    """Return the partitions of a topic, in order. Raises ClickException if the topic does not exist."""
    return describe_all_partitions(admin, [topic])[topic]


def describe_all_partitions(admin: AdminClient, topics: Collection[str]) -> dict[str, list[PartitionInfo]]:
    """Like `describe_partitions`, for many topics with the same number of requests."""
    replicas = {name: _replicas_in(description) for name, description in find_topics(admin, topics).items()}
    # ListOffsets for a partition without a leader would wait until it times out.
    online = [(topic, number) for topic in replicas for number in online_numbers(replicas[topic])]
    starts, ends = known_offsets(admin, online, "earliest"), known_offsets(admin, online, "latest")
    return {
        topic: [
            replace(info, start=starts.get((topic, info.partition)), end=ends.get((topic, info.partition)))
            for info in partitions
        ]
        for topic, partitions in replicas.items()
    }


def _replicas_in(description: Any) -> list[PartitionInfo]:
    """Return the partitions of a TopicDescription in order, without their offsets."""
    partitions = []
    for described in description.partitions:
        has_leader = described.leader is not None and described.leader.id >= 0
        partitions.append(
            PartitionInfo(
                partition=described.id,
                leader=described.leader.id if has_leader else None,
                replicas=[node.id for node in described.replicas],
                isr=[node.id for node in described.isr],
            )
        )
    return sorted(partitions, key=lambda info: info.partition)


def online_numbers(partitions: Iterable[PartitionInfo]) -> set[int]:
    """Return the numbers of the partitions that have a leader."""
    return {info.partition for info in partitions if info.leader is not None}


def wait_for_partitions(admin: AdminClient, partitions: Mapping[str, Collection[int]]) -> None:
    """Wait until the brokers report a leader for the given partition numbers of each topic.

    Brokers learn of a new topic or partition shortly after the cluster store has it, so a description directly after a
    change could miss the partition. After `_METADATA_WAIT_S`, the function returns even if leaders are still missing.
    Raises ClickException if a request fails.
    """
    deadline = time.monotonic() + _METADATA_WAIT_S
    for topic, numbers in partitions.items():
        while time.monotonic() < deadline:
            with contextlib.suppress(UnknownTopicError):
                if online_numbers(_replicas_in(find_topic(admin, topic))) >= set(numbers):
                    break
            time.sleep(_METADATA_POLL_S)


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
    """Like `count_records`, for whole topics, but read only a sample of a topic that has no gaps in its offsets.

    A topic is omitted if it is hidden from the user or has unknown offsets.
    Raises ClickException if the controller does not respond within the timeout.
    """
    ranges = topic_ranges(admin, read_metadata(admin, timeout_s), names, timeout_s)
    counts = {partition: len(offsets) for partition, offsets in ranges.items()}
    short_ranges = {
        partition: offsets for partition, offsets in ranges.items() if 0 < len(offsets) <= MAX_COUNTED_OFFSETS
    }
    compacted = _possibly_compacted(admin, {topic for topic, _ in short_ranges})
    return sum_by_topic(counts | sample_counts(target, admin, short_ranges, compacted))


def _possibly_compacted(admin: AdminClient, names: set[str]) -> set[str]:
    """Return the topics that are compacted, or whose settings cannot be read."""
    try:
        settings = describe_values(admin, names)
    except click.ClickException:
        return names
    return {name for name in names if settings.get(name, {}).get("cleanup.policy") != "delete"}


def sum_by_topic(counts: Mapping[Partition, int]) -> dict[str, int]:
    """Add up the counts of each topic's partitions."""
    totals: Counter[str] = Counter()
    for (topic, _), count in counts.items():
        totals[topic] += count
    return dict(totals)


def read_metadata(admin: AdminClient, timeout_s: float) -> Mapping[str, TopicMetadata]:
    """Return the metadata of the topics that the user may describe, which `topic_ranges` needs. Raises ClickException."""
    from confluent_kafka import KafkaException

    # The result is not used. The counting that follows asks the controller for the user's permissions, and would wait
    # for a long timeout if the controller were down. This request detects that within the caller's timeout.
    result_of(admin.describe_cluster(request_timeout=timeout_s))
    try:
        return admin.list_topics(timeout=timeout_s).topics
    except KafkaException as error:
        raise failed(explain(error.args[0]), error.args[0]) from None


def topic_ranges(
    admin: AdminClient, metadata: Mapping[str, TopicMetadata], names: Iterable[str], timeout_s: float
) -> dict[Partition, range]:
    """Return the range of each partition of the named topics.

    If the range of any partition is unknown, its whole topic is omitted, because a sum over the other partitions would
    look like the topic's total.
    """
    partitions = _partitions_of_online_topics(metadata, names)
    starts = known_offsets(admin, partitions, "earliest", timeout_s=timeout_s)
    # Only partitions with a known start are queried, so a partition that has an end has both offsets.
    ends = known_offsets(admin, starts, "latest", timeout_s=timeout_s)
    return _ranges_of_complete_topics(partitions, starts, ends)


def _partitions_of_online_topics(
    metadata: Mapping[str, TopicMetadata], names: Iterable[str]
) -> list[Partition]:
    """Return the partitions of those topics that exist and have a leader for every partition."""
    online: list[Partition] = []
    for topic in names:
        partitions = metadata[topic].partitions if topic in metadata else {}
        if all(partition.leader >= 0 for partition in partitions.values()):
            online += [(topic, number) for number in partitions]
    return online


def _ranges_of_complete_topics(
    partitions: Iterable[Partition], starts: Mapping[Partition, int], ends: Mapping[Partition, int]
) -> dict[Partition, range]:
    incomplete_topics = {topic for topic, number in partitions if (topic, number) not in ends}
    return {
        (topic, number): range(starts[topic, number], end)
        for (topic, number), end in ends.items()
        if topic not in incomplete_topics
    }


def count_ranges(
    target: Target, admin: AdminClient, ranges: Mapping[Partition, range]
) -> dict[Partition, int]:
    """Return the number of records in each range.

    A range of at most `MAX_COUNTED_OFFSETS` offsets is read, so its count is exact if the user may read the topic. For
    a longer range, the result is its length, which is an upper limit.
    """
    counts = {partition: len(offsets) for partition, offsets in ranges.items()}
    small_partitions = [partition for partition, count in counts.items() if count <= MAX_COUNTED_OFFSETS]
    starts = [(partition, ranges[partition].start) for partition in small_partitions]
    ends = {partition: ranges[partition].stop for partition in small_partitions}
    # The records in a range are the lag that a consumer at the start of the range would have.
    for (partition, _), record_count in lags(target, admin, starts, ends).items():
        counts[partition] = record_count
    return counts


def tier_offsets(admin: ProtocolAdmin, leaders: Mapping[Partition, int]) -> dict[Partition, TierOffsets]:
    """Return the tiers of each partition. The result is empty for brokers before Kafka 3.9, which cannot report them."""
    if not admin.supports(ApiKey.LIST_OFFSETS, _TIER_QUERIES_VERSION):
        return {}
    volume_starts = _list_special_offsets(admin, leaders, _EARLIEST_LOCAL)
    last_uploaded = _list_special_offsets(admin, leaders, _LATEST_TIERED)
    bucket_ends = {partition: offset + 1 for partition, offset in last_uploaded.items()}
    return {
        partition: TierOffsets(volume_starts.get(partition), bucket_ends.get(partition))
        for partition in leaders
    }


def _list_special_offsets(
    admin: ProtocolAdmin, leaders: Mapping[Partition, int], timestamp: int
) -> dict[Partition, int]:
    """Return each partition's offset for a special timestamp of ListOffsets, which librdkafka does not support.

    A partition is omitted if its leader reports an error or has no such offset, as when nothing is uploaded yet.
    """
    from strandline_client.kafka.requests.offsets import ListedOffset, list_offsets_at  # It loads asyncio.

    offsets: dict[Partition, int] = {}
    for broker in set(leaders.values()):
        keys = [partition for partition, leader in leaders.items() if leader == broker]
        results = admin.call(partial(list_offsets_at, broker=broker, keys=keys, which=timestamp), broker)
        offsets |= {key: result.offset for key, result in results.items() if isinstance(result, ListedOffset)}
    return offsets


def describe_settings(admin: AdminClient, topic: str) -> list[Setting] | None:
    """Return a topic's settings, sorted by name, or None if the user lacks the permission DescribeConfigs."""
    return dict(read_settings(admin, [topic])).get(topic)


def describe_values(admin: AdminClient, names: Collection[str]) -> dict[str, dict[str, str | None]]:
    """Return the value of each setting by topic, for the topics on which the user has DescribeConfigs."""
    return {
        topic: {setting.name: setting.value for setting in settings}
        for topic, settings in read_settings(admin, names)
    }


def mirrored_topics(admin: AdminClient, names: Collection[str]) -> set[str]:
    """Return those of the topics that are copies of a topic in another cluster, which the setting `mirror.source` shows.

    A topic whose settings cannot be read, as without the permission DescribeConfigs, is treated as not mirrored.
    """
    mirrored = set()
    with contextlib.suppress(click.ClickException):
        for topic, settings in read_settings(admin, names):
            if any(setting.name == MIRROR_SOURCE and setting.value for setting in settings):
                mirrored.add(topic)
    return mirrored


def read_settings(admin: AdminClient, names: Collection[str]) -> Iterator[tuple[str, list[Setting]]]:
    """Yield the name and the settings of each topic on which the user has DescribeConfigs. Raises ClickException."""
    from confluent_kafka.admin import ConfigResource  # type: ignore[attr-defined]

    permitted = permitted_topics(admin, names, "DESCRIBE_CONFIGS")
    resources = [ConfigResource(ConfigResource.Type.TOPIC, name) for name in permitted]
    futures = admin.describe_configs(resources, request_timeout=TIMEOUT_S) if resources else {}
    for resource, future in futures.items():
        entries = sorted(result_of(future).items())
        yield resource.name, [Setting(name, entry.value, bool(entry.is_default)) for name, entry in entries]
