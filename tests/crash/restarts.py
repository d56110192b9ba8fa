"""Restarts the brokers of a cluster one after another, as a rolling update does."""

import signal
import time
from collections.abc import Callable

from tests.real import processes
from tests.real.clients.cluster_view import Observer, View
from tests.real.clusters import Cluster

_MIN_AGE_S = 11.0
"""Like a kubelet, `strandline dev` delays the restart of a process that ran for less than 10 s."""
_POLL_S = 0.25
_TIMEOUT_S = 900.0


def await_age(cluster: Cluster, broker: int) -> None:
    """Wait until the supervisor would restart a broker at once."""
    time.sleep(max(0.0, _MIN_AGE_S - processes.age_s(cluster.pids_of(broker)[0])))


def restart(cluster: Cluster, broker: int, number: signal.Signals) -> None:
    """Signal a broker, and wait until its next process is back in all ISRs."""
    await_age(cluster, broker)
    cluster.await_another_process(broker, cluster.signal(broker, number))
    _await_view(cluster, broker, lambda view: view.full, "full ISRs")


def restart_all(cluster: Cluster, number: signal.Signals) -> None:
    """Restart each broker, and wait until the leaderships have returned."""
    for broker in range(cluster.size):
        restart(cluster, broker, number)
    await_preferred_leaders(cluster)


def await_preferred_leaders(cluster: Cluster) -> None:
    """Wait until every partition has a full ISR and its preferred leader."""

    def is_settled(view: View) -> bool:
        return view.full and all(partition.leader == partition.replicas[0] for partition in view.partitions)

    _await_view(cluster, 0, is_settled, "the preferred leaders")


def _await_view(cluster: Cluster, broker: int, condition: Callable[[View], bool], awaited: str) -> None:
    """Poll rarely, because the metadata of all partitions would compete with the clients for the CPU."""
    observer, deadline = Observer(cluster, broker), time.monotonic() + _TIMEOUT_S
    confirmations = 0
    try:
        # A broker that has just started may still report the ISRs from before its stop.
        while confirmations < 3:
            if time.monotonic() > deadline:
                raise TimeoutError(f"{awaited} not within {_TIMEOUT_S:.0f} s\n{cluster.tail()}")
            time.sleep(_POLL_S)
            view = observer.look()
            confirmations = confirmations + 1 if view is not None and condition(view) else 0
    finally:
        observer.close()
