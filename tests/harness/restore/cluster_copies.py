"""Clusters on virtual time that share a bucket: an original, and copies from a backup of its store and volumes."""

import asyncio
import contextlib
import copy
import itertools
import random
import re

from tests.harness.brokers.in_process import Cluster, until
from tests.harness.brokers.machines import SimulatedMachines
from tests.harness.brokers.raw_client import PRODUCE_V, produce, row
from tests.harness.brokers.trio import TOPIC, Trio
from tests.harness.restore.older_store import Site as StoreSite
from tests.harness.tiered.tiered_trio import read_all

from strandline_broker.problems import Kind
from strandline_cluster.model import ANNOTATION_ACCEPT, CLUSTER
from strandline_cluster.stores.patches import swap_annotation
from strandline_operator.controller.bucket.flush import request_flush
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch

SETTLE_S = 8


class Site(Trio):
    """One copy of the cluster."""

    _flushes = 0

    @property
    def state(self):
        return self.made.controller.view.state

    async def restore_store(self, snapshot):
        await self.made.stop_controller()
        self.made.machines.server.restore(snapshot)
        await StoreSite(self).new_controller()

    def back_up(self):
        """Return a crash-consistent backup of the store and all volumes."""
        disks = {
            number: copy.copy(disk).crash(random.Random(0))
            for number, disk in self.made.machines.disks.items()
        }
        return self.made.machines.server.snapshot(), disks

    async def create(self, config=None):
        await self.made.create_topic(
            TOPIC, replicas=len(self.brokers), config={"retention.ms": "-1", **(config or {})}
        )
        await self.in_sync(len(self.brokers))

    async def produce(self, *values):
        """Write records whose keys are their values, and return the set of error codes."""
        await until(lambda: self.leader() is not None)
        codes = set()
        async with self.client(self.leader()) as client:
            for value in values:
                batch = bytes(build_batch([Record(-1, self.made.machines.clock.now_ms(), value, value, ())]))
                codes.add(
                    row(await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce(TOPIC, {0: batch}))).error_code
                )
        return codes

    async def values(self):
        return await read_all(self, self.leader())

    async def flush(self, blocked_timeout_s=70):
        """Return whether a flush completes. The default timeout exceeds the longest backoff of the bucket's writers."""
        self._flushes += 1
        name = f"flush-{self.made.directory.name}-{self._flushes}"
        return (
            await request_flush(self.made.store, "test", name, blocked_timeout_s=blocked_timeout_s)
        ).is_complete

    async def restart(self, number):
        await self.stop(number)
        await self.start(number)
        await asyncio.sleep(SETTLE_S)

    def advice(self):
        """Return the next step that the brokers report for `BucketIsNewer`, or an empty string."""
        problems = (problem for broker in self.brokers.values() for problem in broker.problems)
        return next((problem.next_step for problem in problems if problem.kind is Kind.BUCKET_IS_NEWER), "")

    async def accept(self, advice):
        """Set the annotation that a message names."""
        incident = re.search(f"{ANNOTATION_ACCEPT}=([\\w-]+)", advice)[1]
        cluster = await self.made.store.get(CLUSTER, "test")
        await swap_annotation(self.made.store, CLUSTER, cluster, ANNOTATION_ACCEPT, incident)
        await asyncio.sleep(SETTLE_S)


@contextlib.asynccontextmanager
async def site(directory, bucket, *, brokers=1, backup=None, starts=True, **settings):
    """Run a cluster, and kill it on exit. Without `starts`, the caller starts the brokers."""
    number = len(list(directory.iterdir()))
    directory /= str(number)
    directory.mkdir()
    (directory / "token").write_text("0123456789abcdef" * 4)
    machines = SimulatedMachines(asyncio.get_running_loop())
    if backup is not None:
        machines.server.restore(backup[0])
        machines.server._rng.seed(number)
        machines.disks.update(backup[1])
    made = Cluster(machines, directory)
    made.bucket, made._seeds = bucket, itertools.count(1000 * number)
    await made.start_controller(brokers, {"auto.leader.rebalance.enable": "false"})
    running = Site(made, directory / "token", (), {"log_retention_check_interval_ms": "1000", **settings})
    try:
        if starts:
            await asyncio.gather(*map(running.start, range(brokers)))
            await asyncio.sleep(SETTLE_S if backup else 1)
        yield running
    finally:
        for broker_id in list(running.brokers):
            await running.crash(broker_id, seen=False)
        await made.disconnect()
        await made.stop_controller()
        await made.store.close()
