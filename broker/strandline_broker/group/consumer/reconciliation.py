"""Moves one member's current assignment towards its target, so that no partition ever has two owners.

```
               the target lacks partitions that the member owns
     STABLE -------------------------------------------------------> UNREVOKED_PARTITIONS
      ^  |                                                             |   keeps its epoch
      |  | another member still owns a part of the target              |
      |  v                                                             | the member reports that it
    UNRELEASED_PARTITIONS <--------------------------------------------+ has revoked them
      has the assignment epoch                                           (to STABLE if nothing is missing)
```

A member receives nothing new, and no new epoch, while it has partitions to revoke. A partition is free once its owner has
reported an assignment without it, or has been removed from the group.

Source: Kafka 4.2, `CurrentAssignmentBuilder`.
"""

from __future__ import annotations

from collections.abc import Mapping

from strandline_broker.group.consumer.group import ConsumerGroup
from strandline_broker.group.consumer.records import Current, MemberState, Owned
from strandline_broker.group.modern.assignors import Assignment


def reconcile(
    group: ConsumerGroup, member_id: str, reported: Assignment | None, *, resubscribed: bool
) -> Current:
    """Return a member's next state. `reported` has the partitions that it reports as owned, or None if unchanged."""
    current = group.current(member_id)
    must_wait = current.state is MemberState.UNREVOKED_PARTITIONS and _may_own(reported, current.revoking)
    if must_wait or group.is_reconciled(member_id):
        return _revoke_unsubscribed(group, member_id, reported) if resubscribed else current
    return _follow_target(group, member_id, reported)


def is_waiting_for_release(group: ConsumerGroup, member_id: str) -> bool:
    """Whether another member still owns a partition of this member's target."""
    assigned = group.current(member_id).assigned
    return any(
        partition not in assigned.get(topic_id, ()) and group.has_owner(topic_id, partition)
        for topic_id, partitions in group.targets.get(member_id, {}).items()
        for partition in partitions
    )


def _may_own(reported: Assignment | None, partitions: Owned) -> bool:
    """Whether the member may still own any of `partitions`. A member that reports nothing has released nothing."""
    if reported is None:
        return True
    for topic_id, reported_partitions in reported.items():
        if not reported_partitions.isdisjoint(partitions.get(topic_id, ())):
            return True
    return False


def _subscribes_to(group: ConsumerGroup, member_id: str, topic_id: bytes) -> bool:
    topic = group.cluster.by_id.get(topic_id)
    member = group.members[member_id]
    if topic is None:
        return False
    return topic.name in member.topic_names or topic.name in group.matched_topics(member)


def _follow_target(group: ConsumerGroup, member_id: str, reported: Assignment | None) -> Current:
    """Revoke the partitions that the target lacks. Once none remain, add the target's partitions that are free."""
    current = group.current(member_id)
    # The target may be older than the member's subscription.
    target = {
        topic_id: partitions
        for topic_id, partitions in group.targets.get(member_id, {}).items()
        if _subscribes_to(group, member_id, topic_id)
    }
    kept: dict[bytes, dict[int, int]] = {}
    revoking: dict[bytes, dict[int, int]] = {}
    for topic_id, epochs in current.assigned.items():
        wanted = target.get(topic_id, frozenset())
        for partition, since_epoch in epochs.items():
            if partition in wanted:
                kept.setdefault(topic_id, {})[partition] = since_epoch
            else:
                revoking.setdefault(topic_id, {})[partition] = since_epoch
    if revoking and _may_own(reported, revoking):
        return Current(
            epoch=current.epoch,
            previous_epoch=current.epoch,
            state=MemberState.UNREVOKED_PARTITIONS,
            assigned=kept,
            revoking=revoking,
        )

    state = MemberState.STABLE
    for topic_id, partitions in target.items():
        # The member itself is still listed as the owner of the partitions that it has just revoked.
        just_revoked = current.revoking.get(topic_id, {})
        missing = partitions.difference(kept.get(topic_id, ()))
        for partition in sorted(missing):
            if group.has_owner(topic_id, partition) and partition not in just_revoked:
                state = MemberState.UNRELEASED_PARTITIONS
            else:
                kept.setdefault(topic_id, {})[partition] = group.assignment_epoch
    return Current(epoch=group.assignment_epoch, previous_epoch=current.epoch, state=state, assigned=kept)


def _revoke_unsubscribed(group: ConsumerGroup, member_id: str, reported: Assignment | None) -> Current:
    """Revoke the topics that the member no longer subscribes to, without waiting for a new target."""
    current = group.current(member_id)
    kept: dict[bytes, Mapping[int, int]] = {}
    revoking = dict(current.revoking)
    for topic_id, epochs in current.assigned.items():
        if _subscribes_to(group, member_id, topic_id):
            kept[topic_id] = epochs
        else:
            revoking[topic_id] = {**revoking.get(topic_id, {}), **epochs}
    if len(kept) == len(current.assigned):
        return current
    if _may_own(reported, revoking):
        return current._replace(state=MemberState.UNREVOKED_PARTITIONS, assigned=kept, revoking=revoking)
    return current._replace(assigned=kept)
