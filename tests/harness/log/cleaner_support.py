"""Helpers for log cleaner tests: keyed batches, a synchronous cleaning, readers of a log, and a model."""

import random
from collections.abc import Iterable, Sequence
from typing import NamedTuple, cast

from tests.harness.log.support import (
    NOW_MS,
    read_all,
)

from strandline_broker.log.compaction.cleaner import (
    Cleaning,
    CleaningResult,
    aborted_later,
    candidate,
    sources_of,
)
from strandline_broker.log.compaction.cleaner_worker import InlineWorker, Job, Worker
from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_protocol.batch import (
    BatchHeader,
    Record,
    build_batch,
    iter_batches,
    iter_records,
)
from strandline_protocol.compression import Compression

Pair = tuple[bytes | None, bytes | None]


class Held(NamedTuple):
    """A record that was read from a log."""

    offset: int
    timestamp: int
    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[str, bytes | None], ...] = ()


def keyed(
    pairs: Iterable[Pair],
    *,
    timestamp: int = NOW_MS,
    producer: tuple[int, int, int] | None = None,
    compression: Compression = Compression.NONE,
    headers: tuple[tuple[str, bytes | None], ...] = (),
    base_offset: int = 0,
    epoch: int = -1,
    transactional: bool = False,
) -> bytearray:
    """Return a produced batch of (key, value) pairs. Timestamps increase by one."""
    producer_id, producer_epoch, sequence = producer or (-1, -1, -1)
    return bytearray(
        build_batch(
            [
                Record(timestamp=timestamp + index, key=key, value=value, headers=headers)
                for index, (key, value) in enumerate(pairs)
            ],
            producer_id=producer_id,
            producer_epoch=producer_epoch,
            base_sequence=sequence,
            compression=compression,
            base_offset=base_offset,
            leader_epoch=epoch,
            transactional=transactional,
        )
    )


def batches_of(log: Log) -> list[tuple[BatchHeader, bytes]]:
    """Return the batches that a consumer sees."""
    data = read_all(log)
    return [(header, data[position : position + header.size]) for position, header in iter_batches(data)]


def contents(log: Log) -> list[Held]:
    """Return the records that a consumer sees."""
    return [
        Held(*record)
        for _, batch in batches_of(log)
        for record in iter_records(batch)
        if record.offset >= log.start_offset
    ]


def latest_of(records: Sequence[Held]) -> dict[bytes, Held]:
    """Return the last record of every key."""
    return {record.key: record for record in records if record.key is not None}


def prepare(
    log: Log,
    *,
    cleaned: int | None = None,
    now_ms: int = NOW_MS,
    stable_offset: int | None = None,
    dedupe_buffer_bytes: int = 1 << 20,
    io_buffer_bytes: int = 512,
    worker: Worker | None = None,
) -> Cleaning:
    """Prepare a cleaning as the cleaner does. The log is synced first, because only synced data is cleaned."""
    log.sync()
    best = candidate(log, cleaned, log.end_offset if stable_offset is None else stable_offset, now_ms)
    config = log.config
    job = Job(
        directory=log.directory,
        sources=tuple(sources_of(log, best.upper_offset)),
        first_dirty_offset=best.first_dirty_offset,
        now_ms=now_ms,
        segment_bytes=config.segment_bytes,
        segment_index_bytes=config.segment_index_bytes,
        index_interval_bytes=config.index_interval_bytes,
        delete_retention_ms=config.delete_retention_ms,
        last_batches={entry.producer_id: (entry.last_offset, entry.epoch) for entry in log.producers},
        aborted_later=aborted_later(log, best.upper_offset),
        dedupe_buffer_bytes=dedupe_buffer_bytes,
        io_buffer_bytes=io_buffer_bytes,
    )
    return Cleaning(log, job, worker or InlineWorker(log.disk))


def clean(log: Log, **arguments: object) -> CleaningResult:
    """Run one cleaning to completion."""
    return run_inline(prepare(log, **arguments))  # type: ignore[arg-type]


def check_cleaned(before: Sequence[Held], after: Sequence[Held], cleaned_below: int) -> None:
    """Check that a cleaning added, moved and resurrected no record, and lost no record that is still needed.

    Below `cleaned_below`, at most the latest record of each key may remain. From that offset on, all records remain.
    """
    known = {record.offset: record for record in before}
    offsets = [record.offset for record in after]
    assert offsets == sorted(set(offsets)), "order kept, no offset twice"
    for record in after:
        assert known.get(record.offset) == record, "records are as they were written"
    latest = latest_of([record for record in before if record.offset < cleaned_below])
    left = {record.offset for record in after}
    for record in after:
        if record.offset < cleaned_below:
            assert record.key is not None
            assert latest[record.key].offset == record.offset, "older values are gone"
    for record in latest.values():
        assert record.value is None or record.offset in left, "the latest value stays"
    for record in before:
        if record.offset >= cleaned_below:
            assert record.offset in left, "what was not looked at stays"


def random_pairs(rng: random.Random, count: int, keys: int) -> list[Pair]:
    """Draw records with a few short and long keys, and occasional tombstones."""
    pairs: list[Pair] = []
    for _ in range(count):
        number = rng.randrange(keys)
        key = b"key-%d" % number if number % 3 else b"a-long-key-" * 5 + b"%d" % number
        pairs.append((key, None if rng.random() < 0.15 else rng.randbytes(rng.choice((0, 5, 70, 200)))))
    return pairs


COMPACT = LogConfig(
    cleanup_policy=frozenset({"compact"}),
    segment_bytes=700,
    delete_retention_ms=60_000,
    index_interval_bytes=100,
)


def run_inline(cleaning: Cleaning) -> CleaningResult:
    """Run a whole cleaning on the calling thread."""
    steps = cleaning.steps()
    try:
        work = next(steps)
        while True:
            try:
                result = work()
            except BaseException as error:  # noqa: BLE001 # rethrown inside the generator, even a simulated power loss
                work = steps.throw(error)
            else:
                work = steps.send(result)
    except StopIteration as end:
        return cast("CleaningResult", end.value)
