"""Shows the keys and values of records in the way that the user chose. `consume` and the console share this."""

from __future__ import annotations

import base64
from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline_cli.client import exact_json
from strandline_cli.output import escape_json
from strandline_cli.schemas import key_types
from strandline_cli.schemas.codec import Codec, schema_id_of
from strandline_cli.schemas.model import LimitError, SchemaError

if TYPE_CHECKING:
    from confluent_kafka import Message


class Part(NamedTuple):
    """A key or value. `json` is set if it was decoded, and `error` if decoding failed."""

    data: bytes | None
    json: bytes | None = None
    schema: dict[str, Any] | None = None
    """What decoded it: a schema as in `Decoded`, or only the `type` of a key."""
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
        """After `max_overruns` records of a schema have exceeded a limit, its other records are not decoded."""
        self._codec = codec
        self._topic = topic
        self.key_type = key_type
        self.is_active = codec is not None or key_type is not None
        self._max_overruns = max_overruns
        self._overruns: Counter[int | None] = Counter()
        self.key_failure: str | None = None
        """The first reason why `has_key` could not decode a key, which may have been the wanted one."""

    def key(self, data: bytes | None) -> Part:
        """Decode a key. Most topics with a schema have text keys, so text is not a failure."""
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

    def has_key(self, data: bytes | None, wanted: bytes) -> bool:
        """Return whether a key is `wanted`, either as it is stored or as its schema decodes it."""
        if data == wanted:
            return True
        if self._codec is None or self.key_type is not None:
            return False  # The key has no schema that could decode it.
        part = self.key(data)
        if part.json is None:
            if not self.key_failure:
                self.key_failure = part.error
            return False
        try:
            return part.shown == wanted or bool(exact_json.loads(part.json) == exact_json.loads(wanted))
        except ValueError:
            return False


def is_text(data: bytes) -> bool:
    """Return whether bytes are UTF-8 without a zero byte."""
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
    return escape_json(orjson.dumps(fields).decode()).encode()


def _json_fields(name: str, part: Part) -> dict[str, Any]:
    if part.json is not None:
        import orjson

        return {name: orjson.Fragment(part.json), f"{name}Schema": part.schema}
    if part.data is None:
        return {name: None}
    error = {} if part.error is None else {f"{name}Error": part.error}
    if part.error is None or is_text(part.data):
        try:
            return {name: part.data.decode(), **error}
        except UnicodeDecodeError:
            pass
    return {f"{name}Base64": base64.b64encode(part.data).decode(), **error}
