"""Encodes and decodes the facts that explain a group's lag, which brokers return as entries of DescribeConfigs.

| entry | value |
|---|---|
| `strandline.activity` | empty; it confirms that the broker reports activity |
| `strandline.activity.coordinator` | empty; present if the broker coordinates the group |
| `strandline.activity.partition.TOPIC-PARTITION` | a `PartitionActivity` |
| `strandline.activity.rebalance.NUMBER` | a `Trigger`; these entries are ordered from the oldest to the newest |
| `strandline.activity.locks.TOPIC-PARTITION` | the `ExpiredLocks` that this broker has seen as the partition's leader |

Each value is a JSON array of the type's fields. Later versions may append fields and add entries.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from strandline_broker.group.progress import PartitionActivity
from strandline_broker.group.rebalances import Trigger
from strandline_broker.share.failures import ExpiredLocks
from strandline_cluster.group_config import ACTIVITY_KEY


@dataclass(slots=True)
class ActivityReport:
    """What one broker knows about a group. Only the coordinator has `partitions` and `triggers`."""

    is_coordinator: bool = False
    partitions: dict[tuple[str, int], PartitionActivity] = field(default_factory=dict)
    triggers: list[Trigger] = field(default_factory=list)
    locks: dict[tuple[str, int], ExpiredLocks] = field(default_factory=dict)


def encode_report(report: ActivityReport, may_describe: Callable[[str], bool]) -> dict[str, str]:
    """Return the entries of a report, without those of the topics for which `may_describe` is false."""
    entries = {ACTIVITY_KEY: ""}
    if report.is_coordinator:
        entries[f"{ACTIVITY_KEY}.coordinator"] = ""
    for number, trigger in enumerate(report.triggers):
        entries[f"{ACTIVITY_KEY}.rebalance.{number}"] = json.dumps(trigger)
    for kind, by_partition in (("partition", report.partitions), ("locks", report.locks)):
        for (topic, index), value in by_partition.items():
            if may_describe(topic):
                entries[f"{ACTIVITY_KEY}.{kind}.{topic}-{index}"] = json.dumps(value)
    return entries


def decode_report(entries: Mapping[str, str]) -> ActivityReport | None:
    """Return the report in a response's entries, or None if the broker does not report activity."""
    if ACTIVITY_KEY not in entries:
        return None
    report = ActivityReport()
    for name, value in entries.items():
        kind, _, subject = name.removeprefix(f"{ACTIVITY_KEY}.").partition(".")
        topic, _, index = subject.rpartition("-")
        if kind == "coordinator":
            report.is_coordinator = True
        elif kind == "rebalance":
            report.triggers.append(Trigger(*_known_fields(value, Trigger._fields)))
        elif kind == "partition":
            report.partitions[topic, int(index)] = PartitionActivity(
                *_known_fields(value, PartitionActivity._fields)
            )
        elif kind == "locks":
            report.locks[topic, int(index)] = ExpiredLocks(*_known_fields(value, ExpiredLocks._fields))
    return report


def _known_fields(text: str, names: tuple[str, ...]) -> list[Any]:
    return list(json.loads(text)[: len(names)])
