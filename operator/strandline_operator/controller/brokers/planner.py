"""Computes which partitions should move to which brokers when brokers are added, emptied or overloaded.

`plan` takes the current placement and an `Objective`, and returns the moves for a Rebalance. It performs no I/O, and the
same input always gives the same plan. It works on a *draft*, a copy of the placement in memory, which five steps improve
one move at a time. A partition whose replicas differ at the end becomes a move of the plan.

1. **Empty.** Replicas leave the brokers that must be emptied, the largest first.
2. **Separate.** A replica moves if it needlessly shares a machine or a rack with another replica of its partition.
3. **Relieve.** Brokers with too much load hand over leaderships of busy partitions, which copies nothing. Replicas move
   only if that is not enough. This step needs measured `Loads`.
4. **Even out.** Replicas move from brokers above the average to brokers below it, by bytes and by count, so only the excess
   moves. Partitions that are cheap to copy go first.
5. **Order.** The replica lists are reordered to balance the preferred leaders (the first replicas) and their *successors*
   (the second replicas, which take over when a leader fails). This copies nothing.

Without `Objective.spread`, only step 1 moves replicas, and only the leaders of the partitions that it moved are balanced.

No step takes a partition below the least of its present racks, its replication factor and the racks that remain. A broker
that is down keeps its rack. If only such a broker can keep a rack, step 1 moves the replica to it, and that move waits.

The steps use these measures:

- *Load* is the fraction of one broker's capacity that is in use. A *busy* partition has a measured load, and a *hot* one
  would overload any broker by itself.
- *Fullness* combines a broker's bytes and its number of replicas. Each is divided by the brokers' average, so an average
  broker has a fullness of 2. A broker with average bytes and 50 % more replicas has 2.5.
- The *spread* is the largest deviation of any broker from the average bytes or the average number of replicas, in percent.

Load takes priority over fullness. Otherwise the steps could undo each other, and every plan would be followed by another.
Step 4 therefore raises no broker's load above a ceiling, and step 5 leaves the leaders of busy partitions alone.

A move must gain more load than its copy costs. New brokers first get their share of replicas, because they would
otherwise get all their load in a few replicas. A hot partition moves only for a drain or a rack.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Final, NamedTuple
from uuid import UUID

from strandline_cluster.model import BrokerIdentity, Move, PartitionSet
from strandline_cluster.partitions import transitions
from strandline_cluster.partitions.broker_groups import SliceShares, uses_groups
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.partitions.placement import (
    Domains,
    Load,
    NotEnoughBrokers,
    balance_leaders,
    with_factor,
    with_successor,
)
from strandline_cluster.reports.wording import name_brokers, plural
from strandline_cluster.validation.quantity import size

MOVES_MAX: Final = 2000
"""The most moves in one plan. A plan is stored in its Rebalance's status, and the size of an object is limited."""
LIMIT_PERCENT: Final = 10
"""Evening out starts only if the spread exceeds this, so that a small imbalance causes no copying."""
# Byte imbalance is relative to the brokers' average, but to at least this, so that a few megabytes move nothing.
_MIN_AVERAGE_BYTES: Final = 1 << 30
# The most repetitions of a balancing loop over all brokers. Two or three are usual.
_ROUNDS_MAX: Final = 20
# A rejected plan names this many topics, and only counts the others.
_MAX_NAMED_TOPICS: Final = 5
# Once evening out has started, good moves continue until the spread is this low, which leaves a margin to `LIMIT_PERCENT`.
_AIM_PERCENT: Final = 5
_EPSILON: Final = 1e-9
# Two of the reasons that users see beside a move.
_REASON_LEADERS: Final = "spread leaders"
_REASON_LOAD: Final = "spread load"

HOT_LOAD: Final = 0.6
"""A partition that puts this load on its leader would overload any broker, so balancing does not move it."""
BUSY_LOAD: Final = 0.001
"""A partition with less load on each of its brokers is balanced by count and size only."""
# Three margins above the average load, as fractions of that average. A broker that exceeds the limit is relieved until it
# is within the aim. Evening out may raise a broker to the ceiling, which is below the limit and so causes no new relief.
# With an average load of 0.6, the aim is 0.63, the ceiling 0.66 and the limit 0.69.
_LOAD_AIM, _LOAD_CEILING, _LOAD_LIMIT = 0.05, 0.10, 0.15
# The margins are computed from at least this average, so that small differences in an idle cluster move nothing.
_MIN_AVERAGE_LOAD: Final = 0.3
# A move has costs, so it must gain more load than these charges. For example, copying 10 GiB must take 0.05 off a broker's
# load. So must a change of leader in an internal topic, because that pauses a group or transaction coordinator.
_CHARGE_PER_REPLICA: Final = 0.002
_CHARGE_PER_BYTE: Final = 0.05 / (10 << 30)
_CHARGE_PER_COORDINATOR: Final = 0.05


class _MoveRequirements(NamedTuple):
    """What a move must achieve to be accepted in one stage of the step "even out"."""

    # The source must have more than this many replicas of the topic above the topic's average, and the target must lack
    # more than this many. Such moves balance each topic as well as the total. Minus infinity disables the requirement.
    min_topic_imbalance: float
    # How much closer to the average the move must bring the two brokers together, relative to the fullness that it moves.
    # The best possible ratio is 2, when neither broker overshoots the average.
    min_gain_ratio: float


# The first stage accepts only the best moves. Each later stage accepts more, and runs only if the brokers are still uneven.
_STAGES: Final = (
    _MoveRequirements(0.5, 1.5),
    _MoveRequirements(0, 1.5),
    _MoveRequirements(0, 0.75),
    _MoveRequirements(-math.inf, 0),
)


@dataclass(frozen=True, slots=True)
class Sizes:
    """Known byte counts by (topic, partition) or by broker. Entries are missing until brokers report them."""

    local: Mapping[tuple[str, int], int]
    """What a new replica copies from another broker."""
    stored: Mapping[tuple[str, int], int]
    """The long-term size of the largest replica on a volume."""
    tiered: Mapping[tuple[str, int], int]
    """The size in the bucket."""
    free: Mapping[int, int]
    """How many bytes of new replicas a broker's volume admits."""


NO_SIZES: Final = Sizes({}, {}, {}, {})


class PartitionLoad(NamedTuple):
    """The load that a partition puts on its leader, and on each follower."""

    leader: float = 0.0
    follower: float = 0.0


@dataclass(frozen=True, slots=True)
class Loads:
    """The measured load of the busy partitions by (topic, partition), and each broker's `other` load, which cannot move."""

    partitions: Mapping[tuple[str, int], PartitionLoad]
    other: Mapping[int, float]


NO_LOADS: Final = Loads({}, {})


@dataclass(frozen=True, slots=True)
class Objective:
    """The goal of a plan."""

    brokers: tuple[BrokerIdentity, ...]
    """The brokers that are alive and not leaving, and so may hold replicas."""
    emptied: frozenset[int] = frozenset()
    """The brokers that must end without replicas."""
    cordoned: frozenset[int] = frozenset()
    """The brokers that get no new replicas."""
    spread: bool = True
    """Whether partitions also move for balance and off shared machines."""
    has_new_brokers: bool = False
    """Whether brokers were just added.

    Replicas are then evened out before load is, because a new broker would otherwise get its whole share of load from a few
    busy replicas.
    """
    max_moves: int | None = None
    """A limit below `MOVES_MAX`."""
    floors: Mapping[UUID, int] = field(default_factory=dict)
    """A broker cannot be emptied if every remaining broker already has a replica of the partition.

    The topics listed here, by id, then lose that replica instead, but keep at least the given number of replicas.
    """
    others: tuple[BrokerIdentity, ...] = ()
    """The brokers that are down, restarting or emptied, with their last known racks and nodes."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The moves that meet an objective, with their cost and their effect."""

    moves: tuple[Move, ...]
    """The most urgent first."""
    to_copy: int
    """The bytes that the new replicas copy from other brokers."""
    in_bucket: int
    """The bytes of the new replicas that are in the bucket."""
    spread_before: int
    """The largest deviation of a broker from the average bytes or number of replicas before the moves, in percent."""
    spread_after: int
    """The same deviation after the moves."""
    rejections: tuple[str, ...]
    """Messages that tell the user why the brokers cannot be emptied. If there are any, the plan has no moves."""
    shared_nodes: int
    """The number of partitions that end with two replicas on one machine."""
    remark: str
    """A summary for users."""
    later: int = 0
    """The number of moves that are left for the next plan."""
    move_bytes: tuple[int, ...] = ()
    """Each move's part of `to_copy`."""
    load: Mapping[int, tuple[float, float]] = field(default_factory=dict)
    """Each broker's load before and after the moves, if it was measured."""


def plan(
    partition_sets: Iterable[PartitionSet],
    objective: Objective,
    sizes: Sizes = NO_SIZES,
    factors: Mapping[UUID, int] | None = None,
    loads: Loads = NO_LOADS,
) -> Plan:
    """Return the moves that meet an objective.

    `factors` holds pending changes of the replication factor by topic id. The controller applies them first, so the plan
    starts from their result. Deleted topics do not move. A running reassignment keeps its target unless that includes an
    emptied broker.
    """
    draft = _Draft(partition_sets, objective, sizes, loads)
    spread_before, load_before = draft.spread(), draft.load.copy()
    draft.change_factors(factors or {})
    draft.empty()
    rejections = tuple(draft.rejections())
    if rejections:
        draft.return_to({})
        remark = "0 moves: it cannot be done"
        return Plan(
            moves=(),
            to_copy=0,
            in_bucket=0,
            spread_before=spread_before,
            spread_after=spread_before,
            rejections=rejections,
            shared_nodes=draft.shared_nodes(),
            remark=remark,
        )
    if objective.spread:
        draft.separate()
        draft.balance()
    else:
        # Only the partitions that move anyway may get another leader, so that emptying a broker disturbs no others.
        draft.relieve(draft.moved, may_copy=False, margin=_LOAD_AIM)
    later = draft.cut()
    draft.order(among_all=objective.spread and not later)
    measured_ids: list[int] = []
    if loads.other:
        measured_ids = sorted({*loads.other, *(broker.broker_id for broker in objective.brokers)})
    move_bytes = tuple(partition.copied * partition.new_replica_count for partition in draft.moved)
    return Plan(
        moves=tuple(partition.move() for partition in draft.moved),
        to_copy=sum(move_bytes),
        in_bucket=sum(partition.tiered * partition.new_replica_count for partition in draft.moved),
        spread_before=spread_before,
        spread_after=draft.spread(),
        rejections=(),
        shared_nodes=draft.shared_nodes(),
        remark=_remark(objective, len(draft.moved), later, spread_before, draft.spread()),
        later=later,
        move_bytes=move_bytes,
        load={
            broker_id: (max(0.0, load_before[broker_id]), max(0.0, draft.load[broker_id]))
            for broker_id in measured_ids
        },
    )


def _remark(objective: Objective, moves: int, later: int, before: int, after: int) -> str:
    if later:
        return f"the first {moves} of {moves + later} moves; the next plan has more of them"
    if not objective.spread and moves:
        return plural(moves, "move")
    if not objective.spread:
        return f"0 moves: nothing is on {name_brokers(objective.emptied)}"
    if moves:
        return f"{plural(moves, 'move')}; imbalance is {before} % before and {after} % after them"
    text = f"0 moves: imbalance is {after} %, limit {LIMIT_PERCENT} %"
    return text if after <= LIMIT_PERCENT else f"{text}, but no move would lower it"


@dataclass(slots=True, eq=False)
class _Partition:
    """A partition in a draft."""

    topic: str
    number: int
    topic_id: UUID
    in_sync: tuple[int, ...]
    before: tuple[int, ...]
    """The replicas without this plan. The first one is the preferred leader."""
    after: tuple[int, ...]
    """The replicas with the moves so far."""
    stored: int
    """The bytes of one replica on a volume."""
    copied: int
    """The bytes that a new replica copies from another broker."""
    tiered: int
    """The bytes in the bucket."""
    free: bool
    """Whether the partition may move for balance.

    It may not while it is being reassigned or its replication factor changes.
    """
    load: PartitionLoad
    busy: bool
    """Whether the partition has a measured load."""
    overrides_factor: int = 0
    """Nonzero if a Kafka client chose this partition's number of replicas. See `PartitionState.overrides_factor`."""
    reason: str = ""
    """Why the partition moves. Empty if it does not."""

    @property
    def new_replica_count(self) -> int:
        """The number of replicas that the move must fill."""
        return len(set(self.after).difference(self.before, self.in_sync))

    @property
    def is_hot(self) -> bool:
        return self.load.leader >= HOT_LOAD

    @property
    def is_mostly_local(self) -> bool:
        """Whether a new replica must copy more than half of its long-term size from another broker."""
        return 2 * self.copied > self.stored

    def load_on(self, broker_id: int) -> float:
        return self.load.leader if broker_id == self.after[0] else self.load.follower

    def replicas_without(self, broker_id: int) -> list[int]:
        return [replica for replica in self.after if replica != broker_id]

    def move(self) -> Move:
        return Move(self.topic, self.number, self.before, self.after, self.reason)


class _Candidate(NamedTuple):
    """A possible move of a replica or a leadership to the broker `target`."""

    gain: float
    """The relief in load, less the charges for the move."""
    partition: _Partition
    target: int


class _Draft:
    """The placement of all replicas while a plan is computed. The public methods are the steps that `plan` runs.

    The draft keeps running totals for each broker, such as its bytes, replicas and load, so that judging a move is cheap.
    Every change of a partition's replicas goes through `_set_replicas`, which keeps these totals correct. `_record_move`
    then adds the partition to `moved`.
    """

    def __init__(
        self, partition_sets: Iterable[PartitionSet], objective: Objective, sizes: Sizes, loads: Loads
    ) -> None:
        self._objective = objective
        self._max_moves = objective.max_moves or MOVES_MAX
        self._emptied = objective.emptied
        self._brokers = tuple(
            sorted(broker for broker in objective.brokers if broker.broker_id not in objective.emptied)
        )
        # The ids of the brokers that are not emptied.
        self._remaining = tuple(broker.broker_id for broker in self._brokers)
        # The brokers that accept new replicas.
        self._targets = tuple(
            broker_id for broker_id in self._remaining if broker_id not in objective.cordoned
        )
        # The brokers that are expected to return, and those of them that will then accept new replicas.
        self._absent = tuple(sorted({broker.broker_id for broker in objective.others} - objective.emptied))
        self._absent_targets = tuple(
            broker_id for broker_id in self._absent if broker_id not in objective.cordoned
        )
        self._located = (*objective.others, *objective.brokers)
        self._domains = Domains(self._located)
        # The bytes that each remaining broker still admits. A negative value is a shortage.
        self._room: dict[int, float] = {
            broker_id: sizes.free.get(broker_id, math.inf) for broker_id in self._remaining
        }
        # The numbers of replicas and preferred leaderships on each broker. Despite its class's name, this is not measured
        # load.
        self._counts = Load()
        # The bytes on each broker.
        self._stored: Counter[int] = Counter()
        # The number of replicas by broker and topic.
        self._topic_replicas: Counter[tuple[int, str]] = Counter()
        # In a large cluster, the replicas of each PartitionSet should stay within a small group of brokers
        # (`broker_groups`). This counts where they are. None in a cluster that is too small for groups.
        self._slice_shares = SliceShares() if uses_groups(len(self._remaining)) else None
        self.load = defaultdict(
            float, {broker_id: _quantize(load) for broker_id, load in loads.other.items()}
        )
        """The load of each broker while the preferred replicas lead."""
        # Evening out may not raise a broker's load above this. `balance` sets it if there are busy partitions.
        self._load_ceiling = math.inf
        self._partitions = list(_read_partitions(partition_sets, sizes, loads))
        self._has_busy = any(partition.busy for partition in self._partitions)
        for partition in self._partitions:
            self._count(partition, 1)
        # The weights of a byte and of a replica in a broker's fullness, which averages 2.
        broker_count = max(1, len(self._remaining))
        self._per_byte = broker_count / max(self._stored.total(), broker_count * _MIN_AVERAGE_BYTES)
        self._per_replica = broker_count / max(self._counts.replicas.total(), 1)
        # The weighted bytes and replicas of an average broker. `_even_out` sets them before it moves a replica.
        self._average_bytes = 0.0
        self._average_replicas = 0.0
        # By topic, the number of its replicas on an average broker. `_even_out` sets it too.
        self._topic_average: dict[str, float] = {}
        # By topic, the first partition with a replica that no remaining broker can take.
        self._unplaceable: dict[str, _Partition] = {}
        # By topic, a new replication factor that exceeds the number of remaining brokers.
        self._excessive_factors: dict[str, int] = {}
        # The replicas and reasons of the moved partitions at the moment when the plan became full.
        self._moves_when_full: dict[_Partition, tuple[tuple[int, ...], str]] = {}
        self.moved: list[_Partition] = []
        """Partitions that move, in the order in which the steps found them."""

    def spread(self) -> int:
        """Return the largest deviation of a broker from the average bytes or number of replicas, in percent.

        A cordoned broker below the average is ignored, because no plan could give it more replicas.
        """
        furthest = 0.0
        for amounts, min_average in ((self._stored, _MIN_AVERAGE_BYTES), (self._counts.replicas, _EPSILON)):
            average = sum(amounts[broker_id] for broker_id in self._remaining) / max(1, len(self._remaining))
            for broker_id in self._remaining:
                deviation = (amounts[broker_id] - average) / max(average, min_average)
                if deviation > 0 or broker_id in self._targets:
                    furthest = max(furthest, abs(deviation))
        return round(100 * furthest)

    def shared_nodes(self) -> int:
        """Return how many partitions have two replicas on one machine."""
        shared_count = 0
        for partition in self._partitions:
            nodes = {self._domains.node(broker_id) for broker_id in partition.after}
            if len(nodes) < len(partition.after):
                shared_count += 1
        return shared_count

    def change_factors(self, factors: Mapping[UUID, int]) -> None:
        """Give partitions the replicas that their topic's new replication factor will give them."""
        targets = [broker for broker in self._brokers if broker.broker_id in self._targets]
        for partition in self._partitions:
            factor = factors.get(partition.topic_id, len(partition.after))
            if partition.topic in INTERNAL_TOPICS:
                # An internal topic grows only as far as there are brokers to take its replicas, so it never blocks a plan.
                factor = min(factor, max(len(partition.after), len(targets)))
            if factor in (len(partition.after), partition.overrides_factor):
                continue
            partition.free = False
            if factor > len(self._remaining) + len(self._absent):
                self._excessive_factors[partition.topic] = factor
                continue
            try:
                after = with_factor(
                    partition.after,
                    factor,
                    targets,
                    in_sync=partition.in_sync,
                    load=self._counts,
                    known=self._located,
                    emptied=self._emptied,
                )
            except NotEnoughBrokers:
                continue  # Cordoned and absent brokers accept no replicas, which the Topic's status reports.
            self._set_replicas(partition, after)

    def empty(self) -> None:
        """Move all replicas off the emptied brokers, the largest first, because they are the hardest to fit."""
        leaving = [
            partition for partition in self._partitions if not self._emptied.isdisjoint(partition.after)
        ]
        leaving.sort(key=lambda partition: (-partition.stored, partition.topic, partition.number))
        for partition in leaving:
            sources = [broker_id for broker_id in partition.after if broker_id in self._emptied]
            rack_count = len(self._domains.racks(partition.after))
            for source in sources:
                staying = [broker_id for broker_id in partition.after if broker_id not in self._emptied]
                targets = self._replacements(source, staying, rack_count)
                if targets:
                    target = self._best_target(partition, targets, staying)
                    self._move(partition, source, target, f"broker {source} is emptied")
                elif self._may_shrink(partition, len(staying)):
                    self._set_replicas(partition, tuple(partition.replicas_without(source)))
                    self._record_move(partition, f"broker {source} is emptied")
                else:
                    self._unplaceable.setdefault(partition.topic, partition)

    def _replacements(self, source: int, staying: Sequence[int], rack_count: int) -> list[int]:
        """Return the brokers that may take a replica from the emptied `source`, for a partition in `rack_count` racks.

        The partition keeps that many racks if it can, even if the move must then wait for an absent broker.
        """
        running = [broker_id for broker_id in self._targets if broker_id not in staying]
        absent = [broker_id for broker_id in self._absent_targets if broker_id not in staying]
        used_racks = self._domains.racks(staying)
        if len(used_racks) < rack_count:
            for candidates in (running, absent):
                in_new_racks = [
                    target for target in candidates if self._domains.rack(target) not in used_racks
                ]
                certain = [
                    target for target in in_new_racks if self._domains.keeps_racks(staying, source, target)
                ]
                if in_new_racks:
                    return certain or in_new_racks
        return running or absent

    def _may_shrink(self, partition: _Partition, replicas: int) -> bool:
        """Return whether a partition may be left with this number of replicas."""
        if partition.topic in INTERNAL_TOPICS:
            return replicas >= 1
        floor = self._objective.floors.get(partition.topic_id)
        return floor is not None and replicas >= floor and not partition.overrides_factor

    def _how_to_shrink(self, topic: str, replicas: int) -> str:
        """Return the change that lets a topic have this number of replicas. Its Topic may not have `spec.replicas`."""
        partition = self._unplaceable.get(topic)
        if partition is not None and topic not in self._excessive_factors:
            if partition.overrides_factor:
                return "reassign the partitions whose number of replicas a Kafka client has chosen"
            if partition.topic_id in self._objective.floors:
                return f"lower min.insync.replicas of the Topic to {replicas}"
        return f"set spec.replicas of the Topic to {replicas}"

    def rejections(self) -> Iterator[str]:
        """Yield why brokers cannot be emptied: too few brokers remain for a topic, or they lack space."""
        if not self._emptied:
            return
        remaining = sorted((*self._remaining, *self._absent))
        count = len(remaining)
        wanted = {topic: len(partition.after) for topic, partition in self._unplaceable.items()}
        wanted |= self._excessive_factors
        topics = sorted(wanted)
        for topic in topics[:_MAX_NAMED_TOPICS]:
            if wanted[topic] > count:
                remain = "1 broker remains" if count == 1 else f"{count} brokers remain"
                remedy = self._how_to_shrink(topic, count)
                yield f"topic {topic} has {wanted[topic]} replicas, but only {remain}: {remedy}, or keep more brokers"
            else:
                cordoned = name_brokers(
                    broker_id for broker_id in remaining if broker_id in self._objective.cordoned
                )
                yield (
                    f"topic {topic} has a replica that no broker may take while {cordoned} take no new ones: remove them "
                    "from spec.cordonedBrokers, or keep more brokers"
                )
        if len(topics) > _MAX_NAMED_TOPICS:
            yield f"the same applies to {plural(len(topics) - _MAX_NAMED_TOPICS, 'more topic')}"
        lacking = {broker_id: -int(room) for broker_id, room in self._room.items() if room < 0}
        if lacking and self.moved:
            where = ", ".join(
                f"broker {broker_id} lacks {size(missing)}" for broker_id, missing in sorted(lacking.items())
            )
            yield (
                f"the volumes of the brokers that remain lack {size(sum(lacking.values()))} for what is on "
                f"{name_brokers(self._emptied)} ({where}): enlarge them, shorten retention, or keep more brokers"
            )

    def separate(self) -> None:
        """Move replicas that needlessly share a machine or a rack."""
        nodes = len({self._domains.node(broker_id) for broker_id in self._remaining})
        racks = len({self._domains.rack(broker_id) for broker_id in self._remaining})
        for partition in self._partitions:
            if not partition.free or not self._is_crowded(partition.after, nodes, racks):
                continue
            for source in sorted(partition.after, key=self._fullness, reverse=True):
                others = partition.replicas_without(source)
                sharing = self._domains.sharing(others)
                targets = [
                    broker_id
                    for broker_id in self._targets
                    if broker_id not in others
                    and self._room[broker_id] >= partition.stored
                    and self._domains.keeps_racks(others, source, broker_id)
                ]
                if not targets:
                    continue
                target = self._best_target(partition, targets, others)
                if sharing(target) < sharing(source):
                    shares_node = sharing(source)[0] > 0
                    machine = f"machine {self._domains.node(source)}"
                    rack = f"rack {self._domains.rack(source)}"
                    self._move(partition, source, target, f"two copies on {machine if shares_node else rack}")

    def _is_crowded(self, replicas: Sequence[int], nodes: int, racks: int) -> bool:
        """Return whether the replicas could be spread better over this many machines and racks."""
        used_nodes = [self._domains.node(broker_id) for broker_id in replicas]
        used_racks = [self._domains.rack(broker_id) for broker_id in replicas]
        return _is_uneven(used_nodes, nodes) or _is_uneven(used_racks, racks)

    def balance(self) -> None:
        """Relieve and even out in turns, because a move of one kind can make room for a move of the other.

        Without busy partitions, there is no load to relieve, so this only evens out.
        """
        if self._objective.has_new_brokers or not self._has_busy:
            self._even_out()
        if not self._has_busy:
            return
        busy = [partition for partition in self._partitions if partition.busy and partition.free]
        self._load_ceiling = self._load_above_average(_LOAD_CEILING)
        # If partitions move anyway, the first turn relieves every broker above the aim. Otherwise only a broker above the
        # limit justifies a plan.
        margin = _LOAD_AIM if self.moved else _LOAD_LIMIT
        for _ in range(_ROUNDS_MAX):
            self.relieve(busy, may_copy=True, margin=margin)
            margin = _LOAD_LIMIT
            if not self._even_out():
                return

    def relieve(self, partitions: Iterable[_Partition], *, may_copy: bool, margin: float) -> None:
        """Move load off the brokers that exceed the average by `margin`, for as long as a move is worth its cost.

        Only `partitions` may change. Leaderships are handed over first, because that copies nothing. If `may_copy` is true
        and no leadership can move, replicas move too.
        """
        movable = [partition for partition in partitions if partition.busy and not partition.is_hot]
        if not movable:
            return
        limit, aim = self._load_above_average(margin), self._load_above_average(_LOAD_AIM)
        # The movable partitions on each broker. The inner dict is a set that keeps its order.
        held: dict[int, dict[_Partition, None]] = defaultdict(dict)
        for partition in movable:
            for broker_id in partition.after:
                held[broker_id][partition] = None
        overloaded: set[int] = set()
        # Each move lowers the sum of the squared loads, so the loop ends.
        while True:
            overloaded.update(broker_id for broker_id in self._remaining if self.load[broker_id] > limit)
            sources = [broker_id for broker_id in overloaded if self.load[broker_id] > aim]
            sources.sort(key=lambda broker_id: (-self.load[broker_id], broker_id))
            moved = False
            for source in sources:
                while self.load[source] > aim:
                    has_handed_over = self._hand_over_leadership(source, held[source])
                    if not has_handed_over:
                        break
                    moved = True
            if not moved and may_copy:
                for source in sources:
                    moved |= self._hand_over_replica(source, held)
            if not moved:
                return

    def _load_above_average(self, margin: float) -> float:
        average = sum(self.load[broker_id] for broker_id in self._remaining) / max(1, len(self._remaining))
        return average + margin * max(average, _MIN_AVERAGE_LOAD)

    def _relief(self, partition: _Partition, source: int, target: int, load: float) -> float:
        """Return by how much moving `load` from `source` to `target` lowers the higher of their two loads.

        For example, moving 0.3 between brokers at 0.8 and 0.4 leaves them at 0.5 and 0.7, so the relief is only 0.1. If the
        move takes the leadership of an internal topic's partition, the charge for pausing its coordinator is subtracted.
        """
        pauses_coordinator = partition.topic in INTERNAL_TOPICS and source == partition.after[0]
        gain = min(load, self.load[source] - self.load[target] - load)
        return gain - _CHARGE_PER_COORDINATOR * pauses_coordinator

    def _hand_over_leadership(self, source: int, held: Iterable[_Partition]) -> bool:
        """Make the best change of a preferred leader away from a broker. Return whether there was one."""
        candidates = []
        for partition in held:
            if partition.after[0] != source:
                continue
            # The old leader stays a follower, so only the difference between the two roles moves.
            load = partition.load.leader - partition.load.follower
            for target in sorted(partition.after[1:]):
                # An existing replica that is out of sync cannot take over. A replica that this plan adds can, because its
                # move ends only when it is in sync.
                can_lead = target in partition.in_sync or target not in partition.before
                # `_room` has no entry for a broker that is being emptied.
                is_remaining = target in self._room
                if is_remaining and can_lead:
                    candidates.append(
                        _Candidate(self._relief(partition, source, target, load), partition, target)
                    )
        best = max(candidates, key=attrgetter("gain"), default=None)
        if best is None or best.gain < BUSY_LOAD / 2:
            return False
        _, partition, target = best
        self._set_replicas(partition, (target, *partition.replicas_without(target)))
        self._record_move(partition, _REASON_LOAD)
        return True

    def _hand_over_replica(self, source: int, held: Mapping[int, dict[_Partition, None]]) -> bool:
        """Make the best move of a replica away from a broker. Return whether there was one."""
        targets = sorted(self._targets, key=self.load.__getitem__)
        candidates = []
        for partition in held[source]:
            others = partition.replicas_without(source)
            sharing = self._domains.sharing(others)
            for target in targets:
                if (
                    target not in partition.after
                    and self._room[target] >= partition.stored
                    and sharing(target) <= sharing(source)
                    and self._domains.keeps_racks(others, source, target)
                ):
                    relief = self._relief(partition, source, target, partition.load_on(source))
                    charge = _CHARGE_PER_REPLICA + _CHARGE_PER_BYTE * partition.copied
                    candidates.append(_Candidate(relief - charge, partition, target))
                    break  # The targets are sorted by load, so no later one gives more relief.
        best = max(candidates, key=attrgetter("gain"), default=None)
        if best is None or best.gain <= 0:
            return False
        _, partition, target = best
        self._move(partition, source, target, _REASON_LOAD)
        held[target][partition] = held[source].pop(partition)
        return True

    def _stays_below_load_ceiling(self, partition: _Partition, source: int, target: int) -> bool:
        """Return whether `target` can take the replica from `source` without exceeding the load ceiling."""
        return not partition.busy or self.load[target] + partition.load_on(source) <= self._load_ceiling

    def _even_out(self) -> bool:
        """Move replicas from brokers above the average to brokers below it. Return whether a replica moved."""
        if self.spread() <= LIMIT_PERCENT:
            return False
        self._measure_averages()
        # Partitions that are mostly in the bucket come first. The rest are not sorted by size, so that large and small ones
        # move alike and bytes and counts are balanced together.
        order = [partition for partition in self._partitions if partition.free and not partition.is_hot]
        order.sort(key=lambda partition: (partition.is_mostly_local, partition.topic, partition.number))
        moved = False
        for stage in _STAGES:
            # Only the stages with very effective moves pursue the aim. Less effective moves stop as soon as the limit is
            # met.
            aim_percent = _AIM_PERCENT if stage.min_gain_ratio > 1 else LIMIT_PERCENT
            for _ in range(_ROUNDS_MAX):
                if self.spread() <= aim_percent:
                    return moved
                if not self._even_out_once(order, stage):
                    break
                moved = True
        return moved

    def _measure_averages(self) -> None:
        """Record what each remaining broker would hold if the replicas were spread evenly."""
        broker_count = len(self._remaining)
        total_bytes = sum(self._stored[broker_id] for broker_id in self._remaining)
        total_replicas = sum(self._counts.replicas[broker_id] for broker_id in self._remaining)
        self._average_bytes = total_bytes * self._per_byte / broker_count
        self._average_replicas = total_replicas * self._per_replica / broker_count
        replicas_by_topic: Counter[str] = Counter()
        for partition in self._partitions:
            replicas_by_topic[partition.topic] += len(partition.after)
        self._topic_average = {
            topic: replicas / broker_count for topic, replicas in replicas_by_topic.items()
        }

    def _even_out_once(self, order: Sequence[_Partition], stage: _MoveRequirements) -> bool:
        """Move replicas off each broker, the fullest first, while that helps. Return whether a replica moved."""
        held = defaultdict(list)
        for partition in order:
            for broker_id in partition.after:
                held[broker_id].append(partition)
        moved = False
        for source in sorted(self._remaining, key=self._fullness, reverse=True):
            # A source must be above the average in bytes or in replicas, and a target must be below it in one of them.
            if max(self._deviation(source)) <= 0:
                continue
            targets = [broker_id for broker_id in self._targets if min(self._deviation(broker_id)) < 0]
            targets.sort(key=self._fullness)
            for partition in held[source]:
                target = self._choose_target(partition, source, targets, stage)
                if target is not None:
                    self._move(partition, source, target, "spread")
                    targets.sort(key=self._fullness)
                    moved = True
        return moved

    def _choose_target(
        self, partition: _Partition, source: int, targets: Sequence[int], stage: _MoveRequirements
    ) -> int | None:
        """Return the first of `targets` that can hold the replica and meets the stage's requirements."""
        share = self._topic_average[partition.topic]
        if self._slice_shares is not None:
            # Spreading each topic over all brokers would dissolve the groups.
            targets = self._slice_shares.rank(
                partition.topic, partition.number, targets, strict=stage.min_gain_ratio > 0
            )
            # The brokers of the partition's group are preferred. The balance of each topic is not required here, because
            # spreading each topic over all brokers would dissolve the groups.
            stage = stage._replace(min_topic_imbalance=-math.inf)
        if self._topic_replicas[source, partition.topic] - share <= stage.min_topic_imbalance:
            return None
        # The fullness that this replica contributes to a broker, by its size and by its count.
        bytes_, replica = partition.stored * self._per_byte, self._per_replica
        min_gain = max(_EPSILON, stage.min_gain_ratio * (bytes_ + replica))
        source_gain = self._gain(source, -bytes_, -replica)
        if source_gain + bytes_ + replica < min_gain:
            return None  # No target can gain more than the weight of the replica.
        others = partition.replicas_without(source)
        sharing = self._domains.sharing(others)
        for target in targets:
            if (
                target not in partition.after
                and share - self._topic_replicas[target, partition.topic] > stage.min_topic_imbalance
                and self._room[target] >= partition.stored
                and source_gain + self._gain(target, bytes_, replica) >= min_gain
                and sharing(target) <= sharing(source)
                and self._domains.keeps_racks(others, source, target)
                and self._stays_below_load_ceiling(partition, source, target)
            ):
                return target
        return None

    def _deviation(self, broker_id: int) -> tuple[float, float]:
        """Return how far a broker is above the average in bytes and in replicas, as fractions of the average."""
        return (
            self._stored[broker_id] * self._per_byte - self._average_bytes,
            self._counts.replicas[broker_id] * self._per_replica - self._average_replicas,
        )

    def _gain(self, broker_id: int, bytes_: float, replicas: float) -> float:
        """Return how much closer to the average a broker comes if its fullness changes by these two amounts.

        The result is negative if the change takes the broker further from the average.
        """
        off_bytes, off_replicas = self._deviation(broker_id)
        return abs(off_bytes) - abs(off_bytes + bytes_) + abs(off_replicas) - abs(off_replicas + replicas)

    def order(self, *, among_all: bool) -> None:
        """Balance the preferred leaders by reordering replica lists, first within each topic and then overall.

        Normally only the partitions that move anyway are reordered. With `among_all`, other partitions are reordered too,
        provided that the plan is not empty or the leaders are clearly unbalanced.
        """
        led: dict[str, Counter[int]] = defaultdict(Counter)
        for partition in self._partitions:
            led[partition.topic][partition.after[0]] += 1
        moved: dict[str, list[_Partition]] = defaultdict(list)
        for partition in self.moved:
            moved[partition.topic].append(partition)
        for topic, partitions in moved.items():
            self._balance_leaders_of(partitions, led[topic], MOVES_MAX)
        self._balance_leaders_of(self.moved, self._counts.leaders, MOVES_MAX)
        if among_all and (self.moved or self._has_uneven_leaders()):
            # A new leader for an internal topic's partition pauses a coordinator. In a cluster with busy partitions, an
            # even number of leaders is not worth that pause.
            fixed = INTERNAL_TOPICS if self._has_busy else ()
            others = [
                partition for partition in self._partitions if partition.free and partition.topic not in fixed
            ]
            self._balance_leaders_of(others, self._counts.leaders, self._max_moves - len(self.moved))
        self._forget_returned()
        self._order_followers()

    def _has_uneven_leaders(self) -> bool:
        """Return whether a broker's number of leaders is off the average by more than one, and by more than the limit."""
        leader_counts = [self._counts.leaders[broker_id] for broker_id in self._remaining]
        average = sum(leader_counts) / max(1, len(leader_counts))
        largest_deviation = max((abs(count - average) for count in leader_counts), default=0)
        return largest_deviation > max(1, average * LIMIT_PERCENT / 100)

    def _order_followers(self) -> None:
        """Choose each moved partition's second replica, so that a failed leader's work goes to several brokers."""
        for partition in self.moved:
            self._counts.count(partition.after, -1)
        for partition in self.moved:
            partition.after = with_successor(partition.after, self._counts.successions)
            self._counts.count(partition.after)

    def cut(self) -> int:
        """Undo the moves beyond the plan's limit, and return how many were undone.

        It is not enough to keep the first partitions of `moved`. A partition may have moved again later, to a place that is
        good only together with moves that are now dropped, and successive plans could then go in circles. The draft
        therefore returns to its exact state at the moment when the plan became full. Every step until then was an
        improvement by itself.
        """
        self._forget_returned()
        move_count = len(self.moved)
        if move_count > self._max_moves:
            self.return_to(self._moves_when_full)
        return move_count - len(self.moved)

    def return_to(self, places: Mapping[_Partition, tuple[tuple[int, ...], str]]) -> None:
        """Undo all moves, and then give each partition in `places` the replicas and the reason that are stored there."""
        for partition in self.moved:
            self._set_replicas(partition, partition.before)
            partition.reason = ""
        for partition, (replicas, reason) in places.items():
            self._set_replicas(partition, replicas)
            partition.reason = reason
        self.moved = list(places)

    def _forget_returned(self) -> None:
        """Correct the entries of partitions that several steps have moved back to their original brokers.

        Such a partition is no longer a move if its preferred leader is the same too. If only the leader differs, it remains
        a move, but its reason must say so.
        """
        for partition in self.moved:
            if set(partition.after) == set(partition.before):
                if partition.after[0] == partition.before[0]:
                    self._set_replicas(partition, partition.before)
                    partition.reason = ""
                else:
                    partition.reason = _REASON_LOAD if partition.busy else _REASON_LEADERS
        self.moved = [partition for partition in self.moved if partition.reason]

    def _balance_leaders_of(self, partitions: Sequence[_Partition], leaders: Counter[int], most: int) -> None:
        """Change the preferred leaders of `partitions` to even out the counts in `leaders`, with at most `most` transfers.

        Busy partitions keep their leaders, because those were chosen by load.
        """
        partitions = [partition for partition in partitions if not partition.busy]
        placements = [partition.after for partition in partitions]
        balance_leaders(placements, leaders.copy(), most=most)
        for partition, replicas in zip(partitions, placements, strict=True):
            if replicas[0] != partition.after[0]:
                self._set_replicas(partition, replicas)
                self._record_move(partition, _REASON_LEADERS)

    def _best_target(self, partition: _Partition, targets: Iterable[int], others: Iterable[int]) -> int:
        """Return the best of `targets` for a new replica of a partition whose other replicas are on `others`."""
        sharing, room = self._domains.sharing(others), self._room

        def drawbacks(broker_id: int) -> tuple[bool, tuple[int, int], bool, float, bool, float]:
            """Return what speaks against a broker, the most important reason first."""
            lacks_room = room.get(broker_id, math.inf) < partition.stored
            shared_machines_and_racks = sharing(broker_id)
            must_copy = broker_id not in partition.in_sync
            load = self.load[broker_id] if partition.busy else 0.0
            # In a large cluster, prefer a broker that already has replicas of this PartitionSet, but less than its share.
            misfits_group = self._slice_shares is not None and not self._slice_shares.is_short(
                partition.topic, partition.number, broker_id
            )
            return (
                lacks_room,
                shared_machines_and_racks,
                must_copy,
                load,
                misfits_group,
                self._fullness(broker_id),
            )

        return min(targets, key=drawbacks)

    def _fullness(self, broker_id: int) -> float:
        return self._stored[broker_id] * self._per_byte + self._counts.replicas[broker_id] * self._per_replica

    def _move(self, partition: _Partition, source: int, target: int, reason: str) -> None:
        """Move a partition's replica from `source` to `target`, and reserve its space on the target's volume."""
        if partition.busy:
            # The new replica takes over the role, so that no third broker's load changes.
            self._set_replicas(
                partition,
                tuple(target if broker_id == source else broker_id for broker_id in partition.after),
            )
        else:
            # The new replica comes last, so that a broker that already has the records leads.
            self._set_replicas(partition, (*partition.replicas_without(source), target))
        if target in self._room:
            self._room[target] -= partition.stored
        self._record_move(partition, reason)

    def _record_move(self, partition: _Partition, reason: str) -> None:
        """Add a partition to `moved`, unless it is there already, in which case it keeps its first reason.

        If the plan is already full, this also saves the state to which `cut` will return.
        """
        if partition.reason:
            return
        if len(self.moved) == self._max_moves and not self._moves_when_full:
            # Partitions that are back on their brokers are no moves, so the plan may not be full after all.
            self._forget_returned()
            if len(self.moved) == self._max_moves:
                self._moves_when_full = {moved: (moved.after, moved.reason) for moved in self.moved}
        partition.reason = reason
        self.moved.append(partition)

    def _set_replicas(self, partition: _Partition, replicas: tuple[int, ...]) -> None:
        """Give a partition these replicas, and update the brokers' totals."""
        self._count(partition, -1)
        partition.after = replicas
        self._count(partition, 1)

    def _count(self, partition: _Partition, sign: int) -> None:
        """Add a partition's replicas to the brokers' totals if `sign` is 1, or subtract them if it is -1."""
        self._counts.count(partition.after, sign)
        if self._slice_shares is not None:
            self._slice_shares.count(partition.topic, partition.number, partition.after, sign)
        for broker_id in partition.after:
            self._stored[broker_id] += sign * partition.stored
            self._topic_replicas[broker_id, partition.topic] += sign
            if partition.busy:
                self.load[broker_id] += sign * partition.load_on(broker_id)


def _is_uneven(used: Sequence[object], domain_count: int) -> bool:
    """Return whether replicas could be spread better. `used` has the machine or the rack of each replica."""
    if len(set(used)) < min(len(used), domain_count):
        return True  # A machine or rack is unused although two replicas share another one.
    most_in_one = max(map(used.count, used))
    return most_in_one > math.ceil(len(used) / domain_count)


def _quantize(load: float) -> float:
    """Round a load to a binary fraction, so that sums are exact and do not depend on the order of the moves."""
    return round(load * 2**20) / 2**20


def _read_partitions(
    partition_sets: Iterable[PartitionSet], sizes: Sizes, loads: Loads
) -> Iterator[_Partition]:
    """Yield the partitions of visible topics in a deterministic order. An unknown size counts as the average."""
    typical = sum(sizes.stored.values()) // max(1, len(sizes.stored))
    for slice_ in sorted(partition_sets, key=attrgetter("topic_name", "slice_index", "name")):
        if slice_.deleting:
            continue
        for number, state in enumerate(slice_.partitions, slice_.first_partition):
            key = slice_.topic_name, number
            stored = sizes.stored.get(key, typical)
            replicas = transitions.target_of(state)
            measured = loads.partitions.get(key)
            yield _Partition(
                topic=slice_.topic_name,
                number=number,
                topic_id=slice_.topic_id,
                in_sync=state.isr_ids,
                before=replicas,
                after=replicas,
                stored=stored,
                copied=sizes.local.get(key, stored),
                tiered=sizes.tiered.get(key, 0),
                free=not transitions.is_reassigning(state),
                load=PartitionLoad(*map(_quantize, measured or ())),
                busy=measured is not None,
                overrides_factor=state.overrides_factor,
            )
