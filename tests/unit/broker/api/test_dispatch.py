"""Slow admin requests wait on their connections once several megabytes of them are in flight."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest
from tests.harness.api.support import broker
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.api import dispatch
from strandline_broker.api.dispatch import Dispatcher
from strandline_broker.audit import Actor
from strandline_broker.net.connection import HOLD, Pending
from strandline_protocol import cold
from strandline_protocol.apis import ApiKey


class Connection:
    """Hands in its frame again when it is told to."""

    listener = SimpleNamespace(internal=False, name="C")
    context = None
    client_id = None
    principal = "User:ANONYMOUS"
    actor = Actor(principal, ("127.0.0.1", 40_000), "C", None)
    quotas = None

    def __init__(self) -> None:
        self.resumed = 0

    def resume(self) -> None:
        self.resumed += 1


def frame(size: int) -> memoryview:
    body = {"topics": [{"name": "t" * size, "partitions": []}], "timeout": 1000}
    return memoryview(cold.encode_request(ApiKey.DELETE_RECORDS, 2, 1, "c", body))[4:]


def test_admin_requests_over_the_memory_limit_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dispatch, "MAX_WAITING_BYTES", 20_000)
    release = asyncio.Event()

    async def slow(*request: object) -> dict[str, Any]:
        await release.wait()
        return {"topics": []}

    monkeypatch.setattr(dispatch, "cold_handler", lambda key: slow)

    async def main() -> None:
        async with broker() as fake:
            held = SimpleNamespace(hold=lambda *request: False, connection_lost=lambda connection: None)
            nothing = SimpleNamespace(end_of_burst=None, connection_lost=lambda connection: None)
            dispatcher = Dispatcher(
                fake, cast("Any", nothing), cast("Any", nothing), cast("Any", held), cast("Any", None)
            )

            def send(size: int) -> tuple[Any, Connection]:
                connection = Connection()
                return dispatcher.handle(cast("Any", connection), frame(size)), connection

            first, _ = send(15_000)
            second, resting = send(15_000)
            small, _ = send(100)
            gone, lost = send(15_000)
            assert isinstance(first, Pending)
            assert isinstance(small, Pending)
            assert second is HOLD
            assert gone is HOLD
            dispatcher.connection_lost(cast("Any", lost))
            release.set()
            while not (first.done and small.done):
                await asyncio.sleep(0)
            await asyncio.sleep(0)
            assert (resting.resumed, lost.resumed) == (1, 0)
            assert isinstance(dispatcher.handle(cast("Any", resting), frame(15_000)), Pending)

    run_with_virtual_threads(main())
