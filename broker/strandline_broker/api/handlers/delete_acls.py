"""DeleteAcls (key 31), versions 1-3.

Differences from Kafka: ACLs that a User resource declares are not deleted and return POLICY_VIOLATION. So does every
request unless `Cluster.spec.kafkaAdmin` is `All`.

Version notes: v2 flexible, v3 resource type User (KIP-373).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from strandline_broker.api import topics
from strandline_broker.api.authorization import ALTER_CLUSTER
from strandline_broker.api.changes import delete_rules, read_client_rules
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.handlers.describe_acls import check_enabled, entry_of, filter_of
from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.wire.apis import ApiKey
from strandline_cluster.acl import AclFilter, AclRule
from strandline_cluster.model import CREATED_BY_KAFKA_ADMIN

KEY = ApiKey.DELETE_ACLS


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Delete the ACLs that match any filter, and return a result for each filter."""
    filters = request.body.filters
    try:
        broker.access.check(request.connection, ALTER_CLUSTER)
        check_enabled(broker)
        topics.check_rules(broker.view)
        stored = await read_client_rules(broker)
    except KafkaError as error:
        return {"filter_results": [_error_row(error)] * len(filters)}
    wanted = [_read(item) for item in filters]
    owners: dict[AclRule, set[str]] = {}
    for part in (*stored, *(broker.view.access_rules() or ())):
        for rule in part.rules:
            owners.setdefault(rule, set()).add(part.managed_by)
    found = [
        [rule for rule in sorted(owners) if item.matches(rule)] if isinstance(item, AclFilter) else []
        for item in wanted
    ]
    ours = {rule for rules in found for rule in rules if CREATED_BY_KAFKA_ADMIN in owners[rule]}
    if ours:
        try:
            await delete_rules(broker, ours)
        except KafkaError as error:
            return {"filter_results": [_error_row(error)] * len(filters)}
    return {
        "filter_results": [
            {
                "error_code": ErrorCode.NONE,
                "error_message": None,
                "matching_acls": [_row(rule, owners[rule]) for rule in rules],
            }
            if isinstance(item, AclFilter)
            else _error_row(item)
            for item, rules in zip(wanted, found, strict=True)
        ]
    }


def _read(item: Any) -> AclFilter | KafkaError:
    try:
        return filter_of(item)
    except KafkaError as error:
        return error


def _row(rule: AclRule, owners: set[str]) -> dict[str, Any]:
    others = sorted(owners - {CREATED_BY_KAFKA_ADMIN})
    code, message = ErrorCode.NONE, None
    if others:
        code = ErrorCode.POLICY_VIOLATION
        message = f"This rule belongs to {', '.join(others)} and still applies; change it there."
    return {
        "error_code": code,
        "error_message": message,
        "resource_type": int(rule.resource_type),
        "resource_name": rule.resource_name,
        "pattern_type": int(rule.pattern_type),
        **entry_of(rule),
    }


def _error_row(error: KafkaError) -> dict[str, Any]:
    return {"error_code": error.code, "error_message": error.message or None, "matching_acls": []}
