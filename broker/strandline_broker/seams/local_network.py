"""The production `Network`, which uses non-blocking TCP sockets with asyncio's `add_reader` and `add_writer`.

`LocalNetwork.listen` binds one socket for each address of the host, and gives each socket an `_Acceptor`. Every
accepted or outgoing connection becomes a `LocalStream`, which is a thin wrapper without buffers of its own.

Only the code that assembles a process, and tests, create a `LocalNetwork`. All other code uses the protocols in
`seams.network`, so that it also runs on a simulated network.
"""

import asyncio
import errno
import logging
import os
import socket
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from strandline_broker.seams.disk import Buffer
from strandline_broker.seams.event_loop import BrokerLoop
from strandline_broker.seams.network import Address, Stream
from strandline_protocol.file_range import SendableFile

_log = logging.getLogger(__name__)

# The most connections to accept before other work may run. Setting up this many takes about as long as the time budget
# that one busy connection gets (`net.turns`).
_ACCEPTS_PER_WAKEUP: Final = 16
# The most bytes that `LocalStream.sendfile` copies at once from a file that has no descriptor.
_COPY_CHUNK_BYTES: Final = 256 * 1024
_MSG_MORE: Final[int] = getattr(socket, "MSG_MORE", 0)
# Temporary resource shortages of accept(2). The socket stays readable during a shortage, so an immediate retry would
# spin. The acceptor pauses instead, for a time that doubles between the two limits below.
_OUT_OF_RESOURCES: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
_ACCEPT_PAUSE_S: Final = 0.1
_ACCEPT_PAUSE_MAX_S: Final = 2.0
# Probe an idle peer after a minute and for another minute, so half-open connections close after two minutes.
_KEEPALIVE_OPTIONS: Final = (("TCP_KEEPIDLE", 60), ("TCP_KEEPINTVL", 10), ("TCP_KEEPCNT", 6))


def _configure_connection(sock: socket.socket) -> None:
    """Make a connection's socket non-blocking, have it send small writes at once, and enable keepalive."""
    sock.settimeout(0)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in _KEEPALIVE_OPTIONS:
        option = getattr(socket, name, None)
        if option is not None:
            sock.setsockopt(socket.IPPROTO_TCP, option, value)


def _plain_address(address: Any) -> Address:
    """Return host and port of a socket address, without IPv6 scope and with IPv4-mapped addresses as IPv4."""
    host, port = address[0], address[1]
    if host.startswith("::ffff:") and "." in host:
        host = host.removeprefix("::ffff:")
    return host, port


class LocalStream(Stream):
    """A connected TCP socket."""

    __slots__ = (
        "_fd",
        "_has_reader",
        "_has_writer",
        "_loop",
        "_paused_in",
        "_peer",
        "_recv_into",
        "_send",
        "_sock",
    )

    def __init__(self, sock: socket.socket, peer: Address, loop: asyncio.AbstractEventLoop) -> None:
        self._sock = sock
        self._fd = sock.fileno()  # -1 once the stream is closed
        self._loop = loop
        # Whether the loop has a reader and a writer for the socket. A paused reader counts as registered.
        self._has_reader = False
        self._has_writer = False
        # The loop, while it keeps this socket's reader registered but paused.
        self._paused_in: BrokerLoop | None = None
        self._peer = peer
        # Every request calls these two, so they are looked up only once.
        self._recv_into: Callable[[memoryview], int] = sock.recv_into
        self._send: Callable[[Buffer], int] = sock.send

    @property
    def peer(self) -> Address:
        """See `Stream.peer`."""
        return self._peer

    @property
    def unsent(self) -> int:
        """Always 0, because only the kernel buffers the bytes of a plain socket."""
        return 0

    def recv_into(self, buffer: memoryview, /) -> int:
        """See `Stream.recv_into`."""
        return self._recv_into(buffer)

    def peek(self) -> bytes:
        """See `Stream.peek`."""
        return self._sock.recv(1, socket.MSG_PEEK)

    def send(self, parts: Sequence[Buffer], /, *, more: bool = False) -> int:
        """See `Stream.send`."""
        if more:
            return self._sock.sendmsg(parts, (), _MSG_MORE)
        if len(parts) == 1:
            return self._send(parts[0])
        return self._sock.sendmsg(parts)

    def sendfile(self, file: SendableFile, offset: int, count: int, /) -> int:
        """See `Stream.sendfile`; files without a descriptor are copied."""
        descriptor = file.fileno()
        if descriptor >= 0:
            return os.sendfile(self._fd, descriptor, offset, count)
        data = file.pread(min(count, _COPY_CHUNK_BYTES), offset)
        return self._sock.send(data) if data else 0

    def set_reader(self, callback: Callable[[], None] | None, /) -> None:
        """See `Stream.set_reader`. Where possible, None only pauses the reader, which is cheaper than removing it."""
        if callback is not None:
            if self._paused_in is not None:
                self._paused_in.resume_reader(self._fd, callback)
                self._paused_in = None
            else:
                self._loop.add_reader(self._fd, callback)
                self._has_reader = True
            return
        if self._paused_in is not None:
            return
        # Only `BrokerLoop` can pause a reader, and only on a socket without a writer.
        if self._has_reader and not self._has_writer and isinstance(self._loop, BrokerLoop):
            self._loop.pause_reader(self._fd)
            self._paused_in = self._loop
        else:
            self._remove_reader()

    def _remove_reader(self) -> None:
        if self._has_reader:
            self._loop.remove_reader(self._fd)
            self._has_reader = False
            self._paused_in = None

    def set_writer(self, callback: Callable[[], None] | None, /) -> None:
        """See `Stream.set_writer`."""
        if callback is not None:
            if self._paused_in is not None:
                self._remove_reader()  # a socket cannot have both a paused reader and a writer
            self._loop.add_writer(self._fd, callback)
            self._has_writer = True
        elif self._has_writer:
            self._loop.remove_writer(self._fd)
            self._has_writer = False

    def shutdown_write(self) -> None:
        """See `Stream.shutdown_write`."""
        try:
            self._sock.shutdown(socket.SHUT_WR)
        except OSError:
            pass  # the peer has already disconnected, which the reader will see

    def close(self) -> None:
        """See `Stream.close`."""
        if self._fd < 0:
            return
        self._remove_reader()
        self.set_writer(None)
        self._fd = -1
        try:
            self._sock.close()
        except OSError:
            pass  # close(2) may report an old error (ECONNRESET); the descriptor is gone in any case


class _Acceptor:
    """One listening socket. Errors of accept(2) may pause it but never close it."""

    def __init__(
        self,
        sock: socket.socket,
        loop: asyncio.AbstractEventLoop,
        accepted: Callable[[Stream], None],
        failed: Callable[[OSError], None] | None,
    ) -> None:
        self._sock = sock
        self._loop = loop
        self._accepted = accepted
        self._failed = failed
        # The length of the next pause. It doubles with each pause until a connection is accepted.
        self._pause_s = _ACCEPT_PAUSE_S
        # Set only during a pause.
        self._resume_timer: asyncio.TimerHandle | None = None
        self._closed = False
        loop.add_reader(sock.fileno(), self._on_readable)

    def _on_readable(self) -> None:
        """Accept a limited number of connections. Report every error, but pause only if resources are exhausted."""
        for _ in range(_ACCEPTS_PER_WAKEUP):
            if self._closed:
                return
            try:
                sock, address = self._sock.accept()
            except BlockingIOError, InterruptedError:
                return
            except OSError as error:
                if self._failed is not None:
                    self._failed(error)
                if error.errno in _OUT_OF_RESOURCES:
                    self._pause()
                    return
                continue  # the client has already disconnected (ECONNABORTED or a network error)
            self._pause_s = _ACCEPT_PAUSE_S
            self._set_up(sock, address)

    def _set_up(self, sock: socket.socket, address: Any) -> None:
        try:
            _configure_connection(sock)
            self._accepted(LocalStream(sock, _plain_address(address), self._loop))
        except OSError:
            sock.close()  # reset between accept and setsockopt
        except Exception:  # noqa: BLE001  # one connection must not stop the listener
            _log.exception("cannot set up an accepted connection")
            sock.close()

    def _pause(self) -> None:
        self._loop.remove_reader(self._sock.fileno())
        self._resume_timer = self._loop.call_later(self._pause_s, self._resume)
        self._pause_s = min(2 * self._pause_s, _ACCEPT_PAUSE_MAX_S)

    def _resume(self) -> None:
        self._resume_timer = None
        self._loop.add_reader(self._sock.fileno(), self._on_readable)

    def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        if self._resume_timer is not None:
            self._resume_timer.cancel()
        else:
            self._loop.remove_reader(self._sock.fileno())
        self._sock.close()


class LocalListenSocket:
    """All sockets of one `listen` call; they share one port."""

    def __init__(self, host: str, port: int, acceptors: list[_Acceptor]) -> None:
        self.host = host
        self.port = port
        self._acceptors = acceptors

    def close(self) -> None:
        """See `ListenSocket.close`."""
        for acceptor in self._acceptors:
            acceptor.close()


class _BindAddress(NamedTuple):
    """An address to listen on. `address` is a socket address: host, port and, for IPv6, two more fields."""

    family: int
    address: Any


async def _bind_addresses(host: str, port: int) -> list[_BindAddress]:
    """Return the distinct addresses of `host`. An empty host yields one address, which is dual-stack if possible."""
    if not host:
        host = "::" if socket.has_dualstack_ipv6() else "0.0.0.0"  # noqa: S104  # an empty host means all addresses
    loop = asyncio.get_running_loop()
    results = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    addresses = [_BindAddress(int(family), address) for family, _, _, _, address in results]
    return list(dict.fromkeys(addresses))


def _bound_socket(family: int, address: Any, backlog: int, *, dual_stack: bool) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0 if dual_stack else 1)
        sock.settimeout(0)
        sock.bind(address)
        sock.listen(backlog)
    except BaseException:
        sock.close()
        raise
    return sock


class LocalNetwork:
    """TCP over the machine's interfaces, IPv4 and IPv6."""

    __slots__ = ()

    async def listen(
        self,
        host: str,
        port: int,
        accepted: Callable[[Stream], None],
        *,
        backlog: int = 1024,
        failed: Callable[[OSError], None] | None = None,
    ) -> LocalListenSocket:
        """See `Network.listen`. With port 0, all addresses use the port that was assigned to the first."""
        addresses = await _bind_addresses(host, port)
        dual_stack = len(addresses) == 1
        sockets: list[socket.socket] = []
        try:
            for family, address in addresses:
                if sockets:
                    first_port = sockets[0].getsockname()[1]
                    ip_address, _, *ipv6_fields = address
                    address = (ip_address, first_port, *ipv6_fields)
                sockets.append(_bound_socket(family, address, backlog, dual_stack=dual_stack))
        except OSError as error:
            for sock in sockets:
                sock.close()
            raise OSError(error.errno, f"cannot listen on {host or '*'}:{port}: {error.strerror}") from error
        loop = asyncio.get_running_loop()
        bound_host, bound_port = sockets[0].getsockname()[:2]
        acceptors = [_Acceptor(sock, loop, accepted, failed) for sock in sockets]
        return LocalListenSocket(bound_host, bound_port, acceptors)

    async def connect(self, host: str, port: int) -> LocalStream:
        """See `Network.connect`."""
        loop = asyncio.get_running_loop()
        last_error: OSError = OSError(errno.EADDRNOTAVAIL, f"no address for {host}")
        results = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        for family, kind, protocol, _, address in results:
            sock = socket.socket(family, kind, protocol)
            try:
                _configure_connection(sock)
                await loop.sock_connect(sock, address)
                return LocalStream(sock, _plain_address(address), loop)
            except OSError as error:
                sock.close()
                last_error = error
            except BaseException:
                sock.close()
                raise
        raise last_error
