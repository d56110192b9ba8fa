"""`strandline tier restore`: rebuilds a lost cluster from its bucket, before the new cluster first starts.

The *source* is the lost cluster, whose objects are only read. The *destination* is the place of the new cluster: a data
directory of `strandline dev`, or a Kubernetes namespace. The package `strandline_backup.restore` does the planning and
copying. No controller coordinates this kind of restore, so `_restore` has to take care of the steps and their order:

1. Check that the destination has nothing but what an earlier run of the same restore has left.
2. Plan which topics and objects to copy. A dry run only checks those objects, and stops here.
3. Store the new cluster's id and its source in the destination's ClusterState.
4. Copy the objects within the bucket, to keys under the new id.
5. Store the settings that brokers must obey, such as authorization.
6. Create the Topics and their PartitionSets, which make the records readable once brokers start.

Until the new cluster starts, the user can run the command again to resume it or to add topics. Each run is an *attempt*
with a higher number than those before it.

A step that cannot continue raises StalledError with a reason, to which `_explain_stall` adds the advice for this
command. The steps share one `World`, a snapshot of the destination's objects from before this run changed anything.
"""

import asyncio
import contextlib
import shlex
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import click

from strandline_backup.restore.as_of import Past
from strandline_backup.restore.objects import (
    is_left_by_restore,
    remove_outdated_topics,
    unstarted_partition_sets,
)
from strandline_backup.restore.plan import Choice
from strandline_backup.restore.planning import RestoreRequest
from strandline_backup.restore.procedure import Restore, Target, prepare_restore
from strandline_backup.restore.report import Report
from strandline_backup.restore.restorer import Progress
from strandline_backup.restore.source import (
    Source,
    SourceChangedError,
    StalledError,
    UnusableObjectsError,
    find_by_id,
    source_of,
)
from strandline_backup.restore.tails.unusable import TAILS_UNUSABLE
from strandline_backup.restore.tails.whole_cut import TRANSACTIONS_SPLIT
from strandline_backup.restore.target import POINT_UNUSABLE
from strandline_cli.output import plural
from strandline_cli.store.bucket import BucketChoice, opened, record_bucket
from strandline_cli.store.layout import CLUSTER_NAME, DataDir, LayoutError
from strandline_cli.store.opening import open_kubernetes
from strandline_cli.store.stored_cluster import read_world
from strandline_cluster.bucket.restore_status import ANNOTATION_RESTORED_AS_OF, RecoveryTarget
from strandline_cluster.model import (
    ANNOTATION_RESTORED_FROM,
    CLUSTER,
    CLUSTER_STATE,
    LABEL_CLUSTER,
    ClusterState,
    Topic,
    cluster_state_name,
    new_object,
)
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.reports.wording import first_names
from strandline_cluster.stores.patches import annotate_state
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import ClusterStore, StoreError
from strandline_cluster.validation.quantity import format_time, size
from strandline_operator.controller.world import World
from strandline_tiered.reading.cluster_catalog import next_attempt, read_clusters
from strandline_tiered.stores.object_store import ObjectStore, SourceFailed

PROGRESS_INTERVAL_S = 2.0
_MAX_ATTEMPTS = 10
_NOT_EMPTY = "NotEmpty"
"""The reason of a StalledError about a destination that holds something which this restore must not replace."""
_RESUME_ADVICE = "run the same command again to resume"


@dataclass(frozen=True, slots=True)
class RestoreOptions:
    """The command's options."""

    source: UUID
    """The id of the lost cluster."""
    choice: Choice
    """The topics to restore."""
    brokers: int | None
    """The size of the new cluster, or None to use the Cluster's size."""
    dry_run: bool
    deep: bool
    """Whether to read back and verify every copy."""
    target: RecoveryTarget = RecoveryTarget.POINT
    """Whether to restore all uploads, or to return to the last restore point, where no transaction is split."""
    allows_gaps: bool = False
    """Whether to leave out the records of missing or damaged objects, instead of failing."""
    as_of_ms: int | None = None
    """The earlier time at which to read a versioned bucket, or None for the present."""
    point_time: str = ""
    """The time of the restore point to return to, in RFC 3339, or an empty string for the newest point."""

    @property
    def as_of(self) -> str:
        """The earlier time in RFC 3339, or an empty string for the present."""
        return "" if self.as_of_ms is None else format_time(self.as_of_ms)


@dataclass(frozen=True, slots=True)
class Destination:
    """The place of the new cluster: a data directory, or a Kubernetes namespace."""

    store: ClusterStore
    cluster: str
    """The name of the Cluster."""
    where: str
    """The phrase that names the destination in messages."""
    layout: DataDir | None = None
    """The data directory, or None in Kubernetes."""
    namespace: str = ""
    """The Kubernetes namespace. Empty for a data directory."""


@contextlib.asynccontextmanager
async def in_directory(data_dir: Path, *, dry_run: bool) -> AsyncIterator[Destination]:
    """Yield a data directory as the destination, and lock it so that no cluster starts in it meanwhile.

    The directory and its store are created only if the restore will write to them. Otherwise an empty store in memory
    stands in, so that the command leaves nothing behind. Raises LayoutError.
    """
    layout = DataDir(data_dir)
    # Two kinds of run write nothing: a dry run, and one that `_check_unused` will reject because of a broker's volume.
    uses_store_file = layout.store_file.exists() or not (dry_run or layout.any_broker_volume())
    async with contextlib.AsyncExitStack() as stack:
        if uses_store_file:
            layout.acquire()
            stack.callback(layout.release)
        store = SqliteStore(layout.store_file if uses_store_file else ":memory:")
        stack.push_async_callback(store.close)
        yield Destination(
            store, await store.cluster_name(CLUSTER_NAME), f"the cluster in {layout.path}", layout
        )


@contextlib.asynccontextmanager
async def in_kubernetes(namespace: str | None, cluster: str) -> AsyncIterator[Destination]:
    """Connect to Kubernetes. The Cluster need not exist yet. Raises StoreError."""
    async with open_kubernetes(namespace) as store:
        where = f"the Cluster {cluster} in namespace {store.namespace}"
        yield Destination(store, cluster, where, namespace=store.namespace)


async def restore(
    choice: BucketChoice,
    open_destination: Callable[[], AbstractAsyncContextManager[Destination]],
    options: RestoreOptions,
) -> tuple[str, Report]:
    """Plan the restore and, unless it is a dry run, execute it. Return a headline and the report. Raises ClickException."""
    try:
        async with opened(choice) as bucket, open_destination() as destination:
            try:
                report = await _restore_with_retries(bucket, choice, destination, options)
            except StalledError as error:
                raise click.ClickException(
                    await _explain_stall(error, destination, choice, options)
                ) from error
    except LayoutError as error:
        raise click.ClickException(str(error)) from error
    except StoreError as error:
        raise click.ClickException(f"the cluster store: {error}; {_RESUME_ADVICE}") from error
    except SourceChangedError as error:
        raise click.ClickException(f"{error}; stop cluster {options.source}, and {_RESUME_ADVICE}") from error
    except SourceFailed as error:
        raise click.ClickException(
            f"the temporary directory cannot be used: {error}; {_RESUME_ADVICE}"
        ) from error
    as_of = f" as of {options.as_of}" if options.as_of else ""
    subject = f"cluster {options.source}{as_of} into {destination.where}"
    if report.is_done:
        return f"restored {subject}, which is cluster {report.plan.request.target_id}", report
    return f"would restore {subject}", report


async def _restore_with_retries(
    bucket: ObjectStore, choice: BucketChoice, destination: Destination, options: RestoreOptions
) -> Report:
    """Restore, and plan again if a running source deletes planned objects. Each attempt keeps the earlier copies."""
    for _ in range(_MAX_ATTEMPTS - 1):
        try:
            return await _restore(bucket, choice, destination, options)
        except SourceChangedError as error:
            click.echo(f"{error}; planning again", err=True)
    return await _restore(bucket, choice, destination, options)


async def _restore(
    bucket: ObjectStore, choice: BucketChoice, destination: Destination, options: RestoreOptions
) -> Report:
    """Take the steps in the module's docstring, and return the report. Raises StalledError."""
    store, name = destination.store, destination.cluster
    world = await read_world(store, name)
    await _check_unused(destination, world, options.source, options.as_of)
    source = await _find_source(bucket, options)
    # An earlier run, or the operator, may have chosen the id already. Keeping it lets this run reuse earlier copies.
    cluster_id = UUID(world.state.cluster_id) if world.state is not None else uuid4()
    request = RestoreRequest(
        replace(source, point_time=options.point_time),
        cluster_id,
        choice=options.choice,
        attempt=await next_attempt(bucket, cluster_id),
        started_at_ms=time.time_ns() // 1_000_000,
        target=options.target,
        strict=True,  # Each name in --topic and --leave-out must match a topic.
        allows_gaps=options.allows_gaps,
    )
    target = Target(store, bucket, destination.namespace, name, world.cluster, options.brokers)
    procedure = await prepare_restore(request, target)
    if procedure.plan.topics.deleted and not procedure.plan.topics.topics:
        raise StalledError(
            "InvalidSelection", "all topics are deleted; restore them with --include-deleted or --topic"
        )
    procedure = await _continue_earlier_run(procedure, request, target, world)
    if options.dry_run:
        await procedure.check_objects()
    else:
        await _mark_destination(destination, world, cluster_id, options)
        if destination.layout is not None:
            record_bucket(destination.layout, choice.location)
        await _execute(procedure, bucket, destination, world, deep=options.deep)
    report = procedure.report()
    report.notes += _next_steps(report, destination, world)
    return report


async def _mark_destination(
    destination: Destination, world: World, cluster_id: UUID, options: RestoreOptions
) -> None:
    """Store the new cluster's id and the restore's source, which `_check_unused` compares if the command is repeated."""
    store, name = destination.store, destination.cluster
    if world.state is None:
        await store.create(CLUSTER_STATE, ClusterState(cluster=name, cluster_id=str(cluster_id)).to_object())
    if options.as_of:
        await annotate_state(store, name, ANNOTATION_RESTORED_AS_OF, options.as_of)
    await annotate_state(store, name, ANNOTATION_RESTORED_FROM, str(options.source))


async def _execute(
    procedure: Restore, bucket: ObjectStore, destination: Destination, world: World, *, deep: bool
) -> None:
    """Copy the objects in the bucket, and then create the objects in the cluster store. Raises StalledError."""
    printer = asyncio.create_task(_print_progress(procedure.progress))
    try:
        await procedure.copy_objects(deep=deep)
    finally:
        printer.cancel()
    # The next steps delete what earlier attempts have left. If a later attempt has begun, this run would mistake its
    # work for such leftovers, so it must stop. Without a later attempt, the next free number directly follows this one.
    request = procedure.plan.request
    if await next_attempt(bucket, request.target_id) > request.attempt + 1:
        raise StalledError("Replaced", f"a later restore into {destination.where} has begun; let it finish")
    # This must precede `_store_cluster_settings`, which sets the time of the restore. Once that time is set, a repeated
    # run takes every remaining Topic as part of this restore (see `_topics_to_keep`).
    await remove_outdated_topics(destination.store, destination.cluster, procedure.planned_objects().topics)
    await _store_cluster_settings(procedure, destination, world)
    await procedure.create_objects()


async def _find_source(bucket: ObjectStore, options: RestoreOptions) -> Source:
    """Return the lost cluster as the bucket shows it now, or as it showed it at the time of --as-of."""
    if options.as_of_ms is not None:
        return await Past(bucket, options.as_of_ms, time.time_ns() // 1_000_000).source(options.source)
    clusters = await read_clusters(bucket)
    return source_of(bucket, find_by_id(clusters, str(options.source)), clusters)


async def _check_unused(destination: Destination, world: World, source: UUID, as_of: str) -> None:
    """Raise StalledError unless the destination is empty, or has only what an earlier run of this restore has left.

    A restore replaces the destination's state, so it must never run where a cluster may have records of its own. An
    earlier run counts as the same restore only if it had the same `source` and the same `as_of`, which is empty for the
    present.
    """
    volume = None if destination.layout is None else destination.layout.any_broker_volume()
    if volume is not None:
        raise StalledError(
            _NOT_EMPTY, f"{volume} has the volume of a broker, which may hold records that the bucket lacks"
        )
    unrestored_names = [
        topic.topic_name for topic in world.topics if ANNOTATION_RESTORED_FROM not in topic.meta.annotations
    ]
    if unrestored_names:
        raise StalledError(
            _NOT_EMPTY, f"it has {plural(len(unrestored_names), 'topic')} ({first_names(unrestored_names)})"
        )
    # This call is made only for its check. It raises StalledError if any partition is not from a restore or has had a
    # leader.
    await unstarted_partition_sets(destination.store, destination.cluster)
    if world.state is None:
        return
    if not world.state.cluster_id:
        raise StalledError(
            "NoId", f"{destination.where} has no id yet: wait until the operator has given it one"
        )
    if world.state.cluster_id == str(source):
        raise StalledError(
            _NOT_EMPTY, f"it is the cluster {source} itself: start it instead if its volumes are intact"
        )
    if world.state.restoring:
        raise StalledError(_NOT_EMPTY, "its spec.bootstrap is restoring it")
    state_object = await destination.store.get(CLUSTER_STATE, world.state.name)
    annotations = state_object["metadata"].get("annotations") or {}
    earlier_source = annotations.get(ANNOTATION_RESTORED_FROM)
    if earlier_source not in (None, str(source)):
        raise StalledError(_NOT_EMPTY, f"it is being restored from {earlier_source}")
    earlier_as_of = world.state.restored_as_of
    has_begun = bool(earlier_source or earlier_as_of)
    if has_begun and earlier_as_of != as_of:
        option = f"with --as-of {earlier_as_of}" if earlier_as_of else "without --as-of"
        raise StalledError(_NOT_EMPTY, f"its restore began {option}, and resumes only in the same way")


async def _continue_earlier_run(
    procedure: Restore, request: RestoreRequest, target: Target, world: World
) -> Restore:
    """Return a restore that also has the topics of an earlier run, even if the user did not select them again.

    A run deletes the copies that are not in its plan, so those topics would otherwise be lost. Raises StalledError if
    the two runs cannot be combined, because a topic has another id, is gone from the source, or would get another spec.
    """
    existing_ids = {
        topic_sets.topic_name: topic_sets.topic_id for topic_sets in world.sets if not topic_sets.deleting
    }
    for plan in procedure.plan.topics.topics:
        name = plan.keys.topic
        if name in existing_ids and existing_ids[name] != plan.keys.topic_id:
            raise StalledError(
                _NOT_EMPTY, f"it has another topic {name} from an earlier restore ({existing_ids[name]})"
            )

    earlier_topics = {topic.topic_name: topic for topic in _topics_to_keep(world)}
    # A topic with partitions is kept as NAME-ID, because the bucket can have several topics of one name. A topic that
    # was restored empty has a Topic object but no partitions, and thus no id yet, so it is kept by its name.
    names_to_keep = earlier_topics.keys() - existing_ids.keys()
    names_to_keep |= {f"{name}-{topic_id}" for name, topic_id in existing_ids.items()}
    if names_to_keep:
        procedure.plan.close()
        choice = request.choice._replace(kept=frozenset(names_to_keep))
        procedure = await prepare_restore(replace(request, choice=choice), target)

    planned_names = {plan.keys.topic for plan in procedure.plan.topics.topics}.union(INTERNAL_TOPICS)
    purged_names = sorted(existing_ids.keys() - planned_names)
    if purged_names:
        # This run would delete the copies of these topics.
        raise StalledError(
            _NOT_EMPTY,
            f"it has the only copy of topics that the source has since purged ({first_names(purged_names)})",
        )
    for topic in map(Topic.from_object, procedure.planned_objects().topics):
        old = earlier_topics.get(topic.topic_name)
        if old is None:
            continue
        if (old.partitions, old.replicas, old.config) != (topic.partitions, topic.replicas, topic.config):
            problem = "because an earlier restore had other options or the bucket has changed"
            raise StalledError(_NOT_EMPTY, f"Topic {old.name} exists with another spec, {problem}")
    return procedure


def _topics_to_keep(world: World) -> list[Topic]:
    """Return the destination's Topics that must stay in the plan.

    Topics outlive their Cluster, so a namespace can still have those that were restored for a previous Cluster. They
    are left out, unless a manifest was applied to them.
    """
    # A run removes the previous Cluster's leftovers, then sets this time, and only then creates Topics. If the time is
    # set, all Topics therefore belong to this restore.
    has_earlier_run = world.state is not None and world.state.restored_at_ms > 0
    return [topic for topic in world.topics if has_earlier_run or not is_left_by_restore(topic)]


async def _store_cluster_settings(procedure: Restore, destination: Destination, world: World) -> None:
    """Store the restored state that brokers must obey in the ClusterState, and create a local Cluster if there is none.

    This includes whether authorization is on. It must be stored before the PartitionSets are created, or else a broker
    could serve the records without their ACLs.
    """
    store, name = destination.store, destination.cluster
    state = ClusterState.from_object(await store.get(CLUSTER_STATE, cluster_state_name(name)))
    await store.patch_if(
        CLUSTER_STATE,
        state.name,
        uid=state.uid,
        tests=[
            ("/spec/clusterId", str(procedure.plan.request.target_id)),
            ("/spec/nextProducerIdBlock", state.next_producer_id_block),
        ],
        operations=procedure.state_operations(state, time.time_ns() // 1_000_000),
    )
    if destination.layout is not None and world.cluster is None:
        # `strandline dev` starts as many brokers as the Cluster has.
        spec: dict[str, Any] = {
            "replicas": procedure.brokers,
            "kafkaAdmin": "All",
            "deletionPolicy": "Retain",
        }
        if procedure.plan.source.contents.authorization:
            spec["authorization"] = {"type": "simple"}
        await store.create(CLUSTER, new_object(CLUSTER, name, spec))


async def _print_progress(progress: Progress) -> None:
    while True:
        await asyncio.sleep(PROGRESS_INTERVAL_S)
        segments = f"{progress.objects} of {plural(progress.objects_total, 'segment')}"
        sizes = f"{size(progress.bytes)} of {size(progress.bytes_total)}"
        click.echo(f"{segments}, {sizes}; {progress.objects_kept} were there already", err=True)


def _next_steps(report: Report, destination: Destination, world: World) -> Iterator[str]:
    """Yield what the user must do before the new cluster starts."""
    if destination.layout is None:
        yield f"the Cluster needs spec.replicas of at least {report.brokers}, and this bucket and prefix in spec.tiering"
    if report.plan.source.contents.authorization and world.cluster is None:
        if destination.layout is None:
            yield "the old cluster had authorization enabled, so no broker starts if the Cluster turns it off"
        else:
            yield "authorization is enabled, as in the old cluster; apply a Cluster with spec.authorization.superUsers"


async def _explain_stall(
    error: StalledError, destination: Destination, bucket: BucketChoice, options: RestoreOptions
) -> str:
    """Return the message for a restore that cannot continue: the problem, and what the user can do about it."""
    if error.reason == TRANSACTIONS_SPLIT:
        return f"{error.problem}. Pass the time that you choose as --point-time"
    if error.reason == TAILS_UNUSABLE:
        acceptance = f"To accept the loss, pass --point-time {error.whole_point_time}"
        return f"{error.problem}. Recover the object or allow access to it. {acceptance}"
    older_point = _whole_point_advice(error)
    if error.reason == POINT_UNUSABLE:
        return f"{error.problem}{older_point}{_newest_target_advice(options)}"
    if error.reason == "Damaged" and error.advice:
        return f"{error.problem}{older_point}. {_damage_advice(error, options)}"
    if error.reason != _NOT_EMPTY:
        return error.problem
    problem = f"{destination.where} is not empty: {error.problem}"
    if destination.layout is not None:
        new_directory = _unused_directory(destination.layout.path)
        command = shlex.join(
            (
                "strandline",
                "tier",
                "restore",
                *_restore_arguments(bucket, options),
                "--data-dir",
                str(new_directory),
            )
        )
        return f"{problem}. Leave it as it is, and restore into a new directory:\n  {command}"
    if options.as_of:
        # The destination may be the running source, so the message must not offer to delete it.
        return f"{problem}. Leave it as it is, and restore into another --namespace"
    removal = await _removal_command(destination)
    return (
        f"{problem}. Restore into another --namespace, which deletes nothing. Or remove the Cluster with this command, and "
        "restore before you apply it again. It erases the volumes, with all records that are not in the bucket, and leaves "
        f"the bucket as it is because it deletes the Cluster first:\n  {removal}"
    )


def _whole_point_advice(error: StalledError) -> str:
    """Return a sentence to append if another restore point could be restored, or else an empty string."""
    if error.whole_point_time:
        return f". --point-time {error.whole_point_time} returns to it, and leaves out all later records"
    return ""


def _newest_target_advice(options: RestoreOptions) -> str:
    """Return a sentence to append if the restore returns to a restore point, or else an empty string."""
    if options.target is RecoveryTarget.POINT:
        return ". --recovery-target newest restores all uploads, which may split transactions"
    return ""


def _damage_advice(error: StalledError, options: RestoreOptions) -> str:
    verify = f"strandline tier verify --deep --cluster {options.source}"
    if options.as_of:
        verify += f" --as-of {options.as_of}"
    advice = f"--leave-out TOPIC restores all but a topic; `{verify}` shows all damage{_newest_target_advice(options)}"
    if isinstance(error, UnusableObjectsError):
        return f"--allow-gaps leaves out only the records of unusable objects, and reports each gap; {advice}"
    return advice


def _unused_directory(path: Path) -> Path:
    """Return the first of `PATH-restored`, `PATH-restored-2` and so on that does not exist."""
    candidate = path.with_name(f"{path.name}-restored")
    number = 1
    while candidate.exists():
        number += 1
        candidate = path.with_name(f"{path.name}-restored-{number}")
    return candidate


async def _removal_command(destination: Destination) -> str:
    """Return a shell command with which the user can empty a destination in Kubernetes. It is only printed.

    The Cluster is deleted first, and each step runs only if the previous one has succeeded. If a Topic were deleted
    while its Cluster exists, that cluster would purge the topic, including its objects in the bucket.
    """
    delete = f"kubectl delete --namespace {destination.namespace} --ignore-not-found"
    steps = [f"{delete} --cascade=foreground clusters.strandline.io {destination.cluster}"]
    world = await read_world(destination.store, destination.cluster)
    topics = [topic.name for topic in world.topics]
    if topics:
        steps.append(f"{delete} topics.strandline.io {' '.join(topics)}")
    kinds = "partitionsets.strandline.io,clusterstates.strandline.io,leases,persistentvolumeclaims"
    steps.append(f"{delete} {kinds} --selector {LABEL_CLUSTER}={destination.cluster}")
    return " && ".join(steps)


def _restore_arguments(bucket: BucketChoice, options: RestoreOptions) -> Iterator[str]:
    """Yield the options that repeat this restore, without the destination, so that a message can suggest another one."""
    location, choice = bucket.location, options.choice
    values = (
        ("--bucket", location.name),
        ("--endpoint-url", location.endpoint_url),
        ("--region", bucket.region),
        ("--path-style", bucket.path_style if bucket.path_style != "auto" else None),
        ("--ca-file", bucket.ca_file),
        ("--credentials-directory", bucket.credentials_directory),
        ("--encryption-type", bucket.encryption.type if bucket.encryption else None),
        ("--encryption-key-id", bucket.encryption.key_id if bucket.encryption else None),
        ("--from", options.source),
        *(("--topic", name) for name in sorted(choice.topics)),
        *(("--leave-out", name) for name in sorted(choice.left_out)),
        ("--brokers", options.brokers),
        ("--as-of", options.as_of),
        ("--recovery-target", "newest" if options.target is RecoveryTarget.NEWEST else None),
        ("--point-time", options.point_time),
    )
    for option, value in values:
        if value:
            yield option
            yield str(value)
    flags = (
        ("--include-deleted", choice.include_deleted),
        ("--allow-gaps", options.allows_gaps),
        ("--deep", options.deep),
        ("--dry-run", options.dry_run),
    )
    for flag, is_set in flags:
        if is_set:
            yield flag
