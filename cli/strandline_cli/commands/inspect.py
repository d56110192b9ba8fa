"""`strandline status`, `brokers` and `clusters`: show the state of a cluster without changing it.

The commands have two sources of information:

- A *local* cluster is one that `strandline dev` runs in a data directory. Its *store* is an SQLite file with the
  objects that the Kubernetes API server would otherwise hold. The commands read that file, so they work even while the
  cluster is stopped. Only the brokers' load comes from their HTTP ports.
- A *remote* cluster is named with --server. `status` and `brokers` then show only what a Kafka client can see.

These kinds of objects in the store matter here:

    Cluster        the desired brokers and settings, and a status with the cluster's health
    ClusterState   the cluster's internal state, such as the brokers that are being removed
    Lease          one for each broker, which renews it while it runs and reports its addresses there
    Topic          the declaration of a topic
    PartitionSet   the leaders and replicas of a range of a topic's partitions; also called a slice of the topic
    Rebalance      a request to move replicas between brokers, and its progress

Other command modules use `with_store` and `read_slices` to read the store, and `describe_objects` to print its objects.
"""

import asyncio
import contextlib
import re
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import click

from strandline_cli.client.admin.headroom import read_headroom, read_local_headroom
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.admin.risks import read_risks
from strandline_cli.client.admin.topic_contents import PartitionContents, TopicContents
from strandline_cli.client.connection import Target
from strandline_cli.client.lookups import all_topics, read_brokers
from strandline_cli.client.name_arguments import names_argument
from strandline_cli.client.options import cluster_options
from strandline_cli.commands import topic_contents
from strandline_cli.commands.words import Commands
from strandline_cli.output import WIDE, format_table, listed, output_option, print_object, printable, to_yaml
from strandline_cli.store import summary
from strandline_cli.store.layout import CLUSTER_NAME, DataDir, open_store
from strandline_cli.store.namespaces import namespaced_objects
from strandline_cli.store.opening import store_options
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
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.reports.headroom import UNKNOWN_HEADROOM, Headroom
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.risks import STATUS_RISKS
from strandline_cluster.reports.wording import plural
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import NotFound
from strandline_cluster.validation.quantity import parse_time_ms

_LOCAL_BROKER_COLUMNS = (*summary.BROKER_COLUMNS, *summary.HEADROOM_COLUMNS)
_MAX_PRINTED_REASSIGNMENTS = 20
"""The text of `status` lists this many moving partitions and only counts the rest. The JSON output has all of them."""


@click.command()
@output_option
@cluster_options
def status(output: str, target: Target) -> None:
    """Show the health of the cluster: brokers, partitions, objects that are not ready, and risks.

    A risk is a safeguard that the Cluster has given up, such as a bucket or authentication.

    BUSY is how much of its one core a broker has used in the last 15 seconds, and SYNC is the average time of a sync of its
    volume. With --server, both and the risks need the permission DescribeConfigs on the cluster.
    An unknown value is shown as "-".
    """
    if target.server:
        _show_remote_status(target, output)
        return
    _show_stored_status(target.existing_data_dir, output)


class _LocalBroker(NamedTuple):
    """One broker in the status of a local cluster."""

    cells: summary.Row
    """The cells for `summary.BROKER_COLUMNS`."""
    headroom: Headroom

    @property
    def row(self) -> summary.Row:
        """The cells for `_LOCAL_BROKER_COLUMNS`."""
        return (*self.cells, *summary.headroom_cells(self.headroom))

    def to_json(self) -> Object:
        names = [column.lower() for column in summary.BROKER_COLUMNS]
        return {**dict(zip(names, self.cells, strict=True)), **self.headroom.to_json()}


@dataclass(frozen=True, slots=True)
class _StoredStatus:
    """The health of a local cluster, as its store reports it."""

    is_running: bool
    """Whether `strandline dev` is running. If it is not, the other fields describe the last state before it stopped."""
    cluster: Object
    brokers: list[_LocalBroker]
    topic_count: int
    """The number of declared topics. It includes those of tenants, whose Topic objects are in other namespaces."""
    slices: Sequence[PartitionSet]
    """The PartitionSets of all topics."""
    without_topic_object: Sequence[str]
    """The topics that clients can use, but that no Topic object declares. Internal topics are not included."""
    deleted_topics: Sequence[str]
    """The deleted topics whose grace period has not ended. Clients cannot see them, but their records still exist."""
    rebalance_lines: Sequence[str]
    """The progress of each Rebalance that is being planned or executed."""
    reassignment_lines: Sequence[str]
    """One line for each partition whose replicas are moving."""
    problem_lines: Sequence[str]
    """The problems that the Cluster, the Topics and the other declared objects report, and leaders that are down."""

    @property
    def cluster_name(self) -> str:
        return str(self.cluster["metadata"]["name"])

    def to_json(self) -> Object:
        return {
            "running": self.is_running,
            "cluster": self.cluster,
            "brokers": [broker.to_json() for broker in self.brokers],
            "topics": self.topic_count,
            "withoutTopicObject": self.without_topic_object,
            "deleted": self.deleted_topics,
            "rebalances": self.rebalance_lines,
            "reassignments": self.reassignment_lines,
            "problems": self.problem_lines,
            "risks": (self.cluster.get("status") or {}).get(STATUS_RISKS),
        }


def _show_stored_status(data_dir: Path, output: str) -> None:
    health = with_store(data_dir, lambda store: _read_status(store, DataDir(data_dir)))
    is_printed = print_object(output, health.to_json(), [f"cluster/{health.cluster_name}"])
    if not is_printed:
        _print_status(health)


async def _read_status(store: SqliteStore, layout: DataDir) -> _StoredStatus:
    cluster = await _get_or_fail(store, CLUSTER, await store.cluster_name(CLUSTER_NAME))
    topic_objects, _ = await store.list(TOPIC)
    slices = await read_slices(store)
    lease_objects, _ = await store.list(LEASE)
    leases = summary.read_leases(lease_objects)
    is_running = layout.in_use()
    leads = summary.leads(slices)
    marks = summary.broker_marks(Cluster.from_object(cluster), await read_state(store, cluster))
    headroom = await _read_local_headroom(layout, leases)
    local_brokers = []
    for lease in leases:
        cells = _broker_row(layout, lease, leads, supervised=is_running, mark=marks.get(lease.broker_id, ""))
        local_brokers.append(_LocalBroker(cells, headroom.get(lease.broker_id, UNKNOWN_HEADROOM)))
    rebalance_objects, _ = await store.list(REBALANCE)
    rebalances = [Rebalance.from_object(obj) for obj in rebalance_objects]
    other_objects = await _read_other_declared_objects(store)
    problem_lines = summary.problems([cluster, *topic_objects, *other_objects])
    if is_running:
        problem_lines = [*_down_leader_lines(layout, leases, leads), *problem_lines]
    return _StoredStatus(
        is_running=is_running,
        cluster=cluster,
        brokers=local_brokers,
        topic_count=len(topic_objects) + len(summary.declaring_tenants(slices)),
        slices=slices,
        without_topic_object=summary.without_topic_object(slices, map(summary.topic_name, topic_objects)),
        deleted_topics=sorted({slice_.topic_name for slice_ in slices if slice_.deleting}),
        rebalance_lines=[
            summary.rebalance_line(rebalance, slices)
            for rebalance in rebalances
            if summary.is_active(rebalance)
        ],
        reassignment_lines=summary.reassignments(slices),
        problem_lines=problem_lines,
    )


async def _read_local_headroom(layout: DataDir, leases: Sequence[BrokerLease]) -> dict[int, Headroom]:
    """Return the load of the running brokers. The port of a broker that is down may belong to another process by now."""
    if not layout.in_use():
        return {}
    return await asyncio.to_thread(
        read_local_headroom, [lease for lease in leases if _is_alive(layout, lease)]
    )


def _down_leader_lines(layout: DataDir, leases: Sequence[BrokerLease], leads: Mapping[int, int]) -> list[str]:
    """Report each broker that is down but still leads. The stored statuses omit this until the controller reacts."""
    return [
        f"broker {lease.broker_id} is down but still leads {plural(leads[lease.broker_id], 'partition')}, so this "
        "status is outdated; if that lasts, resume or restart strandline dev"
        for lease in leases
        if leads.get(lease.broker_id) and not _is_alive(layout, lease)
    ]


async def _read_other_declared_objects(store: SqliteStore) -> list[Object]:
    """Return the objects whose problems `status` reports, apart from the Cluster and the Topics of its namespace.

    A kind is *declared* if users write its objects, as they do with a User or a Rebalance. The result also has the
    objects of other namespaces.
    """
    declared = []
    for kind, info in KINDS.items():
        if not info.declared or kind in (CLUSTER, TOPIC):
            continue
        objects, _ = await store.list(kind)
        for obj in objects:
            ready = summary.condition(obj.get("status") or {}, "Ready")
            # A running Rebalance is not Ready, but that is no problem. `status` shows its progress separately.
            if ready.get("reason") != Reason.REBALANCING:
                declared.append(obj)
    return [*declared, *await namespaced_objects(store)]


def _print_status(health: _StoredStatus) -> None:
    reported = health.cluster.get("status") or {}
    ready = summary.condition(reported, "Ready").get("status", "Unknown")
    if not health.is_running:
        click.echo("the cluster is not running; this is its last state. Start it with: strandline dev")
    partitions = summary.partitions_text(
        summary.partition_count(health.slices), summary.internal_partition_count(health.slices)
    )
    click.echo(
        f"cluster {health.cluster_name}: ready {ready}, {plural(health.topic_count, 'topic')}, {partitions}, "
        f"{reported.get('underReplicated', '?')} under-replicated, "
        f"{reported.get('underMinIsr', '?')} under min.insync.replicas, "
        f"{reported.get('offline', '?')} offline, {reported.get('reassigning', '?')} being reassigned"
    )
    click.echo(format_table(_LOCAL_BROKER_COLUMNS, [broker.row for broker in health.brokers]))
    if bucket_line := summary.bucket_line(reported):
        click.echo(bucket_line)
    for tenant in reported.get("tenants") or ():
        click.echo(summary.tenant_line(tenant))
    if health.without_topic_object:
        click.echo(
            f"without a Topic object (re-apply one to manage it): {', '.join(health.without_topic_object)}"
        )
    if health.deleted_topics:
        click.echo(f"deleted, waiting for the end of the grace period: {', '.join(health.deleted_topics)}")
    for line in health.problem_lines:
        click.echo(printable(line))
    for line in health.rebalance_lines:
        click.echo(line)
    for line in health.reassignment_lines[:_MAX_PRINTED_REASSIGNMENTS]:
        click.echo(f"reassigning {line}")
    unlisted_count = len(health.reassignment_lines) - _MAX_PRINTED_REASSIGNMENTS
    if unlisted_count > 0:
        click.echo(f"and {unlisted_count} more (strandline status -o json shows all)")
    _print_risks(reported.get(STATUS_RISKS) or ())


def _print_risks(risks: Iterable[Object]) -> None:
    for risk in risks:
        click.echo(printable(f"risk {risk['reason']}: {risk['message']}"))


@dataclass(frozen=True, slots=True)
class _RemoteStatus:
    """What a Kafka client can see of a cluster's health.

    `topic_count` and `partition_count` leave out internal topics such as `__consumer_offsets`, because the user did not
    create them. The two counts of unhealthy partitions include them.
    """

    brokers: list[_Broker]
    topic_count: int
    partition_count: int
    internal_partition_count: int
    under_replicated: int
    """The number of partitions that have a replica outside the ISR."""
    offline: int
    """The number of partitions without a leader."""
    risks: list[Object] | None
    """The Cluster's `status.risks`, or None if the brokers do not report it."""

    def to_json(self) -> Object:
        return {
            "brokers": [broker.object for broker in self.brokers],
            "topics": self.topic_count,
            "partitions": self.partition_count,
            "internalPartitions": self.internal_partition_count,
            "underReplicated": self.under_replicated,
            "offline": self.offline,
            "risks": self.risks,
        }


def _show_remote_status(target: Target, output: str) -> None:
    health = _read_remote_status(target)
    if print_object(output, health.to_json(), [f"broker/{broker.id}" for broker in health.brokers]):
        return
    click.echo(
        f"{target.server}: {plural(len(health.brokers), 'broker')}, {plural(health.topic_count, 'topic')}, "
        f"{summary.partitions_text(health.partition_count, health.internal_partition_count)}, "
        f"{health.under_replicated} under-replicated, {health.offline} offline"
    )
    click.echo(format_table(health.brokers[0].columns, [broker.row for broker in health.brokers]))
    _print_risks(health.risks or ())


def _read_remote_status(target: Target) -> _RemoteStatus:
    remote_brokers = _remote_brokers(target)
    with contextlib.closing(ProtocolAdmin(target)) as protocol:
        risks = read_risks(target.admin(), protocol, [int(broker.id) for broker in remote_brokers])
    topics = target.metadata().topics.values()
    user_topics = [topic for topic in topics if topic.topic not in INTERNAL_TOPICS]
    partitions = [partition for topic in topics for partition in topic.partitions.values()]
    return _RemoteStatus(
        brokers=remote_brokers,
        topic_count=len(user_topics),
        partition_count=sum(len(topic.partitions) for topic in user_topics),
        internal_partition_count=sum(
            len(topic.partitions) for topic in topics if topic.topic in INTERNAL_TOPICS
        ),
        under_replicated=sum(len(partition.isrs) < len(partition.replicas) for partition in partitions),
        offline=sum(partition.leader < 0 for partition in partitions),
        risks=risks,
    )


def _broker_row(
    layout: DataDir, lease: BrokerLease, leads: Mapping[int, int], *, supervised: bool, mark: str
) -> summary.Row:
    """Return the cells of a local broker for `summary.BROKER_COLUMNS`.

    `leads` has the number of partitions that each broker leads. `supervised` is whether `strandline dev` is running.
    `mark` is "cordoned", "drained" or "leaving" for a broker that gets no new partitions, and is otherwise empty.
    """
    is_alive = _is_alive(layout, lease)
    led_count = leads.get(lease.broker_id, 0)
    return summary.broker_row(lease, led_count, supervised=supervised, process=is_alive, mark=mark)


def _is_alive(layout: DataDir, lease: BrokerLease) -> bool:
    # A broker that crashes cannot update its Lease, which then still reports that the broker runs.
    return layout.pid_file(lease.broker_id).exists() and not _has_expired(lease)


def _has_expired(lease: BrokerLease) -> bool:
    """Return whether a broker has stopped renewing its Lease.

    A local broker runs on the same machine as this command, so its renewal time can be compared with the local clock.
    """
    if not lease.renew_time:
        return False
    return time.time_ns() // 1_000_000 > parse_time_ms(lease.renew_time) + lease.lease_duration_ms


async def read_state(store: SqliteStore, cluster: Object) -> ClusterState | None:
    """Return the ClusterState that belongs to a Cluster, or None if it has not been created yet."""
    objects, _ = await store.list(CLUSTER_STATE)
    states = [ClusterState.from_object(obj) for obj in objects]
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
    selected = _find_brokers(names, target)
    if _print_broker_objects(selected, output, single=len(names) == 1):
        return
    columns: summary.Row = ()
    if selected:
        columns = selected[0].columns
        if output != WIDE:
            columns = columns[: selected[0].narrow_column_count]
    click.echo(format_table(columns, [broker.row[: len(columns)] for broker in selected]))


@brokers.command("describe")
@names_argument("broker")
@output_option
@cluster_options
def describe_brokers(names: Sequence[str], output: str, target: Target) -> None:
    """Show the details of brokers."""
    selected = _find_brokers(names, target)
    if _print_broker_objects(selected, output, single=len(names) == 1):
        return
    for broker in selected:
        for column, value in zip(broker.columns, broker.row, strict=True):
            click.echo(f"{column.capitalize() + ':':14}{printable(value)}".rstrip())


class _Broker(NamedTuple):
    """One broker as an object and as a table row. Local and remote clusters have different columns."""

    object: dict[str, Any]
    """The document that `-o json` prints."""
    columns: summary.Row
    row: summary.Row
    narrow_column_count: int
    """The number of leading columns that the table shows without `-o wide`."""

    @property
    def id(self) -> str:
        return self.row[0]


def _print_broker_objects(selected: Sequence[_Broker], output: str, *, single: bool) -> bool:
    """Print the brokers if `output` is a machine-readable format, and return whether it is."""
    document = listed([broker.object for broker in selected], one=single)
    return print_object(output, document, (f"broker/{broker.id}" for broker in selected))


def _find_brokers(names: Sequence[str], target: Target) -> list[_Broker]:
    """Return the brokers with these ids, or all brokers. Raises ClickException for an unknown id."""
    if target.server:
        all_brokers = _remote_brokers(target)
    else:
        data_dir = target.existing_data_dir
        all_brokers = with_store(data_dir, lambda store: _stored_brokers(store, DataDir(data_dir)))
    if not names:
        return all_brokers
    # A name such as `demo-2` or `broker-2` ends with the broker's id.
    broker_ids = [re.sub(r"^.*-(?=\d+$)", "", name) for name in names]
    brokers_by_id = {broker.id: broker for broker in all_brokers}
    for broker_id in broker_ids:
        if broker_id not in brokers_by_id:
            raise click.ClickException(f"there is no broker {broker_id}; list them with: strandline brokers")
    return [brokers_by_id[broker_id] for broker_id in dict.fromkeys(broker_ids)]


async def _stored_brokers(store: SqliteStore, layout: DataDir) -> list[_Broker]:
    """Return the brokers of a local cluster, sorted by id. The JSON document of each broker is its Lease and its load."""
    leads = summary.leads(await read_slices(store))
    cluster = await _get_or_fail(store, CLUSTER, await store.cluster_name(CLUSTER_NAME))
    marks = summary.broker_marks(Cluster.from_object(cluster), await read_state(store, cluster))
    columns = (*_LOCAL_BROKER_COLUMNS, "INCARNATION", "GENERATION", "RENEWED")
    lease_objects, _ = await store.list(LEASE)
    headroom = await _read_local_headroom(layout, summary.read_leases(lease_objects))
    stored_brokers = []
    for obj in lease_objects:
        # Each object is parsed separately to keep it paired with its result. A Lease that is not a broker's gives no
        # result.
        for lease in summary.read_leases([obj]):
            mark = marks.get(lease.broker_id, "")
            cells = _broker_row(layout, lease, leads, supervised=layout.in_use(), mark=mark)
            broker = _LocalBroker(cells, headroom.get(lease.broker_id, UNKNOWN_HEADROOM))
            document = {**obj, **broker.headroom.to_json()}
            wide_cells = (lease.incarnation or "(stopped)", str(lease.generation), str(lease.renew_time))
            stored_brokers.append(
                _Broker(document, columns, (*broker.row, *wide_cells), narrow_column_count=len(broker.row))
            )
    return sorted(stored_brokers, key=lambda broker: int(broker.id))


def _remote_brokers(target: Target) -> list[_Broker]:
    """Return the brokers that a remote cluster reports to Kafka clients, sorted by id."""
    admin = target.admin()
    cluster = read_brokers(admin)
    led_partitions: Counter[int] = Counter()
    for topic in all_topics(admin).values():
        led_partitions.update(partition.leader for partition in topic.partitions.values())
    with contextlib.closing(ProtocolAdmin(target)) as protocol:
        headroom_by_id = read_headroom(admin, protocol, [node.id for node in cluster.nodes])
    columns = ("BROKER", "ADDRESS", "RACK", "LEADS", *summary.HEADROOM_COLUMNS, "CONTROLLER")
    remote_brokers = []
    for node in sorted(cluster.nodes, key=lambda node: int(node.id)):
        address = f"{node.host}:{node.port}"
        leads = led_partitions[node.id]
        is_controller = cluster.controller is not None and cluster.controller.id == node.id
        headroom = headroom_by_id.get(node.id, UNKNOWN_HEADROOM)
        document = {
            "broker": node.id,
            "address": address,
            "rack": node.rack,
            "leads": leads,
            "controller": is_controller,
            **headroom.to_json(),
        }
        row = (
            str(node.id),
            address,
            node.rack or "",
            str(leads),
            *summary.headroom_cells(headroom),
            str(is_controller).lower(),
        )
        remote_brokers.append(
            _Broker(document, columns, row, narrow_column_count=columns.index("CONTROLLER"))
        )
    return remote_brokers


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
        obj = await _get_or_fail(store, CLUSTER, name)
        is_printed = print_object(output, listed([obj], one=bool(names)), [f"cluster/{name}"])
        if not is_printed:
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
        obj = await _get_or_fail(store, CLUSTER, name or await store.cluster_name(CLUSTER_NAME))
        describe_objects([Description(obj)], output)

    with_store(data_dir, show)


@dataclass(frozen=True, slots=True)
class Description:
    """Everything that `describe` shows about one object in the store."""

    object: Object
    slices: Sequence[PartitionSet] = ()
    """The PartitionSets of a Topic. Empty for other kinds, and for a Topic whose partitions do not exist."""
    contents: TopicContents = field(default_factory=TopicContents)
    """What the running brokers report about the topic, such as its offsets and consumers. Empty if they were not asked."""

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
    """Print the details of objects in the format `output`.

    As text, an object appears as YAML, followed by its conditions. A Topic with partitions shows a table of those
    instead, and adds the YAML only with `-o wide`.
    """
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
    """Print a topic's table, which joins each partition's replicas from the store with its offsets from the brokers."""
    rows = {}
    # The state is free text, so its column stays last.
    for number, *replica_cells, state in summary.partition_rows(slices):
        partition = contents.partitions.get(int(number), PartitionContents())
        rows[int(number)] = (number, *replica_cells, *topic_contents.cells(partition), state)
    *stored_columns, state_column = summary.PARTITION_COLUMNS
    table = topic_contents.PartitionTable((*stored_columns, *topic_contents.COLUMNS, state_column), rows)
    topic_contents.print_contents(slices[0].topic_name, contents, table)


def _describe_object(obj: Object, slices: Sequence[PartitionSet], *, with_yaml: bool) -> None:
    """Print an object as YAML or as a one-line summary, then its conditions, and then the configuration of a topic."""
    metadata = obj["metadata"]
    reported = obj.get("status") or {}
    document = {
        "kind": obj["kind"],
        "metadata": {key: metadata[key] for key in ("name", "labels", "annotations") if metadata.get(key)},
        "spec": obj["spec"],
        # The conditions follow as lines of text.
        "status": {key: value for key, value in reported.items() if key != "conditions"},
    }
    if with_yaml:
        click.echo(to_yaml(document))
    elif obj["spec"]:
        policy = obj["spec"].get("deletionPolicy", "Retain")
        click.echo(
            printable(
                f"Topic object {metadata['name']}, deletionPolicy {policy}; -o wide shows its spec and status"
            )
        )
    for entry in reported.get("conditions") or ():
        line = f"{entry['type']}={entry['status']} {entry['reason']}: {entry['message']}"
        click.echo(printable(line.rstrip(": ")))
    # The first slice is authoritative for the configuration of the whole topic.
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
    """Return the rows of a table of objects, corrected for a cluster that is stopped.

    Nothing updates the objects after `strandline dev` has stopped, so they may still claim to be ready. In that case,
    the column READY becomes False and the column REASON says why.
    """
    if DataDir(data_dir).in_use() or "READY" not in columns:
        return list(rows)
    return [_as_stopped(columns, row) for row in rows]


def _as_stopped(columns: Sequence[str], row: summary.Row) -> summary.Row:
    cells = []
    for column, cell in zip(columns, row, strict=True):
        if column == "READY":
            cells.append("False")
        elif column == "REASON":
            # An earlier problem stays visible, because it will still apply after the next start.
            cells.append(cell or "the cluster is not running")
        else:
            cells.append(cell)
    return tuple(cells)


def with_store[T](data_dir: Path, work: Callable[[SqliteStore], Coroutine[Any, Any, T]]) -> T:
    """Open a local cluster's store, run `work` with it in a new event loop, and return the result.

    This lets a synchronous click command use the asynchronous store. Raises ClickException if `data_dir` has no store.
    """

    async def run() -> T:
        async with open_store(data_dir) as store:
            return await work(store)

    return asyncio.run(run())


async def _get_or_fail(store: SqliteStore, kind: str, name: str) -> Object:
    try:
        return await store.get(kind, name)
    except NotFound:
        advice = "; apply its manifest with: strandline apply -f FILE" if kind == CLUSTER else ""
        raise click.ClickException(f"there is no {kind} {name}{advice}") from None


async def read_slices(store: SqliteStore) -> list[PartitionSet]:
    """Return the PartitionSets of all topics. A malformed one is named on standard error and left out."""
    objects, _ = await store.list(PARTITION_SET)
    slices = []
    for obj in objects:
        try:
            slices.append(PartitionSet.from_object(obj))
        except MALFORMED as error:
            click.echo(f"PartitionSet {obj['metadata']['name']} cannot be read: {error!r}", err=True)
    return slices
