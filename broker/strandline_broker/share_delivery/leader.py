"""Serves one share group from one partition, on the broker that leads the partition.

`SharePartition` decides which member gets which records, but does no I/O. `SharePartitionLeader` surrounds it with
everything that takes time: it loads the state from the share coordinator, writes changes back, expires locks, and wakes
the fetches that wait for records.

    loading ──▶ serving ◀──▶ failing: a call failed and is retried
       └───────────┴──▶ closed: leadership ended, the stored state was reset, or nothing uses the share partition

A *call* is a load or a write at the share coordinator. At most one is in flight, so all acknowledgements that arrive
meanwhile share the next write. Methods do not start calls themselves. They change the state and then run
`_start_due_call`, which decides what is needed next.

**The lease.** A broker may have been replaced as the leader without knowing it. It must not deliver a record whose
acknowledgement the new leader has already confirmed to a consumer. Three rules prevent that:

1. Once the new leader has read the state, the share coordinator rejects the old leader's writes.
2. A successful write thus proves that no new leader had read the state when the write began. It gives the leader a
   *lease*: the leader may deliver to the fetches that arrive until `LEASE_S` after that moment.
3. The new leader confirms no acknowledgement for `LEASE_S` after its read, so the old lease has ended by then.

A busy share partition writes all the time, so the lease costs it nothing. An idle one makes an *empty write*, without any
changes, when a fetch needs a new lease.

**Resets.** An administrator can reset the group's offsets at the share coordinator, and the leader is not told. Its next
write is rejected, however. An empty write therefore also *verifies* that the loaded state is still the stored one. The
leader does that for each new share session, which is a member's series of fetches on this broker.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from strandline_broker.problems import Kind
from strandline_broker.share.lineage import epochs_below
from strandline_broker.share.partition import Demand, SharePartition
from strandline_broker.share.state import UNSET, EpochStart, SharePartitionKey, ShareState
from strandline_broker.share_delivery.batches import PartitionReader
from strandline_broker.share_delivery.dead_letters import DeadLetterWriter
from strandline_broker.share_delivery.fresh_configs import MAX_AGE_AT_FAILURE_S, MAX_AGE_AT_START_S
from strandline_broker.share_delivery.gaps import GapSearch
from strandline_broker.share_delivery.loading import begin_state, undo_truncated
from strandline_cluster.model import ACCESS_RULES
from strandline_cluster.network.backoff import Backoff
from strandline_protocol.errors import ErrorCode, KafkaError, quoted

if TYPE_CHECKING:
    from strandline_broker.replica.partition import Partition
    from strandline_broker.share_delivery.environment import Environment
    from strandline_protocol.fetch import Part
    from strandline_protocol.share import AcknowledgementBatch, AcquiredRecords

LEASE_S: Final = 0.5
"""The length of a lease, and therefore also how long a new leader delays its first confirmations."""
VERIFY_INTERVAL_S: Final = 30.0
"""How often a share partition that has fetches but no writes checks whether its stored state was reset."""
_READ_FAILURES_UNTIL_BLOCKED: Final = 2
"""After this many failed reads in a row, the broker's status reports that the group is blocked."""
_MAX_RETRY_DELAY_S: Final = 1.0

Confirmation = Callable[[KafkaError | None], None]
"""Reports the outcome of acknowledgements: None once they are committed, or an error if their outcome is unknown."""


class ShareWaiter(Protocol):
    """A share fetch that waits for records."""

    def retry(self) -> None:
        """Try again to acquire records, and respond if there are any."""
        ...


class Owner(Protocol):
    """The cache that a share partition belongs to."""

    def count_ranges(self, change: int) -> None:
        """Add to the number of ranges in memory."""
        ...

    def count_lost(self, leader: SharePartitionLeader, count: int) -> None:
        """Add to the number of offsets that were deleted before a share partition finished them."""

    def count_expired(self, leader: SharePartitionLeader, count: int) -> None:
        """Add to the number of offsets whose locks have expired."""
        ...

    def count_dropped(self, leader: SharePartitionLeader, count: int) -> None:
        """Add to the number of offsets that a share partition dropped at the delivery limit."""
        ...

    def count_rejected(self, leader: SharePartitionLeader, count: int) -> None:
        """Add to the number of offsets that members have rejected, and that get no dead letter."""
        ...

    def count_dead_letters(self, leader: SharePartitionLeader, count: int) -> None:
        """Add to the number of dead letters that a share partition has written."""
        ...

    def remove(self, leader: SharePartitionLeader) -> None:
        """Remove a share partition that has closed."""
        ...


class SharePartitionLeader:
    """One share partition during one leader epoch. All times are loop times."""

    def __init__(self, key: SharePartitionKey, partition: Partition, env: Environment, owner: Owner) -> None:
        self.key = key
        self.partition = partition
        self._leadership = partition.leadership
        self._leader_epoch = partition.leader_epoch
        self._env = env
        self._owner = owner
        self._reader = PartitionReader(partition, env.remote_reads, self, env.log)
        self._letters = DeadLetterWriter(self, self._reader, env)
        self._gaps = GapSearch(self._reader, env.new_turns(key.group_id), self._resume_after_gap_search)
        self._state: SharePartition | None = None
        """None until the state is loaded, and again after closing."""
        self._epochs: tuple[EpochStart, ...] = ()
        """The last leader epochs of the records that the state describes (`share.lineage`)."""
        self._counted_ranges = 0
        """This share partition's part of the owner's number of ranges."""
        self._session_count = 0
        self._read_failures = 0
        """The number of consecutive attempts that could not read the next records."""
        self._uncounted_lost = 0
        """How many offsets were skipped because they left the log, and are not reported to the owner yet."""
        self._lost_below = 0
        """The log start at the last such skip. All of those offsets are below it."""
        self.is_closed = False
        self.error: KafkaError | None = None
        """Why the share partition closed or the last call failed. Closed without an error, it may be loaded again."""
        self._waiters: dict[ShareWaiter, None] = {}
        """The waiting fetches in the order of their arrival. The dict serves as an ordered set."""
        self._is_wake_scheduled = False
        # Acknowledgements that wait for the next write, and for the write in flight.
        self._awaiting_next_write: list[Confirmation] = []
        self._awaiting_current_write: list[Confirmation] = []
        self._lease_end = -math.inf
        """Only fetches that arrived before this time may get records."""
        self._writable_from = -math.inf
        """Acknowledgements are not written before this time, when the lease of a former leader has ended."""
        self._wants_lease = False
        """Whether a write must renew the lease, even if nothing has changed."""
        self._backoff = Backoff(env.rng, cap_s=_MAX_RETRY_DELAY_S)
        self._lock_timer: asyncio.TimerHandle | None = None
        self._pause_timer: asyncio.TimerHandle | None = None
        """While this timer is set, no call to the share coordinator starts."""
        self._is_calling = False
        """Whether a load, a write or the refresh of configs before a write is in flight."""
        self._loading: asyncio.Task[None] | None = None
        self._added_sessions = 0
        """The number of sessions that were ever added, which is also the number of the newest one."""
        self._verified_sessions = 0
        """The sessions up to this number were added before a successful load or write began."""

    @property
    def is_current(self) -> bool:
        """Whether this broker still leads the partition as it did when the share partition was created."""
        return not self.is_closed and self.partition.leadership is self._leadership

    @property
    def acquired_count(self) -> int:
        """The number of offsets that members hold a lock on."""
        return self._state.acquired_count if self._state is not None and self.is_current else 0

    def serves(self, session_number: int) -> bool:
        """Return whether the session with this number from `add_session` may get records.

        The state must be loaded, the last call must not have failed, and a call that began after the session was added
        must have shown that the group's offsets were not reset.
        """
        return self._state is not None and self.error is None and session_number <= self._verified_sessions

    # -- sessions and waiting fetches ----------------------------------------------------------------------------------

    def add_session(self) -> int:
        """Count a session and return its number. It gets no records until a reset of the group's offsets is ruled out."""
        self._session_count += 1
        self._added_sessions += 1
        self._start_due_call()
        return self._added_sessions

    def remove_session(self, member_id: str | None) -> int:
        """Stop counting a session, and return the number of records that this has released.

        With a `member_id`, the records that this member has locked become available to others. With None, all locks stay
        until they are acknowledged or expire.
        """
        self._session_count -= 1
        released = 0
        if member_id is not None and self._state is not None and self.is_current:
            released = self._state.release_member(member_id)
        self._start_due_call()
        return released

    def add_waiter(self, waiter: ShareWaiter) -> None:
        """Queue a fetch. Fetches get records in the order in which they began to wait."""
        if not self._waiters:
            # The partition wakes this object through `data_arrived`, on behalf of all fetches in the queue.
            self.partition.fetch_waiters[self] = None
            self.partition.wait_for_stable(self)
        self._waiters[waiter] = None

    def remove_waiter(self, waiter: ShareWaiter) -> None:
        """Remove a fetch from the queue."""
        self._waiters.pop(waiter, None)
        if not self._waiters:
            self.partition.fetch_waiters.pop(self, None)
            self.partition.stable_waiters.pop(self, None)

    def data_arrived(self, byte_count: int) -> None:
        """Wake the waiting fetches, because there may be records for them. `byte_count` is ignored.

        They are woken in the next iteration of the event loop, so that a burst of produce requests wakes them only once.
        """
        if self._waiters and not self._is_wake_scheduled:
            self._is_wake_scheduled = True
            self._env.loop.call_soon(self._wake)

    def _wake(self, *, everyone: bool = False) -> None:
        """Retry the waiting fetches in order. Stop when no records are left, unless `everyone` is set."""
        self._is_wake_scheduled = False
        for waiter in tuple(self._waiters):
            if self.is_current and not everyone and not self._may_have_records():
                return
            if waiter in self._waiters:
                waiter.retry()

    def _may_have_records(self) -> bool:
        offset = self._state.next_offset() if self._state is not None else None
        if offset is None:
            return False
        if self._env.reads_committed(self.key.group_id):
            return offset < self.partition.last_stable_offset
        return offset < self.partition.high_watermark

    def apply_group_configs(self) -> None:
        """Apply the limits that the group has now."""
        if self._state is not None:
            self._state.set_limits(*self._env.limits(self.key.group_id))
            self.data_arrived(0)

    # -- records -------------------------------------------------------------------------------------------------------

    def next_offset(self, *, committed: bool) -> int | None:
        """Return the first offset that a fetch could acquire now, or None if there is none.

        This has two side effects. Offsets that have been deleted from the log are archived first. And if there is nothing
        to deliver, the state is verified from time to time, because a reset may have made records available again.
        """
        state, partition = self._state, self.partition
        if state is None:
            return None
        # Only offsets below the log start are given up. If objects are missing from the bucket, the log start does not
        # move, so the group waits for those records. They may be restored.
        log_start = partition.log_start_offset
        if log_start > state.start_offset:
            lost = state.skip(state.start_offset, log_start)
            if lost:
                self._uncounted_lost += lost
                self._lost_below = log_start
            self._clear_read_failures()
            self._start_due_call()
        offset = state.next_offset()
        end = partition.last_stable_offset if committed else partition.high_watermark
        if offset is not None and offset < end:
            return offset
        self.verify_state()
        return None

    def _count_lost(self, start_offset: int) -> None:
        """Report to the owner those skipped offsets that are certainly below the stored `start_offset`.

        The group's coordinator counts every deleted offset from the stored start offset on as lost. A lock or a dead
        letter can hold that start offset back. Reporting the offsets above it here too would count them twice.
        """
        possibly_ahead = max(0, self._lost_below - start_offset)
        passed = self._uncounted_lost - possibly_ahead
        if passed > 0:
            self._uncounted_lost -= passed
            self._owner.count_lost(self, passed)

    def verify_state(self) -> None:
        """Check whether the stored state was reset or deleted, unless a recent write has done so."""
        # Asking for a lease that covers a time in the past causes an empty write only if no write has succeeded since.
        self.request_lease(self._env.loop.time() - VERIFY_INTERVAL_S)

    def request_lease(self, arrived_at: float) -> bool:
        """Return whether the lease covers a fetch that arrived at this time.

        If it does not, a write is started to renew the lease, and the waiting fetches are woken when it has succeeded.
        """
        if arrived_at < self._lease_end:
            return True
        self._wants_lease = True
        self._start_due_call()
        return False

    @property
    def has_ranges(self) -> bool:
        """Whether any offset is in flight."""
        return self._counted_ranges > 0

    def is_new(self, offset: int) -> bool:
        """Return whether `offset` is beyond the offsets in flight."""
        return self._state is None or offset >= self._state.end_offset

    def acquire(
        self, offset: int, demand: Demand, room_bytes: int, *, committed: bool
    ) -> tuple[list[AcquiredRecords], list[Part]]:
        """Acquire records from the result of `next_offset` on, and return them with their batches. Raises KafkaError."""
        assert self._state is not None, "it has a next offset"
        # Before a record's last delivery, a group with dead letters must rule out that compaction has removed the record
        # (`gaps.py`). That concerns only repeated deliveries in the part of the log that can have gaps.
        may_be_gap = not self.is_new(offset) and offset < self.partition.log.gaps_below
        if may_be_gap and self._letters.is_enabled():
            may_deliver = self._gaps.examine(self._state, offset)
            if not may_deliver:
                return [], []  # the search for gaps wakes the fetch when it is done
        try:
            acquired, parts = self._reader.acquire(
                self._state, offset, demand, room_bytes, committed=committed
            )
        except KafkaError as error:
            self._note_read_failure(error)
            raise
        else:
            if acquired:
                self._expire_locks_by(demand.lock_deadline)
                self._clear_read_failures()
            return acquired, parts
        finally:
            self._start_due_call()

    def _resume_after_gap_search(self) -> None:
        self.data_arrived(0)
        self._start_due_call()

    def _note_read_failure(self, error: KafkaError) -> None:
        """Report that the group waits, once the failure has repeated."""
        self._read_failures += 1
        if self._read_failures < _READ_FAILURES_UNTIL_BLOCKED:
            return
        group_id, topic_id, index = self.key
        cause = f"share group {quoted(group_id)} waits for records that cannot be read: {error.message}"
        self._env.problems.report(Kind.SHARE_PARTITION_BLOCKED, cause, (topic_id, index), key=group_id)
        if self._read_failures == _READ_FAILURES_UNTIL_BLOCKED:
            advice = "restore the records, or give them up with `strandline groups reset` or `topics delete-records`"
            self._env.log.log(logging.WARNING, "blocked", f"{self.partition!r}: {cause}; {advice}")

    def _clear_read_failures(self) -> None:
        if self._read_failures:
            self._read_failures = 0
            group_id, topic_id, index = self.key
            self._env.problems.clear(Kind.SHARE_PARTITION_BLOCKED, (topic_id, index), key=group_id)

    def withdraw(self, member_id: str, first: int, end: int) -> None:
        """Undo a member's acquisitions in `[first, end)`, whose records are not sent."""
        if self._state is not None:
            self._state.withdraw(member_id, first, end)
            self.data_arrived(0)

    def acknowledge(
        self,
        member_id: str,
        batches: Sequence[AcknowledgementBatch],
        renewed_deadline: float,
        confirm: Confirmation,
    ) -> bool:
        """Apply acknowledgements. Return True if `confirm` is called later, or False if they are confirmed already.

        `confirm` gets an error if their outcome is unknown. Raises KafkaError if they were not applied.
        """
        if self._state is None:
            raise not_acquired()
        must_wait = self._state.acknowledge(member_id, batches, renewed_deadline)
        if self._lock_timer is not None:
            self._expire_locks_by(renewed_deadline)  # the group's lock duration may have been lowered
        if must_wait:
            self._awaiting_next_write.append(confirm)
        self._start_due_call()
        return must_wait

    def _expire_locks_by(self, deadline: float) -> None:
        """Make sure that the one lock timer fires by `deadline`. It may fire when no lock is left, and then stops."""
        if self._lock_timer is not None:
            if self._lock_timer.when() <= deadline:
                return
            self._lock_timer.cancel()
        self._lock_timer = self._env.loop.call_at(deadline, self._expire_locks, deadline)

    def _expire_locks(self, deadline: float) -> None:
        assert self._state is not None, "closing cancels the timer"
        self._lock_timer = None
        expired_count = self._state.expire_locks(max(self._env.loop.time(), deadline))
        if expired_count:
            self._owner.count_expired(self, expired_count)
        next_deadline = self._state.next_lock_deadline()
        if next_deadline is not None:
            self._expire_locks_by(next_deadline)
        self._start_due_call()

    def _report_dropped(self, first: int, last: int) -> None:
        self._owner.count_dropped(self, last - first + 1)
        text = (
            f"share group {quoted(self.key.group_id)} drops offsets {first} to {last} of "
            f"{self.partition.topic}-{self.partition.index}, because they reached the delivery limit"
        )
        self._env.log.log(logging.WARNING, "delivery-limit", text)

    def finish_archiving(self, offsets: Sequence[int], *, has_letters: bool) -> None:
        """Archive offsets whose dead letters are committed, or whose group no longer has a dead-letter topic."""
        if self._state is None:
            return
        self._state.finish_archiving(offsets, has_letters=has_letters)
        if has_letters:
            self._env.counters.dead_letters += len(offsets)
            self._owner.count_dead_letters(self, len(offsets))
        else:
            self._owner.count_dropped(self, len(offsets))
            text = (
                f"share group {quoted(self.key.group_id)} drops {len(offsets)} of the offsets {offsets[0]} to "
                f"{offsets[-1]} of {self.partition.topic}-{self.partition.index}, because dead letters were disabled"
            )
            self._env.log.log(logging.WARNING, "letters-disabled", text)
        self._start_due_call()

    # -- calls to the share coordinator --------------------------------------------------------------------------------

    def _start_due_call(self) -> None:
        """Start the next call to the share coordinator if one is needed, or close if nothing uses the share partition.

        It is safe to run this after any change. While a call is in flight or a pause lasts, it only updates the owner's
        count of ranges, and it runs again when the pause ends or the call succeeds.
        """
        state = self._state
        self._count_ranges()
        if self.is_closed or self._is_calling or self._pause_timer is not None:
            return
        if state is None:
            if self._session_count == 0:
                self.close(None)
            else:
                self._start_loading()
            return
        is_unused = self._session_count == 0 and not state.archiving_count
        if is_unused and self.error is not None and not self._awaiting_next_write:
            self.close(None)  # no client waits for a retry of the failed write
        elif self._awaiting_next_write or state.has_pending_changes:
            self._write(state)
        elif is_unused:
            # A remaining lock keeps the share partition loaded until the lock timer fires.
            if state.next_lock_deadline() is None:
                self.close(None)
        elif self._wants_lease or not self.serves(self._added_sessions):
            self._write(state)  # an empty write renews the lease and verifies the state

    def _start_loading(self) -> None:
        self._is_calling = True
        self._loading = self._env.loop.create_task(self._load())
        self._loading.add_done_callback(self._on_load_done)

    def _count_ranges(self) -> None:
        """Report a change in the number of ranges to the owner."""
        range_count = self._state.range_count if self._state is not None else 0
        change = range_count - self._counted_ranges
        if change:
            self._counted_ranges += change
            self._owner.count_ranges(change)

    async def _load(self) -> None:
        """Read the stored state, make it agree with the log, and begin the first lease. Raises KafkaError."""
        env = self._env
        key = self.key
        partition = self.partition
        epoch = self._leader_epoch
        started_at = env.loop.time()
        added_sessions = self._added_sessions
        if not env.view.knows(ACCESS_RULES):
            # Without the declared configs, the group could start at the wrong offset or drop failed records.
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "The group's configs are not loaded yet.")
        stored = await env.store.read(key, epoch)
        if stored.start_offset == UNSET:
            await env.config_refresh.refresh(env.view, MAX_AGE_AT_START_S)
            strategy = env.reset_strategy(key.group_id)
            stored = await begin_state(
                env.store, key, partition, epoch, stored, strategy=strategy, now_ms=env.clock.now_ms()
            )
        else:
            # Another leader may have served this state and may still have a lease. A state without a start offset, as in
            # the branch above, has never been served.
            self._writable_from = env.loop.time() + LEASE_S
            stored = await undo_truncated(env.store, key, partition, epoch, stored)
        self._epochs = stored.epochs
        self._clear_read_failures()
        delivery_limit, max_in_flight = env.limits(key.group_id)
        self._state = SharePartition(
            stored,
            delivery_limit=delivery_limit,
            max_in_flight=max_in_flight,
            counters=env.counters,
            on_limit=self._report_dropped,
            on_rejected=partial(self._owner.count_rejected, self),
            needs_letters=self._letters.is_enabled,
        )
        self._letters.start(self._state)
        self._lease_end = started_at + LEASE_S
        self._verified_sessions = added_sessions

    def _on_load_done(self, call: asyncio.Future[None]) -> None:
        has_succeeded = self._finish_call(call)
        if has_succeeded:
            self._wake(everyone=True)
            self._start_due_call()

    def _write(self, state: SharePartition) -> None:
        """Start a write with all pending changes, which may be none.

        A write with acknowledgements is postponed while a former leader may still have a lease.
        """
        now = self._env.loop.time()
        if now < self._writable_from and self._awaiting_next_write:
            # A former leader may still deliver the acknowledged records, so wait for the end of its lease.
            self._pause_timer = self._env.loop.call_at(self._writable_from, self._resume)
            self._writable_from = -math.inf
            return
        if not self.is_current:
            self.close(KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER))  # the log may have been truncated since
            return
        if state.has_failures_without_letters and self._env.config_refresh.is_due(MAX_AGE_AT_FAILURE_S):
            self._refresh_configs()
            return
        update = self._begin_update(state)
        self._awaiting_current_write, self._awaiting_next_write = self._awaiting_next_write, []
        self._is_calling = True
        call = asyncio.ensure_future(self._env.store.write(self.key, self._leader_epoch, update))
        call.add_done_callback(partial(self._on_write_done, state, update, now, self._added_sessions))

    def _refresh_configs(self) -> None:
        """Delay the write while the configs are read again, because the view may have missed a new dead-letter topic."""
        env = self._env
        self._is_calling = True
        self._loading = env.loop.create_task(env.config_refresh.refresh(env.view, MAX_AGE_AT_FAILURE_S))
        self._loading.add_done_callback(self._on_refresh_done)

    def _on_refresh_done(self, call: asyncio.Future[None]) -> None:
        # A refresh says nothing about the share coordinator, so the error of a failed write must stay.
        error_before = self.error
        if self._finish_call(call):
            self.error = error_before
            self._start_due_call()

    def _begin_update(self, state: SharePartition) -> ShareState:
        update = state.begin_update(self._epochs_below)
        if not update.exhausted:
            return update
        return update._replace(log_start_offset=self.partition.log_start_offset)

    def _epochs_below(self, end: int) -> tuple[EpochStart, ...]:
        """Return the epochs for an update. They are recomputed only if the record before `end` has another epoch."""
        known, log = self._epochs, self.partition.log.epochs
        if not known or known[-1] != log.entry_of(end - 1):
            self._epochs = epochs_below(end, known, log.entries)
        return self._epochs

    def _on_write_done(
        self,
        state: SharePartition,
        update: ShareState,
        started_at: float,
        added_sessions: int,
        call: asyncio.Future[None],
    ) -> None:
        """Handle the end of a write. `started_at` and `added_sessions` are from the moment when it began."""
        # If this write renews the lease or verifies new sessions, fetches may be waiting for the write itself. They must
        # all be woken, even if no record is left for them.
        must_wake_everyone = self._wants_lease or not self.serves(added_sessions)
        has_succeeded = self._finish_call(call)
        if not has_succeeded:
            return
        state.commit_update(update)
        if self._uncounted_lost:
            self._count_lost(state.start_offset)
        self._letters.start(state)
        self._count_ranges()
        self._lease_end = started_at + LEASE_S
        self._verified_sessions = added_sessions
        self._wants_lease = False  # the fetches that the new lease does not cover request another
        confirmations, self._awaiting_current_write = self._awaiting_current_write, []
        # Fetches that were already waiting get records before the fetches that carried these acknowledgements.
        self._wake(everyone=must_wake_everyone)
        for confirm in confirmations:
            confirm(None)
        self._start_due_call()

    def _finish_call(self, call: asyncio.Future[None]) -> bool:
        """Note that a call has ended, and return whether it succeeded and the share partition is still open.

        An error that ends this leader's use of the state closes the share partition. After any other error, the waiting
        acknowledgements fail, and the call is retried after a pause.
        """
        self._is_calling, self._loading = False, None
        error = KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE) if call.cancelled() else call.exception()
        if self.is_closed:
            return False
        if error is None:
            self.error = None
            self._backoff.reset()
            return True
        if not isinstance(error, KafkaError):
            self._env.log.log(
                logging.ERROR, "bug", f"{self.partition!r}: share partition failed", error=error
            )
            error = KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR)
        if error.code is ErrorCode.FENCED_STATE_EPOCH and self._state is not None:
            self.close(None)  # the stored state was reset, so the waiting fetches load it again
        elif error.code in (ErrorCode.FENCED_LEADER_EPOCH, ErrorCode.NOT_LEADER_OR_FOLLOWER):
            self.close(KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER))
        elif error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            self.close(KafkaError(error.code, "The share group has no state for this partition."))
        else:
            self._retry_later(error)
        return False

    def _retry_later(self, error: KafkaError) -> None:
        text = f"{self.partition!r}: share group {quoted(self.key.group_id)} gets no records for now: {error}"
        self._env.log.log(logging.WARNING, "unavailable", text)
        if error.code is ErrorCode.KAFKA_STORAGE_ERROR and self._state is None:
            self._note_read_failure(error)
        self.error = error
        self._pause_timer = self._env.loop.call_later(self._backoff.next_s(), self._resume)
        self._fail_acknowledgements(error)

    def _resume(self) -> None:
        self._pause_timer = None
        self._start_due_call()

    def _fail_acknowledgements(self, error: KafkaError) -> None:
        confirmations = [*self._awaiting_current_write, *self._awaiting_next_write]
        self._awaiting_current_write = []
        self._awaiting_next_write = []
        for confirm in confirmations:
            confirm(error)

    def close(self, error: KafkaError | None) -> None:
        """Drop the state with all locks. Waiting fetches get `error`, or load the share partition again if it is None."""
        if self.is_closed:
            return
        self.is_closed = True
        self.error = error
        self._state = None
        for pending in (self._lock_timer, self._pause_timer, self._loading):
            if pending is not None:
                pending.cancel()
        self._letters.close()
        self._gaps.close()
        # Report all remaining skipped offsets now. The stored state does not say why an offset was archived, so they
        # could not be counted after another load.
        self._count_lost(self._lost_below)
        self._count_ranges()
        self._clear_read_failures()
        self._owner.remove(self)
        if self._waiters or self._awaiting_current_write or self._awaiting_next_write:
            # Notify them later, because the caller may be in the middle of another request or of changing the roles of
            # partitions, and their callbacks must not run inside that.
            self._env.loop.call_soon(self._notify_of_close)

    def _notify_of_close(self) -> None:
        self._fail_acknowledgements(self.error or KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER))
        self._wake()


def not_acquired() -> KafkaError:
    """Return the error for acknowledgements to a share partition that is not loaded, and therefore has no locks."""
    return KafkaError(
        ErrorCode.INVALID_RECORD_STATE,
        "The member holds no locks in this partition. Its leader may have changed.",
    )
