"""The status is true: if a client fails on a partition for a minute, the status names that partition or its cause.

The other clients move between partitions and give up early, so a *canary* client does the observing. It keeps reading the
oldest record of every partition, and keeps writing to a topic of its own. It runs from the start in a schedule with a
fault that lasts a minute. Some schedules also end with a long outage, which is cheap because the other
clients have stopped.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from tests.harness.problem_polls import problems_of
from tests.simulation import messages
from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.frames import ChannelClosed
from tests.simulation.mutant import Patch, patched

from strandline_broker.errors import ErrorCode
from strandline_broker.replica.partition import Partition
from strandline_broker.wire.batch import Record, build_batch
from strandline_cluster.model import CLUSTER, TOPIC
from strandline_operator.controller.broker_http import TIMEOUT_S
from strandline_operator.controller.health_poller import HealthPoller
from strandline_operator.controller.loop import Controller

if TYPE_CHECKING:
    from tests.simulation.client import SimClient
    from tests.simulation.journal import TopicPartition

    from strandline_cluster.model import BrokerLease

CANARY = "canary"
RULE = "green while clients fail"
FAILING_S = 60.0
OUTAGES = ("unexplained", "disks-full", "brokers-down", "bucket-down")
_OUTAGE_S = FAILING_S + 8
_PROBE_INTERVAL_S = 2.0
_STALE_METADATA_S = 1.5 * _PROBE_INTERVAL_S
"""A probe uses the metadata of the previous one, so the first probe after a recovery fails although the status is true."""
_BROKER_CAUSES = ("DiskStalled", "BrokersNotReporting")


class Status(Feature):
    """Polls the brokers as the operator does, and compares the statuses with what the canary experiences."""

    counts = ("long failures named",)

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._outage = ""
        self._has_canary = False
        # When each request, by its API and partition, began to fail without interruption.
        self._failing_since: dict[tuple[str, TopicPartition], float] = {}
        self._named_at: dict[tuple[str, TopicPartition], float] = {}
        self._judged: set[tuple[str, TopicPartition]] = set()
        self._oldest: dict[TopicPartition, int] = {}
        steps = world.schedule.steps
        self._has_long_fault = any(step.details.get("lasts", 0) >= FAILING_S for step in steps)
        self._is_active = self._has_long_fault or any(step.kind == "long-outage" for step in steps)

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """End a quarter of the schedules with a long outage."""
        if rng.random() > 0.75:
            draft.add_step(rng, "long-outage", {"how": rng.choice(OUTAGES)})

    def patches(self) -> list[Patch]:
        """Run the operator's poller beside each controller."""
        run = Controller.run

        async def run_with_poller(controller: Controller) -> None:
            poller = HealthPoller(controller, self._poll, self.world.cluster.loop.time)
            await asyncio.gather(run(controller), poller.run())

        return [(Controller, "run", run_with_poller)] if self._is_active else []

    async def _poll(self, lease: BrokerLease, path: str) -> Any:
        node = self.world.cluster.node(lease.broker_id)
        if node.broker is None or node.process is None or node.process.paused:
            await asyncio.sleep(TIMEOUT_S)
            raise TimeoutError
        return problems_of(node.broker, path)

    def start(self) -> None:
        """Start the canary if a fault of the schedule is long enough to matter."""
        if self._has_long_fault:
            self._start_canary()

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"long-outage": self._plan_outage}

    async def _plan_outage(self, details: dict[str, Any]) -> None:
        self._outage = details["how"]

    async def reveal(self) -> bool:
        """Cause the long outage, after which the cluster must recover once more."""
        how, self._outage = self._outage, ""
        if not how:
            return False
        self._start_canary()
        await asyncio.sleep(2 * _PROBE_INTERVAL_S)
        self.journal.event(f"-- long outage: {how}")
        with self._broken(how):
            await asyncio.sleep(_OUTAGE_S)
        return True

    @contextlib.contextmanager
    def _broken(self, how: str) -> Iterator[None]:
        cluster, advance = self.world.cluster, Partition.advance_high_watermark
        nodes = [node for node in cluster.nodes if node.in_use]
        with contextlib.ExitStack() as undo:
            if how == "unexplained":  # A bug that no component knows about.
                stuck = lambda partition: None if partition.topic == CANARY else advance(partition)  # noqa: E731
                undo.enter_context(patched([(Partition, "advance_high_watermark", stuck)]))
            elif how == "disks-full":
                for disk in (node.disk for node in nodes):
                    undo.callback(setattr, disk, "capacity", disk.capacity)
                    disk.capacity = 0  # Releasing the reserve frees nothing either.
            elif how == "brokers-down":
                for node in nodes[1:]:
                    node.kill()
                    undo.callback(node.start)
            else:
                assert cluster.bucket is not None
                cluster.bucket.set_faults([node.host for node in nodes], {"UNAVAILABLE": 1.0})
                undo.callback(cluster.bucket.heal)
                for node in nodes:  # A restart empties the caches.
                    node.kill()
                    node.start()
            yield

    # -- the canary --

    def _start_canary(self) -> None:
        if self._has_canary:
            return
        self._has_canary = True
        topics = [topic for topic in self.world.schedule.topics if topic.name not in self.journal.deletable]
        requests = [("Fetch", (topic.name, index)) for topic in topics for index in range(topic.partitions)]
        # Each request has a client of its own, because one that hangs would delay the others on its connection.
        for number, request in enumerate([*requests, ("Produce", (CANARY, 0))]):
            client = self.world.new_client(CANARY, number)
            client.process.spawn(self._keep_probing(client, *request))

    async def _keep_probing(self, client: SimClient, api: str, partition: TopicPartition) -> None:
        probe = self._fetch if api == "Fetch" else self._produce
        if api == "Produce":
            config = {"min.insync.replicas": "2", "remote.storage.enable": "false"}
            await self.world.cluster.create_topic(CANARY, 1, 3, config)
        while True:
            succeeded = False
            if (leader := client.leader(partition)) is not None:
                with contextlib.suppress(ChannelClosed):
                    succeeded = await probe(client, partition, leader)
            self._judge((api, partition), succeeded=succeeded)
            if not succeeded:
                await client.refresh()
            await asyncio.sleep(_PROBE_INTERVAL_S)

    async def _produce(self, client: SimClient, partition: TopicPartition, leader: messages.Leader) -> bool:
        batch = bytes(build_batch([Record(-1, client.now_ms(), None, b"canary", ())]))
        response = await client.ask(
            leader.broker, lambda cid, name: messages.produce(cid, name, *partition, batch, -1, 3_000)
        )
        return not messages.read_produced(response).error

    async def _fetch(self, client: SimClient, partition: TopicPartition, leader: messages.Leader) -> bool:
        offset = self._oldest.get(partition, 0)
        wanted = [(partition[0], [messages.FetchFrom(partition[1], leader.epoch, offset)])]
        response = await client.ask(
            leader.broker, lambda cid, name: messages.fetch(cid, name, wanted, max_wait_ms=1_000, max_bytes=1)
        )
        (fetched,) = messages.read_fetched(response)
        if fetched.error == ErrorCode.OFFSET_OUT_OF_RANGE:
            self._oldest[partition] = max(fetched.log_start, 0)
            return True
        return not fetched.error and (len(fetched.records) > 0 or offset >= fetched.high_watermark)

    # -- the check --

    def _judge(self, request: tuple[str, TopicPartition], *, succeeded: bool) -> None:
        cluster = self.world.cluster
        has_controller = any(
            host.process is not None and not host.process.paused for host in cluster.controllers
        )
        # No status can be written without a controller and the store.
        if succeeded or cluster.store_faults.away or not has_controller:
            self._failing_since.pop(request, None)
            self._judged.discard(request)
            return
        now = cluster.loop.time()
        failing_s = now - self._failing_since.setdefault(request, now)
        if failing_s >= FAILING_S - _STALE_METADATA_S and self._is_named(*request):
            self._named_at[request] = now
        if failing_s < FAILING_S:
            return
        if now - self._named_at.get(request, 0.0) > _STALE_METADATA_S:
            shown = self._ready_condition(request[1][0])["message"]
            self.journal.violation(
                RULE, f"{request[0]} has failed on {request[1]} for {failing_s:.0f} s: {shown}"
            )
        elif request not in self._judged:
            self._judged.add(request)
            self.journal.count("long failures named")

    def _ready_condition(self, name: str) -> dict[str, str]:
        topic = next(
            obj for obj in self.world.cluster.server.list_objects(TOPIC)[0] if obj["metadata"]["name"] == name
        )
        return next(entry for entry in topic["status"]["conditions"] if entry["type"] == "Ready")

    def _is_named(self, api: str, partition: TopicPartition) -> bool:
        """Return whether the stored statuses name the partition as failing, or a cause that applies to it."""
        cluster = self.world.cluster
        (own,), _ = cluster.server.list_objects(CLUSTER)
        ready = self._ready_condition(partition[0])
        if ready["status"] == "False" and re.search(rf"\b{partition[0]}-{partition[1]}\b", ready["message"]):
            return True
        if api == "Fetch" and any(
            (entry["type"], entry["status"]) == ("TieringReachable", "False")
            for entry in own["status"]["conditions"]
        ):
            return True
        leaders = [
            live.state.leader for live in self.world.live_partitions([partition[0]]) if live.name == partition
        ]
        return any(
            entry["reason"] in _BROKER_CAUSES and re.search(rf"brokers? [^:]*\b{leader}\b", entry["message"])
            for entry in own["status"].get("problems", ())
            for leader in leaders
        )
