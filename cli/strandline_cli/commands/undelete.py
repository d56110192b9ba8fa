"""Implements `strandline topics undelete`, and the warnings with which `topics delete` tells the user about it.

The cluster store keeps a deleted topic's PartitionSets until its grace period ends. A `TopicSets` is all PartitionSets of
one topic. A name can be reused meanwhile, so several deleted topics and one live topic can have the same name, and only
their ids differ. A name's *owner* is the Topic object that declares it now, and a `World` is a snapshot of all these
objects.

Kafka has no request that undeletes a topic. The command therefore works through the store, as a user would with kubectl:

1. Wait until the controller has finished any deletion of these names that is still under way.
2. Choose the deleted topic for each name. If any name has none, the command fails before it changes anything.
3. Request the undelete: set the annotation `strandline.io/undelete` to the topic's id on the name's owner, or create a
   Topic with that annotation if the name has no owner.
4. Wait until the controller has restored the topic. In a stopped cluster, it does so at the next start.
5. If the name had an owner, keep its settings from deleting the records unnoticed.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any
from uuid import UUID

import click

from strandline_cli.store import summary
from strandline_cli.store.declarations import ANNOTATION_SOURCE
from strandline_cli.store.deleted_topics import undelete_command
from strandline_cli.store.layout import CLUSTER_NAME, DataDir, open_store
from strandline_cli.store.opening import open_kubernetes
from strandline_cli.store.stored_cluster import read_local_world, read_world
from strandline_client.text import note, warn
from strandline_cluster.model import TOPIC, Object, Topic, new_object, topic_object_name
from strandline_cluster.model.partition_set import DEFAULT_GRACE_PERIOD_MS
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.wording import first_names
from strandline_cluster.settings import topic_config
from strandline_cluster.settings.cluster_settings import has_tiering
from strandline_cluster.settings.config_losses import config_losses, shortened_settings
from strandline_cluster.stores.json_patch import apply as apply_patch
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.store import ClusterStore, Conflict, NotFound, StoreError, retry_on_conflict
from strandline_cluster.validation.manifests import validate
from strandline_cluster.validation.quantity import format_time, parse_duration_ms
from strandline_cluster.validation.schema import ManifestError
from strandline_operator.controller.topics.adoption import adoption_patch
from strandline_operator.controller.topics.undelete import describe_deleted, parse_topic_id, undelete_target
from strandline_operator.controller.world import ANNOTATION_UNDELETE, TopicSets, World

TIMEOUT_S = 30.0
"""The limit for each wait for the controller."""
POLL_INTERVAL_S = 0.2
_MAX_LISTED_TOPICS = 10


def deletion_warnings(data_dir: Path, names: Sequence[str]) -> list[str]:
    """Return when the records of these topics of `strandline dev` will be purged, and how to get them back."""
    world = read_local_world(data_dir)
    warnings: list[str] = []
    for name in names:
        warnings.extend(_warnings_for_topic(name, world.owner(name), data_dir))
    return warnings


def _warnings_for_topic(name: str, topic: Topic | None, data_dir: Path) -> Iterator[str]:
    """Yield the warnings before the deletion of one topic. `topic` is its Topic object, or None if it has none."""
    period, grace_ms = "24h", DEFAULT_GRACE_PERIOD_MS
    if topic is not None:
        with contextlib.suppress(ValueError):  # The controller then uses the default, too.
            period, grace_ms = topic.deletion_grace_period, parse_duration_ms(topic.deletion_grace_period)
    has_delete_policy = topic is not None and topic.deletion_policy == "Delete"
    retain = "" if has_delete_policy else ", regardless of deletionPolicy Retain"
    if grace_ms == 0:
        yield f"the records of topic {name} will be purged at once and cannot be recovered{retain}"
    else:
        until = format_time(time.time_ns() // 1_000_000 + grace_ms)
        command = undelete_command(name, data_dir)
        yield (
            f"the records of topic {name} will be purged in {period} ({until}), or earlier if a disk fills up{retain}. "
            f"To get them back until then: {command}"
        )
    source = None if topic is None else topic.meta.annotations.get(ANNOTATION_SOURCE)
    if source:
        yield f"{source} in the --manifests directory declares {name}, and creates an empty topic at the next start"


async def undelete_in_directory(data_dir: Path, names: Sequence[str], topic_id: str | None) -> None:
    """Undelete topics of `strandline dev`, which may be stopped. Raises ClickException."""
    async with open_store(data_dir) as store:
        await _undelete(
            store, await store.cluster_name(CLUSTER_NAME), names, topic_id, DataDir(data_dir).in_use
        )


async def undelete_in_kubernetes(
    namespace: str | None, cluster: str, names: Sequence[str], topic_id: str | None
) -> None:
    """Undelete topics of a Cluster. Raises ClickException."""
    try:
        async with open_kubernetes(namespace) as store:
            await _undelete(store, cluster, names, topic_id, lambda: True)
    except StoreError as error:
        raise click.ClickException(f"the Kubernetes API: {error}") from error


async def _undelete(
    store: ClusterStore,
    cluster: str,
    names: Sequence[str],
    topic_id: str | None,
    is_running: Callable[[], bool],
) -> None:
    """Run the steps in the module's docstring, and print the results. Raises ClickException and StoreError.

    `topic_id` is the value of --id, or None for the topic that was deleted last. `is_running` returns whether a
    controller runs, because without one there is nothing to wait for. On Kubernetes, the command assumes that one does.
    """
    world = await _read_after_deletions(store, cluster, names, is_running)
    if world.cluster is None:
        raise click.ClickException(f"there is no Cluster {cluster}")
    chosen = [
        _choose_deleted_topic(world, name, topic_id, is_running=is_running()) for name in dict.fromkeys(names)
    ]
    requested, failures = [], []
    for sets in chosen:
        try:
            await _request_undelete(store, world, sets)
            requested.append(sets)
        except (ManifestError, StoreError, click.ClickException) as error:
            failures.append(f"topic {sets.topic_name} cannot be undeleted: {error}")
    # The requests are independent, so each one is awaited and reported even if another has failed.
    deadline = time.monotonic() + TIMEOUT_S
    for sets in requested:
        own_request = _own_request(world, sets.topic_name)
        try:
            is_served = await _wait_until_served(store, cluster, sets, is_running, own_request, deadline)
        except click.ClickException as error:
            failures.append(error.message)
            continue
        if is_served:
            click.echo(f"topic/{sets.topic_name} undeleted")
            deadline = time.monotonic() + TIMEOUT_S
        else:
            click.echo(f"topic/{sets.topic_name} will be undeleted when the cluster starts")
        await _reconcile_with_owner(store, world, sets, is_served=is_served)
    if failures:
        raise click.ClickException("\n".join(failures))


async def _reconcile_with_owner(
    store: ClusterStore, world: World, sets: TopicSets, *, is_served: bool
) -> None:
    """Keep a client's settings from deleting undeleted records, and name the harm that an owner's spec still does.

    The spec of an existing Topic applies to the undeleted topic. A client chose its settings for a new, empty topic, so
    the earlier retention is put back while the change waits for its grace period. A manifest's settings stay, because a
    person has declared them. Raises StoreError.
    """
    name, owner = sets.topic_name, world.owner(sets.topic_name)
    if owner is None:
        return
    before = topic_config.effective(sets.head.config)
    declared = topic_config.usable(owner.config, defaults=before, tiering=has_tiering(world))
    if is_served and owner.is_from_client:
        kept = {key: before[key] for key in sorted(shortened_settings(before, before | declared))}
        if kept:
            operations = [
                {"op": "add", "path": pointer("spec", "config", key), "value": value}
                for key, value in kept.items()
            ]
            await store.patch_if(TOPIC, owner.name, uid=owner.uid, tests=[], operations=operations)
            settings = ", ".join(f"{key}={value}" for key, value in kept.items())
            note(
                f"topic {name} keeps {settings}, because the new topic's settings would have deleted records"
            )
        declared |= kept
    for loss in config_losses(before, before | declared):
        warn(f"topic {name}: {loss}; to prevent that, change Topic {owner.name}")
    if owner.partitions > sets.partition_count:
        warn(
            f"topic {name} grows from {sets.partition_count} to {owner.partitions} partitions, as Topic {owner.name} "
            "declares, so a key's new records may reach another partition"
        )


def _own_request(world: World, name: str) -> str | None:
    """Return the annotation with which a name's owner already requests a deleted topic, or None if it requests none."""
    owner = world.owner(name)
    if owner is None or undelete_target(world, owner) is None:
        return None
    return owner.meta.annotations[ANNOTATION_UNDELETE]


async def _read_after_deletions(
    store: ClusterStore, cluster: str, names: Sequence[str], is_running: Callable[[], bool]
) -> World:
    """Read the cluster, after waiting up to `TIMEOUT_S` for the controller to remove the deleted Topics of these names.

    DeleteTopics responds as soon as a topic is hidden, which is before the controller removes the Topic's finalizer.
    """
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        world = await read_world(store, cluster)
        is_deleting = any(owner is not None and owner.deleting for owner in map(world.owner, names))
        if not is_deleting or not is_running() or time.monotonic() > deadline:
            return world
        await asyncio.sleep(POLL_INTERVAL_S)


def _choose_deleted_topic(world: World, name: str, topic_id: str | None, *, is_running: bool) -> TopicSets:
    """Select the deleted topic by name and optional id. Raises ClickException if it cannot be undeleted."""
    deleted = world.deleted_sets(name)
    served = world.live_sets(name)
    if not deleted and served is not None:
        raise click.ClickException(f"topic {name} is not deleted")
    if not deleted:
        raise _no_deleted_topic(world, name)
    chosen = deleted[0] if topic_id is None else _find_by_id(deleted, parse_topic_id(topic_id))
    if chosen is None:
        raise click.ClickException(
            f"no deleted topic {name} has the id {topic_id}; {describe_deleted(deleted)}"
        )
    # A new topic has taken the name, perhaps because a client created it automatically. The controller replaces that
    # topic if it has never had a record. For that it needs a Topic object to carry the request, and running brokers that
    # can confirm that the topic is empty.
    if served is not None and (world.owner(name) is None or not is_running):
        raise _name_taken(world, chosen)
    if topic_id is None and len(deleted) > 1:
        click.echo(
            f"{describe_deleted(deleted)}; without --id, the first of these is undeleted",
            err=True,
        )
    return chosen


def _find_by_id(candidates: Iterable[TopicSets], topic_id: UUID | None) -> TopicSets | None:
    for sets in candidates:
        if sets.topic_id == topic_id:
            return sets
    return None


def _no_deleted_topic(world: World, name: str) -> click.ClickException:
    deleted_names = sorted(
        {sets.topic_name for sets in world.sets if sets.deleting and sets.topic_id not in world.purged}
    )
    hint = f"; deleted topics: {first_names(deleted_names, _MAX_LISTED_TOPICS)}" if deleted_names else ""
    return click.ClickException(f"there is no deleted topic {name}: it never existed, or it was purged{hint}")


def _name_taken(world: World, sets: TopicSets) -> click.ClickException:
    offer = describe_deleted(world.deleted_sets(sets.topic_name))
    return click.ClickException(
        f"a new topic {sets.topic_name} has taken the name; {offer}. Stop its clients, copy the records that you need, "
        f"and delete it. Then repeat this command with --id {sets.topic_id}"
    )


def _rejection(
    world: World, topic: Topic, sets: TopicSets, own_request: str | None
) -> click.ClickException | None:
    """Return the error if the controller does not replace the new topic, because that has records or consumers."""
    for condition in topic.status.get("conditions") or ():
        if (condition.get("type"), condition.get("status")) != ("Stalled", "True"):
            continue
        if condition.get("reason") == Reason.NOT_UNDELETED:
            return _name_taken(world, sets)
        if condition.get("reason") == Reason.UNDELETE_WAITS_FOR_CONSUMERS:
            step = f"Then repeat this command before the purge at {format_time(sets.purge_at_ms)}"
            if own_request is not None:
                step = f'The Topic\'s own request stays in force: {ANNOTATION_UNDELETE}: "{own_request}"'
            return click.ClickException(
                f"topic {sets.topic_name} is not undeleted: {condition.get('message')}. {step}"
            )
    return None


async def _withdraw_request(
    store: ClusterStore, topic: Topic, sets: TopicSets, own_request: str | None
) -> None:
    """Remove this command's annotation from `topic`, after the controller has rejected the undelete.

    The Topic would otherwise keep its condition Stalled. `own_request` is put back, because that annotation may be all
    that postpones the purge. If the annotation has changed meanwhile, or the Topic is gone, nothing is changed. Raises
    StoreError.
    """
    path = pointer("metadata", "annotations", ANNOTATION_UNDELETE)
    operation = {"op": "remove"} if own_request is None else {"op": "replace", "value": own_request}
    with contextlib.suppress(Conflict, NotFound):
        await store.patch_if(
            TOPIC,
            topic.name,
            uid=topic.uid,
            tests=[(path, str(sets.topic_id))],
            operations=[{**operation, "path": path}],
        )


async def _request_undelete(store: ClusterStore, world: World, sets: TopicSets) -> None:
    """Write the Topic that undeletes a topic. Raises ManifestError, StoreError, ClickException."""
    annotations = {ANNOTATION_UNDELETE: str(sets.topic_id)}
    owner = world.owner(sets.topic_name)
    if owner is None:
        await store.create(TOPIC, _topic_object(world, sets, annotations))
    elif owner.deleting:
        raise click.ClickException(
            f"Topic {owner.name} is still being deleted; repeat this command when it is gone"
        )
    else:
        # The controller annotates a new Topic of this name too, possibly at the same time.
        await retry_on_conflict(lambda: _add_annotations(store, owner, annotations))


async def _add_annotations(store: ClusterStore, topic: Topic, annotations: dict[str, str]) -> None:
    """Add to the stored annotations of a Topic. Raises Conflict if they change meanwhile, and other StoreErrors."""
    stored = (await store.get(TOPIC, topic.name))["metadata"].get("annotations")
    path = pointer("metadata", "annotations")
    operation = {"op": "add", "path": path, "value": (stored or {}) | annotations}
    await store.patch_if(TOPIC, topic.name, uid=topic.uid, tests=[(path, stored)], operations=[operation])


def _topic_object(world: World, sets: TopicSets, annotations: dict[str, str]) -> Object:
    """Return a new Topic object that declares the deleted topic with the settings that it had. Raises ManifestError."""
    name = topic_object_name(sets.topic_name)
    spec: dict[str, Any] = {"clusterRef": {"name": world.cluster_name}}
    if name != sets.topic_name:
        spec["topicName"] = sets.topic_name
    obj = new_object(TOPIC, name, spec, annotations=annotations)
    operations = adoption_patch(
        Topic.from_object(obj), sets, world.topic_defaults, tiering=has_tiering(world)
    )
    return validate(apply_patch(obj, operations))


async def _wait_until_served(
    store: ClusterStore,
    cluster: str,
    sets: TopicSets,
    is_running: Callable[[], bool],
    own_request: str | None,
    deadline: float,
) -> bool:
    """Wait until the controller has undeleted the topic and return True, or return False if no controller runs.

    Raises ClickException if the topic is purged first, if a new topic with records or consumers has its name, or at the
    monotonic time `deadline`. In the second case, this function withdraws the request. After a timeout, the request
    stays in force.
    """
    while is_running():
        world = await read_world(store, cluster)
        current_sets = _find_by_id(world.sets_named(sets.topic_name), sets.topic_id)
        if current_sets is None:
            raise click.ClickException(f"topic {sets.topic_name} was purged before it could be undeleted")
        if not any(slice_.deleting for slice_ in current_sets.slices):
            return True
        owner = world.owner(sets.topic_name)
        has_new_topic = world.live_sets(sets.topic_name) is not None
        if has_new_topic and owner is not None and (rejection := _rejection(world, owner, sets, own_request)):
            await _withdraw_request(store, owner, sets, own_request)
            raise rejection
        if time.monotonic() > deadline:
            reason = summary.reason(owner.status if owner else {}) or "check that the operator is running"
            raise click.ClickException(
                f"topic {sets.topic_name} is not undeleted after {TIMEOUT_S:.0f} s. The request stays in force: {reason}"
            )
        await asyncio.sleep(POLL_INTERVAL_S)
    return False
