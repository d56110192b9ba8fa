"""Restores a new Cluster from a bucket, and keeps trying until the restore has completed or is skipped.

A new Cluster with a bucket starts no broker until it has copied the data that an earlier cluster (the *source*) left
there, if there is one. The restore pod and `strandline dev` call `run_restore` to do that. Each try is an
`Attempt`, which chooses the source and runs the steps of `procedure`. The attempt reports to the controller and the
user through the *restore status*, an annotation of the ClusterState, which has one of these phases:

| phase | meaning |
|---|---|
| Pending | No attempt has written a status yet. |
| Restoring | An attempt is copying the source, or waits to see that the source has stopped (`liveness`). |
| Stalled | The last attempt failed, and the status says why. Another attempt follows. |
| Completed | The source is restored, so the brokers may start. |
| Skipped | There is no source, or the user turned the restore off. The brokers start empty. No error leads here. |

Each write succeeds only if the stored status is still the one that this attempt last read or wrote. If the controller
has cancelled the restore, or another process has taken it over, the next write fails, so this attempt never completes.
See docs/design/backup.md#restoring-from-the-manifest.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, replace
from typing import Any
from uuid import UUID

from strandline_backup.restore.as_of import NO_HISTORY, Past, check_not_forgotten
from strandline_backup.restore.liveness import Alive, SourceWatch
from strandline_backup.restore.objects import unstarted_partition_sets
from strandline_backup.restore.plan import Choice
from strandline_backup.restore.planning import RestoreRequest
from strandline_backup.restore.procedure import Restore, Target, prepare_restore
from strandline_backup.restore.report import progress_fields
from strandline_backup.restore.source import (
    SOURCE_ALIVE,
    Source,
    SourceChangedError,
    StalledError,
    check_not_replaced,
    check_pinned,
    choose_source,
    describe,
    identity_of,
    nothing_found,
    passed_over,
    source_of,
    still_alive,
)
from strandline_cluster.bucket.bucket_spec import url_of
from strandline_cluster.bucket.restore_status import (
    ANNOTATION_RESTORE,
    NEVER,
    BootstrapSpec,
    RestorePhase,
    RestoreStatus,
)
from strandline_cluster.model import CLUSTER, CLUSTER_STATE, Cluster, ClusterState, cluster_state_name
from strandline_cluster.network.backoff import Backoff
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.store import (
    ClusterStore,
    Conflict,
    Invalid,
    Operation,
    StoreError,
    Unavailable,
)
from strandline_cluster.validation.quantity import format_time, parse_time_ms, size
from strandline_tiered.reading.cluster_catalog import read_clusters
from strandline_tiered.reading.lineage import StoredCluster
from strandline_tiered.stores.object_store import ObjectStore, ObjectStoreError, Rejected, SourceFailed
from strandline_tiered.stores.open_store import open_bucket

logger = logging.getLogger(__name__)

PROGRESS_INTERVAL_S = 5.0
"""How often the status is updated during the copy."""
POLL_INTERVAL_S = 1.0
"""How often the Cluster is read between two attempts, to notice that the user has corrected it."""
SOURCE_POLL_INTERVAL_S = 5.0
"""How often the bucket is read while the restore waits to see that its source has stopped."""
FIRST_RETRY_S = 2.0
"""The delay after the first failed attempt. It doubles with each further one, up to `LONGEST_RETRY_S`."""
LONGEST_RETRY_S = 60.0
_LONGEST_STORE_RETRY_S = 5.0
_MAX_MESSAGE_CHARACTERS = 4000
_LIVE_SOURCE = "liveClusterId"
"""The field of the status that names a source which was found alive."""
_STATUS_PATH = pointer("metadata", "annotations", ANNOTATION_RESTORE)


@dataclass(frozen=True, slots=True)
class Platform:
    """The services that a restore uses, which differ between the restore pod and `strandline dev`."""

    store: ClusterStore
    """Holds the Cluster and its ClusterState, and receives the restored objects."""
    bucket: ObjectStore
    """The new cluster's own bucket, to which the data is copied."""
    open_source: Callable[[Mapping[str, Any]], AbstractAsyncContextManager[ObjectStore]]
    """Opens the bucket that `spec.bootstrap.source` describes, and raises StalledError if the description is invalid."""
    now_ms: Callable[[], int]
    has_users: Callable[[Cluster], bool] = lambda _: True
    """Returns whether a Cluster can store passwords."""
    has_authorizer: bool = False
    """Whether the brokers' own settings enable authorization, regardless of the Cluster."""
    with_defaults: Callable[[Cluster], Cluster] = lambda cluster: cluster
    """Returns a Cluster with the listeners and the authorization that it gets if its spec has none."""
    waits_for_source: bool = True
    """Whether a restore that the Cluster only implies first waits to see that its source has stopped."""


@contextlib.asynccontextmanager
async def open_source(
    source: Mapping[str, Any], *, credentials_directory: str | None, ca_file: str | None
) -> AsyncIterator[ObjectStore]:
    """Yield the bucket that `spec.bootstrap.source` names."""
    bucket = open_bucket(
        url_of(source),
        endpoint_url=source.get("endpointUrl"),
        region=source.get("region"),
        path_style=source.get("pathStyle"),
        ca_file=ca_file,
        credentials_directory=credentials_directory,
    )
    try:
        yield bucket.store
    finally:
        await bucket.store.close()


async def run_restore(platform: Platform, cluster_name: str, *, rng: random.Random | None = None) -> None:
    """Return when the Cluster no longer waits for a restore. Every expected error is reported and retried."""
    rng = rng or random.SystemRandom()
    backoff = Backoff(rng, first_s=FIRST_RETRY_S, cap_s=LONGEST_RETRY_S)
    store_backoff = Backoff(rng, first_s=FIRST_RETRY_S, cap_s=_LONGEST_STORE_RETRY_S)
    watch = SourceWatch()
    while True:
        try:
            cluster, state = await _read_cluster_and_state(platform.store, cluster_name)
            if not state.restoring:
                return
            is_finished = await Attempt(platform, cluster, state, watch).run()
            if is_finished:
                return
            await _wait_for_change(platform.store, cluster, backoff.next_s())
        except StoreError as error:
            logger.warning("the restore cannot use the cluster store, retrying: %s", error)
            await asyncio.sleep(store_backoff.next_s())


def _certificate_warnings(cluster: Cluster) -> list[str]:
    """Return a warning for the final report if clients trust a certificate authority (CA) that the operator generated.

    That CA is not in the bucket. If its Secret was lost with the old cluster, the new cluster gets another CA, which
    the clients do not trust yet.
    """
    is_issued = any("issuer" in listener.get("tls", {}) for listener in cluster.spec.get("listeners") or ())
    if not is_issued or "certificateAuthority" in cluster.spec:
        return []
    warning = (
        f"the listeners' CA is not in the bucket. Unless Secret {cluster.name}-ca was kept, restart applications that "
        f"mount a User's Secret, and give other clients and Mirrors the ca.crt of ConfigMap {cluster.name}-ca"
    )
    return [warning]


async def _read_cluster_and_state(store: ClusterStore, name: str) -> tuple[Cluster, ClusterState]:
    state = ClusterState.from_object(await store.get(CLUSTER_STATE, cluster_state_name(name)))
    return Cluster.from_object(await store.get(CLUSTER, name)), state


async def _wait_for_change(store: ClusterStore, cluster: Cluster, timeout_s: float) -> None:
    """Return when the Cluster's spec has changed, or after the timeout."""
    for _ in range(round(timeout_s / POLL_INTERVAL_S)):
        await asyncio.sleep(POLL_INTERVAL_S)
        current = await store.get(CLUSTER, cluster.name)
        if current["spec"] != cluster.spec:
            return


class Attempt:
    """One try to restore a Cluster, from choosing the source to writing the outcome to the restore status.

    An attempt starts from the Cluster and the ClusterState as they were just read, and runs only once.
    """

    def __init__(self, platform: Platform, cluster: Cluster, state: ClusterState, watch: SourceWatch) -> None:
        assert state.restore is not None
        self._watch = watch
        self._platform = platform
        self._store = platform.store
        self._cluster = cluster
        self._spec = BootstrapSpec.of(cluster.spec)
        self._state = state
        self._status = state.restore
        """The status that this attempt last read or wrote. The next write requires that it is still stored."""
        self._started_at_ms = platform.now_ms()
        former_fields = state.restore.fields
        # Each write replaces the whole status. These fields must outlast a phase and an attempt, so every write repeats
        # them.
        self._lasting_fields = {
            name: former_fields.get(name)
            for name in ("attempt", "sourceClusterId", "asOf", "startTime", _LIVE_SOURCE)
        }

    async def run(self) -> bool:
        """Run the attempt, and return whether the restore is finished.

        An error of the source or the bucket is not raised, but written to the status, where the user sees it. Raises
        StoreError if the cluster store is unavailable, or if another writer has changed the status.
        """
        if self._spec.from_bucket == NEVER and not self._status.source_cluster_id:
            # The user has turned the restore off before any copy began, so the controller will mark it as skipped.
            return False
        try:
            await self._choose_and_restore()
        except StalledError as error:
            await self._stall(error.reason, str(error))
        except Rejected as error:
            advice = (
                f"check the bucket's name, the credentials and their permissions{self._why_bucket_is_needed}"
            )
            await self._stall(
                "BucketRejected", f"the bucket rejected the restore ({error.reason}): {error}; {advice}"
            )
        except SourceFailed as error:
            await self._stall("TemporaryStorage", f"the restore cannot use its temporary directory: {error}")
        except (ObjectStoreError, OSError) as error:
            advice = (
                f"check the endpoint and the network; the restore keeps retrying{self._why_bucket_is_needed}"
            )
            await self._stall("BucketUnreachable", f"the bucket is unreachable: {error}; {advice}")
        except SourceChangedError as error:
            await self._write_status(RestorePhase.RESTORING, message=f"planning again, because {error}")
        except (Invalid, Unavailable) as error:
            # `run_restore` retries after an outage. A denied request needs the user's action, so it goes into the status.
            if isinstance(error, Unavailable) and not error.denied:
                raise
            await self._stall("RequestRefused", f"the API server rejected a restored object: {error}")
        return self._status.is_finished

    @property
    def _why_bucket_is_needed(self) -> str:
        """A sentence to append for a user who has not asked for a restore, or an empty string."""
        if not self._spec.is_implied or self._status.source_cluster_id:
            return ""
        return (
            ". A new Cluster starts only after it has searched its bucket for an earlier cluster to restore"
        )

    async def _choose_and_restore(self) -> None:
        """Choose the source and restore it, or let the Cluster start empty if there is none."""
        # Only the check is needed here. It raises StalledError if the cluster has run, and so may have its own records.
        await unstarted_partition_sets(self._store, self._cluster.name)
        check_pinned(self._spec, self._status)
        own_bucket_clusters = await self._other_clusters(self._platform.bucket)
        async with contextlib.AsyncExitStack() as stack:
            source_bucket, clusters = self._platform.bucket, own_bucket_clusters
            if self._spec.source is not None:
                source_bucket = await stack.enter_async_context(self._platform.open_source(self._spec.source))
                clusters = await self._other_clusters(source_bucket)
            if self._spec.as_of:
                source = await self._source_at_earlier_time(source_bucket, own_bucket_clusters)
                await self._restore(source, warnings=[])
                return
            chosen = choose_source(
                self._cluster, clusters, self._status.source_cluster_id, own_bucket_clusters
            )
            if chosen is None:
                await self._start_empty(clusters)
                return
            source = source_of(source_bucket, chosen, clusters, is_elsewhere=self._spec.source is not None)
            if not self._status.source_cluster_id:  # once the copy has begun, the source cannot change
                check_not_replaced(self._cluster, source, [*clusters, *own_bucket_clusters])
            await self._restore(
                source, warnings=list(passed_over(self._cluster, chosen, own_bucket_clusters))
            )

    async def _other_clusters(self, bucket: ObjectStore) -> list[StoredCluster]:
        """Return the clusters in a bucket, without the new cluster itself."""
        own_id = UUID(self._state.cluster_id)
        return [stored for stored in await read_clusters(bucket) if stored.cluster_id != own_id]

    async def _start_empty(self, clusters: Sequence[StoredCluster]) -> None:
        """Mark the restore as skipped, which lets the brokers start without data."""
        await self._check_spec_unchanged()
        self._lasting_fields[_LIVE_SOURCE] = None
        message = f"started empty when it was first created, because {nothing_found(self._cluster, clusters)}"
        await self._write_status(RestorePhase.SKIPPED, message=message)

    async def _wait_until_stopped(self, source: Source) -> None:
        """Return once the source has stored nothing for its quiet period. Raises StalledError if it is alive.

        That verdict is final. Otherwise a brief outage of the source, weeks later, would start the restore.
        """
        if self._lasting_fields[_LIVE_SOURCE] == str(source.cluster_id):
            is_still_reported = self._status.fields.get("reason") == SOURCE_ALIVE
            if is_still_reported:
                raise StalledError(SOURCE_ALIVE, self._status.fields["message"])
            raise still_alive(source, "was alive after this Cluster was created")
        bucket = source.as_of.present if source.as_of else source.bucket
        while True:
            now_ms, monotonic_s = self._platform.now_ms(), asyncio.get_running_loop().time()
            verdict = await self._watch.poll(
                bucket, source.cluster_id, now_ms=now_ms, monotonic_s=monotonic_s
            )
            if isinstance(verdict, Alive):
                self._lasting_fields[_LIVE_SOURCE] = str(source.cluster_id)
                raise still_alive(source, verdict.evidence)
            if not verdict.remaining_ms:
                return
            message = (
                f"cluster {describe(source.stored)} is restored once it has stored nothing for "
                f"{verdict.period_ms // 1000} s, because it may still be running. If it is gone, set "
                "spec.bootstrap.fromBucket to Required, which never waits"
            )
            if self._status.fields.get("message") != message:
                await self._write_status(RestorePhase.RESTORING, message=message)
            await asyncio.sleep(min(SOURCE_POLL_INTERVAL_S, verdict.remaining_ms / 1000))
            await self._check_spec_unchanged()

    async def _restore(self, source: Source, warnings: Sequence[str]) -> None:
        if self._spec.is_implied and self._platform.waits_for_source and not self._status.source_cluster_id:
            await self._wait_until_stopped(source)
        request = RestoreRequest(
            replace(source, point_time=self._spec.point_time),
            UUID(self._state.cluster_id),
            # Users keep the Cluster's manifest and apply it again, so `skipTopics` may name a topic that this source no
            # longer has. That is not an error.
            choice=Choice(left_out=self._spec.skip_topics),
            attempt=int(self._lasting_fields["attempt"] or 0) + 1,
            started_at_ms=self._started_at_ms,
            target=self._spec.recovery_target,
            allows_gaps=self._spec.allows_gaps,
        )
        restore = await prepare_restore(request, self._target(self._cluster))
        with contextlib.closing(restore.plan):
            await self._record_start(request)
            async with self._reporting_progress(restore):
                await restore.copy_objects()
        await self._complete(restore, warnings)

    async def _source_at_earlier_time(
        self, bucket: ObjectStore, own_bucket_clusters: Sequence[StoredCluster]
    ) -> Source:
        """Return the source as it was at the time `spec.bootstrap.asOf`.

        The user has explicitly asked for old data, so this raises StalledError if there is none, instead of starting
        empty.
        """
        try:
            time_ms = parse_time_ms(self._spec.as_of)
        except ValueError as error:
            raise StalledError(NO_HISTORY, f"spec.bootstrap.asOf is not a valid time: {error}") from error
        past = Past(bucket, time_ms, self._platform.now_ms())
        wanted_id = self._status.source_cluster_id or self._spec.cluster_id
        if wanted_id:
            cluster_id = UUID(wanted_id)
        else:
            await past.check(None)
            chosen = choose_source(self._cluster, await read_clusters(past.bucket), "")
            assert chosen is not None, "asOf requires a source"
            cluster_id = chosen.cluster_id
        identity = identity_of(self._cluster)
        source = await past.source(cluster_id, identity=identity, is_elsewhere=self._spec.source is not None)
        check_not_forgotten(source, own_bucket_clusters, identity, self._spec.replaces)
        return source

    async def _check_spec_unchanged(self) -> None:
        """Raise Conflict if the user has corrected the spec. Neither an empty start nor a copy can be undone."""
        current = await self._store.get(CLUSTER, self._cluster.name)
        if current["spec"] != self._cluster.spec:
            raise Conflict(CLUSTER, self._cluster.name, ())

    def _target(self, cluster: Cluster) -> Target:
        namespace, name = identity_of(cluster)
        return Target(
            self._store,
            self._platform.bucket,
            namespace,
            name,
            self._platform.with_defaults(cluster),
            has_users=self._platform.has_users(cluster),
            has_authorizer=self._platform.has_authorizer,
        )

    async def _record_start(self, request: RestoreRequest) -> None:
        """Write this attempt's number and its source to the status, before anything is copied.

        The write makes the next write of any earlier attempt fail. It also *pins* the source: later attempts must
        restore the same cluster as of the same time, so that the data of two sources is never mixed.
        """
        self._lasting_fields = {
            "attempt": request.attempt,
            "sourceClusterId": str(request.source.cluster_id),
            "asOf": self._spec.as_of,
            "startTime": self._lasting_fields["startTime"] or format_time(self._started_at_ms),
        }
        await self._write_status(
            RestorePhase.RESTORING, message=f"copying cluster {request.source.cluster_id}"
        )

    @contextlib.asynccontextmanager
    async def _reporting_progress(self, restore: Restore) -> AsyncIterator[None]:
        """Write the progress of the copy to the status in the background, while the body of the `with` statement runs."""
        done = asyncio.Event()

        async def report_progress() -> None:
            while not done.is_set():
                try:
                    await asyncio.wait_for(done.wait(), PROGRESS_INTERVAL_S)
                except TimeoutError:
                    await self._write_progress(restore)

        # The task is not cancelled, because a cancelled write would leave the stored status unknown.
        task = asyncio.create_task(report_progress())
        try:
            yield
        finally:
            done.set()
            await task

    async def _write_progress(self, restore: Restore) -> None:
        progress = restore.progress
        copied = f"{size(progress.bytes)} of {size(progress.bytes_total)}"
        message = f"copying cluster {restore.plan.source.cluster_id}: {copied}"
        try:
            await self._write_status(
                RestorePhase.RESTORING, message=message, progress=progress_fields(progress)
            )
        except Unavailable as error:
            logger.warning("cannot report the progress of the restore: %s", error)

    async def _complete(self, restore: Restore, warnings: Sequence[str]) -> None:
        """Create the cluster's objects, and then let its brokers start."""
        # `create_objects` deletes the unused objects that the copy has listed. If a later attempt had begun by then, that
        # list could include its objects. This write fails in that case, so it must come first.
        progress = progress_fields(restore.progress)
        await self._write_status(RestorePhase.RESTORING, message="creating topics", progress=progress)
        # The user may have changed the Cluster during the copy, and may do so while its objects are created.
        cluster, _ = await _read_cluster_and_state(self._store, self._cluster.name)
        restore.refresh_target(self._target(cluster))
        await restore.create_objects()
        cluster, state = await _read_cluster_and_state(self._store, self._cluster.name)
        restore.refresh_target(self._target(cluster))
        now_ms, report = self._platform.now_ms(), restore.report()
        report.warnings[:0] = [*warnings, *_certificate_warnings(self._platform.with_defaults(cluster))]
        for missing in report.gaps.ranges:
            logger.warning("%s", missing)  # the status has only the first ones
        await self._write_status(
            RestorePhase.COMPLETED,
            restore.state_operations(state, now_ms),
            completionTime=format_time(now_ms),
            **report.status_fields(),
        )

    async def _stall(self, reason: str, message: str) -> None:
        await self._write_status(RestorePhase.STALLED, reason=reason, message=message)

    async def _write_status(
        self, phase: RestorePhase, operations: Sequence[Operation] = (), *, message: str, **fields: Any
    ) -> None:
        """Replace the restore status, and apply `operations` to the ClusterState in the same atomic write.

        Raises Conflict if another writer has changed the status, and other StoreErrors.
        """
        status = RestoreStatus.of(
            phase, message=message[:_MAX_MESSAGE_CHARACTERS], **self._lasting_fields, **fields
        )
        await self._store.patch_if(
            CLUSTER_STATE,
            self._state.name,
            uid=self._state.uid,
            tests=[(_STATUS_PATH, self._status.text)],
            operations=[*operations, {"op": "add", "path": _STATUS_PATH, "value": status.text}],
        )
        self._status = status
        logger.info("%s: %s", phase, message)
