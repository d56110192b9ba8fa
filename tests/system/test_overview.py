"""The cluster overview that three brokers assemble for the page at `/`."""

import asyncio
import contextlib
import gzip
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import orjson
from tests.harness.brokers.in_process import eventually, run_on_real_time
from tests.harness.brokers.trio import TOPIC, Trio, trio
from tests.harness.group.group_requests import ask, commit_body, coordinator, rows
from tests.virtual.async_plugin import run_with

from strandline_broker.monitoring.http import HttpServer
from strandline_broker.monitoring.overview import REQUEST_TIMEOUT_S, TTL_PER_BUILD_TIME
from strandline_cluster.model import REBALANCE, Move, new_object
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

pytestmark = run_with(run_on_real_time)


GROUP = "<img src=x onerror=alert(1)>"


@contextlib.asynccontextmanager
async def served(three: Trio) -> AsyncIterator[dict[int, str]]:
    """Let every broker serve HTTP, and return the addresses."""
    async with contextlib.AsyncExitStack() as stack:
        addresses = {}
        for broker_id, broker in three.brokers.items():
            server = HttpServer(broker, ttl_s=0.0)
            host, port = await server.start("127.0.0.1", 0)
            stack.push_async_callback(server.stop)
            await broker.announce_http(host, port)
            addresses[broker_id] = f"http://{host}:{port}"
        yield addresses


async def overview(address: str) -> Any:
    async with aiohttp.ClientSession() as session, session.get(f"{address}/v1/overview") as answer:
        assert answer.status == 200
        return await answer.json()


async def commit(three: Trio, offset: int) -> None:
    async with three.client(await coordinator(three, GROUP)) as client:
        answer = await ask(client, ApiKey.OFFSET_COMMIT, commit_body({0: offset}, group=GROUP))
        assert rows(answer) == [(0, ErrorCode.NONE)]


async def test_any_broker_reports_the_whole_cluster(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, 3)
        for index in range(3):
            assert await three.write(b"x" * 100, index=index) == [0]
        await commit(three, 0)
        async with served(three) as addresses:
            for broker_id, address in addresses.items():
                found = await eventually(
                    lambda address=address: overview(address),
                    lambda seen: all(one["answers"] for one in seen["brokers"]) and seen["groups"],
                )
                assert found["broker"] == broker_id
                assert found["groups"] == [
                    {"group": GROUP, "type": "classic", "topic": TOPIC, "lag": 1, "lost": 0, "skipped": 0}
                ]
                (topic,) = (one for one in found["topics"] if one["name"] == TOPIC)
                assert sorted(topic["leaders"]) == [0, 1, 2]
                held = [three.partition(one, index) for index, one in enumerate(topic["leaders"])]
                assert topic["volumeBytes"] == sum(one.log.size_bytes for one in held if one) > 300
            async with (
                aiohttp.ClientSession(auto_decompress=False) as session,
                session.get(f"{addresses[0]}/v1/overview", headers={"Accept-Encoding": "gzip"}) as answer,
            ):
                assert orjson.loads(gzip.decompress(await answer.read()))["cluster"] == "test"

            await three.crash(2)
            found = await eventually(
                lambda: overview(addresses[0]),
                lambda seen: not seen["brokers"][2]["answers"] or seen["offline"],
            )
            assert found["brokers"][0]["answers"]


async def test_a_broker_that_hangs_does_not_hold_up_the_page(tmp_path: Path) -> None:
    async with trio(tmp_path) as three, served(three) as addresses:
        connected: list[asyncio.StreamWriter] = []
        silent = await asyncio.start_server(lambda _, writer: connected.append(writer), "127.0.0.1", 0)
        await three.brokers[2].announce_http(*silent.sockets[0].getsockname())
        await eventually(
            lambda: overview(addresses[0]),
            lambda seen: [one["answers"] for one in seen["brokers"]] == [True, True, False],
        )
        server = HttpServer(three.brokers[0])
        try:
            await server._overview.build()
            assert server._overview.min_ttl_s < TTL_PER_BUILD_TIME * REQUEST_TIMEOUT_S, (
                "waiting for others is no work"
            )
            assert server._overview._unresponsive == {2}
        finally:
            await server.stop()
            silent.close()
            for writer in connected:
                writer.close()
                with contextlib.suppress(OSError):
                    await writer.wait_closed()


async def test_a_topic_has_details(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, 3)
        assert await three.write(b"x") == [0]
        async with served(three) as addresses, aiohttp.ClientSession() as session:
            async with session.get(f"{addresses[1]}/v1/topics/{TOPIC}") as answer:
                found = await answer.json()
            assert found["name"] == TOPIC
            assert found["config"] == {}
            assert found["partitionsLeftOut"] == 0
            assert [one["partition"] for one in found["partitions"]] == [0, 1, 2]
            for one in found["partitions"]:
                assert one["replicas"] == one["inSync"] == [one["leader"]]
            async with session.get(f"{addresses[1]}/v1/topics/%3Cb%3E") as answer:
                assert answer.status == 404


async def test_an_unchanged_overview_returns_an_empty_response(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        server = HttpServer(three.brokers[0], ttl_s=1000.0)
        host, port = await server.start("127.0.0.1", 0)
        address = f"http://{host}:{port}/v1/overview"
        try:
            async with aiohttp.ClientSession() as session:
                async with session.get(address) as first:
                    tag = first.headers["ETag"]
                for known, status in ((tag, 304), ('"another"', 200)):
                    async with session.get(address, headers={"If-None-Match": known}) as answer:
                        assert (answer.status, bool(await answer.read())) == (status, status == 200)
        finally:
            await server.stop()


async def test_moves_of_a_rebalance_are_counted_by_where_partitions_are(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, 1)
        assert await three.write(b"x") == [0]
        await three.made.stop_controller()  # It would overwrite the statuses that this test writes.
        state = three.brokers[0].view.partition(TOPIC, 0)
        assert state is not None
        there, elsewhere = (Move(TOPIC, 0, (0,), after).to_object() for after in (state.replicas, (7, 8, 9)))
        store = three.made.store
        for name, mode in (("spread", "Run"), ("looked-at", "DryRun")):
            spec = {"clusterRef": {"name": "test"}, "mode": mode}
            made = await store.create(REBALANCE, new_object(REBALANCE, name, spec))
            status = {
                "phase": "Running",
                "plan": [there, elsewhere],
                "moves": 2,
                "moved": 0,
                "toCopy": "5 MiB",
            }
            await store.patch_if(
                REBALANCE,
                name,
                uid=made["metadata"]["uid"],
                tests=[],
                operations=[{"op": "add", "path": "/status", "value": status}],
                subresource="status",
            )
        async with served(three) as addresses:
            (found,) = (await overview(addresses[0]))["rebalances"]
        assert (found["name"], found["moved"], found["moves"]) == ("spread", 1, 2)
        assert found["toCopy"] == "5 MiB"
