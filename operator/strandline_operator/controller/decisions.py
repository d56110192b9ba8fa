"""The controller's top-level decision, which turns a snapshot of the cluster (`World`) into writes to the store.

In each pass, the control loop builds a `World`, calls `decide`, and applies the actions in the resulting `Decision`.
`decide` performs no I/O and looks only at the current state, never at the events that led to it. Unfinished work is visible
in the stored objects, so the next pass continues it, even in another process. Two controllers that see the same world
decide the same, and the preconditions of each write let only one of them succeed.

The rules themselves are in other modules. This module calls them in the following order:

1. A recovery from an outdated store, or else elections for partitions that lost a broker. If either has work, the rest
   waits for a later pass. Only the Cluster's status has a deadline that elections cannot postpone. Beside outdated
   brokers (`brokers.outdated`), only the suspension and that status follow.
2. The ClusterState, and topics whose PartitionSets have disappeared (*losses*).
3. The Topics, and then the internal topics.
4. Scaling, reassignments and preferred leaders, and the suspension of the cluster.
5. Purges of deleted topics, and the grace period that delays a shorter retention.
6. The Cluster's status, which reports the problems that the other steps found.

A cluster can have thousands of topics, so a decision is usually *incremental*. Each decision leaves its results for each
topic in a `DecisionCache`. The next one *examines* (decides about) only the topics that have changed or that are *pending*,
which means that they wait for something. It copies the other results from the cache. If an input that affects every topic
changes, such as the set of live brokers, all topics are examined (`_shared_inputs`). Either way, the result must equal that
of a decision without a cache, and the control loop checks that periodically.
"""

import contextlib
import logging
from collections import ChainMap
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from uuid import UUID

from strandline_cluster.access.tenancy import Usage
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    MALFORMED,
    PARTITION_SET,
    TOPIC,
    TOPIC_FINALIZER,
    ClusterState,
    LostPhase,
    Rebalance,
    Topic,
)
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.settings import cluster_settings
from strandline_cluster.settings.topic_config import InvalidTopicConfig
from strandline_operator.controller.actions import Action, Create, Patch, StatusWrite, target_of
from strandline_operator.controller.brokers import suspension
from strandline_operator.controller.brokers.demotion import demotion_problems
from strandline_operator.controller.brokers.elections import (
    Elections,
    decide_urgent,
    has_non_preferred_leader,
)
from strandline_operator.controller.brokers.outdated import outdated_brokers, outdated_problems
from strandline_operator.controller.brokers.rack_record import record_racks
from strandline_operator.controller.brokers.reassignments import Reassigner
from strandline_operator.controller.brokers.rebalances import Goals
from strandline_operator.controller.brokers.scaling import decide_scaling
from strandline_operator.controller.brokers.shared_racks import broker_racks, lacks_racks, shared_racks
from strandline_operator.controller.bucket import restore
from strandline_operator.controller.bucket.flush import flush_status
from strandline_operator.controller.bucket.restore_points import (
    announcement_deadline_ms,
    has_tails,
    point_status,
)
from strandline_operator.controller.rollback import hold, lost_topics, topic_hold
from strandline_operator.controller.rollback.recovery import (
    begin_recovery,
    decide_recovery,
    is_recovering,
    recovery_statuses,
)
from strandline_operator.controller.runtime.work_queue import Key
from strandline_operator.controller.status.api_server import api_server_problems, clock_problems
from strandline_operator.controller.status.bucket_conditions import bucket_findings, bucket_notices
from strandline_operator.controller.status.conditions import Problem, flipped, internal_error, rejection
from strandline_operator.controller.status.crd_problems import crd_problems, first_start_obstacle
from strandline_operator.controller.status.deadlines import next_deadline_ms, platform_problems
from strandline_operator.controller.status.partition_counts import Tally, count
from strandline_operator.controller.status.summaries import cluster_status, status_patch, topic_status
from strandline_operator.controller.topics.internal_topics import InternalOutcome, decide_internal
from strandline_operator.controller.topics.lifecycle import Outcome, decide_topic
from strandline_operator.controller.topics.pending_retention import Delay, with_retention_writes
from strandline_operator.controller.topics.purges import decide_purges
from strandline_operator.controller.topics.retained_topics import is_retained, retained_problems
from strandline_operator.controller.topics.retention_period import decide_period
from strandline_operator.controller.topics.slices import Placer, update_default_min_isr
from strandline_operator.controller.users import tenants
from strandline_operator.controller.users.client_users import lost_user_problems
from strandline_operator.controller.world import ANNOTATION_PAUSED, TopicSets, World, is_paused

logger = logging.getLogger(__name__)

# These problems of a Topic end without a user's help. The controller has something to wait for while a Topic has one, so
# the decision is not `quiet`.
_SELF_RESOLVING_REASONS = {Reason.CREATING, Reason.WAITING_FOR_BROKERS, Reason.RESTORING}
# These problems depend only on the topic's own objects and on the shared inputs. A change of either causes the topic to be
# examined anyway, so a topic that has only such problems need not stay pending.
_CACHEABLE_REASONS = {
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
    Reason.RETENTION_PENDING,  # This also depends on the time and on full disks, which `_waiting_topics` checks.
}


@dataclass(slots=True)
class DecisionCache:
    """The results that one decision passes to the next, so that unchanged topics need not be examined again.

    Topics are identified by their Kafka names unless a field says otherwise. Each decision fills a new cache and leaves the
    previous one unchanged.
    """

    # The world of the decision and its `_shared_inputs`. The next decision compares its own with these to find what has
    # changed. None before the first decision.
    world: World | None = None
    shared_inputs: object = None
    # Topics to examine again even if nothing changes.
    pending: set[str] = field(default_factory=set)
    # Topics whose statuses were not computed, because of `World.defer_topic_statuses`.
    deferred: set[str] = field(default_factory=set)
    # Topics that were rejected because their tenant has too many topics or partitions. The deletion of another topic can
    # make room, so they are examined again when any tenant's usage falls.
    over_limit: set[str] = field(default_factory=set)
    # Copies of `TopicInventory.usage` and `TopicInventory.hidden_usage`. The inventory changes in place, so `world`
    # cannot show the old numbers.
    usage: dict[str, Usage] = field(default_factory=dict)
    hidden_usage: dict[str, Usage] = field(default_factory=dict)
    # Topics that keep records beyond their tenant's retention limits.
    over_retention: set[str] = field(default_factory=set)
    # Topics that have no Topic object.
    retained: set[str] = field(default_factory=set)
    # Topics with a partition whose replicas are in too few racks.
    lacking_racks: set[str] = field(default_factory=set)
    # The topics that have lost partitions. They are examined in every decision.
    losses: dict[str, lost_topics.Loss] = field(default_factory=dict)
    # Topics whose retention was shortened. That deletes records, so the change first waits for a grace period.
    delays: dict[str, Delay] = field(default_factory=dict)
    # Topics whose shorter retention a user has approved, but which is not stored yet. The approval must be kept until it
    # is.
    approved: set[str] = field(default_factory=set)
    # The hold after a recovery keeps possibly outdated Topics from being applied. For each topic that would change when
    # the hold ends, this has descriptions of those changes.
    held: dict[str, list[str]] = field(default_factory=dict)
    # Topics with a partition that is not led by its preferred replica.
    imbalanced: set[str] = field(default_factory=set)
    # The replication factors that topics are moving to, by topic id.
    factors: dict[UUID, int] = field(default_factory=dict)
    # The topic id of each entry in `factors`, by name, so that the entry can be removed when the name is examined again.
    ids: dict[str, UUID] = field(default_factory=dict)
    # The replication factors that internal topics are moving to, by topic id.
    internal_factors: Mapping[UUID, int] = field(default_factory=dict)
    # The statuses of Topics that differ from the stored ones. Status writes are rate-limited, so every decision offers
    # these again until they are stored.
    unwritten: dict[str, list[StatusWrite]] = field(default_factory=dict)
    # The partition counts of all topics, for the Cluster's status.
    tally: Tally = field(default_factory=Tally)


@dataclass(slots=True)
class Decision:
    """What the control loop should write in this pass, and when it should decide again."""

    # The writes to apply now.
    actions: list[Action] = field(default_factory=list)
    # The status writes, which are applied when their rate limit allows.
    statuses: list[StatusWrite] = field(default_factory=list)
    # Writes that are not urgent, such as those for internal topics. They are applied when nothing else is left to do.
    later: list[Action] = field(default_factory=list)
    # Whether the cluster has converged, so that the controller has nothing to do or to wait for.
    quiet: bool = True
    # The wall-clock time at which the result would differ even if no object changed, such as the end of a grace period. The
    # loop decides again at that time. None if there is no such time.
    wake_at_ms: int | None = None
    # Whether `actions` return leaderships to their preferred replicas. The loop then pauses before the next batch.
    returned: bool = False
    # Whether `actions` purge a deleted topic before its grace period ends, to free a full disk. The loop then waits a while
    # before it allows another early purge.
    purges_early: bool = False
    # Whether the Cluster's status was not computed, because elections come first.
    postpones_status: bool = False
    # A Rebalance that has no plan yet. Planning can be slow and must not delay elections, so the caller does it separately.
    unplanned: Rebalance | None = None
    # The replication factors that topics are moving to, by topic id. A plan must assume them.
    factors: Mapping[UUID, int] = field(default_factory=dict)
    # The value to pass to the next call of `decide`.
    cache: DecisionCache = field(default_factory=DecisionCache, compare=False, repr=False)


def decide(world: World, previous: DecisionCache | None = None) -> Decision:
    """Return what the controller should do about `world`. Neither argument is changed.

    `previous` is the `cache` of the last decision, or None to examine all topics. If it is given, `world.inventory.changed`
    must name every topic whose objects have changed since that decision, or the result is stale.
    """
    if is_recovering(world):
        return Decision(decide_recovery(world), recovery_statuses(world), quiet=False)
    # A hold or a suspension limits what may be done. Both adjust the world, so the steps below see the restricted inputs.
    world = suspension.restrict(hold.restrict(world))
    has_elections = not world.suspension.is_stopped
    previous = previous or DecisionCache()
    names, cache = _select_topics(world, previous)
    examined = _sets_named(world, names)

    # Clients wait for elections, so the rest of the decision is left to the next pass.
    if has_elections:
        urgent_elections = decide_urgent(world, filter(world.is_replicated, examined))
        if urgent_elections:
            # The selected topics were not examined in this pass, so the next one must do it.
            cache.pending = names
            decision = Decision(
                [*urgent_elections], quiet=False, postpones_status=not world.is_status_due, cache=cache
            )
            if world.is_status_due:
                _add_status_alone(world, previous, decision)
            return decision
    if outdated_brokers(world):
        return _decide_beside_outdated_brokers(world, previous)
    if lost_topics.is_write_back_due(world):
        return Decision([begin_recovery(world, LostPhase.FREEZING)], quiet=False)
    return _decide_routine(world, names, examined, cache, has_elections=has_elections)


def _decide_beside_outdated_brokers(world: World, previous: DecisionCache) -> Decision:
    """Return only the suspension and the Cluster's status. The cache is empty, so the next decision examines all topics."""
    suspending = suspension.decide_suspension(world)
    actions = [*_decide_cluster_state(world), *suspending.actions]
    decision = Decision(actions, quiet=False, wake_at_ms=suspending.wake_at_ms)
    _add_status_alone(world, previous, decision)
    return decision


def _add_status_alone(world: World, previous: DecisionCache, decision: Decision) -> None:
    """Add the Cluster's status to a decision that skips the routine steps.

    The status needs the problems that the other steps find. Those steps therefore run, and their writes are discarded.
    """
    world = replace(world, defer_topic_statuses=True)
    names, scratch = _select_topics(world, previous)
    routine = _decide_routine(world, names, _sets_named(world, names), scratch, has_elections=False)
    decision.statuses = [status for status in routine.statuses if status.patch.kind == CLUSTER]
    decision.cache.losses = scratch.losses  # The control loop confirms a loss before it writes the status.


def _decide_routine(
    world: World, names: set[str], examined: list[TopicSets], cache: DecisionCache, *, has_elections: bool
) -> Decision:
    """Run steps 2 to 6 for the topics in `names`, which are stored as `examined`, and fill `cache`."""
    decision = Decision(_decide_cluster_state(world), cache=cache)
    placer = Placer(world)
    _decide_losses(world, names, decision)
    decision.actions += tenants.record_grants(world)
    _decide_topics(world, names, placer, decision)

    internal = InternalOutcome() if restore.is_restoring(world) else decide_internal(world, placer)
    decision.later += internal.actions
    decision.later += record_racks(world)
    # The replication factors of internal topics also depend on the Cluster's status, which is not a shared input.
    if internal.factors != cache.internal_factors:
        cache.internal_factors = internal.factors
        names = names | INTERNAL_TOPICS
    decision.factors = ChainMap(dict(internal.factors), cache.factors)

    scaling = decide_scaling(world, has_lost_partitions=bool(cache.losses))
    decision.actions += scaling.actions
    decision.statuses += scaling.statuses
    decision.unplanned = scaling.unplanned
    # A phase without a plan means that planning has met an obstacle, which may last.
    if scaling.unplanned is not None and not scaling.unplanned.status.get("phase"):
        decision.quiet = False
    if has_elections:
        _decide_partitions(world, names, placer, decision, scaling.goals)
    suspending = suspension.decide_suspension(world)
    decision.actions += suspending.actions

    purges, decision.purges_early = decide_purges(world, examined, placer)
    decision.actions += purges
    # A purged topic stays pending until its PartitionSets have been deleted.
    cache.pending |= {sets.topic_name for sets in examined if sets.topic_id in world.purged}
    _decide_default_min_isr(world, examined, decision)
    period = decide_period(world, cache.delays, uses_approval=bool(cache.approved))
    decision.actions += period.actions

    wake_times_ms = [decision.wake_at_ms, scaling.wake_at_ms, suspending.wake_at_ms, period.wake_at_ms]
    wake_times_ms.append(internal.wake_at_ms)
    wake_times_ms += _purge_times_ms(world)
    wake_times_ms += [delay.until_ms for delay in cache.delays.values()]
    decision.wake_at_ms = min((at_ms for at_ms in wake_times_ms if at_ms is not None), default=None)

    _update_tally(world, names, decision)
    _find_shared_racks(world, examined, cache)
    hold_problems = _decide_hold(world, names, decision) if world.recovery.is_held else ()
    problems = (*hold_problems, *internal.problems, *scaling.problems, *period.problems)
    _decide_cluster_status(world, decision, problems, internal)
    if decision.actions or not world.settled or tenants.unlisted(world):
        decision.quiet = False
    return decision


def _decide_default_min_isr(world: World, examined: Iterable[TopicSets], decision: Decision) -> None:
    """Add the writes that update an unset `min.insync.replicas`. A slice with another write waits for the next pass."""
    actions = (*decision.actions, *decision.later)
    written = {
        action.name for action in actions if isinstance(action, Patch) and action.kind == PARTITION_SET
    }
    for sets in _visible_topics(world, examined):
        for patch in update_default_min_isr(sets):
            decision.cache.pending.add(sets.topic_name)
            if patch.name not in written:
                decision.actions.append(patch)


def _sets_named(world: World, names: Iterable[str]) -> list[TopicSets]:
    """Return all stored topics with these names, including deleted ones, ordered by name."""
    return [sets for name in sorted(names) for sets in world.inventory.sets_named(name)]


def _purge_times_ms(world: World) -> list[int]:
    """Return the ends of the grace periods at which deleted topics will be purged."""
    if world.recovery.is_held:
        return []
    return [
        sets.purge_at_ms
        for sets in world.inventory.deleted.values()
        if sets.topic_id not in world.purged and not world.may_be_undeleted(sets)
    ]


def _update_tally(world: World, names: set[str], decision: Decision) -> None:
    """Replace the examined topics' partition counts and sizes in the totals for the Cluster's status."""
    tally = decision.cache.tally
    for name in names:
        served = _visible_topics(world, world.inventory.sets_named(name))
        tally.put(name, [count(sets, world, decision.factors.get(sets.topic_id)) for sets in served])
        tally.bucket.put(name, [world.tiers.get(sets.topic_id) for sets in served])


def _find_shared_racks(world: World, examined: Iterable[TopicSets], cache: DecisionCache) -> None:
    rack_of = broker_racks(world)
    for sets in _visible_topics(world, examined):
        if lacks_racks(sets, rack_of):
            cache.lacking_racks.add(sets.topic_name)


def _wake_no_later_than(decision: Decision, at_ms: int) -> None:
    if not decision.wake_at_ms or at_ms < decision.wake_at_ms:
        decision.wake_at_ms = at_ms


def _select_topics(world: World, previous: DecisionCache) -> tuple[set[str], DecisionCache]:
    """Return the names of the topics to examine, and a new cache that has the results of all other topics."""
    cache = DecisionCache(world, _shared_inputs(world))
    cache.usage = dict(world.inventory.usage)
    cache.hidden_usage = dict(world.inventory.hidden_usage)
    if previous.world is None or cache.shared_inputs != previous.shared_inputs:
        names = world.inventory.names | world.reported_slices.keys() | world.vanished_by_name.keys()
    else:
        names = _changed_topics(previous.world, world) | _waiting_topics(world, previous)
        _copy_results(previous, cache, examined_names=names)
    # A topic that is examined while statuses are deferred gets no status, so it is examined again once they are allowed.
    if world.defer_topic_statuses:
        cache.deferred = previous.deferred | names
    else:
        names |= previous.deferred
    return names, cache


def _changed_topics(before: World, world: World) -> set[str]:
    """Return the names of the topics whose objects, or whose reports from brokers, have changed since `before`."""
    topic_ids = _changed_keys(before.tiers, world.tiers)
    topic_ids |= _changed_keys(before.tier_problems, world.tier_problems)
    topic_ids |= _changed_keys(before.record_checks, world.record_checks)
    topic_ids |= _changed_keys(before.health.topics, world.health.topics)
    if before.state is not world.state:
        topic_ids |= before.purged ^ world.purged
    stored = world.inventory.by_id
    names = {stored[topic_id].topic_name for topic_id in topic_ids if topic_id in stored}
    return names | world.inventory.changed | _changed_keys(before.unopened, world.unopened)


def _waiting_topics(world: World, previous: DecisionCache) -> set[str]:
    """Return the names of the topics whose results may differ although the topics themselves are unchanged."""
    names = set(previous.pending)
    # Topics that have or may have lost partitions are examined in every decision.
    names.update(previous.losses, world.reported_slices, world.vanished_by_name)
    inventory = world.inventory
    if _has_fallen(previous.usage, inventory.usage) or _has_fallen(
        previous.hidden_usage, inventory.hidden_usage
    ):
        names |= previous.over_limit
    for name, delay in previous.delays.items():
        # A full disk may end the grace period of a shorter retention early.
        if delay.until_ms <= world.now_ms or world.full_brokers:
            names.add(name)
    return names


def _copy_results(previous: DecisionCache, cache: DecisionCache, *, examined_names: set[str]) -> None:
    """Copy the previous results into `cache`. The decision then replaces the results of the examined topics."""
    cache.factors = previous.factors.copy()
    cache.ids = previous.ids.copy()
    cache.internal_factors = previous.internal_factors
    cache.imbalanced = previous.imbalanced.copy()
    cache.unwritten = previous.unwritten.copy()
    cache.tally = previous.tally.copy()
    cache.delays = previous.delays.copy()
    cache.approved = previous.approved.copy()
    cache.over_retention = previous.over_retention.copy()
    cache.retained = previous.retained.copy()
    cache.lacking_racks = previous.lacking_racks - examined_names
    cache.over_limit = previous.over_limit - examined_names
    cache.held = {name: changes for name, changes in previous.held.items() if name not in examined_names}


def _has_fallen(before: Mapping[str, Usage], after: Mapping[str, Usage]) -> bool:
    """Return whether any namespace has fewer topics or fewer partitions than before."""
    for namespace, old_usage in before.items():
        new_usage = after.get(namespace, Usage())
        if any(new < old for old, new in zip(old_usage, new_usage, strict=True)):
            return True
    return False


def _decide_losses(world: World, names: set[str], decision: Decision) -> None:
    """Find the lost topics among `names`, and record those that were given up."""
    if restore.is_restoring(world):
        return  # The statuses may describe the cluster that is being restored.
    losses = decision.cache.losses
    for name in sorted(names | INTERNAL_TOPICS):
        with contextlib.suppress(*MALFORMED):  # The Topic reports its own malformed status.
            loss = lost_topics.find_loss(world, name)
            if loss is not None:
                losses[name] = loss
    decision.actions += lost_topics.record_abandoned(world, losses.values())


def _decide_topics(world: World, names: set[str], placer: Placer, decision: Decision) -> None:
    """Add the actions and statuses of the Topics with these topic names to the decision."""
    cache = decision.cache
    for name in sorted(names):
        _forget_results(cache, name)
        if is_retained(world, name):
            cache.retained.add(name)
        earlier_action_count = len(decision.actions)
        owner_writes = list(tenants.record_owners(world, name))
        if owner_writes:
            decision.actions += owner_writes
            cache.pending.add(name)
        for topic in world.inventory.topics_named.get(name, ()):
            is_idle = _reconcile_topic(world, topic, placer, decision)
            if not is_idle:
                cache.pending.add(name)
        # A write of this pass, or the end of the grace period, may bring the topic within its tenant's retention limit.
        is_changing = len(decision.actions) > earlier_action_count or name in cache.delays
        if not is_changing and tenants.exceeds_retention(world, name):
            cache.over_retention.add(name)
    if not world.defer_topic_statuses:
        for name in sorted(cache.unwritten):
            decision.statuses += cache.unwritten[name]


def _forget_results(cache: DecisionCache, name: str) -> None:
    """Remove what `_decide_topics` has cached for a topic name."""
    if name in cache.ids:
        topic_id = cache.ids.pop(name)
        del cache.factors[topic_id]
    cache.unwritten.pop(name, None)
    cache.over_retention.discard(name)
    cache.delays.pop(name, None)
    cache.approved.discard(name)
    cache.retained.discard(name)


def _reconcile_topic(world: World, topic: Topic, placer: Placer, decision: Decision) -> bool:
    """Decide about one Topic, and add its actions, its status and its cache entries to `decision`.

    Return whether the Topic is *idle*, which means that it needs nothing until an input changes. The caller keeps every
    other Topic pending.
    """
    cache = decision.cache
    outcome = _decide_topic_or_report_error(world, topic, placer)
    _add_retention_results(world, topic, outcome, cache)
    outcome.actions = [topic_hold.permit_if_current(world, topic, action) for action in outcome.actions]
    outcome.actions = [tenants.qualify(action, topic) for action in outcome.actions]
    outcome.problems += _rejections(world, outcome.actions)

    owner_key = Key(TOPIC, topic.meta.namespace, topic.name)
    decision.actions += (replace(action, owner=owner_key) for action in outcome.actions)
    if any(problem.reason in _SELF_RESOLVING_REASONS for problem in outcome.problems):
        decision.quiet = False
    if outcome.wake_at_ms is not None:
        _wake_no_later_than(decision, outcome.wake_at_ms)
    elif topic.deleting:
        # A Topic that is being deleted gets no status, because that write would only delay the deletion. It stays pending
        # until it is gone. The exception is a tenant's Topic from which the operator has removed its finalizer, because
        # other finalizers may hold that object indefinitely.
        return topic.is_foreign and TOPIC_FINALIZER not in topic.meta.finalizers

    # Several Topics can name one topic. Only the one that manages it sets its replication factor and reports its
    # partitions.
    is_managing = world.owner(topic.topic_name) is topic and not restore.is_restoring(world)
    sets = world.live_sets(topic.topic_name) if is_managing else None
    if sets is not None and outcome.factor is not None and not outcome.actions:
        cache.factors[sets.topic_id] = outcome.factor
        cache.ids[topic.topic_name] = sets.topic_id
    if any(problem.reason is Reason.TENANT_LIMIT_EXCEEDED for problem in outcome.problems):
        cache.over_limit.add(topic.topic_name)
    is_idle = _is_idle(topic, sets, outcome, placer)
    if world.defer_topic_statuses:
        return is_idle

    write = _topic_status_write(world, topic, sets, outcome)
    if write is None:
        return is_idle
    cache.unwritten.setdefault(topic.topic_name, []).append(write)
    # A condition that changes its value records the time of the change. A cached write would have an outdated time, so the
    # Topic stays pending and its status is computed again.
    return is_idle and not write.flips


def _is_idle(topic: Topic, sets: TopicSets | None, outcome: Outcome, placer: Placer) -> bool:
    """Return whether a Topic has no actions, and only problems that last until one of its inputs changes."""
    if outcome.actions:
        return False
    # A topic that waits for more partitions may get them when another topic frees part of the cluster's partition limit.
    # None of its own inputs changes in that case, so it must stay pending, whatever its problem is.
    is_growing = sets is not None and topic.partitions > sets.partition_count
    for problem in outcome.problems:
        if problem.reason is Reason.TENANT_LIMIT_EXCEEDED:
            # This pass has already counted other new partitions toward the tenants' limits. Their creation may still fail,
            # and this Topic might then fit, so the rejection cannot be cached.
            if placer.tenant_usage:
                return False
        elif is_growing or problem.reason not in _CACHEABLE_REASONS:
            return False
    return True


def _topic_status_write(
    world: World, topic: Topic, sets: TopicSets | None, outcome: Outcome
) -> StatusWrite | None:
    """Return the write of a Topic's status, or None if the stored status is current."""
    try:
        status = topic_status(world, topic, sets, outcome.problems, outcome.factor)
    except Exception as error:
        logger.exception("cannot compute the status of Topic %s", topic.name)
        status = {**topic.status, **topic_status(world, topic, None, [internal_error(error)], None)}
    # The API server drops the fields that an outdated CRD lacks. If they stayed in the status, it would differ from the
    # stored one forever, and would be written again and again.
    status = world.crd_gaps.storable_status(TOPIC, status)
    if status == topic.status:
        return None
    patch = replace(
        status_patch(TOPIC, topic.meta, status),
        namespace=topic.foreign_namespace,
        owner=Key(TOPIC, topic.meta.namespace, topic.name, task="status"),
    )
    return StatusWrite(patch, flipped(topic.status, status))


def _add_retention_results(world: World, topic: Topic, outcome: Outcome, cache: DecisionCache) -> None:
    """Add the writes of the retention grace period to a Topic's outcome, and cache what the Cluster's decision needs."""
    retention = outcome.retention
    outcome.actions = with_retention_writes(world, topic, retention, outcome.actions)
    if retention is None:
        return
    if retention.delay is not None:
        cache.delays[topic.topic_name] = retention.delay
    if retention.uses_approval:
        cache.approved.add(topic.topic_name)


def _decide_hold(world: World, names: set[str], decision: Decision) -> Sequence[Problem]:
    """Compare the examined Topics with the recovered state, and end the hold if nothing prevents that.

    Return the problems that explain why the hold continues. The differences of the other topics come from the cache.
    """
    changes_by_topic = decision.cache.held
    is_rewriting = False
    for name in names:
        try:
            changes = topic_hold.differences(world, name)
        except MALFORMED as error:
            changes = [f"Topic {name} cannot be compared: {error!r}"]
        if changes:
            changes_by_topic[name] = changes
        if _awaits_rewrite(world, name):
            is_rewriting = True
    differences = [change for name in sorted(changes_by_topic) for change in changes_by_topic[name]]
    outcome = hold.decide_hold(world, differences, is_rewriting=is_rewriting)
    decision.actions += outcome.actions
    if world.user_differences is None:
        decision.quiet = False  # The Users have not been compared yet.
    return outcome.problems


def _awaits_rewrite(world: World, name: str) -> bool:
    """Return whether the hold must continue until this topic's Topic has been rewritten.

    A Topic that a Kafka client created has no manifest from which a user could update it, so the controller rewrites it
    from the recovered PartitionSets. If the store rejects that write, the hold does not wait for it.
    """
    topic = world.owner(name)
    if topic is None or not topic_hold.needs_rewrite(world, topic):
        return False
    return Key(TOPIC, "", topic.name) not in world.rejected_writes


def _decide_partitions(
    world: World, names: set[str], placer: Placer, decision: Decision, goals: Goals
) -> None:
    """Add the changes of leaders and replicas to the decision.

    Besides the topics in `names`, this examines the topics that a Rebalance wants to move (`goals`). While leaderships may
    return to their preferred replicas, it also examines the topics that have such a leadership.
    """
    cache = decision.cache
    examined_names = names | {topic_name for topic_name, _partition in goals}
    if world.returning:
        examined_names |= cache.imbalanced
    examined = [sets for sets in _sets_named(world, examined_names) if world.is_replicated(sets)]
    elections = Elections(world, Reassigner(world, placer, decision.factors, goals, examined))
    cache.imbalanced -= examined_names
    for sets in examined:
        patches = list(elections.decide(sets))
        decision.actions += patches
        if patches or not elections.is_idle(sets):
            cache.pending.add(sets.topic_name)
        if has_non_preferred_leader(sets):
            cache.imbalanced.add(sets.topic_name)
    decision.returned = elections.returned > 0


def _shared_inputs(world: World) -> object:
    """Return a value that changes whenever an input changes on which the decision about any topic may depend.

    The value is only compared with that of the previous decision, so its structure has no meaning. An input that topics
    depend on must appear either here or in `_changed_topics` or `_waiting_topics`. Otherwise incremental decisions miss its
    changes.
    """
    cluster, state = world.cluster, world.state
    if cluster is not None:
        # A write of the Cluster's status must not cause all topics to be examined.
        cluster = replace(cluster, status={}, meta=replace(cluster.meta, resource_version=""))
    return (
        cluster,
        (state.broker_configs, state.leaving) if state else None,
        (state.retention_period, state.approved_defaults) if state else None,
        world.live,
        (world.disconnected, world.is_store_impaired),
        (world.health.is_known, world.health.silent),
        world.awaited,
        world.settled,
        world.known_brokers,
        broker_racks(world),
        world.format_version,
        bool(world.leases),
        has_tails(world),
        (world.tenancy.tenants, world.tenancy.obstacle, world.listed_tenants),
        restore.is_restoring(world),
        world.recovery,
        world.crd_gaps,
        (world.abandoned, lost_topics.omitted_partitions(world) > 0),
        (world.suspension.is_stopped, world.suspension.brokers),
    )


def _visible_topics(world: World, topics: Iterable[TopicSets]) -> list[TopicSets]:
    """Return the topics that clients can see."""
    return [sets for sets in topics if not sets.deleting and sets.topic_id not in world.purged]


def _changed_keys[K](old: Mapping[K, object], new: Mapping[K, object]) -> set[K]:
    """Return the keys that were added, changed or removed."""
    if old is new:
        return set()
    return {key for key in old.keys() | new.keys() if old.get(key) != new.get(key)}


def _decide_cluster_state(world: World) -> list[Action]:
    """Return the writes that create the ClusterState, give it a missing cluster id, or cancel its restore.

    The cluster id starts as the UID of the first Cluster object. It is kept in the ClusterState, so that it survives if the
    Cluster object is deleted and created again.
    """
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
        path = "/spec/clusterId"
        operation = {"op": "add", "path": path, "value": cluster_id}
        return [Patch(CLUSTER_STATE, world.state.name, world.state.uid, ((path, None),), (operation,))]
    return restore.cancellation(world)


def _rejections(world: World, actions: Iterable[Action]) -> list[Problem]:
    """Return a problem for the first of these writes that the store rejected on the last attempt."""
    for action in actions:
        response = world.rejected_writes.get(target_of(action))
        if response is not None:
            return [rejection(f"{action.kind} {action.name}", response)]
    return []


def _cluster_rejections(world: World, actions: Sequence[Action]) -> list[Problem]:
    """Return the Cluster's problem for rejected writes. A write for one Topic stalls only that Topic."""
    own_rejections = _rejections(world, (action for action in actions if action.owner is None))
    return own_rejections or [replace(problem, effect=Effect.NOTE) for problem in _rejections(world, actions)]


def _decide_topic_or_report_error(world: World, topic: Topic, placer: Placer) -> Outcome:
    """Decide about one Topic. An exception becomes a condition of that Topic and affects no other."""
    try:
        outcome = topic_hold.decide_held(world, topic)
        if outcome is None:
            outcome = _decide_if_paused_or_restoring(world, topic)
        if outcome is None:
            outcome = decide_topic(world, topic, placer)
    except Exception as error:
        logger.exception("cannot reconcile Topic %s", topic.name)
        return Outcome(problems=[internal_error(error)])
    return outcome


def _decide_if_paused_or_restoring(world: World, topic: Topic) -> Outcome | None:
    """Return the outcome for a Topic that is paused or waits for a restore from the bucket, and otherwise None."""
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
    world: World, decision: Decision, other_problems: Iterable[Problem], internal: InternalOutcome
) -> None:
    """Add the write of the Cluster's status to the decision, unless the stored status is current."""
    cluster, cache = world.cluster, decision.cache
    if cluster is None:
        return
    if tenants.unlisted(world) and not world.is_tenant_list_overdue:
        return  # After a takeover, the status would briefly lose what it shows about the tenants' Topics.
    # If several problems have the same effect, the conditions name the first of them.
    problems = [
        *outdated_problems(world),
        *_config_problems(world),
        *api_server_problems(world),
        *clock_problems(world),
        *demotion_problems(world),
        *platform_problems(world),
        *restore.problems(world),
        *lost_topics.cluster_problems(world, cache.losses),
        *other_problems,
        *shared_racks(world, cache.lacking_racks),
        *_cluster_rejections(world, [*decision.actions, *decision.later]),
        *tenants.cluster_problems(world, cache.over_retention),
        *retained_problems(world, cache.retained),
        *crd_problems(world),
        *lost_user_problems(world.state),
    ]
    status = cluster_status(world, cache.tally, problems)
    deadline_ms = next_deadline_ms(problems, status["conditions"], world.now_ms)
    if deadline_ms is not None:
        _wake_no_later_than(decision, deadline_ms)

    if world.tenancy.tenants:
        status["tenants"] = tenants.tenant_statuses(world)
    # Internal topics are left out of the totals, but their problems are reported.
    for sets in _visible_topics(world, _sets_named(world, INTERNAL_TOPICS)):
        status["topics"] -= 1
        status["partitions"] -= sets.partition_count
    lost_topics.add_to_totals(world, cache.losses.values(), status)
    if internal.partition_counts:
        status[lost_topics.INTERNAL_STATUS_KEY] = dict(internal.partition_counts)
    slices = (slice_ for sets in world.sets for slice_ in sets.slices)
    flush = flush_status(cluster, world.state, world.leases, slices)
    if flush is not None:
        status["flush"] = flush.to_object()
    restore_point = point_status(world)
    if restore_point is not None:
        status["restorePoint"] = restore_point
    overdue_at_ms = announcement_deadline_ms(world)
    if overdue_at_ms is not None and overdue_at_ms > world.now_ms:
        _wake_no_later_than(decision, overdue_at_ms)

    status = world.crd_gaps.storable_status(CLUSTER, status)
    if status == cluster.status:
        return
    findings = bucket_findings(world, cache.tally.bucket.known)
    notices = bucket_notices(cluster.name, cluster.status.get("conditions") or (), findings)
    notices += restore.notices(cluster, status, has_leases=bool(world.leases))
    patch = status_patch(CLUSTER, cluster.meta, status, notices)
    decision.statuses.append(StatusWrite(patch, flipped(cluster.status, status)))


def _config_problems(world: World) -> list[Problem]:
    """Return a problem if the Cluster's `spec.config` is invalid."""
    assert world.cluster is not None
    try:
        cluster_settings.validate(world.cluster.config, tiering=cluster_settings.has_tiering(world))
    except InvalidTopicConfig as error:
        return [Problem(Reason.INVALID_CONFIG, f"spec.config: {error}")]
    return []
