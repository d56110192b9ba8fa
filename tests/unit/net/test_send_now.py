"""A parked response can be sent without another loop iteration."""

from types import SimpleNamespace

from tests.harness.net.manual_stream import LIMITS, ManualLoop, PieceStream
from tests.harness.net.support import frame

from strandline_broker.net.connection import Connection, Hub, Listener, Pending
from strandline_broker.net.metrics import NetMetrics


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
