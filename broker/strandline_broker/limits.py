"""Uniform handling of limits: the request gets a Kafka error, a counter is incremented and a warning is logged.

`docs/reference/limits.md` lists the limits, and `/metrics` exports `reached` as
`strandline_limits_reached_total`. The `net` package enforces the limits on connections and incoming bytes. Every log line
that an untrusted client can trigger goes through a `RateLimitedLog`.
"""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Callable

from strandline_broker.errors import ErrorCode, KafkaError


class RateLimitedLog:
    """Logs `burst` lines of each kind, then `lines_per_s`. The next logged line reports how many were suppressed.

    A kind must be a constant, never client input, so that the number of kinds is bounded.
    """

    def __init__(
        self,
        logger: logging.Logger,
        now: Callable[[], float],
        *,
        burst: int = 10,
        lines_per_s: float = 0.2,
    ) -> None:
        self._logger = logger
        self._now = now
        self._burst = burst
        self._lines_per_s = lines_per_s
        self._buckets: dict[str, tuple[float, float, int]] = {}

    def log(self, level: int, kind: str, message: str, *, error: BaseException | None = None) -> None:
        """Log `message` with the traceback of `error`, unless this kind of line has exceeded its rate."""
        if not self._logger.isEnabledFor(level):
            return
        now = self._now()
        tokens, since, suppressed = self._buckets.get(kind, (float(self._burst), now, 0))
        tokens = min(float(self._burst), tokens + (now - since) * self._lines_per_s)
        if tokens < 1:
            self._buckets[kind] = (tokens, now, suppressed + 1)
            return
        self._buckets[kind] = (tokens - 1, now, 0)
        if suppressed:
            message = f"{message} ({suppressed} more like this were not logged)"
        self._logger.log(level, "%s", message, exc_info=error)


reached: Counter[str] = Counter()
"""How often this process reached each limit. The keys are constants, never client input."""
_log = RateLimitedLog(logging.getLogger(__name__), time.monotonic, burst=1, lines_per_s=1 / 60)


class LimitReached(KafkaError):  # noqa: N818 - names what happened
    """A request, or part of a request, is rejected because it would exceed `limit`."""

    __slots__ = ()

    def __init__(self, limit: str, code: ErrorCode, message: str) -> None:
        super().__init__(code, message)
        note_reached(limit, message)


def note_reached(limit: str, message: str) -> None:
    """Count that a limit was reached, and log it at most once a minute.

    Client input in `message` must have gone through `errors.quoted`.
    """
    reached[limit] += 1
    _log.log(logging.WARNING, limit, f"limit {limit}: {message}")
