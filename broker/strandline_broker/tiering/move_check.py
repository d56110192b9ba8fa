"""Gives objects their last check before a reassignment drops the last local copy of their records.

A new replica starts where the bucket ends, so it lacks the older records of the replica that it replaces:

    dropped replica      |──────────────────────────────────────────|
    remaining replica                       |───────────────────────|
    added replica                                          |────────|
                         |── needs a check ─|

The controller drops the old replicas once the added ones are in the ISR. The leader therefore keeps an added replica out
of the ISR until `BucketScrub` has checked those objects. If one is damaged, a guarded range then delays the move until the
repair (docs/design/tiering.md#damage-and-repair).

Most moves leave a replica that has the old records, and need no check. Followers report where their logs start during a
move, so that the leader can tell.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.model import PartitionState

logger = logging.getLogger(__name__)

REPORT_WAIT_S: Final = 2.0
"""How long the check waits for the remaining followers' local starts. Earlier versions do not report them in a move."""
LIST_AFTER_S: Final = 10.0
"""After this long, the check may not finish in time, so a listing looks at least for missing objects."""
MAX_WAIT_S: Final = 30.0
"""The longest wait of an added replica, so that neither a large log nor an unavailable bucket stalls a drain."""


class MoveCheck:
    """The added replicas that wait for the last check during one leadership. `list_objects` starts a listing."""

    def __init__(self, partition: Partition, clock: Clock, list_objects: Callable[[], None]) -> None:
        assert partition.tier is not None, "only tiered partitions are archived"
        self._partition = partition
        self._tier = partition.tier
        self._clock = clock
        self._list_objects = list_objects
        # The monotonic time at which each waiting replica could first have joined the ISR, by broker id.
        self._waiting_since: dict[int, float] = {}
        # The added replicas whose wait has reached its limit.
        self._timed_out: set[int] = set()

    def admit(self, state: PartitionState, added_id: int) -> bool:
        """Return whether an added replica that has caught up may join the ISR. If it may not, request the check."""
        unchecked = self._unchecked_last_copies(state, added_id)
        if not unchecked or added_id in self._timed_out:
            return True
        now = self._clock.monotonic()
        waited_s = now - self._waiting_since.setdefault(added_id, now)
        if waited_s >= MAX_WAIT_S:
            self._timed_out.add(added_id)
            logger.warning(
                "%r: the reassignment continues, although the objects of records %d to %d were not checked within "
                "%d s; check them with `strandline tier verify --deep`",
                self._partition, unchecked[0], unchecked[-1], MAX_WAIT_S,
            )  # fmt: skip
            return True
        if waited_s >= REPORT_WAIT_S or self._has_all_reports(state):
            self._tier.request_check(min(unchecked.stop, self._tier.tiered_through) - 1)
        if waited_s >= LIST_AFTER_S:
            self._list_objects()
        return False

    def poll(self) -> None:
        """Wake the ISR keeper for a replica whose wait has ended, and forget the moves that are over."""
        leadership = self._partition.leadership
        if leadership is None or not (self._waiting_since or self._timed_out or self._tier.follower_starts):
            return
        state = leadership.state
        if not state.removing:
            self._tier.forget_unneeded_starts()
        self._timed_out.intersection_update(state.adding)
        for added_id in list(self._waiting_since):
            if added_id not in state.adding or self.admit(state, added_id):
                del self._waiting_since[added_id]
                self._partition.request_store_update()

    def _local_starts(self, state: PartitionState) -> dict[int, int]:
        return {**self._tier.follower_starts, state.leader: self._partition.log.start_offset}

    def _has_all_reports(self, state: PartitionState) -> bool:
        return set(state.isr_ids).difference(state.removing).issubset(self._local_starts(state))

    def _unchecked_last_copies(self, state: PartitionState, added_id: int) -> range:
        """Return the offsets that have had no last check, and that only the dropped in-sync replicas may have.

        Without its report, a dropped replica may have any record, and a remaining one may lack all uploaded records.
        """
        tier, starts = self._tier, self._local_starts(state)
        dropped = set(state.isr_ids).intersection(state.removing)
        if not dropped:
            return range(0)
        remaining = {added_id, *state.isr_ids} - dropped
        dropped_from = min(starts.get(broker_id, 0) for broker_id in dropped)
        remaining_from = min(starts.get(broker_id, tier.tiered_through) for broker_id in remaining)
        return range(max(dropped_from, tier.guard.checked_through, tier.log_start), remaining_from)
