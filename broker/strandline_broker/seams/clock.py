"""The clock seam. Code that needs the time takes a `Clock`, so that tests and the simulator can control it.

Timers use the running asyncio loop (`loop.call_later`). The simulator provides a loop whose `time()` is the same virtual
time as its clock.

All parts of a broker share one `AgreedClock`. Stamp with `now_ms`, and compare with `earliest_ms` before deleting by age.
"""

import time
from typing import Final, Protocol

_monotonic: Final = time.monotonic
_time_ns: Final = time.time_ns

MAX_DEVIATION_MS: Final = 2_000
"""How far an `AgreedClock` follows its machine away from the agreed time. This exceeds the error of a comparison."""


class Clock(Protocol):
    """A monotonic clock for durations and a wall clock for timestamps."""

    def monotonic(self) -> float:
        """Return the seconds since an arbitrary start. The value never decreases."""
        ...

    def now_ms(self) -> int:
        """Return the milliseconds since the Unix epoch. The value may jump in either direction."""
        ...

    def earliest_ms(self) -> int:
        """Return the earliest that the true time can be, or 0 if that is unknown. This is normally `now_ms`."""
        ...

    def latest_ms(self) -> int:
        """Return the latest time of any clock that may be right. This is normally `now_ms`."""
        ...


class SystemClock(Clock):
    """The machine's clocks."""

    __slots__ = ()

    def monotonic(self) -> float:
        """See `Clock.monotonic`."""
        return _monotonic()

    def now_ms(self) -> int:
        """Return the wall clock in milliseconds."""
        return _time_ns() // 1_000_000

    def earliest_ms(self) -> int:
        """See `Clock.earliest_ms`."""
        return self.now_ms()

    def latest_ms(self) -> int:
        """See `Clock.latest_ms`."""
        return self.now_ms()


class AgreedClock(Clock):
    """A machine's clock, kept close to the time on which the brokers agree. `server.clocks` sets its state.

    | after | `now_ms` | `earliest_ms` |
    |---|---|---|
    | the start, or `mark_unconfirmed` | the machine's clock | the earliest known clock, or 0 without a second clock |
    | `agree` | the machine's clock, limited to `MAX_DEVIATION_MS` around the agreed time | `now_ms` |
    | `agree_on_range` | the same, around the latest time | the earliest time |
    | `trust_machine` | the machine's clock | `now_ms` |

    Other times are stored as their *lead* over the monotonic clock. A jump of the machine's clock therefore cannot move
    them, even before the next comparison. Any thread may call `now_ms`.
    """

    __slots__ = ("_agreed_lead_ms", "_other_leads_ms", "machine")

    def __init__(self, machine: Clock) -> None:
        self.machine = machine
        self._agreed_lead_ms: int | None = None
        # While the time is unconfirmed or a range, the leads of the other clocks. Otherwise None.
        self._other_leads_ms: list[int] | None = []

    def agree(self, lead_ms: int) -> None:
        """Follow an agreed time."""
        self._agreed_lead_ms, self._other_leads_ms = lead_ms, None

    def agree_on_range(self, earliest_lead_ms: int, latest_lead_ms: int) -> None:
        """Stamp by the latest time and delete by the earliest, so that nothing expires early whichever is right."""
        self._other_leads_ms, self._agreed_lead_ms = [earliest_lead_ms], latest_lead_ms

    def mark_unconfirmed(self, other_leads_ms: list[int]) -> None:
        """Assume that the machine's clock or any of these may be right."""
        self._agreed_lead_ms, self._other_leads_ms = None, other_leads_ms

    def trust_machine(self) -> None:
        """Follow the machine's clock, because the cluster has no other."""
        self._agreed_lead_ms, self._other_leads_ms = None, None

    def monotonic(self) -> float:
        """See `Clock.monotonic`."""
        return self.machine.monotonic()

    def monotonic_ms(self) -> int:
        """Return the monotonic clock in milliseconds."""
        return int(1000 * self.machine.monotonic())

    def machine_lead_ms(self) -> int:
        """Return the lead of the machine's wall clock."""
        return self.machine.now_ms() - self.monotonic_ms()

    def now_ms(self) -> int:
        """See `Clock.now_ms`."""
        machine_ms, lead_ms = self.machine.now_ms(), self._agreed_lead_ms
        if lead_ms is None:
            return machine_ms
        agreed_ms = lead_ms + self.monotonic_ms()
        if machine_ms > agreed_ms + MAX_DEVIATION_MS:
            return agreed_ms + MAX_DEVIATION_MS
        if machine_ms < agreed_ms - MAX_DEVIATION_MS:
            return agreed_ms - MAX_DEVIATION_MS
        return machine_ms

    def earliest_ms(self) -> int:
        """See `Clock.earliest_ms`."""
        leads_ms = self._other_leads_ms
        if leads_ms is None:
            return self.now_ms()
        if not leads_ms:
            return 0
        return min(self.now_ms(), min(leads_ms) + self.monotonic_ms())

    def latest_ms(self) -> int:
        """See `Clock.latest_ms`."""
        leads_ms = self._other_leads_ms
        if not leads_ms:
            return self.now_ms()
        return max(self.now_ms(), max(leads_ms) + self.monotonic_ms())


def unconfirmed_ms(clock: Clock) -> int:
    """Return how far `now_ms` may be ahead of the true time."""
    return max(0, clock.now_ms() - clock.earliest_ms())
