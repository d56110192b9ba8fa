"""Prepares the keys and values of records for display, for `consume` and the console.

A `Decoder` has the user's choices: a schema registry, a key type, both or neither. It turns each key or value into a
`Part`, which has the stored bytes and, if they were decoded, their JSON. Bad data raises no exception. The part then
has the reason, so that the caller can show the raw bytes and continue with the next record. `json_line` formats a whole
record for `consume --json`.
"""

import base64
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from strandline_client import exact_json
from strandline_client.schemas import key_types
from strandline_client.schemas.codec import Codec, schema_id_of
from strandline_client.schemas.model import LimitError, SchemaError
from strandline_client.text import escape_json

if TYPE_CHECKING:
    from confluent_kafka import Message

_DELETE: Final = 0x7F


class Part(NamedTuple):
    """The key or the value of a record, with the result of decoding it.

    It was decoded if `json` is set, and decoding failed if `error` is set. With neither, decoding was not attempted.
    """

    data: bytes | None
    """The stored bytes, or None for a null key or value."""
    json: bytes | None = None
    schema: dict[str, Any] | None = None
    """Describes how it was decoded: `Decoded.schema` for a schema, or only the entry "type" for a key type."""
    error: str | None = None

    @property
    def shown(self) -> bytes | None:
        """The JSON, or else the stored bytes. A decoded string has no quotes, so that it looks like a text key."""
        if self.json is None:
            return self.data
        if self.json.startswith(b'"'):
            return str(exact_json.loads(self.json)).encode()
        return self.json


class Decoder:
    """Decodes the records of a topic for one command or request. Without a codec and a key type, it changes nothing."""

    def __init__(
        self,
        codec: Codec | None = None,
        key_type: str | None = None,
        max_overruns: int | None = None,
        *,
        topic: str = "",
    ) -> None:
        """Decode with the registry of `codec`, and read keys as `key_type` instead if it is given.

        An *overrun* is a record that exceeds the worker process's limit on time or memory, which can cost seconds.
        After `max_overruns` of them with one schema, that schema's other records get an error at once. None means no
        such limit. `topic` gives the subjects under which schema ids are looked up. Without it, the registry's default
        context is used.
        """
        self._codec = codec
        self._topic = topic
        self.key_type = key_type
        self.is_active = codec is not None or key_type is not None
        self._max_overruns = max_overruns
        self._overruns: Counter[int | None] = Counter()
        """The number of overruns by schema id."""
        self.key_failure: str | None = None
        """The first reason why `has_key` could not decode a key, which may have been the wanted one."""

    def key(self, data: bytes | None) -> Part:
        """Decode a key. Most topics with a schema have text keys, so text is not a failure.

        Without a key type, only a key that is not text is passed to the registry's schemas.
        """
        if data is None or not self.is_active or self.key_type == key_types.TEXT:
            return Part(data)
        if self.key_type is None:
            if is_text(data):
                return Part(data)
            part = self._decode(data, f"{self._topic}-key")
            if part.error and len(data) in (4, 8, 16):  # the sizes of an int, a long and a UUID
                return part._replace(error=f"{part.error}; if it is a number or a UUID, choose its key type")
            return part
        try:
            return Part(data, key_types.to_json(data, self.key_type), {"type": self.key_type})
        except ValueError as error:
            return Part(data, error=str(error))

    def value(self, data: bytes | None) -> Part:
        """Decode a value."""
        return self._decode(data, f"{self._topic}-value")

    def keys(self, column: Sequence[bytes | None]) -> Iterator[Part]:
        """Yield the result of `key` for each item, with few requests to the worker process."""
        if self._codec is None or self.key_type is not None:
            return map(self.key, column)
        binary = [None if data is None or is_text(data) else data for data in column]
        return self._decode_column(column, binary, "key", self.key)

    def values(self, column: Sequence[bytes | None]) -> Iterator[Part]:
        """Yield the result of `value` for each item, with few requests to the worker process."""
        if self._codec is None:
            return map(Part, column)
        return self._decode_column(column, column, "value", self.value)

    def _decode_column(
        self,
        column: Sequence[bytes | None],
        candidates: Sequence[bytes | None],
        name: str,
        decode_one: Callable[[bytes | None], Part],
    ) -> Iterator[Part]:
        """`candidates` is `column` with None for each item that needs no schema. `name` is "key" or "value"."""
        assert self._codec is not None
        subject = f"{self._topic}-{name}" if self._topic else ""
        results = self._codec.try_decode([data for data in candidates if data is not None], subject)
        for data, candidate in zip(column, candidates, strict=True):
            # Only single records count towards `max_overruns`, so lists are not used after the first overrun.
            decoded = None if candidate is None or self._overruns else next(results)
            yield decode_one(data) if decoded is None else Part(data, *decoded)

    def _decode(self, data: bytes | None, subject: str) -> Part:
        if self._codec is None or data is None:
            return Part(data)
        schema_id = schema_id_of(data)
        if self._overruns[schema_id] == self._max_overruns:
            return Part(data, error=f"other records with schema {schema_id} exceeded the limits of decoding")
        try:
            return Part(data, *self._codec.decode(data, subject if self._topic else ""))
        except SchemaError as error:
            if isinstance(error, LimitError) and self._max_overruns is not None:
                self._overruns[schema_id] += 1
            return Part(data, error=str(error))

    def with_key(self, messages: Sequence[Message], wanted: bytes) -> Iterable[Message]:
        """Return the records for which `has_key` is true."""
        keys = [message.key() for message in messages]
        if self.key_type is not None or is_text(b" ".join(filter(None, keys))):
            return [message for message, key in zip(messages, keys, strict=True) if key == wanted]
        parts = zip(messages, self.keys(keys), strict=True)
        return (message for message, key in parts if self._is_wanted_key(key, wanted))

    def has_key(self, data: bytes | None, wanted: bytes) -> bool:
        """Return whether a key is the one that the user searches for, either as it is stored or as its schema decodes it.

        JSON is compared by value, so whitespace and the order of fields do not matter. A key that cannot be decoded
        does not match, and the first such failure is stored in `key_failure` so that the caller can warn the user.
        """
        return data == wanted or self._is_wanted_key(self.key(data), wanted)

    def _is_wanted_key(self, part: Part, wanted: bytes) -> bool:
        data = part.data
        if data == wanted:
            return True
        if self.key_type is not None:
            return False  # The key has no schema that could decode it.
        if self._codec is None:
            if self.key_failure is None and data and not is_text(data):
                self.key_failure = "some keys are binary, so choose their key type or use --schema-registry"
            return False
        if part.json is None:
            if not self.key_failure:
                self.key_failure = part.error
            return False
        try:
            return part.shown == wanted or bool(exact_json.loads(part.json) == exact_json.loads(wanted))
        except ValueError:
            return False


def is_text(data: bytes) -> bool:
    """Return whether bytes are UTF-8 without a zero byte. Data with a schema id begins with one, so it is never text."""
    try:
        return b"\0" not in data and (data.isascii() or bool(data.decode()))
    except UnicodeDecodeError:
        return False


def json_line(
    message: Message, key: Part, value: Part, headers: Sequence[tuple[str, bytes | None]], **extra_fields: str
) -> bytes:
    """Return a record as JSON that `produce --json` reads back. What was not decoded is preserved byte for byte."""
    import orjson

    fields = {
        "topic": message.topic(),
        "partition": message.partition(),
        "offset": message.offset(),
        "timestamp": message.timestamp()[1],
        **_json_fields("key", key),
        **_json_fields("value", value),
        "headers": [{"key": name, **_json_fields("value", Part(data))} for name, data in headers],
        **extra_fields,
    }
    line = orjson.dumps(fields)
    # orjson escapes all ASCII control characters except DEL.
    return line if line.isascii() and _DELETE not in line else escape_json(line.decode()).encode()


def _json_fields(name: str, part: Part) -> dict[str, Any]:
    """Return the JSON fields for a key or value.

    For the name "value", they are:
    | the part is | fields |
    |---|---|
    | decoded | value (as JSON) and valueSchema |
    | null | value (null) |
    | text | value (as a string) |
    | anything else | valueBase64 |

    If decoding failed, valueError has the reason.
    """
    if part.json is not None:
        import orjson

        return {name: orjson.Fragment(part.json), f"{name}Schema": part.schema}
    if part.data is None:
        return {name: None}
    error = {} if part.error is None else {f"{name}Error": part.error}
    # Data that failed to decode may be valid UTF-8 by chance. If it has a zero byte, it is shown as binary anyway.
    if part.error is None or is_text(part.data):
        try:
            return {name: part.data.decode(), **error}
        except UnicodeDecodeError:
            pass
    return {f"{name}Base64": base64.b64encode(part.data).decode(), **error}
