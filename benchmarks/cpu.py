"""Measures the CPU time (user and system) that brokers use during a block of code."""

import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field

from tests.real import processes
from tests.real.clusters import Cluster
from tests.real.systems import Broker, BrokerFailedError


@dataclass(slots=True)
class CpuUse:
    """The result of a measured block. It is filled in when the block ends."""

    brokers_s: list[float] = field(default_factory=list)
    elapsed_s: float = 0.0

    @property
    def total_s(self) -> float:
        """CPU seconds of all brokers."""
        return sum(self.brokers_s)


def of_broker(broker: Broker) -> AbstractContextManager[CpuUse]:
    """Measure a single broker without its supervisor. Raises BrokerFailedError if it restarts."""
    return _measure(broker, lambda: [broker.broker_pids()])


def of_cluster(cluster: Cluster) -> AbstractContextManager[CpuUse]:
    """Measure each broker of a cluster. Raises BrokerFailedError if one of them restarts."""
    return _measure(cluster, lambda: [cluster.pids_of(broker) for broker in range(cluster.size)])


@contextmanager
def _measure(system: Broker | Cluster, process_trees: Callable[[], list[list[int]]]) -> Iterator[CpuUse]:
    use = CpuUse()
    trees = process_trees()
    before = [processes.cpu_s(pids) for pids in trees]
    began = time.perf_counter()
    yield use
    use.elapsed_s = time.perf_counter() - began
    if [pids[0] for pids in process_trees()] != [pids[0] for pids in trees]:
        raise BrokerFailedError(
            f"a broker of {system.label} restarted during the measurement: {system.tail()}"
        )
    use.brokers_s = [processes.cpu_s(pids) - earlier for pids, earlier in zip(trees, before, strict=True)]
