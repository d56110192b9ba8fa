"""Chooses the shape of JSON from a sample of values, and from the JSON Schemas of the topic if it has any.

Arrow's own inference is not used, because one bad value fails it, and because it reads some strings as timestamps.

Each position in the documents, such as `lines[*].price`, collects evidence. What a schema declares for a position decides.
Otherwise the position gets the type that holds most of its values, so that a few bad values in the sample become errors
instead of changing the type for all rows. A position without a clear type becomes JSON text, which holds every value.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable
from typing import Any, Final, NamedTuple
from urllib.parse import unquote

from strandline_cli.client.exact_json import Number
from strandline_cli.schemas.columnar import shapes
from strandline_cli.schemas.columnar.json_values import MAX_EXACT_INTEGER, parse
from strandline_cli.schemas.columnar.shapes import ListOf, Record, Shape, Union
from strandline_cli.schemas.model import Schema, SchemaError

MIN_SHARE: Final = 0.9
"""The share of a position's values that its type must hold."""
MAX_NAMES: Final = 1_000
"""An object with more names than this is probably a map, whose names are data."""
_KINDS: Final = {bool: "boolean", str: "string", dict: "object", list: "array"}
# The kinds of values that each type holds. If two types hold equally many values, the first one is chosen.
_HELD_KINDS: Final = {
    "boolean": ["boolean"],
    "string": ["string"],
    "object": ["object"],
    "array": ["array"],
    "integer": ["small", "small negative", "large", "large negative"],
    "unsigned": ["small", "large", "unsigned"],
    "number": ["small", "small negative", "fraction"],
}
_SCALARS: Final = {
    "boolean": shapes.BOOLEAN,
    "string": shapes.STRING,
    "integer": shapes.LONG,
    "unsigned": shapes.UNSIGNED_LONG,
    "number": shapes.DOUBLE,
}
_MAX_INTEGER_CHARACTERS: Final = 20
"""No 64-bit integer has a longer text."""


class _Position:
    """The evidence for one position in the documents."""

    __slots__ = ("declared", "fields", "is_free_form", "item", "kinds")

    def __init__(self) -> None:
        self.kinds: Counter[str] = Counter()
        """How many values of each kind the sample has."""
        self.declared: set[str] = set()
        """The types that the schemas allow."""
        self.is_free_form = False
        """Whether the position is recursive, too deep, or a map."""
        self.fields: dict[str, _Position] = {}
        """The positions of the members, if objects occur here."""
        self.item: _Position | None = None
        """The position of the items, if arrays occur here."""

    def field(self, name: str) -> _Position:
        """Return the position of an object's member, and add it if it is new."""
        if name not in self.fields:
            self.fields[name] = _Position()
        return self.fields[name]

    def items(self) -> _Position:
        """Return the position of an array's items, and add it if it is new."""
        if self.item is None:
            self.item = _Position()
        return self.item


def infer(sample: Iterable[bytes], schemas: Iterable[Schema]) -> Shape:
    """Return the shape for these values and schemas. Raises SchemaError if it would be too large."""
    root = _Position()
    for schema in schemas:
        _Declarations(schema).add_to(root)
    for data in sample:
        try:
            value = parse(data)
        except SchemaError:
            continue
        if value is not None:
            _observe(root, value, 0)
    return _choose(root, shapes.SizeLimit())


def _observe(position: _Position, value: Any, depth: int) -> None:
    """Add a value other than null, and all values inside it, to the evidence."""
    kind = _number_kind(value.text) if type(value) is Number else _KINDS[type(value)]
    position.kinds[kind] += 1
    if position.is_free_form or kind not in ("object", "array"):
        return
    if depth >= shapes.MAX_DEPTH:
        position.is_free_form = True
    elif kind == "array":
        for item in value:
            if item is not None:
                _observe(position.items(), item, depth + 1)
    else:
        for name, member in value.items():
            field = position.fields.get(name) or position.field(name)  # A known name needs no method call.
            if member is not None:
                _observe(field, member, depth + 1)
        if len(position.fields) > MAX_NAMES and "object" not in position.declared:
            position.is_free_form = True
            position.fields.clear()


def _number_kind(digits: str) -> str:
    """Classify a number by the types that hold it exactly.

    A double holds a "small" integer, and a signed long holds a "large" one. Only an unsigned long holds an "unsigned"
    integer, and no type holds a "huge" one.
    """
    if not digits.lstrip("-").isdigit():
        return "fraction"
    if len(digits) > _MAX_INTEGER_CHARACTERS:
        return "huge"
    number = int(digits)
    if abs(number) <= MAX_EXACT_INTEGER:
        return "small negative" if number < 0 else "small"
    if -(1 << 63) <= number < 1 << 63:
        return "large negative" if number < 0 else "large"
    return "unsigned" if 0 < number < 1 << 64 else "huge"


def _choose(position: _Position | None, limit: shapes.SizeLimit) -> Shape:
    """Return the shape for the evidence at a position."""
    limit.count(0)
    if position is None or position.is_free_form:
        return shapes.JSON_TEXT
    types = [name for name in _HELD_KINDS if name in position.declared]
    if not types:
        types = _observed_types(position.kinds)
    if "number" in types and "integer" in types:
        types.remove("integer")
    branches = [_shape_of(name, position, limit) for name in types]
    if not branches or shapes.JSON_TEXT in branches:
        return shapes.JSON_TEXT
    if len(branches) == 1:
        return branches[0]
    return Union({branch.name: branch for branch in branches})


def _observed_types(kinds: Counter[str]) -> list[str]:
    """Return the one type that holds enough of the values, or none."""
    held_counts = {}
    for type_name, held_kinds in _HELD_KINDS.items():
        held_counts[type_name] = sum(kinds[kind] for kind in held_kinds)
    best = max(held_counts, key=lambda type_name: held_counts[type_name])
    if held_counts[best] == 0 or held_counts[best] < MIN_SHARE * kinds.total():
        return []
    return [best]


def _shape_of(type_name: str, position: _Position, limit: shapes.SizeLimit) -> Shape:
    if type_name == "array":
        return ListOf(_choose(position.item, limit))
    if type_name != "object":
        return _SCALARS[type_name]
    fields = {name: _choose(field, limit) for name, field in position.fields.items() if _is_field_name(name)}
    return Record("object", fields) if fields else shapes.JSON_TEXT


def _is_field_name(name: str) -> bool:
    """Arrow passes names as UTF-8 that ends at a zero byte. A value with any other name becomes an error."""
    return "\0" not in name and name.encode(errors="replace").decode() == name


class _Scope(NamedTuple):
    """Where a part of a JSON Schema is."""

    document: Any
    """The schema or reference in which `#` is resolved."""
    depth: int
    enclosing: tuple[int, ...]
    """The identities of the parts that lead here. A part that repeats is recursive."""


class _Declarations:
    """Reads the types and properties of a JSON Schema. What it does not understand is left to the sample."""

    def __init__(self, schema: Schema) -> None:
        self._root = _load(schema.text)
        self._references = {name: _load(text) for name, text in schema.references}
        self._limit = shapes.SizeLimit()

    def add_to(self, root: _Position) -> None:
        """Add the declarations to the evidence. Raises SchemaError."""
        self._declare(root, self._root, _Scope(self._root, 0, ()))

    def _declare(self, position: _Position, part: Any, scope: _Scope) -> None:
        if not isinstance(part, dict):
            return
        if id(part) in scope.enclosing or scope.depth >= shapes.MAX_DEPTH:
            position.is_free_form = True
            return
        self._limit.count(0)
        scope = scope._replace(enclosing=(*scope.enclosing, id(part)))
        if isinstance(part.get("$ref"), str):
            document, target = self._resolve(part["$ref"], scope.document)
            self._declare(position, target, scope._replace(document=document))
        for keyword in ("allOf", "anyOf", "oneOf"):
            for branch in _as_list(part.get(keyword)):
                self._declare(position, branch, scope)
        position.declared.update(name for name in _as_list(part.get("type")) if isinstance(name, str))
        self._declare_children(position, part, scope._replace(depth=scope.depth + 1))

    def _declare_children(self, position: _Position, part: dict[str, Any], scope: _Scope) -> None:
        """Add the declarations of an object's properties and of an array's items."""
        properties = part.get("properties")
        if isinstance(properties, dict) and properties:
            position.declared.add("object")
            for name, member in properties.items():
                self._declare(position.field(name), member, scope)
        elif isinstance(part.get("additionalProperties"), dict) or "patternProperties" in part:
            position.is_free_form = True
        for item in _as_list(part.get("items")) + _as_list(part.get("prefixItems")):
            self._declare(position.items(), item, scope)

    def _resolve(self, reference: str, document: Any) -> tuple[Any, Any]:
        """Return the document and the part that a reference names. The part is None if it is not found."""
        name, _, pointer = reference.partition("#")
        if name:
            document = self._references.get(name)
        if pointer and not pointer.startswith("/"):
            return document, None  # The fragment names an anchor, and anchors are not resolved.
        part = document
        for step in pointer.split("/")[1:]:
            key = unquote(step).replace("~1", "/").replace("~0", "~")
            part = part.get(key) if isinstance(part, dict) else None
        return document, part


def _load(text: str) -> Any:
    try:
        return json.loads(text)
    except (ValueError, RecursionError):
        return None


def _as_list(value: Any) -> list[Any]:
    if value is None:
        return []
    return value if isinstance(value, list) else [value]
