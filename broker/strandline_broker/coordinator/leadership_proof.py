"""Proves that a coordinator had no successor when a request arrived, so that its offsets are not outdated.

A broker that was frozen or cut off may not know that it was replaced. But its successor comes from the ISR, and has stopped
fetching from it, so none of its new records can commit. The *proof* is therefore the commit of any record that was appended
after the request arrived. No clock is involved.

An ordinary offset commit can be that record. A request appends a record of its own only when nothing is being replicated,
so all waiting requests share one record.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from strandline_broker.coordinator.slot import Phase
from strandline_broker.seams.waiting import wait_for_event

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.coordinator.slot import M, Slot
    from strandline_broker.replica.partition import Partition

_CHECK_ISR_S: Final = 0.25
"""How often a waiting request checks the ISR, because a shrinking ISR does not wake it."""


def _can_prove_leadership(partition: Partition) -> bool:
    """Return whether a record can commit, and needs a follower for that."""
    leadership = partition.leadership
    return leadership is not None and not leadership.alone and not leadership.is_below_min_isr


async def confirm_leadership(slot: Slot[M], append_record: Callable[[], None], timeout_s: float) -> bool:
    """Wait for a proof, and return whether the shard may be read. `append_record` appends a record without effect.

    The result is also True if no proof is possible, as below `min.insync.replicas` or on a full volume. Neither indicates a
    successor, and consumers must still be able to start.
    """
    partition, loop = slot.partition, asyncio.get_running_loop()
    proof_offset = partition.log.end_offset
    deadline = loop.time() + timeout_s
    while slot.leading and slot.phase is Phase.ACTIVE:
        if partition.high_watermark > proof_offset or not _can_prove_leadership(partition):
            return True
        if loop.time() >= deadline:
            break
        if partition.high_watermark == partition.log.end_offset:
            append_record()
            is_rejected = partition.log.end_offset == proof_offset
            if is_rejected:
                return True
        await _wait_for_high_watermark(partition)
    return False


async def _wait_for_high_watermark(partition: Partition) -> None:
    """Wait until the high watermark advances or the partition changes its role, for at most `_CHECK_ISR_S`."""
    event = _PartitionEvent()
    partition.fetch_waiters[event] = None
    try:
        await wait_for_event(event, _CHECK_ISR_S)
    finally:
        partition.fetch_waiters.pop(event, None)


class _PartitionEvent(asyncio.Event):
    """An event that a partition sets when it would wake a consumer's fetch."""

    def data_arrived(self, byte_count: int) -> None:
        """See `replica.partition.FetchWaiter`."""
        self.set()
