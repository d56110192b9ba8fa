"""A TCP relay on loopback that stands for the link between two regions.

Each connection has a limited rate towards the server, so a small request overtakes a large one. The relay does not read or
reorder what it forwards.
"""

import contextlib
import select
import socket
import socketserver
import threading
from collections.abc import Iterator

_CHUNK_BYTES = 8192
_POLL_S = 0.1


class SlowLink(socketserver.ThreadingTCPServer):
    """Forwards the connections to `port` on to `target_port`, until `cut` is called."""

    request_queue_size = 256

    def __init__(self, target_port: int, bytes_per_s: int) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.port = self.server_address[1]
        self._target_port, self._bytes_per_s = target_port, bytes_per_s
        self._is_cut = threading.Event()

    def cut(self) -> None:
        """Close all connections, and every later one."""
        self._is_cut.set()

    def finish_request(self, client: socket.socket, _address: object) -> None:
        with (
            contextlib.suppress(ConnectionError),
            socket.create_connection(("127.0.0.1", self._target_port)) as server,
        ):
            while not self._is_cut.is_set():
                readable, _, _ = select.select([client, server], [], [], _POLL_S)
                for sender in readable:
                    data = sender.recv(_CHUNK_BYTES)
                    if not data:
                        return
                    if sender is server:
                        client.sendall(data)
                    elif not self._is_cut.wait(len(data) / self._bytes_per_s):
                        server.sendall(data)


@contextlib.contextmanager
def slow_link(target_port: int, bytes_per_s: int) -> Iterator[SlowLink]:
    """Run a link during the block."""
    with SlowLink(target_port, bytes_per_s) as link:
        threading.Thread(target=link.serve_forever, args=(_POLL_S,)).start()
        try:
            yield link
        finally:
            link.cut()
            link.shutdown()
