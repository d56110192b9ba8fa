"""The deletion of tails while two writers take tails and restore points in turn (docs/design/backup.md#tails).

There is one partition, which can go offline. A writer's tail and point can overlap, any attempt can be abandoned, and a
deposed writer finishes the attempts that it has cut. In every state, a restore must return every record that a stored
tail has ever had. A point here has no pieces, as in format 10 or if the old chain cannot be copied. `chain_of` and
`may_delete_tails` are the product's.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple
from uuid import UUID

from tests.model.rollback.base import TupleWorld, named_mutant, with_item

from strandline_broker.backup.writer.collection import may_delete_tails
from strandline_tiered.formats.keys import PointName
from strandline_tiered.tails.chain import FoundTails, chain_of
from strandline_tiered.tails.tail import TailHead


class Bounds(NamedTuple):
    """How often each event may happen. `points` includes withdrawn points."""

    records: int = 2
    tails: int = 2
    points: int = 1
    writer_elections: int = 0
    outages: int = 0


class Tail(NamedTuple):
    """A tail with the records from `start` up to `end`."""

    name: PointName
    previous: PointName
    start: int
    end: int


class Point(NamedTuple):
    """A restore point. `end` is None if the point leaves the partition uncovered, or is withdrawn."""

    name: PointName
    end: int | None
    is_withdrawn: bool = False


class Writer(NamedTuple):
    """The writer of one epoch."""

    last: Tail | Point | None = None
    """The tail or point at whose end the next tail starts, or None if the writer has no chain."""
    tail: Tail | None = None
    """A tail that is cut and not stored yet."""
    point: Point | None = None
    """A point that is cut and not stored yet."""
    collects_for: Point | None = None
    """The stored point whose lower tails the writer has yet to delete."""


_FIRST_POINT = Point(PointName(0, 0), 0)


class State(NamedTuple):
    """The writers by epoch, the partition, and the bucket."""

    writers: tuple[Writer, ...] = (Writer(_FIRST_POINT),)
    end: int = 0
    is_offline: bool = False
    point: Point = _FIRST_POINT
    """The highest stored point."""
    tails: frozenset[Tail] = frozenset()
    uploaded_end: int = 0
    """The end of the partition's newest manifest."""
    promised_end: int = 0
    """The highest end that a stored tail has had."""
    tails_begun: int = 0
    points_begun: int = 0
    outages: int = 0


class World(TupleWorld):
    """See `checker.System`."""

    def first(self) -> State:
        return State()

    def moves(self, now: State) -> Iterator[tuple[str, State]]:
        if now.is_offline:
            yield "the partition returns", now._replace(is_offline=False)
        else:
            if now.end < self.bounds.records:
                yield f"record {now.end} is acknowledged", now._replace(end=now.end + 1)
            if now.outages < self.bounds.outages:
                yield "the partition goes offline", now._replace(is_offline=True, outages=now.outages + 1)
        newest = len(now.writers) - 1
        if newest < self.bounds.writer_elections:
            successor = Writer(_end_of_chain(now))
            yield (
                f"writer {newest + 1} is elected, and loads the chain",
                now._replace(writers=(*now.writers, successor)),
            )
        # The check of the leaders fails an attempt that a deposed writer cuts.
        yield from ((f"writer {newest} {text}", after) for text, after in self._cuts(now, newest))
        for epoch in range(len(now.writers)):
            steps = (*self._tail_steps(now, epoch), *self._point_steps(now, epoch))
            yield from ((f"writer {epoch} {text}", after) for text, after in steps)

    def _cuts(self, now: State, epoch: int) -> Iterator[tuple[str, State]]:
        writer, name = now.writers[epoch], _next_name(now, epoch)
        is_ready_for_tail = writer.tail is None and not now.is_offline
        if is_ready_for_tail and writer.last is not None and now.tails_begun < self.bounds.tails:
            assert writer.last.end is not None
            tail = Tail(name, writer.last.name, writer.last.end, now.end)
            begun = now._replace(tails_begun=now.tails_begun + 1)
            yield f"cuts tail {name.sequence}", _with_writer(begun, epoch, tail=tail)
        if writer.point is None and writer.collects_for is None and now.points_begun < self.bounds.points:
            begun = now._replace(points_begun=now.points_begun + 1)
            point = Point(name, None if now.is_offline else now.end)
            yield f"cuts point {name.sequence}", _with_writer(begun, epoch, point=point)
            withdrawn = Point(name, None, is_withdrawn=True)
            yield "begins a withdrawal after failures", _with_writer(begun, epoch, point=withdrawn)

    def _tail_steps(self, now: State, epoch: int) -> Iterator[tuple[str, State]]:
        writer = now.writers[epoch]
        if (tail := writer.tail) is None:
            return
        stored = now._replace(tails=now.tails | {tail}, promised_end=max(now.promised_end, tail.end))
        last = tail if writer.last is not None and writer.last.name < tail.name else writer.last
        yield f"stores tail {tail.name.sequence}", _with_writer(stored, epoch, tail=None, last=last)
        yield f"abandons tail {tail.name.sequence}", _with_writer(now, epoch, tail=None)
        yield f"stores tail {tail.name.sequence} without a response", _with_writer(stored, epoch, tail=None)

    def _point_steps(self, now: State, epoch: int) -> Iterator[tuple[str, State]]:
        writer = now.writers[epoch]
        if (point := writer.point) is not None:
            yield f"stores point {point.name.sequence}", self._store_point(now, epoch, point)
            yield f"abandons point {point.name.sequence}", _with_writer(now, epoch, point=None)
            if self.mutant == "collects-before-the-point":
                yield "deletes tails", self._collect(now, point)
        if writer.collects_for is not None:
            collected = self._collect(now, writer.collects_for)
            yield "deletes tails", _with_writer(collected, epoch, collects_for=None)

    def _store_point(self, now: State, epoch: int, point: Point) -> State:
        if self.mutant == "names-a-point-when-it-is-stored":
            point = point._replace(name=_next_name(now, epoch))
        last = now.writers[epoch].last
        if point.end is None:
            last = None
        elif last is None or last.name < point.name:
            last = point
        stored = now._replace(
            point=max(now.point, point, key=lambda candidate: candidate.name),
            uploaded_end=max(now.uploaded_end, point.end or 0),
        )
        return _with_writer(stored, epoch, point=None, collects_for=point, last=last)

    def _collect(self, now: State, point: Point) -> State:
        if not self._may_delete_tails(point):
            return now
        if self.mutant == "collects-higher-tails":
            return now._replace(tails=frozenset())
        return now._replace(tails=frozenset(tail for tail in now.tails if tail.name > point.name))

    def _may_delete_tails(self, point: Point) -> bool:
        mutant = (
            "collects-after-a-withdrawal" if point.is_withdrawn else "collects-despite-an-uncovered-partition"
        )
        return may_delete_tails(is_complete=point.end is not None or self.mutant == mutant, age_ms=0)

    def problem(self, now: State) -> str:
        if now.point.end is None:
            end = _extended(now.uploaded_end, sorted(now.tails))
        else:
            end = _extended(now.point.end, _chain(now))
        return f"a restore lacks record {end}, which a stored tail had" if end < now.promised_end else ""

    def changes(self, before: int, after: int) -> list[str]:
        deleted = self._states[before].tails - self._states[after].tails
        return [f"tail {tail.name.sequence} is deleted" for tail in sorted(deleted)]


def _next_name(now: State, epoch: int) -> PointName:
    return PointName(epoch, now.tails_begun + now.points_begun + 1)


def _with_writer(now: State, epoch: int, **fields: Tail | Point | None) -> State:
    writer = now.writers[epoch]._replace(**fields)  # type: ignore[arg-type]
    return now._replace(writers=with_item(now.writers, epoch, writer))


def _chain(now: State) -> list[Tail]:
    """Return the chain of the highest point, oldest first."""
    tails = {tail.name: tail for tail in sorted(now.tails)}
    found = FoundTails({name: TailHead(name, tail.previous, 0) for name, tail in tails.items()}, {})
    return [tails[head.name] for head in chain_of(found, UUID(int=0), now.point.name).heads]


def _end_of_chain(now: State) -> Tail | Point | None:
    """Return the tail or point that a new writer continues, or None if no chain may start on the highest point."""
    if now.point.end is None:
        return None
    chain = _chain(now)
    return chain[-1] if chain else now.point


def _extended(end: int, tails: Iterable[Tail]) -> int:
    """Return the end of a log after a restore has appended the tails that continue it."""
    for tail in tails:
        if tail.start <= end:
            end = max(end, tail.end)
    return end


_OUTAGE = Bounds(outages=1)
WORLDS = (Bounds(points=2, outages=1), Bounds(writer_elections=1, outages=1))
MUTANTS = tuple(
    named_mutant(name, rule, World, bounds)
    for name, rule, bounds in (
        ("collects-before-the-point", "tails are deleted only after the point is stored", Bounds()),
        ("collects-higher-tails", "only the tails below the point are deleted", Bounds()),
        ("names-a-point-when-it-is-stored", "an attempt is named when it begins", Bounds()),
        (
            "collects-despite-an-uncovered-partition",
            "tails outlast a point with an uncovered partition",
            _OUTAGE,
        ),
        ("collects-after-a-withdrawal", "tails outlast a withdrawal after failures", Bounds()),
    )
)
