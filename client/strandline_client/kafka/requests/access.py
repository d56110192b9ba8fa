"""Reads and changes ACLs, and lists the users that have a password."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

from strandline_client.kafka.errors import RequestError, ResponseError, check
from strandline_client.kafka.requests import ADMIN_TIMEOUT_S
from strandline_cluster.access.acl import (
    ANY,
    AclRule,
    Operation,
    PatternType,
    Permission,
    ResourceType,
    normal_host,
)
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from strandline_client.kafka.cluster import Cluster

_MATCH_ALL_FILTER: Final = {
    "resource_type_filter": ANY,
    "resource_name_filter": None,
    "pattern_type_filter": ANY,
    "principal_filter": None,
    "host_filter": None,
    "operation": ANY,
    "permission_type": ANY,
}


async def describe_acls(cluster: Cluster, principal: str | None = None) -> set[AclRule] | None:
    """Return the ACLs that match a principal filter, or None if the cluster has no authorization. Raises RequestError."""
    response = await cluster.send(ApiKey.DESCRIBE_ACLS, _MATCH_ALL_FILTER | {"principal_filter": principal})
    if response.error_code == ErrorCode.SECURITY_DISABLED:
        return None
    check(cluster.side, response)
    try:
        return {
            AclRule(
                ResourceType(resource.resource_type),
                resource.resource_name,
                entry.principal,
                Operation(entry.operation),
                Permission(entry.permission_type),
                PatternType(resource.pattern_type),
                normal_host(entry.host),
            )
            for resource in response.resources
            # Other products have resource types of their own, which no mirror selects.
            if resource.resource_type in list(ResourceType)
            for entry in resource.acls
        }
    except ValueError as error:
        raise RequestError(
            cluster.side, f"an ACL is unreadable: {error}", ErrorCode.INVALID_REQUEST
        ) from None


async def create_acls(cluster: Cluster, rules: Iterable[AclRule]) -> None:
    """Create ACLs."""
    creations = [
        {
            "resource_type": rule.resource_type,
            "resource_name": rule.resource_name,
            "resource_pattern_type": rule.pattern_type,
            "principal": rule.principal,
            "host": rule.host,
            "operation": rule.operation,
            "permission_type": rule.permission,
        }
        for rule in rules
    ]
    response = await cluster.send(ApiKey.CREATE_ACLS, {"creations": creations}, None, ADMIN_TIMEOUT_S)
    for result in response.results:
        check(cluster.side, result)


async def delete_rules(cluster: Cluster, rules: Sequence[AclRule]) -> dict[AclRule, ResponseError]:
    """Delete exactly these ACLs, and return the error of each one that remains."""
    filters = [
        {
            "resource_type_filter": rule.resource_type,
            "resource_name_filter": rule.resource_name,
            "pattern_type_filter": rule.pattern_type,
            "principal_filter": rule.principal,
            "host_filter": rule.host,
            "operation": rule.operation,
            "permission_type": rule.permission,
        }
        for rule in rules
    ]
    response = await cluster.send(ApiKey.DELETE_ACLS, {"filters": filters}, None, ADMIN_TIMEOUT_S)
    errors = {}
    for rule, result in zip(rules, response.filter_results, strict=True):
        # The response has an error code for the filter as a whole, and one for each ACL that the filter matched.
        for part in (result, *result.matching_acls):
            if part.error_code:
                errors[rule] = ResponseError(cluster.side, part)
    return errors


async def list_scram_users(cluster: Cluster) -> dict[str, set[int]]:
    """Return the numbers of each user's SCRAM mechanisms. This needs the permission Describe on the cluster."""
    response = await cluster.send(ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS, {"users": None})
    check(cluster.side, response)
    return {
        row.user: {credential.mechanism for credential in row.credential_infos}
        for row in response.results
        if not row.error_code
    }
