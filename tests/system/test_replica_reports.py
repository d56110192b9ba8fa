"""The replica state that brokers report to clients, to monitoring and to readiness probes."""

import contextlib
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import aiohttp
from tests.harness.brokers.in_process import eventually, run_on_real_time, until
from tests.harness.brokers.trio import TOPIC, Trio, limit, trio

from strandline_broker.monitoring.http import HttpServer
from strandline_broker.monitoring.metrics import TopicTotals, take_snapshot
from strandline_broker.server.broker import Broker
from strandline_protocol.apis import ApiKey

MIN_ISR_2 = {"min.insync.replicas": "2"}


@contextlib.asynccontextmanager
async def http(broker: Broker) -> AsyncIterator[aiohttp.ClientSession]:
    server = HttpServer(broker)
    host, port = await server.start("127.0.0.1", 0)
    try:
        async with aiohttp.ClientSession(f"http://{host}:{port}") as session:
            yield session
    finally:
        await server.stop()


async def readiness(session: aiohttp.ClientSession) -> str:
    """Return the answer when it is the one for its status."""
    async with session.get("/readyz") as answer:
        text = await answer.text()
        assert (answer.status == 200) == (text == "ready\n")
        return text


def totals(broker: Broker) -> TopicTotals:
    return take_snapshot(broker).topics[TOPIC]


def test_a_follower_that_lags_is_shown_by_itself_and_by_its_leader(tmp_path: Path) -> None:
    async def lag(three: Trio, broker: Broker) -> int:
        client = await three.made.connect(broker)
        answer = await client.ask(ApiKey.DESCRIBE_LOG_DIRS, 4, {"topics": None})
        await client.close()
        lags = [topic.partitions[0].offset_lag for topic in answer.results[0].topics if topic.name == TOPIC]
        return int(lags[0]) if lags else -1

    async def scenario() -> None:
        async with trio(tmp_path) as three:
            names = {**MIN_ISR_2, "leader.replication.throttled.replicas": "*"}
            await three.made.create_topic(TOPIC, config=names, replicas=3)
            leader = await three.in_sync(3)
            for broker in three.brokers.values():
                await eventually(partial(lag, three, broker), lambda records: records == 0)
            slow = next(broker for broker in three.brokers.values() if broker is not leader)
            await three.crash(slow.config.broker_id)
            await three.in_sync(2)
            assert await three.write(b"a", b"b", b"c") == [0, 0, 0]
            await limit(three, "leader", 0)
            slow = await three.start(slow.config.broker_id)

            assert await eventually(lambda: lag(three, slow), lambda records: records > 0) == 3
            assert totals(slow).max_lag == 3
            await until(lambda: totals(leader).max_follower_lag == 3)
            assert await lag(three, leader) == 0
            async with http(leader) as session, session.get("/v1/partitions") as answer:
                (shown,) = [row for row in (await answer.json())["partitions"] if row["topic"] == TOPIC]
            behind = [one for one in shown["followers"] if one["lag"] > 0]
            assert behind == [{"broker": slow.config.broker_id, "logEndOffset": 0, "lag": 3, "inSync": False}]
            async with http(slow) as session, session.get("/v1/partitions") as answer:
                (shown,) = [row for row in (await answer.json())["partitions"] if row["topic"] == TOPIC]
            assert (shown["role"], shown["lag"]) == ("follower", 3)

            await limit(three, "leader", 1 << 30)
            await three.in_sync(3)
            await eventually(lambda: lag(three, slow), lambda records: records == 0)
            assert totals(slow).max_lag == 0
            assert totals(leader).replicated_out > 0
            assert leader.replication.keeper.expansions > 0
            fetchers = slow.replication.fetchers
            assert fetchers.counters.connections == fetchers.leader_count > 0
            assert totals(slow).replicated_in == totals(leader).bytes_in

    run_on_real_time(scenario())
