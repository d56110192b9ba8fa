"""How schedules draw tails, and what the summary prints about them."""

import dataclasses
from collections import Counter

from tests.simulation.batch import Result
from tests.simulation.chain_ends import CHAIN_ENDED
from tests.simulation.combined.lost_cluster import LOST_TIME
from tests.simulation.combined.mode import COMBINED_SEEDS, TAIL_SEEDS, draw_combined
from tests.simulation.combined.points import SPAN, TAIL_INTERVAL
from tests.simulation.combined.tails import Tails
from tests.simulation.modes import schedule_of
from tests.simulation.summary import Summary


def test_every_schedule_of_the_mode_takes_tails_and_some_have_a_span() -> None:
    settings = [schedule_of(seed).settings for seed in range(TAIL_SEEDS, TAIL_SEEDS + 40)]
    assert all(TAIL_INTERVAL in drawn for drawn in settings)
    assert {SPAN in drawn for drawn in settings} == {False, True}


def test_most_combined_schedules_take_tails_and_keep_everything_else() -> None:
    with_tails = 0
    for seed in range(COMBINED_SEEDS, COMBINED_SEEDS + 100):
        schedule, original = draw_combined(seed), draw_combined(seed, without=(Tails,))
        with_tails += TAIL_INTERVAL in schedule.settings
        assert schedule.settings.items() >= original.settings.items()
        assert dataclasses.replace(schedule, steps=original.steps, settings=original.settings) == original
    assert 50 < with_tails < 100


def test_the_summary_shows_the_largest_lost_time_and_why_chains_ended() -> None:
    summary = Summary()
    for seed, lost_ms in ((1, 800), (2, 9_000), (3, 1_200)):
        counts = Counter({"tails stored": 10, f"{LOST_TIME}{lost_ms}": 1, f"{CHAIN_ENDED}stale": 1})
        summary.add(Result(seed, "", [], [], counts, "digest", 60.0, 0.5))
    text = "\n".join(summary.lines())
    assert "tails: in 3 schedules; tails stored 30," in text
    assert "chains ended: stale 3\n" in text
    assert "time lost in 3 disasters: median 1.2 s, largest 9.0 s (seed 2)" in text
