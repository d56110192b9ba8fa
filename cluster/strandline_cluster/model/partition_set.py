"""The PartitionSet, which stores the replicas, the leader and the in-sync replicas (ISR) of a topic's partitions.

A Topic says what a user wants. PartitionSets record what exists, and brokers follow them to learn which partitions they
lead and replicate. The operator writes them, except that each partition's leader also updates that partition's ISR.

The API server's cost for a write grows with the size of the object, so a topic is stored in slices of at most
`SLICE_SIZE` partitions. Each slice is one PartitionSet. A topic with 250 partitions has three:

    slice 0: partitions 0 to 99       slice 1: partitions 100 to 199       slice 2: partitions 200 to 249

Every slice repeats the topic's id, name and config. If the slices disagree, slice 0 is authoritative.

Several processes write to the same slice, so each write tests a counter that the write also increases. Each partition has
its own counter (`partition_epoch`), and the fields outside the partitions share one (`topic_epoch`). Writers of different
partitions therefore do not conflict.

This module only parses and serializes. `transitions` computes the changes, and `patches` turns them into writes.
"""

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
# Stores `PartitionSet.pending_retention`.
ANNOTATION_PENDING_RETENTION: Final = f"{GROUP}/pending-retention"
# Stores `PartitionSet.default_factor`. The value is not a field of the spec, because earlier CRDs and brokers drop the spec
# fields that they do not know.
ANNOTATION_DEFAULT_REPLICAS: Final = f"{GROUP}/default-replicas"
_BUILT_IN_SUFFIX: Final = ",built-in"
# Stores `PartitionSet.default_min_isr` if it is above 1. `spec.config` has the same value, so that every broker obeys it.
# The annotation says that no user has set it.
ANNOTATION_DEFAULT_MIN_ISR: Final = f"{GROUP}/default-min-insync-replicas"
MIN_ISR: Final = "min.insync.replicas"
# How long a deleted topic's records are kept, so that the deletion can be undone. The value is copied from the Topic when
# the deletion starts, because the Topic is gone during that period.
ANNOTATION_GRACE_PERIOD: Final = f"{GROUP}/deletion-grace-period"
DEFAULT_GRACE_PERIOD_MS: Final = 86_400_000


class ReplicaRef(NamedTuple):
    """An entry in the list of in-sync replicas or of eligible leader replicas.

    The entry is valid only while the broker's log generation is still `generation`. A broker that returns with an empty
    volume can therefore not be elected on the strength of its old entry
    (docs/design/cluster.md#log-generations-and-election-eligibility).
    """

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
    # Rises whenever the leader changes, including when the same broker leads with a new process.
    leader_epoch: int = 0
    # The id of the broker process that was given `leader_epoch`. A restarted leader has another id, so it sees that the
    # epoch is not its own and waits for a new one.
    leader_incarnation: str = ""
    # Rises with every change of this state. A write tests it, so a write that was decided from an older state fails.
    partition_epoch: int = 0
    # The brokers in `replicas` that a running reassignment adds, and those that it removes.
    adding: tuple[int, ...] = ()
    removing: tuple[int, ...] = ()
    # The eligible leader replicas (ELR, KIP-966): the brokers that left the ISR while it was below `min.insync.replicas`.
    # The high watermark does not advance in that state, so they have every committed record and may still be elected.
    elr: tuple[ReplicaRef, ...] = ()
    # The replicas of a requested reassignment that has not started, because the controller limits how many run at once.
    # Empty if no reassignment is waiting.
    target: tuple[int, ...] = ()
    # Whether the leader must align its log with the tiered storage bucket before it serves requests. The flag is set after
    # a restore, and after an election that may have lost records that the bucket has. The leader clears it
    # (docs/design/cluster.md#epochs).
    recovering: bool = False
    # The replica list from before a reassignment, to which a cancellation returns. It is empty if that list equals
    # `replicas` without `adding`.
    previous: tuple[int, ...] = ()
    # Nonzero if a Kafka client reassigned this partition to another number of replicas than the Topic declares. The value
    # is the Topic's `spec.replicas` at that time, and the partition keeps the client's number until `spec.replicas`
    # changes. For example, a partition with 5 replicas and the value 3 keeps all 5 while the Topic declares 3.
    overrides_factor: int = 0

    @property
    def isr_ids(self) -> tuple[int, ...]:
        """Broker ids of the ISR."""
        return _broker_ids(self.isr)

    @classmethod
    def from_object(cls, obj: dict[str, Any], *, is_temporary: bool = False) -> PartitionState:
        """Read one element of `spec.partitions`. Raises `MALFORMED`.

        Equal ISR and ELR tuples are normally shared through a cache. A caller that will soon drop the state passes
        `is_temporary`, so that the cache neither keeps its tuples nor evicts others for them.
        """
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


# Many partitions have equal ISRs. If they share one tuple, the garbage collector has only the `PartitionState` itself to
# scan for each partition.
_shared_refs = lru_cache(maxsize=4_096)(_new_refs)


def _ref_object(ref: ReplicaRef) -> dict[str, int]:
    return {"broker": ref.broker_id, "generation": ref.generation}


class TopicOwner(NamedTuple):
    """The tenant that owns a topic. A tenant is a namespace that may declare Topics for a Cluster in another namespace."""

    namespace: str
    # The name of the tenant's Topic object, or empty if the tenant has none for this topic.
    topic: str = ""
    # The other tenants that may read the topic.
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
    """The replication factor of a topic that was created without an explicit one.

    An explicit factor is a requirement, but a default factor is only a *target*. The topic may have fewer replicas while
    the cluster has too few brokers.
    """

    replicas: int
    # Whether the factor is Strandline's own default, because `default_replication_factor` was unset. The user never chose
    # such a factor, so it must not make a request fail. It therefore falls when the cluster is scaled down, and each
    # partition counts as only one replica toward `broker.max.partitions`.
    is_built_in: bool

    @property
    def counted_replicas(self) -> int:
        """The replicas that each partition counts toward `broker.max.partitions`."""
        return 1 if self.is_built_in else self.replicas

    def capped(self, brokers: int) -> DefaultFactor:
        """Return this factor, lowered to the number of brokers if there are fewer, but never below 1."""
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
    """One slice of a topic. Element i of `partitions` is partition `slice_index * SLICE_SIZE + i`.

    Slice 0 is authoritative for the topic's config. A decision about a partition nevertheless reads `min.insync.replicas`
    from the partition's own slice, so that the setting and the ISR come from the same version of one object.
    """

    name: str
    uid: str
    resource_version: str
    cluster: str
    topic_id: UUID
    topic_name: str
    slice_index: int
    # The Kafka settings that the topic has of its own or from the Cluster.
    config: dict[str, str]
    # Whether the topic was deleted. Clients no longer see it, but its records are kept until its grace period ends.
    deleting: bool
    # Rises with every change of `config`, `deleting` or the number of partitions. A write of these fields tests it.
    topic_epoch: int
    # Normally a tuple. A broker rarely needs the partitions of a slice in which it has no replica, so it stores a sequence
    # that parses them on demand (`cluster.views.lazy_partitions`).
    partitions: Sequence[PartitionState]
    # When `deleting` was set and the grace period began (RFC 3339), or None.
    deleting_since: str | None = None
    creation_timestamp: str = ""
    # None if no tenant owns the topic. Only the operator writes the owner, and its write tests the previous owner instead
    # of `topic_epoch`.
    owner: TopicOwner | None = None
    # A shorter retention that is not applied yet, because the user first gets time to take it back. The text encodes a
    # `retention_grace.PendingChange`, or is empty. Only the operator writes it, and only on the first slice.
    pending_retention: str = ""
    # Whether the stored object has `metadata.annotations`. A JSON patch can add an annotation only if that map exists.
    has_annotations: bool = field(default=False, compare=False)
    # The target number of replicas, if the topic was created with the default. The operator writes it with the slice.
    default_factor: DefaultFactor | None = None
    # The `min.insync.replicas` that applies because `config` has none (see `transitions.default_min_isr`), or else 1.
    default_min_isr: int = 1
    # The cached result of `groups`. Empty until its first use.
    _groups: tuple[tuple[PartitionState, int], ...] = field(default=(), init=False, compare=False, repr=False)

    @property
    def groups(self) -> tuple[tuple[PartitionState, int], ...]:
        """The distinct states of the partitions, each with the number of partitions that have that state.

        A cluster has thousands of partitions but few distinct states, so a check such as "is every leader alive?" is much
        faster on these groups. The comparison ignores the epochs and `previous`. Each group is represented by its first
        partition, so callers must not rely on those fields.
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
    def default_annotations(self) -> dict[str, str]:
        """The annotations that store `default_factor` and `default_min_isr`."""
        annotations = {}
        if self.default_factor is not None:
            annotations[ANNOTATION_DEFAULT_REPLICAS] = self.default_factor.to_annotation()
        if self.default_min_isr > 1:
            annotations[ANNOTATION_DEFAULT_MIN_ISR] = str(self.default_min_isr)
        return annotations

    @property
    def min_insync_replicas(self) -> int:
        """`min.insync.replicas` as configured, or else its default.

        See `transitions.effective_min_isr` for what applies to a partition.
        """
        return int(self.config.get(MIN_ISR, self.default_min_isr))

    @property
    def stored_config(self) -> dict[str, str]:
        """`config` as `spec.config` has it, which is with a default `min.insync.replicas` above 1."""
        if self.default_min_isr > 1:
            return {**self.config, MIN_ISR: str(self.default_min_isr)}
        return dict(self.config)

    @property
    def unclean_leader_election(self) -> bool:
        """Whether the topic allows `unclean.leader.election.enable`."""
        return self.config.get("unclean.leader.election.enable", "false").lower() == "true"

    @property
    def tierable(self) -> bool:
        """Whether the config allows uploads to the Cluster's bucket (docs/design/tiering.md#what-is-uploaded).

        The caller must check separately that the Cluster has a bucket and that the topic is not an internal one.
        """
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
        """Read a stored object. Raises `MALFORMED`.

        If the caller passes `partitions`, that sequence is used and `spec.partitions` is not parsed.
        """
        metadata, spec = obj["metadata"], obj["spec"]
        if partitions is None:
            # A dictionary cannot be the key of a cache, so each element is encoded as JSON for the lookup.
            partitions = tuple(map(_shared_state, map(orjson.dumps, spec["partitions"])))
        annotations = metadata.get("annotations") or {}
        default_replicas = annotations.get(ANNOTATION_DEFAULT_REPLICAS)
        config, default_min_isr = dict(spec.get("config") or {}), 1
        if MIN_ISR in config and config[MIN_ISR] == annotations.get(ANNOTATION_DEFAULT_MIN_ISR):
            default_min_isr = int(config.pop(MIN_ISR))
        return cls(
            name=metadata["name"],
            uid=metadata.get("uid", ""),
            resource_version=metadata.get("resourceVersion", ""),
            cluster=(metadata.get("labels") or {}).get(LABEL_CLUSTER, ""),
            topic_id=_shared_topic_id(spec["topicId"]),
            topic_name=spec["topicName"],
            slice_index=spec["slice"],
            config=config,
            default_min_isr=default_min_isr,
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
            "config": self.stored_config,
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
        """Return the JSON form for the store. It has a UID and a version only if the slice was read from the store."""
        obj = new_object(
            PARTITION_SET,
            self.name,
            self.spec_object(),
            labels={LABEL_CLUSTER: self.cluster, LABEL_TOPIC: topic_label(self.topic_name)},
            annotations=self.default_annotations,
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
    default_min_isr: int = 1,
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
        default_min_isr=1 if MIN_ISR in config else default_min_isr,
    )
