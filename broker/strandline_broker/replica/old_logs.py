"""Keeps a log that is valid but old from replacing a newer one.

A replica is *eligible* for election while it is in the ISR or the ELR (the eligible leader replicas of KIP-966). The
cluster assumes that an eligible replica has every committed record. That is false if the replica's directory was removed
or restored from a backup. If such a replica led, its followers would truncate their newer records to match it.

Three checks find such a log:

1. A lost log ends below its recovery point, the offset up to which a checkpoint says that it was synced. Its
   replica neither leads nor follows until it has *disqualified* itself. To do so, it writes a new leader epoch to the
   cluster store in which it is not eligible.
2. A log is *unproven* if it has not caught up with a leader since it was opened. If its replica is elected, the replica is
   only a *candidate*, and serves nothing until every ISR member has reported its own log in a fetch. The candidate then
   leads, unless a member has a longer log. In that case, it passes the leadership to that member.
3. A follower does not truncate records that it knows to be committed. `judge_truncation` decides what it does instead.

This module does no I/O. The replica manager applies the checks, and `IsrKeeper` writes the changes that `OldLogs.propose`
returns. See docs/design/cluster.md#an-older-copy-never-overwrites-a-newer-one.

A last ISR member that disqualifies itself stays listed, with a generation that no broker has. An ordinary failover, a
partition's first epoch and a resumed epoch have no candidate. Nor is a replica a candidate if it has followed outside the
ISR, because it had to catch up to rejoin. A replica therefore yields at most once.

If a leader lacks records below its follower's high watermark, the first matching case applies:

- The follower truncates its log if the topic allows an election with a loss, and the follower is not eligible or the
  partition is `recovering`.
- An eligible follower disqualifies the leader if that has committed nothing at those offsets.
- Otherwise the follower renames its directory to `-diverged`, reports a loss, and continues as for a lost log. No broker
  opens such a directory, which stays until an administrator removes it or its topic is purged.
"""

from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple

from strandline_cluster.partitions.transitions import (
    Live,
    disqualify,
    is_eligible,
    shrink_isr,
    yield_leadership,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.problems import PartitionId
    from strandline_cluster.model import PartitionState, ReplicaRef


class LogPosition(NamedTuple):
    """The end of a log. Logs are compared by their last leader epoch, and then by their end offset.

    The log with the greater position is called *longer*, even if it has fewer records.
    """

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

    def unreported_followers(self, state: PartitionState) -> list[int]:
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
        return not self.unreported_followers(state) and self.successor(state) is None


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
    """Decide what a follower does when matching its leader would remove records below its own high watermark.

    `allows_loss` means that the topic's settings allow an election that loses records. Such an election leaves only the
    leader eligible, and may mark the partition as `recovering`. If the state shows either sign, the loss is intended.

    Otherwise the leader's log is old, and an eligible follower has it replaced. That is too late if
    `leader_has_committed`, which means that the leader has already committed other records at the same offsets. The
    follower then keeps its records in a separate directory for an administrator, as does a follower that is not eligible.
    """
    if allows_loss and (state.recovering or not is_eligible(state, own)):
        return Truncation.ALLOW
    if is_eligible(state, own) and not leader_has_committed:
        return Truncation.DISQUALIFY_LEADER
    return Truncation.SET_ASIDE


class OldLogs:
    """The checks that are in progress on one broker, with at most one of each kind for each open partition.

    `on_disqualified` is called when the store has confirmed that a lost log is no longer eligible. The replica manager can
    then let the replica follow again.
    """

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
        """Return the lost logs whose disqualification the store has confirmed, each with the leader epoch that it began."""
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
        return not candidacy.unreported_followers(state)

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
        """Return the state that should be written to the store for this partition, or `state` itself if there is none.

        The change disqualifies this replica if its log is lost, or the leader if it lacks committed records. For a
        candidate, the change passes the leadership to a member with a longer log.

        A candidacy that began before the time `overdue_before` stops waiting for reports. If no longer log was reported,
        the change removes the members that have not reported from the ISR, so that the candidate can lead.
        """
        if key in self._lost:
            is_confirmed = self._lost[key] is not None
            return state if is_confirmed else disqualify(state, self._own.broker_id, min_isr=min_isr)
        if self._old_leaders.get(key) == state.leader_epoch and is_eligible(state, self._own):
            return disqualify(state, state.leader, min_isr=min_isr)
        candidacy = self._candidacies.get(key)
        if candidacy is None or candidacy.epoch != state.leader_epoch:
            return state
        unreported = candidacy.unreported_followers(state)
        successor = candidacy.successor(state)
        if unreported and candidacy.began_at >= overdue_before:
            return state  # the candidate keeps waiting for the other logs
        if successor is not None:
            return yield_leadership(state, successor, live=live, min_isr=min_isr)
        return shrink_isr(state, out_of_sync=unreported, min_isr=min_isr)

    def note_stored(self, key: PartitionId, before: PartitionState, after: PartitionState) -> None:
        """Record a write of this broker that the store has confirmed."""
        if key not in self._lost:
            return
        is_disqualified = after.leader_epoch > before.leader_epoch and not is_eligible(after, self._own)
        if is_disqualified:
            self._lost[key] = after.leader_epoch
            self._on_disqualified()
