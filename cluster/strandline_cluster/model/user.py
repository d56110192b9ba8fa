"""A read-only view of a User."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from strandline_cluster.model.objects import DeclaredObject, Object, ObjectMeta


@dataclass(frozen=True, slots=True)
class User(DeclaredObject):
    """A User object: a client identity in a Cluster, with its ACLs and quotas.

    `authentication` is the authentication type. `acls` and `quotas` have the same shape as in the manifest.
    `cluster_namespace` is the Cluster's namespace, and is empty in a store without namespaces.
    """

    cluster: str
    cluster_namespace: str
    username: str
    authentication: str
    acls: tuple[dict[str, Any], ...]
    quotas: dict[str, Any]
    status: dict[str, Any]
    access: str = ""

    @property
    def has_password(self) -> bool:
        """Whether the user authenticates with a password."""
        return self.authentication == "scram-sha-512"

    @classmethod
    def from_object(cls, obj: Object) -> User:
        """Read a User. Raises `MALFORMED`."""
        meta, spec = ObjectMeta.from_object(obj), obj["spec"]
        username, authentication = spec.get("username") or meta.name, spec.get("authentication")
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
            access=spec.get("access") or "",
            status=obj.get("status") or {},
        )
