"""The objects that a restore derives at the cut of a restore point."""

import asyncio
import os

import pytest
from tests.harness.replica.tiered_support import KEYS, archived, led
from tests.virtual.memory_store import MemoryStore

from strandline_backup.restore.segment_copier import SegmentCopier
from strandline_tiered.formats.point_cut import Cut, Derivation
from strandline_tiered.stores.object_store import SourceFailed


def test_damage_in_the_temporary_directory_gets_no_valid_checksums(monkeypatch):
    download_log = SegmentCopier._download_log

    async def fetch_and_damage(copier, source, tail, at_least_bytes, file):
        await download_log(copier, source, tail, at_least_bytes, file)
        file.flush()
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, 100)[0] ^ 1]), 100)

    monkeypatch.setattr(SegmentCopier, "_download_log", fetch_and_damage)

    async def test():
        store = MemoryStore()
        entry = (await archived(led(), store)).parts[0]
        derivation = Derivation(entry, Cut(entry.end_offset))
        with pytest.raises(SourceFailed, match="a temporary file is damaged"):
            await SegmentCopier(store).copy(KEYS, entry, entry.key(KEYS), "copy", derivation)
        assert "copy" not in store.objects

    asyncio.run(test())
