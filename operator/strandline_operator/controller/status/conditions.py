"""Status conditions in the form that kubectl, Flux and Argo CD read.

Decisions describe what is wrong with an object as a list of `Problem`s, and `conditions` turns that list into conditions.
A problem's *effect* says what it means for the object's readiness and progress. Its *listing* says where it is shown.

`Ready`, `Reconciling` and `Stalled` are always present. Most problems add a condition of their own type while they last.
A problem that waits for something outside Strandline has a deadline, after which it is `Stalled` instead of `Reconciling`.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from strandline_cluster.model.cluster import STATUS_DEFAULT_AUTHORIZATION
from strandline_cluster.reports.reasons import (
    DEADLINES_S,
    Effect,
    FindingReason,
    Listing,
    Progress,
    Readiness,
    Reason,
)
from strandline_cluster.validation.quantity import format_time, parse_time_ms

NEVER: Final = math.inf
"""The time at which a problem without a deadline stalls."""


@dataclass(frozen=True, slots=True, init=False)
class Problem:
    """Something to report in an object's conditions. The effect and the listing default to those of the reason."""

    reason: Reason
    message: str
    effect: Effect
    listing: Listing
    broker: int | None
    """The broker that a rolling update restarts, or whose pod is not running."""
    stalls_at_ms: float | None
    """The wall-clock time of the deadline, or `NEVER`. With None, the reason's entry in `DEADLINES_S` applies."""
    has_begun: bool
    """False for a rolling update that has not replaced a pod yet."""

    def __init__(
        self,
        reason: Reason,
        message: str,
        effect: Effect | None = None,
        listing: Listing | None = None,
        *,
        broker: int | None = None,
        stalls_at_ms: float | None = None,
        has_begun: bool = True,
    ) -> None:
        object.__setattr__(self, "reason", reason)
        object.__setattr__(self, "message", message)
        object.__setattr__(self, "effect", effect or reason.effect)
        object.__setattr__(self, "listing", listing or reason.listing)
        object.__setattr__(self, "broker", broker)
        object.__setattr__(self, "stalls_at_ms", stalls_at_ms)
        object.__setattr__(self, "has_begun", has_begun)


@dataclass(frozen=True, slots=True)
class Finding:
    """A condition without its timestamps. A finding that is passed to `conditions` does not affect readiness."""

    kind: str
    """The condition's `type`."""
    reason: str
    message: str
    holds: bool | None
    """The condition's `status`. None means Unknown."""


def is_namespace_terminating(response: str) -> bool:
    """Return whether an error of the API server says that the namespace is being deleted."""
    return "because it is being terminated" in response


def is_rejected_as_outsider(status: Mapping[str, Any]) -> bool:
    """Return whether a status says that the Cluster does not accept the object's namespace, or not yet.

    An outsider is a Topic or User that refers to a Cluster in another namespace without being allowed to.
    """
    # A Topic or User has a condition of the type WaitingForBrokers only before its namespace is accepted.
    types = (Reason.NAMESPACE_NOT_ALLOWED, Reason.WAITING_FOR_BROKERS)
    return any(condition.get("type") in types for condition in status.get("conditions") or ())


def rejection(what: str, response: str, *, ready: bool = False) -> Problem:
    """Return the problem for a request that the API server rejected, with advice that fits the response.

    `ready` means that the object still works without the rejected change.
    """
    if is_namespace_terminating(response):
        message = "the namespace is being deleted, so nothing can be created in it"
        return Problem(Reason.REQUEST_REFUSED, message, Effect.CHANGING if ready else Effect.WAITING)
    if "exceeded quota" in response:
        advice = "raise the ResourceQuota, or request less"
    elif "webhook" in response or "ValidatingAdmissionPolicy" in response:
        advice = "change the field that the policy rejects, or exempt this object"
    elif "forbidden" in response:
        advice = "grant the operator the permissions of its chart (helm upgrade), or check admission policies"
    else:
        advice = "correct that field in the spec or in the operator's values"
    message = f"the API server rejected {what}: {response.rstrip('.')}; {advice}"
    return Problem(Reason.REQUEST_REFUSED, message, Effect.CHANGE_BLOCKED if ready else Effect.BLOCKED)


def internal_error(error: Exception) -> Problem:
    """Return the problem of an object whose reconciliation raised an unexpected exception."""
    message = f"this version cannot handle the object: {error!r}; check its spec, and report a bug if the spec is valid"
    return Problem(Reason.INTERNAL_ERROR, message)


def stall_time_ms(problem: Problem, shown: Mapping[str, Any] | None) -> float:
    """Return when a problem has waited too long, or `NEVER`. `shown` is its own condition, if the status has it."""
    if problem.effect.progress is not Progress.RECONCILING:
        return NEVER
    if problem.stalls_at_ms is not None:
        return problem.stalls_at_ms
    if problem.reason not in DEADLINES_S or shown is None or not shown.get("lastTransitionTime"):
        return NEVER
    return parse_time_ms(shown["lastTransitionTime"]) + DEADLINES_S[problem.reason] * 1000


def conditions(
    problems: Iterable[Problem],
    *,
    findings: Iterable[Finding] = (),
    ready_message: str,
    generation: int,
    previous: Iterable[Mapping[str, Any]],
    now_ms: int,
) -> list[dict[str, Any]]:
    """Return the conditions of an object with these problems. `previous` are its current conditions."""
    findings = list(findings)
    previous_by_type = {condition.get("type"): condition for condition in previous}
    problems = [
        _stall_if_overdue(problem, previous_by_type.get(problem.reason), now_ms) for problem in problems
    ]
    # Each condition names the first problem that concerns it, so stalled problems go first.
    problems = sorted(problems, key=lambda problem: not problem.effect.is_stalled)
    wanted = [
        _ready(problems, findings, ready_message),
        *_progress(problems),
        *findings,
        *_own_conditions(problems),
    ]
    return [
        _condition(finding, previous_by_type.get(finding.kind) or {}, generation, now_ms)
        for finding in wanted
    ]


def _stall_if_overdue(problem: Problem, shown: Mapping[str, Any] | None, now_ms: int) -> Problem:
    """Return the problem, with a stalled effect if its deadline has passed. `shown` is its current condition."""
    if now_ms >= stall_time_ms(problem, shown):
        return replace(problem, effect=problem.effect.stalled)
    return problem


def _own_conditions(problems: Sequence[Problem]) -> list[Finding]:
    """Return a condition for each reason that is listed on its own. The first problem of a reason provides the message."""
    messages: dict[Reason, str] = {}
    for problem in problems:
        if problem.listing is Listing.OWN_CONDITION:
            messages.setdefault(problem.reason, problem.message)
    return [Finding(reason, reason, messages[reason], holds=True) for reason in sorted(messages)]


def _first_with_readiness(problems: Sequence[Problem], readiness: Readiness) -> Problem | None:
    return next((problem for problem in problems if problem.effect.readiness is readiness), None)


def _first_with_progress(problems: Sequence[Problem], progress: Progress) -> Problem | None:
    return next((problem for problem in problems if problem.effect.progress is progress), None)


def _ready(problems: Sequence[Problem], findings: Sequence[Finding], ready_message: str) -> Finding:
    """Return the `Ready` condition. `ready_message` describes a ready object."""
    ready = _ready_by_worst_problem(problems, findings, ready_message)
    # `Ready` has room for one reason. Some problems have no condition of their own and appear only in `status.problems`.
    # A user who reads only the conditions would miss those problems, so the message names them.
    shown_reasons = {ready.reason, *(finding.reason for finding in findings)}
    hidden_reasons = [
        problem.reason
        for problem in problems
        if problem.listing is Listing.STATUS_PROBLEMS and problem.reason not in shown_reasons
    ]
    if hidden_reasons:
        return replace(
            ready, message=f"{ready.message} (status.problems also has {', '.join(hidden_reasons)})"
        )
    return ready


def _ready_by_worst_problem(
    problems: Sequence[Problem], findings: Sequence[Finding], ready_message: str
) -> Finding:
    failure = _first_with_readiness(problems, Readiness.FALSE)
    if failure is not None:
        return Finding("Ready", failure.reason, failure.message, holds=False)
    uncertainty = _first_with_readiness(problems, Readiness.UNKNOWN)
    if uncertainty is not None:
        return Finding("Ready", uncertainty.reason, uncertainty.message, holds=None)
    # The object is ready, but the condition mentions a false finding or a warning.
    concern: Finding | Problem | None = next(
        (finding for finding in findings if finding.holds is False), None
    )
    if concern is None:
        concern = _first_with_readiness(problems, Readiness.MENTIONED)
    if concern is not None:
        return Finding("Ready", concern.reason, f"{ready_message}; but {concern.message}", holds=True)
    return Finding("Ready", Reason.READY, ready_message, holds=True)


def _progress(problems: Sequence[Problem]) -> tuple[Finding, Finding]:
    """Return `Reconciling` and `Stalled`, of which at most one is True."""
    not_reconciling = Finding("Reconciling", FindingReason.DONE, "", holds=False)
    not_stalled = Finding("Stalled", FindingReason.NO, "", holds=False)
    cause = _first_with_progress(problems, Progress.STALLED)
    if cause is not None:
        return not_reconciling, Finding("Stalled", cause.reason, cause.message, holds=True)
    cause = _first_with_progress(problems, Progress.RECONCILING)
    if cause is not None:
        return Finding("Reconciling", cause.reason, cause.message, holds=True), not_stalled
    return not_reconciling, not_stalled


def _condition(finding: Finding, before: Mapping[str, Any], generation: int, now_ms: int) -> dict[str, Any]:
    """Return a finding as a Kubernetes condition. `lastTransitionTime` is kept from `before` unless the status changes."""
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
    """Return whether a status change is urgent, because a condition, the generation or the phase of a flush changed.

    The caller uses this to tell news from routine changes of counts and message texts. A flush is a request to upload
    the records to the bucket, and `status.flush` shows its progress.
    """
    if old.get("observedGeneration") != new.get("observedGeneration"):
        return True
    if old.get(STATUS_DEFAULT_AUTHORIZATION) != new.get(STATUS_DEFAULT_AUTHORIZATION):
        return True  # Tenants and the generated administrator wait for it.
    if _acceptance_messages(old) != _acceptance_messages(new):
        return True  # An administrator must not accept an outdated list of differences or of lost topics.
    return _condition_summaries(old) != _condition_summaries(new) or _flush_summary(old) != _flush_summary(
        new
    )


def _acceptance_messages(status: Mapping[str, Any]) -> list[str]:
    """Return the messages that list what an administrator is asked to accept, such as the partitions that were lost."""
    types = (Reason.RECOVERY_HELD, Reason.PARTITIONS_LOST)
    return [
        str(entry.get("message")) for entry in status.get("conditions") or () if entry.get("type") in types
    ]


def _flush_summary(status: Mapping[str, Any]) -> tuple[Any, ...]:
    flush = status.get("flush") or {}
    return flush.get("request"), flush.get("phase"), bool(flush.get("problems"))


def _condition_summaries(status: Mapping[str, Any]) -> set[tuple[Any, Any, Any]]:
    """Return the conditions and the entries of `status.problems` without their messages and times."""
    entries = (*(status.get("conditions") or ()), *(status.get("problems") or ()))
    return {(entry.get("type"), entry.get("status"), entry.get("reason")) for entry in entries}
