"""The Kafka requests that several parts of the copier send. All raise RequestError.

The *copier* is the process that copies a mirror's topics, group offsets and ACLs between two clusters. Each function
here builds a request, sends it to the given `Cluster`, and turns the response into plain Python values. A `Key` is a
topic name with a partition number. Functions for many topics return an error for each failed topic instead of raising
it, so that one topic cannot block the others.

The copier also imports the requests of `kafka.reads` from here.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Container, Iterable, Mapping
from typing import Any, Final, NamedTuple, TypeVar

from strandline_broker.errors import ErrorCode
from strandline_broker.wire import batch
from strandline_broker.wire.apis import ApiKey
from strandline_cli.kafka.model import EpochEnd, Key, Setting
from strandline_cli.kafka.reads import EARLIEST as EARLIEST
from strandline_cli.kafka.reads import LATEST as LATEST
from strandline_cli.kafka.reads import MAX_OFFSET as MAX_OFFSET
from strandline_cli.kafka.reads import Position as Position
from strandline_cli.kafka.reads import by_leader as by_leader
from strandline_cli.kafka.reads import fetch as fetch
from strandline_cli.kafka.reads import list_extents as list_extents
from strandline_cli.kafka.reads import list_offset as list_offset
from strandline_cli.kafka.reads import list_offsets as list_offsets
from strandline_cli.kafka.reads import list_ranges as list_ranges
from strandline_cli.kafka.reads import result_of as result_of
from strandline_cli.kafka.reads import rows_of as rows_of
from strandline_cli.mirror.cluster import Cluster, TopicInfo, by_topic
from strandline_cli.mirror.errors import RequestError, check, error_of
from strandline_cluster.mirroring import MIRROR_PROMOTED

T = TypeVar("T")
ADMIN_TIMEOUT_MS: Final = 20_000
ADMIN_TIMEOUT_S: Final = 30.0
_TOPICS_PER_REQUEST: Final = 200
_OFFSETS_PER_COMMIT: Final = 200
"""The coordinator writes a commit as one record batch, whose size is limited. Each offset may carry a checkpoint of up
to 4 KB as its metadata, so larger commits are split."""
_CONCURRENT_REQUESTS: Final = 8
# Kafka's resource type for a topic in DescribeConfigs and IncrementalAlterConfigs.
_TOPIC_RESOURCE: Final = 2
_READ_WAIT_MS: Final = 1000
_READ_ATTEMPTS: Final = 5
_SET_ON_TOPIC: Final = 1
"""The `config_source` of a setting that the topic sets itself."""
# The operations of IncrementalAlterConfigs.
_SET: Final = 0
_DELETE: Final = 1


class Committed(NamedTuple):
    """A group's offset in a partition."""

    offset: int
    metadata: str = ""


async def for_each(items: Iterable[T], work: Callable[[T], Awaitable[None]]) -> None:
    """Run `work` for all items, a few at a time. `work` must handle its own RequestErrors."""
    remaining = iter(list(items))

    async def worker() -> None:
        for item in remaining:
            await work(item)

    async with asyncio.TaskGroup() as tasks:
        workers = [tasks.create_task(worker()) for _ in range(_CONCURRENT_REQUESTS)]
        # A TaskGroup cancels its tasks in the order of their addresses, which a simulation could not repeat.
        await asyncio.gather(*workers, return_exceptions=True)


async def describe_settings(
    cluster: Cluster, names: Iterable[str]
) -> dict[str, dict[str, Setting] | RequestError]:
    """Return the effective settings of each topic, or its error."""
    settings_by_topic: dict[str, dict[str, Setting] | RequestError] = {}
    remaining = iter(names)
    while next_names := list(itertools.islice(remaining, _TOPICS_PER_REQUEST)):
        resources = [
            {"resource_type": _TOPIC_RESOURCE, "resource_name": name, "configuration_keys": None}
            for name in next_names
        ]
        response = await cluster.send(ApiKey.DESCRIBE_CONFIGS, {"resources": resources})
        for result in response.results:
            if result.error_code:
                settings_by_topic[result.resource_name] = error_of(cluster.side, result)
                continue
            settings_by_topic[result.resource_name] = {
                config.name: Setting(config.value, is_explicit=config.config_source == _SET_ON_TOPIC)
                for config in result.configs
                if config.value is not None
            }
    return settings_by_topic


async def is_promoted(cluster: Cluster, key: Key) -> bool:
    """Return whether a partition's leader knows that its topic is promoted."""
    resource = {
        "resource_type": _TOPIC_RESOURCE,
        "resource_name": key[0],
        "configuration_keys": [MIRROR_PROMOTED],
    }
    response = await cluster.send(
        ApiKey.DESCRIBE_CONFIGS, {"resources": [resource]}, cluster.leader(key).broker
    )
    for result in response.results:
        check(cluster.side, result)
    return any(config.value == "true" for result in response.results for config in result.configs)


async def alter_settings(cluster: Cluster, name: str, settings: Mapping[str, str | None]) -> None:
    """Set some settings of a topic. None removes a setting."""
    configs = [
        {"name": key, "config_operation": _DELETE if value is None else _SET, "value": value}
        for key, value in settings.items()
    ]
    body = {"resources": [{"resource_type": _TOPIC_RESOURCE, "resource_name": name, "configs": configs}]}
    response = await cluster.send(ApiKey.INCREMENTAL_ALTER_CONFIGS, body, None, ADMIN_TIMEOUT_S)
    for result in response.responses:
        check(cluster.side, result)


async def create_topic(
    cluster: Cluster,
    name: str,
    partitions: int,
    settings: Mapping[str, str],
    *,
    validate_only: bool = False,
) -> None:
    """Create a topic with the cluster's default replication factor."""
    topic = {
        "name": name,
        "num_partitions": partitions,
        "replication_factor": -1,
        "configs": [{"name": key, "value": value} for key, value in settings.items()],
    }
    body = {"topics": [topic], "timeout": ADMIN_TIMEOUT_MS, "validate_only": validate_only}
    response = await cluster.send(ApiKey.CREATE_TOPICS, body, None, ADMIN_TIMEOUT_S)
    for result in response.topics:
        check(cluster.side, result)


async def fetch_offsets(
    cluster: Cluster, group: str, *, only: Container[Key] | None = None, stable: bool = False
) -> dict[Key, Committed]:
    """Return a group's committed offsets, for all partitions or for those in `only`.

    An unknown group has no offsets. With `stable`, the request fails while an open transaction has pending offsets for
    the group, so that the caller cannot mistake the older offsets for final ones.
    """

    def read(response: Any) -> dict[Key, Committed]:
        if response.error_code == ErrorCode.GROUP_ID_NOT_FOUND:
            return {}
        rows = {key: row for key, row in rows_of(response.topics).items() if only is None or key in only}
        for row in (response, *rows.values()):
            check(cluster.side, row)
        return {
            key: Committed(row.committed_offset, row.metadata or "")
            for key, row in rows.items()
            if row.committed_offset >= 0
        }

    body = {"group_id": group, "topics": None, "require_stable": stable}
    return await cluster.send_to_coordinator(group, ApiKey.OFFSET_FETCH, body, read)


async def commit_offsets(cluster: Cluster, group: str, offsets: Mapping[Key, Committed]) -> None:
    """Commit offsets for a group without members. They have no leader epoch, because the clusters' epochs differ."""

    def read(response: Any) -> None:
        for row in rows_of(response.topics).values():
            check(cluster.side, row)

    rows = (
        (key, {"committed_offset": offset, "committed_leader_epoch": -1, "committed_metadata": metadata})
        for key, (offset, metadata) in offsets.items()
    )
    while topics := by_topic(itertools.islice(rows, _OFFSETS_PER_COMMIT)):
        body = {"group_id": group, "generation_id_or_member_epoch": -1, "member_id": "", "topics": topics}
        await cluster.send_to_coordinator(group, ApiKey.OFFSET_COMMIT, body, read)


async def read_batch(cluster: Cluster, topic: TopicInfo, key: Key, offset: int) -> bytes | None:
    """Return the first batch that ends after `offset`, or None if it is damaged or not in format v2."""
    leader = cluster.leader(key)
    # A response can be empty while the leader reads from its bucket, or throttles the client.
    for _ in range(_READ_ATTEMPTS):
        position = Position(key, topic.id, leader.epoch, offset)
        # A broker returns the first batch even if it exceeds the size limit, so a limit of one byte requests one batch.
        rows = await fetch(cluster, leader.broker, [position], 1, _READ_WAIT_MS)
        fetched = rows.get(key)
        if fetched is None:
            continue
        check(cluster.side, fetched)
        records = fetched.records or b""
        if len(records) > batch.MAGIC_OFFSET and records[batch.MAGIC_OFFSET] != batch.MAGIC:
            return None
        for start, header in batch.iter_batches(records):
            if header.next_offset > offset:
                batch_bytes = memoryview(records)[start : start + header.size]
                return bytes(batch_bytes) if batch.crc_ok(batch_bytes) else None
    raise RequestError(cluster.side, f"the leader returns no records at offset {offset}")


async def read_epoch_end(cluster: Cluster, key: Key, epoch: int) -> EpochEnd:
    """Return the partition's newest leader epoch up to `epoch`, and where that epoch ends."""
    topic_name, index = key
    leader = cluster.leader(key)
    query = {
        "partition": index,
        "current_leader_epoch": leader.epoch,
        "leader_epoch": min(epoch, leader.epoch),
    }
    request = {"replica_id": -1, "topics": [{"topic": topic_name, "partitions": [query]}]}
    response = await cluster.send(ApiKey.OFFSET_FOR_LEADER_EPOCH, request, leader.broker)
    for topic in response.topics:
        for partition in topic.partitions:
            check(cluster.side, partition)
            return EpochEnd(partition.leader_epoch, partition.end_offset)
    raise RequestError(cluster.side, "the leader reports no epoch", ErrorCode.UNKNOWN_LEADER_EPOCH)
