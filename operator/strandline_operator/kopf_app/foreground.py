"""Detects that a foreground deletion has stopped a Cluster's brokers before their last flush.

A Cluster's finalizer keeps the brokers running during a background deletion, which is kubectl's default. In a foreground
deletion, which is Argo CD's default, Kubernetes deletes the StatefulSet at once, whatever finalizers the Cluster has. The
operator then starts the brokers once more, so that the bucket gets the newest records (design 7.6).

The alternative is a StatefulSet that the Cluster does not own. Its brokers would outlive a Cluster whose finalizer was
removed by hand.
"""

from __future__ import annotations

import contextlib
from typing import Final

from strandline_cluster.kubernetes_api import ApiRejection
from strandline_cluster.model import LABEL_CLUSTER, LEASE, Object, ObjectMeta
from strandline_cluster.store import StoreError
from strandline_operator.controller.world import is_paused
from strandline_operator.kubernetes.client import KubernetesClient

RESTART_TIMEOUT_S: Final = 300.0
"""The time for the old pods to stop, for new pods to start, and for the flush."""


async def needs_restart_to_flush(client: KubernetesClient, cluster: Object) -> bool:
    """Return whether a deleted Cluster has had brokers, and its deletion has taken them. False if that is unknown."""
    meta = ObjectMeta.from_object(cluster)
    if is_paused(meta):
        return False  # The operator creates no objects for a paused Cluster.
    labels = {LABEL_CLUSTER: meta.name}
    with contextlib.suppress(ApiRejection, StoreError):
        leases, _ = await client.list(LEASE, meta.namespace, labels)
        stateful_sets, _ = await client.list("StatefulSet", meta.namespace, labels)
        return bool(leases) and not any(_has_survived(obj, meta) for obj in stateful_sets)
    return False


def _has_survived(stateful_set: Object, cluster: ObjectMeta) -> bool:
    """Return whether the Cluster's deletion has left a StatefulSet alone.

    A StatefulSet that is newer than the deletion belongs to a restart which an earlier operator began.
    """
    meta = ObjectMeta.from_object(stateful_set)
    if meta.deletion_timestamp is not None:
        return False
    # The API server's timestamps sort as text.
    return meta.creation_timestamp <= (cluster.deletion_timestamp or "")
