"""A TLS stream delivers all data and then its end, wherever the network splits the records."""

import contextlib
import ssl
from collections import deque
from unittest.mock import Mock

import pytest
from tests.harness.net.certificates import Authority

from strandline_broker.net.tls import TlsScratch, TlsStream, server_context


class Link:
    """A client and a server stream in memory. The server's reader runs only when an event loop would run it."""

    def __init__(self, folder, buffer_bytes):
        authority = Authority(folder)
        self.to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = ssl.create_default_context(cafile=authority.ca_path)
        self.client = context.wrap_bio(to_client, self.to_server, server_hostname="localhost")
        self.received, self.has_ended = b"", False
        self._packets, self._callbacks = deque(), deque()
        self._buffer = memoryview(bytearray(buffer_bytes))
        self._raw = Mock(recv_into=self._receive, peek=bytes, send=lambda parts: to_client.write(parts[0]))
        context = server_context(authority.issue("server", "server"))
        self._stream = TlsStream(self._raw, context, TlsScratch(), Mock(call_soon=self._callbacks.append))
        self._stream.handshake(lambda _: self._stream.set_reader(self._read))
        for _ in range(2):
            with contextlib.suppress(ssl.SSLWantReadError):
                self.client.do_handshake()
            self.deliver(self.to_server.read())

    def _receive(self, buffer):
        if not self._packets:
            raise BlockingIOError
        packet = self._packets.popleft()
        buffer[: len(packet)] = packet
        return len(packet)

    def _read(self):
        with contextlib.suppress(BlockingIOError):
            count = self._stream.recv_into(self._buffer)
            self.received += self._buffer[:count]
            self.has_ended = count == 0

    def deliver(self, packet):
        """Make the socket readable once. An empty packet is the end of the TCP stream."""
        self._packets.append(packet)
        self._callbacks.append(self._raw.set_reader.call_args.args[0])
        while self._callbacks:
            self._callbacks.popleft()()

    def record(self, data):
        self.client.write(data)
        return self.to_server.read()


@pytest.fixture(params=[2, 5, 100], ids=["small buffer", "exact buffer", "large buffer"])
def link(request, tmp_path):
    return Link(tmp_path, request.param)


def test_each_record_arrives_as_soon_as_it_is_complete(link):
    for split in range(1, 54):
        link.received = b""
        first = link.record(b"first")
        both = first + link.record(b"later")
        link.deliver(both[:split])
        assert link.received == (b"first" if split >= len(first) else b"")
        link.deliver(both[split:])
        assert (link.received, link.has_ended) == (b"firstlater", False)


@pytest.mark.parametrize("is_one_packet", [False, True])
def test_close_notify_after_data_ends_the_stream(link, is_one_packet):
    data = link.record(b"first")
    with contextlib.suppress(ssl.SSLWantReadError):
        link.client.unwrap()
    alert = link.to_server.read()
    for packet in [data + alert] if is_one_packet else [data, alert]:
        link.deliver(packet)
    assert (link.received, link.has_ended) == (b"first", True)


@pytest.mark.parametrize("partial_bytes", [0, 3, 10])
def test_the_end_of_the_connection_ends_the_stream(link, partial_bytes):
    link.deliver(link.record(b"first") + link.record(b"later")[:partial_bytes])
    link.deliver(b"")
    assert (link.received, link.has_ended) == (b"first", True)
