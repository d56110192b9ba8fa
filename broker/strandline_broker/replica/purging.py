"""Deletes the logs that this broker no longer needs (docs/design/cluster.md#epochs).

A log is deleted in exactly two cases:

- `ClusterState` lists its topic as purged.
- Other brokers have taken over its partition. The deletion is first recorded on disk (`replica.former_copies`).

If a partition is merely absent from the view, its log stays on disk. The purger acts on the newest view, even if that is
not persisted, so that it can free a full disk.

**The store must confirm that a replica was removed**, because the view may lag. Suppose that one move drops this broker and
a second one adds it again, while its view shows neither. The broker keeps fetching, so the leader adds it to the ISR. If it
deleted its log when the first move reached its view, it could be elected without any record. A replica is therefore deleted
in three steps:

1. The view shows its removal, and the replica is closed. It sends no more fetches.
2. `confirm_removals` reads the same state from the store. Any later move finds a broker that has stopped fetching.
3. The next `purge` deletes the log, if the view still has that state.
"""

import logging
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.replica.former_copies import FormerCopies, may_delete
from strandline_cluster.model import MALFORMED, PARTITION_SET, PartitionSet, PartitionState, format_partitions
from strandline_cluster.stores.store import ClusterStore, NotFound, StoreError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
    from uuid import UUID

    from strandline_broker.log.directory.catalog import LogRecord
    from strandline_broker.log.manager import LogManager
    from strandline_broker.problems import PartitionId
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)
CONFIRMATION_INTERVAL_S: Final = 1.0
"""The pause between two calls of `confirm_removals`, which sends no request unless a replica was removed."""


class _TakenOver(NamedTuple):
    """A log on this broker's disk whose partition other brokers have taken over."""

    key: PartitionId
    record: LogRecord
    slice_name: str
    """The PartitionSet that has the partition."""
    state: PartitionState
    """The partition's state in the view."""


class ReplicaPurger:
    """Deletes unneeded logs. The caller closes their partitions first, and opens no log during a purge."""

    def __init__(
        self,
        broker_id: int,
        view: ClusterView,
        logs: LogManager,
        former_copies: FormerCopies,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
    ) -> None:
        self._broker_id = broker_id
        self._view = view
        self._catalog = logs.catalog
        self._directories = logs.directories
        self._former_copies = former_copies
        self._run_blocking = run_blocking
        # The closed replicas that the last `purge` has kept, because the store had not confirmed their removal.
        self._unconfirmed: list[_TakenOver] = []
        # The state that the store had for each replica, after that replica was closed.
        self._confirmed: dict[PartitionId, PartitionState] = {}
        self.needs_retry = False
        """Whether a deletion failed in the last `purge`. That does not affect the open partitions."""

    def unneeded(self, keys: Iterable[PartitionId]) -> list[PartitionId]:
        """Return those of these partitions whose logs are to be deleted."""
        taken_over = {replica.key for replica in self._taken_over()}
        return [
            (topic_id, index)
            for topic_id, index in keys
            if topic_id in self._view.purged_ids or (topic_id, index) in taken_over
        ]

    async def confirm_removals(self, store: ClusterStore) -> bool:
        """Compare the closed replicas' states with the store's. Return whether `purge` can now delete one of them."""
        by_slice: dict[str, list[_TakenOver]] = {}
        for replica in self._unconfirmed:
            by_slice.setdefault(replica.slice_name, []).append(replica)
        for name, replicas in by_slice.items():
            if not self._view.store_responds:
                break
            try:
                stored = PartitionSet.from_object(await store.get(PARTITION_SET, name))
            except NotFound:
                continue  # the view will learn why
            except (StoreError, *MALFORMED) as error:
                logger.warning("keeping former replicas until %s can be read: %s", name, error)
                continue
            states = dict(enumerate(stored.partitions, stored.first_partition))
            for replica in replicas:
                _, index = replica.key
                if states.get(index) == replica.state:
                    self._confirmed[replica.key] = replica.state
        return any(map(self._is_confirmed, self._unconfirmed))

    def _is_confirmed(self, replica: _TakenOver) -> bool:
        return self._confirmed.get(replica.key) == replica.state

    async def purge(self, open_partitions: Collection[PartitionId]) -> None:
        """Delete the logs of purged topics, and the closed replicas whose removal the store has confirmed."""
        state = self._view.state
        purged_ids = state.purged_topic_ids if state is not None else ()
        purged = self._directories.held(purged_ids) if purged_ids else []
        # Skip the scan in the common case that every log on disk is open.
        has_closed_logs = self._catalog.identified_count > len(open_partitions)
        removed = self._taken_over() if has_closed_logs else ()
        closed = [replica for replica in removed if replica.key not in open_partitions]
        taken_over = [replica for replica in closed if self._is_confirmed(replica)]
        self._unconfirmed = [replica for replica in closed if not self._is_confirmed(replica)]
        self._confirmed = {replica.key: replica.state for replica in taken_over}
        if not (purged or taken_over or self._directories.has_unsynced_deletions):
            self.needs_retry = False
            return
        is_complete = await self._run_blocking(partial(self._delete, purged, taken_over))
        self.needs_retry = not is_complete

    def _delete(self, purged: Iterable[UUID], taken_over: list[_TakenOver]) -> bool:
        """Delete the logs of these topics and replicas. Return False if a retry is needed. Blocks."""
        is_complete = self._directories.delete(())  # completes the deletions whose sync has failed
        for topic_id in purged:
            is_complete &= self._directories.purge(topic_id)
        is_complete &= self._delete_former_replicas(taken_over)
        return is_complete

    def _taken_over(self) -> Iterator[_TakenOver]:
        """Yield the replicas on this broker's disk that other brokers have taken over."""
        for record in self._catalog.identified():
            key, log_epoch = record.partition_id, record.last_epoch
            if log_epoch is None:
                continue  # the log could not be read, so it may be newer than the view
            topic_id, index = key
            topic = self._view.visible_or_hidden(topic_id)
            slice_ = topic.partition_set(index) if topic is not None else None
            if slice_ is None:
                continue
            state = slice_.partition(index)
            if may_delete(state, self._broker_id, log_epoch):
                yield _TakenOver(key, record, slice_.name, state)

    def _delete_former_replicas(self, taken_over: list[_TakenOver]) -> bool:
        """Record the replicas in `FormerCopies`, then delete them. Return False if a retry is needed. Blocks."""
        if not taken_over:
            return True
        epochs = {replica.key: replica.state.leader_epoch for replica in taken_over}
        try:
            is_recorded = self._former_copies.note(epochs, self._view.purged_ids)
        except OSError as error:
            logger.error("keeping former replicas because their deletion cannot be recorded: %s", error)
            return False
        # The file of records is full, so the logs are kept. A retry would not help.
        if not is_recorded:
            return True
        names = [replica.record.key for replica in taken_over]
        logger.info("deleting replicas that other brokers have taken over: %s", format_partitions(names))
        return self._directories.delete([replica.record for replica in taken_over])
