"""Status conditions in the form that kubectl, Flux and Argo CD read.

`Ready`, `Reconciling` and `Stalled` are always present. Most problems add a condition of their own type while they last.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from strandline_cluster.validation.quantity import format_time


class Reason(StrEnum):
    """The reasons of conditions. Programs may rely on these values."""

    READY = "Ready"
    CREATING = "Creating"
    WAITING_FOR_BROKERS = "WaitingForBrokers"
    PARTITIONS_OFFLINE = "PartitionsOffline"
    PARTITIONS_LOST = "PartitionsLost"
    PARTITIONS_UNDER_MIN_ISR = "PartitionsUnderMinIsr"
    PARTITIONS_UNDER_REPLICATED = "PartitionsUnderReplicated"
    REASSIGNING = "Reassigning"
    REPLICAS_OVERRIDDEN = "ReplicasOverridden"
    REBALANCING = "Rebalancing"
    HOT_PARTITION = "HotPartition"
    MACHINES_SHARED = "MachinesShared"
    ACCESS_RULES_IGNORED = "AccessRulesIgnored"
    RESOURCE_CONFLICT = "ResourceConflict"
    INVALID_CONFIG = "InvalidConfig"
    NOT_ENOUGH_BROKERS = "NotEnoughBrokers"
    TOO_MANY_PARTITIONS = "TooManyPartitions"
    NOT_SUPPORTED = "NotSupported"
    NO_LISTENER = "NoListener"
    UNAUTHENTICATED_LISTENER = "UnauthenticatedListener"
    ROUTES_NOT_READY = "RoutesNotReady"
    CLUSTER_NOT_FOUND = "ClusterNotFound"
    NAMESPACE_NOT_ALLOWED = "NamespaceNotAllowed"
    OUTSIDE_TENANT = "OutsideTenant"
    TENANT_LIMIT_EXCEEDED = "TenantLimitExceeded"
    TENANCY_SUSPENDED = "TenancySuspended"
    TENANTS_REJECTED = "TenantsRejected"
    TENANTS_UNREADABLE = "TenantsUnreadable"
    SCALE_DOWN_REFUSED = "ScaleDownRefused"
    APPLYING = "Applying"
    PODS_NOT_RUNNING = "PodsNotRunning"
    POD_TEMPLATE_REJECTED = "PodTemplateRejected"
    POD_FIELDS_IGNORED = "PodFieldsIgnored"
    SECRET_NOT_FOUND = "SecretNotFound"  # noqa: S105 - a condition
    REQUEST_REFUSED = "RequestRefused"
    TOPOLOGY_KEY_REFUSED = "TopologyKeyRefused"
    PAUSED = "Paused"
    SUSPENDING = "Suspending"
    SUSPENDED = "Suspended"
    WAKING = "Waking"
    ROLLING_UPDATE = "RollingUpdate"
    VOLUMES_GROWING = "VolumesGrowing"
    VOLUMES_CANNOT_GROW = "VolumesCannotGrow"
    INTERNAL_ERROR = "InternalError"
    PRODUCERS_REFUSED = "ProducersRefused"
    RECORDS_LOST = "RecordsLost"
    TIERING_STUCK = "TieringStuck"
    TRANSACTION_HANGS = "TransactionHangs"
    TRANSACTIONS_STUCK = "TransactionsStuck"
    RESTORING = "Restoring"
    RESTORE_STALLED = "RestoreStalled"
    SHARE_GROUPS_NOT_RESTORED = "ShareGroupsNotRestored"
    DELETING = "Deleting"
    NOT_UNDELETED = "NotUndeleted"
    BROKERS_NOT_REPORTING = "BrokersNotReporting"
    COPIER_NOT_REPORTING = "CopierNotReporting"
    # Brokers report these (`strandline_broker.problems.Kind`).
    PARTITION_UNAVAILABLE = "PartitionUnavailable"
    REQUESTS_FAILING = "RequestsFailing"
    DISK_STALLED = "DiskStalled"
    REPLICA_DAMAGED = "ReplicaDamaged"
    OBJECT_DAMAGED = "ObjectDamaged"
    CLEANER_STOPPED = "CleanerStopped"
    UPLOADS_FAILING = "UploadsFailing"
    BUCKET_OPERATION_FAILING = "BucketOperationFailing"
    SHARE_PARTITION_BLOCKED = "SharePartitionBlocked"
    SUPERSEDED = "Superseded"


@dataclass(frozen=True, slots=True)
class Problem:
    """Something to report in an object's conditions. By default the object is not ready and is reconciling.

    `stalled` means that a user must act. With `ready` the object stays ready, and with `note` it is not reconciling either.
    `own_condition` adds a condition of the problem's type. `shown_in_ready` adds the problem to the message of `Ready` even
    if the object is ready. `broker` is the broker that a rolling update restarts, or whose pod is not running. `unknown`
    makes `Ready` Unknown unless another problem makes it False. An `idle` object is neither ready nor reconciling.
    """

    reason: Reason
    message: str
    stalled: bool = False
    ready: bool = False
    note: bool = False
    own_condition: bool = True
    shown_in_ready: bool = False
    broker: int | None = None
    unknown: bool = False
    idle: bool = False


@dataclass(frozen=True, slots=True)
class Finding:
    """A condition with its own status (None means Unknown). It does not affect readiness."""

    kind: str
    reason: str
    message: str
    holds: bool | None


def plural(count: int, noun: str) -> str:
    """Return `1 broker` or `2 brokers`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def first_names(names: Sequence[str], limit: int = 5) -> str:
    """Return `a, b`, or `a, b, c, d, e and 7 more`."""
    return ", ".join(names[:limit]) + (f" and {len(names) - limit} more" if len(names) > limit else "")


def name_brokers(ids: Iterable[int], limit: int = 5) -> str:
    """Return `broker 1`, `brokers 0 and 2`, or `brokers 0, 1, 2, 3, 4 and 7 more`."""
    names = list(map(str, ids))
    if not names:
        return "no broker"
    *others, last = [*names[:limit], f"{len(names) - limit} more"] if len(names) > limit else names
    return f"brokers {', '.join(others)} and {last}" if others else f"broker {last}"


def is_namespace_terminating(response: str) -> bool:
    """Return whether an error of the API server says that the namespace is being deleted."""
    return "because it is being terminated" in response


def is_rejected_as_outsider(status: Mapping[str, Any]) -> bool:
    """Return whether a status says that the Cluster does not accept the object's namespace."""
    return any(one.get("type") == Reason.NAMESPACE_NOT_ALLOWED for one in status.get("conditions") or ())


def rejection(what: str, response: str, *, ready: bool = False) -> Problem:
    """Return the problem for a request that the API server rejected, with advice that fits the response."""
    if is_namespace_terminating(response):
        message = "the namespace is being deleted, so nothing can be created in it"
        return Problem(Reason.REQUEST_REFUSED, message, ready=ready)
    if "exceeded quota" in response:
        advice = "raise the ResourceQuota, or request less"
    elif "webhook" in response or "ValidatingAdmissionPolicy" in response:
        advice = "change the field that the policy rejects, or exempt this object"
    elif "forbidden" in response:
        advice = "grant the operator the permissions of its chart (helm upgrade), or check admission policies"
    else:
        advice = "correct that field in the spec or in the operator's values"
    message = f"the API server rejected {what}: {response.rstrip('.')}; {advice}"
    return Problem(Reason.REQUEST_REFUSED, message, stalled=True, ready=ready)


def internal_error(error: Exception) -> Problem:
    """Return the problem of an object whose reconciliation raised an unexpected exception."""
    message = f"this version cannot handle the object: {error!r}; check its spec, and report a bug if the spec is valid"
    return Problem(Reason.INTERNAL_ERROR, message, stalled=True)


def conditions(
    problems: Iterable[Problem],
    *,
    findings: Iterable[Finding] = (),
    ready_message: str,
    generation: int,
    previous: Iterable[Mapping[str, Any]],
    now_ms: int,
) -> list[dict[str, Any]]:
    """Return the conditions of an object with these problems. `previous` are its current conditions.

    If a ready object has something wrong, the message of `Ready` mentions it, because lists show no other condition.
    """
    findings = list(findings)
    concerns: list[Finding | Problem] = [one for one in findings if one.holds is False]
    found = sorted(problems, key=lambda t: not t.stalled)
    stalled = next((t for t in found if t.stalled), None)
    working = next((t for t in found if not (t.stalled or t.note or t.idle)), None)
    first = next((t for t in found if not (t.ready or t.note)), None)
    is_ready: bool | None = first is None
    if first is None and (first := next((t for t in found if t.unknown), None)) is not None:
        is_ready = None
    ready_reason: str = first.reason if first else Reason.READY
    if first is not None:
        ready_message = first.message
    elif concerns := [*concerns, *(t for t in found if t.shown_in_ready)]:
        ready_reason, ready_message = concerns[0].reason, f"{ready_message}; but {concerns[0].message}"
    # A problem without a condition of its own must not disappear behind another one.
    shown = {ready_reason, *(finding.reason for finding in findings)}
    if hidden := [
        t.reason for t in found if t.shown_in_ready and not t.own_condition and t.reason not in shown
    ]:
        ready_message += f" (status.problems also has {', '.join(hidden)})"
    wanted = [Finding("Ready", ready_reason, ready_message, is_ready)]
    for kind, cause, idle in (
        ("Reconciling", None if stalled else working, "Done"),
        ("Stalled", stalled, "No"),
    ):
        wanted.append(
            Finding(kind, cause.reason if cause else idle, cause.message if cause else "", bool(cause))
        )
    # The first problem with a reason provides the message.
    own = {one.reason: one.message for one in reversed(found) if one.own_condition}
    wanted += [*findings, *(Finding(reason, reason, own[reason], holds=True) for reason in sorted(own))]
    before = {condition.get("type"): condition for condition in previous}
    return [_condition(one, before.get(one.kind) or {}, generation, now_ms) for one in wanted]


def _condition(finding: Finding, before: Mapping[str, Any], generation: int, now_ms: int) -> dict[str, Any]:
    status = "Unknown" if finding.holds is None else str(finding.holds)
    since = before.get("lastTransitionTime") if before.get("status") == status else None
    return {
        "type": str(finding.kind),
        "status": status,
        "observedGeneration": generation,
        "lastTransitionTime": str(since or format_time(now_ms)),
        "reason": str(finding.reason),
        "message": finding.message,
    }


def flipped(old: Mapping[str, Any], new: Mapping[str, Any]) -> bool:
    """Return whether a status change is urgent, because a condition, the generation or the phase of a flush changed."""
    if old.get("observedGeneration") != new.get("observedGeneration"):
        return True
    return _essence(old) != _essence(new) or _flush_essence(old) != _flush_essence(new)


def _flush_essence(status: Mapping[str, Any]) -> tuple[Any, ...]:
    flush = status.get("flush") or {}
    return flush.get("request"), flush.get("phase"), bool(flush.get("problems"))


def _essence(status: Mapping[str, Any]) -> set[tuple[Any, Any, Any]]:
    entries = (*(status.get("conditions") or ()), *(status.get("problems") or ()))
    return {(entry.get("type"), entry.get("status"), entry.get("reason")) for entry in entries}
