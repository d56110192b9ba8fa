"""Finds how many records were deleted before a group read them.

Strandline's brokers keep these counts, and report them through DescribeConfigs. With other brokers, a loss is visible only
while the group's offset is below the log start. Otherwise the count is unknown.
"""

from __future__ import annotations

import contextlib
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import click

from strandline_broker.wire.apis import ApiKey
from strandline_cli.client.admin.groups import SHARE, Group, PartitionLag
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.positions import Partition, known_offsets
from strandline_cluster.group_config import LOST_KEY, SHARE_LOST_KEY

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

_GROUP_RESOURCE: Final = 32
_GROUPS_PER_REQUEST: Final = 500
_TIMEOUT_S: Final = 8.0
Counts = Mapping[Partition, int | None]
"""Lost records by partition. None means unknown, and a partition without a loss is omitted."""


def with_losses(
    admin: AdminClient,
    protocol: ProtocolAdmin,
    groups: Mapping[str, Group],
    progress: Mapping[str, list[PartitionLag]],
) -> dict[str, list[PartitionLag]]:
    """Return each group's progress with the field `lost` filled in."""
    reading = [groups[name] for name, rows in progress.items() if rows]
    complete = _coordinator_counts(protocol, [group for group in reading if group.type != SHARE])
    passed = _share_counts(protocol, [group.name for group in reading if group.type == SHARE])
    uncounted = [row for name, rows in progress.items() if name not in complete for row in rows]
    starts = known_offsets(
        admin, {(row.topic, row.partition) for row in uncounted if row.end is not None}, "earliest"
    )

    def count(name: str, row: PartitionLag) -> int | None:
        partition = row.topic, row.partition
        if name in complete:
            return complete[name].get(partition, 0)
        if partition not in starts or row.lag is None:
            return None
        overtaken = 0 if row.committed is None else max(0, starts[partition] - row.committed)
        if name in passed:
            return passed[name][partition] + overtaken
        return overtaken or None

    return {name: [replace(row, lost=count(name, row)) for row in rows] for name, rows in progress.items()}


def total_lost(counts: Iterable[int | None]) -> int | None:
    """Return the sum of counts. An unknown count neither hides a known loss nor becomes zero."""
    counts = list(counts)
    return sum(filter(None, counts)) or (None if None in counts else 0)


def _coordinator_counts(protocol: ProtocolAdmin, groups: Iterable[Group]) -> dict[str, Counts]:
    by_coordinator: dict[int, list[str]] = defaultdict(list)
    for group in groups:
        if group.coordinator is not None:
            by_coordinator[group.coordinator].append(group.name)
    counts: dict[str, Counts] = {}
    for broker_id, names in by_coordinator.items():
        counts |= _request_counts(protocol, broker_id, names, LOST_KEY)
    return counts


def _share_counts(protocol: ProtocolAdmin, names: Sequence[str]) -> dict[str, Counter[Partition]]:
    """Sum what all brokers counted while they led a partition. A group is omitted unless every broker reports it."""
    totals: dict[str, Counter[Partition]] = {name: Counter() for name in names}
    for broker_id in protocol.broker_ids() if names else ():
        reported = _request_counts(protocol, broker_id, list(totals), SHARE_LOST_KEY)
        totals = {name: total for name, total in totals.items() if name in reported}
        for name, total in totals.items():
            total.update({partition: count for partition, count in reported[name].items() if count})
    return totals


def _request_counts(
    protocol: ProtocolAdmin, broker_id: int, names: Sequence[str], key: str
) -> dict[str, Counts]:
    """Return the counts of the groups that a broker reports. The counts of the other groups are unknown."""
    counts: dict[str, Counts] = {}
    with contextlib.suppress(click.ClickException):
        for start in range(0, len(names), _GROUPS_PER_REQUEST):
            resources = [
                {"resource_type": _GROUP_RESOURCE, "resource_name": name, "configuration_keys": [key]}
                for name in names[start : start + _GROUPS_PER_REQUEST]
            ]
            response = protocol.send_once(
                ApiKey.DESCRIBE_CONFIGS, {"resources": resources}, broker_id, _TIMEOUT_S
            )
            for result in response.results:
                values = {row.name: row.value for row in result.configs}
                if key in values:
                    counts[result.resource_name] = _parse_counts(values, f"{key}.")
    return counts


def _parse_counts(values: Mapping[str, str | None], prefix: str) -> Counts:
    counts = {}
    for name, value in values.items():
        if name.startswith(prefix):
            topic, _, number = name.removeprefix(prefix).rpartition("-")
            counts[topic, int(number)] = None if value is None else int(value)
    return counts
