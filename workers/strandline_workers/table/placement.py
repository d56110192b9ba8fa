"""Decides in which column each field of a decoded value belongs. This module does no I/O.

Most fields belong in the column of their name. `Placement` handles the others, so that no value changes its column
unnoticed. It returns the values with the table's names and layout, and `schema.extend` then adds what the table lacks.

| case | result |
|---|---|
| Engines cannot tell the name from another, as with `u` and `U`, or `log.level` beside `log`. | another name |
| An Avro alias or a Protobuf number shows that the field was renamed. | the columns of both names |
| A renamed field shares a name with another field, or did so earlier. | only the column of its current name |
| A union has changed. | see `unions` |
| The column cannot take the field's type. | IncompatibleError, or with KeepRaw the field is left out |
"""

import dataclasses
import itertools
from collections.abc import Collection, Iterator
from typing import NamedTuple

import pyarrow as pa
from pyiceberg import types
from pyiceberg.schema import Schema

from strandline_client.schemas.columnar import casts, shapes
from strandline_client.schemas.columnar.shapes import ListOf, MapOf, Record, Scalar, Shape, Union
from strandline_cluster.model.table import OnIncompatible, Values
from strandline_workers.table import schema, unions
from strandline_workers.table.column_notes import Column, Content, Notes, extended
from strandline_workers.table.column_warnings import name_warning, time_warning
from strandline_workers.table.schema import IncompatibleError
from strandline_workers.table.value_notes import value_column


class _Placed(NamedTuple):
    """The values for one column, and the column's notes from now on."""

    array: pa.Array
    notes: Notes

    def field(self, name: str, column: Column) -> pa.Field:
        if self.notes == column.notes:
            return pa.field(name, self.array.type)
        return pa.field(name, self.array.type, metadata={schema.COMMENT: column.comment_with(self.notes)})


class Placement:
    """Places the values of one schema. In its methods, `path` is the full name of `column`."""

    def __init__(self, columns: Schema, spec: Values, *, has_json_schema: bool) -> None:
        self._columns = columns
        self._spec = spec
        self._has_json_schema = has_json_schema
        self._paths = set(schema.paths_in(columns.as_struct()))
        """The full names of the table's columns, and of those that these values add."""
        self.conflicts: list[str] = []
        """Why fields were left out."""
        self.warnings: list[str] = []

    def place(self, values: pa.Array, shape: Shape) -> tuple[pa.Field, pa.Array]:
        """Return the field `value` and its array. `values` must not be a slice. Raises IncompatibleError."""
        column = value_column(self._columns)
        placed = self._place(values, shape, column, "value")
        return placed.field("value", column), placed.array

    def _place(self, array: pa.Array, shape: Shape, column: Column, path: str) -> _Placed:
        self._paths.add(path)
        if shape == shapes.NULL:
            return _Placed(array, column.notes)
        if not isinstance(shape, Union) and unions.is_branch(shape, column):
            array = shapes.struct_array({shape.name: array}, array.is_null())
            shape = Union({shape.name: shape})
        if isinstance(shape, Scalar):
            return self._place_scalar(array, shape, column, path)
        if isinstance(shape, ListOf | MapOf):
            return self._place_items(array, shape, column, path)
        if not isinstance(column.type, types.StructType | None):
            raise schema.incompatible(path, column.type, array.type)
        if isinstance(shape, Union):
            return self._place_union(array, shape, column, path)
        notes = column.notes
        can_become_union = self._spec.registry_url is not None and not shape.origin.numbers
        if can_become_union:
            notes = notes._replace(records=extended(notes.records, {shape.name}))
        return _Placed(self._place_fields(array, shape, column, path), notes)

    def _place_scalar(self, array: pa.Array, shape: Scalar, column: Column, path: str) -> _Placed:
        content = column.notes.content
        is_new = column.type is None
        if pa.types.is_time(shape.type):
            if content is Content.TIME or (is_new and self._spec.spark_types):
                array, content = casts.time_as_text(array), Content.TIME
            elif is_new:
                self.warnings.append(time_warning(path))
        elif self._has_json_schema:
            # Other schemas may have filled an existing column, so this one does not show what that column holds.
            if is_new and shape in (shapes.JSON_TEXT, shapes.STRING):
                content = Content.JSON if shape == shapes.JSON_TEXT else Content.TEXT
        elif shape == shapes.JSON_TEXT and self._spec.columns is None:
            content = content or Content.JSON
        schema.check_primitive(column.type, array.type, path)
        return _Placed(array, column.notes._replace(content=content))

    def _place_items(self, array: pa.Array, shape: ListOf | MapOf, column: Column, path: str) -> _Placed:
        existing, nulls = column.type, array.is_null()
        if isinstance(shape, ListOf) and isinstance(existing, types.ListType | None):
            item_column = column._replace(type=existing.element_type if existing else None)
            items, notes = self._place(array.values, shape.item, item_column, f"{path}.element")
            return _Placed(pa.ListArray.from_arrays(array.offsets, items, mask=nulls), notes)
        if isinstance(shape, MapOf) and isinstance(existing, types.MapType | None):
            self._paths.add(f"{path}.key")
            schema.check_primitive(existing.key_type if existing else None, shape.key, f"{path}.key")
            item_column = column._replace(type=existing.value_type if existing else None)
            items, notes = self._place(array.items, shape.value, item_column, f"{path}.value")
            return _Placed(pa.MapArray.from_arrays(array.offsets, array.keys, items, mask=nulls), notes)
        raise schema.incompatible(path, existing, array.type)

    def _place_union(self, array: pa.Array, union: Union, column: Column, path: str) -> _Placed:
        inline = unions.find_inline(union, column)
        unions.check_branches(union, inline, column, path)
        notes = column.notes
        if inline is None:
            record = Record(union.name, union.fields)
            if column.children().keys() <= union.fields.keys() and not notes.records:
                notes = notes._replace(content=Content.UNION)
        else:
            others = {label: branch for label, branch in union.fields.items() if branch is not inline}
            record = dataclasses.replace(inline, fields=inline.fields | others)
            branches = _arrays_by_name(array)
            array = shapes.struct_array(_arrays_by_name(branches[inline.name]) | branches, array.is_null())
        if notes.content is not Content.UNION:
            labels = {label for label, branch in union.fields.items() if branch is not inline}
            notes = notes._replace(branches=extended(notes.branches, labels))
        return _Placed(self._place_fields(array, record, column, path), notes)

    def _place_fields(self, array: pa.Array, record: Record, column: Column, path: str) -> pa.Array:
        """Return a struct with the fields under the names of their columns."""
        children, arrays = column.children(), _arrays_by_name(array)
        names = _ColumnNames(record, children, path, self._paths)
        placed_by_field: dict[str, dict[str, _Placed]] = {}
        # Names with dots come last, so that `log.level` gets another name, and not the field `level` of `log`.
        for field in sorted(record.fields, key=lambda field: "." in field):
            try:
                placed_by_field[field] = self._place_field(arrays[field], record, field, names)
            except IncompatibleError as error:
                if self._spec.on_incompatible is OnIncompatible.STALL:
                    raise
                self.conflicts.append(str(error))
        placed: dict[str, _Placed] = {}
        for field in record.fields:
            placed |= placed_by_field.get(field, {})
        if not placed:
            return shapes.struct_array({}, array.is_null())
        return pa.StructArray.from_arrays(
            [values.array for values in placed.values()],
            fields=[values.field(name, children.get(name, Column())) for name, values in placed.items()],
            mask=array.is_null(),
        )

    def _place_field(
        self, array: pa.Array, record: Record, field: str, names: _ColumnNames
    ) -> dict[str, _Placed]:
        """Return a field's values for its own column, and for the columns of its other names."""
        name = names.assign(field)
        column, path = names.children.get(name, Column()), f"{names.path}.{name}"
        values, notes = self._place(array, record.fields[field], column, path)
        if name != field and notes.name is None:
            notes = notes._replace(name=field)
            self.warnings.append(name_warning(field, path))
        if field in record.origin.numbers or record.origin.aliases.get(field):
            notes = notes._replace(identities=extended(notes.identities, record.origin.identities(field)))
        if names.shares_alias(field):
            notes = notes._replace(reused_in=extended(notes.reused_in, {record.origin.full_name}))
        own = _Placed(values, notes)
        return {name: own} | self._place_renamed(array, record, field, names, name, own)

    def _place_renamed(
        self, array: pa.Array, record: Record, field: str, names: _ColumnNames, name: str, own: _Placed
    ) -> dict[str, _Placed]:
        """Return a field's values for the columns of its other names. `own` has those for its own column, `name`."""
        column, path = names.children.get(name, Column()), f"{names.path}.{name}"
        predates_notes = column.type is not None and own.notes.identities != column.notes.identities
        placed = {}
        for other_name in names.others_of(field):
            other_path = f"{names.path}.{other_name}"
            renaming = f"a schema has renamed {other_path} to {path}"
            if names.is_assigned(other_name) or names.is_ambiguous(field, other_name):
                self.warnings.append(
                    f"{other_path} does not get the values of {path}, because a schema has renamed a field, "
                    "and another field has had one of its names"
                )
                continue
            try:
                placed[other_name] = self._place(
                    array, record.fields[field], names.children[other_name], other_path
                )
            except IncompatibleError as error:
                if field not in record.origin.numbers:  # A Protobuf number with another type is a new field.
                    if not predates_notes:
                        raise
                    # The table has kept the two columns apart so far, and continues to do so.
                    placed[name] = own._replace(notes=own.notes._replace(identities=column.notes.identities))
                self.warnings.append(f"{renaming}, and only that column gets its values, because {error}")
            else:
                if column.type is None or predates_notes:
                    self.warnings.append(f"{renaming}, and both columns get its values")
        return placed


class _ColumnNames:
    """Matches the fields of one record with the columns of one struct."""

    def __init__(
        self, record: Record, children: dict[str, Column], path: str, paths: Collection[str]
    ) -> None:
        self.children = children
        self.path = path
        self._record = record
        self._paths = paths
        self._by_field = {child.notes.name or name: name for name, child in children.items()}
        self._by_lower_name = {name.lower(): name for name in children}
        self._assigned = {self._by_field[field].lower() for field in record.fields if field in self._by_field}
        """The names, in lower case, of the columns that the record's fields have so far."""
        self._by_identity: dict[str, list[str]] = {}
        for field, name in self._by_field.items():
            for identity in (*children[name].notes.identities, f"{record.origin.full_name}.{field}"):
                self._by_identity.setdefault(identity, []).append(name)

    def is_assigned(self, name: str) -> bool:
        return name.lower() in self._assigned

    def assign(self, field: str) -> str:
        """Return the name of the field's column, which may be a new one. Raises IncompatibleError."""
        if field in self._by_field:
            return self._by_field[field]
        similar = self._by_lower_name.get(field.lower())
        if similar not in (None, field) and not self.is_assigned(field):
            raise IncompatibleError(f"{self.path}.{field} differs only in case from the field {similar}")
        name = field
        if self.is_assigned(field) or f"{self.path}.{field}" in self._paths:
            name = next(self._substitutes(field))
        self._assigned.add(name.lower())
        return name

    def _substitutes(self, field: str) -> Iterator[str]:
        stem = field if self.is_assigned(field) else field.replace(".", "_")
        reserved = self._assigned | {name.lower() for name in self._record.fields}
        for name in itertools.chain([stem], (f"{stem}_{number}" for number in itertools.count(1))):
            is_free = name.lower() not in self._by_lower_name and f"{self.path}.{name}" not in self._paths
            # A column such as `U_1` may belong to this field although it lacks the note that says so.
            lacks_note = self.is_assigned(field) and self._by_field.get(name) == name
            if name.lower() not in reserved and (is_free or lacks_note):
                yield name

    def shares_alias(self, field: str) -> bool:
        """Return whether a current or former Avro alias links the field to another field of the record."""
        origin = self._record.origin
        if field in origin.numbers:
            return False
        if field in origin.taken_aliases:
            return True
        return any(self.is_assigned(name) for name in self.others_of(field))

    def is_ambiguous(self, field: str, other_name: str) -> bool:
        """Return whether a column from `others_of` may belong to another field, because a name was reused."""
        origin = self._record.origin
        if field in origin.numbers:
            identities = self.children[other_name].notes.identities
            return sum(identity.startswith(f"{origin.full_name}#") for identity in identities) > 1
        if self.shares_alias(field):
            return True
        # Avro identifies a field only by its names, so one reused name makes the whole chain of aliases unreliable.
        linked = self.others_of(field)
        if field in self._by_field:
            linked.append(self._by_field[field])
        return any(origin.full_name in self.children[name].notes.reused_in for name in linked)

    def others_of(self, field: str) -> list[str]:
        """Return the columns that have this field under another name."""
        origin = self._record.origin
        pending = sorted(origin.identities(field))
        names: list[str] = []
        while pending:
            for name in self._by_identity.get(pending.pop(), ()):
                if name in names:
                    continue
                names.append(name)
                if field not in origin.numbers:
                    # An Avro schema may list only the latest of several former names.
                    known = self.children[name].notes.identities
                    pending += [identity for identity in known if identity.startswith(f"{origin.full_name}.")]
        return [name for name in names if name != self._by_field.get(field)]


def _arrays_by_name(array: pa.StructArray) -> dict[str, pa.Array]:
    return dict(zip(array.type.names, array.flatten(), strict=True))
