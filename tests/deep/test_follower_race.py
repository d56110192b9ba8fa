"""librdkafka returns to its own rack after the race that moves it to a former leader.

When the follower that librdkafka reads from becomes the leader, it rejects the client's old leader epoch. One thread of the
client then moves the partition to the former leader. If another thread learns of the new leader before that move has
ended, the client stays at the former leader. A test cannot order these threads, so this one repeats elections with many
partitions until the race has occurred.
"""

import asyncio
import contextlib

import pytest
from confluent_kafka import Consumer, TopicPartition
from tests.harness import search
from tests.harness.brokers.in_process import run_on_real_time, until
from tests.harness.brokers.trio import TOPIC, ask, states
from tests.harness.replica.racks import RACKS, in_racks

from strandline_broker.api.follower_reads import FollowerService
from strandline_protocol.apis import ApiKey

pytestmark = [
    pytest.mark.deep,
    pytest.mark.skipif(not search.FULL, reason="not in the slice; it needs real time"),
]

PARTITIONS = range(20)
CONSUMERS = 5
MAX_ELECTIONS = 100
NEAR, FAR = 0, 1
"""The broker in the consumers' rack, and a broker in another rack."""


async def elect(three, leader_id):
    replicas = [leader_id, *(broker_id for broker_id in three.brokers if broker_id != leader_id)]
    partitions = [{"partition_index": index, "replicas": replicas} for index in PARTITIONS]
    body = {"topics": [{"name": TOPIC, "partitions": partitions}], "timeout": 5000}
    await ask(three, ApiKey.ALTER_PARTITION_REASSIGNMENTS, 1, body)
    await until(lambda: all(list(state.replicas) == replicas for state in states(three)))
    await ask(three, ApiKey.ELECT_LEADERS, 2, {"election_type": 0, "topic_partitions": None, "timeout": 5000})
    await until(lambda: all(three.leader(index) is three.brokers[leader_id] for index in PARTITIONS))


async def deliver_everywhere(three, consumers):
    """Pass a record through every partition to every consumer. Return the bytes that `FAR` has sent to consumers."""
    before = sum(three.partition(FAR, index).bytes_out for index in PARTITIONS)
    for index in PARTITIONS:
        assert await three.write(b"x", index=index) == [0]
    for consumer in consumers:
        messages = await asyncio.to_thread(consumer.consume, len(PARTITIONS), 30)
        assert sorted(message.partition() for message in messages if not message.error()) == list(PARTITIONS)
    return sum(three.partition(FAR, index).bytes_out for index in PARTITIONS) - before


async def assert_read_nearby(three, consumers):
    await deliver_everywhere(three, consumers)  # Every consumer now knows the election.
    assert await deliver_everywhere(three, consumers) == 0


def test_a_consumer_that_strays_to_the_former_leader_is_sent_back(tmp_path, monkeypatch):
    strays = []
    send_back = FollowerService.send_back_from_wrong_rack

    def note_stray(service, connection, partition, rack):
        if partition.leader_id == NEAR:
            strays.append(partition.index)
        return send_back(service, connection, partition, rack)

    monkeypatch.setattr(FollowerService, "send_back_from_wrong_rack", note_stray)

    async def scenario():
        async with in_racks(tmp_path) as three, contextlib.AsyncExitStack() as stack:
            await three.made.create_topic(TOPIC, len(PARTITIONS), replicas=3)
            for index in PARTITIONS:
                await three.in_sync(3, index)
            await elect(three, FAR)
            host, port = three.brokers[NEAR].server.address("PLAINTEXT")
            settings = {"bootstrap.servers": f"{host}:{port}", "group.id": "g", "client.rack": RACKS[NEAR]}
            consumers = [Consumer(settings | {"enable.auto.commit": False}) for _ in range(CONSUMERS)]
            for consumer in consumers:
                stack.push_async_callback(asyncio.to_thread, consumer.close)
                consumer.assign([TopicPartition(TOPIC, index, 0) for index in PARTITIONS])
            for _ in range(MAX_ELECTIONS):
                await assert_read_nearby(three, consumers)
                await elect(three, NEAR)
                await assert_read_nearby(three, consumers)
                if strays:
                    return
                await elect(three, FAR)
            pytest.fail("the race did not occur; check whether this version of librdkafka still has it")

    run_on_real_time(scenario())
