"""Reports a spec that leaves open who may connect, which the operator does not apply (see `kubernetes.access`)."""

from collections.abc import Iterator

from strandline_cluster.reports.reasons import Effect, Reason
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.kubernetes.access import (
    must_state_authorization,
    open_listener_names,
    unstated_listener_names,
)
from strandline_operator.kubernetes.blueprint import Blueprint


def unstated_access(blueprint: Blueprint, *, serving: bool) -> Iterator[Problem]:
    """Yield the problem that keeps the spec from being applied, if any. `serving` says whether brokers exist."""
    cluster = blueprint.cluster
    unstated_names = ", ".join(unstated_listener_names(cluster))
    if unstated_names:
        finding = (
            f"listener {unstated_names} has no authentication; set its type to scram-sha-512, tls or oauth, or "
            "write `authentication: {type: none}` to admit every client"
        )
    elif must_state_authorization(cluster):
        finding = (
            f"listener {', '.join(open_listener_names(cluster))} requires no credentials but another one does, so "
            "set spec.authorization. `{type: simple}` enforces ACLs for all clients, and `superUsers: [ANONYMOUS]` "
            "exempts those without credentials"
        )
    else:
        return
    consequence = "The brokers keep their current spec" if serving else "No broker starts"
    effect = Effect.NEEDS_ACTION if serving else Effect.BLOCKED
    yield Problem(Reason.ACCESS_NOT_STATED, f"{finding}. {consequence} until then", effect)
