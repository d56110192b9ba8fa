"""Measures the longest step of a broker's event loop for each periodic job in a large cluster.

    python -m benchmarks.loop_steps [--brokers 100] [--partitions 100000]

One real broker, with its logs on disk and a bucket in memory, holds the view of a cluster whose other brokers are only
Leases, so no records flow. A step is one iteration of the event loop, and its length is the CPU time of the loop's
thread, including any garbage collection in it. The exit status is 1 if a step is longer than the target.
"""

import argparse
import asyncio
import contextlib
import gc
import http.client
import logging
import random
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from uuid import UUID

import orjson
from tests.harness.brokers import in_process
from tests.virtual.memory_store import MemoryStore

from strandline_broker.backup.cuts.messages import Released, Request, Response, Step
from strandline_broker.backup.flush_duties import DutyTable
from strandline_broker.backup.points.attempt import Demands, PointAttempt
from strandline_broker.monitoring.http import HttpServer
from strandline_broker.seams.collector import raise_gc_threshold
from strandline_broker.server import reclaimer
from strandline_broker.server.broker import Broker
from strandline_broker.txn.written_topics import WrittenTopics
from strandline_cluster.bucket.flush import FlushPhase, FlushState, problems
from strandline_cluster.model import (
    LEASE,
    PARTITION_SET,
    SLICE_SIZE,
    BrokerLease,
    Object,
    new_partition_set,
)
from strandline_cluster.partitions import placement
from strandline_cluster.stores.kubernetes_store import KubernetesStore
from strandline_cluster.stores.patches import swap_annotation
from strandline_cluster.views.watch_probe import ANNOTATION_WATCH_PROBE
from strandline_protocol.apis import ApiKey
from strandline_tiered.formats.keys import PointName

TARGET_MS = 20
_ROUTES = ("/readyz", "/metrics", "/v1/problems", "/v1/tiers", "/v1/overview")
# The timers of minutes fire within the wait for all timers. Followers that never fetch stay in the ISR.
_SETTINGS = {
    "log_retention_check_interval_ms": "10000",
    "offsets_retention_check_interval_ms": "10000",
    "shutdown_timeout_ms": "0",
    "replica_lag_time_max_ms": "3600000",
}
_TIMERS_S = 15

Job = Callable[[], Awaitable[object]]


class StepMeter:
    """Samples the thread's CPU time between iterations of the event loop."""

    def __init__(self) -> None:
        self._longest_s = 0.0
        self._sampled_s = time.thread_time()
        self._sample()

    def _sample(self) -> None:
        now_s = time.thread_time()
        self._longest_s = max(self._longest_s, now_s - self._sampled_s)
        self._sampled_s = now_s
        asyncio.get_running_loop().call_later(0.001, self._sample)

    async def measure(self, job: Job) -> tuple[float, float]:
        """Return the longest step during a job, and the CPU time of all steps, in milliseconds."""
        self._longest_s = 0.0
        self._sampled_s = began_s = time.thread_time()
        await job()
        await asyncio.sleep(0.005)
        return 1000 * self._longest_s, 1000 * (time.thread_time() - began_s)


class _RecordedApi:
    """Serves the pages of one list of PartitionSets, and parses them as `KubernetesApi` does."""

    def __init__(self, objects: list[Object], version: str) -> None:
        self._objects = [bytes(memoryview(orjson.dumps(obj))) for obj in objects]
        self._version = version

    async def request(self, *_: object, query: Mapping[str, str], **__: object) -> Any:
        await asyncio.sleep(0.001)
        first = int(query.get("continue", 0))
        end = first + int(query["limit"])
        metadata = {
            "resourceVersion": self._version,
            "continue": str(end) if end < len(self._objects) else "",
        }
        items = b",".join(self._objects[first:end])
        return orjson.loads(b'{"items":[%s],"metadata":%s}' % (items, orjson.dumps(metadata)))


_AGREEMENT = memoryview(Response(Released(WrittenTopics(), "")).encode())
"""These bytes are a successful response to every step."""


class _AgreeingLinks:
    """Encodes the requests of a restore point, to which every broker agrees."""

    async def send(self, _: int, request: Request) -> Response:
        request.encode()
        await asyncio.sleep(0.001)
        return Response.decode(request.step, _AGREEMENT)


def _slices(leases: list[BrokerLease], count: int) -> Iterator[Object]:
    """Yield placed slices. Epochs vary as in an old cluster, so that partitions do not share parsed states."""
    rng, load = random.Random(0), placement.Load()
    brokers = [lease.identity for lease in leases]
    placed: list[Any] = []
    for number in range(count):
        # Placing is slow, so the placements repeat once they cover the brokers evenly.
        if number < len(brokers):
            placed.append(placement.assign(SLICE_SIZE, 3, brokers, load=load))
            for state in placed[-1]:
                load.count(state.replicas)
        states = tuple(
            replace(state, leader_epoch=rng.randrange(100), partition_epoch=rng.randrange(100, 1000))
            for state in placed[number % len(placed)]
        )
        yield new_partition_set(
            cluster="test", topic_id=UUID(int=number + 1), topic_name=f"topic-{number}", slice_index=0, config={},
            partitions=states,
        ).to_object()  # fmt: skip


async def _populate(broker: Broker, brokers: int, partitions: int) -> int:
    """Store the other brokers and the slices. Return the number of this broker's replicas once all are open."""
    own = replace(broker.view.leases[0], uid="", resource_version="", listeners={}, http=None)
    others = [
        replace(own, broker_id=number, incarnation=f"{number:032x}", rack=f"zone-{number % 3}")
        for number in range(1, brokers)
    ]
    for lease in others:
        await broker.store.create(LEASE, lease.to_object())
    for obj in _slices([own, *others], partitions // SLICE_SIZE):
        await broker.store.create(PARTITION_SET, obj)
    await broker.view.wait_until(lambda view: view.partition_count >= partitions)
    await broker.replica_manager.reconcile()
    return sum(1 for _ in broker.replicas)


async def _jobs(demo: in_process.Cluster, broker: Broker, port: int) -> dict[str, Job]:
    view, store = broker.view, broker.store
    probed = view.probed_slice
    assert probed is not None, "the cluster is too small for the probe"

    async def change_and_probe() -> None:
        obj = await store.get(PARTITION_SET, probed.name)
        await swap_annotation(store, PARTITION_SET, obj, ANNOTATION_WATCH_PROBE, str(time.time_ns()))
        await view.probe.probe()

    def get(route: str) -> None:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("GET", route)
            response = connection.getresponse()
            assert response.status == 200, (route, response.read())
            response.read()

    client = await demo.connect(broker)
    flags = {"allow_auto_topic_creation": False, "include_topic_authorized_operations": False}
    await client.ask(ApiKey.METADATA, 12, {"topics": [], **flags})  # loads the client's codec
    await client.ask(ApiKey.LIST_PARTITION_REASSIGNMENTS, 0, {"timeout": 1000, "topics": []})

    async def metadata() -> None:
        client.send(ApiKey.METADATA, 12, {"topics": None, **flags})
        size = int.from_bytes(await client._reader.readexactly(4))
        assert len(await client._reader.readexactly(size)) > 30 * view.partition_count

    async def restore_point() -> None:
        links: Any = _AgreeingLinks()
        prepare = Request(Step.PREPARE, PointName(1, 1), interval_ms=60_000, is_paced=True)
        attempt = PointAttempt(
            prepare, links, view, known_topics={}, demands=Demands(), yields_to_deletion=False
        )
        await attempt.cut()
        await attempt.collect()

    async def save_view() -> None:
        await asyncio.to_thread(view.capture())

    async def reassignments() -> None:
        await client.ask(ApiKey.LIST_PARTITION_REASSIGNMENTS, 0, {"timeout": 1000, "topics": None})

    async def flush_duties() -> None:
        await DutyTable(view, 0).read()
        problems(FlushState("id", phase=FlushPhase.UPLOADING), view.leases, await DutyTable(view).read())

    async def collect() -> None:
        gc.collect()

    api: Any = _RecordedApi(*await store.list(PARTITION_SET))
    store.list_converted = KubernetesStore(api, "test").list_converted  # type: ignore[attr-defined]
    return {
        "a list of all slices": partial(view.refresh, PARTITION_SET),
        "a restore point's writer, with its list": restore_point,
        "a flush's duties, on its writer": flush_duties,
        "serializing the whole view": save_view,
        "the watch probe": change_and_probe,
        **{f"GET {route}": partial(asyncio.to_thread, get, route) for route in _ROUTES},
        "Metadata of all topics, not cached": metadata,
        "ListPartitionReassignments": reassignments,
        f"all timers for {_TIMERS_S} s": partial(asyncio.sleep, _TIMERS_S),
        "a full garbage collection": collect,
    }


async def run(directory: Path, brokers: int, partitions: int) -> float:
    """Print a table, and return the longest step in milliseconds."""
    async with in_process.cluster(directory) as demo:
        demo.bucket = MemoryStore()
        async with in_process.running(demo, rack="zone-0", **_SETTINGS) as broker:
            await in_process.leads(broker, "__consumer_offsets")
            await demo.stop_controller()
            server = HttpServer(broker, ttl_s=0)
            _, port = await server.start("127.0.0.1", 0)
            gc.freeze()  # as a broker does after its start
            memory = reclaimer.Reclaimer(broker.view, lambda: broker.logs.catalog.identified_count)
            broker.tasks.every(reclaimer.CHECK_INTERVAL_S, memory.reclaim_memory)
            replicas = await _populate(broker, brokers, partitions)
            await asyncio.sleep(
                reclaimer.CHECK_INTERVAL_S
            )  # the broker also records its new topics in the bucket
            jobs = await _jobs(demo, broker, port)
            print(
                f"{broker.view.partition_count:,} partitions, {brokers} brokers, {replicas:,} replicas on this one\n"
            )
            print("| job | longest step, CPU ms | all steps, CPU ms |\n|---|---|---|")
            await asyncio.sleep(2)  # the preparation has made all timers due at once
            meter, longest_ms = StepMeter(), 0.0
            for name, job in jobs.items():
                step_ms, total_ms = await meter.measure(job)
                print(f"| {name} | {step_ms:.1f} | {total_ms:.0f} |", flush=True)
                longest_ms = max(longest_ms, step_ms)
            await server.stop()
    return longest_ms


def main() -> str | None:
    """Run the benchmark, and return a message if it misses the target."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--brokers", type=int, default=100)
    parser.add_argument("--partitions", type=int, default=100_000)
    options = parser.parse_args()
    logging.basicConfig(level=logging.ERROR)
    logging.getLogger("strandline_broker.replica.fetcher").disabled = True  # there is no leader to fetch from
    raise_gc_threshold()
    with tempfile.TemporaryDirectory(prefix="strandline-steps-") as directory:
        longest_ms = asyncio.run(run(Path(directory), options.brokers, options.partitions))
    return f"the longest step is above the target of {TARGET_MS} ms" if longest_ms > TARGET_MS else None


if __name__ == "__main__":
    sys.exit(main())
