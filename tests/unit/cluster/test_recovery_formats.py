"""The stored forms of a recovery in format version 7."""

from strandline_cluster.model import (
    PARTITION_SET,
    BrokerLease,
    Donor,
    Evidence,
    FrozenView,
    Hold,
    Recovery,
    RecoveryPhase,
)

FROZEN_VIEW = (
    '{"brokers": [0, 1], "clusterId": "c", "era": 3, "error": "", "evidence": 2, "incident": "r1", "reason": "why", '
    '"versions": {"PartitionSet": 9}}'
)
RECOVERY = (
    '{"chosen": true, "divergence": "", "donors": {"PartitionSet": [1, 3, 9]}, "era": 4, '
    '"hold": {"clusterSpec": {"replicas": 2}, "olderCredentials": false, "recreated": true}, '
    '"incident": "r1", "phase": "Held", "witnesses": [1], "written": ["PartitionSet"]}'
)


def test_a_stored_announcement_is_read():
    assert FrozenView.parse(FROZEN_VIEW) == FrozenView(
        3, "why", Evidence.DIRECT, "r1", {PARTITION_SET: 9}, (0, 1), "c"
    )


def test_a_stored_recovery_is_read():
    assert Recovery.parse(RECOVERY) == Recovery(
        "r1",
        RecoveryPhase.HELD,
        era=4,
        donors={PARTITION_SET: Donor(1, 3, 9)},
        written=(PARTITION_SET,),
        witnesses=(1,),
        is_chosen=True,
        hold=Hold({"replicas": 2}, is_recreated=True),
    )


def test_an_earlier_version_that_takes_a_lease_over_inherits_no_stamp_or_announcement():
    lease = BrokerLease(0, "a", 1, {}, format_version=7, stamp=5, volume_id="v", frozen=FrozenView(0, "why"))
    obj = lease.to_object()
    assert BrokerLease.from_object(obj) == lease
    obj["spec"]["leaseTransitions"] += 1
    taken_over = BrokerLease.from_object(obj)
    assert (taken_over.stamp, taken_over.volume_id, taken_over.frozen) == (0, "", None)
