"""A leader and a follower connection on a manual clock, for tests of replica Fetch requests."""

import itertools
import random
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast
from uuid import UUID

from tests.harness.replica.managers import serve, table_of, view_of
from tests.harness.replica.support import state_of
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import SimDisk

from strandline_broker.api.fetch_sessions import FetchSessionCache
from strandline_broker.api.handlers.fetch_replica import (
    HIGH_WATERMARK_DELAY_MS,
    ReplicaFetchHandler,
)
from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.net.connection import Pending
from strandline_broker.replica.partition import FlushMode, Partition
from strandline_cluster.model import SLICE_SIZE, ReplicaRef
from strandline_protocol.apis import ApiKey, RequestHeader
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode
from strandline_protocol.fetch import decode_fetch
from strandline_protocol.fetch_client import FetchedPartition, decode_fetch_response, encode_fetch_request
from strandline_protocol.file_range import FileRange
from strandline_protocol.produce import ProduceResult, new_result

TOPIC_ID = bytes(15) + b"t"
VERSION = 17
NOW_MS = 1_700_000_000_000
BATCH = bytes(build_batch([Record(value=bytes(1000), timestamp=NOW_MS)]))
HEADER_BYTES = 4 + 4 + 1
MAX_WAIT_MS = 500


class Timer:
    def __init__(self, at: float, run: Callable[[], None]) -> None:
        self.at = at
        self.run = run
        self.cancelled = False

    def when(self) -> float:
        return self.at

    def cancel(self) -> None:
        self.cancelled = True


class ManualLoop:
    """An event loop that reads its time from a manual clock."""

    def __init__(self, clock: ManualClock) -> None:
        self._clock = clock
        self._soon: list[Callable[[], None]] = []
        self.timers: list[Timer] = []

    def time(self) -> float:
        return self._clock.monotonic()

    def call_soon(self, call: Callable[..., None], *arguments: Any) -> None:
        self._soon.append(lambda: call(*arguments))

    def call_at(self, at: float, call: Callable[..., None], *arguments: Any) -> Timer:
        timer = Timer(at, lambda: call(*arguments))
        self.timers.append(timer)
        return timer

    def call_later(self, delay: float, call: Callable[..., None], *arguments: Any) -> Timer:
        return self.call_at(self.time() + delay, call, *arguments)

    def turn(self, seconds: float = 0.0) -> None:
        """Run the callbacks that are due, advance the clock, and run those that have become due."""
        self._run_soon()
        self._clock.advance(seconds)
        while timer := next((timer for timer in self.timers if timer.at <= self.time() + 1e-9), None):
            self.timers.remove(timer)
            if not timer.cancelled:
                timer.run()
        self._run_soon()

    def _run_soon(self) -> None:
        while self._soon:
            calls, self._soon = self._soon, []
            for call in calls:
                call()


class Limit:
    """A throttle that delays everything by `waits_s`."""

    waits_s = 0.0

    def wait_s(self, partition: Partition, broker_id: int, now: float) -> float:
        return self.waits_s

    def max_fetch_bytes(self, partition: Partition, broker_id: int, usual: int) -> int:
        return usual

    def count_bytes(self, partition: Partition, broker_id: int, byte_count: int, now: float) -> None:
        """Do nothing, because this throttle keeps no statistics."""


class _RecordingHandler(ReplicaFetchHandler):
    """Records which partitions are scanned."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.looked_at: list[int] = []

    def _find_and_watch(self, feed, target):
        self.looked_at.append(target.index)
        return super()._find_and_watch(feed, target)


class Leader:
    """Broker 0, which leads `count` partitions. Broker 1 replicates all of them, and is in their ISRs if `in_sync`."""

    def __init__(
        self,
        count: int,
        *,
        in_sync: bool = True,
        slots: int = 10,
        max_bytes: int = 1 << 20,
        limit: Limit | None = None,
    ) -> None:
        self.clock = ManualClock(wall_ms=NOW_MS)
        self.loop = ManualLoop(self.clock)
        states = [state_of((0, 1), (1, 1))] * min(count, SLICE_SIZE)
        self.view = view_of(*states, topic_id=UUID(bytes=TOPIC_ID))
        self.replicas = table_of(view=self.view)
        self.partitions: dict[int, Partition] = {}
        self.woken = 0
        self._in_sync = in_sync
        self._disk = SimDisk()
        for index in range(count):
            self.open(index)
        self.handler = _RecordingHandler(
            self.replicas,
            self.view,
            FetchSessionCache(random.Random(1), slots=slots),
            self.clock,
            cast("Any", self.loop),
            max_bytes=max_bytes,
            may_join=self._wake,
            note_follower_log=lambda *_: None,
            limit=cast("Any", limit),
        )

    def _wake(self, _: object) -> None:
        self.woken += 1

    def open(self, index: int) -> Partition:
        log = Log.open(self._disk, f"t-{index}", LogConfig(), now_ms=NOW_MS, clean=False)
        partition = Partition("t", TOPIC_ID, index, log, FlushMode.REPLICATED, 0)
        members = ((0, 1), (1, 1)) if self._in_sync else ((0, 1),)
        partition.lead(ReplicaRef(0, 1), state_of(*members, replicas=(0, 1)), 1, self.clock.monotonic())
        self.partitions[index] = partition
        serve(self.replicas, partition)
        return partition

    def write(self, index: int) -> None:
        partition = self.partitions[index]
        partition.stage(cast("Any", Waiter()), new_result(0), memoryview(bytearray(BATCH)), NOW_MS)
        partition.write_staged()


class Waiter:
    acks = -1
    waits_below_min_isr = False

    def partition_done(self, row: ProduceResult) -> None:
        """Accept the result of an append."""


class Connection:
    listener = SimpleNamespace(internal=True, name="B")
    _ids = itertools.count(1)

    def __init__(self) -> None:
        self.id = next(self._ids)


class Follower:
    """Broker 1 on one connection. `fetch` sends incremental requests, and `rows` holds the rows of the last response."""

    def __init__(self, leader: Leader) -> None:
        self.leader = leader
        self.connection = cast("Any", Connection())
        self.ends = dict.fromkeys(leader.partitions, 0)
        self.changed = set(self.ends)
        self.session = (0, 0)
        self.rows: dict[int, FetchedPartition] | None = None
        self.waiting: Pending | None = None

    def fetch(self, *, forgotten: tuple[int, ...] = (), max_bytes: int = 1 << 20) -> None:
        """Send a fetch. `rows` is None until the response arrives."""
        assert self.waiting is None
        session_id, epoch = self.session
        entries = [
            (index, 1, self.ends[index], 1 if self.ends[index] else -1, 0, 1 << 20)
            for index in sorted(self.changed)
        ]
        self.changed = set()
        body = encode_fetch_request(
            VERSION, replica_id=1, replica_epoch=1, max_wait_ms=MAX_WAIT_MS, min_bytes=1, max_bytes=max_bytes,
            session_id=session_id, session_epoch=epoch, topics=[(TOPIC_ID, entries)] if entries else [],
            forgotten=[(TOPIC_ID, list(forgotten))] if forgotten else [],
        )  # fmt: skip
        header = RequestHeader(ApiKey.FETCH, VERSION, 1, None, 0)
        self.rows = None
        self.leader.handler.looked_at.clear()
        answer = self.leader.handler.handle(
            self.connection, header, decode_fetch(memoryview(body), 0, VERSION)
        )
        if isinstance(answer, Pending):
            self.waiting = answer
        else:
            self._take(answer)

    def turn(self, seconds: float = 0.0) -> dict[int, FetchedPartition] | None:
        """Let the leader run. Return the rows of the response, or None while the fetch is pending."""
        self.leader.loop.turn(seconds)
        if self.waiting is not None and self.waiting.done:
            waiting, self.waiting = self.waiting, None
            self._take(waiting.response)
        return self.rows

    def _take(self, response: Any) -> None:
        parts = response if isinstance(response, list | tuple) else [response]
        data = b"".join(part.read() if isinstance(part, FileRange) else bytes(part) for part in parts)
        decoded = decode_fetch_response(memoryview(bytearray(data))[HEADER_BYTES:], VERSION)
        assert decoded.error_code == 0, ErrorCode(decoded.error_code).name
        epoch = self.session[1]
        self.session = (decoded.session_id, epoch + 1 if decoded.session_id else 0)
        self.rows = {row.index: row for _, rows in decoded.topics for row in rows}
        for index, row in self.rows.items():
            if len(row.records):
                self.ends[index] += len(row.records) // len(BATCH)
            if not row.error_code:
                self.changed.add(index)
        if not decoded.session_id:
            self.changed = set(self.ends)

    def settle(self) -> None:
        """Fetch until the follower has caught up, and leave one fetch pending."""
        for _ in range(10):
            if self.waiting is None:
                self.fetch()
            if self.turn(HIGH_WATERMARK_DELAY_MS / 1000) is None:
                return
        raise AssertionError("there is always something new")


def settled(leader: Leader) -> Follower:
    follower = Follower(leader)
    follower.settle()
    return follower
