"""An event loop and a byte stream that a test drives by hand."""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from strandline_broker.net.buffers import SMALL_FRAME_BYTES
from strandline_broker.net.limits import Limits
from strandline_broker.seams.disk import Buffer, File

MAX_FRAME = 300_000
LIMITS = Limits(
    max_frame_bytes=MAX_FRAME,
    max_requests_per_burst=7,
    request_memory_bytes=1 << 20,
    receive_buffer_bytes=2 * SMALL_FRAME_BYTES,
)


class ManualLoop:
    """The part of an event loop that a connection hub uses."""

    def __init__(self) -> None:
        self.now = 0.0
        self._soon: deque[tuple[Callable[..., None], tuple[Any, ...]]] = deque()

    def time(self) -> float:
        return self.now

    def call_soon(self, callback: Callable[..., None], *arguments: Any) -> None:
        self._soon.append((callback, arguments))

    def run(self) -> None:
        while self._soon:
            self.run_once()

    def run_once(self) -> None:
        for _ in range(len(self._soon)):
            callback, arguments = self._soon.popleft()
            callback(*arguments)


class PieceStream:
    """A stream of predefined chunks. One recv never returns bytes from two chunks."""

    peer = ("192.0.2.7", 7)
    unsent = 0

    def __init__(self, pieces: list[bytes]) -> None:
        self._pieces = deque(memoryview(piece) for piece in pieces if piece)
        self.sent = bytearray()
        self.closed = False
        self.reader: Callable[[], None] | None = None

    def recv_into(self, buffer: memoryview, /) -> int:
        assert len(buffer), "an empty read looks like the end of the stream"
        if not self._pieces:
            raise BlockingIOError
        piece = self._pieces.popleft()
        size = min(len(piece), len(buffer))
        buffer[:size] = piece[:size]
        if size < len(piece):
            self._pieces.appendleft(piece[size:])
        return size

    def send(self, parts: Sequence[Buffer], /, *, more: bool = False) -> int:
        for part in parts:
            self.sent += part
        return sum(map(len, parts))

    def sendfile(self, file: File, offset: int, count: int, /) -> int:
        raise AssertionError("not called here")

    def set_reader(self, callback: Callable[[], None] | None, /) -> None:
        self.reader = callback

    def set_writer(self, callback: Callable[[], None] | None, /) -> None:
        assert callback is None, "everything was taken"

    def shutdown_write(self) -> None:
        pass

    def close(self) -> None:
        self.closed = True

    def add(self, piece: bytes) -> None:
        self._pieces.append(memoryview(piece))

    def poll(self) -> None:
        """Call the reader once if the stream is readable."""
        if self._pieces and self.reader is not None and not self.closed:
            self.reader()

    def feed(self, loop: ManualLoop) -> None:
        """Call the reader until all chunks are consumed or reading is paused."""
        while self._pieces and self.reader is not None and not self.closed:
            self.reader()
            loop.run()
