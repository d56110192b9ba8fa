"""Finds where the copy of a partition continues, and checks that continuing is safe.

A mirror copies records from a *source* cluster to the same offsets of a *target* cluster, so the copy continues at the
target's end offset. That is safe only if the source still has the history that was copied, and has not deleted the records
that come next. The *seam* is where the two logs must join: the target's last batch, and the source's batch at that offset.

`resume` reads both logs, lets `rules` judge the seam, and records the result in the partition. It changes neither cluster.

The batches are compared before the checkpoint's leader epoch, because a second copier or a restore can leave an old
checkpoint. If the source has no topic ids, only this verification detects a recreated topic, so the copier also verifies
after 5 s without a fetch.
"""

from dataclasses import dataclass
from typing import Final

from strandline_client.kafka.cluster import TopicInfo
from strandline_client.kafka.errors import RequestError, result_of
from strandline_client.kafka.requests.offsets import (
    EARLIEST,
    LATEST,
    list_extents,
    list_offset,
    read_epoch_end,
)
from strandline_client.reading import gaps
from strandline_client.reading.gaps import Cause
from strandline_client.reading.history import Comparison
from strandline_client.reading.probes import read_batch
from strandline_protocol import batch
from strandline_protocol.errors import DecodeError, ErrorCode
from strandline_workers.mirror import rules
from strandline_workers.mirror.checkpoint import Checkpoint
from strandline_workers.mirror.clusters import is_promoted
from strandline_workers.mirror.errors import Side, problem_of
from strandline_workers.mirror.state import Mirror, Partition, logger
from strandline_workers.mirror.status import Problem, Reason

_IDLE_RETRY_S: Final = 1
"""When to look again at a partition that has no source topic, or whose topic copy is complete."""


@dataclass(frozen=True, slots=True)
class _TargetLog:
    """The offsets of the target's partition."""

    start: int
    end: int
    last_stable: int


@dataclass(frozen=True, slots=True)
class _SourceLog:
    """The offsets of the source's partition."""

    start: int
    end: int
    leader_epoch: int
    """The source's leader epoch before the offsets were requested. A new leader may have truncated the log, so the
    verification is valid only for this epoch.
    """
    requested_at: float
    """When the offsets were requested, in seconds on the monotonic clock."""


@dataclass(frozen=True, slots=True)
class _Seam:
    """The two batches to compare. A batch is None if its log has no readable batch there."""

    target_batch: bytes | None
    source_batch: bytes | None
    """If the source has deleted the batch at the seam, this is the first batch that it still has."""


async def resume(mirror: Mirror, partition: Partition) -> None:
    """Verify that the source's log continues the target's, so that the partition may be copied.

    On success, `Partition.verified_epoch` is set, which allows the copier to fetch. Otherwise the partition gets a
    problem and a time for the next attempt. Failed requests and unreadable batches are recorded in the same way, and
    are not raised.
    """
    try:
        await _resume(mirror, partition)
    except RequestError as error:
        cluster = mirror.source if error.side is Side.SOURCE else mirror.target
        cluster.stale.set()  # The leader may have changed, so the metadata must be read again.
        partition.fail(problem_of(error, partition.name), mirror.clock.monotonic())
    except DecodeError as error:
        problem = Problem(Reason.SOURCE_REJECTED, f"{partition.name}: a batch is unreadable: {error}")
        partition.fail(problem, mirror.clock.monotonic())


async def _resume(mirror: Mirror, partition: Partition) -> None:
    topic = partition.topic
    # The target is read first. Otherwise, a second copier could move it past the source's end that this one has read.
    target = await _read_target_log(mirror, partition)
    if await is_promoted(mirror.target, partition.key):
        # A promoted topic accepts producers, so its offsets no longer describe the copy.
        topic.promoted = True
        return
    _record_target(partition, target)
    source_topic = topic.source
    if source_topic is None or partition.is_complete:
        partition.due_at = mirror.clock.monotonic() + _IDLE_RETRY_S
        return

    source = await _read_source_log(mirror, partition)
    seam = await _read_seam(mirror, partition, source_topic, source, target)
    evidence = _evidence_from(seam, source, target)
    if target.end > 0 and evidence.comparison is not Comparison.SAME and partition.state.epoch is not None:
        # The batches do not prove a common history, so the source's leader epochs must tell.
        epoch_end = await read_epoch_end(mirror.source, partition.source_key, partition.state.epoch)
        evidence = evidence._replace(epoch_end=epoch_end)

    # `check_history` needs the source's previous end offset, which `observe_source` overwrites.
    history_problem = rules.check_history(partition.name, partition.state, evidence)
    partition.observe_source(source.end, source.requested_at, mirror.clock)
    problem = history_problem or _check_remaining_records(partition, source, seam)
    if problem is not None and problem.reason is Reason.RECORDS_EXPIRED:
        problem = await _check_missing_records(mirror, partition, problem)
    if problem is not None:
        partition.fail(problem, mirror.clock.monotonic())
    elif topic.source is not None and topic.source.id == source_topic.id:
        # The source's topic was not deleted or replaced during the requests.
        checkpoint = _updated_checkpoint(partition.state, source, seam, evidence.comparison)
        _record_success(partition, checkpoint, source, mirror.clock.monotonic())


# -- requests ----------------------------------------------------------------------------------------------------------


async def _read_target_log(mirror: Mirror, partition: Partition) -> _TargetLog:
    return _TargetLog(
        start=await list_offset(mirror.target, partition.key, EARLIEST),
        end=await list_offset(mirror.target, partition.key, LATEST),
        last_stable=await list_offset(mirror.target, partition.key, LATEST, committed=True),
    )


async def _read_source_log(mirror: Mirror, partition: Partition) -> _SourceLog:
    return _SourceLog(
        leader_epoch=mirror.source.leader(partition.source_key).epoch,
        requested_at=mirror.clock.monotonic(),
        start=await list_offset(mirror.source, partition.source_key, EARLIEST),
        end=await list_offset(mirror.source, partition.source_key, LATEST),
    )


async def _read_seam(
    mirror: Mirror, partition: Partition, source_topic: TopicInfo, source: _SourceLog, target: _TargetLog
) -> _Seam:
    """Read the target's last batch, and the source's batch at the same offset.

    If the target is empty, there is nothing to compare, and neither batch is read.
    """
    target_batch = source_batch = None
    last_copied = target.end - 1
    if last_copied >= target.start:
        assert partition.topic.target is not None
        target_batch = await read_batch(mirror.target, partition.topic.target, partition.key, last_copied)
    source_offset = max(last_copied, source.start)
    if target.end > 0 and source_offset < source.end:
        source_batch = await read_batch(mirror.source, source_topic, partition.source_key, source_offset)
    return _Seam(target_batch, source_batch)


async def _check_missing_records(mirror: Mirror, partition: Partition, expired: Problem) -> Problem | None:
    """Return the problem of a source that does not serve the next records, or None if the copy may skip them.

    The source may have deleted the records, and then the result is normally `expired`. The records may also be damaged
    or unavailable, which a repair can end. Raises RequestError.
    """
    key, copy = partition.source_key, mirror.spec.copy
    extent = result_of((await list_extents(mirror.source, [key]))[key])
    needed_from = max(partition.copied or 0, partition.state.first_offset or 0)
    needed_until = extent.end if partition.state.cut is None else partition.state.cut
    gap = gaps.first_gap(range(needed_from, needed_until), extent)
    if gap is None:
        # The previous response showed missing records and this one does not, so the verification must be repeated.
        raise RequestError(Side.SOURCE, "the log start is changing", ErrorCode.OFFSET_NOT_AVAILABLE)
    if gap.cause is not Cause.UNAVAILABLE:
        topic = partition.topic
        if copy is not None or not rules.is_repartition_topic(topic.name, topic.settings):
            return expired
        logger.info(
            "%s: skipping to offset %d; Kafka Streams has processed and deleted earlier records",
            partition.name,
            gap.offsets.stop,
        )
        return None
    if copy is not None and copy.allow_incomplete and not partition.copied:
        return None  # The copy starts after the gap, and the final comparison names the gap.
    return Problem(
        Reason.SOURCE_DAMAGED,
        f"{partition.name}: {gap.describe('the source')}; copying continues once they are repaired, see "
        "`strandline status` for the source",
    )


# -- decisions ---------------------------------------------------------------------------------------------------------


def _evidence_from(seam: _Seam, source: _SourceLog, target: _TargetLog) -> rules.Evidence:
    return rules.Evidence(
        position=target.end,
        source_end=source.end,
        comparison=rules.compare_batches(seam.target_batch, seam.source_batch),
        ends_with_marker=seam.target_batch is not None and batch.read_header(seam.target_batch).is_control,
    )


def _check_remaining_records(partition: Partition, source: _SourceLog, seam: _Seam) -> Problem | None:
    """Return a problem if the source lacks records that remain to be copied."""
    final_offset = partition.state.cut  # Set if the copy must stop at a fixed offset.
    if final_offset is not None and source.end < final_offset:
        message = f"{partition.name}: the source ends at offset {source.end}, before {final_offset}"
        return Problem(Reason.SOURCE_TRUNCATED, message)
    available_from = source.start
    if seam.source_batch is not None:
        # A log can start inside a batch, and the source still returns the whole batch.
        available_from = min(available_from, batch.read_header(seam.source_batch).base_offset)
    return rules.check_retention(partition.name, partition.copied or 0, partition.state, available_from)


def _updated_checkpoint(
    checkpoint: Checkpoint, source: _SourceLog, seam: _Seam, comparison: Comparison
) -> Checkpoint:
    """Return the checkpoint with what a successful verification has shown."""
    if comparison is Comparison.SAME and seam.source_batch is not None:
        header = batch.read_header(seam.source_batch)
        if header.leader_epoch != checkpoint.epoch:
            checkpoint = checkpoint._replace(epoch=header.leader_epoch, epoch_start=header.base_offset)
    if checkpoint.complete_ms is None and seam.target_batch is not None:
        # It is unknown when the copy was last complete. The records that remain to be copied were written after the last
        # one that the target has, so the timestamp of that record serves as the estimate.
        last_copied_ms = max(batch.read_header(seam.target_batch).max_timestamp, 0)
        checkpoint = checkpoint._replace(complete_ms=min(last_copied_ms, checkpoint.observed_ms or 0))
    # A topic copy must include everything that the source has now. With `first_offset` set, a later deletion in the
    # source stalls the copy instead of being skipped.
    if checkpoint.cut is not None and checkpoint.first_offset is None:
        checkpoint = checkpoint._replace(first_offset=min(source.start, checkpoint.cut))
    return checkpoint


# -- changes of the partition ------------------------------------------------------------------------------------------


def _record_target(partition: Partition, target: _TargetLog) -> None:
    """Store the target's offsets in the partition."""
    if target.end < partition.state.offset:
        # The target has lost records, so the time of the last catch-up no longer applies.
        partition.state = partition.state._replace(complete_ms=None)
        partition.goal = None
    partition.observe_target(copied=target.end, stable=target.last_stable, start=target.start)


def _record_success(partition: Partition, checkpoint: Checkpoint, source: _SourceLog, now: float) -> None:
    """Mark the partition as verified for the source's current leader epoch."""
    if checkpoint.problem is not None and checkpoint.problem.reason in rules.CHANGED_HISTORY:
        # The logs differed earlier, and now they match again.
        checkpoint = checkpoint._replace(problem=None)
        partition.tracked.problem = None
    partition.state = checkpoint
    partition.source_start = source.start
    partition.empty_until = 0
    partition.verified_epoch = source.leader_epoch
    partition.continued_at = now
