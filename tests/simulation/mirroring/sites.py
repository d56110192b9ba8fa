"""The two clusters of a mirror schedule, each with its own network, store and bucket, and the copiers that reach both."""

import asyncio
import contextlib
import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from tests.simulation.admin import Admin
from tests.simulation.bucket import Bucket
from tests.simulation.client import SimClient
from tests.simulation.cluster import Cluster
from tests.simulation.faults import Faults
from tests.simulation.mirroring.schedule import REPLICAS, SOURCE, TARGET
from tests.simulation.node import PORT
from tests.simulation.probes import Probes
from tests.virtual.loop import Process, current_process
from tests.virtual.seams import SimClock

from strandline_backup.restore.runner import Platform, run_restore
from strandline_client.kafka.endpoint import Endpoint
from strandline_workers.mirror.copier import Copier

if TYPE_CHECKING:
    from tests.simulation.journal import Journal, TopicPartition
    from tests.simulation.node import Node
    from tests.virtual.loop import VirtualLoop
    from tests.virtual.network import SimStream

    from strandline_broker.replica.partition import Partition
    from strandline_cluster.model import PartitionState
    from strandline_workers.mirror.spec import MirrorSpec

_BROKER_SETTINGS = {
    "default_replication_factor": str(REPLICAS),
    "lease_duration_ms": "12000",
    "lease_renew_ms": "4000",
    "replica_lag_time_max_ms": "1500",
    "log_cleaner_enable": "true",
    "log_cleaner_backoff_ms": "1000",
    "log_retention_check_interval_ms": "1500",
    "tiering_max_unuploaded_age_ms": "3000",
    "tiering_tail_interval_ms": "0",  # A restored source must lack records that the mirror has copied.
    "tiering_cache_memory_bytes": str(24 << 20),
}
_CLUSTER_CONFIG = {
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "offsets.topic.replication.factor": str(REPLICAS),
    "transaction.state.log.replication.factor": str(REPLICAS),
    "transaction.state.log.min.isr": "1",
    "local.retention.bytes": "600",
}


class Site:
    """One cluster. Its brokers' hosts are named after its `side`, so a restored target has the old addresses."""

    def __init__(
        self, side: str, brokers: int, loop: VirtualLoop, journal: Journal, rng: random.Random
    ) -> None:
        self.side = side
        self._rng = rng
        self.cluster = cluster = Cluster(loop, journal, rng, machines=brokers, brokers=brokers)
        cluster.bucket = self.bucket = Bucket(
            loop, cluster.network.links, random.Random(rng.random()), journal
        )
        for node in cluster.nodes:
            node.host = f"{side}-{node.id}"
        self.clients: list[SimClient] = []
        self.probes = Probes(cluster)
        self.faults = Faults(cluster, Admin(self.client("admin")), self.probes, [])
        self.is_lost = False

    async def start(self, flush: str, lost: Site | None = None, *, acls: bool = False) -> None:
        """Start a new cluster, or restore the `lost` one from its bucket."""
        cluster = self.cluster
        cluster.broker_settings |= {"flush": flush, **_BROKER_SETTINGS}
        await cluster.create(len(cluster.nodes), _CLUSTER_CONFIG, flush=flush)
        if acls:
            await cluster.set_spec("authorization", {"type": "simple", "superUsers": ["User:ANONYMOUS"]})
        if lost is not None:
            self.bucket.objects.update(lost.bucket.objects)
            await cluster.set_spec("bootstrap", {"fromBucket": "IfPresent", "recoveryTarget": "Newest"})
        cluster.controllers[0].start()
        if lost is not None:
            bucket = self.bucket.client("restore", random.Random(self._rng.random()))
            platform = Platform(
                cluster.admin_store(), bucket, lambda _: contextlib.nullcontext(bucket), cluster.clock.now_ms
            )
            await run_restore(platform, cluster.name, rng=random.Random(0))
        for node in cluster.nodes:
            node.start()

    def client(self, name: str) -> SimClient:
        """Return a new client of this cluster."""
        cluster = self.cluster
        process = Process(cluster.loop, f"{self.side}-{name}")
        process.on_end(cluster.network)
        client = SimClient(
            name,
            process=process,
            network=cluster.network.of(name),
            journal=cluster.journal,
            rng=random.Random(self._rng.random()),
            bootstrap=cluster.bootstrap,
        )
        self.clients.append(client)
        return client

    def lose(self) -> None:
        """End the cluster and its clients permanently. Only the bucket remains."""
        self.is_lost = True
        for node in self.cluster.nodes:
            node.in_use = False
        self.cluster.end_all()
        for client in self.clients:
            client.process.kill()

    def is_running_here(self) -> bool:
        """Return whether the calling code belongs to one of this cluster's brokers."""
        process = current_process()
        return any(node.process is process for node in self.cluster.nodes)

    def states(self) -> dict[TopicPartition, PartitionState]:
        """Return the stored state of every partition."""
        return {
            (part.topic_name, index): state
            for part in self.cluster.partition_sets()
            if not part.deleting
            for index, state in enumerate(part.partitions)
        }

    def leader_node(self, key: TopicPartition) -> Node | None:
        """Return the machine that the store names as the leader."""
        state = self.states().get(key)
        return self.cluster.node(state.leader) if state is not None and state.leader >= 0 else None

    def leader(self, key: TopicPartition) -> Partition | None:
        """Return the replica that leads a partition."""
        node = self.leader_node(key)
        found = node.broker.replicas.find(*key) if node is not None and node.broker is not None else None
        return found if found is not None and found.is_leader else None

    def unhealthy(self) -> list[str]:
        """Describe the partitions that lack a leader or a replica, or have uncommitted records."""
        found = [f"{node.host} is not up" for node in self.cluster.nodes if not node.ready]
        for key, state in self.states().items():
            leader = self.leader(key)
            if leader is None or state.recovering or state.adding or len(state.isr) < len(state.replicas):
                found.append(f"{key} of the {self.side} is not healthy: {state}")
            elif key[0][:2] != "__" and leader.high_watermark < leader.log.end_offset:
                found.append(f"{key} of the {self.side} has uncommitted records")
        return found


class CopierHost:
    """A machine that runs the real copier. It is the copier's `Network`, and routes by the side in a host's name."""

    def __init__(self, name: str, site_of: Callable[[str], Site], rng: random.Random) -> None:
        self.name = name
        self._site_of = site_of
        self._rng = rng
        self._lives = 0
        self.process: Process | None = None
        self.copier: Copier | None = None

    async def connect(self, host: str, port: int, *options: Any) -> SimStream:
        """See `Network.connect`."""
        network = self._site_of(host.partition("-")[0]).cluster.network
        assert self.process is not None, "only the copier connects"
        self.process.on_end(network)
        return await network.of(self.name).connect(host, port, *options)

    def start(self, spec: MirrorSpec) -> None:
        """Start a copier, unless one runs here."""
        if self.process is not None:
            return
        cluster = self._site_of(TARGET).cluster
        self._lives += 1
        self.process = Process(cluster.loop, f"{self.name}.{self._lives}")
        cluster.journal.event(f"{self.process.name} starts")
        source, target = (
            Endpoint(",".join(f"{side}-{number}:{PORT}" for number in range(REPLICAS)))
            for side in (SOURCE, TARGET)
        )
        rng = random.Random(self._rng.random())
        self.copier = Copier(
            spec, lambda: source, lambda: target, network=self, clock=SimClock(cluster.loop), rng=rng
        )
        self.process.spawn(self.copier.run()).add_done_callback(self._report_exit, context=cluster.context)

    def _report_exit(self, task: asyncio.Task[None]) -> None:
        error = task.exception()
        self._site_of(TARGET).cluster.journal.violation(
            "copier exits", repr(error.exceptions if isinstance(error, ExceptionGroup) else error)
        )

    def update(self, spec: MirrorSpec) -> None:
        """Give a running copier a changed spec."""
        if self.process is not None and self.copier is not None:
            self.process.loop.call_soon(self.copier.update, spec, context=self.process.context)

    def kill(self) -> None:
        """Kill the copier."""
        process, self.process = self.process, None
        if process is not None:
            process.kept.append(self.copier)
            self.copier = None
            process.kill()
