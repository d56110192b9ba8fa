"""Stores one broker's *part* of a restore point, which has the cuts of its partitions and the offsets of its groups."""

from typing import TYPE_CHECKING, Any

from strandline_broker.backup.cuts.messages import PointPartStored, Request
from strandline_broker.backup.offset_snapshots import Capture
from strandline_broker.backup.points.partitions import PointPartitions
from strandline_tiered.formats.keys import OffsetsName
from strandline_tiered.formats.restore_point import PartitionId, encode_part
from strandline_tiered.stores.object_store import put_verified

if TYPE_CHECKING:
    from collections.abc import Mapping

    from strandline_broker.coordinator.slot import Slot
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.bucket import Tiering


class PointPart:
    """See `participant.Part`."""

    def __init__(
        self, broker_id: int, tiering: Tiering, clock: Clock, prepare: Request, *, is_retry: bool
    ) -> None:
        """`is_retry` means that the previous attempt may have failed."""
        self._broker_id = broker_id
        self._tiering = tiering
        self._clock = clock
        self._prepare = prepare._replace(assigned={})
        self._is_retry = is_retry
        self._offsets: dict[PartitionId, tuple[OffsetsName, Capture]] = {}
        self.partitions = PointPartitions(tiering, clock, self._prepare)

    def capture_offsets(self, slots: Mapping[PartitionId, Slot[Any]]) -> None:
        """See `participant.Part`."""
        for key, slot in slots.items():
            self._offsets[key] = OffsetsName(slot.epoch, self._prepare.name.sequence), Capture(slot, "point")

    def blocks_deletion(self) -> bool:
        """See `participant.Part`."""
        return self.partitions.blocks_deletion()

    async def store(self) -> PointPartStored:
        """Upload the partitions, and store the part."""
        prepare, partitions = self._prepare, self.partitions
        snapshots = {}
        for key, (name, capture) in self._offsets.items():
            encoded = await capture.encode(name, self._clock.now_ms())
            snapshots[key] = encoded.parts
        await partitions.upload(
            prepare.interval_ms / 1000, is_paced=prepare.is_paced, is_retry=self._is_retry
        )
        key_in_bucket = prepare.name.part_key(self._tiering.cluster_id, self._broker_id)
        part = encode_part(prepare.name, prepare.stored, partitions.covered, snapshots)
        await put_verified(self._tiering.store, key_in_bucket, part)
        return PointPartStored(
            partitions.uncovered,
            ends=partitions.ends if prepare.wants_ends else {},
            pieces=tuple(partitions.pieces),
            replaced=frozenset(partitions.replaced),
        )
