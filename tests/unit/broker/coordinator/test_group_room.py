"""At the broker's limits for groups, existing groups keep working and new groups get an explanatory error."""

import random
from typing import Any

import pytest

from strandline_broker.coordinator import groups
from strandline_broker.coordinator.groups import GroupMemoryLimits
from strandline_broker.group.config import GroupConfig
from strandline_broker.group.requests import CommitRequest, JoinRequest, PartitionCommit, TopicCommit
from strandline_broker.group.shard import GroupShard
from strandline_protocol.errors import ErrorCode, KafkaError


class Bench:
    """One shard whose appends are committed at once, and the room that it shares with others."""

    def __init__(self) -> None:
        self.shard = GroupShard(GroupConfig(), random.Random(1))
        self.room = GroupMemoryLimits()
        self.members: dict[str, str] = {}

    def _run(self, effects: Any) -> None:
        while effects.token is not None:
            effects = self.shard.append_committed(effects.token, 0)
        self.room.count([self.shard])

    def join(self, group: str, size: int = 10, *, again: bool = False) -> ErrorCode:
        """Let a member join, a static one, so that it needs one request."""
        member_id = next(iter(self.shard.describe_group(group, 5)["members"]))["member_id"] if again else ""
        join = JoinRequest(
            group, member_id, 10_000, 10_000, "consumer", (("range", bytes(size)),), group_instance_id="i"
        )
        try:
            self.room.reserve_member(self.shard, join)
        except KafkaError as refusal:
            self.message = refusal.message
            return refusal.code
        self._run(self.shard.join_group(object(), join, 0))
        return ErrorCode.NONE

    def commit(self, group: str, *partitions: int, metadata: str = "") -> ErrorCode:
        offsets = tuple(PartitionCommit(index, 5, metadata=metadata) for index in partitions)
        commit = CommitRequest(group, (TopicCommit("t", offsets),))
        try:
            self.room.reserve_offsets(self.shard, commit)
        except KafkaError as refusal:
            return refusal.code
        self._run(self.shard.commit_offsets(object(), commit, 0))
        return ErrorCode.NONE


def test_the_member_limit_rejects_only_new_members(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(groups, "MAX_MEMBERS", 2)
    bench = Bench()
    assert [bench.join(group) for group in "abc"] == [0, 0, ErrorCode.GROUP_MAX_SIZE_REACHED]
    assert bench.join("a", again=True) is ErrorCode.NONE


def test_member_metadata_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench()
    assert bench.join("a", groups.MAX_MEMBER_BYTES) is ErrorCode.MESSAGE_TOO_LARGE
    monkeypatch.setattr(groups, "MAX_METADATA_BYTES", 1_000)
    assert [bench.join(group, 400) for group in "abc"] == [0, 0, ErrorCode.GROUP_MAX_SIZE_REACHED]
    assert bench.join("a", 400, again=True) is ErrorCode.NONE
    assert bench.join("a", 401, again=True) is ErrorCode.GROUP_MAX_SIZE_REACHED


def test_groups_and_offsets_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench()
    monkeypatch.setattr(groups, "MAX_OFFSETS", 3)
    assert bench.commit("a", 0, 1) is ErrorCode.NONE
    assert bench.commit("b", 0, 1) is ErrorCode.INVALID_COMMIT_OFFSET_SIZE
    assert [bench.commit("a", 0, 1) for _ in range(5)] == [0] * 5, "what is there goes on"
    monkeypatch.setattr(groups, "MAX_OFFSETS", 100)
    monkeypatch.setattr(groups, "MAX_GROUPS", 1)
    assert bench.commit("b", 0) is ErrorCode.INVALID_COMMIT_OFFSET_SIZE
    assert bench.join("b") is ErrorCode.GROUP_MAX_SIZE_REACHED
    assert "Idle groups" in bench.message
    assert "strandline groups delete" in bench.message
    assert bench.commit("a", 2) is ErrorCode.NONE
    monkeypatch.setattr(groups, "MAX_OFFSET_TEXT", 100)
    assert bench.commit("a", 0, metadata="x" * 60) is ErrorCode.NONE
    assert bench.shard.offset_text == 60
    assert bench.commit("a", 1, metadata="x" * 60) is ErrorCode.INVALID_COMMIT_OFFSET_SIZE
    assert bench.commit("a", 0, metadata="y" * 60) is ErrorCode.NONE
    assert bench.commit("a", 0) is ErrorCode.NONE
    assert bench.shard.offset_text == 0
