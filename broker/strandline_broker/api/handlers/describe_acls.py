"""DescribeAcls (key 29), versions 1-3.

Differences from Kafka: the response includes the ACLs that User resources declare. The principal filter
`strandline.io/users` selects these, and `strandline.io/clients` those that Kafka clients created.

Version notes: v2 flexible, v3 resource type User (KIP-373).

The handler responds from this broker's cached copy of the cluster store. ACLs (in the code, *rules*) are stored in *rule
sets*, and each set records whether Kafka clients or a User resource manage it. Kafka's filter has no field for that source,
so two reserved values of its principal select it. They cannot be mistaken for a principal, which always has a colon. A
mirror uses them to find out which ACLs of its target cluster are declared by resources.

The handlers of CreateAcls and DeleteAcls share the helper functions of this module.
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.api import topics
from strandline_broker.api.authorization import DESCRIBE_CLUSTER
from strandline_broker.api.context import BrokerApi, Request
from strandline_cluster.access.acl import (
    ANY,
    MATCH,
    AclFilter,
    AclRule,
    Operation,
    PatternType,
    Permission,
    ResourceType,
    normal_host,
)
from strandline_cluster.model import CREATED_BY_KAFKA_ADMIN
from strandline_cluster.settings.mirroring import ACLS_OF_CLIENTS, ACLS_OF_USERS
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.DESCRIBE_ACLS


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """List the matching ACLs, grouped by resource."""
    try:
        broker.access.check(request.connection, DESCRIBE_CLUSTER)
        check_enabled(broker)
        topics.check_rules_are_known(broker.view)
        acl_filter = filter_of(request.body)
    except KafkaError as error:
        return {"error_code": error.code, "error_message": error.message, "resources": []}
    rule_sets = list(broker.view.access_rules() or ())
    # These two principals select the owner of an ACL, and are not compared with its principal.
    if acl_filter.principal == ACLS_OF_CLIENTS:
        rule_sets = [rule_set for rule_set in rule_sets if rule_set.managed_by == CREATED_BY_KAFKA_ADMIN]
        acl_filter = acl_filter._replace(principal=None)
    elif acl_filter.principal == ACLS_OF_USERS:
        rule_sets = [rule_set for rule_set in rule_sets if rule_set.managed_by != CREATED_BY_KAFKA_ADMIN]
        acl_filter = acl_filter._replace(principal=None)
    # Several rule sets can have the same ACL, which is listed only once.
    rules = {rule for rule_set in rule_sets for rule in rule_set.rules}
    acls_by_resource: dict[tuple[int, str, int], list[dict[str, Any]]] = {}
    for rule in sorted(rule for rule in rules if acl_filter.matches(rule)):
        resource = (rule.resource_type, rule.resource_name, rule.pattern_type)
        acls_by_resource.setdefault(resource, []).append(entry_of(rule))
    return {
        "error_code": ErrorCode.NONE,
        "error_message": None,
        "resources": [
            {"resource_type": kind, "resource_name": name, "pattern_type": pattern, "acls": acls}
            for (kind, name, pattern), acls in acls_by_resource.items()
        ],
    }


def check_enabled(broker: BrokerApi) -> None:
    """Raise KafkaError(SECURITY_DISABLED) if authorization is off."""
    if not broker.access.enabled:
        raise KafkaError(
            ErrorCode.SECURITY_DISABLED,
            "No Authorizer is configured: all clients have full access. Set spec.authorization of the Cluster.",
        )


def filter_of(item: Any) -> AclFilter:
    """Return the filter in a DescribeAcls request, or in one entry of a DeleteAcls request.

    Each enum field may also be `ANY`. The pattern type may be `MATCH`, which selects all ACLs that apply to the named
    resource, including prefixed and wildcard ones. Raises KafkaError(INVALID_REQUEST) for any other unknown value.
    """
    enum_fields = (
        (item.resource_type_filter, {ANY, *ResourceType}),
        (item.pattern_type_filter, {ANY, MATCH, *PatternType}),
        (item.operation, {ANY, *Operation}),
        (item.permission_type, {ANY, *Permission}),
    )
    if any(value not in valid_values for value, valid_values in enum_fields):
        raise KafkaError(ErrorCode.INVALID_REQUEST, "The filter contains an unknown enum value.")
    return AclFilter(
        item.resource_type_filter,
        item.resource_name_filter,
        item.pattern_type_filter,
        item.principal_filter,
        normal_host(item.host_filter) if item.host_filter is not None else None,
        item.operation,
        item.permission_type,
    )


def entry_of(rule: AclRule) -> dict[str, Any]:
    """Return the response fields of an ACL, except those of its resource."""
    return {
        "principal": rule.principal,
        "host": rule.host,
        "operation": int(rule.operation),
        "permission_type": int(rule.permission),
    }
