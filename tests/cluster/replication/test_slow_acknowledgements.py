"""Leaders report writes that succeed late, and name the cause."""

import asyncio

import pytest
from tests.simulation.admin import Admin
from tests.simulation.sickness import sick
from tests.simulation.timed.timed_cluster import run_timed

from strandline_broker.net.connection import Connection
from strandline_broker.server.slowness import vitals

VOLUME, LOOP = "the volume of broker 1 is slow", "the event loop of broker 1 is slow"


@pytest.mark.parametrize(("sickness", "cause"), [("volume-500ms", VOLUME), ("starved", LOOP)])
def test_the_leader_and_the_follower_are_named_until_the_fault_ends(sickness, cause):
    async def scenario(timed):
        with sick(sickness, timed.nodes[1]):
            await asyncio.sleep(25)
            assert timed.slow_acknowledgements() == {}
            await asyncio.sleep(30)
            assert timed.slow_acknowledgements() == {0: f"they wait for follower 1, and {cause}", 1: cause}
        await asyncio.sleep(75)
        assert timed.slow_acknowledgements() == {}

    run_timed(scenario, brokers=2, interval_s=1.0)


def test_restarts_of_a_peer_do_not_prolong_the_report():
    async def scenario(timed):
        peer = timed.nodes[1]
        with sick("volume-500ms", *timed.nodes):
            await timed.until(lambda: 0 in timed.slow_acknowledgements(), 60, "the report")
        for _ in range(4):
            await peer.stop()
            peer.start()
            await asyncio.sleep(19)
        assert timed.slow_acknowledgements() == {}

    run_timed(scenario, brokers=2, min_isr=1, interval_s=1.0)


async def exceed_a_quota(timed):
    await Admin(timed.new_client("admin")).limit_producers(200.0)  # Every window still has a write.
    await asyncio.sleep(60)
    latencies_s = [write.latency_s for write in timed.writes[-10:]]
    assert max(latencies_s) > 1, f"the quota has no effect: {latencies_s}"
    assert timed.slow_acknowledgements() == {}, "wrong report"


def test_a_quota_raises_no_report():
    run_timed(exceed_a_quota, brokers=1, min_isr=1)


@pytest.mark.hot_mutant
def test_a_quota_would_raise_a_report_if_its_pauses_counted(monkeypatch):
    throttle = Connection.throttle

    async def scenario(timed):
        def count_and_throttle(connection, seconds):
            timed.nodes[0].broker.replica_manager.write_waits.add(seconds)
            throttle(connection, seconds)

        with monkeypatch.context() as patch:
            patch.setattr(Connection, "throttle", count_and_throttle)
            await exceed_a_quota(timed)

    with pytest.raises(AssertionError, match="wrong report"):
        run_timed(scenario, brokers=1, min_isr=1)


def test_a_healthy_cluster_is_measured_without_trial_writes(monkeypatch):
    trials = []
    monkeypatch.setattr(vitals, "write_trial", lambda *args: trials.append(args))

    async def scenario(timed):
        await asyncio.sleep(5)
        broker = timed.nodes[0].broker
        delays_s = broker.slowness.peer_delays_s()
        assert delays_s.keys() == {"1", "2"}
        assert all(0 < delay_s < 0.01 for delay_s in delays_s.values())
        for durations in (broker.replica_manager.write_waits.durations, broker.slowness.sync_durations):
            assert 0 < durations.total_s / sum(durations.counts) < 0.02
        assert not trials

    run_timed(scenario)
