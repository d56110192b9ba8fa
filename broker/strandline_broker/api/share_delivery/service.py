"""Holds the state that the handlers of ShareFetch and ShareAcknowledge have in common.

In a share group, several members read the same partition, and the broker locks each record for one member at a time. Each
broker has one `ShareDelivery`, which holds three things for that purpose:

- the *sessions*, which remember the partitions that each member fetches from this broker;
- the share partitions;
- the requests that are waiting, so that they can be abandoned when their connections close.

A handler calls `admit`, finds the member's session, and passes it to a `ShareOperation`, which serves the request.
"""

import asyncio
import logging
from collections import Counter
from typing import TYPE_CHECKING, Final

from strandline_broker.api.authorization import READ_GROUP
from strandline_broker.api.share_delivery.sessions import ShareSessions
from strandline_broker.group.records import MAX_STRING_BYTES
from strandline_broker.limits import RateLimitedLog
from strandline_broker.share_delivery.cache import SharePartitions
from strandline_broker.share_delivery.environment import Environment
from strandline_cluster.views.cache import GROUP_CONFIG_KINDS, Change
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.api.context import BrokerApi
    from strandline_broker.api.error_causes import ErrorCounts
    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.net.connection import Connection
    from strandline_broker.replica.remote_reads import RemoteReads
    from strandline_broker.replica.table import PartitionTable
    from strandline_broker.share_delivery.producer import BrokerProducer
    from strandline_protocol.share import ShareRequest

logger = logging.getLogger(__name__)

_MAX_MEMBER_ID_LENGTH: Final = 36
"""The length of a UUID in its usual text form. Clients generate their own member ids."""


class ShareDelivery:
    """One broker's side of share consumption. Metrics read `counters`, `len(sessions)` and `len(partitions)`."""

    def __init__(
        self,
        broker: BrokerApi,
        config: BrokerConfig,
        replicas: PartitionTable,
        remote_reads: RemoteReads,
        producer: BrokerProducer,
    ) -> None:
        self.errors: ErrorCounts = Counter()
        """Metric: the errors that were returned, by API and error code."""
        self.access = broker.access
        self.quotas = broker.quotas
        self.replicas = replicas
        self.env = Environment(
            config=config,
            view=broker.view,
            store=broker.share_state,
            remote_reads=remote_reads,
            clock=broker.clock,
            rng=broker.rng,
            loop=asyncio.get_running_loop(),
            log=RateLimitedLog(logger, broker.clock.monotonic),
            problems=broker.problems,
            producer=producer,
            allows_on_topic=broker.access.allows_on_topic,
        )
        self.counters = self.env.counters
        self.sessions = ShareSessions(
            config.group_share_max_share_sessions,
            RateLimitedLog(logger, broker.clock.monotonic, burst=100, lines_per_s=2),
        )
        self.partitions = SharePartitions(replicas, self.env)
        self.waiting: dict[Connection, Callable[[], None]] = {}
        """For each connection with an unfinished request, a function that abandons the request."""
        self.waiting_rows = 0
        """The partition results that those requests hold, which `operation.MAX_WAITING_ROWS` limits."""
        self._stop_listening = broker.view.on_change(self._on_change)

    def _on_change(self, change: Change) -> None:
        """Apply changed group settings to the share partitions that are already loaded."""
        if change.kind in GROUP_CONFIG_KINDS and change.substantial:
            self.partitions.apply_group_configs()

    def admit(self, connection: Connection, request: ShareRequest) -> tuple[str, str]:
        """Make the checks that apply to every share request, and return its group id and member id.

        Raises KafkaError if an id is invalid, or if the client may not read the group.
        Permissions on topics are checked later, for each partition.
        """
        group_id, member_id = request.group_id, request.member_id
        if not group_id or len(group_id.encode()) > MAX_STRING_BYTES:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Invalid group id in the request.")
        if self.access.is_on:
            self.access.check(connection, READ_GROUP, group_id)
        if not member_id or len(member_id) > _MAX_MEMBER_ID_LENGTH:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Invalid member id in the request.")
        return group_id, member_id

    def connection_lost(self, connection: Connection) -> None:
        """Discard the request of a closed connection, and end its sessions."""
        abandon = self.waiting.get(connection)
        if abandon is not None:
            abandon()
        self.sessions.connection_lost(connection)

    def close(self) -> None:
        """Stop all timers and loads. The connections must be closed first."""
        self._stop_listening()
        self.partitions.close()
        self.env.producer.close()
