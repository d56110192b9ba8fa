"""Lets a new Topic or User wait for its Cluster before it is `Stalled`. Pure.

Argo CD and Flux apply objects in any order, and a tenant's objects come from another sync than the Cluster. A Topic or User
that precedes its Cluster is therefore no failure. The wait depends only on the object itself, so it does not tell another
namespace whether the Cluster exists.
"""

from dataclasses import replace
from typing import Final

from strandline_cluster.model import Topic, User
from strandline_cluster.model.declaration import is_tracked
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.validation.quantity import parse_time_ms
from strandline_operator.controller.status.conditions import Problem

CLUSTER_WAIT_MS: Final = 300_000
"""The time from an object's creation until the lack of a Cluster stalls it."""
_WITHOUT_CLUSTER: Final = (Reason.CLUSTER_NOT_FOUND, Reason.NAMESPACE_NOT_ALLOWED)


def allow_late_cluster(problem: Problem, member: Topic | User) -> Problem:
    """Return the problem of an object that no Cluster accepts, as a wait if a GitOps tool has just created the object."""
    if problem.reason not in _WITHOUT_CLUSTER or not problem.effect.is_stalled:
        return problem
    conditions = member.status.get("conditions") or ()
    is_waiting = any(
        condition.get("type") == "Reconciling" and condition.get("reason") == problem.reason
        for condition in conditions
    )
    if conditions and not is_waiting:
        return problem  # The object has lost its Cluster, or has already waited for too long.
    if not is_tracked(member.meta):
        return problem  # No GitOps tool manages the object.
    stalls_at_ms = parse_time_ms(member.meta.creation_timestamp) + CLUSTER_WAIT_MS
    return replace(problem, effect=Effect.WAITING, stalls_at_ms=stalls_at_ms)
