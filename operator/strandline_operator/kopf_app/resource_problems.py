"""Explains why a Cluster's Kubernetes objects or pods do not match its spec.

These functions make no requests. `ResourceLoop` passes in what it has observed, and reports the resulting problems in the
Cluster's status.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

from strandline_cluster.model import (
    ClusterState,
    Object,
)
from strandline_cluster.reasons import Effect, Reason
from strandline_cluster.validation.quantity import parse_time_ms
from strandline_operator.controller.conditions import Problem
from strandline_operator.controller.scaling import may_remove
from strandline_operator.kubernetes.addresses import (
    disallowed_rack_key,
)
from strandline_operator.kubernetes.blueprint import (
    Blueprint,
)
from strandline_operator.kubernetes.chosen_settings import chosen_settings
from strandline_operator.kubernetes.plan import Blocked
from strandline_operator.kubernetes.pod_overlay import MergedTemplate
from strandline_operator.kubernetes.pods import broker_id_of, waiting_reason

# The length limit for a pod's reason in the status.
_MAX_REASON = 300
# A pod that still exists this long after its grace period is on a node that does not respond.
_OVERDUE_MS: Final = 30_000
# The number of `spec.pod` fields that a condition names.
_MAX_FIELDS: Final = 12


def outside_problems(blueprint: Blueprint, blocked: Sequence[Blocked]) -> Iterator[Problem]:
    """Yield the parts of the spec that cannot be applied, and foreign objects with conflicting names."""
    rack_key = disallowed_rack_key(blueprint)
    if rack_key:
        message = (
            f"spec.rack.topologyKey {rack_key} is not one of the allowed rack labels "
            f"({', '.join(blueprint.settings.rack_keys)}), so brokers have no rack; add it to the operator's value "
            "brokers.rackKeys, or use another label"
        )
        yield Problem(Reason.TOPOLOGY_KEY_REFUSED, message)
    problems = chosen_settings(blueprint.cluster.spec).problems
    if problems:
        message = f"spec.brokerConfig: {'; '.join(problems)} (brokers run without these settings)"
        yield Problem(Reason.INVALID_CONFIG, message, Effect.CHANGE_BLOCKED)
    for conflict in blocked:
        if conflict.leaving:
            message = (
                f"{conflict.kind} {conflict.name} of the former Cluster of this name is still being removed"
            )
            yield Problem(Reason.CREATING, message)
        else:
            message = (
                f"{conflict.kind} {conflict.name} exists and belongs to another owner; remove or rename it"
            )
            yield Problem(Reason.RESOURCE_CONFLICT, message)


def template_problems(template: MergedTemplate, *, serving: bool) -> Iterator[Problem]:
    """Yield the fields of `spec.pod` that are rejected or ignored."""

    def listed(fields: Sequence[str]) -> str:
        more = f"; and {len(fields) - _MAX_FIELDS} more" if len(fields) > _MAX_FIELDS else ""
        return "; ".join(field[:_MAX_REASON] for field in fields[:_MAX_FIELDS]) + more

    if template.rejected:
        effect = "The brokers keep their current spec" if serving else "No broker starts"
        message = f"spec.pod is rejected: {listed(template.rejected)}. {effect} until this is corrected"
        yield Problem(
            Reason.POD_TEMPLATE_REJECTED, message, Effect.NEEDS_ACTION if serving else Effect.BLOCKED
        )
    if template.ignored:
        message = f"ignored in spec.pod: {listed(template.ignored)}"
        yield Problem(Reason.POD_FIELDS_IGNORED, message)


def removing(state: ClusterState | None) -> list[int]:
    """Return the brokers that are being removed or are already gone."""
    return (
        [broker_id for broker_id in state.leaving if may_remove(state, broker_id)]
        if state is not None
        else []
    )


def removals(
    blueprint: Blueprint, state: ClusterState | None, pods: Collection[Object], *, now_ms: int
) -> Iterator[Problem]:
    """Yield the removed brokers whose pods still exist."""
    ids = set(removing(state)).intersection(map(broker_id_of, pods))
    if not ids:
        return
    for pod in pods:
        deadline = pod["metadata"].get("deletionTimestamp")
        if broker_id_of(pod) in ids and deadline and now_ms > parse_time_ms(deadline) + _OVERDUE_MS:
            node = (pod.get("spec") or {}).get("nodeName", "")
            message = (
                f"the scale-down is stuck: pod {pod['metadata']['name']} on node {node} should have terminated by "
                f"{deadline}. Bring the node back, or if it is powered off, run: kubectl taint node {node} "
                "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"
            )
            yield Problem(Reason.REBALANCING, message, Effect.NEEDS_ACTION)
    names = ", ".join(map(blueprint.pod_name, sorted(ids)))
    message = f"waiting for the pods of removed brokers to terminate: {names}"
    if ids.intersection(range(blueprint.cluster.replicas)):
        message += "; they will be recreated, because spec.replicas was raised again"
    yield Problem(Reason.REBALANCING, message)


def pod_problems(
    pods: Iterable[Object], warnings: Mapping[str, str], state: ClusterState | None = None
) -> Iterator[Problem]:
    """Yield why brokers are not running. `warnings` are the newest Events by pod, including pods that do not exist.

    A leaving broker does not make the Cluster unready, and a broker that is being removed is not reported.
    """
    leaving = state.leaving if state is not None else {}
    reasons = dict(warnings)
    leaving_pods = set()
    for pod in pods:
        name, broker_id, reason = pod["metadata"]["name"], broker_id_of(pod), waiting_reason(pod)
        if reason and (broker_id is None or not may_remove(state, broker_id)):
            reasons[name] = reason
            if broker_id in leaving:
                leaving_pods.add(name)
    for name in sorted(reasons.keys() - leaving_pods) + sorted(leaving_pods):
        message = f"pod {name} is not running: {reasons[name][:_MAX_REASON]}"
        effect = Effect.CHANGING if name in leaving_pods else Effect.WAITING
        index = name.rpartition("-")[2]
        broker = int(index) if index.isdecimal() else None
        yield Problem(Reason.PODS_NOT_RUNNING, message, effect, broker=broker)


def missing_secrets(blueprint: Blueprint, names: Sequence[str], *, serving: bool) -> Problem:
    """Return the problem for missing Secrets. `serving` brokers keep their current spec until the Secrets exist."""
    listener_by_secret = {
        name: f"listener {listener.name}" for listener in blueprint.listeners for name in listener.secrets
    }
    secrets = ", ".join(f"{name} ({listener_by_secret[name]})" for name in names)
    consequence = "brokers keep their current spec until then" if serving else "no broker starts until then"
    message = f"there is no Secret {secrets}: create it in this namespace, or name another one in the spec; {consequence}"
    if set(names) <= {listener.tls_secret for listener in blueprint.listeners if listener.operator_issues}:
        message = (
            f"waiting for the operator to issue Secret {secrets}, see the condition Stalled; {consequence}"
        )
    return Problem(Reason.SECRET_NOT_FOUND, message, Effect.CHANGING if serving else Effect.WAITING)
