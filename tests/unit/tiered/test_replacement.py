"""The protocol for compacted logs. The model checker covers the orders of its steps, and these tests its other cases."""

from dataclasses import replace

import pytest
from tests.harness.tiered.manifest_support import NOW_MS, entry, manifest_of
from tests.harness.tiered.protocol_support import Leader, log_of, successor

from strandline_tiered.formats.keys import PageName, SegmentName
from strandline_tiered.formats.manifest import PageRef
from strandline_tiered.formats.manifest_format import decode_manifest, encode_manifest
from strandline_tiered.protocol.machine import ArchiverPhase, Mismatch, may_append
from strandline_tiered.protocol.messages import (
    Compaction,
    Damaged,
    Failed,
    ListManifests,
    LogChanged,
    PageNeeded,
    PutClaim,
    RaiseLogStart,
    ReadManifest,
    ResetLocalLog,
    RewriteDue,
    UploadRange,
)
from strandline_tiered.protocol.replacement import rewrite_starts, worthwhile_rewrite


def compacted_log(end, superseded_below=0, removed_below=0, **more):
    compaction = Compaction(superseded_below, removed_below, removed_below)
    return replace(
        log_of(end, **more), is_compacted=True, compaction=compaction, stable_sealed_end=end // 10 * 10
    )


def uploaded(end, **more):
    leader = Leader(local=compacted_log(end), **more)
    leader.run()
    return leader


def change(leader, local):
    leader.local = local
    leader.hear(LogChanged())


def assert_no_garbage(leader):
    stored = {name for name in leader.bucket if isinstance(name, SegmentName | PageName)}
    entries = sum(part.count + 1 if isinstance(part, PageRef) else 1 for part in leader.truth.parts)
    assert len(stored) == entries


def test_a_cleaned_range_waits_for_the_records_that_superseded_it():
    leader = uploaded(10)
    change(leader, compacted_log(25, superseded_below=25))
    leader.run()
    assert leader.spans() == [(0, 10)]
    change(leader, compacted_log(30, superseded_below=25))
    leader.run()
    assert leader.spans() == [(0, 10), (10, 20), (20, 30)]


def test_new_records_are_appended_during_a_rewrite():
    leader = uploaded(30)
    old = set(leader.truth.entries)
    leader.hear(RewriteDue(0))
    slow = leader.take(UploadRange)
    change(leader, compacted_log(40))
    leader.run()
    assert leader.truth.end_offset == 40
    assert old < set(leader.truth.entries)
    leader.hear(Failed(slow))
    leader.run()
    assert leader.truth.end_offset == 40
    assert not old & set(leader.truth.entries)
    assert_no_garbage(leader)


@pytest.mark.parametrize(("removed_below", "kept"), [(0, 2), (20, 2), (21, 0)])
def test_a_rewrite_keeps_older_ranges_only_if_it_has_all_tombstones(removed_below, kept):
    leader = uploaded(30)
    old = set(leader.truth.entries)
    leader.local = compacted_log(30, 30, removed_below)
    leader.hear(RewriteDue(20))
    leader.run()
    assert len(old & set(leader.truth.entries)) == kept


@pytest.mark.parametrize("is_reading_a_page", [False, True])
def test_a_rewrite_deletes_the_objects_in_replaced_pages(is_reading_a_page):
    leader = uploaded(120, tail_entries=3, page_entries=2)
    leader.hear(RaiseLogStart(20))
    leader.run()
    assert isinstance(leader.truth.parts[0], PageRef)
    leader.local = compacted_log(120, start=20, log_start=20)
    late = []
    if is_reading_a_page:
        leader.hear(PageNeeded())
        late, leader.asked = leader.asked, []
    leader.hear(RewriteDue(0))
    leader.run()
    leader.asked = late
    leader.hear(RaiseLogStart(21))
    leader.run()
    assert not leader.state.problem
    assert_no_garbage(leader)


def test_a_log_start_that_passes_a_rewrite_does_not_stop_it():
    leader = uploaded(40)
    leader.hear(RewriteDue(0))
    leader.local = compacted_log(40, start=25, log_start=25)
    leader.hear(RaiseLogStart(25))
    leader.run()
    assert leader.spans() == [(25, 30), (30, 40)]
    assert_no_garbage(leader)


@pytest.mark.parametrize("recovering", [False, True])
def test_a_log_that_contradicts_the_manifest_never_replaces_it(recovering):
    other_history = compacted_log(20, epochs=((2, 0),))
    leader = successor(uploaded(30), local=other_history, recovering=recovering)
    leader.run()
    assert any(isinstance(effect, ResetLocalLog) for effect in leader.done) == recovering
    assert leader.truth.end_offset == 30
    assert leader.state.mismatch is (None if recovering else Mismatch.DIVERGED)


@pytest.mark.parametrize("end", [0, 20])
def test_a_prefix_of_the_manifest_accepts_no_records_until_it_has_recovered(end):
    leader = successor(uploaded(30), local=compacted_log(end))
    leader.run()
    assert leader.state.mismatch is Mismatch.BEHIND
    assert not may_append(leader.state)
    assert leader.truth.end_offset == 30


def test_a_recovering_log_that_lacks_superseding_records_is_replaced():
    leader = successor(uploaded(10), local=compacted_log(15, superseded_below=20), recovering=True)
    leader.run()
    assert any(isinstance(effect, ResetLocalLog) for effect in leader.done)


@pytest.mark.parametrize(
    ("is_newer", "recovering", "phase"),
    [
        (False, False, ArchiverPhase.READY),
        (True, False, ArchiverPhase.STUCK),
        (False, True, ArchiverPhase.STUCK),
    ],
)
def test_a_damaged_manifest_is_replaced_only_by_a_trusted_log(is_newer, recovering, phase):
    leader = successor(uploaded(20), recovering=recovering)
    leader.answer(PutClaim)
    leader.answer(ListManifests)
    leader.hear(Damaged(leader.take(ReadManifest), "unreadable", is_newer))
    leader.run()
    assert leader.state.phase is phase
    assert leader.truth.name.leader_epoch == (
        leader.epoch if phase is ArchiverPhase.READY else leader.epoch - 1
    )


def test_only_a_suffix_that_is_twice_as_large_in_the_bucket_is_rewritten():
    manifest = manifest_of(entry(0, 100), entry(100, 110), entry(110, 120))
    static, first, second = (part.size for part in manifest.parts)
    starts = rewrite_starts(manifest, local_start=0, removed_below=0)
    half = (first + second) // 2
    assert worthwhile_rewrite(manifest, starts, {0: static + half, 100: half, 110: second}.get) == 100
    assert worthwhile_rewrite(manifest, starts, {0: static + half, 100: half + 1, 110: second}.get) is None
    assert rewrite_starts(manifest, local_start=50, removed_below=0) == [100, 110]


def test_the_bytes_of_a_compacted_manifest_extend_those_of_version_1():
    plain = manifest_of(entry(0, 10))
    compacted = replace(plain, compacted=True, copied_at_ms=NOW_MS)
    old, new = encode_manifest(plain), encode_manifest(compacted)
    assert (old[4:6], new[4:6]) == (b"\0\1", b"\0\2")
    assert new[16:] == old[16:] + NOW_MS.to_bytes(8, "big")
    assert decode_manifest(new) == compacted
