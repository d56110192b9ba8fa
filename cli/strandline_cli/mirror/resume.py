"""Finds where a partition continues, and verifies that the source still has the history that the target has copied."""

from __future__ import annotations

from typing import Final

from strandline_broker.errors import DecodeError, ErrorCode
from strandline_broker.wire import batch
from strandline_broker.wire.apis import ApiKey
from strandline_cli.mirror import calls, rules
from strandline_cli.mirror.cluster import Cluster, Key, TopicInfo
from strandline_cli.mirror.errors import RequestError, Side, check, problem_of
from strandline_cli.mirror.state import Mirror, Partition, logger
from strandline_cli.mirror.status import Problem, Reason

_READ_WAIT_MS: Final = 1000
_READ_ATTEMPTS: Final = 5


async def resume(mirror: Mirror, partition: Partition) -> None:
    """Verify a partition, or record why that failed. This changes neither cluster."""
    try:
        problem = await _verify(mirror, partition)
    except RequestError as error:
        (mirror.source if error.side is Side.SOURCE else mirror.target).stale.set()
        problem = problem_of(error, partition.name)
    except DecodeError as error:
        problem = Problem(Reason.SOURCE_REJECTED, f"{partition.name}: a batch is unreadable: {error}")
    if problem is not None:
        partition.fail(problem, mirror.clock.monotonic())


async def _verify(mirror: Mirror, partition: Partition) -> Problem | None:
    topic, source, key = partition.topic, mirror.source, partition.source_key
    assert topic.target is not None
    # The target is read first. Otherwise, a second copier could move it past the source's end that this one has read.
    start = await calls.list_offset(mirror.target, partition.key, calls.EARLIEST)
    position = await calls.list_offset(mirror.target, partition.key, calls.LATEST)
    stable = await calls.list_offset(mirror.target, partition.key, calls.LATEST, committed=True)
    if await calls.is_promoted(mirror.target, partition.key):
        # The offsets may include the records of producers.
        topic.promoted = True
        return None
    if position < partition.state.offset:
        # The target has lost records, so the time of the last catch-up no longer applies.
        partition.state, partition.goal = partition.state._replace(complete_ms=None), None
    partition.observe_target(position, stable, start)
    source_topic = topic.source
    if source_topic is None or partition.is_complete:
        partition.due_at = mirror.clock.monotonic() + 1
        return None
    epoch, sent_at = source.leader(key).epoch, mirror.clock.monotonic()
    source_start = await calls.list_offset(source, key, calls.EARLIEST)
    source_end = await calls.list_offset(source, key, calls.LATEST)
    ours = theirs = None
    if position > start:
        ours = await _read_batch(mirror.target, topic.target, partition.key, position - 1)
    if position and (offset := max(position - 1, source_start)) < source_end:
        theirs = await _read_batch(source, source_topic, key, offset)
    evidence = rules.Evidence(
        position,
        source_end,
        rules.compare_batches(ours, theirs),
        bool(ours and batch.read_header(ours).is_control),
    )
    if position and evidence.comparison is not rules.Comparison.SAME and partition.state.epoch is not None:
        evidence = evidence._replace(epoch_end=await _epoch_end(source, key, partition.state.epoch))
    problem = rules.check_history(partition.name, partition.state, evidence)
    partition.observe_source(source_end, sent_at, mirror.clock)
    # A log can start inside a batch, and the source still returns the whole batch.
    available_from = min(source_start, batch.read_header(theirs).base_offset) if theirs else source_start
    problem = problem or _check_range(mirror, partition, available_from, source_end)
    if problem is None and topic.source is not None and topic.source.id == source_topic.id:
        _accept(partition, evidence, ours, theirs, source_start)
        partition.verified_epoch, partition.continued_at = epoch, mirror.clock.monotonic()
    return problem


def _check_range(mirror: Mirror, partition: Partition, start: int, end: int) -> Problem | None:
    cut = partition.state.cut
    if cut is not None and end < cut:
        return Problem(
            Reason.SOURCE_TRUNCATED, f"{partition.name}: the source ends at offset {end}, before {cut}"
        )
    problem = rules.check_retention(partition.name, partition.copied or 0, partition.state, start)
    if (
        problem
        and mirror.spec.copy is None
        and rules.is_repartition_topic(partition.topic.name, partition.topic.settings)
    ):
        logger.info(
            "%s: skipping to offset %d; Kafka Streams has processed and deleted earlier records",
            partition.name,
            start,
        )
        return None
    return problem


def _accept(
    partition: Partition,
    evidence: rules.Evidence,
    ours: bytes | None,
    theirs: bytes | None,
    source_start: int,
) -> None:
    """Bring the checkpoint up to date with a successful verification."""
    state = partition.state
    if evidence.comparison is rules.Comparison.SAME and theirs is not None:
        header = batch.read_header(theirs)
        if header.leader_epoch != state.epoch:
            state = state._replace(epoch=header.leader_epoch, epoch_start=header.base_offset)
    if state.complete_ms is None and ours is not None:
        # The missing records were written after the last one that the target has.
        state = state._replace(
            complete_ms=min(max(batch.read_header(ours).max_timestamp, 0), state.observed_ms or 0)
        )
    if state.cut is not None and state.first_offset is None:
        state = state._replace(first_offset=min(source_start, state.cut))
    if state.problem is not None and state.problem.reason in rules.CHANGED_HISTORY:
        state, partition.tracked.problem = state._replace(problem=None), None
    partition.state, partition.source_start, partition.empty_until = state, source_start, 0


async def _read_batch(cluster: Cluster, topic: TopicInfo, key: Key, offset: int) -> bytes | None:
    """Return the first batch that ends after `offset`, or None if it is damaged or not in format v2."""
    leader = cluster.leader(key)
    # A response can be empty while the leader reads from its bucket, or throttles the client.
    for _ in range(_READ_ATTEMPTS):
        position = calls.Position(key, topic.id, leader.epoch, offset)
        row = (await calls.fetch(cluster, leader.broker, [position], 1, _READ_WAIT_MS)).get(key)
        if row is None:
            continue
        check(cluster.side, row)
        records = row.records or b""
        if len(records) > batch.MAGIC_OFFSET and records[batch.MAGIC_OFFSET] != batch.MAGIC:
            return None
        for start, header in batch.iter_batches(records):
            if header.next_offset > offset:
                data = memoryview(records)[start : start + header.size]
                return bytes(data) if batch.crc_ok(data) else None
    raise RequestError(cluster.side, f"the leader returns no records at offset {offset}")


async def _epoch_end(cluster: Cluster, key: Key, epoch: int) -> tuple[int, int]:
    leader = cluster.leader(key)
    row = {
        "partition": key[1],
        "current_leader_epoch": leader.epoch,
        "leader_epoch": min(epoch, leader.epoch),
    }
    body = {"replica_id": -1, "topics": [{"topic": key[0], "partitions": [row]}]}
    for topic in (await cluster.send(ApiKey.OFFSET_FOR_LEADER_EPOCH, body, leader.broker)).topics:
        for found in topic.partitions:
            check(cluster.side, found)
            return found.leader_epoch, found.end_offset
    raise RequestError(cluster.side, "the leader reports no epoch", ErrorCode.UNKNOWN_LEADER_EPOCH)
