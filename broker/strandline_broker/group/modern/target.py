"""Computes and stores a group's target assignment, which says which partitions each member should consume.

The target is outdated when the group epoch is ahead of the assignment epoch (see `ModernGroup`). Heartbeats call
`update_target`, which has these phases:

1. Copy the members and their previous targets, and run the group's assignor on the copy.
2. Write a record for each member whose target has changed.
3. Write the new assignment epoch, which marks the target as complete.

For a large group, this work would block the event loop. It therefore runs in steps of a few milliseconds (see
`steps`). A small group needs one step and gets its target within the heartbeat, as in Kafka. For a large group, a timer
runs the remaining steps. The group stays in the state Assigning meanwhile, and its members follow the previous target.

Each step appends its own batch, so a failover can leave only some members with a new target. Two targets may then
contain the same partition. This is safe, because a member of a consumer group receives a partition only after the
previous owner has released it. It is also temporary, because phase 3 is missing and the next heartbeat computes the target
again.
"""

from collections import deque
from typing import Any

from strandline_broker.group.modern.assignors import Assignment, Subscriber
from strandline_broker.group.modern.group import ModernGroup, Part
from strandline_broker.group.modern.metadata import Topic
from strandline_broker.group.modern.steps import STEP_WORK, Computation, compute_step
from strandline_broker.group.outbox import Outbox
from strandline_protocol.errors import quoted

#: The first element of the key of the timer that runs a group's next step.
ASSIGN = "assign"

# The estimated work to encode and append one record, and each topic in it. One unit is about a microsecond.
_RECORD_WORK = 25
_TOPIC_WORK = 3

#: The members whose target has changed, each with its new target.
_Changes = deque[tuple[Subscriber, Assignment]]


def update_target(group: ModernGroup[Any], out: Outbox) -> None:
    """Start to compute the target assignment if it is outdated and no computation is running."""
    if group.epoch <= group.assignment_epoch or group.target_update is not None:
        return
    group.target_update = TargetUpdate(group).compute_step
    continue_target(group, out)
    # A group without any target has the assignment epoch 0, and a member that sends epoch 0 asks to join. The response
    # cannot tell a member to stay at that epoch, so the first target is completed now, however many steps it takes.
    while group.assignment_epoch == 0:
        continue_target(group, out)


def continue_target(group: ModernGroup[Any], out: Outbox) -> None:
    """Run the next step of the group's computation, if there is one. The `ASSIGN` timer calls this."""
    update = group.target_update
    if update is None:
        return
    # The computation is put back only after the step has returned. If the step raises an exception, the computation is
    # thus dropped, and the next heartbeat starts a new one.
    group.target_update = None
    is_finished = update(out)
    if not is_finished:
        group.target_update = update
        out.arm((ASSIGN, group.group_id), 0)


class TargetUpdate:
    """The computation of the target assignment for one group epoch.

    It works on a copy of the members, because the group can change between two steps. Such a change raises the group
    epoch, so the result is outdated when it is complete, and another computation follows.
    """

    def __init__(self, group: ModernGroup[Any]) -> None:
        self._group = group
        self._epoch = group.epoch
        self._computation = self._compute_changes(group.members.copy(), group.targets.copy())
        # None until the computation has finished. After that, the changes that are not written yet.
        self._changes: _Changes | None = None

    def compute_step(self, out: Outbox) -> bool:
        """Continue to compute the target or, once it is known, to write it. Return whether it is completely written."""
        if self._changes is None:
            self._changes = compute_step(self._computation)
            if self._changes is None:
                return False
        group, work = self._group, 0
        while self._changes:
            if work >= STEP_WORK:
                return False
            member, assignment = self._changes.popleft()
            # The member may have left since the computation began, or restarted under a new id if it is static.
            member_id = group.static_members.get(member.instance_id or "", member.member_id)
            if member_id in group.members:
                group.write(Part.TARGET, member_id, assignment, out)
            topics_work = sum(_TOPIC_WORK + len(partitions) // 4 for partitions in assignment.values())
            work += _RECORD_WORK + topics_work
        group.write(Part.TARGET_EPOCH, "", self._epoch, out)
        out.note(
            f"group {quoted(group.group_id)}: target assignment for epoch {self._epoch}, {len(group.members)} members"
        )
        return True

    def _compute_changes(
        self, members: dict[str, Any], targets: dict[str, Assignment]
    ) -> Computation[_Changes]:
        """Describe the members to the assignor, run it, and return the members whose target differs from `targets`.

        Each `yield` reports an estimate of the work since the previous one, so that the caller can end the step.
        """
        group = self._group
        # A topic can get more partitions between two steps. The first lookup of each name is kept, so that all members
        # see the same partition count. None stands for a topic that does not exist.
        topics_by_name: dict[str, Topic | None] = {}
        # Members with the same topic names share one dictionary, which the assignors recognize by its identity.
        subscriptions: dict[frozenset[str], dict[bytes, Topic]] = {}
        subscribers = []
        for member_id in sorted(members):
            member = members[member_id]
            names = _union(member.topic_names, group.matched_topics(member))
            if names not in subscriptions:
                topics: dict[bytes, Topic] = {}
                for name in sorted(names):
                    topic = topics_by_name.setdefault(name, group.cluster.by_name.get(name))
                    if topic is not None:
                        topics[topic.topic_id] = topic
                subscriptions[names] = topics
                yield len(names)
            previous = targets.get(member_id, {})
            subscribers.append(Subscriber(member_id, member.instance_id, subscriptions[names], previous))
            yield 2 + len(names) // 16
        changes: _Changes = deque()
        assign = group.assignor()
        assignments = yield from assign(subscribers)
        for subscriber, assignment in zip(subscribers, assignments, strict=True):
            if assignment != targets.get(subscriber.member_id):
                changes.append((subscriber, assignment))
            yield 1 + len(assignment) // 4
        return changes


def _union(named: frozenset[str], matched: frozenset[str]) -> frozenset[str]:
    """Return the topics to which a member subscribes by name or by pattern, without a copy if it uses only one way."""
    if not matched:
        return named
    if not named:
        return matched
    return named | matched
