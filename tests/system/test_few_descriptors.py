"""A real broker that may open only a few files, with more partitions than that."""

from __future__ import annotations

import asyncio
import json
import re
import resource
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition

LIMIT = 256
PARTITIONS = 400
MANIFEST = f"""
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata: {{name: many}}
spec: {{clusterRef: {{name: dev}}, partitions: {PARTITIONS}, replicas: 1}}
"""


def change_limits() -> None:
    """Allow few files, and core dumps as far as this machine does."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (LIMIT // 2, LIMIT))
    _, most = resource.getrlimit(resource.RLIMIT_CORE)
    resource.setrlimit(resource.RLIMIT_CORE, (most, most))


@contextmanager
def cluster(directory: Path) -> Iterator[str]:
    """Run one broker; yields its address when it serves."""
    manifests = directory / "manifests"
    manifests.mkdir()
    (manifests / "topic.yaml").write_text(MANIFEST)
    command = ["dev", "--brokers", "1", "--port", "0", "--plain", "--data-dir", str(directory / "data")]
    process = subprocess.Popen(
        [sys.executable, "-m", "strandline_operator.cli", *command, "--manifests", str(manifests)],
        stdout=subprocess.PIPE,
        text=True,
        preexec_fn=change_limits,  # noqa: PLW1509 - no threads here
    )
    try:
        assert process.stdout is not None
        for line in process.stdout:
            if (ready := re.fullmatch(r"ready bootstrap=(\S+)\n", line)) is not None:
                yield ready[1]
                break
    finally:
        process.send_signal(signal.SIGTERM)
        process.communicate(timeout=60)


def wait_until_open(directory: Path) -> dict[str, str]:
    """Wait until every partition is open and led; return the limits of the broker's process."""
    broker = directory / "data" / "broker-0"
    deadline = time.monotonic() + 120
    while True:
        command = ["status", "-o", "json", "--data-dir", str(directory / "data")]
        status = subprocess.run(
            [sys.executable, "-m", "strandline_operator.cli", *command], check=True, capture_output=True
        )
        shown = json.loads(status.stdout)
        http = shown["brokers"][0]["http"]
        partitions = shown["cluster"].get("status", {}).get("partitions")
        if http and partitions == PARTITIONS:
            with urllib.request.urlopen(f"http://{http}/v1/partitions?topic=many") as answer:
                rows = json.load(answer)["partitions"]
            if [row["role"] for row in rows] == ["leader"] * PARTITIONS:
                break
        assert time.monotonic() < deadline, f"not all of {partitions} partitions are open and led"
        time.sleep(0.5)
    limits = Path(f"/proc/{(broker / 'pid').read_text().strip()}/limits").read_text()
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
        async with asyncio.timeout(60):
            while len(found) < 2 * PARTITIONS:
                for partition, records in (await consumer.getmany(timeout_ms=1000)).items():
                    found |= {(partition.partition, record.value) for record in records}
        await consumer.stop()

    with cluster(tmp_path) as bootstrap:
        limits = wait_until_open(tmp_path)
        assert limits["Max open files"] == str(LIMIT), "the soft limit is raised to the hard one"
        assert limits["Max core file size"] == "0"
        asyncio.run(test(bootstrap))
    log = (tmp_path / "data" / "broker-0" / "broker.log").read_text()
    assert f"may open only {LIMIT} files" in log
    assert "Too many open files" not in log
