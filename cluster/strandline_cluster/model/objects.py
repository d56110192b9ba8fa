"""The kinds of objects in which a cluster keeps its state, and the fields that all of these objects share.

All state of a cluster lives in the cluster store. The API server and SQLite both hold Kubernetes-shaped JSON objects, so
the operator, the brokers and the command line use the same code for both.

Users *declare* some kinds in manifests, such as Cluster and Topic. Other kinds are working records of the operator and the
brokers, such as PartitionSet and Lease. `KINDS` lists both.

The store reads and writes plain dictionaries (`Object`). The other modules of this package parse them into frozen classes
with a `from_object` method. Those methods do not check each field. They let Python's own exceptions escape, so a caller
that must survive a bad object catches the tuple `MALFORMED`:

    try:
        topic = Topic.from_object(obj)
    except MALFORMED:
        ...
"""

from dataclasses import dataclass
from typing import Any, Final, NamedTuple

# A Kubernetes-shaped object: apiVersion, kind, metadata, spec, status as nested JSON values.
Object = dict[str, Any]
GROUP: Final = "strandline.io"
API_VERSION: Final = f"{GROUP}/v1alpha1"
CLUSTER: Final = "Cluster"
TOPIC: Final = "Topic"
PARTITION_SET: Final = "PartitionSet"
LEASE: Final = "Lease"
CLUSTER_STATE: Final = "ClusterState"
REBALANCE: Final = "Rebalance"
MIRROR: Final = "Mirror"
TABLE: Final = "Table"
ACCESS_RULES: Final = "AccessRules"
USER: Final = "User"
SECRET: Final = "Secret"  # noqa: S105 - the name of a kind
NAMESPACE: Final = "Namespace"
# These two labels name the Cluster and the topic to which an object belongs.
LABEL_CLUSTER: Final = f"{GROUP}/cluster"
LABEL_TOPIC: Final = f"{GROUP}/topic"
# A broker sets this label to `CREATED_BY_KAFKA_ADMIN` on a Topic that it creates for a Kafka client.
LABEL_CREATED_BY: Final = f"{GROUP}/created-by"
CREATED_BY_KAFKA_ADMIN: Final = "kafka-admin"
# Each AccessRules object names the one source that may write it. This source stands for the quotas that Kafka clients set.
CLIENT_QUOTAS_MANAGER: Final = f"Quotas/{CREATED_BY_KAFKA_ADMIN}"

# The exceptions that `from_object` raises for a malformed object.
MALFORMED: Final = (KeyError, TypeError, ValueError, AttributeError)


@dataclass(frozen=True, slots=True)
class KindInfo:
    """How the API server treats one kind."""

    api_version: str
    # The name of the kind in the API server's URLs, such as `topics`.
    plural: str
    generation: bool
    """Whether `metadata.generation` rises with each change outside the metadata and the status.

    The API server maintains that counter for custom resources, but not for Leases.
    """
    status: bool
    """Whether the kind has a status subresource.

    If it has, an ordinary write cannot change the status, and a write to the subresource cannot change anything else.
    """
    declared: bool = False
    """Users write this kind in manifests. The other kinds are the operator's and the brokers' records."""


KINDS: Final[dict[str, KindInfo]] = {
    CLUSTER: KindInfo(API_VERSION, "clusters", generation=True, status=True, declared=True),
    TOPIC: KindInfo(API_VERSION, "topics", generation=True, status=True, declared=True),
    USER: KindInfo(API_VERSION, "users", generation=True, status=True, declared=True),
    PARTITION_SET: KindInfo(API_VERSION, "partitionsets", generation=True, status=False),
    LEASE: KindInfo("coordination.k8s.io/v1", "leases", generation=False, status=False),
    CLUSTER_STATE: KindInfo(API_VERSION, "clusterstates", generation=True, status=False),
    REBALANCE: KindInfo(API_VERSION, "rebalances", generation=True, status=True, declared=True),
    MIRROR: KindInfo(API_VERSION, "mirrors", generation=True, status=True, declared=True),
    TABLE: KindInfo(API_VERSION, "tables", generation=True, status=True, declared=True),
    ACCESS_RULES: KindInfo(API_VERSION, "accessrules", generation=True, status=False),
    # Accessed by name only. No component has permission to list or watch Secrets.
    SECRET: KindInfo("v1", "secrets", generation=False, status=False),
    # The only kind outside namespaces. The operator watches it for a Cluster that selects tenants by label.
    NAMESPACE: KindInfo("v1", "namespaces", generation=False, status=False),
}


@dataclass(frozen=True, slots=True)
class ObjectMeta:
    """The fields of `metadata` that Strandline uses. An object that was never stored has an empty UID and version."""

    name: str
    uid: str
    resource_version: str
    generation: int
    creation_timestamp: str
    deletion_timestamp: str | None
    labels: dict[str, str]
    annotations: dict[str, str]
    finalizers: tuple[str, ...]
    namespace: str = ""

    @classmethod
    def from_object(cls, obj: Object) -> ObjectMeta:
        """Read `obj["metadata"]`. Raises KeyError without a name."""
        metadata = obj["metadata"]
        return cls(
            name=metadata["name"],
            uid=metadata.get("uid", ""),
            resource_version=metadata.get("resourceVersion", ""),
            generation=metadata.get("generation", 0),
            creation_timestamp=metadata.get("creationTimestamp") or "",
            deletion_timestamp=metadata.get("deletionTimestamp"),
            labels=dict(metadata.get("labels") or {}),
            annotations=dict(metadata.get("annotations") or {}),
            finalizers=tuple(metadata.get("finalizers") or ()),
            namespace=metadata.get("namespace", ""),
        )


@dataclass(frozen=True, slots=True)
class Resource:
    """A generic view of an object whose kind has no class of its own. The spec and the status stay plain JSON."""

    meta: ObjectMeta
    # The name of the Cluster to which the object belongs, from `spec.clusterRef.name`.
    cluster: str
    spec: dict[str, Any]
    status: dict[str, Any]

    @classmethod
    def from_object(cls, obj: Object) -> Resource:
        """Parse an object. Raises one of `MALFORMED`."""
        spec = dict(obj["spec"])
        return cls(
            ObjectMeta.from_object(obj), spec["clusterRef"]["name"], spec, dict(obj.get("status") or {})
        )

    @property
    def resource_version(self) -> str:
        """The object's resourceVersion."""
        return self.meta.resource_version


class Namespace(NamedTuple):
    """The name and labels of a Namespace, which a Cluster needs if it selects its tenants by label.

    The operator and the brokers keep parsed objects in views, each of which holds the objects of one Cluster. A Namespace
    belongs to no Cluster, so its `cluster` is empty, and only a view with an empty cluster name holds it.
    """

    name: str
    labels: dict[str, str]
    cluster: str = ""
    resource_version: str = ""

    @classmethod
    def from_object(cls, obj: Object) -> Namespace:
        """Read a Namespace. Raises `MALFORMED`."""
        return cls(obj["metadata"]["name"], dict(obj["metadata"].get("labels") or {}))


def new_object(
    kind: str,
    name: str,
    spec: dict[str, Any],
    *,
    labels: dict[str, str] | None = None,
    annotations: dict[str, str] | None = None,
    finalizers: tuple[str, ...] = (),
    uid: str = "",
    resource_version: str = "",
) -> Object:
    """Build the JSON form of an object of `kind`.

    Without `uid`, the result is a new object for `ClusterStore.create`. With `uid` and `resource_version`, the result
    describes an object that is already stored. Empty metadata fields are omitted, because GitOps tools would report them as
    differences.
    """
    metadata: dict[str, Any] = {"name": name}
    if labels:
        metadata["labels"] = dict(labels)
    if annotations:
        metadata["annotations"] = dict(annotations)
    if finalizers:
        metadata["finalizers"] = list(finalizers)
    if uid:
        metadata |= {"uid": uid, "resourceVersion": resource_version}
    return {"apiVersion": KINDS[kind].api_version, "kind": kind, "metadata": metadata, "spec": spec}


def new_secret(name: str, data: dict[str, str], *, labels: dict[str, str] | None = None) -> Object:
    """Return a Secret for `ClusterStore.create`; the values of `data` are in base64."""
    obj = new_object(SECRET, name, {}, labels=labels)
    del obj["spec"]
    return {**obj, "type": "Opaque", "data": data}


@dataclass(frozen=True, slots=True)
class DeclaredObject:
    """Base class of the resources that users declare."""

    meta: ObjectMeta

    @property
    def name(self) -> str:
        """Name of the object."""
        return self.meta.name

    @property
    def uid(self) -> str:
        """The id that the store assigned. An object that is deleted and created again gets another UID."""
        return self.meta.uid

    @property
    def resource_version(self) -> str:
        """The version that the store assigned. It changes with every write of the object."""
        return self.meta.resource_version
