"""Builds the segment object that takes the place of lost records in a restored partition.

The offsets of the segment objects in a manifest must be contiguous. If an object is lost and the user accepts that, the
restore covers its offsets (the *gap*) with a *filler*. A filler consists of empty batches, which consumers skip as they
do in a compacted log.

The lost object may also have had commit and abort markers. Suppose that a transaction has records at offsets 90 to
99, and its abort marker was at 120, in a gap from 100 to 199. Without that marker, the transaction would stay open, or
its producer's next commit would make the aborted records visible. The filler therefore has a marker for each
transaction that ended in the gap.

The object before the gap supplies the facts, because it lists the transactions that were open at its end, and which of
them were aborted later. `gaps.py` calls `read_object_end`, `lost_markers` and `build_filler` in this order
(docs/design/backup.md#restoring-from-the-manifest).
"""

from collections.abc import AsyncGenerator, Iterator, Mapping, Sequence
from contextlib import aclosing
from itertools import pairwise
from typing import NamedTuple

from strandline_backup.restore.plan import FoundPartition
from strandline_broker.log.producers import CorruptSnapshot, ProducerEntry, decode
from strandline_broker.log.state.transactions import AbortedTransaction, decode_aborted, encode_aborted
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_protocol.append_mirrored import MIRRORED_PRODUCER_BIT
from strandline_protocol.batch import (
    BatchHeader,
    build_batch,
    build_end_txn_marker,
    iter_batches,
    iter_records,
    read_end_txn_marker,
    set_max_timestamp_and_crc,
)
from strandline_protocol.errors import DecodeError
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.epochs import epoch_at
from strandline_tiered.formats.keys import PartitionKeys
from strandline_tiered.formats.manifest import Entry, Manifest
from strandline_tiered.formats.point_objects import derive
from strandline_tiered.formats.segment_object import parse_trailer
from strandline_tiered.reading.segment_check import READ_BYTES
from strandline_tiered.segment_builder import SegmentContent, build_segment
from strandline_tiered.stores.object_store import ObjectStore

_MAX_BATCH_OFFSETS = 1 << 30
"""A batch stores its last offset as a 32-bit delta, so a longer gap needs several empty batches."""


class ObjectEnd(NamedTuple):
    """The state of a partition's transactions at the end of a segment object."""

    end_offset: int = 0
    open_transactions: Sequence[ProducerEntry] = ()
    """The producers whose transaction has begun before `end_offset`, and has no marker before it."""
    aborted: Sequence[AbortedTransaction] = ()
    """The aborted transactions that the object lists. The `last_offset` of each is the offset of its abort marker,
    which can be after the object's end.
    """
    has_transactions: bool = False
    """Whether the partition remembers a producer of this cluster that has written in a transaction."""

    def abort_offset(self, producer: ProducerEntry) -> int | None:
        """Return the offset of an open transaction's abort marker, or None if the transaction was committed."""
        markers = (entry.last_offset for entry in self.aborted if entry.producer_id == producer.producer_id)
        return min((offset for offset in markers if offset >= self.end_offset), default=None)

    def with_aborts_of(self, earlier: ObjectEnd) -> ObjectEnd:
        """Return this state plus the aborted transactions of an earlier object that are still open here.

        An object that was uploaded after compaction may omit such a transaction. The earlier object still has its
        records, so they must remain aborted.
        """
        known_markers = {entry.last_offset for entry in self.aborted}
        still_open = [entry for entry in earlier.aborted if entry.last_offset >= self.end_offset]
        omitted_aborts = [entry for entry in still_open if entry.last_offset not in known_markers]
        known_ids = {producer.producer_id for producer in self.open_transactions}
        omitted_ids = {entry.producer_id for entry in still_open} - known_ids
        omitted_producers = [
            producer for producer in earlier.open_transactions if producer.producer_id in omitted_ids
        ]
        return ObjectEnd(
            self.end_offset, [*self.open_transactions, *omitted_producers], [*self.aborted, *omitted_aborts]
        )

    @property
    def committed_later(self) -> list[ProducerEntry]:
        """The open transactions that were committed after the object's end."""
        return [producer for producer in self.open_transactions if self.abort_offset(producer) is None]


class Marker(NamedTuple):
    """The end of a producer's transaction."""

    producer: ProducerEntry
    is_commit: bool


async def read_object_end(store: ObjectStore, partition: FoundPartition, entry: Entry) -> ObjectEnd:
    """Return the transactions at the end of an object, as it will be restored. Raises FormatError, ObjectStoreError."""
    key = partition.stored_entry(entry).key(partition.keys)
    derivation = partition.derived.get(entry.name)
    try:
        # A restore to a restore point rewrites some objects, and then the rewritten version counts.
        if derivation is not None:
            _, info, companions, _ = await derive(store, key, derivation)
        else:
            trailer_bytes = await store.get(key, entry.log_bytes, entry.object_bytes)
            trailer = parse_trailer(trailer_bytes, entry.object_bytes)
            info, companions = trailer.footer.info, trailer.companions
        producers = decode(companions.producers) if companions.producers else []
        aborted = decode_aborted(companions.aborted_transactions)
    except (CorruptSnapshot, DecodeError) as error:
        raise FormatError(f"{key}: {error}") from error
    open_transactions = [producer for producer in producers if producer.txn_first_offset >= 0]
    with_marker = [producer for producer in producers if producer.coordinator_epoch >= 0]
    has_transactions = any(
        not producer.producer_id & MIRRORED_PRODUCER_BIT for producer in (*open_transactions, *with_marker)
    )
    return ObjectEnd(info.end_offset, open_transactions, aborted, has_transactions)


async def lost_markers(
    store: ObjectStore,
    partition: FoundPartition,
    gap: range,
    before: ObjectEnd,
    later_entries: Sequence[Entry],
) -> dict[int, Marker]:
    """Return the markers of a filler by offset. Raises FormatError, ObjectStoreError.

    `before` has the transactions that are open where the gap begins. `later_entries` are the objects between this gap and
    the next one.

    An abort marker returns to its original offset. The offset of a commit marker is unknown, so every transaction that was
    committed later gets a marker at a free offset. If the real marker comes after the gap, the extra one only divides a
    committed transaction into two. The later objects are read only if the gap has too few offsets for all these markers.
    """
    markers = {}
    for producer in before.open_transactions:
        abort_offset = before.abort_offset(producer)
        if abort_offset is not None and abort_offset in gap:
            markers[abort_offset] = Marker(producer, is_commit=False)
    committed = before.committed_later
    if later_entries and len(markers) + len(committed) > len(gap):
        committed = await _commits_lost_in_gap(store, partition, committed, later_entries)
    free_offsets = [offset for offset in gap[: len(markers) + len(committed)] if offset not in markers]
    for offset, producer in zip(free_offsets, committed, strict=False):
        markers[offset] = Marker(producer, is_commit=True)
    return markers


async def _commits_lost_in_gap(
    store: ObjectStore,
    partition: FoundPartition,
    committed: Sequence[ProducerEntry],
    later_entries: Sequence[Entry],
) -> list[ProducerEntry]:
    """Return the transactions among `committed` whose commit marker must have been in the gap.

    Each of them was open before the gap, and was committed at an unknown offset. The objects after the gap show the
    producer's next marker. If that is a commit, the transaction needs no other marker. If it is an abort, or if there
    is none although the transaction is no longer open, the commit marker was lost.
    """
    undecided = {producer.producer_id: producer for producer in committed}
    last_end = await read_object_end(store, partition, later_entries[-1])
    for producer in last_end.open_transactions:
        if producer.txn_first_offset < later_entries[0].start_offset:
            # The transaction stays open during all later objects, so it did not end in the gap.
            undecided.pop(producer.producer_id, None)
    followed_by_abort = []
    async with aclosing(_markers_in(store, partition, later_entries)) as markers:
        async for header, is_commit in markers:
            ended = undecided.pop(header.producer_id, None)
            if ended is not None and not is_commit:
                # The producer's next marker is an abort, so it belongs to a later transaction.
                followed_by_abort.append(ended)
            if not undecided:
                break
    return [*followed_by_abort, *undecided.values()]


async def has_marker(store: ObjectStore, partition: FoundPartition, entry: Entry, offset: int) -> bool:
    """Return whether an object has a marker at `offset`. Raises FormatError, ObjectStoreError."""
    async with aclosing(_markers_in(store, partition, [entry])) as markers:
        async for header, _ in markers:
            if header.base_offset >= offset:
                return header.base_offset == offset
    return False


async def _markers_in(
    store: ObjectStore, partition: FoundPartition, entries: Sequence[Entry]
) -> AsyncGenerator[tuple[BatchHeader, bool]]:
    """Yield the header of each marker, and whether it is a commit. Raises FormatError, ObjectStoreError."""
    for entry in entries:
        key = partition.stored_entry(entry).key(partition.keys)
        data = b""  # A read can end inside a batch, whose first bytes stay here until the next read.
        for start in range(entry.start_position, entry.log_bytes, READ_BYTES):
            data += await store.get(key, start, min(start + READ_BYTES, entry.log_bytes))
            batch_end = 0
            try:
                for position, header in iter_batches(data):
                    batch_end = position + header.size
                    if header.is_control and entry.start_offset <= header.base_offset < entry.end_offset:
                        for record in iter_records(data[position:batch_end]):
                            marker = read_end_txn_marker(record)
                            is_commit = marker is not None and marker[0]
                            yield header, is_commit
            except DecodeError as error:
                raise FormatError(f"{key}: {error}") from error
            data = data[batch_end:]


def build_filler(
    keys: PartitionKeys, manifest: Manifest, gap: range, markers: Mapping[int, Marker], before: ObjectEnd
) -> tuple[Entry, bytes]:
    """Return the manifest entry and the bytes of a filler for `gap`. Raises FormatError.

    `markers` is the result of `lost_markers`, and `before` has the transactions at the start of the gap.
    """
    # The filler expires when the missing records would have.
    lost = [part for part in manifest.parts if part.start_offset < gap.stop and part.end_offset > gap.start]
    timestamp = max([0, *(part.max_timestamp for part in lost)]) or manifest.written_at_ms
    epochs = tuple(start for start in manifest.epochs if start.start_offset < gap.stop)
    # The filler may become the partition's last object. A new leader commits every open transaction that the last object
    # does not list as aborted, so the filler must list the aborts that come after the gap.
    aborted = sorted(
        (entry for entry in before.aborted if entry.last_offset >= gap.stop),
        key=lambda entry: entry.last_offset,
    )
    content = SegmentContent(
        log=b"".join(_filler_batches(manifest, gap, markers, timestamp)),
        offsets=gap,
        # A manifest that tails have extended can have records of a higher epoch than its name has.
        leader_epoch=max(manifest.name.leader_epoch, epoch_at(manifest.epochs, gap.stop - 1)),
        aborted_transactions=encode_aborted(aborted),
        epochs=epochs,
    )
    entry, trailer = build_segment(
        keys, content, iter_batches(content.log), BatchCheck, index_interval_bytes=None
    )
    return entry, content.log + trailer


def _filler_batches(
    manifest: Manifest, gap: range, markers: Mapping[int, Marker], timestamp: int
) -> Iterator[bytes]:
    """Yield batches that cover the gap: one for each marker, and empty ones for all other offsets."""
    # A batch must begin at the start of each leader epoch, because followers learn the epochs from the batches.
    epoch_starts = [start.start_offset for start in manifest.epochs if start.start_offset in gap]
    batch_boundaries = {
        *gap[::_MAX_BATCH_OFFSETS],
        *epoch_starts,
        *markers,
        *(offset + 1 for offset in markers),
        gap.stop,
    }
    for base_offset, end_offset in pairwise(sorted(batch_boundaries)):
        epoch = max(epoch_at(manifest.epochs, base_offset), 0)
        if (marker := markers.get(base_offset)) is not None:
            yield build_end_txn_marker(
                commit=marker.is_commit,
                producer_id=marker.producer.producer_id,
                producer_epoch=marker.producer.epoch,
                coordinator_epoch=max(marker.producer.coordinator_epoch, 0),
                timestamp=timestamp,
                base_offset=base_offset,
                leader_epoch=epoch,
            )
        else:
            batch = bytearray(
                build_batch((), base_offset=base_offset, last_offset=end_offset - 1, leader_epoch=epoch)
            )
            set_max_timestamp_and_crc(batch, timestamp, log_append_time=False)
            yield bytes(batch)
