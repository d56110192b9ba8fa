"""FindCoordinator (key 10), versions 0-6.

Differences from Kafka: `__consumer_offsets` is created with the cluster, not by the first request. While any broker runs a
version without transactions or share groups, requests for that type of coordinator return COORDINATOR_NOT_AVAILABLE.

Version notes: v1 key type, v3 flexible, v4 several keys at once (KIP-699), v6 share coordinators (KIP-932).

A client sends this request to any broker to learn which broker manages its group or its transactions. The *key* is a group
id, a transactional id or a share partition. Each key maps to one partition of an internal topic, and the leader of that
partition is the key's coordinator.
"""

import base64
import re
from collections.abc import Mapping
from typing import Any
from uuid import UUID

from strandline_broker.api.authorization import CLUSTER_ACTION, DESCRIBE_GROUP, DESCRIBE_TRANSACTIONAL_ID
from strandline_broker.api.brokers import BrokerAddress, leader_endpoints
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.share.state import SharePartitionKey
from strandline_cluster.access.acl import GROUPLESS_CONSUMER
from strandline_cluster.model import NO_LEADER
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.FIND_COORDINATOR

_GROUP, _TRANSACTION, _SHARE = 0, 1, 2
"""The values of the request's `key_type`. Version 0 has no such field and always names a group."""
_PERMISSIONS = {_GROUP: DESCRIBE_GROUP, _TRANSACTION: DESCRIBE_TRANSACTIONAL_ID, _SHARE: CLUSTER_ACTION}
_FIRST_WITH_KEYS = 4
_FIRST_WITH_SHARE = 6
_SHARE_KEY = re.compile(r"(.+):([A-Za-z0-9_-]{22}):([0-9]{1,9})", re.DOTALL)
"""`<group id>:<topic id>:<partition>`. The topic id has 22 characters of URL-safe base64, without padding."""
_NO_BROKER = BrokerAddress(-1, "", -1, None)
"""The address that accompanies an error."""


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Return the coordinator of each requested key. A key that is named twice gets one row."""
    body = request.body
    if request.version < _FIRST_WITH_KEYS:
        return _coordinator_row(broker, request, body.key)
    keys = dict.fromkeys(body.coordinator_keys)
    return {"coordinators": [{"key": key, **_coordinator_row(broker, request, key)} for key in keys]}


def _coordinator_row(broker: BrokerApi, request: Request, key: str) -> dict[str, Any]:
    """Return the response fields for one key: the coordinator's address, or the reason why there is none."""
    error, message, address = ErrorCode.NONE, "", _NO_BROKER
    try:
        address = _coordinator_address(broker, request, key)
    except KafkaError as rejection:
        error, message = rejection.code, rejection.message
    return {
        "error_code": error,
        "error_message": message,
        "node_id": address.broker_id,
        "host": address.host,
        "port": address.port,
    }


def _authorize(broker: BrokerApi, request: Request, key_type: int, key: str) -> None:
    """Raise KafkaError unless the client may look up this key."""
    is_groupless = key_type == _GROUP and key == GROUPLESS_CONSUMER
    if is_groupless and not broker.access.may(request.connection, DESCRIBE_GROUP, key):
        # `strandline consume` without `--group` uses a placeholder group id, because librdkafka requires one and looks up
        # its coordinator. That denial is harmless, so it bypasses `check`, which would log and count it.
        raise KafkaError(ErrorCode.GROUP_AUTHORIZATION_FAILED)
    # An unknown key type passes here, and `_coordinator_id` rejects it.
    if key_type in _PERMISSIONS:
        broker.access.check(request.connection, _PERMISSIONS[key_type], key)


def _coordinator_id(broker: BrokerApi, version: int, key_type: int, key: str) -> int:
    """Return the id of the broker that coordinates a key, or NO_LEADER. Raises KafkaError."""
    if key_type == _GROUP:
        state = broker.view.routed_partition(CONSUMER_OFFSETS, broker.groups.partition_of(key))
        return state.leader if state is not None else NO_LEADER
    if key_type == _TRANSACTION:
        return broker.transactions.broker_of(key)
    if key_type == _SHARE and version >= _FIRST_WITH_SHARE:
        share_key, coordinator = _parse_share_key(key), broker.share_coordinator
        return coordinator.leader_of(coordinator.partition_of(share_key))
    raise KafkaError(ErrorCode.INVALID_REQUEST, f"coordinator type {key_type} is not known")


def _coordinator_address(broker: BrokerApi, request: Request, key: str) -> BrokerAddress:
    """Return the address of a key's coordinator on the client's listener. Raises KafkaError."""
    key_type = getattr(request.body, "key_type", _GROUP)
    _authorize(broker, request, key_type, key)
    leader = _coordinator_id(broker, request.version, key_type, key)
    addresses = leader_endpoints(broker.view, request.connection.listener.name, (leader,))
    if not addresses:
        raise KafkaError(
            ErrorCode.COORDINATOR_NOT_AVAILABLE, "the coordinator's partition has no leader; try again"
        )
    return addresses[0]


def _parse_share_key(key: str) -> SharePartitionKey:
    match = _SHARE_KEY.fullmatch(key)
    if match is None:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, "the key must have the form <group id>:<topic id>:<partition>"
        )
    group_id, topic_id, partition = match.groups()
    return SharePartitionKey(group_id, UUID(bytes=base64.urlsafe_b64decode(f"{topic_id}==")), int(partition))
