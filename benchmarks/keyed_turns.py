"""Compares `Fsync` with a warm Kafka on small keyed records, in turns, on this disk or on simulated cloud volumes.

All clusters run at once, and each gets the same loads in each round (`turns.py`). A turn sends at a fixed rate for 2 s,
and then 1,000,000 records as fast as possible with 5 and with 20 unacknowledged bursts for each leader. The latencies are
those of all rounds together, and the other figures are medians. The records are deleted after each turn. Kafka does not
sync. Before the first round, Kafka gets tiny batches for two minutes, and every cluster gets two unmeasured turns.
"""

import argparse
import math
import os
import signal
import statistics
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.real import earlier
from tests.real.children import wait_until
from tests.real.clients import topics
from tests.real.clients.cluster_view import topic_of
from tests.real.clusters import BROKERS, Cluster

from benchmarks import batch_load, controls, deployments, environment, report, turns
from benchmarks.experiment import (
    FSYNC,
    KAFKA,
    REPLICATED,
    Experiment,
    Row,
    System,
    Values,
    Workspace,
    percentile,
)
from benchmarks.experiments import small_records
from benchmarks.experiments.small_records import PACED_PER_S, STORED_RECORD_BYTES, Run

_TOPIC = batch_load.TOPIC.decode()
_PACED_S = 2
_UNPACED_RECORDS = 1_000_000
_WINDOWS = (5, 20)
_UNMEASURED_TURNS = 2
"""These give a broker the time to create its journal, and Kafka's JIT compiler the measured sizes of batches."""
_DEFAULT_SEGMENT_MS = "604800000"
_PROMPT_DELETION = {"log.retention.check.interval.ms": "500"}
_KAFKA_PROMPT_DELETION = {"log.segment.delete.delay.ms": "0", "log.initial.task.delay.ms": "0"}

_EXPERIMENT = Experiment(
    name="keyed-turns",
    title="Small keyed records, in turns",
    method=__doc__.partition("\n\n")[2].replace("\n", " "),
    rows=(
        Row("paced_per_s", "fixed rate: achieved", "records/s"),
        Row("p50_ms", "fixed rate: latency p50", "ms"),
        Row("p99_ms", "fixed rate: latency p99", "ms"),
        Row("paced_cpu", "fixed rate: CPU of all brokers", "s/million"),
        *(
            row
            for window in _WINDOWS
            for row in (
                Row(f"per_s_{window}", f"{window} in flight: rate", "records/s"),
                Row(f"cpu_{window}", f"{window} in flight: CPU of all brokers", "s/million"),
                Row(f"machine_{window}", f"{window} in flight: load of the machine", "%"),
            )
        ),
        Row("jit_percent", "JIT share", "%"),
        Row("journals", "brokers with a journal", ""),
    ),
)


class _Turn(NamedTuple):
    paced: Run
    unpaced_by_window: dict[int, Run]


def main(arguments: Sequence[str]) -> None:
    """Measure, and print the table."""
    options = _parse(arguments)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # Unwinding stops the brokers.
    builds: dict[System, Path | None] = {FSYNC: None, KAFKA: None}
    if options.before:
        builds = {replace(FSYNC, label="Fsync before"): options.before} | builds
    if options.replicated:
        builds[REPLICATED] = None
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        stack.enter_context(deployments.default_writeback())
        clusters = {}
        for system, build in builds.items():
            workspace = Workspace(Path(tempfile.mkdtemp(dir=root)), build=build)
            clusters[system.label] = stack.enter_context(_running(system, workspace, options.cloud))
        small_records.warm_up(clusters[KAFKA.label], small_records.WARM_UP_S)
        takers = {
            label: partial(_take_turn, cluster, root, options.rate) for label, cluster in clusters.items()
        }
        turns.alternate(takers, _UNMEASURED_TURNS)
        columns = {
            label: _summarize(taken) for label, taken in turns.alternate(takers, options.rounds).items()
        }
        for label in clusters.keys() - {KAFKA.label}:
            columns[label]["journals"] = deployments.count_journals(clusters[label])
        run = environment.this_run("python -m benchmarks.keyed_turns", root)
    volumes = "simulated cloud volumes" if options.cloud else "the local disk"
    print(f"{run.commit}, {run.form} form, {options.rounds} rounds on {volumes} of {run.machine}\n")
    print(report.section(_EXPERIMENT, columns))


@contextmanager
def _running(system: System, workspace: Workspace, on_cloud_volumes: bool) -> Iterator[Cluster]:
    own = _KAFKA_PROMPT_DELETION if system.is_kafka else deployments.production_settings(workspace.build)
    config = _PROMPT_DELETION | own
    with ExitStack() as stack:
        if on_cloud_volumes:
            cluster = workspace.new_cluster(system, config)
            stack.enter_context(
                deployments.running_on_slow_volumes(cluster, workspace.directory, in_files=True)
            )
        else:
            cluster = stack.enter_context(workspace.cluster(system, config))
        topics.create(cluster, _TOPIC, batch_load.PARTITIONS)
        yield cluster


def _take_turn(cluster: Cluster, directory: Path, paced_per_s: int) -> _Turn:
    partitions = topic_of(cluster, _TOPIC)

    def send(records: int, per_s: float, window: int) -> Run:
        cycle = batch_load.bursts(partitions, min(per_s, batch_load.WITH_KEYS_PER_S), keyed=True)
        os.sync()  # A load must not pay for the dirty pages of the previous one.
        controls.recycle_memory(directory, BROKERS * records * STORED_RECORD_BYTES)
        return small_records.send(cluster, cycle, records, per_s, window)

    paced = send(_PACED_S * paced_per_s, paced_per_s, min(_WINDOWS))
    turn = _Turn(paced, {window: send(_UNPACED_RECORDS, math.inf, window) for window in _WINDOWS})
    _delete_records(cluster)
    return turn


def _delete_records(cluster: Cluster) -> None:
    """Free the space before the next turn, so that no cluster is measured during another's deletion."""
    directories = [cluster.data_directory(broker) for broker in range(cluster.size)]
    segments = [
        path
        for directory in directories
        for path in directory.glob(f"{_TOPIC}-*/*.log")
        if path.stat().st_size
    ]
    partitions = topic_of(cluster, _TOPIC)

    def try_deletion() -> bool:
        # Only closed segments are deleted, and Kafka closes a segment only for a new record.
        batch_load.send(cluster, batch_load.bursts(partitions, PACED_PER_S, keyed=True), 1)
        topics.delete_records(cluster, _TOPIC, batch_load.PARTITIONS)
        return not any(path.exists() for path in segments)

    topics.set_config(cluster, _TOPIC, "segment.ms", "1000")
    wait_until(try_deletion, "the deletion of segments", poll_s=0.3)
    topics.set_config(cluster, _TOPIC, "segment.ms", _DEFAULT_SEGMENT_MS)


def _summarize(taken: Sequence[_Turn]) -> Values:
    def cpu_s_per_million(runs: Sequence[Run]) -> float:
        return statistics.median(1e6 * run.cpu_s / run.sent.records for run in runs)

    latencies_s = [latency_s for turn in taken for latency_s in turn.paced.sent.latencies_s]
    values = {f"p{percent}_ms": 1000 * percentile(latencies_s, percent) for percent in (50, 99)}
    values["paced_per_s"] = statistics.median(turn.paced.per_s for turn in taken)
    values["paced_cpu"] = cpu_s_per_million([turn.paced for turn in taken])
    values["jit_percent"] = statistics.median(turn.paced.jit_percent for turn in taken)
    for window in _WINDOWS:
        runs = [turn.unpaced_by_window[window] for turn in taken]
        values[f"per_s_{window}"] = statistics.median(run.per_s for run in runs)
        values[f"cpu_{window}"] = cpu_s_per_million(runs)
        values[f"machine_{window}"] = statistics.median(run.machine_percent for run in runs)
    return values


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.keyed_turns", description=__doc__)
    parser.add_argument("--rounds", type=int, default=10, help="default: 10")
    parser.add_argument(
        "--rate",
        type=int,
        default=PACED_PER_S,
        help="the fixed rate, which every system must sustain; default: %(default)s",
    )
    parser.add_argument("--before", type=earlier.parse_build, help="a virtual environment to compare with")
    parser.add_argument("--replicated", action="store_true", help="also measure `Replicated`")
    parser.add_argument("--cloud", action="store_true", help="use simulated cloud volumes, which needs root")
    return parser.parse_args(arguments)


if __name__ == "__main__":
    main(sys.argv[1:])
