"""DeleteRecords completes once every in-sync replica has the new log start offset, which followers learn immediately."""

import asyncio

import pytest
from tests.harness.replica.support import state_of
from tests.virtual.async_plugin import run_with
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.replica.partition import FlushMode, Partition
from strandline_cluster.model import ReplicaRef
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.produce import ProduceResult, new_result

NOW_MS = 1_700_000_000_000


class Producer:
    """A produce request that nobody waits for."""

    acks = 1
    waits_below_min_isr = False

    def partition_done(self, row: ProduceResult) -> None:
        """Take the answer."""


class Follower:
    """A follower's fetch that waits for data."""

    def __init__(self) -> None:
        self.news = 0

    def data_arrived(self, key: tuple[str | bytes, int]) -> None:
        """Take note of data."""

    def high_watermark_moved(self, key: tuple[str | bytes, int]) -> None:
        """Count what there is to learn."""
        self.news += 1


def _partition() -> Partition:
    log = Log.open(SimDisk(), "t-0", LogConfig(), now_ms=NOW_MS, clean=False)
    partition = Partition("t", bytes(16), 0, log, FlushMode.REPLICATED, 0)
    partition.lead(ReplicaRef(0, 1), state_of((0, 1), (1, 1), (2, 1)), 1, 0.0)
    batch = build_batch([Record(value=b"v") for _ in range(10)])
    partition.stage(Producer(), new_result(0), memoryview(bytearray(batch)), NOW_MS)
    partition.write_staged()
    return partition


@pytest.mark.parametrize("policy", [set(), {"compact"}, {"compact", "delete"}])
def test_only_compacted_topics_reject_it(policy: set[str]) -> None:
    partition = _partition()
    partition.log.config = LogConfig(cleanup_policy=frozenset(policy))
    for broker_id in (1, 2):
        partition.follower_fetched(broker_id, 1, 10, 0, 1.0)
    deletion = partition.delete_records(0)
    if policy == {"compact"}:
        with pytest.raises(KafkaError, match=r"cleanup\.policy") as refusal:
            asyncio.run(deletion)
        assert refusal.value.code is ErrorCode.POLICY_VIOLATION
    else:
        assert asyncio.run(deletion) == 0


@run_with(asyncio.run)
async def test_a_deletion_waits_until_followers_have_the_new_log_start() -> None:
    partition = _partition()
    for broker_id in (1, 2):
        partition.follower_fetched(broker_id, 1, 10, 0, 1.0)
    assert partition.high_watermark == 10
    follower = Follower()
    partition.replica_waiters[follower] = ("t", 0)
    deletion = asyncio.ensure_future(partition.delete_records(4))
    await asyncio.sleep(0)
    assert follower.news == 1
    for broker_id in (1, 2):
        assert not deletion.done()
        partition.follower_fetched(broker_id, 1, 10, 4, 2.0)
        await asyncio.sleep(0)
    assert await deletion == 4
