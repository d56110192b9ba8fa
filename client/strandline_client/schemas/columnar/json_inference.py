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

A schema declares types *explicitly* with `type` and `properties`. It *implies* others, for example with `enum`, `const`
or `then`. Exports and existing tables have columns that were chosen from the explicit types alone, and must keep them.
So the implied types apply only to fields that would otherwise be unknown, and to the new columns of a table.
An export also adds them to the explicit types if a valid value would otherwise be an error; see `_add_needed_types`.
A *conditional* part, such as `then`, describes only some of the valid values. It can add fields, but changes no type.

Types are also implied by `items` without `type`, `else`, `dependentSchemas`, the range of a `uint64`, and a `$ref` to an
`$id` or an anchor. A field with only implied types stays JSON text if a branch of `anyOf` or `oneOf` allows any type for
it. If the schemas expand to more than 10,000 fields, their deeper objects become JSON text too.
"""

import dataclasses
import functools
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import IntEnum
from operator import and_, or_
from typing import Any, Final, NamedTuple

from strandline_client.exact_json import Number
from strandline_client.schemas.columnar import shapes
from strandline_client.schemas.columnar.json_references import Documents
from strandline_client.schemas.columnar.json_values import MAX_EXACT_INTEGER, parse
from strandline_client.schemas.columnar.shapes import DeclaredJson, ListOf, Record, Shape, Union
from strandline_client.schemas.model import Schema, SchemaError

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
_MAX_NAME_CHARACTERS: Final = 255
_MAX_PARTS: Final = 50_000
"""How many subschemas of one schema are visited. Each `$ref` visits its target again."""
_DEPTHS: Final = (shapes.MAX_DEPTH, 6, 4, 3, 2, 1)
"""If schemas expand to too many fields, the next of these depths is tried. Deeper values become JSON text."""


class _Level(IntEnum):
    """Which declarations of a schema are read. Each level includes the lower ones."""

    EXPLICIT = 1
    IMPLIED = 2
    CONDITIONAL = 3


class _Position:
    """The evidence for one position in the documents."""

    __slots__ = (
        "declared",
        "fields",
        "has_explicit_type",
        "implied",
        "is_free_form",
        "is_open",
        "is_tuple_item",
        "is_unsigned",
        "item",
        "kinds",
    )

    def __init__(self) -> None:
        self.kinds: Counter[str] = Counter()
        """How many values of each kind the sample has."""
        self.declared: set[str] = set()
        """The types that the schemas allow."""
        self.has_explicit_type = False
        """Whether `type` or `properties` declares one of these types, other than null."""
        self.implied: set[str] = set()
        """The types that the schemas allow without naming them."""
        self.is_open = False
        """Whether a schema, or one of its alternatives, allows any type."""
        self.is_tuple_item = False
        """Whether the items of an array have one subschema each."""
        self.is_free_form = False
        """Whether the position becomes JSON text because it is recursive, too deep, or an object whose keys are data."""
        self.is_unsigned = False
        """Whether a schema gives a range that only an unsigned 64-bit integer holds."""
        self.fields: dict[str, _Position] = {}
        """The positions of the members, if objects occur here."""
        self.item: _Position | None = None
        """The position of the items, if arrays occur here."""

    def declare_explicitly(self, type_name: str) -> None:
        """Add a type that `type` or `properties` declares."""
        self.declared.add(type_name)
        self.has_explicit_type = True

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


def infer(sample: Sequence[bytes], schemas: Sequence[Schema]) -> Shape:
    """Return the shape for these values and schemas. Raises SchemaError if it would be too large."""
    if not schemas:
        return _shape_with_sample(_Position(), sample)
    explicit = _infer_within_limits(sample, schemas, _Level.EXPLICIT)
    implied = _infer_within_limits([], schemas, _Level.IMPLIED)
    return _with_conditional_fields(_supplement(explicit, implied, replaces_text=False), schemas)


def declared_by(schema: Schema) -> DeclaredJson:
    """Return what one schema declares, without a sample."""
    explicit = _infer_within_limits([], [schema], _Level.EXPLICIT)
    implied = _infer_within_limits([], [schema], _Level.IMPLIED)
    # The implied parts may exceed a limit or be recursive, which must not turn explicit types into JSON text.
    unconditional = _supplement(implied, explicit, replaces_text=True)
    return DeclaredJson(explicit, _with_conditional_fields(unconditional, [schema]))


def name_of(schema: Schema) -> str | None:
    """Return a schema's `title`, or else its `$id`."""
    root = Documents(schema).root
    name = root.get("title", root.get("$id")) if isinstance(root, dict) else None
    return name[:_MAX_NAME_CHARACTERS] if isinstance(name, str) and _is_field_name(name) else None


def _with_conditional_fields(shape: Shape, schemas: Sequence[Schema]) -> Shape:
    return _supplement(shape, _infer_within_limits([], schemas, _Level.CONDITIONAL), replaces_text=False)


def _infer_within_limits(sample: Sequence[bytes], schemas: Sequence[Schema], level: _Level) -> Shape:
    for max_depth in _DEPTHS:
        root = _Position()
        try:
            for schema in schemas:
                _Declarations(schema, max_depth, level).add_to(root)
            return _shape_with_sample(root, sample)
        except SchemaError, RecursionError:
            continue
    return shapes.JSON_TEXT


def _supplement(shape: Shape, other: Shape, *, replaces_text: bool) -> Shape:
    """Return `shape` with the fields that only `other` has. With `replaces_text`, its types also replace JSON text."""
    supplement = functools.partial(_supplement, replaces_text=replaces_text)
    if replaces_text and shape == shapes.JSON_TEXT:
        return other
    if isinstance(shape, Union):
        return Union({name: supplement(branch, other) for name, branch in shape.fields.items()})
    other = shapes.branches_of(other).get(shape.name, shapes.NULL)
    if isinstance(shape, ListOf) and isinstance(other, ListOf):
        return ListOf(supplement(shape.item, other.item))
    if isinstance(shape, Record) and isinstance(other, Record):
        fields = dict(shape.fields)
        for name, field in other.fields.items():
            fields[name] = supplement(fields[name], field) if name in fields else field
        return dataclasses.replace(shape, fields=fields)
    return shape


def _shape_with_sample(root: _Position, sample: Iterable[bytes]) -> Shape:
    for data in sample:
        try:
            value = parse(data)
        except SchemaError:
            continue
        if value is not None:
            _observe(root, value, 0)
    if root.kinds:
        _add_needed_types(root)
    return _choose_shape(root, shapes.SizeLimit())


def _add_needed_types(position: _Position) -> None:
    """Extend the explicit types by the other valid types that are known to occur, at this position and inside it.

    A type occurs if the sample has it, or if a tuple prescribes it. A column that holds all values thus keeps its type.
    """
    if position.declared:
        if position.is_tuple_item:
            position.declared |= position.implied
        for name, kinds in _HELD_KINDS.items():
            held_kinds = {kind for declared in position.declared for kind in _HELD_KINDS.get(declared, ())}
            is_needed = any(position.kinds[kind] for kind in kinds if kind not in held_kinds)
            is_valid = name in position.implied or (position.is_open and name != "unsigned")
            if is_needed and is_valid:
                position.declared.add(name)
    for child in (*position.fields.values(), position.item):
        if child is not None:
            _add_needed_types(child)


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
    if position.is_unsigned and types == ["integer"]:
        return shapes.UNSIGNED_LONG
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


_Typed = dict[_Position, bool]
"""For each position that a subschema describes, whether the subschema limits the types of its values."""


def _combine(results: Iterable[_Typed], operation: Callable[[bool, bool], bool]) -> _Typed:
    """Combine subschemas with `or_` if all of them apply to a value, and with `and_` if they are alternatives."""
    combined: _Typed = {}
    for result in results:
        for position, is_typed in result.items():
            combined[position] = operation(combined.get(position, is_typed), is_typed)
    return combined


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

    def __init__(self, schema: Schema, max_depth: int, level: _Level) -> None:
        self._documents = Documents(schema)
        self._max_depth = max_depth
        self._reads_implied = level >= _Level.IMPLIED
        self._reads_conditional = level >= _Level.CONDITIONAL
        self._part_count = 0

    def add_to(self, root: _Position) -> None:
        """Add the declarations to the evidence. Raises SchemaError."""
        typed = self._declare(root, self._documents.root, _Scope(self._documents.root, 0, ()))
        for position, is_typed in typed.items():
            position.is_open |= not is_typed
            # An `enum` beside an alternative that allows every type implies nothing.
            if not is_typed and not position.has_explicit_type:
                position.declared.clear()

    def _declare(self, position: _Position, part: Any, scope: _Scope) -> _Typed:
        """Note at `position` the types that a part of the schema allows, and continue with its subschemas."""
        if not isinstance(part, dict):
            return {position: part is False}
        # Scalars keep their types at a reduced depth, because only objects and arrays multiply the fields.
        has_children = not part.keys().isdisjoint(("properties", "items", "prefixItems"))
        max_depth = self._max_depth if has_children else shapes.MAX_DEPTH
        if id(part) in scope.enclosing or scope.depth >= max_depth:
            position.is_free_form = True
            return {}
        self._part_count += 1
        if self._part_count > _MAX_PARTS:
            raise SchemaError(f"it has more than {_MAX_PARTS:,} subschemas")
        scope = scope._replace(enclosing=(*scope.enclosing, id(part)))
        results = [{position: has_children or not part.keys().isdisjoint(("type", "enum", "const"))}]
        if isinstance(part.get("$ref"), str):
            document, target = self._documents.by_name(part["$ref"], scope.document)
            if target is None and self._reads_implied:
                document, target = self._documents.by_uri(part["$ref"], scope.document)
            results.append(self._declare(position, target, scope._replace(document=document)))
        # The column must hold whatever any branch allows, so all three keywords simply add the types of their branches.
        for keyword in ("allOf", "anyOf", "oneOf"):
            branches = [self._declare(position, branch, scope) for branch in _as_list(part.get(keyword))]
            results.append(_combine(branches, or_ if keyword == "allOf" else and_))
        for name in _as_list(part.get("type")):
            if isinstance(name, str) and name != "null":
                position.declare_explicitly(name)
        results.append(self._declare_children(position, part, scope._replace(depth=scope.depth + 1)))
        if "type" not in part:
            position.implied.update(_implied_types(part))
        if self._reads_implied:
            self._declare_implied(position, part, scope)
        return _combine(results, or_)

    def _declare_implied(self, position: _Position, part: dict[str, Any], scope: _Scope) -> None:
        if "type" not in part:
            position.declared.update(_implied_types(part))
        match part:
            case {"minimum": int() | float() as minimum, "maximum": int(maximum)}:
                position.is_unsigned |= minimum >= 0 and maximum == (1 << 64) - 1
            case _:
                pass
        if self._reads_conditional:
            for branch in _conditional_parts(part):
                self._declare(position, branch, scope)
        if "properties" in part:
            for name in _as_list(part.get("required")):
                if isinstance(name, str):
                    position.field(name)
        if isinstance(part.get("items"), list):
            self._declare(
                position.items(), part.get("additionalItems"), scope._replace(depth=scope.depth + 1)
            )

    def _declare_children(self, position: _Position, part: dict[str, Any], scope: _Scope) -> _Typed:
        """Add the declarations of an object's properties and of an array's items."""
        results = []
        properties = part.get("properties")
        if isinstance(properties, dict) and properties:
            position.declare_explicitly("object")
            for name, member in properties.items():
                results.append(self._declare(position.field(name), member, scope))
        elif isinstance(part.get("additionalProperties"), dict) or "patternProperties" in part:
            position.is_free_form = True  # The schema describes values but no names, so the object is a map.
        items = _as_list(part.get("items")) + _as_list(part.get("prefixItems"))
        if len(items) > 1:
            position.items().is_tuple_item = True
        results += [self._declare(position.items(), item, scope) for item in items]
        return _combine(results, and_)


def _implied_types(part: dict[str, Any]) -> Iterator[str]:
    """Yield the types that a part gives without the keyword `type`."""
    if "items" in part or "prefixItems" in part:
        yield "array"
    for value in [*_as_list(part.get("enum")), part.get("const")]:
        if type(value) in _KINDS:
            yield _KINDS[type(value)]
        elif value is not None:
            yield "number" if value % 1 else "integer"


def _conditional_parts(part: dict[str, Any]) -> Iterator[Any]:
    """Yield the subschemas that apply to only some values of a part."""
    yield part.get("then")
    yield part.get("else")
    for keyword in ("dependentSchemas", "dependencies"):
        if isinstance(part.get(keyword), dict):
            yield from part[keyword].values()


def _as_list(value: Any) -> list[Any]:
    if value is None:
        return []
    return value if isinstance(value, list) else [value]
