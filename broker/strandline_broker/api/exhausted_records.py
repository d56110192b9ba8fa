"""Lets clients read and shorten a share group's lists of exhausted records (`share.exhausted`).

Kafka has no API for these lists, so each appears as the group config `strandline.exhausted.TOPIC-PARTITION`. Any broker
serves them, through the share coordinators. They are part of the group's progress and not of its settings, so they need
the same permissions as its start offsets, and `kafkaAdmin` does not restrict them:

| request | effect | permission on the group and the topic |
|---|---|---|
| DescribeConfigs that names only such keys | returns the lists | Describe; DescribeConfigs also suffices on the group |
| IncrementalAlterConfigs with SUBTRACT on one such key | removes the offsets that a requeue has written | Read |
"""

import asyncio
import re
from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from strandline_broker.api.authorization import (
    DESCRIBE_GROUP,
    DESCRIBE_GROUP_CONFIGS,
    DESCRIBE_TOPIC,
    READ_GROUP,
    READ_TOPIC,
)
from strandline_broker.api.groups import check_group_id
from strandline_broker.share import exhausted
from strandline_broker.share.state import SharePartitionKey
from strandline_cluster.partitions.internal_topics import SHARE_GROUP_STATE
from strandline_cluster.settings.group_config import EXHAUSTED_PREFIX, MAX_EXHAUSTED_KEYS
from strandline_protocol.errors import DecodeError, ErrorCode, KafkaError, quoted

if TYPE_CHECKING:
    from strandline_broker.api.context import BrokerApi
    from strandline_broker.net.connection import Connection

_KEY: Final = re.compile(re.escape(EXHAUSTED_PREFIX) + r"(.{1,249})-([0-9]{1,9})")
_MAX_VALUE_LENGTH: Final = 32_767


async def describe(
    broker: BrokerApi, connection: Connection, group_id: str, keys: Collection[str]
) -> dict[str, str | None]:
    """Return the list for each key, or None while its share coordinator is unavailable. Raises KafkaError."""
    if not broker.access.may(connection, DESCRIBE_GROUP_CONFIGS, group_id):
        broker.access.check(connection, DESCRIBE_GROUP, group_id)
    check_group_id(group_id)
    if len(keys) > MAX_EXHAUSTED_KEYS:
        raise KafkaError(
            ErrorCode.POLICY_VIOLATION,
            f"Request at most {MAX_EXHAUSTED_KEYS} lists of exhausted records at a time.",
        )
    partitions = {key: _parse_key(key) for key in keys}
    for topic, _ in partitions.values():
        broker.access.check(connection, DESCRIBE_TOPIC, topic)
    share_keys = [_share_key(broker, group_id, topic, index) for topic, index in partitions.values()]
    lists = await asyncio.gather(*(_read(broker, key) for key in share_keys))
    return dict(zip(partitions, lists, strict=True))


async def _read(broker: BrokerApi, key: SharePartitionKey) -> str | None:
    if not _has_share_state(broker):
        return ""
    try:
        summary = await broker.share_state.summarize(key)
    except KafkaError:
        return None
    return "" if summary is None else exhausted.to_text(summary.exhausted)


async def remove(
    broker: BrokerApi, connection: Connection, group_id: str, key: str, value: str, *, validate_only: bool
) -> None:
    """Remove the offsets in `value` from the list of `key`. Raises KafkaError."""
    broker.access.check(connection, READ_GROUP, group_id)
    check_group_id(group_id)
    topic, index = _parse_key(key)
    broker.access.check(connection, READ_TOPIC, topic)
    share_key = _share_key(broker, group_id, topic, index)
    if len(value) > _MAX_VALUE_LENGTH:
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"The value has more than {_MAX_VALUE_LENGTH} characters.")
    try:
        spans = exhausted.from_text(value)
    except DecodeError as error:
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"Invalid value for {key}: {error}") from None
    if spans and not validate_only and _has_share_state(broker):
        await broker.share_state.remove_exhausted(share_key, spans)


def _has_share_state(broker: BrokerApi) -> bool:
    """Return whether the topic of the share coordinators exists. Any call to them would otherwise create it."""
    return broker.view.topic_by_name(SHARE_GROUP_STATE) is not None


def _parse_key(key: str) -> tuple[str, int]:
    match = _KEY.fullmatch(key)
    if match is None:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, f"{quoted(key)} is not {EXHAUSTED_PREFIX}TOPIC-PARTITION."
        )
    return match[1], int(match[2])


def _share_key(broker: BrokerApi, group_id: str, name: str, index: int) -> SharePartitionKey:
    topic = broker.view.topic_by_name(name)
    if topic is None or index >= topic.partition_count:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    return SharePartitionKey(group_id, topic.topic_id, index)
