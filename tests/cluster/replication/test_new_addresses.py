"""A restarted broker gets no clients while its name may be outdated, and real faults are handled without that wait."""

import asyncio
import contextlib

import pytest
from tests.simulation import cluster as simulated
from tests.simulation.sickness import sick
from tests.simulation.timed.demotions import FAST_S, SICK, assert_no_demotion, is_in_sync, until_demoted
from tests.simulation.timed.timed_cluster import run_timed

from strandline_cluster.model.lease import ADDRESS_WAIT_S
from strandline_operator.controller.runtime.loop import Controller


@pytest.fixture
def run(monkeypatch):
    def run_scenario(scenario, wait_s=ADDRESS_WAIT_S):
        def controller(*args, **parts):
            return Controller(*args, **parts | {"address_wait_s": wait_s})

        monkeypatch.setattr(simulated, "Controller", controller)
        run_timed(scenario, interval_s=2)

    return run_scenario


def leads(timed):
    return any(state.leader == SICK for state in timed.states())


@contextlib.asynccontextmanager
async def restarted_behind_old_name(timed):
    """Restart a broker. Within the block, it connects to its peers, but they cannot connect to it."""
    node, network = timed.nodes[SICK], timed.cluster.network
    await node.stop()
    for peer in timed.nodes[:SICK]:
        network.cut_requests(peer.host, node.host)
    node.start()
    await timed.until(lambda: is_in_sync(timed, SICK), 5, "the ISRs")
    yield
    for peer in timed.nodes[:SICK]:
        network.heal_requests(peer.host, node.host)


def test_leaderships_return_after_the_wait_although_the_controller_restarts(run):
    async def scenario(timed):
        host = timed.cluster.controllers[0]
        assert not host.controller.new_addresses(), "the cluster's start waits"
        async with restarted_behind_old_name(timed):
            assert await timed.slowest_write_s(30) < 1
        host.kill()
        host.start()
        await assert_no_demotion(timed, 30)
        assert not leads(timed), "the leaderships have returned early"
        await timed.until(lambda: leads(timed), 15, "the leaderships")

    run(scenario)


def test_a_handover_avoids_a_new_address_but_does_not_wait_for_it(run):
    async def scenario(timed):
        async with restarted_behind_old_name(timed):
            assert any(state.replicas[0] == SICK and state.leader == 0 for state in timed.states())
            await timed.nodes[0].stop()
        assert {state.leader for state in timed.states()} == {1}
        await timed.nodes[1].stop()
        assert {state.leader for state in timed.states()} == {SICK}

    run(scenario)


def test_a_cut_of_a_new_process_is_not_excused(run):
    async def scenario(timed):
        async with restarted_behind_old_name(timed):
            await asyncio.sleep(10)
            with sick("cut", timed.nodes[SICK]):
                await until_demoted(timed)

    run(scenario)


@pytest.mark.parametrize("wait_s", [0, 30])
def test_a_process_that_is_never_reached_never_leads_and_has_no_hold_time(run, wait_s):
    async def scenario(timed):
        async with restarted_behind_old_name(timed):
            await asyncio.sleep(3)
            assert await timed.slowest_write_s(24) < FAST_S
            assert timed.cluster.demoted_id == SICK
            assert "DNS" in timed.condition("BrokerDemoted")["message"]
        await timed.until(lambda: is_in_sync(timed, SICK), 5, "the return")

    run(scenario, wait_s)


def test_a_broker_that_replicates_is_not_cut_although_its_probes_fail(run):
    async def scenario(timed):
        for prober in timed.nodes[SICK].broker.slowness._probers.values():
            prober.tick = lambda *_: None
        await assert_no_demotion(timed, 15)
        assert not any(node.broker.slowness.slow_peers for node in timed.nodes)

    run(scenario)
