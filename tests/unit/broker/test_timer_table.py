"""The timer table of the state machines."""

from strandline_broker.timer_table import TimerTable


def test_later_deadlines_are_noted_and_earlier_ones_announced() -> None:
    timers = TimerTable()
    key = ("k",)
    assert timers.arm(key, 100) == (key, 100)
    assert timers.arm(key, 200) is None
    assert timers.fire(key, 100) == (False, (key, 200))
    assert timers.arm(key, 150) == (key, 150)
    assert timers.fire(key, 150) == (True, None)
    assert timers.fire(key, 999) == (False, None)
    assert timers.cancel(key) is None
    timers.arm(key, 1)
    assert timers.cancel(key) == (key, None)
    assert key not in timers
