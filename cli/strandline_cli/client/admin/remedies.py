"""Chooses the remedy for a member that commits fewer records than arrive. Known facts often rule out more consumers.

The first row that applies decides:

| fact | remedy |
|---|---|
| One partition alone is too much for the member. | more partitions, because only one member reads a partition |
| `range` has given the member one partition of each topic. | another assignor, because `range` divides each topic alone |
| A thread of Kafka Streams is idle. | more partitions, because there are more threads than tasks |
| Another member is idle. | a check of the assignment, because a new member would be idle too |
| none of these | more consumers |
"""

from typing import Final

from strandline_cli.client.admin.groups import Group, Member
from strandline_cluster.reports.wording import plural

_MORE_PARTITIONS: Final = "spread the records over more partitions"


def remedy_for_overload(group: Group, member: Member, *, has_hot_partition: bool) -> str:
    """Return what helps besides a faster member. A *hot* partition alone receives more than the member commits."""
    if has_hot_partition or len(member.partitions) == 1:
        return _MORE_PARTITIONS
    idle_count = sum(not other.partitions for other in group.members)
    has_one_partition_per_topic = len({topic for topic, _ in member.partitions}) == len(member.partitions)
    if group.assignor == "range" and has_one_partition_per_topic:
        return _change_assignor(group, idle_count)
    if not idle_count:
        return "add consumers"
    if group.assignor == "stream":
        return _MORE_PARTITIONS
    return f"check the assignor and the subscriptions, which leave {plural(idle_count, 'member')} idle"


def _change_assignor(group: Group, idle_count: int) -> str:
    if group.type == "consumer":
        change = "set group.remote.assignor to uniform"
    else:
        change = "set partition.assignment.strategy to round robin"
    idle = (
        f"leaves {plural(idle_count, 'member')} idle"
        if idle_count
        else "does not divide them among more members"
    )
    return (
        f"{change} unless the application joins these topics by partition. The assignor range gives it one partition "
        f"of each topic, and {idle}"
    )
