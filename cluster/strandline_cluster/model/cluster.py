"""A read-only view of a Cluster, with the fields that the operator and brokers need."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from strandline_cluster.model.objects import DeclaredObject, Object, ObjectMeta
from strandline_cluster.topic_config import config_strings
from strandline_cluster.validation.quantity import parse_duration_ms

# Replaces a malformed period, which only a store without a schema accepts. A period that is too long is the safe error.
_FALLBACK_GRACE_PERIOD_MS: Final = 86_400_000


class Authorization(NamedTuple):
    """Authorization settings.

    `super_users` have every permission. With `allow_if_no_rule`, a resource that no ACL matches is open to all clients.
    """

    super_users: frozenset[str] = frozenset()
    allow_if_no_rule: bool = False


@dataclass(frozen=True, slots=True)
class Cluster(DeclaredObject):
    """A Cluster object."""

    replicas: int
    flush: str
    kafka_admin: str
    config: dict[str, str]
    """`spec.config`, with every value as a string."""
    deletion_policy: str
    spec: dict[str, Any]
    """The whole spec."""
    status: dict[str, Any]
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
        """Whether the spec asks for all brokers to be stopped. `cluster.suspension` has the actual state."""
        return self.spec.get("suspended") is True

    @property
    def retention_grace_period_ms(self) -> int:
        """How long a shorter retention waits according to the spec. `cluster.retention_grace` has the period in effect."""
        try:
            return parse_duration_ms(str(self.spec.get("retentionGracePeriod", "0s")))
        except ValueError:
            return _FALLBACK_GRACE_PERIOD_MS

    @property
    def allowed_namespaces(self) -> frozenset[str]:
        """Other namespaces whose Users may belong to the Cluster."""
        return frozenset(self.spec.get("allowedNamespaces") or ()) - {self.meta.namespace}

    @property
    def authorization(self) -> Authorization | None:
        """The value of `spec.authorization`, or None if it is unset.

        A malformed value yields the strictest one: ACLs apply, and there are no super users.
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
        principals = frozenset(f"User:{str(user).removeprefix('User:')}" for user in users)
        return Authorization(principals, allow_if_no_rule)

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
