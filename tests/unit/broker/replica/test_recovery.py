"""The leader of a recovering partition: its restrictions until recovery ends, and how it resets its log."""

from typing import Any, cast

import pytest
from tests.harness.replica.support import state_of
from tests.harness.replica.tiered_support import NOW_MS, PER_BATCH, Waiter, append, led

from strandline_broker.log.producers import ProducerEntry
from strandline_broker.replica.partition import Alignment, Partition, required_alignment
from strandline_broker.replica.remote import TrailerState
from strandline_cluster.model import ReplicaRef
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.produce import new_result

OWN = ReplicaRef(0, 1)


def lead(
    partition: Partition, alignment: Alignment, *isr: int, epoch: int = 2, recovering: bool = True
) -> None:
    state = state_of(*((broker_id, 1) for broker_id in (isr or (0,))), epoch=epoch, recovering=recovering)
    partition.lead(OWN, state, 1, 0.0, alignment=alignment)


def to_do(partition: Partition) -> Alignment:
    return partition.alignment


def may_tell(partition: Partition) -> bool:
    return partition.may_end_recovering


def refused(partition: Partition) -> ErrorCode:
    batch = build_batch([Record(value=b"v")])
    with pytest.raises(KafkaError) as caught:
        partition.stage(cast("Any", Waiter()), new_result(0), memoryview(bytearray(batch)), NOW_MS)
    return caught.value.code


@pytest.mark.parametrize(
    ("recovering", "has_bucket", "is_tiered", "has_group_offsets", "expected"),
    [
        (False, True, True, False, Alignment.NONE),
        (True, True, True, False, Alignment.LOG),
        (True, False, True, False, Alignment.NONE),
        (True, True, False, False, Alignment.NONE),
        (True, True, False, True, Alignment.OFFSETS),
        (True, False, False, True, Alignment.NONE),
    ],
)
def test_the_required_kind_of_recovery(
    recovering: bool, has_bucket: bool, is_tiered: bool, has_group_offsets: bool, expected: Alignment
) -> None:
    state = state_of((0, 1), recovering=recovering)
    found = required_alignment(
        state, has_bucket=has_bucket, may_have_uploads=is_tiered, has_group_offsets=has_group_offsets
    )
    assert found is expected


def test_a_leader_that_has_to_recover_its_log_serves_and_takes_nothing() -> None:
    partition = led(5)
    lead(partition, Alignment.LOG, 0, 1)
    end = partition.log.end_offset
    assert refused(partition) is ErrorCode.NOT_LEADER_OR_FOLLOWER
    for epoch in (-1, 2):
        with pytest.raises(KafkaError) as caught:
            partition.check_leader(epoch)
        assert caught.value.code is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert partition.log.end_offset == end
    partition.finish_alignment()
    partition.check_leader(2)
    append(partition, 5, 1)
    assert partition.log.end_offset == end + PER_BATCH


def test_the_high_watermark_is_frozen_during_log_recovery() -> None:
    partition = led(5)
    partition.high_watermark = 6
    lead(partition, Alignment.LOG)
    partition.synced()
    partition.advance_high_watermark()
    assert partition.high_watermark == 6
    partition.finish_alignment()
    assert partition.high_watermark == partition.log.end_offset


@pytest.mark.parametrize("alignment", [Alignment.NONE, Alignment.OFFSETS])
def test_a_leader_without_log_recovery_accepts_records_immediately(alignment: Alignment) -> None:
    partition = led(5)
    lead(partition, alignment)
    partition.check_leader(2)
    append(partition, 5, 1)
    assert partition.high_watermark == partition.log.end_offset == 6 * PER_BATCH


def test_within_an_epoch_a_recovery_only_ends() -> None:
    partition = led(5)
    told: list[str] = []
    partition._on_store_update = lambda: told.append("recovered")
    lead(partition, Alignment.LOG)
    lead(partition, Alignment.LOG)
    assert to_do(partition) is Alignment.LOG
    lead(partition, Alignment.NONE, recovering=False)
    assert to_do(partition) is Alignment.NONE
    lead(partition, Alignment.LOG)
    assert to_do(partition) is Alignment.NONE
    lead(partition, Alignment.LOG, epoch=3)
    assert to_do(partition) is Alignment.LOG
    partition.resign(1, 4)
    assert to_do(partition) is Alignment.NONE
    assert told == ["recovered"]


def test_recovery_may_be_reported_once_the_isr_has_the_recovered_records() -> None:
    partition = led(5)
    lead(partition, Alignment.LOG, 0, 1)
    assert not may_tell(partition)
    partition.start_over(40)
    partition.finish_alignment()
    assert not may_tell(partition), "nothing is known of broker 1"
    partition.follower_fetched(1, 1, 12, 0, 1.0)
    assert not may_tell(partition)
    partition.follower_fetched(1, 1, 40, 40, 2.0)
    assert may_tell(partition)
    lead(partition, Alignment.NONE, 0, 1, recovering=False)
    assert not may_tell(partition), "it knows"


def test_recovery_is_not_reported_while_the_elr_has_members() -> None:
    partition = led(5)
    told: list[int] = []
    partition._on_store_update = lambda: told.append(partition.high_watermark)
    alone = state_of((0, 1), epoch=2, replicas=(0, 1), recovering=True)
    partition.lead(OWN, alone, 2, 0.0, alignment=Alignment.LOG)
    partition.start_over(40)
    partition.finish_alignment()
    partition.follower_fetched(1, 1, 40, 40, 1.0)
    assert not may_tell(partition), "below its minimum: who was in sync before stays eligible"
    assert not told
    partition.lead(OWN, state_of((0, 1), (1, 1), epoch=2, partition_epoch=1, recovering=True), 2, 2.0)
    assert may_tell(partition)
    assert told == [40]


def test_a_leader_resets_its_log_within_its_epoch_and_keeps_the_epoch_history() -> None:
    partition = led(5)
    lead(partition, Alignment.LOG)
    partition.start_over(40, TrailerState([(0, 0), (1, 30)], [ProducerEntry(9, 3, last_timestamp=NOW_MS)]))
    log, leadership = partition.log, partition.leadership
    assert leadership is not None
    assert (log.start_offset, log.end_offset, partition.high_watermark) == (40, 40, 40)
    assert leadership.epoch_start == 40
    assert log.epochs.entries[-1] == (2, 40)
    assert [entry.producer_id for entry in log.producers] == [9]
    assert partition.diverging_epoch(1, 45) == (1, 40), "a follower that has more is cut there"
    partition.finish_alignment()
    append(partition, 0, 1)
    assert partition.high_watermark == 40 + PER_BATCH
