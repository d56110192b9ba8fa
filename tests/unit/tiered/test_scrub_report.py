"""How a tool that is not the leader classifies objects that no manifest references."""

import asyncio
from uuid import UUID

from tests.harness.tiered.bucket_support import ORDERS, put_partition
from tests.virtual.memory_store import MemoryStore

from strandline_tiered.formats.keys import ClaimName, ManifestName, Name, PageName, SegmentName
from strandline_tiered.formats.manifest import Manifest
from strandline_tiered.reading.inspection import Leftover, leftovers, scan
from strandline_tiered.reading.listing import PartitionListing

KEYS = ORDERS.partition(0)


def look(*names: Name, paged: int = 0) -> dict[Name, Leftover]:
    """Return what is left over beside a partition of epoch 4 that holds [0, 60)."""

    async def work() -> tuple[PartitionListing, Manifest, set[Name]]:
        store = MemoryStore()
        manifest = await put_partition(
            store, KEYS, (0, 20, 45, 60), epoch=4, sequence=5, paged=paged, claims=(4,)
        )
        named: set[Name] = {
            name for key in store.objects if isinstance(name := KEYS.parse(key), SegmentName | PageName)
        }
        for name in names:
            await store.put(KEYS.key(name), (b"left",))
        listing = await anext(scan(store))
        assert isinstance(listing, PartitionListing)
        return listing, manifest, named

    return {one.name: one for one in leftovers(*asyncio.run(work()))}


def test_a_clean_partition_has_no_leftovers() -> None:
    assert look() == {}
    assert look(paged=2) == {}


def test_leftovers_of_lower_epochs_can_be_collected() -> None:
    names = (ClaimName(2), ManifestName(3, 9), SegmentName(20, 3, UUID(int=7)), PageName(0, 3, UUID(int=8)))
    found = look(*names)
    assert set(found) == set(names)
    assert {one.waits_for for one in found.values()} == {""}
    assert found[names[0]].size == 4


def test_objects_that_may_still_be_published_are_deferred() -> None:
    own, later = SegmentName(60, 4, UUID(int=7)), SegmentName(60, 6, UUID(int=8))
    found = look(own, later, ClaimName(6), ManifestName(4, 3))
    assert "the leader of epoch 4" in found[own].waits_for
    assert "the leader of epoch 6" in found[later].waits_for
    assert "which deletes its own older partition manifests" in found[ManifestName(4, 3)].waits_for
    assert ClaimName(6) not in found


def test_segments_below_a_page_can_be_collected() -> None:
    below = SegmentName(10, 3, UUID(int=7))
    assert look(below, paged=2)[below].waits_for == ""
