"""Scenarios for `run_timed` in which a broker must be demoted, or must not. Tests and mutants share them."""

import asyncio

from tests.simulation.sickness import freeze, sick
from tests.simulation.timed.timed_cluster import TOPIC

from strandline_broker.seams.usage import Usage
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.settings.cluster_settings import SLOW_BROKER_DEMOTION
from strandline_operator.controller.status.conditions import Problem

SICK = 2
FAST_S = 0.03
_BUSY_INTERVAL_S = 0.05
"""With this pause between writes, a slow follower never reaches the high watermark by itself."""


def is_avoided(timed):
    return all(SICK not in state.isr_ids and len(state.isr) >= 2 for state in timed.states())


def is_in_sync(timed, broker_id):
    return all(broker_id in state.isr_ids for state in timed.states() if broker_id in state.replicas)


async def until_demoted(timed, timeout_s=15):
    await timed.until(lambda: is_avoided(timed), timeout_s, "the demotion")
    assert timed.cluster.demoted_id == SICK, "another broker is demoted"


async def assert_no_demotion(timed, seconds):
    await asyncio.sleep(seconds)
    assert timed.cluster.demotion_count == 0, "wrong demotion"


async def set_enabled(timed, value):
    await timed.cluster.set_spec(f"config/{SLOW_BROKER_DEMOTION}", value)


def report_update(timed, *, is_running):
    problems = (Problem(Reason.ROLLING_UPDATE, "restarting brokers"),) if is_running else ()
    timed.cluster.controllers[0].controller.reports.set_platform("sim:9092", problems)


async def lasting_fault(timed, sickness, cause, within_s=15):
    before_s = await timed.slowest_write_s(3)
    with sick(sickness, timed.nodes[SICK]):
        await asyncio.sleep(within_s)
        assert is_avoided(timed), "no demotion"
        assert await timed.slowest_write_s(5) < 0.5, "writes are still slow"
        assert await timed.slowest_write_s(3) <= 2 * before_s, "writes are still slower"
        message = timed.condition("BrokerDemoted")["message"]
        assert f"the {cause} of broker {SICK}" in message, message
        assert timed.condition("Ready")["status"] == "True"


async def recovery(timed):
    timed.interval_s = 5.0
    with sick("volume-125ms", timed.nodes[SICK]):
        await until_demoted(timed, 20)
        await asyncio.sleep(80)
    await asyncio.sleep(60)
    assert is_avoided(timed), "the broker has returned early"
    await timed.until(lambda: is_in_sync(timed, SICK), 20, "the return")
    await timed.until(
        lambda: all(state.leader == state.replicas[0] for state in timed.states()), 15, "the leaders"
    )
    assert timed.cluster.demotion_count == 1
    assert not timed.condition("BrokerDemoted")


async def late_demotion(timed):
    """The cut leader has long removed its followers when the demotion begins."""
    await set_enabled(timed, "false")
    with sick("cut", timed.nodes[SICK]):
        await assert_no_demotion(timed, 60)
        assert any(state.isr_ids == (SICK,) for state in timed.states())
        await set_enabled(timed, "true")
        await until_demoted(timed)
        await asyncio.sleep(2)
        assert await timed.slowest_write_s(3) < FAST_S


async def cut_after_another_demotion(timed, pause_s):
    """A cut stops writes, so it must not wait for the hold time or the cool-down of a broker that is healthy again."""
    timed.interval_s = 2.0
    with sick("volume-125ms", timed.nodes[0]):
        await timed.until(lambda: timed.cluster.demoted_id == 0, 20, "the first demotion")
    await asyncio.sleep(pause_s)
    with sick("cut", timed.nodes[SICK]):
        await until_demoted(timed, 20)
        await asyncio.sleep(3)
        assert await timed.slowest_write_s(5) < FAST_S


async def cut_beside_a_slow_broker(timed):
    with sick("volume-125ms", timed.nodes[0]):
        await timed.until(lambda: timed.cluster.demoted_id == 0, 20, "the first demotion")
        with sick("cut", timed.nodes[SICK]):
            await until_demoted(timed, 20)
            await asyncio.sleep(3)
            assert await timed.slowest_write_s(5) < 1
            assert timed.cluster.demotion_count == 2


async def cut_beside_a_dead_broker(timed):
    timed.nodes[0].kill()
    await asyncio.sleep(15)
    with sick("cut", timed.nodes[SICK]):
        await asyncio.sleep(15)
        assert timed.cluster.demoted_id == SICK, "no demotion"
        assert all(SICK not in state.isr_ids for state in timed.states() if 0 not in state.replicas)
        assert all(len(state.isr) >= 2 for state in timed.states())


async def full_disk_beside_a_cut(timed):
    """The full broker stores no second copy, so it must not stay in the ISR until the cut one has rejoined."""
    with sick("cut", timed.nodes[SICK]):
        await until_demoted(timed)
        timed.nodes[0].disk.capacity = 0
        await asyncio.sleep(5)
        assert await timed.slowest_write_s(3) < FAST_S
    timed.nodes[0].kill()  # Its failed checkpoints are expected.


async def switch_off(timed):
    with sick("volume-125ms", timed.nodes[SICK]):
        await until_demoted(timed)
        await set_enabled(timed, "false")
        await timed.until(lambda: is_in_sync(timed, SICK), 10, "the return")


async def second_broker_dies(timed):
    with sick("volume-125ms", timed.nodes[SICK]):
        await until_demoted(timed)
        timed.interval_s = _BUSY_INTERVAL_S
        await asyncio.sleep(1)
        timed.nodes[0].kill()
        await timed.until(lambda: is_in_sync(timed, SICK), 8, "the second copy")
        await timed.slowest_write_s(3)
        assert all(state.leader == 1 for state in timed.states())
        timed.interval_s = 0.5
        timed.nodes[0].start()
        await until_demoted(timed)


async def second_broker_drains(timed):
    with sick("volume-125ms", timed.nodes[SICK]):
        await until_demoted(timed)
        timed.interval_s = _BUSY_INTERVAL_S
        await asyncio.sleep(1)
        stopping = asyncio.create_task(timed.nodes[0].stop())

        def has_stopped():
            assert all(len(state.isr) >= 2 for state in timed.states()), "a partition has one copy"
            return stopping.done()

        await timed.until(has_stopped, 10, "the second copy")
        assert is_in_sync(timed, SICK)


async def restart_all(timed):
    """Restart each broker, the sick one first, and wait until it is ready, as the operator does."""
    for node in reversed(timed.nodes):
        await node.stop()
        node.start()
        await timed.until(lambda node=node: node.ready and is_in_sync(timed, node.id), 40, "a ready broker")
        timed.interval_s = 0.5
        await asyncio.sleep(16)
        assert all(len(state.isr) == 3 for state in timed.states()), "the update waits forever"


async def update_with_slow_volume(timed):
    with sick("volume-125ms", timed.nodes[SICK]):
        await until_demoted(timed)
        timed.interval_s = _BUSY_INTERVAL_S
        report_update(timed, is_running=True)
        await restart_all(timed)
        report_update(timed, is_running=False)
        await until_demoted(timed)


async def rolling_restart(timed):
    await restart_all(timed)
    await assert_no_demotion(timed, 0)
    assert timed.slow_acknowledgements() == {}


async def equally_slow_volumes(timed):
    """Only one volume is above the threshold, but the others are close."""
    for node in timed.nodes:
        node.speed.usual_s = (0.22, 0.3) if node.id == SICK else (0.1, 0.19)
    await assert_no_demotion(timed, 25)


async def one_busy_volume_among_slow_ones(timed):
    """The idle brokers have no slow sync that would make them measure their volumes."""
    timed.interval_s = 1_000.0
    await asyncio.sleep(1)
    with sick("volume-125ms", *timed.nodes):
        flusher = timed.nodes[SICK].broker.flusher
        log = timed.nodes[SICK].broker.replicas.find(TOPIC, 0).log
        log.epochs.dirty = True
        timed.nodes[SICK].process.context.run(flusher.request, log)
        await assert_no_demotion(timed, 25)
        assert timed.nodes[0].broker.slowness.peer_delays_s()[str(SICK)] > 0.2


async def slow_zone(timed, sickness="volume-125ms"):
    with sick(sickness, *timed.nodes[-2:]):
        await assert_no_demotion(timed, 26)


async def slow_zone_recovers(timed):
    with sick("volume-125ms", timed.nodes[1]):
        with sick("volume-125ms", timed.nodes[2]):
            await asyncio.sleep(15)
        await asyncio.sleep(4)
    await assert_no_demotion(timed, 20)


async def overload(timed, sickness, hot, others):
    """`hot` and `others` are the usage per second of the slow broker and of the other brokers."""
    for node in timed.nodes:
        rate = hot if node.id == SICK else others
        node.usage = lambda rate=rate: Usage(*(amount * timed.loop.time() for amount in rate))
    await asyncio.sleep(5)
    with sick(sickness, timed.nodes[SICK]):
        await assert_no_demotion(timed, 20)


async def hot_partition(timed):
    await overload(timed, "starved", Usage(cpu_s=0.4), Usage(cpu_s=0.1))


async def one_freeze(timed, seconds):
    await freeze(timed.nodes[SICK], seconds)
    await assert_no_demotion(timed, 20)


async def laptop_sleeps(timed):
    for _ in range(3):
        hosts = [timed.cluster.controllers[0], *timed.nodes]
        await asyncio.gather(*(freeze(host, 60 + 0.3 * position) for position, host in enumerate(hosts)))
        await asyncio.sleep(4)
    await assert_no_demotion(timed, 20)


async def node_dies_unnoticed(timed):
    timed.cluster.tells_of_ends = False
    timed.nodes[SICK].kill()
    await assert_no_demotion(timed, 20)
