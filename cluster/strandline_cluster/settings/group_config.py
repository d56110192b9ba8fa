"""Group configs (KIP-848, KIP-932, KIP-1071): names, types, defaults, valid values and documentation. Pure.

A group config overrides a broker setting for one consumer, share or streams group, such as its session timeout.
`GROUP_CONFIGS` defines the configs, `validate` checks the values that a user gives, and `effective` adds the defaults.

The Kafka admin API stores them in `ClusterState.groupConfigs`, and Users declare them (`effective_group_configs`).

Differences from Kafka: a share group starts at `earliest` and is `read_committed` by default. No client can choose these
settings, and Kafka's defaults would skip waiting jobs and run aborted ones.

Source: Apache Kafka 4.2, `GroupConfig`, `GroupCoordinatorConfig`, `ShareGroupConfig`; Kafka 4.3 for the limits of
deliveries and record locks and for renewals, and 4.4 for dead letters. The limits are the defaults of Kafka's broker
settings, such as `group.consumer.min.session.timeout.ms`.
"""

import re
from collections.abc import Mapping
from dataclasses import replace

from strandline_cluster.settings.topic_config import ConfigType, InvalidTopicConfig, suggest
from strandline_cluster.settings.topic_config import TopicConfig as ConfigKey

# A dead letter is a record that a broker writes to a separate topic when a share group gives up on a record.
DEAD_LETTER_TOPIC = "errors.deadletterqueue.topic.name"
DEAD_LETTER_COPY = "errors.deadletterqueue.copy.record.enable"
DEAD_LETTER_PRINCIPAL = "strandline.deadletterqueue.principal"
DEAD_LETTER_HOST = "strandline.deadletterqueue.host"
"""The principal and the host on whose behalf dead letters are written. Both are stored among a group's configs, but
clients and Users can neither describe nor set them.
"""
MAX_GROUP_NAME_BYTES = 249
"""The longest id of a group that has configs."""
# The following keys are not settings. Brokers use them in DescribeConfigs responses to report records that a group did
# not process.
LOST_KEY = "strandline.lost"
"""The key under which DescribeConfigs reports the records that were deleted before a consumer group read them."""
SKIPPED_KEY = "strandline.skipped"
"""The existing records that a consumer group has jumped over. The response for `LOST_KEY` includes this key."""
SKIPPED_START_KEY = "strandline.skipped-start"
SKIPPED_END_KEY = "strandline.skipped-end"
"""The offsets between which the skipped records are."""
JOIN_OFFSET_KEY = "strandline.join-offset"
"""The end that a partition without a commit had when it was first assigned. The response for `LOST_KEY` includes it."""
COUNTED_FROM_KEY = "strandline.counted-from"
EMPTY_OFFSETS_KEY = "strandline.empty-offsets"
"""A committed offset, and how many later offsets are known to have no record. The response for `LOST_KEY` includes both."""
ACTIVITY_KEY = "strandline.activity"
"""The key under which DescribeConfigs reports a group's progress, rebalances and expired locks."""
OBSTACLES_KEY = "strandline.obstacles"
"""The key under which DescribeConfigs reports the quotas and problems with which a broker holds up consumers."""
SHARE_DROPPED_KEY = "strandline.share.dropped"
SHARE_DEAD_LETTERS_KEY = "strandline.share.dead-letters"
SHARE_REJECTED_KEY = "strandline.share.rejected"
"""A share group's failed records on one broker. The response for `SHARE_LOST_KEY` includes these keys."""
SHARE_LOST_KEY = "strandline.share.lost"
"""Like `LOST_KEY`, for the deleted records that a share group has passed on one broker."""
DROPPED_PREFIX = "strandline.dropped."
"""Followed by `TOPIC-PARTITION`, this is the key under which DescribeConfigs reports a share group's dropped records."""
EXHAUSTED_PREFIX = "strandline.exhausted."
"""Followed by `TOPIC-PARTITION`, this is the key of the dropped records that wait for a requeue."""
MAX_EXHAUSTED_KEYS = 200
"""How many of those keys one request may name."""

# An ISO 8601 duration in days, hours, minutes and seconds, as in "by_duration:P1DT12H". Each `(?=.)` rejects a "P" or a
# "T" that nothing follows.
_BY_DURATION = re.compile(
    r"by_duration:P(?=.)([0-9]{1,18}D)?(T(?=.)([0-9]{1,18}H)?([0-9]{1,18}M)?([0-9]{1,18}(\.[0-9]{1,9})?S)?)?",
    re.ASCII,
)
AUTO_OFFSET_RESET = "share.auto.offset.reset"
ISOLATION_LEVEL = "share.isolation.level"
_LOCK_DURATION = "share.record.lock.duration.ms"


def _milliseconds(
    name: str, default: int, documentation: str, *, minimum: int, maximum: int, broker_name: str
) -> ConfigKey:
    return ConfigKey(
        name,
        ConfigType.INT,
        str(default),
        documentation,
        broker_synonyms=(broker_name,),
        minimum=minimum,
        maximum=maximum,
    )


def _session_timeout(kind: str) -> ConfigKey:
    return _milliseconds(
        f"{kind}.session.timeout.ms",
        45_000,
        f"Time without a heartbeat after which a member is removed from a {kind} group.",
        minimum=45_000,
        maximum=60_000,
        broker_name=f"group.{kind}.session.timeout.ms",
    )


def _heartbeat_interval(kind: str) -> ConfigKey:
    return _milliseconds(
        f"{kind}.heartbeat.interval.ms",
        5_000,
        f"Heartbeat interval for the members of a {kind} group.",
        minimum=5_000,
        maximum=15_000,
        broker_name=f"group.{kind}.heartbeat.interval.ms",
    )


_TABLE = (
    _heartbeat_interval("consumer"),
    _session_timeout("consumer"),
    ConfigKey(
        DEAD_LETTER_COPY,
        ConfigType.BOOLEAN,
        "false",
        "Whether a dead letter has the key and the value of the failed record.",
    ),
    ConfigKey(
        DEAD_LETTER_TOPIC,
        ConfigType.STRING,
        "",
        "Topic that gets a dead letter for each record that a share group rejects or delivers too often.",
        pattern=(r"[a-zA-Z0-9._-]{1,249}", "the name of a topic, such as dlq.jobs"),
    ),
    ConfigKey(
        AUTO_OFFSET_RESET,
        ConfigType.STRING,
        "earliest",
        "Where a share group starts reading a partition for which it has no offset: `earliest`, `latest`, or "
        "`by_duration:<ISO 8601 duration>` for that long ago.",
    ),
    ConfigKey(
        "share.delivery.count.limit",
        ConfigType.INT,
        "5",
        "Number of deliveries after which a share group gives up on an unacknowledged record.",
        broker_synonyms=("group.share.delivery.count.limit",),
        minimum=2,
        maximum=10,
    ),
    _heartbeat_interval("share"),
    ConfigKey(
        ISOLATION_LEVEL,
        ConfigType.STRING,
        "read_committed",
        "Whether a share group also gets records of transactions that are open or were aborted.",
        choices=("read_committed", "read_uncommitted"),
    ),
    ConfigKey(
        "share.partition.max.record.locks",
        ConfigType.INT,
        "2000",
        "Maximum number of records that a share group may have in flight in one partition.",
        broker_synonyms=("group.share.partition.max.record.locks",),
        minimum=100,
        maximum=4_000,
    ),
    _milliseconds(
        _LOCK_DURATION,
        30_000,
        "Time that a member of a share group has to acknowledge a record before others may get it.",
        minimum=15_000,
        maximum=60_000,
        broker_name="group.share.record.lock.duration.ms",
    ),
    ConfigKey(
        "share.renew.acknowledge.enable",
        ConfigType.BOOLEAN,
        "true",
        "Whether the members of a share group may renew the locks on their records.",
    ),
    _session_timeout("share"),
    _heartbeat_interval("streams"),
    ConfigKey(
        "streams.initial.rebalance.delay.ms",
        ConfigType.INT,
        "3000",
        "Time that a new streams group waits for more members before its first assignment.",
        broker_synonyms=("group.streams.initial.rebalance.delay.ms",),
        minimum=0,
    ),
    ConfigKey(
        "streams.num.standby.replicas",
        ConfigType.INT,
        "0",
        "Standby copies of each task's state in a streams group.",
        broker_synonyms=("group.streams.num.standby.replicas",),
        minimum=0,
        maximum=2,
    ),
    _session_timeout("streams"),
)


GROUP_CONFIGS: Mapping[str, ConfigKey] = {config.name: config for config in _TABLE}
"""Every group configuration by name, in alphabetical order."""


def exhausted_key(topic: str, partition: int) -> str:
    """Return the key of a share group's exhausted records in a partition."""
    return f"{EXHAUSTED_PREFIX}{topic}-{partition}"


def validate(configs: Mapping[str, str], lock_range_ms: tuple[int, int] | None = None) -> dict[str, str]:
    """Return the given configs in canonical form. `lock_range_ms` replaces the default limits of the lock duration.

    Raises InvalidTopicConfig, with a message for the user, for unknown names and values out of range.
    """
    checked = {}
    for name, text in configs.items():
        definition = GROUP_CONFIGS.get(name)
        if definition is None:
            raise InvalidTopicConfig(f"Unknown group config name: {name}{suggest(name, GROUP_CONFIGS)}")
        if name == _LOCK_DURATION and lock_range_ms is not None:
            definition = replace(definition, minimum=lock_range_ms[0], maximum=lock_range_ms[1])
        checked[name] = definition.normalise(text)
        if name == AUTO_OFFSET_RESET:
            _check_auto_offset_reset(definition, checked[name])
    return checked


def clamp_lock_duration(configs: Mapping[str, str], lock_range_ms: tuple[int, int]) -> Mapping[str, str]:
    """Return the configs with the nearest lock duration that is within a range."""
    text = configs.get(_LOCK_DURATION, "")
    if not text.isdecimal():
        return configs
    minimum_ms, maximum_ms = lock_range_ms
    return {**configs, _LOCK_DURATION: str(min(max(int(text), minimum_ms), maximum_ms))}


def effective(configs: Mapping[str, str]) -> dict[str, str]:
    """Return the value of every group config: the one in `configs`, or else the default."""
    return {name: configs.get(name, definition.default) for name, definition in GROUP_CONFIGS.items()}


def _check_auto_offset_reset(definition: ConfigKey, text: str) -> None:
    if text not in ("earliest", "latest") and not _BY_DURATION.fullmatch(text):
        raise definition.invalid_value(
            text,
            "must be 'earliest', 'latest' or 'by_duration:<PnDTnHnMn.nS>' with a duration that is not negative",
        )
