"""Fills a test bucket with the uploads, restore points and tails of logs in memory, without running a broker.

    source = BuiltSource(store)
    (log,) = await source.create(ORDERS)
    log.append(5)
    await source.point()
    log.append(3)
    tail = await source.tail()

Each point and each tail advances the source's clock by `STEP_MS`.
"""

from dataclasses import replace
from typing import NamedTuple
from uuid import uuid5

from tests.harness.tiered.bucket_support import OFFSETS, OLD, WRITTEN_MS, put_topic

from strandline_broker.log.producers import ProducerEntry, encode
from strandline_broker.log.state.transactions import AbortedTransaction, encode_aborted
from strandline_protocol.batch import Record, build_batch, build_end_txn_marker
from strandline_tiered.formats.epochs import NO_EPOCH, EpochStart, epoch_at
from strandline_tiered.formats.keys import (
    ManifestName,
    OffsetsName,
    PartitionKeys,
    PointName,
    SegmentName,
    TopicKeys,
)
from strandline_tiered.formats.lags import Lag
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.formats.manifest import Entry, LogStartRaised, Stamped, Uploaded, apply, empty_manifest
from strandline_tiered.formats.manifest_format import encode_manifest
from strandline_tiered.formats.offsets_snapshot import (
    CommittedOffset,
    OffsetsSnapshot,
    TopicPartition,
    encode_offsets,
)
from strandline_tiered.formats.point_cut import Cut, OpenTransaction
from strandline_tiered.formats.point_pieces import Origin, PiecesRef
from strandline_tiered.formats.restore_point import Point, PointTopic, encode_part, encode_point
from strandline_tiered.formats.segment_object import Companions, SegmentInfo, build
from strandline_tiered.stores.object_store import ObjectStore, PartsSource, pieces
from strandline_tiered.tails.batches import Piece, encode_batches
from strandline_tiered.tails.tail import FULL_VERSION, BatchesRef, StoredTail, TailHead, encode_tail

STEP_MS = 10_000
POINT_LIFETIME_MS = 7_200_000
BROKERS = 2
"""Partition n belongs to broker n % BROKERS. Broker 0 also has the group offsets."""


class Batch(NamedTuple):
    """A batch of the offsets [start, end). `outcome` is None for records, and for a marker whether it commits."""

    start: int
    end: int
    data: bytes
    producer: int | None = None
    outcome: bool | None = None


class BuiltLog:
    """One partition's log. Tests may set `epoch` and `log_start`, and remove `batches` as a cleaner would."""

    def __init__(self, keys: PartitionKeys) -> None:
        self.keys = keys
        self.epoch = 1
        self.log_start = 0
        self.end = 0
        self.batches: list[Batch] = []
        self.epochs: list[EpochStart] = []
        self.manifest = empty_manifest(keys.topic_id, keys.partition, 0)

    @property
    def id(self):
        return self.keys.topic_id, self.keys.partition

    def append(self, count=1, *, producer=None, value_bytes=0):
        """Append one batch, within a transaction if it has a `producer`. Each value names its offset and epoch."""
        records = [
            Record(offset, WRITTEN_MS + offset, b"k", (b"%d@%d" % (offset, self.epoch)).ljust(value_bytes))
            for offset in range(self.end, self.end + count)
        ]
        transaction = {"producer_id": producer, "producer_epoch": 0, "transactional": True}
        fields = {} if producer is None else transaction
        data = build_batch(records, base_offset=self.end, leader_epoch=self.epoch, **fields)
        self._add(Batch(self.end, self.end + count, data, producer))

    def end_transaction(self, producer, *, commit):
        data = build_end_txn_marker(
            commit=commit,
            producer_id=producer,
            producer_epoch=0,
            coordinator_epoch=0,
            timestamp=WRITTEN_MS + self.end,
            base_offset=self.end,
            leader_epoch=self.epoch,
        )
        self._add(Batch(self.end, self.end + 1, data, producer, commit))

    def _add(self, batch):
        if not self.epochs or self.epochs[-1].epoch != self.epoch:
            self.epochs.append(EpochStart(self.epoch, batch.start))
        self.batches.append(batch)
        self.end = batch.end

    def empty(self, start, end):
        """Replace the batches in [start, end) with one empty batch."""
        data = build_batch((), base_offset=start, last_offset=end - 1, leader_epoch=self.epoch_at(start))
        kept = [batch for batch in self.batches if not start <= batch.start < end]
        self.batches = sorted([*kept, Batch(start, end, data)])

    def truncate(self, end):
        """Lose the records from `end` on, as in an unclean election."""
        self.batches = [batch for batch in self.batches if batch.end <= end]
        self.epochs = [start for start in self.epochs if start.start_offset < end]
        self.end = end
        self.epoch += 1

    def epoch_at(self, offset):
        return epoch_at(tuple(self.epochs), offset) if offset >= self.log_start else NO_EPOCH

    def between(self, start, end):
        return [batch for batch in self.batches if batch.end > start and batch.start < end]

    def transactions_at(self, offset):
        """Return the transactions that are open at an offset, and those that were aborted below it."""
        first_offsets, aborted = {}, []
        for batch in self.between(0, offset):
            if batch.outcome is None and batch.producer is not None:
                first_offsets.setdefault(batch.producer, batch.start)
            elif batch.producer in first_offsets:
                first = first_offsets.pop(batch.producer)
                if not batch.outcome:
                    stable = min(first_offsets.values(), default=batch.end)
                    aborted.append(AbortedTransaction(batch.producer, first, batch.start, stable))
        return tuple(
            OpenTransaction(producer, 0, first) for producer, first in first_offsets.items()
        ), aborted

    def log_end(self):
        return LogEnd(
            self.end, self.epoch_at(self.end - 1), self.log_start, self.transactions_at(self.end)[0]
        )

    def segment(self, start, end):
        """Return the entry and the object for [start, end). All transactions that overlap them must have ended."""
        still_open, all_aborted = self.transactions_at(self.end)
        assert all(transaction.first_offset >= end for transaction in still_open)
        aborted = [abort for abort in all_aborted if abort.first_offset < end and abort.last_offset >= start]
        batches = self.between(start, end)
        log, base = b"".join(batch.data for batch in batches), min(start, batches[0].start)
        times = WRITTEN_MS + base, WRITTEN_MS + end - 1
        companions = Companions(
            aborted_transactions=encode_aborted(aborted),
            epochs=tuple(epoch for epoch in self.epochs if epoch.start_offset < end),
            producers=self._producers_at(end, times[1]),
        )
        info = SegmentInfo(*self.id, self.epoch, base, end, *times)
        data = b"".join(pieces(build(info, PartsSource([log]), companions)))
        name = SegmentName(base, self.epoch, uuid5(self.keys.topic_id, f"{self.keys.partition} {base} {end}"))
        return Entry(start, end, name, len(data), len(log), 0, *times, bool(aborted)), data

    def _producers_at(self, offset, timestamp):
        """Return the snapshot of the producers that have an open transaction or a marker below an offset."""
        marked = {batch.producer for batch in self.between(0, offset) if batch.outcome is not None}
        first_offsets = {txn.producer_id: txn.first_offset for txn in self.transactions_at(offset)[0]}
        return encode(
            [
                ProducerEntry(
                    producer,
                    0,
                    (),
                    timestamp,
                    0 if producer in marked else -1,
                    first_offsets.get(producer, -1),
                )
                for producer in sorted(marked | first_offsets.keys())
            ]
        )

    def piece_after(self, previous: LogEnd):
        """Return what a broker stores after the previous end, or None if that is nothing."""
        start = max(previous.offset, self.log_start)
        if start >= self.end:
            return None
        batches = self.between(start, self.end)
        start = min([start, *(batch.start for batch in batches[:1])])
        data = b"".join(batch.data for batch in batches)
        return Piece(self.id, start, self.end, self.epoch_at(start - 1), data)


class PendingPoint(NamedTuple):
    """A point that is cut, but not yet stored."""

    point: Point
    offsets: dict
    groups: dict


class BuiltSource:
    """The cluster `OLD`. Tests may set `uncovered`, whose partitions later points and tails leave out.

    With `version=2`, it writes format 11. Tails then have only the groups that changed since the point, and a point has
    pieces for the partitions in `blocked`. Partitions can `lag`, and tests put those with transactions into `splits`.
    """

    def __init__(self, store: ObjectStore, version=FULL_VERSION) -> None:
        self.store = store
        self.version = version
        self.blocked = set()
        self.lagging = {}
        self.splits = set()
        self._changed_groups = set()
        self.now_ms = WRITTEN_MS
        self.topics = {}
        self.logs = {}
        self.uncovered = {}
        self.groups = {}
        self.commit_count = 0
        self._sequence = 0
        self._previous = PointName(0, 0)
        self._ends_by_name = {self._previous: {}}

    async def create(self, keys: TopicKeys, partitions=1, *, config=None, has_manifest=True):
        """Create a topic, and return its logs."""
        if has_manifest:
            await put_topic(self.store, keys, partitions, config=config, epoch=1)
        self.topics[keys.topic_id] = PointTopic(keys.topic, partitions)
        logs = [BuiltLog(keys.partition(index)) for index in range(partitions)]
        self.logs |= {log.id: log for log in logs}
        return logs

    async def commit(self, group, log, offset):
        """Commit a group's offset, which the next point or tail captures."""
        if OFFSETS.topic_id not in self.topics:
            await put_topic(self.store, OFFSETS, 1, epoch=1)
            self.topics[OFFSETS.topic_id] = PointTopic(OFFSETS.topic, 1)
        self.commit_count += 1
        self._changed_groups.add(group)
        committed = CommittedOffset(offset, -1, "", self.now_ms, topic_id=log.keys.topic_id)
        self.groups.setdefault(group, {})[TopicPartition(log.keys.topic, log.keys.partition)] = committed

    async def upload(self, log, end=None):
        """Store a segment up to `end`, by default the log end, and a new manifest."""
        end = log.end if end is None else end
        manifest = apply(log.manifest, LogStartRaised(log.log_start))
        if manifest.upload_from < end:
            entry, data = log.segment(manifest.upload_from, end)
            await self.store.put(log.keys.key(entry.name), (data,))
            manifest = apply(manifest, Uploaded(entry, tuple(log.epochs)))
        name = ManifestName(log.epoch, manifest.name.sequence + 1)
        log.manifest = apply(manifest, Stamped(name, log.end, self.now_ms))
        await self.store.put(log.keys.key(name), (encode_manifest(log.manifest),))

    async def upload_offsets(self) -> OffsetsSnapshot:
        """Store an ordinary snapshot of the committed offsets."""
        name = OffsetsName(1, self.commit_count)
        snapshot = OffsetsSnapshot(0, name, self.commit_count, self.groups, self.now_ms)
        await self.store.put(OFFSETS.partition(0).key(name), (encode_offsets(snapshot),))
        return snapshot

    def lag(self, log, reason="offline"):
        """Keep a partition at its end in the last cut, until it is removed from `lagging`."""
        self.lagging[log.id] = Lag(reason, self._previous, self.now_ms)

    def _cut(self):
        """Return a new name, the ends of the covered partitions, and the encoded offsets."""
        self._sequence += 1
        self.now_ms += STEP_MS
        name = PointName(1, self._sequence)
        ends = {key: log.log_end() for key, log in self.logs.items() if key not in self.uncovered}
        ends |= {key: self._ends_by_name[lag.cut][key] for key, lag in self.lagging.items()}
        self._ends_by_name[name] = ends
        snapshot = OffsetsSnapshot(0, OffsetsName(1, 1), self.commit_count, self.groups, WRITTEN_MS)
        return name, ends, {(OFFSETS.topic_id, 0): [encode_offsets(snapshot)]} if self.groups else {}

    def cut_point(self) -> PendingPoint:
        """Cut a point. Its open transactions must end before `store_point`, and tails may be taken meanwhile."""
        name, ends, offsets = self._cut()
        expiry_ms = self.now_ms + POINT_LIFETIME_MS
        point = Point(name, self.now_ms, expiry_ms, (0,), dict(self.topics), dict(self.uncovered), ends=ends)
        uncovered = self.uncovered | {key: lag.reason for key, lag in self.lagging.items()}
        point = replace(point, uncovered=uncovered, lagging=dict(self.lagging), splits=frozenset(self.splits))
        return PendingPoint(
            point, offsets, {group: dict(committed) for group, committed in self.groups.items()}
        )

    async def store_point(self, pending: PendingPoint) -> Point:
        """Upload each partition up to its cut unless it has got that far, and store the point. This deletes nothing."""
        point, cuts = pending.point, {}
        for key, end in point.ends.items():
            log, cuts[key] = self.logs[key], Cut(end.offset)
            if key in self.blocked or key in point.lagging:
                cuts[key] = end.cut._replace(manifest=log.manifest.name if log.manifest.parts else None)
                point = replace(point, pieces={**point.pieces, **await self._store_pieces(point, log)})
            elif log.log_start < end.offset:
                await self.upload(log, end.offset)
                cuts[key] = end.cut._replace(manifest=log.manifest.name)
        if self.version != FULL_VERSION:
            point = replace(point, tail_interval_ms=STEP_MS)
        else:
            point = replace(
                point, ends={key: end._replace(open_transactions=()) for key, end in point.ends.items()}
            )
        self._changed_groups = {
            group for group, offsets in self.groups.items() if offsets != pending.groups.get(group)
        }
        part = encode_part(point.name, PointName(0, 0), cuts, pending.offsets)
        await self.store.put(point.name.part_key(OLD, 0), part)
        await self.store.put(point.name.key(OLD), (encode_point(point),))
        self._previous = max(self._previous, point.name)
        return point

    async def _store_pieces(self, point, log):
        """Store the batches from a partition's manifest to its end in the point, two in each object."""
        start, end, refs = (
            max(log.manifest.end_offset, point.ends[log.id].log_start),
            point.ends[log.id].offset,
            [],
        )
        batches = log.between(start, end) if start < end else []
        for number, pair in enumerate(batches[first : first + 2] for first in range(0, len(batches), 2)):
            start, stop = min(start, pair[0].start), end if pair[-1] is batches[-1] else pair[-1].end
            piece = Piece(
                log.id, start, stop, log.epoch_at(start - 1), b"".join(batch.data for batch in pair)
            )
            parts = encode_batches(point.name, [piece], {})
            size = sum(map(len, parts))
            refs.append(
                PiecesRef(log.id, point.name, Origin.LOG, number, start, stop, log.epoch_at(stop - 1), size)
            )
            await self.store.put(refs[-1].key(OLD), parts)
            start = stop
        return {log.id: tuple(refs)} if refs else {}

    def _changed_offsets(self):
        """Return the last two arguments of `encode_batches` for the groups that have changed since the point."""
        if not self._changed_groups:
            return {}, {}
        groups = {group: self.groups[group] for group in self._changed_groups}
        snapshot = OffsetsSnapshot(0, OffsetsName(1, 1), self.commit_count, groups, WRITTEN_MS)
        return {(OFFSETS.topic_id, 0): [encode_offsets(snapshot)]}, {
            (OFFSETS.topic_id, 0): self._changed_groups
        }

    async def point(self) -> Point:
        """Cut and store a point. No transaction may be open."""
        return await self.store_point(self.cut_point())

    async def tail(self, *, previous=None, change=lambda piece: piece) -> StoredTail:
        """Store a tail after `previous`, by default the highest stored tail or point. `change` may alter each piece."""
        previous = previous or self._previous
        name, ends, offsets = self._cut()
        starts = self._ends_by_name[previous]
        new_pieces = [
            self.logs[key].piece_after(starts.get(key, LogEnd())) for key in ends if key not in self.lagging
        ]
        stored_offsets = (offsets,) if self.version == FULL_VERSION else self._changed_offsets()
        refs = []
        for broker_id in range(BROKERS):
            own = [
                change(piece) for piece in new_pieces if piece and piece.partition[1] % BROKERS == broker_id
            ]
            parts = encode_batches(name, list(filter(None, own)), *(({},) if broker_id else stored_offsets))
            await self.store.put(name.batches_key(OLD, broker_id, 0), parts)
            refs.append(BatchesRef(broker_id, 0, sum(map(len, parts))))
        head = TailHead(
            name, previous, self.now_ms, tuple(refs), version=self.version, is_whole=not self.splits
        )
        tail = StoredTail(
            head, dict(self.topics), dict(self.uncovered), ends, dict(self.lagging), frozenset(self.splits)
        )
        await self.store.put(name.tail_key(OLD), (encode_tail(tail),))
        self._previous = name
        return tail
