"""Loses the cluster at a random moment without a flush, and compares a restore to its last point with the history.

The same check applies to a restore as of the next second, from the versions that the bucket has at the end. If tails follow
the point, the restore must keep the promise of the last one. A restore of the newest uploads must have its records too.
"""

import asyncio
import random
import re
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import UUID

from tests.simulation.combined import checks
from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.combined.history import History, Outcome, Promise
from tests.simulation.combined.restored_cluster import RestoredCluster, RestoredLog, restore_and_read
from tests.simulation.combined.tail_checks import check_share_offsets, commits_until
from tests.simulation.faults import CLOCK_OFF_MS
from tests.virtual.memory_store import DatedCopy, MemoryStore
from tests.virtual.seams import EPOCH_MS
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_backup.restore.tails.whole_cut import TRANSACTIONS_SPLIT
from strandline_broker.backup.cuts.links import Links
from strandline_broker.backup.cuts.messages import Request, Response, Step
from strandline_cluster.bucket import restore_points
from strandline_cluster.bucket.restore_points import points_of
from strandline_cluster.model import CLUSTER_STATE, ClusterState
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.keys import PartitionKeys, PointName, parse_key
from strandline_tiered.formats.lags import Lags
from strandline_tiered.formats.restore_point import PartitionId, Point, load_newest_point, load_parts
from strandline_tiered.reading.inspection import newest_manifest, read_manifest
from strandline_tiered.stores.history import AsOfStore
from strandline_tiered.stores.object_store import ObjectStore
from strandline_tiered.tails.chain import Chain, load_chain, load_tail
from strandline_tiered.tails.tail import StoredTail, TailHead, on_point

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.combined.checks import Finding
    from tests.simulation.journal import TopicPartition

INTERVAL = "tiering_restore_point_interval_ms"
TAIL_INTERVAL = "tiering_tail_interval_ms"
SPAN = "tiering_tail_span_ms"
LOST_TIME = "ms lost with tails: "
"""Begins the name of a count that ends with the age of the last tail or point at a loss of the cluster."""
MAX_STEP_BACK_MS = 60_000
_NO_TOPIC_MANIFEST = re.compile(
    r"(?P<topic_id>[0-9a-f-]{36}) (existed, but the bucket )?has no topic manifest"
)


def has_tails(settings: Mapping[str, str]) -> bool:
    """Return whether brokers with these settings store tails, which they do by default."""
    return settings.get(TAIL_INTERVAL) != "0"


class Loss(NamedTuple):
    """The state of a run at the moment at which its cluster is lost."""

    at: float
    objects: Mapping[str, bytes]
    as_of_ms: int
    """The next whole second."""
    described_topics: set[UUID]
    """The topics for which a topic manifest had been stored."""
    uploaded_ends: Mapping[TopicPartition, int]
    """The end of each partition's newest manifest."""
    newest_tail: Promise | None
    """The promise of the highest tail that was ever stored, with the deletions up to the loss."""
    covering_tails: Mapping[TopicPartition, PointName]
    """See `History`."""
    tail_times: set[str]
    """The times of all tails that were ever stored, as a report writes them."""


def check_point(
    history: History, promise: Promise, logs: Mapping[TopicPartition, RestoredLog]
) -> Iterator[Finding]:
    """Check that no aborted record is restored, and that every promised or visible transaction is whole."""
    visible = {history.writes[record.id].transaction for log in logs.values() for record in log.records}
    for transaction in history.transactions:
        if transaction in visible and transaction.outcome is Outcome.ABORTED:
            yield "aborted record at the point", transaction.name
    for text in _missing_records(history, promise._replace(committed=promise.committed | visible), logs):
        yield "transaction not whole at the point", text


def _missing_records(
    history: History, promise: Promise, logs: Mapping[TopicPartition, RestoredLog]
) -> Iterator[str]:
    """Describe the promised records that the logs lack, unless a deletion or compaction explains that."""
    seen = {record.id for log in logs.values() for record in log.records}
    for name, log in logs.items():
        acknowledged = history.acknowledged(name)
        # Compaction may have removed a record before a restored one, or before a tombstone that it has removed too.
        last_offsets = {record.key: record.offset for record in log.records}
        for ack, write in acknowledged:
            if (
                write.tombstone
                and ack.offset < log.end_offset
                and write.transaction.outcome is not Outcome.ABORTED
            ):
                last_offsets[write.key] = max(ack.offset + 1, last_offsets.get(write.key, 0))
        unplaced = _keys_of_unplaced_tombstones(history, name)
        for ack, write in acknowledged:
            is_due = write.transaction in promise.committed
            if not is_due or write.id in seen or ack.offset < promise.deleted_below.get(name, 0):
                continue
            is_cleaned = log.is_compacted and (
                ack.offset < last_offsets.get(write.key, 0) or write.key in unplaced
            )
            if ack.offset >= log.end_offset or not is_cleaned:
                yield f"{name} lacks {write.id!r} at {ack.offset}"


def _keys_of_unplaced_tombstones(history: History, log: TopicPartition) -> set[bytes]:
    """Return the keys that a tombstone without an acknowledgement, and so at an unknown offset, may have deleted."""
    partition = (log[0].partition("#")[0], log[1])
    return {
        write.key
        for write in history.writes.values()
        if write.tombstone
        and write.ack is None
        and write.partition == partition
        and write.transaction.outcome is not Outcome.ABORTED
    }


class Points(Feature):
    """Takes restore points every few seconds in most schedules, and at the default interval in the others."""

    counts = (
        "restore points stored",
        "restores to a point",
        "restores as of a time",
        "records restored at a point",
    )

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._has_tails = has_tails(world.schedule.settings)
        self._losses: list[Loss] = []
        self._cluster_id = UUID(int=0)
        self._first_clocks_ms: dict[PointName, int] = {}
        """The highest time on a broker's clock when each attempt sent its first request."""
        self._name_at_recovery: tuple[int, ...] = ()

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw the interval, and the moment of the loss."""
        if rng.random() < 0.8:
            draft.settings[INTERVAL] = str(rng.choice((2_000, 4_000, 7_000)))
        draft.add_step(rng, "lose-cluster", {})

    def patches(self) -> list[Patch]:
        """Note what each attempt promises."""
        send = Links.send

        async def observed(links: Links, broker_id: int, request: Request) -> Response:
            self._note_request(request)
            return await send(links, broker_id, request)

        # Clocks may differ by two hours. A point would then count as expired, which correctly stalls its restore.
        return [(Links, "send", observed), (restore_points, "MIN_LIFETIME_MS", 3 * CLOCK_OFF_MS)]

    def _note_request(self, request: Request) -> None:
        cluster, history = self.world.cluster, self.world.history
        clock_ms = max(node.clock.now_ms() for node in cluster.nodes)
        first_clock_ms = self._first_clocks_ms.setdefault(request.name, clock_ms)
        if request.step is Step.HOLD:
            history.promises[request.name] = Promise(
                cluster.loop.time(),
                frozenset(txn for txn in history.transactions if txn.outcome is Outcome.COMMITTED),
                dict(self.journal.delete_requests),
                self.world.stored_start_offsets(),
                max(first_clock_ms, clock_ms),
            )
        elif request.step is Step.CUT:
            history.promises[request.name] = history.promises[request.name]._replace(
                cut_at=cluster.loop.time()
            )

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"lose-cluster": self._lose}

    async def _lose(self, _: dict[str, Any]) -> None:
        """Keep the bucket as it is now. The schedule continues, as if this were another history."""
        await self.world.cluster.accepts_changes.wait()
        now, ledger, history = self.world.cluster.loop.time(), self.world.tiers.ledger, self.world.history
        as_of_ms = (EPOCH_MS // 1000 + int(now) + 1) * 1000
        self._cluster_id = UUID(self.world.cluster._state().cluster_id)
        keys = map(parse_key, ledger.bucket._written)
        newest_tail = None
        if history.tails:
            deleted_below = dict(self.journal.delete_requests)
            newest_tail = history.promises[max(history.tails)]._replace(deleted_below=deleted_below)
        loss = Loss(
            now,
            dict(ledger.bucket.objects),
            as_of_ms,
            {key.topic.topic_id for key in keys if key and key.partition is None},
            {log: manifest.end_offset for log in ledger.partitions if (manifest := ledger.truth(log))},
            newest_tail,
            dict(history.covering_tails),
            {format_time(head.taken_at_ms) for head in history.tails.values()},
        )
        self._losses.append(loss)

    def store_changed(self, kind: str, old: Any, new: Any) -> None:
        """Count the points."""
        if kind == CLUSTER_STATE and old is not None and new is not None:
            former, current = (points_of(ClusterState.from_object(obj)) for obj in (old, new))
            self.journal.count("restore points stored", former.name != current.name)

    def faults_ended(self) -> None:
        """Note the last point of the faults."""
        self._name_at_recovery = points_of(self.world.cluster._state()).name

    def pending(self) -> Iterator[Finding]:
        """Wait for a new point that covers every partition."""
        points = points_of(self.world.cluster._state())
        if INTERVAL in self.world.schedule.settings and (
            points.name == self._name_at_recovery or points.uncovered
        ):
            yield "no restore point", str(points)

    def check_afterwards(self) -> Iterator[Finding]:
        """Restore the buckets that were kept. A restore writes to its bucket, so none is used twice."""
        findings: list[Finding] = []
        for loss in self._losses:
            run_on_virtual_time(self._check_restore(loss, DatedCopy(loss.objects, loss.as_of_ms), findings))
            if loss.newest_tail is not None:
                run_on_virtual_time(self._check_newest(loss, findings))
        if self._losses:
            loss, versions = self._losses[0], self.world.tiers.ledger.bucket.emptied
            run_on_virtual_time(self._check_restore(loss, versions, findings, loss.as_of_ms))
        yield from findings

    async def _check_restore(
        self, loss: Loss, bucket: MemoryStore, findings: list[Finding], as_of_ms: int = 0
    ) -> None:
        view, as_of = bucket, ""
        if as_of_ms:
            view, as_of = AsOfStore(bucket.history, as_of_ms), format_time(as_of_ms)
            await asyncio.sleep((as_of_ms - EPOCH_MS) / 1000)  # This loop's clock has started again.
        point = await load_newest_point(view, self._cluster_id)
        if point is None:
            return
        stored_chain = await load_chain(view, self._cluster_id, point.name)
        chain = await _whole_chain(view, self._cluster_id, point, stored_chain)
        restored = await restore_and_read(self.world, bucket, self._cluster_id, "Point", as_of)
        if chain is None:
            self.journal.count("restores stalled by a lag")
            if restored.status["phase"] != "Stalled":
                findings.append(("split transactions restored", f"no recent cut above {point.name} is whole"))
            return
        last = chain.heads[-1] if chain.heads else point
        ends, lags = await self._covered_ends(view, point, chain)
        if restored.status["phase"] == "Stalled":
            is_split = restored.status["reason"] == TRANSACTIONS_SPLIT
            if is_split and await self._has_unjudged_transactions(view, point, chain):
                self.journal.count("restores stalled by a lag")
            else:
                findings += self._check_stall(loss, restored.status["message"])
            return
        logs = {
            name: restored.logs[name]._replace(end_offset=ends[key])
            for key, name in restored.log_names.items()
            if key in ends
        }
        self.journal.count("restores as of a time" if as_of else "restores to a point")
        self.journal.count("records restored at a point", sum(len(log.records) for log in logs.values()))
        promise = self.world.history.promises[last.name]
        findings += check_point(self.world.history, promise, logs)
        findings += self._check_lagging(loss, restored, lags, logs)
        findings += self._check_offsets(restored, logs, promise)
        findings += _check_reported_time(restored.status, last.taken_at_ms)
        if self._has_tails and not as_of:
            if chain == stored_chain:
                findings += self._check_stored_tails(loss, restored)
            self._count_tails(loss, chain, restored, promise)

    async def _has_unjudged_transactions(self, bucket: ObjectStore, point: Point, chain: Chain) -> bool:
        """Return whether a partition that comes back with all uploads may have a transaction from after the last cut."""
        cut: StoredTail | Point = point
        if chain.heads:
            cut = on_point(await load_tail(bucket, self._cluster_id, chain.heads[-1].name), point)
        ends = cut.ends or {}
        for key in point.lagging.keys() | (cut.lagging.keys() - ends.keys()):
            if key[0] not in cut.topics:
                continue
            keys = PartitionKeys(self._cluster_id, cut.topics[key[0]].name, *key)
            if (name := await newest_manifest(bucket, keys)) is None:
                continue
            manifest, end = await read_manifest(bucket, keys, name), ends.get(key)
            if end is None or manifest.end_offset > end.offset or name.leader_epoch > end.epoch:
                return True
        return False

    async def _covered_ends(
        self, bucket: ObjectStore, point: Point, chain: Chain
    ) -> tuple[dict[PartitionId, int], Lags]:
        """Return the last cut of each partition that must have all promised records, and the partitions that lag."""
        if chain.heads:
            tail = on_point(await load_tail(bucket, self._cluster_id, chain.heads[-1].name), point)
            left_out = {*point.uncovered, *tail.lagging}
            ends = {key: end.offset for key, end in tail.ends.items() if key not in left_out}
            return ends, {**point.lagging, **tail.lagging}
        cuts = (await load_parts(bucket, self._cluster_id, point)).cuts
        return {key: cut.end_offset for key, cut in cuts.items()}, point.lagging

    def _check_lagging(
        self, loss: Loss, restored: RestoredCluster, lags: Lags, covered: Mapping[TopicPartition, RestoredLog]
    ) -> Iterator[Finding]:
        """Check that a lagging partition has all of its last cut, and shows the same transactions as the others."""
        history = self.world.history
        visible = {
            history.writes[record.id].transaction for log in covered.values() for record in log.records
        }
        for key, lag in lags.items():
            name = restored.log_names.get(key)
            if name is None or lag.cut not in history.promises or loss.newest_tail is None:
                continue
            promise = loss.newest_tail._replace(committed=history.promises[lag.cut].committed | visible)
            for text in _missing_records(history, promise, {name: restored.logs[name]}):
                yield "transaction not whole at the point", f"{text}, and lags"
            shown = {history.writes[record.id].transaction for record in restored.logs[name].records}
            promise = loss.newest_tail._replace(committed=frozenset(shown))
            for text in _missing_records(history, promise, covered):
                yield "transaction not whole at the point", f"{text}, although {name} has that transaction"

    async def _check_newest(self, loss: Loss, findings: list[Finding]) -> None:
        bucket = DatedCopy(loss.objects, loss.as_of_ms)
        restored = await restore_and_read(self.world, bucket, self._cluster_id, "Newest")
        if restored.status["phase"] == "Stalled":
            findings += self._check_stall(loss, restored.status["message"])
            return
        findings += self._check_stored_tails(loss, restored)
        reported = restored.status.get("tailTime")
        if reported and reported not in loss.tail_times:
            findings.append(("wrong restored time", f"no stored tail has the reported time {reported}"))

    def _check_stall(self, loss: Loss, message: str) -> Iterator[Finding]:
        """Accept only a stall about a topic for which no topic manifest had ever been stored before the loss."""
        match = _NO_TOPIC_MANIFEST.search(message)
        if match is not None and UUID(match["topic_id"]) not in loss.described_topics:
            self.journal.count("restores stalled by a recent topic")
        else:
            yield "point not restored", message

    def _check_offsets(
        self, restored: RestoredCluster, logs: Mapping[TopicPartition, RestoredLog], promise: Promise
    ) -> Iterator[Finding]:
        # A commit names its topic, so the offsets of a topic that can be recreated are not compared.
        ends = {name: log.end_offset for name, log in logs.items() if "#" not in name[0]}
        history = self.world.history
        if self._has_tails:
            history = commits_until(history, promise.cut_at)
            yield from check_share_offsets(
                self.world.share_groups, promise.share_offsets, restored.share_offsets, ends
            )
        yield from checks.check_restored_offsets(
            history, restored.offsets, ends, promise.at, self.journal.excuse
        )

    def _check_stored_tails(self, loss: Loss, restored: RestoredCluster) -> Iterator[Finding]:
        """Check that no record of any stored tail is lost, whether or not the last point covers its partition.

        Tails leave out a topic while it is deleted or its uploads are off, so such topics are not checked.
        """
        if loss.newest_tail is None:
            return
        schedule = self.world.schedule
        paused = {step.details["topic"] for step in schedule.steps if step.kind == "pause-uploads"}
        logs = {
            (topic.name, index): restored.logs.get((topic.name, index), RestoredLog((), 0, topic.compacted))
            for topic in schedule.topics
            if topic.name not in paused | self.journal.deletable
            for index in range(topic.partitions)
        }
        history = self.world.history
        for name in sorted(logs.keys() & loss.covering_tails.keys()):
            promise = loss.newest_tail._replace(
                committed=history.promises[loss.covering_tails[name]].committed
            )
            for text in _missing_records(history, promise, {name: logs[name]}):
                yield "record of a tail lost", text

    def _count_tails(self, loss: Loss, chain: Chain, restored: RestoredCluster, promise: Promise) -> None:
        self.journal.count(f"{LOST_TIME}{round((loss.at - promise.at) * 1000)}")
        if not chain.heads:
            return
        self.journal.count("restores that used tails")
        advanced = [offset for offset in restored.share_offsets.values() if offset > 0]
        self.journal.count("share offsets restored from tails", len(advanced))
        for name, log in restored.logs.items():
            uploaded_end = loss.uploaded_ends.get(name, 0)
            self.journal.count(
                "records only in tails", sum(record.offset >= uploaded_end for record in log.records)
            )


async def _whole_chain(bucket: ObjectStore, cluster_id: UUID, point: Point, chain: Chain) -> Chain | None:
    """Return the chain up to the cut to which a restore must return, or None if the restore must stall."""
    newest_ms = (chain.heads[-1] if chain.heads else point).taken_at_ms
    heads = list(chain.heads)
    while heads and not await _is_whole_tail(bucket, cluster_id, point, heads[-1]):
        heads.pop()
    is_recent = newest_ms - (heads[-1] if heads else point).taken_at_ms <= MAX_STEP_BACK_MS
    is_whole = bool(heads) or point.is_whole
    if is_whole and len(heads) < len(chain.heads):
        cut = await load_tail(bucket, cluster_id, heads[-1].name) if heads else point
        last = await load_tail(bucket, cluster_id, chain.heads[-1].name)
        is_whole = not _is_overrun(point, cut, last) and not _undoes_undelete(point, cut, last)
    return chain._replace(heads=tuple(heads)) if is_whole and is_recent else None


async def _is_whole_tail(bucket: ObjectStore, cluster_id: UUID, point: Point, head: TailHead) -> bool:
    """Return whether neither a tail nor its point splits a transaction in a topic that is live in the tail."""
    if not head.is_whole:
        return False
    topics = (await load_tail(bucket, cluster_id, head.name)).topics
    return not any(topic_id in topics for topic_id, _ in point.splits)


def _undoes_undelete(point: Point, cut: StoredTail | Point, last: StoredTail) -> bool:
    """Return whether a topic that is live in the last tail would come back deleted at `cut`."""
    splits = {*point.splits, *cut.splits, *(key for key in point.lagging if key in last.splits)}
    return any(topic_id in last.topics and topic_id not in cut.topics for topic_id, _ in splits)


def _is_overrun(point: Point, cut: StoredTail | Point, last: StoredTail) -> bool:
    """Return whether tails may add a transaction from after `cut` to a partition that lags in the point."""
    for key in point.lagging:
        if key[0] not in cut.topics or key[0] not in last.topics:
            continue  # The topic is deleted in one of the cuts.
        end, last_end = (cut.ends or {}).get(key), last.ends.get(key)
        if key in last.splits and (end is None or (last_end is not None and last_end.offset > end.offset)):
            return True
    return False


def _check_reported_time(status: Mapping[str, Any], taken_at_ms: int) -> Iterator[Finding]:
    """Check that a restore reports the time whose promise was checked. After a quiescent flush, it reports none."""
    reported, expected = (status.get("point") or {}).get("time"), format_time(taken_at_ms)
    if reported != expected and (reported or not status.get("flushTime")):
        yield "wrong restored time", f"{reported} is reported instead of {expected}"
