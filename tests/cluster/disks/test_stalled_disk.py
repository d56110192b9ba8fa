"""A broker whose disk stalls hands over its leaderships and returns by itself."""

import asyncio

import pytest
from tests.harness.brokers.in_process import now, until
from tests.harness.brokers.raw_client import PRODUCE_V, batch, produce, row
from tests.harness.brokers.trio import TOPIC, states, trio

from strandline_broker.problems import Kind
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode


def stall(broker, *names):
    for name in names or broker.pools:
        broker.pools[name].stalled = True


def resume(broker):
    for pool in broker.pools.values():
        pool.resume()


def is_reported(broker):
    return any(problem.kind is Kind.DISK_STALLED for problem in broker.problems)


async def started(three, replicas=3, **config):
    config = {"min.insync.replicas": str(min(replicas, 2)), **config}
    await three.made.create_topic(TOPIC, replicas=replicas, config=config)
    leader = await three.in_sync(replicas)
    assert await three.write(b"before") == [0]
    return leader


@pytest.mark.parametrize("pools", [(), ("log-sync",)], ids=["whole disk", "syncs"])
async def test_writes_resume_soon_after_the_leaders_disk_hangs(tmp_path, pools):
    async with trio(tmp_path) as three:
        sick = await started(three)
        stall(sick, *pools)
        began = now()
        async with three.client(sick) as client:
            request = produce(TOPIC, {0: batch(b"during")}, timeout_ms=30_000)
            response = await client.ask(ApiKey.PRODUCE, PRODUCE_V, request)
        assert row(response).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
        assert await three.write(b"after") == [0]
        assert now() - began < 8
        assert three.leader() is not sick
        assert is_reported(sick)

        resume(sick)
        await three.in_sync(3)
        assert not is_reported(sick)
        assert sick.storage.health.writable


async def test_a_long_sync_that_no_producer_waits_for_moves_no_leadership(tmp_path):
    async with trio(tmp_path, flush="Replicated") as three:
        leader = await started(three)
        stall(leader, "log-sync")
        assert await three.write(b"during") == [0]
        leader.replicas.find(TOPIC, 0).log.sync_soon()
        await asyncio.sleep(10)
        assert not leader.storage.health.failures
        stall(leader)
        await until(lambda: three.leader() not in (leader, None))


async def test_a_follower_whose_disk_hangs_leaves_the_isr(tmp_path):
    async with trio(tmp_path) as three:
        leader = await started(three)
        stall(next(broker for broker in three.brokers.values() if broker is not leader))
        began = now()
        assert await three.write(b"during", acks=1) == [0]
        assert await three.in_sync(2) is leader
        assert now() - began < 8


async def test_an_idle_broker_that_cannot_save_its_election_hands_over(tmp_path):
    async with trio(tmp_path) as three:
        leader = await started(three, **{"min.insync.replicas": "1"})
        successor = three.brokers[states(three)[0].replicas[1]]
        stall(successor)
        await three.crash(leader.config.broker_id)
        began = now()
        assert await three.write(b"after") == [0]
        assert three.leader() is not successor
        assert now() - began < 15


async def test_the_last_in_sync_replica_keeps_its_partition(tmp_path):
    async with trio(tmp_path) as three:
        leader = await started(three, replicas=1)
        before = states(three)
        stall(leader)
        writing = asyncio.create_task(three.write(b"during"))
        await until(lambda: is_reported(leader))
        await asyncio.sleep(10)
        assert states(three) == before
        resume(leader)
        await writing
        await until(lambda: leader.storage.health.writable)
        assert await three.read(leader) == [b"before", b"during"]


async def test_leaderships_do_not_circle_while_all_disks_are_slow(tmp_path):
    async with trio(tmp_path, lease_renew_ms="1500", replica_fetch_wait_max_ms="5000") as three:
        await started(three)
        for broker in three.brokers.values():
            for pool in broker.pools.values():
                pool._delay_s = lambda: 6.5
        first_epoch, began = states(three)[0].leader_epoch, now()
        while now() - began < 90:
            await three.write(b"slow", acks=1)
        assert states(three)[0].leader_epoch <= first_epoch + 1
        assert all(broker.storage.health.writable for broker in three.brokers.values())
        assert sum(broker.storage.health.failures for broker in three.brokers.values()) == 3
