"""Describes the settings of topics, groups and brokers as DescribeConfigs reports them. This module does no I/O.

A setting can get its value from several sources. Kafka calls the value from each source a *synonym*, because the setting
may have another name there. A topic's `retention.ms`, for example, can have these synonyms, in order of precedence:

    retention.ms      TOPIC_CONFIG                   the topic's own value, its *override*
    log.retention.ms  DYNAMIC_DEFAULT_BROKER_CONFIG  a cluster-wide default that a Kafka client has set
    log.retention.ms  STATIC_BROKER_CONFIG           a default from the Cluster resource's spec
    log.retention.ms  DEFAULT_CONFIG                 Kafka's built-in default

A `ConfigEntry` lists the synonyms that exist, and reports the first one as the value in effect.

Source: Apache Kafka 4.2, `ConfigHelper`, `DescribeConfigsResponse.ConfigSource`.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from enum import IntEnum

from strandline_cluster.model.partition_set import MIN_ISR, PartitionSet
from strandline_cluster.partitions.transitions import default_min_isr, target_of
from strandline_cluster.settings import broker_config
from strandline_cluster.settings.cluster_settings import ConfigDefaults
from strandline_cluster.settings.config_losses import RETENTION_SETTINGS
from strandline_cluster.settings.group_config import GROUP_CONFIGS
from strandline_cluster.settings.topic_config import TOPIC_CONFIGS, ConfigType, TopicConfig

Settings = Mapping[str, tuple[str | None, str, str, str | None]]
"""A broker's settings as `BrokerSettings.kafka_configs` returns them: value, type name, documentation, default."""


class ConfigSource(IntEnum):
    """Sources of a value, with their wire values."""

    UNKNOWN = 0
    TOPIC_CONFIG = 1
    DYNAMIC_BROKER_CONFIG = 2
    DYNAMIC_DEFAULT_BROKER_CONFIG = 3
    STATIC_BROKER_CONFIG = 4
    DEFAULT_CONFIG = 5
    DYNAMIC_BROKER_LOGGER_CONFIG = 6
    CLIENT_METRICS_CONFIG = 7
    GROUP_CONFIG = 8


@dataclass(frozen=True, slots=True)
class Synonym:
    """A value from one source. An entry lists its synonyms in order of precedence."""

    name: str
    value: str | None
    source: ConfigSource


@dataclass(frozen=True, slots=True)
class ConfigEntry:
    """One setting of a resource.

    No entry is sensitive, because secrets are kept in files and settings hold only their paths.
    """

    name: str
    value: str | None
    type: ConfigType
    documentation: str
    source: ConfigSource
    read_only: bool
    synonyms: tuple[Synonym, ...]


def topic_entries(
    configs: Mapping[str, str], defaults: ConfigDefaults, *, tiering: bool
) -> Iterable[ConfigEntry]:
    """Return all settings of a topic: the inherited ones, replaced by those values in `configs` that differ from them."""
    entries = inherited_entries(defaults, tiering=tiering) | own_entries(configs, defaults)
    return entries.values()


def with_default_min_isr(defaults: ConfigDefaults, head: PartitionSet) -> ConfigDefaults:
    """Return the defaults of the topic whose first slice is `head`. Its replicas decide about `min.insync.replicas`."""
    minimum = head.default_min_isr
    if MIN_ISR in head.config:
        minimum = default_min_isr(len(target_of(head.partitions[0])))
    return replace(defaults, built_in={MIN_ISR: str(minimum)})


def inherited_entries(defaults: ConfigDefaults, *, tiering: bool) -> dict[str, ConfigEntry]:
    """Return the settings of a topic without overrides, by name.

    `tiering` is whether the cluster uploads topics to a bucket. It then does so by default, unlike Kafka, so
    `remote.storage.enable` is reported as true.
    """
    # This value is reported as a built-in default. MirrorMaker copies a topic's overrides, and must not copy this one to a
    # cluster without tiered storage.
    built_in = {"remote.storage.enable": "true"} if tiering else {}
    entries = {}
    for definition in TOPIC_CONFIGS.values():
        if definition.internal or definition.per_topic:
            continue
        synonyms = list(_inherited_synonyms(definition, defaults))
        if synonyms:
            effective = synonyms[0]
        else:
            default = built_in.get(definition.name, definition.default)
            effective = Synonym(definition.name, default, ConfigSource.DEFAULT_CONFIG)
        entries[definition.name] = _entry(definition, definition.name, effective, synonyms, read_only=False)
    return entries


def with_former_retention(configs: Mapping[str, str], defaults: ConfigDefaults) -> dict[str, str]:
    """Return a topic's stored config, completed so that it shows the retention that still applies to the topic.

    When the Cluster gets a default that shortens retention, the operator waits for a grace period before it writes the
    value into each topic's stored config. Until then, Kafka's default still applies to the topic, but the topic would
    appear to inherit the Cluster's. Each retention default of the Cluster that `configs` lacks is therefore added with
    Kafka's value.
    """
    names = defaults.static.keys() & RETENTION_SETTINGS
    kafka_defaults = {name: TOPIC_CONFIGS[name].default for name in names}
    return {**kafka_defaults, **configs}


def own_entries(configs: Mapping[str, str], defaults: ConfigDefaults) -> dict[str, ConfigEntry]:
    """Return the entries for a topic's overrides, by name.

    `configs` can also hold values that the topic has inherited, so only a value that differs from the cluster's default
    counts as an override.
    """
    entries = {}
    inherited = defaults.merged
    for name, value in configs.items():
        definition = TOPIC_CONFIGS.get(name)
        if definition is not None and value != inherited.get(name):
            own = Synonym(name, value, ConfigSource.TOPIC_CONFIG)
            synonyms = [own, *_inherited_synonyms(definition, defaults)]
            entries[name] = _entry(definition, name, own, synonyms, read_only=False)
    return entries


def _inherited_synonyms(definition: TopicConfig, defaults: ConfigDefaults) -> Iterator[Synonym]:
    """Yield the values that a topic inherits for a setting, in order of precedence and under the broker's name for it."""
    name = definition.broker_synonyms[0] if definition.broker_synonyms else definition.name
    if definition.name in defaults.dynamic:
        yield Synonym(name, defaults.dynamic[definition.name], ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG)
    if definition.name in defaults.static:
        yield Synonym(name, defaults.static[definition.name], ConfigSource.STATIC_BROKER_CONFIG)
    if definition.broker_synonyms:
        yield Synonym(
            name, defaults.built_in.get(definition.name, definition.default), ConfigSource.DEFAULT_CONFIG
        )


def group_entries(configs: Mapping[str, str], settings: Settings) -> Iterator[ConfigEntry]:
    """Yield all settings of a group. `configs` holds the group's overrides, and `settings` this broker's defaults."""
    for definition in GROUP_CONFIGS.values():
        # Start with the lowest precedence. Each further source is inserted at the front.
        synonyms = [Synonym(definition.name, definition.default, ConfigSource.DEFAULT_CONFIG)]
        for name in definition.broker_synonyms:
            if name not in settings:
                continue
            value, *_ = settings[name]
            if value != definition.default:
                synonyms.insert(0, Synonym(name, value, ConfigSource.STATIC_BROKER_CONFIG))
        if definition.name in configs:
            synonyms.insert(0, Synonym(definition.name, configs[definition.name], ConfigSource.GROUP_CONFIG))
        yield _entry(definition, definition.name, synonyms[0], synonyms, read_only=False)


def default_broker_entries(for_all: Mapping[str, str]) -> Iterator[ConfigEntry]:
    """Yield the dynamic defaults that are set for all brokers."""
    for name, value in sorted(for_all.items()):
        definition = broker_config.DYNAMIC_CONFIGS.get(name)
        if definition is not None:
            synonym = Synonym(name, value, ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG)
            yield _entry(definition, name, synonym, [synonym], read_only=False)


def broker_entries(
    settings: Settings, defaults: ConfigDefaults, own: Mapping[str, str], for_all: Mapping[str, str]
) -> Iterator[ConfigEntry]:
    """Yield all settings of a broker: its own settings, any throttles, and then the topic defaults.

    `own` holds this broker's dynamic values, and `for_all` the cluster-wide ones. A setting that cannot be altered per
    broker is read-only here, even if it can be altered cluster-wide.
    """
    yield from _own_broker_entries(settings, own, for_all)
    yield from _throttle_entries(own, for_all)
    yield from _topic_default_entries(settings, defaults)


def _own_broker_entries(
    settings: Settings, own: Mapping[str, str], for_all: Mapping[str, str]
) -> Iterator[ConfigEntry]:
    """Yield the settings from the broker's configuration, with any dynamic values that override them."""
    for name, (value, type_name, documentation, default) in settings.items():
        # `broker_config.RUNNING` holds the settings that clients can change while the broker runs.
        is_dynamic = name in broker_config.RUNNING
        synonyms = list(_dynamic_synonyms(name, own, for_all)) if is_dynamic else []
        if value != default:
            synonyms.append(Synonym(name, value, ConfigSource.STATIC_BROKER_CONFIG))
        # A setting without a default lists none, unless the entry would have no synonym at all.
        if default is not None or not synonyms:
            synonyms.append(Synonym(name, default, ConfigSource.DEFAULT_CONFIG))
        effective = synonyms[0]
        yield ConfigEntry(
            name,
            effective.value,
            ConfigType[type_name],
            documentation,
            effective.source,
            read_only=not is_dynamic,
            synonyms=tuple(synonyms),
        )


def _throttle_entries(own: Mapping[str, str], for_all: Mapping[str, str]) -> Iterator[ConfigEntry]:
    """Yield the replication throttles. They exist only as dynamic settings, so each is listed only while it is set."""
    for name, definition in broker_config.THROTTLES.items():
        synonyms = list(_dynamic_synonyms(name, own, for_all))
        if synonyms:
            yield _entry(definition, name, synonyms[0], synonyms, read_only=False)


def _topic_default_entries(settings: Settings, defaults: ConfigDefaults) -> Iterator[ConfigEntry]:
    """Yield the cluster's defaults for topics, which Kafka reports as settings of each broker."""
    for definition in TOPIC_CONFIGS.values():
        if not definition.broker_synonyms:
            continue
        name = definition.broker_synonyms[0]
        if name not in settings:  # otherwise `_own_broker_entries` reports it
            synonyms = list(_inherited_synonyms(definition, defaults))
            yield _entry(definition, name, synonyms[0], synonyms, read_only=True)


def _dynamic_synonyms(name: str, own: Mapping[str, str], for_all: Mapping[str, str]) -> Iterator[Synonym]:
    if name in own:
        yield Synonym(name, own[name], ConfigSource.DYNAMIC_BROKER_CONFIG)
    if name in for_all:
        yield Synonym(name, for_all[name], ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG)


def _entry(
    definition: TopicConfig, name: str, effective: Synonym, synonyms: list[Synonym], *, read_only: bool
) -> ConfigEntry:
    return ConfigEntry(
        name,
        effective.value,
        definition.type,
        definition.documentation,
        effective.source,
        read_only,
        tuple(synonyms),
    )
