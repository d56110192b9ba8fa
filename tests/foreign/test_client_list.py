"""`strandline clients` with real client libraries, and the guide's procedure for removing a listener."""

import asyncio
import json
import time

import aiokafka
import confluent_kafka
import kafka
import pytest
from tests.foreign.cluster import meanwhile
from tests.harness.brokers.in_process import run_on_real_time
from tests.harness.brokers.trio import TOPIC, trio
from tests.harness.cli.commands import invoke, strandline
from tests.real.kafka.kafka_tools import CONSUMER, PRODUCER
from tests.real.ports import reserve_ports
from tests.real.waiting import HANG_TIMEOUT_S, wait_for
from tests.virtual.async_plugin import run_with

pytestmark = pytest.mark.foreign


def listed(server, *options):
    return json.loads(strandline("clients", "--server", server, "-o", "json", *options))["items"]


async def use_aiokafka(server, topic):
    async with aiokafka.AIOKafkaProducer(bootstrap_servers=server, client_id="aiokafka") as producer:
        await producer.send_and_wait(topic, b"x")


def test_each_library_appears_with_its_role_and_software(cluster):
    server, topic, empty = cluster.bootstrap, cluster.new_topic(), cluster.new_topic()
    cluster.java(PRODUCER, "--topic", topic, "--command-property", "client.id=java", stdin=b"x\n")
    arguments = ("--topic", topic, "--partition", "0", "--offset", "earliest", "--max-messages", "1")
    cluster.java(CONSUMER, *arguments, "--command-property", "client.id=java")
    producer = kafka.KafkaProducer(bootstrap_servers=server, client_id="kafka-python")
    producer.send(topic, b"x").get(HANG_TIMEOUT_S)
    producer.close()
    asyncio.run(use_aiokafka(server, topic))
    settings = {"bootstrap.servers": server, "log_level": 0}
    with confluent_kafka.ShareConsumer({**settings, "group.id": topic, "client.id": "share"}) as worker:
        worker.subscribe([topic])
        wait_for(lambda: worker.poll(0.1), lambda: "the share consumer gets no record")

    rows = listed(server, "--topic", topic)

    assert {
        (row["role"], name, (row["software"] or "-").split()[0]) for row in rows for name in row["clientIds"]
    } == {
        ("write", "java", "apache-kafka-java"),
        ("read", "java", "apache-kafka-java"),
        ("write", "kafka-python", "kafka-python"),
        ("write", "aiokafka", "-"),
        ("read", "share", "confluent-kafka-python"),
    }
    with confluent_kafka.Consumer({**settings, "group.id": "unused", "client.id": "waiter"}) as consumer:
        consumer.assign([confluent_kafka.TopicPartition(empty, 0, 0)])
        (row,) = wait_for(lambda: listed(server, "--topic", empty), lambda: "the consumer is not listed")
    assert (row["role"], row["clientIds"], row["bytesPerSecond"]) == ("read", ["waiter"], 0)


class Application:
    """A producer that counts the outcomes of its records."""

    def __init__(self, name, server):
        self.errors, self.delivered = [], 0
        settings = {
            "bootstrap.servers": server,
            "client.id": name,
            "enable.idempotence": True,
            "log_level": 0,
        }
        self._producer = confluent_kafka.Producer(settings)

    def send(self):
        self._producer.produce(TOPIC, b"x", on_delivery=self._count)
        assert self._producer.flush(HANG_TIMEOUT_S) == 0
        time.sleep(0.05)

    def _count(self, error, _):
        self.delivered += error is None
        self.errors += [error] if error else []

    def close(self):
        self._producer.close()


@run_with(run_on_real_time)
async def test_the_last_client_of_a_listener_is_found_and_the_listener_removed(tmp_path):
    ports = {name: reserve_ports(3) for name in ("PLAIN", "PLAINTEXT", "INTERNAL")}
    old, new = (",".join(f"127.0.0.1:{ports[name] + n}" for n in range(3)) for name in ("PLAIN", "PLAINTEXT"))

    async def start(three, broker_id, names):
        listeners = ",".join(f"{name}://127.0.0.1:{ports[name] + broker_id}" for name in names)
        protocols = ",".join(f"{name}:PLAINTEXT" for name in names)
        await three.start(broker_id, listeners=listeners, listener_security_protocol_map=protocols)

    async def on_listener():
        rows = await asyncio.to_thread(listed, new, "--listener", "plain")
        return {name: row["lastSeen"] for row in rows for name in row["clientIds"]}

    async with trio(tmp_path, lease_duration_ms="10000") as three:
        for broker_id in range(3):
            await three.stop(broker_id)
            await start(three, broker_id, ports)
        await three.made.create_topic(TOPIC, replicas=3)
        await three.in_sync(3)
        moved, last = Application("moved", new), Application("forgotten", old)
        await asyncio.gather(asyncio.to_thread(moved.send), asyncio.to_thread(last.send))
        assert (await on_listener()).keys() == {"forgotten"}

        await asyncio.to_thread(last.close)
        last = Application("forgotten", new)
        while any(
            connection.listener.name == "PLAIN"
            for broker in three.brokers.values()
            for connection in broker.server.connections
        ):
            await asyncio.sleep(0.05)
        seen = await on_listener()
        load = meanwhile(lambda: (moved.send(), last.send()))
        load.__enter__()
        try:
            await asyncio.sleep(1.1)
            assert await on_listener() == seen, "LAST-SEEN no longer advances"
            for broker_id in range(3):
                await three.stop(broker_id)
                await start(three, broker_id, ("PLAINTEXT", "INTERNAL"))
                await three.in_sync(3)
        finally:
            await asyncio.to_thread(load.__exit__, None, None, None)

        assert moved.errors == last.errors == []
        assert (
            three.leader().replicas.partition(TOPIC, 0).log.end_offset == moved.delivered + last.delivered + 1
        )
        mistyped = await asyncio.to_thread(invoke, "clients", "--server", new, "--listener", "PLIAN")
        assert (mistyped.exit_code, "there is no listener PLIAN" in mistyped.stderr) == (1, True)
