"""A snapshot of a cluster's objects, from which commands predict the effect of a change.

The snapshot is a `World`, the same type from which the controller makes its decisions. A command can therefore call the
controller's own functions to find out what a change would do, before it stores the change.
"""

import asyncio
import contextlib
from collections.abc import Callable
from pathlib import Path

from strandline_cli.store.layout import CLUSTER_NAME, open_store
from strandline_cluster.access import tenancy
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    MALFORMED,
    PARTITION_SET,
    TOPIC,
    Cluster,
    ClusterState,
    Object,
    PartitionSet,
    Topic,
)
from strandline_cluster.settings import cluster_settings
from strandline_cluster.stores.store import ClusterStore
from strandline_operator.controller.world import World, group_sets, read_grace_period_ms


async def read_world(store: ClusterStore, cluster: str) -> World:
    """Return the Cluster, its state, its Topics and its partitions as the controller sees them. Raises StoreError."""

    async def read[T](kind: str, parse: Callable[[Object], T]) -> list[T]:
        objects, _ = await store.list(kind)
        parsed = []
        for obj in objects:
            with contextlib.suppress(*MALFORMED):  # The controller skips these too, and reports them.
                parsed.append(parse(obj))
        return parsed

    slices = await read(PARTITION_SET, lambda obj: (PartitionSet.from_object(obj), read_grace_period_ms(obj)))
    clusters = await read(CLUSTER, Cluster.from_object)
    states = await read(CLUSTER_STATE, ClusterState.from_object)
    topics = await read(TOPIC, Topic.from_object)
    grace_periods_ms = {slice_.topic_id: grace_ms for slice_, grace_ms in slices}
    return World(
        cluster,
        # The snapshot has no current time, so it is not suitable for decisions about deadlines.
        now_ms=0,
        cluster=next((stored for stored in clusters if stored.name == cluster), None),
        state=next((state for state in states if state.cluster == cluster), None),
        topics=tuple(topic for topic in topics if topic.cluster == cluster),
        sets=group_sets((slice_ for slice_, _ in slices if slice_.cluster == cluster), grace_periods_ms),
    )


def read_local_world(data_dir: Path) -> World:
    """Like `read_world`, for the cluster of `strandline dev` and a caller without an event loop."""

    async def read() -> World:
        async with open_store(data_dir) as store:
            return await read_world(store, await store.cluster_name(CLUSTER_NAME))

    return asyncio.run(read())


def inherited_defaults(world: World) -> dict[str, str]:
    """Reconstruct the topic defaults of a deleted Cluster from the topics that it has left behind.

    A topic has inherited each setting that its Topic does not declare. If all topics that inherited a setting have the
    same value, that value was the default. For example, if no Topic declares `retention.ms` and every topic has one
    day, the default was one day. Tenants' topics are skipped, because a tenant's limit may have replaced the default.
    """
    tenants = tenancy.recorded_tenants(world.state)
    # For each topic, its effective settings and those that its Topic declares.
    configs = []
    for sets in world.sets:
        topic = world.owner(sets.topic_name)
        if topic is None or sets.deleting:
            continue
        if tenancy.tenant_of_topic(tenants, sets.topic_name, sets.head.owner) is None:
            configs.append((sets.head.config, topic.config))
    candidates: dict[str, str] = {}
    for effective, declared in configs:
        candidates |= {name: effective[name] for name in effective.keys() - declared.keys()}
    defaults = {}
    for name, value in sorted(cluster_settings.topic_defaults(candidates).items()):
        if name in world.topic_defaults:
            continue  # A Kafka client has set this default. It is in the ClusterState, which outlives the Cluster.
        inherited = [effective.get(name) for effective, declared in configs if name not in declared]
        if all(inherited_value == value for inherited_value in inherited):
            defaults[name] = value
    return defaults
