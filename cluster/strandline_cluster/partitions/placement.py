"""Replica placement for new partitions, replication factor changes and manual assignments.

New replicas are spread over racks, then nodes, then brokers, and leaders are spread over brokers. An election picks the
first in-sync replica, so the second replica is the leader's *successor*. Each broker's successors are spread over all other
brokers, so that they share its load if it fails. The functions are pure and deterministic, so two concurrent controllers
choose the same placement.

A broker that is down keeps its rack. The callers therefore also pass the brokers that accept no replicas now, with their
last known racks and nodes. `Domains.required_racks` states how many racks a partition keeps when the controller moves it.

A large cluster divides its brokers into groups (`broker_groups`), and places all replicas of a slice within one group.

Users can place new partitions themselves, like Kafka's manual assignment, with an annotation on the Topic:

    strandline.io/replica-assignment: '{"0":[1,2],"1":[2,0]}'

The annotation applies only when a partition is created. Later moves are reassignments. The controller places the partitions
that it does not list.
"""

import json
import math
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from strandline_cluster.model import (
    NO_LEADER,
    SLICE_SIZE,
    BrokerIdentity,
    PartitionSet,
    PartitionState,
    ReplicaRef,
)
from strandline_cluster.partitions.broker_groups import GROUP_SIZE, choose_group, uses_groups
from strandline_cluster.partitions.transitions import target_of

ANNOTATION_REPLICA_ASSIGNMENT = "strandline.io/replica-assignment"
# Kubernetes allows 256 KiB of annotations per object.
MAX_TEXT = 200_000
# A broker that leads little, as after an outage, may lead this multiple of its share of a topic's new partitions. Without
# a limit, it would get all the traffic of that topic.
_MAX_LEADER_SKEW = 1.5


class NotEnoughBrokers(ValueError):  # noqa: N818 - a condition's reason has the same name
    """The replication factor exceeds the number of brokers, or none of the chosen brokers is alive."""


class Domains:
    """The failure domains of brokers: nodes and racks.

    A broker with an unknown node is treated as its own node, and a node with an unknown rack as its own rack.
    """

    __slots__ = ("_has_racks", "_nodes", "_racks")

    def __init__(self, brokers: Iterable[BrokerIdentity]) -> None:
        self._nodes: dict[int, str | int] = {}
        self._racks: dict[int, str | int] = {}
        self._has_racks = False
        for broker in brokers:
            self._has_racks |= broker.rack is not None
            node = broker.node if broker.node is not None else broker.broker_id
            self._nodes[broker.broker_id] = node
            self._racks[broker.broker_id] = broker.rack if broker.rack is not None else node

    def node(self, broker_id: int) -> str | int:
        """Return the broker's node."""
        return self._nodes.get(broker_id, broker_id)

    def rack(self, broker_id: int) -> str | int:
        """Return the broker's rack."""
        return self._racks.get(broker_id, broker_id)

    def racks(self, broker_ids: Iterable[int]) -> set[str | int]:
        """Return the racks of these brokers."""
        return {self.rack(broker_id) for broker_id in broker_ids}

    def required_racks(self, replicas: Iterable[int], factor: int, remaining: Iterable[int]) -> int:
        """Return how many racks a partition must still span after the controller has changed its `replicas`.

        That is the least of its present racks, its new replication factor, and the racks of the `remaining` brokers.
        """
        return min(len(self.racks(replicas)), factor, len(self.racks(remaining)))

    def keeps_racks(self, others: Collection[int], source: int, target: int) -> bool:
        """Return whether a partition certainly loses no rack if a replica moves from `source` to `target`.

        `others` has its other replicas. An unknown broker among them could be in the target's rack.
        """
        other_racks = self.racks(others)
        if self.rack(source) == self.rack(target) or self.rack(source) in other_racks:
            return True
        has_unknown_rack = self._has_racks and any(broker_id not in self._racks for broker_id in others)
        return not has_unknown_rack and self.rack(target) not in other_racks

    def sharing(self, others: Iterable[int]) -> Callable[[int], tuple[int, int]]:
        """Return a function that counts how many of `others` share a broker's node, and how many share its rack.

        The broker with the smallest pair is the best choice for another replica. Nodes are compared first, because an
        unused rack has only unused nodes, and an unused node matters more than equal replica counts per rack.
        """
        nodes = [self._nodes.get(broker_id, broker_id) for broker_id in others]
        racks = [self._racks.get(broker_id, broker_id) for broker_id in others]
        node_of, rack_of = self._nodes, self._racks

        def count(broker_id: int) -> tuple[int, int]:
            return (
                nodes.count(node_of.get(broker_id, broker_id)),
                racks.count(rack_of.get(broker_id, broker_id)),
            )

        return count


@dataclass(slots=True)
class Load:
    """How much each broker already has to do, so that new partitions go to the least loaded brokers.

    `replicas` counts the replicas on each broker. `leaders` counts the partitions in which a broker is the preferred
    leader, which is the first replica. `successions` counts partitions by their first two replicas: a count of 5 for
    `(1, 2)` means that broker 2 takes over five leaderships if broker 1 fails.
    """

    replicas: Counter[int] = field(default_factory=Counter)
    leaders: Counter[int] = field(default_factory=Counter)
    successions: Counter[tuple[int, ...]] = field(default_factory=Counter)

    @classmethod
    def of(cls, partition_sets: Iterable[PartitionSet]) -> Load:
        """Count the given slices as they will be once all requested reassignments are complete."""
        load = cls()
        load.replace((), partition_sets)
        return load

    def replace(self, old: Iterable[PartitionSet], new: Iterable[PartitionSet]) -> None:
        """Subtract the `old` slices and add the `new` ones.

        Most changes of a slice move no replica. The net difference is therefore computed first, and only replica lists
        with a difference update the counters.
        """
        differences: dict[tuple[int, ...], int] = {}
        for parts, sign in ((old, -1), (new, 1)):
            for part in parts:
                for state, partition_count in part.groups:
                    target = target_of(state)
                    differences[target] = differences.get(target, 0) + sign * partition_count
        for target, times in differences.items():
            if times:
                self.count(target, times)

    def count(self, replicas: Sequence[int], times: int = 1) -> None:
        """Count `times` partitions with these replicas. A negative number subtracts them."""
        for broker_id in replicas:
            self.replicas[broker_id] += times
        if replicas:
            self.leaders[replicas[0]] += times
        if len(replicas) > 1:
            self.successions[replicas[0], replicas[1]] += times

    def copy(self) -> Load:
        """Return an independent copy."""
        return Load(self.replicas.copy(), self.leaders.copy(), self.successions.copy())


class _Transfer(NamedTuple):
    """A change of one partition's preferred leader."""

    position: int
    """The partition's position in the list of placements."""
    new_leader: int


def assign(
    partition_count: int,
    replication_factor: int,
    brokers: Sequence[BrokerIdentity],
    *,
    load: Load | None = None,
    near: Collection[int] = (),
    first_leader_epoch: int = 0,
    recovering: bool = False,
) -> list[PartitionState]:
    """Return the states of new partitions, each with replicas, a leader and all live replicas in the ISR.

    A full ISR is correct only for partitions that never had a record. A broker whose `incarnation` is empty has no
    running process. It gets replicas, but neither leads nor joins the ISR.

    `load` and `near` are as for `assign_replicas`. `first_leader_epoch` must exceed every epoch that this topic id ever
    had, in the bucket or on a broker. `recovering` marks partitions whose records are in the bucket. Raises
    NotEnoughBrokers, also if a partition has no live replica.
    """
    by_id = {broker.broker_id: broker for broker in brokers}
    placements = assign_replicas(partition_count, replication_factor, brokers, load=load, near=near)
    return [
        new_partition(replicas, by_id, first_leader_epoch, recovering=recovering) for replicas in placements
    ]


def brokers_of_absent_racks(
    usable: Sequence[BrokerIdentity], absent: Iterable[BrokerIdentity], factor: int, min_isr: int, load: Load
) -> list[BrokerIdentity]:
    """Return the `absent` brokers that new partitions need besides the `usable` ones, to span as many racks as usual.

    For example, broker 0 is down in rack a, and the others run in the racks b, b and c. Without broker 0, a partition with
    three replicas would lack rack a for ever. With it, the partition is under-replicated only until the broker returns.

    The result has the least loaded broker of each needed rack, marked as not running for `assign`. It is short enough to
    leave `min_isr` replicas on usable brokers, so the partitions accept writes at once.
    """
    candidates = sorted(absent, key=lambda broker: (load.replicas[broker.broker_id], broker.broker_id))
    domains = Domains((*usable, *candidates))
    racks = domains.racks(broker.broker_id for broker in usable)
    limit = factor - max(len(racks), min_isr)
    chosen: list[BrokerIdentity] = []
    for broker in candidates:
        rack = domains.rack(broker.broker_id)
        if len(chosen) < limit and rack not in racks:
            racks.add(rack)
            chosen.append(broker._replace(incarnation=""))
    return chosen


def new_partition(
    replicas: Sequence[int],
    brokers: dict[int, BrokerIdentity],
    first_leader_epoch: int = 0,
    *,
    recovering: bool = False,
) -> PartitionState:
    """Return the first state of a new partition with the given replicas (see `assign`)."""
    alive = [broker_id for broker_id in replicas if broker_id in brokers and brokers[broker_id].incarnation]
    if not alive:
        raise NotEnoughBrokers(f"none of the brokers {list(replicas)} is alive")
    # Prefer a leader that is neither draining nor demoted, because such a broker is giving up its leaderships.
    leader = min(alive, key=lambda broker_id: brokers[broker_id].election_order)
    assert leader != NO_LEADER
    return PartitionState(
        replicas=tuple(replicas),
        isr=tuple(ReplicaRef(broker_id, brokers[broker_id].generation) for broker_id in alive),
        leader=leader,
        leader_epoch=first_leader_epoch,
        leader_incarnation=brokers[leader].incarnation,
        recovering=recovering,
    )


def assign_replicas(
    partition_count: int,
    replication_factor: int,
    brokers: Sequence[BrokerIdentity],
    *,
    load: Load | None = None,
    near: Collection[int] = (),
) -> list[tuple[int, ...]]:
    """Return the replicas of each new partition, with the preferred leader first.

    Each partition uses as many racks and nodes as possible. Within that constraint, brokers with the fewest replicas come
    first. Brokers that already share many partitions are kept apart, so that a failed broker's leaderships spread widely.
    `near` are the brokers of the slice that the partitions are added to.

    Raises NotEnoughBrokers, and ValueError for a factor below one.
    """
    if replication_factor < 1:
        raise ValueError(f"the replication factor must be at least 1, not {replication_factor}")
    if replication_factor > len(brokers):
        raise NotEnoughBrokers(f"replication factor {replication_factor} exceeds the {len(brokers)} brokers")
    domains = Domains(brokers)
    running_load = load.copy() if load is not None else Load()
    if not uses_groups(len(brokers)):
        broker_ids = sorted(broker.broker_id for broker in brokers)
        return _assign_among(broker_ids, partition_count, replication_factor, domains, running_load)
    placements: list[tuple[int, ...]] = []
    # Each round places one slice within one group.
    while len(placements) < partition_count:
        group = _group_or_all(brokers, replication_factor, domains, running_load, near)
        count = min(SLICE_SIZE, partition_count - len(placements))
        # `_assign_among` modifies the load that it gets, so it gets a copy, and the final placements are counted below.
        assigned = _assign_among(group, count, replication_factor, domains, running_load.copy())
        placements += assigned
        for replicas in assigned:
            running_load.count(replicas)
    return placements


def _group_or_all(
    brokers: Sequence[BrokerIdentity], factor: int, domains: Domains, load: Load, near: Collection[int]
) -> list[int]:
    """Return the brokers for one slice: a group, or all brokers if they separate replicas better than that group."""
    all_ids = sorted(broker.broker_id for broker in brokers)
    if factor > GROUP_SIZE:
        return all_ids
    group = choose_group(brokers, load.replicas, near)
    if _crowding(all_ids, factor, domains) < _crowding(group, factor, domains):
        return all_ids
    return group


def _crowding(broker_ids: Sequence[int], factor: int, domains: Domains) -> list[tuple[int, int]]:
    """Measure how well these brokers can separate the replicas of one partition. A smaller result is better.

    The function places `factor` replicas as far apart as it can. For each replica, the result has the number of earlier
    replicas on the same node and in the same rack. `[(0, 0), (0, 0), (0, 1)]` means that only the third shares a rack.
    """
    chosen: list[int] = []
    crowding = []
    for _ in range(factor):
        sharing = domains.sharing(chosen)
        shared, best = min(
            (sharing(broker_id), broker_id) for broker_id in broker_ids if broker_id not in chosen
        )
        chosen.append(best)
        crowding.append(shared)
    return crowding


def _assign_among(
    broker_ids: Sequence[int], partition_count: int, replication_factor: int, domains: Domains, placed: Load
) -> list[tuple[int, ...]]:
    """Place partitions on these brokers, as `assign_replicas` describes. Uses `placed` as scratch space."""
    successions = placed.successions.copy()
    # The number of new partitions that each pair of brokers shares.
    together: Counter[tuple[int, int]] = Counter()
    placements = []
    for _ in range(partition_count):
        chosen = _choose(replication_factor, broker_ids, domains, placed, together)
        for broker_id in chosen:
            together.update((broker_id, other) for other in chosen if other != broker_id)
        replicas = _best_order(chosen, placed)
        placements.append(replicas)
        placed.count(replicas)
    balance_leaders(placements, placed.leaders)
    new_leaders = Counter(replicas[0] for replicas in placements)
    limit = math.ceil(_MAX_LEADER_SKEW * partition_count / len(broker_ids))
    if len(new_leaders) == 1 or any(count > limit for count in new_leaders.values()):
        balance_leaders(placements, new_leaders)
    # Balancing changed some leaders, so choose the successors again.
    for index, replicas in enumerate(placements):
        reordered = with_successor(replicas, successions)
        placements[index] = reordered
        successions[reordered[:2]] += 1
    return placements


def _best_order(broker_ids: Sequence[int], load: Load) -> tuple[int, ...]:
    """Order a partition's replicas, so that the broker with the fewest leaderships leads.

    Between equal leaders, the rarest pair of a leader and its successor wins.
    """
    orders = [with_successor(_with_leader(broker_ids, leader), load.successions) for leader in broker_ids]
    return min(orders, key=lambda order: (load.leaders[order[0]], load.successions[order[:2]]))


def with_successor(replicas: tuple[int, ...], successions: Counter[tuple[int, ...]]) -> tuple[int, ...]:
    """Move to second place the follower that is this leader's successor in the fewest partitions."""
    leader, *followers = replicas
    if len(followers) < 2:
        return replicas
    successor = min(followers, key=lambda follower: successions[leader, follower])
    return (leader, successor, *(follower for follower in followers if follower != successor))


def _with_leader(replicas: Sequence[int], leader: int) -> tuple[int, ...]:
    return (leader, *(broker_id for broker_id in replicas if broker_id != leader))


def _choose(
    replication_factor: int,
    broker_ids: Sequence[int],
    domains: Domains,
    placed: Load,
    together: Counter[tuple[int, int]],
) -> list[int]:
    """Choose the brokers of one partition, one after the other."""
    chosen: list[int] = []

    def cost(broker_id: int) -> tuple[int, ...]:
        """Rank the brokers that separate the replicas equally well. Earlier entries matter more."""
        if not chosen:
            # The first pick is meant to lead, so it should have few leaderships.
            return placed.replicas[broker_id], placed.leaders[broker_id], broker_id
        return (
            placed.replicas[broker_id],
            placed.successions[chosen[0], broker_id],
            sum(together[broker_id, other] for other in chosen),
            -placed.leaders[broker_id],  # a broker with many leaderships is better used as a follower
            broker_id,
        )

    for _ in range(replication_factor):
        sharing = domains.sharing(chosen)
        unused = [broker_id for broker_id in broker_ids if broker_id not in chosen]
        chosen.append(min(unused, key=lambda broker_id: (sharing(broker_id), cost(broker_id))))
    return chosen


def balance_leaders(
    placements: list[tuple[int, ...]], leaders: Counter[int], *, most: int | None = None
) -> None:
    """Reorder replicas until no chain of transfers can reduce the load of the busiest leader.

    `leaders` counts each broker's preferred leaderships, including those of other partitions, and is updated in place. A
    chain passes one leadership from broker to broker through partitions that they share. Every chain improves the balance,
    so the loop terminates. `most` limits the number of transfers.
    """
    # By leader and follower: the partitions whose leadership the leader could transfer to that follower.
    offers: dict[int, dict[int, list[int]]] = defaultdict(lambda: defaultdict(list))
    for index, replicas in enumerate(placements):
        for other in replicas[1:]:
            offers[replicas[0]][other].append(index)
    transfer_count = 0
    # The brokers that may still be able to give up a leadership.
    sources = {broker_id for broker_id, count in leaders.items() if count > 1}
    while sources:
        source = min(sources, key=lambda broker_id: (-leaders[broker_id], broker_id))
        chain = _chain_to_less_loaded(placements, offers, leaders, source)
        transfer_count += len(chain)
        if most is not None and transfer_count > most:
            return
        if not chain:
            # No chain will appear later either. Every reachable broker leads nearly as many, so no other chain ends there.
            sources.remove(source)
        for index, new_leader in chain:
            leaders[placements[index][0]] -= 1
            leaders[new_leader] += 1
            placements[index] = _with_leader(placements[index], new_leader)
            for other in placements[index][1:]:
                offers[new_leader][other].append(index)
            sources.add(new_leader)


def _chain_to_less_loaded(
    placements: list[tuple[int, ...]],
    offers: Mapping[int, dict[int, list[int]]],
    leaders: Counter[int],
    source: int,
) -> list[_Transfer]:
    """Return a shortest chain from `source` to a broker with at least two fewer leaderships, or an empty list.

    The search is breadth-first. It also removes the outdated entries that it meets in `offers`.
    """
    chain_to: dict[int, list[_Transfer]] = {source: []}
    queue = deque([source])
    while queue:
        broker_id = queue.popleft()
        for other, indexes in offers[broker_id].items():
            while indexes and placements[indexes[-1]][0] != broker_id:
                indexes.pop()  # the partition has another leader by now
            if not indexes or other in chain_to:
                continue
            chain_to[other] = [*chain_to[broker_id], _Transfer(indexes[-1], other)]
            if leaders[other] <= leaders[source] - 2:
                return chain_to[other]
            queue.append(other)
    return []


def with_factor(
    replicas: Sequence[int],
    factor: int,
    brokers: Sequence[BrokerIdentity],
    *,
    in_sync: Collection[int],
    load: Load,
    topic_leaders: Counter[int] | None = None,
    known: Iterable[BrokerIdentity] = (),
    emptied: Collection[int] = (),
    leader: int | None = None,
) -> tuple[int, ...]:
    """Return a partition's replicas for a new replication factor, with the preferred leader first.

    `brokers` are the brokers that may receive replicas. New replicas go to unused racks and nodes first, then to the
    partition's group, then to the brokers with the fewest replicas. A new replica becomes the preferred leader if that
    improves the leader balance. `topic_leaders` counts the preferred leaderships within the partition's topic, whose
    balance takes priority over the cluster's.

    Out-of-sync replicas are removed first, then those on brokers that may not receive replicas, because these may be about
    to leave. After that the preferred leader is kept, and replicas that share a node or rack are removed before those on
    the fullest brokers. No removal takes the partition below `Domains.required_racks`, so an out-of-sync replica stays if
    its rack is needed. `known` has the last racks and nodes of further brokers, and the `emptied` brokers do not remain.

    The current `leader` is kept even before the preferred one, because it checks the objects of all records that it lacks.
    Another replica may rely on unchecked objects (docs/design/tiering.md#damage-and-repair).

    Raises NotEnoughBrokers, and ValueError for a factor below one.
    """
    if factor < 1:
        raise ValueError(f"the replication factor must be at least 1, not {factor}")
    located = (*known, *brokers)
    domains = Domains(located)
    if len(replicas) < factor:
        leaders = topic_leaders or Counter(replicas[:1])
        return _with_more_replicas(replicas, factor, brokers, domains, load, leaders)
    remaining = (broker.broker_id for broker in located if broker.broker_id not in emptied)
    required_racks = domains.required_racks(replicas, factor, remaining)
    eligible = {broker.broker_id for broker in brokers}
    return _with_fewer_replicas(replicas, factor, eligible, domains, required_racks, in_sync, load, leader)


def _with_more_replicas(
    replicas: Sequence[int],
    factor: int,
    brokers: Sequence[BrokerIdentity],
    domains: Domains,
    load: Load,
    topic_leaders: Counter[int],
) -> tuple[int, ...]:
    eligible = sorted(broker.broker_id for broker in brokers)
    group = choose_group(brokers, load.replicas, replicas) if uses_groups(len(brokers)) else ()
    result = list(replicas)
    while len(result) < factor:
        unused = [broker_id for broker_id in eligible if broker_id not in result]
        if not unused:
            raise NotEnoughBrokers(f"replication factor {factor} exceeds the {len(brokers)} brokers")
        sharing = domains.sharing(result)
        best = min(
            unused,
            key=lambda broker_id: (
                sharing(broker_id),
                broker_id not in group,
                load.replicas[broker_id],
                broker_id,
            ),
        )
        result.append(best)
    added = result[len(replicas) :]
    least_loaded = min(added, key=lambda broker_id: (topic_leaders[broker_id], load.leaders[broker_id]))
    improves_topic = topic_leaders[least_loaded] + 1 < topic_leaders[result[0]]
    improves_cluster = load.leaders[least_loaded] + 1 < load.leaders[result[0]]
    fair_share = topic_leaders.total() / len(brokers)
    keeps_topic_even = topic_leaders[least_loaded] < fair_share < topic_leaders[result[0]]
    if improves_topic or (improves_cluster and keeps_topic_even):
        result.remove(least_loaded)
        result.insert(0, least_loaded)
    return with_successor(tuple(result), load.successions)


def _with_fewer_replicas(
    replicas: Sequence[int],
    factor: int,
    eligible: Collection[int],
    domains: Domains,
    required_racks: int,
    in_sync: Collection[int],
    load: Load,
    leader: int | None,
) -> tuple[int, ...]:
    result = list(replicas)
    while len(result) > factor:
        sharing = domains.sharing(result)
        preferred = result[0]
        removable = [
            broker_id
            for broker_id in result
            if len(domains.racks(set(result) - {broker_id})) >= required_racks
        ]
        leaving = max(
            removable,
            key=lambda broker_id: (
                broker_id not in in_sync,
                broker_id not in eligible,
                broker_id != leader,
                broker_id != preferred,
                sharing(broker_id),
                load.replicas[broker_id],
                result.index(broker_id),
            ),
        )
        result.remove(leaving)
    return tuple(result)


def format_assignment(assignment: Mapping[int, Sequence[int]]) -> str:
    """Return the text of the annotation."""
    document = {str(number): list(replicas) for number, replicas in sorted(assignment.items())}
    return json.dumps(document, separators=(",", ":"))


def parse_assignment(text: str) -> dict[int, tuple[int, ...]]:
    """Parse the annotation into replicas by partition. Raises ValueError with a message for the user."""
    try:
        assignment = {
            int(number): tuple(map(_broker_id, replicas)) for number, replicas in json.loads(text).items()
        }
    except (ValueError, TypeError, AttributeError) as error:
        raise ValueError(
            f"the annotation {ANNOTATION_REPLICA_ASSIGNMENT} is not like "
            f'{{"0":[1,2],"1":[2,0]}} (partition: brokers): {error}'
        ) from error
    for number, replicas in assignment.items():
        if not replicas or len(set(replicas)) != len(replicas):
            raise ValueError(
                f"the annotation {ANNOTATION_REPLICA_ASSIGNMENT} must name different brokers for partition {number}"
            )
    return assignment


def _broker_id(broker_id: object) -> int:
    if not isinstance(broker_id, int) or broker_id < 0:
        raise ValueError(f"{broker_id!r} is not a broker id")
    return broker_id
