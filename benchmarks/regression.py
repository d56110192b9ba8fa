"""Compares the brokers' CPU time for produce requests with that of an earlier commit.

A machine drifts by several per cent within a minute, and so do two starts of the same program. Both versions therefore
run at the same time and take turns at short loads, and both are started several times.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks import batch_load, earlier, load, processes, raw_client, requests, topics
from benchmarks.cluster_view import topic_of
from benchmarks.clusters import BROKERS, StrandlineCluster
from benchmarks.systems import HOST, Strandline

_PAIRS = 12
_TOPIC = b"plain"
_PARTITIONS = range(8)
_KEYED_RECORDS = 300_000


class _Subject(NamedTuple):
    """Running brokers of one version, and the loads for them by title."""

    pids: list[int]
    loads: Mapping[str, Callable[[], object]]


def main(arguments: Sequence[str] | None = None) -> int:
    """Print a table of ratios."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.regression", description=__doc__)
    parser.add_argument("commit", help="the commit that the installed product is compared with")
    parser.add_argument("--starts", type=int, default=5, help="how often both versions are started")
    options = parser.parse_args(arguments)
    ratios: dict[str, list[float]] = {}
    setups: tuple[Callable[[Path | None], AbstractContextManager[_Subject]], ...] = (
        _one_broker,
        _three_brokers,
    )
    with earlier.checkout(options.commit) as former:
        for start in setups * options.starts:
            with start(former) as old, start(None) as new:
                for title in new.loads:
                    ratios.setdefault(title, []).append(_compare(old, new, title))
    print(
        f"| produce | CPU now / at {options.commit}, median of {options.starts} starts | lowest | highest |"
    )
    print("|---|---|---|---|")
    for title, found in ratios.items():
        print(f"| {title} | {statistics.median(found):.3f} | {min(found):.3f} | {max(found):.3f} |")
    return 0


@contextmanager
def _one_broker(tree: Path | None) -> Iterator[_Subject]:
    with tempfile.TemporaryDirectory(prefix="regression-") as directory:
        broker = Strandline(Path(directory), "Replicated")
        try:
            broker.prepare()
            with earlier.running_from(tree):
                broker.start()
            record = load.values()[0]
            with closing(raw_client.RawClient(HOST, broker.port)) as client:
                client.create_topic(_TOPIC, len(_PARTITIONS))
                client.await_writable(
                    _TOPIC, _PARTITIONS, requests.batch([record], int(1000 * time.time())).data
                )
            target = (HOST, broker.port, _TOPIC, _PARTITIONS)
            loads = {
                "one request at a time": partial(raw_client.alone, *target, record, 500),
                "one-record requests, pipelined": partial(raw_client.saturated, *target, record, 2_000),
                "16 KB batches, pipelined": partial(raw_client.saturated, *target, 16 * record, 500),
            }
            yield _Subject(broker.broker_pids()[:1], loads)
        finally:
            broker.discard()


@contextmanager
def _three_brokers(tree: Path | None) -> Iterator[_Subject]:
    with tempfile.TemporaryDirectory(prefix="regression-") as directory:
        cluster = StrandlineCluster(Path(directory), "Strandline", "Replicated")
        try:
            with earlier.running_from(tree):
                cluster.start()
            topics.create(cluster, batch_load.TOPIC.decode(), batch_load.PARTITIONS)
            partitions = topic_of(cluster, batch_load.TOPIC.decode())
            cycle = batch_load.bursts(partitions, batch_load.WITH_KEYS_PER_S, keyed=True)
            send = partial(batch_load.send, cluster, cycle, _KEYED_RECORDS)
            pids = [cluster.pids_of(broker)[0] for broker in range(BROKERS)]
            yield _Subject(pids, {"keyed batches of 625 records, three brokers": send})
        finally:
            cluster.discard()


def _compare(old: _Subject, new: _Subject, title: str) -> float:
    """Return the median of new / old over pairs of runs. The versions alternate in going first."""
    ratios = []
    for pair in range(_PAIRS):
        if pair % 2:
            old_s, new_s = _cpu_s(old, title), _cpu_s(new, title)
        else:
            new_s, old_s = _cpu_s(new, title), _cpu_s(old, title)
        ratios.append(new_s / old_s)
    return statistics.median(ratios)


def _cpu_s(subject: _Subject, title: str) -> float:
    before = sum(map(processes.precise_cpu_s, subject.pids))
    subject.loads[title]()
    return sum(map(processes.precise_cpu_s, subject.pids)) - before


if __name__ == "__main__":
    sys.exit(main())
