"""Describes the type of a column, and merges the types of several schemas into one.

A topic's schema changes over time, but all rows of an Arrow column must have the same type. Arrow's types lack what is
needed to merge them: the names of records, and whether a struct is a record or a union. A *shape* is a type with that
information. Each schema has its own shape, and `merge` returns one that holds the values of both:

    version 1   {id: int,  note: string}
    version 2   {id: long, note: double, paid: boolean}
    merged      {id: long, note: {string: string, double: double}, paid: boolean}

A type is *widened* only if that changes no value, as from int to long. Any other difference gives a *union*, which is a
struct with one field (*branch*) for each type. Every value may be null, so the rows of version 1 have a null `paid`.

A decoder reads records in their own shape (the *source*), finds the `fitting_part` that the merged shape (the *target*)
can hold, and lays the array out with `conform`. These functions treat the *root*, the outermost type of a key or
value, specially; `merge` explains why.
"""

import dataclasses
import itertools
from collections.abc import Callable, Iterable
from typing import Final

import pyarrow as pa

from strandline_client.schemas.model import SchemaError

MAX_DEPTH: Final = 24
"""The limit for the nesting of a schema.

Arrow's interfaces allow 64 levels. One level of a schema can take two of those, if it is a map or becomes a union.
"""
MAX_FIELDS: Final = 10_000
"""The limit for the fields of a schema, at all levels together."""
MAX_DECIMAL_DIGITS: Final = 38
"""The precision of Arrow's 128-bit decimals. DuckDB and Polars do not read wider ones exactly."""
MISFIT: Final = (
    "its type does not fit the column, whose type comes from the subject's versions and the first records"
)
"""The error for a record whose schema was unknown when the column's shape was chosen, and does not fit that shape."""
_TIME_UNITS: Final = ("s", "ms", "us", "ns")


@dataclasses.dataclass(frozen=True)
class Scalar:
    """A type without children."""

    name: str
    """The name of its field in a union. The other shapes have a `name` for the same purpose."""
    type: pa.DataType


@dataclasses.dataclass(frozen=True)
class Origin:
    """What a schema declares about a record besides its fields' names and types. It reveals what was renamed."""

    full_name: str = ""
    """The name with its namespace or package. JSON objects have none."""
    former_names: tuple[str, ...] = ()
    """The Avro aliases of the record, without namespaces."""
    aliases: dict[str, list[str]] = dataclasses.field(default_factory=dict)
    """The Avro aliases of the fields."""
    numbers: dict[str, int] = dataclasses.field(default_factory=dict)
    """The Protobuf numbers of the fields."""
    taken_aliases: frozenset[str] = frozenset()
    """The names of Avro fields that another field lists as an alias. They are not in `aliases`."""

    def identities(self, field: str) -> set[str]:
        """Return texts such as `shop.Order#3` or `shop.Order.total`. Two versions of a field share at least one."""
        if field in self.numbers:
            return {f"{self.full_name}#{self.numbers[field]}"}
        return {f"{self.full_name}.{name}" for name in (field, *self.aliases.get(field, ()))}


@dataclasses.dataclass(frozen=True)
class Record:
    """An Avro record, a Protobuf message or a JSON object."""

    name: str
    fields: dict[str, Shape]
    origin: Origin = dataclasses.field(default_factory=Origin, compare=False)


@dataclasses.dataclass(frozen=True)
class ListOf:
    """A list whose items all have the shape `item`."""

    item: Shape
    name: str = "array"


@dataclasses.dataclass(frozen=True)
class MapOf:
    """A map. Its keys are always scalars, so they have only an Arrow type."""

    key: pa.DataType
    value: Shape
    name: str = "map"


@dataclasses.dataclass(frozen=True)
class Union:
    """One of several shapes. At most one of its fields is not null."""

    fields: dict[str, Shape]
    name: str = "union"


type Shape = Scalar | Record | ListOf | MapOf | Union


@dataclasses.dataclass(frozen=True)
class DeclaredJson:
    """What a JSON Schema declares. `json_inference` explains explicit and implied types."""

    explicit: Shape
    complete: Shape
    """The shape from both the explicit and the implied types."""


NULL: Final = Scalar("null", pa.null())
BOOLEAN: Final = Scalar("boolean", pa.bool_())
INT: Final = Scalar("int", pa.int32())
LONG: Final = Scalar("long", pa.int64())
UNSIGNED_INT: Final = Scalar("unsigned_int", pa.uint32())
UNSIGNED_LONG: Final = Scalar("unsigned_long", pa.uint64())
FLOAT: Final = Scalar("float", pa.float32())
DOUBLE: Final = Scalar("double", pa.float64())
STRING: Final = Scalar("string", pa.string())
BYTES: Final = Scalar("bytes", pa.binary())
JSON_TEXT: Final = Scalar("json", pa.json_())
"""A value that has no fixed Arrow type, such as one of a recursive type."""
_NO_FIELDS: Final[dict[str, Shape]] = {"_empty": NULL}
"""The placeholder for the fields of an empty record, because Parquet cannot store a struct without fields."""
# Each key can hold every value of the types in its list. The first match is used, so int32 and uint32 become int64 and
# not float64.
_WIDER_TYPES: Final = {
    pa.int64(): [pa.int32(), pa.uint32()],
    pa.uint64(): [pa.uint32()],
    pa.float64(): [pa.int32(), pa.uint32(), pa.float32()],
    pa.binary(): [pa.string()],
    pa.time64("us"): [pa.time32("ms")],
}


class SizeLimit:
    """Counts the fields of a shape while it is built, and stops the build if the shape gets too large.

    A shape repeats a named type wherever it is used. If A has two fields of type B, B has two of type C, and so on,
    then thirty small types expand to a billion fields.
    """

    def __init__(self) -> None:
        self._fields = 0

    def count(self, depth: int) -> None:
        """Count one field at this depth. Raises SchemaError."""
        self._fields += 1
        if self._fields > MAX_FIELDS:
            raise SchemaError(f"it has more than {MAX_FIELDS:,} fields")
        if depth > MAX_DEPTH:
            raise SchemaError(f"it has more than {MAX_DEPTH} levels")


def arrow_type(shape: Shape) -> pa.DataType:
    """Return the type of the arrays that have this shape."""
    if isinstance(shape, Scalar):
        return shape.type
    if isinstance(shape, ListOf):
        return pa.list_(arrow_type(shape.item))
    if isinstance(shape, MapOf):
        return pa.map_(shape.key, arrow_type(shape.value))
    fields = shape.fields or _NO_FIELDS
    return pa.struct([(name, arrow_type(field)) for name, field in fields.items()])


def has_nanoseconds(data_type: pa.DataType) -> bool:
    """Return whether a type is a timestamp in nanoseconds."""
    return bool(pa.types.is_timestamp(data_type) and data_type.unit == "ns")


def without_nanoseconds(scalar: Scalar) -> Scalar:
    """Return a timestamp in nanoseconds as one in microseconds, and any other scalar unchanged."""
    return Scalar(scalar.name, pa.timestamp("us", scalar.type.tz)) if has_nanoseconds(scalar.type) else scalar


def with_scalars(shape: Shape, choose: Callable[[Scalar], Scalar]) -> Shape:
    """Return a shape with the same layout, in which `choose` has replaced each scalar."""
    if isinstance(shape, Scalar):
        return choose(shape)
    if isinstance(shape, ListOf):
        return ListOf(with_scalars(shape.item, choose))
    if isinstance(shape, MapOf):
        return MapOf(shape.key, with_scalars(shape.value, choose))
    fields = {name: with_scalars(field, choose) for name, field in shape.fields.items()}
    return dataclasses.replace(shape, fields=fields)


def with_strings(shape: Shape, is_replaced: Callable[[Scalar], bool]) -> Shape:
    """Return a shape in which the scalars that `is_replaced` selects are strings.

    `pyarrow.array` cannot build every type from Python strings, for example timestamps. A decoder builds the array with
    this shape instead, and then gets the real types with `casts.fit`.
    """
    return with_scalars(shape, lambda scalar: STRING if is_replaced(scalar) else scalar)


def merge(first: Shape, second: Shape, *, is_root: bool = True) -> Shape:
    """Return a shape that can hold the values of both shapes.

    Two records at the root with different names, such as Order and Refund, are different kinds of events in one topic,
    so they become the branches of a union. Inside a field (`is_root` is false), another name means that the type was
    renamed, so the fields of the two records are merged.
    """
    if first == NULL:
        return second
    if second == NULL:
        return first
    widened = _widen(first, second, is_root=is_root)
    if widened is not None:
        return widened
    branches = dict(branches_of(first))
    for name, branch in branches_of(second).items():
        _add_branch(branches, name, branch)
    return Union(branches)


def _add_branch(branches: dict[str, Shape], name: str, branch: Shape) -> None:
    """Widen the union's branch of this name so that it also holds `branch`, or add a new branch.

    Two types that cannot be widened may have the same name, such as two decimals. The second one becomes `decimal_2`.
    """
    numbered_names = (f"{name}_{number}" for number in itertools.count(2))
    for label in itertools.chain([name], numbered_names):
        # An unused label ends the search, because every branch can be widened with itself.
        widened = _widen(branches.get(label, branch), branch, is_root=False)
        if widened is not None:
            branches[label] = widened
            return


def branches_of(shape: Shape) -> dict[str, Shape]:
    """Return a union's branches by name. Any other shape counts as a union with one branch."""
    return shape.fields if isinstance(shape, Union) else {shape.name: shape}


def _widen(first: Shape, second: Shape, *, is_root: bool) -> Shape | None:
    """Return a shape of the same kind that can hold the values of both shapes, or None if there is none."""
    if isinstance(first, Scalar) and isinstance(second, Scalar):
        wider = _wider_type(first.type, second.type)
        if wider is None:
            return None
        return Scalar(first.name if wider == first.type else second.name, wider)
    if isinstance(first, Record) and isinstance(second, Record):
        if is_root and first.name != second.name:
            return None
        fields = {
            name: merge(first.fields.get(name, NULL), second.fields.get(name, NULL), is_root=False)
            for name in first.fields | second.fields
        }
        return Record(first.name, fields)
    if isinstance(first, ListOf) and isinstance(second, ListOf):
        return ListOf(merge(first.item, second.item, is_root=False))
    if isinstance(first, MapOf) and isinstance(second, MapOf):
        key = _wider_type(first.key, second.key)
        return None if key is None else MapOf(key, merge(first.value, second.value, is_root=False))
    return None


def _wider_type(first: pa.DataType, second: pa.DataType) -> pa.DataType | None:
    """Return a scalar type that holds the values of both types, or None if there is none."""
    if first == second:
        return first
    if pa.types.is_decimal(first) and pa.types.is_decimal(second):
        scale = max(first.scale, second.scale)
        integer_digits = max(first.precision - first.scale, second.precision - second.scale)
        precision = integer_digits + scale
        return pa.decimal128(precision, scale) if precision <= MAX_DECIMAL_DIGITS else None
    if pa.types.is_timestamp(first) and pa.types.is_timestamp(second) and first.tz == second.tz:
        # The finer unit has a smaller range. A value outside it fails the cast, and becomes an error in its row.
        return pa.timestamp(max(first.unit, second.unit, key=_TIME_UNITS.index), first.tz)
    for wider, narrower in _WIDER_TYPES.items():
        if first in (wider, *narrower) and second in (wider, *narrower):
            return wider
    return None


def fits(source: Shape, target: Shape, *, is_root: bool = True) -> bool:
    """Return whether `conform` can convert the values of `source` to `target`."""
    if source == NULL:
        return True
    if isinstance(target, Union):
        return len(_assign_branches(source, target, is_root=is_root)) == len(branches_of(source))
    if isinstance(source, Record) and isinstance(target, Record):
        if is_root and source.name != target.name:
            return False
        return all(
            fits(field, target.fields.get(name, NULL), is_root=False) for name, field in source.fields.items()
        )
    if isinstance(source, ListOf) and isinstance(target, ListOf):
        return fits(source.item, target.item, is_root=False)
    if isinstance(source, MapOf) and isinstance(target, MapOf):
        does_key_fit = _wider_type(source.key, target.key) == target.key
        return does_key_fit and fits(source.value, target.value, is_root=False)
    return isinstance(source, Scalar) and _widen(target, source, is_root=False) == target


def fitting_part(source: Shape, target: Shape, *, drops_unknown: bool, is_root: bool = True) -> Shape:
    """Return `source` with NULL in place of each part that `target` cannot hold.

    With `drops_unknown`, a field that the target's record lacks is removed instead.
    """

    def part_of(inner_source: Shape, inner_target: Shape) -> Shape:
        return fitting_part(inner_source, inner_target, drops_unknown=drops_unknown, is_root=False)

    if fits(source, target, is_root=is_root):
        return source
    if isinstance(target, Union):
        assigned = _assign_branches(source, target, is_root=is_root)
        unassigned = {name: branch for name, branch in target.fields.items() if name not in assigned}
        branches = dict(branches_of(source))
        for name in branches.keys() - assigned.values():
            branches[name] = part_of(branches[name], unassigned.get(name, NULL))
        return Union(branches) if isinstance(source, Union) else branches[source.name]
    if isinstance(source, Record) and isinstance(target, Record):
        if is_root and source.name != target.name:
            return NULL
        names = [name for name in source.fields if name in target.fields or not drops_unknown]
        fields = {name: part_of(source.fields[name], target.fields.get(name, NULL)) for name in names}
        return Record(source.name, fields)
    if isinstance(source, ListOf) and isinstance(target, ListOf):
        return ListOf(part_of(source.item, target.item))
    if isinstance(source, MapOf) and isinstance(target, MapOf) and source.key == target.key:
        return MapOf(source.key, part_of(source.value, target.value))
    return NULL


def _assign_branches(source: Shape, target: Union, *, is_root: bool) -> dict[str, str]:
    """Decide which branch of the union `target` receives each branch of `source`.

    The result maps the name of a target branch to the name of its source branch. Branches with equal names are paired
    first. Each remaining source branch takes the first free target branch that it fits, and is left out if there is
    none. At the root and in a union, a record's name is part of its meaning, so it takes no branch of another record.
    """
    branches = {name: branch for name, branch in branches_of(source).items() if branch != NULL}
    do_names_matter = is_root or isinstance(source, Union)
    shared_names = [name for name in branches if name in target.fields]
    assigned = {
        name: name for name in shared_names if fits(branches[name], target.fields[name], is_root=False)
    }
    for source_name, branch in branches.items():
        if source_name in assigned.values():
            continue
        for target_name, candidate in target.fields.items():
            if target_name not in assigned and fits(branch, candidate, is_root=do_names_matter):
                assigned[target_name] = source_name
                break
    return assigned


def conform(array: pa.Array, source: Shape, target: Shape, *, is_root: bool = True) -> pa.Array:
    """Give an array of the shape `source` the layout of `target`. Its scalars keep their types.

    `source` must be a `fitting_part`, and the array must not be a slice of a larger one.
    """
    # Two shapes are equal even if their fields are in another order, so the Arrow types must be compared too.
    if source == target and array.type == arrow_type(target):
        return array
    if source == NULL:
        return pa.nulls(len(array), arrow_type(target))
    if isinstance(target, Scalar):
        return array
    nulls = array.is_null()
    if isinstance(target, ListOf):
        assert isinstance(source, ListOf), "it fits"
        items = conform(array.values, source.item, target.item, is_root=False)
        return pa.ListArray.from_arrays(array.offsets, items, mask=nulls)
    if isinstance(target, MapOf):
        assert isinstance(source, MapOf), "it fits"
        items = conform(array.items, source.value, target.value, is_root=False)
        return pa.MapArray.from_arrays(array.offsets, array.keys.cast(target.key), items, mask=nulls)
    return struct_array(_conform_fields(array, source, target, is_root=is_root), nulls)


def _conform_fields(
    array: pa.Array, source: Shape, target: Record | Union, *, is_root: bool
) -> dict[str, pa.Array]:
    """Return an array for each field of `target`. A field without a counterpart in `source` is null."""
    if isinstance(target, Union):
        source_names = _assign_branches(source, target, is_root=is_root)
        source_shapes = branches_of(source)
        source_arrays = _children(array) if isinstance(source, Union) else {source.name: array}
    else:
        assert isinstance(source, Record), "it fits"
        source_names = {name: name for name in source.fields}
        source_shapes = source.fields
        source_arrays = _children(array)
    fields = {}
    for name, field in target.fields.items():
        if name in source_names:
            source_name = source_names[name]
            fields[name] = conform(
                source_arrays[source_name], source_shapes[source_name], field, is_root=False
            )
        else:
            fields[name] = pa.nulls(len(array), arrow_type(field))
    return fields


def _children(array: pa.StructArray) -> dict[str, pa.Array]:
    return {field.name: array.field(index) for index, field in enumerate(array.type)}


def struct_array(fields: dict[str, pa.Array], nulls: pa.Array) -> pa.Array:
    """Return the array of a record or union with these fields, which is null where `nulls` is true."""
    fields = fields or {name: pa.nulls(len(nulls)) for name in _NO_FIELDS}
    return pa.StructArray.from_arrays(list(fields.values()), list(fields), mask=nulls)


def contains_itself[T](start: T, contents: Callable[[T], Iterable[T]]) -> bool:
    """Return whether a type is recursive. `contents` returns the types of a type's fields."""
    seen: set[T] = set()
    pending = [start]
    while pending and start not in seen:
        unseen = set(contents(pending.pop())) - seen
        seen |= unseen
        pending += unseen
    return start in seen
