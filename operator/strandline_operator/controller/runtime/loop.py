"""The controller of one Cluster: it observes, decides and applies, over any ClusterStore.

All state is in the store, so a controller may be killed at any moment and another one continues.

The controller reads the store through a view. Where a lagging watch could cause a wrong decision, the controller first
*lists* the objects, which reads them from the store again (`runtime.relists`).

A *pass* takes a snapshot of the cluster (a `World`), calls `decide`, and writes the resulting actions. Topics share
placement and limits, so one pass decides about all changed topics together. The work queue determines when a pass runs and
which of its writes are sent. Its keys have three priorities:

    ELECTION  keys of the Cluster: a change, a change of the live brokers, or a timer. Its writes are always sent first.
    CHANGE    one key per Topic. Its writes yield to elections, and back off if the store rejects them.
    STATUS    one key per Topic status. After a write the key is delayed for 15 s, unless a condition flips, because
              counters that change constantly would keep an API server busy.

A status *flips* if a condition changes, and not only a count in its message (see `status.conditions.flipped`).

Rebalances are planned from a second queue, because a plan can take seconds.

A *recovery* follows when the store was restored from a backup and is older than the brokers' state. It starts a new era,
and is followed by a hold (see `rollback.hold`).

After 10 s of elections, the next pass also writes the Cluster's status. A pass decides only about changed or pending
topics, so a test requires that each field of the `World` takes part in their selection, or is declared irrelevant to it.
"""

import asyncio
import dataclasses
import logging
import random
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple
from uuid import UUID

from strandline_cluster.access import tenancy
from strandline_cluster.lifecycle.recovery import is_store_older
from strandline_cluster.model import (
    CLUSTER,
    PARTITION_SET,
    PRODUCERS_FREE,
    REBALANCE,
    TOPIC,
    BrokerIdentity,
    BrokerLease,
    Cluster,
    ClusterState,
    PartitionSet,
    Topic,
)
from strandline_cluster.model.partition_set import DEFAULT_GRACE_PERIOD_MS
from strandline_cluster.partitions.demotions import with_demotion
from strandline_cluster.reports.clock_skew import MAX_SKEW_MS
from strandline_cluster.settings import cluster_settings
from strandline_cluster.stores.store import ClusterStore, NotFound, StoreError
from strandline_cluster.views.cache import Change
from strandline_cluster.views.view import CONTROLLER_KINDS, ClusterView
from strandline_operator.controller.actions import Action, Priority
from strandline_operator.controller.brokers.demotion import Demoter, has_cut_link
from strandline_operator.controller.brokers.elections import (
    ELECTION_BATCH_SIZE,
    LeaderBalance,
    expected_brokers,
    preferred_batch_size,
)
from strandline_operator.controller.brokers.liveness import LivenessTracker
from strandline_operator.controller.brokers.new_addresses import NewAddresses
from strandline_operator.controller.brokers.rebalances import make_plan
from strandline_operator.controller.decisions import Decision, DecisionCache, decide
from strandline_operator.controller.runtime.checked_clock import CheckedClock
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.lease_monitor import LeaseMonitor, Observation
from strandline_operator.controller.runtime.probe_writer import write_probes
from strandline_operator.controller.runtime.relists import Relists
from strandline_operator.controller.runtime.reports import Reports
from strandline_operator.controller.runtime.tenant_watches import TenantWatches
from strandline_operator.controller.runtime.work_queue import Key, Result, WorkQueue
from strandline_operator.controller.runtime.writer import Applied, Writer
from strandline_operator.controller.status.api_server import SLOW_WRITE_S
from strandline_operator.controller.status.conditions import is_rejected_as_outsider
from strandline_operator.controller.topics.pending_retention import Delay
from strandline_operator.controller.topics.undelete import topics_to_replace
from strandline_operator.controller.users.tenants import confinements, tenant_statuses
from strandline_operator.controller.world import (
    TopicInventory,
    TopicSets,
    World,
    group_sets,
    read_grace_period_ms,
    unopened_partitions,
)

logger = logging.getLogger(__name__)

# The minimum time between two writes of one object's status, unless a condition flips.
STATUS_INTERVAL_S = 15.0
# Statuses wait while every pass writes something, because most would be outdated at once. This limits the wait.
STATUS_DELAY_MAX_S = 1.0
# Elections postpone the Cluster's status for at most this long, plus the pass that is running.
STATUS_DEADLINE_S = 10.0
# The time between two comparisons with the API server's clock while no pass runs.
_CLOCK_INTERVAL_S = 5.0
# How long the Cluster's status reports a slow write.
SLOW_WRITE_SHOWN_S = 30.0
# Topic statuses wait this long after a full batch of elections. They would double the writes just when brokers and the
# store are busiest, and would delay the next batch.
AFTER_ELECTIONS_S = 3.0
# A new controller waits this long for missing brokers before it places partitions without them or declares them dead.
PLACEMENT_WAIT_S = 10.0
# The time for brokers to delete a topic that was purged early and to report whether that freed enough space.
EARLY_PURGE_INTERVAL_S = 10.0
# How long to wait for the next missing broker before spreading partitions over the others. A cluster that starts for the
# first time or wakes also waits this long before it places partitions.
GATHERING_S = 30.0
# The delay before a rejected plan is computed again.
REPLAN_S = 10.0
# The delay before a stored plan may be computed again. The informer normally shows it by then, which prevents that.
REPLAN_AFTER_WRITE_S = 0.25
# The time between two passes while the store is older than the brokers' state.
RECOVERY_POLL_S = 2.0
# The minimum delay after a failed pass, so that constant changes do not turn a failure into a busy loop.
MIN_RETRY_S = 0.02

# The Cluster's keys in its own queue. Each key starts a pass when it becomes ready.
_PASS = Key(CLUSTER, "", "", "pass")
# While this key is ready, the writes of Topics yield to the next pass.
_ELECT = Key(CLUSTER, "", "", "elect")
# Becomes ready at the time for which the last decision has requested another pass.
_DEADLINE = Key(CLUSTER, "", "", "deadline")
# Becomes ready when the next batch of leaderships may return to their preferred replicas.
_PREFERRED_LEADERS = Key(CLUSTER, "", "", "leaders")
# Becomes ready when a demotion may begin or end.
_DEMOTION = Key(CLUSTER, "", "", "demotion")
# Becomes ready when a wait for a new address ends.
_ADDRESSES = Key(CLUSTER, "", "", "addresses")
# These keys also serve as timers. While one of them is delayed, `_observe` restricts the decisions:
#   _PLACEMENT       New partitions wait for brokers that have not started yet (`PLACEMENT_WAIT_S`).
#   _GATHERING       Partitions are not spread over new brokers while others are missing (`GATHERING_S`).
#   _EARLY_PURGE     No further deleted topic is purged early to free a full disk (`EARLY_PURGE_INTERVAL_S`).
#   _TOPIC_STATUSES  The statuses of Topics are not written (`AFTER_ELECTIONS_S`).
_PLACEMENT = Key(CLUSTER, "", "", "placement")
_GATHERING = Key(CLUSTER, "", "", "gathering")
_EARLY_PURGE = Key(CLUSTER, "", "", "purge")
_TOPIC_STATUSES = Key(CLUSTER, "", "", "statuses")
# While this key is delayed, the Cluster's status reports slow writes.
_SLOW_WRITES = Key(CLUSTER, "", "", "slow")


class _PlanRequest(NamedTuple):
    """A Rebalance to plan, by its key in the queue of plans, and the pass that found that it needs a plan."""

    key: Key
    world: World
    decision: Decision


class Controller:
    """Runs one Cluster until cancelled.

    `monotonic` times Leases and the queue. `now_ms` is the wall clock for timestamps and grace periods.
    `clock` replaces it with a clock that is checked against the API server.

    `observed` is what this process saw of the Leases as a standby. `auto_create_topics` is the default for a new
    cluster. Every `check_interval_s`, an incremental decision is compared with a full one.

    With `is_bucket_empty`, a new Cluster does not search its bucket for a predecessor.
    With `has_users`, a hold does not end by itself before `reports.set_user_differences` is called.
    `address_wait_s` is how long clients may resolve a restarted broker's name to an old address.
    """

    def __init__(
        self,
        store: ClusterStore,
        cluster_name: str,
        *,
        monotonic: Callable[[], float],
        now_ms: Callable[[], int],
        hooks: Hooks,
        observed: Observation | None = None,
        rng: random.Random | None = None,
        placement_wait_s: float = PLACEMENT_WAIT_S,
        auto_create_topics: bool = True,
        check_interval_s: float = 300.0,
        is_bucket_empty: bool = False,
        has_users: bool = False,
        address_wait_s: float = 0.0,
        clock: CheckedClock | None = None,
    ) -> None:
        self.view = ClusterView(store, cluster_name, kinds=CONTROLLER_KINDS, rng=rng)
        # Set while there is nothing to do or to wait for.
        self.quiet = asyncio.Event()
        self._store = store
        self._monotonic = monotonic
        self._clock = clock or CheckedClock(now_ms, monotonic, lambda: None)
        self._hooks = hooks
        self._placement_wait_s = placement_wait_s
        self._auto_create_topics = auto_create_topics
        self._check_interval_s = check_interval_s
        self._checked_at = self._statuses_written_at = monotonic()
        # Since when every decision has left out the Cluster's status because of elections, or None.
        self._status_postponed_at: float | None = None
        self.fallbacks = 0
        """How often a full decision has replaced an incremental one that differed. Each time is a bug."""
        rng = rng or random.SystemRandom()
        self._queue = WorkQueue(monotonic, rng, priority_of=_priority_of, first_retry_s=MIN_RETRY_S)
        self._plans = WorkQueue(monotonic, rng)
        self._is_bucket_empty = is_bucket_empty
        self._has_users = has_users
        self._tenants = TenantWatches(
            store, hooks.open_store, rng, on_topic=self.view.relay, wake=self._enqueue
        )
        self._relists = Relists(self.view, self._tenants)
        self.tenant_statuses: list[dict[str, Any]] = []
        """The usage and limits of each tenant as of the last pass, in the form of `Cluster.status.tenants`."""
        self._writer = Writer(
            store, self.view, hooks.notify, lambda: self._queue.is_ready(_ELECT), self._tenants.store_of
        )
        self._leases = LeaseMonitor(
            self.view, monotonic, lambda: self._enqueue(_ELECT), observed, hooks.probe
        )
        self._balance = LeaderBalance()
        self._demoter = Demoter()
        self._addresses = NewAddresses(address_wait_s)
        self.reports = Reports(request_pass=self._enqueue)
        """Receives the inputs of decisions that are not in the store."""
        self.on_observation: Callable[[], None] = lambda: None
        """Called in every pass. An expired Lease or a broker's report causes a pass, but no change in the view."""
        self._inventory = TopicInventory()
        self._cache = DecisionCache()
        # The request for the plan that is being computed.
        self._to_plan: _PlanRequest | None = None
        # The Topics and PartitionSets that changed since the last pass. None means that the object is gone.
        self._changed: OrderedDict[Key, Topic | PartitionSet | None] = OrderedDict()
        # The grace periods of deleted topics, by topic id.
        self._grace_periods_ms: dict[UUID, int] = {}
        # The brokers that were live at the last observation. None before the first one.
        self._running: frozenset[int] | None = None
        # The brokers that were live at some time since this controller started, or since the last recovery.
        self._ever_live: set[int] = set()
        # The resource version of each broker's Lease at the first pass, or None before that pass.
        self._first_lease_versions: dict[int, str] | None = None

    @property
    def liveness(self) -> LivenessTracker:
        """What this controller knows about the brokers' processes."""
        return self._leases.liveness

    @property
    def is_store_impaired(self) -> bool:
        """Whether most brokers cannot renew their Leases in time, so that no voluntary change should begin."""
        return self.liveness.verdicts(self._monotonic()).is_store_impaired

    def now_ms(self) -> int:
        """Return the wall-clock time that decisions use."""
        return self._clock.compare(self.view.leases.values()).now_ms

    def is_disconnected(self, broker_id: int) -> bool:
        """Return whether a broker responds although its Lease has expired."""
        disconnected = self.liveness.verdicts(self._monotonic()).disconnected
        return any(broker.broker_id == broker_id for broker in disconnected)

    def process_ended(self, broker_id: int, incarnation: str | None = None) -> None:
        """Move a broker's leaderships now instead of after its Lease expires, because its process is known to have ended.

        `incarnation` identifies the process that ended, so that a late call does not affect a broker that has restarted
        since.
        """
        self.liveness.process_ended(broker_id, incarnation)
        self._enqueue(_ELECT)

    def expect_restarts(self, incarnations: Mapping[int, str]) -> None:
        """Before `run`, name restarting brokers by their old incarnations. They keep their partitions while awaited."""
        for broker_id, incarnation in incarnations.items():
            self.liveness.process_ended(broker_id, incarnation)

    def topics_to_replace(self) -> list[TopicSets]:
        """Return the topics that block an undelete as of the last pass, for `reports.set_record_checks`."""
        return list(topics_to_replace(self._cache.world)) if self._cache.world is not None else []

    def topics(self) -> tuple[TopicSets, ...]:
        """Return the stored topics as of the last pass."""
        return self._inventory.sets

    def topic_objects(self) -> tuple[Topic, ...]:
        """Return the Topics of all namespaces."""
        return (*self.view.topic_objects(), *self._tenants.topics())

    def retention_delays(self) -> Mapping[str, Delay]:
        """Return the shorter retentions that wait for the grace period as of the last pass, by topic name."""
        return self._cache.delays

    def holds(self, broker_id: int) -> bool:
        """Return whether a broker holds its Lease, in any phase."""
        return self.liveness.holds(broker_id)

    def live(self) -> Mapping[int, BrokerIdentity]:
        """Return the brokers that may lead and follow, by id."""
        return {broker.broker_id: with_demotion(broker, self.view.state) for broker in self.liveness.live()}

    def new_addresses(self) -> dict[int, float]:
        """Return the brokers that clients may not reach yet, each with the remaining seconds.

        This observes the Leases first, because the caller may run before the controller's next pass.
        """
        now = self._monotonic()
        self._observe_addresses(now)
        return self._addresses.client_waits_s(now)

    def _observe_addresses(self, now: float) -> None:
        leases = [lease for lease in self.view.leases.values() if self.holds(lease.broker_id)]
        self._addresses.observe(leases, self.liveness.live(), now)

    def _start_address_timer(self, now: float) -> None:
        waits_s = [*self._addresses.client_waits_s(now).values(), *self._addresses.peer_waits_s(now).values()]
        if waits_s:
            self._queue.add_after(_ADDRESSES, max(MIN_RETRY_S, min(waits_s)))

    async def run(self) -> None:
        """Run until cancelled. Never raises because of the store or an invalid object."""
        stop_listening = self.view.on_change(self._on_change)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._leases.run(), name="controller-leases")
                group.create_task(self.view.run(), name="controller-view")
                group.create_task(self._run_passes(), name="controller-loop")
                group.create_task(self._await_rebalances(), name="controller-rebalances")
                group.create_task(self._plans.run(self._plan), name="controller-plans")
                group.create_task(self._follow_clock(), name="controller-clock")
                group.create_task(write_probes(self._store, self.view, self.now_ms), name="controller-probes")
        finally:
            stop_listening()
            await self._tenants.close()

    async def _await_rebalances(self) -> None:
        """Run a pass after the first list of Rebalances. Passes do not wait for it, and an empty list causes no change."""
        await self.view.wait_until(lambda view: view.was_attempted(REBALANCE))
        self._enqueue()

    async def _follow_clock(self) -> None:
        """Run a pass when the time jumps or a skew changes, because the queue's deadlines are on the monotonic clock."""
        before = self._clock.compare()
        while True:
            await asyncio.sleep(_CLOCK_INTERVAL_S)
            after = self._clock.compare()
            if after.skew != before.skew or abs(after.now_ms - before.now_ms) > MAX_SKEW_MS:
                self._enqueue()
            before = after

    def _enqueue(self, key: Key = _PASS) -> None:
        self.quiet.clear()
        self._queue.add(key)
        self._leases.wake()

    @property
    def store(self) -> ClusterStore:
        """The store of the Cluster's namespace."""
        return self._store

    def _on_change(self, change: Change) -> None:
        old, new = change.old, change.new
        changed = new if new is not None else old
        if isinstance(changed, Topic):
            self._on_topic_change(changed, change)
        elif change.kind == PARTITION_SET:
            key = Key(PARTITION_SET, "", change.name)
            self._changed[key] = new if isinstance(new, PartitionSet) else None
        elif isinstance(new, ClusterState):
            self._on_state_change(old if isinstance(old, ClusterState) else None, new)
        elif (
            isinstance(old, BrokerLease) and isinstance(new, BrokerLease) and old.slow_peers != new.slow_peers
        ):
            self._enqueue()
        elif (
            isinstance(old, Cluster)
            and isinstance(new, Cluster)
            and old.enforced_authorization != new.enforced_authorization
        ):
            self._enqueue()  # Tenants depend on it, and it can change with the status alone.
        # `outsiders` may reject a Topic from a stale view. That changes only the status, which a pass must correct.
        if change.substantial or (isinstance(new, Topic) and is_rejected_as_outsider(new.status)):
            self._enqueue()

    def _on_topic_change(self, topic: Topic, change: Change) -> None:
        key = Key(TOPIC, topic.meta.namespace, topic.name)
        self._changed[key] = topic if change.new is not None else None
        if not change.substantial:
            return
        # The store may accept the writes for the new spec, so a backoff ends now.
        for task in (key, key._replace(task="status")):
            if self._queue.is_failing(task):
                self._queue.finish(task, Result(requeue_after_s=0.0))

    def _on_state_change(self, old: ClusterState | None, new: ClusterState) -> None:
        old_leaving = old.leaving if old is not None else {}
        if new.leaving != old_leaving:
            self.reports.forget_present()
        if old is None or old.uid != new.uid:
            self.view.forget_lost(PARTITION_SET)  # They belonged to an earlier cluster of this name.
        if old is not None:
            former_tenants = tenancy.recorded_tenants(old).keys() - tenancy.recorded_tenants(new).keys()
            for namespace in former_tenants:
                self._hooks.dismiss(namespace)

    async def _run_passes(self) -> None:
        await self._leases.wait_fresh()
        assert self._leases.started_at is not None
        self._queue.add_after(
            _PLACEMENT, self._leases.started_at + self._placement_wait_s - self._monotonic()
        )
        while True:
            await self._leases.wait_fresh()
            self._queue.drain(Priority.ELECTION)
            started_at, applied = self._monotonic(), Applied()
            try:
                await self._pass(applied)
            except StoreError as error:
                applied.clean, applied.failed = False, True
                logger.warning("a read from the cluster store failed; retrying: %s", error)
            except Exception:
                applied.clean, applied.failed = False, True
                logger.exception("a pass of the controller failed; retrying")
            self._hooks.on_pass(self._monotonic() - started_at, applied.failed)
            self._queue.finish(_PASS, Result(retry=not applied.clean))
            self._note_store_problems(applied)
            if not applied.clean:
                # Ready Topics would cut the backoff short. The next decision enqueues them again.
                self._queue.drain(Priority.CHANGE)
                self._queue.drain(Priority.STATUS)
                await asyncio.sleep(MIN_RETRY_S)
            await self._queue.wait()

    def _note_store_problems(self, applied: Applied) -> None:
        """Let the next pass take the failed, postponed and slow writes of this pass into account."""
        if applied.has_failed_election:
            self._leases.withdraw_verdicts()
        if applied.has_postponed_election and applied.clean:
            self._queue.add(_ELECT)
        if applied.slowest_write_s > SLOW_WRITE_S:
            self._queue.add_after(_SLOW_WRITES, SLOW_WRITE_SHOWN_S)

    async def _pass(self, applied: Applied) -> None:
        """Decide once and write the result, recording the outcome in `applied`.

        The actions are written first. Statuses follow when the actions make no more progress, or after
        `STATUS_DELAY_MAX_S`. Planning and the writes in `Decision.later` wait for a pass that has nothing else to write.
        """
        world = await self._observe_after_lists()
        if world.recovery.is_held and world.recovery.era != self._relists.listed_era:
            return  # The hold began during this pass, and its event has enqueued the next one.
        decision = self._decide(world)
        is_outdated = await self._relists.list_for_new_losses(decision)
        if is_outdated:
            self._enqueue()
            return
        self._start_timers(world, decision)
        self._add_demotion(world, decision)

        self._writer.begin_pass(
            [*decision.actions, *decision.later],
            is_held=world.recovery.is_held,
            has_slow_writes=world.has_slow_writes,
        )
        due_actions = [action for action in decision.actions if not self._is_backing_off(action)]
        await self._apply(due_actions, Priority.CHANGE, applied)
        election_count = sum(action.priority is Priority.ELECTION for action in decision.actions)
        if election_count >= ELECTION_BATCH_SIZE:
            self._queue.add_after(_TOPIC_STATUSES, AFTER_ELECTIONS_S)

        if applied.is_idle:
            self._request_plan(world, decision)
        is_making_progress = applied.clean and not applied.is_idle
        have_statuses_waited = self._monotonic() >= self._statuses_written_at + STATUS_DELAY_MAX_S
        if not is_making_progress or have_statuses_waited or world.is_status_due:
            await self._write_statuses(decision, applied)
        # This check also covers the statuses that were just written.
        if applied.is_idle:
            if decision.quiet:
                self.quiet.set()
            await self._writer.apply(decision.later, applied)
        if applied.written:
            await self._writer.wait_until_seen(applied)
            self._queue.add(_PASS)  # The writes may allow the next step.

    async def _observe_after_lists(self) -> World:
        """Return the world, after listing the objects whose watches may lag because of a recovery or a restore."""
        await self._follow_recovery()
        has_volumes = self.view.state is None and await self._hooks.has_volumes()
        await self._update_inventory()
        has_listed = await self._relists.list_after_restore()
        if has_listed:
            await self._update_inventory()
        world = await self._observe_with_tenants()
        if has_volumes and world.state is None:
            return dataclasses.replace(world, has_volumes=True)
        return world

    def _is_backing_off(self, action: Action) -> bool:
        return action.owner is not None and self._queue.is_delayed(action.owner)

    def _request_plan(self, world: World, decision: Decision) -> None:
        """Start to plan the decision's Rebalance, unless its key is delayed or another plan is being computed."""
        rebalance = decision.unplanned
        if rebalance is None:
            return
        # The key includes the UID, so that a recreated Rebalance starts without a delay.
        key = Key(REBALANCE, rebalance.meta.namespace, rebalance.name, rebalance.uid)
        if not self._plans.is_delayed(key) and self._to_plan is None:
            self._to_plan = _PlanRequest(key, world, decision)
            self._plans.add(key)

    async def _follow_recovery(self) -> None:
        """Poll during a recovery, and await the brokers after it. Raises Unavailable if a list fails."""
        if is_store_older(self.view.state, self.view.leases):
            self._queue.add_after(_DEADLINE, RECOVERY_POLL_S)
        has_recovered = await self._relists.list_for_recovery()
        if has_recovered:
            # Brokers that started during the recovery are about to report `running`. They keep their partitions.
            self._ever_live = set(self.live())
            self._queue.add_after(_PLACEMENT, self._placement_wait_s)

    async def _apply(self, actions: Iterable[Action], priority: Priority, applied: Applied) -> None:
        """Apply the Cluster's own actions, then the Topics' actions in the order of the queue, and requeue the Topics."""
        by_owner: dict[Key | None, list[Action]] = {None: []}
        for action in actions:
            by_owner.setdefault(action.owner, []).append(action)
            if action.owner is not None:
                self._queue.add(action.owner)
        owners = [key for key in self._queue.drain(priority) if key in by_owner]
        ordered_actions = list(by_owner[None])
        for key in owners:
            ordered_actions += by_owner[key]
        await self._writer.apply(ordered_actions, applied)
        for key in owners:
            if key in applied.postponed:
                self._queue.add(key)
                continue
            if key in applied.rejected and not self._queue.is_failing(key):
                self._queue.add(_PASS)  # The next pass reports the rejection in a condition.
            pause_s = STATUS_INTERVAL_S if priority is Priority.STATUS else None
            self._queue.finish(key, Result(retry=key in applied.rejected, requeue_after_s=pause_s))

    async def _write_statuses(self, decision: Decision, applied: Applied) -> None:
        """Write the statuses that their rate limit allows. A flipped condition skips the limit, but not a backoff."""
        self._statuses_written_at = self._monotonic()
        due = []
        for patch, flips in decision.statuses:
            key = patch.owner or Key(patch.kind, "", patch.name, "status")
            is_urgent = flips and not self._queue.is_failing(key)
            if self._queue.is_delayed(key) and not is_urgent:
                continue
            due.append(patch)
            if patch.owner is None:  # `_apply` starts the interval only for statuses that have an owner.
                self._queue.add_after(key, STATUS_INTERVAL_S)
        await self._apply(due, Priority.STATUS, applied)

    def _start_timers(self, world: World, decision: Decision) -> None:
        if not decision.postpones_status:
            self._status_postponed_at = None
        elif self._status_postponed_at is None:
            self._status_postponed_at = self._monotonic()
        if decision.returned:
            self._balance.returned(self._monotonic())
        if decision.returned or not world.returning:
            # Leaderships have just returned to preferred replicas, or must still wait. Schedule the next batch.
            wait_s = self._preferred_leaders_wait_s()
            if wait_s is not None:
                self._queue.add_after(_PREFERRED_LEADERS, wait_s)
        if decision.purges_early:
            self._queue.add_after(_EARLY_PURGE, EARLY_PURGE_INTERVAL_S)
        if decision.wake_at_ms is not None:
            remaining_s = (decision.wake_at_ms - self.now_ms()) / 1000
            # While the time is unconfirmed, a grace period can stay overdue for long.
            min_wait_s = _CLOCK_INTERVAL_S if world.clock_unconfirmed_ms else MIN_RETRY_S
            self._queue.add_after(_DEADLINE, max(min_wait_s, remaining_s))

    def _add_demotion(self, world: World, decision: Decision) -> None:
        """Add the write that begins or ends a demotion, or schedule the pass that will."""
        step = self._demoter.step(world, self._monotonic())
        if step.write is not None:
            decision.actions.append(step.write)
        if step.wake_in_s is not None:
            self._queue.add_after(_DEMOTION, max(MIN_RETRY_S, step.wake_in_s))

    def _decide(self, world: World) -> Decision:
        """Return the decision for a pass, reusing cached results for the topics that have not changed.

        A fault in that cache would otherwise last until a restart. Every `check_interval_s`, the decision is therefore
        also computed without the cache, and that result wins if the two differ.
        """
        decision = decide(world, self._cache)
        if self._monotonic() >= self._checked_at + self._check_interval_s:
            self._checked_at = self._monotonic()
            sets = group_sets(self.view.partition_sets(), self._grace_periods_ms)
            rebuilt_world = dataclasses.replace(
                world, topics=self.topic_objects(), sets=sets, shared_inventory=None
            )
            full_decision = decide(rebuilt_world)
            if full_decision != decision:
                message = "using a full decision, because the incremental one differs; please report this: %s, not %s"
                logger.error(message, _summary(decision), _summary(full_decision))
                self.fallbacks += 1
                self._inventory = rebuilt_world.inventory
                decision = full_decision
        self._cache = decision.cache
        self._inventory.clear_changes()
        return decision

    async def _plan(self, key: Key) -> Result:
        """Plan a Rebalance in a thread. When the key's delay ends, a pass decides whether a plan is still needed."""
        if self._to_plan is None or self._to_plan.key != key:
            self._queue.add(_PASS)
            return Result()
        world, decision = self._to_plan.world, self._to_plan.decision
        assert decision.unplanned is not None
        try:
            writes, has_failed = await asyncio.to_thread(
                make_plan, world, decision.unplanned, decision.factors
            )
            await self._writer.apply([write.patch for write in writes], Applied())
        finally:
            self._to_plan = None
            self._queue.add(_PASS)
        is_rejected = has_failed or Key(REBALANCE, "", key.name) in self._writer.rejections
        return Result(requeue_after_s=REPLAN_S if is_rejected else REPLAN_AFTER_WRITE_S)

    async def _observe_with_tenants(self) -> World:
        """Return the world, after adjusting the watches to its tenants."""
        # With unprocessed changes, the world could show a tenant as listed while it lacks the Topics of that list.
        assert not self._changed, "nothing is awaited between the update of the inventory and the observation"
        cluster = self.view.cluster
        self._tenants.follow_namespaces(is_needed=tenancy.uses_selectors(cluster))
        world = self._observe()
        while world.cluster is not None:
            cluster_address = f"{tenancy.own_namespace(world.cluster)}/{world.cluster_name}"
            has_dropped_tenants = self._tenants.follow_tenants(cluster_address, world.tenancy.tenants)
            if not has_dropped_tenants:
                break
            await self._update_inventory()  # This removes the Topics of former tenants.
            world = self._observe()
        self._hooks.confine(confinements(world))
        self.tenant_statuses = tenant_statuses(world)
        return world

    def _have_renewed(self, leases: list[BrokerLease]) -> bool:
        """Return whether all these Leases have been written since this controller's first pass."""
        first_versions = self._first_lease_versions or {}
        return all(lease.resource_version != first_versions.get(lease.broker_id) for lease in leases)

    def _observe(self) -> World:
        """Update what is known about the brokers' liveness, and return a snapshot of the cluster."""
        self._leases.check_clock()
        now, leases, cluster = self._monotonic(), self.view.leases, self.view.cluster
        self.liveness.observe(leases.values(), now)
        verdicts = self.liveness.verdicts(now)
        self._observe_addresses(now)
        self._start_address_timer(now)
        self.on_observation()
        new_addresses = self._addresses.client_waits_s(now)
        live = tuple(
            with_demotion(broker, self.view.state)._replace(has_new_address=broker.broker_id in new_addresses)
            for broker in verdicts.live
        )
        broker_count = cluster.replicas if cluster is not None else 0
        running = frozenset(broker.broker_id for broker in live)
        if running != self._running:
            self._running = running
            self._ever_live |= running
            self._queue.add_after(_GATHERING, GATHERING_S)
        if self._first_lease_versions is None:
            self._first_lease_versions = {
                lease.broker_id: lease.resource_version for lease in leases.values()
            }
        self._balance.observe(live, expected_brokers(broker_count, leases, self.view.state), now)
        if verdicts.is_store_impaired or verdicts.has_late_broker:
            self._balance.interrupt()  # A preferred replica might not learn of its election.
        if any(broker.has_new_address for broker in live) or has_cut_link(live, leases):
            self._balance.interrupt()  # Clients or followers might not reach a preferred replica.

        are_all_running = running.issuperset(range(broker_count))
        is_starting = self._queue.is_delayed(_PLACEMENT)
        is_gathered = are_all_running or not self._queue.is_delayed(_GATHERING)
        is_settled = are_all_running or not is_starting
        is_first_start = bool(running) and (self.view.state is None or self.view.state.spread_over is None)
        if is_first_start and not is_gathered:
            # The first brokers may start long after the controller. No Rebalance would move partitions to the others.
            is_settled = False
        running_leases = [leases[broker_id] for broker_id in running if broker_id in leases]
        time = self._clock.compare(leases.values())
        return World(
            cluster_name=self.view.cluster_name,
            now_ms=time.now_ms,
            clock_unconfirmed_ms=time.unconfirmed_ms,
            clock_skew=time.skew,
            cluster=cluster,
            topics=self._inventory.topics,
            sets=self._inventory.sets,
            shared_inventory=self._inventory,
            namespaces=self._tenants.labels(),
            listed_tenants=self._tenants.listed,
            is_tenant_list_overdue=self._tenants.is_list_overdue,
            state=self.view.state,
            live=live,
            disconnected=verdicts.disconnected,
            unresolved=frozenset(self._addresses.peer_waits_s(now)),
            is_store_impaired=verdicts.is_store_impaired,
            has_late_broker=verdicts.has_late_broker,
            has_slow_writes=self._queue.is_delayed(_SLOW_WRITES),
            is_status_due=self._is_status_due(now),
            known_brokers=sum(lease.held for lease in leases.values()),
            bootstrap=self.reports.platform.bootstrap,
            outside=(*self.reports.platform.problems, *self.reports.administrator_problems),
            listeners=self.reports.platform.listeners,
            image=self.reports.platform.image,
            bootstrap_ready=self.reports.platform.bootstrap_ready,
            default_authorization=self.reports.platform.default_authorization,
            platform_risks=self.reports.platform.risks,
            auto_create_topics=self._auto_create_topics,
            is_bucket_empty=self._is_bucket_empty,
            present=self.reports.present,
            settled=is_settled,
            has_current_reports=self._have_renewed(running_leases),
            alive=frozenset(filter(self.liveness.holds, leases)),
            leases=dict(leases),
            rebalances=tuple(self.view.rebalances()) if self.view.follows(REBALANCE) else None,
            awaits_rebalances=not self.view.was_attempted(REBALANCE),
            gathered=is_gathered,
            awaited=frozenset(leases.keys() - self._ever_live if is_starting else ()),
            returning=preferred_batch_size(len(live)) if self._preferred_leaders_wait_s() == 0.0 else 0,
            rejected_writes=dict(self._writer.rejections),
            tiers=self.reports.sizes,
            tier_problems=self.reports.tier_problems,
            room=self.reports.free_bytes,
            measurements=self.reports.measurements,
            health=self.reports.health,
            crd_gaps=self.reports.crd_gaps,
            vanished=self.view.provenance.served_slices(),
            record_checks=self.reports.record_checks,
            user_differences=self.reports.user_differences(self._relists.listed_era)
            if self._has_users
            else (),
            defer_topic_statuses=self._queue.is_delayed(_TOPIC_STATUSES),
            full_brokers=self._full_brokers(running_leases),
            storage={lease.broker_id: lease.storage for lease in running_leases},
            unopened=unopened_partitions(running_leases),
        )

    def _is_status_due(self, now: float) -> bool:
        postponed_at = self._status_postponed_at
        return postponed_at is not None and now >= postponed_at + STATUS_DEADLINE_S

    def _full_brokers(self, running_leases: Iterable[BrokerLease]) -> frozenset[int]:
        """Return the brokers whose disks are full or nearly full, unless an early purge is still freeing space."""
        if self._queue.is_delayed(_EARLY_PURGE):
            return frozenset()
        return frozenset(
            lease.broker_id
            for lease in running_leases
            if lease.full or lease.storage.producers != PRODUCERS_FREE
        )

    def _preferred_leaders_wait_s(self) -> float | None:
        """Return the seconds until leaderships may return to preferred replicas, or None if waiting does not help."""
        config = self.view.cluster.config if self.view.cluster is not None else {}
        if not cluster_settings.setting_or_default(config, cluster_settings.AUTO_LEADER_REBALANCE):
            return None
        stable_s = cluster_settings.setting_or_default(
            config, cluster_settings.LEADER_IMBALANCE_CHECK_INTERVAL
        )
        return self._balance.wait_s(self._monotonic(), stable_s)

    async def _update_inventory(self) -> None:
        """Move the changed Topics and PartitionSets into the inventory, in the order of their changes."""
        for topic_id in self._grace_periods_ms.keys() - self._inventory.deleted.keys():
            del self._grace_periods_ms[topic_id]
        while self._changed:
            key, new = next(iter(self._changed.items()))
            grace_period_ms = None
            if isinstance(new, PartitionSet) and new.deleting:
                grace_period_ms = await self._read_grace_period(new)
            if self._changed.get(key) is not new:
                continue  # The object changed again during the read.
            del self._changed[key]
            if isinstance(new, PartitionSet) or key.kind == PARTITION_SET:
                assert not isinstance(new, Topic)
                self._inventory.put_slice(key.name, new, grace_period_ms)
            else:
                self._inventory.put_topic(key.name, new, key.namespace)

    async def _read_grace_period(self, slice_: PartitionSet) -> int:
        """Return the grace period of a deleted topic. It is an annotation that the informer drops, so it is read once."""
        if slice_.topic_id not in self._grace_periods_ms:
            try:
                obj = await self._store.get(PARTITION_SET, slice_.name)
            except NotFound:
                return DEFAULT_GRACE_PERIOD_MS
            self._grace_periods_ms[slice_.topic_id] = read_grace_period_ms(obj)
        return self._grace_periods_ms[slice_.topic_id]


def _priority_of(key: Key) -> Priority:
    if key.kind != TOPIC:
        return Priority.ELECTION
    return Priority.STATUS if key.task else Priority.CHANGE


def _summary(decision: Decision) -> str:
    writes = [*decision.actions, *(status.patch for status in decision.statuses), *decision.later]
    shown = ", ".join(f"{type(write).__name__.lower()} {write.kind} {write.name}" for write in writes[:5])
    return f"{len(writes)} writes ({shown})"
