"""The settings in `Cluster.spec.config`, the defaults that topics inherit, and the partition limits. Does no I/O.

`Cluster.spec.config` is one mapping with two kinds of entries:

- A *cluster setting* is listed in `CLUSTER_SETTINGS`. These control the layout of the internal topics, leader
  rebalancing, reassignments, the number of partitions and automatic topic creation. Read one with `setting`.
- Any other entry, such as `retention.ms`, is a *topic default*, which applies to each topic that does not set the key
  itself. Read these with `config_defaults`.

Settings have Kafka's names and meanings wherever Kafka has an equivalent. Brokers and the operator enforce the two
limits on the number of partitions with `PartitionCapacity`.

Source: Apache Kafka 4.2, `GroupCoordinatorConfig`, `TransactionLogConfig`, `ShareCoordinatorConfig`, `ReplicationConfigs`.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol

from strandline_cluster.model import Cluster, ClusterState, PartitionSet
from strandline_cluster.partitions.transitions import target_of
from strandline_cluster.reports.wording import plural
from strandline_cluster.settings import broker_config, topic_config
from strandline_cluster.settings.mirroring import MIRROR_SETTINGS
from strandline_cluster.settings.topic_config import TOPIC_CONFIGS, ConfigType, InvalidTopicConfig, suggest
from strandline_cluster.settings.topic_config import TopicConfig as ConfigKey

OFFSETS_PARTITIONS = "offsets.topic.num.partitions"
OFFSETS_REPLICATION_FACTOR = "offsets.topic.replication.factor"
OFFSETS_SEGMENT_BYTES = "offsets.topic.segment.bytes"
TRANSACTIONS_PARTITIONS = "transaction.state.log.num.partitions"
TRANSACTIONS_REPLICATION_FACTOR = "transaction.state.log.replication.factor"
TRANSACTIONS_MIN_ISR = "transaction.state.log.min.isr"
TRANSACTIONS_SEGMENT_BYTES = "transaction.state.log.segment.bytes"
SHARE_STATE_PARTITIONS = "share.coordinator.state.topic.num.partitions"
SHARE_STATE_REPLICATION_FACTOR = "share.coordinator.state.topic.replication.factor"
SHARE_STATE_MIN_ISR = "share.coordinator.state.topic.min.isr"
SHARE_STATE_SEGMENT_BYTES = "share.coordinator.state.topic.segment.bytes"
AUTO_LEADER_REBALANCE = "auto.leader.rebalance.enable"
LEADER_IMBALANCE_CHECK_INTERVAL = "leader.imbalance.check.interval.seconds"
SLOW_BROKER_DEMOTION = "slow.broker.demotion.enable"
LOAD_WINDOW = "load.imbalance.window.seconds"
REASSIGNMENT_MAX_PARTITIONS = "reassignment.max.partitions"
MAX_PARTITIONS = "cluster.max.partitions"
MAX_BROKER_PARTITIONS = "broker.max.partitions"
AUTO_CREATE_TOPICS = "auto.create.topics.enable"
DEFAULT_MAX_PARTITIONS = 200_000
DEFAULT_MAX_BROKER_PARTITIONS = 20_000
_NEGLIGIBLE_DIVISOR = 100
"""A request is negligible if it needs at most 1/N of the free capacity."""


def _setting(name: str, *, default: int, minimum: int, maximum: int, documentation: str) -> ConfigKey:
    return ConfigKey(name, ConfigType.INT, str(default), documentation, minimum=minimum, maximum=maximum)


CLUSTER_SETTINGS: Mapping[str, ConfigKey] = {
    setting.name: setting
    for setting in (
        _setting(
            OFFSETS_PARTITIONS,
            default=50,
            minimum=1,
            maximum=10_000,
            documentation="Partitions of __consumer_offsets; applies only when the Cluster is created.",
        ),
        _setting(
            OFFSETS_REPLICATION_FACTOR,
            default=3,
            minimum=1,
            maximum=32_767,
            documentation=(
                "Replicas of __consumer_offsets. Capped at the number of brokers, and raised as brokers are added."
            ),
        ),
        _setting(
            OFFSETS_SEGMENT_BYTES,
            default=104_857_600,
            minimum=1 << 20,
            maximum=(1 << 31) - 1,
            documentation=(
                "Segment size of __consumer_offsets. Small segments speed up compaction and loading."
            ),
        ),
        _setting(
            TRANSACTIONS_PARTITIONS,
            default=50,
            minimum=1,
            maximum=10_000,
            documentation=(
                "Partitions of __transaction_state; cannot change once a producer has used transactions."
            ),
        ),
        _setting(
            TRANSACTIONS_REPLICATION_FACTOR,
            default=3,
            minimum=1,
            maximum=32_767,
            documentation=(
                "Replicas of __transaction_state. Capped at the number of brokers, and raised as brokers are added."
            ),
        ),
        _setting(
            TRANSACTIONS_MIN_ISR,
            default=2,
            minimum=1,
            maximum=32_767,
            documentation=(
                "In-sync replicas that must have the outcome of a transaction. Unset: `min.insync.replicas` if set, "
                "else 2 with three or more replicas and 1 with fewer."
            ),
        ),
        _setting(
            TRANSACTIONS_SEGMENT_BYTES,
            default=104_857_600,
            minimum=1 << 20,
            maximum=(1 << 31) - 1,
            documentation=(
                "Segment size of __transaction_state. Small segments speed up compaction and loading."
            ),
        ),
        _setting(
            SHARE_STATE_PARTITIONS,
            default=50,
            minimum=1,
            maximum=10_000,
            documentation=(
                "Partitions of __share_group_state; cannot change once a share group has been used."
            ),
        ),
        _setting(
            SHARE_STATE_REPLICATION_FACTOR,
            default=3,
            minimum=1,
            maximum=32_767,
            documentation=(
                "Replicas of __share_group_state. Capped at the number of brokers, and raised as brokers are added."
            ),
        ),
        _setting(
            SHARE_STATE_MIN_ISR,
            default=2,
            minimum=1,
            maximum=32_767,
            documentation=(
                "In-sync replicas that must have a share group's acknowledgement. Unset: `min.insync.replicas` if set, "
                "else 2 with three or more replicas and 1 with fewer."
            ),
        ),
        _setting(
            SHARE_STATE_SEGMENT_BYTES,
            default=8 << 20,
            minimum=1 << 20,
            maximum=(1 << 31) - 1,
            documentation=(
                "Segment size of __share_group_state. Small segments speed up compaction and loading."
            ),
        ),
        ConfigKey(
            AUTO_LEADER_REBALANCE,
            ConfigType.BOOLEAN,
            "true",
            "Whether leadership moves back to the preferred replicas automatically.",
        ),
        _setting(
            LEADER_IMBALANCE_CHECK_INTERVAL,
            default=10,
            minimum=1,
            maximum=86_400,
            documentation=(
                "How long all brokers must be stable before leadership moves back to the preferred replicas."
            ),
        ),
        ConfigKey(
            SLOW_BROKER_DEMOTION,
            ConfigType.BOOLEAN,
            "true",
            "Whether a broker that is much slower than the others gives up its leaderships and leaves the ISRs.",
        ),
        _setting(
            LOAD_WINDOW,
            default=900,
            minimum=10,
            maximum=86_400,
            documentation=(
                "How long a broker must be overloaded before `rebalance: Continuous` moves partitions. The next moves "
                "follow after four times as long at the earliest."
            ),
        ),
        _setting(
            REASSIGNMENT_MAX_PARTITIONS,
            default=20,
            minimum=1,
            maximum=10_000,
            documentation=(
                "Maximum number of partitions that are reassigned at once. Further reassignments are queued."
            ),
        ),
        _setting(
            MAX_PARTITIONS,
            default=DEFAULT_MAX_PARTITIONS,
            minimum=1,
            maximum=10_000_000,
            documentation="Maximum number of partitions in the cluster.",
        ),
        _setting(
            MAX_BROKER_PARTITIONS,
            default=DEFAULT_MAX_BROKER_PARTITIONS,
            minimum=1,
            maximum=1_000_000,
            documentation=(
                "Maximum average number of replicas per broker. A partition with the built-in default replication factor "
                "counts as one replica."
            ),
        ),
        ConfigKey(
            AUTO_CREATE_TOPICS,
            ConfigType.BOOLEAN,
            "true",
            "Whether a request for an unknown topic creates that topic. Outside Kubernetes, the broker setting "
            "`auto_create_topics_enable` is the default.",
        ),
    )
}
"""Every cluster setting by name."""


def validate(cluster_config: Mapping[str, str], *, tiering: bool) -> dict[str, str]:
    """Return `Cluster.spec.config` in canonical form. Raises InvalidTopicConfig with a message for the user."""
    for name in MIRROR_SETTINGS:
        if name in cluster_config:
            raise InvalidTopicConfig(f"{name} has no cluster-wide default; set it on a Topic")
    # A name that resembles no cluster setting is left to `topic_config.validate`, which suggests topic configs.
    for name in cluster_config.keys() - TOPIC_CONFIGS.keys() - CLUSTER_SETTINGS.keys():
        hint = suggest(name, CLUSTER_SETTINGS)
        if hint:
            raise InvalidTopicConfig(f"Unknown config name: {name}{hint}")
    settings = {
        name: CLUSTER_SETTINGS[name].normalise(text)
        for name, text in cluster_config.items()
        if name in CLUSTER_SETTINGS
    }
    return settings | topic_config.validate(topic_defaults(cluster_config), tiering=tiering)


def topic_defaults(cluster_config: Mapping[str, str]) -> dict[str, str]:
    """Return the topic defaults in `Cluster.spec.config`."""
    return {
        name: text
        for name, text in cluster_config.items()
        if name not in CLUSTER_SETTINGS and name not in MIRROR_SETTINGS
    }


def setting(cluster_config: Mapping[str, str], name: str) -> int:
    """Return the value of a cluster setting, with booleans as 1 and 0. Raises InvalidTopicConfig."""
    definition = CLUSTER_SETTINGS[name]
    value = definition.parse(cluster_config.get(name, definition.default))
    assert isinstance(value, int)
    return value


def setting_or_default(cluster_config: Mapping[str, str], name: str) -> int:
    """Return the value of a cluster setting, or its default if the value is invalid (the Cluster's status reports that)."""
    try:
        return setting(cluster_config, name)
    except InvalidTopicConfig:
        return setting({}, name)


@dataclass(frozen=True, slots=True)
class ConfigDefaults:
    """Valid topic defaults in canonical form, under their topic-level names.

    `static` comes from `Cluster.spec.config`. `dynamic` holds the cluster-wide defaults set through the Kafka admin API,
    which take precedence.
    """

    static: Mapping[str, str] = field(default_factory=dict)
    dynamic: Mapping[str, str] = field(default_factory=dict)
    built_in: Mapping[str, str] = field(default_factory=dict)
    """What applies to one topic in place of Kafka's default, if the cluster sets nothing. `merged` does not have it."""

    @property
    def merged(self) -> dict[str, str]:
        """The effective defaults."""
        return {**self.static, **self.dynamic}


class ClusterObjects(Protocol):
    """A source of the cluster's objects, such as a broker's view or the controller's world."""

    @property
    def cluster(self) -> Cluster | None:
        """The Cluster object."""

    @property
    def state(self) -> ClusterState | None:
        """The ClusterState object."""


def config_defaults(objects: ClusterObjects) -> ConfigDefaults:
    """Return the defaults that topics inherit. Invalid ones are skipped, and the Cluster's status reports them."""
    tiering = has_tiering(objects)
    given = topic_defaults(objects.cluster.config) if objects.cluster is not None else {}
    static = topic_config.usable(given, tiering=tiering)
    dynamic = topic_config.usable(
        broker_config.topic_defaults(objects.state), defaults=static, tiering=tiering
    )
    return ConfigDefaults(static, dynamic)


def has_tiering(objects: ClusterObjects) -> bool:
    """Return whether the cluster has a bucket."""
    return objects.cluster is not None and objects.cluster.spec.get("tiering") is not None


def count_replicas(part: PartitionSet) -> int:
    """Return the number of replicas that a slice counts toward `broker.max.partitions`.

    A partition that is being reassigned counts with the replicas that it will have afterwards. If the topic follows the
    cluster's default replication factor, that default decides how many replicas each partition counts as.
    """
    if part.default_factor is not None:
        return len(part.partitions) * part.default_factor.counted_replicas
    if not part.partitions:
        return 0
    # Assumes that all partitions of the slice have the same replication factor as the first.
    return len(part.partitions) * len(target_of(part.partitions[0]))


def _leaves_headroom(used: int, requested: int, limit: int) -> bool:
    leaves_half_free = 2 * (used + requested) <= limit
    is_negligible = _NEGLIGIBLE_DIVISOR * requested <= limit - used
    return leaves_half_free or is_negligible


class PartitionCapacity:
    """Tracks existing and reserved partitions against `cluster.max.partitions` and `broker.max.partitions`.

    Every partition costs memory, files and space in the cluster store, which on Kubernetes is the shared etcd. Brokers
    check the limits before they write a Topic for a client, and the operator checks them before it creates partitions.
    """

    __slots__ = ("_broker_count", "_config", "_partitions", "_replicas")

    def __init__(self, cluster: Cluster | None, known_brokers: int) -> None:
        """Start at zero. The broker count is the larger of `known_brokers` and the Cluster's `spec.replicas`."""
        self._config: Mapping[str, str] = cluster.config if cluster is not None else {}
        self._broker_count = max(1, known_brokers, cluster.replicas if cluster is not None else 0)
        self._partitions = self._replicas = 0

    @property
    def max_partitions(self) -> int:
        """The limit on the partitions of all topics."""
        return setting_or_default(self._config, MAX_PARTITIONS)

    @property
    def max_replicas(self) -> int:
        """The limit on the replicas of all brokers together."""
        return setting_or_default(self._config, MAX_BROKER_PARTITIONS) * self._broker_count

    def has_headroom(self, partitions: int) -> bool:
        """Return whether the cluster is so far from its limits that these new partitions are of no concern.

        For each limit, the partitions must either leave half of the capacity free, or need at most a hundredth of the
        free capacity. The check assumes the highest possible replication factor, and reserves nothing.
        """
        cluster_limit = setting_or_default(self._config, MAX_PARTITIONS)
        broker_limit = setting_or_default(self._config, MAX_BROKER_PARTITIONS)
        if not _leaves_headroom(self._partitions, partitions, cluster_limit):
            return False
        # At the highest possible replication factor, every broker has a replica of each partition.
        most_replicas = partitions * self._broker_count
        return _leaves_headroom(self._replicas, most_replicas, broker_limit * self._broker_count)

    def fits_hidden(self, partitions: int, replicas: int) -> bool:
        """Return whether the cluster may keep this many partitions and replicas of deleted topics.

        A deleted topic is hidden from clients, but keeps its partitions during a grace period. Hidden partitions are
        counted separately. Their limits equal the limits on visible partitions, but are never below the defaults. See
        docs/design/log.md#hidden-partitions.
        """
        cluster_limit = max(setting_or_default(self._config, MAX_PARTITIONS), DEFAULT_MAX_PARTITIONS)
        broker_limit = max(
            setting_or_default(self._config, MAX_BROKER_PARTITIONS), DEFAULT_MAX_BROKER_PARTITIONS
        )
        return partitions <= cluster_limit and replicas <= broker_limit * self._broker_count

    def count(self, partitions: int, factor: int) -> None:
        """Count partitions that were requested but do not exist yet."""
        self.add(partitions, partitions * factor)

    def add(self, partitions: int, replicas: int) -> None:
        """Count partitions and their total number of replicas."""
        self._partitions += partitions
        self._replicas += replicas

    def take(self, partitions: int, factor: int) -> str:
        """Reserve new partitions with `factor` replicas each. Return "" on success, or an error message for the user."""
        # The messages omit current usage. They appear in Topic statuses, which would otherwise change with every new topic.
        limit = setting_or_default(self._config, MAX_PARTITIONS)
        if self._partitions + partitions > limit:
            return (
                f"adding {plural(partitions, 'partition')} would exceed the cluster's limit of {limit}; request fewer, "
                f"delete topics, or raise {MAX_PARTITIONS} in spec.config of the Cluster"
            )
        rejection = self._replica_limit_error(
            partitions * factor, f"{plural(partitions, 'partition')} with {plural(factor, 'replica')}"
        )
        if rejection:
            return rejection
        self.count(partitions, factor)
        return ""

    def reserve_replicas(self, replicas: int) -> str:
        """Reserve more replicas for existing partitions. Return "" on success, or an error message for the user."""
        rejection = self._replica_limit_error(replicas, plural(replicas, "replica"))
        if not rejection:
            self._replicas += replicas
        return rejection

    def _replica_limit_error(self, replicas: int, what: str) -> str:
        broker_limit = setting_or_default(self._config, MAX_BROKER_PARTITIONS)
        if self._replicas + replicas <= broker_limit * self._broker_count:
            return ""
        return (
            f"adding {what} would exceed the limit of {plural(broker_limit, 'replica')} per broker on "
            f"{plural(self._broker_count, 'broker')}; request fewer, delete topics, add brokers, or raise "
            f"{MAX_BROKER_PARTITIONS} in spec.config of the Cluster"
        )
