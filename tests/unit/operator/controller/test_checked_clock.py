"""The operator's time when its monotonic clock may be wrong too."""

from types import SimpleNamespace

import pytest
from tests.virtual.seams import EPOCH_MS

from strandline_operator.controller.runtime.checked_clock import CheckedClock

HOUR_MS = 3_600_000


@pytest.mark.parametrize(
    ("own_h", "server_h", "broker_h", "expected_h"),
    [(1, 3, 3, (3, 1)), (3, 1, 1, (3, 1)), (1, 3, 1, (1, 1))],
    ids=["operator paused", "operator runs fast", "server jumps ahead"],
)
def test_a_grace_period_neither_starts_nor_ends_early(own_h, server_h, broker_h, expected_h):
    passed = SimpleNamespace(own_ms=0, server_ms=0)
    clock = CheckedClock(
        lambda: EPOCH_MS + passed.own_ms, lambda: passed.own_ms / 1000, lambda: EPOCH_MS + passed.server_ms
    )
    clock.compare()
    passed.own_ms, passed.server_ms = own_h * HOUR_MS, server_h * HOUR_MS
    time = clock.compare([SimpleNamespace(renew_time=f"2026-01-01T0{broker_h}:00:00Z")])
    stamp_h = (time.now_ms - EPOCH_MS) / HOUR_MS
    assert (stamp_h, stamp_h - time.unconfirmed_ms / HOUR_MS) == expected_h
