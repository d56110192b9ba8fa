"""Reads the facts from which `diagnosis` explains a group's lag.

The coordinator has those of a consumer group. A share group's locks expire on the leaders of its partitions, so every
broker is queried for them. A broker that does not report activity, such as Kafka's, causes no error. The result then says
what is missing.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from strandline_broker.coordinator.activity_report import ActivityReport, decode_report
from strandline_broker.share.failures import ExpiredLocks
from strandline_cli.client.admin.diagnosis import Activity, is_caught_up
from strandline_cli.client.admin.groups import SHARE, Group, PartitionLag
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.positions import Partition, known_offsets
from strandline_cli.client.results import NoResponseError
from strandline_cli.kafka.model import KeyType
from strandline_cli.kafka.requests.configs import Resource
from strandline_cluster.group_config import ACTIVITY_KEY

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

_PROBE_TIMEOUT_S = 3.0
_REPORT_TIMEOUT_S = 8.0


def read_activity(
    admin: AdminClient, protocol: ProtocolAdmin, group: Group, rows: Sequence[PartitionLag]
) -> Activity:
    """Return what the brokers have measured about a group with this progress."""
    if is_caught_up(rows):
        return Activity()
    if group.type == SHARE:
        return _share_activity(protocol, group.name)
    stable_offsets = known_offsets(
        admin, [row.key for row in rows if row.lag and row.members], "latest", committed=True
    )
    try:
        report = _read_report(protocol, group.coordinator, group.name)
    except click.ClickException as error:
        return Activity(stable_offsets=stable_offsets, missing=[error.message])
    if not report.is_coordinator:
        return Activity(stable_offsets=stable_offsets, missing=["the group is moving to another coordinator"])
    return Activity(report.partitions, report.triggers, stable_offsets=stable_offsets)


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


def _share_activity(protocol: ProtocolAdmin, name: str) -> Activity:
    locks: list[tuple[Partition, ExpiredLocks]] = []
    missing = []
    for broker_id in protocol.broker_ids():
        try:
            locks += _read_report(protocol, broker_id, name).locks.items()
        except click.ClickException as error:
            missing.append(error.message)
    return Activity(locks=locks, missing=missing)


def _read_report(protocol: ProtocolAdmin, broker_id: int | None, name: str) -> ActivityReport:
    """Return one broker's report. Raises ClickException with the reason why there is none."""
    if broker_id is None:
        raise click.ClickException("the group has no coordinator")
    try:
        entries = protocol.read_configs(
            broker_id, Resource.GROUP, [name], [ACTIVITY_KEY], _REPORT_TIMEOUT_S
        ).get(name, {})
    except click.ClickException as error:
        raise click.ClickException(
            f"broker {broker_id} did not report the group's activity: {error.message}"
        ) from None
    report = decode_report({key: value or "" for key, value in entries.items()})
    if report is None:
        raise click.ClickException(f"broker {broker_id} does not report the activity of groups")
    return report
