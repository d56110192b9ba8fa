"""Compares the brokers' CPU time and the duration of produce loads with those of an earlier commit or another build.

A machine drifts by several per cent within a minute, and so do two starts of the same program. Both versions therefore
run at the same time and take turns at short loads, and both are started several times.
"""

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.real import earlier, processes
from tests.real.clients import load, raw_client, requests, topics
from tests.real.clients.cluster_view import topic_of
from tests.real.clusters import BROKERS, StrandlineCluster
from tests.real.systems import HOST

from benchmarks import batch_load, deployments

_PAIRS = 12
_TOPIC = b"plain"
_PARTITIONS = range(8)
_KEYED_RECORDS = 300_000


class _Subject(NamedTuple):
    """Running brokers of one version, and the loads for them by title."""

    pids: list[int]
    loads: Mapping[str, Callable[[], object]]


class _Setup(NamedTuple):
    """How brokers are started. Without `tree` and `build`, they run the installed product."""

    flush: str
    has_slow_volumes: bool
    tree: Path | None = None
    build: Path | None = None


class _Cost(NamedTuple):
    """The brokers' CPU time and the duration of a load, in seconds or as ratios."""

    cpu: float
    duration: float


def main(arguments: Sequence[str] | None = None) -> int:
    """Print a table of ratios."""
    options = _parser().parse_args(arguments)
    current = _Setup(options.flush, options.slow_volumes)
    ratios: dict[str, list[_Cost]] = {}
    with earlier.checkout(options.commit) if options.commit else nullcontext() as tree:
        former = current._replace(tree=tree, build=options.build)
        for start in (_one_broker, _three_brokers) * options.starts:
            with start(former) as old, start(current) as new:
                for title in new.loads:
                    ratios.setdefault(title, []).append(_compare(old, new, title))
    print(f"Now / {options.commit or options.build}: median (lowest to highest) of {options.starts} starts\n")
    print(f"| produce, {options.flush} | CPU | duration |\n|---|---|---|")
    for title, costs in ratios.items():
        cpu, duration = map(_summarize, zip(*costs, strict=True))
        print(f"| {title} | {cpu} | {duration} |")
    return 0


def _summarize(ratios: Sequence[float]) -> str:
    return f"{statistics.median(ratios):.3f} ({min(ratios):.3f} to {max(ratios):.3f})"


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.regression", description=__doc__)
    former = parser.add_mutually_exclusive_group(required=True)
    former.add_argument("commit", nargs="?", help="the commit that the installed product is compared with")
    former.add_argument("--build", type=earlier.parse_build, help="compare with this virtual environment")
    parser.add_argument("--starts", type=int, default=5, help="how often both versions are started")
    parser.add_argument("--flush", choices=("Replicated", "Fsync"), default="Replicated")
    parser.add_argument("--slow-volumes", action="store_true", help="simulate cloud volumes; needs root")
    return parser


@contextmanager
def _cluster(setup: _Setup, size: int) -> Iterator[StrandlineCluster]:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="regression-")))
        with earlier.running_from(setup.tree):
            config = deployments.production_settings(setup.build) if setup.has_slow_volumes else {}
            cluster = StrandlineCluster(directory, "Strandline", setup.flush, config, (), size, setup.build)
            if setup.has_slow_volumes:
                stack.enter_context(deployments.running_on_slow_volumes(cluster, directory))
            else:
                stack.callback(cluster.discard)
                cluster.start()
        yield cluster


@contextmanager
def _one_broker(setup: _Setup) -> Iterator[_Subject]:
    with _cluster(setup, 1) as cluster:
        record = load.values()[0]
        with closing(raw_client.RawClient(HOST, cluster.port(0))) as client:
            client.create_topic(_TOPIC, len(_PARTITIONS))
            client.await_writable(_TOPIC, _PARTITIONS, requests.batch([record], int(1000 * time.time())).data)
        target = (HOST, cluster.port(0), _TOPIC, _PARTITIONS)
        sequential_requests = 100 if setup.has_slow_volumes else 500
        loads = {
            "one request at a time": partial(raw_client.alone, *target, record, sequential_requests),
            "one-record requests, pipelined": partial(raw_client.saturated, *target, record, 2_000),
            "16 KB batches, pipelined": partial(raw_client.saturated, *target, 16 * record, 500),
            "1 MB batches, pipelined": partial(raw_client.saturated, *target, 960 * record, 40),
        }
        yield _Subject(cluster.pids_of(0)[:1], loads)


@contextmanager
def _three_brokers(setup: _Setup) -> Iterator[_Subject]:
    with _cluster(setup, BROKERS) as cluster:
        topics.create(cluster, batch_load.TOPIC.decode(), batch_load.PARTITIONS)
        partitions = topic_of(cluster, batch_load.TOPIC.decode())
        cycle = batch_load.bursts(partitions, batch_load.WITH_KEYS_PER_S, keyed=True)
        send = partial(batch_load.send, cluster, cycle, _KEYED_RECORDS)
        pids = [cluster.pids_of(broker)[0] for broker in range(BROKERS)]
        yield _Subject(pids, {"keyed batches of 625 records, three brokers": send})


def _compare(old: _Subject, new: _Subject, title: str) -> _Cost:
    """Return the medians of new / old over pairs of runs. The versions alternate in going first."""
    ratios = []
    for pair in range(_PAIRS):
        if pair % 2:
            old_cost, new_cost = _measure(old, title), _measure(new, title)
        else:
            new_cost, old_cost = _measure(new, title), _measure(old, title)
        ratios.append(_Cost(new_cost.cpu / old_cost.cpu, new_cost.duration / old_cost.duration))
    return _Cost(*map(statistics.median, zip(*ratios, strict=True)))


def _measure(subject: _Subject, title: str) -> _Cost:
    cpu_before_s, began = sum(map(processes.precise_cpu_s, subject.pids)), time.perf_counter()
    subject.loads[title]()
    return _Cost(sum(map(processes.precise_cpu_s, subject.pids)) - cpu_before_s, time.perf_counter() - began)


if __name__ == "__main__":
    sys.exit(main())
