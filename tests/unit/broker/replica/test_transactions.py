"""The last stable offset of a partition: it waits for committed markers, and never falls."""

from typing import Any, cast

import pytest
from tests.harness.log.support import NOW_MS, make_batch, read_all
from tests.harness.replica import transactional
from tests.harness.replica.support import lead_alone, state_of
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.replica.partition import FlushMode, Marker, Partition
from strandline_cluster.model import ReplicaRef
from strandline_protocol.batch import iter_batches, iter_records, read_end_txn_marker
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.produce import ProduceResult, new_result

PRODUCER = 7


class Waiter:
    """A coordinator that writes a marker."""

    acks = -1
    waits_below_min_isr = True

    def __init__(self) -> None:
        self.done = 0

    def partition_done(self, row: ProduceResult) -> None:
        self.done += 1


class Replica:
    """A partition on a simulated disk, alone or with a follower whose fetches count."""

    def __init__(self, disk: SimDisk | None = None, *, followers: int = 0, high_watermark: int = 0) -> None:
        self.disk = disk or SimDisk()
        log = Log.open(self.disk, "t-0", LogConfig(), now_ms=NOW_MS, clean=False)
        self.partition = Partition("t", bytes(16), 0, log, FlushMode.REPLICATED, high_watermark)
        members = [(number, 1) for number in range(followers + 1)]
        self.partition.lead(ReplicaRef(0, 1), state_of(*members), 1, 0.0)

    def write(self, sequence: int = 0, *, epoch: int = 0, producer_id: int = PRODUCER) -> None:
        batch = memoryview(make_batch(producer=(producer_id, epoch, sequence), transactional=True))
        verification = self.partition.verify(producer_id, epoch, sequence)
        self.partition.stage(cast("Any", Waiter()), new_result(0), batch, NOW_MS, None, verification)
        self.partition.write_staged()

    def end(
        self, *, epoch: int = 0, coordinator: int = 0, committed: bool = True, version: int = 1
    ) -> Waiter:
        waiter = Waiter()
        marker = Marker(PRODUCER, epoch, coordinator, committed, version)
        self.partition.write_marker(cast("Any", waiter), new_result(0), marker, NOW_MS)
        self.partition.write_staged()
        return waiter

    def fetched(self, offset: int) -> None:
        self.partition.follower_fetched(1, 1, offset, 0, 0.0)

    @property
    def stable(self) -> int:
        return self.partition.last_stable_offset


def test_a_marker_counts_when_it_is_committed() -> None:
    replica = Replica(followers=1)
    replica.fetched(0)
    replica.write()
    replica.fetched(1)
    assert (replica.stable, replica.partition.high_watermark) == (0, 1)
    waiter = replica.end()
    assert (replica.stable, waiter.done) == (0, 0), "a new leader may not have the marker"
    replica.fetched(2)
    assert (replica.stable, waiter.done) == (2, 1)


def test_a_marker_of_a_former_coordinator_ends_nothing() -> None:
    replica = Replica()
    replica.write()
    replica.end(coordinator=6)
    replica.write(1)
    with pytest.raises(KafkaError) as refusal:
        replica.end(coordinator=5)
    assert refusal.value.code is ErrorCode.TRANSACTION_COORDINATOR_FENCED
    assert replica.stable == 2
    replica.end(coordinator=6)
    assert replica.stable == 4


def test_an_old_coordinator_is_still_fenced_after_a_restart() -> None:
    disk = SimDisk()
    replica = Replica(disk)
    replica.write()
    replica.end(coordinator=6)
    replica.partition.log.close()
    again = Replica(disk, high_watermark=2)
    again.write(1)
    with pytest.raises(KafkaError) as refusal:
        again.end(coordinator=5)
    assert refusal.value.code is ErrorCode.TRANSACTION_COORDINATOR_FENCED


def test_markers_of_version_2_end_only_transactions_of_older_epochs() -> None:
    replica = Replica()
    replica.write()
    replica.end(epoch=1, version=2)
    assert replica.stable == 2
    replica.end(epoch=1, version=2)
    assert replica.stable == 3, "the answer to the first was lost, so it was sent again"
    replica.write(epoch=1)
    with pytest.raises(KafkaError) as refusal:
        replica.end(epoch=1, version=2)
    assert refusal.value.code is ErrorCode.INVALID_PRODUCER_EPOCH
    with pytest.raises(KafkaError) as refusal:
        replica.end(epoch=0)
    assert refusal.value.code is ErrorCode.INVALID_PRODUCER_EPOCH
    assert replica.stable == 3


def test_the_stable_offset_never_lies_below_the_log_start() -> None:
    replica = Replica()
    for sequence in range(4):
        replica.write(sequence)
    assert replica.stable == 0
    replica.partition.raise_log_start(3)
    assert replica.stable == 3
    replica.end(committed=False)
    assert replica.stable == 5
    found = replica.partition.log.aborted_transactions(3, 5)
    assert [(one.first_offset, one.last_offset) for one in found] == [(0, 4)], "its last record is still here"


def test_markers_have_kafkas_format() -> None:
    replica = Replica()
    replica.write()
    replica.end(epoch=3, coordinator=9, committed=False)
    data = read_all(replica.partition.log)
    position, header = list(iter_batches(data))[-1]
    assert header.is_control
    assert header.is_transactional
    assert (header.producer_id, header.producer_epoch, header.base_sequence) == (PRODUCER, 3, -1)
    (record,) = iter_records(data[position:])
    assert read_end_txn_marker(record) == (False, 9)


def test_a_follower_knows_the_stable_offset() -> None:
    leader = Replica()
    follower_log = Log.open(SimDisk(), "t-0", LogConfig(), now_ms=NOW_MS, clean=False)
    follower = Partition("t", bytes(16), 0, follower_log, FlushMode.REPLICATED, 0)
    leader.write()
    leader.write(producer_id=8)
    leader.end(committed=False)
    follower.append_from_leader(memoryview(bytearray(read_all(leader.partition.log))), NOW_MS)
    follower.learn_from_leader(2, 0)
    assert follower.last_stable_offset == 0
    follower.learn_from_leader(3, 0)
    assert follower.last_stable_offset == 1 == leader.stable
    assert follower.log.aborted_transactions(0, 3) == leader.partition.log.aborted_transactions(0, 3)


def test_a_failed_write_rolls_back_the_transaction_state() -> None:
    replica = Replica()
    replica.write()
    log = replica.partition.log
    log.stage_marker(
        1, NOW_MS, producer_id=PRODUCER, producer_epoch=0, coordinator_epoch=0, committed=False, transaction_version=1
    )  # fmt: skip
    verification = log.producers.verify(9, 0, 0, bumps_epoch=False)
    log.stage(memoryview(make_batch(producer=(9, 0, 0), transactional=True)), 1, NOW_MS, None, verification)
    log.failed = "for a test"
    with pytest.raises(KafkaError):
        log.write_staged()
    log.failed = ""
    assert replica.stable == 0
    assert log.aborted_transactions(0, 9) == []
    replica.end()
    assert replica.stable == 2


def test_many_transactions_in_any_order() -> None:
    replica = Replica()
    for producer_id in range(50):
        replica.write(producer_id=producer_id)
    for count, producer_id in enumerate(reversed(range(50))):
        assert replica.stable == 0, count
        waiter: Any = Waiter()
        replica.partition.write_marker(waiter, new_result(0), Marker(producer_id, 0, 0, True, 1), NOW_MS)
        replica.partition.write_staged()
    assert replica.stable == 100


def test_leading_alone_again_keeps_open_transactions() -> None:
    disk = SimDisk()
    replica = Replica(disk)
    replica.write()
    replica.partition.log.close()
    again = Replica(disk, high_watermark=1)
    assert again.stable == 0
    lead_alone(again.partition, 2)
    again.end()
    assert again.stable == 2


@pytest.mark.parametrize("continues", [False, True])
@pytest.mark.parametrize("committed", [False, True])
def test_a_replica_that_never_saw_the_deleted_start_of_a_transaction_returns_the_same_records(
    continues: bool, committed: bool
) -> None:
    def visible(partition: Partition) -> list[bytes | None]:
        return [
            value for _, value in transactional.read_committed(partition.log, 1, partition.last_stable_offset)
        ]

    old, new = Replica().partition, Replica().partition
    transactional.write(old, [b"deleted"], (PRODUCER, 0, 0))
    transactional.write(old, [b"plain"])
    if continues:
        transactional.write(old, [b"open"], (PRODUCER, 0, 1))
    old.raise_log_start(1)
    new.resign(0, old.leader_epoch)
    new.start_over(1)
    new.append_from_leader(memoryview(old.read_for_follower(1, 1 << 20, min_one_batch=True).read()), NOW_MS)
    new.learn_from_leader(old.high_watermark, 1)
    assert (old.last_stable_offset, new.last_stable_offset) == (1, 2)
    assert (visible(old), visible(new)) == ([], [b"plain"])

    # Either replica may be the leader that writes the marker.
    new.lead(ReplicaRef(0, 1), state_of((0, 1)), 1, 0.0)
    for partition in (old, new):
        transactional.end(partition, PRODUCER, 0, commit=committed)
        assert visible(partition) == ([b"plain", b"open"] if continues and committed else [b"plain"])
