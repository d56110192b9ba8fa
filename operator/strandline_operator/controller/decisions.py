"""What to do about one Cluster now: from a `World` to actions. Level-triggered, safe to repeat.

`decide` looks at everything and remembers nothing: whatever is half done shows in the objects, and the next decision goes
on from there. Two controllers that decide from the same world decide the same, and the tests in each write let one of them
win.

`Decider` decides the same with less work: again about topics of which something changed, and about those in which something
was left to do or to wait for. A topic at rest needs nothing until one of its objects changes, or what all topics depend on
(`_surroundings`); then everything is looked at.
"""

from __future__ import annotations

import logging
from collections import ChainMap
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import TypeVar
from uuid import UUID

from strandline_broker.cluster import cluster_settings
from strandline_broker.cluster.internal_topics import INTERNAL_TOPICS
from strandline_broker.cluster.model import CLUSTER, CLUSTER_STATE, TOPIC, ClusterState, Rebalance, Topic
from strandline_broker.cluster.topic_config import InvalidTopicConfig
from strandline_operator.controller.actions import Action, Create, Patch, StatusWrite
from strandline_operator.controller.conditions import Reason, Trouble, flipped, refusal
from strandline_operator.controller.elections import Elections, decide_urgent, is_led_elsewhere
from strandline_operator.controller.internal_topics import STATUS_KEY, InternalOutcome, decide_internal
from strandline_operator.controller.reassignments import Reassigner
from strandline_operator.controller.scaling import decide_scaling
from strandline_operator.controller.slices import Placer
from strandline_operator.controller.status import (
    Tally,
    bucket_findings,
    bucket_notices,
    cluster_status,
    count,
    status_patch,
    topic_status,
)
from strandline_operator.controller.tier_figures import Figures, Troubles
from strandline_operator.controller.topics import Outcome, decide_purges, decide_topic
from strandline_operator.controller.world import ANNOTATION_PAUSED, TopicSets, World, is_paused

logger = logging.getLogger(__name__)

K = TypeVar("K")
_TRANSIENT = {Reason.CREATING, Reason.WAITING_FOR_BROKERS}


@dataclass(slots=True)
class Decision:
    """The result: `actions` to apply now, `statuses` to write when pacing allows, `later` when nothing else is left to do.

    `quiet` says that nothing is left to do or to wait for; `wake_at_ms` is the wall-clock time at which time alone
    changes the decision (the end of a grace period, the next move of a plan). `returned` says that leaderships return to
    preferred replicas, `made_room` that a deleted topic is erased before its time.
    """

    actions: list[Action] = field(default_factory=list)
    statuses: list[StatusWrite] = field(default_factory=list)
    later: list[Action] = field(default_factory=list)
    quiet: bool = True
    wake_at_ms: int | None = None
    returned: bool = False
    made_room: bool = False
    # A Rebalance that needs a plan, and the numbers of replicas that topics are to have meanwhile.
    unplanned: Rebalance | None = None
    factors: Mapping[UUID, int] = field(default_factory=dict)


def decide(world: World) -> Decision:
    """Return what to do in this world."""
    return Decider().decide(world)


class Decider:
    """Decides about one Cluster again and again.

    It takes note of what `world.inventory` says has changed, so there is one Decider for each inventory.
    """

    def __init__(self) -> None:
        self._surroundings: object = None
        # Names of topics that have to be looked at again even if nothing changes, and of those that another broker leads
        # than should.
        self._restless: set[str] = set()
        self._elsewhere: set[str] = set()
        # The numbers of replicas that topics are to have, by id, and the ids by name.
        self._factors: dict[UUID, int] = {}
        self._ids: dict[str, UUID] = {}
        self._tally = Tally()
        # Statuses that are still to be written, by the topic's name.
        self._unwritten: dict[str, list[StatusWrite]] = {}
        # Names of topics whose statuses were not worked out, because statuses waited.
        self._put_off: set[str] = set()
        # What was known of topics beside their objects.
        self._tiers: Figures = {}
        self._tier_troubles: Troubles = {}
        self._unopened: Mapping[str, frozenset[int]] = {}
        self._purged: frozenset[UUID] = frozenset()

    def decide(self, world: World) -> Decision:
        """Return what to do in this world."""
        names = self._due(world)
        # Should anything go wrong on the way, they are looked at again.
        self._restless = names
        looked_at = [sets for name in sorted(names) for sets in world.inventory.sets_named(name)]
        urgent = decide_urgent(world, filter(world.is_replicated, looked_at))
        if urgent:
            return Decision(actions=[*urgent], quiet=False)
        decision = Decision()
        decision.actions += _decide_state(world)
        placer = Placer(world)
        restless = self._decide_topics(world, names, placer, decision)
        internal = decide_internal(world, placer)
        decision.later += internal.actions
        scaling = decide_scaling(world)
        decision.actions += scaling.actions
        decision.statuses += scaling.statuses
        decision.unplanned = scaling.unplanned
        decision.factors = ChainMap(dict(internal.factors), self._factors)
        decision.quiet &= scaling.unplanned is None or scaling.unplanned.status.get("phase") == "Refused"
        restless |= self._decide_partitions(world, names, placer, decision, scaling.goals)
        purges, decision.made_room = decide_purges(world, looked_at)
        decision.actions += purges
        restless |= {sets.topic_name for sets in looked_at if sets.topic_id in world.purged}
        times = [
            sets.purge_at_ms for sets in world.inventory.deleted.values() if sets.topic_id not in world.purged
        ]
        times += [scaling.wake_at_ms] if scaling.wake_at_ms is not None else []
        decision.wake_at_ms = min(times, default=None)
        for name in names:
            served = _served(world, world.inventory.sets_named(name))
            self._tally.put(
                name, tuple(count(sets, world, decision.factors.get(sets.topic_id)) for sets in served)
            )
            self._tally.bucket.put(name, [world.tiers.get(sets.topic_id) for sets in served])
        _decide_cluster_status(
            world, decision, (*internal.troubles, *scaling.troubles), internal, self._tally
        )
        decision.quiet &= not decision.actions and world.settled
        self._restless = restless
        return decision

    def _due(self, world: World) -> set[str]:
        """Return the names of the topics to look at, and remember what this world is like."""
        inventory = world.inventory
        names, inventory.changed = inventory.changed, set()
        surroundings = _surroundings(world)
        if surroundings != self._surroundings:
            self._surroundings = surroundings
            self._elsewhere, self._tally = set(), Tally()
            self._factors, self._ids, self._unwritten = {}, {}, {}
            names = inventory.names
        else:
            ids = (
                *_differences(self._tiers, world.tiers),
                *_differences(self._tier_troubles, world.tier_troubles),
                *(self._purged ^ world.purged if self._purged is not world.purged else ()),
            )
            names |= {sets.topic_name for one in ids if (sets := inventory.by_id.get(one)) is not None}
            names |= {*_differences(self._unopened, world.unopened)}
            names |= self._restless
        if world.topic_statuses_wait:
            self._put_off |= names
        else:
            names, self._put_off = names | self._put_off, set()
        self._tiers, self._tier_troubles = world.tiers, world.tier_troubles
        self._unopened, self._purged = world.unopened, world.purged
        return names | INTERNAL_TOPICS

    def _decide_topics(self, world: World, names: set[str], placer: Placer, decision: Decision) -> set[str]:
        """Decide about Topic objects; return the names of those that do not rest."""
        restless = set()
        for name in sorted(names):
            if name in self._ids:
                del self._factors[self._ids.pop(name)]
            self._unwritten.pop(name, None)
            for topic in world.inventory.topics_named.get(name, ()):
                if not self._decide_topic(world, topic, placer, decision):
                    restless.add(name)
        if not world.topic_statuses_wait:
            for name in sorted(self._unwritten):
                decision.statuses += self._unwritten[name]
        return restless

    def _decide_topic(self, world: World, topic: Topic, placer: Placer, decision: Decision) -> bool:
        """Decide about one Topic object; return whether it rests."""
        outcome = _decide_guarded(world, topic, placer)
        outcome.troubles += _refusals(world, outcome.actions)
        decision.actions += outcome.actions
        decision.quiet &= not any(trouble.reason in _TRANSIENT for trouble in outcome.troubles)
        if topic.deleting:
            return False  # about to go; a status would only delay it
        owned = world.owner(topic.topic_name) is topic
        sets = world.live_sets(topic.topic_name) if owned else None
        if sets is not None and outcome.factor is not None and not outcome.actions:
            self._factors[sets.topic_id] = outcome.factor
            self._ids[topic.topic_name] = sets.topic_id
        rests = not outcome.actions and not outcome.troubles
        if world.topic_statuses_wait:
            return rests
        status = topic_status(world, topic, sets, outcome.troubles, outcome.factor)
        if status != topic.status:
            patch = status_patch(TOPIC, topic.name, topic.uid, topic.meta.generation, status)
            write = StatusWrite(patch, flipped(topic.status, status))
            self._unwritten.setdefault(topic.topic_name, []).append(write)
            if write.flips:
                return False  # it says when that was; any other is the same until its turn comes
        return rests

    def _decide_partitions(
        self,
        world: World,
        names: set[str],
        placer: Placer,
        decision: Decision,
        goals: Mapping[tuple[str, int], tuple[int, ...]],
    ) -> set[str]:
        """Decide about leaders and replicas; return the names of the topics that do not rest."""
        wanted = names | {topic for topic, _ in goals}
        if world.returning:
            wanted |= self._elsewhere
        named = (sets for name in sorted(wanted) for sets in world.inventory.sets_named(name))
        looked_at = list(filter(world.is_replicated, named))
        elections = Elections(world, Reassigner(world, placer, decision.factors, goals, looked_at))
        self._elsewhere -= wanted
        restless = set()
        for sets in looked_at:
            patches = [*elections.decide(sets)]
            decision.actions += patches
            if patches or not elections.rests(sets):
                restless.add(sets.topic_name)
            if is_led_elsewhere(sets):
                self._elsewhere.add(sets.topic_name)
        decision.returned = elections.returned > 0
        return restless


def _surroundings(world: World) -> object:
    """Return what decisions about every topic depend on. What else is in a world concerns the Cluster or single topics."""
    cluster, state = world.cluster, world.state
    return (
        replace(cluster, status={}, meta=replace(cluster.meta, resource_version="")) if cluster else None,
        (state.broker_configs, state.leaving) if state else None,
        world.live,
        world.awaited,
        world.settled,
        world.known_brokers,
        world.format_version,
    )


def _served(world: World, found: Iterable[TopicSets]) -> list[TopicSets]:
    return [sets for sets in found if not sets.deleting and sets.topic_id not in world.purged]


def _differences(former: Mapping[K, object], new: Mapping[K, object]) -> Iterator[K]:
    """Yield the keys that have another value than before, or had one, or got one."""
    if former is new:
        return
    for key, value in new.items():
        if former.get(key) != value:
            yield key
    yield from former.keys() - new.keys()


def _decide_state(world: World) -> list[Action]:
    """Make the ClusterState, which gives the cluster an id for good: whatever Cluster object comes later, it stays."""
    if world.cluster is None:
        return []
    cluster_id = str(world.cluster.status.get("clusterId") or world.cluster.uid)
    if world.state is None:
        state = ClusterState(
            cluster=world.cluster_name, cluster_id=cluster_id, auto_create_topics=world.auto_create_topics
        )
        return [Create(CLUSTER_STATE, state.to_object())]
    if not world.state.cluster_id:
        path, state = "/spec/clusterId", world.state
        operation = {"op": "add", "path": path, "value": cluster_id}
        return [Patch(CLUSTER_STATE, state.name, state.uid, ((path, None),), (operation,))]
    return []


def _refusals(world: World, actions: Iterable[Action]) -> list[Trouble]:
    """Return the first of these writes that the store refused the last time."""
    for action in actions:
        answer = world.refused.get((action.kind, action.name))
        if answer is not None:
            return [refusal(f"{action.kind} {action.name}", answer)]
    return []


def _decide_guarded(world: World, topic: Topic, placer: Placer) -> Outcome:
    """Decide about one Topic; one that cannot be decided about says so and harms no other."""
    if is_paused(topic.meta) and not topic.deleting:
        outcome = Outcome()
        exists = world.live_sets(topic.topic_name) is not None
        message = (
            f"changes of this Topic are not carried out; remove the annotation {ANNOTATION_PAUSED} to go on"
        )
        outcome.troubles.append(Trouble(Reason.PAUSED, message, ready=exists, note=exists))
        return outcome
    try:
        return decide_topic(world, topic, placer)
    except Exception as error:
        logger.exception("no decision about Topic %s", topic.name)
        outcome = Outcome()
        message = f"this version cannot handle the object: {error!r}; check its spec, and report it if that is in order"
        outcome.troubles.append(Trouble(Reason.INTERNAL_ERROR, message, stalled=True))
        return outcome


def _decide_cluster_status(
    world: World,
    decision: Decision,
    found: Iterable[Trouble],
    internal: InternalOutcome,
    tally: Tally,
) -> None:
    if world.cluster is None:
        return
    refusals = _refusals(world, (*decision.actions, *decision.later))
    troubles = [*_cluster_troubles(world), *world.outside, *found, *refusals]
    status = cluster_status(world, tally, troubles)
    # What needs no user's attention is not counted; what is wrong with it is.
    for sets in _served(world, (s for name in INTERNAL_TOPICS for s in world.inventory.sets_named(name))):
        status["topics"] -= 1
        status["partitions"] -= sets.partition_count
    if internal.made:
        status[STATUS_KEY] = dict(internal.made)
    if status != world.cluster.status:
        cluster = world.cluster
        findings = bucket_findings(world, tally.bucket.known)
        notices = bucket_notices(cluster.name, cluster.status.get("conditions") or (), findings)
        patch = status_patch(CLUSTER, cluster.name, cluster.uid, cluster.meta.generation, status, notices)
        decision.statuses.append(StatusWrite(patch, flipped(cluster.status, status)))


def _cluster_troubles(world: World) -> list[Trouble]:
    assert world.cluster is not None
    troubles = []
    try:
        cluster_settings.validate(world.cluster.config, tiering=cluster_settings.has_tiering(world))
    except InvalidTopicConfig as error:
        troubles.append(Trouble(Reason.INVALID_CONFIG, f"spec.config: {error}", stalled=True))
    return troubles
