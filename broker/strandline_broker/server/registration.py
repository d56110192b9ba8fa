"""Registers the broker in the cluster and maintains its Lease, from `starting` until its release.

Each broker holds a Kubernetes Lease in the cluster store. Renewing the Lease shows that the broker is alive, and its
contents tell the controller and other brokers the broker's addresses and condition. The view is *fresh* once it has been
read from the store; before that, it holds at most the state that was last saved on the volume.

A starting broker waits for the current cluster state, then for its Lease, and finally for its own preparation unless a
partition needs it. While the store is unavailable, the broker serves from its saved state (invariant 3). No step therefore
delays serving by more than `STALE_AFTER_S`, unless there is no saved state.

Other components publish their status through `Registration`. These calls wait while the store is unavailable, and the next
renewal carries any update that was cancelled. Once a successor holds the Lease, updates are dropped and `on_lost` stops the
process.
"""

import asyncio
import contextlib
import logging
from typing import TYPE_CHECKING, Final

from strandline_broker.membership.lease_keeper import LeaseGuard, LeaseKeeper, LeaseLost, micro_time
from strandline_cluster.formats import FORMAT_VERSION
from strandline_cluster.model import (
    ACCESS_RULES,
    PARTITION_SET,
    BrokerLease,
    BrokerPhase,
    Endpoint,
    format_partitions,
)
from strandline_cluster.stores.store import ClusterStore, Unavailable

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable, Iterable

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.rollback.stamp import VolumeStamp
    from strandline_broker.seams.clock import Clock
    from strandline_broker.server.endpoints import Advertised
    from strandline_broker.server.volume import Volume
    from strandline_cluster.model.slow_peers import SlowPeer
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)
STALE_AFTER_S: Final = 2.0
"""How long startup waits for the cluster store if it can fall back to the saved cluster state."""
UNAVAILABLE_AFTER_FAILURES: Final = 16
"""After this many failed list requests, a few per kind of object, startup treats the store as unavailable."""

RETIRE_RETRY_S: Final = 1.0
"""Delay before retirement is retried because a partition was assigned here or the store was unavailable."""
SHUTDOWN_STAMP_TIMEOUT_S: Final = 1.0
"""How long a slow disk may delay the release of the Lease."""
SHUTDOWN_UPDATE_TIMEOUT_S: Final = 2.0
"""How long shutdown waits for each of its two Lease updates."""


async def wait_for_cluster_state(view: ClusterView, *, has_saved_state: bool) -> None:
    """Wait for the current cluster state, so that clients are not served outdated metadata.

    Without a saved state, the broker would report that topics do not exist, so it waits for as long as it takes. A
    saved state may have outdated leaders, but it is better than no service. With `has_saved_state`, the wait therefore
    ends after `STALE_AFTER_S` if the store does not respond. A store that does respond gets more time, because listing
    a large cluster is slow.
    """
    if not has_saved_state:
        await view.wait_fresh()
        return

    def is_outcome_known(view: ClusterView) -> bool:
        return view.fresh_since is not None or view.is_frozen or view.failures >= UNAVAILABLE_AFTER_FAILURES

    def is_listing_over(view: ClusterView) -> bool:
        return view.fresh_since is not None or not view.store_responds

    with contextlib.suppress(TimeoutError):
        await view.wait_until(is_outcome_known, STALE_AFTER_S)
    # A store that responds may still be sending its lists.
    with contextlib.suppress(TimeoutError):
        await view.wait_until(is_listing_over, view.list_allowance_s)
    if view.fresh_since is None and not view.is_frozen:
        logger.warning("the cluster store is unavailable; serving from the last known cluster state")


async def wait_for_acls(view: ClusterView) -> None:
    """Wait briefly for the current ACLs before clients connect. Saved ACLs suffice only while the store is unavailable."""

    def has_usable_acls(view: ClusterView) -> bool:
        if view.follows(ACCESS_RULES):
            return True
        is_serving_saved_state = view.fresh_since is None
        return is_serving_saved_state and view.knows(ACCESS_RULES)

    with contextlib.suppress(TimeoutError):
        await view.wait_until(has_usable_acls, STALE_AFTER_S)
    if view.last_cluster is None:
        logger.error(
            "Cluster %s does not exist, so clients may do only what ACLs allow; apply the Cluster again",
            view.cluster_name,
        )
    if view.access_rules() is None:
        logger.error(
            "cannot read the ACLs, so only super users are served; apply the CRDs in crds/, and check the errors of the "
            "cluster store"
        )


async def take_lease(
    keeper: LeaseKeeper, view: ClusterView, apply_roles: Callable[[], Awaitable[None]]
) -> None:
    """Acquire the Lease, and call `apply_roles` to make this broker lead and follow its partitions.

    The Lease should come first. If this broker fetched before it held the Lease, a leader could see the previous
    incarnation's Lease and add this broker to an ISR, from which the controller would remove it again. But an
    unavailable store must not keep the broker from serving, so the roles wait for at most `STALE_AFTER_S`, and not at
    all if the view is not fresh.

    Returns when both steps are done. Raises Invalid, and the exceptions of `apply_roles`.
    """
    acquiring = asyncio.get_running_loop().create_task(keeper.acquire())
    try:
        is_store_available = view.fresh_since is not None
        await asyncio.wait((acquiring,), timeout=STALE_AFTER_S if is_store_available else 0.0)
        await apply_roles()
        await acquiring
    finally:
        acquiring.cancel()


async def wait_unless_needed(
    preparing: asyncio.Future[None], view: ClusterView, is_awaited: Callable[[], bool]
) -> None:
    """Wait for the broker's remaining startup work, unless the cluster needs the broker sooner.

    This returns when `preparing` finishes with any outcome, or when a change of the view makes `is_awaited` return
    True. In the second case, the work continues in the background.
    """
    until_needed = asyncio.get_running_loop().create_task(view.wait_until(lambda _: is_awaited()))
    try:
        await asyncio.wait((preparing, until_needed), return_when=asyncio.FIRST_COMPLETED)
    finally:
        until_needed.cancel()


class Registration:
    """Publishes this broker's status in its Lease.

    If another process takes over the Lease, `on_lost` is called once, with the reason.
    """

    def __init__(
        self,
        config: BrokerConfig,
        volume: Volume,
        advertised: Advertised,
        *,
        store: ClusterStore,
        clock: Clock,
        rng: random.Random,
        on_lost: Callable[[str], None],
        retired: int = 0,
        certificate: str = "",
        guard: LeaseGuard | None = None,
    ) -> None:
        """Prepare a Lease in the state `starting`. Nothing is written to the store yet.

        The attempts to remove a broker in a scale-down are numbered, and each is called a *removal round*. `retired` is the
        last known round in which this broker confirmed that it has no partitions, or 0. The Lease in the store
        overrides this value.

        `certificate` identifies this broker to other brokers, and is empty without inter-broker TLS.
        """
        self._on_lost = on_lost
        self._slow_peers_changed = asyncio.Event()
        self.keeper = LeaseKeeper(
            store,
            BrokerLease(
                broker_id=config.broker_id,
                incarnation=volume.incarnation,
                generation=volume.identity.generation,
                listeners=advertised.listeners,
                rack=advertised.rack,
                node=config.node,
                address=config.pod_address or "",
                state=BrokerPhase.STARTING,
                retired=retired,
                format_version=FORMAT_VERSION,
                certificate=certificate,
                default_replication_factor=config.default_replication_factor or 0,
                cluster=config.cluster_name,
                lease_duration_ms=config.lease_duration_ms,
            ),
            renew_interval_ms=config.lease_renew_ms,
            on_lost=self._lost,
            rng=rng,
            now=lambda: micro_time(clock.now_ms()),
            guard=guard,
        )

    async def announce_endpoints(self, advertised: Advertised) -> None:
        """Publish the advertised addresses and the rack."""
        with contextlib.suppress(LeaseLost):
            await self.keeper.update(listeners=advertised.listeners, rack=advertised.rack)

    async def announce_storage(self, writable: bool, *, full: bool = False) -> None:
        """Publish whether the disk is writable and whether it is full."""
        with contextlib.suppress(LeaseLost):
            await self.keeper.update(writable=writable, full=full)

    async def announce_unopened(self, partitions: Iterable[tuple[str, int]]) -> None:
        """Publish the partitions that this broker should lead but whose logs it cannot open."""
        text = format_partitions(partitions)
        if text != self.keeper.lease.unopened:
            with contextlib.suppress(LeaseLost):
                await self.keeper.update(unopened=text)

    async def announce_stuck_transactions(self, summary: str) -> None:
        """Report the transactions that this broker cannot complete."""
        if summary != self.keeper.lease.stuck_transactions:
            with contextlib.suppress(LeaseLost):
                await self.keeper.update(stuck_transactions=summary)

    def set_slow_peers(self, slow_peers: tuple[SlowPeer, ...]) -> None:
        """Replace the slow peers at once, so that no renewal stores an outdated report after an outage of the store."""
        self.keeper.amend(slow_peers=slow_peers)
        self._slow_peers_changed.set()

    async def announce_slow_peers(self) -> None:
        """Renew the Lease early after each call of `set_slow_peers`, until cancelled."""
        while True:
            await self._slow_peers_changed.wait()
            self._slow_peers_changed.clear()
            with contextlib.suppress(LeaseLost, Unavailable):  # the regular renewals retry and report it
                await self.keeper.renew_once()

    async def announce_wait_over(self) -> None:
        """Publish that removals from the bucket no longer wait, so that a broker that restarts need not wait either."""
        with contextlib.suppress(LeaseLost):
            await self.keeper.update(has_waited=True)

    async def retire(self, view: ClusterView, manager: ReplicaManager) -> None:
        """Confirm in the Lease that this broker can be removed, whenever a scale-down has left it without partitions.

        The PartitionSets are listed again first, because the view may miss a recent assignment. The broker stops
        accepting roles before it announces its retirement, because the controller may then remove it at any time. Runs
        until cancelled.
        """
        while True:
            await view.wait_until(lambda _: manager.retirement_round() > 0)
            is_refreshed = await view.refresh(PARTITION_SET)
            leaving_round = await manager.retire() if is_refreshed else 0
            if not leaving_round:
                await asyncio.sleep(RETIRE_RETRY_S)
                continue
            logger.info("this broker has no partitions left and is retiring from the cluster")
            with contextlib.suppress(LeaseLost):
                await self.keeper.update(retired=leaving_round)

    async def announce_http(self, host: str, port: int) -> None:
        """Publish the address of the HTTP port. Raises LeaseLost."""
        await self.keeper.update(http=Endpoint(host, port))

    async def drain(self) -> None:
        """Mark the Lease as `draining`, if the store responds in time."""
        with contextlib.suppress(LeaseLost, Unavailable, TimeoutError):
            async with asyncio.timeout(SHUTDOWN_UPDATE_TIMEOUT_S):
                await self.keeper.set_state(BrokerPhase.DRAINING)

    async def release(self, stamp: VolumeStamp | None = None) -> None:
        """Release the Lease, if the store responds in time.

        `stamp` is the counter on the volume and in the Lease that reveals a restore from a backup (`rollback.stamp`).
        It is advanced first, so that the next start recognizes any snapshot from before this stop as an older copy.
        """
        if stamp is not None:
            with contextlib.suppress(LeaseLost, Unavailable, TimeoutError):
                async with asyncio.timeout(SHUTDOWN_STAMP_TIMEOUT_S):
                    await stamp.advance_twice(self.keeper.renew_once)
        with contextlib.suppress(LeaseLost, Unavailable, TimeoutError):
            async with asyncio.timeout(SHUTDOWN_UPDATE_TIMEOUT_S):
                await self.keeper.release()

    def _lost(self, successor: BrokerLease | None) -> None:
        held_by = successor.incarnation if successor is not None else "unknown"
        broker_id = self.keeper.lease.broker_id
        self._on_lost(f"another process runs as broker {broker_id} (incarnation {held_by})")
