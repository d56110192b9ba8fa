"""The contract between the operator and the pods that it runs for Mirrors and Tables. This module does no I/O.

A Mirror copies topics from another Kafka cluster, and a Table writes a topic's records to an Iceberg table. The operator
does neither itself. For each such resource it runs a *worker*: a Mirror's copier, or a Table's *writer*.

The worker and the operator both write the resource's status, but never the same field:

1. The worker regularly writes a *report* of its progress to one field, such as `status.copier`. The report includes
   *findings*, which are the problems that the worker has noticed.
2. The operator derives all other fields from that report, such as the phase and the conditions. It can therefore also show
   that a worker has stopped reporting.

The operator handles both kinds with the same code. A `WorkerKind` holds what differs between them.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from strandline_cluster.model import MIRROR, TABLE
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.wording import plural

REPORT_INTERVAL_S: Final = 15.0
"""A worker reports at least this often, even if nothing has changed."""
STALE_AFTER_S: Final = 4 * REPORT_INTERVAL_S
"""If the last report is older than this, the worker counts as not reporting."""

STALLED: Final = "Stalled"
"""The severity of a finding that blocks the work."""
WAITING: Final = "Waiting"
"""The severity of a finding that only makes the work wait."""
NOTE: Final = "Note"
"""The severity of a finding that is only a warning."""

_MAX_MESSAGE_CHARACTERS: Final = 1000
PROMOTED: Final = "Promoted"
"""The phase of a Mirror whose promotion is complete: the copy has ended, and its topics accept producers."""


@dataclass(frozen=True, slots=True)
class WorkerKind:
    """Describes a kind of resource that has a worker, and how its reports become a status."""

    kind: str
    """The Kubernetes kind, such as "Mirror"."""
    role: str
    """What messages call the worker. It also names the container and the status field with the report."""
    work: str
    """What messages call the worker's activity, such as "the copy"."""
    not_reporting: Reason
    """The reason that the status gives when the worker's reports have stopped."""
    copied_fields: Mapping[str, str]
    """The values that the operator copies from a recent report to the top level of the status.

    Each key is a field of the status, and its value is the name of the field in the report.
    """
    ready_message: Callable[[Mapping[str, Any]], str]
    """Summarizes a report for the message of the `Ready` condition, when that condition is true."""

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
    """Return an entry of a report's `findings`. `severity` is `STALLED`, `WAITING` or `NOTE`. A long message is cut."""
    return {"reason": str(reason), "message": message[:_MAX_MESSAGE_CHARACTERS], "severity": severity}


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


_TABLE_PROGRESS: Final = (
    "lag",
    "rows",
    "errorRows",
    "partialRows",
    "failedRows",
    "lastCommitTime",
    "lastErrorTime",
    "lastErrorCause",
)
WRITER: Final = WorkerKind(
    kind=TABLE,
    role="writer",
    work="the writer",
    not_reporting=Reason.WRITER_NOT_REPORTING,
    copied_fields={name: name for name in _TABLE_PROGRESS},
    ready_message=_table_ready_message,
)
