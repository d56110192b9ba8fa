"""Kafka 4.2's topic configs: names, types, defaults, valid values and documentation.

`TABLE` declares each config once, for the operator (Topic admission), the broker (CreateTopics, IncrementalAlterConfigs,
DescribeConfigs) and the validation rules of the CRDs. The descriptions are our own.

Values are strings everywhere, as in Kafka's protocol. A user may spell one value in many ways, so `validate` converts it to
its *canonical form*, the one spelling that is stored and compared. Three functions cover most uses:

    validate({"retention.ms": "12h"})          {"retention.ms": "43200000"}, which a `PartitionSet` stores
    effective({"retention.ms": "43200000"})    the same, plus the default of every config that is not set
    parse_value("retention.ms", "43200000")    43200000, as a Python value

An integer may be written as `604800000`, `604800000.0` or `6.048e+08`, which is how Helm renders it. Depending on the key's
suffix, a case-insensitive unit may follow:

- Keys that end in `ms` accept `ms`, `s`, `m` (minutes), `h`, `d` and `w`. The first four can be combined, as in `1h30m`.
- Keys that end in `bytes` accept `k`, `M`, `G`, `T`, `P` (powers of 1000) and `Ki`, `Mi`, `Gi`, `Ti`, `Pi` (powers of
  1024), with or without a `B`.

The value that is stored and shown to clients is always Kafka's plain number.

Source: Apache Kafka 4.2, `TopicConfig`, `LogConfig`, `ServerTopicConfigSynonyms`, `ConfigDef.parseType` and its
validators; KIP-405 for the tiered ones.
"""

import difflib
import math
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from enum import Enum, IntEnum
from fractions import Fraction
from typing import Any

from strandline_cluster.settings.mirroring import MIRROR_PROMOTED, MIRROR_SOURCE, SOURCE_PATTERN

Value = bool | int | float | str | tuple[str, ...]
"""A parsed config value. A list is a tuple of its items."""
LONG_MAX = (1 << 63) - 1
_INT_MAX = (1 << 31) - 1
_INTEGER = re.compile(r"[+-]?[0-9]{1,20}", re.ASCII)
# A number in floating-point notation, such as `6.048e+08`. It is accepted as an integer if it has no fraction.
_WHOLE_FLOAT = re.compile(r"[+-]?[0-9]{1,20}(\.[0-9]{0,20})?(e[+-]?[0-9]{1,2})?", re.ASCII)
_FLOAT = re.compile(r"[+-]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][+-]?[0-9]{1,4})?", re.ASCII)
# A partition and a broker id, such as `0:2`.
_THROTTLED_REPLICA = re.compile(r"[0-9]+:[0-9]+", re.ASCII)
# A number and its unit, such as `1.5h`. The value `1h30m` has two such parts.
_WITH_UNIT = re.compile(r"([0-9]{1,18}(?:[.][0-9]{1,9})?)([a-z]+)", re.ASCII)
# One part for each unit that can be combined, as in `1h2m3s4ms`.
_MAX_DURATION_PARTS = 4
# Special values of `local.retention.*`. The first is also valid for `retention.*`.
_UNLIMITED = -1
_SAME_AS_TOTAL = -2

_HOUR_MS = 3_600_000
_DAY_MS = 24 * _HOUR_MS
_LARGEST_JAVA_ARRAY = (1 << 31) - 9
_MIB = 1 << 20


class InvalidTopicConfig(ValueError):  # noqa: N818 - named after Kafka's INVALID_CONFIG
    """A topic configuration is unknown or out of range; the text is meant for the user."""


class Unit(Enum):
    """What an integer config measures, which decides the suffixes that its values may have.

    Each member has two attributes. `factors` maps each lower-case suffix to its number of milliseconds or bytes. `advice`
    completes the error message "write ..." for an invalid value.
    """

    NOTHING = (dict[str, int](), "a whole number")
    TIME = (
        {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000},
        "milliseconds, or a time such as 30s, 12h, 7d or 1h30m",
    )
    SIZE = (
        {"b": 1}
        | {f"{letter}{end}": 1024**power for power, letter in enumerate("kmgtp", 1) for end in ("ib", "i")}
        | {f"{letter}{end}": 1000**power for power, letter in enumerate("kmgtp", 1) for end in ("b", "")},
        "bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps of 1000)",
    )

    def __init__(self, factors: Mapping[str, int], advice: str) -> None:
        self.factors = factors
        self.advice = advice

    @classmethod
    def of(cls, key: str) -> Unit:
        """Return the dimension of a key from its last word, as in `retention.ms` or `lease_duration_ms`."""
        last_word = re.split(r"[._]", key)[-1]
        return {"ms": cls.TIME, "bytes": cls.SIZE}.get(last_word, cls.NOTHING)


def parse_whole_number(text: str, unit: Unit = Unit.NOTHING) -> int:
    """Parse an integer that is written plainly (`1500`), as a float (`1.5e3`) or with suffixes of `unit` (`1.5s`).

    With a suffix, a fraction of a millisecond or of a byte is rounded up. Raises ValueError with advice for the user.
    """
    word = text.strip().lower().replace(" ", "")
    if _INTEGER.fullmatch(word):
        return int(word)
    if _WHOLE_FLOAT.fullmatch(word):
        if float(word) == 2.0**63:
            return LONG_MAX  # this is how LONG_MAX comes back from a tool that stores numbers as floats
        number = Fraction(word)
        if number.denominator == 1:
            return int(number)
    parts = _WITH_UNIT.findall(word)
    # `findall` skips text that does not match, such as the sign in `-5s`, so check that the parts cover the whole word.
    is_fully_matched = "".join(digits + suffix for digits, suffix in parts) == word
    if not is_fully_matched or not _are_valid_suffixes([suffix for _, suffix in parts], unit):
        raise ValueError(f"write {unit.advice}")
    return math.ceil(sum(Fraction(digits) * unit.factors[suffix] for digits, suffix in parts))


def _are_valid_suffixes(suffixes: list[str], unit: Unit) -> bool:
    """Whether a value may have these unit suffixes, such as `h` and `m` in `1h30m`."""
    if not suffixes or any(suffix not in unit.factors for suffix in suffixes):
        return False
    if len(suffixes) == 1:
        return True
    # As in Go and Kubernetes durations, days and weeks cannot be combined with other units.
    return unit is Unit.TIME and len(suffixes) <= _MAX_DURATION_PARTS and {"d", "w"}.isdisjoint(suffixes)


def config_strings(values: Mapping[str, Any] | None) -> dict[str, str]:
    """Convert a manifest's config values to Kafka's strings. YAML numbers and booleans are formatted, and nulls dropped."""
    return {str(name): _text_of(value) for name, value in (values or {}).items() if value is not None}


def _text_of(value: object) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(int(value)) if isinstance(value, float) and value.is_integer() else str(value)


class ConfigType(IntEnum):
    """Value types, numbered as in DescribeConfigs v3+ (`DescribeConfigsResponse.ConfigType`)."""

    UNKNOWN = 0
    BOOLEAN = 1
    STRING = 2
    INT = 3
    SHORT = 4
    LONG = 5
    DOUBLE = 6
    LIST = 7
    CLASS = 8
    PASSWORD = 9


@dataclass(frozen=True, slots=True)
class TopicConfig:
    """The definition of one topic config."""

    name: str
    type: ConfigType
    default: str
    """Kafka's default as a string."""
    documentation: str
    """The description for users."""
    broker_synonyms: tuple[str, ...] = ()
    """The broker-level keys that set the default for all topics, most specific first."""
    minimum: float | None = None
    maximum: float | None = None
    also_valid: int | None = None
    """A value that is accepted although it is outside `minimum` and `maximum`."""
    choices: tuple[str, ...] = ()
    """The valid values of a string, or of each item of a list. Empty if any value is valid."""
    supported: bool = True
    """False if a value is validated and reported but has no effect. The documentation then explains why."""
    internal: bool = False
    """Whether the config exists only for tests. `effective` adds no default for it."""
    sensitive: bool = False
    """Whether the value is a secret that must not be shown. This is false for every topic config."""
    per_topic: bool = False
    """Whether the config makes sense only for a single topic, such as the source of a mirrored topic.

    Such a config has no cluster-wide default, and is described only for the topics that set it.
    """
    pattern: tuple[str, str] | None = None
    """A regular expression that a string must match unless it is empty, and the advice to give if it does not match."""

    def parse(self, text: str) -> Value:
        """Return the typed value of `text`. Raises InvalidTopicConfig if the value is invalid."""
        stripped = text.strip()
        value = _PARSERS[self.type](self, stripped)
        # In Python a bool is also an int, but it has no range to check.
        if isinstance(value, (int, float)) and not isinstance(value, bool):
            self._check_range(stripped, value)
        elif self.choices and not isinstance(value, bool):
            self._check_choices(value)
        elif self.pattern and stripped:
            expression, advice = self.pattern
            if not re.fullmatch(expression, stripped):
                raise self.invalid_value(stripped, f"write {advice}")
        return value

    def normalise(self, text: str) -> str:
        """Return the canonical form of a value. Raises InvalidTopicConfig."""
        value = self.parse(text)
        if isinstance(value, bool):
            return "true" if value else "false"
        if isinstance(value, tuple):
            return ",".join(value)
        return str(value)

    def invalid_value(self, text: str, why: str) -> InvalidTopicConfig:
        """Return the error for a bad value, in Kafka's words."""
        return InvalidTopicConfig(f"Invalid value {text} for configuration {self.name}: {why}")

    def _check_range(self, text: str, value: float) -> None:
        if self.also_valid is not None and value == self.also_valid:
            return
        if self.minimum is not None and not value >= self.minimum:
            raise self.invalid_value(text, f"Value must be at least {self.minimum}")
        if self.maximum is not None and not value <= self.maximum:
            raise self.invalid_value(text, f"Value must be no more than {self.maximum}")

    def _check_choices(self, value: Value) -> None:
        items = value if isinstance(value, tuple) else (value,)
        for item in items:
            if item not in self.choices:
                raise self.invalid_value(str(item), f"String must be one of: {', '.join(self.choices)}")


def _parse_boolean(config: TopicConfig, text: str) -> Value:
    lowered = text.lower()
    if lowered not in ("true", "false"):
        raise config.invalid_value(text, "Expected value to be either true or false")
    return lowered == "true"


def _parse_integer(config: TopicConfig, text: str) -> Value:
    limit = _INT_MAX if config.type is ConfigType.INT else LONG_MAX
    try:
        number = parse_whole_number(text, Unit.of(config.name))
    except ValueError as advice:
        raise config.invalid_value(text, f"Not a number of type {config.type.name}; {advice}") from None
    if not -limit - 1 <= number <= limit:
        raise config.invalid_value(text, f"Not a number of type {config.type.name}; the largest is {limit}")
    return number


def _parse_double(config: TopicConfig, text: str) -> Value:
    if not _FLOAT.fullmatch(text) or not math.isfinite(float(text)):
        raise config.invalid_value(text, "Not a number of type DOUBLE")
    return float(text)


def _parse_list(config: TopicConfig, text: str) -> Value:
    """Split a comma-separated list. Repeated items are dropped, and the order is kept."""
    if not text:
        return ()
    items = tuple(dict.fromkeys(item.strip() for item in text.split(",")))
    if "" in items:
        raise InvalidTopicConfig(f"Configuration '{config.name}' values must not be empty.")
    if config.name.endswith(".throttled.replicas") and items != ("*",):
        for item in items:
            if not _THROTTLED_REPLICA.fullmatch(item):
                raise config.invalid_value(
                    text,
                    "must be the literal '*' or a list of [partitionId]:[brokerId],...",
                )
    return items


_PARSERS: dict[ConfigType, Callable[[TopicConfig, str], Value]] = {
    ConfigType.BOOLEAN: _parse_boolean,
    ConfigType.STRING: lambda _config, text: text,
    ConfigType.INT: _parse_integer,
    ConfigType.LONG: _parse_integer,
    ConfigType.DOUBLE: _parse_double,
    ConfigType.LIST: _parse_list,
}


TABLE = (
    TopicConfig(
        "cleanup.policy",
        ConfigType.LIST,
        "delete",
        "What happens to old data: `delete` drops whole segments by age or size, `compact` keeps the "
        "latest record of every key, both together do both, and an empty list keeps everything.",
        broker_synonyms=("log.cleanup.policy",),
        choices=("compact", "delete"),
    ),
    TopicConfig(
        "compression.gzip.level",
        ConfigType.INT,
        "-1",
        "Has no effect, because the leader recompresses at the library's default level.",
        broker_synonyms=("compression.gzip.level",),
        minimum=1,
        maximum=9,
        also_valid=-1,
        supported=False,
    ),
    TopicConfig(
        "compression.lz4.level",
        ConfigType.INT,
        "9",
        "Has no effect, because the leader recompresses at the library's default level.",
        broker_synonyms=("compression.lz4.level",),
        minimum=1,
        maximum=17,
        supported=False,
    ),
    TopicConfig(
        "compression.type",
        ConfigType.STRING,
        "producer",
        "Codec of stored batches. `producer` keeps what the producer sent, which is also the fastest; "
        "any other value makes the leader recompress batches that arrive in another codec.",
        broker_synonyms=("compression.type",),
        choices=("uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"),
    ),
    TopicConfig(
        "compression.zstd.level",
        ConfigType.INT,
        "3",
        "Has no effect, because the leader recompresses at the library's default level.",
        broker_synonyms=("compression.zstd.level",),
        minimum=-131072,
        maximum=22,
        supported=False,
    ),
    TopicConfig(
        "delete.retention.ms",
        ConfigType.LONG,
        str(_DAY_MS),
        "How long tombstones (and transaction markers) stay in a compacted log, so that a reader that "
        "began at its start still sees them.",
        broker_synonyms=("log.cleaner.delete.retention.ms",),
        minimum=0,
    ),
    TopicConfig(
        "errors.deadletterqueue.group.enable",
        ConfigType.BOOLEAN,
        "false",
        "Whether share groups may write dead letters to this topic. Its own records never produce dead letters.",
        per_topic=True,
    ),
    TopicConfig(
        "file.delete.delay.ms",
        ConfigType.LONG,
        "60000",
        "Has no effect, because the files of a removed segment are deleted at once.",
        broker_synonyms=("log.segment.delete.delay.ms",),
        minimum=0,
        supported=False,
    ),
    TopicConfig(
        "flush.messages",
        ConfigType.LONG,
        str(LONG_MAX),
        "Has no effect, because the broker's sync mode (`flush`) decides when data reaches the disk, and "
        "`Fsync` syncs before every acknowledgement.",
        broker_synonyms=("log.flush.interval.messages",),
        minimum=1,
        supported=False,
    ),
    TopicConfig(
        "flush.ms",
        ConfigType.LONG,
        str(LONG_MAX),
        "Has no effect, because the broker's sync mode (`flush`) decides when data reaches the disk, and "
        "`Fsync` syncs before every acknowledgement.",
        broker_synonyms=("log.flush.interval.ms", "log.flush.scheduler.interval.ms"),
        minimum=0,
        supported=False,
    ),
    TopicConfig(
        "follower.replication.throttled.replicas",
        ConfigType.LIST,
        "",
        "Replicas that are throttled on the follower side, as partition:broker pairs or `*`. The "
        "broker's follower.replication.throttled.rate sets the limit.",
    ),
    TopicConfig(
        "index.interval.bytes",
        ConfigType.INT,
        "4096",
        "Bytes of log between two entries of the offset index.",
        broker_synonyms=("log.index.interval.bytes",),
        minimum=0,
    ),
    TopicConfig(
        "internal.segment.bytes",
        ConfigType.INT,
        str(1 << 30),
        "For tests: overrides segment.bytes below its minimum.",
        minimum=1,
        internal=True,
    ),
    TopicConfig(
        "leader.replication.throttled.replicas",
        ConfigType.LIST,
        "",
        "Replicas that are throttled on the leader side, as partition:broker pairs or `*`. The "
        "broker's leader.replication.throttled.rate sets the limit.",
    ),
    TopicConfig(
        "local.retention.bytes",
        ConfigType.LONG,
        "-2",
        "Bytes per partition that stay on local disks once they are in the bucket; -2 means the value "
        "of retention.bytes.",
        broker_synonyms=("log.local.retention.bytes",),
        minimum=-2,
    ),
    TopicConfig(
        "local.retention.ms",
        ConfigType.LONG,
        "-2",
        "Age up to which segments stay on local disks once they are in the bucket; -2 means the "
        "value of retention.ms.",
        broker_synonyms=("log.local.retention.ms",),
        minimum=-2,
    ),
    TopicConfig(
        "max.compaction.lag.ms",
        ConfigType.LONG,
        str(LONG_MAX),
        "Longest time that a record of a compacted topic may wait for compaction.",
        broker_synonyms=("log.cleaner.max.compaction.lag.ms",),
        minimum=1,
    ),
    TopicConfig(
        "max.decompressed.message.bytes",
        ConfigType.INT,
        str(_LARGEST_JAVA_ARRAY),
        "Largest record that a producer may send in a compressed batch, measured after decompression.",
        broker_synonyms=("max.decompressed.message.bytes",),
        minimum=1,
        maximum=_LARGEST_JAVA_ARRAY,
    ),
    TopicConfig(
        "max.message.bytes",
        ConfigType.INT,
        str(_MIB + 12),
        "Largest record batch that a producer may send, after compression.",
        broker_synonyms=("message.max.bytes",),
        minimum=0,
    ),
    TopicConfig(
        "message.timestamp.after.max.ms",
        ConfigType.LONG,
        str(_HOUR_MS),
        "How far a CreateTime timestamp may be ahead of the broker's clock.",
        broker_synonyms=("log.message.timestamp.after.max.ms",),
        minimum=0,
    ),
    TopicConfig(
        "message.timestamp.before.max.ms",
        ConfigType.LONG,
        str(LONG_MAX),
        "How far a CreateTime timestamp may be earlier than the broker's clock.",
        broker_synonyms=("log.message.timestamp.before.max.ms",),
        minimum=0,
    ),
    TopicConfig(
        "message.timestamp.type",
        ConfigType.STRING,
        "CreateTime",
        "Whether records keep the producer's timestamp or get the leader's append time.",
        broker_synonyms=("log.message.timestamp.type",),
        choices=("CreateTime", "LogAppendTime"),
    ),
    TopicConfig(
        "min.cleanable.dirty.ratio",
        ConfigType.DOUBLE,
        "0.5",
        "Share of a log that must be new since the last compaction before it is compacted again.",
        broker_synonyms=("log.cleaner.min.cleanable.ratio",),
        minimum=0,
        maximum=1,
    ),
    TopicConfig(
        "min.compaction.lag.ms",
        ConfigType.LONG,
        "0",
        "Minimum time that a record stays uncompacted.",
        broker_synonyms=("log.cleaner.min.compaction.lag.ms",),
        minimum=0,
    ),
    TopicConfig(
        "min.insync.replicas",
        ConfigType.INT,
        "1",
        "In-sync replicas that must have a record before acks=all succeeds and consumers see it. Unset: 2 with three or "
        "more replicas, and 1 with fewer.",
        broker_synonyms=("min.insync.replicas",),
        minimum=1,
    ),
    TopicConfig(
        MIRROR_PROMOTED,
        ConfigType.BOOLEAN,
        "false",
        "Ends the copy of a topic with mirror.source, aborts its open transactions and admits producers. "
        "It cannot be reverted.",
        per_topic=True,
    ),
    TopicConfig(
        MIRROR_SOURCE,
        ConfigType.STRING,
        "",
        "The cluster id and topic id from which a mirror copies this topic. Producers are rejected until "
        "mirror.promoted is set. It can be set only when the topic is created, and is never removed.",
        per_topic=True,
        pattern=(SOURCE_PATTERN, "CLUSTER-ID/TOPIC-ID of the source, as strandline mirror plan prints it"),
    ),
    TopicConfig(
        "preallocate",
        ConfigType.BOOLEAN,
        "false",
        "Has no effect, because segment files grow as data arrives.",
        broker_synonyms=("log.preallocate",),
        supported=False,
    ),
    TopicConfig(
        "remote.copy.lag.bytes",
        ConfigType.LONG,
        "-1",
        "Has no effect, because a delayed upload would leave records out of a restore.",
        minimum=-1,
        supported=False,
    ),
    TopicConfig(
        "remote.copy.lag.ms",
        ConfigType.LONG,
        "0",
        "Has no effect, because a delayed upload would leave records out of a restore.",
        minimum=-1,
        supported=False,
    ),
    TopicConfig(
        "remote.log.copy.disable",
        ConfigType.BOOLEAN,
        "false",
        "Stops uploads of a tiered topic; its records in the bucket stay readable.",
    ),
    TopicConfig(
        "remote.log.delete.on.disable",
        ConfigType.BOOLEAN,
        "false",
        "Has no effect, because switching tiering off deletes nothing from the bucket.",
        supported=False,
    ),
    TopicConfig(
        "remote.storage.enable",
        ConfigType.BOOLEAN,
        "false",
        "Whether sealed segments are uploaded to the bucket. Unset means true if the Cluster has a bucket. "
        "A compacted topic also stays on the volumes.",
    ),
    TopicConfig(
        "retention.bytes",
        ConfigType.LONG,
        "-1",
        "Bytes per partition above which the oldest segments are deleted; negative means no limit.",
        broker_synonyms=("log.retention.bytes",),
    ),
    TopicConfig(
        "retention.ms",
        ConfigType.LONG,
        str(7 * _DAY_MS),
        "Age at which a segment's records are deleted; -1 means never.",
        broker_synonyms=("log.retention.ms", "log.retention.minutes", "log.retention.hours"),
        minimum=-1,
    ),
    TopicConfig(
        "segment.bytes",
        ConfigType.INT,
        str(1 << 30),
        "Size at which a segment is sealed. Retention, compaction and upload work on sealed segments.",
        broker_synonyms=("log.segment.bytes",),
        minimum=_MIB,
    ),
    TopicConfig(
        "segment.index.bytes",
        ConfigType.INT,
        str(10 * _MIB),
        "Largest size of a segment's offset index; a full index seals the segment.",
        broker_synonyms=("log.index.size.max.bytes",),
        minimum=4,
    ),
    TopicConfig(
        "segment.jitter.ms",
        ConfigType.LONG,
        "0",
        "Maximum random time subtracted from segment.ms, so that partitions do not all roll at once.",
        broker_synonyms=("log.roll.jitter.ms", "log.roll.jitter.hours"),
        minimum=0,
    ),
    TopicConfig(
        "segment.ms",
        ConfigType.LONG,
        str(7 * _DAY_MS),
        "Age at which a segment is sealed even when it is not full.",
        broker_synonyms=("log.roll.ms", "log.roll.hours"),
        minimum=1,
    ),
    TopicConfig(
        "unclean.leader.election.enable",
        ConfigType.BOOLEAN,
        "false",
        "Whether a replica that may lack acknowledged records can lead when no other is left. It "
        "loses those records; an Event reports every such election.",
        broker_synonyms=("unclean.leader.election.enable",),
    ),
)


TOPIC_CONFIGS: Mapping[str, TopicConfig] = {config.name: config for config in TABLE}
"""Every topic configuration by name, in alphabetical order."""


# Kafka's defaults, from which `effective` starts.
_DEFAULTS = {
    name: config.default
    for name, config in TOPIC_CONFIGS.items()
    if not (config.internal or config.per_topic)
}


# Maps broker-level names, as used in server.properties, to topic config names.
_BROKER_NAMES = {synonym: config.name for config in TABLE for synonym in config.broker_synonyms}


def suggest(name: str, known: Iterable[str]) -> str:
    """Return ` (did you mean X?)` for the error about an unknown `name`, or an empty string if no known key is similar.

    Case and separators are ignored, so `retentionMs` finds `retention.ms`.
    """
    by_letters = {_letters(key): key for key in known}
    close = difflib.get_close_matches(_letters(name), by_letters, n=1, cutoff=0.75)
    return f" (did you mean {by_letters[close[0]]}?)" if close else ""


def _letters(name: str) -> str:
    """Return a key in lower case and without separators, so that its spellings compare as equal."""
    return name.strip().lower().translate(dict.fromkeys(map(ord, "._- ")))


def parse_value(name: str, text: str) -> Value:
    """Return the typed value of one configuration; raises InvalidTopicConfig (unknown name, bad value)."""
    return _definition_of(name).parse(text)


def validate(
    configs: Mapping[str, str], *, defaults: Mapping[str, str] | None = None, tiering: bool = False
) -> dict[str, str]:
    """Validate the given configs and return them in canonical form, as a `PartitionSet` stores them.

    Unset keys stay unset, so that a later change of the default applies to them and DescribeConfigs can report their
    source. `defaults` overrides Kafka's defaults for unset keys. `tiering` is whether the Cluster has a bucket.

    Raises InvalidTopicConfig for unknown names, malformed or out-of-range values, and combinations that Kafka rejects
    (`LogConfig.validate`).
    """
    checked: dict[str, str] = {}
    for name, text in configs.items():
        checked[name] = _definition_of(name).normalise(text)
    _check_combinations(effective(checked, defaults), tiering=tiering)
    return checked


def usable(
    configs: Mapping[str, str], *, defaults: Mapping[str, str] | None = None, tiering: bool = False
) -> dict[str, str]:
    """Like `validate`, but drop the invalid configs instead of raising, so that one mistake does not disable the others.

    If two configs contradict each other, the one that comes first in `configs` is kept.
    """
    try:
        return validate(configs, defaults=defaults, tiering=tiering)
    except InvalidTopicConfig:
        pass  # add the configs one by one, to find the invalid ones
    kept: dict[str, str] = {}
    for name, text in configs.items():
        try:
            kept = validate({**kept, name: text}, defaults=defaults, tiering=tiering)
        except InvalidTopicConfig:
            continue
    return kept


def effective(configs: Mapping[str, str], defaults: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return the value of every topic config, taken from `configs`, else from `defaults`, else from Kafka's defaults."""
    values = _DEFAULTS.copy()
    if defaults:
        values.update(defaults)
    values.update(configs)
    return values


def is_compacted(configs: Mapping[str, str]) -> bool:
    """Return whether the cleanup policy contains `compact`."""
    return "compact" in configs.get("cleanup.policy", "delete").split(",")


def _definition_of(name: str) -> TopicConfig:
    """Return the definition of a config. Raises InvalidTopicConfig for an unknown name, with a suggestion if possible."""
    config = TOPIC_CONFIGS.get(name)
    if config is None:
        topic_level_name = _BROKER_NAMES.get(name)
        hint = f" (did you mean {topic_level_name}?)" if topic_level_name else suggest(name, TOPIC_CONFIGS)
        raise InvalidTopicConfig(f"Unknown topic config name: {name}{hint}")
    return config


def _check_combinations(values: Mapping[str, str], *, tiering: bool) -> None:
    """Reject values that are valid alone but contradict each other. `values` must include the defaults."""
    min_lag_ms = int(values["min.compaction.lag.ms"])
    max_lag_ms = int(values["max.compaction.lag.ms"])
    if min_lag_ms > max_lag_ms:
        raise InvalidTopicConfig(
            f"conflict topic config setting min.compaction.lag.ms ({min_lag_ms}) > max.compaction.lag.ms ({max_lag_ms})"
        )
    if values["remote.storage.enable"] != "true":
        return
    if not tiering:
        raise InvalidTopicConfig(
            "remote.storage.enable=true needs a bucket: tiered storage is not configured for this cluster."
        )
    if is_compacted(values):
        return  # a compacted topic stays on the volumes in full, so `local.retention.*` does not apply
    for unit in ("bytes", "ms"):
        _check_local_retention(values, unit)


def _check_local_retention(values: Mapping[str, str], unit: str) -> None:
    """Check a tiered topic's retention on local disks against its total retention. `unit` is "bytes" or "ms".

    The local records are a part of all records, so the local retention cannot be the longer one. If uploads are disabled,
    both must be equal, because a record that left the disks early would not be in the bucket either.
    """
    name, total_name = f"local.retention.{unit}", f"retention.{unit}"
    local, total = int(values[name]), int(values[total_name])
    if local == _SAME_AS_TOTAL:
        return
    config = TOPIC_CONFIGS[name]
    is_total_limited = total > _UNLIMITED
    if is_total_limited and local == _UNLIMITED:
        raise config.invalid_value(
            str(local), f"Value must not be -1 as {total_name} value is set as {total}."
        )
    if is_total_limited and local > total:
        raise config.invalid_value(
            str(local), f"Value must not be more than {total_name} property value: {total}"
        )
    if values["remote.log.copy.disable"] == "true" and local != total:
        raise InvalidTopicConfig(
            f"With remote.log.copy.disable=true, {name} and {total_name} must be equal: "
            "nothing more is copied to the bucket."
        )
