"""Lets a client write back the settings that DescribeConfigs has reported. Pure.

Tools read all settings of a resource, edit one, and send all of them again. Such a request *repeats defaults*: it has
values that the resource already inherits. A repeated default is normally stored as an override, as in Kafka. Some values
are valid only as defaults, however, and would make the whole request fail:

| resource | inherited value that is not valid as an override |
|---|---|
| topic | `remote.storage.enable=true`, with a local retention that Kafka's rules for tiered topics reject |
| topic | `min.insync.replicas` above the topic's replication factor |
| internal topic | every value, because the cluster configures the topic |
| group | a broker's setting outside the range for groups, or a setting that older brokers would ignore |
| broker | a static setting below the minimum for clients |

The functions here omit those values from a request, so the resource keeps inheriting them. They never omit a setting that
the resource overrides, because returning to the default is a change and must be valid.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from strandline_cluster import broker_config, group_config, topic_config
from strandline_cluster.default_replicas import min_insync_replicas
from strandline_cluster.formats import FORMAT_6, FORMAT_7
from strandline_cluster.topic_config import InvalidTopicConfig

Config = Mapping[str, str]
_UPLOADS: Final = "remote.storage.enable"
_MIN_ISR: Final = "min.insync.replicas"


def repeated_names(wanted: Config, overrides: Config, inherited: Mapping[str, str | None]) -> set[str]:
    """Return the settings to which `wanted` gives the value that they have without an override."""
    return {name for name, text in wanted.items() if name not in overrides and text == inherited.get(name)}


def _without(config: Config, omitted: str) -> dict[str, str]:
    return {name: text for name, text in config.items() if name != omitted}


def omit_default_uploads(
    wanted: Config, overrides: Config, defaults: Config, *, tiering: bool
) -> dict[str, str]:
    """Return a topic's `wanted` overrides without a repeated `remote.storage.enable=true`, if they are invalid with it.

    `defaults` are the cluster's topic defaults. `tiering` is whether the Cluster has a bucket.
    """
    is_uploaded_by_default = tiering and _UPLOADS not in defaults
    if not is_uploaded_by_default or not repeated_names(wanted, overrides, {_UPLOADS: "true"}):
        return dict(wanted)
    try:
        topic_config.validate(wanted, defaults=defaults, tiering=tiering)
    except InvalidTopicConfig:
        return _without(wanted, _UPLOADS)
    return dict(wanted)


def omit_default_min_isr(
    wanted: Config, overrides: Config, defaults: Config, replicas: int
) -> dict[str, str]:
    """Return a topic's `wanted` overrides without a repeated `min.insync.replicas` that exceeds `replicas`."""
    if _MIN_ISR in repeated_names(wanted, overrides, defaults) and min_insync_replicas(wanted) > replicas:
        return _without(wanted, _MIN_ISR)
    return dict(wanted)


def is_valid_for_group(name: str, text: str, lock_range_ms: tuple[int, int], format_version: int) -> bool:
    """Return whether a group may override a setting with this value."""
    if name in group_config.FORMAT_6_CONFIGS and format_version < FORMAT_6:
        return False
    if name in (group_config.DEAD_LETTER_TOPIC, group_config.DEAD_LETTER_COPY) and format_version < FORMAT_7:
        return False
    try:
        group_config.validate({name: text}, lock_range_ms)
    except InvalidTopicConfig:
        return False
    return True


def is_valid_for_broker(name: str, text: str) -> bool:
    """Return whether a client may give one broker this value."""
    try:
        broker_config.check_minimums(broker_config.validate({name: text}, one_broker=True))
    except InvalidTopicConfig:
        return False
    return True
