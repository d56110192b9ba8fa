"""Ends the transactions that a mirror has left open in a promoted topic (docs/design/tools.md#mirrors).

A copied transaction that is open at the topic's promotion would block `read_committed` consumers forever, because its
coordinator is in the other cluster. The partition's leader therefore writes the commit or abort marker itself. Copied
producer ids have `MIRRORED_PRODUCER_BIT`, so every new leader finds these transactions without stored state.

The outcome depends on whether the transaction's first record was uploaded to the bucket (tiered storage):

- If it was not, the bucket has no outcome for the transaction, and the leader aborts it.
- If it was, the transaction already has an outcome for readers of the bucket, although this log has lost the marker.
  The leader reads that outcome from the bucket and repeats it, so that all consumers see the same records.

A mirror of a promoted topic cannot tell the copied producer `2^62 + n` from this cluster's producer `n`. The leader
therefore makes producer `n` retry while producer `2^62 + n` has an open transaction.
"""

import logging
from typing import TYPE_CHECKING

from strandline_broker.replica import uncoordinated
from strandline_broker.replica.partition import Alignment, Partition
from strandline_broker.replica.remote import RemoteError
from strandline_protocol.errors import KafkaError

if TYPE_CHECKING:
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
        # An ordered set of the partitions that `retry` must visit. A partition leaves it once it has no open copied
        # transaction, or once this broker no longer leads it.
        self._pending: dict[Partition, None] = {}

    def note_leader(self, partition: Partition) -> None:
        """End the copied transactions of a promoted partition, now or in a later `retry`."""
        self._pending[partition] = None
        self._abort_local_transactions(partition)

    async def retry(self) -> None:
        """End the transactions that had to wait for the leader's log, the disk or the bucket."""
        for partition in list(self._pending):
            uploaded_end = self._abort_local_transactions(partition)
            if uploaded_end is not None:
                await self._end_uploaded_transactions(partition, uploaded_end)

    def _abort_local_transactions(self, partition: Partition) -> int | None:
        """Abort the copied transactions that have no record in the bucket. Drop a finished partition from `_pending`.

        If older transactions remain, return the bucket's end offset, which the caller passes to
        `_end_uploaded_transactions`. None means that nothing more can be done now, because the partition is either
        finished or must wait for a retry.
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

    async def _end_uploaded_transactions(self, partition: Partition, uploaded_end: int) -> None:
        """Give the transactions that began before the bucket's end their outcome in the bucket.

        See docs/design/tiering.md#claim-then-read-write-then-look.
        """
        assert partition.tier is not None, "the partition has records in the bucket"
        leadership = partition.leadership
        try:
            aborted_in_bucket = await partition.tier.loaded().aborted_transactions(uploaded_end - 1)
            if partition.leadership is not leadership:
                return  # the leader epoch has ended during the read
            # Only a transaction whose marker lies beyond the uploaded records can be one that is still open here. The
            # bucket lists only aborts, so a transaction that it does not list was committed.
            aborted = {entry.producer_id for entry in aborted_in_bucket if entry.last_offset >= uploaded_end}
            for entry in uncoordinated.mirrored_transactions(partition):
                if entry.txn_first_offset < uploaded_end:
                    committed = entry.producer_id not in aborted
                    uncoordinated.end_mirrored_transaction(
                        partition, entry, self._clock.now_ms(), committed=committed
                    )
        except (KafkaError, RemoteError) as error:
            logger.warning("%r: cannot end the copied transactions yet: %s", partition, error)
