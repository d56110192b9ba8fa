"""Plans the restore of one topic, and downloads it into the bucket of a temporary cluster.

A first run restores what the user has selected. If a running source deletes a planned object meanwhile, the run plans
again, and may then restore a later time. A run that resumes a copy must instead find the state of the first run. It tries
each selection that could still lead to that state, and fails if none does.
"""

import contextlib
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, replace
from typing import Final
from uuid import UUID, uuid4

from strandline_backup.drill.scratch import CLUSTER_NAME
from strandline_backup.restore.as_of import Past
from strandline_backup.restore.current_cluster import choose_cluster
from strandline_backup.restore.plan import SNAPSHOT_TOPICS, Choice
from strandline_backup.restore.planning import RestorePlan, RestoreRequest
from strandline_backup.restore.procedure import Restore, Target, prepare_restore
from strandline_backup.restore.source import (
    Source,
    SourceChangedError,
    StalledError,
    find_by_id,
    source_of,
)
from strandline_backup.single_topic.state import RestoredState
from strandline_broker.seams.clock import Clock
from strandline_cluster.bucket.restore_status import RecoveryTarget
from strandline_cluster.stores.store import ClusterStore
from strandline_tiered.reading.cluster_catalog import read_clusters
from strandline_tiered.stores.history import HasHistory
from strandline_tiered.stores.object_store import ObjectStore, Rejected

NO_RECORDS: Final = "NoRecords"
"""The reason of a StalledError about a topic that has no records in the bucket."""
STATE_GONE: Final = "StateGone"
"""The reason of a StalledError about a bucket that no longer has the state with which a copy began."""
_MAX_ATTEMPTS: Final = 10


@dataclass(frozen=True, slots=True)
class Selection:
    """What the user wants to read from the bucket."""

    topic: str
    """A name, or a label of the form `NAME-ID`."""
    cluster_id: UUID | None = None
    """None selects the bucket's only cluster, or the one that has replaced the others."""
    as_of_ms: int | None = None
    """The earlier time at which to read a versioned bucket, or None for the present."""
    target: RecoveryTarget = RecoveryTarget.POINT
    point_time: str = ""
    """The time of a restore point or tail in RFC 3339, or an empty string for the last one."""
    allows_gaps: bool = False
    with_groups: bool = False
    """Whether to restore group offsets. Without them, damage to the internal topics does not matter."""


class TopicRestore:
    """Restores a selection from `bucket` into the temporary cluster that has `store` and `scratch`.

    `first_state` is the state with which an interrupted copy began. It takes precedence over the selected time. All
    methods raise StalledError, SourceChangedError, ObjectStoreError, StoreError and CommandError.
    """

    def __init__(
        self,
        bucket: ObjectStore,
        selection: Selection,
        store: ClusterStore,
        scratch: ObjectStore,
        clock: Clock,
        first_state: RestoredState | None = None,
    ) -> None:
        self._bucket = bucket
        self._selection = selection
        self._target = Target(store, scratch, "", CLUSTER_NAME, None, brokers=1, is_temporary=True)
        self._clock = clock
        self._first_state = first_state
        self._target_id = uuid4()

    async def run(
        self, execute: Callable[[Restore], Awaitable[None]], warn: Callable[[str], None]
    ) -> tuple[Restore, RestoredState]:
        """Plan, and pass the restore to `execute`, which copies or checks its objects. Return it with its state."""
        for attempt in range(1, _MAX_ATTEMPTS):
            try:
                return await self._attempt(attempt, execute, warn)
            except SourceChangedError as error:
                warn(f"{error}; planning again")
        return await self._attempt(_MAX_ATTEMPTS, execute, warn)

    async def _attempt(
        self, attempt: int, execute: Callable[[Restore], Awaitable[None]], warn: Callable[[str], None]
    ) -> tuple[Restore, RestoredState]:
        first_state, as_of_ms = self._first_state, self._selection.as_of_ms
        if first_state is not None:
            restore = await self._plan_first_state(first_state, attempt)
        else:
            restore = await self._plan(self._selection, attempt, warn)
        if as_of_ms is None:
            # A view of an earlier time ends at a whole second, and must include everything that the plan has read.
            as_of_ms = self._clock.now_ms() + 1000
        with contextlib.closing(restore.plan):
            await execute(restore)
        if first_state is None:
            return restore, RestoredState.of(restore.plan, as_of_ms)
        # The download switches to the newer manifest of a partition that no restore point covers.
        if not first_state.is_restored_by(restore.plan):
            raise SourceChangedError("the source has replaced objects of the topic")
        return restore, first_state

    async def _plan_first_state(self, state: RestoredState, attempt: int) -> Restore:
        """Return a restore of the state with which an interrupted copy began."""
        cause = ""
        for selection in self._selections_for(state):
            try:
                restore = await self._plan(selection, attempt, warn=lambda _: None)
            except StalledError as error:
                cause = cause or f" ({error.problem})"
            except Rejected:
                # A key that may read only the present is enough for a user who has not asked for an earlier time.
                if selection.as_of_ms is None or self._selection.as_of_ms is not None:
                    raise
            else:
                if state.is_restored_by(restore.plan):
                    return restore
                restore.plan.close()
        problem = (
            f"the bucket no longer has {self._selection.topic} as of {state.time}, with which the copy began"
        )
        raise StalledError(STATE_GONE, problem + cause)

    def _selections_for(self, state: RestoredState) -> Iterator[Selection]:
        """Yield the selections that may restore a state, the cheapest first."""
        selection = replace(self._selection, cluster_id=state.cluster_id)
        as_of_times: list[int | None] = [None] if selection.as_of_ms is None else []
        if selection.as_of_ms is not None or isinstance(self._bucket, HasHistory):
            as_of_times.append(state.as_of_ms)
        for as_of_ms in as_of_times:
            yield replace(selection, as_of_ms=as_of_ms, point_time="")
            # Later tails may follow the state.
            yield replace(selection, as_of_ms=as_of_ms, point_time=state.time, target=RecoveryTarget.POINT)

    async def _plan(self, selection: Selection, attempt: int, warn: Callable[[str], None]) -> Restore:
        source = await self._find_source(selection, warn)
        left_out = frozenset() if selection.with_groups else SNAPSHOT_TOPICS
        request = RestoreRequest(
            replace(source, point_time=selection.point_time),
            self._target_id,
            Choice(frozenset({selection.topic}), left_out),
            attempt,
            self._clock.now_ms(),
            selection.target,
            allows_gaps=selection.allows_gaps,
        )
        restore = await prepare_restore(request, self._target)
        if not _has_records(restore.plan):
            restore.plan.close()
            raise StalledError(NO_RECORDS, f"the bucket has no records of {selection.topic}")
        return restore

    async def _find_source(self, selection: Selection, warn: Callable[[str], None]) -> Source:
        cluster_id = selection.cluster_id
        if selection.as_of_ms is not None:
            past = Past(self._bucket, selection.as_of_ms, self._clock.now_ms())
            for warning in await past.check(cluster_id):
                warn(warning)
            return await past.source(cluster_id or await choose_cluster(past.bucket), is_elsewhere=True)
        cluster_id = cluster_id or await choose_cluster(self._bucket)
        clusters = await read_clusters(self._bucket)
        return source_of(self._bucket, find_by_id(clusters, str(cluster_id)), clusters, is_elsewhere=True)


def _has_records(plan: RestorePlan) -> bool:
    manifests = [partition.manifest for topic in plan.topics.topics for partition in topic.partitions]
    return any(manifest.log_start < manifest.end_offset for manifest in manifests)
