"""Check that a cluster does not grow with age: `python -m tests.crash.ageing --minutes 30`.

Two brokers run under `strandline dev`, with a bucket, tiny segments, and expiries of about a minute. A paced load
(`ageing_load`) keeps creating and abandoning topics, producers, and groups of all three types. It also writes to quiet
partitions whose records never expire, while the brokers behave as if they were at their limit of small segments.

The first third of the run fills caches and histories. After that, each resource must level off: its low value in the last
third may exceed that of the middle third only by its allowance. Final tombstones are exempt, because they stay in the
bucket by design.

A run of less than about 20 minutes may fail while the cluster store's history still fills. With `--leak`, the load
deletes nothing, and the run must fail. The exit status is 1 if a resource grows or the load fails.
"""

import argparse
import contextlib
import itertools
import os
import sqlite3
import statistics
import sys
import tempfile
import time
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import psutil
from tests.crash.ageing_load import Load
from tests.harness.tiered.segment_limit import at_small_segment_limit
from tests.real.dev_cluster import DevCluster

from strandline_tiered.formats.keys import parse_key
from strandline_tiered.formats.topic_manifest import FINAL

BROKERS = 2
_ROUND_INTERVAL_S = 2.0
_ROUNDS_AT_ONCE = 4
_SAMPLE_INTERVAL_S = 5.0
_SETTINGS = {
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "lease_renew_ms": 900,  # fills the history of Leases within ten minutes
    "journal_bytes": 1 << 20,  # a journal this small is created at once, and not at the first slow sync
    "log_cleaner_backoff_ms": 5000,
    "log_retention_check_interval_ms": 2000,
    "offsets_retention_minutes": 1,
    "offsets_retention_check_interval_ms": 5000,
    "producer_id_expiration_ms": 30_000,
    "transactional_id_expiration_ms": 30_000,
    "group_initial_rebalance_delay_ms": 0,
    "tiering_max_unuploaded_age_ms": 1000,
    "tiering_offsets_snapshot_interval_ms": 10_000,
    "tiering_scrub_interval_ms": 60_000,
    "tiering_cache_memory_bytes": 24 << 20,
}
ALLOWANCES = {
    "memory KiB": 3072,
    "descriptors": 15,
    "threads": 37,  # a slow moment can start all 33 threads for syncs
    "volume files": 40,
    "volume KiB": 225,
    "bucket objects": 70,
    "bucket KiB": 225,
    "store objects": 8,
    "store KiB": 25,
    "database KiB": 1024,
}
"""The growth that counts as noise. A third of the full run has 300 rounds, so leaking one item per round exceeds it.

Some limited caches and lists do not fill within the run. They take up to 10 KiB of a broker's memory per round, and the
list of purged topic ids takes 39 bytes in the store. The quiet partitions keep 250 bytes per round, and each has up to 15
merged objects that wait for the next merge.
"""

Sample = Mapping[tuple[str, str], float]
"""A value for each owner and resource."""


class Growth(NamedTuple):
    """The low values of one resource in each third of the run."""

    owner: str
    resource: str
    thirds: Sequence[float]

    @property
    def is_excessive(self) -> bool:
        """Whether the resource grew by more than its allowance after the first third."""
        return self.thirds[2] - self.thirds[1] > ALLOWANCES[self.resource]


def growths(samples: Sequence[Sample]) -> list[Growth]:
    """Return the lower quartile of each resource in each third, which ignores the peaks between two cleanups."""
    count = len(samples)
    thirds = [samples[count * index // 3 : count * (index + 1) // 3] for index in range(3)]
    return [
        Growth(*key, [statistics.quantiles(sample[key] for sample in third)[0] for third in thirds])
        for key in samples[0]
    ]


def _files(directory: Path) -> Iterator[tuple[str, int]]:
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                path = Path(parent, name)
                yield path.relative_to(directory).as_posix(), path.stat().st_size


def _is_final_tombstone(key: str) -> bool:
    parsed = parse_key(key)
    return parsed is not None and parsed.name == FINAL


def take_sample(processes: Mapping[str, psutil.Process], data: Path, bucket: Path) -> Sample:
    """Measure all resources. Raises psutil.NoSuchProcess if a process has exited, because a restart would hide a leak."""
    sample: dict[tuple[str, str], float] = {}
    for owner, process in processes.items():
        sample[owner, "memory KiB"] = process.memory_info().rss / 1024
        sample[owner, "descriptors"] = process.num_fds()
        sample[owner, "threads"] = process.num_threads()
    for broker in range(BROKERS):
        sizes = [size for name, size in _files(data / f"broker-{broker}") if name != "broker.log"]
        sample[f"broker {broker}", "volume files"] = len(sizes)
        sample[f"broker {broker}", "volume KiB"] = sum(sizes) / 1024
    sizes = [size for key, size in _files(bucket) if not _is_final_tombstone(key)]
    sample["cluster", "bucket objects"], sample["cluster", "bucket KiB"] = len(sizes), sum(sizes) / 1024
    with contextlib.closing(sqlite3.connect(data / "cluster.db")) as store:
        objects, object_bytes = store.execute("SELECT count(*), sum(length(body)) FROM objects").fetchone()
        (size,) = store.execute(
            "SELECT (page_count - freelist_count) * page_size "
            "FROM pragma_page_count, pragma_freelist_count, pragma_page_size"
        ).fetchone()
    sample["cluster", "store objects"], sample["cluster", "store KiB"] = objects, object_bytes / 1024
    sample["cluster", "database KiB"] = size / 1024
    return sample


def _say(text: str) -> None:
    sys.stdout.write(f"{text}\n")


def run(directory: Path, minutes: float, *, leak: bool) -> list[Growth]:
    """Run the load for `minutes`, and return the growth of each resource."""
    data, bucket = directory / "data", directory / "bucket"
    options = itertools.chain.from_iterable(
        ("--config", f"{name}={value}") for name, value in _SETTINGS.items()
    )
    with (
        at_small_segment_limit(),
        DevCluster(data, brokers=BROKERS, options=("--bucket", str(bucket), *options)) as cluster,
        ThreadPoolExecutor(_ROUNDS_AT_ONCE) as pool,
    ):
        processes = {f"broker {n}": psutil.Process(cluster.wait_for_broker(n)) for n in range(BROKERS)}
        processes["controller"] = psutil.Process(cluster.supervisor_pid)
        load = Load(cluster.bootstrap, data / "cluster.db", BROKERS, leak=leak)
        samples: list[Sample] = []
        rounds: deque[Future[None]] = deque()
        number, started_at = 0, time.monotonic()
        while (elapsed_s := time.monotonic() - started_at) < minutes * 60:
            if len(rounds) == _ROUNDS_AT_ONCE:
                rounds.popleft().result()
            number += 1
            rounds.append(pool.submit(load.run_round, number))
            if elapsed_s >= len(samples) * _SAMPLE_INTERVAL_S:
                samples.append(take_sample(processes, data, bucket))
            time.sleep(_ROUND_INTERVAL_S)
        for pending in rounds:
            pending.result()
        cpu_s = time.process_time() + sum(sum(process.cpu_times()[:2]) for process in processes.values())
    _say(f"{number} rounds in {minutes:g} minutes, {len(samples)} samples, {cpu_s / elapsed_s:.2f} cores")
    return growths(samples)


def main() -> int:
    """Run the test, and print a row for each resource."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--minutes", type=float, default=30.0, help="the duration, at least 1 (default: 30)")
    parser.add_argument(
        "--leak", action="store_true", help="delete no topics and share groups, so that the test fails"
    )
    parser.add_argument("--directory", type=Path, help="a new directory for the cluster, which is kept")
    options = parser.parse_args()
    if not options.minutes >= 1:
        parser.error("--minutes must be at least 1")
    with tempfile.TemporaryDirectory(prefix="strandline-ageing-") as temporary:
        results = run(options.directory or Path(temporary), options.minutes, leak=options.leak)
    _say(f"{'':28}{'first third':>12}{'middle':>10}{'last':>10}{'allowance':>11}")
    for growth in results:
        first, middle, last = growth.thirds
        _say(
            f"{growth.owner:12}{growth.resource:16}{first:12.0f}{middle:10.0f}{last:10.0f}"
            f"{ALLOWANCES[growth.resource]:11}{'  GROWS' if growth.is_excessive else ''}"
        )
    failed = sum(growth.is_excessive for growth in results)
    _say(f"FAILED: {failed} resources keep growing" if failed else "passed: nothing keeps growing")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
