"""Finds out whether the cluster to restore (the *source*) has stopped, by watching what it stores in the bucket.

A Cluster that does not set `spec.bootstrap.fromBucket` restores its predecessor. The same manifests may have been applied
to a second Kubernetes cluster by mistake, however, and the restore would then supersede a cluster that still serves
clients. Such a restore therefore waits until the source has stored nothing for a *quiet period*:

| the source | stores something every | quiet period |
|---|---|---|
| was storing tails | interval between tails, even if it is idle | six intervals, and at least a minute |
| was not | five minutes, when it refreshes its cluster record | 15 minutes |

A running source postpones its tails while they are costly or fail. If its last two were far apart, it therefore counts as
not storing tails. Its inventories are watched too, because they change within 30 s of any upload.

A suspended source stores nothing, but leaves a mark. See docs/design/backup.md#restoring-from-the-manifest.

The silence is measured on this process's monotonic clock, and the source's timestamps are trusted only beyond 30 minutes,
because the two clocks may differ. A source that was found alive stays so, in `liveClusterId` of the status, because a
later outage of that source must not start the restore.
"""

import contextlib
from dataclasses import dataclass
from typing import Final, NamedTuple
from uuid import UUID

from strandline_tiered.formats.cluster_record import REFRESH_INTERVAL_MS
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.inventory import list_inventories
from strandline_tiered.formats.keys import InventoryName, PointName
from strandline_tiered.formats.restore_point import Point, load_newest_point
from strandline_tiered.reading.cluster_catalog import is_suspended, read_stored_cluster
from strandline_tiered.stores.object_store import ObjectStore
from strandline_tiered.tails.chain import list_tails, load_tail_head, stored_names

QUIET_WITH_TAILS_MS: Final = 60_000
QUIET_WITHOUT_TAILS_MS: Final = 3 * REFRESH_INTERVAL_MS
_QUIET_TAIL_INTERVALS: Final = 6
CLOCK_ALLOWANCE_MS: Final = 30 * 60_000
"""How far the source's clock may be behind this one. S3 admits a skew of 15 minutes for each of the two."""


class Activity(NamedTuple):
    """The newest objects of a cluster. A running cluster keeps replacing at least one of them."""

    record_at_ms: int
    """When the cluster record was written, or 0 if there is no readable one."""
    inventories: tuple[InventoryName, ...]
    point: PointName | None = None
    tail: PointName | None = None
    cut_at_ms: int = 0
    """When the newest point or tail was taken, or 0 if there is none."""
    tail_interval_ms: int = 0
    """The interval of the tails that continue the point, or 0 if there are none or it is unknown."""
    last_gap_ms: int = 0
    """The time between the newest tail and the cut before it, or 0 if it is unknown."""

    @property
    def quiet_period_ms(self) -> int:
        """How long a running cluster never stays without a write."""
        with_tails_ms = max(QUIET_WITH_TAILS_MS, _QUIET_TAIL_INTERVALS * self.tail_interval_ms)
        has_outlived_tails = self.record_at_ms > self.cut_at_ms + with_tails_ms
        were_tails_postponed = self.last_gap_ms > with_tails_ms // 2
        if not self.tail_interval_ms or has_outlived_tails or were_tails_postponed:
            return QUIET_WITHOUT_TAILS_MS
        return min(with_tails_ms, QUIET_WITHOUT_TAILS_MS)


@dataclass(frozen=True, slots=True)
class Alive:
    """The source still exists. `evidence` is a clause whose subject is the source."""

    evidence: str


@dataclass(frozen=True, slots=True)
class Quiet:
    """The source has stored nothing so far. It counts as stopped once `remaining_ms` is 0."""

    period_ms: int
    remaining_ms: int


class _FirstRead(NamedTuple):
    """The activity with which later reads are compared."""

    cluster_id: UUID
    activity: Activity
    monotonic_s: float


class SourceWatch:
    """Compares a source's activity with the first read. It outlives an attempt, so that a retry does not wait again."""

    def __init__(self) -> None:
        self._first: _FirstRead | None = None

    async def poll(
        self, bucket: ObjectStore, cluster_id: UUID, *, now_ms: int, monotonic_s: float
    ) -> Alive | Quiet:
        """Read the bucket once. The times are those of the call. Raises ObjectStoreError."""
        if await is_suspended(bucket, cluster_id):
            return Alive("is suspended, and may wake")
        activity = await read_activity(bucket, cluster_id)
        if self._first is None or self._first.cluster_id != cluster_id:
            self._first = _FirstRead(cluster_id, activity, monotonic_s)
        if activity != self._first.activity:
            return Alive("has written to the bucket since this Cluster was created")
        quiet_ms = round((monotonic_s - self._first.monotonic_s) * 1000)
        if written_at_ms := max(activity.record_at_ms, activity.cut_at_ms):
            quiet_ms = max(quiet_ms, now_ms - written_at_ms - CLOCK_ALLOWANCE_MS)
        return Quiet(activity.quiet_period_ms, max(0, activity.quiet_period_ms - quiet_ms))


async def read_activity(bucket: ObjectStore, cluster_id: UUID) -> Activity:
    """Return a cluster's newest objects. The restore reports those that are damaged. Raises ObjectStoreError."""
    record = (await read_stored_cluster(bucket, cluster_id)).record
    record_at_ms = record.written_at_ms if record else 0
    inventories = tuple(await list_inventories(bucket, cluster_id))
    point: Point | None = None
    with contextlib.suppress(FormatError):
        point = await load_newest_point(bucket, cluster_id)
    if point is None:
        return Activity(record_at_ms, inventories)
    if point.ends is None:
        return Activity(record_at_ms, inventories, point.name, cut_at_ms=point.taken_at_ms)
    tails = stored_names(await list_tails(bucket, cluster_id, point.name))
    former_cut_at_ms = cut_at_ms = point.taken_at_ms
    for tail in tails[-2:]:
        with contextlib.suppress(FormatError):
            head = await load_tail_head(bucket, cluster_id, tail)
            former_cut_at_ms, cut_at_ms = cut_at_ms, head.taken_at_ms
    return Activity(
        record_at_ms,
        inventories,
        point.name,
        max(tails, default=None),
        cut_at_ms,
        point.tail_interval_ms,
        last_gap_ms=cut_at_ms - former_cut_at_ms,
    )
