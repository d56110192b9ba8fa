"""Compares the bystander's p99 latency in each disturbance with that at an earlier commit.

A disturbance fills the machine, so the two versions run one after the other, as a pair. The noise is the range of a
version's runs. To save time, a disturbance gets more than `--pairs` pairs only while it looks worse, which means that
every run of the installed product is slower than every run of the commit. If the versions are equal, one disturbance in
70 still looks worse after four pairs. Few pairs can miss a regression that is no larger than the noise.
"""

import argparse
import signal
import statistics
import sys
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.real import earlier
from tests.real.clients.load import LoadError
from tests.real.kafka.kafka_jars import REPOSITORY

from benchmarks import run
from benchmarks.experiment import Experiment, System, Workspace
from benchmarks.experiments.disturbances import EXPERIMENTS

_PAIRS_TO_CONFIRM = 4


class Latencies(NamedTuple):
    """The bystander's p99 in each run of one disturbance."""

    earlier_ms: list[float]
    installed_ms: list[float]

    @property
    def is_worse(self) -> bool:
        """Whether every run of the installed product is slower than every run of the earlier commit."""
        return min(self.installed_ms) > max(self.earlier_ms)

    @property
    def verdict(self) -> str:
        """How the ranges of the two versions relate."""
        if self.is_worse:
            return "WORSE"
        return "lower" if max(self.installed_ms) < min(self.earlier_ms) else "ranges overlap"


def compare(
    measure_earlier: Callable[[], float], measure_installed: Callable[[], float], min_pairs: int
) -> Latencies:
    """Measure pairs of runs. The versions alternate in going first."""
    latencies = Latencies([], [])
    order = [(measure_earlier, latencies.earlier_ms), (measure_installed, latencies.installed_ms)]
    for pairs in range(1, max(min_pairs, _PAIRS_TO_CONFIRM) + 1):
        for measure, samples_ms in order:
            samples_ms.append(measure())
        order.reverse()
        if pairs >= min_pairs and not latencies.is_worse:
            break
    return latencies


def _measure_p99_ms(experiment: Experiment, system: System, tree: Path | None) -> float:
    print("earlier:" if tree else "installed:", end=" ", flush=True)
    with (
        tempfile.TemporaryDirectory(prefix="bench-", dir=REPOSITORY / ".cache") as root,
        earlier.running_from(tree),
    ):
        outcome = run.measure_once(experiment, system, Workspace(Path(root, "run")))
    if outcome.has_failed:
        raise LoadError(f"{experiment.name} failed")
    return outcome.values["p99_ms"]


def _cells(latencies: Latencies) -> str:
    listed = [", ".join(f"{sample_ms:.1f}" for sample_ms in samples_ms) for samples_ms in latencies]
    ratio = statistics.median(latencies.installed_ms) / statistics.median(latencies.earlier_ms)
    return " | ".join([*listed, f"{ratio:.2f}", latencies.verdict])


def main(arguments: Sequence[str]) -> int:
    """Print a table. Return 1 if a disturbance is worse or has failed."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.disturbances_regression", description=__doc__)
    parser.add_argument("commit", help="the commit that the installed product is compared with")
    names = [experiment.name for experiment in EXPERIMENTS]
    parser.add_argument("--only", action="append", choices=names, help="one disturbance; may be repeated")
    parser.add_argument(
        "--pairs", type=int, default=2, help="the minimum number of pairs; default: %(default)s"
    )
    options = parser.parse_args(arguments)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # Unwinding stops the brokers.
    (REPOSITORY / ".cache").mkdir(exist_ok=True)
    lines = [
        f"| disturbance | p99 at {options.commit}, ms | p99 now, ms | ratio of medians | verdict |",
        "|---" * 5 + "|",
    ]
    has_failed = False
    with earlier.checkout(options.commit) as tree:
        for experiment, system in run.plan_run(["disturbances"], options.only, None):
            if system.is_kafka:
                continue
            measure = partial(_measure_p99_ms, experiment, system)
            try:
                latencies = compare(partial(measure, tree), partial(measure, None), options.pairs)
            except LoadError:
                cells = "- | - | - | FAILED"
                has_failed = True
            else:
                cells = _cells(latencies)
                has_failed |= latencies.is_worse
            lines.append(f"| {experiment.name}, {system.label} | {cells} |")
            print(lines[-1], flush=True)
    print("", *lines, sep="\n")
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
