"""Lists groups, and reads and changes the offsets of consumer groups and share groups."""

import itertools
from collections.abc import Container, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from strandline_client.kafka.errors import RequestError, ResponseError, check
from strandline_client.kafka.model import Key
from strandline_client.kafka.requests.partition_rows import by_topic, check_rows, rows_of
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from strandline_client.kafka.cluster import Cluster

BATCHED_OFFSETS_VERSION: Final = 8
"""The first version of OffsetFetch that accepts several groups (Kafka 3.0)."""
_OFFSETS_PER_COMMIT: Final = 200
"""The coordinator writes a commit as one record batch, whose size is limited. Each offset may carry a checkpoint of up
to 4 KB as its metadata, so larger commits are split."""


class Committed(NamedTuple):
    """A group's offset in a partition."""

    offset: int
    metadata: str = ""


class ShareOffset(NamedTuple):
    """A share group's progress in a partition. `start` is None until the group has used the partition.

    `lag` is None if the broker cannot compute it, as before Kafka 4.2.
    """

    start: int | None
    lag: int | None


class ListedGroup(NamedTuple):
    """A group in a broker's list. `state` and `type` are empty if the broker is too old to report them."""

    name: str
    protocol: str
    state: str
    type: str


async def list_groups_at(cluster: Cluster, broker: int) -> list[ListedGroup]:
    """Return the groups that one broker coordinates."""
    response = await cluster.send(ApiKey.LIST_GROUPS, {}, broker)
    check(cluster.side, response)
    return [
        ListedGroup(
            row.group_id, row.protocol_type, getattr(row, "group_state", ""), getattr(row, "group_type", "")
        )
        for row in response.groups
    ]


async def read_group_operations(cluster: Cluster, group: str) -> int:
    """Return the bit field of the operations that the user may perform on a group."""

    def read(response: Any) -> int:
        (row,) = response.groups
        if row.error_code == ErrorCode.GROUP_AUTHORIZATION_FAILED:
            return 0
        if row.error_code != ErrorCode.GROUP_ID_NOT_FOUND:
            check(cluster.side, row)
        return int(row.authorized_operations)

    body = {"groups": [group], "include_authorized_operations": True}
    return await cluster.send_to_coordinator(group, ApiKey.DESCRIBE_GROUPS, body, read)


async def find_hidden_groups(cluster: Cluster, groups: Sequence[str]) -> list[str]:
    """Return those of the groups that the user may not describe.

    Any broker checks the permission before it finds that it is not the coordinator, or that the group does not exist.
    """
    response = await cluster.send(ApiKey.DESCRIBE_GROUPS, {"groups": groups})
    return [row.group_id for row in response.groups if row.error_code == ErrorCode.GROUP_AUTHORIZATION_FAILED]


async def fetch_offsets(
    cluster: Cluster, group: str, *, only: Container[Key] | None = None, stable: bool = False
) -> dict[Key, Committed]:
    """Return a group's committed offsets, for all partitions or for those in `only`.

    An unknown group has no offsets. With `stable`, the request fails while an open transaction has pending offsets for
    the group, so that the caller cannot mistake the older offsets for final ones.
    """

    def read(response: Any) -> dict[Key, Committed]:
        (entry,) = getattr(response, "groups", [response])
        return _offsets_of(cluster.side, entry, only)

    body = _offset_fetch_body([group], stable=stable)
    return await cluster.send_to_coordinator(group, ApiKey.OFFSET_FETCH, body, read)


async def fetch_offsets_at(
    cluster: Cluster, coordinator: int, groups: Sequence[str]
) -> dict[str, dict[Key, Committed] | RequestError]:
    """Like `fetch_offsets`, for several groups of one coordinator. It needs `BATCHED_OFFSETS_VERSION`."""
    versions = range(BATCHED_OFFSETS_VERSION, BATCHED_OFFSETS_VERSION + 1)
    response = await cluster.send(
        ApiKey.OFFSET_FETCH, _offset_fetch_body(groups), coordinator, versions=versions
    )
    results: dict[str, dict[Key, Committed] | RequestError] = {}
    for entry in response.groups:
        try:
            results[entry.group_id] = _offsets_of(cluster.side, entry)
        except RequestError as error:
            results[entry.group_id] = error
    return results


def _offset_fetch_body(groups: Sequence[str], *, stable: bool = False) -> dict[str, Any]:
    """Return a request for all topics, with the fields of both forms. The older form has only the first group."""
    entries = [{"group_id": group, "topics": None} for group in groups]
    return {**entries[0], "groups": entries, "require_stable": stable}


def _offsets_of(side: str, entry: Any, only: Container[Key] | None = None) -> dict[Key, Committed]:
    if entry.error_code == ErrorCode.GROUP_ID_NOT_FOUND:
        return {}
    check(side, entry)
    rows = {key: row for key, row in rows_of(entry.topics).items() if only is None or key in only}
    check_rows(side, rows)
    return {
        key: Committed(row.committed_offset, row.metadata or "")
        for key, row in rows.items()
        if row.committed_offset >= 0
    }


async def commit_offsets(cluster: Cluster, group: str, offsets: Mapping[Key, Committed]) -> None:
    """Commit offsets for a group without members. They have no leader epoch, because the clusters' epochs differ."""

    def read(response: Any) -> None:
        check_rows(cluster.side, rows_of(response.topics))

    rows = (
        (key, {"committed_offset": offset, "committed_leader_epoch": -1, "committed_metadata": metadata})
        for key, (offset, metadata) in offsets.items()
    )
    while topics := by_topic(itertools.islice(rows, _OFFSETS_PER_COMMIT)):
        body = {"group_id": group, "generation_id_or_member_epoch": -1, "member_id": "", "topics": topics}
        await cluster.send_to_coordinator(group, ApiKey.OFFSET_COMMIT, body, read)


async def delete_committed(cluster: Cluster, group: str, keys: Iterable[Key]) -> None:
    """Delete a group's committed offsets in these partitions."""

    def read(response: Any) -> None:
        check(cluster.side, response)
        check_rows(cluster.side, rows_of(response.topics))

    body = {"group_id": group, "topics": by_topic((key, {}) for key in keys)}
    await cluster.send_to_coordinator(group, ApiKey.OFFSET_DELETE, body, read)


async def delete_group(cluster: Cluster, group: str) -> None:
    """Delete a group without members, unless it is gone already."""

    def read(response: Any) -> None:
        for result in response.results:
            if result.error_code != ErrorCode.GROUP_ID_NOT_FOUND:
                check(cluster.side, result)

    await cluster.send_to_coordinator(group, ApiKey.DELETE_GROUPS, {"groups_names": [group]}, read)


async def read_share_offsets(cluster: Cluster, group: str) -> dict[Key, ShareOffset | RequestError]:
    """Return a share group's progress in each of its partitions that the user may describe.

    A partition has an error while its leader or its share coordinator is unavailable.
    """

    def read(response: Any) -> dict[Key, ShareOffset | RequestError]:
        (entry,) = response.groups
        check(cluster.side, entry)
        return {
            key: _share_offset_of(cluster.side, row)
            for key, row in rows_of(entry.topics, "topic_name").items()
        }

    body = {"groups": [{"group_id": group, "topics": None}]}  # None requests all topics.
    return await cluster.send_to_coordinator(group, ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, body, read)


def _share_offset_of(side: str, row: Any) -> ShareOffset | RequestError:
    if row.error_code:
        return ResponseError(side, row)
    start, lag = row.start_offset, getattr(row, "lag", -1)
    return ShareOffset(start if start >= 0 else None, lag if lag >= 0 else None)


async def alter_share_offsets(cluster: Cluster, group: str, offsets: Mapping[Key, int]) -> None:
    """Set a share group's start offsets. The coordinator creates the group if it does not exist."""

    def read(response: Any) -> None:
        check(cluster.side, response)
        check_rows(cluster.side, rows_of(response.responses, "topic_name"))

    topics = by_topic(((key, {"start_offset": offset}) for key, offset in offsets.items()), "topic_name")
    body = {"group_id": group, "topics": topics}
    await cluster.send_to_coordinator(group, ApiKey.ALTER_SHARE_GROUP_OFFSETS, body, read)


async def delete_share_offsets(cluster: Cluster, group: str, topic: str) -> None:
    """Delete a share group's start offsets and delivery state in a topic."""

    def read(response: Any) -> None:
        # The response has one error code for the group, and one for each topic.
        for result in (response, *response.responses):
            check(cluster.side, result)

    body = {"group_id": group, "topics": [{"topic_name": topic}]}
    await cluster.send_to_coordinator(group, ApiKey.DELETE_SHARE_GROUP_OFFSETS, body, read)


async def describe_share_group(cluster: Cluster, group: str) -> tuple[int, Any]:
    """Return the coordinator's id and its description of the group, which is None unless that is a share group."""
    coordinator = await cluster.coordinator(group)

    def read(response: Any) -> tuple[int, Any]:
        (entry,) = response.groups
        # UNSUPPORTED_VERSION means that the cluster has share groups disabled.
        if entry.error_code in (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.UNSUPPORTED_VERSION):
            return coordinator.broker, None
        check(cluster.side, entry)
        return coordinator.broker, entry

    return await cluster.send_to_coordinator(group, ApiKey.SHARE_GROUP_DESCRIBE, {"group_ids": [group]}, read)
