"""Lets a shorter retention that the user has confirmed skip the Cluster's `retentionGracePeriod`.

With a grace period, the controller delays a change that would delete records, so that a mistake can still be undone. A
user who has seen the warning and confirmed it need not wait. The command then *approves* the change.

An approval is an annotation that names the new values (see `strandline_cluster.settings.retention_grace`). A Topic in the
manifests gets its own. The Cluster gets one for the other topics, which a change of its defaults or its tenants' limits
affects.
"""

from collections.abc import Sequence
from typing import NamedTuple

from strandline_cli.store.namespaces import store_in
from strandline_cli.store.object_change import ObjectChange
from strandline_cli.topic_losses import TopicChange, deletions_of
from strandline_cluster.model import CLUSTER, TOPIC, Object, Topic
from strandline_cluster.model.cluster import DEFAULT_RETENTION_GRACE_PERIOD
from strandline_cluster.settings.retention_grace import (
    ANNOTATION_APPROVE_RETENTION,
    PERIOD_FIELD,
    approval_for,
)
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import Operation, retry_on_conflict
from strandline_cluster.validation.quantity import parse_duration_ms


class Approval(NamedTuple):
    """The annotation's value for the object that `change` writes."""

    change: ObjectChange
    value: str


def plan_approvals(
    changes: Sequence[ObjectChange], effects: Sequence[TopicChange], period_ms: int
) -> list[Approval]:
    """Return the approvals that make these changes take effect at once.

    `effects` are the settings of the existing topics before and after the changes. Only effects that delete records
    need an approval. `period_ms` is the grace period in effect; shortening that period needs an approval too.
    """
    # The new settings of each topic that loses records. The loop removes the topics whose own Topic gets an approval,
    # and the Cluster's approval covers the rest.
    unapproved = {effect.topic: effect.after for effect in effects if deletions_of(effect)}
    approvals = []
    for change in changes:
        if change.new["kind"] == TOPIC:
            config = unapproved.pop(Topic.from_object(change.new).topic_name, None)
            if config is not None:
                approvals.append(Approval(change, approval_for(config)))
    cluster_changes = [change for change in changes if change.new["kind"] == CLUSTER]
    if cluster_changes:
        # All Cluster manifests change the same object, one after the other.
        period = _shorter_period(period_ms, cluster_changes[-1].new)
        value = approval_for(*unapproved.values(), period=period)
        if value:
            approvals.append(Approval(cluster_changes[-1], value))
    return approvals


def _shorter_period(current_ms: int, new: Object) -> str | None:
    """Return the new grace period of a Cluster if it is shorter than the one in effect."""
    after: str = new["spec"].get(PERIOD_FIELD, DEFAULT_RETENTION_GRACE_PERIOD)
    return after if parse_duration_ms(after) < current_ms else None


async def write_approval(store: SqliteStore, approval: Approval) -> None:
    """Annotate an object whose change is stored. Raises StoreError."""
    kind, name = approval.change.new["kind"], approval.change.new["metadata"]["name"]
    namespaced = store_in(store, approval.change.namespace)

    async def attempt() -> None:
        metadata = (await namespaced.get(kind, name))["metadata"]
        annotations = {**(metadata.get("annotations") or {}), ANNOTATION_APPROVE_RETENTION: approval.value}
        operation: Operation = {"op": "add", "path": pointer("metadata", "annotations"), "value": annotations}
        # The patch replaces all annotations, so it must fail if the object has changed since it was read.
        tests = [("/metadata/resourceVersion", metadata["resourceVersion"])]
        await namespaced.patch_if(kind, name, uid=metadata["uid"], tests=tests, operations=[operation])

    await retry_on_conflict(attempt)
