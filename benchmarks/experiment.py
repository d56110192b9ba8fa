"""The description of an experiment, and the environment in which the runner executes it."""

import math
import os
import statistics
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, cast

from tests.real.clusters import BROKERS, Cluster, KafkaCluster, StrandlineCluster
from tests.real.old_cluster import builder
from tests.real.tls_listener import TlsListener

Values = dict[str, float]
"""Measured values by `Row.key`. A value that could not be measured is omitted."""

_JVM_WARM_UP_ROUNDS = 3
_COUNTED_ROUNDS = 3
_QUICK_DIVISOR = 10
_QUICK_MAX_S = 3


class IncompleteError(Exception):
    """A long measurement failed. `values` holds the results of the loads that had finished."""

    def __init__(self, values: Values) -> None:
        super().__init__(f"only {len(values)} values were measured")
        self.values = values


@dataclass(frozen=True, slots=True)
class System:
    """One column of a table: a product and its durability."""

    label: str
    is_kafka: bool = False
    syncs: bool = False
    """Whether a record is acknowledged only after it is synced to disk."""

    @property
    def flush(self) -> str:
        """The value of Strandline's `--flush` option."""
        return "Fsync" if self.syncs else "Replicated"


REPLICATED = System("Strandline Replicated")
FSYNC = System("Strandline Fsync", syncs=True)
KAFKA = System("Kafka", is_kafka=True)


@dataclass(frozen=True, slots=True)
class Row:
    """One row of a table."""

    key: str
    title: str
    unit: str


class SharedClusters:
    """Keeps clusters running from one measurement to the next, so that Kafka warms up only once."""

    def __init__(self, workspace: Workspace) -> None:
        self._workspace = workspace
        self._stack = ExitStack()
        self._running: dict[object, Any] = {}

    def ensure_running[T](self, start: Callable[[Workspace], AbstractContextManager[T]]) -> T:
        """Return the cluster that `start` runs. Only the first call starts it."""
        if start not in self._running:
            directory = Path(
                self._stack.enter_context(tempfile.TemporaryDirectory(dir=self._workspace.directory))
            )
            self._running[start] = self._stack.enter_context(
                start(replace(self._workspace, directory=directory))
            )
        return cast("T", self._running[start])

    def close(self) -> None:
        """Stop the clusters, and delete their data."""
        self._running.clear()
        self._stack.close()


@dataclass(frozen=True, slots=True)
class Workspace:
    """The resources of one measurement. The runner deletes `directory` afterwards."""

    directory: Path
    quick: bool = False
    """Whether loads are cut to a tenth, to check that everything runs."""
    build: Path | None = None
    """The virtual environment whose Strandline `new_cluster` runs. None selects that of this interpreter."""
    shared: SharedClusters | None = None
    age_ms: int | None = None
    """With an age, Strandline starts from the cluster that `tests.real.old_cluster` builds, instead of an empty one."""

    def share[T](self, start: Callable[[Workspace], AbstractContextManager[T]]) -> AbstractContextManager[T]:
        """Run a cluster for a block. If the runner shares clusters, it keeps running afterwards."""
        return nullcontext(self.shared.ensure_running(start)) if self.shared else start(self)

    def scaled(self, amount: int) -> int:
        """Return the size of a load for this run."""
        return max(1, amount // _QUICK_DIVISOR) if self.quick else amount

    def seconds(self, duration_s: int) -> int:
        """Return the duration of a load for this run."""
        return min(math.ceil(duration_s / _QUICK_DIVISOR), _QUICK_MAX_S) if self.quick else duration_s

    def medians(self, system: System, measure: Callable[[], Values], *, brief: bool = False) -> Values:
        """Warm the system up with `measure`, then return the median of each value over the counted rounds.

        `brief` gives Strandline two rounds and no warm-up, for an experiment that has several passes.
        """
        if self.quick:
            warm_up, counted = 0, 1
        elif system.is_kafka:
            warm_up, counted = _JVM_WARM_UP_ROUNDS, _COUNTED_ROUNDS
        else:
            warm_up, counted = (0, 2) if brief else (1, _COUNTED_ROUNDS)
        rounds = []
        for _ in range(warm_up + counted):
            os.sync()  # A round must not pay for the dirty pages of the previous one.
            rounds.append(measure())
        return medians(rounds[warm_up:])

    def new_cluster(
        self,
        system: System,
        config: Mapping[str, str] | None = None,
        *,
        size: int = BROKERS,
        tls: TlsListener | None = None,
        options: Sequence[str] = (),
    ) -> Cluster:
        """Return a cluster that is not started. `config` holds broker settings, and `options` are for `strandline dev`."""
        if system.is_kafka:
            synced = {"log.flush.interval.messages": "1"} if system.syncs else {}
            return KafkaCluster(self.directory, system.label, {**synced, **(config or {})}, size, tls)
        if self.age_ms is not None:
            builder.build(self.directory / "data", self.age_ms, brokers=size)
            os.sync()
        options = [*options, *(tls.strandline_options() if tls else [])]
        return StrandlineCluster(
            self.directory, system.label, system.flush, config, options, size, self.build
        )

    @contextmanager
    def cluster(
        self, system: System, config: Mapping[str, str] | None = None, tls: TlsListener | None = None
    ) -> Iterator[Cluster]:
        """Run a new cluster of three brokers for the duration of the block."""
        cluster = self.new_cluster(system, config, tls=tls)
        try:
            cluster.start()
            yield cluster
        finally:
            cluster.discard()


@dataclass(frozen=True, slots=True)
class Experiment:
    """A method, the rows of its table, and the function that measures one column."""

    name: str
    title: str
    method: str
    rows: tuple[Row, ...]
    measure: Callable[[System, Workspace], Values] | None = None
    """None if another command measures the values."""
    suites: Mapping[str, tuple[System, ...]] = field(default_factory=dict)
    """The systems that each suite of `benchmarks.run` measures."""
    passes: int = 1
    """How often each Strandline system is measured. Every second pass reverses the order, which cancels a drift."""
    shares_kafka: bool = False
    """Whether the experiment uses `benchmarks.warm_kafka`. The runner stops that cluster before any other experiment."""
    limit_s: int = 0
    """The time after which the runner abandons one column, or 0 for no limit."""


def medians(rounds: Sequence[Values]) -> Values:
    """Return the median of each value that all rounds have."""
    keys = [key for key in rounds[0] if all(key in values for values in rounds)]
    return {key: statistics.median(values[key] for values in rounds) for key in keys}


def prefixed(prefix: str, values: Values) -> Values:
    """Return the values with keys of the form `prefix_key`."""
    return {f"{prefix}_{key}": value for key, value in values.items()}


def percentile(samples: Sequence[float], percent: float) -> float:
    """Return the smallest sample that more than `percent` per cent of the samples do not exceed."""
    ordered = sorted(samples)
    return ordered[min(len(ordered) - 1, int(len(ordered) * percent / 100))]
