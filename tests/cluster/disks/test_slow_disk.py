"""On a disk where every call that may block takes 200 ms, only the requests that depend on such a call wait."""

import asyncio
from collections import Counter, deque
from concurrent.futures import Executor
from pathlib import Path

import pytest
from tests.harness.brokers import machines
from tests.harness.brokers.in_process import now, until
from tests.harness.brokers.raw_client import FETCH_V, PRODUCE_V, batch, fetch, produce, row, values
from tests.harness.brokers.trio import TOPIC, ask, trio
from tests.harness.tiered.tiered_trio import CONFIG, local_starts, texts
from tests.virtual.loop import VirtualLoop, process_on_event_loop, run_as_thread
from tests.virtual.memory_store import MemoryStore
from tests.virtual.seams import SimFuture
from tests.virtual.sim_disk import BLOCKING, SimDisk
from tests.virtual.virtual_run import run_with_processes

from strandline_broker.log.disk.changes import FileChanges
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

CALL_S = 0.2


class SlowDiskLoop(VirtualLoop):
    """Charges the time of a disk call to its caller: the whole event loop stops, or one thread reports later."""

    def __init__(self):
        super().__init__()
        self.is_slow = False
        self.job_s = 0.0
        self.calls = Counter()

    def charge(self, operation):
        if self.is_slow and operation in BLOCKING:
            self.calls[operation] += 1
            if process_on_event_loop() is not None:
                self._now += CALL_S
            else:
                self.job_s += CALL_S

    def call_soon_threadsafe(self, callback, *args, context=None):
        return self.call_later(self.job_s, callback, *args, context=context)


class SlowPool(Executor):
    """A thread stays busy for as long as the disk calls of its job take."""

    def __init__(self, loop, threads):
        self._loop, self._free, self._waiting = loop, threads, deque()

    def submit(self, job, /, *args):
        self._waiting.append((SimFuture(), job, args))
        future = self._waiting[-1][0]
        self._start()
        return future

    def _start(self, freed=0):
        self._free += freed
        while self._free and self._waiting:
            self._free -= 1
            self._loop.call_soon(self._run, *self._waiting.popleft())

    def _run(self, future, job, args):
        if future.set_running_or_notify_cancel():
            future.set_result(run_as_thread(job, *args))
        self._loop.call_later(self._loop.job_s, self._start, 1)
        self._loop.job_s = 0.0


async def read_repeatedly(three, broker, delays_s):
    """Send Metadata requests and fetches of a cached record to one broker."""
    client = await three.made.connect(broker)
    metadata = {"topics": None, "allow_auto_topic_creation": False}
    while True:
        started = now()
        assert (await client.ask(ApiKey.METADATA, 4, metadata)).topics
        response = await client.ask(ApiKey.FETCH, FETCH_V, fetch("cached", {0: 0}))
        if row(response).error_code is ErrorCode.NOT_LEADER_OR_FOLLOWER:
            # A disk that is this slow can count as stalled, and a follower outside the ISR serves no consumer.
            assert broker.config.broker_id not in broker.view.partition("cached", 0).isr_ids
        else:
            assert values(row(response)) == [(0, b"cached")]
        delays_s.append(now() - started)
        await asyncio.sleep(0.95 * CALL_S)


async def keep_the_disk_busy(three):
    """Roll, upload and delete segments, create a topic and move a partition."""
    await three.made.create_topic("late", partitions=2, replicas=3)
    async with three.client(three.leader()) as client:
        for number in range(0, 32, 8):
            body = produce(TOPIC, {0: batch(*texts(number, number + 8))}, timeout_ms=25_000)
            assert row(await client.ask(ApiKey.PRODUCE, PRODUCE_V, body)).error_code == 0
    await until(lambda: min(local_starts(three)) >= 16)
    leader_id = three.leader().config.broker_id
    (former,) = set(three.isr()) - {leader_id}
    target = [leader_id, 3 - leader_id - former]
    move = {"name": TOPIC, "partitions": ({"partition_index": 0, "replicas": target},)}
    await ask(three, ApiKey.ALTER_PARTITION_REASSIGNMENTS, 1, {"topics": (move,), "timeout": 5000})
    await until(lambda: set(three.isr()) == set(target))
    await until(lambda: not three.made.disk(former).exists(f"{TOPIC}-0"))
    assert all(broker.replicas.find("late", 1) for broker in three.brokers.values())


def measure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, loop: SlowDiskLoop) -> tuple[float, list[str]]:
    """Return the longest time for a Metadata request and a fetch together, and what the simulated disk reported."""
    step = SimDisk._step
    monkeypatch.setattr(
        SimDisk, "_step", lambda disk, name, path: (loop.charge(name), step(disk, name, path))
    )
    monkeypatch.setattr(machines._Pools, "pool", lambda _, name, threads=1: SlowPool(loop, threads))

    async def scenario(_):
        async with trio(tmp_path, bucket=MemoryStore(), lease_duration_ms="20000") as three:
            await three.made.create_topic(TOPIC, replicas=2, config=CONFIG)
            await three.made.create_topic("cached", replicas=3)
            await three.in_sync(2)
            await until(lambda: all(one.replicas.find("cached", 0) for one in three.brokers.values()))
            copies = {broker: broker.replicas.find("cached", 0) for broker in three.brokers.values()}
            async with three.client(next(one for one in copies if copies[one].is_leader)) as client:
                await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce("cached", {0: batch(b"cached")}))
            await until(lambda: all(copy.high_watermark == 1 for copy in copies.values()))
            loop.is_slow = True
            delays_s = []
            async with asyncio.TaskGroup() as group:
                readers = [group.create_task(read_repeatedly(three, one, delays_s)) for one in copies]
                await keep_the_disk_busy(three)
                for reader in readers:
                    reader.cancel()
        reports = [failure["message"] for failure in loop.failures]
        loop.failures.clear()
        return max(delays_s), reports

    return run_with_processes(scenario, loop)


def test_metadata_and_cached_fetches_do_not_wait_for_the_disk(tmp_path, monkeypatch):
    loop = SlowDiskLoop()
    longest_s, reports = measure(tmp_path, monkeypatch, loop)
    assert reports == []
    assert longest_s < 0.01
    assert set(loop.calls) >= {"create", "datasync", "makedirs", "remove", "rename", "sync_dir", "truncate"}


@pytest.mark.hot_mutant
def test_file_changes_on_the_event_loop_are_reported_and_delay_requests(tmp_path, monkeypatch):
    monkeypatch.setattr(FileChanges, "is_inline", True)
    longest_s, reports = measure(tmp_path, monkeypatch, SlowDiskLoop())
    assert longest_s >= CALL_S
    assert any(f"waits for the disk: create {TOPIC}-0/" in report for report in reports)
