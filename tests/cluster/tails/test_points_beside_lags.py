"""A partition that is unavailable delays no point that another partition needs, and stalls a restore only for a reason."""

import asyncio

import pytest
from tests.harness.brokers.in_process import eventually, now, until
from tests.harness.brokers.trio import TOPIC
from tests.harness.mutation.patching import patched
from tests.harness.points.cluster import Failing, source
from tests.harness.tails.cluster import TailSource, tail_source
from tests.harness.tails.lag_hazards import crash_lonely_broker, transfer, with_lonely_topic
from tests.harness.txn.cluster import leader_of

from strandline_broker.backup.cuts.lags import COMPACTED, LONG_LAG_MS
from strandline_broker.backup.tails import part
from strandline_broker.backup.writer import point_schedule
from strandline_broker.backup.writer.terms import Terms

ONE_EARLY_POINT_S = 45
"""The spread of the rolls, the wait for a blocked upload, and a tail."""


async def seconds_of_lag(cluster, topic):
    """Make a topic wait for the next point, and return how long it lags."""

    def obstacle(partition, *_):
        return COMPACTED if partition.topic == topic else ""

    def lags_in(tail):
        return any(tail.topics[topic_id].name == topic for topic_id, _ in tail.lagging)

    await cluster.write(topic, b"value")
    began, point = now(), cluster.state.name
    with patched([(part, "obstacle_to_continuing", obstacle)]):
        await eventually(cluster.newest_tail, lags_in)
    while cluster.state.name == point and now() < began + 2 * ONE_EARLY_POINT_S:
        await asyncio.sleep(1)
    return now() - began


async def test_an_offline_transactional_topic_postpones_no_point_that_another_partition_needs(tmp_path):
    async with with_lonely_topic(tmp_path, tail_interval_s=10) as (cluster, producer):
        await cluster.create("other")
        await transfer(producer, b"0")
        await crash_lonely_broker(cluster)
        await asyncio.sleep(LONG_LAG_MS / 1000 + 10)
        assert await seconds_of_lag(cluster, "other") < ONE_EARLY_POINT_S


async def test_an_unreplicated_record_postpones_no_point_that_another_partition_needs(tmp_path):
    async with tail_source(tmp_path, tail_interval_s=10, lease_renew_ms="1000") as cluster:
        await cluster.create(TOPIC, config={"min.insync.replicas": "3"})
        await cluster.create("other")
        await cluster.move_all_leaders_to(0)
        await cluster.start_chain()
        await cluster.three.stop(2)
        await until(lambda: len(cluster.writer.view.partition(TOPIC, 0).isr) == 2)
        assert await cluster.three.write(b"unreplicated", acks=1) == [0]
        await asyncio.sleep(LONG_LAG_MS / 1000 + 20)
        assert await seconds_of_lag(cluster, "other") < ONE_EARLY_POINT_S
        assert (await cluster.restore()).values("other") == [b"value"]


async def test_no_point_loses_a_lagging_partition_while_the_cluster_is_being_deleted(tmp_path, monkeypatch):
    async with with_lonely_topic(tmp_path, tail_interval_s=10) as (cluster, _):
        await crash_lonely_broker(cluster)
        await asyncio.sleep(LONG_LAG_MS / 1000 + 10)
        point, facts = cluster.state.name, Terms.facts
        monkeypatch.setattr(Terms, "facts", lambda terms: facts(terms)._replace(is_terminating=True))
        cluster.writer.cuts.writer.request()
        await asyncio.sleep(10)
        assert cluster.state.name == point


@pytest.mark.parametrize("has_transactions", [False, True])
async def test_a_partition_that_is_offline_when_tails_begin_splits_only_if_it_has_transactions(
    tmp_path, monkeypatch, has_transactions
):
    monkeypatch.setattr(point_schedule, "MAX_SETBACKS", 0)
    settings = {"tiering_tail_interval_ms": "0", "lease_renew_ms": "1000"}
    async with source(tmp_path, source_class=TailSource, **settings) as cluster:
        three = cluster.three
        await cluster.create("lonely", replicas=1)
        await cluster.create("shared")
        # As before an upgrade, the coordinators do not know which topics the transactional id has written.
        producer = await cluster.producer()
        for broker in three.brokers.values():
            for shard in broker.transactions.shards():
                shard._with_written_topics = lambda _, next_state: next_state._replace(written=None)
        await cluster.write("lonely", b"plain")
        await transfer(producer, b"0", ["lonely", "shared"] if has_transactions else ["shared"])
        await cluster.take_point()
        lonely_id = (await leader_of(three, "lonely")).config.broker_id
        await three.stop(lonely_id)
        for broker_id in list(three.brokers):
            await three.stop(broker_id)
            await three.start(broker_id, tiering_tail_interval_ms="10000")
            await asyncio.sleep(5)
        await until(lambda: cluster.state.lagging_count)
        await cluster.take_tail()
        restored = await cluster.restore()
        if has_transactions:
            assert restored.status["reason"] == "TransactionsSplit"
        else:
            assert (restored.values("lonely"), restored.values("shared")) == ([b"plain"], [b"0"])


async def test_half_a_transaction_that_a_returned_partition_uploads_after_the_last_tail_stalls(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(point_schedule, "MAX_SETBACKS", 0)
    async with with_lonely_topic(tmp_path) as (cluster, _):
        broker_id = await crash_lonely_broker(cluster)
        assert (await cluster.take_point()).is_whole
        cluster.faulty.plan = Failing("/tails/")
        await cluster.three.start(broker_id)
        await transfer(await cluster.producer(), b"0")
        (await cluster.partition("lonely")).log.seal(cluster.now_ms)
        await until(lambda: any("/lonely-" in key for key in cluster.keys(".seg")))
        await asyncio.sleep(1)
        assert (await cluster.restore()).status.get("reason") == "TransactionsSplit"
