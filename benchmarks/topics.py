"""Creates and deletes replicated topics on a cluster of three brokers."""

from __future__ import annotations

from collections.abc import Mapping

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from benchmarks.cluster_view import await_full, topic_of
from benchmarks.clusters import BROKERS, Cluster
from benchmarks.load import LoadError

_TIMEOUT_S = 60.0


def create(cluster: Cluster, topic: str, partitions: int, config: Mapping[str, str] | None = None) -> None:
    """Create a topic with three replicas and `min.insync.replicas=2`, and wait for full ISRs. Raises LoadError."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    wanted = NewTopic(topic, partitions, BROKERS, config={"min.insync.replicas": "2", **(config or {})})
    try:
        admin.create_topics([wanted], operation_timeout=_TIMEOUT_S)[topic].result(_TIMEOUT_S)
    except KafkaException as error:
        raise LoadError(f"{cluster.label} did not create the topic {topic}: {error}") from error
    await_full(cluster)


def create_with_one_leader(cluster: Cluster, topic: str, count: int) -> tuple[int, list[int]]:
    """Create a topic, and return a broker and `count` partitions that it leads.

    A load on these partitions alone separates the leader's cost from the followers' cost.
    """
    create(cluster, topic, BROKERS * count)
    led: dict[int, list[int]] = {}
    for partition in topic_of(cluster, topic):
        led.setdefault(partition.leader, []).append(partition.number)
    leader, partitions = max(led.items(), key=lambda item: len(item[1]))
    return leader, partitions[:count]


def delete(cluster: Cluster, topic: str) -> None:
    """Delete a topic. Raises LoadError."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    try:
        admin.delete_topics([topic], operation_timeout=_TIMEOUT_S)[topic].result(_TIMEOUT_S)
    except KafkaException as error:
        raise LoadError(f"{cluster.label} did not delete the topic {topic}: {error}") from error
