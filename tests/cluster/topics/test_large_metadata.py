"""A Metadata request for many partitions of other brokers is answered in steps, completely and in order."""

import asyncio
from dataclasses import replace
from uuid import UUID

from tests.harness.brokers.in_process import cluster, running, until
from tests.harness.cluster.support import offline, partition_set
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.api.handlers import metadata
from strandline_cluster.model import LEASE, PARTITION_SET, SLICE_SIZE, BrokerPhase
from strandline_cluster.stores.store import Event, EventType
from strandline_protocol.apis import ApiKey

VERSION = 12
EVERYTHING = {
    "topics": None,
    "allow_auto_topic_creation": False,
    "include_topic_authorized_operations": False,
}


async def create_foreign_topic(demo, broker, slices):
    await demo.stop_controller()
    for index in reversed(range(slices)):
        states = [offline(1, 2, leader_epoch=index * SLICE_SIZE + position) for position in range(SLICE_SIZE)]
        part = partition_set(*states, cluster="test", topic_id=UUID(int=7), slice_index=index)
        stored = await demo.store.create(PARTITION_SET, part.to_object())
    await until(lambda: "orders" in broker.view.topics)
    return stored


def epochs(response):
    (topic,) = (topic for topic in response.topics if topic.name == "orders")
    assert [row.partition_index for row in topic.partitions] == list(range(len(topic.partitions)))
    return [row.leader_epoch for row in topic.partitions]


def test_concurrent_requests_share_one_encoding_in_steps(tmp_path, monkeypatch):
    steps = [0]
    encode = metadata.encode_partition

    def counted(*arguments):
        if not steps[-1]:
            asyncio.get_running_loop().call_soon(steps.append, 0)
        steps[-1] += 1
        return encode(*arguments)

    async def scenario():
        async with cluster(tmp_path) as demo, running(demo) as broker:
            await create_foreign_topic(demo, broker, slices=6)
            monkeypatch.setattr(metadata, "encode_partition", counted)
            clients = [await demo.connect(broker) for _ in range(2)]
            for client in clients:
                client.send(ApiKey.METADATA, VERSION, EVERYTHING)
                client.send(ApiKey.METADATA, VERSION, {**EVERYTHING, "topics": []})
            for client in clients:
                assert epochs(await client.receive(ApiKey.METADATA, VERSION)) == list(range(600))
                assert not (await client.receive(ApiKey.METADATA, VERSION)).topics
            assert sum(steps) == broker.view.partition_count
            assert max(steps) <= 250

    run_on_virtual_time(scenario())


async def test_a_topic_that_changes_between_the_steps_is_not_cached(tmp_path, monkeypatch):
    async with cluster(tmp_path) as demo, running(demo) as broker:
        first = await create_foreign_topic(demo, broker, slices=3)
        client = await demo.connect(broker)
        first["spec"]["partitions"][0]["leaderEpoch"] = 1000
        encode, find_cache, requests = metadata.encode_partition, metadata.MetadataHandler._cache, []

        def note_request(handler, builder):
            requests.append((handler, builder))
            return find_cache(handler, builder)

        def change_then_encode(version, row):
            if row.partition == 200:
                broker.view.apply(PARTITION_SET, Event(EventType.MODIFIED, first))
                # Another client's request drops the cached bytes of the changed topic, of which there are none yet.
                handler, builder = requests[0]
                find_cache(handler, builder)
            return encode(version, row)

        monkeypatch.setattr(metadata.MetadataHandler, "_cache", note_request)
        monkeypatch.setattr(metadata, "encode_partition", change_then_encode)
        assert epochs(await client.ask(ApiKey.METADATA, VERSION, EVERYTHING))[0] == 0
        assert epochs(await client.ask(ApiKey.METADATA, VERSION, EVERYTHING))[0] == 1000


async def test_only_a_lease_change_that_clients_see_encodes_the_partitions_again(tmp_path, monkeypatch):
    async with cluster(tmp_path) as demo, running(demo) as broker:
        await create_foreign_topic(demo, broker, slices=1)
        client, encoded, encode = await demo.connect(broker), [], metadata.encode_partition
        await client.ask(ApiKey.METADATA, VERSION, EVERYTHING)
        monkeypatch.setattr(metadata, "encode_partition", lambda *row: encoded.append(row) or encode(*row))
        for broker_id, state in ((5, BrokerPhase.STARTING), (6, BrokerPhase.RUNNING)):
            assert not encoded
            lease = replace(
                broker.view.leases[0], broker_id=broker_id, state=state, uid="", resource_version=""
            )
            await demo.store.create(LEASE, lease.to_object())
            await until(lambda broker_id=broker_id: broker_id in broker.view.leases)
            response = await client.ask(ApiKey.METADATA, VERSION, EVERYTHING)
        assert [row.node_id for row in response.brokers] == [0, 6]
        assert len(encoded) == broker.view.partition_count
