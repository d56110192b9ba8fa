"""Converts records to JSON of a limited size. Keys, values and headers are untrusted bytes."""

from __future__ import annotations

import codecs
from typing import TYPE_CHECKING, Any, Final, NamedTuple

if TYPE_CHECKING:
    from confluent_kafka import Message

Headers = list[tuple[str, bytes | None]]


class Limits(NamedTuple):
    """How much of a record a response includes."""

    key_bytes: int
    value_bytes: int
    headers: int
    header_bytes: int


PREVIEW: Final = Limits(key_bytes=256, value_bytes=2 << 10, headers=8, header_bytes=128)
FULL: Final = Limits(key_bytes=64 << 10, value_bytes=1 << 20, headers=200, header_bytes=4 << 10)


def to_json(message: Message, headers: Headers | None, limits: Limits) -> dict[str, Any]:
    """Return a record. `headerCount` is None if the headers cannot be decoded."""
    return {
        "partition": message.partition(),
        "offset": message.offset(),
        "timestamp": message.timestamp()[1],
        "key": payload(message.key(), limits.key_bytes),
        "value": payload(message.value(), limits.value_bytes),
        "headers": [
            {"name": name[: limits.header_bytes], "value": payload(value, limits.header_bytes)}
            for name, value in (headers or ())[: limits.headers]
        ],
        "headerCount": None if headers is None else len(headers),
    }


def payload(data: bytes | None, limit: int) -> dict[str, Any] | None:
    """Return the first `limit` bytes as `text`, or as `hex` if they are not UTF-8 or contain a zero byte."""
    if data is None:
        return None
    head, truncated = data[:limit], len(data) > limit
    found = {"size": len(data), "truncated": truncated}
    if b"\0" not in head:
        try:
            # The incremental decoder accepts a character that the limit has cut.
            return {
                **found,
                "text": codecs.getincrementaldecoder("utf-8")().decode(head, final=not truncated),
            }
        except UnicodeDecodeError:
            pass
    return {**found, "hex": head.hex()}
