"""Three brokers that take tails, with separate control over the steps of points and of tails."""

import asyncio
import contextlib

from tests.harness.brokers.in_process import eventually, until
from tests.harness.points.cluster import Source, source
from tests.harness.txn.cluster import leader_of

from strandline_broker.backup.cuts.messages import Step
from strandline_tiered.formats.keys import tails_prefix
from strandline_tiered.formats.restore_point import load_newest_point
from strandline_tiered.tails.chain import load_chain, load_tail

ON_REQUEST_S = 600
"""An interval that no scenario reaches, so that only requests and retries begin an attempt."""


class TailSource(Source):
    """`before_point_step` and `before_tail_step` are like `before_step`, but each sees only one kind of attempt."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.before_point_step = self.before_tail_step = None
        self._tail_names = set()

    async def before_request(self, request, broker_id):
        await super().before_request(request, broker_id)
        if request.step is Step.PREPARE_TAIL:
            self._tail_names.add(request.name)
        hook = self.before_tail_step if request.name in self._tail_names else self.before_point_step
        if hook is not None:
            await hook(request.step, broker_id)

    @property
    def now_ms(self):
        return self.three.made.machines.clock.now_ms()

    async def restorable_at_ms(self):
        """Return the time of the bucket's newest tail, or of its point if no tail follows that."""
        point = await load_newest_point(self.memory, self.cluster_id)
        heads = (await load_chain(self.memory, self.cluster_id, point.name)).heads
        return heads[-1].taken_at_ms if heads else point.taken_at_ms

    async def newest_tail(self):
        point = await load_newest_point(self.memory, self.cluster_id)
        heads = (await load_chain(self.memory, self.cluster_id, point.name)).heads
        return await load_tail(self.memory, self.cluster_id, heads[-1].name)

    def request_tail(self, writer=None):
        """Make the writer begin its next turn now."""
        terms = (writer or self.writer).cuts.terms
        terms.current().tails.request()
        terms.wake()

    async def take_tail(self):
        """Request a tail, and return when it is stored."""
        assert await self.try_tail(), self.state.tail_problem

    async def try_tail(self):
        """Request a tail. Return True when it is stored, or False when the writer announces that tails have stopped."""
        await until(lambda: self.writer is not None and not self.state.tail_problem)
        await asyncio.sleep(0.002)  # No earlier attempt has this millisecond.
        requested_ms = self.now_ms
        self.request_tail()
        newest_ms = await eventually(
            self.restorable_at_ms, lambda time_ms: time_ms >= requested_ms or self.state.tail_problem
        )
        return newest_ms >= requested_ms

    async def start_chain(self):
        """Take a point and its first tail. No attempt is running afterwards."""
        point = await self.take_point()
        await self.take_tail()
        await asyncio.sleep(0.5)
        return point

    async def partition(self, topic):
        """Return partition 0 of a topic on its leader."""
        return (await leader_of(self.three, topic)).replicas.find(topic, 0)

    async def move_all_leaders_to(self, broker_id):
        """Restart the other brokers, so that this one leads every partition."""
        await self._all_in_sync()
        others = [other for other in self.three.brokers if other != broker_id]
        for other in others:
            await self.three.stop(other)
        for other in others:
            await self.three.start(other)
        await self._all_in_sync()
        await until(lambda: self.writer is self.three.brokers[broker_id])

    async def restart_in_turn(self):
        """Restart every broker, so that all coordinators load their state again."""
        for broker_id in list(self.three.brokers):
            await self._all_in_sync()
            await self.three.stop(broker_id)
            await self.three.start(broker_id)
        await self._all_in_sync()

    async def _all_in_sync(self):
        view = self.three.made.controller.view
        await until(
            lambda: all(
                len(state.isr) == len(state.replicas)
                for part in view.partition_sets()
                for state in part.partitions
            )
        )

    def isolate(self, broker_id):
        """Cut the network between a broker and the others. Clients and the bucket still reach it."""
        machines = self.three.made.machines
        for other in self.three.brokers.keys() - {broker_id}:
            machines.network.cut(machines.host(broker_id), machines.host(other))
            machines.network.cut(machines.host(other), machines.host(broker_id))

    def lose_without_tails(self):
        """Return the bucket as a version without tails sees it."""
        bucket = self.lose()
        for key in self.keys(tails_prefix(self.cluster_id)):
            del bucket.objects[key]
        return bucket


@contextlib.asynccontextmanager
async def tail_source(
    directory, interval_s=ON_REQUEST_S, *, tail_interval_s=ON_REQUEST_S, span_s=0, **settings
):
    """Yield a cluster that has taken its first point. `interval_s` is the interval between points."""
    settings["tiering_tail_interval_ms"] = str(tail_interval_s * 1000)
    settings["tiering_tail_span_ms"] = str(span_s * 1000)
    async with source(directory, interval_s, source_class=TailSource, **settings) as cluster:
        yield cluster
