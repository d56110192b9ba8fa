"""ElectLeaders (key 43), versions 0-2.

Differences from Kafka: a request cannot force an unclean election; the topic's `unclean.leader.election.enable` must allow
it. If it does, the operator elects a leader on its own and the request waits for the result. Otherwise the response is
ELIGIBLE_LEADERS_NOT_AVAILABLE. `Cluster.spec.kafkaAdmin: None` rejects the request with POLICY_VIOLATION.

Version notes: v1 election type (KIP-460), v2 flexible.

There are two types of election:

- A *preferred* election gives the leadership back to a partition's first replica, which must be live and in sync. The
  broker writes the new leader to the cluster store itself (`api.partition_changes`).
- An *unclean* election gives a partition without a leader one that may lack acknowledged records. Only the operator does
  that, so the broker writes nothing and merely waits.

The partitions are grouped by slice, so that each PartitionSet is written only once.
"""

import asyncio
from collections.abc import Iterable, Mapping
from enum import IntEnum
from typing import Any

from strandline_broker.api import topics
from strandline_broker.api.authorization import ALTER_CLUSTER
from strandline_broker.api.brokers import is_live
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.partition_changes import DecidePartition, change_partitions
from strandline_cluster.model import NO_LEADER, PartitionSet, PartitionState
from strandline_cluster.partitions import transitions
from strandline_cluster.partitions.demotions import with_demotion
from strandline_cluster.views.cache import TopicView
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.ELECT_LEADERS

_MAX_WAIT_S = 5.0
"""The longest wait for the operator's unclean elections in one slice, even if the request's timeout is longer."""


class ElectionType(IntEnum):
    """Election types, with their wire values."""

    PREFERRED = 0
    UNCLEAN = 1


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Elect leaders for the named partitions, or for all that need one."""
    body = request.body
    denial = broker.access.denial(request.connection, ALTER_CLUSTER)
    if denial is not None:
        denied_rows = [
            _topic_row(entry.topic, dict.fromkeys(entry.partitions, denial))
            for entry in body.topic_partitions or ()
        ]
        return {"error_code": denial.code, "replica_election_results": denied_rows}
    election_type = getattr(body, "election_type", ElectionType.PREFERRED)
    selects_all = body.topic_partitions is None
    numbers_by_topic = _requested_partitions(broker, body.topic_partitions)
    error = _request_error(broker, election_type)
    if error is not None:
        rows = [_topic_row(name, dict.fromkeys(numbers, error)) for name, numbers in numbers_by_topic.items()]
        return {"error_code": error.code, "replica_election_results": rows}
    timeout_s = min(max(request.timeout_ms, 0) / 1000, _MAX_WAIT_S)
    rows = []
    for name, numbers in numbers_by_topic.items():
        await asyncio.sleep(0)  # yield to other connections between topics
        results = await _elect(broker, name, numbers, ElectionType(election_type), timeout_s)
        if selects_all:
            # A request for all partitions reports only those that needed an election.
            results = {number: result for number, result in results.items() if not _is_not_needed(result)}
            if not results:
                continue
        rows.append(_topic_row(name, results))
    return {"error_code": ErrorCode.NONE, "replica_election_results": rows}


def _requested_partitions(broker: BrokerApi, entries: Iterable[Any] | None) -> dict[str, list[int]]:
    """Return partition indexes by topic name. None selects all partitions of the cluster."""
    if entries is None:
        return {topic.topic_name: list(range(topic.partition_count)) for topic in broker.view.topics.values()}
    requested: dict[str, list[int]] = {}
    for entry in entries:
        requested.setdefault(entry.topic, []).extend(entry.partitions)
    return requested


def _request_error(broker: BrokerApi, election_type: int) -> KafkaError | None:
    """Return the error that applies to the whole request, or None."""
    if election_type not in tuple(ElectionType):
        return KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown election type {election_type}")
    try:
        topics.check_admin(broker.view, "elect partition leaders")
    except KafkaError as error:
        return error
    return None


def _is_not_needed(error: KafkaError | None) -> bool:
    return error is not None and error.code is ErrorCode.ELECTION_NOT_NEEDED


async def _elect(
    broker: BrokerApi, name: str, numbers: Iterable[int], election_type: ElectionType, timeout_s: float
) -> dict[int, KafkaError | None]:
    """Elect leaders for some partitions of one topic. Return the error of each partition, or None for success."""
    topic = broker.view.topic_by_name(name)
    if topic is None:
        unknown = KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"No such topic as {name}")
        return dict.fromkeys(numbers, unknown)
    results: dict[int, KafkaError | None] = {}
    by_slice: dict[int, list[int]] = {}
    for number in numbers:
        state = topic.partition(number)
        if state is None:
            results[number] = KafkaError(
                ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"No such partition as {name}-{number}"
            )
        elif _has_wanted_leader(state, election_type):
            results[number] = KafkaError(
                ErrorCode.ELECTION_NOT_NEEDED, "Leader election not needed for topic partition."
            )
        else:
            partition_set = topic.partition_set(number)
            assert partition_set is not None, "it has the partition"
            by_slice.setdefault(partition_set.slice_index, []).append(number)
    for slice_index, numbers_to_elect in by_slice.items():
        partition_set = topic.slices[slice_index]
        if election_type is ElectionType.PREFERRED:
            results |= await change_partitions(
                broker,
                partition_set,
                dict.fromkeys(numbers_to_elect, _preferred_election(broker)),
                guarded=False,  # `_request_error` has checked the policy, which for elections is the same for all topics
            )
        else:
            results |= await _wait_for_unclean(broker, topic, partition_set, numbers_to_elect, timeout_s)
    return results


def _has_wanted_leader(state: PartitionState, election_type: ElectionType) -> bool:
    """Return whether the partition already has the leader that this type of election aims for."""
    if election_type is ElectionType.PREFERRED:
        return state.leader == state.replicas[0]
    return state.leader != NO_LEADER


def _preferred_election(broker: BrokerApi) -> DecidePartition:
    """Return the callback that makes a partition's first replica its leader."""
    live_brokers = {
        broker_id: with_demotion(lease.identity, broker.view.state)
        for broker_id, lease in broker.view.leases.items()
        if is_live(lease)
    }

    def decide(partition_set: PartitionSet, number: int) -> PartitionState:
        state = partition_set.partition(number)
        preferred = state.replicas[0]
        if state.leader == preferred:
            return state
        # The ISR records the generation of each replica's log. A broker whose log has another generation may have lost
        # acknowledged records since, so its id in the ISR is not enough.
        may_lead = any(
            ref.broker_id == preferred and transitions.RULES.generation_matches(ref, live_brokers)
            for ref in state.isr
        )
        if preferred in live_brokers and live_brokers[preferred].demoted:
            raise KafkaError(
                ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE,
                f"Broker {preferred} is demoted; the Cluster's condition BrokerDemoted has the cause.",
            )
        if not may_lead or live_brokers[preferred].draining:
            raise KafkaError(
                ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE,
                f"Broker {preferred} is offline, shutting down or not in sync.",
            )
        election = transitions.elect(
            state, live=live_brokers, min_isr=partition_set.min_insync_replicas, prefer_first=True
        )
        assert election.state.leader == preferred, "it is the first of the candidates"
        return election.state

    return decide


async def _wait_for_unclean(
    broker: BrokerApi, topic: TopicView, partition_set: PartitionSet, numbers: list[int], timeout_s: float
) -> dict[int, KafkaError | None]:
    """Wait for the operator to elect unclean leaders, and return the error of each partition, or None if it has a leader.

    If the topic forbids unclean elections, the operator will not act. The function then returns at once, with a message
    that tells the administrator what to do.
    """

    def has_leader(number: int) -> bool:
        state = broker.view.partition(topic.topic_name, number)
        return state is not None and state.leader != NO_LEADER

    if partition_set.unclean_leader_election:
        message = "No replica of the partition is online."
        try:
            await broker.view.wait_until(lambda _: all(map(has_leader, numbers)), timeout_s)
        except TimeoutError:
            pass  # the partitions that still have no leader get the error
    else:
        message = (
            "No in-sync replica is online. Set unclean.leader.election.enable=true on the topic to accept the loss of "
            "records, or bring a replica's broker back."
        )
    error = KafkaError(ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE, message)
    return {number: None if has_leader(number) else error for number in numbers}


def _topic_row(topic: str, results: Mapping[int, KafkaError | None]) -> dict[str, Any]:
    partitions = [_partition_row(number, error) for number, error in sorted(results.items())]
    return {"topic": topic, "partition_result": partitions}


def _partition_row(number: int, error: KafkaError | None) -> dict[str, Any]:
    if error is None:
        return {"partition_id": number, "error_code": ErrorCode.NONE, "error_message": None}
    return {"partition_id": number, "error_code": error.code, "error_message": error.message or None}
