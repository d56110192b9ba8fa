"""Three brokers with quiet partitions, in which every record gets a segment of its own."""

import asyncio
import contextlib

from tests.harness.log.managers import logs_by_key
from tests.harness.mutation.patching import patched
from tests.harness.points.cluster import consume, source
from tests.harness.txn.cluster import leader_of

from strandline_broker.log.housekeeping import small_segments

ROUND_S = 2


@contextlib.asynccontextmanager
async def quiet_cluster(directory, *, limit=small_segments.MAX_SMALL_SEGMENTS, interval_s=None):
    """Yield a `Source` with an upload deadline of a second. The checks of the limit and the cleaner are as frequent."""
    settings = {"tiering_max_unuploaded_age_ms": "1000", "log_cleaner_backoff_ms": "1000"}
    with patched([(small_segments, "MAX_SMALL_SEGMENTS", limit), (small_segments, "CHECK_INTERVAL_S", 1.0)]):
        async with source(directory, interval_s, **settings) as cluster:
            yield cluster


async def write_rounds(cluster, numbers, partitions=(("t", 0),)):
    """Write each number as a key and a value to the partitions, and wait for its deadline."""
    for number in numbers:
        for topic, index in partitions:
            await cluster.write(topic, b"%d" % number, key=b"%d" % number, index=index)
        await asyncio.sleep(ROUND_S)


def most_segments(cluster, topic="t"):
    """Return the largest number of segments in any replica of the topic."""
    brokers = cluster.three.brokers.values()
    return max(
        len(log.segments)
        for broker in brokers
        for (name, _), log in logs_by_key(broker.logs).items()
        if name == topic
    )


async def read_numbers(cluster, topic="t", index=0):
    leader = await leader_of(cluster.three, topic, index)
    async with cluster.three.client(leader) as client:
        return [int(seen.value) for seen in await consume(leader, client, topic, index)]


async def check_age(directory, deadlines):
    """Check after each deadline that three partitions and a compacted one have few segments."""
    partitions = [("t", 0), ("t", 1), ("t", 2), ("keys", 0)]
    async with quiet_cluster(directory, limit=0) as cluster:
        await cluster.create("t", partitions=3)
        await cluster.create("keys", config={"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "1"})
        for number in range(deadlines):
            await write_rounds(cluster, [number], partitions)
            assert most_segments(cluster) <= 35
            assert most_segments(cluster, "keys") < 80
        for topic, index in partitions:
            assert await read_numbers(cluster, topic, index) == list(range(deadlines))
