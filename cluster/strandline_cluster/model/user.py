"""A read-only view of a User."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, NamedTuple

from strandline_cluster.model.names import is_object_name
from strandline_cluster.model.objects import DeclaredObject, Object, ObjectMeta


class SecretKey(NamedTuple):
    """One value of a Secret in the User's namespace."""

    name: str
    key: str


@dataclass(frozen=True, slots=True)
class User(DeclaredObject):
    """A User object: a client identity in a Cluster, with its ACLs, quotas and group configs.

    `authentication` is the authentication type. `acls`, `quotas` and `groups` have the same shape as in the manifest.
    `cluster_namespace` is the Cluster's namespace, and is empty in a store without namespaces.
    `password_source` is None if the operator generates the password.
    """

    cluster: str
    cluster_namespace: str
    username: str
    authentication: str
    acls: tuple[dict[str, Any], ...]
    quotas: dict[str, Any]
    status: dict[str, Any]
    access: str = ""
    password_source: SecretKey | None = None
    groups: tuple[dict[str, Any], ...] = ()

    @property
    def has_password(self) -> bool:
        """Whether the user authenticates with a password."""
        return self.authentication == "scram-sha-512"

    @classmethod
    def from_object(cls, obj: Object) -> User:
        """Read a User. Raises `MALFORMED`."""
        meta, spec = ObjectMeta.from_object(obj), obj["spec"]
        username = spec.get("username") or meta.name
        authentication = spec.get("authentication")
        if spec.get("serviceAccountName"):
            authentication = authentication or {"type": "oauth"}
            # The user name that the API server reports for the service account's tokens.
            username = f"system:serviceaccount:{meta.namespace}:{spec['serviceAccountName']}"
        return cls(
            meta=meta,
            cluster=spec["clusterRef"]["name"],
            cluster_namespace=spec["clusterRef"].get("namespace") or meta.namespace,
            username=username,
            authentication=authentication["type"],
            acls=tuple((spec.get("authorization") or {}).get("acls") or ()),
            quotas=dict(spec.get("quotas") or {}),
            groups=tuple(spec.get("groups") or ()),
            access=spec.get("access") or "",
            password_source=_password_source(authentication),
            status=obj.get("status") or {},
        )


def _password_source(authentication: Object) -> SecretKey | None:
    if "password" not in authentication:
        return None
    reference = authentication["password"]["valueFrom"]["secretKeyRef"]
    if not is_object_name(reference["name"]):  # The name becomes part of a request's path.
        raise ValueError("secretKeyRef.name is not the name of a Secret")
    return SecretKey(reference["name"], reference["key"])
