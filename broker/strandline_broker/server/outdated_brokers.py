"""Keeps a broker from starting beside an *outdated* broker, which is one from before the previous release.

This broker writes everything up to `MIN_FORMAT` without a gate, and an outdated broker would misread that. The check runs
before the broker writes to its volume or its Lease, so a rejected broker can return to its former version.

A stored Lease does not prove that its broker runs. A crashed broker leaves its Lease held, and a restored cluster store
brings old Leases back. Only a *renewal* counts, so the start waits for up to one lease duration if it finds such a Lease.
"""

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from strandline_broker.rollback.reads import read_leases
from strandline_cluster.formats import MIN_RELEASE
from strandline_cluster.reports.wording import name_brokers
from strandline_cluster.stores.store import ClusterStore, Unavailable

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from strandline_cluster.model import BrokerLease

logger = logging.getLogger(__name__)

_FIRST_READ_TIMEOUT_S: Final = 1.0
_READ_TIMEOUT_S: Final = 10.0
_POLL_INTERVAL_S: Final = 0.5


class OutdatedBrokersError(Exception):
    """Outdated brokers are running, so this broker must not start."""

    def __init__(self, broker_ids: Iterable[int]) -> None:
        super().__init__(
            f"this version cannot run beside {name_brokers(sorted(broker_ids))} of a version before {MIN_RELEASE}. "
            f"Upgrade all brokers to {MIN_RELEASE} first, or stop all of them before you start this version. "
            "The volume is unchanged"
        )


async def reject_outdated_brokers(
    store: ClusterStore,
    cluster_name: str,
    own_id: int,
    load_saved_leases: Callable[[], Iterable[BrokerLease] | None],
) -> None:
    """Return once no other broker is both outdated and running. Raises OutdatedBrokersError.

    A broker must be able to start while the store is unavailable. `load_saved_leases` then returns the Leases that the
    broker last saw, or None if it has no saved cluster state. The start waits for the store if there is no such state, or
    if it has an outdated broker.
    """
    leases = await _try_read(store, cluster_name, _FIRST_READ_TIMEOUT_S)
    if leases is None:
        saved = load_saved_leases()
        if saved is not None and not _held_and_outdated(saved, own_id):
            return
        logger.warning("waiting for the cluster store, which has the versions of the other brokers")
        leases = await _read(store, cluster_name)
    suspects = _held_and_outdated(leases, own_id)
    if not suspects:
        return

    logger.info("checking whether an earlier version still runs as %s", name_brokers(sorted(suspects)))
    wait_s = max(lease.lease_duration_ms for lease in suspects.values()) / 1000
    observed_s = 0.0
    while suspects and observed_s < wait_s:
        await asyncio.sleep(_POLL_INTERVAL_S)
        leases = await _try_read(store, cluster_name, _READ_TIMEOUT_S)
        if leases is None:
            observed_s = 0.0  # A running broker may have been unable to renew its Lease.
            continue
        observed_s += _POLL_INTERVAL_S
        current = _held_and_outdated(leases, own_id)
        renewed_ids = [
            broker_id
            for broker_id, lease in current.items()
            if broker_id not in suspects or lease.renew_time != suspects[broker_id].renew_time
        ]
        if renewed_ids:
            raise OutdatedBrokersError(renewed_ids)
        suspects = current


def _held_and_outdated(leases: Iterable[BrokerLease], own_id: int) -> dict[int, BrokerLease]:
    """Return the other brokers' suspicious Leases by id. The takeover of its own Lease stops this broker's predecessor."""
    return {
        lease.broker_id: lease
        for lease in leases
        if lease.held and lease.is_outdated and lease.broker_id != own_id
    }


async def _read(store: ClusterStore, cluster_name: str) -> list[BrokerLease]:
    while (leases := await _try_read(store, cluster_name, _READ_TIMEOUT_S)) is None:  # noqa: ASYNC110 - no watch yet
        await asyncio.sleep(_POLL_INTERVAL_S)
    return leases


async def _try_read(store: ClusterStore, cluster_name: str, timeout_s: float) -> list[BrokerLease] | None:
    """Return the cluster's Leases, or None if the store is unavailable."""
    try:
        async with asyncio.timeout(timeout_s):
            return await read_leases(store, cluster_name)
    except (Unavailable, TimeoutError) as error:
        logger.debug("cannot list the Leases: %r", error)
        return None
