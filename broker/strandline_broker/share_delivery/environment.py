"""Bundles what every share partition on a broker needs, so that each one is given a single object.

The `Environment` has the broker's services, such as the connection to the share coordinators, and the few things that all
share partitions use together, such as the counters for metrics.

It also looks up the settings of a share group. A group's own config takes precedence over the broker's default. Each
lookup reads the current cluster state, because an administrator can change a group's configs at any time.
"""

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from strandline_broker.share.partition import DeliveryCounters
from strandline_broker.share_delivery.fresh_configs import SharedRefresh
from strandline_broker.share_delivery.turns import TurnQueue, Turns
from strandline_cluster.settings.group_config import AUTO_OFFSET_RESET, GROUP_CONFIGS, ISOLATION_LEVEL

if TYPE_CHECKING:
    import random

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.limits import RateLimitedLog
    from strandline_broker.problems import Problems
    from strandline_broker.replica.remote_reads import RemoteReads
    from strandline_broker.seams.clock import Clock
    from strandline_broker.share.state import ShareStateStore
    from strandline_broker.share_delivery.producer import BrokerProducer
    from strandline_cluster.access.acl import Operation
    from strandline_cluster.views.view import ClusterView


@dataclass(slots=True)
class Environment:
    """What all share partitions of a broker have in common."""

    config: BrokerConfig
    view: ClusterView
    """The broker's copy of the cluster state, which has the topics and the groups' configs."""
    store: ShareStateStore
    """Reads and writes the stored state of share partitions at their share coordinators."""
    remote_reads: RemoteReads
    """Runs and caches the reads of records that are only in the bucket."""
    clock: Clock
    rng: random.Random
    loop: asyncio.AbstractEventLoop
    log: RateLimitedLog
    problems: Problems
    """The conditions that the broker reports in its status."""
    producer: BrokerProducer
    """Writes dead letters."""
    allows_on_topic: Callable[[str, str, Operation, str], bool]
    """Takes a principal, its host, an operation and a topic's name, and returns whether the ACLs allow that."""
    letter_turns: TurnQueue = field(default_factory=TurnQueue)
    """Limits how many share partitions read records for dead letters at a time (`turns.py`)."""
    slow_letter_turns: TurnQueue = field(default_factory=TurnQueue)
    """The same for share partitions whose last turn was slow, so that they do not delay the others."""
    config_refresh: SharedRefresh = field(default_factory=SharedRefresh)
    """Refreshes the groups' configs before a share partition is served for the first time, or omits a dead letter."""
    counters: DeliveryCounters = field(default_factory=DeliveryCounters)

    def new_turns(self, group_id: str) -> Turns:
        """Return the object through which one task of a group waits for its turns to read records for dead letters."""
        return Turns(group_id, self.letter_turns, self.slow_letter_turns)

    def group_configs(self, group_id: str) -> Mapping[str, str]:
        """Return the configs that a group sets."""
        return self.view.group_configs().of(group_id, self.config.share_lock_range_ms)

    def limits(self, group_id: str) -> tuple[int, int]:
        """Return a group's delivery limit, and the number of records that it may have in flight in a partition."""
        config = self.config
        delivery_limit = self._int_setting(
            group_id, "share.delivery.count.limit", config.group_share_delivery_count_limit
        )
        max_in_flight = self._int_setting(
            group_id, "share.partition.max.record.locks", config.group_share_partition_max_record_locks
        )
        return delivery_limit, max_in_flight

    def lock_duration_ms(self, group_id: str) -> int:
        """Return the time that a group's members have to acknowledge a record."""
        return self._int_setting(
            group_id, "share.record.lock.duration.ms", self.config.group_share_record_lock_duration_ms
        )

    def _int_setting(self, group_id: str, name: str, default: int) -> int:
        """Return a group's numeric config, or `default` if the group does not set it to a valid number."""
        text = self.group_configs(group_id).get(name, "")
        return int(text) if text.isdecimal() else default

    def may_renew(self, group_id: str) -> bool:
        """Return whether a group's members may renew their locks."""
        return self.group_configs(group_id).get("share.renew.acknowledge.enable") != "false"

    def reads_committed(self, group_id: str) -> bool:
        """Return whether a group gets only committed records."""
        return self._setting(group_id, ISOLATION_LEVEL) == "read_committed"

    def reset_strategy(self, group_id: str) -> str:
        """Return where a group starts in a partition for which it has no start offset."""
        return self._setting(group_id, AUTO_OFFSET_RESET)

    def _setting(self, group_id: str, name: str) -> str:
        return self.group_configs(group_id).get(name) or GROUP_CONFIGS[name].default
