"""Retries the requests of a requeue, and explains their failures."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from strandline_cli.client import denials
from strandline_cli.errors import CommandError
from strandline_cli.kafka.errors import TEMPORARY_ERRORS, RequestError
from strandline_cli.reading.protocol_source import Retries

T = TypeVar("T")


async def retry(attempt: Callable[[], Awaitable[T]], refresh: Callable[[], Awaitable[None]]) -> T:
    """Repeat an attempt after temporary errors, each time with new metadata. Raises RequestError."""
    retries, needs_metadata = Retries(), False
    while True:
        try:
            if needs_metadata:
                await refresh()
            return await attempt()
        except RequestError as error:
            if not await retries.pause(error):
                raise
            needs_metadata = True


def failure(action: str, error: RequestError, advice: str = "check the brokers' logs") -> CommandError:
    """Return the error of an action such as `write to emails`. `advice` applies to a permanent error, except a denial."""
    if error.code in TEMPORARY_ERRORS:
        advice = "find the cause with: strandline status"
    return CommandError(f"cannot {action}: {error}; {denials.advice(error.code.name) or advice}")
