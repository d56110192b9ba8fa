"""Compares the CPU of running clusters by giving each the same short load in turn.

A *turn* is one load on one cluster, while the other clusters are idle. A *round* has one turn for each cluster. It takes
only seconds, so a drift in the machine's speed affects all clusters of a round alike.
"""

import math
import os
import statistics
import time
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from tests.real import processes


class Turn(NamedTuple):
    """The cost of one turn."""

    cores: float
    """The brokers' CPU seconds per second of load, without JIT compilation."""
    compiler_cores: float
    machine_percent: float
    """The busy share of all cores, which includes the clients and the idle clusters."""

    @property
    def jit_percent(self) -> float:
        """The JIT share: what JIT compilation adds to the brokers' CPU."""
        return 100 * self.compiler_cores / self.cores


class Ratio(NamedTuple):
    """The CPU of one cluster divided by that of another. `lowest` and `highest` are the ratios of single rounds."""

    value: float
    standard_error: float
    lowest: float
    highest: float

    def __str__(self) -> str:
        return f"{self.value:.3f} ± {self.standard_error:.3f} ({self.lowest:.2f} to {self.highest:.2f})"


def measure(pids: Sequence[int], load: Callable[[], object], duration_s: float) -> Turn:
    """Run a load that is planned to take `duration_s`. Raises OSError if one of the processes has exited."""
    compiler_before_s = sum(map(processes.compiler_cpu_s, pids))
    cpu_before_s = sum(map(processes.precise_cpu_s, pids))
    began, machine_before_s = time.monotonic(), processes.machine_cpu_s()
    load()
    machine_cores = (processes.machine_cpu_s() - machine_before_s) / (time.monotonic() - began)
    cpu_s = sum(map(processes.precise_cpu_s, pids)) - cpu_before_s
    compiler_s = sum(map(processes.compiler_cpu_s, pids)) - compiler_before_s
    # Dividing by the elapsed time would make a cluster that falls behind look cheaper.
    return Turn(
        cores=(cpu_s - compiler_s) / duration_s,
        compiler_cores=compiler_s / duration_s,
        machine_percent=100 * machine_cores / (os.cpu_count() or 1),
    )


def alternate[T](take_turn_by_name: Mapping[str, Callable[[], T]], rounds: int) -> dict[str, list[T]]:
    """Return the turns of each cluster. Every second round reverses the order, which cancels a drift."""
    turns: dict[str, list[T]] = {name: [] for name in take_turn_by_name}
    order = list(take_turn_by_name)
    for _ in range(rounds):
        for name in order:
            turns[name].append(take_turn_by_name[name]())
        order.reverse()
    return turns


def mean(turns: Sequence[Turn]) -> Turn:
    """Return the mean of each field."""
    return Turn(*map(statistics.fmean, zip(*turns, strict=True)))


def ratio(turns: Sequence[Turn], reference: Sequence[Turn]) -> Ratio:
    """Compare at least two rounds. The value is the ratio of the totals, because a median would omit periodic work."""
    by_round = [turn.cores / other.cores for turn, other in zip(turns, reference, strict=True)]
    standard_error = statistics.stdev(by_round) / math.sqrt(len(by_round))
    return Ratio(mean(turns).cores / mean(reference).cores, standard_error, min(by_round), max(by_round))
