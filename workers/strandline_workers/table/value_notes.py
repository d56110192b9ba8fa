"""Keeps the comment of the column `value` within the limit of AWS Glue, and loses no notes. This module does no I/O.

Glue allows 255 characters in the comment of a top-level column, and does not see the comments of nested columns. `value`
is the only top-level column with notes, and its lists grow with each kind of event. If they do not fit, they move to the
notes of its first nested column. The rule applies to all catalogs, because a table can be registered in Glue later.
"""

from typing import Final

from pyiceberg.schema import Schema
from pyiceberg.types import IcebergType, ListType, MapType, StructType

from strandline_workers.table.column_notes import Column, Notes, extended

MAX_COMMENT_LENGTH: Final = 255


def value_column(columns: Schema) -> Column:
    """Return the table's column `value` with all its notes. It has no type before the first decoded value."""
    column = Column(columns.as_struct()).children().get("value", Column())
    records, branches = column.notes.records, column.notes.branches
    # An engine may have reordered the nested columns.
    for child in Column(_innermost(column.type)).children().values():
        records = extended(records, set(child.notes.parent_records))
        branches = extended(branches, set(child.notes.parent_branches))
    return column._replace(notes=column.notes._replace(records=records, branches=branches))


def with_short_comment(columns: Schema) -> Schema:
    """Return the schema with the lists of `value` moved to a nested column, if its comment is too long."""
    fields = list(columns.fields)
    for index, field in enumerate(fields):
        if field.name != "value" or len(field.doc or "") <= MAX_COMMENT_LENGTH:
            continue
        own_notes = Column.of(field).notes
        if not own_notes.records and not own_notes.branches:
            break  # A user has written the long comment.
        column = value_column(columns)
        comment = column.comment_with(column.notes._replace(records=(), branches=()))
        field_type = _with_parent_notes(field.field_type, column.notes)
        fields[index] = field.model_copy(update={"field_type": field_type, "doc": comment or None})
        return Schema(*fields)
    return columns


def _innermost(field_type: IcebergType | None) -> IcebergType | None:
    """Return the type that a column's notes describe, which for a list or a map is that of the innermost items."""
    if isinstance(field_type, ListType):
        return _innermost(field_type.element_type)
    if isinstance(field_type, MapType):
        return _innermost(field_type.value_type)
    return field_type


def _with_parent_notes(field_type: IcebergType, notes: Notes) -> IcebergType:
    """Return the type with the lists of `notes` in the comment of its first nested column."""
    if isinstance(field_type, ListType):
        element = _with_parent_notes(field_type.element_type, notes)
        return ListType(field_type.element_id, element, field_type.element_required)
    if isinstance(field_type, MapType):
        value = _with_parent_notes(field_type.value_type, notes)
        return MapType(
            field_type.key_id, field_type.key_type, field_type.value_id, value, field_type.value_required
        )
    if not isinstance(field_type, StructType) or not field_type.fields:
        return field_type
    first, *others = field_type.fields
    child = Column.of(first)
    child_notes = child.notes._replace(parent_records=notes.records, parent_branches=notes.branches)
    return StructType(first.model_copy(update={"doc": child.comment_with(child_notes)}), *others)
