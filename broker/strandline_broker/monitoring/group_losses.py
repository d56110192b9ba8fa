"""Sums the records that were deleted before a group read them, by group and topic.

A consumer group's coordinator has its whole count. A share group's count has two parts. Its coordinator reports how far the
start offsets are below the log start, and each partition's leader reports the deleted offsets that the group has passed.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from strandline_broker.monitoring.share_progress import Progress
    from strandline_broker.server.broker import Broker


async def topic_losses(broker: Broker, shares: Sequence[Progress]) -> dict[str, dict[str, int | None]]:
    """Return the coordinator's counts by group and topic. An omitted group is unknown, and an omitted topic has no loss."""
    checker = broker.groups.losses
    shared = {(progress.topic, index) for progress in shares for index in progress.offsets}
    losses, logs = await asyncio.gather(checker.report(), checker.log_ranges(shared, set()))
    for progress in shares:
        counts = losses.setdefault(progress.group, {})
        for index, start_offset in progress.offsets.items():
            log = logs.get((progress.topic, index))
            counts[progress.topic, index] = None if log is None else max(0, log.start - start_offset)
    return {group: _sum_by_topic(counts) for group, counts in losses.items()}


def _sum_by_topic(counts: Mapping[tuple[str, int], int | None]) -> dict[str, int | None]:
    """Return None for a sum with an unknown part. A partial sum would rise again later, and look like a new loss."""
    totals: dict[str, int | None] = {}
    for (topic, _), count in counts.items():
        total = totals.get(topic, 0)
        totals[topic] = None if total is None or count is None else total + count
    return totals


def passed_by_share_groups(broker: Broker) -> list[tuple[str, str, int]]:
    """Return the leader's counts as group, topic and count, the largest first."""
    totals: Counter[tuple[str, str]] = Counter()
    for group, counts in (broker.share_losses() or {}).items():
        for (topic, _), count in counts.items():
            totals[group, topic] += count
    return [(group, topic, count) for (group, topic), count in totals.most_common()]
