"""The Cluster object, in which a user declares a Strandline cluster, as a read-only Python value.

The operator and the brokers both read it. The settings that many modules need are fields or properties of `Cluster`, with
the same defaults as in the CRD. Code that needs another setting, such as a listener, reads it from `Cluster.spec`.

A Cluster says what the user wants. What the cluster has actually done is recorded in `ClusterState`.
"""

from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from strandline_cluster.model.objects import DeclaredObject, Object, ObjectMeta
from strandline_cluster.settings.topic_config import config_strings
from strandline_cluster.validation.quantity import parse_duration_ms

DEFAULT_RETENTION_GRACE_PERIOD: Final = "1h"
# One day, which replaces a malformed `spec.retentionGracePeriod`. Only a store without a schema accepts such a value. A
# period that is too long merely delays a deletion, whereas one that is too short loses records.
_FALLBACK_GRACE_PERIOD_MS: Final = 86_400_000
# Kafka's class name for the only authorizer that the broker setting `authorizer_class_name` accepts.
STANDARD_AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
ADMIN_USERNAME: Final = "__admin"
"""The super user that the operator generates. Its name is reserved, so no User or Kafka client can take it."""
ADMIN_PRINCIPAL: Final = f"User:{ADMIN_USERNAME}"
NO_AUTHENTICATION: Final = "none"
"""The type of authentication of an *open* listener, which requires no credentials."""
STATUS_DEFAULT_AUTHORIZATION: Final = "defaultAuthorization"
"""The status field that is true if the brokers' own settings enforce ACLs while `spec.authorization` is unset."""


class Authorization(NamedTuple):
    """The settings of a Cluster that enforces ACLs. The defaults are the strictest settings."""

    super_users: frozenset[str] = frozenset()
    """The principals that have every permission, such as `User:admin`."""
    allow_if_no_rule: bool = False
    """Whether a resource that no ACL matches is open to all clients (`allowEveryoneIfNoAclFound`)."""


@dataclass(frozen=True, slots=True)
class Cluster(DeclaredObject):
    """A Cluster object."""

    replicas: int
    """The number of brokers."""
    flush: str
    """When a write is acknowledged: "Fsync" once it is on disk, or "Replicated" once the replicas have it in memory."""
    kafka_admin: str
    """Which topics Kafka clients may change: "All", only those that they created ("CreatedByKafka"), or "None"."""
    config: dict[str, str]
    """`spec.config`, with every value as a string."""
    deletion_policy: str
    """Whether the volumes and partitions are kept ("Retain") or removed ("Delete") when the Cluster is deleted."""
    spec: dict[str, Any]
    """The whole spec as JSON, including the settings that have no field here."""
    status: dict[str, Any]
    """The status as JSON, or empty if the operator has not written one."""
    rebalance_automatic: bool = True
    """Whether partitions spread to new brokers automatically."""
    cordoned: frozenset[int] = frozenset()
    """The brokers that keep running, but get no new replicas."""
    drained: frozenset[int] = frozenset()
    """The brokers that keep running, but lose all their replicas."""

    @property
    def rebalance_by_load(self) -> bool:
        """Whether partitions also move because of the brokers' load (`rebalance: Continuous`)."""
        return self.spec.get("rebalance") == "Continuous"

    @property
    def flush_replicated(self) -> bool:
        """Whether brokers acknowledge from page cache (`flush: Replicated`)."""
        return self.flush == "Replicated"

    @property
    def suspended(self) -> bool:
        """Whether the spec asks for all brokers to be stopped. `cluster.lifecycle.suspension` has the actual state."""
        return self.spec.get("suspended") is True

    @property
    def retention_grace_period_ms(self) -> int:
        """How long a change that shortens a topic's retention waits before it takes effect, so that it can be reverted.

        This is the period that the spec asks for. The period in effect may still be a longer one
        (`cluster.settings.retention_grace`).
        """
        try:
            return parse_duration_ms(
                str(self.spec.get("retentionGracePeriod", DEFAULT_RETENTION_GRACE_PERIOD))
            )
        except ValueError:
            return _FALLBACK_GRACE_PERIOD_MS

    @property
    def allowed_namespaces(self) -> frozenset[str]:
        """Other namespaces whose Users may belong to the Cluster."""
        return frozenset(self.spec.get("allowedNamespaces") or ()) - {self.meta.namespace}

    @property
    def states_open_listener(self) -> bool:
        """Whether the spec says of any listener that it requires no credentials."""
        entries = self.spec.get("listeners") or ()
        return any((entry.get("authentication") or {}).get("type") == NO_AUTHENTICATION for entry in entries)

    @property
    def authorization(self) -> Authorization | None:
        """The value of `spec.authorization`, or None if it is unset.

        A malformed value must not open the cluster, so it yields the strictest settings: ACLs apply, and there are no super
        users.
        """
        given = self.spec.get("authorization")
        if given is None:
            return None
        if not isinstance(given, dict) or given.get("type", "simple") != "simple":
            return Authorization()
        users = given.get("superUsers") or []
        allow_if_no_rule = given.get("allowEveryoneIfNoAclFound", False)
        if not (isinstance(users, list) and isinstance(allow_if_no_rule, bool)):
            return Authorization()
        # A super user may be written as "admin" or as "User:admin".
        principals = frozenset(f"User:{str(user).removeprefix('User:')}" for user in users)
        return Authorization(principals, allow_if_no_rule)

    @property
    def enforced_authorization(self) -> Authorization | None:
        """What the brokers enforce, or None if they enforce no ACLs.

        Without `spec.authorization`, that depends on the settings that the operator has given to the brokers, so the
        answer comes from the status. A broker knows its own settings, and does not use this property.
        """
        if self.authorization is None and self.status.get(STATUS_DEFAULT_AUTHORIZATION) is True:
            return Authorization(frozenset({ADMIN_PRINCIPAL}))
        return self.authorization

    @classmethod
    def from_object(cls, obj: Object) -> Cluster:
        """Read a Cluster. Raises `MALFORMED`."""
        spec = obj["spec"]
        return cls(
            meta=ObjectMeta.from_object(obj),
            replicas=spec.get("replicas", 3),
            flush=spec.get("flush", "Fsync"),
            kafka_admin=spec.get("kafkaAdmin", "All"),
            config=config_strings(spec.get("config")),
            deletion_policy=spec.get("deletionPolicy", "Retain"),
            spec=spec,
            status=obj.get("status") or {},
            rebalance_automatic=spec.get("rebalance", "Automatic") in ("Automatic", "Continuous"),
            cordoned=frozenset(spec.get("cordonedBrokers") or ()),
            drained=frozenset(spec.get("drainedBrokers") or ()),
        )
