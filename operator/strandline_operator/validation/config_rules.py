"""Kafka's settings in manifests (`spec.config`): checked here, and the CEL rules by which an API server checks them.

Both come from the broker's tables, so that `kubectl apply`, `strandline apply` and a Kafka client get the same answer.
`make manifests` writes the rules into `crds/`, and a test compares them. CEL cannot look for the nearest name, and knows
nothing of combinations: `config_problems` says more.
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator, Mapping
from typing import Any

from strandline_broker.cluster import cluster_settings, topic_config
from strandline_broker.cluster.cluster_settings import CLUSTER_SETTINGS
from strandline_broker.cluster.model import CLUSTER, TOPIC
from strandline_broker.cluster.topic_config import (
    LONG_MAX,
    TOPIC_CONFIGS,
    ConfigType,
    InvalidTopicConfig,
    TopicConfig,
    Unit,
    config_strings,
)
from strandline_operator.validation.schema import Problem, definitions_directory

Table = Mapping[str, TopicConfig]
TABLES: Mapping[str, Table] = {TOPIC: TOPIC_CONFIGS, CLUSTER: {**TOPIC_CONFIGS, **CLUSTER_SETTINGS}}
"""What `spec.config` of each kind may hold."""


def config_problems(kind: str, spec: Mapping[str, Any], old: Mapping[str, Any] | None) -> Iterator[Problem]:
    """Yield what is wrong with `spec.config`, as far as the object alone shows it.

    What stands in the `old` spec already is not judged again: an object can always be changed elsewhere.
    """
    if old is not None and old.get("config") == spec.get("config"):
        return
    given = config_strings(spec.get("config"))
    sound: dict[str, str] = {}
    for name, text in given.items():
        try:
            sound |= _checked(kind, {name: text})
        except InvalidTopicConfig as error:
            yield Problem(str(error), "spec.config")
    if len(sound) == len(given):
        try:
            _checked(kind, sound)
        except InvalidTopicConfig as error:
            yield Problem(str(error), "spec.config")


def _checked(kind: str, config: Mapping[str, str]) -> dict[str, str]:
    """Check settings without knowing the defaults that they will meet, nor whether there is a bucket."""
    topics = cluster_settings.topic_defaults(config) if kind == CLUSTER else config
    # A local retention is compared with the one in both tiers only where both are given.
    unknown = {
        f"local.retention.{unit}": "-2" for unit in ("ms", "bytes") if f"retention.{unit}" not in topics
    }
    combined = {name: text for name, text in topics.items() if name not in unknown}
    topic_config.validate(combined, tiering=True)
    for name in topics.keys() & unknown.keys():
        topic_config.parse_value(name, topics[name])
    if kind == CLUSTER:
        cluster_settings.validate({n: t for n, t in config.items() if n not in TOPIC_CONFIGS}, tiering=True)
    return dict(config)


# -- rules for API servers ------------------------------------------------------------------------------------------

# An API server bounds what rules may cost, by the longest text that a value could be: for Kubernetes 1.30 that is 3 MiB,
# whatever maxLength says. So there are few steps that read the whole text, and regular expressions only where nothing else
# does. A conversion that fails refuses the object with the rule's message.
# Servers before 1.33 or so let nobody write the status of an object that was stored before there were these rules, unless
# the rules themselves let pass what does not change.
_UNCHANGED = "oldSelf.orValue({}) == self"
_ENDS_WITH_DIGIT = "['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c))"


def rules(table: Table) -> list[dict[str, str]]:
    """Return the rules of a map of settings, `self`: one for the names, and one for the values of each."""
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
    holds, advice = _whole(config) if config.type in (ConfigType.INT, ConfigType.LONG) else _word(config)
    value = f"string(self['{config.name}']).replace(' ', '')"
    return {
        "rule": f"{_UNCHANGED} || !('{config.name}' in self) || [{value}].all(x, {holds})",
        "optionalOldSelf": "true",
        "reason": "FieldValueInvalid",
        "message": f"{config.name}: write {advice}",
    }


def _whole(config: TopicConfig) -> tuple[str, str]:
    """Return when the text `x` is a whole number in range, and what to write."""
    unit = Unit.of(config.name)
    bound = LONG_MAX if config.type is ConfigType.LONG else (1 << 31) - 1
    most = bound if config.maximum is None else int(config.maximum)
    least = -LONG_MAX if config.minimum is None else int(config.minimum)
    in_range = f"{float(least)!r} <= n && n <= {float(most)!r}"
    if config.also_valid is not None:
        in_range = f"(n == {float(config.also_valid)!r} || {in_range})"
    plain = f"[double(x)].all(n, (n > 9.2e18 || n == double(int(n))) && {in_range})"
    limits = [] if config.minimum is None else [f"at least {least}"]
    limits += [] if most == LONG_MAX else [f"at most {most}"]
    advice = "; ".join([unit.advice, " and ".join(limits)]) if limits else unit.advice
    if unit is Unit.TIME:
        above = ">" if least > 0 else ">="
        days = f"(x.endsWith('d') || x.endsWith('w')) ? double(x.substring(0, x.size() - 1)) {above} 0.0"
        # CEL's durations have no days; and its library for Python passes over what follows the first unit.
        known = "['h', 'm', 's'].exists(c, x.endsWith(c)) && !x.endsWith('us') && !x.endsWith('ns')"
        other = f"{days} : {known} && duration(x) {above} duration('0s')"
    elif unit is Unit.SIZE:
        factors = (
            "{" + ", ".join(f"'{suffix}': {float(factor)!r}" for suffix, factor in unit.factors.items()) + "}"
        )
        suffixes = (
            "[" + ", ".join(f"'{suffix}'" for suffix in sorted(unit.factors, key=len, reverse=True)) + "]"
        )
        number = f"double(x.substring(0, x.size() - u.size())) * {factors}[u]"
        other = f"[{suffixes}.filter(u, x.endsWith(u))[0]].all(u, [{number}].all(n, n >= 0.0 && {in_range}))"
    else:
        return plain, advice
    return f"[x.lowerAscii()].all(x, {_ENDS_WITH_DIGIT} ? {plain} : {other})", advice


def _word(config: TopicConfig) -> tuple[str, str]:
    """Return when the text `x` of a setting that is no whole number holds, and what to write."""
    if config.type is ConfigType.BOOLEAN:
        return "x.lowerAscii() in ['true', 'false']", "true or false, in quotes"
    if config.type is ConfigType.DOUBLE:
        in_range = (
            f"double(x) >= {float(config.minimum or 0)!r} && double(x) <= {float(config.maximum or 0)!r}"
        )
        return in_range, f'a number from {config.minimum} to {config.maximum}, in quotes: "0.5"'
    if config.type is not ConfigType.LIST:
        return f"x in [{', '.join(map(repr, config.choices))}]", f"one of {', '.join(config.choices)}"
    item = "|".join(config.choices) or "[0-9]+:[0-9]+"
    if config.choices:
        return f"x.matches('^(({item})(,({item}))*)?$')", f"a list of {' and '.join(config.choices)}"
    return f"x.matches('^([*]|{item}(,{item})*)?$')", "* or a list of partition:broker"


# -- into the definitions -------------------------------------------------------------------------------------------

_BEGIN = "# Written by `make manifests` from the broker's tables of settings:"
_END = "# (end of what is written)"
_BLOCK = re.compile(rf"(?P<indent> +){re.escape(_BEGIN)}\n.*?{re.escape(_END)}\n", re.DOTALL)
_WIDTH = 120


def with_rules(definition: str, table: Table) -> str:
    """Return the text of a CustomResourceDefinition with the rules that fit the table of settings."""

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
