"""Reads the records of a damaged range from a good copy: this volume, another replica or the bucket.

Replicas store identical batches, so the replacement of a range has exactly its size unless compaction has changed one of
the copies. Other replicas are read with a consumer's Fetch request (KIP-392), which every version serves and which returns
only committed records. Each batch must have a valid checksum and the leader epoch that this log has for its offset, which
proves that it is the record that was damaged.
"""

from __future__ import annotations

import asyncio
import logging
import struct
from enum import Enum
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.errors import DecodeError, ErrorCode
from strandline_broker.log.damage import MAX_BATCH_BYTES
from strandline_broker.net.peers import PeerError
from strandline_broker.replica.fetcher import FETCH_VERSION
from strandline_broker.replica.remote import NotRemote, RemoteCorrupt, RemoteError
from strandline_broker.wire.apis import ApiKey
from strandline_broker.wire.batch import (
    CRC_OFFSET,
    HEADER_SIZE,
    LOG_OVERHEAD,
    MAGIC,
    crc_ok,
    iter_batches,
    read_header,
)
from strandline_broker.wire.fetch import decode_fetch_response, encode_fetch_request

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from strandline_broker.log.damage import DamagedRange
    from strandline_broker.log.log import Log
    from strandline_broker.net.peers import PeerConnection
    from strandline_broker.replica.partition import Partition
    from strandline_broker.wire.batch import BatchHeader
    from strandline_broker.wire.fetch import FetchedPartition

logger = logging.getLogger(__name__)

BUCKET: Final = -1
"""The `broker_id` of the source that reads from the bucket."""
_READ_BYTES: Final = 1 << 20
_READ_TIMEOUT_S: Final = 10.0
_BUCKET_TIMEOUT_S: Final = 60.0
"""Long enough for the largest batch with the smallest cache, which fetches one chunk at a time."""
_READ_WAIT_MS: Final = 2000
"""How long the other broker may wait for the records to be committed, or for its read from the bucket."""
_CONSUMER: Final = -1
_NO_SESSION: Final = -1
_BEYOND_ANY_LOG: Final = 1 << 62
_UNCHECKED_FIELDS: Final = struct.Struct(">qiib")
"""The fields of a batch that its checksum does not cover: base offset, length, leader epoch and magic byte."""
_NO_COPY_ERRORS: Final = (
    ErrorCode.KAFKA_STORAGE_ERROR,
    ErrorCode.CORRUPT_MESSAGE,
    ErrorCode.OFFSET_OUT_OF_RANGE,
)


class Missing(Enum):
    """Why a source has returned no batch."""

    UNAVAILABLE = "unavailable"
    """The source may have a good copy."""
    NO_COPY = "no copy"
    """The source lacks the batch, or its copy is damaged too."""


class Replacement(NamedTuple):
    """Verified batches for a damaged range, and the names of their sources."""

    batches: list[bytes]
    sources: str


class Source:
    """A copy of a partition, on another broker or in the `BUCKET`."""

    def __init__(
        self, partition: Partition, broker_id: int, connect: Callable[[int], Awaitable[PeerConnection]]
    ) -> None:
        self.broker_id = broker_id
        self.is_bucket = broker_id == BUCKET
        self.name = "the bucket" if self.is_bucket else f"broker {broker_id}"
        self.is_unavailable = False
        """Whether the last read has returned `Missing.UNAVAILABLE`."""
        self._partition = partition
        self._connect = connect
        self._connection: PeerConnection | None = None

    def close(self) -> None:
        """Close the connection, if there is one."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    async def read(self, offset: int) -> list[bytes] | Missing:
        """Return the verified batches from `offset` on, as far as one read goes."""
        result = await self._read(offset)
        self.is_unavailable = result is Missing.UNAVAILABLE
        return result

    async def _read(self, offset: int) -> list[bytes] | Missing:
        try:
            if self.is_bucket:
                async with asyncio.timeout(_BUCKET_TIMEOUT_S):
                    data = await self._read_bucket(offset)
            else:
                async with asyncio.timeout(_READ_TIMEOUT_S):
                    data = await self._fetch(offset)
        except (RemoteCorrupt, NotRemote):
            return Missing.NO_COPY
        except (PeerError, DecodeError, RemoteError, TimeoutError) as error:
            logger.debug("%r: cannot read offset %d from %s: %r", self._partition, offset, self.name, error)
            self.close()
            return Missing.UNAVAILABLE
        if isinstance(data, Missing):
            return data
        batches = _verified_batches(self._partition.log, memoryview(data), offset)
        if not batches:
            return Missing.NO_COPY
        return batches

    async def _read_bucket(self, offset: int) -> bytes | memoryview | Missing:
        tier = self._partition.tier
        if tier is None or tier.remote is None:
            return Missing.UNAVAILABLE
        if offset >= tier.remote.end_offset:
            return Missing.NO_COPY
        return await tier.remote.read(offset, _READ_BYTES)

    async def _fetch(self, offset: int) -> memoryview | Missing:
        """Read from another broker. If it returns no records, decide whether it may still have a good copy."""
        partition = self._partition
        leadership = partition.leadership
        follower = leadership.followers.get(self.broker_id) if leadership is not None else None
        if follower is not None and follower.log_end <= offset:
            return Missing.NO_COPY  # the follower has not copied this batch
        row = await self._request(offset)
        if row is None:
            return Missing.UNAVAILABLE
        if len(row.records):
            return row.records
        if row.error_code == ErrorCode.KAFKA_STORAGE_ERROR:
            # A log that cannot be opened may be intact. It returns this error for every offset.
            beyond = await self._request(_BEYOND_ANY_LOG)
            if beyond is None or beyond.error_code == ErrorCode.KAFKA_STORAGE_ERROR:
                return Missing.UNAVAILABLE
        # A follower that has deleted its copy of tiered records redirects to the leader.
        is_deleted = not row.error_code and partition.is_leader and offset < row.high_watermark
        if is_deleted or row.error_code in _NO_COPY_ERRORS:
            return Missing.NO_COPY
        return Missing.UNAVAILABLE

    async def _request(self, offset: int) -> FetchedPartition | None:
        partition = self._partition
        if self._connection is None:
            self._connection = await self._connect(self.broker_id)
        # The current leader epoch, the last fetched epoch and the log start are -1, which means unknown.
        entry = (partition.index, -1, offset, -1, -1, _READ_BYTES)
        body = encode_fetch_request(
            FETCH_VERSION,
            replica_id=_CONSUMER,
            replica_epoch=-1,
            max_wait_ms=_READ_WAIT_MS,
            min_bytes=1,
            max_bytes=_READ_BYTES,
            session_id=0,
            session_epoch=_NO_SESSION,
            topics=[(partition.topic_id, [entry])],
            forgotten=[],
        )
        response_body = await self._connection.request(ApiKey.FETCH, FETCH_VERSION, body)
        response = decode_fetch_response(response_body, FETCH_VERSION)
        for _, rows in response.topics:
            for row in rows:
                return row
        return None


def _verified_batches(log: Log, data: memoryview, offset: int) -> list[bytes]:
    """Return the leading batches of `data` that are intact and continue `log` at `offset`."""
    batches: list[bytes] = []
    try:
        for position, header in iter_batches(data):
            batch = data[position : position + header.size]
            if not _continues_log(log, header, offset, is_first=not batches):
                break
            if header.magic != MAGIC or not crc_ok(batch):
                break
            batches.append(bytes(batch))
            offset = header.next_offset
    except DecodeError:
        pass  # a damaged length hides only the later batches
    return batches


def _continues_log(log: Log, header: BatchHeader, offset: int, *, is_first: bool) -> bool:
    """Return whether a batch has the offsets and the leader epoch that `log` expects of the next batch at `offset`."""
    if header.last_offset < offset:
        return False
    expected_epoch = log.epochs.epoch_of(max(header.base_offset, offset))
    if expected_epoch not in (-1, header.leader_epoch):
        return False
    if header.base_offset > offset:
        return header.base_offset <= log.gaps_below  # compaction may have removed the offsets in between
    if header.base_offset < offset:
        return is_first and offset <= log.start_offset  # the log start may lie inside the first batch
    return True


def restored_header(log: Log, damaged: DamagedRange, data: bytes) -> bytes | None:
    """Return the batch in `data` with a correct header, if only the fields outside its checksum are damaged."""
    if not crc_ok(memoryview(data)):
        return None
    header = read_header(data)
    # If the batch fills the damaged offsets, only one base offset is possible. Otherwise the stored one must fit.
    last_base_offset = damaged.end_offset - header.last_offset_delta - 1
    base_offset = damaged.first_offset if damaged.first_offset == last_base_offset else header.base_offset
    epoch = log.epochs.epoch_of(max(base_offset, log.start_offset))  # no epoch is kept below the log start
    if epoch < 0 or not damaged.first_offset <= base_offset <= last_base_offset:
        return None
    return _UNCHECKED_FIELDS.pack(base_offset, len(data) - LOG_OVERHEAD, epoch, MAGIC) + data[CRC_OFFSET:]


async def read_replacement(damaged: DamagedRange, sources: Sequence[Source]) -> Replacement | Missing:
    """Collect the batches of a range, each from the first source that has a good copy of it.

    The result is incomplete if it is too large for a repair in place.
    """
    batches: list[bytes] = []
    names: dict[str, None] = {}
    offset = damaged.first_offset
    while offset < damaged.end_offset and sum(map(len, batches)) <= MAX_BATCH_BYTES:
        read = await _read_from_any(sources, offset)
        if isinstance(read, Missing):
            return read
        names[read.sources] = None
        batches += [batch for batch in read.batches if read_header(batch).base_offset < damaged.end_offset]
        offset = read_header(read.batches[-1]).next_offset
    return Replacement(batches, " and ".join(names))


async def _read_from_any(sources: Sequence[Source], offset: int) -> Replacement | Missing:
    """Read from the first source that has a good copy. The result is NO_COPY only if every source says so."""
    reason = Missing.NO_COPY
    for source in sources:
        batches = await source.read(offset)
        if not isinstance(batches, Missing):
            return Replacement(batches, source.name)
        if batches is Missing.UNAVAILABLE:
            reason = Missing.UNAVAILABLE
    return reason


def fitted(batches: list[bytes], damaged_data: bytes) -> bytes | None:
    """Return the batches that replace `damaged_data` exactly, or None if compaction has made the copies differ."""
    if sum(map(len, batches)) != len(damaged_data):
        # The source may still have batches that compaction has removed here. Keep the batches that are
        # recognizable in the damaged bytes, by either their offset and length or the rest of their header.
        batches = [
            batch
            for batch in batches
            if batch[:LOG_OVERHEAD] in damaged_data or batch[CRC_OFFSET:HEADER_SIZE] in damaged_data
        ]
    data = b"".join(batches)
    return data if data and len(data) == len(damaged_data) else None


async def has_whole_log(source: Source, start_offset: int, end_offset: int) -> bool:
    """Return whether a source has a good copy of every batch in `[start_offset, end_offset)`."""
    while start_offset < end_offset:
        batches = await source.read(start_offset)
        if isinstance(batches, Missing):
            return False
        start_offset = read_header(batches[-1]).next_offset
    return True
