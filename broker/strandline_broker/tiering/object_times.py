"""Finds out how old the uploaded records of a partition are, so that `retention.ms` deletes none of them too early.

For each of its parts, a partition's manifest has the highest timestamp in the batch headers. Some producers leave
that header field unset, so it can prove that a part is new, but not that it is old (`log.segments.record_times`). The time
of a part therefore comes from the first of these sources that is available:

1. The object's name, into which an upload puts the time of the newest record.
2. The records themselves. They are read once, and only when the headers suggest that the part has expired.
3. The object's modification time, if the records are unreadable or have no timestamps.
4. The time at which a manifest with the part was written, if the store reports no modification time.

The time of a page is that of its newest entry. Retention calls `ObjectTimes.newest_ms`, which does no I/O, and starts
`ObjectTimes.read` in the background whenever `needs_reading` shows that a time is missing.
"""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from typing import Protocol

from strandline_broker.log.batches.inspection import in_thread
from strandline_broker.log.segments.record_times import RECORDS_WITHOUT_PAUSE, newest_record_ms
from strandline_broker.replica.remote import RemoteCorrupt, RemoteError, RemoteGone
from strandline_broker.seams.waiting import Pacer
from strandline_protocol.batch import NO_TIMESTAMP, BatchHeader
from strandline_tiered.formats.manifest import Entry, Manifest, Part

logger = logging.getLogger(__name__)

_BATCHES_PER_TURN = 64
"""The number of batches that are examined before other tasks may run."""
_MAX_INLINE_BYTES = 4 << 10
"""The size of the largest batch that is decoded on the event loop instead of in a thread."""
_MODIFIED_RESOLUTION_MS = 1000
"""Stores may round a modification time down to a whole second, so this is added to be on the safe side."""


class Objects(Protocol):
    """The part of `BucketLog` that this module reads."""

    manifest: Manifest

    def is_lost(self, offset: int) -> bool:
        """Return whether no replica can repair the object that holds `offset`."""
        ...

    async def modified_ms(self, part: Part) -> int | None:
        """Return when a part was written, if the store reports it. Raises RemoteError."""
        ...

    async def entries_of(self, part: Part) -> tuple[Entry, ...]:
        """Return the entries of a page. Raises RemoteError."""
        ...

    def batches_of(self, entry: Entry) -> AsyncIterator[tuple[BatchHeader, memoryview]]:
        """Yield the batches of an entry. Raises RemoteError."""
        ...


class ObjectTimes:
    """What one leader knows about the times of a partition's oldest objects and pages."""

    def __init__(self, manifest: Manifest) -> None:
        # The end and the write time of the first manifest that this leader saw. All records below that offset were
        # appended before that time.
        self._first_end_offset = manifest.end_offset
        self._first_written_ms = manifest.written_at_ms
        # The times that `read` has learned for the parts whose names have none.
        self._times_ms: dict[Part, int] = {}
        self._is_reading = False

    def newest_ms(self, part: Part) -> int:
        """Return the time from which a part ages, or -1 while it is unknown."""
        if isinstance(part, Entry):
            named_ms = part.name.newest_ms
            if named_ms is not None:
                return max(named_ms, part.max_timestamp)
        return self._times_ms.get(part, NO_TIMESTAMP)

    def needs_reading(self, manifest: Manifest, cutoff_ms: int) -> bool:
        """Return whether retention waits for a call of `read`."""
        return not self._is_reading and self._first_unknown(manifest, cutoff_ms) is not None

    def _first_unknown(self, manifest: Manifest, cutoff_ms: int) -> Part | None:
        """Return the first part of unknown time that retention could delete, or None."""
        for part in manifest.parts:
            if part.end_offset <= manifest.log_start:
                continue
            newest_ms = self.newest_ms(part)
            if max(newest_ms, part.max_timestamp) >= cutoff_ms:
                return None  # this part stays, so all later parts stay too
            if newest_ms == NO_TIMESTAMP:
                return part
        return None

    async def read(self, remote: Objects, cutoff_ms: int, read_slots: asyncio.Semaphore) -> None:
        """Learn the times of the oldest parts, up to the first one that is not older than `cutoff_ms`."""
        self._is_reading = True
        try:
            while True:
                part = self._first_unknown(remote.manifest, cutoff_ms)
                if part is None:
                    break
                self._forget_below(remote.manifest.log_start)
                has_expired = await self._learn_time(remote, part, cutoff_ms, read_slots)
                if not has_expired:
                    break
        except RemoteError as error:
            logger.info("retention waits, because the times of tiered records cannot be read: %s", error)
        finally:
            self._is_reading = False

    async def written_ms(self, remote: Objects, part: Part) -> int:
        """Return the time from which a part's records age if they have no timestamps. Raises RemoteError."""
        return await _written_ms(remote, part, self._fallback_ms(remote, part))

    def _fallback_ms(self, remote: Objects, part: Part) -> int:
        # A manifest is always written after its records, so its time is a safe substitute. Use the earliest known
        # manifest that has the part. It is the last resort, because every new leader writes a manifest, so each election
        # would postpone the expiry.
        is_in_first_manifest = part.end_offset <= self._first_end_offset
        return self._first_written_ms if is_in_first_manifest else remote.manifest.written_at_ms

    def _forget_below(self, log_start: int) -> None:
        self._times_ms = {
            part: time_ms for part, time_ms in self._times_ms.items() if part.end_offset > log_start
        }

    async def _learn_time(
        self, remote: Objects, part: Part, cutoff_ms: int, read_slots: asyncio.Semaphore
    ) -> bool:
        """Find and remember a part's time, and return whether it is before `cutoff_ms`.

        Raises RemoteError if a later attempt may succeed.
        """
        newest_ms = self.newest_ms(part)
        if newest_ms != NO_TIMESTAMP:
            return newest_ms < cutoff_ms
        fallback_ms = self._fallback_ms(remote, part)
        try:
            if isinstance(part, Entry):
                async with read_slots:
                    newest_ms = await _read_object(remote, part, fallback_ms)
            else:
                entries = await remote.entries_of(part)
                for entry in entries:
                    has_expired = await self._learn_time(remote, entry, cutoff_ms, read_slots)
                    if not has_expired:
                        # The page as a whole stays, and needs no time of its own. To delete its expired entries,
                        # retention replaces the page with its entries, whose times are now known.
                        return False
                newest_ms = max(map(self.newest_ms, entries))
        except RemoteCorrupt as error:
            if isinstance(error, RemoteGone) and not remote.is_lost(part.end_offset - 1):
                raise  # a repair may bring back records that are newer than their headers
            newest_ms = max(part.max_timestamp, 0)
            # A damaged object may still have readable records, so it ages from the time when it was written. A missing
            # object raises RemoteGone here. It has no records to protect, so the time from its headers is enough.
            with suppress(RemoteGone):
                newest_ms = max(newest_ms, await _written_ms(remote, part, fallback_ms))
        self._times_ms[part] = newest_ms
        return newest_ms < cutoff_ms


async def _read_object(remote: Objects, entry: Entry, fallback_ms: int) -> int:
    """Return the time from which an object ages. Raises RemoteError."""
    newest_ms = max(entry.max_timestamp, 0)
    pacer = Pacer(_BATCHES_PER_TURN)
    has_unknown_time = False
    async for header, batch in remote.batches_of(entry):
        if header.lacks_max_timestamp:
            read = partial(newest_record_ms, header, batch)
            batch_ms = read() if _is_tiny(header) else await in_thread(read)
            newest_ms = max(newest_ms, batch_ms)
            has_unknown_time |= batch_ms < 0
        await pacer.advance()
    if has_unknown_time:
        return max(newest_ms, await _written_ms(remote, entry, fallback_ms))
    return newest_ms


async def _written_ms(remote: Objects, part: Part, fallback_ms: int) -> int:
    """Return a time no earlier than the append of a part's records. Raises RemoteError."""
    modified_ms = await remote.modified_ms(part)
    return fallback_ms if modified_ms is None else modified_ms + _MODIFIED_RESOLUTION_MS


def _is_tiny(header: BatchHeader) -> bool:
    """Return whether reading a batch costs less than passing it to a thread."""
    is_short = header.size <= _MAX_INLINE_BYTES and header.record_count <= RECORDS_WITHOUT_PAUSE
    return is_short and not header.compression
