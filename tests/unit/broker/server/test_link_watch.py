"""A running broker that cannot be reached for transactions and share groups becomes a problem, and a restart does not."""

import asyncio
import contextlib
from types import SimpleNamespace

from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.net.peers import PeerError
from strandline_broker.problems import Kind, Problems
from strandline_broker.server.link_watch import LinkWatch

pytestmark = run_with(run_with_virtual_threads)


class Link:
    """A watched link to broker 1."""

    def __init__(self):
        self.state = "refuses"
        self.lease = SimpleNamespace(incarnation="first")
        self.fenced_ids = set()
        self.problems = Problems(lambda: 0)
        clock = SimpleNamespace(monotonic=asyncio.get_running_loop().time)
        view = SimpleNamespace(leases={1: self.lease}, fenced_brokers=lambda: self.fenced_ids)
        self.watch = LinkWatch(self._connect, problems=self.problems, view=view, clock=clock)

    async def _connect(self, broker_id):
        if self.state == "refuses":
            raise PeerError("refused")
        if self.state == "hangs":
            await asyncio.Event().wait()

    async def call(self, times):
        for _ in range(times):
            with contextlib.suppress(PeerError, TimeoutError):
                await asyncio.wait_for(self.watch.connect(1), 4)
            await asyncio.sleep(1)
            self.watch.expire()


async def test_failures_are_reported_after_20_seconds_and_until_a_success():
    link = Link()
    await link.call(19)
    assert not list(link.problems)
    await link.call(3)
    (problem,) = link.problems
    assert (problem.kind, problem.partition) == (Kind.REQUESTS_FAILING, None)
    assert "broker 1 cannot be reached" in problem.cause
    link.state = "accepts"
    await link.call(1)
    assert not list(link.problems)


async def test_attempts_that_hang_are_reported_until_the_calls_stop():
    link = Link()
    link.state = "hangs"
    await link.call(6)
    assert list(link.problems)
    await asyncio.sleep(45)
    link.watch.expire()
    assert not list(link.problems)


async def test_a_broker_that_stops_or_restarts_is_not_reported():
    link = Link()
    for incarnation, seconds in (("first", 15), ("second", 15), ("", 60)):
        link.lease.incarnation = incarnation
        await link.call(seconds)
        assert not list(link.problems)


async def test_a_dead_broker_is_not_reported_after_its_failover():
    link = Link()
    await link.call(10)
    link.fenced_ids.add(1)
    await link.call(30)
    assert not list(link.problems)
