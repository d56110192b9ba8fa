"""Dynamic broker configs, which the Kafka admin API can change while brokers run. This module does no I/O.

They are stored in `ClusterState.brokerConfigs`, by broker id or under `ALL_BROKERS` as the cluster-wide default. A
per-broker value overrides the cluster-wide default, which overrides the broker's static config. There are three kinds:

- Runtime settings (`RUNNING`), per broker or cluster-wide.
- Topic defaults under their broker-level names (`log.retention.ms`). These are cluster-wide only, because a topic has the
  same config on every broker. They override `Cluster.spec.config`.
- Replication throttles (`THROTTLES`), per broker or cluster-wide, which `kafka-reassign-partitions --throttle` sets and
  clears.

All other settings are read at startup, and this module rejects them.

Source: Apache Kafka 4.2, `DynamicBrokerConfig`, `DynamicConfig.Broker`.
"""

from collections.abc import Mapping

from strandline_cluster.model import ALL_BROKERS, ClusterState
from strandline_cluster.settings.topic_config import (
    LONG_MAX,
    TOPIC_CONFIGS,
    ConfigType,
    InvalidTopicConfig,
    suggest,
)
from strandline_cluster.settings.topic_config import TopicConfig as ConfigKey

__all__ = [
    "CLIENT_MINIMUMS",
    "DYNAMIC_CONFIGS",
    "RUNNING",
    "THROTTLES",
    "TOPIC_DEFAULTS",
    "check_minimums",
    "for_broker",
    "topic_defaults",
    "validate",
]

_INT_MAX = (1 << 31) - 1

RUNNING: Mapping[str, ConfigKey] = {
    config.name: config
    for config in (
        ConfigKey(
            "max.connections",
            ConfigType.INT,
            "10000",
            "Maximum number of client connections.",
            minimum=1,
            maximum=_INT_MAX,
        ),
        ConfigKey(
            "max.connections.per.ip",
            ConfigType.INT,
            "5000",
            "Maximum number of client connections from one IP address.",
            minimum=1,
            maximum=_INT_MAX,
        ),
        ConfigKey(
            "producer.id.expiration.ms",
            ConfigType.INT,
            "86400000",
            "Idle time after which an idempotent producer's state expires. Later retries are not deduplicated.",
            minimum=1,
        ),
    )
}
"""Settings that a broker applies at runtime, under Kafka's names. The defaults match those of `BrokerConfig`."""

CLIENT_MINIMUMS: Mapping[str, int] = {
    "max.connections": 100,
    "max.connections.per.ip": 10,
    "producer.id.expiration.ms": 600_000,
}
"""The lowest values that an admin client may set. Lower values could lock out or break other clients."""

TOPIC_DEFAULTS: Mapping[str, str] = {
    config.broker_synonyms[0]: config.name for config in TOPIC_CONFIGS.values() if config.broker_synonyms
}
"""Maps each broker-level name to the topic config for which it sets the default."""


def _throttle(name: str, documentation: str, *, supported: bool = True) -> ConfigKey:
    return ConfigKey(name, ConfigType.LONG, str(LONG_MAX), documentation, minimum=0, supported=supported)


THROTTLES: Mapping[str, ConfigKey] = {
    config.name: config
    for config in (
        _throttle(
            "follower.replication.throttled.rate",
            "Maximum bytes per second that a broker fetches for the replicas in follower.replication.throttled.replicas.",
        ),
        _throttle(
            "leader.replication.throttled.rate",
            "Maximum bytes per second that a broker sends for the replicas in leader.replication.throttled.replicas.",
        ),
        _throttle(
            "replica.alter.log.dirs.io.max.bytes.per.second",
            "Throttle for moves between log directories. Has no effect, because a broker has only one.",
            supported=False,
        ),
    )
}
"""Replication throttles. As in Kafka, DescribeConfigs lists a throttle only if it is set."""


DYNAMIC_CONFIGS: Mapping[str, ConfigKey] = {
    **RUNNING,
    **THROTTLES,
    **{name: TOPIC_CONFIGS[topic_name] for name, topic_name in TOPIC_DEFAULTS.items()},
}
"""Every config that can be altered. Topic defaults appear under their broker-level names."""


def validate(configs: Mapping[str, str], *, one_broker: bool) -> dict[str, str]:
    """Return the given dynamic configs in canonical form.

    `one_broker` is True for per-broker configs and False for cluster-wide ones. Raises InvalidTopicConfig, with a message
    for the user, if a config is not dynamic at that level or its value is out of range.
    """
    static = sorted(configs.keys() - DYNAMIC_CONFIGS.keys())
    if static:
        names = ", ".join(f"{name}{suggest(name, DYNAMIC_CONFIGS)}" for name in static)
        raise InvalidTopicConfig(f"Cannot update these configs dynamically: {names}")
    cluster_wide_only = sorted(configs.keys() & TOPIC_DEFAULTS.keys()) if one_broker else []
    if cluster_wide_only:
        raise InvalidTopicConfig(
            f"These configs can only be set for all brokers: {', '.join(cluster_wide_only)}. "
            "Leave the broker id out to change the default."
        )
    return {name: _normalise(name, text) for name, text in configs.items()}


def check_minimums(configs: Mapping[str, str]) -> None:
    """Raise InvalidTopicConfig if a value is below its entry in `CLIENT_MINIMUMS`.

    Such a value is valid in a broker's static configuration, but an admin client could lock other clients out with it.
    The values must have passed `validate`.
    """
    for name, minimum in CLIENT_MINIMUMS.items():
        if name in configs and int(configs[name]) < minimum:
            raise DYNAMIC_CONFIGS[name].invalid_value(
                configs[name],
                f"Value must be at least {minimum}; lower values can only be set in the broker's own configuration",
            )


def _normalise(name: str, text: str) -> str:
    """Return the canonical text of a dynamic config's value. Raises InvalidTopicConfig."""
    definition = DYNAMIC_CONFIGS[name]
    try:
        return definition.normalise(text)
    except InvalidTopicConfig as error:
        if name == definition.name:
            raise
        # The message names the topic config, but the user wrote its broker-level name.
        raise InvalidTopicConfig(f"{name}: {error}") from error


def topic_defaults(state: ClusterState | None) -> dict[str, str]:
    """Return the dynamic topic defaults under their topic-level names.

    Invalid values, which can only have been written without the admin API, are skipped.
    """
    if state is None:
        return {}
    defaults = {}
    for name, text in state.broker_configs.get(ALL_BROKERS, {}).items():
        topic_name = TOPIC_DEFAULTS.get(name)
        if topic_name is None:
            continue
        try:
            defaults[topic_name] = TOPIC_CONFIGS[topic_name].normalise(text)
        except InvalidTopicConfig:
            continue
    return defaults


def for_broker(state: ClusterState | None, broker_id: int) -> dict[str, str]:
    """Return the runtime settings and supported throttles that are set for a broker. Invalid values are skipped.

    A value for this broker overrides the cluster-wide one. A setting that has neither is absent from the result, so the
    broker's static configuration applies.
    """
    if state is None:
        return {}
    given = {**state.broker_configs.get(ALL_BROKERS, {}), **state.broker_configs.get(str(broker_id), {})}
    settings = {}
    for name, definition in (*RUNNING.items(), *THROTTLES.items()):
        if name not in given or not definition.supported:
            continue
        try:
            settings[name] = definition.normalise(given[name])
        except InvalidTopicConfig:
            continue
    return settings
