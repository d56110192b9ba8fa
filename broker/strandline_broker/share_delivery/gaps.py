"""Archives the gaps inside compacted batches before their last attempt, so that they get no dead letter.

A *gap* is an offset whose record compaction has removed. A leader delivers batches without decoding them, and relies on the
workers to report gaps. Workers that crash report none. After the last attempt, a gap cannot be told from a failed record
that was removed since, which needs a letter.
"""

from __future__ import annotations

import asyncio
import contextlib
from bisect import bisect_left
from functools import partial
from typing import TYPE_CHECKING

from strandline_broker.errors import DecodeError, KafkaError
from strandline_broker.log.inspection import in_thread, pause
from strandline_broker.share.letters import RECORDS_PER_PAUSE
from strandline_broker.wire.batch import iter_records, read_header

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from strandline_broker.share.partition import SharePartition
    from strandline_broker.share_delivery.batches import PartitionReader
    from strandline_broker.share_delivery.turns import Turns


class GapSearch:
    """The search of one loaded share partition. It calls `on_done` when deliveries may continue."""

    def __init__(self, reader: PartitionReader, turns: Turns, on_done: Callable[[], None]) -> None:
        self._reader = reader
        self._turns = turns
        self._on_done = on_done
        self._examined: set[int] = set()
        """The offsets that the last search has covered."""
        self._task: asyncio.Task[None] | None = None

    def examine(self, state: SharePartition, offset: int) -> bool:
        """Return whether the next offset may be delivered now. Otherwise, start a search unless one is running."""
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
        examined = set(offsets)
        try:
            # The delivery reads the same batches, and reports the error.
            with contextlib.suppress(KafkaError, DecodeError):
                async with self._turns.take():
                    source = await self._reader.read_batches(offsets)
                    examined = {offset for offset in offsets if offset < source.end_offset}
                    gaps = await in_thread(partial(_find_gaps, source.batches, offsets))
                for offset in gaps:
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
