"""`strandline tier`: works with the bucket of tiered storage, to which brokers upload their records.

`ls`, `verify`, `scrub` and `restore` read the bucket directly, so they work even if the cluster is lost. This module
defines them. `tier_restore` carries out the restore, and each other command has its own module.

A bucket can hold several clusters, each under its id. The commands mention the objects of docs/design/backup.md, and these:

    segment          a file of a partition's records
    manifest         the list of a partition's segments; a segment is *published* once a manifest names it
    claim            an empty object with which a new leader shows former leaders that their epochs are over
    topic manifest   a topic's partition count, replication factor and configuration
    snapshot         the committed group offsets of one partition of `__consumer_offsets`
    inventory        a broker's list of the objects that must exist
    tail             the records and offsets that a cluster has received since its restore point or its previous tail

docs/formats.md has their keys and contents.
"""

import asyncio
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import UUID

import click

from strandline_cli.commands import tier_flush, tier_restore
from strandline_cli.commands.restore_options import as_of_option, parse_recovery, recovery_options
from strandline_cli.commands.tier_as_of import describe_chain, history_findings, opened_as_of
from strandline_cli.commands.tier_bootstrap import bootstrap
from strandline_cli.commands.tier_bucket import bucket_options, encryption_options
from strandline_cli.commands.tier_drill import drill
from strandline_cli.commands.tier_inventory import cluster_findings
from strandline_cli.commands.tier_purge import purge
from strandline_cli.commands.words import Commands
from strandline_cli.output import (
    JSON,
    escape_json,
    format_table,
    output_option,
    plural,
    print_json,
    print_object,
)
from strandline_cli.store.bucket import BucketChoice, opened
from strandline_cli.store.summary import time_of
from strandline_cluster.validation.quantity import size

if TYPE_CHECKING:
    from contextlib import AbstractAsyncContextManager

    from strandline_tiered.reading.inspection import PartitionOverview, TopicOverview
    from strandline_tiered.reading.lineage import StoredCluster
    from strandline_tiered.reading.tail_check import ChainOverview
    from strandline_tiered.reading.verify import Finding, Totals

PARTITION_COLUMNS = (
    "PARTITION",
    "START",
    "END",
    "HIGH-WATERMARK",
    "SEGMENTS",
    "BYTES",
    "NEWEST",
    "WRITTEN",
    "MANIFEST",
    "LEADER-EPOCHS",
)

_cluster_option = click.option(
    "--cluster", "cluster_id", type=click.UUID, metavar="ID", help="Only this cluster."
)
_topic_option = click.option("--topic", metavar="NAME", help="Only this topic.")
_json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")


class _BucketContents(NamedTuple):
    """What `ls` shows."""

    topics: list[TopicOverview]
    clusters: list[StoredCluster]
    chains: dict[UUID, ChainOverview]
    """The tails of the clusters that take tails, by cluster id."""


@click.group(cls=Commands)
def tier() -> None:
    """Flush a cluster to the tiered storage bucket, inspect the bucket, or restore a lost cluster from it."""


tier.add_command(drill)
tier.add_command(tier_flush.flush)
tier.add_command(bootstrap)
tier.add_command(purge)


@tier.command("ls")
@bucket_options
@_cluster_option
@_topic_option
@as_of_option
@output_option
@_json_option
def list_bucket(
    choice: BucketChoice,
    cluster_id: UUID | None,
    topic: str | None,
    as_of_ms: int | None,
    output: str,
    as_json: bool,
) -> None:
    """List the clusters, topics and partitions in the bucket, with their offsets, sizes and times.

    If a cluster stores tails, its heading shows the time up to which they reach, unless you pass --topic. The
    partitions' offsets do not include the tails.
    """
    from strandline_backup.restore.source import describe
    from strandline_tiered.reading.cluster_catalog import read_stored_cluster
    from strandline_tiered.reading.inspection import read_overview
    from strandline_tiered.reading.tail_check import check_tails

    async def read() -> _BucketContents:
        async with opened_as_of(choice, as_of_ms, cluster_id) as view:
            store = view.store
            topics = await read_overview(store, cluster_id=cluster_id, topic=topic)
            cluster_ids = sorted({overview.keys.cluster_id for overview in topics})
            clusters = [await read_stored_cluster(store, stored_id) for stored_id in cluster_ids]
            if topic is not None:
                return _BucketContents(topics, clusters, {})  # Tails belong to the whole cluster.
            chains = [await check_tails(store, stored_id) for stored_id in cluster_ids]
            return _BucketContents(topics, clusters, {chain.cluster_id: chain for chain in chains if chain})

    topics, clusters, chains = asyncio.run(read())
    # Several clusters can have a topic of the same name, which `-o name` prints only once.
    names = dict.fromkeys(f"topic/{overview.keys.topic}" for overview in topics)
    if print_object(JSON if as_json else output, overview_object(topics, chains), names):
        return
    # A cluster keeps one tombstone for every topic that it has ever purged.
    shown = [overview for overview in topics if topic is not None or not overview.is_swept]
    for line in overview_lines(shown, chains):
        click.echo(line)
    if len(shown) < len(topics):
        click.echo(
            f"\nnot shown: {plural(len(topics) - len(shown), 'purged topic')}; -o name lists all topics"
        )
    if len(clusters) > 1:
        click.echo(
            "\nclusters in this bucket:\n" + "\n".join(f"  {describe(cluster)}" for cluster in clusters)
        )
    if not topics:
        click.echo("the bucket contains no Strandline data", err=True)


@tier.command()
@bucket_options
@_cluster_option
@_topic_option
@as_of_option
@click.option("--deep", is_flag=True, help="Read every segment and tail; check every block and every batch.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON lines: the findings, then the totals.")
def verify(
    choice: BucketChoice,
    cluster_id: UUID | None,
    topic: str | None,
    as_of_ms: int | None,
    deep: bool,
    as_json: bool,
) -> None:
    """Check that the bucket has all its objects, and that they are intact. Exits with 1 if any is damaged.

    Every partition manifest, page, topic manifest, snapshot of group offsets and restore point is read. Unless you
    pass --deep, only the size and footer of segments are checked, and only the sizes of the objects of tails.
    Unreferenced objects are listed but are not damage, because leaders upload segments before publishing them.
    It is safe to run this while brokers are running. If they replace the restore point or the tails during every
    attempt to check them, the command reports them as UNCONFIRMED, and also exits with 1.

    An object that a broker's inventory names must exist, and a running cluster's restore point must not be overdue.
    With --as-of, each cluster must also have a restore point and a cluster record of that time.
    """
    from strandline_broker.tiering.batch_check import BatchCheck
    from strandline_tiered.reading.verify import Verifier

    def report(finding: Finding) -> None:
        if as_json:
            _print_json_line(finding._asdict())
        else:
            click.echo(f"{_label_of(finding)} {finding.key}: {finding.meaning}")

    async def run() -> Totals:
        async with opened_as_of(choice, as_of_ms, cluster_id) as view:
            verifier = Verifier(view.store, report, log_check=BatchCheck if deep else None)
            # The verifier checks the objects that the bucket lists. These two checks find what is missing from that
            # listing. Their findings go through the verifier, so that they are printed and counted like its own.
            async for finding in history_findings(view, topic):
                verifier.record(finding)
            async for finding in cluster_findings(view, cluster_id, topic):
                verifier.record(finding)
            return await verifier.run(cluster_id=cluster_id, topic=topic)

    totals = asyncio.run(run())
    if as_json:
        from dataclasses import asdict

        _print_json_line(asdict(totals))
    else:
        for chain in totals.chains:
            click.echo(f"cluster {chain.cluster_id} has {describe_chain(chain)}")
        click.echo(
            f"{plural(totals.topics, 'topic')}, {plural(totals.partitions, 'partition')}: "
            f"{plural(totals.manifests, 'partition manifest')}, {plural(totals.pages, 'page')}, "
            f"{plural(totals.segments, 'segment')}, {plural(totals.offsets, 'snapshot')} of group offsets; "
            f"{plural(totals.unreferenced, 'object')} that "
            f"no partition manifest names; {totals.damaged} damaged"
            + (f", {totals.unconfirmed} unconfirmed" if totals.unconfirmed else "")
        )
    sys.exit(1 if totals.damaged or totals.unconfirmed else 0)


def _label_of(finding: Finding) -> str:
    if not finding.is_confirmed:
        return "UNCONFIRMED"
    return "DAMAGE" if finding.is_damage else "note"


@tier.command()
@bucket_options
@_cluster_option
@_topic_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
def scrub(choice: BucketChoice, cluster_id: UUID | None, topic: str | None, as_json: bool) -> None:
    """Report the objects that no partition manifest needs, without deleting them.

    Only a partition's leader can distinguish garbage from objects that are about to be published. It deletes garbage
    every tiering_scrub_interval_ms, after it has written a partition manifest and found no successor.
    """
    from strandline_tiered.reading.inspection import report_leftovers

    async def run() -> tuple[int, int]:
        async with opened(choice) as store:
            return await report_leftovers(
                store,
                _print_json_line if as_json else _print_leftover,
                cluster_id=cluster_id,
                topic=topic,
            )

    count, total_bytes = asyncio.run(run())
    if not as_json:
        click.echo(
            f"{plural(count, 'object')}, {size(total_bytes)}, that no partition manifest needs; nothing was deleted, "
            "because the leaders delete them"
        )


@tier.command()
@bucket_options
@encryption_options
@click.option(
    "--from",
    "source",
    type=click.UUID,
    metavar="ID",
    required=True,
    help="Id of the lost cluster, as `strandline tier ls` shows it. Its objects are never modified.",
)
@click.option(
    "--namespace", metavar="NAME", help="Restore into Kubernetes, into this namespace, instead of --data-dir."
)
@click.option("--cluster-name", metavar="NAME", help="Restore into Kubernetes, for the Cluster of this name.")
@click.option(
    "--topic",
    "topics",
    multiple=True,
    metavar="NAME",
    help="Only this topic (NAME, or NAME-ID), even if it was deleted; may be repeated.",
)
@click.option(
    "--leave-out", "left_out", multiple=True, metavar="NAME", help="Exclude this topic; may be repeated."
)
@click.option("--include-deleted", is_flag=True, help="Also restore deleted topics that are not purged yet.")
@click.option(
    "--brokers",
    type=click.IntRange(1, 10_000),
    help="Size of the new cluster, which also caps replication factors. Default: the Cluster's size, or at least 3.",
)
@recovery_options
@click.option("--deep", is_flag=True, help="Read every copy back; check every block and every batch.")
@click.option("--dry-run", is_flag=True, help="Show what would be restored; write nothing.")
@_json_option
def restore(
    choice: BucketChoice,
    source: UUID,
    namespace: str | None,
    cluster_name: str | None,
    topics: tuple[str, ...],
    left_out: tuple[str, ...],
    include_deleted: bool,
    brokers: int | None,
    as_of_ms: int | None,
    recovery_target: str,
    point_time: str | None,
    allow_gaps: bool,
    deep: bool,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Rebuild a lost cluster from its bucket: topics, configurations, records, committed offsets.

    Stop the old cluster first. The new cluster must be empty and never started. It gets a new id, and objects are copied
    to that prefix, on the server if possible. If the restore is interrupted, run it again to resume. Then start the
    cluster with the same bucket. Each partition continues after its last restored record.

    With --as-of and --topic, the old cluster may keep running. A data directory then holds a temporary cluster,
    which never replaces the old one and applies no retention.
    """
    from strandline_backup.restore.plan import Choice

    is_for_kubernetes = namespace is not None or cluster_name is not None
    # The default bucket is that of the data directory, which a restore into Kubernetes does not have.
    if is_for_kubernetes and (cluster_name is None or choice.bucket is None):
        raise click.UsageError("Kubernetes needs --cluster-name and --bucket")
    target, selected_time = parse_recovery(recovery_target, point_time)
    options = tier_restore.RestoreOptions(
        source=source,
        choice=Choice(frozenset(topics), frozenset(left_out), include_deleted),
        brokers=brokers,
        dry_run=dry_run,
        deep=deep,
        target=target,
        allows_gaps=allow_gaps,
        as_of_ms=as_of_ms,
        point_time=selected_time,
    )

    def open_destination() -> AbstractAsyncContextManager[tier_restore.Destination]:
        if cluster_name is not None:
            return tier_restore.in_kubernetes(namespace, cluster_name)
        return tier_restore.in_directory(choice.data_dir, dry_run=dry_run)

    headline, report = asyncio.run(tier_restore.restore(choice, open_destination, options))
    if as_json:
        print_json(report.to_object())
    else:
        click.echo("\n".join((headline, *report.lines())))


def _print_leftover(leftover: dict[str, Any]) -> None:
    """Print an object that no partition manifest needs.

    Its field "waitsFor" says what must happen before the leader may delete it. It is empty if the next scrub may do so.
    """
    state = (
        f"waits for {leftover['waitsFor']}" if leftover["waitsFor"] else "for the next scrub of its leader"
    )
    click.echo(f"{leftover['key']} ({leftover['size']} bytes): {state}")


def _print_json_line(value: Any) -> None:
    import orjson

    click.echo(escape_json(orjson.dumps(value).decode()))


# -- output of `ls` -----------------------------------------------------------------------------------------------------


def overview_lines(topics: Sequence[TopicOverview], chains: Mapping[UUID, ChainOverview]) -> Iterator[str]:
    """Yield the text listing of a bucket, grouped by cluster."""
    cluster = None
    for topic in topics:
        if topic.keys.cluster_id != cluster:
            cluster = topic.keys.cluster_id
            yield f"cluster {cluster}"
            if cluster in chains:
                yield from _chain_lines(chains[cluster])
        yield ""
        yield f"topic {topic.keys.topic} ({topic.keys.topic_id}): {_topic_state(topic)}"
        # An entry with `offsets` is a snapshot of group offsets, not a partition's log.
        rows = [_partition_row(partition) for partition in topic.partitions if not partition.offsets]
        if rows:
            yield format_table(PARTITION_COLUMNS, rows)
        snapshot_numbers = [str(partition.partition) for partition in topic.partitions if partition.offsets]
        if snapshot_numbers:
            yield f"group offsets of partitions {', '.join(snapshot_numbers)}"
        for partition in topic.partitions:
            if partition.problem:
                yield f"partition {partition.partition}: {partition.manifest} cannot be read: {partition.problem}"


def _chain_lines(chain: ChainOverview) -> Iterator[str]:
    yield describe_chain(chain)
    if chain.problem:
        yield f"later tails cannot be used: {chain.problem}"
    if not chain.is_confirmed:
        yield "later tails could not be checked, because the cluster kept changing them"


def _topic_state(topic: TopicOverview) -> str:
    """Summarize a topic's newest manifest."""
    if topic.problem:
        return f"its topic manifest cannot be read: {topic.problem}"
    manifest = topic.manifest
    if manifest is None:
        return "no topic manifest in the bucket yet"
    if topic.is_swept:
        return "purged"
    state = f"{plural(manifest.partitions, 'partition')}, {plural(manifest.replicas, 'replica')}"
    if manifest.deleted_at_ms is not None:
        return f"deleted at {time_of(manifest.deleted_at_ms)}"
    return f"{state}, settings stored at {time_of(manifest.written_at_ms)}"


def _partition_row(partition: PartitionOverview) -> tuple[str, ...]:
    """Return a partition's cells for `PARTITION_COLUMNS`."""
    if not partition.manifest:
        # Without a manifest, only the first and the last column are known.
        unknown_cells = ["-"] * (len(PARTITION_COLUMNS) - 2)
        return (str(partition.partition), *unknown_cells, _claimed_epochs(partition))
    return (
        str(partition.partition),
        str(partition.start_offset),
        str(partition.end_offset),
        str(partition.high_watermark),
        str(partition.entries),
        size(partition.size),
        time_of(partition.max_timestamp),
        time_of(partition.written_at_ms),
        partition.manifest.removeprefix("manifests/").removesuffix(".manifest"),
        _claimed_epochs(partition),
    )


def _claimed_epochs(partition: PartitionOverview) -> str:
    """Return the leader epochs for which the partition has a claim, or "-" if it has none."""
    return ",".join(map(str, partition.claims)) or "-"


def overview_object(topics: Iterable[TopicOverview], chains: Mapping[UUID, ChainOverview]) -> dict[str, Any]:
    """Return the listing of a bucket for JSON and YAML output."""
    clusters: dict[UUID, list[dict[str, Any]]] = {}
    for topic in topics:
        clusters.setdefault(topic.keys.cluster_id, []).append(_topic_object(topic))
    return {
        "clusters": [
            {
                "clusterId": str(cluster_id),
                "topics": topic_objects,
                "tails": _chain_object(chains.get(cluster_id)),
            }
            for cluster_id, topic_objects in sorted(clusters.items())
        ]
    }


def _chain_object(chain: ChainOverview | None) -> dict[str, Any] | None:
    if chain is None:
        return None
    return {
        "pointAtMs": chain.point_at_ms,
        "restorableAtMs": chain.restorable_at_ms,
        "count": chain.tails,
        "bytes": chain.size,
        "problem": chain.problem,
        "confirmed": chain.is_confirmed,
    }


def _topic_object(topic: TopicOverview) -> dict[str, Any]:
    return {
        "topic": topic.keys.topic,
        "topicId": str(topic.keys.topic_id),
        "problem": topic.problem,
        "manifest": _manifest_object(topic),
        "partitions": [_partition_object(partition) for partition in topic.partitions],
    }


def _manifest_object(topic: TopicOverview) -> dict[str, Any] | None:
    manifest = topic.manifest
    if manifest is None:
        return None
    return {
        "name": str(manifest.name),
        "partitions": manifest.partitions,
        "replicas": manifest.replicas,
        "config": dict(manifest.config),
        "deletedAtMs": manifest.deleted_at_ms,
        "writtenAtMs": manifest.written_at_ms,
    }


def _partition_object(partition: PartitionOverview) -> dict[str, Any]:
    return {
        "partition": partition.partition,
        "manifest": partition.manifest or None,
        "startOffset": partition.start_offset,
        "endOffset": partition.end_offset,
        "highWatermark": partition.high_watermark,
        "segments": partition.entries,
        "logBytes": partition.size,
        "objectBytes": partition.object_bytes,
        "objects": partition.objects,
        "listedBytes": partition.listed_bytes,
        "maxTimestamp": partition.max_timestamp,
        "writtenAtMs": partition.written_at_ms,
        "claims": list(partition.claims),
        "offsetsSnapshot": partition.offsets or None,
        "problem": partition.problem,
    }
