"""Extends a table's schema for the Arrow types of new rows, and converts the rows to it. This module does no I/O.

Fields are matched by name. A new field is added, a missing field stays and is null, and a type is widened where Iceberg
allows that without rewriting a file. Every field is optional.

To *unite* two types is to find one that holds the values of both. For example:

    in the table          in the new rows          united
    struct<id: int>       struct<id: long>         struct<id: long>
    struct<id: int>       struct<name: string>     struct<id: int, name: string>
    struct<id: int>       struct<id: string>       IncompatibleError

`extend` unites the table's schema with the type of new rows, and `conform` then converts the rows to the result.
Iceberg identifies a field by a numeric id that is never reused, so each added field takes the next id from `new_ids`.
"""

import itertools
from collections import Counter
from collections.abc import Iterator
from typing import Final

import pyarrow as pa
from pyiceberg import types
from pyiceberg.schema import Schema
from pyiceberg.types import IcebergType, NestedField

from strandline_workers.export import rows

COMMENT: Final = b"doc"
"""The key in an Arrow field's metadata that gives its column a new comment."""
_UINT64_DIGITS: Final = 20
"""Iceberg has no unsigned types, so a uint64 is stored as a decimal with the digits of its largest value."""
_PLACEHOLDER: Final = "_empty"
"""The only field of a record without fields. It is always null, and lets the record itself be null or not."""
_PRIMITIVES: Final[dict[pa.DataType, IcebergType]] = {
    pa.bool_(): types.BooleanType(),
    pa.int32(): types.IntegerType(),
    pa.int64(): types.LongType(),
    pa.uint32(): types.LongType(),
    pa.uint64(): types.DecimalType(_UINT64_DIGITS, 0),
    pa.float32(): types.FloatType(),
    pa.float64(): types.DoubleType(),
    pa.string(): types.StringType(),
    pa.binary(): types.BinaryType(),
    pa.date32(): types.DateType(),
    pa.time32("ms"): types.TimeType(),
    pa.time64("us"): types.TimeType(),
    pa.duration("ns"): types.LongType(),
}
_WIDENINGS: Final = ((types.IntegerType(), types.LongType()), (types.FloatType(), types.DoubleType()))
"""The pairs (narrow, wide) for which Iceberg can change a column's type without rewriting its files."""


class IncompatibleError(Exception):
    """A column cannot take a type. The message names the field and both types."""


def first_schema() -> Schema:
    """Return the schema of a new table. The first rows add the columns whose types depend on the spec or the records."""
    fields = [field for field in rows.SCHEMA if field.name not in ("key", "value")]
    return extend(Schema(), pa.struct([*fields, pa.field("raw", pa.binary())]), last_field_id=0)


def extend(columns: Schema, row_type: pa.StructType, last_field_id: int) -> Schema:
    """Return a schema that can also take rows of this type. Raises IncompatibleError.

    `last_field_id` is the highest id that the table has ever assigned, also to a field that was dropped since.
    """
    new_ids = itertools.count(max(last_field_id, columns.highest_field_id) + 1)
    united = _unite_struct(columns.as_struct(), row_type, "", new_ids)
    if united is None or united == columns.as_struct():
        return columns
    ((path, count),) = Counter(paths_in(united)).most_common(1)
    if count > 1:
        raise IncompatibleError(
            f"{path} would name two columns in the table, because a field's name has a dot"
        )
    return Schema(*united.fields)


def paths_in(field_type: IcebergType, prefix: str = "") -> Iterator[str]:
    """Yield the full names of the columns at all depths. Iceberg requires them to be distinct."""
    if isinstance(field_type, types.MapType):
        yield f"{prefix}key"
    for child in _children(field_type):
        yield prefix + child.name
        yield from paths_in(child.field_type, f"{prefix}{child.name}.")


def check_primitive(existing: IcebergType | None, new: pa.DataType, path: str) -> None:
    """Raise IncompatibleError unless a column can take a primitive type, or can be widened to it."""
    _unite(existing, new, path, iter(()))


def _unite(
    existing: IcebergType | None, new: pa.DataType, path: str, new_ids: Iterator[int]
) -> IcebergType | None:
    """Return the type that holds both the table's `existing` type and the `new` one. Raises IncompatibleError.

    `existing` is None for a field that the table lacks. The result is None if such a field has only nulls, because
    Iceberg has no type for those. `path` names the field in error messages.
    """
    if pa.types.is_null(new):
        return existing
    if pa.types.is_struct(new) and isinstance(existing, types.StructType | None):
        return _unite_struct(existing, new, path, new_ids)
    if pa.types.is_map(new) and isinstance(existing, types.MapType | None):
        return _unite_map(existing, new, path, new_ids)
    if pa.types.is_list(new) and isinstance(existing, types.ListType | None):
        return _unite_list(existing, new, path, new_ids)
    primitive = primitive_for(new)
    if primitive is not None:
        united = primitive if existing is None else _wider(existing, primitive)
        if united is not None:
            return united
    raise incompatible(path, existing, new)


def incompatible(path: str, existing: IcebergType | None, new: pa.DataType) -> IncompatibleError:
    """Return the error for two types. A nested type is named only by its kind, such as `struct`."""
    in_table = str(existing)
    if existing and not existing.is_primitive:
        in_table = type(existing).__name__.removesuffix("Type").lower()
    in_record = primitive_for(new) or str(new).partition("<")[0]
    return IncompatibleError(f"{path} is {in_table} in the table, but {in_record} in the record")


def _unite_map(
    existing: types.MapType | None, new: pa.MapType, path: str, new_ids: Iterator[int]
) -> types.MapType | None:
    key = _unite(existing.key_type if existing else None, new.key_type, f"{path}.key", new_ids)
    value = _unite(existing.value_type if existing else None, new.item_type, f"{path}.value", new_ids)
    if key is None or value is None:
        return None
    key_id = existing.key_id if existing else next(new_ids)
    value_id = existing.value_id if existing else next(new_ids)
    return types.MapType(key_id, key, value_id, value, value_required=False)


def _unite_list(
    existing: types.ListType | None, new: pa.ListType, path: str, new_ids: Iterator[int]
) -> types.ListType | None:
    element = _unite(existing.element_type if existing else None, new.value_type, f"{path}.element", new_ids)
    if element is None:
        return None
    element_id = existing.element_id if existing else next(new_ids)
    return types.ListType(element_id, element, element_required=False)


def _unite_struct(
    existing: types.StructType | None, new: pa.StructType, path: str, new_ids: Iterator[int]
) -> types.StructType | None:
    existing_fields = () if existing is None else existing.fields
    # Most engines ignore the case of names, so they could not tell apart two fields that differ only in case.
    fields = {field.name.lower(): field for field in existing_fields}
    for new_field in new:
        name = new_field.name
        field_path = f"{path}.{name}".lstrip(".")
        old = fields.get(name.lower())
        if old is not None and old.name != name:
            raise IncompatibleError(f"{field_path} differs only in case from the field {old.name}")
        # The placeholder's own type is null, which Iceberg lacks. A struct that exists already needs no placeholder.
        new_type = pa.bool_() if name == _PLACEHOLDER and existing is None else new_field.type
        united = _unite(old.field_type if old else None, new_type, field_path, new_ids)
        if united is None:
            continue  # The field is added once its type is known.
        field = old or NestedField(next(new_ids), name, united, required=False)
        comment = (new_field.metadata or {}).get(COMMENT)
        doc = field.doc if comment is None else comment.decode()
        fields[name.lower()] = field.model_copy(update={"field_type": united, "doc": doc})
    return types.StructType(*fields.values()) if fields else None


def primitive_for(data_type: pa.DataType) -> IcebergType | None:
    """Return the Iceberg type for an Arrow type, or None if the type is nested or unsupported."""
    if isinstance(data_type, pa.JsonType):
        return types.StringType()
    if pa.types.is_decimal(data_type):
        return types.DecimalType(data_type.precision, data_type.scale)
    if pa.types.is_timestamp(data_type):
        return types.TimestamptzType() if data_type.tz else types.TimestampType()
    return None if pa.types.is_nested(data_type) else _PRIMITIVES.get(data_type)


def _wider(first: IcebergType, second: IcebergType) -> IcebergType | None:
    """Return whichever of two types holds the values of both, or None if Iceberg cannot widen one to the other."""
    if isinstance(first, types.DecimalType) and isinstance(second, types.DecimalType):
        if first.scale != second.scale:
            return None
        return first if first.precision >= second.precision else second
    for narrow, wide in _WIDENINGS:
        if (first, second) in ((narrow, wide), (wide, narrow)):
            return wide
    return first if first == second else None


def _children(field_type: IcebergType) -> tuple[NestedField, ...]:
    """Return the fields directly inside a type, except for the key of a map."""
    if isinstance(field_type, types.StructType):
        return field_type.fields
    if isinstance(field_type, types.ListType):
        return (field_type.element_field,)
    if isinstance(field_type, types.MapType):
        return (field_type.value_field,)
    return ()


def find_required(field_type: IcebergType) -> str | None:
    """Return the name of a required field, if there is one at any depth. The key of a map does not count."""
    for child in _children(field_type):
        if child.required:
            return child.name
        name = find_required(child.field_type)
        if name is not None:
            return name
    return None


def conform(array: pa.Array, target: pa.DataType) -> pa.Array:
    """Convert an array to the Arrow type of a column that was extended for it. Its timestamps must be in microseconds."""
    if array.null_count == len(array):
        return pa.nulls(len(array), target)
    if pa.types.is_struct(target):
        children = dict(zip(array.type.names, array.flatten(), strict=True))
        missing = pa.nulls(len(array))
        fields = [conform(children.get(field.name, missing), field.type) for field in target]
        return pa.StructArray.from_arrays(fields, fields=list(target), mask=array.is_null())
    if pa.types.is_nested(target):
        array = pa.concat_arrays([array])  # A slice would keep the items of the other rows.
    if pa.types.is_map(target):
        keys, items = conform(array.keys, target.key_type), conform(array.items, target.item_type)
        return pa.MapArray.from_arrays(array.offsets, keys, items, target, mask=array.is_null())
    if pa.types.is_large_list(target):
        items = conform(array.values, target.value_type)
        return pa.LargeListArray.from_arrays(
            array.offsets.cast(pa.int64()), items, target, mask=array.is_null()
        )
    if isinstance(array, pa.ExtensionArray):
        array = array.storage
    return array.cast(target)
