"""Finds the topic that has filled a broker's volume. The module does no I/O.

A shorter retention normally waits for a grace period (see `pending_retention`). If a volume is full, however, deleting
records may be the only way to accept writes again. The topic that fills the volume, its *filler*, then gets its shorter
retention at once. That cannot be undone, so no topic is chosen when the cause is in doubt. A topic that can be
*offloaded*, which means that uploads to the bucket free its space, is never chosen either.

A topic's *local bytes* are those that must stay on a volume: all bytes of a topic that cannot be offloaded, and otherwise
the bytes that await their upload. All partitions of a topic are assumed to be equally large. See
docs/design/control-loop.md#the-retention-grace-period.
"""

from typing import Final
from uuid import UUID

from strandline_cluster.model import PRODUCERS_REFUSED
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.settings.cluster_settings import has_tiering
from strandline_cluster.settings.topic_config import is_compacted
from strandline_operator.controller.world import TopicSets, World

# If other tenants have more than this share of a volume's local bytes, their burst may be what filled it.
_MAX_SHARE_OF_OTHER_TENANTS: Final = 0.1


def find_volume_fillers(world: World) -> frozenset[UUID]:
    """Return the topics that cannot be offloaded and have the most local bytes on a full volume."""
    fillers = (_filler_of(world, broker_id) for broker_id in world.full_brokers if _is_full(world, broker_id))
    return frozenset(sets.topic_id for sets in fillers if sets is not None)


def _is_full(world: World, broker_id: int) -> bool:
    """Return whether a broker rejects writes for lack of space. Throttled producers are no reason to delete records."""
    lease = world.leases.get(broker_id)
    return lease is not None and (lease.full or lease.storage.producers == PRODUCERS_REFUSED)


def _filler_of(world: World, broker_id: int) -> TopicSets | None:
    """Return the topic with the most local bytes on a broker, if it is clearly the cause and cannot be offloaded."""
    local_bytes: dict[UUID, int] = {}
    for sets in world.sets:
        if sets.topic_name in INTERNAL_TOPICS or sets.topic_id in world.purged:
            continue
        byte_count = _local_bytes(world, sets, broker_id)
        if byte_count is None:
            return None  # The unknown topic may be the cause.
        local_bytes[sets.topic_id] = byte_count
    if not any(local_bytes.values()):
        return None
    topics = world.inventory.by_id
    largest = topics[max(local_bytes, key=local_bytes.__getitem__)]
    other_tenants_bytes = sum(
        byte_count
        for topic_id, byte_count in local_bytes.items()
        if topics[topic_id].namespace != largest.namespace
    )
    is_shared = other_tenants_bytes > _MAX_SHARE_OF_OTHER_TENANTS * sum(local_bytes.values())
    return None if is_shared or _can_be_offloaded(world, largest) else largest


def _local_bytes(world: World, sets: TopicSets, broker_id: int) -> int | None:
    """Return a topic's local bytes on one broker, or None if they are unknown."""
    replicas = sum(
        partition_count
        for slice_ in sets.slices
        for state, partition_count in slice_.groups
        if broker_id in state.replicas
    )
    if not replicas:
        return 0
    report = world.tiers.get(sets.topic_id)
    if report is None:
        return None
    byte_count = report.unprotected if _can_be_offloaded(world, sets) else report.size
    return None if byte_count is None else byte_count * replicas // sets.partition_count


def _can_be_offloaded(world: World, sets: TopicSets) -> bool:
    """Return whether uploads free the topic's space. An outage of the bucket does not change that."""
    config = sets.head.config
    is_uploaded = (
        has_tiering(world) and sets.head.tierable and config.get("remote.log.copy.disable") != "true"
    )
    return is_uploaded and not is_compacted(config)
