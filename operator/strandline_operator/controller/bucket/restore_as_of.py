"""Reports the two problems of a restore to an earlier time, `spec.bootstrap.asOf`. It does no I/O.

`asOf` applies only when a new Cluster is restored from the bucket. A user who sets it on a running Cluster may believe
that the data was rolled back, so the Cluster reports that nothing has changed.

Such a restore can bring back records that a short retention had deleted. If the Topic still declares that retention,
applying it would delete the records again. The retention is therefore not applied, and the Topic reports that. See
docs/design/backup.md#restoring-an-earlier-time.
"""

from collections.abc import Mapping

from strandline_cluster.bucket.restore_status import BootstrapSpec
from strandline_cluster.model import Topic
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.settings.config_losses import held_retention
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.world import TopicSets, World


def unapplied_problems(world: World) -> list[Problem]:
    """Return a problem if the Cluster names a time to which it was not restored."""
    cluster, state = world.cluster, world.state
    if cluster is None or state is None or state.restoring:
        return []
    as_of = BootstrapSpec.of(cluster.spec).as_of
    if as_of in ("", state.restored_as_of):
        return []
    message = (
        "spec.bootstrap.asOf changed nothing, because it applies only when a new Cluster is restored. Remove it "
        f"here. To return this cluster to {as_of}, apply a Cluster in another namespace with that asOf, fromBucket "
        f"Required and clusterId {state.cluster_id}. For one topic, use `strandline tier restore --as-of --topic`"
    )
    return [Problem(Reason.AS_OF_NOT_APPLIED, message)]


def retention_problem(
    world: World, topic: Topic, sets: TopicSets, config: Mapping[str, str]
) -> Problem | None:
    """Return a problem if `config` would delete records that a restore to an earlier time has brought back."""
    message = held_retention(world.state, world.cluster, topic, sets.head, config)
    return Problem(Reason.RETENTION_HELD, message) if message else None
