"""Decodes a column whose records name their schemas in a registry. Its shape unites the shapes of all those schemas."""

from __future__ import annotations

import functools

import pyarrow as pa
import pyarrow.compute as pc

from strandline_cli.schemas.columnar import shapes
from strandline_cli.schemas.columnar.catalog import Catalog, SchemaRows
from strandline_cli.schemas.columnar.client import ColumnWorker, UnusableSchemaError
from strandline_cli.schemas.columnar.model import DecodedColumn, Group
from strandline_cli.schemas.columnar.shapes import Shape
from strandline_cli.schemas.model import JSON, PROTOBUF, LimitError, Schema, SchemaError


class RegisteredColumns:
    """Decodes Avro, Protobuf and JSON Schema records. `decode` is thread-safe."""

    def __init__(
        self, catalog: Catalog, worker: ColumnWorker, sample: list[SchemaRows], json_shape: Shape | None
    ) -> None:
        """Fix the shape for the subject's versions and the sample's schemas. `json_shape` is the caller's choice."""
        self._catalog = catalog
        self._worker = worker
        self._reasons: list[str] = []
        """Why schemas could not be used."""
        schemas_outside_subject = sorted({group.schema for group in sample} - set(catalog.versions))
        schemas = [*catalog.versions, *schemas_outside_subject]
        self._json_shape = self._choose_json_shape(schemas, sample, json_shape)
        self.shape: Shape = self._unite_shapes(schemas, sample)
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
            return given
        if not json_schemas:
            return None
        chunks = [group.data for group in sample if group.schema.type == JSON]
        values = pa.chunked_array(chunks, pa.binary()).combine_chunks()
        return self._worker.infer_json(values, json_schemas)

    def _unite_shapes(self, schemas: list[Schema], sample: list[SchemaRows]) -> Shape:
        """Return a shape that holds the records of all usable schemas."""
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
            return functools.reduce(shapes.merge, usable_shapes)
        if self._reasons:
            raise SchemaError(self._reasons[0])
        raise SchemaError(f"{self._catalog.subject} declares no message")

    def decode(self, column: pa.Array) -> DecodedColumn:
        """Decode a binary column that has at least one row."""
        by_schema, rejected = self._catalog.group(column)
        groups = [Group(group.rows, self._decode_schema(group.schema, group.data)) for group in by_schema]
        if len(rejected.rows) or not groups:
            nulls = pa.nulls(len(rejected.rows), self._type)
            groups.append(Group(rejected.rows, DecodedColumn(nulls, rejected.reasons)))
        return DecodedColumn.interleave(len(column), groups)

    def _decode_schema(self, schema: Schema, data: pa.Array) -> DecodedColumn:
        try:
            if schema.type != JSON:
                values, errors = self._worker.decode(data, schema, self.shape)
            elif self._json_shape is not None:
                values, errors = self._worker.decode_json(data, self._json_shape, self.shape)
            else:
                values, errors = DecodedColumn.failed(len(data), self._type, shapes.MISFIT)
        except UnusableSchemaError as error:
            self._catalog.reject(schema, str(error))
            return DecodedColumn.failed(len(data), self._type, str(error))
        if errors.null_count < len(errors):
            errors = pc.binary_join_element_wise(f"schema {schema.id} cannot decode it", errors, ": ")
        return DecodedColumn(values, errors)

    def _message_names(self, group: SchemaRows) -> list[str]:
        if group.schema.type != PROTOBUF:
            return []
        try:
            return self._worker.message_names(group.schema, group.data)
        except (UnusableSchemaError, LimitError):
            return []  # `_shapes_or_reject` reports a bad schema, and `decode` reports a bad record.

    def _shapes_or_reject(self, schema: Schema, message_names: list[str]) -> list[Shape]:
        try:
            return self._worker.shapes(schema, message_names)
        except UnusableSchemaError as error:
            reason = str(error)
        except LimitError as error:
            reason = f"schema {schema.id} cannot be used: {error}"
        self._catalog.reject(schema, reason)
        self._reasons.append(reason)
        return []
