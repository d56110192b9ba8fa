"""Detects that a foreground deletion has stopped a Cluster's brokers before their last flush.

Before a deleted Cluster disappears, its brokers flush their records to the bucket. Whether they are still running by then
depends on how the Cluster was deleted:

- In a *background* deletion, which is kubectl's default, Kubernetes deletes the Cluster's StatefulSet only after the
  Cluster is gone. The Cluster's finalizer therefore keeps the brokers running.
- In a *foreground* deletion, which is Argo CD's default, Kubernetes deletes the StatefulSet at once, whatever finalizers
  the Cluster has.

If a flush fails, `deletion` asks this module whether the second case applies, and then starts the brokers once more
(docs/design/backup.md#flush). It does the same for the deletion mark of the policy Delete.

A StatefulSet that the Cluster does not own would avoid the restart. But its brokers would outlive a Cluster whose
finalizer was removed by hand.
"""

import contextlib
from typing import Final

from strandline_cluster.model import LABEL_CLUSTER, LEASE, Object, ObjectMeta
from strandline_cluster.stores.kubernetes_api import ApiRejection
from strandline_cluster.stores.store import StoreError
from strandline_operator.controller.world import is_paused
from strandline_operator.kubernetes.client import KubernetesClient

RESTART_TIMEOUT_S: Final = 300.0
"""The time for the old pods to stop, for new pods to start, and for the flush or the deletion mark."""


async def needs_restart(client: KubernetesClient, cluster: Object, *, is_suspended: bool = False) -> bool:
    """Return whether a deleted Cluster had brokers, and its deletion or a suspension has stopped them.

    Brokers' Leases have no owner, so a Lease proves that a broker has run. The result is False if the objects cannot be
    read.
    """
    meta = ObjectMeta.from_object(cluster)
    if is_paused(meta):
        return False  # The operator creates no objects for a paused Cluster.
    labels = {LABEL_CLUSTER: meta.name}
    with contextlib.suppress(ApiRejection, StoreError):
        leases, _ = await client.list(LEASE, meta.namespace, labels)
        stateful_sets, _ = await client.list("StatefulSet", meta.namespace, labels)
        is_stopped = is_suspended or not any(_has_survived(obj, meta) for obj in stateful_sets)
        return bool(leases) and is_stopped
    return False


def _has_survived(stateful_set: Object, cluster: ObjectMeta) -> bool:
    """Return whether a StatefulSet existed before the Cluster's deletion and is not being deleted itself.

    A newer StatefulSet does not count. An earlier operator process created it to restart the brokers for the flush, and
    this process must finish that restart.
    """
    meta = ObjectMeta.from_object(stateful_set)
    if meta.deletion_timestamp is not None:
        return False
    # The API server's timestamps sort as text.
    return meta.creation_timestamp <= (cluster.deletion_timestamp or "")
