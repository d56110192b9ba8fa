"""Keeps the bucket of one moment, as if the cluster were lost then, and checks the restores of that copy.

A restore to a point must keep the promise of the point, or of the last tail that follows it. A restore of the newest
uploads must have the records of all tails too.
"""

import asyncio
import re
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any
from uuid import UUID

from tests.simulation.combined import cut_choice
from tests.simulation.combined.history import Promise, partition_of
from tests.simulation.combined.restored_cluster import RestoredCluster, RestoredLog, restore_and_read
from tests.simulation.combined.restored_offsets import check_group_offsets
from tests.simulation.combined.restored_records import (
    NOT_WHOLE,
    Logs,
    check_point,
    check_whole,
    missing_records,
    visible_transactions,
)
from tests.simulation.combined.tail_checks import check_share_offsets, commits_until
from tests.simulation.excuses import Excuse
from tests.virtual.memory_store import DatedCopy, MemoryStore
from tests.virtual.seams import EPOCH_MS

from strandline_backup.restore.tails.whole_cut import TRANSACTIONS_SPLIT
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.keys import PointName, parse_key
from strandline_tiered.formats.lags import Lags
from strandline_tiered.formats.restore_point import Point, load_newest_point
from strandline_tiered.formats.topic_manifest import decode_topic_manifest
from strandline_tiered.stores.history import AsOfStore
from strandline_tiered.stores.object_store import ObjectStore
from strandline_tiered.tails.chain import Chain, load_chain

if TYPE_CHECKING:
    from tests.simulation.combined.checks import Finding
    from tests.simulation.combined.feature import World
    from tests.simulation.journal import TopicPartition

LOST_TIME = "ms lost with tails: "
"""Begins the name of a count that ends with the age of the last tail or point at a loss of the cluster."""
POINT_LOST, TAIL_RECORD_LOST, NOT_RESTORED = (
    "restore point lost",
    "record of a tail lost",
    "point not restored",
)
_NO_TOPIC_MANIFEST = re.compile(
    r"(?P<topic_id>[0-9a-f-]{36}) (existed, but the bucket )?has no topic manifest"
)


class LostCluster:
    """The state of a run at the moment of this object's creation. The checks run later, each on its own event loop."""

    def __init__(self, world: World, *, has_tails: bool) -> None:
        self._world, self._journal, self._history = world, world.journal, world.history
        self._has_tails = has_tails
        ledger, history = world.tiers.ledger, world.history
        self._at = world.cluster.loop.time()
        self._next_second_ms = (EPOCH_MS // 1000 + int(self._at) + 1) * 1000
        self._cluster_id = UUID(world.cluster._state().cluster_id)
        self._objects = dict(ledger.bucket.objects)
        self._deleted_below = dict(world.journal.delete_requests)
        keys = map(parse_key, ledger.bucket._written)
        self.described_topics = {
            key.topic.topic_id: world.journal.label(key.topic.topic, key.topic.topic_id.bytes)
            for key in keys
            if key and key.partition is None
        }
        """The labels of the topics for which a topic manifest had been stored."""
        self._uploaded_ends = {
            log: manifest.end_offset for log in ledger.partitions if (manifest := ledger.truth(log))
        }
        # `History` explains the following copies.
        self._tails = dict(history.tails)
        self._covering_tails = dict(history.covering_tails)
        self._covered_logs = dict(history.covered_logs)
        self._deleted_until = dict(history.deleted_until)

    # -- the three restores. A restore writes to its bucket, so none is used twice. --

    async def restore_to_point(self, findings: list[Finding]) -> RestoredCluster:
        """Restore the copy with the recovery target Point."""
        bucket = DatedCopy(self._objects, self._next_second_ms)
        return await self._restore_to_point(bucket, bucket, "", findings)

    async def restore_as_of_next_second(self, findings: list[Finding]) -> None:
        """Restore an earlier time from the versions that the bucket has at the end of the run. Works only once."""
        versions, as_of_ms = self._world.tiers.ledger.bucket.emptied, self._next_second_ms
        await asyncio.sleep((as_of_ms - EPOCH_MS) / 1000)  # This loop's clock has started again.
        view = AsOfStore(versions.history, as_of_ms)
        await self._restore_to_point(versions, view, format_time(as_of_ms), findings)

    async def restore_newest(self, findings: list[Finding]) -> None:
        """Restore the copy with the recovery target Newest, if a tail had been stored."""
        if not self._tails:
            return
        bucket = DatedCopy(self._objects, self._next_second_ms)
        restored = await restore_and_read(self._world, bucket, self._cluster_id, "Newest")
        if restored.is_stalled:
            findings += self._check_stall(restored.status["message"])
            return
        findings += self._check_stored_tails(restored)
        reported = restored.status.get("tailTime")
        if reported and reported not in {format_time(head.taken_at_ms) for head in self._tails.values()}:
            findings.append(("wrong restored time", f"no stored tail has the reported time {reported}"))

    async def _restore_to_point(
        self, bucket: MemoryStore, view: ObjectStore, as_of: str, findings: list[Finding]
    ) -> RestoredCluster:
        """Restore `bucket`, of which the restore reads the objects in `view`."""
        cluster_id = self._cluster_id
        point = await load_newest_point(view, cluster_id)
        restored = await restore_and_read(self._world, bucket, cluster_id, "Point", as_of)
        if point is None:
            findings += self._check_without_point(restored)
            return restored
        stored_chain = await load_chain(view, cluster_id, point.name)
        chain = await cut_choice.whole_chain(view, cluster_id, point, stored_chain)
        if restored.is_stalled:
            if restored.status["reason"] == TRANSACTIONS_SPLIT and (
                chain is None or await cut_choice.has_unjudged_transactions(view, cluster_id, point, chain)
            ):
                self._journal.count("restores stalled by a lag")
                self._journal.excuse(Excuse.LAG_LIMITS_RESTORE)
            else:
                findings += self._check_stall(restored.status["message"])
        elif chain is None:
            findings.append(("split transactions restored", f"no recent cut above {point.name} is whole"))
        else:
            findings += await self._check_cut(restored, view, point, chain, is_earlier=bool(as_of))
            findings += self._check_transactions(restored, [point.name, *(head.name for head in chain.heads)])
            if chain != stored_chain:
                self._journal.excuse(Excuse.LAG_LIMITS_RESTORE)
            elif not as_of:
                findings += self._check_stored_tails(restored)
        return restored

    # -- restores that reach no cut --

    def _check_without_point(self, restored: RestoredCluster) -> Iterator[Finding]:
        """Accept a bucket without a point only before the first one. The restore must then stall or split nothing."""
        if self._covered_logs:
            yield POINT_LOST, f"the bucket has no point, although {max(self._covered_logs)} was stored"
            return
        self._journal.excuse(Excuse.NO_RESTORE_POINT)
        yield from check_whole(self._journal, self._history, restored.logs)

    def _check_stall(self, message: str) -> Iterator[Finding]:
        """Accept only a stall about a topic for which no topic manifest had ever been stored before the loss."""
        match = _NO_TOPIC_MANIFEST.search(message)
        if match is not None and UUID(match["topic_id"]) not in self.described_topics:
            self._journal.count("restores stalled by a recent topic")
            self._journal.excuse(Excuse.MISSING_TOPIC_MANIFEST)
        else:
            yield NOT_RESTORED, message

    # -- the cut --

    async def _check_cut(
        self, restored: RestoredCluster, view: ObjectStore, point: Point, chain: Chain, *, is_earlier: bool
    ) -> list[Finding]:
        """Check the promise of the last cut of `chain` in the partitions that it covers, and in those that lag."""
        last = chain.heads[-1] if chain.heads else point
        ends, lags = await cut_choice.covered_ends(view, self._cluster_id, point, chain)
        logs = {
            name: restored.logs[name]._replace(end_offset=ends[key])
            for key, name in restored.log_names.items()
            if key in ends
        }
        promise = self._history.promises[last.name]
        self._journal.count("restores as of a time" if is_earlier else "restores to a point")
        self._journal.count("records restored at a point", sum(len(log.records) for log in logs.values()))
        if self._has_tails and not is_earlier:
            self._count_tails(chain, restored, promise)
        return [
            *check_point(self._journal, self._history, promise, logs),
            *self._check_lagging(restored, lags, logs),
            *self._check_offsets(restored, logs, promise),
            *_check_reported_time(restored.status, last.taken_at_ms),
        ]

    def _promise_of(self, cut: PointName) -> Promise:
        """Return the promise of an earlier cut, with the deletions up to the loss."""
        return self._history.promises[cut]._replace(deleted_below=self._deleted_below)

    def _check_lagging(self, restored: RestoredCluster, lags: Lags, covered: Logs) -> Iterator[Finding]:
        """Check that a lagging partition has all of its last cut, and shows the same transactions as the others."""
        journal, history = self._journal, self._history
        visible = visible_transactions(history, covered)
        for key, lag in lags.items():
            name = restored.log_names.get(key)
            if name is None or lag.cut not in history.promises or not self._tails:
                continue
            lagging, promise = {name: restored.logs[name]}, self._promise_of(lag.cut)
            promise = promise._replace(committed=promise.committed | visible)
            for record in missing_records(journal, history, promise, lagging):
                yield NOT_WHOLE, f"{record}, and lags"
            promise = promise._replace(committed=visible_transactions(history, lagging))
            for record in missing_records(journal, history, promise, covered):
                yield NOT_WHOLE, f"{record}, although {name} has that transaction"

    def _check_offsets(self, restored: RestoredCluster, logs: Logs, promise: Promise) -> Iterator[Finding]:
        ends = {name: log.end_offset for name, log in logs.items()}
        history = self._history
        if self._has_tails:
            history = commits_until(history, promise.cut_at)
            yield from check_share_offsets(self._world.share_groups, promise, restored.share_offsets, ends)
        yield from check_group_offsets(self._journal, history, restored.offsets, ends, promise.at)

    def _count_tails(self, chain: Chain, restored: RestoredCluster, promise: Promise) -> None:
        self._journal.count(f"{LOST_TIME}{round((self._at - promise.at) * 1000)}")
        if not chain.heads:
            return
        self._journal.count("restores that used tails")
        advanced = [offset for offset in restored.share_offsets.values() if offset > 0]
        self._journal.count("share offsets restored from tails", len(advanced))
        for name, log in restored.logs.items():
            uploaded_end = self._uploaded_ends.get(name, 0)
            self._journal.count(
                "records only in tails", sum(record.offset >= uploaded_end for record in log.records)
            )

    # -- the result as a whole --

    def _check_transactions(self, restored: RestoredCluster, cuts: list[PointName]) -> list[Finding]:
        """Judge all restored logs together, whatever the point and the tails in `cuts` say about their partitions."""
        opted_out = set().union(*(self._history.seen_opted_out[cut] for cut in cuts))
        consistent = {
            name: log
            for name, log in restored.logs.items()
            if name[0] not in opted_out and (self._has_tails or not _is_reported_uncovered(restored, name))
        }
        findings = list(check_whole(self._journal, self._history, consistent))
        if findings:
            return findings
        in_all_logs = list(check_whole(self._journal, self._history, restored.logs))
        if any(rule == NOT_WHOLE for rule, _ in in_all_logs):
            self._journal.excuse(Excuse.UNCOVERED_PARTITION)
        return [(rule, text) for rule, text in in_all_logs if rule != NOT_WHOLE]

    # -- the records of all tails --

    def _check_stored_tails(self, restored: RestoredCluster) -> Iterator[Finding]:
        """Check that no record of any stored tail is lost, whether or not the last point covers its partition."""
        compacted = {topic.name: topic.compacted for topic in self._world.schedule.topics}
        for name, tail in sorted(self._covering_tails.items()):
            topic = partition_of(name)[0]
            if topic not in compacted:
                continue
            log = restored.logs.get(name, RestoredLog((), 0, compacted[topic]))
            missing = list(missing_records(self._journal, self._history, self._promise_of(tail), {name: log}))
            if not missing:
                continue
            if name not in restored.logs and self._may_come_back_deleted(name[0], tail):
                self._journal.excuse(Excuse.TOPIC_OUTSIDE_TAILS)
            elif name not in restored.logs and self._is_undescribed(name[0]):
                self._journal.excuse(Excuse.MISSING_TOPIC_MANIFEST)
            elif missing[0].offset >= self._uploaded_ends.get(name, 0) and self._is_dropped(name, tail):
                self._journal.excuse(Excuse.TOPIC_OUTSIDE_TAILS)
            else:
                yield from ((TAIL_RECORD_LOST, str(record)) for record in missing)

    def _is_undescribed(self, label: str) -> bool:
        """Return whether a topic that the schedule deletes and recreates has never had a topic manifest."""
        return (
            partition_of((label, 0))[0] in self._journal.deletable
            and label not in self.described_topics.values()
        )

    def _may_come_back_deleted(self, label: str, tail: PointName) -> bool:
        """Return whether a topic was deleted after a tail, or the bucket does not show its earlier undelete yet."""
        if label not in self._deleted_until:
            return False
        if self._deleted_until[label] >= self._history.promises[tail].at:
            return True
        keys = [
            key
            for key in self._objects
            if key.endswith(".topic") and self.described_topics[parse_key(key).topic.topic_id] == label
        ]
        return bool(keys) and decode_topic_manifest(self._objects[max(keys)]).deleted_at_ms is not None

    def _is_dropped(self, log: TopicPartition, tail: PointName) -> bool:
        """Return whether a point has replaced a tail while the log's topic was left out, and none has covered it since."""
        for point in sorted(self._covered_logs, reverse=True):
            if point < tail or log in self._covered_logs[point]:
                return False
            # A view also lacks a topic that it has not learned of yet.
            was_deleted = log[0] in self._deleted_until and log[0] in self._history.seen_deleted[point]
            if was_deleted or log[0] in self._history.seen_opted_out[point]:
                return True
        return False


def _is_reported_uncovered(restored: RestoredCluster, log: TopicPartition) -> bool:
    """Return whether the report lists the log's topic, as in `offline: c:0 d:0,1`."""
    descriptions = (restored.status.get("point") or {}).get("uncovered", ())
    return any(re.search(rf" {partition_of(log)[0]}:\d", text) for text in descriptions)


def _check_reported_time(status: Mapping[str, Any], taken_at_ms: int) -> Iterator[Finding]:
    """Check that a restore reports the time whose promise was checked. After a quiescent flush, it reports none."""
    reported, expected = (status.get("point") or {}).get("time"), format_time(taken_at_ms)
    if reported != expected and (reported or not status.get("flushTime")):
        yield "wrong restored time", f"{reported} is reported instead of {expected}"
