"""When a filling disk throttles or rejects producers, at what rate, and when that ends."""

import pytest

from strandline_broker.replica.disk_pressure import (
    BURST_S,
    HORIZON_S,
    MAX_DEBT_S,
    MAX_PAUSE_S,
    MIN_RATE,
    DiskPressure,
    Pressure,
)
from strandline_protocol.errors import ErrorCode

SIZE = 100 << 30


def pressure(used_percent: float = 0.0, throttle: int = 85, refuse: int = 95) -> DiskPressure:
    made = DiskPressure(throttle, refuse)
    fill(made, used_percent)
    return made


def fill(made: DiskPressure, used_percent: float) -> Pressure:
    made.measured(round(SIZE * (100 - used_percent) / 100), SIZE)
    return made.level


def test_levels_follow_the_disk_with_hysteresis() -> None:
    made = pressure()
    seen = [
        fill(made, used)
        for used in (
            84.9,
            85.1,
            84.0,
            83.1,
            82.9,
            84.9,
            86,
            94.9,
            95.1,
            94,
            93.1,
            92.9,
            94.9,
            83.1,
            82.9,
            99,
            50,
        )
    ]
    free, throttled, refused = Pressure.FREE, Pressure.THROTTLED, Pressure.REFUSED
    assert seen == [
        free, throttled, throttled, throttled, free, free, throttled, throttled,
        refused, refused, refused, throttled, throttled, throttled, free, refused, free,
    ]  # fmt: skip


def test_a_level_change_is_reported_once() -> None:
    made = DiskPressure(85, 95)
    free = SIZE // 100
    assert not made.measured(20 * free, SIZE)
    assert made.measured(10 * free, SIZE)
    assert not made.measured(9 * free, SIZE)
    assert made.measured(4 * free, SIZE)
    assert made.is_rejecting
    assert made.measured(50 * free, SIZE)
    assert (made.is_rejecting, made.level) == (False, Pressure.FREE)


@pytest.mark.parametrize(
    ("throttle", "refuse", "level"),
    [(100, 100, Pressure.FREE), (85, 100, Pressure.THROTTLED), (90, 90, Pressure.REFUSED)],
)
def test_marks_can_be_switched_off(throttle: int, refuse: int, level: Pressure) -> None:
    assert pressure(100, throttle, refuse).level is level


def test_there_is_no_pressure_before_the_first_measurement() -> None:
    made = DiskPressure(85, 95)
    assert (made.level, made.used_ratio, made.pause_s(1 << 30, 0.0)) == (Pressure.FREE, 0.0, 0.0)
    assert made.rate is None


def test_available_room_ends_at_the_throttling_mark() -> None:
    pressure = DiskPressure(85, 95)
    assert pressure.room_bytes is None
    for free, room in ((50, 35), (15, 0), (3, 0)):
        pressure.measured(free, 100)
        assert pressure.room_bytes == room
    unmarked = DiskPressure()
    unmarked.measured(50, 100)
    assert unmarked.room_bytes == 50


def test_the_rate_spreads_the_free_space_over_the_horizon() -> None:
    made = pressure(85)
    assert made.rate == pytest.approx(0.10 * SIZE / HORIZON_S)
    fill(made, 90)
    assert made.rate == pytest.approx(0.05 * SIZE / HORIZON_S)
    fill(made, 94.9999)
    assert made.rate == MIN_RATE
    assert pressure(90, 85, 100).rate == pytest.approx(0.10 * SIZE / HORIZON_S)


def test_a_producer_below_the_rate_is_not_throttled() -> None:
    made = pressure(90)
    assert made.rate is not None
    step = int(made.rate / 10)
    assert all(made.pause_s(step, 100 + number / 10) == 0 for number in range(1000))
    assert made.throttled == 0


def test_a_producer_above_the_rate_is_limited_to_it() -> None:
    made = pressure(90)
    assert made.rate is not None
    request = int(made.rate / 2)
    now, sent = 100.0, 0
    while now < 160:
        sent += request
        now += made.pause_s(request, now)
    assert sent == pytest.approx(made.rate * (60 + BURST_S), rel=0.02)
    assert made.throttled > 0


def test_pauses_and_debts_are_bounded() -> None:
    made = pressure(90)
    assert made.rate is not None
    for _ in range(1000):
        # So many connections, with a request each.
        assert made.pause_s(int(made.rate), 100.0) <= MAX_PAUSE_S
    assert made.pause_s(0, 100.0 + MAX_DEBT_S - BURST_S - 0.5) == pytest.approx(0.5)
    assert made.pause_s(0, 100.0 + MAX_DEBT_S) == 0


def test_a_rejected_producer_is_paused_but_incurs_no_debt() -> None:
    made = pressure(96)
    assert made.pause_s(1 << 40, 100.0) == MAX_PAUSE_S
    fill(made, 90)
    assert made.pause_s(1, 100.0) == 0
    error = pressure(96).reject_batch()
    assert error.code is ErrorCode.KAFKA_STORAGE_ERROR
    assert "96%" in str(error)
