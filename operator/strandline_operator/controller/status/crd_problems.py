"""Decides whether outdated CRDs are only a warning for a Cluster, or must keep it from starting. The module does no I/O.

The API server drops the fields that its CRDs lack (see `crd_gaps`), so the operator cannot tell whether a manifest had
them. Usually the Cluster runs anyway and reports a warning. A new Cluster with a bucket is the exception, because a
dropped field could make it upload unencrypted records or skip a restore. If the CRD lacks a field in `UNSAFE_TO_LOSE`,
the controller creates no ClusterState for such a Cluster, so neither brokers nor a restore start.
"""

from typing import Final

from strandline_cluster.model import CLUSTER, Cluster
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.status.crd_gaps import REMEDY, dotted
from strandline_operator.controller.world import World

# Without these fields, a Cluster would upload unencrypted records, start empty, or restore other records than requested.
# The fields are listed one by one, so that a field which a later version adds does not stop what worked before.
UNSAFE_TO_LOSE: Final = frozenset(
    {
        "spec.tiering.encryption",
        "spec.bootstrap",
        "spec.bootstrap.allowGaps",
        "spec.bootstrap.asOf",
        "spec.bootstrap.clusterId",
        "spec.bootstrap.fromBucket",
        "spec.bootstrap.recoveryTarget",
        "spec.bootstrap.replaces",
        "spec.bootstrap.skipTopics",
        "spec.bootstrap.source",
    }
)


def first_start_obstacle(world: World) -> Problem | None:
    """Return why a new Cluster must not start: the API server may have dropped a field whose loss is unsafe."""
    cluster = world.cluster
    if cluster is None or world.state is not None or not cluster.spec.get("tiering"):
        return None
    if cluster.status.get("clusterId") or world.inventory.by_id or world.leases or world.has_volumes:
        return None  # The cluster has run before.
    missing_fields = {dotted(path) for path in world.crd_gaps.fields.get(CLUSTER, ())}
    unsafe = sorted(UNSAFE_TO_LOSE & missing_fields)
    if unsafe:
        message = (
            f"the Cluster does not start, because the installed CRD lacks {', '.join(unsafe)}, which the API server "
            f"would drop from its manifest. Run {REMEDY}, and then apply the Cluster again"
        )
    elif _was_stored_with_gaps(cluster):
        # A newer CRD does not bring back the fields that were dropped.
        message = (
            "the Cluster does not start, because it was stored while its CRD lacked fields of spec.tiering or "
            "spec.bootstrap. Apply its manifest again; if that changes nothing, delete the Cluster first"
        )
    else:
        return None
    return Problem(Reason.CRDS_OUTDATED, message, Effect.BLOCKED)


def crd_problems(world: World) -> list[Problem]:
    """Return the Cluster's problem with the installed CRDs, if it has one."""
    obstacle = first_start_obstacle(world)
    if obstacle is not None:
        return [obstacle]
    message = world.crd_gaps.describe()
    return [Problem(Reason.CRDS_OUTDATED, message)] if message else []


def _was_stored_with_gaps(cluster: Cluster) -> bool:
    """Return whether the status shows that outdated CRDs have already blocked the Cluster's current spec."""
    if cluster.status.get("observedGeneration") != cluster.meta.generation:
        return False
    return any(
        condition.get("type") == "Stalled" and condition.get("reason") == Reason.CRDS_OUTDATED
        for condition in cluster.status.get("conditions") or ()
    )
