"""Compares the CPU of the installed product with the uncompiled working tree, a warm Kafka and an earlier commit.

The clusters run at the same time, and take turns at the loads of the `production` experiment (see `benchmarks.turns`).
Idle clusters also use CPU, so the two flush modes are measured one after the other, beside the same Kafka.
"""

from __future__ import annotations

import argparse
import os
import shlex
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks import (
    cpu_profile,
    earlier,
    environment,
    java_clients,
    page,
    processes,
    results,
    topics,
    turns,
)
from benchmarks.clusters import BROKERS, Cluster
from benchmarks.experiment import FSYNC, KAFKA, REPLICATED, System, Values, Workspace, prefixed
from benchmarks.experiments import production
from benchmarks.experiments.production import BULK, LOADS, SMALL, Load
from benchmarks.experiments.side_by_side import (
    EXPERIMENT,
    JVM_PASS_S,
    MAX_JVM_PASSES,
    TURN_S,
    WARM_JIT_SHARE,
    WARM_UP_S,
)
from benchmarks.java_clients import Services, Shape
from benchmarks.kafka_jars import REPOSITORY, KafkaUnavailableError, ensure_jars
from benchmarks.tls_listener import TlsListener

# The names of the clusters, in the output and in the keys of the values.
_INSTALLED, _UNCOMPILED, _EARLIER, _KAFKA = "installed", "uncompiled", "earlier", "kafka"
_SYSTEMS = {system.flush: system for system in (REPLICATED, FSYNC)}
# The JIT compiler needs many requests. On a slow machine, higher rates would only make the requests larger.
_JVM_WARM_UP_LOADS = (BULK._replace(records_per_s=1500), SMALL._replace(records_per_s=400))
_PROFILED_S = 4
_IDLE_S = 10
"""A multiple of the consumers' commit interval."""
_MAX_WAIT_S = 7200
_SATURATED_PERCENT = 85


class _Subject(NamedTuple):
    """A running cluster and its listener."""

    name: str
    cluster: Cluster
    tls: TlsListener


def main(arguments: Sequence[str]) -> None:
    """Print each load's result when it is measured, and record each flush mode when it is complete."""
    parser = _parser()
    options = parser.parse_args(arguments)
    if options.rounds < 2 or min(options.rates) < 1:
        parser.error("--rounds must be at least 2, and each rate at least 1")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # Unwinding stops the brokers.
    cache = REPOSITORY / ".cache"
    try:
        ensure_jars()
        environment.require_disk(cache)
    except (environment.NotADiskError, KafkaUnavailableError) as error:
        parser.error(str(error))
    is_recorded = not (options.quick or options.without or options.no_record)
    command = _measuring_command(parser.prog, options)
    if is_recorded:
        results.require_compiled(environment.this_run(command, cache))

    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-", dir=cache)))
        trees: dict[str, Path | None] = {_INSTALLED: None}
        if options.commit:
            trees[_EARLIER] = stack.enter_context(earlier.checkout(options.commit))
        shared = []
        if _KAFKA not in options.without:
            shared.append(stack.enter_context(_warm_kafka(Workspace(root / _KAFKA, options.quick))))
        if options.wait_for:
            wait_for_file(options.wait_for)
        if _UNCOMPILED not in options.without:
            earlier.compile_scanner(REPOSITORY)
            trees[_UNCOMPILED] = REPOSITORY

        run = environment.this_run(command, cache)
        print(f"{_INSTALLED}: {run.commit}, {run.form} form, on {run.machine}", flush=True)
        columns = {}
        for flush in [options.flush] if options.flush else _SYSTEMS:
            system, workspace = _SYSTEMS[flush], Workspace(root / flush, options.quick)
            with _strandline_clusters(trees, system, workspace) as subjects:
                comparison = _Comparison([*subjects, *shared], flush, workspace, options.rounds)
                columns[system.label] = results.Column(run, comparison.measure(options.rates))
            if is_recorded:
                results.record({EXPERIMENT.name: columns})
    print(f"\n{page.table(EXPERIMENT, columns)}")


class _Comparison:
    """Measures all loads for one flush mode. The first subject is the installed product."""

    def __init__(self, subjects: Sequence[_Subject], flush: str, workspace: Workspace, rounds: int) -> None:
        self._subjects = subjects
        self._flush = flush
        self._workspace = workspace
        self._rounds = rounds
        self._pids = [production.broker_pids(subject.cluster) for subject in subjects]

    def measure(self, rates: Sequence[int]) -> Values:
        """Return the values for the page. The comparison with an earlier commit is only printed."""
        small, services, bulk = (
            load._replace(records_per_s=rate) for load, rate in zip(LOADS, rates, strict=True)
        )
        with self._warm_clients(services) as clients:
            values = self._measure_load(clients, services)
            values |= self._measure_load(clients, small)
            values |= prefixed("idle", self._measure_idle())
            # The profile comes last, because its load changes the random sequence of only one cluster's clients.
            values |= prefixed("profile", self._profile(clients, services))
        with self._warm_clients(bulk) as clients:
            values |= self._measure_load(clients, bulk)
            self._profile(clients, bulk)
        if any(subject.name == _UNCOMPILED for subject in self._subjects):
            factors = [1 / values[f"{load.name}_to_{_UNCOMPILED}"] for load in LOADS]
            values["uncompiled_factor"] = statistics.geometric_mean(factors)
        return {row.key: values[row.key] for row in EXPERIMENT.rows if row.key in values}

    @contextmanager
    def _warm_clients(self, load: Load) -> Iterator[Services]:
        topic = f"{self._flush}-{load.name}"
        with _clients(self._subjects, topic, load.shape, self._workspace.directory) as clients:
            os.sync()
            for index in range(len(self._subjects)):
                clients.send(
                    load.records_per_s * self._workspace.seconds(WARM_UP_S), load.records_per_s, index
                )
            yield clients

    def _measure_load(self, clients: Services, load: Load) -> Values:
        turn_s = self._workspace.seconds(TURN_S)
        take_turn_by_name = {}
        for index, subject in enumerate(self._subjects):
            send = partial(clients.send, load.records_per_s * turn_s, load.records_per_s, index)
            take_turn_by_name[subject.name] = partial(turns.measure, self._pids[index], send, turn_s)
        turns_by_name = turns.alternate(take_turn_by_name, self._rounds)
        print(f"\n{self._flush}, {load.name}, {load.records_per_s} records/s, {self._rounds} rounds")
        _print_turns(turns_by_name)
        return prefixed(load.name, {"per_s": load.records_per_s, **summarize(turns_by_name)})

    def _measure_idle(self) -> Values:
        """Return the CPU and memory of each cluster while its clients are connected and send no records."""
        duration_s = self._workspace.seconds(_IDLE_S)
        before_s = [processes.cpu_s_without_compiler(pids) for pids in self._pids]
        time.sleep(duration_s)
        print(f"\n{self._flush}, no records")
        values: Values = {}
        for subject, pids, start_s in zip(self._subjects, self._pids, before_s, strict=True):
            cores = (processes.cpu_s_without_compiler(pids) - start_s) / duration_s
            rss_mb = processes.memory(pids).rss / BROKERS / 1e6
            print(f"  {subject.name:10} {cores:6.3f} cores, {rss_mb:.0f} MB per broker", flush=True)
            values |= prefixed(subject.name, {"cores": cores, "rss_mb": rss_mb})
        return values

    def _profile(self, clients: Services, load: Load) -> Values:
        duration_s = self._workspace.seconds(_PROFILED_S)
        # The load is a second longer, because `perf` starts late and must not sample an idle cluster.
        send = partial(clients.send, load.records_per_s * (duration_s + 1), load.records_per_s)
        parts = cpu_profile.split(self._pids[0], send, duration_s, self._workspace.directory)
        listed = ", ".join(f"{part} {percent:.1f} %" for part, percent in sorted(parts.items()))
        print(f"\n{self._flush}, {load.name}, profile of {_INSTALLED}: {listed or 'omitted'}", flush=True)
        return parts


def summarize(turns_by_name: Mapping[str, Sequence[turns.Turn]]) -> Values:
    """Return the CPU of each cluster, the installed product's ratio to it, and the highest load of the machine."""
    values = {"machine_percent": max(turns.mean(taken).machine_percent for taken in turns_by_name.values())}
    for name, taken in turns_by_name.items():
        ratio = turns.ratio(turns_by_name[_INSTALLED], taken)
        values[f"{name}_cores"] = turns.mean(taken).cores
        values[f"{name}_compiler_cores"] = turns.mean(taken).compiler_cores
        values[f"to_{name}"] = ratio.value
        values[f"to_{name}_error"] = ratio.standard_error
    return values


def _print_turns(turns_by_name: Mapping[str, Sequence[turns.Turn]]) -> None:
    print("  cluster     cores    JIT  machine  installed / cluster ± standard error (range of the rounds)")
    for name, taken in turns_by_name.items():
        mean = turns.mean(taken)
        line = f"  {name:10} {mean.cores:6.3f} {mean.compiler_cores:6.3f} {mean.machine_percent:6.0f} %"
        if name != _INSTALLED:
            line += f"  {turns.ratio(turns_by_name[_INSTALLED], taken)}"
        if mean.machine_percent > _SATURATED_PERCENT:
            line += "  SATURATED: lower --rates"
        print(line, flush=True)


@contextmanager
def _running(name: str, system: System, directory: Path) -> Iterator[_Subject]:
    tls = TlsListener(directory, BROKERS)
    with Workspace(directory).cluster(system, tls=tls) as cluster:
        yield _Subject(name, cluster, tls)


@contextmanager
def _strandline_clusters(
    trees: Mapping[str, Path | None], system: System, workspace: Workspace
) -> Iterator[list[_Subject]]:
    with ExitStack() as stack:
        subjects = []
        for name, tree in trees.items():
            with earlier.running_from(tree):
                subjects.append(stack.enter_context(_running(name, system, workspace.directory / name)))
        yield subjects


@contextmanager
def _warm_kafka(workspace: Workspace) -> Iterator[_Subject]:
    """Run a Kafka whose JIT compiler has nearly finished with both kinds of load.

    Each pass has a new topic and new clients, as the measurement has, because these make a JVM discard compiled code.
    """
    with _running(_KAFKA, KAFKA, workspace.directory) as kafka:
        for number in range(1 if workspace.quick else MAX_JVM_PASSES):
            shares = [_warm_up(kafka, load, number, workspace) for load in _JVM_WARM_UP_LOADS]
            if max(shares) < WARM_JIT_SHARE:
                break
        else:
            print("Kafka's JIT compiler is still busy, so the ratios favor Strandline", flush=True)
        yield kafka


def _warm_up(kafka: _Subject, load: Load, number: int, workspace: Workspace) -> float:
    """Run a load, and return the JIT compiler's CPU divided by the brokers' other CPU."""
    topic, duration_s = f"warm-up-{load.name}-{number}", workspace.seconds(JVM_PASS_S)
    with _clients([kafka], topic, load.shape, workspace.directory) as clients:
        send = partial(clients.send, workspace.scaled(load.records_per_s * duration_s), load.records_per_s)
        turn = turns.measure(production.broker_pids(kafka.cluster), send, duration_s)
    share = turn.compiler_cores / turn.cores
    print(f"{topic}: JIT compilation adds {share:.0%} to Kafka's CPU", flush=True)
    return share


@contextmanager
def _clients(subjects: Sequence[_Subject], topic: str, shape: Shape, directory: Path) -> Iterator[Services]:
    """Run the clients of a new topic on all clusters, in one JVM."""
    for subject in subjects:
        topics.create(subject.cluster, topic, shape.partitions)
    certificates = directory / "trusted.pem"
    certificates.write_text("".join(subject.tls.certificate.read_text() for subject in subjects))
    bootstraps = ";".join(subject.tls.bootstrap for subject in subjects)
    with java_clients.services(bootstraps, topic, shape, certificates) as clients:
        yield clients
    # Kafka outlives the other clusters, and must not pay for more idle partitions than they do.
    for subject in subjects:
        topics.delete(subject.cluster, topic)


def wait_for_file(path: Path) -> None:
    """Wait until the user creates a file, to report that the machine is idle."""
    print(f"waiting for {path}", flush=True)
    for _ in range(_MAX_WAIT_S):
        if path.exists():
            return
        time.sleep(1)
    raise SystemExit(f"{path} was not created within {_MAX_WAIT_S} s")


def _measuring_command(program: str, options: argparse.Namespace) -> str:
    """Return the command with the options that affect the values, including their defaults."""
    arguments = ["--rates", *map(str, options.rates), "--rounds", str(options.rounds)]
    if options.commit:
        arguments += ["--commit", options.commit]
    return f"{program} {shlex.join(arguments)}"


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.side_by_side", description=__doc__)
    parser.add_argument("--commit", help="also compare with the uncompiled source of this commit")
    parser.add_argument("--flush", choices=_SYSTEMS, help="measure only this flush mode")
    parser.add_argument(
        "--rates",
        type=int,
        nargs=len(LOADS),
        default=[45, 150, 500],
        metavar=("SMALL", "SERVICES", "BULK"),
        help="records a second; the default of %(default)s is for two slow cores",
    )
    parser.add_argument(
        "--rounds", type=int, default=6, help="turns for each cluster and load; default: %(default)s"
    )
    parser.add_argument(
        "--without",
        action="append",
        default=[],
        choices=(_KAFKA, _UNCOMPILED),
        help="omit a cluster, and record nothing; may be repeated",
    )
    parser.add_argument(
        "--wait-for",
        type=Path,
        metavar="FILE",
        help="after Kafka's warm-up, which needs no idle machine, wait until this file exists",
    )
    parser.add_argument("--quick", action="store_true", help="check with short loads, and record nothing")
    parser.add_argument("--no-record", action="store_true", help="only print the results")
    return parser


if __name__ == "__main__":
    main(sys.argv[1:])
