"""Gives objects their last check before a reassignment drops the last local copy of their records.

A new replica starts where the bucket ends, so it lacks the older records of the replica that it replaces:

    dropped replica      |──────────────────────────────────────────|
    remaining replica                       |───────────────────────|
    added replica                                          |────────|
                         |── needs a check ─|

The leader delays the reassignment until `BucketScrub` has checked those objects. If one is damaged, a guarded range then
delays it until the repair (docs/design/tiering.md#damage-and-repair). The leader has two means for that:

- The controller drops the old replicas once the added ones are in the ISR, so the leader keeps an added replica out.
- If no replica is added, the controller waits until the leader's report to the operator names no wait (`describe_wait`).

Most moves leave a replica that has the old records, and need no check. Followers report where their logs start during a
move, so that the leader can tell.

The wait ends after 30 s without progress if reads fail, and otherwise after 10 minutes. An ISR below its minimum does not
wait, and the controller does not wait for a leader that it cannot poll.
"""

import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.scrub import BucketScrub
    from strandline_cluster.model import PartitionState

logger = logging.getLogger(__name__)

REPORT_WAIT_S: Final = 2.0
"""How long the check waits for the remaining followers' local starts."""
LIST_AFTER_S: Final = 10.0
"""After this long without progress, the check may be skipped, so a listing looks at least for missing objects."""
FAILING_WAIT_S: Final = 30.0
"""How long a move waits for a check whose reads fail, so that an unavailable bucket stalls no drain."""
STALLED_WAIT_S: Final = 600.0
"""How long a move waits for the check of one object, whose read may queue behind those of other partitions."""


@dataclass(slots=True)
class _Wait:
    """A move's wait for the check."""

    checked_through: int
    progress_at: float
    """The monotonic time at which the wait began, or at which `checked_through` last rose."""
    has_timed_out: bool = False


class MoveCheck:
    """The waits of a partition's reassignments during one leadership."""

    def __init__(self, partition: Partition, clock: Clock, scrub: BucketScrub) -> None:
        assert partition.tier is not None, "only tiered partitions are archived"
        self._partition = partition
        self._tier = partition.tier
        self._leading = partition.tier.require_leading()
        self._clock = clock
        self._scrub = scrub
        # The waits by the id of the added replica. The key None stands for a reassignment that adds no replica.
        self._waits: dict[int | None, _Wait] = {}

    def admit(self, state: PartitionState, added_id: int | None) -> bool:
        """Return whether a move may continue with an added replica that has caught up. Otherwise request the check."""
        unchecked = self._awaited_check(state, added_id)
        if not unchecked:
            return True
        stalled_s = self._track_progress(added_id)
        if stalled_s >= (FAILING_WAIT_S if self._scrub.is_check_blocked else STALLED_WAIT_S):
            self._waits[added_id].has_timed_out = True
            logger.warning(
                "%r: the reassignment continues, although the objects of records %d to %d cannot be checked; "
                "check them with `strandline tier verify --deep`",
                self._partition, unchecked[0], unchecked[-1],
            )  # fmt: skip
            return True
        if stalled_s >= REPORT_WAIT_S or self._has_all_reports(state):
            self._tier.request_check(unchecked[-1])
        if stalled_s >= LIST_AFTER_S:
            self._scrub.list_soon()
        return False

    def describe_wait(self, state: PartitionState) -> str | None:
        """Return what the reassignment waits for, or None if the leader does not delay it."""
        if self._drops_guarded_records(state):
            return "the repair of objects in the bucket"
        # An added replica that is still copying has no wait yet.
        keys = self._waits.keys() & state.adding if state.adding else {None}
        needs_check = any(self._awaited_check(state, key) for key in keys)
        return "the check of objects in the bucket" if needs_check else None

    def poll(self) -> None:
        """Advance the waits, and forget those of the moves that are over."""
        leadership = self._partition.leadership
        if leadership is None:
            return
        state = leadership.state
        if not state.removing:
            self._waits.clear()
            self._tier.forget_unneeded_starts()
        elif state.adding:
            self._poll_added_replicas(state)
        else:
            self._waits = {key: wait for key, wait in self._waits.items() if key is None}
            self._poll_wait(state, None)

    def _poll_added_replicas(self, state: PartitionState) -> None:
        """Wake the ISR keeper for each replica whose wait has ended."""
        self._waits = {key: wait for key, wait in self._waits.items() if key in state.adding}
        for added_id, wait in list(self._waits.items()):
            if not wait.has_timed_out and self._poll_wait(state, added_id):
                self._partition.request_store_update()

    def _poll_wait(self, state: PartitionState, added_id: int | None) -> bool:
        """Return whether a wait has ended. A wait that has timed out is kept, so that it does not begin again."""
        has_ended = self.admit(state, added_id)
        wait = self._waits.get(added_id)
        if has_ended and wait is not None and not wait.has_timed_out:
            del self._waits[added_id]
        return has_ended

    def _track_progress(self, added_id: int | None) -> float:
        """Begin or continue a wait, and return the seconds for which the check has not advanced."""
        now, checked_through = self._clock.monotonic(), self._tier.guard.checked_through
        wait = self._waits.get(added_id)
        if wait is None or checked_through > wait.checked_through:
            wait = self._waits[added_id] = _Wait(checked_through, now)
        return now - wait.progress_at

    def _local_starts(self, state: PartitionState) -> dict[int, int]:
        return {**self._leading.follower_starts, state.leader: self._partition.log.start_offset}

    def _has_all_reports(self, state: PartitionState) -> bool:
        return set(state.isr_ids).difference(state.removing).issubset(self._local_starts(state))

    def _awaited_check(self, state: PartitionState, added_id: int | None) -> range:
        """Return the offsets whose objects the move waits for."""
        wait = self._waits.get(added_id)
        if wait is not None and wait.has_timed_out:
            return range(0)
        last_copies = self._last_copies(state, () if added_id is None else (added_id,))
        unchecked_from = max(last_copies.start, self._tier.guard.checked_through)
        return range(unchecked_from, min(last_copies.stop, self._tier.tiered_through))

    def _drops_guarded_records(self, state: PartitionState) -> bool:
        last_copies = self._last_copies(state, state.adding)
        return any(
            max(start, last_copies.start) < min(end, last_copies.stop)
            for start, end in self._tier.guard.ranges
        )

    def _last_copies(self, state: PartitionState, added_ids: tuple[int, ...]) -> range:
        """Return the offsets that only the dropped in-sync replicas may have on their volumes.

        Without its report, a dropped replica may have any record, and a remaining one may lack all uploaded records.
        """
        tier, starts = self._tier, self._local_starts(state)
        dropped = set(state.isr_ids).intersection(state.removing)
        remaining = {*added_ids, *state.isr_ids} - dropped
        if not dropped or not remaining:
            return range(0)
        dropped_from = min(starts.get(broker_id, 0) for broker_id in dropped)
        remaining_from = min(starts.get(broker_id, tier.tiered_through) for broker_id in remaining)
        return range(max(dropped_from, tier.log_start), remaining_from)
