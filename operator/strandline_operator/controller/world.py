"""Everything that the controller knows about one Cluster at one moment, as the input of a decision.

The control loop collects the stored objects, the brokers' reports and the current time into a `World`. The functions that
decide what to do read only that value, and neither a clock nor the store. A test can therefore describe any situation by
building a `World`.

A `Topic`, with a capital letter, is the resource in which a user declares a topic. The topic itself is stored in one or
more slices. `TopicSets` groups the slices of one topic, and variables of that type are called `sets`. A topic goes through
three stages:

    visible   Clients can use it.
    hidden    It was deleted, but its records are kept for a grace period, so that it can be undeleted.
    purged    Brokers may delete its records, and its slices are about to be removed.

A name is free again once its topic is hidden. One name can therefore belong to a visible topic and to several hidden ones,
which differ in their topic ids.

Sorting and counting thousands of topics for every decision would be slow. The control loop therefore keeps a
`TopicInventory` of the Topics and slices, updates it one object at a time, and lends it to each `World`.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import UUID

from strandline_cluster.access.tenancy import (
    Labels,
    Tenancy,
    Usage,
    managing_topic,
    recorded_tenants,
    resolve,
)
from strandline_cluster.lifecycle.recovery import recovery_of
from strandline_cluster.lifecycle.suspension import Suspension, suspension_of
from strandline_cluster.model import (
    BrokerIdentity,
    BrokerLease,
    Cluster,
    ClusterState,
    Object,
    ObjectMeta,
    PartitionSet,
    PartitionState,
    Rebalance,
    Recovery,
    StorageReport,
    Topic,
    TopicOwner,
    lowest_format_version,
    parse_partitions,
)
from strandline_cluster.model.lost_slices import LossReport, LostSlice
from strandline_cluster.model.partition_set import ANNOTATION_GRACE_PERIOD, DEFAULT_GRACE_PERIOD_MS
from strandline_cluster.partitions.placement import Domains, Load
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.risks import Risk
from strandline_cluster.settings.cluster_settings import config_defaults, count_replicas
from strandline_cluster.settings.topic_config import is_compacted
from strandline_cluster.validation.quantity import parse_duration_ms, parse_time_ms
from strandline_operator.controller.brokers.load_history import Measurements
from strandline_operator.controller.brokers.planner import Sizes
from strandline_operator.controller.runtime.work_queue import Key
from strandline_operator.controller.status.crd_gaps import CrdGaps
from strandline_operator.controller.status.health import Health

if TYPE_CHECKING:
    from strandline_operator.controller.status.conditions import Problem
    from strandline_operator.controller.status.topic_sizes import TopicProblems, TopicSizes

# A user sets this on a Topic to get a hidden topic back.
ANNOTATION_UNDELETE = "strandline.io/undelete"
# A user sets this on a Cluster or a Topic to stop the operator from applying its changes. See `is_paused`.
ANNOTATION_PAUSED = "strandline.io/paused"


@dataclass(frozen=True, slots=True)
class TopicSets:
    """One stored topic: all of its slices, ordered by their index. There is always at least one.

    Every slice repeats the topic's name, config and owner. If they disagree, the first existing slice (`head`) decides.
    """

    topic_id: UUID
    slices: tuple[PartitionSet, ...]
    # How long the topic stays hidden after its deletion before it is purged.
    grace_period_ms: int

    @property
    def head(self) -> PartitionSet:
        """The authoritative slice."""
        return self.slices[0]

    @property
    def topic_name(self) -> str:
        """The name that Kafka clients use."""
        return self.head.topic_name

    @property
    def deleting(self) -> bool:
        """Whether the topic is hidden from clients and waits to be purged."""
        return self.head.deleting

    @property
    def partition_count(self) -> int:
        """The number of partitions in all slices."""
        return sum(len(slice_.partitions) for slice_ in self.slices)

    def partition(self, number: int) -> PartitionState | None:
        """Return one partition, if it exists."""
        for slice_ in self.slices:
            if 0 <= number - slice_.first_partition < len(slice_.partitions):
                return slice_.partition(number)
        return None

    @property
    def replica_count(self) -> int:
        """The number of replicas in all slices."""
        return sum(map(count_replicas, self.slices))

    @property
    def namespace(self) -> str:
        """The owning namespace, or an empty string if the topic has no owner."""
        return self.head.owner.namespace if self.head.owner is not None else ""

    @property
    def deleted_at_ms(self) -> int:
        """Wall-clock milliseconds when the topic was deleted; only meaningful while deleting."""
        deleting_since = self.head.deleting_since
        return parse_time_ms(deleting_since) if deleting_since else 0

    @property
    def purge_at_ms(self) -> int:
        """Wall-clock milliseconds when the grace period ends; only meaningful while deleting."""
        return self.deleted_at_ms + self.grace_period_ms


class Shortage(NamedTuple):
    """A partition whose new replica cannot be copied, because the volume of its broker has no room for it.

    `cause` is the broker's own explanation, which names the broker and the missing bytes.
    """

    cause: str
    state: PartitionState


class RecordCheck(NamedTuple):
    """Whether a topic has ever had records, according to its leaders.

    A hidden topic can be undeleted only if its name is free. A client may have created a new topic of that name in the
    meantime, and the controller replaces that topic only if a recent check shows that it is empty and unused.
    """

    has_records: bool
    """Whether any partition has ever had a record."""
    started_at_ms: int
    """The wall-clock time at which the reports were requested."""
    readers: tuple[str, ...] = ()
    """Groups that have members on the topic. It is checked only if the topic has had no record."""


class TopicInventory:
    """An index of a Cluster's Topics and slices by topic name, with totals for placement and limits.

    `put_topic` and `put_slice` apply the change of one object, and update only the entries and totals that it affects. They
    also add the topic's name to `changed`, from which the next decision learns which topics it must examine. Other code
    only reads the attributes.
    """

    def __init__(self) -> None:
        self.changed: set[str] = set()
        """The Kafka names whose Topics or slices have changed since `clear_changes`."""
        self.topics_named: dict[str, tuple[Topic, ...]] = {}
        """Topic objects by Kafka name, in the order of `Topic.precedence`."""
        self.by_id: dict[UUID, TopicSets] = {}
        """Every topic in the store."""
        self.deleted: dict[UUID, TopicSets] = {}
        """The topics that were deleted but are still in the store."""
        self.load = Load()
        """The load that visible topics put on each broker."""
        self.partitions = self.replicas = 0
        """The totals of visible topics."""
        self.usage: dict[str, Usage] = {}
        """The number of visible topics and of their partitions, for each tenant namespace that owns any."""
        self.hidden_usage: dict[str, Usage] = {}
        """The same numbers for deleted topics that are still in the store."""
        self.shared: dict[UUID, TopicSets] = {}
        """The visible topics that their tenant lets other tenants read."""
        # By namespace and object name.
        self._objects: dict[tuple[str, str], Topic] = {}
        # By object name.
        self._slices: dict[str, PartitionSet] = {}
        # By Kafka name, oldest first.
        self._sets_by_name: dict[str, tuple[TopicSets, ...]] = {}
        # Sorted by `_sort_key`.
        self._sets: list[TopicSets] = []

    @classmethod
    def of(cls, topics: Iterable[Topic], sets: Iterable[TopicSets]) -> TopicInventory:
        """Build an inventory of these objects."""
        inventory = cls()
        for topic in topics:
            inventory.put_topic(topic.name, topic, topic.meta.namespace)
        for topic_sets in sets:
            inventory._replace_topic(None, topic_sets)
        return inventory

    @property
    def names(self) -> set[str]:
        """Every name that a Topic or a slice has."""
        return self.topics_named.keys() | self._sets_by_name.keys()

    @property
    def topics(self) -> tuple[Topic, ...]:
        """Every Topic object."""
        return tuple(self._objects.values())

    @property
    def sets(self) -> tuple[TopicSets, ...]:
        """Every topic in the store, ordered by name and id."""
        return tuple(self._sets)

    def sets_named(self, name: str) -> tuple[TopicSets, ...]:
        """Return the stored topics with this name, including deleted ones, oldest first."""
        return self._sets_by_name.get(name, ())

    def clear_changes(self) -> None:
        """Reset `changed`, after a decision has covered those names."""
        self.changed = set()

    def put_topic(self, object_name: str, topic: Topic | None, namespace: str = "") -> None:
        """Store the current version of a Topic object, or remove the object if `topic` is None."""
        former = self._objects.pop((namespace, object_name), None)
        if topic is not None:
            self._objects[namespace, object_name] = topic
        # If the Kafka name has changed, the object moves from one name to another.
        for name in {version.topic_name for version in (former, topic) if version is not None}:
            topics = [other for other in self.topics_named.get(name, ()) if other is not former]
            if topic is not None and topic.topic_name == name:
                topics.append(topic)
            topics.sort(key=lambda candidate: candidate.precedence)
            _put_or_drop(self.topics_named, name, tuple(topics))
            self.changed.add(name)

    def put_slice(
        self, object_name: str, slice_: PartitionSet | None, grace_period_ms: int | None = None
    ) -> None:
        """Store the current version of a PartitionSet, or remove the object if `slice_` is None.

        `grace_period_ms` becomes the grace period of the slice's topic. If it is None, the topic keeps the period that it
        has, and a new topic gets the default.
        """
        if slice_ is self._slices.get(object_name):
            return
        former = self._slices.pop(object_name, None)
        if slice_ is not None:
            self._slices[object_name] = slice_
        # The former version leaves its topic if the object is gone, or if the object's name now belongs to another topic.
        if former is not None and (slice_ is None or slice_.topic_id != former.topic_id):
            self._replace_slice(former.topic_id, object_name, None, grace_period_ms)
        if slice_ is not None:
            self._replace_slice(slice_.topic_id, object_name, slice_, grace_period_ms)

    def _replace_slice(
        self, topic_id: UUID, object_name: str, slice_: PartitionSet | None, grace_period_ms: int | None
    ) -> None:
        """Add, replace or remove one slice of a topic. A topic is removed with its last slice."""
        old = self.by_id.get(topic_id)
        slices = [other for other in old.slices if other.name != object_name] if old is not None else []
        if slice_ is not None:
            slices.append(slice_)
        slices.sort(key=lambda other: other.slice_index)
        if grace_period_ms is None:
            grace_period_ms = old.grace_period_ms if old is not None else DEFAULT_GRACE_PERIOD_MS
        new = TopicSets(topic_id, tuple(slices), grace_period_ms) if slices else None
        self._replace_topic(old, new)

    def _replace_topic(self, old: TopicSets | None, new: TopicSets | None) -> None:
        """Replace one version of a topic with the next in all indexes and totals. None means that it does not exist."""
        if old is not None:
            self._remove(old)
        if new is not None:
            self._add(new)
        self.load.replace(_visible_slices(old), _visible_slices(new))

    def _remove(self, sets: TopicSets) -> None:
        del self.by_id[sets.topic_id]
        del self._sets[bisect_left(self._sets, _sort_key(sets), key=_sort_key)]
        self.deleted.pop(sets.topic_id, None)
        self.shared.pop(sets.topic_id, None)
        remaining = tuple(
            other for other in self.sets_named(sets.topic_name) if other.topic_id != sets.topic_id
        )
        _put_or_drop(self._sets_by_name, sets.topic_name, remaining)
        self._update_totals(sets, sign=-1)
        self.changed.add(sets.topic_name)

    def _add(self, sets: TopicSets) -> None:
        self.by_id[sets.topic_id] = sets
        insort(self._sets, sets, key=_sort_key)
        if sets.deleting:
            self.deleted[sets.topic_id] = sets
        elif sets.head.owner is not None and sets.head.owner.shared_with:
            self.shared[sets.topic_id] = sets
        with_same_name = [*self.sets_named(sets.topic_name), sets]
        with_same_name.sort(key=lambda other: (other.head.creation_timestamp, other.topic_id))
        self._sets_by_name[sets.topic_name] = tuple(with_same_name)
        self._update_totals(sets, sign=1)
        self.changed.add(sets.topic_name)

    def _update_totals(self, sets: TopicSets, *, sign: int) -> None:
        """Add a topic to the totals and to its owner's usage if `sign` is 1, or subtract the topic if it is -1."""
        if not sets.deleting:
            self.partitions += sign * sets.partition_count
            self.replicas += sign * sets.replica_count
        owner = sets.head.owner
        if owner is None:
            return
        usage_by_namespace = self.hidden_usage if sets.deleting else self.usage
        usage = usage_by_namespace.pop(owner.namespace, Usage()).plus(sign, sign * sets.partition_count)
        if usage.topics:
            usage_by_namespace[owner.namespace] = usage


def _sort_key(sets: TopicSets) -> tuple[str, UUID]:
    return sets.topic_name, sets.topic_id


def _visible_slices(sets: TopicSets | None) -> tuple[PartitionSet, ...]:
    return sets.slices if sets is not None and not sets.deleting else ()


def _put_or_drop(table: dict[str, tuple[Any, ...]], name: str, values: tuple[Any, ...]) -> None:
    """Store `values` under `name`, or remove the entry if they are empty, so that unused names do not accumulate."""
    if values:
        table[name] = values
    else:
        table.pop(name, None)


@dataclass(frozen=True)
class World:
    """A snapshot of one Cluster. The fields are observations, and the properties are derived from them on first use.

    Several sets of brokers have similar names. Each of these three is a subset of the one before:

        alive    The broker's process runs, but may still be starting.
        live     The broker has also finished starting, so it may lead and follow partitions.
        usable   The broker also accepts new replicas.

    The *platform* is whatever runs the brokers' processes: Kubernetes, or `strandline dev`.
    """

    cluster_name: str
    # The wall clock.
    now_ms: int
    # None if the Cluster object does not exist.
    cluster: Cluster | None = None
    # The Topic objects.
    topics: tuple[Topic, ...] = ()
    # The stored topics, including deleted ones.
    sets: tuple[TopicSets, ...] = ()
    # None until the controller has created the ClusterState.
    state: ClusterState | None = None
    # The brokers that may lead and follow.
    live: tuple[BrokerIdentity, ...] = ()
    # The brokers that respond although their Leases have expired. They are not `alive`, but still serve their last roles.
    disconnected: tuple[BrokerIdentity, ...] = ()
    # The brokers that have started so recently that their peers may still resolve their names to old addresses.
    unresolved: frozenset[int] = frozenset()
    # Whether most brokers cannot renew their Leases in time. They may not learn of new roles either.
    is_store_impaired: bool = False
    # Whether a live broker responds while its Lease is overdue. The content of that Lease may be outdated.
    has_late_broker: bool = False
    # Whether a recent write of this controller was slow.
    has_slow_writes: bool = False
    # Whether elections have postponed the Cluster's status for so long that this decision must include it.
    is_status_due: bool = False
    # The number of Leases that have not been released.
    known_brokers: int = 0
    # The addresses and the image that the platform reports. `bootstrap` is empty until its first report.
    bootstrap: str = ""
    listeners: tuple[Mapping[str, Any], ...] = ()
    image: str = ""
    # Whether the bootstrap address leads to a broker. On Kubernetes that needs a ready pod.
    bootstrap_ready: bool = True
    # Whether the platform reports that the brokers' settings enforce ACLs while `spec.authorization` is unset.
    default_authorization: bool = False
    # The safeguards that the Cluster has given up, as far as only the platform knows them.
    platform_risks: tuple[Risk, ...] = ()
    # The default of `auto.create.topics.enable` for a new cluster.
    auto_create_topics: bool = True
    # The problems that the platform reports about the brokers' processes.
    outside: tuple[Problem, ...] = ()
    # The brokers that have a process or will get one, according to the platform. None if the platform has not reported
    # since the set of leaving brokers last changed.
    present: frozenset[int] | None = None
    # Whether new partitions may be placed. The controller first waits for the expected brokers, because the brokers that
    # happen to start first would otherwise get all replicas. True once they all run or that wait has ended.
    settled: bool = True
    # Whether every live broker has renewed its Lease since the controller started. An older Lease may not yet report
    # PartitionSets that were lost just before that start, which the controller's own view has not seen either.
    has_current_reports: bool = True
    # The brokers whose processes run, in any phase. Unlike `live`, this includes brokers that are still starting.
    alive: frozenset[int] = frozenset()
    # All Leases by broker id, including released ones.
    leases: Mapping[int, BrokerLease] = field(default_factory=dict)
    # None if Rebalances cannot be watched.
    rebalances: tuple[Rebalance, ...] | None = ()
    # The first list of Rebalances has neither arrived nor failed.
    awaits_rebalances: bool = False
    # Whether existing partitions may be spread to newly added brokers. True once all expected brokers run or the wait for
    # them has ended, so that one plan covers all new brokers.
    gathered: bool = False
    # Brokers that are not alive, but that the controller has not watched long enough to declare them down. They may be
    # about to start, so elections take no role away from them yet.
    awaited: frozenset[int] = frozenset()
    # How many leaderships this decision may return to their preferred replicas. 0 while the brokers are not stable, and
    # during the pause between two batches.
    returning: int = 0
    # The live brokers' reports on their bucket and disk, by id.
    storage: Mapping[int, StorageReport] = field(default_factory=dict)
    # The store's error message for each object whose last write it rejected. Decisions report these in statuses.
    rejected_writes: Mapping[Key, str] = field(default_factory=dict)
    # By topic, the partitions whose live leader cannot open their log.
    unopened: Mapping[str, frozenset[int]] = field(default_factory=dict)
    # Brokers whose disks are full or nearly full. Their oldest deleted topic may be purged early.
    full_brokers: frozenset[int] = frozenset()
    # The sizes of topics on the volumes and in the bucket, by topic id, as far as the brokers have reported them.
    tiers: TopicSizes = field(default_factory=dict)
    # How many bytes of new replicas each broker's volume admits, if known.
    room: Mapping[int, int] = field(default_factory=dict)
    # The load and the volume usage that the brokers have measured.
    measurements: Measurements = field(default_factory=Measurements)
    # By topic id, the problems with tiered records that are unavailable until a user restores or discards them.
    tier_problems: TopicProblems = field(default_factory=dict)
    # Whether the topics that block an undelete have had records, by topic id. A topic is missing while that is unknown.
    record_checks: Mapping[UUID, RecordCheck] = field(default_factory=dict)
    # The brokers' reports of problems, repairs and scrubs.
    health: Health = field(default_factory=Health)
    # Whether to leave the Topics' statuses to a later decision, because the brokers and the store are busy with elections.
    defer_topic_statuses: bool = False
    # The labels of all Namespaces. None if they are unknown, or if no selector needs them.
    namespaces: Mapping[str, Labels] | None = None
    # The tenants whose Topics have been listed. For any other tenant, a Topic may exist although it is not in `topics`.
    listed_tenants: frozenset[str] = frozenset()
    # Whether a first list of the Namespaces or of a tenant's Topics takes longer than is normal.
    is_tenant_list_overdue: bool = True
    # Whether brokers' volumes exist. This is checked only while there is no ClusterState, to tell a new cluster from one
    # whose store was lost.
    has_volumes: bool = False
    # Whether the bucket is known to have nothing, so that a new Cluster need not search it for a predecessor.
    is_bucket_empty: bool = False
    # During a hold, the Users may be outdated and are not applied. These sentences describe what applying them would
    # change. None until all Users were compared.
    user_differences: tuple[str, ...] | None = ()
    # How far `now_ms` may be ahead of the true time.
    clock_unconfirmed_ms: int = 0
    # Describes a lasting difference between the operator's clock and the API server's.
    clock_skew: str | None = None
    # The kinds and fields that the API server's CRDs lack.
    crd_gaps: CrdGaps = field(default_factory=CrdGaps)
    # The slices that this controller has seen disappear without a deletion.
    vanished: tuple[LostSlice, ...] = ()
    # The control loop's index of `topics` and `sets`. It changes as objects change, so it matches this snapshot only until
    # the loop's next update. If it is None, `inventory` builds an index.
    shared_inventory: TopicInventory | None = field(default=None, compare=False, repr=False)

    def has_certainly_passed(self, deadline_ms: int) -> bool:
        """Return whether a deadline has passed by every clock that may be right. A deletion requires that."""
        return deadline_ms <= self.now_ms - self.clock_unconfirmed_ms

    @cached_property
    def inventory(self) -> TopicInventory:
        """Topics and slices by name."""
        if self.shared_inventory is not None:
            return self.shared_inventory
        return TopicInventory.of(self.topics, self.sets)

    @cached_property
    def topic_defaults(self) -> dict[str, str]:
        """The defaults that topics inherit from the Cluster and from the dynamic config of all brokers."""
        return config_defaults(self).merged

    @cached_property
    def format_version(self) -> int:
        """The highest format version that every broker supports, including brokers that are down."""
        return lowest_format_version(self.leases.values())

    @cached_property
    def suspension(self) -> Suspension:
        """The state of `spec.suspended`."""
        return suspension_of(self.state)

    @cached_property
    def recovery(self) -> Recovery:
        """The current or last recovery from an older store."""
        return recovery_of(self.state)

    @cached_property
    def tenancy(self) -> Tenancy:
        """The tenants that decisions must use: the namespaces that may declare Topics, with their limits.

        Normally these are `requested_tenancy`. During a recovery from a backup, the Cluster's spec may be outdated, so only
        the tenants that are recorded in the ClusterState apply.
        """
        if self.recovery.is_frozen or self.recovery.is_held:
            recorded = recorded_tenants(self.state)
            return Tenancy(recorded, recorded, obstacle=self.requested_tenancy.obstacle)
        return self.requested_tenancy

    @cached_property
    def requested_tenancy(self) -> Tenancy:
        """The tenants that follow from the Cluster's spec and the labels of Namespaces."""
        recorded = recorded_tenants(self.state)
        return resolve(self.cluster, recorded, self.namespaces, self._topic_owners)

    def _topic_owners(self) -> Iterator[tuple[str, TopicOwner | None]]:
        """Yield each topic name that is in use with the tenant that owns it, or with None if no tenant does.

        A name is in use if a topic that is not purged has it, or if a Topic in the Cluster's own namespace declares it.
        """
        for sets in self.sets:
            if sets.topic_id not in self.purged:
                yield sets.topic_name, sets.head.owner
        for topic in self.topics:
            if not topic.is_foreign and self.live_sets(topic.topic_name) is None:
                yield topic.topic_name, None

    @cached_property
    def live_by_id(self) -> Mapping[int, BrokerIdentity]:
        """The brokers that may lead, by id."""
        return {broker.broker_id: broker for broker in self.live}

    @cached_property
    def serving_by_id(self) -> Mapping[int, BrokerIdentity]:
        """The live and the disconnected brokers, by id."""
        return {broker.broker_id: broker for broker in (*self.live, *self.disconnected)}

    @cached_property
    def located(self) -> Mapping[int, BrokerIdentity]:
        """Every broker that has run, with its last known rack and node, by id.

        The ClusterState supplies the rack of a broker whose Lease is gone, or which has started without its rack. If no
        Lease names a rack any more, the user has removed the racks.
        """
        brokers = {broker_id: lease.identity for broker_id, lease in self.leases.items()} | dict(
            self.live_by_id
        )
        are_racks_removed = bool(brokers) and all(broker.rack is None for broker in brokers.values())
        if self.state is not None and not are_racks_removed:
            for broker_id, rack in self.state.recorded_racks.items():
                broker = brokers.get(broker_id, BrokerIdentity(broker_id, 0, ""))
                brokers[broker_id] = broker._replace(rack=broker.rack or rack)
        return dict(sorted(brokers.items()))

    @cached_property
    def usable(self) -> tuple[BrokerIdentity, ...]:
        """The brokers that accept new replicas: live, not draining, and not `closed`."""
        return tuple(
            self.located[broker.broker_id]
            for broker in self.live
            if not broker.draining and broker.broker_id not in self.closed
        )

    @cached_property
    def absent(self) -> tuple[BrokerIdentity, ...]:
        """The brokers that have run, and that will be `usable` when they return from an outage or a restart."""
        replicas = self.cluster.replicas if self.cluster is not None else 0
        excluded = self.closed | {broker.broker_id for broker in self.usable}
        return tuple(
            broker
            for broker_id, broker in self.located.items()
            if broker_id < replicas and broker_id not in excluded
        )

    @cached_property
    def domains(self) -> Domains:
        """The racks and nodes of the `located` brokers."""
        return Domains(self.located.values())

    @cached_property
    def emptied(self) -> frozenset[int]:
        """The brokers that must be emptied, because they are leaving or drained."""
        leaving = self.state.leaving if self.state is not None else {}
        drained = self.cluster.drained if self.cluster is not None else frozenset()
        return frozenset(leaving) | drained

    @cached_property
    def closed(self) -> frozenset[int]:
        """The brokers that get no new replicas, because they are being emptied, are cordoned, or are surplus.

        A broker is surplus if its id is not below `spec.replicas`. A scale-down is about to remove such a broker, so it is
        closed even before the controller has marked it as leaving.
        """
        if self.cluster is None:
            return self.emptied
        surplus = {broker.broker_id for broker in self.live if broker.broker_id >= self.cluster.replicas}
        return self.emptied | self.cluster.cordoned | surplus

    @cached_property
    def sizes(self) -> Sizes:
        """The sizes of partitions for the planner, estimated by dividing each topic's size evenly among its partitions.

        Topics whose size no broker has reported are left out.
        """
        # By topic name and partition: the bytes that a new replica copies, and the bytes that stay in the bucket.
        copied: dict[tuple[str, int], int] = {}
        tiered: dict[tuple[str, int], int] = {}
        for sets in self.sets:
            reported = self.tiers.get(sets.topic_id)
            if reported is None or reported.size is None or sets.deleting:
                continue
            if is_compacted(sets.head.config):
                # A new replica of a compacted topic copies the whole log, although the bucket has it too.
                copied_bytes = reported.size
                tiered_bytes = 0
            else:
                # A new replica copies only the records that are not in the bucket yet, which are called unprotected.
                copied_bytes = reported.size if reported.unprotected is None else reported.unprotected
                tiered_bytes = reported.stored or 0
            for number in range(sets.partition_count):
                copied[sets.topic_name, number] = copied_bytes // sets.partition_count
                tiered[sets.topic_name, number] = tiered_bytes // sets.partition_count
        return Sizes(local=copied, stored=copied, tiered=tiered, free=self.room)

    @cached_property
    def without_room(self) -> Mapping[str, Shortage]:
        """The partitions with a new replica that waits for room on its broker's volume, by name (`orders-3`)."""
        shortages = {}
        for problem in self.health.problems:
            if problem.reason != Reason.NO_ROOM_FOR_REPLICA or problem.topic_id not in self.inventory.by_id:
                continue
            sets = self.inventory.by_id[problem.topic_id]
            for number in problem.partitions:
                state = sets.partition(number)
                # A report is a few seconds old, so the replica may have caught up or been removed since.
                if (
                    state is not None
                    and problem.broker in state.replicas
                    and problem.broker not in state.isr_ids
                ):
                    shortages[f"{sets.topic_name}-{number}"] = Shortage(problem.cause, state)
        return shortages

    @cached_property
    def purged(self) -> frozenset[UUID]:
        """The ids of topics whose data brokers may delete. Such a topic cannot be undeleted."""
        return frozenset(self.state.purged_topic_ids) if self.state is not None else frozenset()

    @cached_property
    def abandoned(self) -> frozenset[UUID]:
        """The ids of topics whose slices were lost, and which an administrator has decided not to recover."""
        return frozenset(self.state.abandoned_topic_ids) if self.state is not None else frozenset()

    @cached_property
    def loss_reports(self) -> Mapping[int, LossReport]:
        """The brokers' reports of slices that have disappeared from the store without a deletion, by broker id.

        A report counts only if it names the current ClusterState. Any other report concerns an earlier cluster of this
        name.
        """
        if self.state is None:
            return {}
        return {
            broker_id: lease.losses
            for broker_id, lease in sorted(self.leases.items())
            if lease.losses.slices and lease.losses.state_uid == self.state.uid
        }

    @cached_property
    def reported_slices(self) -> Mapping[str, list[LostSlice]]:
        """The slices in `loss_reports`, by topic name."""
        return _by_topic_name(lost for report in self.loss_reports.values() for lost in report.slices)

    @cached_property
    def vanished_by_name(self) -> Mapping[str, list[LostSlice]]:
        """The slices in `vanished`, by topic name."""
        return _by_topic_name(self.vanished)

    def is_replicated(self, sets: TopicSets) -> bool:
        """Return whether a topic's partitions still get elections and reassignments (docs/design/log.md#hidden-partitions).

        A hidden topic does too, because it may yet be undeleted. A purged topic does not.
        """
        return sets.topic_id not in self.purged

    def sets_named(self, topic_name: str) -> tuple[TopicSets, ...]:
        """Return the topics of this name that are not purged, oldest first."""
        purged = self.purged
        return tuple(sets for sets in self.inventory.sets_named(topic_name) if sets.topic_id not in purged)

    def live_sets(self, topic_name: str) -> TopicSets | None:
        """Return the visible topic of this name, or None if there is none."""
        return next((sets for sets in self.sets_named(topic_name) if not sets.deleting), None)

    def deleted_sets(self, topic_name: str) -> tuple[TopicSets, ...]:
        """Return the deleted topics of this name that await their purge, the most recently deleted first."""
        hidden = [sets for sets in self.sets_named(topic_name) if sets.deleting]
        hidden.sort(key=lambda sets: (sets.deleted_at_ms, sets.head.creation_timestamp), reverse=True)
        return tuple(hidden)

    def owner(self, topic_name: str) -> Topic | None:
        """Return the one Topic object that manages the topic of this name, or None if no Topic may manage it.

        Several Topics can name the same topic. The others have no effect, and report the conflict in their conditions.
        """
        topics = self.inventory.topics_named.get(topic_name, ())
        return managing_topic(self.tenancy.tenants, topics, self.recorded_owner(topic_name))

    def recorded_owner(self, topic_name: str) -> TopicOwner | None:
        """Return the tenant that owns the visible topic of this name, or None if there is no such topic or tenant."""
        sets = self.live_sets(topic_name)
        return sets.head.owner if sets is not None else None

    def may_be_undeleted(self, sets: TopicSets) -> bool:
        """Return whether a Topic that the controller has not seen yet might ask to undelete this hidden topic.

        That is the case while the Topics of the owning tenant have not been listed. The topic must not be purged until
        then.
        """
        owner = sets.head.owner
        if owner is None:
            return False
        return owner.namespace in self.tenancy.tenants and owner.namespace not in self.listed_tenants


def _by_topic_name(slices: Iterable[LostSlice]) -> dict[str, list[LostSlice]]:
    """Group slices by topic name, without the duplicates that several brokers report."""
    by_name: dict[str, list[LostSlice]] = {}
    for lost in dict.fromkeys(slices):
        by_name.setdefault(lost.topic_name, []).append(lost)
    return by_name


def is_paused(meta: ObjectMeta) -> bool:
    """Return whether a Cluster or Topic is paused. Any value of the annotation counts, except an explicit negative."""
    return meta.annotations.get(ANNOTATION_PAUSED, "false").strip().lower() not in ("false", "no", "0", "")


def group_sets(
    partition_sets: Iterable[PartitionSet], grace_periods_ms: Mapping[UUID, int]
) -> tuple[TopicSets, ...]:
    """Group slices by topic, ordered by name and id. `grace_periods_ms` holds the grace periods of deleted topics."""
    by_id: dict[UUID, list[PartitionSet]] = {}
    for slice_ in partition_sets:
        by_id.setdefault(slice_.topic_id, []).append(slice_)
    topics = []
    for topic_id, slices in by_id.items():
        slices.sort(key=lambda slice_: slice_.slice_index)
        grace_period_ms = grace_periods_ms.get(topic_id, DEFAULT_GRACE_PERIOD_MS)
        topics.append(TopicSets(topic_id, tuple(slices), grace_period_ms))
    return tuple(sorted(topics, key=_sort_key))


def unopened_partitions(leases: Iterable[BrokerLease]) -> dict[str, frozenset[int]]:
    """Return, by topic, the partitions whose logs the brokers with these Leases cannot open."""
    numbers_by_topic: dict[str, frozenset[int]] = {}
    for lease in leases:
        for topic, numbers in parse_partitions(lease.unopened).items():
            numbers_by_topic[topic] = numbers_by_topic.get(topic, frozenset()) | numbers
    return numbers_by_topic


def read_grace_period_ms(partition_set: Object) -> int:
    """Return the grace period in a PartitionSet's annotation, or the default if it is missing or invalid."""
    text = (partition_set["metadata"].get("annotations") or {}).get(ANNOTATION_GRACE_PERIOD, "")
    try:
        return parse_duration_ms(text)
    except ValueError:
        # Purging at once could not be undone, whereas keeping the topic for too long only costs disk space.
        return DEFAULT_GRACE_PERIOD_MS
