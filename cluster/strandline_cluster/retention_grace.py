"""The approval that lets a shorter retention skip `Cluster.spec.retentionGracePeriod` (design 4.5). Pure.

An *approval* is an annotation that names new values, separated by spaces:

    strandline.io/approve-retention: cleanup.policy=compact,delete retention.ms=86400000

On a Topic, it applies to that topic. On the Cluster, it applies to every topic that is about to get one of the values, and
it may also name a shorter `retentionGracePeriod`. The operator removes an approval once no change needs it, so write it
together with the change or afterwards.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from strandline_cluster import topic_config
from strandline_cluster.config_losses import RETENTION_SETTINGS
from strandline_cluster.model import GROUP
from strandline_cluster.validation.quantity import duration_in_words, parse_duration_ms, size

ANNOTATION_APPROVE_RETENTION: Final = f"{GROUP}/approve-retention"
PERIOD_FIELD: Final = "retentionGracePeriod"


class Setting(NamedTuple):
    """One entry of an approval. The value is in canonical spelling."""

    name: str
    value: str


def approval_for(*configs: Mapping[str, str], period: str | None = None) -> str:
    """Return the annotation's value that approves the retention of these topic configs. Raises InvalidTopicConfig.

    Each config must include the Cluster's defaults and the tenant's limits, because an unset key has Kafka's default.
    `period` also approves that `spec.retentionGracePeriod`, which is `0s` if the field is removed.
    """
    settings = {Setting(*item) for config in configs for item in retention_of(config).items()}
    if period is not None:
        settings.add(Setting(PERIOD_FIELD, period))
    return format_approval(settings)


def retention_of(config: Mapping[str, str]) -> dict[str, str]:
    """Return the canonical value of each retention setting, with Kafka's defaults. Raises InvalidTopicConfig."""
    definitions = (topic_config.TOPIC_CONFIGS[name] for name in RETENTION_SETTINGS)
    return {
        definition.name: definition.normalise(config.get(definition.name, definition.default))
        for definition in definitions
    }


def format_approval(settings: Iterable[Setting]) -> str:
    """Return the annotation's value that names exactly these settings."""
    return " ".join(f"{name}={value}" for name, value in sorted(settings))


def parse_approval(text: str) -> frozenset[Setting]:
    """Return the settings that an annotation names, with a period in milliseconds. Invalid entries approve nothing."""
    settings = set()
    for entry in text.split():
        name, has_value, value = entry.partition("=")
        with contextlib.suppress(ValueError):
            if name == PERIOD_FIELD:
                settings.add(Setting(name, str(parse_duration_ms(value))))
            elif name in RETENTION_SETTINGS and has_value:
                settings.add(Setting(name, topic_config.TOPIC_CONFIGS[name].normalise(value)))
    return frozenset(settings)


def retention_in_words(name: str, value: str) -> str:
    """Return the canonical value of a retention setting for people: `7 days`, `1.0 GiB`, `unlimited` or `compact`."""
    unit = topic_config.Unit.of(name)
    if unit is topic_config.Unit.NOTHING:
        return value or "empty"
    if int(value) < 0:
        return "unlimited"
    return duration_in_words(int(value)) if unit is topic_config.Unit.TIME else size(int(value))
