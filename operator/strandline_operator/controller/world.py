"""Everything a decision may look at, as one frozen value.

Nothing here reads a clock: times are arguments.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any
from uuid import UUID

from strandline_broker.cluster.cluster_settings import config_defaults, count_replicas
from strandline_broker.cluster.model import (
    HIDDEN_PARTITIONS_VERSION,
    BrokerIdentity,
    BrokerLease,
    Cluster,
    ClusterState,
    Object,
    ObjectMeta,
    PartitionSet,
    Rebalance,
    StorageReport,
    Topic,
    lowest_format_version,
    parse_partitions,
)
from strandline_broker.cluster.placement import Load
from strandline_operator.controller.planner import Sizes
from strandline_operator.validation.quantity import parse_duration_ms, parse_time_ms

if TYPE_CHECKING:
    from strandline_operator.controller.conditions import Problem
    from strandline_operator.controller.topic_sizes import TopicProblems, TopicSizes

FINALIZER = "strandline.io/topic"
ANNOTATION_UNDELETE = "strandline.io/undelete"
ANNOTATION_PAUSED = "strandline.io/paused"
# Copied from the Topic when its deletion begins: the Topic itself is gone while the grace period runs.
ANNOTATION_GRACE_PERIOD = "strandline.io/deletion-grace-period"
DEFAULT_GRACE_PERIOD_MS = 86_400_000


@dataclass(frozen=True, slots=True)
class TopicSets:
    """All slices of one topic, in order; the first that exists speaks for the topic."""

    topic_id: UUID
    slices: tuple[PartitionSet, ...]
    grace_period_ms: int

    @property
    def head(self) -> PartitionSet:
        """The authoritative slice."""
        return self.slices[0]

    @property
    def topic_name(self) -> str:
        """Name that Kafka clients use."""
        return self.head.topic_name

    @property
    def deleting(self) -> bool:
        """Whether the topic is hidden from clients and waits to be purged."""
        return self.head.deleting

    @property
    def partition_count(self) -> int:
        """Partitions that exist in all slices together."""
        return sum(len(slice_.partitions) for slice_ in self.slices)

    @property
    def deleted_at_ms(self) -> int:
        """Wall-clock milliseconds when the topic was deleted; only meaningful while deleting."""
        return parse_time_ms(self.head.deleting_since or "") if self.head.deleting_since else 0

    @property
    def purge_at_ms(self) -> int:
        """Wall-clock milliseconds when the grace period ends; only meaningful while deleting."""
        return self.deleted_at_ms + self.grace_period_ms


class Inventory:
    """All Topics and slices of one Cluster by the names that Kafka clients use, with what they come to.

    To put an object in costs the same however many others there are. `changed` collects the names of which something is
    different, for whoever looks at these only.
    """

    def __init__(self) -> None:
        self.changed: set[str] = set()
        self.topics_named: dict[str, tuple[Topic, ...]] = {}
        """Topic objects by Kafka name, oldest first."""
        self.by_id: dict[UUID, TopicSets] = {}
        """Every topic in the store."""
        self.deleted: dict[UUID, TopicSets] = {}
        """Topics that are being deleted."""
        self.load = Load()
        """What each broker has of all others."""
        self.partitions = self.replicas = 0
        """How many there are of all others."""
        self._objects: dict[tuple[str, str], Topic] = {}
        self._slices: dict[str, PartitionSet] = {}
        self._served: dict[str, tuple[TopicSets, ...]] = {}
        # Ordered by the keys, which are name and id.
        self._order: list[tuple[str, str]] = []
        self._sets: list[TopicSets] = []

    @classmethod
    def of(cls, topics: Iterable[Topic], sets: Iterable[TopicSets]) -> Inventory:
        """Return the inventory of these."""
        made = cls()
        for topic in topics:
            made.put_topic(topic.name, topic, topic.meta.namespace)
        for one in sets:
            made._put(None, one)
        return made

    @property
    def names(self) -> set[str]:
        """Every name that a Topic or a slice has."""
        return self.topics_named.keys() | self._served.keys()

    @property
    def topics(self) -> tuple[Topic, ...]:
        """Every Topic object."""
        return tuple(self._objects.values())

    @property
    def sets(self) -> tuple[TopicSets, ...]:
        """Every topic in the store, ordered by name and id."""
        return tuple(self._sets)

    def sets_named(self, name: str) -> tuple[TopicSets, ...]:
        """Return the topics in the store that have, or had, this name, oldest first."""
        return self._served.get(name, ())

    def clear_changes(self) -> None:
        """Reset `changed`, after a decision has covered those names."""
        self.changed = set()

    def put_topic(self, object_name: str, topic: Topic | None, namespace: str = "") -> None:
        """Store the current version of a Topic object, or remove the object if `topic` is None."""
        former = self._objects.pop((namespace, object_name), None)
        if topic is not None:
            self._objects[namespace, object_name] = topic
        for name in {one.topic_name for one in (former, topic) if one is not None}:
            others = [one for one in self.topics_named.get(name, ()) if one is not former]
            if topic is not None and topic.topic_name == name:
                others.append(topic)
            others.sort(key=lambda one: (one.meta.creation_timestamp, one.uid))
            _put_or_drop(self.topics_named, name, tuple(others))
            self.changed.add(name)

    def put_slice(
        self, object_name: str, slice_: PartitionSet | None, grace_period_ms: int | None = None
    ) -> None:
        """Take a PartitionSet as it is now; None: it is gone. `grace_period_ms` is that of its topic; None: as known."""
        former = self._slices.pop(object_name, None)
        if slice_ is not None:
            self._slices[object_name] = slice_
        for one in (former, slice_):
            if one is None or (one is slice_ and former is not None and former.topic_id == one.topic_id):
                continue
            old = self.by_id.get(one.topic_id)
            slices = [other for other in old.slices if other.name != object_name] if old is not None else []
            if slice_ is not None and slice_.topic_id == one.topic_id:
                slices.append(slice_)
            slices.sort(key=lambda other: other.slice_index)
            grace = grace_period_ms
            if grace is None:
                grace = old.grace_period_ms if old is not None else DEFAULT_GRACE_PERIOD_MS
            self._put(old, TopicSets(one.topic_id, tuple(slices), grace) if slices else None)

    def _put(self, old: TopicSets | None, new: TopicSets | None) -> None:
        for one, sign in ((old, -1), (new, 1)):
            if one is None:
                continue
            name = one.topic_name
            others = tuple(other for other in self._served.get(name, ()) if other.topic_id != one.topic_id)
            if sign > 0:
                others = tuple(
                    sorted((*others, one), key=lambda s: (s.head.creation_timestamp, str(s.topic_id)))
                )
            _put_or_drop(self._served, name, others)
            if sign > 0:
                self.by_id[one.topic_id] = one
            else:
                del self.by_id[one.topic_id]
            self._place(one, present=sign > 0)
            self._count(one, sign)
            self.changed.add(name)
        self.load.replace(_served_slices(old), _served_slices(new))

    def _place(self, sets: TopicSets, *, present: bool) -> None:
        key = (sets.topic_name, str(sets.topic_id))
        at = bisect_left(self._order, key)
        if present:
            self._order.insert(at, key)
            self._sets.insert(at, sets)
        else:
            del self._order[at], self._sets[at]

    def _count(self, sets: TopicSets, sign: int) -> None:
        if sets.deleting:
            if sign > 0:
                self.deleted[sets.topic_id] = sets
            else:
                del self.deleted[sets.topic_id]
            return
        self.partitions += sign * sets.partition_count
        self.replicas += sign * sum(map(count_replicas, sets.slices))


def _served_slices(sets: TopicSets | None) -> tuple[PartitionSet, ...]:
    return sets.slices if sets is not None and not sets.deleting else ()


def _put_or_drop(table: dict[str, tuple[Any, ...]], name: str, values: tuple[Any, ...]) -> None:
    if values:
        table[name] = values
    else:
        table.pop(name, None)


@dataclass(frozen=True)
class World:
    """A snapshot of one Cluster.

    `live` are the brokers that may lead, `alive` those that run in whatever phase; `known_brokers` counts those that hold a
    Lease, and `leases` has the Leases of all that ever did. `settled` says that new
    partitions may be placed: all brokers that should run do, or have been waited for long enough. `now_ms` is the wall
    clock; it decides when a grace period ends and what a timestamp says, nothing else. `returning` is how many
    leaderships may return to preferred replicas now. `outside` is what stands in the Cluster's way beyond its partitions:
    where its processes run, somebody else knows.
    """

    cluster_name: str
    now_ms: int
    cluster: Cluster | None = None
    topics: tuple[Topic, ...] = ()
    sets: tuple[TopicSets, ...] = ()
    state: ClusterState | None = None
    live: tuple[BrokerIdentity, ...] = ()
    known_brokers: int = 0
    bootstrap: str = ""
    listeners: tuple[Mapping[str, Any], ...] = ()
    image: str = ""
    # Whether clients of a cluster that is new create topics by asking for them.
    auto_create_topics: bool = True
    outside: tuple[Problem, ...] = ()
    # Brokers that have a process, or will get one again; None while nobody has looked since others began to leave.
    present: frozenset[int] | None = None
    settled: bool = True
    alive: frozenset[int] = frozenset()
    leases: Mapping[int, BrokerLease] = field(default_factory=dict)
    # None where they cannot be followed.
    rebalances: tuple[Rebalance, ...] | None = ()
    # All brokers that should run do, or the others have been waited for: partitions may spread over those that run.
    gathered: bool = False
    # Not alive, but the controller has not watched for long enough to say that they are down.
    awaited: frozenset[int] = frozenset()
    returning: int = 0
    # What brokers that live say of their bucket and disk, by id.
    storage: Mapping[int, StorageReport] = field(default_factory=dict)
    # What the store answered to writes that it refuses, by kind and name of the object.
    refused: Mapping[tuple[str, str], str] = field(default_factory=dict)
    # Partitions by topic whose leader lives and cannot open their log.
    unopened: Mapping[str, frozenset[int]] = field(default_factory=dict)
    # Brokers whose disks are full, or about to be: the oldest deleted topic of theirs need not wait any longer.
    full_brokers: frozenset[int] = frozenset()
    # What is in the bucket of topics, as far as it is known.
    tiers: TopicSizes = field(default_factory=dict)
    # Bytes that brokers' volumes take before producers are slowed down, by id, as far as it is known.
    room: Mapping[int, int] = field(default_factory=dict)
    # Records that only a person brings back, or gives up.
    tier_problems: TopicProblems = field(default_factory=dict)
    # Brokers and the store are needed for something else: what Topics should say is worked out later.
    defer_topic_statuses: bool = False
    # The same topics and sets, where somebody keeps them in order from one decision to the next.
    kept: Inventory | None = field(default=None, compare=False, repr=False)

    @cached_property
    def inventory(self) -> Inventory:
        """Topics and slices by name."""
        return self.kept if self.kept is not None else Inventory.of(self.topics, self.sets)

    @cached_property
    def topic_defaults(self) -> dict[str, str]:
        """What topics inherit from the Cluster, and from what Kafka clients set for all brokers."""
        return config_defaults(self).merged

    @cached_property
    def format_version(self) -> int:
        """The highest format version that every broker supports, including brokers that are down."""
        return lowest_format_version(self.leases.values())

    @cached_property
    def live_by_id(self) -> Mapping[int, BrokerIdentity]:
        """The brokers that may lead, by id."""
        return {broker.broker_id: broker for broker in self.live}

    @cached_property
    def usable(self) -> tuple[BrokerIdentity, ...]:
        """The brokers that may take new replicas: alive, not about to stop, and not closed to them."""
        return tuple(b for b in self.live if not b.draining and b.broker_id not in self.closed)

    @cached_property
    def emptied(self) -> frozenset[int]:
        """Brokers that are to hold nothing: they leave the Cluster, or somebody wants them empty."""
        leaving = self.state.leaving if self.state is not None else {}
        return frozenset(leaving) | (self.cluster.drained if self.cluster is not None else frozenset())

    @cached_property
    def closed(self) -> frozenset[int]:
        """Brokers that take nothing new. Those that the Cluster does not want any more are among them at once."""
        if self.cluster is None:
            return self.emptied
        surplus = {b.broker_id for b in self.live if b.broker_id >= self.cluster.replicas}
        return self.emptied | self.cluster.cordoned | surplus

    @cached_property
    def sizes(self) -> Sizes:
        """What is known of bytes. Partitions of one topic count as equal."""
        tails: dict[tuple[str, int], int] = {}
        tiered: dict[tuple[str, int], int] = {}
        for sets in self.sets:
            known = self.tiers.get(sets.topic_id)
            if known is None or known.size is None or sets.deleting:
                continue
            tail = known.size if known.unprotected is None else known.unprotected
            for number in range(sets.partition_count):
                tails[sets.topic_name, number] = tail // sets.partition_count
                tiered[sets.topic_name, number] = (known.stored or 0) // sets.partition_count
        return Sizes(local=tails, stored=tails, tiered=tiered, free=self.room)

    @cached_property
    def purged(self) -> frozenset[UUID]:
        """Ids whose data brokers may delete; nothing that carries one comes back."""
        return frozenset(self.state.purged_topic_ids) if self.state is not None else frozenset()

    def is_replicated(self, sets: TopicSets) -> bool:
        """Whether the partitions of a visible or hidden topic get elections and reassignments (design section 6.3)."""
        if sets.topic_id in self.purged:
            return False
        return not sets.deleting or self.format_version >= HIDDEN_PARTITIONS_VERSION

    def sets_named(self, topic_name: str) -> tuple[TopicSets, ...]:
        """Return the topics of this name that are not purged, oldest first."""
        purged = self.purged
        return tuple(sets for sets in self.inventory.sets_named(topic_name) if sets.topic_id not in purged)

    def live_sets(self, topic_name: str) -> TopicSets | None:
        """Return the topic that serves this name now, if any."""
        return next((sets for sets in self.sets_named(topic_name) if not sets.deleting), None)

    def deleted_sets(self, topic_name: str) -> tuple[TopicSets, ...]:
        """Return the deleted topics of this name that still wait for their purge, the last to be deleted first."""
        waiting = [sets for sets in self.sets_named(topic_name) if sets.deleting]
        return tuple(
            sorted(waiting, key=lambda s: (s.deleted_at_ms, s.head.creation_timestamp), reverse=True)
        )

    def owner(self, topic_name: str) -> Topic | None:
        """Return the Topic object that speaks for a Kafka name: the oldest (ResourceConflict names the others)."""
        return next(iter(self.inventory.topics_named.get(topic_name, ())), None)


def is_paused(meta: ObjectMeta) -> bool:
    """Say whether a person asked to leave a Cluster or Topic as it is, by an annotation."""
    return meta.annotations.get(ANNOTATION_PAUSED, "false").strip().lower() not in ("false", "no", "0", "")


def group_sets(
    partition_sets: Iterable[PartitionSet], grace_periods_ms: Mapping[UUID, int]
) -> tuple[TopicSets, ...]:
    """Put the slices of each topic together, ordered by topic name and id.

    `grace_periods_ms` has what `read_grace_period_ms` found for topics that are being deleted.
    """
    by_id: dict[UUID, list[PartitionSet]] = {}
    for slice_ in partition_sets:
        by_id.setdefault(slice_.topic_id, []).append(slice_)
    found = [
        TopicSets(
            topic_id,
            tuple(sorted(slices, key=lambda s: s.slice_index)),
            grace_periods_ms.get(topic_id, DEFAULT_GRACE_PERIOD_MS),
        )
        for topic_id, slices in by_id.items()
    ]
    return tuple(sorted(found, key=lambda s: (s.topic_name, str(s.topic_id))))


def unopened_partitions(leases: Iterable[BrokerLease]) -> dict[str, frozenset[int]]:
    """Return, by topic, the partitions whose leaders say in these Leases that they cannot open the logs."""
    found: dict[str, frozenset[int]] = {}
    for lease in leases:
        for topic, numbers in parse_partitions(lease.unopened).items():
            found[topic] = found.get(topic, frozenset()) | numbers
    return found


def read_grace_period_ms(partition_set: Object) -> int:
    """Return the grace period that a PartitionSet object carries; the default when it carries none that parses."""
    text = (partition_set["metadata"].get("annotations") or {}).get(ANNOTATION_GRACE_PERIOD, "")
    try:
        return parse_duration_ms(text)
    except ValueError:
        return DEFAULT_GRACE_PERIOD_MS  # longer than meant is the safe mistake
