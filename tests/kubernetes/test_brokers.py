"""Broker processes and a controller that share only a namespace on a real API server."""

import asyncio
import signal
import threading
import time
from collections.abc import Set
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, Message, Producer
from tests.harness.cluster.support import run_with_hang_timeout, topic_object
from tests.harness.kubernetes.brokers import Processes, controlled
from tests.real.servers import kubernetes_api as cluster

from strandline_cluster.model import CLUSTER, TOPIC, new_object
from strandline_cluster.stores.kubernetes_store import KubernetesStore
from strandline_cluster.views.view import ClusterView

pytestmark = pytest.mark.kubernetes
BROKERS, PARTITIONS = 3, 3
READY_S = 180  # an upper bound, for busy machines


def led(view: ClusterView, brokers: int) -> bool:
    topic = view.topic_by_name("a")
    return topic is not None and all(
        state.leader >= 0 and len(state.isr) == brokers for _, state in topic.partitions()
    )


def bootstrap(view: ClusterView) -> str:
    addresses = [lease.listeners["PLAINTEXT"] for lease in view.leases.values() if lease.held]
    return ",".join(f"{host}:{port}" for host, port in addresses)


class Load(threading.Thread):
    """Produces numbered records, with acks=all, until it is stopped; remembers which were acknowledged."""

    def __init__(self, servers: str) -> None:
        super().__init__()
        self._producer = Producer({"bootstrap.servers": servers, "enable.idempotence": True, "linger.ms": 5})
        self._end = threading.Event()
        self.acknowledged: dict[int, float] = {}

    def run(self) -> None:
        number = 0
        while not self._end.is_set():
            self._producer.produce("a", str(number).encode(), on_delivery=self._delivered)
            number += 1
            self._producer.poll(0.002)
        assert self._producer.flush(READY_S) == 0

    def _delivered(self, error: KafkaError | None, message: Message) -> None:
        value = message.value()
        if error is None and value is not None:
            self.acknowledged[int(value)] = time.monotonic()

    def finish(self) -> None:
        self._end.set()
        self.join()


def read_all(servers: str, expected: Set[int]) -> list[int]:
    """Read to the end of every partition, and on until the expected records have arrived.

    The high watermark of a new leader can be below acknowledged records until its followers have fetched.
    """
    consumer = Consumer(
        {
            "bootstrap.servers": servers, "group.id": "g", "auto.offset.reset": "earliest",
            "enable.partition.eof": True,
        }
    )  # fmt: skip
    consumer.subscribe(["a"])
    found: list[int] = []
    ended: set[int | None] = set()
    while len(ended) < PARTITIONS or not expected <= set(found):
        message = consumer.poll(READY_S)
        assert message is not None, f"acknowledged records are missing: {sorted(expected - set(found))}"
        error, value = message.error(), message.value()
        if error is None:
            assert value is not None
            found.append(int(value))
        else:
            assert error.code() == KafkaError._PARTITION_EOF, error
            ended.add(message.partition())
    consumer.close()
    return found


def test_a_cluster_of_processes_survives_the_end_of_a_leader(
    kubeconfig: str, namespace: str, tmp_path: Path
) -> None:
    async def body() -> None:
        store = KubernetesStore(cluster.open_api(kubeconfig), namespace)
        processes = Processes(tmp_path, namespace, kubeconfig)
        try:
            async with controlled(store) as view:
                await store.create(CLUSTER, new_object(CLUSTER, "dev", {"replicas": BROKERS}))
                config = {"min.insync.replicas": "2"}
                await store.create(
                    TOPIC, topic_object("a", partitions=PARTITIONS, replicas=BROKERS, config=config)
                )
                for broker_id in range(BROKERS):
                    await processes.start(broker_id)
                await view.wait_until(lambda view: led(view, BROKERS), READY_S)
                servers = bootstrap(view)
                load = Load(servers)
                load.start()
                try:
                    while len(load.acknowledged) < 500:
                        await asyncio.sleep(0.01)
                    # Not seen by any kubelet: only its Lease tells.
                    await processes.stop(0, signal.SIGKILL)
                    await view.wait_until(lambda view: led(view, BROKERS - 1), READY_S)
                    before = len(load.acknowledged)
                    while len(load.acknowledged) < before + 500:
                        await asyncio.sleep(0.01)
                    await processes.start(0)
                    await view.wait_until(lambda view: led(view, BROKERS), READY_S)
                    assert await processes.stop(1, signal.SIGTERM) == 0
                finally:
                    await asyncio.to_thread(load.finish)
                found = await asyncio.to_thread(read_all, bootstrap(view), load.acknowledged.keys())
                assert len(found) == len(set(found)), "idempotent producers repeat nothing"
        finally:
            await processes.stop_all()
            await store.close()

    run_with_hang_timeout(body(), timeout_s=4 * READY_S)
