"""Creates and changes the slices of a topic, and chooses the brokers for their partitions. The module does no I/O.

Slice 0 makes the topic visible to clients, so it is created last.

A pass works on one snapshot of the cluster, and may create many topics. The snapshot does not show the writes of the
pass itself, so every topic would choose the same brokers and claim the same free capacity. All decisions of a pass
therefore share one `Placer`, which counts what has been handed out so far.
"""

import math
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any
from uuid import UUID

from strandline_cluster.access import tenancy
from strandline_cluster.access.tenancy import Tenant, Usage
from strandline_cluster.model import (
    PARTITION_SET,
    SLICE_SIZE,
    DefaultFactor,
    PartitionSet,
    PartitionState,
    Topic,
    TopicOwner,
    new_partition_set,
)
from strandline_cluster.model.partition_set import ANNOTATION_GRACE_PERIOD
from strandline_cluster.partitions import placement, transitions
from strandline_cluster.partitions.default_replicas import min_insync_replicas
from strandline_cluster.settings.cluster_settings import PartitionCapacity
from strandline_cluster.stores.patches import patch_topic_epoch
from strandline_cluster.validation.quantity import format_time
from strandline_operator.controller.actions import Action, Create, Notice, Patch
from strandline_operator.controller.topics.default_replicas import Sizing
from strandline_operator.controller.topics.full_volumes import find_volume_fillers
from strandline_operator.controller.world import TopicSets, World


class Placer:
    """Places replicas on the least loaded brokers, and counts all placements of one pass."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._load: placement.Load | None = None
        self._room: PartitionCapacity | None = None
        # The preferred leaderships within each topic whose factor changes, including this pass's changes.
        self._topic_leaders: dict[UUID, Counter[int]] = {}
        self.tenant_usage: dict[str, Usage] = {}
        """The usage, including this pass's grants, of the tenants that got more in this pass."""
        self.new_partitions = 0
        """The number of partitions that this pass creates for Topics."""

    @property
    def load(self) -> placement.Load:
        """The load of each broker, including this pass's placements."""
        if self._load is None:
            self._load = self._world.inventory.load.copy()
        return self._load

    @property
    def room(self) -> PartitionCapacity:
        """The remaining partition capacity, after this pass's grants."""
        if self._room is None:
            inventory = self._world.inventory
            self._room = PartitionCapacity(self._world.cluster, self._world.known_brokers)
            self._room.add(inventory.partitions, inventory.replicas)
        return self._room

    @cached_property
    def volume_fillers(self) -> frozenset[UUID]:
        """The ids of the topics that fill a full volume and cannot be offloaded."""
        return find_volume_fillers(self._world)

    def tenant_rejection(self, tenant: Tenant, added: Usage, *, is_undelete: bool) -> str:
        """Return why a tenant may not have more topics or partitions, or an empty string."""
        hidden = Usage() if is_undelete else self._world.inventory.hidden_usage.get(tenant.namespace, Usage())
        return tenancy.size_rejection(tenant, self._usage_of(tenant), added, hidden)

    def count_for(self, tenant: Tenant, added: Usage) -> None:
        """Count topics and partitions that a tenant gets in this pass."""
        self.tenant_usage[tenant.namespace] = self._usage_of(tenant).plus(*added)

    def _usage_of(self, tenant: Tenant) -> Usage:
        stored = self._world.inventory.usage.get(tenant.namespace, Usage())
        return self.tenant_usage.get(tenant.namespace, stored)

    def place(
        self, partition_count: int, factor: int, config: Mapping[str, str], near: Collection[int] = ()
    ) -> list[PartitionState]:
        """Return the initial states of new partitions for a slice on the brokers `near`. Raises NotEnoughBrokers."""
        usable, min_isr = self._world.usable, min_insync_replicas(config, transitions.default_min_isr(factor))
        absent = placement.brokers_of_absent_racks(usable, self._world.absent, factor, min_isr, self.load)
        states = placement.assign(partition_count, factor, (*usable, *absent), load=self.load, near=near)
        for state in states:
            self.load.count(state.replicas)
        return states

    def place_chosen(
        self,
        numbers: range,
        factor: int,
        config: Mapping[str, str],
        chosen: Mapping[int, tuple[int, ...]],
        near: Collection[int] = (),
    ) -> list[PartitionState]:
        """Return the initial states of new partitions, using the user's assignment. Raises NotEnoughBrokers.

        An assignment is ignored if it has the wrong length, includes an unknown or closed broker, or has no live broker.
        """
        self.new_partitions += len(numbers)
        live = self._world.live_by_id
        cluster = self._world.cluster
        known = live.keys() | set(range(cluster.replicas if cluster is not None else 0))

        def is_usable(replicas: tuple[int, ...]) -> bool:
            if len(replicas) != factor or not known.issuperset(replicas):
                return False
            has_live_broker = not live.keys().isdisjoint(replicas)
            return has_live_broker and self._world.closed.isdisjoint(replicas)

        user_placed = {
            number: placement.new_partition(chosen[number], dict(live))
            for number in numbers
            if is_usable(chosen.get(number, ()))
        }
        for state in user_placed.values():
            self.load.count(state.replicas)
        others = iter(self.place(len(numbers) - len(user_placed), factor, config, near))
        return [user_placed[number] if number in user_placed else next(others) for number in numbers]

    def add_replicas(self, replicas: tuple[int, ...], factor: int) -> tuple[int, ...]:
        """Return `replicas`, extended to `factor` with the least loaded brokers. Raises NotEnoughBrokers."""
        world = self._world
        after = placement.with_factor(
            replicas, factor, world.usable, in_sync=replicas, load=self.load, known=world.located.values()
        )
        self.load.count(after)
        return after

    def change_factor(self, sets: TopicSets, state: PartitionState, factor: int) -> tuple[int, ...]:
        """Return the replicas of a partition with another factor. Raises NotEnoughBrokers."""
        before = transitions.target_of(state)
        if sets.topic_id not in self._topic_leaders:
            self._topic_leaders[sets.topic_id] = placement.Load.of(sets.slices).leaders
        leaders = self._topic_leaders[sets.topic_id]
        after = replicas_for_factor(self._world, state, factor, self.load, leaders)
        leaders[before[0]] -= 1
        leaders[after[0]] += 1
        self.load.count(before, -1)
        self.load.count(after)
        return after


def in_sync_brokers(world: World, state: PartitionState) -> set[int]:
    """Return the members of the ISR that are live and still have the log with which they joined it."""
    return {ref.broker_id for ref in state.isr if transitions.RULES.generation_matches(ref, world.live_by_id)}


def replicas_for_factor(
    world: World,
    state: PartitionState,
    factor: int,
    load: placement.Load,
    topic_leaders: Counter[int] | None = None,
) -> tuple[int, ...]:
    """Return the replicas of a partition with another factor, without counting them. Raises NotEnoughBrokers."""
    return placement.with_factor(
        transitions.target_of(state),
        factor,
        world.usable,
        in_sync=in_sync_brokers(world, state),
        load=load,
        topic_leaders=topic_leaders,
        known=world.located.values(),
        emptied=world.emptied,
        leader=state.leader,
    )


def replication_factor(slice_: PartitionSet) -> int:
    """Return a topic's replication factor after its running reassignments."""
    return len(transitions.target_of(slice_.partitions[0]))


def place(
    world: World,
    topic: Topic,
    topic_id: UUID,
    present: Mapping[int, PartitionSet],
    config: dict[str, str],
    sizing: Sizing,
    placer: Placer,
    chosen: Mapping[int, tuple[int, ...]],
) -> Iterator[Action]:
    """Create and fill slices up to the Topic's partition count. `chosen` is the user's replica assignment.

    Slice 0 is created last, because it makes the topic visible to clients. A config change waits for the next decision, so
    that each write changes one thing.
    """
    stored_count = max(
        (slice_.first_partition + len(slice_.partitions) for slice_ in present.values()), default=0
    )
    wanted = max(topic.partitions, stored_count)
    # Every slice starts with the owner, so that the topic counts for its tenant before slice 0 exists.
    recorded = world.recorded_owner(topic.topic_name)
    owner = tenancy.next_owner(world.tenancy, topic.topic_name, recorded, topic, world.listed_tenants)
    actions: list[Action] = []
    slice_count = math.ceil(wanted / SLICE_SIZE)
    for slice_index in reversed(range(slice_count)):
        first_number = slice_index * SLICE_SIZE
        size = min(SLICE_SIZE, wanted - first_number)
        existing = present.get(slice_index)
        if existing is not None and len(existing.partitions) >= size:
            continue
        if slice_index == 0 and existing is None and actions:
            break  # Slice 0 waits for a later pass, in which the others are stored.
        placed = existing.partitions if existing is not None else ()
        numbers = range(first_number + len(placed), first_number + size)
        near = {broker_id for state in placed for broker_id in state.replicas}
        # New partitions must meet the slice's default minimum ISR, which can be above the default for their own replicas.
        slice_config = existing.stored_config | config if existing is not None else config
        states = placer.place_chosen(numbers, sizing.factor, slice_config, chosen, near)
        if existing is None:
            actions.append(
                create_slice(
                    world, topic.topic_name, topic_id, slice_index, config, states, owner, sizing.default
                )
            )
        else:
            actions.append(patch_slice(existing, transitions.add_partitions(existing, states)))
    yield from actions


def create_slice(
    world: World,
    topic_name: str,
    topic_id: UUID,
    slice_index: int,
    config: dict[str, str],
    states: Sequence[PartitionState],
    owner: TopicOwner | None = None,
    default_factor: DefaultFactor | None = None,
) -> Create:
    """Return the creation of one slice.

    The slice has the Cluster's label but no ownerReference. Kubernetes would otherwise delete it with the Cluster
    regardless of `deletionPolicy`, and also after a backup restores it beside a Cluster with a new UID.
    """
    new = new_partition_set(
        cluster=world.cluster_name,
        topic_id=topic_id,
        topic_name=topic_name,
        slice_index=slice_index,
        config=config,
        partitions=tuple(states),
        owner=owner,
        default_factor=default_factor,
        default_min_isr=transitions.reachable_default_min_isr(states, current=1),
    )
    return Create(PARTITION_SET, new.to_object(), needs_fresh_list=slice_index == 0)


def patch_slice(
    old: PartitionSet,
    new: PartitionSet,
    *,
    more: tuple[dict[str, Any], ...] = (),
    notices: tuple[Notice, ...] = (),
) -> Patch:
    """Return the change of one slice. `more` adds operations to the same patch."""
    tests, operations = patch_topic_epoch(old, new)
    return Patch(PARTITION_SET, old.name, old.uid, tuple(tests), (*operations, *more), notices=notices)


def hide_slice(slice_: PartitionSet, now_ms: int, grace_period: str, notices: tuple[Notice, ...]) -> Patch:
    """Return the write that marks a slice as deleted and starts its grace period."""
    annotations = {**slice_.default_annotations, ANNOTATION_GRACE_PERIOD: grace_period}
    operation = {"op": "add", "path": "/metadata/annotations", "value": annotations}
    hidden = transitions.mark_deleting(slice_, format_time(now_ms))
    return patch_slice(slice_, hidden, more=(operation,), notices=notices)


def update_default_min_isr(sets: TopicSets) -> Iterator[Patch]:
    """Yield the writes that make an unset `min.insync.replicas` follow the replicas of each slice."""
    for slice_ in sets.slices:
        changed = transitions.change_config(slice_, slice_.config)
        if changed is not slice_:
            yield patch_slice(slice_, changed)
