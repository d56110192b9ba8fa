"""A real broker that may open only a few files, with more partitions than that."""

import asyncio
import json
import urllib.request
from pathlib import Path

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from tests.harness.cli.commands import strandline
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import HANG_TIMEOUT_S, wait_for

LIMIT = 256
PARTITIONS = 400
MANIFEST = f"""
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata: {{name: many}}
spec: {{clusterRef: {{name: dev}}, partitions: {PARTITIONS}, replicas: 1}}
"""


class LimitedCluster(DevCluster):
    """May open few files, and may dump core if this machine allows it."""

    def command(self) -> list[str]:
        limits = f'ulimit -Sn {LIMIT // 2} && ulimit -Hn {LIMIT} && ulimit -Sc "$(ulimit -Hc)"'
        return ["bash", "-c", f'{limits} && exec "$@"', "bash", *super().command()]


def leads_all_partitions(cluster: DevCluster) -> bool:
    status = json.loads(strandline("status", "-o", "json", "--data-dir", cluster.data_dir))
    with urllib.request.urlopen(
        f"http://{status['brokers'][0]['http']}/v1/partitions?topic=many"
    ) as response:
        rows = json.load(response)["partitions"]
    return [row["role"] for row in rows] == ["leader"] * PARTITIONS


def limits_of(pid: int) -> dict[str, str]:
    limits = Path(f"/proc/{pid}/limits").read_text()
    return {line[:26].strip(): line[26:47].strip() for line in limits.splitlines()}


def test_every_partition_is_served(tmp_path: Path) -> None:
    async def test(bootstrap: str) -> None:
        producer = AIOKafkaProducer(bootstrap_servers=bootstrap, linger_ms=100)
        await producer.start()
        for text in (b"first", b"second"):
            sent = [await producer.send("many", text, partition=number) for number in range(PARTITIONS)]
            await asyncio.gather(*sent)
        await producer.stop()
        consumer = AIOKafkaConsumer(bootstrap_servers=bootstrap, auto_offset_reset="earliest")
        await consumer.start()
        consumer.assign([TopicPartition("many", number) for number in range(PARTITIONS)])
        found: set[tuple[int, bytes]] = set()
        async with asyncio.timeout(HANG_TIMEOUT_S):
            while len(found) < 2 * PARTITIONS:
                for partition, records in (await consumer.getmany(timeout_ms=1000)).items():
                    found |= {(partition.partition, record.value) for record in records}
        await consumer.stop()

    manifests = tmp_path / "manifests"
    manifests.mkdir()
    (manifests / "topic.yaml").write_text(MANIFEST)
    with LimitedCluster(tmp_path / "data", options=("--manifests", str(manifests))) as cluster:
        wait_for(lambda: leads_all_partitions(cluster), cluster.tail, interval_s=0.2)
        limits = limits_of(cluster.wait_for_broker())
        assert limits["Max open files"] == str(LIMIT), "the soft limit is raised to the hard one"
        assert limits["Max core file size"] == "0"
        asyncio.run(test(cluster.bootstrap))
    log = (tmp_path / "data" / "broker-0" / "broker.log").read_text()
    assert f"may open only {LIMIT} files" in log
    assert "Too many open files" not in log
