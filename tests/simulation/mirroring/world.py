"""Everything that a mirror schedule runs, and the steps that act on it."""

import asyncio
import math
import random
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from tests.simulation.mirroring import clients
from tests.simulation.mirroring.changes import BATCH_GROUP, Administrator, Fact
from tests.simulation.mirroring.history import Observer
from tests.simulation.mirroring.schedule import COMPACTED, READER, REPLICAS, SOURCE, TARGET, TIERED, UNCLEAN
from tests.simulation.mirroring.sites import CopierHost, Site

from strandline_broker.replica.partition import Partition
from strandline_broker.replica.probe import PartitionProbe
from strandline_cluster.model import TOPIC, new_object
from strandline_cluster.stores.store import NotFound
from strandline_workers.mirror.spec import MirrorSpec, Selector

if TYPE_CHECKING:
    from tests.simulation.client import SimClient
    from tests.simulation.journal import Journal
    from tests.simulation.mirroring.schedule import MirrorSchedule
    from tests.simulation.schedule import TopicPlan
    from tests.virtual.loop import VirtualLoop

Details = dict[str, Any]
TOPICS = (COMPACTED, TIERED, UNCLEAN)


class World(PartitionProbe):
    """The source with its clients, the target, and two machines for copiers."""

    def __init__(self, loop: VirtualLoop, journal: Journal, schedule: MirrorSchedule) -> None:
        self.loop, self.journal, self.schedule = loop, journal, schedule
        self._rng = random.Random(f"world {schedule.seed}")
        self.source, self.target = self._new_site(SOURCE), self._new_site(TARGET)
        self.observer = Observer(journal)
        groups = Selector(clients.GROUP), Selector(BATCH_GROUP, is_prefix=True)
        self.spec = MirrorSpec((Selector("", is_prefix=True),), groups, schedule.acls)
        self.administrator = Administrator(self.source)
        self.last_changes: list[Details] = []
        """Changes of the source that wait until the copy has caught up, and directly precede the last promotion."""
        self.copiers = [
            CopierHost(f"copier-{n}", self.site, random.Random(self._rng.random())) for n in range(2)
        ]
        self.writers: list[asyncio.Task[None]] = []
        self.requested_at = math.inf
        """When the first promotion was requested."""
        self.is_restored = False
        self.is_recreated = False
        self.deleted_below = 0
        """The highest offset of the tiered topic's partition 0 that DeleteRecords has named."""
        self.commits: list[int] = []
        """The offsets that the group has tried to commit in the source. The last one is acknowledged in the end."""
        self._has_copier = False
        self._restoring: asyncio.Task[None] | None = None
        journal.unclean.add(UNCLEAN)
        journal.deletable.add(UNCLEAN)

    def _new_site(self, side: str) -> Site:
        return Site(
            side, self.schedule.brokers(side), self.loop, self.journal, random.Random(self._rng.random())
        )

    def site(self, side: str) -> Site:
        """Return the current cluster of a side."""
        return self.source if side == SOURCE else self.target

    def holds_high_watermark(self, partition: Partition) -> bool:
        """Hold nothing, but observe the records that a new leader has inherited as committed."""
        self.after_advance(partition)
        return False

    def after_advance(self, partition: Partition) -> None:
        """Observe the high watermarks of all leaders."""
        if partition.is_leader and not partition.log.failed:
            self.observer.observe(partition, in_source=self.source.is_running_here())

    def before_raise_log_start(self, partition: Partition, offset: int) -> None:
        """Observe the log starts that the source's leaders choose."""
        if self.source.is_running_here():
            key = (partition.topic, partition.index)
            if partition.is_leader and offset > partition.log_start_offset:
                self._note_change(Fact(key[0], "start", f"{key[0]}-{key[1]}"))
            self.observer.source_starts[key] = max(self.observer.source_starts[key], offset)

    def _note_change(self, fact: Fact) -> None:
        self.administrator.changed_at[fact] = self.loop.time()

    async def start(self) -> None:
        """Start both clusters and the source's clients."""
        source = self.source
        for site in (source, self.target):
            await site.start(self.schedule.flush, acls=self.schedule.acls)
        for topic in self.schedule.topics:
            await self._create_topic(topic)
        both = (TIERED, COMPACTED)
        for name, work in (
            ("transactions-1", lambda client: clients.write_transactions(client, both, 1)),
            ("transactions-2", lambda client: clients.write_transactions(client, both, 2)),
            ("plain", lambda client: clients.write_plain(client, both, 0.6)),
            ("unclean", lambda client: clients.write_plain(client, (UNCLEAN,), 0.7)),
            ("group", self._commit_offsets),
        ):
            client = source.client(name)
            self.writers.append(client.process.spawn(work(client)))
        await self.change({"offset": 2})
        if self.schedule.acls:
            await self.change({"principal": READER, "permission": "Allow"})

    async def _create_topic(self, topic: TopicPlan) -> None:
        cluster = self.source.cluster
        spec = {
            "clusterRef": {"name": cluster.name},
            "replicas": REPLICAS,
            "config": topic.config,
            "deletionPolicy": "Delete",
        }
        await cluster.admin_store().create(TOPIC, new_object(TOPIC, topic.name, spec))

    async def _commit_offsets(self, client: SimClient) -> None:
        """Commit offsets near the end of the tiered topic, and rewind the group now and then."""
        is_acknowledged = False
        while not (client.stopping and is_acknowledged):
            await asyncio.sleep(0.3 if client.stopping else client.rng.uniform(0.5, 2.5))
            end = len(self.observer.current((TIERED, 0)).entries)
            self.commits.append(end // 2 if client.rng.random() < 0.15 else end)
            is_acknowledged = await clients.commit_offset(client, TIERED, self.commits[-1])
            self._note_change(Fact(TIERED, "group", clients.GROUP))

    async def heal(self) -> None:
        """End all faults except the loss of the source, and leave one copier running."""
        if self._restoring is not None:
            await self._restoring
        for site in (self.source, self.target):
            if not site.is_lost:
                await site.faults.heal()
        self.copiers[1].kill()
        await self._start_copier({})

    # -- steps ---------------------------------------------------------------------------------------------------------

    async def act(self, kind: str, details: Details) -> None:
        """Execute a step. Steps of other modes act on the cluster that their `side` names."""
        actions: dict[str, Callable[[Details], Coroutine[Any, Any, None]]] = {
            "start-copier": self._start_copier,
            "kill-copier": self._kill_copier,
            "pause-copier": self._pause_copier,
            "second-copier": self._run_second_copier,
            "cut-copier": self._cut_copier,
            "kill-leader": self._kill_leader,
            "bucket-outage": self._fail_bucket,
            "elect-unclean": self._elect_unclean,
            "delete-oldest": self._delete_oldest,
            "recreate-topic": self._recreate_topic,
            "restore-target": self._restore_target,
            "lose-source": self._lose_source,
            "promote": self.promote,
            "change": self.change,
        }
        if kind == "change-last":
            self.last_changes.append(details)
        elif kind in actions:
            await actions[kind](details)
        elif self._restoring is None or self._restoring.done() or details["side"] == SOURCE:
            try:
                await self.site(details["side"]).faults.actions[kind](details)
            finally:
                if kind == "add-partitions":
                    self._note_change(Fact(TIERED, "partitions"))

    async def change(self, details: Details) -> None:
        """Start a removal or a reset in the source. Like the writers, it continues until it has succeeded."""
        if not self.source.is_lost:
            self.writers.append(self.administrator.process.spawn(self.administrator.apply(details)))

    async def _start_copier(self, _: Details) -> None:
        self._has_copier = True
        self.copiers[0].start(self.spec)

    async def _kill_copier(self, details: Details) -> None:
        self.copiers[0].kill()
        await asyncio.sleep(details["down"])
        if self._has_copier:
            self.copiers[0].start(self.spec)

    async def _pause_copier(self, details: Details) -> None:
        if (process := self.copiers[0].process) is not None:
            process.pause()
            try:
                await asyncio.sleep(details["lasts"])
            finally:
                process.resume()

    async def _run_second_copier(self, details: Details) -> None:
        self.copiers[1].start(self.spec)
        await asyncio.sleep(details["lasts"])
        self.copiers[1].kill()

    async def _cut_copier(self, details: Details) -> None:
        """Hold back the first copier's requests, or only the responses."""
        cluster, copier = self.site(details["side"]).cluster, self.copiers[0].name
        pairs = [
            (node.host, copier) if details["responses"] else (copier, node.host) for node in cluster.nodes
        ]
        for pair in pairs:
            cluster.network.cut(*pair)
        try:
            await asyncio.sleep(details["lasts"])
        finally:
            for pair in pairs:
                cluster.network.heal(*pair)

    async def _kill_leader(self, details: Details) -> None:
        node = self.site(details["side"]).leader_node((details["topic"], 0))
        if node is not None and node.running:
            node.kill()
            await asyncio.sleep(details["down"])
            node.start()

    async def _fail_bucket(self, details: Details) -> None:
        site = self.site(details["side"])
        hosts = [node.host for node in site.cluster.nodes]
        site.bucket.set_faults(hosts, {details["fault"]: 1.0})
        await asyncio.sleep(details["lasts"])
        site.bucket.set_faults(hosts, {})

    async def _elect_unclean(self, details: Details) -> None:
        """Block the fetches of the leader's follower, and then kill the leader."""
        cluster, leader = self.source.cluster, self.source.leader_node((UNCLEAN, 0))
        if leader is None:
            return
        replicas = self.source.states()[UNCLEAN, 0].replicas
        followers = [cluster.node(number).host for number in replicas if number != leader.id]
        for host in followers:
            cluster.network.cut_requests(host, leader.host)
        try:
            await asyncio.sleep(details["alone"])
            leader.kill()
        finally:
            for host in followers:
                cluster.network.heal_requests(host, leader.host)
        await asyncio.sleep(details["down"])
        leader.start()

    async def _delete_oldest(self, details: Details) -> None:
        offset = round(details["share"] * len(self.observer.current((TIERED, 0)).entries))
        self.deleted_below = max(self.deleted_below, offset)
        await self.source.faults.admin.delete_below((TIERED, 0), offset)

    async def _recreate_topic(self, _: Details) -> None:
        if self.is_recreated or self.source.is_lost:
            return
        self.is_recreated = True
        store = self.source.cluster.admin_store()
        await store.delete_if(TOPIC, UNCLEAN, uid=(await store.get(TOPIC, UNCLEAN))["metadata"]["uid"])
        try:
            while await store.get(TOPIC, UNCLEAN):
                await asyncio.sleep(0.2)
        except NotFound:
            await self._create_topic(next(topic for topic in self.schedule.topics if topic.name == UNCLEAN))

    async def _restore_target(self, _: Details) -> None:
        lost, self.target = self.target, self._new_site(TARGET)
        lost.lose()
        self.is_restored = True
        self.observer.lose_target()
        self.journal.count("targets restored")
        self._restoring = self.loop.create_task(
            self.target.start(self.schedule.flush, lost, acls=self.schedule.acls)
        )

    async def _lose_source(self, _: Details) -> None:
        self.source.lose()

    async def promote(self, details: Details) -> None:
        """Request the promotion of each topic on its own, so that a stalled topic does not block the others."""
        self.requested_at = min(self.requested_at, self.loop.time())
        self.spec = replace(
            self.spec, promote=tuple(Selector(name, force=details["force"]) for name in TOPICS)
        )
        for host in self.copiers:
            host.update(self.spec)
