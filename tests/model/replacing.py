"""Range replacement for compacted partitions, with the real protocol and two replicas.

Both replicas receive the same records, and each cleans and merges its own segments at any time. A deposed leader keeps
working until it sees its successor's claim. In every state, the highest manifest must name only existing objects, and
replaying them must give the values that the whole history gives at the manifest's end. See
docs/design/tiering.md#compacted-topics.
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
from strandline_tiered.formats.keys import ClaimName, ManifestName, Name, SegmentName
from strandline_tiered.formats.manifest import Entry, Manifest
from strandline_tiered.protocol import messages
from strandline_tiered.protocol.machine import ArchiverPhase, ArchiverState, Context, LocalLog, begin, step
from strandline_tiered.protocol.messages import UNCOMPACTED, Compaction, Effect, Event
from strandline_tiered.protocol.rules import RULES, Rules

# A record is a key followed by its kind. A marker aborts the transaction of the `ABORTED` record with its key.
VALUE, TOMBSTONE, ABORTED, MARKER = "=", "-", "?", "!"
DELETED_KEY = ("a=", "b=", "a-", "b=")
ABORTED_VALUE = ("a?", "b=", "a!")
_NOT_LEADING = -1


@dataclass(frozen=True, slots=True)
class Bounds:
    """The records that are appended, and the maximum number of elections, requested rewrites and cleanings.

    With `ends_compaction`, `compact` may be removed from the cleanup policy.
    """

    history: tuple[str, ...]
    elections: int = 0
    rewrites: int = 0
    cleanings: int = 2
    ends_compaction: bool = False


class Replica(NamedTuple):
    """`removed`: the offsets that the cleaner removed. `merged_below`: the end of the first segment, if it is merged."""

    removed: frozenset[int] = frozenset()
    merged_below: int = 0
    compaction: Compaction = UNCOMPACTED
    machine: int = _NOT_LEADING
    pending: tuple[Effect, ...] = ()
    uploads: int = 0


class State(NamedTuple):
    """`bucket` holds a manifest or the offsets of a segment for each name. The counters are what remains of `Bounds`."""

    replicas: tuple[Replica, ...]
    bucket: frozenset[tuple[Name, Manifest | frozenset[int]]]
    end: int
    epoch: int
    elections: int
    rewrites: int
    cleanings: int
    is_compacted: bool = True


class World:
    """The transition system of one configuration. Without `counts_removals`, the removal count never changes."""

    def __init__(self, bounds: Bounds, rules: Rules = RULES, *, counts_removals: bool = True) -> None:
        self._bounds = bounds
        self._history = bounds.history
        self._rules = rules
        self._counts_removals = counts_removals
        self._states: Numbers[State] = Numbers()
        self._machines: Numbers[ArchiverState] = Numbers()
        self._steps: dict[tuple[int, Event, LocalLog], tuple[int, tuple[Effect, ...]]] = {}

    def initial(self) -> int:
        bounds = self._bounds
        state = State(
            (Replica(),) * 2, frozenset(), 0, -1, bounds.elections, bounds.rewrites, bounds.cleanings
        )
        state = self._elect(state)
        while state.replicas[0].pending:
            state = self._execute(state, 0, state.replicas[0].pending[0])
        return self._states.intern(state)

    def steps(self, state: int) -> list[tuple[str, int]]:
        return [(label, self._states.intern(after)) for label, after in self._successors(self._states[state])]

    def _successors(self, state: State) -> Iterator[tuple[str, State]]:
        leader = state.epoch % 2
        if state.end < len(self._history):
            longer = self._hear(state._replace(end=state.end + 1), leader, messages.LogChanged())
            yield f"record {state.end}, {self._history[state.end]}, is committed and sealed", longer
        if self._bounds.ends_compaction and state.is_compacted:
            changed = state._replace(is_compacted=False, cleanings=0)
            yield "compact is removed from the policy", self._hear(changed, leader, messages.LogChanged())
        if state.elections:
            yield (
                f"broker {1 - leader} is elected",
                self._elect(state._replace(elections=state.elections - 1)),
            )
        for number, replica in enumerate(state.replicas):
            for effect in replica.pending:
                yield f"broker {number} {_describe(effect)}", self._execute(state, number, effect)
            if state.cleanings:
                yield from self._cleanings(state._replace(cleanings=state.cleanings - 1), number)
            if state.rewrites and replica.machine != _NOT_LEADING:
                machine = self._machines[replica.machine]
                if machine.phase is ArchiverPhase.READY and machine.draft and machine.rewrite is None:
                    for start in (part.start_offset for part in machine.draft.parts):
                        after = self._hear(
                            state._replace(rewrites=state.rewrites - 1), number, messages.RewriteDue(start)
                        )
                        yield f"broker {number} wants to rewrite from {start}", after

    def _elect(self, state: State) -> State:
        epoch = state.epoch + 1
        machine, effects = begin(UUID(int=1), 0, epoch)
        return _with(
            state._replace(epoch=epoch), epoch % 2, machine=self._machines.intern(machine), pending=effects
        )

    # -- the cleaner --

    def _stable_end(self, state: State) -> int:
        records = self._history[: state.end]
        is_open = [kind == ABORTED and key + MARKER not in records for key, kind in records]
        return is_open.index(True) if any(is_open) else state.end

    def _cleanings(self, state: State, number: int) -> Iterator[tuple[str, State]]:
        replica, end = state.replicas[number], self._stable_end(state)
        superseded_below, removed_below, removals = replica.compaction
        obsolete = replica.removed | {
            offset
            for offset, (key, kind) in enumerate(self._history[:end])
            if kind == ABORTED
            or (kind == VALUE and {key + VALUE, key + TOMBSTONE} & {*self._history[offset + 1 : end]})
        }
        if obsolete != replica.removed:
            cleaned = _with(
                state, number, removed=obsolete, compaction=Compaction(end, removed_below, removals)
            )
            yield f"broker {number} cleans below {end}", cleaned
            yield f"broker {number} cleans and merges below {end}", _with(cleaned, number, merged_below=end)
        # A follower removes only what its leader has removed (docs/design/log.md#compaction-and-replicas).
        limit = superseded_below
        if number != state.epoch % 2:
            limit = min(limit, state.replicas[1 - number].compaction.removed_below)
        for offset, (_, kind) in enumerate(self._history[:limit]):
            if kind in (TOMBSTONE, MARKER) and offset not in replica.removed:
                compaction = Compaction(superseded_below, offset + 1, removals + self._counts_removals)
                what = "tombstone" if kind == TOMBSTONE else "marker"
                after = _with(state, number, removed=replica.removed | {offset}, compaction=compaction)
                yield f"broker {number} removes the {what} at {offset}", after

    # -- the protocol --

    def _hear(self, state: State, number: int, event: Event) -> State:
        replica, stable = state.replicas[number], self._stable_end(state)
        local = LocalLog(
            0,
            0,
            state.end,
            state.end,
            stable,
            (EpochStart(0, 0),),
            (),
            state.is_compacted,
            replica.compaction,
            stable,
        )
        key = (replica.machine, event, local)
        if key not in self._steps:
            machine, effects = step(
                self._machines[replica.machine], event, Context(local, 0, rules=self._rules)
            )
            requests = tuple(
                one for one in effects if not isinstance(one, messages.Release | messages.Report)
            )
            self._steps[key] = self._machines.intern(machine), requests
        machine_number, requests = self._steps[key]
        pending = tuple(sorted((*replica.pending, *requests), key=_describe))
        state = _with(state, number, machine=machine_number, pending=pending)
        # The earliest deletion is the most dangerous one. The tiering model covers late checks and deletions.
        eager = (one for one in pending if isinstance(one, messages.CheckSuccessor | messages.Delete))
        effect = next(eager, None)
        return state if effect is None else self._execute(state, number, effect)

    def _execute(self, state: State, number: int, effect: Effect) -> State:
        replica, bucket = state.replicas[number], dict(state.bucket)
        state = _with(state, number, pending=tuple(one for one in replica.pending if one is not effect))
        event: Event
        match effect:
            case messages.PutClaim(name):
                bucket[name], event = frozenset(), messages.Stored(effect)
            case messages.PutManifest(manifest):
                bucket[manifest.name], event = manifest, messages.Stored(effect)
            case messages.ListManifests() | messages.CheckSuccessor():
                names = sorted(
                    (name for name in bucket if isinstance(name, ClaimName | ManifestName)), key=str
                )
                event = messages.Listed(effect, tuple(names))
            case messages.ReadManifest(name):
                found = bucket.get(name)
                event = (
                    messages.ManifestRead(name, found)
                    if isinstance(found, Manifest)
                    else messages.NotFound(effect)
                )
            case messages.Delete(deleted):
                bucket = {name: content for name, content in bucket.items() if name not in deleted}
                event = messages.Deleted(deleted)
            case messages.UploadRange(start):
                end = max(start + 1, replica.merged_below)
                epoch = self._machines[replica.machine].leader_epoch
                segment = SegmentName(start, epoch, UUID(int=replica.uploads))
                bucket[segment] = frozenset(range(start, end)) - replica.removed
                state = _with(state, number, uploads=replica.uploads + 1)
                event = messages.RangeUploaded(
                    effect, Entry(start, end, segment, 1, 1, 0, 0, 0), replica.compaction
                )
            case _:
                raise AssertionError(effect)
        return self._hear(state._replace(bucket=frozenset(bucket.items())), number, event)

    # -- properties --

    def violation(self, state: int) -> str:
        bucket = dict(self._states[state].bucket)
        manifest = _highest(self._states[state])
        if manifest is None:
            return ""
        present: set[int] = set()
        for entry in manifest.entries:
            offsets = bucket.get(entry.name)
            if not isinstance(offsets, frozenset):
                return f"{name_of(entry.name)} is gone, which the highest manifest names"
            present |= offsets
        erased = present.intersection(*(replica.removed for replica in self._states[state].replicas))
        if erased and not manifest.compacted:
            return f"record {min(erased)} returns when the log is offloaded, although every replica has removed it"
        end = manifest.end_offset
        restored, expected = self._replay(present, end), self._replay(set(range(end)), end)
        for key in sorted(restored.keys() | expected.keys()):
            if restored.get(key) != expected.get(key):
                found, wanted = (
                    f"record {one[key]}" if key in one else "no value" for one in (restored, expected)
                )
                return f"a restore up to offset {end} gives key {key} {found} instead of {wanted}"
        return ""

    def _replay(self, present: set[int], end: int) -> dict[str, int]:
        """Return the offset of each key's value. An object lists the aborts whose markers follow the manifest's end."""
        values: dict[str, int] = {}
        for offset in sorted(present):
            key, kind = self._history[offset]
            if kind == TOMBSTONE:
                values.pop(key, None)
            elif kind == ABORTED:
                marker = self._history.index(key + MARKER)
                if marker < end and marker not in present:
                    values[key] = offset
            elif kind == VALUE:
                values[key] = offset
        return values

    def changes(self, before: int, after: int) -> list[str]:
        state = self._states[after]
        manifest, bucket = _highest(state), dict(state.bucket)
        if manifest is None or manifest == _highest(self._states[before]):
            return []
        ranges = []
        for entry in manifest.entries:
            offsets = bucket.get(entry.name)
            kept = offsets if isinstance(offsets, frozenset) else frozenset()
            records = (
                self._history[at] if at in kept else ".."
                for at in range(entry.start_offset, entry.end_offset)
            )
            ranges.append(f"[{' '.join(records)}]")
        return [f"the highest manifest is {name_of(manifest.name)}: {' '.join(ranges)}"]


def _with(state: State, number: int, **fields: object) -> State:
    replicas = list(state.replicas)
    replicas[number] = replicas[number]._replace(**fields)  # type: ignore[arg-type]
    return state._replace(replicas=tuple(replicas))


def _highest(state: State) -> Manifest | None:
    manifests = [content for _, content in state.bucket if isinstance(content, Manifest)]
    return max(manifests, key=lambda manifest: manifest.name, default=None)


def _describe(effect: Effect) -> str:
    match effect:
        case messages.PutClaim():
            return "stores its claim"
        case messages.PutManifest(manifest):
            return f"stores {name_of(manifest.name)}"
        case messages.ReadManifest(name):
            return f"reads {name_of(name)}"
        case messages.CheckSuccessor():
            return "checks for successors"
        case messages.Delete():
            return "deletes replaced objects"
        case messages.UploadRange(start, is_rewrite):
            return f"uploads from {start} for its {'rewrite' if is_rewrite else 'append'}"
        case _:
            return "lists manifests"


WORLDS = (
    Bounds(DELETED_KEY[:3], rewrites=1),
    Bounds(ABORTED_VALUE, rewrites=1),
    Bounds(DELETED_KEY),
    Bounds(("a=", "a-"), elections=1, cleanings=3),
    Bounds(("a?", "a!"), elections=1, rewrites=1),
    Bounds(("a=", "a="), ends_compaction=True),
)


def _mutant(
    name: str,
    rule: str,
    bounds: Bounds,
    rules: Rules = RULES,
    *,
    counts_removals: bool = True,
    **options: Any,
) -> Mutant:
    """Return a mutant of this model. `options` are further fields of `Mutant`."""

    def build_world(variant: Variant) -> World:
        if variant.has_rule:
            return World(bounds)
        return World(bounds, rules, counts_removals=counts_removals)

    return Mutant(name, rule, Path(__file__).parent / "replacing_traces", build_world, **options)


_IGNORES_REMOVALS = replace(RULES, has_needed_tombstones=lambda *_: True)
MUTANTS = (
    _mutant(
        "tombstone-leaves-before-its-value",
        "a range that may lack a tombstone replaces the whole log",
        Bounds(("a=", "a-")),
        _IGNORES_REMOVALS,
    ),
    _mutant(
        "marker-leaves-before-its-records",
        "a range that may lack a transaction marker replaces the whole log",
        Bounds(("a?", "a!")),
        _IGNORES_REMOVALS,
    ),
    _mutant(
        "removal-during-a-replacement",
        "a removal between two uploads abandons the replacement",
        Bounds(("a=", "a-"), rewrites=1),
        counts_removals=False,
    ),
    _mutant(
        "superseding-record-not-uploaded",
        "a cleaned range enters the manifest only with the records that superseded its own",
        Bounds(("a=", "a=")),
        replace(RULES, has_superseding_records=lambda *_: True),
    ),
    _mutant(
        "offloads-onto-an-older-copy",
        "a log that is no longer compacted is rewritten before it is offloaded",
        Bounds(("a=", "a="), ends_compaction=True),
        replace(RULES, may_hold_removed_records=lambda *_: False),
    ),
)
