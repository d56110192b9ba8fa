"""Times `strandline tier restore` of many small objects in a simulated S3, and optionally of a chain of tails."""

import asyncio
import json
import os
import sys
import time
from pathlib import Path
from typing import Any

from tests.harness.tiered.bucket_support import OLD, ORDERS, put_partition, put_topic
from tests.real.clients.load import LoadError
from tests.real.systems import run_to_end
from tests.virtual.memory_store import MemoryStore

from benchmarks.age import tails
from benchmarks.disturbance import slow_bucket
from strandline_tiered.stores.object_store import ObjectStore

PARTITIONS, OBJECTS = 1000, 20
LATENCY_RANGE_MS = (30, 90)


async def put_source(
    store: ObjectStore, partitions: int, objects: int, tail_minutes: int, tail_record_bytes: int
) -> None:
    """Store a cluster with one topic. Each partition has one record in each object, and one for each minute of tails."""
    await put_topic(store, ORDERS, partitions)
    manifests = [
        await put_partition(store, ORDERS.partition(index), range(objects + 1)) for index in range(partitions)
    ]
    if tail_minutes:
        chain = tails.Chain(store, manifests, tail_record_bytes)
        await chain.put_point()
        for _ in range(tail_minutes * tails.TAILS_PER_MINUTE):
            await chain.put_tail()


def check_ends(report: dict[str, Any], expected: list[int]) -> None:
    """Raise LoadError unless a restore's report has the expected end offsets."""
    if [partition["endOffset"] for partition in report["topics"][0]["partitions"]] != expected:
        raise LoadError(f"the restore has not reached the last records: {report['warnings']}")


def measure(
    directory: Path, partitions: int = PARTITIONS, objects: int = OBJECTS, tail_minutes: int = 0
) -> None:
    """Print the duration, the CPU time and the requests of the command. Raises LoadError."""
    command = [str(Path(sys.executable).with_name("strandline")), "tier", "restore", "--from", str(OLD)]
    command += [
        "--data-dir",
        str(directory),
        "--json",
        "--recovery-target",
        "point" if tail_minutes else "newest",
    ]
    source = MemoryStore()
    asyncio.run(put_source(source, partitions, objects, tail_minutes, tails.RECORD_BYTES))
    with slow_bucket.serve(LATENCY_RANGE_MS, source.objects) as (bucket, server):
        server.is_started = True
        began = time.monotonic()
        report = json.loads(run_to_end([*command, *bucket.options()], timeout_s=900))
        elapsed_s, times = time.monotonic() - began, os.times()
        requests = server.all_requests
        if server.stored_segments != partitions * (objects + bool(tail_minutes)):
            raise LoadError(
                "the restore has not copied each object once, with one more for a partition's tails"
            )
    check_ends(report, [objects + tail_minutes] * partitions)
    cpu_s = times.children_user + times.children_system
    chain = f", and {tail_minutes} minutes of tails" if tail_minutes else ""
    print(
        f"{partitions} partitions with {objects} objects each{chain}: {elapsed_s:.0f} s, with {cpu_s:.0f} s of CPU "
        f"and {requests:,} requests"
    )
