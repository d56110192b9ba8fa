"""Finds the times from which the objects of a partition age, for retention in the bucket.

A manifest has only the timestamps of batch headers, which can show that an object is new, but not that it is old
(`log.record_times`). An upload therefore puts the time of the newest record into the object's name. An object without such
a name is read once, when its headers say that it is old. If its records are unreadable or have no timestamps, it ages from
its modification time.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Protocol

from strandline_broker.log.inspection import in_thread
from strandline_broker.log.record_times import RECORDS_WITHOUT_PAUSE, newest_record_ms
from strandline_broker.replica.remote import RemoteCorrupt, RemoteError, RemoteGone
from strandline_broker.seams.waiting import Pacer
from strandline_broker.wire.batch import NO_TIMESTAMP
from strandline_tiered.formats.manifest import Entry

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from strandline_broker.wire.batch import BatchHeader
    from strandline_tiered.formats.manifest import Manifest, Part

logger = logging.getLogger(__name__)

_BATCHES_PER_TURN = 64
_MAX_INLINE_BYTES = 4 << 10
_MODIFIED_RESOLUTION_MS = 1000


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
        # The records below this offset were appended before this time.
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
                has_expired = await self._learn(remote, part, cutoff_ms, read_slots)
                if not has_expired:
                    break
        except RemoteError as error:
            logger.info("retention waits, because the times of tiered records cannot be read: %s", error)
        finally:
            self._is_reading = False

    def _forget_below(self, log_start: int) -> None:
        self._times_ms = {
            part: time_ms for part, time_ms in self._times_ms.items() if part.end_offset > log_start
        }

    async def _learn(
        self, remote: Objects, part: Part, cutoff_ms: int, read_slots: asyncio.Semaphore
    ) -> bool:
        """Find and remember a part's time, and return whether it is before `cutoff_ms`.

        Raises RemoteError if a later attempt may succeed.
        """
        newest_ms = self.newest_ms(part)
        if newest_ms != NO_TIMESTAMP:
            return newest_ms < cutoff_ms
        # This time is the last resort, because every new leader writes a manifest, so each election postpones it.
        is_in_first_manifest = part.end_offset <= self._first_end_offset
        manifest_ms = self._first_written_ms if is_in_first_manifest else remote.manifest.written_at_ms
        try:
            if isinstance(part, Entry):
                async with read_slots:
                    newest_ms = await _read_object(remote, part, manifest_ms)
            else:
                entries = await remote.entries_of(part)
                for entry in entries:
                    has_expired = await self._learn(remote, entry, cutoff_ms, read_slots)
                    if not has_expired:
                        return False  # retention replaces the page with its entries
                newest_ms = max(map(self.newest_ms, entries))
        except RemoteCorrupt as error:
            if isinstance(error, RemoteGone) and not remote.is_lost(part.end_offset - 1):
                raise  # a repair may bring back records that are newer than their headers
            newest_ms = max(part.max_timestamp, 0)
            # The intact blocks of a damaged object stay readable, whereas a missing object has no records to protect.
            with suppress(RemoteGone):
                newest_ms = max(newest_ms, await _written_ms(remote, part, manifest_ms))
        self._times_ms[part] = newest_ms
        return newest_ms < cutoff_ms


async def _read_object(remote: Objects, entry: Entry, manifest_ms: int) -> int:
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
        return max(newest_ms, await _written_ms(remote, entry, manifest_ms))
    return newest_ms


async def _written_ms(remote: Objects, part: Part, manifest_ms: int) -> int:
    """Return a time no earlier than the append of a part's records. Raises RemoteError."""
    modified_ms = await remote.modified_ms(part)
    return manifest_ms if modified_ms is None else modified_ms + _MODIFIED_RESOLUTION_MS


def _is_tiny(header: BatchHeader) -> bool:
    """Return whether reading a batch costs less than passing it to a thread."""
    is_short = header.size <= _MAX_INLINE_BYTES and header.record_count <= RECORDS_WITHOUT_PAUSE
    return is_short and not header.compression
