"""The archiver of one epoch: a partition, a bucket, and the protocol between them. Time is virtual."""

import asyncio
from unittest.mock import patch
from uuid import UUID

import pytest
from tests.harness.replica.archiver_world import Always, World, recovering, run_in_archiver_world, settled
from tests.harness.replica.support import lead_alone
from tests.harness.replica.tiered_support import (
    KEYS,
    NOW_MS,
    append,
    led,
    sealed,
)

from strandline_broker.log.config import LogConfig
from strandline_broker.log.housekeeping.retention import apply_retention, delete_oldest
from strandline_broker.log.producers import decode as decode_producers
from strandline_broker.log.producers import encode as encode_producers
from strandline_broker.replica.partition import Alignment, Partition
from strandline_broker.replica.remote import RemoteError, RemoteGone, RemoteLost
from strandline_broker.replica.tier import PartitionTier, Renewal
from strandline_broker.tiering.archiver import NEW_REPLICA_WAIT_S
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_broker.tiering.replica_start import START_VALID_S
from strandline_broker.tiering.scrub import LOSSES_INTERVAL_S, LOSSES_RECHECK_S
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.fetch_tags import TierStart
from strandline_tiered.formats.keys import ClaimName, ManifestName, SegmentName
from strandline_tiered.protocol.machine import ArchiverPhase
from strandline_tiered.reading.chunk_cache import ChunkCache
from strandline_tiered.reading.segment_check import check_deeply


def successor() -> Partition:
    """Return the partition as another broker has it that leads on in the next epoch."""
    partition = led()
    lead_alone(partition, 2)
    return partition


def to_do(partition: Partition) -> Alignment:
    return partition.alignment


async def tiered(world: World) -> int:
    """Have a partition in the bucket, written in epoch 1, and return where the bucket ends."""
    archiver, tier = world.archive(led())
    await settled(archiver)
    await archiver.close()
    return tier.tiered_through


def test_sealed_segments_are_uploaded_and_released() -> None:
    async def test(world: World) -> None:
        partition = led()
        archiver, tier = world.archive(partition)
        assert tier.remote is None
        with pytest.raises(KafkaError) as caught:
            tier.loaded()
        assert caught.value.code is ErrorCode.LEADER_NOT_AVAILABLE
        await settled(archiver)
        end = partition.log.active.base_offset
        assert tier.loaded().end_offset == tier.tiered_through == end
        assert len(world.names(SegmentName)) == len(sealed(partition))
        assert world.names(ClaimName) == [ClaimName(1)]
        assert len(world.names(ManifestName)) == 1, "those before it are gone"
        assert tier.require_leading().segment_key == KEYS.key(world.names(SegmentName)[-1])
        append(partition, 40, 10)
        archiver.poll_log()
        await settled(archiver)
        assert tier.tiered_through == partition.log.active.base_offset > end
        before = dict(world.bucket.objects)
        archiver.poll_log()
        await settled(archiver)
        assert world.bucket.objects == before, "without news nothing is written"

    run_in_archiver_world(test)


def test_the_log_start_moves_when_the_bucket_has_it() -> None:
    async def test(world: World) -> None:
        partition = led()
        archiver, tier = world.archive(partition)
        await settled(archiver)
        deleting = asyncio.create_task(partition.delete_records(50))
        await asyncio.sleep(0)
        assert partition.log_start_offset == 0
        assert await deleting == 50
        await settled(archiver)
        assert (tier.log_start, tier.loaded().end_offset) == (50, partition.log.active.base_offset)
        bases = [name.base_offset for name in world.names(SegmentName)]
        assert max(base for base in bases if base <= 50) == min(bases), (
            "what is below is gone from the bucket"
        )

    run_in_archiver_world(test)


def test_a_successor_completes_the_deletion_of_all_records() -> None:
    async def test(world: World) -> None:
        archiver, _ = world.archive(led())
        await settled(archiver)
        log_start = await archiver.partition.delete_records(-1)
        await archiver.close()
        archiver, tier = world.archive(successor())
        await settled(archiver)
        assert tier.log_start == log_start

    run_in_archiver_world(test)


def test_a_deletion_scans_the_cache_once_and_only_for_segments() -> None:
    async def test(world: World) -> None:
        with patch.object(ChunkCache, "discard_objects") as scan:
            archiver, _ = world.archive(led())
            await settled(archiver)
            await archiver.partition.delete_records(-1)
            await settled(archiver)
        assert scan.call_count == 1

    run_in_archiver_world(test)


def test_rebuilt_producer_states_are_freed_with_their_archiver() -> None:
    async def test(world: World) -> None:
        await tiered(world)
        assert not world.uploader._producers

    run_in_archiver_world(test)


@pytest.fixture
def small_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let every open segment be worth an object."""
    monkeypatch.setattr("strandline_broker.tiering.archiver.MIN_SEAL_BYTES", 1)


async def beginning(tier: PartitionTier) -> tuple[TierStart, float]:
    """Return where a new replica begins, and how many seconds it waited for that."""
    began = asyncio.get_running_loop().time()
    while True:
        try:
            assert tier.has_moved(0, -1, is_added=True)
        except KafkaError as error:
            if error.code is not ErrorCode.UNKNOWN_LEADER_EPOCH:
                raise
            await asyncio.sleep(0.01)
        else:
            assert tier.require_leading().start is not None
            return tier.require_leading().start, asyncio.get_running_loop().time() - began


@pytest.mark.usefixtures("small_segments")
def test_the_active_segment_is_uploaded_before_a_new_replica_starts() -> None:
    async def test(world: World) -> None:
        partition = led()
        archiver, tier = world.archive(partition)
        await settled(archiver)
        end = partition.log.end_offset
        assert tier.tiered_through < end
        start, waited_s = await beginning(tier)
        assert (start.offset, start.epochs) == (end, ((1, 0),))
        assert waited_s < 1
        assert start.producers == encode_producers(partition.producers)
        append(partition, 40, 3)
        assert await beginning(tier) == (start, 0.0), "once is enough for a while"
        await asyncio.sleep(START_VALID_S)
        assert (await beginning(tier))[0].offset == partition.log.end_offset

    run_in_archiver_world(test)


@pytest.mark.usefixtures("small_segments")
def test_new_replicas_can_start_during_a_bucket_outage() -> None:
    async def test(world: World) -> None:
        partition = led()
        archiver, tier = world.archive(partition)
        await settled(archiver)
        known = tier.tiered_through
        from_bucket = await world.reader.trailer_state(tier.require_leading().segment_key, known)
        world.store.plan = Always("put", "get", "list", "head")
        start, waited_s = await beginning(tier)
        assert start.offset == known
        assert waited_s < NEW_REPLICA_WAIT_S
        assert decode_producers(start.producers) == from_bucket.producers
        assert list(start.epochs) == [tuple(one) for one in from_bucket.epochs]
        await archiver.close()

    run_in_archiver_world(test)


def test_a_leader_without_its_manifest_lets_new_replicas_begin_at_its_local_start() -> None:
    async def test(world: World) -> None:
        partition = led()
        await tiered(world)
        world.store.plan = Always("put", "get", "list", "head")
        base = partition.log.segments[3].base_offset
        lead_alone(partition, 2)
        archiver, tier = world.archive(partition)
        partition.log.advance_start(base)
        start, waited_s = await beginning(tier)
        assert start.offset == partition.log.start_offset == base
        assert waited_s <= NEW_REPLICA_WAIT_S + 1
        await archiver.close()

    run_in_archiver_world(test)


async def lose(world: World, *bases: int) -> None:
    """Delete the objects of segments as a lifecycle rule would."""
    await world.bucket.delete([KEYS.key(one) for one in world.names(SegmentName) if one.base_offset in bases])


async def refusal(partition: Partition, offset: int) -> type[RemoteError]:
    assert partition.tier is not None
    with pytest.raises(RemoteError) as caught:
        await partition.tier.loaded().read(offset, 1000)
    return caught.type


def test_lost_records_are_named_and_not_waited_for(caplog: pytest.LogCaptureFixture) -> None:
    async def test(world: World) -> None:
        partition = led()
        archiver, tier = world.archive(partition)
        await settled(archiver)
        bases = [segment.base_offset for segment in sealed(partition)]
        objects = dict(world.bucket.objects)
        await lose(world, *bases[:2], bases[4])
        partition.log.config = LogConfig(segment_bytes=1000, retention_ms=-1, local_retention_ms=0)
        tier.note_checked(tier.tiered_through)
        apply_retention(partition.log, NOW_MS + 10**9, partition.high_watermark)
        assert await refusal(partition, 1) is RemoteGone, "a successor may have deleted it"
        await settled(archiver)
        assert [(one.start_offset, one.end_offset, one.objects) for one in archiver.losses] == [
            (0, bases[2], 2),
            (bases[4], bases[5], 1),
        ]
        assert str(archiver.losses[0].key) in caplog.text
        with pytest.raises(RemoteLost) as first:
            await tier.loaded().read(1, 1000)
        with pytest.raises(RemoteLost) as later:
            await tier.loaded().read(bases[4], 1000)
        assert (first.value.is_first, later.value.is_first) == (True, False)
        # Who begins with the earliest offset reads all that is left, up to the hole.
        assert partition.earliest_offset == bases[2]
        assert partition.log_start_offset == 0, "nothing is deleted because it is not there"
        assert await tier.loaded().read(bases[2], 1000)
        at = await tier.loaded().offset_for_timestamp(0, bases[3])
        assert at is not None
        assert at.offset == bases[2]
        # Somebody brings the later one back, and gives the others up.
        world.bucket.objects.update(
            {key: data for key, data in objects.items() if f"{bases[4]:020d}-" in key}
        )
        await asyncio.sleep(LOSSES_INTERVAL_S + LOSSES_RECHECK_S)
        archiver.poll_log()
        await settled(archiver)
        assert await tier.loaded().read(bases[4], 1000)
        assert await partition.delete_records(bases[2]) == bases[2]
        assert archiver.losses == ()
        assert partition.earliest_offset == bases[2]

    run_in_archiver_world(test)


def test_a_scrub_finds_lost_objects_and_the_leader_uploads_them_again() -> None:
    async def test(world: World) -> None:
        partition = led()
        archiver, _ = world.archive(partition)
        await settled(archiver)
        bases = [segment.base_offset for segment in sealed(partition)]
        await lose(world, *bases)
        archiver.scrub()
        await settled(archiver)
        assert [name.base_offset for name in world.names(SegmentName)] == bases
        assert (archiver.losses, partition.earliest_offset) == ((), 0)

    run_in_archiver_world(test)


def test_a_leader_with_other_segments_repairs_the_records_that_it_has() -> None:
    async def test(world: World) -> None:
        former, _ = world.archive(led(segment_bytes=3000))
        await settled(former)
        await former.close()
        first = former.state.published.parts[0]
        partition = led(segment_bytes=1300, epoch=1)
        lead_alone(partition, 2)
        archiver, tier = world.archive(partition)
        await settled(archiver)
        delete_oldest(partition.log, 1)
        start = partition.log.start_offset
        assert 0 < start < first.end_offset not in [segment.base_offset for segment in partition.log.segments]
        await lose(world, 0)
        archiver.scrub()
        await settled(archiver)
        assert [(loss.start_offset, loss.end_offset) for loss in archiver.losses] == [(0, start)]
        assert tier.guarded_from > partition.log.end_offset
        for entry in archiver.state.published.entries[1:]:
            await check_deeply(world.bucket, KEYS, entry, BatchCheck, with_indexes=True)

    run_in_archiver_world(test)


def test_objects_that_a_successor_deleted_are_not_reported_as_lost() -> None:
    async def test(world: World) -> None:
        partition = led()
        archiver, _ = world.archive(partition)
        await settled(archiver)
        await world.bucket.put(KEYS.key(ClaimName(2)), ())
        await lose(world, 0)
        assert await refusal(partition, 1) is RemoteGone
        await settled(archiver)
        assert archiver.losses == ()

    run_in_archiver_world(test)


def test_delete_records_recovers_from_a_bucket_that_lost_everything() -> None:
    async def test(world: World) -> None:
        partition = led()
        archiver, tier = world.archive(partition)
        await settled(archiver)
        partition.log.config = LogConfig(segment_bytes=1000, retention_ms=-1, local_retention_ms=0)
        tier.note_checked(tier.tiered_through)
        apply_retention(partition.log, NOW_MS + 10**9, partition.high_watermark)
        start = partition.log.start_offset
        assert start > 0
        await archiver.close()
        world.bucket.objects.clear()
        lead_alone(partition, 2)
        archiver, tier = world.archive(partition)
        await settled(archiver)
        assert archiver.state.phase is ArchiverPhase.STUCK
        assert await partition.delete_records(start) == start
        await settled(archiver)
        assert archiver.state.phase is ArchiverPhase.READY
        assert (partition.earliest_offset, tier.log_start) == (start, start)
        append(partition, 40, 40)
        archiver.poll_log()
        await settled(archiver)
        assert tier.tiered_through == partition.log.active.base_offset > start

    run_in_archiver_world(test)


def test_deleting_begins_to_wait_before_the_manifest_is_loaded() -> None:
    async def test(world: World) -> None:
        partition = led()
        archiver, tier = world.archive(partition)
        deleting = asyncio.create_task(partition.delete_records(7))
        assert await deleting == 7
        assert tier.log_start == 7
        await archiver.close()

    run_in_archiver_world(test)


def test_a_deposed_leader_authorizes_no_more_deletions() -> None:
    async def test(world: World) -> None:
        partition, other = led(), successor()
        old, old_tier = world.archive(partition)
        await settled(old)
        through = old_tier.tiered_through
        new, new_tier = world.archive(other)
        await settled(new)
        assert new.state.phase is ArchiverPhase.READY
        assert new_tier.tiered_through == through, "it goes on where the other one was"
        append(partition, 40, 20)
        old.poll_log()
        await settled(old)
        assert old.state.phase is ArchiverPhase.SUPERSEDED
        assert old_tier.require_leading().renewal == Renewal(2, recovering=False), (
            "the store knows whether another one leads"
        )
        assert new_tier.require_leading().renewal is None
        assert old_tier.tiered_through == through
        assert new.state.published is not None
        assert new.state.published.name.leader_epoch == 2

    run_in_archiver_world(test)


@pytest.mark.parametrize("operation", ["put", "list", "get", "delete"])
def test_requests_are_retried_during_a_bucket_outage(operation: str) -> None:
    async def test(world: World) -> None:
        first, _ = world.archive(led())
        await settled(first)
        partition = successor()
        world.store.plan = Always(operation)
        archiver, tier = world.archive(partition)
        await asyncio.sleep(100)
        asked = archiver.failures
        assert operation == "delete" or asked > 3
        await asyncio.sleep(1000)
        assert archiver.failures - asked < 80, "but not in a loop"
        world.store.plan = None
        append(partition, 40, 20)
        archiver.poll_log()
        await settled(archiver)
        assert archiver.state.phase is ArchiverPhase.READY
        assert tier.tiered_through == partition.log.active.base_offset
        assert not archiver.state.condemned
        await first.close()

    run_in_archiver_world(test)


def test_a_resumed_leader_reads_but_writes_only_its_claim() -> None:
    async def test(world: World) -> None:
        first, _ = world.archive(led())
        await settled(first)
        await first.close()
        before = dict(world.bucket.objects)
        again = led(60)
        archiver, tier = world.archive(again, may_write=False)
        await settled(archiver)
        archiver.poll_log()
        archiver.scrub()
        tier.request_log_start(30)
        await settled(archiver)
        assert world.bucket.objects == before
        assert tier.loaded().end_offset > 0
        assert (tier.tiered_through, tier.log_start) == (0, 0)

    run_in_archiver_world(test)


def renewal_of(tier: PartitionTier) -> Renewal | None:
    return tier.require_leading().renewal


def test_a_resumed_leader_requests_a_new_epoch_once_the_bucket_is_reachable() -> None:
    async def test(world: World) -> None:
        world.store.plan = Always("list", "get")
        archiver, tier = world.archive(led(), may_write=False, wants_epoch=True)
        await asyncio.sleep(60)
        assert renewal_of(tier) is None, "until then another epoch were of no use"
        world.store.plan = None
        await settled(archiver)
        assert renewal_of(tier) == Renewal(1, recovering=False)
        lead_alone(archiver.partition, 2)
        assert renewal_of(tier) is None

    run_in_archiver_world(test)


def test_nothing_is_uploaded_if_the_topic_disables_copying() -> None:
    async def test(world: World) -> None:
        partition = led()
        partition.log.config = LogConfig(segment_bytes=1000, remote_log_copy_disable=True)
        archiver, tier = world.archive(partition)
        await settled(archiver)
        assert world.names(SegmentName) == []
        partition.log.config = LogConfig(segment_bytes=1000)
        archiver.poll_log()
        await settled(archiver)
        assert tier.tiered_through == partition.log.active.base_offset

    run_in_archiver_world(test)


def test_a_closed_archiver_ignores_events() -> None:
    async def test(world: World) -> None:
        partition = led()
        world.store.plan = Always("put")
        archiver, _ = world.archive(partition)
        await asyncio.sleep(1)
        await archiver.close()
        world.store.plan = None
        archiver.poll_log()
        assert not archiver.tasks.running
        assert world.bucket.objects == {}

    run_in_archiver_world(test)


def test_another_epoch_of_the_partition_is_another_archivers() -> None:
    async def test(world: World) -> None:
        partition = led()
        archiver, tier = world.archive(partition)
        await settled(archiver)
        assert archiver.belongs_to(partition)
        lead_alone(partition, 2)
        assert not archiver.belongs_to(partition)
        assert tier.remote is None
        archiver.poll_log()
        assert not archiver.tasks.running

    run_in_archiver_world(test)


def test_a_scrub_deletes_unreferenced_objects() -> None:
    async def test(world: World) -> None:
        first, _ = world.archive(led())
        await settled(first)
        stray = SegmentName(0, 1, UUID(int=99))
        world.bucket.objects[KEYS.key(stray)] = b"a late upload"
        partition = successor()
        archiver, tier = world.archive(partition)
        await settled(archiver)
        archiver.scrub()
        await settled(archiver)
        archiver.scrub()
        await settled(archiver)
        assert stray not in world.names(SegmentName)
        assert len(world.names(SegmentName)) == len(sealed(partition))
        assert world.names(ClaimName) == [ClaimName(2)]
        assert tier.tiered_through == partition.log.active.base_offset

    run_in_archiver_world(test)


# -- recovering --


def test_a_log_that_lacks_uploaded_records_restarts_at_the_bucket_end() -> None:
    async def test(world: World) -> None:
        end = await tiered(world)
        partition = recovering(led(10), 2)
        archiver, tier = world.archive(partition)
        assert to_do(partition) is Alignment.LOG
        await settled(archiver)
        log = partition.log
        assert to_do(partition) is Alignment.NONE
        assert (log.start_offset, log.end_offset, partition.high_watermark) == (end, end, end)
        assert log.epochs.entries == [(1, 0), (2, end)]
        assert (tier.loaded().end_offset, tier.tiered_through, tier.log_start) == (end, end, 0)
        assert world.names(ManifestName)[-1].leader_epoch == 2
        # The producer goes on with its sequence, and what it appends is uploaded behind the rest.
        append(partition, end // 3, 30)
        assert log.end_offset == end + 90
        archiver.poll_log()
        await settled(archiver)
        assert tier.tiered_through == log.active.base_offset > end

    run_in_archiver_world(test)


def test_a_log_that_diverges_from_the_bucket_is_discarded_without_uploads() -> None:
    async def test(world: World) -> None:
        end = await tiered(world)
        partition = led(10)
        lead_alone(partition, 2)
        append(partition, 10, 60)
        recovering(partition, 3)
        archiver, _ = world.archive(partition)
        before = world.names(SegmentName)
        await settled(archiver)
        assert (partition.log.start_offset, partition.log.end_offset) == (end, end)
        assert world.names(SegmentName) == before
        assert to_do(partition) is Alignment.NONE

    run_in_archiver_world(test)


def test_a_log_that_has_all_of_it_stays_as_it_is() -> None:
    async def test(world: World) -> None:
        await tiered(world)
        partition = recovering(led(60), 2)
        archiver, tier = world.archive(partition)
        await settled(archiver)
        assert (partition.log.start_offset, partition.log.end_offset) == (0, 180)
        assert to_do(partition) is Alignment.NONE
        assert tier.tiered_through == partition.log.active.base_offset

    run_in_archiver_world(test)


@pytest.mark.parametrize("batches", [0, 10])
def test_an_empty_bucket_is_claimed_and_written_before_records_are_taken(batches: int) -> None:
    async def test(world: World) -> None:
        partition = recovering(led(batches), 2)
        archiver, _ = world.archive(partition)
        world.store.plan = Always("put")
        await asyncio.sleep(10)
        assert to_do(partition) is Alignment.LOG
        world.store.plan = None
        await settled(archiver)
        assert to_do(partition) is Alignment.NONE
        assert partition.log.end_offset == 3 * batches
        assert world.names(ManifestName)[-1].leader_epoch == 2

    run_in_archiver_world(test)


@pytest.mark.parametrize("operation", ["put", "list", "get", "head"])
def test_recovery_blocks_appends_during_a_bucket_outage(operation: str) -> None:
    async def test(world: World) -> None:
        end = await tiered(world)
        partition = recovering(led(10), 2)
        world.store.plan = Always(operation)
        archiver, _ = world.archive(partition)
        await asyncio.sleep(1000)
        assert to_do(partition) is Alignment.LOG
        with pytest.raises(KafkaError) as caught:
            partition.check_leader()
        assert caught.value.code is ErrorCode.NOT_LEADER_OR_FOLLOWER
        assert bool(archiver.aligner.problem) == (operation == "head"), (
            "the log cannot be replaced without the state there"
        )
        for _ in range(100):
            archiver.scrub()
        assert len(archiver._queued_events or []) < 5
        world.store.plan = None
        await settled(archiver)
        assert (partition.alignment, partition.log.start_offset) == (Alignment.NONE, end)
        assert not archiver.aligner.problem

    run_in_archiver_world(test)


def test_the_log_of_a_leader_that_was_deposed_meanwhile_is_not_replaced() -> None:
    async def test(world: World) -> None:
        await tiered(world)
        partition = recovering(led(10), 2)
        world.store.plan = Always("head")
        archiver, _ = world.archive(partition)
        await asyncio.sleep(5)
        assert archiver.aligner.problem
        partition.resign(1, 3)
        world.store.plan = None
        await settled(archiver)
        assert (partition.log.start_offset, partition.log.end_offset) == (0, 30)

    run_in_archiver_world(test)


def test_the_next_leader_repeats_an_interrupted_recovery() -> None:
    async def test(world: World) -> None:
        end = await tiered(world)
        first = recovering(led(10), 2)
        archiver, _ = world.archive(first)
        await settled(archiver)
        append(first, end // 3, 4)
        await archiver.close()
        # Another replica, which had not begun to copy, and the first one again, with what it had taken.
        other = recovering(led(12), 3)
        archiver, _ = world.archive(other)
        await settled(archiver)
        assert (other.alignment, other.log.start_offset, other.log.end_offset) == (Alignment.NONE, end, end)
        await archiver.close()
        recovering(first, 4)
        archiver, _ = world.archive(first)
        await settled(archiver)
        assert (first.alignment, first.log.start_offset, first.log.end_offset) == (
            Alignment.NONE,
            end,
            end + 12,
        )

    run_in_archiver_world(test)


def test_a_failure_that_is_not_retried_does_not_count_as_an_outage() -> None:
    async def test(world: World) -> None:
        archiver, _ = world.archive(led())
        await settled(archiver)
        world.store.plan = Always("list")
        archiver.scrub()
        await settled(archiver)
        assert (archiver.failures, archiver.is_failing) == (1, False)

    run_in_archiver_world(test)
