"""Collects the facts that explain a group's lag from the parts of a broker. `coordinator.activity_report` encodes them.

Problems are reported only by their reason, because their texts can name objects that the client may not see.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final
from uuid import UUID

from strandline_broker.api.context import BrokerApi
from strandline_broker.coordinator.activity_report import ActivityReport, Client, Obstacles
from strandline_broker.group.awaited import AwaitedMember
from strandline_broker.problems import Kind
from strandline_cluster.reports.reasons import Reason
from strandline_protocol.errors import KafkaError

if TYPE_CHECKING:
    from strandline_broker.net.connection import Connection
    from strandline_broker.replica.partition import Partition

_BLOCKING_KINDS: Final = (
    Kind.PARTITION_UNAVAILABLE,
    Kind.REQUESTS_FAILING,
    Kind.COORDINATOR_LOADING,
    Kind.DISK_STALLED,
    Kind.AUTHENTICATION_UNAVAILABLE,
    Kind.CERTIFICATE_EXPIRED,
)
"""The problems that can keep a working consumer from fetching or committing."""


def coordinator_activity(broker: BrokerApi, name: str) -> ActivityReport:
    """Return a group's progress and rebalances. The report is empty unless this broker coordinates the group."""
    try:
        shard = broker.groups.shard(name)
    except KafkaError:
        return ActivityReport()
    watcher = broker.groups.activity
    return ActivityReport(
        is_coordinator=True,
        partitions=watcher.partitions(name),
        triggers=watcher.triggers(name),
        cycles=watcher.cycles(name),
        commits=shard.commit_ages(name, broker.clock.now_ms()),
        commit_problem=_write_problem(broker, broker.groups.offsets_partition(name)),
    )


def rebalance_waits(broker: BrokerApi, name: str) -> list[AwaitedMember]:
    """Return the members that a group's rebalance waits for, or none unless this broker coordinates the group."""
    try:
        return broker.groups.shard(name).awaited_members(name, broker.clock.now_ms())
    except KafkaError:
        return []


def _write_problem(broker: BrokerApi, partition: Partition) -> str | None:
    if partition.isr_size < partition.min_isr:
        return Reason.PARTITIONS_UNDER_MIN_ISR.value
    partition_id = UUID(bytes=partition.topic_id), partition.index
    for problem in broker.problems:
        if problem.partition == partition_id and problem.kind in _BLOCKING_KINDS:
            return problem.kind.value
    return None


def broker_obstacles(broker: BrokerApi, requester: Connection, clients: Iterable[Client]) -> Obstacles:
    """Return this broker's problems that affect consumers, and how it has throttled `clients`."""
    obstacles = Obstacles()
    for problem in broker.problems:
        if problem.kind not in _BLOCKING_KINDS:
            continue
        if problem.partition is None:
            obstacles.broker_problem = problem.kind.value
            continue
        topic_id, index = problem.partition
        if topic := broker.view.topic_by_id(topic_id):
            obstacles.partition_problems[topic.topic_name, index] = problem.kind.value
    for client in clients:
        if throttle := broker.quotas.recent_throttle(requester, client.client_id, client.host):
            obstacles.throttles[client] = throttle
    return obstacles
