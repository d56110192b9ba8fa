"""Ends the transactions that a mirror has left open in a promoted topic (design section 6.8).

No coordinator of this cluster knows them. Their producer ids have `MIRRORED_PRODUCER_BIT`, so every new leader finds them
without stored state.

A transaction that began after the bucket's end is aborted. One that began earlier already has an outcome for readers of
the bucket, although this log has lost its marker. It gets the same outcome here, which requires a read from the bucket.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from strandline_broker.errors import KafkaError
from strandline_broker.replica import uncoordinated
from strandline_broker.replica.partition import Alignment
from strandline_broker.replica.remote import RemoteError

if TYPE_CHECKING:
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock

logger = logging.getLogger(__name__)


def _uploaded_end(partition: Partition) -> int:
    """Return the end of the records in the bucket, or 0 if the bucket has no records. Raises KafkaError."""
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
        """End the transactions that had to wait for the leader's log, the disk or the bucket."""
        for partition in list(self._pending):
            uploaded_end = self._end_unuploaded(partition)
            if uploaded_end is not None:
                await self._end_uploaded(partition, uploaded_end)

    def _end_unuploaded(self, partition: Partition) -> int | None:
        """Abort the transactions that began after the bucket's end.

        Returns the bucket's end if earlier transactions remain for `_end_uploaded`, and None otherwise.
        """
        if partition.alignment is Alignment.LOG:
            return None  # the log may still be replaced, so the partition stays pending
        entries = uncoordinated.mirrored_transactions(partition) if partition.is_leader else []
        if not entries:
            self._pending.pop(partition, None)
            return None
        try:
            uploaded_end = _uploaded_end(partition)
            for entry in entries:
                if entry.txn_first_offset >= uploaded_end:
                    uncoordinated.end_mirrored_transaction(
                        partition, entry, self._clock.now_ms(), committed=False
                    )
        except KafkaError as error:
            logger.info("%r: cannot abort the copied transactions yet: %s", partition, error)
            return None
        oldest = entries[0]
        return uploaded_end if oldest.txn_first_offset < uploaded_end else None

    async def _end_uploaded(self, partition: Partition, uploaded_end: int) -> None:
        """Give the transactions that began before the bucket's end their outcome in the bucket (design section 7.3)."""
        assert partition.tier is not None, "the partition has records in the bucket"
        leadership = partition.leadership
        try:
            listed = await partition.tier.loaded().aborted_transactions(uploaded_end - 1)
            if partition.leadership is not leadership:
                return  # the leader epoch has ended during the read
            aborted = {entry.producer_id for entry in listed if entry.last_offset >= uploaded_end}
            for entry in uncoordinated.mirrored_transactions(partition):
                if entry.txn_first_offset < uploaded_end:
                    committed = entry.producer_id not in aborted
                    uncoordinated.end_mirrored_transaction(
                        partition, entry, self._clock.now_ms(), committed=committed
                    )
        except (KafkaError, RemoteError) as error:
            logger.warning("%r: cannot end the copied transactions yet: %s", partition, error)
