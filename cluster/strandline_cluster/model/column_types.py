"""Parses the column types that a user writes in a Table resource.

A Table writes a topic's records to an Iceberg table. If the records are JSON, the user declares a type for each column, in
this grammar:

    TYPE = one of `PRIMITIVES`
         | decimal(PRECISION, SCALE)
         | list<TYPE>
         | map<string, TYPE>
         | struct<NAME: TYPE, ...>

`parse_type` turns such a text into a tree of the classes below. For example, `list<struct<sku: string>>` becomes:

    ListOf(Struct((Column("sku", Primitive("string")),)))

An invalid text raises ValueError, with a message for the user.
"""

import re
from dataclasses import dataclass
from typing import Final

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
"""The types without parameters. They have Iceberg's names, except for `json`, a string with the text of any JSON value."""
MAX_DEPTH: Final = 16
"""How deeply types may be nested. The parser recurses once for each level."""
MAX_DECIMAL_DIGITS: Final = 38
"""The highest precision that Iceberg's decimal type supports."""
_PUNCTUATION: Final = frozenset("<>(),:")
# A token is one punctuation mark, or a word that ends at whitespace or punctuation.
_TOKEN: Final = re.compile(r"[<>(),:]|[^\s<>(),:]+")
# The token that the parser reads after the last real one.
_END: Final = ""


@dataclass(frozen=True)
class Primitive:
    """One of `PRIMITIVES`."""

    name: str


@dataclass(frozen=True)
class Decimal:
    """`decimal(PRECISION, SCALE)`: a number with `precision` digits, of which `scale` follow the decimal point."""

    precision: int
    scale: int


@dataclass(frozen=True)
class ListOf:
    """`list<TYPE>`."""

    element: ColumnType


@dataclass(frozen=True)
class MapOf:
    """`map<string, TYPE>`. The keys of a JSON object are always strings, so only the type of the values varies."""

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


type ColumnType = Primitive | Decimal | ListOf | MapOf | Struct


def parse_type(text: str) -> ColumnType:
    """Return the type that a text declares. Raises ValueError."""
    parser = _Parser(text)
    column_type = parser.read_type(depth=1)
    parser.expect(_END)
    return column_type


def struct_of(columns: list[Column]) -> Struct:
    """Return a struct with these columns. Raises ValueError if two names are equal or differ only in case.

    A query engine that ignores case could not tell such columns apart.
    """
    names: set[str] = set()
    for column in columns:
        if column.name.lower() in names:
            raise ValueError(f"the name {column.name!r} occurs twice, perhaps in another case")
        names.add(column.name.lower())
    return Struct(tuple(columns))


class _Parser:
    """A recursive-descent parser. Each method consumes the tokens of what it reads, and raises ValueError on a mistake."""

    def __init__(self, text: str) -> None:
        self._tokens = iter(_TOKEN.findall(text))

    def _next_token(self) -> str:
        return next(self._tokens, _END)

    def expect(self, *allowed: str) -> str:
        """Consume and return the next token, which must be one of `allowed`."""
        token = self._next_token()
        if token not in allowed:
            raise ValueError(f"expected {' or '.join(map(_quoted, allowed))}, but found {_quoted(token)}")
        return token

    def read_type(self, depth: int) -> ColumnType:
        """Read one whole type. `depth` is its level of nesting, which is 1 for the outermost type."""
        if depth > MAX_DEPTH:
            raise ValueError(f"the type has more than {MAX_DEPTH} levels")
        name = self._next_token()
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
        """Read the `(PRECISION, SCALE)` after the word "decimal"."""
        self.expect("(")
        precision = self._read_digit_count()
        self.expect(",")
        scale = self._read_digit_count()
        self.expect(")")
        if precision < max(scale, 1):
            raise ValueError("the precision of a decimal must be at least 1, and at least its scale")
        return Decimal(precision, scale)

    def _read_digit_count(self) -> int:
        token = self._next_token()
        if not re.fullmatch(r"[0-9]{1,2}", token) or int(token) > MAX_DECIMAL_DIGITS:
            raise ValueError(f"expected a number up to {MAX_DECIMAL_DIGITS}, but found {_quoted(token)}")
        return int(token)

    def _read_struct(self, depth: int) -> Struct:
        """Read the fields after `struct<`, up to and including the closing bracket."""
        columns = []
        while True:
            name = self._next_token()
            if name == _END or name in _PUNCTUATION:
                raise ValueError(f"expected the name of a field, but found {_quoted(name)}")
            self.expect(":")
            columns.append(Column(name, self.read_type(depth + 1)))
            if self.expect(",", ">") == ">":
                return struct_of(columns)


def _quoted(token: str) -> str:
    """Describe a token for an error message. A very long token is cut."""
    return repr(token[:60]) if token else "the end"
