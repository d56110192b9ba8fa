"""Decides whether a record passes the filters that a user has typed into the console's record search.

`records` calls this module for each record that it reads. There are two kinds of filter:

- A *text filter* looks for a text anywhere in the record. `contains` applies it.
- A *field filter* compares fields of a JSON record, as in `customer.name = Ada and total > 100`. `parse` turns it into
  one `Condition` for each `PATH OPERATOR VALUE`, and `matches` applies the conditions. `FieldScreen` rejects most
  records before that, at a fraction of the cost.

A path is a list of field names with dots between them. It selects from the record's value, or from the record's key if
its first name is `@key`. If a path passes through an array, it selects from every item, and one matching item is
enough. For example, `items.price > 10` matches `{"items": [{"price": 5}, {"price": 20}]}`. A record that is not JSON,
or that lacks the field, matches no condition, not even one with `!=`.
"""

import json
import operator
import re
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from typing import Any, Final, NamedTuple

import orjson

from strandline_client import exact_json

KEY: Final = "@key"
"""The first name of a path that selects from the record's key instead of its value."""
_MAX_CHARACTERS: Final = 2_000
_QUOTED: Final = r'"(?:[^"\\]|\\.)*"'
# One name in a path. A name that contains a dot, a space or an operator must be in double quotes.
_NAME: Final = rf'{_QUOTED}|[^\s."=!<>~]+'
# One condition, with the `and` that follows it. A value without quotes may contain spaces, so it extends to the next
# `and` or to the end of the filter.
_CONDITION: Final = re.compile(
    rf"""\s*(?P<path>(?:{_NAME})(?:\.(?:{_NAME}))*)\s*(?P<operator>==?|!=|<=?|>=?|~)\s*
    (?P<value>{_QUOTED}|'[^']*'|[^\s"'=<>].*?)(?:\s+(?:and|&&)\s+(?=\S)|\s*\Z)""",
    re.VERBOSE | re.IGNORECASE,
)
_MISJOINED_VALUE: Final = re.compile(r"""[^"'](.*\sand$|(?>.*?([\s,;]|&&|\|\|)).*[=<>~])""", re.IGNORECASE)
"""Matches an unquoted value that ends in `and` or has swallowed another condition. Without this check, `a = 1, b = 2`
would compare the field with the text "1, b = 2" and silently find nothing."""
_GROUPED_DIGITS: Final = re.compile(r"[-+]?[0-9][0-9.]*(,[0-9.]+)+")
"""A number with a comma, which may separate thousands or decimals."""
_NEAR_NUMBER: Final = re.compile(r"[-+$€£]?([0-9]+([ _'][0-9]+)*\.?[0-9]*|\.[0-9]+) ?[kKM%$€£]?")
"""What people write for a number, such as `1 000`, `.5` or `10k`. No number in a record has an order with such text."""
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]{1,6})?")
# A run of JSON escapes. The run is decoded as a whole, because two escapes can form one character (a surrogate pair).
_ESCAPES: Final = re.compile(rb'(?:\\u[0-9a-fA-F]{4}|\\["\\/bfnrt])+')
_OBJECT_START: Final = re.compile(rb"(\xef\xbb\xbf)?[\s\[]*\{")
"""The start of a JSON object or of an array of objects, after an optional byte-order mark."""
_MAX_SCREENED_BRACKETS: Final = 200
"""A value with more brackets may be nested too deeply for `matches`, which must then report that."""
_COMPARISONS: Final[dict[str, Callable[[Any, Any], bool]]] = {
    "=": operator.eq,
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


def fold_case(data: bytes) -> bytes:
    """Return text in a form that is the same for all letter cases. Bytes that are not UTF-8 stay as they are."""
    if data.isascii():
        return data.lower()
    return data.decode(errors="surrogateescape").casefold().encode(errors="surrogateescape")


def contains(data: bytes, folded: bytes) -> bool:
    """Return whether `data` contains, in any letter case, a text that the caller has passed through `fold_case`.

    A JSON encoder may have stored a character as an escape sequence, which the user would not type. If the stored bytes
    do not match, they are therefore searched again with the escapes decoded.
    """
    if folded in fold_case(data):
        return True
    if b"\\" not in data:
        return False
    resolved = _ESCAPES.sub(lambda match: json.loads(b'"%s"' % match[0]).encode(errors="replace"), data)
    return folded in fold_case(resolved)


class Condition(NamedTuple):
    """One comparison of a field filter, such as `total > 100`."""

    path: tuple[str, ...]
    """The field names and array indexes that lead to the field."""
    operator: str
    """A key of `_COMPARISONS`, or `~`, which means "contains" and ignores letter case."""
    text: str
    """The value to compare with, without its quotes."""
    number: Decimal | None
    """The same value as a number. It is None if the user put the value in quotes, or if the value is no number."""

    def holds(self, field: Any) -> bool:
        """Return whether one value from a record satisfies the comparison.

        A string that contains a number is compared as a number, because Protobuf's JSON format writes 64-bit integers
        as strings. Numbers are compared as decimals, so a long id is not rounded.
        """
        field_text = field if isinstance(field, str) else exact_json.dumps(field).decode()
        if self.operator == "~":
            return self.text.casefold() in field_text.casefold()
        compare = _COMPARISONS[self.operator]
        field_number = _parse_number(field_text)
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
        if match is None or _MISJOINED_VALUE.match(match["value"]):
            raise ValueError(
                "write the field filter as in customer.name = Ada and total > 100; its operators are =, !=, <, <=, >, "
                ">= and ~ (contains), and only `and` joins conditions; put text that contains an operator in quotes"
            )
        _reject_malformed_number(match["operator"], match["value"])
        path = _parse_path(match["path"])
        conditions.append(
            Condition(path, match["operator"], _unquote(match["value"]), _parse_number(match["value"]))
        )
        position = match.end()
    return tuple(conditions)


def _reject_malformed_number(comparison: str, value: str) -> None:
    """Raise ValueError for an unquoted value that is meant as a number, but would be compared as text."""
    if comparison == "~" or _NUMBER.fullmatch(value):
        return
    is_ordering = comparison[0] in "<>"
    if _GROUPED_DIGITS.fullmatch(value) or (is_ordering and _NEAR_NUMBER.fullmatch(value)):
        raise ValueError(
            f"{value} in the field filter is not a number; write it as in 1000 or 0.5, or put it in quotes to compare text"
        )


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


def matches(
    conditions: Sequence[Condition],
    key: bytes | None,
    value: bytes | None,
    on_invalid: Callable[[str], None] = lambda _: None,
) -> bool:
    """Return whether all conditions hold for a record. A path that begins with `@key` applies to the key.

    `on_invalid` receives the reason if the data begins like JSON with fields but cannot be parsed, as with `NaN`.
    """
    # The key and the value are each parsed once, and only if a condition needs them.
    documents: dict[str, Any] = {}
    try:
        for condition in conditions:
            if condition.path[0] == KEY:
                part, data, path = "key", key, condition.path[1:]
            else:
                part, data, path = "value", value, condition.path
            if part not in documents:
                documents[part] = exact_json.loads_plain(data or b"") or exact_json.loads(data or b"")
            if not any(map(condition.holds, _values_at(documents[part], path))):
                return False
    except (ValueError, RecursionError) as error:
        if _OBJECT_START.match(data or b""):
            on_invalid(f"they are not valid JSON ({error})")
        return False  # The data is not JSON, or is nested too deeply, so it has no field that could match.
    return True


class FieldScreen:
    """Recognizes values for which `matches` would return False without a call of `on_invalid`.

    The screen reads numbers as floats, which is fast but rounds them. Rounding can make two numbers equal, but it never
    reverses their order. The screen therefore decides only if the floats differ, and leaves the rest to `matches`.
    """

    def __init__(self, conditions: Sequence[Condition]) -> None:
        self._checks = [(condition.path, _rough_test(condition)) for condition in conditions]
        if any(condition.path[0] == KEY for condition in conditions):
            self._checks.clear()  # `matches` may have to report an invalid key.

    def rejects(self, value: bytes | None) -> bool:
        """Return whether the value is valid JSON that surely fails a condition."""
        if not self._checks or not value or _may_be_deep(value):
            return False
        try:
            document = orjson.loads(value)
        except orjson.JSONDecodeError:
            return False
        for path, may_hold in self._checks:  # noqa: SIM110 - a generator costs as much as the test
            if not any(map(may_hold, _values_at(document, path))):
                return True
        return False


def _may_be_deep(data: bytes) -> bool:
    is_long = len(data) > 2 * _MAX_SCREENED_BRACKETS
    return is_long and data.count(b"[") + data.count(b"{") > _MAX_SCREENED_BRACKETS


def _rough_test(condition: Condition) -> Callable[[Any], bool]:
    """Return a test of a field whose numbers may be rounded. It passes every field for which the condition holds."""
    compare = _COMPARISONS.get(condition.operator)
    limit = None if condition.number is None else float(condition.number)

    def may_hold(field: Any) -> bool:
        if type(field) is str:
            return condition.holds(field)
        if type(field) not in (int, float) or compare is None or limit is None:
            return True
        rounded = float(field)
        return rounded == limit or compare(rounded, limit)

    return may_hold


def _values_at(value: Any, path: Sequence[str]) -> Iterator[Any]:
    """Yield each value that `path` selects from the parsed JSON `value`, or nothing if the field is missing.

    In an array, a numeric step selects the item at that index. Any other step is applied to every item.
    """
    if isinstance(value, list):
        if path and re.fullmatch(r"[0-9]{1,9}", path[0]):
            index = int(path[0])
            value = value[index : index + 1]  # empty if the array is too short
            path = path[1:]
        for item in value:
            yield from _values_at(item, path)
    elif not path:
        yield value
    elif isinstance(value, dict) and path[0] in value:
        yield from _values_at(value[path[0]], path[1:])


def _parse_number(text: str) -> Decimal | None:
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
