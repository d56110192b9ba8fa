"""A reader returns the same fields wherever its window ends, and never copies large records."""

import tracemalloc

import pytest

from strandline_protocol.errors import DecodeError
from strandline_protocol.primitives import MALFORMED, encode_uvarint
from strandline_protocol.reader import MAX_PARTITIONS, WINDOW_BYTES, Reader

FIELDS = [
    (b"abcd", lambda reader: reader.take(4), b"abcd"),
    (b"\0", Reader.read_length, -1),
    (b"\x81\x01", Reader.read_length, 128),
    (b"\xff\xff\xff\xff\x0f", Reader.read_length, 2**32 - 2),
    (b"\0", Reader.read_nullable_string, None),
    (b"\1", Reader.read_string, ""),
    (b"\3ab", Reader.read_string, "ab"),
    (b"\0", Reader.skip_tags, None),
    (b"\1\7\2ab", Reader.skip_tags, None),
    (b"\1\7\2ab", Reader.read_tags, {7: b"ab"}),
    (b"", lambda reader: reader.skip_if(b"xyZ"), False),
    (b"xyz", lambda reader: reader.skip_if(b"xyz"), True),
    (b"records", lambda reader: reader.take_records(7), b"records"),
    (b"w" * 2 * WINDOW_BYTES, lambda reader: reader.take(2 * WINDOW_BYTES), b"w" * 2 * WINDOW_BYTES),
]
MESSAGE = b"".join(encoded for encoded, _, _ in FIELDS) * 2


def read_all(reader):
    return [read(reader) for _, read, _ in FIELDS * 2]


def test_the_window_may_end_at_any_byte_of_any_field():
    for start in range(WINDOW_BYTES - 50, WINDOW_BYTES + 3):
        reader = Reader(memoryview(b"\xee" * start + MESSAGE), start, is_flexible=True)
        assert read_all(reader) == [value for _, _, value in FIELDS * 2]
        assert reader.bytes_left() == 0


def test_every_truncation_is_detected():
    for end in range(len(MESSAGE)):
        with pytest.raises((DecodeError, *MALFORMED)):
            read_all(Reader(memoryview(MESSAGE)[:end], 0, is_flexible=True))


def test_large_records_are_not_copied():
    size = 4 << 20
    frame = memoryview(bytes(2 * size + 2))
    tracemalloc.start()
    try:
        reader = Reader(frame, 0, is_flexible=True)
        for _ in range(2):
            assert reader.take_records(size).obj is frame.obj
            reader.skip_tags()
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < size // 4


@pytest.mark.parametrize("is_flexible", [False, True])
def test_all_topics_share_the_limit_on_partitions(is_flexible):
    count = MAX_PARTITIONS // 2 + 1
    encoded = encode_uvarint(count + 1) if is_flexible else count.to_bytes(4)
    reader = Reader(memoryview(encoded * 3), 0, is_flexible)
    assert reader.read_count(of_partitions=False) == count
    assert reader.read_count(of_partitions=True) == count
    with pytest.raises(DecodeError, match="more than"):
        reader.read_count(of_partitions=True)
