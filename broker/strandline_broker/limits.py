"""Makes it visible when the broker reaches one of its limits, without letting a client flood the log.

The broker limits what clients can make it store or do, such as the number of ACLs or the size of a response. An
administrator needs to know when a limit affects clients, so each limit has a name and is reported in the same way. Code
that rejects a request because of a limit raises `LimitReached`:

    raise LimitReached("access_rules", ErrorCode.POLICY_VIOLATION, "Kafka clients may create at most ...")

The client gets the error code and the message. The broker also logs a warning and increments the limit's counter in
`reached`, which `/metrics` exports as `strandline_limits_reached_total`. Code that reacts in another way, for example by
delaying the request, calls `note_reached` for the warning and the counter.

A client can repeat a rejected request at any rate. Every log line that an untrusted client can trigger therefore goes
through a `RateLimitedLog`.

`docs/reference/limits.md` lists the limits. The `net` package enforces those on connections and incoming bytes.
"""

import logging
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from strandline_protocol.errors import ErrorCode, KafkaError


@dataclass(slots=True)
class _Bucket:
    """The token bucket of one kind of line. Each logged line takes one token."""

    tokens: float
    refilled_at: float
    """The time, in seconds, up to which `tokens` includes the refill."""
    suppressed: int = 0
    """The lines that were not logged since the last one that was."""


class RateLimitedLog:
    """A logger for messages that a client can trigger at will.

    The caller assigns each message to a *kind*, and each kind has its own rate limit, so that a flood of one message does
    not hide the others. A kind may log `burst` lines at once, and then `lines_per_s`. Further lines are suppressed, and
    the next line that is logged reports their number.

    A kind must be a constant, never client input, because the state of each kind is kept forever.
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
    """A request, or part of a request, is rejected because it would exceed the limit that `limit` names.

    Creating the exception already counts and logs the event (`note_reached`), whether or not the exception is raised.
    """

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
