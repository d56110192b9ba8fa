"""The server-side assignors, which give every partition of the subscribed topics to exactly one subscriber.

- `uniform` balances the number of partitions per member, and moves as few partitions as it can.
- `range` gives each subscriber one contiguous range per topic, so topics with equal partition counts are co-partitioned.

The assignors are generators, so that a large group does not block the event loop. Each `yield` reports an estimate of the
work since the previous one (see `slices`). The results depend only on the input, not on hash order.

Members are identified by their index in the list of subscribers. A member's *load* is the number of its partitions.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple, TypeAlias

from strandline_broker.group.modern.metadata import Topic
from strandline_broker.group.modern.slices import Computation

#: Partitions by topic id. No topic has an empty set.
Assignment: TypeAlias = Mapping[bytes, frozenset[int]]
#: An assignment under construction. Partitions that the member did not have before come last.
_Draft: TypeAlias = dict[bytes, list[int]]

#: Limit on the passes over all topics that balance a group with different subscriptions. A few usually suffice.
_MAX_BALANCING_ROUNDS = 32


class Subscriber(NamedTuple):
    """A member as assignors see it. Members with equal subscriptions share one `topics` object."""

    member_id: str
    instance_id: str | None
    topics: Mapping[bytes, Topic]
    previous: Assignment
    """The member's previous target assignment."""


#: Returns one assignment for each subscriber, in the same order.
Assignor: TypeAlias = Callable[[Sequence[Subscriber]], Computation[list[Assignment]]]


def assign_range(members: Sequence[Subscriber]) -> Computation[list[Assignment]]:
    """Split each topic into ranges. Static members are ordered by instance id, so their ranges survive restarts."""
    order = sorted(
        range(len(members)),
        key=lambda i: (members[i].instance_id is None, members[i].instance_id or members[i].member_id),
    )
    result: list[dict[bytes, frozenset[int]]] = [{} for _ in members]
    topics = yield from subscribers_by_topic(members, order)
    for topic, subscribers in topics:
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
    drafts, taken = yield from _keep_previous(members)
    if all(member.topics is members[0].topics for member in members):
        yield from _fill_quotas(members, drafts, taken)
    else:
        yield from _balance(members, drafts, taken)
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
    """Return the partitions that each member may keep, and all of those by topic.

    Previous assignments overlap if a failover interrupted the writing of a target. The first member then wins.
    """
    drafts: list[_Draft] = []
    taken: dict[bytes, set[int]] = {}
    for member in members:
        draft: _Draft = {}
        for topic_id, partitions in member.previous.items():
            topic = member.topics.get(topic_id)
            if topic is not None:
                others = taken.setdefault(topic_id, set())
                draft[topic_id] = sorted(p for p in partitions - others if 0 <= p < topic.partition_count)
                others.update(draft[topic_id])
            yield 2 + len(partitions) // 4
        drafts.append(draft)
        yield 1
    return drafts, taken


def _unassigned(topic: Topic, taken: Mapping[bytes, set[int]]) -> list[int]:
    kept = taken.get(topic.topic_id, ())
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
    members: Sequence[Subscriber], drafts: list[_Draft], taken: Mapping[bytes, set[int]]
) -> Computation[None]:
    """Balance members with equal subscriptions. Their counts differ by at most one, with the fewest possible moves."""
    if not members:
        return
    free: list[tuple[bytes, int]] = []
    for topic in members[0].topics.values():
        free += ((topic.topic_id, partition) for partition in _unassigned(topic, taken))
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
    """Remove `count` partitions from a draft, each from the topic of which it has the most."""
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


def _balance(
    members: Sequence[Subscriber], drafts: list[_Draft], taken: Mapping[bytes, set[int]]
) -> Computation[None]:
    """Balance members with different subscriptions, until no single move brings two members closer together."""
    topics = yield from subscribers_by_topic(members, range(len(members)))
    # Topics with few subscribers leave little choice, so they are placed first.
    topics.sort(key=lambda entry: (len(entry[1]), entry[0].name))
    loads = yield from _count_loads(drafts)
    for topic, subscribers in topics:
        lightest = [(loads[index], index) for index in subscribers]
        heapq.heapify(lightest)
        yield 1 + len(subscribers) // 4 + topic.partition_count // 16
        for partition in _unassigned(topic, taken):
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
            break
        drafts[taker].setdefault(topic_id, []).append(drafts[giver][topic_id].pop())
        loads[giver] -= 1
        loads[taker] += 1
        heapq.heapreplace(lightest, (loads[taker], taker))
        if drafts[giver][topic_id]:
            heapq.heappush(heaviest, (-loads[giver], giver))
        moved += 1
        yield 2
    return moved
