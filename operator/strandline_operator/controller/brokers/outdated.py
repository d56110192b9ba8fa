"""Reports running brokers from before the previous release, beside which the controller does as little as possible.

The controller has no gates for such an *outdated* broker, which could misread its writes. While one is alive, the
controller makes only the writes that either remedy needs: elections for a rolling update to the previous release, and a
suspension that stops all brokers. The Leases decide, because an image's tag need not be a version.
"""

from strandline_cluster.formats import MIN_RELEASE
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.wording import name_brokers
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.world import World


def outdated_brokers(world: World) -> list[int]:
    """Return the ids of the outdated brokers that are alive. A stopped one must be upgraded before it runs again."""
    return sorted(
        broker_id
        for broker_id, lease in world.leases.items()
        if lease.is_outdated and broker_id in world.alive
    )


def outdated_problems(world: World) -> list[Problem]:
    """Return the problem, but not before a renewal shows that the Lease is not left from a crash or a backup."""
    broker_ids = outdated_brokers(world)
    if not broker_ids or not world.has_current_reports:
        return []
    message = (
        f"{name_brokers(broker_ids)}: the version is older than {MIN_RELEASE}, so the operator elects leaders but does "
        f"not apply Topics or move partitions. Upgrade the brokers to {MIN_RELEASE} first, or suspend the Cluster, set "
        "spec.image to the operator's image, and wake the Cluster"
    )
    return [Problem(Reason.BROKERS_TOO_OLD, message)]
