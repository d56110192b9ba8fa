"""The codec for compressed responses between brokers."""

import random

import pytest
from tests.harness.wire.compressed import assert_output_is_limited, field_of, split_response

from strandline_protocol.errors import DecodeError
from strandline_protocol.fetch_compression import (
    MAX_BODY_BYTES,
    ResponseCompressor,
    ResponseDecompressor,
    zstd,
)

BODY = b"low tide"
FIELD = field_of(BODY)
FRAME_HEADER = bytes.fromhex("28b52ffd 00 50")
STREAM = FRAME_HEADER + bytes.fromhex("400000") + BODY


def test_the_format_is_as_documented():
    header = bytes.fromhex("00000021 00000007 01 924e 08") + FIELD
    assert ResponseCompressor().compress(7, BODY) == header + STREAM


def test_bodies_of_all_sizes_survive_several_turns_of_the_window():
    rng = random.Random(0)
    source = rng.randbytes(MAX_BODY_BYTES) + str(list(range(50_000))).encode() + bytes(2 * MAX_BODY_BYTES)
    compressor, decompressor = ResponseCompressor(), ResponseDecompressor()
    for size in [MAX_BODY_BYTES, 1, 64, 5_000, (1 << 17) - 1, 1 << 17, (1 << 17) + 1] * 10:
        start = rng.randrange(len(source) - size)
        body = source[start : start + size]
        restored = decompressor.decompress(*split_response(compressor.compress(1, body)))
        assert restored.tobytes() == body
        assert not restored.readonly


def test_a_response_refers_to_earlier_ones():
    compressor, body = ResponseCompressor(), random.Random(0).randbytes(1_000)
    assert len(compressor.compress(1, body)) > 1_000
    assert len(compressor.compress(2, body)) < 100


INVALID = {
    "a short field": (FIELD[:-1], STREAM, "7 bytes"),
    "no length": (field_of(b""), STREAM, "range"),
    "too large a length": (field_of(bytes(MAX_BODY_BYTES + 1)), STREAM, "range"),
    "a longer body": (field_of(BODY[:-1]), STREAM, "stated length"),
    "a shorter body": (field_of(BODY + b"s"), STREAM, "stated length"),
    "another body": (field_of(BODY.upper()), STREAM, "checksum"),
    "a leftover byte": (FIELD, STREAM + b"\0", "within a block"),
    "a leftover part of a block": (FIELD, STREAM + bytes.fromhex("440000 00"), "within a block"),
    "a last block": (FIELD, STREAM + b"\1\0\0", "ends the zstd stream"),
    "endless blocks": (FIELD, STREAM + bytes(30_000), "more than"),
    "a reserved block type": (FIELD, STREAM + b"\6\0\0", "corruption"),
    "the middle of a stream": (FIELD, STREAM.removeprefix(FRAME_HEADER), "does not start"),
    "a whole frame": (FIELD, zstd.compress(BODY), "does not start"),
    "a window of 2 MiB": (FIELD, STREAM.replace(b"\x50", b"\x58"), "too much memory"),
}


@pytest.mark.parametrize("name", INVALID)
def test_an_invalid_response_is_rejected(name):
    field, compressed, message = INVALID[name]
    with pytest.raises(DecodeError, match=message):
        ResponseDecompressor().decompress(field, memoryview(compressed))


def test_every_truncation_is_rejected():
    for size in range(len(STREAM)):
        with pytest.raises(DecodeError):
            ResponseDecompressor().decompress(FIELD, memoryview(STREAM[:size]))


def test_the_output_is_limited():
    assert_output_is_limited()
