"""A simulated cluster: machines with brokers, controllers, a store, and the network between all of them."""

import asyncio
import contextvars
import random
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.simulation.node import PORT, Node
from tests.virtual.loop import Process, VirtualLoop, current_process
from tests.virtual.network import SimNetwork
from tests.virtual.peers import REQUEST_TIMEOUT_S
from tests.virtual.seams import SimClock
from tests.virtual.store import MemoryStore, StoreFaults, StorePath
from tests.virtual.store_server import StoreServer

from strandline_broker.authentication import inter_broker
from strandline_broker.server.volume import META_FILE
from strandline_cluster.lifecycle.recovery import is_store_older
from strandline_cluster.lifecycle.suspension import Suspension, suspension_of
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    LEASE,
    PARTITION_SET,
    TOPIC,
    BrokerLease,
    ClusterState,
    PartitionSet,
    new_object,
)
from strandline_cluster.partitions.demotions import demoted_id, last_demotion
from strandline_cluster.stores.store import Unavailable
from strandline_operator.controller.brokers.scaling import broker_count, may_remove, member_count
from strandline_operator.controller.runtime.checked_clock import CheckedClock
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.controller.users.controller import UserController
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.passwords import SecretPasswords

if TYPE_CHECKING:
    from tests.simulation.bucket import Bucket
    from tests.simulation.journal import Journal

BROKER_SETTINGS = {
    "journal_bytes": "131072",  # so small that the ring exists from the start, and wraps several times a second
    "lease_duration_ms": "4000",
    "lease_renew_ms": "1200",
    "log_cleaner_enable": "false",
    "group_initial_rebalance_delay_ms": "300",
    "replica_high_watermark_checkpoint_interval_ms": "2000",
    "log_retention_check_interval_ms": "5000",
    "replica_lag_time_max_ms": "2000",
    "replica_fetch_wait_max_ms": "1000",
    "shutdown_timeout_ms": "5000",
}


WRONG_DECISION = "wrong incremental decision"
# The interval at which the number of running brokers is reconciled.
_SUPERVISION_S = 0.5


class ControllerHost:
    """A machine for controllers. Its process can be killed, paused and restarted."""

    def __init__(self, cluster: Cluster, number: int, rng: random.Random) -> None:
        self.cluster = cluster
        self.host = f"controller-{number}"
        self.rng = rng
        self.clock = SimClock(cluster.loop)
        self.lives = 0
        self.process: Process | None = None
        self.controller: Controller | None = None
        self._reported_fallbacks = 0

    def start(self) -> None:
        """Start a controller, unless one runs here."""
        if self.process is not None:
            return
        cluster = self.cluster
        self.lives += 1
        self.process = process = Process(cluster.loop, f"{self.host}.{self.lives}")
        process.on_end(cluster.network)
        cluster.journal.event(f"{process.name} starts")
        process.spawn(self._run(process), "run")

    async def _run(self, process: Process) -> None:
        cluster = self.cluster
        clock = self.clock
        store, tenancy, users = cluster.store_for(self.host, process), {}, None
        if cluster.namespaces:
            tenancy = {"open_store": lambda namespace: cluster.store_for(self.host, process, namespace)}
            passwords, rng = SecretPasswords(KubernetesClient(FakeApi())), random.Random(self.rng.random())
            users = UserController(
                store, cluster.name, passwords, lambda _: None, now_ms=clock.now_ms, rng=rng, **tenancy
            )
            tenancy["confine"] = users.confine
        self.controller = Controller(
            store,
            cluster.name,
            monotonic=clock.monotonic,
            now_ms=clock.now_ms,
            hooks=Hooks(
                notify=lambda notice: cluster.journal.count("notices"),
                on_pass=lambda duration_s, failed: self._check_decisions(),
                has_volumes=cluster.has_volumes,
                probe=self._probe,
                **tenancy,
            ),
            rng=random.Random(self.rng.random()),
            placement_wait_s=3.0,
            check_interval_s=1.0,
            clock=CheckedClock(clock.now_ms, clock.monotonic, cluster.clock.now_ms),
            address_wait_s=cluster.address_wait_s,
        )
        if users is not None:
            process.spawn(users.run(), "users")
        self._reported_fallbacks = 0
        try:
            await self.controller.run()
        except Exception as error:  # noqa: BLE001  # the process keeps this task, so the loop would never report it
            if current_process() is process:  # Otherwise the garbage collector is closing it after the run.
                cluster.journal.violation("unhandled error", f"{process.name}: {error!r}")

    async def _probe(self, lease: BrokerLease) -> bool:
        """Stand in for a request to a broker's HTTP port. Without a response, it hangs until the controller's timeout."""
        node, links = self.cluster.node(lease.broker_id), self.cluster.network.links
        is_cut = links.is_cut(self.host, node.host) or links.is_cut(node.host, self.host)
        if is_cut or node.process is None or node.process.paused:
            await asyncio.Event().wait()
        return node.ready and node.broker.incarnation == lease.incarnation

    def _check_decisions(self) -> None:
        """Report new fall-backs to a full decision, which would otherwise hide a wrong incremental one."""
        if self.controller is not None and self.controller.fallbacks > self._reported_fallbacks:
            self._reported_fallbacks = self.controller.fallbacks
            self.cluster.journal.violation(WRONG_DECISION, f"{self.host} has used a full decision instead")

    def kill(self) -> None:
        """Kill the process."""
        process, self.process = self.process, None
        if process is not None:
            self.cluster.journal.event(f"{process.name} ends")
            self._check_decisions()
            process.kept.append(self.controller)
            self.controller = None
            process.kill()


class Cluster:
    """The simulated cluster. All randomness comes from `rng`, in an order that depends only on the schedule."""

    def __init__(
        self, loop: VirtualLoop, journal: Journal, rng: random.Random, *, machines: int, brokers: int
    ) -> None:
        self.loop = loop
        self.journal = journal
        self.name = "sim"
        self.context = contextvars.Context()
        self.network = SimNetwork(loop, random.Random(rng.random()))
        self.store_faults = StoreFaults()
        self.clock = SimClock(loop)
        self.server = StoreServer(
            random.Random(rng.random()), now_ms=self.clock.now_ms, time=loop.time, history=200
        )
        self.namespaces: dict[str, StoreServer] = {}
        """The objects in tenants' namespaces."""
        self.broker_settings = dict(BROKER_SETTINGS)
        self.paths: dict[str, StorePath] = {}
        self.stores: dict[str, MemoryStore] = {}
        self._decoded_version = (0, 0)
        self._decoded: list[PartitionSet] = []
        self._rng = random.Random(rng.random())
        self.nodes = [Node(self, number, random.Random(rng.random())) for number in range(machines)]
        for node in self.nodes[brokers:]:
            node.in_use = False
        self.controllers = [ControllerHost(self, number, random.Random(rng.random())) for number in range(2)]
        self.bucket: Bucket | None = None
        """The bucket of a tiering schedule. It must be set before brokers start."""
        self.accepts_changes = asyncio.Event()
        """Administrators wait for this event, which is cleared while the store recovers from a rollback."""
        self.accepts_changes.set()
        self.peer_timeout_s = REQUEST_TIMEOUT_S
        self.address_wait_s = 0.0
        self.pins_peers = False
        self.tells_of_ends = True
        """Whether controllers are notified of process exits, as by a kubelet."""

    @property
    def bootstrap(self) -> list[tuple[str, int]]:
        """Addresses of all brokers."""
        return [(node.host, PORT) for node in self.nodes]

    @property
    def cleaner_enabled(self) -> bool:
        """Whether the brokers run the log cleaner."""
        return self.broker_settings["log_cleaner_enable"] == "true"

    def use_pods(self, dns_ttl_s: float, *, pins_peers: bool) -> None:
        """Give each start of a broker a new address (`names.py`). Call this before any process starts."""
        self.network.names.ttl_s = dns_ttl_s
        self.address_wait_s = 2 * dns_ttl_s
        self.pins_peers = pins_peers

    def use_default_timeouts(self) -> None:
        """Undo the shortening of the brokers' timeouts. Call this before any broker starts."""
        self.broker_settings = {
            name: value for name, value in self.broker_settings.items() if not name.endswith("_ms")
        }
        self.peer_timeout_s = inter_broker._RESPONSE_TIMEOUT_S

    def add_namespaces(self, names: Iterable[str]) -> None:
        """Add namespaces for tenants. Controllers that start afterwards also reconcile Users."""
        for name in names:
            self.namespaces[name] = StoreServer(
                random.Random(name), now_ms=self.clock.now_ms, time=self.loop.time, history=200
            )

    def store_for(self, host: str, process: Process, namespace: str = "") -> MemoryStore:
        """Return a new client of the store for a process on `host`, by default for the Cluster's namespace."""
        path = self.paths.get(host)
        if path is None:
            path = self.paths[host] = StorePath(
                self.loop, self.network.links, host, random.Random(self._rng.random()), self.store_faults
            )
        store = MemoryStore(self.namespaces[namespace] if namespace else self.server, path)
        self.stores[f"{host}/{namespace}" if namespace else host] = store
        process.on_end(_StoreEnd(store))
        return store

    def admin_store(self) -> MemoryStore:
        """Return a client of the store that no fault affects."""
        return _AdminStore(self.server, self.accepts_changes)

    async def has_volumes(self) -> bool:
        """Return whether a broker has used its volume."""
        return any(node.disk.exists(META_FILE) for node in self.nodes)

    def leases(self) -> dict[int, BrokerLease]:
        """Return the stored Leases by broker id."""
        leases = map(BrokerLease.from_object, self.server.list_objects(LEASE)[0])
        return {lease.broker_id: lease for lease in leases}

    async def set_spec(self, field: str, value: object) -> None:
        """Set a field of the Cluster's spec."""
        store = self.admin_store()
        obj = await store.get(CLUSTER, self.name)
        operation = {"op": "add", "path": f"/spec/{field}", "value": value}
        await store.patch_if(CLUSTER, self.name, uid=obj["metadata"]["uid"], tests=[], operations=[operation])

    # -- scaling --

    async def scale(self, brokers: int) -> None:
        """Change the number of brokers, as `kubectl scale` does."""
        await self.set_spec("replicas", brokers)

    def supervise(self) -> None:
        """Keep the desired number of brokers running, like a Kubernetes that is never stale or unavailable."""
        self._supervisor = self.loop.create_task(self._supervise(), context=self.context)

    async def _supervise(self) -> None:
        while True:
            running = sum(node.in_use for node in self.nodes)
            state, wanted = self._state(), self._wanted()
            count = member_count(state, wanted, running)
            if self.server.restores and is_store_older(state, leases := self.leases()):
                count = broker_count(state, wanted, running, leases)
            for node in self.nodes[running:count]:
                self.journal.count("brokers added")
                node.in_use = True
                node.start()
            for node in reversed(self.nodes[count:running]):
                assert may_remove(state, node.id), "the gate is shut"
                self.journal.count("brokers removed")
                await self._remove(node)
            present = [node.id for node in self.nodes if node.in_use]
            for host in self.controllers:
                if host.process is not None and host.controller is not None and not host.process.paused:
                    self.loop.call_soon(
                        host.controller.reports.set_present, present, context=host.process.context
                    )
            await asyncio.sleep(_SUPERVISION_S)

    async def _remove(self, node: Node) -> None:
        """Remove a broker permanently, with or without its volume."""
        node.in_use = False
        await node.stop()
        node.kill()
        if self._rng.random() < 0.5:
            node.wipe()

    def unfinished(self) -> list[str]:
        """Describe the scaling work that remains."""
        running, wanted, state = sum(node.in_use for node in self.nodes), self._wanted(), self._state()
        found = [f"{running} brokers instead of {wanted}"] if running != wanted else []
        if state is not None and state.leaving:
            found.append(f"brokers {sorted(state.leaving)} are still leaving")
        return found

    def _state(self) -> ClusterState | None:
        objects, _ = self.server.list_objects(CLUSTER_STATE)
        return ClusterState.from_object(objects[0]) if objects else None

    @property
    def demoted_id(self) -> int | None:
        """The broker that is demoted according to the store."""
        return demoted_id(self._state(), self.leases())

    @property
    def demotion_count(self) -> int:
        """The number of demotions so far."""
        demotion = last_demotion(self._state())
        return demotion.number if demotion is not None else 0

    @property
    def suspension(self) -> Suspension:
        """The stored state of `spec.suspended`."""
        return suspension_of(self._state())

    @property
    def is_stopped(self) -> bool:
        """Whether a suspension keeps all brokers stopped. A recovery of the store takes precedence."""
        return self.suspension.is_stopped and not is_store_older(self._state(), self.leases())

    def _wanted(self) -> int:
        (obj,), _ = self.server.list_objects(CLUSTER)
        return int(obj["spec"]["replicas"])

    def set_store_away(self, *, away: bool) -> None:
        """Make the store unavailable or available again. An outage ends all watches."""
        self.store_faults.away = away
        if away:
            for store in self.stores.values():
                store.end_watches(Unavailable("the cluster store is away"))

    def process_ended(self, node: Node) -> None:
        """Notify the controllers of an exit, if that is enabled. A kubelet sees an exit before it starts a successor."""
        if self.tells_of_ends:
            for host in self.controllers:
                if host.process is not None and host.controller is not None and not host.process.paused:
                    self.loop.call_soon(host.controller.process_ended, node.id, context=host.process.context)

    async def create(self, replicas: int, config: dict[str, str], *, flush: str = "Fsync") -> None:
        """Create the Cluster object."""
        spec: dict[str, Any] = {"replicas": replicas, "config": config, "flush": flush}
        spec["retentionGracePeriod"] = "0s"  # A schedule is too short to wait for a change of policy.
        if self.bucket is not None:
            spec["tiering"] = {"bucket": "s3://simulated"}
            spec["bootstrap"] = {"fromBucket": "Never"}  # A schedule has no restore pod.
        await self.admin_store().create(CLUSTER, new_object(CLUSTER, self.name, spec))

    async def create_topic(self, name: str, partitions: int, replicas: int, config: dict[str, str]) -> None:
        """Apply a Topic, as a user does."""
        spec = {
            "clusterRef": {"name": self.name},
            "partitions": partitions,
            "replicas": replicas,
            "config": config,
        }
        await self.admin_store().create(TOPIC, new_object(TOPIC, name, spec))

    def partition_sets(self) -> list[PartitionSet]:
        """Return the PartitionSets directly from the store. The checks poll them, so they are decoded once per write."""
        if (
            version := (self.server.restores, self.server.last_change(PARTITION_SET))
        ) != self._decoded_version:
            objects, _ = self.server.list_objects(PARTITION_SET)
            self._decoded_version, self._decoded = version, [PartitionSet.from_object(obj) for obj in objects]
        return self._decoded

    def node(self, broker_id: int) -> Node:
        """Return the machine of a broker."""
        return self.nodes[broker_id]

    def end_all(self) -> None:
        """Kill everything, at the end of a schedule."""
        for node in self.nodes:
            node.kill()
        for host in self.controllers:
            host.kill()


class _AdminStore(MemoryStore):
    """A client whose requests wait for an event."""

    def __init__(self, server: StoreServer, may_send: asyncio.Event) -> None:
        super().__init__(server)
        self._may_send = may_send

    async def _call[T](self, operation: Callable[[], T], *, writes: bool = False) -> T:
        await self._may_send.wait()
        return await super()._call(operation, writes=writes)


class _StoreEnd:
    """Closes the store client of a process that has exited."""

    def __init__(self, store: MemoryStore) -> None:
        self._store = store

    def process_ended(self, process: Process) -> None:
        self._store.forget()
