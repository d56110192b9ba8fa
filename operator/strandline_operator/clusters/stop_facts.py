"""Collects the facts from which `stops.reason_to_wait` decides about restarts and evictions.

Most facts come from the controller and the watched pods. Cordons need a read of the brokers' Nodes, which the operator
may get but not watch, so they are read only when a rolling update is about to restart a broker.

A wait with a time limit must not begin again when the operator restarts. The time at which each one began is therefore
stored in an annotation of the PodDisruptionBudget, under a key that identifies the occasion:

    dns                         lookups of the brokers' Service fail
    lease/<broker>/<version>    a ready pod's Lease has expired at this resource version
    scheduling/<broker>         the scheduler has not decided about a broker's pod
    cordon/<node>/<time>        an update yields to the cordon that was added at this time, if the Node shows one
"""

import asyncio
import json
import logging
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

from strandline_cluster.lifecycle.recovery import is_store_older
from strandline_cluster.model import Object
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.stores.kubernetes_api import ApiRejection, Denied
from strandline_operator.controller.brokers.stops import Facts
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.pods import (
    PodWatcher,
    awaits_scheduler,
    broker_id_of,
    is_in_grace_period,
    is_ready,
    is_starting,
    is_unschedulable,
    node_of,
)

logger = logging.getLogger(__name__)

ANNOTATION_WAITS: Final = "strandline.io/waits"
# `kubectl cordon` causes the first of these taints. The cluster autoscaler and Karpenter set their own before they drain.
_CORDON_TAINTS: Final = (
    "node.kubernetes.io/unschedulable",
    "ToBeDeletedByClusterAutoscaler",
    "karpenter.sh/disrupted",
)
# A waiting update decides once a second, but reads each Node at most this often.
_NODE_READ_INTERVAL_S: Final = 5.0
_DNS: Final = "dns"
_CORDON: Final = "cordon/"


class StopFacts:
    """The facts of one Cluster. A pass calls `begin_pass` before the other methods, and `store` after them."""

    def __init__(
        self,
        client: KubernetesClient,
        controller: Controller,
        pods: PodWatcher,
        now_ms: Callable[[], int],
    ) -> None:
        self._client = client
        self._controller = controller
        self._pods = pods
        self._now_ms = now_ms
        # When each wait began, by the keys in the module's docstring.
        self._began_ms: dict[str, int] = {}
        self._has_loaded = False
        # The last annotation that the API server rejected. It is not sent again.
        self._rejected_annotation: str | None = None
        # When all brokers' Nodes were last read, and when the cordoned ones were, on the event loop's clock.
        self._nodes_read_at = self._cordons_read_at = float("-inf")
        # The DNS name of the brokers' Service.
        self._service_host = ""
        # The result of `_signals` in the last call of `collect`.
        self._collected_signals: object = None

    def begin_pass(self, blueprint: Blueprint, budget: Object | None) -> None:
        """Note the Cluster's Service. In the first pass, also take over the waits of the previous operator."""
        self._service_host = blueprint.service_host(blueprint.headless_service)
        if not self._has_loaded:
            self._has_loaded = True
            self._began_ms = _stored_waits(budget)

    def have_changed(self) -> bool:
        """Return whether a Lease has expired or returned, or DNS has failed or recovered, since the last `collect`."""
        return self._collected_signals not in (None, self._signals())

    def _signals(self) -> object:
        holder_ids = set(filter(self._controller.holds, self._controller.view.leases))
        return holder_ids, self._is_dns_failing()

    def collect(self, blueprint: Blueprint, stateful_set: Object | None) -> Facts:
        """Return the current facts, without the partitions. This begins the waits that are new, and ends the others."""
        replicas = stateful_set["spec"]["replicas"] if stateful_set is not None else 0
        controller, view, now_ms = self._controller, self._controller.view, self._now_ms()
        pods = self._broker_pods()
        self._collected_signals = self._signals()
        lease_keys = self._lease_keys(pods)
        scheduling_keys = {
            broker_id: f"scheduling/{broker_id}"
            for broker_id in range(replicas)
            if awaits_scheduler(pods.get(broker_id))
        }
        keys = [*lease_keys.values(), *scheduling_keys.values(), *self._cordon_keys().values()]
        if self._is_dns_failing():
            keys.append(_DNS)
        # If the clock was set back, a wait must not outlast its limit by that time.
        self._began_ms = {key: min(self._began_ms.get(key, now_ms), now_ms) for key in keys}
        address_wait_s = blueprint.settings.address_wait_s
        return Facts(
            now_ms=now_ms,
            live=controller.live(),
            registered_ids=set(view.leases),
            idle_ids={broker_id for broker_id, pod in pods.items() if self._is_down(broker_id, pod)},
            starting_ids={
                broker_id
                for broker_id, pod in pods.items()
                if is_starting(pod, now_ms=now_ms, within_s=address_wait_s)
            },
            unschedulable_ids={broker_id for broker_id, pod in pods.items() if is_unschedulable(pod)},
            unscheduled_since_ms={
                broker_id: self._began_ms[key] for broker_id, key in scheduling_keys.items()
            },
            terminating_ids={broker_id for broker_id, pod in pods.items() if is_in_grace_period(pod, now_ms)},
            overdue_ids={
                broker_id
                for broker_id, pod in pods.items()
                if pod["metadata"].get("deletionTimestamp") and not is_in_grace_period(pod, now_ms)
            },
            new_address_ids=controller.new_addresses(),
            leaseless_since_ms={broker_id: self._began_ms[key] for broker_id, key in lease_keys.items()},
            dns_failing_since_ms=self._began_ms.get(_DNS),
            disconnected_ids=set(filter(controller.is_disconnected, view.leases.keys() - controller.live())),
            is_store_impaired=controller.is_store_impaired,
            is_store_older=is_store_older(view.state, view.leases),
        )

    def _broker_pods(self) -> dict[int, Object]:
        pods = {broker_id_of(pod): pod for pod in self._pods.pods.values()}
        return {broker_id: pod for broker_id, pod in pods.items() if broker_id is not None}

    def _is_down(self, broker_id: int, pod: Object) -> bool:
        """Return whether a pod stays on its node although its broker is dead or crashing."""
        if not node_of(pod) or pod["metadata"].get("deletionTimestamp"):
            return False
        return not is_ready(pod) and not self._controller.holds(broker_id)

    def _lease_keys(self, pods: Mapping[int, Object]) -> dict[int, str]:
        """Return the keys of the brokers that have a ready pod but no Lease, by id."""
        keys = {}
        for broker_id, pod in pods.items():
            lease = self._controller.view.leases.get(broker_id)
            key = f"lease/{broker_id}/{lease.resource_version if lease is not None else ''}"
            # A new controller gives every Lease a whole duration, even one that its predecessor saw expire.
            has_expired = not self._controller.holds(broker_id) or key in self._began_ms
            if has_expired and is_ready(pod):
                keys[broker_id] = key
        return keys

    def _is_dns_failing(self) -> bool:
        health = self._controller.reports.health
        if not health.is_known:
            return _DNS in self._began_ms  # This operator has not polled the brokers yet.
        # Other hosts, such as the bucket's, are no reason to wait.
        return any(
            problem.reason == Reason.DNS_FAILING and self._service_host in problem.subjects
            for problem in health.problems
        )

    def _cordon_keys(self) -> dict[str, str]:
        """Return the keys of the known cordons of nodes that have a broker, by node."""
        nodes = self._broker_nodes()
        keys = {key.split("/")[1]: key for key in self._began_ms if key.startswith(_CORDON)}
        return {node: key for node, key in keys.items() if node in nodes}

    def _broker_nodes(self) -> set[str]:
        pods = self._broker_pods().values()
        return {node_of(pod) for pod in pods if node_of(pod) and not pod["metadata"].get("deletionTimestamp")}

    async def read_cordons(self) -> dict[str, int]:
        """Return `Facts.cordoned_since_ms`. The wait for a new cordon begins with this call. Raises Unavailable."""
        now = asyncio.get_running_loop().time()
        if now >= self._nodes_read_at + _NODE_READ_INTERVAL_S:
            current_keys = await self._read_cordon_keys(self._broker_nodes())
            self._nodes_read_at = self._cordons_read_at = now
            self._end_cordons_except(current_keys)
            self._began_ms = dict.fromkeys(current_keys, self._now_ms()) | self._began_ms
        return {node: self._began_ms[key] for node, key in self._cordon_keys().items()}

    async def forget_lifted_cordons(self) -> None:
        """End the waits of nodes that were uncordoned, so that the next cordon gets its own wait. Raises Unavailable."""
        now = asyncio.get_running_loop().time()
        if now >= self._cordons_read_at + _NODE_READ_INTERVAL_S:
            self._end_cordons_except(await self._read_cordon_keys(self._cordon_keys()))
            self._cordons_read_at = now

    def _end_cordons_except(self, current_keys: Collection[str]) -> None:
        for key in self._cordon_keys().values():
            if key not in current_keys:
                del self._began_ms[key]

    async def _read_cordon_keys(self, nodes: Iterable[str]) -> list[str]:
        keys = await asyncio.gather(*map(self._read_cordon_key, sorted(nodes)))
        return [key for key in keys if key is not None]

    async def _read_cordon_key(self, name: str) -> str | None:
        """Return the key of a node's cordon, or None if it has none."""
        try:
            node = await self._client.get("Node", "", name)
        except (ApiRejection, Denied) as error:
            logger.warning("cannot read Node %s, so restarts do not wait for its drain: %s", name, error)
            return None
        spec = (node or {}).get("spec") or {}
        taints = [taint for taint in spec.get("taints") or () if taint.get("key") in _CORDON_TAINTS]
        if not taints and not spec.get("unschedulable"):
            return None
        added_at = min((taint.get("timeAdded") or "" for taint in taints), default="")
        return f"{_CORDON}{name}/{added_at}"

    async def store(self, budget: Object) -> None:
        """Write the waits to the Cluster's PodDisruptionBudget if they have changed. Raises Unavailable.

        If the write is rejected, the waits still end in time unless the operator restarts.
        """
        annotation = json.dumps(self._began_ms, sort_keys=True)
        if self._began_ms == _stored_waits(budget) or annotation == self._rejected_annotation:
            return
        metadata = budget["metadata"]
        patch = {"metadata": {"annotations": {ANNOTATION_WAITS: annotation if self._began_ms else None}}}
        try:
            await self._client.merge("PodDisruptionBudget", metadata["namespace"], metadata["name"], patch)
        except (ApiRejection, Denied) as error:
            logger.warning("cannot annotate PodDisruptionBudget %s: %s", metadata["name"], error)
            self._rejected_annotation = annotation


def _stored_waits(budget: Object | None) -> dict[str, int]:
    """Return the waits in a budget's annotation. The waits of a damaged annotation begin again."""
    annotations = (budget["metadata"].get("annotations") or {}) if budget is not None else {}
    try:
        stored = json.loads(annotations.get(ANNOTATION_WAITS, "{}"))
    except ValueError:
        return {}
    if not isinstance(stored, dict):
        return {}
    return {key: began_ms for key, began_ms in stored.items() if isinstance(began_ms, int)}
