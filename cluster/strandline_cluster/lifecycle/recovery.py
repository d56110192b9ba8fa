"""Tells brokers, the operator and the command line how far a recovery from an older store has come. Does no I/O.

If the cluster store is restored from a backup, the brokers' views are newer than the store, and acting on the store's
objects could lose data. The cluster recovers in these steps:

1. A broker that notices the older store *freezes* its view, so that the old objects do not replace the newer ones.
2. The broker *announces* the frozen view in its Lease, so that the views of all brokers can be compared.
3. The newest view is written back to the store. This is the write-back.

Each recovery starts a new era. An announcement carries the era of its view, so announcements from before the recovery no
longer apply. `model.recovery` defines the records.
"""

from collections.abc import Mapping

from strandline_cluster.model import (
    ANNOTATION_ACCEPT,
    ANNOTATION_RECOVERY,
    PARTITION_SET,
    BrokerLease,
    Cluster,
    ClusterState,
    FrozenView,
    Recovery,
)
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.patches import Patch


def recovery_of(state: ClusterState | None) -> Recovery:
    """Return the current or last recovery of a cluster."""
    return state.recovery if state is not None else Recovery()


def frozen_views(state: ClusterState | None, leases: Mapping[int, BrokerLease]) -> dict[int, FrozenView]:
    """Return the announcements that no recovery has resolved yet, by broker id."""
    era = recovery_of(state).era
    return {
        broker_id: lease.frozen
        for broker_id, lease in sorted(leases.items())
        if lease.frozen is not None and lease.held and lease.frozen.era >= era
    }


def is_store_older(state: ClusterState | None, leases: Mapping[int, BrokerLease]) -> bool:
    """Return whether the store waits for a write-back, so that no decision may rely on its objects."""
    return recovery_of(state).is_frozen or bool(frozen_views(state, leases))


def named_brokers(state: ClusterState | None, leases: Mapping[int, BrokerLease]) -> frozenset[int]:
    """Return the brokers that have replicas in the newest frozen view. The recovery waits for them."""
    views = frozen_views(state, leases).values()
    newest = max(views, key=lambda view: view.rank(PARTITION_SET), default=None)
    return frozenset(newest.brokers if newest is not None else ())


def next_era(state: ClusterState, leases: Mapping[int, BrokerLease], now_ms: int, *, above: int = 0) -> int:
    """Return the era for a new recovery. It exceeds the store's era, the era of every announced view, and `above`.

    A broker that is down may have a view with a still higher era. The result is therefore also above the current Unix
    time in seconds, which makes it likely to exceed any era that was chosen earlier.
    """
    announced = (view.era for view in frozen_views(state, leases).values())
    return max(state.recovery.era, above, now_ms // 1000, *announced) + 1


def is_accepted(cluster: Cluster | None, incident: str) -> bool:
    """Return whether the Cluster's annotation `strandline.io/accept` names an incident.

    An incident is the name of one occurrence of a problem that needs a user's decision. The annotation may list several,
    separated by commas or spaces, and case does not matter.
    """
    text = cluster.meta.annotations.get(ANNOTATION_ACCEPT, "") if cluster is not None else ""
    return incident.lower() in text.lower().replace(",", " ").split()


def recovery_patch(state: ClusterState, new: Recovery) -> Patch:
    """Return the patch that replaces the recovery of `state`, unless another writer has changed the recovery."""
    if not state.has_annotations:
        path = pointer("metadata", "annotations")
        annotations = {ANNOTATION_RECOVERY: new.to_annotation()}
        return Patch([(path, None)], [{"op": "add", "path": path, "value": annotations}])
    path = pointer("metadata", "annotations", ANNOTATION_RECOVERY)
    operation = {"op": "add", "path": path, "value": new.to_annotation()}
    return Patch([(path, state.recovery.stored_text or None)], [operation])
