"""The operator's HTTP port: probes and metrics.

Kopf's own endpoint opens only after the startup handlers have returned, which they never do in a standby.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterable
from urllib.parse import urlsplit

from aiohttp import web
from prometheus_client import CONTENT_TYPE_LATEST, CollectorRegistry, Metric, generate_latest
from prometheus_client.registry import Collector


class _Snapshot(Collector):
    """A registry's values at one moment. A thread formats them, because thousands of Topics would delay an election."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self._families = list(registry.collect())

    def collect(self) -> Iterable[Metric]:
        """Return the copied values."""
        return self._families


@contextlib.asynccontextmanager
async def serve(
    liveness_url: str, registry: CollectorRegistry, is_ready: Callable[[], bool]
) -> AsyncIterator[int]:
    """Serve `liveness_url`, and `/readyz` and `/metrics` on the same port, which is yielded. Raises OSError."""
    url = urlsplit(liveness_url)

    async def handle(request: web.Request) -> web.Response:
        if request.path == (url.path or "/"):
            response = web.json_response({})
        elif request.path == "/metrics":
            body = await asyncio.to_thread(generate_latest, _Snapshot(registry))
            response = web.Response(body=body, headers={"Content-Type": CONTENT_TYPE_LATEST})
        elif request.path == "/readyz":
            response = _readiness_response(is_ready())
        else:
            response = web.Response(status=404, text="not found\n")
        # At shutdown Kopf waits 5 s for tasks that it does not know, such as those of idle connections.
        response.force_close()
        return response

    application = web.Application()
    application.router.add_get("/{path:.*}", handle)
    runner = web.AppRunner(application, handle_signals=False, access_log=None, shutdown_timeout=1.0)
    await runner.setup()
    try:
        port = 80 if url.port is None else url.port
        await web.TCPSite(runner, url.hostname or "localhost", port).start()
        bound_port = runner.addresses[0][1]  # The system chooses it if `port` is 0.
        yield bound_port
    finally:
        await runner.cleanup()


def _readiness_response(is_ready: bool) -> web.Response:
    if is_ready:
        return web.Response(text="ready\n")
    return web.Response(status=503, text="cannot read the operator's Lease yet; see the log\n")
