"""Reads and writes JSON without changing a digit of any number.

Other parsers convert numbers to floats, which rounds large ids and amounts and turns 19.90 into 19.9.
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
    raise ValueError(f"{name} is not a JSON number")


_DECODER = json.JSONDecoder(parse_int=Number, parse_float=Number, parse_constant=_reject_constant)


def loads(data: bytes) -> Any:
    """Parse UTF-8 JSON, with a `Number` for each number. Raises ValueError."""
    try:
        return _DECODER.decode(data.decode())
    except json.JSONDecodeError as error:
        raise ValueError(f"{error.msg} at column {error.colno}") from None
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def dumps(value: Any) -> bytes:
    """Return compact UTF-8 JSON. Raises ValueError."""
    import orjson

    try:
        return orjson.dumps(
            value, lambda number: orjson.Fragment(number.text), orjson.OPT_PASSTHROUGH_DATACLASS
        )
    except orjson.JSONEncodeError as error:
        raise ValueError(str(error)) from None
