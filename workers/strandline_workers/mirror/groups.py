"""Copies the committed offsets of the selected consumer groups and share groups to the target.

Consumers that move from the source cluster to the target should continue where they stopped. The copier therefore calls
`Groups.copy` regularly, and once more during a promotion. Each call is a *pass*. For a share group, a pass copies the start
offsets.

Records keep their offsets, so a group's offset needs no translation. It only moves forwards in the target, and never
beyond the copied records. For example, if a group is at offset 120 in the source and the copy ends at 100, the group gets
offset 100 now, and 120 in a later pass. Promoted topics are left alone.
"""

import asyncio
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from strandline_client.kafka.cluster import Cluster, for_each
from strandline_client.kafka.errors import RequestError, result_of
from strandline_client.kafka.model import Key
from strandline_client.kafka.requests.groups import (
    Committed,
    alter_share_offsets,
    commit_offsets,
    fetch_offsets,
    find_hidden_groups,
    list_groups_at,
    read_share_offsets,
)
from strandline_cluster.settings.mirroring import is_copier_group
from strandline_protocol.errors import ErrorCode
from strandline_workers.mirror import rules
from strandline_workers.mirror.errors import problem_of
from strandline_workers.mirror.spec import Selector, selects
from strandline_workers.mirror.state import Mirror, Partition, Topic
from strandline_workers.mirror.status import Problem, Reason

_RECOMMIT_S: Final = 3600.0
"""Unchanged offsets are committed again after this time. The target's groups have no members, so their offsets would
otherwise expire."""
_NO_OFFSET: Final = Committed(-1)
# How the target rejects the copier's commit if consumers are already running in that group.
_HAS_MEMBERS: Final = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION, ErrorCode.NON_EMPTY_GROUP)
_NOT_IN_SOURCE: Final = (ErrorCode.GROUP_AUTHORIZATION_FAILED, ErrorCode.UNSUPPORTED_VERSION)
"""How a source can reject the request for a group that only the target has."""


class BothOffsets(NamedTuple):
    """A group's offsets in both clusters, by the partition's key in each."""

    in_source: Mapping[Key, Committed]
    in_target: Mapping[Key, Committed]


class Groups:
    """Copies group offsets, and remembers the results for the status."""

    def __init__(self, mirror: Mirror) -> None:
        self._mirror = mirror
        # When each group's unchanged offsets were last committed again to keep them from expiring, on the monotonic
        # clock.
        self._committed_at: dict[str, float] = {}
        # Passes run one at a time. Otherwise, a slow periodic pass could commit older offsets after a promotion's pass.
        self._pass_lock = asyncio.Lock()
        self.copied: set[str] = set()
        """The groups that have offsets in mirrored topics."""
        self.ahead: set[str] = set()
        """The groups that have a higher offset in the target than in the source."""

    async def copy(
        self, topics: Iterable[Topic], *, final: bool = False, write: bool = True
    ) -> Problem | None:
        """Copy the groups' offsets in these topics, and return a problem if any group has failed.

        `final` marks the last pass before a promotion. That pass fails while an open transaction has pending offsets,
        and also tries the groups that only the target lists. With `write=False`, a pass only updates `copied` and
        `ahead`.
        """
        async with self._pass_lock:
            partitions = _copyable_partitions(topics)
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
                target_groups, problems = await _list_groups(self._mirror.target, self._mirror.spec.groups)
                unlisted = {name: is_share for name, is_share in target_groups.items() if name not in groups}
                groups |= unlisted

            async def copy_group(name: str) -> None:
                try:
                    await self._copy(name, partitions, is_share=groups[name], final=final, write=write)
                except RequestError as error:
                    if name in unlisted and error.code in _NOT_IN_SOURCE:
                        return
                    if error.code in _HAS_MEMBERS:
                        message = (
                            f"group {name} has members in the target and is behind the source; stop them"
                        )
                        problems.append(Problem(Reason.GROUPS_NOT_COPIED, message))
                    else:
                        problems.append(problem_of(error, f"group {name}"))

            await for_each(sorted(groups), copy_group)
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
                read = _share_offsets if in_target.get(name, is_share) else fetch_offsets
                target_offsets = await read(mirror.target, self._target_name(name))
                source_offsets = await self._read_source(
                    name, partitions, is_share=in_source.get(name, is_share)
                )
            except RequestError as error:
                problems.append(problem_of(error, f"group {name}"))
            else:
                groups[name] = BothOffsets(source_offsets, target_offsets)

        await for_each(sorted(in_source | in_target), read_group)
        return groups, problems + target_problems

    def _target_name(self, name: str) -> str:
        copy = self._mirror.spec.copy
        return copy.groups[name] if copy else name

    async def _read_source(
        self, name: str, partitions: Mapping[Key, Partition], *, is_share: bool, stable: bool = False
    ) -> dict[Key, Committed]:
        source = self._mirror.source
        if not is_share:
            return await fetch_offsets(source, name, only=partitions, stable=stable)
        ends = {key: partition.copied or 0 for key, partition in partitions.items()}
        offsets = await _share_offsets(source, name, ends)
        return {key: committed for key, committed in offsets.items() if key in partitions}

    async def list_groups(self) -> tuple[dict[str, bool], list[Problem]]:
        """Return whether each selected group of the source is a share group, and the problems of the listing."""
        spec, source = self._mirror.spec, self._mirror.source
        selectors = tuple(map(Selector, spec.copy.groups)) if spec.copy else spec.groups
        listed, problems = await _list_groups(source, selectors)
        if problems:
            return listed, problems
        # The listing hides groups that the copier may not describe. A request by name reports the denial.
        unmatched_prefixes = []
        exact_names = []
        for selector in selectors:
            if selector.is_prefix:
                if not any(selector.matches(name) for name in listed):
                    unmatched_prefixes.append(selector.text)
            elif not is_copier_group(selector.text):
                exact_names.append(selector.text)
        problems = await _check_prefixes(source, unmatched_prefixes)
        return dict.fromkeys(exact_names, False) | listed, problems

    async def _copy(
        self, name: str, partitions: Mapping[Key, Partition], *, is_share: bool, final: bool, write: bool
    ) -> None:
        mirror, target_name = self._mirror, self._target_name(name)
        source_offsets = await self._read_source(name, partitions, is_share=is_share, stable=final)
        if not source_offsets:
            self.copied.discard(name)
            self.ahead.discard(name)
            return
        read_offsets = _share_offsets if is_share else fetch_offsets
        target_offsets = await read_offsets(mirror.target, target_name)
        now = mirror.clock.monotonic()
        needs_renewal = not is_share and now >= self._committed_at.get(name, -math.inf) + _RECOMMIT_S
        # Both dictionaries are committed. `moved` has the offsets that advance. `unchanged` has those that only get new
        # metadata or are renewed before they expire.
        moved: dict[Key, Committed] = {}
        unchanged: dict[Key, Committed] = {}
        is_ahead = False
        for key, committed in source_offsets.items():
            partition = partitions[key]
            current = target_offsets.get(partition.key, _NO_OFFSET)
            if current.offset > committed.offset:
                is_ahead = True
            if partition.copied is None or partition.topic.promoted:
                continue
            offset = min(committed.offset, partition.copied)
            if offset > current.offset:
                moved[partition.key] = committed._replace(offset=offset)
            elif committed.offset == current.offset and committed.metadata != current.metadata:
                unchanged[partition.key] = committed
            elif needs_renewal and offset == current.offset:
                unchanged[partition.key] = current
        self.copied.add(name)
        if is_ahead:
            self.ahead.add(name)
        else:
            self.ahead.discard(name)
        if not write or not (moved or unchanged):
            return
        write_offsets = _alter_share_offsets if is_share else commit_offsets
        try:
            await write_offsets(mirror.target, target_name, moved | unchanged)
        except RequestError as error:
            # A group with members rejects the commit. Its offsets do not expire, so that matters only if one moves.
            if moved or error.code not in _HAS_MEMBERS:
                raise
        if needs_renewal:
            self._committed_at[name] = now


def _copyable_partitions(topics: Iterable[Topic]) -> dict[Key, Partition]:
    """Return the partitions in which group offsets are copied, by their key in the source."""
    partitions = {}
    for topic in topics:
        if topic.source is None or not topic.is_following:
            continue
        for partition in topic.existing:
            problem = partition.state.problem
            if problem is not None and problem.reason in rules.CHANGED_HISTORY:
                continue  # After a truncation, the source's offsets refer to other records.
            partitions[partition.source_key] = partition
    return partitions


async def _list_groups(
    cluster: Cluster, selectors: Sequence[Selector]
) -> tuple[dict[str, bool], list[Problem]]:
    """Return whether each selected group that the brokers list is a share group, and the failures."""
    is_share_by_name: dict[str, bool] = {}
    problems: list[Problem] = []

    async def list_broker(broker: int) -> None:
        try:
            listed = await list_groups_at(cluster, broker)
        except RequestError as error:
            problems.append(problem_of(error, "groups"))
            return
        for group in listed:
            if selects(selectors, group.name) and not is_copier_group(group.name):
                is_share_by_name[group.name] = "share" in (group.protocol, group.type.lower())

    if selectors:
        await for_each(cluster.brokers, list_broker)
    return is_share_by_name, problems


async def _check_prefixes(source: Cluster, prefixes: Sequence[str]) -> list[Problem]:
    """Return a problem for each prefix whose groups the copier may not describe."""
    if not prefixes:
        return []
    try:
        hidden = await find_hidden_groups(source, [f"{prefix}*" for prefix in prefixes])
    except RequestError as error:
        return [problem_of(error, "groups")]
    return [
        Problem(
            Reason.ACCESS_DENIED, f"groups {pattern}: the source lists none; allow Describe on them there"
        )
        for pattern in hidden
    ]


async def has_offsets(cluster: Cluster, group: str, topic: str) -> bool:
    """Return whether a consumer group or a share group has offsets in a topic. Raises RequestError."""
    offsets = await fetch_offsets(cluster, group) or await _share_offsets(cluster, group)
    return any(name == topic for name, _ in offsets)


async def _share_offsets(
    cluster: Cluster, group: str, ends: Mapping[Key, int] | None = None
) -> dict[Key, Committed]:
    """Return a share group's start offsets.

    The start offset that Kafka reports can be one acknowledgement out of date. `ends` corrects that: it has end offsets
    that were known before this call. If the group reports no lag, it has finished all records below them, so the result
    is at least that end.
    """
    try:
        results = await read_share_offsets(cluster, group)
    except RequestError as error:
        if error.code is not ErrorCode.GROUP_ID_NOT_FOUND:
            raise
        return {}
    start_offsets = {}
    for key, result in results.items():
        offset, lag = result_of(result)
        if offset is None:
            continue
        if ends and lag == 0:
            offset = max(offset, ends.get(key, 0))
        start_offsets[key] = Committed(offset)
    return start_offsets


async def _alter_share_offsets(cluster: Cluster, group: str, offsets: Mapping[Key, Committed]) -> None:
    """Set start offsets. OffsetCommit would create a classic group, which takes the share group's id."""
    await alter_share_offsets(cluster, group, {key: entry.offset for key, entry in offsets.items()})
