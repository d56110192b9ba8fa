"""Selects the batches of an excerpt that a `read_committed` consumer gets. This module does no I/O, and needs no pyarrow.

An `Excerpt` holds batches as the log stores them, including those of aborted transactions and the markers
that end transactions. It also lists the aborted transactions. The filter walks through the batches in order. When it
reaches the first offset of an aborted transaction, it drops that producer's transactional batches until the
transaction's abort marker or last offset.
"""

import contextlib
from collections.abc import Iterator

from strandline_client.reading.source import Excerpt
from strandline_protocol.batch import BatchHeader, crc_ok, iter_batches, iter_records, read_end_txn_marker
from strandline_protocol.errors import DecodeError


def committed_batches(excerpt: Excerpt) -> Iterator[tuple[BatchHeader, memoryview]]:
    """Yield the batches that overlap the excerpt's offsets, except markers and aborted batches. Raises DecodeError."""
    data = memoryview(excerpt.data)
    start, stop = excerpt.offsets.start, excerpt.offsets.stop
    # A transaction that ended before the excerpt has no marker here, so it would hide its producer's later batches.
    upcoming = [abort for abort in excerpt.aborts if abort.last_offset >= start]
    upcoming.sort(reverse=True)  # The transaction that begins next is at the end.
    # The last offset of each producer's current aborted transaction.
    aborted_until: dict[int, int] = {}
    for position, header in iter_batches(data):
        if header.base_offset >= stop:
            return
        if header.last_offset < start:
            continue
        batch = data[position : position + header.size]
        if not crc_ok(batch):
            raise DecodeError(f"the batch at offset {header.base_offset} fails its checksum")
        while upcoming and upcoming[-1].first_offset <= header.last_offset:
            abort = upcoming.pop()
            aborted_until[abort.producer_id] = abort.last_offset
        if header.is_control:
            if header.producer_id in aborted_until and _is_abort_marker(batch):
                del aborted_until[header.producer_id]
            continue
        is_aborted = header.is_transactional and header.base_offset <= aborted_until.get(
            header.producer_id, -1
        )
        if not is_aborted:
            yield header, batch


def end_of_damage(excerpt: Excerpt, offset: int) -> int:
    """Return where intact batches resume after the first wrong checksum from `offset` on, or else the excerpt's end."""
    data = memoryview(excerpt.data)
    has_seen_damage = False
    with contextlib.suppress(DecodeError):  # A damaged length hides all later batches.
        for position, header in iter_batches(data):
            if not crc_ok(data[position : position + header.size]):
                has_seen_damage = True
            elif header.base_offset <= offset:
                has_seen_damage = False
            elif has_seen_damage:
                return min(header.base_offset, excerpt.offsets.stop)
    return excerpt.offsets.stop


def _is_abort_marker(batch: memoryview) -> bool:
    for record in iter_records(batch):
        marker = read_end_txn_marker(record)
        if marker is not None:
            is_commit, _ = marker
            return not is_commit
    return False
