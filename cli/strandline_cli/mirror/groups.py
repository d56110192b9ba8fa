"""Copies the offsets of the selected groups in the following topics, only forwards and only up to the copied records."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from strandline_broker.errors import ErrorCode
from strandline_broker.wire.apis import ApiKey
from strandline_cli.mirror import calls, rules
from strandline_cli.mirror.calls import Committed
from strandline_cli.mirror.cluster import Cluster, Key, by_topic
from strandline_cli.mirror.errors import RequestError, check, problem_of
from strandline_cli.mirror.spec import Selector, selects
from strandline_cli.mirror.state import Mirror, Partition, Topic
from strandline_cli.mirror.status import Problem, Reason
from strandline_cluster.mirroring import is_copier_group

_RECOMMIT_S: Final = 3600.0
"""Unchanged offsets are committed again, because they would expire in a standby."""
_HAS_MEMBERS: Final = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION, ErrorCode.NON_EMPTY_GROUP)
_NOT_IN_SOURCE: Final = (ErrorCode.GROUP_AUTHORIZATION_FAILED, ErrorCode.UNSUPPORTED_VERSION)
"""How a source can reject the request for a group that only the target has."""


class BothOffsets(NamedTuple):
    """A group's offsets in both clusters, by the partition's key in each."""

    theirs: Mapping[Key, Committed]
    ours: Mapping[Key, Committed]


class Groups:
    """Copies group offsets, and remembers the results for the status."""

    def __init__(self, mirror: Mirror) -> None:
        self._mirror = mirror
        self._committed_at: dict[str, float] = {}
        # A periodic pass must not commit after the last pass of a promotion.
        self._passing = asyncio.Lock()
        self.copied: set[str] = set()
        """The groups that have offsets in mirrored topics."""
        self.ahead: set[str] = set()

    async def copy(
        self, topics: Iterable[Topic], *, final: bool = False, write: bool = True
    ) -> Problem | None:
        """Copy the offsets in these topics, and return the first problem. `final` waits for open transactions."""
        async with self._passing:
            partitions = {
                partition.source_key: partition
                for topic in topics
                if topic.source is not None and topic.is_following
                for partition in topic.existing
                # After a truncation, the source's offsets refer to other records.
                if not (partition.state.problem and partition.state.problem.reason in rules.CHANGED_HISTORY)
            }
            if not partitions:
                return None
            groups, problems = await self.list_groups()
            if not problems:
                self.copied &= groups.keys()
                self.ahead &= groups.keys()
                self._committed_at = {name: at for name, at in self._committed_at.items() if name in groups}
            unlisted: dict[str, bool] = {}
            if final and not problems:
                # A listing omits groups whose coordinator is moving or offline. Earlier passes have copied their names.
                known, problems = await _list_groups(self._mirror.target, self._mirror.spec.groups)
                unlisted = {name: is_share for name, is_share in known.items() if name not in groups}
                groups |= unlisted

            async def copy_group(name: str) -> None:
                try:
                    await self._copy(name, partitions, is_share=groups[name], final=final, write=write)
                except RequestError as error:
                    if name in unlisted and error.code in _NOT_IN_SOURCE:
                        return
                    message = f"group {name} has members in the target and is behind the source; stop them"
                    has_members = error.code in _HAS_MEMBERS
                    problems.append(
                        Problem(Reason.GROUPS_NOT_COPIED, message)
                        if has_members
                        else problem_of(error, f"group {name}")
                    )

            await calls.for_each(sorted(groups), copy_group)
            return min(problems, default=None)

    async def read_both(
        self, partitions: Mapping[Key, Partition]
    ) -> tuple[dict[str, BothOffsets], list[Problem]]:
        """Return the offsets of the selected groups that either cluster has, and the failures."""
        mirror = self._mirror
        in_source, problems = await self.list_groups()
        in_target, target_problems = await _list_groups(mirror.target, mirror.spec.groups)
        groups: dict[str, BothOffsets] = {}

        async def read_group(name: str) -> None:
            is_share = in_source.get(name, False) or in_target.get(name, False)
            try:
                # The target is read first. Otherwise, a copier could move it past the offsets read in the source.
                read = _share_offsets if in_target.get(name, is_share) else calls.fetch_offsets
                ours = await read(mirror.target, self._target_name(name))
                theirs = await self._read_source(name, partitions, is_share=in_source.get(name, is_share))
            except RequestError as error:
                problems.append(problem_of(error, f"group {name}"))
            else:
                groups[name] = BothOffsets(theirs, ours)

        await calls.for_each(sorted(in_source | in_target), read_group)
        return groups, problems + target_problems

    def _target_name(self, name: str) -> str:
        copy = self._mirror.spec.copy
        return copy.groups[name] if copy else name

    async def _read_source(
        self, name: str, partitions: Mapping[Key, Partition], *, is_share: bool, stable: bool = False
    ) -> dict[Key, Committed]:
        source = self._mirror.source
        if not is_share:
            return await calls.fetch_offsets(source, name, only=partitions, stable=stable)
        ends = {key: partition.copied or 0 for key, partition in partitions.items()}
        offsets = await _share_offsets(source, name, ends)
        return {key: committed for key, committed in offsets.items() if key in partitions}

    async def list_groups(self) -> tuple[dict[str, bool], list[Problem]]:
        """Return whether each selected group of the source is a share group, and the problems of the listing."""
        spec, source = self._mirror.spec, self._mirror.source
        selectors = tuple(map(Selector, spec.copy.groups)) if spec.copy else spec.groups
        found, problems = await _list_groups(source, selectors)
        if not problems:
            # The listing hides groups that the copier may not describe. A request by name reports the denial.
            empty = [
                entry.text for entry in selectors if entry.is_prefix and not any(map(entry.matches, found))
            ]
            problems = await _check_prefixes(source, empty)
            names = [
                entry.text for entry in selectors if not entry.is_prefix and not is_copier_group(entry.text)
            ]
            found = dict.fromkeys(names, False) | found
        return found, problems

    async def _copy(
        self, name: str, partitions: Mapping[Key, Partition], *, is_share: bool, final: bool, write: bool
    ) -> None:
        mirror, target_name = self._mirror, self._target_name(name)
        theirs = await self._read_source(name, partitions, is_share=is_share, stable=final)
        if not theirs:
            self.copied.discard(name)
            self.ahead.discard(name)
            return
        ours = await (_share_offsets if is_share else calls.fetch_offsets)(mirror.target, target_name)
        now = mirror.clock.monotonic()
        is_old = not is_share and now >= self._committed_at.get(name, -math.inf) + _RECOMMIT_S
        moved, unchanged, is_ahead = {}, {}, False
        for key, committed in theirs.items():
            partition = partitions[key]
            current = ours.get(partition.key, Committed(-1))
            is_ahead |= current.offset > committed.offset
            if partition.copied is None or partition.topic.promoted:
                continue
            if (offset := min(committed.offset, partition.copied)) > current.offset:
                moved[partition.key] = committed._replace(offset=offset)
            elif committed.offset == current.offset and committed != current:
                unchanged[partition.key] = committed  # only the metadata is new
            elif is_old and offset == current.offset:
                unchanged[partition.key] = current
        self.copied.add(name)
        (self.ahead.add if is_ahead else self.ahead.discard)(name)
        if not write or not (moved or unchanged):
            return
        try:
            await (_alter_share_offsets if is_share else calls.commit_offsets)(
                mirror.target, target_name, moved | unchanged
            )
        except RequestError as error:
            # The offsets of a group with members do not expire.
            if moved or error.code not in _HAS_MEMBERS:
                raise
        if is_old:
            self._committed_at[name] = now


async def _list_groups(
    cluster: Cluster, selectors: Sequence[Selector]
) -> tuple[dict[str, bool], list[Problem]]:
    """Return whether each selected group that the brokers list is a share group, and the failures."""
    found: dict[str, bool] = {}
    problems: list[Problem] = []

    async def list_broker(broker: int) -> None:
        try:
            response = await cluster.send(ApiKey.LIST_GROUPS, {}, broker)
            check(cluster.side, response)
        except RequestError as error:
            problems.append(problem_of(error, "groups"))
            return
        for group in response.groups:
            if selects(selectors, group.group_id) and not is_copier_group(group.group_id):
                found[group.group_id] = "share" in (
                    group.protocol_type,
                    getattr(group, "group_type", "").lower(),
                )

    if selectors:
        await calls.for_each(cluster.brokers, list_broker)
    return found, problems


async def _check_prefixes(source: Cluster, prefixes: Sequence[str]) -> list[Problem]:
    """Return a problem for each prefix whose groups the copier may not describe.

    Any broker checks the permission before it finds that it is not the coordinator, or that the group does not exist.
    """
    if not prefixes:
        return []
    body = {"groups": [f"{prefix}*" for prefix in prefixes], "include_authorized_operations": False}
    try:
        response = await source.send(ApiKey.DESCRIBE_GROUPS, body)
    except RequestError as error:
        return [problem_of(error, "groups")]
    return [
        Problem(
            Reason.ACCESS_DENIED,
            f"groups {group.group_id}: the source lists none; allow Describe on them there",
        )
        for group in response.groups
        if group.error_code == ErrorCode.GROUP_AUTHORIZATION_FAILED
    ]


async def _share_offsets(
    cluster: Cluster, group: str, ends: Mapping[Key, int] | None = None
) -> dict[Key, Committed]:
    """Return a share group's start offsets. `ends` are end offsets from before this call.

    Kafka's start offset can be one acknowledgement old. A group without lag has finished all records below `ends`.
    """

    def read(response: Any) -> dict[Key, Committed]:
        found = {}
        for described in response.groups:
            if described.error_code == ErrorCode.GROUP_ID_NOT_FOUND:
                continue
            check(cluster.side, described)
            for topic in described.topics:
                for row in topic.partitions:
                    check(cluster.side, row)
                    key = topic.topic_name, row.partition_index
                    finished = (ends or {}).get(key, 0) if getattr(row, "lag", -1) == 0 else 0
                    if row.start_offset >= 0:
                        found[key] = Committed(max(row.start_offset, finished))
        return found

    body = {"groups": [{"group_id": group, "topics": None}]}
    return await cluster.send_to_coordinator(group, ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, body, read)


async def _alter_share_offsets(cluster: Cluster, group: str, offsets: Mapping[Key, Committed]) -> None:
    """Set start offsets. OffsetCommit would create a classic group, which takes the share group's id."""

    def read(response: Any) -> None:
        for row in (response, *(row for topic in response.responses for row in topic.partitions)):
            check(cluster.side, row)

    topics = by_topic(((key, {"start_offset": entry.offset}) for key, entry in offsets.items()), "topic_name")
    await cluster.send_to_coordinator(
        group, ApiKey.ALTER_SHARE_GROUP_OFFSETS, {"group_id": group, "topics": topics}, read
    )
