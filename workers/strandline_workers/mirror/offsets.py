"""Periodic work on the offsets of all partitions: watching both ends, following the log start, saving checkpoints.

A mirror's copier calls each of these functions at its own interval, separately from copying records:

- `watch_source` reads the source's end offsets, from which the lag is computed.
- `watch_target` notices when the target's log has changed without this copier.
- `follow_log_start` deletes the records in the target that the source has deleted.
- `compare_log_starts` finds the opposite case, in which only the target has deleted records.
- `save_checkpoints` stores each partition's progress in the target, for the next copier.
"""

from collections.abc import Iterable
from typing import Final

from strandline_client.kafka.cluster import for_each
from strandline_client.kafka.errors import RequestError
from strandline_client.kafka.requests.offsets import EARLIEST, LATEST, list_offsets
from strandline_client.kafka.requests.topics import delete_records
from strandline_cluster.settings.mirroring import checkpoint_group
from strandline_protocol.errors import ErrorCode
from strandline_workers.mirror import rules
from strandline_workers.mirror.errors import Side, problem_of
from strandline_workers.mirror.state import Mirror, Partition, Topic

_IDLE_SAVE_MS: Final = 60_000
_SAVED_ON_CHANGE: Final = (
    "offset",
    "source_end",
    "first_offset",
    "epoch",
    "problem",
    "expired_below",
    "missing_below",
)
"""A checkpoint is saved in the next pass if one of these fields has changed."""
_ALLOW_DELETION: Final = (
    "to delete them here, the Cluster needs `kafkaAdmin: All` and brokers as new as the copier"
)


async def watch_source(mirror: Mirror, topics: Iterable[Topic]) -> list[RequestError]:
    """Read the source's end offsets, including those of stalled and promoted topics. Return the failures."""
    partitions = [partition for topic in topics if topic.source for partition in topic.partitions]
    sent_at = mirror.clock.monotonic()
    ends = await list_offsets(mirror.source, [partition.source_key for partition in partitions], LATEST)
    for partition in partitions:
        end = ends[partition.source_key]
        if isinstance(end, int) and partition.topic.source:
            partition.observe_source(end, sent_at, mirror.clock)
    return [end for end in ends.values() if isinstance(end, RequestError)]


async def watch_target(mirror: Mirror) -> None:
    """Notice when the target's log changes without this copier, which no append reveals while the source is idle."""
    copied_before = {
        partition: partition.copied
        for topic in mirror.following()
        for partition in topic.existing
        if partition.copied is not None and not partition.appending
    }
    ends = await list_offsets(mirror.target, [partition.key for partition in copied_before], LATEST)
    for partition, copied in copied_before.items():
        end = ends[partition.key]
        if not isinstance(end, int):
            continue
        if partition.busy or partition.copied != copied:
            continue  # This copier may have moved the end itself during the request.
        if end != copied:
            # Another copier has appended, or the target has lost records. Forget the position and wake the copy loop,
            # which verifies the partition again.
            partition.verified_epoch = None
            partition.copied = None
            mirror.work.set()


async def follow_log_start(mirror: Mirror, topics: Iterable[Topic]) -> None:
    """Delete the records that the source has deleted, whatever its cleanup policy is by now. Raises RequestError."""
    starts = {}
    for topic in topics:
        for partition in topic.existing:
            start = _wanted_start(partition)
            if start > partition.target_start:
                starts[partition.key] = start
    partitions = {partition.key: partition for topic in mirror.following() for partition in topic.existing}
    failures = []
    for broker, keys in mirror.target.by_leader(starts).items():
        try:
            results = await delete_records(
                mirror.target, broker, {key: starts[key] for key in keys}, timeout_ms=5000
            )
        except RequestError as error:
            failures.append(error)
            continue
        for key, result in results.items():
            if isinstance(result, int):
                if key in partitions:
                    partitions[key].target_start = result
            elif result.code is ErrorCode.POLICY_VIOLATION:
                message = f"the source has deleted records of {key[0]}; {_ALLOW_DELETION}"
                failures.append(RequestError(Side.TARGET, message, result.code))
            else:
                failures.append(result)
    if failures:
        raise failures[0]


def _wanted_start(partition: Partition) -> int:
    """Return the offset below which the target should delete its records. 0 deletes nothing."""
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
    # The target is read first. In the other order, both clusters could delete records between the two reads, and it
    # would look as if only the target had.
    starts = await list_offsets(mirror.target, keys, EARLIEST)
    failures = [start for start in starts.values() if isinstance(start, RequestError)]

    async def compare(topic: Topic) -> None:
        unexplained_starts = {}
        for partition in existing[topic]:
            start = starts[partition.key]
            if not isinstance(start, int):
                continue
            has_moved = start > (partition.state.expired_below or 0)
            if has_moved or partition.state.missing_below is not None:
                unexplained_starts[partition] = start
        source_settings = topic.settings
        target_settings = {name: setting.value for name, setting in (topic.target_settings or {}).items()}
        since_ms = rules.retained_since_ms(source_settings, mirror.clock.now_ms())
        retained = await list_offsets(
            mirror.source,
            [partition.source_key for partition in unexplained_starts],
            EARLIEST if since_ms is None else since_ms,
        )
        for partition, start in unexplained_starts.items():
            retained_from = retained[partition.source_key]
            if isinstance(retained_from, RequestError):
                failures.append(retained_from)
            elif topic.source and not topic.promoted:
                partition.state = rules.judge_log_start(
                    partition.state, start, retained_from, source_settings, target_settings
                )

    await for_each(existing, compare)
    return failures


async def save_checkpoints(mirror: Mirror) -> None:
    """Commit the checkpoints that have changed. The others are committed every minute, which shows that a copier runs."""
    now_ms = mirror.clock.now_ms()

    def is_due(partition: Partition) -> bool:
        saved, state = partition.saved, partition.state
        if saved is None or not 0 <= now_ms - (saved.saved_ms or 0) < _IDLE_SAVE_MS:
            return True
        # While the partition has a problem, store the last time at which the source was seen, for the status.
        has_lost_source = partition.tracked.problem is not None and saved.observed_ms != state.observed_ms
        return has_lost_source or any(
            getattr(saved, name) != getattr(state, name) for name in _SAVED_ON_CHANGE
        )

    async def save(topic: Topic) -> None:
        problem = None
        try:
            await mirror.save(topic)
        except RequestError as error:
            problem = problem_of(error, f"group {checkpoint_group(topic.name)}")
        topic.note("save", problem, mirror.clock.monotonic())

    due = [topic for topic in mirror.handled() if not topic.frozen and any(map(is_due, topic.existing))]
    await for_each(due, save)
