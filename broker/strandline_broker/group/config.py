"""The broker settings of the group coordinator.

The broker builds one `GroupConfig` from its configuration and gives it to every group shard. The names and defaults follow
Kafka's. There are three types of groups, and each has its own settings: classic groups (JoinGroup and SyncGroup), consumer
groups (KIP-848) and share groups (KIP-932).

Source: Apache Kafka 4.2, `GroupCoordinatorConfig`.
"""

from dataclasses import dataclass

DEFAULT_OFFSETS_RETENTION_MINUTES = 10_080
_MS_PER_MINUTE = 60_000
#: The approximate memory for one partition of a share group, including its entries in assignments. The coordinator charges
#: this much per partition against its memory limit.
SHARE_PARTITION_BYTES = 256


@dataclass(frozen=True, slots=True)
class GroupConfig:
    """Settings of the group protocols and of offset storage."""

    #: A member of a classic group chooses its own session timeout, which must lie between these two limits.
    min_session_timeout_ms: int = 6_000
    max_session_timeout_ms: int = 1_800_000
    #: How long an empty classic group waits for more members before its first assignment.
    initial_rebalance_delay_ms: int = 3_000
    #: The most members of a classic group. The default means no limit.
    max_size: int = 2**31 - 1
    #: How long a new member's JoinGroup may wait for the rebalance (Kafka: group.new.member.join.timeout.ms).
    new_member_join_timeout_ms: int = 300_000

    #: In a consumer group, the broker sets the session timeout and heartbeat interval. A group's config may override both.
    consumer_session_timeout_ms: int = 45_000
    consumer_heartbeat_interval_ms: int = 5_000
    consumer_max_size: int = 2**31 - 1
    #: Which conversions a group with members may undergo: "upgrade" (classic group to consumer group), "downgrade",
    #: "bidirectional" or "disabled".
    consumer_migration_policy: str = "bidirectional"
    #: The age at which the matches of a regular expression are computed again, even if no topic or ACL has changed.
    consumer_regex_refresh_interval_ms: int = 600_000

    #: These three settings mean the same for share groups as their counterparts do for consumer groups.
    share_session_timeout_ms: int = 45_000
    share_heartbeat_interval_ms: int = 5_000
    share_max_size: int = 200

    #: The longest metadata string of a committed offset. As in Kafka, the unit is really UTF-16 code units.
    offset_metadata_max_bytes: int = 4_096
    #: How long unused offsets are kept. `group.offsets` defines when this period starts, and what None means.
    offsets_retention_minutes: int | None = None
    #: The pause between two searches for expired offsets.
    offsets_retention_check_interval_ms: int = 600_000

    @property
    def offsets_retention_ms(self) -> int:
        """How long offsets outlive their last use, at least."""
        return (self.offsets_retention_minutes or DEFAULT_OFFSETS_RETENTION_MINUTES) * _MS_PER_MINUTE
