"""Finds intact records with which `replica.repair` can overwrite a damaged range of a log.

A *good copy* is an undamaged instance of the same batches. It can come from two places:

- The damaged bytes themselves, if only header fields that can be computed again are wrong (`restored_header`).
- A `Source`, which is another replica or the bucket. `read_replacement` collects the batches from the sources.

Replicas store identical batches, so the replacement normally has exactly the size of the damaged range. The sizes differ
only if compaction has changed one of the copies, and `fitted` handles that case.

Other replicas are read with a consumer's Fetch request (KIP-392), because brokers of every version serve it, and because
it returns only committed records. Each batch must have a valid checksum, and the leader epoch that this log has for the
batch's offset. An offset and a leader epoch identify a record, so this proves that the batch is the one that was damaged.
"""

import asyncio
import logging
import struct
from enum import Enum
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.log.integrity.damage import MAX_BATCH_BYTES, DamagedRange
from strandline_broker.net.peers import PeerConnection, PeerError
from strandline_broker.replica.fetcher import FETCH_VERSION
from strandline_broker.replica.remote import NotRemote, RemoteCorrupt, RemoteError
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import (
    CRC_OFFSET,
    HEADER_SIZE,
    LOG_OVERHEAD,
    MAGIC,
    BatchHeader,
    crc_ok,
    iter_batches,
    read_header,
)
from strandline_protocol.errors import DecodeError, ErrorCode
from strandline_protocol.fetch_client import FetchedPartition, decode_fetch_response, encode_fetch_request

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from strandline_broker.log.log import Log
    from strandline_broker.replica.partition import Partition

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
"""The replica id that marks a Fetch request as a consumer's."""
_NO_SESSION: Final = -1
"""The session epoch that tells the other broker not to create a fetch session."""
_BEYOND_ANY_LOG: Final = 1 << 62
"""An offset that no log reaches. A fetch at this offset tests whether a log is usable without reading any records."""
_UNCHECKED_FIELDS: Final = struct.Struct(">qiib")
"""The fields of a batch that its checksum does not cover: base offset, length, leader epoch and magic byte."""
_NO_COPY_ERRORS: Final = (
    ErrorCode.KAFKA_STORAGE_ERROR,
    ErrorCode.CORRUPT_MESSAGE,
    ErrorCode.OFFSET_OUT_OF_RANGE,
)
"""The errors with which a broker reports that its batch is damaged too, or that it does not have the offset."""


class Missing(Enum):
    """Why a source has returned no batch. The difference matters, because records are lost only if no source has them."""

    UNAVAILABLE = "unavailable"
    """The source cannot be read now. It may still have a good copy, so a later attempt may succeed."""
    NO_COPY = "no copy"
    """The source lacks the batch, or its copy is damaged too."""


class Replacement(NamedTuple):
    """Verified batches for a damaged range, and the names of their sources."""

    batches: list[bytes]
    sources: str


class Source:
    """A place from which a partition's batches can be read: another broker, or the bucket if `broker_id` is `BUCKET`.

    The first read from a broker opens a connection, so the caller must `close` the source.
    """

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
        except RemoteCorrupt, NotRemote:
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
            # This error has two meanings. Either the batch is damaged there too, or the whole log is unusable for now and
            # may be intact. Only in the second case does an offset that has no batch return the same error.
            beyond = await self._request(_BEYOND_ANY_LOG)
            if beyond is None or beyond.error_code == ErrorCode.KAFKA_STORAGE_ERROR:
                return Missing.UNAVAILABLE
        # The follower has committed this offset, but sent neither records nor an error. It has deleted its local copy of
        # records that are in the bucket, and redirects consumers to the leader, which is this broker.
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
    """Repair a batch without another copy, if only the fields outside its checksum are damaged. Otherwise return None.

    `data` is the content of the damaged range. A valid checksum proves that it is one batch with intact records. The base
    offset, length, leader epoch and magic byte can then be derived from the range and from the log's epochs.
    """
    if not crc_ok(memoryview(data)):
        return None
    header = read_header(data)
    # This is the highest base offset at which the batch still ends within the range. If it equals the start of the range,
    # no other base offset is possible. Otherwise the stored base offset is used, provided that it fits.
    last_base_offset = damaged.end_offset - header.last_offset_delta - 1
    base_offset = damaged.first_offset if damaged.first_offset == last_base_offset else header.base_offset
    epoch = log.epochs.epoch_of(max(base_offset, log.start_offset))  # no epoch is kept below the log start
    if epoch < 0 or not damaged.first_offset <= base_offset <= last_base_offset:
        return None
    return _UNCHECKED_FIELDS.pack(base_offset, len(data) - LOG_OVERHEAD, epoch, MAGIC) + data[CRC_OFFSET:]


async def read_replacement(damaged: DamagedRange, sources: Sequence[Source]) -> Replacement | Missing:
    """Collect the batches of a damaged range, each from the first source that has a good copy of it.

    If some batch cannot be read from any source, the result is the reason. Reading stops once the batches exceed
    `MAX_BATCH_BYTES`, which is the most that a repair overwrites in place, so a larger result may be incomplete.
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
