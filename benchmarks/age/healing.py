"""Measures a bystander's latency while its broker merges old objects and offloads old segments at its full pace.

A tiny segment size first gives each record a segment, which does not count as small. Raising the size starts the work.
"""

import time
from functools import partial
from pathlib import Path

import psutil
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType
from confluent_kafka.cimpl import NewTopic
from tests.harness.tiered.segment_limit import at_small_segment_limit
from tests.real.children import Child, wait_until
from tests.real.dev_cluster import DevCluster

from benchmarks.disturbance import bystander, slow_bucket
from benchmarks.disturbance.loads import ClientConfig

TOPIC = "aged"
PARTITIONS, SEGMENTS = 16, 100
MEASURED_S = 20
_SEGMENT_BYTES = "internal.segment.bytes"


def measure(directory: Path) -> None:
    """Print the latency and the broker's CPU before, during and after the work."""
    with (
        slow_bucket.serve() as (bucket, server),
        at_small_segment_limit(),
        DevCluster(directory, options=tuple(bucket.options())) as cluster,
    ):
        client: ClientConfig = {
            "bootstrap.servers": cluster.bootstrap,
            "log_level": 0,
            "socket.nagle.disable": True,
        }
        admin, broker = AdminClient(client), psutil.Process(cluster.wait_for_broker())
        _fill(admin, Producer(client))

        def segments() -> int:
            return len(list(directory.glob(f"broker-0/data/{TOPIC}-*/*.log")))

        def observe(period: str) -> None:
            began, cpu_before_s = time.monotonic(), sum(broker.cpu_times()[:2])
            time.sleep(MEASURED_S)
            cores = (sum(broker.cpu_times()[:2]) - cpu_before_s) / MEASURED_S
            latency = timings.latency(began + 1, time.monotonic() - 1)
            print(
                f"{period}: p50 {latency['p50_ms']:.1f} ms, p99 {latency['p99_ms']:.1f} ms, {cores:.2f} cores; "
                f"then {len(bucket.objects(TOPIC))} objects and {segments()} segments"
            )

        wait_until(lambda: len(bucket.objects(TOPIC)) >= segments() - PARTITIONS, "the uploads", poll_s=3)
        with Child(partial(bystander.run, client), bystander.Timings).running() as timings:
            server.is_started = timings.is_started = True
            observe("before")
            _raise_segment_size(admin)
            time.sleep(5)
            observe("during")
            wait_until(lambda: segments() <= 33 * PARTITIONS, "the offloading", poll_s=3)
            observe("after")


def _fill(admin: AdminClient, producer: Producer) -> None:
    topics = [NewTopic(TOPIC, PARTITIONS, 1, config={_SEGMENT_BYTES: "300"}), NewTopic(bystander.TOPIC, 1, 1)]
    for created in admin.create_topics(topics).values():
        created.result()
    for _ in range(SEGMENTS):
        for index in range(PARTITIONS):
            producer.produce(TOPIC, bytes(200), partition=index)
        producer.flush(60)


def _raise_segment_size(admin: AdminClient) -> None:
    entry = ConfigEntry(_SEGMENT_BYTES, str(1 << 30), incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource(ResourceType.TOPIC, TOPIC, incremental_configs=[entry])
    admin.incremental_alter_configs([resource])[resource].result()
