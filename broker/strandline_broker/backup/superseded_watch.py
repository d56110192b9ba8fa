"""Warns a running cluster that it has been replaced by a cluster that was restored from its bucket.

An administrator may restore a cluster from the bucket in the belief that the original is gone. If the restored cluster
has the original's namespace and name, it is the original's *successor*. If the original is in fact still running, both
clusters accept writes, and neither sees the other's records.

One broker of each cluster periodically rewrites the cluster record in the bucket. The record of a restored cluster lists
the clusters that it supersedes. The broker that writes this cluster's record also reads the records of the other clusters,
and reports a problem for as long as a successor runs. It does not stop any writes.

See docs/design/backup.md#restoring-from-the-manifest.
"""

import logging
from typing import TYPE_CHECKING, Final

from strandline_broker.problems import Kind, Problems
from strandline_tiered.formats.cluster_record import REFRESH_INTERVAL_MS, ClusterRecord
from strandline_tiered.reading.cluster_catalog import read_clusters
from strandline_tiered.stores.object_store import ObjectStore, ObjectStoreError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline_broker.backup.cluster_recorder import ClusterRecorder
    from strandline_broker.seams.clock import Clock
    from strandline_tiered.reading.lineage import StoredCluster

logger = logging.getLogger(__name__)

POLL_INTERVAL_S: Final = 30.0
"""How often the broker calls `SupersededWatch.poll`. Most calls send no request to the bucket."""
READ_INTERVAL_S: Final = 300.0
"""The time between successful reads. It is long, because a read costs two listings and a GET for each cluster."""
STOPPED_AFTER_MS: Final = 3 * REFRESH_INTERVAL_MS
"""A running cluster keeps rewriting its record, so a successor whose record is older than this has stopped."""


def running_successor(
    clusters: Sequence[StoredCluster], own: ClusterRecord, now_ms: int
) -> ClusterRecord | None:
    """Return the record of a running successor of the cluster whose record is `own`, or None if there is none.

    A restored cluster with another namespace or name is only a copy, which may run beside the original.
    """
    for cluster in clusters:
        record = cluster.record
        if record is None or record.lineage is None or own.cluster_id not in record.lineage.supersedes:
            continue
        is_recent = now_ms - record.written_at_ms < STOPPED_AFTER_MS
        is_running = cluster.is_complete and not cluster.is_deleted and is_recent
        if is_running and cluster.identity == (own.namespace, own.name):
            return record
    return None


class SupersededWatch:
    """Reports the problem `SUPERSEDED` while a successor runs. Call `poll` every `POLL_INTERVAL_S`."""

    def __init__(
        self, bucket: ObjectStore, recorder: ClusterRecorder, problems: Problems, clock: Clock
    ) -> None:
        self._bucket = bucket
        self._recorder = recorder
        self._problems = problems
        self._clock = clock
        self._next_read_at = 0.0

    async def poll(self) -> None:
        """Read the bucket's clusters if that is due, and report or clear the problem."""
        own = self._recorder.stored
        if self._recorder.epoch is None or own is None:
            # Another broker writes the cluster record, or this broker has not loaded the record yet.
            self._next_read_at = 0.0
            self._problems.clear(Kind.SUPERSEDED)
            return
        if self._clock.monotonic() < self._next_read_at:
            return
        try:
            clusters = await read_clusters(self._bucket)
        except ObjectStoreError as error:
            logger.warning("cannot check the bucket for a cluster that supersedes this one: %s", error)
            return
        self._next_read_at = self._clock.monotonic() + READ_INTERVAL_S
        successor = running_successor(clusters, own, self._clock.now_ms())
        if successor is None:
            self._problems.clear(Kind.SUPERSEDED)
            return
        cause = (
            f"cluster {successor.cluster_id} was restored from the bucket under this cluster's name and is running, "
            "so records that are written here do not reach it"
        )
        logger.error("%s", cause)
        self._problems.report(Kind.SUPERSEDED, cause)

    # `Tasks` uses this name as a label of `strandline_background_failures_total`, so dashboards may depend on it.
    poll.__qualname__ = "SuccessorWatch.poll"
