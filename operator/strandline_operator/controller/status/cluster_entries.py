"""Computes the Cluster's `status.problems`, from which its conditions are partly derived (see `health`). Pure."""

from uuid import UUID

from strandline_operator.controller.status import health
from strandline_operator.controller.world import World


def cluster_entries(world: World) -> list[health.Entry]:
    """Return the entries. Until the brokers have been polled, these are the entries that the status already has."""
    if not world.health.is_known:
        return list(world.cluster.status.get("problems", ())) if world.cluster is not None else []

    def name_of(topic_id: UUID) -> str | None:
        sets = world.inventory.by_id.get(topic_id)
        return sets.topic_name if sets is not None and not sets.deleting else None

    return health.problem_entries(
        world.health.problems, world.health.silent.intersection(world.live_by_id), name_of
    )
