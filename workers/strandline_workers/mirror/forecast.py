"""Foresees stalls for `strandline mirror plan`, by taking the copier's next step for each partition without its append.

A partition *stalls* when the copier cannot continue until a user acts, for example because the target rejects a batch.
To find stalls in advance, this module verifies each partition, fetches its next batches, and applies the checks of the
copier and of the target's leader. It appends nothing and reads no later batches, so it cannot find every stall.

It also estimates the duration of the *first pass*, which copies the records that the source already has. A compacted
source keeps a tombstone only for `delete.retention.ms`. If the copy falls further behind, it may copy a value and miss
the tombstone that deletes it, so the copier stalls instead.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from strandline_broker.log.batches import mirrored
from strandline_broker.log.config import LogConfig
from strandline_client.kafka.cluster import for_each
from strandline_client.kafka.errors import RequestError
from strandline_client.kafka.model import Key
from strandline_client.kafka.requests.offsets import EARLIEST, LATEST, list_offset
from strandline_client.reading.fetch import Batches, Damaged, Failed, fetch_one
from strandline_client.reading.history import may_lack_tombstones
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_workers.mirror import older_sources, rules
from strandline_workers.mirror.errors import problem_of
from strandline_workers.mirror.records import FETCH_BYTES
from strandline_workers.mirror.resume import resume
from strandline_workers.mirror.state import Mirror, Partition, Topic
from strandline_workers.mirror.status import Problem, Reason

_SAMPLE_BYTES: Final = 64 << 10
# A first pass is assumed to run between these two rates, and the copier to pause for up to this long.
_FAST_BYTES_PER_MS: Final = 200_000
_SLOW_BYTES_PER_MS: Final = 10_000
_PAUSE_MS: Final = 600_000


async def stalls(mirror: Mirror, topics: Sequence[Topic], sizes: Mapping[Key, int]) -> list[Problem]:
    """Return the first foreseeable stall of each topic for each reason. `sizes` are those of the source's partitions."""
    problems: dict[tuple[str, Reason], Problem] = {}

    def note(topic: Topic, problem: Problem | None) -> None:
        if problem is not None:
            problems.setdefault((topic.name, problem.reason), problem)

    async def try_partition(partition: Partition) -> None:
        try:
            note(partition.topic, await _try_next_step(mirror, partition))
        except RequestError as error:
            note(partition.topic, problem_of(error, partition.name))

    partitions: list[Partition] = []
    for topic in topics:
        note(topic, older_sources.check_message_format(topic.name, topic.source_settings or {}))
        if _outlasts_tombstones(topic, sizes):
            note(topic, Problem(Reason.TOMBSTONES_MAY_BE_MISSING, _short_retention(topic, "will")))
        if topic.partitions:
            partitions += topic.partitions
        elif topic.source is not None:
            partitions += [mirror.new_partition(topic, index) for index in sorted(topic.source.leaders)]
    await for_each(partitions, try_partition)
    return sorted(problems.values())


def warnings(topic: Topic, sizes: Mapping[Key, int]) -> Iterator[str]:
    """Describe a stall that a slow first pass or a short pause would cause. All topics share the copier's throughput."""
    first_pass_ms = 0 if topic.target else sum(sizes.values()) // _SLOW_BYTES_PER_MS
    is_at_risk = may_lack_tombstones(0, first_pass_ms + _PAUSE_MS, topic.settings)
    if is_at_risk and not _outlasts_tombstones(topic, sizes):
        yield _short_retention(topic, "may")


def _outlasts_tombstones(topic: Topic, sizes: Mapping[Key, int]) -> bool:
    """Return whether even a fast first pass takes longer than the source keeps tombstones."""
    if topic.target is not None or topic.source is None:
        return False
    largest_bytes = max(sizes.get((topic.name, index), 0) for index in topic.source.leaders)
    # A partition that fits into one fetch is copied at once, so no tombstone can vanish between two fetches.
    if largest_bytes <= FETCH_BYTES:
        return False
    first_pass_ms = largest_bytes // _FAST_BYTES_PER_MS
    return may_lack_tombstones(0, first_pass_ms, topic.settings)


def _short_retention(topic: Topic, verb: str) -> str:
    value = topic.settings.get("delete.retention.ms", "unknown")
    return (
        f"{topic.name}: the copy {verb} fall further behind than delete.retention.ms={value}, and then stalls at "
        "compacted records; raise that setting in the source until the promotion"
    )


async def _try_next_step(mirror: Mirror, partition: Partition) -> Problem | None:
    """Return the problem that the copier's next step would meet. Raises RequestError."""
    topic, source, key = partition.topic, mirror.source, partition.source_key
    if partition.index < len(topic.existing):
        await resume(mirror, partition)
        if partition.verified_epoch is None:
            return partition.tracked.problem
    position = partition.copied or 0
    log_start = await list_offset(source, key, EARLIEST)
    log_end = await list_offset(source, key, LATEST)
    offset = max(position, log_start)
    result = await fetch_one(source, key, offset, _SAMPLE_BYTES, has_backlog=offset < log_end)
    if isinstance(result, Damaged):
        return rules.unreadable(partition.name, offset, result.cause)
    if isinstance(result, Failed) and result.error.code is not ErrorCode.OFFSET_OUT_OF_RANGE:
        raise result.error
    if not isinstance(result, Batches):
        return None  # The source may throttle the fetch, or retention may have passed the offset meanwhile.
    chunk = rules.take_batches(partition.name, result.data, position, None)
    if not isinstance(chunk, rules.Chunk):
        return chunk
    # An empty target has no record that a missing tombstone would have deleted.
    gap = chunk.first_gap if position else None
    now_ms = mirror.clock.now_ms()
    problem = rules.check_tombstones(partition.name, gap, partition.state.complete_ms, now_ms, topic.settings)
    return problem or _check_append(partition, chunk)


def _check_append(partition: Partition, chunk: rules.Chunk) -> Problem | None:
    """Validate batches as the target's leader would, once it has the source's settings."""
    target_settings = partition.topic.target_settings or {}
    settings = {name: setting.value for name, setting in target_settings.items()}
    try:
        config = LogConfig.from_topic_config(
            settings | rules.changed_settings(partition.topic.settings, target_settings)
        )
    except ValueError:
        return None  # the plan reports that the target rejects these settings
    try:
        batches = mirrored.validate_batches(
            memoryview(bytearray(chunk.records)), partition.copied or 0, config
        )
        if config.compact:
            mirrored.validate_records(batches, config)
    except KafkaError as error:
        return Problem(
            Reason.TARGET_REJECTED, f"{partition.name}: the target would reject a batch: {error.message}"
        )
    return None
