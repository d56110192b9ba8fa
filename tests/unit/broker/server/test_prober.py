"""A late probe is repeated, and the first response counts."""

import asyncio
from itertools import chain, repeat

import pytest
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.server.slowness.peers import PeerHistory
from strandline_broker.server.slowness.probes import Prober, encode_response
from strandline_broker.server.slowness.vitals import Vitals

_HEADER_BYTES = 8


class Connection:
    def __init__(self, delay_s):
        self.delay_s = delay_s
        self.is_open = True

    async def request(self, *_):
        await asyncio.sleep(self.delay_s)
        return memoryview(encode_response(0, Vitals()))[_HEADER_BYTES:]

    def close(self):
        self.is_open = False


@pytest.mark.parametrize(
    ("first_delay_s", "later_delay_s", "is_unreachable"),
    [(4.5, 4.5, False), (999, 0.1, False), (999, 999, True)],
    ids=["overloaded", "one stuck connection", "cut"],
)
def test_a_peer_is_unreachable_only_if_no_attempt_succeeds(first_delay_s, later_delay_s, is_unreachable):
    delays_s = chain([first_delay_s], repeat(later_delay_s))
    connections = []

    async def connect(_):
        connections.append(Connection(next(delays_s)))
        return connections[-1]

    async def scenario():
        history, now = PeerHistory(1, "first"), asyncio.get_running_loop().time
        prober = Prober(0, history, connect)
        verdicts = []
        async with asyncio.TaskGroup() as group:
            for _ in range(20):
                history.note_incoming_progress()
                prober.tick(group, now())
                await asyncio.sleep(1)
                history.advance(now())
                verdicts.append(history.verdict)
                assert sum(connection.is_open for connection in connections) <= 2
            prober.close()
        assert any(verdicts) == is_unreachable
        assert not any(connection.is_open for connection in connections)

    run_with_virtual_threads(scenario())
