"""Renames the fields of a struct whose names differ only in case, such as `id` and `ID`.

Schemas allow such names, but DuckDB ignores case, and would return the values of the first field for both. So the later
field becomes `ID_1`, as in DuckDB's own Parquet reader. `with_distinct_names` chooses the names once for a column's
type, and `rename` applies them to each decoded array.

A renamed field keeps its original name in its Arrow metadata. If a user passes the type as the `schema` of another
read, `original_name` tells the JSON decoder to look for `ID` in the records, and not for `ID_1`.
"""

import itertools
from collections.abc import Iterator
from typing import Final

import pyarrow as pa

_ORIGINAL_NAME: Final = b"strandline.name"


def original_name(field: pa.Field) -> str:
    """Return the name that a field has in the records."""
    name = (field.metadata or {}).get(_ORIGINAL_NAME)
    return str(field.name if name is None else name.decode())


def walk(data_type: pa.DataType, prefix: str = "") -> Iterator[tuple[str, pa.Field]]:
    """Yield the fields of a type at all depths, each after its path."""
    for index in range(data_type.num_fields):
        field = data_type.field(index)
        yield prefix + field.name, field
        yield from walk(field.type, f"{prefix}{field.name}.")


def describe_renamed(data_type: pa.DataType, column: str) -> Iterator[str]:
    """Yield a warning for each field that `with_distinct_names` has renamed."""
    for path, field in walk(data_type, f"{column}."):
        if original_name(field) != field.name:
            yield (
                f"the field {original_name(field)!r} is in {path}, because an earlier field's name differs only "
                "in case; other records or schemas may have the two in the other order"
            )


def with_distinct_names(data_type: pa.DataType) -> pa.DataType:
    """Return a type with the same layout, in which no struct has two names that differ only in case."""
    if pa.types.is_map(data_type):
        return pa.map_(data_type.key_type, with_distinct_names(data_type.item_type))
    if pa.types.is_list(data_type):
        return pa.list_(with_distinct_names(data_type.value_type))
    if not pa.types.is_struct(data_type):
        return data_type
    # In a struct with `id`, `ID` and `id_1`, the second field must not become `ID_1`. So a new name is checked against
    # the names of all fields, and not only those of the earlier ones.
    all_names = {_folded(field.name) for field in data_type}
    earlier_names: set[bytes] = set()
    fields = []
    for field in data_type:
        name, metadata = field.name, None
        if _folded(name) in earlier_names:
            candidates = (f"{field.name}_{number}" for number in itertools.count(1))
            name = next(candidate for candidate in candidates if _folded(candidate) not in all_names)
            metadata = {_ORIGINAL_NAME: field.name}
            all_names.add(_folded(name))
        earlier_names.add(_folded(name))
        fields.append(pa.field(name, with_distinct_names(field.type), metadata=metadata))
    return pa.struct(fields)


def rename(array: pa.Array, data_type: pa.DataType) -> pa.Array:
    """Return an array with the field names of `data_type`, which must otherwise be its type. No values are copied.

    The array must not be a slice of a larger one.
    """
    if array.type == data_type:
        return array
    nulls = array.is_null()
    if pa.types.is_map(data_type):
        items = rename(array.items, data_type.item_type)
        return pa.MapArray.from_arrays(array.offsets, array.keys, items, mask=nulls)
    if pa.types.is_list(data_type):
        return pa.ListArray.from_arrays(array.offsets, rename(array.values, data_type.value_type), mask=nulls)
    children = [rename(array.field(index), field.type) for index, field in enumerate(data_type)]
    return pa.StructArray.from_arrays(children, fields=list(data_type), mask=nulls)


def _folded(name: str) -> bytes:
    """Return a name as DuckDB compares it. DuckDB ignores the case of ASCII letters only, as `bytes.lower` does."""
    return name.encode().lower()
