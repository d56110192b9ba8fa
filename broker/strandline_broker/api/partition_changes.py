"""Applies the admin requests that change the state of partitions directly, without the operator.

Most admin requests edit a topic's Topic object in the cluster store, and the operator then updates the topic's
PartitionSets. Two kinds of requests cannot go through a Topic, so the broker writes the PartitionSet itself:

- Elections and reassignments (`change_partitions`), because a Topic's spec has no fields for them.
- Replication throttles of internal topics (`change_internal_topic`), because these topics have no Topic object.
  `kafka-reassign-partitions --throttle` sets and later clears throttles on every topic that it moves.

Other brokers and the operator write to the same objects. Each change therefore reads the latest PartitionSet, lets a
callback of the handler decide on the new state, and writes that state only if the old one is unchanged. After a conflict it
starts again, so a callback may run several times. `api.changes` describes this compare-and-swap.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import NamedTuple

from strandline_broker.api.changes import DecideConfigs, run_change, wait_until_seen
from strandline_broker.api.context import BrokerApi
from strandline_broker.api.topics import check_change, check_defaults, find_topic
from strandline_cluster.model import PARTITION_SET, PartitionSet, PartitionState
from strandline_cluster.partitions import transitions
from strandline_cluster.stores.patches import patch_partitions, patch_topic_epoch
from strandline_cluster.stores.store import Invalid, NotFound
from strandline_cluster.views.cache import ClusterCache, TopicView
from strandline_protocol.errors import ErrorCode, KafkaError

DecidePartition = Callable[[PartitionSet, int], PartitionState]
"""Computes the new state of the partition with the given index, from the latest PartitionSet.

It returns the partition's current state object if nothing changes, and raises KafkaError to reject the change.
"""

_THROTTLES = frozenset(("follower.replication.throttled.replicas", "leader.replication.throttled.replicas"))
"""The only settings of an internal topic that a client may change."""


class _Decisions(NamedTuple):
    """What the `DecidePartition` callbacks of a request have decided, by partition index."""

    errors: dict[int, KafkaError | None]
    """The result of every partition. None means success."""
    new_states: dict[int, PartitionState]
    """The states of those partitions that change."""


async def change_partitions(
    broker: BrokerApi, partition_set: PartitionSet, callbacks: Mapping[int, DecidePartition], *, guarded: bool
) -> dict[int, KafkaError | None]:
    """Change some partitions of one slice in a single write, and wait briefly until this broker sees the change.

    `callbacks` has the callback for each partition index. The result has the error for each index, or None for success. A
    callback that raises fails only its own partition, whereas a failed write fails all of them.

    Set `guarded` if `Cluster.spec.kafkaAdmin` must allow clients to change this topic. Reassignments need that permission,
    and elections do not.
    """

    async def attempt() -> _Decisions:
        stored = PartitionSet.from_object(await broker.store.get(PARTITION_SET, partition_set.name))
        # An object with another uid has only the same name. The slice that the request refers to is gone.
        if stored.uid != partition_set.uid or stored.deleting:
            raise NotFound(partition_set.name)
        decisions = _decide_each(stored, callbacks)
        if not decisions.new_states:
            return decisions
        if guarded:
            topic_object = await find_topic(broker.store, broker.view.cluster_name, partition_set.topic_name)
            check_change(broker.view, topic_object)
        tests, operations = patch_partitions(stored, decisions.new_states)
        await broker.store.patch_if(
            PARTITION_SET, stored.name, uid=stored.uid, tests=tests, operations=operations
        )
        return decisions

    try:
        errors, new_states = await run_change(partition_set.topic_name, attempt)
    except KafkaError as rejection:
        return dict.fromkeys(callbacks, rejection)
    except NotFound:
        deleted = KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "The topic is being deleted.")
        return dict.fromkeys(callbacks, deleted)
    except Invalid as error:
        return dict.fromkeys(callbacks, KafkaError(ErrorCode.INVALID_REQUEST, str(error)))
    if new_states:
        await wait_until_seen(broker, lambda view: _has_caught_up(view, partition_set.topic_name, new_states))
    return errors


def _decide_each(partition_set: PartitionSet, callbacks: Mapping[int, DecidePartition]) -> _Decisions:
    """Run each partition's callback, and collect the errors and the changed states. Nothing is written."""
    decisions = _Decisions(errors={}, new_states={})
    for index, decide in callbacks.items():
        try:
            new_state = decide(partition_set, index)
        except KafkaError as rejection:
            decisions.errors[index] = rejection
            continue
        decisions.errors[index] = None
        if new_state is not partition_set.partition(index):
            decisions.new_states[index] = new_state
    return decisions


def _has_caught_up(view: ClusterCache, topic_name: str, written: Mapping[int, PartitionState]) -> bool:
    """Return whether `view`, this broker's copy of the store, shows the written states or later ones.

    Every change raises a partition's epoch. A partition that the view no longer has is not worth waiting for.
    """
    for index, written_state in written.items():
        state = view.partition(topic_name, index)
        if state is not None and state.partition_epoch < written_state.partition_epoch:
            return False
    return True


async def change_internal_topic(
    broker: BrokerApi, topic: TopicView, decide: DecideConfigs, *, validate_only: bool
) -> None:
    """Change the replication throttles of an internal topic, one slice at a time.

    `decide` computes the requested settings from the current ones. It may repeat the values of other settings, but must not
    change them. With `validate_only`, the checks run and nothing is written.

    Raises KafkaError: the error of `decide`, POLICY_VIOLATION, UNKNOWN_TOPIC_OR_PARTITION or REQUEST_TIMED_OUT.
    """
    for partition_set in topic.slices:
        if not _changes_throttles(partition_set, decide(partition_set.config)):
            continue
        # An internal topic serves all clients, so the policy is the same as for topic defaults: `kafkaAdmin` must be `All`.
        check_defaults(broker.view)
        if validate_only:
            continue
        try:
            await run_change(
                partition_set.topic_name, partial(_write_throttles, broker, partition_set.name, decide)
            )
        except NotFound as error:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION) from error


async def _write_throttles(broker: BrokerApi, slice_name: str, decide: DecideConfigs) -> None:
    """Make one attempt to store the throttles. `decide` runs again, because the stored slice may be newer than the view."""
    stored = PartitionSet.from_object(await broker.store.get(PARTITION_SET, slice_name))
    new = decide(stored.config)
    if _changes_throttles(stored, new):
        tests, operations = patch_topic_epoch(stored, transitions.change_config(stored, new))
        await broker.store.patch_if(
            PARTITION_SET, stored.name, uid=stored.uid, tests=tests, operations=operations
        )


def _changes_throttles(partition_set: PartitionSet, new: Mapping[str, str]) -> bool:
    """Return whether `new` changes a throttle. Raises KafkaError if it changes any other setting."""
    changed = {
        name
        for name in partition_set.config.keys() | new.keys()
        if partition_set.config.get(name) != new.get(name)
    }
    if not changed <= _THROTTLES:
        raise KafkaError(
            ErrorCode.POLICY_VIOLATION, f"{partition_set.topic_name} is internal; the cluster configures it"
        )
    return bool(changed)
