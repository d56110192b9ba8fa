"""Encodes and decodes `__transaction_state` records in Kafka's format, so that Kafka's formatters can read them.

The transaction coordinator (`shard`) stores every change as a record in that internal topic, and rebuilds its state from
the records when it takes over a partition.

A record holds the complete state of one transactional id. The key is the id and the value is a `Transaction`. A tombstone
deletes the id.

| | read | written, as by Kafka 4.2 |
|---|---|---|
| key | type 0; others are skipped | type 0 |
| value | versions 0 and 1 | version 1 |

A value has tagged fields that Kafka 4.2 lacks. Kafka's formatters and older brokers ignore them.

| in | tag | content | purpose |
|---|---|---|---|
| each topic | 10000 | the topic id | a marker never reaches a later topic of the same name |
| the value | 10000 | the producer's last epoch (KIP-360) | the next coordinator recognizes a retried InitProducerId |
| the value | 10001 | a time i64, and then topic ids | see `written_topics` |

Version 1 is *flexible*. Its strings and arrays store their length plus one as a varint, with 0 for null, and each structure
ends with tagged fields. Version 0 has fixed-size lengths and no tagged fields.

Source: Kafka 4.2, `TransactionLog`, `TransactionLogKey.json`, `TransactionLogValue.json`.
"""

import struct
from collections.abc import Iterable
from functools import lru_cache
from uuid import UUID

from strandline_broker.txn.transaction import NO_EPOCH, NO_ID, Transaction, TransactionState
from strandline_broker.txn.written_topics import WrittenTopics
from strandline_broker.txn_partition import NO_TOPIC_ID, TxnPartition
from strandline_protocol import primitives as p
from strandline_protocol.errors import DecodeError

MAX_STRING_BYTES = 0x7FFF
"""The longest transactional id, because a key stores its length as an int16."""
_TRANSACTION_KEY = 0
_WRITTEN_VERSION = 1
#: Producer id, epoch, timeout and state.
_HEAD = struct.Struct(">qhib")
_TWO_INT64 = struct.Struct(">qq")
# The numbers of a value's tagged fields: Kafka's three, and Strandline's own.
_PREVIOUS_ID_TAG, _NEXT_ID_TAG, _CLIENT_VERSION_TAG = 0, 1, 2
_TOPIC_ID_TAG = _LAST_EPOCH_TAG = 10_000
_WRITTEN_TAG = 10_001
_UUID_BYTES = 16
#: The bytes before a topic id: the number of tagged fields (one), the field's tag and the field's size.
_TOPIC_ID_PREFIX = p.encode_uvarint(1) + p.encode_uvarint(_TOPIC_ID_TAG) + p.encode_uvarint(16)
#: A value of version 1 without partitions, up to its tagged fields: the version, `_HEAD`, the length of the array of
#: topics, two times, and the number of tagged fields.
_IDLE_HEAD = struct.Struct(">hqhibBqqB")
#: The tag and the size with which three of a value's tagged fields begin.
_PREVIOUS_ID_PREFIX = p.encode_uvarint(_PREVIOUS_ID_TAG) + p.encode_uvarint(p.INT64.size)
_CLIENT_VERSION_PREFIX = p.encode_uvarint(_CLIENT_VERSION_TAG) + p.encode_uvarint(p.INT16.size)
_LAST_EPOCH_PREFIX = p.encode_uvarint(_LAST_EPOCH_TAG) + p.encode_uvarint(p.INT16.size)
_WRITTEN_PREFIX = p.encode_uvarint(_WRITTEN_TAG)
_STATES = {state.value: state for state in TransactionState}
_NO_PARTITIONS: frozenset[TxnPartition] = frozenset()


def encode_key(transactional_id: str) -> bytes:
    """Encode a TransactionLogKey. Raises EncodeError for a name that is too long."""
    return p.INT16.pack(_TRANSACTION_KEY) + p.encode_uncached_string(transactional_id)


def decode_key(key: bytes) -> str | None:
    """Return a record's transactional id, or None for other record types. Raises DecodeError."""
    try:
        (kind,) = p.INT16.unpack_from(key)
        return p.read_string(key, 2)[0] if kind == _TRANSACTION_KEY else None
    except p.MALFORMED as error:
        raise DecodeError(f"malformed key in the transactions topic: {error}") from error


def encode_value(value: Transaction) -> bytes:
    """Encode a TransactionLogValue, version 1."""
    head = _HEAD.pack(value.producer_id, value.epoch, value.timeout_ms, value.state)
    parts = [p.INT16.pack(_WRITTEN_VERSION), head]
    if value.state is TransactionState.EMPTY:
        parts.append(b"\x00")  # a null array of topics, as Kafka writes it in this state
    else:
        by_topic = _by_topic(value.partitions)
        parts.append(p.encode_uvarint(len(by_topic) + 1))
        for (topic, topic_id), indexes in by_topic.items():
            name = topic.encode()
            parts += (p.encode_uvarint(len(name) + 1), name, p.encode_uvarint(len(indexes) + 1))
            parts += (p.INT32.pack(index) for index in indexes)
            # The topic's tagged fields: none, or only the topic id.
            parts.append(b"\x00" if topic_id == NO_TOPIC_ID else _TOPIC_ID_PREFIX + topic_id.bytes)
    parts.append(_TWO_INT64.pack(value.updated_ms, value.started_ms))
    # Tagged fields are omitted if they have their default value.
    tags = []
    if value.previous_id != NO_ID:
        tags.append((_PREVIOUS_ID_TAG, p.INT64.pack(value.previous_id)))
    if value.next_id != NO_ID:
        tags.append((_NEXT_ID_TAG, p.INT64.pack(value.next_id)))
    if value.client_version != 0:
        tags.append((_CLIENT_VERSION_TAG, p.INT16.pack(value.client_version)))
    if value.last_epoch != NO_EPOCH:
        tags.append((_LAST_EPOCH_TAG, p.INT16.pack(value.last_epoch)))
    if value.written is not None:
        tags.append((_WRITTEN_TAG, _encode_written(value.written)))
    parts.append(p.encode_uvarint(len(tags)))
    parts += (p.encode_uvarint(tag) + p.encode_uvarint(len(data)) + data for tag, data in tags)
    return b"".join(parts)


def decode_value(data: bytes) -> Transaction:
    """Decode a TransactionLogValue of version 0 or 1. Raises DecodeError (a ValueError)."""
    try:
        return _decode_idle_value(data) or _decode_any_value(data)
    except (*p.MALFORMED, ValueError):
        return _decode_any_value(data)  # It explains what is missing.


def _decode_idle_value(data: bytes) -> Transaction | None:
    """Decode a value without partitions and with only the usual tagged fields, or return None. Raises if it is malformed.

    This is the fast path. After compaction, nearly all records are the last ones of ids without an open transaction.
    """
    version, producer_id, epoch, timeout_ms, status, topics_length, updated_ms, started_ms, tag_count = (
        _IDLE_HEAD.unpack_from(data)
    )
    state = _STATES.get(status)
    if version != _WRITTEN_VERSION or topics_length > 1 or state is None:
        return None
    pos, previous_id, client_version, last_epoch = _IDLE_HEAD.size, NO_ID, 0, NO_EPOCH
    if data.startswith(_PREVIOUS_ID_PREFIX, pos):
        (previous_id,) = p.INT64.unpack_from(data, pos + len(_PREVIOUS_ID_PREFIX))
        pos += len(_PREVIOUS_ID_PREFIX) + p.INT64.size
        tag_count -= 1
    if data.startswith(_CLIENT_VERSION_PREFIX, pos):
        (client_version,) = p.INT16.unpack_from(data, pos + len(_CLIENT_VERSION_PREFIX))
        pos += len(_CLIENT_VERSION_PREFIX) + p.INT16.size
        tag_count -= 1
    if data.startswith(_LAST_EPOCH_PREFIX, pos):
        (last_epoch,) = p.INT16.unpack_from(data, pos + len(_LAST_EPOCH_PREFIX))
        pos += len(_LAST_EPOCH_PREFIX) + p.INT16.size
        tag_count -= 1
    written = None
    if data.startswith(_WRITTEN_PREFIX, pos):
        size, pos = p.read_uvarint(data, pos + len(_WRITTEN_PREFIX))
        if pos + size != len(data):
            return None
        written = _decode_written(data[pos:])
        tag_count -= 1
    if tag_count != 0:
        return None
    # Keyword arguments would take twice as long.
    return Transaction(
        producer_id,
        epoch,
        last_epoch,
        timeout_ms,
        state,
        _NO_PARTITIONS,
        started_ms,
        updated_ms,
        previous_id,
        NO_ID,
        client_version,
        written,
    )


def _decode_any_value(data: bytes) -> Transaction:
    try:
        (version,) = p.INT16.unpack_from(data)
        if version not in (0, 1):
            raise DecodeError(f"value of unknown version {version} in the transactions topic")
        producer_id, epoch, timeout_ms, status = _HEAD.unpack_from(data, 2)
        partitions, pos = _read_partitions(data, 2 + _HEAD.size, flexible=version == 1)
        updated_ms, started_ms = _TWO_INT64.unpack_from(data, pos)
        tags = p.read_tagged_fields(data, pos + _TWO_INT64.size)[0] if version == 1 else {}
        return Transaction(
            producer_id=producer_id,
            epoch=epoch,
            last_epoch=_read_tagged_int(tags, _LAST_EPOCH_TAG, p.INT16, NO_EPOCH),
            timeout_ms=timeout_ms,
            state=TransactionState(status),
            partitions=frozenset(partitions),
            started_ms=started_ms,
            updated_ms=updated_ms,
            previous_id=_read_tagged_int(tags, _PREVIOUS_ID_TAG, p.INT64, NO_ID),
            next_id=_read_tagged_int(tags, _NEXT_ID_TAG, p.INT64, NO_ID),
            client_version=_read_tagged_int(tags, _CLIENT_VERSION_TAG, p.INT16, 0),
            written=_decode_written(bytes(tags[_WRITTEN_TAG])) if _WRITTEN_TAG in tags else None,
        )
    except (*p.MALFORMED, ValueError) as error:
        raise DecodeError(f"malformed value in the transactions topic: {error}") from error


@lru_cache(maxsize=1024)
def _encode_written(written: WrittenTopics) -> bytes:
    return p.INT64.pack(written.since_ms) + b"".join(sorted(topic_id.bytes for topic_id in written.topic_ids))


@lru_cache(maxsize=1024)
def _decode_written(data: bytes) -> WrittenTopics:
    """Return the inverse of `_encode_written`, which equal records share. Raises struct.error, ValueError."""
    (since_ms,) = p.INT64.unpack_from(data)
    starts = range(p.INT64.size, len(data), _UUID_BYTES)
    return WrittenTopics(
        frozenset(UUID(bytes=data[start : start + _UUID_BYTES]) for start in starts), since_ms
    )


def _by_topic(partitions: Iterable[TxnPartition]) -> dict[tuple[str, UUID], list[int]]:
    """Group partition indexes by topic name and id. The order is sorted, so equal states are encoded to equal bytes."""
    by_topic: dict[tuple[str, UUID], list[int]] = {}
    for topic, index, topic_id in sorted(partitions):
        by_topic.setdefault((topic, topic_id), []).append(index)
    return by_topic


def _read_partitions(data: bytes, pos: int, *, flexible: bool) -> tuple[list[TxnPartition], int]:
    """Decode the array of topics at `pos`. Return their partitions, and the position after the array."""
    read_string = p.read_compact_string if flexible else p.read_string
    partitions: list[TxnPartition] = []
    # The numbers 6 and 4 are the smallest sizes of a topic and of a partition, by which an impossible count is rejected.
    topic_count, pos = p.read_compact_length(data, pos) if flexible else p.read_array_length(data, pos, 6)
    for _ in range(topic_count):
        topic, pos = read_string(data, pos)
        count, pos = p.read_compact_length(data, pos) if flexible else p.read_array_length(data, pos, 4)
        indexes = []
        for _ in range(count):
            indexes.append(p.INT32.unpack_from(data, pos)[0])
            pos += 4
        tags, pos = p.read_tagged_fields(data, pos) if flexible else ({}, pos)
        topic_id = UUID(bytes=bytes(tags[_TOPIC_ID_TAG])) if _TOPIC_ID_TAG in tags else NO_TOPIC_ID
        partitions += (TxnPartition(topic, index, topic_id) for index in indexes)
    return partitions, pos


def _read_tagged_int(tags: dict[int, p.Buffer], tag: int, kind: struct.Struct, default: int) -> int:
    """Decode a tagged field that holds one integer, or return `default` if the field is absent."""
    data = tags.get(tag)
    return default if data is None else int(kind.unpack(data)[0])
