"""Makes a broker with an empty volume wait until the cluster has an id.

A broker needs the cluster id before it can initialize its volume. Normally the operator assigns the id, and the broker
only polls the ClusterState object until the id appears.

If the cluster store (the objects in Kubernetes) was lost, the id must come from the other brokers' volumes instead.
Each of those brokers has a saved view, and describes that view in its Lease. The controller waits for all these
descriptions before it has the newest view written back to the store.

A broker with an empty volume would thus wait for the id while the controller waits for that broker. To avoid this
deadlock, the broker holds a provisional Lease, which announces that it has no view. See
docs/design/cluster.md#the-newest-view-is-written-back.
"""

import asyncio
import logging
import random
from typing import TYPE_CHECKING, Final

from strandline_broker.membership.lease_keeper import LeaseKeeper, micro_time
from strandline_broker.rollback.participant import POLL_INTERVAL_S
from strandline_broker.rollback.reads import read_state
from strandline_broker.seams.randomness import new_id, new_uuid
from strandline_cluster.formats import FORMAT_VERSION
from strandline_cluster.lifecycle.recovery import recovery_of
from strandline_cluster.model import BrokerLease, FrozenView, Recovery
from strandline_cluster.stores.store import ClusterStore, Unavailable

if TYPE_CHECKING:
    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.seams.clock import Clock

logger = logging.getLogger(__name__)

_CLUSTER_ID_POLL_S: Final = 0.05


async def wait_for_cluster_id(
    store: ClusterStore, config: BrokerConfig, clock: Clock, rng: random.Random
) -> str:
    """Wait until the cluster has an id and is not being restored, and return that id.

    The id is permanent, and outlives the Cluster object. There is no timeout, and an unavailable store is retried.
    """
    has_logged = False
    while True:
        reason = "the operator has not assigned an id yet"
        try:
            state = await read_state(store, config.cluster_name)
            if state is not None and state.restoring:
                reason = "it is being restored"
            elif state is not None and state.cluster_id:
                return state.cluster_id
            elif state is not None and state.recovery.is_frozen:
                await _announce_empty_volume(store, config, state.recovery, clock, rng)
        except Unavailable as error:
            reason = str(error)
        if not has_logged:
            logger.info("waiting for the id of Cluster %s: %s", config.cluster_name, reason)
            has_logged = True
        await asyncio.sleep(_CLUSTER_ID_POLL_S)


async def _announce_empty_volume(
    store: ClusterStore, config: BrokerConfig, recovery: Recovery, clock: Clock, rng: random.Random
) -> None:
    """Hold the provisional Lease until this incident's write-back has ended. Raises Unavailable."""
    logger.info("the volume is empty; waiting for recovery %s to determine the cluster id", recovery.incident)
    lease = BrokerLease(
        broker_id=config.broker_id,
        incarnation=new_uuid(rng).hex[:12],
        generation=new_id(rng),
        listeners={},
        format_version=FORMAT_VERSION,
        # The announcement lists no resource versions, because this broker has no objects to offer.
        frozen=FrozenView(recovery.era, "the ClusterState is missing", incident=recovery.incident),
        cluster=config.cluster_name,
        lease_duration_ms=config.lease_duration_ms,
    )
    keeper = LeaseKeeper(
        store,
        lease,
        renew_interval_ms=config.lease_renew_ms,
        on_lost=lambda _: None,
        rng=rng,
        now=lambda: micro_time(clock.now_ms()),
    )
    await keeper.acquire()
    renewing = asyncio.create_task(keeper.run())
    try:
        current = recovery
        while current.is_frozen and current.incident == recovery.incident:
            await asyncio.sleep(POLL_INTERVAL_S)
            current = recovery_of(await read_state(store, config.cluster_name))
    finally:
        renewing.cancel()
    await keeper.release()
