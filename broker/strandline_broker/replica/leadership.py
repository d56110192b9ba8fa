"""The leader's state for one leader epoch of one partition: the ISR, follower progress and the committed offset.

`Partition` owns a `Leadership` while it leads, and `IsrKeeper` writes the ISR changes to the cluster store. This module
does no I/O. Times are arguments, in seconds of one monotonic clock. The rules follow
docs/design/cluster.md#isr-and-high-watermark.

The ISR is kept in the cluster store. An ISR member is a pair of a broker id and a log generation. A broker that returns
with an empty volume has a new generation, so it is no longer the member that it was.

**Follower progress.** The leader tracks a follower from its first fetch in this epoch at which their logs agree. Progress
reported to another leader, in an earlier epoch or under another log generation is never used.

**Committing.** An ISR change that was sent to the store but is not confirmed yet is an *attempt*. The store may already
have applied it, and the controller may elect any member of the stored ISR. A record is therefore committed only when
every member of the confirmed ISR and of every attempt has it. In effect, an addition applies as soon as it is attempted,
and a removal applies only once it is confirmed. The high watermark does not advance while the confirmed ISR is smaller
than the effective `min.insync.replicas`.

For example, the ISR is {1, 2}, and leader 1 sends {1, 2, 3} to the store. The write times out, but the store may have
applied it, so broker 3 could be elected at any moment. From the attempt on, no record is committed until broker 3 has it.

**Joining the ISR.** A follower may join when all of these conditions are met:

- Its log end has reached both the high watermark and the first offset of this epoch.
- Its broker is live, is not draining, and announces the log generation with which the follower fetched.
- It has fetched within the last `JOIN_WITHIN_S`, and at least once since it was last removed from the ISR.
- If a move adds it, its last fetch was sent after this leader had learned of the move (`fetch_replica.ReplicaFeed`).
- Its broker renews its Lease, or the ISR is below its minimum size (`transitions.may_join_isr`).
- Its broker is not demoted, or the ISR needs it (`transitions.is_kept_out`).
- Its rejoin backoff has expired. If the controller takes a fetching broker for dead, the controller removes it and the
  leader adds it again. Each such cycle costs two writes to the store, and the backoff limits their rate.

**Leaving the ISR.** The leader removes a member that has not caught up for `replica.lag.time.max.ms`, and immediately
removes a member that lacks committed records. `Leadership.lagging` has the details.
"""

from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_cluster.partitions.transitions import (
    FollowerProgress,
    Live,
    high_watermark_replicas,
    is_kept_out,
    may_advance_high_watermark,
    may_join_isr,
)

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from strandline_cluster.model import PartitionState, ReplicaRef

MAX_ATTEMPTS: Final = 8
"""Maximum number of ISR changes with an unknown outcome for one partition."""
JOIN_WITHIN_S: Final = 2.0
"""A follower may join the ISR only this soon after its last fetch.

A follower that has stopped fetching may be dead, and the controller would only have to remove it again.
"""
REJOIN_FIRST_S: Final = 1.0
REJOIN_MAX_S: Final = 8.0
"""Backoff before a follower may rejoin the ISR. It doubles on each join and is reset once the follower stays in sync."""

_UNKNOWN: Final = -1


class Follower:
    """The progress that one follower has reported in this epoch. Unknown offsets are -1."""

    __slots__ = (
        "_leader_end_at_last_fetch",
        "_resends",
        "_sent_offset",
        "broker_id",
        "caught_up_at",
        "fetched_at",
        "generation",
        "is_kept_out",
        "log_end",
        "log_start",
        "must_fetch_again",
        "offered_at",
        "rejoin_after",
        "rejoin_wait_s",
    )

    def __init__(self, broker_id: int, generation: int) -> None:
        self.broker_id = broker_id
        self.generation = generation
        self.log_end = _UNKNOWN
        self.log_start = _UNKNOWN
        # Set when the follower is removed from the ISR or reassigned here, which makes its reported progress stale.
        self.must_fetch_again = False
        # Whether the last `offer_joins` has found the follower demoted and not needed. Its fetches then cause no checks.
        self.is_kept_out = False
        # The last time at which the follower is known to have had the leader's whole log (Kafka's lastCaughtUpTimeMs).
        self.caught_up_at = float("-inf")
        # The time of the last fetch, and the leader's log end at that time.
        self.fetched_at = float("-inf")
        self._leader_end_at_last_fetch = 0
        # The offset of the last records that the follower was sent, and how often it was sent them again.
        self._sent_offset, self._resends = _UNKNOWN, 0
        # When the follower was last proposed for the ISR, and the earliest time at which it may rejoin.
        self.offered_at = float("-inf")
        self.rejoin_after = float("-inf")
        self.rejoin_wait_s = REJOIN_FIRST_S  # the length of the next backoff

    def fetched(self, log_end: int, log_start: int, leader_end: int, now: float) -> None:
        """Record a fetch at `log_end`. The follower has all earlier records, synced if the flush mode requires it."""
        if log_end >= leader_end:
            self.caught_up_at = now
        elif log_end >= self._leader_end_at_last_fetch:
            # A follower of a busy leader never reaches the log end, but it now has all that existed at its last fetch.
            self.caught_up_at = max(self.caught_up_at, self.fetched_at)
        self.must_fetch_again = False
        self.fetched_at = now
        self._leader_end_at_last_fetch = leader_end
        self.log_end = log_end
        self.log_start = log_start

    def count_send(self, offset: int) -> bool:
        """Count a response with the records from `offset` on. Return whether the leader should check them for damage.

        If the leader's copy of a batch is damaged, the follower rejects the batch and fetches the same offset again and
        again. Repeated sends are therefore a sign of damage here, although they can have other causes. The result is True
        for the 2nd, 4th, 8th and so on resend, so that the checks become ever rarer if they find nothing.
        """
        if offset != self._sent_offset:
            self._sent_offset, self._resends = offset, 0
            return False
        self._resends += 1
        is_power_of_two = self._resends.bit_count() == 1
        return self._resends > 1 and is_power_of_two

    def may_be_offered(self, now: float) -> bool:
        """Whether the follower has fetched recently enough to join the ISR, and its rejoin backoff has expired."""
        if self.must_fetch_again or now < self.rejoin_after:
            return False
        return now - self.fetched_at <= JOIN_WITHIN_S

    def start_rejoin_backoff(self) -> None:
        """Start the rejoin backoff, because the follower has just joined the ISR."""
        self.rejoin_after = self.offered_at + self.rejoin_wait_s
        self.rejoin_wait_s = min(2 * self.rejoin_wait_s, REJOIN_MAX_S)

    def reset_backoff_if_stable(self, now: float) -> None:
        """Reset the rejoin backoff if the follower has stayed in the ISR for long enough."""
        if now > self.rejoin_after + REJOIN_MAX_S:
            self.rejoin_wait_s = REJOIN_FIRST_S


class CatchUp(NamedTuple):
    """The last progress of a follower that is still below the high watermark.

    `replica.compaction` keeps tombstones and transaction markers for such a follower for as long as it keeps advancing.
    """

    log_end: int
    advanced_at: float
    """When the follower first fetched at `log_end`."""
    timeout_s: float
    """How long after `advanced_at` the leader keeps tombstones and markers for the follower."""


class Leadership:
    """What a leader knows during one leader epoch, and the rules by which it commits records and changes the ISR.

    `state` is the *confirmed* partition state: the newest one that this broker has read from the store and saved to its
    disk.
    """

    __slots__ = (
        "_own",
        "_required_follower_ids",
        "_required_followers",
        "alone",
        "attempts",
        "awaited",
        "began_at",
        "catching_up",
        "epoch",
        "epoch_start",
        "followers",
        "initial_end",
        "is_below_min_isr",
        "min_isr",
        "state",
    )

    def __init__(
        self, own: ReplicaRef, state: PartitionState, min_isr: int, epoch_start: int, now: float
    ) -> None:
        """`min_isr` is the effective minimum (`transitions.effective_min_isr`). `epoch_start` is the current log end."""
        self._own = own
        self.epoch = state.leader_epoch
        self.epoch_start = epoch_start
        """The first offset of this epoch. A follower must reach it before it may join the ISR."""
        self.initial_end = epoch_start
        """The log end with which this leader began to serve, or -1 once all in-sync replicas have reached it.

        A leader of a `recovering` partition may have taken records from the bucket that no follower has yet. The flag must
        stay set until the followers have them. See `may_end_recovering`.
        """
        self.began_at = now
        self.state = state
        self.min_isr = min_isr
        self.attempts: list[PartitionState] = []
        """The ISR changes that the store may have applied, but that are not confirmed."""
        self.awaited: ReplicaRef | None = None
        """A follower outside the ISR for which the high watermark waits (`server.slowness.roles`)."""
        self.followers: dict[int, Follower] = {}
        """The followers that have fetched in this epoch, by broker id."""
        self.catching_up: dict[int, CatchUp] = {}
        """The followers below the high watermark, by broker id. `replica.compaction` maintains these entries."""
        # The followers that must have a record before it is committed. Recomputed when the ISR or the attempts change.
        self._required_followers: tuple[ReplicaRef, ...] = ()
        self._required_follower_ids: frozenset[int] = frozenset()
        self.alone = True
        """Whether the leader can commit records without waiting for any follower."""
        self.is_below_min_isr = False
        """Whether the confirmed ISR is smaller than `min_isr`, so that the high watermark must not advance."""
        self._update_commit_requirements()

    def begin_at(self, offset: int) -> None:
        """Move the start of the epoch to `offset`, because the log was reset before any follower fetched from it."""
        self.epoch_start = offset
        self.followers.clear()

    def confirm(self, state: PartitionState, min_isr: int) -> None:
        """Apply a newer state of the same leader epoch from the cluster store.

        A removed follower must fetch again before it may rejoin. Otherwise the leader would add a follower that died
        fully caught up as often as the controller removes it.
        """
        assert state.leader_epoch == self.epoch, "a new leader epoch needs a new Leadership"
        for ref in self.state.isr:
            if ref not in state.isr and ref.broker_id in self.followers:
                self.followers[ref.broker_id].must_fetch_again = True
        for ref in state.isr:
            if ref not in self.state.isr and ref.broker_id in self.followers:
                self.followers[ref.broker_id].start_rejoin_backoff()
        if state.partition_epoch > self.state.partition_epoch:
            # A replica that was removed and is added again may have deleted its log, so its reported progress is stale.
            for broker_id in state.adding:
                if broker_id in self.followers and broker_id not in state.isr_ids:
                    self.followers[broker_id].must_fetch_again = True
        self.state = state
        self.min_isr = min_isr
        if self.awaited in state.isr:
            self.wait_for(None)
        # A write that is conditional on an older partition epoch can no longer succeed.
        self.attempts = [
            attempt for attempt in self.attempts if attempt.partition_epoch > state.partition_epoch
        ]
        self._update_commit_requirements()

    def attempt(self, state: PartitionState) -> bool:
        """Register an ISR change before it is sent. Return False if too many are pending, so it must not be sent."""
        if state not in self.attempts:
            if len(self.attempts) >= MAX_ATTEMPTS:
                return False
            self.attempts.append(state)
            self._update_commit_requirements()
        return True

    def give_up(self, state: PartitionState) -> None:
        """Drop an attempt that the store has definitely rejected."""
        if state in self.attempts:
            self.attempts.remove(state)
            self._update_commit_requirements()

    def wait_for(self, follower: ReplicaRef | None) -> None:
        """Commit no further record without this follower, so that it reaches the high watermark. None ends the wait."""
        self.awaited = follower
        self._update_commit_requirements()

    def _update_commit_requirements(self) -> None:
        """Recompute which followers must have a record before it is committed, and whether the ISR is large enough.

        The results are stored because the high watermark needs them for every fetch, while the ISR rarely changes.
        """
        members = high_watermark_replicas(self.state.isr, [attempt.isr for attempt in self.attempts])
        if self.awaited is not None:
            members |= {self.awaited}
        self._required_followers, self._required_follower_ids = _members_except(members, self._own)
        self.alone = not self._required_followers
        self.is_below_min_isr = not may_advance_high_watermark(self.state.isr, self.min_isr)

    def committed_end(self, own_end: int) -> int:
        """Return the offset up to which the leader and all required followers have the log.

        `own_end` is the leader's log end. The result is -1 while a required follower has not fetched in this epoch with
        the log generation that the ISR lists, because nothing is known about that follower's log.
        """
        end = own_end
        followers = self.followers
        for broker_id, generation in self._required_followers:
            follower = followers.get(broker_id)
            if follower is None or follower.generation != generation:
                return _UNKNOWN
            if follower.log_end < end:
                end = follower.log_end
        return end

    def counts(self, broker_id: int) -> bool:
        """Return whether this broker must have a record before the record is committed."""
        return broker_id in self._required_follower_ids

    def fetched(
        self, broker_id: int, generation: int, log_end: int, log_start: int, leader_end: int, now: float
    ) -> Follower:
        """Record a fetch in this epoch by a follower whose log matches the leader's up to `log_end`."""
        follower = self.followers.get(broker_id)
        if follower is None or follower.generation != generation:
            follower = self.followers[broker_id] = Follower(broker_id, generation)
        follower.fetched(log_end, log_start, leader_end, now)
        return follower

    def require_another_fetch(self, broker_id: int) -> None:
        """Keep a follower that has just fetched out of the ISR until its next fetch."""
        self.followers[broker_id].must_fetch_again = True

    def offer_joins(self, live: Live, high_watermark: int, now: float) -> list[FollowerProgress]:
        """Return the followers that may join the ISR now, and record the time of that offer for their rejoin backoff.

        This also resets the backoff of the members that have stayed in the ISR for long enough.
        """
        offered = []
        for follower in self.followers.values():
            is_member = (follower.broker_id, follower.generation) in self.state.isr
            if is_member:
                follower.reset_backoff_if_stable(now)
                continue
            follower.is_kept_out = is_kept_out(
                self.state, follower.broker_id, live=live, min_isr=self.min_isr
            )
            if not follower.may_be_offered(now):
                continue
            progress = FollowerProgress(follower.broker_id, follower.generation, self.epoch, follower.log_end)
            if may_join_isr(
                self.state,
                progress,
                live=live,
                high_watermark=high_watermark,
                epoch_start=self.epoch_start,
                min_isr=self.min_isr,
            ):
                follower.offered_at = now
                offered.append(progress)
        return offered

    def may_change_isr(self, follower: Follower, high_watermark: int) -> bool:
        """Return whether this follower's fetch makes it worth calling `offer_joins` or `lagging`. This check is cheap."""
        is_member = (follower.broker_id, follower.generation) in self.state.isr
        if follower.log_end < high_watermark:
            return is_member  # a member that lacks committed records must leave
        # A follower outside the ISR may join once it has caught up.
        return not is_member and not follower.is_kept_out and follower.log_end >= self.epoch_start

    def lagging(self, leader_end: int, high_watermark: int, now: float, lag_max_s: float) -> list[int]:
        """Return the broker ids of the ISR members that have not caught up for longer than `lag_max_s`.

        A member is returned immediately if its log ends below the high watermark, or if it is back in the ISR without
        having fetched since its removal. The store then relies on records that the member may not have. This happens when
        a PartitionSet restored from a backup lists brokers that have deleted their logs (`replica.former_copies`).

        As in Kafka, a member whose log end equals the leader's never lags, even if it has stopped fetching. Detecting
        dead brokers is the controller's job.
        """
        return [
            ref.broker_id
            for ref in self.state.isr
            if ref != self._own and self._lags(ref, leader_end, high_watermark, now, lag_max_s)
        ]

    def _lags(
        self, ref: ReplicaRef, leader_end: int, high_watermark: int, now: float, lag_max_s: float
    ) -> bool:
        follower = self.followers.get(ref.broker_id)
        if follower is None or follower.generation != ref.generation:
            # A member that has not fetched in this epoch is treated as caught up at the start of the epoch.
            return now - self.began_at > lag_max_s
        if follower.must_fetch_again or follower.log_end < high_watermark:
            return True
        if follower.log_end == leader_end:
            return False
        return now - max(follower.caught_up_at, self.began_at) > lag_max_s

    def absent_followers(self, leader_end: int, *, behind_since: float, idle_since: float) -> list[int]:
        """Return the other replicas that have stopped fetching.

        A follower that lacks records must have fetched after `behind_since`, and any other after `idle_since`.
        """
        absent = []
        for broker_id in self.state.replicas:
            if broker_id == self._own.broker_id:
                continue
            follower = self.followers.get(broker_id)
            fetched_at = follower.fetched_at if follower is not None else self.began_at
            is_idle = follower is not None and follower.log_end >= leader_end
            if fetched_at < (idle_since if is_idle else behind_since):
                absent.append(broker_id)
        return absent

    def low_watermark(self, own_start: int, live: Collection[int]) -> int:
        """Return the lowest log start offset among the replicas, or -1 while one of them has not reported its own.

        DeleteRecords waits for this offset. `own_start` is the leader's log start, and only followers in `live` are
        included.
        """
        low = own_start
        for broker_id in self.state.replicas:
            if broker_id == self._own.broker_id or broker_id not in live:
                continue
            follower = self.followers.get(broker_id)
            if follower is None:
                return _UNKNOWN
            low = min(low, follower.log_start)
        return low

    @property
    def may_end_recovering(self) -> bool:
        """Whether the partition is marked as `recovering`, and the leader may now clear that flag.

        The flag tells a new leader to take missing records from the bucket. It must stay while any replica that could be
        elected lacks the records with which this leader began. `Partition.advance_high_watermark` sets `initial_end` to -1
        when all in-sync replicas have them. It does so only while the ISR has its minimum size, and then no replica
        outside the ISR can be elected. Replicas that join later have the records too.
        """
        return self.state.recovering and self.initial_end < 0

    def unconfirmed_growth(self) -> Iterator[PartitionState]:
        """Yield the attempts that add a member to the confirmed ISR. These must survive a restart."""
        confirmed = set(self.state.isr)
        return (attempt for attempt in self.attempts if not confirmed.issuperset(attempt.isr))


@lru_cache(maxsize=1_024)
def _members_except(
    members: frozenset[ReplicaRef], own: ReplicaRef
) -> tuple[tuple[ReplicaRef, ...], frozenset[int]]:
    """Return the members other than `own`, and their broker ids. Thousands of partitions share a few cached results."""
    others = tuple(sorted(members - {own}))
    return others, frozenset(ref.broker_id for ref in others)
