"""Marks every Cluster as `Stalled` when the operator is uninstalled.

Without an operator, a Cluster's status stays as it is, although no leader fails over and no deletion finishes. A GitOps
tool would show it as healthy. So the active operator checks at its shutdown whether its own Deployment is being deleted,
which tells an uninstall from a restart. The next operator replaces the condition in its first pass.

The write needs permissions that the uninstall also removes. Argo CD removes them after the operator's pods, because of
the chart's sync waves. Helm removes them at once, so the write may be denied.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from strandline_cluster.kubernetes_api import ApiRejection
from strandline_cluster.model import CLUSTER, Object
from strandline_cluster.reasons import Reason
from strandline_cluster.store import ClusterStore, StoreError
from strandline_operator.controller.status.conditions import Problem, conditions
from strandline_operator.kubernetes.blueprint import OperatorSettings
from strandline_operator.kubernetes.client import KubernetesClient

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
# `Ready` stays as it is, because the brokers keep serving.
_REPLACED: Final = frozenset({"Reconciling", "Stalled"})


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
                await _stall(open_store(cluster["metadata"]["namespace"]), cluster, now_ms)
    except (ApiRejection, StoreError, TimeoutError) as error:
        logger.warning("cannot check for an uninstall and report it to the Clusters: %r", error)


async def _stall(store: ClusterStore, cluster: Object, now_ms: int) -> None:
    metadata, status = cluster["metadata"], cluster.get("status") or {}
    previous = status.get("conditions") or []
    stalled = conditions(
        [_PROBLEM], ready_message="", generation=metadata["generation"], previous=previous, now_ms=now_ms
    )
    kept = [condition for condition in previous if condition["type"] not in _REPLACED]
    replaced = [condition for condition in stalled if condition["type"] in _REPLACED]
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
