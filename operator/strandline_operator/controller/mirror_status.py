"""Derives a Mirror's status from its copier's report (`status.copier`). Pure.

The copier writes only its report, and the operator writes all other fields. Those describe the present, so they never
repeat a report that is stale or whose pod is down.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, cast

from strandline_cluster.model import Resource
from strandline_cluster.reasons import Effect, Listing, Reason
from strandline_cluster.store import ClusterStore
from strandline_cluster.view import ClusterView
from strandline_operator.controller.conditions import Problem, conditions, plural
from strandline_operator.controller.objects import Outcome

# The copier reports at least this often.
REPORT_INTERVAL_S: Final = 15.0
STALE_AFTER_S: Final = 4 * REPORT_INTERVAL_S
# The severities of a report's findings.
STALLED: Final = "Stalled"
WAITING: Final = "Waiting"
NOTE: Final = "Note"
_EFFECTS: Final = {STALLED: Effect.BLOCKED, WAITING: Effect.WAITING, NOTE: Effect.WARNING}
PROMOTED: Final = "Promoted"
_COPIED_FIELDS: Final = {"topics": "topicCount", "lag": "lag", "lagSeconds": "lagSeconds"}
OPERATOR_FIELDS: Final = ("observedGeneration", "phase", "conditions", *_COPIED_FIELDS)


def mirror_status(
    mirror: Resource, problems: Sequence[Problem], *, report_age_s: float, now_ms: int
) -> dict[str, Any]:
    """Return the operator's fields of the status. `problems` are those of the Mirror's pod and its other objects."""
    report: Mapping[str, Any] = mirror.status.get("copier") or {}
    found, generation = list(problems), mirror.meta.generation
    is_down = any(problem.reason in (Reason.PODS_NOT_RUNNING, Reason.SUSPENDED) for problem in problems)
    status: dict[str, Any] = {"observedGeneration": generation, "phase": "Unknown" if report else "Pending"}
    if report and not is_down and report_age_s <= STALE_AFTER_S:
        status["phase"] = report.get("phase", "Unknown")
        status |= {field: report[name] for field, name in _COPIED_FIELDS.items() if name in report}
        if report.get("observedGeneration") != generation:
            message = "the copier has not applied the changed spec yet"
            found.append(Problem(Reason.APPLYING, message))
        found += map(_problem_of, report.get("findings") or ())
    elif report_age_s > STALE_AFTER_S and not is_down and (report or not found):
        since = f"since {report.get('observedAt')}" if report else "yet"
        message = (
            f"the copier has not reported {since}, so the lag is unknown; see: kubectl logs "
            f"--namespace {mirror.meta.namespace} deployment/{mirror.meta.name}-mirror"
        )
        found.append(Problem(Reason.COPIER_NOT_REPORTING, message))
    elif not found:
        found.append(Problem(Reason.CREATING, "the copier is starting"))
    topics, promoted = plural(report.get("topicCount", 0), "topic"), report.get("promotedTopics", 0)
    status["conditions"] = conditions(
        found,
        ready_message=f"{topics}, {promoted} promoted",
        generation=generation,
        previous=mirror.status.get("conditions") or (),
        now_ms=now_ms,
    )
    return status


def _problem_of(finding: Mapping[str, str]) -> Problem:
    # The copier has reasons of its own (`strandline_cli.mirror.status.Reason`).
    effect = _EFFECTS.get(finding["severity"], Effect.WAITING)
    return Problem(cast(Reason, finding["reason"]), finding["message"], effect, Listing.OWN_CONDITION)


async def reject_without_kubernetes(_mirror: Resource, _view: ClusterView, _store: ClusterStore) -> Outcome:
    """Reconcile a Mirror in `strandline dev`, which has neither pods nor the Secrets that a Mirror names."""
    message = (
        "only the operator on Kubernetes starts a copier; run it yourself with: strandline mirror run -f FILE"
    )
    return Outcome({"phase": "Pending"}, [Problem(Reason.NOT_SUPPORTED, message)])
