"""While a quota throttles one connection of a copier, its other requests use other connections.

A checkpoint that waited in the throttled socket could time out, or be committed after a later run has deleted its group.
"""

import asyncio

import pytest
from tests.harness.mirror.mirrored import FOLLOWING, SOURCE, data
from tests.harness.mirror.mirrors import site
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_client.kafka.requests.quotas import set_limits
from strandline_client.reading.fetch import fetch_one
from strandline_cluster.settings import tool_clients
from strandline_protocol.append_mirrored import AppendMirroredRequest, MirroredAppend

RECORD = bytes(100_000)


async def append(target, offset=0):
    topic_id = target.broker.view.topics["copy"].topic_id.bytes
    batch = MirroredAppend(topic_id, 0, SOURCE, offset, 0, data(offset, RECORD))
    await target.client.append(0, AppendMirroredRequest(5000, [batch]))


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
            quota = {"client-id": tool_clients.MIRROR}, {"producer_byte_rate": 1e3, "consumer_byte_rate": 1e3}
            await target.retry(lambda client: set_limits(client, *quota))
            await asyncio.sleep(1)
            throttled = asyncio.create_task(transfer(target))
            await asyncio.sleep(1)
            assert (target.client.throttled_responses, throttled.done()) == (1, False)

            async with asyncio.timeout(1):
                await target.commit("billing", "plain", 1)

            await throttled

    run_on_virtual_time(scenario())


def test_an_append_waits_for_the_whole_throttle_of_the_previous_one(tmp_path):
    async def scenario():
        async with site(tmp_path, "target") as target:
            await target.create("copy", settings=FOLLOWING)
            quota = {"client-id": tool_clients.MIRROR}, {"producer_byte_rate": 1e3}
            await target.retry(lambda client: set_limits(client, *quota))
            await asyncio.sleep(1)
            began_at = asyncio.get_running_loop().time()

            await append(target)
            await append(target, offset=1)

            assert await target.offset("copy") == 2
            assert asyncio.get_running_loop().time() - began_at > 90

    run_on_virtual_time(scenario())
