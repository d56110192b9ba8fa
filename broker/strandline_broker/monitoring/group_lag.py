"""Computes consumer lag by group and topic, for the groups that this broker coordinates.

Lag is the number of records that a consumer has yet to receive, summed over the partitions for which the group has
committed an offset. Until the first commit in a partition, its join offset applies (`group.join_offsets`).

Subtracting the committed offset from the high watermark would overstate it, because transaction
markers, aborted records and compacted records also use up offsets. Each call of `GroupLags.compute` is one round of
these steps:

1. Find each partition's high watermark. A local replica receives it with every fetch. Without a local replica, query
   the leader, with one connection and one ListOffsets request per thousand partitions.
2. Have the leaders count the records that follow the committed offsets (`replica.record_count`). A round counts for at
   most `MAX_COUNTS` offsets, and the others keep their earlier counts.
3. Add up the counts. A count may stop before the high watermark, and the remaining offsets are assumed to be records.
   A small lag is therefore exact, and a large one is an upper limit.

If a count finds no record, the next one continues where it stopped. A group at a transaction marker thus costs nothing
later, and a long aborted transaction is skipped over several rounds. Lag is computed on demand, at most every
`CACHE_TTL_S`, and adds no work to produce, fetch or commit requests.

A share group's start offsets take the place of committed offsets. Its lag in a partition is the smaller of two upper
limits: the count, which includes acknowledged records, and the number of unfinished offsets, which includes markers.

A busy group has a large lag between two commits, even if it keeps up. Only the records that already existed in a round at
least `OVERDUE_AFTER_S` earlier are *overdue*. Until there is such a round, the whole lag counts as overdue.

A group whose offsets in a topic are all dormant may be abandoned, or an autoscaler may have stopped its consumers. Its
lag is reported apart from the others, so that it fires no alert but can still start a consumer.
"""

import asyncio
import heapq
import logging
from collections import defaultdict
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.coordinator.broker_link import BrokerLink
from strandline_broker.coordinator.offset_queries import COUNT_FROM, LATEST, Query, ResponseRow, list_offsets
from strandline_broker.monitoring.computing import compute
from strandline_broker.monitoring.group_losses import passed_by_share_groups, topic_losses
from strandline_broker.monitoring.share_progress import Progress, ShareProgress
from strandline_broker.net.peers import PeerError
from strandline_broker.replica.record_count import RecordCount, batch_limit
from strandline_broker.seams.waiting import Pacer
from strandline_cluster.settings.mirroring import MIRROR_SOURCE, is_copier_group_of
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from uuid import UUID

    from strandline_broker.server.broker import Broker

logger = logging.getLogger(__name__)

CACHE_TTL_S: Final = 5.0
"""How long the result is cached. Computing it visits every committed offset (see `recent_lags`)."""
OVERDUE_AFTER_S: Final = 60.0
MAX_LAGS: Final = 10_000
"""Maximum number of (group, topic) pairs reported. The largest lags are kept."""
REQUEST_TIMEOUT_S: Final = 2.0
"""Timeout for querying a leader. After a timeout, its previous response is used."""
_ITEMS_PER_STEP = 1_000  # committed offsets processed before yielding to the event loop, about a millisecond
_PARTITIONS_PER_REQUEST = 1_000
MAX_COUNTS: Final = 2_000
"""Committed offsets whose records are counted in one round. New and small lags come first, then the oldest counts."""
MAX_TRACKED: Final = 100_000
"""Distinct committed offsets with a lag that are considered for counting."""

_Partition = tuple[str, int]


class _Position(NamedTuple):
    """A committed offset. The topic id keeps a count from outliving its topic."""

    topic: str
    topic_id: UUID
    partition: int
    offset: int


class _Counted(NamedTuple):
    """The last count of the records after a position."""

    start: int
    """Where the next count starts. The offsets from the position up to this one have no records."""
    records: int
    end: int
    """Where the count stopped. Later offsets are assumed to be records."""
    round: int
    """The round in which a count was last attempted."""

    @classmethod
    def before_first_count(cls, position: _Position) -> _Counted:
        """Return the count of a position for which no leader has counted anything."""
        return cls(start=position.offset, records=0, end=position.offset, round=0)


class _LagParts(NamedTuple):
    """A lag in records, and its part that is not overdue."""

    total: int
    recent: int


class GroupLag(NamedTuple):
    """A group's lag on a topic in records, summed over the partitions with a committed offset or a join offset."""

    group: str
    topic: str
    lag: int
    group_type: str = "classic"
    lost: int | None = 0
    """Records that were deleted before the group read them, without `Lags.share_losses`. None means unknown."""
    skipped: int | None = 0
    """Records that existed when the group's consumers jumped over them. None means unknown."""


class UnknownLag(NamedTuple):
    """A group and a topic whose lag cannot be computed, because the end of a partition is unknown."""

    group: str
    topic: str
    group_type: str


class Lags(NamedTuple):
    """The reported lags, largest first, and the number of omitted (group, topic) pairs."""

    shown: list[GroupLag]
    left_out: int
    share_losses: Sequence[tuple[str, str, int]] = ()
    """Group, topic and number of the deleted records that share groups have passed in this broker's partitions."""
    backlogs: Mapping[tuple[str, str], int | None] = {}
    """By group and topic, the existing offsets before the join offsets, which the group may or may not intend to read."""
    recent_lags: Mapping[tuple[str, str], int] = {}
    """By group and topic, the part of the lag that is known not to be overdue, if there is any."""
    unknown: Sequence[UnknownLag] = ()
    """At most `MAX_LAGS` of the pairs that `shown` lacks because their lag is unknown."""
    dormant: Mapping[tuple[str, ...], int] = {}
    """By group and topic, the lags above 0 of dormant offsets, which the other fields omit. It has the `MAX_LAGS`
    smallest, because a group that an autoscaler must start has only just begun to lag."""

    def overdue_records(self) -> dict[tuple[str, ...], int]:
        """Return an upper limit for the overdue records of each reported pair of group and topic."""
        return {
            (row.group, row.topic): row.lag - self.recent_lags.get((row.group, row.topic), 0)
            for row in self.shown
        }

    def initial_backlogs(self) -> dict[tuple[str, ...], int]:
        """Return the backlog of each reported pair of group and topic. Unknown backlogs are omitted."""
        pairs = ((row.group, row.topic) for row in self.shown)
        return {pair: backlog for pair in pairs if (backlog := self.backlogs.get(pair, 0)) is not None}

    def lost_records(self) -> dict[tuple[str, ...], int]:
        """Return this broker's part of the lost records, by group and topic. Unknown counts are omitted."""
        lost: dict[tuple[str, ...], int] = {
            (row.group, row.topic): row.lost for row in self.shown if row.lost is not None
        }
        for group, topic, count in self.share_losses:
            lost[group, topic] = lost.get((group, topic), 0) + count
        return lost


class GroupLags:
    """Finds the lags of the groups that this broker coordinates."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        # The last high watermarks that leaders reported for partitions without a local replica.
        self._remote_ends: dict[_Partition, int] = {}
        self._log_starts: dict[_Partition, int] = {}
        self._counted: dict[_Position, _Counted] = {}
        self._round = 0
        """The number of the current round. Counts are marked with it, so that the oldest can be repeated first."""
        self._shares = ShareProgress(broker)
        # The ends in two earlier rounds, by topic id and partition. Records before the older ends are overdue.
        self._older_ends: dict[tuple[UUID, int], int] = {}
        self._newer_ends: dict[tuple[UUID, int], int] = {}
        self._ends_noted_at = float("-inf")

    async def compute(self) -> Lags:
        """Compute the current lags. A lag is unknown if the end offset of any of its partitions is."""
        await self._shares.refresh(REQUEST_TIMEOUT_S)
        losses, _ = await asyncio.gather(
            topic_losses(self._broker, list(self._shares.by_topic())), self._query_leaders()
        )
        await self._note_ends()
        lags: list[GroupLag] = []
        unknown: list[UnknownLag] = []
        recent_lags: dict[tuple[str, str], int] = {}
        dormant: dict[tuple[str, ...], int] = {}
        pacer = Pacer(_ITEMS_PER_STEP)
        for group, group_type, topic, offsets, completed, is_dormant in self._committed():
            lag = self._lag(topic, offsets, completed)
            if is_dormant:
                if lag is not None and lag.total:
                    dormant[group, topic] = lag.total
            elif lag is not None:
                lost, skipped = losses.lost_in(group, topic), losses.skipped_in(group, topic)
                lags.append(GroupLag(group, topic, lag.total, group_type, lost, skipped))
                if lag.recent:
                    recent_lags[group, topic] = lag.recent
            elif len(unknown) < MAX_LAGS:
                unknown.append(UnknownLag(group, topic, group_type))
            await pacer.advance(len(offsets))
        # Use a thread, because there may be a hundred thousand pairs.
        shown = await compute(largest, lags, MAX_LAGS)
        if len(dormant) > MAX_LAGS:
            dormant = await compute(_smallest, dormant, MAX_LAGS)
        share_losses = tuple(passed_by_share_groups(self._broker)[:MAX_LAGS])
        backlogs = await self._backlogs()
        return Lags(
            shown, len(lags) - len(shown), share_losses, backlogs, recent_lags, tuple(unknown), dormant
        )

    async def _note_ends(self) -> None:
        """Remember the ends of all consumed partitions, at most once in `OVERDUE_AFTER_S`."""
        now = asyncio.get_running_loop().time()
        if now < self._ends_noted_at + OVERDUE_AFTER_S:
            return
        ends: dict[tuple[UUID, int], int] = {}
        pacer = Pacer(_ITEMS_PER_STEP)
        for progress in self._committed():
            topic = self._broker.view.topic_by_name(progress.topic)
            if topic is not None:
                for index in progress.offsets:
                    ends[topic.topic_id, index] = self._end(progress.topic, index)
            await pacer.advance(len(progress.offsets))
        self._older_ends, self._newer_ends = self._newer_ends, ends
        self._ends_noted_at = now

    async def _query_leaders(self) -> None:
        await asyncio.gather(self._fetch_remote_ends(), self._fetch_log_starts())
        await self._count()

    async def _fetch_log_starts(self) -> None:
        partitions: set[_Partition] = set()
        pacer = Pacer(_ITEMS_PER_STEP)
        for progress in self._committed():
            partitions.update((progress.topic, index) for index in progress.offsets)
            await pacer.advance(len(progress.offsets))
        self._log_starts = await self._broker.groups.losses.log_starts(partitions)

    async def _backlogs(self) -> dict[tuple[str, str], int | None]:
        """Return `Lags.backlogs` for the pairs that have join offsets."""
        backlogs: dict[tuple[str, str], int | None] = {}
        pacer = Pacer(_ITEMS_PER_STEP)
        for shard in [slot.machine for slot in self._broker.groups.active_slots()]:
            for group in shard.join_offsets.group_ids():
                for (topic, index), offset in shard.current_join_offsets(group).items():
                    total, log_start = backlogs.get((group, topic), 0), self._log_starts.get((topic, index))
                    if total is None or log_start is None:
                        backlogs[group, topic] = None
                    else:
                        backlogs[group, topic] = total + max(0, offset - log_start)
                    await pacer.advance(1)
        return backlogs

    def _committed(self) -> Iterator[Progress]:
        """Yield each group's progress in each of its topics that exists."""
        now_ms = self._broker.clock.now_ms()
        for slot in self._broker.groups.active_slots():
            for group in slot.machine.groups_with_positions():
                group_type = "consumer" if slot.machine.is_consumer_group(group) else "classic"
                for topic, offsets in slot.machine.positions(group).items():
                    if self._is_reported(group, topic):
                        is_dormant = slot.machine.is_dormant_in(group, topic, offsets, now_ms)
                        yield Progress(group, group_type, topic, offsets, {}, is_dormant)
        yield from self._shares.by_topic()

    def _is_reported(self, group: str, topic: str) -> bool:
        view = self._broker.view.topic_by_name(topic)
        if view is None:
            return False
        # A mirror's copier stops at the promotion, so the lag of its offsets would grow and fire an alert.
        is_copier = is_copier_group_of(group, topic) and view.config.get(MIRROR_SOURCE)
        return not is_copier

    def _lagging_positions(self, topic: str, offsets: Mapping[int, int]) -> Iterator[tuple[_Position, int]]:
        """Yield each position that is not at the end of its partition, with that end; -1 if the end is unknown."""
        view = self._broker.view.topic_by_name(topic)
        if view is None:
            return
        for index, offset in offsets.items():
            end = self._end(topic, index)
            # Deleted records are lost, and are not part of the lag.
            start = max(offset, self._log_starts.get((topic, index), 0))
            is_caught_up = 0 <= end <= start
            if not is_caught_up:
                yield _Position(topic, view.topic_id, index, start), end

    def _lag(self, topic: str, offsets: Mapping[int, int], completed: Mapping[int, int]) -> _LagParts | None:
        """Return a group's lag in a topic, or None if the end of a partition is unknown.

        `completed` has the number of offsets after a share group's start offset that are finished, by partition.
        """
        lag = recent = 0
        for position, end in self._lagging_positions(topic, offsets):
            if end < 0:
                return None
            counted = self._counted.get(position)
            if counted is None:
                records = end - position.offset
            else:
                uncounted_offsets = max(0, end - counted.end)
                records = counted.records + uncounted_offsets
            completed_offsets = completed.get(position.partition)
            if completed_offsets:
                unfinished_offsets = max(0, end - offsets[position.partition] - completed_offsets)
                records = min(records, unfinished_offsets)
            lag += records
            older_end = self._older_ends.get((position.topic_id, position.partition), -1)
            if older_end >= 0:
                overdue_offsets = max(0, older_end - position.offset)
                recent += max(0, records - overdue_offsets)
        return _LagParts(lag, recent)

    async def _count(self) -> None:
        """Have the leaders count the records after the committed offsets that are due."""
        ends: dict[_Position, int] = {}
        dormant_ends: dict[_Position, int] = {}  # `coordinator.offset_retention` limits their number
        pacer = Pacer(_ITEMS_PER_STEP)
        for progress in self._committed():
            lagging = dormant_ends if progress.is_dormant else ends
            lagging.update(self._lagging_positions(progress.topic, progress.offsets))
            if len(ends) >= MAX_TRACKED:
                break
            await pacer.advance(len(progress.offsets))
        self._round += 1
        due: list[_Position] = []
        if ends or dormant_ends:
            self._counted, due = await compute(_plan_round, self._counted, ends, dormant_ends)
        else:
            self._counted = {}
        by_leader: dict[int, list[_Position]] = defaultdict(list)
        for position in due:
            state = self._broker.view.partition(position.topic, position.partition)
            if state is not None and state.leader >= 0:
                by_leader[state.leader].append(position)
        await asyncio.gather(*(self._count_at(leader, subset) for leader, subset in by_leader.items()))

    async def _count_at(self, leader: int, positions: list[_Position]) -> None:
        # Record the round before counting, so that a position whose count fails does not starve the others.
        for position in positions:
            last = self._counted.get(position, _Counted.before_first_count(position))
            self._counted[position] = last._replace(round=self._round)
        if leader == self._broker.config.broker_id:
            await self._count_here(positions)
            return
        # A count travels as a ListOffsets query. The timestamp `COUNT_FROM - start` asks the leader to count from
        # `start`, and the response has the number of records in its timestamp field and the end of the count in its
        # offset field.
        queries = [
            Query(position.topic, position.partition, COUNT_FROM - self._counted[position].start)
            for position in positions
        ]
        rows = await self._list_offsets(leader, queries, MAX_COUNTS)
        for position, row in zip(positions, rows, strict=False):
            if row.error_code is ErrorCode.NONE:
                self._store_count(position, RecordCount(row.timestamp, row.offset))

    async def _count_here(self, positions: list[_Position]) -> None:
        max_batches = batch_limit(len(positions))
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                for position in positions:
                    try:
                        partition = self._broker.partition(position.topic, position.partition)
                        count = await partition.count_records(self._counted[position].start, max_batches)
                        self._store_count(position, count)
                    except KafkaError as error:
                        logger.debug(
                            "cannot count the records of %s-%d: %r", position.topic, position.partition, error
                        )
                    await asyncio.sleep(0)
        except TimeoutError:
            logger.debug("counting records for the lag of groups timed out")

    def _store_count(self, position: _Position, count: RecordCount) -> None:
        # If the count found no record, the next count starts where this one stopped.
        start = self._counted[position].start if count.records else count.end
        self._counted[position] = _Counted(start, count.records, count.end, self._round)

    def _end(self, topic: str, index: int) -> int:
        """Return a partition's high watermark, -1 while it is not known."""
        partition = self._broker.replicas.find(topic, index)
        # The high watermark that a follower last heard is outdated if the partition has no leader.
        if partition is not None and not partition.log.failed and partition.leader_id >= 0:
            end = partition.high_watermark if partition.is_leader else partition.leader_high_watermark
            if end >= 0:
                return end
        return self._remote_ends.get((topic, index), -1)

    async def _fetch_remote_ends(self) -> None:
        """Fetch the high watermarks of partitions without a local replica."""
        broker = self._broker
        if len(broker.view.leases) <= 1:
            return
        wanted: dict[int, set[_Partition]] = defaultdict(set)
        pacer = Pacer(_ITEMS_PER_STEP)
        for progress in self._committed():
            topic = progress.topic
            for index in progress.offsets:
                state = broker.view.partition(topic, index)
                if state is not None and broker.replicas.find(topic, index) is None and state.leader >= 0:
                    wanted[state.leader].add((topic, index))
            await pacer.advance(len(progress.offsets))
        requested = set().union(*wanted.values())
        self._remote_ends = {key: end for key, end in self._remote_ends.items() if key in requested}
        await asyncio.gather(*(self._fetch_ends(leader, sorted(subset)) for leader, subset in wanted.items()))

    async def _fetch_ends(self, leader: int, wanted: list[_Partition]) -> None:
        rows = await self._list_offsets(
            leader, [Query(*key, LATEST) for key in wanted], _PARTITIONS_PER_REQUEST
        )
        for partition, row in zip(wanted, rows, strict=False):
            if row.error_code is ErrorCode.NONE:
                self._remote_ends[partition] = row.offset

    async def _list_offsets(self, leader: int, queries: list[Query], per_request: int) -> list[ResponseRow]:
        """Return the response rows in the order of the queries, as far as the leader responds in time."""
        rows: list[ResponseRow] = []
        link = BrokerLink(leader, self._broker.replication.fetchers.connect)
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                for start in range(0, len(queries), per_request):
                    rows += await list_offsets(link, queries[start : start + per_request])
        except (PeerError, TimeoutError) as error:
            logger.debug("broker %d did not list its offsets: %r", leader, error)
        finally:
            link.close()
        return rows


def _plan_round(
    counted: Mapping[_Position, _Counted],
    ends: Mapping[_Position, int],
    dormant_ends: Mapping[_Position, int],
) -> tuple[dict[_Position, _Counted], list[_Position]]:
    """Return the counts that still apply, and the positions to count next, sorted by topic.

    Dormant positions get only the counts that the others leave over, and only until a count has found a record.
    Abandoned groups would otherwise cause reads of old segments in every round.
    """
    kept = {
        position: count for position, count in counted.items() if position in ends or position in dormant_ends
    }
    candidates = []
    for position, end in {**dormant_ends, **ends}.items():
        count = kept.get(position, _Counted.before_first_count(position))
        is_dormant = position not in ends
        if count.start < end and not (is_dormant and count.records):
            # The oldest count comes first, and then the smallest lag.
            candidates.append((is_dormant, count.round, end - count.start, position))
    chosen = heapq.nsmallest(MAX_COUNTS, candidates)
    return kept, sorted(position for *_, position in chosen)


def _smallest(lags: Mapping[tuple[str, ...], int], limit: int) -> dict[tuple[str, ...], int]:
    return {pair: lags[pair] for pair in heapq.nsmallest(limit, lags, key=lags.__getitem__)}


def largest(rows: Sequence[GroupLag], limit: int) -> list[GroupLag]:
    """Return at most `limit` rows to report, the largest lag first.

    A group that has lost or skipped records often has no lag left, so a choice by lag alone would hide it. Up to half of
    the rows are therefore those with the most lost and skipped records, and the rest are those with the largest lag.
    """
    lossy = set(heapq.nlargest(limit // 2, filter(_missed_records, rows), key=_missed_records))
    lagging = heapq.nsmallest(
        limit - len(lossy), (row for row in rows if row not in lossy), _largest_lag_first
    )
    return sorted([*lossy, *lagging], key=_largest_lag_first)


def _missed_records(lag: GroupLag) -> int:
    return (lag.lost or 0) + (lag.skipped or 0)


def _largest_lag_first(lag: GroupLag) -> tuple[int, str, str]:
    return -lag.lag, lag.group, lag.topic
