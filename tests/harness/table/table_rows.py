"""Converts records to a table's rows without a catalog, a process or a socket, and writes records in each format."""

import io
import json
from types import SimpleNamespace
from typing import Any
from unittest import mock

import fastavro
import pyarrow as pa
from pyiceberg.schema import Schema
from tests.harness.schemas.columns import SUBJECT, InProcessWorker, MemoryRegistry
from tests.harness.schemas.schema_registry import framed
from tests.harness.table.tables import raw_rows, spec_of

from strandline_client.schemas import codec
from strandline_workers.table import schema, values
from strandline_workers.table.converter import Converter


def record(name: str, /, **fields: Any) -> dict[str, Any]:
    """Return the schema of an Avro record."""
    return {
        "type": "record",
        "name": name,
        "fields": [{"name": key, "type": kind} for key, kind in fields.items()],
    }


class Producer(MemoryRegistry):
    """A registry whose methods register a schema, and return a record of it."""

    def avro(self, definition: Any, value: Any) -> bytes:
        data = io.BytesIO()
        fastavro.schemaless_writer(data, definition, value)
        return framed(self.register(SUBJECT, definition), data.getvalue())

    def json(self, definition: Any, value: Any) -> bytes:
        return framed(self.register(SUBJECT, definition, "JSON"), json.dumps(value).encode())

    def protobuf(self, text: str, value: Any, message: str = "") -> bytes:
        schema_id = self.register(SUBJECT, f'syntax = "proto3"; {text}', "PROTOBUF")
        with mock.patch.object(codec, "Worker", InProcessWorker):
            return codec.Codec(self).encode(
                self.by_id(schema_id, SUBJECT), json.dumps(value).encode(), message
            )


class MemoryTable:
    """A table's schema. Each `append` is a new writer, which knows only what a catalog would have stored."""

    def __init__(
        self, registry: MemoryRegistry, value_type: pa.DataType | None = None, **options: Any
    ) -> None:
        """`value_type` is the type of an existing column `value` without notes. `options` are those of `spec.values`."""
        self._registry = registry
        self.options = (
            options if "format" in options else {"schemaRegistry": {"url": registry.url}, **options}
        )
        self.columns = schema.first_schema()
        if value_type is not None:
            self.columns = schema.extend(self.columns, pa.struct({"value": value_type}), 0)
        self.warnings: list[str] = []

    def append(self, *records: bytes | None) -> dict[str, list[Any]]:
        spec = spec_of(values=self.options)
        metadata: Any = SimpleNamespace(schema=lambda: self.columns, last_column_id=0)
        with (
            mock.patch.object(codec, "Worker", InProcessWorker),
            mock.patch.object(values, "open_registry", return_value=self._registry),
        ):
            converter = Converter(spec, values.ValueDecoder(spec, None), metadata)
            rows = converter.convert(raw_rows(list(records)))
        rows.validate(full=True)
        self.columns = Schema.model_validate_json(converter.columns.model_dump_json())
        self.warnings += converter.warnings
        return rows.to_pydict()
