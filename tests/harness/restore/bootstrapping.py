"""A new Cluster with `spec.bootstrap`, its controller and its restore, on virtual time."""

import asyncio
import contextlib
import itertools
import random
from uuid import UUID

from tests.harness.brokers.in_process import Cluster, crash, until
from tests.harness.brokers.machines import SimulatedMachines
from tests.harness.brokers.trio import patch_spec
from tests.virtual.store import MemoryStore, StoreServer

from strandline_backup.restore.runner import Platform, run_restore
from strandline_cluster.model import CLUSTER, new_object

_seeds = itertools.count(1)


class Site:
    """One Kubernetes cluster with a Cluster named `test`. Only its bucket outlives it."""

    def __init__(self, directory, bucket, source):
        loop = asyncio.get_running_loop()
        machines = SimulatedMachines(loop)
        # Each store needs its own UIDs, because the Cluster's UID becomes the cluster id.
        server = StoreServer(random.Random(next(_seeds)), now_ms=machines.clock.now_ms, time=loop.time)
        machines.store = self.store = MemoryStore(server)
        self.made = Cluster(machines, directory)
        self.made.bucket = bucket
        self.view = self.made.controller.view
        self.platform = Platform(
            self.store, bucket, lambda _: contextlib.nullcontext(source), machines.clock.now_ms
        )
        self.brokers = []
        self._restore = None

    @property
    def cluster_id(self):
        return UUID(self.view.state.cluster_id)

    @property
    def status(self):
        """`status.restore` of the Cluster."""
        return self.view.cluster.status.get("restore", {}) if self.view.cluster is not None else {}

    def condition(self, kind):
        return next(
            (one for one in self.view.cluster.status.get("conditions", ()) if one["type"] == kind), {}
        )

    def start_restore(self):
        self._restore = asyncio.create_task(run_restore(self.platform, "test", rng=random.Random(0)))

    async def kill_restore(self):
        if self._restore is not None:
            self._restore.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._restore

    async def reaches(self, phase):
        """Run the restore until the Cluster's status has this phase, and return the status."""
        if self._restore is None or self._restore.cancelled():
            self.start_restore()
        await until(
            lambda: self.status.get("phase") == phase or (self._restore.done() and self._restore.result())
        )
        return self.status

    async def change(self, **spec):
        for key, value in spec.items():
            await patch_spec(self.store, CLUSTER, "test", key, value)

    async def start_broker(self, **keys):
        broker = self.made.broker(**keys)
        await broker.start()
        self.brokers.append(broker)
        return broker


@contextlib.asynccontextmanager
async def site(directory, bucket, *, source=None, **spec):
    """Apply a Cluster and run its controller. On exit, everything except the bucket is lost abruptly."""
    new = Site(directory, bucket, source)
    defaults = {
        "retentionGracePeriod": "0s",
        "replicas": 1,
        "tiering": {"bucket": "events"},
        "bootstrap": {"fromBucket": "IfPresent"},
        "config": {
            "offsets.topic.num.partitions": "3",
            "transaction.state.log.num.partitions": "3",
            "share.coordinator.state.topic.num.partitions": "3",
        },
    }
    await new.store.create(CLUSTER, new_object(CLUSTER, "test", defaults | spec))
    await new.made.start_controller()
    await until(lambda: new.view.state is not None)
    try:
        yield new
    finally:
        for broker in new.brokers:
            await crash(broker)
        await new.kill_restore()
        await new.made.disconnect()
        await new.made.stop_controller()
        await new.store.close()
