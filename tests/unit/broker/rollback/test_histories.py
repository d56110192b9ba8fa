"""The comparison of a donor's partition with the one in the restored store. Broker 0 is overruled."""

import pytest

from strandline_broker.rollback.histories import has_diverged, recovered_partition
from strandline_cluster.model import PartitionState, ReplicaRef

WITNESSES = (1, 2)
OVERRULED = {ReplicaRef(0, 1)}


def state(isr, elr=(), epoch=5):
    """Return a partition that the first ISR member leads."""
    in_sync, eligible = (tuple(ReplicaRef(broker_id, 1) for broker_id in ids) for ids in (isr, elr))
    return PartitionState((0, 1, 2), in_sync, isr[0], leader_epoch=epoch, partition_epoch=epoch, elr=eligible)


@pytest.mark.parametrize(
    ("known", "stored", "min_isr", "expected"),
    [
        pytest.param(state([1, 2]), state([0]), 1, True, id="led alone"),
        pytest.param(state([1, 2]), state([0], elr=[1]), 2, False, id="too few to acknowledge"),
        pytest.param(state([1, 2]), state([0, 1]), 1, False, id="waited for a witness"),
        pytest.param(state([0]), state([0]), 1, False, id="the only eligible replica in both"),
        pytest.param(state([0, 1]), state([0], epoch=6), 1, False, id="the same leader shrank the ISR"),
    ],
)
def test_histories_diverge_only_if_acknowledged_records_may_be_lost(known, stored, min_isr, expected):
    assert has_diverged(known, stored, min_isr, WITNESSES, OVERRULED) is expected


def test_a_leader_of_both_histories_keeps_its_later_isr():
    assert recovered_partition(state([0, 1]), state([0], epoch=6), WITNESSES) == state([0], epoch=1006)


def test_a_leader_of_the_other_history_is_no_longer_eligible():
    assert recovered_partition(state([1], elr=[0], epoch=7), state([0]), WITNESSES) == state([1], epoch=1007)
