"""Offsets that a producer commits for its consumer group within a transaction (KIP-447)."""

import random
from typing import Any

import pytest
from tests.harness.group.support import subscription

from strandline_broker.group.config import GroupConfig
from strandline_broker.group.requests import (
    CommitRequest,
    FetchOffsetsRequest,
    JoinRequest,
    PartitionCommit,
    SyncRequest,
    TopicCommit,
    TopicPartitions,
)
from strandline_broker.group.shard import GroupShard
from strandline_broker.machine import Effects, ProducerEpoch
from strandline_protocol.errors import ErrorCode

NONE = ErrorCode.NONE
PRODUCER = ProducerEpoch(7, 0)


class Log:
    """A shard whose records are committed at once, unless they are held."""

    def __init__(self) -> None:
        self.shard = GroupShard(GroupConfig(initial_rebalance_delay_ms=0), random.Random(1))
        self.records: list[tuple[bytes, bytes | None, int]] = []
        self.answers: dict[str, Any] = {}
        self.held: list[Effects] = []

    def carry_out(self, effects: Effects, *, hold: bool = False) -> None:
        self.answers |= {str(ticket): body for ticket, body in effects.replies}
        if not effects.records:
            return
        self.held.append(effects)
        if not hold:
            self.commit()

    def commit(self) -> None:
        for effects in self.held:
            producer_id = effects.producer.producer_id if effects.producer is not None else -1
            self.records += [(key, value, producer_id) for key, value in effects.records]
            self.answers |= {str(ticket): body for ticket, body in effects.committed}
            self.shard.append_committed(effects.token, 0)
        self.held.clear()

    def take_over(self) -> None:
        self.shard = GroupShard(self.shard.config, random.Random(2))
        for offset, (key, value, producer_id) in enumerate(self.records):
            self.shard.replay(key, value, offset=offset, timestamp_ms=0, producer_id=producer_id)
        self.shard.loaded(0)

    def send(self, offset: int, *, hold: bool = False, group: str = "g", **member: Any) -> ErrorCode | None:
        """TxnOffsetCommit for partition 0."""
        request = CommitRequest(
            group_id=group,
            topics=(TopicCommit("t", (PartitionCommit(0, offset, -1, ""),)),),
            member_id=member.get("member_id", ""),
            generation_id=member.get("generation_id", -1),
            group_instance_id=None,
            retention_time_ms=-1,
            api_version=3,
        )
        self.answers.pop("commit", None)
        self.carry_out(self.shard.commit_transactional_offsets("commit", request, PRODUCER, 0), hold=hold)
        body = self.answers.get("commit")
        return None if body is None else body["topics"][0]["partitions"][0]["error_code"]

    def committed(self, *, stable: bool = False) -> int | ErrorCode:
        request = FetchOffsetsRequest("g", (TopicPartitions("t", (0,)),), require_stable=stable)
        row = self.shard.fetch_offsets(request)["topics"][0]["partitions"][0]
        return row["error_code"] or row["committed_offset"]


@pytest.mark.parametrize("with_new_coordinator", [False, True])
@pytest.mark.parametrize("commit", [False, True])
def test_offsets_count_when_the_transaction_is_committed(commit: bool, with_new_coordinator: bool) -> None:
    log = Log()
    assert log.send(5, hold=True) is None
    assert log.committed(stable=True) is ErrorCode.UNSTABLE_OFFSET_COMMIT
    log.commit()
    assert log.answers["commit"]["topics"][0]["partitions"][0]["error_code"] is NONE
    if with_new_coordinator:
        log.take_over()
    assert log.committed() == -1
    assert log.committed(stable=True) is ErrorCode.UNSTABLE_OFFSET_COMMIT
    assert log.shard.offset_count == 1, "it takes memory already"
    log.shard.replay_end_transaction(PRODUCER.producer_id, committed=commit)
    assert log.committed(stable=True) == (5 if commit else -1)


def test_a_commit_that_could_not_be_written_leaves_nothing_unstable() -> None:
    log = Log()
    log.send(5, hold=True)
    (effects,) = log.held
    log.shard.append_failed(effects.token, ErrorCode.NOT_ENOUGH_REPLICAS, 0)
    assert log.committed(stable=True) == -1


def member_of(log: Log) -> str:
    """Let a member join; the group waits for its assignment."""
    join = JoinRequest(
        group_id="g",
        member_id="",
        group_instance_id=None,
        client_id="c",
        client_host="/h",
        protocol_type="consumer",
        protocols=(("range", subscription("t")),),
        session_timeout_ms=10_000,
        rebalance_timeout_ms=10_000,
        api_version=3,
    )
    log.carry_out(log.shard.join_group("join", join, 0))
    for key in (("join", "g"),):
        log.carry_out(log.shard.on_timer(key, 10_000))
    return str(log.answers["join"]["member_id"])


def test_only_the_present_generation_commits_and_a_rebalance_is_no_reason_to_reject() -> None:
    log = Log()
    member_id = member_of(log)
    assert log.send(5, member_id=member_id, generation_id=1) is NONE, "it waits for its assignment"
    sync = SyncRequest(
        group_id="g",
        member_id=member_id,
        group_instance_id=None,
        generation_id=1,
        protocol_type="consumer",
        protocol_name="range",
        assignments=((member_id, b""),),
    )
    log.carry_out(log.shard.sync_group("sync", sync, 0))
    assert log.send(6, member_id=member_id, generation_id=1) is NONE
    assert log.send(6, member_id=member_id, generation_id=0) is ErrorCode.ILLEGAL_GENERATION
    assert log.send(6, member_id="stranger", generation_id=1) is ErrorCode.UNKNOWN_MEMBER_ID
    assert log.send(6) is NONE, "clients before version 3 name no member"
    assert log.send(6, group="other", generation_id=1, member_id="m") is ErrorCode.ILLEGAL_GENERATION
