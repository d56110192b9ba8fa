"""Finds this broker's open partitions, for request handlers and background tasks.

Only the replica manager changes the table. It enters a partition in two steps:

1. `PartitionTable.add` records that the log is open. Background tasks now find the partition by its id or its log.
2. `PartitionTable.publish` lets requests find it too. The manager does that when it gives the partition its first role.

Hidden partitions are missing from `by_key`, `find`, `partition` and iteration, so no client request reaches them
(docs/design/log.md#hidden-partitions). For a partition that is not here, the table consults the view to tell the client
why, and where to go.
"""

import logging
from collections import Counter
from typing import TYPE_CHECKING
from uuid import UUID

from strandline_broker.log.config import LogConfig
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from strandline_broker.log.log import Log
    from strandline_broker.problems import PartitionId
    from strandline_broker.replica.opening import UnopenedLogs
    from strandline_broker.replica.partition import Partition
    from strandline_cluster.views.cache import TopicView
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)


class TopicReplicas:
    """The local replicas and the configuration of one topic."""

    __slots__ = ("config", "internal", "log_config", "name", "partitions", "topic_id")

    def __init__(self, name: str, topic_id: UUID) -> None:
        self.name = name
        self.internal = name in INTERNAL_TOPICS
        self.topic_id = topic_id
        self.config: dict[str, str] | None = None
        """The topic's configuration as it was last read from the view, to detect changes. None before the first read."""
        self.log_config = LogConfig()
        """The last valid configuration in parsed form. All logs of the topic share this object."""
        self.partitions: dict[int, Partition] = {}

    def configure(self, config: Mapping[str, str]) -> None:
        """Apply the topic's configuration to all its logs, if it has changed."""
        if self.config == config:
            return
        try:
            self.log_config = LogConfig.from_topic_config(config)
        except (KafkaError, ValueError) as error:
            logger.error("ignoring the invalid new configuration of topic %s: %s", self.name, error)
        self.config = dict(config)
        for partition in self.partitions.values():
            partition.log.config = self.log_config


class PartitionTable:
    """The open partitions of one broker. In the lookups for requests, `key` is a topic's name or its id."""

    def __init__(self, view: ClusterView, unopened: UnopenedLogs) -> None:
        """Create an empty table. It only reads `view` and `unopened`, to explain why a partition is absent."""
        self._view = view
        self._unopened = unopened
        self.by_key: dict[str | bytes, TopicReplicas] = {}
        """The visible topics, each by its name and by its id. The hot paths read this directly."""
        self._hidden: dict[str | bytes, TopicReplicas] = {}  # only by id, because their names may be reused
        self._open: dict[PartitionId, Partition] = {}
        self._partition_of: dict[Log, Partition] = {}
        # The replicas of each led partition at the last `count_followers`, and how often each broker is among them.
        self._counted_replicas: dict[PartitionId, tuple[int, ...]] = {}
        self._followed_by: Counter[int] = Counter()

    # -- changes -------------------------------------------------------------------------------------------------------

    def add(self, key: PartitionId, partition: Partition) -> None:
        """Enter a partition whose log has just been opened."""
        self._open[key] = partition
        self._partition_of[partition.log] = partition

    def publish(self, partition: Partition) -> TopicReplicas:
        """Let requests find an added partition, and return its topic's entry. Idempotent."""
        topics = self._hidden if partition.hidden else self.by_key
        topic = topics.get(partition.topic_id)
        if topic is None:
            topic = TopicReplicas(partition.topic, UUID(bytes=partition.topic_id))
            topics[partition.topic_id] = topic
        if not partition.hidden:
            topics[partition.topic] = topic
        topic.partitions[partition.index] = partition
        return topic

    def remove(self, key: PartitionId) -> None:
        """Remove a partition, and also its topic if no other partition remains."""
        partition = self._open.pop(key)
        self._partition_of.pop(partition.log, None)
        topics = self._hidden if partition.hidden else self.by_key
        topic = topics.get(partition.topic_id)
        if topic is None:
            return  # the partition was never published
        topic.partitions.pop(partition.index, None)
        if not topic.partitions:
            del topics[partition.topic_id]
            if topics.get(partition.topic) is topic:  # a newer topic may have taken the name
                del topics[partition.topic]

    def count_followers(self, keys: Iterable[PartitionId]) -> None:
        """Update `followed_by`, after these partitions have changed their roles or have been removed."""
        for key in keys:
            for broker_id in self._counted_replicas.pop(key, ()):
                self._followed_by[broker_id] -= 1
            partition = self._open.get(key)
            if partition is None or partition.leadership is None:
                continue
            self._counted_replicas[key] = partition.leadership.state.replicas
            for broker_id in partition.leadership.state.replicas:
                self._followed_by[broker_id] += 1

    # -- published partitions ------------------------------------------------------------------------------------------

    def __iter__(self) -> Iterator[Partition]:
        for key, topic in self.by_key.items():
            if isinstance(key, str):
                yield from topic.partitions.values()

    def partition(self, key: str | bytes, index: int) -> Partition:
        """Return a partition that has a replica here. Raises the KafkaError from `absence_error`."""
        topic = self.by_key.get(key)
        partition = topic.partitions.get(index) if topic is not None else None
        if partition is None:
            raise self.absence_error(key, index)
        return partition

    def find(self, key: str | bytes, index: int) -> Partition | None:
        """Return a partition that is open here, by the topic's name or id."""
        topic = self.by_key.get(key)
        return topic.partitions.get(index) if topic is not None else None

    def find_for_broker(self, key: str | bytes, index: int) -> Partition | None:
        """Return a partition for another broker's request: like `find`, but a topic id also finds hidden partitions."""
        topic = self.by_key.get(key) or self._hidden.get(key)
        return topic.partitions.get(index) if topic is not None else None

    @property
    def hidden_count(self) -> int:
        """Number of hidden partitions that are open here."""
        return sum(len(topic.partitions) for topic in self._hidden.values())

    # -- all open partitions -------------------------------------------------------------------------------------------

    @property
    def open(self) -> Mapping[PartitionId, Partition]:
        """All open partitions, whether visible or hidden, in the order in which they were added."""
        return self._open

    def led(self, keys: Iterable[PartitionId] | None = None) -> Iterator[tuple[PartitionId, Partition]]:
        """Yield the partitions that this broker leads or must step down from, optionally restricted to `keys`."""
        if keys is None:
            keys = self._open
        for key in keys:
            partition = self._open.get(key)
            if partition is not None and (partition.leadership is not None or partition.unfit_epoch >= 0):
                yield key, partition

    def followed_by(self, broker_id: int) -> int:
        """Return how many partitions `broker_id` replicates from this broker."""
        return self._followed_by[broker_id]

    def failed(self) -> list[Partition]:
        """Return the open partitions whose logs are out of service."""
        return [partition for partition in self._open.values() if partition.log.failed]

    def partition_of(self, log: Log) -> Partition | None:
        """Return the partition that owns `log`."""
        return self._partition_of.get(log)

    def high_watermark_of(self, log: Log) -> int:
        """Return the high watermark of the partition that owns `log`, or the log start offset if there is none."""
        partition = self._partition_of.get(log)
        return partition.high_watermark if partition is not None else log.start_offset

    def synced(self, logs: Iterable[Log]) -> None:
        """Notify partitions that the synced ends of their logs have advanced."""
        for log in logs:
            partition = self._partition_of.get(log)
            if partition is not None:
                partition.synced()

    # -- absent partitions ---------------------------------------------------------------------------------------------

    def absence_error(self, key: str | bytes, index: int) -> KafkaError:
        """Return the error for a partition that is not open here: unknown, elsewhere, or not usable."""
        topic = self.topic_view(key)
        if topic is None:
            by_name = isinstance(key, str)
            return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if by_name else ErrorCode.UNKNOWN_TOPIC_ID)
        if topic.partition(index) is None:
            return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        if (topic.topic_id, index) in self._unopened:
            return KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "the log of this partition could not be opened")
        return KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)

    def unopened(self) -> Iterator[tuple[str, int, str]]:
        """Yield (topic, partition, reason) for each assigned log that could not be opened."""
        for key in self._unopened:
            topic_id, index = key
            topic = self._view.topic_by_id(topic_id)
            if topic is not None:
                yield topic.topic_name, index, self._unopened.reason(key)

    def may_be_new(self, key: str | bytes, index: int) -> bool:
        """Return whether an unknown partition may just have been created, so that a request for it is worth holding.

        Other brokers may have told a client about the partition before this broker's view shows it. That is possible for
        any unknown name, because a name can be reused. An id is never reused, so the id of a deleted topic cannot be new.
        """
        topic = self.topic_view(key)
        if topic is not None:
            return index >= topic.partition_count
        return isinstance(key, str) or not self._view.is_deleted(UUID(bytes=key))

    def current_leader(self, key: str | bytes, index: int) -> tuple[int, int] | None:
        """Return the newest known (leader id, leader epoch), for the leader hint of KIP-951."""
        topic = self.topic_view(key)
        state = self._view.routed_partition(topic.topic_name, index) if topic is not None else None
        return (state.leader, state.leader_epoch) if state is not None else None

    def topic_view(self, key: str | bytes) -> TopicView | None:
        """Return the visible topic with this name or id, even if it has no replica here."""
        if isinstance(key, str):
            return self._view.topic_by_name(key)
        return self._view.topic_by_id(UUID(bytes=key))
