"""The services and the group settings that a broker's share partitions use."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from strandline_broker.share.partition import DeliveryCounters
from strandline_broker.share_delivery.turns import TurnQueue, Turns

if TYPE_CHECKING:
    import random
    from collections.abc import Mapping

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.limits import RateLimitedLog
    from strandline_broker.problems import Problems
    from strandline_broker.replica.remote_reads import RemoteReads
    from strandline_broker.seams.clock import Clock
    from strandline_broker.share.state import ShareStateStore
    from strandline_broker.share_delivery.producer import BrokerProducer
    from strandline_cluster.acl import Operation
    from strandline_cluster.view import ClusterView


@dataclass(slots=True)
class Environment:
    """What all share partitions of a broker have in common."""

    config: BrokerConfig
    view: ClusterView
    store: ShareStateStore
    remote_reads: RemoteReads
    clock: Clock
    rng: random.Random
    loop: asyncio.AbstractEventLoop
    log: RateLimitedLog
    problems: Problems
    producer: BrokerProducer
    allows_on_topic: Callable[[str, str, Operation, str], bool]
    """Decides by a principal, its host, an operation and a topic's name."""
    letter_turns: TurnQueue = field(default_factory=TurnQueue)
    slow_letter_turns: TurnQueue = field(default_factory=TurnQueue)
    counters: DeliveryCounters = field(default_factory=DeliveryCounters)

    def new_turns(self, group_id: str) -> Turns:
        """Return the turns for a task that reads records for a group's dead letters."""
        return Turns(group_id, self.letter_turns, self.slow_letter_turns)

    def group_configs(self, group_id: str) -> Mapping[str, str]:
        """Return the configs that a group sets."""
        return self.view.group_configs().of(group_id, self.config.share_lock_range_ms)

    def limits(self, group_id: str) -> tuple[int, int]:
        """Return a group's delivery limit, and the number of records that it may have in flight in a partition."""
        config = self.config
        delivery_limit = self._number(
            group_id, "share.delivery.count.limit", config.group_share_delivery_count_limit
        )
        max_in_flight = self._number(
            group_id, "share.partition.max.record.locks", config.group_share_partition_max_record_locks
        )
        return delivery_limit, max_in_flight

    def lock_duration_ms(self, group_id: str) -> int:
        """Return the time that a group's members have to acknowledge a record."""
        return self._number(
            group_id, "share.record.lock.duration.ms", self.config.group_share_record_lock_duration_ms
        )

    def _number(self, group_id: str, name: str, default: int) -> int:
        text = self.group_configs(group_id).get(name, "")
        return int(text) if text.isdecimal() else default

    def may_renew(self, group_id: str) -> bool:
        """Return whether a group's members may renew their locks."""
        return self.group_configs(group_id).get("share.renew.acknowledge.enable") != "false"

    def reads_committed(self, group_id: str) -> bool:
        """Return whether a group gets only committed records."""
        return self.group_configs(group_id).get("share.isolation.level") == "read_committed"
