"""Legal changes of partitions and PartitionSets: ISR, elections, reassignments, configuration. Pure.

Each function takes a frozen state and what was observed, and returns a new state. It returns the very argument when
nothing changes; otherwise `partition_epoch` (of a PartitionSet `topic_epoch`) is higher. Store the result with
`patches`, which tests what the decision was made from: so the store tells two controllers apart that decide at once.

**Rules.** The first functions are the rules that keep acknowledged records alive, one predicate each. Without any of
them a short trace loses an acknowledged record (design sections 3.2 to 3.4). The transitions ask a `Rules` value
instead of calling the predicates directly: the model checker replaces one rule by a constant and must find its trace
again. Everybody else uses `RULES`. *Live* maps the ids of brokers that are alive to what their Leases say; the
*effective* minimum is `min.insync.replicas`, but never more than the partition has replicas.

**In-sync replicas.** The controller fences dead brokers; the leader shrinks and grows the ISR, and steps down. A
replica is:

    outside ──grow_isr: caught up in this epoch──▶ in sync
    in sync ──fence, step_down or shrink_isr (it lags, or is spared), ISR stays at the minimum──▶ outside
    in sync ──fence, step_down or shrink_isr, ISR falls below the minimum──▶ eligible (ELR)
    eligible ──grow_isr──▶ in sync
    eligible ──the ISR is back at the minimum──▶ outside
    in sync or eligible ──its log generation changed──▶ outside

**Elections.** The controller calls `react`, which is `fence` and `elect` as one change, whenever Leases changed. A
partition is:

    led ──leader dead, or started anew; somebody eligible lives──▶ led, in a new epoch
    led ──nobody eligible lives──▶ offline (leader -1), in a new epoch
    offline ──somebody eligible is back──▶ led, in a new epoch
    any ──an election that may lose records which the bucket has──▶ led, in a new epoch, recovering
    restored: recovering, and nobody is in sync or eligible ──a replica lives──▶ led, in a new epoch, recovering
    led, recovering ──its leader's log agrees with the bucket (`recovered`)──▶ led
    led ──nothing more may be written to the bucket in this epoch (`renew_epoch`)──▶ led by the same, in a new epoch

**Reassignments** move a partition to other brokers, as Kafka does: add, wait until in sync, hand over, drop. All
progress is in the partition's own state (`replicas`, `adding`, `removing`, `target`), so that any controller can go
on where another one stopped. The controller decides how many partitions move at once.

    at rest ──request_reassignment: brokers to add──▶ waiting (`target`) ──begin_reassignment──▶ moving
    at rest ──request_reassignment: none to add──▶ moving
    moving (`adding`, `removing`) ──advance_reassignment: in sync, handed over, dropped──▶ at rest
    waiting or moving ──request_reassignment──▶ the same with another target
    waiting ──cancel_reassignment──▶ at rest
    moving ──cancel_reassignment──▶ moving back, or at rest
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import NamedTuple

from strandline_broker.cluster.model import (
    NO_LEADER,
    SLICE_SIZE,
    BrokerIdentity,
    PartitionSet,
    PartitionState,
    ReplicaRef,
)

Live = Mapping[int, BrokerIdentity]


class FollowerProgress(NamedTuple):
    """What a leader knows of a follower.

    `fetched_epoch`: the leader epoch in which it fetched last, -1 for never. `log_end`: the end of its log at
    that fetch; its synced end where the cluster has `flush: Fsync`.
    """

    broker_id: int
    generation: int
    fetched_epoch: int
    log_end: int


def effective_min_isr(min_isr: int, state: PartitionState) -> int:
    """Return the minimum of in-sync replicas that applies to a partition (as Kafka's `effectiveMinIsr`).

    Replicas that are only being added do not raise it. Leader and controller must agree on it: where the
    leader lets the high watermark advance, the controller must not keep an ELR.
    """
    return max(1, min(min_isr, len(state.replicas) - len(state.adding)))


def generation_matches(ref: ReplicaRef, live: Live) -> bool:
    """Whether the broker lives with the very log that `ref` speaks of.

    Another generation means that the log may have lost acknowledged bytes: to lead with it loses them for
    everybody, and to count it as in sync lets the high watermark stand on bytes that are gone.
    """
    broker = live.get(ref.broker_id)
    return broker is not None and broker.generation == ref.generation


def needs_new_epoch(state: PartitionState, leader: int, incarnation: str) -> bool:
    """Whether the present epoch was given to another broker, or to another start of the same one.

    A leader that crashed and came back with the same epoch could have lost what it had handed to followers
    unsynced; in a new epoch they compare and truncate, in the same one they would not notice.
    """
    return leader != state.leader or incarnation != state.leader_incarnation


def may_shrink_to(members: Collection[ReplicaRef]) -> bool:
    """Whether the ISR may consist of `members`: never of nobody.

    The last member is the only one known to have every acknowledged record. Without its name, nobody could
    tell later whom to wait for.
    """
    return len(members) > 0


def keeps_former_members(isr_size: int, min_isr: int) -> bool:
    """Whether members that leave the ISR stay eligible (KIP-966): while it is below the effective minimum.

    Only then does the high watermark stand still, so that who was in sync stays in sync with everything
    acknowledged. Once the ISR is back at the minimum, the high watermark moves on without them: they must be
    forgotten.
    """
    return isr_size < min_isr


def may_lead_after_data_loss(state: PartitionState, min_isr: int, *, flush_replicated: bool) -> bool:
    """Whether a sole member whose log may have lost bytes may lead all the same.

    With a minimum of one and acknowledgement from memory, one broker's crash was accepted as a risk; waiting
    for bytes that nobody has would only add an outage to it. The election says that records may be lost.
    """
    return flush_replicated and min_isr == 1 and len(state.isr) == 1


def fetched_in_epoch(follower: FollowerProgress, leader_epoch: int) -> bool:
    """Whether the follower fetched from this leader in this epoch.

    Only such a fetch has compared the logs; progress made under another leader may be on a branch to be
    truncated.
    """
    return follower.fetched_epoch == leader_epoch


def generation_is_current(follower: FollowerProgress, live: Live) -> bool:
    """Whether the follower fetched with the generation in its Lease.

    Otherwise a late fetch from before a crash would vouch for a log that has lost bytes since.
    """
    return generation_matches(ReplicaRef(follower.broker_id, follower.generation), live)


def has_caught_up(follower: FollowerProgress, high_watermark: int, epoch_start: int) -> bool:
    """Whether the follower has everything that may be acknowledged already.

    That is everything up to the high watermark, and up to the start of the leader's epoch: a new leader does
    not know how far its predecessor's high watermark had come, only that all of it lies before its own first
    offset.
    """
    return follower.log_end >= max(high_watermark, epoch_start)


def high_watermark_replicas(
    confirmed: Iterable[ReplicaRef], attempted: Iterable[Iterable[ReplicaRef]]
) -> frozenset[ReplicaRef]:
    """Return who must have a record before the high watermark may pass it: the union of all possible ISRs.

    An ISR change whose outcome is unknown may hold already, or may never; only who is in neither can be left
    out.
    """
    return frozenset(confirmed).union(*attempted)


def may_advance_high_watermark(confirmed: Collection[ReplicaRef], min_isr: int) -> bool:
    """Whether the high watermark may move: the *confirmed* ISR has the effective minimum.

    It is the other half of `keeps_former_members`. An attempted ISR does not count, it may never come to
    hold.
    """
    return len(confirmed) >= min_isr


@dataclass(frozen=True, slots=True)
class Rules:
    """The predicates that the transitions ask."""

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
    """Return `state` with another ISR and the ELR that follows from it (KIP-966).

    `min_isr` is the topic's setting. `lost` are references whose logs have lost bytes: they are eligible for
    nothing. The order is that of the replicas, so that equal sets are equal states.
    """
    by_broker = {ref.broker_id: ref for ref in members}
    isr = tuple(by_broker[broker_id] for broker_id in state.replicas if broker_id in by_broker)
    elr: tuple[ReplicaRef, ...] = ()
    if rules.keeps_former_members(len(isr), effective_min_isr(min_isr, state)):
        former = {ref.broker_id: ref for ref in (*state.elr, *state.isr) if ref not in lost}
        elr = tuple(
            former[broker_id]
            for broker_id in state.replicas
            if broker_id in former and broker_id not in by_broker
        )
    if isr == state.isr and elr == state.elr:
        return state
    return replace(state, isr=isr, elr=elr, partition_epoch=state.partition_epoch + 1)


def replaced_logs(state: PartitionState, live: Live, rules: Rules = RULES) -> list[ReplicaRef]:
    """Return the members of ISR and ELR whose brokers live with another log generation."""
    return [
        ref
        for ref in (*state.isr, *state.elr)
        if ref.broker_id in live and not rules.generation_matches(ref, live)
    ]


def depose(state: PartitionState) -> PartitionState:
    """Return the partition without a leader, in a new epoch."""
    return replace(
        state,
        leader=NO_LEADER,
        leader_incarnation="",
        leader_epoch=state.leader_epoch + 1,
        partition_epoch=state.partition_epoch + 1,
    )


def step_down(state: PartitionState, *, live: Live, min_isr: int, rules: Rules = RULES) -> PartitionState:
    """Return the partition without a leader, in a new epoch: the leader's decision, whose log cannot be used now.

    It leaves the ISR, too, while another member lives: it could be elected again at once otherwise. That loses nothing, as
    no shrink does: whoever stays in the ISR has everything that was acknowledged. While no other member lives it stays,
    for its log may be the only one that comes back.
    """
    others = [ref for ref in state.isr if ref.broker_id != state.leader]
    if not any(rules.generation_matches(ref, live) for ref in others):
        return depose(state)
    left = with_isr(state, others, min_isr=min_isr, rules=rules)
    return replace(depose(left), partition_epoch=state.partition_epoch + 1)


def fence(state: PartitionState, *, live: Live, min_isr: int, rules: Rules = RULES) -> PartitionState:
    """Take out of the ISR who is dead, and out of ISR and ELR whose log has another generation now.

    While a member lives, the dead leave and the partition goes on with the living. While none does, nobody leaves for being
    dead: a shrink would help nobody, and whoever comes back first with its log intact has every acknowledged record. A
    member whose log was replaced leaves in either case, unless it is the last one.

    The leader is named as before, even if it left. Such a state must not be stored: `react` elects in the same change.
    """
    intact = [ref for ref in state.isr if rules.generation_matches(ref, live)]
    absent = [ref for ref in state.isr if ref.broker_id not in live]
    members = intact or absent
    if not rules.may_shrink_to(members):
        # It stays named although its log was replaced; `generation_matches` keeps it from leading.
        members = [_last_member(state)] if state.isr else []
    lost = replaced_logs(state, live, rules)
    return with_isr(state, members, min_isr=min_isr, lost=lost, rules=rules)


def _last_member(state: PartitionState) -> ReplicaRef:
    for ref in state.isr:
        if ref.broker_id == state.leader:
            return ref
    return state.isr[0]


def shrink_isr(
    state: PartitionState, *, out_of_sync: Collection[int], min_isr: int, rules: Rules = RULES
) -> PartitionState:
    """Take the brokers `out_of_sync` out of the ISR: the leader's decision on its own followers.

    The leader itself never leaves, whoever is named. It goes on counting them for the high watermark until
    the change is confirmed (`high_watermark_replicas`).
    """
    members = [ref for ref in state.isr if ref.broker_id == state.leader or ref.broker_id not in out_of_sync]
    if not rules.may_shrink_to(members):
        return state
    return with_isr(state, members, min_isr=min_isr, rules=rules)


def spared(state: PartitionState, *, live: Live, min_isr: int) -> tuple[int, ...]:
    """Return the ISR members that are about to stop and that it can do without: the minimum stays.

    The leader takes them out while they still copy (`shrink_isr`), so that nothing waits for them when they stop. A leader
    that is about to stop itself spares nobody: its successor is one of them, and a whole cluster that stops keeps its ISRs.
    """
    leader = live.get(state.leader)
    if leader is None or leader.draining:
        return ()
    leaving = [
        broker_id
        for broker_id, _ in state.isr
        if broker_id != state.leader and broker_id in live and live[broker_id].draining
    ]
    if not leaving:
        return ()
    return tuple(leaving[: max(0, len(state.isr) - effective_min_isr(min_isr, state))])


def is_available_without(state: PartitionState, broker_id: int, *, live: Live, min_isr: int) -> bool:
    """Whether a partition is led by a living broker, with the minimum in sync, all without this one."""
    others = sum(ref.broker_id != broker_id for ref in state.isr)
    return state.leader != broker_id and state.leader in live and others >= effective_min_isr(min_isr, state)


def may_join_isr(
    state: PartitionState,
    follower: FollowerProgress,
    *,
    live: Live,
    high_watermark: int,
    epoch_start: int,
    rules: Rules = RULES,
) -> bool:
    """Whether the leader of `state` may take the follower into the ISR.

    `epoch_start` is the first offset of the leader's own epoch. A broker that is draining is about to leave
    and is not taken in again.
    """
    broker = live.get(follower.broker_id)
    return (
        follower.broker_id in state.replicas
        and broker is not None
        and not broker.draining
        and rules.fetched_in_epoch(follower, state.leader_epoch)
        and rules.generation_is_current(follower, live)
        and rules.has_caught_up(follower, high_watermark, epoch_start)
    )


def grow_isr(
    state: PartitionState,
    follower: FollowerProgress,
    *,
    live: Live,
    high_watermark: int,
    epoch_start: int,
    min_isr: int,
    rules: Rules = RULES,
) -> PartitionState:
    """Take a follower into the ISR if it may join (`may_join_isr`): the leader's decision."""
    if not may_join_isr(
        state, follower, live=live, high_watermark=high_watermark, epoch_start=epoch_start, rules=rules
    ):
        return state
    joined = ReplicaRef(follower.broker_id, follower.generation)
    members = [ref for ref in state.isr if ref.broker_id != joined.broker_id]
    return with_isr(state, [*members, joined], min_isr=min_isr, rules=rules)


class ElectionResult(StrEnum):
    """How an election ended; everything from ELIGIBLE on deserves an Event."""

    UNCHANGED = "Unchanged"
    IN_SYNC = "InSync"
    ELIGIBLE = "Eligible"
    POSSIBLE_LOSS = "PossibleLoss"
    UNCLEAN = "Unclean"
    RESTORED = "Restored"
    OFFLINE = "Offline"


@dataclass(frozen=True, slots=True)
class Election:
    """The state after an election, and how it came about."""

    state: PartitionState
    outcome: ElectionResult


def has_valid_leader(state: PartitionState, live: Live, rules: Rules = RULES) -> bool:
    """Whether the leader lives, in the start its epoch was given to, with the log it was elected for."""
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
    """Give the partition a leader if it needs one.

    `live` holds who may lead now. Candidates, each group in replica order: ISR members; then former members
    that are still eligible (ELR); then a sole member that may have lost bytes, where that risk was accepted;
    then anyone, where the topic allows `unclean.leader.election.enable`, or where all that counts is in the bucket: a
    partition that is recovering and never had anybody in sync. Only brokers with the generation
    that ISR or ELR names count in the first two. A leader that is draining hands over to a member that is
    not, and leads on if there is none. `prefer_first` moves leadership to the first replica if that is in
    sync (Kafka's preferred election). `replaced` are brokers whose logs are known to have been replaced, beyond what
    ISR and ELR show: an unclean election takes them last. `tierable`: whether the bucket may have records of the topic
    (`PartitionSet.tierable`): where an election may lose some that are there, the partition is `recovering` from then on.
    """
    election = _elect_in_sync(state, live, rules, prefer_first=prefer_first)
    if election is not None:
        return election
    eligible = _candidates(state, state.elr, live, rules)
    if eligible:
        leader = next((broker for broker in eligible if not broker.draining), eligible[0])
        # The last in-sync replicas stay eligible beside the new leader: the high watermark has not moved.
        lost = replaced_logs(state, live, rules)
        alone = with_isr(state, [_ref(leader)], min_isr=min_isr, lost=lost, rules=rules)
        return Election(_led_by(alone, leader, rules, like=state), ElectionResult.ELIGIBLE)
    if may_lead_after_data_loss(state, effective_min_isr(min_isr, state), flush_replicated=flush_replicated):
        sole = live.get(state.isr[0].broker_id)
        if sole is not None:
            return Election(
                _with_sole_leader(state, sole, rules, tierable=tierable), ElectionResult.POSSIBLE_LOSS
            )
    is_restored = state.recovering and not (state.isr or state.elr)
    if unclean_allowed or is_restored:
        candidates = _unclean_candidates(state, live, replaced, rules)
        if candidates:
            outcome = ElectionResult.RESTORED if is_restored else ElectionResult.UNCLEAN
            return Election(_with_sole_leader(state, candidates[0], rules, tierable=tierable), outcome)
    if state.leader == NO_LEADER:
        return Election(state, ElectionResult.UNCHANGED)
    return Election(depose(state), ElectionResult.OFFLINE)


def _elect_in_sync(state: PartitionState, live: Live, rules: Rules, *, prefer_first: bool) -> Election | None:
    """Keep the leader, or elect another ISR member; None where none of them can lead."""
    valid = has_valid_leader(state, live, rules)
    if valid and not live[state.leader].draining and not prefer_first:
        return Election(state, ElectionResult.UNCHANGED)
    in_sync = _candidates(state, state.isr, live, rules)
    staying = [broker for broker in in_sync if not broker.draining]
    wanted = staying or in_sync
    if valid:
        wanted = [broker for broker in staying if prefer_first and broker.broker_id == state.replicas[0]]
        if not wanted and live[state.leader].draining:
            wanted = staying
        if not wanted or wanted[0].broker_id == state.leader:
            return Election(state, ElectionResult.UNCHANGED)
    return Election(_led_by(state, wanted[0], rules), ElectionResult.IN_SYNC) if wanted else None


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
    """Do what a change of the living brokers asks for: `fence`, then `elect`, as one change.

    A leader that is elected while its ISR members are about to stop starts without those that it can do without
    (`spared`, ADR 0007): it would take them out at once itself, and until that is stored nothing that it is sent can be
    committed without them.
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
        leaving = spared(new, live=live, min_isr=min_isr)
        if leaving:
            new = shrink_isr(new, out_of_sync=leaving, min_isr=min_isr, rules=rules)
    return replace(election, state=replace(new, partition_epoch=state.partition_epoch + 1))


def recovered(state: PartitionState, *, broker_id: int, leader_epoch: int) -> PartitionState:
    """Return the partition as one that agrees with the bucket: the decision of the leader of that very epoch.

    It has to be behind a confirmed manifest of its own in it, or to know that the bucket holds nothing of the partition
    (design section 7.3). The very same state for anybody else, and where nothing was to be recovered.
    """
    if not state.recovering or (state.leader, state.leader_epoch) != (broker_id, leader_epoch):
        return state
    return replace(state, recovering=False, partition_epoch=state.partition_epoch + 1)


def renew_epoch(
    state: PartitionState, *, broker_id: int, leader_epoch: int, above: int, recovering: bool
) -> PartitionState:
    """Return the partition led by the same start of the same broker in a higher epoch, also above `above`.

    It is the decision of the leader of `leader_epoch`; the very same state for anybody else. `above`: an epoch that was
    used in the bucket. `recovering`: the bucket may have records of it that this leader lacks.
    """
    if (state.leader, state.leader_epoch) != (broker_id, leader_epoch):
        return state
    return replace(
        state,
        leader_epoch=max(leader_epoch, above) + 1,
        partition_epoch=state.partition_epoch + 1,
        recovering=state.recovering or recovering,
    )


def _ref(broker: BrokerIdentity) -> ReplicaRef:
    return ReplicaRef(broker.broker_id, broker.generation)


def _candidates(
    state: PartitionState, refs: Iterable[ReplicaRef], live: Live, rules: Rules
) -> list[BrokerIdentity]:
    fit = {ref.broker_id for ref in refs if rules.generation_matches(ref, live)}
    return [live[broker_id] for broker_id in state.replicas if broker_id in fit]


def _unclean_candidates(
    state: PartitionState, live: Live, replaced: Collection[int], rules: Rules
) -> list[BrokerIdentity]:
    """Return living replicas, the most promising first.

    A log known to have been replaced may be empty: any other replica's log, however old, is worth more. A replica that is
    only being added has part of a log, or none. It is no candidate while an older one may come back: without the
    reassignment, the partition would have waited for that one and lost nothing.
    """
    suspect = {ref.broker_id for ref in replaced_logs(state, live, rules)}.union(replaced)
    awaited = any(
        broker_id not in live and broker_id not in state.adding and broker_id not in suspect
        for broker_id in state.replicas
    )
    return sorted(
        (live[b] for b in state.replicas if b in live and not (awaited and b in state.adding)),
        key=lambda broker: (broker.broker_id in state.adding, broker.broker_id in suspect, broker.draining),
    )


def _with_sole_leader(
    state: PartitionState, broker: BrokerIdentity, rules: Rules, *, tierable: bool
) -> PartitionState:
    # Nobody else stays eligible: their logs need not agree with the one that counts from now on.
    recovering = state.recovering or tierable
    return _led_by(replace(state, isr=(_ref(broker),), elr=(), recovering=recovering), broker, rules)


def _led_by(
    state: PartitionState, broker: BrokerIdentity, rules: Rules, *, like: PartitionState | None = None
) -> PartitionState:
    """Return `state` led by `broker`, as one change of `like` (default: of `state`)."""
    old = like if like is not None else state
    new_epoch = rules.needs_new_epoch(old, broker.broker_id, broker.incarnation)
    return replace(
        state,
        leader=broker.broker_id,
        leader_incarnation=broker.incarnation,
        leader_epoch=old.leader_epoch + (1 if new_epoch else 0),
        partition_epoch=old.partition_epoch + 1,
    )


def target_of(state: PartitionState) -> tuple[int, ...]:
    """Return the replicas that the partition is to have in the end."""
    return state.target or _moving_to(state)


def _moving_to(state: PartitionState) -> tuple[int, ...]:
    if not state.removing:
        return state.replicas
    return tuple(broker_id for broker_id in state.replicas if broker_id not in state.removing)


def is_moving(state: PartitionState) -> bool:
    """Whether a reassignment has begun and is not done."""
    return bool(state.adding or state.removing)


def is_reassigning(state: PartitionState) -> bool:
    """Whether a reassignment is in progress, or waits for its turn."""
    return bool(state.adding or state.removing or state.target)


def request_reassignment(state: PartitionState, target: Sequence[int]) -> PartitionState:
    """Ask for another target; the controller begins when it is this partition's turn.

    What needs no copying, and what is moving already, takes the new target at once (`start_reassignment`). Raises
    ValueError for a target that is empty or names a broker twice.
    """
    if is_moving(state) or set(target).issubset(state.replicas) or len(set(target)) != len(target):
        return start_reassignment(state, target)
    if state.target == tuple(target):
        return state
    return replace(state, target=tuple(target), partition_epoch=state.partition_epoch + 1)


def begin_reassignment(state: PartitionState) -> PartitionState:
    """Begin what was requested. The very same state where nothing was."""
    return start_reassignment(state, state.target) if state.target else state


def start_reassignment(state: PartitionState, target: Sequence[int]) -> PartitionState:
    """Set another target, also in the middle of a reassignment.

    Old replicas stay until the new ones are in sync. A replica that an earlier reassignment was adding, and
    that the new target does not want, goes at once unless it has come into ISR or ELR already. Raises
    ValueError for a target that is empty or names a broker twice.
    """
    if not target or len(set(target)) != len(target):
        raise ValueError(f"a partition needs replicas on different brokers, not {list(target)}")
    needed = {ref.broker_id for ref in (*state.isr, *state.elr)} | {state.leader}
    old = [broker_id for broker_id in state.replicas if broker_id not in state.adding or broker_id in needed]
    adding = tuple(
        broker_id for broker_id in target if broker_id not in state.replicas or broker_id in state.adding
    )
    removing = tuple(broker_id for broker_id in old if broker_id not in target)
    replicas = (*target, *removing)
    if (replicas, adding, removing, ()) == (state.replicas, state.adding, state.removing, state.target):
        return state
    previous = original_replicas(state)
    is_implied = not (adding or removing) or previous == tuple(b for b in replicas if b not in adding)
    return replace(
        state,
        replicas=replicas,
        # In the order of the replicas, as everywhere: equal sets are equal states.
        isr=tuple(sorted(state.isr, key=lambda ref: replicas.index(ref.broker_id))),
        elr=tuple(sorted(state.elr, key=lambda ref: replicas.index(ref.broker_id))),
        adding=adding,
        removing=removing,
        target=(),
        previous=() if is_implied else previous,
        partition_epoch=state.partition_epoch + 1,
    )


def cancel_reassignment(state: PartitionState) -> PartitionState:
    """Return to the original replicas, with the original preferred leader.

    What was added and is in sync already leaves through the same steps.
    """
    if state.target:
        return replace(state, target=(), partition_epoch=state.partition_epoch + 1)
    return start_reassignment(state, original_replicas(state))


def original_replicas(state: PartitionState) -> tuple[int, ...]:
    """Return the replicas from before the current reassignment, in their order of preference at that time."""
    recorded = tuple(b for b in state.previous if b in state.replicas) if is_moving(state) else ()
    return recorded or tuple(b for b in state.replicas if b not in state.adding)


def override_factor(state: PartitionState, factor: int) -> PartitionState:
    """Exempt a partition from its Topic's `spec.replicas` while that is `factor`. A factor of 0 ends the exemption."""
    if state.overrides_factor == factor:
        return state
    return replace(state, overrides_factor=factor, partition_epoch=state.partition_epoch + 1)


def required_factor(state: PartitionState, factor: int | None) -> int | None:
    """Return the number of replicas that a topic's `factor` requires of a partition, or None if it may keep its own."""
    return None if state.overrides_factor == factor else factor


def may_drop_old_replicas(state: PartitionState, *, live: Live, min_isr: int, rules: Rules = RULES) -> bool:
    """Whether the target can stand alone: all that was added is in sync, and so is all else of it that runs.

    Otherwise the old replicas may be the only copies there are, beside one that was just made. Who is down or about to
    stop is not waited for, as long as the minimum is reached, as far as the target can reach it: dropping the old replicas
    never makes a partition unwritable that was writable.
    """
    target = _moving_to(state)
    in_sync = {ref.broker_id for ref in state.isr if rules.generation_matches(ref, live)}
    running = {broker_id for broker_id in target if broker_id in live and not live[broker_id].draining}
    enough = max(1, min(min_isr, len(target)))
    return in_sync.issuperset(running.union(state.adding)) and len(in_sync.intersection(target)) >= enough


def advance_reassignment(
    state: PartitionState, *, live: Live, min_isr: int, rules: Rules = RULES
) -> PartitionState:
    """Take the next step of a reassignment, if it can be taken now; call again after every change.

    Steps: wait until `may_drop_old_replicas`; move leadership into the target; drop the old replicas.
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
    # As if the old replicas were on their way out, which they are: their leader hands over to the target.
    leaving = {
        broker_id: broker._replace(draining=True) if broker_id in state.removing else broker
        for broker_id, broker in live.items()
    }
    return elect(state, live=leaving, min_isr=min_isr, rules=rules).state


def drop_leaving_replicas(state: PartitionState, leaving: Collection[int], *, min_isr: int) -> PartitionState:
    """Return a partition of a deleted topic without its replicas on brokers that leave; the very same if one is needed.

    Brokers before format version 3 cannot copy a deleted topic. It does without a replica while enough others are in
    sync, and gets another one if it is undeleted. `leaving` brokers that are its last copies stay.
    """
    staying = tuple(broker_id for broker_id in state.replicas if broker_id not in leaving)
    in_sync = [ref for ref in state.isr if ref.broker_id in staying]
    if len(staying) == len(state.replicas) or len(in_sync) < max(1, min(min_isr, len(staying))):
        return state
    led = state if state.leader in staying else depose(state)
    return replace(
        led,
        replicas=staying,
        isr=tuple(in_sync),
        elr=tuple(ref for ref in state.elr if ref.broker_id in staying),
        adding=tuple(broker_id for broker_id in state.adding if broker_id in staying),
        removing=tuple(broker_id for broker_id in state.removing if broker_id in staying),
        target=(),
        partition_epoch=state.partition_epoch + 1,
    )


def change_config(ps: PartitionSet, config: dict[str, str], *, rules: Rules = RULES) -> PartitionSet:
    """Return the slice with another effective configuration.

    Where the ISR reaches a lowered `min.insync.replicas`, the ELR goes in the same write: the leader reads
    setting, ISR and ELR from one object version, and may move the high watermark past former members as soon
    as it sees the lower minimum. Raises ValueError when the setting is no number.
    """
    if config == ps.config:
        return ps
    changed = replace(ps, config=dict(config), topic_epoch=ps.topic_epoch + 1)
    partitions = tuple(
        # A raised minimum makes nobody eligible: whoever left before may have missed acknowledged records.
        with_isr(state, state.isr, min_isr=changed.min_insync_replicas, rules=rules)
        for state in ps.partitions
    )
    return replace(changed, partitions=partitions)


def mark_deleting(ps: PartitionSet, since: str) -> PartitionSet:
    """Hide the topic from clients; `since` (RFC 3339) starts its grace period."""
    if ps.deleting:
        return ps
    return replace(ps, deleting=True, deleting_since=since, topic_epoch=ps.topic_epoch + 1)


def unmark_deleting(ps: PartitionSet) -> PartitionSet:
    """Bring a topic back within its grace period."""
    if not ps.deleting:
        return ps
    return replace(ps, deleting=False, deleting_since=None, topic_epoch=ps.topic_epoch + 1)


def add_partitions(ps: PartitionSet, states: Sequence[PartitionState]) -> PartitionSet:
    """Append new partitions. Raises ValueError above `SLICE_SIZE`: the rest belongs into the next slice."""
    if len(ps.partitions) + len(states) > SLICE_SIZE:
        raise ValueError(f"{ps.name} has {len(ps.partitions)} partitions; a slice takes {SLICE_SIZE}")
    if not states:
        return ps
    return replace(ps, partitions=(*ps.partitions, *states), topic_epoch=ps.topic_epoch + 1)
