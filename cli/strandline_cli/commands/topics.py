"""`strandline topics`: lists, describes, creates, alters, deletes and undeletes topics.

For a local cluster, `list` and `describe` read the cluster store, which has more detail than the Kafka protocol and is
available while brokers are stopped. `undelete` always uses the store. Everything else uses a Kafka client.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import click

from strandline_cli.client.admin.topics import count_topics, describe_partitions, describe_settings
from strandline_cli.client.config_options import (
    config_option,
    incremental_changes,
    parse_assignments,
    parse_changes,
    unset_option,
)
from strandline_cli.client.connection import (
    NoResponseError,
    Option,
    Target,
    UnknownTopicError,
    cluster_options,
    find_topic,
    is_error,
    names_argument,
    no_topic,
    permitted_topics,
    result_of,
)
from strandline_cli.client.denials import needs, user_of
from strandline_cli.commands import topic_contents, topic_copy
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
    yes_option,
)
from strandline_cli.store.layout import DataDir
from strandline_cli.topic_losses import TopicChange

if TYPE_CHECKING:
    from concurrent.futures import Future

    from confluent_kafka.admin import AdminClient

    from strandline_cluster.model import Object, PartitionSet
    from strandline_cluster.sqlite_store import SqliteStore

_MAX_COUNTED_PARTITIONS = 1_000
_MAX_LISTED_DELETED = 10
_WIDE_COLUMNS = ("UNPROTECTED", "STORED", "AGE")
_COUNT_TIMEOUT_S = 3.0
"""A list must not wait long for a broker, because people use it to find out what is wrong."""
_DELETION_ADVICE = (
    "; if a tenant declares the topic or spec.kafkaAdmin protects it, delete its Topic resource instead. Internal topics "
    "cannot be deleted"
)
_REMOTE_DELETION = (
    "the records will be purged after the Topic's deletionGracePeriod (24h by default), regardless of its "
    "deletionPolicy. To get them back until then: strandline topics undelete {names}, with --data-dir DIR, or on "
    "Kubernetes with --cluster-name NAME --namespace NAME. Clusters other than Strandline delete them at once"
)


@click.group(cls=Commands, default="list", elsewhere=("produce", "consume"))
def topics() -> None:
    """List topics, or describe, create, change, copy, delete and undelete them.

    Without a subcommand this lists topics, with the options of `list`: strandline topics -o json.
    """


topics.add_command(topic_copy.copy)


# -- queries ------------------------------------------------------------------------------------------------------------


@topics.command("list")
@names_argument("topic")
@output_option
@cluster_options
def list_topics(names: Sequence[str], output: str, target: Target) -> None:
    """List all topics, or the named topics.

    RECORDS is counted as in `describe`, for a list of up to 1,000 partitions. SIZE is one copy of the log with its
    part in the bucket, rounded to two digits; the console instead adds up all replicas on the volumes.
    """
    if target.server:
        _list_remote(target, names, output)
        return
    import time

    from strandline_cli.commands import inspect
    from strandline_cli.store import summary
    from strandline_cluster.model import TOPIC

    table: list[summary.Row] = []
    deleted: set[str] = set()

    async def read(store: SqliteStore) -> None:
        objects, _ = await store.list(TOPIC)
        slices = await inspect.read_slices(store)
        stand_ins = summary.retained_topics(slices, map(summary.topic_name, objects))
        retained = [obj["metadata"]["name"] for obj in stand_ins]
        if names:
            objects, retained = _chosen(names, objects, retained)
            slices = [slice_ for slice_ in slices if slice_.topic_name in retained]
        else:
            deleted.update(slice_.topic_name for slice_ in slices if slice_.deleting)
        found = {"apiVersion": "v1", "kind": "List", "items": objects, "withoutTopicObject": retained}
        single = objects[0] if len(names) == 1 and objects else found
        every = sorted([*map(summary.topic_name, objects), *retained])
        if not print_object(output, single, (f"topic/{name}" for name in every)):
            now_ms = time.time_ns() // 1_000_000
            columns, *rows = summary.topic_table(objects, slices, now_ms, wide=output == WIDE)
            if not rows and await _is_restoring(store):
                click.echo(
                    "no topics until the restore from the bucket ends; see: strandline status", err=True
                )
                return
            shown = [at for at, column in enumerate(columns) if output == WIDE or column not in _WIDE_COLUMNS]
            rows = inspect.with_current_readiness(target.existing_data_dir, columns, rows)
            table.extend(tuple(row[at] for at in shown) for row in (columns, *rows))

    inspect.with_store(target.existing_data_dir, read)
    if table:
        _print_table(target, table[0], table[1:])
        _print_deleted(sorted(deleted))


def _print_deleted(names: Sequence[str]) -> None:
    if names:
        unlisted = len(names) - _MAX_LISTED_DELETED
        shown = ", ".join(names[:_MAX_LISTED_DELETED]) + (f" and {unlisted} more" if unlisted > 0 else "")
        click.echo(f"deleted, but not purged yet: {shown}; see: strandline topics undelete --help", err=True)


async def _is_restoring(store: SqliteStore) -> bool:
    from strandline_cluster.model import CLUSTER_STATE, ClusterState

    return any(ClusterState.from_object(obj).restoring for obj in (await store.list(CLUSTER_STATE))[0])


def _chosen(
    names: Sequence[str], objects: Sequence[Object], retained: Sequence[str]
) -> tuple[list[Object], list[str]]:
    """Select topics by Kafka name or object name. Raises ClickException for an unknown name."""
    from strandline_cli.store.summary import topic_name

    known = {name: obj for obj in objects for name in (obj["metadata"]["name"], topic_name(obj))}
    for name in names:
        if name not in known and name not in retained:
            raise _unknown(name, {*known, *retained})
    chosen = {id(known[name]): known[name] for name in names if name in known}
    return list(chosen.values()), [name for name in names if name in retained]


def _unknown(name: str, known: set[str]) -> click.ClickException:
    from strandline_cluster.validation.schema import did_you_mean

    return UnknownTopicError(
        f"there is no topic {name}{did_you_mean(name, known)}; list them with: strandline topics", name
    )


def _record_counts(target: Target, partition_counts: Mapping[str, int]) -> dict[str, int]:
    """Return the topics' record counts, as far as the brokers report them."""
    if not target.server and not DataDir(target.data_dir).in_use():
        return {}
    if sum(partition_counts.values()) > _MAX_COUNTED_PARTITIONS:
        warn(f"records are counted for up to {_MAX_COUNTED_PARTITIONS:,} partitions; name the topics")
        return {}
    brief = replace(target, connect_timeout_s=_COUNT_TIMEOUT_S)
    try:
        return count_topics(brief, brief.admin(), partition_counts, _COUNT_TIMEOUT_S)
    except click.ClickException as error:
        warn(f"records are not counted: {error.message}")
        return {}


def _print_table(target: Target, columns: Sequence[str], rows: Sequence[tuple[str, ...]]) -> None:
    """Print a table of topics, and add their record counts."""
    if rows:
        counts = _record_counts(target, {row[0]: int(row[columns.index("PARTITIONS")] or 0) for row in rows})
        at = columns.index("REASON") if "REASON" in columns else len(columns)
        counted = [(*row[:at], str(counts.get(row[0], "-")), *row[at:]) for row in rows]
        click.echo(format_table((*columns[:at], "RECORDS", *columns[at:]), counted))
    elif target.server and target.settings.get("security.protocol", "PLAINTEXT").upper() != "PLAINTEXT":
        click.echo(printable(f"no topics that {user_of(target.settings)} may describe"), err=True)
    else:
        click.echo(
            "no topics; a client that writes to one creates it, or use a manifest: strandline apply -f topic.yaml",
            err=True,
        )


def _list_remote(target: Target, names: Sequence[str], output: str) -> None:
    from strandline_cluster.internal_topics import INTERNAL_TOPICS
    from strandline_cluster.model import TOPIC

    found = target.metadata().topics
    for name in names:
        if name not in found:
            raise _unknown(name, set(found))
    items: list[dict[str, Any]] = []
    for name in sorted(names or found.keys() - INTERNAL_TOPICS):
        parts = found[name].partitions.values()
        status = {
            "partitions": len(parts),
            "replicas": max((len(partition.replicas) for partition in parts), default=0),
            "underReplicated": sum(len(partition.isrs) < len(partition.replicas) for partition in parts),
            "offline": sum(partition.leader < 0 for partition in parts),
        }
        items.append({"kind": TOPIC, "metadata": {"name": name}, "status": status})
    # Use the same structure as for a local cluster, so that scripts work with both.
    shown = listed(items, one=len(names) == 1)
    if not print_object(output, shown, (f"topic/{item['metadata']['name']}" for item in items)):
        rows = [
            (item["metadata"]["name"], str(not item["status"]["offline"]), *map(str, item["status"].values()))
            for item in items
        ]
        _print_table(target, ("NAME", "READY", "PARTITIONS", "REPLICAS", "UNDER-REPLICATED", "OFFLINE"), rows)


@topics.command()
@names_argument("topic")
@output_option
@cluster_options
def describe(names: Sequence[str], output: str, target: Target) -> None:
    """Show the partitions, offsets, record counts, tiers, consumers and settings of topics.

    RECORDS is exact for a partition of up to 2,000 offsets that you may read, and otherwise an upper limit.
    """
    if target.server:
        _describe_remote(target, names, output)
        return
    from strandline_cli.commands import inspect
    from strandline_cli.store import summary
    from strandline_cluster.model import TOPIC

    found: list[tuple[Object, list[PartitionSet]]] = []

    async def read(store: SqliteStore) -> None:
        objects, _ = await store.list(TOPIC)
        slices = [slice_ for slice_ in await inspect.read_slices(store) if not slice_.deleting]
        known = {summary.topic_name(obj) for obj in objects} | {slice_.topic_name for slice_ in slices}
        found.extend(_find_stored(name, objects, slices, known) for name in names or sorted(known))

    inspect.with_store(target.existing_data_dir, read)
    contents = {
        slices[0].topic_name: {"partitions": summary.partition_objects(slices)}
        for _, slices in found
        if slices
    }
    if contents and output != NAME:
        try:
            topic_contents.add_contents(target, target.admin(), contents)
        except click.ClickException as error:
            warn(f"this is the stored state, without offsets and consumers: {error.message}")
    inspect.describe_objects(found, output, contents)


def _find_stored(
    name: str, objects: Sequence[Object], slices: Sequence[PartitionSet], known: set[str]
) -> tuple[Object, list[PartitionSet]]:
    """Find a stored topic by object name or Kafka name."""
    from strandline_cli.store.summary import topic_name
    from strandline_cluster.internal_topics import INTERNAL_TOPICS

    obj = next((o for o in objects if name in (o["metadata"]["name"], topic_name(o))), None)
    kafka_name = topic_name(obj) if obj is not None else name
    parts = [slice_ for slice_ in slices if slice_.topic_name == kafka_name]
    if obj is None and not parts:
        raise _unknown(name, known)
    if obj is None:
        obj = {"kind": "Topic", "metadata": {"name": name}, "spec": {}, "status": {}}
        why = "it was deleted with policy Retain; re-apply it to manage it"
        if name in INTERNAL_TOPICS:
            why = "it is an internal topic"
        click.echo(f"{name} has no Topic object: {why}", err=True)
    return obj, parts


def _describe_remote(target: Target, names: Sequence[str], output: str) -> None:
    from strandline_cluster.internal_topics import INTERNAL_TOPICS

    admin = target.admin()
    wanted = names or sorted(admin.list_topics(timeout=30).topics.keys() - INTERNAL_TOPICS)
    found = [_described(admin, name) for name in wanted]
    if found and output != NAME:
        topic_contents.add_contents(target, admin, {topic["name"]: topic for topic in found})
    shown = found[0] if len(names) == 1 else {"items": found}
    if print_object(output, shown, (f"topic/{topic['name']}" for topic in found)):
        return
    for topic in found:
        rows = [
            (
                *(_cell(part[key]) for key in ("partition", "leader", "replicas", "isr")),
                *topic_contents.cells(part),
            )
            for part in topic["partitions"]
        ]
        columns = ("PARTITION", "LEADER", "REPLICAS", "IN-SYNC", *topic_contents.COLUMNS)
        topic_contents.print_contents(topic["name"], topic, columns, rows)
        for key, value in topic["config"].items():
            click.echo(printable(f"{key}={value}"))


def _described(admin: AdminClient, name: str) -> dict[str, Any]:
    partitions, settings = describe_partitions(admin, name), describe_settings(admin, name)
    if settings is None:
        _warn([f"topic/{name}: its settings are omitted, because they need the permission DescribeConfigs"])
    return {
        "name": name,
        "config": {setting.name: setting.value for setting in settings or () if not setting.is_default},
        "partitions": [
            {
                "partition": partition.partition,
                "leader": partition.leader,
                "replicas": partition.replicas,
                "isr": partition.isr,
                "first": partition.start,
                "end": partition.end,
            }
            for partition in partitions
        ],
    }


def _cell(value: Any) -> str:
    return ",".join(map(str, value)) if isinstance(value, list) else "none" if value is None else str(value)


# -- changes ----------------------------------------------------------------------------------------------------------


_config_option = config_option("Topic setting, such as retention.ms=7d.")


@topics.command()
@names_argument("topic", required=True)
@click.option(
    "-p", "--partitions", type=click.IntRange(1), help="Number of partitions.  [default: the cluster's]"
)
@click.option(
    "-r",
    "--replicas",
    cls=Option,
    aliases=("--replication-factor",),
    type=click.IntRange(1),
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
    from confluent_kafka.admin import NewTopic  # type: ignore[attr-defined]

    config = parse_assignments(assignments)
    wanted = [
        NewTopic(name, num_partitions=partitions or -1, replication_factor=replicas or -1, config=config)
        for name in names
    ]
    target.warn_about_deleted(names)
    _report_results("created", target.admin().create_topics(wanted, request_timeout=30))


@topics.command()
@names_argument("topic", required=True)
@click.option(
    "-p", "--partitions", type=click.IntRange(1), help="New number of partitions. It can only increase."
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
    from confluent_kafka.admin import ConfigResource, NewPartitions  # type: ignore[attr-defined]

    wanted = parse_changes(assignments, unset)
    changes = incremental_changes(wanted)
    if not changes and not partitions:
        raise click.UsageError(
            f"no change given; for example: strandline topics alter {names[0]} --config retention.ms=7d"
        )
    admin = target.admin()
    for name in names:
        (find_topic if partitions else _check_configurable)(admin, name)
    more = [NewPartitions(name, partitions) for name in names] if partitions else []
    resources = [
        ConfigResource(ConfigResource.Type.TOPIC, name, incremental_configs=changes) for name in names
    ]

    def configure(*, validate_only: bool) -> dict[str, Future[Any]]:
        futures = admin.incremental_alter_configs(resources, request_timeout=30, validate_only=validate_only)
        return {resource.name: future for resource, future in futures.items()}

    # Everything is validated first, so that a rejected command changes nothing.
    if more:
        _report_results(None, admin.create_partitions(more, request_timeout=30, validate_only=True))
    if changes:
        _report_results(None, configure(validate_only=True))
    planned = [_read_change(admin, name, wanted, adds_partitions=bool(more)) for name in names]
    _warn_about_changes(target, planned)
    losses = preview_changes(target, planned)
    confirm_losses(losses, "Apply this change?", yes=yes or dry_run)
    suffix = " (dry run)" if dry_run else ""
    if changes:
        _report_results(f"configured{suffix}", configure(validate_only=dry_run))
    if more:
        futures = admin.create_partitions(more, request_timeout=30, validate_only=dry_run)
        _report_results(f"has {plural(partitions or 0, 'partition')}{suffix}", futures)


def _warn_about_changes(target: Target, changes: Sequence[TopicChange]) -> None:
    """Name the settings that reduce a topic's protection, and the manifests that will undo the changes."""
    from strandline_cli.store.apply_plan import manifest_warning
    from strandline_cli.store.stored_cluster import read_local_world
    from strandline_operator.controller.losses import config_losses

    world = None if target.server else read_local_world(target.data_dir)
    for change in changes:
        _warn(f"topic/{change.topic}: {loss}" for loss in config_losses(change.before, change.after))
        owner = world.owner(change.topic) if world else None
        if owner and (warning := manifest_warning(change.topic, owner.meta.annotations)):
            warn(warning)


def _check_configurable(admin: AdminClient, name: str) -> None:
    """Raise ClickException for an unknown topic. AlterConfigs does not include Describe, which `find_topic` needs."""
    from confluent_kafka import KafkaError
    from confluent_kafka.admin import ConfigResource  # type: ignore[attr-defined]

    resource = ConfigResource(ConfigResource.Type.TOPIC, name)
    if is_error(
        admin.describe_configs([resource], request_timeout=30)[resource], KafkaError.UNKNOWN_TOPIC_OR_PART
    ):
        raise no_topic(admin, name)


def _read_change(
    admin: AdminClient, name: str, wanted: Mapping[str, str | None], *, adds_partitions: bool
) -> TopicChange:
    """Return a topic's settings before and after a change. None resets a setting to its default."""
    from confluent_kafka.admin import ConfigResource, ConfigSource  # type: ignore[attr-defined]

    from strandline_cluster.topic_config import usable

    # AlterConfigs includes DescribeConfigs, but the permission to add partitions does not.
    if not wanted and not permitted_topics(admin, [name], "DESCRIBE_CONFIGS"):
        return TopicChange(name, {}, {}, adds_partitions)
    resource = ConfigResource(ConfigResource.Type.TOPIC, name)
    entries = result_of(admin.describe_configs([resource], request_timeout=30)[resource])
    before = {key: entry.value for key, entry in entries.items() if entry.value is not None}
    after = {key: value for key, value in {**before, **wanted}.items() if value is not None}
    for key in entries.keys() - after.keys():
        own = ConfigSource.DYNAMIC_TOPIC_CONFIG.value
        inherited = [
            synonym.value
            for synonym in entries[key].synonyms.values()
            if synonym.source != own and synonym.value
        ]
        if inherited:
            after[key] = inherited[0]
    return TopicChange(name, usable(before, tiering=True), usable(after, tiering=True), adds_partitions)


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
    deletes, and prompts on a terminal.

    In a data directory, the name of a Topic object that conflicts with an older one deletes only that object. As with
    kubectl, so does `strandline delete topic NAME` for a Topic from a manifest with deletionPolicy Retain.
    """
    if target.server:
        _delete_topics(
            target, names, [_REMOTE_DELETION.format(names=" ".join(names))], dry_run=dry_run, yes=yes
        )
        return
    import asyncio

    from strandline_cli.commands import stalled_topics
    from strandline_cli.commands.undelete import deletion_warnings
    from strandline_cli.store.summary import topic_name

    stalled = asyncio.run(stalled_topics.find(target.existing_data_dir, names))
    parent = click.get_current_context().parent
    if parent is not None and parent.command.name == "delete":
        retaining = asyncio.run(stalled_topics.find_retaining(target.existing_data_dir, names))
        for name in sorted(retaining.keys() - stalled.keys()):
            warn(
                f"topic/{name} has deletionPolicy Retain, so only the object is deleted, as with kubectl; to delete the "
                f"topic and its records: strandline topics delete {topic_name(retaining[name])}"
            )
        stalled = retaining | stalled
    if existing := [name for name in names if name not in stalled]:
        warnings = asyncio.run(deletion_warnings(target.existing_data_dir, existing))
        _delete_topics(target, existing, warnings, dry_run=dry_run, yes=yes)
    for name, obj in stalled.items():
        if not dry_run:
            asyncio.run(stalled_topics.delete(target.existing_data_dir, obj))
        click.echo(f"topic/{name} deleted{' (dry run)' if dry_run else ''}")


def _delete_topics(
    target: Target, names: Sequence[str], warnings: Sequence[str], *, dry_run: bool, yes: bool
) -> None:
    """Delete topics with Kafka's API. Raises ClickException, and deletes nothing, if any of them does not exist."""
    admin = target.admin()
    for name in names:
        find_topic(admin, name)
    losses = preview_deletion(target, names)
    _warn(warnings)
    if dry_run:
        for name in names:
            click.echo(f"topic/{name} deleted (dry run)")
        return
    confirm_losses(losses, f"Delete {plural(len(names), 'topic')}?", yes=yes)
    _report_results("deleted", admin.delete_topics(list(names), request_timeout=30))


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


def _warn(warnings: Iterable[str]) -> None:
    for warning in warnings:
        warn(warning)


def _report_results(done: str | None, futures: Mapping[str, Future[Any]]) -> None:
    """Print `done` for each topic that succeeded. Raises ClickException for the others."""
    failures = []
    for name, future in futures.items():
        try:
            result_of(future)
        except NoResponseError:
            raise
        except click.ClickException as error:
            # librdkafka sends a version of DeleteTopics whose response has no error message.
            advice = _DELETION_ADVICE if (done, error.message) == ("deleted", "Policy violation") else ""
            failures.append(
                f"topic {name}: {error.message}{advice}".replace("describe NAME", f"describe {name}")
            )
        else:
            if done is not None:
                click.echo(f"topic/{name} {done}")
    if failures:
        raise click.ClickException("\n".join(failures))
