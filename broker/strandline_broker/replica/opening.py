"""Opens the logs of assigned partitions: in which order, in which threads, and when to retry after a failure.

Opening thousands of logs takes time, and clients should not have to wait for the last one. The replica manager therefore
works in *groups*:

1. `sort_by_urgency` orders the partitions whose logs are closed.
2. `next_group` takes the first few of them, and `LogOpener` opens their logs in threads.
3. The manager makes each of these partitions a leader or a follower, and continues with the next group.

A log that cannot be opened does not affect the others. `UnopenedLogs` schedules its retries.

A hidden partition is replicated too.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from strandline_broker.log.config import LogConfig
from strandline_broker.log.directory.directories import NewLog
from strandline_broker.log.disk.shared_sync import CREATE_WITH_SHARED_SYNC_FROM_LOGS
from strandline_broker.seams.threads import quick_switches
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_protocol.errors import KafkaError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from strandline_broker.log.log import Log
    from strandline_broker.log.manager import LogManager
    from strandline_broker.problems import PartitionId
    from strandline_broker.replica.assignments import AssignedPartition
    from strandline_cluster.views.cache import TopicView

RETRY_FIRST_S: Final = 5.0
RETRY_MAX_S: Final = 60.0
"""The first and the longest delay before a log that could not be opened is tried again."""
_LOGS_PER_GROUP = CREATE_WITH_SHARED_SYNC_FROM_LOGS
_INTERNAL_LOGS_PER_GROUP = 2


class _Urgency(NamedTuple):
    """The sort key of a log that is to be opened. Lower values go first, and False is lower than True."""

    is_hidden: bool
    """Hidden partitions go last, because no client waits for them."""
    is_internal: bool
    """Internal topics, such as `__consumer_offsets`, go after users' topics, because many of their logs are unused."""
    closed_logs_of_topic: int
    """Small topics go first, so that they do not wait for a topic with a thousand partitions."""
    is_follower: bool
    """Leaders go first, because no other replica serves their clients."""


def sort_by_urgency(closed: list[AssignedPartition], broker_id: int) -> list[AssignedPartition]:
    """Return the partitions in the order in which their logs are to be opened."""
    count_by_topic = Counter(assigned.topic.topic_id for assigned in closed)

    def urgency(assigned: AssignedPartition) -> _Urgency:
        topic = assigned.topic
        return _Urgency(
            is_hidden=topic.deleting,
            is_internal=topic.topic_name in INTERNAL_TOPICS,
            closed_logs_of_topic=count_by_topic[topic.topic_id],
            is_follower=assigned.state.leader != broker_id,
        )

    return sorted(closed, key=urgency)


def next_group(queue: list[AssignedPartition]) -> list[AssignedPartition]:
    """Return the first partitions of a sorted queue, whose logs are to be opened together.

    A group ends before the first internal topic. Once an internal topic is at the head of the queue, groups are very
    small. The manager looks for a newer cluster state after each group, so a topic that a client creates meanwhile does
    not wait for the many unused logs of the internal topics.
    """
    group = []
    for assigned in queue[:_LOGS_PER_GROUP]:
        if assigned.topic.topic_name in INTERNAL_TOPICS:
            break
        group.append(assigned)
    if group:
        return group
    return queue[:_INTERNAL_LOGS_PER_GROUP]


class OpenResult(NamedTuple):
    """The result of opening one log."""

    topic: TopicView
    partition: int
    outcome: Log | Exception
    """The open log, or the error that prevented opening it."""
    was_offline: bool
    """Whether the log had failed to open when the broker started, so that this attempt was a retry."""
    was_created: bool
    """Whether the log is new. This is always False for a hidden partition, whose log is created as part of opening it."""


class LogOpener:
    """Creates and opens logs in threads."""

    def __init__(
        self,
        logs: LogManager,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
        needs_tier: Callable[[str, LogConfig], bool],
    ) -> None:
        """Create an opener that runs its jobs with `run_blocking`, which may run several of them in threads at once.

        `needs_tier` takes a topic's name and configuration, and returns whether the topic's logs are uploaded to the
        bucket.
        """
        self._logs = logs
        self._run_blocking = run_blocking
        self._needs_tier = needs_tier

    async def open(self, group: list[AssignedPartition]) -> list[OpenResult]:
        """Open the logs of these partitions, and create those that do not exist. The results of new logs come first."""
        with quick_switches():
            # First, one job creates and opens all new logs. That hardly waits for the disk, so more threads would only
            # compete with the event loop. Each existing log then gets a job of its own.
            created = cast(
                "list[OpenResult]", await self._run_blocking(partial(self._create_and_open, group))
            )
            created_keys = {(result.topic.topic_id, result.partition) for result in created}
            jobs = [
                self._run_blocking(partial(self._open_one, topic, index, was_created=False))
                for topic, index, _ in group
                if (topic.topic_id, index) not in created_keys
            ]
            others = cast("list[OpenResult]", await asyncio.gather(*jobs))
        return created + others

    def _create_and_open(self, group: list[AssignedPartition]) -> list[OpenResult]:
        """Create and open the logs of visible partitions that do not exist yet, and return their results. Blocks.

        An invalid configuration or a disk error is ignored here, and the affected partitions get no result. `open` then
        tries each of them separately with `_open_one`, which returns the error for that partition.
        """
        topic_by_log = {}
        for topic, index, _ in group:
            if topic.deleting:
                continue
            with suppress(ValueError):
                config = LogConfig.from_topic_config(topic.config)
                is_tiered = self._needs_tier(topic.topic_name, config)
                topic_by_log[NewLog(topic.topic_name, index, topic.topic_id, is_tiered)] = topic
        try:
            created = self._logs.directories.create(topic_by_log)
            return [self._open_one(topic_by_log[log], log.partition, was_created=True) for log in created]
        except OSError:
            return []

    def _open_one(self, topic: TopicView, index: int, *, was_created: bool) -> OpenResult:
        """Open or create one log. Blocks."""
        name = topic.topic_name
        was_offline = self._logs.catalog.is_offline(name, index, topic.topic_id)
        try:
            config = LogConfig.from_topic_config(topic.config)
            log = self._logs.open_or_create(name, index, topic.topic_id, config, topic.deleting)
        except (OSError, KafkaError, ValueError) as error:
            return OpenResult(topic, index, error, was_offline, was_created)
        if self._needs_tier(name, config):
            # After a failure, the replica manager retries and logs the error when it gives the partition a role.
            with suppress(KafkaError), log.changes.inline():
                log.start_tiering()
        return OpenResult(topic, index, log, was_offline, was_created)


class _Failure(NamedTuple):
    """The last failed attempt to open a log."""

    reason: str
    retry_at: float
    delay_s: float


class UnopenedLogs:
    """The retry schedule of logs that could not be opened, with at most one entry per replica.

    `now` is in seconds of a monotonic clock.
    """

    __slots__ = ("_failures",)

    def __init__(self) -> None:
        self._failures: dict[PartitionId, _Failure] = {}

    def __contains__(self, key: PartitionId) -> bool:
        return key in self._failures

    def __iter__(self) -> Iterator[PartitionId]:
        return iter(tuple(self._failures))

    def reason(self, key: PartitionId) -> str:
        """Return why the last attempt failed. Raises KeyError."""
        return self._failures[key].reason

    def record_failure(self, key: PartitionId, reason: str, now: float) -> float:
        """Record a failed attempt and return the delay in seconds until the next. The delay doubles each time."""
        earlier = self._failures.get(key)
        delay_s = RETRY_FIRST_S if earlier is None else min(2 * earlier.delay_s, RETRY_MAX_S)
        self._failures[key] = _Failure(reason, now + delay_s, delay_s)
        return delay_s

    def waits(self, key: PartitionId, now: float) -> bool:
        """Return whether the log's retry delay is still running."""
        failure = self._failures.get(key)
        return failure is not None and now < failure.retry_at

    def any_due(self, now: float) -> bool:
        """Return whether any log is due for a retry."""
        return any(now >= failure.retry_at for failure in self._failures.values())

    def discard(self, key: PartitionId) -> None:
        """Remove a log from the schedule, if it is there."""
        self._failures.pop(key, None)
