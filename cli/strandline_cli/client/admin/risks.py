"""Requests the safeguards that a Cluster has given up from one of its brokers."""

import contextlib
import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import click

from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.lookups import is_permitted_on_cluster
from strandline_client.kafka.requests.configs import Resource
from strandline_cluster.model import Object
from strandline_cluster.reports.risks import RISKS_KEY

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

_BROKER_TIMEOUT_S: Final = 1.5
# Every broker has the same list, so a second one is only needed if the first does not respond.
_MAX_BROKERS: Final = 2


def read_risks(admin: AdminClient, protocol: ProtocolAdmin, broker_ids: Sequence[int]) -> list[Object] | None:
    """Return `status.risks`, or None if it is unknown. It needs the permission DescribeConfigs on the cluster."""
    if not is_permitted_on_cluster(admin, "DESCRIBE_CONFIGS", _BROKER_TIMEOUT_S):
        return None  # The broker would log a denial.
    for broker_id in broker_ids[:_MAX_BROKERS]:
        with contextlib.suppress(click.ClickException):
            name = str(broker_id)
            configs = protocol.read_configs(
                broker_id, Resource.BROKER, [name], [RISKS_KEY], _BROKER_TIMEOUT_S
            )
            text = configs.get(name, {}).get(RISKS_KEY)
            return json.loads(text) if text else None
    return None
