"""Moves one member of a consumer group towards its target assignment, so that no partition ever has two owners.

The *target* says which partitions each member should have. It cannot take effect at once, because a partition's old owner
must stop consuming and commit its offset before the new owner starts. For example, to move a partition from A to B:

1. A's heartbeat returns an assignment without the partition. A is now *revoking* it, and still counts as its owner.
2. B's heartbeats do not return the partition yet, because it is *unreleased*.
3. A's next heartbeat reports that A no longer has the partition, which frees it.
4. B's next heartbeat returns the partition.

Each heartbeat calls `reconcile` for its own member. The functions here only compute the member's next state, and
`membership` stores it. The states are:

```
               the target lacks partitions that the member owns
     STABLE -------------------------------------------------------> UNREVOKED_PARTITIONS
      ^  |                                                             |   keeps its epoch
      |  | another member still owns a part of the target              |
      |  v                                                             | the member reports that it
    UNRELEASED_PARTITIONS <--------------------------------------------+ has revoked them
      has the assignment epoch                                           (to STABLE if nothing is missing)
```

A member's epoch becomes the *assignment epoch*, which numbers the target, as soon as it has nothing left to revoke. Until
then the member receives no new partitions. A partition is free once its owner has reported an assignment without it, or has
been removed from the group.

Source: Kafka 4.2, `CurrentAssignmentBuilder`.
"""

from collections.abc import Mapping

from strandline_broker.group.consumer.group import ConsumerGroup
from strandline_broker.group.consumer.records import Current, MemberState, Owned
from strandline_broker.group.modern.assignors import Assignment


def reconcile(
    group: ConsumerGroup, member_id: str, reported: Assignment | None, *, resubscribed: bool
) -> Current:
    """Return a member's next epoch, state and current assignment. The group is not changed.

    `reported` has the partitions that the member says it owns. None means that the request left them out because they have
    not changed. `resubscribed` says whether the request has changed the member's subscription.
    """
    current = group.current(member_id)
    is_still_revoking = current.state is MemberState.UNREVOKED_PARTITIONS and _may_own(
        reported, current.revoking
    )
    if is_still_revoking or group.is_reconciled(member_id):
        # The member cannot follow the target now, or has already reached it. It must still give up at once any topics to
        # which it no longer subscribes.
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
    """Whether the topic exists and the member subscribes to it, by name or through its regular expression."""
    topic = group.cluster.by_id.get(topic_id)
    member = group.members[member_id]
    if topic is None:
        return False
    return topic.name in member.topic_names or topic.name in group.matched_topics(member)


def _follow_target(group: ConsumerGroup, member_id: str, reported: Assignment | None) -> Current:
    """Revoke the partitions that the target lacks. Once none remain, add the target's partitions that are free."""
    current = group.current(member_id)
    # The target may be older than the member's subscription, so ignore the topics that the member no longer wants.
    target = {
        topic_id: partitions
        for topic_id, partitions in group.targets.get(member_id, {}).items()
        if _subscribes_to(group, member_id, topic_id)
    }
    # Split what the member has into what it keeps and what it must revoke. Both map each topic id and partition to the
    # epoch in which the member received the partition.
    assigned: dict[bytes, dict[int, int]] = {}
    revoking: dict[bytes, dict[int, int]] = {}
    for topic_id, epochs in current.assigned.items():
        wanted = target.get(topic_id, frozenset())
        for partition, since_epoch in epochs.items():
            if partition in wanted:
                assigned.setdefault(topic_id, {})[partition] = since_epoch
            else:
                revoking.setdefault(topic_id, {})[partition] = since_epoch
    # If the member's report already lacks these partitions, there is no revocation to wait for.
    if revoking and _may_own(reported, revoking):
        return Current(
            epoch=current.epoch,
            previous_epoch=current.epoch,
            state=MemberState.UNREVOKED_PARTITIONS,
            assigned=assigned,
            revoking=revoking,
        )

    # Nothing is left to revoke, so the member takes every missing partition of its target that has no other owner.
    state = MemberState.STABLE
    for topic_id, partitions in target.items():
        # The member itself is still listed as the owner of the partitions that it has just revoked.
        just_revoked = current.revoking.get(topic_id, {})
        missing = partitions.difference(assigned.get(topic_id, ()))
        for partition in sorted(missing):
            if group.has_owner(topic_id, partition) and partition not in just_revoked:
                state = MemberState.UNRELEASED_PARTITIONS
            else:
                assigned.setdefault(topic_id, {})[partition] = group.assignment_epoch
    return Current(epoch=group.assignment_epoch, previous_epoch=current.epoch, state=state, assigned=assigned)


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
        return current  # the member still subscribes to all of its topics
    if _may_own(reported, revoking):
        return current._replace(state=MemberState.UNREVOKED_PARTITIONS, assigned=kept, revoking=revoking)
    return current._replace(assigned=kept)
