"""Checks the Kafka settings in the `spec.config` of a Topic or a Cluster, such as `retention.ms: 7d`.

A setting can arrive by three routes: from a Kafka client, from `strandline apply`, or from `kubectl apply`. All three must
accept the same values, so all are checked against the broker's own tables of settings. This module covers the two routes
that use manifests:

- `config_problems` checks a manifest in Python. It also suggests the closest name for an unknown setting, and checks
  combinations of settings.
- `kubectl apply` goes to the API server, which runs none of our code. It does evaluate rules in the Common Expression
  Language (CEL) that a CustomResourceDefinition (CRD) contains. `rules` therefore translates each setting's type and range
  into such a rule.

`make manifests` writes the rules to `crds/`, and a test checks that they are current.
"""

import re
import textwrap
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from strandline_cluster.model import CLUSTER, TOPIC
from strandline_cluster.settings import cluster_settings, topic_config
from strandline_cluster.settings.cluster_settings import CLUSTER_SETTINGS
from strandline_cluster.settings.topic_config import (
    LONG_MAX,
    TOPIC_CONFIGS,
    ConfigType,
    InvalidTopicConfig,
    TopicConfig,
    Unit,
    config_strings,
)
from strandline_cluster.validation.schema import Problem, definitions_directory

# The definitions of settings, by name.
Table = Mapping[str, TopicConfig]
# The topic settings for which a Cluster may set a default.
_TOPIC_DEFAULTS: Table = {name: config for name, config in TOPIC_CONFIGS.items() if not config.per_topic}
TABLES: Mapping[str, Table] = {TOPIC: TOPIC_CONFIGS, CLUSTER: {**_TOPIC_DEFAULTS, **CLUSTER_SETTINGS}}
"""The settings that `spec.config` accepts, by kind."""
# Settings that users tend to put into `spec.config` although they belong elsewhere. The key is the kind and the setting's
# name, and the value is the right field, which the error message names.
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

    `old` is the spec that this one replaces, or None for a new object. An unchanged config is not validated again, so a
    stored setting that is no longer valid does not prevent edits of the object's other fields.
    """
    if old is not None and old.get("config") == spec.get("config"):
        return
    given = config_strings(spec.get("config"))
    valid: dict[str, str] = {}
    for name, text in given.items():
        field = _MISPLACED.get((kind, name))
        if field:
            yield Problem(f"Unknown topic config name: {name}; set it in {field}", "spec.config")
            continue
        try:
            _validate_settings(kind, {name: text})
        except InvalidTopicConfig as error:
            yield Problem(str(error), "spec.config")
        else:
            valid[name] = text
    if len(valid) == len(given):
        # Each setting is valid by itself, so check their combination.
        try:
            _validate_settings(kind, valid)
        except InvalidTopicConfig as error:
            yield Problem(str(error), "spec.config")


def _validate_settings(kind: str, config: Mapping[str, str]) -> None:
    """Raise InvalidTopicConfig if the settings would be invalid in every cluster.

    A single manifest does not show which defaults it will inherit, or whether the cluster has a bucket. The settings get
    the benefit of the doubt in both cases, so they are checked as if tiered storage were available.
    """
    topic_settings = cluster_settings.topic_defaults(config) if kind == CLUSTER else config
    # Local retention must not exceed total retention. If the total is not set here, it comes from a default that is
    # unknown, so the local value is left out of the combined check and is only parsed.
    checked_alone = dict.fromkeys(
        f"local.retention.{unit}" for unit in ("ms", "bytes") if f"retention.{unit}" not in topic_settings
    )
    combined = {name: text for name, text in topic_settings.items() if name not in checked_alone}
    topic_config.validate(combined, tiering=True)
    for name in topic_settings.keys() & checked_alone.keys():
        topic_config.parse_value(name, topic_settings[name])
    if kind == CLUSTER:
        cluster_only = {name: text for name, text in config.items() if name not in _TOPIC_DEFAULTS}
        cluster_settings.validate(cluster_only, tiering=True)


# -- CEL rules ----------------------------------------------------------------------------------------------------------

# CEL has no local variables. The rules write `[value].all(x, condition)` or `[value].map(x, result)[0]` to name a value.
# In them, `k` is a setting's name, `x` its text, `n` its number, and `u` the suffix with its unit.
#
# The API server limits the estimated cost of rules, based on the longest possible value. Kubernetes 1.30 assumes 3 MiB
# regardless of maxLength, so the rules scan the whole value as rarely as possible.

# Every rule starts with this condition, which accepts a config that the write does not change. An object may be older than
# the rules and break one. Before about Kubernetes 1.33, even an update of its status would then fail.
_UNCHANGED = "oldSelf.orValue({}) == self"
# Tells a plain number from a number with a unit. It looks only at the last character, which costs less than a pattern.
_ENDS_WITH_DIGIT = "['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c))"
_NUMBER = "[0-9]+([.][0-9]+)?"
_FLOAT = "[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?"


class _Condition(NamedTuple):
    """What the value of one setting must satisfy."""

    expression: str
    """A CEL condition on the string `x`."""
    advice: str
    """What to write instead of an invalid value, for the error message."""


def rules(table: Table) -> list[dict[str, str]]:
    """Return the CEL rules for a map of settings: one for the names, and one for each setting's value."""
    return [_known_names_rule(table), *(_value_rule(config) for config in table.values())]


def _known_names_rule(table: Table) -> dict[str, str]:
    """Return the rule that rejects an unknown name. Its message suggests the names with the same first four letters."""
    names_by_prefix: dict[str, list[str]] = {}
    for name in table:
        names_by_prefix.setdefault(name[:4], []).append(name)
    suggestions = _cel_map(
        {prefix: f"'{' or '.join(similar)}'" for prefix, similar in names_by_prefix.items()}
    )
    names = _cel_strings(table)
    # `h` is the map of suggestions, and `p` is one of its prefixes.
    did_you_mean = "' (did you mean ' + h[h.filter(p, k.startsWith(p))[0]] + '?)'"
    hint = f"[{suggestions}].map(h, h.exists(p, k.startsWith(p)) ? {did_you_mean} : '')[0]"
    return {
        "rule": f"{_UNCHANGED} || self.all(k, k in {names})",
        "optionalOldSelf": "true",
        "reason": "FieldValueInvalid",
        "message": "unknown config name; Kafka's documentation of topic configurations has them all",
        "messageExpression": f"[self.filter(k, !(k in {names}))[0]].map(k, 'unknown config name: ' + k + {hint})[0]",
    }


def _cel_strings(texts: Iterable[str]) -> str:
    """Return a CEL list of strings."""
    return "[" + ", ".join(f"'{text}'" for text in texts) + "]"


def _cel_map(expressions: Mapping[str, str]) -> str:
    """Return a CEL map from strings to expressions."""
    return "{" + ", ".join(f"'{key}': {expression}" for key, expression in expressions.items()) + "}"


def _value_rule(config: TopicConfig) -> dict[str, str]:
    """Return the rule for one setting. It passes if the config is unchanged, lacks the setting, or has a valid value."""
    is_integer = config.type in (ConfigType.INT, ConfigType.LONG)
    expression, advice = _integer_condition(config) if is_integer else _non_integer_condition(config)
    value = f"string(self['{config.name}']).replace(' ', '')"
    return {
        "rule": f"{_UNCHANGED} || !('{config.name}' in self) || [{value}].all(x, {expression})",
        "optionalOldSelf": "true",
        "reason": "FieldValueInvalid",
        "message": f"{config.name}: write {advice}",
    }


def _integer_condition(config: TopicConfig) -> _Condition:
    """Return the condition that `x` is an integer in range. A time or a size may have a unit, as in `7d` or `1Gi`."""
    unit = Unit.of(config.name)
    type_maximum = LONG_MAX if config.type is ConfigType.LONG else (1 << 31) - 1
    maximum = type_maximum if config.maximum is None else int(config.maximum)
    minimum = -LONG_MAX if config.minimum is None else int(config.minimum)

    limits = []
    if config.minimum is not None:
        limits.append(f"at least {minimum}")
    if maximum != LONG_MAX:
        limits.append(f"at most {maximum}")
    advice = f"{unit.advice}; {' and '.join(limits)}" if limits else unit.advice

    in_range = f"{float(minimum)!r} <= n && n <= {float(maximum)!r}"
    if config.also_valid is not None:
        in_range = f"(n == {float(config.also_valid)!r} || {in_range})"
    # The number is parsed as a double, so that `1e6` is accepted, and must then be whole. `int(n)` fails beyond the range
    # of 64 bits, which ends just above 9.2e18, so larger numbers skip that test.
    without_unit = _if_matches(
        _FLOAT, f"[double(x)].all(n, (n > 9.2e18 || n == double(int(n))) && {in_range})"
    )
    if unit is Unit.TIME:
        with_unit = _duration_expression(must_be_positive=minimum > 0)
    elif unit is Unit.SIZE:
        with_unit = _size_expression(in_range)
    else:
        return _Condition(without_unit, advice)
    return _Condition(f"[x.lowerAscii()].all(x, {_ENDS_WITH_DIGIT} ? {without_unit} : {with_unit})", advice)


def _duration_expression(*, must_be_positive: bool) -> str:
    """Return a CEL condition that `x` is a duration such as `7d` or `1h30m`."""
    comparison = ">" if must_be_positive else ">="
    # CEL's `duration()` does not know days or weeks, so for those units only the number before the unit is checked.
    days = _if_matches(f"{_NUMBER}[dw]", f"double(x.substring(0, x.size() - 1)) {comparison} 0.0")
    shorter = _if_matches(f"({_NUMBER}(ms|[hms]))+", f"duration(x) {comparison} duration('0s')")
    return f"({days} || {shorter})"


def _size_expression(in_range: str) -> str:
    """Return a CEL condition that `x` is a size such as `1gi`, whose number of bytes `n` satisfies `in_range`."""
    factors = _cel_map({suffix: repr(float(factor)) for suffix, factor in Unit.SIZE.factors.items()})
    # The longest suffix comes first, because `kib` also ends with `b`.
    suffixes = _cel_strings(sorted(Unit.SIZE.factors, key=len, reverse=True))
    number = f"double(x.substring(0, x.size() - u.size())) * {factors}[u]"
    condition = f"[{suffixes}.filter(u, x.endsWith(u))[0]].all(u, [{number}].all(n, n >= 0.0 && {in_range}))"
    return _if_matches(f"{_NUMBER}(b|[kmgtp]i?b?)", condition)


def _if_matches(pattern: str, condition: str) -> str:
    """Return a CEL condition that evaluates `condition` only if `x` matches `pattern`, and is otherwise false.

    A conversion such as `double(x)` fails for malformed text. The API server would then show the conversion's error instead
    of the rule's helpful message, so every conversion is guarded by a pattern.
    """
    return f"(x.matches('^{pattern}$') && {condition})"


def _non_integer_condition(config: TopicConfig) -> _Condition:
    """Return the condition for a boolean, a fraction, a string or a list."""
    if config.type is ConfigType.BOOLEAN:
        return _Condition("x.lowerAscii() in ['true', 'false']", "true or false, in quotes")
    if config.type is ConfigType.DOUBLE:
        in_range = (
            f"double(x) >= {float(config.minimum or 0)!r} && double(x) <= {float(config.maximum or 0)!r}"
        )
        advice = f'a number from {config.minimum} to {config.maximum}, in quotes: "0.5"'
        return _Condition(_if_matches(_FLOAT, in_range), advice)
    if config.pattern is not None:
        pattern, advice = config.pattern
        return _Condition(f"x.matches('^({pattern})?$')", advice)
    if config.type is not ConfigType.LIST:
        return _Condition(
            f"x in [{', '.join(map(repr, config.choices))}]", f"one of {', '.join(config.choices)}"
        )
    if config.choices:
        item = "|".join(config.choices)
        return _Condition(
            f"x.matches('^(({item})(,({item}))*)?$')", f"a list of {' and '.join(config.choices)}"
        )
    # The remaining lists are those of throttled replicas: `*`, or pairs such as `0:1,1:2`.
    item = "[0-9]+:[0-9]+"
    return _Condition(f"x.matches('^([*]|{item}(,{item})*)?$')", "* or a list of partition:broker")


# -- writing the rules to the CRDs --------------------------------------------------------------------------------------

# The CRDs are not generated as a whole. These two comments enclose the part of a file that is.
_BEGIN = "# Written by `make manifests` from the broker's tables of settings:"
_END = "# (end of what is written)"
_BLOCK = re.compile(rf"(?P<indent> +){re.escape(_BEGIN)}\n.*?{re.escape(_END)}\n", re.DOTALL)
_WIDTH = 120


def with_rules(definition: str, table: Table) -> str:
    """Return the text of a CustomResourceDefinition with its generated rules replaced by those for `table`."""

    def block(match: re.Match[str]) -> str:
        indent = match["indent"]
        lines = [_BEGIN, "x-kubernetes-validations:"]
        for rule in rules(table):
            lines += _yaml_lines(rule, _WIDTH - len(indent))
        lines.append(_END)
        return "".join(f"{indent}{line}\n" for line in lines)

    text, block_count = _BLOCK.subn(block, definition)
    assert block_count == 1, "one map of settings in each definition"
    return text


def _yaml_lines(rule: Mapping[str, str], width: int) -> list[str]:
    """Return a rule as an item of a YAML list. Its expressions and messages are folded to fit into `width`."""
    text_indent = " " * 6
    lines = []
    for position, (key, text) in enumerate(rule.items()):
        start = f"  - {key}: " if position == 0 else f"    {key}: "
        if key in ("reason", "optionalOldSelf"):
            lines.append(start + text)
            continue
        lines.append(start + ">-")
        wrapped = textwrap.wrap(
            text, width - len(text_indent), break_long_words=False, break_on_hyphens=False
        )
        lines += [text_indent + line for line in wrapped]
    return lines


def write_rules() -> None:
    """Write the rules into the definitions of the source tree."""
    for kind, table in TABLES.items():
        path = definitions_directory() / f"{kind.lower()}s.yaml"
        path.write_text(with_rules(path.read_text(encoding="utf-8"), table), encoding="utf-8")
