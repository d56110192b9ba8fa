"""Creates, changes and deletes topics. They have three replicas, unless the cluster is a single broker."""

from collections.abc import Mapping

from confluent_kafka import OFFSET_END, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType
from confluent_kafka.cimpl import NewTopic
from tests.real.clients.cluster_view import await_full, topic_of
from tests.real.clients.load import LoadError
from tests.real.clusters import BROKERS, Cluster

_TIMEOUT_S = 60.0


def create(cluster: Cluster, topic: str, partitions: int, config: Mapping[str, str] | None = None) -> None:
    """Create a topic with `min.insync.replicas=2` if it is replicated, and wait for full ISRs. Raises LoadError."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    replicas = min(BROKERS, cluster.size)
    wanted = NewTopic(
        topic, partitions, replicas, config={"min.insync.replicas": str(min(2, replicas)), **(config or {})}
    )
    try:
        admin.create_topics([wanted], operation_timeout=_TIMEOUT_S)[topic].result(_TIMEOUT_S)
    except KafkaException as error:
        raise LoadError(f"{cluster.label} did not create the topic {topic}: {error}") from error
    if replicas > 1:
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


def set_config(cluster: Cluster, topic: str, name: str, value: str) -> None:
    """Change one setting of a topic. Raises LoadError."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource(ResourceType.TOPIC, topic, incremental_configs=[entry])
    try:
        admin.incremental_alter_configs([resource])[resource].result(_TIMEOUT_S)
    except KafkaException as error:
        raise LoadError(f"{cluster.label} did not set {name} of the topic {topic}: {error}") from error


def delete_records(cluster: Cluster, topic: str, partitions: int) -> None:
    """Delete all records of a topic. Raises KafkaException."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    ends = [TopicPartition(topic, number, OFFSET_END) for number in range(partitions)]
    for future in admin.delete_records(ends, operation_timeout=_TIMEOUT_S).values():
        future.result(_TIMEOUT_S)


def delete(cluster: Cluster, topic: str) -> None:
    """Delete a topic. Raises LoadError."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    try:
        admin.delete_topics([topic], operation_timeout=_TIMEOUT_S)[topic].result(_TIMEOUT_S)
    except KafkaException as error:
        raise LoadError(f"{cluster.label} did not delete the topic {topic}: {error}") from error
