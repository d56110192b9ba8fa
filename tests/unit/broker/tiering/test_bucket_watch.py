"""The bucket health that a broker reports in its Lease, and when it changes."""

import asyncio
import random
from dataclasses import replace
from typing import Any, cast

import pytest
from tests.harness.replica.managers import table_of
from tests.harness.replica.tiered_support import KEYS, NOW_MS, InlineThreads, LoopClock, led
from tests.virtual.faulty_store import Fault, FaultyStore, Kind
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_time import virtually

from strandline_broker.config.broker import load
from strandline_broker.replica.disk_pressure import DiskPressure
from strandline_broker.tiering.bucket import Tiering
from strandline_broker.tiering.bucket_watch import QUIET_S, BucketFindings, BucketWatch
from strandline_cluster.model import BrokerLease, StorageReport
from strandline_tiered.stores.counting_store import CountingStore
from strandline_tiered.stores.probe import Capabilities

AGE_MS = 600_000
WORKS = Capabilities(conditional_writes=True)
READY = StorageReport(bucket="Ready", conditional_writes=True)


def findings() -> BucketFindings:
    return BucketFindings(AGE_MS, 100.0, NOW_MS)


def test_the_report_is_empty_before_the_first_probe() -> None:
    assert findings().report(None, "free") == StorageReport()


def test_the_report_includes_the_capabilities_of_the_bucket() -> None:
    found = findings()
    assert found.report(WORKS, "throttled") == StorageReport(
        bucket="Ready", conditional_writes=True, producers="throttled"
    )
    broken = Capabilities(reason="AccessDenied", problem="no")
    assert found.report(broken, "free") == StorageReport(bucket="AccessDenied", message="no")


def test_a_bucket_is_unavailable_after_a_failed_ping_until_its_next_response() -> None:
    found = findings()
    found.record_responses(7, 105.0, NOW_MS + 5_000)
    found.record_responses(7, 130.0, NOW_MS + 30_000)
    assert not found.needs_ping(105.0 + QUIET_S - 0.1)
    assert found.needs_ping(105.0 + QUIET_S)
    assert found.report(WORKS, "free").bucket == "Ready", "silence alone says nothing"
    found.record_failure("Unavailable", "refused")
    report = found.report(WORKS, "free")
    assert (report.bucket, report.message, report.unreachable_since) == (
        "Unavailable",
        "refused",
        "2023-11-14T22:13:25Z",
    )
    found.record_failure("Unavailable", "timed out")
    assert found.report(WORKS, "free") == report, "another text is no news"
    assert found.needs_ping(106.0)
    found.record_responses(8, 200.0, NOW_MS + 95_000)
    assert not found.needs_ping(201.0)
    assert found.report(WORKS, "free") == StorageReport(bucket="Ready", conditional_writes=True)


def test_records_are_late_at_twice_the_age_and_that_moves_only_when_it_ends() -> None:
    found = findings()
    late = 2 * AGE_MS
    found.record_unprotected_age(late, NOW_MS)
    assert not found.report(WORKS, "free").unprotected_since
    found.record_unprotected_age(late + 1000, NOW_MS)
    since = found.report(WORKS, "free").unprotected_since
    assert since == "2023-11-14T21:53:19Z"
    for age_ms in (late + 60_000, late, int(0.8 * late)):
        found.record_unprotected_age(age_ms, NOW_MS + 60_000)
        assert found.report(WORKS, "free").unprotected_since == since
    found.record_unprotected_age(int(0.75 * late), NOW_MS)
    assert not found.report(WORKS, "free").unprotected_since


def test_uploads_get_a_minute_where_segments_are_sealed_often() -> None:
    found = BucketFindings(1000, 0.0, NOW_MS)
    found.record_unprotected_age(61_000, NOW_MS)
    assert not found.report(WORKS, "free").unprotected_since
    found.record_unprotected_age(61_001, NOW_MS)
    assert found.report(WORKS, "free").unprotected_since


class Away:
    """Nothing gets through."""

    def draw(self, operation: str, key: str) -> Fault:
        return Fault(Kind.UNAVAILABLE)


class Keeper:
    """Keeps what the Lease was made to say."""

    def __init__(self) -> None:
        self.lease = BrokerLease(0, "i", 1, {}, cluster="dev")
        self.said: list[StorageReport] = []

    async def update(self, *, storage: StorageReport) -> None:
        self.lease = replace(self.lease, storage=storage)
        self.said.append(storage)


@pytest.mark.parametrize("idle", [True, False])
def test_the_lease_changes_when_a_bucket_outage_begins_and_ends(idle: bool) -> None:
    async def scenario() -> None:
        clock, bucket = LoopClock(), FaultyStore(MemoryStore())
        counting = CountingStore(bucket)
        tiering = Tiering(
            load(None, ["broker_id=0", "data_dir=/d", "store=sqlite:/s"], {}),
            counting,
            counts=counting.counts,
            cluster_id=str(KEYS.cluster_id),
            incarnation="i",
            clock=clock,
            rng=random.Random(1),
            threads=InlineThreads(),
        )
        partition = led()
        partition.start_tiering()
        if not idle:
            tiering.roles_changed(table_of(partition))
        keeper = Keeper()
        watch = BucketWatch(
            tiering, 1000 * AGE_MS, pressure=DiskPressure(), lease_keeper=cast("Any", keeper), clock=clock
        )
        running = asyncio.get_running_loop().create_task(watch.run())
        await asyncio.sleep(600)
        assert keeper.said == [READY]
        # Asked only when nothing else asked it.
        assert counting.counts.gets < 600 / QUIET_S + 10
        bucket.plan = Away()
        await asyncio.sleep(QUIET_S + 15)
        report = keeper.said[-1]
        assert report.bucket == "Unavailable"
        assert report.message
        assert report.unreachable_since
        await asyncio.sleep(600)
        assert keeper.said == [READY, report], "it is said once"
        bucket.plan = None
        await asyncio.sleep(15)
        assert keeper.said == [READY, report, READY]
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
        await tiering.close()

    virtually(scenario)
