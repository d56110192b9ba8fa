"""The controller of one Cluster: it observes, decides and applies, over any ClusterStore.

All state is in the store, so a controller may be killed at any moment and another one continues.

Topics share placement and limits, so one pass decides about all changed topics together. The work queue determines when a
pass runs and which of its writes are sent:

    ELECTION  keys of the Cluster: a change, a change of the live brokers, or a timer. Its writes are always sent first.
    CHANGE    one key per Topic. Its writes yield to elections, and back off if the store rejects them.
    STATUS    one key per Topic status. After a write the key is delayed for 15 s, unless a condition flips, because
              counters that change constantly would keep an API server busy.

Rebalances are planned from a second queue, because a plan can take seconds.
"""

from __future__ import annotations

import asyncio
import dataclasses
import logging
import random
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any
from uuid import UUID

from strandline_cluster import cluster_settings, tenancy
from strandline_cluster.cache import Change
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    PARTITION_SET,
    PRODUCERS_FREE,
    REBALANCE,
    TOPIC,
    BrokerIdentity,
    ClusterState,
    PartitionSet,
    Topic,
)
from strandline_cluster.recovery import is_store_older, recovery_of
from strandline_cluster.store import ClusterStore, NotFound, StoreError, Unavailable
from strandline_cluster.view import CONTROLLER_KINDS, ClusterView
from strandline_operator.controller.actions import Action, Notice, Priority
from strandline_operator.controller.brokers.elections import (
    ELECTION_BATCH_SIZE,
    LeaderBalance,
    expected_brokers,
    preferred_batch_size,
)
from strandline_operator.controller.brokers.liveness import LivenessTracker
from strandline_operator.controller.brokers.rebalances import make_plan
from strandline_operator.controller.bucket.restore import is_restored
from strandline_operator.controller.decisions import Decision, DecisionCache, decide
from strandline_operator.controller.runtime.lease_monitor import LeaseMonitor, Observation
from strandline_operator.controller.runtime.probe_writer import write_probes
from strandline_operator.controller.runtime.reports import Reports
from strandline_operator.controller.runtime.tenant_watches import TenantWatches
from strandline_operator.controller.runtime.work_queue import Key, Result, WorkQueue
from strandline_operator.controller.runtime.writer import Applied, Writer
from strandline_operator.controller.status.conditions import is_rejected_as_outsider
from strandline_operator.controller.topics.pending_retention import Delay
from strandline_operator.controller.topics.undelete import topics_to_replace
from strandline_operator.controller.users.tenants import confinements, tenant_statuses
from strandline_operator.controller.world import (
    DEFAULT_GRACE_PERIOD_MS,
    Inventory,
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

# The Cluster's keys in its own queue. Each starts a pass, and the last four also restrict decisions while they are delayed.
_PASS, _ELECT, _DEADLINE, _PREFERRED_LEADERS, _PLACEMENT, _GATHERING, _EARLY_PURGE, _TOPIC_STATUSES = (
    Key(CLUSTER, "", "", task)
    for task in ("pass", "elect", "deadline", "leaders", "placement", "gathering", "purge", "statuses")
)


class Controller:
    """Runs one Cluster until cancelled.

    `monotonic` times Leases and the queue. `now_ms` is the wall clock for timestamps and grace periods.

    `notify` must not block. `observed` is what this process saw of the Leases as a standby. `on_pass` receives the
    duration of each pass and whether it failed. `auto_create_topics` is the default for a new cluster. Every
    `check_interval_s`, an incremental decision is compared with a full one.

    `open_store` gives access to a tenant's namespace, and `dismiss` is called with a namespace that is no longer a
    tenant. `confine` receives the limits of the tenants' Users in every pass.

    `has_volumes` reports whether brokers' volumes exist. It is called only before the ClusterState is created.
    With `has_users`, a hold does not end by itself before `reports.set_user_differences` is called.
    """

    def __init__(
        self,
        store: ClusterStore,
        cluster_name: str,
        *,
        monotonic: Callable[[], float],
        now_ms: Callable[[], int],
        notify: Callable[[Notice], None],
        observed: Observation | None = None,
        on_pass: Callable[[float, bool], None] = lambda duration_s, failed: None,
        rng: random.Random | None = None,
        placement_wait_s: float = PLACEMENT_WAIT_S,
        auto_create_topics: bool = True,
        check_interval_s: float = 300.0,
        open_store: Callable[[str], ClusterStore] | None = None,
        dismiss: Callable[[str], None] = lambda _: None,
        confine: Callable[[Mapping[str, tenancy.Confinement]], None] = lambda _: None,
        has_volumes: Callable[[], Awaitable[bool]] | None = None,
        has_users: bool = False,
    ) -> None:
        self.view = ClusterView(store, cluster_name, kinds=CONTROLLER_KINDS, rng=rng)
        # Set while there is nothing to do or to wait for.
        self.quiet = asyncio.Event()
        self._store = store
        self._monotonic = monotonic
        self._now_ms = now_ms
        self._on_pass = on_pass
        self._placement_wait_s = placement_wait_s
        self._auto_create_topics = auto_create_topics
        self._check_interval_s = check_interval_s
        self._checked_at = self._statuses_written_at = monotonic()
        self.fallbacks = 0
        """How often a full decision has replaced an incremental one that differed. Each time is a bug."""
        rng = rng or random.SystemRandom()
        self._has_listed_restore = self._was_recovering = False
        self._listed_losses: frozenset[str] = frozenset()  # topic names that a list has confirmed
        self._queue = WorkQueue(monotonic, rng, priority_of=_priority_of, first_retry_s=MIN_RETRY_S)
        self._plans = WorkQueue(monotonic, rng)
        self._confine = confine
        self._has_volumes = has_volumes
        self._has_users = has_users
        self._listed_era = 0
        self._dismiss = dismiss
        self._tenants = TenantWatches(store, open_store, rng, on_topic=self.view.relay, wake=self._enqueue)
        self.tenant_statuses: list[dict[str, Any]] = []
        """The usage and limits of each tenant as of the last pass, in the form of `Cluster.status.tenants`."""
        self._writer = Writer(
            store, self.view, notify, lambda: self._queue.is_ready(_ELECT), self._tenants.store_of
        )
        self._leases = LeaseMonitor(self.view, monotonic, lambda: self._enqueue(_ELECT), observed)
        self._balance = LeaderBalance()
        self.reports = Reports(request_pass=self._enqueue)
        """Receives the inputs of decisions that are not in the store."""
        self._inventory = Inventory()
        self._cache = DecisionCache()
        # The request for the plan that is being computed.
        self._to_plan: tuple[Key, World, Decision] | None = None
        # The Topics and PartitionSets that changed since the last pass. None means that the object is gone.
        self._changed: OrderedDict[Key, Topic | PartitionSet | None] = OrderedDict()
        self._grace_periods_ms: dict[UUID, int] = {}
        self._running: frozenset[int] | None = None
        self._ever_live: set[int] = set()

    @property
    def liveness(self) -> LivenessTracker:
        """What this controller knows about the brokers' processes."""
        return self._leases.liveness

    def process_ended(self, broker_id: int, incarnation: str | None = None) -> None:
        """Move a broker's leaderships now instead of after its Lease expires. `incarnation` protects a successor."""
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
        return {broker.broker_id: broker for broker in self.liveness.live()}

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
                group.create_task(
                    write_probes(self._store, self.view, self._now_ms), name="controller-probes"
                )
        finally:
            stop_listening()
            await self._tenants.close()

    async def _await_rebalances(self) -> None:
        """Run a pass after the first list of Rebalances. Passes do not wait for it, and an empty list causes no change."""
        await self.view.wait_until(lambda view: view.was_attempted(REBALANCE))
        self._enqueue()

    def _enqueue(self, key: Key = _PASS) -> None:
        self.quiet.clear()
        self._queue.add(key)
        self._leases.wake()

    def _on_change(self, change: Change) -> None:
        old, new = change.old, change.new
        if isinstance(topic := new or old, Topic):
            key = Key(TOPIC, topic.meta.namespace, topic.name)
            self._changed[key] = topic if new is not None else None
            for task in (key, key._replace(task="status")):
                if change.substantial and self._queue.is_failing(task):  # The new spec may be accepted.
                    self._queue.finish(task, Result(requeue_after_s=0.0))
        elif change.kind == PARTITION_SET:
            self._changed[Key(PARTITION_SET, "", change.name)] = (
                new if isinstance(new, PartitionSet) else None
            )
        elif isinstance(new, ClusterState) and new.leaving != (
            old.leaving if isinstance(old, ClusterState) else {}
        ):
            self.reports.forget_present()
        if isinstance(new, ClusterState) and not (isinstance(old, ClusterState) and old.uid == new.uid):
            self.view.forget_lost(PARTITION_SET)  # They belonged to an earlier cluster of this name.
        if isinstance(old, ClusterState) and isinstance(new, ClusterState):
            for namespace in tenancy.recorded_tenants(old).keys() - tenancy.recorded_tenants(new).keys():
                self._dismiss(namespace)
        # `outsiders` may reject a Topic from a stale view. That changes only the status, which a pass must correct.
        if change.substantial or (isinstance(new, Topic) and is_rejected_as_outsider(new.status)):
            self._enqueue()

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
            self._on_pass(self._monotonic() - started_at, applied.failed)
            self._queue.finish(_PASS, Result(retry=not applied.clean))
            if not applied.clean:
                # Ready Topics would cut the backoff short. The next decision enqueues them again.
                self._queue.drain(Priority.CHANGE)
                self._queue.drain(Priority.STATUS)
                await asyncio.sleep(MIN_RETRY_S)
            await self._queue.wait()

    async def _pass(self, applied: Applied) -> None:
        """Decide and write once."""
        await self._follow_recovery()
        has_volumes = self.view.state is None and self._has_volumes is not None and await self._has_volumes()
        await self._update_inventory()
        if not self._has_listed_restore and is_restored(self.view.state):
            # Watches of different kinds are not ordered. A Topic that missed its PartitionSets would adopt nothing,
            # and a Topic that the restore has replaced would apply its old settings.
            await self._refresh(PARTITION_SET, TOPIC)
            self._has_listed_restore = True
            await self._update_inventory()
        world = await self._observe_with_tenants()
        if has_volumes and world.state is None:
            world = dataclasses.replace(world, has_volumes=True)
        if world.recovery.is_held and world.recovery.era != self._listed_era:
            return  # The hold began during this pass, and its event has enqueued the next one.
        decision = self._decide(world)
        if await self._list_for_new_losses(decision):
            return
        self._start_timers(world, decision)
        self._writer.begin_pass([*decision.actions, *decision.later], is_held=world.recovery.is_held)
        due = (one for one in decision.actions if one.owner is None or not self._queue.is_delayed(one.owner))
        await self._apply(due, Priority.CHANGE, applied)
        if sum(action.priority is Priority.ELECTION for action in decision.actions) >= ELECTION_BATCH_SIZE:
            self._queue.add_after(_TOPIC_STATUSES, AFTER_ELECTIONS_S)
        is_busy = applied.clean and bool(applied.written or applied.postponed)
        if applied.clean and not is_busy and (rebalance := decision.unplanned) is not None:
            # The key includes the UID, so that a recreated Rebalance starts without a delay.
            key = Key(REBALANCE, rebalance.meta.namespace, rebalance.name, rebalance.uid)
            if not self._plans.is_delayed(key) and self._to_plan is None:
                self._to_plan = key, world, decision
                self._plans.add(key)
        if not is_busy or self._monotonic() >= self._statuses_written_at + STATUS_DELAY_MAX_S:
            await self._write_statuses(decision, applied)
        if applied.clean and not applied.written and not applied.postponed:
            if decision.quiet:
                self.quiet.set()
            await self._writer.apply(decision.later, applied)
        if applied.written:
            await self._writer.wait_until_seen(applied)
            self._queue.add(_PASS)  # The writes may allow the next step.

    async def _follow_recovery(self) -> None:
        """List instead of relying on watches, which may hang after a restore of the store. Raises Unavailable."""
        view = self.view
        if is_store_older(view.state, view.leases):
            self._queue.add_after(_DEADLINE, RECOVERY_POLL_S)
            await self._refresh(CLUSTER, CLUSTER_STATE)
        if (era := recovery_of(view.state).era) != self._listed_era:
            self._tenants.follow_namespaces(is_needed=False)
            self._tenants.follow_tenants("", ())
            await self._refresh(CLUSTER, TOPIC, PARTITION_SET)
            if view.follows(REBALANCE):
                await self._refresh(REBALANCE)
            if self._was_recovering:
                # Brokers that started during the recovery are about to report `running`. They keep their partitions.
                self._ever_live = set(self.live())
                self._queue.add_after(_PLACEMENT, self._placement_wait_s)
            view.forget_lost(PARTITION_SET)  # Only the brokers know what a recovery has left out.
            self._listed_era = era
        self._was_recovering = is_store_older(view.state, view.leases)

    async def _list_for_new_losses(self, decision: Decision) -> bool:
        """List before a loss is reported, because a slow watch looks the same. Return whether to decide again."""
        lost = frozenset(decision.cache.losses)
        has_new_loss = not lost <= self._listed_losses
        if has_new_loss:
            await self._refresh(PARTITION_SET, CLUSTER_STATE)
            self._enqueue()
        if lost or decision.quiet:  # A decision about urgent elections does not look for losses.
            self._listed_losses = lost
        return has_new_loss

    async def _refresh(self, *kinds: str) -> None:
        for kind in kinds:
            if not await self.view.refresh(kind):
                raise Unavailable(f"the {kind} objects cannot be listed")

    async def _apply(self, actions: Iterable[Action], priority: Priority, applied: Applied) -> None:
        """Apply the Cluster's own actions, then the Topics' actions in the order of the queue, and requeue the Topics."""
        by_owner: dict[Key | None, list[Action]] = {None: []}
        for action in actions:
            by_owner.setdefault(action.owner, []).append(action)
            if action.owner is not None:
                self._queue.add(action.owner)
        owners = [key for key in self._queue.drain(priority) if key in by_owner]
        await self._writer.apply([action for key in (None, *owners) for action in by_owner[key]], applied)
        for key in owners:
            if key in applied.postponed:
                self._queue.add(key)
                continue
            if key in applied.rejected and not self._queue.is_failing(key):
                self._queue.add(_PASS)  # The next pass reports the rejection in a condition.
            pause_s = STATUS_INTERVAL_S if priority is Priority.STATUS else None
            self._queue.finish(key, Result(key in applied.rejected, pause_s))

    async def _write_statuses(self, decision: Decision, applied: Applied) -> None:
        self._statuses_written_at = self._monotonic()
        due = []
        for patch, flips in decision.statuses:
            key = patch.owner or Key(patch.kind, "", patch.name, "status")
            if not self._queue.is_delayed(key) or (flips and not self._queue.is_failing(key)):
                due.append(patch)
                if patch.owner is None:
                    self._queue.add_after(key, STATUS_INTERVAL_S)
        await self._apply(due, Priority.STATUS, applied)

    def _start_timers(self, world: World, decision: Decision) -> None:
        if decision.returned:
            self._balance.returned(self._monotonic())
        is_waiting = decision.returned or not world.returning
        if is_waiting and (wait_s := self._preferred_leaders_wait_s()) is not None:
            self._queue.add_after(_PREFERRED_LEADERS, wait_s)
        if decision.purges_early:
            self._queue.add_after(_EARLY_PURGE, EARLY_PURGE_INTERVAL_S)
        if decision.wake_at_ms is not None:
            self._queue.add_after(_DEADLINE, max(MIN_RETRY_S, (decision.wake_at_ms - self._now_ms()) / 1000))

    def _decide(self, world: World) -> Decision:
        """Decide incrementally, and periodically verify the result against a full decision."""
        decision = decide(world, self._cache)
        if self._monotonic() >= self._checked_at + self._check_interval_s:
            self._checked_at = self._monotonic()
            sets = group_sets(self.view.partition_sets(), self._grace_periods_ms)
            whole = dataclasses.replace(world, topics=self.topic_objects(), sets=sets, shared_inventory=None)
            if (full := decide(whole)) != decision:
                message = "using a full decision, because the incremental one differs; please report this: %s, not %s"
                logger.error(message, _summary(decision), _summary(full))
                self.fallbacks += 1
                self._inventory, decision = whole.inventory, full
        self._cache = decision.cache
        self._inventory.clear_changes()
        return decision

    async def _plan(self, key: Key) -> Result:
        """Plan a Rebalance in a thread. When the key's delay ends, a pass decides whether a plan is still needed."""
        if self._to_plan is None or self._to_plan[0] != key:
            self._queue.add(_PASS)
            return Result()
        (_, world, decision), applied = self._to_plan, Applied()
        assert decision.unplanned is not None
        try:
            writes, has_failed = await asyncio.to_thread(
                make_plan, world, decision.unplanned, decision.factors
            )
            await self._writer.apply([write.patch for write in writes], applied)
        finally:
            self._to_plan = None
            self._queue.add(_PASS)
        is_rejected = has_failed or Key(REBALANCE, "", key.name) in self._writer.rejections
        return Result(requeue_after_s=REPLAN_S if is_rejected else REPLAN_AFTER_WRITE_S)

    async def _observe_with_tenants(self) -> World:
        """Return the world, after adjusting the watches to its tenants."""
        # The world would otherwise call a tenant listed, and lack the Topics of that list.
        assert not self._changed, "nothing is awaited between the update of the inventory and the observation"
        cluster = self.view.cluster
        self._tenants.follow_namespaces(is_needed=tenancy.uses_selectors(cluster))
        world = self._observe()
        while world.cluster is not None and self._tenants.follow_tenants(
            f"{tenancy.own_namespace(world.cluster)}/{world.cluster_name}", world.tenancy.tenants
        ):
            await self._update_inventory()  # This removes the Topics of former tenants.
            world = self._observe()
        self._confine(confinements(world))
        self.tenant_statuses = tenant_statuses(world)
        return world

    def _observe(self) -> World:
        self._leases.check_clock()
        now, leases, cluster = self._monotonic(), self.view.leases, self.view.cluster
        self.liveness.observe(leases.values(), now)
        live = self.liveness.live()
        expected = cluster.replicas if cluster is not None else 0
        running = frozenset(broker.broker_id for broker in live)
        if running != self._running:
            self._running = running
            self._ever_live |= running
            self._queue.add_after(_GATHERING, GATHERING_S)
        self._balance.observe(live, expected_brokers(expected, leases, self.view.state), now)
        is_complete, is_starting = running.issuperset(range(expected)), self._queue.is_delayed(_PLACEMENT)
        is_gathered = is_complete or not self._queue.is_delayed(_GATHERING)
        # The first brokers may start long after the controller. No Rebalance would move partitions to the rest of them.
        is_first_start = bool(running) and (self.view.state is None or self.view.state.spread_over is None)
        reports = [leases[broker_id] for broker_id in running if broker_id in leases]
        full = (
            lease.broker_id for lease in reports if lease.full or lease.storage.producers != PRODUCERS_FREE
        )
        return World(
            cluster_name=self.view.cluster_name,
            now_ms=self._now_ms(),
            cluster=cluster,
            topics=self._inventory.topics,
            sets=self._inventory.sets,
            shared_inventory=self._inventory,
            namespaces=self._tenants.labels(),
            listed_tenants=self._tenants.listed,
            state=self.view.state,
            live=live,
            known_brokers=sum(lease.held for lease in leases.values()),
            bootstrap=self.reports.platform.bootstrap,
            outside=self.reports.platform.problems,
            listeners=self.reports.platform.listeners,
            image=self.reports.platform.image,
            bootstrap_ready=self.reports.platform.bootstrap_ready,
            auto_create_topics=self._auto_create_topics,
            present=self.reports.present,
            settled=(is_complete or not is_starting) and (is_gathered or not is_first_start),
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
            user_differences=self.reports.user_differences(self._listed_era) if self._has_users else (),
            defer_topic_statuses=self._queue.is_delayed(_TOPIC_STATUSES),
            full_brokers=frozenset(() if self._queue.is_delayed(_EARLY_PURGE) else full),
            storage={lease.broker_id: lease.storage for lease in reports},
            unopened=unopened_partitions(reports),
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
    shown = ", ".join(f"{type(one).__name__.lower()} {one.kind} {one.name}" for one in writes[:5])
    return f"{len(writes)} writes ({shown})"
