"""The status of a Table in `strandline dev`, which starts no writer. For Kubernetes, see `worker_status`."""

from strandline_cluster.model import Resource
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.stores.store import ClusterStore
from strandline_cluster.views.view import ClusterView
from strandline_operator.controller.runtime.objects import Outcome
from strandline_operator.controller.status.conditions import Problem


async def reject_without_kubernetes(_table: Resource, _view: ClusterView, _store: ClusterStore) -> Outcome:
    """Reconcile a Table in `strandline dev`, which has neither pods nor the Secrets that a Table names."""
    message = (
        "only the operator on Kubernetes starts a writer; run it yourself with: "
        "strandline table run FILE --catalog-properties FILE"
    )
    return Outcome({"phase": "Pending"}, [Problem(Reason.NOT_SUPPORTED, message)])
