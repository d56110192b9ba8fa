"""Expires the dormant offsets of the groups that this broker coordinates.

Kafka deletes an offset that was not used for `offsets.retention.minutes`. A group that resumes after a longer pause then
skips records that its topic still has. Unless that setting is configured, such an offset only becomes *dormant*
(`group.offsets`). It is left out of the lag metrics, so an abandoned group causes no alert, and it expires here:

- when its partition's log start has passed it, because a consumer can then no longer resume from it;
- when dormant offsets take more than a small part of the broker's limits. The oldest then expire, so that abandoned
  groups cause no rejections and add little to the replay after a failover.
"""

import logging
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.seams.waiting import Pacer
from strandline_cluster.reports.wording import first_names
from strandline_protocol.errors import quoted

if TYPE_CHECKING:
    from strandline_broker.coordinator.losses import LossChecker
    from strandline_broker.coordinator.runtime import CoordinatorRuntime
    from strandline_broker.coordinator.slot import Slot
    from strandline_broker.group.offsets import DormantOffset
    from strandline_broker.group.shard import GroupShard
    from strandline_broker.seams.clock import Clock

logger = logging.getLogger(__name__)

_ITEMS_PER_STEP: Final = 250
"""Offsets that are examined before other tasks may run."""
_OFFSETS_PER_APPEND: Final = 250
_MAX_USED_SHARE: Final = 1 / 3
"""Dormant offsets never raise the usage of a limit above this share, which leaves room for a failed broker's groups."""


class Size(NamedTuple):
    """An amount of each thing that a group coordinator limits."""

    groups: int
    offsets: int
    characters: int
    """The length of the offsets' metadata."""


MAX_DORMANT: Final = Size(groups=5_000, offsets=50_000, characters=16 << 20)
"""The most that a broker keeps. Here, the characters include the group ids."""


class _DormantGroup(NamedTuple):
    """A group's dormant offsets."""

    slot: Slot[GroupShard]
    group_id: str
    offsets: list[DormantOffset]

    @property
    def last_used_ms(self) -> int:
        return max(offset.last_used_ms for offset in self.offsets)

    @property
    def size(self) -> Size:
        metadata_length = sum(len(offset.value.metadata) for offset in self.offsets)
        return Size(1, len(self.offsets), len(self.group_id) + metadata_length)


class OffsetRetention:
    """Call `expire` once in each `offsets.retention.check.interval.ms`. `limits` are the broker's limits on all groups."""

    def __init__(
        self, runtime: CoordinatorRuntime[GroupShard], losses: LossChecker, clock: Clock, limits: Size
    ) -> None:
        self._runtime = runtime
        self._losses = losses
        self._clock = clock
        self._limits = limits

    async def expire(self) -> None:
        """Delete the dormant offsets that are of no use, and the oldest of those that have no room."""
        dormant = await self._find_dormant()
        if not dormant:
            return
        room = self._room_for(dormant)
        partitions = {
            (offset.key.topic, offset.key.partition) for group in dormant for offset in group.offsets
        }
        log_starts = await self._losses.log_starts(partitions)
        evicted = []
        pacer = Pacer(_ITEMS_PER_STEP)
        for group in sorted(dormant, key=lambda group: group.last_used_ms, reverse=True):
            resumable: list[DormantOffset] = []
            expired: list[DormantOffset] = []
            for offset in group.offsets:
                # If the leader has not responded, the offset may still be of use.
                log_start = log_starts.get((offset.key.topic, offset.key.partition), 0)
                (resumable if offset.value.offset >= log_start else expired).append(offset)
            if resumable:
                room_left = _subtract(room, [group._replace(offsets=resumable).size])
                if min(room_left) >= 0:
                    room = room_left
                else:
                    expired = group.offsets
                    evicted.append(quoted(group.group_id))
            await self._delete(group.slot, expired, pacer)
            await pacer.advance(len(group.offsets))
        if evicted:
            logger.warning(
                "the unused offsets of %s expire to make room, although their topics still have the records; "
                "delete abandoned groups with `strandline groups delete`",
                first_names(evicted),
            )

    async def _find_dormant(self) -> list[_DormantGroup]:
        dormant = []
        pacer = Pacer(_ITEMS_PER_STEP)
        for slot in self._runtime.active_slots():
            for group_id in slot.machine.groups_with_offsets():
                # A clock that is ahead must not make an offset dormant.
                offsets = slot.machine.dormant_offsets(group_id, self._clock.earliest_ms())
                if offsets:
                    dormant.append(_DormantGroup(slot, group_id, offsets))
                await pacer.advance(sum(map(len, slot.machine.committed_offsets(group_id).values())) or 1)
        return dormant

    def _room_for(self, dormant: Sequence[_DormantGroup]) -> Size:
        """Return how much the dormant offsets may take, beside all others."""
        shards = [slot.machine for slot in self._runtime.active_slots()]
        sizes = (Size(shard.group_count, shard.offset_count, shard.offset_text) for shard in shards)
        unused = _subtract(Size(*(int(limit * _MAX_USED_SHARE) for limit in self._limits)), sizes)
        taken = map(sum, zip(*(group.size for group in dormant), strict=True))
        return Size(
            *(min(most, free + own) for most, free, own in zip(MAX_DORMANT, unused, taken, strict=True))
        )

    async def _delete(self, slot: Slot[GroupShard], offsets: Sequence[DormantOffset], pacer: Pacer) -> None:
        for first in range(0, len(offsets), _OFFSETS_PER_APPEND):
            if slot not in self._runtime.active_slots():
                return
            self._append_tombstones(slot, offsets[first : first + _OFFSETS_PER_APPEND])
            await pacer.advance(min(len(offsets), _OFFSETS_PER_APPEND))

    def _append_tombstones(self, slot: Slot[GroupShard], offsets: Sequence[DormantOffset]) -> None:
        self._runtime.run(slot, lambda shard, now_ms: shard.expire_dormant(offsets, now_ms))


def _subtract(total: Size, parts: Iterable[Size]) -> Size:
    for part in parts:
        total = Size(
            total.groups - part.groups, total.offsets - part.offsets, total.characters - part.characters
        )
    return total
