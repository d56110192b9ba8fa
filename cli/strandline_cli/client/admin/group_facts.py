"""The facts about a group that the brokers have measured. `activity` reads them, and `diagnosis` draws conclusions.

`strandline groups describe` and the console show these facts whether or not they lead to a finding.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from strandline_broker.group.awaited import AwaitedMember
from strandline_broker.group.commit_ages import CommitAges
from strandline_broker.group.progress import PartitionActivity
from strandline_broker.group.rebalances import Trigger
from strandline_broker.security.throttles import WINDOW_MS
from strandline_broker.share.failures import ExpiredLocks
from strandline_cli.client.admin.groups import Member
from strandline_cli.client.positions import Partition


class Throttling(NamedTuple):
    """The recent pauses that one broker has imposed on a member."""

    member: Member
    client_id: str
    """The member's own client id, or that of its producer."""
    broker_id: int
    limit: str
    paused_ms: int


class Replicas(NamedTuple):
    """The brokers of a partition."""

    leader: int | None
    in_sync: Sequence[int]
    out_of_sync: Sequence[int]


class BrokerProblem(NamedTuple):
    """A problem that a broker reports."""

    broker_id: int
    reason: str


@dataclass(frozen=True, slots=True)
class Activity:
    """What the brokers have measured about a group. None means that a fact is not available."""

    partitions: Mapping[Partition, PartitionActivity] | None = None
    """The progress of the members."""
    commits: Mapping[Partition, CommitAges] = field(default_factory=dict)
    triggers: Sequence[Trigger] | None = None
    cycles: Sequence[Trigger] = ()
    locks: Sequence[tuple[Partition, ExpiredLocks]] = ()
    """A partition has an entry for each broker on which its locks have expired."""
    stable_offsets: Mapping[Partition, int] = field(default_factory=dict)
    """The offsets at which `read_committed` consumers stop, for the partitions with lag."""
    replicas: Mapping[Partition, Replicas] = field(default_factory=dict)
    offline: Sequence[Partition] = ()
    """The partitions without a leader in all visible topics. It is unknown to which topics a member writes."""
    throttling: Sequence[Throttling] | None = None
    """The longest pauses first."""
    problems: Mapping[Partition, BrokerProblem] = field(default_factory=dict)
    """The problems of the brokers that serve a partition or coordinate the group."""
    commit_problem: str | None = None
    """The reason why the coordinator cannot store commits, if there is one."""
    awaited: Sequence[AwaitedMember] = ()
    """The members that a running rebalance waits for, the longest wait first."""
    missing: Sequence[str] = ()
    """Why facts are missing."""

    @property
    def last_commit_age_ms(self) -> int | None:
        """The time since the group's last commit in any partition."""
        return min((ages.commit_ms for ages in self.commits.values()), default=None)

    def partition_json(self, partition: Partition) -> dict[str, Any]:
        """Return the fields that `-o json` and the console add to a partition."""
        commit_ms, progress_ms = self.commits.get(partition, (None, None))
        return {"lastCommitAgeMs": commit_ms, "lastProgressAgeMs": progress_ms}

    def to_json(self) -> dict[str, Any]:
        """Return the fields that `-o json` and the console add to the group."""
        return {
            "lastCommitAgeMs": self.last_commit_age_ms,
            "rebalances": None if self.triggers is None else list(map(_trigger_json, self.triggers)),
            "throttling": None if self.throttling is None else list(map(_throttling_json, self.throttling)),
        }


def _trigger_json(trigger: Trigger) -> dict[str, Any]:
    return {
        "ageMs": trigger.age_ms,
        "reason": trigger.cause,
        "client": trigger.client_id,
        "host": trigger.host,
        "clientReason": trigger.client_reason or None,
    }


def _throttling_json(throttling: Throttling) -> dict[str, Any]:
    return {
        "memberId": throttling.member.member_id,
        "client": throttling.client_id,
        "host": throttling.member.host,
        "broker": throttling.broker_id,
        "quota": throttling.limit,
        "pausedMs": throttling.paused_ms,
        "windowMs": WINDOW_MS,
    }
