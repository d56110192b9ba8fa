"""All in-sync replicas of a compacted partition give the same `read_committed` view, whatever the cleaner removed."""

import contextlib
import logging
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.partition_probes import probed
from tests.harness.brokers.trio import TOPIC, Trio, trio
from tests.harness.log.cleaner_support import batches_of, contents, keyed
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.log.compaction.cleaner_worker import InlineWorker
from strandline_broker.replica import compaction
from strandline_broker.replica.probe import PartitionProbe
from strandline_broker.server.cleaning import CleaningService
from strandline_protocol.batch import iter_records

CONFIG = {
    "cleanup.policy": "compact",
    "delete.retention.ms": "0",
    "min.cleanable.dirty.ratio": "0",
    "min.insync.replicas": "1",
    "unclean.leader.election.enable": "true",
}


class Replicas(PartitionProbe):
    """A compacted partition on three brokers. The test decides when each cleaner runs and how far a follower may copy."""

    def __init__(self, three: Trio, monkeypatch: pytest.MonkeyPatch) -> None:
        self.three = three
        self.paused_at: dict[int, int] = {}
        """By broker id: the log end from which the leader sends no more records."""
        self._monkeypatch = monkeypatch

    def follower_delay_s(self, partition, replica_id):
        end = partition.leadership.followers[replica_id].log_end
        return 0.01 if end >= self.paused_at.get(replica_id, end + 1) else 0.0

    @property
    def leader_id(self) -> int:
        return self.three.leader().config.broker_id

    def roles(self) -> tuple[int, int, int]:
        """Return the leader and the two followers."""
        return self.leader_id, *sorted({0, 1, 2} - {self.leader_id})

    def log(self, broker_id):
        return self.three.partition(broker_id).log

    def restarts(self, broker_id: int) -> int:
        return self.three.brokers[broker_id].replication.fetchers.counters.compaction_restarts

    def stop_waiting_for_followers(self) -> None:
        self._monkeypatch.setattr(compaction, "_waits_until", lambda *_: float("-inf"))

    async def put(self, key: bytes, value: bytes | None, *, producer_id: int | None = None) -> None:
        """Append one record on the leader, in a transaction if there is a producer, and wait until it is committed."""
        broker = self.three.leader()
        partition = self.three.partition(self.leader_id)
        now_ms = broker.clock.now_ms()
        producer = verification = None
        if producer_id is not None:
            producer, verification = (producer_id, 0, 0), partition.verify(producer_id, 0, 0)
        batch = keyed([(key, value)], timestamp=now_ms, producer=producer, transactional=producer is not None)
        partition.log.stage(memoryview(batch), partition.leader_epoch, now_ms, None, verification)
        await self._commit()

    async def end_transaction(self, producer_id: int, *, committed: bool) -> None:
        partition = self.three.partition(self.leader_id)
        partition.log.stage_marker(
            partition.leader_epoch,
            self.three.leader().clock.now_ms(),
            producer_id=producer_id,
            producer_epoch=1,
            coordinator_epoch=0,
            committed=committed,
            transaction_version=2,
        )
        await self._commit()

    async def _commit(self) -> None:
        partition = self.three.partition(self.leader_id)
        partition.write_staged()
        partition.log.sync_soon()
        await until(lambda: partition.high_watermark == partition.log.end_offset)

    async def clean(self, broker_id: int, rounds: int = 3) -> None:
        """Clean a replica. Three rounds remove records, then set delete horizons, then remove what has expired."""
        broker, partition = self.three.brokers[broker_id], self.three.partition(broker_id)
        for _ in range(rounds):
            await self.put(b"filler", b"x")
            end = self.log(self.leader_id).end_offset
            await until(lambda end=end: partition.high_watermark == end)
            partition.log.roll(broker.clock.now_ms())
            partition.log.sync()
            assert await broker.cleaning.cleaner.clean_once()

    async def crash(self, broker_id: int) -> None:
        await self.three.crash(broker_id)
        await until(lambda: self.three.leader() is not None and broker_id not in self.three.isr())

    async def start(self, broker_id: int, *, paused_at: int) -> None:
        """Start a broker and let it copy until its log reaches an offset."""
        self.paused_at[broker_id] = paused_at
        await self.three.start(broker_id)
        followers = self.three.partition(self.leader_id).leadership.followers
        await until(lambda: broker_id in followers and followers[broker_id].log_end >= paused_at)

    def has_tombstone(self, broker_id: int) -> bool:
        return any(record.value is None for record in contents(self.log(broker_id)))

    def view(self, broker_id: int) -> dict[bytes, bytes]:
        """Replay a replica as a `read_committed` consumer does."""
        partition = self.three.partition(broker_id)
        assert partition.last_stable_offset == partition.log.end_offset, "a transaction looks open"
        aborted = partition.log.aborted_transactions(0, partition.log.end_offset)
        values = {}
        for header, batch in batches_of(partition.log):
            if not header.is_control and all(one.producer_id != header.producer_id for one in aborted):
                values.update((record.key, record.value) for record in iter_records(batch))
        return {key: value for key, value in values.items() if value is not None and key != b"filler"}

    async def assert_views(self, expected: dict[bytes, bytes]) -> None:
        self.paused_at.clear()
        await self.three.in_sync(len(self.three.brokers))
        end = self.log(self.leader_id).end_offset
        await until(
            lambda: all(self.three.partition(one).high_watermark == end for one in self.three.brokers)
        )
        assert {one: self.view(one) for one in self.three.brokers} == dict.fromkeys(
            self.three.brokers, expected
        )


@contextlib.asynccontextmanager
async def replicas(
    directory: Path, monkeypatch: pytest.MonkeyPatch, **config: str
) -> AsyncIterator[Replicas]:
    monkeypatch.setattr(CleaningService, "_make_worker", lambda self, _: InlineWorker(self._disk))
    async with trio(directory, log_cleaner_backoff_ms="3600000", replica_fetch_max_bytes="1") as three:
        topic = Replicas(three, monkeypatch)
        with probed(topic):
            await three.made.create_topic(TOPIC, config={**CONFIG, **config}, replicas=3)
            await three.in_sync(3)
            yield topic


@pytest.mark.parametrize("policy", ["compact", "compact,delete"])
@pytest.mark.parametrize("leader_fails", [False, True])
def test_a_follower_that_missed_a_tombstone_starts_over(tmp_path, monkeypatch, caplog, policy, leader_fails):
    async def scenario():
        async with replicas(tmp_path, monkeypatch, **{"cleanup.policy": policy}) as topic:
            leader, offline, other = topic.roles()
            await topic.put(b"deleted", b"1")
            await topic.put(b"kept", b"2")
            await topic.crash(offline)
            await topic.put(b"deleted", None)
            topic.stop_waiting_for_followers()
            await topic.clean(other)
            assert topic.has_tombstone(other), "a follower waits for its leader"
            await topic.clean(leader)
            await topic.clean(other)
            assert not topic.has_tombstone(leader)
            assert not topic.has_tombstone(other)
            if leader_fails:
                await topic.crash(leader)
                await topic.three.crash(other)
                await topic.three.start(other)
            await topic.three.start(offline)
            await topic.assert_views({b"kept": b"2"})
            assert {one for one in topic.three.brokers if topic.restarts(one)} == {offline}
            assert topic.restarts(offline) == 1

    run_on_virtual_time(scenario())
    assert "copying the partition again" in caplog.text


@pytest.mark.parametrize("committed", [False, True])
async def test_a_follower_that_missed_a_marker_starts_over(tmp_path, monkeypatch, committed):
    async with replicas(tmp_path, monkeypatch) as topic:
        leader, offline, _ = topic.roles()
        await topic.put(b"key", b"in a transaction", producer_id=7)
        await topic.crash(offline)
        await topic.end_transaction(7, committed=committed)
        await topic.put(b"key", b"later")
        topic.stop_waiting_for_followers()
        await topic.clean(leader)
        assert [record.key for record in contents(topic.log(leader))] == [b"key", b"filler"]
        await topic.three.start(offline)
        await topic.assert_views({b"key": b"later"})


def test_the_leader_keeps_tombstones_for_a_follower_that_restarts(tmp_path, monkeypatch, caplog):
    async def scenario():
        monkeypatch.setattr(compaction, "OFFLINE_TIMEOUT_S", 3600.0)
        async with replicas(tmp_path, monkeypatch) as topic:
            leader, offline, _ = topic.roles()
            await topic.put(b"deleted", b"1")
            await topic.crash(offline)
            await topic.put(b"deleted", None)
            await topic.clean(leader)
            assert [record.value for record in contents(topic.log(leader))] == [None, b"x"]
            assert topic.three.brokers[leader].cleaning.cleaner.metrics.removals_deferred == 2
            assert f"until the replica on broker {offline} catches up" in caplog.text
            await topic.three.start(offline)
            await topic.assert_views({})
            assert topic.restarts(offline) == 0
            await topic.clean(leader, rounds=1)
            assert not topic.has_tombstone(leader)

    with caplog.at_level(logging.INFO, "strandline_broker.log.compaction.cleaner"):
        run_on_virtual_time(scenario())


async def begin_slow_copy(topic: Replicas) -> tuple[int, int, int]:
    """Let a follower with an empty log copy only `first` from a leader that has already removed a tombstone."""
    leader, copier, other = topic.roles()
    await topic.crash(copier)
    await topic.put(b"first", b"1")
    await topic.put(b"replaced", b"old")
    await topic.put(b"replaced", b"new")
    await topic.put(b"gone", None)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(compaction, "OFFLINE_TIMEOUT_S", 0.0)
        await topic.clean(leader)
    assert topic.log(leader).compaction.offsets.removed_below == 4
    await topic.start(copier, paused_at=1)
    return leader, copier, other


@pytest.mark.parametrize("copier_restarts", [False, True])
async def test_a_copy_finishes_while_the_leader_keeps_cleaning(tmp_path, monkeypatch, copier_restarts):
    async with replicas(tmp_path, monkeypatch) as topic:
        leader, copier, _ = await begin_slow_copy(topic)
        await topic.put(b"first", None)
        await topic.clean(leader)
        if copier_restarts:
            await topic.crash(copier)
            await topic.three.start(copier)
        await topic.assert_views({b"replaced": b"new"})
        assert topic.restarts(copier) == 0


async def test_a_stalled_copy_starts_over_if_the_leader_stopped_waiting(tmp_path, monkeypatch):
    async with replicas(tmp_path, monkeypatch) as topic:
        leader, copier, _ = await begin_slow_copy(topic)
        await topic.put(b"first", None)
        topic.stop_waiting_for_followers()
        await topic.clean(leader)
        await topic.assert_views({b"replaced": b"new"})
        assert topic.restarts(copier) == 1


async def test_a_copy_starts_over_when_another_replica_becomes_the_leader(tmp_path, monkeypatch):
    async with replicas(tmp_path, monkeypatch) as topic:
        leader, copier, other = await begin_slow_copy(topic)
        await topic.put(b"first", None)
        await topic.clean(other)
        await topic.crash(leader)
        assert topic.leader_id == other
        await topic.assert_views({b"replaced": b"new"})
        assert (topic.restarts(copier), topic.restarts(other)) == (1, 0)


async def test_an_unclean_election_does_not_leave_a_follower_with_compacted_gaps(tmp_path, monkeypatch):
    async with replicas(tmp_path, monkeypatch) as topic:
        leader, stale, other = topic.roles()
        await topic.put(b"key", b"old")
        await topic.put(b"kept", b"1")
        await topic.crash(stale)
        await topic.crash(other)
        await topic.put(b"key", b"lost")
        await topic.clean(leader, rounds=1)
        await topic.three.crash(leader)
        await topic.three.start(stale)
        await topic.three.in_sync(1)
        await topic.three.start(leader)
        await topic.assert_views({b"key": b"old", b"kept": b"1"})


async def test_followers_start_over_if_an_incomplete_copy_is_elected(tmp_path, monkeypatch):
    async with replicas(tmp_path, monkeypatch) as topic:
        leader, copier, other = topic.roles()
        await topic.crash(copier)
        await topic.put(b"key", b"old")
        await topic.put(b"kept", b"1")
        await topic.put(b"key", b"lost")
        await topic.clean(leader, rounds=1)
        await topic.start(copier, paused_at=2)
        await topic.crash(other)
        await topic.three.crash(leader)
        await until(lambda: topic.three.isr() == (copier,))
        await topic.three.start(other)
        await topic.assert_views({b"kept": b"1"})
