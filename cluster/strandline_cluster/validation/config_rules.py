"""Validates the Kafka settings in `spec.config`, and generates the equivalent CEL rules for the API server.

Both use the broker's tables of settings, so `kubectl apply`, `strandline apply` and Kafka clients accept the same
values. `make manifests` writes the rules to `crds/`, and a test checks that they are current. `config_problems` reports
more than the rules do: it suggests the closest name and checks combinations of settings.
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator, Mapping
from typing import Any

from strandline_cluster import cluster_settings, topic_config
from strandline_cluster.cluster_settings import CLUSTER_SETTINGS
from strandline_cluster.model import CLUSTER, TOPIC
from strandline_cluster.topic_config import (
    LONG_MAX,
    TOPIC_CONFIGS,
    ConfigType,
    InvalidTopicConfig,
    TopicConfig,
    Unit,
    config_strings,
)
from strandline_cluster.validation.schema import Problem, definitions_directory

Table = Mapping[str, TopicConfig]
_TOPIC_DEFAULTS: Table = {name: config for name, config in TOPIC_CONFIGS.items() if not config.per_topic}
TABLES: Mapping[str, Table] = {TOPIC: TOPIC_CONFIGS, CLUSTER: {**_TOPIC_DEFAULTS, **CLUSTER_SETTINGS}}
"""The settings that `spec.config` accepts, by kind."""
# Kafka's settings that users expect in `spec.config`, by kind and name, with the field that takes their value.
_MISPLACED: Mapping[tuple[str, str], str] = {
    (CLUSTER, "num.partitions"): "spec.brokerConfig",
    (CLUSTER, "default.replication.factor"): "spec.brokerConfig",
    (TOPIC, "num.partitions"): "spec.partitions",
    (TOPIC, "partitions"): "spec.partitions",
    (TOPIC, "default.replication.factor"): "spec.replicas",
    (TOPIC, "replication.factor"): "spec.replicas",
    (TOPIC, "replicas"): "spec.replicas",
}


def config_problems(kind: str, spec: Mapping[str, Any], old: Mapping[str, Any] | None) -> Iterator[Problem]:
    """Yield the problems in `spec.config` that can be found without other objects.

    An unchanged config is not validated again, so the object's other fields always remain editable.
    """
    if old is not None and old.get("config") == spec.get("config"):
        return
    given = config_strings(spec.get("config"))
    valid: dict[str, str] = {}
    for name, text in given.items():
        if field := _MISPLACED.get((kind, name)):
            yield Problem(f"Unknown topic config name: {name}; set it in {field}", "spec.config")
            continue
        try:
            valid |= _checked(kind, {name: text})
        except InvalidTopicConfig as error:
            yield Problem(str(error), "spec.config")
    if len(valid) == len(given):
        try:
            _checked(kind, valid)
        except InvalidTopicConfig as error:
            yield Problem(str(error), "spec.config")


def _checked(kind: str, config: Mapping[str, str]) -> dict[str, str]:
    """Validate settings without assuming any cluster defaults or the absence of a bucket."""
    topics = cluster_settings.topic_defaults(config) if kind == CLUSTER else config
    # Compare local retention with total retention only if both are set.
    unknown = {
        f"local.retention.{unit}": "-2" for unit in ("ms", "bytes") if f"retention.{unit}" not in topics
    }
    combined = {name: text for name, text in topics.items() if name not in unknown}
    topic_config.validate(combined, tiering=True)
    for name in topics.keys() & unknown.keys():
        topic_config.parse_value(name, topics[name])
    if kind == CLUSTER:
        cluster_settings.validate({n: t for n, t in config.items() if n not in _TOPIC_DEFAULTS}, tiering=True)
    return dict(config)


# -- CEL rules ----------------------------------------------------------------------------------------------------------

# The API server limits the estimated cost of rules, based on the longest possible value. Kubernetes 1.30 assumes 3 MiB
# regardless of maxLength, so the rules scan the whole value as rarely as possible.
# Before about Kubernetes 1.33, status updates of an object that predates these rules fail unless the rules themselves
# accept an unchanged value.
_UNCHANGED = "oldSelf.orValue({}) == self"
_ENDS_WITH_DIGIT = "['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c))"
_NUMBER = "[0-9]+([.][0-9]+)?"
_FLOAT = "[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?"


def rules(table: Table) -> list[dict[str, str]]:
    """Return the CEL rules for a map of settings: one for the names, and one for each setting's value."""
    hints: dict[str, list[str]] = {}
    for name in table:
        hints.setdefault(name[:4], []).append(name)
    near = "{" + ", ".join(f"'{start}': '{' or '.join(names)}'" for start, names in hints.items()) + "}"
    names = "[" + ", ".join(f"'{name}'" for name in table) + "]"
    meant = "' (did you mean ' + h[h.filter(p, k.startsWith(p))[0]] + '?)'"
    hint = f"[{near}].map(h, h.exists(p, k.startsWith(p)) ? {meant} : '')[0]"
    of_names = {
        "rule": f"{_UNCHANGED} || self.all(k, k in {names})",
        "optionalOldSelf": "true",
        "reason": "FieldValueInvalid",
        "message": "unknown config name; Kafka's documentation of topic configurations has them all",
        "messageExpression": f"[self.filter(k, !(k in {names}))[0]].map(k, 'unknown config name: ' + k + {hint})[0]",
    }
    return [of_names, *(_rule_of(config) for config in table.values())]


def _rule_of(config: TopicConfig) -> dict[str, str]:
    holds, advice = (
        _integer_condition(config)
        if config.type in (ConfigType.INT, ConfigType.LONG)
        else _non_integer_condition(config)
    )
    value = f"string(self['{config.name}']).replace(' ', '')"
    return {
        "rule": f"{_UNCHANGED} || !('{config.name}' in self) || [{value}].all(x, {holds})",
        "optionalOldSelf": "true",
        "reason": "FieldValueInvalid",
        "message": f"{config.name}: write {advice}",
    }


def _integer_condition(config: TopicConfig) -> tuple[str, str]:
    """Return a CEL condition that the string `x` is an integer in range, and the advice for the error message."""
    unit = Unit.of(config.name)
    bound = LONG_MAX if config.type is ConfigType.LONG else (1 << 31) - 1
    most = bound if config.maximum is None else int(config.maximum)
    least = -LONG_MAX if config.minimum is None else int(config.minimum)
    in_range = f"{float(least)!r} <= n && n <= {float(most)!r}"
    if config.also_valid is not None:
        in_range = f"(n == {float(config.also_valid)!r} || {in_range})"
    plain = _if_matches(_FLOAT, f"[double(x)].all(n, (n > 9.2e18 || n == double(int(n))) && {in_range})")
    limits = [] if config.minimum is None else [f"at least {least}"]
    limits += [] if most == LONG_MAX else [f"at most {most}"]
    advice = "; ".join([unit.advice, " and ".join(limits)]) if limits else unit.advice
    if unit is Unit.TIME:
        above = ">" if least > 0 else ">="
        days = _if_matches(f"{_NUMBER}[dw]", f"double(x.substring(0, x.size() - 1)) {above} 0.0")
        shorter = _if_matches(f"({_NUMBER}(ms|[hms]))+", f"duration(x) {above} duration('0s')")
        # CEL durations have no days or weeks.
        other = f"({days} || {shorter})"
    elif unit is Unit.SIZE:
        factors = (
            "{" + ", ".join(f"'{suffix}': {float(factor)!r}" for suffix, factor in unit.factors.items()) + "}"
        )
        suffixes = (
            "[" + ", ".join(f"'{suffix}'" for suffix in sorted(unit.factors, key=len, reverse=True)) + "]"
        )
        number = f"double(x.substring(0, x.size() - u.size())) * {factors}[u]"
        other = f"[{suffixes}.filter(u, x.endsWith(u))[0]].all(u, [{number}].all(n, n >= 0.0 && {in_range}))"
        other = _if_matches(f"{_NUMBER}(b|[kmgtp]i?b?)", other)
    else:
        return plain, advice
    return f"[x.lowerAscii()].all(x, {_ENDS_WITH_DIGIT} ? {plain} : {other})", advice


def _if_matches(pattern: str, condition: str) -> str:
    """Guard a conversion of `x`, because the API server would report its failure instead of the rule's message."""
    return f"(x.matches('^{pattern}$') && {condition})"


def _non_integer_condition(config: TopicConfig) -> tuple[str, str]:
    """Return a CEL condition on the string `x` for a non-integer setting, and the advice for the error message."""
    if config.type is ConfigType.BOOLEAN:
        return "x.lowerAscii() in ['true', 'false']", "true or false, in quotes"
    if config.type is ConfigType.DOUBLE:
        in_range = (
            f"double(x) >= {float(config.minimum or 0)!r} && double(x) <= {float(config.maximum or 0)!r}"
        )
        return _if_matches(
            _FLOAT, in_range
        ), f'a number from {config.minimum} to {config.maximum}, in quotes: "0.5"'
    if config.pattern is not None:
        return f"x.matches('^({config.pattern[0]})?$')", config.pattern[1]
    if config.type is not ConfigType.LIST:
        return f"x in [{', '.join(map(repr, config.choices))}]", f"one of {', '.join(config.choices)}"
    item = "|".join(config.choices) or "[0-9]+:[0-9]+"
    if config.choices:
        return f"x.matches('^(({item})(,({item}))*)?$')", f"a list of {' and '.join(config.choices)}"
    return f"x.matches('^([*]|{item}(,{item})*)?$')", "* or a list of partition:broker"


# -- writing the rules to the CRDs --------------------------------------------------------------------------------------

_BEGIN = "# Written by `make manifests` from the broker's tables of settings:"
_END = "# (end of what is written)"
_BLOCK = re.compile(rf"(?P<indent> +){re.escape(_BEGIN)}\n.*?{re.escape(_END)}\n", re.DOTALL)
_WIDTH = 120


def with_rules(definition: str, table: Table) -> str:
    """Return the text of a CustomResourceDefinition with its generated rules replaced by those for `table`."""

    def block(found: re.Match[str]) -> str:
        indent = found["indent"]
        lines = [_BEGIN, "x-kubernetes-validations:"]
        for rule in rules(table):
            for number, (key, text) in enumerate(rule.items()):
                start = f"  {'  ' if number else '- '}{key}: "
                if key in ("reason", "optionalOldSelf"):
                    lines.append(start + text)
                    continue
                lines.append(start + ">-")
                width = _WIDTH - len(indent) - 6
                wrapped = textwrap.wrap(text, width, break_long_words=False, break_on_hyphens=False)
                lines += [f"      {line}" for line in wrapped]
        return "".join(f"{indent}{line}\n" for line in (*lines, _END))

    text, times = _BLOCK.subn(block, definition)
    assert times == 1, "one map of settings in each definition"
    return text


def write_rules() -> None:
    """Write the rules into the definitions of the source tree."""
    for kind, table in TABLES.items():
        path = definitions_directory() / f"{kind.lower()}s.yaml"
        path.write_text(with_rules(path.read_text(encoding="utf-8"), table), encoding="utf-8")
