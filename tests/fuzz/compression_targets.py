"""A fuzz target for a follower's decoder of compressed responses.

The input is a series of responses of one connection. Each has a size of two bytes, then its tagged field and its compressed
body. A fuzzer cannot guess lengths and checksums, so the first byte can request those of a second, lenient decoder instead.
"""

import contextlib

from tests.fuzz.target import Target, split
from tests.harness.wire.compressed import field_of, split_response

from strandline_protocol.errors import DecodeError
from strandline_protocol.fetch_compression import (
    MAX_BODY_BYTES,
    ResponseCompressor,
    ResponseDecompressor,
    zstd,
)

_FIELD_BYTES = 8
_MAX_RESPONSES = 16


def compressed_responses(data: bytes) -> object:
    (flags,), rest = split(data, 1)
    decompressor, lenient = ResponseDecompressor(), zstd.ZstdDecompressor()
    fields = []
    while rest and len(fields) < _MAX_RESPONSES:
        end = 2 + int.from_bytes(rest[:2])
        response, rest = rest[2:end], rest[end:]
        field, compressed = response[:_FIELD_BYTES], response[_FIELD_BYTES:]
        expected = b""
        with contextlib.suppress(zstd.ZstdError):
            expected = lenient.decompress(compressed, 2 * MAX_BODY_BYTES)
        if flags & 1:
            field = field_of(expected)
        body = decompressor.decompress(field, memoryview(compressed))
        assert not body.readonly
        assert 0 < len(body) <= MAX_BODY_BYTES
        assert body.tobytes() == expected
        assert field == field_of(expected)
        fields.append(field)
    return fields


def _stream(*bodies: bytes) -> bytes:
    compressor = ResponseCompressor()
    responses = [b"".join(split_response(compressor.compress(1, body))) for body in bodies]
    return b"".join(len(response).to_bytes(2) + response for response in responses)


_STREAMS = (
    _stream(b"low tide " * 20, b"high tide, low tide " * 5, bytes(range(256))),
    _stream(bytes(MAX_BODY_BYTES), str(list(range(300))).encode()),
)
_SEEDS = tuple(bytes([flags]) + stream for flags in (0, 1) for stream in _STREAMS)

COMPRESSION_TARGETS = (Target("compressed-responses", compressed_responses, (DecodeError,), _SEEDS),)
