"""The operator's probes and metrics over a socket, and the level at which Kopf's retries are logged."""

import asyncio
import logging

import aiohttp
import kopf
from aiohttp import web
from aiohttp.test_utils import TestServer
from kopf._cogs.clients import api, auth
from tests.virtual.async_plugin import run_with

from strandline_operator.kopf_app.handlers import demote_retries
from strandline_operator.monitoring.http import serve
from strandline_operator.monitoring.metrics import OperatorMetrics


@run_with(asyncio.run)
async def test_probes_and_metrics_share_the_port_of_the_liveness_url():
    ready = asyncio.Event()
    async with (
        serve("http://127.0.0.1:0/alive", OperatorMetrics().registry, ready.is_set) as port,
        aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session,
    ):

        async def get(path):
            async with session.get(path) as response:
                return response.status, await response.text()

        assert await get("/alive") == (200, "{}")
        assert (await get("/readyz"))[0] == 503
        ready.set()
        assert (await get("/readyz"))[0] == 200
        assert "\nstrandline_operator_leader 0.0\n" in (await get("/metrics"))[1]
        assert (await get("/other"))[0] == 404


def test_requests_that_kopf_retries_are_not_logged_as_errors(caplog):
    """Runs Kopf's own request function, because the filter depends on its wording."""
    statuses = iter((429, 503, 200))
    logger = logging.getLogger("kopf.test")

    async def respond(_):
        return web.json_response({}, status=next(statuses))

    async def scenario():
        application = web.Application()
        application.router.add_get("/apis", respond)
        settings = kopf.OperatorSettings()
        settings.networking.error_backoffs = [0, 0]
        async with TestServer(application) as server:
            context = auth.APIContext(kopf.ConnectionInfo(server=str(server.make_url(""))))
            await api.request("get", "/apis", settings=settings, context=context, logger=logger)
            await context.close()

    caplog.set_level(logging.INFO, "kopf")
    caplog.handler.addFilter(demote_retries)
    try:
        asyncio.run(scenario())
        logger.error("another error")
    finally:
        caplog.handler.removeFilter(demote_retries)
    assert [record.levelname for record in caplog.records] == ["INFO", "WARNING", "ERROR"]
