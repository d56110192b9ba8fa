"""Damage on the volume, in transit and in uploaded indexes, and the cost of an upload backlog."""

import asyncio
import itertools
import random

import pytest
from tests.harness.replica.tiered_support import KEYS, NOW_MS, archived, in_bucket, led, sealed, uploader
from tests.virtual.async_plugin import run_with
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.log.housekeeping.retention import apply_retention
from strandline_broker.log.producers import decode
from strandline_broker.log.state import producer_history
from strandline_broker.replica.remote import RemoteUnavailable
from strandline_broker.tiering import uploader as uploader_module
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_broker.tiering.uploader import FileSource, GuardedFile, SegmentUploader
from strandline_protocol.batch import read_header
from strandline_protocol.errors import KafkaError
from strandline_tiered.formats.segment_object import ChecksummedLog, build, parse_trailer
from strandline_tiered.protocol.messages import Upload
from strandline_tiered.reading.segment_check import WrongIndex, check_deeply
from strandline_tiered.stores.object_store import PIECE_BYTES, PartsSource, pieces

pytestmark = run_with(run_with_virtual_threads)


def flipped(data, position, mask=1):
    return data[:position] + bytes([data[position] ^ mask]) + data[position + 1 :]


def flip_in_file(segment, path, position):
    segment.disk.write_atomic(path, flipped(segment.disk.read_bytes(path), position))
    segment.forget_files()


@pytest.mark.parametrize(
    "position", [7, 11, 15, 16, 100], ids=["offset", "length", "epoch", "magic", "record"]
)
async def test_a_damaged_segment_is_reported_and_not_uploaded(position):
    partition, store = led(), MemoryStore()
    segment = partition.log.segments[0]
    flip_in_file(segment, segment.path, position)
    with pytest.raises(KafkaError):
        await uploader(store).upload(partition, KEYS, Upload(0, sealed(partition)[0]))
    assert segment.damage
    assert store.objects == {}


async def test_earlier_segments_may_be_deleted_while_a_damaged_segment_is_verified(monkeypatch):
    partition, store = led(), MemoryStore()
    log, wanted, verify = partition.log, sealed(partition)[-1], uploader_module.verify_segment
    segment = log.segments[-2]
    flip_in_file(segment, segment.path, 100)
    with pytest.raises(KafkaError):
        await uploader(store).upload(partition, KEYS, Upload(wanted.base_offset, wanted))
    start = segment.damage[-1].end_offset

    async def delete_and_verify(*args):
        log.advance_start(start)
        await log.changes.wait()
        apply_retention(log, NOW_MS, log.end_offset)
        await log.changes.wait()
        assert log.segments[0] is segment
        return await verify(*args)

    monkeypatch.setattr(uploader_module, "verify_segment", delete_and_verify)
    entry = await uploader(store).upload(partition, KEYS, Upload(start, wanted))
    assert entry.end_offset == log.active.base_offset
    await check_deeply(store, KEYS, entry, BatchCheck)


async def test_damage_after_the_verification_fails_the_upload():
    partition = led()

    class Late(MemoryStore):
        async def put(self, key, content, *, if_absent=False):
            inode = partition.log.segments[0].file._inode
            inode.data[100] ^= 1
            return await super().put(key, content)

    store = Late()
    with pytest.raises(KafkaError, match="since it was first read"):
        await uploader(store).upload(partition, KEYS, Upload(0, sealed(partition)[0]))
    assert store.objects == {}


@pytest.mark.parametrize("bad_reads", [{0}, {1}, {2}, {0, 1}, {0, 2}, {1, 2}, {0, 1, 2}], ids=str)
def test_a_disk_that_misreads_intermittently_never_damages_an_upload(monkeypatch, bad_reads):
    """An upload reads its segment for the checksums, for the verification and for the request."""

    async def test():
        partition, store, reads = led(), MemoryStore(), itertools.count()
        segment = partition.log.segments[0]
        pread = type(segment.file).pread

        def misread(file, length, offset):
            data = pread(file, length, offset)
            is_whole = file is segment.file and length == segment.size
            return flipped(data, 100) if is_whole and next(reads) in bad_reads else data

        monkeypatch.setattr(SegmentUploader, "_position_of", first_position)
        monkeypatch.setattr(type(segment.file), "pread", misread)
        with pytest.raises(KafkaError):
            await uploader(store).upload(partition, KEYS, Upload(0, sealed(partition)[0]))
        assert store.objects == {}

    async def first_position(*args):
        return 0  # the search for it would read the segment once more

    run_with_virtual_threads(test())


def test_a_guarded_file_checks_exactly_the_range_of_the_upload():
    disk, data = led().log.disk, random.Random(0).randbytes(3 * PIECE_BYTES)
    disk.write_atomic("segment", data)
    file, start, end = disk.open("segment"), 100, len(data) - 100
    content = ChecksummedLog(FileSource(file, end - start, start))
    guarded = GuardedFile(file, start, content)
    edges = (0, start, start + 1, start + PIECE_BYTES, start + PIECE_BYTES + 1, end, len(data) + 1)
    for low, high in itertools.combinations(edges, 2):
        assert guarded.pread(high - low, low) == data[low:high]
    for position in (start - 1, end - 1, end):
        file.pwrite(bytes([data[position] ^ 1]), position)
    guarded = GuardedFile(file, start, content)
    assert guarded.pread(start + 1, 0) == flipped(data, start - 1)[: start + 1]
    assert guarded.pread(1, end) == bytes([data[end] ^ 1])
    with pytest.raises(OSError, match="has changed"):
        guarded.pread(2, end - 1)


def test_an_object_is_read_back_if_the_store_checks_no_checksum():
    class Careless(MemoryStore):
        async def put(self, key, content, *, if_absent=False):
            self.objects[key] = flipped(b"".join(pieces(content)), 100)
            return False

    async def test():
        partition = led()
        with pytest.raises(RemoteUnavailable, match="the stored object is damaged"):
            await uploader(Careless()).upload(partition, KEYS, Upload(0, sealed(partition)[0]))

    run_with_virtual_threads(test())


async def test_a_damaged_local_index_is_not_uploaded():
    partition, store = led(), MemoryStore()
    segment = partition.log.segments[0]
    flip_in_file(segment, segment.offset_index.path, 3)
    entry = (await archived(partition, store)).parts[0]
    await check_deeply(store, KEYS, entry, BatchCheck, with_indexes=True)


@pytest.mark.parametrize(
    ("index", "position", "mask"),
    [("offset_index", 3, 8), ("offset_index", 6, 1), ("time_index", 4, 0x80), ("time_index", 11, 16)],
)
async def test_a_wrong_index_of_an_earlier_version_hides_no_record(index, position, mask):
    store = MemoryStore()
    remote = await in_bucket(led(segment_bytes=3000), store)
    entry = remote.manifest.parts[0]
    data = store.objects[entry.key(KEYS)]
    trailer = parse_trailer(data, len(data))
    wrong = trailer.companions._replace(
        **{index: flipped(getattr(trailer.companions, index), position, mask)}
    )
    built = build(trailer.footer.info, PartsSource([data[: entry.log_bytes]]), wrong)
    await store.put(entry.key(KEYS), built)
    for offset in range(entry.end_offset):
        first = read_header(await remote.read(offset, 1))
        assert first.base_offset <= offset <= first.last_offset
        assert (await remote.offset_for_timestamp(NOW_MS + 1000 * offset, 1000)).offset == offset
    with pytest.raises(WrongIndex):
        await check_deeply(store, KEYS, entry, BatchCheck, with_indexes=True)


def test_a_backlog_replays_each_batch_once(monkeypatch):
    replayed = []
    replay_segment = producer_history.replay_segment

    def counted(producers, segment, *arguments):
        replayed.extend(header.base_offset for _, header in segment.headers())
        replay_segment(producers, segment, *arguments)

    monkeypatch.setattr(producer_history, "replay_segment", counted)

    async def test():
        partition, store = led(120), MemoryStore()
        partition.log.snapshots.remove_all()
        up, uploads = uploader(store), [Upload(segment.base_offset, segment) for segment in sealed(partition)]
        for entry in await asyncio.gather(*(up.upload(partition, KEYS, upload) for upload in uploads)):
            data = store.objects[entry.key(KEYS)]
            (producer,) = decode(parse_trailer(data, len(data)).companions.producers)
            assert producer.last_offset == entry.end_offset - 1
        assert 30 < len(replayed) < 1.5 * len(set(replayed))

    run_with_virtual_threads(test())
