"""Which of a broker's coordinators' logs are sealed before their segments are full."""

from dataclasses import dataclass
from types import SimpleNamespace

from strandline_broker.log.compaction.early_seals import (
    MAX_UNSEALED_BYTES,
    MIN_SEAL_BYTES,
    MIN_SMALL_SEAL_BYTES,
    choose_seals,
)
from strandline_broker.log.config import LogConfig


@dataclass(eq=False)
class SizedLog:
    active_bytes: int
    sealed_bytes: int = 0
    failed: str = ""
    config = LogConfig()

    @property
    def active(self):
        return SimpleNamespace(size=self.active_bytes)

    @property
    def size_bytes(self):
        return self.active_bytes + self.sealed_bytes


def test_every_log_that_is_worth_a_cleaning_is_chosen_the_largest_first():
    worthwhile = [SizedLog(MIN_SEAL_BYTES + number) for number in range(3)]
    small = SizedLog(MIN_SEAL_BYTES - 1)
    mostly_clean = SizedLog(MIN_SEAL_BYTES, sealed_bytes=MIN_SEAL_BYTES)
    offline = SizedLog(MIN_SEAL_BYTES, failed="disk error")
    assert choose_seals([small, mostly_clean, offline, *worthwhile]) == worthwhile[::-1]


def test_the_largest_small_segments_are_chosen_until_the_rest_fit_the_limit():
    size = MIN_SEAL_BYTES // 2
    fitting = [SizedLog(size) for _ in range(MAX_UNSEALED_BYTES // size)]
    larger = [SizedLog(size + 2), SizedLog(size + 1)]
    assert choose_seals(fitting) == []
    assert choose_seals(fitting + larger) == larger


def test_the_limit_causes_no_cleaning_that_costs_far_more_than_it_saves():
    tiny = [SizedLog(MIN_SMALL_SEAL_BYTES - 1) for _ in range(500)]
    mostly_clean = SizedLog(MAX_UNSEALED_BYTES, sealed_bytes=7 * MAX_UNSEALED_BYTES)
    dirtier = SizedLog(MAX_UNSEALED_BYTES, sealed_bytes=6 * MAX_UNSEALED_BYTES)
    assert choose_seals([*tiny, mostly_clean, dirtier]) == [dirtier]
