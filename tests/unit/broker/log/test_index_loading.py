"""The first use of a segment's indexes. This uses a plain disk, so that it also runs in the compiled form."""

from pathlib import Path

from tests.harness.log.support import NOW_MS, append, make_batch

from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.seams.local_disk import LocalDisk


def test_reading_the_largest_timestamp_rebuilds_a_missing_index(tmp_path: Path) -> None:
    disk, config = LocalDisk(tmp_path), LogConfig(segment_bytes=1000)
    log = Log.open(disk, "topic-0", config, now_ms=NOW_MS, clean=False)
    for number in range(20):
        append(log, make_batch(timestamp=NOW_MS + number))
    log.close()
    disk.remove(f"topic-0/{0:020}.timeindex")

    sealed = Log.open(disk, "topic-0", config, now_ms=NOW_MS, clean=True).segments[0]

    assert sealed.max_timestamp == NOW_MS + sealed.next_offset - 1


def test_an_empty_segment_drops_the_index_entry_of_a_truncated_record(tmp_path: Path) -> None:
    """A power loss can undo the truncation of an index, and keep that of its segment."""
    disk, config = LocalDisk(tmp_path), LogConfig()
    log = Log.open(disk, "topic-0", config, now_ms=NOW_MS, clean=False)
    append(log, make_batch(count=1, timestamp=NOW_MS))
    log.close()
    (tmp_path / f"topic-0/{0:020}.log").write_bytes(b"")

    log = Log.open(disk, "topic-0", config, now_ms=NOW_MS, clean=True)
    append(log, make_batch(timestamp=NOW_MS - 1000))

    assert log.active.max_timestamp == NOW_MS - 1000
