"""The status that a mirror's copier reports to the command line and to the Mirror resource.

The status is an immutable snapshot with three levels: a `MirrorStatus` has a `TopicStatus` for each topic, which has a
`PartitionStatus` for each partition. Each level can have `Problem`s.

A number or a time that is None is unknown, as when the source is unreachable. The JSON form omits such a field, so that
a reader cannot mistake it for zero.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final, NamedTuple

from strandline_cluster.validation.quantity import format_time


class Reason(StrEnum):
    """Why a partition, a topic or the whole mirror makes no progress, or what blocks a promotion."""

    # The partition or topic stalls until it is copied again or promoted with `force`.
    DIVERGED = "Diverged"
    SOURCE_TRUNCATED = "SourceTruncated"
    SOURCE_RECREATED = "SourceRecreated"
    SOURCE_DELETED = "SourceDeleted"
    RECORDS_EXPIRED = "RecordsExpired"
    TOMBSTONES_MAY_BE_MISSING = "TombstonesMayBeMissing"
    OLD_MESSAGE_FORMAT = "OldMessageFormat"
    TARGET_EXISTS = "TargetExists"
    # The copy continues, but only `force` promotes it.
    DELETED_IN_TARGET = "DeletedInTarget"
    # The copier retries.
    SOURCE_UNAVAILABLE = "SourceUnavailable"
    TARGET_UNAVAILABLE = "TargetUnavailable"
    ACCESS_DENIED = "AccessDenied"
    SOURCE_DAMAGED = "SourceDamaged"
    SOURCE_REJECTED = "SourceRejected"
    TARGET_REJECTED = "TargetRejected"
    AUTHORIZATION_DISABLED = "AuthorizationDisabled"
    SETTINGS_DIFFER = "SettingsDiffer"
    TOPIC_NOT_FOUND = "TopicNotFound"
    COPIER_NOT_RUNNING = "CopierNotRunning"
    # These only block a promotion.
    LAGGING = "Lagging"
    SOURCE_ACTIVE = "SourceActive"
    TRANSACTION_OPEN = "TransactionOpen"
    GROUPS_NOT_COPIED = "GroupsNotCopied"
    ACLS_NOT_COPIED = "AclsNotCopied"
    PROMOTION_NOT_APPLIED = "PromotionNotApplied"
    # After a promotion.
    SOURCE_STILL_WRITTEN = "SourceStillWritten"


UNAVAILABLE: Final = (Reason.SOURCE_UNAVAILABLE, Reason.TARGET_UNAVAILABLE)
"""The reasons which mean only that a cluster does not respond at the moment."""


class TopicState(StrEnum):
    """The stage of a topic's migration.

    | state | meaning |
    |---|---|
    | PENDING | the copying has not begun |
    | FOLLOWING | the copier appends the source's records to the target |
    | STALLED | a problem of the topic or of a partition needs attention, or the target lacks authorization |
    | PROMOTING | a promotion is requested, but not complete |
    | PROMOTED | the copying has ended, and the topic accepts producers |
    """

    PENDING = "Pending"
    FOLLOWING = "Following"
    STALLED = "Stalled"
    PROMOTING = "Promoting"
    PROMOTED = "Promoted"


class Problem(NamedTuple):
    """A reason, and a message that says what to do."""

    reason: Reason
    message: str

    def to_json(self) -> dict[str, str]:
        """Return the JSON form."""
        return {"reason": self.reason.value, "message": self.message}


@dataclass(frozen=True)
class PartitionStatus:
    """The progress of one partition. After a promotion, the values are those at the promotion."""

    partition: int
    copied: int | None = None
    """The offset up to which the target has committed the source's records."""
    source_end: int | None = None
    """The last known end offset of the source, or the end of a topic copy."""
    observed_ms: int | None = None
    """When the source reported `source_end`. Records that it received later are unknown."""
    lag: int | None = None
    """The number of offsets that were not copied, as of `observed_ms`."""
    open_transaction: int | None = None
    """The first offset of the oldest open transaction. A forced promotion aborts it."""
    problem: Problem | None = None

    def to_json(self) -> dict[str, Any]:
        """Return the JSON form."""
        return _without_unknown(
            partition=self.partition,
            copiedOffset=self.copied,
            sourceEndOffset=self.source_end,
            lag=self.lag,
            observedAt=None if self.observed_ms is None else format_time(self.observed_ms),
            openTransactionOffset=self.open_transaction,
            problem=self.problem and self.problem.to_json(),
        )


@dataclass(frozen=True)
class TopicStatus:
    """The progress of one topic."""

    name: str
    """The name in the target."""
    state: TopicState
    partitions: tuple[PartitionStatus, ...] = ()
    problems: tuple[Problem, ...] = ()
    """Problems of the topic as a whole. After a promotion, they include producers that still write to the source."""
    blockers: tuple[Problem, ...] = ()
    """What a promotion without `force` would wait for."""
    forced: bool = False
    """Whether the topic was promoted with `force`."""
    given_up: tuple[str, ...] = ()
    """Sentences that describe what a forced promotion lost, such as uncopied records and open transactions."""
    differences: tuple[str, ...] = ()
    """How the target differs from the source, apart from the lag. For a promoted topic, as of its promotion."""
    omitted_differences: int = 0
    """The number of further differences, which did not fit into the promotion's checkpoint."""

    @property
    def lag(self) -> int | None:
        """The sum of the partitions' lag, or None if any is unknown."""
        return _total([partition.lag for partition in self.partitions])

    def to_json(self) -> dict[str, Any]:
        """Return the JSON form."""
        return _without_unknown(
            name=self.name,
            state=self.state.value,
            lag=self.lag,
            forced=self.forced or None,
            givenUp=list(self.given_up) or None,
            differences=list(self.differences) or None,
            omittedDifferences=self.omitted_differences or None,
            problems=[problem.to_json() for problem in self.problems],
            blockers=[problem.to_json() for problem in self.blockers],
            partitions=[partition.to_json() for partition in self.partitions],
        )


@dataclass(frozen=True)
class MirrorStatus:
    """The state of a mirror at one time."""

    observed_ms: int
    topics: tuple[TopicStatus, ...] = ()
    problems: tuple[Problem, ...] = ()
    """Problems of no single topic: connections, groups and ACLs."""
    groups: int = 0
    """The number of groups whose offsets are copied."""
    groups_ahead: tuple[str, ...] = ()
    """Groups that have a higher offset in the target than in the source. They are never moved back."""
    acls: int | None = None
    """The number of copied ACLs."""
    copied_bytes: int = 0
    """The bytes that this process has copied."""

    @property
    def lag(self) -> int | None:
        """The lag of all topics that are not promoted, or None if any is unknown."""
        if self.promoted:
            return 0
        return _total([topic.lag for topic in self.topics if topic.state is not TopicState.PROMOTED])

    @property
    def promoted(self) -> bool:
        """Whether there are topics, and all are promoted."""
        return bool(self.topics) and all(topic.state is TopicState.PROMOTED for topic in self.topics)

    def all_problems(self) -> list[Problem]:
        """Return the problems of the mirror, its topics and their partitions. Each message names its subject."""
        topic_problems: list[Problem] = []
        for topic in self.topics:
            topic_problems += topic.problems
            topic_problems += [partition.problem for partition in topic.partitions if partition.problem]
        # An unavailable cluster is reported once, and not for each partition.
        reported_outages = {problem.reason for problem in self.problems}.intersection(UNAVAILABLE)
        return [
            *self.problems,
            *(problem for problem in topic_problems if problem.reason not in reported_outages),
        ]

    def to_json(self) -> dict[str, Any]:
        """Return the JSON form, with every partition."""
        return _without_unknown(
            observedAt=format_time(self.observed_ms),
            lag=self.lag,
            copiedBytes=self.copied_bytes,
            groups=self.groups,
            groupsAhead=list(self.groups_ahead),
            acls=self.acls,
            problems=[problem.to_json() for problem in self.problems],
            topics=[topic.to_json() for topic in self.topics],
        )


def _total(values: list[int | None]) -> int | None:
    """Return the sum, or None if there are no values or any is unknown."""
    if not values or None in values:
        return None
    return sum(value for value in values if value is not None)


def _without_unknown(**fields: object) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}
