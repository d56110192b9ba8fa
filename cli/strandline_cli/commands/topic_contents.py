"""Prints the first part of `strandline describe TOPIC`: offsets, record counts, tiers, open transactions and consumers.

`client.admin.topic_contents` reads these *contents*. The callers add each partition's replicas, which come from the cluster
store or from Kafka's metadata.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import click

from strandline_cli.client.admin.groups import SHARE
from strandline_cli.client.admin.topic_contents import ConsumingGroup, PartitionContents, TopicContents
from strandline_cli.commands.lag_table import print_with_losses
from strandline_cli.output import plural, print_table, printable
from strandline_cli.text import duration
from strandline_cluster.validation.quantity import size

Json = dict[str, Any]
COLUMNS: Final = ("FIRST", "END", "RECORDS", "IN-BUCKET", "ON-VOLUME")


class PartitionTable(NamedTuple):
    """A table with a row for each partition."""

    columns: Sequence[str]
    rows: Mapping[int, Sequence[object]]
    """The cells by partition number."""


def to_json(partition_documents: Iterable[Json], contents: TopicContents) -> Json:
    """Return a topic's fields `partitions`, `retention` and `consumers`, without the parts that were not read."""
    partitions = []
    for document in partition_documents:
        partition = contents.partitions.get(document["partition"])
        partitions.append(document if partition is None else document | _partition_json(partition))
    fields: Json = {"partitions": partitions}
    if contents.retention_settings is not None:
        fields["retention"] = contents.retention_settings
    if contents.consumers is not None:
        fields["consumers"] = [_consumer_json(consumer) for consumer in contents.consumers]
    return fields


def _partition_json(partition: PartitionContents) -> Json:
    return {
        "first": partition.start,
        "end": partition.end,
        "stable": partition.last_stable,
        "records": partition.record_count,
        "volumeStart": partition.tiers.volume_start,
        "bucketEnd": partition.tiers.bucket_end,
    }


def _consumer_json(consumer: ConsumingGroup) -> Json:
    return {
        "group": consumer.group.name,
        "state": consumer.group.state,
        "members": consumer.member_count,
        "lag": consumer.progress.lag,
        "lost": consumer.progress.lost,
        "skipped": consumer.progress.skipped,
        "type": consumer.group.type,
    }


def cells(partition: PartitionContents) -> tuple[object, ...]:
    """Return a partition's values for `COLUMNS`."""
    in_bucket = _offset_range(partition.start, partition.tiers.bucket_end)
    on_volume = _offset_range(partition.tiers.volume_start, partition.end)
    return partition.start, partition.end, partition.record_count, in_bucket, on_volume


def _offset_range(start: int | None, end: int | None) -> str | None:
    """Return a range such as `0-41`, or None if it is unknown or empty. `end` is exclusive."""
    if start is None or end is None or end <= start:
        return None
    return f"{start}-{end - 1}"


def describe_retention(settings: Mapping[str, str]) -> str:
    """Describe how long a topic with these settings keeps its records."""
    policies = settings.get("cleanup.policy", "delete").split(",")
    total = _describe_limits(settings, "retention") if "delete" in policies else ""
    if "compact" in policies:
        return f"the latest record of each key, for {total}" if total else "the latest record of each key"
    local = _describe_limits(settings, "local.retention")
    description = total or "unlimited"
    if local:
        description += f"; uploaded records stay on the volumes for {local}"
    return description


def _describe_limits(settings: Mapping[str, str], prefix: str) -> str:
    """Describe a pair of limits by age and size. A negative value sets no limit of its own."""
    age_ms = int(settings.get(f"{prefix}.ms", -1))
    size_bytes = int(settings.get(f"{prefix}.bytes", -1))
    limits = []
    if age_ms >= 0:
        limits.append(duration(age_ms))
    if size_bytes >= 0:
        limits.append(f"up to {size(size_bytes)} per partition")
    return " or ".join(limits)


def print_contents(name: str, contents: TopicContents, table: PartitionTable) -> None:
    """Print a topic's headline, its table of partitions, its open transactions, its retention and its consumers."""
    partitions = {number: contents.partitions.get(number, PartitionContents()) for number in table.rows}
    counts = [partition.record_count for partition in partitions.values()]
    records = "" if None in counts else f", {plural(sum(filter(None, counts)), 'record')}"
    click.echo(f"topic {printable(name)}: {plural(len(partitions), 'partition')}{records}")
    print_table(table.columns, table.rows.values())
    for number, partition in partitions.items():
        if partition.last_stable is not None and partition.last_stable < (partition.end or 0):
            click.echo(
                f"partition {number} has an open transaction from offset {partition.last_stable}; "
                f"see: strandline transactions --topic {printable(name)}"
            )
    if contents.retention_settings is not None:
        click.echo(f"retention: {describe_retention(contents.retention_settings)}")
    if contents.consumers is not None:
        click.echo()
        _print_consumers(contents.consumers)
    click.echo()


def _print_consumers(consumers: Sequence[ConsumingGroup]) -> None:
    if not consumers:
        click.echo("no consumer groups")
        return
    columns = ["GROUP", "STATE", "MEMBERS", "LAG"]
    if any(consumer.group.type == SHARE for consumer in consumers):
        columns.append("TYPE")
    rows = []
    for consumer in consumers:
        group = consumer.group
        row = (group.name, group.state, consumer.member_count, consumer.progress.lag, group.type)
        rows.append(row[: len(columns)])
    progress = [consumer.progress for consumer in consumers]
    print_with_losses(
        columns, rows, [topic.lost for topic in progress], [topic.skipped for topic in progress]
    )
