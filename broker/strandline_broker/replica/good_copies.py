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
    from strandline_broker.wire.fetch import FetchedPartition

logger = logging.getLogger(__name__)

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
    """A copy of a partition. `broker_id` is -1 for the bucket."""

    def __init__(
        self, partition: Partition, broker_id: int, connect: Callable[[int], Awaitable[PeerConnection]]
    ) -> None:
        self.broker_id = broker_id
        self.name = f"broker {broker_id}" if broker_id >= 0 else "the bucket"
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
            async with asyncio.timeout(_READ_TIMEOUT_S if self.broker_id >= 0 else _BUCKET_TIMEOUT_S):
                data = await (self._fetch(offset) if self.broker_id >= 0 else self._read_bucket(offset))
        except (RemoteCorrupt, NotRemote):
            return Missing.NO_COPY
        except (PeerError, DecodeError, RemoteError, TimeoutError) as error:
            logger.debug("%r: cannot read offset %d from %s: %r", self._partition, offset, self.name, error)
            self.close()
            return Missing.UNAVAILABLE
        if isinstance(data, Missing):
            return data
        return _verified_batches(self._partition.log, memoryview(data), offset) or Missing.NO_COPY

    async def _read_bucket(self, offset: int) -> bytes | memoryview | Missing:
        tier = self._partition.tier
        if tier is None or tier.remote is None:
            return Missing.UNAVAILABLE
        return (
            await tier.remote.read(offset, _READ_BYTES)
            if offset < tier.remote.end_offset
            else Missing.NO_COPY
        )

    async def _fetch(self, offset: int) -> memoryview | Missing:
        partition = self._partition
        follower = (
            partition.leadership.followers.get(self.broker_id) if partition.leadership is not None else None
        )
        if follower is not None and follower.log_end <= offset:
            return Missing.NO_COPY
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
        return Missing.NO_COPY if is_deleted or row.error_code in _NO_COPY_ERRORS else Missing.UNAVAILABLE

    async def _request(self, offset: int) -> FetchedPartition | None:
        partition = self._partition
        if self._connection is None:
            self._connection = await self._connect(self.broker_id)
        body = encode_fetch_request(
            FETCH_VERSION,
            replica_id=_CONSUMER,
            replica_epoch=-1,
            max_wait_ms=_READ_WAIT_MS,
            min_bytes=1,
            max_bytes=_READ_BYTES,
            session_id=0,
            session_epoch=_NO_SESSION,
            topics=[(partition.topic_id, [(partition.index, -1, offset, -1, -1, _READ_BYTES)])],
            forgotten=[],
        )
        response = decode_fetch_response(
            await self._connection.request(ApiKey.FETCH, FETCH_VERSION, body), FETCH_VERSION
        )
        return next((row for _, rows in response.topics for row in rows), None)


def _verified_batches(log: Log, data: memoryview, offset: int) -> list[bytes]:
    """Return the leading batches of `data` that are intact and continue `log` at `offset`."""
    batches: list[bytes] = []
    try:
        for position, header in iter_batches(data):
            batch = data[position : position + header.size]
            # The first batch may begin below `offset`, if the log start lies inside it.
            continues = header.base_offset == offset or (
                offset < header.base_offset <= log.gaps_below
                or (not batches and header.base_offset < offset <= log.start_offset)
            )
            has_epoch = log.epochs.epoch_of(max(header.base_offset, offset)) in (-1, header.leader_epoch)
            if not (
                continues
                and has_epoch
                and header.magic == MAGIC
                and header.last_offset >= offset
                and crc_ok(batch)
            ):
                break
            batches.append(bytes(batch))
            offset = header.next_offset
    except DecodeError:
        pass  # a damaged length hides only the later batches
    return batches


def restored_header(log: Log, damaged: DamagedRange, data: bytes) -> bytes | None:
    """Return the batch in `data` with a correct header, if only the fields outside its checksum are damaged."""
    if not crc_ok(memoryview(data)):
        return None
    header = read_header(data)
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
        missing = Missing.NO_COPY
        for source in sources:
            found = await source.read(offset)
            if not isinstance(found, Missing):
                break
            if found is Missing.UNAVAILABLE:
                missing = found
        else:
            return missing
        names[source.name] = None
        batches += [batch for batch in found if read_header(batch).base_offset < damaged.end_offset]
        offset = read_header(found[-1]).next_offset
    return Replacement(batches, " and ".join(names))


def fitted(batches: list[bytes], damaged_data: bytes) -> bytes | None:
    """Return the batches that replace `damaged_data` exactly, or None if compaction has made the copies differ."""
    if sum(map(len, batches)) != len(damaged_data):
        # The source may still have batches that compaction has removed here.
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
        found = await source.read(start_offset)
        if isinstance(found, Missing):
            return False
        start_offset = read_header(found[-1]).next_offset
    return True
