"""Status conditions in the form that kubectl, Flux and Argo CD read.

`Ready`, `Reconciling` and `Stalled` are always present. Most problems add a condition of their own type while they last.
A problem that waits for something outside Strandline has a deadline, after which it is `Stalled` instead of `Reconciling`.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from strandline_cluster.reasons import DEADLINES_S, Effect, Listing, Progress, Readiness, Reason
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

    def __init__(
        self,
        reason: Reason,
        message: str,
        effect: Effect | None = None,
        listing: Listing | None = None,
        *,
        broker: int | None = None,
        stalls_at_ms: float | None = None,
    ) -> None:
        object.__setattr__(self, "reason", reason)
        object.__setattr__(self, "message", message)
        object.__setattr__(self, "effect", effect or reason.effect)
        object.__setattr__(self, "listing", listing or reason.listing)
        object.__setattr__(self, "broker", broker)
        object.__setattr__(self, "stalls_at_ms", stalls_at_ms)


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
    """Return whether a status says that the Cluster does not accept the object's namespace, or not yet."""
    # A Topic or User has a condition of the type WaitingForBrokers only before its namespace is accepted.
    types = (Reason.NAMESPACE_NOT_ALLOWED, Reason.WAITING_FOR_BROKERS)
    return any(condition.get("type") in types for condition in status.get("conditions") or ())


def rejection(what: str, response: str, *, ready: bool = False) -> Problem:
    """Return the problem for a request that the API server rejected, with advice that fits the response."""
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
    before = {condition.get("type"): condition for condition in previous}
    problems = [
        replace(problem, effect=problem.effect.stalled)
        if now_ms >= stall_time_ms(problem, before.get(problem.reason))
        else problem
        for problem in problems
    ]
    problems = sorted(problems, key=lambda problem: not problem.effect.is_stalled)
    wanted = [_ready(problems, findings, ready_message), *_progress(problems), *findings]
    # The first problem with a reason provides the message.
    messages = {
        problem.reason: problem.message
        for problem in reversed(problems)
        if problem.listing is Listing.OWN_CONDITION
    }
    wanted += [Finding(reason, reason, messages[reason], holds=True) for reason in sorted(messages)]
    return [_condition(finding, before.get(finding.kind) or {}, generation, now_ms) for finding in wanted]


def _ready(problems: Sequence[Problem], findings: Sequence[Finding], message: str) -> Finding:
    """Return the `Ready` condition. `message` describes a ready object."""
    first_with = {problem.effect.readiness: problem for problem in reversed(problems)}
    failed_finding = next((finding for finding in findings if finding.holds is False), None)
    reason: str = Reason.READY
    is_ready: bool | None = True
    if cause := first_with.get(Readiness.FALSE):
        is_ready, reason, message = False, cause.reason, cause.message
    elif cause := first_with.get(Readiness.UNKNOWN):
        is_ready, reason, message = None, cause.reason, cause.message
    elif concern := failed_finding or first_with.get(Readiness.MENTIONED):
        reason, message = concern.reason, f"{message}; but {concern.message}"
    # Another problem must not hide a problem that has no condition of its own.
    shown = {reason, *(finding.reason for finding in findings)}
    hidden = [
        problem.reason
        for problem in problems
        if problem.listing is Listing.STATUS_PROBLEMS and problem.reason not in shown
    ]
    if hidden:
        message += f" (status.problems also has {', '.join(hidden)})"
    return Finding("Ready", reason, message, is_ready)


def _progress(problems: Sequence[Problem]) -> tuple[Finding, Finding]:
    """Return `Reconciling` and `Stalled`, of which at most one is True."""
    first_with = {problem.effect.progress: problem for problem in reversed(problems)}
    reconciling = Finding("Reconciling", "Done", "", holds=False)
    stalled = Finding("Stalled", "No", "", holds=False)
    if cause := first_with.get(Progress.STALLED):
        stalled = Finding("Stalled", cause.reason, cause.message, holds=True)
    elif cause := first_with.get(Progress.RECONCILING):
        reconciling = Finding("Reconciling", cause.reason, cause.message, holds=True)
    return reconciling, stalled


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
    if _acceptance_messages(old) != _acceptance_messages(new):
        return True  # An administrator must not accept an outdated list of differences or of lost topics.
    return _essence(old) != _essence(new) or _flush_essence(old) != _flush_essence(new)


def _acceptance_messages(status: Mapping[str, Any]) -> list[str]:
    types = (Reason.RECOVERY_HELD, Reason.PARTITIONS_LOST)
    return [
        str(entry.get("message")) for entry in status.get("conditions") or () if entry.get("type") in types
    ]


def _flush_essence(status: Mapping[str, Any]) -> tuple[Any, ...]:
    flush = status.get("flush") or {}
    return flush.get("request"), flush.get("phase"), bool(flush.get("problems"))


def _essence(status: Mapping[str, Any]) -> set[tuple[Any, Any, Any]]:
    entries = (*(status.get("conditions") or ()), *(status.get("problems") or ()))
    return {(entry.get("type"), entry.get("status"), entry.get("reason")) for entry in entries}
