"""The rules that keep the replicas of a compacted partition consistent (design section 6.2).

Each replica compacts its own log. A tombstone deletes a key's earlier records, and is itself removed later. If the leader
removes a tombstone before a follower has copied it, that follower would keep the deleted value forever. The same applies to
the marker of an aborted transaction. Two offsets describe what the cleaner has done to a log:

- Below `compacted_below`, records may have been removed because of later records.
- Below `removed_below`, tombstones and markers may have been removed.

Safety: a follower that may have missed a tombstone or a transaction marker discards its log (`missed_removal`,
`has_unverifiable_gaps`). These rules compare offsets from `log.compaction_history` and use no clock.

Progress: the leader keeps tombstones and markers for followers that are catching up (`removal_limit`), so that they do
not start over repeatedly. A timeout that expires too early costs another copy, but never correctness.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Final

from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.log.cleaner import NO_REMOVAL_LIMIT, RemovalLimit
from strandline_broker.log.transactions import ALL_SETTLED
from strandline_broker.replica.leadership import CatchUp
from strandline_broker.wire.batch import build_batch
from strandline_cluster.formats import FORMAT_5

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.log.log import Log
    from strandline_broker.replica.leadership import Leadership
    from strandline_broker.wire.fetch import CompactionOffsets, TierUpdate

logger = logging.getLogger(__name__)

OFFLINE_TIMEOUT_S: Final = 30.0
"""How long the leader waits for a follower that stopped fetching. It covers a broker restart."""
CATCH_UP_TIMEOUT_S: Final = 600.0
"""How long the leader waits for progress of a follower that is catching up. A throttle can pause it for minutes."""
MAX_CATCH_UP_TIMEOUT_S: Final = 86_400.0


# -- follower ----------------------------------------------------------------------------------------------------------


def missed_removal(
    log: Log, leader: CompactionOffsets, leader_epoch: int, leader_tier: TierUpdate | None = None
) -> bool:
    """Return whether the leader may have removed a tombstone or marker that this log needs and has not copied."""
    if log.end_offset >= leader.removed_below:
        return False
    if log.compaction.source == (leader_epoch, leader.removals):
        return False  # this leader has removed nothing since this log began to copy from it
    if leader_tier is not None and log.config.compact and _offloaded_end(log) > leader_tier.local_log_start:
        return True  # the records in the bucket need the tombstones, and the leader can replace those records
    # Retention can empty a log while a transaction is open. An offloaded log gets its open transactions from the leader.
    is_local = log.tier is None or (log.config.compact and not _offloaded_end(log))
    return log.size_bytes > 0 or (is_local and log.first_unstable_offset != ALL_SETTLED)


def _offloaded_end(log: Log) -> int:
    """Return the offset below which this replica relies on the bucket, or 0 if it has all its records on the volume."""
    return log.start_offset if log.tier is not None and log.tier.log_start < log.start_offset else 0


def has_unverifiable_gaps(log: Log, leader_epoch: int) -> bool:
    """Return whether this log lacks records because of later ones that the leader of this epoch may not have."""
    history = log.compaction
    source_epoch, _ = history.source
    return log.end_offset < history.offsets.compacted_below and source_epoch != leader_epoch


def learn_compaction(log: Log, leader: CompactionOffsets, leader_epoch: int) -> None:
    """Record the leader's offsets, and block appends until that is done. Raises KafkaError(KAFKA_STORAGE_ERROR)."""
    history = log.compaction
    history.leader_removed_below = leader.removed_below
    if not history.must_learn(leader, leader_epoch, log.end_offset):
        return

    def failed(error: OSError) -> None:
        logger.error("%s: cannot record the leader's compaction offsets: %s", log.directory, error)

    error = log.changes.add(partial(history.learn, leader, leader_epoch), failed=failed)
    if error is not None:
        raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"{log.directory}: {error}") from error
    log.changes.block_appends()


# -- leader ------------------------------------------------------------------------------------------------------------


def prepare_follower_reset(log: Log) -> None:
    """Record the offsets that `reset_followers_if_incomplete` needs, if any, and block appends until that is done."""
    history, end = log.compaction, log.end_offset
    if log.failed or end >= history.offsets.compacted_below or history.was_reset_to(end + 1):
        return
    logger.warning(
        "%s: elected with a log that ends at %d but was compacted up to %d; all followers will copy it again",
        log.directory,
        end,
        history.offsets.compacted_below,
    )
    try:
        log.changes.add(partial(history.reset, end + 1))
    except OSError as error:
        log.fail(f"cannot record that followers must start over: {error}")
    log.changes.block_appends()


def reset_followers_if_incomplete(log: Log, leader_epoch: int) -> None:
    """Make all followers start over if a new leader's log ends below its own `compacted_below`.

    Such a log lacks records that other replicas may still have. The empty batch puts the log end beyond the offset to which
    followers truncate, so each of them ends below `removed_below` and cannot join the ISR with its old log.
    """
    end = log.end_offset
    if end >= log.compaction.offsets.compacted_below:
        return
    prepare_follower_reset(log)
    try:
        batch = build_batch((), base_offset=end, last_offset=end, leader_epoch=leader_epoch)
        log.append_follower(memoryview(batch))
    except KafkaError as error:
        log.fail(f"cannot record that followers must start over: {error}")
    else:
        log.sync_soon()


def note_catching_up(leadership: Leadership, broker_id: int, log_end: int, now: float) -> None:
    """Record the fetch of a follower whose log ends below the high watermark."""
    last = leadership.catching_up.get(broker_id)
    if last is None:
        leadership.catching_up[broker_id] = CatchUp(log_end, now, CATCH_UP_TIMEOUT_S)
    elif log_end != last.log_end:
        # A follower that started over gets more time, so even the slowest copy finishes eventually.
        timeout_s = last.timeout_s if log_end > last.log_end else 2 * last.timeout_s
        leadership.catching_up[broker_id] = CatchUp(log_end, now, min(timeout_s, MAX_CATCH_UP_TIMEOUT_S))


def removal_limit(
    log: Log, leadership: Leadership | None, now: float, format_version_of: Callable[[int], int]
) -> RemovalLimit:
    """Return the offset below which this replica's cleaner may remove expired tombstones and markers."""
    history = log.compaction
    # The cleaner cannot reach records that were offloaded before the topic became compacted, so their tombstones stay.
    if history.replays or _offloaded_end(log):
        return RemovalLimit(0)
    if leadership is None:
        return RemovalLimit(max(history.offsets.removed_below, history.leader_removed_below))
    limit = NO_REMOVAL_LIMIT
    for broker_id in leadership.state.replicas:
        # ISR members have everything below the high watermark, and the cleaner stops there.
        if broker_id in leadership.state.isr_ids:
            continue
        may_stop_waiting = format_version_of(broker_id) >= FORMAT_5
        if may_stop_waiting and now >= _waits_until(leadership, broker_id):
            continue
        follower = leadership.followers.get(broker_id)
        log_end = follower.log_end if follower is not None else 0
        # Any removal raises the removal count, which restarts a copy that is below `removed_below`.
        offset = log_end if log_end >= history.offsets.removed_below else 0
        if offset < limit.offset:
            limit = RemovalLimit(offset, broker_id)
    return limit


def _waits_until(leadership: Leadership, broker_id: int) -> float:
    """Return the monotonic time at which the leader stops waiting for a follower outside the ISR."""
    follower = leadership.followers.get(broker_id)
    if follower is None:
        return leadership.began_at + OFFLINE_TIMEOUT_S
    catch_up = leadership.catching_up.get(broker_id)
    if catch_up is not None and catch_up.log_end == follower.log_end:
        return catch_up.advanced_at + catch_up.timeout_s
    return follower.fetched_at + OFFLINE_TIMEOUT_S
