"""DescribeShareGroupOffsets (key 90), versions 0-1 (KIP-932).

Differences from Kafka: if a partition's state cannot be read, its row has the error instead of only a start offset of -1.
A row whose lag cannot be computed has the error and still has its start offset. The lag is never negative.

Version notes: v1 lag (KIP-1226).

A share group consumes a partition like a queue, so it can finish records out of order. Its *lag* is the number of offsets
that it has yet to finish. With a start offset of 100, 5 later records finished and a high watermark of 120, the lag is
15.

These numbers are spread over several brokers, so the handler fills in the response in three steps:

1. It builds a row without offsets for each partition, and notes a `_Lookup` for each partition that exists.
2. It reads the start offsets from the *share coordinators*, the brokers that store the state of share groups.
3. It reads the high watermarks from the partitions' leaders, and computes the lags.
"""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

from strandline_broker.api.authorization import DESCRIBE_GROUP, DESCRIBE_TOPIC
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.groups import ZERO_UUID, Row, error_fields
from strandline_broker.api.handlers.list_offsets import latest_offset
from strandline_broker.limits import LimitReached
from strandline_broker.machine import Body
from strandline_broker.share.state import UNSET, SharePartitionKey
from strandline_cluster.model import NO_LEADER
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS

MAX_PARTITIONS = 100_000
"""Most partitions in one response."""
_LOOKUPS_PER_BATCH = 200
"""How many start offsets are read concurrently. The next batch starts when the whole previous one has finished."""
_FIRST_VERSION_WITH_LAG = 1


class _Lookup(NamedTuple):
    """A partition whose start offset must be read for one group."""

    key: SharePartitionKey
    """The group, the topic id and the partition index."""
    topic: str
    row: Row
    """The partition's row, which is already part of the response and is updated in place."""


class _Progress(NamedTuple):
    """How far a group has come in a partition. Only a partition with a start offset has progress, and therefore a lag."""

    lookup: _Lookup
    finished_count: int
    """The start offset plus the number of later offsets whose delivery is complete."""


async def handle(broker: BrokerApi, request: Request) -> Body:
    """Return the start offset and the lag of the requested partitions, or of all partitions of a group."""
    groups: list[Row] = []
    lookups: list[_Lookup] = []
    remaining_partitions = MAX_PARTITIONS
    for group in request.body.groups:
        try:
            broker.access.check(request.connection, DESCRIBE_GROUP, group.group_id)
            wanted = _wanted_partitions(broker, request, group)
            remaining_partitions -= sum(map(len, wanted.values()))
            if remaining_partitions < 0:
                raise LimitReached(
                    "answer_bytes",
                    ErrorCode.POLICY_VIOLATION,
                    f"The response would exceed {MAX_PARTITIONS} partitions; request fewer groups or topics at a time.",
                )
        except KafkaError as error:
            groups.append(
                {"group_id": group.group_id, "topics": [], **error_fields(error.code, error.message)}
            )
        else:
            topics = [
                _prepare_topic_row(broker, request, group.group_id, name, indexes, lookups)
                for name, indexes in wanted.items()
            ]
            groups.append({"group_id": group.group_id, "topics": topics, **error_fields(ErrorCode.NONE)})
        await asyncio.sleep(0)  # yield to other connections between groups
    progress = await _fill_in_start_offsets(broker, lookups)
    if request.version >= _FIRST_VERSION_WITH_LAG:
        await _fill_in_lags(broker, progress)
    return {"groups": groups}


async def _fill_in_lags(broker: BrokerApi, progress: Sequence[_Progress]) -> None:
    """Set the lag in each partition's row, or the error if its high watermark is unavailable."""
    ends = await _end_offsets(broker, {(lookup.topic, lookup.key.partition) for lookup, _ in progress})
    for lookup, finished_count in progress:
        error_code, end_offset = ends[lookup.topic, lookup.key.partition]
        lag = UNSET if error_code else max(end_offset - finished_count, 0)
        lookup.row.update(error_fields(error_code), lag=lag)


def _wanted_partitions(broker: BrokerApi, request: Request, group: Any) -> Mapping[str, Sequence[int]]:
    """Return the partition indexes to describe for one group of the request, by topic name. Raises KafkaError.

    If the request has a null list of topics, these are all partitions for which the group has state. Topics that the client
    may not describe are then left out, because an error row would reveal their names.
    """
    wanted: dict[str, list[int]] = {}
    if group.topics is not None:
        for topic in group.topics:
            wanted.setdefault(topic.topic_name, []).extend(topic.partitions)
        return wanted
    for name, _, index in broker.groups.shard(group.group_id).share_partitions_of(group.group_id):
        wanted.setdefault(name, []).append(index)
    may = broker.access.may
    return {
        name: indexes for name, indexes in wanted.items() if may(request.connection, DESCRIBE_TOPIC, name)
    }


def _prepare_topic_row(
    broker: BrokerApi,
    request: Request,
    group_id: str,
    name: str,
    indexes: Sequence[int],
    lookups: list[_Lookup],
) -> Row:
    """Return a topic's entry with rows that have no offsets yet, and add the existing partitions to `lookups`."""
    denial = broker.access.denial(request.connection, DESCRIBE_TOPIC, name)
    topic_view = None if denial else broker.view.topic_by_name(name)
    fields = error_fields(denial.code, denial.message) if denial else error_fields(ErrorCode.NONE)
    rows = []
    for index in dict.fromkeys(indexes):
        row: Row = {
            "partition_index": index,
            "start_offset": UNSET,
            "leader_epoch": 0,
            "lag": UNSET,
            **fields,
        }
        rows.append(row)
        if topic_view is not None and 0 <= index < topic_view.partition_count:
            lookups.append(_Lookup(SharePartitionKey(group_id, topic_view.topic_id, index), name, row))
    return {
        "topic_name": name,
        "topic_id": ZERO_UUID if topic_view is None else topic_view.topic_id,
        "partitions": rows,
    }


async def _fill_in_start_offsets(broker: BrokerApi, lookups: Sequence[_Lookup]) -> list[_Progress]:
    """Write the start offset or an error into the row of each lookup, and return the progress for `_fill_in_lags`.

    If the group has no start offset in a partition yet, the row keeps `UNSET` and has no error.
    """
    progress = []

    async def read(lookup: _Lookup) -> ErrorCode:
        try:
            summary = await broker.share_state.summarize(lookup.key)
        except KafkaError as error:
            lookup.row.update(error_fields(error.code))
            return error.code
        if summary is not None and summary.start_offset != UNSET:
            lookup.row.update(start_offset=summary.start_offset, leader_epoch=max(summary.leader_epoch, 0))
            finished_count = summary.start_offset + max(summary.delivery_complete_count, 0)
            progress.append(_Progress(lookup, finished_count))
        return ErrorCode.NONE

    for start in range(0, len(lookups), _LOOKUPS_PER_BATCH):
        errors = await asyncio.gather(*map(read, lookups[start : start + _LOOKUPS_PER_BATCH]))
        if all(errors):
            # Every read of this batch has failed, so the coordinators are probably unavailable. Each further batch would
            # wait for them again, so the remaining partitions get the same error at once.
            for lookup in lookups[start + _LOOKUPS_PER_BATCH :]:
                lookup.row.update(error_fields(errors[0]))
            break
    return progress


async def _end_offsets(
    broker: BrokerApi, partitions: Collection[tuple[str, int]]
) -> dict[tuple[str, int], tuple[ErrorCode, int]]:
    """Return an error code and the high watermark of each partition, by topic name and index.

    The partitions that this broker leads are read directly. The others are requested from their leaders, concurrently.
    """
    ends = dict.fromkeys(partitions, (ErrorCode.LEADER_NOT_AVAILABLE, UNSET))
    by_leader: dict[int, dict[str, list[int]]] = {}
    for name, index in sorted(partitions):
        state = broker.view.partition(name, index)
        if state is None or state.leader == NO_LEADER:
            continue  # the partition keeps LEADER_NOT_AVAILABLE
        if state.leader != broker.config.broker_id:
            by_leader.setdefault(state.leader, {}).setdefault(name, []).append(index)
            continue
        try:
            ends[name, index] = ErrorCode.NONE, latest_offset(broker.partition(name, index))
        except KafkaError as error:
            ends[name, index] = error.code, UNSET
    requests = (
        broker.groups.end_offsets.high_watermarks(leader, topics) for leader, topics in by_leader.items()
    )
    for remote_ends in await asyncio.gather(*requests):
        ends |= remote_ends
    return ends
