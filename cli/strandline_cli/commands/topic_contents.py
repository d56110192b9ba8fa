"""Prints the first part of `strandline describe TOPIC`, which shows what a topic holds and who consumes it.

A topic's *contents* are what its running brokers report: the offsets of each partition, the retention settings and the
consuming groups. `client.admin.topic_contents` reads them. Any part can be unknown, and is then None.

With tiered storage, a partition's records are in two *tiers*, which can overlap. The bucket has the records that are
uploaded, and the brokers' *volumes* have the newest ones. A partition with 100 records might show:

    FIRST  END  RECORDS  IN-BUCKET  ON-VOLUME
    0      100  100      0-79       60-99

The caller builds the table from these columns and its own columns about replicas, because those come from the store for
a local cluster and from Kafka's metadata for a remote one.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import click

from strandline_cli.client.admin.groups import SHARE
from strandline_cli.client.admin.topic_contents import ConsumingGroup, PartitionContents, TopicContents
from strandline_cli.commands.client_table import print_topic_clients
from strandline_cli.commands.lag_table import print_with_losses
from strandline_cli.output import plural, print_table, printable
from strandline_cluster.validation.quantity import duration_in_words, size

Json = dict[str, Any]
COLUMNS: Final = ("FIRST", "END", "RECORDS", "IN-BUCKET", "ON-VOLUME")


class PartitionTable(NamedTuple):
    """A table with a row for each partition."""

    columns: Sequence[str]
    rows: Mapping[int, Sequence[object]]
    """The cells of each row, by partition number."""


def to_json(partition_documents: Iterable[Json], contents: TopicContents) -> Json:
    """Return the fields "partitions", "retention", "consumers" and "clients" of a topic's JSON document.

    `partition_documents` are the caller's descriptions of the partitions, each with its number under "partition". The
    offsets are added to a copy of each. Parts of `contents` that could not be read are left out.
    """
    partitions = []
    for document in partition_documents:
        partition = contents.partitions.get(document["partition"])
        partitions.append(document if partition is None else document | _partition_json(partition))
    fields: Json = {"partitions": partitions}
    if contents.retention_settings is not None:
        fields["retention"] = contents.retention_settings
    if contents.consumers is not None:
        fields["consumers"] = [_consumer_json(consumer) for consumer in contents.consumers]
    if contents.clients is not None:
        fields |= contents.clients.to_json()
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
    """Describe how long a topic with these settings keeps its records.

    For a topic that is not compacted, the text also says how long uploaded records stay on the volumes, if that is
    limited.
    """
    policies = settings.get("cleanup.policy", "delete").split(",")
    total_limits = _describe_limits(settings, "retention") if "delete" in policies else ""
    if "compact" in policies:
        return (
            f"the latest record of each key, for {total_limits}"
            if total_limits
            else "the latest record of each key"
        )
    local_limits = _describe_limits(settings, "local.retention")
    description = total_limits or "unlimited"
    if local_limits:
        description += f"; uploaded records stay on the volumes for {local_limits}"
    return description


def _describe_limits(settings: Mapping[str, str], prefix: str) -> str:
    """Describe the settings PREFIX.ms and PREFIX.bytes, which limit the age and the size of a partition's records.

    A negative or missing value sets no limit. The result is empty if neither setting does.
    """
    age_ms = int(settings.get(f"{prefix}.ms", -1))
    size_bytes = int(settings.get(f"{prefix}.bytes", -1))
    limits = []
    if age_ms >= 0:
        limits.append(duration_in_words(age_ms))
    if size_bytes >= 0:
        limits.append(f"up to {size(size_bytes)} per partition")
    return " or ".join(limits)


def print_contents(name: str, contents: TopicContents, table: PartitionTable) -> None:
    """Print a topic's headline, its table of partitions, its open transactions, its retention, consumers and clients."""
    partitions = {number: contents.partitions.get(number, PartitionContents()) for number in table.rows}
    counts = [partition.record_count for partition in partitions.values()]
    # The total is shown only if the count of every partition is known.
    records = "" if None in counts else f", {plural(sum(filter(None, counts)), 'record')}"
    click.echo(f"topic {printable(name)}: {plural(len(partitions), 'partition')}{records}")
    print_table(table.columns, table.rows.values())
    for number, partition in partitions.items():
        # The last stable offset stays at the start of the oldest open transaction, and otherwise equals the end.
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
    if contents.clients is not None:
        click.echo()
        print_topic_clients(name, contents.clients)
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
        rows.append(row[: len(columns)])  # This drops the type if the table has no such column.
    progress = [consumer.progress for consumer in consumers]
    print_with_losses(
        columns, rows, [topic.lost for topic in progress], [topic.skipped for topic in progress]
    )
