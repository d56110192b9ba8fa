"""Keeps the share partitions that this broker has loaded, and limits how much memory they use together.

A partition's leader loads the state of a share partition from the share coordinator when a member first fetches from it.
The resulting `SharePartitionLeader` stays here while a session, a lock, a write or a dead letter needs it, and then closes
and removes itself.

The cache also counts, for each share partition, the records that the group will never process:

- The group's lost records were deleted from the log before the group had finished them.
- *Failed* records were dropped at the delivery limit, rejected, or reported in a dead letter.

These counts are kept in memory since the broker's start, and outlive the loaded share partition. Their number is limited
too. Once a count did not fit, the queries return None for "unknown" instead of a number that is too low.
"""

from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple
from uuid import UUID

from strandline_broker.limits import LimitReached, note_reached
from strandline_broker.share.failures import ExpiredLocks, FailedRecords
from strandline_broker.share.state import SharePartitionKey
from strandline_broker.share_delivery.leader import SharePartitionLeader, not_acquired
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from strandline_broker.replica.partition import Partition
    from strandline_broker.replica.table import PartitionTable
    from strandline_broker.share_delivery.environment import Environment
    from strandline_protocol.share import TopicIdPartition

MAX_SHARE_PARTITIONS: Final = 20_000
"""The most share partitions that a broker loads, and the most for which it keeps each kind of count."""
MAX_RANGES: Final = 500_000
"""The limit on the ranges of offsets that all share partitions hold in memory together. See `SharePartitions.has_room`."""

type _Key = "tuple[str, TopicIdPartition]"
"""A group id and a partition."""


class _Expiries(NamedTuple):
    """How many locks of a share partition have expired, and the size and the loop's time of the last expiry."""

    records: int = 0
    last_records: int = 0
    last_at: float = 0.0


class SharePartitions:
    """The loaded share partitions, by group id, topic id and partition index."""

    def __init__(self, replicas: PartitionTable, env: Environment) -> None:
        self._replicas = replicas
        self._env = env
        self._leaders: dict[_Key, SharePartitionLeader] = {}
        self._range_count = 0
        self._failed: dict[_Key, FailedRecords] = {}
        """The numbers of failed records."""
        self._are_failed_counts_complete = True
        """False once `_failed` has been too full for a count. A missing entry then no longer means zero."""
        self._lost: dict[_Key, int] = {}
        """The numbers of lost records."""
        self._are_lost_counts_complete = True
        self._expiries: dict[_Key, _Expiries] = {}
        """Ordered by the last expiry. At the limit, the oldest entry is removed."""

    def __len__(self) -> int:
        return len(self._leaders)

    def counts_by_group(self) -> Counter[str]:
        """Return how many share partitions of each group are loaded."""
        return Counter(group_id for group_id, _ in self._leaders)

    def get(self, group_id: str, name: TopicIdPartition) -> SharePartitionLeader:
        """Return a share partition that is already loaded, for acknowledgements. Raises KafkaError otherwise.

        Loading it would not help, because locks exist only in memory, so the member could not hold any.
        """
        leader = self._leaders.get((group_id, name))
        if leader is None or not leader.is_current:
            self._partition_as_leader(name)  # raises a more specific error if this broker is not the leader
            raise not_acquired()
        return leader

    def get_or_load(self, group_id: str, name: TopicIdPartition) -> SharePartitionLeader:
        """Return the loaded share partition, or a new one that is not loaded yet. Raises KafkaError.

        The caller must add a session at once. That starts the loading, and the end of the last session is what eventually
        removes the share partition from the cache.
        """
        leader = self._leaders.get((group_id, name))
        if leader is not None:
            if leader.is_current:
                return leader
            leader.close(KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER))
        partition = self._partition_as_leader(name)
        if len(self._leaders) >= MAX_SHARE_PARTITIONS:
            raise LimitReached(
                "share_partitions",
                ErrorCode.OFFSET_NOT_AVAILABLE,
                f"The broker serves {MAX_SHARE_PARTITIONS} share partitions, which is its limit. Add brokers.",
            )
        topic_id, index = name
        key = SharePartitionKey(group_id, UUID(bytes=topic_id), index)
        leader = SharePartitionLeader(key, partition, self._env, self)
        self._leaders[group_id, name] = leader
        return leader

    def _partition_as_leader(self, name: TopicIdPartition) -> Partition:
        partition = self._replicas.find(*name)
        if partition is None:
            raise self._replicas.absence_error(*name)
        partition.check_leader()
        return partition

    def has_room(self, leader: SharePartitionLeader, offset: int) -> bool:
        """Return whether `MAX_RANGES` allows a share partition to deliver from `offset`.

        At the limit, two kinds of delivery are still allowed, so that every group can make progress: that of a share
        partition with nothing in flight, and the repeated delivery of records that are already in flight.
        """
        if self._range_count < MAX_RANGES or not leader.has_ranges or not leader.is_new(offset):
            return True
        note_reached("share_ranges", f"share partitions have {self._range_count} ranges of offsets in flight")
        return False

    def count_ranges(self, change: int) -> None:
        """Add to the number of ranges in memory."""
        self._range_count += change

    def count_lost(self, leader: SharePartitionLeader, count: int) -> None:
        """Add to the number of offsets that were deleted before a share partition finished them."""
        key = _key_of(leader)
        if key in self._lost or len(self._lost) < MAX_SHARE_PARTITIONS:
            self._lost[key] = self._lost.get(key, 0) + count
        else:
            self._are_lost_counts_complete = False

    def losses(self) -> dict[str, dict[tuple[str, int], int]] | None:
        """Return the numbers of lost records by group, then by topic and partition, or None if some were not counted."""
        losses: dict[str, dict[tuple[str, int], int]] = {}
        for (group_id, name), count in self._lost.items():
            partition = self._replicas.find(*name)
            if partition is not None:
                losses.setdefault(group_id, {})[partition.topic, partition.index] = count
        return losses if self._are_lost_counts_complete else None

    def count_expired(self, leader: SharePartitionLeader, count: int) -> None:
        """Add to the number of offsets whose locks have expired."""
        key = _key_of(leader)
        earlier = self._expiries.pop(key, _Expiries())
        self._expiries[key] = _Expiries(earlier.records + count, count, self._env.loop.time())
        if len(self._expiries) > MAX_SHARE_PARTITIONS:
            del self._expiries[next(iter(self._expiries))]

    def expired_locks(self) -> dict[str, dict[tuple[str, int], ExpiredLocks]]:
        """Return the expired locks by group, then by topic and partition."""
        expired: dict[str, dict[tuple[str, int], ExpiredLocks]] = {}
        for (group_id, name), (records, last_records, last_at) in self._expiries.items():
            partition = self._replicas.find(*name)
            if partition is not None:
                age_ms = round((self._env.loop.time() - last_at) * 1000)
                locks = ExpiredLocks(records, last_records, age_ms, self._env.lock_duration_ms(group_id))
                expired.setdefault(group_id, {})[partition.topic, partition.index] = locks
        return expired

    def count_dropped(self, leader: SharePartitionLeader, count: int) -> None:
        """Add to the number of offsets that a share partition dropped at the delivery limit."""
        self._count_failed(leader, FailedRecords(dropped=count))

    def count_rejected(self, leader: SharePartitionLeader, count: int) -> None:
        """Add to the number of offsets that members have rejected, and that get no dead letter."""
        self._count_failed(leader, FailedRecords(rejected=count))

    def count_dead_letters(self, leader: SharePartitionLeader, count: int) -> None:
        """Add to the number of dead letters that a share partition has written."""
        self._count_failed(leader, FailedRecords(dead_letters=count))

    def _count_failed(self, leader: SharePartitionLeader, added: FailedRecords) -> None:
        key = _key_of(leader)
        # After a count was discarded, no key is added even if there is room again, because its count could be too low.
        may_add_key = self._are_failed_counts_complete and len(self._failed) < MAX_SHARE_PARTITIONS
        if key in self._failed or may_add_key:
            self._failed[key] = self._failed.get(key, FailedRecords()).plus(added)
        else:
            self._are_failed_counts_complete = False

    def failures(self) -> dict[str, dict[tuple[str, int], FailedRecords]] | None:
        """Return the numbers of failed records by group, then by topic and partition, or None if some were not counted."""
        failures: dict[str, dict[tuple[str, int], FailedRecords]] = {}
        for (group_id, name), failed in self._failed.items():
            partition = self._replicas.find(*name)
            if partition is not None:
                failures.setdefault(group_id, {})[partition.topic, partition.index] = failed
        return failures if self._are_failed_counts_complete else None

    def deliveries(self, group_id: str, name: TopicIdPartition) -> tuple[int, int | None]:
        """Return how many offsets the members hold locks on, and how many were dropped. The second is None if unknown."""
        leader = self._leaders.get((group_id, name))
        acquired_count = leader.acquired_count if leader is not None else 0
        failed = self._failed.get((group_id, name))
        if failed is not None:
            return acquired_count, failed.dropped
        dropped_count = 0 if self._are_failed_counts_complete else None
        return acquired_count, dropped_count

    def remove(self, leader: SharePartitionLeader) -> None:
        """Remove a share partition that has closed."""
        del self._leaders[_key_of(leader)]

    def apply_group_configs(self) -> None:
        """Apply the limits that the groups have now."""
        for leader in self._leaders.values():
            leader.apply_group_configs()

    def roles_changed(self) -> None:
        """Close the share partitions whose partitions this broker no longer leads, or whose topics were deleted."""
        for (_, name), leader in list(self._leaders.items()):
            if not leader.is_current or self._replicas.find(*name) is not leader.partition:
                leader.close(None)
        for counts in (self._failed, self._lost, self._expiries):
            for group_id, name in list(counts):
                if self._replicas.find(*name) is None:
                    del counts[group_id, name]

    def close(self) -> None:
        """Close all share partitions."""
        for leader in list(self._leaders.values()):
            leader.close(KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER))


def _key_of(leader: SharePartitionLeader) -> _Key:
    return leader.key.group_id, (leader.partition.topic_id, leader.partition.index)
