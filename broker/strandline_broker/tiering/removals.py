"""Decides whether a cluster that owns its bucket may also remove objects from it (docs/design/tiering.md#a-newer-bucket).

A cluster proves that it owns its bucket with the *stamp*, a counter that it keeps in both its ClusterState and the bucket.
A clone that starts with the bucket's newest stamp cannot tell itself from a cluster that has restarted, so it takes the
bucket. The original may still be running, and the bucket has the only copy of its offloaded records. Two rules keep them:

- A running cluster that loses its bucket writes a *contest*, which is an empty object next to the stamps. The new owner
  removes nothing while another cluster's contest exists.
- After all brokers were down, the owner removes nothing for `WAIT_S`, so that an original has time to write its contest.

Only the removal of objects waits. Uploads, manifests and new log start offsets do not.
`stamps.BucketStamps` lists and writes the objects, and
`gate.BucketGate` applies the decision to every deletion.

Only a listing that begins after the wait ends it. A cluster whose ClusterState has no stamp is new or just restored, and
does not wait. If another broker has already waited, a starting broker waits only until that broker renews its Lease,
because a clone has copies of the Leases.

A cluster that takes its bucket back withdraws its contest only after its new stamp is in the bucket. The other cluster
ignores a listing with a higher stamp, so the withdrawal never permits its removals.
"""

import asyncio
import logging
import math
import zlib
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline_broker.seams.clock import Clock
    from strandline_cluster.model import BrokerLease
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

WAIT_S: Final = 90.0
"""Three times the interval at which a running original lists the stamps, which is how it notices that it lost the bucket.
"""
_LEASE_POLL_INTERVAL_S: Final = 1.0


def contest_of(incident: str) -> str:
    """Return the token that names the contest of an incident.

    A cluster that has lost the bucket records an incident. All its brokers derive the same token from the incident's id, so
    together they write only one contest.
    """
    return f"{zlib.crc32(incident.encode()):08x}"


def incident_of(contest: str) -> str:
    """Return the id that an administrator accepts in an annotation of the Cluster to dismiss another cluster's contest."""
    return f"contest-{contest}"


class RemovalWait:
    """Tracks one broker's wait for a contest, and the contests that the broker has seen.

    `begin` starts the wait, and the caller passes every listing of the stamps to `note_listing`. The passing of `WAIT_S`
    alone does not end the wait, because a contest may have been written since the last listing. The wait ends with the
    first listing that begins after that time.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        # A listing that begins at or after this time ends the wait.
        self._due_at = math.inf
        # When the listing that produced `contests` began.
        self._listed_at = -math.inf
        self.is_over = False
        """Whether the wait has ended. Objects may then be removed, unless a contest prevents it."""
        self.contests: tuple[str, ...] = ()
        """The tokens of the contests in the bucket, which may include this cluster's own."""

    @property
    def has_begun(self) -> bool:
        """Whether the end of the wait is known."""
        return self.is_over or self._due_at < math.inf

    @property
    def remaining_s(self) -> float:
        """The time until a listing can end the wait. It is infinite if the wait is over or has not begun."""
        return math.inf if self.is_over else self._due_at - self._clock.monotonic()

    def begin(self) -> None:
        """Start the wait, because the bucket has a stamp of this run, which an original would notice."""
        if not self.has_begun:
            self._due_at = self._clock.monotonic() + WAIT_S

    def skip(self) -> None:
        """End the wait of a new cluster, which cannot be a clone."""
        self.is_over = True

    def shorten(self) -> None:
        """Let the next listing end the wait, because another broker has already waited."""
        self._due_at = min(self._due_at, self._clock.monotonic())

    def note_listing(self, begun_at: float, contests: Iterable[str]) -> None:
        """Record a listing that showed no stamp of another cluster."""
        if begun_at < self._listed_at:
            return  # a listing that began later has already been recorded
        self._listed_at, self.contests = begun_at, tuple(contests)
        if not self.is_over and begun_at >= self._due_at:
            self.is_over = True
            logger.info("the wait for another running copy of this cluster has ended")


async def await_waited_peer(view: ClusterView, wait: RemovalWait) -> None:
    """Return when another broker of this cluster has finished its wait, or when this broker's own `wait` is over.

    A broker that restarts in a running cluster need not wait again, so brokers announce the end of their wait in their
    Leases. A clone's store has copies of the original's Leases, including that announcement. A Lease therefore counts
    only after it has been renewed, which proves that its broker runs in this cluster. The view must be fresh at the call.
    """
    renewals_at_start = {_renewal(lease) for lease in view.leases.values()}
    while not wait.is_over:
        for lease in view.leases.values():
            if lease.held and lease.has_waited and _renewal(lease) not in renewals_at_start:
                return
        await asyncio.sleep(_LEASE_POLL_INTERVAL_S)


def _renewal(lease: BrokerLease) -> tuple[str, str]:
    return lease.incarnation, lease.renew_time
