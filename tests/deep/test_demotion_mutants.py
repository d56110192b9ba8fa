"""Each rule for slow brokers is needed: without it, a scenario fails in the expected way."""

from functools import partial

import pytest
from tests.harness.mutation.source_mutant import mutate
from tests.harness.search import sample
from tests.simulation.timed import demotions
from tests.simulation.timed.timed_cluster import run_timed

from strandline_broker.server.slowness import peers, roles
from strandline_broker.server.slowness.watch import SlownessWatch
from strandline_cluster.partitions import transitions
from strandline_operator.controller.brokers import demotion

WRONG, NO_COPY = "wrong demotion", "the second copy"

# The scenario, its options, the expected failure, and the arguments of `mutate`.
MUTANTS = {
    "no norm": (demotions.equally_slow_volumes, {}, WRONG, (peers, "_exceeds_norm", "_NORM_FACTOR", "0")),
    "no trial for comparison": (
        demotions.one_busy_volume_among_slow_ones,
        {},
        WRONG,
        (SlownessWatch, "_measure", " or has_slow_peer", ""),
    ),
    "overload is no excuse": (
        demotions.hot_partition,
        {},
        WRONG,
        (peers, "_is_overloaded", "amount < ", "0 < "),
    ),
    "one pause counts fully": (
        partial(demotions.one_freeze, seconds=6.9),
        {},
        WRONG,
        (peers.PeerHistory, "add_slow_seconds", "_MAX_SECONDS_PER_RESPONSE", "99"),
    ),
    "several suspects": (
        demotions.slow_zone,
        {"brokers": 6},
        WRONG,
        (demotion, "_choose_candidate", "len(suspects) == 1", "len(suspects) >= 1"),
    ),
    "a floor of one": (
        demotions.second_broker_dies,
        {"min_isr": 1},
        NO_COPY,
        (transitions, "demotion_floor", "max(2,", "max(1,"),
    ),
    "no rejoin": (
        demotions.second_broker_dies,
        {},
        NO_COPY,
        (transitions, "is_kept_out", "len(healthy) >=", "99 >="),
    ),
    "no held watermark": (
        demotions.second_broker_dies,
        {"min_isr": 1},
        NO_COPY,
        (roles.SlowRoles, "tick", "if slow_ids:", "if False:"),
    ),
    "a draining member leaves early": (
        demotions.second_broker_drains,
        {"min_isr": 1},
        "one copy",
        (transitions, "awaits_demoted", "broker.demoted", "False"),
    ),
    "a stranded leader stays": (
        demotions.late_demotion,
        {},
        "the demotion",
        (transitions, "_is_stranded", "> 1", "> 0"),
    ),
    "an updated pod is demoted": (
        demotions.update_with_slow_volume,
        {},
        "waits forever",
        (demotion, "_would_block_update", "world.outside", "()"),
    ),
    "an ignored switch": (
        demotions.switch_off,
        {},
        "the return",
        (demotion, "_obstacle", "(config,", "({},"),
    ),
}


@pytest.mark.parametrize("name", sample(MUTANTS, in_slice=3))
def test_a_scenario_fails_without_its_rule(name, monkeypatch):
    scenario, options, failure, mutation = MUTANTS[name]
    mutate(monkeypatch, *mutation)
    with pytest.raises(AssertionError, match=failure):
        run_timed(scenario, **options)
