"""Loads are limited and take turns, and a connection waits for records that were evicted after their fetch."""

import asyncio
import errno
from functools import partial

import pytest
from tests.harness.net.manual_stream import LIMITS, ManualLoop, PieceStream
from tests.harness.net.support import ScriptedHandler, frame
from tests.virtual.seams import SimPool
from tests.virtual.sim_disk import SimDisk
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.log.disk import cold_reads
from strandline_broker.log.disk.cold_reads import READ_THREADS, ColdReads
from strandline_broker.net.connection import Connection, Hub, Listener
from strandline_broker.net.metrics import NetMetrics
from strandline_protocol.file_range import FileRange


def evicted(*sizes):
    """Return a disk, its `ColdReads`, and evicted files of these sizes. A step of a load takes a second."""
    disk = SimDisk()
    files = [disk.open(str(number), create=True) for number in range(len(sizes))]
    for file, size in zip(files, sizes, strict=True):
        file.append([b"x" * size])
    disk.evict()
    reads = ColdReads(disk)
    reads.start(SimPool(asyncio.get_running_loop(), lambda: 1.0, READ_THREADS))
    return disk, reads, files


def test_a_small_load_overtakes_large_ones_and_readers_over_the_limit_are_served(monkeypatch):
    monkeypatch.setattr(cold_reads, "MAX_LOADS", 5)

    async def scenario():
        _, reads, files = evicted(*[2 << 20] * 4, 100, 100, 100)
        readers = [
            asyncio.create_task(reads.run(partial(reads.require_range, file, 0, file.size())))
            for file in files
        ]
        await asyncio.sleep(0.5)
        assert (reads.pending, len(reads.awaited())) == (5, READ_THREADS)
        done, _ = await asyncio.wait(readers, return_when=asyncio.FIRST_COMPLETED)
        assert done == {readers[4]}
        await asyncio.gather(*readers)
        assert all(file.is_cached(0, file.size()) for file in files)

    run_on_virtual_time(scenario())


class SlowReader(PieceStream):
    is_full = True
    writer = None

    def set_writer(self, callback):
        self.writer = callback

    def sendfile(self, file, offset, count):
        if self.is_full:
            raise BlockingIOError
        assert file.is_cached(offset, count)
        return self.send([file.pread(count, offset)])


@pytest.mark.parametrize("fails", [False, True])
async def test_a_response_to_a_slow_reader_waits_for_evicted_records(fails):
    disk, reads, (file,) = evicted(100_000)
    loop, handler, stream = ManualLoop(), ScriptedHandler(), SlowReader([frame(b"p\x01")])
    hub = Hub(loop, handler, LIMITS, NetMetrics(), lambda _: None, reload=reads.reload)
    Connection(hub, stream, Listener("TEST")).start()
    stream.feed(loop)
    handler.pendings[0][0].complete_now([FileRange(file, 0, 100_000)])
    if fails:
        disk.fail_next("load", errno.EIO)
    loop.now, stream.is_full = 30.0, False
    stream.writer()
    assert (stream.writer, stream.sent) == (None, b"")
    await asyncio.sleep(2)
    stream.writer()
    assert (stream.closed, len(stream.sent)) == (fails, 0 if fails else 100_000)
