"""Checks committed offsets against the partitions' leaders, to count the records that groups have lost or skipped.

If retention deletes records before a slow group reads them, the consumer resets its position and continues, and the
committed offset alone does not show what it missed. For example, a group has committed offset 100, the log now starts
at 150, and the consumer resets to the end at 200. If every offset holds a record, the group has missed 50 deleted
records and 50 existing ones. The group coordinator uses a `LossChecker` to report such counts.

A group's lost records were deleted before it read them, whereas its skipped records still existed. Leaders remember the
evidence: a *miss* is a range of deleted offsets that a consumer passed after OFFSET_OUT_OF_RANGE, and a jump may follow it.
Each group shard keeps its counts in a *ledger*, and a *check* updates the counts of one committed offset. `group.losses`
has the rules, and this module queries the leaders.

Offsets that have moved are checked in the background, because leaders forget misses. A periodic round checks all of
them. Between rounds, a ledger can mark an offset as *urgent* and call `LossChecker.wake` to have it checked at once.
Other offsets are checked only when a client or a metrics scrape requests their count, so idle groups cause no requests.
Checks may run concurrently, because the ledger ignores an outdated one.

Many methods take a set named `unavailable`. It collects the ids of leaders that did not respond, so that the later
steps of the same check or report do not wait for those leaders again.
"""

import asyncio
import math
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.coordinator.offset_queries import (
    COUNT_FROM,
    EARLIEST,
    JUMP_AFTER,
    LATEST,
    MAX_QUERIED_OFFSET,
    MISS_FROM,
    OffsetQueries,
    Query,
)
from strandline_broker.group.records import OffsetKey, Skipped
from strandline_broker.replica.misses import MAX_MISSES
from strandline_broker.seams.waiting import wait_for_event_until
from strandline_cluster.settings.mirroring import MIRROR_SOURCE, is_copier_group_of, is_following

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Collection, Iterable, Iterator, Sequence
    from uuid import UUID

    from strandline_broker.coordinator.runtime import CoordinatorRuntime
    from strandline_broker.group.losses import Check
    from strandline_broker.group.shard import GroupShard
    from strandline_cluster.views.view import ClusterView

# The shortest time between two rounds.
CHECK_INTERVAL_S: Final = 5.0
_PAUSE_PER_OFFSET_S: Final = 0.001
"""Lengthens the interval if more than 5,000 offsets move, so that checks take a small share of the event loop."""
_PAUSE_PER_URGENT_CHECK_S: Final = 0.05
"""The pause between urgent checks once an interval has had `_UNPAUSED_CHECKS`, as when a client keeps rewinding."""
_UNPAUSED_CHECKS: Final = 20
_MAX_COUNTS: Final = 2_000
"""Offsets whose following records are counted in one pass. The others wait for a later request."""
_RECORDS_PER_BATCH: Final = 25
"""Keeps a batch below 1 MiB even if every group id has the greatest length."""
_MAX_BATCHES: Final = 40
"""Batches that one check appends to a shard."""
_ITEMS_PER_STEP: Final = 250
"""Offsets that are processed before other tasks may run."""

type Losses = "dict[str, dict[tuple[str, int], int | None]]"
"""Lost records by group, then by topic and partition. None means unknown, and partitions without a loss are omitted."""


class LossReport(NamedTuple):
    """What the groups of this coordinator never read."""

    lost: Losses
    skipped: dict[str, dict[tuple[str, int], Skipped]]
    """Like `lost`, without the groups that have skipped nothing. A count is unknown if it is unknown in `lost`."""
    logs: dict[tuple[str, int], range]
    """The offsets that exist in the groups' partitions, as far as their leaders have responded."""


class EmptyOffsets(NamedTuple):
    """Of the offsets from `start` on, at least `number` are markers or were aborted, compacted or deleted."""

    start: int
    number: int


class _Offset(NamedTuple):
    """A committed offset or join offset in an existing topic."""

    shard: GroupShard
    key: OffsetKey
    offset: int
    topic_id: UUID


class LossChecker:
    """Keeps the ledgers of this broker's group shards current."""

    def __init__(
        self, runtime: CoordinatorRuntime[GroupShard], view: ClusterView, queries: OffsetQueries
    ) -> None:
        self._runtime = runtime
        self._view = view
        self._queries = queries
        # `wake` sets this event. Only `_wait_for_work` awaits it, and clears it before the due offsets are collected.
        self._has_work = asyncio.Event()

    def wake(self) -> None:
        """Check urgent offsets without waiting for the interval."""
        self._has_work.set()

    async def check_continuously(self) -> None:
        """Check the offsets that have moved, until the task is cancelled."""
        loop = asyncio.get_running_loop()
        next_round_at = loop.time() + CHECK_INTERVAL_S
        urgent_checks = 0
        while True:
            is_round = await self._wait_for_work(next_round_at)
            due = self._take_due(is_round=is_round)
            await self._check(due, set())
            if is_round:
                urgent_checks = 0
                next_round_at = loop.time() + max(CHECK_INTERVAL_S, len(due) * _PAUSE_PER_OFFSET_S)
            else:
                urgent_checks += 1
                if urgent_checks > _UNPAUSED_CHECKS:
                    await asyncio.sleep(_PAUSE_PER_URGENT_CHECK_S)

    async def _wait_for_work(self, next_round_at: float) -> bool:
        """Wait for `wake` or for the next periodic round, and return whether that round is due."""
        was_woken = await wait_for_event_until(self._has_work, next_round_at)
        self._has_work.clear()
        return not was_woken or asyncio.get_running_loop().time() >= next_round_at

    def _take_due(self, *, is_round: bool) -> list[tuple[GroupShard, OffsetKey]]:
        """Return all offsets that have moved in a periodic round, and only the urgent ones between rounds."""
        due: list[tuple[GroupShard, OffsetKey]] = []
        for shard in self._shards():
            urgent = shard.losses.take_urgent()
            keys = shard.losses.due() if is_round else urgent
            due += [(shard, key) for key in keys]
        return due

    async def report(self, group_ids: Collection[str] | None = None) -> LossReport:
        """Return the current losses of these groups, or of all. A group is omitted unless this broker coordinates it."""
        unavailable: set[int] = set()
        groups = self._coordinated_groups(group_ids)
        partitions = {(entry.key.topic, entry.key.partition) async for entry in _paced(self._offsets(groups))}
        logs = await self.log_ranges(partitions, unavailable)
        losses: Losses = {group_id: {} for _, group_id in groups}

        def add(key: OffsetKey, count: int | None) -> None:
            if count != 0:
                losses[key.group_id][key.topic, key.partition] = count

        due: list[_Offset] = []
        async for entry in _paced(self._offsets(groups)):
            ledger, key = entry.shard.losses, entry.key
            log = logs.get((key.topic, key.partition))
            if not entry.shard.has_commits(key.group_id):
                # The application may store its offsets elsewhere, so a deletion after its join offset proves no loss.
                add(key, 0 if log is not None and log.start <= entry.offset else None)
            elif log is None or ledger.needs_check(key, entry.offset, entry.topic_id, log):
                due.append(entry)
            else:
                add(key, ledger.count(key, entry.topic_id))
        failed = await self._check([(entry.shard, entry.key) for entry in due], unavailable)
        async for shard, key, _, topic_id in _paced(due):
            add(key, None if key in failed else shard.losses.count(key, topic_id))
        # A shard that was unloaded meanwhile is empty, which would look like no loss.
        active = set(self._shards())
        lost = {group_id: losses[group_id] for shard, group_id in groups if shard in active}
        return LossReport(lost, self._skipped(lost), logs)

    def _coordinated_groups(self, group_ids: Collection[str] | None) -> list[tuple[GroupShard, str]]:
        """Return those of the groups that this broker coordinates, with their shards. None means all with offsets."""
        groups: list[tuple[GroupShard, str]] = []
        for shard in self._shards():
            if group_ids is None:
                groups += [(shard, group_id) for group_id in shard.groups_with_positions()]
            else:
                groups += [(shard, group_id) for group_id in group_ids if shard.has_group(group_id)]
        return groups

    def _skipped(self, lost: Losses) -> dict[str, dict[tuple[str, int], Skipped]]:
        skipped: dict[str, dict[tuple[str, int], Skipped]] = {}
        for shard in self._shards():
            for (group_id, topic, index), loss in shard.losses.skipped():
                if group_id in lost and loss.topic_id == self._consumed_topic_id(group_id, topic):
                    skipped.setdefault(group_id, {})[topic, index] = loss.skipped
        return skipped

    async def log_ranges(
        self, partitions: Collection[tuple[str, int]], unavailable: set[int]
    ) -> dict[tuple[str, int], range]:
        """Return the offsets from the log start to the high watermark, for the partitions whose leaders respond."""
        starts = await self._queries.run((Query(*name, EARLIEST) for name in partitions), unavailable)
        ends = await self._queries.run((Query(*name, LATEST) for name in partitions), unavailable)
        ranges = {}
        for name in partitions:
            start = starts.get(Query(*name, EARLIEST))
            end = ends.get(Query(*name, LATEST))
            if start is not None and end is not None:
                ranges[name] = range(start.offset, end.offset)
        return ranges

    async def log_starts(self, partitions: Iterable[tuple[str, int]]) -> dict[tuple[str, int], int]:
        """Return the log start of the partitions whose leaders respond."""
        starts = await self._queries.run((Query(*name, EARLIEST) for name in partitions), set())
        return {(query.topic, query.partition): result.offset for query, result in starts.items()}

    async def count_empty_offsets(self, report: LossReport) -> dict[OffsetKey, EmptyOffsets]:
        """Count the offsets that are not part of the reported groups' lag. A position without any is omitted."""
        starts: dict[_Offset, int] = {}
        async for entry in _paced(self._offsets(self._coordinated_groups(report.lost))):
            log = report.logs.get((entry.key.topic, entry.key.partition))
            if log and 0 <= entry.offset < log.stop and len(starts) < _MAX_COUNTS:
                starts[entry] = max(entry.offset, log.start)
        queries = {
            entry: Query(entry.key.topic, entry.key.partition, COUNT_FROM - start)
            for entry, start in starts.items()
        }
        counts = await self._queries.run(queries.values(), set())
        empty = {}
        for entry, query in queries.items():
            if query in counts:
                records, end = counts[query]
                if end - entry.offset > records:
                    empty[entry.key] = EmptyOffsets(entry.offset, end - entry.offset - records)
        return empty

    def close(self) -> None:
        """Close the connections to other brokers."""
        self._queries.close()

    def _shards(self) -> list[GroupShard]:
        return [slot.machine for slot in self._runtime.active_slots()]

    def _offsets(self, groups: Iterable[tuple[GroupShard, str]]) -> Iterator[_Offset]:
        for shard, group_id in groups:
            for name, offsets in shard.positions(group_id).items():
                topic_id = self._consumed_topic_id(group_id, name)
                if topic_id is not None:
                    for index, offset in offsets.items():
                        yield _Offset(shard, OffsetKey(group_id, name, index), offset, topic_id)

    def _consumed_topic_id(self, group_id: str, name: str) -> UUID | None:
        """Return a topic's id, or None if it does not exist or the group only holds the state of a mirror's copier."""
        topic = self._view.topic_by_name(name)
        if topic is None or (is_copier_group_of(group_id, name) and topic.config.get(MIRROR_SOURCE)):
            return None
        return topic.topic_id

    async def _check(
        self, due: Sequence[tuple[GroupShard, OffsetKey]], unavailable: set[int]
    ) -> set[OffsetKey]:
        """Bring the counts of these offsets up to date, and return the offsets whose leader did not respond.

        The evidence is gathered in steps: the unread records after each offset, the start of each log, and then the misses
        and jumps of offsets that have moved over deleted records. Each complete check is passed to its ledger, and the
        changed counts are appended to the shards' logs.
        """
        checks, to_count = await self._open_checks(due)
        # The log start is read after the count, so that it reveals a deletion that the count has missed.
        await self._count_unread(to_count[:_MAX_COUNTS], unavailable)
        queries = {_query(check, EARLIEST) async for _, check in _paced(checks)}
        starts = await self._queries.run(queries, unavailable)
        failed: set[OffsetKey] = set()
        checks_past_deletions: list[Check] = []
        async for _, check in _paced(checks):
            start = starts.get(_query(check, EARLIEST))
            state = self._view.partition(check.key.topic, check.key.partition)
            if start is None or state is None:
                failed.add(check.key)
                continue
            check.log_start = start.offset
            check.leader_epoch = state.leader_epoch
            if _has_passed_deleted_offsets(check):
                checks_past_deletions.append(check)
        failed |= await self._add_misses(checks_past_deletions, unavailable)
        failed |= await self._add_jumps(checks_past_deletions, unavailable)
        async for shard, check in _paced(checks):
            if check.key not in failed:
                self._settle(shard, check)
        self._store()
        return failed

    async def _open_checks(
        self, due: Sequence[tuple[GroupShard, OffsetKey]]
    ) -> tuple[list[tuple[GroupShard, Check]], list[Check]]:
        """Open a check for each offset. Return all checks with their shards, and those that need a count of records."""
        checks: list[tuple[GroupShard, Check]] = []
        to_count: list[Check] = []
        async for shard, key in _paced(due):
            topic_id = self._consumed_topic_id(key.group_id, key.topic)
            check = None if topic_id is None else shard.losses.open_check(key, topic_id)
            if check is None:
                shard.losses.dismiss(key)
                continue
            checks.append((shard, check))
            if shard.losses.needs_count(key) and check.unread_from <= MAX_QUERIED_OFFSET:
                to_count.append(check)
        return checks, to_count

    def _settle(self, shard: GroupShard, check: Check) -> None:
        """Pass a finished check to its ledger."""
        topic = self._view.topic_by_name(check.key.topic)
        if topic is None or topic.topic_id != check.loss.topic_id:
            return  # the topic was deleted during the check
        has_members = shard.has_members(check.key.group_id)
        # The offsets that a mirror copies trail those of the source, where the group really reads.
        is_copy = is_following(topic.config) and not has_members
        shard.losses.settle(check, has_members=has_members, is_exempt=is_copy)

    async def _count_unread(self, checks: Sequence[Check], unavailable: set[int]) -> None:
        """Find the offsets that only markers and aborted records follow. Their deletion will be no loss."""
        queries = [_query(check, COUNT_FROM - check.unread_from) for check in checks]
        # A count may wait for the bucket, so its timeout does not show that the leader is unavailable. Pass a copy of
        # the set, so that the later steps still query that leader.
        counts = await self._queries.run(queries, set(unavailable))
        for check, query in zip(checks, queries, strict=True):
            if query in counts:
                records, end = counts[query]
                check.has_unread_records = records > 0
                check.empty_until = 0 if records else end

    async def _add_misses(self, checks: Sequence[Check], unavailable: set[int]) -> set[OffsetKey]:
        """Find the misses that each offset has passed, one per request. Return the offsets whose leader did not respond."""
        failed = set()
        # Each search is a check and the offset from which its next miss is sought.
        searches = [(check, check.passed.start) for check in checks]
        for _ in range(MAX_MISSES):
            if not searches:
                break
            misses = await self._queries.run(
                (_query(check, MISS_FROM - offset) for check, offset in searches), unavailable
            )
            unfinished = []
            for check, offset in searches:
                miss = misses.get(_query(check, MISS_FROM - offset))
                if miss is None:
                    failed.add(check.key)
                    continue
                start, end = miss
                if start in check.passed:
                    check.misses.append(range(start, end))
                    if end < min(check.log_start, check.passed.stop):
                        unfinished.append((check, end))
            searches = unfinished
        return failed

    async def _add_jumps(self, checks: Sequence[Check], unavailable: set[int]) -> set[OffsetKey]:
        """Find the jumps that each offset has passed. Return the offsets whose leader did not respond."""
        searches: list[tuple[Check, range]] = []
        for check in checks:
            searches += [(check, miss) for miss in check.misses if miss.stop < check.passed.stop]
        jumps = await self._queries.run(
            (_query(check, JUMP_AFTER - miss.start) for check, miss in searches), unavailable
        )
        failed = set()
        for check, miss in searches:
            jump = jumps.get(_query(check, JUMP_AFTER - miss.start))
            if jump is None:
                failed.add(check.key)
                continue
            records, end = jump
            # A consumer commits no offset inside its jump. Such a jump belongs to another consumer.
            if records > 0 and end <= check.passed.stop:
                check.jumps.append(Skipped(records, miss.stop, end))
        return failed

    def _store(self) -> None:
        """Append the changed counts. What fails or exceeds the limit is written after the next check."""
        for slot in self._runtime.active_slots():
            batch_count = math.ceil(slot.machine.losses.unstored_count / _RECORDS_PER_BATCH)
            for _ in range(min(batch_count, _MAX_BATCHES)):
                self._runtime.run(slot, lambda shard, now_ms: shard.store_losses(_RECORDS_PER_BATCH, now_ms))


def _has_passed_deleted_offsets(check: Check) -> bool:
    """Whether the committed offset has moved over offsets that are deleted now, and that a query can express."""
    if not check.passed or check.log_start > MAX_QUERIED_OFFSET:
        return False
    return 0 <= check.passed.start < check.log_start


def _query(check: Check, timestamp: int) -> Query:
    return Query(check.key.topic, check.key.partition, timestamp)


async def _paced[Item](items: Iterable[Item]) -> AsyncIterator[Item]:
    """Yield the items, and let other tasks run after each step."""
    for number, item in enumerate(items, 1):
        yield item
        if number % _ITEMS_PER_STEP == 0:
            await asyncio.sleep(0)
