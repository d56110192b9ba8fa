"""Applies the admin requests of Kafka clients by writing objects to the cluster store.

Kafka's controller would append a record to its metadata log. Strandline keeps the desired state in these objects:

- *Topic*: creating, growing, configuring and deleting topics, and their replication factor. The operator applies the
  change. If a topic has no Topic object (it was lost, or deleted with the policy Retain), the object is created first, so
  that the desired state has a single source and every deletion is recorded.
- *PartitionSet*: elections and reassignments, which are not part of a Topic's spec. It also holds the throttles of internal
  topics, which have no Topic object; `kafka-reassign-partitions --throttle` sets and later clears throttles on every topic
  that it moves.
- *ClusterState*: dynamic broker and group configurations.
- *AccessRules*: ACLs and quotas. Those of Kafka clients are kept in separate objects from those of other sources.

Every write is a compare-and-swap in `_change`: read the latest object, compute the change, write it with a precondition,
and retry on a conflict. The request then waits until this broker's view shows the effect, so that the client reads its own
write. Brokers do not watch Topic objects. While the effect is missing, the request polls the Topic in case the operator has
rejected it.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import itertools
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial
from typing import NamedTuple, TypeVar

from strandline_broker.api.context import BrokerApi
from strandline_broker.api.retention_approval import approve_defaults
from strandline_broker.api.topics import (
    NewTopic,
    check_change,
    check_defaults,
    check_owner,
    current_factor,
    find_topic,
    is_internal,
    new_topic_object,
    object_names,
    read_topic,
    remaining_capacity,
)
from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.limits import LimitReached
from strandline_broker.security.quotas import MAX_QUOTAS
from strandline_cluster import transitions
from strandline_cluster.acl import AclRule
from strandline_cluster.cache import ClusterCache, TopicView
from strandline_cluster.cluster_settings import PartitionCapacity, config_defaults
from strandline_cluster.default_replicas import may_omit_replicas
from strandline_cluster.group_config import MAX_GROUP_NAME_BYTES
from strandline_cluster.json_patch import pointer
from strandline_cluster.model import (
    ACCESS_RULES,
    ALL_BROKERS,
    CLIENT_QUOTAS_MANAGER,
    CLUSTER_STATE,
    CREATED_BY_KAFKA_ADMIN,
    MALFORMED,
    MAX_RULES,
    NO_LEADER,
    PARTITION_SET,
    TOPIC,
    TOPIC_FINALIZER,
    AccessRules,
    ClusterState,
    Object,
    PartitionSet,
    PartitionState,
    Topic,
    access_rules_name,
    cluster_state_name,
)
from strandline_cluster.model.declaration import ANNOTATION_DELETED_BY_CLIENT
from strandline_cluster.patches import patch_partitions, patch_topic_epoch
from strandline_cluster.quotas import Entity, Limit, Quota
from strandline_cluster.reasons import Reason
from strandline_cluster.store import (
    AlreadyExists,
    Conflict,
    Invalid,
    NotFound,
    Operation,
    StoreError,
    Test,
    Unavailable,
    retry_on_conflict,
)

_Result = TypeVar("_Result")

# Callbacks that compute a change from the current object. They run again after a conflict and may raise KafkaError.
# DecideTopic returns a JSON patch, which is empty if nothing changes. DecidePartition receives a slice and a partition
# index, and returns the new state or the identical object. DecideConfigs returns the new configuration of one broker, group
# or internal topic.
DecideTopic = Callable[[Topic], list[Operation]]
DecidePartition = Callable[[PartitionSet, int], PartitionState]
DecideConfigs = Callable[[Mapping[str, str]], dict[str, str]]

BROKER_SECTION, GROUP_SECTION = "brokerConfigs", "groupConfigs"
"""The fields of a ClusterState's spec that hold broker and group configurations."""
MAX_GROUPS = 500
"""Most groups with their own configuration. All of them are stored in a single object."""
MAX_NAME_BYTES = MAX_GROUP_NAME_BYTES
"""Longest name of such a group, the same as for topics."""

MAX_RULES_OF_CLIENTS = 10_000
"""Most ACLs that Kafka clients may create."""

_FIRST_POLL_S = 0.1
_MAX_POLL_S = 1.0
_VIEW_WAIT_S = 2.0
_THROTTLES = frozenset(("follower.replication.throttled.replicas", "leader.replication.throttled.replicas"))
# Error codes for the condition reasons with which the operator rejects a Topic.
_REJECTION_CODES = {
    "ResourceConflict": ErrorCode.TOPIC_ALREADY_EXISTS,
    "InvalidConfig": ErrorCode.INVALID_CONFIG,
    "NotEnoughBrokers": ErrorCode.INVALID_REPLICATION_FACTOR,
    "NotSupported": ErrorCode.POLICY_VIOLATION,
    "TooManyPartitions": ErrorCode.POLICY_VIOLATION,
    "TenantLimitExceeded": ErrorCode.POLICY_VIOLATION,
}
# Errors which show that the object was modified, deleted or created concurrently.
_TOPIC_CHANGED = (Conflict, NotFound, AlreadyExists)
_RULES_CHANGED = (Conflict, NotFound, AlreadyExists)


async def _change(
    subject: str,
    attempt: Callable[[], Awaitable[_Result]],
    changed: tuple[type[StoreError], ...] = (Conflict,),
) -> _Result:
    """Run `attempt` with `retry_on_conflict`, and translate conflicts and outages into Kafka errors.

    Raises the attempt's KafkaError, or REQUEST_TIMED_OUT if conflicts persist or the store is unavailable. Other store
    errors propagate, because their error codes depend on the kind of object.
    """
    try:
        return await retry_on_conflict(attempt, changed=changed)
    except changed as error:
        raise KafkaError(
            ErrorCode.REQUEST_TIMED_OUT, f"{subject}: too many concurrent changes; try again."
        ) from error
    except Unavailable as error:
        raise unreachable(error) from error


def unreachable(error: Unavailable) -> KafkaError:
    """Return the retriable error that clients receive while the cluster store is unavailable."""
    return KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"the cluster's control plane cannot be reached: {error}")


def _invalid_topic(error: Invalid) -> KafkaError:
    code = ErrorCode.INVALID_CONFIG if "config" in str(error) else ErrorCode.INVALID_REQUEST
    return KafkaError(code, str(error))


async def _wait_until_seen(broker: BrokerApi, seen: Callable[[ClusterCache], bool]) -> None:
    """Wait briefly until this broker's view shows a change. A timeout is not an error, because the change is stored."""
    with contextlib.suppress(TimeoutError):
        await broker.view.wait_until(seen, _VIEW_WAIT_S)


async def create_topic(
    broker: BrokerApi, plan: NewTopic, deadline: float, gate: asyncio.Semaphore | None = None
) -> TopicView:
    """Create a topic and return it once every partition has a leader; `deadline` is in loop time.

    `gate` limits concurrent requests to the store. It is released while waiting for the operator, which creates all pending
    topics in one pass.

    Raises KafkaError: the operator's rejection, TOPIC_ALREADY_EXISTS, or REQUEST_TIMED_OUT. After a timeout the topic may
    still be created.
    """
    gate = gate if gate is not None else asyncio.Semaphore()

    async def delete_if_rejected() -> None:
        async with gate:
            rejection = await _read_rejection(broker, created)
        if rejection is not None:
            with contextlib.suppress(StoreError):
                # Delete the rejected Topic, so that the operator cannot create it later.
                await broker.store.delete_if(TOPIC, created.name, uid=created.uid)
            raise rejection

    try:
        async with gate:
            created = await _create_object(broker, plan, deadline)
        await _wait_for_operator(
            broker,
            lambda: _led_topic(broker, plan) is not None,
            delete_if_rejected,
            deadline,
            f"Topic '{plan.name}' is being created: not every partition has a leader yet.",
        )
    except Invalid as error:
        raise _invalid_topic(error) from error
    except Unavailable as error:
        raise unreachable(error) from error
    topic = _led_topic(broker, plan)
    assert topic is not None, "the wait returned without yielding"
    return topic


async def _create_object(broker: BrokerApi, plan: NewTopic, deadline: float) -> Topic:
    cluster = broker.view.cluster_name
    for object_name in object_names(cluster, plan.name):
        wanted = new_topic_object(
            cluster,
            object_name,
            plan.name,
            partitions=plan.partitions,
            replicas=plan.replicas if plan.default is None else None,
            config=plan.config,
            assignment=plan.assignment,
        )
        pause_s = 0.01
        while True:
            try:
                return Topic.from_object(await _store_new_topic(broker, wanted, plan.replicas))
            except AlreadyExists:
                existing = await _get(broker, object_name)
            if existing is None:
                continue  # the object was deleted after our create failed
            if (existing.cluster, existing.topic_name) != (cluster, plan.name):
                break  # another topic uses this object name, so try the next one
            if not existing.deleting or asyncio.get_running_loop().time() >= deadline:
                rejection = rejection_of(existing)
                why = f" It is not served: {rejection.message}" if rejection is not None else ""
                raise KafkaError(ErrorCode.TOPIC_ALREADY_EXISTS, f"Topic '{plan.name}' already exists.{why}")
            # A deleted Topic of this name is waiting for the operator to finalize it.
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * 2, 0.5)
    raise KafkaError(
        ErrorCode.TOPIC_ALREADY_EXISTS, f"No name is free for the Topic object of '{plan.name}'."
    )


async def _store_new_topic(broker: BrokerApi, wanted: Object, replicas: int) -> Object:
    """Create a Topic object. It gets `replicas` if it has none and the CRD demands them. Raises StoreError."""
    try:
        return await broker.store.create(TOPIC, wanted)
    except Invalid as error:
        if "replicas" in wanted["spec"] or not _demands_replicas(error):
            raise
    return await broker.store.create(TOPIC, {**wanted, "spec": {**wanted["spec"], "replicas": replicas}})


async def _patch_topic(
    broker: BrokerApi, found: Topic, topic: TopicView, operations: list[Operation]
) -> Object:
    """Patch a Topic object. It gets `replicas` if it has none and the CRD demands them. Raises StoreError."""
    # Test the generation, which covers the whole spec but tolerates concurrent status updates.
    tests: list[tuple[str, object]] = [("/metadata/generation", found.meta.generation)]
    if any(operation["path"].startswith("/metadata/") for operation in operations):
        tests.append(("/metadata/resourceVersion", found.resource_version))
    try:
        return await broker.store.patch_if(
            TOPIC, found.name, uid=found.uid, tests=tests, operations=operations
        )
    except Invalid as error:
        if found.declares_replicas or not _demands_replicas(error):
            raise
    operations = [{"op": "add", "path": "/spec/replicas", "value": current_factor(topic)}, *operations]
    return await broker.store.patch_if(TOPIC, found.name, uid=found.uid, tests=tests, operations=operations)


def _demands_replicas(error: Invalid) -> bool:
    """Return whether the CRD of an earlier version took a missing `spec.replicas` for 1. Helm does not upgrade CRDs."""
    return "min.insync.replicas is above spec.replicas" in str(error)


async def _get(broker: BrokerApi, object_name: str) -> Topic | None:
    try:
        return read_topic(await broker.store.get(TOPIC, object_name))
    except NotFound:
        return None


def _led_topic(broker: BrokerApi, plan: NewTopic) -> TopicView | None:
    """Return the topic if all its partitions exist and have leaders."""
    topic = broker.view.topic_by_name(plan.name)
    if topic is None or topic.partition_count < plan.partitions:
        return None
    if any(state.leader == NO_LEADER for _, state in topic.partitions()):
        return None
    return topic


async def _wait_for_operator(
    broker: BrokerApi,
    done: Callable[[], bool],
    raise_if_rejected: Callable[[], Awaitable[None]],
    deadline: float,
    unfinished: str,
) -> None:
    """Wait until `done` returns True, and poll `raise_if_rejected` for a rejection in the meantime.

    Raises KafkaError: the error of `raise_if_rejected`, or REQUEST_TIMED_OUT with the message `unfinished` at `deadline`.
    """
    loop = asyncio.get_running_loop()
    poll_s = _FIRST_POLL_S
    while not done():
        left_s = deadline - loop.time()
        if left_s <= 0:
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, unfinished)
        with contextlib.suppress(TimeoutError):
            await broker.view.wait_until(lambda _: done(), min(poll_s, left_s))
            continue
        await raise_if_rejected()
        poll_s = min(poll_s * 2, _MAX_POLL_S)


async def _read_rejection(broker: BrokerApi, written: Topic) -> KafkaError | None:
    """Return the operator's rejection of a Topic, if any. Raises KafkaError if the Topic was deleted, or StoreError."""
    topic = await _get(broker, written.name)
    if topic is None or topic.uid != written.uid:
        raise KafkaError(
            ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"Topic object {written.name} was deleted concurrently."
        )
    return rejection_of(topic)


def rejection_of(topic: Topic) -> KafkaError | None:
    """Return the Kafka error for a Topic whose current generation is Stalled, or None."""
    for condition in topic.status.get("conditions") or ():
        if condition.get("type") != "Stalled" or condition.get("status") != "True":
            continue
        if condition.get("observedGeneration", 0) < topic.meta.generation:
            continue
        code = _REJECTION_CODES.get(condition.get("reason", ""), ErrorCode.INVALID_REQUEST)
        return KafkaError(code, condition.get("message") or condition.get("reason", ""))
    return None


async def find_capacity(broker: BrokerApi, wanted: int) -> PartitionCapacity:
    """Return the remaining partition capacity, after existing partitions and those that Topic objects request.

    A newly written Topic has no partitions yet. Topic objects are listed only if `wanted` more partitions would use much of
    the capacity. They are ignored while the store is unavailable, because nothing can be created then.
    """
    view = broker.view
    capacity = remaining_capacity(view)
    if capacity.has_headroom(wanted):
        return capacity
    with contextlib.suppress(Unavailable):
        for obj in (await broker.store.list(TOPIC))[0]:
            with contextlib.suppress(*MALFORMED):  # the operator logs malformed Topics
                topic = Topic.from_object(obj)
                if topic.cluster == view.cluster_name and not topic.deleting and rejection_of(topic) is None:
                    served = view.topic_by_name(topic.topic_name)
                    missing = topic.partitions - (served.partition_count if served is not None else 0)
                    capacity.count(max(missing, 0), topic.replicas)
    return capacity


class Written(NamedTuple):
    """A Topic object after a change, and whether the change wrote anything."""

    topic: Topic
    changed: bool


async def write_topic(broker: BrokerApi, topic: TopicView, decide: DecideTopic) -> Written:
    """Patch the Topic object of `topic` with the operations that `decide` computes from its latest state.

    Raises KafkaError: the error of `decide`, POLICY_VIOLATION if clients may not change this topic, INVALID_REQUEST or
    INVALID_CONFIG if the schema rejects the result, INVALID_REQUEST if partitions are lost, or REQUEST_TIMED_OUT if the
    store is unavailable.
    """

    async def attempt() -> Written:
        found = await find_topic(broker.store, broker.view.cluster_name, topic.topic_name)
        if found is not None and found.deleting:
            raise KafkaError(
                ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"Topic '{topic.topic_name}' is being deleted."
            )
        current = found if found is not None else _unstored_topic(broker, topic)
        operations = decide(current)
        if not operations:
            return Written(current, changed=False)
        await _check_not_deleted(broker, topic, found)
        check_owner(topic)
        check_change(broker.view, found)
        _check_not_lost(found)
        if found is None:
            found = await _create_missing_object(broker, topic)
        stored = await _patch_topic(broker, found, topic, operations)
        return Written(Topic.from_object(stored), changed=True)

    try:
        return await _change(f"Topic '{topic.topic_name}'", attempt, _TOPIC_CHANGED)
    except Invalid as error:
        raise _invalid_topic(error) from error


async def _check_not_deleted(broker: BrokerApi, topic: TopicView, found: Topic | None) -> None:
    """Raise KafkaError if the store no longer serves a topic of this broker's view. Raises Unavailable.

    `found` is the Topic object of that name, which the caller has just read. After a deletion, that object belongs to a
    new topic, and creating a missing object would recreate the deleted topic.
    """
    with contextlib.suppress(NotFound):
        stored = PartitionSet.from_object(await broker.store.get(PARTITION_SET, topic.slices[0].name))
        if stored.topic_id == topic.topic_id and not stored.deleting:
            return
    if found is None:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"Topic '{topic.topic_name}' was deleted.")
    raise KafkaError(
        ErrorCode.REQUEST_TIMED_OUT,
        f"This broker's metadata of topic '{topic.topic_name}' differs from the cluster store; try again.",
    )


async def current_topic(broker: BrokerApi, topic: TopicView) -> Topic:
    """Return the Topic object of a topic, or the one that a change would create. Raises KafkaError."""
    return await _stored_topic(broker, topic) or _unstored_topic(broker, topic)


async def check_topic(broker: BrokerApi, topic: TopicView, decide: DecideTopic) -> None:
    """Run the checks of `write_topic` without writing. Raises KafkaError."""
    found = await _stored_topic(broker, topic)
    if decide(found if found is not None else _unstored_topic(broker, topic)):
        check_owner(topic)
        check_change(broker.view, found)
        _check_not_lost(found)


def _check_not_lost(found: Topic | None) -> None:
    """Raise KafkaError(INVALID_REQUEST) if a Topic reports lost partitions.

    The operator rejects every change of such a Topic, but applies the stored spec once the partitions return. A client
    that received an error does not expect that, so the change must not be stored.
    """
    conditions = found.status.get("conditions") if found is not None else None
    for condition in conditions or ():
        if condition.get("type") == Reason.PARTITIONS_LOST and condition.get("status") == "True":
            raise KafkaError(ErrorCode.INVALID_REQUEST, condition.get("message") or Reason.PARTITIONS_LOST)


async def _stored_topic(broker: BrokerApi, topic: TopicView) -> Topic | None:
    try:
        return await find_topic(broker.store, broker.view.cluster_name, topic.topic_name)
    except Unavailable as error:
        raise unreachable(error) from error


async def wait_until_done(
    broker: BrokerApi, written: Topic, done: Callable[[], bool], deadline: float, unfinished: str
) -> None:
    """Wait until `done` returns True. `deadline` is in loop time.

    Raises KafkaError: the operator's rejection of the written Topic, or REQUEST_TIMED_OUT with the message `unfinished`.
    After a timeout the change may still take effect.
    """

    async def raise_if_rejected() -> None:
        rejection = None
        with contextlib.suppress(StoreError):  # keep polling until the deadline
            rejection = await _read_rejection(broker, written)
        if rejection is not None:
            raise rejection

    await _wait_for_operator(broker, done, raise_if_rejected, deadline, unfinished)


async def delete_topic(broker: BrokerApi, topic: TopicView, deadline: float) -> None:
    """Delete a topic; return once it is hidden from clients. `deadline` is in loop time.

    Raises KafkaError: POLICY_VIOLATION, UNKNOWN_TOPIC_OR_PARTITION, or REQUEST_TIMED_OUT. After a timeout the topic may
    still be deleted.
    """
    if is_internal(topic.topic_name):
        raise KafkaError(
            ErrorCode.POLICY_VIOLATION, f"{topic.topic_name} is an internal topic and cannot be deleted"
        )
    check_owner(topic)
    await _delete_object(broker, topic.topic_name, topic)
    left_s = max(deadline - asyncio.get_running_loop().time(), 0)
    try:
        await broker.view.wait_until(lambda view: view.topic_by_id(topic.topic_id) is None, left_s)
    except TimeoutError as error:
        raise KafkaError(
            ErrorCode.REQUEST_TIMED_OUT, f"Topic '{topic.topic_name}' is marked for deletion."
        ) from error


async def delete_unserved_topic(broker: BrokerApi, name: str) -> None:
    """Delete a Topic object that has no partitions, such as one that the operator rejected.

    Raises KafkaError UNKNOWN_TOPIC_OR_PARTITION, POLICY_VIOLATION, REQUEST_TIMED_OUT.
    """
    await _delete_object(broker, name, None)


async def _delete_object(broker: BrokerApi, name: str, topic: TopicView | None) -> None:
    """Set the deletion policy and the finalizer of a Topic object, then delete it.

    `topic` is the topic that is served under this name, if any.
    """

    async def attempt() -> None:
        found = await find_topic(broker.store, broker.view.cluster_name, name)
        if topic is None and (found is None or found.deleting):
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "This server does not host this topic.")
        if topic is not None and (found is None or not found.deleting):
            await _check_not_deleted(broker, topic, found)
        check_change(broker.view, found)
        if found is None:
            assert topic is not None, "checked"
            found = await _create_missing_object(broker, topic)
        if found.deleting:
            return
        # Without a finalizer the object would vanish before the operator saw its policy.
        finalizers = list(found.meta.finalizers)
        operations: list[Operation] = [{"op": "add", "path": "/spec/deletionPolicy", "value": "Delete"}]
        if TOPIC_FINALIZER not in finalizers:
            operations.append(
                {"op": "add", "path": "/metadata/finalizers", "value": [*finalizers, TOPIC_FINALIZER]}
            )
        tests: list[Test] = [("/metadata/finalizers", finalizers or None)]
        if not found.is_from_client:
            # The operator would otherwise take the deletion for a rename, and wait for another Topic to inherit the topic.
            annotations = found.meta.annotations | {ANNOTATION_DELETED_BY_CLIENT: found.uid}
            operations.append({"op": "add", "path": "/metadata/annotations", "value": annotations})
            tests.append(("/metadata/annotations", found.meta.annotations or None))
        await broker.store.patch_if(TOPIC, found.name, uid=found.uid, tests=tests, operations=operations)
        await broker.store.delete_if(TOPIC, found.name, uid=found.uid)

    try:
        await _change(f"Topic '{name}'", attempt, _TOPIC_CHANGED)
    except Invalid as error:
        raise KafkaError(ErrorCode.INVALID_REQUEST, str(error)) from error


async def _create_missing_object(broker: BrokerApi, topic: TopicView) -> Topic:
    """Create a Topic object for a topic that has none, and return it as stored.

    Raises AlreadyExists if a concurrent request has created it or all candidate names are taken, or another StoreError.
    """
    cluster = broker.view.cluster_name
    for object_name in object_names(cluster, topic.topic_name):
        try:
            wanted = _object_of(broker, topic, object_name)
            return Topic.from_object(await broker.store.create(TOPIC, wanted))
        except AlreadyExists:
            existing = read_topic(await broker.store.get(TOPIC, object_name))
            if existing is not None and (existing.cluster, existing.topic_name) == (
                cluster,
                topic.topic_name,
            ):
                raise
    raise AlreadyExists(f"no name is free for the Topic object of '{topic.topic_name}'")


def _unstored_topic(broker: BrokerApi, topic: TopicView) -> Topic:
    """Return the Topic that would be created for a topic without a Topic object."""
    name = next(object_names(broker.view.cluster_name, topic.topic_name))
    return Topic.from_object(_object_of(broker, topic, name))


def _object_of(broker: BrokerApi, topic: TopicView, object_name: str) -> dict[str, object]:
    inherited = config_defaults(broker.view).merged
    states = [state for _, state in topic.partitions()]
    overridden = max(state.overrides_factor for state in states)
    replicas = overridden or max(len(transitions.target_of(state)) for state in states)
    # Omit inherited values, so that they keep following the cluster's defaults.
    config = {name: text for name, text in topic.config.items() if inherited.get(name) != text}
    return new_topic_object(
        broker.view.cluster_name,
        object_name,
        topic.topic_name,
        partitions=topic.partition_count,
        replicas=None if may_omit_replicas(topic.slices[0].default_factor, config) else replicas,
        config=config,
        finalizers=(TOPIC_FINALIZER,),
    )


async def change_partitions(
    broker: BrokerApi, part: PartitionSet, items: Mapping[int, DecidePartition], *, guarded: bool
) -> dict[int, KafkaError | None]:
    """Change partitions of one slice in a single write, and return the error or None for each partition index.

    If `guarded` is set, `Cluster.spec.kafkaAdmin` must allow clients to change the topic.
    """
    new_states: dict[int, PartitionState] = {}

    async def attempt() -> dict[int, KafkaError | None]:
        new_states.clear()
        stored = PartitionSet.from_object(await broker.store.get(PARTITION_SET, part.name))
        if stored.uid != part.uid or stored.deleting:
            raise NotFound(part.name)
        results = _decide_each(stored, items, new_states)
        if new_states:
            if guarded:
                check_change(
                    broker.view, await find_topic(broker.store, broker.view.cluster_name, part.topic_name)
                )
            tests, operations = patch_partitions(stored, new_states)
            await broker.store.patch_if(
                PARTITION_SET, stored.name, uid=stored.uid, tests=tests, operations=operations
            )
        return results

    def seen(view: ClusterCache) -> bool:
        states = ((view.partition(part.topic_name, n), new) for n, new in new_states.items())
        return all(state is None or state.partition_epoch >= new.partition_epoch for state, new in states)

    try:
        results = await _change(part.topic_name, attempt)
    except KafkaError as rejection:
        return dict.fromkeys(items, rejection)
    except NotFound:
        gone = KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "The topic is being deleted.")
        return dict.fromkeys(items, gone)
    except Invalid as error:
        return dict.fromkeys(items, KafkaError(ErrorCode.INVALID_REQUEST, str(error)))
    if new_states:
        await _wait_until_seen(broker, seen)
    return results


def _decide_each(
    part: PartitionSet, items: Mapping[int, DecidePartition], new_states: dict[int, PartitionState]
) -> dict[int, KafkaError | None]:
    """Add the changed states to `new_states`, and return the error or None for each partition index."""
    results: dict[int, KafkaError | None] = {}
    for number, decide in items.items():
        try:
            new = decide(part, number)
        except KafkaError as rejection:
            results[number] = rejection
            continue
        results[number] = None
        if new is not part.partition(number):
            new_states[number] = new
    return results


async def change_internal_topic(
    broker: BrokerApi, topic: TopicView, decide: DecideConfigs, *, validate_only: bool
) -> None:
    """Change the throttles of an internal topic. Other settings may be repeated but not changed.

    Raises KafkaError: the error of `decide`, POLICY_VIOLATION, UNKNOWN_TOPIC_OR_PARTITION or REQUEST_TIMED_OUT.
    """
    for part in topic.slices:
        if not _changes_throttles(part, decide(part.config)):
            continue
        check_defaults(broker.view)
        if validate_only:
            continue
        try:
            await _change(part.topic_name, partial(_write_throttles, broker, part.name, decide))
        except NotFound as error:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION) from error


async def _write_throttles(broker: BrokerApi, slice_name: str, decide: DecideConfigs) -> None:
    stored = PartitionSet.from_object(await broker.store.get(PARTITION_SET, slice_name))
    new = decide(stored.config)
    if _changes_throttles(stored, new):
        tests, operations = patch_topic_epoch(stored, transitions.change_config(stored, new))
        await broker.store.patch_if(
            PARTITION_SET, stored.name, uid=stored.uid, tests=tests, operations=operations
        )


def _changes_throttles(part: PartitionSet, new: Mapping[str, str]) -> bool:
    """Return whether `new` changes a throttle. Raises KafkaError if it changes any other setting."""
    changed = {name for name in part.config.keys() | new.keys() if part.config.get(name) != new.get(name)}
    if not changed <= _THROTTLES:
        raise KafkaError(
            ErrorCode.POLICY_VIOLATION, f"{part.topic_name} is internal; the cluster configures it"
        )
    return bool(changed)


async def write_configs(broker: BrokerApi, section: str, key: str, decide: DecideConfigs) -> None:
    """Store the configuration that `decide` computes from the latest one, and wait until this broker's view shows it.

    Raises KafkaError: the error of `decide` or `check_group_limit`, POLICY_VIOLATION if a limit of the schema is exceeded,
    or REQUEST_TIMED_OUT if the store is unavailable.
    """
    name = cluster_state_name(broker.view.cluster_name)

    async def attempt() -> dict[str, str] | None:
        state = ClusterState.from_object(await broker.store.get(CLUSTER_STATE, name))
        old = configs_in(state, section, key)
        new = decide(old)
        if new == old:
            return None
        check_group_limit(state, section, key, new)
        path = pointer("spec", section, key)
        operation: Operation = (
            {"op": "add", "path": path, "value": new} if new else {"op": "remove", "path": path}
        )
        tests, operations = [(path, dict(old) or None)], [operation]
        if (section, key) == (BROKER_SECTION, ALL_BROKERS):
            approval = approve_defaults(broker.view, state, new)
            tests += approval.tests
            operations += approval.operations
        await broker.store.patch_if(CLUSTER_STATE, name, uid=state.uid, tests=tests, operations=operations)
        return new

    try:
        new = await _change(f"The configuration of {key}", attempt)
    except NotFound as error:
        raise KafkaError(
            ErrorCode.REQUEST_TIMED_OUT, "the cluster is still being set up; try again"
        ) from error
    except Invalid as error:
        raise KafkaError(ErrorCode.POLICY_VIOLATION, str(error)) from error
    if new is not None:
        await _wait_until_seen(broker, lambda view: configs_in(view.state, section, key) == new)


def configs_in(state: ClusterState | None, section: str, key: str) -> Mapping[str, str]:
    """Return the dynamic configuration of one broker, of all brokers, or of one group."""
    if state is None:
        return {}
    return (state.broker_configs if section == BROKER_SECTION else state.group_configs).get(key, {})


def check_group_name(section: str, key: str) -> None:
    """Raise KafkaError(POLICY_VIOLATION) if a group name is too long to store."""
    if section == GROUP_SECTION and len(key.encode()) > MAX_NAME_BYTES:
        raise LimitReached(
            "configured_group_name",
            ErrorCode.POLICY_VIOLATION,
            f"The name of a configured group may have at most {MAX_NAME_BYTES} bytes, not {len(key.encode())}.",
        )


def check_group_limit(state: ClusterState | None, section: str, key: str, new: Mapping[str, str]) -> None:
    """Raise KafkaError(POLICY_VIOLATION) if configuring this group would exceed `MAX_GROUPS`."""
    if section != GROUP_SECTION or not new or state is None or key in state.group_configs:
        return
    if len(state.group_configs) >= MAX_GROUPS:
        raise LimitReached(
            "configured_groups",
            ErrorCode.POLICY_VIOLATION,
            f"{len(state.group_configs)} groups are configured, which is the limit; delete a configuration.",
        )


async def create_rules(broker: BrokerApi, rules: Collection[AclRule]) -> None:
    """Store ACLs for a Kafka client, skipping existing ones, and wait until this broker enforces them.

    Raises KafkaError: POLICY_VIOLATION if there would be too many, or REQUEST_TIMED_OUT if the store is unavailable.
    """

    async def attempt() -> None:
        parts, names = await _rules_of_clients(broker)
        existing = {rule for part in parts for rule in part.rules}
        added = [rule for rule in dict.fromkeys(rules) if rule not in existing]
        if len(existing) + len(added) > MAX_RULES_OF_CLIENTS:
            raise LimitReached(
                "access_rules",
                ErrorCode.POLICY_VIOLATION,
                f"Kafka clients may create at most {MAX_RULES_OF_CLIENTS} ACLs; delete some, or use prefixes.",
            )
        cluster = broker.view.cluster_name
        free = (
            n for n in itertools.count() if access_rules_name(cluster, CREATED_BY_KAFKA_ADMIN, n) not in names
        )
        while added:
            part = next((part for part in parts if len(part.rules) < MAX_RULES), None)
            if part is None:
                part = AccessRules(cluster, CREATED_BY_KAFKA_ADMIN, (), next(free))
            else:
                parts.remove(part)
            capacity = MAX_RULES - len(part.rules)
            await _write_rules(broker, part, (*part.rules, *added[:capacity]))
            added = added[capacity:]

    try:
        await _change("The ACLs", attempt, _RULES_CHANGED)
    except Invalid as error:
        raise KafkaError(ErrorCode.POLICY_VIOLATION, str(error)) from error
    await _wait_until_seen(broker, lambda view: _rules_in(view).issuperset(rules))


async def read_client_rules(broker: BrokerApi) -> list[AccessRules]:
    """Read the ACLs of Kafka clients from the store, because the view may lag. Raises KafkaError(REQUEST_TIMED_OUT)."""
    try:
        return (await _rules_of_clients(broker))[0]
    except Unavailable as error:
        raise unreachable(error) from error


async def delete_rules(broker: BrokerApi, rules: Collection[AclRule]) -> None:
    """Delete ACLs that Kafka clients created, and wait until the view shows it. Raises KafkaError(REQUEST_TIMED_OUT)."""
    not_stored = set(rules)

    async def attempt() -> None:
        for part in (await _rules_of_clients(broker))[0]:
            not_stored.difference_update(part.rules)
            left = tuple(rule for rule in part.rules if rule not in rules)
            if left != part.rules:
                await _write_rules(broker, part, left)

    await _change("The ACLs", attempt, _RULES_CHANGED)
    await _wait_until_seen(broker, lambda view: _rules_in(view, CREATED_BY_KAFKA_ADMIN).isdisjoint(rules))
    if not_stored & _rules_in(broker.view, CREATED_BY_KAFKA_ADMIN):
        raise KafkaError(
            ErrorCode.REQUEST_TIMED_OUT,
            "This broker still enforces a matching ACL whose AccessRules object is missing, malformed or has changed; "
            "check the Cluster's status and try again.",
        )


def _rules_in(view: ClusterCache, managed_by: str | None = None) -> set[AclRule]:
    parts = view.access_rules() or ()
    return {rule for part in parts if managed_by in (None, part.managed_by) for rule in part.rules}


async def write_quotas(broker: BrokerApi, changes: Mapping[Entity, Mapping[Limit, float | None]]) -> None:
    """Store quota changes, in which None removes a limit, and wait until this broker enforces them.

    Raises KafkaError: POLICY_VIOLATION if there would be too many, or REQUEST_TIMED_OUT if the store is unavailable.
    """
    name = access_rules_name(broker.view.cluster_name, CLIENT_QUOTAS_MANAGER)

    async def attempt() -> tuple[Quota, ...]:
        try:
            part = AccessRules.from_object(await broker.store.get(ACCESS_RULES, name))
        except NotFound:
            part = AccessRules(broker.view.cluster_name, CLIENT_QUOTAS_MANAGER, ())
        limits = {quota.entity: dict(quota.limits) for quota in part.quotas}
        for entity, change in changes.items():
            merged = {**limits.pop(entity, {}), **change}
            left = {limit: value for limit, value in merged.items() if value is not None}
            if left:
                limits[entity] = left
        quotas = tuple(Quota(entity, of_entity) for entity, of_entity in limits.items())
        if len(quotas) > max(MAX_QUOTAS, len(part.quotas)):
            raise LimitReached(
                "client_quotas",
                ErrorCode.POLICY_VIOLATION,
                f"Kafka clients may set quotas for {MAX_QUOTAS} users and client ids: delete some, or use defaults.",
            )
        if quotas != part.quotas:
            await _write_quotas(broker, part, quotas)
        return quotas

    try:
        written = await _change("The quotas", attempt, _RULES_CHANGED)
    except Invalid as error:
        raise KafkaError(ErrorCode.POLICY_VIOLATION, str(error)) from error
    await _wait_until_seen(
        broker,
        lambda view: (
            written == next((part.quotas for part in view.access_rules() or () if part.name == name), ())
        ),
    )


async def _write_quotas(broker: BrokerApi, part: AccessRules, quotas: tuple[Quota, ...]) -> None:
    """Replace the quotas of an AccessRules object, unless it has changed since it was read."""
    if not part.uid:
        await broker.store.create(ACCESS_RULES, dataclasses.replace(part, quotas=quotas).to_object())
        return
    tests = [("/metadata/resourceVersion", part.resource_version)]
    value = [quota.to_object() for quota in quotas]
    operations: list[Operation] = [{"op": "add", "path": "/spec/quotas", "value": value}]
    await broker.store.patch_if(ACCESS_RULES, part.name, uid=part.uid, tests=tests, operations=operations)


async def _rules_of_clients(broker: BrokerApi) -> tuple[list[AccessRules], set[str]]:
    """Return the AccessRules objects that hold the ACLs of Kafka clients, and the names of all AccessRules objects."""
    objects, _ = await broker.store.list(ACCESS_RULES)
    found = []
    for obj in objects:
        try:
            part = AccessRules.from_object(obj)
        except MALFORMED:
            continue  # written by a newer version or corrupt, so leave it untouched
        if (part.cluster, part.managed_by) == (broker.view.cluster_name, CREATED_BY_KAFKA_ADMIN):
            found.append(part)
    return found, {obj["metadata"]["name"] for obj in objects}


async def _write_rules(broker: BrokerApi, part: AccessRules, rules: tuple[AclRule, ...]) -> None:
    """Replace the ACLs of an AccessRules object, unless it has changed since it was read."""
    new = dataclasses.replace(part, rules=rules)
    if not part.uid:
        await broker.store.create(ACCESS_RULES, new.to_object())
        return
    tests = [("/metadata/resourceVersion", part.resource_version)]
    operations: list[Operation] = [
        {"op": "replace", "path": "/spec/rules", "value": new.spec_object()["rules"]}
    ]
    await broker.store.patch_if(ACCESS_RULES, part.name, uid=part.uid, tests=tests, operations=operations)
