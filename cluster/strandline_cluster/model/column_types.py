"""The types with which a Table declares the columns of JSON values, such as `list<struct<sku: string, count: int>>`."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final, TypeAlias

PRIMITIVES: Final = (
    "boolean",
    "int",
    "long",
    "float",
    "double",
    "string",
    "date",
    "timestamp",
    "timestamptz",
    "json",
)
"""Iceberg's names. `json` is a string with the text of any JSON value."""
MAX_DEPTH: Final = 16
MAX_DECIMAL_DIGITS: Final = 38
_PUNCTUATION: Final = frozenset("<>(),:")
_TOKEN: Final = re.compile(r"[<>(),:]|[^\s<>(),:]+")


@dataclass(frozen=True)
class Primitive:
    """One of `PRIMITIVES`."""

    name: str


@dataclass(frozen=True)
class Decimal:
    """`decimal(PRECISION, SCALE)`."""

    precision: int
    scale: int


@dataclass(frozen=True)
class ListOf:
    """`list<TYPE>`."""

    element: ColumnType


@dataclass(frozen=True)
class MapOf:
    """`map<string, TYPE>`."""

    value: ColumnType


@dataclass(frozen=True)
class Column:
    """A field of a JSON object."""

    name: str
    type: ColumnType


@dataclass(frozen=True)
class Struct:
    """`struct<NAME: TYPE, ...>`."""

    columns: tuple[Column, ...]


ColumnType: TypeAlias = Primitive | Decimal | ListOf | MapOf | Struct


def parse_type(text: str) -> ColumnType:
    """Return the type that a text declares. Raises ValueError."""
    parser = _Parser(text)
    column_type = parser.read_type(depth=1)
    parser.expect("")
    return column_type


def struct_of(columns: list[Column]) -> Struct:
    """Return a struct. Raises ValueError if a query engine could not tell two of the columns apart."""
    names: set[str] = set()
    for column in columns:
        if column.name.lower() in names:
            raise ValueError(f"the name {column.name!r} occurs twice, perhaps in another case")
        names.add(column.name.lower())
    return Struct(tuple(columns))


class _Parser:
    """Reads tokens from left to right. The empty token stands for the end of the text."""

    def __init__(self, text: str) -> None:
        self._tokens = iter(_TOKEN.findall(text))

    def _take(self) -> str:
        return next(self._tokens, "")

    def expect(self, *allowed: str) -> str:
        token = self._take()
        if token not in allowed:
            raise ValueError(f"expected {' or '.join(map(_quoted, allowed))}, but found {_quoted(token)}")
        return token

    def read_type(self, depth: int) -> ColumnType:
        if depth > MAX_DEPTH:
            raise ValueError(f"the type has more than {MAX_DEPTH} levels")
        name = self._take()
        if name in PRIMITIVES:
            return Primitive(name)
        if name == "decimal":
            return self._read_decimal()
        if name not in ("list", "map", "struct"):
            raise ValueError(
                f"{_quoted(name)} is not a type; use {', '.join(PRIMITIVES)}, decimal(P, S), list<TYPE>, "
                "map<string, TYPE> or struct<NAME: TYPE, ...>"
            )
        self.expect("<")
        if name == "struct":
            return self._read_struct(depth)
        if name == "map":
            self.expect("string")
            self.expect(",")
        inner = self.read_type(depth + 1)
        self.expect(">")
        return MapOf(inner) if name == "map" else ListOf(inner)

    def _read_decimal(self) -> Decimal:
        self.expect("(")
        precision = self._read_digit_count()
        self.expect(",")
        scale = self._read_digit_count()
        self.expect(")")
        if precision < max(scale, 1):
            raise ValueError("the precision of a decimal must be at least 1, and at least its scale")
        return Decimal(precision, scale)

    def _read_digit_count(self) -> int:
        token = self._take()
        if not re.fullmatch(r"[0-9]{1,2}", token) or int(token) > MAX_DECIMAL_DIGITS:
            raise ValueError(f"expected a number up to {MAX_DECIMAL_DIGITS}, but found {_quoted(token)}")
        return int(token)

    def _read_struct(self, depth: int) -> Struct:
        columns = []
        while True:
            name = self._take()
            if not name or name in _PUNCTUATION:
                raise ValueError(f"expected the name of a field, but found {_quoted(name)}")
            self.expect(":")
            columns.append(Column(name, self.read_type(depth + 1)))
            if self.expect(",", ">") == ">":
                return struct_of(columns)


def _quoted(token: str) -> str:
    return repr(token[:60]) if token else "the end"
