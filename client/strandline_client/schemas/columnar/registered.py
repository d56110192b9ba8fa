"""Decodes a column whose records name their schemas in a registry.

The records of one topic may use many schemas, even of different formats, but a column has one type (its *shape*).
`RegisteredColumns` therefore works in two phases:

1. The constructor gets the shape of each version of the topic's subject, and of each other schema that occurs in a
   sample of the first records. It merges them into one shape, which then never changes.
2. `decode` groups the rows by schema, has the worker process decode each group to that shape, and restores their order.

A record with a schema that was not known in the first phase keeps the fields that fit the shape.
"""

import functools

import pyarrow as pa
import pyarrow.compute as pc

from strandline_client.schemas.columnar import shapes
from strandline_client.schemas.columnar.catalog import Catalog, SchemaRows
from strandline_client.schemas.columnar.client import ColumnWorker, UnusableSchemaError
from strandline_client.schemas.columnar.model import DecodedColumn, Group
from strandline_client.schemas.columnar.shapes import ListOf, Record, Shape, Union
from strandline_client.schemas.model import JSON, PROTOBUF, LimitError, Schema, SchemaError


class RegisteredColumns:
    """Decodes Avro, Protobuf and JSON Schema records. `decode` is thread-safe."""

    def __init__(
        self, catalog: Catalog, worker: ColumnWorker, sample: list[SchemaRows], json_shape: Shape | None
    ) -> None:
        """Choose the column's shape. Raises SchemaError if no schema is usable.

        `sample` has the first records, grouped by schema. `json_shape` is the type that the user gave for JSON Schema
        records, or None to infer it.
        """
        self._catalog = catalog
        self._worker = worker
        self._rejection_reasons: list[str] = []
        """Why each rejected schema is unusable. The first reason is reported if no usable schema remains."""
        schemas_outside_subject = sorted({group.schema for group in sample} - set(catalog.versions))
        schemas = [*catalog.versions, *schemas_outside_subject]
        self._json_shape = self._choose_json_shape(schemas, sample, json_shape)
        self.versions = self._usable_shapes(schemas, sample)
        """The shapes of the single schemas and messages."""
        self.shape: Shape = functools.reduce(shapes.merge, self.versions)
        self._type = shapes.arrow_type(self.shape)

    def _choose_json_shape(
        self, schemas: list[Schema], sample: list[SchemaRows], given: Shape | None
    ) -> Shape | None:
        """Return the one shape for the records of all JSON Schemas, or None if there is no such schema."""
        json_schemas = [schema for schema in schemas if schema.type == JSON]
        if given is not None:
            if not json_schemas:
                raise SchemaError(
                    f"`schema` is only for JSON, but the registry gives the type of {self._catalog.subject}"
                )
            return _with_unions(given, self._worker.infer_json(pa.array([], pa.binary()), json_schemas))
        if not json_schemas:
            return None
        chunks = [group.data for group in sample if group.schema.type == JSON]
        values = pa.chunked_array(chunks, pa.binary()).combine_chunks()
        return self._worker.infer_json(values, json_schemas)

    def _usable_shapes(self, schemas: list[Schema], sample: list[SchemaRows]) -> list[Shape]:
        """Return the shapes of all usable schemas. Raises SchemaError if there is none."""
        # A Protobuf schema may declare many messages, of which most are only used as fields. So only the messages that
        # the sample's records have become part of the shape.
        message_names: set[str] = set()
        for group in sample:
            message_names.update(self._message_names(group))
        usable_shapes: list[Shape] = []
        for schema in schemas:
            if schema.type != JSON:
                usable_shapes += self._shapes_or_reject(schema, sorted(message_names))
        if self._json_shape is not None:
            usable_shapes.append(self._json_shape)
        if usable_shapes:
            return usable_shapes
        if self._rejection_reasons:
            raise SchemaError(self._rejection_reasons[0])
        raise SchemaError(f"{self._catalog.subject} declares no message")

    def decode(self, column: pa.Array) -> DecodedColumn:
        """Decode a binary column that has at least one row."""
        by_schema, rejected = self._catalog.group(column)
        groups = [Group(group.rows, self._decode_schema(group.schema, group.data)) for group in by_schema]
        # `interleave` needs at least one group, even if every row is a tombstone.
        if len(rejected.rows) or not groups:
            nulls = pa.nulls(len(rejected.rows), self._type)
            groups.append(Group(rejected.rows, DecodedColumn(nulls, rejected.reasons)))
        return DecodedColumn.interleave(len(column), groups)

    def _decode_schema(self, schema: Schema, data: pa.Array) -> DecodedColumn:
        """Decode the rows that have one schema. If the schema is unusable, they all become errors."""
        try:
            if schema.type != JSON:
                values, errors = self._worker.decode(data, schema, self.shape)
            elif self._json_shape is not None:
                values, errors = self._worker.decode_json(data, self._json_shape, self.shape)
            else:
                # No JSON Schema was known when the shape was chosen, so the column has no place for these records.
                values, errors = DecodedColumn.failed(len(data), self._type, shapes.MISFIT)
        except UnusableSchemaError as error:
            self._catalog.reject(schema, str(error))
            return DecodedColumn.failed(len(data), self._type, str(error))
        if errors.null_count < len(errors):
            # Put the schema id before each error. Rows without an error stay null.
            errors = pc.binary_join_element_wise(f"schema {schema.id} cannot decode it", errors, ": ")
        return DecodedColumn(values, errors)

    def _message_names(self, group: SchemaRows) -> list[str]:
        if group.schema.type != PROTOBUF:
            return []
        try:
            return self._worker.message_names(group.schema, group.data)
        except UnusableSchemaError, LimitError:
            return []  # `_shapes_or_reject` reports a bad schema, and `decode` reports a bad record.

    def _shapes_or_reject(self, schema: Schema, message_names: list[str]) -> list[Shape]:
        """Return the shapes of an Avro or Protobuf schema.

        If the schema is unusable, return none and reject it in the catalog, so that only its own records become errors.
        """
        try:
            return self._worker.shapes(schema, message_names)
        except UnusableSchemaError as error:
            reason = str(error)
        except LimitError as error:
            reason = f"schema {schema.id} cannot be used: {error}"
        self._catalog.reject(schema, reason)
        self._rejection_reasons.append(reason)
        return []


def _with_unions(given: Shape, declared: Shape) -> Shape:
    """Return the user's shape, with a union for each struct that has the branches of a declared union.

    The user may pass the type of an earlier read, in which a union looks like any other struct.
    """
    if isinstance(given, ListOf) and isinstance(declared, ListOf):
        return ListOf(_with_unions(given.item, declared.item))
    if not isinstance(given, Record) or not isinstance(declared, Record | Union):
        return given
    fields = {
        name: _with_unions(field, declared.fields.get(name, shapes.NULL))
        for name, field in given.fields.items()
    }
    is_union = isinstance(declared, Union) and len(fields) > 1 and fields.keys() <= declared.fields.keys()
    return Union(fields) if is_union else Record(given.name, fields)
