"""The process that parses schemas and records. `codec` starts it, and it exits when its standard input closes.

A request is `(CPU seconds, operation, schema handle, arguments...)` and a response is `(reason for a failure, result)`,
both in `marshal`'s format. The kernel ends the process when a request has used its CPU time, even inside C code.
"""

from __future__ import annotations

import contextlib
import marshal
import resource
import signal
import sys
from pathlib import Path
from typing import Any, Final

from strandline_cli.schemas.model import AVRO, JSON, PROTOBUF, Format, Schema, SchemaError

MAX_MEMORY_BYTES: Final = 1 << 30
MAX_JSON_BYTES: Final = 16 << 20
_MAX_REASON_CHARACTERS: Final = 300


def compile_schema(schema: Schema, scratch: Path) -> Format:
    """Compile a schema with the library of its type. `scratch` is an empty directory."""
    if schema.type == AVRO:
        from strandline_cli.schemas.avro import Avro

        return Avro(schema)
    if schema.type == PROTOBUF:
        from strandline_cli.schemas.protobuf import Protobuf

        return Protobuf(schema, scratch)
    if schema.type == JSON:
        from strandline_cli.schemas.json_schema import JsonSchema

        return JsonSchema(schema)
    raise SchemaError(f"its type is {schema.type}, not {AVRO}, {PROTOBUF} or {JSON}")


def _handle(formats: dict[int, Format], operation: str, handle: int, *arguments: Any) -> Any:
    if operation == "load":
        formats[handle] = compile_schema(Schema(*arguments[0]), Path(arguments[1]))
        return None
    if operation == "encode":
        return formats[handle].encode(*arguments)
    text, name = formats[handle].decode(*arguments)
    if len(text) > MAX_JSON_BYTES:
        raise SchemaError(f"it is larger than {MAX_JSON_BYTES >> 20} MiB as JSON")
    return text, name


def _reason(error: Exception) -> str:
    text = "it is nested too deeply" if isinstance(error, RecursionError) else str(error)
    words = " ".join(text[: 2 * _MAX_REASON_CHARACTERS].split()) or type(error).__name__
    return words[:_MAX_REASON_CHARACTERS].rstrip(".").encode(errors="backslashreplace").decode()


def main() -> None:
    """Serve requests one at a time."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    # macOS rejects this limit, and the CPU limit then bounds the memory. A lower limit may also be set already.
    with contextlib.suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_AS, (MAX_MEMORY_BYTES, MAX_MEMORY_BYTES))
    signal.signal(signal.SIGPROF, signal.SIG_DFL)
    formats: dict[int, Format] = {}
    while sys.stdin.buffer.peek(1):  # type: ignore[union-attr]
        cpu_s, *request = marshal.load(sys.stdin.buffer)  # noqa: S302 - the parent process wrote it
        signal.setitimer(signal.ITIMER_PROF, cpu_s)
        try:
            response = None, _handle(formats, *request)
        except MemoryError:
            raise
        except Exception as error:  # noqa: BLE001 - the libraries raise many types for invalid input
            response = _reason(error), None  # type: ignore[assignment]
        signal.setitimer(signal.ITIMER_PROF, 0)
        marshal.dump(response, sys.stdout.buffer)
        sys.stdout.buffer.flush()


if __name__ == "__main__":
    main()
