"""The check that judges histories of two controllers rejects illegal transitions."""

import dataclasses
from typing import Any

import pytest
from tests.harness.histories.two_controllers import check_history

from strandline_cluster.model import PartitionSet


def test_the_check_detects_illegal_transitions() -> None:
    part = PartitionSet.from_object(
        {
            "metadata": {"name": "p", "uid": "u", "resourceVersion": "1"},
            "spec": {
                "topicId": "00000000-0000-4000-8000-0000000000aa",
                "topicName": "orders",
                "slice": 0,
                "topicEpoch": 0,
                "partitions": [_object(leader=0, epoch=1)],
            },
        }
    )

    def then(**changes: Any) -> PartitionSet:
        state = dataclasses.replace(part.partitions[0], **changes)
        return dataclasses.replace(part, partitions=(state,), resource_version="2")

    check_history([part, then(partition_epoch=2, leader_epoch=2, leader_incarnation="b")])
    for bad in (
        then(leader_incarnation="b", partition_epoch=2),
        then(leader_epoch=0, partition_epoch=2),
        then(isr=part.partitions[0].isr[:0], partition_epoch=2),
        then(leader=5, leader_epoch=2, partition_epoch=2),
        dataclasses.replace(part, partitions=(), resource_version="2"),
    ):
        with pytest.raises(AssertionError):
            check_history([part, bad])


def _object(*, leader: int, epoch: int) -> dict[str, Any]:
    return {
        "replicas": [0, 1],
        "leader": leader,
        "leaderEpoch": epoch,
        "leaderIncarnation": "a",
        "partitionEpoch": 1,
        "isr": [{"broker": 0, "generation": 1}],
    }
