"""Handles the requests for columns inside the worker process. `client` sends them from the parent process.

| operation | arguments | result |
|---|---|---|
| start | none | None; the request only makes the worker import this module, and so pyarrow |
| infer_json | sample, JSON Schemas | the shape (the column type) for that JSON |
| declared_json, json_name | JSON Schema | its `DeclaredJson`, or its name |
| decode_json | leniency, shape, target shape, column | values and errors |
| a method of `ColumnFormat` | schema handle, schema type, leniency, the method's arguments | see `ColumnFormat` |

Arrays cross the pipe in Arrow's IPC format, and shapes as pickles. Apart from the compiled schemas, the worker keeps
only caches between requests. So if it is stopped for exceeding a limit, a new worker can continue with the next
request.
"""

import functools
import pickle
from typing import Any, Protocol

import pyarrow as pa

from strandline_client.schemas.columnar.json_inference import declared_by, infer, name_of
from strandline_client.schemas.columnar.json_values import JsonColumns
from strandline_client.schemas.columnar.model import DecodedColumn, Leniency, from_ipc, to_ipc
from strandline_client.schemas.columnar.shapes import Shape
from strandline_client.schemas.model import AVRO, Schema, SchemaError


class ColumnFormat(Protocol):
    """Decodes columns with one Avro or Protobuf schema.

    The columns that it gets have no nulls, and the schema id is already removed from each row.
    """

    def message_names(self, sample: pa.Array) -> list[str]:
        """Return the full name of each Protobuf message of which the sample has a valid record. Avro has none."""
        ...

    def message_of_each(self, column: pa.Array) -> pa.Array:
        """Return the full name of each row's Protobuf message, or null if the row names none."""
        ...

    def shapes(self, message_names: list[str]) -> list[Shape]:
        """Return the shapes that this schema contributes to the column. Raises SchemaError.

        They are those of the named Protobuf messages, or else the shape of the schema's first or only type.
        """
        ...

    def decode(self, column: pa.Array, target: Shape) -> DecodedColumn:
        """Decode a column to the shape `target`. Bad data is an error in its row, and raises nothing."""
        ...


def handle(formats: dict[int, Any], operation: str, *arguments: Any) -> Any:
    """Run one of the operations in the module's table. `formats` has the compiled schemas by their handles.

    Bad records and unusable schemas are reported in the result, so that the caller can turn them into errors in their
    rows. An exception means that the request as a whole has failed.
    """
    if operation == "start":
        return None
    if operation == "infer_json":
        return _infer_json(*arguments)
    if operation == "declared_json":
        return pickle.dumps(declared_by(Schema(*arguments)))
    if operation == "json_name":
        return name_of(Schema(*arguments))
    if operation == "decode_json":
        leniency, shape, target, column = arguments
        decoder = _json_columns(shape, Leniency(*leniency))
        return to_ipc(*decoder.decode(_array_of(column), _unpickle(target)))
    # The other operations use a compiled schema, which may turn out to have no Arrow type. They return `(reason, None)`
    # in that case, and otherwise `(None, result)`.
    schema_handle, schema_type, leniency, *arguments_of_format = arguments
    try:
        columns = _column_format(formats[schema_handle], schema_type, Leniency(*leniency))
        return None, _call_format(columns, operation, *arguments_of_format)
    except SchemaError as error:
        return str(error), None


def _call_format(columns: ColumnFormat, operation: str, *arguments: Any) -> Any:
    if operation == "message_names":
        return columns.message_names(_array_of(arguments[0]))
    if operation == "message_of_each":
        return to_ipc(columns.message_of_each(_array_of(arguments[0])))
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
def _column_format(compiled: Any, schema_type: str, leniency: Leniency) -> ColumnFormat:
    if schema_type == AVRO:
        from strandline_client.schemas.columnar.avro import AvroColumns

        return AvroColumns(compiled, leniency)
    from strandline_client.schemas.columnar.protobuf import ProtobufColumns

    return ProtobufColumns(compiled, leniency)


@functools.lru_cache(maxsize=1)
def _json_columns(shape: bytes, leniency: Leniency) -> JsonColumns:
    """Return the decoder for a pickled shape. Every block of a read has the same shape, so the last decoder is cached."""
    return JsonColumns(_unpickle(shape), leniency)


@functools.lru_cache(maxsize=2)
def _unpickle(shape: bytes) -> Any:
    return pickle.loads(shape)  # noqa: S301 - the parent process wrote it
