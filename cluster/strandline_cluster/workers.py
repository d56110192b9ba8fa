"""What the operator and the workers of Mirrors and Tables agree on. Pure.

A *worker* is the pod that runs one resource: a Mirror's copier, or a Table's writer. It writes a *report* of its progress
to one field of the status, such as `status.copier`. The operator derives all other fields of the status from that report.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from strandline_cluster.model import MIRROR, TABLE
from strandline_cluster.reasons import Reason
from strandline_cluster.wording import plural

# A worker reports at least this often.
REPORT_INTERVAL_S: Final = 15.0
STALE_AFTER_S: Final = 4 * REPORT_INTERVAL_S
# The severities of a report's findings.
STALLED: Final = "Stalled"
WAITING: Final = "Waiting"
NOTE: Final = "Note"
_MAX_MESSAGE: Final = 1000
PROMOTED: Final = "Promoted"
"""The phase of a Mirror whose promotion is complete."""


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


def _mirror_ready_message(report: Mapping[str, Any]) -> str:
    return f"{plural(report.get('topicCount', 0), 'topic')}, {report.get('promotedTopics', 0)} promoted"


COPIER: Final = WorkerKind(
    kind=MIRROR,
    role="copier",
    work="the copy",
    not_reporting=Reason.COPIER_NOT_REPORTING,
    copied_fields={"topics": "topicCount", "lag": "lag", "lagSeconds": "lagSeconds"},
    ready_message=_mirror_ready_message,
)


def _table_ready_message(report: Mapping[str, Any]) -> str:
    if "rows" not in report or "errorRows" not in report:
        return "the writer is running"
    return f"{plural(report['rows'], 'row')} committed, {report['errorRows']} with errors"


WRITER: Final = WorkerKind(
    kind=TABLE,
    role="writer",
    work="the writer",
    not_reporting=Reason.WRITER_NOT_REPORTING,
    copied_fields={name: name for name in ("lag", "rows", "errorRows", "lastCommitTime")},
    ready_message=_table_ready_message,
)
