"""Measures on virtual time what a disaster loses while tails are on, with the intervals of production.yaml.

A *kill* is a copy of the bucket at a random instant, which is all that remains if every broker dies then. The cluster keeps
running, so one run can have many kills. Each copy is restored by the real procedure, and then read. The run has
three phases:

1. The cluster is healthy, and takes a restore point. Half of these kills happen during that point.
2. The brokers restart one after another.
3. The cluster store and the controller are unavailable, and the point ages.

Usage: python -m tests.simulation.lost_time [--partitions 1000] [--kills 50] [--outage-minutes 58] [--seed 1]
"""

import argparse
import asyncio
import contextlib
import gc
import itertools
import logging
import math
import multiprocessing
import os
import random
import sys
import tempfile
from collections import defaultdict
from functools import partial
from pathlib import Path
from typing import NamedTuple
from uuid import UUID

from tests.harness.brokers.in_process import now, until
from tests.harness.brokers.raw_client import PRODUCE_V, produce
from tests.harness.group.group_requests import NEWEST, commit_body
from tests.harness.points.cluster import restore, source
from tests.harness.points.hazards import in_background
from tests.harness.tails.observing import now_ms
from tests.harness.tails.restored_bucket import restore_objects
from tests.harness.txn.cluster import request
from tests.virtual.faulty_store import Fault, Kind
from tests.virtual.loop import VirtualLoop, simulate
from tests.virtual.store import MemoryStore
from tests.virtual.unavailable_store import BrokerStore

from strandline_broker.backup.cuts.messages import Step
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS, partition_for
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch

HEALTHY, DURING_POINT, UPDATE, OUTAGE = "healthy", "during a point", "rolling update", "without the API"
LIMITS_S = {HEALTHY: 15, DURING_POINT: 15, UPDATE: 30, OUTAGE: 15}
DEFAULT_LEASES = {"lease_duration_ms": "10000", "lease_renew_ms": "3000"}
RECORD_PERIOD_S = 60
"""Each partition gets one record in this time."""
DOWNTIME_S = 15
MAX_PARTITIONS_WITH_BROKER = 100
"""With more partitions, the restored objects are read directly, because a simulated broker's start would take a minute."""
_BROKEN_CONNECTION = (OSError, EOFError, TimeoutError)
_forked_run = None


class Plan(NamedTuple):
    partitions: int = 1000
    kills: int = 50
    outage_s: float = 58 * 60
    point_interval_s: int = 300
    seed: int = 1


class Kill(NamedTuple):
    phase: str
    at: float
    bucket: object


class Loss(NamedTuple):
    """`seconds` is the age, at the kill, of the oldest acknowledged record or commit that the restore lacks."""

    phase: str
    seconds: float
    kept_count: int

    def __str__(self):
        return f"{self.phase}: lost {self.seconds:.1f} s, kept {self.kept_count:,} records and commits"


class CloudLatency:
    """A fault plan that gives every request the latency of an object store."""

    def __init__(self, rng):
        self._rng = rng

    def draw(self, operation, key):
        return Fault(Kind.SLOW, self._rng.uniform(0.02, 0.2))


class Load:
    """Plain records, offset commits and transactions. Each is noted with the time of its acknowledgement."""

    def __init__(self, cluster, partitions):
        self._cluster, self._three, self._partitions = cluster, cluster.three, partitions
        self.records = {}
        """By partition index and value."""
        self.commits = {}
        """By the offset that the group committed outside transactions."""
        self.transfers = {}
        """By the number that a transaction wrote to both of its topics, and committed as the offset of its input."""

    async def run(self):
        await asyncio.gather(self._produce(), self._commit(), self._transfer())

    async def _produce(self):
        indexes = itertools.cycle(range(self._partitions))
        for second in itertools.count():
            by_leader = defaultdict(list)
            for index in itertools.islice(indexes, math.ceil(self._partitions / RECORD_PERIOD_S)):
                by_leader[self._leader("records", index)].append(index)
            by_leader.pop(None, None)
            sends = (self._send(leader, led, b"%d" % second) for leader, led in by_leader.items())
            await asyncio.gather(asyncio.sleep(1), *sends)

    def _leader(self, topic, index):
        for broker in self._three.brokers.values():
            partition = broker.replicas.find(topic, index)
            if partition is not None and partition.is_leader:
                return broker
        return None

    async def _send(self, leader, indexes, value):
        batch = build_batch([Record(timestamp=self._three.made.machines.clock.now_ms(), value=value)])
        with contextlib.suppress(*_BROKEN_CONNECTION):
            body = produce("records", dict.fromkeys(indexes, batch))
            response = await request(self._three, leader, ApiKey.PRODUCE, PRODUCE_V, body)
            for row in response.responses[0].partition_responses:
                if not row.error_code:
                    self.records[row.index, value] = now()

    def _group_coordinator(self):
        count = self._three.made.controller.view.topics[CONSUMER_OFFSETS].partition_count
        return self._leader(CONSUMER_OFFSETS, partition_for("g", count))

    async def _commit(self):
        for offset in itertools.count(1):
            await asyncio.sleep(1)
            coordinator, key = self._group_coordinator(), ApiKey.OFFSET_COMMIT
            if coordinator is None:
                continue
            with contextlib.suppress(*_BROKEN_CONNECTION):
                body = commit_body({0: offset}, topic="plain-input")
                response = await request(self._three, coordinator, key, NEWEST[key], body)
                if not response.topics[0].partitions[0].error_code:
                    self.commits[offset] = now()

    async def _transfer(self):
        producer = None
        for number in itertools.count(1):
            await asyncio.sleep(1)
            try:
                producer = producer or await self._cluster.producer()
                await producer.send("debits", b"%d" % number)
                await producer.send("credits", b"%d" % number)
                await until(self._group_coordinator)
                await producer.commit_offset(self._group_coordinator(), "g", "input", number)
                await producer.end()
            except (*_BROKEN_CONNECTION, AssertionError):
                producer = None  # The next one aborts the transaction.
            else:
                self.transfers[number] = now()

    def loss_of(self, kill, restored):
        """Check that the transactions are whole, and return what is missing."""
        debits = [int(value) for value in restored.values("debits")]
        assert debits == [int(value) for value in restored.values("credits")], "a transaction is split"
        assert restored.offsets.get(("input", 0), 0) == max(debits, default=0), (
            "the offset contradicts the output"
        )
        values = {
            (index, value) for index in range(self._partitions) for value in restored.values("records", index)
        }
        kept_transfers, kept_commit = set(debits), restored.offsets.get(("plain-input", 0), 0)
        missing = [
            *(at for record, at in self.records.items() if record not in values),
            *(at for offset, at in self.commits.items() if offset > kept_commit),
            *(at for number, at in self.transfers.items() if number not in kept_transfers),
        ]
        return Loss(kill.phase, kill.at - min([kill.at, *missing]), len(values) + len(debits) + kept_commit)

    def check_progress(self, since, until_at):
        """A client that has stalled loses nothing, so a phase counts only if all three have worked in it."""
        for times in (self.records, self.commits, self.transfers):
            count = sum(since <= at <= until_at for at in times.values())
            assert count > (until_at - since) / 3, (
                f"only {count} acknowledgements in {until_at - since:.0f} s"
            )


class Disasters:
    """Runs the phases, and collects the kills."""

    def __init__(self, cluster, plan, load, on_progress):
        self._cluster, self._plan, self._load, self._on_progress = cluster, plan, load, on_progress
        self._rng = random.Random(plan.seed)
        self._stores = []
        self.kills = []

    async def run(self):
        share = self._plan.kills // 5
        self._cluster.faulty.plan = CloudLatency(random.Random(self._plan.seed))
        await self._phase(HEALTHY, self._plan.kills - 4 * share, self._until_a_point_begins())
        await self._phase(DURING_POINT, share, self._until_the_point_is_announced())
        await self._phase(UPDATE, share, self._restart_brokers())
        await asyncio.sleep(LIMITS_S[UPDATE])
        self._cluster.writer.cuts.writer.request()  # The outage begins with a point that has its whole lifetime.
        await self._until_the_point_is_announced()
        await self._phase(OUTAGE, 2 * share, self._lose_the_store())

    async def _phase(self, phase, count, work):
        """Keep `count` kills, drawn evenly from the instants of `work`, whose duration is not known beforehand."""
        began, drawn = now(), []

        async def draw():
            for seen in itertools.count():
                await asyncio.sleep(self._rng.uniform(0, 0.5))
                place = seen if seen < count else self._rng.randrange(seen + 1)
                if place < count:
                    drawn[place : place + 1] = [Kill(phase, now(), self._cluster.lose())]

        async with in_background(draw()):
            await work
        assert len(drawn) == count, f"the phase `{phase}` was too short"
        self._load.check_progress(began, now())
        self._on_progress(f"{phase}: ran for {now() - began:.0f} s")
        self.kills += sorted(drawn, key=lambda kill: kill.at)

    async def _until_a_point_begins(self):
        begun = asyncio.Event()

        async def note():
            begun.set()

        self._cluster.once_before(Step.PREPARE, note)
        await begun.wait()

    async def _until_the_point_is_announced(self):
        former = self._cluster.state.name
        while self._cluster.state.name == former:
            await asyncio.sleep(0.1)
        await asyncio.sleep(5)  # The lower tails are deleted in this time.

    async def _restart_brokers(self):
        three = self._cluster.three
        for broker_id in sorted(three.brokers, reverse=True):
            await three.stop(broker_id)
            await asyncio.sleep(DOWNTIME_S)
            self._stores.append(BrokerStore(MemoryStore(three.made.machines.server)))
            await three.start(broker_id, store=self._stores[-1])
            while not self._is_in_sync():
                await asyncio.sleep(1)

    def _is_in_sync(self):
        slices = self._cluster.three.made.controller.view.partition_sets()
        return all(len(state.isr) == len(state.replicas) for part in slices for state, _ in part.groups)

    async def _lose_the_store(self):
        await self._cluster.three.made.stop_controller()
        for store in self._stores:
            store.cut_off()
        await asyncio.sleep(self._plan.outage_s)


class Run(NamedTuple):
    """What remains after the phases."""

    load: Load
    kills: list[Kill]
    cluster_id: UUID
    ended_ms: int


async def run_phases(directory, plan, on_progress=lambda line: None):
    settings = {"tiering_tail_interval_ms": "10000", **DEFAULT_LEASES}
    async with source(directory, plan.point_interval_s, rebalance=True, **settings) as cluster:
        await cluster.create("records", partitions=plan.partitions)
        await cluster.create("debits", "credits", "input", "plain-input")
        # A restore limits a group's offset to the end of its log.
        filler = build_batch([Record(timestamp=0, value=b"")] * 10_000)
        for topic in ("input", "plain-input"):
            leader = next(b for b in cluster.three.brokers.values() if b.replicas.find(topic, 0).is_leader)
            await request(cluster.three, leader, ApiKey.PRODUCE, PRODUCE_V, produce(topic, {0: filler}))
        load = Load(cluster, plan.partitions)
        disasters = Disasters(cluster, plan, load, on_progress)
        async with in_background(load.run()):
            await asyncio.sleep(LIMITS_S[HEALTHY])
            await disasters.run()
        return Run(load, disasters.kills, cluster.cluster_id, now_ms(cluster))


async def losses_through_broker(directory, plan, on_progress=lambda line: None):
    """Run the phases, and return the loss of each kill as a restored broker shows it."""
    run, losses = await run_phases(directory, plan, on_progress), []
    for number, kill in enumerate(run.kills):
        place = directory / f"restore-{number}"
        place.mkdir()
        losses.append(run.load.loss_of(kill, await restore(place, kill.bucket, run.cluster_id)))
        on_progress(str(losses[-1]))
    return losses


def losses_in_objects(run, on_progress):
    """Return the loss of each kill as the restored objects show it. Forked processes share the work."""
    global _forked_run
    _forked_run, losses = run, []
    gc.freeze()  # The processes must not finalize the killed brokers' tasks.
    with multiprocessing.get_context("fork").Pool() as pool:
        for loss in pool.imap(_loss_in_objects, range(len(run.kills))):
            on_progress(str(loss))
            losses.append(loss)
    return losses


def _loss_in_objects(number):
    run, kill = _forked_run, _forked_run.kills[number]
    restored = simulate(lambda _: restore_objects(kill.bucket, run.cluster_id, run.ended_ms), VirtualLoop())
    return run.load.loss_of(kill, restored)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--partitions", type=int, default=1000)
    parser.add_argument("--kills", type=int, default=50)
    parser.add_argument("--outage-minutes", type=float, default=58, help="the point expires after 60")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    plan = Plan(options.partitions, options.kills, options.outage_minutes * 60, seed=options.seed)

    logging.disable(logging.WARNING)  # The outage causes thousands of warnings.
    loop, show = VirtualLoop(limit_s=86_400), partial(print, flush=True)
    with tempfile.TemporaryDirectory() as directory:
        if plan.partitions <= MAX_PARTITIONS_WITH_BROKER:
            losses = simulate(lambda _: losses_through_broker(Path(directory), plan, show), loop)
        else:
            losses = losses_in_objects(
                simulate(lambda _: run_phases(Path(directory), plan, show), loop), show
            )
    assert not loop.failures, loop.failures
    for phase, limit_s in LIMITS_S.items():
        seconds = [loss.seconds for loss in losses if loss.phase == phase]
        print(
            f"{phase}: {len(seconds)} kills, at most {max(seconds, default=0):.1f} s lost (limit {limit_s} s)"
        )
    failed = sum(loss.seconds > LIMITS_S[loss.phase] for loss in losses)
    print(
        f"{len(losses)} kills with {plan.partitions:,} partitions: all transactions whole, {failed} above the limit"
    )
    return bool(failed)


if __name__ == "__main__":
    status = main()
    sys.stdout.flush()
    os._exit(status)  # The tasks of the killed brokers cannot be finalized.
