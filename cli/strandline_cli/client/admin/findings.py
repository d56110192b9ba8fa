"""The result of a group's diagnosis, and the words that its messages share."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from strandline_cli.client.positions import Partition
from strandline_cluster.reports.wording import first_names, plural


class Kind(StrEnum):
    """The causes of lag. The values appear in JSON."""

    STUCK_PARTITION = "StuckPartition"
    OPEN_TRANSACTION = "OpenTransaction"
    SLOW_MEMBER = "SlowMember"
    REPEATED_REBALANCES = "RepeatedRebalances"
    STUCK_REBALANCE = "StuckRebalance"
    EXPIRED_LOCKS = "ExpiredLocks"
    OFFSET_BEYOND_END = "OffsetBeyondEnd"
    THROTTLED = "Throttled"
    CLUSTER_PROBLEM = "ClusterProblem"

    @property
    def words(self) -> str:
        """The name in text output, such as `stuck partition`."""
        return self.name.lower().replace("_", " ")


@dataclass(frozen=True, slots=True)
class Finding:
    """One cause of a group's lag."""

    kind: Kind
    message: str
    advice: str
    member_id: str | None = None
    partitions: Sequence[Partition] = ()
    """The affected partitions, the largest lag first."""
    client_reason: str | None = None
    """The client's own text that `message` quotes. It can name any topic that the client reads."""


@dataclass(slots=True)
class Diagnosis:
    """The causes that were found. Their absence means something only if nothing is `unknown`."""

    findings: list[Finding] = field(default_factory=list)
    unknown: list[str] = field(default_factory=list)
    """The reasons why a cause may have been missed."""
    seconds_left: int | None = None
    """When the last member will have caught up, or None if that is unknown or a member is not catching up."""

    @property
    def kinds(self) -> list[Kind]:
        """The distinct kinds of the findings."""
        return list(dict.fromkeys(finding.kind for finding in self.findings))

    def to_json(self) -> dict[str, Any]:
        """Return the document for `-o json` and for the console."""
        findings = [
            {
                "reason": finding.kind.value,
                "message": finding.message,
                "advice": finding.advice,
                "memberId": finding.member_id,
                "clientReason": finding.client_reason,
                "partitions": [{"topic": topic, "partition": index} for topic, index in finding.partitions],
            }
            for finding in self.findings
        ]
        return {"findings": findings, "unknown": self.unknown, "secondsLeft": self.seconds_left}


def name_partitions(partitions: Sequence[Partition]) -> str:
    """Return the first few partitions and the number of the others, as in `orders-0, orders-1 and 7 more`."""
    return first_names([f"{topic}-{index}" for topic, index in partitions])


def name_client(client_id: str, host: str) -> str:
    """Return a client id with its address."""
    return f"{client_id or 'a client'} on {host.removeprefix('/')}"


def period(time_ms: float) -> str:
    """Return a rounded time in the largest unit of which it has at least two."""
    for unit, unit_ms in (("day", 86_400_000), ("hour", 3_600_000), ("minute", 60_000)):
        if time_ms >= 2 * unit_ms:
            return plural(round(time_ms / unit_ms), unit)
    return plural(round(time_ms / 1000), "second")
