"""Derives the column metrics of an Iceberg data file from its Parquet footer.

Iceberg stores the counts and the *bounds* (the smallest and the largest value) of each column next to each file's name.
A query engine uses them to skip files that cannot match a filter. A missing bound only makes a query slower, but a
wrong one would hide rows, so any metric that is in doubt is left out.

pyiceberg has a function for this, but it converts each bound to a Python object, which fails for a timestamp after the
year 9999.
"""

import itertools
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq

_MAX_COLUMNS: Final = 100
"""As in Iceberg's Java library, later columns have no metrics."""
_MAX_TEXT_BYTES: Final = 40
"""A longer bound is left out, because it would make the manifests large."""
_INTEGER_BYTES: Final = {"INT32": 4, "INT64": 8}
"""The size of a serialized bound for each of Parquet's physical integer types."""


class _Leaf(NamedTuple):
    """A column of a Parquet file."""

    field: pa.Field
    is_repeated: bool
    """Whether it is inside a list or a map, where Iceberg has no metrics."""


def column_metrics(footer: pq.FileMetaData, schema: pa.Schema) -> dict[str, Any]:
    """Return the metrics as arguments for a DataFile. A bound that is not certain is left out."""
    row_groups = [footer.row_group(index) for index in range(footer.num_row_groups)]
    sizes, value_counts, null_counts, lower_bounds, upper_bounds = {}, {}, {}, {}, {}
    leaves = itertools.islice(_leaves(schema), _MAX_COLUMNS)
    for index, (field, is_repeated) in enumerate(leaves):
        field_id = int(field.metadata[b"PARQUET:field_id"])
        chunks = [row_group.column(index) for row_group in row_groups]
        sizes[field_id] = sum(chunk.total_compressed_size for chunk in chunks)
        statistics = [chunk.statistics for chunk in chunks]
        if is_repeated or not all(entry is not None and entry.has_null_count for entry in statistics):
            continue
        value_counts[field_id] = footer.num_rows
        null_counts[field_id] = sum(entry.null_count for entry in statistics)
        bounds = _bounds(field.type, [entry for entry in statistics if entry.num_values])
        if bounds is not None:
            lower_bounds[field_id], upper_bounds[field_id] = bounds
    return {
        "column_sizes": sizes,
        "value_counts": value_counts,
        "null_value_counts": null_counts,
        "lower_bounds": lower_bounds,
        "upper_bounds": upper_bounds,
        "split_offsets": [_start_in_file(row_group) for row_group in row_groups],
    }


def _start_in_file(row_group: pq.RowGroupMetaData) -> int:
    """Return the position of a row group's first page. A dictionary page comes before the data pages."""
    first_column = row_group.column(0)
    return int(first_column.dictionary_page_offset or first_column.data_page_offset)


def _leaves(fields: Iterable[pa.Field], *, is_repeated: bool = False) -> Iterator[_Leaf]:
    """Yield the fields without children, depth first, which is the order of a Parquet file's columns."""
    for field in fields:
        children = [field.type.field(index) for index in range(field.type.num_fields)]
        if children:
            yield from _leaves(children, is_repeated=is_repeated or not pa.types.is_struct(field.type))
        else:
            yield _Leaf(field, is_repeated)


def _bounds(data_type: pa.DataType, statistics: list[pq.Statistics]) -> tuple[bytes, bytes] | None:
    """Return the smallest and the largest value in Iceberg's serialization, for integers, times and short strings.

    `statistics` has an entry for each row group that has values. The result is None for other types, and if a row group
    lacks its bounds.
    """
    if not statistics or not all(entry.has_min_max for entry in statistics):
        return None
    is_integer = pa.types.is_integer(data_type) or pa.types.is_temporal(data_type)
    if not is_integer and not pa.types.is_large_string(data_type):
        return None
    lower = min(entry.min_raw for entry in statistics)
    upper = max(entry.max_raw for entry in statistics)
    if is_integer:
        size = _INTEGER_BYTES[statistics[0].physical_type]
        return lower.to_bytes(size, "little", signed=True), upper.to_bytes(size, "little", signed=True)
    return (lower, upper) if max(len(lower), len(upper)) <= _MAX_TEXT_BYTES else None
