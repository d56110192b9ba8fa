"""The status is true: if a client fails on a partition for a minute, the status names that partition or its cause.

The other clients move between partitions and give up early, so a *canary* client does the observing. It keeps reading the
oldest record of every partition, and keeps writing to a topic of its own. It runs from the start in a schedule with a
fault that lasts a minute. Some schedules also end with a long outage, which is cheap because the other
clients have stopped. During that outage, the canaries of `coordinator_canaries.py` also commit offsets, run transactions
and fetch from a share group.
"""

import asyncio
import contextlib
import errno
import random
import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from tests.harness.brokers.partition_probes import RejectedAppends, StuckHighWatermark, injected
from tests.harness.brokers.problem_polls import problems_of
from tests.harness.mutation.patching import Patch, patched
from tests.simulation import messages
from tests.simulation.combined.coordinator_canaries import CANARIES, CANARY, Canary
from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.excuses import Excuse
from tests.simulation.fetch_errors import check_fetch_error
from tests.simulation.frames import ChannelClosed

from strandline_cluster.model import CLUSTER, TOPIC
from strandline_cluster.partitions.internal_topics import (
    CONSUMER_OFFSETS,
    SHARE_GROUP_STATE,
    TRANSACTION_STATE,
    partition_for,
)
from strandline_operator.controller.brokers import demotion
from strandline_operator.controller.runtime.broker_http import TIMEOUT_S
from strandline_operator.controller.runtime.health_poller import HealthPoller
from strandline_operator.controller.runtime.loop import Controller
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from tests.simulation.client import SimClient
    from tests.simulation.combined.checks import Finding
    from tests.simulation.journal import TopicPartition

    from strandline_cluster.model import BrokerLease

RULE = "green while clients fail"
FAILING_S = 60.0
_STUCK_TOPICS = {
    "unexplained": CANARY,
    "offsets-stuck": CONSUMER_OFFSETS,
    "transactions-stuck": TRANSACTION_STATE,
    "share-state-stuck": SHARE_GROUP_STATE,
}
"""The outages that stand for a bug that no component knows about. The high watermarks of one topic stop advancing."""
_CUT_COORDINATORS = {"transactions-cut": TRANSACTION_STATE, "share-state-cut": SHARE_GROUP_STATE}
"""The outages in which the leader of the canaries' topic cannot reach one coordinator. Every ISR keeps its minimum."""
OUTAGES = (*_STUCK_TOPICS, *_CUT_COORDINATORS, "disks-full", "brokers-down", "bucket-down")
_REJECTING_TOPICS = {
    "offsets-rejected": CONSUMER_OFFSETS,
    "transactions-rejected": TRANSACTION_STATE,
    "share-state-rejected": SHARE_GROUP_STATE,
}
"""The variants of the stuck coordinators in which every append fails at once, so that no record waits for its commit."""
_WARM_UP_S = 30.0
_OUTAGE_S = FAILING_S + 8
_PROBE_INTERVAL_S = 2.0
_STALE_METADATA_S = 1.5 * _PROBE_INTERVAL_S
"""A probe uses the metadata of the previous one, so the first probe after a recovery fails although the status is true."""
_MISSED_ELECTION_S = 20.0
"""How long a canary may use an old leader because its Metadata requests fail. It retries them without a pause."""
_SHORTENED_LIST = re.compile(r"-\d+ and \d+ more")
"""The end of a list of failing partitions that is too long for a message."""
_ERROR_OF_AN_API = re.compile(r"brokers? [^:]*: \w+ requests fail with")
"""The start of a problem that names only an API. It does not tell which partition or link fails, so it excuses nothing."""
_BROKER_CAUSES = ("DiskStalled", "BrokersNotReporting")


def _ready_of(status: dict[str, Any]) -> dict[str, str]:
    return next(entry for entry in status["conditions"] if entry["type"] == "Ready")


class Status(Feature):
    """Polls the brokers as the operator does, and compares the statuses with what the canary experiences."""

    counts = ("long failures named", "long coordinator failures named")

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._outage = ""
        self._has_canary = False
        self._coordinator_canaries: list[Canary] = []
        # When each request, by its API and partition, began to fail without interruption.
        self._failing_since: dict[tuple[str, TopicPartition], float] = {}
        self._named_at: dict[tuple[str, TopicPartition], float] = {}
        self._outdated_since: dict[tuple[str, TopicPartition], float] = {}
        self._judged: set[tuple[str, TopicPartition]] = set()
        self._oldest: dict[TopicPartition, int] = {}
        steps = world.schedule.steps
        self._has_long_fault = any(step.details.get("lasts", 0) >= FAILING_S for step in steps)
        self._is_active = self._has_long_fault or any(step.kind == "long-outage" for step in steps)

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """End a quarter of the schedules with a long outage."""
        roll = rng.random()
        if roll > 0.75:
            how = rng.choice(OUTAGES)
            if roll > 0.875:
                how = how.replace("-stuck", "-rejected")
            draft.add_step(rng, "long-outage", {"how": how})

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
        if not node.ready and not node.stopping:
            raise ConnectionRefusedError("a broker opens its HTTP port at the end of its start")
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
        await self._start_coordinator_canaries()
        self.journal.event(f"-- long outage: {how}")
        with self._broken(how):
            await asyncio.sleep(_OUTAGE_S)
            self._judge_coordinator_canaries()
        for canary in self._coordinator_canaries:
            canary.stop_after = self.world.cluster.loop.time()
        return True

    def pending(self) -> Iterator[Finding]:
        """After the outage, the work of every coordinator canary must succeed again."""
        for canary in self._coordinator_canaries:
            if not canary.has_stopped:
                yield "stuck", f"{canary.work} has not succeeded since the long outage"

    @contextlib.contextmanager
    def _broken(self, how: str) -> Iterator[None]:
        cluster = self.world.cluster
        nodes = [node for node in cluster.nodes if node.in_use]
        with contextlib.ExitStack() as undo:
            if topic := _STUCK_TOPICS.get(how):
                undo.enter_context(injected(StuckHighWatermark(topic)))
            elif topic := _REJECTING_TOPICS.get(how):
                undo.enter_context(injected(RejectedAppends(topic, "injected")))
            elif topic := _CUT_COORDINATORS.get(how):
                # A demotion would end the outage, which the status must also name where no demotion is possible.
                undo.enter_context(patched([(demotion, "find_suspects", lambda *_: {})]))
                for link in self._links_to_coordinator(topic):
                    cluster.network.cut(*link)
                    undo.callback(cluster.network.heal, *link)
            elif how == "disks-full":
                for node in nodes:
                    self.journal.causes.note_disk_fault(node.id, errno.ENOSPC)
                    undo.callback(setattr, node.disk, "capacity", node.disk.capacity)
                    node.disk.capacity = 0  # Releasing the reserve frees nothing either.
            elif how == "brokers-down":
                for node in nodes[1:]:
                    node.kill()
                    undo.callback(node.start)
            else:
                assert cluster.bucket is not None
                hosts = [node.host for node in nodes]
                self.journal.causes.note_bucket_fault(hosts, cluster.loop.time(), _OUTAGE_S)
                cluster.bucket.set_faults(hosts, {"UNAVAILABLE": 1.0})
                undo.callback(cluster.bucket.heal)
                for node in nodes:  # A restart empties the caches.
                    node.kill()
                    node.start()
            yield

    def _links_to_coordinator(self, topic: str) -> list[tuple[str, str]]:
        """Return both directions between the leader of the canaries' topic and their coordinator, if these differ."""
        (canary,) = self.world.live_partitions([CANARY])
        shards = list(self.world.live_partitions([topic]))
        shard = shards[partition_for(CANARY, len(shards))]
        first, second = (self.world.cluster.node(live.state.leader).host for live in (canary, shard))
        return [(first, second), (second, first)] if first != second else []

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
            is_outdated = self._may_use_old_leader(client, (api, partition))
            self._judge((api, partition), succeeded=succeeded, is_outdated=is_outdated)
            if not succeeded:
                await client.refresh()
                while self._may_use_old_leader(client, (api, partition)):
                    await client.refresh()
            await asyncio.sleep(_PROBE_INTERVAL_S)

    def _may_use_old_leader(self, client: SimClient, request: tuple[str, TopicPartition]) -> bool:
        """Return whether a canary has recently missed an election, and note when that began."""
        if not self._has_missed_election(client, request[1]):
            self._outdated_since.pop(request, None)
            return False
        now = client.loop.time()
        return now - self._outdated_since.setdefault(request, now) < _MISSED_ELECTION_S

    def _has_missed_election(self, client: SimClient, partition: TopicPartition) -> bool:
        """Return whether a canary uses an old leader because its last Metadata request failed."""
        known = client.leader(partition)
        if known is None or not client.has_refresh_failed:
            return False
        return any(
            live.name == partition and live.leader is not None and live.state.leader_epoch > known.epoch
            for live in self.world.live_partitions([partition[0]])
        )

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
            check_fetch_error(self.journal, leader, offset, fetched)
            self._oldest[partition] = max(fetched.log_start, 0)
            return True
        return not fetched.error and (len(fetched.records) > 0 or offset >= fetched.high_watermark)

    # -- the coordinator canaries --

    async def _start_coordinator_canaries(self) -> None:
        """Start the canaries, and wait until each one has succeeded."""
        loop = self.world.cluster.loop
        await asyncio.sleep(_PROBE_INTERVAL_S)  # the topic is being created
        self.world.history.add_commit(CANARY, (CANARY, 0), 0, loop.time())  # a restore returns this offset
        for kind in CANARIES:
            canary = kind(self.world.new_client(f"{CANARY}-{kind.__name__}", 0))
            canary.client.process.spawn(canary.run())
            self._coordinator_canaries.append(canary)
        deadline = loop.time() + _WARM_UP_S
        while failing := [canary for canary in self._coordinator_canaries if canary.succeeded_at is None]:
            if loop.time() >= deadline:
                self.journal.violation("stuck", f"{failing[0].work} fails in a healthy cluster")
                return
            await asyncio.sleep(0.5)

    def _judge_coordinator_canaries(self) -> None:
        """Check that the status names a cause for each canary that has failed for a minute."""
        loop = self.world.cluster.loop
        failing = [
            canary
            for canary in self._coordinator_canaries
            if canary.succeeded_at is not None and loop.time() - canary.succeeded_at >= FAILING_S
        ]
        unnamed = [canary for canary in failing if not self._is_cause_named(canary)]
        self.journal.count("long coordinator failures named", len(failing) - len(unnamed))
        for canary in unnamed:
            shown = _ready_of(self._cluster_status())["message"]
            self.journal.violation(RULE, f"{canary.work} has failed for a minute: {shown}")

    def _cluster_status(self) -> dict[str, Any]:
        cluster = self.world.cluster
        return cluster.server.get(CLUSTER, cluster.name)["status"]

    def _is_cause_named(self, canary: Canary) -> bool:
        """Return whether the statuses name a failing partition or broker that the canary needs."""
        if CANARY in canary.topics and self._is_named("Produce", (CANARY, 0)):
            return True
        status = self._cluster_status()
        if _ready_of(status)["status"] != "False":
            return False
        if CANARY in canary.topics and self._is_leader_named((CANARY, 0), ("RequestsFailing",)):
            return True
        # `Ready` shows only the first cause. Each of the others has a condition or an entry of its own.
        entries = [*status["conditions"], *status.get("problems", ())]
        text = " ".join(entry["message"] for entry in entries)
        if any(f"{topic}-" in text for topic in canary.topics):
            return True
        if _SHORTENED_LIST.search(text):
            self.journal.excuse(Excuse.SHORTENED_STATUS_LIST)
            return True
        return False

    # -- the check --

    def _judge(self, request: tuple[str, TopicPartition], *, succeeded: bool, is_outdated: bool) -> None:
        cluster = self.world.cluster
        has_controller = any(
            host.process is not None and not host.process.paused for host in cluster.controllers
        )
        now = cluster.loop.time()
        # No status can be written without a controller and the store.
        if succeeded or cluster.store_faults.away or not has_controller:
            failing_s = now - self._failing_since.pop(request, now)
            self._judged.discard(request)
            if not succeeded and failing_s >= FAILING_S and not self._is_named(*request):
                self.journal.excuse(Excuse.STALE_STATUS)
            return
        failing_s = now - self._failing_since.setdefault(request, now)
        if failing_s >= FAILING_S - _STALE_METADATA_S and self._is_named(*request):
            self._named_at[request] = now
        if failing_s < FAILING_S:
            return
        is_unnamed = now - self._named_at.get(request, 0.0) > _STALE_METADATA_S
        if is_unnamed and is_outdated:
            self.journal.excuse(Excuse.CANARY_MISSED_ELECTION)
        elif is_unnamed:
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
        return _ready_of(topic["status"])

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
        return self._is_leader_named(partition, _BROKER_CAUSES)

    def _is_leader_named(self, partition: TopicPartition, reasons: tuple[str, ...]) -> bool:
        """Return whether a problem of the Cluster with one of these reasons names the leader of a partition."""
        leaders = [
            live.state.leader for live in self.world.live_partitions([partition[0]]) if live.name == partition
        ]
        return any(
            entry["reason"] in reasons and re.search(rf"brokers? [^:]*\b{leader}\b", entry["message"])
            for entry in self._cluster_status().get("problems", ())
            if not _ERROR_OF_AN_API.match(entry["message"])
            for leader in leaders
        )
