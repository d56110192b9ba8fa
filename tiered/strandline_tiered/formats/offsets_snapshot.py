"""Snapshots of committed group offsets, which let a restore recover consumer positions from the bucket.

The records of `__consumer_offsets` are not uploaded. Instead, the coordinator of each of its partitions periodically
writes a snapshot under its leader epoch and the next sequence. A snapshot is taken at the last stable offset, so it
excludes open transactions. Each snapshot is complete, so a restore reads only the greatest (epoch, sequence).

The object consists of the `envelope` header and JSON, in which each innermost array is a `CommittedOffset`:

    {"endOffset": 42, "groups": {"<group>": {"<topic>": {"<partition>": [...]}}}, "leaderEpoch": 3, ...}

The partitions of `__share_group_state` use the same format for share groups. There, the offset is the group's start
offset, a topic id takes the place of the topic's name, and `share_ranges` defines the metadata.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple
from uuid import UUID

import orjson

from strandline_tiered.formats import envelope
from strandline_tiered.formats.envelope import FormatError, header_of
from strandline_tiered.formats.keys import MAX_EPOCH, MAX_PARTITION, MAX_SEQUENCE, OffsetsName

MAGIC = b"SLGO"
VERSION = 1
HEAD_BYTES = 64
"""This many bytes at the start of a snapshot include its end offset."""

_UNSET = -1
"""The value of a leader epoch or time that is not set."""
_PART_BYTES = 256 << 10
"""`OffsetsEncoder` begins a new part of its output once the current part has reached this size."""
_END_OFFSET = re.compile(rb'\{"endOffset":([0-9]{1,19}),')
_PARTITION = re.compile("0|[1-9][0-9]{0,9}")


class CommittedOffset(NamedTuple):
    """A group's committed offset in one partition.

    `leader_epoch` is the epoch of the last consumed record, or -1. Times are Unix milliseconds. `expires_at_ms` is -1
    unless the client set an expiry time. `topic_id` is None if it is unknown.
    """

    offset: int
    leader_epoch: int
    metadata: str
    committed_at_ms: int
    expires_at_ms: int = _UNSET
    topic_id: UUID | None = None


class TopicPartition(NamedTuple):
    """A partition identified by topic name, as in an offset commit."""

    topic: str
    partition: int


type Groups = Mapping[str, Mapping[TopicPartition, CommittedOffset]]
"""Committed offsets by group id, and then by partition."""


@dataclass(frozen=True, slots=True)
class OffsetsSnapshot:
    """Offsets of the groups of one partition of an internal topic.

    `end_offset` is the offset in that partition at which the snapshot was taken. `written_at_ms` is informational.
    """

    partition: int
    name: OffsetsName
    end_offset: int
    groups: Groups
    written_at_ms: int = 0


def encode_offsets(snapshot: OffsetsSnapshot) -> bytes:
    """Return the object's bytes."""
    encoder = OffsetsEncoder(
        snapshot.partition, snapshot.name, snapshot.end_offset, written_at_ms=snapshot.written_at_ms
    )
    for group, offsets in sorted(snapshot.groups.items()):
        topics: dict[str, dict[int, CommittedOffset]] = {}
        for where, committed in offsets.items():
            topics.setdefault(where.topic, {})[where.partition] = committed
        encoder.add_group(group, [encode_topic(topic, topics[topic]) for topic in sorted(topics)])
    return b"".join(encoder.finish())


def encode_topic(topic: str, offsets: Mapping[int, CommittedOffset]) -> bytes:
    """Encode a group's offsets in one topic, for `OffsetsEncoder.add_group`."""
    # Each offset is an array of the fields of `CommittedOffset`. The last field, the topic id, becomes a string.
    partitions = {
        str(partition): [*committed[:-1], None if committed.topic_id is None else str(committed.topic_id)]
        for partition, committed in offsets.items()
    }
    return orjson.dumps(topic) + b":" + orjson.dumps(partitions, option=orjson.OPT_SORT_KEYS)


class OffsetsEncoder:
    """Encodes a snapshot incrementally, so that the caller can yield to the event loop between groups.

    The output equals that of `encode_offsets`, and is held in memory until `finish`.
    """

    def __init__(self, partition: int, name: OffsetsName, end_offset: int, *, written_at_ms: int) -> None:
        """See `OffsetsSnapshot`."""
        self._open_part = bytearray(b'{"endOffset":%d,"groups":{' % end_offset)
        self._trailer = b'},"leaderEpoch":%d,"partition":%d,"sequence":%d,"writtenAtMs":%d}' % (
            name.leader_epoch,
            partition,
            name.sequence,
            written_at_ms,
        )
        self._parts: list[bytes] = []
        self._is_first_group = True

    def add_group(self, group: str, topics: Iterable[bytes]) -> None:
        """Add a group with the results of `encode_topic`. Groups and topics must be added in ascending order."""
        head = b"%s%s:{" % (b"" if self._is_first_group else b",", orjson.dumps(group))
        self._is_first_group = False
        self._open_part += head + b",".join(topics) + b"}"
        if len(self._open_part) >= _PART_BYTES:
            self._close_part()

    def finish(self) -> tuple[bytes, ...]:
        """Return the header and the parts of the body, whose concatenation is the object. Call this only once."""
        self._open_part += self._trailer
        self._close_part()
        return header_of(MAGIC, VERSION, self._parts), *self._parts

    def _close_part(self) -> None:
        self._parts.append(bytes(self._open_part))
        self._open_part.clear()


def decode_offsets(data: bytes) -> OffsetsSnapshot:
    """Decode a snapshot. Raises FormatError or its subclass UnsupportedVersion."""
    fields = envelope.decode(MAGIC, VERSION, data)
    decoder = _GroupDecoder()
    snapshot = OffsetsSnapshot(
        partition=fields.number("partition"),
        name=OffsetsName(fields.number("leaderEpoch"), fields.number("sequence")),
        end_offset=fields.number("endOffset"),
        groups={group: decoder.decode(group, topics) for group, topics in fields.mapping("groups").items()},
        written_at_ms=fields.number("writtenAtMs"),
    )
    fields.end()
    in_range = (
        snapshot.partition <= MAX_PARTITION
        and snapshot.name.leader_epoch <= MAX_EPOCH
        and snapshot.name.sequence <= MAX_SEQUENCE
    )
    if not in_range:
        raise FormatError(f"SLGO: {snapshot.name} of partition {snapshot.partition} is out of range")
    return snapshot


def peek_end_offset(head: bytes) -> int | None:
    """Return a snapshot's end offset from its first `HEAD_BYTES`, or None if they do not have the expected form.

    The end offset is the first field of the JSON, so the caller need not download a large snapshot to learn it. The
    checksum covers the whole object and is therefore not verified.
    """
    match = _END_OFFSET.match(head, envelope.HEADER_SIZE)
    return None if match is None else int(match[1])


class _GroupDecoder:
    """Converts the groups of one snapshot. Many groups read the same partitions, so they share the keys and topic ids."""

    def __init__(self) -> None:
        self._partitions: dict[tuple[str, str], TopicPartition] = {}
        self._topic_ids: dict[str, UUID] = {}

    def decode(self, group: str, topics: object) -> dict[TopicPartition, CommittedOffset]:
        """Validate and convert the JSON value of one group. Raises FormatError."""
        offsets: dict[TopicPartition, CommittedOffset] = {}
        for topic, partitions in _require_object(topics, group).items():
            for text, committed in _require_object(partitions, f"{group}.{topic}").items():
                where = f"{group}.{topic}.{text}"
                partition = self._partition(topic, text, where)
                offsets[partition] = self._committed(committed, where)
        return offsets

    def _partition(self, topic: str, text: str, where: str) -> TopicPartition:
        partition = self._partitions.get((topic, text))
        if partition is None:
            if not _PARTITION.fullmatch(text) or int(text) > MAX_PARTITION:
                raise FormatError(f"SLGO.{where}: invalid partition number")
            partition = self._partitions[topic, text] = TopicPartition(topic, int(text))
        return partition

    def _committed(self, committed: object, where: str) -> CommittedOffset:
        if not isinstance(committed, list) or len(committed) != len(CommittedOffset._fields):
            raise FormatError(f"SLGO.{where}: {committed!r} is not a committed offset")
        offset, leader_epoch, metadata, committed_at_ms, expires_at_ms, topic_id = committed
        if not isinstance(metadata, str):
            raise FormatError(f"SLGO.{where}: metadata {metadata!r}")
        return CommittedOffset(
            envelope.number(offset, where),
            envelope.number(leader_epoch, where, least=_UNSET),
            metadata,
            envelope.number(committed_at_ms, where, least=_UNSET),
            envelope.number(expires_at_ms, where, least=_UNSET),
            None if topic_id is None else self._topic_id(topic_id, where),
        )

    def _topic_id(self, text: object, where: str) -> UUID:
        if isinstance(text, str) and text in self._topic_ids:
            return self._topic_ids[text]
        topic_id = envelope.uuid(text, where)
        self._topic_ids[str(topic_id)] = topic_id
        return topic_id


def _require_object(value: object, where: str) -> dict[str, object]:
    """Return `value` if it is a non-empty JSON object. Otherwise raise a FormatError that names the path `where`."""
    if not isinstance(value, dict) or not value:
        raise FormatError(f"SLGO.{where}: {value!r} is not a non-empty object")
    return value
