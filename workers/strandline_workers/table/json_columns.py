"""Chooses the shape in which a JSON Schema's records are decoded, so that existing columns keep their meaning.

The same JSON can be stored in several ways. The value "paid" is `paid` in a column of strings, and `"paid"` in a column
of JSON text, although Iceberg has one type for both. So the way that a column began with also applies to later schemas.
If the column has no note about its content, each schema's explicit type decides for that schema's records.
"""

import dataclasses

from pyiceberg import types

from strandline_client.schemas.columnar import shapes
from strandline_client.schemas.columnar.shapes import ListOf, Record, Scalar, Shape, Union
from strandline_workers.table.column_notes import Column, Content


def shape_for(column: Column, complete: Shape, explicit: Shape) -> Shape:
    """Return the shape for a column, from the two shapes of `DeclaredJson` at its position."""
    if column.type is None:
        return complete
    if column.type.is_primitive:
        return _scalar_for(column, complete, explicit)
    shape = explicit if _began_as_explicit(column, complete, explicit) else complete
    if isinstance(shape, ListOf) and isinstance(column.type, types.ListType):
        explicit_item = explicit.item if isinstance(explicit, ListOf) else shapes.NULL
        return ListOf(shape_for(column._replace(type=column.type.element_type), shape.item, explicit_item))
    if isinstance(shape, Union):
        branches = {name: _branch_for(column, branch, explicit) for name, branch in shape.fields.items()}
        return Union({branch.name: branch for branch in branches.values()})
    if column.notes.content is Content.UNION:
        return _branch_for(column, shape, explicit)
    return _record_for(column, shape, explicit) if isinstance(shape, Record) else shape


def _began_as_explicit(column: Column, complete: Shape, explicit: Shape) -> bool:
    """Return whether a nested column has the layout of the explicit types, and the implied ones would change it."""
    if type(complete) is type(explicit) or isinstance(explicit, Scalar):
        return False
    return not isinstance(complete, Union) or column.notes.content is not Content.UNION


def _scalar_for(column: Column, complete: Shape, explicit: Shape) -> Shape:
    if isinstance(column.type, types.StringType):
        if column.notes.content is Content.JSON:
            return shapes.JSON_TEXT
        if column.notes.content is Content.TEXT and complete == shapes.JSON_TEXT:
            return shapes.STRING
        if column.notes.content is None and explicit == shapes.JSON_TEXT:
            return explicit
    is_explicit = isinstance(explicit, Scalar) and explicit not in (shapes.NULL, shapes.JSON_TEXT)
    shape = explicit if is_explicit else complete
    if shape == shapes.LONG and isinstance(column.type, types.DecimalType):
        return shapes.UNSIGNED_LONG
    if shape == shapes.UNSIGNED_LONG and isinstance(column.type, types.LongType):
        return shapes.LONG
    return shapes.DOUBLE if shape == shapes.LONG and isinstance(column.type, types.DoubleType) else shape


def _branch_for(union: Column, branch: Shape, explicit: Shape) -> Shape:
    children = union.children()
    explicit = shapes.branches_of(explicit).get(branch.name, shapes.NULL)
    if branch == shapes.LONG and branch.name not in children and shapes.DOUBLE.name in children:
        return shapes.DOUBLE
    if isinstance(branch, Scalar):
        return branch
    if isinstance(branch, Record) and branch.name not in children:
        return _record_for(union, branch, explicit)  # The record's fields may be directly in the struct.
    shape = shape_for(children.get(branch.name, Column()), branch, explicit)
    return shape if shape.name == branch.name else branch


def _record_for(column: Column, record: Record, explicit: Shape) -> Record:
    children = {child.notes.name or name: child for name, child in column.children().items()}
    explicit_fields = explicit.fields if isinstance(explicit, Record) else {}
    fields = {
        name: shape_for(children.get(name, Column()), field, explicit_fields.get(name, shapes.NULL))
        for name, field in record.fields.items()
    }
    return dataclasses.replace(record, fields=fields)
