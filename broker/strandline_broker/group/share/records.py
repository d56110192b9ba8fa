"""Converts the state of a share group (KIP-932) to and from records in `__consumer_offsets`, in Kafka's format.

The coordinator appends a record for each change of a group, and a new coordinator rebuilds the group by replaying the
records. They describe the members and their assignments. The share coordinators store the group's share state elsewhere.
Type 15 only lists the partitions that have such state.

Each record holds one `Part` of the group, and replaces the earlier record with the same key:

| key type | Kafka's name | key after the group id | value |
|---|---|---|---|
| 10 | ShareGroupMemberMetadata | member id | `Member` |
| 11 | ShareGroupMetadata | | `GroupEpoch` |
| 12 | ShareGroupTargetAssignmentMetadata | | assignment epoch |
| 13 | ShareGroupTargetAssignmentMember | member id | `Assignment` |
| 14 | ShareGroupCurrentMemberAssignment | member id | `Current` |
| 15 | ShareGroupStatePartitionMetadata | | `StateTopics` |

All values have version 0. Kafka's format has no field for `StateTopic.partition_count`, so each topic in type 15 carries
that count in an additional tagged field, which Kafka ignores.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

from strandline_broker.group.modern import codec
from strandline_broker.group.modern.assignors import Assignment
from strandline_broker.group.modern.codec import NO_TAGS, Reader
from strandline_broker.group.modern.group import GroupEpoch, Part
from strandline_broker.group.modern.keys import KeyFormat
from strandline_protocol import primitives as p
from strandline_protocol.errors import DecodeError

KEYS = KeyFormat(
    {
        Part.MEMBER: 10,
        Part.EPOCH: 11,
        Part.TARGET_EPOCH: 12,
        Part.TARGET: 13,
        Part.CURRENT: 14,
        Part.STATE_TOPICS: 15,
    }
)
_PARTITION_COUNT_TAG = 10_000
#: Kafka's format has a byte for the member's state. It is always "stable", because a member of a share group never has to
#: revoke a partition or wait for one.
_STABLE = b"\x00"


class Member(NamedTuple):
    """A member's identity and subscription."""

    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    topic_names: frozenset[str] = frozenset()

    @property
    def instance_id(self) -> None:
        """None, because share groups have no static members."""


class Current(NamedTuple):
    """A member's epoch and the partitions that it was told to consume."""

    epoch: int = 0
    previous_epoch: int = -1
    """The member's epoch before `epoch`. A member that has missed a response still sends this one."""
    assigned: Assignment = MappingProxyType({})


class StateTopic(NamedTuple):
    """A topic for which the group has share state. `lifecycle` has the diagram."""

    name: str
    partition_count: int
    """The number of partitions that the topic had when the group first used it.

    A partition with this index or a higher one was added later, so the group consumes it from offset 0. If `deleting` is
    set, the field has another meaning: it is the number of partitions whose state must be deleted.
    """
    initializing: frozenset[int] = frozenset()
    """The partitions whose state the share coordinators are to initialize, but have not confirmed yet."""
    initialized: frozenset[int] = frozenset()
    """The partitions that have state. A partition that is being reset or repaired is also in `initializing`."""
    deleting: bool = False
    """Whether the group's state for the whole topic is being deleted."""


#: By topic id. A value is replaced and never modified.
type StateTopics = Mapping[bytes, StateTopic]


def encode_value(part: Part, value: Any) -> bytes:
    """Return the bytes of a record's value. The module's table gives the type that `value` has for each `part`."""
    if part is Part.EPOCH:
        body = p.INT32.pack(value.epoch) + p.INT64.pack(value.metadata_hash)
    elif part is Part.MEMBER:
        texts = (value.rack_id, value.client_id, value.client_host)
        body = b"".join(map(codec.string, texts)) + codec.strings(value.topic_names)
    elif part is Part.TARGET_EPOCH:
        body = p.INT32.pack(value)
    elif part is Part.TARGET:
        body = codec.assignment(value)
    elif part is Part.CURRENT:
        epochs = p.INT32.pack(value.epoch) + p.INT32.pack(value.previous_epoch)
        body = epochs + _STABLE + codec.assignment(value.assigned)
    else:
        body = _encode_state_topics(value)
    return codec.VERSION_0 + body + NO_TAGS


def decode_value(part: Part, data: bytes) -> Any:
    """Return the value that `encode_value` has encoded. Raises DecodeError if it is malformed or has an unknown version."""
    reader = Reader(data)
    try:
        version = reader.integer(2)
        if version != 0:
            raise DecodeError(f"share group record of unknown version {version} in the offsets topic")
        if part is Part.EPOCH:
            return GroupEpoch(reader.integer(4), reader.integer(8))
        if part is Part.MEMBER:
            return Member(
                rack_id=reader.nullable_string(),
                client_id=reader.string(),
                client_host=reader.string(),
                topic_names=reader.strings(),
            )
        if part is Part.TARGET_EPOCH:
            return reader.integer(4)
        if part is Part.TARGET:
            return reader.assignment()
        if part is Part.CURRENT:
            epoch = reader.integer(4)
            previous_epoch = reader.integer(4)
            reader.integer(1)  # the member's state, which is always `_STABLE`
            return Current(epoch, previous_epoch, reader.assignment())
        return _decode_state_topics(reader)
    except p.MALFORMED as error:
        raise DecodeError(f"malformed share group record in the offsets topic: {error}") from error


def _encode_state_topics(topics: StateTopics) -> bytes:
    """Encode the topics as Kafka's three arrays: initializing, initialized and deleting. A topic may be in several."""
    initializing, initialized, deleting = [], [], []
    for topic_id, topic in topics.items():
        head = topic_id + codec.string(topic.name)
        tag = codec.tag(_PARTITION_COUNT_TAG, p.INT32.pack(topic.partition_count))
        if topic.initializing:
            initializing.append(head + codec.int32s(sorted(topic.initializing)) + tag)
        if topic.initialized:
            initialized.append(head + codec.int32s(sorted(topic.initialized)) + tag)
        if topic.deleting:
            deleting.append(head + tag)
    return b"".join(
        codec.length(len(rows)) + b"".join(rows) for rows in (initializing, initialized, deleting)
    )


def _decode_state_topics(reader: Reader) -> StateTopics:
    """Merge the record's three arrays. A topic may be in several of them, and its first row gives the name and count."""
    topics: dict[bytes, StateTopic] = {}
    for row in _read_rows(reader, has_partitions=True):
        topic = topics.get(row.topic_id, row.topic)
        topics[row.topic_id] = topic._replace(initializing=row.partitions)
    for row in _read_rows(reader, has_partitions=True):
        topic = topics.get(row.topic_id, row.topic)
        topics[row.topic_id] = topic._replace(initialized=row.partitions)
    for row in _read_rows(reader, has_partitions=False):
        topic = topics.get(row.topic_id, row.topic)
        topics[row.topic_id] = topic._replace(deleting=True)
    return topics


class _Row(NamedTuple):
    """One element of the array of initializing, initialized or deleting topics."""

    topic_id: bytes
    topic: StateTopic
    """Only the name and the partition count are set."""
    partitions: frozenset[int]


def _read_rows(reader: Reader, *, has_partitions: bool) -> list[_Row]:
    """Read one of the three arrays. Rows of deleting topics list no partitions, because deletion covers a whole topic."""
    rows = []
    for _ in range(reader.length()):
        topic_id = reader.uuid()
        name = reader.string()
        partitions = frozenset(reader.int32s() if has_partitions else ())
        tag = reader.tag(_PARTITION_COUNT_TAG)
        # Kafka does not write the tag. The count then follows from the highest partition.
        partition_count = max(partitions, default=-1) + 1 if tag is None else tag.integer(4)
        rows.append(_Row(topic_id, StateTopic(name, partition_count), partitions))
    return rows
