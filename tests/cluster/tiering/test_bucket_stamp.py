"""The bucket stamp raises no false alarm, and does not stop the uploads of the cluster that owns the bucket."""

import asyncio

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import patch_spec
from tests.harness.restore.cluster_copies import SETTLE_S, site
from tests.harness.tiered.tiered_trio import Away
from tests.virtual.faulty_store import Fault, FaultyStore, Kind
from tests.virtual.memory_store import MemoryStore
from tests.virtual.store import MemoryStore as StoreClient
from tests.virtual.unavailable_store import BrokerStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.tiering.removals import WAIT_S
from strandline_broker.tiering.stamps import STAMP_INTERVAL_S
from strandline_cluster.lifecycle.suspension import SuspensionPhase, suspension_of
from strandline_cluster.model import CLUSTER


def stamps(bucket):
    return [key for key in bucket.objects if "/stamps/" in key]


async def crash_together(cluster):
    for number in (0, 1):
        await cluster.crash(number)
    await asyncio.gather(cluster.start(0), cluster.start(1))


async def restart_during_a_bucket_outage(cluster):
    cluster.made.bucket.plan = Away()
    await cluster.restart(0)
    assert await cluster.produce(b"meanwhile") == {0}
    cluster.made.bucket.plan = None


async def move_to_an_earlier_copy_of_the_stamps(cluster):
    old, moved = cluster.made.bucket._store, MemoryStore()
    earlier = stamps(old)
    assert await cluster.flush()
    await asyncio.gather(cluster.stop(0), cluster.stop(1))
    moved.objects.update({key: content for key, content in old.objects.items() if "/stamps/" not in key})
    moved.objects.update(dict.fromkeys(earlier, b""))
    cluster.made.bucket = FaultyStore(moved)
    await asyncio.gather(cluster.start(0), cluster.start(1))


async def suspend(cluster):
    await patch_spec(cluster.made.store, CLUSTER, "test", "suspended", value=True)
    await until(lambda: suspension_of(cluster.state).is_stopped)
    await asyncio.gather(cluster.stop(0), cluster.stop(1))
    await asyncio.sleep(2 * STAMP_INTERVAL_S)
    await patch_spec(cluster.made.store, CLUSTER, "test", "suspended", value=False)
    await until(lambda: suspension_of(cluster.state).phase == SuspensionPhase.WAKING)
    await asyncio.gather(cluster.start(0), cluster.start(1))


async def recreate_the_cluster_object(cluster):
    store = cluster.made.store
    await cluster.made.stop_controller()
    await store.delete_if(CLUSTER, "test", uid=(await store.get(CLUSTER, "test"))["metadata"]["uid"])
    await asyncio.gather(cluster.stop(0), cluster.stop(1))
    await cluster.made.start_controller(2)
    await asyncio.gather(cluster.start(0), cluster.start(1))


@pytest.mark.parametrize(
    "event",
    [
        crash_together,
        restart_during_a_bucket_outage,
        move_to_an_earlier_copy_of_the_stamps,
        suspend,
        recreate_the_cluster_object,
    ],
)
async def test_an_ordinary_event_needs_no_acceptance(tmp_path, event):
    async with site(tmp_path, FaultyStore(MemoryStore()), brokers=2) as cluster:
        await cluster.create({"min.insync.replicas": "1"})
        before = cluster.state.bucket_stamp
        await event(cluster)
        await asyncio.sleep(SETTLE_S)
        assert await cluster.produce(b"after") == {0}
        assert await cluster.flush()
        assert cluster.state.bucket_stamp > before
        assert (cluster.state.bucket_conflict, cluster.state.recovery.incident) == ("", "")
        assert len(stamps(cluster.made.bucket._store)) == 1
        gates = [broker.tiering.store for broker in cluster.brokers.values()]
        await asyncio.sleep(WAIT_S)
        assert all(gate.ownership.may_remove_objects for gate in gates)
        assert sum(key.endswith(".cluster") for key in cluster.made.bucket._store.objects) == 1


async def test_uploads_continue_while_the_cluster_store_is_unavailable(tmp_path):
    bucket = MemoryStore()
    async with site(tmp_path, bucket, tiering_max_unuploaded_age_ms="1000") as cluster:
        await cluster.stop(0)
        connection = BrokerStore(StoreClient(cluster.made.machines.server))
        await cluster.start(0, store=connection)
        await cluster.create()
        await cluster.made.stop_controller()
        connection.cut_off()
        await asyncio.sleep(STAMP_INTERVAL_S + 1)
        assert await cluster.produce(b"during the outage") == {0}
        await until(lambda: cluster.partition(0).tier.tiered_through == 1)


def test_a_stamp_that_cannot_be_written_does_not_rise_again(tmp_path):
    class DeniedPuts:
        def draw(self, operation, key):
            return Fault(Kind.UNAVAILABLE) if operation == "put" else None

    async def scenario():
        async with site(tmp_path, FaultyStore(MemoryStore())) as cluster:
            before = cluster.state.bucket_stamp.number
            cluster.made.bucket.plan = DeniedPuts()
            for _ in range(3):
                await cluster.restart(0)
            assert cluster.state.bucket_stamp.number == before + 1

    run_on_virtual_time(scenario())


async def test_stamps_rest_while_nothing_is_written(tmp_path):
    bucket = MemoryStore()
    async with site(tmp_path, bucket) as cluster:
        await cluster.create()
        assert await cluster.flush()
        first = stamps(bucket)
        assert len(first) == 1
        await asyncio.sleep(3 * STAMP_INTERVAL_S)
        assert stamps(bucket) == first
