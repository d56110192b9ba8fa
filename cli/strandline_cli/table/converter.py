"""Decodes the keys and values of records, and converts the results to rows of an Iceberg table.

The input is *raw rows*: one row for each record, with the key and the value as bytes. Records may have different
schemas, so the decoder returns the values in *groups*, each with the rows of one type. The converter then

1. extends the table's schema until it can hold every group,
2. converts each group to the extended type, and
3. merges the groups back into the order of the records.

A value that cannot be decoded becomes a row with an error and the raw bytes. If a value is decoded but its type
conflicts with the table's, `spec.values.onIncompatible` decides whether it becomes such a row too, or stops the writer.
"""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.schema import Schema
from pyiceberg.table.metadata import TableMetadata

from strandline_cli.export.reader import decoded_columns
from strandline_cli.schemas.columnar.model import DecodedColumn, Group, split
from strandline_cli.schemas.columnar.plain import BYTES, decode_plain
from strandline_cli.schemas.model import reason_of
from strandline_cli.table import schema
from strandline_cli.table.errors import NEW_TABLE, ProblemError
from strandline_cli.table.schema import IncompatibleError
from strandline_cli.table.values import ValueDecoder
from strandline_cluster.model.table import OnIncompatible, TableReason, TableSpec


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
        # The column `value` is added with the first decoded value, because its type is unknown until then.
        has_value_column = any(field.name == "value" for field in columns.fields)
        groups = self._decoder.decode(raw_rows["value"], is_first=not has_value_column)
        columns, groups = self._with_values(columns, groups, raw_rows)

        target = schema_to_pyarrow(columns)
        value_type = target.field("value").type if "value" in target.names else pa.null()
        groups = [Group(rows, _conform_values(result, value_type)) for rows, result in groups]
        values = DecodedColumn.interleave(len(raw_rows), groups)
        arrays = decoded_columns(raw_rows, keys, values, has_raw_key=has_raw_key)
        missing = pa.nulls(len(raw_rows))
        converted = []
        for field in target:
            if field.name == "value":
                converted.append(values.values)  # `_conform_values` has converted them.
            else:
                converted.append(schema.conform(arrays.get(field.name, missing), field.type))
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

    def _with_values(
        self, columns: Schema, groups: Sequence[Group], raw_rows: pa.RecordBatch
    ) -> tuple[Schema, list[Group]]:
        """Extend the column `value` for each group, and return the schema and the groups. Raises IncompatibleRowError.

        Groups are taken in the order of their first records, so that the earlier record wins when two types conflict. A
        group that conflicts is returned as errors, unless the spec says to stall.
        """
        fitting = []
        by_first_row = {}
        for group in groups:
            first_row = _first_decoded_row(group)
            if first_row is None:
                fitting.append(group)  # Errors and tombstones fit every schema.
            else:
                by_first_row[first_row] = group
        for row, group in sorted(by_first_row.items()):
            try:
                columns = schema.extend(
                    columns, pa.struct({"value": group.result.values.type}), self._last_field_id
                )
            except IncompatibleError as error:
                if self._spec.values.on_incompatible is OnIncompatible.STALL:
                    raise IncompatibleRowError(
                        row,
                        f"{error} at offset {raw_rows['offset'][row]} of {self._spec.topic}-{raw_rows['partition'][row]}; "
                        f"set spec.values.onIncompatible to KeepRaw to store such records as errors, or {NEW_TABLE}",
                    ) from None
                group = Group(group.rows, _as_errors(group.result, str(error)))
            fitting.append(group)
        return columns, fitting


def _first_decoded_row(group: Group) -> int | None:
    """Return the number of the group's first row that has a value, or None if no row has one."""
    values = group.result.values
    if values.null_count == len(values):
        return None
    position = values.is_valid().index(value=True).as_py()
    return int(group.rows[position].as_py())


def _as_errors(result: DecodedColumn, reason: str) -> DecodedColumn:
    """Turn the decoded values into errors. Tombstones and earlier errors stay as they are."""
    return DecodedColumn(
        pa.nulls(len(result.values)), pc.if_else(result.values.is_valid(), reason, result.errors)
    )


def _conform_values(result: DecodedColumn, target: pa.DataType) -> DecodedColumn:
    """Convert values to the column's type. A value that overflows it becomes an error."""
    if pa.types.is_null(target):
        return DecodedColumn(pa.nulls(len(result.values)), result.errors)
    try:
        return DecodedColumn(schema.conform(result.values, target), result.errors)
    except pa.ArrowInvalid as error:
        if len(result.values) == 1:
            return DecodedColumn.failed(1, target, reason_of(error))
    # Arrow does not say which value has overflowed, so the rows are split until that value is alone.
    parts = [
        DecodedColumn(result.values[rows.start : rows.stop], result.errors[rows.start : rows.stop])
        for rows in split(range(len(result.values)))
    ]
    return DecodedColumn.concatenate([_conform_values(part, target) for part in parts])
