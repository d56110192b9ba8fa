"""The console's filters on the content of records: text anywhere, and conditions on the fields of JSON.

A field filter is `PATH OPERATOR VALUE`, or several of them joined by `and`: `customer.name = Ada and total > 100`. A path
that passes through an array reaches each of its items, and a condition holds if it holds for any value that it reaches.
"""

from __future__ import annotations

import json
import operator
import re
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from typing import Any, Final, NamedTuple

from strandline_cli.client import exact_json

KEY: Final = "@key"
_MAX_CHARACTERS: Final = 2_000
_QUOTED: Final = r'"(?:[^"\\]|\\.)*"'
_NAME: Final = rf'{_QUOTED}|[^\s."=!<>~]+'
_CONDITION: Final = re.compile(
    rf"""\s*(?P<path>(?:{_NAME})(?:\.(?:{_NAME}))*)\s*(?P<operator>==?|!=|<=?|>=?|~)\s*
    (?P<value>{_QUOTED}|'[^']*'|[^\s"'=<>].*?)(?:\s+(?:and|&&)\s+(?=\S)|\s*\Z)""",
    re.VERBOSE | re.IGNORECASE,
)
_JOINED: Final = re.compile(r"""[^"'].*(\s(or|\|\|)\s.*[=<>~]|\sand$)""", re.IGNORECASE)
"""A value without quotes that is more likely a mistake than a text."""
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]{1,6})?")
_ESCAPES: Final = re.compile(rb'(?:\\u[0-9a-fA-F]{4}|\\["\\/bfnrt])+')
_COMPARISONS: Final[dict[str, Callable[[Any, Any], bool]]] = {
    "=": operator.eq,
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


def contains(data: bytes, lowered: bytes) -> bool:
    """Return whether data has a text, as it is stored or with JSON's escapes resolved. ASCII case is ignored."""
    if lowered in data.lower():
        return True
    if b"\\" not in data:
        return False
    resolved = _ESCAPES.sub(lambda match: json.loads(b'"%s"' % match[0]).encode(errors="replace"), data)
    return lowered in resolved.lower()


class Condition(NamedTuple):
    """A comparison of a field with `text`. `number` is set if the text was typed as a number."""

    path: tuple[str, ...]
    operator: str
    text: str
    number: Decimal | None

    def holds(self, field: Any) -> bool:
        """Compare one value. Numbers are compared exactly, even if the JSON has them in strings.

        Protobuf's JSON format writes 64-bit numbers as strings.
        """
        field_text = field if isinstance(field, str) else exact_json.dumps(field).decode()
        if self.operator == "~":
            return self.text.casefold() in field_text.casefold()
        compare = _COMPARISONS[self.operator]
        field_number = _number(field_text)
        if self.number is not None and field_number is not None:
            return compare(field_number, self.number)
        is_ordering = self.operator not in ("=", "==", "!=")
        are_both_strings = self.number is None and isinstance(field, str)
        if is_ordering and not are_both_strings:
            return False  # Only two numbers or two strings have an order.
        return compare(field_text, self.text)


def parse(text: str) -> tuple[Condition, ...]:
    """Parse a field filter. Raises ValueError."""
    if len(text) > _MAX_CHARACTERS:
        raise ValueError(f"the field filter is longer than {_MAX_CHARACTERS} characters")
    conditions, position = [], 0
    while text[position:].strip():
        match = _CONDITION.match(text, position)
        if match is None or _JOINED.match(match["value"]):
            raise ValueError(
                "write the field filter as in customer.name = Ada and total > 100; its operators are =, !=, <, <=, >, "
                ">= and ~ (contains), and only `and` joins conditions"
            )
        path = _parse_path(match["path"])
        conditions.append(
            Condition(path, match["operator"], _unquote(match["value"]), _number(match["value"]))
        )
        position = match.end()
    return tuple(conditions)


def _parse_path(text: str) -> tuple[str, ...]:
    """Return the names and array indexes of a path. Raises ValueError."""
    path: list[str] = []
    for name in re.findall(_NAME, text.removeprefix("$.")):
        # A path reaches every item of an array anyway, so JSONPath's `[*]` and jq's `[]` add no step.
        steps = [name] if name.startswith('"') else re.split(r"\[(?:([0-9]+)|\*?)\]", name)
        path += [_unquote(step) for step in steps if step]
    if not path:
        raise ValueError(f"{text} in the field filter names no field")
    return tuple(path)


def matches(conditions: Sequence[Condition], key: bytes | None, value: bytes | None) -> bool:
    """Return whether all conditions hold for a record. A path that begins with `@key` applies to the key."""
    # The key and the value are each parsed once, and only if a condition needs them.
    documents: dict[str, Any] = {}
    try:
        for condition in conditions:
            if condition.path[0] == KEY:
                part, data, path = "key", key, condition.path[1:]
            else:
                part, data, path = "value", value, condition.path
            if part not in documents:
                documents[part] = exact_json.loads(data or b"")
            if not any(map(condition.holds, _reach(documents[part], path))):
                return False
    except (ValueError, RecursionError):
        return False
    return True


def _reach(value: Any, path: Sequence[str]) -> Iterator[Any]:
    """Yield each value that a path reaches. In an array, a numeric step selects one item, and other steps apply to all."""
    if isinstance(value, list):
        if path and re.fullmatch(r"[0-9]{1,9}", path[0]):
            index = int(path[0])
            value = value[index : index + 1]  # empty if the array is too short
            path = path[1:]
        for item in value:
            yield from _reach(item, path)
    elif not path:
        yield value
    elif isinstance(value, dict) and path[0] in value:
        yield from _reach(value[path[0]], path[1:])


def _number(text: str) -> Decimal | None:
    return Decimal(text) if _NUMBER.fullmatch(text) else None


def _unquote(text: str) -> str:
    """Remove single quotes, or parse double quotes as a JSON string. Raises ValueError."""
    if text[0] == "'":
        return text[1:-1]
    if text[0] != '"':
        return text
    try:
        return str(json.loads(text))
    except ValueError:
        raise ValueError(
            f"{text} in the field filter is not a JSON string; write a backslash twice"
        ) from None
