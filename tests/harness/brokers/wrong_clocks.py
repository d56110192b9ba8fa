"""Scenarios with one wrong clock, which the tests and the mutants share.

Each scenario creates things that expire within a week, sets one clock a month off, and checks that they stay. Then all
clocks advance together, and the things must expire.
"""

import asyncio
import contextlib
import random

from tests.checks.committed_reads import replay_local
from tests.harness.brokers.in_process import until
from tests.harness.brokers.raw_client import PRODUCE_V, produce, row
from tests.harness.brokers.trio import patch_spec, trio
from tests.harness.group.group_requests import committed, coordinator
from tests.harness.points.cluster import source
from tests.harness.txn.cluster import FIRST, create, delete, leader_of, read_committed, request
from tests.virtual.seams import SimClock

from strandline_broker.problems import Kind
from strandline_cluster.model import CLUSTER, TOPIC
from strandline_cluster.settings.retention_grace import PERIOD_FIELD, RecordedPeriod
from strandline_operator.controller.runtime.checked_clock import CheckedClock
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch

DAY_MS = 86_400_000
MONTH_MS = 30 * DAY_MS
_SETTINGS = {
    "log_retention_check_interval_ms": "2000",
    "offsets_retention_minutes": "10080",
    "offsets_retention_check_interval_ms": "2000",
    "log_cleaner_backoff_ms": "1000",
}
_LOCAL = {"remote.storage.enable": "false"}
_COMPACTED = _LOCAL | {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0"}
_TOPICS = {
    "local": _LOCAL | {"retention.ms": str(DAY_MS)},
    "tiered": {"retention.ms": str(DAY_MS)},
    "tombstones": _COMPACTED,
    "lagging": _COMPACTED | {"min.compaction.lag.ms": str(DAY_MS)},
    "producers": _LOCAL,
}
_EXPIRING = {*_TOPICS, "offsets"}


class Brokers:
    """Three brokers with their own clocks. The clients and the controller have the true time."""

    def __init__(self, cluster):
        self.cluster, self.three = cluster, cluster.three
        machines = self.three.made.machines
        self.true_clock, self.clocks = machines.clock, machines.own_clocks
        for broker_id, broker in self.three.brokers.items():
            self.clocks[broker_id] = broker.clock.machine = SimClock(asyncio.get_running_loop())

    async def fill(self):
        """Write one of everything that expires."""
        await self.cluster.write("local", b"value")
        await self.cluster.write("tiered", b"value")
        await self.cluster.write("tombstones", b"value", None, key=b"key")
        await self.cluster.write("lagging", b"old", b"new", key=b"key")
        await self.cluster.commit_offset("producers", 0)
        assert not await self.produce("producers", producer_id=7, producer_epoch=0, base_sequence=0)
        self.roll("tiered")
        await self.clean()

    async def produce(self, topic, *, ahead_ms=0, **producer):
        """Send one record once, and return the error code."""
        batch = build_batch(
            [Record(timestamp=self.true_clock.now_ms() + ahead_ms, value=b"value")], **producer
        )
        leader, body = await leader_of(self.three, topic), produce(topic, {0: batch})
        return row(await request(self.three, leader, ApiKey.PRODUCE, PRODUCE_V, body)).error_code

    def replicas(self, topic):
        return [broker.replicas.find(topic, 0) for broker in self.three.brokers.values()]

    def roll(self, topic):
        for broker in self.three.brokers.values():
            broker.replicas.find(topic, 0).log.seal(broker.clock.now_ms())

    async def clean(self):
        """Give the cleaners a reason to run twice, and wait for as long as every kind of expiry needs."""
        for _ in range(2):
            await self.cluster.write("tombstones", b"value", key=b"filler")
            self.roll("tombstones")
            self.roll("lagging")
            await asyncio.sleep(8)

    def lacks(self, topic, value):
        return any(
            value not in [seen.value for seen in replay_local(replica)] for replica in self.replicas(topic)
        )

    async def expired(self):
        """Return what any running broker has deleted."""
        is_gone = {
            "local": any(replica.log_start_offset for replica in self.replicas("local")),
            "tiered": any(replica.log_start_offset for replica in self.replicas("tiered")),
            "tombstones": self.lacks("tombstones", None),
            "lagging": self.lacks("lagging", b"old"),
            "producers": not all(len(replica.log.producers) for replica in self.replicas("producers")),
            "offsets": not await committed(await self.three.made.connect(await coordinator(self.three))),
        }
        return {name for name in is_gone if is_gone[name]}

    async def assert_nothing_expires(self):
        await self.clean()
        expired = await self.expired()
        assert not expired, f"deleted early: {sorted(expired)}"

    def advance_all(self):
        for clock in (self.true_clock, *self.clocks.values()):
            clock.jump_ms += 2 * MONTH_MS

    async def assert_everything_expires(self):
        self.advance_all()
        await asyncio.sleep(1.5)
        assert not await self.produce("producers"), "the jump was never followed"
        await self.clean()
        kept = _EXPIRING - await self.expired()
        assert not kept, f"never deleted: {sorted(kept)}"

    def skews(self):
        """Return the cause of `ClockSkew` by broker."""
        return {
            broker_id: problem.cause
            for broker_id, broker in self.three.brokers.items()
            for problem in broker.problems
            if problem.kind is Kind.CLOCK_SKEW
        }

    async def crash_all(self):
        for broker_id in list(self.three.brokers):
            await self.three.crash(broker_id)

    async def lead_everything_on_broker_0(self):
        await self.crash_all()
        await self.three.start(0)
        await asyncio.sleep(5)
        await asyncio.gather(self.three.start(1), self.three.start(2))
        await asyncio.sleep(5)


@contextlib.asynccontextmanager
async def brokers(directory):
    async with source(directory, interval_s=0, **_SETTINGS) as cluster:
        for name, config in _TOPICS.items():
            await cluster.create(name, config=config)
        await coordinator(cluster.three)
        yield Brokers(cluster)


async def broker_jumps_ahead(directory):
    """The leader is outvoted, and then keeps the agreed time without a majority."""
    async with brokers(directory) as site:
        await site.lead_everything_on_broker_0()
        await site.fill()
        site.clocks[0].jump_ms = MONTH_MS
        await site.assert_nothing_expires()
        cause = "the broker's clock is about 30 days ahead of the brokers' agreed time, which it uses instead"
        assert site.skews() == {0: cause}, "wrong report"
        await site.three.stop(2)
        await site.assert_nothing_expires()
        site.clocks[0].jump_ms = 0
        await site.three.start(2)
        await site.assert_everything_expires()
        assert not site.skews()


async def broker_falls_behind(directory):
    """One broker is down. What the slow leader stamps, even after its restart, survives the correction of its clock."""
    async with brokers(directory) as site:
        await site.three.stop(2)
        site.clocks[0].jump_ms = -MONTH_MS
        for broker_id in (0, 1):  # Afterwards, broker 0 leads.
            await site.three.stop(broker_id)
            await site.three.start(broker_id)
            await asyncio.sleep(5)
        assert not await site.produce("local"), "the true time was rejected"
        await site.fill()
        site.clocks[0].jump_ms = 0
        await site.three.start(2)
        await site.assert_nothing_expires()
        await site.assert_everything_expires()


async def cluster_starts_with_broker_ahead(directory):
    """The wrong broker is first alone, then has one other clock, and then is outvoted."""
    async with brokers(directory) as site:
        await site.fill()
        await site.clean()  # The replicas confirm that they have the tombstone.
        await site.three.made.stop_controller()
        await asyncio.gather(*map(site.three.stop, range(3)))
        await site.three.made.start_controller()
        site.clocks[0].jump_ms = MONTH_MS
        broker = await site.three.start(0)
        await asyncio.sleep(15)
        await site.three.start(1)
        await site.clean()
        for _ in range(2):  # As on a full disk. The first call only starts to read the records' times.
            broker._storage.upkeep.apply_retention(broker.clock.now_ms(), broker.replicas.high_watermark_of)
            await asyncio.sleep(0.5)
        await site.assert_nothing_expires()
        assert site.skews().keys() == {0, 1}, "wrong report"
        await site.three.start(2)
        await asyncio.sleep(2)
        await site.assert_everything_expires()


async def cluster_starts_with_broker_behind(directory):
    """The slow leader has a new tombstone to clean, first alone and then with one other clock."""
    async with brokers(directory) as site:
        await site.cluster.write("tombstones", b"value", None, key=b"key")
        await asyncio.sleep(11)  # The brokers save their high watermarks.
        await site.crash_all()
        site.clocks[0].jump_ms = -MONTH_MS
        for broker_id in range(3):
            await site.three.start(broker_id)
            site.roll("tombstones")
            await asyncio.sleep(5)
        await site.clean()
        assert not site.lacks("tombstones", None), "deleted early: tombstones"
        site.advance_all()
        await site.clean()
        assert site.lacks("tombstones", None), "never deleted: tombstones"


async def coordinator_starts_ahead(directory):
    """An open transaction survives a coordinator that loads while the time is unconfirmed."""
    async with brokers(directory) as site:
        producer = await site.cluster.producer()
        await producer.send("local", FIRST)
        wrong_id = (await producer.coordinator()).config.broker_id
        await site.three.made.stop_controller()
        await asyncio.gather(*map(site.three.stop, range(3)))
        await site.three.made.start_controller()
        site.clocks[wrong_id].jump_ms = MONTH_MS
        for step in range(3):
            await site.three.start((wrong_id + step) % 3)
            await asyncio.sleep(15)
        await producer.end()
        assert await read_committed(site.three, "local") == [FIRST]


class Operator:
    """A controller whose own clock and whose API server's clock can be wrong."""

    def __init__(self, three):
        self.three, self.made = three, three.made
        self.clocks = {name: SimClock(asyncio.get_running_loop()) for name in ("operator", "server")}

    async def restart(self):
        own = self.clocks["operator"]
        await self.made.stop_controller()
        self.made.controller = Controller(
            self.made.store,
            "test",
            monotonic=own.monotonic,
            now_ms=own.now_ms,
            hooks=Hooks(notify=lambda notice: None),
            rng=random.Random(0),
            clock=CheckedClock(own.now_ms, own.monotonic, self.clocks["server"].now_ms),
        )
        await self.made.start_controller()
        await asyncio.sleep(2)

    async def begin_grace_periods(self):
        await delete(self.three, "deleted")
        await patch_spec(self.made.store, TOPIC, "shortened", "config", {"retention.ms": "1000"})
        await patch_spec(self.made.store, CLUSTER, "test", PERIOD_FIELD, "1h")
        await asyncio.sleep(2)

    async def ended(self):
        await asyncio.sleep(20)
        view = self.made.controller.view
        slices = {slice_.topic_name: slice_ for slice_ in view.partition_sets()}
        has_ended = {
            "purge": "deleted" not in slices,
            "retention": slices["shortened"].config.get("retention.ms") == "1000",
            "period": RecordedPeriod.parse(view.state.retention_period).period_ms < DAY_MS,
        }
        return sorted(name for name in has_ended if has_ended[name])

    def reports_skew(self):
        conditions = self.made.controller.view.cluster.status["conditions"]
        return any((entry["type"], entry["status"]) == ("OperatorClockSkew", "True") for entry in conditions)


async def control_plane_is_wrong(directory, *, clock, jump_ms, restarts):
    """A clock that is ahead could end the grace periods, and one that is behind could start them too early."""
    async with trio(directory) as three:
        operator = Operator(three)
        await operator.restart()
        await patch_spec(three.made.store, CLUSTER, "test", PERIOD_FIELD, "1d")
        for name in ("deleted", "shortened"):
            await create(three, name)
        await until(lambda: three.made.controller.view.state.retention_period)

        if jump_ms > 0:
            await operator.begin_grace_periods()
        operator.clocks[clock].jump_ms = jump_ms
        if restarts:
            await operator.restart()
        if jump_ms < 0:
            await operator.begin_grace_periods()
        for is_wrong in (True, False):
            ended = await operator.ended()
            assert not ended, f"deleted early: {ended}"
            assert operator.reports_skew() == is_wrong, "wrong report"
            operator.clocks[clock].jump_ms = 0

        if not restarts:
            await asyncio.sleep(40)  # No other timer may cause the next pass.
        for each_clock in (three.made.machines.clock, *operator.clocks.values()):
            each_clock.jump_ms += 2 * DAY_MS
        assert await operator.ended() == ["period", "purge", "retention"], "never deleted"
