"""Keeps values in their columns when a type becomes a union, or a union changes. This module does no I/O.

A union is a struct with one column for each branch, but a single type has no such struct. If names alone were matched,
a compatible change of the schema would move values to other columns:

| the table began with | the record has | result |
|---|---|---|
| Card, as `pay.cents` | Card or Cash | Card stays in `pay.cents` (it is *inline*), and `pay.Cash` is added |
| Card or Cash | Card | Card stays in `pay.Card` |
| int or string | long or string | IncompatibleError, because the numbers would move from `int` to `long` |
"""

from typing import Final

from pyiceberg import types

from strandline_client.schemas.columnar.shapes import Record, Scalar, Shape, Union
from strandline_workers.table import schema
from strandline_workers.table.column_notes import Column, Content
from strandline_workers.table.schema import IncompatibleError

_NUMBERS: Final = (types.IntegerType, types.LongType, types.FloatType, types.DoubleType)
_TIMES: Final = (types.DateType, types.TimeType, types.TimestampType, types.TimestamptzType)
_FAMILIES: Final = ((*_NUMBERS, *_TIMES), (types.StringType, types.BinaryType, types.DecimalType))
"""The types among which a compatible change of an Avro schema can move a value."""


def is_branch(shape: Shape, column: Column) -> bool:
    """Return whether a shape that is not a union belongs in one branch of the column."""
    if not isinstance(column.type, types.StructType):
        return False
    if column.notes.content is Content.UNION:
        return True
    if not isinstance(shape, Record) or shape.name in (*shape.fields, *column.notes.records):
        return False
    children = column.children()
    branch_fields = children.get(shape.name, Column()).children()
    may_be_inline = not column.notes.records and not children.keys().isdisjoint(shape.fields)
    return not may_be_inline and not branch_fields.keys().isdisjoint(shape.fields)


def find_inline(union: Union, column: Column) -> Record | None:
    """Return the one branch whose fields are directly in the column's struct, and can stay there."""
    labels = [label for label in union.fields if label in column.notes.records]
    if len(labels) != 1 or labels[0] in column.children():
        return None
    branch = union.fields[labels[0]]
    if isinstance(branch, Record) and branch.fields.keys().isdisjoint(union.fields):
        return branch
    return None


def check_branches(union: Union, inline: Record | None, column: Column, path: str) -> None:
    """Raise IncompatibleError if a branch would get the values that another column has had so far."""
    children = column.children()
    # A field that is in a branch already does not move now.
    settled = set(inline.fields) if inline else set()
    for label in union.fields.keys() & children.keys():
        settled.update(children[label].children())
    for name in sorted(children.keys() - union.fields.keys() - settled):
        if inline is not None and name not in column.notes.branches:
            continue  # The inline record has dropped this field.
        for label, branch in union.fields.items():
            if branch is inline:
                continue
            if inline is None and isinstance(branch, Record) and name in branch.fields:
                raise _moved(path, name, f"{label}.{name}")
            if label not in children and _replaces(label, branch, name, children[name]):
                raise _moved(path, name, label)


def _replaces(label: str, branch: Shape, old_label: str, old: Column) -> bool:
    """Return whether a new branch is another form of a branch that the union no longer has."""
    # A branch's label includes its namespace only while the union has two types with the same short name.
    if old_label == branch.name or old_label.endswith(f"_{label}"):
        return True
    if isinstance(branch, Record):
        has_ceased_to_recur = old.notes.content is Content.JSON
        return old_label in branch.origin.former_names or has_ceased_to_recur
    if not isinstance(branch, Scalar):
        return False
    if label == Content.JSON:
        return True  # A record has become recursive, or a JSON Schema has dropped its types.
    new_type = schema.primitive_for(branch.type)
    return any(isinstance(new_type, family) and isinstance(old.type, family) for family in _FAMILIES)


def _moved(path: str, old: str, new: str) -> IncompatibleError:
    return IncompatibleError(
        f"{path}.{old} in the table would move to {path}.{new}, because a union has changed"
    )
