"""A scrape and the overview respond in time, however long the lag of many groups takes to compute."""

import asyncio

import pytest
from tests.harness.server.fake_broker import fake_broker
from tests.virtual.async_plugin import run_with
from tests.virtual.seams import SimClock
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.monitoring import overview
from strandline_broker.monitoring.group_lag import GroupLag, GroupLags, Lags
from strandline_broker.monitoring.http import HttpServer

pytestmark = run_with(run_with_virtual_threads)

PROMETHEUS_TIMEOUT_S = 10
COMPUTATION_S = 20


def slow_server(monkeypatch: pytest.MonkeyPatch) -> HttpServer:
    """Return a server whose first computation finds a lag of 1, the second a lag of 2, and so on."""
    lags = iter(range(1, 100))

    async def compute(_: GroupLags) -> Lags:
        await asyncio.sleep(COMPUTATION_S)
        return Lags([GroupLag("g", "t", next(lags))], 0)

    monkeypatch.setattr(GroupLags, "compute", compute)
    broker = fake_broker()
    broker.clock = SimClock(asyncio.get_running_loop())
    return HttpServer(broker)


async def scrape_lags(server: HttpServer) -> list[float]:
    async with asyncio.timeout(PROMETHEUS_TIMEOUT_S):
        lines = (await server._render()).decode().splitlines()
    assert any(line.startswith("strandline_build_info") for line in lines)
    return [float(line.split()[-1]) for line in lines if line.startswith("strandline_group_lag_records")]


async def test_a_scrape_reports_the_last_finished_computation_unless_it_is_old(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    server = slow_server(monkeypatch)
    for pause_s, expected in ((0, []), (30, [1]), (30, [2]), (330, [])):
        await asyncio.sleep(pause_s)
        assert await scrape_lags(server) == expected
    await server.stop()


async def test_another_broker_gets_the_overview_before_it_gives_up(monkeypatch: pytest.MonkeyPatch) -> None:
    server = slow_server(monkeypatch)
    async with asyncio.timeout(overview.UNRESPONSIVE_TIMEOUT_S):
        assert await server._overview._lags() is None, "not even the first lags are awaited"
    await asyncio.sleep(30)
    async with asyncio.timeout(overview.UNRESPONSIVE_TIMEOUT_S):
        assert [row.lag for row in (await server._overview._lags()).shown] == [1]
    await server.stop()
