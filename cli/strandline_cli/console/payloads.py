"""Converts records to JSON of a limited size. Keys, values and headers are untrusted bytes."""

from __future__ import annotations

import codecs
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from strandline_cli.schemas.codec import schema_id_of

if TYPE_CHECKING:
    from confluent_kafka import Message

    from strandline_cli.schemas.records import Part

Headers = list[tuple[str, bytes | None]]


class Limits(NamedTuple):
    """How much of a record a response includes."""

    key_bytes: int
    value_bytes: int
    headers: int
    header_bytes: int


PREVIEW: Final = Limits(key_bytes=256, value_bytes=2 << 10, headers=8, header_bytes=128)
FULL: Final = Limits(key_bytes=64 << 10, value_bytes=1 << 20, headers=200, header_bytes=4 << 10)


def to_json(
    message: Message, key: Part, value: Part, headers: Headers | None, limits: Limits
) -> dict[str, Any]:
    """Return a record. `headerCount` is None if the headers cannot be decoded."""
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
    """Return the stored bytes, with `decoded` and `schema`, or with the `error`, or with a `possibleSchemaId`.

    The decoded JSON travels as text, because a browser would round its large numbers.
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
            # The incremental decoder accepts a character that the limit has cut.
            return {
                **size_fields,
                "text": codecs.getincrementaldecoder("utf-8")().decode(head, final=not truncated),
            }
        except UnicodeDecodeError:
            pass
    return {**size_fields, "hex": head.hex()}
