"""Finds the columns that a user should know about for as long as a table has them. This module does no I/O."""

from __future__ import annotations

from pyiceberg.schema import Schema, index_by_id
from pyiceberg.types import TimeType

from strandline_cli.table.column_notes import Column


def find_column_warnings(columns: Schema) -> list[str]:
    """Return a warning for each column that Spark rejects, and for each that does not have its field's name."""
    warnings = []
    for field_id, field in index_by_id(columns).items():
        path = str(columns.find_column_name(field_id))
        if isinstance(field.field_type, TimeType):
            warnings.append(time_warning(path))
        name = Column.of(field).notes.name
        if name is not None:
            warnings.append(name_warning(name, path))
    return warnings


def time_warning(path: str) -> str:
    """Return the warning for a column of the type `time`."""
    return (
        f"{path} is a time of day, so Spark cannot read this table; for Spark, set "
        "spec.values.sparkTypes to true and name a new table in spec.table"
    )


def name_warning(field: str, path: str) -> str:
    """Return the warning for a field whose column has another name."""
    return f"the field {field!r} is in {path}, because engines would confuse its name with another"
