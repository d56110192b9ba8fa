"""A read-only view of a Topic, with the fields that the operator and brokers need."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from strandline_cluster.model.objects import (
    CREATED_BY_KAFKA_ADMIN,
    GROUP,
    LABEL_CREATED_BY,
    DeclaredObject,
    Object,
    ObjectMeta,
)
from strandline_cluster.topic_config import config_strings

ANNOTATION_RESTORED_FROM: Final = f"{GROUP}/restored-from"
TOPIC_FINALIZER: Final = f"{GROUP}/topic"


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
    def foreign_namespace(self) -> str:
        """The Topic's namespace if that is not its Cluster's, and otherwise empty."""
        return self.meta.namespace if self.is_foreign else ""

    @property
    def precedence(self) -> tuple[bool, str, bool, str]:
        """The sort key among the Topics of one topic name. The lowest manages the topic.

        Creation times have whole seconds. Within a second, the Topic that already manages the topic has the finalizer.
        """
        is_new = TOPIC_FINALIZER not in self.meta.finalizers
        return self.is_placeholder, self.meta.creation_timestamp, is_new, self.uid

    @property
    def is_placeholder(self) -> bool:
        """Whether a restore created the object in place of a declared Topic, and it is still unchanged."""
        meta = self.meta
        return (
            meta.annotations.keys() == {ANNOTATION_RESTORED_FROM} and not meta.labels and meta.generation <= 1
        )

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
