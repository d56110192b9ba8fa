"""Finds the declared columns that no row of a commit fills.

If a column's name is mistyped, each record has an unknown field. A status must not name that field, because a record's
names may be private. The manifest's names are not private, so the status names the column that stays empty.
"""

from typing import Final

import pyarrow as pa

from strandline_cluster.model.column_types import ColumnType, ListOf, MapOf, Struct

_MAX_NAMES: Final = 5


class EmptyColumns:
    """Tracks the columns of `spec.values.columns` at any depth."""

    def __init__(self, declared: ColumnType | None) -> None:
        self._declared = declared
        self._is_filled: dict[str, bool] = {}
        """By path. The columns within an empty column are absent."""

    def add(self, rows: pa.RecordBatch) -> None:
        """Examine rows of the table."""
        if self._declared is not None and "value" in rows.schema.names:
            self._visit(self._declared, rows["value"], "value")

    def describe(self) -> str | None:
        """Name the empty columns for a user, or return None if there are none."""
        paths = [path for path, is_filled in self._is_filled.items() if not is_filled]
        if not paths:
            return None
        others = f" and {len(paths) - _MAX_NAMES} more" if len(paths) > _MAX_NAMES else ""
        return f"check the spelling of the columns that stay empty: {', '.join(paths[:_MAX_NAMES])}{others}"

    def _visit(self, declared: ColumnType, values: pa.Array, path: str) -> None:
        if values.null_count == len(values):
            return
        if isinstance(declared, ListOf) and isinstance(values, pa.ListArray | pa.LargeListArray):
            self._visit(declared.element, values.values, path)
        elif isinstance(declared, MapOf) and isinstance(values, pa.MapArray):
            self._visit(declared.value, values.items, path)
        elif isinstance(declared, Struct) and isinstance(values, pa.StructArray):
            children = dict(zip(values.type.names, values.flatten(), strict=True))
            for column in declared.columns:
                if column.name not in children:
                    continue  # The table has given the column another name.
                child, child_path = children[column.name], f"{path}.{column.name}"
                self._is_filled[child_path] = self._is_filled.get(child_path) or child.null_count < len(child)
                self._visit(column.type, child, child_path)
