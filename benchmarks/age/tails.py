"""Adds a restore point and a chain of tails to the bucket that `restore` measures, as three brokers would store them."""

from collections.abc import Sequence

from tests.harness.tiered.bucket_support import OFFSETS, OLD, ORDERS, WRITTEN_MS, put_topic

from strandline_cluster.bucket.restore_points import lifetime_ms
from strandline_protocol.batch import Record, build_batch
from strandline_tiered.formats.keys import OffsetsName, PointName
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.formats.manifest import Manifest
from strandline_tiered.formats.offsets_snapshot import (
    CommittedOffset,
    OffsetsSnapshot,
    TopicPartition,
    encode_offsets,
)
from strandline_tiered.formats.point_cut import Cut
from strandline_tiered.formats.restore_point import PartitionId, Point, PointTopic, encode_part, encode_point
from strandline_tiered.stores.object_store import ObjectStore
from strandline_tiered.tails.batches import Piece, encode_batches
from strandline_tiered.tails.tail import BatchesRef, StoredTail, TailHead, encode_tail

TAILS_PER_MINUTE = 6
RECORD_BYTES = 1000
_BROKERS = (0, 1, 2)
_INTERVAL_MS = 60_000 // TAILS_PER_MINUTE


class Chain:
    """Stores the objects in their order. Each partition gets one record a minute, and a group commits all offsets."""

    def __init__(self, store: ObjectStore, manifests: Sequence[Manifest], record_bytes: int) -> None:
        self._record_bytes = record_bytes
        self._store = store
        self._manifests = manifests
        self._name = PointName(1, 1)
        self._now_ms = WRITTEN_MS
        self._ends = [LogEnd(manifest.end_offset, manifest.epochs[-1].epoch) for manifest in manifests]
        self._topics = {
            ORDERS.topic_id: PointTopic(ORDERS.topic, len(manifests)),
            OFFSETS.topic_id: PointTopic(OFFSETS.topic, 1),
        }

    async def put_point(self) -> None:
        """Store a point at the ends of the manifests."""
        await put_topic(self._store, OFFSETS, 1)
        for broker_id in _BROKERS:
            cuts = {
                (ORDERS.topic_id, index): Cut(self._ends[index].offset, self._manifests[index].name)
                for index in self._led_by(broker_id)
            }
            part = encode_part(self._name, PointName(0, 0), cuts, self._offsets_of(broker_id))
            await self._store.put(self._name.part_key(OLD, broker_id), part)
        expires_at_ms = self._now_ms + lifetime_ms(3_600_000)
        point = Point(
            self._name, self._now_ms, expires_at_ms, _BROKERS, self._topics, ends=self._ends_by_id()
        )
        await self._store.put(self._name.key(OLD), (encode_point(point),))

    async def put_tail(self) -> None:
        """Store the next tail."""
        previous, self._name = self._name, PointName(self._name.epoch, self._name.sequence + 1)
        self._now_ms += _INTERVAL_MS
        refs = []
        for broker_id in _BROKERS:
            indexes = self._led_by(broker_id)[self._name.sequence % TAILS_PER_MINUTE :: TAILS_PER_MINUTE]
            pieces = [self._append_record(index) for index in indexes]
            parts = encode_batches(self._name, pieces, self._offsets_of(broker_id))
            await self._store.put(self._name.batches_key(OLD, broker_id, 0), parts)
            refs.append(BatchesRef(broker_id, 0, sum(map(len, parts))))
        head = TailHead(self._name, previous, self._now_ms, tuple(refs))
        tail = StoredTail(head, self._topics, {}, self._ends_by_id())
        await self._store.put(self._name.tail_key(OLD), (encode_tail(tail),))

    def _led_by(self, broker_id: int) -> range:
        return range(broker_id, len(self._ends), len(_BROKERS))

    def _ends_by_id(self) -> dict[PartitionId, LogEnd]:
        return {(ORDERS.topic_id, index): end for index, end in enumerate(self._ends)}

    def _append_record(self, index: int) -> Piece:
        end = self._ends[index]
        self._ends[index] = end._replace(offset=end.offset + 1)
        record = Record(end.offset, self._now_ms, None, bytes(self._record_bytes), ())
        batch = build_batch([record], base_offset=end.offset, leader_epoch=end.epoch)
        return Piece((ORDERS.topic_id, index), end.offset, end.offset + 1, end.epoch, bytes(batch))

    def _offsets_of(self, broker_id: int) -> dict[PartitionId, list[bytes]]:
        """Return the snapshots of a broker. The last broker is the group's coordinator."""
        if broker_id != _BROKERS[-1]:
            return {}
        offsets = {
            TopicPartition(ORDERS.topic, index): CommittedOffset(
                end.offset, end.epoch, "", self._now_ms, topic_id=ORDERS.topic_id
            )
            for index, end in enumerate(self._ends)
        }
        snapshot = OffsetsSnapshot(
            0, OffsetsName(*self._name), self._name.sequence, {"g": offsets}, self._now_ms
        )
        return {(OFFSETS.topic_id, 0): [encode_offsets(snapshot)]}
