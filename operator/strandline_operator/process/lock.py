"""Elects the active operator among several processes, with a Kubernetes Lease.

The active process writes its identity into the Lease and renews it every `RENEW_INTERVAL_S`. The others read the Lease
every second, and take it over when it has not changed for `DURATION_S`. They measure that time on their own monotonic
clocks and ignore the timestamps in the Lease, so the nodes' clocks need not agree.

The lock only avoids duplicate work. Two operators can safely run at once (invariant 2 of the design), so the holder need
not give up when it cannot renew. It continues while the API server is unavailable, and stops only when it finds another
identity in the Lease.

A slow API server delays the renewals. The holder therefore waits long for each write, and adds the time of its slowest
recent write to the duration in the Lease.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, Final

from strandline_cluster.model import Object
from strandline_cluster.stores.kubernetes_api import ApiRejection
from strandline_cluster.stores.store import Unavailable
from strandline_cluster.stores.write_timeout import SLOW_WRITE_TIMEOUT_S
from strandline_operator.kubernetes.client import KubernetesClient

logger = logging.getLogger(__name__)

LEASE_NAME: Final = "strandline-operator"
# One node failure can stop both the active operator and a broker. This duration is shorter than that of a broker's Lease
# (10 s), so that a standby has taken over by the time the broker's partitions need new leaders.
DURATION_S: Final = 8.0
RENEW_INTERVAL_S: Final = 2.0
# A waiter honours the duration that the holder has written into the Lease, up to this limit.
_MAX_DURATION_S: Final = DURATION_S + SLOW_WRITE_TIMEOUT_S
# The number of recent writes whose times lengthen the duration.
_TIMED_WRITES: Final = 5
_POLL_INTERVAL_S: Final = 1.0
_RELEASE_TIMEOUT_S: Final = 5.0


class Waiter:
    """Decides whether the Lease may be taken. It makes no requests, and its times are monotonic seconds."""

    def __init__(self, identity: str) -> None:
        self._identity = identity
        # The Lease's last resourceVersion, and when this process first saw that version.
        self._version = ""
        self._changed_at = 0.0

    def may_take(self, lease: Object | None, now: float) -> bool:
        """Return whether the Lease is free, is held by an earlier process of this pod, or has expired.

        Call this after every read of the Lease, because it also records when the Lease last changed.
        """
        if lease is None:
            return True
        holder = lease["spec"].get("holderIdentity") or ""
        if holder in ("", self._identity):
            return True
        version = lease["metadata"]["resourceVersion"]
        if version != self._version:
            self._version, self._changed_at = version, now
        duration_s: float = lease["spec"].get("leaseDurationSeconds") or DURATION_S
        return now - self._changed_at >= min(duration_s, _MAX_DURATION_S)


class OperatorLock:
    """The operator's Lease. Call `acquire`, run `hold` in a task, and finally call `release`."""

    def __init__(
        self, client: KubernetesClient, namespace: str, identity: str, monotonic: Callable[[], float]
    ) -> None:
        self._client = client
        self._namespace = namespace
        self._identity = identity
        self._monotonic = monotonic
        # Whether this process has acquired the Lease or has seen another holder. Either shows that it can reach the
        # Lease and could take over, so the readiness probe reports this value.
        self.joined = False
        self._write_times_s: deque[float] = deque(maxlen=_TIMED_WRITES)

    async def acquire(self) -> None:
        """Wait until this process holds the Lease."""
        waiter = Waiter(self._identity)
        while True:
            try:
                lease = await self._client.get("Lease", self._namespace, LEASE_NAME)
                if waiter.may_take(lease, self._monotonic()):
                    is_taken = await self._take(lease)
                    if is_taken:
                        self.joined = True
                        logger.info("this process is the active operator")
                        return
                if not self.joined:
                    holder = lease["spec"].get("holderIdentity") if lease else ""
                    logger.info("standing by: %s is the active operator", holder)
                    self.joined = True
            except (ApiRejection, Unavailable) as error:
                logger.warning("the operator's Lease cannot be read or acquired; retrying: %s", error)
                # The holder probably could not renew either, so it gets a full duration after the outage.
                waiter = Waiter(self._identity)
            await asyncio.sleep(_POLL_INTERVAL_S)

    async def hold(self) -> None:
        """Renew the Lease until cancelled. Return if another process holds it."""
        while True:
            await asyncio.sleep(RENEW_INTERVAL_S)
            try:
                lease = await self._client.get("Lease", self._namespace, LEASE_NAME)
                holder = lease["spec"].get("holderIdentity") if lease is not None else None
                if holder and holder != self._identity:
                    return
                await self._take(lease)
            except (ApiRejection, Unavailable) as error:
                logger.warning("the operator's Lease was not renewed: %s", error)

    async def release(self) -> None:
        """Try once to release the Lease, so that a successor need not wait."""
        try:
            lease = await self._client.get("Lease", self._namespace, LEASE_NAME)
            if lease is not None and lease["spec"].get("holderIdentity") == self._identity:
                await self._write(lease, holder="")
        except (ApiRejection, Unavailable) as error:
            logger.warning("the operator's Lease was not released: %s", error)

    async def _take(self, lease: Object | None) -> bool:
        """Create, take over or renew the Lease. Return False if another process has changed it since it was read."""
        if lease is None:
            new = {
                "apiVersion": "coordination.k8s.io/v1",
                "kind": "Lease",
                "metadata": {"namespace": self._namespace, "name": LEASE_NAME},
                "spec": self._spec(self._identity),
            }
            return await self._client.create(new) is not None
        return await self._write(lease, holder=self._identity)

    async def _write(self, lease: Object, *, holder: str) -> bool:
        """Set the holder and the renewal time. Return False if the Lease was changed or deleted since it was read.

        An empty `holder` releases the Lease.
        """
        version = lease["metadata"]["resourceVersion"]
        patch = {"metadata": {"resourceVersion": version}, "spec": self._spec(holder)}
        # A renewal that timed out and started again could lose against a waiter's write. A release must not delay the exit.
        timeout_s = SLOW_WRITE_TIMEOUT_S if holder else _RELEASE_TIMEOUT_S
        started_at = self._monotonic()
        try:
            await self._client.merge("Lease", self._namespace, LEASE_NAME, patch, timeout_s=timeout_s)
        except ApiRejection as rejection:
            if rejection.code in (404, 409):
                return False
            raise
        self._write_times_s.append(self._monotonic() - started_at)
        return True

    def _spec(self, holder: str) -> dict[str, Any]:
        now = datetime.now(tz=UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        duration_s = int(DURATION_S + max(self._write_times_s, default=0.0))
        return {"holderIdentity": holder, "leaseDurationSeconds": duration_s, "renewTime": now}
