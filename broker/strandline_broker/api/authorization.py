"""Authorizes each resource that a request names.

`Access` applies the cluster's ACLs (`security.acl`), which it reads from the cluster view. It allows everything in three
cases:

- Authorization is off: neither `Cluster.spec.authorization` nor the broker's `authorizer_class_name` is set.
- The connection uses the inter-broker listener, where only brokers can authenticate. No ACL or principal name gives a
  client that status.
- The principal is a super user.

Authorization fails closed. Until the broker has read the ACLs, it serves only super users. The settings of a deleted
Cluster stay in effect. A broker that has not seen the final version of a deleted Cluster cannot know that authorization was
off, so it allows only what ACLs allow. Administrative requests must also pass `Cluster.spec.kafkaAdmin`.

An unauthorized client must not learn which resources exist. Handlers therefore authorize before they look anything up, and
omit unauthorized resources that the client did not name. A denial uses Kafka's error code, is counted, and is logged at a
limited rate.

`Rights` holds the permissions of one connection. Produce and Fetch need a decision for every topic, so the connection
caches grants until the ACLs change. It never caches a denial, or a topic that does not exist, because the client chooses
those names. Responses also report permissions as bit fields (KIP-430).

Source: Apache Kafka 4.2, `AuthHelper`, `KafkaApis`, `ControllerApis`.
"""

from __future__ import annotations

import logging
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple
from uuid import UUID

from strandline_broker.cluster.model import ACCESS_RULES, CLUSTER, Authorization
from strandline_broker.errors import ErrorCode, KafkaError, quoted
from strandline_broker.limits import RateLimitedLog
from strandline_broker.security.acl import (
    CLUSTER_NAME,
    OPERATIONS,
    Authorizer,
    Operation,
    ResourceType,
    normal_host,
)

if TYPE_CHECKING:
    from strandline_broker.cluster.view import Change, ClusterView
    from strandline_broker.net.connection import Connection

logger = logging.getLogger(__name__)

NOT_REQUESTED: Final = -(1 << 31)
"""Value of an authorized operations field that the client did not request."""
MAX_DECISIONS: Final = 20_000
"""Existing topics that one connection caches as readable, and as writable."""
MAX_RECENT_GRANTS: Final = 32
"""Other allowed operations that one connection caches, such as those on its group and its transactional id."""
_MAX_CACHED_NAME_LENGTH: Final = 255

TopicKey = str | bytes
"""A topic's name or id."""


class Right(NamedTuple):
    """An operation on a type of resource."""

    operation: Operation
    resource_type: ResourceType

    def __str__(self) -> str:
        return f"{self.operation.text} {self.resource_type.text}"


READ_TOPIC: Final = Right(Operation.READ, ResourceType.TOPIC)
WRITE_TOPIC: Final = Right(Operation.WRITE, ResourceType.TOPIC)
CREATE_TOPIC: Final = Right(Operation.CREATE, ResourceType.TOPIC)
DELETE_TOPIC: Final = Right(Operation.DELETE, ResourceType.TOPIC)
ALTER_TOPIC: Final = Right(Operation.ALTER, ResourceType.TOPIC)
DESCRIBE_TOPIC: Final = Right(Operation.DESCRIBE, ResourceType.TOPIC)
DESCRIBE_TOPIC_CONFIGS: Final = Right(Operation.DESCRIBE_CONFIGS, ResourceType.TOPIC)
ALTER_TOPIC_CONFIGS: Final = Right(Operation.ALTER_CONFIGS, ResourceType.TOPIC)
READ_GROUP: Final = Right(Operation.READ, ResourceType.GROUP)
DELETE_GROUP: Final = Right(Operation.DELETE, ResourceType.GROUP)
DESCRIBE_GROUP: Final = Right(Operation.DESCRIBE, ResourceType.GROUP)
DESCRIBE_GROUP_CONFIGS: Final = Right(Operation.DESCRIBE_CONFIGS, ResourceType.GROUP)
ALTER_GROUP_CONFIGS: Final = Right(Operation.ALTER_CONFIGS, ResourceType.GROUP)
CREATE_ON_CLUSTER: Final = Right(Operation.CREATE, ResourceType.CLUSTER)
DELETE_ON_CLUSTER: Final = Right(Operation.DELETE, ResourceType.CLUSTER)
ALTER_CLUSTER: Final = Right(Operation.ALTER, ResourceType.CLUSTER)
DESCRIBE_CLUSTER: Final = Right(Operation.DESCRIBE, ResourceType.CLUSTER)
CLUSTER_ACTION: Final = Right(Operation.CLUSTER_ACTION, ResourceType.CLUSTER)
DESCRIBE_CLUSTER_CONFIGS: Final = Right(Operation.DESCRIBE_CONFIGS, ResourceType.CLUSTER)
ALTER_CLUSTER_CONFIGS: Final = Right(Operation.ALTER_CONFIGS, ResourceType.CLUSTER)
IDEMPOTENT_WRITE: Final = Right(Operation.IDEMPOTENT_WRITE, ResourceType.CLUSTER)
WRITE_TRANSACTIONAL_ID: Final = Right(Operation.WRITE, ResourceType.TRANSACTIONAL_ID)
DESCRIBE_TRANSACTIONAL_ID: Final = Right(Operation.DESCRIBE, ResourceType.TRANSACTIONAL_ID)

ALL_OPERATIONS: Final = {
    kind: sum(1 << operation for operation in operations) for kind, operations in OPERATIONS.items()
}
"""Bit field of all operations that each resource type supports."""
_REFUSALS: Final = {
    ResourceType.TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    ResourceType.GROUP: ErrorCode.GROUP_AUTHORIZATION_FAILED,
    ResourceType.CLUSTER: ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    ResourceType.TRANSACTIONAL_ID: ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    ResourceType.DELEGATION_TOKEN: ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
    ResourceType.USER: ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
}
_NONE_REFUSED: Final[Mapping[TopicKey, KafkaError]] = {}
_SERVICE_ACCOUNT: Final = re.compile("system:serviceaccount:([^:]+):([^:]+)")


class Rights:
    """The permissions of one connection. Valid until the ACLs or the connection's principal change."""

    __slots__ = ("_granted", "_host", "authorizer", "has_all", "principal", "readable", "writable")

    def __init__(self, authorizer: Authorizer, principal: str, host: str) -> None:
        self.authorizer = authorizer
        self.principal = principal
        self.has_all = authorizer.is_super_user(principal)
        self._host = host
        self._granted: set[tuple[Right, str]] = set()
        self.readable: set[TopicKey] = set()
        """Cached topics that the connection may read, by name or id as requests give them."""
        self.writable: set[TopicKey] = set()

    def may(self, right: Right, name: str) -> bool:
        """Return whether the connection has the permission on the named resource."""
        if (right, name) in self._granted:
            return True
        if not self.authorizer.allows(self.principal, self._host, right.operation, right.resource_type, name):
            return False
        if len(name) <= _MAX_CACHED_NAME_LENGTH:
            if len(self._granted) >= MAX_RECENT_GRANTS:
                self._granted.clear()
            self._granted.add((right, name))
        return True

    def may_some(self, right: Right) -> bool:
        """Return whether the ACLs could grant the permission on at least one resource of its type."""
        return self.authorizer.allows_some(self.principal, self._host, right.operation, right.resource_type)


class Access:
    """The authorizer of one broker. The Cluster's spec takes precedence over the broker's `configured` settings."""

    def __init__(self, view: ClusterView, configured: Authorization | None, now: Callable[[], float]) -> None:
        self._view = view
        self._configured = configured
        # None if authorization is off, or from a change of the ACLs until the next check rebuilds it.
        self._authorizer: Authorizer | None = None
        self._is_current = False
        self._log = RateLimitedLog(logger, now)
        self.is_on = True
        """False only if authorization is known to be off. Hot paths test this flag to skip all checks."""
        self.refusals: Counter[tuple[str, str]] = Counter()
        """Number of denials by operation and resource type."""
        view.on_change(self._on_change)

    def _on_change(self, change: Change) -> None:
        if change.substantial and change.kind in (ACCESS_RULES, CLUSTER):
            self._authorizer, self._is_current, self.is_on = None, False, True

    def _settings(self) -> Authorization | None:
        """Return the authorization settings in effect, or None if authorization is off."""
        cluster = self._view.last_cluster
        if cluster is not None:
            return cluster.authorization or self._configured
        return Authorization(self._configured.super_users if self._configured is not None else frozenset())

    def _renew(self) -> None:
        wanted = self._settings()
        self.is_on = wanted is not None
        if wanted is None:
            self._authorizer, self._is_current = None, True
            return
        found = self._view.access_rules()
        rules = (rule for part in found or () for rule in part.rules)
        allow_if_no_rule = wanted.allow_if_no_rule and found is not None
        self._authorizer = Authorizer(rules, wanted.super_users, allow_if_no_rule=allow_if_no_rule)
        # The view sends no notification when it finds that there are no ACLs, so rebuild until the ACLs are loaded.
        self._is_current = found is not None

    @property
    def enabled(self) -> bool:
        """Whether the cluster has an authorizer."""
        if not self._is_current:
            self._renew()
        return self._authorizer is not None

    def rights(self, connection: Connection) -> Rights | None:
        """Return the permissions of a connection, or None if it is unrestricted."""
        rights: Rights | None = connection.rights
        if (
            rights is None
            or rights.authorizer is not self._authorizer
            or rights.principal is not connection.principal
        ):
            rights = self._new_rights(connection)
            if rights is None:
                return None
        return None if rights.has_all else rights

    def _new_rights(self, connection: Connection) -> Rights | None:
        if not self.enabled or connection.listener.internal:
            return None
        assert self._authorizer is not None, "it is enabled"
        rights = Rights(self._authorizer, connection.principal, normal_host(connection.peer[0]))
        if self._is_current:
            connection.rights = rights
        return rights

    def may(self, connection: Connection, right: Right, name: str = CLUSTER_NAME) -> bool:
        """Return whether a connection has a permission, without logging or counting a denial. Use this for filtering."""
        rights = self.rights(connection)
        return rights is None or rights.may(right, name)

    def objection(self, name: str) -> str:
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
        return (
            f"ServiceAccount {account[2]} has no permissions: apply a User in namespace {account[1]} with clusterRef.name "
            f"{self._view.cluster_name}, serviceAccountName {account[2]}, authentication.type oauth, and authorization.acls"
        )

    def refusal(self, connection: Connection, right: Right, name: str = CLUSTER_NAME) -> KafkaError | None:
        """Return the authorization error if the connection lacks the permission, or None. Logs and counts a denial."""
        return None if self.may(connection, right, name) else self._refused(connection, right, name)

    def check(self, connection: Connection, right: Right, name: str = CLUSTER_NAME) -> None:
        """Raise KafkaError if the connection lacks the permission."""
        refusal = self.refusal(connection, right, name)
        if refusal is not None:
            raise refusal

    def is_known_to_write(self, connection: Connection, topics: Iterable[tuple[TopicKey, object]]) -> bool:
        """Return whether write permission is cached for all these topics. If it is not, call `refused_topics`."""
        rights = self.rights(connection)
        if rights is not None:
            for key, _ in topics:
                if key not in rights.writable:
                    return False
        return True

    def refused_topics(
        self, connection: Connection, right: Right, keys: Collection[TopicKey]
    ) -> Mapping[TopicKey, KafkaError]:
        """Return the topics among `keys` that a connection may not read (`READ_TOPIC`) or write (`WRITE_TOPIC`).

        Unknown topic ids are omitted, because they have no name to authorize and reveal nothing.
        """
        rights = self.rights(connection)
        if rights is None:
            return _NONE_REFUSED
        allowed = rights.readable if right is READ_TOPIC else rights.writable
        if allowed.issuperset(keys):
            return _NONE_REFUSED
        refused: dict[TopicKey, KafkaError] | None = None
        for key in keys:
            if key in allowed or (refused is not None and key in refused):
                continue
            name = key if isinstance(key, str) else self._name_of(key)
            if name is None:
                continue
            refusal = self.refusal(connection, right, name)
            if refusal is not None:
                refused = refused if refused is not None else {}
                refused[key] = refusal
            elif name in self._view.topics:
                if len(allowed) >= MAX_DECISIONS:
                    allowed.clear()
                allowed.add(key)
        return refused if refused is not None else _NONE_REFUSED

    def _name_of(self, topic_id: bytes) -> str | None:
        topic = self._view.topic_by_id(UUID(bytes=topic_id))
        return topic.topic_name if topic is not None else None

    def operations(
        self, connection: Connection, resource_type: ResourceType, name: str = CLUSTER_NAME
    ) -> int:
        """Return the operations that a connection may perform on a resource, as a bit field."""
        rights = self.rights(connection)
        if rights is None:
            return ALL_OPERATIONS[resource_type]
        return sum(
            1 << operation
            for operation in OPERATIONS[resource_type]
            if rights.may(Right(operation, resource_type), name)
        )

    def cluster_operations(self, connection: Connection) -> int:
        """Return the connection's authorized operations on the cluster, or 0 if it lacks Describe."""
        if not self.may(connection, DESCRIBE_CLUSTER):
            return 0
        return self.operations(connection, ResourceType.CLUSTER)

    def _refused(self, connection: Connection, right: Right, name: str) -> KafkaError:
        operation, resource_type = right.operation.text, right.resource_type.text
        self.refusals[operation, resource_type] += 1
        self._log.log(
            logging.INFO,
            "refused",
            f"denied {quoted(connection.principal)} from {connection.peer[0]}: it lacks {operation} on {resource_type} "
            f"{quoted(name)}",
        )
        # Omit the resource name, because a client that sent a topic id must not learn the topic's name.
        return KafkaError(
            _REFUSALS[right.resource_type], f"Authorization failed: missing permission {right}."
        )
