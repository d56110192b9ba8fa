"""`strandline topics`: lists, describes, creates, alters, deletes and undeletes topics.

The commands work with two kinds of cluster. A *remote* cluster is any Kafka cluster at the address `target.server`. A
*local* cluster is that of `strandline dev`, whose data directory contains the cluster store. The store has more detail than
Kafka's protocol, and can be read while the brokers are stopped.

    command            local cluster                                   remote cluster
    list, describe     the store, and record counts from the brokers   Kafka's API
    create, alter      Kafka's API                                     Kafka's API
    delete             Kafka's API, or the store for an object alone   Kafka's API
    undelete           the store                                       only through the Kubernetes API

The store describes a topic with its slices. A *Topic object* declares the topic, and its object name can differ
from the topic's name in Kafka. A *retained* topic has slices but no Topic object in this namespace, usually because the
object was deleted with deletionPolicy Retain. Clients can still use such a topic.
"""

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import compress
from typing import TYPE_CHECKING, Any

import click

from strandline_cli.client.admin import topic_changes
from strandline_cli.client.admin.topic_contents import PartitionContents, TopicContents, read_contents
from strandline_cli.client.admin.topics import (
    PartitionInfo,
    Setting,
    count_topics,
    describe_all_partitions,
    online_numbers,
    read_settings,
)
from strandline_cli.client.config_options import config_option, parse_assignments, parse_changes, unset_option
from strandline_cli.client.connection import Target
from strandline_cli.client.denials import needs
from strandline_cli.client.lookups import all_topics, find_topic
from strandline_cli.client.name_arguments import names_argument
from strandline_cli.client.options import Option, cluster_options
from strandline_cli.client.results import UnknownTopicError, rejection_of
from strandline_cli.commands import topic_contents, topic_copy, topic_delete_records
from strandline_cli.commands.clients import list_idle_topics
from strandline_cli.commands.loss_warnings import confirm_losses, preview_changes, preview_deletion
from strandline_cli.commands.words import Commands
from strandline_cli.output import (
    NAME,
    WIDE,
    dry_run_option,
    format_table,
    listed,
    output_option,
    plural,
    print_object,
    printable,
    warn,
    warn_each,
    yes_option,
)
from strandline_cli.store.layout import DataDir, open_store
from strandline_cli.topic_losses import TopicChange
from strandline_client.kafka.settings import user_of
from strandline_cluster.reports.wording import first_names

if TYPE_CHECKING:
    from concurrent.futures import Future
    from pathlib import Path

    from confluent_kafka.admin import TopicMetadata  # type: ignore[attr-defined]

    from strandline_cli.commands.inspect import Description
    from strandline_cluster.model import Object, PartitionSet

_MAX_COUNTED_PARTITIONS = 1_000
"""`list` omits the record counts if the listed topics have more partitions than this in total."""
_MAX_LISTED_DELETED = 10
_WIDE_COLUMNS = ("UNPROTECTED", "STORED", "AGE")
"""The columns of a local cluster's list that only `-o wide` shows."""
_REMOTE_COLUMNS = ("NAME", "READY", "PARTITIONS", "REPLICAS", "UNDER-REPLICATED", "OFFLINE")
_COUNT_TIMEOUT_S = 3.0
"""How long `list` waits for the record counts. It is short, because people list topics when brokers are failing."""
# Added to the error Policy violation of a deletion, which arrives without the broker's explanation.
_DELETION_ADVICE = (
    "; if a tenant declares the topic or spec.kafkaAdmin protects it, delete its Topic resource instead. Internal topics "
    "cannot be deleted"
)
# The warning before a deletion in a remote cluster, where the command cannot read the topic's grace period.
_REMOTE_DELETION = (
    "the records will be purged after the Topic's deletionGracePeriod (24h by default), regardless of its "
    "deletionPolicy. To get them back until then: strandline topics undelete {names}, with --data-dir DIR, or on "
    "Kubernetes with --cluster-name NAME --namespace NAME. Clusters other than Strandline delete them at once"
)


@dataclass(frozen=True, slots=True)
class _StoredTopics:
    """Topics as the store of a local cluster has them."""

    objects: Sequence[Object]
    """The Topic objects."""
    slices: Sequence[PartitionSet]
    retained_names: Sequence[str]
    """The topics that have slices but no Topic object."""
    deleted_names: Sequence[str]
    """Topics that are hidden from clients, but not purged yet."""


@dataclass(frozen=True, slots=True)
class _RemoteTopic:
    """A topic as Kafka's metadata shows it. `under_replicated` and `offline` count partitions."""

    name: str
    partitions: int
    replicas: int
    under_replicated: int
    offline: int

    @classmethod
    def from_metadata(cls, name: str, metadata: TopicMetadata) -> _RemoteTopic:
        partitions = metadata.partitions.values()
        return cls(
            name=name,
            partitions=len(partitions),
            replicas=max((len(partition.replicas) for partition in partitions), default=0),
            under_replicated=sum(len(partition.isrs) < len(partition.replicas) for partition in partitions),
            offline=sum(partition.leader < 0 for partition in partitions),
        )

    def to_json(self) -> Object:
        """Return the structure of a Topic object, so that scripts work with local and remote clusters."""
        status = {
            "partitions": self.partitions,
            "replicas": self.replicas,
            "underReplicated": self.under_replicated,
            "offline": self.offline,
        }
        return {"kind": "Topic", "metadata": {"name": self.name}, "status": status}

    def to_row(self) -> tuple[str, ...]:
        """Return the cells for `_REMOTE_COLUMNS`."""
        is_ready = self.offline == 0
        cells = (self.name, is_ready, self.partitions, self.replicas, self.under_replicated, self.offline)
        return tuple(map(str, cells))


@dataclass(frozen=True, slots=True)
class _RemoteDescription:
    """The details of a topic that a Kafka client can read."""

    name: str
    config: Mapping[str, str | None]
    """The settings that are not defaults. A value is None if the broker hides it."""
    partitions: Sequence[PartitionInfo]
    contents: TopicContents = field(default_factory=TopicContents)

    def to_json(self) -> Object:
        partitions = [
            {
                "partition": info.partition,
                "leader": info.leader,
                "replicas": info.replicas,
                "isr": info.isr,
                "first": info.start,
                "end": info.end,
            }
            for info in self.partitions
        ]
        return {"name": self.name, "config": self.config, **topic_contents.to_json(partitions, self.contents)}


@click.group(cls=Commands, default="list", elsewhere=("produce", "consume"))
def topics() -> None:
    """List topics, or describe, create, change, copy, delete and undelete them.

    Without a subcommand this lists topics, with the options of `list`: strandline topics -o json.
    """


topics.add_command(topic_copy.copy)
topics.add_command(topic_delete_records.delete_records)


# -- queries ------------------------------------------------------------------------------------------------------------


@topics.command("list")
@names_argument("topic")
@click.option(
    "--idle",
    metavar="DURATION",
    help="List only the topics that no client has used for this long, such as 30d.",
)
@output_option
@cluster_options
def list_topics(names: Sequence[str], idle: str | None, output: str, target: Target) -> None:
    """List all topics, or the named topics.

    RECORDS is shown for a list of up to 1,000 partitions. Above 1 MiB, it may include transaction markers and compacted
    records; `describe` reads more of a topic. SIZE is one copy of the log with its part in the bucket, rounded to two
    digits; the console instead adds up all replicas on the volumes.
    """
    if idle is not None:
        list_idle_topics(target, names, idle, output)
    elif target.server:
        _list_remote(target, names, output)
    else:
        _list_stored(target, names, output)


def _list_stored(target: Target, names: Sequence[str], output: str) -> None:
    import asyncio

    data_dir = target.existing_data_dir
    stored = asyncio.run(_read_stored(data_dir))
    if names:
        stored = _select_stored(stored, names)
    if _print_if_machine_readable(stored, output, single=len(names) == 1):
        return
    is_empty = not stored.objects and not stored.retained_names
    if is_empty and asyncio.run(_is_restoring(data_dir)):
        click.echo("no topics until the restore from the bucket ends; see: strandline status", err=True)
        return
    columns, *rows = _stored_table(stored, data_dir, wide=output == WIDE)
    _print_with_record_counts(target, columns, rows)
    _print_deleted(stored.deleted_names)


async def _read_stored(data_dir: Path) -> _StoredTopics:
    from strandline_cli.commands import inspect
    from strandline_cli.store import summary
    from strandline_cluster.model import TOPIC

    async with open_store(data_dir) as store:
        objects, _ = await store.list(TOPIC)
        slices = await inspect.read_slices(store)
    retained = summary.retained_topics(slices, map(summary.topic_name, objects))
    return _StoredTopics(
        objects,
        slices,
        retained_names=[obj["metadata"]["name"] for obj in retained],
        deleted_names=sorted({slice_.topic_name for slice_ in slices if slice_.deleting}),
    )


def _print_if_machine_readable(stored: _StoredTopics, output: str, *, single: bool) -> bool:
    """Print the topics if `output` is a machine-readable format, and return whether it is."""
    from strandline_cli.store.summary import topic_name

    if single and stored.objects:
        document = stored.objects[0]
    else:
        document = {**listed(stored.objects, one=False), "withoutTopicObject": stored.retained_names}
    names = sorted([*map(topic_name, stored.objects), *stored.retained_names])
    return print_object(output, document, (f"topic/{name}" for name in names))


def _stored_table(stored: _StoredTopics, data_dir: Path, *, wide: bool) -> list[tuple[str, ...]]:
    """Return the table of topics: the header, followed by a row for each topic."""
    from strandline_cli.commands import inspect
    from strandline_cli.store import summary

    now_ms = time.time_ns() // 1_000_000
    columns, *rows = summary.topic_table(stored.objects, stored.slices, now_ms, wide=wide)
    rows = inspect.with_current_readiness(data_dir, columns, rows)
    is_shown = [wide or column not in _WIDE_COLUMNS for column in columns]
    return [tuple(compress(row, is_shown)) for row in (columns, *rows)]


def _print_deleted(names: Sequence[str]) -> None:
    if names:
        shown = first_names(names, _MAX_LISTED_DELETED)
        click.echo(f"deleted, but not purged yet: {shown}; see: strandline topics undelete --help", err=True)


async def _is_restoring(data_dir: Path) -> bool:
    """Return whether the cluster is still being restored from its bucket, so that its topics may not exist yet."""
    from strandline_cluster.model import CLUSTER_STATE, ClusterState

    async with open_store(data_dir) as store:
        states, _ = await store.list(CLUSTER_STATE)
    return any(ClusterState.from_object(state).restoring for state in states)


def _select_stored(stored: _StoredTopics, names: Sequence[str]) -> _StoredTopics:
    """Select topics by Kafka name or object name. Raises ClickException for an unknown name."""
    from strandline_cli.store.summary import topic_name

    by_either_name = {}
    for obj in stored.objects:
        by_either_name[obj["metadata"]["name"]] = obj
        by_either_name[topic_name(obj)] = obj
    selected_objects = {}
    for name in names:
        if name in by_either_name:
            obj = by_either_name[name]
            selected_objects[obj["metadata"]["name"]] = obj
        elif name not in stored.retained_names:
            raise UnknownTopicError(name, {*by_either_name, *stored.retained_names})
    retained_names = [name for name in names if name in stored.retained_names]
    # The table has a row for each topic that has slices but no object. Drop the slices of the other topics, because
    # an unselected topic would otherwise appear as retained.
    slices = [slice_ for slice_ in stored.slices if slice_.topic_name in retained_names]
    return _StoredTopics(list(selected_objects.values()), slices, retained_names, deleted_names=[])


def _record_counts(target: Target, partition_counts: Mapping[str, int]) -> dict[str, int]:
    """Return the number of records by topic name. `partition_counts` has each topic's number of partitions.

    The counts are an optional column, so a failure never fails the command. The result is empty if the local cluster is
    stopped, if there are too many partitions, or if the brokers do not respond in time.
    """
    if not target.server and not DataDir(target.data_dir).in_use():
        return {}
    if sum(partition_counts.values()) > _MAX_COUNTED_PARTITIONS:
        warn(f"records are counted for up to {_MAX_COUNTED_PARTITIONS:,} partitions; name the topics")
        return {}
    quick_target = replace(target, connect_timeout_s=_COUNT_TIMEOUT_S)
    try:
        return count_topics(quick_target, quick_target.admin(), partition_counts, _COUNT_TIMEOUT_S)
    except click.ClickException as error:
        warn(f"records are not counted: {error.message}")
        return {}


def _print_with_record_counts(
    target: Target, columns: Sequence[str], rows: Sequence[tuple[str, ...]]
) -> None:
    """Print a table of topics, and add their record counts. The first cell of each row is the topic's name."""
    if not rows:
        _explain_empty_list(target)
        return
    partitions_index = columns.index("PARTITIONS")
    partition_counts = {row[0]: int(row[partitions_index] or 0) for row in rows}
    record_counts = _record_counts(target, partition_counts)
    # REASON is free text, so RECORDS goes before it.
    position = columns.index("REASON") if "REASON" in columns else len(columns)
    rows_with_counts = []
    for row in rows:
        count = str(record_counts.get(row[0], "-"))
        rows_with_counts.append((*row[:position], count, *row[position:]))
    click.echo(format_table((*columns[:position], "RECORDS", *columns[position:]), rows_with_counts))


def _explain_empty_list(target: Target) -> None:
    # A cluster with authentication may hide topics from this user, so an empty list does not prove that it has none.
    if target.server and target.settings.get("security.protocol", "PLAINTEXT").upper() != "PLAINTEXT":
        click.echo(printable(f"no topics that {user_of(target.settings)} may describe"), err=True)
    else:
        click.echo(
            "no topics; a client that writes to one creates it, or use a manifest: strandline apply -f topic.yaml",
            err=True,
        )


def _list_remote(target: Target, names: Sequence[str], output: str) -> None:
    remote_topics = _read_remote(target, names)
    document = listed([topic.to_json() for topic in remote_topics], one=len(names) == 1)
    if not print_object(output, document, (f"topic/{topic.name}" for topic in remote_topics)):
        _print_with_record_counts(target, _REMOTE_COLUMNS, [topic.to_row() for topic in remote_topics])


def _read_remote(target: Target, names: Sequence[str]) -> list[_RemoteTopic]:
    """Return the named topics, or all but the internal ones. Raises ClickException for an unknown name."""
    from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS

    metadata = target.metadata().topics
    for name in names:
        if name not in metadata:
            raise UnknownTopicError(name, set(metadata))
    selected_names = sorted(names or metadata.keys() - INTERNAL_TOPICS)
    return [_RemoteTopic.from_metadata(name, metadata[name]) for name in selected_names]


@topics.command()
@names_argument("topic")
@output_option
@cluster_options
def describe(names: Sequence[str], output: str, target: Target) -> None:
    """Show the partitions, offsets, record counts, tiers, consumers, clients and settings of topics.

    RECORDS is exact for a partition of up to 2,000 offsets that you may read, and otherwise an upper limit.
    """
    if target.server:
        _describe_remote(target, names, output)
    else:
        _describe_stored(target, names, output)


def _describe_stored(target: Target, names: Sequence[str], output: str) -> None:
    import asyncio

    from strandline_cli.commands import inspect
    from strandline_cli.store import summary

    stored = asyncio.run(_read_stored(target.existing_data_dir))
    served_slices = [slice_ for slice_ in stored.slices if not slice_.deleting]
    known_names = {*map(summary.topic_name, stored.objects), *(slice_.topic_name for slice_ in served_slices)}
    selected_names = names or sorted(known_names)
    descriptions = [_find_stored(name, stored.objects, served_slices, known_names) for name in selected_names]
    if output != NAME and any(topic.slices for topic in descriptions):
        descriptions = _with_contents(target, descriptions)
    inspect.describe_objects(descriptions, output)


def _with_contents(target: Target, descriptions: Sequence[Description]) -> list[Description]:
    """Return the descriptions with the offsets, record counts and consumers that the brokers report.

    If the brokers cannot be reached, this only warns, because the stored state is still worth showing.
    """
    from strandline_cli.store import summary

    online_partitions = {}
    for topic in descriptions:
        if topic.slices:
            numbers = [number for _, number, state in summary.partitions(topic.slices) if state.leader >= 0]
            online_partitions[topic.slices[0].topic_name] = numbers
    report = read_contents(target, online_partitions)
    warn_each(report.omissions)
    if report.failure is not None:
        warn(f"this is the stored state, without offsets and consumers: {report.failure.message}")
    return [
        replace(topic, contents=report.by_topic[topic.slices[0].topic_name]) if topic.slices else topic
        for topic in descriptions
    ]


def _find_stored(
    name: str, objects: Sequence[Object], slices: Sequence[PartitionSet], known_names: set[str]
) -> Description:
    """Return the description of a stored topic, found by object name or Kafka name.

    A topic without a Topic object gets an empty placeholder, and a note explains why. Raises ClickException for an
    unknown name, with a suggestion from `known_names`.
    """
    from strandline_cli.commands.inspect import Description
    from strandline_cli.store.summary import topic_name
    from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS

    obj = _find_object(name, objects)
    kafka_name = topic_name(obj) if obj is not None else name
    own_slices = [slice_ for slice_ in slices if slice_.topic_name == kafka_name]
    if obj is None and not own_slices:
        raise UnknownTopicError(name, known_names)
    if obj is None:
        obj = {"kind": "Topic", "metadata": {"name": name}, "spec": {}, "status": {}}
        reason = "it was deleted with policy Retain; re-apply it to manage it"
        if name in INTERNAL_TOPICS:
            reason = "it is an internal topic"
        click.echo(f"{name} has no Topic object: {reason}", err=True)
    return Description(obj, own_slices)


def _find_object(name: str, objects: Sequence[Object]) -> Object | None:
    from strandline_cli.store.summary import topic_name

    for obj in objects:
        if name in (obj["metadata"]["name"], topic_name(obj)):
            return obj
    return None


def _describe_remote(target: Target, names: Sequence[str], output: str) -> None:
    from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS

    admin = target.admin()
    selected_names = names or sorted(all_topics(admin).keys() - INTERNAL_TOPICS)
    partitions = describe_all_partitions(admin, selected_names)
    settings = dict(read_settings(admin, partitions))
    descriptions = [_to_description(name, partitions[name], settings.get(name)) for name in selected_names]
    if descriptions and output != NAME:
        online = {topic.name: online_numbers(topic.partitions) for topic in descriptions}
        report = read_contents(target, online, admin)
        warn_each(report.omissions)
        if report.failure is not None:
            raise report.failure
        descriptions = [replace(topic, contents=report.by_topic[topic.name]) for topic in descriptions]
    items = [topic.to_json() for topic in descriptions]
    document = items[0] if len(names) == 1 else {"items": items}
    if print_object(output, document, (f"topic/{topic.name}" for topic in descriptions)):
        return
    for topic in descriptions:
        _print_description(topic)


def _print_description(topic: _RemoteDescription) -> None:
    rows = {}
    for info in topic.partitions:
        leader = "none" if info.leader is None else info.leader
        replicas = ",".join(map(str, info.replicas))
        in_sync = ",".join(map(str, info.isr))
        contents = topic.contents.partitions.get(info.partition, PartitionContents(info.start, info.end))
        rows[info.partition] = (info.partition, leader, replicas, in_sync, *topic_contents.cells(contents))
    columns = ("PARTITION", "LEADER", "REPLICAS", "IN-SYNC", *topic_contents.COLUMNS)
    topic_contents.print_contents(topic.name, topic.contents, topic_contents.PartitionTable(columns, rows))
    for key, value in topic.config.items():
        click.echo(printable(f"{key}={value}"))


def _to_description(
    name: str, partitions: list[PartitionInfo], settings: list[Setting] | None
) -> _RemoteDescription:
    if settings is None:
        warn(f"topic/{name}: its settings are omitted, because they need the permission DescribeConfigs")
        return _RemoteDescription(name, {}, partitions)
    config = {setting.name: setting.value for setting in settings if not setting.is_default}
    return _RemoteDescription(name, config, partitions)


# -- changes ----------------------------------------------------------------------------------------------------------


# librdkafka cannot send larger numbers. The cluster may have lower limits.
_PARTITION_COUNT = click.IntRange(1, 100_000)
_REPLICA_COUNT = click.IntRange(1, 10_000)
_config_option = config_option("Topic setting, such as retention.ms=7d.")


@topics.command()
@names_argument("topic", required=True)
@click.option(
    "-p", "--partitions", type=_PARTITION_COUNT, help="Number of partitions.  [default: the cluster's]"
)
@click.option(
    "-r",
    "--replicas",
    cls=Option,
    aliases=("--replication-factor",),
    type=_REPLICA_COUNT,
    help="Replication factor.  [default: the cluster's]",
)
@_config_option
@cluster_options
@needs(topic="Create")
def create(
    names: Sequence[str],
    partitions: int | None,
    replicas: int | None,
    assignments: Sequence[str],
    target: Target,
) -> None:
    """Create topics."""
    config = parse_assignments(assignments)
    target.warn_about_deleted(names)
    _report_results(
        "created", topic_changes.create_topics(target.admin(), names, partitions, replicas, config)
    )


@topics.command()
@names_argument("topic", required=True)
@click.option(
    "-p", "--partitions", type=_PARTITION_COUNT, help="New number of partitions. It can only increase."
)
@_config_option
@unset_option
@dry_run_option
@yes_option
@cluster_options
@needs(topic="AlterConfigs (Alter for --partitions)")
def alter(
    names: Sequence[str],
    partitions: int | None,
    assignments: Sequence[str],
    unset: Sequence[str],
    dry_run: bool,
    yes: bool,
    target: Target,
) -> None:
    """Change settings of topics, or add partitions. If a manifest declares the topic, change the manifest instead.

    A change that deletes records reports how many, and prompts on a terminal.
    """
    new_settings = parse_changes(assignments, unset)
    if not new_settings and not partitions:
        raise click.UsageError(
            f"no change given; for example: strandline topics alter {names[0]} --config retention.ms=7d"
        )
    admin = target.admin()
    for name in names:
        # Fail early for a topic that does not exist. The check for a change of settings differs, because it must work
        # for a user who has only the permission AlterConfigs.
        if partitions:
            find_topic(admin, name)
        else:
            topic_changes.check_configurable(admin, name)
    # Everything is validated first, so that a rejected command changes nothing.
    if partitions:
        _report_results(None, topic_changes.add_partitions(admin, names, partitions, validate_only=True))
    if new_settings:
        _report_results(None, topic_changes.configure(admin, names, new_settings, validate_only=True))
    changes = [
        topic_changes.read_change(admin, name, new_settings, adds_partitions=bool(partitions))
        for name in names
    ]
    _warn_about_changes(target, changes)
    losses = preview_changes(target, changes)
    confirm_losses(losses, "Apply this change?", yes=yes or dry_run)
    suffix = " (dry run)" if dry_run else ""
    if new_settings:
        futures = topic_changes.configure(admin, names, new_settings, validate_only=dry_run)
        _report_results(f"configured{suffix}", futures)
    if partitions:
        futures = topic_changes.add_partitions(admin, names, partitions, validate_only=dry_run)
        _report_results(f"has {plural(partitions, 'partition')}{suffix}", futures)


def _warn_about_changes(target: Target, changes: Sequence[TopicChange]) -> None:
    """Name the settings that reduce a topic's protection, and the manifests that will undo the changes."""
    from strandline_cli.store.declarations import manifest_warning
    from strandline_cli.store.stored_cluster import read_local_world
    from strandline_cluster.settings.config_losses import config_losses

    world = None if target.server else read_local_world(target.data_dir)
    for change in changes:
        warn_each(f"topic/{change.topic}: {loss}" for loss in config_losses(change.before, change.after))
        owner = world.owner(change.topic) if world else None
        if owner is None:
            continue
        if warning := manifest_warning(change.topic, owner.meta.annotations):
            warn(warning)


@topics.command()
@names_argument("topic", required=True)
@dry_run_option
@yes_option
@cluster_options
@needs(topic="Delete")
def delete(names: Sequence[str], dry_run: bool, yes: bool, target: Target) -> None:
    """Delete topics with their records, regardless of their deletionPolicy.

    A topic is hidden immediately, and its records are purged after its deletionGracePeriod (24h by default). Until then,
    `strandline topics undelete` brings it back. The command first reports the records and group offsets that it
    deletes, and the last week's clients, and prompts on a terminal.

    In a data directory, the name of a Topic object that conflicts with an older one deletes only that object. As with
    kubectl, so does `strandline delete topic NAME` for a Topic from a manifest that has deletionPolicy Retain, or
    whose topic another Topic declares too, as after a rename.
    """
    if target.server:
        _delete_topics(
            target, names, [_REMOTE_DELETION.format(names=" ".join(names))], dry_run=dry_run, yes=yes
        )
        return
    import asyncio

    from strandline_cli.commands import stalled_topics
    from strandline_cli.commands.undelete import deletion_warnings

    objects_only = _objects_to_delete_alone(target.existing_data_dir, names)
    if with_records := [name for name in names if name not in objects_only]:
        warnings = deletion_warnings(target.existing_data_dir, with_records)
        _delete_topics(target, with_records, warnings, dry_run=dry_run, yes=yes)
    for name, obj in objects_only.items():
        stalled_topics.warn_about_records(obj)
        if not dry_run:
            asyncio.run(stalled_topics.delete(target.existing_data_dir, obj))
        click.echo(f"topic/{name} deleted{' (dry run)' if dry_run else ''}")


def _objects_to_delete_alone(data_dir: Path, names: Sequence[str]) -> dict[str, Object]:
    """Return the Topic objects to delete from the store while their records stay, by the name that the user gave.

    These are the objects that manage no partitions (see `stalled_topics`). If the user typed kubectl's word order,
    `delete topic NAME`, they also include the objects whose records kubectl would keep. This function prints a
    warning for each of those.
    """
    import asyncio

    from strandline_cli.commands import stalled_topics
    from strandline_cli.store.summary import topic_name

    stalled = asyncio.run(stalled_topics.find(data_dir, names))
    parent = click.get_current_context().parent
    is_kubectl_form = parent is not None and parent.command.name == "delete"
    if not is_kubectl_form:
        return stalled
    retaining = asyncio.run(stalled_topics.find_retaining(data_dir, names))
    for name in sorted(retaining.keys() - stalled.keys()):
        warn(
            f"topic/{name} {retaining[name].reason}, so only the object is deleted, as with kubectl; to delete the "
            f"topic and its records: strandline topics delete {topic_name(retaining[name].topic)}"
        )
    return {name: entry.topic for name, entry in retaining.items()} | stalled


def _delete_topics(
    target: Target, names: Sequence[str], warnings: Sequence[str], *, dry_run: bool, yes: bool
) -> None:
    """Delete topics with Kafka's API. Raises ClickException, and deletes nothing, if any of them does not exist."""
    admin = target.admin()
    for name in names:
        find_topic(admin, name)
    preview = preview_deletion(target, names)
    warn_each(warnings)
    if dry_run:
        for name in names:
            click.echo(f"topic/{name} deleted (dry run)")
        return
    preview.confirm(f"Delete {plural(len(names), 'topic')}?", yes=yes)
    _report_results("deleted", topic_changes.delete_topics(admin, names))


@topics.command()
@names_argument("topic", required=True)
@click.option(
    "--id",
    "topic_id",
    metavar="ID",
    help="Id of the topic.  [default: the last deleted]",
)
@click.option("--cluster-name", metavar="NAME", help="Undelete in Kubernetes, in the Cluster of this name.")
@click.option("--namespace", metavar="NAME", help="Namespace of that Cluster.")
@cluster_options
def undelete(
    names: Sequence[str],
    topic_id: str | None,
    cluster_name: str | None,
    namespace: str | None,
    target: Target,
) -> None:
    """Bring deleted topics back within their grace period, with their records, replicas and settings."""
    import asyncio

    from strandline_cli.commands.undelete import undelete_in_directory, undelete_in_kubernetes

    if topic_id is not None and len(names) > 1:
        raise click.UsageError("--id names one topic; undelete the others separately")
    if cluster_name is not None:
        asyncio.run(undelete_in_kubernetes(namespace, cluster_name, names, topic_id))
    elif target.server or namespace is not None:
        raise click.UsageError(
            "Kafka's protocol cannot undelete a topic, so name the cluster's store: --data-dir DIR for `strandline dev`, "
            "or --cluster-name NAME --namespace NAME for Kubernetes"
        )
    else:
        asyncio.run(undelete_in_directory(target.existing_data_dir, names, topic_id))


def _report_results(outcome: str | None, futures: Mapping[str, Future[Any]]) -> None:
    """Wait for the request of each topic, and print a line such as "topic/orders created" for each success.

    `outcome` is the end of that line. It is None for a request that only validates, whose success prints nothing. After
    all topics are handled, one ClickException reports all failures. NoResponseError is raised at once.
    """
    failures = []
    for name, future in futures.items():
        if (rejection := rejection_of(future)) is not None:
            # librdkafka sends a version of DeleteTopics whose response has no error message.
            is_deletion_forbidden = outcome == "deleted" and rejection == "Policy violation"
            advice = _DELETION_ADVICE if is_deletion_forbidden else ""
            message = f"topic {name}: {rejection}{advice}"
            # An error's advice may suggest a command with the placeholder NAME, so fill in the topic.
            failures.append(message.replace("describe NAME", f"describe {name}"))
        elif outcome is not None:
            click.echo(f"topic/{name} {outcome}")
    if failures:
        raise click.ClickException("\n".join(failures))
