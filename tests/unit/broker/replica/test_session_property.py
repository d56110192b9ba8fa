"""Both ends of a follower's fetch session: after any history, each end soon knows the other's state.

A session sends each value only once. A value that one end ignores or forgets is therefore lost, unless the session sends
it again. The leader's periodic full scan is turned off, because it would hide some of those losses.
"""

import asyncio
import math
import random
import re
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.harness.api.replica_fetch import HEADER_BYTES, NOW_MS, TOPIC_ID, Connection, Leader
from tests.harness.replica.fetcher_bench import records
from tests.harness.replica.managers import key_of, serve
from tests.harness.replica.support import state_of
from tests.virtual.loop import VirtualLoop, simulate
from tests.virtual.sim_disk import SimDisk

import strandline_broker
from strandline_broker.api.fetch_sessions import FetchSessionCache
from strandline_broker.api.handlers import fetch_replica
from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.net.connection import Pending
from strandline_broker.net.peers import PeerError
from strandline_broker.replica.fetcher import FetchSettings, LeaderFetcher
from strandline_broker.replica.partition import FlushMode, Partition
from strandline_cluster.model import ReplicaRef
from strandline_protocol.apis import ApiKey, RequestHeader
from strandline_protocol.fetch import decode_fetch
from strandline_protocol.fetch_tags import CompactionOffsets
from strandline_protocol.file_range import FileRange

LATENCY_S = 0.002


class Link(Connection):
    """A connection from the real fetcher to the real handler."""

    def __init__(self, handler):
        super().__init__()
        self.handler = handler
        self.is_broken = False

    async def request(self, api_key, version, body):
        await asyncio.sleep(LATENCY_S)
        header = RequestHeader(ApiKey.FETCH, version, 1, None, 0)
        response = self.handler.handle(self, header, decode_fetch(memoryview(body), 0, version))
        self.arrival = asyncio.get_running_loop().create_future()
        if isinstance(response, Pending):
            response.attach(self)
        else:
            self.completed(None, response)
        frame = await self.arrival
        await asyncio.sleep(LATENCY_S)
        if self.is_broken:
            raise PeerError("the response was lost")
        return memoryview(bytearray(frame))[HEADER_BYTES:]

    def completed(self, pending, response, send_now=False):
        parts = response if isinstance(response, list | tuple) else [response]
        self.arrival.set_result(
            b"".join(part.read() if isinstance(part, FileRange) else bytes(part) for part in parts)
        )

    def close(self):
        self.handler.connection_lost(self)


class Session:
    """A leader and a follower outside the ISR. Each method that `EVENTS` names changes one partition."""

    EVENTS = (
        "write",
        "write",
        "delete_records",
        "hold",
        "compact",
        "remove_tombstones",
        "elect",
        "diverge",
        "follow_again",
        "reject",
        "disconnect",
    )

    def __init__(self, loop, rng):
        self.loop, self.rng = loop, rng
        self.leader = Leader(rng.choice((1, 1, 3)), in_sync=False)
        self.originals = list(self.leader.partitions.values())
        clock = SimpleNamespace(monotonic=loop.time, now_ms=lambda: NOW_MS)
        self.handler = fetch_replica.ReplicaFetchHandler(
            self.leader.replicas, self.leader.view, FetchSessionCache(rng), clock, loop,
            max_bytes=1 << 20, may_join=lambda keys: None, full_scan_interval_max_s=math.inf,
            note_follower_log=lambda *_: None,
        )  # fmt: skip
        self.fetcher = LeaderFetcher(
            0,
            ReplicaRef(1, 1),
            connect=self._connect,
            settings=FetchSettings(),
            limit=None,
            clock=clock,
            loop=loop,
            rng=rng,
        )
        self.link = Link(self.handler)
        self.copies = [self._open_copy(original.index) for original in self.originals]
        for original, copy in zip(self.originals, self.copies, strict=True):
            self.follow_again(original, copy)

    async def _connect(self, leader_id):
        self.link = Link(self.handler)
        return self.link

    def _open_copy(self, index):
        log = Log.open(SimDisk(), f"t-{index}", LogConfig(), now_ms=NOW_MS, clean=False)

        def change_files():
            log.changes.run(log.changes.added)
            log.changes.finish()

        log.changes.schedule = lambda: self.loop.call_later(LATENCY_S, change_files)
        return Partition("t", TOPIC_ID, index, log, FlushMode.REPLICATED, 0)

    def write(self, original, copy):
        serve(self.leader.replicas, original)
        self.leader.write(original.index)

    def delete_records(self, original, copy):
        original.raise_log_start(original.high_watermark)
        if self.rng.random() < 0.5 and not copy.log.changes.blocks_appends:
            copy.raise_log_start(copy.high_watermark)  # the follower's own retention is faster

    def hold(self, original, copy):
        original.start_tiering().guard_ranges(((1000, self.rng.randrange(1001, 2000)),))

    def compact(self, original, copy, removed_below=0):
        self.write(original, copy)
        offsets = CompactionOffsets(original.log.end_offset, removed_below, 0)
        original.log.compaction.learn(offsets, original.leader_epoch)

    def remove_tombstones(self, original, copy):
        self.compact(original, copy, removed_below=original.log.end_offset + 1)

    def elect(self, original, copy):
        epoch = original.leader_epoch + 1
        state = state_of((0, 1), replicas=(0, 1), epoch=epoch, partition_epoch=epoch)
        original.lead(ReplicaRef(0, 1), state, 1, self.loop.time())
        copy.resign(0, epoch)
        self.fetcher.follow(copy, epoch)

    def diverge(self, original, copy):
        if copy.log.end_offset == original.log.end_offset and not copy.log.changes.blocks_appends:
            batch = records(copy.log.end_offset, original.leader_epoch, b"never committed")
            copy.append_from_leader(memoryview(bytearray(batch)), NOW_MS)
            self.elect(original, copy)

    def follow_again(self, original, copy):
        self.fetcher.unfollow((TOPIC_ID, copy.index))
        copy.resign(0, original.leader_epoch)
        self.fetcher.follow(copy, original.leader_epoch)

    def reject(self, original, copy):
        table = self.leader.replicas
        if key_of(original) in table.open:
            table.remove(key_of(original))
        self.loop.call_later(0.02, serve, table, original)

    def disconnect(self, original, copy):
        self.link.is_broken = True


def state(partition):
    holds = partition.tier.guard.ranges if partition.tier else ()
    return partition.log_start_offset, partition.high_watermark, partition.log.end_offset, holds


async def run_history(loop, seed):
    rng = random.Random(seed)
    session = Session(loop, rng)
    fetching = loop.create_task(session.fetcher.run())
    pairs = list(zip(session.originals, session.copies, strict=True))
    history = [f"seed {seed}"]
    for _ in range(8):
        for event in rng.choices(Session.EVENTS, k=rng.randint(1, 4)):
            history.append(event)
            getattr(session, event)(*rng.choice(pairs))
            if pause_s := rng.choice((0, 0, LATENCY_S / 2, LATENCY_S * 2, 0.1)):
                await asyncio.sleep(pause_s)
        await asyncio.sleep(3)
        for original, copy in pairs:
            assert state(copy) == state(original), history
            assert copy.leader_high_watermark == original.high_watermark, history
            progress = original.leadership.followers[1]
            assert (progress.log_start, progress.log_end) == (
                copy.log_start_offset,
                copy.log.end_offset,
            ), history
    fetching.cancel()
    await asyncio.wait([fetching])


@pytest.mark.parametrize("first_seed", range(0, 120, 30))
def test_each_end_learns_the_state_of_the_other(first_seed, monkeypatch):
    monkeypatch.setattr(fetch_replica, "FULL_SCAN_INTERVAL_S", math.inf)
    # Every fetch scans a partition whose ISR the follower may join, which would also hide losses.
    monkeypatch.setattr(fetch_replica, "MANY_JOINING", 0)
    monkeypatch.setattr(fetch_replica, "JOINING_SCAN_INTERVAL_S", math.inf)
    for seed in range(first_seed, first_seed + 30):
        simulate(lambda loop, seed=seed: run_history(loop, seed), VirtualLoop())


def test_only_the_sessions_module_writes_what_was_sent():
    assignment = re.compile(r"\.sent_\w+(, [\w.]+)* [-+|]?= ")
    sources = (Path(strandline_broker.__file__).parent / "api").rglob("*.py")
    assert [path.name for path in sources if assignment.search(path.read_text())] == ["fetch_sessions.py"]
