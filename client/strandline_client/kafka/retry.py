"""Repeats an attempt after temporary errors. The caller's `RetryPolicy` says which errors those are, and for how long.

No request function retries by itself, so a write is repeated only if its caller asks for that.
"""

import asyncio
import math
import random
from collections.abc import Awaitable, Callable, Container
from typing import Final, NamedTuple

from strandline_client.kafka.cluster import Cluster
from strandline_client.kafka.errors import TEMPORARY_ERRORS, RequestError
from strandline_cluster.network.backoff import Backoff
from strandline_protocol.errors import ErrorCode

_MAX_PAUSE_S: Final = 0.5
_SHORT_TIMEOUT_S: Final = 5.0


class RetryPolicy(NamedTuple):
    """When to try again."""

    timeout_s: float
    codes: Container[ErrorCode] = TEMPORARY_ERRORS
    min_attempts: int = 1
    """The attempts to make even after the timeout. A quota can delay a single response for longer than that."""
    rarely_temporary: Container[ErrorCode] = ()
    """Those of `codes` that are usually permanent. A series of them is retried only for `_SHORT_TIMEOUT_S`."""


class Retries:
    """One series of failed attempts. The timeout runs from `started_at`, or else from the first failure."""

    def __init__(self, policy: RetryPolicy, rng: random.Random, started_at: float = math.inf) -> None:
        self._policy = policy
        self._backoff = Backoff(rng, cap_s=_MAX_PAUSE_S)
        self._failures = 0
        self._deadline = started_at + policy.timeout_s
        self._short_deadline = math.inf

    def record_failure(self, code: ErrorCode, now: float) -> float | None:
        """Count a failure. Return the seconds until the next attempt, or None if there must be none."""
        policy = self._policy
        self._failures += 1
        self._deadline = min(self._deadline, now + policy.timeout_s)
        if code in policy.rarely_temporary:
            self._short_deadline = min(self._short_deadline, now + _SHORT_TIMEOUT_S)
        else:
            self._short_deadline = math.inf
        is_overdue = now >= min(self._deadline, self._short_deadline)
        is_exhausted = is_overdue and self._failures >= policy.min_attempts
        if is_exhausted or code not in policy.codes:
            return None
        return self._backoff.next_s()

    async def pause(self, error: RequestError) -> None:
        """Wait before the next attempt. Raises `error` if there must be none."""
        pause_s = self.record_failure(error.code, asyncio.get_running_loop().time())
        if pause_s is None:
            raise error
        await asyncio.sleep(pause_s)


async def retry[T](
    cluster: Cluster,
    policy: RetryPolicy,
    attempt: Callable[[], Awaitable[T]],
    refresh: Callable[[], Awaitable[None]] | None = None,
) -> T:
    """Return the result of the first successful attempt, or raise the last RequestError. `refresh` precedes each retry."""
    retries = Retries(policy, cluster.connections.rng)
    is_retry = False
    while True:
        try:
            if is_retry and refresh is not None:
                await refresh()
            return await attempt()
        except RequestError as error:
            await retries.pause(error)
            is_retry = True
