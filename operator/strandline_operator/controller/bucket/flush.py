"""Requests a flush, and describes its progress for the Cluster's status and for the command (docs/design/backup.md#flush).

A *request* for a flush is a unique value in an annotation of the Cluster. Brokers carry out the flush, and record its
progress on the ClusterState and in their Leases. This module only writes the request and reads that progress.

The controller calls `flush_status`, which does no I/O. The command calls `request_flush`, which writes a request and polls
the store until the flush is complete or blocked.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple

from strandline_cluster.bucket.flush import (
    ANNOTATION_REQUEST,
    FlushPhase,
    FlushState,
    duties,
    flush_of,
    problems,
    report_of,
    request_of,
)
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    LABEL_CLUSTER,
    LEASE,
    MALFORMED,
    PARTITION_SET,
    BrokerLease,
    Cluster,
    ClusterState,
    Object,
    PartitionSet,
    cluster_state_name,
)
from strandline_cluster.reports.wording import plural
from strandline_cluster.stores.patches import swap_annotation
from strandline_cluster.stores.store import ClusterStore, Unavailable, retry_on_conflict
from strandline_cluster.validation.quantity import format_time

PENDING: Final = "Pending"
"""The phase of a request that no broker has started."""
POLL_INTERVAL_S: Final = 0.25
"""How often `request_flush` reads the phase of the flush from the ClusterState."""
LIST_INTERVAL_S: Final = 2.0
"""How often `request_flush` also lists the Leases, in which the brokers report their progress and problems."""
_REUSE_S_PER_SLICE: Final = 0.1
"""A list of PartitionSets that shows no problem is reused for this long per slice, because a large list is slow."""


class FlushStatus(NamedTuple):
    """A flush, the number of partitions that its current phase waits for, and what blocks it."""

    flush: FlushState
    pending: int = 0
    problems: tuple[str, ...] = ()

    @property
    def is_complete(self) -> bool:
        """Whether everything that was committed before the request is in the bucket."""
        return self.flush.phase == FlushPhase.COMPLETE

    @property
    def reasons(self) -> tuple[str, ...]:
        """Why the flush is not complete yet."""
        if self.problems:
            return self.problems
        if self.flush.phase == PENDING:
            return ("no broker has started the flush to the bucket",)
        return (
            f"time ran out in the phase {self.flush.phase}, with {plural(self.pending, 'partition')} left to upload",
        )

    def to_object(self) -> dict[str, Any]:
        """Return the JSON shape of `Cluster.status.flush`."""
        flush = self.flush
        status: dict[str, Any] = {"request": flush.request, "phase": str(flush.phase)}
        if flush.id:
            status["startTime"] = format_time(flush.requested_at_ms)
        if self.is_complete:
            status |= {
                "completedRequest": flush.request,
                "completionTime": format_time(flush.completed_at_ms),
                "quiescent": flush.quiescent,
            }
        optional = {
            "writtenAfter": flush.written_after,
            "pendingPartitions": self.pending,
            "problems": list(self.problems),
            "optedOut": list(flush.opted_out),
            "optedOutCount": flush.opted_out_count,
            "skippedDeleted": list(flush.skipped_deleted),
        }
        return status | {key: value for key, value in optional.items() if value}


def flush_status(
    cluster: Cluster,
    state: ClusterState | None,
    leases: Mapping[int, BrokerLease],
    sets: Iterable[PartitionSet],
) -> FlushStatus | None:
    """Return the status of the newest request, or None if there has been none. A completed flush does not read `sets`."""
    flush, request = flush_of(state), request_of(cluster)
    if request not in ("", flush.request):
        flush = FlushState(request=request, phase=PENDING)
    return _status(flush, state, leases, sets) if flush.request else None


def _status(
    flush: FlushState,
    state: ClusterState | None,
    leases: Mapping[int, BrokerLease],
    sets: Iterable[PartitionSet],
) -> FlushStatus:
    """Combine the reports of the brokers into the number of pending partitions and the problems of a flush."""
    if flush.phase == FlushPhase.COMPLETE:
        return FlushStatus(flush)
    purged = frozenset(state.purged_topic_ids if state is not None else ())
    assigned = duties(slice_ for slice_ in sets if slice_.topic_id not in purged)
    pending = 0
    if flush.phase in (PENDING, FlushPhase.UPLOADING):
        for broker_id, partitions in assigned.items():
            report = report_of(leases.get(broker_id))
            # Until a broker reports on this flush, all its partitions are pending.
            pending += report.pending if report.belongs_to(flush) else len(partitions)
    return FlushStatus(flush, pending, tuple(problems(flush, leases, assigned)))


async def request_flush(
    store: ClusterStore,
    cluster: str,
    request: str,
    *,
    timeout_s: float = 600.0,
    blocked_timeout_s: float = 15.0,
    on_progress: Callable[[FlushStatus], None] = lambda status: None,
) -> FlushStatus:
    """Request a flush with a value that was never used, wait for it, and return its last status.

    Waiting ends after `timeout_s`, or when the flush has had problems and made no progress for `blocked_timeout_s`. The
    flush itself continues. Raises NotFound if the Cluster or its state is missing, and Unavailable if access is denied.
    """
    loop = asyncio.get_running_loop()
    waiter = _Waiter(store, cluster, request)
    status = FlushStatus(FlushState(request=request, phase=PENDING))
    blocked_since = loop.time()
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while True:
                previous_status = status
                try:
                    status = await waiter.poll()
                except Unavailable as error:
                    if error.denied:
                        raise
                    status = status._replace(problems=(f"the cluster store is unavailable: {error}",))
                on_progress(status)
                if status.is_complete:
                    break
                has_progressed = status.pending < previous_status.pending
                is_still_blocked = bool(status.problems and previous_status.problems) and not has_progressed
                if not is_still_blocked:
                    blocked_since = loop.time()
                if status.problems and loop.time() - blocked_since >= blocked_timeout_s:
                    break
                await asyncio.sleep(POLL_INTERVAL_S)
    return status


class _Waiter:
    """Stores one request and follows it for `request_flush`.

    Another client may overwrite the request with its own. That does no harm, because any flush that starts after this
    request was stored also uploads the records that the caller waits for.
    """

    def __init__(self, store: ClusterStore, cluster: str, request: str) -> None:
        self._store = store
        self._cluster = cluster
        self._request = request
        # The flush that was current after the request had been stored, or None before that.
        self._earlier_id: str | None = None
        # The status as of the last list of Leases, and the loop time of the next list.
        self._last_status = FlushStatus(FlushState())
        self._next_list_at = 0.0
        # The last list of PartitionSets, and the loop time until which it may be reused.
        self._sets: list[PartitionSet] = []
        self._sets_expire_at = 0.0

    async def poll(self) -> FlushStatus:
        """Store the request if necessary, and return its status. Raises StoreError."""
        if self._earlier_id is None:
            await retry_on_conflict(self._annotate)
        state = ClusterState.from_object(
            await self._store.get(CLUSTER_STATE, cluster_state_name(self._cluster))
        )
        flush = flush_of(state)
        if self._earlier_id is None:
            self._earlier_id = flush.id
        is_earlier_flush = flush.request != self._request and flush.id == self._earlier_id
        if is_earlier_flush:
            await self._repeat_request_if_lost(flush)
            flush = FlushState(request=self._request, phase=PENDING)
        if flush.phase == FlushPhase.COMPLETE:
            return FlushStatus(flush)
        now = asyncio.get_running_loop().time()
        if now >= self._next_list_at:
            self._last_status = await self._read_progress(flush, state, now)
            self._next_list_at = now + LIST_INTERVAL_S
        return self._last_status._replace(flush=flush)

    async def _repeat_request_if_lost(self, earlier_flush: FlushState) -> None:
        """Store the request again if another writer has replaced it with a value that starts no further flush."""
        cluster = Cluster.from_object(await self._store.get(CLUSTER, self._cluster))
        if request_of(cluster) in ("", earlier_flush.request):
            await retry_on_conflict(self._annotate)

    async def _read_progress(self, flush: FlushState, state: ClusterState, now: float) -> FlushStatus:
        """List the Leases, and also the PartitionSets if their last list has expired or shows a problem."""
        listed_leases = await self._list(LEASE, BrokerLease.from_object)
        leases = {lease.broker_id: lease for lease in listed_leases}
        status = _status(flush, state, leases, self._sets)
        if not status.problems and now < self._sets_expire_at:
            return status
        self._sets = await self._list(PARTITION_SET, PartitionSet.from_object)
        self._sets_expire_at = now + len(self._sets) * _REUSE_S_PER_SLICE
        return _status(flush, state, leases, self._sets)

    async def _annotate(self) -> None:
        obj = await self._store.get(CLUSTER, self._cluster)
        await swap_annotation(self._store, CLUSTER, obj, ANNOTATION_REQUEST, self._request)

    async def _list[T](self, kind: str, parse: Callable[[Object], T]) -> list[T]:
        parsed = []
        objects, _ = await self._store.list(kind, (LABEL_CLUSTER, self._cluster))
        for obj in objects:
            with contextlib.suppress(*MALFORMED):  # Brokers skip these too, and log them.
                parsed.append(parse(obj))
        return parsed
