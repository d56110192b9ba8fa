"""Prevents dead letters for offsets that never had a record for the group to process.

Compaction can remove single records from a batch. Such an offset is a *gap*. The leader delivers batches without decoding
them, so it locks the gaps along with the records, and normally the consumer reports them as gaps. A consumer that crashes
reports nothing. The gaps then reach the delivery limit like real records, and would each get a dead letter.

The leader cannot sort this out when it writes the letters. By then, a missing record may also be one that did fail and
was compacted afterwards, and that record needs its letter. So the leader looks just before the last delivery: it holds
the delivery back, decodes the batches in a thread, and archives the gaps that it finds.

`SharePartitionLeader` does this only for groups with a dead-letter topic, and only where the log can have gaps.
"""

import asyncio
import contextlib
from bisect import bisect_left
from functools import partial
from typing import TYPE_CHECKING

from strandline_broker.log.batches.inspection import in_thread, pause
from strandline_broker.share.letters import RECORDS_PER_PAUSE
from strandline_protocol.batch import iter_records, read_header
from strandline_protocol.errors import DecodeError, KafkaError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from strandline_broker.share.partition import SharePartition
    from strandline_broker.share_delivery.batches import PartitionReader
    from strandline_broker.share_delivery.turns import Turns


class GapSearch:
    """Searches one loaded share partition for gaps. It calls `on_done` after each search, so that deliveries continue."""

    def __init__(self, reader: PartitionReader, turns: Turns, on_done: Callable[[], None]) -> None:
        self._reader = reader
        self._turns = turns
        self._on_done = on_done
        self._examined: set[int] = set()
        """The offsets that the last search has covered."""
        self._task: asyncio.Task[None] | None = None

    def examine(self, state: SharePartition, offset: int) -> bool:
        """Return whether `offset` may be delivered now.

        It may not if this is its last delivery and no search has covered it. In that case a search is started, unless one
        is running. The search also covers the later offsets that have one delivery left.
        """
        if offset in self._examined:
            return True
        offsets = state.last_attempts_from(offset)
        if not offsets:
            return True
        if self._task is None:
            self._task = asyncio.create_task(self._search(state, offsets))
        return False

    def close(self) -> None:
        """Stop searching."""
        if self._task is not None:
            self._task.cancel()

    async def _search(self, state: SharePartition, offsets: Sequence[int]) -> None:
        """Archive the gaps among the first of `offsets`, as far as one read reaches, and mark that part as examined."""
        examined = set(offsets)
        try:
            # If the batches cannot be read or decoded, the offsets still count as examined, so that the search does not
            # block them forever. The delivery reads the same batches, and reports a read error itself.
            with contextlib.suppress(KafkaError, DecodeError):
                async with self._turns.take():
                    source = await self._reader.read_batches(offsets)
                    examined = {offset for offset in offsets if offset < source.end_offset}
                    gaps = await in_thread(partial(_find_gaps, source.batches, offsets))
                for offset in gaps:
                    # The start offset may have passed the gap while the search was running.
                    if offset >= state.start_offset:
                        state.skip(offset, offset + 1)
        finally:
            self._examined, self._task = examined, None
            self._on_done()


def _find_gaps(batches: Sequence[bytes], offsets: Sequence[int]) -> list[int]:
    """Return those of the ascending offsets that are inside one of the batches and have no record."""
    gaps: set[int] = set()
    for batch in batches:
        header = read_header(batch)
        if header.record_count == header.next_offset - header.base_offset:
            continue  # every offset has a record
        # Assume that all of the offsets in this batch are gaps, and then remove those that have a record.
        low = bisect_left(offsets, header.base_offset)
        high = bisect_left(offsets, header.next_offset)
        gaps.update(offsets[low:high])
        for number, record in enumerate(iter_records(batch)):
            if number % RECORDS_PER_PAUSE == 0:
                pause()
            gaps.discard(record.offset)
    return sorted(gaps)
