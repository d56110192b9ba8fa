"""Applies actions to the cluster store in priority order, and waits until the informer shows the writes.

An *action* is a write that a decision requests: a Create, a Patch or a Delete. An action may have an *owner*, which is
the work queue's key of the Topic that caused it. If the store rejects such an action, only that Topic backs off.

Decisions are made from the *informer*, a cache that can lag behind the store. A write therefore carries *tests*,
conditions that make it fail if its object has changed. Tests cannot protect against an object that the cache lacks. For
example, a broker looks empty if the cache lacks a new PartitionSet with a replica on it. Before an action that relies on
the absence of an object, the writer therefore *confirms* that absence with a list from the store.

During a hold, the writer also rejects destructive actions (see `rollback.hold_guard`).
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple
from uuid import UUID

from strandline_cluster.model import (
    LABEL_CLUSTER,
    LABEL_TOPIC,
    LEASE,
    MALFORMED,
    PARTITION_SET,
    TOPIC,
    Object,
    Topic,
    topic_label,
)
from strandline_cluster.stores.kubernetes_api import Denied
from strandline_cluster.stores.store import (
    AlreadyExists,
    ClusterStore,
    Conflict,
    Invalid,
    NotFound,
    Unavailable,
)
from strandline_cluster.views.cache import Change
from strandline_cluster.views.view import ClusterView
from strandline_operator.controller.actions import Action, Create, Delete, Notice, Patch, Priority, target_of
from strandline_operator.controller.rollback.hold_guard import violates_hold
from strandline_operator.controller.runtime.work_queue import Key
from strandline_operator.controller.topics.ownership import find_heir

logger = logging.getLogger(__name__)

# Measured on a real API server: 16 concurrent writes saturate it, and 64 add little.
WRITE_CONCURRENCY = 16
# The limit for elections while writes succeed slowly. Such writes usually wait for a webhook, and do not load the server.
SLOW_ELECTION_CONCURRENCY = 64
# After this time, the remaining Topic writes of one priority yield, so that Topics created meanwhile get their turn.
TIME_BUDGET_S = 2.0
# After this time, the remaining elections yield, so that they are decided from current verdicts and the status gets a turn.
ELECTION_TIME_BUDGET_S = 4.0
# How long to wait for the informer to show a write. A write that it still lacks causes a conflict in the next pass.
OWN_WRITES_TIMEOUT_S = 2.0
# Up to this many topic names are looked up by label. For more names, all PartitionSets are listed.
MAX_NAME_LOOKUPS = 4
# The number of rejected writes that conditions report. Further rejections are only logged.
MAX_REJECTIONS = 1_000


class _Version(NamedTuple):
    """One version of a stored object."""

    key: Key
    resource_version: str
    """Empty if the object is gone."""


@dataclass(slots=True)
class Applied:
    """The outcome of a series of writes."""

    # The version that each successful write has produced.
    written: set[_Version] = field(default_factory=set)
    # False if the pass must be retried. The rejection of a write that has an owner affects only that owner.
    clean: bool = True
    # Whether a write failed for a reason other than a conflict.
    failed: bool = False
    # Whether that has happened to an election.
    has_failed_election: bool = False
    # Whether an election has yielded at the end of its time budget.
    has_postponed_election: bool = False
    # The duration of the slowest successful write.
    slowest_write_s: float = 0.0
    # The owners whose writes were rejected, and which must back off.
    rejected: set[Key] = field(default_factory=set)
    # The owners whose writes yielded to more urgent work.
    postponed: set[Key] = field(default_factory=set)

    @property
    def is_idle(self) -> bool:
        """Whether nothing was written or postponed, and the pass needs no retry."""
        return self.clean and not (self.written or self.postponed or self.has_postponed_election)


async def write(store: ClusterStore, action: Action) -> str:
    """Apply one action. Return the new resourceVersion, or an empty string if the object is gone. Raises StoreError."""
    kind, name = action.kind, action.name
    if isinstance(action, Delete):
        await store.delete_if(kind, name, uid=action.uid, tests=action.tests)
        return ""
    if isinstance(action, Create):
        obj = await store.create(kind, action.object)
    else:
        obj = await store.patch_if(
            kind,
            name,
            uid=action.uid,
            tests=action.tests,
            operations=action.operations,
            subresource=action.subresource,
        )
    # Removing the last finalizer completes a pending deletion.
    is_gone = obj["metadata"].get("deletionTimestamp") and not obj["metadata"].get("finalizers")
    return "" if is_gone else str(obj["metadata"]["resourceVersion"])


def _schedule_retry(action: Action, applied: Applied) -> None:
    """Record in `applied` that an action must be tried again.

    A failure in a tenant's namespace delays only the Topic that owns the action, so that one tenant cannot slow down the
    Cluster. Any other failure makes the whole pass back off and run again.
    """
    if target_of(action).namespace and action.owner is not None:
        applied.rejected.add(action.owner)
    else:
        applied.clean = False


def _reject_hold_violations(actions: Sequence[Action], applied: Applied) -> list[Action]:
    """Return the actions that may be written during a hold, and record the others as failed."""
    accepted = []
    for action in actions:
        if not violates_hold(action):
            accepted.append(action)
            continue
        logger.error(
            "not applying a destructive change of %s %s during a hold; this is a bug, please report it",
            action.kind,
            action.name,
        )
        _record_rejection(action, applied)
    return accepted


def _record_rejection(action: Action, applied: Applied) -> None:
    """Record a write that an immediate retry would not help. Its owner backs off, or the whole pass if it has none."""
    applied.failed = True
    if action.owner is None:
        applied.clean = False
    else:
        applied.rejected.add(action.owner)


class Writer:
    """Sends the writes of one controller to the store.

    In each pass, the controller calls `begin_pass`, then `apply` one or more times, and finally `wait_until_seen` if
    anything was written. `is_preempted` returns True while an election is waiting. Writes that have an owner are then
    postponed, so that a long series of changes to Topics does not delay a failover.
    """

    def __init__(
        self,
        store: ClusterStore,
        view: ClusterView,
        notify: Callable[[Notice], None],
        is_preempted: Callable[[], bool],
        tenant_store: Callable[[str], ClusterStore],
    ) -> None:
        """`tenant_store` returns the store of a tenant's namespace."""
        self._tenant_store = tenant_store
        self._store = store
        self._view = view
        self._notify = notify
        self._is_preempted = is_preempted
        # The store's error message for each rejected write, by object, until the write succeeds.
        self.rejections: dict[Key, str] = {}
        # The resourceVersion of each object that the informer shows.
        self._versions: dict[Key, str] = {}
        # The versions that the informer has shown since `begin_pass`, including those that were replaced since.
        self._seen_in_pass: set[_Version] = set()
        # The written versions that `wait_until_seen` still waits for.
        self._unseen: set[_Version] = set()
        # Whether the current pass has made its decision during a hold.
        self._is_held = False
        self._election_concurrency = WRITE_CONCURRENCY
        view.on_change(self._record_change)

    def begin_pass(self, wanted: Sequence[Action], *, is_held: bool, has_slow_writes: bool = False) -> None:
        """Forget the changes of the previous pass, and the rejections of writes that are no longer wanted."""
        self._is_held = is_held
        self._election_concurrency = SLOW_ELECTION_CONCURRENCY if has_slow_writes else WRITE_CONCURRENCY
        self._seen_in_pass.clear()
        if self.rejections:
            keys = set(map(target_of, wanted))
            self.rejections = {key: message for key, message in self.rejections.items() if key in keys}

    async def apply(self, actions: Sequence[Action], applied: Applied) -> None:
        """Apply actions and record the outcome in `applied`.

        All writes of one priority run concurrently, and finish before those of the next priority begin. A failed write
        raises nothing. Raises StoreError if a list that confirms an absence fails.
        """
        if self._is_held:
            actions = _reject_hold_violations(actions, applied)
        for priority in sorted({action.priority for action in actions}):
            wanted = [action for action in actions if action.priority is priority]
            confirmed = await self._confirm_absences(wanted)
            if len(confirmed) < len(wanted):
                applied.clean = False
            confirmed = await self._confirm_no_heirs(confirmed, applied)
            are_elections = priority is Priority.ELECTION
            limit = asyncio.Semaphore(self._election_concurrency if are_elections else WRITE_CONCURRENCY)
            time_budget_s = ELECTION_TIME_BUDGET_S if are_elections else TIME_BUDGET_S
            yield_at = asyncio.get_running_loop().time() + time_budget_s
            async with asyncio.TaskGroup() as tasks:
                for action in confirmed:
                    tasks.create_task(self._write(action, limit, yield_at, applied))
            if priority is Priority.RECORD_PURGE and not applied.clean:
                # Later priorities remove the objects of purged topics. That must wait until the purges are recorded.
                break

    async def wait_until_seen(self, applied: Applied) -> None:
        """Wait until the informer shows the writes, so that the next pass does not repeat them."""
        self._unseen = {
            version
            for version in applied.written - self._seen_in_pass
            if self._versions.get(version.key, "") != version.resource_version
        }
        with contextlib.suppress(TimeoutError):
            await self._view.wait_until(lambda _: not self._unseen, OWN_WRITES_TIMEOUT_S)

    def _record_change(self, change: Change) -> None:
        if change.kind == LEASE:
            return
        resource_version = change.new.resource_version if change.new is not None else ""
        changed = change.new or change.old
        namespace = changed.foreign_namespace if isinstance(changed, Topic) else ""
        key = Key(change.kind, namespace, change.name)
        if resource_version:
            self._versions[key] = resource_version
        else:
            self._versions.pop(key, None)
        version = _Version(key, resource_version)
        self._seen_in_pass.add(version)
        self._unseen.discard(version)

    async def _write(
        self, action: Action, limit: asyncio.Semaphore, yield_at: float, applied: Applied
    ) -> None:
        """Apply one action, unless it is an election or has an owner, and its turn comes after the loop time `yield_at`."""
        key, owner = target_of(action), action.owner
        is_election = action.priority is Priority.ELECTION
        loop = asyncio.get_running_loop()
        label = f"{key.kind} {key.name}"
        if key.namespace:
            label += f" in namespace {key.namespace}"
        async with limit:
            started_at = loop.time()
            if is_election and started_at > yield_at:
                applied.has_postponed_election = True
                return
            if owner is not None and (self._is_preempted() or started_at > yield_at):
                applied.postponed.add(owner)
                return
            try:
                resource_version = await write(self._store_of(key.namespace), action)
            except (Conflict, NotFound, AlreadyExists) as error:
                logger.debug("%s changed concurrently; deciding again: %s", label, error)
                _schedule_retry(action, applied)
            except (Invalid, Denied) as error:
                logger.error("the cluster store rejected %s: %s", label, error)
                if len(self.rejections) < MAX_REJECTIONS:
                    self.rejections[key] = str(error)
                applied.has_failed_election |= is_election
                _record_rejection(action, applied)
            except Unavailable as error:
                logger.warning("the cluster store is unavailable; retrying: %s", error)
                applied.failed = True
                applied.has_failed_election |= is_election
                _schedule_retry(action, applied)
            else:
                applied.written.add(_Version(key, resource_version))
                applied.slowest_write_s = max(applied.slowest_write_s, loop.time() - started_at)
                self.rejections.pop(key, None)
                for notice in action.notices:
                    self._notify(notice)

    def _store_of(self, namespace: str) -> ClusterStore:
        """Return the store of a tenant's namespace, or that of the Cluster's namespace for an empty string."""
        return self._tenant_store(namespace) if namespace else self._store

    async def _confirm_absences(self, actions: list[Action]) -> list[Action]:
        """Drop the actions that rely on a free topic name or on an empty broker, if the store contradicts them."""
        new_topic_names = {
            action.object["spec"]["topicName"]
            for action in actions
            if isinstance(action, Create) and action.needs_fresh_list
        }
        stored_ids_by_name = await self._topic_ids(new_topic_names)
        assigned: set[int] = set()
        if any(isinstance(action, Patch) and action.unless_assigned for action in actions):
            assigned = await self._assigned_brokers()

        def is_confirmed(action: Action) -> bool:
            if isinstance(action, Create) and action.needs_fresh_list:
                spec = action.object["spec"]
                stored_ids = stored_ids_by_name.get(spec["topicName"], set())
                # The other slices of the new topic itself may already exist.
                return stored_ids <= {UUID(spec["topicId"])}
            if isinstance(action, Patch):
                return assigned.isdisjoint(action.unless_assigned)
            return True

        return list(filter(is_confirmed, actions))

    async def _confirm_no_heirs(self, actions: list[Action], applied: Applied) -> list[Action]:
        """Drop the deletion of a topic if the store has an *heir*: another Topic that declares the same topic.

        A deletion is also dropped if the list fails. In both cases, only its own Topic is delayed.
        """
        confirmed: list[Action] = []
        topics_by_namespace: dict[str, Mapping[str, Sequence[Topic]] | None] = {}
        for action in actions:
            topic = action.unless_heir_of if isinstance(action, Patch) else None
            if topic is None:
                confirmed.append(action)
                continue
            if topic.foreign_namespace not in topics_by_namespace:
                topics_by_namespace[topic.foreign_namespace] = await self._topics_by_name(
                    topic.foreign_namespace
                )
            topics = topics_by_namespace[topic.foreign_namespace]
            if topics is not None and find_heir(topic, topics.get(topic.topic_name, ())) is None:
                confirmed.append(action)
            elif action.owner is not None:
                applied.rejected.add(action.owner)
        return confirmed

    async def _topics_by_name(self, namespace: str) -> dict[str, list[Topic]] | None:
        """List the Topics of a tenant's namespace or the Cluster's, by topic name. Return None if the list fails."""
        store = self._store_of(namespace)
        try:
            objects, _ = await store.list(TOPIC)
        except Unavailable as error:
            logger.warning("a deletion waits, because the Topics cannot be listed: %s", error)
            return None
        topics: dict[str, list[Topic]] = {}
        for obj in objects:
            with contextlib.suppress(*MALFORMED):  # The informer has logged the object.
                topic = Topic.from_object(obj)
                topics.setdefault(topic.topic_name, []).append(topic)
        return topics

    async def _topic_ids(self, names: Collection[str]) -> dict[str, set[UUID]]:
        """Return the ids of the stored topics by name, for at least these names. Deleted topics are left out."""
        selectors: list[tuple[str, str] | None] = [None]  # None selects all PartitionSets.
        if len(names) <= MAX_NAME_LOOKUPS:
            selectors = [(LABEL_TOPIC, topic_label(name)) for name in names]
        ids_by_name: dict[str, set[UUID]] = {}
        for selector in selectors:
            objects, _ = await self._store.list(PARTITION_SET, selector)
            # The partitions are not parsed, because there may be very many.
            for obj in objects:
                with contextlib.suppress(*MALFORMED):  # The informer has logged the object.
                    spec = obj["spec"]
                    if self._belongs_to_cluster(obj) and not spec.get("deleting"):
                        ids_by_name.setdefault(spec["topicName"], set()).add(UUID(spec["topicId"]))
        return ids_by_name

    async def _assigned_brokers(self) -> set[int]:
        """Return the brokers that the stored PartitionSets assign replicas to, including those of deleted topics."""
        assigned: set[int] = set()
        objects, _ = await self._store.list(PARTITION_SET)
        for obj in filter(self._belongs_to_cluster, objects):
            for partition in obj["spec"]["partitions"]:
                assigned.update(partition["replicas"], partition.get("target") or ())
        return assigned

    def _belongs_to_cluster(self, obj: Object) -> bool:
        labels: Mapping[str, str] = obj["metadata"].get("labels") or {}
        return labels.get(LABEL_CLUSTER) == self._view.cluster_name
