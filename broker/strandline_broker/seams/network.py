"""The interface through which a broker uses the network: non-blocking byte streams with readiness callbacks.

A `Network` listens or connects, and yields a `Stream` for each connection. The stream's owner registers a callback with
`set_reader`, and calls `recv_into` when that callback runs. It calls `send` directly. If not all bytes were accepted,
it keeps the rest and uses `set_writer` to learn when it can continue.

`LocalNetwork` is the production implementation, and the simulator provides its own. The interface resembles a non-blocking
socket rather than an asyncio transport, because the broker must control which buffer it reads into, when it stops reading
and how it coalesces writes.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from strandline_broker.seams.disk import Buffer
from strandline_protocol.file_range import SendableFile

Address = tuple[str, int]


class Stream(Protocol):
    """A connected byte stream, used only on the event loop.

    Readiness is level-triggered. The reader callback repeats while the stream is readable, which includes end of stream and
    errors. The writer callback repeats while the stream is writable.
    """

    @property
    def peer(self) -> Address:
        """Return the peer's address and port. IPv4-mapped IPv6 addresses are returned as IPv4."""
        ...

    @property
    def unsent(self) -> int:
        """Return the number of accepted bytes that this object still buffers, such as TLS records.

        The stream sends them on its own and then calls the writer callback, if one is set.
        """
        ...

    def peek(self) -> bytes:
        """Return the next byte without consuming it, or no bytes at the end of the stream. Raises like `recv_into`."""
        ...

    def recv_into(self, buffer: memoryview, /) -> int:
        """Read available bytes into the non-empty `buffer`, and return their number, or 0 at the end of the stream.

        Raises BlockingIOError when there is nothing to read, another OSError when the connection broke.
        """
        ...

    def send(self, parts: Sequence[Buffer], /, *, more: bool = False) -> int:
        """Send a prefix of the concatenated `parts` (1 to 1,024 buffers), and return the number of bytes sent.

        `more` means that further bytes follow immediately, which avoids sending a small packet. Raises BlockingIOError when
        nothing can be sent now, and another OSError when the connection is broken.
        """
        ...

    def sendfile(self, file: SendableFile, offset: int, count: int, /) -> int:
        """Send up to `count` bytes of `file` from `offset`. Returns 0 at the end of the file. Raises like `send`."""
        ...

    def set_reader(self, callback: Callable[[], None] | None, /) -> None:
        """Call `callback` whenever the stream is readable. None removes the callback."""
        ...

    def set_writer(self, callback: Callable[[], None] | None, /) -> None:
        """Call `callback` whenever the stream is writable. None removes the callback."""
        ...

    def shutdown_write(self) -> None:
        """Close the sending direction, while reading continues. Never raises."""
        ...

    def close(self) -> None:
        """Drop both directions and all callbacks; idempotent, never raises."""
        ...


class ListenSocket(Protocol):
    """A bound, accepting socket (or several of them, where a host name has several addresses)."""

    @property
    def host(self) -> str:
        """Return the bound address."""
        ...

    @property
    def port(self) -> int:
        """Return the bound port, which the system chooses if port 0 was requested."""
        ...

    def close(self) -> None:
        """Stop accepting connections. Established streams stay open. Idempotent."""
        ...


class Network(Protocol):
    """Creates streams by listening or connecting."""

    async def listen(
        self,
        host: str,
        port: int,
        accepted: Callable[[Stream], None],
        *,
        backlog: int = 1024,
        failed: Callable[[OSError], None] | None = None,
    ) -> ListenSocket:
        """Bind, and call `accepted` on the event loop for every new connection.

        `host` is an address, a name, or "" for all addresses. Port 0 picks a free port. `failed` is called for accept
        errors such as EMFILE, after which accepting resumes automatically. Raises OSError if the address cannot be bound.
        """
        ...

    async def connect(self, host: str, port: int) -> Stream:
        """Connect to the first reachable address of `host`. Raises OSError. There is no timeout, so cancel it if needed."""
        ...
