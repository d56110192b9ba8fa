"""What `Cluster.spec.config` may hold, what topics inherit from it, and how many partitions it allows. Pure.

Besides defaults for topic configurations: how `__consumer_offsets` and `__transaction_state` are made, how the controller
moves leaderships and partitions, how many there may be, and whether clients create topics by asking for them. Kafka's names
and meanings where Kafka has them.

Source: Apache Kafka 4.2, `GroupCoordinatorConfig`, `TransactionLogConfig`, `ReplicationConfigs`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol

from strandline_broker.cluster import broker_config, topic_config
from strandline_broker.cluster.model import Cluster, ClusterState, PartitionSet
from strandline_broker.cluster.topic_config import TOPIC_CONFIGS, ConfigType, InvalidTopicConfig, suggest
from strandline_broker.cluster.topic_config import TopicConfig as ConfigKey
from strandline_broker.cluster.transitions import target_of

OFFSETS_PARTITIONS = "offsets.topic.num.partitions"
OFFSETS_REPLICATION_FACTOR = "offsets.topic.replication.factor"
OFFSETS_SEGMENT_BYTES = "offsets.topic.segment.bytes"
TRANSACTIONS_PARTITIONS = "transaction.state.log.num.partitions"
TRANSACTIONS_REPLICATION_FACTOR = "transaction.state.log.replication.factor"
TRANSACTIONS_MIN_ISR = "transaction.state.log.min.isr"
TRANSACTIONS_SEGMENT_BYTES = "transaction.state.log.segment.bytes"
AUTO_LEADER_REBALANCE = "auto.leader.rebalance.enable"
LEADER_IMBALANCE_CHECK_INTERVAL = "leader.imbalance.check.interval.seconds"
REASSIGNMENT_MAX_PARTITIONS = "reassignment.max.partitions"
MAX_PARTITIONS = "cluster.max.partitions"
MAX_BROKER_PARTITIONS = "broker.max.partitions"
AUTO_CREATE_TOPICS = "auto.create.topics.enable"
DEFAULT_MAX_PARTITIONS = 200_000
DEFAULT_MAX_BROKER_PARTITIONS = 20_000
_NEGLIGIBLE_DIVISOR = 100
"""What takes no more than one in so many of the free places hardly changes them."""


def _setting(name: str, default: int, minimum: int, maximum: int, documentation: str) -> ConfigKey:
    return ConfigKey(name, ConfigType.INT, str(default), documentation, minimum=minimum, maximum=maximum)


CLUSTER_SETTINGS: Mapping[str, ConfigKey] = {
    setting.name: setting
    for setting in (
        _setting(
            OFFSETS_PARTITIONS,
            50,
            1,
            10_000,
            "Partitions of __consumer_offsets; has an effect only when the Cluster is made.",
        ),
        _setting(
            OFFSETS_REPLICATION_FACTOR,
            3,
            1,
            32_767,
            "Replicas of __consumer_offsets. With fewer brokers there is one on each, and more follow with new brokers.",
        ),
        _setting(
            OFFSETS_SEGMENT_BYTES,
            104_857_600,
            1 << 20,
            (1 << 31) - 1,
            "Segment size of __consumer_offsets: small, so that compaction and loading are quick.",
        ),
        _setting(
            TRANSACTIONS_PARTITIONS,
            50,
            1,
            10_000,
            "Partitions of __transaction_state; has an effect only until the first producer uses transactions.",
        ),
        _setting(
            TRANSACTIONS_REPLICATION_FACTOR,
            3,
            1,
            32_767,
            "Replicas of __transaction_state. With fewer brokers there is one on each, and more follow with new brokers.",
        ),
        _setting(
            TRANSACTIONS_MIN_ISR,
            2,
            1,
            32_767,
            "In-sync replicas that must have the outcome of a transaction. Unset: what `min.insync.replicas` says, else 2 "
            "from three replicas on, and 1 below.",
        ),
        _setting(
            TRANSACTIONS_SEGMENT_BYTES,
            104_857_600,
            1 << 20,
            (1 << 31) - 1,
            "Segment size of __transaction_state: small, so that compaction and loading are quick.",
        ),
        ConfigKey(
            AUTO_LEADER_REBALANCE,
            ConfigType.BOOLEAN,
            "true",
            "Whether leaderships return to their preferred replicas by themselves.",
        ),
        _setting(
            LEADER_IMBALANCE_CHECK_INTERVAL,
            10,
            1,
            86_400,
            "Time for which every broker must have run undisturbed before leaderships return.",
        ),
        _setting(
            REASSIGNMENT_MAX_PARTITIONS,
            20,
            1,
            10_000,
            "Partitions that are copied to other brokers at once; the rest wait for their turn.",
        ),
        _setting(
            MAX_PARTITIONS,
            DEFAULT_MAX_PARTITIONS,
            1,
            10_000_000,
            "Partitions of all topics together; above, no new ones are made.",
        ),
        _setting(
            MAX_BROKER_PARTITIONS,
            DEFAULT_MAX_BROKER_PARTITIONS,
            1,
            1_000_000,
            "Replicas that a broker holds, on average; above, no new ones are made.",
        ),
        ConfigKey(
            AUTO_CREATE_TOPICS,
            ConfigType.BOOLEAN,
            "true",
            "Whether a client that asks for an unknown topic creates it. Unset: false on Kubernetes, except in Clusters "
            "older than this setting; elsewhere as the brokers are configured.",
        ),
    )
}
"""All of them, by name."""


def validate(cluster_config: Mapping[str, str], *, tiering: bool) -> dict[str, str]:
    """Return all of `Cluster.spec.config` in canonical spelling. Raises InvalidTopicConfig, whose text is for the user."""
    for name in cluster_config.keys() - TOPIC_CONFIGS.keys() - CLUSTER_SETTINGS.keys():
        hint = suggest(name, CLUSTER_SETTINGS)
        if hint:
            raise InvalidTopicConfig(f"Unknown config name: {name}{hint}")
    own = {
        name: CLUSTER_SETTINGS[name].normalise(text)
        for name, text in cluster_config.items()
        if name in CLUSTER_SETTINGS
    }
    return own | topic_config.validate(topic_defaults(cluster_config), tiering=tiering)


def topic_defaults(cluster_config: Mapping[str, str]) -> dict[str, str]:
    """Return the part of `Cluster.spec.config` that is defaults for topics."""
    return {name: text for name, text in cluster_config.items() if name not in CLUSTER_SETTINGS}


def setting(cluster_config: Mapping[str, str], name: str) -> int:
    """Return one of `CLUSTER_SETTINGS`, 1 and 0 for true and false. Raises InvalidTopicConfig."""
    known = CLUSTER_SETTINGS[name]
    value = known.parse(cluster_config.get(name, known.default))
    assert isinstance(value, int)
    return value


def setting_or_default(cluster_config: Mapping[str, str], name: str) -> int:
    """Return one of `CLUSTER_SETTINGS`; its default where what is given makes no sense (the Cluster's status says so)."""
    try:
        return setting(cluster_config, name)
    except InvalidTopicConfig:
        return setting({}, name)


@dataclass(frozen=True, slots=True)
class ConfigDefaults:
    """Defaults of topic configurations that make sense, under their topic-level names, in canonical spelling.

    `static` is `Cluster.spec.config`; `dynamic` is what Kafka clients set as the default of all brokers, and
    wins.
    """

    static: Mapping[str, str] = field(default_factory=dict)
    dynamic: Mapping[str, str] = field(default_factory=dict)

    @property
    def merged(self) -> dict[str, str]:
        """What applies."""
        return {**self.static, **self.dynamic}


class Known(Protocol):
    """Whoever knows the cluster's objects: a broker's view, the controller's world."""

    @property
    def cluster(self) -> Cluster | None:
        """The Cluster object."""

    @property
    def state(self) -> ClusterState | None:
        """The ClusterState object."""


def config_defaults(known: Known) -> ConfigDefaults:
    """Return what topics inherit. What cannot apply is left out; the Cluster's status names it."""
    tiering = has_tiering(known)
    given = topic_defaults(known.cluster.config) if known.cluster is not None else {}
    static = topic_config.usable(given, tiering=tiering)
    dynamic = topic_config.usable(broker_config.topic_defaults(known.state), defaults=static, tiering=tiering)
    return ConfigDefaults(static, dynamic)


def has_tiering(known: Known) -> bool:
    """Say whether the cluster has a bucket."""
    return known.cluster is not None and known.cluster.spec.get("tiering") is not None


def count_replicas(part: PartitionSet) -> int:
    """Return how many replicas a slice has, or will have when what moves has moved."""
    # All partitions of a topic have the same number of replicas, but for the time in which that changes.
    return len(part.partitions) * len(target_of(part.partitions[0])) if part.partitions else 0


class PartitionCapacity:
    """Counts what there is and what was granted since, against `cluster.max.partitions` and `broker.max.partitions`.

    Every partition costs memory, files and a place in the cluster store, which on Kubernetes is everybody's etcd. Brokers
    ask before they write a Topic for a client, the operator before it makes partitions.
    """

    __slots__ = ("_broker_count", "_config", "_partitions", "_replicas")

    def __init__(self, cluster: Cluster | None, known_brokers: int) -> None:
        """Nothing is counted yet. `known_brokers` counts where the Cluster says nothing."""
        self._config: Mapping[str, str] = cluster.config if cluster is not None else {}
        self._broker_count = max(1, known_brokers, cluster.replicas if cluster is not None else 0)
        self._partitions = self._replicas = 0

    def has_headroom(self, partitions: int) -> bool:
        """Say whether so many more leave half of it free, or hardly change what is, whatever their number of replicas."""
        total = setting_or_default(self._config, MAX_PARTITIONS)
        each = setting_or_default(self._config, MAX_BROKER_PARTITIONS)
        return all(
            2 * (used + requested) <= limit or _NEGLIGIBLE_DIVISOR * requested <= limit - used
            for used, requested, limit in (
                (self._partitions, partitions, total),
                (self._replicas, partitions * self._broker_count, each * self._broker_count),
            )
        )

    def count(self, partitions: int, factor: int) -> None:
        """Count partitions that are asked for and not there yet."""
        self.add(partitions, partitions * factor)

    def add(self, partitions: int, replicas: int) -> None:
        """Count partitions, with all their replicas."""
        self._partitions += partitions
        self._replicas += replicas

    def take(self, partitions: int, factor: int) -> str:
        """Grant so many new partitions of `factor` replicas, and return nothing; or return why not, for the user."""
        # What there is stays out of the texts: they stand in the status of Topics, which would change with every other one.
        total = setting_or_default(self._config, MAX_PARTITIONS)
        if self._partitions + partitions > total:
            return (
                f"{partitions} more partitions are too many, the cluster may have {total} in all: ask for fewer, delete "
                f"topics, or raise {MAX_PARTITIONS} in spec.config of the Cluster"
            )
        rejection = self._replica_limit_error(
            partitions * factor, f"{partitions} more partitions with {factor} replicas"
        )
        if rejection:
            return rejection
        self.count(partitions, factor)
        return ""

    def reserve_replicas(self, replicas: int) -> str:
        """Grant so many more replicas of partitions that there are, and return nothing; or return why not, for the user."""
        rejection = self._replica_limit_error(replicas, f"{replicas} more replicas")
        if not rejection:
            self._replicas += replicas
        return rejection

    def _replica_limit_error(self, replicas: int, what: str) -> str:
        each = setting_or_default(self._config, MAX_BROKER_PARTITIONS)
        if self._replicas + replicas <= each * self._broker_count:
            return ""
        return (
            f"{what} are too many for {self._broker_count} brokers, which may hold {each} each: ask for fewer, delete "
            f"topics, add brokers, or raise {MAX_BROKER_PARTITIONS} in spec.config of the Cluster"
        )
