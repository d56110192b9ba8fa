"""Lists the safeguards that a Cluster has given up, for `status.risks` (see `strandline_cluster.reports.risks`). Pure.

This module finds those that follow from the spec and the topics on every platform. The platform reports the others, such
as open listeners, because only the platform knows how the brokers run.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from enum import Enum

from strandline_cluster.model import Cluster
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.reports.risks import Risk, RiskReason
from strandline_cluster.reports.wording import plural
from strandline_operator.controller.world import TopicSets


class TopicRisk(Enum):
    """What a topic can give up. The value has the reason, and the message with a field for the number of topics."""

    ONE_REPLICA = RiskReason.ONE_COPY, "one replica in {topics}, so the loss of one volume loses records"
    ONE_IN_SYNC = RiskReason.ONE_COPY, "min.insync.replicas is 1 in {topics}, so acks=all can mean one volume"
    NOT_UPLOADED = (
        RiskReason.NO_BUCKET,
        "remote.storage.enable is false in {topics}, so a restore lacks those records",
    )
    UNCLEAN_ELECTIONS = (
        RiskReason.WEAKER_SETTING,
        "unclean.leader.election.enable is true in {topics}, so an election can lose acknowledged records",
    )


def topic_risks(sets: TopicSets) -> frozenset[TopicRisk]:
    """Return what a topic has given up. Internal topics follow the Cluster's size, and are left out."""
    if sets.topic_name in INTERNAL_TOPICS:
        return frozenset()
    risks = set()
    for slice_ in sets.slices:
        if any(len(state.replicas) == 1 for state, _ in slice_.groups):
            risks.add(TopicRisk.ONE_REPLICA)
        elif slice_.min_insync_replicas == 1:
            risks.add(TopicRisk.ONE_IN_SYNC)
    if not sets.head.tierable:
        risks.add(TopicRisk.NOT_UPLOADED)
    if sets.head.unclean_leader_election:
        risks.add(TopicRisk.UNCLEAN_ELECTIONS)
    return frozenset(risks)


def cluster_risks(
    cluster: Cluster, of_topics: Iterable[frozenset[TopicRisk]], of_platform: Iterable[Risk]
) -> list[Risk]:
    """Return all risks of a Cluster, ordered by their reasons. `of_topics` has each topic's `topic_risks`."""
    topic_counts = Counter(risk for risks in of_topics for risk in risks)
    risks = [*of_platform, *_storage_risks(cluster)]
    if cluster.replicas == 1:
        del topic_counts[TopicRisk.ONE_REPLICA]  # The entry for the single broker covers them.
    if not cluster.spec.get("tiering"):
        del topic_counts[TopicRisk.NOT_UPLOADED]
    for topic_risk in TopicRisk:
        if topic_counts[topic_risk]:
            reason, template = topic_risk.value
            risks.append(Risk(reason, template.format(topics=plural(topic_counts[topic_risk], "topic"))))
    risks += (Risk(RiskReason.WEAKER_SETTING, message) for message in _weaker_settings(cluster))
    return sorted(risks, key=lambda risk: list(RiskReason).index(risk.reason))


def _storage_risks(cluster: Cluster) -> Iterator[Risk]:
    if not cluster.spec.get("tiering"):
        yield Risk(RiskReason.NO_BUCKET, "there is no bucket, so the brokers' volumes have the only copies")
    if cluster.replicas == 1:
        yield Risk(RiskReason.ONE_COPY, "there is one broker, so the loss of its volume loses records")
    elif cluster.config.get("min.insync.replicas") == "1":
        yield Risk(
            RiskReason.ONE_COPY, "spec.config sets min.insync.replicas to 1, so acks=all can mean one volume"
        )


def _weaker_settings(cluster: Cluster) -> Iterator[str]:
    authorization = cluster.authorization
    if authorization is not None and authorization.allow_if_no_rule:
        yield "allowEveryoneIfNoAclFound is true, so every client may use the resources that have no ACL"
    if authorization is not None and "User:ANONYMOUS" in authorization.super_users:
        yield "ANONYMOUS is a super user, so clients without credentials may do everything"
    if cluster.flush_replicated:
        yield "flush is Replicated, so a power failure of all replicas loses acknowledged records"
    if not cluster.retention_grace_period_ms:
        yield "retentionGracePeriod is 0, so a mistyped retention deletes records at once"
    bootstrap = cluster.spec.get("bootstrap") or {}
    if not cluster.spec.get("tiering"):
        return
    if bootstrap.get("fromBucket") == "Never":
        yield "bootstrap.fromBucket is Never, so after a disaster this manifest starts an empty cluster"
    if bootstrap.get("recoveryTarget") == "Newest":
        yield "bootstrap.recoveryTarget is Newest, so a restore can split transactions"
