"""DescribeCluster (key 60), versions 0-2.

Differences from Kafka: the controller id is the lowest id of a live broker, because every broker accepts admin requests.
Kafka returns a random broker.

Version notes: v1 endpoint type (KIP-919; only broker endpoints are supported), v2 fenced brokers (KIP-1073).

Admin clients use this request to list the brokers without also fetching topics. A broker has one address for each of its
listeners, and the client gets the addresses of the listener that it has connected to. The brokers are known from their
Leases, the objects in the cluster store that they keep renewing (`api.brokers`).
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.api.authorization import NOT_REQUESTED
from strandline_broker.api.brokers import controller_id, live_ids
from strandline_broker.api.context import BrokerApi, Request
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

KEY = ApiKey.DESCRIBE_CLUSTER

_BROKERS, _CONTROLLERS = 1, 2
"""The kinds of nodes that a client can ask for. Strandline has no KRaft controllers, so it describes only brokers."""


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Return the cluster id and the brokers."""
    # Older versions lack some fields, which is why they are read with a default.
    body = request.body
    endpoint_type = getattr(body, "endpoint_type", _BROKERS)
    if endpoint_type != _BROKERS:
        return _wrong_endpoint(endpoint_type)
    listener = request.connection.listener.name
    authorized_operations = NOT_REQUESTED
    if body.include_cluster_authorized_operations:
        authorized_operations = broker.access.cluster_operations(request.connection)
    return {
        "error_code": ErrorCode.NONE,
        "endpoint_type": _BROKERS,
        "cluster_id": broker.cluster_id,
        "controller_id": controller_id(
            broker.view, listener, broker.config.broker_id, broker.view.stale_brokers()
        ),
        "brokers": _broker_rows(
            broker, listener, include_fenced=getattr(body, "include_fenced_brokers", False)
        ),
        "cluster_authorized_operations": authorized_operations,
    }


def _broker_rows(broker: BrokerApi, listener: str, *, include_fenced: bool) -> list[dict[str, Any]]:
    """Return a row for each broker that has this listener, in the order of their ids.

    A *fenced* broker has a Lease but is not available to clients. It is listed only if `include_fenced` is set.
    """
    rows = []
    unfenced_ids = live_ids(broker.view, broker.config.broker_id)
    for broker_id, lease in sorted(broker.view.leases.items()):
        is_fenced = broker_id not in unfenced_ids
        address = lease.listeners.get(listener)
        if address is None:
            continue  # the broker does not have this listener
        if is_fenced and not include_fenced:
            continue
        rows.append(
            {
                "broker_id": broker_id,
                "host": address.host,
                "port": address.port,
                "rack": lease.rack,
                "is_fenced": is_fenced,
            }
        )
    return rows


def _wrong_endpoint(endpoint_type: int) -> Mapping[str, Any]:
    """Return the error response for a client that has asked for controllers, or for an unknown kind of node."""
    if endpoint_type == _CONTROLLERS:
        error = ErrorCode.MISMATCHED_ENDPOINT_TYPE
        message = (
            "The request was sent to an endpoint of type BROKER, but we wanted an endpoint of type CONTROLLER"
        )
    else:
        error = ErrorCode.UNSUPPORTED_ENDPOINT_TYPE
        message = f"Unsupported endpoint type {endpoint_type}"
    return {
        "error_code": error,
        "error_message": message,
        "endpoint_type": endpoint_type,
        "cluster_id": "",
        "brokers": [],
    }
