"""Every legal change of a partition's state: ISR changes, elections, reassignments and configs. This module does no I/O.

Both the controller and a partition's leader change its state, and neither may lose an acknowledged record. They therefore
share these functions. Each takes a frozen state and some observations, and returns the next state. If nothing changes, it
returns the same object. Otherwise `partition_epoch`, or a PartitionSet's `topic_epoch`, is higher. The caller stores the
result with `patches`, which tests the original epochs, so that only one of two concurrent decisions succeeds.

**Terms.**

- The *ISR* is the set of in-sync replicas. Its *effective* minimum size is `min.insync.replicas`, capped at the partition's
  replication factor. Below that size, the high watermark does not advance.
- The *ELR* is the set of eligible leader replicas (KIP-966). They left the ISR while the high watermark could not advance,
  so they still have every acknowledged record and may be elected.
- The ISR and the ELR list (broker, log generation) pairs. A log is *intact* if its broker still has the listed generation,
  and otherwise *replaced*.
- A *draining* broker is shutting down or cannot write to its disk, so partitions should stop depending on it.
- A *demoted* broker is much slower than the others. It leads only if no healthy ISR member can, and stays out of each ISR
  that has enough healthy members without it (`is_kept_out`).
- A *disconnected* broker runs, but its Lease has expired. It serves its last roles, and may not learn of new ones.
- A partition is *recovering* while the bucket may have records that its leader lacks.

**Rules.** The first functions are the predicates that protect acknowledged records. Without any one of them, a short
sequence of failures loses such a record (docs/design/cluster.md). Transitions call them through a `Rules` value, so
that the model checker can disable one rule and verify that it finds that sequence. All other callers use `RULES`.

**In-sync replicas.** The controller fences dead brokers. The leader shrinks and grows the ISR, and steps down. A replica
moves between these states:

    outside ──grow_isr: caught up in this epoch──▶ in sync
    in sync ──fence, step_down or shrink_isr (it lags or drains), ISR stays at the minimum──▶ outside
    in sync ──fence, step_down or shrink_isr, ISR falls below the minimum──▶ eligible (ELR)
    eligible ──grow_isr──▶ in sync
    eligible ──the ISR is back at the minimum──▶ outside
    in sync or eligible ──its log generation changed, or disqualify: its log lacks records──▶ outside

**Elections.** Whenever Leases change, the controller calls `react`, which combines `fence` and `elect` in one change. A
partition moves between these states:

    led ──leader dead or restarted; an eligible replica is alive──▶ led, in a new epoch
    led ──no eligible replica is alive──▶ offline (leader -1), in a new epoch
    offline ──an eligible replica returns──▶ led, in a new epoch
    any ──an election that may lose records which the bucket has──▶ led, in a new epoch, recovering
    restored: recovering, with empty ISR and ELR ──a replica is alive──▶ led, in a new epoch, recovering
    led, recovering ──its leader's log agrees with the bucket (`recovered`)──▶ led
    led ──nothing more may be written to the bucket in this epoch (`renew_epoch`)──▶ led by the same, in a new epoch

**Reassignments** move a partition to other brokers as Kafka does: add the new replicas, wait until they are in sync,
transfer leadership, and drop the old replicas. All progress is stored in the partition (`replicas`, `adding`, `removing`,
`target`), so any controller can resume a reassignment. The controller decides how many partitions move at once.

    at rest ──request_reassignment: brokers to add──▶ waiting (`target`) ──begin_reassignment──▶ moving
    at rest ──request_reassignment: none to add──▶ moving
    moving (`adding`, `removing`) ──advance_reassignment: in sync, handed over, dropped──▶ at rest
    waiting or moving ──request_reassignment──▶ the same with another target
    waiting ──cancel_reassignment──▶ at rest
    moving ──cancel_reassignment──▶ moving back, or at rest
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import NamedTuple

from strandline_cluster.model import (
    NO_LEADER,
    SLICE_SIZE,
    BrokerIdentity,
    PartitionSet,
    PartitionState,
    ReplicaRef,
)
from strandline_cluster.model.partition_set import MIN_ISR

Live = Mapping[int, BrokerIdentity]
"""The brokers that are alive, by id, each with the details from its Lease."""
LOST_GENERATION = 1 << 53
"""A log generation that no broker can have, because real ones are lower.

The ISR must never be empty. If its last member loses records, `disqualify` lists that member with this generation, so that
the entry stays but no longer makes the broker eligible.
"""


class FollowerProgress(NamedTuple):
    """What a leader knows about a follower from its last fetch, and uses to decide whether it may join the ISR."""

    broker_id: int
    generation: int
    """The log generation with which the follower fetched."""
    fetched_epoch: int
    """The leader epoch of that fetch, or -1 if the follower has not fetched."""
    log_end: int
    """The follower's log end offset at that time. With `flush: Fsync`, only records that are on its disk count."""


def effective_min_isr(min_isr: int, state: PartitionState) -> int:
    """Return the minimum ISR size that applies to a partition, like Kafka's `effectiveMinIsr`.

    Replicas that are being added do not raise it. The leader and the controller must agree on this value, because the
    controller must not keep an ELR while the leader advances the high watermark.
    """
    return max(1, min(min_isr, len(state.replicas) - len(state.adding)))


def default_min_isr(replicas: int) -> int:
    """Return the `min.insync.replicas` of a topic with this many replicas, if neither the topic nor the Cluster sets it.

    Two replicas get a minimum of 1, because 2 would stop their writes in every rolling update.
    """
    return 2 if replicas >= 3 else 1


def reachable_default_min_isr(states: Collection[PartitionState], current: int) -> int:
    """Return the default `min.insync.replicas` for the partitions of a slice, whose minimum is now `current`.

    Only replicas that a partition has and keeps after its moves count. The minimum rises only if every partition meets it,
    so that the change stops no write. It falls only if no partition keeps enough replicas for it, so that a small partition
    does not weaken the others. A shrinking ISR never lowers it.

    A rise waits for partitions that have yet to grow, but not for those that a Kafka client has resized, which never do.
    """
    regular = [state for state in states if not state.overrides_factor] or states
    wanted = default_min_isr(min(map(_kept_replica_count, regular), default=0))
    if wanted > current:
        is_met = all(len(state.isr) >= effective_min_isr(wanted, state) for state in states)
        return wanted if is_met else current
    return min(current, default_min_isr(max(map(_kept_replica_count, states), default=0)))


def _kept_replica_count(state: PartitionState) -> int:
    """Return the number of replicas that a partition has now, or after its moves if that is lower."""
    return min(len(state.replicas) - len(state.adding), len(target_of(state)))


def generation_matches(ref: ReplicaRef, live: Live) -> bool:
    """Whether the broker is alive and has the log generation in `ref`.

    A log of another generation may have lost acknowledged records. Electing that replica would lose them everywhere, and
    treating it as in sync would let the high watermark rely on records that it no longer has.
    """
    broker = live.get(ref.broker_id)
    return broker is not None and broker.generation == ref.generation


def needs_new_epoch(state: PartitionState, leader: int, incarnation: str) -> bool:
    """Whether the current epoch was given to another broker, or to another incarnation of the same broker.

    A leader that crashed may have lost unsynced records that followers already fetched. In a new epoch the followers
    compare logs and truncate. In the same epoch they would not notice the divergence.
    """
    return leader != state.leader or incarnation != state.leader_incarnation


def may_shrink_to(members: Collection[ReplicaRef]) -> bool:
    """Whether the ISR may shrink to `members`. It must never become empty.

    The last member is the only replica known to have every acknowledged record, so a later election must know which one it
    is.
    """
    return len(members) > 0


def keeps_former_members(isr_size: int, min_isr: int) -> bool:
    """Whether members that leave the ISR stay eligible (KIP-966), which they do while it is below the effective minimum.

    Only then is the high watermark frozen, so that former members still have every acknowledged record. Once the ISR
    reaches the minimum again, the high watermark advances without them and they must leave the ELR.
    """
    return isr_size < min_isr


def may_lead_after_data_loss(state: PartitionState, min_isr: int, *, flush_replicated: bool) -> bool:
    """Whether a sole ISR member may lead although its log may have lost records.

    With a minimum ISR of one and acknowledgement from memory, the user has accepted that one crash can lose records.
    Waiting for records that no broker has would only add an outage. The election reports the possible loss.
    """
    return flush_replicated and min_isr == 1 and len(state.isr) == 1


def fetched_in_epoch(follower: FollowerProgress, leader_epoch: int) -> bool:
    """Whether the follower fetched from this leader in this epoch.

    Only such a fetch has compared the two logs. Progress under another leader may include records that must be truncated.
    """
    return follower.fetched_epoch == leader_epoch


def generation_is_current(follower: FollowerProgress, live: Live) -> bool:
    """Whether the follower fetched with the generation in its Lease.

    Without this check, a delayed fetch from before a crash would vouch for a log that has since lost records.
    """
    return generation_matches(ReplicaRef(follower.broker_id, follower.generation), live)


def has_caught_up(follower: FollowerProgress, high_watermark: int, epoch_start: int) -> bool:
    """Whether the follower has every record that may have been acknowledged.

    It must reach both the high watermark and the start of the leader's epoch. A new leader does not know its predecessor's
    high watermark, only that it was not past the start of the new epoch.
    """
    return follower.log_end >= max(high_watermark, epoch_start)


def high_watermark_replicas(
    confirmed: Iterable[ReplicaRef], attempted: Iterable[Iterable[ReplicaRef]]
) -> frozenset[ReplicaRef]:
    """Return the replicas that must have a record before the high watermark passes it.

    `confirmed` is the ISR that the leader knows to be stored. `attempted` holds the ISRs that it has tried to write without
    learning the outcome. Any of them may be the stored one, from which the controller elects the next leader. The high
    watermark must therefore wait for the members of all of them.
    """
    return frozenset(confirmed).union(*attempted)


def may_advance_high_watermark(confirmed: Collection[ReplicaRef], min_isr: int) -> bool:
    """Whether the high watermark may advance, which requires the *confirmed* ISR to have the effective minimum size.

    This is the counterpart of `keeps_former_members`. An attempted ISR is ignored, because it may never be stored.
    """
    return len(confirmed) >= min_isr


@dataclass(frozen=True, slots=True)
class Rules:
    """The safety predicates that the transitions call. Only tests replace them, to show that each one is necessary."""

    generation_matches: Callable[[ReplicaRef, Live], bool] = generation_matches
    needs_new_epoch: Callable[[PartitionState, int, str], bool] = needs_new_epoch
    may_shrink_to: Callable[[Collection[ReplicaRef]], bool] = may_shrink_to
    keeps_former_members: Callable[[int, int], bool] = keeps_former_members
    fetched_in_epoch: Callable[[FollowerProgress, int], bool] = fetched_in_epoch
    generation_is_current: Callable[[FollowerProgress, Live], bool] = generation_is_current
    has_caught_up: Callable[[FollowerProgress, int, int], bool] = has_caught_up


RULES = Rules()


def with_isr(
    state: PartitionState,
    members: Iterable[ReplicaRef],
    *,
    min_isr: int,
    lost: Collection[ReplicaRef] = (),
    rules: Rules = RULES,
) -> PartitionState:
    """Return `state` with a new ISR and the ELR that follows from it (KIP-966).

    `min_isr` is the topic's setting. The replicas in `lost` have lost records and are excluded from the ELR. Both lists are
    kept in replica order, so that equal sets give equal states.
    """
    new_members = {ref.broker_id: ref for ref in members}
    isr = tuple(new_members[broker_id] for broker_id in state.replicas if broker_id in new_members)
    elr: tuple[ReplicaRef, ...] = ()
    if rules.keeps_former_members(len(isr), effective_min_isr(min_isr, state)):
        former_members = {ref.broker_id: ref for ref in (*state.elr, *state.isr) if ref not in lost}
        elr = tuple(
            former_members[broker_id]
            for broker_id in state.replicas
            if broker_id in former_members and broker_id not in new_members
        )
    if isr == state.isr and elr == state.elr:
        return state
    return replace(state, isr=isr, elr=elr, partition_epoch=state.partition_epoch + 1)


def replaced_logs(state: PartitionState, live: Live, rules: Rules = RULES) -> list[ReplicaRef]:
    """Return the ISR and ELR members whose brokers are alive with another log generation."""
    return [
        ref
        for ref in (*state.isr, *state.elr)
        if ref.broker_id in live and not rules.generation_matches(ref, live)
    ]


def depose(state: PartitionState) -> PartitionState:
    """Return the partition without a leader, in a new leader epoch. The ISR and the ELR do not change."""
    return replace(
        state,
        leader=NO_LEADER,
        leader_incarnation="",
        leader_epoch=state.leader_epoch + 1,
        partition_epoch=state.partition_epoch + 1,
    )


def step_down(state: PartitionState, *, live: Live, min_isr: int, rules: Rules = RULES) -> PartitionState:
    """Return the partition without a leader, in a new epoch. A leader does this when its log is unusable.

    If another ISR member is alive, the leader also leaves the ISR, so that it is not re-elected immediately. That is safe,
    because the remaining members have every acknowledged record. Otherwise it stays in the ISR, because its log may be the
    only one that returns.
    """
    others = [ref for ref in state.isr if ref.broker_id != state.leader]
    if not any(rules.generation_matches(ref, live) for ref in others):
        return depose(state)
    without_leader = with_isr(state, others, min_isr=min_isr, rules=rules)
    # Both steps have raised the partition epoch, but they are stored as one change, so it must rise only once.
    return replace(depose(without_leader), partition_epoch=state.partition_epoch + 1)


def fence(state: PartitionState, *, live: Live, min_isr: int, rules: Rules = RULES) -> PartitionState:
    """Remove dead brokers from the ISR, and replicas with a new log generation from both the ISR and the ELR.

    Dead members are removed only while an intact member is alive. Otherwise they all stay, because the first to return with
    an intact log has every acknowledged record. A member whose log was replaced is always removed, unless it is the last
    one.

    The `leader` field is unchanged even if the leader was removed. Such a state must not be stored, so `react` holds an
    election in the same change.
    """
    intact = [ref for ref in state.isr if rules.generation_matches(ref, live)]
    dead = [ref for ref in state.isr if ref.broker_id not in live]
    members = intact or dead
    if not rules.may_shrink_to(members):
        # The last member stays although its log was replaced. `generation_matches` keeps it from leading.
        members = [_last_member(state)] if state.isr else []
    lost = replaced_logs(state, live, rules)
    return with_isr(state, members, min_isr=min_isr, lost=lost, rules=rules)


def _last_member(state: PartitionState) -> ReplicaRef:
    """Return the leader's entry in the ISR, or the first entry if the leader has none."""
    for ref in state.isr:
        if ref.broker_id == state.leader:
            return ref
    return state.isr[0]


def shrink_isr(
    state: PartitionState, *, out_of_sync: Collection[int], min_isr: int, rules: Rules = RULES
) -> PartitionState:
    """Remove the followers in `out_of_sync` from the ISR. The leader makes this decision and never removes itself.

    The high watermark still waits for these followers until the change is confirmed (`high_watermark_replicas`).
    """
    members = [ref for ref in state.isr if ref.broker_id == state.leader or ref.broker_id not in out_of_sync]
    if not rules.may_shrink_to(members):
        return state
    return with_isr(state, members, min_isr=min_isr, rules=rules)


def demotion_floor(min_isr: int, state: PartitionState) -> int:
    """Return how many healthy members an ISR needs to spare a demoted broker. A demotion keeps the second copy."""
    return max(2, effective_min_isr(min_isr, state))


def is_kept_out(state: PartitionState, broker_id: int, *, live: Live, min_isr: int) -> bool:
    """Whether a broker is demoted, and neither the ISR nor the last step of a reassignment needs it."""
    if broker_id not in live or not live[broker_id].demoted:
        return False
    healthy = _healthy_members(state, live)
    have_others_copied = set(state.adding) <= {broker_id, *state.isr_ids}
    if have_others_copied and broker_id not in state.removing:
        if broker_id in state.adding:
            return False
        healthy -= set(state.removing)
    return len(healthy) >= demotion_floor(min_isr, state)


def _healthy_members(state: PartitionState, live: Live) -> set[int]:
    return {
        broker.broker_id for broker in _candidates(state, state.isr, live, RULES) if not broker.election_rank
    }


def awaits_demoted(state: PartitionState, *, live: Live, min_isr: int) -> bool:
    """Whether a demoted replica is outside an ISR that needs it. Members that shut down stay until it has rejoined."""
    for broker_id in state.replicas:
        broker = live.get(broker_id)
        if broker is not None and broker.demoted and not broker.draining and broker_id not in state.isr_ids:
            return len(_healthy_members(state, live)) < demotion_floor(min_isr, state)
    return False


def removable_followers(state: PartitionState, *, live: Live, min_isr: int) -> tuple[int, ...]:
    """Return the draining and demoted followers that can leave the ISR without taking it below the minimum.

    The leader removes them while they still replicate (`shrink_isr`), so that no write waits for them when they stop. A
    draining leader removes none, because one of them will succeed it, and because a cluster that stops entirely should keep
    its ISRs.
    """
    leader = live.get(state.leader)
    if leader is None or leader.draining:
        return ()
    leaving = [
        broker_id
        for broker_id, _ in state.isr
        if broker_id != state.leader
        and broker_id in live
        and (live[broker_id].draining or is_kept_out(state, broker_id, live=live, min_isr=min_isr))
    ]
    if not leaving:
        return ()
    # A follower that cannot write stores no copy and blocks every write, so it leaves first and awaits no replacement.
    leaving.sort(key=lambda broker_id: live[broker_id].writable)
    if awaits_demoted(state, live=live, min_isr=min_isr):
        leaving = [broker_id for broker_id in leaving if not live[broker_id].writable]
    members_above_minimum = max(0, len(state.isr) - effective_min_isr(min_isr, state))
    return tuple(leaving[:members_above_minimum])


def is_available_without(state: PartitionState, broker_id: int, *, live: Live, min_isr: int) -> bool:
    """Whether a partition has a live leader and the minimum ISR without this broker."""
    remaining_isr_size = sum(ref.broker_id != broker_id for ref in state.isr)
    return (
        state.leader != broker_id
        and state.leader in live
        and remaining_isr_size >= effective_min_isr(min_isr, state)
    )


def may_join_isr(
    state: PartitionState,
    follower: FollowerProgress,
    *,
    live: Live,
    high_watermark: int,
    epoch_start: int,
    min_isr: int = 1,
    disconnected: Collection[int] = (),
    rules: Rules = RULES,
) -> bool:
    """Whether the leader may add the follower to the ISR.

    `epoch_start` is the first offset of the leader's epoch. A draining broker is about to stop and may not rejoin. A
    `disconnected` broker may join only an ISR that is below its minimum, because the controller would remove it from any
    other (`keep_disconnected`).
    """
    if follower.broker_id in disconnected and len(state.isr) >= effective_min_isr(min_isr, state):
        return False
    broker = live.get(follower.broker_id)
    return (
        follower.broker_id in state.replicas
        and broker is not None
        and (not broker.draining or _is_needed_by_full_leader(state, broker, live, min_isr))
        and not is_kept_out(state, follower.broker_id, live=live, min_isr=min_isr)
        and rules.fetched_in_epoch(follower, state.leader_epoch)
        and rules.generation_is_current(follower, live)
        and rules.has_caught_up(follower, high_watermark, epoch_start)
    )


def _is_needed_by_full_leader(
    state: PartitionState, follower: BrokerIdentity, live: Live, min_isr: int
) -> bool:
    """Whether a follower that cannot write must complete the ISR of a leader that cannot write either.

    Below the minimum the high watermark does not advance, and retention frees nothing above the high watermark.
    """
    leader = live.get(state.leader)
    are_both_full = leader is not None and not leader.writable and not follower.writable
    return are_both_full and len(state.isr) < effective_min_isr(min_isr, state)


def grow_isr(
    state: PartitionState,
    follower: FollowerProgress,
    *,
    live: Live,
    high_watermark: int,
    epoch_start: int,
    min_isr: int,
    disconnected: Collection[int] = (),
    rules: Rules = RULES,
) -> PartitionState:
    """Add a follower to the ISR if `may_join_isr` allows it. The leader makes this decision."""
    if not may_join_isr(
        state,
        follower,
        live=live,
        high_watermark=high_watermark,
        epoch_start=epoch_start,
        min_isr=min_isr,
        disconnected=disconnected,
        rules=rules,
    ):
        return state
    joined = ReplicaRef(follower.broker_id, follower.generation)
    members = [ref for ref in state.isr if ref.broker_id != joined.broker_id]
    return with_isr(state, [*members, joined], min_isr=min_isr, rules=rules)


def supersede_writes(state: PartitionState) -> PartitionState:
    """Raise only the partition epoch, so that the store rejects every delayed write that was based on `state`.

    A leader uses this when it has attempted an ISR change with an unknown outcome and no longer wants that change. Once
    this state is stored, the attempt cannot succeed, and the high watermark need not wait for the attempted ISR.
    """
    return replace(state, partition_epoch=state.partition_epoch + 1)


class ElectionResult(StrEnum):
    """The outcome of an election. The first two are routine, and the others deserve a Kubernetes Event."""

    UNCHANGED = "Unchanged"
    IN_SYNC = "InSync"  # an ISR member leads
    ELIGIBLE = "Eligible"  # an ELR member leads
    POSSIBLE_LOSS = "PossibleLoss"  # the sole ISR member leads, although its log may have lost records
    UNCLEAN = "Unclean"  # a replica leads that may lack acknowledged records
    RESTORED = "Restored"  # a partition that is restored from the bucket has a leader
    OFFLINE = "Offline"  # the leader was deposed, and no replica may succeed it


@dataclass(frozen=True, slots=True)
class Election:
    """The state after an election, and the election's outcome."""

    state: PartitionState
    outcome: ElectionResult


def has_valid_leader(state: PartitionState, live: Live, rules: Rules = RULES) -> bool:
    """Whether the leader is alive with the incarnation and the log generation for which it was elected."""
    broker = live.get(state.leader)
    return (
        broker is not None
        and not rules.needs_new_epoch(state, state.leader, broker.incarnation)
        and any(ref.broker_id == state.leader and rules.generation_matches(ref, live) for ref in state.isr)
    )


def elect(
    state: PartitionState,
    *,
    live: Live,
    min_isr: int,
    unclean_allowed: bool = False,
    flush_replicated: bool = False,
    prefer_first: bool = False,
    replaced: Collection[int] = (),
    tierable: bool = False,
    rules: Rules = RULES,
) -> Election:
    """Elect a leader from `live` if the partition needs one.

    Candidates are tried in this order, and in replica order within each group:

    1. ISR members with an intact log.
    2. ELR members with an intact log.
    3. A sole ISR member that may have lost records, if the user has accepted that risk (`may_lead_after_data_loss`).
    4. Any replica, if unclean elections are allowed or the partition is being restored from the bucket.

    Without a candidate, the partition goes offline. A draining or demoted leader hands over to an ISR member with a lower
    `election_rank`, and keeps leading if there is none. The exception is `_is_stranded`.

    The options are:

    - `unclean_allowed`: the topic sets `unclean.leader.election.enable`.
    - `flush_replicated`: the cluster acknowledges records that are only in memory (`flush: Replicated`).
    - `prefer_first`: move leadership to the first replica if it is in sync, as in Kafka's preferred election.
    - `replaced`: brokers whose logs were replaced, but which `state` no longer lists because `fence` has just removed them.
      An unclean election prefers other brokers.
    - `tierable`: the bucket may have records of the topic, so an election in group 3 or 4 marks the partition as
      recovering.
    """
    election = _elect_in_sync(state, live, rules, prefer_first=prefer_first)
    if election is not None and not _is_stranded(election.state, live, rules):
        return election
    eligible = _candidates(state, state.elr, live, rules)
    if eligible:
        leader = _best(eligible)
        # The last ISR members stay eligible, because the high watermark has not advanced without them.
        lost = replaced_logs(state, live, rules)
        only_leader_in_sync = with_isr(state, [_ref(leader)], min_isr=min_isr, lost=lost, rules=rules)
        return Election(_led_by(only_leader_in_sync, leader, rules, base=state), ElectionResult.ELIGIBLE)
    if may_lead_after_data_loss(state, effective_min_isr(min_isr, state), flush_replicated=flush_replicated):
        sole = live.get(state.isr[0].broker_id)
        if sole is not None:
            return Election(
                _with_sole_leader(state, sole, rules, tierable=tierable), ElectionResult.POSSIBLE_LOSS
            )
    # A restore from the bucket creates a partition without an ISR. Its records are in the bucket, so any replica may lead.
    is_restored = state.recovering and not (state.isr or state.elr)
    if unclean_allowed or is_restored:
        candidates = _unclean_candidates(state, live, replaced, rules)
        if candidates:
            outcome = ElectionResult.RESTORED if is_restored else ElectionResult.UNCLEAN
            return Election(_with_sole_leader(state, candidates[0], rules, tierable=tierable), outcome)
    if state.leader == NO_LEADER:
        return Election(state, ElectionResult.UNCHANGED)
    return Election(depose(state), ElectionResult.OFFLINE)


def _is_stranded(state: PartitionState, live: Live, rules: Rules) -> bool:
    """Whether an unreachable leader is alone in the ISR, and a healthy ELR member can replace it as if it were dead.

    A leader that is only slow stays, because its followers will rejoin, and its `acks=1` records would be lost.
    """
    if not live[state.leader].unreachable or len(state.isr) > 1:
        return False
    return any(not broker.election_rank for broker in _candidates(state, state.elr, live, rules))


def _best(candidates: Sequence[BrokerIdentity]) -> BrokerIdentity:
    """Return the first candidate with the lowest `election_order`."""
    return min(candidates, key=lambda broker: broker.election_order)


def _elect_in_sync(state: PartitionState, live: Live, rules: Rules, *, prefer_first: bool) -> Election | None:
    """Keep the leader or elect another ISR member. Return None if no member can lead."""
    is_leader_valid = has_valid_leader(state, live, rules)
    if is_leader_valid and not live[state.leader].election_rank and not prefer_first:
        return Election(state, ElectionResult.UNCHANGED)
    in_sync = _candidates(state, state.isr, live, rules)
    if is_leader_valid:
        successor = _successor_of_valid_leader(state, live, in_sync, prefer_first=prefer_first)
        if successor is None or successor.broker_id == state.leader:
            return Election(state, ElectionResult.UNCHANGED)
        return Election(_led_by(state, successor, rules), ElectionResult.IN_SYNC)
    if not in_sync:
        return None
    return Election(_led_by(state, _best(in_sync), rules), ElectionResult.IN_SYNC)


def _successor_of_valid_leader(
    state: PartitionState, live: Live, in_sync: Sequence[BrokerIdentity], *, prefer_first: bool
) -> BrokerIdentity | None:
    """Return the broker that should lead although the leader is valid, if any.

    `in_sync` holds the ISR members that can lead, including the leader, in replica order.
    """
    best = _best(in_sync)
    if prefer_first and best.broker_id == state.replicas[0] and not best.election_rank:
        return best
    return best if best.election_rank < live[state.leader].election_rank else None


def react(
    state: PartitionState,
    *,
    live: Live,
    min_isr: int,
    unclean_allowed: bool = False,
    flush_replicated: bool = False,
    tierable: bool = False,
    rules: Rules = RULES,
) -> Election:
    """Respond to a change of the live brokers by applying `fence` and then `elect` as one change.

    The options are those of `elect`. If the election starts a new leader epoch, draining followers also leave the ISR, as
    far as its minimum size allows (`removable_followers`, ADR 0007). The new leader would remove them at once anyway, but
    until that second write was stored, producers would wait for brokers that are about to stop.
    """
    fenced = fence(state, live=live, min_isr=min_isr, rules=rules)
    election = elect(
        fenced,
        live=live,
        min_isr=min_isr,
        unclean_allowed=unclean_allowed,
        flush_replicated=flush_replicated,
        replaced=[ref.broker_id for ref in replaced_logs(state, live, rules)],
        tierable=tierable,
        rules=rules,
    )
    if election.state is state:
        return election
    new = election.state
    if new.leader_epoch > state.leader_epoch:
        leaving = removable_followers(new, live=live, min_isr=min_isr)
        if leaving:
            new = shrink_isr(new, out_of_sync=leaving, min_isr=min_isr, rules=rules)
    # The steps above are stored as one change, so the partition epoch rises only once.
    return replace(election, state=replace(new, partition_epoch=state.partition_epoch + 1))


def keep_disconnected(
    state: PartitionState,
    *,
    live: Live,
    serving: Live,
    min_isr: int,
    keep_all_followers: bool = False,
    rules: Rules = RULES,
) -> PartitionState | None:
    """Return the next state of a partition that keeps its leader, or None if the caller must `react` instead.

    `serving` holds the live and the disconnected brokers. `react` would treat the disconnected ones as dead. Here, a
    disconnected follower stays in an ISR that needs it for its minimum size, or in any ISR with `keep_all_followers`. A
    disconnected leader stays unless it has a successor.
    """
    if not has_valid_leader(state, serving, rules):
        return None
    minimum = effective_min_isr(min_isr, state)
    if state.leader not in live:
        return None if _has_successor(state, live, serving, minimum, rules) else state
    if elect(state, live=live, min_isr=min_isr, rules=rules).state is not state:
        return None  # The leader hands over, and a disconnected follower would not learn of the new leader.
    members = _candidates(state, state.isr, serving, rules)
    followers = [broker for broker in members if broker.broker_id not in live]
    if not keep_all_followers:
        live_count = len(members) - len(followers)
        followers = followers[: max(0, minimum - live_count)]
    staying = {**live, **{broker.broker_id: broker for broker in followers}}
    return fence(state, live=staying, min_isr=min_isr, rules=rules)


def _has_successor(state: PartitionState, live: Live, serving: Live, minimum: int, rules: Rules) -> bool:
    """Whether a clean election would serve a partition's clients at least as well as its disconnected leader does.

    That leader would not follow its successor. While the leader can commit records, the other brokers must therefore reach
    the ISR's `minimum` on their own.
    """
    candidates = _candidates(state, (*state.isr, *state.elr), live, rules)
    successor_count = sum(not broker.draining for broker in candidates)
    can_commit = len(state.isr) >= minimum and all(
        rules.generation_matches(ref, serving) for ref in state.isr
    )
    return successor_count >= (minimum if can_commit else 1)


def recovered(state: PartitionState, *, broker_id: int, leader_epoch: int) -> PartitionState:
    """Clear `recovering`, because the log of the leader `broker_id` now agrees with the bucket.

    Before it calls this, the leader must have written its own manifest (the bucket's index of the partition's segments) in
    `leader_epoch`, or know that the bucket has no data of the partition
    (docs/design/tiering.md#claim-then-read-write-then-look). If another leader or epoch has taken over meanwhile, that
    work no longer counts, and the same state is returned.
    """
    if not state.recovering or (state.leader, state.leader_epoch) != (broker_id, leader_epoch):
        return state
    return replace(state, recovering=False, partition_epoch=state.partition_epoch + 1)


def renew_epoch(
    state: PartitionState, *, broker_id: int, leader_epoch: int, above: int, recovering: bool
) -> PartitionState:
    """Give the current leader a new leader epoch, without an election.

    A leader needs this when it may no longer write to the bucket in its epoch, for example because it has found objects of
    a higher epoch there. The new epoch is higher than both the current one and `above`, an epoch that was used in the
    bucket. `recovering` means that the bucket may have records that this leader lacks.

    The same state is returned unless `broker_id` still leads in `leader_epoch`.
    """
    if (state.leader, state.leader_epoch) != (broker_id, leader_epoch):
        return state
    return replace(
        state,
        leader_epoch=max(leader_epoch, above) + 1,
        partition_epoch=state.partition_epoch + 1,
        recovering=state.recovering or recovering,
    )


def hand_over(state: PartitionState, successor: int, *, live: Live, rules: Rules = RULES) -> PartitionState:
    """Make `successor` the leader. The former leader stays in the ISR.

    The state is unchanged unless `successor` is a live ISR member with an intact log, and neither draining nor demoted.
    """
    for broker in _candidates(state, state.isr, live, rules):
        if broker.broker_id == successor and not broker.election_rank:
            return _led_by(state, broker, rules)
    return state


def yield_leadership(
    state: PartitionState, successor: int, *, live: Live, min_isr: int, rules: Rules = RULES
) -> PartitionState:
    """Make `successor` the leader, because the caller has found that its log is longer than the current leader's.

    Unlike in `hand_over`, the successor may be draining, and the former leader leaves the ISR, so that it is not elected
    again before it has caught up. The same state is returned unless `successor` is a live ISR member with an intact log.
    """
    for broker in _candidates(state, state.isr, live, rules):
        if broker.broker_id == successor:
            others = [ref for ref in state.isr if ref.broker_id != state.leader]
            return _led_by(with_isr(state, others, min_isr=min_isr, rules=rules), broker, rules, base=state)
    return state


def is_eligible(state: PartitionState, ref: ReplicaRef) -> bool:
    """Whether a clean election may choose this replica, so that the partition relies on its log."""
    return ref in state.isr or ref in state.elr


def disqualify(state: PartitionState, broker_id: int, *, min_isr: int) -> PartitionState:
    """Make a broker ineligible to lead this partition, because its log of the partition lacks records.

    The broker leaves the ISR and the ELR, and is deposed if it leads. The leader epoch rises even if the broker was in
    neither set. The leader may remember a fetch from before the loss, and would add the broker to the ISR on that evidence.
    In a new epoch, that fetch no longer counts (`fetched_in_epoch`).
    """
    lost = [ref for ref in (*state.isr, *state.elr) if ref.broker_id == broker_id]
    members = [ref for ref in state.isr if ref not in lost]
    if state.isr and not members:
        # The broker was the last member, and the ISR must not become empty. Keep an entry that cannot be elected.
        members = [ReplicaRef(broker_id, LOST_GENERATION)]
    new = with_isr(state, members, min_isr=min_isr, lost=lost)
    if state.leader == broker_id:
        new = depose(new)
    return replace(new, leader_epoch=state.leader_epoch + 1, partition_epoch=state.partition_epoch + 1)


def _ref(broker: BrokerIdentity) -> ReplicaRef:
    return ReplicaRef(broker.broker_id, broker.generation)


def _candidates(
    state: PartitionState, refs: Iterable[ReplicaRef], live: Live, rules: Rules
) -> list[BrokerIdentity]:
    """Return the live brokers among `refs` that still have the recorded log generation, in replica order."""
    intact_ids = {ref.broker_id for ref in refs if rules.generation_matches(ref, live)}
    return [live[broker_id] for broker_id in state.replicas if broker_id in intact_ids]


def _unclean_candidates(
    state: PartitionState, live: Live, replaced: Collection[int], rules: Rules
) -> list[BrokerIdentity]:
    """Return the live replicas, best candidate first.

    A replaced log may be empty, so any other log is preferable, however old. A replica that is being added has a partial
    log at best. It is not a candidate while an original replica may return, because without the reassignment the partition
    would have waited for that replica and lost nothing.
    """
    replaced_ids = {ref.broker_id for ref in replaced_logs(state, live, rules)}.union(replaced)
    original_may_return = any(
        broker_id not in live and broker_id not in state.adding and broker_id not in replaced_ids
        for broker_id in state.replicas
    )
    candidates = [live[broker_id] for broker_id in state.replicas if broker_id in live]
    if original_may_return:
        candidates = [broker for broker in candidates if broker.broker_id not in state.adding]
    # False sorts before True, so each property moves a broker to the back, and the first one weighs most.
    return sorted(
        candidates,
        key=lambda broker: (
            broker.broker_id in state.adding,
            broker.broker_id in replaced_ids,
            broker.election_rank,
        ),
    )


def _with_sole_leader(
    state: PartitionState, broker: BrokerIdentity, rules: Rules, *, tierable: bool
) -> PartitionState:
    """Make `broker` the leader and the only ISR member, in an election that may lose acknowledged records."""
    # The bucket may have records that the new leader lacks, so the leader must compare its log with the bucket first.
    recovering = state.recovering or tierable
    # Clear the ELR, because the other logs may diverge from the one that is now authoritative.
    return _led_by(replace(state, isr=(_ref(broker),), elr=(), recovering=recovering), broker, rules)


def _led_by(
    state: PartitionState, broker: BrokerIdentity, rules: Rules, *, base: PartitionState | None = None
) -> PartitionState:
    """Return `state` led by `broker`, with epochs that follow those of `base`.

    `base` defaults to `state`. A caller that has already changed the ISR passes the state from before that change, so that
    both steps are stored as one.
    """
    old = base if base is not None else state
    starts_epoch = rules.needs_new_epoch(old, broker.broker_id, broker.incarnation)
    return replace(
        state,
        leader=broker.broker_id,
        leader_incarnation=broker.incarnation,
        leader_epoch=old.leader_epoch + (1 if starts_epoch else 0),
        partition_epoch=old.partition_epoch + 1,
    )


def target_of(state: PartitionState) -> tuple[int, ...]:
    """Return the replicas that the partition will have once all requested reassignments are complete."""
    return state.target or _moving_to(state)


def _moving_to(state: PartitionState) -> tuple[int, ...]:
    """Return the replicas that remain after the reassignment in progress. A queued `target` is ignored."""
    if not state.removing:
        return state.replicas
    return tuple(broker_id for broker_id in state.replicas if broker_id not in state.removing)


def is_moving(state: PartitionState) -> bool:
    """Whether a reassignment has begun and is not done."""
    return bool(state.adding or state.removing)


def is_reassigning(state: PartitionState) -> bool:
    """Whether a reassignment is in progress or queued."""
    return bool(state.adding or state.removing or state.target)


def request_reassignment(state: PartitionState, target: Sequence[int]) -> PartitionState:
    """Queue a reassignment to `target`, which the controller starts later.

    The target applies immediately (`start_reassignment`) if no data must be copied or the partition is already moving.
    Raises ValueError if the target is empty or lists a broker twice.
    """
    needs_no_copy = set(target).issubset(state.replicas)
    has_duplicates = len(set(target)) != len(target)
    if is_moving(state) or needs_no_copy or has_duplicates:
        return start_reassignment(state, target)  # which also rejects an empty target and duplicates
    if state.target == tuple(target):
        return state
    return replace(state, target=tuple(target), partition_epoch=state.partition_epoch + 1)


def begin_reassignment(state: PartitionState) -> PartitionState:
    """Start the queued reassignment. Return the same state if there is none."""
    return start_reassignment(state, state.target) if state.target else state


def start_reassignment(state: PartitionState, target: Sequence[int]) -> PartitionState:
    """Start moving to `target`, replacing any reassignment in progress.

    Old replicas stay until the new ones are in sync. A replica that an earlier reassignment was adding is dropped
    immediately if the new target omits it, unless it is already in the ISR or ELR. Raises ValueError if the target is empty
    or lists a broker twice.

    For example, a move from the brokers (1, 2, 3) to (4, 1, 2) gives the replicas (4, 1, 2, 3), with 4 in `adding` and 3 in
    `removing`. The target comes first, so that its first broker becomes the preferred leader.
    """
    if not target or len(set(target)) != len(target):
        raise ValueError(f"a partition needs replicas on different brokers, not {list(target)}")
    relied_on = {ref.broker_id for ref in (*state.isr, *state.elr)} | {state.leader}
    retained = [
        broker_id for broker_id in state.replicas if broker_id not in state.adding or broker_id in relied_on
    ]
    adding = tuple(
        broker_id for broker_id in target if broker_id not in state.replicas or broker_id in state.adding
    )
    removing = tuple(broker_id for broker_id in retained if broker_id not in target)
    replicas = (*target, *removing)
    is_same_move = (replicas, adding, removing) == (state.replicas, state.adding, state.removing)
    if is_same_move and not state.target:
        return state
    # A cancellation must restore the original replicas in their original order. Often they are simply the replicas that are
    # not being added. `previous` is stored only if a move is in progress and that shortcut would be wrong.
    previous = original_replicas(state)
    derived_previous = tuple(broker_id for broker_id in replicas if broker_id not in adding)
    stores_previous = bool(adding or removing) and previous != derived_previous
    return replace(
        state,
        replicas=replicas,
        # Keep replica order, so that equal sets give equal states.
        isr=tuple(sorted(state.isr, key=lambda ref: replicas.index(ref.broker_id))),
        elr=tuple(sorted(state.elr, key=lambda ref: replicas.index(ref.broker_id))),
        adding=adding,
        removing=removing,
        target=(),
        previous=previous if stores_previous else (),
        partition_epoch=state.partition_epoch + 1,
    )


def cancel_reassignment(state: PartitionState) -> PartitionState:
    """Return to the original replicas, with the original preferred leader.

    Added replicas that are already in sync are removed through the usual reassignment steps.
    """
    if state.target:
        return replace(state, target=(), partition_epoch=state.partition_epoch + 1)
    return start_reassignment(state, original_replicas(state))


def original_replicas(state: PartitionState) -> tuple[int, ...]:
    """Return the replicas from before the current reassignment, in their order of preference at that time."""
    if is_moving(state):
        recorded = tuple(broker_id for broker_id in state.previous if broker_id in state.replicas)
        if recorded:
            return recorded
    return tuple(broker_id for broker_id in state.replicas if broker_id not in state.adding)


def override_factor(state: PartitionState, factor: int) -> PartitionState:
    """Let a partition keep a number of replicas that differs from its Topic's `spec.replicas`.

    A Kafka client may reassign a partition to more or fewer replicas than the Topic declares, and the controller would
    normally undo that. `factor` is the declared number at the time of the client's request. The exemption applies until the
    Topic declares another number (`required_factor`). A `factor` of 0 ends the exemption.
    """
    if state.overrides_factor == factor:
        return state
    return replace(state, overrides_factor=factor, partition_epoch=state.partition_epoch + 1)


def required_factor(state: PartitionState, factor: int | None) -> int | None:
    """Return the number of replicas that a topic's `factor` requires of a partition, or None if it is exempt.

    A `factor` of None requires no particular number. `override_factor` explains the exemption.
    """
    return None if state.overrides_factor == factor else factor


def may_drop_old_replicas(state: PartitionState, *, live: Live, min_isr: int, rules: Rules = RULES) -> bool:
    """Whether all added replicas, and all other running replicas of the target, are in sync.

    Until then the old replicas may be the only copies besides a new one. Target brokers that are down or draining are not
    awaited, as long as the target meets the minimum ISR, capped at its size. Dropping the old replicas therefore never
    makes a writable partition unwritable. A demoted broker is not awaited either, if the target can spare it.
    """
    target = _moving_to(state)
    in_sync = {ref.broker_id for ref in state.isr if rules.generation_matches(ref, live)}
    running = {broker_id for broker_id in target if broker_id in live and not live[broker_id].draining}
    if len(in_sync & running) >= demotion_floor(min_isr, state):
        running = {broker_id for broker_id in running if not live[broker_id].demoted}
    are_required_in_sync = in_sync.issuperset(running.union(state.adding))
    target_min_isr = max(1, min(min_isr, len(target)))
    return are_required_in_sync and len(in_sync.intersection(target)) >= target_min_isr


def advance_reassignment(
    state: PartitionState, *, live: Live, min_isr: int, rules: Rules = RULES
) -> PartitionState:
    """Take the next step of a reassignment if possible. Call this again after every change.

    The steps are to wait for `may_drop_old_replicas`, move leadership into the target, and drop the old replicas.
    """
    if not is_moving(state) or state.leader == NO_LEADER:
        return state
    if not may_drop_old_replicas(state, live=live, min_isr=min_isr, rules=rules):
        return state
    target = _moving_to(state)
    if state.leader in target:
        if not has_valid_leader(state, live, rules):
            return state
        remaining = [ref for ref in state.isr if ref.broker_id in target]
        dropped = replace(state, replicas=target, adding=(), removing=(), previous=())
        settled = with_isr(dropped, remaining, min_isr=min_isr, rules=rules)
        return replace(settled, partition_epoch=state.partition_epoch + 1)
    # Treat the old replicas as draining, so that the election moves leadership into the target.
    live_with_old_draining = {
        broker_id: broker._replace(draining=True) if broker_id in state.removing else broker
        for broker_id, broker in live.items()
    }
    return elect(state, live=live_with_old_draining, min_isr=min_isr, rules=rules).state


def change_config(ps: PartitionSet, config: Mapping[str, str], *, rules: Rules = RULES) -> PartitionSet:
    """Return the slice with a new effective config. Raises ValueError if `min.insync.replicas` is not a number.

    If `config` has no `min.insync.replicas`, its default is brought up to date. Without any change, the result is `ps`.

    Lowering `min.insync.replicas` can end the eligibility of the ELR. Suppose that the ISR has one member and the minimum
    drops from 2 to 1. The leader advances the high watermark as soon as it sees the new config, and the ELR members then
    lack acknowledged records. The ELR is therefore cleared in the same write.
    """
    default = 1
    if MIN_ISR not in config:
        default = reachable_default_min_isr([state for state, _ in ps.groups], ps.min_insync_replicas)
    if config == ps.config and default == ps.default_min_isr:
        return ps
    changed = replace(ps, config=dict(config), default_min_isr=default, topic_epoch=ps.topic_epoch + 1)
    partitions = tuple(
        # Raising the minimum adds no ELR members, because replicas that left earlier may lack acknowledged records.
        with_isr(state, state.isr, min_isr=changed.min_insync_replicas, rules=rules)
        for state in ps.partitions
    )
    return replace(changed, partitions=partitions)


def mark_deleting(ps: PartitionSet, since: str) -> PartitionSet:
    """Hide a deleted topic from clients. It can be undeleted during a grace period, which starts at `since` (RFC 3339)."""
    if ps.deleting:
        return ps
    return replace(ps, deleting=True, deleting_since=since, topic_epoch=ps.topic_epoch + 1)


def unmark_deleting(ps: PartitionSet) -> PartitionSet:
    """Undelete a topic within its grace period."""
    if not ps.deleting:
        return ps
    return replace(ps, deleting=False, deleting_since=None, topic_epoch=ps.topic_epoch + 1)


def add_partitions(ps: PartitionSet, states: Sequence[PartitionState]) -> PartitionSet:
    """Append new partitions. Raises ValueError if the slice would exceed `SLICE_SIZE`."""
    if len(ps.partitions) + len(states) > SLICE_SIZE:
        raise ValueError(f"{ps.name} has {len(ps.partitions)} partitions; a slice takes {SLICE_SIZE}")
    if not states:
        return ps
    return replace(ps, partitions=(*ps.partitions, *states), topic_epoch=ps.topic_epoch + 1)
