"""Creates, changes and deletes topics on behalf of Kafka clients.

A broker does not change a topic itself. It writes the desired state to the cluster store, usually the Kubernetes API
server, and the operator applies it. Two types therefore describe a topic here:

- A `Topic`, or *Topic object*, is the stored resource with the desired state.
- A `TopicView` is the topic as this broker *serves* it now. It comes from the view.

A request takes three steps:

1. It writes the Topic object, and starts again if another writer was faster (`api.changes`).
2. The operator applies the change, or rejects it by setting the condition Stalled in the Topic's status.
3. The request waits until the view shows the effect. The view does not include Topic objects, so the request also polls its
   Topic object to learn of a rejection.

Either side can exist without the other. A rejected Topic object has no served topic. A served topic has no Topic object if
the object was lost, or was deleted with the policy Retain. A change then creates the object first, so that the desired
state has a single source and every deletion is recorded.

Every `deadline` in this module is a time on the event loop's clock.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from strandline_broker.api.changes import CONCURRENT_CHANGES, run_change, unreachable
from strandline_broker.api.context import BrokerApi
from strandline_broker.api.topics import (
    NewTopic,
    check_change,
    check_owner,
    find_topic,
    is_internal,
    new_topic_object,
    object_names,
    read_topic,
    remaining_capacity,
)
from strandline_cluster.model import (
    MALFORMED,
    NO_LEADER,
    PARTITION_SET,
    TOPIC,
    TOPIC_FINALIZER,
    Object,
    PartitionSet,
    Topic,
)
from strandline_cluster.model.declaration import ANNOTATION_DELETED_BY_CLIENT
from strandline_cluster.partitions import transitions
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.settings.cluster_settings import PartitionCapacity, config_defaults
from strandline_cluster.stores.store import (
    AlreadyExists,
    Invalid,
    NotFound,
    Operation,
    StoreError,
    Test,
    Unavailable,
)
from strandline_cluster.views.cache import ClusterCache, TopicView
from strandline_protocol.errors import ErrorCode, KafkaError

DecideTopic = Callable[[Topic], list[Operation]]
"""Computes a JSON patch from the latest Topic object. The patch is empty if nothing changes."""

_FIRST_POLL_S = 0.1
"""The time before a waiting request first looks for a rejection. The interval then doubles, up to `_MAX_POLL_S`."""
_MAX_POLL_S = 1.0
# Error codes for the condition reasons with which the operator rejects a Topic.
_REJECTION_CODES = {
    "ResourceConflict": ErrorCode.TOPIC_ALREADY_EXISTS,
    "InvalidConfig": ErrorCode.INVALID_CONFIG,
    "NotEnoughBrokers": ErrorCode.INVALID_REPLICATION_FACTOR,
    "NotSupported": ErrorCode.POLICY_VIOLATION,
    "TooManyPartitions": ErrorCode.POLICY_VIOLATION,
    "TenantLimitExceeded": ErrorCode.POLICY_VIOLATION,
}


async def create_topic(
    broker: BrokerApi, plan: NewTopic, deadline: float, gate: asyncio.Semaphore | None = None
) -> TopicView:
    """Create a topic, and return it once every partition has a leader.

    A request that creates many topics passes one semaphore as `gate` for all of them, to limit its concurrent calls to the
    store. The semaphore is not held during the wait for the operator, because the operator creates all pending topics in
    one pass and should find as many as possible.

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
            lambda: _topic_with_leaders(broker, plan) is not None,
            delete_if_rejected,
            deadline,
            f"Topic '{plan.name}' is being created: not every partition has a leader yet.",
        )
    except Invalid as error:
        raise _invalid_topic(error) from error
    except Unavailable as error:
        raise unreachable(error) from error
    topic = _topic_with_leaders(broker, plan)
    assert topic is not None, "the wait returned without yielding"
    return topic


async def _create_object(broker: BrokerApi, plan: NewTopic, deadline: float) -> Topic:
    """Create the Topic object of a new topic, and return it as stored. Raises KafkaError or StoreError.

    An object's name need not equal its topic's name, so a name that is taken does not prove that the topic exists. If the
    name belongs to another topic, the next candidate is tried. If it belongs to this topic and the object is being deleted,
    this function waits until the object is gone, so that a client can recreate a topic right after deleting it.
    """
    cluster = broker.view.cluster_name
    for object_name in object_names(cluster, plan.name):
        topic_object = new_topic_object(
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
                return Topic.from_object(await broker.store.create(TOPIC, topic_object))
            except AlreadyExists:
                existing = await _get_topic_object(broker, object_name)
            if existing is None:
                continue  # the object was deleted after our create failed
            if (existing.cluster, existing.topic_name) != (cluster, plan.name):
                break  # another topic uses this object name, so try the next one
            if not existing.deleting or asyncio.get_running_loop().time() >= deadline:
                raise _already_exists(existing)
            # A deleted Topic of this name is waiting for the operator to finalize it.
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * 2, 0.5)
    raise KafkaError(
        ErrorCode.TOPIC_ALREADY_EXISTS, f"No name is free for the Topic object of '{plan.name}'."
    )


def _already_exists(existing: Topic) -> KafkaError:
    message = f"Topic '{existing.topic_name}' already exists."
    rejection = rejection_of(existing)
    if rejection is not None:
        message += f" It is not served: {rejection.message}"
    return KafkaError(ErrorCode.TOPIC_ALREADY_EXISTS, message)


async def _patch_topic(broker: BrokerApi, topic_object: Topic, operations: list[Operation]) -> Object:
    """Patch a Topic object unless it has changed since it was read, and return it as stored. Raises StoreError."""
    # Test the generation, which covers the whole spec but tolerates concurrent status updates.
    tests: list[tuple[str, object]] = [("/metadata/generation", topic_object.meta.generation)]
    if any(operation["path"].startswith("/metadata/") for operation in operations):
        # The generation does not change with the metadata, so a patch of an annotation needs the stricter test.
        tests.append(("/metadata/resourceVersion", topic_object.resource_version))
    return await broker.store.patch_if(
        TOPIC, topic_object.name, uid=topic_object.uid, tests=tests, operations=operations
    )


async def _get_topic_object(broker: BrokerApi, object_name: str) -> Topic | None:
    """Read the Topic object with this object name, or return None if it is missing or malformed."""
    try:
        return read_topic(await broker.store.get(TOPIC, object_name))
    except NotFound:
        return None


def _topic_with_leaders(broker: BrokerApi, plan: NewTopic) -> TopicView | None:
    """Return the topic if all its partitions exist and have leaders."""
    topic = broker.view.topic_by_name(plan.name)
    if topic is None or topic.partition_count < plan.partitions:
        return None
    if any(state.leader == NO_LEADER for _, state in topic.partitions()):
        return None
    return topic


async def _wait_for_operator(
    broker: BrokerApi,
    is_done: Callable[[], bool],
    raise_if_rejected: Callable[[], Awaitable[None]],
    deadline: float,
    timeout_message: str,
) -> None:
    """Wait until `is_done` returns True, and poll `raise_if_rejected` for a rejection in the meantime.

    Raises KafkaError: the error of `raise_if_rejected`, or REQUEST_TIMED_OUT with `timeout_message` at `deadline`.
    """
    loop = asyncio.get_running_loop()
    poll_s = _FIRST_POLL_S
    while not is_done():
        remaining_s = deadline - loop.time()
        if remaining_s <= 0:
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, timeout_message)
        with contextlib.suppress(TimeoutError):
            await broker.view.wait_until(lambda _: is_done(), min(poll_s, remaining_s))
            continue  # the view shows the change, so there is no need to poll
        await raise_if_rejected()
        poll_s = min(poll_s * 2, _MAX_POLL_S)


async def _read_rejection(broker: BrokerApi, written: Topic) -> KafkaError | None:
    """Return the operator's rejection of a Topic, if any. Raises KafkaError if the Topic was deleted, or StoreError."""
    topic = await _get_topic_object(broker, written.name)
    if topic is None or topic.uid != written.uid:
        raise KafkaError(
            ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"Topic object {written.name} was deleted concurrently."
        )
    return rejection_of(topic)


def rejection_of(topic: Topic) -> KafkaError | None:
    """Return the Kafka error for a Topic whose current spec the operator has rejected, or None if it has not.

    The operator reports a rejection with the condition Stalled, whose reason determines the error code.
    """
    for condition in topic.status.get("conditions") or ():
        if condition.get("type") != "Stalled" or condition.get("status") != "True":
            continue
        if condition.get("observedGeneration", 0) < topic.meta.generation:
            continue  # the condition is about an earlier spec
        code = _REJECTION_CODES.get(condition.get("reason", ""), ErrorCode.INVALID_REQUEST)
        return KafkaError(code, condition.get("message") or condition.get("reason", ""))
    return None


async def find_capacity(broker: BrokerApi, wanted: int) -> PartitionCapacity:
    """Return how many more partitions the cluster can take, for a request that wants to add about `wanted`.

    The view counts only existing partitions, and misses those of Topic objects that the operator has yet to process.
    Counting these means listing all Topic objects, so it is done only if the request would come near a limit. If the store
    is unavailable, they are left out, which is harmless because nothing can be created then.
    """
    view = broker.view
    capacity = remaining_capacity(view)
    if capacity.has_headroom(wanted):
        return capacity
    with contextlib.suppress(Unavailable):
        objects, _ = await broker.store.list(TOPIC)
        for obj in objects:
            with contextlib.suppress(*MALFORMED):  # the operator logs malformed Topics
                _count_pending_partitions(capacity, view, Topic.from_object(obj))
    return capacity


def _count_pending_partitions(capacity: PartitionCapacity, view: ClusterCache, topic: Topic) -> None:
    """Count the partitions that the operator has yet to create for a Topic object."""
    if topic.cluster != view.cluster_name or topic.deleting or rejection_of(topic) is not None:
        return
    served = view.topic_by_name(topic.topic_name)
    existing_count = served.partition_count if served is not None else 0
    capacity.count(max(topic.partitions - existing_count, 0), topic.replicas)


class Written(NamedTuple):
    """The result of `write_topic`."""

    topic: Topic
    """The Topic object after the change. Pass it to `wait_until_done`."""
    changed: bool
    """False if the Topic already had the requested state, so that nothing was written."""


async def write_topic(broker: BrokerApi, topic: TopicView, decide: DecideTopic) -> Written:
    """Patch the Topic object of `topic` with the operations that `decide` computes from its latest state.

    `decide` runs again after each conflict with another writer. If the topic has no Topic object, `decide` receives one
    that describes the topic as it is served, and that object is stored only if there is something to change. This function
    does not wait for the operator; `wait_until_done` does.

    Raises KafkaError: the error of `decide`, POLICY_VIOLATION if clients may not change this topic, INVALID_REQUEST or
    INVALID_CONFIG if the schema rejects the result, INVALID_REQUEST if partitions are lost, or REQUEST_TIMED_OUT if the
    store is unavailable.
    """

    async def attempt() -> Written:
        topic_object = await find_topic(broker.store, broker.view.cluster_name, topic.topic_name)
        if topic_object is not None and topic_object.deleting:
            raise KafkaError(
                ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"Topic '{topic.topic_name}' is being deleted."
            )
        current = topic_object if topic_object is not None else _unstored_topic(broker, topic)
        operations = decide(current)
        if not operations:
            return Written(current, changed=False)
        await _check_not_deleted(broker, topic, topic_object)
        check_owner(topic)
        check_change(broker.view, topic_object)
        _check_not_lost(topic_object)
        if topic_object is None:
            topic_object = await _create_missing_object(broker, topic)
        stored = await _patch_topic(broker, topic_object, operations)
        return Written(Topic.from_object(stored), changed=True)

    try:
        return await run_change(f"Topic '{topic.topic_name}'", attempt, CONCURRENT_CHANGES)
    except Invalid as error:
        raise _invalid_topic(error) from error


async def _check_not_deleted(broker: BrokerApi, topic: TopicView, topic_object: Topic | None) -> None:
    """Raise KafkaError if the store no longer has a topic that the view still shows. Raises Unavailable.

    The view can lag behind a deletion. `topic_object` is what the caller has just read under the topic's name, and acting
    on it would then do harm. If it is an object, it belongs to a new topic of the same name. If it is None, creating the
    missing object would bring the deleted topic back.

    The topic's first PartitionSet, the stored object with the state of its partitions, shows whether the topic still
    exists.
    """
    with contextlib.suppress(NotFound):
        first_slice = PartitionSet.from_object(await broker.store.get(PARTITION_SET, topic.slices[0].name))
        if first_slice.topic_id == topic.topic_id and not first_slice.deleting:
            return
    if topic_object is None:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"Topic '{topic.topic_name}' was deleted.")
    raise KafkaError(
        ErrorCode.REQUEST_TIMED_OUT,
        f"This broker's metadata of topic '{topic.topic_name}' differs from the cluster store; try again.",
    )


async def current_topic(broker: BrokerApi, topic: TopicView) -> Topic:
    """Return the latest Topic object of a topic, or an unstored one that describes it if it has none. Raises KafkaError."""
    topic_object = await _find_topic_object(broker, topic)
    if topic_object is None:
        return _unstored_topic(broker, topic)
    return topic_object


async def check_topic(broker: BrokerApi, topic: TopicView, decide: DecideTopic) -> None:
    """Raise KafkaError if a change is invalid or not allowed. This replaces `write_topic` if a request only validates."""
    topic_object = await _find_topic_object(broker, topic)
    current = topic_object if topic_object is not None else _unstored_topic(broker, topic)
    operations = decide(current)
    if operations:
        check_owner(topic)
        check_change(broker.view, topic_object)
        _check_not_lost(topic_object)


def _check_not_lost(topic_object: Topic | None) -> None:
    """Raise KafkaError(INVALID_REQUEST) if a Topic reports that its partitions have disappeared from the store.

    The operator rejects every change of such a Topic, but applies the stored spec once the partitions return. A client
    that received an error does not expect that, so the change must not be stored.
    """
    if topic_object is None:
        return
    for condition in topic_object.status.get("conditions") or ():
        if condition.get("type") == Reason.PARTITIONS_LOST and condition.get("status") == "True":
            raise KafkaError(ErrorCode.INVALID_REQUEST, condition.get("message") or Reason.PARTITIONS_LOST)


async def _find_topic_object(broker: BrokerApi, topic: TopicView) -> Topic | None:
    """Read the Topic object of a served topic, or return None if it has none. Raises KafkaError(REQUEST_TIMED_OUT)."""
    try:
        return await find_topic(broker.store, broker.view.cluster_name, topic.topic_name)
    except Unavailable as error:
        raise unreachable(error) from error


async def wait_until_done(
    broker: BrokerApi, written: Topic, is_done: Callable[[], bool], deadline: float, timeout_message: str
) -> None:
    """Wait until `is_done` returns True. `deadline` is in loop time.

    Raises KafkaError: the operator's rejection of the written Topic, or REQUEST_TIMED_OUT with `timeout_message`.
    After a timeout the change may still take effect.
    """

    async def raise_if_rejected() -> None:
        rejection = None
        with contextlib.suppress(StoreError):  # keep polling until the deadline
            rejection = await _read_rejection(broker, written)
        if rejection is not None:
            raise rejection

    await _wait_for_operator(broker, is_done, raise_if_rejected, deadline, timeout_message)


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
    remaining_s = max(deadline - asyncio.get_running_loop().time(), 0)
    try:
        await broker.view.wait_until(lambda view: view.topic_by_id(topic.topic_id) is None, remaining_s)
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
    """Request the deletion of the topic `name` through its Topic object. Raises KafkaError.

    `topic` is the topic that is served under this name, or None if there is none. The cases are:

    | served | Topic object | result |
    |---|---|---|
    | yes | exists | The object is deleted. |
    | yes | is being deleted | Success, because the deletion has already been requested. |
    | yes | missing | An object is created and deleted, so that the operator sees the deletion. |
    | no | exists | The object is deleted. |
    | no | missing or being deleted | UNKNOWN_TOPIC_OR_PARTITION |
    """

    async def attempt() -> None:
        topic_object = await find_topic(broker.store, broker.view.cluster_name, name)
        if topic_object is not None and topic_object.deleting:
            if topic is None:
                raise _not_hosted()
            check_change(broker.view, topic_object)
            return  # the deletion has already been requested
        if topic is not None:
            await _check_not_deleted(broker, topic, topic_object)
        elif topic_object is None:
            raise _not_hosted()
        check_change(broker.view, topic_object)
        if topic_object is None:
            assert topic is not None, "checked"
            topic_object = await _create_missing_object(broker, topic)
        if not topic_object.deleting:
            await _delete_with_policy(broker, topic_object)

    try:
        await run_change(f"Topic '{name}'", attempt, CONCURRENT_CHANGES)
    except Invalid as error:
        raise KafkaError(ErrorCode.INVALID_REQUEST, str(error)) from error


def _not_hosted() -> KafkaError:
    return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "This server does not host this topic.")


async def _delete_with_policy(broker: BrokerApi, topic_object: Topic) -> None:
    """Delete a Topic object in a way that makes the operator delete the topic too. Raises StoreError."""
    name, uid = topic_object.name, topic_object.uid
    operations: list[Operation] = [{"op": "add", "path": "/spec/deletionPolicy", "value": "Delete"}]
    # Without a finalizer the object would vanish before the operator saw its policy.
    finalizers = list(topic_object.meta.finalizers)
    if TOPIC_FINALIZER not in finalizers:
        operations.append(
            {"op": "add", "path": "/metadata/finalizers", "value": [*finalizers, TOPIC_FINALIZER]}
        )
    tests: list[Test] = [("/metadata/finalizers", finalizers or None)]
    if not topic_object.is_from_client:
        # When a Topic from a manifest disappears, the operator suspects that the object was renamed, and waits for another
        # Topic to inherit the topic. This annotation tells the operator that a client wants the topic deleted.
        annotations = topic_object.meta.annotations | {ANNOTATION_DELETED_BY_CLIENT: uid}
        operations.append({"op": "add", "path": "/metadata/annotations", "value": annotations})
        tests.append(("/metadata/annotations", topic_object.meta.annotations or None))
    await broker.store.patch_if(TOPIC, name, uid=uid, tests=tests, operations=operations)
    await broker.store.delete_if(TOPIC, name, uid=uid)


async def _create_missing_object(broker: BrokerApi, topic: TopicView) -> Topic:
    """Create a Topic object for a topic that has none, and return it as stored.

    Raises AlreadyExists if a concurrent request has created it or all candidate names are taken, or another StoreError.
    """
    cluster = broker.view.cluster_name
    for object_name in object_names(cluster, topic.topic_name):
        try:
            topic_object = _build_topic_object(broker, topic, object_name)
            return Topic.from_object(await broker.store.create(TOPIC, topic_object))
        except AlreadyExists:
            existing = read_topic(await broker.store.get(TOPIC, object_name))
            if existing is None:
                continue  # a malformed object has this name
            if existing.cluster == cluster and existing.topic_name == topic.topic_name:
                raise
    raise AlreadyExists(f"no name is free for the Topic object of '{topic.topic_name}'")


def _unstored_topic(broker: BrokerApi, topic: TopicView) -> Topic:
    """Return the Topic that would be created for a topic without a Topic object."""
    name = next(object_names(broker.view.cluster_name, topic.topic_name))
    return Topic.from_object(_build_topic_object(broker, topic, name))


def _build_topic_object(broker: BrokerApi, topic: TopicView, object_name: str) -> dict[str, object]:
    """Return a Topic object that describes a topic as it is served now."""
    inherited = config_defaults(broker.view).merged
    states = [state for _, state in topic.partitions()]
    # A partition that a client has reassigned to another number of replicas records the Topic's `spec.replicas` as
    # `overrides_factor`. That is the value to restore. If no partition has one, the longest replica list decides.
    replicas = max(state.overrides_factor for state in states)
    if not replicas:
        replicas = max(len(transitions.target_of(state)) for state in states)
    # Omit inherited values, so that they keep following the cluster's defaults.
    config = {name: text for name, text in topic.config.items() if inherited.get(name) != text}
    return new_topic_object(
        broker.view.cluster_name,
        object_name,
        topic.topic_name,
        partitions=topic.partition_count,
        replicas=None if topic.slices[0].default_factor is not None else replicas,
        config=config,
        finalizers=(TOPIC_FINALIZER,),
    )


def _invalid_topic(error: Invalid) -> KafkaError:
    """Translate a rejection by the Topic schema. Only the text of the error tells whether a setting is at fault."""
    code = ErrorCode.INVALID_CONFIG if "config" in str(error) else ErrorCode.INVALID_REQUEST
    return KafkaError(code, str(error))
