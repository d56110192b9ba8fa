"""Readers at the end of a log share one read of the file, which never outlives the bytes that it has read."""

import pytest
from tests.harness.log.support import NOW_MS, append, make_batch

from strandline_broker.log.integrity.damage import DamagedRange
from strandline_broker.log.segments.segment import MAX_SHARED_READ_BYTES
from strandline_protocol.errors import KafkaError


def read(log, offset=0, upper=1, max_bytes=1 << 20):
    found = log.read(offset, max_bytes, upper, min_one_batch=False)
    if found is not None and found.data is None:
        found.try_read()
    return found


@pytest.fixture
def log(open_log):
    log = open_log()
    append(log, make_batch())
    return log


def test_only_readers_of_the_same_offsets_share_a_read(log):
    first = read(log)
    append(log, make_batch())
    assert read(log) is first
    assert read(log, max_bytes=len(first) - 1) is None
    assert len(read(log, upper=2).data) == 2 * len(first)
    assert len(read(log, offset=1, upper=2).data) == len(first)


def test_an_upper_offset_beyond_the_log_end_includes_later_records(log):
    first = read(log, upper=9)
    append(log, make_batch())
    assert len(read(log, upper=9)) == 2 * len(first)


def test_a_large_read_is_not_kept(log):
    append(log, make_batch(size=MAX_SHARED_READ_BYTES))
    assert read(log, 1, 2) is not read(log, 1, 2)


@pytest.mark.parametrize("discard", ["truncate_to", "reset_to"])
def test_other_records_at_the_same_offsets_replace_the_read(log, discard):
    append(log, make_batch())
    read(log, 1, 2)
    getattr(log, discard)(1)
    other = make_batch(key=b"x")
    append(log, other)
    assert read(log, 1, 2).data == other


def test_deleted_records_are_not_served(log):
    read(log)
    log.advance_start(1)
    with pytest.raises(KafkaError, match="is not in"):
        read(log)


def test_a_segment_keeps_no_read_once_it_has_released_its_file(log):
    segment = log.active
    read(log)
    segment.release()
    assert segment.shared_read is None
    read(log)
    assert segment.shared_read is None
    append(log, make_batch())
    read(log)
    log.roll(NOW_MS)
    assert segment.shared_read is None


def test_damaged_bytes_are_served_neither_before_nor_after_their_repair(log):
    good = log.active.file.pread(log.active.size, 0)
    log.active.file.pwrite(b"!", len(good) - 1)
    assert read(log).data != good
    damaged = DamagedRange(start=0, end=len(good), first_offset=0, end_offset=1, reason="a wrong checksum")
    log.active.damage = (damaged,)
    with pytest.raises(KafkaError, match="damaged"):
        read(log)
    log.active.patch(damaged, good)
    assert read(log).data == good


def test_the_file_is_read_again_after_a_reader_has_reported_damage(log):
    first = read(log)
    log.report_damage(0)
    assert read(log) is not first
