"""The deadlines of a coordinator's shard, which the runtime turns into timers (see `machine`)."""

from dataclasses import dataclass

from strandline_broker.machine import TimerKey, TimerUpdate


@dataclass(slots=True)
class _Timer:
    deadline_ms: int
    """When the timer is really due."""
    fires_at_ms: int
    """When the runtime fires the timer. It is earlier than `deadline_ms` if the timer was postponed since."""


class TimerTable:
    """The deadlines of a shard's timers, kept so that postponing a timer costs the runtime nothing.

    Every heartbeat postpones its member's deadline, thousands of times per second in a large cluster. The table therefore
    only notes a later deadline, and lets the runtime's timer fire at the former time. For example:

        arm(key, 100)    returns (key, 100), so the runtime sets a timer
        arm(key, 130)    returns None, so the runtime's timer stays at 100
        fire(key, 100)   is not due, and returns the update (key, 130)
        fire(key, 130)   is due

    The shard must add each update that a method returns to `Effects.timers`.
    """

    __slots__ = ("_timers",)

    def __init__(self) -> None:
        self._timers: dict[TimerKey, _Timer] = {}

    def __contains__(self, key: TimerKey) -> bool:
        return key in self._timers

    def deadline_ms(self, key: TimerKey) -> int | None:
        """Return when a timer is due, or None if it is not set."""
        timer = self._timers.get(key)
        return None if timer is None else timer.deadline_ms

    def arm(self, key: TimerKey, deadline_ms: int) -> TimerUpdate | None:
        """Set or move a timer. Return an update only if the timer is new, or if the runtime would fire it too late."""
        timer = self._timers.get(key)
        if timer is not None and timer.fires_at_ms <= deadline_ms:
            timer.deadline_ms = deadline_ms
            return None
        self._timers[key] = _Timer(deadline_ms, fires_at_ms=deadline_ms)
        return key, deadline_ms

    def cancel(self, key: TimerKey) -> TimerUpdate | None:
        """Cancel a timer. Return the update that cancels it in the runtime, or None if the timer was not set."""
        if key not in self._timers:
            return None
        del self._timers[key]
        return key, None

    def fire(self, key: TimerKey, now_ms: int) -> tuple[bool, TimerUpdate | None]:
        """Handle a timer that the runtime has fired. Return whether it is due, and an update for the runtime, if any.

        A timer that is due is removed. A timer that was postponed is not due, and the update sets it again. A timer that
        was cancelled is not due either, and needs no update.
        """
        timer = self._timers.get(key)
        if timer is None:
            return False, None
        if now_ms < timer.deadline_ms:
            timer.fires_at_ms = timer.deadline_ms
            return False, (key, timer.deadline_ms)
        del self._timers[key]
        return True, None

    def clear(self) -> None:
        """Remove all timers without notifying the runtime."""
        self._timers.clear()
