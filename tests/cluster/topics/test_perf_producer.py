"""The built-in producer of `strandline perf` against real brokers, on virtual time."""

import asyncio
import contextlib
import random

import pytest
from tests.harness.brokers.trio import TOPIC
from tests.harness.mirror.mirrors import replicated_site, site
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_cli.perf.load import ID_BYTES, Load, id_of
from strandline_cli.perf.producer import BuiltinProducer
from strandline_cli.perf.producer_settings import ProducerSettings
from strandline_client.kafka.cluster import Cluster
from strandline_client.kafka.connections import Connections
from strandline_client.kafka.errors import RequestError
from strandline_protocol.apis import ApiKey


@contextlib.asynccontextmanager
async def opened(cluster, partitions=1, settings=None):
    machines = cluster.made.machines
    seams = machines.network.of("perf"), machines.clock, random.Random(0)
    connections = Connections("cluster", lambda: cluster.endpoint, *seams)
    load = Load(TOPIC, partitions, producers=1, record_bytes=100)
    producer = BuiltinProducer(connections, load, ProducerSettings.parse(settings or {}), machines.clock)
    try:
        await producer.open()
        yield producer
    finally:
        await producer.close()


async def write(producer, record_ids, *, partitions=1, interval_s=0.001, value_bytes=100):
    """Send a record in each interval, and return the events when none is pending."""
    unsent = list(record_ids)
    while unsent or producer.pending_records:
        if unsent:
            record_id = unsent.pop(0)
            assert producer.produce(record_id % partitions, record_id.to_bytes(ID_BYTES).ljust(value_bytes))
        producer.start_requests(asyncio.get_running_loop())
        await asyncio.sleep(interval_s)
    return producer.poll()


async def stored_ids(cluster, partition=0):
    return sorted(id_of(record.value) for record in await cluster.read(TOPIC, partition))


def disturb_responses(monkeypatch, *, delay_s, lost_share=0.0):
    send, rng = Cluster.send, random.Random(0)

    async def disturbed(self, api, *arguments, **options):
        response = await send(self, api, *arguments, **options)
        if api is ApiKey.PRODUCE:
            await asyncio.sleep(delay_s)
            if rng.random() < lost_share:
                raise RequestError(self.side, "no response in time")
        return response

    monkeypatch.setattr(Cluster, "send", disturbed)


def test_no_partition_waits_for_the_round_trips_of_the_others(tmp_path, monkeypatch):
    async def scenario():
        async with site(tmp_path, "cluster") as cluster:
            await cluster.create(TOPIC, 50)
            async with opened(cluster, 50) as producer:
                events = await write(producer, range(200), partitions=50)
            assert max(batch.latency_s for batch in events.writes) < 0.25
            assert await stored_ids(cluster, 49) == [49, 99, 149, 199]

    disturb_responses(monkeypatch, delay_s=0.1)
    run_on_virtual_time(scenario())


@pytest.mark.parametrize("settings", [{}, {"compression.type": "lz4", "batch.size": "500"}])
def test_a_lost_response_causes_no_duplicate(tmp_path, monkeypatch, settings):
    async def scenario():
        async with site(tmp_path, "cluster") as cluster:
            await cluster.create(TOPIC)
            async with opened(cluster, settings=settings) as producer:
                assert not (await write(producer, range(200))).errors
            assert await stored_ids(cluster) == list(range(200))

    disturb_responses(monkeypatch, delay_s=0.1, lost_share=0.3)
    run_on_virtual_time(scenario())


async def test_a_rejected_batch_is_reported_and_later_ones_are_written(tmp_path):
    async with site(tmp_path, "cluster") as cluster:
        await cluster.create(TOPIC, settings={"max.message.bytes": "2000"})
        async with opened(cluster) as producer:
            assert "raise max.message.bytes" in (await write(producer, [1], value_bytes=3000)).errors[1]
            assert not (await write(producer, [2])).errors
        assert await stored_ids(cluster) == [2]


async def test_each_record_is_written_once_while_the_leader_moves(tmp_path):
    async with replicated_site(tmp_path) as cluster:
        await cluster.create(TOPIC)
        async with opened(cluster) as producer:
            writes = write(producer, range(100), interval_s=0.1)
            events, _ = await asyncio.gather(writes, cluster.restart_each_broker())
        assert not events.errors
        cluster.broker = await cluster.leader_of(TOPIC)
        assert await stored_ids(cluster) == list(range(100))
