"""Joins values that are already encoded as JSON into one document, without blocking other threads.

A broker keeps the JSON of the cluster's objects, and saves them to disk as one document (see `cache.py`). In a large
cluster, that document has tens of megabytes. `orjson` would hold the interpreter lock while it copies them, which would
stall the event loop, whereas `bytes.join` releases the lock.

    join_json({"ids": [b"1", b"2"], "name": b'"a"'}) == b'{"ids":[1,2],"name":"a"}'
"""

from collections.abc import Iterator, Mapping

import orjson

type Document = "bytes | list[bytes] | Mapping[str, Document]"
"""An encoded value, an array of encoded values, or an object."""


def join_json(document: Document) -> bytes:
    """Return the compact JSON of a document."""
    return b"".join(_pieces(document))


def _pieces(document: Document) -> Iterator[bytes]:
    """Yield the encoded values of a document, and the keys and punctuation between them, in output order."""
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
