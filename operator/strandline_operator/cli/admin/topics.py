"""Queries a topic's partitions, offsets, record counts and settings."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from strandline_operator.cli.client import TIMEOUT_S, Target, find_topic, permitted_topics, result_of
from strandline_operator.cli.counting import lags
from strandline_operator.cli.positions import list_offsets

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

MAX_COUNTED_OFFSETS: Final = 2_000
"""Records are counted by reading them only in ranges up to this length."""


@dataclass(frozen=True, slots=True)
class PartitionInfo:
    """A partition's replicas and offsets. The offsets are None while the partition has no leader."""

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
    found = sorted(find_topic(admin, topic).partitions, key=lambda one: one.id)
    leaders = {one.id: one.leader.id for one in found if one.leader and one.leader.id >= 0}
    # ListOffsets for a partition without a leader would wait until it times out.
    online = [(topic, number) for number in leaders]
    starts, ends = list_offsets(admin, online, "earliest"), list_offsets(admin, online, "latest")
    return [
        PartitionInfo(
            one.id,
            leaders.get(one.id),
            [node.id for node in one.replicas],
            [node.id for node in one.isr],
            starts.get((topic, one.id)),
            ends.get((topic, one.id)),
        )
        for one in found
    ]


def count_records(
    target: Target, admin: AdminClient, topic: str, partitions: Iterable[PartitionInfo]
) -> dict[int, int]:
    """Return the number of records in each partition that has a leader.

    The count of a small partition is exact if the user may read it. Any other count is the number of offsets, which is an
    upper limit because it includes transaction markers and compacted records.
    """
    ranges = {
        one.partition: range(one.start, one.end)
        for one in partitions
        if one.start is not None and one.end is not None
    }
    small = {number: offsets for number, offsets in ranges.items() if len(offsets) <= MAX_COUNTED_OFFSETS}
    counted = lags(
        target,
        admin,
        [((topic, number), offsets.start) for number, offsets in small.items()],
        {(topic, number): offsets.stop for number, offsets in small.items()},
    )
    return {
        number: counted.get(((topic, number), offsets.start), len(offsets))
        for number, offsets in ranges.items()
    }


def describe_settings(admin: AdminClient, topic: str) -> list[Setting] | None:
    """Return a topic's settings by name, or None if the user lacks the permission DescribeConfigs."""
    from confluent_kafka.admin import ConfigResource  # type: ignore[attr-defined]

    if not permitted_topics(admin, [topic], "DESCRIBE_CONFIGS"):
        return None
    resource = ConfigResource(ConfigResource.Type.TOPIC, topic)
    entries = result_of(admin.describe_configs([resource], request_timeout=TIMEOUT_S)[resource])
    return [Setting(name, entry.value, bool(entry.is_default)) for name, entry in sorted(entries.items())]
