"""Sums the records that a group has lost, skipped or given up, by group and topic.

A group's lost records were deleted before the group read them. Skipped records, in contrast, still existed. A share
group *gives up* a record by dropping it or by copying it to a dead-letter topic.

The broker's metrics report these sums. For a consumer group, the coordinator has the whole count (`topic_losses`). A share
group's loss in a partition has two parts, which depend on its start offset:

- The start offset is still below the log start. The coordinator reports the distance between them (`topic_losses`).
- The start offset has moved past deleted records. The partition's leader reports their number (`passed_by_share_groups`).

Different brokers may report the two parts, so a share group's total is the sum over all brokers.
"""

import asyncio
from collections import Counter
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.share.failures import FailedRecords

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from strandline_broker.monitoring.share_progress import Progress
    from strandline_broker.server.broker import Broker


class TopicLosses(NamedTuple):
    """The numbers of lost and skipped records that a coordinator has found, by group and then by topic.

    A missing topic has a count of 0, and a count of None is unknown. A missing group means different things in the two
    fields, so read them through `lost_in` and `skipped_in`.
    """

    lost: dict[str, dict[str, int | None]]
    """If a group is missing, its losses are unknown."""
    skipped: dict[str, dict[str, int | None]]
    """An omitted group has skipped nothing."""

    def lost_in(self, group: str, topic: str) -> int | None:
        """Return a group's lost records in a topic."""
        return self.lost[group].get(topic, 0) if group in self.lost else None

    def skipped_in(self, group: str, topic: str) -> int | None:
        """Return a group's skipped records in a topic. One check finds both counts, so they are unknown together."""
        if self.lost_in(group, topic) is None:
            return None
        return self.skipped.get(group, {}).get(topic, 0)


class ShareFailure(NamedTuple):
    """A share group's failed records in the partitions of a topic that one broker has led."""

    group: str
    topic: str
    dropped: int
    dead_letters: int
    rejected: int = 0


async def topic_losses(broker: Broker, shares: Sequence[Progress]) -> TopicLosses:
    """Return the lost and skipped records of the groups that this broker coordinates.

    `shares` has the start offsets of the share groups, which are compared with the log start of each partition.
    """
    checker = broker.groups.losses
    share_partitions = {(progress.topic, index) for progress in shares for index in progress.offsets}
    report, log_ranges = await asyncio.gather(checker.report(), checker.log_ranges(share_partitions, set()))
    # Add the coordinator's part of each share group's loss.
    for progress in shares:
        counts = report.lost.setdefault(progress.group, {})
        for index, start_offset in progress.offsets.items():
            log_range = log_ranges.get((progress.topic, index))
            if log_range is None:
                counts[progress.topic, index] = None
            else:
                counts[progress.topic, index] = max(0, log_range.start - start_offset)
    lost = {group: _sum_by_topic(counts) for group, counts in report.lost.items()}
    skipped = {}
    for group, skips in report.skipped.items():
        skipped[group] = _sum_by_topic({partition: skip.records for partition, skip in skips.items()})
    return TopicLosses(lost, skipped)


def _sum_by_topic(counts: Mapping[tuple[str, int], int | None]) -> dict[str, int | None]:
    """Sum the counts of partitions by topic.

    A sum with an unknown part is None, because a partial sum would rise again later and look like a new loss.
    """
    totals: dict[str, int | None] = {}
    for (topic, _), count in counts.items():
        total = totals.get(topic, 0)
        totals[topic] = None if total is None or count is None else total + count
    return totals


def passed_by_share_groups(broker: Broker) -> list[tuple[str, str, int]]:
    """Return the deleted offsets that share groups have passed in the partitions that this broker leads.

    Each row has a group, a topic and a count. The largest count comes first.
    """
    totals: Counter[tuple[str, str]] = Counter()
    for group, counts in (broker.share_losses() or {}).items():
        for (topic, _), count in counts.items():
            totals[group, topic] += count
    return [(group, topic, count) for (group, topic), count in totals.most_common()]


def failed_in_share_groups(broker: Broker) -> list[ShareFailure]:
    """Return the leader's counts of failed records, the largest first."""
    totals: dict[tuple[str, str], FailedRecords] = {}
    for group, counts in (broker.share_failures() or {}).items():
        for (topic, _), failed in counts.items():
            totals[group, topic] = totals.get((group, topic), FailedRecords()).plus(failed)
    rows = [ShareFailure(group, topic, *failed) for (group, topic), failed in totals.items()]
    return sorted(rows, key=lambda row: row.dropped + row.dead_letters + row.rejected, reverse=True)


def expired_in_share_groups(broker: Broker) -> dict[tuple[str, ...], int]:
    """Return the number of records whose locks have expired on this broker, by group and topic."""
    totals: Counter[tuple[str, ...]] = Counter()
    for group, by_partition in broker.expired_locks().items():
        for (topic, _), locks in by_partition.items():
            totals[group, topic] += locks.records
    return dict(totals)
