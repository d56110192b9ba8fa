"""Explains why a Cluster's Kubernetes objects or pods do not match its spec.

`ResourceLoop` passes in what it has observed, and reports the resulting problems in the Cluster's status. These
functions make no requests. A `Problem` has a reason, a message that tells the user what to do, and an *effect* on the
Cluster's conditions. For example, a problem can make the Cluster unready, or *stall* it, which tells the user that
waiting will not help. Some problems stall the Cluster only after a deadline (`stalls_at_ms`).

A scale-down takes a broker through two stages, which are reported differently. A *leaving* broker still runs while its
partitions move away. Once it is empty and marked for removal it counts as *removed*, and only then may its pod end.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

from strandline_cluster.model import ClusterState, Object
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.reports.wording import first_names
from strandline_cluster.validation.quantity import parse_time_ms
from strandline_operator.clusters.rolling import is_settled
from strandline_operator.controller.brokers.scaling import may_remove
from strandline_operator.controller.status.conditions import NEVER, Problem
from strandline_operator.kubernetes.addresses import disallowed_rack_key
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.plan import Blocked
from strandline_operator.kubernetes.pod_overlay import MergedTemplate
from strandline_operator.kubernetes.pod_progress import (
    long_init_container,
    long_wait_for_scheduler,
    silent_failure,
    stall_time_of,
)
from strandline_operator.kubernetes.pods import broker_id_of, waiting_reason
from strandline_operator.kubernetes.revisions import REVISION_LABEL

# The length to which a text from Kubernetes or from the spec is cut in the status.
_MAX_REASON_LENGTH = 300
# A pod that still exists this long after its grace period is on a node that does not respond.
_OVERDUE_MS: Final = 30_000
# The number of `spec.pod` fields that a condition names.
_MAX_FIELDS: Final = 12


def outside_problems(blueprint: Blueprint, blocked: Sequence[Blocked]) -> Iterator[Problem]:
    """Yield the problems whose cause the operator cannot remove by itself.

    These are a rack label that the installation does not allow, invalid broker settings, and the `blocked` objects,
    whose names are already taken by objects that this Cluster does not own.
    """
    rack_key = disallowed_rack_key(blueprint)
    if rack_key:
        message = (
            f"spec.rack.topologyKey {rack_key} is not one of the allowed rack labels "
            f"({', '.join(blueprint.settings.rack_keys)}), so brokers have no rack; add it to the operator's value "
            "brokers.rackKeys, or use another label"
        )
        yield Problem(Reason.TOPOLOGY_KEY_REFUSED, message)
    config_mistakes = blueprint.chosen_settings.problems
    if config_mistakes:
        message = f"spec.brokerConfig: {'; '.join(config_mistakes)} (brokers run without these settings)"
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
    """Yield the fields of `spec.pod` that are rejected or ignored.

    A rejected field keeps the whole pod template from being applied. `serving` says whether the Cluster already has
    brokers, which then continue with their former template.
    """
    if template.rejected:
        consequence = "The brokers keep their current spec" if serving else "No broker starts"
        effect = Effect.NEEDS_ACTION if serving else Effect.BLOCKED
        message = (
            f"spec.pod is rejected: {_list_fields(template.rejected)}. {consequence} until this is corrected"
        )
        yield Problem(Reason.POD_TEMPLATE_REJECTED, message, effect)
    if template.ignored:
        message = f"ignored in spec.pod: {_list_fields(template.ignored)}"
        yield Problem(Reason.POD_FIELDS_IGNORED, message)


def _list_fields(fields: Sequence[str]) -> str:
    shortened = [field[:_MAX_REASON_LENGTH] for field in fields]
    return first_names(shortened, _MAX_FIELDS, separator="; ")


def removed_broker_ids(state: ClusterState | None) -> list[int]:
    """Return the brokers that are being removed or are already gone."""
    if state is None:
        return []
    return [broker_id for broker_id in state.leaving if may_remove(state, broker_id)]


def removals(
    blueprint: Blueprint, state: ClusterState | None, pods: Collection[Object], *, now_ms: int
) -> Iterator[Problem]:
    """Yield the progress of a scale-down while pods of removed brokers still exist.

    A pod that is overdue gets a problem of its own, because its node does not respond and a user must intervene.
    """
    lingering_ids = set(removed_broker_ids(state)).intersection(map(broker_id_of, pods))
    if not lingering_ids:
        return
    for pod in pods:
        # A pod's deletionTimestamp is the time at which its grace period ends, not the time of the request.
        deadline = pod["metadata"].get("deletionTimestamp")
        if broker_id_of(pod) not in lingering_ids or not deadline:
            continue
        if now_ms > parse_time_ms(deadline) + _OVERDUE_MS:
            node = (pod.get("spec") or {}).get("nodeName", "")
            message = (
                f"the scale-down is stuck: pod {pod['metadata']['name']} on node {node} should have terminated by "
                f"{deadline}. Bring the node back, or if it is powered off, run: kubectl taint node {node} "
                "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"
            )
            yield Problem(Reason.REBALANCING, message, Effect.NEEDS_ACTION)
    names = ", ".join(map(blueprint.pod_name, sorted(lingering_ids)))
    message = f"waiting for the pods of removed brokers to terminate: {names}"
    if lingering_ids.intersection(range(blueprint.cluster.replicas)):
        message += "; they will be recreated, because spec.replicas was raised again"
    yield Problem(Reason.REBALANCING, message)


def pod_problems(
    pods: Iterable[Object],
    warnings: Mapping[str, str],
    state: ClusterState | None = None,
    *,
    stateful_set: Object | None = None,
    holds_lease: Callable[[int], bool] = lambda _: True,
    now_ms: int = 0,
) -> Iterator[Problem]:
    """Yield at most one problem for each broker pod that is not running.

    `warnings` has the message of the newest warning Event by pod name, also for pods that could not be created.
    `holds_lease` tells whether a broker holds its Lease. The effect depends on the broker:

    - A removed broker is expected to stop, so its pod's status is not examined.
    - A leaving broker is reported, but neither makes the Cluster unready nor stalls it.
    - Any other broker with a known failure makes the Cluster unready, and stalls it after a deadline. There is no
      deadline while the rolling update has yet to replace the pod, because the new pod may work.
    - A broker without a known failure is reported only after that deadline, as a degradation.
    """
    leaving = state.leaving if state is not None else {}
    problems = {name: _not_running(name, warning) for name, warning in warnings.items()}
    for pod in pods:
        name, broker_id = pod["metadata"]["name"], broker_id_of(pod)
        if broker_id is not None and may_remove(state, broker_id):
            continue
        reason = (
            waiting_reason(pod)
            or long_init_container(pod, now_ms)
            or warnings.get(name, "")
            or long_wait_for_scheduler(pod, now_ms)
        )
        if broker_id in leaving:
            if reason:
                problems[name] = _not_running(name, reason, Effect.CHANGING, NEVER)
            continue
        stalls_at_ms = NEVER if _awaits_replacement(pod, stateful_set) else stall_time_of(pod)
        if reason:
            problems[name] = _not_running(name, reason, Effect.WAITING, stalls_at_ms)
            continue
        if broker_id is None or now_ms < stalls_at_ms:
            continue
        # The pod has had its time to start, and neither its status nor an Event reports a failure.
        reason = silent_failure(pod, now_ms, holds_lease=holds_lease(broker_id))
        if reason:
            # The controller knows whether the broker serves, so this does not decide about `Ready`.
            problems[name] = _not_running(name, reason, Effect.DEGRADED, stalls_at_ms)
    # The problems that make the Cluster unready come first.
    for name in sorted(problems, key=lambda name: (not problems[name].effect.is_unready, name)):
        yield problems[name]


def _not_running(
    pod_name: str, reason: str, effect: Effect = Effect.WAITING, stalls_at_ms: float | None = None
) -> Problem:
    message = f"pod {pod_name} is not running: {reason[:_MAX_REASON_LENGTH]}"
    _, _, ordinal = pod_name.rpartition("-")
    broker = int(ordinal) if ordinal.isdecimal() else None
    return Problem(Reason.PODS_NOT_RUNNING, message, effect, broker=broker, stalls_at_ms=stalls_at_ms)


def _awaits_replacement(pod: Object, stateful_set: Object | None) -> bool:
    """Return whether the rolling update has yet to replace a pod, for example after the revert of a bad change."""
    if stateful_set is None or pod["metadata"].get("deletionTimestamp"):
        return False
    revision = (pod["metadata"].get("labels") or {}).get(REVISION_LABEL)
    return not is_settled(stateful_set) or revision != stateful_set["status"]["updateRevision"]


def deleted_secrets(names: Sequence[str]) -> Problem:
    """Return the problem for Secrets that no longer exist although the brokers' pod template mounts them."""
    message = (
        f"there is no Secret {', '.join(names)} any more: running brokers keep its content, but a new pod cannot "
        "start; create the Secret again, or name another one in the spec"
    )
    return Problem(Reason.SECRET_NOT_FOUND, message, Effect.NEEDS_ACTION)


def missing_secrets(blueprint: Blueprint, names: Sequence[str], *, serving: bool) -> Problem:
    """Return the problem for Secrets that the spec's listeners need and that do not exist yet.

    `serving` says whether the Cluster already has brokers. They keep their current spec until the Secrets exist.
    """
    listener_by_secret = {
        name: f"listener {listener.name}" for listener in blueprint.listeners for name in listener.secrets
    }
    secrets = ", ".join(f"{name} ({listener_by_secret[name]})" for name in names)
    consequence = "brokers keep their current spec until then" if serving else "no broker starts until then"
    issued_by_operator = {listener.tls_secret for listener in blueprint.listeners if listener.operator_issues}
    if issued_by_operator.issuperset(names):
        message = (
            f"waiting for the operator to issue Secret {secrets}, see the condition Stalled; {consequence}"
        )
    else:
        message = (
            f"there is no Secret {secrets}: create it in this namespace, or name another one in the spec; "
            f"{consequence}"
        )
    return Problem(Reason.SECRET_NOT_FOUND, message, Effect.CHANGING if serving else Effect.WAITING)
