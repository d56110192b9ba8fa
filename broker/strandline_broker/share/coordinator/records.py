"""Converts the stored state of a share partition to and from a record of the topic `__share_group_state`.

The record's key names the share partition. Its value is a ShareSnapshot with the whole state, or null (a tombstone) once
the state is deleted. Kafka also writes ShareUpdate records, which hold only changes. Strandline does not, so the latest
record of each key is all that matters, and the topic can be compacted.

The format is Kafka's, so that Kafka's formatters can read the topic. Values that Kafka does not store are in tagged field
10000, the *extension*, which other readers skip (docs/formats.md).

Source: Apache Kafka 4.2, `ShareSnapshotKey.json`, `ShareSnapshotValue.json`.
"""

import itertools
import struct
from collections.abc import Sequence
from typing import Final
from uuid import UUID

from strandline_broker.share.coordinator.operations import NO_ORDER, Order, Stored
from strandline_broker.share.state import (
    UNSET,
    DeliveryState,
    EpochStart,
    SharePartitionKey,
    ShareState,
    StateBatch,
)
from strandline_protocol import primitives as p
from strandline_protocol.errors import DecodeError

EXTENSION_TAG: Final = 10_000
EXHAUSTED_TAG: Final = 10_001
"""The tagged field with the exhausted records, if there are any. Brokers before format version 11 skip it."""
_SNAPSHOT: Final = p.INT16.pack(0)
"""The first two bytes of a key give the record's type. This is the type of a ShareSnapshot."""
# topic id, partition
_KEY_TAIL = struct.Struct(">16si")
# version, snapshot epoch, state epoch, leader epoch, start offset, create timestamp, write timestamp
_HEAD = struct.Struct(">hiiiqqq")
# first offset, last offset, state, delivery count, no tagged fields
_BATCH = struct.Struct(">qqbhx")
# record epoch, its start offset, generation, writer epoch, order; followed by the earlier epochs
_EXTENSION = struct.Struct(">iqqiiqq")
_NO_EXTENSION: Final = _EXTENSION.pack(UNSET, UNSET, UNSET, UNSET, *NO_ORDER)
"""The values of a record that lacks our tagged field."""
# leader epoch, its start offset
_EPOCH = struct.Struct(">iq")
_COMPLETE_COUNT_TAG: Final = 0
"""Kafka's tagged field for the delivery complete count."""
_COUNT_HEAD: Final = b"\x00\x04"  # tagged field 0 has four bytes
_EXTENSION_HEAD: Final = p.encode_uvarint(EXTENSION_TAG)
_STATES: Final = {int(state): state for state in DeliveryState}
_ARCHIVING_TAGS: Final = b"\x01" + _EXTENSION_HEAD + b"\x00"
"""The tagged fields of a state batch that is ARCHIVING: one field, the extension, with a length of 0.

Brokers before format version 7 cannot replay a log that has the state ARCHIVING. Such a batch is therefore stored as
AVAILABLE with this mark, which those brokers skip.
"""
BARRIER: Final = (_SNAPSHOT + p.encode_string("") + _KEY_TAIL.pack(p.NO_UUID, 0), None)
"""A record without any effect: the tombstone of a key that no share partition can have.

The coordinator appends it when requests have changed nothing, because their responses must still wait for a commit.
"""


def encode_key(key: SharePartitionKey) -> bytes:
    """Encode a ShareSnapshotKey."""
    return _SNAPSHOT + p.encode_string(key.group_id) + _KEY_TAIL.pack(key.topic_id.bytes, key.partition)


def decode_key(data: bytes) -> SharePartitionKey | None:
    """Decode a key, or return None for another type of record. Raises DecodeError."""
    if data[:2] != _SNAPSHOT:
        return None
    try:
        group_id, position = p.read_string(data, 2)
        topic_id, partition = _KEY_TAIL.unpack_from(data, position)
    except p.MALFORMED as error:
        raise DecodeError(f"malformed ShareSnapshotKey: {error}") from error
    return SharePartitionKey(group_id, UUID(bytes=topic_id), partition)


def encode_value(stored: Stored, now_ms: int) -> bytes:
    """Encode a ShareSnapshotValue. The snapshot epoch is always 0, because no ShareUpdate refers to it."""
    state = stored.state
    earlier_epochs = encode_epochs(state.earlier_epochs)
    return b"".join(
        (
            _HEAD.pack(0, 0, state.state_epoch, stored.leader_epoch, state.start_offset, now_ms, now_ms),
            encode_batches(state.batches),
            b"\x03" if state.exhausted else b"\x02",  # the number of tagged fields
            _COUNT_HEAD,
            p.INT32.pack(state.delivery_complete_count),
            _EXTENSION_HEAD,
            p.encode_uvarint(_EXTENSION.size + len(earlier_epochs)),
            _EXTENSION.pack(
                state.record_epoch,
                state.record_epoch_start,
                state.generation,
                stored.writer_epoch,
                *stored.order,
            ),
            earlier_epochs,
            encode_field(EXHAUSTED_TAG, state.exhausted) if state.exhausted else b"",
        )
    )


def encode_field(tag: int, content: bytes) -> bytes:
    """Encode one tagged field."""
    return p.encode_uvarint(tag) + p.encode_uvarint(len(content)) + content


def decode_value(data: bytes) -> Stored:
    """Decode a ShareSnapshotValue. Raises DecodeError."""
    try:
        version, _, state_epoch, leader_epoch, start_offset, _, _ = _HEAD.unpack_from(data)
        if version:
            raise DecodeError(f"ShareSnapshotValue has the unknown version {version}")
        batches, position = read_batches(data, _HEAD.size)
        tags, _ = p.read_tagged_fields(data, position)
        complete_count: int = UNSET
        if _COMPLETE_COUNT_TAG in tags:
            (complete_count,) = p.INT32.unpack(tags[_COMPLETE_COUNT_TAG])
        extension = tags.get(EXTENSION_TAG, _NO_EXTENSION)
        record_epoch, epoch_start, generation, writer_epoch, *order = _EXTENSION.unpack_from(extension)
        earlier_epochs = decode_epochs(extension[_EXTENSION.size :])
    except p.MALFORMED as error:
        raise DecodeError(f"malformed ShareSnapshotValue: {error}") from error
    state = ShareState(
        state_epoch,
        start_offset,
        record_epoch,
        complete_count,
        batches,
        generation,
        epoch_start,
        earlier_epochs,
        bytes(tags.get(EXHAUSTED_TAG, b"")),
    )
    return Stored(state, leader_epoch, writer_epoch, Order(*order))


def encode_epochs(epochs: Sequence[EpochStart]) -> bytes:
    """Encode the earlier epochs of a state, which end our tagged field in records, requests and responses."""
    return b"".join(itertools.starmap(_EPOCH.pack, epochs))


def decode_epochs(data: p.Buffer) -> tuple[EpochStart, ...]:
    """Decode the result of `encode_epochs`. Raises one of `primitives.MALFORMED`."""
    return tuple(_EPOCH.iter_unpack(data))


def encode_batches(batches: Sequence[StateBatch]) -> bytes:
    """Encode an array of state batches, as in records, requests and responses."""
    parts = [p.encode_uvarint(len(batches) + 1)]
    archiving = DeliveryState.ARCHIVING
    for first, last, state, count in batches:
        if state == archiving:
            # The last byte is the empty list of tagged fields, which `_ARCHIVING_TAGS` replaces.
            parts.append(_BATCH.pack(first, last, DeliveryState.AVAILABLE, count)[:-1] + _ARCHIVING_TAGS)
        else:
            parts.append(_BATCH.pack(first, last, state, count))
    return b"".join(parts)


def read_batches(data: p.Buffer, position: int) -> tuple[tuple[StateBatch, ...], int]:
    """Read an array of state batches. Raises DecodeError or one of `primitives.MALFORMED`."""
    length, position = p.read_compact_length(data, position)
    batches = []
    for _ in range(length):
        first, last, state, count = _BATCH.unpack_from(data, position)
        if state not in _STATES:
            raise DecodeError(f"unknown delivery state {state}")
        position += _BATCH.size
        # The last byte of `_BATCH` is the number of tagged fields. It is 0 except for the mark of ARCHIVING.
        tag_count = data[position - 1]
        if tag_count:
            tags, position = p.read_tagged_fields(data, position - 1)
            if EXTENSION_TAG in tags:
                state = DeliveryState.ARCHIVING
        batches.append(StateBatch(first, last, _STATES[state], count))
    return tuple(batches), position
