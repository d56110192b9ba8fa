"""The controller of one Cluster: observe, decide, apply, again and again, over any ClusterStore.

`strandline dev` runs it beside its supervisor, the Kopf daemon runs it in Kubernetes. All knowledge is in the store
and in the informer's caches; a controller may be killed at any moment and another go on.

A status is written on change only, and at most every 15 s per object unless a condition flips (`StatusPacer`). A
status that is written on every pass triggers the next pass, and counters that move all the time would keep an API
server busy.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import logging
import random
from collections import OrderedDict
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, NamedTuple
from uuid import UUID

from strandline_broker.cluster.backoff import Backoff
from strandline_broker.cluster.cluster_settings import (
    AUTO_LEADER_REBALANCE,
    LEADER_IMBALANCE_CHECK_INTERVAL,
    setting_or_default,
)
from strandline_broker.cluster.kubernetes_api import Denied
from strandline_broker.cluster.model import (
    LABEL_CLUSTER,
    LABEL_TOPIC,
    LEASE,
    MALFORMED,
    PARTITION_SET,
    PRODUCERS_FREE,
    REBALANCE,
    TOPIC,
    BrokerIdentity,
    ClusterState,
    Leaving,
    Object,
    PartitionSet,
    Rebalance,
    Topic,
    topic_label,
)
from strandline_broker.cluster.store import (
    AlreadyExists,
    ClusterStore,
    Conflict,
    Invalid,
    NotFound,
    StoreError,
    Unavailable,
)
from strandline_broker.cluster.view import CONTROLLER_KINDS, Change, ClusterView
from strandline_operator.controller.actions import Action, Create, Delete, Notice, Patch, Priority
from strandline_operator.controller.conditions import Reason, Trouble
from strandline_operator.controller.decisions import Decider, Decision, decide
from strandline_operator.controller.elections import AT_ONCE, RETURNING, LeaderBalance, expected_brokers
from strandline_operator.controller.lease_monitor import LeaseMonitor, Observation
from strandline_operator.controller.scaling import make_plan
from strandline_operator.controller.tier_figures import Figures, Troubles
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

# Shortest time between two writes of one object's status, unless a condition flips.
STATUS_INTERVAL_S = 15.0
# Kind and name of an object.
Key = tuple[str, str]

_APPLYING = Trouble(
    Reason.APPLYING, "brokers are brought in line with the spec", ready=True, own_condition=False
)
# (kind, name, version) of an object as a write left it; the version is empty when the object is gone.
Written = tuple[str, str, str]
# Measured on a real API server: 16 concurrent writes use it up, 64 bring little more.
WRITE_CONCURRENCY = 16
# After its start the controller waits so long for brokers that have not come yet: before it places new partitions
# without them, and before it judges those dead that it never saw alive.
PLACEMENT_PATIENCE_S = 10.0
# While every pass has something to do, statuses wait: most would describe a moment. They wait no longer than this.
STATUS_DELAY_MAX_S = 1.0
# After a whole portion of elections the statuses of Topics wait so long. They are as many writes again, in the seconds in
# which brokers and the store are needed most, and the next elections would wait for them.
AFTER_ELECTIONS_S = 3.0
# Until brokers have deleted a topic that was erased early, and have looked whether that was enough.
MAKE_ROOM_INTERVAL_S = 10.0
# See `check_interval_s` of `Controller`.
CHECK_INTERVAL_S = 300.0
# How long a pass waits to see its own writes in the cache. What it missed by then shows up as a conflict.
OWN_WRITES_TIMEOUT_S = 2.0
# So many topics are looked for one by one; for more of them all are listed.
FEW_NAMES = 4
# Refused writes that are remembered, for the status.
REFUSED_MAX = 1_000
# New brokers that are expected and do not come are waited for so long before partitions spread over the others.
GATHERING_S = 30.0
# After a plan that could not be carried out, the next one is tried so much later.
PLAN_AGAIN_S = 10.0


class _Surroundings(NamedTuple):
    """What the Cluster's status says beyond its partitions; `World` has fields of the same names."""

    bootstrap: str = ""
    outside: tuple[Trouble, ...] = ()
    listeners: tuple[Mapping[str, Any], ...] = ()
    image: str = ""


class Controller:
    """Runs one Cluster until cancelled.

    `monotonic` (seconds) judges Leases and paces status writes, `now_ms` (wall clock) writes timestamps and ends grace
    periods. `notify` gets what a person should learn; it must not block.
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
        placement_patience_s: float = PLACEMENT_PATIENCE_S,
        auto_create_topics: bool = True,
        check_interval_s: float = CHECK_INTERVAL_S,
    ) -> None:
        """`auto_create_topics`: whether clients of new clusters create topics by asking for them, if nobody says so.

        `check_interval_s`: so often a decision about what changed is compared with one about everything.

        `observed`: what this process saw of the brokers' Leases as a standby. `on_pass` is called after every pass with
        its duration in seconds and whether it failed.
        """
        self._auto_create_topics = auto_create_topics
        self.view = ClusterView(store, cluster_name, kinds=CONTROLLER_KINDS, rng=rng)
        self._leases = LeaseMonitor(self.view, monotonic, self._poke, observed)
        self.liveness = self._leases.liveness
        self._on_pass = on_pass
        self._pass_failed = False
        # Set while nothing is left to do or to wait for.
        self.quiet = asyncio.Event()
        self._store = store
        self._cluster_name = cluster_name
        self._monotonic = monotonic
        self._now_ms = now_ms
        self._notify = notify
        self._patience_s = placement_patience_s
        self._rng = rng if rng is not None else random.SystemRandom()
        self._surroundings = _Surroundings()
        self._present: frozenset[int] | None = None
        self._tiers: Figures = {}
        # Answers to writes that the store refuses, until they succeed; those of objects beyond the bound are only logged.
        self._refused: dict[tuple[str, str], str] = {}
        self._tier_troubles: Troubles = {}
        self._room: Mapping[int, int] = {}
        self._pacer = StatusPacer()
        self._balance = LeaderBalance()
        self._inventory = Inventory()
        self._decider = Decider()
        # Topics and PartitionSets that changed since the last pass; None for those that are gone.
        self._changed: OrderedDict[Key, Topic | PartitionSet | None] = OrderedDict()
        self._check_interval_s = check_interval_s
        self._check_at = monotonic() + check_interval_s
        self._wake = asyncio.Event()
        self._versions: dict[Key, str] = {}
        self._seen_in_pass: set[Written] = set()
        # What this pass wrote and the informer has not shown.
        self._unseen: set[Written] = set()
        self._grace_periods_ms: dict[UUID, int] = {}
        self._place_after: float | None = None
        self._make_room_after = self._topic_statuses_after = float("-inf")
        # The Rebalance that had no plan in the end, and when to try again.
        self._plan_again: tuple[str, float] = ("", float("-inf"))
        # Who may take partitions, and since when it is these.
        self._gathering: tuple[frozenset[int], float] = (frozenset(), monotonic())
        self._ever_live: set[int] = set()
        self._statuses_written_at = monotonic()

    def process_ended(self, broker_id: int, incarnation: str | None = None) -> None:
        """Note that a broker's process is gone: its leaderships move at once instead of after a lease duration.

        With `incarnation`, where it is known, a successor that has come up meanwhile is not taken for it.
        """
        self.liveness.process_ended(broker_id, incarnation)
        self._poke()

    def surroundings(
        self,
        bootstrap: str,
        troubles: tuple[Trouble, ...],
        listeners: tuple[Mapping[str, Any], ...] = (),
        image: str = "",
    ) -> None:
        """Take what the Cluster's status should say beyond its partitions: where clients connect, what hinders brokers."""
        self._surround(_Surroundings(bootstrap, troubles, listeners, image))

    def _surround(self, surroundings: _Surroundings) -> None:
        if surroundings != self._surroundings:
            self._surroundings = surroundings
            self._poke()

    def hindered(self, trouble: Trouble) -> None:
        """Note what keeps anybody from looking at the Cluster's surroundings; the rest stays as it was seen last."""
        self._surround(self._surroundings._replace(outside=(trouble,)))

    def present(self, broker_ids: Collection[int]) -> None:
        """Take which brokers have a process, or will get one again; what is stored of others that were removed may go.

        It holds until other brokers leave: who has ended in an earlier round may have been started anew since.
        """
        if self._present != frozenset(broker_ids):
            self._present = frozenset(broker_ids)
            self._poke()

    def tier_figures(
        self, figures: Figures, troubles: Troubles | None = None, room: Mapping[int, int] | None = None
    ) -> None:
        """Take the bytes of each topic, what is wrong with its part of the bucket, and what brokers' volumes still take.

        The first two are for the status of Topics and Cluster, the last is for plans.
        """
        self._room = room or {}
        if (figures, troubles or {}) != (self._tiers, self._tier_troubles):
            self._tiers, self._tier_troubles = figures, troubles or {}
            self._poke()

    def surroundings_outdated(self) -> None:
        """Note that the last `surroundings` speak of a former spec: until the next, work is going on."""
        outside = self._surroundings.outside
        if _APPLYING not in outside:
            self._surround(self._surroundings._replace(outside=(*outside, _APPLYING)))

    def topics(self) -> tuple[TopicSets, ...]:
        """Return the topics in the store, as the last pass knew them."""
        return self._inventory.sets

    def holds(self, broker_id: int) -> bool:
        """Say whether a broker's process counts as alive, in whatever phase."""
        return self.liveness.holds(broker_id)

    def live(self) -> Mapping[int, BrokerIdentity]:
        """Return the brokers that may lead and follow, by id."""
        return {broker.broker_id: broker for broker in self.liveness.live()}

    def expect_anew(self, incarnations: Mapping[int, str]) -> None:
        """Note, before `run`, brokers whose processes have ended and are being started anew, by what their Leases say.

        They are not alive until another incarnation shows, and nothing is taken from them while they may still come.
        """
        for broker_id, incarnation in incarnations.items():
            self.liveness.process_ended(broker_id, incarnation)

    async def run(self) -> None:
        """Follow and control until cancelled. Never raises because of the store or of one bad object."""
        stop_listening = self.view.on_change(self._on_change)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._leases.run(), name="controller-leases")
                group.create_task(self.view.run(), name="controller-view")
                group.create_task(self._control(), name="controller-loop")
        finally:
            stop_listening()

    def _poke(self) -> None:
        self.quiet.clear()
        self._wake.set()
        self._leases.wake()

    def _on_change(self, change: Change) -> None:
        if change.kind != LEASE:
            version = _version(change)
            if version:
                self._versions[change.kind, change.name] = version
            else:
                self._versions.pop((change.kind, change.name), None)
            self._seen_in_pass.add((change.kind, change.name, version))
            self._unseen.discard((change.kind, change.name, version))
            if change.kind in (TOPIC, PARTITION_SET):
                assert change.new is None or isinstance(change.new, Topic | PartitionSet)
                self._changed[change.kind, change.name] = change.new
            if isinstance(change.new, ClusterState) and change.new.leaving != _leaving_of(change.old):
                self._present = None
        if change.substantial:
            self._poke()

    # -- the loop ------------------------------------------------------------------------------------------------------

    async def _control(self) -> None:
        backoff = Backoff(self._rng, first_s=0.02)
        while True:
            await self._leases.wait_fresh()
            assert self._leases.started_at is not None
            self._place_after = self._leases.started_at + self._patience_s
            self._wake.clear()
            self._seen_in_pass.clear()
            clean, delay_s = await self._try_pass()
            if clean:
                backoff.reset()
            else:
                # Also a floor: changes that arrive all the time must not turn a failure into a busy loop.
                retry_s = backoff.next_s()
                await asyncio.sleep(min(retry_s, 0.02))
                delay_s = retry_s if delay_s is None else min(delay_s, retry_s)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(delay_s):
                    await self._wake.wait()

    async def _try_pass(self) -> tuple[bool, float | None]:
        started_at, self._pass_failed = self._monotonic(), False
        result: tuple[bool, float | None] = False, None
        try:
            result = await self._pass()
        except StoreError as error:
            self._pass_failed = True
            logger.warning("the cluster store refused a read; trying again: %s", error)
        except Exception:
            self._pass_failed = True
            logger.exception("a pass of the controller failed; trying again")
        self._on_pass(self._monotonic() - started_at, self._pass_failed)
        return result

    async def _pass(self) -> tuple[bool, float | None]:
        """Decide and apply once. Returns whether every write succeeded, and the longest wait until the next pass."""
        await self._take_changes()
        world = self._observe()
        decision = self._decide(world)
        if self._refused:
            wanted = {(action.kind, action.name) for action in (*decision.actions, *decision.later)}
            self._refused = {key: answer for key, answer in self._refused.items() if key in wanted}
        if decision.returned:
            self._balance.returned(self._monotonic())
        if decision.made_room:
            self._make_room_after = self._monotonic() + MAKE_ROOM_INTERVAL_S
        written: set[Written] = set()
        clean = await self._apply(decision.actions, written)
        if sum(action.priority is Priority.ELECTION for action in decision.actions) >= AT_ONCE:
            self._topic_statuses_after = self._monotonic() + AFTER_ELECTIONS_S
        if clean and not written:
            clean = await self._plan(world, decision, written)
        clean &= await self._write_statuses(decision, written, passing=bool(written) and clean)
        if written:
            await self._see(written)
            self._wake.set()  # what was written may allow the next step
        elif clean:
            if decision.quiet:
                self.quiet.set()
            clean = await self._apply(decision.later, written)
            if written:
                await self._see(written)
                self._wake.set()
        return clean, self._longest_wait_s(world, decision)

    def _decide(self, world: World) -> Decision:
        """Decide about what changed, and now and then about everything, to see whether both agree."""
        decision = self._decider.decide(world)
        if self._monotonic() < self._check_at:
            return decision
        self._check_at = self._monotonic() + self._check_interval_s
        whole = dataclasses.replace(
            world,
            topics=tuple(self.view.topic_objects()),
            sets=group_sets(self.view.partition_sets(), self._grace_periods_ms),
            kept=None,
        )
        wanted = decide(whole)
        if wanted == decision:
            return decision
        logger.error(
            "what changed led to other decisions than everything does, which are taken; please report it: %s, not %s",
            _summary(decision),
            _summary(wanted),
        )
        self._inventory, self._decider = Inventory.of(whole.topics, whole.sets), Decider()
        return wanted

    async def _plan(self, world: World, decision: Decision, written: set[Written]) -> bool:
        """Make the plan that somebody waits for: beside the event loop, because it can take seconds."""
        if decision.unplanned is None or self._until_plan_s(decision.unplanned) > 0:
            return True
        made = await asyncio.to_thread(make_plan, world, decision.unplanned, decision.factors)
        if made.refused:
            self._plan_again = decision.unplanned.uid, self._monotonic() + PLAN_AGAIN_S
        return made.status is None or await self._apply([made.status.patch], written)

    def _until_plan_s(self, rebalance: Rebalance) -> float:
        refused, again_at = self._plan_again
        return max(0.0, again_at - self._monotonic()) if refused == rebalance.uid else 0.0

    async def _write_statuses(self, decision: Decision, written: set[Written], *, passing: bool) -> bool:
        """Write the statuses that are due. `passing`: the next pass follows at once and will know better."""
        now = self._monotonic()
        if passing and now < self._statuses_written_at + STATUS_DELAY_MAX_S:
            return True
        self._statuses_written_at = now
        due = [s for s in decision.statuses if self._pacer.wait_s(s.key, now, flips=s.flips) == 0.0]
        for status in due:
            self._pacer.written(status.key, now)
        return await self._apply([status.patch for status in due], written)

    def _observe(self) -> World:
        self._leases.check_clock()
        now = self._monotonic()
        leases = self.view.leases
        self.liveness.observe(leases.values(), now)
        live = self.liveness.live()
        cluster = self.view.cluster
        expected = cluster.replicas if cluster is not None else 0
        running = {broker.broker_id for broker in live}
        self._ever_live |= running
        assert self._place_after is not None
        patient = now < self._place_after
        self._balance.observe(live, expected_brokers(expected, leases, self.view.state), now)
        return World(
            cluster_name=self._cluster_name,
            now_ms=self._now_ms(),
            cluster=cluster,
            topics=self._inventory.topics,
            sets=self._inventory.sets,
            kept=self._inventory,
            state=self.view.state,
            live=live,
            known_brokers=sum(lease.held for lease in leases.values()),
            **self._surroundings._asdict(),
            auto_create_topics=self._auto_create_topics,
            present=self._present,
            settled=not patient or running.issuperset(range(expected)),
            alive=frozenset(broker_id for broker_id in leases if self.liveness.holds(broker_id)),
            leases=dict(leases),
            rebalances=tuple(self.view.rebalances()) if self.view.follows(REBALANCE) else None,
            gathered=self._has_gathered(running, expected, now),
            awaited=frozenset(leases.keys() - self._ever_live) if patient else frozenset(),
            returning=RETURNING if self._until_return_s() == 0.0 else 0,
            refused=dict(self._refused),
            tiers=self._tiers,
            tier_troubles=self._tier_troubles,
            room=self._room,
            topic_statuses_wait=now < self._topic_statuses_after,
            without_room=self._without_room(running) if now >= self._make_room_after else frozenset(),
            storage={broker_id: leases[broker_id].storage for broker_id in running if broker_id in leases},
            unopened=unopened_partitions(leases[broker_id] for broker_id in running if broker_id in leases),
        )

    def _has_gathered(self, running: Collection[int], expected: int, now: float) -> bool:
        """Say whether every broker runs that should, or the same have run for so long that the others may not come."""
        brokers, since = self._gathering
        if brokers != frozenset(running):
            since = now
            self._gathering = frozenset(running), now
        return frozenset(running).issuperset(range(expected)) or now >= since + GATHERING_S

    def _without_room(self, running: Collection[int]) -> frozenset[int]:
        """Return the brokers whose disks are full, or so full that producers are slowed down."""
        leases = self.view.leases
        return frozenset(
            broker_id
            for broker_id in running
            if (lease := leases.get(broker_id)) is not None
            and (lease.full or lease.storage.producers != PRODUCERS_FREE)
        )

    def _until_return_s(self) -> float | None:
        """Return the seconds until leaderships may return to preferred replicas; None while they may not."""
        cluster = self.view.cluster
        config = cluster.config if cluster is not None else {}
        if not setting_or_default(config, AUTO_LEADER_REBALANCE):
            return None
        calm_s = setting_or_default(config, LEADER_IMBALANCE_CHECK_INTERVAL)
        return self._balance.wait_s(self._monotonic(), calm_s)

    def _longest_wait_s(self, world: World, decision: Decision) -> float | None:
        now = self._monotonic()
        waits = [self._pacer.wait_s(status.key, now, flips=False) for status in decision.statuses]
        until_return_s = self._until_return_s()
        if until_return_s is not None and (world.returning == 0 or decision.returned):
            waits.append(until_return_s)
        if decision.wake_at_ms is not None:
            waits.append(max(0.0, (decision.wake_at_ms - self._now_ms()) / 1000))
        if self._make_room_after > now and world.inventory.deleted:
            waits.append(self._make_room_after - now)
        if world.topic_statuses_wait:
            waits.append(max(0.0, self._topic_statuses_after - now))
        if self._place_after is not None and self._place_after > now:
            waits.append(self._place_after - now)
        if decision.unplanned is not None:
            waits.append(self._until_plan_s(decision.unplanned))
        if not world.gathered:
            waits.append(self._gathering[1] + GATHERING_S - now)
        return min(waits, default=None)

    # -- what the caches do not hold -----------------------------------------------------------------------------------

    async def _take_changes(self) -> None:
        """Bring the inventory up to date with what the informer has shown."""
        for topic_id in self._grace_periods_ms.keys() - self._inventory.deleted.keys():
            del self._grace_periods_ms[topic_id]
        while self._changed:
            (kind, name), new = next(iter(self._changed.items()))
            grace_period_ms = None
            if isinstance(new, PartitionSet) and new.deleting:
                grace_period_ms = await self._read_grace_period(new)
            if self._changed.get((kind, name)) is not new:
                continue  # changed again meanwhile
            del self._changed[kind, name]
            if kind == TOPIC:
                assert not isinstance(new, PartitionSet)
                self._inventory.put_topic(name, new)
            else:
                assert not isinstance(new, Topic)
                self._inventory.put_slice(name, new, grace_period_ms)

    async def _read_grace_period(self, slice_: PartitionSet) -> int:
        """Return the grace period of a topic that is being deleted: an annotation of its PartitionSet, read once."""
        known = self._grace_periods_ms.get(slice_.topic_id)
        if known is None:
            try:
                known = read_grace_period_ms(await self._store.get(PARTITION_SET, slice_.name))
            except NotFound:
                return DEFAULT_GRACE_PERIOD_MS
            self._grace_periods_ms[slice_.topic_id] = known
        return known

    async def _names_taken(self, wanted: Collection[str]) -> dict[str, set[UUID]]:
        """Return the ids behind these topic names in the store now, or behind all, deleted topics left out."""
        if len(wanted) <= FEW_NAMES:
            objects = []
            for name in wanted:
                objects += (await self._store.list(PARTITION_SET, (LABEL_TOPIC, topic_label(name))))[0]
        else:
            objects, _ = await self._store.list(PARTITION_SET)
        taken: dict[str, set[UUID]] = {}
        for obj in objects:  # without a look at the partitions, of which there may be very many
            with contextlib.suppress(*MALFORMED):  # the informer has logged it
                labels, spec = obj["metadata"].get("labels") or {}, obj["spec"]
                if labels.get(LABEL_CLUSTER) == self._cluster_name and not spec.get("deleting"):
                    taken.setdefault(spec["topicName"], set()).add(UUID(spec["topicId"]))
        return taken

    async def _brokers_named(self) -> set[int]:
        """Return the brokers that PartitionSets in the store name now, those of deleted topics too."""
        objects, _ = await self._store.list(PARTITION_SET)
        named: set[int] = set()
        for obj in objects:
            if (obj["metadata"].get("labels") or {}).get(LABEL_CLUSTER) == self._cluster_name:
                for one in obj["spec"]["partitions"]:
                    named.update(one["replicas"], one.get("target") or ())
        return named

    # -- writes --------------------------------------------------------------------------------------------------------

    async def _apply(self, actions: Sequence[Action], written: set[Written]) -> bool:
        """Apply actions in the order of their priorities; returns whether all succeeded."""
        clean = True
        limit = asyncio.Semaphore(WRITE_CONCURRENCY)
        for priority in Priority:
            group = [action for action in actions if action.priority is priority]
            wanted = len(group)
            if any(isinstance(action, Create) and action.needs_fresh_list for action in group):
                taken = await self._names_taken(
                    {
                        action.object["spec"]["topicName"]
                        for action in group
                        if isinstance(action, Create) and action.needs_fresh_list
                    }
                )
                group = [action for action in group if not _stands_in_the_way(action, taken)]
            if any(isinstance(action, Patch) and action.unless_named for action in group):
                named = await self._brokers_named()
                group = [
                    action
                    for action in group
                    if not isinstance(action, Patch) or named.isdisjoint(action.unless_named)
                ]
            if not group:
                clean &= wanted == 0
                continue
            async with asyncio.TaskGroup() as tasks:
                results = [tasks.create_task(self._write(action, limit, written)) for action in group]
            clean &= wanted == len(group) and all(task.result() for task in results)
            if priority is Priority.RECORD_PURGE and not clean:
                break  # nothing is removed before its id is recorded
        return clean

    async def _write(self, action: Action, limit: asyncio.Semaphore, written: set[Written]) -> bool:
        async with limit:
            try:
                version = await self._write_once(action)
            except (Conflict, NotFound, AlreadyExists) as error:
                logger.debug(
                    "somebody was faster, deciding again: %s %s: %s", action.kind, action.name, error
                )
                return False
            except (Invalid, Denied) as error:
                self._pass_failed = True
                logger.error("%s %s was refused by the store: %s", action.kind, action.name, error)
                if len(self._refused) < REFUSED_MAX:
                    self._refused[action.kind, action.name] = str(error)
                return False
            except Unavailable as error:
                self._pass_failed = True
                logger.warning("the cluster store is away, trying again: %s", error)
                return False
        self._refused.pop((action.kind, action.name), None)
        written.add((action.kind, action.name, version))
        for notice in action.notices:
            self._notify(notice)
        return True

    async def _write_once(self, action: Action) -> str:
        """Return the version that the write made; empty for a deletion."""
        obj: Object
        match action:
            case Create():
                obj = await self._store.create(action.kind, action.object)
            case Patch():
                obj = await self._store.patch_if(
                    action.kind,
                    action.name,
                    uid=action.uid,
                    tests=action.tests,
                    operations=action.operations,
                    subresource=action.subresource,
                )
                # Giving up the last finalizer of an object that is being deleted removes it.
                if obj["metadata"].get("deletionTimestamp") and not obj["metadata"].get("finalizers"):
                    return ""
            case Delete():
                await self._store.delete_if(action.kind, action.name, uid=action.uid, tests=action.tests)
                return ""
        version: str = obj["metadata"]["resourceVersion"]
        return version

    async def _see(self, written: set[Written]) -> None:
        """Wait until the informer shows what this pass wrote, so that the next one does not decide it again."""
        self._unseen = {
            (kind, name, version)
            for kind, name, version in written - self._seen_in_pass
            if self._versions.get((kind, name), "") != version
        }
        with contextlib.suppress(TimeoutError):
            await self.view.wait_until(lambda _: not self._unseen, OWN_WRITES_TIMEOUT_S)


def _stands_in_the_way(action: Action, taken: dict[str, set[UUID]]) -> bool:
    """Say whether a topic's first slice must not be created: the name is taken by a topic that the cache lacks."""
    if not isinstance(action, Create) or not action.needs_fresh_list:
        return False
    spec = action.object["spec"]
    return bool(taken.get(spec["topicName"], set()) - {UUID(spec["topicId"])})


def _summary(decision: Decision) -> str:
    """Name what is to be written, for a log line."""
    writes = [*decision.actions, *(status.patch for status in decision.statuses), *decision.later]
    shown = ", ".join(f"{type(one).__name__.lower()} {one.kind} {one.name}" for one in writes[:5])
    return f"{len(writes)} writes ({shown})"


def _leaving_of(state: object) -> Mapping[int, Leaving]:
    return state.leaving if isinstance(state, ClusterState) else {}


def _version(change: Change) -> str:
    return change.new.resource_version if change.new is not None else ""


class StatusPacer:
    """Remembers when each object's status was written; times are seconds of one monotonic clock."""

    __slots__ = ("_written_at",)

    def __init__(self) -> None:
        # The oldest first.
        self._written_at: OrderedDict[Key, float] = OrderedDict()

    def wait_s(self, key: Key, now: float, *, flips: bool) -> float:
        """Return the seconds until the object's status may be written; 0 for now."""
        written_at = self._written_at.get(key)
        if flips or written_at is None:
            return 0.0
        return max(0.0, written_at + STATUS_INTERVAL_S - now)

    def written(self, key: Key, now: float) -> None:
        """Note a write, and forget those that no longer hold anything back."""
        self._written_at[key] = now
        self._written_at.move_to_end(key)
        while next(iter(self._written_at.values())) < now - STATUS_INTERVAL_S:  # never the one just noted
            self._written_at.popitem(last=False)
