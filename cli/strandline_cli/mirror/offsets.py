"""Periodic work on the offsets of all partitions: watching both ends, following the log start, saving checkpoints."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from strandline_broker.errors import ErrorCode
from strandline_broker.wire.apis import ApiKey
from strandline_cli.mirror import calls, rules
from strandline_cli.mirror.cluster import by_topic
from strandline_cli.mirror.errors import RequestError, Side, check, problem_of
from strandline_cli.mirror.state import Mirror, Partition, Topic
from strandline_cluster.mirroring import checkpoint_group

_IDLE_SAVE_MS: Final = 60_000
_ALLOW_DELETION: Final = (
    "to delete them here, the Cluster needs `kafkaAdmin: All` and brokers as new as the copier"
)


async def watch_source(mirror: Mirror, topics: Iterable[Topic]) -> list[RequestError]:
    """Read the source's end offsets, including those of stalled and promoted topics. Return the failures."""
    partitions = [partition for topic in topics if topic.source for partition in topic.partitions]
    sent_at = mirror.clock.monotonic()
    ends = await calls.list_offsets(
        mirror.source, [partition.source_key for partition in partitions], calls.LATEST
    )
    for partition in partitions:
        if isinstance(end := ends[partition.source_key], int) and partition.topic.source:
            partition.observe_source(end, sent_at, mirror.clock)
    return [end for end in ends.values() if isinstance(end, RequestError)]


async def watch_target(mirror: Mirror) -> None:
    """Notice when the target's log changes without this copier, which no append reveals while the source is idle."""
    before = {
        partition: partition.copied
        for topic in mirror.following()
        for partition in topic.existing
        if partition.copied is not None and not partition.appending
    }
    ends = await calls.list_offsets(mirror.target, [partition.key for partition in before], calls.LATEST)
    for partition, copied in before.items():
        end = ends[partition.key]
        if isinstance(end, int) and end != copied == partition.copied and not partition.busy:
            partition.verified_epoch = partition.copied = None
            mirror.work.set()


async def follow_log_start(mirror: Mirror, topics: Iterable[Topic]) -> None:
    """Delete the records that the source has deleted, whatever its cleanup policy is by now. Raises RequestError."""
    starts = {
        partition.key: start
        for topic in topics
        for partition in topic.existing
        if (start := _wanted_start(partition)) > partition.target_start
    }
    partitions = {partition.key: partition for topic in mirror.following() for partition in topic.existing}
    failures = []
    for broker, keys in calls.by_leader(mirror.target, starts).items():
        body = {"topics": by_topic((key, {"offset": starts[key]}) for key in keys), "timeout": 5000}
        try:
            rows = calls.rows_of((await mirror.target.send(ApiKey.DELETE_RECORDS, body, broker)).topics)
            for key, row in rows.items():
                if not row.error_code and key in partitions:
                    partitions[key].target_start = row.low_watermark
            for (name, _), row in rows.items():
                if row.error_code == ErrorCode.POLICY_VIOLATION:
                    message = f"the source has deleted records of {name}; {_ALLOW_DELETION}"
                    raise RequestError(Side.TARGET, message, ErrorCode.POLICY_VIOLATION)
                check(Side.TARGET, row)
        except RequestError as error:
            failures.append(error)
    if failures:
        raise failures[0]


def _wanted_start(partition: Partition) -> int:
    if partition.state.cut is not None:
        # A topic copy keeps what the source deletes later.
        return min(partition.state.first_offset or 0, partition.copied or 0)
    if partition.verified_epoch is None or partition.topic.source is None:
        return 0
    return min(partition.deleted_below, partition.copied or 0)


async def compare_log_starts(mirror: Mirror, topics: Iterable[Topic]) -> list[RequestError]:
    """Find the partitions whose target has deleted records that the source retains. Return the failures."""
    if mirror.spec.copy is not None:
        return []
    existing = {topic: topic.existing for topic in topics if topic.source and topic.source_settings}
    keys = [partition.key for partitions in existing.values() for partition in partitions]
    # The target is read first. Otherwise, it could follow a later deletion in the source.
    starts = await calls.list_offsets(mirror.target, keys, calls.EARLIEST)
    failures = [start for start in starts.values() if isinstance(start, RequestError)]

    async def compare(topic: Topic) -> None:
        moved = {
            partition: start
            for partition in existing[topic]
            if isinstance(start := starts[partition.key], int)
            and (start > (partition.state.expired_below or 0) or partition.state.missing_below is not None)
        }
        source = topic.settings
        target = {name: setting.value for name, setting in (topic.target_settings or {}).items()}
        since_ms = rules.retained_since_ms(source, mirror.clock.now_ms())
        retained = await calls.list_offsets(
            mirror.source,
            [partition.source_key for partition in moved],
            calls.EARLIEST if since_ms is None else since_ms,
        )
        for partition, start in moved.items():
            if isinstance(first := retained[partition.source_key], RequestError):
                failures.append(first)
            elif topic.source and not topic.promoted:
                partition.state = rules.judge_log_start(partition.state, start, first, source, target)

    await calls.for_each(existing, compare)
    return failures


async def save_checkpoints(mirror: Mirror) -> None:
    """Commit the checkpoints that have changed. The others are committed every minute, so they never expire."""
    now_ms = mirror.clock.now_ms()

    def is_due(partition: Partition) -> bool:
        saved, state = partition.saved, partition.state
        if saved is None or not 0 <= now_ms - (saved.saved_ms or 0) < _IDLE_SAVE_MS:
            return True
        fields = (
            "offset",
            "source_end",
            "first_offset",
            "epoch",
            "problem",
            "expired_below",
            "missing_below",
        )
        has_lost_source = partition.tracked.problem is not None and saved.observed_ms != state.observed_ms
        return has_lost_source or any(getattr(saved, name) != getattr(state, name) for name in fields)

    async def save(topic: Topic) -> None:
        problem = None
        try:
            await mirror.save(topic)
        except RequestError as error:
            problem = problem_of(error, f"group {checkpoint_group(topic.name)}")
        topic.note("save", problem, mirror.clock.monotonic())

    due = [topic for topic in mirror.handled() if not topic.frozen and any(map(is_due, topic.existing))]
    await calls.for_each(due, save)
