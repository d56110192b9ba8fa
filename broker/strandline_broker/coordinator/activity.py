"""Watches the running consumer groups of a coordinator, and collects the facts that explain their lag.

Only a partition's leader knows its end, so the `ActivityWatcher` queries the leaders on two occasions:

- When a group gets an assignment, the watcher at once notes the end of each partition without a commit
  (`group.join_offsets`).
- In a periodic round, it reads the end of every assigned partition, and passes it to the partition's tracker
  (`group.progress`). A round also notes the join offsets that are still missing, as after a failover.

No request of a member waits for these queries, and groups without members cause none.

No rule assumes a commit interval, a group size or a stable client id. The watcher only reports facts, and the client's
`admin/diagnosis.py` judges them.
"""

import asyncio
import heapq
import math
from itertools import groupby, islice
from typing import TYPE_CHECKING, Final, NamedTuple
from uuid import UUID

from strandline_broker.coordinator.offset_queries import COUNT_FROM, LATEST, OffsetQueries, Query, Result
from strandline_broker.group.progress import (
    READING_INTERVAL_MS,
    PartitionActivity,
    PartitionTracker,
    Reading,
    add_readings,
)
from strandline_broker.group.rebalances import RebalanceHistory, Trigger
from strandline_broker.group.records import OffsetKey, OffsetValue
from strandline_broker.seams.waiting import Pacer, wait_for_event_until

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping, Sequence

    from strandline_broker.coordinator.runtime import CoordinatorRuntime
    from strandline_broker.group.assignments import AssignedPartition
    from strandline_broker.group.shard import GroupShard
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.view import ClusterView

MAX_PARTITIONS: Final = 100_000
"""The most assigned partitions that a broker tracks, and the most join offsets that it notes."""
MAX_GROUP_PARTITIONS: Final = 20_000
"""The same limits for one group, so that a single group cannot use them up."""
_PAUSE_PER_PARTITION_S: Final = 0.002
"""Lengthens the interval above 2,500 partitions, so that rounds take a small share of the event loop."""
_ASSIGNMENT_PAUSE_S: Final = 0.05
_ASSIGNMENT_PAUSE_PER_PARTITION_S: Final = 0.000_1
"""These pauses let one pass cover the assignments of many members."""
_MAX_COUNTS: Final = 2_000
"""The most partitions whose waiting records are counted in one round."""
_MAX_STALLS: Final = 10_000
"""The most pairs of group and topic whose stall is reported. The longest are kept."""
_RECORDS_PER_BATCH: Final = 25
"""Keeps a batch below 1 MiB even if every group id has the greatest length."""
_MAX_BATCHES: Final = 40
"""The most batches that one pass appends to a shard."""
_ITEMS_PER_STEP: Final = 250
"""Partitions that are processed before other tasks may run."""


class _Watched(NamedTuple):
    """An assigned partition, with the shard of its group."""

    shard: GroupShard
    partition: AssignedPartition

    @property
    def owner(self) -> tuple[str, str]:
        """The group id and the member id."""
        return self.partition.key.group_id, self.partition.member_id

    @property
    def position(self) -> OffsetValue | None:
        """The committed offset or the join offset."""
        return self.shard.position(self.partition.key, self.partition.topic_id)


class ActivityWatcher:
    """Keeps the join offsets, the trackers and the rebalance history of this broker's groups current."""

    def __init__(
        self, runtime: CoordinatorRuntime[GroupShard], view: ClusterView, queries: OffsetQueries, clock: Clock
    ) -> None:
        self._runtime = runtime
        self._view = view
        self._queries = queries
        self._clock = clock
        self.rebalances = RebalanceHistory()
        self.stalls_s: dict[tuple[str, ...], float] = {}
        """The longest stall of a partition at the last round, by group and topic. Groups without any commit are omitted."""
        # By group id. The inner key has the owner and the topic id, so a change of either starts a new tracker.
        self._trackers: dict[str, dict[AssignedPartition, PartitionTracker]] = {}
        # The groups with a new assignment. The dict serves as an ordered set.
        self._newly_assigned: dict[str, None] = {}
        self._has_work = asyncio.Event()
        # The wall-clock time of the last readings. A join offset from after that time belongs to a new assignment.
        self._last_readings_ms = clock.now_ms()

    def note_assignment(self, group_id: str) -> None:
        """Note a group's join offsets without waiting for the next round."""
        self._newly_assigned[group_id] = None
        self._has_work.set()

    def note_trigger(self, group_id: str, trigger: Trigger) -> None:
        """Record why a group rebalances."""
        self.rebalances.add(group_id, trigger, self._monotonic_ms())

    def triggers(self, group_id: str) -> list[Trigger]:
        """Return the recent causes of a group's rebalances, oldest first."""
        return self.rebalances.recent(group_id, self._monotonic_ms())

    def cycles(self, group_id: str) -> list[Trigger]:
        """Return the first trigger of each recent cycle of rebalances, oldest first."""
        return self.rebalances.cycles(group_id, self._monotonic_ms())

    def partitions(self, group_id: str) -> dict[tuple[str, int], PartitionActivity]:
        """Return a group's activity by topic and partition. A partition that the last round could not read is omitted."""
        trackers = self._trackers.get(group_id, {})
        return {(key.topic, key.partition): tracker.activity() for (key, _, _), tracker in trackers.items()}

    async def watch_continuously(self) -> None:
        """Watch the groups until the task is cancelled."""
        loop = asyncio.get_running_loop()
        interval_s = READING_INTERVAL_MS / 1000
        next_round_at = loop.time() + interval_s
        while True:
            was_woken = await wait_for_event_until(self._has_work, next_round_at)
            self._has_work.clear()
            group_ids, self._newly_assigned = self._newly_assigned, {}
            if was_woken and loop.time() < next_round_at:
                watched = await self._list_partitions(group_ids)
                await self._note_join_offsets(watched, set())
                await asyncio.sleep(_ASSIGNMENT_PAUSE_S + len(watched) * _ASSIGNMENT_PAUSE_PER_PARTITION_S)
            else:
                watched = await self._list_partitions(None)
                await self._run_round(watched)
                next_round_at = loop.time() + max(interval_s, len(watched) * _PAUSE_PER_PARTITION_S)

    def close(self) -> None:
        """Close the connections to other brokers."""
        self._queries.close()

    def _monotonic_ms(self) -> int:
        return round(self._clock.monotonic() * 1000)

    def _shards(self) -> list[GroupShard]:
        return [slot.machine for slot in self._runtime.active_slots()]

    async def _list_partitions(self, group_ids: Collection[str] | None) -> list[_Watched]:
        """Return the assigned partitions of these groups, or of all groups."""
        watched: list[_Watched] = []
        pacer = Pacer(_ITEMS_PER_STEP)
        for shard in self._shards():
            for group_id in shard.groups_with_members() if group_ids is None else group_ids:
                room = min(MAX_GROUP_PARTITIONS, MAX_PARTITIONS - len(watched))
                for partition in islice(shard.assigned_partitions(group_id), room):
                    watched.append(_Watched(shard, partition))
                    await pacer.advance(1)
                await pacer.advance(1)
        return watched

    async def _run_round(self, watched: Sequence[_Watched]) -> None:
        shards = self._shards()
        self.rebalances.retain(lambda group_id: any(shard.has_group(group_id) for shard in shards))
        pacer = Pacer(_ITEMS_PER_STEP)
        for shard in shards:
            for group_id in shard.join_offsets.group_ids():
                shard.prune_join_offsets(group_id)
                await pacer.advance(1 + len(shard.join_offsets.of_group(group_id)))
        unavailable: set[int] = set()
        await self._note_join_offsets(watched, unavailable)
        to_count = await self._take_readings(watched, unavailable)
        counts = await self._queries.run(to_count.values(), unavailable)
        for tracker, query in to_count.items():
            if query in counts:
                tracker.note_count(*counts[query])
        self.stalls_s = await self._longest_stalls(watched)

    async def _longest_stalls(self, watched: Sequence[_Watched]) -> dict[tuple[str, ...], float]:
        stalls_s: dict[tuple[str, ...], float] = {}
        pacer = Pacer(_ITEMS_PER_STEP)
        for shard, partition in watched:
            group_id, topic, _ = partition.key
            tracker = self._trackers.get(group_id, {}).get(partition)
            if tracker is not None and shard.has_commits(group_id):
                stalls_s[group_id, topic] = max(stalls_s.get((group_id, topic), 0), tracker.stalled_ms / 1000)
            await pacer.advance(1)
        return {
            pair: stalls_s[pair] for pair in heapq.nlargest(_MAX_STALLS, stalls_s, key=stalls_s.__getitem__)
        }

    async def _note_join_offsets(self, watched: Sequence[_Watched], unavailable: set[int]) -> None:
        """Note and store the end of each partition in which its group has no position."""
        pacer = Pacer(_ITEMS_PER_STEP)
        missing = []
        for entry in watched:
            if entry.position is None:
                missing.append(entry)
            await pacer.advance(1)
        if missing:
            room = MAX_PARTITIONS - sum(shard.join_offsets.count for shard in self._shards())
            missing = missing[: max(room, 0)]
        ends = await self._queries.run((_end_query(entry.partition.key) for entry in missing), unavailable)
        for shard, (key, topic_id, _) in missing:
            end = ends.get(_end_query(key))
            if end is not None and len(shard.join_offsets.of_group(key.group_id)) < MAX_GROUP_PARTITIONS:
                value = OffsetValue(end.offset, -1, "", self._clock.now_ms(), topic_id=UUID(bytes=topic_id))
                shard.note_join_offset(key, value)
            await pacer.advance(1)
        self._store_join_offsets()

    def _store_join_offsets(self) -> None:
        """Append the changed join offsets. What fails or exceeds the limit is written in the next pass."""
        for slot in self._runtime.active_slots():
            batch_count = math.ceil(slot.machine.join_offsets.unstored_count / _RECORDS_PER_BATCH)
            for _ in range(min(batch_count, _MAX_BATCHES)):
                self._runtime.run(
                    slot, lambda shard, now_ms: shard.store_join_offsets(_RECORDS_PER_BATCH, now_ms)
                )

    async def _take_readings(
        self, watched: Sequence[_Watched], unavailable: set[int]
    ) -> dict[PartitionTracker, Query]:
        """Update the trackers, and return the counts of records that they need.

        A partition whose leader does not respond loses its tracker, because its consumer is not to blame for that time.
        """
        ends = await self._queries.run((_end_query(entry.partition.key) for entry in watched), unavailable)
        trackers: dict[str, dict[AssignedPartition, PartitionTracker]] = {}
        to_count: dict[PartitionTracker, Query] = {}
        pacer = Pacer(_ITEMS_PER_STEP)
        blocked = {
            slot.machine
            for slot in self._runtime.active_slots()
            if slot.partition.isr_size < slot.partition.min_isr
        }
        # `watched` has the partitions of each member in a row.
        for (group_id, _), owned in groupby(watched, lambda entry: entry.owner):
            member_trackers = await self._track_member(owned, ends, blocked, pacer)
            trackers.setdefault(group_id, {}).update(member_trackers)
            for (key, _, _), tracker in member_trackers.items():
                if tracker.count_from is not None and len(to_count) < _MAX_COUNTS:
                    to_count[tracker] = Query(key.topic, key.partition, COUNT_FROM - tracker.count_from)
                await pacer.advance(1)
        self._trackers = trackers
        self._last_readings_ms = self._clock.now_ms()
        return to_count

    async def _track_member(
        self,
        owned: Iterable[_Watched],
        ends: Mapping[Query, Result],
        blocked: Collection[GroupShard],
        pacer: Pacer,
    ) -> dict[AssignedPartition, PartitionTracker]:
        """Update and return the trackers of one member. The shards in `blocked` cannot store commits."""
        trackers, readings, now_ms = {}, [], self._monotonic_ms()
        for entry in owned:
            await pacer.advance(1)
            key, _, member_id = entry.partition
            position, end = entry.position, ends.get(_end_query(key))
            state = self._view.partition(key.topic, key.partition)
            if position is None or end is None or state is None:
                continue
            has_commit = entry.shard.join_offsets.get(key) is None
            previous = self._trackers.get(key.group_id, {}).get(entry.partition)
            offset = position.offset if has_commit else self._member_start(position, previous, end.offset)
            is_impaired = entry.shard in blocked or len(state.isr) < len(state.replicas)
            reading = Reading(member_id, max(offset, 0), has_commit, end.offset, is_impaired)
            trackers[entry.partition] = previous or PartitionTracker(reading, now_ms)
            if previous is not None:
                readings.append((previous, reading))
        for _ in add_readings(readings, now_ms):
            await pacer.advance(1)
        return trackers

    def _member_start(self, join_offset: OffsetValue, tracker: PartitionTracker | None, end: int) -> int:
        """Return the offset from which a member without a commit must read, whatever its `auto.offset.reset` is.

        An old join offset may be from an earlier member. If this member has started at the end, it never gets the records
        in between.
        """
        if tracker is not None:
            return tracker.reading.offset
        return join_offset.offset if join_offset.commit_timestamp_ms >= self._last_readings_ms else end


def _end_query(key: OffsetKey) -> Query:
    return Query(key.topic, key.partition, LATEST)
