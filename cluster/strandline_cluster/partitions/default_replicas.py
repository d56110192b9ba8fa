"""Chooses the replication factor of a new topic whose creator does not specify one. Does no I/O.

Brokers and the operator apply the same rule, so a Topic manifest and a Kafka client get the same result. The number is the
broker setting `default_replication_factor`, or 3 if it is unset, and at most the Cluster's number of brokers.

The operator does not read the brokers' configuration. It finds the setting in `spec.brokerConfig` of the Cluster, or in the
brokers' Leases if they got it in another way, such as `strandline dev --config`.
"""

from collections.abc import Mapping
from typing import Final

from strandline_cluster.model import Cluster, DefaultFactor, PartitionState
from strandline_cluster.model.partition_set import MIN_ISR
from strandline_cluster.partitions import internal_topics
from strandline_cluster.settings.topic_config import InvalidTopicConfig, Unit, parse_value, parse_whole_number

BUILT_IN_FACTOR: Final = 3
MAX_FACTOR: Final = 32_767
"""Kafka's protocol carries a replication factor as a signed 16-bit integer."""
_SETTING: Final = "default_replication_factor"


def default_factor(cluster: Cluster | None, broker_setting: int | None) -> DefaultFactor:
    """Return the cluster's default replication factor, before it is capped at the number of brokers.

    `broker_setting` is the `default_replication_factor` that the brokers currently run with, or None if it is unset. The
    value in the Cluster's spec takes precedence, so a change applies at once and not only after the rolling restart.
    """
    declared = _declared_factor(cluster) if cluster is not None else None
    configured = declared if declared is not None else broker_setting
    if configured:
        return DefaultFactor(configured, is_built_in=False)
    return DefaultFactor(BUILT_IN_FACTOR, is_built_in=True)


def _declared_factor(cluster: Cluster) -> int | None:
    """Return the default replication factor in `spec.brokerConfig`, or None if there is no valid one.

    Brokers accept several spellings, such as `default.replication.factor`, and ignore an invalid value. This function
    does the same, so that the operator and the brokers agree.
    """
    declared = None
    for spelling, value in (cluster.spec.get("brokerConfig") or {}).items():
        name = spelling.strip().removeprefix("STRANDLINE_").lower().replace(".", "_").replace("-", "_")
        if name != _SETTING:
            continue
        try:
            factor = parse_whole_number(str(value).strip(), Unit.of(name))
        except ValueError:
            continue
        if 1 <= factor <= MAX_FACTOR:
            declared = factor
    return declared


def expected_factor(cluster: Cluster | None, topic_name: str, default: DefaultFactor | None) -> int:
    """Return the number of replicas that a topic should reach, or 0 if it has no such target.

    `default` is the default replication factor that the topic follows. Internal topics have a target too. A scale-down
    or a drain is deliberate, so it lowers the result.
    """
    if cluster is None:
        return 0
    if topic_name in internal_topics.INTERNAL_TOPICS:
        target = internal_topics.configured_factor(cluster.config, topic_name)
    elif default is not None:
        target = default.replicas
    else:
        return 0
    return min(target, remaining_brokers(cluster))


def remaining_brokers(cluster: Cluster) -> int:
    """Return the number of brokers that keep replicas once the Cluster's scale-down and drains are complete."""
    return cluster.replicas - sum(broker_id < cluster.replicas for broker_id in cluster.drained)


def full_isr_size(state: PartitionState, expected: int) -> int:
    """Return the size of the ISR below which a partition is under-replicated. `expected` is from `expected_factor`.

    As in Kafka, a replica that a move is adding does not count. A number that a Kafka client chose replaces the target.
    """
    assigned = len(state.replicas) - len(state.adding)
    return assigned if state.overrides_factor else max(assigned, expected)


def min_insync_replicas(config: Mapping[str, str], default: int = 1) -> int:
    """Return `min.insync.replicas` of a topic config, or `default` if it is unset or invalid."""
    try:
        minimum = parse_value(MIN_ISR, config.get(MIN_ISR, str(default)))
    except InvalidTopicConfig:
        return default
    assert isinstance(minimum, int)
    return minimum
