"""The objects of a cluster store as frozen Python values, and the rules for naming them. Pure, without asyncio.

`from_object` parses a Kubernetes-shaped object and `to_object` builds one. A malformed object raises one of `MALFORMED`.

- `Cluster` and `Topic` are read-only views of user-declared resources. The CRDs in `crds/` are the full definitions, and
  the views hold only the fields that the operator and brokers need. Their defaults match the CRDs, so a view is the same
  before and after the API server applies defaults.
- `PartitionSet` is the operator's record of one slice of a topic's partitions. Each partition's leader writes its ISR.
  `transitions` computes the changes, and `patches` turns them into writes.
- `BrokerLease` is a broker's registration, a `coordination.k8s.io/v1` Lease that only the broker writes.
  `spec.holderIdentity` is the broker's incarnation, which is new at every start, and annotations hold the other details. An
  empty holder usually means that the broker stopped and released the Lease.
- `StorageReport` is the informational part of a Lease about bucket and disk, from which the controller derives Cluster
  conditions (design section 7.4). It is small and changes rarely, because every broker watches all Leases and each renewal
  writes the whole Lease. Brokers serve fast-changing values (bytes, ages) over HTTP instead.
- `ClusterState` holds the state that belongs to no single topic or broker. The operator creates it, and the operator and
  brokers change it with patches that test the value they read.
- `AccessRules` holds the ACLs and quotas from one source. Brokers enforce the union of all such objects.
- `Rebalance` is a plan for moving partitions between brokers, with its progress. A user or the operator requests it, and
  brokers do not read it.

Object names and ids are derived only here, so that all writers agree on them.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from functools import lru_cache
from ipaddress import ip_address
from typing import Any, Final, NamedTuple
from uuid import UUID, uuid5

import orjson

from strandline_broker.cluster.formats import FORMAT_2, FORMAT_5, released_format
from strandline_broker.cluster.restore_status import (
    ANNOTATION_NEEDS_AUTHORIZATION,
    ANNOTATION_RESTORE,
    ANNOTATION_RESTORED_AT,
    RestoreStatus,
)
from strandline_broker.cluster.topic_config import config_strings
from strandline_broker.security.acl import AclRule, read_fail_closed
from strandline_broker.security.quotas import Quota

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
ACCESS_RULES: Final = "AccessRules"
USER: Final = "User"
SECRET: Final = "Secret"  # noqa: S105 - the name of a kind
NAMESPACE: Final = "Namespace"
LABEL_CLUSTER: Final = f"{GROUP}/cluster"
LABEL_TOPIC: Final = f"{GROUP}/topic"
LABEL_CREATED_BY: Final = f"{GROUP}/created-by"
CREATED_BY_KAFKA_ADMIN: Final = "kafka-admin"
CLIENT_QUOTAS_MANAGER: Final = f"Quotas/{CREATED_BY_KAFKA_ADMIN}"

# Keeps generated names short. Kubernetes allows 253 characters in a name, but only 63 in a label value.
_MAX_SLUG_LENGTH: Final = 40
_HASH_LENGTH: Final = 10
_NAMESPACE: Final = UUID("6d0a3c0e-5b57-4c0e-9a52-6f1b8a3c7d21")
_DNS_1123_SUBDOMAIN: Final = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")
_MAX_NAME_LENGTH: Final = 253

# Key of the cluster-wide defaults in `broker_configs` (Kafka's empty resource name).
ALL_BROKERS: Final = "default"
ANNOTATION_AUTO_CREATE_TOPICS = "strandline.io/auto-create-topics"
ANNOTATION_USERS_VERSION: Final = f"{GROUP}/users-version"
ANNOTATION_FLUSH_STATE: Final = f"{GROUP}/flush-state"
ANNOTATION_TENANTS: Final = f"{GROUP}/tenants"
ANNOTATION_RESTORED_FROM: Final = f"{GROUP}/restored-from"
ANNOTATION_USES_TRANSACTIONS: Final = f"{GROUP}/uses-transactions"
ANNOTATION_USES_SHARE_GROUPS: Final = f"{GROUP}/uses-share-groups"

# Measured: patching a PartitionSet of 100 partitions costs an API server 14 to 30 ms, one of 1,000 over 100 ms.
SLICE_SIZE: Final = 100
NO_LEADER: Final = -1

ANNOTATION_BROKER_ID: Final = f"{GROUP}/broker-id"
ANNOTATION_GENERATION: Final = f"{GROUP}/log-generation"
ANNOTATION_LISTENERS: Final = f"{GROUP}/listeners"
ANNOTATION_RACK: Final = f"{GROUP}/rack"
ANNOTATION_STATE: Final = f"{GROUP}/state"
ANNOTATION_HTTP: Final = f"{GROUP}/http"
ANNOTATION_WRITABLE: Final = f"{GROUP}/writable"
ANNOTATION_STORAGE: Final = f"{GROUP}/storage"
ANNOTATION_UNOPENED: Final = f"{GROUP}/unopened"
ANNOTATION_FULL: Final = f"{GROUP}/disk-full"
ANNOTATION_NODE: Final = f"{GROUP}/node"
ANNOTATION_RETIRED: Final = f"{GROUP}/retired"
ANNOTATION_OBEYS_RULES: Final = f"{GROUP}/obeys-access-rules"
ANNOTATION_TRANSACTIONS: Final = f"{GROUP}/transaction-version"
ANNOTATION_CERTIFICATE: Final = f"{GROUP}/certificate"
ANNOTATION_INCARNATION: Final = f"{GROUP}/incarnation"
ANNOTATION_STUCK_TRANSACTIONS: Final = f"{GROUP}/stuck-transactions"
ANNOTATION_FLUSH_REPORT: Final = f"{GROUP}/flush-report"
TOPIC_FINALIZER: Final = f"{GROUP}/topic"
ANNOTATION_FORMAT_VERSION: Final = f"{GROUP}/format-version"
MAX_PURGED_IDS: Final = 10_000
"""Length of `ClusterState.purged_topic_ids`. A broker that misses the purge of a topic keeps its logs as strays."""

# The exceptions that `from_object` raises for a malformed object.
MALFORMED: Final = (KeyError, TypeError, ValueError, AttributeError)


@dataclass(frozen=True, slots=True)
class KindInfo:
    """How the API server treats one kind.

    `generation` is True if the server counts changes outside metadata and the status subresource, as it does for custom
    resources but not for Leases. `status` is True if the kind has a status subresource. Ordinary writes then ignore the
    status, and status writes ignore everything else.
    """

    api_version: str
    plural: str
    generation: bool
    status: bool
    declared: bool = False
    """Users write this kind in manifests. The other kinds are the operator's and the brokers' records."""
    reconciler: str = ""
    """The module in the operator's `controller` package whose `reconcile` function handles each object of this kind."""


KINDS: Final[dict[str, KindInfo]] = {
    CLUSTER: KindInfo(API_VERSION, "clusters", generation=True, status=True, declared=True),
    TOPIC: KindInfo(API_VERSION, "topics", generation=True, status=True, declared=True),
    USER: KindInfo(API_VERSION, "users", generation=True, status=True, declared=True),
    PARTITION_SET: KindInfo(API_VERSION, "partitionsets", generation=True, status=False),
    LEASE: KindInfo("coordination.k8s.io/v1", "leases", generation=False, status=False),
    CLUSTER_STATE: KindInfo(API_VERSION, "clusterstates", generation=True, status=False),
    REBALANCE: KindInfo(API_VERSION, "rebalances", generation=True, status=True, declared=True),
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
    """An object of a kind that has no class of its own. `spec.clusterRef.name` names its Cluster."""

    meta: ObjectMeta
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
    """The name and labels of a Namespace. It belongs to no Cluster, so only a view with an empty name holds it."""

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
    """Return an object of `kind` for `ClusterStore.create`, or, given a UID and version, in its stored form.

    Empty fields are omitted, because GitOps tools would report them as differences.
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


def is_object_name(name: str) -> bool:
    """Return whether `name` is a valid Kubernetes object name (RFC 1123 subdomain)."""
    return len(name) <= _MAX_NAME_LENGTH and _DNS_1123_SUBDOMAIN.fullmatch(name) is not None


def slug(text: str) -> str:
    """Return the readable part of a generated object name: lower case letters, digits and single dashes."""
    cleaned = re.sub(r"[^a-z0-9]+", "-", text.lower()).strip("-")
    return cleaned[:_MAX_SLUG_LENGTH].rstrip("-") or "topic"


def _digest(*parts: str) -> str:
    return hashlib.sha256("\0".join(parts).encode()).hexdigest()[:_HASH_LENGTH]


def partition_set_name(topic_name: str, topic_id: UUID, slice_index: int) -> str:
    """Return `<slug>-<hash>-<slice>`.

    The hash includes the topic id, so a topic that is recreated during its predecessor's grace period gets separate
    objects.
    """
    return f"{slug(topic_name)}-{_digest(topic_name, str(topic_id))}-{slice_index}"


def topic_object_name(topic_name: str) -> str:
    """Return the name of the Topic object for a topic that a Kafka client creates.

    This is the topic name if Kubernetes allows it. Otherwise it is a slug and a hash, and `spec.topicName` holds the topic
    name.
    """
    return topic_name if is_object_name(topic_name) else f"{slug(topic_name)}-{_digest(topic_name)}"


def lease_name(cluster: str, broker_id: int) -> str:
    """Return the name of a broker's Lease, which is also its pod's name."""
    return f"{cluster}-broker-{broker_id}"


def cluster_state_name(cluster: str) -> str:
    """Return the name of the one ClusterState of a Cluster."""
    return cluster


def access_rules_name(cluster: str, managed_by: str, part: int = 0) -> str:
    """Return the name of an AccessRules object: `<cluster>.kafka-admin.<part>`, or `<cluster>.user.<name of the User>`.

    Names of Clusters have no dot, so no two Clusters share one.
    """
    if managed_by == CREATED_BY_KAFKA_ADMIN:
        return f"{cluster}.{managed_by}.{part}"
    kind, _, owner = managed_by.partition("/")
    name = f"{cluster}.{kind.lower()}.{owner}"
    return name if is_object_name(name) else f"{cluster}.{kind.lower()}.{slug(owner)}-{_digest(owner)}"


def topic_label(topic_name: str) -> str:
    """Return the value of the label `strandline.io/topic`, which is the topic name if that is a valid label value."""
    if len(topic_name) <= 63 and re.fullmatch(r"[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?", topic_name):
        return topic_name
    return f"{slug(topic_name)}-{_digest(topic_name)}"


def derive_topic_id(owner_uid: str, topic_name: str) -> UUID:
    """Derive a topic id from the UID of its owner, which is a Topic or, for internal topics, the Cluster.

    The id is deterministic so that two concurrent controllers create the same PartitionSet, and one of them gets
    AlreadyExists. UIDs never repeat, so topic ids do not either. Like Kafka's `Uuid.randomUuid`, this skips ids whose
    base64 form starts with a dash, because command-line tools would parse them as options.
    """
    for attempt in range(64):
        topic_id = uuid5(_NAMESPACE, f"{owner_uid}\0{topic_name}\0{attempt}")
        if topic_id.bytes[0] >> 2 != 62:
            return topic_id
    raise AssertionError("64 digests in a row started with the same six bits")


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
        """UID of the object."""
        return self.meta.uid

    @property
    def resource_version(self) -> str:
        """Version of the object."""
        return self.meta.resource_version


class Authorization(NamedTuple):
    """Authorization settings.

    `super_users` have every permission. With `allow_if_no_rule`, a resource that no ACL matches is open to all clients.
    """

    super_users: frozenset[str] = frozenset()
    allow_if_no_rule: bool = False


@dataclass(frozen=True, slots=True)
class Cluster(DeclaredObject):
    """A Cluster object.

    `config` is `spec.config` with string values, and `spec` is the whole spec. With `rebalance_automatic`, partitions
    spread to new brokers automatically. `cordoned` brokers get no new replicas, and `drained` brokers lose all of theirs.
    Both keep running.
    """

    replicas: int
    flush: str
    kafka_admin: str
    config: dict[str, str]
    deletion_policy: str
    spec: dict[str, Any]
    status: dict[str, Any]
    rebalance_automatic: bool = True
    cordoned: frozenset[int] = frozenset()
    drained: frozenset[int] = frozenset()

    @property
    def flush_replicated(self) -> bool:
        """Whether brokers acknowledge from page cache (`flush: Replicated`)."""
        return self.flush == "Replicated"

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
        users, allow = given.get("superUsers") or [], given.get("allowEveryoneIfNoAclFound", False)
        if not (isinstance(users, list) and isinstance(allow, bool)):
            return Authorization()
        return Authorization(frozenset(f"User:{str(user).removeprefix('User:')}" for user in users), allow)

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
            rebalance_automatic=spec.get("rebalance", "Automatic") == "Automatic",
            cordoned=frozenset(spec.get("cordonedBrokers") or ()),
            drained=frozenset(spec.get("drainedBrokers") or ()),
        )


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


@dataclass(frozen=True, slots=True)
class Topic(DeclaredObject):
    """A Topic object.

    `topic_name` is the name that Kafka clients use; `config` holds only what the user set, as the user wrote it.
    Without `declares_replicas` an existing topic keeps its replication factor, and `replicas` is the one in the status.

    `cluster` is `<namespace>/<name>` if the Cluster is in another namespace, so that a Cluster of the same name beside the
    Topic never mistakes the Topic for its own.
    """

    cluster: str
    topic_name: str
    partitions: int
    replicas: int
    config: dict[str, str]
    deletion_policy: str
    deletion_grace_period: str
    status: dict[str, Any]
    declares_replicas: bool = True
    shared_with: tuple[str, ...] = ()

    @property
    def is_foreign(self) -> bool:
        """Whether the Topic is outside its Cluster's namespace."""
        return "/" in self.cluster

    @property
    def address(self) -> str:
        """The name, preceded by `<namespace>/` if the Topic is outside its Cluster's namespace."""
        return f"{self.meta.namespace}/{self.name}" if self.is_foreign else self.name

    @property
    def precedence(self) -> tuple[str, bool, str]:
        """The sort key among the Topics of one topic name. The lowest manages the topic.

        Creation times have whole seconds. Within a second, the Topic that already manages the topic has the finalizer.
        """
        return self.meta.creation_timestamp, TOPIC_FINALIZER not in self.meta.finalizers, self.uid

    @property
    def is_generated(self) -> bool:
        """Whether a broker or a restore wrote the object, and not an author of manifests."""
        is_restored = ANNOTATION_RESTORED_FROM in self.meta.annotations
        return not self.is_foreign and (self.created_by_kafka_admin or is_restored)

    @property
    def deleting(self) -> bool:
        """Whether deletion of the object was requested and waits for finalizers."""
        return self.meta.deletion_timestamp is not None

    @property
    def created_by_kafka_admin(self) -> bool:
        """Whether a Kafka client created the topic."""
        return self.meta.labels.get(LABEL_CREATED_BY) == CREATED_BY_KAFKA_ADMIN

    @classmethod
    def from_object(cls, obj: Object) -> Topic:
        """Read a Topic. Raises `MALFORMED`."""
        meta, spec = ObjectMeta.from_object(obj), obj["spec"]
        cluster, namespace = spec["clusterRef"]["name"], spec["clusterRef"].get("namespace")
        is_foreign = namespace and meta.namespace and namespace != meta.namespace
        return cls(
            meta=meta,
            cluster=f"{namespace}/{cluster}" if is_foreign else cluster,
            shared_with=tuple(sorted(spec.get("sharedWith") or ())),
            topic_name=spec.get("topicName") or meta.name,
            partitions=spec.get("partitions", 1),
            replicas=spec.get("replicas", (obj.get("status") or {}).get("replicas") or 1),
            config=config_strings(spec.get("config")),
            deletion_policy=spec.get("deletionPolicy", "Retain"),
            deletion_grace_period=spec.get("deletionGracePeriod", "24h"),
            status=obj.get("status") or {},
            declares_replicas="replicas" in spec,
        )


class Move(NamedTuple):
    """The reassignment of one partition in a plan. Replica lists start with the preferred leader.

    `before` is the partition's target when the plan was made (`transitions.target_of`). `reason` is informational.
    """

    topic: str
    partition: int
    before: tuple[int, ...]
    after: tuple[int, ...]
    reason: str = ""

    @classmethod
    def from_object(cls, obj: dict[str, Any]) -> Move:
        """Read one element of `status.plan`. Raises `MALFORMED`."""
        return cls(
            obj["topic"], obj["partition"], tuple(obj["from"]), tuple(obj["to"]), obj.get("reason", "")
        )

    def to_object(self) -> dict[str, Any]:
        """Return the JSON shape of one element of `status.plan`."""
        return {
            "topic": self.topic,
            "partition": self.partition,
            "from": list(self.before),
            "to": list(self.after),
            **({"reason": self.reason} if self.reason else {}),
        }


class RebalanceMode(StrEnum):
    """The requested action for a Rebalance."""

    DRY_RUN = "DryRun"
    RUN = "Run"
    CANCEL = "Cancel"


@dataclass(frozen=True, slots=True)
class Rebalance(DeclaredObject):
    """A Rebalance object. `leaving` lists the brokers to empty.

    `plan` is None until it is computed, and immutable after that. Its first `begun` moves have been started or skipped.
    """

    cluster: str
    mode: RebalanceMode
    leaving: frozenset[int]
    status: dict[str, Any]
    plan: tuple[Move, ...] | None
    begun: int

    @property
    def ended(self) -> bool:
        """Whether the Rebalance has reached a final state."""
        return bool(self.status.get("completionTime"))

    @classmethod
    def from_object(cls, obj: Object) -> Rebalance:
        """Read a Rebalance. Raises `MALFORMED`."""
        spec, status = obj["spec"], obj.get("status") or {}
        plan = status.get("plan")
        return cls(
            meta=ObjectMeta.from_object(obj),
            cluster=spec["clusterRef"]["name"],
            mode=RebalanceMode(spec.get("mode", RebalanceMode.DRY_RUN)),
            leaving=frozenset(spec.get("leavingBrokers") or ()),
            status=status,
            plan=tuple(map(Move.from_object, plan)) if plan is not None else None,
            begun=status.get("begun", 0),
        )


class ReplicaRef(NamedTuple):
    """A broker and the log generation that it must have for its ISR or ELR entry to be valid (design section 3.2)."""

    broker_id: int
    generation: int


@dataclass(frozen=True, slots=True)
class PartitionState:
    """The stored state of one partition.

    `replicas` are broker ids in order of preference. During a reassignment they are the target followed by the brokers in
    `removing`, and the new ones are also in `adding`. `target` is a requested reassignment that has not started, because
    the controller limits how many run at once.

    `leader` is -1 if there is none. `leader_incarnation` identifies the broker process that was given `leader_epoch`, so a
    restarted leader sees a mismatch and waits. `recovering` means that an election may have lost records that the bucket
    has, or that the partition was restored from the bucket. It stays set until a leader confirms that its log agrees with
    the bucket (design section 3.3).

    `previous` is the replica list from before a reassignment, to which a cancellation returns. It is empty if that list
    equals `replicas` without `adding`. `overrides_factor` is the Topic's `spec.replicas` at the time when a Kafka client
    gave this partition another number of replicas, or 0. The partition keeps that number until `spec.replicas` changes.
    """

    replicas: tuple[int, ...]
    isr: tuple[ReplicaRef, ...]
    leader: int = NO_LEADER
    leader_epoch: int = 0
    leader_incarnation: str = ""
    partition_epoch: int = 0
    adding: tuple[int, ...] = ()
    removing: tuple[int, ...] = ()
    elr: tuple[ReplicaRef, ...] = ()
    target: tuple[int, ...] = ()
    recovering: bool = False
    previous: tuple[int, ...] = ()
    overrides_factor: int = 0

    @property
    def isr_ids(self) -> tuple[int, ...]:
        """Broker ids of the ISR."""
        return _broker_ids(self.isr)

    @classmethod
    def from_object(cls, obj: dict[str, Any]) -> PartitionState:
        """Read one element of `spec.partitions`. Raises `MALFORMED`."""
        return cls(
            replicas=tuple(obj["replicas"]),
            adding=tuple(obj.get("adding", ())),
            removing=tuple(obj.get("removing", ())),
            leader=obj["leader"],
            leader_epoch=obj["leaderEpoch"],
            leader_incarnation=obj.get("leaderIncarnation", ""),
            partition_epoch=obj["partitionEpoch"],
            isr=tuple(_ref(entry) for entry in obj["isr"]),
            elr=tuple(_ref(entry) for entry in obj.get("elr", ())),
            target=tuple(obj.get("target", ())),
            recovering=bool(obj.get("recovering", False)),
            previous=tuple(obj.get("previous", ())),
            overrides_factor=obj.get("overridesFactor", 0),
        )

    def to_object(self) -> dict[str, Any]:
        """Return the JSON shape of one element of `spec.partitions`."""
        # Rarely used fields are omitted, because brokers parse slices of a hundred partitions on every change.
        waiting = {"target": list(self.target)} if self.target else {}
        recovering = {"recovering": True} if self.recovering else {}
        return {
            "replicas": list(self.replicas),
            "adding": list(self.adding),
            "removing": list(self.removing),
            "leader": self.leader,
            "leaderEpoch": self.leader_epoch,
            "leaderIncarnation": self.leader_incarnation,
            "partitionEpoch": self.partition_epoch,
            "isr": [_ref_object(ref) for ref in self.isr],
            "elr": [_ref_object(ref) for ref in self.elr],
            **waiting,
            **recovering,
            **({"previous": list(self.previous)} if self.previous else {}),
            **({"overridesFactor": self.overrides_factor} if self.overrides_factor else {}),
        }


@lru_cache(maxsize=4_096)
def _shared_state(encoded: bytes) -> PartitionState:
    """Parse a partition state, returning one shared instance for identical input. Raises `MALFORMED`.

    Most partitions of a changed slice are unchanged, and many partitions have equal states. Sharing saves parsing and
    memory, and speeds up comparisons.
    """
    return PartitionState.from_object(orjson.loads(encoded))


@lru_cache(maxsize=4_096)
def _broker_ids(refs: tuple[ReplicaRef, ...]) -> tuple[int, ...]:
    return tuple(ref.broker_id for ref in refs)


# Topic ids are keys of many tables. A lookup with the same instance skips `UUID.__eq__`, which is written in Python.
_shared_topic_id = lru_cache(maxsize=32_768)(UUID)


def _ref(entry: dict[str, int]) -> ReplicaRef:
    return ReplicaRef(entry["broker"], entry["generation"])


def _ref_object(ref: ReplicaRef) -> dict[str, int]:
    return {"broker": ref.broker_id, "generation": ref.generation}


class TopicOwner(NamedTuple):
    """The tenant that owns a topic, the name of that tenant's Topic object if any, and the tenants with read access."""

    namespace: str
    topic: str = ""
    shared_with: tuple[str, ...] = ()

    @classmethod
    def from_object(cls, obj: dict[str, Any]) -> TopicOwner:
        """Read `spec.owner`. Raises `MALFORMED`."""
        return cls(obj["namespace"], obj.get("topic", ""), tuple(obj.get("sharedWith", ())))

    def to_object(self) -> dict[str, Any]:
        """Return the JSON shape of `spec.owner`."""
        fields = {"namespace": self.namespace, "topic": self.topic, "sharedWith": list(self.shared_with)}
        return {key: value for key, value in fields.items() if value}


@dataclass(frozen=True, slots=True)
class PartitionSet:
    """A slice of at most `SLICE_SIZE` partitions. Element i is partition `slice_index * SLICE_SIZE + i`.

    `topic_epoch` guards the config, `deleting` and the number of partitions. Slice 0 is authoritative for the topic.
    Decisions about a partition still read `min.insync.replicas` from the partition's own slice, so that the setting and the
    ISR come from the same object version.
    """

    name: str
    uid: str
    resource_version: str
    cluster: str
    topic_id: UUID
    topic_name: str
    slice_index: int
    config: dict[str, str]
    deleting: bool
    topic_epoch: int
    partitions: tuple[PartitionState, ...]
    # When `deleting` was set and the grace period began (RFC 3339), or None.
    deleting_since: str | None = None
    creation_timestamp: str = ""
    # Only the operator writes the owner, with a test of its previous value. `topic_epoch` does not guard it.
    owner: TopicOwner | None = None
    _groups: tuple[tuple[PartitionState, int], ...] = field(default=(), init=False, compare=False, repr=False)

    @property
    def groups(self) -> tuple[tuple[PartitionState, int], ...]:
        """Partitions grouped by state, ignoring epochs, as (representative, count) pairs.

        A cluster has thousands of partitions but few distinct states, so scans that do not need epochs use these groups.
        """
        if not self._groups:
            counted: dict[object, int] = {}
            first: dict[object, PartitionState] = {}
            for state in self.partitions:
                moves = (state.adding, state.removing, state.target, state.overrides_factor)
                key = (
                    state.leader,
                    state.leader_incarnation,
                    state.replicas,
                    state.isr,
                    state.elr,
                    moves,
                    state.recovering,
                )
                counted[key] = counted.get(key, 0) + 1
                first.setdefault(key, state)
            groups = tuple((first[key], number) for key, number in counted.items())
            # Caching is safe because the instance is immutable. A changed slice is a new instance.
            object.__setattr__(self, "_groups", groups)
        return self._groups

    @property
    def first_partition(self) -> int:
        """Number of the partition at position 0."""
        return self.slice_index * SLICE_SIZE

    @property
    def min_insync_replicas(self) -> int:
        """`min.insync.replicas` as configured.

        See `transitions.effective_min_isr` for what applies to a partition.
        """
        return int(self.config.get("min.insync.replicas", "1"))

    @property
    def unclean_leader_election(self) -> bool:
        """Whether the topic allows `unclean.leader.election.enable`."""
        return self.config.get("unclean.leader.election.enable", "false").lower() == "true"

    @property
    def tierable(self) -> bool:
        """Whether the topic is uploaded if the Cluster has a bucket, unless it is internal (design section 7.2)."""
        return self.config.get("remote.storage.enable", "true").lower() == "true"

    def position_of(self, index: int) -> int:
        """Return the position of partition number `index` in `partitions`. Raises KeyError if it is in another slice."""
        position = index - self.first_partition
        if not 0 <= position < len(self.partitions):
            raise KeyError(f"partition {index} of {self.topic_name} is not in {self.name}")
        return position

    def partition(self, index: int) -> PartitionState:
        """Return partition number `index`. Raises KeyError when it is not in this slice."""
        return self.partitions[self.position_of(index)]

    @classmethod
    def from_object(cls, obj: Object) -> PartitionSet:
        """Read a stored object. Raises `MALFORMED`."""
        metadata, spec = obj["metadata"], obj["spec"]
        return cls(
            name=metadata["name"],
            uid=metadata.get("uid", ""),
            resource_version=metadata.get("resourceVersion", ""),
            cluster=(metadata.get("labels") or {}).get(LABEL_CLUSTER, ""),
            topic_id=_shared_topic_id(spec["topicId"]),
            topic_name=spec["topicName"],
            slice_index=spec["slice"],
            config=dict(spec.get("config") or {}),
            deleting=bool(spec.get("deleting", False)),
            deleting_since=spec.get("deletingSince"),
            topic_epoch=spec["topicEpoch"],
            owner=TopicOwner.from_object(spec["owner"]) if "owner" in spec else None,
            partitions=tuple(map(_shared_state, map(orjson.dumps, spec["partitions"]))),
            creation_timestamp=metadata.get("creationTimestamp") or "",
        )

    def spec_object(self) -> dict[str, Any]:
        """Return the JSON shape of `spec`."""
        spec: dict[str, Any] = {
            "topicId": str(self.topic_id),
            "topicName": self.topic_name,
            "slice": self.slice_index,
            "config": dict(self.config),
            "deleting": self.deleting,
            "topicEpoch": self.topic_epoch,
            "partitions": [partition.to_object() for partition in self.partitions],
        }
        if self.deleting_since is not None:
            spec["deletingSince"] = self.deleting_since
        if self.owner is not None:
            spec["owner"] = self.owner.to_object()
        return spec

    def to_object(self) -> Object:
        """Return the object as `new_object` does."""
        obj = new_object(
            PARTITION_SET,
            self.name,
            self.spec_object(),
            labels={LABEL_CLUSTER: self.cluster, LABEL_TOPIC: topic_label(self.topic_name)},
            uid=self.uid,
            resource_version=self.resource_version,
        )
        if self.uid:
            obj["metadata"]["creationTimestamp"] = self.creation_timestamp
        return obj


def new_partition_set(
    *,
    cluster: str,
    topic_id: UUID,
    topic_name: str,
    slice_index: int,
    config: dict[str, str],
    partitions: tuple[PartitionState, ...],
    owner: TopicOwner | None = None,
) -> PartitionSet:
    """Return a PartitionSet that is not stored yet, under its canonical name.

    Raises ValueError above `SLICE_SIZE`.
    """
    if len(partitions) > SLICE_SIZE:
        raise ValueError(f"{len(partitions)} partitions in one slice; {SLICE_SIZE} is the limit")
    return PartitionSet(
        name=partition_set_name(topic_name, topic_id, slice_index),
        uid="",
        resource_version="",
        cluster=cluster,
        topic_id=topic_id,
        topic_name=topic_name,
        slice_index=slice_index,
        config=dict(config),
        deleting=False,
        topic_epoch=0,
        partitions=partitions,
        owner=owner,
    )


MAX_MESSAGE: Final = 300
"""Bucket error messages are truncated to this many characters."""
BUCKET_READY: Final = "Ready"
PRODUCERS_FREE: Final = "free"
PRODUCERS_THROTTLED: Final = "throttled"
PRODUCERS_REFUSED: Final = "refused"


@dataclass(frozen=True, slots=True)
class StorageReport:
    """A broker's report on its bucket and disk. Times are RFC 3339, or empty if they do not apply.

    `bucket` is `Ready`, or a one-word reason why the bucket is unusable. It is empty without a bucket and before the first
    check. `message` is the human-readable explanation. `conditional_writes` is whether the bucket supports them.

    While the bucket is unreachable, `unreachable_since` is the time of its last response. `unprotected_since` is the write
    time of the oldest record that was overdue for upload when the delay was detected. `stuck` counts the partitions led by
    this broker whose tiering needs manual intervention. `producers` is `free`, `throttled` or `refused`.
    """

    bucket: str = ""
    message: str = ""
    conditional_writes: bool = False
    unreachable_since: str = ""
    unprotected_since: str = ""
    stuck: int = 0
    producers: str = PRODUCERS_FREE

    @classmethod
    def parse(cls, text: str) -> StorageReport:
        """Parse the annotation.

        Missing or malformed fields get their defaults, because the report is only informational.
        """
        try:
            document = json.loads(text)
        except ValueError:
            return cls()
        if not isinstance(document, dict):
            return cls()
        stuck = document.get("stuck")
        return cls(
            bucket=_text(document, "bucket"),
            message=_text(document, "message")[:MAX_MESSAGE],
            conditional_writes=document.get("conditionalWrites") is True,
            unreachable_since=_text(document, "awaySince"),
            unprotected_since=_text(document, "unprotectedSince"),
            stuck=stuck if type(stuck) is int and stuck > 0 else 0,
            producers=_text(document, "producers") or PRODUCERS_FREE,
        )

    def to_annotation(self) -> str:
        """Return the value of the annotation, which is empty if there is nothing to report."""
        if self == EMPTY_STORAGE_REPORT:
            return ""
        document: dict[str, Any] = {
            "bucket": self.bucket,
            "message": self.message[:MAX_MESSAGE],
            "conditionalWrites": self.conditional_writes,
            "awaySince": self.unreachable_since,
            "unprotectedSince": self.unprotected_since,
            "stuck": self.stuck,
            "producers": self.producers,
        }
        return json.dumps({key: value for key, value in document.items() if value}, sort_keys=True)


EMPTY_STORAGE_REPORT: Final = StorageReport()


def _text(document: dict[str, Any], key: str) -> str:
    value = document.get(key)
    return value if isinstance(value, str) else ""


class BrokerPhase(StrEnum):
    """The lifecycle phase that a broker publishes in its Lease.

    starting ──logs recovered──▶ running ──SIGTERM──▶ draining ──all leaderships handed over──▶ (Lease released)
    """

    STARTING = "starting"
    RUNNING = "running"
    DRAINING = "draining"


class Endpoint(NamedTuple):
    """A host name or address, and a TCP port."""

    host: str
    port: int


class BrokerIdentity(NamedTuple):
    """The facts about a live broker that elections and replica placement use.

    `draining` means that partitions should stop depending on the broker, because it is shutting down or cannot write to its
    disk (ADR 0010). `node` is its machine, if known. Two replicas of a partition should not share a node.
    """

    broker_id: int
    generation: int
    incarnation: str
    rack: str | None = None
    draining: bool = False
    node: str | None = None


@dataclass(frozen=True, slots=True)
class BrokerLease:
    """A broker's Lease. `generation` is the log generation (design section 3.2), in [1, 2**53).

    `writable` is False while the broker cannot write to its disk, and `full` is True if the cause is lack of space.

    `storage`, `unopened` and `stuck_transactions` are informational. `unopened` lists the partitions that the broker should
    lead but whose logs it cannot open (`format_partitions`). `stuck_transactions` describes the transactions that it
    coordinates and cannot complete.

    `flush` is the broker's progress in the last flush (`cluster.flush`).

    `retired` is the round (`Leaving`) in which the broker found that no partition lists it, or 0. Until that round ends,
    the broker takes no role, even after a restart or if a partition lists it again.

    `obeys_rules` is True if the broker enforces ACLs when the Cluster enables authorization. Older versions do not.

    `transaction_version` is the highest version that the broker supports, or 0 if it does not support transactions.

    `format_version` is the highest format version that the broker supports. It stays valid while the broker is down.

    `certificate` identifies the broker to its peers (DER in base64). It is empty if inter-broker traffic is unencrypted.

    An older version leaves unknown annotations in place when it takes over a Lease. The annotations therefore record the
    incarnation that wrote them, and the capabilities in them are ignored if another incarnation holds the Lease.
    """

    broker_id: int
    incarnation: str
    generation: int
    listeners: dict[str, Endpoint]
    rack: str | None = None
    state: BrokerPhase = BrokerPhase.STARTING
    http: Endpoint | None = None
    writable: bool = True
    full: bool = False
    storage: StorageReport = EMPTY_STORAGE_REPORT
    unopened: str = ""
    node: str | None = None
    retired: int = 0
    obeys_rules: bool = False
    transaction_version: int = 0
    stuck_transactions: str = ""
    flush: str = ""
    format_version: int = FORMAT_2
    certificate: str = ""
    cluster: str = ""
    lease_duration_ms: int = 10_000
    # Kubernetes MicroTime values. Readers only check whether they change, and never compare them with a clock.
    acquire_time: str = ""
    renew_time: str = ""
    transitions: int = 0
    uid: str = ""
    resource_version: str = ""

    @property
    def name(self) -> str:
        """Name of the Lease object."""
        return lease_name(self.cluster, self.broker_id)

    @property
    def held(self) -> bool:
        """Whether a broker holds the Lease. False after the broker released it."""
        return self.incarnation != ""

    @property
    def identity(self) -> BrokerIdentity:
        """The broker in the form that `transitions` uses."""
        return BrokerIdentity(
            self.broker_id,
            self.generation,
            self.incarnation,
            self.rack,
            self.state is BrokerPhase.DRAINING or not self.writable,
            self.node,
        )

    @classmethod
    def from_object(cls, obj: Object) -> BrokerLease:
        """Read a stored Lease. Raises `MALFORMED` when it is not one of a broker."""
        metadata, spec = obj["metadata"], obj["spec"]
        annotations = metadata.get("annotations") or {}
        listeners = json.loads(annotations.get(ANNOTATION_LISTENERS, "{}"))
        http = annotations.get(ANNOTATION_HTTP)
        incarnation = spec.get("holderIdentity") or ""
        format_version = _announced_format_version(annotations, spec.get("leaseTransitions", 0))
        up_to_date = not incarnation or annotations.get(ANNOTATION_INCARNATION, incarnation) == incarnation
        return cls(
            broker_id=int(annotations[ANNOTATION_BROKER_ID]),
            incarnation=incarnation,
            generation=int(annotations[ANNOTATION_GENERATION]),
            listeners={name: Endpoint(entry["host"], entry["port"]) for name, entry in listeners.items()},
            rack=annotations.get(ANNOTATION_RACK) or None,
            state=BrokerPhase(annotations[ANNOTATION_STATE]),
            http=_parse_endpoint(http) if http else None,
            writable=annotations.get(ANNOTATION_WRITABLE) != "false",
            full=annotations.get(ANNOTATION_FULL) == "true",
            storage=StorageReport.parse(annotations.get(ANNOTATION_STORAGE) or ""),
            unopened=annotations.get(ANNOTATION_UNOPENED) or "",
            node=annotations.get(ANNOTATION_NODE) or None,
            retired=int(annotations.get(ANNOTATION_RETIRED) or 0),
            obeys_rules=up_to_date and annotations.get(ANNOTATION_OBEYS_RULES) == "true",
            transaction_version=int(annotations.get(ANNOTATION_TRANSACTIONS) or 0) if up_to_date else 0,
            format_version=format_version,
            stuck_transactions=annotations.get(ANNOTATION_STUCK_TRANSACTIONS, "")
            if format_version >= FORMAT_5
            else "",
            flush=annotations.get(ANNOTATION_FLUSH_REPORT, ""),
            certificate=(annotations.get(ANNOTATION_CERTIFICATE) or "") if up_to_date else "",
            cluster=(metadata.get("labels") or {}).get(LABEL_CLUSTER, ""),
            lease_duration_ms=1000 * spec.get("leaseDurationSeconds", 10),
            acquire_time=spec.get("acquireTime") or "",
            renew_time=spec.get("renewTime") or "",
            transitions=spec.get("leaseTransitions", 0),
            uid=metadata.get("uid", ""),
            resource_version=metadata.get("resourceVersion", ""),
        )

    def annotations_object(self) -> dict[str, str]:
        """Return the annotations with the broker's details. Empty ones are included, to overwrite stale values."""
        listeners = {name: {"host": host, "port": port} for name, (host, port) in self.listeners.items()}
        return {
            ANNOTATION_BROKER_ID: str(self.broker_id),
            ANNOTATION_GENERATION: str(self.generation),
            ANNOTATION_LISTENERS: json.dumps(listeners, sort_keys=True),
            ANNOTATION_STATE: self.state.value,
            ANNOTATION_RACK: self.rack or "",
            ANNOTATION_HTTP: f"{self.http.host}:{self.http.port}" if self.http is not None else "",
            ANNOTATION_WRITABLE: "true" if self.writable else "false",
            ANNOTATION_STORAGE: self.storage.to_annotation(),
            ANNOTATION_UNOPENED: self.unopened,
            ANNOTATION_FULL: "true" if self.full else "",
            ANNOTATION_NODE: self.node or "",
            ANNOTATION_RETIRED: str(self.retired) if self.retired else "",
            ANNOTATION_OBEYS_RULES: "true" if self.obeys_rules else "",
            ANNOTATION_TRANSACTIONS: str(self.transaction_version) if self.transaction_version else "",
            ANNOTATION_FORMAT_VERSION: f"{self.format_version}/{self.transitions}",
            ANNOTATION_STUCK_TRANSACTIONS: self.stuck_transactions,
            ANNOTATION_FLUSH_REPORT: self.flush,
            ANNOTATION_CERTIFICATE: self.certificate,
            ANNOTATION_INCARNATION: self.incarnation,
        }

    def spec_object(self) -> dict[str, Any]:
        """Return the JSON shape of `spec`. The duration is rounded up, because Leases store whole seconds."""
        return {
            "holderIdentity": self.incarnation,
            "leaseDurationSeconds": max(1, -(-self.lease_duration_ms // 1000)),
            "acquireTime": self.acquire_time,
            "renewTime": self.renew_time,
            "leaseTransitions": self.transitions,
        }

    def to_object(self) -> Object:
        """Return the object as `new_object` does."""
        return new_object(
            LEASE,
            self.name,
            self.spec_object(),
            labels={LABEL_CLUSTER: self.cluster} if self.cluster else None,
            annotations=self.annotations_object(),
            uid=self.uid,
            resource_version=self.resource_version,
        )


def _announced_format_version(annotations: Mapping[str, str], transitions: int) -> int:
    """Return the format version that the current or last holder of a Lease announced.

    An older broker leaves the annotation in place when it takes the Lease over, but it increments `leaseTransitions`. The
    annotation therefore includes that counter, and applies only while the counter matches.
    """
    version, _, announced_at = annotations.get(ANNOTATION_FORMAT_VERSION, "").partition("/")
    if version.isdecimal() and announced_at == str(transitions):
        return released_format(int(version))
    return FORMAT_2


def lowest_format_version(leases: Iterable[BrokerLease]) -> int:
    """Return the highest format version that every broker supports, including brokers that are down."""
    return min((lease.format_version for lease in leases), default=FORMAT_2)


_MAX_UNOPENED_CHARACTERS: Final = 4_000
_MAX_RANGE_LENGTH: Final = 10_000


def format_partitions(partitions: Iterable[tuple[str, int]]) -> str:
    """Format partitions as `orders:0-3,7 users:1`, truncating a very long list."""
    numbers: dict[str, list[int]] = {}
    for topic, number in partitions:
        numbers.setdefault(topic, []).append(number)
    words: list[str] = []
    remaining = _MAX_UNOPENED_CHARACTERS
    for topic, found in sorted(numbers.items()):
        ranges: list[list[int]] = []
        for number in sorted(found):
            if ranges and ranges[-1][1] == number - 1:
                ranges[-1][1] = number
            else:
                ranges.append([number, number])
        shown = [f"{first}-{last}" if last > first else f"{first}" for first, last in ranges]
        while shown and len(topic) + len(",".join(shown)) + 2 > remaining:
            del shown[len(shown) // 2 :]
        if not shown:
            break
        words.append(f"{topic}:{','.join(shown)}")
        remaining -= len(words[-1]) + 1
    return " ".join(words)


def parse_partitions(text: str) -> dict[str, frozenset[int]]:
    """Parse the output of `format_partitions` into partitions by topic, skipping malformed parts."""
    found: dict[str, frozenset[int]] = {}
    for word in text[:_MAX_UNOPENED_CHARACTERS].split():
        topic, _, ranges = word.partition(":")
        numbers: set[int] = set()
        for part in ranges.split(","):
            first, _, last = part.partition("-")
            if first.isdecimal() and (last or first).isdecimal():
                numbers.update(range(int(first), min(int(last or first), int(first) + _MAX_RANGE_LENGTH) + 1))
        if numbers:
            found[topic] = frozenset(numbers)
    return found


def http_endpoint(lease: BrokerLease, internal_listener: str) -> Endpoint | None:
    """Return a broker's HTTP endpoint, or None if it has none.

    A wildcard address is replaced by the host of the broker's internal listener, or else of its first listener.
    """
    if lease.http is None:
        return None
    host = lease.http.host
    if _is_any(host):
        names = [internal_listener, *lease.listeners]
        host = next((lease.listeners[name].host for name in names if name in lease.listeners), host)
    return Endpoint(host, lease.http.port)


def _is_any(host: str) -> bool:
    try:
        return ip_address(host).is_unspecified
    except ValueError:
        return False


def _parse_endpoint(text: str) -> Endpoint:
    host, _, port = text.rpartition(":")
    return Endpoint(host, int(port))


class Leaving(NamedTuple):
    """The stored state of a broker that is being removed from the Cluster (design section 4, "Scaling down").

    `round` changes whenever the broker starts to leave again, or must return from retirement because a delayed write placed
    a replica on it. `removing` means that the broker is empty and may be stopped permanently. After that, the removal must
    complete before the broker can return.
    """

    round: int
    removing: bool = False


@dataclass(frozen=True, slots=True)
class ClusterState:
    """The cluster id, the next producer id block, dynamic configs, and the topics whose data may be deleted.

    `cluster_id` is the UID of the original Cluster object, and is empty until the operator sets it. It survives deletion
    and recreation of that object, because clients, volumes and the bucket identify the cluster by it.

    `next_producer_id_block` counts blocks, see `strandline_broker.coordinator.producer_ids`. `broker_configs` is keyed by
    decimal broker id or `ALL_BROKERS`, and `group_configs` by group id. Brokers delete a topic's data only if its id is in
    `purged_topic_ids`, never because a PartitionSet is absent.

    Some fields are stored as annotations. `auto_create_topics` applies if `auto.create.topics.enable` is not set. Only new
    clusters on Kubernetes get that annotation, so older ones keep their behavior. `users_version` changes whenever user
    credentials do (`cluster.user_credentials`). `uses_transactions` is set once a producer needs `__transaction_state`,
    and `uses_share_groups` once a group needs `__share_group_state`. `flush` is the state of the newest flush
    (`cluster.flush`).

    `tenants` records the prefixes that the operator has granted (`cluster.tenancy`), also as an annotation.

    `leaving` holds the brokers that are being emptied for removal, by id. `spread_over` holds the brokers over which
    partitions were last spread, so any other broker is new. It is None if an older version ran the cluster.

    `restore` is the progress of `spec.bootstrap`, and `restored_at_ms` is 0 unless the cluster was restored from a bucket.
    With `needs_authorization`, no StatefulSet is created for a Cluster without authorization. These are annotations too.
    """

    cluster: str
    next_producer_id_block: int = 0
    broker_configs: dict[str, dict[str, str]] = field(default_factory=dict)
    group_configs: dict[str, dict[str, str]] = field(default_factory=dict)
    purged_topic_ids: tuple[UUID, ...] = ()
    cluster_id: str = ""
    auto_create_topics: bool = True
    leaving: dict[int, Leaving] = field(default_factory=dict)
    spread_over: frozenset[int] | None = None
    users_version: str = ""
    uses_transactions: bool = False
    uses_share_groups: bool = False
    tenants: str = ""
    has_annotations: bool = field(default=False, compare=False)
    flush: str = ""
    restore: RestoreStatus | None = None
    restored_at_ms: int = 0
    needs_authorization: bool = False
    generation: int = 0
    uid: str = ""
    resource_version: str = ""

    @property
    def name(self) -> str:
        """Name of the object."""
        return cluster_state_name(self.cluster)

    @property
    def restoring(self) -> bool:
        """Whether the cluster waits for a restore from the bucket, so that no broker may start."""
        return self.restore is not None and not self.restore.is_finished

    @classmethod
    def from_object(cls, obj: Object) -> ClusterState:
        """Read a stored object. Raises `MALFORMED`."""
        metadata, spec = obj["metadata"], obj["spec"]
        annotations = metadata.get("annotations") or {}
        return cls(
            cluster=(metadata.get("labels") or {}).get(LABEL_CLUSTER, metadata["name"]),
            next_producer_id_block=spec.get("nextProducerIdBlock", 0),
            broker_configs={key: dict(value) for key, value in (spec.get("brokerConfigs") or {}).items()},
            group_configs={key: dict(value) for key, value in (spec.get("groupConfigs") or {}).items()},
            purged_topic_ids=tuple(UUID(text) for text in spec.get("purgedTopicIds") or ()),
            cluster_id=spec.get("clusterId", ""),
            auto_create_topics=annotations.get(ANNOTATION_AUTO_CREATE_TOPICS) != "false",
            leaving={
                int(broker_id): Leaving(entry["round"], entry.get("removing", False))
                for broker_id, entry in (spec.get("leaving") or {}).items()
            },
            spread_over=frozenset(spec["spreadOver"]) if spec.get("spreadOver") is not None else None,
            users_version=annotations.get(ANNOTATION_USERS_VERSION, ""),
            flush=annotations.get(ANNOTATION_FLUSH_STATE, ""),
            tenants=annotations.get(ANNOTATION_TENANTS, ""),
            has_annotations="annotations" in metadata,
            uses_transactions=annotations.get(ANNOTATION_USES_TRANSACTIONS) == "true",
            uses_share_groups=annotations.get(ANNOTATION_USES_SHARE_GROUPS) == "true",
            restore=RestoreStatus(annotations[ANNOTATION_RESTORE])
            if ANNOTATION_RESTORE in annotations
            else None,
            needs_authorization=annotations.get(ANNOTATION_NEEDS_AUTHORIZATION) == "true",
            restored_at_ms=_time_ms(annotations.get(ANNOTATION_RESTORED_AT, "")),
            generation=metadata.get("generation", 0),
            uid=metadata.get("uid", ""),
            resource_version=metadata.get("resourceVersion", ""),
        )

    def spec_object(self) -> dict[str, Any]:
        """Return the JSON shape of `spec`.

        Every field that may change is present, so that patches can test and replace it.
        """
        return {
            "nextProducerIdBlock": self.next_producer_id_block,
            "brokerConfigs": {key: dict(value) for key, value in self.broker_configs.items()},
            "groupConfigs": {key: dict(value) for key, value in self.group_configs.items()},
            "purgedTopicIds": [str(topic_id) for topic_id in self.purged_topic_ids],
            **({"clusterId": self.cluster_id} if self.cluster_id else {}),
            **({"leaving": leaving_object(self.leaving)} if self.leaving else {}),
            **({"spreadOver": sorted(self.spread_over)} if self.spread_over is not None else {}),
        }

    def to_object(self) -> Object:
        """Return the object as `new_object` does."""
        annotations = {} if self.auto_create_topics else {ANNOTATION_AUTO_CREATE_TOPICS: "false"}
        if self.users_version:
            annotations[ANNOTATION_USERS_VERSION] = self.users_version
        if self.flush:
            annotations[ANNOTATION_FLUSH_STATE] = self.flush
        if self.tenants:
            annotations[ANNOTATION_TENANTS] = self.tenants
        if self.uses_transactions:
            annotations[ANNOTATION_USES_TRANSACTIONS] = "true"
        if self.uses_share_groups:
            annotations[ANNOTATION_USES_SHARE_GROUPS] = "true"
        if self.restore is not None:
            annotations[ANNOTATION_RESTORE] = self.restore.text
        return new_object(
            CLUSTER_STATE,
            self.name,
            self.spec_object(),
            labels={LABEL_CLUSTER: self.cluster},
            annotations=annotations,
            uid=self.uid,
            resource_version=self.resource_version,
        )


def _time_ms(text: str) -> int:
    """Parse an RFC 3339 time. Return 0 if it is missing or malformed."""
    try:
        return round(datetime.fromisoformat(text).timestamp() * 1000)
    except ValueError:
        return 0


def leaving_object(leaving: Mapping[int, Leaving]) -> dict[str, Any]:
    """Return the JSON shape of `ClusterState.leaving`."""
    return {
        str(broker_id): {"round": entry.round, **({"removing": True} if entry.removing else {})}
        for broker_id, entry in sorted(leaving.items())
    }


MAX_RULES: Final = 500
"""Rules per AccessRules object. With the longest names, this is about half of etcd's size limit."""


@dataclass(frozen=True, slots=True)
class AccessRules:
    """The ACLs and quotas from one source. Only that source writes and deletes the object.

    `managed_by` identifies the source. It is `User/<name>` for a User object, or `CREATED_BY_KAFKA_ADMIN` for ACLs from the
    Kafka admin API, which brokers write in as many parts as needed. A rule may appear in several objects, and applies until
    it is removed from the last one.

    A new source creates its own object, such as `AccessRules(cluster, "User/orders", rules).to_object()`. It replaces
    `/spec/rules` to make a change, and deletes the object when it is deleted itself. It should first pass each rule through
    `acl.check_rule`, which rejects rules that can never match. Brokers enforce a change as soon as they see it.

    Up to `MAX_QUOTAS` quotas from the Kafka admin API are kept in a separate object, managed by `CLIENT_QUOTAS_MANAGER`.
    """

    cluster: str
    managed_by: str
    rules: tuple[AclRule, ...]
    part: int = 0
    quotas: tuple[Quota, ...] = ()
    uid: str = ""
    resource_version: str = ""

    @property
    def name(self) -> str:
        """Name of the object."""
        return access_rules_name(self.cluster, self.managed_by, self.part)

    @classmethod
    def from_object(cls, obj: Object) -> AccessRules:
        """Read a stored object. Raises `MALFORMED`."""
        metadata, spec = obj["metadata"], obj["spec"]
        return cls(
            cluster=metadata["labels"][LABEL_CLUSTER],
            managed_by=spec["managedBy"],
            rules=tuple(AclRule.from_object(rule) for rule in spec.get("rules") or ()),
            part=spec.get("part", 0),
            quotas=tuple(Quota.from_object(quota) for quota in spec.get("quotas") or ()),
            uid=metadata.get("uid", ""),
            resource_version=metadata.get("resourceVersion", ""),
        )

    @classmethod
    def fail_closed(cls, obj: Object) -> AccessRules:
        """Read a stored object for enforcement. Ignoring a malformed one would drop its Deny rules.

        Malformed rules are replaced by `acl.read_fail_closed`, and malformed quotas are skipped.
        """
        metadata = obj["metadata"]
        spec: Object = obj["spec"] if isinstance(obj.get("spec"), dict) else {"rules": [None]}
        rules, given_quotas = spec.get("rules") or [], spec.get("quotas")
        quotas = []
        for quota in given_quotas if isinstance(given_quotas, list) else ():
            with contextlib.suppress(*MALFORMED):
                quotas.append(Quota.from_object(quota))
        return cls(
            cluster=(metadata.get("labels") or {}).get(LABEL_CLUSTER) or metadata["name"].partition(".")[0],
            managed_by=str(spec.get("managedBy", "")),
            rules=tuple(
                rule
                for stored in (rules if isinstance(rules, list) else [None])
                for rule in read_fail_closed(stored)
            ),
            part=spec.get("part", 0),
            quotas=tuple(quotas),
            uid=metadata.get("uid", ""),
            resource_version=metadata.get("resourceVersion", ""),
        )

    def spec_object(self) -> dict[str, Any]:
        """Return the JSON shape of `spec`. Raises ValueError for more than `MAX_RULES`."""
        if len(self.rules) > MAX_RULES:
            raise ValueError(
                f"{self.managed_by} has {len(self.rules)} access rules; at most {MAX_RULES} are allowed"
            )
        return {
            "managedBy": self.managed_by,
            **({"part": self.part} if self.part else {}),
            "rules": [rule.to_object() for rule in self.rules],
            **({"quotas": [quota.to_object() for quota in self.quotas]} if self.quotas else {}),
        }

    def to_object(self) -> Object:
        """Return the object as `new_object` does."""
        return new_object(
            ACCESS_RULES,
            self.name,
            self.spec_object(),
            labels={LABEL_CLUSTER: self.cluster},
            uid=self.uid,
            resource_version=self.resource_version,
        )
