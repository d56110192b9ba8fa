"""Converts Kafka records to the JSON that the console sends to the browser.

A key, a value or a header can be large and can contain any bytes, but JSON can carry only text. Each of them therefore
becomes a *payload*: an object with the full size and the first bytes, as text if possible and otherwise in hexadecimal.
With a limit of 5 bytes, `b"hello world"` becomes:

    {"size": 11, "truncated": true, "text": "hello"}

A page of search results has many records and uses the small limits of `PREVIEW`. When the user opens one record, the
browser requests it again and receives it with the limits of `FULL`.
"""

import codecs
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from strandline_client.schemas.codec import schema_id_of

if TYPE_CHECKING:
    from confluent_kafka import Message

    from strandline_client.schemas.records import Part

Headers = list[tuple[str, bytes | None]]


class Limits(NamedTuple):
    """How much of a record a response includes."""

    key_bytes: int
    value_bytes: int
    headers: int
    """The number of headers."""
    header_bytes: int
    """The limit for each header's value in bytes, and for its name in characters."""


PREVIEW: Final = Limits(key_bytes=256, value_bytes=2 << 10, headers=8, header_bytes=128)
FULL: Final = Limits(key_bytes=64 << 10, value_bytes=1 << 20, headers=200, header_bytes=4 << 10)


def to_json(
    message: Message, key: Part, value: Part, headers: Headers | None, limits: Limits
) -> dict[str, Any]:
    """Return a record as JSON, cut to `limits`.

    `key` and `value` hold the stored bytes and the result of decoding them. `headers` is None if the headers cannot be
    decoded, and `headerCount` is then None too. Otherwise `headerCount` includes the headers beyond the limit.
    """
    return {
        "partition": message.partition(),
        "offset": message.offset(),
        "timestamp": message.timestamp()[1],
        "key": _with_decoding(key, limits.key_bytes),
        "value": _with_decoding(value, limits.value_bytes),
        "headers": [
            {"name": name[: limits.header_bytes], "value": payload(data, limits.header_bytes)}
            for name, data in (headers or ())[: limits.headers]
        ],
        "headerCount": None if headers is None else len(headers),
    }


def _with_decoding(part: Part, limit: int) -> dict[str, Any] | None:
    """Return the payload of a key or a value, or None if the record has a null there.

    The payload has further fields that depend on the result of decoding:

    - Decoding succeeded: `decoded` and `schema`. The decoded JSON is sent as text, because a browser would round its
      large numbers when it parses the response.
    - Decoding failed: `error`.
    - The bytes were not decoded, but begin like data with a schema id: `possibleSchemaId`.
    """
    stored = payload(part.data, limit)
    if stored is None or part.data is None:
        return None
    if part.json is not None:
        return {**stored, "decoded": payload(part.json, limit), "schema": part.schema}
    if part.error is not None:
        return {**stored, "error": part.error}
    schema_id = schema_id_of(part.data)
    return stored if schema_id is None else {**stored, "possibleSchemaId": schema_id}


def payload(data: bytes | None, limit: int) -> dict[str, Any] | None:
    """Return the first `limit` bytes as `text`, or as `hex` if they are not UTF-8 or contain a zero byte."""
    if data is None:
        return None
    head, truncated = data[:limit], len(data) > limit
    size_fields = {"size": len(data), "truncated": truncated}
    if b"\0" not in head:
        try:
            # The limit may cut a character in two. The incremental decoder drops that incomplete character, whereas
            # `bytes.decode` would reject the whole text.
            return {
                **size_fields,
                "text": codecs.getincrementaldecoder("utf-8")().decode(head, final=not truncated),
            }
        except UnicodeDecodeError:
            pass
    return {**size_fields, "hex": head.hex()}
