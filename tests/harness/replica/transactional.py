"""Writes transactions to one partition as clients and coordinators do, and reads them with `read_committed`."""

import heapq
from collections.abc import Iterable, Iterator
from typing import Any, cast

from tests.harness.replica.tiered_support import NOW_MS, Waiter

from strandline_broker.log.log import Log
from strandline_broker.log.state.transactions import AbortedTransaction
from strandline_broker.replica.partition import Marker, Partition
from strandline_broker.replica.remote import RemoteLog
from strandline_protocol.batch import (
    Record,
    build_batch,
    iter_batches,
    iter_records,
    read_end_txn_marker,
)
from strandline_protocol.produce import new_result

Seen = list[tuple[int, bytes | None]]


def write(
    partition: Partition,
    values: Iterable[bytes | None],
    producer: tuple[int, int, int] = (-1, -1, -1),
    *,
    key: bytes = b"k",
    timestamp: int = NOW_MS,
) -> int:
    """Append a batch and return its base offset. With a `producer` (id, epoch, sequence), the batch is transactional."""
    producer_id, epoch, sequence = producer
    transactional = producer_id >= 0
    batch = build_batch(
        [Record(key=key, value=value, timestamp=timestamp) for value in values],
        producer_id=producer_id,
        producer_epoch=epoch,
        base_sequence=sequence,
        transactional=transactional,
    )
    verification = partition.verify(producer_id, epoch, sequence) if transactional else None
    first = partition.log.end_offset
    partition.stage(
        cast("Any", Waiter()), new_result(0), memoryview(bytearray(batch)), NOW_MS, verification=verification
    )
    partition.write_staged()
    return first


def end(partition: Partition, producer_id: int, epoch: int, *, commit: bool, version: int = 1) -> int:
    """End a transaction as its coordinator does; return the offset of the marker."""
    marker = Marker(producer_id, epoch, 0, commit, version)
    partition.write_marker(cast("Any", Waiter()), new_result(0), marker, NOW_MS)
    partition.write_staged()
    return partition.log.end_offset - 1


def committed_in(
    data: bytes | memoryview, aborted: Iterable[AbortedTransaction], offset: int
) -> Iterator[tuple[int, bytes | None]]:
    """Yield the records of one response that a `read_committed` consumer delivers, filtered as Kafka's consumers do."""
    waiting = [(one.first_offset, one.producer_id) for one in aborted]
    heapq.heapify(waiting)
    skipped: set[int] = set()
    for position, header in iter_batches(data):
        while waiting and waiting[0][0] <= header.last_offset:
            skipped.add(heapq.heappop(waiting)[1])
        records = iter_records(memoryview(data)[position : position + header.size])
        if header.is_control:
            # The cleaner may have emptied the batch.
            record = next(iter(records), None)
            marker = read_end_txn_marker(record) if record is not None else None
            if marker is not None and not marker[0]:
                skipped.discard(header.producer_id)
        elif not (header.is_transactional and header.producer_id in skipped):
            yield from ((record.offset, record.value) for record in records if record.offset >= offset)


def read_committed(log: Log, offset: int, stable: int, max_bytes: int = 400) -> Seen:
    """Read the local log up to the last stable offset."""
    seen: Seen = []
    while offset < stable and (found := log.read(offset, max_bytes, stable, min_one_batch=True)) is not None:
        data = found.read()
        after = max(header.next_offset for _, header in iter_batches(data))
        seen += committed_in(data, log.aborted_transactions(offset, after), offset)
        offset = after
    return seen


async def read_committed_remote(remote: RemoteLog, offset: int, max_bytes: int = 400) -> Seen:
    """Read the records in the bucket."""
    seen: Seen = []
    while offset < remote.end_offset:
        data = await remote.read(offset, max_bytes)
        after = max(header.next_offset for _, header in iter_batches(data))
        aborted = [one for one in await remote.aborted_transactions(offset) if one.first_offset < after]
        seen += committed_in(data, aborted, offset)
        offset = after
    return seen
