"""The steps of a drill, between the creation and the removal of its scratch space.

| phase | what it does |
|---|---|
| plan | plans the real restore, and judges the age of the backup |
| copy | restores the source into the scratch space, as a temporary cluster |
| checksum | reads the source's segments and tails again, and keeps a digest of each segment and each partition's tails |
| start | starts a broker on the copy |
| compare | reads the copy through the Kafka protocol, and compares it with the source |

A running source may delete an object during the first three phases. They then start again as a new *attempt*, which keeps
the copies and digests of unchanged segments, and is therefore much shorter. The last two phases do not need the source.
"""

import asyncio
import contextlib
import shutil
import time
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final
from uuid import UUID, uuid4

from strandline_backup.drill.comparison import Comparison
from strandline_backup.drill.digest import Digest, Span, digest_span
from strandline_backup.drill.freshness import (
    blocked_upload_problems,
    loss_of,
    staleness_problems,
    stopped_tail_problems,
)
from strandline_backup.drill.newest_uploads import find_damage_after_point
from strandline_backup.drill.promise import (
    Promise,
    PromisedPartition,
    promise_of,
    select_topics,
)
from strandline_backup.drill.report import DrillReport, Phase
from strandline_backup.drill.scratch import (
    CLUSTER_NAME,
    Scratch,
    compacted_bytes,
    complete_restore,
    start_timeout_s,
)
from strandline_backup.drill.tail_digest import TailSpan, digest_tails
from strandline_backup.drill.tail_promise import (
    TailEnd,
    promised_with_tails,
    read_chain,
    read_last_ends,
    read_later_offsets,
)
from strandline_backup.restore.as_of import Past
from strandline_backup.restore.current_cluster import choose_cluster
from strandline_backup.restore.lag_report import lag_warnings
from strandline_backup.restore.missing import missing_warnings
from strandline_backup.restore.plan import TIERING, Choice, FoundPartition, FoundTopic
from strandline_backup.restore.planning import RestorePlan, RestoreRequest
from strandline_backup.restore.procedure import Restore, Target, prepare_restore
from strandline_backup.restore.source import (
    Source,
    SourceChangedError,
    StalledError,
    describe,
    find_by_id,
    source_of,
)
from strandline_backup.restore.tail_report import tail_warnings
from strandline_client.errors import CommandError
from strandline_client.kafka.connections import open_connections
from strandline_client.kafka.errors import RequestError
from strandline_cluster.bucket.restore_status import RecoveryTarget
from strandline_cluster.reports.wording import first_names, plural
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import ClusterStore, StoreError
from strandline_cluster.validation.quantity import size
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PartitionKeys
from strandline_tiered.formats.uncovered import Uncovered
from strandline_tiered.reading.cluster_catalog import read_clusters
from strandline_tiered.stores.object_slots import OBJECTS_AT_ONCE, ObjectSlots
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore, ObjectStoreError
from strandline_tiered.stores.workers import run_workers

MAX_ATTEMPTS: Final = 10
PROGRESS_INTERVAL_S: Final = 5.0
_LARGE_READS_AT_ONCE: Final = 4
_VERIFY_ADVICE: Final = "`strandline tier verify --deep` shows all damage"


@dataclass(frozen=True, slots=True)
class DrillOptions:
    """What to restore. The defaults select all topics of the bucket's current cluster."""

    cluster_id: UUID | None = None
    topics: frozenset[str] = frozenset()
    as_of_ms: int | None = None
    target: RecoveryTarget | None = None
    """None selects the restore point, unless the source takes no points. It also checks the uploads after that point."""


class Drill:
    """One drill of a cluster in `bucket`. `show` receives the lines of progress."""

    def __init__(
        self,
        bucket: ObjectStore,
        scratch: Scratch,
        options: DrillOptions,
        report: DrillReport,
        show: Callable[[str], None],
    ) -> None:
        self._bucket = bucket
        self._scratch = scratch
        self._options = options
        self._report = report
        self._show = show
        self._copy_id = uuid4()
        self._digests: dict[Span | TailSpan, Digest] = {}
        self._slots = ObjectSlots(OBJECTS_AT_ONCE, _LARGE_READS_AT_ONCE)

    async def run(self) -> None:
        """Take all steps. Every expected failure becomes a problem in the report."""
        store = SqliteStore(self._scratch.store_file)
        try:
            restore, promise = await self._copy_with_retries(store)
            await self._start_and_compare(store, restore, promise)
        except StalledError as error:
            advice = f". {_VERIFY_ADVICE}" if error.reason == "Damaged" else ""
            self._report.add_problem(f"the restore fails: {error.problem}{advice}")
        except FormatError as error:
            self._report.add_problem(f"{error}. {_VERIFY_ADVICE}")
        except SourceChangedError as error:
            self._report.add_problem(
                f"{error}, after {MAX_ATTEMPTS} attempts; select fewer topics with --topic"
            )
        except RequestError as error:
            self._report.add_problem(f"the restored cluster fails a request: {error}")
        except ObjectStoreError as error:
            self._report.add_problem(f"cannot use the bucket or the scratch space: {error}")
        except (OSError, StoreError) as error:
            self._report.add_problem(f"{error}; check the free space in --scratch and in TMPDIR")
        except CommandError as error:
            self._report.add_problem(error.message)
        finally:
            await store.close()

    async def _copy_with_retries(self, store: ClusterStore) -> tuple[Restore, Promise]:
        for attempt in range(1, MAX_ATTEMPTS):
            try:
                return await self._copy(store, attempt)
            except SourceChangedError as error:
                self._show(f"{error}; planning again")
        return await self._copy(store, MAX_ATTEMPTS)

    async def _copy(self, store: ClusterStore, attempt: int) -> tuple[Restore, Promise]:
        """Take the first three phases."""
        async with self._phase(Phase.PLAN, lambda: "reading the manifests"):
            restore = await self._plan(store, attempt)
        with contextlib.closing(restore.plan):
            return restore, await self._copy_and_digest(restore)

    async def _copy_and_digest(self, restore: Restore) -> Promise:
        plan = restore.plan
        topics = select_topics(plan.state.newest, self._options.topics)
        async with self._phase(Phase.PLAN, lambda: "reading the manifests"):
            with _noticing_changes():
                at_point = await _read_point(plan, topics)
                tail_ends = await _read_tail_ends(plan, topics, at_point)
                tail_offsets = await _read_tail_offsets(plan, topics)

        def current_promise() -> Promise:
            uncovered = _uncovered_partitions(restore.plan, topics, tail_ends)
            return promise_of(plan.source, topics, at_point | uncovered | tail_offsets)

        is_retry = bool(self._digests)
        # A running source deletes its tails at the next point, which may come long before the end of the copy.
        await self._digest_tails(plan, current_promise())
        if is_retry:
            # Only the newest segments lack a digest. They may be replaced again while the restore checks its copies.
            await self._digest_source(plan.source.bucket, current_promise())
        if Phase.COPY not in self._report.durations_s:
            self._announce(plan)
            self._check_space(plan)
        progress = restore.progress
        async with self._phase(Phase.COPY, lambda: f"{size(progress.bytes)} of {size(progress.bytes_total)}"):
            await restore.copy_objects()
        self._report.copied_bytes = progress.bytes
        plan, promise = restore.plan, current_promise()
        await self._digest_tails(plan, promise)
        await self._digest_source(plan.source.bucket, promise)
        await self._check_newest_uploads(plan, topics, promise)
        self._judge_source(plan, promise)
        return promise

    async def _plan(self, store: ClusterStore, attempt: int) -> Restore:
        now_ms = time.time_ns() // 1_000_000
        source = await self._find_source(now_ms)
        self._report.cluster_id = source.cluster_id
        # All attempts must restore the same cluster.
        self._options = replace(self._options, cluster_id=source.cluster_id)
        request = RestoreRequest(
            source,
            self._copy_id,
            choice=Choice(self._options.topics),
            attempt=attempt,
            started_at_ms=now_ms,
            target=self._options.target or RecoveryTarget.POINT,
            strict=True,
        )
        target = Target(store, self._scratch.bucket, "", CLUSTER_NAME, None, brokers=1, is_temporary=True)
        return await prepare_restore(request, target)

    async def _find_source(self, now_ms: int) -> Source:
        cluster_id = self._options.cluster_id
        if self._options.as_of_ms is not None:
            past = Past(self._bucket, self._options.as_of_ms, now_ms)
            await past.check(cluster_id)
            return await past.source(cluster_id or await choose_cluster(past.bucket), is_elsewhere=True)
        cluster_id = cluster_id or await choose_cluster(self._bucket)
        clusters = await read_clusters(self._bucket)
        return source_of(self._bucket, find_by_id(clusters, str(cluster_id)), clusters, is_elsewhere=True)

    def _announce(self, plan: RestorePlan) -> None:
        total_bytes = sum(partition.object_bytes for partition in plan.copied_partitions)
        topics = plural(len(plan.copied_topics), "topic")
        self._show(f"restoring cluster {describe(plan.source.stored)}")
        self._show(f"will copy {size(total_bytes)} of {topics} to {self._scratch.location.name}")

    def _check_space(self, plan: RestorePlan) -> None:
        """Raise CommandError if the drill would fill the local disk."""
        needed_bytes = compacted_bytes(plan)
        if self._scratch.location.directory is not None:
            needed_bytes += sum(partition.object_bytes for partition in plan.copied_partitions)
        free_bytes = shutil.disk_usage(self._scratch.directory).free
        if needed_bytes > free_bytes:
            raise CommandError(
                f"the drill needs {size(needed_bytes)} in {self._scratch.directory}, which has {size(free_bytes)} free. "
                "Name a larger directory or a bucket with --scratch, or select fewer topics with --topic"
            )

    async def _digest_source(self, bucket: ObjectStore, promise: Promise) -> None:
        """Compute the missing digests. Raises SourceChangedError if a segment has vanished."""
        spans = list(promise.spans())
        promised = {*spans, *promise.tail_spans()}
        self._digests = {span: digest for span, digest in self._digests.items() if span in promised}
        remaining = (span for span in spans if span not in self._digests)

        async def work() -> None:
            for span in remaining:
                async with self._slots.slot(span.entry.object_bytes):
                    # The next attempt needs the other digests, so a missing segment is reported only at the end.
                    with contextlib.suppress(NoSuchObject):
                        self._digests[span] = await digest_span(bucket, span)

        async with self._phase(Phase.CHECKSUM, lambda: f"{len(self._digests)} of {len(promised)} segments"):
            await run_workers(OBJECTS_AT_ONCE, work)
        for span in spans:
            if span not in self._digests:
                raise SourceChangedError(f"the source no longer has {span.key}")

    async def _digest_tails(self, plan: RestorePlan, promise: Promise) -> None:
        """Compute the missing digests of the tails. Raises CommandError if the tails lack promised offsets."""
        spans = [span for span in promise.tail_spans() if span not in self._digests]
        if not spans:
            return
        async with self._phase(Phase.CHECKSUM, lambda: "the tails"):
            with _noticing_changes():
                digests = await digest_tails(
                    plan.source, plan.state.tails.point, plan.state.tails.readable, spans
                )
        self._digests.update(digests.items())
        for span in spans:
            if span not in self._digests:
                causes = [*tail_warnings(plan.state), _VERIFY_ADVICE]
                raise CommandError(f"the tails up to {span.key} lack some of their records: {causes[0]}")

    async def _check_newest_uploads(
        self, plan: RestorePlan, topics: Sequence[FoundTopic], promise: Promise
    ) -> None:
        """Report damage after the restored point, unless the user has chosen a recovery target or an earlier time."""
        point = plan.state.point
        if point is None or self._options.target is not None or plan.source.as_of is not None:
            return
        async with self._phase(Phase.CHECKSUM, lambda: "the uploads after the restore point"):
            for damage in await find_damage_after_point(plan.source, point, topics, promise, self._slots):
                self._report.add_problem(f"a restore of the newest uploads would fail: {damage}")

    def _judge_source(self, plan: RestorePlan, promise: Promise) -> None:
        """Report what is wrong with the backup although its restore succeeds."""
        report = self._report
        now_ms = self._options.as_of_ms or plan.request.started_at_ms
        report.loss = loss_of(plan, now_ms)
        report.warnings += _warnings(plan, promise)
        base = plan.state.at_point.base if plan.state.at_point is not None else None
        for problem in staleness_problems(plan.source.stored.record, base, now_ms):
            report.add_problem(problem)
        for problem in stopped_tail_problems(plan):
            report.add_problem(problem)
        # A source that takes no tails loses nothing if their prefix is denied.
        is_only_denied = not plan.state.tails.are_expected
        for problem in tail_warnings(plan.state):
            if is_only_denied:
                report.warnings.append(problem)
            else:
                report.add_problem(problem)
        for problem in blocked_upload_problems(plan):
            report.add_problem(problem)
        for problem in _selection_problems(self._options.topics, promise):
            report.add_problem(problem)

    async def _start_and_compare(self, store: ClusterStore, restore: Restore, promise: Promise) -> None:
        checked = self._report.checked
        tail_bytes = sum(head.size for head in restore.plan.state.tails.readable)
        total = size(sum(span.entry.size for span in promise.spans()) + tail_bytes)
        async with contextlib.AsyncExitStack() as stack:
            async with self._phase(Phase.START, lambda: "waiting for the broker"):
                await complete_restore(store, restore, time.time_ns() // 1_000_000)
                broker = await stack.enter_async_context(self._scratch.run_broker(store))
                await broker.wait_until_serving(start_timeout_s(restore.plan))
            connections = stack.enter_context(contextlib.closing(open_connections(lambda: broker.endpoint)))
            async with self._phase(Phase.COMPARE, lambda: f"{size(checked.bytes)} of {total}"):
                try:
                    await broker.lift_quotas(connections)
                    await Comparison(connections, broker.endpoint, promise, self._digests, self._report).run()
                except CommandError, RequestError:
                    broker.check_running()  # An exit explains the failure better.
                    raise
        if not checked.records and not self._report.problem_count:
            self._report.add_problem(
                "no record was compared, so the drill proves nothing. If the topics have records, none is in the bucket "
                "yet; run `strandline tier flush`, and repeat the drill"
            )

    @contextlib.asynccontextmanager
    async def _phase(self, phase: Phase, describe_progress: Callable[[], str]) -> AsyncIterator[None]:
        """Time the block, and show its progress meanwhile."""

        async def show_progress() -> None:
            while True:
                await asyncio.sleep(PROGRESS_INTERVAL_S)
                self._show(f"{phase}: {describe_progress()}")

        printer = asyncio.create_task(show_progress())
        try:
            with self._report.timing(phase):
                yield
        finally:
            printer.cancel()


@contextlib.contextmanager
def _noticing_changes() -> Iterator[None]:
    """Raise SourceChangedError if an object that the restore has just read is gone."""
    try:
        yield
    except NoSuchObject as error:
        raise SourceChangedError(f"the source no longer has {error}") from error
    except FormatError as error:
        # The readers of tails report a missing object as a FormatError.
        if isinstance(error.__cause__, NoSuchObject):
            raise SourceChangedError(f"the source no longer has {error.__cause__}") from error
        raise


async def _read_point(
    plan: RestorePlan, topics: Sequence[FoundTopic]
) -> dict[PartitionKeys, PromisedPartition]:
    """Read the promise of the restored point. A running source may have replaced that point by the end of the copy."""
    basis = plan.state.at_point
    if basis is None:
        return {}
    return await read_chain(plan.source, basis.base, basis.chain.heads, topics)


async def _read_tail_ends(
    plan: RestorePlan, topics: Sequence[FoundTopic], at_point: Collection[PartitionKeys]
) -> dict[PartitionKeys, TailEnd]:
    """Return where the partitions that no point fixes end in their last tails."""
    point = plan.state.point
    if point is not None and not point.uncovered:
        return {}
    ends = await read_last_ends(
        plan.source, plan.state.tails.point, plan.state.tails.readable, topics, at_point
    )
    return {keys: end for keys, end in ends.items() if not plan.state.is_at_point(keys)}


async def _read_tail_offsets(
    plan: RestorePlan, topics: Sequence[FoundTopic]
) -> dict[PartitionKeys, PromisedPartition]:
    """Return the highest tail's snapshots for the internal partitions that no point fixes, if they are the newest."""
    point, heads = plan.state.point, plan.state.tails.readable
    if not heads or (point is not None and not point.uncovered):
        return {}
    later = await read_later_offsets(plan.source, plan.state.tails.point, heads[-1], topics)
    return {keys: partition for keys, partition in later.items() if not plan.state.is_at_point(keys)}


def _uncovered_partitions(
    plan: RestorePlan, topics: Sequence[FoundTopic], tail_ends: Mapping[PartitionKeys, TailEnd]
) -> dict[PartitionKeys, PromisedPartition]:
    """Return the promise for the partitions that no point fixes. The copy may have read their manifests again."""
    stored = {keys: FoundPartition(keys, 0) for keys in tail_ends}
    for topic in topics:
        stored |= {partition.keys: partition for partition in topic.partitions}
    return {
        keys: promised_with_tails(plan.reread.get(keys, partition), tail_ends.get(keys))
        for keys, partition in stored.items()
        if not plan.state.is_at_point(keys)
    }


def _selection_problems(names: frozenset[str], promise: Promise) -> Iterator[str]:
    """Yield why the drill cannot prove a backup of the selected topics. `names` is empty if all are selected."""
    if promise.opted_out and not promise.topics:
        yield f"no selected topic is backed up; remove {TIERING}=false from them"
    elif names and promise.opted_out:
        for name in promise.opted_out:
            yield f"topic {name} has opted out of uploads, so a restore lacks its records; remove {TIERING}=false from it"
    elif names and not promise.topics:
        yield "--topic names only internal topics; name the topics whose records and group offsets are to be compared"


def _warnings(plan: RestorePlan, promise: Promise) -> Iterator[str]:
    if plan.source.as_of is not None:
        yield from plan.source.as_of.warnings
    yield from missing_warnings((), plan.state.inventory)
    yield from lag_warnings(plan)
    if promise.opted_out:
        yield f"these topics have opted out of uploads: {first_names(promise.opted_out)}"
    if plan.undescribed:
        yield f"these topics have no topic manifest yet: {first_names(plan.undescribed)}"
    if plan.state.point is None:
        yield "without a restore point, a partition that cannot upload looks idle; check the condition TieringProtected"
        return
    names = {topic.topic_id: name for name, topic in promise.topics.items()}
    uncovered = [
        f"{names[topic_id]}-{index} ({reason})"
        for (topic_id, index), reason in plan.state.point.uncovered.items()
        if topic_id in names
        and reason != Uncovered.OPTED_OUT
        and (topic_id, index) not in (plan.state.point.ends or {})
    ]
    if uncovered:
        yield f"the restore point does not cover these partitions, which may lose more: {first_names(uncovered)}"
