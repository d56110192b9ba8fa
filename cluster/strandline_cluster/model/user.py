"""A read-only view of a User resource, which declares a Kafka client's identity and what that client may do.

The operator turns each User into the objects that the brokers enforce: credentials for a password, and AccessRules for the
ACLs and quotas.

A User authenticates in one of two styles. It names a type in `spec.authentication`, such as `scram-sha-512` for a password.
Or it names a Kubernetes service account in `spec.serviceAccountName`, and the client presents that account's token.
`User.from_object` reduces both styles to a `username` and an `authentication` type.
"""

from dataclasses import dataclass
from typing import Any, NamedTuple

from strandline_cluster.model.names import is_object_name
from strandline_cluster.model.objects import DeclaredObject, Object, ObjectMeta


class SecretKey(NamedTuple):
    """A reference to one value of a Secret in the User's namespace: the Secret's name, and the key within it."""

    name: str
    key: str


@dataclass(frozen=True, slots=True)
class User(DeclaredObject):
    """A User object. `acls`, `quotas` and `groups` are plain JSON, in the same shape as in the manifest."""

    cluster: str
    cluster_namespace: str
    """The namespace of the Cluster, which may differ from the User's. Empty in a store without namespaces."""
    username: str
    """The name under which the client authenticates and to which ACLs refer. It defaults to the object's name."""
    authentication: str
    """The type of authentication, such as `scram-sha-512` or `oauth`."""
    acls: tuple[dict[str, Any], ...]
    quotas: dict[str, Any]
    status: dict[str, Any]
    access: str = ""
    """`Tenant` if the user may use everything under its tenant's prefix without explicit ACLs, and otherwise empty."""
    password_source: SecretKey | None = None
    """The Secret from which the password comes, or None if the User supplies none.

    If a password is needed (`has_password`), the operator then generates it.
    """
    groups: tuple[dict[str, Any], ...] = ()
    """The settings that the User declares for its groups."""
    is_generated: bool = False
    """True for the Cluster's generated administrator, which has no User object. Its `uid` is that of the Cluster."""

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
    # The name becomes part of a URL on the API server, so a name with "/" or ".." could address another object.
    if not is_object_name(reference["name"]):
        raise ValueError("secretKeyRef.name is not the name of a Secret")
    return SecretKey(reference["name"], reference["key"])
