"""The cluster moves away from one sick broker and takes it back, and demotes no broker for any other reason."""

from functools import partial

import pytest
from tests.simulation.timed import demotions
from tests.simulation.timed.timed_cluster import run_timed

from strandline_broker.seams.usage import Usage

CAUSES = {
    "volume-125ms": "volume",
    "volume-500ms": "volume",
    "starved": "event loop",
    "slow-links": "network",
    "cut": "network",
    "cut-one-way": "network",
    "cannot-connect": "network",
    "one-link-cut": "network",
}
HARMLESS = {
    "equally slow volumes": demotions.equally_slow_volumes,
    "one busy volume among slow ones": demotions.one_busy_volume_among_slow_ones,
    "hot partition": demotions.hot_partition,
    "saturated volumes": partial(
        demotions.overload, sickness="volume-125ms", hot=Usage(0.3, 120e6), others=Usage(0.3, 120e6)
    ),
    "short freeze": partial(demotions.one_freeze, seconds=5),
    "long freeze": partial(demotions.one_freeze, seconds=25),
    "sleep": demotions.laptop_sleeps,
    "dead node": demotions.node_dies_unnoticed,
    "rolling restart": demotions.rolling_restart,
}


@pytest.mark.parametrize("sickness", CAUSES)
def test_writes_recover_within_15_seconds(sickness):
    run_timed(partial(demotions.lasting_fault, sickness=sickness, cause=CAUSES[sickness]))


def test_the_second_freeze_demotes():
    run_timed(partial(demotions.lasting_fault, sickness="freezes", cause="event loop", within_s=23))


def test_one_of_six_brokers_is_demoted():
    run_timed(partial(demotions.lasting_fault, sickness="volume-125ms", cause="volume"), brokers=6)


@pytest.mark.parametrize(
    "scenario",
    [demotions.recovery, demotions.late_demotion, demotions.switch_off, demotions.update_with_slow_volume],
)
def test_the_course_of_a_demotion(scenario):
    run_timed(scenario)


@pytest.mark.parametrize("pause_s", [15, 90])
def test_a_cut_does_not_wait_for_a_broker_that_has_healed(pause_s):
    run_timed(partial(demotions.cut_after_another_demotion, pause_s=pause_s))


def test_a_cut_does_not_wait_for_a_slow_broker():
    run_timed(demotions.cut_beside_a_slow_broker, interval_s=2)


def test_a_cut_does_not_wait_for_a_dead_broker():
    run_timed(demotions.cut_beside_a_dead_broker, brokers=4, interval_s=2)


def test_writes_do_not_wait_for_a_full_broker_during_a_demotion():
    run_timed(demotions.full_disk_beside_a_cut, min_isr=1)


@pytest.mark.parametrize("min_isr", [1, 2])
@pytest.mark.parametrize("scenario", [demotions.second_broker_dies, demotions.second_broker_drains])
def test_a_demoted_broker_rejoins_when_it_is_needed(scenario, min_isr):
    run_timed(scenario, min_isr=min_isr)


@pytest.mark.parametrize("name", HARMLESS)
def test_no_broker_is_demoted(name):
    run_timed(HARMLESS[name])


@pytest.mark.parametrize("sickness", ["volume-125ms", "cut"])
def test_no_broker_of_a_slow_zone_is_demoted(sickness):
    run_timed(partial(demotions.slow_zone, sickness=sickness), brokers=6)


def test_the_last_broker_of_a_slow_zone_to_recover_is_not_demoted():
    run_timed(demotions.slow_zone_recovers, brokers=6, interval_s=1)
