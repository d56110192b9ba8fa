"""Lists the topics that have no Topic object, because kubectl cannot show them. Pure.

A Topic that is deleted with `deletionPolicy: Retain` leaves such a topic. Clients can still use it, and it takes space.
"""

from collections.abc import Collection
from typing import Final

from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.wording import first_names, plural
from strandline_operator.controller.bucket import restore
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.users import tenants
from strandline_operator.controller.world import World

_MAX_NAMED: Final = 20


def is_retained(world: World, name: str) -> bool:
    """Return whether clients can use a topic of this name that no Topic object declares."""
    if name in INTERNAL_TOPICS or name in world.inventory.topics_named:
        return False
    return world.live_sets(name) is not None


def retained_problems(world: World, names: Collection[str]) -> list[Problem]:
    """Return the note that lists the retained topics, unless Topics may exist that have not been seen yet."""
    # Only Kubernetes reports an image. Elsewhere, `strandline get topics` lists these topics.
    if not names or not world.image or restore.is_restoring(world) or tenants.unlisted(world):
        return []
    message = (
        f"{plural(len(names), 'topic')} without a Topic: {first_names(sorted(names), _MAX_NAMED)}. Apply a Topic "
        "to manage such a topic again, or to delete it with deletionPolicy Delete"
    )
    return [Problem(Reason.TOPICS_RETAINED, message)]
