"""An informer: a local view of one cluster's objects that tracks the store.

`ClusterCache` is the pure part. It holds the last known objects, parsed and indexed, and serializes them for the on-disk
copy. It uses no I/O and no clock, so tests can feed it directly.

`ClusterView` keeps the cache current with list and watch. It relists when the history has expired, after every failure, and
periodically. While the store is unavailable, the view keeps the last known state (invariant 3).

A list of the PartitionSets of a large cluster takes many seconds. `WatchProbe` therefore postpones the periodic list, and
the view keeps applying events while it lists or waits for its turn to list.

A broker's view has a `ViewGuard`, which freezes the view if the store turns out to be an older copy.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import itertools
import logging
import operator
import random
import zlib
from collections import Counter, OrderedDict
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from types import MappingProxyType
from typing import Any, Final, NamedTuple, Protocol
from uuid import UUID

import orjson

from strandline_cluster.backoff import Backoff
from strandline_cluster.cluster_settings import count_replicas
from strandline_cluster.effective_group_configs import EffectiveGroupConfigs, resolve
from strandline_cluster.formats import FORMAT_7
from strandline_cluster.internal_topics import CONSUMER_OFFSETS
from strandline_cluster.joined_json import Document, join_json
from strandline_cluster.lazy_partitions import leaders_of, may_list, read_slice
from strandline_cluster.model import (
    ACCESS_RULES,
    CLIENT_QUOTAS_MANAGER,
    CLUSTER,
    CLUSTER_STATE,
    CREATED_BY_KAFKA_ADMIN,
    KINDS,
    LEASE,
    MALFORMED,
    MAX_PURGED_IDS,
    NAMESPACE,
    PARTITION_SET,
    REBALANCE,
    SLICE_SIZE,
    TOPIC,
    USER,
    WRITTEN_BACK_KINDS,
    AccessRules,
    BrokerLease,
    Cluster,
    ClusterState,
    FrozenView,
    Namespace,
    Object,
    PartitionSet,
    PartitionState,
    Rebalance,
    Resource,
    Topic,
    User,
    lowest_format_version,
)
from strandline_cluster.model.lost_slices import LostSlice
from strandline_cluster.store import ClusterStore, Event, EventType, Gone, PagedStore, Unavailable
from strandline_cluster.view_provenance import Provenance
from strandline_cluster.watch_probe import WatchProbe

logger = logging.getLogger(__name__)


def _read_access_rules(obj: Object) -> AccessRules:
    """Return the rules to enforce, and log an object that is malformed."""
    enforced = AccessRules.fail_closed(obj)
    with contextlib.suppress(*MALFORMED):
        if AccessRules.from_object(obj) == enforced:
            return enforced
    logger.error(
        "AccessRules %s is malformed; brokers deny all that its invalid rules could deny until you correct or delete it",
        obj["metadata"]["name"],
    )
    return enforced


Typed = (
    Cluster
    | ClusterState
    | Topic
    | PartitionSet
    | BrokerLease
    | Rebalance
    | AccessRules
    | User
    | Resource
    | Namespace
)
_PARSERS: Final[dict[str, Any]] = {
    CLUSTER: Cluster.from_object,
    CLUSTER_STATE: ClusterState.from_object,
    TOPIC: Topic.from_object,
    PARTITION_SET: PartitionSet.from_object,
    LEASE: BrokerLease.from_object,
    REBALANCE: Rebalance.from_object,
    ACCESS_RULES: _read_access_rules,
    USER: User.from_object,
    NAMESPACE: Namespace.from_object,
}
# The kinds that a broker needs to keep serving, which are saved on disk. Topics are needed only for admin requests.
_SAVED_KINDS: Final = (CLUSTER, CLUSTER_STATE, PARTITION_SET, LEASE, ACCESS_RULES)
# A frozen view keeps these kinds as they are.
_FROZEN_KINDS: Final = (CLUSTER, *WRITTEN_BACK_KINDS)
# The fields of the Cluster that keep their newest known values while a recovery is held.
_HELD_FIELDS: Final = ("authorization", "kafkaAdmin")
# Header of the on-disk copy.
_MAGIC: Final = b"strandline-view 1"
_DELETED_CLUSTER: Final = "deletedCluster"

# Length of the change history. Brokers normally consume changes after every few events.
_CHANGES_MAX: Final = 4_096

# All Lease fields except those that change with every renewal.
_details: Final = operator.attrgetter(
    *(
        field.name
        for field in dataclasses.fields(BrokerLease)
        if field.name not in ("renew_time", "resource_version", "stamp")
    )
)

BROKER_KINDS: Final = (LEASE, CLUSTER, CLUSTER_STATE, PARTITION_SET, ACCESS_RULES)
CONTROLLER_KINDS: Final = (LEASE, CLUSTER, CLUSTER_STATE, PARTITION_SET, TOPIC, REBALANCE)
GROUP_CONFIG_KINDS: Final = (CLUSTER_STATE, ACCESS_RULES)
"""The kinds from which `ClusterCache.group_configs` is derived."""
# Elections do not need these kinds, so a missing CRD for one of them must not make the view stale.
_OPTIONAL_KINDS: Final = frozenset({REBALANCE, ACCESS_RULES})

# A watch that lasted at least this long is considered to have started successfully.
_SHORT_WATCH_S: Final = 10.0

LARGE_SLICE_COUNT: Final = 50
"""From this many slices, a list is expensive enough to be avoided and spread out."""
# The probe postpones a list by at most this many intervals (six hours). A store that was restored from a backup without
# any failed request could otherwise differ from the view permanently.
_MAX_POSTPONED_INTERVALS: Final = 72
# Time for each slice of a list, which an API server that reads from etcd needs under load.
_LIST_S_PER_SLICE: Final = 0.03
# Lists that all brokers start for one reason are spread over this time for each broker and slice, up to a limit.
_SPREAD_S_PER_SLICE: Final = 0.0003
_MAX_SPREAD_S: Final = 30.0


@dataclasses.dataclass(frozen=True, slots=True)
class Change:
    """An object was created (`old` is None), changed, or deleted (`new` is None).

    `substantial` is False if only a status, a Lease's renewal time or the watch probe differs. A deleted PartitionSet does
    not authorize deleting data. See `ClusterState.purged_topic_ids`.
    """

    kind: str
    name: str
    old: Typed | None
    new: Typed | None
    substantial: bool


class Changed(NamedTuple):
    """An object that last changed in the view's `version`, and the names of the affected topics."""

    version: int
    kind: str
    name: str
    topics: frozenset[str]


class _Parsed(NamedTuple):
    """A stored object. `value` is the error if the object is malformed. `encoded` is empty unless the kind is saved."""

    name: str
    uid: str
    value: Typed | Exception
    encoded: bytes


@dataclasses.dataclass(frozen=True, slots=True)
class TopicView:
    """The slices of one topic. Slice 0 is authoritative."""

    topic_id: UUID
    topic_name: str
    slices: tuple[PartitionSet, ...]

    @property
    def config(self) -> dict[str, str]:
        """Effective topic configuration."""
        return self.slices[0].config

    @property
    def deleting(self) -> bool:
        """Whether the topic waits for the end of its deletion grace period."""
        return self.slices[0].deleting

    @property
    def partition_count(self) -> int:
        """Number of partitions."""
        return SLICE_SIZE * (len(self.slices) - 1) + len(self.slices[-1].partitions)

    def partition_set(self, index: int) -> PartitionSet | None:
        """Return the slice that holds partition number `index`, if there is such a partition."""
        if not 0 <= index < self.partition_count:
            return None
        return self.slices[index // SLICE_SIZE]

    def partition(self, index: int) -> PartitionState | None:
        """Return partition number `index`, if there is one."""
        if not 0 <= index < self.partition_count:
            return None
        return self.slices[index // SLICE_SIZE].partitions[index % SLICE_SIZE]

    def partitions(self) -> Iterator[tuple[int, PartitionState]]:
        """Yield (number, state) of every partition."""
        for part in self.slices:
            yield from enumerate(part.partitions, part.first_partition)

    def partitions_on(self, broker_id: int) -> Iterator[tuple[int, PartitionState]]:
        """Yield (number, state) of the partitions that have a replica on a broker. Lazy slices are skipped unparsed."""
        for part in self.slices:
            if may_list(part, broker_id):
                for index, state in enumerate(part.partitions, part.first_partition):
                    if broker_id in state.replicas:
                        yield index, state


class ClusterCache:
    """The newest known objects of one cluster.

    `version` increases with every substantial change of a kind that brokers act on. A caller that caches derived data
    compares versions and calls `changed_since` to find out what to rebuild. Lookups return a topic only if its slice 0
    exists and it is not being deleted. With a `broker_id`, the slices that do not list that broker are parsed lazily.
    """

    def __init__(self, cluster: str, broker_id: int | None = None) -> None:
        self.cluster_name = cluster
        self._broker_id = broker_id
        self.version = 0
        # Recent changes by kind and name, in version order, and the newest version that was evicted from them.
        self._changed: OrderedDict[tuple[str, str], Changed] = OrderedDict()
        self._evicted_version = 0
        self._objects: dict[str, dict[str, Typed]] = {kind: {} for kind in KINDS}
        # Kinds for which a complete list was loaded, from the store or from the on-disk copy.
        self._listed: set[str] = set()
        # Encoded objects for the on-disk copy. JSON needs less memory than parsed objects and can be written directly.
        self._encoded: dict[str, dict[str, bytes]] = {kind: {} for kind in _SAVED_KINDS}
        # The last Cluster that was seen, parsed and encoded. It outlives the object's deletion.
        self._last_cluster: tuple[Cluster, bytes] | None = None
        # UIDs of the objects whose current version cannot be parsed, by kind and name.
        self._malformed: dict[str, dict[str, str]] = {kind: {} for kind in KINDS}
        self._leases: dict[int, BrokerLease] = {}
        self._slices: dict[UUID, dict[int, PartitionSet]] = {}
        # The number of slices in which a broker leads a partition, by broker id.
        self._led_slices: Counter[int] = Counter()
        self._ids_by_name: dict[str, dict[UUID, None]] = {}
        self._by_id: dict[UUID, TopicView] = {}
        self._by_name: dict[str, TopicView] = {}
        self._hidden: dict[UUID, TopicView] = {}
        self.purged_ids: frozenset[UUID] = frozenset()
        """The topic ids that `ClusterState` lists as purged."""
        # The result of `group_configs`, until the ClusterState or an AccessRules object changes.
        self._group_configs: EffectiveGroupConfigs | None = None
        self.provenance = Provenance()
        # Set until the next list of PartitionSets if the slices that the list lacks are not lost (`_keep_if_lost`).
        self._expects_missing_slices = False
        # Totals over all visible topics.
        self.partition_count = self.replica_count = 0

    # -- lookups --

    @property
    def cluster(self) -> Cluster | None:
        """The Cluster object."""
        found = self._objects[CLUSTER].get(self.cluster_name)
        assert found is None or isinstance(found, Cluster)
        return found

    @property
    def last_cluster(self) -> Cluster | None:
        """The Cluster object, or its final version if a watch saw its deletion. Its restrictions stay in effect.

        While a recovery is held, the Cluster may be old, so its restrictions are replaced by the donor's.
        """
        cluster = self._last_cluster[0] if self._last_cluster is not None else None
        hold = self.state.recovery.hold if self.state is not None else None
        if cluster is None or hold is None or hold.cluster_spec is None:
            return cluster
        spec = {field: value for field, value in cluster.spec.items() if field not in _HELD_FIELDS}
        spec |= {field: value for field, value in hold.cluster_spec.items() if field in _HELD_FIELDS}
        return dataclasses.replace(cluster, spec=spec, kafka_admin=spec.get("kafkaAdmin", "All"))

    def malformed(self, kind: str) -> Mapping[str, str]:
        """Return the UIDs, by name, of the objects of a kind that exist but cannot be parsed."""
        return MappingProxyType(self._malformed[kind])

    @property
    def state(self) -> ClusterState | None:
        """The ClusterState."""
        for found in self._objects[CLUSTER_STATE].values():
            assert isinstance(found, ClusterState)
            return found
        return None

    @property
    def leases(self) -> Mapping[int, BrokerLease]:
        """Leases by broker id; one that is not `held` belongs to a broker that stopped."""
        return MappingProxyType(self._leases)

    @property
    def format_version(self) -> int:
        """The highest format version that every broker supports, including brokers that are down."""
        if not self._leases and self.provenance.had_format_7:
            return FORMAT_7  # the store has lost the Leases, which downgrades no broker
        return lowest_format_version(self._leases.values())

    @property
    def detects_rollbacks(self) -> bool:
        """Whether every broker takes part in the detection of older copies. Restored Leases cannot turn this off."""
        return self.provenance.had_format_7 or self.format_version >= FORMAT_7

    @property
    def is_frozen(self) -> bool:
        """Whether only Leases are followed, because the store may be older than this view (design section 11.5)."""
        return self.provenance.frozen is not None

    def version_of(self, kind: str) -> int:
        """Return the resource version up to which the view has a kind."""
        if kind in self.provenance.versions:
            return self.provenance.versions[kind]
        # An earlier version has saved the view.
        return max((int(value.resource_version) for value in self._objects[kind].values()), default=0)

    def saved_objects(self, kind: str) -> Iterator[Object]:
        """Yield the objects of a kind that brokers save, in their stored form."""
        return map(orjson.loads, list(self._encoded[kind].values()))

    @property
    def is_large(self) -> bool:
        """Whether the cluster has at least `LARGE_SLICE_COUNT` slices."""
        return len(self._objects[PARTITION_SET]) >= LARGE_SLICE_COUNT

    @property
    def probed_slice(self) -> PartitionSet | None:
        """The slice for `WatchProbe`, or None if it is missing or the cluster is small enough to list."""
        topic = self._by_name.get(CONSUMER_OFFSETS) if self.is_large else None
        return topic.slices[0] if topic is not None else None

    @property
    def topics(self) -> Mapping[str, TopicView]:
        """Visible topics by name."""
        return MappingProxyType(self._by_name)

    def topic_by_name(self, name: str) -> TopicView | None:
        """Return the topic of that name."""
        return self._by_name.get(name)

    def topic_by_id(self, topic_id: UUID) -> TopicView | None:
        """Return the topic with that id."""
        return self._by_id.get(topic_id)

    @property
    def hidden_topics(self) -> Mapping[UUID, TopicView]:
        """Deleted topics whose PartitionSets still exist, by id. Never show these to clients."""
        return MappingProxyType(self._hidden)

    def visible_or_hidden(self, topic_id: UUID) -> TopicView | None:
        """Return the topic with that id, even if it is hidden from clients."""
        return self._by_id.get(topic_id) or self._hidden.get(topic_id)

    def hidden_named(self, name: str) -> list[TopicView]:
        """Return the hidden topics with that name that have not been purged."""
        ids = self._ids_by_name.get(name, ())
        return [
            self._hidden[topic_id]
            for topic_id in ids
            if topic_id in self._hidden and topic_id not in self.purged_ids
        ]

    def is_deleted(self, topic_id: UUID) -> bool:
        """Whether a topic is known to be deleted, that is, in its grace period or purged."""
        return topic_id not in self._by_id and (topic_id in self._slices or topic_id in self.purged_ids)

    def is_lost(self, name: str) -> bool:
        """Whether a topic of this name is missing although it was neither deleted nor given up (design section 11.9)."""
        topic_id = self.provenance.lost_topic_id(name)
        return topic_id is not None and name not in self._by_name and not self._has_ended(topic_id)

    def lost_slices(self) -> list[LostSlice]:
        """Return the lost slices of the topics that were neither deleted, given up nor replaced."""
        slices = []
        for lost in self.provenance.served_slices():
            holder = self._by_name.get(lost.topic_name)
            is_replaced = holder is not None and holder.topic_id != lost.topic_id
            if not is_replaced and not self._has_ended(lost.topic_id):
                slices.append(lost)
        return slices

    def _has_ended(self, topic_id: UUID) -> bool:
        """Whether a topic with lost slices was deleted or given up."""
        is_deleted = any(part.deleting for part in self._slices.get(topic_id, {}).values())
        return is_deleted or (self.state is not None and topic_id in self.state.abandoned_topic_ids)

    def partition(self, name: str, index: int) -> PartitionState | None:
        """Return one partition, if there is one."""
        topic = self._by_name.get(name)
        return topic.partition(index) if topic is not None else None

    def partition_sets(self) -> Iterator[PartitionSet]:
        """Yield every PartitionSet, including those of deleted topics."""
        for found in self._objects[PARTITION_SET].values():
            assert isinstance(found, PartitionSet)
            yield found

    def topic_objects(self) -> Iterator[Topic]:
        """Yield every Topic object, or none if the kind is not watched."""
        for found in self._objects[TOPIC].values():
            assert isinstance(found, Topic)
            yield found

    def rebalances(self) -> Iterator[Rebalance]:
        """Yield every Rebalance, or none if the kind is not watched."""
        for found in self._objects[REBALANCE].values():
            assert isinstance(found, Rebalance)
            yield found

    def objects(self, kind: str) -> Mapping[str, Typed]:
        """Return the objects of a kind by name."""
        return MappingProxyType(self._objects[kind])

    def knows(self, kind: str) -> bool:
        """Whether a complete list of the kind was loaded, so that a missing object is known not to exist."""
        return kind in self._listed

    def users(self) -> Iterator[User]:
        """Yield every User, or none if the kind is not watched."""
        for found in self._objects[USER].values():
            assert isinstance(found, User)
            yield found

    def access_rules(self) -> tuple[AccessRules, ...] | None:
        """Return every AccessRules object, or None if they have not been listed yet. None does not mean "no rules"."""
        if not self.knows(ACCESS_RULES):
            return None
        return tuple(
            found for found in self._objects[ACCESS_RULES].values() if isinstance(found, AccessRules)
        )

    def group_configs(self) -> EffectiveGroupConfigs:
        """Return the configs in effect for all groups. Declarations are missing until the view `knows` the AccessRules."""
        if self._group_configs is None:
            sources = self._objects[ACCESS_RULES].values()
            self._group_configs = resolve(
                self.state, (source for source in sources if isinstance(source, AccessRules))
            )
        return self._group_configs

    # -- input --

    def confirm_format_version(self) -> None:
        """Record the cluster's format version at a time when the store is known to be current."""
        self.provenance.had_format_7 = self.format_version >= FORMAT_7

    def forget_lost(self, kind: str) -> None:
        """Accept the deletion of the lost objects of a kind."""
        if self.provenance.lost(kind):
            self.provenance.forget_kind(kind)
            self._mark_all_changed()

    def _mark_all_changed(self) -> None:
        self.version += 1
        self._evicted_version = self.version

    def replace(self, kind: str, objects: Iterable[Object]) -> list[Change]:
        """Replace all objects of a kind with a complete list, and return the changes."""
        return self._replace(kind, (self._parse(kind, obj) for obj in objects))

    def _replace(self, kind: str, objects: Iterable[_Parsed], newer: Collection[str] = ()) -> list[Change]:
        """Apply a list, except to the objects named in `newer`, which have changed or were deleted after it."""
        changes = []
        seen = set(newer)
        self._listed.add(kind)
        for name in self._malformed[kind].keys() - seen:
            del self._malformed[kind][name]
        for parsed in objects:
            if parsed.name in newer:
                continue
            seen.add(parsed.name)
            change = self._put(kind, parsed)
            if change is not None:
                changes.append(change)
        for name in [name for name in self._objects[kind] if name not in seen]:
            if kind == CLUSTER:
                self._last_cluster = None  # it may have changed before it was deleted
            change = self._remove(kind, name)
            if change is not None:
                changes.append(change)
        if kind == PARTITION_SET:
            self._expects_missing_slices = False
        return changes

    def apply(self, kind: str, event: Event) -> Change | None:
        """Apply one watch event and return the resulting change, if any."""
        if event.type is EventType.DELETED:
            return self._remove(kind, event.object["metadata"]["name"])
        return self._put(kind, self._parse(kind, event.object))

    def _parse(self, kind: str, obj: Object) -> _Parsed:
        """Parse an object without storing it. An unchanged slice is not parsed again."""
        name, encoded = obj["metadata"]["name"], b""
        value: Typed | Exception
        try:
            encoded = _encode(obj) if kind in self._encoded else b""
            if kind == PARTITION_SET and encoded == self._encoded[kind].get(name):
                value, encoded = self._objects[kind][name], self._encoded[kind][name]
            elif kind == PARTITION_SET and self._broker_id is not None:
                value = read_slice(obj, encoded, self._broker_id)
            else:
                value = _PARSERS.get(kind, Resource.from_object)(obj)
        except MALFORMED as error:
            value = error
        return _Parsed(name, obj["metadata"].get("uid", ""), value, encoded)

    def _put(self, kind: str, parsed: _Parsed) -> Change | None:
        name, uid, new, encoded = parsed
        if isinstance(new, Exception):
            # Keep the last valid version, so that one malformed object does not remove a topic or a broker.
            logger.error("%s %s cannot be read and is ignored: %r", kind, name, new)
            self._malformed[kind][name] = uid
            return None
        self._malformed[kind].pop(name, None)
        if _cluster_of(new) != self.cluster_name:
            # The object belongs to another cluster. Remove it in case it used to belong to this one.
            return self._remove(kind, name)
        old = self._objects[kind].get(name)
        if old is new or old == new:
            return None
        self._objects[kind][name] = new
        self.provenance.forget(kind, name)
        if kind in self._encoded:
            self._encoded[kind][name] = encoded
        if isinstance(new, Cluster):
            self._last_cluster = new, self._encoded[kind][name]
        change = Change(kind, name, old, new, old is None or not _is_equivalent(old, new))
        self._index(change)
        return change

    def _remove(self, kind: str, name: str) -> Change | None:
        was_malformed = self._malformed[kind].pop(name, None) is not None
        old = self._objects[kind].pop(name, None)
        if old is None:
            # A User that could never be parsed may still have a credential to revoke.
            return (
                Change(kind, name, None, None, substantial=True) if was_malformed and kind == USER else None
            )
        if kind in self._encoded:
            self._keep_if_lost(name, old, self._encoded[kind].pop(name))
        change = Change(kind, name, old, None, substantial=True)
        self._index(change)
        return change

    def _keep_if_lost(self, name: str, removed: Typed, encoded: bytes) -> None:
        if isinstance(removed, PartitionSet):
            if removed.topic_id not in self.purged_ids and not self._expects_missing_slices:
                self.provenance.keep(PARTITION_SET, name, encoded, removed.topic_id)
        elif isinstance(removed, AccessRules) and removed.managed_by in (
            CREATED_BY_KAFKA_ADMIN,
            CLIENT_QUOTAS_MANAGER,
        ):
            self.provenance.keep(ACCESS_RULES, name, encoded)

    def _index(self, change: Change) -> None:
        """Update the lookup tables and the record of changes for one changed object."""
        if change.substantial and change.kind in _SAVED_KINDS:
            self._record_change(change)
        if change.kind in GROUP_CONFIG_KINDS:
            self._group_configs = None
        if change.kind == LEASE:
            for lease in (change.old, change.new):
                if isinstance(lease, BrokerLease):
                    self._index_lease(lease.broker_id)
        elif change.kind == CLUSTER_STATE:
            self.purged_ids = frozenset(self.state.purged_topic_ids if self.state is not None else ())
            self.provenance.forget_purged(self.purged_ids)
            if _has_missed_purges(change):
                # Any missing slice may belong to a topic whose purge the ClusterState no longer lists.
                self.provenance.forget_kind(PARTITION_SET)
                self._expects_missing_slices = True
        elif change.kind == PARTITION_SET:
            if isinstance(change.old, PartitionSet):
                self._slices[change.old.topic_id].pop(change.old.slice_index, None)
                self._led_slices.subtract(leaders_of(change.old))
            if isinstance(change.new, PartitionSet):
                self._slices.setdefault(change.new.topic_id, {})[change.new.slice_index] = change.new
                self._led_slices.update(leaders_of(change.new))
            for part in (change.old, change.new):
                if isinstance(part, PartitionSet):
                    self._index_topic(part.topic_id, part.topic_name)

    def _record_change(self, change: Change) -> None:
        self.version += 1
        key = change.kind, change.name
        former = self._changed.pop(key, None)
        topics = {part.topic_name for part in (change.old, change.new) if isinstance(part, PartitionSet)}
        if former is not None:
            topics |= former.topics
        self._changed[key] = Changed(self.version, *key, frozenset(topics))
        if len(self._changed) > _CHANGES_MAX:
            self._evicted_version = self._changed.popitem(last=False)[1].version

    def changed_since(self, version: int) -> list[Changed] | None:
        """Return the changes after `version`, newest first, or None if the history does not reach back that far."""
        if version < self._evicted_version:
            return None
        return list(
            itertools.takewhile(lambda change: change.version > version, reversed(self._changed.values()))
        )

    def _index_lease(self, broker_id: int) -> None:
        for lease in self._objects[LEASE].values():
            assert isinstance(lease, BrokerLease)
            if lease.broker_id == broker_id:
                self._leases[broker_id] = lease
                return
        self._leases.pop(broker_id, None)

    def _index_topic(self, topic_id: UUID, name: str) -> None:
        by_index = self._slices.get(topic_id, {})
        slices: list[PartitionSet] = []
        # A slice is used only if all earlier slices are full, because partition numbers would otherwise have gaps.
        while len(slices) in by_index and (not slices or len(slices[-1].partitions) == SLICE_SIZE):
            slices.append(by_index[len(slices)])
        same_name = self._ids_by_name.setdefault(name, {})
        for index in (same_name, self._by_id, self._hidden):
            index.pop(topic_id, None)
        if slices:
            topic = TopicView(topic_id, slices[0].topic_name, tuple(slices))
            (self._hidden if topic.deleting else self._by_id)[topic_id] = topic
            same_name[topic_id] = None
        if not by_index:
            self._slices.pop(topic_id, None)
        if not same_name:
            del self._ids_by_name[name]
        self._count(name, -1)
        if candidates := [self._by_id[candidate] for candidate in same_name if candidate in self._by_id]:
            # Two visible topics share a name only by mistake. All brokers must then choose the same one, the oldest.
            self._by_name[name] = min(candidates, key=lambda t: (t.slices[0].creation_timestamp, t.topic_id))
        else:
            self._by_name.pop(name, None)
        self._count(name, 1)

    def _count(self, name: str, sign: int) -> None:
        topic = self._by_name.get(name)
        if topic is not None:
            self.partition_count += sign * topic.partition_count
            self.replica_count += sign * sum(map(count_replicas, topic.slices))

    # -- copy on disk --

    def to_bytes(self) -> bytes:
        """Serialize, with a checksum, everything that a broker needs to keep serving without the store (invariant 3)."""
        return self.capture()()

    def changes_to_bytes(self, changes: Iterable[Changed]) -> bytes:
        """Serialize the current state of the changed objects, to be appended to an earlier result of `to_bytes`."""
        return self.capture_changes(changes)()

    def capture(self) -> Callable[[], bytes]:
        """Return a job for any thread that returns what `to_bytes` returns now."""
        objects = {
            kind: list(encoded.values())
            for kind, encoded in self._encoded.items()
            if kind != ACCESS_RULES or kind in self._listed
        }
        document: Document = {
            "cluster": orjson.dumps(self.cluster_name),
            "objects": objects,
            "lost": self.provenance.encode_lost(),
            "position": self.provenance.encode_position(),
            **self._deleted_cluster(),
        }
        return partial(_with_checksum, _MAGIC + b" %08x\n", document)

    def capture_changes(self, changes: Iterable[Changed]) -> Callable[[], bytes]:
        """Return a job for any thread that returns what `changes_to_bytes` returns now."""
        objects: dict[str, list[bytes]] = {ACCESS_RULES: []} if ACCESS_RULES in self._listed else {}
        gone: dict[str, list[bytes]] = {}
        for _, kind, name, _topics in changes:
            encoded = self._encoded[kind].get(name)
            if encoded is None:
                gone.setdefault(kind, []).append(orjson.dumps(name))
            else:
                objects.setdefault(kind, []).append(encoded)
        position = self.provenance.encode_position()
        document: Document = {
            "objects": objects,
            "gone": gone,
            "position": position,
            **self._deleted_cluster(),
        }
        return partial(_with_checksum, b"\n%08x ", document)

    def _deleted_cluster(self) -> dict[str, bytes]:
        """Return the field that saves the last version of a deleted Cluster. Older brokers ignore the field."""
        if self.cluster is not None or self._last_cluster is None:
            return {}
        return {_DELETED_CLUSTER: self._last_cluster[1]}

    def _load_deleted_cluster(self, saved: Mapping[str, Any]) -> None:
        if self.cluster is None:
            obj = saved.get(_DELETED_CLUSTER)
            self._last_cluster = (Cluster.from_object(obj), _encode(obj)) if obj else None

    def from_bytes(self, data: bytes) -> list[Change]:
        """Load the output of `to_bytes` and any appended changes.

        Raises ValueError if the data is corrupt, has another format or belongs to another cluster. Nothing is loaded then.
        """
        header, newline, rest = data.partition(b"\n")
        body, *lines = rest.split(b"\n")
        if not newline or header != b"%s %08x" % (_MAGIC, zlib.crc32(body)):
            raise ValueError("the saved cluster state is damaged or has an unknown format")
        if lines and not _is_intact(lines[-1]):
            lines.pop()  # a torn final write, which the broker never acted on
        if not all(map(_is_intact, lines)):
            raise ValueError("an appended change in the saved cluster state is damaged")
        saved = orjson.loads(body)
        if saved["cluster"] != self.cluster_name:
            raise ValueError(f"the saved cluster state is of {saved['cluster']}, not of {self.cluster_name}")
        # A copy saved by an older version omits AccessRules, so they remain unknown.
        found = {kind: saved["objects"][kind] for kind in _SAVED_KINDS if kind in saved["objects"]}
        changes = [change for kind, objects in found.items() for change in self.replace(kind, objects)]
        self._load_deleted_cluster(saved)
        self.provenance.load(saved)
        for line in lines:
            changes += self._apply_appended(orjson.loads(line[9:]))
        return changes

    def _apply_appended(self, saved: Mapping[str, Any]) -> Iterator[Change]:
        for kind, objects in saved["objects"].items():
            self._listed.add(kind)
            yield from filter(None, (self._put(kind, self._parse(kind, obj)) for obj in objects))
        for kind, names in saved["gone"].items():
            yield from filter(None, (self._remove(kind, name) for name in names))
        self.provenance.load(saved)
        self._load_deleted_cluster(saved)


def _has_missed_purges(change: Change) -> bool:
    """Return whether so many topics were purged between two ClusterStates that the later one may not list them all."""
    old, new = change.old, change.new
    if not isinstance(old, ClusterState) or not isinstance(new, ClusterState):
        return False
    is_full = len(new.purged_topic_ids) >= MAX_PURGED_IDS
    return is_full and not (old.purged_topic_ids and old.purged_topic_ids[-1] in new.purged_topic_ids)


def _is_intact(appended_line: bytes) -> bool:
    return appended_line[:9] == b"%08x " % zlib.crc32(appended_line[9:])


def _with_checksum(prefix: bytes, document: Document) -> bytes:
    """Return the JSON of a document after `prefix`, which is a format for its checksum."""
    body = join_json(document)
    return b"".join((prefix % zlib.crc32(body), body))


def _encode(obj: Object) -> bytes:
    """Encode an object as JSON without its `managedFields`."""
    metadata = {key: value for key, value in obj["metadata"].items() if key != "managedFields"}
    # Copy the bytes, because orjson's result retains its whole oversized buffer.
    return bytes(memoryview(orjson.dumps({**obj, "metadata": metadata})))


def _cluster_of(value: Typed) -> str:
    return value.name if isinstance(value, Cluster) else value.cluster


def _is_equivalent(old: Typed, new: Typed) -> bool:
    if isinstance(old, BrokerLease) and isinstance(new, BrokerLease):
        return bool(_details(old) == _details(new))
    if isinstance(old, Cluster | Topic | User | Resource) and isinstance(
        new, Cluster | Topic | User | Resource
    ):
        meta = dataclasses.replace(old.meta, resource_version=new.meta.resource_version)
        return dataclasses.replace(old, meta=meta, status=new.status) == new
    if isinstance(old, PartitionSet) and old.topic_name == CONSUMER_OFFSETS:  # the watch probe changes it
        return dataclasses.replace(old, resource_version=new.resource_version) == new
    if isinstance(old, Rebalance) and isinstance(new, Rebalance):
        return (old.mode, old.plan is None, old.ended) == (new.mode, new.plan is None, new.ended)
    return False


ChangeCallback = Callable[[Change], None]


class ViewGuard(Protocol):
    """Calls `ClusterView.freeze` before the view would apply an object of an older store."""

    async def check(self) -> None:
        """Check the store after a list, or the first event of a watch, has arrived. Raises Unavailable."""

    def examine(self, kind: str, name: str, stored: Typed | None) -> None:
        """Check a version of an object before it is applied. None means that the object is about to be removed."""


class _FrozenError(Exception):
    """Ends the list or the watch whose result a frozen view must not apply."""


class Listing(NamedTuple):
    """Lists of all kinds that a frozen view does not follow, and the version of each list."""

    objects: dict[str, list[_Parsed]]
    versions: dict[str, str]

    def partition_sets(self) -> Iterator[PartitionSet]:
        """Yield the well-formed PartitionSets."""
        values = (parsed.value for parsed in self.objects[PARTITION_SET])
        return (value for value in values if isinstance(value, PartitionSet))


@dataclasses.dataclass(slots=True)
class _ListSchedule:
    """When a kind was listed and when its next list is due, in event-loop time, and its jittered interval."""

    listed_at: float
    due_at: float
    interval_s: float


class ClusterView(ClusterCache):
    """A `ClusterCache` that `run` keeps current.

    `relist_interval_s` is how long a watch is trusted before a list confirms it. Callbacks run in order on the event loop,
    after the whole list or event has been applied. They must be quick, such as setting a flag or waking a task.
    """

    def __init__(
        self,
        store: ClusterStore,
        cluster: str,
        *,
        kinds: Iterable[str] = BROKER_KINDS,
        rng: random.Random | None = None,
        relist_interval_s: float = 300.0,
        broker_id: int | None = None,
    ) -> None:
        super().__init__(cluster, broker_id)
        self._store = store
        self._kinds = tuple(kinds)
        assert all(kind in KINDS for kind in self._kinds)
        self._rng = rng if rng is not None else random.SystemRandom()
        self._relist_interval_s = relist_interval_s
        self._callbacks: list[ChangeCallback] = []
        self._waiters: dict[asyncio.Future[None], None] = {}
        self._fresh: set[str] = set()
        # The kinds for which a request has failed at least once.
        self._failed: set[str] = set()
        # Event-loop time since which all required kinds have been current, or None while the store is unavailable. The
        # controller declares no broker dead until one Lease duration after this time.
        self.fresh_since: float | None = None
        # Consecutive failures since the last successful list.
        self.failures = 0
        # Per kind: the number of lists started, the last one completed, and the one that `refresh` waits for.
        self._begun = dict.fromkeys(self._kinds, 0)
        self._done = dict.fromkeys(self._kinds, 0)
        self._wanted = dict.fromkeys(self._kinds, 0)
        self._watches: dict[str, asyncio.Timeout] = {}
        self._schedules: dict[str, _ListSchedule] = {}
        # The store's version up to which the PartitionSets are applied, or None if no watch can resume from it.
        self._slices_version: str | None = None
        self.probe = WatchProbe(self, store, self._rng)
        # Event-loop time at which each broker's Lease was seen to change, by broker id.
        self._lease_changed_at: dict[int, float] = {}
        self._guard: ViewGuard | None = None
        # The scopes in which kinds are followed. A freeze cancels them.
        self._following: dict[str, asyncio.Timeout] = {}

    async def run(self) -> None:
        """Track the store until cancelled. Store failures are retried, not raised."""
        try:
            async with asyncio.TaskGroup() as group:
                for kind in self._kinds:
                    follow = self._follow_unless_frozen if kind in _FROZEN_KINDS else self._follow
                    group.create_task(follow(kind), name=f"cluster-view-{kind}")
                if PARTITION_SET in self._kinds:
                    group.create_task(self.probe.run(), name="cluster-view-probe")
        finally:
            self._fresh.clear()
            self.fresh_since = None

    def on_change(self, callback: ChangeCallback) -> Callable[[], None]:
        """Register `callback` for all future changes, and return a function that unregisters it."""
        self._callbacks.append(callback)
        return lambda: self._callbacks.remove(callback)

    def relay(self, change: Change) -> None:
        """Pass a change from another namespace to this view's callbacks and waiters, without storing it."""
        self._deliver([change])

    async def wait_until(
        self, predicate: Callable[[ClusterView], bool], timeout_s: float | None = None
    ) -> None:
        """Return as soon as `predicate(view)` is true. Raises TimeoutError after `timeout_s` seconds."""
        async with asyncio.timeout(timeout_s):
            while not predicate(self):
                waiter = asyncio.get_running_loop().create_future()
                self._waiters[waiter] = None
                try:
                    await waiter
                finally:
                    del self._waiters[waiter]

    async def wait_fresh(self, timeout_s: float | None = None) -> None:
        """Return once every kind was listed from the store. Raises TimeoutError after `timeout_s` seconds."""
        await self.wait_until(lambda view: view.fresh_since is not None, timeout_s)

    async def refresh(self, kind: str) -> bool:
        """Relist a kind and restart its watch, so that a lagging watch is not mistaken for an absence of changes.

        Returns True once a list that started after this call has been applied, or False if the store is unavailable.
        """
        wanted = self._wanted[kind] = self._begun[kind] + 1
        watch = self._watches.get(kind)
        if watch is not None and not watch.expired():
            watch.reschedule(asyncio.get_running_loop().time())
        self._wake()
        await self.wait_until(lambda view: not view._can_list(kind) or view._done[kind] >= wanted)
        return self._done[kind] >= wanted

    def _can_list(self, kind: str) -> bool:
        return self.follows(kind) if self.is_frozen else self.fresh_since is not None

    def report_current(self, kind: str, as_of: float) -> None:
        """Postpone the periodic list of a kind, whose watch has delivered all changes before the loop time `as_of`."""
        if (schedule := self._schedules.get(kind)) is not None:
            latest = schedule.listed_at + _MAX_POSTPONED_INTERVALS * schedule.interval_s
            self._schedule_list(kind, max(schedule.due_at, min(as_of + schedule.interval_s, latest)))

    def report_stalled(self, kind: str, as_of: float) -> None:
        """List a kind whose watch lacked a change at the event-loop time `as_of`, unless a list has ended since."""
        if (schedule := self._schedules.get(kind)) is not None and schedule.listed_at < as_of:
            logger.warning("the watch of %s objects has stalled; listing them", kind)
            self._schedule_list(kind, asyncio.get_running_loop().time())

    def _schedule_list(self, kind: str, due_at: float) -> None:
        self._schedules[kind].due_at = due_at
        watch = self._watches.get(kind)
        if watch is not None and not watch.expired() and not self._outdated(kind):
            watch.reschedule(due_at)

    @property
    def list_allowance_s(self) -> float:
        """The time to add to a timeout around `refresh` of the PartitionSets, because a large list takes longer."""
        return len(self._objects[PARTITION_SET]) * _LIST_S_PER_SLICE if self.is_large else 0.0

    @property
    def store_responds(self) -> bool:
        """Whether the view is fresh, or the store is available and only the long list of a large cluster is missing."""
        return self.fresh_since is not None or (self.is_large and self.follows(LEASE) and not self.is_frozen)

    async def wait_for_turn_to_list(self) -> None:
        """Wait for a random time before a list of PartitionSets that all brokers of a large cluster may start at once.

        The lists would otherwise delay Lease renewals in the API server. A starting broker does not wait. A call of
        `refresh` ends the wait, and so does a sign of an election that the view would miss because it has no watch.
        """
        if self._broker_id is None or not self.is_large or not self._done[PARTITION_SET]:
            return
        spread_s = len(self._leases) * len(self._objects[PARTITION_SET]) * _SPREAD_S_PER_SLICE
        delay_s = self._rng.uniform(0.0, min(spread_s, _MAX_SPREAD_S))
        peers = {
            replica
            for topic in self._by_id.values()
            for _, state in topic.partitions_on(self._broker_id)
            for replica in state.replicas
        }
        phases = self._phases(peers)

        def is_urgent(_: ClusterView) -> bool:
            is_blind = self._slices_version is None
            return self._outdated(PARTITION_SET) or (is_blind and self._phases(peers) != phases)

        with contextlib.suppress(TimeoutError):
            await self.wait_until(is_urgent, delay_s)

    def _phases(self, broker_ids: Collection[int]) -> dict[int, tuple[str, str]]:
        """Return the incarnation and phase of each of these brokers that renews its Lease, as far as the view can tell."""
        now = asyncio.get_running_loop().time()
        schedule = self._schedules.get(LEASE) if self.follows(LEASE) else None
        observed_since = schedule.listed_at if schedule is not None else now
        return {
            broker_id: (lease.incarnation, lease.state)
            for broker_id in broker_ids
            if (lease := self._leases.get(broker_id)) is not None
            and not self._is_stale(lease, observed_since, now)
        }

    def stale_brokers(self) -> frozenset[int]:
        """Return the brokers whose Leases have not changed for a Lease duration, by this process's clock.

        This is only informational, because the controller decides whether a broker is alive. The result is empty while the
        store is unavailable, and for one Lease duration after it returns.
        """
        if self.fresh_since is None:
            return frozenset()
        now = asyncio.get_running_loop().time()
        return frozenset(
            broker_id
            for broker_id, lease in self.leases.items()
            if lease.held and self._is_stale(lease, self.fresh_since, now)
        )

    def fenced_brokers(self) -> frozenset[int]:
        """Return the stale brokers that lead no partition. Clients need none of them, so responses omit them."""
        return frozenset(broker_id for broker_id in self.stale_brokers() if not self._led_slices[broker_id])

    def _is_stale(self, lease: BrokerLease, observed_since: float, now: float) -> bool:
        changed_at = max(self._lease_changed_at.get(lease.broker_id, now), observed_since)
        return now - changed_at > lease.lease_duration_ms / 1000

    # -- freezing --

    def guard_with(self, guard: ViewGuard) -> None:
        """Submit all future lists and events to `guard`, except those of Leases."""
        self._guard = guard

    def freeze(self, frozen: FrozenView) -> None:
        """Follow only Leases, as if the store were unavailable for the rest. A later call updates the announcement."""
        self.provenance.frozen = frozen
        self._fresh.difference_update(_FROZEN_KINDS)
        self.fresh_since = self._slices_version = None
        for scope in self._following.values():
            if not scope.expired():
                scope.reschedule(asyncio.get_running_loop().time())
        self._wake()

    async def list_all(self) -> Listing:
        """List the frozen kinds without applying them. Raises Unavailable."""
        listing = Listing({}, {})
        for kind in _FROZEN_KINDS:
            listing.objects[kind], listing.versions[kind] = await self._read_list(kind)
        return listing

    def thaw(self, listing: Listing, *, is_history_chosen: bool = False) -> None:
        """Follow the store again. All kinds change in one step, so that no saved view mixes two eras.

        If an administrator has chosen the history, the topics that it lacks were given up, and are not lost.
        """
        self._expects_missing_slices = is_history_chosen
        changes = [
            change for kind, objects in listing.objects.items() for change in self._replace(kind, objects)
        ]
        for kind, version in listing.versions.items():
            self._note_version(kind, version)
        self.provenance.frozen = None
        self._mark_all_changed()  # the saved Leases may still have stamps from before the restore
        self._deliver(changes)
        self._wake()

    async def _check_store(self, kind: str) -> None:
        if self._guard is not None and kind in _FROZEN_KINDS:
            await self._guard.check()

    def _admit(self, kind: str, objects: Iterable[_Parsed], removed: Iterable[str]) -> None:
        """Raise `_FrozenError` unless the view may apply these changes."""
        if self._guard is None or kind not in _FROZEN_KINDS:
            return
        for name, _, value, _ in objects:
            if not isinstance(value, Exception):
                self._guard.examine(kind, name, value)
        for name in removed:
            self._guard.examine(kind, name, None)
        if self.is_frozen:
            raise _FrozenError

    def _note_version(self, kind: str, version: str) -> None:
        if self._guard is not None and kind in WRITTEN_BACK_KINDS:
            self.provenance.versions[kind] = int(version)

    # -- following --

    async def _follow_unless_frozen(self, kind: str) -> None:
        while True:
            await self.wait_until(lambda view: not view.is_frozen)
            try:
                async with asyncio.timeout(None) as self._following[kind]:
                    await self._follow(kind)
            except (TimeoutError, _FrozenError):
                self._schedules.pop(kind, None)
            finally:
                del self._following[kind]

    async def _follow(self, kind: str) -> None:
        version: str | None = None
        backoff = Backoff(self._rng)
        while True:
            try:
                if version is None or self._outdated(kind):
                    self._begun[kind] += 1
                    number = self._begun[kind]
                    self._schedules.pop(kind, None)
                    version = await self._list(kind)
                    self._done[kind] = number
                    self._mark_fresh(kind)
                    if self._outdated(kind):
                        continue
                began = asyncio.get_running_loop().time()
                resume = await self._watch(kind, version)
                # Servers end quiet watches after a few minutes. That is normal and needs no backoff.
                idle = resume == version and asyncio.get_running_loop().time() - began < _SHORT_WATCH_S
                version = resume
            except Gone:
                version, idle = None, True
                if kind == PARTITION_SET:
                    self._slices_version = None
                    await self.wait_for_turn_to_list()
            except Unavailable as error:
                version = None
                self._mark_stale(kind, error)
                await asyncio.sleep(max(backoff.next_s(), error.retry_after_s or 0.0))
                if kind == PARTITION_SET:
                    async with self._watching_slices():
                        await self.wait_for_turn_to_list()
                continue
            if idle:
                # Back off, so that a watch that keeps ending immediately does not cause a busy loop.
                with contextlib.suppress(TimeoutError):
                    await self.wait_until(lambda view: view._outdated(kind), backoff.next_s())
            else:
                backoff.reset()

    async def _list(self, kind: str) -> str:
        """Apply a list in one step, so that no reader sees a part of it. Return the version to watch from."""
        if kind != PARTITION_SET:
            parsed, version = await self._read_list(kind)
            await self._check_store(kind)
            self._apply_list(kind, parsed, version)
            return version
        async with self._watching_slices() as applied:
            parsed, version = await self._read_list(kind)
            await self._check_store(kind)
        # If the watch has overtaken the list, the two together are the state at the watch's version.
        newer = {name: changed for name, changed in applied.items() if int(changed) > int(version)}
        version = max(newer.values(), key=int, default=version)
        self._apply_list(kind, parsed, version, newer)
        self._slices_version = version
        return version

    async def _read_list(self, kind: str) -> tuple[list[_Parsed], str]:
        if kind == PARTITION_SET and isinstance(self._store, PagedStore):
            return await self._store.list_converted(kind, partial(self._parse, kind))
        objects, version = await self._store.list(kind)
        return [self._parse(kind, obj) for obj in objects], version

    def _apply_list(
        self, kind: str, objects: list[_Parsed], version: str, newer: Collection[str] = ()
    ) -> None:
        removed = self._objects[kind].keys() - {parsed.name for parsed in objects} - set(newer)
        self._admit(kind, (parsed for parsed in objects if parsed.name not in newer), removed)
        self._note_version(kind, version)
        self._deliver(self._replace(kind, objects, newer))

    @contextlib.asynccontextmanager
    async def _watching_slices(self) -> AsyncIterator[Mapping[str, str]]:
        """In a large cluster, keep applying the events of PartitionSets. Yield the version of each slice's last event."""
        applied: dict[str, str] = {}
        if not self.is_large or self._slices_version is None:
            yield applied
            return
        task = asyncio.create_task(self._resume_slices(applied), name="cluster-view-resumed")
        try:
            yield applied
        finally:
            task.cancel()
            await asyncio.wait([task])
        if not task.cancelled():
            task.result()

    async def _resume_slices(self, applied: dict[str, str]) -> None:
        backoff = Backoff(self._rng)
        while (version := self._slices_version) is not None:
            try:
                async with contextlib.aclosing(self._events(PARTITION_SET, version)) as events:
                    async for event in events:
                        applied[event.object["metadata"]["name"]] = event.version
                        self._apply_event(PARTITION_SET, event)
            except (Gone, _FrozenError):
                self._slices_version = None
            except Unavailable as error:
                await asyncio.sleep(error.retry_after_s or 0.0)
            await asyncio.sleep(backoff.next_s())

    async def _events(self, kind: str, version: str) -> AsyncGenerator[Event, None]:
        """Watch a kind. A new watch may reach a restored store, so its first event waits for the guard."""
        is_checked = False
        async with contextlib.aclosing(self._store.watch(kind, version)) as events:
            async for event in events:
                if not is_checked:
                    await self._check_store(kind)
                    is_checked = True
                yield event

    def _apply_event(self, kind: str, event: Event) -> None:
        name = event.object["metadata"]["name"]
        if event.type is EventType.DELETED:
            self._admit(kind, (), [name])
            change = self._remove(kind, name)
        else:
            parsed = self._parse(kind, event.object)
            self._admit(kind, [parsed], ())
            change = self._put(kind, parsed)
        self._note_version(kind, event.version)
        if kind == PARTITION_SET:
            self._slices_version = event.version
        if change is not None:
            self._deliver([change])

    async def _watch(self, kind: str, version: str) -> str | None:
        """Apply the events after `version`. Return the version to resume from, or None if it is time to relist."""
        # Jitter, so that a fleet that started together does not list together.
        interval_s = self._relist_interval_s * self._rng.uniform(0.8, 1.2)
        # A resumed watch keeps the schedule, because a watch that receives nothing may end before any list is due.
        now = asyncio.get_running_loop().time()
        schedule = self._schedules.setdefault(kind, _ListSchedule(now, now + interval_s, interval_s))
        try:
            async with (
                asyncio.timeout_at(schedule.due_at) as self._watches[kind],
                contextlib.aclosing(self._events(kind, version)) as events,
            ):
                async for event in events:
                    version = event.version
                    self._apply_event(kind, event)
                return version
        except TimeoutError:
            return None
        finally:
            del self._watches[kind]

    def _outdated(self, kind: str) -> bool:
        return self._wanted[kind] > self._begun[kind]

    def _mark_fresh(self, kind: str) -> None:
        self._fresh.add(kind)
        self.failures = 0
        if self.fresh_since is None and self._fresh.issuperset(set(self._kinds) - _OPTIONAL_KINDS):
            self.fresh_since = asyncio.get_running_loop().time()
        self._wake()

    def follows(self, kind: str) -> bool:
        """Whether the kind has been listed and its watch has not failed since."""
        return kind in self._fresh

    def was_attempted(self, kind: str) -> bool:
        """Whether the first list of the kind has arrived or failed."""
        return self.knows(kind) or kind in self._failed

    def _mark_stale(self, kind: str, error: Unavailable) -> None:
        self._failed.add(kind)
        if kind in _OPTIONAL_KINDS:
            if kind in self._fresh or not self.failures:
                logger.warning("%s objects cannot be watched; other kinds are unaffected: %s", kind, error)
            self._fresh.discard(kind)
            self._wake()
            return
        if kind in self._fresh:
            logger.warning(
                "the cluster store is unavailable; continuing with the last known %s: %s", kind, error
            )
        self._fresh.discard(kind)
        self.failures += 1
        self.fresh_since = None
        self._wake()

    def _deliver(self, changes: list[Change]) -> None:
        if not changes:
            return
        for change in changes:
            if isinstance(change.new, BrokerLease):
                self._lease_changed_at[change.new.broker_id] = asyncio.get_running_loop().time()
            elif isinstance(change.old, BrokerLease):
                self._lease_changed_at.pop(change.old.broker_id, None)
            elif isinstance(change.new, PartitionSet):
                self.probe.note(change.new)
            for callback in tuple(self._callbacks):
                try:
                    callback(change)
                except Exception:
                    # A bug in one listener must not keep the others from being notified.
                    logger.exception("a listener failed on a change of %s %s", change.kind, change.name)
        self._wake()

    def _wake(self) -> None:
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)
