"""Measures what the cluster store costs a real API server.

    python -m tests.real.servers.with_server kubernetes python -m benchmarks.api_server [--brokers 100 --partitions 100000]

With `--brokers`, the benchmark runs a whole cluster (`benchmarks.fleet`). Otherwise it measures single writes and watch
events: it creates PartitionSets of ten partitions and then changes their ISRs, with no watchers and with many. The server's
CPU time is the sum of kube-apiserver and etcd.
"""

import argparse
import asyncio
import contextlib
import json
import logging
import os
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from uuid import UUID

from tests.real.servers import kubernetes_api as api

from benchmarks.fleet import Limits, Run, server_cpu_s
from strandline_cluster.model import PARTITION_SET, BrokerIdentity, PartitionSet, new_partition_set
from strandline_cluster.partitions.placement import assign
from strandline_cluster.partitions.transitions import shrink_isr
from strandline_cluster.stores.kubernetes_store import KubernetesStore
from strandline_cluster.stores.patches import patch_partitions
from strandline_cluster.stores.store import AlreadyExists, Conflict, Unavailable

OBJECTS = 100
PARTITIONS = 10
WATCHES = (0, 20)
_AT_ONCE = 4


async def _patiently[T](ask: Callable[[], Awaitable[T]]) -> T:
    """Retry an idempotent call while the server is too busy to respond in time."""
    while True:
        with contextlib.suppress(Unavailable, TimeoutError):
            return await ask()


async def _each[T](wanted: Sequence[T], write: Callable[[T], Awaitable[object]]) -> None:
    limit = asyncio.Semaphore(_AT_ONCE)

    async def one(value: T) -> None:
        async with limit:
            while True:
                try:
                    await write(value)
                except Unavailable:
                    continue  # the write may have taken effect despite the timeout
                except AlreadyExists, Conflict:
                    pass
                return

    async with asyncio.TaskGroup() as group:
        for value in wanted:
            group.create_task(one(value))


async def measure(kubeconfig: str, watches: int) -> tuple[float, float]:
    """Return the CPU milliseconds of a creation and of a patch, with the given number of watchers."""
    client = api.open_api(kubeconfig)
    namespace = await _patiently(lambda: api.create_namespace(client))
    stores = [KubernetesStore(api.open_api(kubeconfig), namespace) for _ in range(max(1, watches))]
    store, seen = stores[0], [0] * watches
    brokers = [BrokerIdentity(number, 1, f"i{number}") for number in range(3)]

    async def watch(number: int, version: str) -> None:
        while True:
            with contextlib.suppress(Unavailable):
                async for event in stores[number].watch(PARTITION_SET, version):
                    version = event.version
                    seen[number] += 1

    async def create(number: int) -> None:
        made = new_partition_set(
            cluster="c", topic_id=UUID(int=number), topic_name=f"t{number}", slice_index=0, config={},
            partitions=tuple(assign(PARTITIONS, 3, brokers)),
        )  # fmt: skip
        await store.create(PARTITION_SET, made.to_object())

    async def patch(old: PartitionSet) -> None:
        smaller = shrink_isr(old.partitions[0], out_of_sync=[old.partitions[0].replicas[2]], min_isr=1)
        tests, operations = patch_partitions(old, {0: smaller})
        await store.patch_if(PARTITION_SET, old.name, uid=old.uid, tests=tests, operations=operations)

    _, version = await _patiently(lambda: store.list(PARTITION_SET))
    tasks = [asyncio.create_task(watch(number, version)) for number in range(watches)]

    async def cost(writing: Awaitable[None], events: int) -> float:
        """Return the CPU milliseconds per write, including its delivery to all watchers."""
        before, began = server_cpu_s(), time.monotonic()
        await writing
        while any(count < events for count in seen):  # noqa: ASYNC110 - nothing else waits
            await asyncio.sleep(0.05)
        used, seconds = server_cpu_s() - before, time.monotonic() - began
        before, began = server_cpu_s(), time.monotonic()
        await asyncio.sleep(5)
        idle = (server_cpu_s() - before) / (time.monotonic() - began)
        return 1000 * (used - idle * seconds) / OBJECTS

    created = await cost(_each(range(OBJECTS), create), OBJECTS)
    sets = [PartitionSet.from_object(obj) for obj in (await _patiently(lambda: store.list(PARTITION_SET)))[0]]
    patched = await cost(_each(sets, patch), 2 * OBJECTS)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    await api.delete_namespace(client, namespace)
    for one in stores:
        await one.close()
    await client.close()
    return created, patched


async def main() -> str | None:
    """Print a table, and return what went wrong, if anything."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--brokers", type=int, help="the number of simulated brokers")
    parser.add_argument(
        "--partitions", type=int, default=100_000, help="in topics of 100, with three replicas"
    )
    parser.add_argument(
        "--idle", type=float, default=60, metavar="SECONDS", help="the length of the idle phase"
    )
    parser.add_argument(
        "--limit", type=float, default=900, metavar="SECONDS", help="the longest time for a phase"
    )
    parser.add_argument(
        "--total", type=float, default=3600, metavar="SECONDS", help="the longest time for all phases"
    )
    parser.add_argument(
        "--listing",
        type=int,
        help="the brokers that list all slices in the last phase; default: all; 0 skips it",
    )
    parser.add_argument(
        "--output", type=Path, metavar="FILE", help="with --brokers, also write the results as JSON"
    )
    options = parser.parse_args()
    logging.basicConfig(level=logging.ERROR)
    kubeconfig = os.environ["KUBECONFIG"]
    client = api.open_api(kubeconfig)
    await _patiently(lambda: api.install_definitions(client))
    if options.brokers is None:
        await client.close()
        await _measure_writes(kubeconfig)
        return None
    namespace = await _patiently(lambda: api.create_namespace(client))
    run = Run(kubeconfig, namespace, options.brokers, Limits(options.limit, options.total))
    listing = options.brokers if options.listing is None else options.listing
    try:
        await run.run(options.partitions, listing, options.idle)
    finally:
        if options.output:
            options.output.write_text(json.dumps(run.values))
        await api.delete_namespace(client, namespace)
        await client.close()
    return "; ".join(run.problems) or None


async def _measure_writes(kubeconfig: str) -> None:
    print("| watches | CPU ms of a creation | CPU ms of a patch |\n|---|---|---|", flush=True)
    rows = {}
    for watches in WATCHES:
        rows[watches] = await measure(kubeconfig, watches)
        print(f"| {watches} | {rows[watches][0]:.2f} | {rows[watches][1]:.2f} |", flush=True)
    (_, alone), (_, watched) = rows[WATCHES[0]], rows[WATCHES[-1]]
    print(f"\n{(watched - alone) / WATCHES[-1]:.3f} CPU ms for each event of each watch")


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
