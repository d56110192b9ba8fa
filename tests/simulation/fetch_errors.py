"""Checks that each error of a consumer's fetch has a cause in the schedule."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline_broker.errors import ErrorCode

if TYPE_CHECKING:
    from tests.simulation.journal import Journal, TopicPartition

_STALE_METADATA = (
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.FENCED_LEADER_EPOCH,
    ErrorCode.UNKNOWN_LEADER_EPOCH,
    ErrorCode.OFFSET_NOT_AVAILABLE,
)
_STORAGE_FAULTS = (
    "full-disk", "failing-sync", "hang-disk", "flip-batches", "flip-file", "damage-object", "corrupt-upload",
)  # fmt: skip
"""The steps after which a log can be offline or an object unreadable. Bucket outages are too short to cause an error."""


def check_fetch_error(journal: Journal, partition: TopicPartition, offset: int, error: int) -> None:
    """Report an error that nothing explains. The caller checks OFFSET_OUT_OF_RANGE."""
    journal.count(f"fetch error {error}")
    if error == ErrorCode.OFFSET_OUT_OF_RANGE or error in _STALE_METADATA:
        return
    if error == ErrorCode.KAFKA_STORAGE_ERROR:
        is_being_deleted = offset < journal.delete_requests.get(partition, 0)
        if is_being_deleted or any(journal.counts[f"fault {kind}"] for kind in _STORAGE_FAULTS):
            return
    rule = "corrupt record" if error == ErrorCode.CORRUPT_MESSAGE else "unexplained fetch error"
    journal.violation(rule, f"{partition} offset {offset}: {ErrorCode(error).name}")
