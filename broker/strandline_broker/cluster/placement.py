"""Which brokers hold a partition: new ones, those that get another number of replicas, those that a user places.

New replicas are spread over racks, then over machines, then over brokers; leaders over brokers. An election takes the first
replica that is in sync, so the second replica is the leader's *successor*: the successors of each broker are spread over
all others, and so is its work when it dies. Pure and deterministic: the same input gives the same answer, so two
controllers at once want the same.

Users can place the replicas of new partitions themselves, as with Kafka's manual assignment, by an annotation of the
Topic:

    strandline.io/replica-assignment: '{"0":[1,2],"1":[2,0]}'

It counts when a partition is made, and never after: later moves are reassignments. Partitions that it does not name
go where the controller puts them.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from strandline_broker.cluster.model import (
    NO_LEADER,
    BrokerIdentity,
    PartitionSet,
    PartitionState,
    ReplicaRef,
)
from strandline_broker.cluster.transitions import target_of

ANNOTATION_REPLICA_ASSIGNMENT = "strandline.io/replica-assignment"
# Kubernetes takes 256 KiB of annotations for an object.
MAX_TEXT = 200_000


class NotEnoughBrokers(ValueError):  # noqa: N818 - a condition's reason has the same name
    """The replication factor exceeds the brokers, or none of the chosen ones lives."""


class Domains:
    """Which brokers fail together: those on one machine, and those in one rack.

    A broker that knows no machine is a machine of its own, and so is a machine that knows no rack a rack.
    """

    __slots__ = ("_nodes", "_racks")

    def __init__(self, brokers: Iterable[BrokerIdentity]) -> None:
        self._nodes: dict[int, str | int] = {}
        self._racks: dict[int, str | int] = {}
        for broker in brokers:
            node = broker.node if broker.node is not None else broker.broker_id
            self._nodes[broker.broker_id] = node
            self._racks[broker.broker_id] = broker.rack if broker.rack is not None else node

    def node(self, broker_id: int) -> str | int:
        """Return the broker's machine."""
        return self._nodes.get(broker_id, broker_id)

    def rack(self, broker_id: int) -> str | int:
        """Return the broker's rack."""
        return self._racks.get(broker_id, broker_id)

    def sharing(self, others: Iterable[int]) -> Callable[[int], tuple[int, int]]:
        """Return a function that counts how many of `others` share a broker's machine, and how many its rack.

        Of several brokers the one with the least such pair is the best for another copy: in a rack without a copy nobody
        shares a machine either, and a machine without a copy is worth more than an even number of copies in each rack.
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
    """How many replicas, and how many preferred leaderships (first replicas), each broker has already.

    `successions` counts partitions by their first and their second replica.
    """

    replicas: Counter[int] = field(default_factory=Counter)
    leaders: Counter[int] = field(default_factory=Counter)
    successions: Counter[tuple[int, ...]] = field(default_factory=Counter)

    @classmethod
    def of(cls, partition_sets: Iterable[PartitionSet]) -> Load:
        """Count what is placed. Replicas on their way out do not count, those asked for do."""
        load = cls()
        load.replace((), partition_sets)
        return load

    def replace(self, old: Iterable[PartitionSet], new: Iterable[PartitionSet]) -> None:
        """Take PartitionSets back that were counted, and count others. Most changes move no replica."""
        differences: dict[tuple[int, ...], int] = {}
        for parts, sign in ((old, -1), (new, 1)):
            for part in parts:
                for state, number in part.groups:
                    target = target_of(state)
                    differences[target] = differences.get(target, 0) + sign * number
        for target, times in differences.items():
            if times:
                self.count(target, times)

    def count(self, replicas: Sequence[int], times: int = 1) -> None:
        """Count partitions with these replicas; -1 `times` takes one back."""
        for broker_id in replicas:
            self.replicas[broker_id] += times
        if replicas:
            self.leaders[replicas[0]] += times
        if len(replicas) > 1:
            self.successions[replicas[0], replicas[1]] += times

    def copy(self) -> Load:
        """Return an independent copy."""
        return Load(self.replicas.copy(), self.leaders.copy(), self.successions.copy())


def assign(
    partition_count: int,
    replication_factor: int,
    brokers: Sequence[BrokerIdentity],
    *,
    load: Load | None = None,
    first_leader_epoch: int = 0,
    recovering: bool = False,
) -> list[PartitionState]:
    """Return the states of new partitions: placed, with a leader, and every living replica in the ISR.

    That everybody is in sync holds for partitions that never had a record, and for no others. A broker with
    an empty incarnation is placed on but counts as dead. `first_leader_epoch` must lie above every epoch that
    this topic id ever had, in the bucket or on a broker. `recovering`: the partitions' records are in the bucket. Raises
    NotEnoughBrokers also when no replica of a partition lives.
    """
    by_id = {broker.broker_id: broker for broker in brokers}
    placements = assign_replicas(partition_count, replication_factor, brokers, load=load)
    return [
        new_partition(replicas, by_id, first_leader_epoch, recovering=recovering) for replicas in placements
    ]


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
        raise NotEnoughBrokers(f"none of the brokers {list(replicas)} lives")
    leader = next((broker_id for broker_id in alive if not brokers[broker_id].draining), alive[0])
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
) -> list[tuple[int, ...]]:
    """Return the replicas of each new partition, the preferred leader first.

    A partition uses as many racks and machines as it can; within that, brokers with the fewest replicas are filled up, and
    brokers that share many partitions already are kept apart, so that what a dead broker led can spread over many. Raises
    NotEnoughBrokers, and ValueError for a factor below one.
    """
    if replication_factor < 1:
        raise ValueError(f"the replication factor must be at least 1, not {replication_factor}")
    if replication_factor > len(brokers):
        raise NotEnoughBrokers(f"replication factor {replication_factor} exceeds the {len(brokers)} brokers")
    domains = Domains(brokers)
    broker_ids = sorted(broker.broker_id for broker in brokers)
    placed = load.copy() if load is not None else Load()
    successions = placed.successions.copy()
    together: Counter[tuple[int, int]] = Counter()
    result = []
    for _ in range(partition_count):
        chosen = _choose(replication_factor, broker_ids, domains, placed, together)
        for broker_id in chosen:
            together.update((broker_id, other) for other in chosen if other != broker_id)
        orders = [with_successor(_with_leader(chosen, leader), placed.successions) for leader in chosen]
        result.append(
            min(orders, key=lambda order: (placed.leaders[order[0]], placed.successions[order[:2]]))
        )
        placed.count(result[-1])
    balance_leaders(result, placed.leaders)
    # Some have another leader now.
    for index, replicas in enumerate(result):
        result[index] = with_successor(replicas, successions)
        successions[result[index][:2]] += 1
    return result


def with_successor(replicas: tuple[int, ...], successions: Counter[tuple[int, ...]]) -> tuple[int, ...]:
    """Return the replicas with that follower in second place which succeeds their leader in the fewest partitions."""
    leader, *followers = replicas
    if len(followers) < 2:
        return replicas
    return (
        leader,
        *_with_leader(followers, min(followers, key=lambda follower: successions[leader, follower])),
    )


def _with_leader(replicas: Sequence[int], leader: int) -> tuple[int, ...]:
    return (leader, *(broker_id for broker_id in replicas if broker_id != leader))


def _choose(
    replication_factor: int,
    broker_ids: Sequence[int],
    domains: Domains,
    placed: Load,
    together: Counter[tuple[int, int]],
) -> list[int]:
    chosen: list[int] = []
    for _ in range(replication_factor):
        sharing = domains.sharing(chosen)
        best = min(
            (broker_id for broker_id in broker_ids if broker_id not in chosen),
            key=lambda broker_id: (
                sharing(broker_id),
                placed.replicas[broker_id],
                placed.successions[chosen[0], broker_id] if chosen else 0,
                sum(together[broker_id, other] for other in chosen),
                # The first of the chosen is to lead, so who leads little comes first; who follows may lead much.
                -placed.leaders[broker_id] if chosen else placed.leaders[broker_id],
                broker_id,
            ),
        )
        chosen.append(best)
    return chosen


def balance_leaders(
    placements: list[tuple[int, ...]], leaders: Counter[int], *, most: int | None = None
) -> None:
    """Reorder replicas until no chain of swaps could make the most loaded leader lead less.

    `leaders` counts each broker's preferred leaderships, also those of other partitions, and is kept up to date. A chain
    passes one leadership from broker to broker along partitions that both have a replica of. Each chain makes the
    numbers more even, which bounds them; `most` bounds the leaderships that pass.
    """
    # By leader and follower: the partitions by which one could hand a leadership to the other.
    offers: dict[int, dict[int, list[int]]] = defaultdict(lambda: defaultdict(list))
    for index, replicas in enumerate(placements):
        for other in replicas[1:]:
            offers[replicas[0]][other].append(index)
    passed = 0
    waiting = {broker_id for broker_id, count in leaders.items() if count > 1}
    while waiting:
        source = min(waiting, key=lambda broker_id: (-leaders[broker_id], broker_id))
        chain = _chain_to_less_loaded(placements, offers, leaders, source)
        passed += len(chain)
        if most is not None and passed > most:
            return
        if not chain:
            # Nor will there be one later: whoever it could reach leads nearly as much, so no other chain ends among them.
            waiting.remove(source)
        for index, new_leader in chain:
            leaders[placements[index][0]] -= 1
            leaders[new_leader] += 1
            placements[index] = _with_leader(placements[index], new_leader)
            for other in placements[index][1:]:
                offers[new_leader][other].append(index)
            waiting.add(new_leader)


def _chain_to_less_loaded(
    placements: list[tuple[int, ...]],
    offers: Mapping[int, dict[int, list[int]]],
    leaders: Counter[int],
    source: int,
) -> list[tuple[int, int]]:
    """Return (partition, new leader) steps from `source` to a broker that leads at least two less."""
    reached: dict[int, list[tuple[int, int]]] = {source: []}
    queue = deque([source])
    while queue:
        broker_id = queue.popleft()
        for other, indexes in offers[broker_id].items():
            while indexes and placements[indexes[-1]][0] != broker_id:
                indexes.pop()  # somebody else leads it by now
            if not indexes or other in reached:
                continue
            reached[other] = [*reached[broker_id], (indexes[-1], other)]
            if leaders[other] <= leaders[source] - 2:
                return reached[other]
            queue.append(other)
    return []


def with_factor(
    replicas: Sequence[int],
    factor: int,
    brokers: Sequence[BrokerIdentity],
    *,
    in_sync: Collection[int],
    load: Load,
) -> tuple[int, ...]:
    """Return the replicas of a partition with another factor, the preferred leader first.

    `brokers` are those that may take replicas. Added are brokers in racks and on machines that have no copy yet, then those
    with the fewest replicas; one of them becomes the preferred leader if that evens out leaderships. Taken away are
    replicas that are not in sync, then those on brokers that may take none (they may be about to leave), then those that
    share a machine or a rack, then those on the brokers with the most; before the last two, the preferred leader is spared.
    Raises NotEnoughBrokers, and ValueError for a factor below one.
    """
    if factor < 1:
        raise ValueError(f"the replication factor must be at least 1, not {factor}")
    domains = Domains(brokers)
    eligible = sorted(broker.broker_id for broker in brokers)
    result = list(replicas)
    while len(result) < factor:
        others = [broker_id for broker_id in eligible if broker_id not in result]
        if not others:
            raise NotEnoughBrokers(f"replication factor {factor} exceeds the {len(brokers)} brokers")
        sharing = domains.sharing(result)
        result.append(min(others, key=lambda b: (sharing(b), load.replicas[b], b)))
    added = result[len(replicas) :]
    least_loaded = min(added, key=lambda b: load.leaders[b], default=None)
    if least_loaded is not None and load.leaders[least_loaded] + 1 < load.leaders[result[0]]:
        result.remove(least_loaded)
        result.insert(0, least_loaded)
    while len(result) > factor:
        sharing = domains.sharing(result)
        preferred = result[0]
        leaving = max(
            result,
            key=lambda b: (
                b not in in_sync,
                b not in eligible,
                b != preferred,
                sharing(b),
                load.replicas[b],
                result.index(b),
            ),
        )
        result.remove(leaving)
    return with_successor(tuple(result), load.successions) if added else tuple(result)


def format_assignment(assignment: Mapping[int, Sequence[int]]) -> str:
    """Return the text of the annotation."""
    wanted = {str(number): list(replicas) for number, replicas in sorted(assignment.items())}
    return json.dumps(wanted, separators=(",", ":"))


def parse_assignment(text: str) -> dict[int, tuple[int, ...]]:
    """Return the replicas of each partition that the annotation names. Raises ValueError, whose text is for the user."""
    try:
        found = {
            int(number): tuple(map(_broker_id, replicas)) for number, replicas in json.loads(text).items()
        }
    except (ValueError, TypeError, AttributeError) as error:
        raise ValueError(
            f"the annotation {ANNOTATION_REPLICA_ASSIGNMENT} is not like "
            f'{{"0":[1,2],"1":[2,0]}} (partition: brokers): {error}'
        ) from error
    for number, replicas in found.items():
        if not replicas or len(set(replicas)) != len(replicas):
            raise ValueError(
                f"the annotation {ANNOTATION_REPLICA_ASSIGNMENT} must name different brokers for partition {number}"
            )
    return found


def _broker_id(broker_id: object) -> int:
    if not isinstance(broker_id, int) or broker_id < 0:
        raise ValueError(f"{broker_id!r} is no broker id")
    return broker_id
