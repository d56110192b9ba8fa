"""Converts single keys and values between JSON and Confluent's wire format.

In that format, the data begins with a zero byte and a four-byte schema id. To decode it, `Codec` fetches that schema
from the registry, caches it, and passes the schema and the data to a child process, the *worker*.

Schemas and records are untrusted, and a few bytes can make a parser use unlimited time or memory. So this process never
parses them. The kernel stops the worker when it exceeds a limit; the caller then gets a `LimitError` for that record,
and the next record starts a new worker. `Worker` is this side of the pipe, and the module `worker` is the other side.

A round trip to the worker costs ten times as much as a small record, so `try_decode` and `try_encode` send lists. They
report no errors. A record that fails, and every record of a list that exceeds a limit, has the result None. The caller
passes such a record to `decode` or `encode`, so the errors and the limits are always those of a single record.
"""

import contextlib
import functools
import marshal
import signal
import subprocess
import sys
import tempfile
import threading
import time
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import Any, Final, NamedTuple, Self

from strandline_client.schemas.model import LimitError, Schema, SchemaError
from strandline_client.schemas.registry import Registry, UnavailableError

MAX_RECORD_BYTES: Final = 8 << 20
RECORD_CPU_S: Final = 2.0
"""The limit for one record. It is CPU time, so that a busy machine decodes the same records as an idle one."""
SCHEMA_CPU_S: Final = 10.0
"""The limit for compiling one schema."""
_MAX_SCHEMAS: Final = 100
"""How many schemas the codec caches, and how many one worker process compiles."""
_MAX_FAILURES: Final = 10_000
"""How many failed lookups are remembered. In damaged data, every record may seem to have another schema id."""
_FAILURE_CACHE_S: Final = 30.0
"""How long a failed lookup is remembered, so that not every record repeats it."""
_LIST_BYTES: Final = 1 << 20
"""The most data in one list. A larger record is sent by itself."""
HEADER_BYTES: Final = 5
"""The size of the zero byte and the schema id."""


class _Lookup(NamedTuple):
    """Identifies a schema.

    A registry can have several *contexts*, each of which numbers its schemas separately. The subject selects the
    context.
    """

    schema_id: int
    subject: str


class _Failure(NamedTuple):
    """A failed lookup, which is not repeated before the monotonic time `retry_at`."""

    reason: str
    retry_at: float


class Decoded(NamedTuple):
    """A key or value as JSON."""

    json: bytes
    schema: dict[str, Any]
    """The schema's `id` and `type`, and the `name` of the record or message if it has one."""


def schema_id_of(data: bytes) -> int | None:
    """Return the schema id at the start of a key or value, or None if the data does not start like the wire format.

    Other data can look like an id by chance. Registries assign only positive ids, which rules out some of it.
    """
    if len(data) < HEADER_BYTES or data[0] != 0:
        return None
    schema_id = int.from_bytes(data[1:HEADER_BYTES], signed=True)
    return schema_id if schema_id > 0 else None


class Codec:
    """Decodes and encodes with the schemas of one registry. The methods block, are thread-safe, and raise SchemaError."""

    def __init__(self, registry: Registry) -> None:
        self.registry = registry
        self._lock = threading.Lock()
        self._worker = Worker()
        self._schemas: dict[_Lookup, Schema] = {}
        # Recent failures. If the registry itself was unavailable, the failure is stored under the key None, and applies
        # to every lookup.
        self._failures: dict[_Lookup | None, _Failure] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._worker.stop()

    def decode(self, data: bytes, subject: str = "") -> Decoded:
        """Decode a key or value with the schema that it names. `subject` selects the registry's context."""
        schema_id = schema_id_of(data)
        if schema_id is None:
            raise SchemaError("it does not begin with a schema id")
        _check_size(data)
        with self._lock:
            lookup = _Lookup(schema_id, subject)
            schema = self._schemas.get(lookup) or self._fetch_and_cache(lookup)
            handle = self._worker.load(schema)
            try:
                text, name = self._worker.call(RECORD_CPU_S, "decode", handle, data[HEADER_BYTES:])
            except SchemaError as error:
                raise type(error)(f"schema {schema_id} cannot decode it: {error}") from None
        return Decoded(text, _describe(schema, name))

    def try_decode(self, column: Sequence[bytes], subject: str = "") -> Iterator[Decoded | None]:
        """Yield the result of `decode` for each key or value, or None if the caller must call `decode` for it."""
        start = 0
        while start < len(column):
            with self._lock:
                results = self._decode_list(column[start : _list_end(column, start)], subject) or [None]
            start += len(results)
            yield from results

    def _decode_list(self, column: Sequence[bytes], subject: str) -> list[Decoded | None]:
        """Decode the first records, up to one whose schema the worker has not loaded."""
        handle_by_header: dict[bytes, int] = {}
        schema_by_handle: dict[int, Schema] = {}
        requests = []
        for data in column:
            header = data[:HEADER_BYTES]
            if header not in handle_by_header:
                schema = self._schemas.get(_Lookup(schema_id_of(header) or 0, subject))
                if schema is None or not self._worker.has_loaded(schema):
                    break
                handle_by_header[header] = self._worker.load(schema)
                schema_by_handle[handle_by_header[header]] = schema
            requests.append((handle_by_header[header], data[HEADER_BYTES:]))
        describe = functools.cache(lambda handle, name: _describe(schema_by_handle[handle], name))
        return [
            result and Decoded(result[0], describe(handle, result[1]))
            for (handle, _), result in zip(requests, self._worker.call_list("decode", requests), strict=False)
        ]

    def prepare(self, schema: Schema) -> None:
        """Compile a schema, so that its errors are not blamed on the first record."""
        with self._lock:
            self._worker.load(schema)

    def encode(self, schema: Schema, text: bytes, message: str = "", *, has_cells: bool = False) -> bytes:
        """Encode a JSON text. `message` names a Protobuf message other than the schema's first one.

        With `has_cells`, the text is a CSV row as an object of strings, which get the types of the schema's fields.
        """
        operation = "encode_cells" if has_cells else "encode"
        _check_size(text)
        with self._lock:
            handle = self._worker.load(schema)
            data: bytes = self._worker.call(RECORD_CPU_S, operation, handle, text, message)
        return _header_of(schema) + data

    def try_encode(
        self, schema: Schema, texts: Sequence[bytes], message: str = "", *, has_cells: bool = False
    ) -> Iterator[bytes | None]:
        """Yield the result of `encode` for each text, or None if the caller must call `encode` for it."""
        operation, header = "encode_cells" if has_cells else "encode", _header_of(schema)
        start = 0
        while start < len(texts):
            with self._lock:
                handle = self._worker.load(schema)
                requests = [(handle, text, message) for text in texts[start : _list_end(texts, start)]]
                results = self._worker.call_list(operation, requests) or [None]
            start += len(results)
            yield from (None if data is None else header + data for data in results)

    def _fetch_and_cache(self, lookup: _Lookup) -> Schema:
        """Fetch, compile and cache a schema. A recent failure is raised again without a request."""
        for scope in (None, lookup):
            failure = self._failures.get(scope)
            if failure is not None and time.monotonic() < failure.retry_at:
                raise SchemaError(failure.reason)
        if len(self._failures) >= _MAX_FAILURES:
            self._failures.clear()
        try:
            schema = self.registry.by_id(*lookup)
            self._worker.load(schema)
        except SchemaError as error:
            scope = None if isinstance(error, UnavailableError) else lookup
            self._failures[scope] = _Failure(str(error), time.monotonic() + _FAILURE_CACHE_S)
            raise
        if len(self._schemas) >= _MAX_SCHEMAS:
            oldest = next(iter(self._schemas))
            del self._schemas[oldest]
        self._schemas[lookup] = schema
        return schema


def _header_of(schema: Schema) -> bytes:
    return b"\0" + schema.id.to_bytes(4)


def _describe(schema: Schema, name: str) -> dict[str, Any]:
    """Return the value of `Decoded.schema`."""
    description: dict[str, Any] = {"id": schema.id, "type": schema.type}
    if name:
        description["name"] = name
    return description


def _list_end(column: Sequence[bytes], start: int) -> int:
    """Return the index at which a list that begins at `start` ends, so that it has at most `_LIST_BYTES`."""
    return start + bisect_right(list(accumulate(map(len, column[start:]))), _LIST_BYTES)


def _check_size(data: bytes) -> None:
    if len(data) > MAX_RECORD_BYTES:
        raise SchemaError(f"it is larger than {MAX_RECORD_BYTES >> 20} MiB, the limit for data with a schema")


class Worker:
    """Starts the worker process and sends requests to it. This class is not thread-safe.

    The process starts with the first request. If it is stopped or exceeds a limit, the next request starts a new one,
    which has no schemas. Callers therefore call `load` before each request that needs a schema.
    """

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        # The schemas that the current process has compiled. Requests refer to each by a number, its *handle*.
        self._loaded: dict[Schema, int] = {}

    def has_loaded(self, schema: Schema) -> bool:
        """Return whether `load` would return without a request."""
        return schema in self._loaded

    def load(self, schema: Schema) -> int:
        """Compile a schema in the process, unless it is there already, and return its handle for `call`."""
        if schema in self._loaded:
            return self._loaded[schema]
        if len(self._loaded) >= _MAX_SCHEMAS:
            self.stop()  # The worker cannot unload a schema, so a new process takes its place.
        handle = len(self._loaded)
        # Compiling Protobuf needs files. This process owns their directory, because a killed worker could not remove it.
        with tempfile.TemporaryDirectory(prefix="strandline-schema-") as scratch:
            try:
                self.call(SCHEMA_CPU_S, "load", handle, tuple(schema), scratch)
            except SchemaError as error:
                raise type(error)(f"schema {schema.id} cannot be used: {error}") from None
        self._loaded[schema] = handle
        return handle

    def call_list(self, operation: str, requests: list[Any]) -> list[Any]:
        """Run an operation for the first requests of a list, and return their results, with None for a failure.

        The whole list has the CPU time of one record. If the process dies, all requests have failed.
        """
        if not requests:
            return []
        try:
            response = self.call(RECORD_CPU_S, "list", operation, marshal.dumps(requests))
        except LimitError:
            return [None] * len(requests)
        results: list[Any] = marshal.loads(response)  # noqa: S302 - our own process wrote it
        return results

    def call(self, cpu_s: float, *request: Any) -> Any:
        """Send a request that may use `cpu_s` seconds of CPU time, and return its result. The module `worker` lists them.

        Raises LimitError if the process dies, and SchemaError if it reports a failure.
        """
        if self._process is None:
            # -P keeps Python from importing modules in the user's working directory. The new session keeps Ctrl-C from
            # reaching the worker, so that only this process handles it.
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", "strandline_client.schemas.worker"],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )
        process = self._process
        assert process.stdin is not None, "it is a pipe"
        assert process.stdout is not None, "it is a pipe"
        try:
            marshal.dump((cpu_s, *request), process.stdin)
            process.stdin.flush()
            reason, result = marshal.load(process.stdout)  # noqa: S302 - our own process wrote it
        except EOFError, BrokenPipeError:
            # The pipe has closed, so the worker has died. SIGPROF is the signal of its CPU timer.
            status = process.wait()
            self.stop()
            if status == -signal.SIGPROF:
                raise LimitError(f"it needs more than {cpu_s:g} s of CPU time") from None
            raise LimitError(
                f"it needs too much memory or is nested too deeply (exit status {status})"
            ) from None
        except BaseException:
            # After an interrupt, the next request would get the response to this one.
            self.stop()
            raise
        if reason is not None:
            raise SchemaError(reason)
        return result

    def stop(self) -> None:
        """Stop the process, if it is running."""
        process, self._process = self._process, None
        self._loaded.clear()
        if process is not None:
            # Leaving the context closes the pipes and waits for the exit.
            with contextlib.suppress(BrokenPipeError), process:
                process.kill()
