"""The read sizes of the inbox, which limit memory use and avoid copies."""

from typing import cast
from unittest.mock import Mock

import pytest
from tests.harness.net.support import frame

from strandline_broker.net.buffers import BufferPool, Inbox, ReceiveBuffer
from strandline_broker.net.connection import Hub
from strandline_broker.net.limits import Limits
from strandline_broker.net.metrics import NetMetrics
from strandline_broker.seams.network import Stream

MIB = 1 << 20
WHOLE = 256 * 1024


class AskedStream:
    """Gives what it is told to, and remembers how much was asked for."""

    def __init__(self) -> None:
        self.asked: list[int] = []
        self.next = b""

    def recv_into(self, buffer: memoryview) -> int:
        self.asked.append(len(buffer))
        buffer[: len(self.next)] = self.next
        return len(self.next)


class Receiving:
    def __init__(self) -> None:
        self.pool = BufferPool(8 * MIB, MIB, lambda callback: callback())
        self.inbox = Inbox(ReceiveBuffer(WHOLE), self.pool)
        self.stream = AskedStream()

    def receive(self, data: bytes) -> int:
        self.stream.next = data
        assert self.inbox.receive(cast(Stream, self.stream)) == len(data)
        return self.stream.asked[-1]

    def received(self) -> bytes:
        return bytes(self.inbox.view[self.inbox.start : self.inbox.end])


def test_a_started_small_frame_and_what_follows_come_with_one_more_recv() -> None:
    here = Receiving()
    data = frame(b"a" * 1000)
    assert here.receive(b"done" + data[:400]) == WHOLE
    here.inbox.settle(4, len(data))
    assert here.pool.in_use == 400
    assert here.receive(data[400:] + b"more") == WHOLE - 400
    assert here.received() == data + b"more"
    here.inbox.settle(here.inbox.end, 0)
    assert here.pool.in_use == 0


def test_when_memory_is_short_nothing_is_read_beyond_the_started_frame() -> None:
    here = Receiving()
    data = frame(b"a" * 1000)
    here.receive(data[:400])
    here.inbox.settle(0, len(data))
    here.pool.charge(MIB)
    assert here.pool.full
    assert here.receive(data[400:]) == 604
    assert here.received() == data


def test_a_large_frame_is_received_in_its_place_and_the_next_one_hardly_copied() -> None:
    here = Receiving()
    data = frame(bytes(range(256)) * 2000)
    for first in (
        WHOLE,
        16 * 1024,
    ):  # when the last frame was large, so is the next: little comes with its prefix
        assert here.receive(data[:1000]) == first
        buffer = here.pool.try_acquire(len(data))
        assert buffer is not None
        here.inbox.begin_large(buffer, 0, len(data))
        assert here.receive(data[1000:2000]) == len(data) - 1000
        assert here.receive(data[2000:]) == len(data) - 2000
        assert here.inbox.complete, "all bytes are there"
        assert here.received() == data
        here.inbox.settle(len(data), 0)
        assert here.pool.in_use == 0
    here.receive(frame(b"small"))
    here.inbox.settle(here.inbox.end, 0)
    assert here.receive(b"x") == WHOLE


def test_buffered_bytes_are_not_copied_for_each_frame() -> None:
    here = Receiving()
    here.receive(frame(b"first") + frame(b"second") + frame(b"third"))
    here.inbox.settle(9, 0)
    kept = here.inbox.view
    here.inbox.settle(here.inbox.start + 10, 0)
    assert here.inbox.view is kept
    assert here.received() == frame(b"third")
    here.inbox.clear()
    assert here.pool.in_use == 0
    assert len(here.received()) == 0


@pytest.mark.parametrize(("frame_bytes", "next_recv_bytes"), [(70_000, MIB), (900_000, 16 * 1024)])
def test_only_frames_that_are_cheap_to_copy_are_read_many_at_a_time(frame_bytes, next_recv_bytes):
    here = Receiving()
    here.inbox = Inbox(ReceiveBuffer(MIB), here.pool)
    here.receive(bytes(1000))
    here.inbox.begin_large(here.pool.try_acquire(frame_bytes), 0, frame_bytes)
    here.receive(bytes(frame_bytes - 1000))
    here.inbox.settle(frame_bytes, 0)
    assert here.receive(b"next") == next_recv_bytes


@pytest.mark.parametrize(
    ("memory_bytes", "recv_bytes"), [(256 * MIB, MIB), (8 * MIB, MIB // 2), (2 * MIB, WHOLE)]
)
def test_the_receive_buffer_shrinks_with_the_request_memory(memory_bytes, recv_bytes):
    limits = Limits(max_frame_bytes=MIB, request_memory_bytes=memory_bytes)
    hub = Hub(Mock(), Mock(), limits, NetMetrics(), print)
    assert len(hub.receive_buffer.whole) == recv_bytes
