"""The operator's record of one slice of a topic's partitions.

Each partition's leader writes its ISR. `transitions` computes the changes, and `patches` turns them into writes.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from operator import itemgetter
from typing import Any, Final, NamedTuple
from uuid import UUID

import orjson

from strandline_cluster.model.names import partition_set_name, topic_label
from strandline_cluster.model.objects import (
    GROUP,
    LABEL_CLUSTER,
    LABEL_TOPIC,
    PARTITION_SET,
    Object,
    new_object,
)

# Measured: patching a PartitionSet of 100 partitions costs an API server 14 to 30 ms, one of 1,000 over 100 ms.
SLICE_SIZE: Final = 100
NO_LEADER: Final = -1
ANNOTATION_PENDING_RETENTION: Final = f"{GROUP}/pending-retention"
# An annotation, because earlier CRDs and brokers drop the fields of a spec that they do not know.
ANNOTATION_DEFAULT_REPLICAS: Final = f"{GROUP}/default-replicas"
_BUILT_IN_SUFFIX: Final = ",built-in"
# Copied from the Topic when its deletion starts, because the Topic is gone during the grace period.
ANNOTATION_GRACE_PERIOD: Final = f"{GROUP}/deletion-grace-period"
DEFAULT_GRACE_PERIOD_MS: Final = 86_400_000


class ReplicaRef(NamedTuple):
    """A broker and the log generation that it must have for its ISR or ELR entry to be valid (design section 3.2)."""

    broker_id: int
    generation: int


@dataclass(frozen=True, slots=True)
class PartitionState:
    """The stored state of one partition."""

    # Broker ids in order of preference. During a reassignment, its target replicas followed by those in `removing`.
    replicas: tuple[int, ...]
    # The in-sync replicas.
    isr: tuple[ReplicaRef, ...]
    leader: int = NO_LEADER
    leader_epoch: int = 0
    # The broker process that was given `leader_epoch`. A restarted leader sees a mismatch and waits.
    leader_incarnation: str = ""
    partition_epoch: int = 0
    # The brokers in `replicas` that a running reassignment adds, and those that it removes.
    adding: tuple[int, ...] = ()
    removing: tuple[int, ...] = ()
    # The eligible leader replicas (KIP-966).
    elr: tuple[ReplicaRef, ...] = ()
    # A requested reassignment that has not started, because the controller limits how many run at once.
    target: tuple[int, ...] = ()
    # An election may have lost records that the bucket has, or the partition was restored from the bucket. This stays set
    # until a leader confirms that its log agrees with the bucket (design section 3.3).
    recovering: bool = False
    # The replica list from before a reassignment, to which a cancellation returns. It is empty if that list equals
    # `replicas` without `adding`.
    previous: tuple[int, ...] = ()
    # The Topic's `spec.replicas` at the time when a Kafka client gave this partition another number of replicas, or 0.
    # The partition keeps the client's number until `spec.replicas` changes.
    overrides_factor: int = 0

    @property
    def isr_ids(self) -> tuple[int, ...]:
        """Broker ids of the ISR."""
        return _broker_ids(self.isr)

    @classmethod
    def from_object(cls, obj: dict[str, Any], *, is_temporary: bool = False) -> PartitionState:
        """Read one element of `spec.partitions`. A temporary state stays out of all caches. Raises `MALFORMED`."""
        refs = _new_refs if is_temporary else _shared_refs
        return cls(
            replicas=tuple(obj["replicas"]),
            adding=tuple(obj.get("adding", ())),
            removing=tuple(obj.get("removing", ())),
            leader=obj["leader"],
            leader_epoch=obj["leaderEpoch"],
            leader_incarnation=obj.get("leaderIncarnation", ""),
            partition_epoch=obj["partitionEpoch"],
            isr=refs(tuple(map(_ref_fields, obj["isr"]))),
            elr=refs(tuple(map(_ref_fields, obj.get("elr", ())))),
            target=tuple(obj.get("target", ())),
            recovering=bool(obj.get("recovering", False)),
            previous=tuple(obj.get("previous", ())),
            overrides_factor=obj.get("overridesFactor", 0),
        )

    def to_object(self) -> dict[str, Any]:
        """Return the JSON shape of one element of `spec.partitions`."""
        obj: dict[str, Any] = {
            "replicas": list(self.replicas),
            "adding": list(self.adding),
            "removing": list(self.removing),
            "leader": self.leader,
            "leaderEpoch": self.leader_epoch,
            "leaderIncarnation": self.leader_incarnation,
            "partitionEpoch": self.partition_epoch,
            "isr": [_ref_object(ref) for ref in self.isr],
            "elr": [_ref_object(ref) for ref in self.elr],
        }
        # Rarely used fields are omitted, because brokers parse slices of a hundred partitions on every change.
        if self.target:
            obj["target"] = list(self.target)
        if self.recovering:
            obj["recovering"] = True
        if self.previous:
            obj["previous"] = list(self.previous)
        if self.overrides_factor:
            obj["overridesFactor"] = self.overrides_factor
        return obj


@lru_cache(maxsize=4_096)
def _shared_state(encoded: bytes) -> PartitionState:
    """Parse a partition state, returning one shared instance for identical input. Raises `MALFORMED`.

    Most partitions of a changed slice are unchanged, and many partitions have equal states. Sharing saves parsing and
    memory, and speeds up comparisons.
    """
    return PartitionState.from_object(orjson.loads(encoded))


@lru_cache(maxsize=512)  # small, because a scan of a large cluster replaces all entries
def _broker_ids(refs: tuple[ReplicaRef, ...]) -> tuple[int, ...]:
    return tuple(ref.broker_id for ref in refs)


# Topic ids are keys of many tables. A lookup with the same instance skips `UUID.__eq__`, which is written in Python.
_shared_topic_id = lru_cache(maxsize=32_768)(UUID)


_ref_fields: Final = itemgetter("broker", "generation")


def _new_refs(entries: tuple[tuple[int, int], ...]) -> tuple[ReplicaRef, ...]:
    return tuple(map(ReplicaRef._make, entries))


# One shared instance for equal lists leaves the garbage collector one object to scan per partition.
_shared_refs = lru_cache(maxsize=4_096)(_new_refs)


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


class DefaultFactor(NamedTuple):
    """The replication factor of a topic whose creator named none. It is a target, so the topic may have fewer replicas.

    `is_built_in` means that `default_replication_factor` was unset. Such a factor must not make any request fail, so it
    follows a scale-down and counts as one replica toward `broker.max.partitions`.
    """

    replicas: int
    is_built_in: bool

    @property
    def counted_replicas(self) -> int:
        """The replicas that each partition counts toward `broker.max.partitions`."""
        return 1 if self.is_built_in else self.replicas

    def capped(self, brokers: int) -> DefaultFactor:
        """Return the factor for a cluster with this number of brokers."""
        return self._replace(replicas=max(1, min(self.replicas, brokers)))

    @classmethod
    def from_annotation(cls, text: str) -> DefaultFactor | None:
        """Read `3` or `3,built-in`. Any other text means that the topic has no target."""
        number = text.removesuffix(_BUILT_IN_SUFFIX)
        if not re.fullmatch(r"[1-9][0-9]{0,4}", number):
            return None
        return cls(int(number), is_built_in=number != text)

    def to_annotation(self) -> str:
        """Return the value of the annotation."""
        return f"{self.replicas}{_BUILT_IN_SUFFIX if self.is_built_in else ''}"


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
    # A tuple, except in a broker's view of a slice that does not list that broker (`cluster.lazy_partitions`).
    partitions: Sequence[PartitionState]
    # When `deleting` was set and the grace period began (RFC 3339), or None.
    deleting_since: str | None = None
    creation_timestamp: str = ""
    # Only the operator writes the owner, with a test of its previous value. `topic_epoch` does not guard it.
    owner: TopicOwner | None = None
    # The annotation with the topic's `retention_grace.PendingChange`. Only the operator writes it, on the first slice.
    pending_retention: str = ""
    # Whether the stored object has `metadata.annotations`. A JSON patch can add an annotation only if that map exists.
    has_annotations: bool = field(default=False, compare=False)
    # The target number of replicas, if the topic was created with the default. The operator writes it with the slice.
    default_factor: DefaultFactor | None = None
    _groups: tuple[tuple[PartitionState, int], ...] = field(default=(), init=False, compare=False, repr=False)

    @property
    def groups(self) -> tuple[tuple[PartitionState, int], ...]:
        """Partitions grouped by state, ignoring epochs, as (representative, count) pairs.

        A cluster has thousands of partitions but few distinct states, so scans that do not need epochs use these groups.
        """
        if not self._groups:
            counts: dict[object, int] = {}
            representatives: dict[object, PartitionState] = {}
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
                counts[key] = counts.get(key, 0) + 1
                representatives.setdefault(key, state)
            groups = tuple((representatives[key], count) for key, count in counts.items())
            # Caching is safe because the instance is immutable. A changed slice is a new instance.
            object.__setattr__(self, "_groups", groups)
        return self._groups

    @property
    def first_partition(self) -> int:
        """Number of the partition at position 0."""
        return self.slice_index * SLICE_SIZE

    @property
    def target_annotation(self) -> dict[str, str]:
        """The annotation that stores `default_factor`, or nothing if the topic has no target."""
        if self.default_factor is None:
            return {}
        return {ANNOTATION_DEFAULT_REPLICAS: self.default_factor.to_annotation()}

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
    def from_object(cls, obj: Object, partitions: Sequence[PartitionState] | None = None) -> PartitionSet:
        """Read a stored object. `partitions` stands in for the parsed `spec.partitions`. Raises `MALFORMED`."""
        metadata, spec = obj["metadata"], obj["spec"]
        if partitions is None:
            partitions = tuple(map(_shared_state, map(orjson.dumps, spec["partitions"])))
        annotations = metadata.get("annotations") or {}
        default_replicas = annotations.get(ANNOTATION_DEFAULT_REPLICAS)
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
            default_factor=DefaultFactor.from_annotation(default_replicas) if default_replicas else None,
            partitions=partitions,
            creation_timestamp=metadata.get("creationTimestamp") or "",
            pending_retention=annotations.get(ANNOTATION_PENDING_RETENTION, ""),
            has_annotations="annotations" in metadata,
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
            annotations=self.target_annotation,
            uid=self.uid,
            resource_version=self.resource_version,
        )
        if self.pending_retention:
            annotations = obj["metadata"].setdefault("annotations", {})
            annotations[ANNOTATION_PENDING_RETENTION] = self.pending_retention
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
    default_factor: DefaultFactor | None = None,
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
        default_factor=default_factor,
    )
