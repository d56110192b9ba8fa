"""Groups of brokers, which keep a broker's failure cheap in a large cluster. This module does no I/O.

When a broker fails, every slice with a replica on that broker must be written, and every broker receives each of those
writes. If each slice were spread over the whole cluster, one failure would rewrite nearly all slices. The replicas of a
slice are therefore placed within one *group* of `GROUP_SIZE` brokers. That also limits the peers that a broker replicates
with.

The brokers form a ring in which racks alternate, and the nodes of each rack alternate. A group is any run of
consecutive brokers in the ring. With a ring A B C D and a group size of 3, the groups would be ABC, BCD, CDA and DAB.
Groups overlap, so load evens out for any number of brokers and racks, and a broker that joins or leaves changes only
the groups near it.

Groups are only a preference for placement. They are not stored, and no rule depends on a slice staying in its group.
See also docs/design/control-loop.md#scale.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import accumulate
from typing import Final

from strandline_cluster.model import SLICE_SIZE, BrokerIdentity

GROUP_SIZE: Final = 12
"""Divisible by the usual numbers of racks: 2, 3, 4 and 6."""


def uses_groups(broker_count: int) -> bool:
    """Return whether a cluster is large enough for groups."""
    return broker_count >= 2 * GROUP_SIZE


def choose_group(
    brokers: Sequence[BrokerIdentity], replicas: Mapping[int, int], near: Collection[int] = ()
) -> list[int]:
    """Return the sorted ids of the brokers on which to place a slice.

    The group that contains the most brokers of `near` wins. Among equals, the least loaded group wins. `replicas` has
    the number of replicas on each broker.
    """
    ring = _ring(tuple(brokers))
    # Repeat the start of the ring, so that the groups that wrap around are also consecutive.
    unrolled = [*ring, *ring[: GROUP_SIZE - 1]]
    overlaps = _group_sums(broker_id in near for broker_id in unrolled)
    loads = _group_sums(replicas.get(broker_id, 0) for broker_id in unrolled)
    start = min(range(len(ring)), key=lambda position: (-overlaps[position], loads[position]))
    return sorted(unrolled[start : start + GROUP_SIZE])


class SliceShares:
    """Counts each broker's replicas of each slice, so that a rebalance keeps the slice on few brokers.

    A *share* is the number of a slice's replicas divided by `GROUP_SIZE`. For example, a slice with 96 replicas has
    shares of 8. When a broker leaves, the plan should move its 8 replicas to one other broker, which takes its place in
    the group. Moving them to 8 different brokers would spread the slice over the cluster.
    """

    def __init__(self) -> None:
        # Both are keyed by topic name and slice index: the replicas on each broker, and their sum.
        self._replicas: dict[tuple[str, int], Counter[int]] = defaultdict(Counter)
        self._totals: Counter[tuple[str, int]] = Counter()

    def count(self, topic: str, partition: int, replicas: Collection[int], sign: int) -> None:
        """Add (1) or subtract (-1) the replicas of a partition."""
        key = topic, partition // SLICE_SIZE
        self._totals[key] += sign * len(replicas)
        for broker_id in replicas:
            self._replicas[key][broker_id] += sign

    def is_short(self, topic: str, partition: int, broker_id: int) -> bool:
        """Return whether a broker has replicas of the partition's slice, but less than a share."""
        key = topic, partition // SLICE_SIZE
        return 0 < self._replicas[key][broker_id] * GROUP_SIZE < self._totals[key]

    def rank(self, topic: str, partition: int, brokers: Sequence[int], *, strict: bool) -> list[int]:
        """Order the candidate brokers for a replica of this partition, the best first.

        1. Brokers that have some replicas of the slice, but less than a share.
        2. Brokers that have no replica of the slice.
        3. Brokers that already have a full share. With `strict`, these are left out.
        """
        replicas_by_broker = self._replicas[topic, partition // SLICE_SIZE]
        short = [broker_id for broker_id in brokers if self.is_short(topic, partition, broker_id)]
        others = [broker_id for broker_id in brokers if broker_id not in short]
        if strict:
            others = [broker_id for broker_id in others if not replicas_by_broker[broker_id]]
        return short + sorted(others, key=lambda broker_id: replicas_by_broker[broker_id] > 0)


def _group_sums(values: Iterable[int]) -> list[int]:
    """Return the sum of each run of `GROUP_SIZE` values, by its first position."""
    totals = list(accumulate(values, initial=0))
    return [end - start for start, end in zip(totals, totals[GROUP_SIZE:], strict=False)]


@lru_cache(maxsize=8)
def _ring(brokers: tuple[BrokerIdentity, ...]) -> tuple[int, ...]:
    """Return the broker ids in the order of the ring."""
    racks: dict[str | None, dict[str | int, list[int]]] = defaultdict(lambda: defaultdict(list))
    for broker in sorted(brokers, key=lambda broker: broker.broker_id):
        racks[broker.rack][broker.node or broker.broker_id].append(broker.broker_id)
    brokers_by_rack = [_interleave(list(nodes.values())) for nodes in racks.values()]
    return tuple(_interleave(brokers_by_rack))


def _interleave(lists: Sequence[Sequence[int]]) -> list[int]:
    """Merge lists so that the members of each are evenly spaced in the result.

    For example, `[1, 2, 3, 4]` and `[5, 6]` give `[1, 2, 5, 3, 4, 6]`.
    """
    positioned: list[tuple[float, int]] = []
    for list_index, members in enumerate(lists):
        # Each list is spread between 0 and 1. Its own offset makes lists of equal length alternate.
        offset = (list_index + 0.5) / len(lists)
        for index, member in enumerate(members):
            position = (index + offset) / len(members)
            positioned.append((position, member))
    return [member for _, member in sorted(positioned)]
