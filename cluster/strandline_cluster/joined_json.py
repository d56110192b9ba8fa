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
            if position > 0:
                yield b","
            yield encoded
        yield b"]"
    else:
        yield b"{"
        for position, (key, value) in enumerate(document.items()):
            if position > 0:
                yield b","
            yield orjson.dumps(key)
            yield b":"
            yield from _pieces(value)
        yield b"}"
