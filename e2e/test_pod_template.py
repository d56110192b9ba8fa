"""A running Cluster gets a sidecar and racks: the sidecar reaches its broker, and consumers read within their zone."""

import contextlib
import json
from collections.abc import Iterator
from typing import Any

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from tests.crash.kill_load import CLIENT

from e2e.demo import READY_S, Demo
from e2e.kube import Kube, wait_for
from e2e.load import Underway

pytestmark = pytest.mark.e2e

SIDECAR = "probe"
ZONE, HOSTNAME = "topology.kubernetes.io/zone", "kubernetes.io/hostname"


@pytest.fixture(scope="module")
def racks(demo: Demo, kube: Kube) -> Iterator[dict[int, str]]:
    """Add the sidecar and the racks under load, and yield each broker's rack. Without zones, each node is a rack."""
    labels = {
        node.metadata.name: node.metadata.labels for node in kube.core.list_node(_request_timeout=15).items
    }
    key = ZONE if all(ZONE in one for one in labels.values()) else HOSTNAME
    sidecar = {
        "name": SIDECAR,
        "image": kube.environment.image,
        "command": ["sh", "-c", "trap exit TERM; sleep infinity & wait"],
        "env": [{"name": "READY_URL", "value": "http://127.0.0.1:10092/readyz"}],
    }
    demo.wait_until_ready()
    before = {pod.uid for pod in demo.brokers()}
    try:
        with Underway(demo), demo.staying_ready():
            demo.patch({"pod": {"sidecars": [sidecar]}, "rack": {"topologyKey": key, "followerReads": True}})
            wait_for(
                lambda: before.isdisjoint(pod.uid for pod in demo.brokers()), 2 * READY_S, "new pods", 1.0
            )
            demo.wait_until_ready()
        yield {pod.broker_id: labels[pod.node][key] for pod in demo.brokers()}
    finally:
        demo.patch({"pod": None, "rack": None})


@pytest.mark.usefixtures("racks")
def test_a_sidecar_runs_beside_every_broker(demo: Demo, kube: Kube) -> None:
    program = "import os, urllib.request as r; print(os.getuid(), r.urlopen(os.environ['READY_URL']).status)"
    for pod in demo.brokers():
        where = ("--namespace", demo.namespace, pod.name, "--container", SIDECAR)
        assert kube.kubectl("exec", *where, "--", "python3", "-c", program).split() == ["10001", "200"]


def test_a_consumer_reads_from_its_own_zone(demo: Demo, racks: dict[int, str]) -> None:
    if len(set(racks.values())) < len(racks):
        pytest.skip("needs each broker in a zone or on a node of its own")
    with Underway(demo) as load:
        for broker_id, rack in racks.items():
            partitions = _read_from_rack(demo, load, rack, broker_id)
            leaders = [one["leader"] for one in partitions]
            print(f"client.rack={rack} reads partitions with the leaders {leaders} from broker {broker_id}")
            assert set(leaders) != {broker_id}, "some of the partitions come from a follower"


def _read_from_rack(demo: Demo, load: Underway, rack: str, broker_id: int) -> list[dict[str, Any]]:
    """Consume until every partition has delivered records from that broker; return librdkafka's statistics of each."""
    # The first and the latest statistics since the consumer began to fetch everything from that broker.
    local: list[list[dict[str, Any]]] = []

    def take_statistics(text: str) -> None:
        known = json.loads(text)["topics"].get(load.topic, {}).get("partitions", {})
        partitions = [known.get(str(number), {}) for number in range(load.partitions)]
        is_local = all(one.get("broker") == broker_id for one in partitions)
        local[:] = [*local[:1], partitions] if is_local else []

    def has_read_locally() -> bool:
        consumer.consume(1000, timeout=0.5)
        return bool(local) and all(
            new["rxmsgs"] > old["rxmsgs"] for old, new in zip(local[0], local[-1], strict=True)
        )

    consumer = Consumer(
        CLIENT
        | {"bootstrap.servers": demo.outside(), "group.id": "unused", "enable.auto.commit": False}
        | {"client.rack": rack, "statistics.interval.ms": 500, "stats_cb": take_statistics}
    )
    with contextlib.closing(consumer):
        consumer.assign(
            [TopicPartition(load.topic, number, OFFSET_BEGINNING) for number in range(load.partitions)]
        )
        wait_for(has_read_locally, 120.0, f"a consumer in {rack} to read from broker {broker_id}")
        return local[-1]
