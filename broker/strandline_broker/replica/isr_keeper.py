"""Writes a leader's ISR changes to the cluster store.

In Kafka, a leader sends ISR changes to the controller. Here, it writes them to the partition's slice in the cluster store
itself. The broker's view of the store may lag behind the broker's own writes.

One `IsrKeeper` task runs on each broker. It adds followers that have caught up, removes followers that lag or whose broker
is draining, and gives up a leadership when the log has failed. It also clears the flag `recovering` and requests new
leader epochs (ADR 0011). It never decides that a broker is dead, which is the controller's job.

The task works in rounds. A round decides which changes are needed, and sends one patch for each PartitionSet. The patch
is conditional on the partition epochs that the decision was based on, so the store rejects an outdated decision.

A write may be applied even if its response never arrives. A leader therefore registers each change as an *attempt* with
its `Leadership` before it sends the change. From then on, the high watermark also waits for the members of the attempted
ISR. Safety depends on this order (docs/design/cluster.md#isr-and-high-watermark):

    decide ──▶ register the attempt ──▶ persist it, if it adds a member ──▶ send it to the store
       ──stored──▶ confirmed when the view shows it
       ──rejected──▶ withdrawn, and decided again from the next view
       ──unknown──▶ stays registered until the view shows a later partition epoch; retried or superseded

An attempt that adds a member is persisted first, because a leader that resumes its epoch after a clean stop must keep
waiting for a member that the store may have added. Removals need no record, because the persisted ISR includes all their
members. `isr-attempts.json` is replaced atomically and contains one JSON object:

    {"version": 1, "attempts": [{"topicId", "partition", "state"}]}
"""

import asyncio
import logging
from typing import TYPE_CHECKING, NamedTuple
from uuid import UUID

import orjson

from strandline_broker.log.state.checksums import verified, with_checksum
from strandline_broker.problems import PartitionId
from strandline_broker.seams.waiting import wait_for_event_until
from strandline_cluster.model import (
    MALFORMED,
    PARTITION_SET,
    BrokerIdentity,
    BrokerPhase,
    PartitionSet,
    PartitionState,
)
from strandline_cluster.network.backoff import Backoff
from strandline_cluster.partitions.demotions import with_demotion
from strandline_cluster.partitions.transitions import (
    Live,
    depose,
    effective_min_isr,
    grow_isr,
    hand_over,
    recovered,
    removable_followers,
    renew_epoch,
    shrink_isr,
    step_down,
    supersede_writes,
)
from strandline_cluster.stores.patches import patch_partitions
from strandline_cluster.stores.store import ClusterStore, Conflict, Invalid, NotFound, StoreError, Unavailable

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping

    from strandline_broker.replica.leadership import Leadership
    from strandline_broker.replica.old_logs import OldLogs
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.cache import ClusterCache
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)
WRITE_TIMEOUT_S = 40.0
"""After this long without a response, the outcome of a write counts as unknown. The store's own limits are shorter."""
RETRY_MAX_S = 1.0
"""The longest backoff after a round has failed."""
WRITE_CONCURRENCY = 4
"""The number of patches that may be in flight at once."""
# A full scan, which checks every led partition, is expensive. A requested scan therefore starts no sooner after the
# previous one than this long for each led partition, which is one second for a thousand partitions.
_SCAN_PAUSE_PER_PARTITION_S = 0.001


class _Change(NamedTuple):
    """The new state of one partition.

    `partition` is the replica whose attempt is withdrawn if the store rejects the change. It is None for changes that have
    no attempt to withdraw: those for a log that could not be opened, and those that `OldLogs` proposes.
    """

    partition: Partition | None
    state: PartitionState


class _SliceChanges(NamedTuple):
    """The changes that one patch writes to a PartitionSet, by partition index."""

    partition_set: PartitionSet
    changes: dict[int, _Change]


_ChangesBySlice = dict[str, _SliceChanges]
"""The changes of one round, by the name of the PartitionSet."""


def _add_change(due: _ChangesBySlice, slice_: PartitionSet, index: int, change: _Change) -> None:
    if slice_.name not in due:
        due[slice_.name] = _SliceChanges(slice_, {})
    due[slice_.name].changes[index] = change


class IsrKeeper:
    """The task that maintains the ISRs of the partitions that this broker leads.

    `led` yields the partitions that this broker leads or must step down from, optionally restricted to given keys.
    `unusable` yields the partitions that it should lead but whose logs it cannot use. `old_logs` proposes changes for
    partitions that it does not lead.

    `lag_max_s` returns the current `replica.lag.time.max.ms` in seconds. `persist` writes the content of `ATTEMPTS_FILE`,
    and is run in a thread through `run_blocking`.
    """

    def __init__(
        self,
        *,
        store: ClusterStore,
        view: ClusterView,
        clock: Clock,
        rng: random.Random,
        lag_max_s: Callable[[], float],
        led: Callable[..., Iterable[tuple[PartitionId, Partition]]],
        persist: Callable[[bytes], None],
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
        unusable: Callable[[], Iterable[PartitionId]] = tuple,
        old_logs: OldLogs | None = None,
    ) -> None:
        self._old_logs = old_logs
        self._unusable = unusable
        self._store = store
        self._view = view
        self._clock = clock
        self._rng = rng
        self._lag_max_s = lag_max_s
        self._led = led
        self._persist = persist
        self._run_blocking = run_blocking
        self._wake = asyncio.Event()
        # The next round checks either all partitions or only those in `_requested`.
        self._is_full_scan_requested = True
        self._requested: dict[PartitionId, None] = {}
        # Partitions of a rejected patch, which another partition may have caused. The next round checks them again.
        self._rejected: dict[PartitionId, None] = {}
        # The earliest loop time for a requested full scan, and the time at which a full scan is due anyway.
        self._full_scan_allowed_at = self._full_scan_due_at = 0.0
        self._led_count = 0  # at the last full scan
        self._on_disk: bytes = encode_attempts(())  # the content of `ATTEMPTS_FILE`
        self._persisting = asyncio.Lock()
        # Partitions with a write in flight.
        self._writing: set[PartitionId] = set()
        # Changes that were stored but are not in the view yet.
        self._stored: dict[PartitionId, PartitionState] = {}
        # Changes whose outcome is unknown. If the store rejects a retry, the first write may still have succeeded.
        self._unknown_outcomes: dict[PartitionId, list[PartitionState]] = {}
        self.shrinks = 0
        self.expansions = 0
        """ISR members removed and added so far, for metrics."""

    def wake(self, keys: Iterable[PartitionId] | None = None) -> None:
        """Schedule a check of these partitions, or of all, because a follower may have caught up or roles changed."""
        if keys is None:
            self._is_full_scan_requested = True
        else:
            self._requested.update(dict.fromkeys(keys))
        self._wake.set()

    async def run(self) -> None:
        """Maintain the ISRs until cancelled. Store and disk errors are retried.

        Most rounds check only the partitions that were passed to `wake`. A *full scan* checks all partitions. It runs on
        request, after a failed round, and twice in each `replica.lag.time.max.ms`. The periodic scan is needed because a
        follower that has stopped fetching causes no call of `wake`.
        """
        backoff = Backoff(self._rng, cap_s=RETRY_MAX_S)
        loop = asyncio.get_running_loop()
        while True:
            keys = self._rejected | self._requested
            self._requested, self._rejected = {}, {}
            now = loop.time()
            is_full_scan = now >= self._next_full_scan_at()
            succeeded = True
            try:
                if is_full_scan:
                    self._is_full_scan_requested = False
                    succeeded = await self._round(None)
                elif keys:
                    succeeded = await self._round(keys)
            except OSError as error:
                logger.error("ISR changes are delayed because they cannot be persisted: %s", error)
                succeeded = False
            if not succeeded:
                # `wake` does not shorten the backoff, because every fetch may call it.
                await asyncio.sleep(backoff.next_s())
                self._is_full_scan_requested, self._full_scan_allowed_at = True, 0.0
                continue
            backoff.reset()
            if is_full_scan:
                self._full_scan_allowed_at = now + self._led_count * _SCAN_PAUSE_PER_PARTITION_S
                self._full_scan_due_at = now + self._lag_max_s() / 2
            await wait_for_event_until(self._wake, self._next_full_scan_at())
            self._wake.clear()

    def _next_full_scan_at(self) -> float:
        return self._full_scan_allowed_at if self._is_full_scan_requested else self._full_scan_due_at

    async def _round(self, keys: Collection[PartitionId] | None = None) -> bool:
        """Write the changes that are due for the partitions in `keys`, or for all partitions.

        Returns False if a write must be retried after a backoff.
        """
        live = live_brokers(self._view)
        # Step-downs go first because they need no disk write, and a disk failure may be their cause.
        succeeded = await self._write_all(self._step_down_changes(live, keys))
        old_log_changes = self._old_log_changes(live, keys)
        if old_log_changes:
            succeeded &= await self._write_all(old_log_changes)
        isr_changes = self._register_attempts(live, keys)
        if isr_changes:
            await self.persist_attempts()
            succeeded &= await self._write_all(isr_changes)
        return succeeded

    def _led_among(self, keys: Collection[PartitionId] | None) -> list[tuple[PartitionId, Partition]]:
        return list(self._led() if keys is None else self._led(keys))

    def _slice_of(self, key: PartitionId) -> PartitionSet | None:
        """Return the PartitionSet that contains a partition in the view."""
        topic_id, index = key
        topic = self._view.visible_or_hidden(topic_id)
        return topic.partition_set(index) if topic is not None else None

    def _register_attempts(self, live: Live, keys: Collection[PartitionId] | None) -> _ChangesBySlice:
        """Register the changes that the led partitions need as attempts, and return them."""
        due: _ChangesBySlice = {}
        led = self._led_among(keys)
        if keys is None:
            self._led_count = len(led)
        stale = self._view.stale_brokers()
        for key, partition in led:
            if key in self._writing or partition.leadership is None:
                continue
            decision = self._decide(key, partition, partition.leadership, live, stale)
            if decision is not None:
                slice_, state = decision
                _, index = key
                _add_change(due, slice_, index, _Change(partition, state))
        return due

    def _step_down_changes(self, live: Live, keys: Collection[PartitionId] | None) -> _ChangesBySlice:
        """Return the changes that give up the leaderships that this broker cannot exercise.

        A partition is *unfit* if its log is open, but this broker has stopped leading and must not lead again in the same
        epoch. It is *unusable* if the log cannot be opened or was deleted. Only a full scan looks for unusable partitions.
        """
        due: _ChangesBySlice = {}
        for key, partition in self._led_among(keys):
            if partition.leadership is None and partition.unfit_epoch >= 0:
                self._step_down_unfit(due, key, partition, live)
        if keys is None:
            for key in self._unusable():
                self._step_down_unusable(due, key, live)
        return due

    def _step_down_unfit(
        self, due: _ChangesBySlice, key: PartitionId, partition: Partition, live: Live
    ) -> None:
        """Add the change that ends the epoch in which this broker must not lead again."""
        _, index = key
        slice_ = self._slice_of(key)
        if slice_ is None or key in self._writing:
            return
        state = slice_.partition(index)
        if state.leader_epoch != partition.unfit_epoch:
            return  # that epoch has already ended
        # While the log is failed, this broker should also leave the ISR, so that it is not elected again (`step_down`).
        # Otherwise the log has been truncated and works again, so it is enough to end the epoch (`depose`).
        min_isr = slice_.min_insync_replicas
        new = step_down(state, live=live, min_isr=min_isr) if partition.log.failed else depose(state)
        _add_change(due, slice_, index, _Change(partition, new))

    def _step_down_unusable(self, due: _ChangesBySlice, key: PartitionId, live: Live) -> None:
        """Add the change that gives up a partition whose log this broker cannot open or has deleted."""
        _, index = key
        slice_ = self._slice_of(key)
        if slice_ is None or key in self._writing:
            return
        state = slice_.partition(index)
        new = step_down(state, live=live, min_isr=slice_.min_insync_replicas)
        # If no other member is alive, this broker stays in the ISR. It would then be elected and step down endlessly.
        if state.leader in new.isr_ids:
            return  # this broker would be reelected endlessly
        _add_change(due, slice_, index, _Change(None, new))

    def _old_log_changes(self, live: Live, keys: Collection[PartitionId] | None) -> _ChangesBySlice:
        """Return the changes that keep an outdated log from leading (`replica.old_logs`).

        None of them adds an ISR member, so they need not be registered as attempts.
        """
        due: _ChangesBySlice = {}
        if self._old_logs is None:
            return due
        overdue_before = self._clock.monotonic() - self._lag_max_s()
        for key in self._old_logs.pending():
            if keys is not None and key not in keys:
                continue
            slice_ = self._slice_of(key)
            if slice_ is None:
                continue
            _, index = key
            state = slice_.partition(index)
            new = self._old_logs.propose(
                key, state, live=live, min_isr=slice_.min_insync_replicas, overdue_before=overdue_before
            )
            if new is not state:
                _add_change(due, slice_, index, _Change(None, new))
        return due

    async def _write_all(self, due: _ChangesBySlice) -> bool:
        """Write all changes. Return False if a write must be retried after a backoff."""
        limit = asyncio.Semaphore(WRITE_CONCURRENCY)
        async with asyncio.TaskGroup() as group:
            writes = [
                group.create_task(self._write(limit, slice_, changes)) for slice_, changes in due.values()
            ]
        return all(write.result() for write in writes)

    def _decide(
        self,
        key: PartitionId,
        partition: Partition,
        leadership: Leadership,
        live: Live,
        stale: Collection[int],
    ) -> tuple[PartitionSet, PartitionState] | None:
        """Choose the next change of a led partition, and register it as an attempt.

        Returns the PartitionSet and the new state to write, or None if nothing is to be written now. A change of the ISR
        comes first, then any other change that the partition has requested, and last a write that settles earlier
        attempts.
        """
        slice_ = self._slice_of(key)
        if slice_ is None:
            return None
        _, index = key
        state = leadership.state
        newest = slice_.partition(index)
        # In both of these cases, the keeper is woken again once the newer state has been applied.
        if newest is not state and newest != state:  # the identity check saves most comparisons
            return None  # the view has a state that the partition has not applied yet
        if self._stored.get(key) in leadership.attempts:
            return None  # the store has a change that the view does not show yet
        self._forget_settled_writes(key, leadership)

        new = self._resize_isr(partition, leadership, live, stale, slice_.min_insync_replicas)
        if new is state:
            new = _requested_change(partition, leadership, live)
        if new is not state:
            is_registered = leadership.attempt(new)
            if is_registered:
                return slice_, new
        if not leadership.attempts:
            return None
        # Earlier attempts have an unknown outcome, and no new write will settle them. The high watermark still waits for
        # their members, one of which may be dead. Raising the partition epoch ensures that they can no longer succeed.
        new = supersede_writes(state)
        leadership.attempt(new)  # it adds no member, so it may be sent even if too many attempts are pending
        return slice_, new

    def _forget_settled_writes(self, key: PartitionId, leadership: Leadership) -> None:
        """Forget a partition's earlier writes, except for attempts whose outcome is still unknown."""
        self._stored.pop(key, None)
        if key not in self._unknown_outcomes:
            return
        earlier = self._unknown_outcomes.pop(key)
        unsettled = [state for state in earlier if state in leadership.attempts]
        if unsettled:
            self._unknown_outcomes[key] = unsettled

    def _resize_isr(
        self, partition: Partition, leadership: Leadership, live: Live, stale: Collection[int], min_isr: int
    ) -> PartitionState:
        """Return the state without the members that must leave or, if there are none, with the followers that may join."""
        state, high_watermark, now = leadership.state, partition.high_watermark, self._clock.monotonic()
        lagging = leadership.lagging(partition.log.end_offset, high_watermark, now, self._lag_max_s())
        if lagging:
            return shrink_isr(state, out_of_sync=lagging, min_isr=min_isr)
        removable = removable_followers(state, live=live, min_isr=min_isr)
        if removable:
            return shrink_isr(state, out_of_sync=removable, min_isr=min_isr)
        # A stale Lease says something about a follower only while this leader can renew its own Lease.
        disconnected = () if state.leader in stale else stale
        grown = state
        for follower in leadership.offer_joins(live, high_watermark, now):
            if not _admit_to_isr(partition, state, follower.broker_id, min_isr):
                continue
            grown = grow_isr(
                grown,
                follower,
                live=live,
                high_watermark=high_watermark,
                epoch_start=leadership.epoch_start,
                min_isr=min_isr,
                disconnected=disconnected,
            )
        return grown

    @property
    def has_unpersisted_attempts(self) -> bool:
        """Whether `persist_attempts` has something to write."""
        return self._encoded_attempts() != self._on_disk

    async def persist_attempts(self) -> None:
        """Persist all attempts that add an ISR member. Raises OSError.

        A broker with a full disk also calls this, while it has released its space reserve.
        """
        async with self._persisting:
            content = self._encoded_attempts()
            if content != self._on_disk:
                await self._run_blocking(lambda: self._persist(content))
                self._on_disk = content

    def _encoded_attempts(self) -> bytes:
        return encode_attempts(
            (key, attempt)
            for key, partition in self._led()
            if partition.leadership is not None
            for attempt in partition.leadership.unconfirmed_growth()
        )

    async def _write(
        self, limit: asyncio.Semaphore, slice_: PartitionSet, changes: dict[int, _Change]
    ) -> bool:
        """Send one patch. Return False if its outcome is unknown or the store considers it invalid.

        A rejected attempt is withdrawn, unless an earlier write of the same state had an unknown outcome, because the store
        may have applied that write.
        """
        keys = {(slice_.topic_id, index) for index in changes}
        self._writing |= keys
        try:
            async with limit:
                patch = patch_partitions(slice_, {index: change.state for index, change in changes.items()})
                async with asyncio.timeout(WRITE_TIMEOUT_S):
                    await self._store.patch_if(
                        PARTITION_SET,
                        slice_.name,
                        uid=slice_.uid,
                        tests=patch.tests,
                        operations=patch.operations,
                    )
        except (Conflict, NotFound, Invalid) as error:
            logger.info("ISR change of %s was rejected, re-evaluating: %s", slice_.name, error)
            # The store rejects a patch as a whole, possibly because of a single partition, so all are decided again.
            self._rejected.update(dict.fromkeys((slice_.topic_id, index) for index in changes))
            for index, (partition, state) in changes.items():
                unknown = self._unknown_outcomes.get((slice_.topic_id, index), ())
                if partition is not None and state not in unknown:
                    partition.withdraw_isr_change(state)
            return not isinstance(error, Invalid)
        except (Unavailable, TimeoutError) as error:
            logger.warning("ISR change of %s: the outcome is unknown: %s", slice_.name, error)
            self._record_unknown_outcome(slice_, changes)
            return False
        except StoreError as error:
            logger.error("ISR change of %s: %s", slice_.name, error)
            self._record_unknown_outcome(slice_, changes)
            return False
        finally:
            self._writing -= keys
        self._record_stored(slice_, changes)
        return True

    def _record_stored(self, slice_: PartitionSet, changes: dict[int, _Change]) -> None:
        """Remember, count and log the changes that the store has accepted. They take effect when the view shows them."""
        for index, (_, state) in changes.items():
            key = (slice_.topic_id, index)
            self._stored[key] = state
            before = slice_.partition(index)
            if self._old_logs is not None:
                self._old_logs.note_stored(key, before, state)
            growth = len(state.isr) - len(before.isr)
            self.shrinks += max(0, -growth)
            self.expansions += max(0, growth)
            ends_recovering = before.recovering and not state.recovering
            has_new_epoch = state.leader != -1 and state.leader_epoch > before.leader_epoch
            logger.info(
                "%s-%d: %s%sISR %s in partition epoch %d",
                slice_.topic_name,
                index,
                "recovered, " if ends_recovering else "",
                f"new leader epoch {state.leader_epoch}, " if has_new_epoch else "",
                list(state.isr_ids),
                state.partition_epoch,
            )

    def _record_unknown_outcome(self, slice_: PartitionSet, changes: dict[int, _Change]) -> None:
        """Remember that these changes may have been stored. They are attempts, so `MAX_ATTEMPTS` limits their number."""
        for index, (_, state) in changes.items():
            unknown = self._unknown_outcomes.setdefault((slice_.topic_id, index), [])
            if state not in unknown:
                unknown.append(state)


def _requested_change(partition: Partition, leadership: Leadership, live: Live) -> PartitionState:
    """Return the state with the first change that the partition needs apart from its ISR, or the same state.

    In order, these changes are: clearing the flag `recovering`, starting a new leader epoch because the tier can no longer
    write to the bucket in this one, and passing the leadership to a replica that the tier has named.
    """
    state, tier = leadership.state, partition.tier
    if partition.may_end_recovering:
        new = recovered(state, broker_id=partition.leader_id, leader_epoch=leadership.epoch)
        if new is not state:
            return new
    leading = None if tier is None else tier.leading
    if leading is None:
        return state
    if leading.renewal is not None:
        new = renew_epoch(
            state,
            broker_id=partition.leader_id,
            leader_epoch=leadership.epoch,
            above=leading.renewal.above,
            recovering=leading.renewal.recovering,
        )
        if new is not state:
            return new
    for successor in leading.successors:
        new = hand_over(state, successor, live=live)
        if new is not state:
            return new
    return state


def _admit_to_isr(partition: Partition, state: PartitionState, broker_id: int, min_isr: int) -> bool:
    """Return whether the tier lets a follower that has caught up join the ISR. This may request a check of objects.

    A replica that a reassignment adds lacks the older records. Once it joined, the reassignment would finish and delete the
    old replicas, and with them possibly the last good copies. It therefore waits for the repair of records that the bucket
    has lost. It also waits for the last check of their objects, unless producers need it in the ISR.
    """
    tier = partition.tier
    if tier is None or not state.removing or broker_id not in state.adding:
        return True
    followers = (member for member in state.isr_ids if member != state.leader)
    if tier.lacks_guarded_records(broker_id, followers):
        return False
    admit = None if tier.leading is None else tier.leading.admit_added_replica
    if admit is None or len(state.isr) < effective_min_isr(min_isr, state):
        return True
    return admit(state, broker_id)


def live_brokers(view: ClusterCache) -> dict[int, BrokerIdentity]:
    """Return the brokers that hold a Lease and have finished starting, according to the view."""
    return {
        lease.broker_id: with_demotion(lease.identity, view.state)
        for lease in view.leases.values()
        if lease.held and lease.state is not BrokerPhase.STARTING
    }


ATTEMPTS_FILE = "isr-attempts.json"
VERSION = 1


def encode_attempts(attempts: Iterable[tuple[PartitionId, PartitionState]]) -> bytes:
    """Return the content of the file."""
    entries = [
        {"topicId": str(topic_id), "partition": index, "state": state.to_object()}
        for (topic_id, index), state in attempts
    ]
    return with_checksum(orjson.dumps({"version": VERSION, "attempts": entries}))


def decode_attempts(data: bytes) -> Mapping[PartitionId, list[PartitionState]]:
    """Return the attempts by partition. Raises ValueError when the file cannot be read."""
    attempts: dict[PartitionId, list[PartitionState]] = {}
    try:
        saved = orjson.loads(verified(data))
        if saved["version"] != VERSION:
            raise ValueError(
                f"{ATTEMPTS_FILE} has version {saved['version']}, but this broker supports {VERSION}"
            )
        for entry in saved["attempts"]:
            key = (UUID(entry["topicId"]), int(entry["partition"]))
            attempts.setdefault(key, []).append(PartitionState.from_object(entry["state"]))
    except MALFORMED as error:
        raise ValueError(f"{ATTEMPTS_FILE} cannot be read: {error!r}") from error
    return attempts
