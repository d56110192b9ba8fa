"""How this broker joins the others, and what it tells them of itself: its Lease, from `starting` to its release.

A broker that comes up waits for three things, in this order: what the cluster is now, its own Lease, and in the end
itself, where nobody needs it yet. While the store is away a broker serves from what it knew last (invariant 3): nothing
here waits longer for the store than `STALE_AFTER_S` before partitions are served, unless nothing is known at all.

Afterwards parts of the broker announce their news through its `Registration`: that waits while the store is away, and the
next renewal carries what was cancelled meanwhile. Once a successor holds the Lease there is nothing left to say:
`on_lost` was told, and ends this process.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import TYPE_CHECKING, Final

from strandline_broker.cluster.lease_keeper import LeaseKeeper, LeaseLost, micro_time
from strandline_broker.cluster.model import (
    ACCESS_RULES,
    FORMAT_VERSION,
    PARTITION_SET,
    BrokerLease,
    BrokerPhase,
    Endpoint,
    format_partitions,
)
from strandline_broker.cluster.store import Unavailable
from strandline_broker.txn.transaction import EPOCH_PER_TRANSACTION

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable, Iterable

    from strandline_broker.cluster.store import ClusterStore
    from strandline_broker.cluster.view import ClusterView
    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.seams.clock import Clock
    from strandline_broker.server.endpoints import Advertised
    from strandline_broker.server.volume import Volume

logger = logging.getLogger(__name__)
STALE_AFTER_S: Final = 2.0
"""How long a start waits for the cluster store when the last known cluster state would do."""
AWAY_AFTER_FAILURES: Final = 16
"""So many failed lists, some for each kind of object within a quarter of a second, say the same of a store that refuses."""

RETIRE_AGAIN_S: Final = 1.0
"""Time until a broker that was about to retire looks again after something was placed on it, or the store went away."""
LAST_WORDS_S: Final = 2.0
"""How long a stop waits for the store to take that it has begun, and that it has ended."""


async def hear_of_cluster(view: ClusterView, *, knows_cluster: bool) -> None:
    """Learn what the cluster is now, before any client can ask; `knows_cluster`: the view has its last known state.

    Without a saved state one would tell them that their topics do not exist, and with one who led when it was saved:
    that is only good enough while the store does not answer.
    """
    if not knows_cluster:
        await view.wait_fresh()
        return
    with contextlib.suppress(TimeoutError):
        await view.wait_until(
            lambda view: view.fresh_since is not None or view.failures >= AWAY_AFTER_FAILURES, STALE_AFTER_S
        )
    if view.fresh_since is None:
        logger.warning("the cluster store does not answer; serving from the last known cluster state")


async def hear_of_rules(view: ClusterView) -> None:
    """Wait briefly for the current ACLs before clients connect. Saved ACLs suffice only while the store is unavailable."""
    with contextlib.suppress(TimeoutError):
        await view.wait_until(
            lambda view: (
                view.follows(ACCESS_RULES) or (view.fresh_since is None and view.knows(ACCESS_RULES))
            ),
            STALE_AFTER_S,
        )
    if view.last_cluster is None:
        logger.error(
            "Cluster %s does not exist, so clients may do only what ACLs allow; apply the Cluster again",
            view.cluster_name,
        )
    if view.access_rules() is None:
        logger.error(
            "no access rules can be read, so only super users are served; apply the definitions in crds/, and look at what "
            "the cluster store answers"
        )


async def take_lease(
    keeper: LeaseKeeper, view: ClusterView, take_roles: Callable[[], Awaitable[None]]
) -> None:
    """Take the Lease, and only then lead and follow; unless the store is away: brokers serve without it (invariant 3).

    A leader would else find the Lease of the last life, take a follower for one that runs, and take it into an ISR that
    the controller takes it out of a moment later. Returns when both are done. Raises Invalid, and what `take_roles` does.
    """
    acquiring = asyncio.get_running_loop().create_task(keeper.acquire())
    try:
        await asyncio.wait((acquiring,), timeout=STALE_AFTER_S if view.fresh_since is not None else 0.0)
        await take_roles()
        await acquiring
    finally:
        acquiring.cancel()


async def while_nobody_waits(
    preparing: asyncio.Future[None], view: ClusterView, is_awaited: Callable[[], bool]
) -> None:
    """Wait for `preparing`, whatever comes of it, until a change of the view makes `is_awaited` true."""
    awaited = asyncio.get_running_loop().create_task(view.wait_until(lambda _: is_awaited()))
    try:
        await asyncio.wait((preparing, awaited), return_when=asyncio.FIRST_COMPLETED)
    finally:
        awaited.cancel()


class Registration:
    """This broker's Lease. `on_lost` is called with the reason, once."""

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
    ) -> None:
        """`retired` is the round in which this broker retired as far as it knows; the Lease in the store knows better.

        `certificate` is by what other brokers know this one, empty if it does not encrypt.
        """
        self._on_lost = on_lost
        self.keeper = LeaseKeeper(
            store,
            BrokerLease(
                broker_id=config.broker_id,
                incarnation=volume.incarnation,
                generation=volume.identity.generation,
                listeners=advertised.listeners,
                rack=advertised.rack,
                node=config.node,
                state=BrokerPhase.STARTING,
                retired=retired,
                obeys_rules=True,
                transaction_version=EPOCH_PER_TRANSACTION,
                format_version=FORMAT_VERSION,
                certificate=certificate,
                cluster=config.cluster_name,
                lease_duration_ms=config.lease_duration_ms,
            ),
            renew_interval_ms=config.lease_renew_ms,
            on_lost=self._lost,
            rng=rng,
            now=lambda: micro_time(clock.now_ms()),
        )

    async def announce_endpoints(self, advertised: Advertised) -> None:
        """Say where this broker can be reached from now on."""
        with contextlib.suppress(LeaseLost):
            await self.keeper.update(listeners=advertised.listeners, rack=advertised.rack)

    async def announce_storage(self, writable: bool, *, full: bool = False) -> None:
        """Say whether this broker can write to its disk, and whether that is for lack of space."""
        with contextlib.suppress(LeaseLost):
            await self.keeper.update(writable=writable, full=full)

    async def announce_unopened(self, partitions: Iterable[tuple[str, int]]) -> None:
        """Say which partitions this broker should lead and cannot, because it cannot open their logs."""
        text = format_partitions(partitions)
        if text != self.keeper.lease.unopened:
            with contextlib.suppress(LeaseLost):
                await self.keeper.update(unopened=text)

    async def announce_stuck_transactions(self, summary: str) -> None:
        """Report the transactions that this broker cannot complete."""
        if summary != self.keeper.lease.stuck_transactions:
            with contextlib.suppress(LeaseLost):
                await self.keeper.update(stuck_transactions=summary)

    async def retire(self, view: ClusterView, replicas: ReplicaManager) -> None:
        """Retire whenever this broker leaves the cluster and nothing names it any more; runs until cancelled.

        Others may have placed something here that the view does not show yet, so a new list is read first. The broker takes
        no role any more before it says so: the controller may remove whoever has said it.
        """
        while True:
            await view.wait_until(lambda _: replicas.retirement_round() > 0)
            if not (await view.refresh(PARTITION_SET) and (leaving_round := await replicas.retire())):
                await asyncio.sleep(RETIRE_AGAIN_S)
                continue
            logger.info("nothing is left on this broker, which leaves the cluster: it takes no partitions")
            with contextlib.suppress(LeaseLost):
                await self.keeper.update(retired=leaving_round)

    async def announce_http(self, host: str, port: int) -> None:
        """Say where the HTTP port is. Raises LeaseLost."""
        await self.keeper.update(http=Endpoint(host, port))

    async def drain(self) -> None:
        """Say that a stop has begun, if the store takes it in time."""
        with contextlib.suppress(LeaseLost, Unavailable, TimeoutError):
            async with asyncio.timeout(LAST_WORDS_S):
                await self.keeper.set_state(BrokerPhase.DRAINING)

    async def release(self) -> None:
        """Let the Lease go, if the store takes it in time."""
        with contextlib.suppress(LeaseLost, Unavailable, TimeoutError):
            async with asyncio.timeout(LAST_WORDS_S):
                await self.keeper.release()

    def _lost(self, successor: BrokerLease | None) -> None:
        held_by = successor.incarnation if successor is not None else "something unknown"
        own = self.keeper.lease.broker_id
        self._on_lost(f"another process runs as broker {own} (incarnation {held_by})")
