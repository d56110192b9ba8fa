"""An event that gives work to every partition starts only a few requests to the bucket at a time."""

import asyncio
import contextlib
import random
from collections import Counter
from dataclasses import replace

import pytest
from tests.harness import search
from tests.harness.brokers.in_process import now
from tests.harness.replica.managers import table_of
from tests.harness.replica.tiered_support import KEYS, InlineThreads, LoopClock, led
from tests.virtual.faulty_store import Fault, FaultyStore, Kind
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_time import virtually

from strandline_broker.backup.cuts.messages import Request, Step
from strandline_broker.backup.points.deletions import PinKeeper
from strandline_broker.backup.points.partitions import PointPartitions
from strandline_broker.config.broker import load
from strandline_broker.tiering.bucket import Tiering
from strandline_broker.tiering.deadlines import due_seals, max_lead_s
from strandline_broker.tiering.yielding_store import MAX_REQUESTS_PER_PASS
from strandline_cluster.views.view import ClusterView
from strandline_tiered.formats.keys import PointName
from strandline_tiered.stores.counting_store import RequestCounts

LARGE = [pytest.param(1000, marks=pytest.mark.deep)] if search.FULL else []
sizes = pytest.mark.parametrize("count", [100, *LARGE])
MAX_PACED_AT_ONE_TIME = 12
"""Requests take no virtual time here, so all requests of one partition's job have the same time."""


class Requests:
    """Counts the requests in each pass of the event loop, and at each virtual time."""

    def __init__(self):
        self.by_pass, self.by_time, self.is_down = [0], Counter(), False

    def draw(self, operation, key):
        if not self.by_pass[-1]:
            asyncio.get_running_loop().call_soon(self.by_pass.append, 0)
        self.by_pass[-1] += 1
        self.by_time[now()] += 1
        return Fault(Kind.UNAVAILABLE) if self.is_down else None


class Leader:
    """A broker that leads many partitions, each with one batch in its active segment."""

    def __init__(self, count, settings):
        self.requests = Requests()
        self.tiering = Tiering(
            load(None, ["broker_id=0", "data_dir=/d", "store=sqlite:/s", *settings], {}),
            FaultyStore(MemoryStore(), self.requests),
            counts=RequestCounts(),
            cluster_id=str(KEYS.cluster_id),
            incarnation="i",
            clock=LoopClock(),
            rng=random.Random(1),
            threads=InlineThreads(),
        )
        self.pins = PinKeeper(self.tiering, ClusterView(None, "test"), store=None)
        self.partitions = {(KEYS.topic_id, index): led(1) for index in range(count)}
        for (_, index), partition in self.partitions.items():
            partition.index = index
            partition.start_tiering()

    @contextlib.contextmanager
    def event(self, *, is_paced):
        self.requests.by_time.clear()
        yield
        assert self.requests.by_time.total() >= len(self.partitions)
        assert max(self.requests.by_pass) <= MAX_REQUESTS_PER_PASS
        if is_paced:
            assert max(self.requests.by_time.values()) <= MAX_PACED_AT_ONE_TIME

    async def cut(self, *, is_paced):
        cuts = PointPartitions(self.tiering, LoopClock(), Request(Step.PREPARE, PointName(1, 1)))
        for key, partition in self.partitions.items():
            cuts.freeze(key, partition.leader_epoch)
        cuts.cut()
        await cuts.upload(60, is_paced=is_paced)
        assert len(cuts.covered) == len(self.partitions)

    def set_retention(self, retention_ms):
        for partition in self.partitions.values():
            partition.log.config = replace(partition.log.config, retention_ms=retention_ms)

    def expired_count(self):
        return sum(partition.log_start_offset > 0 for partition in self.partitions.values())


@contextlib.asynccontextmanager
async def after_failover(count, *settings):
    leader = Leader(count, settings)
    polling = asyncio.create_task(leader.tiering.run())
    try:
        with leader.event(is_paced=False):
            replicas = table_of(*leader.partitions.values())
            leader.tiering.roles_changed(replicas)
            await asyncio.sleep(0.1)
        assert not leader.tiering.is_loading
        yield leader
    finally:
        polling.cancel()
        await leader.tiering.close()


@sizes
def test_a_point_a_lower_retention_and_the_released_deletions_are_paced(count):
    async def scenario():
        async with after_failover(count) as leader:
            with leader.event(is_paced=True):
                await leader.cut(is_paced=True)
            assert now() < 16
            with leader.event(is_paced=True):
                leader.set_retention(1000)
                await asyncio.sleep(66)
            assert leader.expired_count() == count
            leader.pins.mark(PointName(1, 1), PointName(1, 0))
            assert all(archiver.state.condemned for archiver in leader.tiering)
            with leader.event(is_paced=True):
                leader.pins.mark(PointName(1, 2), PointName(1, 1))
                await asyncio.sleep(1)
                # That attempt has failed, and the next mark must not lose the releases that still wait.
                leader.pins.mark(PointName(1, 3), PointName(1, 1))
                await asyncio.sleep(120)
            assert not any(archiver.state.condemned for archiver in leader.tiering)

    virtually(scenario)


@sizes
def test_a_flush_a_scrub_and_a_full_volume_do_not_wait_but_yield(count):
    async def scenario():
        async with after_failover(count) as leader:
            with leader.event(is_paced=False):
                await leader.cut(is_paced=False)
            with leader.event(is_paced=False):
                for archiver in leader.tiering:
                    archiver.scrub()
                await asyncio.sleep(0.1)
            with leader.event(is_paced=False):
                leader.set_retention(1000)
                leader.tiering.retention.expire_soon()
                await asyncio.sleep(5)
            assert (leader.expired_count(), now() < 6) == (count, True)

    virtually(scenario)


@sizes
@pytest.mark.parametrize("has_outage", [False, True])
def test_logs_that_begin_together_keep_their_deadline(count, has_outage):
    async def scenario():
        async with after_failover(count, "tiering_max_unuploaded_age_ms=20000") as leader:
            leader.requests.is_down = has_outage
            with leader.event(is_paced=True):
                await asyncio.sleep(20.5)
            assert all(partition.log.active.size == 0 for partition in leader.partitions.values())
            if has_outage:
                with leader.event(is_paced=True):
                    leader.requests.is_down = False
                    await asyncio.sleep(30)
            assert all(archiver.tier.tiered_through > 0 for archiver in leader.tiering)

    virtually(scenario)


def test_a_retention_that_is_raised_again_spares_the_waiting_partitions():
    async def scenario():
        async with after_failover(20) as leader:
            await leader.cut(is_paced=False)
            leader.set_retention(1000)
            await asyncio.sleep(6)
            expired_count = leader.expired_count()
            leader.set_retention(-1)
            await asyncio.sleep(20)
            assert 0 < leader.expired_count() == expired_count < 20

    virtually(scenario)


def test_only_crowded_deadlines_are_sealed_early():
    spread = {index: 0.01 + 0.11 * index for index in range(100)}
    assert due_seals(spread, 600, 100) == {}
    assert due_seals(dict.fromkeys(range(100), 10.1), 600, 100) == {}
    assert list(due_seals(dict.fromkeys(range(100), 9.65), 600, 100)) == [0, 1, 2]


@pytest.mark.parametrize(("point_interval_s", "lead_s"), [(0, 150), (300, 150), (600, 0), (3600, 150)])
def test_no_early_seal_precedes_a_point_that_comes_in_time(point_interval_s, lead_s):
    assert max_lead_s(600, point_interval_s) == lead_s
