"""The child process that parses schemas and records, under limits on CPU time and memory.

Schemas and records are untrusted, and no library limits the work that they can cause. The kernel can: it ends this
process when a request has used its CPU time, even inside C code. The parent, `codec.Worker`, then reports an error for
that request and starts a new process. The process also exits when its standard input closes.

Requests arrive on standard input and responses leave on standard output, one at a time and in `marshal`'s format. A
request is the tuple `(CPU seconds, operation, arguments...)`:

| operation | arguments | result |
|---|---|---|
| load | handle, the fields of a `Schema`, scratch directory | None |
| decode | handle, data | JSON, and the name of its type |
| encode | handle, JSON, name of the Protobuf message | data |
| encode_cells | the same, for a CSV row as a JSON object of strings | data |
| list | one of the last three operations, and a marshalled list of arguments | see `_handle_list` |
| column | see `service.handle` in the package `columnar` | depends on the arguments |

A *handle* is a number that the parent chooses for a schema when it loads it. A response is `(None, result)` after a
success, and `(reason, None)` after a failure.
"""

import contextlib
import marshal
import os
import resource
import signal
import sys
import time
from pathlib import Path
from typing import Any, Final

from strandline_client.schemas.cells import encode_cells
from strandline_client.schemas.model import AVRO, JSON, PROTOBUF, Format, Schema, SchemaError, reason_of

MAX_MEMORY_BYTES: Final = 1 << 30
"""The limit for the address space of this process."""
MAX_JSON_BYTES: Final = 16 << 20
"""The limit for one decoded key or value. It protects the parent, because a small record can expand to huge JSON."""
_LIST_S: Final = 0.05
"""After this time, a list is cut short, so that slow records do not delay the results before them."""


def compile_schema(schema: Schema, scratch: Path) -> Format:
    """Compile a schema with the library of its type. `scratch` is an empty directory."""
    if schema.type == AVRO:
        from strandline_client.schemas.avro import Avro

        return Avro(schema)
    if schema.type == PROTOBUF:
        from strandline_client.schemas.protobuf import Protobuf

        return Protobuf(schema, scratch)
    if schema.type == JSON:
        from strandline_client.schemas.json_schema import JsonSchema

        return JsonSchema(schema)
    raise SchemaError(f"its type is {schema.type}, not {AVRO}, {PROTOBUF} or {JSON}")


def handle_request(formats: dict[int, Format], operation: str, *arguments: Any) -> Any:
    """Run an operation. `formats` has the schemas that were loaded, by their handles."""
    if operation == "column":
        from strandline_client.schemas.columnar import service

        return service.handle(formats, *arguments)
    if operation == "list":
        return _handle_list(formats, *arguments)
    return _handle_record(formats, operation, *arguments)


def _handle_list(formats: dict[int, Format], operation: str, requests: bytes) -> bytes:
    """Return the marshalled results for the first records of a list, at least one. A record that fails has None.

    Both lists are marshalled separately, because `marshal` reads a stream with several calls for each item.
    """
    results: list[Any] = []
    size_bytes, deadline = 0, time.monotonic() + _LIST_S
    for arguments in marshal.loads(requests):  # noqa: S302 - the parent process wrote it
        try:
            result = _handle_record(formats, operation, *arguments)
            size_bytes += len(result[0] if operation == "decode" else result)
        except MemoryError:
            raise
        except Exception:  # noqa: BLE001 - the parent sends the record again by itself, and gets the reason
            result = None
        results.append(result)
        if size_bytes > MAX_JSON_BYTES or time.monotonic() > deadline:
            break
    return marshal.dumps(results)


def _handle_record(formats: dict[int, Format], operation: str, handle: int, *arguments: Any) -> Any:
    """Run the operation "load", "encode", "encode_cells" or "decode"."""
    if operation == "load":
        schema_fields, scratch = arguments
        formats[handle] = compile_schema(Schema(*schema_fields), Path(scratch))
        return None
    if operation == "encode":
        return formats[handle].encode(*arguments)
    if operation == "encode_cells":
        return encode_cells(formats[handle], *arguments)
    text, name = formats[handle].decode(*arguments)
    if len(text) > MAX_JSON_BYTES:
        raise SchemaError(f"it is larger than {MAX_JSON_BYTES >> 20} MiB as JSON")
    return text, name


def _prepare_for_arrow() -> None:
    """Configure pyarrow, before it is imported, so that it stays within `MAX_MEMORY_BYTES`.

    That limit counts all address space that is reserved, and not only the memory that is used.
    """
    # Arrow's default allocator reserves a gigabyte at once, and NumPy reserves buffers for each core.
    os.environ.update(ARROW_DEFAULT_MEMORY_POOL="system", OMP_NUM_THREADS="1", ARROW_IO_THREADS="1")
    # pyarrow imports these libraries if they are installed, and works without them. None makes their import fail.
    sys.modules.update(dict.fromkeys(("numpy", "pandas")))  # type: ignore[arg-type]


def main() -> None:
    """Serve requests one at a time."""
    # Bad data can crash this process, which should not leave a core dump each time.
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    # Setting the limit fails if a lower one is set already, and on macOS. There, the CPU limit also bounds how much
    # memory a request can fill.
    with contextlib.suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_AS, (MAX_MEMORY_BYTES, MAX_MEMORY_BYTES))
    # The CPU timer sends SIGPROF, whose default action ends the process. The parent might have passed it on as ignored.
    signal.signal(signal.SIGPROF, signal.SIG_DFL)
    _prepare_for_arrow()
    formats: dict[int, Format] = {}
    while sys.stdin.buffer.peek(1):  # type: ignore[union-attr]
        cpu_s, *request = marshal.load(sys.stdin.buffer)  # noqa: S302 - the parent process wrote it
        signal.setitimer(signal.ITIMER_PROF, cpu_s)
        try:
            response = None, handle_request(formats, *request)
        except MemoryError:
            raise  # Exit, so that the parent reports an exceeded limit and starts a fresh process.
        except Exception as error:  # noqa: BLE001 - the libraries raise many types for invalid input
            response = reason_of(error), None  # type: ignore[assignment]
        signal.setitimer(signal.ITIMER_PROF, 0)
        marshal.dump(response, sys.stdout.buffer)
        sys.stdout.buffer.flush()


if __name__ == "__main__":
    main()
