"""Reads the inputs of merges and stores their results, within limits that all partitions of a broker share.

Merges only save costs, so they must not delay the uploads that protect new records. They have their own slots and their
own thread, and use the uploads' bandwidth in small portions. They read their inputs slowly, unless a backlog requires more.
"""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from strandline_broker.tiering.merging.joining import MergedObject, MergeInput, parse_input
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.stores.object_store import CorruptResponse

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from concurrent.futures import Executor

    from strandline_broker.tiering.bucket_log import BucketLog
    from strandline_broker.tiering.pacing import BucketPacer
    from strandline_broker.tiering.uploader import SegmentUploader
    from strandline_tiered.formats.keys import PartitionKeys
    from strandline_tiered.formats.manifest import Entry

MERGES_AT_ONCE: Final = 2
MIN_INPUTS_PER_S: Final = 5
MAX_INPUTS_PER_S: Final = 50
_BACKLOG_INTERVALS: Final = 8
"""The pace suffices to read the backlog within this many upload intervals. A partition's next merge is due after 16."""
_MERGE_PERIOD_S: Final = 10.0
"""The pace also suffices to read one merge's inputs in this time, because retention can void a long merge."""
_PORTION_BYTES: Final = 64 << 10
"""A merge reserves this much bandwidth at a time, so that an upload never waits for a whole merged object."""


class MergeTransfers:
    """The slots, the pace and the counters of one broker's merges."""

    def __init__(
        self,
        uploader: SegmentUploader,
        *,
        executor: Executor,
        pacer: BucketPacer,
        upload_interval_s: Callable[[], float],
    ) -> None:
        self._uploader = uploader
        self._pacer = pacer
        self._upload_interval_s = upload_interval_s
        self._merge_slots = asyncio.Semaphore(MERGES_AT_ONCE)
        # The due inputs of the partitions that have or await one of those slots.
        self._backlog_inputs = 0
        self.executor = executor
        self.repair_slots = asyncio.Semaphore(MERGES_AT_ONCE)
        """Limits the repairs that join objects. They wait neither for merges nor for the pacer."""
        # For metrics.
        self.stored_objects = 0
        self.merged_inputs = 0

    @asynccontextmanager
    async def merge_slot(self, due_inputs: int) -> AsyncIterator[None]:
        """Hold a slot for a merge of a partition that has `due_inputs` objects to merge in all."""
        self._backlog_inputs += due_inputs
        try:
            async with self._merge_slots:
                yield
        finally:
            self._backlog_inputs -= due_inputs

    async def wait_for_turn(self, input_count: int) -> None:
        """Wait until a merge of `input_count` objects may read its next one."""
        for_backlog = self._backlog_inputs / (_BACKLOG_INTERVALS * self._upload_interval_s())
        inputs_per_s = max(MIN_INPUTS_PER_S, for_backlog, input_count / _MERGE_PERIOD_S)
        await self._pacer.wait_for_turn("merges", 1 / min(inputs_per_s, MAX_INPUTS_PER_S))

    async def read(
        self, remote: BucketLog, keys: PartitionKeys, entry: Entry, *, may_cut: bool = False
    ) -> MergeInput | None:
        """Return an entry's content as `parse_input` does. Raises FormatError, ObjectStoreError, RemoteError."""
        try:
            merge_input = await self._download(keys, entry, may_cut=may_cut)
        except FormatError:
            # The response may have been damaged in transit.
            merge_input = await self._download(keys, entry, may_cut=may_cut)
        if merge_input is None or not merge_input.has_unknown_time:
            return merge_input
        written_ms = await remote.times.written_ms(remote, entry)
        return replace(merge_input, newest_ms=max(merge_input.newest_ms, written_ms))

    async def _download(self, keys: PartitionKeys, entry: Entry, *, may_cut: bool) -> MergeInput | None:
        content = await self._get(keys, entry)
        return await asyncio.get_running_loop().run_in_executor(
            self.executor, partial(parse_input, keys, entry, content, may_cut=may_cut)
        )

    async def _get(self, keys: PartitionKeys, entry: Entry) -> bytes:
        # The extra byte reveals an object that is too long.
        return await self._uploader.store.get(entry.key(keys), 0, entry.object_bytes + 1)

    async def store(
        self, merged: MergedObject, keys: PartitionKeys, leader_epoch: int, index_interval_bytes: int
    ) -> Entry:
        """Store an object under a new name, and return its entry. Raises FormatError, ObjectStoreError."""
        uploader = self._uploader
        entry, content = await asyncio.get_running_loop().run_in_executor(
            self.executor, merged.build, keys, leader_epoch, uploader.new_id(), index_interval_bytes
        )
        for start in range(0, len(content), _PORTION_BYTES):
            await uploader.pace.take(min(_PORTION_BYTES, len(content) - start))
        await uploader.store.put(entry.key(keys), (content,))
        # The store's checksum is not enough. The replicas may have deleted these records, so no last check follows.
        if await self._get(keys, entry) != content:
            raise CorruptResponse(f"put {entry.key(keys)}: the stored object is damaged")
        self.stored_objects += 1
        self.merged_inputs += len(merged.entries)
        return entry
