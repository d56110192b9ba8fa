"""A client that exceeds its quota gets a throttle time and is muted for that long."""

import asyncio
import time
from pathlib import Path
from typing import Any

import confluent_kafka
import pytest
from tests.harness.brokers.in_process import cluster, leads, now, run_on_real_time, running, until
from tests.harness.brokers.raw_client import FETCH_V, PRODUCE_V, Client, batch, fetch, produce, row
from tests.real.waiting import HANG_TIMEOUT_S
from tests.virtual.async_plugin import run_with

from strandline_broker.server.broker import Broker
from strandline_cluster.access.quotas import Entity, Limit
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

TOPIC = "t"
RATE = 1000
SMALL, LARGE = b"x" * 10, b"x" * 10_200


async def limit(
    client: Client, key: str, value: float, kind: str = "client-id", name: str | None = "test"
) -> None:
    entity = [{"entity_type": kind, "entity_name": name}]
    entries = [{"entity": entity, "ops": [{"key": key, "value": value, "remove": False}]}]
    answer = await client.ask(ApiKey.ALTER_CLIENT_QUOTAS, 1, {"entries": entries, "validate_only": False})
    assert answer.entries[0].error_code == ErrorCode.NONE, answer


def stop_time(broker: Broker) -> None:
    """Let quotas see a moment that stays, so that delays depend on bytes alone."""
    broker.quotas._now = lambda: 1000.0


async def write(client: Client, value: bytes) -> float:
    """Produce one record; return the delay that the answer tells, in seconds."""
    answer = await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce(TOPIC, {0: batch(value)}))
    assert row(answer).error_code == ErrorCode.NONE
    return float(answer.throttle_time.total_seconds())


async def is_muted(client: Client, delay_s: float) -> None:
    """Fail if the next request is served before the delay is over. The delay began shortly before the last response."""
    began = now()
    await client.ask(ApiKey.LIST_GROUPS, 3, {})
    assert now() - began > delay_s - 0.02


async def test_only_the_producer_over_its_quota_is_throttled_and_muted(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made:
        async with running(made) as broker:
            await made.create_topic(TOPIC)
            await leads(broker, TOPIC)
            stop_time(broker)
            client, other = await made.connect(broker), await made.connect(broker)
            assert await write(client, LARGE) == 0
            await limit(client, "producer_byte_rate", RATE)
            assert await write(client, SMALL) == 0
            delay_s = await write(client, LARGE)
            assert 0.3 < delay_s < 0.6
            await is_muted(client, delay_s)
            assert await write(other, SMALL) > delay_s, "both have one client id, and so one quota"
            assert broker.quotas.delays == {(Limit.PRODUCE, Entity(None, "test")): 3}
            await limit(await made.connect(broker), "producer_byte_rate", 1e9, "user", "ANONYMOUS")
            assert await write(client, LARGE) == 0, "a user's quota goes before a client id's"
        await made.stop_controller()
        async with running(made) as broker:
            await until(lambda: broker.view.access_rules() is not None)
            client = await made.connect(broker)
            await client.ask(ApiKey.LIST_GROUPS, 3, {})
            assert broker.quotas.on_produce, "a restarted broker knows them from its start on"
            assert not broker.quotas.on_fetch


@pytest.mark.parametrize("parked", [False, True])
async def test_a_consumer_over_its_quota_gets_its_records_and_waits(parked: bool, tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        await made.create_topic(TOPIC)
        await leads(broker, TOPIC)
        stop_time(broker)
        client, writer = await made.connect(broker), await made.connect(broker)
        await limit(writer, "consumer_byte_rate", RATE)
        if parked:
            client.send(ApiKey.FETCH, FETCH_V, fetch(TOPIC, {0: 0}, max_wait_ms=30_000))
            await until(lambda: broker.handlers.fetch.parked_count == 1)
        assert await write(writer, LARGE) == 0
        if not parked:
            client.send(ApiKey.FETCH, FETCH_V, fetch(TOPIC, {0: 0}, max_wait_ms=30_000))
        answer: Any = await client.receive(ApiKey.FETCH, FETCH_V)
        assert len(row(answer).records) > len(LARGE)
        delay_s = answer.throttle_time.total_seconds()
        assert 0.2 < delay_s < 0.5
        await is_muted(client, delay_s)


@run_with(run_on_real_time)
async def test_requests_that_take_more_than_their_share_of_time_are_held_back(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        client = await made.connect(broker)
        await limit(client, "request_percentage", 1e-6, "client-id", None)
        for _ in range(2):
            await client.ask(ApiKey.LIST_GROUPS, 3, {})
        assert broker.quotas.delays[Limit.REQUEST, Entity(None, "")] >= 1


def test_librdkafka_writes_at_its_rate(tmp_path: Path) -> None:
    """12 MB at 1 MB/s: the first 10 MB fill the window, the rest has to wait."""

    def write_all(address: str) -> tuple[float, int]:
        throttled: list[Any] = []
        settings = {"bootstrap.servers": address, "client.id": "shop", "throttle_cb": throttled.append}
        producer = confluent_kafka.Producer({**settings, "linger.ms": 5, "batch.size": 500_000})
        outcomes: list[Any] = []
        began = time.monotonic()
        for _ in range(120):
            producer.produce(TOPIC, b"x" * 100_000, on_delivery=lambda error, _: outcomes.append(error))
            producer.poll(0)
        assert producer.flush(HANG_TIMEOUT_S) == 0
        assert outcomes == [None] * 120, "slowed down, never refused"
        return time.monotonic() - began, len(throttled)

    async def scenario() -> None:
        async with cluster(tmp_path) as made, running(made) as broker:
            await made.create_topic(TOPIC)
            await leads(broker, TOPIC)
            await limit(await made.connect(broker), "producer_byte_rate", 1e6, name="shop")
            host, port = broker.server.address("PLAINTEXT")
            took_s, throttled = await asyncio.to_thread(write_all, f"{host}:{port}")
            assert throttled
            assert took_s > 0.5, f"12 MB took {took_s:.1f} s"

    run_on_real_time(scenario())
