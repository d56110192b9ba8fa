"""Random logs of small batches in every shape, for comparing the scanner's loops with the general code."""

import random
import struct
from collections.abc import Iterator

from tests.harness.log.support import NOW_MS

from strandline_broker.log.config import LogConfig
from strandline_broker.log.disk.files import write_file
from strandline_broker.log.log import Log
from strandline_protocol.batch import HEADER_SIZE, Record, build_batch, iter_batches, read_header, set_crc
from strandline_protocol.compression import Compression

PRODUCER_IDS = range(4)
HORIZONS_MS = (NOW_MS - 5_000, NOW_MS + 60_000, NOW_MS + 86_000_000)
DIRECTORY = "t-0"


def random_batches(rng: random.Random, count: int) -> Iterator[bytes]:
    """Yield consecutive batches, with gaps and changes of the leader epoch as in a compacted log."""
    offset = leader_epoch = 0
    marker_share = rng.choice((0.1, 0.4, 0.9))
    horizon_ms = None
    for number in range(count):
        offset += rng.choice((0, 0, 0, 0, 3))
        leader_epoch += rng.random() < 0.02
        if rng.random() < 0.15:
            horizon_ms = rng.choice((None, *HORIZONS_MS))
        timestamp = NOW_MS - 500_000 + 1_000 * number + rng.choice((0, 0, -3_000))
        shape = {
            "base_offset": offset,
            "leader_epoch": leader_epoch,
            "compression": Compression.LZ4 if rng.random() < 0.05 else Compression.NONE,
            "log_append_time_ms": timestamp + 7 if rng.random() < 0.05 else None,
        }
        if rng.random() < marker_share:
            batch = _control_batch(rng, timestamp, shape | {"delete_horizon_ms": horizon_ms})
        else:
            batch = _data_batch(rng, timestamp, shape)
        offset = read_header(batch).next_offset
        yield batch


def _control_batch(rng, timestamp, shape):
    kind = rng.choices((1, 0, 5), (20, 4, 1))[0]  # commit, abort, or no marker at all
    version = int(rng.random() < 0.03)
    record = Record(timestamp=timestamp, key=struct.pack(">hh", version, kind), value=bytes(6))
    return build_batch(
        [] if rng.random() < 0.05 else [record],
        last_offset=shape["base_offset"],
        producer_id=rng.choice(PRODUCER_IDS),
        producer_epoch=0,
        transactional=True,
        control=True,
        **shape,
    )


def _data_batch(rng, timestamp, shape):
    records = [
        Record(
            offset=shape["base_offset"] + 2 * index,
            timestamp=timestamp + index,
            key=b"%d" % rng.randrange(12) * rng.choice((1, 40)),
            value=rng.choices((rng.randbytes(5), b"", None), (8, 1, 1))[0],
            headers=(("name", b"value"),) if rng.random() < 0.05 else (),
        )
        for index in range(rng.choices((1, 3, 0, 40), (20, 6, 2, 1))[0])
    ]
    if rng.random() < 0.6:
        shape |= {"producer_id": rng.choice(PRODUCER_IDS), "producer_epoch": 0, "base_sequence": 0}
        shape["transactional"] = rng.random() < 0.9
    if rng.random() < 0.1:
        shape["delete_horizon_ms"] = rng.choice(HORIZONS_MS)
    return build_batch(records, last_offset=shape["base_offset"] + 2 * max(len(records) - 1, 0), **shape)


def random_log(disk, rng: random.Random, count: int) -> Log:
    """Return a compacted log with two sealed segments of `count` batches in total, and an empty active one."""
    batches = list(random_batches(rng, count))
    disk.makedirs(DIRECTORY)
    base_offset = 0
    for part in (batches[: count // 2], batches[count // 2 :], []):
        write_file(disk, f"{DIRECTORY}/{base_offset:020}.log", b"".join(part))
        if part:
            base_offset = read_header(part[-1]).next_offset
    config = LogConfig(cleanup_policy=frozenset({"compact"}), index_interval_bytes=rng.choice((0, 300, 4096)))
    log = Log.open(disk, DIRECTORY, config, now_ms=NOW_MS, clean=False)
    assert log.size_bytes == sum(map(len, batches))
    return log


def damage_batch(log: Log, rng: random.Random) -> None:
    """Flip a bit of a batch. In some cases, correct the checksum, so that only the batch's structure shows the damage."""
    segment = rng.choice(log.segments[:2])
    data = bytearray(log.disk.read_bytes(segment.path))
    position, header = rng.choice(list(iter_batches(data)))
    index = rng.choice((rng.randrange(4, 17), 7, rng.randrange(HEADER_SIZE), rng.randrange(header.size)))
    data[position + index] ^= 1 << rng.randrange(8)
    if rng.random() < 0.4:
        set_crc(memoryview(data)[position : position + header.size])
    log.disk.open(segment.path).pwrite(bytes(data), 0)
