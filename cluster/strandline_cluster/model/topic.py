"""A read-only view of a Topic resource, with the fields that the operator and the brokers need.

A *Topic* is the Kubernetes object, and a *topic* is the Kafka topic that it describes. Several Topics can name the same
topic, but only one of them *manages* it, which means that the operator applies its spec. Which one depends on where the
Topics came from. In order of precedence:

1. A *declared* Topic was written or edited by a person.
2. A Topic *from a client* was created by a broker when a Kafka client created the topic. It has the label
   `strandline.io/created-by`, which this module calls the *clients' label*.
3. A *placeholder* was created by a restore, in place of a declared Topic that has not been applied again.

For example, an application creates the topic `orders`, and a user later adds a Topic for `orders` to Git. The user's Topic
then takes the topic over. If the user's manifest has the same object name, it is applied to the existing object instead,
and that object becomes a declared one. `declaration` detects such an apply.

A Topic is *foreign* if it is in another namespace than its Cluster. Such a namespace is called a tenant.
"""

from dataclasses import dataclass
from typing import Any, Final

from strandline_cluster.model.declaration import (
    ANNOTATION_LABEL_REMOVED,
    ANNOTATION_RESTORED_FROM,
    AppliedManifest,
    is_deleted_by_client,
    read_manifest,
)
from strandline_cluster.model.objects import (
    CREATED_BY_KAFKA_ADMIN,
    GROUP,
    LABEL_CREATED_BY,
    DeclaredObject,
    Object,
    ObjectMeta,
)
from strandline_cluster.settings.topic_config import config_strings

TOPIC_FINALIZER: Final = f"{GROUP}/topic"
"""The operator adds this finalizer to a Topic that manages a topic, so that it can handle the Topic's deletion."""


@dataclass(frozen=True, slots=True)
class Topic(DeclaredObject):
    """A Topic object."""

    cluster: str
    """The Cluster's name, or `<namespace>/<name>` if the Cluster is in another namespace.

    A Cluster of the same name in the Topic's namespace therefore never mistakes the Topic for its own.
    """
    topic_name: str
    """The name that Kafka clients use."""
    partitions: int
    replicas: int
    """The replication factor: `spec.replicas`, or else the number in the status, or else 1. See `declares_replicas`."""
    config: dict[str, str]
    """Only the settings that the user set, as the user wrote them."""
    deletion_policy: str
    """`Retain` if the topic outlives this object, or `Delete` if the topic is deleted with it."""
    deletion_grace_period: str
    """How long the records of the deleted topic are kept so that the deletion can be undone, such as `24h`."""
    status: dict[str, Any]
    declares_replicas: bool = True
    """Whether `spec.replicas` is set. If not, a new topic gets the default factor and an existing topic keeps its own."""
    shared_with: tuple[str, ...] = ()
    """The tenants with read access."""
    manifest: AppliedManifest | None = None
    """What is known about the manifest that was applied to the object, or None if the metadata shows no apply."""
    is_deleted_by_client: bool = False
    """Whether the object is being deleted for a DeleteTopics request."""

    @property
    def is_foreign(self) -> bool:
        """Whether the Topic is outside its Cluster's namespace."""
        return "/" in self.cluster

    @property
    def foreign_namespace(self) -> str:
        """The Topic's namespace if that is not its Cluster's, and otherwise empty."""
        return self.meta.namespace if self.is_foreign else ""

    @property
    def precedence(self) -> tuple[bool, bool, str, bool, str]:
        """The sort key among the Topics that name the same topic. The Topic with the lowest key manages the topic.

        The origin decides first (see the module's docstring), and then the older Topic wins. Creation times have only whole
        seconds, so two Topics can be equally old. The one that already has the finalizer then wins, because it already
        manages the topic. The UID breaks any remaining tie, so that every process chooses the same Topic.
        """
        is_new = TOPIC_FINALIZER not in self.meta.finalizers
        return self.is_placeholder, self.is_from_client, self.meta.creation_timestamp, is_new, self.uid

    @property
    def is_placeholder(self) -> bool:
        """Whether a restore created the object in place of a declared Topic, and it is still unchanged."""
        meta = self.meta
        has_only_restore_mark = meta.annotations.keys() == {ANNOTATION_RESTORED_FROM} and not meta.labels
        # The generation starts at 1, and rises with every edit of the spec.
        return has_only_restore_mark and meta.generation <= 1 and self.manifest is None

    @property
    def is_from_client(self) -> bool:
        """Whether the object exists only because a Kafka client created its topic."""
        # Brokers create Topics only in the Cluster's namespace, so the label on a foreign Topic was set by a person.
        return self.created_by_kafka_admin and not self.is_foreign and self.manifest is None

    @property
    def is_declared(self) -> bool:
        """Whether a person wrote or edited the object.

        Only such a Topic may take a topic over from another Topic, or inherit the topic when that Topic is deleted.
        """
        return not self.is_from_client and not self.is_placeholder

    @property
    def is_generated(self) -> bool:
        """Whether a broker or a restore created the object. A manifest may have been applied to it since."""
        is_restored = ANNOTATION_RESTORED_FROM in self.meta.annotations
        return not self.is_foreign and (self.created_by_kafka_admin or is_restored)

    @property
    def is_replaceable(self) -> bool:
        """Whether the object is generated and no manifest declares it, so that a tenant's Topic may replace it."""
        return self.is_generated and self.manifest is None

    @property
    def deleting(self) -> bool:
        """Whether deletion of the object was requested and waits for finalizers."""
        return self.meta.deletion_timestamp is not None

    @property
    def created_by_kafka_admin(self) -> bool:
        """Whether the object has a valid clients' label, which leaves the topic under the control of Kafka clients.

        Unlike `is_from_client`, this is also true for a declared Topic whose manifest sets the label on purpose.
        """
        return self._has_client_label and not self.has_outdated_label

    @property
    def has_outdated_label(self) -> bool:
        """Whether the object still has the clients' label, although a manifest without the label was applied to it.

        An apply keeps the labels that the manifest omits, so the operator has to remove this one. It does so only once, and
        records that in `ANNOTATION_LABEL_REMOVED`. If the label appears again, a user has set it on purpose.
        """
        if self.manifest is None or self.is_foreign or ANNOTATION_LABEL_REMOVED in self.meta.annotations:
            return False
        return self._has_client_label and not self.manifest.has_client_label

    @property
    def _has_client_label(self) -> bool:
        return self.meta.labels.get(LABEL_CREATED_BY) == CREATED_BY_KAFKA_ADMIN

    @classmethod
    def from_object(cls, obj: Object) -> Topic:
        """Read a Topic. Raises `MALFORMED`."""
        meta = ObjectMeta.from_object(obj)
        spec = obj["spec"]
        status = obj.get("status") or {}
        cluster = spec["clusterRef"]["name"]
        cluster_namespace = spec["clusterRef"].get("namespace")
        is_foreign = cluster_namespace and meta.namespace and cluster_namespace != meta.namespace
        managed_fields = obj["metadata"].get("managedFields") or ()
        return cls(
            meta=meta,
            cluster=f"{cluster_namespace}/{cluster}" if is_foreign else cluster,
            shared_with=tuple(sorted(spec.get("sharedWith") or ())),
            topic_name=spec.get("topicName") or meta.name,
            partitions=spec.get("partitions", 1),
            replicas=spec.get("replicas", status.get("replicas") or 1),
            config=config_strings(spec.get("config")),
            deletion_policy=spec.get("deletionPolicy", "Retain"),
            deletion_grace_period=spec.get("deletionGracePeriod", "24h"),
            status=status,
            declares_replicas="replicas" in spec,
            manifest=read_manifest(meta, managed_fields),
            is_deleted_by_client=is_deleted_by_client(meta, managed_fields),
        )
