"""Which entries are merged, and when."""

from uuid import UUID

import pytest

from strandline_broker.log.config import LogConfig
from strandline_broker.log.housekeeping.fragmentation import Windows, windows_of
from strandline_broker.tiering.merging.runs import RunRules, due_runs
from strandline_tiered.formats.keys import SegmentName
from strandline_tiered.formats.manifest import Entry

MIB = 1 << 20
DEFAULTS = LogConfig()


def due(sizes, *, times=None, config=DEFAULTS, offsets_each=1, log_start=0, **rules):
    """Return the first offset and the length of each due run."""
    entries = []
    for number, size in enumerate(sizes):
        start = number * offsets_each
        name = SegmentName(start, 1, UUID(int=0)).with_newest_ms(times[number] if times else 0)
        entries.append(Entry(start, start + offsets_each, name, size, size, 0, -1, -1))
    runs = due_runs(entries, RunRules(config, Windows(100, 0), log_start, entries[-1].start_offset, **rules))
    return [(run[0].start_offset, len(run)) for run in runs]


@pytest.mark.parametrize(
    ("sizes", "expected"),
    [
        ([100] * 16, []),
        ([100] * 17, [(0, 16)]),
        ([1600, *[100] * 16], []),
        ([1600, *[100] * 17], [(1, 16)]),
        ([1600] * 8 + [100] * 9, [(0, 16)]),
        ([100] * 3 + [MIB, 100], []),
        ([100] * 4 + [MIB, 100], [(0, 4)]),
        ([100] * 600, [(0, 512), (512, 87)]),
        ([MIB - 1] * 12, [(0, 8)]),
    ],
)
def test_sizes_decide_what_is_due(sizes, expected):
    assert due(sizes) == expected


def test_a_run_ends_before_a_later_window_but_includes_older_records():
    assert due([100] * 7, times=[150, 199, 20, 110, 200, 150, 150]) == [(0, 4)]


def test_a_run_obeys_the_topic_and_the_index():
    assert due([100] * 12, config=LogConfig(segment_bytes=900)) == [(0, 9)]
    assert due([100] * 40, config=LogConfig(segment_bytes=800)) == []
    assert due([100] * 8, config=LogConfig(retention_bytes=4000)) == [(0, 5)]
    assert due([100] * 10, offsets_each=1 << 28) == [(0, 7)]


def test_held_and_partly_deleted_entries_are_exempt():
    assert due([100] * 10, offsets_each=10, log_start=5, guarded_ranges=((55, 56),)) == [(10, 4)]


def test_windows_follow_retention_and_differ_between_partitions():
    assert windows_of(DEFAULTS, "t-0").length_ms == 21 * 3_600_000
    assert windows_of(LogConfig(retention_ms=-1), "t-0").length_ms == DEFAULTS.segment_ms
    assert windows_of(LogConfig(retention_ms=-1, segment_ms=1_800_000), "t-0").length_ms == 7 * 86_400_000
    assert windows_of(LogConfig(retention_ms=-1, segment_ms=1 << 40), "t-0").length_ms == 1 << 40
    assert windows_of(LogConfig(segment_ms=1_800_000), "t-0").length_ms == 1_800_000
    assert windows_of(LogConfig(retention_ms=0), "t-0").length_ms == 1
    assert windows_of(DEFAULTS, "t-0") != windows_of(DEFAULTS, "t-1")
