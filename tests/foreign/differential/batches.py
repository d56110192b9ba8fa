"""The batches that the differential test produces: systematic shapes, and seeded ones with and without mutations."""

import random
import struct
from collections.abc import Iterator

from tests.harness.log.batch_shapes import (
    FRAMINGS,
    MALFORMED_RECORDS,
    UNUSUAL_RECORDS,
    batch_at,
    mutated,
    random_records,
    raw_batch,
    raw_record,
)

from strandline_protocol import batch as layout
from strandline_protocol.compression import Compression, compress

DAY_MS = 86_400_000
Batches = Iterator[tuple[str, bytearray]]


def all_batches(rng: random.Random, now_ms: int) -> Batches:
    """Yield each batch with a description."""
    for name, (codec, payload, _) in FRAMINGS.items():
        yield name, raw_batch(payload, 2, now_ms, attributes=codec)
    yield from _wrong_headers(now_ms)
    for codec in Compression:
        for name, batch in _with_codec(codec, rng, now_ms):
            yield f"{name}, {codec.name}", batch


def _with_codec(codec: Compression, rng: random.Random, now_ms: int) -> Batches:
    def batch_of(records: bytes, count: int, flags: int = 0, max_timestamp: int = -1) -> bytearray:
        return raw_batch(
            compress(codec, records), count, now_ms, attributes=codec | flags, max_timestamp=max_timestamp
        )

    for name, records in (UNUSUAL_RECORDS | MALFORMED_RECORDS).items():
        yield name, batch_of(records, 2)
    for size in (141, 142, 143):
        yield f"value of {size} bytes", batch_of(raw_record(value=bytes(size)), 1)
    times = {"none": -1, "negative": -7, "old": now_ms - 3 * DAY_MS, "now": now_ms, "future": now_ms + DAY_MS}
    for claim, claimed_ms in times.items():
        for name, time_ms in times.items():
            yield f"time {name}, header {claim}", batch_at(time_ms, -1, max_timestamp=claimed_ms, codec=codec)
        yield (
            f"append time flag, header {claim}",
            batch_of(raw_record(), 1, layout.LOG_APPEND_TIME_FLAG, claimed_ms),
        )
    for number in range(15):
        count = rng.randint(1, 5)
        records = random_records(rng, count)
        yield f"random {number}", batch_of(records, count)
        for _ in range(3):
            yield f"mutation of {number}", batch_of(mutated(rng, records), count)


def _wrong_headers(now_ms: int) -> Batches:
    good = batch_at(now_ms, now_ms)
    fields = {
        "base offset": (layout.BASE_OFFSET_OFFSET, ">q", (-1, 5)),
        "length": (layout.LENGTH_OFFSET, ">i", (-1, 10, len(good) - 13, len(good))),
        "leader epoch": (layout.LEADER_EPOCH_OFFSET, ">i", (99,)),
        "magic": (layout.MAGIC_OFFSET, ">b", (1, 3)),
        "attributes": (
            layout.ATTRIBUTES_OFFSET,
            ">h",
            (5, layout.CONTROL_FLAG, layout.TRANSACTIONAL_FLAG, 1 << 9),
        ),
        "last offset delta": (layout.LAST_OFFSET_DELTA_OFFSET, ">i", (-1, 0, 2)),
        "producer id": (layout.PRODUCER_ID_OFFSET, ">q", (-2, 5)),
        "record count": (layout.RECORD_COUNT_OFFSET, ">i", (-1, 0, 1, 3)),
    }
    for name, (position, form, values) in fields.items():
        for value in values:
            batch = good.copy()
            struct.pack_into(form, batch, position, value)
            layout.set_crc(batch)
            yield f"header: {name} {value}", batch
    yield "header: wrong checksum", good[:-1] + b"\1"
    yield "header: two batches", good + good
    yield "header: bytes after the batch", good + b"\0"
    yield "header: nothing", bytearray()
