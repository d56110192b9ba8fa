"""A `Clock` for tests that control the time themselves."""


class ManualClock:
    """A clock that moves only when a test advances it."""

    __slots__ = ("_monotonic", "_wall_ms")

    def __init__(self, *, wall_ms: int = 1_700_000_000_000) -> None:
        self._monotonic = 0.0
        self._wall_ms = wall_ms

    def monotonic(self) -> float:
        """Return the virtual seconds advanced so far."""
        return self._monotonic

    def now_ms(self) -> int:
        """Return the virtual wall clock in milliseconds."""
        return self._wall_ms

    def earliest_ms(self) -> int:
        """See `Clock.earliest_ms`."""
        return self.now_ms()

    def latest_ms(self) -> int:
        """See `Clock.latest_ms`."""
        return self.now_ms()

    def advance(self, seconds: float) -> None:
        """Advance both clocks by `seconds`."""
        assert seconds >= 0, "time does not go back; use jump_wall for clock jumps"
        self._monotonic += seconds
        self._wall_ms += round(seconds * 1000)

    def jump_wall(self, delta_ms: int) -> None:
        """Step the wall clock forward or back, leaving the monotonic clock unchanged."""
        self._wall_ms += delta_ms
