"""Decodes the keys and values of records, and converts the results to rows of an Iceberg table.

The input is *raw rows*: one row for each record, with the key and the value as bytes. Records may have different
schemas, so the decoder returns the values in *groups*, each with the rows of one type. The converter then

1. finds the columns for each group's fields, and extends the table's schema until it can hold them,
2. converts each group to the extended type, and
3. merges the groups back into the order of the records.

A value that cannot be decoded becomes a row with an error and the raw bytes. If a field's type conflicts with the
table's, `spec.values.onIncompatible` decides whether the writer stops, or stores such a row with the other fields.
"""

from collections.abc import Sequence
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.schema import Schema
from pyiceberg.table.metadata import TableMetadata

from strandline_client.schemas.columnar.model import DecodedColumn, Group
from strandline_client.schemas.columnar.plain import BYTES, decode_plain
from strandline_cluster.model.table import OnIncompatible, TableReason, TableSpec
from strandline_workers.export.reader import decoded_columns
from strandline_workers.table import schema
from strandline_workers.table.errors import NEW_TABLE, ProblemError
from strandline_workers.table.placement import Placement
from strandline_workers.table.schema import IncompatibleError
from strandline_workers.table.value_notes import value_column, with_short_comment
from strandline_workers.table.values import ValueDecoder, ValueGroup

_MAX_WARNINGS: Final = 20


class IncompatibleRowError(ProblemError):
    """A value's type conflicts with the table's schema.

    `row` is the index of the first such row. The caller can still convert and commit the rows before it.
    """

    def __init__(self, row: int, message: str) -> None:
        super().__init__(TableReason.SCHEMA_INCOMPATIBLE, message)
        self.row = row


class Converter:
    """Converts the rows for one commit, and collects the schema changes that the commit must include."""

    def __init__(self, spec: TableSpec, decoder: ValueDecoder, metadata: TableMetadata) -> None:
        self._spec = spec
        self._decoder = decoder
        self._last_field_id = metadata.last_column_id
        self.columns: Schema = metadata.schema()
        """The table's schema, extended for all converted rows."""
        self.warnings: list[str] = []
        """What the user should know about the changes in `columns`."""

    def convert(self, raw_rows: pa.RecordBatch) -> pa.RecordBatch:
        """Return one table row for each raw row, and extend `columns` for them. After ProblemError, it is unchanged."""
        keys = decode_plain(raw_rows["key"], self._spec.key_format)
        # A key that is decoded may fail to decode, so the table then needs a column for its bytes too.
        has_raw_key = self._spec.key_format != BYTES
        columns = self._with_fixed_columns(raw_rows, keys, has_raw_key=has_raw_key)
        decoded = self._decoder.decode(raw_rows["value"], value_column(columns))
        columns, groups, warnings = self._with_values(columns, decoded, raw_rows)
        if warnings and columns is not self.columns:
            # A group may have added a column for a renamed field, which the groups before it must fill too.
            columns, groups, _ = self._with_values(columns, decoded, raw_rows)
        schema_arrays: dict[str, pa.Array] = {}
        if self._spec.values.registry_url is not None:
            columns, schema_arrays = self._with_schema_columns(columns, groups, len(raw_rows))

        target = schema_to_pyarrow(columns)
        # The column `value` is added with the first decoded value, because its type is unknown until then.
        value_type = target.field("value").type if "value" in target.names else pa.null()
        values = _merge_values(groups, len(raw_rows), value_type)
        arrays = decoded_columns(raw_rows, keys, values, has_raw_key=has_raw_key) | schema_arrays
        missing = pa.nulls(len(raw_rows))
        converted = []
        for field in target:
            if field.name == "value":
                converted.append(values.values)  # `_merge_values` has converted them.
            else:
                converted.append(schema.conform(arrays.get(field.name, missing), field.type))
        if columns is not self.columns:
            self.warnings = list(dict.fromkeys([*self.warnings, *warnings]))[:_MAX_WARNINGS]
        self.columns = columns
        return pa.record_batch(converted, schema=target)

    def _with_fixed_columns(
        self, raw_rows: pa.RecordBatch, keys: DecodedColumn, *, has_raw_key: bool
    ) -> Schema:
        """Return the schema extended by the columns whose types do not depend on the records: all except `value`."""
        types = {field.name: field.type for field in raw_rows.schema if field.name != "value"}
        types |= {"key": keys.values.type, "raw": pa.binary()}
        if has_raw_key:
            types["raw_key"] = pa.binary()
        try:
            return schema.extend(self.columns, pa.struct(types), self._last_field_id)
        except IncompatibleError as error:
            raise ProblemError(
                TableReason.SCHEMA_INCOMPATIBLE,
                f"{error}; undo the change of spec.keys or of the table, or {NEW_TABLE}",
            ) from None

    def _with_schema_columns(
        self, columns: Schema, groups: Sequence[ValueGroup], length: int
    ) -> tuple[Schema, dict[str, pa.Array]]:
        """Return the schema with the columns `schema_id` and `schema_name`, and their arrays."""
        arrays = {}
        for name, array in _schema_arrays(groups, length).items():
            try:
                columns = schema.extend(columns, pa.struct({name: array.type}), self._last_field_id)
            except IncompatibleError:
                continue  # A user has added a column of this name, which stays theirs.
            arrays[name] = array
        return columns, arrays

    def _with_values(
        self, columns: Schema, groups: Sequence[ValueGroup], raw_rows: pa.RecordBatch
    ) -> tuple[Schema, list[ValueGroup], list[str]]:
        """Extend the column `value` for each group, and return the schema, the placed groups and the warnings.

        Groups are taken in the order of their first records, so that the earlier record wins when two types conflict. A
        group that conflicts gets errors, or raises IncompatibleRowError if the spec says to stall.
        """
        warnings = []
        fitting = []
        by_first_row = {}
        for group in groups:
            first_row = _first_decoded_row(group)
            if first_row is None:
                fitting.append(group)  # Errors and tombstones fit every schema.
            else:
                by_first_row[first_row] = group
        for row, group in sorted(by_first_row.items()):
            group = self._decoder.adapt(group, value_column(columns))
            placement = Placement(columns, self._spec.values, has_json_schema=group.json_source is not None)
            try:
                field, values = placement.place(group.result.values, group.shape)
                columns = with_short_comment(schema.extend(columns, pa.struct([field]), self._last_field_id))
                warnings += placement.warnings
                conflicts = placement.conflicts
            except IncompatibleError as error:
                if self._spec.values.on_incompatible is OnIncompatible.STALL:
                    raise IncompatibleRowError(
                        row,
                        f"{error} at offset {raw_rows['offset'][row]} of {self._spec.topic}-{raw_rows['partition'][row]}; "
                        f"set spec.values.onIncompatible to KeepRaw to store such records with an error and their bytes, "
                        f"or {NEW_TABLE}",
                    ) from None
                values, conflicts = pa.nulls(len(group.rows)), [str(error)]
            errors = group.result.errors
            if conflicts:
                errors = pc.if_else(group.result.values.is_valid(), conflicts[0], errors)
            fitting.append(group._replace(result=DecodedColumn(values, errors)))
        return columns, fitting, warnings


def _first_decoded_row(group: ValueGroup) -> int | None:
    """Return the number of the group's first row that has a value, or None if no row has one."""
    values = group.result.values
    if values.null_count == len(values):
        return None
    position = values.is_valid().index(value=True).as_py()
    return int(group.rows[position].as_py())


def _schema_arrays(groups: Sequence[ValueGroup], length: int) -> dict[str, pa.Array]:
    """Return the id of each row's schema and the name of its type, in the order of the records."""
    ids, names = [], []
    for group in groups:
        count = len(group.rows)
        ids.append(pa.repeat(pa.scalar(group.schema_id, pa.int32()), count))
        names.append(pa.nulls(count, pa.string()) if group.type_names is None else group.type_names)
    rows = pa.concat_arrays([group.rows.cast(pa.int64()) for group in groups])
    positions = pc.inverse_permutation(rows, max_index=length - 1)
    return {
        "schema_id": pa.concat_arrays(ids).take(positions),
        "schema_name": pa.concat_arrays(names).take(positions),
    }


def _merge_values(groups: Sequence[ValueGroup], length: int, target: pa.DataType) -> DecodedColumn:
    """Return the values of all groups with the column's type, in the order of the records."""
    # Usually one group has all rows. Without the empty groups, its values need no copy.
    groups = [group for group in groups if len(group.rows)] or groups
    conformed = [Group(group.rows, _conform_values(group.result, target)) for group in groups]
    return DecodedColumn.interleave(length, conformed)


def _conform_values(result: DecodedColumn, target: pa.DataType) -> DecodedColumn:
    if pa.types.is_null(target):
        return DecodedColumn(pa.nulls(len(result.values)), result.errors)
    return DecodedColumn(schema.conform(result.values, target), result.errors)
