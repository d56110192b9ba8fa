"""The encoder for small Fetch responses writes the same bytes as the general one."""

import errno
from types import SimpleNamespace

import pytest
from tests.harness.wire.fetch_rows import encode_fetch_response, encode_small_fetch_response

from strandline_broker.seams.disk import DiskError
from strandline_protocol.fetch import SMALL_RESPONSE_BYTES
from strandline_protocol.file_range import FileRange

TOPIC, OTHER = bytes(range(16)), bytes(range(1, 17))


def records(length, pread=lambda length, offset: b"r" * length):
    return FileRange(SimpleNamespace(pread=pread), 0, length)


def row(found=b"", aborted=None):
    return (1, 0, 9, 8, 2, aborted, -1, found)


@pytest.mark.parametrize("length", [61, 126, 127, 128, SMALL_RESPONSE_BYTES])
@pytest.mark.parametrize("aborted", [None, []])
def test_a_small_response_has_the_same_bytes(length, aborted):
    topics = {TOPIC: [row(aborted=aborted), row(records(length), aborted)], OTHER: [row()] * 130}
    for content in (topics, {}):
        parts = encode_fetch_response(17, 5, 0, 6, list(content.items()))
        expected = b"".join(part.read() if isinstance(part, FileRange) else part for part in parts)
        assert encode_small_fetch_response(5, 6, content) == expected


def unreadable(length, offset):
    raise DiskError(errno.EIO, "unreadable")


@pytest.mark.parametrize(
    "other",
    [
        row(aborted=[(1, 2)]),
        (*row(), (1, 2), None, None),
        row(b"from the bucket"),
        row(records(70, unreadable)),
        row(records(70, lambda length, offset: b"short")),
    ],
)
def test_any_other_response_is_left_to_the_general_code(other):
    assert encode_small_fetch_response(5, 6, {TOPIC: [row(), other]}) is None
