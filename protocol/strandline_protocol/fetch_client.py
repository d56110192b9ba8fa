"""The follower's codec for Fetch, versions 15 to 18. It encodes requests and decodes responses.

`fetch` describes the messages, and has the leader's side. Received records are slices of the response buffer, and
share its lifetime and writability.

Some fields matter only to consumers or KRaft: isolation level, aborted transactions, preferred replicas, snapshots and
endpoints. A follower sends the schema's default for them and skips them in responses.

Source: Apache Kafka, `FetchRequest.json`, `FetchResponse.json`.
"""

from collections.abc import Sequence
from typing import Final, final

from librt.strings import BytesWriter, read_i16_be, read_i32_be, read_i64_be, write_i32_be, write_i64_be

from strandline_protocol.errors import DecodeError, EncodeError
from strandline_protocol.fetch import REPLICA_STATE_BYTES, REPLICA_STATE_TAG, FetchPartition
from strandline_protocol.fetch_tags import (
    COMPRESSION_OFFER,
    SEAL_TAG,
    TIER_TAG,
    CompactionOffsets,
    LocalStart,
    SealRequest,
    TierUpdate,
    encode_partition_offsets,
    read_partition_tags,
)
from strandline_protocol.primitives import MALFORMED, NO_TAGS, UUID_BYTES, encode_compact_string
from strandline_protocol.reader import Reader
from strandline_protocol.writer import UNENCODABLE, write_length, write_topic_id

FIRST_FOLLOWER_VERSION: Final = 15
LAST_FOLLOWER_VERSION: Final = 18
_READ_UNCOMMITTED: Final = 0


@final
class FetchedPartition:
    """One partition of a Fetch response, as a follower sees it."""

    __slots__ = (
        "compaction",
        "diverging",
        "error_code",
        "high_watermark",
        "index",
        "leader",
        "log_start_offset",
        "records",
        "tier",
    )

    def __init__(
        self, index: int, error_code: int, high_watermark: int, log_start_offset: int, records: memoryview
    ) -> None:
        self.index = index
        self.error_code = error_code
        self.high_watermark = high_watermark
        self.log_start_offset = log_start_offset
        self.records = records
        """Whole batches, possibly followed by a partial one. Empty if there are no records."""
        self.diverging: tuple[int, int] | None = None
        """If the logs diverge, the (epoch, end offset) of the last epoch that the leader and the follower may share."""
        self.leader: tuple[int, int] | None = None
        """The (broker id, epoch) of the current leader, if the responding broker is not the leader."""
        self.tier: TierUpdate | None = None
        """The tiering state of a tiered partition, if the leader has an update for this follower."""
        self.compaction: CompactionOffsets | None = None
        """Present if the leader's offsets changed, and always with records from the compacted part of its log."""


@final
class FetchResponse:
    """A decoded Fetch response: topics in the leader's order, each with its id of 16 bytes."""

    __slots__ = ("error_code", "session_id", "topics")

    def __init__(
        self, error_code: int, session_id: int, topics: list[tuple[bytes, list[FetchedPartition]]]
    ) -> None:
        self.error_code = error_code
        self.session_id = session_id
        self.topics = topics


def encode_fetch_request(
    version: int,
    *,
    replica_id: int,
    replica_epoch: int,
    max_wait_ms: int,
    min_bytes: int,
    max_bytes: int,
    session_id: int,
    session_epoch: int,
    topics: list[tuple[bytes, list[FetchPartition]]],
    forgotten: list[tuple[bytes, list[int]]],
    rack_id: str = "",
    local_starts: Sequence[LocalStart] = (),
    seals: Sequence[SealRequest] = (),
    accepts_compression: bool = False,
) -> bytes:
    """Return the body of a Fetch request, of version 15 to 18; topics are named by their ids of 16 bytes.

    Raises EncodeError.
    """
    if not FIRST_FOLLOWER_VERSION <= version <= LAST_FOLLOWER_VERSION:
        raise EncodeError(_describe_wrong_version(version))
    out = BytesWriter()
    try:
        write_i32_be(out, max_wait_ms)
        write_i32_be(out, min_bytes)
        write_i32_be(out, max_bytes)
        out.append(_READ_UNCOMMITTED)
        write_i32_be(out, session_id)
        write_i32_be(out, session_epoch)
        write_length(out, len(topics))
        for topic_id, partitions in topics:
            _write_topic(out, topic_id, partitions)
        write_length(out, len(forgotten))
        for topic_id, indexes in forgotten:
            _write_forgotten_topic(out, topic_id, indexes)
        out.write(encode_compact_string(rack_id) if rack_id else b"\x01")
        _write_request_tags(out, replica_id, replica_epoch, local_starts, seals, accepts_compression)
    except UNENCODABLE as error:
        raise EncodeError(f"Fetch request, version {version}: {error}") from error
    return out.getvalue()


def _write_topic(out: BytesWriter, topic_id: bytes, partitions: list[FetchPartition]) -> None:
    write_topic_id(out, topic_id)
    write_length(out, len(partitions))
    for index, epoch, offset, last_epoch, log_start, max_bytes in partitions:
        write_i32_be(out, index)
        write_i32_be(out, epoch)
        write_i64_be(out, offset)
        write_i32_be(out, last_epoch)
        write_i64_be(out, log_start)
        write_i32_be(out, max_bytes)
        out.append(NO_TAGS)
    out.append(NO_TAGS)


def _write_forgotten_topic(out: BytesWriter, topic_id: bytes, indexes: list[int]) -> None:
    write_topic_id(out, topic_id)
    write_length(out, len(indexes))
    for index in indexes:
        write_i32_be(out, index)
    out.append(NO_TAGS)


def _write_request_tags(
    out: BytesWriter,
    replica_id: int,
    replica_epoch: int,
    local_starts: Sequence[LocalStart],
    seals: Sequence[SealRequest],
    accepts_compression: bool,
) -> None:
    if replica_id == -1 and replica_epoch == -1:  # a consumer
        out.append(NO_TAGS)
        return
    field_count = 1 + (1 if local_starts else 0) + (1 if seals else 0) + (1 if accepts_compression else 0)
    out.append(field_count)
    out.append(REPLICA_STATE_TAG)
    out.append(REPLICA_STATE_BYTES)
    write_i32_be(out, replica_id)
    write_i64_be(out, replica_epoch)
    out.append(NO_TAGS)
    if local_starts:
        out.write(encode_partition_offsets(TIER_TAG, local_starts))
    if seals:
        out.write(encode_partition_offsets(SEAL_TAG, seals))
    if accepts_compression:
        out.write(COMPRESSION_OFFER)


def _describe_wrong_version(version: int) -> str:
    return f"followers fetch with versions {FIRST_FOLLOWER_VERSION} to {LAST_FOLLOWER_VERSION}, not {version}"


def decode_fetch_response(body: memoryview, version: int) -> FetchResponse:
    """Decode the body of a Fetch response of version 15 to 18. Raises DecodeError, also for trailing bytes."""
    if not FIRST_FOLLOWER_VERSION <= version <= LAST_FOLLOWER_VERSION:
        raise DecodeError(_describe_wrong_version(version))
    try:
        return _read_response(Reader(body, 0, is_flexible=True))
    except MALFORMED as error:
        raise DecodeError(f"malformed Fetch response: {error}") from error


def _read_response(reader: Reader) -> FetchResponse:
    fields = reader.take(10)  # begins with the throttle time
    error_code: int = read_i16_be(fields, 4)
    session_id: int = read_i32_be(fields, 6)
    topics: list[tuple[bytes, list[FetchedPartition]]] = []
    for _ in range(reader.read_count(of_partitions=False)):
        topic_id = reader.take(UUID_BYTES)
        count = reader.read_count(of_partitions=True)
        topics.append((topic_id, [_read_partition(reader) for _ in range(count)]))
        reader.skip_tags()
    reader.skip_tags()
    if reader.bytes_left():
        raise DecodeError(f"{reader.bytes_left()} unexpected bytes after the Fetch response")
    return FetchResponse(error_code, session_id, topics)


def _read_partition(reader: Reader) -> FetchedPartition:
    fields = reader.take(30)
    index: int = read_i32_be(fields, 0)
    error_code: int = read_i16_be(fields, 4)
    high_watermark: int = read_i64_be(fields, 6)
    log_start_offset: int = read_i64_be(fields, 22)  # after the last stable offset
    for _ in range(reader.read_length()):
        reader.take(16)  # an aborted transaction
        reader.skip_tags()
    reader.take(4)  # the preferred read replica
    records = reader.take_records(max(reader.read_length(), 0))  # null records count as empty
    row = FetchedPartition(index, error_code, high_watermark, log_start_offset, records)
    if not reader.skip_byte_if(NO_TAGS):
        row.diverging, row.leader, row.tier, row.compaction = read_partition_tags(reader.read_tags())
    return row
