"""A flush of a large cluster reads each slice once, in steps, and its caller rarely lists them."""

import asyncio
import random
from uuid import UUID

from tests.harness.brokers.in_process import now
from tests.harness.cluster.support import partition, partition_set
from tests.virtual.store import MemoryStore
from tests.virtual.store_server import StoreServer
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.backup import flush_duties
from strandline_cluster.bucket.flush import duties, slice_duties
from strandline_cluster.formats import FORMAT_VERSION
from strandline_cluster.model import (
    BUCKET_READY,
    CLUSTER,
    CLUSTER_STATE,
    LEASE,
    PARTITION_SET,
    BrokerLease,
    ClusterState,
    StorageReport,
    new_object,
)
from strandline_cluster.stores.store import Event, EventType
from strandline_cluster.views.cache import ClusterCache
from strandline_operator.controller.bucket.flush import request_flush


def stored(number, *replicas, count=100):
    states = [partition(*replicas)] * count
    return partition_set(*states, name=f"t{number}", topic_id=UUID(int=number + 1)).to_object()


def test_the_table_of_duties_reads_only_changed_slices_and_in_steps(monkeypatch):
    steps = [0]

    def counted(part):
        if not steps[-1]:
            asyncio.get_running_loop().call_soon(steps.append, 0)
        steps[-1] += 1
        return slice_duties(part)

    async def scenario():
        view = ClusterCache("dev", 0)
        view.replace(PARTITION_SET, [stored(number, number % 4, 9) for number in reversed(range(8))])
        table, own = flush_duties.DutyTable(view), flush_duties.DutyTable(view, 0)
        assert await table.read() == await table.read() == duties(view.partition_sets())
        assert (sum(steps), max(steps)) == (8, 3)
        assert (await own.read())[0] == duties(view.partition_sets())[0]
        assert sum(steps) == 10
        for event in (Event(EventType.MODIFIED, stored(1, 0, 9)), Event(EventType.DELETED, stored(2, 2, 9))):
            view.apply(PARTITION_SET, event)
            assert await table.read() == duties(view.partition_sets())
        assert sum(steps) == 11

    monkeypatch.setattr(flush_duties, "slice_duties", counted)
    run_with_virtual_threads(scenario())


def test_the_caller_of_a_flush_lists_many_slices_again_only_to_confirm_a_problem(monkeypatch):
    monkeypatch.setattr("strandline_operator.controller.bucket.flush._REUSE_S_PER_SLICE", 100)
    lists = []

    class Store(MemoryStore):
        async def list(self, kind, label=None):
            lists.append(kind)
            return await super().list(kind, label)

    async def scenario():
        store = Store(StoreServer(random.Random(0), now_ms=lambda: 0, time=now))
        await store.create(CLUSTER, new_object(CLUSTER, "dev", {"replicas": 1}))
        await store.create(CLUSTER_STATE, ClusterState("dev").to_object())
        await store.create(PARTITION_SET, stored(0, 1, count=1))
        storage = StorageReport(bucket=BUCKET_READY)
        lease = BrokerLease(1, "a", 1, {}, cluster="dev", format_version=FORMAT_VERSION, storage=storage)
        metadata = (await store.create(LEASE, lease.to_object()))["metadata"]
        waiting = asyncio.create_task(request_flush(store, "dev", "one", blocked_timeout_s=1))
        await asyncio.sleep(9)
        assert (lists.count(LEASE), lists.count(PARTITION_SET)) == (5, 1)
        await store.delete_if(LEASE, metadata["name"], uid=metadata["uid"])
        assert "is not running" in (await waiting).problems[0]
        assert lists.count(PARTITION_SET) == 2

    run_with_virtual_threads(scenario())
