"""Queries ACLs."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING

import click

from strandline_operator.cli.client import TIMEOUT_S, result_of

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient


@dataclass(frozen=True, slots=True, order=True)
class Acl:
    """An ACL, with the names that Kafka's tools use: `Topic`, `Prefixed`, `DescribeConfigs`, `Allow`."""

    principal: str
    resource_type: str
    resource_name: str
    pattern_type: str
    operation: str
    permission: str
    host: str

    def applies_to(self, resource_type: str, name: str) -> bool:
        """Return whether the ACL's pattern matches a resource."""
        if resource_type != self.resource_type:
            return False
        if self.pattern_type == "Prefixed":
            return name.startswith(self.resource_name)
        return self.resource_name in (name, "*")


def list_acls(admin: AdminClient) -> list[Acl]:
    """Return all ACLs, sorted by principal. This needs the permission Describe on the cluster.

    The list is also empty if the cluster has no authorizer.
    """
    from confluent_kafka.admin import (  # type: ignore[attr-defined]
        AclBindingFilter,
        AclOperation,
        AclPermissionType,
        ResourcePatternType,
        ResourceType,
    )

    everything = AclBindingFilter(
        ResourceType.ANY,
        None,  # type: ignore[arg-type]
        ResourcePatternType.ANY,
        None,  # type: ignore[arg-type]
        None,  # type: ignore[arg-type]
        AclOperation.ANY,
        AclPermissionType.ANY,
    )
    found = result_of(admin.describe_acls(everything, request_timeout=TIMEOUT_S))
    # librdkafka turns an error response into an empty list.
    if not found:
        cluster = result_of(
            admin.describe_cluster(include_authorized_operations=True, request_timeout=TIMEOUT_S)
        )
        if AclOperation.DESCRIBE not in (cluster.authorized_operations or ()):
            raise click.ClickException("your user does not have the permission Describe on the cluster")
    return sorted(
        Acl(
            one.principal,
            # librdkafka calls the cluster resource BROKER.
            "Cluster" if one.restype is ResourceType.BROKER else _name(one.restype),
            one.name,
            _name(one.resource_pattern_type),
            _name(one.operation),
            _name(one.permission_type),
            one.host,
        )
        for one in found
    )


def _name(value: Enum) -> str:
    return value.name.title().replace("_", "")
