"""However a byte stream is cut, the handler sees the same frames."""

import itertools
import struct
from typing import Any, cast

from hypothesis import given
from hypothesis import strategies as st
from tests.harness.net.manual_stream import LIMITS, MAX_FRAME, ManualLoop, PieceStream
from tests.harness.net.support import ScriptedHandler, frame
from tests.harness.search import examples

from strandline_broker.net.buffers import SMALL_FRAME_BYTES
from strandline_broker.net.connection import Connection, Hub, Listener
from strandline_broker.net.metrics import NetMetrics


def _handle(pieces: list[bytes]) -> tuple[ScriptedHandler, PieceStream, Hub]:
    loop = ManualLoop()
    handler = ScriptedHandler()
    hub = Hub(cast(Any, loop), handler, LIMITS, NetMetrics(), lambda _: None)
    stream = PieceStream(pieces)
    Connection(hub, stream, Listener("TEST")).start()
    stream.feed(loop)
    return handler, stream, hub


def _cut(data: bytes, cuts: list[int]) -> list[bytes]:
    borders = [0, *sorted(cut % (len(data) + 1) for cut in cuts), len(data)]
    return [data[start:end] for start, end in itertools.pairwise(borders)]


SIZES = st.one_of(
    st.integers(0, 40),
    st.integers(0, 40),
    st.integers(SMALL_FRAME_BYTES - 20, SMALL_FRAME_BYTES + 20),
    st.integers(0, MAX_FRAME - 1),
)


@examples(150)
@given(
    sizes=st.lists(SIZES, max_size=12),
    cuts=st.lists(st.integers(0, 1 << 30), max_size=30),
    small_cuts=st.lists(st.integers(0, 60), max_size=10),
)
def test_the_same_frames_however_they_are_cut(
    sizes: list[int], cuts: list[int], small_cuts: list[int]
) -> None:
    bodies = [b"e" + bytes([index % 251]) * size for index, size in enumerate(sizes)]
    data = b"".join(map(frame, bodies))
    handler, stream, hub = _handle(_cut(data, cuts + small_cuts))
    assert handler.frames == bodies
    assert stream.sent == data
    assert not stream.closed
    assert hub.pool.in_use == 0
    assert not hub.frame_started


def _expected(data: bytes) -> tuple[list[bytes], bool]:
    """Return the frames of a byte stream, and whether a bad length ends it."""
    bodies: list[bytes] = []
    position = 0
    while position + 4 <= len(data):
        (size,) = struct.unpack_from(">i", data, position)
        if not 0 < size <= MAX_FRAME:
            return bodies, True
        if position + 4 + size > len(data):
            break
        bodies.append(data[position + 4 : position + 4 + size])
        position += 4 + size
    return bodies, False


# Mostly small lengths, so that random bytes hold more than one frame, of kinds that are answered at once.
NOISE = st.lists(
    st.one_of(
        st.binary(max_size=8),
        st.integers(-2, 30).map(lambda size: struct.pack(">i", size)),
        st.sampled_from([b"e", b"n", b"d", b"s"]),
        st.binary(max_size=30).map(lambda body: frame(b"e" + body)),
    ),
    max_size=40,
).map(b"".join)


@examples(300)
@given(data=NOISE, cuts=st.lists(st.integers(0, 1 << 30), max_size=40))
def test_random_bytes_give_the_same_frames_however_they_are_cut(data: bytes, cuts: list[int]) -> None:
    bodies, bad = _expected(data)
    if any(body[:1] not in (b"e", b"n", b"d", b"s") for body in bodies):
        bodies = [b"e" + body for body in bodies]
        data = b"".join(map(frame, bodies)) + (struct.pack(">i", -1) if bad else b"")
    handler, stream, hub = _handle(_cut(data, cuts))
    assert handler.frames == bodies
    assert stream.closed == bad
    assert hub.pool.in_use == 0 or not bad
