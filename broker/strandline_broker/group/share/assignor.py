"""The `simple` assignor of share groups, which gives a partition to several members if there are too few partitions.

Topics with the same subscribers form a pool. In a pool with M members and P partitions, each partition goes to ceil(M / P)
members, and the members' counts differ by at most one. Within those rules, members keep their previous partitions.

For example, 5 members and 2 partitions give 3 members for each partition. One member gets both partitions, and the other
members get one each. A member's list of partitions is its *share*, and the *quota* is the size of the smaller shares.

The result depends only on the input, not on hash order. Each `yield` reports an estimate of the work since the previous one
(see `modern.slices`).

Source: Kafka 4.2, `SimpleAssignor`, for the number of members per partition.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import TypeAlias

from strandline_broker.group.modern.assignors import Assignment, Subscriber, subscribers_by_topic
from strandline_broker.group.modern.slices import Computation

NAME = "simple"

#: A partition index and a topic id. The index comes first, so that a sorted list alternates between the topics.
_Partition: TypeAlias = tuple[int, bytes]


def assign(assignable: Assignment, members: Sequence[Subscriber]) -> Computation[list[Assignment]]:
    """Assign the `assignable` partitions of the topics to which the members subscribe."""
    # By the indexes of the subscribers, the partitions of their pool.
    pools: dict[tuple[int, ...], dict[bytes, frozenset[int]]] = {}
    subscribed_topics = yield from subscribers_by_topic(members, range(len(members)))
    for topic, subscribers in subscribed_topics:
        ready = assignable.get(topic.topic_id, frozenset()).intersection(range(topic.partition_count))
        if ready:
            pools.setdefault(tuple(subscribers), {})[topic.topic_id] = ready
        yield 1 + (len(subscribers) + topic.partition_count) // 16
    result: list[dict[bytes, frozenset[int]]] = [{} for _ in members]
    loads = [0] * len(members)
    for indexes, topics in pools.items():
        # Members with few partitions from the earlier pools are the first to get one more than the quota.
        order = sorted(indexes, key=loads.__getitem__)
        shares = yield from _assign_pool(topics, [members[index].previous for index in order])
        for index, share in zip(order, shares, strict=True):
            by_topic: dict[bytes, list[int]] = {}
            for partition, topic_id in share:
                by_topic.setdefault(topic_id, []).append(partition)
            result[index] |= {topic_id: frozenset(partitions) for topic_id, partitions in by_topic.items()}
            loads[index] += len(share)
            yield 2 + len(share) // 2
    return list(result)


def _assign_pool(topics: Assignment, previous: Sequence[Assignment]) -> Computation[list[list[_Partition]]]:
    """Return the partitions of each member of a pool."""
    partition_count = sum(map(len, topics.values()))
    member_count = len(previous)
    members_per_partition = (member_count + partition_count - 1) // partition_count
    quota, extra = divmod(members_per_partition * partition_count, member_count)
    # The number of members that each partition still needs.
    vacancies: dict[_Partition, int] = {}
    for topic_id, partitions in topics.items():
        vacancies |= {(partition, topic_id): members_per_partition for partition in sorted(partitions)}
        yield 1 + len(partitions) // 2
    shares = yield from _keep_previous(previous, vacancies, quota, extra)
    # Deal the rest out in turn, so that each topic is spread over the members. A member below the quota cannot receive a
    # partition twice, because the quota is 1 whenever partitions are shared.
    below_quota = deque(share for share in shares if len(share) < quota)
    # These shares can take one partition more than the quota. They are used once every share has reached the quota.
    at_quota = deque(share for share in shares if len(share) <= quota)
    for partition, count in vacancies.items():
        for _ in range(count):
            if below_quota:
                share = below_quota.popleft()
                if len(share) + 1 < quota:
                    below_quota.append(share)
            else:
                # Skip the members that already have this partition. The search ends, because at least M - P + 2 members
                # are left here, and fewer than ceil(M / P) of them have it.
                while members_per_partition > 1 and partition in at_quota[0]:
                    at_quota.rotate(-1)
                share = at_quota.popleft()
            share.append(partition)
        yield 1 + count
    return shares


def _keep_previous(
    previous: Sequence[Assignment], vacancies: dict[_Partition, int], quota: int, extra: int
) -> Computation[list[list[_Partition]]]:
    """Return the partitions that each member keeps, and fill their vacancies. `extra` members may keep `quota` + 1."""
    shares: list[list[_Partition]] = []
    surpluses: list[list[_Partition]] = []
    for assignment in previous:
        held: list[_Partition] = []
        for topic_id, partitions in assignment.items():
            held += [(index, topic_id) for index in partitions if vacancies.get((index, topic_id))]
            yield 1 + len(partitions)
        held.sort()
        shares.append(held[:quota])
        surpluses.append(held[quota:])
        for partition in shares[-1]:
            vacancies[partition] -= 1
        yield 1 + len(held) // 2
    for share, surplus in zip(shares, surpluses, strict=True):
        for partition in surplus:
            if not extra:
                break
            if vacancies[partition]:
                share.append(partition)
                vacancies[partition] -= 1
                extra -= 1
                break
        yield 1
    return shares
