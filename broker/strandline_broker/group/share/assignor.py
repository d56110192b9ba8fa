"""The `simple` assignor, which decides which members of a share group fetch from which partitions.

Unlike a consumer group, a share group lets several members consume one partition. The assignor uses this to give every
member work even if there are more members than partitions.

Topics that have the same subscribers form a *pool*, and each pool is assigned by itself. A member's list of partitions
from a pool is its *share*. In a pool with M members and P partitions, these rules apply:

1. Each partition goes to ceil(M / P) members. A partition has a *vacancy* for each member that it still lacks.
2. The sizes of the shares differ by at most one. The smaller size is the *quota*.
3. Within those rules, members keep their previous partitions.

For example, with 5 members and 2 partitions, each partition goes to 3 members. That makes 6 vacancies for 5 members, so
the quota is 1. One member gets both partitions, and the other members get one each.

The functions are generators, so that a large group does not block the event loop. Each `yield` reports an estimate of the
work since the previous one (see `modern.steps`). The result depends only on the input, not on hash order.

Source: Kafka 4.2, `SimpleAssignor`, for the number of members per partition.
"""

from collections import deque
from collections.abc import Sequence

from strandline_broker.group.modern.assignors import Assignment, Subscriber, subscribers_by_topic
from strandline_broker.group.modern.steps import Computation

NAME = "simple"

#: A partition index and a topic id. The index comes first, so that a sorted list alternates between the topics.
type _Partition = tuple[int, bytes]


def assign(assignable: Assignment, members: Sequence[Subscriber]) -> Computation[list[Assignment]]:
    """Return an assignment for each of the members, in the same order.

    `assignable` has the partitions for which the share coordinators have initialized the group's state. Other partitions
    are left out, because no member could fetch from them yet.
    """
    # The key of a pool is the positions of its subscribers in `members`. The value is its partitions by topic id.
    pools: dict[tuple[int, ...], dict[bytes, frozenset[int]]] = {}
    subscribed_topics = yield from subscribers_by_topic(members, range(len(members)))
    for topic, subscribers in subscribed_topics:
        ready = assignable.get(topic.topic_id, frozenset()).intersection(range(topic.partition_count))
        if ready:
            pools.setdefault(tuple(subscribers), {})[topic.topic_id] = ready
        yield 1 + (len(subscribers) + topic.partition_count) // 16
    result: list[dict[bytes, frozenset[int]]] = [{} for _ in members]
    # The number of partitions that each member has received from the pools so far.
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
    """Return the share of each member of a pool, in the order of `previous`, which has their previous assignments."""
    partition_count = sum(map(len, topics.values()))
    member_count = len(previous)
    members_per_partition = (member_count + partition_count - 1) // partition_count
    # When every member has its quota, `extra` vacancies remain, so that many members get one partition more.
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
                # A member must not get the same partition twice, so skip the members that already have it. The loop ends,
                # because at least M - P + 2 members are still in `at_quota`, and fewer than ceil(M / P) of them have this
                # partition.
                while members_per_partition > 1 and partition in at_quota[0]:
                    at_quota.rotate(-1)
                share = at_quota.popleft()
            share.append(partition)
        yield 1 + count
    return shares


def _keep_previous(
    previous: Sequence[Assignment], vacancies: dict[_Partition, int], quota: int, extra: int
) -> Computation[list[list[_Partition]]]:
    """Return the previous partitions that each member keeps, and subtract them from `vacancies`.

    The first pass lets each member keep up to `quota` partitions that still have a vacancy. The second pass lets up to
    `extra` members keep one more. With that order, one member's extra partition never displaces a partition within
    another member's quota.
    """
    shares: list[list[_Partition]] = []
    surpluses: list[list[_Partition]] = []
    for assignment in previous:
        keepable: list[_Partition] = []
        for topic_id, partitions in assignment.items():
            keepable += [(index, topic_id) for index in partitions if vacancies.get((index, topic_id))]
            yield 1 + len(partitions)
        keepable.sort()
        shares.append(keepable[:quota])
        surpluses.append(keepable[quota:])
        for partition in shares[-1]:
            vacancies[partition] -= 1
        yield 1 + len(keepable) // 2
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
