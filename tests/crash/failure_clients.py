"""Clients of `failure_causes_run` that fail in one way each, on the clusters that it has started."""

import contextlib
import socket
import ssl
import struct
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from strandline_protocol import cold
from strandline_protocol.apis import ApiKey

HOST = "127.0.0.1"
_TIMEOUT_S = 5.0


def connect(port: int, ca: Path | None = None, source: str = HOST) -> socket.socket:
    """Connect, with TLS if a CA is given. The certificate's name is not checked."""
    plain = socket.create_connection((HOST, port), _TIMEOUT_S, (source, 0))
    if ca is None:
        return plain
    context = ssl.create_default_context(cafile=ca)
    context.check_hostname = False
    with plain:
        return context.wrap_socket(plain)


def request(key: ApiKey, version: int, body: Mapping[str, Any], client_id: str = "probe") -> bytes:
    """Encode a request frame."""
    return cold.encode_request(key, version, 1, client_id, body)


def lookup(topic: str) -> bytes:
    """Encode a request for the end offset of a topic's first partition."""
    partitions = [{"partition_index": 0, "timestamp": -1}]
    return request(
        ApiKey.LIST_OFFSETS, 7, {"replica_id": -1, "topics": [{"name": topic, "partitions": partitions}]}
    )


def send(
    port: int, *frames: bytes, ca: Path | None = None, source: str = HOST, lingers: bool = False
) -> None:
    """Send each frame and read its response. With `lingers`, then wait until the broker closes the connection."""
    with connect(port, ca, source) as connection, connection.makefile("rb") as stream:
        for frame in frames:
            connection.sendall(frame)
            if len(prefix := stream.read(4)) == 4:
                stream.read(min(struct.unpack(">I", prefix)[0], 1 << 20))
        if lingers:
            stream.read()


def log_in(port: int, ca: Path, password: str) -> None:
    """Authenticate as alice with PLAIN."""
    handshake = request(ApiKey.SASL_HANDSHAKE, 1, {"mechanism": "PLAIN"})
    token = request(ApiKey.SASL_AUTHENTICATE, 2, {"auth_bytes": f"\0alice\0{password}".encode()})
    send(port, handshake, token, ca=ca)


@contextlib.contextmanager
def repeating(attempts: Iterable[Callable[[], object]]) -> Iterator[None]:
    """Repeat each attempt every second in a thread of its own. Network errors are expected."""
    stop = threading.Event()

    def repeat(attempt: Callable[[], object]) -> None:
        while not stop.wait(1):
            with contextlib.suppress(OSError):
                attempt()

    threads = [threading.Thread(target=repeat, args=(attempt,)) for attempt in attempts]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()
