"""Turns a `World` into actions. Pure, level-triggered, and safe to repeat.

Unfinished work is visible in the objects, so the next decision continues it. Two controllers that observe the same world
decide the same, and the tests in each write let only one of them succeed.

With the `cache` of the previous decision, `decide` reaches the same result with less work. It examines only the topics
that changed or are still pending, and examines all topics when an input that they share changes (`_shared_inputs`).
"""

from __future__ import annotations

import contextlib
import logging
from collections import ChainMap
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TypeVar
from uuid import UUID

from strandline_cluster import cluster_settings
from strandline_cluster.internal_topics import INTERNAL_TOPICS
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    MALFORMED,
    TOPIC,
    TOPIC_FINALIZER,
    ClusterState,
    LostPhase,
    Rebalance,
    Topic,
)
from strandline_cluster.reasons import Effect, Reason
from strandline_cluster.tenancy import Usage
from strandline_cluster.topic_config import InvalidTopicConfig
from strandline_operator.controller.actions import Action, Create, Patch, StatusWrite, target_of
from strandline_operator.controller.brokers import suspension
from strandline_operator.controller.brokers.elections import (
    Elections,
    decide_urgent,
    has_non_preferred_leader,
)
from strandline_operator.controller.brokers.reassignments import Reassigner
from strandline_operator.controller.brokers.rebalances import Goals
from strandline_operator.controller.brokers.scaling import decide_scaling
from strandline_operator.controller.bucket import restore
from strandline_operator.controller.bucket.flush import flush_status
from strandline_operator.controller.bucket.restore_points import point_status
from strandline_operator.controller.rollback import hold, lost_topics, topic_hold
from strandline_operator.controller.rollback.recovery import (
    begin_recovery,
    decide_recovery,
    is_recovering,
    recovery_statuses,
)
from strandline_operator.controller.runtime.work_queue import Key
from strandline_operator.controller.status.conditions import Problem, flipped, internal_error, rejection
from strandline_operator.controller.status.crd_problems import crd_problems, first_start_obstacle
from strandline_operator.controller.status.deadlines import next_deadline_ms, platform_problems
from strandline_operator.controller.status.summaries import (
    Tally,
    bucket_findings,
    bucket_notices,
    cluster_status,
    count,
    status_patch,
    topic_status,
)
from strandline_operator.controller.topics.internal_topics import InternalOutcome, decide_internal
from strandline_operator.controller.topics.lifecycle import Outcome, decide_purges, decide_topic
from strandline_operator.controller.topics.pending_retention import Delay, with_retention_writes
from strandline_operator.controller.topics.retained_topics import is_retained, retained_problems
from strandline_operator.controller.topics.retention_period import decide_period
from strandline_operator.controller.topics.slices import Placer
from strandline_operator.controller.users import tenants
from strandline_operator.controller.users.client_users import lost_user_problems
from strandline_operator.controller.world import ANNOTATION_PAUSED, TopicSets, World, is_paused

logger = logging.getLogger(__name__)

K = TypeVar("K")
_TRANSIENT = {Reason.CREATING, Reason.WAITING_FOR_BROKERS, Reason.RESTORING}
# These problems depend only on the topic's own objects and the shared inputs, so they need no polling.
_STABLE = {
    Reason.INVALID_CONFIG,
    Reason.RESOURCE_CONFLICT,
    Reason.NOT_SUPPORTED,
    Reason.NOT_UNDELETED,
    Reason.PREDECESSOR_DELETED,
    Reason.RETENTION_ADOPTED,
    Reason.TOO_FEW_REPLICAS,
    Reason.PAUSED,
    Reason.OUTSIDE_TENANT,
    Reason.TENANCY_SUSPENDED,
    Reason.RESTORING,
    Reason.RECOVERY_HELD,
    Reason.RETENTION_PENDING,  # `_select_topics` checks the deadline and the disks.
}


@dataclass(slots=True)
class DecisionCache:
    """What a decision passes to the next one, by topic name. A decision changes only its own copy."""

    world: World | None = None
    shared_inputs: object = None
    # Topics to examine again even if nothing changes, and topics whose statuses were deferred.
    pending: set[str] = field(default_factory=set)
    deferred: set[str] = field(default_factory=set)
    # Topics above a tenant's limit. They are examined again when the visible or hidden usage of a tenant falls.
    over_limit: set[str] = field(default_factory=set)
    usage: dict[str, Usage] = field(default_factory=dict)
    hidden_usage: dict[str, Usage] = field(default_factory=dict)
    # Topics that keep records beyond their tenant's retention limits.
    over_retention: set[str] = field(default_factory=set)
    # Topics that have no Topic object.
    retained: set[str] = field(default_factory=set)
    # The topics that have lost partitions. They are examined in every decision.
    losses: dict[str, lost_topics.Loss] = field(default_factory=dict)
    # The shorter retentions that wait for the grace period, and the topics whose approved retention is not stored yet.
    delays: dict[str, Delay] = field(default_factory=dict)
    approved: set[str] = field(default_factory=set)
    # During a hold, what its end would do to each topic that differs.
    held: dict[str, list[str]] = field(default_factory=dict)
    # Topics with a partition that is not led by its preferred replica.
    imbalanced: set[str] = field(default_factory=set)
    # The replication factors that topics are moving to, by topic id, and those ids by name.
    factors: dict[UUID, int] = field(default_factory=dict)
    ids: dict[str, UUID] = field(default_factory=dict)
    internal_factors: Mapping[UUID, int] = field(default_factory=dict)
    unwritten: dict[str, list[StatusWrite]] = field(default_factory=dict)
    tally: Tally = field(default_factory=Tally)


@dataclass(slots=True)
class Decision:
    """`actions` are applied now, `statuses` when their rate limit allows, and `later` when nothing else is left to do."""

    actions: list[Action] = field(default_factory=list)
    statuses: list[StatusWrite] = field(default_factory=list)
    later: list[Action] = field(default_factory=list)
    # There is nothing to do or to wait for.
    quiet: bool = True
    # The wall-clock time at which the decision changes by itself: the end of a grace period, or a plan's next move.
    wake_at_ms: int | None = None
    # Leaderships return to preferred replicas.
    returned: bool = False
    # A deleted topic is purged before its grace period ends.
    purges_early: bool = False
    # A Rebalance that needs a plan, and the replication factors that the plan must assume.
    unplanned: Rebalance | None = None
    factors: Mapping[UUID, int] = field(default_factory=dict)
    cache: DecisionCache = field(default_factory=DecisionCache, compare=False, repr=False)


def decide(world: World, previous: DecisionCache | None = None) -> Decision:
    """Return what to do, and change neither argument. `world.inventory.changed` must cover all changes since `previous`."""
    if is_recovering(world):
        return Decision(decide_recovery(world), recovery_statuses(world), quiet=False)
    world = suspension.restrict(hold.restrict(world))
    has_elections = not world.suspension.is_stopped
    names, cache = _select_topics(world, previous or DecisionCache())
    examined = [sets for name in sorted(names) for sets in world.inventory.sets_named(name)]
    if has_elections and (urgent := decide_urgent(world, filter(world.is_replicated, examined))):
        cache.pending = names
        return Decision(actions=[*urgent], quiet=False, cache=cache)
    if lost_topics.is_write_back_due(world):
        return Decision([begin_recovery(world, LostPhase.FREEZING)], quiet=False)
    decision, placer = Decision(_decide_state(world), cache=cache), Placer(world)
    _decide_losses(world, names, decision)
    decision.actions += tenants.record_grants(world)
    _decide_topics(world, names, placer, decision)
    internal = InternalOutcome() if restore.is_restoring(world) else decide_internal(world, placer)
    decision.later += internal.actions
    # The replication factors of internal topics also depend on the Cluster's status, which is not a shared input.
    if internal.factors != cache.internal_factors:
        cache.internal_factors, names = internal.factors, names | INTERNAL_TOPICS
    scaling = decide_scaling(world, has_lost_partitions=bool(cache.losses))
    decision.actions += scaling.actions
    decision.statuses += scaling.statuses
    decision.unplanned = scaling.unplanned
    decision.factors = ChainMap(dict(internal.factors), cache.factors)
    decision.quiet &= scaling.unplanned is None or scaling.unplanned.status.get("phase") == "Refused"
    if has_elections:
        _decide_partitions(world, names, placer, decision, scaling.goals)
    suspending = suspension.decide_suspension(world)
    decision.actions += suspending.actions
    purges, decision.purges_early = decide_purges(world, examined, placer)
    decision.actions += purges
    cache.pending |= {sets.topic_name for sets in examined if sets.topic_id in world.purged}
    period = decide_period(world, cache.delays, uses_approval=bool(cache.approved))
    decision.actions += period.actions
    times = [
        sets.purge_at_ms
        for sets in world.inventory.deleted.values()
        if sets.topic_id not in world.purged
        and not world.may_be_undeleted(sets)
        and not world.recovery.is_held
    ]
    times += (delay.until_ms for delay in cache.delays.values())
    wake_times = (decision.wake_at_ms, scaling.wake_at_ms, suspending.wake_at_ms, period.wake_at_ms)
    times += (at_ms for at_ms in wake_times if at_ms is not None)
    decision.wake_at_ms = min(times, default=None)
    for name in names:
        served = _served(world, world.inventory.sets_named(name))
        cache.tally.put(name, [count(sets, world, decision.factors.get(sets.topic_id)) for sets in served])
        cache.tally.bucket.put(name, [world.tiers.get(sets.topic_id) for sets in served])
    held = _decide_hold(world, names, decision) if world.recovery.is_held else ()
    problems = (*held, *internal.problems, *scaling.problems, *period.problems)
    _decide_cluster_status(world, decision, problems, internal)
    decision.quiet &= not decision.actions and world.settled and not tenants.unlisted(world)
    return decision


def _select_topics(world: World, previous: DecisionCache) -> tuple[set[str], DecisionCache]:
    """Return the names of the topics to examine, and the cache for this decision to update."""
    cache, before = DecisionCache(world, _shared_inputs(world)), previous.world
    cache.usage, cache.hidden_usage = dict(world.inventory.usage), dict(world.inventory.hidden_usage)
    if before is None or cache.shared_inputs != previous.shared_inputs:
        names = world.inventory.names | world.reported_slices.keys() | world.vanished_by_name.keys()
    else:
        cache.factors, cache.ids = previous.factors.copy(), previous.ids.copy()
        cache.imbalanced, cache.unwritten = previous.imbalanced.copy(), previous.unwritten.copy()
        cache.internal_factors, cache.tally = previous.internal_factors, previous.tally.copy()
        ids = _differences(before.tiers, world.tiers)
        ids |= _differences(before.tier_problems, world.tier_problems)
        ids |= _differences(before.record_checks, world.record_checks)
        ids |= _differences(before.health.topics, world.health.topics)
        ids |= before.purged ^ world.purged if before.state is not world.state else set()
        names = {sets.topic_name for one in ids if (sets := world.inventory.by_id.get(one)) is not None}
        names.update(world.inventory.changed, previous.pending, _differences(before.unopened, world.unopened))
        names.update(previous.losses, world.reported_slices, world.vanished_by_name)
        if _has_fallen(previous.usage, cache.usage) or _has_fallen(previous.hidden_usage, cache.hidden_usage):
            names |= previous.over_limit
        cache.delays, cache.approved = previous.delays.copy(), previous.approved.copy()
        names |= {
            name
            for name, delay in cache.delays.items()
            if delay.until_ms <= world.now_ms or world.full_brokers
        }
        cache.over_limit = previous.over_limit - names
        cache.over_retention, cache.retained = previous.over_retention.copy(), previous.retained.copy()
        cache.held = {name: changes for name, changes in previous.held.items() if name not in names}
    if world.defer_topic_statuses:
        cache.deferred = previous.deferred | names
    else:
        names |= previous.deferred
    return names, cache


def _has_fallen(before: Mapping[str, Usage], after: Mapping[str, Usage]) -> bool:
    pairs = (zip(used, after.get(name, Usage()), strict=True) for name, used in before.items())
    return any(new < old for pair in pairs for old, new in pair)


def _decide_losses(world: World, names: set[str], decision: Decision) -> None:
    """Find the lost topics among `names`, and record those that were given up."""
    if restore.is_restoring(world):
        return  # The statuses may describe the cluster that is being restored.
    losses = decision.cache.losses
    for name in sorted(names | INTERNAL_TOPICS):
        with contextlib.suppress(*MALFORMED):  # The Topic reports its own malformed status.
            if (loss := lost_topics.find_loss(world, name)) is not None:
                losses[name] = loss
    decision.actions += lost_topics.record_abandoned(world, losses.values())


def _decide_topics(world: World, names: set[str], placer: Placer, decision: Decision) -> None:
    cache = decision.cache
    for name in sorted(names):
        if name in cache.ids:
            del cache.factors[cache.ids.pop(name)]
        cache.unwritten.pop(name, None)
        cache.over_retention.discard(name)
        cache.delays.pop(name, None)
        cache.approved.discard(name)
        cache.retained.discard(name)
        if is_retained(world, name):
            cache.retained.add(name)
        earlier_actions = len(decision.actions)
        if owners := [*tenants.record_owners(world, name)]:
            decision.actions += owners
            cache.pending.add(name)
        for topic in world.inventory.topics_named.get(name, ()):
            if not _reconcile_topic(world, topic, placer, decision):
                cache.pending.add(name)
        # A write of this pass, or the end of the grace period, may apply the limit.
        is_changing = len(decision.actions) > earlier_actions or name in cache.delays
        if not is_changing and tenants.exceeds_retention(world, name):
            cache.over_retention.add(name)
    if not world.defer_topic_statuses:
        for name in sorted(cache.unwritten):
            decision.statuses += cache.unwritten[name]


def _reconcile_topic(world: World, topic: Topic, placer: Placer, decision: Decision) -> bool:
    """Add a Topic's actions and status to the decision. Return whether the Topic needs nothing until an input changes."""
    key, cache = Key(TOPIC, topic.meta.namespace, topic.name), decision.cache
    outcome = _decide_guarded(world, topic, placer)
    _follow_retention(world, topic, outcome, cache)
    outcome.actions = [topic_hold.permit_if_current(world, topic, action) for action in outcome.actions]
    outcome.actions = [tenants.qualify(action, topic) for action in outcome.actions]
    outcome.problems += _rejections(world, outcome.actions)
    decision.actions += (replace(action, owner=key) for action in outcome.actions)
    decision.quiet &= not any(problem.reason in _TRANSIENT for problem in outcome.problems)
    if outcome.wake_at_ms is not None:
        decision.wake_at_ms = min(outcome.wake_at_ms, decision.wake_at_ms or outcome.wake_at_ms)
    elif topic.deleting:
        # A status write would only delay the deletion. Other finalizers may hold the object indefinitely.
        return topic.is_foreign and TOPIC_FINALIZER not in topic.meta.finalizers
    is_owner = world.owner(topic.topic_name) is topic and not restore.is_restoring(world)
    sets = world.live_sets(topic.topic_name) if is_owner else None
    if sets is not None and outcome.factor is not None and not outcome.actions:
        cache.factors[sets.topic_id] = outcome.factor
        cache.ids[topic.topic_name] = sets.topic_id
    # A topic that is to grow competes with other topics for the partition limit.
    stable = _STABLE if sets is None or topic.partitions <= sets.partition_count else set()
    if any(problem.reason is Reason.TENANT_LIMIT_EXCEEDED for problem in outcome.problems):
        cache.over_limit.add(topic.topic_name)
        if not placer.tenant_usage:  # Otherwise the rejection may depend on a creation that later fails.
            stable = {*stable, Reason.TENANT_LIMIT_EXCEEDED}
    is_idle = not outcome.actions and all(problem.reason in stable for problem in outcome.problems)
    if world.defer_topic_statuses:
        return is_idle
    try:
        status = topic_status(world, topic, sets, outcome.problems, outcome.factor)
    except Exception as error:
        logger.exception("cannot compute the status of Topic %s", topic.name)
        status = {**topic.status, **topic_status(world, topic, None, [internal_error(error)], None)}
    status = world.crd_gaps.storable_status(TOPIC, status)
    if status == topic.status:
        return is_idle
    patch = replace(
        status_patch(TOPIC, topic.meta, status),
        namespace=topic.foreign_namespace,
        owner=key._replace(task="status"),
    )
    write = StatusWrite(patch, flipped(topic.status, status))
    cache.unwritten.setdefault(topic.topic_name, []).append(write)
    # A flipped condition contains the current time, so it cannot be cached.
    return is_idle and not write.flips


def _follow_retention(world: World, topic: Topic, outcome: Outcome, cache: DecisionCache) -> None:
    """Add the writes of the retention grace period to a Topic's outcome, and cache what the Cluster's decision needs."""
    retention = outcome.retention
    outcome.actions = with_retention_writes(world, topic, retention, outcome.actions)
    if retention is not None and retention.delay is not None:
        cache.delays[topic.topic_name] = retention.delay
    if retention is not None and retention.uses_approval:
        cache.approved.add(topic.topic_name)


def _decide_hold(world: World, names: set[str], decision: Decision) -> Sequence[Problem]:
    """Add the end of the hold to the decision, or return why the hold continues."""
    held, is_rewriting = decision.cache.held, False
    for name in names:
        try:
            changes = topic_hold.differences(world, name)
        except MALFORMED as error:
            changes = [f"Topic {name} cannot be compared: {error!r}"]
        if changes:
            held[name] = changes
        if (topic := world.owner(name)) is not None and topic_hold.needs_rewrite(world, topic):
            is_rewriting |= Key(TOPIC, "", topic.name) not in world.rejected_writes
    differences = [change for name in sorted(held) for change in held[name]]
    outcome = hold.decide_hold(world, differences, is_rewriting=is_rewriting)
    decision.actions += outcome.actions
    decision.quiet &= world.user_differences is not None
    return outcome.problems


def _decide_partitions(
    world: World, names: set[str], placer: Placer, decision: Decision, goals: Goals
) -> None:
    """Add the changes of leaders and replicas to the decision."""
    cache = decision.cache
    wanted = names | {topic for topic, _ in goals} | (cache.imbalanced if world.returning else set())
    named = (sets for name in sorted(wanted) for sets in world.inventory.sets_named(name))
    examined = list(filter(world.is_replicated, named))
    elections = Elections(world, Reassigner(world, placer, decision.factors, goals, examined))
    cache.imbalanced -= wanted
    for sets in examined:
        patches = [*elections.decide(sets)]
        decision.actions += patches
        if patches or not elections.is_idle(sets):
            cache.pending.add(sets.topic_name)
        if has_non_preferred_leader(sets):
            cache.imbalanced.add(sets.topic_name)
    decision.returned = elections.returned > 0


def _shared_inputs(world: World) -> object:
    """Return the inputs of every topic's decision. The rest of a world concerns the Cluster or single topics."""
    cluster, state = world.cluster, world.state
    return (
        replace(cluster, status={}, meta=replace(cluster.meta, resource_version="")) if cluster else None,
        (state.broker_configs, state.leaving) if state else None,
        (state.retention_period, state.approved_defaults) if state else None,
        world.live,
        (world.health.is_known, world.health.silent),
        world.awaited,
        world.settled,
        world.known_brokers,
        world.format_version,
        bool(world.leases),
        (world.tenancy.tenants, world.tenancy.obstacle, world.listed_tenants),
        restore.is_restoring(world),
        world.recovery,
        world.crd_gaps,
        (world.abandoned, lost_topics.omitted_partitions(world) > 0),
        (world.suspension.is_stopped, world.suspension.brokers),
    )


def _served(world: World, found: Iterable[TopicSets]) -> list[TopicSets]:
    return [sets for sets in found if not sets.deleting and sets.topic_id not in world.purged]


def _differences(old: Mapping[K, object], new: Mapping[K, object]) -> set[K]:
    """Return the keys that were added, changed or removed."""
    return set() if old is new else {key for key in old.keys() | new.keys() if old.get(key) != new.get(key)}


def _decide_state(world: World) -> list[Action]:
    """Create the ClusterState. It holds the cluster id, which survives a recreation of the Cluster object."""
    if world.cluster is None or first_start_obstacle(world) is not None:
        return []
    cluster_id = str(world.cluster.status.get("clusterId") or world.cluster.uid)
    if world.state is None:
        state = ClusterState(
            cluster=world.cluster_name,
            cluster_id=cluster_id,
            auto_create_topics=world.auto_create_topics,
            restore=restore.initial_status(world),
        )
        return [Create(CLUSTER_STATE, state.to_object())]
    if not world.state.cluster_id:
        path, state = "/spec/clusterId", world.state
        operation = {"op": "add", "path": path, "value": cluster_id}
        return [Patch(CLUSTER_STATE, state.name, state.uid, ((path, None),), (operation,))]
    return restore.cancellation(world)


def _rejections(world: World, actions: Iterable[Action]) -> list[Problem]:
    """Return a problem for the first of these writes that the store rejected on the last attempt."""
    for action in actions:
        response = world.rejected_writes.get(target_of(action))
        if response is not None:
            return [rejection(f"{action.kind} {action.name}", response)]
    return []


def _decide_guarded(world: World, topic: Topic, placer: Placer) -> Outcome:
    """Decide about one Topic. An exception becomes a condition of that Topic and affects no other."""
    try:
        waiting = topic_hold.decide_held(world, topic) or _decide_waiting(world, topic)
        return waiting or decide_topic(world, topic, placer)
    except Exception as error:
        logger.exception("cannot reconcile Topic %s", topic.name)
        return Outcome(problems=[internal_error(error)])


def _decide_waiting(world: World, topic: Topic) -> Outcome | None:
    """Return the decision about a Topic that is paused or waits for a restore from the bucket."""
    if is_paused(topic.meta) and not topic.deleting and tenants.admission_problem(world, topic) is None:
        exists = world.live_sets(topic.topic_name) is not None
        message = (
            f"changes to this Topic are not applied; remove the annotation {ANNOTATION_PAUSED} to resume"
        )
        return Outcome(problems=[Problem(Reason.PAUSED, message, Effect.NOTE if exists else Effect.WAITING)])
    if restore.holds(world, topic):
        return Outcome(problems=[restore.topic_problem(world)])
    return None


def _decide_cluster_status(
    world: World, decision: Decision, found: Iterable[Problem], internal: InternalOutcome
) -> None:
    tally = decision.cache.tally
    if world.cluster is None:
        return
    rejections = _rejections(world, (*decision.actions, *decision.later))
    problems = [*_cluster_problems(world), *platform_problems(world), *restore.problems(world)]
    problems += [*lost_topics.cluster_problems(world, decision.cache.losses), *found, *rejections]
    problems += tenants.cluster_problems(world, decision.cache.over_retention)
    problems += [*retained_problems(world, decision.cache.retained), *crd_problems(world)]
    problems += lost_user_problems(world.state)
    status = cluster_status(world, tally, problems)
    if (deadline_ms := next_deadline_ms(problems, status["conditions"], world.now_ms)) is not None:
        decision.wake_at_ms = min(deadline_ms, decision.wake_at_ms or deadline_ms)
    if world.tenancy.tenants:
        status["tenants"] = tenants.tenant_statuses(world)
    # Internal topics are left out of the totals, but their problems are reported.
    for sets in _served(world, (s for name in INTERNAL_TOPICS for s in world.inventory.sets_named(name))):
        status["topics"] -= 1
        status["partitions"] -= sets.partition_count
    lost_topics.add_to_totals(world, decision.cache.losses.values(), status)
    if internal.partition_counts:
        status[lost_topics.INTERNAL_STATUS_KEY] = dict(internal.partition_counts)
    slices = (part for sets in world.sets for part in sets.slices)
    if (flush := flush_status(world.cluster, world.state, world.leases, slices)) is not None:
        status["flush"] = flush.to_object()
    if (point := point_status(world)) is not None:
        status["restorePoint"] = point
    status = world.crd_gaps.storable_status(CLUSTER, status)
    if status != world.cluster.status:
        cluster = world.cluster
        findings = bucket_findings(world, tally.bucket.known)
        notices = bucket_notices(cluster.name, cluster.status.get("conditions") or (), findings)
        notices += restore.notices(cluster, status, has_leases=bool(world.leases))
        patch = status_patch(CLUSTER, cluster.meta, status, notices)
        decision.statuses.append(StatusWrite(patch, flipped(cluster.status, status)))


def _cluster_problems(world: World) -> list[Problem]:
    assert world.cluster is not None
    try:
        cluster_settings.validate(world.cluster.config, tiering=cluster_settings.has_tiering(world))
    except InvalidTopicConfig as error:
        return [Problem(Reason.INVALID_CONFIG, f"spec.config: {error}")]
    return []
