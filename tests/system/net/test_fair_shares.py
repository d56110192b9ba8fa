"""Unauthenticated connections, clients and brokers have separate shares of memory and connection slots."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from tests.harness.net.support import Client, ScriptedHandler, frame, run_checking_callbacks, serving, until

from strandline_broker.net import limits
from strandline_broker.net.limits import EVICTION_GRACE_S, Limits, UnauthenticatedConnections
from strandline_broker.net.metrics import CloseReason
from strandline_broker.net.server import ListenerConfig, Server
from strandline_broker.seams.local_network import LocalNetwork

LITTLE = {"max_frame_bytes": 64 * 1024 - 4, "request_memory_bytes": 320 * 1024}
"""One eighth is for requests that are half here: less than one of 64 KiB."""
HALF = frame(b"e" * 60_000)[:-1]


@asynccontextmanager
async def apart(**limits: int) -> AsyncIterator[tuple[Server, dict[str, int]]]:
    """Run listeners of clients, of clients who have to log in, and of brokers; yields their ports."""
    server = Server(LocalNetwork(), ScriptedHandler(), Limits(**limits))
    ports = {}
    for name, internal, login in (
        ("CLIENT", False, False),
        ("SASL", False, True),
        ("BROKER", True, False),
        ("STRANGER", True, True),
    ):
        config = ListenerConfig(
            name,
            "127.0.0.1",
            0,
            internal=internal,
            connected=(lambda connection: connection.require_authentication()) if login else None,
        )
        ports[name] = (await server.open(config))[1]
    try:
        yield server, ports
    finally:
        await server.close(grace_ms=100)
        assert all(pool.in_use == 0 for pool in server._hub.pools)
        assert server._hub.unsent == 0


def test_a_partial_small_request_is_cut_off_when_others_need_memory() -> None:
    async def scenario() -> None:
        async with serving(small_frame_grace_ms=100, more=LITTLE) as here:
            slow = await here.client()
            await slow.send(HALF)
            await here.received(len(HALF))
            assert await (await here.client()).ask(b"e1") == b"e1", "the next one waits, and is served"
            assert await slow.ended()
            assert here.server.metrics.closed[CloseReason.SLOW_FRAME] == 1

    run_checking_callbacks(scenario)


def test_a_slow_client_is_tolerated_while_memory_is_free() -> None:
    async def scenario() -> None:
        async with serving(small_frame_grace_ms=100, more=LITTLE) as here:
            slow = await here.client()
            await slow.send(HALF)
            await asyncio.sleep(0.4)
            await slow.send(b"e")
            assert len(await slow.answer()) == 60_000

    run_checking_callbacks(scenario)


@pytest.mark.parametrize("others", ["BROKER", "SASL", "STRANGER"])
def test_clients_that_use_up_their_memory_leave_others_theirs(others: str) -> None:
    async def scenario() -> None:
        async with apart(**LITTLE) as (server, ports):
            slow = await Client.connect(ports["CLIENT"])
            await slow.send(HALF)
            await until(lambda: server._hub.pool.full)
            other = await Client.connect(ports[others])
            assert await other.ask(b"e1") == b"e1"
            assert server.metrics.memory_waits == 0
            slow.close()
            other.close()

    run_checking_callbacks(scenario)


def test_an_authenticated_connection_moves_to_the_client_memory_pool() -> None:
    async def scenario() -> None:
        async with apart(**LITTLE) as (server, ports):
            client = await Client.connect(ports["SASL"])
            await client.send(HALF[:9000])
            await until(lambda: server._hub.login_pool.in_use)
            (connection,) = server.connections
            connection.mark_authenticated()
            assert server._hub.login_pool.in_use == 0
            assert server._hub.pool.in_use == 9000
            client.close()

    run_checking_callbacks(scenario)


def test_unread_responses_have_a_total_limit() -> None:
    most, answer = 4 << 20, 1 << 20

    async def scenario() -> None:
        handler = ScriptedHandler()
        handler.big = frame(b"b" * answer)
        async with serving(handler=handler, output_memory_bytes=most, slow_reader_timeout_ms=300) as here:
            deaf = [await here.client(receive_buffer=4096) for _ in range(20)]
            for client in deaf:
                await client.send(frame(b"b") * 8)
            await until(lambda: here.server._hub.max_unsent == 0)
            held = here.server._hub.unsent
            assert held <= most + 9 * answer, "each of them may have 8 MiB, but not all"
            reader = await here.client()
            await reader.send(frame(b"e1") + frame(b"e2") + frame(b"e3"))
            assert await reader.answers(3) == [b"e1", b"e2", b"e3"], "who reads is served"
            await until(lambda: here.server.metrics.closed[CloseReason.SLOW_READER])
            await until(lambda: here.server._hub.max_unsent)
            assert await reader.ask(b"e4") == b"e4"

    run_checking_callbacks(scenario)


def test_the_oldest_unauthenticated_connection_is_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "EVICTION_GRACE_S", 0.0)

    async def scenario() -> None:
        async with apart(max_connections_before_login=4) as (server, ports):
            for name, others in (("SASL", "STRANGER"), ("STRANGER", "SASL")):
                crowd = [
                    await Client.connect(ports[name], source=f"127.0.0.{1 + number // 2}")
                    for number in range(4)
                ]
                for client in crowd:
                    assert await client.ask(b"e") == b"e"
                late = await Client.connect(ports[name], source="127.0.0.9")
                assert await late.ask(b"e") == b"e"
                assert await crowd[0].ended()
                assert await crowd[1].ask(b"e") == b"e"
                other = await Client.connect(ports[others], source="127.0.0.9")
                assert await other.ask(b"e") == b"e"
                for client in (*crowd, late, other):
                    client.close()
                await until(lambda: not server.connections)
            assert server.metrics.closed[CloseReason.LOGIN_LIMIT] == 2

    run_checking_callbacks(scenario)


def test_limits_of_clients_do_not_count_for_brokers() -> None:
    async def scenario() -> None:
        async with apart(max_connections=1, max_connections_per_address=1) as (_, ports):
            client = await Client.connect(ports["CLIENT"])
            assert await client.ask(b"e") == b"e"
            brokers = [await Client.connect(ports["BROKER"]) for _ in range(3)]
            for broker in brokers:
                assert await broker.ask(b"e") == b"e"
            refused = await Client.connect(ports["CLIENT"])
            assert await refused.ended()
            for one in (client, refused, *brokers):
                one.close()

    run_checking_callbacks(scenario)


def test_new_connections_wait_for_their_turn() -> None:
    async def scenario() -> None:
        async with serving(max_connection_creation_rate=10) as here:
            began = asyncio.get_running_loop().time()
            clients = [await here.client() for _ in range(13)]
            for client in clients:
                assert await client.ask(b"e") == b"e"
            assert asyncio.get_running_loop().time() - began >= 0.19, "ten at once, then ten per second"

    run_checking_callbacks(scenario)


class Crowd:
    """UnauthenticatedConnections by number, and who was closed."""

    def __init__(self, most: int) -> None:
        self.unauthenticated = UnauthenticatedConnections(most)
        self.closed: list[int] = []
        self._number = 0

    def come(self, address: str, now: float) -> bool:
        if not self.unauthenticated.make_room(address, now):
            return False
        number = self._number
        self._number += 1
        self.unauthenticated.add(
            number, address, now, lambda _: self.closed.append(number), lambda: EVICTION_GRACE_S
        )
        return True


def test_no_address_takes_more_than_half_of_the_connection_slots() -> None:
    crowd = Crowd(6)
    assert [crowd.come("a", float(second)) for second in range(5)] == [True] * 5
    assert crowd.closed == [0, 1]
    assert [crowd.come("b", 9.0) for _ in range(3)] == [True] * 3
    assert crowd.closed == [0, 1]
    assert crowd.come("c", 9.0)
    assert crowd.closed == [0, 1, 2], "the oldest of all"


def test_a_recent_unauthenticated_connection_is_not_evicted() -> None:
    crowd = Crowd(4)
    assert crowd.come("a", 0.0)
    assert crowd.come("a", 0.5)
    assert not crowd.come("a", EVICTION_GRACE_S / 2)
    assert crowd.come("a", EVICTION_GRACE_S)
    assert crowd.closed == [0]
    crowd.unauthenticated.forget(1)
    crowd.unauthenticated.forget(1)
    assert len(crowd.unauthenticated) == 1
