"""Tracks the brokers that clients may not reach yet, because their pods have new addresses.

Clients connect to a broker by name. After a pod is replaced, DNS caches and the JVM keep returning its old address, where
a connection hangs. An address is therefore *new* for a fixed time after a process has taken the broker's Lease. Changes
that would send clients to that broker wait meanwhile.

Every new process counts, whichever address its Lease has. The name of a pod that gets its former address again may be
cached as missing.

The exception is the start of a whole cluster, because no other broker could serve the clients. This module does no I/O.
See docs/design/control-loop.md#new-addresses.

The wait has these rules:

- Nothing is stored. A new controller takes the age from the Lease's two timestamps, which come from one clock.
- A new address only breaks ties between candidates of equal rank, so it changes no transition's safety and deposes no
  leader.
- The disruption budget is 0 from a pod's arrival on its node, because the pod may be ready before the operator has seen
  its Lease. A pod that does not start blocks evictions for one wait at most. The budget also changes while the Cluster is
  paused.
- No leadership returns while a broker names another as unreachable, unless one of them is demoted or draining. That
  report takes about 7 s, which is less than the default time for which brokers must be stable.
"""

from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from strandline_cluster.model import BrokerIdentity, BrokerLease

_PEER_SHARE: Final = 0.75
"""Other brokers must resolve a name within this share of the wait, because they have no cache of their own. The rest leaves
time to demote a broker that they really cannot reach, before the next broker restarts."""


class _Process(NamedTuple):
    incarnation: str
    started_at: float
    """When it took the Lease. Minus infinity if it started with the whole cluster."""


class NewAddresses:
    """The ages of one cluster's addresses. With a `wait_s` of 0, no address is new. Times are monotonic seconds."""

    def __init__(self, wait_s: float) -> None:
        self._wait_s = wait_s
        self._processes: dict[int, _Process] = {}
        # A broker's first process belongs to the cluster's start until this time. Infinite while no broker serves.
        self._cluster_start_ends_at = float("-inf")
        # The brokers that have served since the last time at which none did.
        self._served_ids: set[int] = set()

    def observe(self, leases: Iterable[BrokerLease], live: Collection[BrokerIdentity], now: float) -> None:
        """Record the Leases of all running processes, including those that are still starting."""
        serving_ids = {broker.broker_id for broker in live if not broker.draining}
        if serving_ids:
            self._cluster_start_ends_at = min(self._cluster_start_ends_at, now + self._wait_s)
        else:
            self._cluster_start_ends_at = float("inf")
            self._served_ids.clear()
        self._processes = {lease.broker_id: self._process_of(lease, now) for lease in leases}
        self._served_ids |= serving_ids

    def _process_of(self, lease: BrokerLease, now: float) -> _Process:
        if now < self._cluster_start_ends_at and lease.broker_id not in self._served_ids:
            return _Process(lease.incarnation, float("-inf"))
        known = self._processes.get(lease.broker_id)
        if known is not None and known.incarnation == lease.incarnation:
            return known
        # The Lease shows its own age, so a new controller neither repeats nor skips the wait.
        return _Process(lease.incarnation, now - lease.held_for_s)

    def client_waits_s(self, now: float) -> dict[int, float]:
        """Return the brokers with new addresses, each with the seconds until all clients resolve its name."""
        return self._remaining_s(self._wait_s, now)

    def peer_waits_s(self, now: float) -> dict[int, float]:
        """Like `client_waits_s`, for other brokers that connect by name."""
        return self._remaining_s(_PEER_SHARE * self._wait_s, now)

    def _remaining_s(self, wait_s: float, now: float) -> dict[int, float]:
        return {
            broker_id: process.started_at + wait_s - now
            for broker_id, process in self._processes.items()
            if now < process.started_at + wait_s
        }
