"""Finds the times from which the objects of a partition age, for retention in the bucket.

A manifest has only the timestamps of batch headers, which can show that an object is new, but not that it is old
(`log.record_times`). An upload therefore puts the time of the newest record into the object's name. An object without such
a name is read once, when its headers say that it is old.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING, Protocol

from strandline_broker.log.inspection import in_thread
from strandline_broker.log.record_times import RECORDS_WITHOUT_PAUSE, newest_record_ms
from strandline_broker.replica.remote import RemoteCorrupt, RemoteError
from strandline_broker.wire.batch import NO_TIMESTAMP
from strandline_tiered.manifest import Entry

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from strandline_broker.wire.batch import BatchHeader
    from strandline_tiered.manifest import Manifest, Part

logger = logging.getLogger(__name__)

_BATCHES_PER_TURN = 64
_MAX_INLINE_BYTES = 4 << 10


class Objects(Protocol):
    """The part of `BucketLog` that this module reads."""

    manifest: Manifest

    async def entries_of(self, part: Part) -> tuple[Entry, ...]:
        """Return the entries of a page. Raises RemoteError."""
        ...

    def batches_of(self, entry: Entry) -> AsyncIterator[tuple[BatchHeader, memoryview]]:
        """Yield the batches of an entry. Raises RemoteError."""
        ...


class ObjectTimes:
    """What one leader knows about the times of a partition's oldest objects and pages."""

    def __init__(self, manifest: Manifest) -> None:
        # The records below this offset were appended before this time.
        self._first_end_offset, self._first_written_ms = manifest.end_offset, manifest.written_at_ms
        self._times_ms: dict[Part, int] = {}
        self._is_reading = False

    def newest_ms(self, part: Part) -> int:
        """Return the time from which a part ages, or -1 while it is unknown."""
        if isinstance(part, Entry) and (named_ms := part.name.newest_ms) is not None:
            return max(named_ms, part.max_timestamp)
        return self._times_ms.get(part, NO_TIMESTAMP)

    def needs_reading(self, manifest: Manifest, cutoff_ms: int) -> bool:
        """Return whether retention waits for a call of `read`."""
        return not self._is_reading and self._first_unknown(manifest, cutoff_ms) is not None

    def _first_unknown(self, manifest: Manifest, cutoff_ms: int) -> Part | None:
        for part in manifest.parts:
            if part.end_offset > manifest.log_start:
                newest_ms = self.newest_ms(part)
                if max(newest_ms, part.max_timestamp) >= cutoff_ms:
                    break
                if newest_ms == NO_TIMESTAMP:
                    return part
        return None

    async def read(self, remote: Objects, cutoff_ms: int, read_slots: asyncio.Semaphore) -> None:
        """Learn the times of the oldest parts, up to the first one that is not older than `cutoff_ms`."""
        self._is_reading = True
        try:
            while (part := self._first_unknown(remote.manifest, cutoff_ms)) is not None:
                self._times_ms = {
                    known: time_ms
                    for known, time_ms in self._times_ms.items()
                    if known.end_offset > remote.manifest.log_start
                }
                if not await self._learn(remote, part, cutoff_ms, read_slots):
                    break
        except RemoteError as error:
            logger.info("retention waits, because the times of tiered records cannot be read: %s", error)
        finally:
            self._is_reading = False

    async def _learn(
        self, remote: Objects, part: Part, cutoff_ms: int, read_slots: asyncio.Semaphore
    ) -> bool:
        """Return whether a part is older than `cutoff_ms`. Raises RemoteError if a later attempt may succeed."""
        if (newest_ms := self.newest_ms(part)) != NO_TIMESTAMP:
            return newest_ms < cutoff_ms
        is_in_first_manifest = part.end_offset <= self._first_end_offset
        written_ms = max(self._first_written_ms if is_in_first_manifest else remote.manifest.written_at_ms, 0)
        try:
            if isinstance(part, Entry):
                async with read_slots:
                    newest_ms = await _read_object(remote, part, written_ms)
            else:
                entries = await remote.entries_of(part)
                for entry in entries:
                    if not await self._learn(remote, entry, cutoff_ms, read_slots):
                        return False  # retention replaces the page with its entries
                newest_ms = max(map(self.newest_ms, entries))
        except RemoteCorrupt:
            # The records are lost, so nothing more can be learned about them.
            newest_ms = part.max_timestamp if part.max_timestamp >= 0 else written_ms
        self._times_ms[part] = newest_ms
        return newest_ms < cutoff_ms


async def _read_object(remote: Objects, entry: Entry, written_ms: int) -> int:
    """Return the time of an object's newest record. `written_ms` stands in for unknown times."""
    newest_ms, batch_count = max(entry.max_timestamp, 0), 0
    async for header, batch in remote.batches_of(entry):
        if header.lacks_max_timestamp:
            read = partial(newest_record_ms, header, batch)
            is_tiny = header.size <= _MAX_INLINE_BYTES and not header.compression
            batch_ms = (
                read() if is_tiny and header.record_count <= RECORDS_WITHOUT_PAUSE else await in_thread(read)
            )
            newest_ms = max(newest_ms, batch_ms if batch_ms >= 0 else written_ms)
        batch_count += 1
        if batch_count % _BATCHES_PER_TURN == 0:
            await asyncio.sleep(0)
    return newest_ms
