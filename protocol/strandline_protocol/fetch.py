"""The leader's codec for Fetch, the request with which consumers and followers read a partition's records.

Fetch is on the hot path, so this codec for versions 4 to 18 is hand-written. It decodes requests and encodes responses.
`fetch_client` has the follower's side, and `fetch_tags` has the rarer fields. The messages nest as follows:

    request:   limits, session, [topic, [partition, offset, ...]], [topic, [forgotten partition]], rack
    response:  throttle time, error code, session id, [topic, [partition, error code, offsets, records]]

An outgoing response is a list of parts that alternates between encoded fields and records. Records may be a file range,
for sendfile. Only a small response is one buffer, into which its records are copied.

Versions: 5 adds the log start offset, 7 fetch sessions (KIP-227), 9 the leader epoch, 11 the rack (KIP-392), 12 is flexible
and reports divergence (KIP-595), 13 carries topic ids (KIP-516), 15 moves the replica id into a tagged field (KIP-903), 16
names the current leader (KIP-951).

Source: Apache Kafka, `FetchRequest.json`, `FetchResponse.json`.
"""

from collections.abc import Sequence
from typing import Final, final

from librt.strings import (
    BytesWriter,
    read_i8,
    read_i32_be,
    read_i64_be,
    write_i16_be,
    write_i32_be,
    write_i64_be,
)
from mypy_extensions import mypyc_attr

from strandline_protocol.errors import DecodeError, EncodeError
from strandline_protocol.fetch_tags import (
    COMPRESSION_OFFER,
    COMPRESSION_TAG,
    SEAL_TAG,
    TIER_TAG,
    LocalStart,
    RowTags,
    SealRequest,
    encode_partition_tags,
    read_partition_offsets,
)
from strandline_protocol.file_range import FileRange
from strandline_protocol.primitives import (
    MALFORMED,
    NO_TAGS,
    UUID_BYTES,
    read_compact_nullable_string,
    skip_tagged_fields,
)
from strandline_protocol.produce import NodeEndpoint, TopicKey, encode_node_endpoints
from strandline_protocol.reader import Reader
from strandline_protocol.writer import (
    UNENCODABLE,
    finish_response,
    start_response,
    write_length,
    write_topic_id,
    write_topic_name,
)

FIRST_FLEXIBLE: Final = 12
FIRST_WITH_TOPIC_IDS: Final = 13
FIRST_WITH_REPLICA_STATE: Final = 15
SMALL_RESPONSE_BYTES: Final = 16_000
"""The most record bytes in a response that is encoded as one buffer."""
FetchPartition = tuple[int, int, int, int, int, int]
"""(index, current leader epoch, fetch offset, last fetched epoch, log start offset, max bytes)"""
Part = bytes | memoryview | FileRange
"""A piece of an outgoing response: encoded fields, or records in memory or in a file."""

REPLICA_STATE_TAG: Final = 1
REPLICA_STATE_BYTES: Final = 13
"""The size of the tagged field that identifies a follower: its id, its epoch and an empty block of tagged fields."""
_ONLY_REPLICA_STATE: Final = bytes((1, REPLICA_STATE_TAG, REPLICA_STATE_BYTES))
"""How a follower's tagged fields usually begin: their count, then the tag and the size of the only field."""
_REPLICA_STATE_OF_TWO: Final = bytes((2, REPLICA_STATE_TAG, REPLICA_STATE_BYTES))
"""The same if one more field follows."""
_SECOND_FIELD_AT: Final = 3 + REPLICA_STATE_BYTES
_CLUSTER_ID_TAG: Final = 0

NO_RECORDS: Final = b""
"""The records of a row that has none."""
NO_REPLICA: Final = -1
"""The preferred read replica of a row that does not redirect the consumer."""


@final
class FetchRequest:
    """A decoded Fetch request. Fields that a version lacks have the defaults of the schema.

    - `replica_id` and `replica_epoch` identify a follower. A consumer has -1 for both.
    - The leader waits up to `max_wait_ms` for `min_bytes` of records, and limits the response to `max_bytes`.
    - `isolation_level` is 1 if the consumer reads only committed transactions, and otherwise 0.
    - `session_id` and `session_epoch` name a *fetch session*, in which the leader remembers the client's partitions. An
      incremental request lists only new or changed partitions in `topics`, and those to drop in `forgotten` (KIP-227).
    - `rack_id` is the consumer's rack, by which the leader can refer it to a nearby replica.
    - `local_starts`, `seals` and `accepts_compression` are Strandline's own fields, which only followers send.
    """

    __slots__ = (
        "accepts_compression",
        "forgotten",
        "isolation_level",
        "local_starts",
        "max_bytes",
        "max_wait_ms",
        "min_bytes",
        "rack_id",
        "replica_epoch",
        "replica_id",
        "seals",
        "session_epoch",
        "session_id",
        "topics",
    )

    def __init__(
        self, replica_id: int, max_wait_ms: int, min_bytes: int, max_bytes: int, isolation_level: int
    ) -> None:
        self.replica_id = replica_id
        self.replica_epoch = -1
        self.max_wait_ms = max_wait_ms
        self.min_bytes = min_bytes
        self.max_bytes = max_bytes
        self.isolation_level = isolation_level
        self.session_id = 0
        self.session_epoch = -1
        self.topics: list[tuple[TopicKey, list[FetchPartition]]] = []
        self.forgotten: list[tuple[TopicKey, list[int]]] = []
        self.rack_id = ""
        self.local_starts: tuple[LocalStart, ...] = ()
        self.seals: tuple[SealRequest, ...] = ()
        self.accepts_compression = False


@final
@mypyc_attr(acyclic=True)
class Row:
    """One partition of a response. The caller sets the rarer fields after creating the row."""

    __slots__ = (
        "aborted",
        "error_code",
        "high_watermark",
        "index",
        "last_stable_offset",
        "log_start_offset",
        "preferred_replica",
        "record_bytes",
        "records",
        "tags",
    )

    def __init__(
        self,
        index: int,
        high_watermark: int,
        last_stable_offset: int,
        log_start_offset: int,
        records: Part = NO_RECORDS,
    ) -> None:
        self.index = index
        self.error_code = 0
        self.high_watermark = high_watermark
        self.last_stable_offset = last_stable_offset
        self.log_start_offset = log_start_offset
        self.records: Final = records
        self.record_bytes: Final = records.length if isinstance(records, FileRange) else len(records)
        self.aborted: list[tuple[int, int]] | None = None
        """For `read_committed`, the (producer id, first offset) of each aborted transaction among the records."""
        self.preferred_replica = NO_REPLICA
        self.tags: RowTags | None = None


def decode_fetch(frame: memoryview, body_offset: int, version: int) -> FetchRequest:
    """Decode the body of a Fetch request of version 4 to 18. Raises DecodeError."""
    try:
        return _read_request(Reader(frame, body_offset, version >= FIRST_FLEXIBLE), version)
    except MALFORMED as error:
        raise DecodeError(f"malformed Fetch request: {error}") from error


def _read_request(reader: Reader, version: int) -> FetchRequest:
    replica_id = -1
    if version < FIRST_WITH_REPLICA_STATE:
        replica_id = read_i32_be(reader.take(4), 0)
    has_session = version >= 7
    fields = reader.take(21 if has_session else 13)
    max_wait_ms: int = read_i32_be(fields, 0)
    min_bytes: int = read_i32_be(fields, 4)
    max_bytes: int = read_i32_be(fields, 8)
    isolation_level: int = read_i8(fields, 12)
    request = FetchRequest(replica_id, max_wait_ms, min_bytes, max_bytes, isolation_level)
    if has_session:
        request.session_id = read_i32_be(fields, 13)
        request.session_epoch = read_i32_be(fields, 17)
    for _ in range(reader.read_count(of_partitions=False)):
        request.topics.append(_read_topic(reader, version))
    if has_session:
        for _ in range(reader.read_count(of_partitions=False)):
            request.forgotten.append(_read_forgotten_topic(reader, version))
    if version >= 11:
        request.rack_id = reader.read_string()
    if version >= FIRST_FLEXIBLE and not reader.skip_byte_if(NO_TAGS):
        _read_request_tags(reader, version, request)
    return request


def _read_topic(reader: Reader, version: int) -> tuple[TopicKey, list[FetchPartition]]:
    key: TopicKey = reader.take(UUID_BYTES) if version >= FIRST_WITH_TOPIC_IDS else reader.read_string()
    partitions: list[FetchPartition] = []
    for _ in range(reader.read_count(of_partitions=True)):
        if version < FIRST_FLEXIBLE:
            partitions.append(_read_old_partition(reader, version))
            continue
        fields = reader.take(32)
        index: int = read_i32_be(fields, 0)
        epoch: int = read_i32_be(fields, 4)
        offset: int = read_i64_be(fields, 8)
        last_epoch: int = read_i32_be(fields, 16)
        log_start: int = read_i64_be(fields, 20)
        max_bytes: int = read_i32_be(fields, 28)
        partitions.append((index, epoch, offset, last_epoch, log_start, max_bytes))
        reader.skip_tags()  # a directory id and a high watermark, which only KRaft uses
    reader.skip_tags()
    return key, partitions


def _read_old_partition(reader: Reader, version: int) -> FetchPartition:
    """Read a partition of a version before 12. The fields that the version lacks are -1."""
    epoch = log_start = -1
    index: int = read_i32_be(reader.take(4), 0)
    if version >= 9:
        epoch = read_i32_be(reader.take(4), 0)
    offset: int = read_i64_be(reader.take(8), 0)
    if version >= 5:
        log_start = read_i64_be(reader.take(8), 0)
    max_bytes: int = read_i32_be(reader.take(4), 0)
    return index, epoch, offset, -1, log_start, max_bytes


def _read_forgotten_topic(reader: Reader, version: int) -> tuple[TopicKey, list[int]]:
    key: TopicKey = reader.take(UUID_BYTES) if version >= FIRST_WITH_TOPIC_IDS else reader.read_string()
    count = reader.read_count(of_partitions=True)
    fields = reader.take(4 * count)
    reader.skip_tags()
    return key, [read_i32_be(fields, 4 * number) for number in range(count)]


def _read_request_tags(reader: Reader, version: int, request: FetchRequest) -> None:
    has_replica_state = version >= FIRST_WITH_REPLICA_STATE
    if has_replica_state and reader.skip_if(_ONLY_REPLICA_STATE):
        state = reader.take(REPLICA_STATE_BYTES)
        if state[12] != NO_TAGS:
            raise DecodeError("tagged fields exceed the replica state")
    elif (
        has_replica_state
        and reader.matches_ahead(_SECOND_FIELD_AT, COMPRESSION_OFFER)
        and reader.skip_if(_REPLICA_STATE_OF_TWO)
    ):
        state = reader.take(REPLICA_STATE_BYTES + len(COMPRESSION_OFFER))
        if state[12] != NO_TAGS:
            raise DecodeError("tagged fields exceed the replica state")
        request.accepts_compression = True
    else:
        tags = reader.read_tags()
        if _CLUSTER_ID_TAG in tags:
            # The field must be valid, although only KRaft uses it.
            read_compact_nullable_string(tags[_CLUSTER_ID_TAG], 0)
        if not has_replica_state or REPLICA_STATE_TAG not in tags:
            return
        state = bytes(tags[REPLICA_STATE_TAG][:12])
        skip_tagged_fields(tags[REPLICA_STATE_TAG], 12)
        request.local_starts = read_partition_offsets(tags.get(TIER_TAG, b""))
        request.seals = read_partition_offsets(tags.get(SEAL_TAG, b""))
        request.accepts_compression = COMPRESSION_TAG in tags
    request.replica_id = read_i32_be(state, 0)
    request.replica_epoch = read_i64_be(state, 4)


def encode_fetch_response(
    version: int,
    correlation_id: int,
    error_code: int,
    session_id: int,
    topics: Sequence[tuple[TopicKey, Sequence[Row]]],
    throttle_time_ms: int = 0,
    node_endpoints: Sequence[NodeEndpoint] = (),
) -> list[Part]:
    """Encode a whole response frame as parts in sending order. The first part begins with the length prefix.

    `topics` pairs each topic with its partitions. Empty records get no part of their own.
    """
    is_flexible = version >= FIRST_FLEXIBLE
    # The first part has the length of the whole frame, so it is finished last. `out` is the part being written.
    parts: list[Part] = []
    later_bytes = 0
    try:
        first = out = _start_fetch_response(version, correlation_id, throttle_time_ms, error_code, session_id)
        write_length(out, len(topics), is_flexible)
        for key, rows in topics:
            if version >= FIRST_WITH_TOPIC_IDS:
                write_topic_id(out, key)
            else:
                write_topic_name(out, key, is_flexible)
            write_length(out, len(rows), is_flexible)
            for row in rows:
                _write_up_to_records(out, version, row)
                if row.record_bytes:
                    if out is not first:
                        parts.append(out.getvalue())
                        later_bytes += len(out)
                    parts.append(row.records)
                    later_bytes += row.record_bytes
                    out = BytesWriter()
                if is_flexible:
                    out.write(b"\x00" if row.tags is None else encode_partition_tags(row.tags))
            if is_flexible:
                out.append(NO_TAGS)
        if node_endpoints and version >= 16:
            out.write(encode_node_endpoints(node_endpoints))
        elif is_flexible:
            out.append(NO_TAGS)
    except UNENCODABLE as error:
        raise EncodeError(f"Fetch response, version {version}: {error}") from error
    if out is not first and len(out) > 0:
        parts.append(out.getvalue())
        later_bytes += len(out)
    parts.insert(0, finish_response(first, later_bytes))
    return parts


def encode_small_fetch_response(
    correlation_id: int, session_id: int, topics: dict[TopicKey, list[Row]]
) -> bytes | None:
    """Encode a small, successful response of version 13 or later as one buffer, which can be sent with a single write.

    The bytes are the same as those of `encode_fetch_response`. The caller must ensure that all records together have at
    most `SMALL_RESPONSE_BYTES`.

    Returns None if a partition has tagged fields or aborted transactions, or if its records are not a readable file
    range. The caller then falls back to `encode_fetch_response`.
    """
    version = FIRST_WITH_TOPIC_IDS  # the later versions add only tagged fields
    try:
        out = _start_fetch_response(version, correlation_id, 0, 0, session_id)
        write_length(out, len(topics))
        for topic_id, rows in topics.items():
            write_topic_id(out, topic_id)
            write_length(out, len(rows))
            for row in rows:
                if row.tags is not None or row.aborted:
                    return None
                data = _read_small_records(row.records)
                if data is None:
                    return None
                _write_up_to_records(out, version, row)
                out.write(data)
                out.append(NO_TAGS)
            out.append(NO_TAGS)
        out.append(NO_TAGS)
    except UNENCODABLE as error:
        raise EncodeError(f"Fetch response: {error}") from error
    return finish_response(out)


def _read_small_records(records: Part) -> bytes | None:
    """Return the bytes of a readable file range or of empty records, and None for any other records."""
    if isinstance(records, FileRange):
        return records.data or records.try_read()
    return None if records else b""


def _start_fetch_response(
    version: int, correlation_id: int, throttle_time_ms: int, error_code: int, session_id: int
) -> BytesWriter:
    out = start_response(correlation_id, version >= FIRST_FLEXIBLE)
    write_i32_be(out, throttle_time_ms)
    if version >= 7:
        write_i16_be(out, error_code)
        write_i32_be(out, session_id)
    return out


def _write_up_to_records(out: BytesWriter, version: int, row: Row) -> None:
    """Write the fields of a partition that precede its records."""
    is_flexible = version >= FIRST_FLEXIBLE
    aborted = row.aborted
    write_i32_be(out, row.index)
    write_i16_be(out, row.error_code)
    write_i64_be(out, row.high_watermark)
    write_i64_be(out, row.last_stable_offset)
    if version >= 5:
        write_i64_be(out, row.log_start_offset)
    if aborted is None:
        write_length(out, -1, is_flexible)
    else:
        write_length(out, len(aborted), is_flexible)
        for producer_id, first_offset in aborted:
            write_i64_be(out, producer_id)
            write_i64_be(out, first_offset)
            if is_flexible:
                out.append(NO_TAGS)
    if version >= 11:
        write_i32_be(out, row.preferred_replica)
    write_length(out, row.record_bytes, is_flexible)
