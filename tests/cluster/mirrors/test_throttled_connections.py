"""While a quota throttles one connection of a copier, its other requests use other connections.

A checkpoint that waited in the throttled socket could time out, or be committed after a later run has deleted its group.
"""

import asyncio
from dataclasses import replace

import pytest
from tests.harness.mirror.mirrored import FOLLOWING, SOURCE, data
from tests.harness.mirror.mirrors import PORT, SPEC, pair, site
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.security import quotas
from strandline_client.kafka.requests.quotas import set_limits
from strandline_client.reading.fetch import fetch_one
from strandline_cluster.settings import tool_clients
from strandline_protocol.append_mirrored import AppendMirroredRequest, MirroredAppend
from strandline_workers.mirror.spec import Selector
from strandline_workers.mirror.status import TopicState

ORDERS = "shop.orders"
RECORD = bytes(100_000)


async def set_quota(target):
    limits = {"producer_byte_rate": 1e3, "consumer_byte_rate": 1e3}
    await target.retry(lambda client: set_limits(client, {"client-id": tool_clients.MIRROR}, limits))
    await asyncio.sleep(1)


async def append(target):
    topic_id = target.broker.view.topics["copy"].topic_id.bytes
    batch = MirroredAppend(topic_id, 0, SOURCE, 0, 0, data(0, RECORD))
    response = await target.client.append(0, AppendMirroredRequest(5000, [batch]))
    await asyncio.sleep(response.throttle_time_ms / 1000)


async def fetch(target):
    await target.produce("plain", RECORD)
    while not target.client.throttled_responses:
        await fetch_one(target.client, ("plain", 0), 0, 2 * len(RECORD))


@pytest.mark.parametrize("transfer", [append, fetch])
def test_a_commit_does_not_wait_for_the_throttle_of_a_transfer(tmp_path, transfer):
    async def scenario():
        async with site(tmp_path, "target") as target:
            await target.create("plain")
            await target.create("copy", settings=FOLLOWING)
            await target.commit("billing", "plain", 0)
            await set_quota(target)
            throttled = asyncio.create_task(transfer(target))
            await asyncio.sleep(1)
            assert not throttled.done()

            async with asyncio.timeout(1):
                await target.commit("billing", "plain", 1)

            await throttled

    run_on_virtual_time(scenario())


async def throttle_mirror(both, records, value=RECORD):
    """Start a mirror of three partitions, and give each partition records. A `RECORD` takes 100 s under the quota."""
    await both.source.create(ORDERS, 3)
    await both.start()
    await both.copied(0, 0, 0)
    await set_quota(both.target)
    for _ in range(records):
        for partition in range(3):
            await both.source.produce(ORDERS, value, partition=partition)
            await asyncio.sleep(1)


def copied_records(both):
    return sum(both.target.broker.replicas.find(ORDERS, index).log_end_offset for index in range(3))


async def test_a_mirror_obeys_a_long_throttle_on_all_connections_and_reports_no_problem(tmp_path):
    async with pair(tmp_path) as both:
        # The pause is so long that the pool closes the throttled connection, and the broker holds appends on new ones.
        await throttle_mirror(both, records=1, value=bytes(150_000))
        counts = []
        for _ in range(300):
            assert not both.copier.status().all_problems()
            counts.append(copied_records(both))
            await asyncio.sleep(1)
        assert (counts[130], counts[270], counts[-1]) == (1, 2, 3)


async def test_partitions_take_turns_under_throttles_of_equal_length(tmp_path, monkeypatch):
    monkeypatch.setattr(quotas, "MAX_DELAY_S", 3.0)
    async with pair(tmp_path) as both:
        await throttle_mirror(both, records=40)
        ends = [partition.copied for partition in both.copier.status().topics[0].partitions]
        assert min(ends) >= 30


async def test_a_waiting_chunk_is_discarded_when_its_topic_leaves_the_spec(tmp_path):
    async with pair(tmp_path) as both:
        await throttle_mirror(both, records=1)

        both.copier.update(replace(SPEC, topics=(Selector("shop.other"),)))

        await asyncio.sleep(100)
        assert copied_records(both) == 1


async def test_a_forced_promotion_does_not_wait_for_a_throttle(tmp_path):
    async with pair(tmp_path) as both:
        await throttle_mirror(both, records=2)

        both.copier.update(replace(SPEC, promote=(Selector(ORDERS, force=True),)))
        async with asyncio.timeout(5):
            await both.until(lambda status: status.topics[0].state is TopicState.PROMOTED)

        await asyncio.sleep(100)
        assert copied_records(both) == 1


async def test_a_full_pool_of_throttled_connections_keeps_a_usable_one(tmp_path):
    async with site(tmp_path, "target") as target:
        pool, address = target.client.connections, ("target", PORT)
        for _ in range(20):
            async with pool.use(address, 1) as throttled:
                pool.note_throttle(throttled, 60)
        async with pool.use(address, 1) as first:
            assert first is not throttled
        async with pool.use(address, 1) as second:
            assert second is first
