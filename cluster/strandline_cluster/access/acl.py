"""Kafka's access control lists (ACLs): their types, their validation and their stored form. This module does no I/O.

A rule (an ACL) allows or denies one operation on the resources that match one pattern, for one principal and one host:

- A **literal** pattern matches the resource of that name, or all resources of its type if the name is `*`. A **prefixed**
  pattern matches all names that start with it.
- The principal `User:*` matches every principal, and the host `*` every address.
- **Deny overrides Allow**, however specific the Allow rule is. An operation that no rule allows is denied.
- Allowing Read, Write, Delete or Alter implies Describe, and allowing AlterConfigs implies DescribeConfigs. Deny rules
  imply nothing.
- `super_users` may do everything, regardless of Deny rules.

Source: Apache Kafka 4.2, `StandardAuthorizerData`.
"""

from collections.abc import Callable, Mapping
from enum import IntEnum
from functools import cache
from ipaddress import IPv6Address, ip_address
from typing import Any, Final, NamedTuple, Self

WILDCARD: Final = "*"
WILDCARD_PRINCIPAL: Final = "User:*"
NO_PRINCIPAL: Final = "User:__placeholder"
"""A reserved name that no client authenticates as. See `placeholder`."""
CLUSTER_NAME: Final = "kafka-cluster"
"""The name of the only resource of type Cluster."""
GROUPLESS_CONSUMER: Final = "strandline-consume"
"""The group id of `strandline consume` without `--group`. librdkafka requires one, and looks up its coordinator."""
MAX_NAME_BYTES: Final = 512
"""Longest principal or resource name in a rule."""


class _Named(IntEnum):
    """An enum with Kafka's wire values and its names in tools and manifests, such as `ClusterAction`."""

    @property
    def text(self) -> str:
        """The name in tools and manifests."""
        return "".join(part.capitalize() for part in self.name.split("_"))

    @classmethod
    def parse(cls, text: str) -> Self:
        """Return the member with this name, ignoring case. Raises ValueError with a message for the user."""
        member = _members_by_word(cls).get(text.lower())
        if member is None:
            raise ValueError(f"{text!r} is not one of {', '.join(member.text for member in cls)}")
        return cls(member)


@cache
def _members_by_word(names: type[_Named]) -> dict[str, _Named]:
    return {member.text.lower(): member for member in names}


class Operation(_Named):
    """An operation on a resource. `ALL` matches every operation."""

    ALL = 2
    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12
    CREATE_TOKENS = 13
    DESCRIBE_TOKENS = 14
    TWO_PHASE_COMMIT = 15


class ResourceType(_Named):
    """The type of resource that a rule applies to."""

    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5
    DELEGATION_TOKEN = 6
    USER = 7


class PatternType(_Named):
    """How a rule matches resource names."""

    LITERAL = 3
    PREFIXED = 4


class Permission(_Named):
    """Whether a rule allows or denies."""

    DENY = 2
    ALLOW = 3


OPERATIONS: Final[Mapping[ResourceType, frozenset[Operation]]] = {
    ResourceType.TOPIC: frozenset(
        {
            Operation.READ,
            Operation.WRITE,
            Operation.CREATE,
            Operation.DELETE,
            Operation.ALTER,
            Operation.DESCRIBE,
            Operation.DESCRIBE_CONFIGS,
            Operation.ALTER_CONFIGS,
        }
    ),
    ResourceType.GROUP: frozenset(
        {
            Operation.READ,
            Operation.DELETE,
            Operation.DESCRIBE,
            Operation.DESCRIBE_CONFIGS,
            Operation.ALTER_CONFIGS,
        }
    ),
    ResourceType.CLUSTER: frozenset(
        {
            Operation.CREATE,
            Operation.ALTER,
            Operation.DESCRIBE,
            Operation.CLUSTER_ACTION,
            Operation.DESCRIBE_CONFIGS,
            Operation.ALTER_CONFIGS,
            Operation.IDEMPOTENT_WRITE,
        }
    ),
    ResourceType.TRANSACTIONAL_ID: frozenset(
        {Operation.WRITE, Operation.DESCRIBE, Operation.TWO_PHASE_COMMIT}
    ),
    ResourceType.DELEGATION_TOKEN: frozenset({Operation.DESCRIBE}),
    ResourceType.USER: frozenset({Operation.CREATE_TOKENS, Operation.DESCRIBE_TOKENS}),
}
"""The operations that each resource type supports, except `ALL`."""
IMPLIED_BY: Final[Mapping[Operation, frozenset[Operation]]] = {
    Operation.DESCRIBE: frozenset(
        {Operation.DESCRIBE, Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER}
    ),
    Operation.DESCRIBE_CONFIGS: frozenset({Operation.DESCRIBE_CONFIGS, Operation.ALTER_CONFIGS}),
}
"""For each operation that others imply, the operations whose Allow rules also allow it."""


class AclRule(NamedTuple):
    """One ACL. `host` is an IP address or `*`, and `principal` includes its type, as in `User:alice`."""

    resource_type: ResourceType
    resource_name: str
    principal: str
    operation: Operation
    permission: Permission = Permission.ALLOW
    pattern_type: PatternType = PatternType.LITERAL
    host: str = WILDCARD

    @classmethod
    def from_object(cls, obj: Mapping[str, Any]) -> AclRule:
        """Parse the JSON form. Raises KeyError, TypeError, ValueError or AttributeError if it is malformed."""
        return cls(
            ResourceType.parse(obj["resourceType"]),
            str(obj["resourceName"]),
            str(obj["principal"]),
            Operation.parse(obj["operation"]),
            Permission.parse(obj.get("permission", "Allow")),
            PatternType.parse(obj.get("patternType", "Literal")),
            str(obj.get("host", WILDCARD)),
        )

    def to_object(self) -> dict[str, str]:
        """Return the JSON form, including fields with default values."""
        return {
            "principal": self.principal,
            "permission": self.permission.text,
            "operation": self.operation.text,
            "resourceType": self.resource_type.text,
            "resourceName": self.resource_name,
            "patternType": self.pattern_type.text,
            "host": self.host,
        }

    def __str__(self) -> str:
        pattern = f"{self.pattern_type.text.lower()} {self.resource_type.text} {self.resource_name!r}"
        return f"{self.permission.text} {self.operation.text} on {pattern} to {self.principal!r} from {self.host}"


# A filter uses the enums' wire values, and these two additional ones, which are not valid in a rule.
ANY: Final = 1
"""Matches every value in a filter."""
MATCH: Final = 2
"""A filter's pattern type that selects every pattern which matches the given resource name."""


class AclFilter(NamedTuple):
    """Selects ACLs. Numeric fields hold an enum value or `ANY`. None in a text field matches everything.

    DescribeAcls and DeleteAcls requests carry filters. A filter normally compares names exactly. With the pattern type
    `MATCH`, it selects every rule that applies to the name: a filter for `orders` then also selects the rule for `*`
    and a prefixed rule for `ord`.
    """

    resource_type: int = ANY
    resource_name: str | None = None
    pattern_type: int = ANY
    principal: str | None = None
    host: str | None = None
    operation: int = ANY
    permission: int = ANY

    def matches(self, rule: AclRule) -> bool:
        """Return whether the filter selects a rule."""
        return (
            self.resource_type in (ANY, rule.resource_type)
            and self.operation in (ANY, rule.operation)
            and self.permission in (ANY, rule.permission)
            and self.principal in (None, rule.principal)
            and self.pattern_type in (ANY, MATCH, rule.pattern_type)
            and self._matches_name(rule)
            and self._matches_host(rule)
        )

    def _matches_host(self, rule: AclRule) -> bool:
        if self.host in (None, rule.host):
            return True
        is_ipv6 = ":" in rule.host  # only these addresses have several spellings
        return is_ipv6 and self.host == normal_host(rule.host)

    def _matches_name(self, rule: AclRule) -> bool:
        if self.resource_name in (None, rule.resource_name):
            return True
        if self.pattern_type != MATCH or self.resource_name is None:
            return False
        if rule.pattern_type is PatternType.PREFIXED:
            return self.resource_name.startswith(rule.resource_name)
        return rule.resource_name == WILDCARD


def check_rule(rule: AclRule) -> AclRule:
    """Validate a rule and return it with its host normalized. Raises ValueError with a message for the user."""
    kind, colon, name = rule.principal.partition(":")
    if not (kind and colon and name):
        raise ValueError(f"principal {rule.principal!r} needs a type and a name, such as User:alice")
    for what, text in (("principal", rule.principal), ("resource name", rule.resource_name)):
        if not text or not text.isprintable():
            raise ValueError(f"{what} {text!r} is empty or has non-printable characters")
        if len(text.encode()) > MAX_NAME_BYTES:
            raise ValueError(f"{what} {text[:40]!r}... is too long; at most {MAX_NAME_BYTES} bytes")
    if rule.resource_type is ResourceType.CLUSTER and rule.resource_name != CLUSTER_NAME:
        raise ValueError(f"a resource of type Cluster must be named {CLUSTER_NAME}")
    if rule.host == WILDCARD:
        return rule
    try:
        return rule._replace(host=str(ip_address(rule.host)))
    except ValueError:
        raise ValueError(f"host {rule.host!r} is neither an IP address nor {WILDCARD}") from None


def placeholder(rule: AclRule) -> AclRule:
    """Return a rule for the same resources that allows and denies nothing, because its principal never authenticates.

    With the setting `allow_if_no_rule`, a resource that no rule names is open to all clients. Dropping the last rule of
    a resource would therefore open it. A placeholder in that rule's place keeps the resource closed.
    """
    return rule._replace(
        principal=NO_PRINCIPAL, operation=Operation.ALL, permission=Permission.DENY, host=WILDCARD
    )


def read_fail_closed(obj: object) -> list[AclRule]:
    """Parse a stored rule in such a way that a malformed rule never grants access.

    A valid rule is returned as the only item. Skipping a malformed rule would be unsafe, because it may have been a
    Deny rule. It is replaced by Deny rules in which each unreadable field has its widest value. For example, an
    unreadable principal becomes `User:*`, and an unreadable resource type gives one rule for each type.

    A malformed rule that is certainly an Allow rule has denied nothing, so it becomes a `placeholder`.
    """
    fields: Mapping[str, Any] = obj if isinstance(obj, Mapping) else {}
    kind = _field(ResourceType.parse, fields.get("resourceType"))
    name = _field(str, fields.get("resourceName"))
    principal = _field(lambda text: text if ":" in text else None, fields.get("principal"))
    operation = _field(Operation.parse, fields.get("operation"))
    # A rule without any field could have been a Deny rule, so the usual default does not apply to it.
    default_permission = "Allow" if fields else None
    permission = _field(Permission.parse, fields.get("permission", default_permission))
    pattern = _field(PatternType.parse, fields.get("patternType", "Literal"))
    host = _field(_checked_host, fields.get("host", WILDCARD))
    if kind and name and principal and operation and permission and pattern and host:
        return [AclRule(kind, name, principal, operation, permission, pattern, host)]
    if not (name and pattern):
        name, pattern = WILDCARD, PatternType.LITERAL
    resource_types = [kind] if kind else list(ResourceType)
    denials = [
        AclRule(
            resource_type=resource_type,
            resource_name=name,
            principal=principal or WILDCARD_PRINCIPAL,
            operation=operation or Operation.ALL,
            permission=Permission.DENY,
            pattern_type=pattern,
            host=host or WILDCARD,
        )
        for resource_type in resource_types
    ]
    if permission is Permission.ALLOW:
        return [placeholder(rule) for rule in denials]
    return denials


def _field[Field](parse: Callable[[str], Field], value: object) -> Field | None:
    """Parse a field of a stored rule. Return None if it is missing or invalid."""
    try:
        return parse(value) if isinstance(value, str) else None
    except ValueError:
        return None


def _checked_host(host: str) -> str:
    """Return a host unchanged. Raises ValueError unless it is an IP address or `*`."""
    if host != WILDCARD:
        ip_address(host)
    return host


def normal_host(host: str) -> str:
    """Normalize an address for comparison with rules. For example, `::ffff:10.0.0.1` becomes `10.0.0.1`."""
    try:
        # An IPv6 address may end with a zone, as in `fe80::1%eth0`, which is ignored.
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return host
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    return str(address)
