"""DeleteGroups (key 42), versions 0-2 (KIP-229).

Differences from Kafka: `Cluster.spec.kafkaAdmin: None` rejects the request with POLICY_VIOLATION. A group that is named
twice is deleted once.

Version notes: v2 flexible.

The groups of one request can belong to different shards of the group coordinator, which finish at different times. The
handler starts all deletions at once, and gives each a ticket through which the shard reports its result. A
`ResponseCollector` sends the response when every group has a result (`api.groups`).
"""

from collections.abc import Callable, Mapping
from typing import Any

from strandline_broker.api import topics
from strandline_broker.api.authorization import DELETE_GROUP
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.groups import PendingGroupRequest, ResponseCollector
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.DELETE_GROUPS


def handle(broker: BrokerApi, request: Request) -> PendingGroupRequest | Mapping[str, Any]:
    """Delete groups that have no members, with their offsets or share state."""
    denied_rows: list[Mapping[str, Any]] = []
    authorized_ids: list[str] = []
    for group_id in dict.fromkeys(request.body.groups_names):
        denial = broker.access.denial(request.connection, DELETE_GROUP, group_id)
        if denial is None:
            authorized_ids.append(group_id)
        else:
            denied_rows.append(_result(group_id, denial.code))

    def error_response(code: ErrorCode) -> Mapping[str, Any]:
        """Return `code` for every authorized group. The denied groups keep their own error."""
        failed = [_result(group_id, code) for group_id in authorized_ids]
        return {"results": [*failed, *denied_rows]}

    try:
        topics.check_admin(broker.view, "delete groups")
    except KafkaError as error:
        return error_response(error.code)

    def full_response(results: list[Mapping[str, Any]]) -> Mapping[str, Any]:
        return {"results": [*results, *denied_rows]}

    ticket = PendingGroupRequest(request, error_response)
    collector = ResponseCollector(ticket, len(authorized_ids), full_response)
    for index, group_id in enumerate(authorized_ids):
        broker.groups.delete_group(group_id, collector.ticket(index, _error_row_builder(group_id)))
    return ticket


def _error_row_builder(group_id: str) -> Callable[[ErrorCode], Mapping[str, Any]]:
    """Return the function with which a group's ticket turns an error code into that group's row."""
    return lambda code: _result(group_id, code)


def _result(group_id: str, code: ErrorCode) -> Mapping[str, Any]:
    return {"group_id": group_id, "error_code": code}
