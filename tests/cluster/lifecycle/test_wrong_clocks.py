"""One wrong clock deletes nothing early, and deletions resume."""

import asyncio

import pytest
from tests.harness.brokers import wrong_clocks
from tests.harness.brokers.in_process import until
from tests.harness.brokers.wrong_clocks import DAY_MS, MONTH_MS, brokers
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.server.clocks import watch
from strandline_broker.server.clocks.agreement import majority_lead_ms
from strandline_protocol.errors import ErrorCode


@pytest.mark.parametrize(
    "scenario",
    [
        wrong_clocks.broker_jumps_ahead,
        wrong_clocks.broker_falls_behind,
        wrong_clocks.cluster_starts_with_broker_ahead,
        wrong_clocks.cluster_starts_with_broker_behind,
    ],
)
def test_a_wrong_broker(tmp_path, scenario):
    run_on_virtual_time(scenario(tmp_path))


@pytest.mark.parametrize(
    ("clock", "jump_ms", "restarts"),
    [
        ("operator", MONTH_MS, False),
        ("operator", MONTH_MS, True),
        ("operator", -MONTH_MS, True),
        ("server", MONTH_MS, True),
        ("server", -MONTH_MS, True),
    ],
)
def test_a_wrong_operator_or_api_server(tmp_path, clock, jump_ms, restarts):
    run_on_virtual_time(
        wrong_clocks.control_plane_is_wrong(tmp_path, clock=clock, jump_ms=jump_ms, restarts=restarts)
    )


@pytest.mark.parametrize(
    ("leads_ms", "voter_count", "expected_ms"),
    [
        ([0], 2, None),
        ([0, 900], 3, 0),
        ([0, DAY_MS], 3, None),
        ([0, 0], 5, None),
        ([DAY_MS, 5, -DAY_MS], 3, 5),
        ([0, 0, DAY_MS, DAY_MS], 4, None),
        ([0, 1, DAY_MS], 100, 1),
    ],
)
def test_the_vote(leads_ms, voter_count, expected_ms):
    assert majority_lead_ms(leads_ms, voter_count) == expected_ms


def test_a_coordinator_that_starts_with_its_clock_ahead_aborts_no_transaction(tmp_path):
    run_on_virtual_time(wrong_clocks.coordinator_starts_ahead(tmp_path))


async def test_a_producer_can_retry_when_all_clocks_jump_together(tmp_path):
    async with brokers(tmp_path) as site:
        site.advance_all()
        assert await site.produce("local") == ErrorCode.REQUEST_TIMED_OUT
        await asyncio.sleep(1.1)
        assert await site.produce("local") == ErrorCode.NONE
        assert await site.produce("local", ahead_ms=DAY_MS) == ErrorCode.INVALID_TIMESTAMP


def test_a_broker_without_peers_accepts_records_after_a_sleep(tmp_path):
    async def scenario():
        async with brokers(tmp_path) as site:
            await site.cluster.create("lone", config={"min.insync.replicas": "1"})
            await site.cluster.write("local", b"value")
            for broker_id in (1, 2):
                await site.three.stop(broker_id)
            site.advance_all()
            await asyncio.sleep(16)
            assert await site.produce("lone") == ErrorCode.NONE
            assert not site.replicas("local")[0].log_start_offset

    run_on_virtual_time(scenario())


def test_a_broker_without_a_second_clock_deletes_by_size_and_reports_its_wait(tmp_path, monkeypatch):
    monkeypatch.setattr(watch, "_REPORT_ALONE_AFTER_S", 3.0)

    async def scenario():
        async with brokers(tmp_path) as site:
            config = {"retention.bytes": "1", "remote.storage.enable": "false", "min.insync.replicas": "1"}
            await site.cluster.create("sized", config=config)
            await asyncio.sleep(1)
            await site.crash_all()
            await site.three.start(0)
            for _ in range(2):
                await site.cluster.write("sized", b"value")
                site.roll("sized")
            await until(lambda: site.replicas("sized")[0].log_start_offset and site.skews())
            assert site.skews()[0].startswith("no other broker has confirmed")
            await site.three.start(1)
            await until(lambda: not site.skews())

    run_on_virtual_time(scenario())


def test_a_broker_that_stays_alone_deletes_by_age_again_but_not_early(tmp_path, monkeypatch):
    monkeypatch.setattr(watch, "_REPORT_ALONE_AFTER_S", 3.0)

    async def scenario():
        async with brokers(tmp_path) as site:
            config = {"retention.ms": "8000", "remote.storage.enable": "false", "min.insync.replicas": "1"}
            await site.cluster.create("brief", config=config)
            await site.cluster.write("brief", b"value")
            written_at_ms = site.true_clock.now_ms()
            await site.crash_all()
            site.clocks[0].jump_ms = MONTH_MS
            broker = await site.three.start(0)
            await asyncio.sleep(6)
            assert written_at_ms - 10_000 < broker.clock.earliest_ms() <= site.true_clock.now_ms()
            assert not site.replicas("brief")[0].log_start_offset
            await asyncio.sleep(15)
            assert site.replicas("brief")[0].log_start_offset
            assert site.skews()[0].endswith("deletion by age may be late")

    run_on_virtual_time(scenario())
