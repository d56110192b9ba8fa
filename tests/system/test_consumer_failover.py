"""librdkafka against in-process brokers when one of them dies: reads from a follower, and offsets of a tiered topic."""

import asyncio
import time
from pathlib import Path
from typing import Any

import confluent_kafka
from tests.harness.brokers.in_process import run_on_real_time, until
from tests.harness.brokers.raw_client import TIMEOUT_S
from tests.harness.brokers.trio import TOPIC, trio
from tests.harness.replica.racks import MIN_ISR_2, RACKS, everywhere, in_racks, leader_and_follower
from tests.harness.tiered.tiered_trio import Away, started, tier, tiered, write
from tests.virtual.faulty_store import FaultyStore
from tests.virtual.memory_store import MemoryStore


def test_a_consumer_reads_nearby_and_from_the_leader_when_that_one_dies(tmp_path: Path) -> None:
    def consume(consumer: Any, count: int) -> list[bytes]:
        found: list[bytes] = []
        end = time.monotonic() + TIMEOUT_S
        while len(found) < count and time.monotonic() < end:
            message = consumer.poll(0.2)
            if message is not None and message.error() is None:
                found.append(message.value())
        return found

    async def scenario() -> None:
        async with in_racks(tmp_path) as three:
            await three.made.create_topic(TOPIC, config=MIN_ISR_2, replicas=3)
            leader, near = await leader_and_follower(three)
            sent = [b"%d" % number for number in range(20)]
            assert await three.write(*sent) == [0] * 20
            await everywhere(three, 20)
            host, port = leader.server.address("PLAINTEXT")
            consumer = confluent_kafka.Consumer(
                {
                    "bootstrap.servers": f"{host}:{port}",
                    "group.id": "g",
                    "client.rack": RACKS[near.config.broker_id],
                    "enable.auto.commit": False,
                }
            )
            try:
                consumer.assign([confluent_kafka.TopicPartition(TOPIC, 0, 0)])
                assert await asyncio.to_thread(consume, consumer, 20) == sent
                here, there = (three.partition(broker.config.broker_id) for broker in (near, leader))
                assert here is not None
                assert there is not None
                assert here.bytes_out >= here.log.size_bytes
                assert there.bytes_out == 0

                await three.crash(near.config.broker_id)
                assert await three.write(b"more") == [0]
                assert await asyncio.to_thread(consume, consumer, 1) == [b"more"]
                assert there.bytes_out > 0
            finally:
                await asyncio.to_thread(consumer.close)

    run_on_real_time(scenario())


def test_a_client_never_takes_the_end_of_a_log_for_its_start(tmp_path: Path) -> None:
    def bounds(consumer: confluent_kafka.Consumer) -> tuple[int, int] | str | None:
        try:
            return consumer.get_watermark_offsets(confluent_kafka.TopicPartition(TOPIC, 0), timeout=10)
        except confluent_kafka.KafkaException as error:
            return str(error.args[0].name())

    async def scenario() -> None:
        bucket = FaultyStore(MemoryStore())
        async with trio(tmp_path, bucket=bucket, log_retention_check_interval_ms="100") as three:
            await started(three)
            await write(three, 0, 100)
            former = await tiered(three, 80)
            bucket.plan = Away()
            await three.crash(former.config.broker_id)
            await until(lambda: three.leader() is not None)
            leader = three.leader()
            assert leader is not None
            partition = three.partition(leader.config.broker_id)
            await until(lambda: partition is not None and partition.high_watermark == 100)
            host, port = leader.server.address("PLAINTEXT")
            consumer = confluent_kafka.Consumer({"bootstrap.servers": f"{host}:{port}", "group.id": "g"})
            try:
                # Nobody knows the start without the manifest; librdkafka asks for both ends at once.
                assert await asyncio.to_thread(bounds, consumer) == "LEADER_NOT_AVAILABLE"
                bucket.plan = None
                await until(lambda: tier(three, leader.config.broker_id).remote is not None)
                assert await asyncio.to_thread(bounds, consumer) == (0, 100)
            finally:
                await asyncio.to_thread(consumer.close)

    run_on_real_time(scenario())
