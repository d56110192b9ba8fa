"""Creates a Cluster's internal topics and raises their replication factor as brokers arrive. The module does no I/O.

Like any topic, an internal topic is stored in slices. Slice 0 makes the topic visible to clients, so it is created only
after all other slices exist.

`__consumer_offsets` is created with the Cluster. `__transaction_state` and `__share_group_state` are created when a broker
reports their first use in the ClusterState, because most clusters never need them.

No Topic may have these names, so decisions about Topics never touch them, but elections do. The partition count never
changes, because it determines where each group and transactional id is stored. The replication factor only grows, with the
number of brokers, up to the configured factor. `min.insync.replicas` follows it. While a broker is down or cordoned, a
topic starts with fewer replicas, but never with fewer than its `min.insync.replicas`.

The Cluster's status records the partition counts. If PartitionSets disappear from the store, brokers still have their
records, so `lost_topics` reports the loss, and no empty topic is created. The status can lag by some seconds, so a new
controller also waits for the brokers' next reports before it creates a topic.
"""

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final
from uuid import UUID

from strandline_cluster.model import SLICE_SIZE, PartitionSet, derive_topic_id
from strandline_cluster.model.partition_set import MIN_ISR
from strandline_cluster.partitions import internal_topics, transitions
from strandline_cluster.partitions.default_replicas import remaining_brokers
from strandline_cluster.partitions.internal_topics import (
    INTERNAL_TOPICS,
    SHARE_GROUP_STATE,
    TRANSACTION_STATE,
    InternalTopic,
)
from strandline_cluster.settings.cluster_settings import CLUSTER_SETTINGS
from strandline_cluster.settings.topic_config import InvalidTopicConfig
from strandline_operator.controller.actions import Action, permit_during_hold
from strandline_operator.controller.rollback.lost_topics import INTERNAL_STATUS_KEY, find_loss
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.topics.default_replicas import missing_brokers
from strandline_operator.controller.topics.slices import Placer, create_slice, patch_slice
from strandline_operator.controller.world import TopicSets, World

_AWAIT_REPORTS_MS: Final = 500


@dataclass(slots=True)
class InternalOutcome:
    """The decision about all internal topics."""

    actions: list[Action] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)
    partition_counts: dict[str, int] = field(default_factory=dict)
    """What the Cluster's status records, by topic name."""
    factors: dict[UUID, int] = field(default_factory=dict)
    """The replication factors to move to, by topic id."""
    wake_at_ms: int | None = None
    """When to decide again, if a creation waits for the brokers' reports."""


def decide_internal(world: World, placer: Placer) -> InternalOutcome:
    """Decide about `__consumer_offsets`, and about the other internal topics once they are in use."""
    cluster = world.cluster
    if cluster is None:
        return InternalOutcome()
    recorded = cluster.status.get(INTERNAL_STATUS_KEY) or {}
    outcome = InternalOutcome(
        partition_counts={name: int(recorded[name]) for name in recorded if name in INTERNAL_TOPICS}
    )
    brokers = max(1, remaining_brokers(cluster))
    try:
        own = {name: text for name, text in cluster.config.items() if name in CLUSTER_SETTINGS}
        config = own | world.topic_defaults
        wanted = [internal_topics.consumer_offsets(config, brokers=brokers)]
        if TRANSACTION_STATE in recorded or (world.state is not None and world.state.uses_transactions):
            wanted.append(internal_topics.transaction_state(config, brokers=brokers))
        # A restored topic exists before the status records it.
        is_known = SHARE_GROUP_STATE in recorded or world.live_sets(SHARE_GROUP_STATE) is not None
        if is_known or (world.state is not None and world.state.uses_share_groups):
            wanted.append(internal_topics.share_group_state(config, brokers=brokers))
    except InvalidTopicConfig:
        return outcome  # The Cluster's status already reports the error.
    for topic in wanted:
        _decide_internal_topic(world, topic, placer, outcome)
    return outcome


def _decide_internal_topic(
    world: World, wanted: InternalTopic, placer: Placer, outcome: InternalOutcome
) -> None:
    """Add the writes and problems of one internal topic to `outcome`."""
    if find_loss(world, wanted.name) is not None:
        return
    sets = world.live_sets(wanted.name)
    present = {slice_.slice_index: slice_ for slice_ in sets.slices} if sets is not None else {}
    # Slice 0 is created last, so it proves that the creation has finished. So does a partition count in the status.
    is_created = 0 in present or bool(outcome.partition_counts.get(wanted.name))
    if sets is not None and is_created:
        outcome.partition_counts[wanted.name] = sets.partition_count
        if not world.suspension.is_stopped:  # `spec.replicas` means nothing until the brokers run again
            outcome.actions += _reconfigure(sets, wanted)
        outcome.factors |= _factors(world, sets, wanted)
    elif world.settled and len(world.usable) >= wanted.required_brokers:
        if world.has_current_reports:
            outcome.actions += _create(world, wanted, present, placer)
        else:
            # The topic may have been lost before the status recorded it. A renewal starts no pass, so set a time for one.
            outcome.wake_at_ms = world.now_ms + _AWAIT_REPORTS_MS
    elif _open_brokers(world) < wanted.required_brokers:  # The status already names brokers that are down.
        subject = f"{_feature_that_needs(wanted.name)} wait, because {wanted.name}"
        outcome.problems.append(missing_brokers(world, subject, wanted.required_brokers))


def _factors(world: World, sets: TopicSets, wanted: InternalTopic) -> Mapping[UUID, int]:
    """Return the higher replication factor to move to, as far as brokers are available."""
    factor = _available_factor(world, wanted)
    # While brokers are still starting, one step for all of them spreads the leaders better than a step for each.
    if not world.settled or (factor < wanted.replication_factor and not world.gathered):
        return {}
    factors = [len(transitions.target_of(state)) for slice_ in sets.slices for state, _ in slice_.groups]
    some_partition_grows = min(factors) < factor
    some_partition_shrinks = max(factors) > factor
    if some_partition_grows and not some_partition_shrinks:
        return {sets.topic_id: factor}
    return {}


def _open_brokers(world: World) -> int:
    """Return the number of brokers that accept new replicas when they run."""
    assert world.cluster is not None
    return len(set(range(world.cluster.replicas)) - world.closed)


def _available_factor(world: World, wanted: InternalTopic) -> int:
    return min(wanted.replication_factor, len(world.usable))


def _reconfigure(sets: TopicSets, wanted: InternalTopic) -> Iterator[Action]:
    """Yield the writes that bring `min.insync.replicas` up to date. The other settings stay as they were created."""
    min_isr = {key: text for key, text in wanted.config.items() if key == MIN_ISR}
    for slice_ in sets.slices:
        config = {key: text for key, text in slice_.config.items() if key != MIN_ISR} | min_isr
        if config != slice_.config:
            # Only min.insync.replicas changes, which deletes no records.
            yield permit_during_hold(patch_slice(slice_, transitions.change_config(slice_, config)))


def _create(
    world: World, wanted: InternalTopic, present: Mapping[int, PartitionSet], placer: Placer
) -> tuple[Action, ...]:
    """Create the missing slices. Slice 0 comes last, when all others exist."""
    assert world.cluster is not None
    topic_id = derive_topic_id(world.cluster.uid, wanted.name)
    actions: list[Action] = []
    slice_count = math.ceil(wanted.partitions / SLICE_SIZE)
    for slice_index in reversed(range(slice_count)):
        if slice_index in present:
            continue
        if slice_index == 0 and actions:
            break  # Slice 0 waits for a later pass, in which the others are stored.
        size = min(SLICE_SIZE, wanted.partitions - slice_index * SLICE_SIZE)
        states = placer.place(size, _available_factor(world, wanted), wanted.config)
        actions.append(create_slice(world, wanted.name, topic_id, slice_index, wanted.config, states))
    return tuple(actions)


def _feature_that_needs(name: str) -> str:
    """Return the name, for messages, of the Kafka feature that cannot work without this internal topic."""
    return {TRANSACTION_STATE: "transactions", SHARE_GROUP_STATE: "share groups"}.get(name, "consumer groups")
