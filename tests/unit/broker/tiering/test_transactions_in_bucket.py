"""Transactions in the bucket: uploaded when decided, read back, and ended where their markers are lost."""

import asyncio
from uuid import UUID

import pytest
from tests.harness.replica.archiver_world import Always, World, recovering, run_in_archiver_world, settled
from tests.harness.replica.support import lead_alone
from tests.harness.replica.tiered_support import KEYS, NOW_MS, led
from tests.harness.replica.transactional import Seen, end, read_committed, read_committed_remote, write
from tests.harness.tiered.bucket_support import put_topic
from tests.harness.tiered.restore_support import tiers
from tests.virtual.sim_disk import SimDisk

from strandline_backup.restore.cluster_reader import read_cluster
from strandline_backup.restore.plan import Choice, plan_topics
from strandline_backup.restore.restorer import BucketRestore
from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.log.producers import decode
from strandline_broker.replica.partition import Alignment, FlushMode, Partition
from strandline_broker.replica.remote import RemoteLog
from strandline_tiered.formats.keys import PartitionKeys, TopicKeys
from strandline_tiered.formats.manifest import Entry
from strandline_tiered.reading.verify import Finding, Verifier

ABORTED, COMMITTED = 1, 2


def with_transactions() -> tuple[Partition, int]:
    """Return a partition in which two transactions span all segments but the last, and where their markers are.

    Records say what becomes of them.
    """
    partition = led(0, segment_bytes=600)
    for number in range(12):
        write(partition, [b"no"] * 2, (ABORTED, 0, 2 * number))
        write(partition, [b"yes"] * 2, (COMMITTED, 0, 2 * number))
        write(partition, [b"yes"])
    partition.log.roll(NOW_MS)
    markers = partition.log.end_offset
    end(partition, ABORTED, 0, commit=False)
    end(partition, COMMITTED, 0, commit=True)
    return partition, markers


def empty() -> Partition:
    log = Log.open(SimDisk(), "t-0", LogConfig(segment_bytes=600), now_ms=NOW_MS, clean=False)
    return Partition("t", KEYS.topic_id.bytes, 0, log, FlushMode.REPLICATED, 0)


async def everything(partition: Partition) -> Seen:
    """Read as a consumer does from the earliest offset on, first in the bucket."""
    assert partition.tier is not None
    remote: RemoteLog = partition.tier.loaded()
    seen = await read_committed_remote(remote, partition.log_start_offset)
    return seen + read_committed(partition.log, remote.end_offset, partition.last_stable_offset)


def test_nothing_of_an_open_transaction_is_uploaded() -> None:
    async def test(world: World) -> None:
        partition = led(0, segment_bytes=600)
        write(partition, [b"yes"] * 30)
        write(partition, [b"yes"], (COMMITTED, 0, 0))
        write(partition, [b"yes"] * 30)
        partition.log.roll(NOW_MS)
        archiver, tier = world.archive(partition)
        await settled(archiver)
        assert tier.tiered_through <= partition.last_stable_offset == 30
        end(partition, COMMITTED, 0, commit=True)
        archiver.poll_log()
        await settled(archiver)
        assert tier.tiered_through == 61

    run_in_archiver_world(test)


def test_each_object_lists_the_aborted_transactions_that_overlap_it() -> None:
    async def test(world: World) -> None:
        partition, markers = with_transactions()
        archiver, tier = world.archive(partition)
        await settled(archiver)
        remote = tier.loaded()
        assert remote.end_offset == markers, "the markers are in none of the objects"
        parts = archiver.state.published.parts if archiver.state.published is not None else ()
        assert len(parts) > 3
        for part in parts:
            assert isinstance(part, Entry)
            assert part.has_aborted_transactions
            found = await remote.aborted_transactions(part.start_offset)
            assert [(one.producer_id, one.first_offset, one.last_offset) for one in found] == [
                (ABORTED, 0, markers)
            ]
        findings: list[Finding] = []
        await Verifier(world.bucket, findings.append).run(cluster_id=KEYS.cluster_id)
        assert not [one for one in findings if one.is_damage]
        for offset in range(0, markers, 7):
            assert {value for _, value in await read_committed_remote(remote, offset)} == {b"yes"}

    run_in_archiver_world(test)


def test_a_leader_that_restarts_at_the_bucket_end_completes_open_transactions() -> None:
    async def test(world: World) -> None:
        partition, markers = with_transactions()
        archiver, _ = world.archive(partition)
        await settled(archiver)
        seen = await everything(partition)
        await archiver.close()
        successor = recovering(empty(), 2)
        archiver, _ = world.archive(successor)
        await settled(archiver)
        assert successor.alignment is Alignment.NONE
        assert successor.log.end_offset == successor.last_stable_offset == markers + 2, (
            "both have their markers"
        )
        assert await everything(successor) == seen
        write(successor, [b"yes"], (ABORTED, 0, 24))
        assert successor.last_stable_offset == markers + 2, "the next transaction is another one"

    run_in_archiver_world(test)


def test_recovery_continues_until_transaction_outcomes_are_known() -> None:
    async def test(world: World) -> None:
        partition, markers = with_transactions()
        archiver, _ = world.archive(partition)
        await settled(archiver)
        await archiver.close()
        # The log is there up to the markers, so that nothing but the list is missing.
        partition.truncate_to(markers)
        recovering(partition, 2)
        world.reader = type(world.reader)(world.store, 32 << 20)
        archiver, _ = world.archive(partition)
        while archiver.state.published is None:
            await asyncio.sleep(0)
        world.store.plan = Always("get")
        await asyncio.sleep(100)
        assert partition.alignment is Alignment.LOG
        assert "outcome of open transactions" in archiver.aligner.problem
        world.store.plan = None
        await settled(archiver)
        assert partition.alignment is Alignment.NONE
        assert not archiver.aligner.problem
        assert {value for _, value in read_committed(partition.log, 0, partition.last_stable_offset)} == {
            b"yes"
        }

    run_in_archiver_world(test)


def test_a_new_replica_at_the_bucket_end_knows_the_open_transactions() -> None:
    async def test(world: World) -> None:
        partition, markers = with_transactions()
        archiver, tier = world.archive(partition)
        await settled(archiver)
        with pytest.raises(Exception, match="not ready yet"):
            tier.has_moved(0, -1, is_added=True)
        await settled(archiver)
        assert tier.has_moved(0, -1, is_added=True)
        start = tier.require_leading().start
        assert start is not None
        assert start.offset == markers
        replica = empty()
        replica.start_tiering()
        replica.resign(0, 1)
        replica.log.reset_to(start.offset, start.epochs, decode(start.producers))
        found = partition.log.read(markers, 1 << 20, partition.log.end_offset, min_one_batch=True)
        assert found is not None
        replica.append_from_leader(memoryview(bytearray(found.read())), NOW_MS)
        replica.learn_from_leader(partition.high_watermark, 0)
        assert replica.last_stable_offset == partition.last_stable_offset == markers + 2
        assert replica.log.aborted_transactions(markers, markers + 2) == partition.log.aborted_transactions(
            markers, markers + 2
        )
        seen = await everything(partition)
        await archiver.close()
        partition.resign(0, 2)
        lead_alone(replica, 2)
        archiver, _ = world.archive(replica)
        await settled(archiver)
        assert await everything(replica) == seen

    run_in_archiver_world(test)


def test_a_restored_cluster_shows_the_same_records() -> None:
    async def test(world: World) -> None:
        partition, markers = with_transactions()
        archiver, _ = world.archive(partition)
        await settled(archiver)
        seen = await everything(partition)
        await archiver.close()
        new = UUID(int=77)
        await put_topic(world.bucket, TopicKeys(*KEYS[:3]), 1)
        found = await read_cluster(world.bucket, KEYS.cluster_id)
        plan = plan_topics(found, target=new, choice=Choice(), tiers=tiers)
        await BucketRestore(world.bucket, changed=lambda _: None).topics(plan.topics)
        successor = recovering(empty(), 9)
        archiver, _ = world.archive(successor, keys=PartitionKeys(new, "t", KEYS.topic_id, 0))
        await settled(archiver)
        assert successor.last_stable_offset == markers + 2
        assert await everything(successor) == seen

    run_in_archiver_world(test)
