"""The tiered storage state that a broker reports in /v1/partitions and in its metrics."""

import asyncio
import random
from typing import Any

from tests.harness.replica.managers import table_of
from tests.harness.replica.tiered_support import KEYS, led, sealed
from tests.harness.server.fake_broker import fake_broker
from tests.virtual.async_plugin import run_with
from tests.virtual.manual_clock import ManualClock
from tests.virtual.memory_store import MemoryStore

from strandline_broker.config.broker import load
from strandline_broker.monitoring.metrics import MetricsRegistry, take_snapshot
from strandline_broker.monitoring.reports import RateSampler, TierReport, report
from strandline_broker.replica.partition import Partition
from strandline_broker.seams.threads import SystemThreads
from strandline_broker.tiering.bucket import Tiering, unprotected_bytes
from strandline_broker.tiering.compacted import bytes_from
from strandline_tiered.stores.counting_store import RequestCounts

pytestmark = run_with(asyncio.run)


def tiering_of(incarnation: str = "i") -> Tiering:
    return Tiering(
        load(None, ["broker_id=0", "data_dir=/d", "store=sqlite:/s"], {}),
        MemoryStore(),
        counts=RequestCounts(puts=3),
        cluster_id=str(KEYS.cluster_id),
        incarnation=incarnation,
        clock=ManualClock(),
        rng=random.Random(1),
        threads=SystemThreads(),
    )


def topics_of(tiering: Tiering | None, *partitions: Partition) -> dict[str, Any]:
    found = TierReport(0, tiering)
    found.add(partitions)
    return found.body()


async def settle(tiering: Tiering) -> None:
    for archiver in tiering:
        while archiver.tasks.running:
            await asyncio.wait(archiver.tasks.running)
            await asyncio.sleep(0)


def metrics_of(tiering: Tiering) -> str:
    broker = fake_broker()
    broker.tiering = tiering
    return MetricsRegistry().render(take_snapshot(broker)).decode()


async def test_reports_show_local_and_remote_sizes() -> None:
    partition = led()
    partition.start_tiering()
    tiering = tiering_of()
    (row,) = report([partition], RateSampler(), 0.0, tiering)
    assert (row["localLogStartOffset"], row["tieredThrough"]) == (0, 0)
    assert "tier" not in row, "no archiver yet"
    assert topics_of(tiering, partition) == topics_of(tiering) == {"broker": 0, "topics": []}
    tiering.roles_changed(table_of(partition))
    (row,) = report([partition], RateSampler(), 0.0, tiering)
    assert row["tier"]["state"] == "claiming"
    assert row["tier"]["remoteBytes"] == -1
    (shown,) = topics_of(tiering, partition)["topics"]
    assert (shown["partitions"], shown["partitionsNotLoaded"], shown["storedBytes"]) == (0, 1, 0)
    await settle(tiering)
    (row,) = report([partition], RateSampler(), 0.0, tiering)
    log = partition.log
    assert row["tieredThrough"] == log.active.base_offset
    assert row["tier"]["state"] == "ready"
    assert row["tier"]["remoteBytes"] == log.size_bytes - log.active.size
    assert row["tier"]["remoteEndOffset"] == log.active.base_offset
    assert row["tier"]["unprotectedBytes"] == log.active.size
    assert "problem" not in row["tier"]
    (shown,) = topics_of(tiering, partition)["topics"]
    assert shown["topicId"] == str(KEYS.topic_id)
    assert (shown["topic"], shown["partitions"], shown["partitionsNotLoaded"]) == ("t", 1, 0)
    assert shown["sizeBytes"] == log.size_bytes, "each byte counts once, wherever it is"
    assert shown["unprotectedBytes"] == log.active.size
    assert shown["storedBytes"] > row["tier"]["remoteBytes"], "objects have indexes, too"
    text = metrics_of(tiering)
    assert f"strandline_tier_uploads_total {float(len(sealed(partition)))}\n" in text
    assert "strandline_tier_failures_total 0.0\n" in text
    assert f'strandline_tier_remote_bytes{{topic="t"}} {float(log.size_bytes - log.active.size)}\n' in text
    assert f'strandline_tier_unprotected_bytes{{topic="t"}} {float(log.active.size)}\n' in text
    assert 'strandline_tier_requests_total{kind="put"} 3.0\n' in text
    assert 'strandline_tier_monthly_cost{part="storage"}' in text
    tiering.roles_changed(table_of())
    assert list(tiering) == []
    assert 'strandline_tier_remote_bytes{topic="t"}' not in metrics_of(tiering)
    await tiering.close()


def test_a_topic_without_a_bucket_has_a_size() -> None:
    partition = led()
    row = {
        "topic": "t",
        "topicId": str(KEYS.topic_id),
        "partitions": 1,
        "sizeBytes": partition.log.size_bytes,
    }
    assert topics_of(None, partition) == {"broker": 0, "topics": [], "untiered": [row]}
    partition.start_tiering()  # and then the Cluster's tiering was removed
    assert topics_of(None, partition) == {"broker": 0, "topics": [], "untiered": [row]}


async def test_an_epoch_is_begun_once() -> None:
    partition = led()
    partition.start_tiering()
    tiering = tiering_of()
    for is_new in (True, False):
        tiering.roles_changed(table_of(partition))
        (archiver,) = tiering
        assert archiver.state.phase.value == "claiming"
        assert archiver.copies is is_new
        await settle(tiering)
        tiering.roles_changed(table_of())
    await tiering.close()
    other = tiering_of("another life")
    other.roles_changed(table_of(partition))
    (archiver,) = other
    assert not archiver.copies, "the epoch was given to somebody else"
    await other.close()


def test_unprotected_bytes_are_those_after_the_uploaded_end() -> None:
    log = led().log
    assert unprotected_bytes(log, 0) == log.size_bytes
    third = log.segments[2].base_offset
    assert unprotected_bytes(log, third) == log.size_bytes - sum(one.size for one in log.segments[:2])
    assert unprotected_bytes(log, log.active.base_offset) == log.active.size


def test_uploaded_bytes_are_excluded_when_segment_boundaries_differ() -> None:
    """Another leader sealed them at other offsets: retention took a segment too many."""
    log = led().log
    assert bytes_from(log, 0) == log.size_bytes
    third = log.segments[2]
    before = sum(one.size for one in log.segments[:2])
    assert bytes_from(log, third.base_offset) == log.size_bytes - before
    within = next(header.next_offset for _, header in third.headers())
    assert third.base_offset < within < log.segments[3].base_offset
    assert bytes_from(log, within) == log.size_bytes - before - third.position_of(within)
    assert bytes_from(log, log.end_offset) == 0
