"""Marks every Cluster as `Stalled` when the operator is uninstalled.

Without an operator, no leader fails over and no deletion finishes. But nothing updates a Cluster's status either, so a
GitOps tool would continue to show the Cluster as healthy. The active operator therefore writes a last condition when it
shuts down. It does so only if its own Deployment is gone or being deleted, which distinguishes an uninstall from a
restart. If an operator is installed again, its first reconciliation replaces the condition.

The write can fail, because the uninstall also removes the operator's permissions. Argo CD removes them only after the
operator's pods, in the order that the chart's sync waves prescribe. Helm removes everything at once, so the write may be
denied, and is then only logged.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from strandline_cluster.model import CLUSTER, Object
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.stores.kubernetes_api import ApiRejection
from strandline_cluster.stores.store import ClusterStore, StoreError
from strandline_operator.controller.status.conditions import Problem, conditions
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.settings import OperatorSettings

logger = logging.getLogger(__name__)

DEPLOYMENT_VARIABLE: Final = "DEPLOYMENT_NAME"
"""The environment variable that names the operator's Deployment.

It is not one of the operator's settings, because older operators reject settings that they do not know.
"""
TIMEOUT_S: Final = 10.0
"""The limit for all requests, well within the pod's grace period."""
_PROBLEM: Final = Problem(
    Reason.OPERATOR_REMOVED,
    "the operator was uninstalled, so no leader fails over, this status is no longer updated, and the deletion of this "
    "Cluster or its Topics waits; install the operator again",
)
# The conditions that are overwritten. `Ready` is not among them, because the brokers keep serving.
_REPLACED_CONDITION_TYPES: Final = frozenset({"Reconciling", "Stalled"})


async def report_uninstall(
    client: KubernetesClient,
    open_store: Callable[[str], ClusterStore],
    settings: OperatorSettings,
    deployment_name: str,
    now_ms: int,
) -> None:
    """Stall the Clusters if the operator's Deployment is deleted. Never raises because of the API server."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            deployment = await client.metadata("Deployment", settings.own_namespace, deployment_name)
            if deployment is not None and not deployment["metadata"].get("deletionTimestamp"):
                return
            clusters, _ = await client.list(CLUSTER, settings.namespace or None)
            for cluster in clusters:
                await _mark_as_stalled(open_store(cluster["metadata"]["namespace"]), cluster, now_ms)
    except (ApiRejection, StoreError, TimeoutError) as error:
        logger.warning("cannot check for an uninstall and report it to the Clusters: %r", error)


async def _mark_as_stalled(store: ClusterStore, cluster: Object, now_ms: int) -> None:
    """Set one Cluster's `Stalled` and `Reconciling` conditions for the uninstall. A failure is only logged."""
    metadata, status = cluster["metadata"], cluster.get("status") or {}
    previous = status.get("conditions") or []
    stalled = conditions(
        [_PROBLEM], ready_message="", generation=metadata["generation"], previous=previous, now_ms=now_ms
    )
    kept = [condition for condition in previous if condition["type"] not in _REPLACED_CONDITION_TYPES]
    replaced = [condition for condition in stalled if condition["type"] in _REPLACED_CONDITION_TYPES]
    operation = {"op": "add", "path": "/status", "value": {**status, "conditions": [*kept, *replaced]}}
    try:
        await store.patch_if(
            CLUSTER,
            metadata["name"],
            uid=metadata["uid"],
            tests=[],
            operations=[operation],
            subresource="status",
        )
    except StoreError as error:
        logger.warning("cannot report the uninstall to Cluster %s: %s", metadata["name"], error)
