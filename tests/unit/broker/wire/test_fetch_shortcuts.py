"""The codec's shortcuts for small fetches give the same results as its general code."""

from __future__ import annotations

import errno
from types import SimpleNamespace

import pytest

from strandline_broker.errors import DecodeError
from strandline_broker.seams.disk import DiskError, FileSlice
from strandline_broker.wire import fetch
from strandline_broker.wire.fetch import (
    SMALL_RESPONSE_BYTES,
    encode_fetch_response,
    encode_small_fetch_response,
)

TOPIC, OTHER = bytes(range(16)), bytes(range(1, 17))
ENTRY = (3, 4, 2**40, 5, 6, 1 << 20)
LIMITS = {"max_wait_ms": 500, "min_bytes": 1, "max_bytes": 9, "session_id": 7, "session_epoch": 8}


def request(replica_id, replica_epoch):
    return fetch.encode_fetch_request(
        17,
        replica_id=replica_id,
        replica_epoch=replica_epoch,
        topics=[(TOPIC, [ENTRY])],
        forgotten=[],
        **LIMITS,
    )


def decoded(body):
    try:
        result = fetch.decode_fetch(memoryview(body), 0, 17)
    except DecodeError:
        return None
    return {name: getattr(result, name) for name in result.__slots__}


@pytest.mark.parametrize("replica", [(-1, -1), (2, 2**33)])
def test_a_request_for_one_partition_is_decoded_alike_whichever_byte_changes(replica, monkeypatch):
    body = request(*replica)
    shortcut = fetch._decode_one_partition(memoryview(body), 0)
    assert (shortcut.replica_id, shortcut.replica_epoch, shortcut.topics) == (*replica, [(TOPIC, [ENTRY])])
    variants = [
        body[:at] + bytes([value]) + body[at + 1 :] for at in range(len(body)) for value in (0, 1, 2, 255)
    ]
    variants += [body, body[:76], body.ljust(91, b"\0")]
    results = [decoded(variant) for variant in variants]
    monkeypatch.setattr(fetch, "_ONE_PARTITION_SIZES", ())
    assert results == [decoded(variant) for variant in variants]


def records(length, pread=lambda length, offset: b"r" * length):
    return FileSlice(SimpleNamespace(pread=pread), 0, length)


def row(found=b"", aborted=None):
    return (1, 0, 9, 8, 2, aborted, -1, found)


@pytest.mark.parametrize("length", [61, 126, 127, 128, SMALL_RESPONSE_BYTES])
@pytest.mark.parametrize("aborted", [None, []])
def test_a_small_response_has_the_same_bytes(length, aborted):
    topics = {TOPIC: [row(aborted=aborted), row(records(length), aborted)], OTHER: [row()] * 130}
    for content in (topics, {}):
        parts = encode_fetch_response(17, 5, 0, 6, list(content.items()))
        expected = b"".join(part.read() if isinstance(part, FileSlice) else part for part in parts)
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
