"""The types that the command and its worker process share."""

from __future__ import annotations

from typing import Final, NamedTuple, Protocol

AVRO: Final = "AVRO"
PROTOBUF: Final = "PROTOBUF"
JSON: Final = "JSON"
_MAX_REASON_CHARACTERS: Final = 300


class SchemaError(Exception):
    """A schema cannot be used, or data does not fit it. The message may contain untrusted text."""


class LimitError(SchemaError):
    """The worker process was stopped, because it exceeded a limit."""


def reason_of(error: Exception) -> str:
    """Return a library's exception as one short line of valid UTF-8."""
    text = "it is nested too deeply" if isinstance(error, RecursionError) else str(error)
    words = " ".join(text[: 2 * _MAX_REASON_CHARACTERS].split()) or type(error).__name__
    return words[:_MAX_REASON_CHARACTERS].rstrip(".").encode(errors="backslashreplace").decode()


class Schema(NamedTuple):
    """A registered schema with everything that it references."""

    id: int
    type: str
    text: str
    references: tuple[tuple[str, str], ...] = ()
    """The name and text of all direct and indirect references. Each follows the schemas that it references."""


class Format(Protocol):
    """A compiled schema. Its methods may raise any exception, which the worker reports as the reason."""

    def decode(self, data: bytes) -> tuple[bytes, str]:
        """Return the data after the schema id as JSON, and the name of its type if it has one."""
        ...

    def encode(self, text: bytes, message: str) -> bytes:
        """Return the data that follows the schema id for a JSON text. `message` selects a Protobuf message."""
        ...
