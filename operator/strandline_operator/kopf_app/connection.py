"""Corrects two behaviours of Kopf's API client that it has no settings for."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import logging
import ssl
from collections.abc import AsyncIterator, Iterator
from typing import Any, Final

import kopf
from kopf._cogs.clients import watching

from strandline_cluster.tls import verify_like_kubectl

logger = logging.getLogger(__name__)

# The delay before a failed watch starts again with a list, which is expensive for the API server.
RELIST_DELAY_S: Final = 2.0


class Connection(kopf.ConnectionInfo):
    """Kopf's credentials, with the same certificate checks as our own client."""

    @classmethod
    def of(cls, info: kopf.ConnectionInfo) -> Connection:
        """Copy the result of one of Kopf's login functions."""
        return cls(**{field.name: getattr(info, field.name) for field in dataclasses.fields(info)})

    def as_ssl_context(self) -> ssl.SSLContext:
        """Return the context of Kopf's session."""
        return verify_like_kubectl(super().as_ssl_context())


@contextlib.contextmanager
def restarting_failed_watches() -> Iterator[None]:
    """Make Kopf list and watch again after any ERROR event, as client-go does.

    Kopf exits after an ERROR event other than 410. An API server sends such events in normal operation, for example 504
    if its cache lags. This replaces a private function of Kopf, whose caller calls it again whenever it returns.
    """
    original = watching.continuous_watch

    async def watch(**arguments: Any) -> AsyncIterator[Any]:
        try:
            async for event in original(**arguments):
                yield event
        except watching.WatchingError as error:
            logger.warning("the watch of %s failed and is restarted: %s", arguments["resource"], error)
            await asyncio.sleep(RELIST_DELAY_S)

    watching.continuous_watch = watch
    try:
        yield
    finally:
        watching.continuous_watch = original
