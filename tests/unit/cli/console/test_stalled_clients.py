"""The console closes a client with abandoned requests, before librdkafka's timeout can abort the process."""

import asyncio
import weakref
from concurrent.futures import Future

import pytest
from aiohttp.test_utils import TestClient, TestServer

from strandline_cli.client.admin import groups
from strandline_cli.client.connection import Target
from strandline_cli.console import server
from strandline_cli.console.queries import Queries


class StalledAdmin:
    def poll(self, _):
        pass

    def describe_consumer_groups(self, names, **_):
        return {name: Future() for name in names}


@pytest.fixture
def queries(tmp_path, monkeypatch):
    def connect(target):
        target.clients.append(StalledAdmin())
        return target.clients[-1]

    def describe(self):
        return groups.describe_groups(self.connect()[1], ["billing"], StalledAdmin)

    monkeypatch.setattr(Target, "admin", connect)
    monkeypatch.setattr(Queries, "groups", describe)
    monkeypatch.setattr(groups, "TIMEOUT_S", 0)
    return Queries(Target("127.0.0.1:9092", tmp_path, {}))


def test_an_idle_console_closes_each_client_that_has_timed_out(queries, monkeypatch):
    async def scenario():
        console = server.ConsoleServer("token", queries, None, None, None, None)
        async with TestClient(TestServer(console.application())) as browser:
            for _ in range(2):
                closed = asyncio.Event()
                weakref.finalize(
                    queries.connect()[1], asyncio.get_running_loop().call_soon_threadsafe, closed.set
                )
                response = await browser.get("/v1/groups", headers={"Authorization": "Bearer token"})
                assert response.status == 504
                await asyncio.wait_for(closed.wait(), 10)

    monkeypatch.setattr(server, "_CLEANUP_INTERVAL_S", 0.01)
    asyncio.run(scenario())


def test_a_client_without_a_timeout_stays(queries):
    _, admin = queries.connect()
    queries.close_stalled_clients()
    assert queries.connect()[1] is admin
