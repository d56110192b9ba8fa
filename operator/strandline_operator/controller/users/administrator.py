"""The administrator that the operator generates for a Cluster, so that a closed Cluster is usable without a User. Pure.

The administrator exists while it is a super user, as it is if `spec.authorization` is unset. It has no User object. The
users controller adds it to the declared Users, so its password is generated, stored, replaced and revoked like theirs.
Its client settings are in the Secret `<cluster>-admin`, and the Cluster's status reports its problems.
"""

from dataclasses import replace

from strandline_cluster.model import Cluster, User
from strandline_cluster.model.cluster import ADMIN_PRINCIPAL, ADMIN_USERNAME
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_operator.controller.status.conditions import Problem


def generated_administrator(cluster: Cluster) -> User | None:
    """Return the Cluster's administrator, or None if it has none."""
    authorization = cluster.enforced_authorization
    if authorization is None or ADMIN_PRINCIPAL not in authorization.super_users:
        return None
    return User(
        # The generation is constant, because an edit of the Cluster is no edit of this user.
        meta=replace(cluster.meta, name=f"{cluster.name}-admin", generation=1),
        cluster=cluster.name,
        cluster_namespace=cluster.meta.namespace,
        username=ADMIN_USERNAME,
        authentication="scram-sha-512",
        acls=(),
        quotas={},
        status={},
        is_generated=True,
    )


def cluster_problem(administrator: User, problem: Problem | None) -> Problem | None:
    """Return what the Cluster's status says about a problem of its administrator, or None if the user need not act.

    A Cluster whose listeners all use certificates or tokens needs no password, so a missing listener is no problem.
    """
    if problem is None or not problem.effect.is_stalled or problem.reason is Reason.NO_LISTENER:
        return None
    message = (
        f"Secret {administrator.name} has no working client settings for the administrator: {problem.message}"
    )
    if problem.reason is Reason.RESOURCE_CONFLICT:
        message = (
            f"Secret {administrator.name} belongs to another owner, so the generated administrator has no password; "
            "remove that Secret or its User, or name your own super users in spec.authorization"
        )
    return Problem(problem.reason, message, Effect.NEEDS_ACTION)
