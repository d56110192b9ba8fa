"""The pages of broker settings, topic settings and chart values."""

import re
from collections.abc import Iterable
from dataclasses import Field, fields
from typing import Any, Final

from docs.generators.markdown import ROOT, code, one_of, page, table

from strandline_broker.config.broker import BrokerConfig, spec_of
from strandline_cli.dev.processes import DEV_DEFAULTS, NO_DISK_PRESSURE, RESERVED_SETTINGS
from strandline_cluster.partitions.default_replicas import BUILT_IN_FACTOR
from strandline_cluster.settings.cluster_settings import AUTO_CREATE_TOPICS, CLUSTER_SETTINGS
from strandline_cluster.settings.topic_config import LONG_MAX, TABLE, ConfigType, TopicConfig, Unit
from strandline_operator.kubernetes.chosen_settings import CLUSTER_FIELDS, OPERATOR_SETTINGS

_BROKER_INTRODUCTION: Final = """\
Set these in `spec.brokerConfig` of a Cluster, or with `strandline dev --config key=value`. `strandline broker` takes each
setting from the first of these sources that has it:

1. `--set key=value`
2. the environment variable `STRANDLINE_<KEY>`
3. the YAML file given with `--config FILE`
4. the default

Kafka's names also work. Times and sizes accept the same [units](../guides/topics.md#configure-a-topic) as topic settings.
`kafka-configs.sh` can change `max.connections`, `max.connections.per.ip` and `producer.id.expiration.ms` in running
brokers. [Tiering settings](tiering-settings.md) and [topic settings](topic-settings.md) have their own pages.
"""
_MANAGED: Final = """\
The column *set by* says whether the operator or `strandline dev` chooses a setting's value. The default does not apply
there, and you use the field or option in parentheses instead.
"""
_DEV_VALUES: Final = {
    **{name.removeprefix("STRANDLINE_").lower(): value for name, value in DEV_DEFAULTS.items()},
    **dict(assignment.split("=") for assignment in NO_DISK_PRESSURE),
}
# The topic settings whose default in effect depends on the cluster.
_CONDITIONAL_DEFAULTS: Final = {
    "remote.storage.enable": "`true` with a bucket, else `false`",
    AUTO_CREATE_TOPICS: "`false` on Kubernetes, else `true`",
}
_BROKER_SOURCE: Final = "the declarations in config/broker.py"
_TIERING_PREFIX: Final = "tiering_"
# A setting is in the first section that has a prefix of its name, or else in "General".
_SECTIONS: Final = {
    "Listeners and TLS": ("listener", "advertised_", "inter_broker_", "ssl_", "tls_", "http_"),
    "Authentication and authorization": (
        "sasl_",
        "authorizer_",
        "super_",
        "allow_",
        "connection_failed",
        "connections_max_reauth",
    ),
    "Connections and requests": (
        "socket_",
        "queued_",
        "max_",
        "connections_",
        "partial_",
        "fetch_",
        "request_",
    ),
    "Logs and replication": (
        "flush",
        "log_retention",
        "log_flush",
        "log_open",
        "log_cleaner",
        "replica_",
        "producer_",
    ),
    "Groups and transactions": ("group_", "offset", "transaction"),
}


def broker_page() -> str:
    """Return the page of broker settings."""
    sections: dict[str, list[Field[Any]]] = {title: [] for title in ("General", *_SECTIONS)}
    for field in fields(BrokerConfig):
        if not field.name.startswith(_TIERING_PREFIX):
            titles = (title for title, prefixes in _SECTIONS.items() if field.name.startswith(prefixes))
            sections[next(titles, "General")].append(field)
    blocks = (f"## {title}\n\n{_broker_table(settings)}" for title, settings in sections.items())
    return page("Broker settings", _BROKER_SOURCE, _BROKER_INTRODUCTION, _MANAGED, *blocks)


def tiering_page() -> str:
    """Return the page of the broker settings for tiered storage."""
    settings = [field for field in fields(BrokerConfig) if field.name.startswith(_TIERING_PREFIX)]
    introduction = (
        "These [broker settings](broker-settings.md) configure [tiered storage](../guides/tiering.md)."
    )
    return page("Tiering settings", _BROKER_SOURCE, introduction, _MANAGED, _broker_table(settings))


def _broker_table(settings: Iterable[Field[Any]]) -> str:
    rows = []
    for field in settings:
        spec = spec_of(field.metadata)
        alias = f" Kafka's name is `{spec.kafka}`." if spec.kafka else ""
        description = spec.doc + one_of(spec.choices) + alias
        rows.append((code(field.name), _broker_default(field), _set_by(field.name), description))
    return table(("setting", "default", "set by", "description"), rows)


def _broker_default(field: Field[Any]) -> str:
    if field.name == "default_replication_factor":
        return code(BUILT_IN_FACTOR)
    if field.name in _DEV_VALUES:
        return f"{code(field.default)}; {code(_DEV_VALUES[field.name])} with `strandline dev`"
    if field.name == "auto_create_topics_enable":
        return _CONDITIONAL_DEFAULTS[AUTO_CREATE_TOPICS]
    return code(field.default)


def _set_by(name: str) -> str:
    """Return the supervisors that choose a setting's value, each with the field or option that controls it."""
    controls = {}
    if name in OPERATOR_SETTINGS:
        controls["operator"] = re.findall(r"spec\.\w+", CLUSTER_FIELDS.get(name, ""))
    if name in RESERVED_SETTINGS:
        controls["dev"] = re.findall(r"--[\w-]+", RESERVED_SETTINGS[name])
    supervisors = (
        f"{supervisor} ({', '.join(map(code, names))})" if names else supervisor
        for supervisor, names in controls.items()
    )
    return ", ".join(supervisors)


def topic_page() -> str:
    """Return the page of the settings in `spec.config`."""
    return page(
        "Topic settings",
        "settings/topic_config.py and settings/cluster_settings.py",
        "Set these in `spec.config` of a Topic, or as defaults in `spec.config` of a Cluster. The\n"
        "[topic guide](../guides/topics.md#configure-a-topic) explains precedence and units.",
        _config_table(config for config in TABLE if not config.internal),
        "## Cluster-wide settings",
        "These settings are valid only in `spec.config` of a Cluster.",
        _config_table(CLUSTER_SETTINGS.values()),
    )


def _config_table(configs: Iterable[TopicConfig]) -> str:
    rows = [
        (
            code(config.name),
            _CONDITIONAL_DEFAULTS.get(config.name) or typed_default(config),
            config.documentation + _allowed(config),
        )
        for config in configs
    ]
    return table(("setting", "default", "description"), rows)


def typed_default(config: TopicConfig) -> str:
    """Return a default in the largest unit that divides it, such as `1w` or `1GiB`."""
    if config.default == str(LONG_MAX):
        return "no limit"
    unit = Unit.of(config.name)
    if not config.default.isdigit() or unit is Unit.NOTHING or int(config.default) == 0:
        return f"`{config.default}`" if config.default else ""
    number = int(config.default)
    names = ("w", "d", "h", "m", "s", "ms") if unit is Unit.TIME else ("TiB", "GiB", "MiB", "KiB", "B")
    name = next(name for name in names if number % unit.factors[name.lower()] == 0)
    return f"`{number // unit.factors[name.lower()]}{'' if name == 'B' else name}`"


def _allowed(config: TopicConfig) -> str:
    if config.choices and config.type is not ConfigType.LIST:
        return one_of(config.choices)
    if config.minimum is not None and config.maximum is not None:
        return f" {config.minimum:,} to {config.maximum:,}."
    return ""


def chart_page() -> str:
    """Return the page of chart values. It shows values.yaml, whose comments are the documentation."""
    values = (ROOT / "charts" / "strandline" / "values.yaml").read_text(encoding="utf-8")
    introduction = "These are the values of the [Helm chart](../guides/install.md), with their defaults."
    return page("Chart values", "charts/strandline/values.yaml", introduction, f"```yaml\n{values}```")


def pages() -> dict[str, str]:
    """Return the pages by their paths below docs/reference."""
    return {
        "broker-settings.md": broker_page(),
        "tiering-settings.md": tiering_page(),
        "topic-settings.md": topic_page(),
        "chart.md": chart_page(),
    }
