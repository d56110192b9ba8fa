"""Waits on the real clock for a condition in another process or thread."""

import os
import time
from collections.abc import Callable

# This limit only detects a hang. No test may rely on it to show that something is fast.
HANG_TIMEOUT_S = 120.0


def describe_load() -> str:
    """Return the load average, which tells a timeout on an overloaded machine from a hang."""
    last_minute, last_five_minutes, _ = os.getloadavg()
    return f"load average {last_minute:.1f} (five minutes: {last_five_minutes:.1f}) on {os.cpu_count()} cores"


def wait_for[T](
    condition: Callable[[], T], describe: Callable[[], object] = str, interval_s: float = 0.05
) -> T:
    """Poll `condition` and return its first true result. `describe` supplies the details for a failure."""
    deadline = time.monotonic() + HANG_TIMEOUT_S
    while not (result := condition()):
        assert time.monotonic() < deadline, (
            f"still waiting after {HANG_TIMEOUT_S:.0f} s, {describe_load()}\n{describe()}"
        )
        time.sleep(interval_s)
    return result
