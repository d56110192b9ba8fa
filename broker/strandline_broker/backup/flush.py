"""Carries out a flush, which brings all records, group offsets and the access state into the bucket.

Uploads normally lag behind the clients. A flush closes that gap on request, for example before a cluster is suspended or
deleted, so that a restore loses nothing. Every broker runs a `FlushService`. One of them is also the *writer*, the broker
that maintains the cluster record (`cluster_recorder`). A flush passes through these phases:

| phase     | what happens |
|-----------|--------------|
| UPLOADING | Every leader uploads its partitions, and reports a digest of their contents in its Lease. |
| VERIFYING | The leaders report again. The flush is *quiescent* if no client has written in between. |
| RECORDING | The writer stores a restore point and the cluster record. |
| COMPLETE  | After a quiescent flush, the brokers watch for the first later write, and record that there was one. |

Any broker that sees a new request on the Cluster starts the flush. The writer ends each phase when the reports cover all
partitions. The phase is kept in an annotation of the ClusterState and changes by compare-and-swap, so a flush needs no
operator and survives the restart of any broker. `flush_progress` does the work for the single partitions.

The service also has a part in the deletion of a Cluster that is being purged. The writer puts the time of the deletion,
the *deletion mark*, into the cluster record, and confirms that to the operator, which waits before it removes the
brokers. See docs/design/backup.md#flush.

A new flush supersedes an unfinished one. An offline or lost partition blocks the flush. The writer completes a flush only
if a later list still shows its epoch, because any successor then loads its record. A flush takes 4 writes of the
ClusterState, at most 2 lists per broker, and a listing and a read for each partition in the bucket.

If a compacted topic sets `max.compaction.lag.ms` and its log was cleaned since its upload, a flush rewrites the copy
once, so that erased values leave the bucket. The flush of a deleted Cluster has no time for that.
"""

import asyncio
import contextlib
import logging
from typing import TYPE_CHECKING

from strandline_broker.backup.flush_duties import DutyTable
from strandline_broker.backup.flush_progress import FlushProgress, has_unflushed_writes
from strandline_broker.membership.lease_keeper import LeaseKeeper, LeaseLost
from strandline_cluster.bucket.flush import (
    ANNOTATION_DELETION_MARKED,
    MAX_OPTED_OUT,
    MAX_PROBLEM_LENGTH,
    Duties,
    FlushPhase,
    FlushReport,
    FlushState,
    describe,
    finished_reports,
    flush_of,
    is_being_purged,
    opted_out_topics,
    report_of,
    request_of,
    skipped_deleted_topics,
    to_annotation,
)
from strandline_cluster.model import (
    ACCESS_RULES,
    ANNOTATION_FLUSH_STATE,
    CLUSTER,
    CLUSTER_STATE,
    PARTITION_SET,
    SLICE_SIZE,
    Cluster,
    ClusterState,
    cluster_state_name,
)
from strandline_cluster.stores.patches import annotate_state, swap_annotation
from strandline_cluster.stores.store import ClusterStore, Conflict, StoreError, Unavailable
from strandline_tiered.formats.envelope import UnsupportedVersion
from strandline_tiered.formats.flush_digest import combine, format_digest
from strandline_tiered.stores.object_store import ObjectStoreError

if TYPE_CHECKING:
    import random

    from strandline_broker.backup.keeper import BucketKeeper
    from strandline_broker.backup.writer.points import PointWriter
    from strandline_broker.replica.table import PartitionTable
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.bucket import Tiering
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

POLL_INTERVAL_S = 0.25
SLOW_POLL_INTERVAL_S = 1.0
"""The interval after a failure, in a slow or blocked phase, and while watching for the first write after a flush."""
SLOW_AFTER_S = 10.0
"""A phase counts as slow when it has lasted this long on this broker."""
PROGRESS_INTERVAL_S = 2.0
"""Minimum interval between two Lease updates that report an unfinished phase."""
REFRESH_TIMEOUT_S = 30.0
"""The time allowed for listing one kind of object, in addition to the view's own allowance for lists."""
_STOP_TIMEOUT_S = 2.0
_INVENTORY_TIMEOUT_S = 5.0


class FlushService:
    """One broker's role in flushes. It costs nothing until a flush is requested."""

    def __init__(
        self,
        tiering: Tiering,
        keeper: BucketKeeper,
        points: PointWriter,
        *,
        replicas: PartitionTable,
        view: ClusterView,
        store: ClusterStore,
        lease_keeper: LeaseKeeper,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._tiering = tiering
        self._keeper = keeper
        self._points = points
        self._replicas = replicas
        self._view = view
        self._store = store
        self._lease_keeper = lease_keeper
        self._clock = clock
        self._rng = rng
        # The progress of this broker's partitions in the current flush, or None if it is not working on a flush.
        self._progress: FlushProgress | None = None
        # The view is this broker's cache of the cluster's objects, and must catch up with the store once in each phase.
        # These fields hold the flush and phase for which it last did, the time, and whether it listed the PartitionSets.
        # A broker that becomes the writer during a phase must catch up again if it has not listed them.
        self._caught_up_flush_id = ""
        self._caught_up_phase = ""
        self._caught_up_at = 0.0
        self._has_listed = False
        self._duties = DutyTable(view, lease_keeper.lease.broker_id)
        # When this broker last put a report into its Lease.
        self._reported_at = float("-inf")
        # The UID of the deleted Cluster whose deletion mark this broker has confirmed.
        self._marked_uid = ""
        # The id of the last flush after whose uploads this broker updated its inventory.
        self._inventoried_flush = ""

    async def run(self) -> None:
        """Serve flush requests until cancelled."""
        try:
            await self._serve()
        finally:
            self._end_progress()

    def _end_progress(self) -> None:
        if self._progress is not None:
            self._progress.close()
        self._progress = None
        self._caught_up_flush_id = ""
        self._caught_up_phase = ""

    async def _serve(self) -> None:
        while True:
            await self._view.wait_until(lambda _: self._has_work())
            try:
                interval_s = await self._poll()
            except LeaseLost:
                return
            except (StoreError, ObjectStoreError, UnsupportedVersion) as error:
                logger.warning("the flush to the bucket cannot continue, retrying: %s", error)
                interval_s = SLOW_POLL_INTERVAL_S
            await asyncio.sleep(interval_s)

    def _has_work(self) -> bool:
        """Return whether `_poll` has anything to do. While it has not, the service only waits for changes of the view."""
        cluster, flush = self._view.cluster, flush_of(self._view.state)
        if cluster is not None and is_being_purged(cluster):
            return cluster.uid != self._marked_uid
        if _is_new_request(request_of(cluster), flush) or self._progress is not None:
            return True
        if flush.phase == FlushPhase.COMPLETE:
            return _awaits_later_write(flush)
        return bool(flush.id)

    async def _poll(self) -> float:
        """Take the next step, and return the time until the next poll."""
        cluster, flush = self._view.cluster, flush_of(self._view.state)
        if cluster is not None and is_being_purged(cluster):
            await self._confirm_deletion_mark(cluster)
        elif _is_new_request(request_of(cluster), flush):
            await self._start_flush()
        elif flush.phase in (FlushPhase.UPLOADING, FlushPhase.VERIFYING):
            await self._flush_partitions(flush)
            if self._clock.monotonic() > self._caught_up_at + SLOW_AFTER_S:
                return SLOW_POLL_INTERVAL_S
        elif flush.phase == FlushPhase.RECORDING:
            await self._record_and_complete(flush)
        else:
            self._end_progress()
            self._duties.clear()
            self._keeper.record.duties.clear()
            await self._report_later_write(flush)
            return SLOW_POLL_INTERVAL_S
        return POLL_INTERVAL_S

    async def before_stop(self) -> None:
        """Report a write since the last poll. No other broker can do that if all of them stop, as in a suspension."""
        try:
            async with asyncio.timeout(_STOP_TIMEOUT_S):
                await self._report_later_write(flush_of(self._view.state))
        except (StoreError, TimeoutError) as error:
            logger.warning("cannot report that clients wrote after the last flush to the bucket: %r", error)

    async def _report_later_write(self, flush: FlushState) -> None:
        """Record in a complete, quiescent flush that the bucket no longer has everything, if this broker has newer data."""
        if _awaits_later_write(flush) and has_unflushed_writes(self._tiering, self._keeper):
            await self._swap_flush_state(flush, flush._replace(written_after=True))

    async def _start_flush(self) -> None:
        """Start a flush. It supersedes an unfinished one, whose data it includes."""
        # The view may be stale. Reading the request after the state ensures that no older request replaces a newer one.
        name = self._view.cluster_name
        state_object = await self._store.get(CLUSTER_STATE, cluster_state_name(name))
        former = flush_of(ClusterState.from_object(state_object))
        cluster_object = await self._store.get(CLUSTER, name)
        request = request_of(Cluster.from_object(cluster_object))
        if not _is_new_request(request, former):
            return
        opted_out = opted_out_topics(self._view.partition_sets())
        flush = FlushState(
            f"{self._rng.getrandbits(64):016x}",
            request,
            FlushPhase.UPLOADING,
            requested_at_ms=self._clock.now_ms(),
            opted_out=tuple(opted_out[:MAX_OPTED_OUT]),
            opted_out_count=len(opted_out),
        )
        await self._swap_flush_state(former, flush)

    async def _flush_partitions(self, flush: FlushState) -> None:
        """Advance and report this broker's partitions. The writer of the cluster record also tries to end the phase."""
        if self._progress is None or self._caught_up_flush_id != flush.id:
            self._end_progress()
            # The flush of a deleted Cluster has no time to upload whole logs again.
            cluster = self._view.cluster
            erases = cluster is not None and cluster.meta.deletion_timestamp is None
            self._progress = FlushProgress(
                self._replicas, self._tiering, self._keeper, self._clock, erases=erases
            )
        is_writer = self._keeper.record.epoch is not None
        is_new_phase = self._caught_up_flush_id != flush.id or self._caught_up_phase != flush.phase
        if is_new_phase or (is_writer and not self._has_listed):
            self._has_listed = await self._catch_up(is_writer=is_writer)
            self._caught_up_flush_id = flush.id
            self._caught_up_phase = flush.phase
            self._caught_up_at = self._clock.monotonic()
        duties_by_leader = await self._duties.read()
        own_duties = duties_by_leader.get(self._lease_keeper.lease.broker_id, Duties())
        report = await self._progress.advance(flush, own_duties)
        report = self._with_lost_partitions(report)
        if not report.pending and self._inventoried_flush != flush.id:
            await self._update_inventory(verify=True)
            self._inventoried_flush = flush.id
        await self._report(report)
        if self._keeper.record.epoch is not None and self._has_listed:
            await self._end_phase(flush)

    def _with_lost_partitions(self, report: FlushReport) -> FlushReport:
        """Return `report`, or an unfinished report with a problem if the PartitionSets of some partitions have vanished.

        Those partitions have no leader that could upload their records, so the flush must not complete.
        """
        lost = [
            (part.topic_name, part.slice_index * SLICE_SIZE + position)
            for part in self._view.lost_slices()
            for position in range(part.partition_count)
        ]
        if not lost:
            return report
        problem = describe("their PartitionSets are lost", lost)
        return FlushReport(
            report.id, report.phase, max(report.pending, 1), problems=(problem, *report.problems)
        )

    async def _update_inventory(self, *, verify: bool) -> None:
        """Name the flushed objects in the inventory. A restore works without it, so a failure does not block the flush."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_INVENTORY_TIMEOUT_S):
                await self._keeper.inventory.update(verify=verify)

    async def _catch_up(self, *, is_writer: bool) -> bool:
        """Bring the PartitionSets up to date, and return whether that took a list. Raises Unavailable.

        A stale view could omit a topic, or let a deposed leader report on a log that lacks committed records. The writer
        checks all reports against a list. The other brokers of a large cluster confirm their watches instead, because
        lists by all of them would take minutes.
        """
        if not is_writer:
            is_current = await self._view.probe.catch_up()
            if is_current:
                return False
            await self._view.wait_for_turn_to_list()
        await self._refresh_view(PARTITION_SET)
        return True

    async def _report(self, report: FlushReport) -> None:
        """Publish a report in this broker's Lease if it has changed. Reports of unfinished work are rate-limited."""
        former, now = report_of(self._lease_keeper.lease), self._clock.monotonic()
        if report == former:
            return
        if report.pending and now < self._reported_at + PROGRESS_INTERVAL_S:
            return
        self._reported_at = now
        await self._lease_keeper.update(flush=to_annotation(report))

    async def _end_phase(self, flush: FlushState) -> None:
        """Start the next phase if every leader has reported that its partitions are flushed."""
        # Compute this before the await, so that it describes the same view as the duties.
        skipped = skipped_deleted_topics(self._view.partition_sets(), self._view.purged_ids)
        leases = self._view.leases
        duties_by_leader = await self._keeper.record.duties.read()
        reports = finished_reports(flush, leases, duties_by_leader)
        if reports is None:
            return
        contents = format_digest(combine(int(report.contents, 16) for report in reports))
        if flush.phase == FlushPhase.UPLOADING:
            await self._swap_flush_state(flush, flush._replace(phase=FlushPhase.VERIFYING, contents=contents))
            return
        opted_out = opted_out_topics(self._view.partition_sets())
        verified = flush._replace(
            phase=FlushPhase.RECORDING,
            completed_at_ms=self._clock.now_ms(),
            contents=contents,
            quiescent=contents == flush.contents and not any(report.changed for report in reports),
            opted_out=tuple(opted_out[:MAX_OPTED_OUT]),
            opted_out_count=len(opted_out),
            skipped_deleted=tuple(skipped[:MAX_OPTED_OUT]),
        )
        await self._swap_flush_state(flush, verified)

    async def _record_and_complete(self, flush: FlushState) -> None:
        """On the writer of the cluster record, store a restore point and the record, and then complete the flush."""
        recorder = self._keeper.record
        epoch = recorder.epoch
        if epoch is None:
            await self._clear_problem(flush)  # this broker may have been the writer
            return
        blocker = self._points.flush_problem(flush.id)
        if blocker is not None:
            # The restore point of this flush is not stored yet, so try again at the next poll. An empty text means that
            # this is still normal. Otherwise the last attempt has failed, and the user must learn why.
            if blocker:
                await self._report_problem(flush, f"no restore point can be taken: {blocker}")
            else:
                await self._clear_problem(flush)
            return
        await self._refresh_view(ACCESS_RULES, CLUSTER)
        try:
            await recorder.record()
        except (StoreError, ObjectStoreError, UnsupportedVersion) as error:
            problem = f"the cluster record, which holds the access state, cannot be written: {error}"
            await self._report_problem(flush, problem)
            raise
        await self._update_inventory(verify=False)
        # Another broker may have become the writer meanwhile, and may have loaded the record before this write. Complete
        # the flush only if a fresh list still shows this broker as the writer. Any later writer loads the new record.
        await self._refresh_view(PARTITION_SET)
        if recorder.epoch == epoch:
            await self._swap_flush_state(flush, flush._replace(phase=FlushPhase.COMPLETE))

    async def _report_problem(self, flush: FlushState, problem: str) -> None:
        await self._report(
            FlushReport(flush.id, flush.phase, pending=1, problems=(problem[:MAX_PROBLEM_LENGTH],))
        )

    async def _clear_problem(self, flush: FlushState) -> None:
        """Withdraw a reported problem, because the caller of a flush stops waiting if a problem lasts."""
        report = report_of(self._lease_keeper.lease)
        if report.belongs_to(flush):
            await self._report(report._replace(problems=()))

    async def _confirm_deletion_mark(self, cluster: Cluster) -> None:
        """Write the deletion mark and confirm it on ClusterState. The operator then removes the brokers."""
        recorder = self._keeper.record
        is_writer = await recorder.record()
        if is_writer and recorder.stored and recorder.stored.deleted_at_ms is not None:
            await annotate_state(self._store, cluster.name, ANNOTATION_DELETION_MARKED, cluster.uid)
            self._marked_uid = cluster.uid

    async def _refresh_view(self, *kinds: str) -> None:
        """Bring the view up to date with consistent lists. Raises Unavailable."""
        for kind in kinds:
            is_fresh = False
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(REFRESH_TIMEOUT_S + self._view.list_allowance_s):
                    is_fresh = await self._view.refresh(kind)
            if not is_fresh:
                raise Unavailable(f"cannot list the objects of kind {kind}")

    async def _swap_flush_state(self, former: FlushState, flush: FlushState) -> None:
        """Replace the stored state `former` with `flush`. Raises StoreError.

        If another broker has changed the state first, this does nothing, and the next poll continues from that broker's
        state.
        """
        obj = await self._store.get(CLUSTER_STATE, cluster_state_name(self._view.cluster_name))
        if flush_of(ClusterState.from_object(obj)) != former:
            return
        with contextlib.suppress(Conflict):
            await swap_annotation(
                self._store, CLUSTER_STATE, obj, ANNOTATION_FLUSH_STATE, to_annotation(flush)
            )
            if (flush.id, flush.phase) != (former.id, former.phase):
                logger.info("flush %r to the bucket: %s", flush.request, flush.phase)


def _is_new_request(request: str, flush: FlushState) -> bool:
    """Whether the Cluster has a flush request that the last flush did not serve."""
    return bool(request) and request != flush.request


def _awaits_later_write(flush: FlushState) -> bool:
    """Whether a complete flush still claims that the bucket has everything, which the next write must revoke."""
    return flush.phase == FlushPhase.COMPLETE and flush.quiescent and not flush.written_after
