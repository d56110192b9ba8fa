"""Corrects two behaviours of Kopf's API client that Kopf has no settings for.

The operator reaches the API server through two clients: Kopf's and its own. `handlers` applies both corrections to
Kopf's client when the process starts:

- `Connection` makes Kopf verify the API server's certificate as kubectl and our own client do, so that both clients
  accept the same servers.
- `restarting_failed_watches` keeps an error in a watch from ending the process.
"""

import asyncio
import contextlib
import dataclasses
import logging
import ssl
from collections.abc import AsyncIterator, Iterator
from typing import Any, Final

import kopf
from kopf._cogs.clients import watching

from strandline_cluster.network.tls import verify_like_kubectl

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
        """Return the TLS context for Kopf's HTTP session, with kubectl's rules for verification."""
        return verify_like_kubectl(super().as_ssl_context())


@contextlib.contextmanager
def restarting_failed_watches() -> Iterator[None]:
    """Within this block, make Kopf list and watch again after any ERROR event, as Kubernetes' Go client does.

    Kopf exits after an ERROR event with any code other than 410 (Gone). But an API server sends such events in normal
    operation, for example 504 if its cache lags.

    The block replaces Kopf's private function `continuous_watch` with a wrapper that returns instead of raising. That is
    enough to restart the watch, because Kopf calls the function again whenever it returns.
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
