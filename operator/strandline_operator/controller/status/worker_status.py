"""Derives the status of a Mirror or a Table from the report of its worker. The module does no I/O.

A *worker* is the pod that does the work of one such object (see `strandline_cluster.reports.workers`). It writes its report
to one field of the object's status, and the operator writes all other fields. The last report remains when a worker crashes
or hangs. The operator therefore copies the phase and the findings from a report only while the report is recent and the
worker is running. Otherwise the phase is `Unknown`, or `Pending` if there has never been a report.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final, cast

from strandline_cluster.model import Resource
from strandline_cluster.reports.reasons import Effect, Listing, Reason
from strandline_cluster.reports.workers import NOTE, STALE_AFTER_S, STALLED, WAITING, WorkerKind
from strandline_operator.controller.status.conditions import Problem, conditions

_EFFECTS: Final = {STALLED: Effect.BLOCKED, WAITING: Effect.WAITING, NOTE: Effect.WARNING}
"""The effect on the object's conditions for each severity that a worker can give a finding."""
# With one of these problems, the worker does not run, however recent its report is.
_DOWN: Final = (Reason.PODS_NOT_RUNNING, Reason.SUSPENDED, Reason.RESTORING, Reason.TEMPORARY_CLUSTER)


def worker_status(
    worker: WorkerKind, resource: Resource, problems: Sequence[Problem], *, report_age_s: float, now_ms: int
) -> dict[str, Any]:
    """Return the operator's fields of the status. `problems` are those of the worker's pod and its other objects."""
    report: Mapping[str, Any] = resource.status.get(worker.role) or {}
    generation = resource.meta.generation
    all_problems = list(problems)
    is_down = any(problem.reason in _DOWN for problem in problems)
    status: dict[str, Any] = {"observedGeneration": generation, "phase": "Unknown" if report else "Pending"}
    is_stale = report_age_s > STALE_AFTER_S
    # A problem of the pod already explains why a worker has never reported.
    is_explained = is_down or (not report and bool(problems))
    if report and not is_down and not is_stale:
        status["phase"] = report.get("phase", "Unknown")
        status |= {field: report[name] for field, name in worker.copied_fields.items() if name in report}
        if report.get("observedGeneration") != generation:
            all_problems.append(
                Problem(Reason.APPLYING, f"the {worker.role} has not applied the changed spec yet")
            )
        all_problems += map(_problem_of, report.get("findings") or ())
    elif is_stale and not is_explained:
        since = f"since {report.get('observedAt')}" if report else "yet"
        message = (
            f"the {worker.role} has not reported {since}, so the lag is unknown; see: kubectl logs "
            f"--namespace {resource.meta.namespace} deployment/{worker.child_name(resource.meta.name)}"
        )
        all_problems.append(Problem(worker.not_reporting, message))
    elif not all_problems:
        all_problems.append(Problem(Reason.CREATING, f"the {worker.role} is starting"))
    status["conditions"] = conditions(
        all_problems,
        ready_message=worker.ready_message(report),
        generation=generation,
        previous=resource.status.get("conditions") or (),
        now_ms=now_ms,
    )
    return status


def _problem_of(entry: Mapping[str, str]) -> Problem:
    # Workers have reasons of their own, such as `strandline_workers.mirror.status.Reason`.
    effect = _EFFECTS.get(entry["severity"], Effect.WAITING)
    return Problem(cast(Reason, entry["reason"]), entry["message"], effect, Listing.OWN_CONDITION)
