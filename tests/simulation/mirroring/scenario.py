"""Runs one mirror schedule.

1. The source's clients write while the steps execute. The target's batches and the copiers' status are checked meanwhile.
2. The faults and the clients end. Every partition must catch up, or stall for a true reason.
3. A guarded promotion must promote exactly the topics that are not stalled. A forced one promotes the rest. Each
   must name the differences between the clusters.
4. Producers write to the target. Consumers must find their records after the copied ones, under both isolation levels.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING

from tests.harness.brokers.partition_probes import probed
from tests.harness.mutation.patching import patched
from tests.simulation.excuses import Excuse
from tests.simulation.mirroring import checks, clients, differences
from tests.simulation.mirroring.changes import Administrator
from tests.simulation.mirroring.history import OWN
from tests.simulation.mirroring.schedule import TIERED
from tests.simulation.mirroring.world import TOPICS, World
from tests.simulation.transactional_producer import TransactionalProducer

from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode
from strandline_workers.mirror import rules
from strandline_workers.mirror.status import MirrorStatus, Reason, TopicState

if TYPE_CHECKING:
    from tests.simulation.client import SimClient
    from tests.simulation.journal import Journal, TopicPartition
    from tests.simulation.mirroring.checks import Finding
    from tests.simulation.mirroring.schedule import MirrorSchedule
    from tests.virtual.loop import VirtualLoop

WITHIN_S = 45.0
_POLL_S = 0.5
_WATCH_S = 1.5


class MirrorScenario:
    """One run. `run` records violations in the journal."""

    def __init__(self, loop: VirtualLoop, journal: Journal, schedule: MirrorSchedule) -> None:
        self._loop, self._journal, self._schedule = loop, journal, schedule
        self._group_offset = -1

    async def run(self, loop: VirtualLoop) -> None:
        """Run the schedule."""
        self._world = world = World(loop, self._journal, self._schedule)
        with probed(world), patched([(rules, "QUIET_S", checks.QUIET_S)]):
            await world.start()
            watcher = loop.create_task(self._watch())
            await self._run_steps()
            if await self._catch_up() and await self._promote():
                watcher.cancel()
                async with asyncio.timeout(2 * WITHIN_S):
                    await self._compare_clusters()
                    await self._use_target(world.target.client("consumer"))
                world.target.probes.compare_all()
            for task in (watcher, *world.writers):
                if task.done() and not task.cancelled():
                    task.result()
            for site in (world.source, world.target):
                site.lose()
            world.copiers[0].kill()

    def _report(self, findings: Iterable[Finding]) -> None:
        for rule, text in findings:
            self._journal.violation(rule, text)

    async def _until(self, pending: Callable[[], Iterable[Finding]]) -> bool:
        """Wait until nothing is pending. Report what is still pending at the deadline, and return False."""
        deadline = self._loop.time() + WITHIN_S
        while findings := list(pending()):
            if self._loop.time() >= deadline:
                self._report(findings[:3])
                return False
            await asyncio.sleep(_POLL_S)
        return True

    @property
    def _status(self) -> MirrorStatus:
        return self._world.copiers[0].copier.status()

    def _target_partitions(self) -> list[TopicPartition]:
        return sorted(key for key in self._world.target.states() if key[0] in TOPICS)

    async def _watch(self) -> None:
        """Check every copier's status, and the group's offset in the target."""
        world, site = self._world, None
        while True:
            await asyncio.sleep(_WATCH_S)
            for host in world.copiers:
                if host.copier is not None:
                    self._journal.count("statuses checked")
                    self._report(checks.check_offsets_in_status(world, host.copier.status()))
            if site is not world.target:
                site, lost_offset, self._group_offset = world.target, self._group_offset, -1
                client = site.client("watcher")
                client.process.spawn(self._watch_group(client, lost_offset))

    async def _watch_group(self, client: SimClient, lost_offset: int) -> None:
        """Check the group's offset in one target. `lost_offset` is the last one in the target that it replaces."""
        highest = -1
        while True:
            await asyncio.sleep(_WATCH_S)
            if (offset := await clients.committed_offset(client, TIERED)) is not None:
                self._journal.count("group offsets compared")
                self._report(checks.check_group_offset(self._world, offset, must_be_current=False))
                if offset < highest and self._journal.counts["fault second-copier"]:
                    self._journal.excuse(Excuse.SECOND_COPIER_REWINDS)
                elif offset < highest:
                    self._journal.violation("group rewound", f"from offset {highest} to {offset}")
                elif offset < lost_offset:
                    self._journal.excuse(Excuse.UNFLUSHED_OFFSET)
                lost_offset = -1
                self._group_offset, highest = offset, max(highest, offset)

    async def _run_steps(self) -> None:
        loop, world, tasks = self._loop, self._world, []
        for step in self._schedule.steps:
            await asyncio.sleep(max(step.at - loop.time(), 0))
            self._journal.event(f"-- {step.kind} {step.details}")
            self._journal.count(f"fault {step.kind}")
            tasks.append(loop.create_task(world.act(step.kind, step.details)))
        await asyncio.sleep(max(self._schedule.duration_s - loop.time(), _POLL_S))
        for client in world.source.clients:
            client.stopping = True
        for task in tasks:
            task.cancel()
        for result in await asyncio.gather(*tasks, return_exceptions=True):
            if isinstance(result, Exception):
                raise result
        await world.heal()

    async def _catch_up(self) -> bool:
        world = self._world

        def pending() -> Iterator[Finding]:
            waiting = world.target.unhealthy()
            if not world.source.is_lost:
                waiting += world.source.unhealthy()
                waiting += [
                    "a client of the source has not finished" for task in world.writers if not task.done()
                ]
                waiting += [
                    f"{key} of the source has an open transaction"
                    for key in world.source.states()
                    if (leader := world.source.leader(key))
                    and leader.last_stable_offset < leader.high_watermark
                ]
            yield from (("stuck", text) for text in waiting)
            if not waiting and not world.source.is_lost and not self._is_forced:
                yield from checks.check_caught_up(world, self._status)
                if world.spec.acls and self._status.acls is None:
                    yield "not copied", f"ACLs: {self._status}"
                if not world.spec.promote:
                    yield from checks.check_group_offset(world, self._group_offset, must_be_current=True)

        if not await self._until(pending):
            return False
        for topic in self._status.topics:
            for row in topic.partitions:
                reason = checks.stall_of(topic, row)
                if count := reason and checks.justify_stall(world, (topic.name, row.partition), reason):
                    self._journal.count(count)
                    self._journal.excuse(Excuse.MIRROR_STALLS)
        if not world.spec.promote:
            async with asyncio.timeout(WITHIN_S):
                client = world.target.client("standby-consumer")
                await self._expect_rejection(client)
                await self._compare_records(client, is_promoted=False)
        return True

    @property
    def _is_forced(self) -> bool:
        return any(selector.force for selector in self._world.spec.promote)

    async def _expect_rejection(self, client: SimClient) -> None:
        batch = build_batch([Record(timestamp=client.now_ms(), key=OWN)])
        expected = ErrorCode.POLICY_VIOLATION
        while (
            error := (await clients.produce(client, (TIERED, 0), batch, expected=expected)).error
        ) != expected:
            if not error:
                self._journal.violation("written while following", "a producer's batch was acknowledged")
                return

    async def _promote(self) -> bool:
        world = self._world

        def not_promoted(*, or_stalled: bool) -> Iterator[Finding]:
            states = {topic.name: topic for topic in self._status.topics}
            for name in sorted({name for name, _ in self._target_partitions()}):
                topic = states.get(name)
                is_stalled = topic is not None and topic.state is TopicState.STALLED and topic.blockers
                if topic is None or not (topic.state is TopicState.PROMOTED or (or_stalled and is_stalled)):
                    yield "not promoted", f"{name}: {topic or self._status}"

        if not world.spec.promote:
            for details in world.last_changes:
                await world.change(details)
            if not await self._until(
                lambda: [("stuck", "a change") for task in world.writers if not task.done()]
            ):
                return False
            await asyncio.sleep(2 * differences.PROPAGATION_S)
        if not self._is_forced:
            await world.promote({"force": False})
            await asyncio.sleep(2 * _POLL_S)
            if not await self._until(lambda: not_promoted(or_stalled=True)):
                return False
            self._journal.count("blocked promotions", len(list(not_promoted(or_stalled=False))))
            await world.promote({"force": True})
        if not await self._until(lambda: not_promoted(or_stalled=False)):
            return False
        promoted = [topic.name for topic in self._status.topics if topic.state is TopicState.PROMOTED]

        def untrue() -> Iterator[Finding]:
            yield from (("stuck", text) for text in world.target.unhealthy())
            for topic in self._status.topics:
                if topic.name in promoted and not world.source.is_lost:
                    yield from checks.check_late_writes(world, topic)

        is_true = await self._until(untrue)
        for topic in self._status.topics:
            if topic.name in promoted:
                self._journal.count("forced promotions" if topic.forced else "guarded promotions")
                is_reported = any(problem.reason is Reason.SOURCE_STILL_WRITTEN for problem in topic.problems)
                self._journal.count("late source writes reported", is_reported)
                self._report(checks.check_promotion(world, topic))
        return is_true

    async def _compare_clusters(self) -> None:
        world = self._world
        theirs = None if world.source.is_lost else await world.administrator.read_facts()
        ours = await Administrator(world.target).read_facts()
        for topic in self._status.topics:
            if topic.state is TopicState.PROMOTED:
                self._report(differences.check_differences(world, topic, theirs, ours))

    async def _use_target(self, client: SimClient) -> None:
        """Write one transaction as a producer whose id the source has also used, and then read everything."""
        world, written = self._world, {}
        await client.refresh()
        producer = TransactionalProducer(client, "transactions-1", version=2, timeout_ms=30_000)
        await producer.start()
        for key in self._target_partitions():
            written[key] = await producer.send_records(key, [Record(key=OWN, value=b"1")])
        await producer.end(commit=True)

        def open_transactions() -> Iterator[Finding]:
            for key, offset in written.items():
                if (leader := world.target.leader(key)) is None or leader.last_stable_offset <= offset:
                    yield "transaction stays open", f"{key} after its promotion"

        if await self._until(open_transactions):
            await self._compare_records(client, is_promoted=True, written=written)

    async def _compare_records(
        self, client: SimClient, *, is_promoted: bool, written: dict[TopicPartition, int] | None = None
    ) -> None:
        world = self._world
        for key in self._target_partitions():
            for committed in (False, True):
                consumed = await clients.consume(client, key, committed=committed)
                self._report(
                    checks.check_records(world, key, consumed, committed=committed, is_promoted=is_promoted)
                )
                if (leader := world.target.leader(key)) is not None:
                    remote = [
                        record for record in consumed.records if record.offset < leader.log.start_offset
                    ]
                    self._journal.count("records read from the bucket", len(remote))
                own = [record.offset for record in consumed.records if record.key.startswith(OWN)]
                self._journal.count("records written after a promotion", len(own) * committed)
                if (
                    own != ([written[key]] if written else [])
                    or min(own, default=1 << 62) < world.observer.copies[key].end
                ):
                    self._journal.violation("own record wrong", f"{key}: at offsets {own}")
