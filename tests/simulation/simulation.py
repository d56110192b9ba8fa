"""Runs one schedule and checks the result.

The cluster starts, and the clients work while the schedule's steps execute. All faults are then healed, and the cluster
must become healthy and finish its work within a limited virtual time. Finally, the clients' observations are checked
against the stored data.
"""

import asyncio
import contextlib
import math
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from tests.checks.history import Read
from tests.harness.mutation.patch_guard import guarded
from tests.harness.mutation.patching import patched
from tests.simulation.admin import Admin
from tests.simulation.alarms import alarm_probes
from tests.simulation.calm.checks import CalmChecks
from tests.simulation.calm.maintenance import Maintenance
from tests.simulation.calm.schedule import DNS_TTL_S, CalmSchedule
from tests.simulation.checkers import check_history, check_lookups, check_offsets
from tests.simulation.client import SimClient
from tests.simulation.cluster import Cluster
from tests.simulation.cold_reader import ColdReader
from tests.simulation.combined.feature import World
from tests.simulation.combined.mode import Combined
from tests.simulation.consumer import Consumer
from tests.simulation.excuses import Excuse
from tests.simulation.faults import Faults
from tests.simulation.group import GroupMember
from tests.simulation.journal import Journal, TopicPartition, Violation, parse_value
from tests.simulation.mirroring.scenario import MirrorScenario
from tests.simulation.mirroring.schedule import MirrorSchedule
from tests.simulation.probes import Probes, read_batches
from tests.simulation.producer import CarelessProducer, IdempotentProducer, Lane, UncleanWriter
from tests.simulation.product_log import captured_log, place_of
from tests.simulation.schedule import BROKERS, Schedule
from tests.simulation.seats import STATE_PARTITIONS
from tests.simulation.task_order import ORDERED_TASK_GROUPS
from tests.simulation.tiers import Tiers
from tests.simulation.transactions import Transactions
from tests.virtual.loop import (
    Deadlock,
    Halted,
    Livelock,
    OutOfTime,
    Process,
    VirtualLoop,
    no_collections,
    simulate,
)
from tests.virtual.sim_disk import PowerLoss

from strandline_broker.replica.partition import Partition
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_operator.controller.brokers import demotion
from strandline_protocol.batch import iter_records

HEALTHY_WITHIN_S = 60.0
_LOOK_S = 0.5
_START_TIMEOUT_S = 30.0
# A schedule is short, and a demoted broker must return within `HEALTHY_WITHIN_S`.
_SHORT_DEMOTIONS = [
    (demotion, "STABLE_S", 2.0),
    (demotion, "FIRST_HOLD_MS", 2_000),
    (demotion, "MAX_HOLD_MS", 8_000),
]


@dataclass
class Verdict:
    """The result of one schedule."""

    seed: int
    violations: list[Violation]
    counts: Counter[str]
    digest: str
    virtual_s: float
    events: list[str]

    @property
    def ok(self) -> bool:
        """Whether no rule was violated."""
        return not self.violations


def run_schedule(
    schedule: Schedule, *, show: Callable[[str], None] | None = None, halt: bool = False
) -> Verdict:
    """Run one schedule. `show` prints every event and log line, and `halt` stops at the first violation."""
    with guarded(), no_collections():
        return _run(schedule, show, halt=halt)


def _run(schedule: Schedule, show: Callable[[str], None] | None, *, halt: bool) -> Verdict:
    loop = VirtualLoop(rng=random.Random(f"loop {schedule.seed}"), limit_s=1_000.0)
    journal = Journal(loop.time, show, loop.halt if halt else None)
    simulation = Simulation(loop, journal, schedule)
    try:
        is_mirror = isinstance(schedule, MirrorSchedule)
        timeouts = [] if isinstance(schedule, CalmSchedule) else _SHORT_DEMOTIONS
        with captured_log(journal):
            with patched([*alarm_probes(journal), *timeouts, ORDERED_TASK_GROUPS]):
                simulate(MirrorScenario(loop, journal, schedule).run if is_mirror else simulation.run, loop)
            if simulation.combined is not None:
                simulation.combined.check_afterwards()
    except Halted:
        pass
    except (Deadlock, Livelock, OutOfTime) as error:
        journal.violation("stuck", f"{type(error).__name__}: {error}")
    except Exception as error:  # noqa: BLE001  # a schedule that cannot be run to its end is one that failed
        journal.violation("broken off", f"{error!r} at {place_of(error)}")
    for context in loop.failures:
        unhandled = context.get("exception")
        if not isinstance(unhandled, PowerLoss):
            task = context.get("task")
            what = (
                unhandled
                if task is None
                else getattr(task.get_coro(), "__qualname__", type(task.get_coro()).__name__)
            )
            journal.violation("unhandled error", f"{context.get('message')}: {what!r}")
    return Verdict(
        schedule.seed, journal.violations, journal.counts, journal.digest(), loop.time(), journal.events
    )


class Simulation:
    """The parts of one run."""

    def __init__(self, loop: VirtualLoop, journal: Journal, schedule: Schedule) -> None:
        self.loop = loop
        self.journal = journal
        self.schedule = schedule
        self.rng = random.Random(f"world {schedule.seed}")
        self.clients: list[SimClient] = []
        self.producers: list[IdempotentProducer] = []
        self.consumers: list[Consumer] = []
        self.members: list[GroupMember] = []
        self.tiers: Tiers | None = None
        self.cold: ColdReader | None = None
        self.transactions: Transactions | None = None
        self.combined: Combined | None = None

    async def run(self, loop: VirtualLoop) -> None:
        """Run the schedule and record violations in the journal."""
        schedule = self.schedule
        self.cluster = Cluster(loop, self.journal, self.rng, machines=schedule.machines, brokers=BROKERS)
        self.cluster.broker_settings |= {"flush": schedule.flush, **schedule.settings}
        self.probes = Probes(self.cluster)
        with contextlib.ExitStack() as installed:
            installed.enter_context(self.probes.installed())
            if schedule.tiering:
                self.tiers = Tiers(self.cluster, random.Random(f"bucket {schedule.seed}"))
                installed.enter_context(self.tiers.probes.installed(eager_merges=schedule.eager_merges))
            if schedule.combined:
                assert self.tiers is not None, "a combined schedule has a bucket"
                world = World(self.cluster, schedule, self.tiers, self._client)
                self.combined = installed.enter_context(Combined(world).installed())
            if isinstance(schedule, CalmSchedule):
                await self._run_maintenance(schedule)
            else:
                await self._start()
                await self._run_steps()
            await self._work_on()
            if self.transactions is not None:
                self.transactions.seats.stop()
            for client in self.clients:
                client.stopping = True
            if self.combined is not None:
                await self.combined.finish(self._become_healthy)
                self.probes.compare_all()
                await self.combined.run_last_phases()
            else:
                await self._become_healthy()
                self._finish()
            self.cluster.end_all()
            for client in self.clients:
                self._check_client(client)
                client.process.kill()
        check_history(self.journal)
        check_offsets(self.journal)
        check_lookups(self.journal)

    async def _run_maintenance(self, schedule: CalmSchedule) -> None:
        """Start the cluster as it runs on Kubernetes, and run the steps of a calm schedule."""
        cluster = self.cluster
        cluster.use_default_timeouts()
        cluster.broker_settings |= schedule.settings
        cluster.use_pods(DNS_TTL_S, pins_peers=schedule.pins_peers)
        checks = CalmChecks(cluster, self._client)
        with patched(checks.patches()):
            await self._start()
            await checks.start()
            admin = Admin(self._client("admin"))
            await Maintenance(cluster, admin, self.probes, checks, self.rng).run(schedule.steps)

    async def _run_steps(self) -> None:
        """Run the faults and operations of the schedule, then heal the cluster."""
        faults = Faults(
            self.cluster, Admin(self._client("admin")), self.probes, [c.name for c in self.clients]
        )
        if self.transactions is not None:
            faults.actions |= self.transactions.seats.actions
        if self.combined is not None:
            faults.actions |= self.combined.actions()
        steps = self.loop.create_task(faults.run(self.schedule.steps))
        await asyncio.sleep(self.schedule.duration_s - self.loop.time())
        await steps
        await faults.heal()
        for error in faults.failures():
            self.journal.violation("broken simulator", repr(error))

    # -- setup --

    async def _start(self) -> None:
        cluster, schedule = self.cluster, self.schedule
        config = {"offsets.topic.num.partitions": "1"}
        if schedule.transactions is not None:
            config["transaction.state.log.num.partitions"] = str(STATE_PARTITIONS)
        if schedule.combined:
            config["share.coordinator.state.topic.num.partitions"] = "1"
        await cluster.create(BROKERS, config, flush=schedule.flush)
        for topic in schedule.topics:
            await cluster.create_topic(topic.name, topic.partitions, 3, topic.config)
        for node in cluster.nodes:
            node.start()
        cluster.controllers[0].start()
        if schedule.machines > BROKERS:
            cluster.supervise()
        if self.combined is not None:
            self.combined.start()
        elif schedule.transactions is not None:
            self.transactions = Transactions(cluster, schedule.transactions, self._client, self._unaware)
            self.transactions.start()
        else:
            self._start_clients()

    def _start_clients(self) -> None:
        schedule = self.schedule
        partitions = self._partitions(may_lose=False)
        self.journal.unclean |= {topic.name for topic in schedule.topics if topic.may_lose}
        for number in range(schedule.producers):
            client = self._client(f"producer-{number}")
            lanes = [
                Lane(partition, schedule.interval_s, self.rng.choice((1, 2, 5)))
                for partition in partitions
                if self.rng.random() < 0.8
            ]
            producer = IdempotentProducer(client, lanes)
            self.producers.append(producer)
            client.process.spawn(producer.run())
        client = self._client("careless")
        client.process.spawn(CarelessProducer(client, partitions, 1.0).run())
        for number in range(schedule.consumers):
            client = self._client(f"consumer-{number}")
            consumer = Consumer(client, partitions, seek_chance=0.03)
            self.consumers.append(consumer)
            client.process.spawn(consumer.run())
        if self.tiers is not None:
            for name in sorted(self.journal.unclean):
                client = self._client("unclean")
                client.process.spawn(UncleanWriter(client, (name, 0)).run())
            client = self._client("cold")
            self.cold = self.tiers.cold_reader(client, partitions)
            client.process.spawn(self.cold.run())
        first = schedule.topics[0]
        grouped = [(first.name, index) for index in range(first.partitions)]
        for number in range(schedule.members):
            client = self._client(f"member-{number}")
            member = GroupMember(client, "group", grouped, self._unaware)
            self.members.append(member)
            client.process.spawn(member.run())

    def _client(self, name: str, life: int = 0) -> SimClient:
        """Return a new client on the host `name`, which may have had others before."""
        process = Process(self.loop, f"{name}.{life}" if life else name)
        process.on_end(self.cluster.network)
        client = SimClient(
            name,
            process=process,
            network=self.cluster.network.of(name),
            journal=self.journal,
            rng=random.Random(self.rng.random()),
            bootstrap=self.cluster.bootstrap,
        )
        self.clients.append(client)
        return client

    def _check_client(self, client: SimClient) -> None:
        for task in client.process.kept:
            if isinstance(task, asyncio.Task) and task.done() and not task.cancelled():
                error = task.exception()
                if error is not None:
                    self.journal.violation("broken client", f"{client.name}: {error!r} at {place_of(error)}")

    # -- final checks --

    async def _work_on(self) -> None:
        """Let clients finish the work that faults prevented."""
        deadline = self.loop.time() + HEALTHY_WITHIN_S
        while self.journal.operations < self.schedule.operations:
            if self.loop.time() >= deadline:
                self.journal.violation("stuck", f"clients did only {self.journal.operations} operations")
                return
            await asyncio.sleep(_LOOK_S)

    async def _become_healthy(self) -> bool:
        """Wait until the cluster is healthy and the clients are done; return False if that takes too long."""
        deadline = self.loop.time() + HEALTHY_WITHIN_S
        while True:
            missing = [("stuck", what) for what in self._missing()]
            if self.combined is not None and not missing:
                missing = self.combined.pending()
            if not missing:
                self.journal.event("-- healthy")
                self.journal.causes.note_healthy()
                return True
            if self.loop.time() >= deadline:
                for rule, what in missing[:5]:
                    self.journal.violation(rule, what)
                return False
            await asyncio.sleep(_LOOK_S)

    def _missing(self) -> list[str]:
        """Describe why the cluster is not healthy yet or its clients are not done."""
        missing = [f"{node.host} is not up" for node in self.cluster.nodes if node.in_use and not node.ready]
        missing += self.cluster.unfinished()
        if missing:
            return missing
        for slice_ in self.cluster.partition_sets():
            for index, state in enumerate(slice_.partitions):
                name = f"{slice_.topic_name}-{index}"
                if state.leader < 0:
                    missing.append(f"{name} has no leader")
                elif sorted(state.isr_ids) != sorted(state.replicas):
                    missing.append(f"{name}: ISR {state.isr_ids} of {state.replicas}")
                elif state.recovering:
                    missing.append(f"{name} is recovering")
                elif state.adding or state.removing:
                    missing.append(f"{name} is being reassigned")
        missing += [text for producer in self.producers for text in producer.stuck]
        if missing or self.combined is not None:
            return missing
        if self.transactions is not None:
            missing += self.transactions.missing(self._leader)
        for partition in self._partitions():
            leader = self._leader(partition)
            if leader is None:
                missing.append(f"nobody leads {partition}")
                continue
            if leader.high_watermark != leader.log.end_offset:
                missing.append(
                    f"{partition}: {leader.high_watermark} of {leader.log.end_offset} are committed"
                )
            for consumer in self.consumers:
                position = consumer.follower.positions.get(partition)
                if position is not None and position.offset < leader.high_watermark:
                    missing.append(
                        f"{consumer.client.name} is at {position.offset} of {leader.high_watermark} in {partition}"
                    )
            if self.tiers is not None and self.cold is not None:
                missing += self.tiers.missing(leader, self.cold)
            if partition[0] == self.schedule.topics[0].name and self.members:
                committed = self.journal.committed_end(partition)
                if committed < leader.high_watermark:
                    missing.append(
                        f"the group committed {committed} of {leader.high_watermark} in {partition}"
                    )
        return missing

    def _partitions(self, *, may_lose: bool = True) -> list[TopicPartition]:
        return [
            (topic.name, index)
            for topic in self.schedule.topics
            for index in range(topic.partitions)
            if may_lose or not topic.may_lose
        ]

    def _leader(self, partition: TopicPartition) -> Partition | None:
        for node in self.cluster.nodes:
            if node.broker is not None:
                found = node.broker.replicas.find(*partition)
                if found is not None and found.is_leader:
                    return found
        return None

    def _batches(self, partition: TopicPartition) -> list[bytes]:
        """Return all committed batches of a partition, as its leader and the bucket have them."""
        leader = self._leader(partition)
        if leader is None:
            return []
        batches = read_batches(leader, leader.high_watermark)
        if self.tiers is not None:
            self.tiers.everything(leader)
            batches |= self.tiers.batches_before(leader)
        return [batches[offset] for offset in sorted(batches)]

    def _unaware(self, broker_id: int) -> bool:
        """Whether a broker still believes that it leads the group's partition although the store has another leader."""
        broker = self.cluster.node(broker_id).broker
        known = broker.view.partition(CONSUMER_OFFSETS, 0) if broker is not None else None
        if known is None or known.leader != broker_id:
            return False
        return any(
            slice_.topic_name == CONSUMER_OFFSETS and slice_.partitions[0].leader_epoch > known.leader_epoch
            for slice_ in self.cluster.partition_sets()
        )

    def _finish(self) -> None:
        """Read all records and compare the replicas."""
        self.probes.compare_all()
        if self.transactions is not None:
            jumps = (step.at for step in self.schedule.steps if step.kind == "clock")
            self.transactions.finish(self._batches, clock_jump_at=min(jumps, default=math.inf))
            return
        final = self.journal.history.final
        for topic in sorted(self.journal.unclean):
            if self.tiers is not None and (leader := self._leader((topic, 0))) is not None:
                self.tiers.everything(leader)
        for partition, number in self.journal.partitions.items():
            leader = self._leader(partition)
            if leader is None:
                continue
            if partition[0] in self.journal.unclean:
                self.journal.excuse(Excuse.UNCLEAN_ELECTION)
                continue
            if self.tiers is not None and leader.tier is not None:
                final += self.tiers.everything(leader)
                continue
            for batch in read_batches(leader, leader.high_watermark).values():
                for record in iter_records(batch):
                    final.append(Read(number, record.offset, parse_value(record.value or b"")))
