"""Random histories of broker events with two concurrent controllers on one store.

Safety comes from the preconditions of each write and does not depend on a single controller (invariant 2). However stale
the controllers' views are, every stored version of a partition must be a legal transition from the previous version.
"""

import asyncio
import contextlib
import dataclasses
import random
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any

import pytest
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.membership import leaving
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    LEASE,
    NO_LEADER,
    PARTITION_SET,
    REBALANCE,
    TOPIC,
    BrokerIdentity,
    BrokerLease,
    BrokerPhase,
    ClusterState,
    Object,
    PartitionSet,
    PartitionState,
    new_object,
)
from strandline_cluster.partitions import transitions
from strandline_cluster.stores.patches import patch_partitions
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import Conflict, NotFound, Operation, Subresource, Test
from strandline_operator.controller.brokers import rebalances, scaling
from strandline_operator.controller.runtime import loop
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller

BROKERS = 4
PARTITIONS = 6
STEPS = 60
DEADLINE_S = 30.0
ACTIONS = (
    "start", "wipe", "stop", "drain", "starting", "ended", "silence", "grow", "grow", "grow", "shrink", "reassign",
    "factor", "write", "write", "scale", "retire", "retire", "remove", "remove", "return",
)  # fmt: skip
Decide = Callable[[PartitionSet, PartitionState], PartitionState]


class RecordingStore(SqliteStore):
    """Records every version of every PartitionSet that is written."""

    def __init__(self) -> None:
        super().__init__(":memory:")
        self.versions: list[PartitionSet] = []

    async def create(self, kind: str, obj: Object) -> Object:
        return self._note(kind, await super().create(kind, obj))

    async def patch_if(
        self,
        kind: str,
        name: str,
        *,
        uid: str,
        tests: Sequence[Test],
        operations: Sequence[Operation],
        subresource: Subresource | None = None,
    ) -> Object:
        stored = await super().patch_if(
            kind, name, uid=uid, tests=tests, operations=operations, subresource=subresource
        )
        return self._note(kind, stored)

    def _note(self, kind: str, stored: Object) -> Object:
        if kind == PARTITION_SET:
            self.versions.append(PartitionSet.from_object(stored))
        return stored


class Fleet:
    """Brokers that exist only as Leases and as writers of ISRs, and two controllers that watch them."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        # Half of the seeds wipe no volumes, because the brokers of a partition that lost all replicas can never leave.
        self.keeps_volumes = seed % 2 == 0
        self.store = RecordingStore()
        self.now = 100.0
        self.leases: dict[int, BrokerLease] = {}
        # The brokers that were removed permanently, and the partitions that have records.
        self.removed: set[int] = set()
        self.written: set[int] = set()
        self.retired: dict[int, int] = {}
        self.state: ClusterState | None = None
        self.controllers = [
            Controller(
                self.store,
                "demo",
                monotonic=lambda: self.now,
                now_ms=lambda: 1_700_000_000_000 + int(asyncio.get_running_loop().time() * 1000),
                hooks=Hooks(notify=lambda _: None),
                rng=random.Random(seed + index),
                placement_wait_s=0.1,
                check_interval_s=0.0,  # compare every incremental decision with a full one
            )
            for index in range(2)
        ]

    # -- events --

    async def put_lease(self, broker_id: int, **changes: Any) -> None:
        old = self.leases.get(broker_id)
        fresh = BrokerLease(broker_id, "", 1, {}, cluster="demo", state=BrokerPhase.RUNNING)
        lease = dataclasses.replace(old if old is not None else fresh, **changes)
        lease = dataclasses.replace(lease, renew_time=str(self.rng.random()), uid="")
        self.leases[broker_id] = lease
        obj = lease.to_object()
        if old is None:
            await self.store.create(LEASE, obj)
            return
        stored = await self.store.get(LEASE, lease.name)
        operations = [
            {"op": "replace", "path": "/spec", "value": obj["spec"]},
            {"op": "replace", "path": "/metadata/annotations", "value": obj["metadata"]["annotations"]},
        ]
        uid = stored["metadata"]["uid"]
        await self.store.patch_if(LEASE, lease.name, uid=uid, tests=[], operations=operations)

    async def start(self, broker_id: int, *, wiped: bool = False) -> None:
        if broker_id in self.removed:
            return
        generation = self.leases[broker_id].generation + wiped if broker_id in self.leases else 1
        incarnation = f"{broker_id}-{self.rng.getrandbits(32):x}"
        await self.put_lease(
            broker_id, incarnation=incarnation, generation=generation, state=BrokerPhase.RUNNING
        )

    def live(self) -> dict[int, BrokerIdentity]:
        return {b: lease.identity for b, lease in self.leases.items() if lease.held}

    async def change(self, decide: Decide, topic: str = "orders") -> None:
        """Change one partition from its latest state, as its leader or a Kafka client would. Conflicts are ignored."""
        self.state = await self.cluster_state()
        objects, _ = await self.store.list(PARTITION_SET)
        parts = [part for part in map(PartitionSet.from_object, objects) if part.topic_name == topic]
        if not parts:
            return
        number = self.rng.randrange(len(parts[0].partitions))
        state = parts[0].partition(number)
        new = decide(parts[0], state)
        if new is state:
            return
        for _ in range(self.rng.randrange(3)):
            await asyncio.sleep(0)
        tests, operations = patch_partitions(parts[0], {number: new})
        with contextlib.suppress(Conflict):
            await self.store.patch_if(
                PARTITION_SET, parts[0].name, uid=parts[0].uid, tests=tests, operations=operations
            )

    async def cluster_state(self) -> ClusterState | None:
        objects, _ = await self.store.list(CLUSTER_STATE)
        return ClusterState.from_object(objects[0]) if objects else None

    async def scale(self, replicas: int) -> None:
        obj = await self.store.get(CLUSTER, "demo")
        operations = [{"op": "replace", "path": "/spec/replicas", "value": replicas}]
        await self.store.patch_if(
            CLUSTER, "demo", uid=obj["metadata"]["uid"], tests=[], operations=operations
        )

    async def retire(self, broker_id: int) -> None:
        """Let a broker retire if its own view allows that. Its Lease reports the retirement a moment later."""
        state = await self.cluster_state()
        parts = [PartitionSet.from_object(obj) for obj in (await self.store.list(PARTITION_SET))[0]]
        leaving_round = leaving.retirement_round(state, broker_id, parts)
        if leaving_round and broker_id in self.live():
            self.retired[broker_id] = leaving_round
            await self.put_lease(broker_id, retired=leaving_round)

    async def remove(self, broker_id: int) -> None:
        """Remove a broker permanently, as Kubernetes or `strandline dev` would, but only if the removal gate is open."""
        if not scaling.may_remove(await self.cluster_state(), broker_id) or broker_id in self.removed:
            return
        self.removed.add(broker_id)
        if broker_id in self.leases:
            await self.put_lease(broker_id, incarnation="")
        for part in map(PartitionSet.from_object, (await self.store.list(PARTITION_SET))[0]):
            for number, state in enumerate(part.partitions):
                if part.topic_name == "orders" and number in self.written:
                    assert not self.removed.issuperset(state.isr_ids), "the last copy went with its broker"

    async def bring_back(self, broker_id: int) -> None:
        """Start a removed broker again, once no state of its previous incarnation is left."""
        cluster = await self.store.get(CLUSTER, "demo")
        state = await self.cluster_state()
        wanted = broker_id < cluster["spec"]["replicas"]
        if wanted and broker_id in self.removed and state is not None and broker_id not in state.leaving:
            self.removed.discard(broker_id)
            self.leases.pop(broker_id, None)
            await self.start(broker_id)

    async def look(self) -> None:
        """Report to both controllers which brokers have a process."""
        for controller in self.controllers:
            controller.reports.set_present(set(range(BROKERS)) - self.removed)

    def write(self, part: PartitionSet, state: PartitionState) -> PartitionState:
        """Let the leader acknowledge a record, if it is alive and has not retired."""
        leader = self.live().get(state.leader)
        if (
            leader is not None
            and leader.incarnation == state.leader_incarnation
            and not self.is_idle(state.leader)
        ):
            self.written.add(part.partitions.index(state))
        return state

    def is_idle(self, broker_id: int) -> bool:
        return leaving.is_retired(self.state, broker_id, self.retired.get(broker_id, 0))

    def grow(self, part: PartitionSet, state: PartitionState) -> PartitionState:
        live = self.live()
        if state.leader not in live or live[state.leader].incarnation != state.leader_incarnation:
            return state
        if self.is_idle(state.leader):
            return state
        for broker_id in state.replicas:
            if self.is_idle(broker_id):
                continue
            follower = transitions.FollowerProgress(
                broker_id, live[broker_id].generation if broker_id in live else 0, state.leader_epoch, 5
            )
            grown = transitions.grow_isr(
                state,
                follower,
                live=live,
                high_watermark=5,
                epoch_start=5,
                min_isr=part.min_insync_replicas,
            )
            if grown is not state:
                return grown
        return state

    def shrink(self, part: PartitionSet, state: PartitionState) -> PartitionState:
        if state.leader == NO_LEADER:
            return state
        out = self.rng.sample(range(BROKERS), 1)
        return transitions.shrink_isr(state, out_of_sync=out, min_isr=part.min_insync_replicas)

    def reassign(self, _: PartitionSet, state: PartitionState) -> PartitionState:
        count = len(transitions.target_of(state))
        return transitions.request_reassignment(state, self.rng.sample(range(BROKERS), count))

    async def set_replicas(self, replicas: int) -> None:
        obj = await self.store.get(TOPIC, "orders")
        operations = [{"op": "add", "path": "/spec/replicas", "value": replicas}]
        await self.store.patch_if(
            TOPIC, "orders", uid=obj["metadata"]["uid"], tests=[], operations=operations
        )

    async def step(self) -> None:
        broker_id = self.rng.randrange(BROKERS)
        action = self.rng.choice(ACTIONS)
        if action == "wipe" and self.keeps_volumes:
            action = "start"
        if action in ("start", "wipe"):
            await self.start(broker_id, wiped=action == "wipe")
        elif action == "stop":
            await self.put_lease(broker_id, incarnation="")
        elif action == "drain":
            await self.put_lease(broker_id, state=BrokerPhase.DRAINING)
        elif action == "starting":
            await self.put_lease(broker_id, state=BrokerPhase.STARTING)
        elif action == "ended":  # only one of the two controllers is notified
            self.rng.choice(self.controllers).process_ended(broker_id)
        elif action == "silence":
            # All other brokers renew their Leases in time.
            self.now += 6.0
            for other in list(self.leases):
                if other != broker_id:
                    await self.put_lease(other)
            self.now += 5.0
        elif action == "factor":
            await self.set_replicas(self.rng.randint(1, BROKERS))
        elif action == "scale":
            await self.scale(self.rng.randint(1, BROKERS))
        elif action in ("retire", "remove", "return"):
            await {"retire": self.retire, "remove": self.remove, "return": self.bring_back}[action](broker_id)
            await self.look()
        else:
            changes = {
                "grow": self.grow,
                "shrink": self.shrink,
                "reassign": self.reassign,
                "write": self.write,
            }
            await self.change(changes[action])
        for _ in range(self.rng.choice((0, 1, 5, 50))):
            await asyncio.sleep(0)

    async def calm(self) -> PartitionSet:
        """Start all brokers with their current logs, and let leaders expand their ISRs until the cluster is stable."""
        await self.scale(self.rng.randint(1, BROKERS))
        await self.set_replicas(1)
        for broker_id in range(BROKERS):
            await self.start(broker_id)
        unchanged = 0
        before = None
        while unchanged < 3 or (self.keeps_volumes and self.state is not None and self.state.leaving):
            for broker_id in reversed(range(BROKERS)):
                await self.retire(broker_id)
                await self.remove(broker_id)
                await self.bring_back(broker_id)
            await self.look()
            for controller in self.controllers:
                await controller.quiet.wait()
            for _ in range(PARTITIONS * BROKERS):
                await self.change(self.grow)
                await self.change(self.grow, "__consumer_offsets")
            objects = [
                *(await self.store.list(PARTITION_SET))[0],
                *(await self.store.list(CLUSTER_STATE))[0],
                *(await self.store.list(REBALANCE))[0],
            ]
            unchanged = unchanged + 1 if objects == before else 0
            before = objects
            self.now += 4.0  # rejected plans are recomputed after a delay
            for broker_id in self.live():
                await self.put_lease(broker_id)
            await asyncio.sleep(0.01)
        assert before is not None
        return next(PartitionSet.from_object(obj) for obj in before if obj["spec"]["topicName"] == "orders")


@contextlib.asynccontextmanager
async def fleet(seed: int) -> AsyncIterator[Fleet]:
    running = Fleet(seed)
    await running.store.create(
        CLUSTER,
        new_object(CLUSTER, "demo", {"replicas": BROKERS, "config": {"offsets.topic.num.partitions": "2"}}),
    )
    spec = {
        "clusterRef": {"name": "demo"},
        "partitions": PARTITIONS,
        "replicas": 3,
        "config": {
            "min.insync.replicas": str(running.rng.choice((1, 2))),
            "unclean.leader.election.enable": running.rng.choice(("true", "false", "false")),
        },
    }
    await running.store.create(TOPIC, new_object(TOPIC, "orders", spec))
    tasks = [asyncio.create_task(controller.run()) for controller in running.controllers]
    try:
        yield running
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await running.store.close()


def check_history(versions: Sequence[PartitionSet]) -> None:
    """Check that every change of every partition was a legal transition."""
    newest: dict[tuple[str, int], PartitionState] = {}
    led: dict[tuple[str, int, int], tuple[int, str]] = {}
    for part in sorted(versions, key=lambda part: int(part.resource_version)):
        seen = [number for name, number in newest if name == part.name]
        assert len(part.partitions) >= len(seen), "no partition is ever lost"
        for number, state in enumerate(part.partitions, part.first_partition):
            old = newest.get((part.name, number))
            assert state.isr
            assert set(state.isr_ids) <= set(state.replicas)
            assert state.leader == NO_LEADER or state.leader in state.isr_ids
            if old is not None:
                assert state.leader_epoch >= old.leader_epoch
                assert state.partition_epoch >= old.partition_epoch
                assert (state == old) == (state.partition_epoch == old.partition_epoch)
            leader = (state.leader, state.leader_incarnation)
            assert led.setdefault((part.name, number, state.leader_epoch), leader) == leader, (
                "one epoch, one start of one leader"
            )
            newest[part.name, number] = state


def check_concurrent_writes(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rebalances, "SPREAD_MS", 0)
    monkeypatch.setattr(loop, "REPLAN_S", 0.005)
    monkeypatch.setattr(loop, "REPLAN_AFTER_WRITE_S", 0.005)

    async def scenario() -> None:
        async with asyncio.timeout(DEADLINE_S), fleet(seed) as running:
            for broker_id in range(BROKERS):
                await running.start(broker_id)
            while not any(part.topic_name == "orders" for part in running.store.versions):
                await asyncio.sleep(0.001)
            for _ in range(STEPS):
                with contextlib.suppress(Conflict, NotFound):
                    await running.step()
            orders = await running.calm()
            fallbacks = sum(controller.fallbacks for controller in running.controllers)
            assert not fallbacks, f"{fallbacks} incremental decisions differ from full ones with seed {seed}"
            state = await running.cluster_state()
            cluster = await running.store.get(CLUSTER, "demo")
            assert state is not None
            if running.keeps_volumes:
                assert len(running.live()) == cluster["spec"]["replicas"]
            check_history(running.store.versions)
            assert len(orders.partitions) == PARTITIONS
            live = running.live()
            for state in orders.partitions:
                intact = [
                    ref for ref in (*state.isr, *state.elr) if transitions.RULES.generation_matches(ref, live)
                ]
                assert (state.leader != NO_LEADER) == bool(intact), (
                    "led if anybody is left who has everything"
                )
                if state.leader != NO_LEADER:
                    assert transitions.has_valid_leader(state, live)
                    assert not transitions.is_reassigning(state), "nothing is left half done"
                    assert len(state.isr) == len(state.replicas)

    run_with_virtual_threads(scenario())
