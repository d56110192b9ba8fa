"""Detects that another copy of this cluster uses the same bucket, and decides which copy may write.

A clone or a restored backup has the cluster id and the bucket of its original. Its volumes agree with its *store*, the
Kubernetes objects of the cluster, so only the bucket can show that the copy is out of date.

The *stamp* is a counter that brokers raise in ClusterState and then write to the bucket. A higher stamp in the bucket
therefore comes from another copy of the cluster: the original of this backup, or a clone of this original. A *check*
precedes a broker's first write, and any write once the stamp is older than `STAMP_INTERVAL_S`:

    list the stamps -> read ClusterState -> raise the stamp -> save the view -> write the stamp -> list again

A broker also saves its view on its volume. While the store is unavailable, the view's stamp stands in for the store's, so
that uploads continue.

A check that finds the bucket newer records an incident in ClusterState. That shuts the *gate* of every broker, which
means that none of them writes to the bucket (`gate`). An administrator can accept the incident with an annotation. The
brokers then do a *takeover*, in which they raise all leader epochs and the stamp above those in the bucket:

    no incident ──the bucket is newer──▶ incident ──accepted──▶ takeover ──all epochs raised──▶ no incident
                                         incident ──the store has the bucket's stamp again──▶ no incident

A cluster that loses the bucket while it is running is *displaced*. It writes a *contest*, an empty object that stops the
new owner from removing objects (`removals`). Every broker lists the stamps and contests every `POLL_INTERVAL_S`, so that
an idle cluster notices them too.

This module sends the requests and collects the facts. `gate_state` decides what the facts permit. See
docs/design/tiering.md#a-newer-bucket.

A stamp has a number and a random token, compared in that order. A broker raises it only while both copies agree, so an
old store cannot catch up. A check skips saving the view after 2 s, because a full volume needs its uploads. A broker that
starts behind its bucket first freezes its view, because another broker's view may have the bucket's stamp. Then only the
store was old.

The stamp has these limits:

- The original notices a fresh clone at its next listing. If all its brokers crash before that, it counts as the old copy
  and rejects producers. If one broker starts before that, the views freeze until all brokers run, or until
  `strandline.io/recover-from` ends the wait.
- A broker that cannot reach the bucket or the store within 2 s of its start accepts records until it can. Their logs may
  then diverge.
- While the bucket denies deletions, about one stamp is left for each minute with writes. A check lists only the last 100.
"""

import asyncio
import logging
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.problems import Kind, PartitionId
from strandline_broker.seams.waiting import wait_for_event
from strandline_broker.tiering import takeover
from strandline_broker.tiering.gate import GateShut, Ownership
from strandline_broker.tiering.gate_state import (
    GateFacts,
    GateState,
    decide_gate,
    has_started_behind,
    must_compare_logs,
)
from strandline_broker.tiering.removals import RemovalWait, await_waited_peer, contest_of, incident_of
from strandline_cluster.bucket.bucket_conflict import BucketConflict, bucket_patch, conflict_of
from strandline_cluster.bucket.flush import flush_of
from strandline_cluster.lifecycle.recovery import is_accepted, recovery_of
from strandline_cluster.model import (
    ANNOTATION_ACCEPT,
    CLUSTER,
    CLUSTER_STATE,
    MALFORMED,
    PARTITION_SET,
    BucketStamp,
    ClusterState,
    cluster_state_name,
)
from strandline_cluster.network.backoff import Backoff
from strandline_cluster.stores.store import ClusterStore, Conflict, Invalid, StoreError
from strandline_tiered.formats.keys import (
    contest_key,
    parse_contest_key,
    parse_stamp_key,
    stamp_key,
    stamps_prefix,
)
from strandline_tiered.protocol.newest_objects import delete_all
from strandline_tiered.stores.object_store import ObjectStoreError, Unavailable

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable
    from uuid import UUID

    from strandline_broker.seams.clock import Clock
    from strandline_broker.tasks import Tasks
    from strandline_broker.tiering.bucket import Tiering
    from strandline_cluster.views.cache import Change
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

STAMP_INTERVAL_S: Final = 60.0
"""A backup is recognized as old if the cluster has written to the bucket at least this long after it."""
RETRY_INTERVAL_S: Final = 2.0
"""How long a shut gate stays shut without another check."""
_FAILURE_REUSE_S: Final = 0.1
"""How long the error of a failed request is reused, so that the writers that waited for the check do not each repeat it."""
POLL_INTERVAL_S: Final = 30.0
"""Interval between the listings of the stamps, and between the checks during an incident."""
_LIST_RETRY_S: Final = 5.0
STEP_TIMEOUT_S: Final = 2.0
"""How long a check waits for the store or the volume, and how long a starting broker waits for the bucket."""
_STOP_TIMEOUT_S: Final = 1.0
_RECENT_STAMPS: Final = 100
"""How many stamps below the view's a check lists. Old stamps accumulate while the bucket denies deletions."""
_MAX_ATTEMPTS: Final = 5
"""How often one check tries to bring the two stamps into agreement while other brokers keep changing them."""
_MAX_ERROR_LENGTH: Final = 200
_NEVER: Final = float("-inf")
"""A monotonic time before all others. Assigning it makes the result of a check expire, or a new stamp due."""

_NEWER: Final = "another copy of this cluster has written to the bucket"
_BEHIND: Final = (
    "the bucket is newer than this cluster, which is a clone or was restored from a backup; "
    "brokers serve reads, but reject writes and leave the bucket unchanged"
)
_RECREATED: Final = (
    "this cluster may be a clone, so it leaves the bucket unchanged until its recovery is accepted"
)
_DISPLACED: Final = f"{_NEWER}; brokers serve clients, but upload nothing, so their volumes fill up"
_CHOICE: Final = (
    "Stop the other cluster, and annotate this Cluster with {annotation}. That keeps the records on the volumes, adds the "
    "bucket's segments that continue them, and gives up the other cluster's tails and remaining changes. Or restore the "
    "bucket into a new Cluster, which gives up the records that are only on these volumes."
)
_CONTESTED: Final = (
    "this cluster has taken the bucket from another copy of itself that was still running and may need its objects; "
    "brokers serve clients and upload, but remove nothing from the bucket"
)
_CONTEST_CHOICE: Final = (
    "If this cluster is a test clone, stop it, and accept BucketIsNewer on the original. Otherwise stop the other "
    "cluster, and annotate this Cluster with {annotation}. That removes the records that this cluster has deleted."
)


class _Outranked(NamedTuple):
    """A leader in `own_epoch` has found an object of `bucket_epoch` that sorts after the leader's newest object."""

    own_epoch: int
    bucket_epoch: int


class BucketStamps(Ownership):
    """One broker's part in the stamp protocol. Its tasks handle incidents, and writers trigger the checks."""

    def __init__(
        self,
        tiering: Tiering,
        *,
        view: ClusterView,
        store: ClusterStore,
        view_applied: Callable[[], Awaitable[None]],
        reject_producers: Callable[[str], None],
        clock: Clock,
        rng: random.Random,
    ) -> None:
        """`view_applied` waits until the view is saved and its roles are applied.

        `reject_producers` gets the reason for rejecting them, or an empty string.
        """
        self._tiering = tiering
        self._bucket = tiering.store.unchecked
        self._view = view
        self._store = store
        self._view_applied = view_applied
        self._reject_producers = reject_producers
        self._clock = clock
        self._rng = rng
        # Only one check runs at a time. The count shows a waiting writer whether a check has begun since its request.
        self._check_lock = asyncio.Lock()
        self._checks_begun = 0
        # The error of the last check, or None if it passed, and the time until which that result is reused.
        self._failure: ObjectStoreError | None = None
        self._valid_until = _NEVER
        # Whether any check of this process has passed.
        self._has_been_open = False
        # The store's stamp, which is None before the first check, and when this process saw the stamp being raised.
        self._stamp: BucketStamp | None = None
        self._raised_at = _NEVER
        # The bucket's stamp, if it was above the store's when this broker started.
        self._newer_at_start = BucketStamp()
        # Whether the leaders may still be in the epochs from before a takeover.
        self._has_old_epochs = False
        # Whether producers stay rejected after a takeover, until the leaders have compared their logs with the bucket.
        self._is_comparing_logs = False
        # The bucket's error at the last attempt of an accepted takeover, or an empty string.
        self._takeover_error = ""
        # The stamps below the newest one in the last listing. `run` deletes them.
        self._obsolete: list[BucketStamp] = []
        # The partitions, by topic id and index, whose leader epoch `run` must raise.
        self._outranked: dict[PartitionId, _Outranked] = {}
        # Wakes `run` when there may be an incident to handle, an epoch to raise or a stamp to delete. `run` clears the
        # event before it starts to work, so that a request that arrives meanwhile is not lost.
        self._has_work = asyncio.Event()
        self._wait = RemovalWait(clock)
        # Wakes `_watch` early, when a new listing could end the removal wait or clear away a dismissed contest.
        self._wants_listing = asyncio.Event()
        # The contest of this cluster's last incident. It is kept here too, because a recovery of the store may drop it
        # from ClusterState, and the broker would then mistake its own contest for another cluster's.
        self._own_contest = ""
        self.rejects_writes = False
        """Whether the logs may lack records that the bucket has. Transaction markers and retention then wait too."""
        view.on_change(self._on_change)
        self._update_rejection_and_reports()

    # -- for the writers; see `Ownership` --

    async def admit_write(self, *, recheck: bool = False) -> None:
        """Run a check if one is due. Concurrent writers share it. Raises ObjectStoreError."""
        if conflict_of(self._view.state).incident:
            raise GateShut(_NEWER)
        if _is_recreated(self._view.state):
            raise GateShut(_RECREATED)
        await self._check_if_due(recheck=recheck)

    def note_outranked(self, topic_id: UUID, partition: int, own_epoch: int, bucket_epoch: int) -> None:
        """See `Ownership`."""
        self._outranked[topic_id, partition] = _Outranked(own_epoch, bucket_epoch)
        self._has_work.set()

    @property
    def is_shut(self) -> bool:
        """See `Ownership`."""
        return self._decide_gate().is_shut

    @property
    def may_delete_records(self) -> bool:
        """See `Ownership`."""
        return self._decide_gate().may_delete_records

    def _decide_gate(self) -> GateState:
        state = self._view.state
        conflict = conflict_of(state)
        facts = GateFacts(
            has_incident=bool(conflict.incident),
            started_behind=conflict.rejects_writes,
            is_recreated=_is_recreated(state),
            is_check_inconclusive=isinstance(self._failure, GateShut),
            is_frozen_or_held=self._view.is_frozen or recovery_of(state).is_held,
            lacks_startup_stamp=state is not None and self._newer_at_start > state.bucket_stamp,
            is_comparing_logs=self._is_comparing_logs,
        )
        return decide_gate(facts)

    @property
    def may_remove_objects(self) -> bool:
        """See `Ownership`."""
        return self._wait.is_over and not self._open_contests()

    @property
    def was_displaced(self) -> bool:
        """See `Ownership`."""
        return conflict_of(self._view.state).was_displaced

    @property
    def takeover_epoch(self) -> int:
        """See `Ownership`."""
        return conflict_of(self._view.state).takeover_epoch

    # -- checks --

    async def check_at_start(self) -> str:
        """Compare the stamps when the broker starts. Return why the view must freeze, or an empty string if it need not.

        A newer bucket is not recorded as an incident yet, because perhaps only the store was rolled back. Another
        broker's saved view then has the bucket's stamp, and the store can be recovered from it while the views are
        frozen. Producers are rejected meanwhile. If the bucket or the store does not respond in time, the broker starts
        without the comparison.
        """
        try:
            async with asyncio.timeout(STEP_TIMEOUT_S):
                newest = await self._list_newest()
                state = self._view.state if self._view.is_frozen else await self._read_state()
        except (ObjectStoreError, StoreError, TimeoutError) as error:
            logger.warning("starting before the bucket's stamp is compared with the store's: %r", error)
            return ""
        if state is None or newest <= state.bucket_stamp or conflict_of(state).incident:
            return ""
        self._newer_at_start = newest
        self._update_rejection_and_reports()
        return "the bucket has a newer stamp than the ClusterState"

    async def check_at_stop(self) -> None:
        """Run a last check that raises the stamp, so that every backup from before this stop is recognized as old.

        If a clone has just taken the bucket, the check instead records that this cluster was still running at the time.
        Otherwise the cluster would look like the old copy at its next start, and would reject producers.
        """
        if not self._has_been_open or self._view.fresh_since is None:
            return
        self._raised_at = _NEVER
        try:
            async with asyncio.timeout(_STOP_TIMEOUT_S):
                await self._check_if_due(recheck=True)
        except (ObjectStoreError, TimeoutError) as error:
            logger.info("stopping without a new bucket stamp: %r", error)

    async def _check_if_due(self, *, recheck: bool) -> None:
        """Run a check unless the last result is still valid, and raise the error of that result if it has one.

        With `recheck`, only a check that begins after this call is valid.
        """
        checks_before_call = self._checks_begun
        if recheck or self._has_result_expired:
            async with self._check_lock:
                # Another writer may have run a check while this one waited for the lock.
                needs_recheck = recheck and self._checks_begun == checks_before_call
                if needs_recheck or self._has_result_expired:
                    await self._run_check()
        if self._failure is not None:
            raise self._failure.with_traceback(None)

    async def _run_check(self) -> None:
        """Run a check, and store its outcome in `_failure` and `_valid_until`. The caller holds the lock."""
        self._checks_begun += 1
        # If this task is cancelled during the check, the next writer must not rely on the previous result.
        self._valid_until = _NEVER
        try:
            await self._check()
        except ObjectStoreError as error:
            self._failure = error
            reuse_s = RETRY_INTERVAL_S if isinstance(error, GateShut) else _FAILURE_REUSE_S
            self._valid_until = self._clock.monotonic() + reuse_s
        else:
            self._failure, self._has_been_open = None, True
            if self._obsolete and not self._outranked:
                self._has_work.set()
            # The result is valid until the next stamp is due. If the stamp is still due, this check could not raise it,
            # for example without the store. Count from now in that case, or every write would run a check.
            since = self._clock.monotonic() if self._is_stamp_due else self._raised_at
            self._valid_until = since + STAMP_INTERVAL_S

    @property
    def _has_result_expired(self) -> bool:
        return self._clock.monotonic() >= self._valid_until

    @property
    def _is_stamp_due(self) -> bool:
        return self._clock.monotonic() >= self._raised_at + STAMP_INTERVAL_S

    async def _check(self) -> None:
        """Return if the cluster owns the bucket. Raises ObjectStoreError."""
        newest = await self._list_newest()
        for _ in range(_MAX_ATTEMPTS):
            try:
                state = await self._read_current_state()
                await self._require_ownership(state, newest)
                # The stamp rises only while both copies agree, so that an old store cannot overtake the bucket.
                if newest == state.bucket_stamp and self._is_stamp_due:
                    state = await self._patch_state(state, conflict_of(state), self._stamp_above(newest))
            except Conflict:
                continue  # another broker has changed the stamp or the incident
            except (StoreError, TimeoutError) as error:
                self._check_without_store(newest, error)
                return
            if newest == state.bucket_stamp:
                self._wait.begin()
                return
            # The store is ahead, because this check has raised the stamp or an earlier write of the stamp has failed.
            await self._save_view(state.bucket_stamp)
            await self._bucket.put(stamp_key(self._tiering.cluster_id, *state.bucket_stamp), ())
            # List again, because another cluster may have written a higher stamp meanwhile.
            newest = max(await self._list_newest(), state.bucket_stamp)
            if newest == state.bucket_stamp and not self._is_stamp_due:
                self._wait.begin()
                return
        raise Unavailable("the bucket stamp keeps changing")

    async def _require_ownership(self, state: ClusterState, newest: BucketStamp) -> None:
        """Record or end an incident, and raise GateShut unless the broker may write. Also raises StoreError."""
        conflict = conflict_of(state)
        if newest > state.bucket_stamp or conflict.pending_epoch:
            recorded = conflict.rejects_writes if conflict.incident else None
            started_behind = has_started_behind(recorded=recorded, has_been_open=self._has_been_open)
            if not conflict.incident:
                conflict = conflict._replace(incident=f"bucket-{self._rng.getrandbits(32):08x}")
            conflict = conflict._replace(rejects_writes=started_behind)
            state = await self._patch_state(state, conflict)
            is_displaced = not conflict.rejects_writes and not conflict.pending_epoch
            if is_displaced:
                await self._write_contest(state)
            raise GateShut(_NEWER)
        if conflict.incident:
            # The store has the bucket's stamp again, which ends the incident.
            await self._patch_state(state, conflict._replace(incident="", rejects_writes=False))
        if _is_recreated(state):
            raise GateShut(_RECREATED)
        if self._has_old_epochs:
            await self._apply_new_epochs(state.bucket_stamp)

    async def _apply_new_epochs(self, stamp: BucketStamp) -> None:
        """Bring this broker's leaders into the epochs of a takeover. Raises GateShut if that fails."""
        is_fresh = await self._view.refresh(PARTITION_SET)
        if is_fresh:
            is_applied = await self._save_view(stamp)
            if is_applied:
                self._has_old_epochs = False
                return
        raise GateShut("the leader epochs of the takeover are not applied yet")

    def _check_without_store(self, newest: BucketStamp, error: Exception) -> None:
        """Raise GateShut unless the view alone shows that the cluster owns the bucket. `error` is the store's failure."""
        state = self._view.state
        suspects_rollback = self._view.is_frozen or isinstance(error, _OlderStore)
        is_trusted = self._has_been_open or not suspects_rollback
        if state is None or newest > state.bucket_stamp or not is_trusted or self._has_old_epochs:
            raise GateShut(
                f"the bucket may be newer than this cluster, and the cluster store cannot tell: {error!r}"
            )

    async def _save_view(self, stamp: BucketStamp) -> bool:
        """Save a view with this stamp, so that a rollback of the store alone needs no acceptance. Return the success.

        A full volume must not stop the uploads that would free it, so the stamp is written even if this fails.
        """
        try:
            async with asyncio.timeout(STEP_TIMEOUT_S):
                await self._view.wait_until(
                    lambda view: view.state is not None and view.state.bucket_stamp >= stamp
                )
                await self._view_applied()
        except TimeoutError:
            return False
        return True

    # -- the two copies of the stamp --

    async def _list_newest(self) -> BucketStamp:
        """Return the bucket's highest stamp, and note the lower ones for deletion."""
        stamps = await self._list_recent()
        self._obsolete = stamps[:-1]
        return stamps[-1]

    async def _list_recent(self) -> list[BucketStamp]:
        """Return the bucket's last stamps in order, or only the lowest possible stamp if it has none."""
        state = self._view.state
        first = state.bucket_stamp.number - _RECENT_STAMPS if state is not None else 0
        if first > 0:
            recent = await self._list_stamps(after=stamp_key(self._tiering.cluster_id, first, ""))
            if recent:
                return recent
        stamps = await self._list_stamps()
        return stamps or [BucketStamp()]

    async def _list_stamps(self, after: str = "") -> list[BucketStamp]:
        """Return the stamps after a key in order, and note the contests."""
        begun_at = self._clock.monotonic()
        objects = self._bucket.list(stamps_prefix(self._tiering.cluster_id), after=after)
        keys = [info.key async for info in objects]
        stamps = sorted(BucketStamp(*name) for name in map(parse_stamp_key, keys) if name)
        # A cluster that has taken the bucket back withdraws its contest, which must not start removals here.
        if not stamps or stamps[-1] <= self._known_stamp:
            self._wait.note_listing(begun_at, filter(None, map(parse_contest_key, keys)))
            self._report_contests()
        return stamps

    @property
    def _known_stamp(self) -> BucketStamp:
        """The highest stamp that this broker has seen in its own store."""
        state = self._view.state
        return max(self._stamp or BucketStamp(), state.bucket_stamp if state is not None else BucketStamp())

    async def _read_state(self) -> ClusterState:
        async with asyncio.timeout(STEP_TIMEOUT_S):
            obj = await self._store.get(CLUSTER_STATE, cluster_state_name(self._view.cluster_name))
        try:
            return ClusterState.from_object(obj)
        except MALFORMED as error:
            raise Invalid(f"the ClusterState is malformed: {error!r}") from error

    async def _read_current_state(self) -> ClusterState:
        """Read ClusterState. Raises StoreError, also if it is older than the view, which is then about to freeze."""
        known = self._view.state
        state = await self._read_state()
        if known is None or state.uid != known.uid or state.bucket_stamp < known.bucket_stamp:
            raise _OlderStore("the ClusterState is older than this broker's view")
        if self._view.is_frozen or state.recovery.is_frozen:
            raise _OlderStore("the cluster's objects are being recovered")
        if self._stamp is None:
            self._stamp = state.bucket_stamp
            if not state.bucket_stamp.number:
                self._wait.skip()  # a store without a stamp belongs to a new or just restored cluster
        self._note_stamp(state.bucket_stamp)
        return state

    async def _patch_state(
        self, state: ClusterState, conflict: BucketConflict, stamp: BucketStamp | None = None
    ) -> ClusterState:
        """Change the conflict, and the stamp if one is given. Raises Conflict, another StoreError, or TimeoutError."""
        if stamp is None and conflict == conflict_of(state):
            return state
        patch = bucket_patch(state, stamp or state.bucket_stamp, conflict)
        async with asyncio.timeout(STEP_TIMEOUT_S):
            obj = await self._store.patch_if(
                CLUSTER_STATE, state.name, uid=state.uid, tests=patch.tests, operations=patch.operations
            )
        state = ClusterState.from_object(obj)
        self._note_stamp(state.bucket_stamp)
        return state

    def _stamp_above(self, stamp: BucketStamp, distance: int = 1) -> BucketStamp:
        """Return a higher stamp with a new random token, so that two copies that reach the same number still differ."""
        return BucketStamp(stamp.number + distance, f"{self._rng.getrandbits(64):016x}")

    def _note_stamp(self, stamp: BucketStamp) -> None:
        """Remember a stamp from the store. A higher one restarts this broker's interval, whichever broker has raised it."""
        if self._stamp is not None and stamp > self._stamp:
            self._stamp, self._raised_at = stamp, self._clock.monotonic()

    # -- contests --

    async def _write_contest(self, state: ClusterState) -> None:
        """Stop the removals of the cluster that has displaced this one, once in each incident. Raises StoreError."""
        conflict = conflict_of(state)
        self._own_contest = contest_of(conflict.incident)
        if conflict.contest == self._own_contest:
            return
        try:
            await self._bucket.put(contest_key(self._tiering.cluster_id, self._own_contest), ())
        except ObjectStoreError as error:
            logger.warning("cannot stop the other cluster's removals from the bucket, retrying: %s", error)
            return
        await self._patch_state(state, conflict._replace(contest=self._own_contest))

    def _open_contests(self) -> list[str]:
        """Return the contests of other clusters that no administrator has dismissed."""
        return [contest for contest in self._wait.contests if not self._is_settled(contest)]

    def _is_settled(self, contest: str) -> bool:
        """Whether a contest no longer stops removals, because it is this cluster's own or was dismissed."""
        is_own = contest in (self._own_contest, conflict_of(self._view.state).contest)
        return is_own or is_accepted(self._view.cluster, incident_of(contest))

    def _report_contests(self) -> None:
        contests = self._open_contests()
        if contests and not conflict_of(self._view.state).incident:
            next_step = _CONTEST_CHOICE.format(annotation=f"{ANNOTATION_ACCEPT}={incident_of(contests[0])}")
            self._tiering.problems.report(Kind.BUCKET_CONTESTED, _CONTESTED, next_step=next_step)
        else:
            self._tiering.problems.clear(Kind.BUCKET_CONTESTED)

    async def _watch(self) -> None:
        """List the stamps until cancelled, so that an idle cluster also notices a clone or a contest."""
        delay_s = POLL_INTERVAL_S
        while True:
            await wait_for_event(self._wants_listing, delay_s)
            self._wants_listing.clear()
            try:
                await self._poll_stamps()
                delay_s = min(POLL_INTERVAL_S, max(self._wait.remaining_s, RETRY_INTERVAL_S))
            except ObjectStoreError as error:
                delay_s = _LIST_RETRY_S
                logger.info("cannot list the bucket's stamps or send deferred deletions, retrying: %s", error)

    async def _poll_stamps(self) -> None:
        """List the stamps, and send the deletions that the result permits. Raises ObjectStoreError."""
        if self.is_shut:
            return  # `run` repeats the check
        newest = (await self._list_recent())[-1]
        if newest > self._known_stamp or not self._wait.has_begun:
            await self._check_if_due(recheck=True)
        elif newest == self._known_stamp and not self.is_shut:
            # After a takeover, the contest protects this cluster's objects until its stamp is in the bucket.
            settled = filter(self._is_settled, self._wait.contests)
            await delete_all(self._bucket, [contest_key(self._tiering.cluster_id, name) for name in settled])
        await self._tiering.store.delete_deferred()

    # -- incidents --

    def _on_change(self, change: Change) -> None:
        """Wake the background tasks and invalidate the last check, as far as a change of the view requires it."""
        if change.kind == CLUSTER and change.substantial:
            # An administrator may have accepted an incident or dismissed a contest.
            self._has_work.set()
            if self._wait.contests:
                self._wants_listing.set()
        new = change.new
        if not isinstance(new, ClusterState):
            return
        old = change.old if isinstance(change.old, ClusterState) else None
        self._note_stamp(new.bucket_stamp)
        if flush_of(old).id != flush_of(new).id:
            # Every flush writes the cluster record, so any backup from before the flush is then recognized as old.
            self._raised_at = self._valid_until = _NEVER
        if conflict_of(old) != conflict_of(new) or recovery_of(old) != new.recovery:
            self._valid_until = _NEVER
            if conflict_of(old).incident:
                self._has_old_epochs = True  # another broker may have finished a takeover
            self._tiering.store.forget_deferred()
            self._has_work.set()
        self._update_rejection_and_reports()

    def start(self, tasks: Tasks, announce_wait_over: Callable[[], Awaitable[None]]) -> None:
        """Start the background work, which runs until `tasks` are cancelled. The view must be fresh."""

        async def share_removal_wait() -> None:
            await await_waited_peer(self._view, self._wait)
            if not self._wait.is_over:
                self._wait.shorten()
                self._wants_listing.set()
            await announce_wait_over()

        tasks.keep(self.run)
        tasks.keep(self._watch)
        tasks.keep(share_removal_wait)

    async def run(self) -> None:
        """Write this process's first stamp, and then handle incidents until cancelled."""
        backoff = Backoff(self._rng, first_s=RETRY_INTERVAL_S, cap_s=POLL_INTERVAL_S)
        while True:
            self._has_work.clear()
            delay_s = POLL_INTERVAL_S
            try:
                await self._do_pending_work()
                backoff.reset()
            except GateShut:
                delay_s = backoff.next_s()
            except (ObjectStoreError, StoreError, TimeoutError) as error:
                delay_s = backoff.next_s()
                logger.warning("cannot update the bucket stamp, retrying: %r", error)
            self._update_rejection_and_reports()
            if self.rejects_writes and not self.is_shut:
                delay_s = RETRY_INTERVAL_S  # no event announces that the leaders have compared their logs
            await wait_for_event(self._has_work, delay_s)

    async def _do_pending_work(self) -> None:
        """Continue an accepted takeover, run a check if one is needed, and then raise epochs and delete old stamps."""
        await self._take_over_if_accepted()
        if self.is_shut or self._outranked or self._has_old_epochs or not self._has_been_open:
            await self._check_if_due(recheck=self._has_been_open)
        await self._raise_outranked_epochs()
        await self._delete_obsolete()

    async def _take_over_if_accepted(self) -> None:
        """Start a takeover that an administrator has accepted, or continue an unfinished one."""
        conflict = conflict_of(self._view.state)
        accepted = self._accepted_incident(conflict)
        self._takeover_error = ""
        if not accepted and not conflict.pending_epoch:
            return
        try:
            await self._take_over(conflict, accepted)
        except ObjectStoreError as error:
            self._takeover_error = str(error)[:_MAX_ERROR_LENGTH]
            raise

    def _accepted_incident(self, conflict: BucketConflict) -> str:
        """Return the accepted incident of the newer bucket or of a diverging log, or an empty string."""
        if conflict.incident:
            incidents = [conflict.incident]
        elif self._has_old_epochs:
            return ""  # the last takeover has not reached this broker's leaders yet
        else:
            incidents = self._tiering.divergences()
        for incident in incidents:
            if is_accepted(self._view.cluster, incident):
                return incident
        return ""

    async def _raise_outranked_epochs(self) -> None:
        """Raise the leader epochs that writers have requested through `note_outranked`."""
        for (topic_id, index), outranked in list(self._outranked.items()):
            topic = self._view.visible_or_hidden(topic_id)
            part = topic.partition_set(index) if topic is not None else None
            # The patch fails for a deposed leader, whose successor has written the higher epoch.
            if part is not None and part.partition(index).leader_epoch == outranked.own_epoch:
                await takeover.raise_epochs(self._store, part, [index], outranked.bucket_epoch + 1)
            del self._outranked[topic_id, index]

    async def _delete_obsolete(self) -> None:
        """Delete the stamps below the newest one from the bucket, if the last check has passed."""
        async with self._check_lock:  # the check that listed them may still shut the gate
            obsolete = self._obsolete if self._failure is None else []
        await delete_all(self._bucket, [stamp_key(self._tiering.cluster_id, *stamp) for stamp in obsolete])
        if len(obsolete) >= _RECENT_STAMPS // 2:
            # Deletions have failed for a long time, so there may be stamps that no check lists.
            older = [stamp for stamp in await self._list_stamps() if stamp < obsolete[0]]
            await delete_all(self._bucket, [stamp_key(self._tiering.cluster_id, *stamp) for stamp in older])
        obsolete.clear()

    async def _take_over(self, conflict: BucketConflict, incident: str) -> None:
        """Raise all leader epochs and then the stamp above the bucket's. Any broker can continue another's takeover."""
        cluster_id = self._tiering.cluster_id
        state = await self._read_current_state()
        if conflict_of(state) != conflict:
            return  # the view is outdated, and its update wakes `run` again
        if _is_recreated(state):
            return
        if not conflict.pending_epoch:
            epoch = await takeover.first_unused_epoch(self._bucket, cluster_id, self._view)
            state = await self._read_current_state()  # the listing may take longer than a stamp stands
            if conflict_of(state) != conflict:
                return
            conflict = conflict._replace(incident=incident, pending_epoch=epoch)
            state = await self._patch_state(state, conflict)
        await takeover.raise_all_epochs(self._store, self._view.cluster_name, conflict.pending_epoch)
        await takeover.remove_foreign_tombstones(self._bucket, cluster_id, self._view)
        # The other cluster's store may be one stamp ahead of the bucket.
        stamp = self._stamp_above(max(await self._list_newest(), state.bucket_stamp), distance=2)
        self._has_old_epochs = True
        finished = BucketConflict(
            takeover_epoch=conflict.pending_epoch,
            contest=conflict.contest,
            was_displaced=conflict.contest == contest_of(conflict.incident),
        )
        await self._patch_state(state, finished, stamp)
        logger.warning(
            "this cluster has taken over its bucket in epoch %d, as %s accepts",
            conflict.pending_epoch,
            ANNOTATION_ACCEPT,
        )

    def _update_rejection_and_reports(self) -> None:
        """Report the incident, and reject producers for as long as the logs may lack records of the bucket."""
        state = self._view.state
        conflict = conflict_of(state)
        self._report_contests()
        if conflict.incident:
            self._own_contest = contest_of(conflict.incident)
            self._newer_at_start = BucketStamp()  # the incident now determines whether producers are rejected
            self._is_comparing_logs = False
        elif self.rejects_writes:
            # This is evaluated only while producers are rejected, because `is_loading` visits every archiver.
            self._is_comparing_logs = must_compare_logs(
                was_rejecting=self.rejects_writes,
                has_taken_over=conflict.takeover_epoch > 0,
                is_recreated=_is_recreated(state),
                has_uncompared_logs=self._has_old_epochs or self._tiering.is_loading,
            )
        self.rejects_writes = self._decide_gate().rejects_writes
        self._report_incident(conflict)
        self._report_rejection(conflict)
        self._reject_producers(_BEHIND if self.rejects_writes else "")

    def _report_incident(self, conflict: BucketConflict) -> None:
        problems = self._tiering.problems
        if not conflict.incident:
            problems.clear(Kind.BUCKET_IS_NEWER)
            return
        next_step = _CHOICE.format(annotation=f"{ANNOTATION_ACCEPT}={conflict.incident}")
        if self._takeover_error:
            next_step = (
                f"Check the access to the bucket. The takeover failed, and is retried: {self._takeover_error}"
            )
        cause = _BEHIND if self.rejects_writes else _DISPLACED
        problems.report(Kind.BUCKET_IS_NEWER, cause, next_step=next_step)

    def _report_rejection(self, conflict: BucketConflict) -> None:
        problems = self._tiering.problems
        if conflict.rejects_writes:
            cause = "producers are rejected because the bucket is newer"
            next_step = "See the problem BucketIsNewer."
            problems.report(Kind.PARTITION_UNAVAILABLE, cause, key="bucket", next_step=next_step)
        elif self.rejects_writes:
            cause = "producers are rejected until the logs are compared with the bucket"
            next_step = "If this lasts, check that the broker can read and write the bucket."
            problems.report(Kind.PARTITION_UNAVAILABLE, cause, key="bucket", next_step=next_step)
        else:
            problems.clear(Kind.PARTITION_UNAVAILABLE, key="bucket")


class _OlderStore(StoreError):  # noqa: N818 - names what was found
    """The ClusterState comes from a backup, so it cannot vouch for a write."""


def _is_recreated(state: ClusterState | None) -> bool:
    """Whether the cluster's objects were created again from a backup, so that the original may still be running."""
    hold = recovery_of(state).hold
    return hold is not None and hold.is_recreated
