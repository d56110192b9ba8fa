"""Models every interleaving of the steps by which a broker leaves the cluster, until its volume is deleted.

There is one partition, on the leaving broker or elsewhere. A writer with a stale view can assign it to that broker at any
time, because no write can have preconditions on both a PartitionSet and a ClusterState. Records that the broker
acknowledged are lost if it is removed before the partition has moved. The broker's rules come from `membership.leaving`,
and the controller's rules are restated from `controller.brokers.scaling`.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from tests.harness.cluster.support import partition, partition_set
from tests.model.mutant import Mutant, Variant

from strandline_broker.membership.leaving import is_retired, retirement_round
from strandline_cluster.model import ClusterState, Leaving

BROKER = 4
ROUNDS = 3
"""The exclusive upper limit of leaving rounds."""
PLACEMENTS = 2
"""How often the partition may be placed on the broker."""
RESTARTS = 2


@dataclass(frozen=True, slots=True)
class Switches:
    """The rules. True means that a rule is enabled."""

    idles_when_retired: bool = True
    idles_before_it_says_so: bool = True
    remembers_after_restart: bool = True
    lists_after_retirement: bool = True
    asks_the_broker: bool = True
    retires_who_is_down: bool = True
    never_repeats_a_round: bool = True


class State(NamedTuple):
    """`entry` and `is_here` are in the store, and `seen_entry` and `seen_here` are the broker's view of them.

    `listed` is the round for which the controller found no reference to the retired broker, or 0. The controller has then
    decided its write, which may take effect after the broker has restarted.
    """

    entry: Leaving | None = None
    is_here: bool = False
    seen_entry: Leaving | None = None
    seen_here: bool = False
    retired: int = 0
    lease: int = 0
    is_down: bool = False
    leads: bool = False
    acknowledged: bool = False
    listed: int = 0
    last_round: int = 0
    placements: int = 0
    restarts: int = 0
    is_gone: bool = False


class World:
    """See `checker.System`."""

    def __init__(self, switches: Switches) -> None:
        self._rules = switches
        self._states: list[State] = []
        self._numbers: dict[State, int] = {}

    def _number(self, state: State) -> int:
        number = self._numbers.setdefault(state, len(self._states))
        if number == len(self._states):
            self._states.append(state)
        return number

    def initial(self) -> int:
        """See `System.initial`."""
        return self._number(State())

    def steps(self, state: int) -> list[tuple[str, int]]:
        """See `System.steps`."""
        now = self._states[state]
        if now.is_gone:
            return []
        moves = (*self._others(now), *self._controller(now), *self._broker(now))
        return [(label, self._number(after)) for label, after in moves if after != now]

    def violation(self, state: int) -> str:
        """See `System.violation`."""
        now = self._states[state]
        return "an acknowledged record is gone with the broker" if now.is_gone and now.acknowledged else ""

    def changes(self, before: int, after: int) -> list[str]:
        """See `System.changes`."""
        old, new = self._states[before], self._states[after]
        names = [name for name in State._fields if getattr(old, name) != getattr(new, name)]
        return [", ".join(f"{name} {_text(getattr(new, name))}" for name in names)]

    # -- actors --

    def _others(self, now: State) -> Iterator[tuple[str, State]]:
        if not now.is_here and now.placements < PLACEMENTS:
            yield (
                "somebody places the partition on the broker",
                now._replace(is_here=True, placements=now.placements + 1),
            )
        if now.is_here:
            # Replication ensures that the other replicas have all records first, and that the broker no longer leads.
            moved = now._replace(is_here=False, seen_here=False, leads=False, acknowledged=False)
            yield "the partition moves to another broker", moved

    def _controller(self, now: State) -> Iterator[tuple[str, State]]:
        entry, rules = now.entry, self._rules
        next_round = now.last_round + 1 if rules.never_repeats_a_round else 1
        if entry is None:
            if next_round < ROUNDS:
                yield (
                    "the controller lets the broker leave",
                    now._replace(entry=Leaving(next_round), last_round=next_round),
                )
            return
        if entry.removing:
            yield "the broker is removed", now._replace(is_gone=True)
            return
        yield "the controller lets the broker stay after all", now._replace(entry=None, listed=0)
        if now.is_down and rules.retires_who_is_down:
            # This is a compare-and-swap on the Lease. A starting broker either takes the Lease first or finds the round in
            # it.
            yield "the controller retires the broker, which is down", now._replace(lease=entry.round)
        has_retired = (
            now.lease == entry.round
            or not rules.asks_the_broker
            or (now.is_down and not rules.retires_who_is_down)
        )
        if not now.is_here and (has_retired or not rules.lists_after_retirement):
            yield "the controller lists that nothing names the broker", now._replace(listed=entry.round)
        if now.listed == entry.round and (has_retired or rules.lists_after_retirement):
            yield (
                "the controller stores that the broker may be removed",
                now._replace(entry=entry._replace(removing=True)),
            )
        if has_retired and now.is_here and next_round < ROUNDS:
            yield (
                "the controller lets the broker come back for another round",
                now._replace(entry=Leaving(next_round), last_round=next_round, listed=0),
            )

    def _broker(self, now: State) -> Iterator[tuple[str, State]]:
        rules = self._rules
        if now.is_down:
            remembered = now.lease if rules.remembers_after_restart else 0
            # A starting broker lists all objects before it serves.
            yield (
                "the broker starts",
                now._replace(is_down=False, retired=remembered, seen_entry=now.entry, seen_here=now.is_here),
            )
            return
        known = ClusterState("c", leaving={BROKER: now.seen_entry} if now.seen_entry is not None else {})
        idles = is_retired(known, BROKER, now.retired) and rules.idles_when_retired
        yield "the broker learns who leaves", now._replace(seen_entry=now.entry)
        yield "the broker learns where the partition is", now._replace(seen_here=now.is_here)
        if now.seen_here and not idles and not now.leads:
            yield "the broker leads", now._replace(leads=True)
        if now.leads:
            yield "the broker acknowledges a record", now._replace(acknowledged=True)
        else:
            # The decision uses a fresh list instead of the view.
            sets = [partition_set(partition(BROKER if now.is_here else 0))]
            found = retirement_round(known, BROKER, sets)
            if found and not rules.idles_before_it_says_so:
                yield "the broker says that it retires", now._replace(lease=found)
            elif found:
                yield "the broker retires", now._replace(retired=found, seen_here=False)
        if now.retired:
            yield "the broker says that it has retired", now._replace(lease=now.retired)
        if now.restarts < RESTARTS:
            yield "the broker stops", now._replace(is_down=True, leads=False, restarts=now.restarts + 1)


def _text(value: object) -> str:
    if isinstance(value, Leaving):
        return f"round {value.round}{', removing' if value.removing else ''}"
    return str(value).lower() if isinstance(value, bool) else str(value)


def _mutant(name: str, rule: str, switches: Switches, **options: Any) -> Mutant:
    """Return a mutant of this model. `options` are further fields of `Mutant`."""

    def build_world(variant: Variant) -> World:
        return World(Switches() if variant.has_rule else switches)

    return Mutant(name, rule, Path(__file__).parent / "leaving_traces", build_world, **options)


MUTANTS = (
    _mutant(
        "leads-after-retirement",
        "a retired broker takes no role, whatever names it",
        Switches(idles_when_retired=False),
    ),
    _mutant(
        "says-so-before-it-retires",
        "a broker takes no role before its Lease says that it has retired",
        Switches(idles_before_it_says_so=False),
    ),
    _mutant(
        "forgets-its-retirement",
        "a retired broker is retired after a restart",
        Switches(remembers_after_restart=False),
    ),
    _mutant(
        "lists-before-the-retirement",
        "the list that shows nothing on the broker begins after it has retired",
        Switches(lists_after_retirement=False),
    ),
    _mutant(
        "removes-without-asking",
        "only a broker that has retired is removed",
        Switches(asks_the_broker=False),
    ),
    _mutant(
        "removes-who-is-down",
        "a broker that is down is retired in its Lease before it is removed",
        Switches(retires_who_is_down=False),
    ),
    _mutant(
        "repeats-a-round",
        "a broker that leaves again does so in a new round",
        Switches(never_repeats_a_round=False),
    ),
)
