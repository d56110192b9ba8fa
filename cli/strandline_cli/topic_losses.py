"""Decides which records a change of a topic puts at risk, and how many. This module does no I/O.

A small change of a setting can delete records permanently, so commands warn before they apply it. For example, lowering
`retention.ms` from seven days to one day deletes the records of six days.

A `TopicChange` has *hazards*: the ways in which it deletes records or separates a key from its history.
`client.admin.loss_counts` reads what the brokers hold, and `commands.loss_warnings` prints the resulting `Loss` values.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto


class Cause(Enum):
    """Why records are at risk."""

    DELETION = auto()
    """The topic is deleted with all its records."""
    AGE = auto()
    """A stricter `retention.ms` applies."""
    SIZE = auto()
    """A stricter `retention.bytes` applies."""
    COMPACTION = auto()
    """Compaction is enabled, which keeps only the latest record of each key."""
    MOVED_KEYS = auto()
    """A compacted topic gets more partitions, so a key's new records may no longer replace its old ones."""


@dataclass(frozen=True, slots=True)
class TopicChange:
    """A topic's settings before and after a change, in canonical spelling. An unset key has Kafka's default."""

    topic: str
    before: Mapping[str, str]
    after: Mapping[str, str]
    adds_partitions: bool = False


@dataclass(frozen=True, slots=True)
class Hazard:
    """One way in which a change affects the existing records of a topic."""

    topic: str
    cause: Cause
    limit: int = 0
    """The new retention.ms for AGE, and the new retention.bytes for SIZE."""


@dataclass(frozen=True, slots=True)
class Loss:
    """A hazard with its numbers of records. None means that a number is unknown."""

    hazard: Hazard
    total: int | None = None
    """The records that the topic has."""
    affected: int | None = None
    """The records that the hazard deletes or separates from their key's history."""
    is_partial: bool = False
    """Whether only some records were examined, so that more may be affected."""

    @property
    def is_harmless(self) -> bool:
        """Whether it is known that no existing record is affected."""
        return self.affected == 0 and not self.is_partial


@dataclass(frozen=True, slots=True)
class LogSize:
    """The size of a partition. Brokers report bytes only for the part on the leader's volume."""

    offsets: int
    """The number of offsets in the whole log, including those that are only in tiered storage."""
    local_offsets: int
    """The number of offsets on the leader's volume, which occupy `local_bytes`."""
    local_bytes: int


def hazards_of(change: TopicChange) -> list[Hazard]:
    """Return the hazards that a change introduces."""
    from strandline_cluster.settings.topic_config import effective

    before, after = effective(change.before), effective(change.after)
    old_policy, new_policy = before["cleanup.policy"], after["cleanup.policy"]
    hazards = []
    for cause, setting in ((Cause.AGE, "retention.ms"), (Cause.SIZE, "retention.bytes")):
        # A negative limit means unlimited. Without the policy `delete`, no limit applies.
        old_limit = int(before[setting]) if "delete" in old_policy else -1
        new_limit = int(after[setting]) if "delete" in new_policy else -1
        if new_limit >= 0 and (old_limit < 0 or new_limit < old_limit):
            hazards.append(Hazard(change.topic, cause, new_limit))
    if "compact" in new_policy and "compact" not in old_policy:
        hazards.append(Hazard(change.topic, Cause.COMPACTION))
    if "compact" in new_policy and change.adds_partitions:
        hazards.append(Hazard(change.topic, Cause.MOVED_KEYS))
    return hazards


def deletions_of(change: TopicChange) -> list[Hazard]:
    """Return the hazards of a change that delete records."""
    return [hazard for hazard in hazards_of(change) if hazard.cause is not Cause.MOVED_KEYS]


def count_compacted(keys: Sequence[bytes | None]) -> int:
    """Count the records that compaction would remove, given the key of each record in one partition.

    Compaction keeps one record for each distinct key, and no record without a key.
    """
    return len(keys) - len(set(keys) - {None})


def estimate_excess(logs: Sequence[LogSize], limit_bytes: int) -> int | None:
    """Estimate how many offsets a limit of `limit_bytes` per partition would delete from all of `logs`.

    The average size of a partition's local records tells how many offsets fit into the limit. The result is None if a
    partition has no local records to measure, or if an estimate of zero would rest on records that were not measured.
    """
    excess = 0
    for log in logs:
        if log.local_offsets <= 0 or log.local_bytes <= 0:
            return None
        kept = limit_bytes * log.local_offsets // log.local_bytes
        excess += max(log.offsets - kept, 0)
    # Records that are only in the bucket may be larger, so an estimate cannot rule out a loss.
    has_unmeasured = any(log.local_offsets < log.offsets for log in logs)
    return None if excess == 0 and has_unmeasured else excess
