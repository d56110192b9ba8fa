"""Reads batches and logs as a `read_committed` consumer does."""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, NamedTuple

from strandline_protocol.batch import Record, iter_batches, iter_records, read_end_txn_marker

if TYPE_CHECKING:
    from strandline_broker.replica.partition import Partition

ID_HEADER = "id"


class Seen(NamedTuple):
    """A record that was delivered with `read_committed`."""

    offset: int
    id: bytes
    key: bytes | None
    value: bytes | None


def id_of(record: Record) -> bytes:
    """Return the id of the write that a record belongs to; empty if it has none."""
    return dict(record.headers).get(ID_HEADER) or b""


def read_committed(
    data: bytes | memoryview, aborted: Iterable[tuple[int, int]], offset: int
) -> tuple[list[Seen], int]:
    """Filter one fetch response as a Kafka consumer does. Return the records from `offset` on, and the next offset.

    `aborted` holds the producer id and the first offset of each aborted transaction in the response.
    """
    upcoming = sorted(aborted, key=lambda entry: entry[1], reverse=True)
    skipped_producers: set[int] = set()
    seen: list[Seen] = []
    for start, header in iter_batches(data):
        if start + header.size > len(data):
            break
        while upcoming and upcoming[-1][1] <= header.last_offset:
            skipped_producers.add(upcoming.pop()[0])
        records = iter_records(data[start : start + header.size])
        if header.is_control:
            if _is_abort_marker(records):
                skipped_producers.discard(header.producer_id)
        elif not (header.is_transactional and header.producer_id in skipped_producers):
            seen += (Seen(r.offset, id_of(r), r.key, r.value) for r in records if r.offset >= offset)
        offset = max(offset, header.next_offset)
    return seen, offset


def _is_abort_marker(records: Iterator[Record]) -> bool:
    # Compaction can leave a control batch without its record.
    marker = next(map(read_end_txn_marker, records), None)
    return marker is not None and not marker[0]


def replay_local(replica: Partition) -> list[Seen]:
    """Read a replica's local log with the calls that serve a Fetch with `read_committed`."""
    records: list[Seen] = []
    offset = replica.log.start_offset
    while (found := replica.read(offset, 1 << 20, min_one_batch=True, committed=True)) is not None:
        seen, next_offset = read_committed(found.read(), replica.aborted_transactions(offset, found), offset)
        assert next_offset > offset, f"{replica!r} returns no batch at offset {offset}"
        records += seen
        offset = next_offset
    return records
