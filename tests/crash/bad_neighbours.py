"""Misbehaving clients that send garbage, stall, declare false sizes, request huge responses or never read.

    python -m tests.crash.bad_neighbours 127.0.0.1:9092,127.0.0.1:9093 --seconds 10

`neighbours` runs them next to ordinary clients. Each is a process that exits by itself and reports its requests and the
brokers' responses as JSON. It connects only to 127.0.0.1, from 127.0.0.2, so that it has its own per-address limits.
"""

import argparse
import contextlib
import json
import multiprocessing
import os
import random
import resource
import select
import signal
import socket
import struct
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from functools import cache
from typing import Any

from kafka.protocol import admin, consumer, metadata
from tests.crash.neighbours import ORDINARY_TOPIC, PACKED_TOPIC, PARTITIONS, Extent

from strandline_protocol.batch import Record, build_batch
from strandline_protocol.compression import Compression
from strandline_protocol.errors import ErrorCode

SOURCE = "127.0.0.2"
CROWD = 60
LONG_LIST = 20_000
ANSWER_TIMEOUT_S = 10.0

API_VERSIONS, METADATA, PRODUCE, FETCH = 18, 3, 0, 1


def _frame(api_key: int, version: int, body: bytes, *, correlation_id: int = 1) -> bytes:
    request = struct.pack(">hhih", api_key, version, correlation_id, 3) + b"bad" + body
    return struct.pack(">i", len(request)) + request


def _produce(topic: str, partition: int, batch: bytes, *, acks: int) -> bytes:
    name = topic.encode()
    body = struct.pack(">hhiih", -1, acks, 30_000, 1, len(name)) + name
    return _frame(PRODUCE, 3, body + struct.pack(">iii", 1, partition, len(batch)) + batch)


class TimeIsUp(BaseException):
    """Interrupts a neighbour at any point."""


@dataclass(slots=True)
class Neighbour:
    """A misbehaving client. `behave` may raise OSError at any time, because the broker is expected to disconnect it."""

    addresses: list[tuple[str, int]]
    extent: Extent
    rng: random.Random
    rounds: int = 0
    answers: Counter[str] = field(default_factory=Counter)
    """The counts of each error code, of missing responses, and of closed connections."""

    def connect(self, address: tuple[str, int] | None = None) -> socket.socket:
        return socket.create_connection(
            address or self.rng.choice(self.addresses), timeout=2, source_address=(SOURCE, 0)
        )

    def run(self, behave: Callable[[Neighbour], None]) -> None:
        """Repeat the behaviour until the time is up."""

        def end(*_: object) -> None:
            raise TimeIsUp

        signal.signal(signal.SIGALRM, end)
        # The timer repeats, because an exception that is raised inside a finalizer is lost.
        signal.setitimer(signal.ITIMER_REAL, self.extent.seconds, 5)
        with contextlib.suppress(TimeIsUp):
            while True:
                self.rounds += 1
                try:
                    behave(self)
                except TimeoutError:
                    self.answers["no answer in time"] += 1
                except OSError:
                    self.answers["connection ended"] += 1
                time.sleep(0.01)
        signal.setitimer(signal.ITIMER_REAL, 0)

    def ask(self, sock: socket.socket, request: Any, answer: Any) -> None:
        """Send a valid request that kafka-python encodes, and count the error codes in its response."""
        request.with_header(1, "bad")
        sock.settimeout(ANSWER_TIMEOUT_S)
        sock.sendall(request.encode(header=True, framed=True))
        self.count(request, answer, _read_frame(sock))

    def count(self, request: Any, answer: Any, data: bytes) -> None:
        """Count the error codes in a response."""
        found = answer.decode(data, version=request.API_VERSION, header=True).to_dict()
        for code in _codes(found):
            self.answers[ErrorCode(code).name] += 1


def _read_frame(sock: socket.socket) -> bytes:
    return _read(sock, struct.unpack(">i", _read(sock, 4))[0])


def _read(sock: socket.socket, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        piece = sock.recv(size - len(data))
        if not piece:
            raise ConnectionResetError("hung up")
        data += piece
    return bytes(data)


def _codes(value: Any) -> Iterator[int]:
    if isinstance(value, dict):
        for name, inner in value.items():
            if name == "error_code":
                yield inner
            elif isinstance(inner, dict | list):
                yield from _codes(inner)
    elif isinstance(value, list):
        for inner in value:
            yield from _codes(inner)


def garbage(me: Neighbour) -> None:
    """Send random bytes, sometimes after a plausible length prefix."""
    with me.connect() as sock:
        data = me.rng.randbytes(me.rng.randrange(1, 5000))
        sock.sendall(data if me.rng.random() < 0.5 else struct.pack(">i", len(data)) + data)
        sock.settimeout(0.1)
        sock.recv(1000)


def impossible_length(me: Neighbour) -> None:
    """Send lengths that are negative, zero, too small or maximal."""
    with me.connect() as sock:
        sock.sendall(struct.pack(">i", me.rng.choice((-1, -(1 << 31), 0, 1, 7, (1 << 31) - 1, 300 << 20))))
        sock.settimeout(0.2)
        for _ in range(10):
            sock.sendall(bytes(65536))
        sock.recv(1)


def other_protocol(me: Neighbour) -> None:
    """Send HTTP, a TLS hello and SSH to the Kafka port."""
    with me.connect() as sock:
        sock.sendall(
            me.rng.choice(
                (
                    b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
                    b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
                    b"SSH-2.0-x\r\n",
                )
            )
        )
        sock.settimeout(0.2)
        sock.recv(100)


def malformed_requests(me: Neighbour) -> None:
    """Send known and unknown APIs in all versions, with truncated or random bodies or huge counts."""
    with me.connect() as sock:
        sock.settimeout(0.05)
        for _ in range(20):
            body = me.rng.choice(
                (
                    b"",
                    me.rng.randbytes(me.rng.randrange(200)),
                    b"\x7f\xff\xff\xff" * me.rng.randrange(1, 8),
                    b"\xff" * me.rng.randrange(1, 40),
                    b"\xfe\xff\xff\xff\x0f" * 4,
                )
            )
            key = me.rng.choice((PRODUCE, FETCH, METADATA, API_VERSIONS, me.rng.randrange(100), -1, 32767))
            sock.sendall(_frame(key, me.rng.randrange(-1, 20), body))
            with contextlib.suppress(TimeoutError):
                if not sock.recv(65536):
                    return


def slow_loris(me: Neighbour) -> None:
    """Open many connections that each send an occasional byte."""
    with contextlib.ExitStack() as stack:
        socks = [stack.enter_context(me.connect()) for _ in range(CROWD)]
        frame = _frame(METADATA, 1, b"\0" * 500)
        for byte in frame:
            for sock in socks:
                sock.sendall(bytes([byte]))
            time.sleep(0.1)


def half_open(me: Neighbour) -> None:
    """Open many connections that send nothing."""
    with contextlib.ExitStack() as stack:
        for _ in range(CROWD):
            stack.enter_context(me.connect())
        time.sleep(3)


def hang_up(me: Neighbour) -> None:
    """Send half a request, then reset the connection."""
    with me.connect() as sock:
        frame = _frame(API_VERSIONS, 0, b"")
        sock.sendall(frame * 5 + frame[: me.rng.randrange(len(frame))])
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def never_read(me: Neighbour) -> None:
    """Send requests endlessly and never read a response."""
    with me.connect() as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        sock.settimeout(0.3)
        burst = _frame(API_VERSIONS, 0, b"") * 1000
        while True:
            sock.sendall(burst)


def hoard_memory(me: Neighbour) -> None:
    """Announce 90 MB on many connections, send a part of it, and stall."""
    with contextlib.ExitStack() as stack:
        socks = [stack.enter_context(me.connect()) for _ in range(20)]
        for sock in socks:
            sock.setblocking(False)
            with contextlib.suppress(BlockingIOError):
                sock.send(struct.pack(">i", 90 << 20) + bytes(100))
        piece = bytes(1 << 20)
        for _ in range(12):
            for sock in socks:
                with contextlib.suppress(BlockingIOError):
                    sock.send(piece)
            time.sleep(0.1)


def corrupt_batches(me: Neighbour) -> None:
    """Produce corrupt batches with acks=0, so that the broker can react only by closing the connection."""
    with me.connect() as sock:
        sock.settimeout(0.1)
        for _ in range(10):
            batch = me.rng.randbytes(me.rng.randrange(10, 300))
            acks, partition = me.rng.choice((0, 1, -1)), me.rng.randrange(-1, PARTITIONS + 1)
            sock.sendall(_produce(ORDINARY_TOPIC, partition, batch, acks=acks))
        with contextlib.suppress(TimeoutError):
            sock.recv(65536)


def never_read_records(me: Neighbour) -> None:
    """Request the ordinary records and the list of all topics repeatedly, and never read a response."""
    with contextlib.ExitStack() as stack:
        fetch = struct.pack(">iiiibi", -1, 500, 1, 50 << 20, 0, 1)
        fetch += (
            struct.pack(">h", len(ORDINARY_TOPIC)) + ORDINARY_TOPIC.encode() + struct.pack(">i", PARTITIONS)
        )
        for partition in range(PARTITIONS):
            fetch += struct.pack(">iqi", partition, 0, 50 << 20)
        burst = (_frame(FETCH, 4, fetch) + _frame(METADATA, 1, struct.pack(">i", -1))) * 20
        socks = [stack.enter_context(me.connect()) for _ in range(CROWD)]
        for sock in socks:
            sock.setblocking(False)
        while True:
            for sock in socks:
                with contextlib.suppress(BlockingIOError):
                    sock.send(burst)
            time.sleep(0.2)


@cache
def _packed_batches() -> tuple[bytes, ...]:
    """Return compressed batches: a large one, one above the decompressed size limit, and one with many records."""
    return (
        build_batch([Record(value=bytes(30 << 20))], compression=Compression.GZIP),
        build_batch([Record(value=bytes(257 << 20))], compression=Compression.GZIP),
        build_batch([Record()] * 50_000, compression=Compression.GZIP),
    )


def packed_batches(me: Neighbour) -> None:
    """Send small batches that expand greatly, to topics whose batches the broker must decompress."""
    batches = _packed_batches()
    with contextlib.ExitStack() as stack:
        socks = [stack.enter_context(me.connect(address)) for address in me.addresses]
        for sock in socks:  # each leads one of the partitions
            for partition in range(PARTITIONS):
                sock.sendall(_produce(PACKED_TOPIC, partition, me.rng.choice(batches), acks=-1))
        for sock in socks:
            sock.settimeout(ANSWER_TIMEOUT_S)
            for _ in range(PARTITIONS):
                code_at = 4 + 4 + 2 + len(PACKED_TOPIC) + 4 + 4
                me.answers[ErrorCode(struct.unpack_from(">h", _read_frame(sock), code_at)[0]).name] += 1


def long_lists(me: Neighbour) -> None:
    """Send requests that list very many resources, most of which do not exist."""
    names = [f"nothing-{number}" for number in range(LONG_LIST)]
    numbers = list(range(LONG_LIST))
    request: Any
    with me.connect() as sock:
        kind = me.rng.randrange(5)
        if kind == 0:
            wanted = [metadata.MetadataRequest.MetadataRequestTopic(name=name) for name in names]
            request = metadata.MetadataRequest(version=4, topics=wanted, allow_auto_topic_creation=False)
            me.ask(sock, request, metadata.MetadataResponse)
        elif kind == 1:
            resource_of = admin.DescribeConfigsRequest.DescribeConfigsResource
            wanted = [
                resource_of(
                    resource_type=2,
                    resource_name=me.rng.choice((name, ORDINARY_TOPIC)),
                    configuration_keys=None,
                )
                for name in names
            ]
            me.ask(
                sock, admin.DescribeConfigsRequest(version=1, resources=wanted), admin.DescribeConfigsResponse
            )
        elif kind == 2:
            me.ask(sock, admin.DescribeGroupsRequest(version=0, groups=names), admin.DescribeGroupsResponse)
        elif kind == 3:
            topic = consumer.OffsetFetchRequest.OffsetFetchRequestTopic(
                name=ORDINARY_TOPIC, partition_indexes=numbers
            )
            request = consumer.OffsetFetchRequest(version=2, group_id="bad", topics=[topic])
            me.ask(sock, request, consumer.OffsetFetchResponse)
        else:
            topic_of = consumer.ListOffsetsRequest.ListOffsetsTopic
            partitions = [
                topic_of.ListOffsetsPartition(partition_index=number, timestamp=1) for number in numbers
            ]
            topic = topic_of(name=ORDINARY_TOPIC, partitions=partitions)
            request = consumer.ListOffsetsRequest(version=1, replica_id=-1, topics=[topic])
            me.ask(sock, request, consumer.ListOffsetsResponse)


def many_connections(me: Neighbour) -> None:
    """Hold as many connections as one address may have, and reconnect after each disconnect."""
    with contextlib.ExitStack() as stack:
        for number in range(me.extent.connections):
            # Half of the connections go to one broker, so that they reach its limit.
            address = me.addresses[0 if number % 2 else number // 2 % len(me.addresses)]
            with contextlib.suppress(OSError):
                stack.enter_context(me.connect(address))
                me.answers["connected"] += 1
        time.sleep(me.extent.seconds)


def huge_topics(me: Neighbour) -> None:
    """CreateTopics with a topic of 2,147,483,647 partitions, then with very many large topics at once."""
    topic_of = admin.CreateTopicsRequest.CreatableTopic
    many = [(f"bad-{me.rng.random()}-{number}", me.extent.partitions) for number in range(me.extent.topics)]
    for topics in ([("huge", (1 << 31) - 1)], many):
        wanted = [
            topic_of(name=name, num_partitions=partitions, replication_factor=-1, assignments=[], configs=[])
            for name, partitions in topics
        ]
        with me.connect() as sock:
            request = admin.CreateTopicsRequest(
                version=4, topics=wanted, timeout_ms=5_000, validate_only=False
            )
            me.ask(sock, request, admin.CreateTopicsResponse)


def _readable(socks: Iterable[socket.socket]) -> list[socket.socket]:
    poll = select.poll()
    by_number = {sock.fileno(): sock for sock in socks}
    for number in by_number:
        poll.register(number, select.POLLIN)
    return [by_number[number] for number, _ in poll.poll(0)]


def heavy_members(me: Neighbour) -> None:
    """Join groups with member metadata at and above the size limit."""
    protocol_of = consumer.JoinGroupRequest.JoinGroupRequestProtocol
    with contextlib.ExitStack() as stack:
        waiting: dict[socket.socket, Any] = {}
        for number in range(me.extent.members):
            request = consumer.JoinGroupRequest(
                version=1,
                group_id=f"bad-{number}",
                session_timeout_ms=30_000,
                rebalance_timeout_ms=30_000,
                member_id="",
                protocol_type="consumer",
                protocols=[
                    protocol_of(name="range", metadata=bytes(2 << 20 if number % 50 == 0 else 1_000_000))
                ],
            )
            request.with_header(1, "bad")
            frame = request.encode(header=True, framed=True)
            for address in me.addresses:  # one of them is the group's coordinator
                with contextlib.suppress(OSError):
                    sock = stack.enter_context(me.connect(address))
                    sock.settimeout(ANSWER_TIMEOUT_S)
                    sock.sendall(frame)
                    waiting[sock] = request
            for sock in _readable(waiting):
                try:
                    me.count(waiting.pop(sock), consumer.JoinGroupResponse, _read_frame(sock))
                except OSError:
                    me.answers["connection ended"] += 1


NEIGHBOURS = (
    garbage,
    impossible_length,
    other_protocol,
    malformed_requests,
    slow_loris,
    half_open,
    hang_up,
    never_read,
    hoard_memory,
    corrupt_batches,
    never_read_records,
    packed_batches,
    long_lists,
    many_connections,
    huge_topics,
    heavy_members,
)


def disturb(behave: Callable[[Neighbour], None], me: Neighbour) -> dict[str, Any]:
    """Run one neighbour for the configured time, and return its results."""
    me.run(behave)
    return {"rounds": me.rounds, "answers": dict(me.answers)}


def main() -> int:
    """Disturb the brokers that the command line names."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("bootstrap")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument(
        "--only",
        action="append",
        choices=[behave.__name__ for behave in NEIGHBOURS],
        default=[],
        metavar="NEIGHBOUR",
    )
    defaults = Extent()
    for name in Extent.__slots__:
        default = getattr(defaults, name)
        parser.add_argument(f"--{name}", type=type(default), default=default)
    arguments = parser.parse_args()
    addresses = [(host, int(port)) for host, port in (at.split(":") for at in arguments.bootstrap.split(","))]
    if any(host != "127.0.0.1" for host, _ in addresses):
        parser.error("neighbours disturb brokers on 127.0.0.1 only")
    extent = Extent(**{name: getattr(arguments, name) for name in Extent.__slots__})
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 3 * extent.members - 1_000
    if extent.connections > most:
        parser.error(f"at most {most} connections fit into this process's limit of open files (ulimit -n)")
    _packed_batches()
    os.nice(10)  # the neighbours share the machine with the brokers
    chosen = [behave for behave in NEIGHBOURS if not arguments.only or behave.__name__ in arguments.only]
    crowd = [Neighbour(addresses, extent, random.Random(f"{arguments.seed}/{it.__name__}")) for it in chosen]
    began = time.monotonic()
    with ProcessPoolExecutor(len(chosen), multiprocessing.get_context("fork")) as pool:
        did = list(pool.map(disturb, chosen, crowd))
    names = [behave.__name__ for behave in chosen]
    report = {"began": began, "ended": time.monotonic(), "neighbours": dict(zip(names, did, strict=True))}
    print(json.dumps(report))  # noqa: T201 - what `neighbours` reads
    return 0


if __name__ == "__main__":
    sys.exit(main())
