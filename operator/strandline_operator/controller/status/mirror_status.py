"""What a Mirror's status takes from the report of its copier (see `worker_status`). Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from strandline_cluster.model import MIRROR, Resource
from strandline_cluster.reasons import Reason
from strandline_cluster.store import ClusterStore
from strandline_cluster.view import ClusterView
from strandline_operator.controller.runtime.objects import Outcome
from strandline_operator.controller.status.conditions import Problem, plural
from strandline_operator.controller.status.worker_status import WorkerKind

PROMOTED: Final = "Promoted"


def _ready_message(report: Mapping[str, Any]) -> str:
    return f"{plural(report.get('topicCount', 0), 'topic')}, {report.get('promotedTopics', 0)} promoted"


COPIER: Final = WorkerKind(
    kind=MIRROR,
    role="copier",
    work="the copy",
    not_reporting=Reason.COPIER_NOT_REPORTING,
    copied_fields={"topics": "topicCount", "lag": "lag", "lagSeconds": "lagSeconds"},
    ready_message=_ready_message,
)


async def reject_without_kubernetes(_mirror: Resource, _view: ClusterView, _store: ClusterStore) -> Outcome:
    """Reconcile a Mirror in `strandline dev`, which has neither pods nor the Secrets that a Mirror names."""
    message = (
        "only the operator on Kubernetes starts a copier; run it yourself with: strandline mirror run -f FILE"
    )
    return Outcome({"phase": "Pending"}, [Problem(Reason.NOT_SUPPORTED, message)])
