"""Describes what a change of a topic's settings gives up, and whether a restore forbids it. Pure.

A change is a *loss* if it deletes records earlier or lowers durability, for example a shorter `retention.ms`.

A user may restore a cluster to an earlier time to undo such a change. The manifests may still have the wrong setting, and
applying them would delete the restored records again. `held_retention` therefore keeps the restored settings until the user
accepts the change with an annotation. See docs/design/backup.md#restoring-an-earlier-time.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from strandline_cluster.bucket.restore_status import ANNOTATION_ACCEPT_RETENTION, canonical_time
from strandline_cluster.lifecycle.suspension import RETENTION_PAUSE_MS, suspension_of
from strandline_cluster.model import Cluster, ClusterState, ObjectMeta, PartitionSet, Topic, derive_topic_id
from strandline_cluster.settings import topic_config

RETENTION_SETTINGS: Final = ("cleanup.policy", "retention.ms", "retention.bytes")


def config_losses(old: Mapping[str, str], new: Mapping[str, str]) -> Iterator[str]:
    """Yield a sentence for each change of a topic's configuration that deletes records or lowers durability.

    Values are in canonical spelling. An unset key has Kafka's default.
    """
    before, after = topic_config.effective(old), topic_config.effective(new)

    def change(name: str, effect: str) -> str:
        return f"{name} changes from {before[name] or 'empty'} to {after[name]}, so {effect}"

    for name, effect in _retention_losses(before, after):
        yield change(name, effect)
    if int(after["min.insync.replicas"]) < int(before["min.insync.replicas"]):
        yield change("min.insync.replicas", "acks=all requires fewer copies")
    unclean = "unclean.leader.election.enable"
    if (before[unclean], after[unclean]) == ("false", "true"):
        yield change(unclean, "an election may lose acknowledged records")


def shortened_settings(old: Mapping[str, str], new: Mapping[str, str]) -> set[str]:
    """Return the names of the settings whose change deletes records earlier. Arguments are as for `config_losses`."""
    return {name for name, _ in _retention_losses(topic_config.effective(old), topic_config.effective(new))}


def _retention_losses(before: Mapping[str, str], after: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield the name and the effect of each setting that deletes records earlier. Both configs have every key."""
    policies = set(after["cleanup.policy"].split(","))
    added = policies.difference(before["cleanup.policy"].split(","))
    if "delete" in added:
        yield "cleanup.policy", "records beyond retention.ms or retention.bytes are deleted"
    if "compact" in added:
        yield "cleanup.policy", "only the latest record of each key is kept"
    if "delete" not in policies:
        return  # the limits do not apply
    for name in ("retention.ms", "retention.bytes"):
        # A negative value means unlimited.
        old_limit, new_limit = int(before[name]), int(after[name])
        if new_limit >= 0 and (old_limit < 0 or new_limit < old_limit):
            yield name, "records beyond the new limit are deleted"


def held_retention(
    state: ClusterState | None,
    cluster: Cluster | None,
    topic: Topic,
    stored: PartitionSet,
    config: Mapping[str, str],
) -> str | None:
    """Return a message if `config` would delete records that a restore to an earlier time has brought back.

    The caller must then keep the settings of the slice `stored` and show the message. None means that `config` may be
    applied: the cluster was not restored to an earlier time, the topic is newer than the restore, a user has accepted
    the change, or the change deletes nothing.
    """
    as_of = state.restored_as_of if state is not None else ""
    if not as_of or cluster is None:
        return None
    # A topic whose id derives from its Topic was created after the restore.
    if stored.topic_id == derive_topic_id(topic.uid, topic.topic_name):
        return None
    if _accepts_retention(topic.meta, as_of) or _accepts_retention(cluster.meta, as_of):
        return None
    losses = "; ".join(
        config_losses(_only_retention_settings(stored.config), _only_retention_settings(config))
    )
    if not losses:
        return None
    return (
        f"the topic keeps its settings, because the cluster was restored as of {as_of} and this change may repeat the "
        f"mistake: {losses}. Correct the setting, or annotate this Topic or the Cluster with "
        f"{ANNOTATION_ACCEPT_RETENTION}={as_of}"
    )


def is_retention_paused(state: ClusterState | None, cluster: Cluster | None, now_ms: int) -> bool:
    """Return whether brokers must not yet delete records by retention, after a restore to an earlier time.

    The restore may have brought back the wrong settings too. Retention therefore pauses for `RETENTION_PAUSE_MS`, or
    until a user accepts the settings on the Cluster. Time during which the cluster is suspended does not count toward
    the pause.
    """
    if state is None or not state.restored_as_of:
        return False
    if cluster is not None and _accepts_retention(cluster.meta, state.restored_as_of):
        return False
    suspended_ms = suspension_of(state).retention_delay_ms(now_ms)
    return now_ms - suspended_ms < state.restored_at_ms + RETENTION_PAUSE_MS


def _accepts_retention(meta: ObjectMeta, as_of: str) -> bool:
    """Return whether a user has annotated this object to accept its retention after the restore to the time `as_of`."""
    return canonical_time(meta.annotations.get(ANNOTATION_ACCEPT_RETENTION, "")) == as_of


def _only_retention_settings(config: Mapping[str, str]) -> dict[str, str]:
    return {name: config[name] for name in RETENTION_SETTINGS if name in config}
