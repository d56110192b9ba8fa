"""Helpers for coordinator tests: a loop with a manual clock, a scripted shard, and a leader partition on a real log."""

import asyncio
import heapq
import itertools
import random
from collections.abc import Awaitable, Callable, Hashable, Iterable, Mapping
from pathlib import Path
from typing import Any

from tests.harness.replica.managers import table_of
from tests.harness.replica.support import lead_alone, state_of
from tests.virtual.manual_clock import ManualClock

from strandline_broker.coordinator.loading import OffsetAlignments
from strandline_broker.coordinator.runtime import CoordinatorRuntime
from strandline_broker.coordinator.slot import Slot
from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.machine import Effects
from strandline_broker.problems import Problems
from strandline_broker.replica.partition import Alignment, FlushMode, Partition
from strandline_broker.seams.local_disk import LocalDisk
from strandline_cluster.model import ReplicaRef
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode

TOPIC = "__consumer_offsets"
NOW_MS = 1_700_000_000_000


class FakeHandle:
    """The timer handle that `call_at` returns."""

    def __init__(self, at: float) -> None:
        self.at = at
        self.cancelled = False

    def cancel(self) -> None:
        self.cancelled = True


class FakeLoop:
    """The timer interface of an event loop. `advance` moves its clock."""

    def __init__(self) -> None:
        self.now = 0.0
        self.armed = 0
        self._numbers = itertools.count()
        self._queue: list[tuple[float, int, FakeHandle, Callable[[], None]]] = []

    def time(self) -> float:
        return self.now

    def call_at(self, at: float, callback: Callable[[], None]) -> FakeHandle:
        self.armed += 1
        handle = FakeHandle(at)
        heapq.heappush(self._queue, (at, next(self._numbers), handle, callback))
        return handle

    def advance(self, seconds: float) -> None:
        end = self.now + seconds
        while self._queue and self._queue[0][0] <= end:
            at, _, handle, callback = heapq.heappop(self._queue)
            self.now = max(self.now, at)
            if not handle.cancelled:
                callback()
        self.now = end


class FakeTicket:
    """A waiting request that records every response it receives."""

    def __init__(self, name: str = "") -> None:
        self.name = name
        self.answers: list[Any] = []

    def respond(self, body: Mapping[str, Any]) -> None:
        self.answers.append(body)

    def reject(self, code: ErrorCode) -> None:
        self.answers.append(code)


class FakeShard:
    """A shard that records its inputs and returns the effects that the test scripts."""

    def __init__(self) -> None:
        self.replayed: list[tuple[bytes, bytes | None, int]] = []
        self.ended: list[tuple[int, bool]] = []
        self.committed: list[object] = []
        self.failed: list[tuple[object, ErrorCode]] = []
        self.fired: list[tuple[Hashable, int]] = []
        self.waiting: list[FakeTicket] = []
        self.on_loaded = Effects()
        self.on_failed = Effects()
        self.on_committed = Effects()
        self.unloaded = 0

    def replay(
        self, key: bytes, value: bytes | None, *, offset: int, timestamp_ms: int, producer_id: int = -1
    ) -> None:
        if key == b"bad":
            raise ValueError("bad record")
        self.replayed.append((key, value, offset))

    def replay_end_transaction(self, producer_id: int, *, committed: bool) -> None:
        self.ended.append((producer_id, committed))

    def loaded(self, now_ms: int) -> Effects:
        return self.on_loaded

    def unload(self) -> list[FakeTicket]:
        self.unloaded += 1
        return self.waiting

    def on_timer(self, key: Hashable, now_ms: int) -> Effects:
        self.fired.append((key, now_ms))
        return Effects()

    def append_committed(self, token: object, now_ms: int) -> Effects:
        self.committed.append(token)
        effects, self.on_committed = self.on_committed, Effects()
        return effects

    def append_failed(self, token: object, error: ErrorCode, now_ms: int) -> Effects:
        self.failed.append((token, error))
        effects, self.on_failed = self.on_failed, Effects()
        return effects


type Lacking = "Callable[[Slot[FakeShard]], Awaitable[Iterable[tuple[bytes, bytes]]]]"


class Bench:
    """A coordinator runtime on partition 0 of the internal topic. The test decides when the log is synced."""

    def __init__(
        self, directory: Path, *, disk: LocalDisk | None = None, lacking: Lacking | None = None
    ) -> None:
        """`lacking` supplies the records that only the bucket has for the shard, if there is a bucket."""
        self.disk = disk if disk is not None else LocalDisk(directory)
        self.clock = ManualClock(wall_ms=NOW_MS)
        self.log = Log.open(self.disk, f"{TOPIC}-0", LogConfig(), now_ms=NOW_MS, clean=False)
        self.partition = Partition(TOPIC, bytes(16), 0, self.log, FlushMode.FSYNC, self.log.synced_end)
        self.shards: list[FakeShard] = []
        self.sync_requests = 0
        self.log.request_sync = self._request_sync
        self.problems = Problems(lambda: NOW_MS)
        self.active: list[int] = []
        self.replicas = table_of(self.partition)
        self.runtime: CoordinatorRuntime[FakeShard] = CoordinatorRuntime(
            TOPIC,
            self._make,
            replicas=self.replicas,
            problems=self.problems,
            clock=self.clock,
            loop=asyncio.get_running_loop(),
            run_blocking=_blocking,
            commit_timeout_ms=5000,
            on_active=lambda slot: self.active.append(slot.partition.index),
            alignments=None if lacking is None else self._alignments(lacking),
        )

    def _alignments(self, lacking: Lacking) -> OffsetAlignments[FakeShard]:
        return OffsetAlignments(
            lacking,
            clock=self.clock,
            loop=asyncio.get_running_loop(),
            rng=random.Random(1),
        )

    def _make(self) -> FakeShard:
        self.shards.append(FakeShard())
        return self.shards[-1]

    def _request_sync(self, log: Log) -> None:
        assert log is self.log
        self.sync_requests += 1

    @property
    def shard(self) -> FakeShard:
        """The newest shard."""
        return self.shards[-1]

    def lead(self, epoch: int) -> None:
        """Become the leader in `epoch`."""
        lead_alone(self.partition, epoch)
        self.runtime.reconcile()

    def lead_recovering(self, epoch: int, *, min_isr: int = 1) -> None:
        """Become the leader of a recovering partition in `epoch`, or change its `min_isr`."""
        state = state_of((0, 1), epoch=epoch, recovering=True)
        self.partition.lead(ReplicaRef(0, 1), state, min_isr, 0.0, alignment=Alignment.OFFSETS)
        self.runtime.reconcile()

    def resign(self) -> None:
        self.partition.resign(1, self.partition.leader_epoch + 1)
        self.runtime.reconcile()

    def sync(self) -> None:
        """Sync the log, as the flusher does."""
        work = self.log.begin_sync()
        if work is None:
            return
        work.run()
        if self.log.finish_sync(work):
            self.partition.synced()
        else:
            self.partition.sync_failed()

    def fill(
        self, count: int, *, batch_size: int = 100, key: bytes = b"k", compact_keys: bool = False
    ) -> None:
        """Write records as if an earlier leader had written them."""
        for first in range(0, count, batch_size):
            size = min(batch_size, count - first)
            records = [
                Record(timestamp=NOW_MS, key=key + b"%d" % (first + i), value=b"v") for i in range(size)
            ]
            self.append(build_batch(records, base_offset=self.log.end_offset, leader_epoch=0))
        self.sync()

    def append(self, batch: bytes) -> None:
        self.log.append_follower(memoryview(bytearray(batch)))

    async def until(self, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(10):
            while not condition():
                await asyncio.sleep(0.001)

    async def settle(self) -> None:
        """Run all callbacks that are due."""
        for _ in range(4):
            await asyncio.sleep(0)

    def write(self, ticket: FakeTicket, token: object = "token", *records: bytes) -> None:
        """Make the shard append records, and respond to `ticket` when they are committed."""
        effects = Effects(
            records=[(record, b"v") for record in records or (b"k",)],
            committed=[(ticket, {"done": token})],
            token=token,
        )
        self.runtime.run(self.runtime.slot(0), lambda shard, now_ms: effects)


async def _blocking(work: Callable[[], object]) -> object:
    return await asyncio.get_running_loop().run_in_executor(None, work)
