"""Joins objects that are already JSON into one document, without blocking other threads.

The saved view of a large cluster has tens of megabytes. `orjson` would hold the interpreter lock while it copies them,
whereas `bytes.join` releases it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TypeAlias

import orjson

Document: TypeAlias = "bytes | list[bytes] | Mapping[str, Document]"
"""An encoded value, an array of encoded values, or an object."""


def join_json(document: Document) -> bytes:
    """Return the compact JSON of a document."""
    return b"".join(_pieces(document))


def _pieces(document: Document) -> Iterator[bytes]:
    if isinstance(document, bytes):
        yield document
    elif isinstance(document, list):
        yield b"["
        for position, encoded in enumerate(document):
            yield from (b"," if position else b"", encoded)
        yield b"]"
    else:
        yield b"{"
        for position, (key, value) in enumerate(document.items()):
            yield from (b"," if position else b"", orjson.dumps(key), b":")
            yield from _pieces(value)
        yield b"}"
