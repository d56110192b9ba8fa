"""A tiered partition at its leader: the state that it reports, and lookups and the log start offset across both tiers."""

import asyncio
from collections.abc import Callable, Coroutine
from types import SimpleNamespace
from typing import Any, cast

import pytest
from tests.harness.replica.support import lead_alone
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.replica.partition import FlushMode, Partition
from strandline_broker.replica.remote import OffsetAt, RemoteUnavailable
from strandline_broker.replica.tier import PartitionTier
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.fetch_tags import TierStart
from strandline_protocol.produce import ProduceResult, new_result

NOW_MS = 1_700_000_000_000
COUNT = 10
LOCAL_START = 6


class Remote:
    """Has every record below 8; the one at offset n is of millisecond n, but offset 2 is of millisecond 50."""

    end_offset = 8

    def __init__(self) -> None:
        self.ends: list[int] = []
        self.meanwhile: Callable[[], None] = lambda: None
        self.away = False

    def _records(self, end: int) -> list[OffsetAt]:
        self.ends.append(end)
        self.meanwhile()
        if self.away:
            raise RemoteUnavailable("away")
        return [OffsetAt(50 if offset == 2 else offset, offset, 1) for offset in range(end)]

    async def offset_for_timestamp(self, timestamp: int, end: int) -> OffsetAt | None:
        return next((one for one in self._records(end) if one.timestamp >= timestamp), None)

    async def max_timestamp(self, end: int) -> OffsetAt | None:
        return max(self._records(end), key=lambda one: one.timestamp, default=None)


class Waiter:
    acks = 1
    waits_below_min_isr = False

    def partition_done(self, row: ProduceResult) -> None:
        """Take the answer."""


def led() -> tuple[Partition, Remote]:
    log = Log.open(SimDisk(), "t-0", LogConfig(), now_ms=NOW_MS, clean=False)
    partition = Partition("t", bytes(16), 0, log, FlushMode.REPLICATED, 0)
    lead_alone(partition, 1)
    for number in range(COUNT):
        batch = build_batch([Record(value=b"v", timestamp=number)])
        partition.stage(cast("Any", Waiter()), new_result(0), memoryview(bytearray(batch)), NOW_MS)
        partition.write_staged()
    tier = partition.start_tiering()
    remote = Remote()
    tier.require_leading().remote = cast("Any", remote)
    tier.authorize(LOCAL_START, "key")
    partition.log.advance_start(LOCAL_START)
    return partition, remote


def run(test: Callable[[Partition, Remote], Coroutine[Any, Any, None]]) -> None:
    asyncio.run(test(*led()))


def test_offsets_of_both_tiers() -> None:
    partition, _ = led()
    assert (partition.earliest_offset, partition.local_log_start_offset) == (0, LOCAL_START)
    assert (partition.highest_tiered_offset, partition.earliest_pending_upload_offset) == (7, 8)
    assert partition.epoch_at(0) == 1


def test_a_leader_without_its_manifest_returns_a_retriable_error() -> None:
    async def test(partition: Partition, remote: Remote) -> None:
        lead_alone(partition, 2)
        asks: tuple[Callable[[], object], ...] = (
            lambda: partition.earliest_offset,
            lambda: partition.highest_tiered_offset,
            lambda: partition.earliest_pending_upload_offset,
        )
        for ask in asks:
            with pytest.raises(KafkaError) as caught:
                ask()
            assert caught.value.code is ErrorCode.LEADER_NOT_AVAILABLE
        with pytest.raises(KafkaError) as caught:
            await partition.offset_for_timestamp(0, COUNT)
        assert caught.value.code is ErrorCode.LEADER_NOT_AVAILABLE
        assert partition.log_start_offset == 0, "what is known is still told"
        assert partition.tier is not None
        assert partition.tier.tiered_through == LOCAL_START, "what was authorised once stays so"

    run(test)


def test_the_bucket_is_not_read_while_the_whole_log_is_local() -> None:
    async def test(partition: Partition, remote: Remote) -> None:
        partition.raise_log_start(LOCAL_START)
        lead_alone(partition, 2)
        assert partition.earliest_offset == LOCAL_START
        assert await partition.offset_for_timestamp(0, COUNT) == (6, 6, 1)
        assert remote.ends == []

    run(test)


@pytest.mark.parametrize(
    ("timestamp", "end", "found"),
    [(0, COUNT, 0), (2, COUNT, 2), (40, COUNT, 2), (51, COUNT, None), (7, COUNT, 2), (3, 2, None)],
)
def test_timestamps_across_tiers(timestamp: int, end: int, found: int | None) -> None:
    async def test(partition: Partition, remote: Remote) -> None:
        at = await partition.offset_for_timestamp(timestamp, end)
        assert (at.offset if at is not None else None) == found
        assert remote.ends == [min(end, LOCAL_START)]

    run(test)


def test_the_highest_timestamp_of_both_tiers() -> None:
    async def test(partition: Partition, remote: Remote) -> None:
        assert await partition.max_timestamp(COUNT) == (50, 2, 1)
        assert await partition.max_timestamp(2) == (1, 1, 1)

    run(test)


def test_a_lookup_falls_back_to_the_bucket_after_a_local_deletion() -> None:
    async def test(partition: Partition, remote: Remote) -> None:
        def local_retention() -> None:
            partition.log.advance_start(8)

        remote.meanwhile = local_retention
        partition.raise_log_start(3)
        assert await partition.offset_for_timestamp(51, COUNT) is None
        assert remote.ends == [LOCAL_START, 8]

    run(test)


def test_lookups_find_a_record_that_is_offloaded_during_the_local_search(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    when_cached = Log.when_cached

    async def after_local_retention(log: Log, read: Callable[[], Any]) -> Any:
        log.advance_start(8)
        return await when_cached(log, read)

    monkeypatch.setattr(Log, "when_cached", after_local_retention)
    monkeypatch.setattr(Remote, "_records", lambda _, end: [OffsetAt(n, n, 1) for n in range(end)])
    assert asyncio.run(led()[0].offset_for_timestamp(7, COUNT)) == (7, 7, 1)
    assert asyncio.run(led()[0].max_timestamp(8)) == (7, 7, 1)


def test_a_bucket_outage_returns_a_retriable_error() -> None:
    async def test(partition: Partition, remote: Remote) -> None:
        remote.away = True
        for ask in (partition.offset_for_timestamp(0, COUNT), partition.max_timestamp(COUNT)):
            with pytest.raises(KafkaError) as caught:
                await ask
            assert caught.value.code is ErrorCode.KAFKA_STORAGE_ERROR

    run(test)


def test_delete_records_completes_when_the_bucket_confirms_it() -> None:
    async def test(partition: Partition, remote: Remote) -> None:
        tier = partition.tier
        assert tier is not None
        told: list[int] = []
        tier.require_leading().on_log_start_requested = lambda: told.append(
            tier.require_leading().wanted_log_start
        )
        deletion = asyncio.ensure_future(partition.delete_records(4))
        await asyncio.sleep(0)
        assert (told, partition.log_start_offset) == ([4], 0), "who is deposed must not have deleted anything"
        partition.raise_log_start(3)
        await asyncio.sleep(0)
        assert not deletion.done()
        partition.raise_log_start(4)
        assert await deletion == 4
        assert (partition.log.start_offset, partition.log.epochs.entries) == (LOCAL_START, [(1, 4)])

    run(test)


def test_deletions_are_authorized_only_below_the_end_of_a_loaded_manifest() -> None:
    partition, _ = led()
    assert partition.tier is not None
    with pytest.raises(AssertionError):
        partition.tier.authorize(9, "key")
    partition.tier.begin_leading()
    with pytest.raises(AssertionError):
        partition.tier.authorize(7, "key")


def followed() -> PartitionTier:
    """Return the tier of a log [20, 120) in segments of 10 records, of which the bucket has all below 100."""
    log = Log.open(SimDisk(), "t-0", LogConfig(segment_bytes=700), now_ms=NOW_MS, clean=False)
    partition = Partition("t", bytes(16), 0, log, FlushMode.REPLICATED, 0)
    lead_alone(partition, 1)
    for number in range(120):
        partition.stage(
            cast("Any", Waiter()),
            new_result(0),
            memoryview(bytearray(build_batch([Record(value=b"v")]))),
            NOW_MS,
        )
        partition.write_staged()
        if number % 10 == 9:
            log.roll(NOW_MS)
    tier = partition.start_tiering()
    tier.require_leading().remote = cast("Any", SimpleNamespace(end_offset=100))
    tier.authorize(100, "key")
    log.advance_start(20)
    return tier


@pytest.mark.parametrize(
    ("fetch_offset", "epoch", "is_added", "moves"),
    [
        (0, -1, False, True),
        (19, 1, False, True),
        (100, -1, False, True),
        (101, -1, False, False),
        (30, 1, False, True),
        (70, 1, False, False),
        (70, 1, True, True),
        (89, 1, True, True),
        (95, 1, True, True),
        (100, 1, True, False),
        (110, 1, True, False),
    ],
)
def test_which_followers_restart_at_the_bucket_end(
    fetch_offset: int, epoch: int, *, is_added: bool, moves: bool
) -> None:
    """New replicas always do; one that returns does if it lacks more than it keeps."""
    assert followed().has_moved(fetch_offset, epoch, is_added=is_added) is moves


def test_a_restarting_follower_waits_until_its_start_is_computed() -> None:
    tier = followed()
    ready: list[bool] = []
    tier.require_leading().on_new_replica = lambda: bool(ready)
    with pytest.raises(KafkaError) as caught:
        tier.has_moved(0, -1)
    assert caught.value.code is ErrorCode.UNKNOWN_LEADER_EPOCH
    assert not tier.has_moved(100, 1, is_added=True), "who has enough does not wait"
    ready.append(True)
    assert tier.has_moved(0, -1), "it asks the bucket"
    tier.require_leading().start = TierStart(90, ((1, 0),), b"")
    assert tier.has_moved(0, -1)
    assert tier.has_moved(90, -1), "it has to learn the epochs"
    assert not tier.has_moved(90, 1, is_added=True), "it is there"
    assert tier.restart_update.start == tier.require_leading().start
    assert tier.follower_update.start is None, "others need not know"


def test_without_a_manifest_only_replicas_that_are_added_wait() -> None:
    tier = followed()
    tier.begin_leading()
    asked: list[int] = []
    tier.require_leading().on_new_replica = lambda: asked.append(1) is None
    assert not tier.has_moved(30, -1), "the followers of a new topic are not held up"
    assert asked == []
    tier.require_leading().start = TierStart(20, (), b"")
    assert not tier.has_moved(20, -1, is_added=True)
    assert tier.has_moved(19, -1)
    assert len(asked) == 2
    tier.require_leading().start = None
    assert not tier.has_moved(20, -1, is_added=True), "nothing is better than to copy what is here"


@pytest.mark.parametrize("start", [TierStart(20, ((1, 0),), b""), None], ids=["sent", "only in the bucket"])
@pytest.mark.parametrize("fetch_offset", [20, 30, 110])
def test_an_uninitialized_follower_never_skips_records_without_their_state(fetch_offset, start) -> None:
    tier = followed()
    tier.begin_leading()
    tier.require_leading().on_new_replica, tier.require_leading().start = lambda: True, start
    assert tier.has_moved(fetch_offset, -1, is_uninitialized=True)
