"""Measures each thing that a start, an election or a coordinator's move reads, on one volume of an old cluster.

The package's docstring lists these things. The second part of the output shows the cost of what a pause may grow with.
All figures are CPU time in this process, with the files in the page cache.
"""

import asyncio
import random
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.real.old_cluster import builder, commits, workload
from tests.real.old_cluster.commits import Layout, LogName
from tests.real.old_cluster.segments import LogWriter, read_layout

from strandline_broker.coordinator.loading import replay_log
from strandline_broker.group.config import GroupConfig
from strandline_broker.group.shard import GroupShard
from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.log.state import checkpoints
from strandline_broker.machine import Replayed
from strandline_broker.seams.collector import gc_disabled
from strandline_broker.seams.local_disk import LocalDisk
from strandline_broker.server.volume import STATE_FILE
from strandline_broker.share.coordinator.shard import Environment, ShareShard
from strandline_broker.txn.config import TransactionConfig
from strandline_broker.txn.shard import TransactionShard
from strandline_cluster.partitions.internal_topics import (
    CONSUMER_OFFSETS,
    SHARE_GROUP_STATE,
    TRANSACTION_STATE,
)
from strandline_tiered.formats.manifest_format import decode_manifest, decode_page

_SHARDS: dict[str, Callable[[], Replayed]] = {
    CONSUMER_OFFSETS: lambda: GroupShard(GroupConfig(), random.Random(1)),
    TRANSACTION_STATE: lambda: TransactionShard(TransactionConfig()),
    SHARE_GROUP_STATE: lambda: ShareShard(Environment(random.Random(1))),
}
_COUNT = 100_000
_OPEN_TRANSACTION_MS = 15 * workload.MINUTE_MS
"""The default of `transaction.max.timeout.ms`."""
_LONG_SEGMENT_TRANSACTIONS = 500_000


def measure(directory: Path) -> None:
    """Print the figures."""
    began = time.monotonic()
    builder.build(directory / "cluster")
    print(f"built in {time.monotonic() - began:.0f} s")
    volume = directory / "cluster" / "broker-0" / "data"
    _measure_openings(volume)
    _measure_replays(volume)
    _measure_manifest(directory / "cluster" / "bucket")
    _measure_growth(directory, read_layout(volume))
    _measure_truncations(directory, read_layout(volume))


@contextmanager
def _timed(title: str) -> Iterator[None]:
    began = time.process_time()
    yield
    print(f"{title}: {1000 * (time.process_time() - began):.1f} ms", flush=True)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _open(volume: Path, name: str, end_offset: int, *, clean: bool = True) -> Log:
    disk = LocalDisk(str(volume))
    return Log.open(disk, name, LogConfig(), now_ms=_now_ms(), clean=clean, recovery_point=end_offset)


def _logs(volume: Path, topic: str) -> Iterator[tuple[str, int]]:
    """Yield the directory and the end offset of each log of a topic."""
    ends = checkpoints.read_offsets(LocalDisk(str(volume)), checkpoints.RECOVERY_POINTS)
    for path in sorted(volume.glob(f"{topic}-[0-9]*")):
        yield path.name, ends.get((topic, int(path.name.rpartition("-")[2])), 0)


def _measure_openings(volume: Path) -> None:
    print(f"the saved view has {(volume / STATE_FILE).stat().st_size / 1000:.0f} KB")
    for topic in (*_SHARDS, workload.CHANGELOG.name, workload.ATTEMPTS.name, workload.EVENTS.name):
        logs, segments = list(_logs(volume, topic)), len(list(volume.glob(f"{topic}-[0-9]*/*.log")))
        for stop, is_clean in (("a clean stop", True), ("a crash", False)):
            with _timed(f"opening {topic} ({len(logs)} logs, {segments} segments) after {stop}"):
                opened = [_open(volume, name, end_offset, clean=is_clean) for name, end_offset in logs]
            for log in opened:
                log.close()


def _replay(log: Log, topic: str) -> float:
    """Return the CPU seconds of a coordinator's replay."""
    shard = _SHARDS[topic]()
    began = time.process_time()
    with gc_disabled():
        asyncio.run(replay_log(log, shard, run_blocking=asyncio.to_thread, is_current=lambda: True))
    return time.process_time() - began


def _measure_replays(volume: Path) -> None:
    for topic in _SHARDS:
        logs = [_open(volume, name, end_offset) for name, end_offset in _logs(volume, topic)]
        seconds = [_replay(log, topic) for log in logs]
        print(
            f"replaying {topic} ({sum(log.size_bytes for log in logs) / 1e6:.1f} MB): {1000 * sum(seconds):.0f} ms "
            f"for all logs, {1000 * max(seconds):.0f} ms for the slowest"
        )


def _measure_manifest(bucket: Path) -> None:
    folder = next(bucket.glob(f"*/topics/{workload.ARCHIVE.name}-*/0"))
    for suffix, decode in (("manifest", decode_manifest), ("page", decode_page)):
        content = max(folder.rglob(f"*.{suffix}")).read_bytes()
        with _timed(f"decoding a {suffix} of {len(content) / 1000:.0f} KB"):
            decode(content)


def _write_log(directory: Path, runs: Iterable[tuple[list[bytes], int]]) -> Log:
    directory.mkdir()
    writer = LogWriter(directory, 0)
    for batches, repeats in runs:
        writer.append(batches, repeats)
    writer.close(is_kafka=False)
    return _open(directory.parent, directory.name, writer.end_offset)


def _measure_growth(directory: Path, layout: Layout) -> None:
    now_ms = _now_ms()
    groups = [f"group-{number}" for number in range(_COUNT // workload.ORDERS.partitions)]
    streams_log = layout.group_log(workload.STREAMS_GROUP)
    cases = {
        f"{_COUNT:,} committed offsets": (
            CONSUMER_OFFSETS,
            [(commits.group_commit(layout, group, now_ms)[layout.group_log(group)], 1) for group in groups],
        ),
        f"{_COUNT:,} transactional ids": (
            TRANSACTION_STATE,
            [([commits.sink_remains(layout, number, now_ms)], 1) for number in range(_COUNT)],
        ),
        f"{_COUNT:,} tombstones": (
            TRANSACTION_STATE,
            [([commits.sink_tombstone(number, now_ms, now_ms)], 1) for number in range(_COUNT)],
        ),
        "the exactly-once application's commits after a transaction that is open for 15 minutes": (
            CONSUMER_OFFSETS,
            [
                (
                    commits.streams_commit(layout, thread, 0, now_ms)[streams_log],
                    _OPEN_TRANSACTION_MS // workload.COMMIT_INTERVAL_MS,
                )
                for thread in range(workload.STREAMS_THREADS)
            ],
        ),
    }
    for number, (title, (topic, runs)) in enumerate(cases.items()):
        seconds = _replay(_write_log(directory / f"growth-{number}", runs), topic)
        print(f"replaying {title}: {1000 * seconds:.0f} ms", flush=True)


def _measure_truncations(directory: Path, layout: Layout) -> None:
    volume = directory / "cluster" / "broker-0" / "data"
    name, end_offset = next(_logs(volume, workload.EVENTS.name))
    events = _open(volume, name, end_offset)
    with _timed(f"truncating a log with {len(events.producers):,} producers, from a snapshot file"):
        events.truncate_to(end_offset - 1)
    transaction = commits.aborter_commit(layout, 0, _now_ms())[LogName(workload.ATTEMPTS.name, 0)]
    log = _write_log(directory / "long-0", [(transaction, _LONG_SEGMENT_TRANSACTIONS)])
    title = f"truncating an active segment of {log.end_offset:,} batches"
    with _timed(f"{title} without a snapshot"):
        log.truncate_to(log.end_offset - len(transaction))
    log.history.copies.refresh(log.producers, log.active, log.end_offset)
    copied_end = log.end_offset
    log.stage(memoryview(bytearray(commits.script_commit(0, _now_ms()).popitem()[1][0])), 0, _now_ms())
    log.write_staged()
    with _timed(f"{title} with a snapshot in memory"):
        log.truncate_to(copied_end)
