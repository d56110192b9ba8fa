"""Topic configurations are accepted and rejected exactly as in Kafka 4.2 (recorded from its LogConfig)."""

import re
from dataclasses import fields
from pathlib import Path

import pytest

from strandline_broker.log.config import LogConfig
from strandline_cluster.settings import topic_config
from strandline_cluster.settings.topic_config import InvalidTopicConfig

ROOT = Path(__file__).resolve().parents[3]


@pytest.mark.parametrize(
    ("name", "text", "stored"),
    [
        ("cleanup.policy", "", ""),
        ("cleanup.policy", "compact, delete", "compact,delete"),
        ("cleanup.policy", "delete,delete", "delete"),
        ("segment.bytes", " 1048576 ", "1048576"),
        ("segment.bytes", "+1048576", "1048576"),
        ("internal.segment.bytes", "4096", "4096"),
        ("segment.bytes", "64MiB", "67108864"),
        ("segment.bytes", "64 mi", "67108864"),
        ("segment.bytes", "64MB", "64000000"),
        ("retention.bytes", "1.5T", "1500000000000"),
        ("retention.bytes", "1Gi", "1073741824"),
        ("retention.ms", "7d", "604800000"),
        ("retention.ms", " 12H ", "43200000"),
        ("retention.ms", "1h30m", "5400000"),
        ("retention.ms", "2w", "1209600000"),
        ("retention.ms", "604800000.0", "604800000"),
        ("retention.ms", "6.048e+08", "604800000"),
        ("max.compaction.lag.ms", "9.223372036854776e+18", "9223372036854775807"),
        ("min.insync.replicas", "2.0", "2"),
        ("retention.bytes", "-5", "-5"),
        ("retention.ms", "-1", "-1"),
        ("preallocate", " TRUE ", "true"),
        ("compression.gzip.level", "-1", "-1"),
        ("compression.type", " gzip ", "gzip"),
        ("min.cleanable.dirty.ratio", "5e-1", "0.5"),
        ("leader.replication.throttled.replicas", "*", "*"),
        ("leader.replication.throttled.replicas", "0:1, 1:2", "0:1,1:2"),
    ],
)
def test_valid_values_come_back_in_canonical_spelling(name: str, text: str, stored: str) -> None:
    assert topic_config.validate({name: text}) == {name: stored}


@pytest.mark.parametrize(
    ("name", "text", "why"),
    [
        ("cleanup.policy", "Delete", "String must be one of: compact, delete"),
        ("cleanup.policy", ",", "must not be empty"),
        ("segment.bytes", "1048575", "Value must be at least 1048576"),
        ("segment.bytes", "1e6", "Value must be at least 1048576"),
        ("segment.bytes", "2GiB", "Not a number of type INT; the largest is 2147483647"),
        ("segment.bytes", "7d", "write bytes, or a size such as 64MiB"),
        ("retention.ms", "7x", "write milliseconds, or a time such as 30s, 12h, 7d or 1h30m"),
        ("retention.ms", "-7d", "write milliseconds"),
        ("retention.ms", "1.5", "write milliseconds"),
        ("min.insync.replicas", "1k", "write a whole number"),
        ("segment.bytes", "1_048_576", "Not a number of type INT"),
        ("max.message.bytes", "2147483648", "Not a number of type INT"),
        ("retention.ms", "9223372036854775808", "Not a number of type LONG"),
        ("retention.ms", "-2", "Value must be at least -1"),
        ("retention.ms", "", "Not a number of type LONG"),
        ("preallocate", "yes", "Expected value to be either true or false"),
        ("compression.gzip.level", "0", "Value must be at least 1"),
        ("compression.lz4.level", "18", "Value must be no more than 17"),
        ("compression.zstd.level", "-131073", "Value must be at least -131072"),
        ("compression.type", "GZIP", "String must be one of"),
        ("min.cleanable.dirty.ratio", "1.1", "Value must be no more than 1"),
        ("min.cleanable.dirty.ratio", "abc", "Not a number of type DOUBLE"),
        ("min.cleanable.dirty.ratio", "nan", "Not a number of type DOUBLE"),
        ("leader.replication.throttled.replicas", "x", "must be the literal"),
        ("message.timestamp.type", "createtime", "String must be one of"),
        ("min.insync.replicas", "0", "Value must be at least 1"),
        ("message.format.version", "2.8", "Unknown topic config name: message.format.version"),
        ("retention.mss", "1", r"Unknown topic config name: retention.mss \(did you mean retention.ms\?\)"),
        ("retentionMs", "1", r"\(did you mean retention.ms\?\)"),
        ("log.retention.hours", "1", r"\(did you mean retention.ms\?\)"),
    ],
)
def test_invalid_values_are_rejected_with_the_reason(name: str, text: str, why: str) -> None:
    with pytest.raises(InvalidTopicConfig, match=why):
        topic_config.validate({name: text})


@pytest.mark.parametrize(
    "configs",
    [
        {"min.compaction.lag.ms": "10", "max.compaction.lag.ms": "5"},
        {"remote.storage.enable": "true", "retention.ms": "100", "local.retention.ms": "101"},
        {"remote.storage.enable": "true", "retention.bytes": "100", "local.retention.bytes": "-1"},
        {
            "remote.storage.enable": "true",
            "remote.log.copy.disable": "true",
            "retention.ms": "100",
            "local.retention.ms": "10",
        },
    ],
)
def test_rejected_combinations(configs: dict[str, str]) -> None:
    with pytest.raises(InvalidTopicConfig):
        topic_config.validate(configs, tiering=True)


def test_tiering_needs_a_bucket() -> None:
    topic_config.validate({"remote.storage.enable": "true"}, tiering=True)
    with pytest.raises(InvalidTopicConfig, match="needs a bucket"):
        topic_config.validate({"remote.storage.enable": "true"})


def test_unusable_configs_are_dropped_and_the_rest_is_kept() -> None:
    given = {"retention.ms": "7d", "segment.ms": "soon", "retention.sm": "1", "remote.storage.enable": "true"}
    assert topic_config.usable(given) == {"retention.ms": "604800000"}
    lags = {"min.compaction.lag.ms": "2d", "max.compaction.lag.ms": "1d", "flush.ms": "1"}
    assert topic_config.usable(lags) == {"min.compaction.lag.ms": "172800000", "flush.ms": "1"}


def test_combinations_see_the_defaults() -> None:
    with pytest.raises(InvalidTopicConfig):
        topic_config.validate({"max.compaction.lag.ms": "5"}, defaults={"min.compaction.lag.ms": "10"})


def test_effective_prefers_the_topic_then_the_broker_then_kafka() -> None:
    values = topic_config.effective({"retention.ms": "1"}, {"retention.ms": "2", "segment.ms": "3"})
    assert (values["retention.ms"], values["segment.ms"], values["segment.bytes"]) == ("1", "3", "1073741824")
    assert "internal.segment.bytes" not in values


def test_defaults_are_valid() -> None:
    for config in topic_config.TOPIC_CONFIGS.values():
        assert config.normalise(config.default) == config.default
        assert config.documentation.endswith(".")
    assert list(topic_config.TOPIC_CONFIGS) == sorted(topic_config.TOPIC_CONFIGS)


def test_every_setting_is_applied_or_marked_as_ignored() -> None:
    paths = [*(ROOT / "broker").rglob("*.py"), *(ROOT / "cluster").rglob("*.py")]
    sources = {path: path.read_text(encoding="utf-8") for path in paths}
    table = Path(topic_config.__file__)
    obeyed = set()
    for name in topic_config.TOPIC_CONFIGS:
        # By its own name, or as the field of `LogConfig`, which is declared once and has to be used as well.
        used = re.compile(rf"[\"']{re.escape(name)}[\"']|\.{name.replace('.', '_')}\b")
        if any(used.search(text) for path, text in sources.items() if path != table):
            obeyed.add(name)
    assert obeyed == {name for name, config in topic_config.TOPIC_CONFIGS.items() if config.supported}


def test_logs_have_the_settings_of_the_table_and_its_defaults() -> None:
    names = {name.replace(".", "_") for name in topic_config.TOPIC_CONFIGS}
    assert {one.name for one in fields(LogConfig) if one.init} <= names, "declare it in `TABLE`, too"
    defaults = topic_config.effective({})
    del defaults["remote.storage.enable"]  # unset: as the Cluster has a bucket or not
    assert LogConfig.from_topic_config(defaults) == LogConfig()
