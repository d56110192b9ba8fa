"""Measures a takeover of the bucket while tails are on, on virtual time: `python -m benchmarks.takeover`.

Three brokers are backed up, run on for some minutes, and are lost. A cluster from that backup then finds newer data in the
bucket, and is told to give that data up (docs/design/tiering.md#a-newer-bucket). Until its first restore point, a restore
would return the other cluster's tails. Each request to the bucket takes 20 to 200 ms.
"""

import argparse
import asyncio
import logging
import random
import tempfile
from pathlib import Path
from uuid import UUID

from tests.harness.brokers.in_process import now, until
from tests.harness.brokers.trio import TOPIC
from tests.harness.points.cluster import restore
from tests.harness.restore.cluster_copies import site
from tests.simulation.lost_time import CloudLatency
from tests.virtual.faulty_store import FaultyStore
from tests.virtual.loop import VirtualLoop
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_with_processes

from strandline_tiered.formats.restore_point import load_newest_point
from strandline_tiered.stores.counting_store import CountingStore
from strandline_tiered.tails.chain import load_chain

_TAIL_INTERVAL_S = 10
_SETTINGS = {
    "tiering_tail_interval_ms": str(_TAIL_INTERVAL_S * 1000),
    "tiering_restore_point_interval_ms": "600000",
    # Fewer renewals and empty fetches shorten the run.
    "lease_duration_ms": "10000",
    "lease_renew_ms": "3000",
    "replica_fetch_wait_max_ms": "2000",
}
_POLL_S = 0.5
_TIMEOUT_S = 900


async def _restorable_at_ms(bucket: MemoryStore, cluster_id: UUID, *, above_epoch: int) -> int:
    """Return the time of the newest cut, or 0 unless a writer above this epoch has stored its point."""
    point = await load_newest_point(bucket, cluster_id)
    if point is None or point.name.epoch <= above_epoch:
        return 0
    heads = (await load_chain(bucket, cluster_id, point.name)).heads
    return heads[-1].taken_at_ms if heads else point.taken_at_ms


async def _measure(directory: Path, partitions: int, minutes: int) -> str:
    memory = MemoryStore()
    bucket = CountingStore(FaultyStore(memory, CloudLatency(random.Random(1))))
    async with site(directory, bucket, brokers=3, **_SETTINGS) as original:
        await original.create()
        await original.made.create_topic("idle", partitions - 1, {}, replicas=3)
        await original.produce(b"old")
        assert await original.flush()
        backup, cluster_id = original.back_up(), UUID(original.state.cluster_id)
        for broker_id in range(3):
            await original.restart(broker_id)
        for _ in range(minutes * 60 // _TAIL_INTERVAL_S):
            await original.produce(b"given up")
            await asyncio.sleep(_TAIL_INTERVAL_S)
    old_point = await load_newest_point(memory, cluster_id)
    assert old_point is not None
    old_tails = len((await load_chain(memory, cluster_id, old_point.name)).heads)

    async with site(directory, bucket, brokers=3, backup=backup, **_SETTINGS) as successor:
        await until(successor.advice)
        began_at, counts_before = now(), bucket.counts.copy()
        accepting = asyncio.create_task(successor.accept(successor.advice()))
        async with asyncio.timeout(_TIMEOUT_S):
            while await successor.produce(b"new") != {0}:  # noqa: ASYNC110 - a producer's retries
                await asyncio.sleep(_POLL_S)
            writable_s, written_ms = now() - began_at, successor.made.machines.clock.now_ms()
            epoch = old_point.name.epoch
            while await _restorable_at_ms(memory, cluster_id, above_epoch=epoch) <= written_ms:  # noqa: ASYNC110 - polls
                await asyncio.sleep(_POLL_S)
        protected_s, counts = now() - began_at, bucket.counts.since(counts_before)
        await accepting
    values = (await restore(directory, memory, cluster_id)).values(TOPIC)
    assert values == [b"old", b"new"], f"a restore returns {values}"
    return (
        f"{partitions} partitions, {old_tails} tails given up: a write is accepted after {writable_s:.0f} s, and a restore "
        f"returns it after {protected_s:.0f} s, with {counts.puts} puts, {counts.lists} lists and {counts.gets} gets"
    )


def main() -> None:
    """Print the seconds from the user's decision until the cluster is writable, and until it is backed up."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--partitions", type=int, default=100, help="at least 2")
    parser.add_argument(
        "--minutes", type=int, default=5, help="how long the lost cluster ran after the backup"
    )
    options = parser.parse_args()
    logging.disable(logging.ERROR)  # The brokers report the newer bucket.
    with tempfile.TemporaryDirectory() as directory:
        measurement = _measure(Path(directory), options.partitions, options.minutes)
        print(run_with_processes(lambda _: measurement, VirtualLoop(limit_s=86_400)))


if __name__ == "__main__":
    main()
