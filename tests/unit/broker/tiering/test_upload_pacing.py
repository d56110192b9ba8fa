"""An upload leaves the CPU and the GIL to producers."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from uuid import UUID

import pytest
from tests.harness.replica.tiered_support import KEYS, LoopClock, led, sealed
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.log.integrity import verify
from strandline_broker.log.state import producer_history
from strandline_broker.tiering import uploader
from strandline_tiered.protocol.messages import Upload


def upload_all(partition, segments, max_uploads=4, pause=lambda _: None):
    async def run():
        ids = (UUID(int=number) for number in range(len(segments)))
        up = uploader.SegmentUploader(
            MemoryStore(),
            executor=ThreadPoolExecutor(),
            clock=LoopClock(),
            new_id=lambda: next(ids),
            max_uploads=max_uploads,
            bytes_per_second=0,
            pause=pause,
        )
        await asyncio.gather(
            *(up.upload(partition, KEYS, Upload(segment.base_offset, segment)) for segment in segments)
        )

    run_with_virtual_threads(run())


@pytest.mark.parametrize(("max_uploads", "delays_s"), [(4, [0, 0.1, 0.2]), (1, [0, 0, 0])])
def test_segments_are_read_in_turn_unless_there_is_a_backlog(monkeypatch, max_uploads, delays_s):
    partition, read_at, checksum = led(), [], uploader.ChecksummedLog

    def timed(source):
        read_at.append(asyncio.get_running_loop().time())
        return checksum(source)

    monkeypatch.setattr(uploader, "ChecksummedLog", timed)
    monkeypatch.setattr(uploader, "SPACING_BYTES_PER_S", 10 * partition.log.segments[0].size)
    upload_all(partition, sealed(partition)[:3], max_uploads)
    assert [time - read_at[0] for time in read_at] == pytest.approx(delays_s, abs=0.02)


@pytest.mark.parametrize(
    ("segments", "max_uploads", "max_pauses", "expected"),
    [(1, 4, 9, 2), (1, 4, 1, 1), (2, 4, 9, 2), (3, 1, 9, 0)],
    ids=["in both reads", "limited", "not while the second waits", "no free slot"],
)
def test_an_upload_pauses_only_while_it_is_alone(monkeypatch, segments, max_uploads, max_pauses, expected):
    partition, pauses = led(), []
    monkeypatch.setattr(uploader, "PAUSE_EVERY_BYTES", partition.log.segments[0].size)
    monkeypatch.setattr(uploader, "SPACING_BYTES_PER_S", 10 * partition.log.segments[0].size)
    monkeypatch.setattr(uploader, "MAX_PAUSES", max_pauses)
    upload_all(partition, sealed(partition)[:segments], max_uploads, pauses.append)
    assert pauses == [uploader.PAUSE_S] * expected


def test_the_newest_sealed_segment_is_not_replayed(monkeypatch):
    replayed = []
    monkeypatch.setattr(producer_history, "replay_segment", lambda *batch: replayed.append(batch))
    partition = led()
    upload_all(partition, sealed(partition)[-1:])
    assert replayed == []


def test_the_verification_of_small_batches_shares_the_gil(monkeypatch):
    pauses = []
    monkeypatch.setattr(verify, "time", SimpleNamespace(sleep=pauses.append))
    partition = led(110, segment_bytes=30_000)
    (segment,) = sealed(partition)
    upload_all(partition, [segment])
    assert len(pauses) >= 3
