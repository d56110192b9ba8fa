"""Batches that are built field by field, so that any field can be wrong. Their checksums are correct."""

import gzip
import random
import struct
from typing import NamedTuple

import cramjam

from strandline_protocol.batch import BASE_OFFSET_OFFSET, HEADER, HEADER_SIZE, LOG_OVERHEAD, set_crc
from strandline_protocol.compression import Compression, compress
from strandline_protocol.primitives import encode_varint


def sized(data: bytes | None) -> bytes:
    return b"\1" if data is None else encode_varint(len(data)) + data


def raw_record(
    offset_delta: int = 0,
    timestamp_delta: int = 0,
    key: bytes | None = b"k",
    value: bytes | None = b"v",
    headers: bytes = b"\0",
) -> bytes:
    deltas = encode_varint(timestamp_delta) + encode_varint(offset_delta)
    return sized(b"\0" + deltas + sized(key) + sized(value) + headers)


def raw_batch(
    payload: bytes, count: int, base_timestamp: int, *, attributes: int = 0, max_timestamp: int | None = None
) -> bytearray:
    batch = bytearray(HEADER_SIZE) + payload
    timestamps = base_timestamp, base_timestamp if max_timestamp is None else max_timestamp
    HEADER.pack_into(
        batch,
        0,
        0,
        len(batch) - LOG_OVERHEAD,
        -1,
        2,
        0,
        attributes,
        count - 1,
        *timestamps,
        -1,
        -1,
        -1,
        count,
    )
    set_crc(batch)
    return batch


def batch_at(*timestamps: int, max_timestamp: int = -1, codec: Compression = Compression.NONE) -> bytearray:
    """Return a batch with a record for each time. By default its header lacks the largest one, as Sarama 1.45.0's does."""
    records = b"".join(raw_record(index, time - timestamps[0]) for index, time in enumerate(timestamps))
    return raw_batch(
        compress(codec, records),
        len(timestamps),
        timestamps[0],
        attributes=codec,
        max_timestamp=max_timestamp,
    )


def random_records(rng: random.Random, count: int) -> bytes:
    """Return valid records whose timestamps lie within a minute of the base timestamp."""

    def field() -> bytes | None:
        return None if rng.random() < 0.1 else rng.randbytes(rng.choice((0, 1, 1, 5, 40, 200)))

    records = []
    for index in range(count):
        headers = [sized(b"name%d" % number) + sized(field()) for number in range(rng.choice((0, 0, 1, 3)))]
        encoded_headers = encode_varint(len(headers)) + b"".join(headers)
        records.append(raw_record(index, rng.randint(-60_000, 60_000), field(), field(), encoded_headers))
    return b"".join(records)


def mutated(rng: random.Random, data: bytes) -> bytes:
    """Replace, insert or remove a few bytes. The first fields are a likelier target than the values."""
    position = rng.randrange(min(len(data), rng.choice((12, len(data)))))
    inserted = rng.choice((b"", b"\0", b"\1", b"\x80", b"\xff" * rng.randint(1, 10), rng.randbytes(1)))
    return data[:position] + inserted + data[position + rng.choice((0, 1, len(inserted), len(inserted))) :]


_FIRST, _SECOND = raw_record(0), raw_record(1)
_BOTH = _FIRST + _SECOND

# Each of these is the uncompressed content of a batch whose header claims two records.
UNUSUAL_RECORDS = {
    "null and empty fields": _FIRST + raw_record(1, key=b"", value=None, headers=b"\2\0\1"),
    "header name is not UTF-8": _FIRST + raw_record(1, headers=b"\2\2\xff\1"),
    "value size below -1": _FIRST + sized(b"\0\0\2\2k\3\0"),
    "padded varints": _FIRST + sized(b"\0\x80\0\x82\x80\0\2k\2v\x80\0"),
    "record attributes": _FIRST + sized(b"\xff\0\2\2k\2v\0"),
}
MALFORMED_RECORDS = {
    "no records": b"",
    "too few records": _FIRST,
    "too many records": _BOTH + raw_record(2),
    "byte after the records": _BOTH + b"\0",
    "truncated record": _BOTH[:-1],
    "noise": b"\xff" * 30,
    "negative record size": _FIRST + b"\1" + _SECOND[1:],
    "record size too small": _FIRST + b"\x0e" + _SECOND[1:],
    "record size too large": _FIRST + b"\x12" + _SECOND[1:],
    "padding in a record": _FIRST + sized(_SECOND[1:] + b"\0"),
    "key exceeds its record": _FIRST + sized(b"\0\0\2\x7ek\2v\0"),
    "value exceeds its record": _FIRST + sized(b"\0\0\2\2k\x7ev\0"),
    "timestamp of 11 bytes": _FIRST + sized(b"\0" + b"\x80" * 10 + b"\0\2\2k\2v\0"),
    "varint with bits beyond 32": _FIRST + sized(b"\0\0\x82\x80\x80\x80\x70\2k\2v\0"),
    "negative header count": _FIRST + raw_record(1, headers=b"\1"),
    "missing header": _FIRST + raw_record(1, headers=b"\4\0\1"),
    "null header name": _FIRST + raw_record(1, headers=b"\2\1\1"),
    "repeated offset": _FIRST + _FIRST,
    "swapped offsets": _SECOND + _FIRST,
    "skipped offset": _FIRST + raw_record(2),
    "negative offset": raw_record(-1) + _SECOND,
}


class Framing(NamedTuple):
    """Two valid records in a compressed form, and whether a producer may send it."""

    codec: Compression
    payload: bytes
    is_valid: bool


def _two_streams(codec: Compression, *, is_valid: bool) -> Framing:
    return Framing(codec, compress(codec, _FIRST) + compress(codec, _SECOND), is_valid)


def _padded(codec: Compression, padding: bytes, *, is_valid: bool) -> Framing:
    return Framing(codec, compress(codec, _BOTH) + padding, is_valid)


def _lz4(descriptor: bytes, *, is_valid: bool) -> Framing:
    block = struct.pack("<I", len(_BOTH) | 1 << 31) + _BOTH
    return Framing(Compression.LZ4, b"\x04\x22\x4d\x18" + descriptor + block + bytes(4), is_valid)


_CODECS = [codec for codec in Compression if codec]
FRAMINGS = {
    "two gzip members": _two_streams(Compression.GZIP, is_valid=True),
    "two snappy streams": _two_streams(Compression.SNAPPY, is_valid=True),
    "two lz4 frames": _two_streams(Compression.LZ4, is_valid=False),
    "two zstd frames": _two_streams(Compression.ZSTD, is_valid=True),
    "padded gzip": _padded(Compression.GZIP, bytes(40), is_valid=True),
    "slightly padded snappy": _padded(Compression.SNAPPY, bytes(3), is_valid=True),
    "padded snappy": _padded(Compression.SNAPPY, b"\1" * 8, is_valid=False),
    "padded lz4": _padded(Compression.LZ4, bytes(8), is_valid=True),
    "padded zstd": _padded(Compression.ZSTD, bytes(8), is_valid=False),
    "raw snappy": Framing(Compression.SNAPPY, bytes(cramjam.snappy.compress_raw(_BOTH)), True),
    "wrong gzip checksum": Framing(Compression.GZIP, gzip.compress(_BOTH, mtime=0)[:-8] + bytes(8), False),
    "lz4 blocks of 4 MiB": _lz4(b"\x60\x70\x73", is_valid=True),
    "linked lz4 blocks": _lz4(b"\x40\x40\xc0", is_valid=False),
    "wrong lz4 header checksum": _lz4(b"\x60\x40\x1a", is_valid=False),
    **{f"truncated {codec.name}": Framing(codec, compress(codec, _BOTH)[:-2], False) for codec in _CODECS},
    **{f"not {codec.name}": Framing(codec, _BOTH, False) for codec in _CODECS},
}


def set_base_offset(batch: memoryview | bytearray, offset: int) -> None:
    """Overwrite the base offset in place; the checksum does not cover it."""
    struct.pack_into(">q", batch, BASE_OFFSET_OFFSET, offset)
