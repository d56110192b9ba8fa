"""The topics that a cluster makes for itself, and which of their partitions a group or a transactional id belongs to. Pure.

They are PartitionSets that belong to no Topic object. The controller makes `__consumer_offsets` with the Cluster, and
`__transaction_state` when a producer needs it for the first time. Groups and transactional ids are found by the number of
partitions, which is therefore fixed at that moment. Such a topic gets more replicas when the cluster gets more brokers.

Clients never compute these partitions, but all brokers must agree on them, and tools that read the topics expect Kafka's
choice.

Source: Apache Kafka 4.2, `org.apache.kafka.common.internals.Topic`, `GroupCoordinatorConfig`, `TransactionLogConfig`,
`GroupCoordinatorService.partitionFor`, `Utils.abs`; Java's `String.hashCode`.
"""

from __future__ import annotations

import functools
from collections.abc import Mapping
from dataclasses import dataclass

from strandline_broker.cluster.cluster_settings import (
    OFFSETS_PARTITIONS,
    OFFSETS_REPLICATION_FACTOR,
    OFFSETS_SEGMENT_BYTES,
    TRANSACTIONS_MIN_ISR,
    TRANSACTIONS_PARTITIONS,
    TRANSACTIONS_REPLICATION_FACTOR,
    TRANSACTIONS_SEGMENT_BYTES,
    setting,
)
from strandline_broker.cluster.topic_config import TOPIC_CONFIGS

# Java's smallest int, whose absolute value is itself.
_INT_MIN = -(1 << 31)
CONSUMER_OFFSETS = "__consumer_offsets"
TRANSACTION_STATE = "__transaction_state"
SHARE_GROUP_STATE = "__share_group_state"
INTERNAL_TOPICS = frozenset((CONSUMER_OFFSETS, TRANSACTION_STATE, SHARE_GROUP_STATE))
_MIN_ISR = "min.insync.replicas"
# With so many replicas, a committed offset must be on two of them, unless the Cluster says otherwise.
_MIN_FACTOR_FOR_TWO_IN_SYNC = 3


@dataclass(frozen=True, slots=True)
class InternalTopic:
    """How an internal topic is made."""

    name: str
    partitions: int
    replication_factor: int
    config: dict[str, str]


def consumer_offsets(cluster_config: Mapping[str, str], *, brokers: int) -> InternalTopic:
    """Return how `__consumer_offsets` is made on `brokers` brokers. Raises InvalidTopicConfig.

    A cluster smaller than the replication factor gets as many replicas as it has brokers. `min.insync.replicas` is what
    the Cluster says; else 2 from three replicas on, and 1 below.
    """
    factor = min(setting(cluster_config, OFFSETS_REPLICATION_FACTOR), max(brokers, 1))
    config = _compacted(cluster_config, factor, OFFSETS_SEGMENT_BYTES)
    return InternalTopic(CONSUMER_OFFSETS, setting(cluster_config, OFFSETS_PARTITIONS), factor, config)


def transaction_state(cluster_config: Mapping[str, str], *, brokers: int) -> InternalTopic:
    """Return how `__transaction_state` is made, by the rules of `consumer_offsets`. Raises InvalidTopicConfig.

    It has a minimum of its own, and never an unclean election, whatever the Cluster's default is: the outcome of a
    transaction that some partitions show already must not be forgotten.
    """
    factor = min(setting(cluster_config, TRANSACTIONS_REPLICATION_FACTOR), max(brokers, 1))
    config = _compacted(cluster_config, factor, TRANSACTIONS_SEGMENT_BYTES)
    if TRANSACTIONS_MIN_ISR in cluster_config:
        config[_MIN_ISR] = str(setting(cluster_config, TRANSACTIONS_MIN_ISR))
    config["unclean.leader.election.enable"] = "false"
    return InternalTopic(TRANSACTION_STATE, setting(cluster_config, TRANSACTIONS_PARTITIONS), factor, config)


def _compacted(cluster_config: Mapping[str, str], factor: int, segment_bytes: str) -> dict[str, str]:
    config = {
        "cleanup.policy": "compact",
        "compression.type": "producer",
        "segment.bytes": str(setting(cluster_config, segment_bytes)),
    }
    if _MIN_ISR in cluster_config:
        config[_MIN_ISR] = TOPIC_CONFIGS[_MIN_ISR].normalise(cluster_config[_MIN_ISR])
    elif factor >= _MIN_FACTOR_FOR_TWO_IN_SYNC:
        config[_MIN_ISR] = "2"
    return config


@functools.lru_cache(maxsize=4096)
def partition_for(key: str, partition_count: int) -> int:
    """Return the partition of `key` among `partition_count`."""
    hashed = java_hash(key)
    return (0 if hashed == _INT_MIN else abs(hashed)) % partition_count


def java_hash(text: str) -> int:
    """Return `String.hashCode`: over UTF-16 code units, as a signed 32-bit integer."""
    result = 0
    data = text.encode("utf-16-be", "surrogatepass")
    for index in range(0, len(data), 2):
        result = (31 * result + (data[index] << 8 | data[index + 1])) & 0xFFFFFFFF
    return result - (1 << 32) if result >> 31 else result
