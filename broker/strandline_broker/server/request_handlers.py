"""Creates the handlers of the two requests that carry records."""

import asyncio
from typing import TYPE_CHECKING

from strandline_broker.api.authorization import Access
from strandline_broker.api.client_quotas import ClientQuotas
from strandline_broker.api.fetch_sessions import FetchSessionCache
from strandline_broker.api.follower_reads import FollowerChoice, FollowerService
from strandline_broker.api.handlers.fetch import FetchHandler
from strandline_broker.api.handlers.produce import ProduceHandler
from strandline_broker.api.held_requests import HeldRequests
from strandline_broker.config.broker import RACK_AWARE_REPLICA_SELECTOR, BrokerConfig
from strandline_broker.net.zones import Zones
from strandline_cluster.views.view import ClusterView

if TYPE_CHECKING:
    import random

    from strandline_broker.api.context import TransactionGate
    from strandline_broker.api.handlers.fetch_replica import ReplicaFetchHandler
    from strandline_broker.replica.disk_pressure import DiskPressure
    from strandline_broker.replica.fetcher import Fetchers
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.seams.clock import Clock


class RequestHandlers:
    """The Produce and Fetch handlers. `Dispatcher` finds the handlers of all other requests."""

    def __init__(
        self,
        config: BrokerConfig,
        *,
        manager: ReplicaManager,
        view: ClusterView,
        gate: TransactionGate,
        replica_handler: ReplicaFetchHandler,
        fetchers: Fetchers,
        pressure: DiskPressure,
        access: Access,
        quotas: ClientQuotas,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        """`replica_handler` handles the fetches of other brokers."""
        loop = asyncio.get_running_loop()
        replicas = manager.table
        self.held = HeldRequests(manager, loop)
        self.produce = ProduceHandler(
            replicas,
            view,
            clock,
            config.request_timeout_max_ms,
            pressure,
            self.held,
            access,
            quotas,
            gate,
        )
        self.sessions = FetchSessionCache(rng, slots=config.max_incremental_fetch_session_cache_slots)
        self.follower_service = FollowerService(
            config.broker_id, replicas, view, fetchers.unresponsive_leaders, loop
        )
        self.zones = Zones(config.broker_id, view, config.rack_subnets)
        is_rack_aware = config.replica_selector_class == RACK_AWARE_REPLICA_SELECTOR
        self.fetch = FetchHandler(
            replicas,
            view,
            self.sessions,
            clock,
            loop,
            replica_handler,
            self.held,
            access,
            quotas,
            max_bytes=config.fetch_max_bytes,
            max_parked=config.fetch_parked_max,
            follower_service=self.follower_service,
            follower_choice=FollowerChoice(config.broker_id, view, loop) if is_rack_aware else None,
            zones=self.zones,
        )
