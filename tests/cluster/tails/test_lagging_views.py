"""A tail omits no topic that was created on a new broker while the views of all other brokers lag."""

import asyncio
import contextlib

from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import patch_spec
from tests.harness.tails.cluster import tail_source
from tests.harness.txn.cluster import Producer, leader_of

from strandline_cluster.model import CLUSTER, LEASE, PARTITION_SET

NEW_BROKER = 3


def lose_events(cluster, is_lost):
    """Make the watches of the running brokers omit events. Only a list then shows those changes."""
    for broker in cluster.three.brokers.values():
        if broker.config.broker_id == NEW_BROKER:
            continue

        def apply_event(kind, event, apply=broker.view._apply_event):
            if not is_lost(kind, event):
                apply(kind, event)

        broker.view._apply_event = apply_event


@contextlib.asynccontextmanager
async def with_unknown_topic(directory, *, is_broker_known):
    """Yield a cluster with a chain. Its topic `new` is on a new broker, and only that broker knows the topic."""
    async with tail_source(directory) as cluster:
        await patch_spec(cluster.store, CLUSTER, "test", "rebalance", "Manual")
        await cluster.create("old")
        await cluster.producer()
        await cluster.start_chain()
        if not is_broker_known:
            lose_events(cluster, lambda kind, _: kind == LEASE)
        await patch_spec(cluster.store, CLUSTER, "test", "replicas", NEW_BROKER + 1)
        await cluster.three.start(NEW_BROKER)
        await asyncio.sleep(1)
        lose_events(cluster, lambda kind, _: kind == PARTITION_SET)
        await cluster.create("new", replicas=1)
        assert (await leader_of(cluster.three, "new")).config.broker_id == NEW_BROKER
        assert "new" not in cluster.writer.view.topics
        assert (NEW_BROKER in cluster.writer.view.leases) == is_broker_known
        yield cluster


async def test_a_tail_has_the_results_in_a_topic_that_only_a_new_broker_knows(tmp_path):
    async with with_unknown_topic(tmp_path, is_broker_known=True) as cluster:
        await cluster.write("old", b"input")
        await cluster.write("new", b"result")
        await cluster.commit_offset("old", 1)
        await cluster.take_tail()
        restored = await cluster.restore()
        assert restored.offsets == {("old", 0): 1}
        assert [record.value for record in restored.records.get(("new", 0), ())] == [b"result"]


async def test_a_tail_splits_no_transaction_that_includes_a_topic_on_an_unknown_broker(tmp_path):
    async with with_unknown_topic(tmp_path, is_broker_known=False) as cluster:
        producer = await Producer(cluster.three, version=2).init()
        await producer.send("old", b"debit")
        await producer.send("new", b"credit")
        await producer.end()
        partition = await cluster.partition("old")
        await until(lambda: partition.last_stable_offset == partition.log.end_offset)
        cluster.request_tail()
        await asyncio.sleep(1)
        restored = await cluster.restore()
        assert len(restored.values("old")) == len(restored.records.get(("new", 0), ()))
