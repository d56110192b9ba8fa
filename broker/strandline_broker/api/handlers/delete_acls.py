"""DeleteAcls (key 31), versions 1-3.

Differences from Kafka: ACLs that a User resource declares are not deleted and return POLICY_VIOLATION. So does every
request unless `Cluster.spec.kafkaAdmin` is `All`.

Version notes: v2 flexible, v3 resource type User (KIP-373).

A request has *filters*, each of which can match many ACLs. The response lists the matches of each filter.

An ACL (in the code, a *rule*) is owned by Kafka clients if CreateAcls made it, or by a User resource that declares it. The
same ACL can have several owners, each with its own copy. This request deletes only the copy of Kafka clients. If another
copy remains, the ACL still applies, and its row in the response has an error that names the owners.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from strandline_broker.api import topics
from strandline_broker.api.authorization import ALTER_CLUSTER
from strandline_broker.api.changes import delete_rules, read_client_rules
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.handlers.describe_acls import check_enabled, entry_of, filter_of
from strandline_cluster.access.acl import AclFilter, AclRule
from strandline_cluster.model import CREATED_BY_KAFKA_ADMIN
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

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
    # Find the owners of each ACL. The ACLs of clients were just read from the cluster store, because this broker's cache
    # may lack a recent one. The cache adds those of User resources.
    owners: dict[AclRule, set[str]] = {}
    cached = broker.view.access_rules() or ()
    for rule_set in (*stored, *cached):
        for rule in rule_set.rules:
            owners.setdefault(rule, set()).add(rule_set.managed_by)
    rows: list[dict[str, Any]] = []
    deletable: set[AclRule] = set()
    for wire_filter in filters:
        try:
            matches = _matching_rules(filter_of(wire_filter), owners)
        except KafkaError as error:
            rows.append(_error_row(error))
            continue
        deletable.update(rule for rule in matches if CREATED_BY_KAFKA_ADMIN in owners[rule])
        acl_rows = [_acl_row(rule, owners[rule]) for rule in matches]
        rows.append({"error_code": ErrorCode.NONE, "error_message": None, "matching_acls": acl_rows})
    if deletable:
        try:
            await delete_rules(broker, deletable)
        except KafkaError as error:
            return {"filter_results": [_error_row(error)] * len(filters)}
    return {"filter_results": rows}


def _matching_rules(acl_filter: AclFilter, rules: Iterable[AclRule]) -> list[AclRule]:
    return [rule for rule in sorted(rules) if acl_filter.matches(rule)]


def _acl_row(rule: AclRule, owners: set[str]) -> dict[str, Any]:
    """Return the row of a matching ACL. It has an error if the ACL stays in effect, because a resource declares it."""
    other_owners = sorted(owners - {CREATED_BY_KAFKA_ADMIN})
    code, message = ErrorCode.NONE, None
    if other_owners:
        code = ErrorCode.POLICY_VIOLATION
        message = f"This rule belongs to {', '.join(other_owners)} and still applies; change it there."
    return {
        "error_code": code,
        "error_message": message,
        "resource_type": int(rule.resource_type),
        "resource_name": rule.resource_name,
        "pattern_type": int(rule.pattern_type),
        **entry_of(rule),
    }


def _error_row(error: KafkaError) -> dict[str, Any]:
    """Return the result of a filter that has failed. The response has no top-level error code."""
    return {"error_code": error.code, "error_message": error.message or None, "matching_acls": []}
