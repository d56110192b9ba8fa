"""The hand-written codec for Produce, versions 3 to 13, which is on the hottest path.

A producer sends Produce to append record batches to partitions. The handler reads the request with `decode_produce`,
fills in one `ProduceResult` for each partition, and passes the results to `encode_produce_response`. The messages nest
as follows:

    request:   transactional id, acks, timeout, [topic, [partition index, records]]
    response:  [topic, [partition index, error code, offsets, error details]], throttle time

Records are never copied. The decoded request holds writable slices of the frame, so the log can patch offsets in place. The
slices are valid as long as the frame is.

Version 5 adds the log start offset to responses, and 8 adds record errors and an error message. Version 9 is flexible, 10
reports the current leader (KIP-951), and 13 replaces topic names with ids (KIP-516).

Source: Apache Kafka, `ProduceRequest.json`, `ProduceResponse.json`.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple, final

from librt.strings import BytesWriter, read_i16_be, read_i32_be, write_i16_be, write_i32_be, write_i64_be

from strandline_protocol.errors import DecodeError, EncodeError
from strandline_protocol.primitives import (
    INT32,
    MALFORMED,
    NO_TAGS,
    UUID_BYTES,
    encode_compact_nullable_string,
    encode_compact_string,
    encode_nullable_string,
    encode_uvarint,
)
from strandline_protocol.reader import Reader
from strandline_protocol.writer import (
    UNENCODABLE,
    finish_response,
    start_response,
    write_length,
    write_topic_id,
    write_topic_name,
)

FIRST_FLEXIBLE: Final = 9
FIRST_WITH_TOPIC_IDS: Final = 13
TopicKey = str | bytes
"""A topic name, or from version 13 on a topic id of 16 bytes."""
ProducePartition = tuple[int, memoryview | None]
"""(partition index, records or None for null)"""
NodeEndpoint = tuple[int, str, int, str | None]
"""(node id, host, port, rack or None)"""
_NO_LEADER: Final = (-1, -1)
_NOT_REJECTED: Final = b"\x01\x00\x00"
"""No record errors, a null message and no tagged fields, in flexible versions."""
_ONLY_LEADER: Final = bytes((1, 0, 9))
"""How the tagged fields begin that name the current leader: their count, then the tag and the size of the only field."""


@final
class ProduceRequest:
    """A decoded Produce request. `timeout_ms` is how long the leader may wait for the in-sync replicas."""

    __slots__ = ("acks", "timeout_ms", "topics", "transactional_id")

    def __init__(
        self,
        transactional_id: str | None,
        acks: int,
        timeout_ms: int,
        topics: list[tuple[TopicKey, list[ProducePartition]]],
    ) -> None:
        self.transactional_id = transactional_id
        self.acks = acks
        self.timeout_ms = timeout_ms
        self.topics = topics


class Rejection(NamedTuple):
    """The error details of a rejected batch."""

    message: str | None = None
    record_errors: Sequence[tuple[int, str | None]] = ()
    """The (index in the batch, message) of each invalid record."""
    leader: tuple[int, int] | None = None
    """The (broker id, epoch) of the current leader."""


_NO_DETAILS: Final = Rejection()


@final
class ProduceResult:
    """The outcome of an append to one partition. Offsets and times that do not apply are -1.

    Use `new_result` to create one. The class has no `__init__`, so that the produce handler can save that call.
    """

    __slots__ = (
        "append_time_ms",
        "appended_at",
        "base_offset",
        "error_code",
        "index",
        "log_start_offset",
        "rejection",
    )

    index: int
    error_code: int
    base_offset: int
    """The offset that the log assigned to the first record of the batch."""
    append_time_ms: int
    """The broker's timestamp for the records, if the topic uses LogAppendTime."""
    log_start_offset: int
    rejection: Rejection | None
    """The details that accompany `error_code`, or None if there are none."""
    appended_at: float
    """The monotonic time at which the batch was written. It is set only then, and is not sent to the client."""

    def fail(self, error_code: int) -> None:
        """Report an error instead of the batch's offset and append time."""
        self.error_code = error_code
        self.base_offset = self.append_time_ms = -1


def new_result(index: int) -> ProduceResult:
    """Return the result for a partition to which nothing has been appended yet."""
    result = ProduceResult()
    result.index = index
    result.error_code = 0
    result.rejection = None
    result.base_offset = result.append_time_ms = result.log_start_offset = -1
    return result


def decode_produce(frame: memoryview, body_offset: int, version: int) -> ProduceRequest:
    """Decode the body of a Produce request of version 3 to 13. Raises DecodeError."""
    try:
        return _read_request(Reader(frame, body_offset, version >= FIRST_FLEXIBLE), version)
    except MALFORMED as error:
        raise DecodeError(f"malformed Produce request: {error}") from error


def _read_request(reader: Reader, version: int) -> ProduceRequest:
    transactional_id = reader.read_nullable_string()
    fields = reader.take(6)
    acks: int = read_i16_be(fields, 0)
    timeout_ms: int = read_i32_be(fields, 2)
    topics: list[tuple[TopicKey, list[ProducePartition]]] = []
    for _ in range(reader.read_count(of_partitions=False)):
        key: TopicKey = (
            reader.take(UUID_BYTES) if version >= FIRST_WITH_TOPIC_IDS else _read_topic_name(reader, version)
        )
        partitions: list[ProducePartition] = []
        for _ in range(reader.read_count(of_partitions=True)):
            index: int = read_i32_be(reader.take(4), 0)
            size = reader.read_length()
            partitions.append((index, None if size == -1 else reader.take_records(size)))
            reader.skip_tags()
        topics.append((key, partitions))
        reader.skip_tags()
    reader.skip_tags()
    return ProduceRequest(transactional_id, acks, timeout_ms, topics)


def _read_topic_name(reader: Reader, version: int) -> str:
    """Read a topic's name, which must be valid UTF-8, unlike other strings."""
    if version >= FIRST_FLEXIBLE:
        size = reader.read_length()
    else:
        fields = reader.take(2)
        size = read_i16_be(fields, 0)
    if size < 0:
        raise DecodeError("null topic name")
    return reader.take(size).decode()


def encode_produce_response(
    version: int,
    correlation_id: int,
    topics: list[tuple[TopicKey, list[ProduceResult]]],
    throttle_time_ms: int = 0,
    node_endpoints: Sequence[NodeEndpoint] = (),
) -> bytes:
    """Encode a whole response frame, length prefix and header included.

    Fields that the version lacks are omitted. `topics` has names up to version 12 and 16-byte ids from version 13 on.
    """
    is_flexible = version >= FIRST_FLEXIBLE
    try:
        out = start_response(correlation_id, is_flexible)
        write_length(out, len(topics), is_flexible)
        for key, results in topics:
            if version >= FIRST_WITH_TOPIC_IDS:
                write_topic_id(out, key)
            else:
                write_topic_name(out, key, is_flexible)
            write_length(out, len(results), is_flexible)
            for result in results:
                _write_result(out, version, result)
            if is_flexible:
                out.append(NO_TAGS)
        write_i32_be(out, throttle_time_ms)
        if node_endpoints and version >= 10:
            out.write(encode_node_endpoints(node_endpoints))
        elif is_flexible:
            out.append(NO_TAGS)
    except UNENCODABLE as error:
        raise EncodeError(f"Produce response, version {version}: {error}") from error
    return finish_response(out)


def _write_result(out: BytesWriter, version: int, result: ProduceResult) -> None:
    write_i32_be(out, result.index)
    write_i16_be(out, result.error_code)
    write_i64_be(out, result.base_offset)
    write_i64_be(out, result.append_time_ms)
    if version >= 5:
        write_i64_be(out, result.log_start_offset)
    if version >= FIRST_FLEXIBLE and result.rejection is None:
        out.write(_NOT_REJECTED)
    elif version >= 8:
        _write_rejection(out, version, result.rejection or _NO_DETAILS)


def _write_rejection(out: BytesWriter, version: int, rejection: Rejection) -> None:
    is_flexible = version >= FIRST_FLEXIBLE
    encode_text = encode_compact_nullable_string if is_flexible else encode_nullable_string
    write_length(out, len(rejection.record_errors), is_flexible)
    for batch_index, text in rejection.record_errors:
        write_i32_be(out, batch_index)
        out.write(encode_text(text))
        if is_flexible:
            out.append(NO_TAGS)
    out.write(encode_text(rejection.message))
    if version >= 10 and rejection.leader is not None and rejection.leader != _NO_LEADER:
        leader_id, leader_epoch = rejection.leader
        out.write(_ONLY_LEADER)
        write_i32_be(out, leader_id)
        write_i32_be(out, leader_epoch)
        out.append(NO_TAGS)  # the leader's own tagged fields
    elif is_flexible:
        out.append(NO_TAGS)


def encode_node_endpoints(node_endpoints: Sequence[NodeEndpoint]) -> bytes:
    """Encode a block of tagged fields with the brokers that a response names as leaders (KIP-951; tag 0)."""
    field = encode_endpoint_array(node_endpoints)
    return b"\x01\x00" + encode_uvarint(len(field)) + field


def encode_endpoint_array(node_endpoints: Sequence[NodeEndpoint]) -> bytes:
    """Encode a compact array of broker addresses."""
    parts = [encode_uvarint(len(node_endpoints) + 1)]
    for node_id, host, port, rack in node_endpoints:
        parts += (INT32.pack(node_id), encode_compact_string(host), INT32.pack(port))
        parts += (encode_compact_nullable_string(rack), b"\x00")
    return b"".join(parts)
