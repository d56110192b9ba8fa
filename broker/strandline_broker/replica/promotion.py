"""Ends the transactions that a mirror has left open in a promoted topic (design section 6.8).

No coordinator of this cluster knows them. Their producer ids have `MIRRORED_PRODUCER_BIT`, so every new leader finds them
without stored state.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from strandline_broker.errors import KafkaError
from strandline_broker.replica.partition import Recovery
from strandline_broker.replica.remote import RemoteError

if TYPE_CHECKING:
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock

logger = logging.getLogger(__name__)


def _uploaded_end(partition: Partition) -> int:
    """Return the end of the records in the bucket, or 0 if it has none, and so no outcome either. Raises KafkaError."""
    if partition.tier is None:
        return 0
    remote = partition.tier.loaded()
    return remote.end_offset if remote.log_start < remote.end_offset else 0


class Promotions:
    """The promoted partitions that this broker leads and that may have open copied transactions."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._pending: dict[Partition, None] = {}

    def note_leader(self, partition: Partition) -> None:
        """End the copied transactions of a promoted partition, now or in a later `retry`."""
        self._pending[partition] = None
        self._end_unuploaded(partition)

    async def retry(self) -> None:
        """End the transactions that had to wait for the recovery, the disk or the bucket."""
        for partition in list(self._pending):
            uploaded_end = self._end_unuploaded(partition)
            if uploaded_end:
                await self._end_uploaded(partition, uploaded_end)

    def _end_unuploaded(self, partition: Partition) -> int:
        """Abort the transactions that began after the bucket's end. Return that end if others remain, and else 0."""
        if partition.recovery is Recovery.LOG:
            return 0
        entries = partition.mirrored_transactions() if partition.is_leader else []
        if not entries:
            self._pending.pop(partition, None)
            return 0
        try:
            uploaded_end = _uploaded_end(partition)
            for entry in entries:
                if entry.txn_first_offset >= uploaded_end:
                    partition.end_mirrored_transaction(entry, self._clock.now_ms(), committed=False)
        except KafkaError as error:
            logger.info("%r: cannot abort the copied transactions yet: %s", partition, error)
            return 0
        return uploaded_end if entries[0].txn_first_offset < uploaded_end else 0

    async def _end_uploaded(self, partition: Partition, uploaded_end: int) -> None:
        """Give the transactions whose markers a recovery has lost the outcome that readers of the bucket see (7.3)."""
        assert partition.tier is not None, "the partition has records in the bucket"
        leadership = partition.leadership
        try:
            listed = await partition.tier.loaded().aborted_transactions(uploaded_end - 1)
            if partition.leadership is not leadership:
                return
            aborted = {entry.producer_id for entry in listed if entry.last_offset >= uploaded_end}
            for entry in partition.mirrored_transactions():
                if entry.txn_first_offset < uploaded_end:
                    committed = entry.producer_id not in aborted
                    partition.end_mirrored_transaction(entry, self._clock.now_ms(), committed=committed)
        except (KafkaError, RemoteError) as error:
            logger.warning("%r: cannot end the copied transactions yet: %s", partition, error)
