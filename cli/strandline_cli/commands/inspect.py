"""`strandline status`, `brokers` and `clusters`: kubectl's view of the embedded store.

With `--server`, they show what a Kafka client can see.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import click

from strandline_cli.client.admin.topic_contents import PartitionContents, TopicContents
from strandline_cli.client.connection import TIMEOUT_S, Target, cluster_options, names_argument, result_of
from strandline_cli.commands import topic_contents
from strandline_cli.commands.words import Commands
from strandline_cli.output import (
    WIDE,
    format_table,
    listed,
    output_option,
    print_object,
    printable,
    to_yaml,
)
from strandline_cli.store import summary
from strandline_cli.store.layout import CLUSTER_NAME, DEFAULT_DATA_DIR, DataDir, open_store
from strandline_cli.store.namespaces import namespaced_objects
from strandline_cluster.internal_topics import INTERNAL_TOPICS
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    KINDS,
    LEASE,
    MALFORMED,
    PARTITION_SET,
    REBALANCE,
    TOPIC,
    BrokerLease,
    Cluster,
    ClusterState,
    Object,
    PartitionSet,
    Rebalance,
)
from strandline_cluster.reasons import Reason
from strandline_cluster.sqlite_store import SqliteStore
from strandline_cluster.store import NotFound
from strandline_cluster.validation.quantity import parse_time_ms
from strandline_operator.controller.status.conditions import plural

Command = Callable[..., Any]
_MAX_REASSIGNMENTS = 20


def store_options(command: Command) -> Command:
    """Add the options of every command that reads the store."""
    command = click.option(
        "--data-dir", type=click.Path(path_type=Path), default=DEFAULT_DATA_DIR, show_default=True
    )(command)
    return output_option(command)


@click.command()
@output_option
@cluster_options
def status(output: str, target: Target) -> None:
    """Show the health of the cluster: brokers, partitions, and objects that are not ready."""
    if target.server:
        _show_remote_status(target, output)
        return
    data_dir = target.existing_data_dir

    async def show(store: SqliteStore) -> None:
        cluster = await _get(store, CLUSTER, await store.cluster_name(CLUSTER_NAME))
        topic_objects, _ = await store.list(TOPIC)
        slices = await read_slices(store)
        leases = summary.read_leases((await store.list(LEASE))[0])
        layout = DataDir(data_dir)
        running = layout.in_use()
        leads = summary.leads(slices)
        marks = summary.broker_marks(Cluster.from_object(cluster), await _state(store, cluster))
        brokers = [
            _broker_row(layout, lease, leads, supervised=running, mark=marks.get(lease.broker_id, ""))
            for lease in leases
        ]
        rebalances = [Rebalance.from_object(obj) for obj in (await store.list(REBALANCE))[0]]
        others = [kind for kind, info in KINDS.items() if info.declared and kind not in (CLUSTER, TOPIC)]
        # A Rebalance that is merely running has a line of its own.
        declared = [
            obj
            for kind in others
            for obj in (await store.list(kind))[0]
            if summary.condition(obj.get("status") or {}, "Ready").get("reason") != Reason.REBALANCING
        ]
        declared += await namespaced_objects(store)
        found = {
            "running": running,
            "cluster": cluster,
            "brokers": [
                dict(zip(map(str.lower, summary.BROKER_COLUMNS), row, strict=True)) for row in brokers
            ],
            "topics": len(topic_objects) + len(summary.declaring_tenants(slices)),
            "withoutTopicObject": summary.without_topic_object(
                slices, map(summary.topic_name, topic_objects)
            ),
            "deleted": sorted({s.topic_name for s in slices if s.deleting}),
            "rebalances": [
                summary.rebalance_line(rebalance, slices)
                for rebalance in rebalances
                if summary.is_active(rebalance)
            ],
            "reassignments": summary.reassignments(slices),
            "problems": summary.problems([cluster, *topic_objects, *declared]),
        }
        if not print_object(output, found, [f"cluster/{cluster['metadata']['name']}"]):
            _print_status(found, brokers, summary.partition_count(slices))

    with_store(data_dir, show)


def _show_remote_status(target: Target, output: str) -> None:
    """Show what a Kafka client can see of a cluster."""
    brokers = _remote_brokers(target)
    topics = target.metadata().topics.values()
    parts = [part for topic in topics for part in topic.partitions.values()]
    found: dict[str, Any] = {
        "brokers": [broker.object for broker in brokers],
        "topics": sum(topic.topic not in INTERNAL_TOPICS for topic in topics),
        "partitions": sum(len(topic.partitions) for topic in topics if topic.topic not in INTERNAL_TOPICS),
        "underReplicated": sum(len(part.isrs) < len(part.replicas) for part in parts),
        "offline": sum(part.leader < 0 for part in parts),
    }
    if print_object(output, found, [f"broker/{broker.row[0]}" for broker in brokers]):
        return
    click.echo(
        f"{target.server}: {plural(len(brokers), 'broker')}, {plural(found['topics'], 'topic')}, "
        f"{plural(found['partitions'], 'partition')}, "
        f"{found['underReplicated']} under-replicated, {found['offline']} offline"
    )
    click.echo(format_table(brokers[0].columns, [broker.row for broker in brokers]))


def _print_status(found: dict[str, Any], brokers: list[summary.Row], partitions: int) -> None:
    shown = found["cluster"].get("status") or {}
    ready = summary.condition(shown, "Ready").get("status", "Unknown")
    if not found["running"]:
        click.echo("the cluster is not running; this is its last state. Start it with: strandline dev")
    click.echo(
        f"cluster {found['cluster']['metadata']['name']}: ready {ready}, {plural(found['topics'], 'topic')}, "
        f"{plural(partitions, 'partition')}, "
        f"{shown.get('underReplicated', '?')} under-replicated, {shown.get('underMinIsr', '?')} under min.insync.replicas, "
        f"{shown.get('offline', '?')} offline, {shown.get('reassigning', '?')} being reassigned"
    )
    click.echo(format_table(summary.BROKER_COLUMNS, brokers))
    bucket = summary.bucket_line(shown)
    if bucket:
        click.echo(bucket)
    for tenant in shown.get("tenants") or ():
        click.echo(summary.tenant_line(tenant))
    if found["withoutTopicObject"]:
        click.echo(
            f"without a Topic object (re-apply one to manage it): {', '.join(found['withoutTopicObject'])}"
        )
    if found["deleted"]:
        click.echo(f"deleted, waiting for the end of the grace period: {', '.join(found['deleted'])}")
    for line in found["problems"]:
        click.echo(printable(line))
    for line in found["rebalances"]:
        click.echo(line)
    moving = found["reassignments"]
    for line in moving[:_MAX_REASSIGNMENTS]:
        click.echo(f"reassigning {line}")
    if len(moving) > _MAX_REASSIGNMENTS:
        click.echo(f"and {len(moving) - _MAX_REASSIGNMENTS} more (strandline status -o json shows all)")


def _broker_row(
    layout: DataDir, lease: BrokerLease, leads: Mapping[int, int], *, supervised: bool, mark: str
) -> summary.Row:
    process = layout.pid_file(lease.broker_id).exists() and not _has_expired(lease)
    led = leads.get(lease.broker_id, 0)
    return summary.broker_row(lease, led, supervised=supervised, process=process, mark=mark)


def _has_expired(lease: BrokerLease) -> bool:
    """Return whether a broker has stopped renewing its Lease. A local broker has the same clock as this command."""
    if not lease.renew_time:
        return False
    return time.time_ns() // 1_000_000 > parse_time_ms(lease.renew_time) + lease.lease_duration_ms


async def _state(store: SqliteStore, cluster: Object) -> ClusterState | None:
    states = [ClusterState.from_object(obj) for obj in (await store.list(CLUSTER_STATE))[0]]
    return next((state for state in states if state.cluster == cluster["metadata"]["name"]), None)


# -- brokers ----------------------------------------------------------------------------------------------------------


@click.group(cls=Commands, default="list")
def brokers() -> None:
    """List brokers, or describe them.

    Without a subcommand this lists brokers, with the options of `list`: strandline brokers -o wide.
    """


@brokers.command("list")
@names_argument("broker")
@output_option
@cluster_options
def list_brokers(names: Sequence[str], output: str, target: Target) -> None:
    """List all brokers, or those with these ids."""
    found = _find_brokers(names, target)
    shown = listed([broker.object for broker in found], one=len(names) == 1)
    if not print_object(output, shown, (f"broker/{broker.row[0]}" for broker in found)):
        columns = found[0].columns[: None if output == WIDE else found[0].narrow] if found else ()
        click.echo(format_table(columns, [broker.row[: len(columns)] for broker in found]))


@brokers.command("describe")
@names_argument("broker")
@output_option
@cluster_options
def describe_brokers(names: Sequence[str], output: str, target: Target) -> None:
    """Show the details of brokers."""
    found = _find_brokers(names, target)
    shown = listed([broker.object for broker in found], one=len(names) == 1)
    if print_object(output, shown, (f"broker/{broker.row[0]}" for broker in found)):
        return
    for broker in found:
        for column, value in zip(broker.columns, broker.row, strict=True):
            click.echo(f"{column.capitalize() + ':':14}{printable(value)}".rstrip())


class _Broker(NamedTuple):
    """One broker as an object and as a table row. The default table has the first `narrow` columns."""

    object: dict[str, Any]
    columns: summary.Row
    row: summary.Row
    narrow: int


def _find_brokers(names: Sequence[str], target: Target) -> list[_Broker]:
    """Return the brokers with these ids, or all brokers. Raises ClickException for an unknown id."""
    found = _remote_brokers(target) if target.server else _stored_brokers(target.existing_data_dir)
    numbers = [re.sub(r"^.*-(?=\d+$)", "", name) for name in names]
    known = {broker.row[0]: broker for broker in found}
    for number in numbers:
        if number not in known:
            raise click.ClickException(f"there is no broker {number}; list them with: strandline brokers")
    return [known[number] for number in dict.fromkeys(numbers)] if numbers else found


def _stored_brokers(data_dir: Path) -> list[_Broker]:
    found: list[_Broker] = []

    async def read(store: SqliteStore) -> None:
        leads = summary.leads(await read_slices(store))
        cluster = await _get(store, CLUSTER, await store.cluster_name(CLUSTER_NAME))
        marks = summary.broker_marks(Cluster.from_object(cluster), await _state(store, cluster))
        layout = DataDir(data_dir)
        columns = (*summary.BROKER_COLUMNS, "INCARNATION", "GENERATION", "RENEWED")
        for obj in (await store.list(LEASE))[0]:
            for lease in summary.read_leases([obj]):
                mark = marks.get(lease.broker_id, "")
                row = _broker_row(layout, lease, leads, supervised=layout.in_use(), mark=mark)
                more = (lease.incarnation or "(stopped)", str(lease.generation), str(lease.renew_time))
                found.append(_Broker(obj, columns, (*row, *more), len(row)))

    with_store(data_dir, read)
    return sorted(found, key=lambda broker: int(broker.row[0]))


def _remote_brokers(target: Target) -> list[_Broker]:
    admin = target.admin()
    cluster = result_of(admin.describe_cluster(request_timeout=TIMEOUT_S))
    leads: dict[int, int] = {}
    for topic in admin.list_topics(timeout=TIMEOUT_S).topics.values():
        for part in topic.partitions.values():
            leads[part.leader] = leads.get(part.leader, 0) + 1
    found = []
    for node in sorted(cluster.nodes, key=lambda node: int(node.id)):
        fields = {
            "broker": node.id,
            "address": f"{node.host}:{node.port}",
            "rack": node.rack,
            "leads": leads.get(node.id, 0),
            "controller": cluster.controller is not None and cluster.controller.id == node.id,
        }
        cells = {**fields, "rack": node.rack or "", "controller": str(fields["controller"]).lower()}
        row = tuple(map(str, cells.values()))
        found.append(_Broker(fields, tuple(map(str.upper, fields)), row, len(row) - 1))
    return found


# -- the cluster ------------------------------------------------------------------------------------------------------


@click.group(cls=Commands, default="status", elsewhere=("status",))
def clusters() -> None:
    """Show the cluster."""


@clusters.command("list")
@click.argument("names", nargs=-1, metavar="[NAME]...")
@store_options
def list_clusters(names: Sequence[str], output: str, data_dir: Path) -> None:
    """List the cluster of the data directory."""

    async def show(store: SqliteStore) -> None:
        name = names[0] if names else await store.cluster_name(CLUSTER_NAME)
        obj = await _get(store, CLUSTER, name)
        if not print_object(output, listed([obj], one=bool(names)), [f"cluster/{name}"]):
            now_ms = time.time_ns() // 1_000_000
            columns, *rows = summary.object_table(CLUSTER, [(name, obj)], now_ms, wide=output == WIDE)
            click.echo(format_table(columns, with_current_readiness(data_dir, columns, rows)))

    with_store(data_dir, show)


@clusters.command("describe")
@click.argument("name", required=False)
@store_options
def describe_cluster(name: str | None, output: str, data_dir: Path) -> None:
    """Show the details of the cluster."""

    async def show(store: SqliteStore) -> None:
        obj = await _get(store, CLUSTER, name or await store.cluster_name(CLUSTER_NAME))
        describe_objects([Description(obj)], output)

    with_store(data_dir, show)


@dataclass(frozen=True, slots=True)
class Description:
    """A stored object. A Topic that has partitions comes with their PartitionSets and with what its brokers report."""

    object: Object
    slices: Sequence[PartitionSet] = ()
    contents: TopicContents = field(default_factory=TopicContents)

    @property
    def resource_name(self) -> str:
        """The text that `-o name` prints."""
        kind = self.object["kind"]
        name = summary.topic_name(self.object) if kind == TOPIC else self.object["metadata"]["name"]
        return f"{kind.lower()}/{name}"

    def to_json(self) -> Object:
        """Return the document that `-o json` prints."""
        if not self.slices:
            return self.object
        return {
            **self.object,
            "partitionSets": [slice_.to_object() for slice_ in self.slices],
            **topic_contents.to_json(summary.partition_objects(self.slices), self.contents),
        }


def describe_objects(descriptions: Sequence[Description], output: str) -> None:
    """Print the details of objects."""
    items = [description.to_json() for description in descriptions]
    names = (description.resource_name for description in descriptions)
    if print_object(output, listed(items, one=len(items) == 1), names):
        return
    for index, description in enumerate(descriptions):
        slices = description.slices
        if index:
            click.echo()
        if slices:
            _print_partitions(slices, description.contents)
        _describe_object(description.object, slices, with_yaml=output == WIDE or not slices)


def _print_partitions(slices: Sequence[PartitionSet], contents: TopicContents) -> None:
    rows = {}
    # The state is free text, so its column stays last.
    for number, *replica_cells, state in summary.partition_rows(slices):
        partition = contents.partitions.get(int(number), PartitionContents())
        rows[int(number)] = (number, *replica_cells, *topic_contents.cells(partition), state)
    *stored_columns, state_column = summary.PARTITION_COLUMNS
    table = topic_contents.PartitionTable((*stored_columns, *topic_contents.COLUMNS, state_column), rows)
    topic_contents.print_contents(slices[0].topic_name, contents, table)


def _describe_object(obj: Object, slices: Sequence[PartitionSet], *, with_yaml: bool) -> None:
    head = {
        key: obj["metadata"][key] for key in ("name", "labels", "annotations") if obj["metadata"].get(key)
    }
    shown = {"kind": obj["kind"], "metadata": head, "spec": obj["spec"]}
    shown["status"] = {key: value for key, value in (obj.get("status") or {}).items() if key != "conditions"}
    if with_yaml:
        click.echo(to_yaml(shown))
    elif obj["spec"]:
        policy = obj["spec"].get("deletionPolicy", "Retain")
        click.echo(
            printable(
                f"Topic object {head['name']}, deletionPolicy {policy}; -o wide shows its spec and status"
            )
        )
    for entry in (obj.get("status") or {}).get("conditions") or ():
        line = f"{entry['type']}={entry['status']} {entry['reason']}: {entry['message']}"
        click.echo(printable(line.rstrip(": ")))
    if slices and not slices[0].config:
        click.echo("all settings have Kafka's defaults")
    elif slices:
        click.echo("configuration in effect (other settings have Kafka's defaults):")
        for key, value in sorted(slices[0].config.items()):
            click.echo(f"  {key}={printable(value)}")


# -- helpers --------------------------------------------------------------------------------------------------------


def with_current_readiness(
    data_dir: Path, columns: Sequence[str], rows: Sequence[summary.Row]
) -> list[summary.Row]:
    """Replace READY and REASON in a table if the cluster is stopped, because the stored status is then outdated."""
    if DataDir(data_dir).in_use():
        return list(rows)
    stopped = {"READY": "False", "REASON": "the cluster is not running"}
    return [
        tuple(
            # An earlier problem stays visible, because it will still apply after the next start.
            cell if column == "REASON" and cell else stopped.get(column, cell)
            for column, cell in zip(columns, row, strict=True)
        )
        if "READY" in columns
        else row
        for row in rows
    ]


def with_store(data_dir: Path, show: Callable[[SqliteStore], Coroutine[Any, Any, None]]) -> None:
    """Run a function with a cluster's store. Raises ClickException if there is no store."""

    async def run() -> None:
        async with open_store(data_dir) as store:
            await show(store)

    asyncio.run(run())


async def _get(store: SqliteStore, kind: str, name: str) -> Object:
    try:
        return await store.get(kind, name)
    except NotFound:
        advice = "; apply its manifest with: strandline apply -f FILE" if kind == CLUSTER else ""
        raise click.ClickException(f"there is no {kind} {name}{advice}") from None


async def read_slices(store: SqliteStore) -> list[PartitionSet]:
    """Read all PartitionSets. A malformed one is reported and skipped."""
    found = []
    for obj in (await store.list(PARTITION_SET))[0]:
        try:
            found.append(PartitionSet.from_object(obj))
        except MALFORMED as error:
            click.echo(f"PartitionSet {obj['metadata']['name']} cannot be read: {error!r}", err=True)
    return found
