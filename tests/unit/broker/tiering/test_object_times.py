"""The times of pages and lost objects whose names have no time."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from uuid import UUID

import pytest
from tests.harness.doubles.memory_store import MemoryStore
from tests.harness.replica.tiered_support import KEYS, in_bucket, led

from strandline_tiered.keys import SegmentName
from strandline_tiered.manifest_format import make_page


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
        assert not times.needs_reading(remote.manifest, cutoff_ms)
        assert [times.newest_ms(part) for part in (page, lost, recent)] == [
            second.max_timestamp,
            lost.max_timestamp,
            -1,
        ]

    asyncio.run(scenario())
