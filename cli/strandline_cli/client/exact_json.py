"""Reads and writes JSON without changing a digit of any number.

Other parsers convert numbers to floats, which rounds large ids and amounts and turns 19.90 into 19.9.
`loads` instead keeps the text of each number in a `Number`, and `dumps` writes that text back. A command can therefore
parse a record and write it again without altering its data.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any, NoReturn


@dataclass(frozen=True, slots=True)
class Number:
    """A JSON number as it was written."""

    text: str


def _reject_constant(name: str) -> NoReturn:
    """Reject NaN and Infinity, which Python's parser accepts although JSON does not allow them."""
    raise ValueError(f"{name} is not a JSON number")


def _unique_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members = {}
    for name, value in pairs:
        if name in members:
            raise ValueError(f"an object has the name {name!r} twice")
        members[name] = value
    return members


_HOOKS: dict[str, Any] = {"parse_int": Number, "parse_float": Number, "parse_constant": _reject_constant}
_DECODER = json.JSONDecoder(**_HOOKS)
_UNIQUE_DECODER = json.JSONDecoder(**_HOOKS, object_pairs_hook=_unique_object)


def loads(data: bytes, *, unique_names: bool = False) -> Any:
    """Parse UTF-8 JSON, with a `Number` for each number. Raises ValueError.

    If an object repeats a name, its last value applies, unless `unique_names` makes that an error.
    """
    try:
        return (_UNIQUE_DECODER if unique_names else _DECODER).decode(data.decode())
    except json.JSONDecodeError as error:
        raise ValueError(f"{error.msg} at column {error.colno}") from None
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def load_at(text: str, start: int) -> tuple[Any, int]:
    """Parse the value that begins at an index of a longer text, and return it with the index after its end.

    Raises JSONDecodeError for a syntax error, and ValueError for another problem, such as a repeated name.
    """
    try:
        return _UNIQUE_DECODER.raw_decode(text, start)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def dumps(value: Any) -> bytes:
    """Return compact UTF-8 JSON, in which each `Number` appears as its original text. Raises ValueError."""
    import orjson

    try:
        # orjson would write a dataclass as an object. The option makes it pass each `Number` to the function instead,
        # and a Fragment is copied into the output as it is.
        return orjson.dumps(
            value, lambda number: orjson.Fragment(number.text), orjson.OPT_PASSTHROUGH_DATACLASS
        )
    except orjson.JSONEncodeError as error:
        raise ValueError(str(error)) from None
