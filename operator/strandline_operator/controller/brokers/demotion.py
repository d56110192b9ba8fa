"""Decides when a slow broker is demoted, and when it returns. This module does no I/O.

Each broker names its slow peers in its Lease. A broker is a *suspect* if most of its live peers name it, or if it is the
chosen end of a bad link. A cut stops writes, so slow suspects are ignored while there is an unreachable one.
`strandline_cluster.partitions.transitions` has the effects of a demotion.

    state      event                                                          next state
    clear      one broker is the only suspect, and the cluster is stable      suspected
    suspected  either is no longer true                                       clear
    suspected  `CONFIRM_S` passes                                             demoted
    demoted    the broker is no longer a suspect                              healing
    healing    it is a suspect again                                          demoted
    healing    the hold time passes                                           returned
    returned   the same broker is the only suspect in a stable cluster        suspected
    any        another, unreachable broker is the only suspect in a stable    suspected
               cluster
    returned   `COOL_DOWN_MS` passes                                          clear
    demoted,   the broker stops, a rolling update begins, or demotions        clear
    healing    are switched off

The cluster is *stable* once all expected brokers, and at least three, have run for `STABLE_S` without draining, restarting
or failing to renew their Leases, and without several being slow. The last broker of a slow zone to recover is thus not
demoted. During a rolling update, or while a broker stays down or draining, only an unreachable broker is demoted.

A peer that connects by name may not reach a new pod until DNS caches expire. Such reports do not count at first, unless the
new process leads. If a process that was never reached is demoted, it has no hold time, because it has shown no other fault.

Only the beginning and the end of a demotion are stored. A new controller starts the other timers again, which only delays
the next change.

An unreachable broker must confirm a report in its own Lease. A dead, frozen or busy broker cannot, so its Lease alone
decides about it. Of two brokers that name each other's network, the controller prefers the one with more bad links, then
the demoted one, then a slow, draining or new one, and then the higher id. A relapse of the same broker multiplies the
hold time, because a throttled broker can look healthy without load.

See docs/design/control-loop.md#slow-brokers.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from strandline_cluster.lifecycle.recovery import is_store_older
from strandline_cluster.model import CLUSTER, CLUSTER_STATE, BrokerIdentity, BrokerLease
from strandline_cluster.model.demotion import ANNOTATION_DEMOTION, Demotion
from strandline_cluster.model.slow_peers import SlowCause, SlowPeer
from strandline_cluster.partitions.demotions import demoted_id, last_demotion
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.settings.cluster_settings import SLOW_BROKER_DEMOTION, setting_or_default
from strandline_cluster.stores.patches import patch_annotation
from strandline_operator.controller.actions import Notice, Patch
from strandline_operator.controller.brokers.elections import expected_brokers
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.world import World

STABLE_S: Final = 10.0
"""Brokers keep naming a peer for this long, so a fault that has ended with a failover causes no demotion afterwards."""
CONFIRM_S: Final = 3.0
"""The Leases change one after another, so the first of several slow brokers briefly looks like the only one."""
FIRST_HOLD_MS: Final = 60_000
MAX_HOLD_MS: Final = 4 * 3_600_000
HOLD_FACTOR: Final = 4
RELAPSE_MS: Final = 24 * 3_600_000
"""A demotion this soon after the same broker's return multiplies the hold time, because some faults need load."""
COOL_DOWN_MS: Final = 600_000
"""No other broker is demoted this soon after a return, because the slowness may be following the load."""
_MIN_BROKERS: Final = 3
_MIN_WITNESSES: Final = 2
_LINK_CAUSES: Final = (SlowCause.NETWORK, SlowCause.UNREACHABLE)
_ADVICE: Final = {
    SlowCause.VOLUME: "Check the IOPS and throughput limits of its volume, and replace the volume if it is faulty.",
    SlowCause.EVENT_LOOP: "Check its CPU request and limit, and the load of its node.",
    SlowCause.NETWORK: "Check the network and the load of its node.",
    SlowCause.UNREACHABLE: "Check the network of its node, the network policies and the cluster's DNS.",
}

_Claims = Mapping[tuple[int, int], SlowPeer]
"""The entries of the Leases, by the ids of the broker that is named and of the broker that names it."""
_Reports = Mapping[int, Mapping[int, SlowCause]]
"""For each broker that is named as slow, the cause that each of its *witnesses* reports."""


class Step(NamedTuple):
    """What the control loop must do."""

    write: Patch | None = None
    wake_in_s: float | None = None
    """When to call `Demoter.step` again, even if nothing changes."""


class _Stopwatch:
    """Measures for how long a value has been the same."""

    def __init__(self) -> None:
        self._value: object = None
        self._since = 0.0

    def observe(self, value: object, now: float) -> float:
        """Record the current value, and return its age in seconds."""
        if value != self._value:
            self._value, self._since = value, now
        return now - self._since


class Demoter:
    """The state machine of one controller."""

    def __init__(self) -> None:
        self._stable = _Stopwatch()
        self._suspected = _Stopwatch()
        self._healing = _Stopwatch()

    def step(self, world: World, now: float) -> Step:
        """Advance to the monotonic time `now`. Call this in every pass."""
        last = last_demotion(world.state)
        current = last if last is not None and not last.ended_at_ms else None
        brokers = _stable_brokers(world)
        suspects = find_suspects(world, _MIN_WITNESSES)
        are_several_slow = len(suspects) > 1 and _count_slow_brokers(world) > 1
        processes = [(broker.broker_id, broker.incarnation) for broker in brokers]
        stable_for_s = self._stable.observe((processes, are_several_slow), now)

        cause = _remaining_cause(world, current, suspects)
        is_healing = current is not None and cause is None and not world.is_store_impaired
        is_cut = SlowCause.UNREACHABLE in suspects.values()
        candidate_id = _choose_candidate(world, current, suspects, brokers)
        suspected_for_s = self._suspected.observe(candidate_id, now)
        healing_for_s = self._healing.observe(current if is_healing else None, now)

        if world.state is None or world.cluster is None or is_store_older(world.state, world.leases):
            return Step()
        if current is not None and candidate_id is None:
            return _continue(world, current, cause, healing_for_s if is_healing else None)
        if candidate_id is None or _would_block_update(world, suspects[candidate_id]):
            return Step()
        wait_s = max(
            CONFIRM_S - suspected_for_s,
            STABLE_S + CONFIRM_S - stable_for_s,
            0.0 if is_cut else _cool_down_s(last, candidate_id, world.now_ms),
        )
        if wait_s > 0:
            return Step(wake_in_s=wait_s)
        if current is not None:
            return _end(world, current, f"broker {candidate_id} is cut off and must be demoted instead")
        return _begin(world, last, world.live_by_id[candidate_id], suspects[candidate_id])


def _remaining_cause(
    world: World, current: Demotion | None, suspects: Mapping[int, SlowCause]
) -> SlowCause | None:
    """Return the fault that the demoted broker still has. One witness is enough, if it is the only live peer."""
    if current is None:
        return None
    return suspects.get(current.broker_id) or find_suspects(world, 1).get(current.broker_id)


def _choose_candidate(
    world: World,
    current: Demotion | None,
    suspects: Mapping[int, SlowCause],
    brokers: Collection[BrokerIdentity],
) -> int | None:
    """Return the broker to demote next, if any. `brokers` is the result of `_stable_brokers`."""
    if not brokers:
        return None
    cut_ids = [broker_id for broker_id, cause in suspects.items() if cause is SlowCause.UNREACHABLE]
    if len(cut_ids) == 1:
        is_demoted = current is not None and current.broker_id in cut_ids
        return None if is_demoted else cut_ids[0]
    are_all_running = len(brokers) == len(_expected_ids(world))
    return min(suspects) if current is None and are_all_running and len(suspects) == 1 else None


def _obstacle(world: World) -> str | None:
    """Return why no broker may be demoted, or None."""
    config = world.cluster.config if world.cluster is not None else {}
    if not setting_or_default(config, SLOW_BROKER_DEMOTION):
        return f"{SLOW_BROKER_DEMOTION} is false"
    return None


def _would_block_update(world: World, cause: SlowCause) -> bool:
    """Return whether a rolling update has begun, and would wait for a broker only because it is demoted."""
    if cause is SlowCause.UNREACHABLE:
        return False  # That broker cannot get in sync anyway.
    return any(problem.reason is Reason.ROLLING_UPDATE and problem.has_begun for problem in world.outside)


def _expected_ids(world: World) -> frozenset[int]:
    return expected_brokers(
        world.cluster.replicas if world.cluster is not None else 0, world.leases, world.state
    )


def _stable_brokers(world: World) -> tuple[BrokerIdentity, ...]:
    """Return the expected brokers that run and are not draining, or nothing if no demotion could begin."""
    # A broker that cannot renew its Lease might not learn of the new leaders.
    if world.is_store_impaired or world.has_late_broker or world.disconnected or _obstacle(world):
        return ()
    expected_ids = _expected_ids(world)
    brokers = tuple(
        broker for broker in world.live if broker.broker_id in expected_ids and not broker.draining
    )
    return brokers if len(brokers) >= _MIN_BROKERS else ()


def find_suspects(world: World, min_witnesses: int) -> dict[int, SlowCause]:
    """Return the suspects by id, each with the cause that most of its witnesses report."""
    reports = _confirmed_reports(world)
    if not reports:
        return {}
    cuts = _only_cuts(reports)
    cut_off = _named_by_majority(world, cuts, min_witnesses)
    # A broker that is cut off names all its peers, which proves nothing about them.
    suspects = cut_off | _named_by_majority(world, _without(reports, cut_off), min_witnesses)
    if cut_off:
        return suspects
    # A slow broker must not hide a cut link.
    return suspects | _ends_of_bad_links(world, cuts if suspects else reports, slow_ids=suspects)


def _only_cuts(reports: _Reports) -> _Reports:
    return {
        broker_id: {
            witness_id: cause for witness_id, cause in witnesses.items() if cause is SlowCause.UNREACHABLE
        }
        for broker_id, witnesses in reports.items()
    }


def _without(reports: _Reports, excluded_ids: Collection[int]) -> _Reports:
    """Return the reports that are neither by nor about these brokers."""
    return {
        broker_id: {
            witness_id: cause for witness_id, cause in witnesses.items() if witness_id not in excluded_ids
        }
        for broker_id, witnesses in reports.items()
        if broker_id not in excluded_ids
    }


def _count_slow_brokers(world: World) -> int:
    """Count the reachable brokers that most of their peers name. These reports outlast the fault by `STABLE_S`."""
    reports = _confirmed_reports(world)
    cut_off = _named_by_majority(world, _only_cuts(reports), _MIN_WITNESSES)
    return len(_named_by_majority(world, reports, _MIN_WITNESSES).keys() - cut_off.keys())


def _named_by_majority(world: World, reports: _Reports, min_witnesses: int) -> dict[int, SlowCause]:
    peers = _live_peers(world)
    suspects: dict[int, SlowCause] = {}
    for broker_id, witnesses in reports.items():
        if len(witnesses) >= min_witnesses and 2 * len(witnesses) > len(peers[broker_id]):
            causes = Counter(witnesses.values())
            if len(causes) > 1:
                del causes[SlowCause.UNREACHABLE]  # `find_suspects` counts the cuts separately.
            suspects[broker_id] = max(sorted(causes), key=causes.__getitem__)
    return suspects


def _confirmed_reports(world: World) -> _Reports:
    """Return what live brokers report about the current processes of live brokers.

    An unreachable broker must confirm the report by naming its witness in turn. Otherwise it is dead, frozen or busy, and
    its Lease decides.
    """
    claims = _claims(world.live, world.leases)
    excused_ids = _excused_ids(world) if claims else set()
    demoted = demoted_id(world.state, world.leases)
    reports: dict[int, dict[int, SlowCause]] = {}
    for ends, claim in claims.items():
        broker_id, witness_id = ends
        if claim.cause is SlowCause.UNREACHABLE:
            may_await_dns = demoted not in ends and not excused_ids.isdisjoint(ends)
            if not _is_cut(claims, *ends) or (may_await_dns and _has_never_worked(claims, *ends)):
                continue
        reports.setdefault(broker_id, {})[witness_id] = claim.cause
    return reports


def _claims(brokers: Iterable[BrokerIdentity], leases: Mapping[int, BrokerLease]) -> _Claims:
    """Return what these brokers report about each other's current processes."""
    incarnations = {broker.broker_id: broker.incarnation for broker in brokers}
    return {
        (peer.broker_id, witness_id): peer
        for witness_id in sorted(incarnations.keys() & leases.keys())
        for peer in leases[witness_id].slow_peers
        if incarnations.get(peer.broker_id) == peer.incarnation
    }


def _is_cut(claims: _Claims, first_id: int, second_id: int) -> bool:
    """Return whether two brokers name each other as unreachable."""
    both = (claims.get((first_id, second_id)), claims.get((second_id, first_id)))
    return all(claim is not None and claim.cause is SlowCause.UNREACHABLE for claim in both)


def _has_never_worked(claims: _Claims, first_id: int, second_id: int) -> bool:
    """Return whether a cut link has never worked.

    One end is enough, because a request that gets no response counts as progress only for the broker that receives it.
    """
    return claims[first_id, second_id].is_never_reached or claims[second_id, first_id].is_never_reached


def _excused_ids(world: World) -> set[int]:
    """Return the brokers whose names may be outdated, and which no follower has to reach."""
    if not world.unresolved:
        return set()
    states = (state for sets in world.sets for slice_ in sets.slices for state, _ in slice_.groups)
    return set(world.unresolved) - {state.leader for state in states if len(state.replicas) > 1}


def has_cut_link(live: Iterable[BrokerIdentity], leases: Mapping[int, BrokerLease]) -> bool:
    """Return whether a broker names another as unreachable, although neither is demoted or draining."""
    claims = _claims((broker for broker in live if not broker.election_rank), leases)
    return any(claim.cause is SlowCause.UNREACHABLE for claim in claims.values())


def _live_peers(world: World) -> defaultdict[int, set[int]]:
    """Return the live brokers that share a partition with each broker."""
    placements = {
        state.replicas for sets in world.sets for slice_ in sets.slices for state, _ in slice_.groups
    }
    peers: defaultdict[int, set[int]] = defaultdict(set)
    for replicas in placements:
        live_ids = world.live_by_id.keys() & replicas
        for broker_id in live_ids:
            peers[broker_id] |= live_ids - {broker_id}
    return peers


def _ends_of_bad_links(world: World, reports: _Reports, slow_ids: Collection[int]) -> dict[int, SlowCause]:
    """Return one of each two brokers that name each other's network. Either one's demotion avoids the link.

    The order of preference is: more bad links, already demoted, slow or draining or new, the higher id.
    """
    links: dict[tuple[int, int], SlowCause] = {}
    for broker_id, witnesses in reports.items():
        for witness_id, cause in witnesses.items():
            if cause in _LINK_CAUSES and reports.get(witness_id, {}).get(broker_id) in _LINK_CAUSES:
                links[broker_id, witness_id] = cause
    link_counts = Counter(broker_id for broker_id, _ in links)
    demoted = demoted_id(world.state, world.leases)

    def preference(end_id: int) -> tuple[int, bool, bool, int]:
        end = world.live_by_id[end_id]
        is_impaired = end_id in slow_ids or end.draining or end.has_new_address
        return link_counts[end_id], end_id == demoted, is_impaired, end_id

    suspects: dict[int, SlowCause] = {}
    for ends, cause in links.items():
        chosen_id = max(ends, key=preference)
        if suspects.get(chosen_id) is not SlowCause.UNREACHABLE:
            suspects[chosen_id] = cause
    return suspects


def _cool_down_s(last: Demotion | None, broker_id: int, now_ms: int) -> float:
    if last is None or not last.has_recovered or last.broker_id == broker_id:
        return 0.0
    return (COOL_DOWN_MS - abs(now_ms - last.ended_at_ms)) / 1000  # The wall clock may have been set back.


def _next_hold_ms(last: Demotion | None, broker_id: int, now_ms: int) -> int:
    if last is None or last.broker_id != broker_id or now_ms - last.ended_at_ms >= RELAPSE_MS:
        return FIRST_HOLD_MS
    hold_ms = HOLD_FACTOR * last.hold_ms if last.has_recovered else last.hold_ms
    return min(max(hold_ms, FIRST_HOLD_MS), MAX_HOLD_MS)


def _was_never_reached(world: World, broker_id: int) -> bool:
    """Return whether none of a broker's cut links has ever worked."""
    claims = _claims(world.live, world.leases)
    peer_ids = [peer_id for peer_id in world.live_by_id if _is_cut(claims, broker_id, peer_id)]
    return all(_has_never_worked(claims, broker_id, peer_id) for peer_id in peer_ids)


def _begin(world: World, last: Demotion | None, broker: BrokerIdentity, cause: SlowCause) -> Step:
    number = last.number + 1 if last is not None else 1
    is_never_reached = cause is SlowCause.UNREACHABLE and _was_never_reached(world, broker.broker_id)
    hold_ms = 0 if is_never_reached else _next_hold_ms(last, broker.broker_id, world.now_ms)
    return _announce(world, Demotion(number, broker.broker_id, broker.incarnation, cause, hold_ms))


def _continue(world: World, current: Demotion, cause: SlowCause | None, healing_for_s: float | None) -> Step:
    """Decide about a demoted broker. `cause` is set while it is a suspect, and `healing_for_s` while it heals."""
    obstacle = _obstacle(world)
    if obstacle is not None:
        return _end(world, current, obstacle)
    if demoted_id(world.state, world.leases) is None:
        return _end(world, current, "its process has stopped")
    if cause is SlowCause.UNREACHABLE and current.cause is not cause:
        return _announce(world, current._replace(cause=cause))  # This cause allows further elections.
    if not current.hold_ms and cause is not SlowCause.UNREACHABLE:
        return _end(world, current, "its peers no longer report it as unreachable")
    if current.cause is SlowCause.UNREACHABLE and cause is not SlowCause.UNREACHABLE:
        # Those elections can lose `acks=1` records, so they must end with the cut.
        return _store(world, current._replace(cause=cause or SlowCause.NETWORK))
    if _would_block_update(world, current.cause):
        return _end(world, current, "a rolling update needs every broker in sync")
    if healing_for_s is None:
        return Step()
    remaining_s = current.hold_ms / 1000 - healing_for_s
    if remaining_s > 0:
        return Step(wake_in_s=remaining_s)
    if current.broker_id not in world.live_by_id:
        return _end(world, current, "it is down")
    return _end(world, current._replace(has_recovered=True), "its peers no longer find it slow")


def _announce(world: World, demotion: Demotion) -> Step:
    notice = Notice(
        CLUSTER, world.cluster_name, Reason.BROKER_DEMOTED.value, _describe(demotion), warning=True
    )
    return _store(world, demotion, notice)


def _end(world: World, demotion: Demotion, why: str) -> Step:
    message = f"broker {demotion.broker_id} is no longer demoted, because {why}"
    notice = Notice(CLUSTER, world.cluster_name, "DemotionEnded", message)
    return _store(world, demotion._replace(ended_at_ms=world.now_ms), notice)


def _store(world: World, demotion: Demotion, *notices: Notice) -> Step:
    """Return the write of the record. It fails if another controller has changed the record."""
    state = world.state
    assert state is not None
    tests, operations = patch_annotation(
        ANNOTATION_DEMOTION, state.demotion, demotion.to_annotation(), has_annotations=state.has_annotations
    )
    return Step(Patch(CLUSTER_STATE, state.name, state.uid, tuple(tests), tuple(operations), notices=notices))


def _describe(demotion: Demotion) -> str:
    return f"broker {demotion.broker_id} is demoted, because {_describe_cause(demotion)}; {_describe_return(demotion)}"


def _describe_cause(demotion: Demotion) -> str:
    if not demotion.hold_ms:
        return "it has had no connection with some peers since it or they started"
    return demotion.cause.describe(demotion.broker_id)


def _describe_return(demotion: Demotion) -> str:
    if not demotion.hold_ms:
        return "it returns as soon as they connect"
    return f"it returns after {demotion.hold_ms // 60_000} min without that fault"


def _describe_present_state(world: World, demotion: Demotion) -> str:
    """Describe the fault that the peers report now. The stored cause may have ended, and becomes `NETWORK` after a cut."""
    cause = _remaining_cause(world, demotion, find_suspects(world, _MIN_WITNESSES))
    if cause is None:
        return (
            f"broker {demotion.broker_id} is demoted for a fault that its peers no longer report; "
            f"{_describe_return(demotion)}."
        )
    return f"{_describe(demotion._replace(cause=cause))}. {_ADVICE[cause]}"


def demotion_problems(world: World) -> Iterator[Problem]:
    """Yield the Cluster's problem while a broker is demoted."""
    demotion = last_demotion(world.state)
    if demotion is None or demoted_id(world.state, world.leases) is None:
        return
    if any(demotion.applies_to(broker) for broker in (*world.live, *world.disconnected)):
        yield Problem(
            Reason.BROKER_DEMOTED,
            f"{_describe_present_state(world, demotion)} {Reason.BROKER_DEMOTED.advice}",
        )
    else:
        # The demotion stays, because a frozen process may resume with the same fault.
        yield Problem(
            Reason.BROKER_DEMOTED,
            f"broker {demotion.broker_id} was demoted and is down now. Check its pod, its node and its volume. "
            "A restart ends the demotion.",
        )
