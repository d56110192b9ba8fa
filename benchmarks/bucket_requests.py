"""Counts the bucket requests of three brokers on virtual time: `python -m benchmarks.bucket_requests`.

Each partition receives a record every 30 s, so the upload deadline seals its segments. The bucket confirms no checksum,
so brokers read each object back, as they do on Azure and Google Cloud. The cost uses the default `tiering_prices`.

With tails, the partitions take turns, so that every broker has new records for every tail. The measured time is then one
whole cycle of restore points, after two flushes have given the next point something to delete.
"""

import argparse
import asyncio
import itertools
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from tests.harness.brokers.raw_client import PRODUCE_V, produce
from tests.harness.brokers.trio import trio
from tests.harness.points.cluster import Source
from tests.harness.txn.cluster import request
from tests.virtual.loop import VirtualLoop
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_with_processes

from strandline_broker.backup.writer.point_schedule import PERIOD_SHARE
from strandline_operator.controller.bucket.flush import request_flush
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch
from strandline_tiered.formats.keys import TAIL_SUFFIX
from strandline_tiered.stores.counting_store import CountingStore, Prices, RequestCounts, monthly_cost
from strandline_tiered.stores.object_store import Content

TOPIC = "orders"
PARTITIONS = 10
WRITE_INTERVAL_S = 30
WARM_UP_S = 300
MEASURED_S = 1800
UPDATE_AFTER_S = 900
"""The age of the point at which a rolling update begins. The oldest records are then past their upload deadline."""
BROKER_DOWN_S, BROKER_UP_S = 20, 40
_FLUSHES = 2
_LIMIT_S = 3 * 86_400


class Setup(NamedTuple):
    """One line of the output. An interval of 0 turns its feature off."""

    partitions: int
    point_interval_s: int
    tail_interval_s: int
    span_s: int

    @property
    def measured_s(self) -> float:
        """The time during which requests are counted."""
        return PERIOD_SHARE * max(self.point_interval_s, self.span_s) if self.tail_interval_s else MEASURED_S

    def __str__(self) -> str:
        if not self.point_interval_s:
            return "no restore points"
        tails = f", a tail every {self.tail_interval_s} s" if self.tail_interval_s else ""
        span = f", a span of {self.span_s // 60} minutes" if self.span_s else ""
        return f"a point every {self.point_interval_s // 60} minutes{tails}{span}"


class Write(NamedTuple):
    """An object that was stored, and the loop's time."""

    at: float
    key: str


class UncheckedStore(CountingStore):
    """A bucket that confirms no checksum."""

    def __init__(self, memory: MemoryStore) -> None:
        super().__init__(memory)
        self.writes: list[Write] = []

    async def put(self, key: str, content: Content, *, if_absent: bool = False) -> bool:
        """See `ObjectStore.put`."""
        await super().put(key, content, if_absent=if_absent)
        self.writes.append(Write(asyncio.get_running_loop().time(), key))
        return False

    def describe_writes(self, since: float) -> str:
        """Count the points, segments and tails from a time of the loop until now."""
        points, segments, tails = (
            [write.at for write in self.writes if write.at >= since and write.key.endswith(suffix)]
            for suffix in (".point", ".seg", TAIL_SUFFIX)
        )
        times = [since, *tails, asyncio.get_running_loop().time()]
        gap_s = max(later - earlier for earlier, later in itertools.pairwise(times))
        return f"{len(points)} points, {len(segments)} segments, and {len(tails)} tails at most {gap_s:.0f} s apart"


async def _write_once(cluster: Source, indexes: Sequence[int]) -> None:
    """Append a record to each partition, with one request for each leader."""
    now_ms = cluster.three.made.machines.clock.now_ms()
    batch, remaining = build_batch([Record(timestamp=now_ms, key=None, value=b"record")]), set(indexes)
    for broker in list(cluster.three.brokers.values()):
        partitions = {index: broker.replicas.find(TOPIC, index) for index in remaining}
        led = sorted(index for index, partition in partitions.items() if partition and partition.is_leader)
        if led:
            body = produce(TOPIC, dict.fromkeys(led, batch))
            response = await request(cluster.three, broker, ApiKey.PRODUCE, PRODUCE_V, body)
            remaining -= {
                row.index for row in response.responses[0].partition_responses if not row.error_code
            }
    await asyncio.gather(*(cluster.write(TOPIC, b"record", index=index) for index in sorted(remaining)))


async def _write(cluster: Source, setup: Setup, seconds: float) -> None:
    """Keep all partitions active for this time."""
    turns = max(1, WRITE_INTERVAL_S // setup.tail_interval_s) if setup.tail_interval_s else 1
    loop, turn_s = asyncio.get_running_loop(), WRITE_INTERVAL_S / turns
    end = loop.time() + seconds
    for turn in itertools.cycle(range(turns)):
        if (remaining_s := end - loop.time()) < 0.001:  # the sleeps have rounding errors
            return
        indexes = range(turn * setup.partitions // turns, (turn + 1) * setup.partitions // turns)
        await asyncio.gather(asyncio.sleep(min(turn_s, remaining_s)), _write_once(cluster, indexes))


async def _warm_up(cluster: Source, setup: Setup) -> None:
    if not setup.tail_interval_s:
        await _write(cluster, setup, WARM_UP_S)
        return
    for number in range(_FLUSHES):
        await _write(cluster, setup, WRITE_INTERVAL_S)
        await request_flush(cluster.store, "test", f"warm-up-{number}")
    # The measured cycle begins and ends after the work of one point, and before that of the next.
    await _write(cluster, setup, 0.8 * setup.point_interval_s)


async def _update_brokers(cluster: Source, setup: Setup, bucket: UncheckedStore) -> str:
    """Restart one broker after another under load, and describe what they stored meanwhile."""
    age_s = cluster.state.age_ms(cluster.three.made.machines.clock.now_ms()) / 1000
    await _write(cluster, setup, UPDATE_AFTER_S - age_s)
    began_at = asyncio.get_running_loop().time()
    for broker_id in range(3):
        await cluster.three.stop(broker_id)
        await _write(cluster, setup, BROKER_DOWN_S)
        await cluster.three.start(broker_id)
        await _write(cluster, setup, BROKER_UP_S)
    await _write(cluster, setup, setup.point_interval_s)
    return f"a rolling update and the {setup.point_interval_s} s after it: {bucket.describe_writes(began_at)}"


def _describe_cost(counts: RequestCounts, seconds: float) -> str:
    kinds = ("puts", "lists", "gets", "deletes")
    hourly = ", ".join(f"{int(getattr(counts, kind) * 3600 / seconds)} {kind}" for kind in kinds)
    return f"{hourly}; ${monthly_cost(0, counts, seconds, Prices()).requests:.2f}"


async def _measure(directory: Path, setup: Setup, *, has_update: bool) -> None:
    memory = MemoryStore()
    bucket = UncheckedStore(memory)
    settings: dict[str, Any] = {
        "tiering_restore_point_interval_ms": str(setup.point_interval_s * 1000),
        "tiering_tail_interval_ms": str(setup.tail_interval_s * 1000),
        "tiering_tail_span_ms": str(setup.span_s * 1000),
        # Fewer renewals and empty fetches shorten the run.
        "lease_duration_ms": "10000",
        "lease_renew_ms": "3000",
        "replica_fetch_wait_max_ms": "2000",
    }
    async with trio(directory, bucket=bucket, **settings) as three:
        cluster = Source(three, memory, None, directory)
        await cluster.create(TOPIC, partitions=setup.partitions)
        await _warm_up(cluster, setup)
        before, began_at = bucket.counts.copy(), asyncio.get_running_loop().time()
        await _write(cluster, setup, setup.measured_s)
        print(f"{setup}: {_describe_cost(bucket.counts.since(before), setup.measured_s)}", flush=True)
        if setup.tail_interval_s:
            print(f"  in {setup.measured_s:.0f} s: {bucket.describe_writes(began_at)}", flush=True)
        if has_update:
            print(f"  {await _update_brokers(cluster, setup, bucket)}", flush=True)


def measure(setup: Setup, *, has_update: bool) -> None:
    """Run one cluster on virtual time, and print its requests."""
    with tempfile.TemporaryDirectory() as directory:
        run_with_processes(
            lambda _: _measure(Path(directory), setup, has_update=has_update), VirtualLoop(limit_s=_LIMIT_S)
        )


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--partitions", type=int, default=PARTITIONS)
    parser.add_argument(
        "--point-minutes", type=int, nargs="+", default=[0, 10], help="0 means no restore points"
    )
    parser.add_argument(
        "--tail-seconds", type=int, default=0, help="the interval of tails; default: no tails"
    )
    parser.add_argument("--span-minutes", type=int, nargs="+", default=[0], help="the spans of tails")
    parser.add_argument(
        "--rolling-update",
        action="store_true",
        help="with a span, also count the uploads of a rolling update",
    )
    options = parser.parse_args()
    if options.tail_seconds and 0 in options.point_minutes:
        parser.error("tails need restore points; add --point-minutes 5")
    if any(options.span_minutes) and not options.tail_seconds:
        parser.error("a span needs tails; add --tail-seconds 10")
    if options.rolling_update and not any(options.span_minutes):
        parser.error("without a span, points are due during any update; add --span-minutes 60")
    return options


def main() -> None:
    """Print one line for each interval of restore points and each span."""
    options = _parse()
    print(f"{options.partitions} partitions; requests per hour, and their cost per month")
    for point_minutes, span_minutes in itertools.product(options.point_minutes, options.span_minutes):
        setup = Setup(options.partitions, 60 * point_minutes, options.tail_seconds, 60 * span_minutes)
        measure(setup, has_update=options.rolling_update and span_minutes > 0)


if __name__ == "__main__":
    main()
