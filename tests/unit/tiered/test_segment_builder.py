"""The builder of segment objects, which merges and restores share."""

from dataclasses import replace
from uuid import UUID

import pytest

from strandline_broker.tiering.batch_check import BatchCheck
from strandline_protocol.batch import Record, build_batch, iter_batches
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.epochs import EpochStart
from strandline_tiered.formats.keys import PartitionKeys
from strandline_tiered.reading.segment_check import WrongIndex, check_content
from strandline_tiered.segment_builder import SegmentContent, build_segment

KEYS = PartitionKeys(UUID(int=1), "t", UUID(int=2), 0)


def batch(offset, timestamp):
    records = [Record(offset=offset + delta, timestamp=timestamp, value=b"value") for delta in range(2)]
    return build_batch(records, base_offset=offset, leader_epoch=3)


BATCHES = [batch(10, 200), batch(12, 300), batch(14, 100)]
CONTENT = SegmentContent(
    log=b"".join(BATCHES),
    offsets=range(11, 16),
    leader_epoch=3,
    aborted_transactions=b"",
    epochs=(EpochStart(3, 0),),
)


def built(content, index_interval_bytes=1):
    headers = iter_batches(content.log)
    return build_segment(KEYS, content, headers, BatchCheck, index_interval_bytes=index_interval_bytes)


@pytest.mark.parametrize(
    ("interval_bytes", "indexes"),
    [(1, [[(13, len(BATCHES[0])), (15, 2 * len(BATCHES[0]))], [(300, 13)]]), (None, [[], []])],
)
def test_the_entry_and_the_indexes_describe_the_batches(interval_bytes, indexes):
    entry, trailer = built(CONTENT, interval_bytes)
    assert (entry.name.base_offset, entry.start_offset, entry.end_offset) == (10, 11, 16)
    assert (entry.base_timestamp, entry.max_timestamp) == (200, 300)
    assert list(map(list, check_content(KEYS, entry, CONTENT.log + trailer).index_entries())) == indexes


def test_objects_have_the_same_name_only_if_they_have_the_same_bytes():
    others = [
        replace(CONTENT, producers=b"other"),
        replace(CONTENT, log=b"".join(BATCHES[:2]) + batch(14, 101)),
    ]
    assert len({built(content).entry.name for content in (CONTENT, CONTENT, *others)}) == 3


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"log": CONTENT.log[:-1] + b"x"}, "does not match its checksum"),
        ({"log": CONTENT.log + BATCHES[-1]}, "outside the expected range"),
        ({"log": CONTENT.log + BATCHES[-1][:20]}, "ends within the batch"),
        ({"offsets": range(10, 15)}, "outside the expected range"),
        ({"leader_epoch": 2}, "has leader epoch 3"),
        ({"aborted_transactions": b"x"}, "not a multiple"),
    ],
)
def test_an_object_that_a_reader_would_reject_is_not_returned(changes, problem):
    with pytest.raises(FormatError, match=problem):
        built(replace(CONTENT, **changes))


def test_the_indexes_are_compared_with_the_batches():
    shifted = ((position + 1, header) for position, header in iter_batches(CONTENT.log))
    with pytest.raises(WrongIndex):
        build_segment(KEYS, CONTENT, shifted, BatchCheck, index_interval_bytes=1)
