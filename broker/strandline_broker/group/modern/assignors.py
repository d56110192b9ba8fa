"""Decides which member of a consumer group should consume which partition.

With the consumer protocol of KIP-848, the coordinator makes this decision with an *assignor*, which `target` calls. An
assignor gives every partition of the subscribed topics to exactly one subscriber. There are two:

- `uniform` balances the number of partitions per member, and moves as few partitions as it can.
- `range` gives each subscriber one contiguous range of each topic. If two topics have the same subscribers and partition
  count, one member gets partition N of both, which an application needs in order to join the topics.

In this module, a member is identified by its index in the list of subscribers. Its *load* is the number of partitions
that it has, and its *quota* is the number that it should have. For example, 7 partitions and 3 members give the quotas 3,
2 and 2. A *draft* is a member's assignment while the assignor is still changing it.

The assignors are generators, so that the caller can pause them and a large group does not block the event loop. A line
such as `yield 1 + len(draft)` is no part of the result. It estimates the work since the previous `yield` in units of
about a microsecond (see `steps`). The results depend only on the input, not on hash order.
"""

import heapq
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from strandline_broker.group.modern.metadata import Topic
from strandline_broker.group.modern.steps import Computation

#: Partitions by topic id. No topic has an empty set.
type Assignment = Mapping[bytes, frozenset[int]]
#: The partitions of one member by topic id. Newly added partitions come last, so `pop` takes those away before it takes
#: one that the member already consumes.
type _Draft = dict[bytes, list[int]]

#: Limit on the passes over all topics that balance a group with different subscriptions. A few usually suffice.
_MAX_BALANCING_ROUNDS = 32


class Subscriber(NamedTuple):
    """What an assignor needs to know about a member."""

    member_id: str
    instance_id: str | None
    topics: Mapping[bytes, Topic]
    """The subscribed topics by id. Members with equal subscriptions share one object, so `is` compares subscriptions."""
    previous: Assignment
    """The member's previous target assignment."""


#: Returns one assignment for each subscriber, in the same order.
type Assignor = Callable[[Sequence[Subscriber]], Computation[list[Assignment]]]


def assign_range(members: Sequence[Subscriber]) -> Computation[list[Assignment]]:
    """Split each topic into one contiguous range of partitions for each subscriber.

    Static members come first, in the order of their instance ids. A restart changes the member id but not the instance
    id, so a static member gets the same ranges again.
    """
    order = sorted(
        range(len(members)),
        key=lambda i: (members[i].instance_id is None, members[i].instance_id or members[i].member_id),
    )
    result: list[dict[bytes, frozenset[int]]] = [{} for _ in members]
    topics = yield from subscribers_by_topic(members, order)
    for topic, subscribers in topics:
        # The first `extra` subscribers get one partition more. Subscribers beyond the partition count get nothing.
        quota, extra = divmod(topic.partition_count, len(subscribers))
        start = 0
        for rank, index in enumerate(subscribers[: topic.partition_count]):
            size = quota + 1 if rank < extra else quota
            end = start + size
            result[index][topic.topic_id] = frozenset(range(start, end))
            yield 2 + size // 16
            start = end
    return list(result)


def assign_uniform(members: Sequence[Subscriber]) -> Computation[list[Assignment]]:
    """Keep the previous assignment where it is valid, assign the remaining partitions, and even out the counts."""
    drafts, kept_by_topic = yield from _keep_previous(members)
    if all(member.topics is members[0].topics for member in members):
        yield from _fill_quotas(members, drafts, kept_by_topic)
    else:
        yield from _balance_mixed_subscriptions(members, drafts, kept_by_topic)
    result: list[Assignment] = []
    for draft in drafts:
        result.append(
            {topic_id: frozenset(partitions) for topic_id, partitions in draft.items() if partitions}
        )
        yield 1 + len(draft)
    return result


ASSIGNORS: Mapping[str, Assignor] = {"uniform": assign_uniform, "range": assign_range}
DEFAULT_ASSIGNOR = "uniform"


def subscribers_by_topic(
    members: Sequence[Subscriber], order: Sequence[int]
) -> Computation[list[tuple[Topic, Sequence[int]]]]:
    """Return each topic with the indexes of its subscribers, in the given order."""
    if members and all(member.topics is members[0].topics for member in members):
        return [(topic, order) for topic in members[0].topics.values()]
    by_topic_id: dict[bytes, tuple[Topic, list[int]]] = {}
    for index in order:
        for topic_id, topic in members[index].topics.items():
            if topic_id not in by_topic_id:
                by_topic_id[topic_id] = topic, []
            _, subscribers = by_topic_id[topic_id]
            subscribers.append(index)
        yield 1 + len(members[index].topics) // 4
    return list(by_topic_id.values())


def _keep_previous(members: Sequence[Subscriber]) -> Computation[tuple[list[_Draft], dict[bytes, set[int]]]]:
    """Start each member's draft with the partitions of its previous target that still exist and that it subscribes to.

    Return the drafts, and by topic id all partitions that are in some draft.

    Two previous targets can contain the same partition, if a failover interrupted the writing of the targets. The member
    that comes first then keeps the partition.
    """
    drafts: list[_Draft] = []
    kept_by_topic: dict[bytes, set[int]] = {}
    for member in members:
        draft: _Draft = {}
        for topic_id, partitions in member.previous.items():
            topic = member.topics.get(topic_id)
            if topic is not None:
                others = kept_by_topic.setdefault(topic_id, set())
                draft[topic_id] = sorted(p for p in partitions - others if 0 <= p < topic.partition_count)
                others.update(draft[topic_id])
            yield 2 + len(partitions) // 4
        drafts.append(draft)
        yield 1
    return drafts, kept_by_topic


def _unassigned(topic: Topic, kept_by_topic: Mapping[bytes, set[int]]) -> list[int]:
    """Return the partitions of a topic that no member has kept. `kept_by_topic` comes from `_keep_previous`."""
    kept = kept_by_topic.get(topic.topic_id, ())
    if len(kept) == topic.partition_count:
        return []
    return [partition for partition in range(topic.partition_count) if partition not in kept]


def _count_loads(drafts: Sequence[_Draft]) -> Computation[list[int]]:
    loads = []
    for draft in drafts:
        loads.append(sum(map(len, draft.values())))
        yield 1 + len(draft) // 16
    return loads


def _fill_quotas(
    members: Sequence[Subscriber], drafts: list[_Draft], kept_by_topic: Mapping[bytes, set[int]]
) -> Computation[None]:
    """Complete the drafts of members that all have the same subscription.

    Any member can take any partition, so the quotas are known in advance and differ by at most one. Members above their
    quota release the surplus, and members below it receive the released and the unassigned partitions. This moves the
    fewest possible partitions.
    """
    if not members:
        return
    free: list[tuple[bytes, int]] = []
    for topic in members[0].topics.values():
        free += ((topic.topic_id, partition) for partition in _unassigned(topic, kept_by_topic))
        yield 1 + topic.partition_count // 8
    loads = yield from _count_loads(drafts)
    quota, extra = divmod(sum(loads) + len(free), len(members))
    # The drafts that are below their quota, each with the number of partitions that it lacks.
    below_quota: deque[tuple[_Draft, int]] = deque()
    # The members that have the most partitions get the larger quota, because they then give up fewer.
    heaviest_first = sorted(range(len(members)), key=lambda i: -loads[i])
    for rank, index in enumerate(heaviest_first):
        member_quota = quota + 1 if rank < extra else quota
        surplus = loads[index] - member_quota
        if surplus > 0:
            free += yield from _release(drafts[index], surplus)
        elif surplus < 0:
            below_quota.append((drafts[index], -surplus))
        yield 1
    # Deal the partitions out in turn, so that each topic is spread over the members.
    for topic_id, partition in free:
        draft, shortfall = below_quota.popleft()
        draft.setdefault(topic_id, []).append(partition)
        if shortfall > 1:
            below_quota.append((draft, shortfall - 1))
        yield 1


def _release(draft: _Draft, count: int) -> Computation[list[tuple[bytes, int]]]:
    """Remove `count` partitions from a draft, and return them as sorted (topic id, partition) pairs.

    Each partition is taken from the topic of which the draft has the most, so the member keeps a mix of topics.
    """
    # `heapq` puts the smallest entry first, so the sizes are negated.
    largest = [(-len(partitions), topic_id) for topic_id, partitions in draft.items()]
    heapq.heapify(largest)
    released = []
    for _ in range(count):
        negative_size, topic_id = largest[0]
        heapq.heapreplace(largest, (negative_size + 1, topic_id))
        released.append((topic_id, draft[topic_id].pop()))
        yield 1
    return sorted(released)


def _balance_mixed_subscriptions(
    members: Sequence[Subscriber], drafts: list[_Draft], kept_by_topic: Mapping[bytes, set[int]]
) -> Computation[None]:
    """Complete the drafts of members whose subscriptions differ.

    There are no fixed quotas here, because a member can take only partitions of its own topics. Each unassigned partition
    first goes to the subscriber with the lowest load. After that, each round passes over all topics and moves partitions
    to less loaded subscribers. The rounds end when one of them moves nothing, or at `_MAX_BALANCING_ROUNDS`.
    """
    topics = yield from subscribers_by_topic(members, range(len(members)))
    # Topics with few subscribers leave little choice, so they are placed first.
    topics.sort(key=lambda entry: (len(entry[1]), entry[0].name))
    loads = yield from _count_loads(drafts)
    for topic, subscribers in topics:
        lightest = [(loads[index], index) for index in subscribers]
        heapq.heapify(lightest)
        yield 1 + len(subscribers) // 4 + topic.partition_count // 16
        for partition in _unassigned(topic, kept_by_topic):
            _, index = lightest[0]
            drafts[index].setdefault(topic.topic_id, []).append(partition)
            loads[index] += 1
            heapq.heapreplace(lightest, (loads[index], index))
            yield 1
    for _ in range(_MAX_BALANCING_ROUNDS):
        moved = 0
        for topic, subscribers in topics:
            moved += yield from _even_out(topic.topic_id, subscribers, drafts, loads)
        if not moved:
            return


def _even_out(
    topic_id: bytes, subscribers: Sequence[int], drafts: list[_Draft], loads: list[int]
) -> Computation[int]:
    """Move a topic's partitions from its most loaded to its least loaded subscribers. Return the number of moves."""
    lightest = [(loads[index], index) for index in subscribers]
    heaviest = [(-loads[index], index) for index in subscribers if drafts[index].get(topic_id)]
    heapq.heapify(lightest)
    heapq.heapify(heaviest)
    yield 1 + len(subscribers) // 2
    moved = 0
    # A move updates only one heap per member. The giver's entry in `lightest` is then too high, and the taker's entry in
    # `heaviest` understates its load. Stale entries can only end this pass early, and the next round rebuilds the heaps.
    while heaviest:
        negative_giver_load, giver = heapq.heappop(heaviest)
        taker_load, taker = lightest[0]
        if -negative_giver_load - taker_load <= 1:
            break  # a move would not bring the two loads closer together
        drafts[taker].setdefault(topic_id, []).append(drafts[giver][topic_id].pop())
        loads[giver] -= 1
        loads[taker] += 1
        heapq.heapreplace(lightest, (loads[taker], taker))
        if drafts[giver][topic_id]:
            heapq.heappush(heaviest, (-loads[giver], giver))
        moved += 1
        yield 2
    return moved
