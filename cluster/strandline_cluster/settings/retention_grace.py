"""Delays a change that shortens a topic's retention, so that a user can revert a mistake. Does no I/O.

A shorter retention deletes records permanently. Such a change waits for `Cluster.spec.retentionGracePeriod`
before it takes effect. Shortening the period itself waits too. This module defines the annotations that
store the waiting changes.

The operator records the period on the ClusterState (`RecordedPeriod`), and each delayed change on the topic's first
PartitionSet (`PendingChange`). Both are annotations, because an older CRD would drop a new field.

A user can skip the wait with an *approval*, which is an annotation that names the new values, separated by spaces:

    strandline.io/approve-retention: cleanup.policy=compact,delete retention.ms=86400000

On a Topic, an approval applies to that topic. On the Cluster, it applies to every topic that is about to get one of the
values, and it may also name a shorter `retentionGracePeriod`. The operator removes an approval once no change needs it,
so write it together with the change or afterwards. See docs/design/control-loop.md#the-retention-grace-period.
"""

import contextlib
import json
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from strandline_cluster.model import GROUP, MALFORMED
from strandline_cluster.settings import topic_config
from strandline_cluster.settings.cluster_settings import ClusterObjects
from strandline_cluster.settings.config_losses import RETENTION_SETTINGS
from strandline_cluster.validation.quantity import duration_in_words, parse_duration_ms, size

ANNOTATION_APPROVE_RETENTION: Final = f"{GROUP}/approve-retention"
PERIOD_FIELD: Final = "retentionGracePeriod"


class Setting(NamedTuple):
    """One entry of an approval. The value is in canonical spelling."""

    name: str
    value: str


class PendingChange(NamedTuple):
    """The values that a topic gets at the wall-clock time `until_ms`."""

    settings: frozenset[Setting]
    until_ms: int

    @classmethod
    def parse(cls, text: str) -> PendingChange | None:
        """Read the annotation. Return None if it is empty or malformed, which starts the period again."""
        if not text:
            return None
        try:
            fields = json.loads(text)
            return cls(parse_approval(fields["settings"]), int(fields["untilMs"]))
        except MALFORMED:
            return None

    def to_annotation(self) -> str:
        """Return the value of the annotation."""
        return json.dumps({"settings": format_approval(self.settings), "untilMs": self.until_ms})


class RecordedPeriod(NamedTuple):
    """The period in effect. If `until_ms` is set, the shorter period `next_ms` replaces it at that wall-clock time."""

    period_ms: int = 0
    next_ms: int = 0
    until_ms: int | None = None

    @classmethod
    def parse(cls, text: str) -> RecordedPeriod:
        """Read the annotation. If it is empty or malformed, only the Cluster's spec applies."""
        if not text:
            return cls()
        try:
            fields = json.loads(text)
            if "untilMs" not in fields:
                return cls(int(fields["periodMs"]))
            return cls(int(fields["periodMs"]), int(fields["nextMs"]), int(fields["untilMs"]))
        except MALFORMED:
            return cls()

    def to_annotation(self) -> str:
        """Return the value of the annotation, which is empty without a period."""
        if self.until_ms is not None:
            return json.dumps({"periodMs": self.period_ms, "nextMs": self.next_ms, "untilMs": self.until_ms})
        return json.dumps({"periodMs": self.period_ms}) if self.period_ms else ""


def grace_period_ms(objects: ClusterObjects) -> int:
    """Return how long a shorter retention must wait, or 0 if it applies at once.

    A longer period in the Cluster's spec applies immediately. After the spec shortens the period, the recorded one still
    applies, so that a single edit cannot both remove the protection and delete records.
    """
    declared_ms = objects.cluster.retention_grace_period_ms if objects.cluster is not None else 0
    recorded = RecordedPeriod.parse(objects.state.retention_period if objects.state is not None else "")
    return max(declared_ms, recorded.period_ms)


def approval_for(*configs: Mapping[str, str], period: str | None = None) -> str:
    """Return the annotation's value that approves the retention of these topic configs. Raises InvalidTopicConfig.

    Each config must include the Cluster's defaults and the tenant's limits, because an unset key has Kafka's default.
    `period` also approves that `spec.retentionGracePeriod`, which is the default if the field is removed.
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
