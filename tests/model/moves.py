"""Models every interleaving of moves that drop a follower and add it again within one leader epoch.

The leader has one record. The follower may copy it, deletes its log after a move has dropped it, and reports its log in
fetches that can be delayed. Both brokers learn of the moves late. A follower in the ISR can be elected, so it must have the
record once that is acknowledged. The rules are restated from `replica.purging`, `replica.leadership` and
`api.handlers.fetch_replica`.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from tests.model.mutant import Mutant, Variant

DROPS = 2
CONNECTIONS = 2


@dataclass(frozen=True, slots=True)
class Switches:
    """The rules. True means that a rule is enabled."""

    confirms_removal: bool = True
    forgets_progress: bool = True
    needs_second_fetch: bool = True
    rejects_older_connection: bool = True


class Place(StrEnum):
    """The follower's place in the partition's state."""

    IN_SYNC = "in sync"
    DROPPED = "dropped"
    ADDING = "adding"


class Fetch(NamedTuple):
    """A fetch on its way to the leader."""

    connection: int
    has_record: bool


class State(NamedTuple):
    """The store, the leader and the follower. A partition epoch is an index of `places`."""

    places: tuple[Place, ...] = (Place.IN_SYNC,)
    """Every state that the store has had."""
    fetches: tuple[Fetch, ...] = ()

    leader_view: int = 0
    is_acknowledged: bool = False
    reported_record: bool = False
    may_join: bool = False
    """Whether the follower has reported since the leader last required another fetch."""
    newest_connection: int = 0
    adding_epochs: tuple[int, ...] = (-1,) * CONNECTIONS
    """For each connection, the leader's view at its last fetch of a replica that was being added."""

    follower_view: int = 0
    has_record: bool = False
    connection: int = 0
    confirmed_view: int = -1


type Steps = Iterator[tuple[str, State]]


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
        steps = (*_controller(now), *self._leader(now), *self._follower(now))
        return [(label, self._number(after)) for label, after in steps if after != now]

    def violation(self, state: int) -> str:
        """See `System.violation`."""
        now = self._states[state]
        is_lost = now.is_acknowledged and now.places[-1] is Place.IN_SYNC and not now.has_record
        return "an acknowledged record is gone if the follower is elected" if is_lost else ""

    def changes(self, before: int, after: int) -> list[str]:
        """See `System.changes`."""
        old, new = self._states[before], self._states[after]
        names = [name for name in State._fields if getattr(old, name) != getattr(new, name)]
        return [", ".join(f"{name} {_text(getattr(new, name))}" for name in names)]

    def _leader(self, now: State) -> Steps:
        place = now.places[now.leader_view]
        # A list can skip states.
        for view in range(now.leader_view + 1, len(now.places)):
            forgets = place is Place.IN_SYNC or self._rules.forgets_progress
            after = now._replace(leader_view=view, may_join=now.may_join and not forgets)
            yield f"the leader learns of epoch {view}", after
        for fetch in now.fetches:
            yield f"a fetch arrives on connection {fetch.connection}", self._receive(now, fetch)
        if place is not Place.IN_SYNC or now.reported_record:
            yield "the leader acknowledges the record", now._replace(is_acknowledged=True)
        is_view_current = now.leader_view == len(now.places) - 1
        has_caught_up = now.reported_record or not now.is_acknowledged
        if is_view_current and place is Place.ADDING and now.may_join and has_caught_up:
            after = now._replace(places=(*now.places, Place.IN_SYNC), leader_view=len(now.places))
            yield "the leader adds the follower to the ISR", after

    def _receive(self, now: State, fetch: Fetch) -> State:
        now = now._replace(fetches=tuple(other for other in now.fetches if other != fetch))
        if fetch.connection < now.newest_connection and self._rules.rejects_older_connection:
            return now
        now = now._replace(newest_connection=max(fetch.connection, now.newest_connection))
        place = now.places[now.leader_view]
        if place is Place.DROPPED:
            return now
        now = now._replace(reported_record=fetch.has_record, may_join=True)
        is_first = place is Place.ADDING and now.adding_epochs[fetch.connection] != now.leader_view
        if is_first and self._rules.needs_second_fetch:
            epochs = list(now.adding_epochs)
            epochs[fetch.connection] = now.leader_view
            return now._replace(adding_epochs=tuple(epochs), may_join=False)
        return now

    def _follower(self, now: State) -> Steps:
        for view in range(now.follower_view + 1, len(now.places)):
            yield f"the follower learns of epoch {view}", now._replace(follower_view=view)
        if now.connection + 1 < CONNECTIONS:
            yield "the follower reconnects", now._replace(connection=now.connection + 1)
        if now.places[now.follower_view] is not Place.DROPPED:
            yield "the follower copies the record", now._replace(has_record=True)
            if all(fetch.connection != now.connection for fetch in now.fetches):
                fetch = Fetch(now.connection, now.has_record)
                yield "the follower sends a fetch", now._replace(fetches=(*now.fetches, fetch))
            return
        if now.follower_view == len(now.places) - 1:
            yield "the store confirms the removal", now._replace(confirmed_view=now.follower_view)
        if now.confirmed_view == now.follower_view or not self._rules.confirms_removal:
            yield "the follower deletes its log", now._replace(has_record=False)


def _controller(now: State) -> Steps:
    if now.places[-1] is Place.DROPPED:
        yield "a move adds the follower", now._replace(places=(*now.places, Place.ADDING))
    elif now.places.count(Place.DROPPED) < DROPS:
        yield "a move drops the follower", now._replace(places=(*now.places, Place.DROPPED))


def _text(value: object) -> str:
    if isinstance(value, Fetch):
        return f"{'with' if value.has_record else 'without'} the record on {value.connection}"
    if isinstance(value, tuple):
        return f"[{'; '.join(map(_text, value))}]"
    return str(value).lower()


def _mutant(name: str, rule: str, switches: Switches) -> Mutant:
    def build_world(variant: Variant) -> World:
        return World(Switches() if variant.has_rule else switches)

    return Mutant(name, rule, Path(__file__).parent / "moves_traces", build_world)


MUTANTS = (
    _mutant(
        "deletes-without-confirmation",
        "a broker deletes a replica only after the store has confirmed its removal",
        Switches(confirms_removal=False),
    ),
    _mutant(
        "remembers-progress-across-moves",
        "a replica that is being added must fetch again after each change of the partition",
        Switches(forgets_progress=False),
    ),
    _mutant(
        "joins-after-one-fetch",
        "a replica that is being added needs two fetches on one connection",
        Switches(needs_second_fetch=False),
    ),
    _mutant(
        "hears-an-older-connection",
        "a fetch is rejected if its follower has used a newer connection",
        Switches(rejects_older_connection=False),
    ),
)
