"""Derives the status of topics and partitions from the copier's state. It sends no requests.

Before its promotion, a topic's status shows its current lag, its problems, and its *blockers*, which are the conditions
that a promotion without `force` (a *guarded* promotion) waits for. Afterwards, the status comes from the *final*
checkpoints that the promotion has stored, and shows what was given up.

Brief failures are retried without being reported. A failure is *lasting* once it has persisted long enough to be shown
at the time `now`, so `now=math.inf` shows every failure.
"""

import math
from typing import Final

from strandline_cluster.reports.wording import first_names
from strandline_workers.mirror import rules
from strandline_workers.mirror.checkpoint import Checkpoint
from strandline_workers.mirror.state import Mirror, Partition, Topic
from strandline_workers.mirror.status import (
    UNAVAILABLE,
    PartitionStatus,
    Problem,
    Reason,
    TopicState,
    TopicStatus,
)

# Problems that leave a topic in its normal state. Any other problem marks the topic as stalled.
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
    if topic.promoted and (topic.partitions or topic.target is None):
        return _promoted_status(mirror, topic)
    problems = []
    for tracked in (topic.mismatch, *topic.step_problems.values()):
        problem = tracked.lasting(now)
        if problem is not None:
            problems.append(problem)
    partitions = tuple(_partition_status(partition, now) for partition in topic.partitions)
    partition_problems = [partition.problem for partition in partitions if partition.problem]
    state = _unpromoted_state(mirror, topic, problems + partition_problems)
    waiting_for = blockers(mirror, topic)
    last_attempt = topic.step_problems.get("promote")
    if last_attempt is not None and last_attempt.problem is not None:
        waiting_for.append(last_attempt.problem)
    return TopicStatus(
        topic.name,
        state,
        partitions,
        tuple(problems),
        tuple(waiting_for),
        differences=tuple(topic.differences),
    )


def _unpromoted_state(mirror: Mirror, topic: Topic, problems: list[Problem]) -> TopicState:
    if any(problem.reason not in _NOT_STALLED for problem in problems) or is_paused(mirror):
        return TopicState.STALLED
    if not topic.partitions:
        return TopicState.PENDING
    if mirror.request(topic) and not mirror.spec.copy:
        return TopicState.PROMOTING
    return TopicState.FOLLOWING


def is_paused(mirror: Mirror) -> bool:
    """Return whether records must not be copied, because the target would let every client read them."""
    problem = mirror.problem("acls")
    return problem is not None and problem.reason is Reason.AUTHORIZATION_DISABLED


def blockers(mirror: Mirror, topic: Topic) -> list[Problem]:
    """Return what a guarded promotion of a topic waits for."""
    is_topic_copy = mirror.spec.copy is not None
    if is_topic_copy and topic.partitions and all(partition.is_complete for partition in topic.partitions):
        return []
    if topic.mismatch.problem is not None:
        return [topic.mismatch.problem]
    if not topic.partitions:
        return [Problem(Reason.LAGGING, f"{topic.name}: the copy has not begun")]
    if topic.source is None:
        return [mirror.problem("source") or Problem(Reason.LAGGING, f"{topic.name}: the lag is unknown")]
    now = mirror.clock.monotonic()
    # Kafka Streams deletes the records of a repartition topic once it has read them, so the copier may miss the marker
    # that ends a transaction. That transaction's records are deleted too, so it need not block the promotion.
    may_skip = rules.is_repartition_topic(topic.name, topic.settings)
    statuses_with_idle_s = []
    for partition in topic.partitions:
        status = _partition_status(partition, math.inf, ignore_deleted=may_skip)
        is_fresh = partition.verified_epoch is not None and now < partition.confirmed_at + _FRESH_S
        idle_s = partition.confirmed_at - partition.changed_at if is_fresh else 0
        statuses_with_idle_s.append((status, idle_s))
    problems = list(rules.blockers(topic.name, statuses_with_idle_s))
    acl_problem = mirror.problem("acls")
    if acl_problem is not None:
        problems.append(acl_problem)
    return problems


def _partition_status(partition: Partition, now: float, *, ignore_deleted: bool = False) -> PartitionStatus:
    """With `ignore_deleted`, a transaction that has ended in the source does not count as open in the target."""
    copied, stable = partition.copied, partition.stable
    has_open_transaction = copied is not None and stable is not None and stable < copied
    if ignore_deleted and partition.source_stable == copied:
        has_open_transaction = False
    problem = None
    if not partition.is_complete:
        problem = partition.state.problem or partition.tracked.lasting(now)
    if problem is None:
        problem = rules.deleted_in_target(partition.name, partition.state)
    return _status(
        partition.index, partition.state, copied, stable if has_open_transaction else None, problem
    )


def _status(
    index: int, stored: Checkpoint, copied: int | None, open_transaction: int | None, problem: Problem | None
) -> PartitionStatus:
    end = stored.source_end if stored.cut is None else stored.cut
    is_comparable = stored.problem is None or stored.problem.reason not in rules.CHANGED_HISTORY
    lag = max(end - copied, 0) if end is not None and copied is not None and is_comparable else None
    return PartitionStatus(index, copied, end, stored.observed_ms, lag, open_transaction, problem)


def _final_checkpoint(partition: Partition) -> Checkpoint:
    """Return the checkpoint at the promotion. If a user set `mirror.promoted`, there is only the last regular one."""
    return partition.record if partition.record is not None and partition.record.final else partition.state


def _promoted_status(mirror: Mirror, topic: Topic) -> TopicStatus:
    finals = {partition: _final_checkpoint(partition) for partition in topic.partitions}
    partitions = tuple(
        _status(partition.index, final, final.offset, final.open_transaction, None)
        for partition, final in finals.items()
        if final.final or partition.saved is not None
    )
    forced = any(final.forced for final in finals.values())
    given_up = _given_up(mirror, topic, finals, partitions, forced=forced)
    problems = []
    if mirror.spec.copy is None:
        problems = [
            problem
            for problem in (topic.mismatch.problem, _check_source_still_written(topic, finals))
            if problem
        ]
    # The checkpoint of partition 0 has the differences of the whole topic.
    first_checkpoint = next(iter(finals.values()), Checkpoint())
    differences = first_checkpoint.differences or ()
    if partitions and not first_checkpoint.final:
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
        omitted_differences=first_checkpoint.omitted_differences or 0,
    )


def _given_up(
    mirror: Mirror,
    topic: Topic,
    finals: dict[Partition, Checkpoint],
    partitions: tuple[PartitionStatus, ...],
    *,
    forced: bool,
) -> list[str]:
    """Describe the records, transactions and group offsets that a promotion has given up."""
    stored_by_copier = [checkpoint for checkpoint in finals.values() if checkpoint.final]
    if not stored_by_copier:
        # A user has set `mirror.promoted`, so nothing has waited for the lag.
        texts = list(rules.losses(topic.name, [partition for partition in partitions if partition.lag]))
    elif forced:
        texts = list(rules.losses(topic.name, partitions))
    else:
        texts = list(rules.aborted(topic.name, partitions))
    for partition, checkpoint in finals.items():
        problem = rules.deleted_in_target(partition.name, checkpoint)
        if problem is not None:
            texts.append(rules.without_advice(problem))
    are_groups_copied = all(checkpoint.groups_copied for checkpoint in stored_by_copier)
    if forced and mirror.spec.groups and not are_groups_copied:
        texts.append(f"{topic.name}: group offsets may be old, so consumers may read records again")
    return texts


def _check_source_still_written(topic: Topic, finals: dict[Partition, Checkpoint]) -> Problem | None:
    """Return a problem if the source has received records since the promotion."""
    ranges = []
    for partition, final in finals.items():
        end = partition.latest_source_end
        if end is not None and end > max(final.offset, final.source_end or 0):
            ranges.append(f"{partition.name} offsets {final.offset} to {end - 1}")
    if not ranges:
        return None
    return Problem(
        Reason.SOURCE_STILL_WRITTEN,
        f"the source has records that are not copied, because the topic is promoted: "
        f"{first_names(ranges, _MAX_RANGES)}; move their producers",
    )
