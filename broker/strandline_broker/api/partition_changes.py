"""Applies the admin requests that no Topic object can express, by writing PartitionSets directly.

A PartitionSet holds one *slice* of a topic's partitions. Two kinds of requests change it, with the compare-and-swap that
`api.changes` describes:

- Elections and reassignments, which are not part of a Topic's spec.
- The throttles of internal topics, which have no Topic object. `kafka-reassign-partitions --throttle` sets and later clears
  throttles on every topic that it moves.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import NamedTuple

from strandline_broker.api.changes import DecideConfigs, run_change, wait_until_seen
from strandline_broker.api.context import BrokerApi
from strandline_broker.api.topics import check_change, check_defaults, find_topic
from strandline_broker.errors import ErrorCode, KafkaError
from strandline_cluster import transitions
from strandline_cluster.cache import ClusterCache, TopicView
from strandline_cluster.model import PARTITION_SET, PartitionSet, PartitionState
from strandline_cluster.patches import patch_partitions, patch_topic_epoch
from strandline_cluster.store import Invalid, NotFound

DecidePartition = Callable[[PartitionSet, int], PartitionState]
"""Computes the new state of the partition with the given index. Returns the identical object if nothing changes."""

_THROTTLES = frozenset(("follower.replication.throttled.replicas", "leader.replication.throttled.replicas"))


class _Decisions(NamedTuple):
    """What the `DecidePartition` callbacks of a request have decided, by partition index."""

    errors: dict[int, KafkaError | None]
    """The result of every partition. None means success."""
    new_states: dict[int, PartitionState]
    """The states of those partitions that change."""


async def change_partitions(
    broker: BrokerApi, part: PartitionSet, items: Mapping[int, DecidePartition], *, guarded: bool
) -> dict[int, KafkaError | None]:
    """Change partitions of one slice in a single write, and return the error or None for each partition index.

    `items` has the callback for each partition index. If `guarded` is set, `Cluster.spec.kafkaAdmin` must allow clients to
    change the topic.
    """

    async def attempt() -> _Decisions:
        stored = PartitionSet.from_object(await broker.store.get(PARTITION_SET, part.name))
        if stored.uid != part.uid or stored.deleting:
            raise NotFound(part.name)
        decisions = _decide_each(stored, items)
        if not decisions.new_states:
            return decisions
        if guarded:
            topic_object = await find_topic(broker.store, broker.view.cluster_name, part.topic_name)
            check_change(broker.view, topic_object)
        tests, operations = patch_partitions(stored, decisions.new_states)
        await broker.store.patch_if(
            PARTITION_SET, stored.name, uid=stored.uid, tests=tests, operations=operations
        )
        return decisions

    try:
        errors, new_states = await run_change(part.topic_name, attempt)
    except KafkaError as rejection:
        return dict.fromkeys(items, rejection)
    except NotFound:
        deleted = KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "The topic is being deleted.")
        return dict.fromkeys(items, deleted)
    except Invalid as error:
        return dict.fromkeys(items, KafkaError(ErrorCode.INVALID_REQUEST, str(error)))
    if new_states:
        await wait_until_seen(broker, lambda view: _shows_states(view, part.topic_name, new_states))
    return errors


def _decide_each(part: PartitionSet, items: Mapping[int, DecidePartition]) -> _Decisions:
    decisions = _Decisions(errors={}, new_states={})
    for index, decide in items.items():
        try:
            new_state = decide(part, index)
        except KafkaError as rejection:
            decisions.errors[index] = rejection
            continue
        decisions.errors[index] = None
        if new_state is not part.partition(index):
            decisions.new_states[index] = new_state
    return decisions


def _shows_states(view: ClusterCache, topic_name: str, written: Mapping[int, PartitionState]) -> bool:
    """Return whether the view has caught up with the written states. A partition that it lacks counts as caught up."""
    for index, written_state in written.items():
        state = view.partition(topic_name, index)
        if state is not None and state.partition_epoch < written_state.partition_epoch:
            return False
    return True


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
            await run_change(part.topic_name, partial(_write_throttles, broker, part.name, decide))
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
