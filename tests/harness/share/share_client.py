"""Share group requests for the raw client: a member, and the administrative APIs.

Every call takes the connection to use, so that a test can send any request to any broker. A connection is anything with
`ask(key, version, body)`. Typical use:

    member = ShareMember("m1")
    await configure_group(client, {"share.auto.offset.reset": "earliest"})
    await member.join(client)                       # at the group coordinator
    response = await member.fetch(client)           # at the partition leader
    assert delivered(response) == [Delivery(0, b"a", 1)]
    await member.acknowledge(client, {member.partitions[0]: [Ack(0, 0, ACCEPT)]})
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple
from uuid import UUID

from tests.harness.brokers.in_process import eventually

from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import iter_batches, iter_records
from strandline_protocol.errors import ErrorCode

GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
"""The acknowledgement types."""
BATCH_OPTIMIZED, RECORD_LIMIT = range(2)
"""The acquire modes."""
OPEN, CLOSE = 0, -1
"""The share session epochs that open and close a session."""

_GROUP_RESOURCE = 32
_SET = 0
_COORDINATOR_ERRORS = (
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_COORDINATOR,
)
_SESSION_ERRORS = (
    ErrorCode.SHARE_SESSION_NOT_FOUND,
    ErrorCode.INVALID_SHARE_SESSION_EPOCH,
    ErrorCode.SHARE_SESSION_LIMIT_REACHED,
)

TopicIdPartition = tuple[UUID, int]


class Ack(NamedTuple):
    """An acknowledgement batch. `types` is one type for the whole range, or one type per offset."""

    first_offset: int
    last_offset: int
    types: int | Sequence[int] = ACCEPT


Acks = Mapping[TopicIdPartition, Sequence[Ack]]


class Delivery(NamedTuple):
    """A record that a consumer would pass to the application."""

    offset: int
    value: bytes | None
    delivery_count: int


class ShareMember:
    """A member of a share group, with one share session per connection. `version` applies to APIs 78 and 79."""

    def __init__(
        self, member_id: str, *, group: str = "g", topics: Sequence[str] = ("t",), version: int = 2
    ) -> None:
        self.member_id = member_id
        self.group = group
        self.topics = topics
        self.version = version
        self.epoch = 0
        self.partitions: list[TopicIdPartition] = []
        """The assignment, sorted."""
        self.session_epochs: dict[Any, int] = {}
        """The epoch of the next request, by connection. A connection without an entry has no session."""

    async def heartbeat(self, client: Any, **fields: Any) -> Any:
        """Send ShareGroupHeartbeat, and adopt a successful response. `fields` override those of the request."""
        body = {
            "group_id": self.group,
            "member_id": self.member_id,
            "member_epoch": self.epoch,
            "subscribed_topic_names": self.topics,
            **fields,
        }
        response = await client.ask(ApiKey.SHARE_GROUP_HEARTBEAT, 1, body)
        if response.error_code is ErrorCode.NONE:
            self.epoch = max(response.member_epoch, 0)
            if response.assignment is not None:
                assigned = response.assignment.topic_partitions
                self.partitions = sorted((t.topic_id, index) for t in assigned for index in t.partitions)
        return response

    async def join(self, client: Any, partitions: int = 1) -> Any:
        """Send heartbeats to the group's coordinator until at least that many partitions are assigned."""
        lookup = {"key": "", "key_type": 0, "coordinator_keys": [self.group]}
        await client.ask(ApiKey.FIND_COORDINATOR, 6, lookup)  # creates the offsets topic

        def is_assigned(response: Any) -> bool:
            assert response.error_code in (ErrorCode.NONE, *_COORDINATOR_ERRORS), response
            return response.error_code is ErrorCode.NONE and len(self.partitions) >= partitions

        return await eventually(lambda: self.heartbeat(client), is_assigned)

    async def leave(self, client: Any) -> Any:
        """Leave the group. The sessions stay open; see `close_session`."""
        response = await self.heartbeat(client, member_epoch=-1, subscribed_topic_names=None)
        self.partitions = []
        return response

    async def fetch(
        self,
        client: Any,
        partitions: Iterable[TopicIdPartition] | None = None,
        *,
        acks: Acks | None = None,
        forget: Iterable[TopicIdPartition] = (),
        **fields: Any,
    ) -> Any:
        """Send ShareFetch for `partitions`, by default the assigned ones. `fields` override those of the request.

        Examples of fields are `max_wait` (in ms), `max_records`, `share_acquire_mode` and `share_session_epoch`.
        """
        acks = acks or {}
        wanted = self.partitions if partitions is None else partitions
        body = {"max_wait": 0, "min_bytes": 1, "max_bytes": 1 << 24, "max_records": 500, "batch_size": 500}
        if _renews(acks):  # KIP-1222: a request that renews locks must not fetch
            body = {**dict.fromkeys(body, 0), "is_renew_ack": True}
        body["topics"] = _topics({**dict.fromkeys(wanted, ()), **acks})
        body["forgotten_topics_data"] = [
            {"topic_id": topic_id, "partitions": indexes} for topic_id, indexes in _by_topic(forget).items()
        ]
        return await self._ask_in_session(client, ApiKey.SHARE_FETCH, {**body, **fields})

    async def acknowledge(self, client: Any, acks: Acks, **fields: Any) -> Any:
        """Send ShareAcknowledge. `fields` override those of the request."""
        body = {"topics": _topics(acks), "is_renew_ack": _renews(acks), **fields}
        return await self._ask_in_session(client, ApiKey.SHARE_ACKNOWLEDGE, body)

    async def close_session(self, client: Any, acks: Acks | None = None) -> Any:
        """Send the last acknowledgements and close the session, which releases the member's other records."""
        return await self.acknowledge(client, acks or {}, share_session_epoch=CLOSE)

    async def _ask_in_session(self, client: Any, key: ApiKey, fields: Mapping[str, Any]) -> Any:
        body = {
            "group_id": self.group,
            "member_id": self.member_id,
            "share_session_epoch": self.session_epochs.get(client, OPEN),
            **fields,
        }
        response = await client.ask(key, self.version, body)
        if body["share_session_epoch"] == CLOSE or response.error_code in _SESSION_ERRORS:
            self.session_epochs.pop(client, None)
        elif response.error_code is ErrorCode.NONE:
            self.session_epochs[client] = body["share_session_epoch"] + 1
        return response


def _types(ack: Ack) -> list[int]:
    return [ack.types] if isinstance(ack.types, int) else list(ack.types)


def _renews(acks: Acks) -> bool:
    return any(RENEW in _types(ack) for batches in acks.values() for ack in batches)


def _by_topic(partitions: Iterable[TopicIdPartition]) -> dict[UUID, list[int]]:
    indexes: dict[UUID, list[int]] = {}
    for topic_id, index in partitions:
        indexes.setdefault(topic_id, []).append(index)
    return indexes


def _topics(acks: Acks) -> list[dict[str, Any]]:
    def batches(partition: TopicIdPartition) -> list[dict[str, Any]]:
        return [
            {
                "first_offset": ack.first_offset,
                "last_offset": ack.last_offset,
                "acknowledge_types": _types(ack),
            }
            for ack in acks[partition]
        ]

    return [
        {
            "topic_id": topic_id,
            "partitions": [
                {"partition_index": index, "acknowledgement_batches": batches((topic_id, index))}
                for index in indexes
            ],
        }
        for topic_id, indexes in _by_topic(acks).items()
    ]


def rows(response: Any) -> dict[TopicIdPartition, Any]:
    """Return the partitions of a ShareFetch or ShareAcknowledge response."""
    return {(t.topic_id, row.partition_index): row for t in response.responses for row in t.partitions}


def _selected(response: Any, partition: TopicIdPartition | None) -> list[Any]:
    assert response.error_code is ErrorCode.NONE, response
    return [row for key, row in rows(response).items() if partition in (None, key)]


def acquired(response: Any, partition: TopicIdPartition | None = None) -> list[tuple[int, int, int]]:
    """Return (first offset, last offset, delivery count) of the acquired ranges of one partition, or of all."""
    return [
        (found.first_offset, found.last_offset, found.delivery_count)
        for row in _selected(response, partition)
        for found in row.acquired_records
    ]


def delivered(response: Any, partition: TopicIdPartition | None = None) -> list[Delivery]:
    """Return the acquired records of one partition, or of all. Like a consumer, this skips control batches."""
    deliveries = []
    for row in _selected(response, partition):
        data = memoryview(bytes(row.records or b""))
        deliveries += [
            Delivery(record.offset, record.value, found.delivery_count)
            for position, header in iter_batches(data)
            if not header.is_control
            for record in iter_records(data[position : position + header.size])
            for found in row.acquired_records
            if found.first_offset <= record.offset <= found.last_offset
        ]
    return deliveries


def ack_errors(response: Any) -> list[ErrorCode]:
    """Return each partition's acknowledgement result from a ShareFetch or ShareAcknowledge response."""
    return [
        ErrorCode(getattr(row, "acknowledge_error_code", row.error_code)) for row in _selected(response, None)
    ]


async def configure_group(client: Any, config: Mapping[str, str], group: str = "g") -> None:
    """Set group settings such as `share.auto.offset.reset` or `share.isolation.level`."""
    configs = [{"name": name, "config_operation": _SET, "value": value} for name, value in config.items()]
    resource = {"resource_type": _GROUP_RESOURCE, "resource_name": group, "configs": configs}
    body = {"resources": [resource], "validate_only": False}
    response = await client.ask(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, body)
    assert response.responses[0].error_code is ErrorCode.NONE, response


async def describe_group(client: Any, group: str = "g") -> Any:
    """Send ShareGroupDescribe, and return the group's entry."""
    body = {"group_ids": [group], "include_authorized_operations": True}
    return (await client.ask(ApiKey.SHARE_GROUP_DESCRIBE, 1, body)).groups[0]


async def describe_offsets(
    client: Any, group: str = "g", topics: Mapping[str, Sequence[int]] | None = None, version: int = 1
) -> Any:
    """Send DescribeShareGroupOffsets for these partitions, or for all, and return the group's entry."""
    wanted = (
        None if topics is None else [{"topic_name": t, "partitions": found} for t, found in topics.items()]
    )
    body = {"groups": [{"group_id": group, "topics": wanted}]}
    return (await client.ask(ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, version, body)).groups[0]


async def start_offsets(client: Any, group: str = "g") -> dict[tuple[str, int], int]:
    """Return the group's start offsets by topic name and partition. The request must succeed."""
    described = await describe_offsets(client, group)
    assert described.error_code is ErrorCode.NONE, described
    found = {(t.topic_name, row.partition_index): row for t in described.topics for row in t.partitions}
    assert all(row.error_code is ErrorCode.NONE for row in found.values()), described
    return {partition: row.start_offset for partition, row in found.items()}


async def alter_offsets(client: Any, offsets: Mapping[tuple[str, int], int], group: str = "g") -> Any:
    """Send AlterShareGroupOffsets with start offsets by topic name and partition."""
    topics: dict[str, list[dict[str, int]]] = {}
    for (topic, index), offset in offsets.items():
        topics.setdefault(topic, []).append({"partition_index": index, "start_offset": offset})
    body = {
        "group_id": group,
        "topics": [{"topic_name": t, "partitions": found} for t, found in topics.items()],
    }
    return await client.ask(ApiKey.ALTER_SHARE_GROUP_OFFSETS, 0, body)


async def delete_offsets(client: Any, topics: Sequence[str] = ("t",), group: str = "g") -> Any:
    """Send DeleteShareGroupOffsets."""
    body = {"group_id": group, "topics": [{"topic_name": topic} for topic in topics]}
    return await client.ask(ApiKey.DELETE_SHARE_GROUP_OFFSETS, 0, body)
