"""Lets a client write back the settings that DescribeConfigs has reported, without getting an error.

Many tools read all settings of a resource, edit one, and send all of them again. Most values in such a request are
*repeated defaults*, which the resource already inherits. As in Kafka, a repeated default is normally stored as an
*override*, a value that is set on the resource itself.

Overrides are validated more strictly than defaults, however. A topic with one replica may inherit `min.insync.replicas=2`,
for example, but may not set it. The tool's request would fail because of a setting that its user never touched. These
values are affected:

| resource | inherited value that is not valid as an override |
|---|---|
| topic | `remote.storage.enable=true`, with a local retention that Kafka's rules for tiered topics reject |
| topic | `min.insync.replicas` above the topic's replication factor |
| internal topic | every value, because the cluster configures the topic |
| group | a broker's setting outside the range for groups |
| broker | a static setting below the minimum for clients |

The functions here find such values, so that they can be omitted and the resource keeps inheriting them. A setting that the
resource already overrides is never omitted, because giving it the default value is a real change and must be valid.

Throughout the module, `wanted` holds the overrides that the request asks for, and `overrides` holds the resource's current
ones. No function does any I/O.
"""

from collections.abc import Mapping
from typing import Final

from strandline_cluster.partitions.default_replicas import min_insync_replicas
from strandline_cluster.settings import broker_config, group_config, topic_config
from strandline_cluster.settings.topic_config import InvalidTopicConfig

Config = Mapping[str, str]
_REMOTE_STORAGE: Final = "remote.storage.enable"
_MIN_ISR: Final = "min.insync.replicas"


def repeated_names(wanted: Config, overrides: Config, inherited: Mapping[str, str | None]) -> set[str]:
    """Return the names of the repeated defaults in `wanted`. `inherited` has the values that apply without an override."""
    return {name for name, text in wanted.items() if name not in overrides and text == inherited.get(name)}


def _without(config: Config, omitted: str) -> dict[str, str]:
    return {name: text for name, text in config.items() if name != omitted}


def omit_default_uploads(
    wanted: Config, overrides: Config, defaults: Config, *, tiering: bool
) -> dict[str, str]:
    """Return a topic's `wanted` overrides, without `remote.storage.enable=true` if that is an invalid repeated default.

    `defaults` are the cluster's topic defaults. `tiering` is whether the Cluster has a bucket in an object store. If it has
    one, topics upload their records by default, unless `defaults` has its own value for the setting.
    """
    is_uploaded_by_default = tiering and _REMOTE_STORAGE not in defaults
    if not is_uploaded_by_default or not repeated_names(wanted, overrides, {_REMOTE_STORAGE: "true"}):
        return dict(wanted)
    try:
        topic_config.validate(wanted, defaults=defaults, tiering=tiering)
    except InvalidTopicConfig:
        # The error may have another cause. In that case, the caller's validation of the remaining settings finds it again.
        return _without(wanted, _REMOTE_STORAGE)
    return dict(wanted)


def omit_default_min_isr(
    wanted: Config, overrides: Config, defaults: Config, replicas: int
) -> dict[str, str]:
    """Return a topic's `wanted` overrides, without `min.insync.replicas` if that is an invalid repeated default.

    The value is invalid if it exceeds `replicas`, the topic's replication factor. `defaults` are the cluster's topic
    defaults.
    """
    if _MIN_ISR in repeated_names(wanted, overrides, defaults) and min_insync_replicas(wanted) > replicas:
        return _without(wanted, _MIN_ISR)
    return dict(wanted)


def is_valid_for_group(name: str, text: str, lock_range_ms: tuple[int, int]) -> bool:
    """Return whether a group may override the setting `name` with the value `text`.

    `lock_range_ms` has the shortest and the longest record lock that a share group may choose.
    """
    try:
        group_config.validate({name: text}, lock_range_ms)
    except InvalidTopicConfig:
        return False
    return True


def is_valid_for_broker(name: str, text: str) -> bool:
    """Return whether a client may override the setting `name` with the value `text` on a single broker."""
    try:
        broker_config.check_minimums(broker_config.validate({name: text}, one_broker=True))
    except InvalidTopicConfig:
        return False
    return True
