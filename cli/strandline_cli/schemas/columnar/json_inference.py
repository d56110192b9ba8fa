"""Chooses the column type (the *shape*) for JSON, from a sample of values and from the topic's JSON Schemas if it has any.

Arrow's own inference is not used, because one bad value fails it, and because it reads some strings as timestamps.

A *position* is a place in the documents, such as `lines[*].price`. `infer` builds a tree of positions, and notes at
each one which types the schemas declare and which kinds of values the sample has. It then chooses each position's type:

1. If the position is recursive, too deep, or an object whose keys are data, it becomes JSON text, which holds any
   value.
2. If the schemas declare types, those apply.
3. If one type holds at least 90% of the sampled values, that type applies. So 99 numbers and one "n/a" give a number,
   and the stray string becomes an error in its row instead of changing the type for all rows.
4. Otherwise the position becomes JSON text.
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
"""The *kind* of each parsed value other than a number. Numbers have several kinds; see `_number_kind`."""
# The types that a position can get, and the kinds of values that each one holds. The names are those of JSON Schema,
# apart from "unsigned". If two types hold equally many values, the first one is chosen, so 1, 2 and 3 are integers.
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
        """Whether the position becomes JSON text because it is recursive, too deep, or an object whose keys are data."""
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
    return _choose_shape(root, shapes.SizeLimit())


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
    """Return the kind of a number, which determines the types that can hold it.

    | kind | written as | held by |
    |---|---|---|
    | fraction | a number with a point or an exponent | double |
    | small, small negative | an integer up to 2**53 in magnitude | double and long |
    | large, large negative | any other signed 64-bit integer | long |
    | unsigned | an integer from 2**63 to 2**64 - 1 | unsigned long |
    | huge | any other integer | no type |

    An unsigned long also holds the kinds "small" and "large".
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


def _choose_shape(position: _Position | None, limit: shapes.SizeLimit) -> Shape:
    """Return the shape for a position. None stands for the items of arrays that were always empty."""
    # Only the number of fields is checked here, because the depth was limited when the positions were added.
    limit.count(0)
    if position is None or position.is_free_form:
        return shapes.JSON_TEXT
    types = [name for name in _HELD_KINDS if name in position.declared]
    if not types:
        types = _observed_types(position.kinds)
    # A value's JSON type selects its branch of a union, so there can be only one numeric branch.
    if "number" in types and "integer" in types:
        types.remove("integer")
    branches = [_shape_for_type(name, position, limit) for name in types]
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


def _shape_for_type(type_name: str, position: _Position, limit: shapes.SizeLimit) -> Shape:
    if type_name == "array":
        return ListOf(_choose_shape(position.item, limit))
    if type_name != "object":
        return _SCALARS[type_name]
    fields = {
        name: _choose_shape(field, limit) for name, field in position.fields.items() if _is_field_name(name)
    }
    return Record("object", fields) if fields else shapes.JSON_TEXT


def _is_field_name(name: str) -> bool:
    """Return whether Arrow can use a name for a field. It passes names as UTF-8 that ends at a zero byte.

    Any other name gets no field, so a value that has it becomes an error in its row.
    """
    return "\0" not in name and name.encode(errors="replace").decode() == name


class _Scope(NamedTuple):
    """The way by which `_Declarations` has reached a *part* of a JSON Schema, meaning the schema or any subschema."""

    document: Any
    """The schema or reference in which `#` is resolved."""
    depth: int
    """How many objects and arrays enclose the position."""
    enclosing: tuple[int, ...]
    """The `id` of each part on the way here. If a part occurs again, the schema is recursive."""


class _Declarations:
    """Reads the types and properties of a JSON Schema. What it does not understand is left to the sample."""

    def __init__(self, schema: Schema) -> None:
        self._root = _parse_or_none(schema.text)
        self._references = {name: _parse_or_none(text) for name, text in schema.references}
        self._size_limit = shapes.SizeLimit()

    def add_to(self, root: _Position) -> None:
        """Add the declarations to the evidence. Raises SchemaError."""
        self._declare(root, self._root, _Scope(self._root, 0, ()))

    def _declare(self, position: _Position, part: Any, scope: _Scope) -> None:
        """Note at `position` the types that a part of the schema allows, and continue with its subschemas."""
        if not isinstance(part, dict):
            return
        if id(part) in scope.enclosing or scope.depth >= shapes.MAX_DEPTH:
            position.is_free_form = True
            return
        self._size_limit.count(0)
        scope = scope._replace(enclosing=(*scope.enclosing, id(part)))
        if isinstance(part.get("$ref"), str):
            document, target = self._resolve(part["$ref"], scope.document)
            self._declare(position, target, scope._replace(document=document))
        # The column must hold whatever any branch allows, so all three keywords simply add the types of their branches.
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
            position.is_free_form = True  # The schema describes values but no names, so the object is a map.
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
            # The fragment is a JSON Pointer, which escapes "/" as "~1" and "~" as "~0".
            key = unquote(step).replace("~1", "/").replace("~0", "~")
            part = part.get(key) if isinstance(part, dict) else None
        return document, part


def _parse_or_none(text: str) -> Any:
    try:
        return json.loads(text)
    except (ValueError, RecursionError):
        return None


def _as_list(value: Any) -> list[Any]:
    if value is None:
        return []
    return value if isinstance(value, list) else [value]
