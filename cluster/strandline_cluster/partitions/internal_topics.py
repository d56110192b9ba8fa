"""The internal topics, and the mapping of groups, transactional ids and share partitions to their partitions. Pure.

As in Kafka, coordinators store their state in three compacted topics. A hash of the group id or the transactional id
selects a partition (`partition_for`), and the leader of that partition is the coordinator.

Internal topics are PartitionSets without a Topic object. The controller creates `__consumer_offsets` with the Cluster, and
`__transaction_state` and `__share_group_state` on first use. The mapping depends on the partition count, so that count is
fixed at creation. The replication factor grows as the cluster gains brokers.

Clients never compute the mapping, but all brokers must agree on it, and tools that read the topics expect Kafka's.

Source: Apache Kafka 4.2, `org.apache.kafka.common.internals.Topic`, `GroupCoordinatorConfig`, `TransactionLogConfig`,
`GroupCoordinatorService.partitionFor`, `SharePartitionKey.asCoordinatorKey`, `Utils.abs`; Java's `String.hashCode`.
"""

import base64
import functools
from collections.abc import Mapping
from dataclasses import dataclass
from uuid import UUID

from strandline_cluster.model.partition_set import MIN_ISR
from strandline_cluster.partitions.transitions import default_min_isr
from strandline_cluster.settings.cluster_settings import (
    OFFSETS_PARTITIONS,
    OFFSETS_REPLICATION_FACTOR,
    OFFSETS_SEGMENT_BYTES,
    SHARE_STATE_MIN_ISR,
    SHARE_STATE_PARTITIONS,
    SHARE_STATE_REPLICATION_FACTOR,
    SHARE_STATE_SEGMENT_BYTES,
    TRANSACTIONS_MIN_ISR,
    TRANSACTIONS_PARTITIONS,
    TRANSACTIONS_REPLICATION_FACTOR,
    TRANSACTIONS_SEGMENT_BYTES,
    setting,
    setting_or_default,
)
from strandline_cluster.settings.topic_config import TOPIC_CONFIGS

# Java's smallest int, whose absolute value is itself.
_INT_MIN = -(1 << 31)
CONSUMER_OFFSETS = "__consumer_offsets"
TRANSACTION_STATE = "__transaction_state"
SHARE_GROUP_STATE = "__share_group_state"
INTERNAL_TOPICS = frozenset((CONSUMER_OFFSETS, TRANSACTION_STATE, SHARE_GROUP_STATE))
SNAPSHOT_TOPICS = frozenset((CONSUMER_OFFSETS, SHARE_GROUP_STATE))
"""The internal topics that hold the offsets of groups. Brokers save snapshots of those offsets in the bucket."""
_FACTOR_SETTINGS = {
    CONSUMER_OFFSETS: OFFSETS_REPLICATION_FACTOR,
    TRANSACTION_STATE: TRANSACTIONS_REPLICATION_FACTOR,
    SHARE_GROUP_STATE: SHARE_STATE_REPLICATION_FACTOR,
}


@dataclass(frozen=True, slots=True)
class InternalTopic:
    """The layout and config of an internal topic."""

    name: str
    partitions: int
    replication_factor: int
    config: dict[str, str]

    @property
    def required_brokers(self) -> int:
        """The fewest replicas with which the topic may start."""
        return min(int(self.config.get(MIN_ISR, "1")), self.replication_factor)


def configured_factor(cluster_config: Mapping[str, str], name: str) -> int:
    """Return the replication factor of an internal topic, before it is capped at the number of brokers."""
    return setting_or_default(cluster_config, _FACTOR_SETTINGS[name])


def consumer_offsets(cluster_config: Mapping[str, str], *, brokers: int) -> InternalTopic:
    """Return the layout of `__consumer_offsets` for a cluster of `brokers` brokers. Raises InvalidTopicConfig.

    The replication factor is capped at the number of brokers. Unless the Cluster sets `min.insync.replicas`, it is 2 with
    three or more replicas and 1 otherwise.
    """
    factor = min(setting(cluster_config, OFFSETS_REPLICATION_FACTOR), max(brokers, 1))
    config = _compacted(cluster_config, factor, OFFSETS_SEGMENT_BYTES)
    return InternalTopic(CONSUMER_OFFSETS, setting(cluster_config, OFFSETS_PARTITIONS), factor, config)


def transaction_state(cluster_config: Mapping[str, str], *, brokers: int) -> InternalTopic:
    """Return the layout of `__transaction_state`, by the rules of `consumer_offsets`. Raises InvalidTopicConfig.

    The topic has its own minimum ISR setting. It never allows unclean elections, regardless of the Cluster's default,
    because an outcome that is already visible in some partitions must not be lost.
    """
    factor = min(setting(cluster_config, TRANSACTIONS_REPLICATION_FACTOR), max(brokers, 1))
    config = _compacted_with_clean_elections(
        cluster_config, factor, TRANSACTIONS_SEGMENT_BYTES, TRANSACTIONS_MIN_ISR
    )
    return InternalTopic(TRANSACTION_STATE, setting(cluster_config, TRANSACTIONS_PARTITIONS), factor, config)


def share_group_state(cluster_config: Mapping[str, str], *, brokers: int) -> InternalTopic:
    """Return the layout of `__share_group_state`, by the rules of `transaction_state`. Raises InvalidTopicConfig."""
    factor = min(setting(cluster_config, SHARE_STATE_REPLICATION_FACTOR), max(brokers, 1))
    config = _compacted_with_clean_elections(
        cluster_config, factor, SHARE_STATE_SEGMENT_BYTES, SHARE_STATE_MIN_ISR
    )
    return InternalTopic(SHARE_GROUP_STATE, setting(cluster_config, SHARE_STATE_PARTITIONS), factor, config)


def _compacted_with_clean_elections(
    cluster_config: Mapping[str, str], factor: int, segment_bytes_key: str, min_isr_key: str
) -> dict[str, str]:
    """Return the config of `_compacted`, with its own minimum ISR setting and without unclean elections."""
    config = _compacted(cluster_config, factor, segment_bytes_key)
    if min_isr_key in cluster_config:
        config[MIN_ISR] = str(setting(cluster_config, min_isr_key))
    config["unclean.leader.election.enable"] = "false"
    return config


def _compacted(cluster_config: Mapping[str, str], factor: int, segment_bytes_key: str) -> dict[str, str]:
    """Return the config of a compacted internal topic with `factor` replicas."""
    config = {
        "cleanup.policy": "compact",
        "compression.type": "producer",
        "segment.bytes": str(setting(cluster_config, segment_bytes_key)),
    }
    if MIN_ISR in cluster_config:
        config[MIN_ISR] = TOPIC_CONFIGS[MIN_ISR].normalise(cluster_config[MIN_ISR])
    elif default_min_isr(factor) > 1:
        config[MIN_ISR] = str(default_min_isr(factor))
    return config


@functools.lru_cache(maxsize=4096)
def partition_for(key: str, partition_count: int) -> int:
    """Return the partition of an internal topic that stores the state of a group id or a transactional id."""
    hashed = java_hash(key)
    # Kafka's `Utils.abs` maps the smallest int to 0, because Java cannot represent its absolute value.
    return (0 if hashed == _INT_MIN else abs(hashed)) % partition_count


@functools.lru_cache(maxsize=4096)
def share_partition_for(group_id: str, topic_id: UUID, partition: int, partition_count: int) -> int:
    """Return the partition of `__share_group_state` that stores a share partition."""
    encoded_id = base64.urlsafe_b64encode(topic_id.bytes).rstrip(b"=").decode()
    # `__wrapped__` bypasses the cache of `partition_for`, because this function has its own.
    return partition_for.__wrapped__(f"{group_id}:{encoded_id}:{partition}", partition_count)


def java_hash(text: str) -> int:
    """Return Java's `String.hashCode`, a signed 32-bit hash of the UTF-16 code units."""
    result = 0
    data = text.encode("utf-16-be", "surrogatepass")
    for index in range(0, len(data), 2):
        code_unit = data[index] << 8 | data[index + 1]
        result = (31 * result + code_unit) & 0xFFFFFFFF
    is_negative = result >= 1 << 31
    return result - (1 << 32) if is_negative else result
