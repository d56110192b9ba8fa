"""Keeps a log that is valid but old from replacing a newer one (design sections 11.2 and 11.3). No I/O.

The cluster store relies on a replica's log for as long as the replica is *eligible*, which means in the ISR or the ELR. A
directory that was removed, or restored from a backup, breaks that assumption. Three checks find such a log:

1. A *lost* log ends below its recovery point. Its replica has no role until it has disqualified itself in the store.
2. An *unproven* log has not caught up with a leader since it was opened. If its replica is elected, the replica is a
   *candidate* until every ISR member has reported its log. It then leads, or yields to the member with the longest log.
3. A follower does not truncate records that it knows to be committed. `judge_truncation` decides what it does instead.

The replica manager applies the checks, and `IsrKeeper` writes the changes that `OldLogs.propose` returns.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple

from strandline_cluster.transitions import disqualify, is_eligible, shrink_isr, yield_leadership

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.problems import PartitionId
    from strandline_cluster.model import PartitionState, ReplicaRef
    from strandline_cluster.transitions import Live


class LogPosition(NamedTuple):
    """The end of a log. Of two logs, the one with the greater position is the *longer* one."""

    last_epoch: int
    end_offset: int


@dataclass(slots=True)
class Candidacy:
    """The comparison of an unproven log with the logs of the ISR, in one leader epoch."""

    epoch: int
    own_position: LogPosition
    began_at: float
    """Seconds of the monotonic clock."""
    positions: dict[ReplicaRef, LogPosition] = field(default_factory=dict)
    """The logs that ISR members have reported in their fetches."""

    def awaited(self, state: PartitionState) -> list[int]:
        """Return the followers in the ISR that have not reported their logs."""
        return [
            ref.broker_id for ref in state.isr if ref.broker_id != state.leader and ref not in self.positions
        ]

    def successor(self, state: PartitionState) -> int | None:
        """Return the ISR member with the longest reported log, or None if no log is longer than the candidate's."""
        successor_id: int | None = None
        longest = self.own_position
        for ref in state.isr:
            position = self.positions.get(ref)
            if position is not None and position > longest:
                successor_id, longest = ref.broker_id, position
        return successor_id

    def has_passed(self, state: PartitionState) -> bool:
        """Whether the candidate may lead."""
        return not self.awaited(state) and self.successor(state) is None


class Truncation(Enum):
    """What a follower does if its leader lacks records below the follower's high watermark."""

    ALLOW = auto()
    """The follower truncates, and the records are lost."""
    DISQUALIFY_LEADER = auto()
    """The follower keeps its records, and makes the leader ineligible so that another replica is elected."""
    SET_ASIDE = auto()
    """The follower moves its log to a `-diverged` directory, and copies the leader's."""


def judge_truncation(
    state: PartitionState, own: ReplicaRef, *, allows_loss: bool, leader_has_committed: bool
) -> Truncation:
    """Decide about a truncation below the follower's high watermark.

    `allows_loss` means that the topic's settings allow an election that loses records. Such an election leaves only the
    leader eligible. `leader_has_committed` means that the leader has committed other records at the same offsets.
    """
    if allows_loss and (state.recovering or not is_eligible(state, own)):
        return Truncation.ALLOW
    if is_eligible(state, own) and not leader_has_committed:
        return Truncation.DISQUALIFY_LEADER
    return Truncation.SET_ASIDE


class OldLogs:
    """The checks that are in progress on one broker. Each table has at most one entry for each open partition."""

    def __init__(self, own: ReplicaRef, on_disqualified: Callable[[], None]) -> None:
        self._on_disqualified = on_disqualified
        self._own = own
        # For each lost log, the leader epoch that began with its disqualification, or None until that write is confirmed.
        self._lost: dict[PartitionId, int | None] = {}
        self._candidacies: dict[PartitionId, Candidacy] = {}
        # The leader epochs whose leaders lack records that this follower knows to be committed.
        self._old_leaders: dict[PartitionId, int] = {}

    def forget(self, key: PartitionId) -> None:
        """End all checks of a partition."""
        self._lost.pop(key, None)
        self._candidacies.pop(key, None)
        self._old_leaders.pop(key, None)

    # -- lost logs --

    def note_lost(self, key: PartitionId) -> None:
        """Record that a log has lost records."""
        self._lost[key] = None

    def is_lost(self, key: PartitionId) -> bool:
        """Whether the replica must have no role, because other brokers may rely on its lost records."""
        return key in self._lost

    def disqualified(self) -> dict[PartitionId, int]:
        """Return the lost logs that the store no longer relies on, with the first leader epoch for which that holds."""
        return {key: epoch for key, epoch in self._lost.items() if epoch is not None}

    # -- unproven logs --

    def check_candidate(
        self, key: PartitionId, state: PartitionState, position: LogPosition, now: float
    ) -> bool:
        """Begin or continue the candidacy of an unproven log. Return whether its replica may lead."""
        candidacy = self._candidacies.get(key)
        if candidacy is None or candidacy.epoch != state.leader_epoch or candidacy.own_position != position:
            candidacy = Candidacy(state.leader_epoch, position, now)
            self._candidacies[key] = candidacy
        return candidacy.has_passed(state)

    def note_position(
        self, key: PartitionId, state: PartitionState, follower: ReplicaRef, position: LogPosition
    ) -> bool:
        """Record the log of a follower that fetches in the epoch of `state`. Return whether a candidacy can be decided."""
        candidacy = self._candidacies.get(key)
        if candidacy is None or candidacy.epoch != state.leader_epoch or follower not in state.isr:
            return False
        candidacy.positions[follower] = position
        return not candidacy.awaited(state)

    # -- old leaders --

    def note_old_leader(self, key: PartitionId, leader_epoch: int) -> None:
        """Record that the leader of this epoch lacks committed records."""
        self._old_leaders[key] = leader_epoch

    # -- changes for the store --

    def pending(self) -> list[PartitionId]:
        """Return the partitions for which `propose` may have a change."""
        return [*self._lost, *self._candidacies, *self._old_leaders]

    def propose(
        self, key: PartitionId, state: PartitionState, *, live: Live, min_isr: int, overdue_before: float
    ) -> PartitionState:
        """Return the state that a check requires, or the same state.

        A candidacy that began before `overdue_before` stops waiting, and removes the silent members from the ISR.
        """
        if key in self._lost:
            is_confirmed = self._lost[key] is not None
            return state if is_confirmed else disqualify(state, self._own.broker_id, min_isr=min_isr)
        if self._old_leaders.get(key) == state.leader_epoch and is_eligible(state, self._own):
            return disqualify(state, state.leader, min_isr=min_isr)
        candidacy = self._candidacies.get(key)
        if candidacy is None or candidacy.epoch != state.leader_epoch:
            return state
        awaited, successor = candidacy.awaited(state), candidacy.successor(state)
        if awaited and candidacy.began_at >= overdue_before:
            return state  # the candidate keeps waiting for the other logs
        if successor is not None:
            return yield_leadership(state, successor, live=live, min_isr=min_isr)
        return shrink_isr(state, out_of_sync=awaited, min_isr=min_isr)

    def note_stored(self, key: PartitionId, before: PartitionState, after: PartitionState) -> None:
        """Record a write of this broker that the store has confirmed."""
        if key not in self._lost:
            return
        is_disqualified = after.leader_epoch > before.leader_epoch and not is_eligible(after, self._own)
        if is_disqualified:
            self._lost[key] = after.leader_epoch
            self._on_disqualified()
