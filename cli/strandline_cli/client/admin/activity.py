"""Reads the facts from which `diagnosis` explains the lag of groups.

| facts | source |
|---|---|
| a consumer group's progress, commits and rebalances | its coordinator |
| a share group's expired locks | every broker, because locks expire on the leaders |
| leaders, replicas and open transactions | Metadata and ListOffsets |
| throttling and problems | the coordinator, and the in-sync replicas of the assigned partitions |

Many groups share these requests. A broker that does not report activity, such as Kafka's, causes no error. The result then
says what is missing.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import click

from strandline_broker.coordinator.activity_report import (
    MAX_CLIENTS,
    ActivityReport,
    Client,
    Obstacles,
    decode_obstacles,
    decode_report,
)
from strandline_broker.group.awaited import AwaitedMember, decode_awaited
from strandline_broker.security.throttles import ANY_HOST, MAX_CLIENT_ID_LENGTH
from strandline_cli.client.admin.group_facts import Activity, BrokerProblem, Replicas, Throttling
from strandline_cli.client.admin.groups import SHARE, Group, Member, PartitionLag
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.connection import TIMEOUT_S
from strandline_cli.client.positions import Partition, known_offsets
from strandline_cli.client.results import NoResponseError
from strandline_client.kafka.model import KeyType
from strandline_client.kafka.requests.configs import Resource
from strandline_cluster.settings.group_config import ACTIVITY_KEY, OBSTACLES_KEY

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient, TopicMetadata  # type: ignore[attr-defined]

_PROBE_TIMEOUT_S: Final = 3.0
_REPORT_TIMEOUT_S: Final = 8.0
_GROUPS_PER_REQUEST: Final = 50


def read_activities(
    admin: AdminClient,
    protocol: ProtocolAdmin,
    groups: Collection[Group],
    progress: Mapping[str, Sequence[PartitionLag]],
) -> dict[str, Activity]:
    """Return what the brokers have measured about each group. `progress` has the groups' rows by name."""
    rows = [row for group in groups for row in progress[group.name]]
    partitions = {row.key for row in rows if row.members or row.lag is None}
    topics = admin.list_topics(timeout=TIMEOUT_S).topics if partitions else {}
    replicas, offline = _replicas_of(topics, partitions), _offline_partitions(topics)
    stable_offsets = known_offsets(
        admin, {row.key for row in rows if row.lag and row.members}, "latest", committed=True
    )
    reports = BrokerReports(protocol, groups, replicas)
    return {
        group.name: replace(reports.read(group), stable_offsets=stable_offsets, offline=offline)
        for group in groups
    }


def require_coordinator(protocol: ProtocolAdmin, name: str) -> None:
    """Raise NoResponseError within seconds if a group's coordinator does not respond. librdkafka would wait much longer."""

    def probe() -> None:
        coordinators, _ = protocol.find_coordinators([name], KeyType.GROUP, _PROBE_TIMEOUT_S)
        for broker_id in coordinators:
            protocol.read_configs(broker_id, Resource.GROUP, [name], [ACTIVITY_KEY], _PROBE_TIMEOUT_S)

    try:
        # The time allows for a second attempt, which looks for the coordinator at another broker.
        protocol.retrying(probe, _PROBE_TIMEOUT_S + 1)
    except NoResponseError as error:
        raise NoResponseError(f"the group's coordinator is unavailable: {error.message}") from None
    except click.ClickException:
        return  # librdkafka may support more settings, and reports the failure otherwise.


def _offline_partitions(topics: Mapping[str, TopicMetadata]) -> list[Partition]:
    return sorted(
        (name, index)
        for name, topic in topics.items()
        for index, state in topic.partitions.items()
        if state.leader < 0
    )


def _replicas_of(
    topics: Mapping[str, TopicMetadata], partitions: Collection[Partition]
) -> dict[Partition, Replicas]:
    replicas = {}
    for topic, index in partitions:
        if topic in topics and (state := topics[topic].partitions.get(index)):
            out_of_sync = sorted(set(state.replicas) - set(state.isrs))
            replicas[topic, index] = Replicas(
                state.leader if state.leader >= 0 else None, state.isrs, out_of_sync
            )
    return replicas


class BrokerReports:
    """Queries each broker for all groups when the first group needs it. A broker that has failed is not queried again."""

    def __init__(
        self, protocol: ProtocolAdmin, groups: Collection[Group], replicas: Mapping[Partition, Replicas]
    ) -> None:
        self._protocol = protocol
        self._groups = groups
        self._replicas = replicas
        self._all_broker_ids = protocol.broker_ids() if any(group.type == SHARE for group in groups) else []
        self._reports: dict[int, dict[str, ActivityReport | None]] = defaultdict(dict)
        self._awaited: dict[tuple[int, str], list[AwaitedMember]] = {}
        self._obstacles: dict[int, Obstacles | None] = {}
        self._failures: dict[int, str] = {}

    def read(self, group: Group) -> Activity:
        """Return the activity of one of the groups, without the stable offsets."""
        reports, missing = [], []
        for broker_id in self._reporters(group):
            if report := self._read_reports(broker_id).get(group.name):
                reports.append(report)
            else:
                missing.append(
                    self._failures.get(
                        broker_id, f"broker {broker_id} does not report the activity of groups"
                    )
                )
        if not reports:
            return Activity(replicas=self._replicas, missing=missing or ["the group has no coordinator"])
        if group.type == SHARE:
            activity = Activity(
                locks=[entry for report in reports for entry in report.locks.items()], missing=missing
            )
        else:
            (coordinator_id,) = self._reporters(group)
            awaited = self._awaited[coordinator_id, group.name]
            activity = replace(_coordinator_activity(reports[0]), awaited=awaited)
        activity = replace(activity, replicas=self._replicas)
        return self._add_obstacles(group, activity)

    def _reporters(self, group: Group) -> list[int]:
        if group.type == SHARE:
            return self._all_broker_ids
        return [] if group.coordinator is None else [group.coordinator]

    def _brokers_for(self, group: Group, partition: Partition) -> list[int]:
        """Return the brokers that a member may need to consume a partition."""
        replicas = self._replicas.get(partition)
        serving = list(replicas.in_sync) if replicas and replicas.leader is not None else []
        return serving if group.coordinator is None else [*serving, group.coordinator]

    def _add_obstacles(self, group: Group, activity: Activity) -> Activity:
        partitions_by_broker = defaultdict(list)
        for partition in group.members_by_partition():
            for broker_id in self._brokers_for(group, partition):
                partitions_by_broker[broker_id].append(partition)
        throttling: list[Throttling] = []
        problems, missing = {}, []
        for broker_id, partitions in sorted(partitions_by_broker.items()):
            if broker_id not in self._obstacles:
                self._obstacles[broker_id] = self._read_obstacles(broker_id, group)
            obstacles = self._obstacles[broker_id]
            if obstacles is None:
                missing.append(
                    self._failures.get(broker_id, f"broker {broker_id} does not report throttling")
                )
                continue
            throttling += _throttling_of(group, broker_id, obstacles)
            for partition in partitions:
                if reason := obstacles.partition_problems.get(partition, obstacles.broker_problem):
                    problems[partition] = BrokerProblem(broker_id, reason)
        throttling.sort(key=lambda entry: -entry.paused_ms)
        return replace(
            activity,
            throttling=None if missing and not throttling else throttling,
            problems=problems,
            missing=list(dict.fromkeys([*activity.missing, *missing])),
        )

    def _read_reports(self, broker_id: int) -> dict[str, ActivityReport | None]:
        if broker_id not in self._reports:
            names = [group.name for group in self._groups if broker_id in self._reporters(group)]
            for start in range(0, len(names), _GROUPS_PER_REQUEST):
                batch = names[start : start + _GROUPS_PER_REQUEST]
                for name, entries in self._request(
                    broker_id, batch, [ACTIVITY_KEY], _REPORT_TIMEOUT_S
                ).items():
                    self._reports[broker_id][name] = decode_report(entries)
                    self._awaited[broker_id, name] = decode_awaited(entries)
        return self._reports[broker_id]

    def _read_obstacles(self, broker_id: int, permitted: Group) -> Obstacles | None:
        """Return a broker's obstacles for all groups. The request must name a group that the user may describe."""
        members = (member for group in self._groups for member in group.members)
        keys = sorted({client.key for member in members for client in _clients_of(member)})
        entries: dict[str, str] = {}
        for start in range(0, len(keys), MAX_CLIENTS):
            batch = [OBSTACLES_KEY, *keys[start : start + MAX_CLIENTS]]
            response = self._request(broker_id, [permitted.name], batch, _PROBE_TIMEOUT_S)
            if permitted.name not in response:
                return None
            entries |= response[permitted.name]
        return decode_obstacles(entries)

    def _request(
        self, broker_id: int, names: Sequence[str], keys: Sequence[str], timeout_s: float
    ) -> dict[str, dict[str, str]]:
        if broker_id in self._failures:
            return {}
        try:
            response = self._protocol.read_configs(broker_id, Resource.GROUP, names, keys, timeout_s)
        except click.ClickException as error:
            self._failures[broker_id] = (
                f"broker {broker_id} did not report the group's activity: {error.message}"
            )
            return {}
        return {
            name: {key: value or "" for key, value in entries.items()} for name, entries in response.items()
        }


def _coordinator_activity(report: ActivityReport) -> Activity:
    if not report.is_coordinator:
        return Activity(missing=["the group is moving to another coordinator"])
    return Activity(
        report.partitions,
        report.commits,
        report.triggers,
        report.cycles,
        commit_problem=report.commit_problem,
    )


def _clients_of(member: Member) -> list[Client]:
    """Return the clients whose throttling holds up a member."""
    # A static member keeps its first address in the group's description, even after it has restarted elsewhere.
    host = ANY_HOST if member.instance_id else member.host.removeprefix("/")
    client_ids = [member.client_id]
    if member.client_id.endswith("-consumer"):
        # A thread of Kafka Streams commits only after its producer has written the results.
        client_ids.append(member.client_id.removesuffix("consumer") + "producer")
    return [Client(client_id[-MAX_CLIENT_ID_LENGTH:], host) for client_id in client_ids]


def _throttling_of(group: Group, broker_id: int, obstacles: Obstacles) -> list[Throttling]:
    return [
        Throttling(member, client.client_id, broker_id, throttle.limit, throttle.paused_ms)
        for member in group.members
        for client in _clients_of(member)
        if (throttle := obstacles.throttles.get(client))
    ]
