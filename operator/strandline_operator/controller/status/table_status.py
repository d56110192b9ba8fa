"""What a Table's status takes from the report of its writer (see `worker_status`). Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from strandline_cluster.model import TABLE, Resource
from strandline_cluster.reasons import Reason
from strandline_cluster.store import ClusterStore
from strandline_cluster.view import ClusterView
from strandline_operator.controller.runtime.objects import Outcome
from strandline_operator.controller.status.conditions import Problem, plural
from strandline_operator.controller.status.worker_status import WorkerKind


def _ready_message(report: Mapping[str, Any]) -> str:
    if "rows" not in report or "errorRows" not in report:
        return "the writer is running"
    return f"{plural(report['rows'], 'row')} committed, {report['errorRows']} with errors"


WRITER: Final = WorkerKind(
    kind=TABLE,
    role="writer",
    work="the writer",
    not_reporting=Reason.WRITER_NOT_REPORTING,
    copied_fields={name: name for name in ("lag", "rows", "errorRows", "lastCommitTime")},
    ready_message=_ready_message,
)


async def reject_without_kubernetes(_table: Resource, _view: ClusterView, _store: ClusterStore) -> Outcome:
    """Reconcile a Table in `strandline dev`, which has neither pods nor the Secrets that a Table names."""
    message = (
        "only the operator on Kubernetes starts a writer; run it yourself with: "
        "strandline table run FILE --catalog-properties FILE"
    )
    return Outcome({"phase": "Pending"}, [Problem(Reason.NOT_SUPPORTED, message)])
