"""The first part of `strandline describe TOPIC`: offsets, record counts, tiers, open transactions and consumers."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from strandline_cli.client.admin import topics
from strandline_cli.client.admin.all_groups import AllGroups
from strandline_cli.client.admin.groups import SHARE
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.connection import Target
from strandline_cli.client.positions import known_offsets
from strandline_cli.commands.lag_table import print_with_losses
from strandline_cli.output import plural, print_table, printable, warn
from strandline_cli.text import duration
from strandline_cluster.validation.quantity import size

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

Json = dict[str, Any]
MAX_TOPICS: Final = 20
"""A description of more topics omits their contents, which cost several requests per topic."""
COLUMNS: Final = ("FIRST", "END", "RECORDS", "IN-BUCKET", "ON-VOLUME")
_MAX_GROUPS: Final = 1_000
_RETENTION_SETTINGS: Final = (
    "cleanup.policy",
    "retention.ms",
    "retention.bytes",
    "local.retention.ms",
    "local.retention.bytes",
)


def add_contents(target: Target, admin: AdminClient, described: Mapping[str, Json]) -> None:
    """Add `consumers` and `retention` to each topic, and offsets and counts to its `partitions`. Raises ClickException."""
    if len(described) > MAX_TOPICS:
        warn(f"record counts, tiers and consumers are shown for up to {MAX_TOPICS} topics; name the topics")
        return
    with contextlib.closing(ProtocolAdmin(target)) as protocol:
        _add_partitions(target, admin, protocol, described)
        for name, consumers in _consumers(AllGroups(target, admin, protocol), list(described)).items():
            described[name]["consumers"] = consumers


def _add_partitions(
    target: Target, admin: AdminClient, protocol: ProtocolAdmin, described: Mapping[str, Json]
) -> None:
    online = {
        name: [row["partition"] for row in topic["partitions"] if row["leader"] not in (None, -1)]
        for name, topic in described.items()
    }
    topics.wait_for_partitions(admin, online)
    found = {name: topics.describe_partitions(admin, name) for name in described}
    leaders = {
        (name, partition.partition): partition.leader
        for name in found
        for partition in found[name]
        if partition.leader is not None
    }
    stable = known_offsets(admin, leaders, "latest", committed=True)
    try:
        tiers = topics.tier_offsets(protocol, leaders)
    except click.ClickException as error:
        warn(f"tiers are omitted: {error.message}")
        tiers = {}
    for name, partitions in found.items():
        counts = topics.count_records(target, admin, name, partitions)
        rows = {row["partition"]: row for row in described[name]["partitions"]}
        for partition in partitions:
            tier = tiers.get((name, partition.partition), topics.TierOffsets())
            rows.get(partition.partition, {}).update(
                first=partition.start,
                end=partition.end,
                stable=stable.get((name, partition.partition)),
                records=counts.get(partition.partition),
                volumeStart=tier.volume_start,
                bucketEnd=tier.bucket_end,
            )
        if settings := topics.describe_settings(admin, name):
            described[name]["retention"] = {
                setting.name: setting.value
                for setting in settings
                if setting.name in _RETENTION_SETTINGS and setting.value is not None
            }


def _consumers(groups: AllGroups, names: Sequence[str]) -> dict[str, list[Json]]:
    """Return the groups that have an offset or an assigned partition in each topic."""
    listed, errors = groups.list_consuming()
    if len(listed) > _MAX_GROUPS:
        errors.append(f"only the first {_MAX_GROUPS} groups were searched")
    for error in errors:
        warn(f"some consumers may be missing: {error}")
    known = groups.describe([listed[name] for name in sorted(listed)[:_MAX_GROUPS]], skip_failed=True)
    lags = groups.topic_progress(known, names)
    found: dict[str, list[Json]] = {name: [] for name in names}
    for group in sorted(known.keys() - lags.keys()):
        warn(f"some consumers may be missing: the offsets of group {group} cannot be read")
    for group in sorted(lags):
        for name in names:
            members = sum(
                any(topic == name for topic, _ in member.partitions) for member in known[group].members
            )
            if name in lags[group]:
                found[name].append(
                    {
                        "group": group,
                        "state": known[group].state,
                        "members": members,
                        "lag": lags[group][name].lag,
                        "lost": lags[group][name].lost,
                        "type": known[group].type,
                    }
                )
    return found


def cells(partition: Json) -> tuple[object, ...]:
    """Return a partition's values for `COLUMNS`."""
    first, end = partition.get("first"), partition.get("end")
    return (
        *(first, end, partition.get("records")),
        _offsets(first, partition.get("bucketEnd")),
        _offsets(partition.get("volumeStart"), end),
    )


def _offsets(start: int | None, end: int | None) -> str | None:
    return None if start is None or end is None or end <= start else f"{start}-{end - 1}"


def describe_retention(settings: Mapping[str, str]) -> str:
    """Describe how long a topic with these settings keeps its records."""
    policies = settings.get("cleanup.policy", "delete").split(",")
    total = _limits(settings, "retention") if "delete" in policies else ""
    if "compact" in policies:
        return f"the latest record of each key, for {total}" if total else "the latest record of each key"
    local = _limits(settings, "local.retention")
    return (total or "unlimited") + (f"; uploaded records stay on the volumes for {local}" if local else "")


def _limits(settings: Mapping[str, str], prefix: str) -> str:
    """Describe a pair of limits by age and size. A negative value sets no limit of its own."""
    age_ms, size_bytes = (int(settings.get(f"{prefix}.{unit}", -1)) for unit in ("ms", "bytes"))
    limits = []
    if age_ms >= 0:
        limits.append(duration(age_ms))
    if size_bytes >= 0:
        limits.append(f"up to {size(size_bytes)} per partition")
    return " or ".join(limits)


def print_contents(name: str, topic: Json, columns: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
    """Print a topic's headline, its table of partitions, its open transactions, its retention and its consumers."""
    counts = [partition.get("records") for partition in topic["partitions"]]
    records = "" if None in counts else f", {plural(sum(counts), 'record')}"
    click.echo(f"topic {printable(name)}: {plural(len(counts), 'partition')}{records}")
    print_table(columns, rows)
    for partition in topic["partitions"]:
        if partition.get("stable") is not None and partition["stable"] < (partition["end"] or 0):
            click.echo(
                f"partition {partition['partition']} has an open transaction from offset {partition['stable']}; "
                f"see: strandline transactions --topic {printable(name)}"
            )
    if "retention" in topic:
        click.echo(f"retention: {describe_retention(topic['retention'])}")
    if topic.get("consumers"):
        click.echo()
        has_share_group = any(consumer["type"] == SHARE for consumer in topic["consumers"])
        keys = ("group", "state", "members", "lag", *(["type"] if has_share_group else []))
        print_with_losses(
            [key.upper() for key in keys],
            [[consumer[key] for key in keys] for consumer in topic["consumers"]],
            [consumer["lost"] for consumer in topic["consumers"]],
        )
    elif "consumers" in topic:
        click.echo("\nno consumer groups")
    click.echo()
