"""Moves batches from the source's leaders to the target's.

`Records` is the copy loop of a mirror. It appends only to a *verified* partition, for which `resume` has found where
the target's log ends and has checked that the source's log continues it. A *chunk* is the run of batches from one fetch
that is appended to one partition.

The loop starts all work that is due, and then sleeps until more is due or until the event `Mirror.work` is set. Every
task sets that event when it ends. A partition is `busy` while a task works on it, and goes through these states:

    unverified ──resume──▶ verified ──fetch──▶ append ──▶ verified        any failure ──▶ unverified, after a backoff

Each source broker has at most one fetch in flight, and its partitions take turns. A partition is not fetched again until
its append has ended, nor while its target broker has too many appends in flight. That limits memory, and a slow partition
or broker delays no other. A fetch does not wait for new records, because it would delay partitions that become ready.

A target broker throttles only the connection that carried an append. The copier has several connections, so it delays
its appends to that broker itself, and sends them one at a time in their order until a response has no throttle. Its
checkpoints and a promotion's queries continue.
"""

import asyncio
import contextlib
import math
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine
from typing import Any, Final

from strandline_client.kafka.errors import RequestError, ResponseError
from strandline_client.kafka.model import FetchPosition
from strandline_client.reading.fetch import Batches, Damaged, Failed, Fetched, fetch_from
from strandline_client.reading.history import INCOMPLETE_MS
from strandline_protocol.append_mirrored import MAX_PARTITIONS, AppendMirroredRequest, MirroredResult
from strandline_protocol.errors import ErrorCode
from strandline_workers.mirror import rules
from strandline_workers.mirror.errors import Side, problem_of
from strandline_workers.mirror.resume import resume
from strandline_workers.mirror.state import Mirror, Partition
from strandline_workers.mirror.status import Problem, Reason

FETCH_BYTES: Final = 4 << 20
_APPENDS_PER_BROKER: Final = 3
_RESUMES_PER_BROKER_PAIR: Final = 2
_APPEND_TIMEOUT_MS: Final = 5000
# The time between fetches of a partition that has just had records, and of one that had none.
_ACTIVE_POLL_S: Final = 0.1
_IDLE_POLL_S: Final = 0.5
_UNWATCHED_S: Final = 5.0
"""A topic without an id is verified again after this time without a fetch, because it may have been created again."""
# The topic setting that the user must raise for each of these errors.
_TOO_LARGE: Final = {
    ErrorCode.MESSAGE_TOO_LARGE: "max.message.bytes",
    ErrorCode.RECORD_LIST_TOO_LARGE: "segment.bytes",
}


class Records:
    """Schedules the work of all partitions."""

    def __init__(
        self, mirror: Mirror, is_paused: Callable[[], bool], on_promoted: Callable[[], None]
    ) -> None:
        """`on_promoted` is called when the target reports that a topic is no longer following."""
        self._mirror = mirror
        self._is_paused = is_paused
        self._on_promoted = on_promoted
        self._tasks = asyncio.TaskGroup()
        self._fetching: set[int] = set()
        """The source brokers that have a fetch in flight."""
        self._appends: defaultdict[int, list[dict[Partition, rules.Chunk]]] = defaultdict(list)
        """The appends that wait or are in flight, by target broker, with the oldest first."""
        self._resumes: Counter[tuple[int, int]] = Counter()
        """The number of running verifications, by source broker and target broker."""

    async def run(self) -> None:
        """Copy until cancelled."""
        mirror = self._mirror
        async with self._tasks:
            while True:
                mirror.work.clear()
                wait_s = _IDLE_POLL_S if self._is_paused() else self._dispatch()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(wait_s):
                        await mirror.work.wait()

    def _dispatch(self) -> float:
        """Start all work that is due, and return the time until more is due."""
        mirror, now = self._mirror, self._mirror.clock.monotonic()
        next_at = now + _IDLE_POLL_S
        fetches: dict[int, list[Partition]] = {}
        for topic in mirror.following():
            if topic.frozen:
                continue
            has_source = topic.source is not None and topic.source_settings is not None
            may_append = mirror.may_append(topic)
            for partition in topic.existing:
                if partition.busy or partition.is_complete:
                    continue
                if not has_source and partition.copied is not None:
                    continue  # Without a source, the only work is to read the target's end once.
                if partition.due_at > now:
                    next_at = min(next_at, partition.due_at)
                    continue
                source = mirror.source.leader(partition.source_key).broker
                target = mirror.target.leader(partition.key).broker
                lacks_topic_id = topic.source is not None and not any(topic.source.id)
                if lacks_topic_id and now > partition.continued_at + _UNWATCHED_S:
                    partition.verified_epoch = None
                if partition.verified_epoch is None:
                    if self._resumes[source, target] < _RESUMES_PER_BROKER_PAIR:
                        self._resumes[source, target] += 1
                        self._start([partition], self._resume(partition, (source, target)))
                    continue
                has_room = len(self._appends[target]) < _APPENDS_PER_BROKER
                if may_append and has_room and source not in self._fetching:
                    fetches.setdefault(source, []).append(partition)
        for broker, partitions in fetches.items():
            partitions.sort(key=lambda partition: partition.served_at)
            del partitions[MAX_PARTITIONS:]
            self._fetching.add(broker)
            self._start(partitions, self._fetch(broker, partitions))
        return max(next_at - now, 0.001)

    def _start(self, partitions: list[Partition], work: Coroutine[Any, Any, None]) -> None:
        for partition in partitions:
            partition.busy = True
        self._tasks.create_task(work).add_done_callback(lambda _: self._mirror.work.set())

    async def _resume(self, partition: Partition, brokers: tuple[int, int]) -> None:
        await resume(self._mirror, partition)
        self._resumes[brokers] -= 1
        partition.busy = False

    async def _fetch(self, broker: int, partitions: list[Partition]) -> None:
        """Fetch from one source broker, and start an append for each target broker that gets batches."""
        mirror, sent_at = self._mirror, self._mirror.clock.monotonic()
        positions = _fetch_positions(partitions)
        has_backlog = any(
            (partition.latest_source_end or 0) > at.offset for partition, at in positions.items()
        )
        results = {}
        if positions:
            results = await fetch_from(
                mirror.source, broker, positions.values(), FETCH_BYTES, has_backlog=has_backlog
            )
        self._fetching.remove(broker)
        for partition in partitions:
            partition.busy = False
        # A large response may have had no room for some partitions. Those are fetched again without the usual pause.
        fetched_bytes = sum(len(result.data) for result in results.values() if isinstance(result, Batches))
        is_full = fetched_bytes >= FETCH_BYTES // 4
        appends: dict[tuple[int, bool], dict[Partition, rules.Chunk]] = {}
        for partition, position in positions.items():
            result = results[position.key]
            chunk = self._next_chunk(partition, position.offset, result, sent_at, is_full=is_full)
            if chunk is not None:
                # Partitions that must wait for a checkpoint get their own request.
                route = mirror.target.leader(partition.key).broker, _needs_checkpoint(partition)
                appends.setdefault(route, {})[partition] = chunk
                partition.appending = True
        for (target, _), chunks in appends.items():
            self._appends[target].append(chunks)
            self._start(list(chunks), self._deliver(target, chunks))

    def _next_chunk(
        self, partition: Partition, offset: int, result: Fetched, sent_at: float, *, is_full: bool
    ) -> rules.Chunk | None:
        """Record what a fetch response reports about a partition, and return the batches to append, if there are any.

        `offset` is the offset that was fetched. `is_full` is whether the response is so large that other partitions may
        have left no room for this one.
        """
        clock, topic = self._mirror.clock, partition.topic
        now, target_end = clock.monotonic(), partition.copied or 0
        if isinstance(result, Failed):
            if result.error.code is ErrorCode.CORRUPT_MESSAGE:
                partition.fail(rules.damaged(partition.name, offset, result.error.code.name), now)
            else:
                self._fail([partition], result.error)
            return None
        log = result.log
        if log is None or topic.source is None or not self._mirror.may_append(topic):
            partition.due_at = _next_tick(now, _IDLE_POLL_S)
            return None
        partition.observe_source(log.high_watermark, sent_at, clock)
        partition.source_stable, partition.continued_at = log.stable_end, now
        # The log start in a response can be newer than its records, and must not move the next fetch past them.
        partition.deleted_below = min(log.log_start, offset)
        partition.source_start = max(partition.source_start, partition.deleted_below)
        chunk = None
        if isinstance(result, Batches):
            chunk = rules.take_batches(partition.name, result.data, target_end, partition.state.cut)
        elif isinstance(result, Damaged):
            chunk = rules.unreadable(partition.name, offset, result.cause)
        elif target_end < offset and offset == log.high_watermark:
            # The source's log is empty, and starts after the target's end.
            end = offset if partition.state.cut is None else min(offset, partition.state.cut)
            chunk = rules.Chunk(rules.filler(end) if target_end else b"", end)
        if chunk is None:
            if offset >= log.high_watermark:
                partition.succeed(_next_tick(now, _IDLE_POLL_S))
                partition.served_at = now
            elif not is_full:
                partition.due_at = _next_tick(now, _ACTIVE_POLL_S)
            return None
        if target_end == 0:
            # The first pass begins. An empty target has no record that a missing tombstone would have deleted.
            first_offset = partition.state.first_offset
            partition.state = partition.state._replace(
                complete_ms=partition.state.observed_ms,
                first_offset=offset if first_offset is None else first_offset,
            )
        elif isinstance(chunk, rules.Chunk):
            problem = self._check_tombstones(partition, chunk)
            if problem is not None:
                partition.fail(problem, now)
                return None
        if isinstance(chunk, Problem):
            partition.fail(chunk, now)
            return None
        if chunk.is_empty and offset < chunk.end < min(log.high_watermark, partition.state.cut or math.inf):
            # More batches follow these empty ones, so the next append covers them.
            partition.empty_until = chunk.end
            return None
        if chunk.epoch is not None and chunk.epoch != partition.state.epoch:
            partition.state = partition.state._replace(epoch=chunk.epoch, epoch_start=chunk.epoch_start)
        partition.served_at = now
        return chunk

    def _check_tombstones(self, partition: Partition, chunk: rules.Chunk) -> Problem | None:
        """Record that a tombstone may be missing in a chunk. Return the problem, unless a topic copy allows that."""
        state, copy, now_ms = partition.state, self._mirror.spec.copy, self._mirror.clock.now_ms()
        if copy and copy.restored_id:
            return None  # No cleaner runs in the source, however long the copy takes.
        problem = rules.check_tombstones(
            partition.name, chunk.first_gap, state.complete_ms, now_ms, partition.topic.settings
        )
        if problem and copy and copy.allow_incomplete:
            partition.state = state._replace(tombstone_gap=state.tombstone_gap or chunk.first_gap)
            return None
        if problem:
            partition.state = state._replace(complete_ms=INCOMPLETE_MS)
        return problem

    async def _deliver(self, broker: int, chunks: dict[Partition, rules.Chunk]) -> None:
        """Append or discard chunks, and release their partitions. A discarded chunk is fetched again."""
        if await self._wait_for_turn(broker, chunks):
            await self._append(broker, chunks)
        self._appends[broker].remove(chunks)
        for partition in chunks:
            partition.busy = partition.appending = False

    async def _wait_for_turn(self, broker: int, chunks: dict[Partition, rules.Chunk]) -> bool:
        """Return True once the broker's throttle permits this append, or False if one of its topics must get no records.

        A throttle can last minutes, and a promotion waits for every chunk of its topics.
        """
        mirror, topics = self._mirror, {partition.topic for partition in chunks}
        while broker in mirror.throttled_until:
            if self._is_paused() or not all(mirror.may_append(topic) for topic in topics):
                return False
            is_oldest = self._appends[broker][0] is chunks
            if is_oldest and mirror.clock.monotonic() >= mirror.throttled_until[broker]:
                return True
            await asyncio.sleep(_ACTIVE_POLL_S)
        return True

    async def _append(self, broker: int, chunks: dict[Partition, rules.Chunk]) -> None:
        """Append chunks on one target broker, after saving the checkpoints that must precede them."""
        mirror, partitions = self._mirror, list(chunks)
        for partition in partitions:
            try:
                if _needs_checkpoint(partition) and partition.verified_epoch is not None:
                    await mirror.save(partition.topic)
            except RequestError as error:
                self._fail([other for other in partitions if other.topic is partition.topic], error)
        chunks = {
            partition: chunk
            for partition, chunk in chunks.items()
            if partition.verified_epoch is not None and mirror.may_append(partition.topic)
        }
        appends = [
            # Only an empty log moves to the source's start. `resume` has decided that any later gap is harmless.
            partition.to_append(
                partition.copied or 0,
                0 if partition.copied else min(partition.source_start, chunk.end),
                chunk.records,
            )
            for partition, chunk in chunks.items()
        ]
        if not appends:
            return
        try:
            response = await mirror.target.append(broker, AppendMirroredRequest(_APPEND_TIMEOUT_MS, appends))
        except RequestError as error:
            self._fail(list(chunks), error)
            return
        mirror.note_throttle(broker, response.throttle_time_ms / 1000)
        for (partition, chunk), result in zip(chunks.items(), response.results, strict=True):
            self._record_append_result(partition, chunk, result)

    def _record_append_result(self, partition: Partition, chunk: rules.Chunk, result: MirroredResult) -> None:
        """Record the result of one partition's append."""
        now = self._mirror.clock.monotonic()
        if result.error_code == ErrorCode.NONE:
            self._mirror.copied_bytes += len(chunk.records)
            # A second copier may have appended more, which this one has not verified.
            partition.observe_target(chunk.end, min(result.last_stable_offset, chunk.end), result.log_start)
            has_backlog = chunk.end < (partition.latest_source_end or 0)
            partition.succeed(now if has_backlog else _next_tick(now, _ACTIVE_POLL_S))
        elif result.error_code == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER:
            # The target's log ends at another offset than expected. The next verification reads that offset.
            partition.fail(None, now)
        elif result.error_code == ErrorCode.POLICY_VIOLATION:
            self._on_promoted()
            partition.fail(
                Problem(Reason.TARGET_UNAVAILABLE, f"{partition.name}: {result.error_message}"), now
            )
        elif result.error_code in _TOO_LARGE:
            message = (
                f"{partition.name}: a batch is too large; raise {_TOO_LARGE[result.error_code]} in the target"
            )
            partition.fail(Problem(Reason.TARGET_REJECTED, message), now)
        else:
            self._fail([partition], ResponseError(Side.TARGET, result))

    def _fail(self, partitions: list[Partition], error: RequestError) -> None:
        mirror = self._mirror
        (mirror.source if error.side is Side.SOURCE else mirror.target).stale.set()
        for partition in partitions:
            partition.fail(problem_of(error, partition.name), mirror.clock.monotonic())


def _fetch_positions(partitions: list[Partition]) -> dict[Partition, FetchPosition]:
    """Return where to fetch each partition that is still verified and still has a source."""
    positions = {}
    for partition in partitions:
        source, epoch = partition.topic.source, partition.verified_epoch
        if source is not None and epoch is not None:
            offset = max(partition.copied or 0, partition.source_start, partition.empty_until)
            positions[partition] = FetchPosition(partition.source_key, source.id, epoch, offset)
    return positions


def _needs_checkpoint(partition: Partition) -> bool:
    """Return whether the checkpoint has a change that must be stored before the next append."""
    saved, state = partition.saved, partition.state
    if saved is None:
        return True
    return (
        saved.epoch != state.epoch
        or saved.cut != state.cut
        or saved.first_offset != state.first_offset
        or saved.tombstone_gap != state.tombstone_gap
    )


def _next_tick(now: float, interval_s: float) -> float:
    """Return the next multiple of an interval, so that waiting partitions share a fetch."""
    return (math.floor(now / interval_s + 0.01) + 1) * interval_s
