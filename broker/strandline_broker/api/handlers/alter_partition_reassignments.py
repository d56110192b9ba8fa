"""AlterPartitionReassignments (key 45), versions 0-1 (KIP-455).

Differences from Kafka: the operator copies at most `reassignment.max.partitions` partitions at once; the others are listed
as in progress and start later. The Topic's `spec.replicas` is updated once all partitions have the same number of replicas,
unless that number is below the Topic's `min.insync.replicas`. INVALID_REPLICA_ASSIGNMENT is returned for brokers that are
being removed, cordoned or drained. POLICY_VIOLATION is returned for changing the replication factor of an internal topic,
for more replicas than the brokers may hold, and for topics that
`Cluster.spec.kafkaAdmin` protects. A cancellation restores the original order of the replicas.

Version notes: v1 can forbid changes of the replication factor (KIP-860).

A partition's *target* is the list of replicas that it will have after its reassignment. A target may have more or fewer
replicas than the Topic's `spec.replicas`, which this module calls the *factor*. Such a partition records that it overrides
the factor. Once all partitions have the same number of replicas, that number becomes the new factor.

The handler only stores the targets, and the operator moves the replicas later. For each topic, the handler:

1. Validates each target on its own (`_target_error`).
2. Checks the targets that *resize* their partition, which means that they change its number of replicas
   (`_prepare_resizes`).
3. Writes the targets to the PartitionSets, the objects in the cluster store that each hold a range of partitions.
4. Updates the factor if all partitions now agree on another number (`_adopt_uniform_factor`).

For example, a topic has two partitions and a factor of 2. A client gives partition 0 three replicas. The operator would
normally shrink that partition again, but the recorded override prevents it. When the client also gives partition 1 three
replicas, the factor becomes 3.
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from strandline_broker.api import topics
from strandline_broker.api.authorization import ALTER_CLUSTER
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.partition_changes import DecidePartition, change_partitions
from strandline_broker.api.topic_changes import current_topic, find_capacity, write_topic
from strandline_broker.api.topics import assignment_problem
from strandline_cluster.model import PartitionSet, PartitionState, Topic
from strandline_cluster.partitions import transitions
from strandline_cluster.stores.store import Operation
from strandline_cluster.views.cache import TopicView
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

# The requested replicas by partition index. None cancels a reassignment.
ReplicaTargets = Mapping[int, Sequence[int] | None]
# The error by partition index. None means success.
Results = dict[int, KafkaError | None]

KEY = ApiKey.ALTER_PARTITION_REASSIGNMENTS

logger = logging.getLogger(__name__)


class _Resize(NamedTuple):
    """A change in the number of replicas of one partition."""

    old_count: int
    new_count: int


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Set or cancel a target for each partition."""
    body = request.body
    may_change_factor = getattr(body, "allow_replication_factor_change", True)
    denial = broker.access.denial(request.connection, ALTER_CLUSTER)
    if denial is not None:
        return {
            "allow_replication_factor_change": may_change_factor,
            "error_code": denial.code,
            "error_message": denial.message,
            "responses": [],
        }
    rows = []
    for topic in body.topics:
        await asyncio.sleep(0)  # yield to other connections between topics
        targets = {partition.partition_index: partition.replicas for partition in topic.partitions}
        results = await _reassign_topic(broker, topic.name, targets, may_change_factor=may_change_factor)
        rows.append({"name": topic.name, "partitions": [_row(number, results[number]) for number in targets]})
    return {
        "allow_replication_factor_change": may_change_factor,
        "error_code": ErrorCode.NONE,
        "error_message": None,
        "responses": rows,
    }


async def _reassign_topic(
    broker: BrokerApi, name: str, targets: ReplicaTargets, *, may_change_factor: bool
) -> Results:
    """Validate and store the targets of one topic, and return the result for each partition."""
    topic = broker.view.topic_by_name(name)
    if topic is None:
        unknown = KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"Unable to find a topic named {name}.")
        return dict.fromkeys(targets, unknown)
    results = {number: _target_error(broker, topic, number, target) for number, target in targets.items()}
    accepted = {number: target for number, target in targets.items() if results[number] is None}
    if not may_change_factor:
        results |= _factor_change_errors(topic, accepted)
        accepted = {number: target for number, target in accepted.items() if results[number] is None}
    try:
        factor = await _prepare_resizes(broker, topic, accepted)
    except KafkaError as error:
        # Only the resizes fail. The partitions that keep their number of replicas are still reassigned below.
        results |= dict.fromkeys(_find_resizes(topic, accepted), error)
        factor = None
    for partition_set in topic.slices:
        decisions: dict[int, DecidePartition] = {}
        for number, target in accepted.items():
            if topic.partition_set(number) is partition_set and results[number] is None:
                decisions[number] = _reassignment_callback(target, factor)
        if decisions:
            results |= await change_partitions(broker, partition_set, decisions, guarded=True)
    if factor is not None:
        await _adopt_uniform_factor(broker, topic, factor)
    return results


def _target_error(
    broker: BrokerApi, topic: TopicView, number: int, target: Sequence[int] | None
) -> KafkaError | None:
    """Return the error for one partition's target, or None if it is valid. A target of None asks for a cancellation."""
    state = topic.partition(number)
    if state is None:
        message = f"Unable to find partition {topic.topic_name}:{number}."
        return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, message)
    if target is None:
        return None if transitions.is_reassigning(state) else _not_in_progress()
    problem = assignment_problem(broker.view, target, held=state.replicas)
    if problem:
        return KafkaError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT, f"The manual partition assignment includes {problem}"
        )
    return None


def _not_in_progress() -> KafkaError:
    return KafkaError(ErrorCode.NO_REASSIGNMENT_IN_PROGRESS, "No partition reassignment is in progress.")


def _reassignment_callback(target: Sequence[int] | None, factor: int | None) -> DecidePartition:
    """Return the callback with which `change_partitions` starts a partition's reassignment, or cancels it.

    A `target` of None cancels. `factor` is the result of `_prepare_resizes`. Unless it is None, a partition that is resized
    away from the factor records an override, and one that returns to the factor loses its override.
    """

    def decide(partition_set: PartitionSet, number: int) -> PartitionState:
        state = partition_set.partition(number)
        if target is not None:
            new_state = transitions.request_reassignment(state, target)
        elif transitions.is_reassigning(state):
            new_state = transitions.cancel_reassignment(state)
        else:
            raise _not_in_progress()
        if factor is None or _target_size(new_state) == _target_size(state):
            return new_state
        if _target_size(new_state) == factor:
            return transitions.override_factor(new_state, 0)  # 0 removes the override
        return transitions.override_factor(new_state, factor)

    return decide


def _target_size(state: PartitionState) -> int:
    """Return the number of replicas that a partition has after its current reassignment, if any."""
    return len(transitions.target_of(state))


def _find_resizes(topic: TopicView, targets: ReplicaTargets) -> dict[int, _Resize]:
    """Return the partitions whose number of replicas the targets would change, each with the old and the new number.

    A cancellation can be a resize too, because it returns to the replicas from before the reassignment.
    """
    resizes = {}
    for number, target in targets.items():
        state = topic.partition(number)
        assert state is not None, "`_target_error` found it"
        count = len(transitions.original_replicas(state) if target is None else target)
        if count != _target_size(state):
            resizes[number] = _Resize(_target_size(state), count)
    return resizes


def _factor_change_errors(topic: TopicView, targets: ReplicaTargets) -> Results:
    """Return an error for each resize, for a request that forbids them. As in Kafka, a cancellation is always allowed."""
    return {
        number: KafkaError(
            ErrorCode.INVALID_REPLICATION_FACTOR, f"The replication factor is changed from {old} to {new}"
        )
        for number, (old, new) in _find_resizes(topic, targets).items()
        if targets[number] is not None
    }


async def _prepare_resizes(broker: BrokerApi, topic: TopicView, targets: ReplicaTargets) -> int | None:
    """Check that the resizes among `targets` are allowed, and return the factor that they override. Raises KafkaError.

    The result is None if nothing is resized.
    """
    resized = _find_resizes(topic, targets)
    if not resized:
        return None
    if topics.is_internal(topic.topic_name):
        raise KafkaError(
            ErrorCode.POLICY_VIOLATION,
            f"The number of replicas of {topic.topic_name} is the Cluster's (offsets.topic.replication.factor).",
        )
    topics.check_owner(topic)
    added_replicas = 0
    for number, resize in resized.items():
        is_cancellation = targets[number] is None
        if not is_cancellation:
            added_replicas += resize.new_count - resize.old_count
    if added_replicas > 0:
        topics.reserve_replica_capacity(await find_capacity(broker, topic.partition_count), added_replicas)
    topic_object = await current_topic(broker, topic)
    return topics.nominal_factor(topic_object, topic)


async def _adopt_uniform_factor(broker: BrokerApi, topic: TopicView, factor: int) -> None:
    """If all partitions now have the same number of replicas instead of `factor`, make that number the Topic's factor.

    The Topic is left alone if its factor was edited in the meantime, or if the number is below its `min.insync.replicas`. A
    failed write is only logged, because the reassignments themselves have succeeded.
    """
    newest = broker.view.topic_by_id(topic.topic_id)
    if newest is None:
        return
    states = [state for _, state in newest.partitions()]
    counts = {_target_size(state) for state in states}
    if len(counts) != 1 or not any(state.overrides_factor == factor for state in states):
        return
    (count,) = counts

    def decide(topic_object: Topic) -> list[Operation]:
        was_edited = topic_object.declares_replicas and topic_object.replicas != factor
        if was_edited or not _meets_min_isr(topic_object, count):
            return []
        return _set_replicas(topic_object, count)

    try:
        await write_topic(broker, topic, decide)
    except KafkaError as error:
        # The reassignments are stored and proceed. The Topic's condition ReplicasOverridden shows the difference.
        logger.warning(
            "cannot set spec.replicas of topic %s to %d: %s", topic.topic_name, count, error.message
        )


def _meets_min_isr(topic_object: Topic, count: int) -> bool:
    """Return whether the Topic would be valid with `count` as its `spec.replicas`."""
    try:
        topics.check_min_isr(topic_object.config, count)
    except KafkaError, ValueError:
        return False
    return True


def _set_replicas(topic_object: Topic, count: int) -> list[Operation]:
    """Return the patch that sets `spec.replicas`, which is empty if the Topic has that value already."""
    if topic_object.declares_replicas and topic_object.replicas == count:
        return []
    return [{"op": "add", "path": "/spec/replicas", "value": count}]


def _row(number: int, error: KafkaError | None) -> dict[str, Any]:
    if error is None:
        return {"partition_index": number, "error_code": ErrorCode.NONE, "error_message": None}
    return {"partition_index": number, "error_code": error.code, "error_message": error.message or None}
