"""The CRDs' validation rules for topic settings agree with the broker's table of settings."""

from typing import Any

import pytest

from strandline_cluster.validation.config_rules import TABLES, config_problems, rules, with_rules
from strandline_cluster.validation.schema import (
    definitions_directory,
    evaluate,
    with_optional,
)

TEXTS = [
    *("", "0", "1", " 1 ", "-1", "-2", "-3", "+5", "05", "1_000", "0x10", "1.0", "1.5", "604800000.0", "6.048e+08", "1e3"),
    *("1E-3", "9223372036854775807", "9.223372036854775807e+18", "2147483647", "2147483648", "1048575", "1048576"),
    *("7d", "7D", "7 d", "1h30m", "1h 30m", "1.5h", "0s", "0.5ms", "-7d", "7x", "7 days", "d", "2w", "1h30", "1d12h"),
    *("64MiB", "64Mi", "64mb", "1GB", "1Gi", "2GiB", "2G", "1k", "1ki", "5b", "1.5GiB", "100m", "1E", "-1k"),
    *("true", "TRUE", " false ", "yes", "compact", "Compact", "compact, delete", "compact,", "gzip", "GZIP", "CreateTime"),
    *("0.5", ".5", "5e-1", "1.1", "nan", "*", "0:1", "0:1, 1:2", "0:1,", "none"),
]  # fmt: skip


@pytest.mark.parametrize("kind", TABLES)
def test_the_definitions_have_the_rules_of_the_table(kind: str) -> None:
    text = (definitions_directory() / f"{kind.lower()}s.yaml").read_text(encoding="utf-8")
    assert text == with_rules(text, TABLES[kind]), "run: make manifests"


def holds(expression: str, config: dict[str, str]) -> bool:
    # An evaluation error fails the test, because the API server would show it instead of the rule's message.
    return evaluate(with_optional(expression, has_value=False), {"self": config}) is True


@pytest.mark.parametrize("kind", TABLES)
def test_rules_and_table_agree(kind: str) -> None:
    of_names, *of_values = rules(TABLES[kind])
    assert not holds(of_names["rule"], {"retention.sm": "1"})
    wrong = []
    for name, rule in zip(TABLES[kind], of_values, strict=True):
        assert rule["message"].startswith(f"{name}: write ")
        assert holds(of_names["rule"], {name: ""})
        accepted = {text for text in TEXTS if holds(rule["rule"], {name: text})}
        expected = {text for text in TEXTS if not list(config_problems(kind, {"config": {name: text}}, None))}
        assert 0 < len(expected) < len(TEXTS)
        wrong += [f"{name}={text!r}" for text in accepted ^ expected]
    assert wrong == []


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        ({"retention.sm": 1}, ["Unknown topic config name: retention.sm (did you mean retention.ms?)"]),
        ({"log.retention.hours": 1}, ["Unknown topic config name: log.retention.hours (did you mean retention.ms?)"]),
        ({"retention.sm": 1, "segment.ms": "x"}, ["Unknown topic config", "Invalid value x for configuration segment.ms"]),
        ({"min.compaction.lag.ms": "2d", "max.compaction.lag.ms": "1d"}, ["conflict topic config setting"]),
        ({"remote.storage.enable": "true", "retention.ms": "1d", "local.retention.ms": "2d"}, ["must not be more than"]),
        ({"remote.storage.enable": "true", "local.retention.ms": "30d"}, []),
        ({"retention.ms": 604800000.0, "retention.bytes": None}, []),
    ],
)  # fmt: skip
def test_the_config_problems_of_one_topic(config: dict[str, Any], expected: list[str]) -> None:
    found = [str(problem) for problem in config_problems("Topic", {"config": config}, None)]
    assert len(found) == len(expected)
    assert all(text in problem for text, problem in zip(expected, found, strict=True)), found


def test_stored_invalid_configs_do_not_block_updates() -> None:
    unknown = {"retention.sm": "1", "segment.ms": "soon"}
    for rule in rules(TABLES["Topic"]):
        expression = with_optional(rule["rule"], has_value=True)
        assert evaluate(expression, {"self": unknown, "oldSelf": unknown}) is True
    stored = {"config": {"retention.sm": "1"}}
    assert not list(config_problems("Topic", {**stored, "partitions": 2}, stored))
    assert list(config_problems("Topic", {"config": {"retention.sm": "2"}}, stored))
