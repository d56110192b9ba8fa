"""Builders for CreateTopics, CreatePartitions and AlterPartitionReassignments requests to a fake broker."""

from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from tests.harness.api.support import (
    FakeBroker,
)

from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode


def topic(name: str, partitions: int = 1, replicas: int = 1, **more: Any) -> dict[str, Any]:
    fields = {"assignments": (), "configs": (), **more}
    return {"name": name, "num_partitions": partitions, "replication_factor": replicas, **fields}


def assignments(*replicas: tuple[int, ...]) -> tuple[dict[str, Any], ...]:
    return tuple({"partition_index": index, "broker_ids": brokers} for index, brokers in enumerate(replicas))


async def create(
    fake: FakeBroker,
    *topics: dict[str, Any],
    version: int = 7,
    validate_only: bool = False,
    timeout_ms: int = 20_000,
) -> list[Any]:
    body = {"topics": topics, "timeout": timedelta(milliseconds=timeout_ms), "validate_only": validate_only}
    answer = await fake.call(ApiKey.CREATE_TOPICS, version, body)
    return list(answer.topics)


def wish(name: str, count: int, *assignments: tuple[int, ...]) -> dict[str, Any]:
    rows = tuple({"broker_ids": brokers} for brokers in assignments)
    return {"name": name, "count": count, "assignments": rows or None}


async def grow(
    fake: FakeBroker,
    *topics: dict[str, Any],
    version: int = 3,
    timeout_ms: int = 10_000,
    validate_only: bool = False,
) -> dict[str, Any]:
    body = {"topics": topics, "timeout": timeout_ms, "validate_only": validate_only}
    answer = await fake.call(ApiKey.CREATE_PARTITIONS, version, body)
    return {row.name: row for row in answer.results}


async def make(fake: FakeBroker, name: str, count: int = 2) -> None:
    topic = {"name": name, "num_partitions": count, "replication_factor": 1, "assignments": (), "configs": ()}
    body = {"topics": (topic,), "timeout": 10_000, "validate_only": False}
    (row,) = (await fake.call(ApiKey.CREATE_TOPICS, 7, body)).topics
    assert row.error_code is ErrorCode.NONE


async def reassign(
    fake: FakeBroker,
    targets: Mapping[tuple[str, int], tuple[int, ...] | None],
    *,
    version: int = 1,
    **fields: Any,
) -> dict[tuple[str, int], tuple[ErrorCode, str | None]]:
    topics: dict[str, list[dict[str, Any]]] = {}
    for (topic, number), target in targets.items():
        topics.setdefault(topic, []).append({"partition_index": number, "replicas": target})
    rows = tuple({"name": topic, "partitions": tuple(parts)} for topic, parts in topics.items())
    answer = await fake.call(
        ApiKey.ALTER_PARTITION_REASSIGNMENTS, version, {"topics": rows, "timeout": 1000, **fields}
    )
    assert (answer.error_code, answer.error_message) == (ErrorCode.NONE, None)
    return {
        (topic.name, part.partition_index): (part.error_code, part.error_message)
        for topic in answer.responses
        for part in topic.partitions
    }
