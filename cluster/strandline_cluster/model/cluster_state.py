"""ClusterState, the one object for each cluster that holds the state which belongs to no single topic or broker.

Examples are the cluster id, dynamic configs, and the progress of procedures that span all brokers, such as a flush or a
suspension. The operator creates the object. Both the operator and the brokers watch it, and change it with patches that
test the value they read, so that concurrent writers do not overwrite each other.

The state is stored in two places:

- The spec has the fields that `ClusterState.spec_object` lists.
- Annotations have the rest. The API server drops a spec field that an outdated CRD does not define, but it keeps any
  annotation.

Several annotations have a format of their own. `ClusterState` keeps them as text, which is empty if the annotation is
missing, and each field's comment names the module that parses it.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final, NamedTuple
from uuid import UUID

from strandline_cluster.bucket.restore_status import (
    ANNOTATION_NEEDS_AUTHORIZATION,
    ANNOTATION_RESTORE,
    ANNOTATION_RESTORED_AS_OF,
    ANNOTATION_RESTORED_AT,
    ANNOTATION_TEMPORARY,
    RestoreStatus,
)
from strandline_cluster.model.demotion import ANNOTATION_DEMOTION
from strandline_cluster.model.lost_slices import ANNOTATION_ABANDONED_TOPICS, parse_abandoned
from strandline_cluster.model.names import cluster_state_name
from strandline_cluster.model.objects import CLUSTER_STATE, GROUP, LABEL_CLUSTER, Object, new_object
from strandline_cluster.model.recovery import ANNOTATION_RECOVERY, Recovery

ALL_BROKERS: Final = "default"
"""The key of the cluster-wide defaults in `ClusterState.broker_configs`. Kafka's API uses an empty name for them."""
ANNOTATION_CLIENT_USERS: Final = f"{GROUP}/client-users"
ANNOTATION_USERS_VERSION: Final = f"{GROUP}/users-version"
ANNOTATION_FLUSH_STATE: Final = f"{GROUP}/flush-state"
ANNOTATION_RESTORE_POINT: Final = f"{GROUP}/restore-point"
ANNOTATION_TAIL_REQUEST: Final = f"{GROUP}/tail-request"
ANNOTATION_SUSPENSION: Final = f"{GROUP}/suspension"
ANNOTATION_TENANTS: Final = f"{GROUP}/tenants"
ANNOTATION_AUTO_CREATE_TOPICS = "strandline.io/auto-create-topics"
ANNOTATION_USES_TRANSACTIONS: Final = f"{GROUP}/uses-transactions"
ANNOTATION_USES_SHARE_GROUPS: Final = f"{GROUP}/uses-share-groups"
ANNOTATION_BUCKET_CONFLICT: Final = f"{GROUP}/bucket-conflict"
ANNOTATION_BUCKET_STAMP: Final = f"{GROUP}/bucket-stamp"
ANNOTATION_RETENTION_PERIOD: Final = f"{GROUP}/retention-grace-period"
ANNOTATION_APPROVED_DEFAULTS: Final = f"{GROUP}/approved-defaults"
ANNOTATION_RACKS: Final = f"{GROUP}/racks"
MAX_PURGED_IDS: Final = 10_000
"""The maximum length of `ClusterState.purged_topic_ids`.

A broker that is down for so long that a topic's id has left the list does not learn of the purge, and keeps that topic's
logs on its volume.
"""


class Leaving(NamedTuple):
    """The progress of a broker that is being removed from the Cluster (docs/design/control-loop.md#scaling).

    The controller first moves all replicas off the broker. The broker then *retires*: it confirms in its Lease that no
    partition lists it, and accepts no replica from then on. Only after that does the controller allow its removal.
    """

    round: int
    """Numbers the attempts to remove the broker. A retirement applies only to the round that it names.

    The number changes when the broker starts to leave again, or must return from retirement because a delayed write placed
    a replica on it. An earlier confirmation therefore cannot be mistaken for a current one.
    """
    removing: bool = False
    """Whether the broker is empty and may be stopped permanently.

    Once this is set, the removal must complete before the broker can return.
    """


class BucketStamp(NamedTuple):
    """A counter that shows whether the bucket (the cluster's object storage) has writes that the store does not know.

    Brokers write each new stamp to the ClusterState first, and then to the bucket. A higher stamp in the bucket therefore
    means that the store was restored from a backup, or that a clone of the cluster uses the same bucket.
    """

    number: int = 0
    token: str = ""
    """A random text, which tells the stamps of two clones apart if they have reached the same number."""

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
    """The parsed ClusterState object. The defaults describe a new cluster."""

    # The name of the Cluster.
    cluster: str
    # The number of the next block of producer ids (`strandline_broker.coordinator.producer_ids`).
    next_producer_id_block: int = 0
    # Dynamic configs, by decimal broker id or `ALL_BROKERS`.
    broker_configs: dict[str, dict[str, str]] = field(default_factory=dict)
    # Dynamic configs, by group id.
    group_configs: dict[str, dict[str, str]] = field(default_factory=dict)
    # The purged topics. Brokers remove a topic's data only if its id is listed here. A missing PartitionSet is not enough,
    # because it may have been deleted by accident.
    purged_topic_ids: tuple[UUID, ...] = ()
    # The UID of the original Cluster object, or empty until the operator sets it. It survives deletion and recreation of
    # that object, because clients, volumes and the bucket identify the cluster by it.
    cluster_id: str = ""
    # The default of `auto.create.topics.enable`. Only new clusters on Kubernetes get the annotation that turns it off, so
    # that older clusters keep their behavior.
    auto_create_topics: bool = True
    # The brokers that are being emptied for removal, by id.
    leaving: dict[int, Leaving] = field(default_factory=dict)
    # The brokers over which the controller last spread the partitions. Any other running broker is new, and should get its
    # share. None in a new cluster, and if only an older version, which did not record this, has run the cluster.
    spread_over: frozenset[int] | None = None
    # The version of the Secret with the user credentials. A change makes brokers reload it
    # (`cluster.access.user_credentials`).
    users_version: str = ""
    # Set once a producer needs the internal topic `__transaction_state`.
    uses_transactions: bool = False
    # Set once a share group needs the internal topic `__share_group_state`.
    uses_share_groups: bool = False
    # The prefixes that the operator has granted to tenants (`cluster.access.tenancy`).
    tenants: str = ""
    # Whether the stored object has `metadata.annotations`. A JSON patch can add an annotation only if that map exists.
    has_annotations: bool = field(default=False, compare=False)
    # The progress of the newest flush, which uploads all committed records to the bucket (`cluster.bucket.flush`).
    flush: str = ""
    # The state of the restore points (`cluster.bucket.restore_points`).
    restore_point: str = ""
    # A unique text that requests a tail at once. The writer removes it after it has stored that tail.
    tail_request: str = ""
    # The state of `spec.suspended` (`cluster.lifecycle.suspension`).
    suspension: str = ""
    # The progress of the restore from a bucket that `spec.bootstrap` asks for, or None if there is no such restore.
    restore: RestoreStatus | None = None
    # When the cluster was restored from a bucket, or 0.
    restored_at_ms: int = 0
    # The earlier point in time to which the cluster was restored, or empty if there is none
    # (docs/design/backup.md#restoring-an-earlier-time).
    restored_as_of: str = ""
    # Whether the cluster was restored only so that records can be copied out of it. Such a cluster applies no retention,
    # because the records could otherwise expire before they are copied.
    is_temporary: bool = False
    # Whether the cluster was restored from one with ACLs. The operator then creates no brokers until the Cluster enables
    # authorization, because they would serve the restored records to every client.
    needs_authorization: bool = False
    # The current or last recovery, in which brokers repair a store that was restored from a backup
    # (docs/design/cluster.md#an-older-copy-never-overwrites-a-newer-one).
    recovery: Recovery = field(default_factory=Recovery)
    # The newest stamp that a broker has written.
    bucket_stamp: BucketStamp = field(default_factory=BucketStamp)
    # What brokers have found out about a bucket that is newer than the store (`strandline_cluster.bucket.bucket_conflict`).
    bucket_conflict: str = ""
    # The grace period for which a shorter retention waits, as a `RecordedPeriod` (`cluster.settings.retention_grace`).
    retention_period: str = ""
    # The cluster-wide topic defaults that skip that period, because a Kafka client set them
    # (`cluster.settings.retention_grace`).
    approved_defaults: str = ""
    # The ids of topics whose PartitionSets were lost and that an administrator has given up, oldest first. Unlike a purge,
    # this lets no broker delete records. `abandoned_topic_ids` parses the text.
    abandoned_topics: str = ""
    # The users that Kafka clients created. They exist only in the Secret with the credentials, so the operator lists them
    # here to notice if they are lost.
    client_users: str = ""
    # The current or last demotion of a slow broker (`strandline_cluster.partitions.demotions`).
    demotion: str = ""
    # The last known rack of each broker, which outlives the broker's Lease. `recorded_racks` parses the text.
    racks: str = ""
    # Kubernetes' metadata of the stored object. The generation rises with every change of the spec.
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
    def recorded_racks(self) -> dict[int, str]:
        """The racks in `racks`, by broker id. A malformed text counts as empty, and the controller replaces it."""
        try:
            return {int(broker_id): str(rack) for broker_id, rack in json.loads(self.racks).items()}
        except ValueError, AttributeError:
            return {}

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
            tail_request=annotations.get(ANNOTATION_TAIL_REQUEST, ""),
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
            demotion=annotations.get(ANNOTATION_DEMOTION, ""),
            racks=annotations.get(ANNOTATION_RACKS, ""),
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
        """Return the Kubernetes object to store. Annotations that have their default value are omitted.

        `restored_at_ms` and `needs_authorization` are only read from a stored object, and are not written here.
        """
        annotations = {} if self.auto_create_topics else {ANNOTATION_AUTO_CREATE_TOPICS: "false"}
        if self.users_version:
            annotations[ANNOTATION_USERS_VERSION] = self.users_version
        if self.flush:
            annotations[ANNOTATION_FLUSH_STATE] = self.flush
        if self.restore_point:
            annotations[ANNOTATION_RESTORE_POINT] = self.restore_point
        if self.tail_request:
            annotations[ANNOTATION_TAIL_REQUEST] = self.tail_request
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
        if self.demotion:
            annotations[ANNOTATION_DEMOTION] = self.demotion
        if self.racks:
            annotations[ANNOTATION_RACKS] = self.racks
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


def format_racks(racks: Mapping[int, str]) -> str:
    """Return the text of `ClusterState.racks`, which is empty if no broker has a rack."""
    return json.dumps(dict(sorted(racks.items())), separators=(",", ":")) if racks else ""


def leaving_object(leaving: Mapping[int, Leaving]) -> dict[str, Any]:
    """Return the JSON shape of `ClusterState.leaving`."""
    by_broker: dict[str, Any] = {}
    for broker_id, entry in sorted(leaving.items()):
        fields: dict[str, Any] = {"round": entry.round}
        if entry.removing:
            fields["removing"] = True
        by_broker[str(broker_id)] = fields
    return by_broker
