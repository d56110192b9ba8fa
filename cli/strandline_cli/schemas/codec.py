"""Converts between JSON and Confluent's wire format. It caches schemas, and leaves all parsing to the worker process."""

from __future__ import annotations

import contextlib
import marshal
import signal
import subprocess
import sys
import tempfile
import threading
import time
from typing import Any, Final, NamedTuple, Self

from strandline_cli.schemas.model import LimitError, Schema, SchemaError
from strandline_cli.schemas.registry import Registry, UnavailableError

MAX_RECORD_BYTES: Final = 8 << 20
RECORD_CPU_S: Final = 2.0
"""The limits are in CPU time, so that a busy machine decodes the same records as an idle one."""
SCHEMA_CPU_S: Final = 10.0
_MAX_SCHEMAS: Final = 100
_MAX_FAILURES: Final = 10_000
_RETRY_S: Final = 30.0
"""How long a failed lookup is remembered, so that not every record repeats it."""
HEADER_BYTES: Final = 5


class _Lookup(NamedTuple):
    """Identifies a schema. The id alone does not, because each context of a registry has its own ids."""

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
    """Return the schema id that the data may begin with. Registries assign only positive ids."""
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
        # The key None has a failure of the whole registry, which applies to every lookup.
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
            schema = self._schemas.get(lookup) or self._look_up(lookup)
            handle = self._worker.load(schema)
            try:
                text, name = self._worker.call(RECORD_CPU_S, "decode", handle, data[HEADER_BYTES:])
            except SchemaError as error:
                raise type(error)(f"schema {schema_id} cannot decode it: {error}") from None
        description: dict[str, Any] = {"id": schema_id, "type": schema.type}
        if name:
            description["name"] = name
        return Decoded(text, description)

    def prepare(self, schema: Schema) -> None:
        """Compile a schema, so that its errors are not blamed on the first record."""
        with self._lock:
            self._worker.load(schema)

    def encode(self, schema: Schema, text: bytes, message: str = "") -> bytes:
        """Encode a JSON text. `message` names a Protobuf message other than the schema's first one."""
        _check_size(text)
        with self._lock:
            handle = self._worker.load(schema)
            data: bytes = self._worker.call(RECORD_CPU_S, "encode", handle, text, message)
        return b"\0" + schema.id.to_bytes(4) + data

    def _look_up(self, lookup: _Lookup) -> Schema:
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
            self._failures[scope] = _Failure(str(error), time.monotonic() + _RETRY_S)
            raise
        if len(self._schemas) >= _MAX_SCHEMAS:
            oldest = next(iter(self._schemas))
            del self._schemas[oldest]
        self._schemas[lookup] = schema
        return schema


def _check_size(data: bytes) -> None:
    if len(data) > MAX_RECORD_BYTES:
        raise SchemaError(f"it is larger than {MAX_RECORD_BYTES >> 20} MiB, the limit for data with a schema")


class Worker:
    """The worker process, which starts at the first call and again after it has exceeded a limit."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        # The handle of each schema that the current process has compiled.
        self._loaded: dict[Schema, int] = {}

    def load(self, schema: Schema) -> int:
        """Compile a schema in the process, unless it is there already, and return its handle for `call`."""
        if schema in self._loaded:
            return self._loaded[schema]
        if len(self._loaded) >= _MAX_SCHEMAS:
            self.stop()  # The worker cannot unload a schema, so a new process takes its place.
        handle = len(self._loaded)
        # A worker that is killed cannot remove a directory of its own.
        with tempfile.TemporaryDirectory(prefix="strandline-schema-") as scratch:
            try:
                self.call(SCHEMA_CPU_S, "load", handle, tuple(schema), scratch)
            except SchemaError as error:
                raise type(error)(f"schema {schema.id} cannot be used: {error}") from None
        self._loaded[schema] = handle
        return handle

    def call(self, cpu_s: float, *request: Any) -> Any:
        """Return the result of a request; see `worker`. Raises SchemaError."""
        if self._process is None:
            # -P keeps modules in the working directory from being imported. Ctrl-C does not reach a new session.
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", "strandline_cli.schemas.worker"],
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
        except (EOFError, BrokenPipeError):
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
