"""A cluster store that is slow, throttled, read-only or unreachable for one party stops no client.

The step `impair-store` mixes such a fault with all others, where only safety can be checked. The step `long-impairment`
applies one to the recovered cluster at the end of a schedule. No other fault can then excuse a failure, so the checks cover
the time *during* the fault. The simulator's Leases last 4 s instead of 10 s, and the time limits are scaled likewise.
"""

import asyncio
import contextlib
import random
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from tests.simulation import messages
from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.combined.points import INTERVAL as POINT_INTERVAL
from tests.simulation.combined.points import SPAN
from tests.simulation.combined.tails import SPAN_RENEWAL_S
from tests.simulation.frames import ChannelClosed
from tests.virtual.store import Impairment

from strandline_cluster.model import CLUSTER, CLUSTER_STATE, LEASE, PARTITION_SET
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_cluster.reports.reasons import Reason
from strandline_protocol.batch import Record, build_batch

if TYPE_CHECKING:
    from tests.simulation.client import SimClient
    from tests.simulation.combined.checks import Finding
    from tests.simulation.journal import TopicPartition

    from strandline_cluster.model import Object

OUTAGE = "outage during a store fault"
NEEDLESS_ELECTION = "needless election"
TOO_MANY_WRITES = "too many store writes"
NOT_NAMED = "store fault not named"

ONE_BROKER = "broker-0"
PARTIES = (ONE_BROKER, "brokers", "controllers", "all")
# The canaries' topics and their replicas. Both need two replicas in sync, so the second can spare no broker.
_REPLICAS = {"spare-replica": 3, "no-spare-replica": 2}
_PARTITIONS = 3
_FAULT_S = 36.0
_NAMED_WITHIN_S = 18.0
_KILL_AFTER_S = 6.0
# The longest time without an acknowledged write: if no leader must change, if one loses the store, and if one dies.
_MAX_GAP_S, _MAX_GAP_AFTER_CUT_S, _MAX_GAP_AFTER_DEATH_S = 1.5, 12.0, 24.0
# A PartitionSet gets an election, and at most one change by each leader, in the first half of the fault.
_MAX_EARLY_WRITES_PER_SLICE = 4
_MAX_STATUS_WRITES_PER_OBJECT = 8
_WRITE_INTERVAL_S = 0.5
_STABLE_S = 12.0
"""Longer than the wait before leaderships return to their preferred replicas."""
_REASONS = {Reason.API_SERVER_UNREACHABLE, Reason.LEASES_OVERDUE, Reason.API_SERVER_SLOW}


class LoyalProducer:
    """Writes to one partition. Like librdkafka, it requests metadata from the same broker for as long as that responds."""

    def __init__(self, client: SimClient, partition: TopicPartition) -> None:
        self.client = client
        self.partition = partition
        self._acknowledged_at = client.loop.time()
        self._longest_gap_s = 0.0

    @property
    def longest_gap_s(self) -> float:
        """The longest time without an acknowledgement, including the current wait."""
        return max(self._longest_gap_s, self.client.loop.time() - self._acknowledged_at)

    async def run(self) -> None:
        """Write until the process is killed."""
        while True:
            leader = self.client.leader(self.partition)
            if leader is None:
                await self.client.refresh()
                continue
            try:
                await self._write(leader.broker)
            except ChannelClosed:
                await self.client.refresh()
            await asyncio.sleep(_WRITE_INTERVAL_S)

    async def _write(self, broker_id: int) -> None:
        client = self.client
        batch = bytes(build_batch([Record(-1, client.now_ms(), None, b"canary", ())]))
        response = await client.ask(
            broker_id, lambda cid, name: messages.produce(cid, name, *self.partition, batch, -1, 3_000)
        )
        if messages.read_produced(response).error:
            client.leaders |= messages.read_metadata(await client.ask(broker_id, messages.metadata)).leaders
        else:
            self._longest_gap_s = self.longest_gap_s
            self._acknowledged_at = client.loop.time()


class ImpairedStore(Feature):
    """Impairs the store for some hosts, and checks the clients, the writes to the store and the status."""

    counts = ("store impairments", "long store impairments")

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._planned: dict[str, Any] | None = None
        # The times of the writes since the long impairment began, by kind and name. Leases are left out.
        self._writes: dict[tuple[str, str], list[float]] = {}
        self._is_named = False
        # Reported last, because a search stops at the first violation, and an outage is the more important one.
        self._findings: list[Finding] = []

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Give a third of the schedules a short impairment. End a quarter of those without a rollback with a long one."""
        fault = {"how": rng.choice(list(Impairment)).value, "party": rng.choice(PARTIES)}
        if rng.random() < 1 / 3:
            draft.add_step(rng, "impair-store", {**fault, "lasts": round(rng.uniform(3, 12), 3)})
        if rng.random() < 1 / 4 and not draft.rollbacks:
            kills = fault["how"] == Impairment.SLOW and rng.random() < 0.5
            draft.add_step(rng, "long-impairment", {**fault, "kills": kills})

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"impair-store": self._impair, "long-impairment": self._plan}

    async def _impair(self, details: dict[str, Any]) -> None:
        self.journal.count("store impairments")
        with self._impaired(Impairment(details["how"]), details["party"]):
            await asyncio.sleep(details["lasts"])

    async def _plan(self, details: dict[str, Any]) -> None:
        self._planned = details

    @contextlib.contextmanager
    def _impaired(self, how: Impairment, party: str) -> Iterator[None]:
        prefix = {"brokers": "broker-", "controllers": "controller-", "all": ""}.get(party, party)
        paths = [path for host, path in self.world.cluster.paths.items() if host.startswith(prefix)]
        for path in paths:
            path.impairment = how
        try:
            yield
        finally:
            for path in paths:
                path.impairment = None

    def store_changed(self, kind: str, old: Object | None, new: Object | None) -> None:
        """Record the write, and whether the Cluster's status names the API server."""
        if kind == LEASE or new is None:
            return
        self._writes.setdefault((kind, new["metadata"]["name"]), []).append(self.world.cluster.loop.time())
        if kind == CLUSTER:
            conditions = new.get("status", {}).get("conditions", ())
            self._is_named = any(condition["type"] in _REASONS for condition in conditions)

    async def reveal(self) -> bool:
        """Run the long impairment, after which the cluster must recover once more."""
        details, self._planned = self._planned, None
        if details is None:
            return False
        how, party, kills = Impairment(details["how"]), details["party"], details["kills"]
        topics = [name for name, replicas in _REPLICAS.items() if replicas > 2 or not kills]
        producers = await self._start_producers(topics)
        epochs_before = self._leader_epochs(topics)
        self.journal.event(f"-- long impairment: {details}")
        self.journal.count("long store impairments")
        with self._impaired(how, party):
            await self._endure(how, party, kills=kills)
            await self._check_coordinator(producers[0].client)
        self.world.cluster.node(0).start()
        await self._wait_until_stable()

        if kills:
            self._check_gaps(producers, _MAX_GAP_AFTER_DEATH_S)
        elif party == ONE_BROKER:
            self._check_gaps(producers, _MAX_GAP_AFTER_CUT_S)
        else:
            self._check_gaps(producers, _MAX_GAP_S)
            if self._leader_epochs(topics) != epochs_before:
                self.journal.violation(NEEDLESS_ELECTION, f"the store was {how} for {party}")
        for producer in producers:
            producer.client.process.kill()
        return True

    def check(self) -> list[Finding]:
        """See `Feature.check`."""
        return self._findings

    async def _start_producers(self, topics: list[str]) -> list[LoyalProducer]:
        config = {"min.insync.replicas": "2", "remote.storage.enable": "false"}
        for name in topics:
            await self.world.cluster.create_topic(name, _PARTITIONS, _REPLICAS[name], config)
        await self._wait_until_stable()
        producers = [
            LoyalProducer(self.world.new_client(name, index), (name, index))
            for name in topics
            for index in range(_PARTITIONS)
        ]
        for producer in producers:
            producer.client.process.spawn(producer.run())
        await asyncio.sleep(2 * _WRITE_INTERVAL_S)
        return producers

    async def _wait_until_stable(self) -> None:
        """Wait until no PartitionSet has changed for a while. The loop's time limit ends an endless wait."""
        server = self.world.cluster.server
        version = None
        while version != server.last_change(PARTITION_SET):
            version = server.last_change(PARTITION_SET)
            await asyncio.sleep(_STABLE_S)

    async def _endure(self, how: Impairment, party: str, *, kills: bool) -> None:
        """Let the fault last, and check the status and the writes to the store."""
        cluster = self.world.cluster
        self._writes.clear()
        settled_at = cluster.loop.time() + (_FAULT_S if kills else _FAULT_S / 2)
        await asyncio.sleep(_KILL_AFTER_S)
        if kills:
            told, cluster.tells_of_ends = cluster.tells_of_ends, False  # The kubelet dies with its node.
            cluster.node(0).kill()
            cluster.tells_of_ends = told
        await asyncio.sleep(_NAMED_WITHIN_S - _KILL_AFTER_S)
        if _must_be_named(how, party) and not self._is_named:
            self._findings.append((NOT_NAMED, f"the store is {how} for {party}"))
        await asyncio.sleep(_FAULT_S - _NAMED_WITHIN_S)
        self._check_writes(settled_at)

    async def _check_coordinator(self, client: SimClient) -> None:
        """Check that every running broker names the current group coordinator."""
        (offsets,) = self.world.live_partitions([CONSUMER_OFFSETS])
        for node in self.world.cluster.nodes:
            if not node.ready:
                continue
            response = await client.ask(
                node.id, lambda cid, name: messages.find_coordinator(cid, name, "any")
            )
            _, coordinator = messages.read_coordinator(response)
            if coordinator != offsets.state.leader:
                self._findings.append((OUTAGE, f"{node.host} names broker {coordinator} as the coordinator"))

    def _check_writes(self, settled_at: float) -> None:
        point_interval_s = float(self.world.schedule.settings.get(POINT_INTERVAL, "inf")) / 1000
        announcements = _FAULT_S / point_interval_s
        if SPAN in self.world.schedule.settings:
            announcements += _FAULT_S / SPAN_RENEWAL_S
        for (kind, name), times in self._writes.items():
            if kind == PARTITION_SET:
                is_excessive = len(times) > _MAX_EARLY_WRITES_PER_SLICE or times[-1] > settled_at
            elif kind == CLUSTER_STATE:  # It also records each restore point, and some tails.
                is_excessive = len(times) > _MAX_STATUS_WRITES_PER_OBJECT + announcements
            else:
                is_excessive = len(times) > _MAX_STATUS_WRITES_PER_OBJECT
            if is_excessive:
                self._findings.append(
                    (TOO_MANY_WRITES, f"{len(times)} of {kind} {name}, until {times[-1]:.1f}")
                )

    def _check_gaps(self, producers: list[LoyalProducer], limit_s: float) -> None:
        for producer in producers:
            if producer.longest_gap_s > limit_s:
                message = f"{producer.partition} accepted no write for {producer.longest_gap_s:.1f} s"
                self.journal.violation(OUTAGE, message)

    def _leader_epochs(self, topics: list[str]) -> list[int]:
        return [partition.state.leader_epoch for partition in self.world.live_partitions(topics)]


def _must_be_named(how: Impairment, party: str) -> bool:
    """Return whether a fault has a lasting effect on brokers, and lets the controller write the status."""
    if how is Impairment.SLOW:
        return party in ("brokers", "all")
    return party in ("brokers", ONE_BROKER)
