"""Proves that a coordinator had no successor when a request arrived, so that its offsets are not outdated.

A broker that was frozen or cut off may not know that it was replaced. But a replica that follows a successor has stopped
fetching from this broker. The *proof* is therefore a record that was appended after the request arrived, and that is
*confirmed* in one of two ways:

- The record is committed. A successor would come from the ISR, so there is none.
- Fewer than `min.insync.replicas` replicas lack the record. They are too few to commit anything under a successor. With
  three replicas and a minimum of two, one follower is enough, so a stalled follower does not hold up consumers.

An ordinary offset commit can be that record. A request appends a record of its own only when all others are confirmed, so
the waiting requests share one record.

The heartbeats of consumer groups and share groups use the same proof, but accept a record from the last few seconds
(`GroupShard._reply_when_confirmed`).
"""

import asyncio
from typing import TYPE_CHECKING, Final, cast

from strandline_broker.coordinator.slot import Phase, Slot
from strandline_broker.replica.partition import Marker, Partition
from strandline_broker.seams.waiting import wait_for_event

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.group.outbox import Append
    from strandline_broker.group.shard import GroupShard
    from strandline_broker.machine import StateMachine

PROOF_TIMEOUT_S: Final = 5.0
"""Long enough for `server.successor_watch` to find a successor, and far below the clients' default timeouts."""
MAX_PENDING_APPENDS: Final = 1_000
"""No proof is appended after this many uncommitted batches, because each stays in memory while a follower stalls."""
_CHECK_FOLLOWERS_S: Final = 0.1
"""How often a waiting request checks the followers and the ISR, because only the high watermark wakes it."""


def _can_prove_leadership(partition: Partition) -> bool:
    """Return whether a record can commit, and needs a follower for that."""
    leadership = partition.leadership
    return leadership is not None and not leadership.alone and not leadership.is_below_min_isr


def _is_confirmed(partition: Partition, offset: int) -> bool:
    """Return whether enough replicas have the record at `offset` to rule out an earlier commit by a successor."""
    if partition.high_watermark > offset:
        return True
    leadership = partition.leadership
    assert leadership is not None, "this broker leads the partition"
    holders = {follower.broker_id for follower in leadership.followers.values() if follower.log_end > offset}
    lacking = set(leadership.state.replicas) - holders - {leadership.state.leader}
    return len(lacking) < leadership.min_isr


async def confirm_leadership[M: StateMachine](slot: Slot[M], append_record: Callable[[], None]) -> bool:
    """Wait for a proof, and return False if the slot ends first. `append_record` appends a record without effect.

    The result is also True if no proof is possible: below `min.insync.replicas`, on a full volume, or after
    `PROOF_TIMEOUT_S`. Stalled followers stay in the ISR while the cluster store is unavailable, and consumers must still be
    able to start (invariant 3).
    """
    partition, loop = slot.partition, asyncio.get_running_loop()
    proof_offset = partition.log.end_offset
    # Each request has its own deadline, because an older stall may be the freeze during which this broker was replaced.
    deadline = loop.time() + PROOF_TIMEOUT_S
    while slot.leading and slot.phase is Phase.ACTIVE:
        has_given_up = not _can_prove_leadership(partition) or loop.time() >= deadline
        if has_given_up or _is_confirmed(partition, proof_offset):
            return True
        is_idle = _is_confirmed(partition, partition.log.end_offset - 1)
        if is_idle and len(slot.appends) < MAX_PENDING_APPENDS:
            append_record()
            is_rejected = partition.log.end_offset == proof_offset
            if is_rejected:
                return True
        await _wait_for_high_watermark(partition)
    return False


def send_early_replies(slot: Slot[GroupShard]) -> None:
    """Respond to the heartbeats that wait only for a proof, if their record is confirmed but not committed yet."""
    for batch in slot.appends:
        if isinstance(batch.token, Marker):
            continue
        replies = cast("Append", batch.token).early_replies
        if replies and _is_confirmed(slot.partition, batch.base_offset):
            for ticket, body in replies:
                ticket.respond(body)
            replies.clear()


async def _wait_for_high_watermark(partition: Partition) -> None:
    """Wait until the high watermark advances or the partition changes its role, for at most `_CHECK_FOLLOWERS_S`."""
    event = _PartitionEvent()
    partition.fetch_waiters[event] = None
    try:
        await wait_for_event(event, _CHECK_FOLLOWERS_S)
    finally:
        partition.fetch_waiters.pop(event, None)


class _PartitionEvent(asyncio.Event):
    """An event that a partition sets when it would wake a consumer's fetch."""

    def data_arrived(self, byte_count: int) -> None:
        """See `replica.partition.FetchWaiter`."""
        self.set()
