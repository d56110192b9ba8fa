"""Derives the status of a Mirror or a Table from the report of its worker. Pure.

A *worker* is the pod that runs one resource: a Mirror's copier, or a Table's writer. It writes a *report* of its progress
to one field of the status, such as `status.copier`, and the operator writes all other fields. Those describe the present,
so they never repeat a report that is stale or whose pod is down.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, cast

from strandline_cluster.model import Resource
from strandline_cluster.reasons import Effect, Listing, Reason
from strandline_operator.controller.status.conditions import Problem, conditions

# A worker reports at least this often.
REPORT_INTERVAL_S: Final = 15.0
STALE_AFTER_S: Final = 4 * REPORT_INTERVAL_S
# The severities of a report's findings.
STALLED: Final = "Stalled"
WAITING: Final = "Waiting"
NOTE: Final = "Note"
_EFFECTS: Final = {STALLED: Effect.BLOCKED, WAITING: Effect.WAITING, NOTE: Effect.WARNING}
_MAX_MESSAGE: Final = 1000
# With one of these problems, the worker does not run, however recent its report is.
_DOWN: Final = (Reason.PODS_NOT_RUNNING, Reason.SUSPENDED, Reason.RESTORING, Reason.TEMPORARY_CLUSTER)


@dataclass(frozen=True, slots=True)
class WorkerKind:
    """A kind whose objects each have a worker."""

    kind: str
    role: str
    """What messages call the worker. It also names the container and the status field with the report."""
    work: str
    """What messages call the worker's activity, such as "the copy"."""
    not_reporting: Reason
    copied_fields: Mapping[str, str]
    """The status fields that repeat a current report, each with its name in the report."""
    ready_message: Callable[[Mapping[str, Any]], str]
    """Returns the message of a true `Ready` condition for a report."""

    @property
    def component(self) -> str:
        """The kind as it appears in labels, object names and commands."""
        return self.kind.lower()

    @property
    def operator_fields(self) -> tuple[str, ...]:
        """The status fields that the operator writes."""
        return ("observedGeneration", "phase", "conditions", *self.copied_fields)

    def child_name(self, name: str) -> str:
        """Return the name of the Deployment and the other objects that run the resource `name`."""
        return f"{name}-{self.component}"


def finding(reason: str, message: str, severity: str) -> dict[str, str]:
    """Return an entry of a report's `findings`."""
    return {"reason": str(reason), "message": message[:_MAX_MESSAGE], "severity": severity}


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
    # Workers have reasons of their own, such as `strandline_cli.mirror.status.Reason`.
    effect = _EFFECTS.get(entry["severity"], Effect.WAITING)
    return Problem(cast(Reason, entry["reason"]), entry["message"], effect, Listing.OWN_CONDITION)
