"""Finds the columns that a user should know about for as long as a table has them. This module does no I/O."""

from collections import defaultdict

from pyiceberg.schema import Schema, index_by_id
from pyiceberg.types import StructType, TimeType

from strandline_workers.table.column_notes import Column


def find_column_warnings(columns: Schema) -> list[str]:
    """Return a warning for each column that Spark rejects or that lacks its field's name, and for each renamed field."""
    warnings = []
    for field_id, field in index_by_id(columns).items():
        path = str(columns.find_column_name(field_id))
        if isinstance(field.field_type, TimeType):
            warnings.append(time_warning(path))
        name = Column.of(field).notes.name
        if name is not None:
            warnings.append(name_warning(name, path))
        if isinstance(field.field_type, StructType):
            for names in _renamed_columns(Column.of(field)):
                paths = ", ".join(f"{path}.{name}" for name in names)
                warnings.append(f"a schema has renamed a field, which has the columns {paths}")
    return warnings


def _renamed_columns(struct: Column) -> list[tuple[str, ...]]:
    """Return each group of a struct's columns that a Protobuf number or an Avro alias links."""
    children = struct.children()
    name_by_field = {child.notes.name or name: name for name, child in children.items()}
    linked: defaultdict[str, set[str]] = defaultdict(set)
    for name, child in children.items():
        for identity in child.notes.identities:
            linked[identity].add(name)
            # An Avro field without aliases has no identities, so only its name links it.
            field = identity.rpartition(".")[2]
            if field in name_by_field:
                linked[identity].add(name_by_field[field])
    return sorted({tuple(sorted(names)) for names in linked.values() if len(names) > 1})


def time_warning(path: str) -> str:
    """Return the warning for a column of the type `time`."""
    return (
        f"{path} is a time of day, so Spark cannot read this table; for Spark, set "
        "spec.values.sparkTypes to true and name a new table in spec.table"
    )


def name_warning(field: str, path: str) -> str:
    """Return the warning for a field whose column has another name."""
    return f"the field {field!r} is in {path}, because engines would confuse its name with another"
