"""The last known objects of one cluster, parsed and indexed, and their copy on a broker's disk.

`ClusterCache` receives lists and watch events, and reports each difference as a `Change`. It uses no I/O and no clock, so
tests can feed it directly. Its subclass `ClusterView`, in `view.py`, feeds it from the store.

The partitions of a topic are stored in one or more slices, which the cache joins into a `TopicView`. A topic is *visible*
to clients until it is deleted, and hidden from then until its slices are removed. A *lost object* has disappeared
from the store although Strandline did not delete it.

A broker saves the cache, so that it can start while the store is unavailable. The copy has one full state, followed by any
number of appended changes. Each checksum is the CRC-32 of the JSON that follows it, as eight hexadecimal digits:

    strandline-view 1 CHECKSUM
    {"cluster": ..., "objects": ..., "lost": ..., "position": ...}
    CHECKSUM {"objects": ..., "gone": ..., "position": ...}

Two more terms appear below:

- If the store is restored from a backup, it is older than the cache. A *recovery* writes the newer objects back (see
  `recovery.py`). The recovery is *held* while it waits for a user to correct or accept objects that may be outdated.
- The cache's *provenance* (`view_provenance.py`) records the store versions that the cache has reached, and the lost
  objects. It is saved under "position" and "lost".
"""

import contextlib
import dataclasses
import itertools
import logging
import operator
import zlib
from collections import Counter, OrderedDict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from types import MappingProxyType
from typing import Any, Final, NamedTuple
from uuid import UUID

import orjson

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
    AccessRules,
    BrokerLease,
    Cluster,
    ClusterState,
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
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_cluster.settings.cluster_settings import count_replicas
from strandline_cluster.settings.effective_group_configs import EffectiveGroupConfigs, resolve
from strandline_cluster.stores.store import Event, EventType
from strandline_cluster.views.joined_json import Document, join_json
from strandline_cluster.views.lazy_partitions import leaders_of, may_list, read_slice
from strandline_cluster.views.successors import Successors
from strandline_cluster.views.view_provenance import Provenance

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
# The fields of the Cluster's spec that restrict clients. A restored Cluster may have older, more permissive values, so
# these fields keep their newest known values while a recovery is held.
_HELD_FIELDS: Final = ("authorization", "kafkaAdmin")
# Header of the on-disk copy.
_MAGIC: Final = b"strandline-view 1"
# The field of the on-disk copy that holds the last version of a deleted Cluster.
_DELETED_CLUSTER: Final = "deletedCluster"
# An appended line begins with eight hexadecimal digits and a space.
_CHECKSUM_BYTES: Final = 9

# The number of objects that `changed_since` remembers. Brokers normally consume changes after every few events, and a
# caller that falls further behind rebuilds everything.
_CHANGES_MAX: Final = 4_096

# All Lease fields except those that change with every renewal, and the slow peers, which change no role.
_lease_details: Final = operator.attrgetter(
    *(
        field.name
        for field in dataclasses.fields(BrokerLease)
        if field.name not in ("renew_time", "resource_version", "stamp", "slow_peers")
    )
)

GROUP_CONFIG_KINDS: Final = (CLUSTER_STATE, ACCESS_RULES)
"""The kinds from which `ClusterCache.group_configs` is derived."""
LARGE_SLICE_COUNT: Final = 50
"""The number of slices from which a cluster counts as large. Listing that many is expensive, so views list less often."""


@dataclasses.dataclass(frozen=True, slots=True)
class Change:
    """An object was created (`old` is None), changed, or deleted (`new` is None).

    Both are None if a User was deleted that could never be parsed.

    `substantial` is False if the change needs no reaction. That is the case if only a status or a Lease's renewal time
    differs, or if `WatchProbe` has touched the object to test a watch.

    A deleted PartitionSet does not authorize deleting the topic's data, because the object may have been deleted by
    mistake. Only `ClusterState.purged_topic_ids` does.
    """

    kind: str
    name: str
    old: Typed | None
    new: Typed | None
    substantial: bool


class Changed(NamedTuple):
    """An entry of the history that `ClusterCache.changed_since` returns.

    `version` is the cache's version after the object's last change. `topics` names the affected topics if the object is
    a slice, and is empty otherwise.
    """

    version: int
    kind: str
    name: str
    topics: frozenset[str]


class ParsedObject(NamedTuple):
    """A stored object. `value` is the error if the object is malformed. `encoded` is empty unless the kind is saved."""

    name: str
    uid: str
    value: Typed | Exception
    encoded: bytes


class _LastCluster(NamedTuple):
    """The last version of the Cluster that was seen, and its JSON for the on-disk copy."""

    parsed: Cluster
    encoded: bytes


class _SavedLine(NamedTuple):
    """The full state or one appended change of the on-disk copy, after parsing."""

    objects: dict[str, list[ParsedObject]]
    """The new or changed objects, by kind."""
    gone: dict[str, list[str]]
    """The names of the removed objects, by kind."""
    provenance: dict[str, Any]
    """The fields that `Provenance.load` reads."""
    deleted_cluster: _LastCluster | None


@dataclasses.dataclass(frozen=True, slots=True)
class TopicView:
    """One topic, joined from its slices in partition order. Topic-wide values, such as the config, come from slice 0."""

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
        self.successors = Successors()
        self.version = 0
        # Recent changes by kind and name, in version order, and the newest version that was evicted from them.
        self._changed: OrderedDict[tuple[str, str], Changed] = OrderedDict()
        self._evicted_version = 0
        # The last valid version of each object, by kind and name.
        self._objects: dict[str, dict[str, Typed]] = {kind: {} for kind in KINDS}
        # Kinds for which a complete list was loaded, from the store or from the on-disk copy.
        self._listed: set[str] = set()
        # Encoded objects for the on-disk copy. JSON needs less memory than parsed objects and can be written directly.
        self._encoded: dict[str, dict[str, bytes]] = {kind: {} for kind in _SAVED_KINDS}
        # Kept after the Cluster's deletion, for `last_cluster`.
        self._last_cluster: _LastCluster | None = None
        # UIDs of the objects whose current version cannot be parsed, by kind and name.
        self._malformed: dict[str, dict[str, str]] = {kind: {} for kind in KINDS}
        self._leases: dict[int, BrokerLease] = {}
        # All slices by topic id and slice index, including those that no `TopicView` can use yet.
        self._slices: dict[UUID, dict[int, PartitionSet]] = {}
        # The number of slices in which a broker leads a partition, by broker id.
        self._led_slices: Counter[int] = Counter()
        # The visible and hidden topics of each name. The inner dict serves as an ordered set.
        self._topic_ids_by_name: dict[str, dict[UUID, None]] = {}
        # `_by_id` and `_by_name` hold the visible topics, and `_hidden` holds the deleted ones.
        self._by_id: dict[UUID, TopicView] = {}
        self._by_name: dict[str, TopicView] = {}
        self._hidden: dict[UUID, TopicView] = {}
        self.purged_ids: frozenset[UUID] = frozenset()
        """The topic ids that `ClusterState` lists as purged."""
        # The result of `group_configs`, until the ClusterState or an AccessRules object changes.
        self._group_configs: EffectiveGroupConfigs | None = None
        self.provenance = Provenance()
        # True after the cache has missed some purges (`_has_missed_purges`), until the next list of PartitionSets. A slice
        # that disappears in that time may belong to a purged topic, so `_keep_if_lost` does not record it as lost.
        self._expects_missing_slices = False
        # Totals over all visible topics.
        self.partition_count = self.replica_count = 0

    # -- lookups --

    @property
    def cluster(self) -> Cluster | None:
        """The Cluster object."""
        cluster = self._objects[CLUSTER].get(self.cluster_name)
        assert cluster is None or isinstance(cluster, Cluster)
        return cluster

    @property
    def last_cluster(self) -> Cluster | None:
        """The Cluster object, or its final version if a watch saw its deletion. Its restrictions stay in effect.

        While a recovery from an older store is held, the stored Cluster may be old. Its restrictions (`_HELD_FIELDS`)
        are then replaced by those that the hold has recorded.
        """
        cluster = self._last_cluster.parsed if self._last_cluster is not None else None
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
        for state in self._objects[CLUSTER_STATE].values():
            assert isinstance(state, ClusterState)
            return state
        return None

    @property
    def leases(self) -> Mapping[int, BrokerLease]:
        """Leases by broker id; one that is not `held` belongs to a broker that stopped."""
        return MappingProxyType(self._leases)

    @property
    def format_version(self) -> int:
        """The highest format version that every broker supports, including brokers that are down."""
        return lowest_format_version(self._leases.values())

    @property
    def is_frozen(self) -> bool:
        """Whether the cache has stopped following every kind but Leases.

        A broker freezes its view if the store may be older than the view, so that old objects do not replace newer ones.
        See docs/design/cluster.md#the-newest-view-is-written-back.
        """
        return self.provenance.frozen is not None

    def version_of(self, kind: str) -> int:
        """Return the store's resource version up to which the cache has received the changes of a kind."""
        if kind in self.provenance.versions:
            return self.provenance.versions[kind]
        # The copy on disk came from an earlier release, which saved no versions.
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
        """The slice that `WatchProbe` changes to test whether the watch of PartitionSets still delivers events.

        It is the first slice of `__consumer_offsets`. The result is None if that slice is missing, or if the cluster is
        small enough to list all slices instead.
        """
        if not self.is_large:
            return None
        topic = self._by_name.get(CONSUMER_OFFSETS)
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
        ids = self._topic_ids_by_name.get(name, ())
        return [
            self._hidden[topic_id]
            for topic_id in ids
            if topic_id in self._hidden and topic_id not in self.purged_ids
        ]

    def is_deleted(self, topic_id: UUID) -> bool:
        """Whether a topic is known to be deleted, that is, in its grace period or purged."""
        return topic_id not in self._by_id and (topic_id in self._slices or topic_id in self.purged_ids)

    def is_lost(self, name: str) -> bool:
        """Whether a topic of this name is missing although it was neither deleted nor given up.

        See docs/design/cluster.md#lost-objects.
        """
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

    def routed_partition(self, name: str, index: int) -> PartitionState | None:
        """Return one partition with the leader to which requests should go, which may be one of `successors`."""
        topic = self._by_name.get(name)
        state = topic.partition(index) if topic is not None else None
        if topic is None or state is None:
            return None
        return self.successors.redirect(topic.topic_id, index, state)

    def partition_sets(self) -> Iterator[PartitionSet]:
        """Yield every PartitionSet, including those of deleted topics."""
        for part in self._objects[PARTITION_SET].values():
            assert isinstance(part, PartitionSet)
            yield part

    def topic_objects(self) -> Iterator[Topic]:
        """Yield every Topic object, or none if the kind is not watched."""
        for topic in self._objects[TOPIC].values():
            assert isinstance(topic, Topic)
            yield topic

    def rebalances(self) -> Iterator[Rebalance]:
        """Yield every Rebalance, or none if the kind is not watched."""
        for rebalance in self._objects[REBALANCE].values():
            assert isinstance(rebalance, Rebalance)
            yield rebalance

    def objects(self, kind: str) -> Mapping[str, Typed]:
        """Return the objects of a kind by name."""
        return MappingProxyType(self._objects[kind])

    def knows(self, kind: str) -> bool:
        """Whether a complete list of the kind was loaded, so that a missing object is known not to exist."""
        return kind in self._listed

    def users(self) -> Iterator[User]:
        """Yield every User, or none if the kind is not watched."""
        for user in self._objects[USER].values():
            assert isinstance(user, User)
            yield user

    def access_rules(self) -> tuple[AccessRules, ...] | None:
        """Return every AccessRules object, or None if they have not been listed yet. None does not mean "no rules"."""
        if not self.knows(ACCESS_RULES):
            return None
        return tuple(
            rules for rules in self._objects[ACCESS_RULES].values() if isinstance(rules, AccessRules)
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

    def forget_lost(self, kind: str) -> None:
        """Accept the deletion of the lost objects of a kind."""
        if self.provenance.lost(kind):
            self.provenance.forget_kind(kind)
            self._mark_all_changed()

    def _mark_all_changed(self) -> None:
        """Make `changed_since` return None for every earlier version, so that callers rebuild everything."""
        self.version += 1
        self._evicted_version = self.version

    def replace(self, kind: str, objects: Iterable[Object]) -> list[Change]:
        """Replace all objects of a kind with a complete list, and return the changes."""
        return self._replace(kind, (self._parse(kind, obj) for obj in objects))

    def _replace(
        self, kind: str, objects: Iterable[ParsedObject], newer: Collection[str] = ()
    ) -> list[Change]:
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
        removed_names = [name for name in self._objects[kind] if name not in seen]
        for name in removed_names:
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

    def _parse(self, kind: str, obj: Object) -> ParsedObject:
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
        return ParsedObject(name, obj["metadata"].get("uid", ""), value, encoded)

    def _put(self, kind: str, parsed: ParsedObject) -> Change | None:
        """Store a parsed object and update the indexes. Return the change, or None if the cache's objects are unchanged."""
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
            self._last_cluster = _LastCluster(new, encoded)
        is_substantial = old is None or not _is_equivalent(old, new)
        change = Change(kind, name, old, new, is_substantial)
        self._index(change)
        return change

    def _remove(self, kind: str, name: str) -> Change | None:
        """Remove an object and update the indexes. Return the change, or None if there is nothing to report.

        If the removal is unexpected, the object's last version is kept as a lost object.
        """
        was_malformed = self._malformed[kind].pop(name, None) is not None
        old = self._objects[kind].pop(name, None)
        if old is None:
            if was_malformed and kind == USER:
                # A User that could never be parsed may still have a credential to revoke.
                return Change(kind, name, None, None, substantial=True)
            return None
        if kind in self._encoded:
            self._keep_if_lost(name, old, self._encoded[kind].pop(name))
        change = Change(kind, name, old, None, substantial=True)
        self._index(change)
        return change

    def _keep_if_lost(self, name: str, removed: Typed, encoded: bytes) -> None:
        """Save the last version of a removed object, unless its removal is expected."""
        if isinstance(removed, PartitionSet):
            if removed.topic_id not in self.purged_ids and not self._expects_missing_slices:
                self.provenance.keep(PARTITION_SET, name, encoded, removed.topic_id)
        elif isinstance(removed, AccessRules):
            is_from_kafka_client = removed.managed_by in (CREATED_BY_KAFKA_ADMIN, CLIENT_QUOTAS_MANAGER)
            if is_from_kafka_client:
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
            self._index_purges(change)
        elif change.kind == PARTITION_SET:
            self._index_slice(change)

    def _index_purges(self, change: Change) -> None:
        """Refresh `purged_ids` from the ClusterState, and stop treating the slices of purged topics as lost."""
        self.purged_ids = frozenset(self.state.purged_topic_ids if self.state is not None else ())
        self.provenance.forget_purged(self.purged_ids)
        if _has_missed_purges(change):
            # Any missing slice may belong to a topic whose purge the ClusterState no longer lists.
            self.provenance.forget_kind(PARTITION_SET)
            self._expects_missing_slices = True

    def _index_slice(self, change: Change) -> None:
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
        """Increase `version`, and move the changed object to the end of the history.

        The history has one entry for each object. The new entry inherits the topics of the entry that it replaces,
        because a caller may not have seen that entry yet.
        """
        self.version += 1
        key = change.kind, change.name
        former = self._changed.pop(key, None)
        topics = {part.topic_name for part in (change.old, change.new) if isinstance(part, PartitionSet)}
        if former is not None:
            topics |= former.topics
        self._changed[key] = Changed(self.version, change.kind, change.name, frozenset(topics))
        if len(self._changed) > _CHANGES_MAX:
            _, oldest = self._changed.popitem(last=False)
            self._evicted_version = oldest.version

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
        """Rebuild a topic's entries in the lookup tables from its slices."""
        slices_by_index = self._slices.get(topic_id, {})
        slices = _usable_slices(slices_by_index)
        ids_of_name = self._topic_ids_by_name.setdefault(name, {})
        ids_of_name.pop(topic_id, None)
        self._by_id.pop(topic_id, None)
        self._hidden.pop(topic_id, None)
        if slices:
            topic = TopicView(topic_id, slices[0].topic_name, slices)
            if topic.deleting:
                self._hidden[topic_id] = topic
            else:
                self._by_id[topic_id] = topic
            ids_of_name[topic_id] = None
        if not slices_by_index:
            self._slices.pop(topic_id, None)
        if not ids_of_name:
            del self._topic_ids_by_name[name]
        self._index_name(name, ids_of_name)

    def _index_name(self, name: str, topic_ids: Iterable[UUID]) -> None:
        """Choose the visible topic that a name refers to, and update the totals."""
        self._adjust_totals(name, -1)
        visible = [self._by_id[topic_id] for topic_id in topic_ids if topic_id in self._by_id]
        if visible:
            # Two visible topics share a name only by mistake. All brokers must then choose the same one, the oldest.
            self._by_name[name] = min(
                visible, key=lambda topic: (topic.slices[0].creation_timestamp, topic.topic_id)
            )
        else:
            self._by_name.pop(name, None)
        self._adjust_totals(name, 1)

    def _adjust_totals(self, name: str, sign: int) -> None:
        """Add (1) or subtract (-1) the partitions and replicas of the visible topic of this name."""
        topic = self._by_name.get(name)
        if topic is not None:
            self.partition_count += sign * topic.partition_count
            self.replica_count += sign * sum(map(count_replicas, topic.slices))

    # -- copy on disk --

    def to_bytes(self) -> bytes:
        """Serialize, with a checksum, everything that a broker needs to keep serving without the store (invariant 3)."""
        return self.capture()()

    def capture(self) -> Callable[[], bytes]:
        """Take a snapshot of the cache, and return a function that serializes the snapshot as `to_bytes` would.

        Taking the snapshot is cheap, but serializing a large cluster is not. The caller can run the function in another
        thread while the cache keeps changing.
        """
        # AccessRules that were never listed are omitted, because an empty list would mean that there are no rules.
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
            **self._deleted_cluster_field(),
        }
        return partial(_with_checksum, _MAGIC + b" %08x\n", document)

    def capture_changes(self, changes: Iterable[Changed]) -> Callable[[], bytes]:
        """Like `capture`, but for only the changed objects. The bytes are appended to an earlier result of `to_bytes`."""
        # Even an empty list tells the reader of the copy that AccessRules have been listed (see `_apply_appended`).
        objects: dict[str, list[bytes]] = {ACCESS_RULES: []} if ACCESS_RULES in self._listed else {}
        gone: dict[str, list[bytes]] = {}
        for change in changes:
            encoded = self._encoded[change.kind].get(change.name)
            if encoded is None:
                gone.setdefault(change.kind, []).append(orjson.dumps(change.name))
            else:
                objects.setdefault(change.kind, []).append(encoded)
        position = self.provenance.encode_position()
        document: Document = {
            "objects": objects,
            "gone": gone,
            "position": position,
            **self._deleted_cluster_field(),
        }
        return partial(_with_checksum, b"\n%08x ", document)

    def _deleted_cluster_field(self) -> dict[str, bytes]:
        """Return the field that saves the last version of a deleted Cluster."""
        if self.cluster is not None or self._last_cluster is None:
            return {}
        return {_DELETED_CLUSTER: self._last_cluster.encoded}

    def from_bytes(self, data: bytes) -> list[Change]:
        """Load the output of `to_bytes` and any appended changes.

        Raises ValueError if the data is corrupt, has another format or belongs to another cluster. Raises `MALFORMED` if
        the checksums are right but a field is wrong. The cache is unchanged after any of these errors.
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
        objects_by_kind = {kind: saved["objects"][kind] for kind in _SAVED_KINDS if kind in saved["objects"]}
        # Parse every line before the first one changes the cache.
        state = self._parse_saved({**saved, "objects": objects_by_kind, "gone": {}})
        appended = [self._parse_saved(orjson.loads(line[_CHECKSUM_BYTES:])) for line in lines]
        changes: list[Change] = []
        for kind, objects in state.objects.items():
            changes += self._replace(kind, objects)
        self._load_history(state)
        for saved_line in appended:
            changes += self._apply_appended(saved_line)
        return changes

    def _parse_saved(self, saved: Mapping[str, Any]) -> _SavedLine:
        """Parse one line of the on-disk copy without changing the cache. Raises `MALFORMED`."""
        objects = {kind: [self._parse(kind, obj) for obj in rows] for kind, rows in saved["objects"].items()}
        gone = {kind: list(names) for kind, names in saved["gone"].items()}
        if not all(kind in KINDS for kind in (*objects, *gone)):
            raise ValueError("the saved cluster state has an unknown kind of object")
        names = [parsed.name for rows in objects.values() for parsed in rows]
        if not all(isinstance(name, str) for name in itertools.chain(names, *gone.values())):
            raise TypeError("the saved cluster state has a name that is not a string")
        provenance = {field: saved[field] for field in ("position", "lost") if field in saved}
        Provenance().load(provenance)  # raises now if the later load would
        obj = saved.get(_DELETED_CLUSTER)
        deleted_cluster = _LastCluster(Cluster.from_object(obj), _encode(obj)) if obj else None
        return _SavedLine(objects, gone, provenance, deleted_cluster)

    def _apply_appended(self, line: _SavedLine) -> Iterator[Change]:
        """Apply one line that `capture_changes` wrote, and yield the changes. The caller must consume them all."""
        for kind, objects in line.objects.items():
            self._listed.add(kind)
            for parsed in objects:
                change = self._put(kind, parsed)
                if change is not None:
                    yield change
        for kind, names in line.gone.items():
            for name in names:
                change = self._remove(kind, name)
                if change is not None:
                    yield change
        self._load_history(line)

    def _load_history(self, line: _SavedLine) -> None:
        """Load a line's provenance, and the last version of the Cluster if the Cluster was deleted."""
        self.provenance.load(line.provenance)
        if self.cluster is None:
            self._last_cluster = line.deleted_cluster


def _usable_slices(slices_by_index: Mapping[int, PartitionSet]) -> tuple[PartitionSet, ...]:
    """Return a topic's slices from index 0 on, as far as their partition numbers have no gap."""
    slices: list[PartitionSet] = []
    while len(slices) in slices_by_index:
        part = slices_by_index[len(slices)]
        slices.append(part)
        if len(part.partitions) != SLICE_SIZE:
            break  # only the last slice may be partly filled
    return tuple(slices)


def _has_missed_purges(change: Change) -> bool:
    """Return whether so many topics were purged between two ClusterStates that the later one may not list them all.

    The ClusterState lists only the last `MAX_PURGED_IDS` purges. If the new list still has the last id of the old list,
    then it also has every id that was added since.
    """
    old, new = change.old, change.new
    if not isinstance(old, ClusterState) or not isinstance(new, ClusterState):
        return False
    if len(new.purged_topic_ids) < MAX_PURGED_IDS:
        return False  # the list is not full, so it has dropped no id
    lists_overlap = bool(old.purged_topic_ids) and old.purged_topic_ids[-1] in new.purged_topic_ids
    return not lists_overlap


def _is_intact(appended_line: bytes) -> bool:
    checksum, body = appended_line[:_CHECKSUM_BYTES], appended_line[_CHECKSUM_BYTES:]
    return checksum == b"%08x " % zlib.crc32(body)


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
    """Whether two versions of an object are so similar that the change is not `Change.substantial`."""
    if isinstance(old, BrokerLease) and isinstance(new, BrokerLease):
        return bool(_lease_details(old) == _lease_details(new))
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
