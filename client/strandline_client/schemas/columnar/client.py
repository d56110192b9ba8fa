"""Has the worker process decode columns, and finds the records that exceed the worker's limits.

The worker is a child process that the kernel stops if a request needs too much CPU time or memory. `service` handles
the requests there. A request for each record would be slow, so a column is sent in *blocks* of many rows.

If the worker is stopped during a block (an *overrun*), it cannot report which record was responsible. The block is then
split into smaller ones, which are sent again, until that record is alone. Only its row gets an error. Each overrun
costs seconds, so the read fails if one column has too many.
"""

import contextlib
import pickle
import threading
import weakref
from collections.abc import Callable, Iterator
from typing import Any, Final

import pyarrow as pa

from strandline_client.schemas import codec
from strandline_client.schemas.columnar import shapes
from strandline_client.schemas.columnar.model import STRICT, DecodedColumn, Leniency, from_ipc, split, to_ipc
from strandline_client.schemas.columnar.shapes import DeclaredJson, Shape
from strandline_client.schemas.model import LimitError, Schema, SchemaError

BLOCK_ROWS: Final = 8192
BLOCK_BYTES: Final = 1 << 20
"""A block's records may all be Python objects at once, which take up to a hundred times as much memory."""
MAX_OVERRUNS: Final = 32
"""How often one column may stop the worker.

One bad record causes up to five overruns, as its block shrinks from 8192 rows to 512, 32, 2 and 1.
"""
# A block may use the CPU time of a single record, plus these amounts for each row and byte. They are about 20 times what
# is usually needed.
_CPU_S_PER_ROW: Final = 0.001
_CPU_S_PER_BYTE: Final = 2e-6


class UnusableSchemaError(SchemaError):
    """A schema cannot be compiled or has no Arrow type, so its records are errors."""


class ColumnWorker:
    """A worker process for columns. The methods block, are thread-safe, and raise SchemaError."""

    def __init__(self, leniency: Leniency = STRICT) -> None:
        self._leniency = tuple(leniency)  # `marshal` rejects a NamedTuple.
        self._lock = threading.RLock()
        self._is_in_request = False
        """Whether the thread that holds the lock is in a request."""
        self._worker = codec.Worker()
        weakref.finalize(self, self._worker.stop)

    def stop(self) -> None:
        """Stop the process. The next request starts another one."""
        with self._lock:
            # The garbage collector can run in the middle of a request, and close an abandoned stream that shares this
            # worker. That calls `stop` in the same thread, which the reentrant lock lets in. Stopping now would break the
            # request, so the process is left to the stream that is using it, which stops it when it ends.
            if not self._is_in_request:
                self._worker.stop()

    def infer_json(self, sample: pa.Array, schemas: list[Schema]) -> Shape:
        """Return the shape of a sample of JSON values, with what their schemas declare."""
        cpu_s = codec.SCHEMA_CPU_S + _cpu_limit_s(sample)
        plain_schemas = [tuple(schema) for schema in schemas]  # `marshal` rejects a NamedTuple.
        shape: Shape = _unpickle(self._call(cpu_s, "infer_json", to_ipc(sample), plain_schemas))
        return shape

    def declared_json(self, schema: Schema) -> DeclaredJson:
        """Return what a JSON Schema declares."""
        declared: DeclaredJson = _unpickle(self._call(codec.SCHEMA_CPU_S, "declared_json", *schema))
        return declared

    def json_name(self, schema: Schema) -> str | None:
        """Return the name that a JSON Schema gives itself."""
        name: str | None = self._call(codec.SCHEMA_CPU_S, "json_name", *schema)
        return name

    def message_of_each(self, schema: Schema, column: pa.Array) -> pa.Array:
        """See `ColumnFormat.message_of_each`."""
        (names,) = from_ipc(
            self._call_format(schema, _cpu_limit_s(column), "message_of_each", to_ipc(column))
        )
        return names

    def message_names(self, schema: Schema, sample: pa.Array) -> list[str]:
        """See `ColumnFormat.message_names`."""
        return list(self._call_format(schema, _cpu_limit_s(sample), "message_names", to_ipc(sample)))

    def shapes(self, schema: Schema, message_names: list[str]) -> list[Shape]:
        """See `ColumnFormat.shapes`."""
        return list(_unpickle(self._call_format(schema, codec.SCHEMA_CPU_S, "shapes", message_names)))

    def decode_json(self, column: pa.Array, shape: Shape, target: Shape) -> DecodedColumn:
        """Decode JSON as `shape`, and convert the result to `target`, the shape of the whole column.

        The two differ if the topic also has Avro or Protobuf records. The column must have at least one row, and no
        nulls.
        """
        pickles = pickle.dumps(shape), pickle.dumps(target)
        return _decode_blocks(
            column,
            target,
            lambda block: self._call(
                _cpu_limit_s(block), "decode_json", self._leniency, *pickles, to_ipc(block)
            ),
        )

    def decode(self, column: pa.Array, schema: Schema, target: Shape) -> DecodedColumn:
        """Decode Avro or Protobuf. The column has at least one row, and no nulls."""
        pickled = pickle.dumps(target)
        return _decode_blocks(
            column,
            target,
            lambda block: self._call_format(schema, _cpu_limit_s(block), "decode", pickled, to_ipc(block)),
        )

    @contextlib.contextmanager
    def _exclusive_use(self) -> Iterator[None]:
        """Hold the lock for a request, and keep `stop` from interrupting it."""
        with self._lock:
            try:
                self._is_in_request = True
                yield
            finally:
                self._is_in_request = False

    def _call(self, cpu_s: float, *request: Any) -> Any:
        """Send a request that needs no compiled schema."""
        with self._exclusive_use():
            return self._send(cpu_s, *request)

    def _send(self, cpu_s: float, *request: Any) -> Any:
        """Send a request to `service.handle`. The caller is within `_exclusive_use`."""
        # The process may be new. The empty operation "start" makes it import pyarrow under a separate time limit, so that
        # neither the time for the import nor its failure is blamed on a record.
        try:
            self._worker.call(codec.SCHEMA_CPU_S, "column", "start")
        except SchemaError as error:
            raise SchemaError(f"the process that decodes records cannot load pyarrow: {error}") from None
        return self._worker.call(cpu_s, "column", *request)

    def _call_format(self, schema: Schema, cpu_s: float, operation: str, *arguments: Any) -> Any:
        """Load a schema in the worker, and call a method of its `ColumnFormat`. Raises UnusableSchemaError."""
        with self._exclusive_use():
            try:
                handle = self._worker.load(schema)
            except SchemaError as error:
                raise UnusableSchemaError(str(error)) from None
            reason, result = self._send(cpu_s, operation, handle, schema.type, self._leniency, *arguments)
        if reason is not None:
            raise UnusableSchemaError(f"schema {schema.id} cannot be used: {reason}")
        return result


def _unpickle(data: bytes) -> Any:
    return pickle.loads(data)  # noqa: S301 - our own process wrote it


def _cpu_limit_s(column: pa.Array) -> float:
    return round(codec.RECORD_CPU_S + len(column) * _CPU_S_PER_ROW + int(column.nbytes) * _CPU_S_PER_BYTE, 1)


def _decode_blocks(column: pa.Array, target: Shape, request: Callable[[pa.Array], bytes]) -> DecodedColumn:
    """Decode a column block by block with `request`, which sends one block to the worker and returns the response.

    A block that exceeds a limit is split until the responsible records are alone, and those become errors in their
    rows. Raises LimitError after more than `MAX_OVERRUNS` overruns.
    """
    data_type = shapes.arrow_type(target)
    overruns = 0

    def decode(block: pa.Array) -> Iterator[DecodedColumn]:
        nonlocal overruns
        if len(block) == 1 and block.total_values_length > codec.MAX_RECORD_BYTES:
            yield DecodedColumn.failed(1, data_type, f"it is larger than {codec.MAX_RECORD_BYTES >> 20} MiB")
            return
        try:
            result = DecodedColumn(*from_ipc(request(block)))
        except LimitError as error:
            overruns += 1
            if overruns > MAX_OVERRUNS:
                raise LimitError(
                    f"too many records exceed the limits of decoding (the last one: {error}); read them as bytes"
                ) from None
            if len(block) == 1:
                yield DecodedColumn.failed(1, data_type, str(error))
                return
            for rows in split(range(len(block))):
                yield from decode(block[rows.start : rows.stop])
        else:
            assert (len(result.values), result.values.type) == (len(block), data_type), (
                "one value for each row"
            )
            yield result

    results: list[DecodedColumn] = []
    for block in _blocks(column):
        results.extend(decode(block))
    return DecodedColumn.concatenate(results)


def _blocks(column: pa.Array) -> Iterator[pa.Array]:
    """Halve a column until each part is within the limits of a block, or is one row."""
    is_within_limits = len(column) <= BLOCK_ROWS and column.total_values_length <= BLOCK_BYTES
    if is_within_limits or len(column) == 1:
        yield column
    else:
        middle = len(column) // 2
        yield from _blocks(column[:middle])
        yield from _blocks(column[middle:])
