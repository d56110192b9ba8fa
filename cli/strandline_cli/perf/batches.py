"""Builds record batches from values alone.

`strandline_protocol.batch.build_batch` encodes every field of every record, which would make the command the limit at a
much lower rate. Here, records have no key and no headers, and share their timestamp, so the bytes before a value can be
cached.
"""

import functools
from collections.abc import Sequence
from typing import Final

from strandline_client.kafka.requests.producing import Identity
from strandline_protocol import batch
from strandline_protocol.compression import Compression, compress
from strandline_protocol.primitives import encode_uvarint

MAX_RECORDS: Final = 10_000
RECORD_OVERHEAD_BYTES: Final = 15
"""The most that a record takes in addition to its value."""
_NULL_KEY: Final = b"\x01"
_NO_HEADERS: Final = b"\x00"


NO_IDENTITY: Final = Identity(batch.NO_PRODUCER_ID, batch.NO_PRODUCER_EPOCH)


@functools.lru_cache(maxsize=2 * MAX_RECORDS)
def _record_prefix(offset_delta: int, value_bytes: int) -> bytes:
    # The attributes and the timestamp delta are 0. The zigzag encoding of a positive number is twice the number.
    fields = b"\0\0" + encode_uvarint(2 * offset_delta) + _NULL_KEY + encode_uvarint(2 * value_bytes)
    return encode_uvarint(2 * (len(fields) + value_bytes + len(_NO_HEADERS))) + fields


def encode_batch(
    values: Sequence[bytes], timestamp_ms: int, compression: Compression, identity: Identity, sequence: int
) -> bytes:
    """Return a batch with its checksum. `sequence` applies only to an idempotent producer."""
    parts: list[bytes] = []
    for offset_delta, value in enumerate(values):
        parts += (_record_prefix(offset_delta, len(value)), value, _NO_HEADERS)
    encoded = bytearray(batch.HEADER_SIZE)
    encoded += compress(compression, b"".join(parts))
    encoded[: batch.HEADER_SIZE] = batch.HEADER.pack(
        0,  # the base offset
        len(encoded) - batch.LOG_OVERHEAD,
        -1,  # the leader epoch
        batch.MAGIC,
        0,  # the checksum, which is computed below
        compression,
        len(values) - 1,
        timestamp_ms,
        timestamp_ms,
        identity.producer_id,
        identity.epoch,
        batch.NO_SEQUENCE if identity == NO_IDENTITY else sequence,
        len(values),
    )
    batch.set_crc(encoded)
    return bytes(encoded)
