"""Faults that make a broker slow without stopping it. Each lasts for the block of `sick`."""

import asyncio
import contextlib
from functools import partial

# A simulated job takes the same time whatever it does. A trial write makes three requests to a real volume.
_REQUESTS_PER_JOB = 3


@contextlib.contextmanager
def _slow_volume(node, request_s):
    usual_s = node.speed.usual_s
    node.speed.usual_s = (_REQUESTS_PER_JOB * request_s,) * 2
    try:
        yield
    finally:
        node.speed.usual_s = usual_s


async def freeze(node, seconds):
    """Pause a node's process, if it has one."""
    process = node.process
    if process is not None:
        process.pause()
    try:
        await asyncio.sleep(seconds)
    finally:
        if process is not None:
            process.resume()


@contextlib.contextmanager
def _pauses(node, paused_s, running_s):
    async def repeat():
        while True:
            await freeze(node, paused_s)
            await asyncio.sleep(running_s)

    task = node.loop.create_task(repeat())
    try:
        yield
    finally:
        task.cancel()


def _outgoing(node):
    return [(node.host, other.host) for other in node.cluster.nodes if other is not node]


def _both_ways(directions):
    return [*directions, *((target, source) for source, target in directions)]


@contextlib.contextmanager
def _slow_links(node):
    slow, directions = node.cluster.network.links.slow, _both_ways(_outgoing(node))
    slow.update(dict.fromkeys(directions, 0.6))
    try:
        yield
    finally:
        for direction in directions:
            slow.pop(direction, None)


@contextlib.contextmanager
def _cuts(node, directions, *, only_requests=False):
    network = node.cluster.network
    cut, heal = (
        (network.cut_requests, network.heal_requests) if only_requests else (network.cut, network.heal)
    )
    for direction in directions:
        cut(*direction)
    try:
        yield
    finally:
        for direction in directions:
            heal(*direction)


SICKNESSES = {
    "volume-125ms": partial(_slow_volume, request_s=0.125),
    "volume-500ms": partial(_slow_volume, request_s=0.5),
    "starved": partial(_pauses, paused_s=0.83, running_s=0.04),
    "freezes": partial(_pauses, paused_s=5.0, running_s=3.0),
    "slow-links": _slow_links,
    "cut": lambda node: _cuts(node, _both_ways(_outgoing(node))),
    "cut-one-way": lambda node: _cuts(node, _outgoing(node)),
    "cannot-connect": lambda node: _cuts(node, _outgoing(node), only_requests=True),
    "one-link-cut": lambda node: _cuts(node, _both_ways(_outgoing(node)[:1])),
}


@contextlib.contextmanager
def sick(sickness, *nodes):
    """Apply one of `SICKNESSES` to these nodes."""
    with contextlib.ExitStack() as stack:
        for node in nodes:
            stack.enter_context(SICKNESSES[sickness](node))
        yield
