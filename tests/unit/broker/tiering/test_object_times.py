"""The times of pages and lost objects whose names have no time."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock
from uuid import UUID

import pytest
from tests.harness.log.batch_shapes import batch_at
from tests.harness.log.support import append
from tests.harness.replica.tiered_support import KEYS, NOW_MS, in_bucket, led
from tests.virtual.memory_store import MemoryStore

from strandline_tiered.formats.keys import SegmentName
from strandline_tiered.formats.manifest_format import make_page
from strandline_tiered.reading.losses import Loss


def test_only_the_overdue_pages_and_objects_are_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SegmentName, "with_newest_ms", lambda name, _: name)

    async def scenario() -> None:
        store = MemoryStore()
        remote = await in_bucket(led(), store)
        first, second, lost, recent, *rest = remote.manifest.entries
        page, data = make_page((first, second), 1, UUID(int=1))
        store.objects[page.key(KEYS)] = data
        del store.objects[lost.key(KEYS)]
        remote.manifest = replace(remote.manifest, parts=(page, lost, recent, *rest))
        times, cutoff_ms = remote.times, recent.max_timestamp
        assert times.needs_reading(remote.manifest, cutoff_ms)
        await times.read(remote, cutoff_ms, asyncio.Semaphore(1))
        assert times.newest_ms(lost) == -1, "a repair may still bring the records back"
        remote.losses = (Loss(lost.start_offset, lost.end_offset, lost.key(KEYS), 1),)
        await times.read(remote, cutoff_ms, asyncio.Semaphore(1))
        assert not times.needs_reading(remote.manifest, cutoff_ms)
        assert [times.newest_ms(part) for part in (page, lost, recent)] == [
            second.max_timestamp,
            lost.max_timestamp,
            -1,
        ]

    asyncio.run(scenario())


@pytest.mark.parametrize("is_damaged", [False, True])
def test_records_of_unknown_age_age_from_the_upload_under_every_leader(
    monkeypatch: pytest.MonkeyPatch, *, is_damaged: bool
) -> None:
    monkeypatch.setattr(SegmentName, "with_newest_ms", lambda name, _: name)
    uploaded_ms = NOW_MS + 5000

    async def scenario() -> None:
        store, partition = MemoryStore(), led(0)
        append(partition.log, batch_at(NOW_MS), epoch=1)
        append(partition.log, batch_at(-1), epoch=1)
        partition.log.roll(NOW_MS)
        remote = await in_bucket(partition, store)
        (entry,) = remote.manifest.entries
        if is_damaged:
            store.objects[entry.key(KEYS)] = bytes(entry.object_bytes)
        monkeypatch.setattr(store, "head", AsyncMock(return_value=SimpleNamespace(modified_ms=uploaded_ms)))
        await remote.times.read(remote, NOW_MS + 1, asyncio.Semaphore(1))
        assert remote.times.newest_ms(entry) == uploaded_ms + 1000

    asyncio.run(scenario())
