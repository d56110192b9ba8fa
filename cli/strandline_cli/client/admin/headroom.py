"""Requests each broker's busy share and sync time, over Kafka's protocol or over HTTP.

The values only add to what a command shows, so a broker that does not report them in time is omitted from the result.
"""

import contextlib
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Final

import click

from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.broker_http import get_json
from strandline_cli.client.lookups import is_permitted_on_cluster
from strandline_client.kafka.requests.configs import Resource
from strandline_cluster.model import BrokerLease
from strandline_cluster.reports.headroom import BUSY_SHARE_KEY, SYNC_MS_KEY, UNKNOWN_HEADROOM, Headroom

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

_BROKER_TIMEOUT_S: Final = 1.5
_TOTAL_TIMEOUT_S: Final = 5.0
_MAX_THREADS: Final = 16


def read_headroom(
    admin: AdminClient, protocol: ProtocolAdmin, broker_ids: Iterable[int]
) -> dict[int, Headroom]:
    """Return the values by broker id. They need a Strandline broker and the permission DescribeConfigs on the cluster."""
    if not is_permitted_on_cluster(admin, "DESCRIBE_CONFIGS", _BROKER_TIMEOUT_S):
        return {}  # Every broker would log a denial.
    deadline = time.monotonic() + _TOTAL_TIMEOUT_S
    by_broker = {}
    for broker_id in broker_ids:
        if time.monotonic() > deadline:
            break
        with contextlib.suppress(click.ClickException):
            if (headroom := _describe(protocol, broker_id)) != UNKNOWN_HEADROOM:
                by_broker[broker_id] = headroom
    return by_broker


def _describe(protocol: ProtocolAdmin, broker_id: int) -> Headroom:
    name, keys = str(broker_id), [BUSY_SHARE_KEY, SYNC_MS_KEY]
    configs = protocol.read_configs(broker_id, Resource.BROKER, [name], keys, _BROKER_TIMEOUT_S)
    return Headroom.from_configs(configs.get(name, {}))


def read_local_headroom(leases: Iterable[BrokerLease]) -> dict[int, Headroom]:
    """Return the values of the brokers of `strandline dev`. Their HTTP ports need no credentials."""
    with ThreadPoolExecutor(_MAX_THREADS) as threads:
        futures = {
            lease.broker_id: threads.submit(get_json, lease, "/v1/headroom", _BROKER_TIMEOUT_S)
            for lease in leases
        }
    return {
        broker_id: Headroom.from_json(body)
        for broker_id, future in futures.items()
        if (body := future.result())
    }
