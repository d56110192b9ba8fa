"""Derives the status of topics and partitions from the copier's state. It sends no requests."""

from __future__ import annotations

import math
from typing import Final

from strandline_cli.mirror import rules
from strandline_cli.mirror.checkpoint import Checkpoint
from strandline_cli.mirror.state import Mirror, Partition, Topic
from strandline_cli.mirror.status import (
    UNAVAILABLE,
    PartitionStatus,
    Problem,
    Reason,
    TopicState,
    TopicStatus,
)

_NOT_STALLED: Final = (
    *UNAVAILABLE,
    Reason.DELETED_IN_TARGET,
    Reason.LAGGING,
    Reason.SETTINGS_DIFFER,
    Reason.GROUPS_NOT_COPIED,
    Reason.PROMOTION_NOT_APPLIED,
)
_MAX_RANGES: Final = 10
_FRESH_S: Final = 5.0
"""An older end offset does not show that the source is idle."""


def topic_status(mirror: Mirror, topic: Topic, now: float) -> TopicStatus:
    """Return a topic's status. Failures are reported if they are lasting at the time `now`."""
    sources = (topic.mismatch, *topic.step_problems.values())
    problems = [problem for tracked in sources if (problem := tracked.lasting(now))]
    if topic.promoted and (topic.partitions or topic.target is None):
        return _promoted_status(mirror, topic)
    partitions = tuple(_partition_status(partition, now) for partition in topic.partitions)
    reasons = [
        problem.reason for problem in (*problems, *(partition.problem for partition in partitions)) if problem
    ]
    if any(reason not in _NOT_STALLED for reason in reasons) or is_paused(mirror):
        state = TopicState.STALLED
    elif not topic.partitions:
        state = TopicState.PENDING
    else:
        state = (
            TopicState.PROMOTING if mirror.request(topic) and not mirror.spec.copy else TopicState.FOLLOWING
        )
    waiting = blockers(mirror, topic)
    if (failure := topic.step_problems.get("promote")) and failure.problem:
        waiting.append(failure.problem)
    return TopicStatus(
        topic.name, state, partitions, tuple(problems), tuple(waiting), differences=tuple(topic.differences)
    )


def is_paused(mirror: Mirror) -> bool:
    """Return whether records must not be copied, because the target would let every client read them."""
    problem = mirror.problem("acls")
    return problem is not None and problem.reason is Reason.AUTHORIZATION_DISABLED


def blockers(mirror: Mirror, topic: Topic) -> list[Problem]:
    """Return what a guarded promotion of a topic waits for."""
    if (
        mirror.spec.copy is not None
        and topic.partitions
        and all(entry.is_complete for entry in topic.partitions)
    ):
        return []
    if topic.mismatch.problem is not None:
        return [topic.mismatch.problem]
    if not topic.partitions:
        return [Problem(Reason.LAGGING, f"{topic.name}: the copy has not begun")]
    if topic.source is None:
        return [mirror.problem("source") or Problem(Reason.LAGGING, f"{topic.name}: the lag is unknown")]
    now = mirror.clock.monotonic()
    # The marker of a transaction may be among the skipped records of a repartition topic. Its records are deleted, too.
    may_skip = rules.is_repartition_topic(topic.name, topic.settings)
    found = []
    for partition in topic.partitions:
        status = _partition_status(partition, math.inf, ignore_deleted=may_skip)
        is_fresh = partition.verified_epoch is not None and now < partition.confirmed_at + _FRESH_S
        found.append((status, partition.confirmed_at - partition.changed_at if is_fresh else 0))
    problem = mirror.problem("acls")
    return rules.blockers(topic.name, found) + ([problem] if problem else [])


def _partition_status(partition: Partition, now: float, *, ignore_deleted: bool = False) -> PartitionStatus:
    copied, stable = partition.copied, partition.stable
    is_open = copied is not None and stable is not None and stable < copied
    if ignore_deleted and partition.source_stable == copied:
        is_open = False
    problem = None if partition.is_complete else partition.state.problem or partition.tracked.lasting(now)
    problem = problem or rules.deleted_in_target(partition.name, partition.state)
    return _status(partition.index, partition.state, copied, stable if is_open else None, problem)


def _status(
    index: int, stored: Checkpoint, copied: int | None, open_transaction: int | None, problem: Problem | None
) -> PartitionStatus:
    end = stored.source_end if stored.cut is None else stored.cut
    is_comparable = stored.problem is None or stored.problem.reason not in rules.CHANGED_HISTORY
    lag = max(end - copied, 0) if end is not None and copied is not None and is_comparable else None
    return PartitionStatus(index, copied, end, stored.observed_ms, lag, open_transaction, problem)


def _final(partition: Partition) -> Checkpoint:
    """Return the checkpoint at the promotion. If a user set `mirror.promoted`, there is only the last regular one."""
    return partition.record if partition.record is not None and partition.record.final else partition.state


def _promoted_status(mirror: Mirror, topic: Topic) -> TopicStatus:
    finals = {partition: _final(partition) for partition in topic.partitions}
    partitions = tuple(
        _status(partition.index, final, final.offset, final.open_transaction, None)
        for partition, final in finals.items()
        if final.final or partition.saved is not None
    )
    forced = any(final.forced for final in finals.values())
    given_up = list((rules.losses if forced else rules.aborted)(topic.name, partitions))
    if not any(final.final for final in finals.values()):
        # A user has set `mirror.promoted`, so nothing has waited for the lag.
        given_up = list(rules.losses(topic.name, (entry for entry in partitions if entry.lag)))
    deleted = (rules.deleted_in_target(partition.name, final) for partition, final in finals.items())
    given_up += [rules.without_advice(problem) for problem in deleted if problem]
    if (
        forced
        and mirror.spec.groups
        and not all(final.groups_copied for final in finals.values() if final.final)
    ):
        given_up.append(f"{topic.name}: group offsets may be old, so consumers may read records again")
    problems = []
    if mirror.spec.copy is None:
        problems = [problem for problem in (topic.mismatch.problem, _still_written(topic, finals)) if problem]
    outcome = next(iter(finals.values()), Checkpoint())
    differences = outcome.differences or ()
    if partitions and not outcome.final:
        differences = (
            f"{topic.name}: the differences are unknown, because no copier has stored this promotion",
        )
    return TopicStatus(
        topic.name,
        TopicState.PROMOTED,
        partitions,
        tuple(problems),
        forced=forced,
        given_up=tuple(given_up),
        differences=differences,
        omitted_differences=outcome.omitted_differences or 0,
    )


def _still_written(topic: Topic, finals: dict[Partition, Checkpoint]) -> Problem | None:
    ranges = [
        f"{partition.name} offsets {final.offset} to {end - 1}"
        for partition, final in finals.items()
        if (end := partition.latest_source_end) is not None and end > max(final.offset, final.source_end or 0)
    ]
    if not ranges:
        return None
    more = f" and {len(ranges) - _MAX_RANGES} more partitions" if len(ranges) > _MAX_RANGES else ""
    return Problem(
        Reason.SOURCE_STILL_WRITTEN,
        f"the source has records that are not copied, because the topic is promoted: "
        f"{', '.join(ranges[:_MAX_RANGES])}{more}; move their producers",
    )
