"""Helpers for log tests: batch builders, a disk with injectable failures, and readers that act as a consumer."""

import asyncio
import errno
import os
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path

from strandline_broker.log.log import Log
from strandline_broker.seams.disk import Buffer, DiskError
from strandline_broker.seams.local_disk import LocalDisk, LocalFile
from strandline_protocol.batch import (
    HEADER,
    HEADER_SIZE,
    LOG_OVERHEAD,
    Record,
    build_batch,
    iter_batches,
    set_crc,
)
from strandline_protocol.compression import Compression, compress
from strandline_protocol.primitives import encode_varint

NOW_MS = 1_700_000_000_000


def make_batch(
    count: int = 1,
    *,
    timestamp: int = NOW_MS,
    size: int = 10,
    producer: tuple[int, int, int] | None = None,
    compression: Compression = Compression.NONE,
    base_offset: int = 0,
    epoch: int = -1,
    key: bytes | None = b"k",
    transactional: bool = False,
) -> bytearray:
    """Return a produced batch.

    `producer` is (id, epoch, first sequence). Timestamps increase by one unless they are -1.
    """
    producer_id, producer_epoch, sequence = producer or (-1, -1, -1)
    step = 0 if timestamp < 0 else 1
    return bytearray(
        build_batch(
            [
                Record(timestamp=timestamp + step * index, key=key, value=b"v" * size)
                for index in range(count)
            ],
            base_offset=base_offset,
            leader_epoch=epoch,
            compression=compression,
            producer_id=producer_id,
            producer_epoch=producer_epoch,
            base_sequence=sequence,
            transactional=transactional,
        )
    )


@cache
def _smallest_records(count: int, *, has_keys: bool) -> bytes:
    rest = b"\0\1\0" if has_keys else b"\1\1\0"
    deltas = map(encode_varint, range(count))
    return b"".join(b"%c\0\0%b%b" % (2 * (5 + len(delta)), delta, rest) for delta in deltas)


def many_records(
    count: int,
    compression: Compression = Compression.ZSTD,
    *,
    record: bytes | None = None,
    has_keys: bool = True,
) -> bytearray:
    """Return a produced batch that repeats `record`, or else has the smallest possible records."""
    payload = compress(compression, record * count if record else _smallest_records(count, has_keys=has_keys))
    batch = bytearray(HEADER_SIZE) + payload
    size = len(batch) - LOG_OVERHEAD
    HEADER.pack_into(
        batch, 0, 0, size, -1, 2, 0, int(compression), count - 1, NOW_MS, NOW_MS, -1, -1, -1, count
    )
    set_crc(batch)
    return batch


class FailingFile(LocalFile):
    """A file that raises the failures that are set on its disk."""

    __slots__ = ("disk",)

    disk: FailingDisk

    def append(self, buffers: Sequence[Buffer]) -> int:
        total = sum(map(len, buffers))
        if self.disk.room is not None:
            if total > self.disk.room:
                super().append([b"".join(buffers)[: self.disk.room]])
                self.disk.room = 0
                raise DiskError(errno.ENOSPC, os.strerror(errno.ENOSPC), self.path)
            self.disk.room -= total
        return super().append(buffers)

    def pwrite(self, data: Buffer, offset: int) -> None:
        if self.disk.room is not None and offset + len(data) - self.size() > self.disk.room:
            raise DiskError(errno.ENOSPC, os.strerror(errno.ENOSPC), self.path)
        super().pwrite(data, offset)

    def truncate(self, length: int) -> None:
        if self.disk.fail_truncate:
            raise DiskError(errno.EIO, os.strerror(errno.EIO), self.path)
        super().truncate(length)

    def datasync(self) -> None:
        self.disk.synced.append(self.path)
        self.disk.before_sync(self.path)
        if self.disk.fail_sync:
            raise DiskError(errno.EIO, os.strerror(errno.EIO), self.path)
        super().datasync()


class FailingDisk(LocalDisk):
    """A disk with `room` free bytes (None for unlimited), whose truncations and syncs fail on demand."""

    __slots__ = ("before_sync", "fail_sync", "fail_truncate", "room", "synced")

    def __init__(self, root: str | Path) -> None:
        super().__init__(root)
        self.room: int | None = None
        self.fail_truncate = False
        self.fail_sync = False
        self.synced: list[str] = []
        self.before_sync: Callable[[str], None] = lambda _: None

    def open(self, path: str, *, create: bool = False) -> FailingFile:
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT if create else 0)
        file = FailingFile(os.open(self._path(path), flags, 0o640), path, self._open_descriptors)
        file.disk = self
        return file


def append(log: Log, *batches: bytearray, epoch: int = 0, now_ms: int = NOW_MS) -> None:
    """Stage and commit an append."""
    for batch in batches:
        log.stage(memoryview(batch), epoch, now_ms)
    log.write_staged()


def offset_for_timestamp(log: Log, timestamp_ms: int, upper_offset: int) -> tuple[int, int, int] | None:
    """Run a timestamp lookup to completion."""
    return asyncio.run(log.offset_for_timestamp(timestamp_ms, upper_offset))


def max_timestamp(log: Log, upper_offset: int) -> tuple[int, int, int] | None:
    """Run a lookup of the largest timestamp to completion."""
    return asyncio.run(log.max_timestamp(upper_offset))


def read_all(log: Log, max_bytes: int = 1 << 20, start: int | None = None) -> bytes:
    """Read the whole log as a consumer would."""
    offset = log.start_offset if start is None else start
    parts: list[bytes] = []
    while (found := log.read(offset, max_bytes, log.end_offset, min_one_batch=True)) is not None:
        data = found.read()
        assert len(data) == len(found) > 0
        count = 0
        for position, header in iter_batches(data):
            assert header.next_offset > offset
            offset = header.next_offset
            count = position + header.size
        assert count == len(data), "a read ended within a batch"
        parts.append(data)
    assert offset == log.end_offset
    return b"".join(parts)


def offsets(log: Log) -> list[tuple[int, int]]:
    """Return (base offset, last offset) of every batch that a consumer sees."""
    return [(header.base_offset, header.last_offset) for _, header in iter_batches(read_all(log))]


OpenLog = Callable[..., Log]
