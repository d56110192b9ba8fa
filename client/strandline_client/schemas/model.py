"""The types that a command and its worker process share.

The command fetches a `Schema` from the registry and sends it to the worker, a child process with limits on time and
memory. The worker compiles it into a `Format`, which converts records to and from JSON. If that fails, the worker sends
back the text from `reason_of`, and the command raises it as a `SchemaError`.
"""

from collections.abc import Collection, Mapping
from typing import Any, Final, NamedTuple, Protocol

# The types of schemas, as a registry names them.
AVRO: Final = "AVRO"
PROTOBUF: Final = "PROTOBUF"
JSON: Final = "JSON"
_MAX_REASON_CHARACTERS: Final = 300


class SchemaError(Exception):
    """A schema cannot be used, or data does not fit it. The message may contain untrusted text."""


class LimitError(SchemaError):
    """The worker process was stopped, because it exceeded a limit."""


def reason_of(error: Exception) -> str:
    """Return the message of any exception as one short line of valid UTF-8, to show beside a record.

    A library's message may quote the whole record, with line breaks and invalid characters.
    """
    text = "it is nested too deeply" if isinstance(error, RecursionError) else str(error)
    words = " ".join(text[: 2 * _MAX_REASON_CHARACTERS].split()) or type(error).__name__
    return words[:_MAX_REASON_CHARACTERS].rstrip(".").encode(errors="backslashreplace").decode()


class Schema(NamedTuple):
    """A registered schema with everything that it references."""

    id: int
    type: str
    """`AVRO`, `PROTOBUF` or `JSON`. Any other type that a registry reports fails when the schema is compiled."""
    text: str
    references: tuple[tuple[str, str], ...] = ()
    """The name and text of each schema that this one imports, directly or indirectly.

    Each comes after the schemas that it imports itself, so they can be parsed in this order.
    """


class Format(Protocol):
    """A compiled schema. Its methods may raise any exception, which the worker reports as the reason."""

    def decode(self, data: bytes) -> tuple[bytes, str]:
        """Convert the bytes after the schema id to JSON.

        Return the JSON and the name of the Avro type or Protobuf message. The name is empty if the type has none.
        """
        ...

    def encode(self, text: bytes, message: str) -> bytes:
        """Convert a JSON text to the bytes that follow the schema id.

        `message` names the Protobuf message to write, and is empty for the first one. Other formats ignore it.
        """
        ...

    def mistyped_fields(self, row: Mapping[str, Any], names: Collection[str], message: str) -> set[str]:
        """Return those of `names` whose values in a parsed CSV row do not have their field's type. See `cells`."""
        ...
