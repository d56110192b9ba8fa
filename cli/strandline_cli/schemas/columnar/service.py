"""The operations on columns that the worker process offers. `client` is their caller.

Arrays cross the pipe in Arrow's IPC format, and shapes as pickles. Each request has all that it needs besides a compiled
schema, so a new worker can continue where a stopped one was.
"""

from __future__ import annotations

import functools
import pickle
from typing import Any, Protocol

import pyarrow as pa

from strandline_cli.schemas.columnar.json_inference import infer
from strandline_cli.schemas.columnar.json_values import JsonColumns
from strandline_cli.schemas.columnar.model import DecodedColumn, from_ipc, to_ipc
from strandline_cli.schemas.columnar.shapes import Shape
from strandline_cli.schemas.model import AVRO, Schema, SchemaError


class ColumnFormat(Protocol):
    """An Avro or Protobuf schema for columns. The columns have no nulls, and their rows begin after the schema id."""

    def message_names(self, sample: pa.Array) -> list[str]:
        """Return the Protobuf messages of which the sample has a valid record."""
        ...

    def shapes(self, message_names: list[str]) -> list[Shape]:
        """Return the shapes of those messages, or else the shape of the schema's first type. Raises SchemaError."""
        ...

    def decode(self, column: pa.Array, target: Shape) -> DecodedColumn:
        """Decode a column to the shape `target`. Bad data is an error in its row, and raises nothing."""
        ...


def handle(formats: dict[int, Any], operation: str, *arguments: Any) -> Any:
    """Run an operation. Any exception means that the worker is broken, and not that the data is bad."""
    if operation == "start":
        return None
    if operation == "infer_json":
        return _infer_json(*arguments)
    if operation == "decode_json":
        shape, target, column = arguments
        return to_ipc(*_json_columns(shape).decode(_array_of(column), _unpickle(target)))
    # The other operations use a compiled schema. They return (why the schema is unusable, None) or (None, result).
    schema_handle, schema_type, *arguments_of_format = arguments
    try:
        columns = _column_format(formats[schema_handle], schema_type)
        return None, _run(columns, operation, *arguments_of_format)
    except SchemaError as error:
        return str(error), None


def _run(columns: ColumnFormat, operation: str, *arguments: Any) -> Any:
    if operation == "message_names":
        return columns.message_names(_array_of(arguments[0]))
    if operation == "shapes":
        return pickle.dumps(columns.shapes(arguments[0]))
    target, column = arguments
    return to_ipc(*columns.decode(_array_of(column), _unpickle(target)))


def _infer_json(sample: bytes, schemas: list[tuple[Any, ...]]) -> bytes:
    shape = infer(_array_of(sample).to_pylist(), [Schema(*schema) for schema in schemas])
    return pickle.dumps(shape)


def _array_of(data: bytes) -> pa.Array:
    (array,) = from_ipc(data)
    return array


@functools.lru_cache(maxsize=100)
def _column_format(compiled: Any, schema_type: str) -> ColumnFormat:
    if schema_type == AVRO:
        from strandline_cli.schemas.columnar.avro import AvroColumns

        return AvroColumns(compiled)
    from strandline_cli.schemas.columnar.protobuf import ProtobufColumns

    return ProtobufColumns(compiled)


@functools.lru_cache(maxsize=1)
def _json_columns(shape: bytes) -> JsonColumns:
    return JsonColumns(_unpickle(shape))


@functools.lru_cache(maxsize=2)
def _unpickle(shape: bytes) -> Any:
    return pickle.loads(shape)  # noqa: S301 - the parent process wrote it
