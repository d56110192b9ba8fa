"""Serves the operator's HTTP port, for Kubernetes' probes and for Prometheus.

    path                      response
    that of the liveness URL  200 for as long as the event loop runs
    /readyz                   200 if this process is the active operator or could take over, and otherwise 503
    /metrics                  the metrics in Prometheus' text format

Kopf has a liveness endpoint of its own, but opens it only after the startup handlers have returned. A standby operator
waits in its startup handler until it becomes active, so it would fail its liveness probe.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterable
from urllib.parse import urlsplit

from aiohttp import web
from prometheus_client import CONTENT_TYPE_LATEST, CollectorRegistry, Metric, generate_latest
from prometheus_client.registry import Collector


class _Snapshot(Collector):
    """A copy of a registry's values that another thread can format safely.

    Formatting the metrics of thousands of Topics would block the event loop and delay leader elections, so a thread does
    it. The collectors read state that belongs to the event loop, so the values are copied on the loop first.
    """

    def __init__(self, registry: CollectorRegistry) -> None:
        self._families = list(registry.collect())

    def collect(self) -> Iterable[Metric]:
        """Return the copied values."""
        return self._families


@contextlib.asynccontextmanager
async def serve(
    liveness_url: str, registry: CollectorRegistry, is_ready: Callable[[], bool]
) -> AsyncIterator[int]:
    """Serve HTTP on the host and port of `liveness_url` for the duration of the block, and yield the bound port.

    Raises OSError if the port cannot be opened.
    """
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
        # An idle connection keeps a task alive, and at shutdown Kopf waits 5 s for tasks that it does not know. Closing
        # every connection after its response avoids that delay.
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
