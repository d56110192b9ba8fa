"""Deletions while restore points are taken, with the real protocol and the real pins.

Two brokers lead one partition in turn, and two writers take points in turn. Deposed leaders and writers keep working. In
every state, the manifest that the highest point names must exist, with all of its objects. See
docs/design/backup.md#restore-points.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID

from tests.model.mutant import Mutant, Variant
from tests.model.tiering_replication import name_of
from tests.model.tiering_state import Numbers

from strandline_tiered.formats.epochs import EpochStart
from strandline_tiered.formats.keys import ClaimName, ManifestName, Name, PointName, SegmentName
from strandline_tiered.formats.manifest import Entry, Manifest
from strandline_tiered.protocol import messages
from strandline_tiered.protocol.machine import ArchiverState, Context, LocalLog, begin, step
from strandline_tiered.protocol.messages import Effect, Event, SealedSegment
from strandline_tiered.protocol.point_pins import Pins

CLAIMED, PREPARED, VERIFIED, NAMED, STORED, WITHDRAWING, WITHDRAWN = range(7)


@dataclass(frozen=True, slots=True)
class Bounds:
    """How often each event may happen. The partition starts with one uploaded record, or with three for a merge."""

    records: int = 1
    attempts: int = 2
    raises: int = 0
    elections: int = 0
    writer_elections: int = 0
    withdrawals: int = 0
    scrubs: int = 0
    merges: int = 0


@dataclass(frozen=True, slots=True)
class Switches:
    """The rules. The defaults are the correct behaviour."""

    waits_for_a_point: bool = True
    pins_segments: bool = True
    deletes_only_marked: bool = True
    new_leader_waits: bool = True
    attempt_voids_the_read: bool = True
    verifies_the_leader: bool = True
    verifies_the_writer: bool = True
    withdraws_first: bool = True
    annotation_is_fenced: bool = True


class Leader(NamedTuple):
    """`before_read` holds the pins at the start of a read that has found points to be off."""

    machine: int
    pins: Pins
    pending: tuple[Effect, ...] = ()
    before_read: Pins | None = None


class Attempt(NamedTuple):
    """`leader` is the epoch of the leader that the writer assigned, and `manifest` is the one that it named."""

    name: PointName
    phase: int
    leader: int = -1
    manifest: Manifest | None = None


class State(NamedTuple):
    """`leaders` and `attempts` are indexed by epoch. `annotation` is (writer epoch, whether points are on, last point)."""

    left: Bounds
    leaders: tuple[Leader, ...] = ()
    attempts: tuple[Attempt | None, ...] = (None,)
    annotation: tuple[int, bool, PointName | None] = (0, False, None)
    bucket: frozenset[tuple[Name, Manifest | None]] = frozenset()
    highest: Attempt | None = None
    end: int = 1


class World:
    """The transition system of one configuration."""

    def __init__(self, bounds: Bounds, switches: Switches) -> None:
        self._bounds = bounds
        self._switches = switches
        self._states: Numbers[State] = Numbers()
        self._machines: Numbers[ArchiverState] = Numbers()
        self._steps: dict[tuple[object, ...], tuple[int, tuple[Effect, ...]]] = {}

    def initial(self) -> int:
        state = self._elect(State(self._bounds, end=3 if self._bounds.merges else 1))
        while state.leaders[0].pending:
            state = self._execute(state, 0, state.leaders[0].pending[0])
        return self._states.intern(state)

    def steps(self, state: int) -> list[tuple[str, int]]:
        return [(label, self._states.intern(after)) for label, after in self._successors(self._states[state])]

    def _successors(self, state: State) -> Iterator[tuple[str, State]]:
        left, newest = state.left, len(state.leaders) - 1
        if left.records:
            longer = _spend(state, "records")._replace(end=state.end + 1)
            yield f"record {state.end} is sealed", self._hear(longer, newest, messages.LogChanged())
        if left.elections:
            yield f"leader {newest + 1} is elected", self._elect(_spend(state, "elections"))
        if left.writer_elections:
            elected = _spend(state, "writer_elections")._replace(attempts=(*state.attempts, None))
            yield f"writer {len(state.attempts)} is elected", elected
        for epoch in range(len(state.leaders)):
            yield from ((f"leader {epoch} {text}", after) for text, after in self._leader_steps(state, epoch))
        for epoch in range(len(state.attempts)):
            yield from ((f"writer {epoch} {text}", after) for text, after in self._writer_steps(state, epoch))

    # -- leaders --

    def _elect(self, state: State) -> State:
        epoch = len(state.leaders)
        machine, (claim,) = begin(UUID(int=1), 0, epoch)
        pins = Pins() if self._switches.new_leader_waits else Pins(None)
        leader = Leader(self._machines.intern(machine), pins, (claim,))
        return state._replace(leaders=(*state.leaders, leader))

    def _leader_steps(self, state: State, epoch: int) -> Iterator[tuple[str, State]]:
        leader, (_, is_on, announced) = state.leaders[epoch], state.annotation
        for effect in leader.pending:
            yield _describe(effect), self._execute(state, epoch, effect)
        if state.left.raises:
            yield (
                "raises the log start",
                self._hear(_spend(state, "raises"), epoch, messages.RaiseLogStart(1)),
            )
        if state.left.scrubs:
            yield "scrubs", self._hear(_spend(state, "scrubs"), epoch, messages.ScrubDue())
        draft = self._machines[leader.machine].draft
        if state.left.merges and draft is not None and len(draft.parts) >= 3:
            merge = messages.RepairDue(draft.parts[:2], is_merge=True)
            yield "merges two objects", self._hear(_spend(state, "merges"), epoch, merge)
        if leader.before_read is not None:
            before = leader.before_read if self._switches.attempt_voids_the_read else leader.pins
            done = _with_leader(state, epoch, before_read=None)
            yield "gets the response to its read", self._pin(done, epoch, leader.pins.with_points_off(before))
        elif not is_on and leader.pins.deletable is not None:
            yield "reads that points are off", _with_leader(state, epoch, before_read=leader.pins)
        if announced is not None:
            pins = leader.pins
            if not self._switches.deletes_only_marked:
                pins = pins._replace(marked=frozenset(self._machines[leader.machine].condemned))
            if pins.with_point(announced) != pins:
                yield "sees the point", self._pin(state, epoch, pins.with_point(announced))

    def _pin(self, state: State, epoch: int, pins: Pins) -> State:
        return self._hear(_with_leader(state, epoch, pins=pins), epoch, messages.LogChanged())

    def _hear(self, state: State, epoch: int, event: Event) -> State:
        leader, end = state.leaders[epoch], state.end
        deletable = leader.pins.deletable if self._switches.waits_for_a_point else None
        if deletable is not None and not self._switches.pins_segments:
            deletable |= {name for name, _ in state.bucket if isinstance(name, SegmentName)}
        key = (leader.machine, event, end, deletable)
        if key not in self._steps:
            sealed = tuple(SealedSegment(offset, offset + 1) for offset in range(end))
            local = LocalLog(0, 0, end, end, end, (EpochStart(0, 0),), sealed)
            machine, effects = step(
                self._machines[leader.machine], event, Context(local, 0, deletable=deletable)
            )
            requests = tuple(e for e in effects if not isinstance(e, messages.Release | messages.Report))
            self._steps[key] = self._machines.intern(machine), requests
        machine_number, requests = self._steps[key]
        pending = (*leader.pending, *requests)
        state = _with_leader(state, epoch, machine=machine_number, pending=pending)
        # Only claims and manifests are delayed. The tiering model covers the other requests, and the earliest deletion
        # is the most dangerous one.
        eager = (e for e in pending if not isinstance(e, messages.PutClaim | messages.PutManifest))
        effect = next(eager, None)
        return state if effect is None else self._execute(state, epoch, effect)

    def _execute(self, state: State, epoch: int, effect: Effect) -> State:
        bucket = dict(state.bucket)
        state = _with_leader(
            state, epoch, pending=tuple(e for e in state.leaders[epoch].pending if e is not effect)
        )
        event: Event = messages.Stored(effect)  # type: ignore[arg-type]
        match effect:
            case messages.PutClaim(name):
                bucket[name] = None
            case messages.PutManifest(manifest):
                bucket[manifest.name] = manifest
            case messages.ListManifests() | messages.CheckSuccessor():
                names = (name for name in bucket if isinstance(name, ClaimName | ManifestName))
                event = messages.Listed(effect, tuple(sorted(names, key=str)))
            case messages.ListAll():
                event = messages.Listed(effect, tuple(sorted(bucket, key=str)))
            case messages.ReadManifest(name):
                event = messages.ManifestRead(name, bucket[name])  # type: ignore[arg-type]
            case messages.Delete(deleted):
                bucket = {name: content for name, content in bucket.items() if name not in deleted}
                event = messages.Deleted(deleted)
            case messages.Upload(start):
                segment = SegmentName(start, epoch, UUID(int=0))
                bucket[segment] = None
                event = messages.SegmentUploaded(Entry(start, start + 1, segment, 1, 1, 0, 0, 0))
            case messages.Repair((first, last)):
                segment = SegmentName(first.start_offset, epoch, UUID(int=1))
                bucket[segment] = None
                merged = Entry(first.start_offset, last.end_offset, segment, 2, 2, 0, 0, 0)
                event = messages.Repaired(effect, (merged,), (first.name, last.name))
            case _:
                raise AssertionError(effect)
        return self._hear(state._replace(bucket=frozenset(bucket.items())), epoch, event)

    # -- writers --

    def _writer_steps(self, state: State, epoch: int) -> Iterator[tuple[str, State]]:
        attempt, switches = state.attempts[epoch], self._switches
        may_annotate = state.annotation[0] <= epoch or not switches.annotation_is_fenced

        def advanced(after: State, new: Attempt | None) -> State:
            return after._replace(attempts=(*after.attempts[:epoch], new, *after.attempts[epoch + 1 :]))

        if attempt is None:
            name = PointName(epoch, 10 - state.left.attempts - state.left.withdrawals)
            if state.left.attempts and may_annotate:
                claimed = _spend(state, "attempts")._replace(annotation=(epoch, True, state.annotation[2]))
                yield "turns points on", advanced(claimed, Attempt(name, CLAIMED))
            if state.left.withdrawals and state.annotation[1]:
                phase = WITHDRAWING if switches.withdraws_first else WITHDRAWN
                yield (
                    "decides to turn points off",
                    advanced(_spend(state, "withdrawals"), Attempt(name, phase)),
                )
        elif attempt.phase == CLAIMED:
            for number, leader in enumerate(state.leaders):
                prepared = advanced(state, attempt._replace(phase=PREPARED, leader=number))
                pins = leader.pins.with_attempt(attempt.name, self._machines[leader.machine].condemned)
                yield f"prepares leader {number}", self._pin(prepared, number, pins)
        elif attempt.phase == PREPARED:
            is_leader = attempt.leader == len(state.leaders) - 1 or not switches.verifies_the_leader
            is_writer = epoch == len(state.attempts) - 1 or not switches.verifies_the_writer
            verified = attempt._replace(phase=VERIFIED) if is_leader and is_writer else None
            yield "lists the leader epochs", advanced(state, verified)
        elif attempt.phase == VERIFIED:
            published = self._machines[state.leaders[attempt.leader].machine].published
            if published is not None:
                named = attempt._replace(phase=NAMED, manifest=published)
                yield f"collects {name_of(published.name)}", advanced(state, named)
            yield "leaves the partition uncovered", advanced(state, attempt._replace(phase=NAMED))
        elif attempt.phase in (NAMED, WITHDRAWING):
            is_highest = state.highest is None or state.highest.name < attempt.name
            stored = state._replace(highest=attempt) if is_highest else state
            what = "its point" if attempt.phase == NAMED else "a withdrawn point"
            yield f"stores {what}", advanced(stored, attempt._replace(phase=attempt.phase + 1))
        else:
            annotation = (epoch, attempt.phase == STORED, attempt.name) if may_annotate else state.annotation
            what = "announces its point" if attempt.phase == STORED else "turns points off"
            yield what, advanced(state._replace(annotation=annotation), None)

    # -- properties --

    def violation(self, state: int) -> str:
        highest = self._states[state].highest
        if highest is None or highest.manifest is None:
            return ""
        present = {name for name, _ in self._states[state].bucket}
        needed = (highest.manifest.name, *(part.name for part in highest.manifest.parts))
        missing = next((name for name in needed if name not in present), None)
        return "" if missing is None else f"{name_of(missing)} is gone, which the highest point needs"

    def changes(self, before: int, after: int) -> list[str]:
        deleted = self._states[before].bucket - self._states[after].bucket
        return sorted(f"{name_of(name)} is deleted" for name, _ in deleted)


def _spend(state: State, budget: str) -> State:
    return state._replace(left=replace(state.left, **{budget: getattr(state.left, budget) - 1}))


def _with_leader(state: State, epoch: int, **fields: object) -> State:
    leaders = list(state.leaders)
    leaders[epoch] = leaders[epoch]._replace(**fields)  # type: ignore[arg-type]
    return state._replace(leaders=tuple(leaders))


def _describe(effect: Effect) -> str:
    if isinstance(effect, messages.PutManifest):
        return f"stores {name_of(effect.manifest.name)}"
    return "stores its claim"


WORLDS = (
    Bounds(raises=1, withdrawals=1),
    Bounds(writer_elections=1, withdrawals=1),
    Bounds(records=0, elections=1, raises=1, scrubs=1),
    Bounds(elections=1, writer_elections=1),
    Bounds(records=0, elections=1, scrubs=1, merges=1),
)


_ONE_ATTEMPT = Bounds(attempts=1)


def _mutant(name: str, rule: str, switch: str, bounds: Bounds = _ONE_ATTEMPT, **options: Any) -> Mutant:
    """Return the mutant that turns off one field of `Switches`. `options` are further fields of `Mutant`."""

    def build_world(variant: Variant) -> World:
        return World(bounds, Switches(**{switch: variant.has_rule}))

    return Mutant(name, rule, Path(__file__).parent / "points_traces", build_world, **options)


MUTANTS = (
    _mutant("deletes-without-a-point", "deletions wait for the next point", "waits_for_a_point"),
    _mutant(
        "merge-ignores-the-point",
        "the inputs of a merge wait for the next point",
        "pins_segments",
        Bounds(records=0, attempts=1, merges=1),
    ),
    _mutant(
        "deletes-unmarked-objects",
        "a point releases only the objects that were condemned before its attempt began",
        "deletes_only_marked",
    ),
    _mutant(
        "new-leader-deletes-at-once",
        "a new leader deletes nothing until it has read that points are off",
        "new_leader_waits",
        Bounds(records=0, attempts=1, elections=1),
    ),
    _mutant(
        "trusts-an-overtaken-read",
        "a read that an attempt has overtaken does not turn points off",
        "attempt_voids_the_read",
    ),
    _mutant(
        "point-from-a-deposed-leader",
        "a list after the cut shows the leader epoch that the writer assigned",
        "verifies_the_leader",
        Bounds(records=0, attempts=1, elections=1),
    ),
    _mutant(
        "point-from-a-deposed-writer",
        "a list after the cut shows the writer's own epoch",
        "verifies_the_writer",
        Bounds(writer_elections=1),
        needless="a successor writes the annotation before it begins, so a deposed writer cannot announce its point",
    ),
    _mutant(
        "turns-off-without-withdrawing",
        "points are turned off only after a withdrawn point is stored",
        "withdraws_first",
        Bounds(attempts=1, withdrawals=1),
    ),
    _mutant(
        "deposed-writer-turns-points-off",
        "a writer never overwrites the annotation of a higher epoch",
        "annotation_is_fenced",
        Bounds(attempts=1, writer_elections=1, withdrawals=1),
    ),
)
