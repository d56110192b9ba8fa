"""Decides whether a client may perform an operation on a resource, and reports denials.

Each broker has one `Access`, which handlers call for every resource that a request names. The methods differ in what
happens if the client lacks the permission:

    check    raises the KafkaError, for a handler that stops at the denial
    denial   returns the KafkaError, for a handler that puts it into one entry of its response
    may      returns False and reports nothing, for a handler that filters a listing

An unauthorized client must not learn which resources exist. Handlers therefore authorize before they look anything up, and
omit unauthorized resources that the client did not name.

`Access` applies the cluster's ACLs, which it reads from the view. It allows everything in three cases:

- Authorization is off: neither `Cluster.spec.authorization` nor the broker's `authorizer_class_name` is set.
- The connection uses the inter-broker listener, where only brokers can authenticate. No ACL or principal name gives a
  client that status.
- The principal is a super user.

When in doubt, the broker denies. Until it has read the ACLs, it serves only super users. If the Cluster resource is
deleted, its last settings stay in effect. A broker that never saw those last settings cannot know whether authorization
was off, so it allows only what ACLs allow. If the spec loses both its open listeners and `authorization`, a broker
still has those listeners until it restarts, so it keeps the settings that guarded them.

Produce and Fetch need a decision for every topic of every request, so each connection caches its grants in a
`ConnectionPermissions` until the ACLs change. Denials are never cached, and the topic caches admit only existing topics,
because a client can invent any number of names.

`Cluster.spec.kafkaAdmin` further restricts administrative requests. Their handlers check that separately.

Source: Apache Kafka 4.2, `AuthHelper`, `KafkaApis`, `ControllerApis`.
"""

import logging
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple
from uuid import UUID

from strandline_broker.limits import RateLimitedLog
from strandline_broker.security.authorizer import Authorizer
from strandline_cluster.access.acl import (
    CLUSTER_NAME,
    OPERATIONS,
    AclRule,
    Operation,
    ResourceType,
    normal_host,
)
from strandline_cluster.model import ACCESS_RULES, CLUSTER, Authorization, Cluster, ClusterState
from strandline_protocol.errors import ErrorCode, KafkaError, quoted

if TYPE_CHECKING:
    from strandline_broker.audit import AuditLog
    from strandline_broker.net.connection import Connection
    from strandline_cluster.views.cache import Change
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

NOT_REQUESTED: Final = -(1 << 31)
"""What a response has in its field for authorized operations (KIP-430) if the client did not ask for them."""
MAX_DECISIONS: Final = 20_000
"""The most topics that one connection caches as readable, and likewise as writable. A full cache is emptied."""
MAX_RECENT_GRANTS: Final = 32
"""Other allowed operations that one connection caches, such as those on its group and its transactional id."""
_MAX_CACHED_NAME_LENGTH: Final = 255
"""Grants for longer names are not cached, so that a client cannot fill the broker's memory with long names."""

TopicKey = str | bytes
"""A topic's name or id."""


class AccessRequirement(NamedTuple):
    """An operation on a type of resource."""

    operation: Operation
    resource_type: ResourceType

    def __str__(self) -> str:
        return f"{self.operation.text} {self.resource_type.text}"


READ_TOPIC: Final = AccessRequirement(Operation.READ, ResourceType.TOPIC)
WRITE_TOPIC: Final = AccessRequirement(Operation.WRITE, ResourceType.TOPIC)
CREATE_TOPIC: Final = AccessRequirement(Operation.CREATE, ResourceType.TOPIC)
DELETE_TOPIC: Final = AccessRequirement(Operation.DELETE, ResourceType.TOPIC)
ALTER_TOPIC: Final = AccessRequirement(Operation.ALTER, ResourceType.TOPIC)
DESCRIBE_TOPIC: Final = AccessRequirement(Operation.DESCRIBE, ResourceType.TOPIC)
DESCRIBE_TOPIC_CONFIGS: Final = AccessRequirement(Operation.DESCRIBE_CONFIGS, ResourceType.TOPIC)
ALTER_TOPIC_CONFIGS: Final = AccessRequirement(Operation.ALTER_CONFIGS, ResourceType.TOPIC)
READ_GROUP: Final = AccessRequirement(Operation.READ, ResourceType.GROUP)
DELETE_GROUP: Final = AccessRequirement(Operation.DELETE, ResourceType.GROUP)
DESCRIBE_GROUP: Final = AccessRequirement(Operation.DESCRIBE, ResourceType.GROUP)
DESCRIBE_GROUP_CONFIGS: Final = AccessRequirement(Operation.DESCRIBE_CONFIGS, ResourceType.GROUP)
ALTER_GROUP_CONFIGS: Final = AccessRequirement(Operation.ALTER_CONFIGS, ResourceType.GROUP)
CREATE_ON_CLUSTER: Final = AccessRequirement(Operation.CREATE, ResourceType.CLUSTER)
DELETE_ON_CLUSTER: Final = AccessRequirement(Operation.DELETE, ResourceType.CLUSTER)
ALTER_CLUSTER: Final = AccessRequirement(Operation.ALTER, ResourceType.CLUSTER)
DESCRIBE_CLUSTER: Final = AccessRequirement(Operation.DESCRIBE, ResourceType.CLUSTER)
CLUSTER_ACTION: Final = AccessRequirement(Operation.CLUSTER_ACTION, ResourceType.CLUSTER)
DESCRIBE_CLUSTER_CONFIGS: Final = AccessRequirement(Operation.DESCRIBE_CONFIGS, ResourceType.CLUSTER)
ALTER_CLUSTER_CONFIGS: Final = AccessRequirement(Operation.ALTER_CONFIGS, ResourceType.CLUSTER)
IDEMPOTENT_WRITE: Final = AccessRequirement(Operation.IDEMPOTENT_WRITE, ResourceType.CLUSTER)
WRITE_TRANSACTIONAL_ID: Final = AccessRequirement(Operation.WRITE, ResourceType.TRANSACTIONAL_ID)
DESCRIBE_TRANSACTIONAL_ID: Final = AccessRequirement(Operation.DESCRIBE, ResourceType.TRANSACTIONAL_ID)

ALL_OPERATIONS: Final = {
    kind: sum(1 << operation for operation in operations) for kind, operations in OPERATIONS.items()
}
"""Bit field of all operations that each resource type supports."""
_DENIAL_CODES: Final = {
    ResourceType.TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    ResourceType.GROUP: ErrorCode.GROUP_AUTHORIZATION_FAILED,
    ResourceType.CLUSTER: ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    ResourceType.TRANSACTIONAL_ID: ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    ResourceType.DELEGATION_TOKEN: ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
    ResourceType.USER: ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
}
_NONE_DENIED: Final[Mapping[TopicKey, KafkaError]] = {}
"""The usual result of `Access.denied_topics`. It is shared, so that Produce and Fetch allocate nothing for it."""
_SERVICE_ACCOUNT: Final = re.compile("system:serviceaccount:([^:]+):([^:]+)")


class ConnectionPermissions:
    """The permissions of one connection, with caches of the operations that it was allowed.

    The object is valid for one `authorizer` and one `principal`. `Access.permissions` replaces it when either changes.
    """

    __slots__ = (
        "_host",
        "_recent_grants",
        "authorizer",
        "is_super_user",
        "principal",
        "readable",
        "writable",
    )

    def __init__(self, authorizer: Authorizer, principal: str, host: str) -> None:
        self.authorizer = authorizer
        self.principal = principal
        self.is_super_user = authorizer.is_super_user(principal)
        self._host = host
        self._recent_grants: set[tuple[AccessRequirement, str]] = set()
        self.readable: set[TopicKey] = set()
        """Cached topics that the connection may read, by name or id as requests give them."""
        self.writable: set[TopicKey] = set()
        """The same for topics that the connection may write."""

    def may(self, permission: AccessRequirement, name: str) -> bool:
        """Return whether the connection has the permission on the named resource."""
        if (permission, name) in self._recent_grants:
            return True
        if not self.authorizer.allows(
            self.principal, self._host, permission.operation, permission.resource_type, name
        ):
            return False
        if len(name) <= _MAX_CACHED_NAME_LENGTH:
            if len(self._recent_grants) >= MAX_RECENT_GRANTS:
                self._recent_grants.clear()
            self._recent_grants.add((permission, name))
        return True

    @property
    def has_grants(self) -> bool:
        """Whether the connection has been allowed anything."""
        return bool(self.is_super_user or self._recent_grants or self.readable or self.writable)

    def may_any(self, permission: AccessRequirement) -> bool:
        """Return whether the ACLs could grant the permission on at least one resource of its type."""
        return self.authorizer.allows_any_resource(
            self.principal, self._host, permission.operation, permission.resource_type
        )


def _has_recovery_hold(obj: object) -> bool:
    """Return whether `obj` is a ClusterState with a recovery hold.

    A hold can replace the Cluster's `authorization` with recorded settings, so a change of the hold matters here.
    """
    return isinstance(obj, ClusterState) and bool(obj.recovery.hold)


class Access:
    """The authorizer of one broker.

    `configured` holds the authorization settings from the broker's own configuration, or None if it has none. They apply
    unless the Cluster's spec has such settings.

    The ACLs are compiled into an `Authorizer` on demand. A change of the ACLs or the settings only discards that object,
    and the next check builds a new one. Each connection then notices that its cached permissions belong to an old
    authorizer.
    """

    def __init__(
        self,
        view: ClusterView,
        configured: Authorization | None,
        now: Callable[[], float],
        audit: AuditLog | None = None,
    ) -> None:
        self._audit = audit
        self._view = view
        self._configured = configured
        # `spec.authorization` of the last replaced spec that had an open listener.
        self._open_listener_settings: Authorization | None = None
        # None if authorization is off, or from a change of the ACLs until the next check rebuilds it.
        self._authorizer: Authorizer | None = None
        # Whether `_authorizer` reflects the settings and the ACLs. Otherwise the next check calls `_reload`.
        self._is_current = False
        self._retained_denials: Sequence[AclRule] = ()
        self._log = RateLimitedLog(logger, now)
        self.is_on = True
        """False only if authorization is known to be off. Hot paths test this flag to skip all checks."""
        self.denials: Counter[tuple[str, str]] = Counter()
        """Number of denials by operation and resource type."""
        view.on_change(self._on_change)

    def _on_change(self, change: Change) -> None:
        if not change.substantial:
            return
        if isinstance(change.old, Cluster) and change.old.states_open_listener:
            self._open_listener_settings = change.old.authorization
        if (
            change.kind in (ACCESS_RULES, CLUSTER)
            or _has_recovery_hold(change.old)
            or _has_recovery_hold(change.new)
        ):
            self._discard_authorizer()

    def enforce_denials(self, rules: Sequence[AclRule]) -> None:
        """Set the Deny rules that apply in addition to those of the view (see `authentication.retained_denials`)."""
        self._retained_denials = rules
        self._discard_authorizer()

    def _discard_authorizer(self) -> None:
        self._authorizer = None
        self._is_current = False
        self.is_on = True  # until `_reload` has found otherwise

    def _settings(self) -> Authorization | None:
        """Return the authorization settings in effect, or None if authorization is off."""
        cluster = self._view.last_cluster
        if cluster is not None:
            former = None if cluster.states_open_listener else self._open_listener_settings
            return cluster.authorization or self._configured or former
        # Without a Cluster, this broker cannot know that authorization is off, so it fails closed.
        super_users = self._configured.super_users if self._configured is not None else frozenset()
        return Authorization(super_users)

    def _reload(self) -> None:
        """Build the authorizer from the current settings and ACLs, or note that authorization is off."""
        settings = self._settings()
        self.is_on = settings is not None
        if settings is None:
            self._authorizer, self._is_current = None, True
            return
        rule_objects = self._view.access_rules()
        are_rules_loaded = rule_objects is not None
        rules = [rule for part in rule_objects or () for rule in part.rules]
        rules += self._retained_denials
        # Before the ACLs are loaded, every resource would seem to have no ACL, and this setting would allow everything.
        allow_if_no_rule = settings.allow_if_no_rule and are_rules_loaded
        self._authorizer = Authorizer(rules, settings.super_users, allow_if_no_rule=allow_if_no_rule)
        # The view sends no notification if its first listing finds no ACLs. Until the ACLs are loaded, the authorizer
        # therefore stays marked as outdated, and each check builds it again.
        self._is_current = are_rules_loaded

    @property
    def enabled(self) -> bool:
        """Whether the cluster has an authorizer. Unlike `is_on`, this first rebuilds an outdated authorizer."""
        if not self._is_current:
            self._reload()
        return self._authorizer is not None

    def permissions(self, connection: Connection) -> ConnectionPermissions | None:
        """Return the permissions of a connection, or None if the connection may do everything.

        That is the case if authorization is off, and for other brokers and super users.
        """
        permissions: ConnectionPermissions | None = connection.permissions
        if (
            permissions is None
            or permissions.authorizer is not self._authorizer
            or permissions.principal is not connection.principal
        ):
            permissions = self._new_permissions(connection)
            if permissions is None:
                return None
        return None if permissions.is_super_user else permissions

    def _new_permissions(self, connection: Connection) -> ConnectionPermissions | None:
        """Build the permissions of a connection, and cache them on the connection if the ACLs are loaded."""
        if not self.enabled or connection.listener.internal:
            return None
        assert self._authorizer is not None, "it is enabled"
        permissions = ConnectionPermissions(
            self._authorizer, connection.principal, normal_host(connection.peer[0])
        )
        if self._is_current:
            connection.permissions = permissions
        return permissions

    def may(self, connection: Connection, permission: AccessRequirement, name: str = CLUSTER_NAME) -> bool:
        """Return whether a connection has a permission, without logging or counting a denial. Use this for filtering."""
        permissions = self.permissions(connection)
        return permissions is None or permissions.may(permission, name)

    def may_any(self, connection: Connection, permission: AccessRequirement) -> bool:
        """Return whether a connection could have a permission on at least one resource. This logs no denial."""
        permissions = self.permissions(connection)
        return permissions is None or permissions.may_any(permission)

    def has_admitted(self, connection: Connection) -> bool:
        """Return whether authorization is off, or has allowed a connection anything."""
        permissions: ConnectionPermissions | None = connection.permissions
        return not self.enabled or (permissions is not None and permissions.has_grants)

    def allows_on_topic(self, principal: str, host: str, operation: Operation, topic: str) -> bool:
        """Return whether the broker may perform an operation on behalf of a principal that is not connected."""
        if not self.enabled:
            return True
        assert self._authorizer is not None, "it is enabled"
        return self._authorizer.allows(principal, host, operation, ResourceType.TOPIC, topic)

    def login_rejection(self, name: str) -> str:
        """Return instructions for a ServiceAccount that has no permissions at all, or an empty string.

        Authentication fails with this text, because clients display the message of a failed authentication, but no message
        for most authorization errors.
        """
        account = _SERVICE_ACCOUNT.fullmatch(name)
        if account is None or not self.enabled or not self._is_current:
            return ""
        assert self._authorizer is not None, "it is enabled"
        if self._authorizer.allows_anything(f"User:{name}"):
            return ""
        namespace, account_name = account.groups()
        return (
            f"ServiceAccount {account_name} has no permissions: apply a User in namespace {namespace} with "
            f"clusterRef.name {self._view.cluster_name}, serviceAccountName {account_name}, authentication.type oauth, "
            "and authorization.acls"
        )

    def denial(
        self, connection: Connection, permission: AccessRequirement, name: str = CLUSTER_NAME
    ) -> KafkaError | None:
        """Return the authorization error if the connection lacks the permission, or None. Logs and counts a denial."""
        if self.may(connection, permission, name):
            return None
        return self.deny(connection, permission, name)

    def check(self, connection: Connection, permission: AccessRequirement, name: str = CLUSTER_NAME) -> None:
        """Raise KafkaError if the connection lacks the permission."""
        denial = self.denial(connection, permission, name)
        if denial is not None:
            raise denial

    def has_cached_write_access(
        self, connection: Connection, topics: Iterable[tuple[TopicKey, object]]
    ) -> bool:
        """Return whether the connection is already known to be allowed to write to all these topics.

        This is the fast path of Produce. `topics` holds the request's pairs of a topic and its data. False is not a
        denial, and only means that the caller must call `denied_topics`.
        """
        permissions = self.permissions(connection)
        if permissions is not None:
            for key, _ in topics:
                if key not in permissions.writable:
                    return False
        return True

    def denied_topics(
        self, connection: Connection, permission: AccessRequirement, keys: Collection[TopicKey]
    ) -> Mapping[TopicKey, KafkaError]:
        """Return the error for each topic in `keys` that a connection may not access, and cache the allowed topics.

        `permission` must be `READ_TOPIC` or `WRITE_TOPIC`. Each denial is logged and counted. An unknown topic id is not
        denied, because it has no name to authorize and reveals nothing.
        """
        permissions = self.permissions(connection)
        if permissions is None:
            return _NONE_DENIED
        allowed = permissions.readable if permission is READ_TOPIC else permissions.writable
        if allowed.issuperset(keys):
            return _NONE_DENIED
        denied: dict[TopicKey, KafkaError] | None = None  # allocated on the first denial
        for key in keys:
            if key in allowed or (denied is not None and key in denied):
                continue  # already decided
            name = key if isinstance(key, str) else self._name_of(key)
            if name is None:
                continue  # an unknown topic id
            denial = self.denial(connection, permission, name)
            if denial is not None:
                if denied is None:
                    denied = {}
                denied[key] = denial
            elif name in self._view.topics:
                # Cache only existing topics, because a client can invent any number of names.
                if len(allowed) >= MAX_DECISIONS:
                    allowed.clear()
                allowed.add(key)
        return denied if denied is not None else _NONE_DENIED

    def _name_of(self, topic_id: bytes) -> str | None:
        topic = self._view.topic_by_id(UUID(bytes=topic_id))
        return topic.topic_name if topic is not None else None

    def operations(
        self, connection: Connection, resource_type: ResourceType, name: str = CLUSTER_NAME
    ) -> int:
        """Return the operations that a connection may perform on a resource, for responses that report them (KIP-430).

        The result is a bit field, in which bit `n` stands for the operation with the wire value `n`.
        """
        permissions = self.permissions(connection)
        if permissions is None:
            return ALL_OPERATIONS[resource_type]
        return sum(
            1 << operation
            for operation in OPERATIONS[resource_type]
            if permissions.may(AccessRequirement(operation, resource_type), name)
        )

    def cluster_operations(self, connection: Connection) -> int:
        """Return the connection's authorized operations on the cluster, or 0 if it lacks Describe."""
        if not self.may(connection, DESCRIBE_CLUSTER):
            return 0
        return self.operations(connection, ResourceType.CLUSTER)

    def deny(
        self, connection: Connection, permission: AccessRequirement, name: str = CLUSTER_NAME
    ) -> KafkaError:
        """Count and log a denial, and return its error."""
        operation, resource_type = permission.operation.text, permission.resource_type.text
        self.denials[operation, resource_type] += 1
        if self._audit is not None:
            self._audit.record_denial(connection.actor, operation, resource_type, name)
        self._log.log(
            logging.INFO,
            "refused",
            f"denied {quoted(connection.principal)} from {connection.peer[0]}: it lacks {operation} on {resource_type} "
            f"{quoted(name)}",
        )
        # Omit the resource name, because a client that sent a topic id must not learn the topic's name.
        return KafkaError(
            _DENIAL_CODES[permission.resource_type],
            f"Authorization failed: {quoted(connection.principal)} is missing permission {operation} on the "
            f"{resource_type}.",
        )
