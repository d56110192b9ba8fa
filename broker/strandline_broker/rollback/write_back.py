"""Writes a broker's view of the cluster back to a store that was restored from a backup.

After such a rollback, all brokers freeze their views. For each kind of object, the controller names a donor. The kinds are
written in the order PartitionSets, AccessRules, ClusterState. The last write ends the write-back.

A donor takes these steps for its kind:

1. It lists the stored objects.
2. It confirms in the ClusterState that it is still the donor.
3. It writes each object, on the condition that the object still has the listed resource version.
4. It records in the ClusterState that the kind is written.

Because of steps 2 and 3, the delayed writes of a donor that was replaced cannot land after those of its successor.
Nothing is deleted. `rollback.histories` explains *witnesses* and *overruled* brokers, and computes each partition's
state. See docs/design/cluster.md#the-newest-view-is-written-back.

The store ends up with these objects:

- Each PartitionSet of the view, with all epochs 1,000 above both copies. The gap fences delayed writes and missing
  brokers.
- The topics that only the store has. They are hidden if the view has purged them, or has another topic of that name.
- The AccessRules that only the store has, without their Allow rules.
- The view's ClusterState, with the higher bucket stamp and producer id block, and the store's phase of a suspension.
"""

import asyncio
import logging
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Final
from uuid import UUID

import orjson

from strandline_broker.rollback.histories import has_diverged, recovered_slice
from strandline_broker.rollback.reads import read_leases, read_state
from strandline_cluster.access.acl import Permission
from strandline_cluster.lifecycle.recovery import next_era, recovery_patch
from strandline_cluster.lifecycle.suspension import suspension_of
from strandline_cluster.model import (
    ACCESS_RULES,
    ANNOTATION_BUCKET_STAMP,
    ANNOTATION_RECOVERY,
    ANNOTATION_SUSPENSION,
    ANNOTATION_USERS_VERSION,
    CLUSTER,
    CLUSTER_STATE,
    LABEL_CLUSTER,
    MALFORMED,
    PARTITION_SET,
    WRITTEN_BACK_KINDS,
    AccessRules,
    ClusterState,
    Donor,
    FrozenView,
    Hold,
    Object,
    PartitionSet,
    Recovery,
    RecoveryPhase,
    ReplicaRef,
    new_object,
)
from strandline_cluster.partitions.transitions import mark_deleting
from strandline_cluster.stores.store import ClusterStore
from strandline_cluster.validation.quantity import format_time

if TYPE_CHECKING:
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

_CONCURRENT_WRITES: Final = 4
# Objects by name.
_Objects = Mapping[str, Object]


class WriteBack:
    """The writes of one broker during one freeze."""

    def __init__(self, broker_id: int, store: ClusterStore, view: ClusterView, clock: Clock) -> None:
        self._broker_id = broker_id
        self._store = store
        self._view = view
        self._clock = clock
        # By object name, the resource versions that this broker has written in `_attempted_recovery`. A retry skips an
        # object that still has this version, because a second write would raise its epochs again.
        self._written: dict[str, str] = {}
        self._attempted_recovery = Recovery()

    async def write_due_kind(self, recovery: Recovery, frozen: FrozenView) -> None:
        """Write the next kind and record that, if this view is its donor. Raises StoreError; the caller retries."""
        kind = recovery.due_kind
        if recovery.donors[kind] != Donor(self._broker_id, frozen.era, frozen.versions[kind]):
            return
        if recovery != self._attempted_recovery:
            self._attempted_recovery = recovery
            self._written = {}
        stored = await self._list(kind)
        cluster = await self._store.get(CLUSTER, self._view.cluster_name)
        state = await read_state(self._store, self._view.cluster_name)
        if state is None or state.recovery != recovery:
            return  # this broker may no longer be the donor
        if cluster["metadata"].get("deletionTimestamp"):
            return  # the cluster is being deleted, so its objects must not be created again

        logger.info("writing the %s objects of this broker's view back to the store", kind)
        if kind == CLUSTER_STATE:
            # This object contains the record of the write-back, so no separate record follows.
            await self._write_all(kind, [self._recovered_state(state)], stored)
        elif kind == ACCESS_RULES:
            await self._write_all(kind, self._recovered_rules(stored, state), stored)
            await self._record_written(state, kind)
        else:
            await self._write_slices(stored, state, frozen)

    async def _write_slices(self, stored: _Objects, state: ClusterState, frozen: FrozenView) -> None:
        """Write the slices back, or stop the write-back if the histories have diverged and the user has not chosen one."""
        recovery = state.recovery
        if not recovery.is_chosen:
            divergence = await self._find_divergence(stored, recovery, frozen)
            if divergence:
                diverged = replace(recovery, phase=RecoveryPhase.DIVERGED, divergence=divergence)
                await self._store_recovery(state, diverged)
                return
        await self._write_all(PARTITION_SET, self._recovered_slices(stored, recovery), stored)
        await self._record_written(state, PARTITION_SET)

    # -- what to write --

    def _known_slices(self) -> Iterator[Object]:
        """Yield the view's slices, and the lost ones unless a later topic has taken their name."""
        yield from self._view.saved_objects(PARTITION_SET)
        topic_ids = {name: str(topic.topic_id) for name, topic in self._view.topics.items()}
        for obj in map(orjson.loads, reversed(self._view.provenance.lost(PARTITION_SET))):
            spec = obj["spec"]
            if spec.get("deleting"):
                yield obj  # a deleted topic does not occupy its name
                continue
            owner_of_name = topic_ids.setdefault(spec["topicName"], spec["topicId"])
            if owner_of_name == spec["topicId"]:
                yield obj

    async def _find_divergence(self, stored: _Objects, recovery: Recovery, frozen: FrozenView) -> str:
        """Return what overruled brokers may have done that the write-back would undo, or an empty string."""
        leases = await read_leases(self._store, self._view.cluster_name)
        running = {
            ReplicaRef(lease.broker_id, lease.generation) for lease in leases if lease.frozen is not None
        }
        # If fewer than half of the brokers are witnesses, perhaps only their own Leases were rolled back. The store's
        # topic settings and ACLs may then be newer than this view's, and must not be overwritten without approval.
        is_minority = 2 * len(recovery.witnesses) < len(frozen.brokers)
        for obj in self._known_slices():
            await asyncio.sleep(0)  # there may be many slices, and the broker is still serving clients
            known = PartitionSet.from_object(obj)
            in_store = _stored_version(known, stored)
            if is_minority and _has_later_settings(in_store, known):
                return f"changed topic {known.topic_name}"
            min_isr = in_store.min_insync_replicas
            pairs = zip(known.partitions, in_store.partitions, strict=False)
            for index, (known_state, stored_state) in enumerate(pairs, known.first_partition):
                if has_diverged(known_state, stored_state, min_isr, recovery.witnesses, running):
                    return f"acknowledged records of {known.topic_name}-{index}"
        if is_minority:
            stored_rules = await self._list(ACCESS_RULES)
            if _specs(stored_rules.values()) != _specs(self._view.saved_objects(ACCESS_RULES)):
                return "changed ACLs"
        return ""

    def _recovered_slices(self, stored: _Objects, recovery: Recovery) -> Iterator[Object]:
        """Yield the slices to write: first the view's, and then those of topics that only the store has."""
        known_topic_ids = set()
        visible_names = set()
        for obj in self._known_slices():
            known = PartitionSet.from_object(obj)
            known_topic_ids.add(known.topic_id)
            if not known.deleting:
                visible_names.add(known.topic_name)
            recovered = recovered_slice(known, _stored_version(known, stored), recovery.witnesses)
            yield {**obj, "spec": recovered.spec_object()}

        now = format_time(self._clock.latest_ms())
        for obj in stored.values():
            if UUID(obj["spec"]["topicId"]) in known_topic_ids:
                continue
            store_only = _read_slice(obj)
            if store_only is None:
                continue
            # The topic stays. It is hidden if the view has purged it, or has another topic of that name.
            if store_only.topic_name in visible_names or store_only.topic_id in self._view.purged_ids:
                store_only = mark_deleting(store_only, now)
            yield {**obj, "spec": recovered_slice(store_only, store_only, recovery.witnesses).spec_object()}

    def _recovered_rules(self, stored: _Objects, state: ClusterState) -> Iterator[Object]:
        """Yield the view's AccessRules, and then those that only the store has, without their Allow rules."""
        view = self._view
        if not view.knows(ACCESS_RULES):
            return
        known = list(view.saved_objects(ACCESS_RULES))
        if view.state is not None and view.state.uid != state.uid:
            # The ClusterState was deleted too, so these rules were lost with it, and not deleted by a client.
            known += map(orjson.loads, view.provenance.lost(ACCESS_RULES))
        yield from known
        # An object that only the store has may have been deleted after the backup, to revoke its permissions. It
        # therefore keeps only its Deny rules.
        for name in sorted(stored.keys() - _specs(known).keys()):
            store_only = AccessRules.fail_closed(stored[name])
            denials = tuple(rule for rule in store_only.rules if rule.permission is Permission.DENY)
            yield {**stored[name], "spec": replace(store_only, rules=denials, groups=()).spec_object()}

    def _recovered_state(self, stored: ClusterState) -> Object:
        """Return the view's ClusterState in a new era, with a hold on the controller's destructive actions."""
        known = self._view.state or stored
        obj = next(self._view.saved_objects(CLUSTER_STATE), None) or stored.to_object()
        era = next_era(stored, self._view.leases, self._clock.now_ms(), above=known.recovery.era)
        recovery = replace(
            stored.recovery,
            phase=RecoveryPhase.HELD,
            era=era,
            written=WRITTEN_BACK_KINDS,
            hold=self._hold_after_write_back(known, stored),
        )
        annotations = dict(obj["metadata"].get("annotations") or {})
        annotations[ANNOTATION_RECOVERY] = recovery.to_annotation()
        if stored.bucket_stamp > known.bucket_stamp:
            annotations[ANNOTATION_BUCKET_STAMP] = str(stored.bucket_stamp)
        # These describe the Secret and the pods, which are not written back.
        annotations[ANNOTATION_USERS_VERSION] = stored.users_version
        if suspension_of(known).phase or suspension_of(stored).phase:
            annotations[ANNOTATION_SUSPENSION] = stored.suspension
        annotations = {key: value for key, value in annotations.items() if value}
        # Either history may have handed out producer ids, and no id may be handed out twice.
        next_block = max(known.next_producer_id_block, stored.next_producer_id_block)
        spec = {**obj["spec"], "nextProducerIdBlock": next_block}
        return {"metadata": {**obj["metadata"], "annotations": annotations}, "spec": spec}

    def _hold_after_write_back(self, known: ClusterState, stored: ClusterState) -> Hold:
        """Return the hold, which keeps the controller from undoing the write-back.

        The Cluster, Topic and User objects are not written back, so they may still be old. During the hold, the
        controller takes no destructive action because of them, and compares the Cluster with the donor's copy of its
        spec. See docs/design/cluster.md#old-intent-waits-for-a-person.
        """
        cluster = self._view.last_cluster
        # If an earlier hold is still in effect, the view's Cluster is itself an old one, so the spec in that hold is
        # kept.
        hold = known.recovery.hold or Hold(cluster.spec if cluster is not None else None)
        has_other_users = known.users_version not in ("", stored.users_version)
        return replace(
            hold,
            has_older_credentials=hold.has_older_credentials or has_other_users,
            is_recreated=hold.is_recreated or known.uid != stored.uid,
        )

    # -- requests --

    async def _list(self, kind: str) -> _Objects:
        objects, _ = await self._store.list(kind, (LABEL_CLUSTER, self._view.cluster_name))
        return {obj["metadata"]["name"]: obj for obj in objects}

    async def _write_all(self, kind: str, wanted: Iterable[Object], stored: _Objects) -> None:
        remaining = iter(wanted)

        async def write_remaining() -> None:
            for obj in remaining:
                await self._write(kind, obj, stored.get(obj["metadata"]["name"]))

        # The writers share the iterator `remaining`, so each object is written once.
        writers = [write_remaining() for _ in range(_CONCURRENT_WRITES)]
        errors = await asyncio.gather(*writers, return_exceptions=True)
        for error in errors:
            if error is not None:
                raise error

    async def _write(self, kind: str, wanted: Object, stored: Object | None) -> None:
        """Create an object, or replace it if it is still at the resource version of `stored`."""
        metadata = wanted["metadata"]
        name = metadata["name"]
        annotations = metadata.get("annotations")
        if stored is None:
            obj = new_object(
                kind, name, wanted["spec"], labels=metadata.get("labels"), annotations=annotations
            )
            result = await self._store.create(kind, obj)
        else:
            version = stored["metadata"]["resourceVersion"]
            if version == self._written.get(name):
                return  # an earlier attempt has written the object
            operations = [{"op": "add", "path": "/spec", "value": wanted["spec"]}]
            if annotations:
                operations.append({"op": "add", "path": "/metadata/annotations", "value": annotations})
            tests = [("/metadata/resourceVersion", version)]
            result = await self._store.patch_if(
                kind, name, uid=stored["metadata"]["uid"], tests=tests, operations=operations
            )
        self._written[name] = result["metadata"]["resourceVersion"]

    async def _record_written(self, state: ClusterState, kind: str) -> None:
        await self._store_recovery(state, replace(state.recovery, written=(*state.recovery.written, kind)))

    async def _store_recovery(self, state: ClusterState, recovery: Recovery) -> None:
        tests, operations = recovery_patch(state, recovery)
        await self._store.patch_if(
            CLUSTER_STATE, state.name, uid=state.uid, tests=tests, operations=operations
        )


def _stored_version(known: PartitionSet, stored: _Objects) -> PartitionSet:
    """Return the store's version of a slice, or `known` itself if that version is missing or malformed."""
    return _read_slice(stored.get(known.name)) or known


def _has_later_settings(in_store: PartitionSet, known: PartitionSet) -> bool:
    """Return whether the store has a change of the topic's configuration, or of its deletion, that the view lacks."""
    if in_store.topic_epoch <= known.topic_epoch:
        return False
    return in_store.config != known.config or in_store.deleting != known.deleting


def _read_slice(obj: Object | None) -> PartitionSet | None:
    """Parse a stored slice. A malformed one has no history that could matter."""
    try:
        return PartitionSet.from_object(obj) if obj is not None else None
    except MALFORMED:
        return None


def _specs(objects: Iterable[Object]) -> dict[str, object]:
    return {obj["metadata"]["name"]: obj.get("spec") for obj in objects}
