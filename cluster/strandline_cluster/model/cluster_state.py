"""The state that belongs to no single topic or broker.

The operator creates it. The operator and brokers change it with patches that test the value they read.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final, NamedTuple
from uuid import UUID

from strandline_cluster.model.lost_slices import ANNOTATION_ABANDONED_TOPICS, parse_abandoned
from strandline_cluster.model.names import cluster_state_name
from strandline_cluster.model.objects import CLUSTER_STATE, GROUP, LABEL_CLUSTER, Object, new_object
from strandline_cluster.model.recovery import ANNOTATION_RECOVERY, Recovery
from strandline_cluster.restore_status import (
    ANNOTATION_NEEDS_AUTHORIZATION,
    ANNOTATION_RESTORE,
    ANNOTATION_RESTORED_AS_OF,
    ANNOTATION_RESTORED_AT,
    ANNOTATION_TEMPORARY,
    RestoreStatus,
)

# Key of the cluster-wide defaults in `broker_configs` (Kafka's empty resource name).
ALL_BROKERS: Final = "default"
ANNOTATION_CLIENT_USERS: Final = f"{GROUP}/client-users"
ANNOTATION_USERS_VERSION: Final = f"{GROUP}/users-version"
ANNOTATION_FLUSH_STATE: Final = f"{GROUP}/flush-state"
ANNOTATION_RESTORE_POINT: Final = f"{GROUP}/restore-point"
ANNOTATION_SUSPENSION: Final = f"{GROUP}/suspension"
ANNOTATION_TENANTS: Final = f"{GROUP}/tenants"
ANNOTATION_AUTO_CREATE_TOPICS = "strandline.io/auto-create-topics"
ANNOTATION_USES_TRANSACTIONS: Final = f"{GROUP}/uses-transactions"
ANNOTATION_USES_SHARE_GROUPS: Final = f"{GROUP}/uses-share-groups"
ANNOTATION_BUCKET_CONFLICT: Final = f"{GROUP}/bucket-conflict"
ANNOTATION_BUCKET_STAMP: Final = f"{GROUP}/bucket-stamp"
ANNOTATION_RETENTION_PERIOD: Final = f"{GROUP}/retention-grace-period"
ANNOTATION_APPROVED_DEFAULTS: Final = f"{GROUP}/approved-defaults"
MAX_PURGED_IDS: Final = 10_000
"""Length of `ClusterState.purged_topic_ids`. A broker that misses the purge of a topic keeps its logs as strays."""


class Leaving(NamedTuple):
    """The stored state of a broker that is being removed from the Cluster (design section 4, "Scaling down").

    `round` changes whenever the broker starts to leave again, or must return from retirement because a delayed write placed
    a replica on it. `removing` means that the broker is empty and may be stopped permanently. After that, the removal must
    complete before the broker can return.
    """

    round: int
    removing: bool = False


class BucketStamp(NamedTuple):
    """A counter that brokers write to the ClusterState and then to the bucket. The random token tells clones apart."""

    number: int = 0
    token: str = ""

    def __str__(self) -> str:
        return f"{self.number}-{self.token}"

    @classmethod
    def parse(cls, text: str) -> BucketStamp:
        """Read `<number>-<token>`, or an empty string as the lowest stamp. Raises ValueError."""
        if not text:
            return cls()
        number, _, token = text.partition("-")
        return cls(int(number), token)


@dataclass(frozen=True, slots=True)
class ClusterState:
    """The cluster id, the next producer id block, dynamic configs, and the topics whose data may be deleted.

    `spec_object` lists the fields that are stored in the spec. The remaining state is stored in annotations.
    """

    cluster: str
    # The number of the next block of producer ids (`strandline_broker.coordinator.producer_ids`).
    next_producer_id_block: int = 0
    # Dynamic configs, by decimal broker id or `ALL_BROKERS`.
    broker_configs: dict[str, dict[str, str]] = field(default_factory=dict)
    # Dynamic configs, by group id.
    group_configs: dict[str, dict[str, str]] = field(default_factory=dict)
    # Brokers delete a topic's data only if its id is listed here, never because a PartitionSet is absent.
    purged_topic_ids: tuple[UUID, ...] = ()
    # The UID of the original Cluster object, or empty until the operator sets it. It survives deletion and recreation of
    # that object, because clients, volumes and the bucket identify the cluster by it.
    cluster_id: str = ""
    # Applies if `auto.create.topics.enable` is not set. Only new clusters on Kubernetes get the annotation, so older ones
    # keep their behavior.
    auto_create_topics: bool = True
    # The brokers that are being emptied for removal, by id.
    leaving: dict[int, Leaving] = field(default_factory=dict)
    # The brokers over which partitions were last spread, so any other broker is new. None if an older version ran the
    # cluster.
    spread_over: frozenset[int] | None = None
    # Changes whenever user credentials do (`cluster.user_credentials`).
    users_version: str = ""
    # Set once a producer needs `__transaction_state`.
    uses_transactions: bool = False
    # Set once a group needs `__share_group_state`.
    uses_share_groups: bool = False
    # The prefixes that the operator has granted to tenants (`cluster.tenancy`).
    tenants: str = ""
    # Whether the stored object has `metadata.annotations`. A JSON patch can add an annotation only if that map exists.
    has_annotations: bool = field(default=False, compare=False)
    # The state of the newest flush (`cluster.flush`).
    flush: str = ""
    # The state of the restore points (`cluster.restore_points`).
    restore_point: str = ""
    # The state of `spec.suspended` (`cluster.suspension`).
    suspension: str = ""
    # The progress of `spec.bootstrap`.
    restore: RestoreStatus | None = None
    # When the cluster was restored from a bucket, or 0.
    restored_at_ms: int = 0
    # The earlier time to which the cluster was restored, if any (design 7.9).
    restored_as_of: str = ""
    # A temporary cluster applies no retention, because its records may have expired before they are copied.
    is_temporary: bool = False
    # If set, the operator creates no StatefulSet for a Cluster without authorization.
    needs_authorization: bool = False
    # The current or last recovery from an older store, and the newest bucket stamp (design section 11). Annotations.
    recovery: Recovery = field(default_factory=Recovery)
    bucket_stamp: BucketStamp = field(default_factory=BucketStamp)
    # See `strandline_cluster.bucket_conflict`.
    bucket_conflict: str = ""
    # The `RecordedPeriod`, and the approval of the topic defaults that Kafka clients changed (`cluster.retention_grace`).
    retention_period: str = ""
    approved_defaults: str = ""
    # The ids of the lost topics that were given up, oldest first. Unlike a purge, this lets no broker delete records.
    abandoned_topics: str = ""
    # The users of Kafka clients. The operator lists them here to notice their loss.
    client_users: str = ""
    generation: int = 0
    uid: str = ""
    resource_version: str = ""

    @property
    def name(self) -> str:
        """Name of the object."""
        return cluster_state_name(self.cluster)

    @property
    def abandoned_topic_ids(self) -> tuple[UUID, ...]:
        """The ids in `abandoned_topics`."""
        return parse_abandoned(self.abandoned_topics)

    @property
    def restoring(self) -> bool:
        """Whether the cluster waits for a restore from the bucket, so that no broker may start."""
        return self.restore is not None and not self.restore.is_finished

    @classmethod
    def from_object(cls, obj: Object) -> ClusterState:
        """Read a stored object. Raises `MALFORMED`."""
        metadata, spec = obj["metadata"], obj["spec"]
        annotations = metadata.get("annotations") or {}
        restore = RestoreStatus(annotations.get(ANNOTATION_RESTORE, ""))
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
            restore_point=annotations.get(ANNOTATION_RESTORE_POINT, ""),
            suspension=annotations.get(ANNOTATION_SUSPENSION, ""),
            tenants=annotations.get(ANNOTATION_TENANTS, ""),
            has_annotations="annotations" in metadata,
            uses_transactions=annotations.get(ANNOTATION_USES_TRANSACTIONS) == "true",
            uses_share_groups=annotations.get(ANNOTATION_USES_SHARE_GROUPS) == "true",
            restore=restore if ANNOTATION_RESTORE in annotations else None,
            needs_authorization=annotations.get(ANNOTATION_NEEDS_AUTHORIZATION) == "true",
            restored_at_ms=_time_ms(annotations.get(ANNOTATION_RESTORED_AT, "")),
            restored_as_of=annotations.get(ANNOTATION_RESTORED_AS_OF) or restore.as_of,
            is_temporary=annotations.get(ANNOTATION_TEMPORARY) == "true",
            recovery=Recovery.parse(annotations.get(ANNOTATION_RECOVERY, "")),
            bucket_conflict=annotations.get(ANNOTATION_BUCKET_CONFLICT, ""),
            bucket_stamp=BucketStamp.parse(annotations.get(ANNOTATION_BUCKET_STAMP, "")),
            retention_period=annotations.get(ANNOTATION_RETENTION_PERIOD, ""),
            approved_defaults=annotations.get(ANNOTATION_APPROVED_DEFAULTS, ""),
            abandoned_topics=annotations.get(ANNOTATION_ABANDONED_TOPICS, ""),
            client_users=annotations.get(ANNOTATION_CLIENT_USERS, ""),
            generation=metadata.get("generation", 0),
            uid=metadata.get("uid", ""),
            resource_version=metadata.get("resourceVersion", ""),
        )

    def spec_object(self) -> dict[str, Any]:
        """Return the JSON shape of `spec`.

        Every field that may change is present, so that patches can test and replace it.
        """
        spec: dict[str, Any] = {
            "nextProducerIdBlock": self.next_producer_id_block,
            "brokerConfigs": {key: dict(value) for key, value in self.broker_configs.items()},
            "groupConfigs": {key: dict(value) for key, value in self.group_configs.items()},
            "purgedTopicIds": [str(topic_id) for topic_id in self.purged_topic_ids],
        }
        if self.cluster_id:
            spec["clusterId"] = self.cluster_id
        if self.leaving:
            spec["leaving"] = leaving_object(self.leaving)
        if self.spread_over is not None:
            spec["spreadOver"] = sorted(self.spread_over)
        return spec

    def to_object(self) -> Object:
        """Return the object as `new_object` does."""
        annotations = {} if self.auto_create_topics else {ANNOTATION_AUTO_CREATE_TOPICS: "false"}
        if self.users_version:
            annotations[ANNOTATION_USERS_VERSION] = self.users_version
        if self.flush:
            annotations[ANNOTATION_FLUSH_STATE] = self.flush
        if self.restore_point:
            annotations[ANNOTATION_RESTORE_POINT] = self.restore_point
        if self.suspension:
            annotations[ANNOTATION_SUSPENSION] = self.suspension
        if self.tenants:
            annotations[ANNOTATION_TENANTS] = self.tenants
        if self.uses_transactions:
            annotations[ANNOTATION_USES_TRANSACTIONS] = "true"
        if self.uses_share_groups:
            annotations[ANNOTATION_USES_SHARE_GROUPS] = "true"
        if self.is_temporary:
            annotations[ANNOTATION_TEMPORARY] = "true"
        if self.restored_as_of:
            annotations[ANNOTATION_RESTORED_AS_OF] = self.restored_as_of
        if self.restore is not None:
            annotations[ANNOTATION_RESTORE] = self.restore.text
        if self.recovery.incident:
            annotations[ANNOTATION_RECOVERY] = self.recovery.to_annotation()
        if self.bucket_conflict:
            annotations[ANNOTATION_BUCKET_CONFLICT] = self.bucket_conflict
        if self.bucket_stamp.number:
            annotations[ANNOTATION_BUCKET_STAMP] = str(self.bucket_stamp)
        if self.retention_period:
            annotations[ANNOTATION_RETENTION_PERIOD] = self.retention_period
        if self.approved_defaults:
            annotations[ANNOTATION_APPROVED_DEFAULTS] = self.approved_defaults
        if self.abandoned_topics:
            annotations[ANNOTATION_ABANDONED_TOPICS] = self.abandoned_topics
        if self.client_users:
            annotations[ANNOTATION_CLIENT_USERS] = self.client_users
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
    by_broker: dict[str, Any] = {}
    for broker_id, entry in sorted(leaving.items()):
        fields: dict[str, Any] = {"round": entry.round}
        if entry.removing:
            fields["removing"] = True
        by_broker[str(broker_id)] = fields
    return by_broker
