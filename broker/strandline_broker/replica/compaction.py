"""The rules that keep the replicas of a compacted partition consistent (docs/design/log.md#compaction-and-replicas).

Each replica compacts its own log, with its own *cleaner*. That is dangerous for a follower that lags:

1. The follower copies the record `key=1` and goes offline.
2. A producer deletes the key with a tombstone. The leader's cleaner removes the record, and later the tombstone too.
3. The follower returns and copies the rest of the log. It never sees the tombstone, so it keeps `key=1` forever.

The marker of an aborted transaction can be missed in the same way. To detect this, each log records what its cleaner has
done (`log.state.compaction_history`), and the leader sends these values with its Fetch responses:

- Below `compacted_below`, records may have been removed because later records replaced them.
- Below `removed_below`, tombstones and markers may have been removed.
- `removals`, the *removal count*, rises whenever the log loses tombstones or markers.

A follower that copies compacted records also stores their *source*: the leader epoch, and that leader's removal count.

Two kinds of rules use these values. The first kind provides safety. A follower that may have missed something *starts
over*, which means that it discards its log and copies it again (`missed_removal`, `has_unverifiable_gaps`). These rules
compare offsets and use no clock.

The second kind provides progress. The leader keeps tombstones and markers for followers that are catching up, so that
they do not start over again and again (`removal_limit`). This wait has timeouts. A timeout that expires too early costs
another copy, but never correctness.

In a tiered partition, a replica may have *offloaded* its oldest records, which then exist only in the bucket.

A leader whose log ends below its own `compacted_below` appends an empty batch and sets both offsets to its new log end,
so that every follower starts over. No replica removes tombstones or markers while a coordinator loads its log. In a log
that an earlier version cleaned, both offsets start at the cleaner's checkpoint.
"""

import logging
from functools import partial
from typing import TYPE_CHECKING, Final

from strandline_broker.log.compaction.cleaner import NO_REMOVAL_LIMIT, RemovalLimit
from strandline_broker.log.state.transactions import ALL_SETTLED
from strandline_broker.replica.leadership import CatchUp, Leadership
from strandline_protocol.batch import build_batch
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from strandline_broker.log.log import Log
    from strandline_protocol.fetch_tags import CompactionOffsets, TierUpdate

logger = logging.getLogger(__name__)

OFFLINE_TIMEOUT_S: Final = 30.0
"""How long the leader waits for a follower that stopped fetching. It covers a broker restart."""
CATCH_UP_TIMEOUT_S: Final = 600.0
"""How long the leader waits for progress of a follower that is catching up. A throttle can pause it for minutes."""
MAX_CATCH_UP_TIMEOUT_S: Final = 86_400.0
"""The timeout above doubles each time that a follower starts over, up to this limit."""


# -- follower ----------------------------------------------------------------------------------------------------------


def missed_removal(
    log: Log, leader: CompactionOffsets, leader_epoch: int, leader_tier: TierUpdate | None = None
) -> bool:
    """Return whether the leader may have removed a tombstone or marker that this log needs and has not copied.

    If so, the follower must start over. `leader` has the values from the leader's Fetch response, and `leader_tier`
    describes which records the leader has on its volume, if the partition is tiered.
    """
    if log.end_offset >= leader.removed_below:
        return False  # nothing was removed from the part that this log has yet to copy
    if log.compaction.source == (leader_epoch, leader.removals):
        return False  # this leader has removed nothing since this log began to copy from it
    if leader_tier is not None and log.config.compact and _offloaded_end(log) > leader_tier.local_log_start:
        # This replica relies on records in the bucket that the missed tombstones may have deleted. The leader still
        # has that range on its volume, so starting over replaces those records with the leader's.
        return True
    # A log without records has nothing that a tombstone could delete, so it normally need not start over. The exception
    # is a log that retention emptied while a transaction was open, because it still waits for the marker. That does not
    # apply to an offloaded log, which gets its open transactions from the leader.
    is_local = log.tier is None or (log.config.compact and not _offloaded_end(log))
    return log.size_bytes > 0 or (is_local and log.first_unstable_offset != ALL_SETTLED)


def _offloaded_end(log: Log) -> int:
    """Return the offset below which this replica relies on the bucket, or 0 if it has all its records on the volume."""
    return log.start_offset if log.tier is not None and log.tier.log_start < log.start_offset else 0


def has_unverifiable_gaps(log: Log, leader_epoch: int) -> bool:
    """Return whether a follower must start over because the leader changed while it was copying compacted records.

    Suppose that the former leader had removed offset 10 because offset 90 replaced it, and this log has copied up to
    offset 50. The log now has neither record, and the new leader may lack offset 90 as well.
    """
    history = log.compaction
    source_epoch, _ = history.source
    return log.end_offset < history.offsets.compacted_below and source_epoch != leader_epoch


def learn_compaction(log: Log, leader: CompactionOffsets, leader_epoch: int) -> None:
    """Adopt the leader's compaction offsets before this follower appends the records of a Fetch response.

    Records from below the leader's `compacted_below` have the leader's gaps, so the leader's offsets then describe this
    log too. They must be on disk before the records, so appends are blocked until the write is done. Raises
    KafkaError(KAFKA_STORAGE_ERROR) if the write fails immediately.
    """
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
    """Do the disk write that `reset_followers_if_incomplete` needs, and block appends until it is done.

    This is a separate step so that a new leader can wait for the write before it appends. It does nothing if the log is
    complete, has failed or is already prepared.
    """
    # Both offsets are set to `end + 1`, which is where the log will end after the empty batch has been appended.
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

    This happens after an unclean election or a loss of records. The log then lacks both some compacted records and the
    records that replaced them, while the followers may still have the former.

    The leader appends one empty batch, and `removed_below` is set to the offset after that batch. Followers truncate to
    the leader's former log end or lower, so each of them ends below `removed_below`. `missed_removal` then makes it
    start over, and it cannot join the ISR with its old log.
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
    """Record the fetch of a follower whose log ends below the high watermark.

    The leader waits for such a follower as long as its log end keeps changing, so each change restarts the timeout.
    """
    last = leadership.catching_up.get(broker_id)
    if last is None:
        leadership.catching_up[broker_id] = CatchUp(log_end, now, CATCH_UP_TIMEOUT_S)
    elif log_end != last.log_end:
        # A lower log end means that the follower has started over. It then gets twice the time, so that even the slowest
        # copy finishes eventually.
        timeout_s = last.timeout_s if log_end > last.log_end else 2 * last.timeout_s
        leadership.catching_up[broker_id] = CatchUp(log_end, now, min(timeout_s, MAX_CATCH_UP_TIMEOUT_S))


def removal_limit(log: Log, leadership: Leadership | None, now: float) -> RemovalLimit:
    """Return the offset below which this replica's cleaner may remove expired tombstones and markers.

    `leadership` is None on a follower, which removes only what a leader has already removed. A leader keeps whatever a
    follower outside the ISR has yet to copy, until the wait for that follower times out. The result then also names that
    follower.
    """
    history = log.compaction
    # Nothing may be removed in two cases. A replay, such as a coordinator that loads its log, must see every tombstone.
    # And the cleaner cannot reach records that were offloaded before the topic became compacted, so the tombstones that
    # delete those records must stay.
    if history.replays or _offloaded_end(log):
        return RemovalLimit(0)
    if leadership is None:
        return RemovalLimit(max(history.offsets.removed_below, history.leader_removed_below))
    limit = NO_REMOVAL_LIMIT
    for broker_id in leadership.state.replicas:
        # ISR members have everything below the high watermark, and the cleaner stops there.
        if broker_id in leadership.state.isr_ids:
            continue
        if now >= _waits_until(leadership, broker_id):
            continue
        follower = leadership.followers.get(broker_id)
        log_end = follower.log_end if follower is not None else 0
        # A follower below `removed_below` may continue only while the removal count stays the same. Any removal, at any
        # offset, would make it start over, so nothing is removed until it has passed that offset.
        offset = log_end if log_end >= history.offsets.removed_below else 0
        if offset < limit.offset:
            limit = RemovalLimit(offset, broker_id)
    return limit


def _waits_until(leadership: Leadership, broker_id: int) -> float:
    """Return the monotonic time at which the leader stops waiting for a follower outside the ISR."""
    follower = leadership.followers.get(broker_id)
    if follower is None:
        return leadership.began_at + OFFLINE_TIMEOUT_S  # it has not fetched from this leader yet
    catch_up = leadership.catching_up.get(broker_id)
    if catch_up is not None and catch_up.log_end == follower.log_end:
        return catch_up.advanced_at + catch_up.timeout_s
    return follower.fetched_at + OFFLINE_TIMEOUT_S
