"""Reads Leases and the ClusterState directly from the cluster store.

Other code reads these objects from the broker's cached view. The code that detects and undoes a rollback of the store
cannot do so, because it compares the view with the store, and because a watch of a restored store may hang.

Every function raises Unavailable if the store cannot be reached.
"""

import contextlib

from strandline_cluster.model import (
    CLUSTER_STATE,
    LABEL_CLUSTER,
    LEASE,
    MALFORMED,
    BrokerLease,
    ClusterState,
    cluster_state_name,
    lease_name,
)
from strandline_cluster.stores.store import ClusterStore, NotFound


async def read_lease(store: ClusterStore, cluster: str, broker_id: int) -> BrokerLease | None:
    """Return a broker's Lease, or None if it is missing or malformed."""
    try:
        return BrokerLease.from_object(await store.get(LEASE, lease_name(cluster, broker_id)))
    except (NotFound, *MALFORMED):
        return None


async def read_leases(store: ClusterStore, cluster: str) -> list[BrokerLease]:
    """Return the well-formed Leases of all brokers."""
    objects, _ = await store.list(LEASE, (LABEL_CLUSTER, cluster))
    leases = []
    for obj in objects:
        with contextlib.suppress(*MALFORMED):
            leases.append(BrokerLease.from_object(obj))
    return leases


async def read_state(store: ClusterStore, cluster: str) -> ClusterState | None:
    """Return the ClusterState, or None if it is missing. Raises `MALFORMED`."""
    try:
        return ClusterState.from_object(await store.get(CLUSTER_STATE, cluster_state_name(cluster)))
    except NotFound:
        return None
