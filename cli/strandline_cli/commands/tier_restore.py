"""`strandline tier restore`: creates a new cluster from the contents of a bucket (design 7.3, docs/guides/recovery.md).

The target is a `strandline dev` data directory or a Kubernetes namespace, and must be empty. The order of the writes
makes an interruption safe:

1. The ClusterState records the new cluster's id, the source cluster and the start time. An interrupted restore can then
   resume, and a restore from another source is rejected.
2. Segments, pages and manifests are copied to the new cluster's prefix, followed by the group offset snapshots.
3. PartitionSets, which make the partitions visible to brokers, and Topics are created last.

Restored partitions have no leader and an empty ISR, because their records are only in the bucket. They are
*recovering*: the first leader starts at the manifest's end offset, in a higher epoch than the one stored here, and
accepts records only after it has written its own manifest.
"""

from __future__ import annotations

import contextlib
import itertools
import shlex
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any
from uuid import UUID, uuid4

import click
import orjson

from strandline_broker.cluster import internal_topics, placement
from strandline_broker.cluster.internal_topics import partition_for
from strandline_broker.cluster.model import (
    ANNOTATION_RESTORED_FROM,
    CLUSTER,
    CLUSTER_STATE,
    LABEL_CLUSTER,
    MALFORMED,
    NO_LEADER,
    PARTITION_SET,
    SLICE_SIZE,
    TOPIC,
    BrokerIdentity,
    Cluster,
    ClusterState,
    Object,
    PartitionSet,
    PartitionState,
    Topic,
    TopicOwner,
    cluster_state_name,
    new_object,
    new_partition_set,
    topic_object_name,
)
from strandline_broker.cluster.restore_status import ANNOTATION_NEEDS_AUTHORIZATION, ANNOTATION_RESTORED_AT
from strandline_broker.cluster.sqlite_store import SqliteStore
from strandline_broker.cluster.store import AlreadyExists, ClusterStore, NotFound, StoreError
from strandline_broker.cluster.topic_config import InvalidTopicConfig
from strandline_cli.commands.tier_bucket import BucketChoice, opened
from strandline_cli.dev.bucket import record_bucket
from strandline_cli.output import format_table, plural
from strandline_cli.restore.access import RestoredAccess, first_producer_id_block, restore_access
from strandline_cli.restore.batch_check import BatchCheck
from strandline_cli.store.layout import CLUSTER_NAME, DataDir, LayoutError
from strandline_cli.store.stored_cluster import read_world
from strandline_operator.validation.manifests import validate
from strandline_operator.validation.quantity import format_time, parse_time_ms, size
from strandline_operator.validation.schema import ManifestError
from strandline_tiered.cluster_catalog import read_clusters, register_restore
from strandline_tiered.cluster_record import ClusterRecord, Contents, Lineage
from strandline_tiered.envelope import FormatError
from strandline_tiered.inspection import clusters
from strandline_tiered.lineage import superseded_by_restore
from strandline_tiered.newest_objects import load_newest_record
from strandline_tiered.object_store import NoSuchObject, ObjectStore, SourceFailed
from strandline_tiered.restore import BucketRestore, Progress, read_cluster
from strandline_tiered.restore_plan import (
    DELETED,
    SNAPSHOT_TOPICS,
    TIERING,
    Choice,
    FoundTopic,
    GroupReport,
    OffsetsPlan,
    Tiers,
    TopicPlan,
    TopicsPlan,
    plan_offsets,
    plan_topics,
)

if TYPE_CHECKING:
    from contextlib import AbstractAsyncContextManager

    from strandline_tiered.bucket_location import BucketLocation

RESTORE_COLUMNS = ("TOPIC", "PARTITION", "START", "END", "HIGH-WATERMARK", "GAP", "BYTES")
GROUP_COLUMNS = ("GROUP", "OFFSETS", "MOVED-BACK", "LEFT-OUT")
SHARE_GROUP_COLUMNS = ("SHARE-GROUP", *GROUP_COLUMNS[1:])

_MIN_ISR = "min.insync.replicas"

DEFAULT_BROKERS = 3
_MAX_NAMES = 5
"""Maximum number of names in an error message."""

PROGRESS_INTERVAL_S = 2.0


@dataclass(frozen=True, slots=True)
class RestoreOptions:
    """The command's options. `brokers` is None to use the Cluster's size. `deep` reads back and verifies every copy."""

    source: UUID
    choice: Choice
    brokers: int | None
    dry_run: bool
    deep: bool


@dataclass(frozen=True, slots=True)
class Restore:
    """The plan of a restore. `progress` is set once the restore has completed."""

    source: UUID
    target: str
    cluster_id: UUID
    topics: TopicsPlan
    offsets: OffsetsPlan
    progress: Progress | None = None
    access: RestoredAccess | None = None


async def restore(
    bucket: BucketChoice,
    open_target: Callable[[], AbstractAsyncContextManager[Target]],
    options: RestoreOptions,
) -> Restore:
    """Plan the restore and, unless it is a dry run, execute it. Raises ClickException."""
    async with opened(bucket) as store, _translate_errors(options.source), open_target() as target:
        try:
            _check_volumes(target)
            await check_empty(target, options.source)
            identity = await identify(target, options.source)
            return await _plan_and_copy(store, bucket.location, target, identity, options)
        except NotEmptyError as error:
            raise TargetError(f"{error}. {await _empty_target_advice(target, bucket, options)}") from error
    raise AssertionError("one of them raised")


async def _empty_target_advice(target: Target, bucket: BucketChoice, options: RestoreOptions) -> str:
    """Return instructions for getting an empty target, ending with the command to run.

    The instructions must never delete a Topic while its Cluster exists. The old cluster would mark the topic as deleted
    in the bucket, and purge it after the grace period.
    """
    if target.layout is not None:
        path = target.layout.path
        names = (f"{path.name}-restored{f'-{number}' if number > 1 else ''}" for number in itertools.count(1))
        unused = next(path.with_name(name) for name in names if not path.with_name(name).exists())
        command = shlex.join(
            ("strandline", "tier", "restore", *_arguments(bucket, options), "--data-dir", str(unused))
        )
        return f"Leave it as it is, and restore into a new directory:\n  {command}"
    assert target.store is not None, "only a directory can lack a store"
    delete = f"kubectl delete --namespace {target.namespace} --ignore-not-found"
    steps = [f"{delete} --cascade=foreground clusters.strandline.io {target.cluster}"]
    if topics := [topic.name for topic in (await read_world(target.store, target.cluster)).topics]:
        steps.append(f"{delete} topics.strandline.io {' '.join(topics)}")
    kinds = "partitionsets.strandline.io,clusterstates.strandline.io,leases,persistentvolumeclaims"
    steps.append(f"{delete} {kinds} --selector {LABEL_CLUSTER}={target.cluster}")
    return (
        "Restore into another --namespace, which deletes nothing. Or remove the Cluster with "
        "this command. It erases the volumes, with all records that are not in the bucket, and leaves the bucket as it is "
        f"because it deletes the Cluster first:\n  {' && '.join(steps)}"
    )


def _arguments(bucket: BucketChoice, options: RestoreOptions) -> Iterator[str]:
    """Yield the command line of this restore without its target."""
    location, choice = bucket.location, options.choice
    values = (
        ("--bucket", location.name),
        ("--endpoint-url", location.endpoint_url),
        ("--region", bucket.region),
        ("--path-style", bucket.path_style if bucket.path_style != "auto" else None),
        ("--ca-file", bucket.ca_file),
        ("--credentials-directory", bucket.credentials_directory),
        ("--from", options.source),
        *(("--topic", name) for name in sorted(choice.topics)),
        *(("--leave-out", name) for name in sorted(choice.left_out)),
        ("--brokers", options.brokers),
    )
    yield from (word for flag, value in values if value for word in (flag, str(value)))
    flags = (
        ("--include-deleted", choice.include_deleted),
        ("--deep", options.deep),
        ("--dry-run", options.dry_run),
    )
    yield from (flag for flag, is_set in flags if is_set)


async def _plan_and_copy(
    store: ObjectStore, location: BucketLocation, target: Target, identity: Identity, options: RestoreOptions
) -> Restore:
    found = await read_cluster(store, options.source)
    if not found:
        there = [str(one) async for one in clusters(store)]
        raise click.ClickException(
            f"there is no cluster {options.source} in the bucket; there {'are' if there else 'is none'}"
            f"{': ' if there else ''}{', '.join(there)}"
        )
    topics = plan_topics(found, target=identity.cluster_id, choice=options.choice, tiers=tiers)
    earlier = await _restored_earlier(target, found, topics.topics, identity)
    # The snapshots replace those of an earlier run, so they must include the offsets of its topics.
    offsets = plan_offsets(
        found,
        (*earlier, *topics.topics),
        target=identity.cluster_id,
        choice=options.choice,
        partition_of=partition_for,
        restored_at_ms=identity.restored_at_ms,
    )
    if problems := (*topics.problems, *offsets.problems):
        raise click.ClickException("\n".join((*problems, _next_step(found, options.choice))))
    cluster = await read_cluster_object(target)
    most_replicas = max((topic.manifest.replicas for topic in topics.topics), default=0)
    brokers = options.brokers or (
        cluster.replicas if cluster is not None else max(DEFAULT_BROKERS, most_replicas)
    )
    record = await load_newest_record(store, options.source)
    contents = record.contents if record is not None else None
    notes = (
        *_placement_notes(topics.topics, brokers, target),
        *_check_authorization(target, cluster, contents),
        *_share_group_notes(offsets),
    )
    topics = replace(topics, notes=(*topics.notes, *notes))
    objects = make_objects(
        topics.topics,
        offsets,
        source=options.source,
        cluster=target.cluster,
        brokers=brokers,
        cluster_config=cluster.config if cluster is not None else None,
    )
    await _check_same_objects(target, objects)
    planned = Restore(options.source, target.where, identity.cluster_id, topics, offsets)
    if options.dry_run:
        return planned
    await settle(target, options.source, identity, record)
    await _register(store, target, options.source, identity)
    if target.layout is not None:
        record_bucket(target.layout, location)
    copying = BucketRestore(store, log_check=BatchCheck if options.deep else None, changed=_ProgressPrinter())
    await copying.topics(topics.topics)
    await copying.offsets(offsets)
    assert target.store is not None, "only a dry run has no store"
    access = None
    if contents is not None:
        access = await restore_access(target.store, target.cluster, contents, with_credentials=True)
    await create_objects(target, objects)
    if target.layout is not None and cluster is None:
        await target.store.create(CLUSTER, _dev_cluster(target.cluster, brokers, contents))
    return replace(planned, progress=copying.progress, access=access)


def _dev_cluster(name: str, brokers: int, contents: Contents | None) -> Object:
    """Return the Cluster of a data directory. `strandline dev` starts as many brokers as it has."""
    spec: dict[str, Any] = {"replicas": brokers, "kafkaAdmin": "All", "deletionPolicy": "Retain"}
    if contents is not None and contents.authorization:
        spec["authorization"] = {"type": "simple"}
    return new_object(CLUSTER, name, spec)


def _check_authorization(target: Target, cluster: Cluster | None, contents: Contents | None) -> Iterator[str]:
    """Yield a note if the source had authorization enabled. Raises TargetError if the target would be open."""
    if contents is None or not contents.authorization:
        return
    if cluster is not None and cluster.authorization is None:
        raise TargetError(
            f"the old cluster had authorization enabled; add spec.authorization to {target.where} first"
        )
    if cluster is None and target.layout is not None:
        yield "authorization is enabled, as in the old cluster; apply a Cluster with spec.authorization.superUsers"
    elif cluster is None:
        yield "the old cluster had authorization enabled, so no broker starts until the Cluster has spec.authorization"


async def _register(store: ObjectStore, target: Target, source: UUID, identity: Identity) -> None:
    """Record the lineage, so that a later `spec.bootstrap` finds the new cluster, but only once it has run."""
    name = target.namespace, target.cluster
    others = [one for one in await read_clusters(store) if one.cluster_id != identity.cluster_id]
    lineage = Lineage(source, identity.restored_at_ms, superseded_by_restore(others, name, source))
    await register_restore(
        store, ClusterRecord(identity.cluster_id, *name, identity.restored_at_ms, lineage=lineage)
    )


def _next_step(found: Sequence[FoundTopic], choice: Choice) -> str:
    if choice.unknown(found):
        return "nothing was restored; `strandline tier ls` shows the names and ids of the topics"
    if any(topic.damage for topic in found if choice.includes(topic) or topic.keys.topic in SNAPSHOT_TOPICS):
        return "nothing was restored; --leave-out TOPIC restores all but that topic"
    return "nothing was restored"


def _placement_notes(topics: Sequence[TopicPlan], brokers: int, target: Target) -> Iterator[str]:
    for topic in topics:
        if topic.manifest.replicas > brokers:
            yield (
                f"{topic.keys.topic}: had {topic.manifest.replicas} replicas and gets {brokers}, one for each broker; "
                "raise spec.replicas and min.insync.replicas of the Topic when there are more brokers"
            )
    if target.layout is None:
        yield f"the Cluster needs spec.replicas of at least {brokers}, and this bucket and prefix in spec.tiering"


def _share_group_notes(offsets: OffsetsPlan) -> Iterator[str]:
    # The brokers do not exist yet, so their version cannot be checked.
    if any(group.restored for group in offsets.share_groups):
        yield (
            "start the new cluster with brokers of this version or a newer one: older brokers do not load the share "
            "groups, and a later upgrade does not load them either"
        )


@contextlib.asynccontextmanager
async def _translate_errors(source: UUID) -> AsyncIterator[None]:
    """Translate the errors of a restore into messages with a next step."""
    again = "run the same command again to resume"
    try:
        yield
    except TargetError as error:
        raise click.ClickException(str(error)) from error
    except (ManifestError, InvalidTopicConfig) as error:
        raise click.ClickException(f"the new cluster cannot have such a topic: {error}") from error
    except StoreError as error:
        raise click.ClickException(f"the cluster store: {error}; {again}") from error
    except FormatError as error:
        raise click.ClickException(
            f"{error}; see what else is damaged: strandline tier verify --deep --cluster {source}; --leave-out TOPIC "
            "restores all but a topic"
        ) from error
    except NoSuchObject as error:
        raise click.ClickException(
            f"{error} is missing. If the cluster {source} is still running, stop it and {again}; otherwise see what is "
            f"damaged: strandline tier verify --cluster {source}"
        ) from error
    except SourceFailed as error:
        raise click.ClickException(f"the temporary directory cannot be used: {error}; {again}") from error


class _ProgressPrinter:
    """Prints progress to standard error at regular intervals."""

    def __init__(self) -> None:
        self._next_s = time.monotonic() + PROGRESS_INTERVAL_S

    def __call__(self, progress: Progress) -> None:
        now = time.monotonic()
        if now >= self._next_s:
            self._next_s = now + PROGRESS_INTERVAL_S
            click.echo(progress_line(progress), err=True)


# -- the target cluster -------------------------------------------------------------------------------------------------


class TargetError(Exception):
    """The target cannot be used. The message includes the next step."""


class NotEmptyError(TargetError):
    """The target already has data. `restore` appends the next step to the message."""


@dataclass(frozen=True, slots=True)
class Target:
    """The cluster to restore into: the data directory `layout`, or a Cluster in a Kubernetes `namespace`.

    `store` is None if the directory has no store and nothing will be written.
    """

    store: ClusterStore | None
    cluster: str
    where: str
    """Description of the target for messages."""
    layout: DataDir | None = None
    namespace: str = ""


@dataclass(frozen=True, slots=True)
class Identity:
    """The target's cluster id, and the start time of the restore."""

    cluster_id: UUID
    restored_at_ms: int


@contextlib.asynccontextmanager
async def dev_target(data_dir: Path, *, dry_run: bool) -> AsyncIterator[Target]:
    """Lock a data directory and yield it as the target, creating it if necessary. Raises TargetError."""
    layout = DataDir(data_dir)
    where = f"the cluster in {layout.path}"
    if not layout.store_file.exists() and (dry_run or any_broker_volume(layout) is not None):
        yield Target(None, CLUSTER_NAME, where, layout)
        return
    try:
        layout.acquire()
        store = SqliteStore(layout.store_file)
        try:
            yield Target(store, await store.cluster_name(CLUSTER_NAME), where, layout)
        finally:
            await store.close()
    except LayoutError as error:
        raise TargetError(str(error)) from error
    finally:
        layout.release()


def any_broker_volume(layout: DataDir) -> Path | None:
    """Return the directory of any broker that has run, or None."""
    directories = map(layout.broker_dir, layout.broker_ids())
    return next((one for one in directories if (one / "data" / "meta.json").exists()), None)


def _check_volumes(target: Target) -> None:
    """Reject a directory with broker volumes. They belong to another cluster, or make the restore unnecessary."""
    if target.layout is not None and (volume := any_broker_volume(target.layout)) is not None:
        raise NotEmptyError(
            f"{volume} has the volume of a broker, which may hold records that the bucket lacks"
        )


@contextlib.asynccontextmanager
async def kubernetes_target(namespace: str | None, cluster: str) -> AsyncIterator[Target]:
    """Yield a cluster in Kubernetes, whose Cluster object need not exist yet. Raises TargetError."""
    from strandline_broker.cluster.kubernetes_store import open_kubernetes_store

    try:
        store = await open_kubernetes_store(namespace)
    except StoreError as error:
        raise TargetError(str(error)) from error
    try:
        yield Target(
            store, cluster, f"the Cluster {cluster} in namespace {store.namespace}", namespace=store.namespace
        )
    finally:
        await store.close()


async def read_cluster_object(target: Target) -> Cluster | None:
    """Return the Cluster object, or None if it does not exist. Raises StoreError."""
    if target.store is None:
        return None
    try:
        return Cluster.from_object(await target.store.get(CLUSTER, target.cluster))
    except NotFound:
        return None


# -- emptiness checks ---------------------------------------------------------------------------------------------------


async def check_empty(target: Target, source: UUID) -> None:
    """Raise TargetError unless the target is empty or has only objects of an interrupted restore from `source`."""
    store = target.store
    if store is None:
        return
    topics = [
        topic.topic_name
        for obj in (await store.list(TOPIC))[0]
        if (topic := Topic.from_object(obj)).cluster == target.cluster and not _is_restored(obj, source)
    ]
    if topics:
        raise NotEmptyError(f"{target.where} is not empty: it has {_format_names('topic', topics)}")
    others: list[str] = []
    for obj in (await store.list(PARTITION_SET))[0]:
        try:
            found = PartitionSet.from_object(obj)
        except MALFORMED as error:
            raise TargetError(f"PartitionSet {obj['metadata']['name']} cannot be read: {error!r}") from error
        if found.cluster != target.cluster:
            continue
        if not _is_restored(obj, source):
            others.append(found.topic_name)
        elif any(state.leader != NO_LEADER for state in found.partitions):
            raise NotEmptyError(f"{target.where} was restored from {source}, and has been started since")
    if others:
        raise NotEmptyError(
            f"{target.where} is not empty: it has partitions of {_format_names('topic', sorted(set(others)))}. "
            "A cluster that has run may have its own committed offsets, so restore before its first start "
            "(in Kubernetes, before the Cluster is applied)"
        )


async def _restored_earlier(
    target: Target, found: Sequence[FoundTopic], wanted: Sequence[TopicPlan], identity: Identity
) -> tuple[TopicPlan, ...]:
    """Return the topics that an earlier run restored and this run does not. Raises NotEmptyError for a name conflict."""
    if target.store is None:
        return ()
    world = await read_world(target.store, target.cluster)
    ids = {sets.topic_name: sets.topic_id for sets in world.sets if sets.topic_name not in SNAPSHOT_TOPICS}
    # A topic that is restored empty has a Topic and no partitions yet.
    labels = {topic.topic_name: topic.topic_name for topic in world.topics}
    labels |= {name: f"{name}-{topic_id}" for name, topic_id in ids.items()}
    for topic in wanted:
        name, topic_id = topic.keys.topic, topic.manifest.topic_id
        if ids.get(name, topic_id) != topic_id:
            raise NotEmptyError(
                f"{target.where} has another topic {name} from an earlier restore ({ids[name]})"
            )
        labels.pop(name, None)
    if not labels:
        return ()
    choice = Choice(frozenset(labels.values()))
    plan = plan_topics(found, target=identity.cluster_id, choice=choice, tiers=tiers)
    if plan.problems:
        raise NotEmptyError(
            f"{target.where} has topics from an earlier restore whose group offsets cannot be kept: {plan.problems[0]}"
        )
    return plan.topics


def _is_restored(obj: Object, source: UUID) -> bool:
    return _annotation(obj, ANNOTATION_RESTORED_FROM) == str(source)


def _annotation(obj: Object, name: str) -> str:
    text: str = (obj["metadata"].get("annotations") or {}).get(name, "")
    return text


def _format_names(what: str, names: list[str]) -> str:
    more = f" and {len(names) - _MAX_NAMES} more" if len(names) > _MAX_NAMES else ""
    return f"the {what}{'s' if len(names) > 1 else ''} {', '.join(names[:_MAX_NAMES])}{more}"


# -- cluster identity ---------------------------------------------------------------------------------------------------


async def identify(target: Target, source: UUID) -> Identity:
    """Return the target's stored identity, or propose a new one. Raises TargetError or StoreError."""
    proposed = Identity(uuid4(), time.time_ns() // 1_000_000_000 * 1000)
    obj = await _cluster_state(target)
    if obj is None:
        return proposed
    state = ClusterState.from_object(obj)
    if not state.cluster_id:
        raise TargetError(f"{target.where} has no id yet: wait until the operator has given it one")
    if state.cluster_id == str(source):
        raise NotEmptyError(
            f"{target.where} is the cluster {source} itself: start it instead if its volumes are intact"
        )
    before, since = _annotation(obj, ANNOTATION_RESTORED_FROM), _annotation(obj, ANNOTATION_RESTORED_AT)
    if before not in ("", str(source)):
        raise NotEmptyError(f"{target.where} is being restored from {before}")
    restored_at_ms = parse_time_ms(since) if before and since else proposed.restored_at_ms
    return Identity(UUID(state.cluster_id), restored_at_ms)


async def settle(target: Target, source: UUID, identity: Identity, record: ClusterRecord | None) -> None:
    """Store the cluster id, if there is none, the source and start time of the restore, and the groups' settings.

    Raises StoreError.
    """
    assert target.store is not None, "a dry run writes nothing"
    note = {
        ANNOTATION_RESTORED_FROM: str(source),
        ANNOTATION_RESTORED_AT: format_time(identity.restored_at_ms),
    }
    contents = record.contents if record is not None else None
    if target.layout is None and contents is not None and contents.authorization:
        note[ANNOTATION_NEEDS_AUTHORIZATION] = "true"
    block = first_producer_id_block(record, identity.restored_at_ms)
    group_configs = (
        {group: dict(config) for group, config in contents.group_configs.items()} if contents else {}
    )
    obj = await _cluster_state(target)
    if obj is None:
        obj = ClusterState(
            cluster=target.cluster,
            cluster_id=str(identity.cluster_id),
            next_producer_id_block=block,
            group_configs=group_configs,
        ).to_object()
        obj["metadata"]["annotations"] = note
        await target.store.create(CLUSTER_STATE, obj)
        return
    annotations = obj["metadata"].get("annotations") or {}
    given = obj["spec"]["nextProducerIdBlock"]
    stored_configs = obj["spec"].get("groupConfigs") or {}
    if (
        note.items() <= annotations.items()
        and given >= block
        and group_configs.items() <= stored_configs.items()
    ):
        return
    await target.store.patch_if(
        CLUSTER_STATE,
        obj["metadata"]["name"],
        uid=obj["metadata"]["uid"],
        tests=[("/spec/clusterId", str(identity.cluster_id)), ("/spec/nextProducerIdBlock", given)],
        operations=[
            {"op": "add", "path": "/metadata/annotations", "value": annotations | note},
            {"op": "replace", "path": "/spec/nextProducerIdBlock", "value": max(given, block)},
            {"op": "add", "path": "/spec/groupConfigs", "value": stored_configs | group_configs},
        ],
    )


async def _cluster_state(target: Target) -> Object | None:
    if target.store is None:
        return None
    try:
        return await target.store.get(CLUSTER_STATE, cluster_state_name(target.cluster))
    except NotFound:
        return None


# -- object creation ----------------------------------------------------------------------------------------------------


async def _check_same_objects(target: Target, objects: RestoredObjects) -> None:
    """Raise NotEmptyError if an earlier run created one of these objects differently. Call it before any write."""
    if target.store is None:
        return
    for kind, wanted in ((TOPIC, objects.topics), (PARTITION_SET, objects.partition_sets)):
        stored = {obj["metadata"]["name"]: obj for obj in (await target.store.list(kind))[0]}
        for obj in wanted:
            _require_same(kind, stored.get(obj["metadata"]["name"], obj), obj)


def _require_same(kind: str, stored: Object, wanted: Object) -> None:
    if _identifying_fields(kind, stored) != _identifying_fields(kind, wanted):
        raise NotEmptyError(
            f"{kind} {wanted['metadata']['name']} exists with another spec, because an earlier restore had other "
            "options or the bucket has changed"
        )


async def create_objects(target: Target, objects: RestoredObjects) -> None:
    """Create the missing PartitionSets, and then the missing Topics. Raises TargetError or StoreError."""
    assert target.store is not None, "a dry run creates nothing"
    await _create_missing(target.store, PARTITION_SET, objects.partition_sets)
    await _create_missing(target.store, TOPIC, objects.topics)


async def _create_missing(store: ClusterStore, kind: str, objects: Iterable[Object]) -> None:
    for obj in objects:
        try:
            await store.create(kind, obj)
        except AlreadyExists:
            _require_same(kind, await store.get(kind, obj["metadata"]["name"]), obj)


def _identifying_fields(kind: str, obj: Object) -> Any:
    """Return the fields that must match an object from an earlier run. Replica placement may differ."""
    spec = obj["spec"]
    if kind == PARTITION_SET:
        return spec["topicId"], [state["leaderEpoch"] for state in spec["partitions"]]
    return orjson.dumps(spec, option=orjson.OPT_SORT_KEYS)


# -- the objects of restored topics -----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class RestoredObjects:
    """The objects to create. PartitionSets come first, so that they exist before the Topics that refer to them."""

    partition_sets: tuple[Object, ...]
    topics: tuple[Object, ...]


def tiers(config: Mapping[str, str]) -> Tiers:
    """Return whether a topic with this configuration is tiered in a cluster that has a bucket (design 7.2)."""
    return Tiers.SWITCHED_OFF if config.get(TIERING) == "false" else Tiers.YES


def make_objects(
    topics: Sequence[TopicPlan],
    offsets: OffsetsPlan,
    *,
    source: UUID,
    cluster: str,
    brokers: int,
    cluster_config: Mapping[str, str] | None = None,
) -> RestoredObjects:
    """Return the objects for a cluster of `brokers` brokers, numbered from 0.

    Replicas are placed on the least loaded brokers, and the replication factor is capped at the number of brokers.
    Raises ManifestError or InvalidTopicConfig for an invalid topic configuration.
    """
    topics = [
        replace(one, manifest=replace(one.manifest, replicas=min(one.manifest.replicas, brokers)))
        for one in topics
    ]
    load = placement.Load()
    sets: list[Object] = []

    def make(
        name: str,
        topic_id: UUID,
        config: Mapping[str, str],
        factor: int,
        epochs: Sequence[int],
        owner: str = "",
    ) -> None:
        replicas = placement.assign_replicas(
            len(epochs), min(factor, brokers), [BrokerIdentity(b, 0, "") for b in range(brokers)], load=load
        )
        for chosen in replicas:
            load.count(chosen)
        states = [
            PartitionState(replicas=chosen, isr=(), leader_epoch=epoch, recovering=True)
            for chosen, epoch in zip(replicas, epochs, strict=True)
        ]
        sets.extend(_slices(name, topic_id, dict(config), states, cluster, source, owner))

    for plan, layout_of in (
        (offsets, internal_topics.consumer_offsets),
        (offsets.share, internal_topics.share_group_state),
    ):
        if plan is not None and plan.keys is not None:
            internal = layout_of(cluster_config or {}, brokers=brokers)
            epochs = [plan.leader_epoch] * len(plan.snapshots)
            make(internal.name, plan.keys.topic_id, internal.config, internal.replication_factor, epochs)
    for topic in topics:
        if topic.partitions:
            manifest = topic.manifest
            epochs = [partition.leader_epoch for partition in topic.partitions]
            make(
                manifest.topic,
                manifest.topic_id,
                _config_of(topic),
                manifest.replicas,
                epochs,
                manifest.owner,
            )
    return RestoredObjects(
        tuple(sets), tuple(_topic_object(topic, cluster=cluster, source=source) for topic in topics)
    )


def _config_of(topic: TopicPlan) -> dict[str, str]:
    """Return a topic's configuration, with `min.insync.replicas` capped at the replication factor."""
    config = dict(topic.manifest.config)
    if int(config.get(_MIN_ISR, "1")) > topic.manifest.replicas:
        config[_MIN_ISR] = str(topic.manifest.replicas)
    return config


def _slices(
    name: str,
    topic_id: UUID,
    config: dict[str, str],
    states: Sequence[PartitionState],
    cluster: str,
    source: UUID,
    owner: str,
) -> Iterator[Object]:
    """Yield a topic's PartitionSets. Slice 0 makes the topic visible, so it comes last."""
    for first in reversed(range(0, len(states), SLICE_SIZE)):
        made = new_partition_set(
            cluster=cluster,
            topic_id=topic_id,
            topic_name=name,
            slice_index=first // SLICE_SIZE,
            config=config,
            partitions=tuple(states[first : first + SLICE_SIZE]),
            owner=TopicOwner(owner) if owner else None,
        )
        obj = made.to_object()
        obj["metadata"]["annotations"] = {ANNOTATION_RESTORED_FROM: str(source)}
        yield obj


def _topic_object(topic: TopicPlan, *, cluster: str, source: UUID) -> Object:
    manifest = topic.manifest
    name = topic_object_name(manifest.topic)
    spec = {
        "clusterRef": {"name": cluster},
        **({} if name == manifest.topic else {"topicName": manifest.topic}),
        "partitions": manifest.partitions,
        "replicas": manifest.replicas,
        "config": _config_of(topic),
    }
    return validate(new_object(TOPIC, name, spec, annotations={ANNOTATION_RESTORED_FROM: str(source)}))


# -- output -------------------------------------------------------------------------------------------------------------


def progress_line(progress: Progress) -> str:
    """Format the progress of a restore."""
    return (
        f"{progress.objects} of {plural(progress.objects_total, 'segment')}, "
        f"{size(progress.bytes)} of {size(progress.bytes_total)}; "
        f"{progress.objects_kept} were there already"
    )


def restore_lines(restore: Restore) -> Iterator[str]:
    """Yield the text report of a restore or a dry run."""
    done = restore.progress is not None
    yield f"{'restored' if done else 'would restore'} cluster {restore.source} into {restore.target}" + (
        f", which is cluster {restore.cluster_id}" if done else ""
    )
    rows = [
        (
            topic.keys.topic,
            str(one.keys.partition),
            str(one.manifest.log_start),
            str(one.manifest.end_offset),
            str(one.former_high_watermark) if one.former_high_watermark >= 0 else "-",
            str(one.gap) if one.former_high_watermark >= 0 else "unknown",
            size(one.object_bytes),
        )
        for topic in restore.topics.topics
        for one in topic.partitions
    ]
    if rows:
        yield ""
        yield format_table(RESTORE_COLUMNS, rows)
    for columns, groups in (
        (GROUP_COLUMNS, restore.offsets.groups),
        (SHARE_GROUP_COLUMNS, restore.offsets.share_groups),
    ):
        if groups:
            yield ""
            yield format_table(
                columns,
                [(one.group, str(one.restored), str(one.clamped), str(one.left_out)) for one in groups],
            )
    yield ""
    yield from _notes(restore)


def _notes(restore: Restore) -> Iterator[str]:
    if any(topic.partitions for topic in restore.topics.topics):
        yield (
            "gap: records that were committed when the last manifest was written, and are not in the bucket; what was "
            "written after that is not known"
        )
    if restore.offsets.keys is None:
        yield "the bucket has no group offsets"
    elif restore.offsets.groups:
        yield (
            "exactly-once does not survive a restore: committed offsets and an application's output are from different "
            "moments, so it may repeat or miss some of its work"
        )
    yield from restore.topics.notes
    for name, why in restore.topics.skipped:
        yield f"{name}: not restored, {why}"
    if any(why == DELETED for _, why in restore.topics.skipped):
        yield (
            "--topic NAME-ID restores a deleted topic that is not purged yet; --include-deleted restores all whose "
            "names no live topic has"
        )
    if (access := restore.access) is not None and any(access):
        yield (
            f"restored {plural(access.acls, 'ACL')}, "
            f"{plural(access.quotas, 'quota')} and {plural(access.users, 'user')} that Kafka clients had created"
        )
        if access.users_without_password:
            yield f"these users need a new password: {', '.join(access.users_without_password)}"
    if restore.progress is not None:
        progress = restore.progress
        yield (
            f"{plural(progress.objects, 'segment')}, {size(progress.bytes)}; "
            f"{progress.objects_kept} of them were there already, "
            f"{progress.objects_repaired} were damaged and copied again"
        )


def _group_objects(groups: Iterable[GroupReport]) -> list[dict[str, Any]]:
    return [
        {"group": one.group, "offsets": one.restored, "movedBack": one.clamped, "leftOut": one.left_out}
        for one in groups
    ]


def restore_object(restore: Restore) -> dict[str, Any]:
    """Return the JSON report of a restore or a dry run."""
    return {
        "from": str(restore.source),
        "clusterId": str(restore.cluster_id) if restore.progress is not None else None,
        "dryRun": restore.progress is None,
        "topics": [
            {
                "topic": topic.keys.topic,
                "topicId": str(topic.keys.topic_id) if topic.partitions else None,
                "partitions": [
                    {
                        "partition": one.keys.partition,
                        "startOffset": one.manifest.log_start,
                        "endOffset": one.manifest.end_offset,
                        "highWatermark": one.former_high_watermark,
                        "gap": one.gap,
                        "objectBytes": one.object_bytes,
                        "segments": len(one.copies),
                        "leaderEpoch": one.leader_epoch,
                    }
                    for one in topic.partitions
                ],
            }
            for topic in restore.topics.topics
        ],
        "groups": _group_objects(restore.offsets.groups),
        "shareGroups": _group_objects(restore.offsets.share_groups),
        "skipped": [{"topic": name, "why": why} for name, why in restore.topics.skipped],
        "access": restore.access
        and {
            "acls": restore.access.acls,
            "quotas": restore.access.quotas,
            "users": restore.access.users,
            "usersWithoutPassword": list(restore.access.users_without_password),
        },
        "notes": list(restore.topics.notes),
        "progress": None if restore.progress is None else asdict(restore.progress),
    }
