"""Carries out a `DeletionPlan` with DeleteRecords, and reports the outcome of each partition.

Each leader gets its own request, so a deletion can succeed in part. The request names exact offsets, which makes a retry
harmless, unless the topic was deleted and created again. Each attempt therefore checks the topic's id first.
"""

import random
import time
from collections.abc import Mapping
from functools import partial
from typing import Final, NamedTuple

import click

from strandline_cli.client.admin.deletion_plan import DeletionPlan, read_topic
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin, error_of, is_retriable
from strandline_cli.client.positions import Partition
from strandline_client.kafka.requests.topics import delete_records
from strandline_cluster.network.backoff import Backoff
from strandline_protocol.errors import ErrorCode

_RETRY_FOR_S: Final = 30.0
_MAX_PAUSE_S: Final = 1.0
_REQUEST_TIMEOUT_S: Final = 20.0
# The response of DeleteRecords has no error message.
_EXPLANATIONS: Final = {
    ErrorCode.POLICY_VIOLATION: "the topic's cleanup.policy or the Cluster's spec.kafkaAdmin forbids it",
    ErrorCode.REQUEST_TIMED_OUT: (
        "it waits for a replica, the bucket, or a restore point that an open transaction delays; see: strandline status"
    ),
    ErrorCode.OFFSET_OUT_OF_RANGE: "the partition now ends before that offset; check it with: strandline describe",
}


class TopicReplacedError(click.ClickException):
    """The plan's offsets belong to an earlier topic of the same name."""


class Failure(NamedTuple):
    """Why a partition's leader has not confirmed the deletion."""

    reason: str
    may_be_deleted: bool
    """A leader advances its log start before it waits for the replicas, so a temporary error proves nothing."""


def delete_planned(protocol: ProtocolAdmin, plan: DeletionPlan) -> dict[Partition, Failure]:
    """Delete the plan's records, and return the partitions that have failed. Raises TopicReplacedError."""
    pending = plan.new_starts
    failures: dict[Partition, Failure] = {}
    deadline = time.monotonic() + _RETRY_FOR_S
    backoff = Backoff(random.SystemRandom(), cap_s=_MAX_PAUSE_S)
    while True:
        errors = _attempt(protocol, plan, pending)
        for partition in pending.keys() - errors.keys():
            failures.pop(partition, None)
        for partition, error in errors.items():
            is_retry = partition in failures
            failures[partition] = Failure(error.message, may_be_deleted=is_retry or is_retriable(error))
        pending = {
            partition: pending[partition] for partition, error in errors.items() if is_retriable(error)
        }
        if not pending or time.monotonic() >= deadline:
            return failures
        time.sleep(backoff.next_s())


def _attempt(
    protocol: ProtocolAdmin, plan: DeletionPlan, new_starts: Mapping[Partition, int]
) -> dict[Partition, click.ClickException]:
    """Send one request to each current leader, and return the errors."""
    try:
        topic = read_topic(protocol, plan.topic)
    except click.ClickException as error:
        return dict.fromkeys(new_starts, error)
    if topic.id != plan.topic_id:
        raise TopicReplacedError(
            f"topic {plan.topic} was deleted and created again after the preview; the new topic keeps its records"
        )
    leaders = {
        (plan.topic, number): leader.broker for number, leader in topic.leaders.items() if leader.broker >= 0
    }
    errors: dict[Partition, click.ClickException] = {}
    starts_by_leader: dict[int, dict[Partition, int]] = {}
    for partition, offset in new_starts.items():
        if partition in leaders:
            starts_by_leader.setdefault(leaders[partition], {})[partition] = offset
        else:
            errors[partition] = error_of(ErrorCode.LEADER_NOT_AVAILABLE, None)
    for leader, starts in starts_by_leader.items():
        try:
            codes = request_deletion(protocol, leader, starts)
        except click.ClickException as error:
            errors |= dict.fromkeys(starts, error)
            continue
        for partition in starts:
            if code := codes.get(partition, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION):
                errors[partition] = error_of(code, _EXPLANATIONS.get(code))
    return errors


def request_deletion(
    protocol: ProtocolAdmin,
    leader: int,
    new_starts: Mapping[Partition, int],
    timeout_s: float = _REQUEST_TIMEOUT_S,
) -> dict[Partition, ErrorCode]:
    """Send one DeleteRecords request for partitions of one topic, and return their error codes. Raises ClickException.

    The leader may wait for its followers and its bucket for half of `timeout_s`.
    """
    request = partial(
        delete_records, leader=leader, offsets=new_starts, timeout_ms=round(timeout_s * 1000 / 2)
    )
    results = protocol.call_once(request, leader, timeout_s)
    return {
        key: ErrorCode.NONE if isinstance(result, int) else result.code for key, result in results.items()
    }
