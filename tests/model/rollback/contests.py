"""Models a running cluster and a fresh clone that takes its bucket and wants to remove objects.

The clone's wait is the production `RemovalWait`. The listings and the contest are restated from `tiering.stamps`. Time
passes in steps of one polling interval. The original needs up to one interval to notice the clone, and another to write
its contest. The clone's listings may take any time. An administrator may accept on either cluster without stopping
the other.

- The clone removes nothing unless an administrator has dismissed the contest.
- A dismissed contest does not return.

See docs/design/tiering.md#a-newer-bucket.
"""

from collections.abc import Iterator
from types import SimpleNamespace
from typing import NamedTuple

from tests.model.rollback.base import TupleWorld, named_mutant

from strandline_broker.tiering.removals import RemovalWait
from strandline_broker.tiering.stamps import POLL_INTERVAL_S

ORIGINAL_STAMP, CLONE_STAMP, TAKEOVER_STAMP = 1, 2, 4


class Bounds(NamedTuple):
    """The budgets of a search. `intervals` limits the time."""

    intervals: int = 5
    acceptances: int = 0


class Listing(NamedTuple):
    begun_at: float
    stamp: int
    contests: tuple[str, ...]


class State(NamedTuple):
    left: Bounds
    time_s: float = 0.0
    # The highest stamp in the bucket, and its contests.
    stamp: int = ORIGINAL_STAMP
    contests: tuple[str, ...] = ()
    # The original is "owner", "displaced", "contesting" or "accepted". `is_late` means that time waits for its next step.
    original: str = "owner"
    is_late: bool = False
    # The fields of the clone's `RemovalWait`, which are empty until it starts, and its listing in flight.
    wait: tuple[tuple[str, object], ...] = ()
    listing: Listing | None = None
    is_dismissed: bool = False
    has_removed: bool = False


type Moves = Iterator[tuple[str, State]]


def _load_wait(now: State) -> RemovalWait:
    wait = RemovalWait(SimpleNamespace(monotonic=lambda: now.time_s))
    vars(wait).update(now.wait)
    return wait


def _with_wait(now: State, wait: RemovalWait) -> State:
    return now._replace(wait=tuple(field for field in vars(wait).items() if field[0] != "_clock"))


class World(TupleWorld):
    def first(self) -> State:
        return State(self.bounds)

    def problem(self, now: State) -> str:
        if now.has_removed and not now.is_dismissed:
            return "the clone has removed an object that the running original needs"
        return "a dismissed contest has returned" if now.is_dismissed and now.contests else ""

    def moves(self, now: State) -> Moves:
        if not now.wait:
            yield "the clone starts and writes its stamp", self._start_clone(now)
            return
        is_due = now.original == "displaced" or (now.original, now.stamp) == ("owner", CLONE_STAMP)
        if now.left.intervals and not now.is_late:
            left = now.left._replace(intervals=now.left.intervals - 1)
            yield "30 s pass", now._replace(left=left, time_s=now.time_s + POLL_INTERVAL_S, is_late=is_due)
        yield from self._original(now)
        yield from self._clone(now)
        if now.left.acceptances and now.contests:
            now = now._replace(left=now.left._replace(acceptances=0))
            yield "the takeover is accepted on the original", now._replace(original="accepted")
            yield "the contest is dismissed on the clone", now._replace(is_dismissed=True, contests=())

    def _start_clone(self, now: State) -> State:
        wait = _load_wait(now)
        wait.begin()
        if self.mutant == "trusts-a-copied-lease":
            wait.shorten()
        return _with_wait(now, wait)._replace(stamp=CLONE_STAMP)

    def _original(self, now: State) -> Moves:
        if (now.original, now.stamp) == ("owner", CLONE_STAMP):
            yield "the original lists the stamps", now._replace(original="displaced", is_late=False)
        if now.original == "displaced" or (now.original, self.mutant) == ("contesting", "contests-again"):
            contests = () if self.mutant == "writes-no-contest" else ("original",)
            yield (
                "the original writes its contest",
                now._replace(original="contesting", contests=contests, is_late=False),
            )
        if now.original == "accepted":
            yield "the original writes a higher stamp", now._replace(stamp=TAKEOVER_STAMP)
            if now.stamp == TAKEOVER_STAMP or self.mutant == "withdraws-before-the-stamp":
                yield "the original withdraws its contest", now._replace(contests=())

    def _clone(self, now: State) -> Moves:
        wait = _load_wait(now)
        is_over = wait.is_over or (self.mutant == "waits-without-a-listing" and wait.remaining_s <= 0)
        if is_over and (not wait.contests or self.mutant == "ignores-the-contest"):
            yield "the clone removes an object", now._replace(has_removed=True)
        if now.listing is None:
            listing = Listing(now.time_s, now.stamp, now.contests)
            yield "the clone sends a listing", now._replace(listing=listing)
            return
        begun_at = now.time_s if self.mutant == "trusts-an-early-listing" else now.listing.begun_at
        if now.listing.stamp <= CLONE_STAMP or self.mutant == "trusts-a-displaced-listing":
            wait.note_listing(begun_at, now.listing.contests)
        yield "the clone receives its listing", _with_wait(now, wait)._replace(listing=None)


ACCEPTED = Bounds(acceptances=1)
WORLDS = (Bounds(intervals=6, acceptances=1),)
MUTANTS = tuple(
    named_mutant(name, rule, World, ACCEPTED)
    for name, rule in (
        ("writes-no-contest", "a running cluster that loses its bucket writes a contest"),
        ("ignores-the-contest", "another cluster's contest stops all removals"),
        ("trusts-a-copied-lease", "only a Lease that is renewed shortens the wait for a contest"),
        ("waits-without-a-listing", "only a listing ends the wait for a contest"),
        ("trusts-an-early-listing", "the listing that ends the wait begins after it"),
        ("withdraws-before-the-stamp", "a contest is withdrawn after the takeover's stamp is written"),
        ("trusts-a-displaced-listing", "a listing with a higher stamp permits no removal"),
        ("contests-again", "a cluster writes one contest in each incident"),
    )
)
