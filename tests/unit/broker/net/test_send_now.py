"""A parked response can be sent without another loop iteration."""

from types import SimpleNamespace

import pytest
from tests.harness.net.manual_stream import LIMITS, ManualLoop, PieceStream
from tests.harness.net.support import frame

from strandline_broker.net.connection import HOLD, Connection, Hub, Listener, Pending
from strandline_broker.net.metrics import CloseReason, NetMetrics


def test_the_response_is_sent_at_once_and_the_next_request_waits_for_the_loop():
    loop, pending = ManualLoop(), Pending(mute=True)
    responses = iter([pending, b"second"])
    handler = SimpleNamespace(handle=lambda connection, data: next(responses), end_of_burst=lambda: None)
    stream = PieceStream([frame(b"\0\1") * 2])
    Connection(Hub(loop, handler, LIMITS, NetMetrics(), print), stream, Listener("plain")).start()
    stream.feed(loop)
    assert stream.sent == b""
    pending.complete_now(b"first ")
    assert stream.sent == b"first "
    loop.run()
    assert stream.sent == b"first second"


class FullStream(PieceStream):
    """A stream that accepts only `room` bytes, or fails with `error`."""

    room, error, writer = 0, BlockingIOError(), None

    def send(self, parts, /, *, more=False):
        if not self.room:
            raise self.error
        data = b"".join(parts)[: self.room]
        self.room -= len(data)
        return super().send([data])

    def set_writer(self, callback, /):
        self.writer = callback


def connect(responses, pieces):
    """Return a started connection whose handler returns `responses`, and the frames that the handler has seen."""
    loop, stream, frames, remaining = ManualLoop(), FullStream(pieces), [], iter(responses)

    def handle(connection, data):
        frames.append(bytes(data))
        return next(remaining)

    handler = SimpleNamespace(
        handle=handle, end_of_burst=lambda: None, connection_lost=lambda connection: None
    )
    hub = Hub(loop, handler, LIMITS, NetMetrics(), lambda connection: None)
    connection = Connection(hub, stream, Listener("plain"))
    connection.start()
    stream.feed(loop)
    return SimpleNamespace(loop=loop, stream=stream, hub=hub, connection=connection, frames=frames)


@pytest.mark.parametrize("room", [0, 2])
def test_the_part_that_the_socket_rejects_is_counted_and_sent_later(room):
    pending = Pending(mute=True)
    client = connect([pending], [frame(b"\0\1")])
    client.stream.room = room
    pending.complete_now(b"first")
    assert (client.stream.sent, client.hub.unsent) == (b"first"[:room], 5 - room)
    client.stream.room = 99
    client.stream.writer()
    assert (client.stream.sent, client.stream.writer) == (b"first", None)
    assert (client.hub.unsent, client.hub.metrics.bytes_out) == (0, 5)


def test_the_response_does_not_overtake_one_that_is_unsent():
    pending = Pending(mute=True)
    client = connect([b"first ", pending], [frame(b"\0\1"), frame(b"\0\1")])
    client.stream.room = 99
    pending.complete_now(b"second")
    client.stream.writer()
    assert client.stream.sent == b"first second"


def test_a_broken_socket_closes_the_connection():
    pending = Pending(mute=True)
    client = connect([pending], [frame(b"\0\1")])
    client.stream.error = BrokenPipeError()
    pending.complete_now(b"first")
    assert client.hub.metrics.closed[CloseReason.BROKEN] == 1


def test_a_held_request_survives_the_reuse_of_the_shared_buffer():
    client = connect([HOLD, None], [frame(b"\0\1held")])
    client.hub.receive_buffer.whole[:20] = bytes(20)
    client.connection.resume()
    client.loop.run()
    assert client.frames == [b"\0\1held"] * 2
    assert (client.connection.requests, client.hub.pool.in_use) == (1, 0)
