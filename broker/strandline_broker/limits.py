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
from dataclasses import dataclass

from strandline_broker.errors import ErrorCode, KafkaError


@dataclass(slots=True)
class _Bucket:
    """The token bucket of one kind of line. Each logged line takes one token."""

    tokens: float
    refilled_at: float
    suppressed: int = 0
    """The lines that were not logged since the last one that was."""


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
        self._buckets: dict[str, _Bucket] = {}

    def log(self, level: int, kind: str, message: str, *, error: BaseException | None = None) -> None:
        """Log `message` with the traceback of `error`, unless this kind of line has exceeded its rate."""
        if not self._logger.isEnabledFor(level):
            return
        now = self._now()
        bucket = self._buckets.get(kind)
        if bucket is None:
            bucket = self._buckets[kind] = _Bucket(tokens=self._burst, refilled_at=now)
        bucket.tokens = min(self._burst, bucket.tokens + (now - bucket.refilled_at) * self._lines_per_s)
        bucket.refilled_at = now
        if bucket.tokens < 1:
            bucket.suppressed += 1
            return
        bucket.tokens -= 1
        if bucket.suppressed:
            message = f"{message} ({bucket.suppressed} more like this were not logged)"
            bucket.suppressed = 0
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
