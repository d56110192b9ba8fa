"""Reads and writes JSON without changing a digit of any number.

Other parsers convert numbers to floats, which rounds large ids and amounts and turns 19.90 into 19.9.
`loads` instead keeps the text of each number in a `Number`, and `dumps` writes that text back. A command can therefore
parse a record and write it again without altering its data.

That is several times slower than orjson. Most records have ordinary numbers, so `loads_plain` and `try_compact` let
orjson parse a text, and accept the result if orjson writes the same text back.
"""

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
    members = dict(pairs)
    if len(members) < len(pairs):
        seen = set()
        for name, _ in pairs:
            if name in seen:
                raise ValueError(f"an object has the name {name!r} twice")
            seen.add(name)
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


def loads_plain(data: bytes) -> Any:
    """Return JSON with Python's own numbers, if that loses nothing. Otherwise return None: the caller must use `loads`."""
    import orjson

    try:
        value = orjson.loads(data)
        return value if _has_same_tokens(orjson.dumps(value), data) else None
    except orjson.JSONDecodeError, orjson.JSONEncodeError:
        return None


def try_compact(data: bytes) -> bytes | None:
    """Return `dumps(loads(data, unique_names=True))`, or None if the caller must compute that."""
    import orjson

    try:
        compact = orjson.dumps(orjson.loads(data))
    except orjson.JSONDecodeError, orjson.JSONEncodeError:
        return None
    return compact if _has_same_tokens(compact, data) else None


def _has_same_tokens(written: bytes, original: bytes) -> bool:
    """Return whether two valid texts differ only in spaces. Then no number has changed, and no repeated name is lost.

    Spaces within strings are ignored too, because orjson never changes a string.
    """
    return written == original or written.replace(b" ", b"") == original.replace(b" ", b"")


def load_at(text: str, start: int) -> tuple[Any, int]:
    """Parse the value that begins at an index of a longer text, and return it with the index after its end.

    Raises JSONDecodeError for a syntax error, and ValueError for another problem, such as a repeated name.
    """
    try:
        return _UNIQUE_DECODER.raw_decode(text, start)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def _as_fragment(number: Number) -> object:
    import orjson

    return orjson.Fragment(number.text)


def dumps(value: Any) -> bytes:
    """Return compact UTF-8 JSON, in which each `Number` appears as its original text. Raises ValueError."""
    import orjson

    try:
        # orjson would write a dataclass as an object. The option makes it pass each `Number` to the function instead,
        # and a Fragment is copied into the output as it is.
        return orjson.dumps(value, _as_fragment, orjson.OPT_PASSTHROUGH_DATACLASS)
    except orjson.JSONEncodeError as error:
        raise ValueError(str(error)) from None
