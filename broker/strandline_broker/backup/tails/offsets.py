"""Captures one broker's committed offsets for a tail (docs/design/backup.md#taking-a-tail).

A tail has the groups that have changed since the stored point's cut, so a restore need not read the offsets of every tail.
A coordinator that did not take part in that point stores all of its groups. If a snapshot is the same as in the previous
tail, the tail only names the object that has it.
"""

import asyncio
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline_broker.backup.offset_snapshots import Capture
from strandline_tiered.formats.keys import OffsetsName, PointName

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from strandline_broker.coordinator.slot import Slot
    from strandline_tiered.formats.restore_point import PartitionId
    from strandline_tiered.tails.batches import EarlierObject


class _Version(NamedTuple):
    """Identifies the offsets of one coordinator at one instant."""

    slot: Slot[Any]
    leader_epoch: int
    changes: int

    @classmethod
    def of(cls, slot: Slot[Any]) -> _Version:
        return cls(slot, slot.epoch, slot.machine.offset_changes)

    def groups_changed_since(self, earlier: _Version | None) -> frozenset[str] | None:
        """Return the groups that have changed up to now, or None if that is unknown."""
        if earlier is None or earlier.slot is not self.slot or earlier.leader_epoch != self.leader_epoch:
            return None
        group_ids = self.slot.machine.groups_changed_since(earlier.changes)
        return None if group_ids is None else frozenset(group_ids)


@dataclass(slots=True)
class Snapshot:
    """What a tail stores for one partition of an internal topic."""

    version: _Version
    point: PointName
    group_ids: frozenset[str] | None
    """The groups that have changed since `point`, or None if the snapshot has all groups."""
    capture: Capture
    parts: Sequence[bytes] = ()
    """The encoded capture."""
    stored_in: EarlierObject | None = None
    """The object that has `parts`, if every chain through the present tail has that object too."""


class TailOffsets:
    """Remembers the offsets' versions at the points, and the last tail's snapshots, which the next one may reuse."""

    def __init__(self) -> None:
        self._at_points: dict[PointName, Mapping[PartitionId, _Version]] = {}
        self._encoded: dict[PartitionId, Snapshot] = {}
        self._last_tail: PointName | None = None
        self._used_bytes = 0

    def note_point(self, name: PointName, stored: PointName, slots: Mapping[PartitionId, Slot[Any]]) -> None:
        """Note that the attempt of a point has captured these slots. `stored` is the previous point."""
        versions = {key: _Version.of(slot) for key, slot in slots.items()}
        self._at_points = {stored: self._at_points.get(stored, {}), name: versions}

    def capture(
        self, point: PointName, previous: PointName | None, slots: Mapping[PartitionId, Slot[Any]]
    ) -> dict[PartitionId, Snapshot]:
        """Capture the slots whose offsets may differ from those in `point`. `previous` is as in `Request`."""
        at_point, snapshots = self._at_points.get(point, {}), {}
        former, self._encoded = self._encoded, {}
        for key, slot in slots.items():
            version = _Version.of(slot)
            if version == at_point.get(key):
                continue
            if key in former and self._is_current(former[key], version, point):
                snapshots[key] = self._encoded[key] = former[key]
                if not self._may_refer_to(former[key].stored_in, previous):
                    former[key].stored_in = None
            else:
                group_ids = version.groups_changed_since(at_point.get(key))
                # A point may still be encoding its own capture, which a second one of the same reader would invalidate.
                snapshots[key] = Snapshot(version, point, group_ids, Capture(slot, "tail", group_ids))
        return snapshots

    def _may_refer_to(self, holder: EarlierObject | None, previous: PointName | None) -> bool:
        """Return whether an object is in the chain, and above every point that may become the chain's."""
        is_in_chain = previous is not None and previous == self._last_tail
        return holder is not None and is_in_chain and all(holder.tail > point for point in self._at_points)

    @staticmethod
    def _is_current(snapshot: Snapshot, version: _Version, point: PointName) -> bool:
        return snapshot.version == version and snapshot.point == point

    async def encode(self, snapshots: Mapping[PartitionId, Snapshot], tail: PointName, now_ms: int) -> None:
        """Set the `parts` of a result of `capture`."""
        for key, snapshot in snapshots.items():
            if not snapshot.parts:
                name = OffsetsName(snapshot.version.leader_epoch, tail.sequence)
                snapshot.parts = (await snapshot.capture.encode(name, now_ms)).parts
                self._encoded[key] = snapshot
                await asyncio.sleep(0)  # Each capture has its own time limit, and there can be many.
            if snapshot.stored_in is None:
                self._used_bytes += sum(map(len, snapshot.parts))

    def note_object(self, snapshots: Iterable[Snapshot], holder: EarlierObject) -> None:
        """Note the object that is about to store these snapshots. It counts only if its tail gets a successor."""
        self._last_tail = holder.tail
        for snapshot in snapshots:
            snapshot.stored_in = holder

    def take_used_bytes(self) -> int:
        """Return the size of the snapshots that tails have had to store since the last call."""
        used_bytes, self._used_bytes = self._used_bytes, 0
        return used_bytes
