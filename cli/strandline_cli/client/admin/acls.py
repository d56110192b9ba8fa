"""Queries and changes ACLs.

An ACL allows or denies one operation to one principal, on the resources that match a pattern. Commands work with `Acl`
values, which spell each field as Kafka's tools do, and this module converts them for the requests. Listing and creating
use librdkafka. Deleting uses the project's own client, `ProtocolAdmin`, for the reason given in `delete_acls`.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from functools import partial
from typing import TYPE_CHECKING

import click

from strandline_cli.client import denials
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin, to_click
from strandline_cli.client.connection import TIMEOUT_S
from strandline_cli.client.results import is_error, rejection_of, result_of
from strandline_client.kafka.requests.access import delete_rules
from strandline_cluster.access import acl

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

_UNUSED_TOPIC_NAME = "--strandline-permission-check"
"""A legal name that no prefix of a real ACL is likely to match."""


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

    def affects(self, operation: str) -> bool:
        """Return whether the ACL allows or denies an operation.

        An ACL applies to its own operation, and `All` applies to every operation. An Allow rule also covers the
        operations that it implies: allowing Read allows Describe, but denying Read does not deny Describe.
        """
        operations = [operation, "All"]
        if self.permission == "Allow":
            implying = acl.IMPLIED_BY.get(acl.Operation.parse(operation), ())
            operations += [other.text for other in implying]
        return self.operation in operations


def may_describe_everything(admin: AdminClient) -> bool:
    """Return whether the user may describe the cluster and a topic of any name. Raises ClickException.

    A client does not know its principal, so it cannot evaluate the ACLs. A broker, however, checks the permission before
    it looks up a topic. This function therefore describes an unused name, which only a wildcard allows, and the name in
    each Deny ACL.
    """
    from confluent_kafka import KafkaError, TopicCollection

    cluster = result_of(admin.describe_cluster(include_authorized_operations=True, request_timeout=TIMEOUT_S))
    if "DESCRIBE" not in {operation.name for operation in cluster.authorized_operations or ()}:
        return False
    denials_of_topics = [
        acl for acl in list_acls(admin) if (acl.resource_type, acl.permission) == ("Topic", "Deny")
    ]
    names = {_UNUSED_TOPIC_NAME} | {acl.resource_name for acl in denials_of_topics}
    futures = admin.describe_topics(TopicCollection(sorted(names - {"*"})), request_timeout=TIMEOUT_S)
    errors_after_authorization = (
        KafkaError.UNKNOWN_TOPIC_OR_PART,
        KafkaError.LEADER_NOT_AVAILABLE,
        KafkaError.TOPIC_EXCEPTION,
    )
    for future in futures.values():
        if is_error(future, KafkaError.TOPIC_AUTHORIZATION_FAILED):
            return False
        if not is_error(future, *errors_after_authorization):
            result_of(future)
    return True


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
    bindings = result_of(admin.describe_acls(everything, request_timeout=TIMEOUT_S))
    # librdkafka turns an error response into an empty list, so a denied request looks like a cluster without ACLs.
    # The user's permissions on the cluster tell the two cases apart.
    if not bindings:
        cluster = result_of(
            admin.describe_cluster(include_authorized_operations=True, request_timeout=TIMEOUT_S)
        )
        if AclOperation.DESCRIBE not in (cluster.authorized_operations or ()):
            raise click.ClickException(str(denials.advice("CLUSTER_AUTHORIZATION_FAILED")))
    return sorted(
        Acl(
            entry.principal,
            # librdkafka calls the cluster resource BROKER.
            "Cluster" if entry.restype is ResourceType.BROKER else _to_kafka_name(entry.restype),
            entry.name,
            _to_kafka_name(entry.resource_pattern_type),
            _to_kafka_name(entry.operation),
            _to_kafka_name(entry.permission_type),
            entry.host,
        )
        for entry in bindings
    )


def create_acls(admin: AdminClient, acls: Sequence[Acl]) -> dict[Acl, str]:
    """Create ACLs, and return the reason for each one that the cluster rejected."""
    from confluent_kafka.admin import (  # type: ignore[attr-defined]
        AclBinding,
        AclOperation,
        AclPermissionType,
        ResourcePatternType,
        ResourceType,
    )

    unknown = [
        rule.operation for rule in acls if _to_librdkafka_name(rule.operation) not in AclOperation.__members__
    ]
    if unknown:
        raise click.ClickException(f"librdkafka cannot create an ACL for the operation {unknown[0]}")
    bindings = {
        rule: AclBinding(
            ResourceType[
                "BROKER" if rule.resource_type == "Cluster" else _to_librdkafka_name(rule.resource_type)
            ],
            rule.resource_name,
            ResourcePatternType[_to_librdkafka_name(rule.pattern_type)],
            rule.principal,
            rule.host,
            AclOperation[_to_librdkafka_name(rule.operation)],
            AclPermissionType[_to_librdkafka_name(rule.permission)],
        )
        for rule in acls
    }
    try:
        futures = admin.create_acls(list(bindings.values()), request_timeout=TIMEOUT_S)
    except ValueError as error:
        raise click.ClickException(str(error)) from None
    failures = {}
    for rule, binding in bindings.items():
        if (rejection := rejection_of(futures[binding])) is not None:
            failures[rule] = rejection
    return failures


def delete_acls(admin: ProtocolAdmin, acls: Sequence[Acl]) -> dict[Acl, str]:
    """Delete exactly these ACLs, and return the reason for each one that remains.

    librdkafka's Python binding drops the error of a matching ACL, so it would report such an ACL as deleted.
    """
    failures = {
        rule: "librdkafka does not know its resource type or operation; use kafka-acls.sh"
        for rule in acls
        if "Unknown" in (rule.resource_type, rule.operation)
    }
    known = {
        acl.AclRule(
            acl.ResourceType.parse(rule.resource_type),
            rule.resource_name,
            rule.principal,
            acl.Operation.parse(rule.operation),
            acl.Permission.parse(rule.permission),
            acl.PatternType.parse(rule.pattern_type),
            rule.host,
        ): rule
        for rule in acls
        if rule not in failures
    }
    for remaining, error in admin.call(partial(delete_rules, rules=list(known))).items():
        failures[known[remaining]] = to_click(error).message
    return failures


def _to_librdkafka_name(name: str) -> str:
    """Convert a name such as `DescribeConfigs` to librdkafka's `DESCRIBE_CONFIGS`."""
    return re.sub(r"\B([A-Z])", r"_\1", name).upper()


def _to_kafka_name(value: Enum) -> str:
    """Convert a constant of librdkafka such as `DESCRIBE_CONFIGS` to Kafka's `DescribeConfigs`."""
    return value.name.title().replace("_", "")
