"""Three processes that pass records on as brokers do, and do nothing else: the cost of the messages on this machine.

A leader appends what a producer sends to a file and passes it to two followers. Each follower appends it and sends it
back. The leader then sends it to the producer and to each consumer, and the consumers reply. The processes run asyncio's
loop, and they parse and check nothing. With `syncs`, a thread syncs each append before the record moves on.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import random
import socket
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks import processes
from benchmarks.clusters import BROKERS
from benchmarks.java_clients import VALUE_BYTES
from benchmarks.systems import HOST
from benchmarks.thin_clients import send_at_random

_RECV_BYTES = 1 << 16


class _Link(NamedTuple):
    """Both ends of a loopback connection to a leader."""

    leader: socket.socket
    peer: socket.socket


class _Links(NamedTuple):
    """The connections of one leader. `followers` is by process number."""

    producer: _Link
    followers: dict[int, _Link]
    consumers: list[_Link]


def cpu_ms_per_record(directory: Path, records: int, per_s: int, groups: int, *, syncs: bool) -> float:
    """Return the CPU time of all three processes for one record. Raises LoadError."""
    directory.mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        link = partial(_link, stack, stack.enter_context(socket.create_server((HOST, 0))))
        leaders = [
            _Links(link(), {n: link() for n in range(BROKERS) if n != own}, [link() for _ in range(groups)])
            for own in range(BROKERS)
        ]
        pids = []
        for own in range(BROKERS):
            process = multiprocessing.get_context("fork").Process(
                target=_serve, args=(own, leaders, directory, syncs)
            )
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
            assert process.pid is not None
            pids.append(process.pid)
        _load(leaders, per_s, per_s, groups)  # warms up
        before_s = sum(map(processes.precise_cpu_s, pids))
        _load(leaders, records, per_s, groups)
        return 1000 * (sum(map(processes.precise_cpu_s, pids)) - before_s) / records


def _link(stack: ExitStack, listener: socket.socket) -> _Link:
    peer = socket.create_connection(listener.getsockname())
    link = _Link(listener.accept()[0], peer)
    for end in link:
        stack.enter_context(end).setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return link


def _load(leaders: list[_Links], records: int, per_s: int, groups: int) -> None:
    missing_bytes = records * VALUE_BYTES * (groups + 1)
    rng = random.Random(2)

    def read(connection: socket.socket, *, replies: bool) -> None:
        nonlocal missing_bytes
        missing_bytes -= len(connection.recv(_RECV_BYTES))
        if replies:
            connection.sendall(b"\0")

    readers: dict[socket.socket, Callable[[], None]] = {}
    for links in leaders:
        for link in (links.producer, *links.consumers):
            readers[link.peer] = partial(read, link.peer, replies=link is not links.producer)
    send_at_random(
        lambda _: rng.choice(leaders).producer.peer.sendall(bytes(VALUE_BYTES)),
        readers,
        records,
        per_s,
        lambda: not missing_bytes,
    )


def _serve(own: int, leaders: list[_Links], directory: Path, syncs: bool) -> None:
    loop, links = asyncio.new_event_loop(), leaders[own]
    followers = [link.leader for link in links.followers.values()]
    clients = [link.leader for link in (links.producer, *links.consumers)]
    replicated_bytes = dict.fromkeys(followers, 0)

    def send(targets: list[socket.socket], data: bytes, *_: object) -> None:
        for target in targets:
            target.sendall(data)

    def append(source: socket.socket, file: int, targets: list[socket.socket]) -> None:
        data = source.recv(_RECV_BYTES)
        os.write(file, data)
        if syncs:
            loop.run_in_executor(None, os.fdatasync, file).add_done_callback(partial(send, targets, data))
        else:
            send(targets, data)

    def commit(follower: socket.socket) -> None:
        committed_bytes = min(replicated_bytes.values())
        replicated_bytes[follower] += len(follower.recv(_RECV_BYTES))
        if new_bytes := min(replicated_bytes.values()) - committed_bytes:
            send(clients, bytes(new_bytes))

    with ExitStack() as stack:
        for number, other in enumerate(leaders):
            source = other.producer.leader if number == own else other.followers[own].peer
            file = stack.enter_context(tempfile.TemporaryFile(dir=directory)).fileno()
            loop.add_reader(source, append, source, file, followers if number == own else [source])
        for follower in followers:
            loop.add_reader(follower, commit, follower)
        for link in links.consumers:
            loop.add_reader(link.leader, link.leader.recv, _RECV_BYTES)
        loop.run_forever()
