"""ListGroups (key 16), versions 0-5.

Differences from Kafka: none known. Each broker lists the groups that it coordinates, so clients query every broker.

Version notes: v3 flexible, v4 filter by state (KIP-518), v5 group type (KIP-848).

A client with Describe on the cluster sees every group. Any other client sees only the groups that it may describe, and gets
no error for the rest. The groups are collected from the broker's shards.
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.api.answer_rows import MAX_ANSWER_BYTES
from strandline_broker.api.authorization import DESCRIBE_CLUSTER, DESCRIBE_GROUP
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.limits import LimitReached
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.LIST_GROUPS

_ROW_BYTES = 32
"""Approximate size of a group's row without its id and protocol type."""


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """List the groups that this broker coordinates.

    The protocol has no paging. If the list would exceed `MAX_ANSWER_BYTES`, the request fails with POLICY_VIOLATION,
    because a client would mistake a shortened list for a complete one.
    """
    states = getattr(request.body, "states_filter", ())
    types = getattr(request.body, "types_filter", ())
    access, connection = broker.access, request.connection
    may_describe_all = access.may(connection, DESCRIBE_CLUSTER)
    groups: list[dict[str, Any]] = []
    response_bytes = 0
    try:
        for shard in broker.groups.shards():
            shard_groups = shard.list_groups(states, types)
            if not may_describe_all:
                shard_groups = [
                    group
                    for group in shard_groups
                    if access.may(connection, DESCRIBE_GROUP, group["group_id"])
                ]
            response_bytes += sum(
                len(group["group_id"]) + len(group["protocol_type"]) + _ROW_BYTES for group in shard_groups
            )
            if response_bytes > MAX_ANSWER_BYTES:
                raise LimitReached(
                    "answer_bytes", ErrorCode.POLICY_VIOLATION, "too many groups to list them all"
                )
            groups += shard_groups
    except KafkaError as error:
        return {"error_code": error.code, "groups": []}
    return {"error_code": ErrorCode.NONE, "groups": groups}
