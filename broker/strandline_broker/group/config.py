"""The broker settings of the group coordinator, with Kafka's names and defaults.

Source: Apache Kafka 4.2, `GroupCoordinatorConfig`. Built by the coordinator layer.
"""

from __future__ import annotations

from dataclasses import dataclass

_MS_PER_MINUTE = 60_000
#: Approximate memory for one partition of a share group, including its entries in assignments.
SHARE_PARTITION_BYTES = 256


@dataclass(frozen=True, slots=True)
class GroupConfig:
    """Settings of the group protocols and of offset storage."""

    min_session_timeout_ms: int = 6_000
    max_session_timeout_ms: int = 1_800_000
    initial_rebalance_delay_ms: int = 3_000
    max_size: int = 2**31 - 1
    #: How long a new member's JoinGroup may stay parked (Kafka: group.new.member.join.timeout.ms).
    new_member_join_timeout_ms: int = 300_000
    consumer_session_timeout_ms: int = 45_000
    consumer_heartbeat_interval_ms: int = 5_000
    consumer_max_size: int = 2**31 - 1
    consumer_migration_policy: str = "bidirectional"
    consumer_regex_refresh_interval_ms: int = 600_000
    share_session_timeout_ms: int = 45_000
    share_heartbeat_interval_ms: int = 5_000
    share_max_size: int = 200
    offset_metadata_max_bytes: int = 4_096
    offsets_retention_minutes: int = 10_080
    offsets_retention_check_interval_ms: int = 600_000

    @property
    def offsets_retention_ms(self) -> int:
        """How long offsets outlive their last use."""
        return self.offsets_retention_minutes * _MS_PER_MINUTE
