"""CreateAcls (key 30), versions 1-3.

Differences from Kafka: an ACL whose host is not an IP address or `*` is rejected with INVALID_REQUEST, because it could
never match. POLICY_VIOLATION is returned if clients would have more than 10,000 ACLs, and for every ACL unless
`Cluster.spec.kafkaAdmin` is `All`.

Version notes: v2 flexible, v3 resource type User (KIP-373).

The handler validates each ACL on its own, and then stores the valid ones in the cluster store, from which all brokers read
them. The response has one result for each ACL, in the order of the request. An invalid ACL gets its own error, and the
valid ones share the result of storing them. An ACL that already exists counts as created. The code calls an ACL a *rule*.
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.api import topics
from strandline_broker.api.authorization import ALTER_CLUSTER
from strandline_broker.api.changes import create_rules
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.handlers.describe_acls import check_enabled
from strandline_cluster.access.acl import (
    AclRule,
    Operation,
    PatternType,
    Permission,
    ResourceType,
    check_rule,
)
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.CREATE_ACLS


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Store the valid ACLs, and return an error for each invalid one."""
    creations = request.body.creations
    try:
        broker.access.check(request.connection, ALTER_CLUSTER)
        check_enabled(broker)
        topics.check_rules(broker.view)
    except KafkaError as error:
        # The response has no top-level error code, so every ACL gets the error.
        return {"results": [_result(error)] * len(creations)}
    parsed_rules: list[AclRule | KafkaError] = [_parse_rule(creation) for creation in creations]
    valid_rules = [rule for rule in parsed_rules if isinstance(rule, AclRule)]
    write_result = KafkaError(ErrorCode.NONE)  # the code NONE means success
    if valid_rules:
        try:
            await create_rules(broker, valid_rules)
        except KafkaError as error:
            write_result = error
    results = [write_result if isinstance(rule, AclRule) else rule for rule in parsed_rules]
    return {"results": [_result(result) for result in results]}


def _parse_rule(creation: Any) -> AclRule | KafkaError:
    """Return the ACL that an entry of the request describes, or the error for that entry."""
    try:
        return check_rule(
            AclRule(
                ResourceType(creation.resource_type),
                creation.resource_name,
                creation.principal,
                Operation(creation.operation),
                Permission(creation.permission_type),
                PatternType(creation.resource_pattern_type),
                creation.host,
            )
        )
    except ValueError as error:
        # Either `check_rule` has rejected the ACL, or one of its numbers is not a member of its enum.
        return KafkaError(ErrorCode.INVALID_REQUEST, f"Invalid rule: {error}")


def _result(error: KafkaError) -> dict[str, Any]:
    return {"error_code": error.code, "error_message": error.message or None}
