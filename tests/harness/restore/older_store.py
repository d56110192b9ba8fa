"""Three in-process brokers whose store a test backs up, restores or loses. Only for virtual time."""

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from tests.harness.brokers.in_process import until
from tests.harness.brokers.machines import SimulatedMachines
from tests.harness.brokers.trio import TOPIC, Trio, trio
from tests.virtual.store_server import Snapshot

from strandline_cluster.lifecycle.recovery import recovery_of
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    LEASE,
    BrokerLease,
    ClusterState,
    Object,
    Recovery,
)
from strandline_cluster.stores.patches import swap_annotation
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller

STAMPS_ADVANCE_S = 2.0
"""After this time, every running broker's stamp is beyond an earlier snapshot."""


class Site:
    """The brokers, the controller and the store."""

    def __init__(self, three: Trio) -> None:
        assert isinstance(three.made.machines, SimulatedMachines)
        self.three, self.made, self.store = three, three.made, three.made.store
        self.server = three.made.machines.server
        self.alarms: list[str] = []
        """The reasons of all announcements of frozen views."""
        self.starts: list[asyncio.Task[None]] = []
        self.server.on_change = self._on_change

    def _on_change(self, kind: str, old: Object | None, new: Object | None) -> None:
        if kind == LEASE and new is not None and (frozen := BrokerLease.from_object(new).frozen):
            self.alarms.append(frozen.reason)

    @property
    def state(self) -> ClusterState | None:
        objects, _ = self.server.list_objects(CLUSTER_STATE)
        return ClusterState.from_object(objects[0]) if objects else None

    @property
    def recovery(self) -> Recovery:
        return recovery_of(self.state)

    def condition(self, kind: str) -> str:
        """Return the message of one of the Cluster's conditions, or an empty string."""
        conditions = self.server.get(CLUSTER, "test").get("status", {}).get("conditions", ())
        return next((condition["message"] for condition in conditions if condition["type"] == kind), "")

    async def annotate(self, annotation: str, value: str) -> None:
        await swap_annotation(self.store, CLUSTER, self.server.get(CLUSTER, "test"), annotation, value)

    async def snapshot(self) -> Snapshot:
        """Back the store up, and let the stamps pass the backup."""
        snapshot = self.server.snapshot()
        await asyncio.sleep(STAMPS_ADVANCE_S)
        return snapshot

    def delete(self, *kinds: str) -> None:
        for kind in kinds:
            for obj in self.server.list_objects(kind)[0]:
                self.server.delete_if(kind, obj["metadata"]["name"], obj["metadata"]["uid"], ())

    def launch(self, *broker_ids: int, **arguments: Any) -> None:
        """Start brokers without waiting, because a frozen broker does not finish its start."""
        for broker_id in broker_ids:
            broker = self.three.brokers[broker_id] = self.three.prepare(broker_id, **arguments)
            self.starts.append(asyncio.create_task(broker.start()))

    async def crash_all(self) -> None:
        await self.made.stop_controller()
        for broker_id in list(self.three.brokers):
            await self.three.crash(broker_id, seen=False)

    async def new_controller(self, *, has_volumes: bool = True) -> None:
        """Start a controller that remembers nothing, and apply the Cluster if it is missing."""

        async def find_volumes() -> bool:
            return has_volumes

        await self.made.stop_controller()
        clock = self.made.machines.clock
        self.made.controller = Controller(
            self.store,
            "test",
            monotonic=clock.monotonic,
            now_ms=clock.now_ms,
            hooks=Hooks(notify=lambda notice: None, has_volumes=find_volumes),
            rng=random.Random(0),
            placement_wait_s=1.0,
        )
        await self.made.start_controller(3)

    async def recovered(self, above: int = 0) -> None:
        """Wait until all brokers follow the store in a new era."""
        brokers = self.three.brokers.values()
        await until(lambda: self.recovery.era > above and not self.recovery.is_frozen)
        await until(
            lambda: all(broker.ready and recovery_of(broker.view.state).era > above for broker in brokers)
        )
        await asyncio.sleep(STAMPS_ADVANCE_S)

    async def assert_serves(self, *expected: bytes) -> None:
        """Check that the topic has exactly these records, accepts another, and is the same on all running brokers."""
        three = self.three
        leader = await three.in_sync(len(three.brokers))
        assert await three.write(b"last") == [0]
        assert await three.read(leader) == [*expected, b"last"]
        logs = {
            b"".join(
                bytes(inode.data)
                for path, inode in self.made.disk(broker_id).files(f"{TOPIC}-0")
                if path.endswith(".log")
            )
            for broker_id in three.brokers
        }
        assert len(logs) == 1


@contextlib.asynccontextmanager
async def site_with_topic(directory: Path, min_isr: int = 2) -> AsyncIterator[Site]:
    """Yield a cluster whose topic has the record `old` on all three brokers."""
    async with trio(directory) as three:
        site = Site(three)
        await three.made.create_topic(TOPIC, config={"min.insync.replicas": str(min_isr)}, replicas=3)
        await three.in_sync(3)
        assert await three.write(b"old") == [0]
        await asyncio.sleep(STAMPS_ADVANCE_S)
        try:
            yield site
        finally:
            for start in site.starts:
                start.cancel()
