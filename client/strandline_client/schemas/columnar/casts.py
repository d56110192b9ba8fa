"""Converts decoded arrays to the type of their column, so that a value that does not fit costs only its own field.

Arrow's cast fails as a whole for one bad value. The functions here make that value null instead, and give its row an
error with the path of the field:

    input                       value                    error
    {"id": 1, "day": "soon"}    {"id": 1, "day": null}   day: expected date32[day], not "soon"

No array that is passed to this module may be a slice of a larger one.
"""

import functools
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline_client.schemas.columnar import shapes
from strandline_client.schemas.columnar.model import STRICT, DecodedColumn, Leniency, split
from strandline_client.schemas.columnar.shapes import Shape, Union
from strandline_client.schemas.model import reason_of
from strandline_client.schemas.scalars import unexpected

_CHECKED_FIELDS: Final = ["checked value", "error"]
"""The fields of the struct from `checked`."""


class _Cast(NamedTuple):
    """An array at any depth of a column, after its conversion."""

    values: pa.Array
    errors: pa.Array | None = None
    """The first error inside each value. None means that no value has one."""


def checked(values: pa.Array, errors: pa.Array) -> pa.Array:
    """Pack scalars with the reasons why some of them are null. `cast` unpacks them, and reports the reasons."""
    return pa.StructArray.from_arrays([values, errors], _CHECKED_FIELDS)


def fit(column: DecodedColumn, source: Shape, target: Shape, leniency: Leniency) -> DecodedColumn:
    """Convert values that are laid out as `source` to `target`, and leave out the fields that do not fit."""
    kept = shapes.fitting_part(source, target, drops_unknown=leniency.ignores_unknown_fields)
    values, errors = cast(column, shapes.arrow_type(kept), leniency)
    if isinstance(kept, Union) and kept != source:
        has_branch = functools.reduce(pc.or_, [branch.is_valid() for branch in values.flatten()])
        values = pc.if_else(has_branch, values, None)
    return cast(DecodedColumn(shapes.conform(values, kept, target), errors), shapes.arrow_type(target))


def cast(column: DecodedColumn, data_type: pa.DataType, leniency: Leniency = STRICT) -> DecodedColumn:
    """Cast each scalar to its type in `data_type`. A field that `data_type` lacks is dropped without an error."""
    values, errors = _cast(column.values, data_type, "", leniency)
    return DecodedColumn(values, column.errors if errors is None else pc.coalesce(errors, column.errors))


def with_scalar_types(data_type: pa.DataType, choose: Callable[[pa.DataType], pa.DataType]) -> pa.DataType:
    """Return a type with the same layout, in which `choose` has replaced the type of each scalar."""
    if pa.types.is_map(data_type):
        return pa.map_(data_type.key_type, with_scalar_types(data_type.item_type, choose))
    if pa.types.is_list(data_type):
        return pa.list_(with_scalar_types(data_type.value_type, choose))
    if pa.types.is_struct(data_type):
        return pa.struct([field.with_type(with_scalar_types(field.type, choose)) for field in data_type])
    return choose(data_type)


def time_as_text(times: pa.Array) -> pa.Array:
    """Return times of day as in `09:30:00.000000`, whatever their unit, so that equal times have equal texts."""
    return times.cast(pa.time64("us")).cast(pa.string())


def _cast(array: pa.Array, data_type: pa.DataType, path: str, leniency: Leniency) -> _Cast:
    if array.type == data_type:
        return _Cast(array)
    if array.null_count == len(array):
        return _Cast(pa.nulls(len(array), data_type))
    if pa.types.is_struct(data_type):
        return _cast_struct(array, data_type, path, leniency)
    if pa.types.is_nested(data_type):
        return _cast_collection(array, data_type, path, leniency)
    values, errors = _cast_scalars(array, data_type, leniency)
    if errors is None or errors.null_count == len(errors):
        return _Cast(values)
    return _Cast(values, pc.binary_join_element_wise(path[1:], errors, ": ") if path else errors)


def _cast_struct(array: pa.Array, data_type: pa.DataType, path: str, leniency: Leniency) -> _Cast:
    # Where the struct is null, `pyarrow.array` has put an empty string in a field, which would fail a cast to a date.
    # Unlike `field`, `flatten` returns null in those rows.
    children = dict(zip(array.type.names, array.flatten(), strict=True))
    missing = pa.nulls(len(array))
    fields = {
        field.name: _cast(children.get(field.name, missing), field.type, f"{path}.{field.name}", leniency)
        for field in data_type
    }
    values = shapes.struct_array({name: field.values for name, field in fields.items()}, array.is_null())
    errors = [field.errors for field in fields.values() if field.errors is not None]
    return _Cast(values, pc.coalesce(*errors) if errors else None)


def _cast_collection(array: pa.Array, data_type: pa.DataType, path: str, leniency: Leniency) -> _Cast:
    """Cast the items of lists or maps."""
    if pa.types.is_map(data_type):
        items, errors = _cast(array.items, data_type.item_type, f"{path}.*", leniency)
        values = pa.MapArray.from_arrays(array.offsets, array.keys, items, mask=array.is_null())
    else:
        items, errors = _cast(array.values, data_type.value_type, f"{path}.*", leniency)
        values = pa.ListArray.from_arrays(array.offsets, items, mask=array.is_null())
    if errors is None:
        return _Cast(values)
    row_of_item = pc.list_parent_indices(pa.ListArray.from_arrays(array.offsets, errors))
    first_error_of_row = pc.index_in(pa.arange(0, len(array)), row_of_item.filter(errors.is_valid()))
    return _Cast(values, errors.drop_null().take(first_error_of_row))


def _cast_scalars(array: pa.Array, data_type: pa.DataType, leniency: Leniency) -> _Cast:
    if pa.types.is_struct(array.type) and array.type.names == _CHECKED_FIELDS:
        unpacked = DecodedColumn(*array.flatten())
        return _Cast(*cast(unpacked, data_type))
    if pa.types.is_null(data_type):
        return _Cast(pa.nulls(len(array)), pc.if_else(array.is_valid(), shapes.MISFIT, None))
    if pa.types.is_time(array.type) and pa.types.is_string(data_type):
        return _Cast(time_as_text(array))
    if shapes.has_nanoseconds(array.type):
        # A column has a coarser unit than its records only if the caller has chosen to cut nanoseconds off.
        return _Cast(array.cast(data_type, safe=False))
    try:
        return _Cast(array.cast(data_type))
    except pa.ArrowInvalid:
        pass
    if pa.types.is_string(array.type):
        array = _normalize_times(array, leniency)
    return _Cast(*DecodedColumn.concatenate(list(_cast_in_parts(array, data_type))))


def _normalize_times(texts: pa.Array, leniency: Leniency) -> pa.Array:
    """Rewrite the times that RFC 3339 allows and Arrow rejects: lower case, and more digits than the unit has."""
    is_time = pc.match_substring_regex(texts, r"^\d{4}-\d\d-\d\d")
    times = pc.ascii_upper(texts)
    if leniency.cuts_nanoseconds:
        times = pc.replace_substring_regex(times, r"(\.\d{6})\d+", r"\1")
    else:
        times = pc.replace_substring_regex(times, r"(?:(\.\d*[1-9])|\.)0+($|[Z+-])", r"\1\2")
    return pc.if_else(is_time, times, texts)


def _cast_in_parts(array: pa.Array, data_type: pa.DataType) -> Iterator[DecodedColumn]:
    """Cast consecutive parts. Arrow does not say which value is bad, so a part is split until that value is alone."""
    try:
        yield DecodedColumn.without_errors(array.cast(data_type))
    except pa.ArrowInvalid:
        if len(array) > 1:
            for rows in split(range(len(array))):
                yield from _cast_in_parts(array[rows.start : rows.stop], data_type)
        elif pa.types.is_string(array.type):
            error = unexpected("", str(data_type), array[0].as_py())
            yield DecodedColumn.failed(1, data_type, reason_of(error))
        else:
            yield DecodedColumn.failed(1, data_type, f"the value is outside the range of {data_type}")
