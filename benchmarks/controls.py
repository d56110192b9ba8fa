"""What this machine charges for work that a broker cannot avoid, measured without a broker.

The controls for the CPU per gigabyte run in a thread on a loopback connection, and count only that thread's CPU time.
"""

import os
import socket
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.real.systems import HOST

_PIECE_BYTES = 1_000_000
"""The size of a large batch, which is also about what a consumer fetches from one partition."""
_TIMEOUT_S = 60.0


def sendfile_s_per_gb(files: Sequence[Path]) -> float:
    """Return the CPU seconds per GB of sending cached files with `sendfile` to a reader that discards them."""

    def send(connection: socket.socket) -> int:
        total = 0
        for path in files:
            with path.open("rb") as file:
                while sent := os.sendfile(connection.fileno(), file.fileno(), None, _PIECE_BYTES):
                    total += sent
        return total

    def discard(connection: socket.socket) -> None:
        buffer = bytearray(_PIECE_BYTES)
        while connection.recv_into(buffer):
            pass

    return _s_per_gb(send, discard)


def recv_and_write_s_per_gb(path: Path, size_bytes: int) -> float:
    """Return the CPU seconds per GB of receiving large batches and appending them to `path`, without a sync."""

    def store(connection: socket.socket) -> int:
        buffer, total = memoryview(bytearray(_PIECE_BYTES)), 0
        with path.open("wb", buffering=0) as file:
            while received := connection.recv_into(buffer, 0, socket.MSG_WAITALL):
                total += os.writev(file.fileno(), [buffer[:received]])
        return total

    def produce(connection: socket.socket) -> None:
        batch = os.urandom(_PIECE_BYTES)
        for _ in range(max(1, size_bytes // _PIECE_BYTES)):
            connection.sendall(batch)

    try:
        return _s_per_gb(store, produce)
    finally:
        path.unlink(missing_ok=True)


def recycle_memory(directory: Path, size_bytes: int) -> None:
    """Fill and free this much page cache, so that the next load writes to memory that was in use a moment ago.

    A virtual machine may return free memory to its host, and then pays for a fault when it uses that memory again. Without
    this call, a system would look cheap only because the files of the previous system had just been deleted.
    """
    piece = bytes(_PIECE_BYTES)
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        for _ in range(size_bytes // _PIECE_BYTES):
            file.write(piece)


def _s_per_gb(serve: Callable[[socket.socket], int], client: Callable[[socket.socket], None]) -> float:
    """Run both ends of one connection. `serve` is measured, and returns the number of bytes that it moved."""

    def measure(connection: socket.socket) -> float:
        with connection:
            began = time.thread_time()
            moved = serve(connection)
            return (time.thread_time() - began) / (moved / 1e9)

    with socket.create_server((HOST, 0)) as listener, ThreadPoolExecutor(1) as pool:
        with socket.create_connection(listener.getsockname(), _TIMEOUT_S) as connection:
            measured = pool.submit(measure, listener.accept()[0])
            client(connection)
        return measured.result()
