"""Reports a `spec.bootstrap.asOf` that had no effect, and keeps manifests from repeating a mistake (design 7.9). Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from strandline_cluster.model import Topic, derive_topic_id
from strandline_cluster.reasons import Reason
from strandline_cluster.restore_status import ANNOTATION_ACCEPT_RETENTION, BootstrapSpec, canonical_time
from strandline_operator.controller.conditions import Problem
from strandline_operator.controller.losses import config_losses
from strandline_operator.controller.world import TopicSets, World

_RETENTION_SETTINGS: Final = ("cleanup.policy", "retention.ms", "retention.bytes")


def unapplied_problems(world: World) -> list[Problem]:
    """Return a problem if the Cluster names a time to which it was not restored."""
    cluster, state = world.cluster, world.state
    if cluster is None or state is None or state.restoring:
        return []
    as_of = BootstrapSpec.of(cluster.spec).as_of
    if as_of in ("", state.restored_as_of):
        return []
    message = (
        "spec.bootstrap.asOf changed nothing, because it applies only to a new Cluster that sets fromBucket. Remove it "
        f"here. To return this cluster to {as_of}, apply a Cluster in another namespace with that asOf, fromBucket "
        f"Required and clusterId {state.cluster_id}. For one topic, use `strandline tier restore --as-of --topic`"
    )
    return [Problem(Reason.AS_OF_NOT_APPLIED, message)]


def retention_problem(
    world: World, topic: Topic, sets: TopicSets, config: Mapping[str, str]
) -> Problem | None:
    """Return a problem if `config` would delete records that a restore to an earlier time has brought back."""
    as_of = world.state.restored_as_of if world.state is not None else ""
    # A topic whose id derives from its Topic was created after the restore.
    if not as_of or world.cluster is None or sets.topic_id == derive_topic_id(topic.uid, topic.topic_name):
        return None
    for meta in (topic.meta, world.cluster.meta):
        if canonical_time(meta.annotations.get(ANNOTATION_ACCEPT_RETENTION, "")) == as_of:
            return None
    losses = "; ".join(config_losses(_retention(sets.head.config), _retention(config)))
    if not losses:
        return None
    message = (
        f"the topic keeps its settings, because the cluster was restored as of {as_of} and this change may repeat the "
        f"mistake: {losses}. Correct the setting, or annotate this Topic or the Cluster with "
        f"{ANNOTATION_ACCEPT_RETENTION}={as_of}"
    )
    return Problem(Reason.RETENTION_HELD, message)


def _retention(config: Mapping[str, str]) -> dict[str, str]:
    return {name: config[name] for name in _RETENTION_SETTINGS if name in config}
