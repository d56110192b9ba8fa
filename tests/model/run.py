"""`make model`: searches every configuration with all rules enabled, and finds a counterexample for each disabled rule.

It prints the tables of tests/model/README.md. The exit status is 1 if an invariant is violated with all rules enabled, or
if a mutant does not give its expected result. `--write` rewrites the trace files.
"""

import argparse
import resource
import sys
from collections.abc import Callable, Sequence
from dataclasses import astuple
from functools import partial

from tests.model import (
    configurations,
    leaving,
    moves,
    points,
    replacing,
    tiering_configurations,
    tiering_mutants,
    transactions,
)
from tests.model.checker import System, explore
from tests.model.mutant import Mutant
from tests.model.mutants import MUTANTS
from tests.model.rollback import catalog as rollback
from tests.model.settings import Bounds, Switches
from tests.model.tails import catalog as tails
from tests.model.tiering_settings import Bounds as TieringBounds
from tests.model.tiering_settings import Switches as TieringSwitches
from tests.model.tiering_world import World as TieringWorld
from tests.model.traces import as_text, search, trace_file
from tests.model.world import World

WORLDS_HEADER = (
    "| brokers | flush | min ISR | epochs | records | crashes | clean stops | in flight | more "
    "| states | depth | seconds |\n|---|---|---|---|---|---|---|---|---|---|---|---|"
)
TIERING_HEADER = (
    "| brokers | records (tiered) | epochs | lost responses | crashes, volumes | resumed | unclean | log starts | scrubs "
    "| more | states | depth | seconds |\n|---|---|---|---|---|---|---|---|---|---|---|---|---|"
)
REPLACING_HEADER = (
    "| records | elections | rewrites | cleanings | states | depth | seconds |\n|---|---|---|---|---|---|---|"
)
POINTS_HEADER = (
    "| records | attempts | raises | elections | writer elections | withdrawals | scrubs | merges "
    "| states | depth | seconds |\n|---|---|---|---|---|---|---|---|---|---|---|"
)
LEAVING_HEADER = "| rounds | placements | restarts | states | depth | seconds |\n|---|---|---|---|---|---|"
MOVES_HEADER = "| drops | connections | states | depth | seconds |\n|---|---|---|---|---|"
TRANSACTIONS_HEADER = (
    "| version | transactions | late | coordinators | time-outs | restarts | states | depth | seconds |\n"
    "|---|---|---|---|---|---|---|---|---|"
)
MUTANTS_HEADER = "| the rule that is off | states | steps | what is found |\n|---|---|---|---|"


type Worlds = Sequence[tuple[str, Callable[[], System]]]


def say(text: str) -> None:
    """Print a line of the report immediately."""
    print(text, flush=True)  # noqa: T201


def describe(bounds: Bounds) -> str:
    """Return the table cells that describe a configuration."""
    more = {
        "late fetches": bounds.late_fetches,
        "late views": bounds.late_views,
        "failed logs": bounds.failed_logs,
        "followers' watermarks": bounds.follower_watermarks,
        "old copies": bounds.old_copies,
        "superseded writes": bounds.superseded_writes,
        "demotions": bounds.demotions,
    }
    flush = "Replicated" if bounds.flush_replicated else "Fsync"
    cells = (
        bounds.brokers, flush, bounds.min_isr, bounds.epochs, bounds.log_length, bounds.crashes, bounds.clean_restarts,
        bounds.writes_in_flight, ", ".join(name for name, is_on in more.items() if is_on) or "-",
    )  # fmt: skip
    return "| " + " | ".join(map(str, cells)) + " |"


def describe_tiering(bounds: TieringBounds) -> str:
    """Return the table cells that describe a tiering configuration."""
    more = {
        "a repair": bounds.repairs > 0,
        "a merge": bounds.merges > 0,
        "late responses": bounds.late_answers,
        "late DELETEs of manifests": bounds.late_collection,
        f"segments of {' and '.join(map(str, bounds.segment_sizes))}": len(set(bounds.segment_sizes)) > 1,
    }
    cells = (
        len(bounds.segment_sizes), f"{bounds.log_length} ({bounds.tiered})", bounds.epochs, bounds.lost_answers,
        f"{bounds.crashes}, {bounds.lost_volumes}", bounds.resumptions, bounds.unclean_elections, bounds.raises,
        bounds.scrubs, ", ".join(name for name, is_on in more.items() if is_on) or "-",
    )  # fmt: skip
    return "| " + " | ".join(map(str, cells)) + " |"


def check_worlds(worlds: Worlds, wanted: str) -> bool:
    """Search each configuration exhaustively with all rules enabled, and return whether no violation was found."""
    good = True
    states, seconds = 0, 0.0
    for description, make in worlds:
        if wanted not in description:
            continue
        result = explore(make)
        states, seconds = states + result.states, seconds + result.seconds
        say(f"{description} {result.states:,} | {result.depth} | {result.seconds:.0f} |")
        if not result.exhausted:
            good = False
            say("\n".join([*result.trace, result.violation]))
    memory_mib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024
    say(f"\n{states:,} states, {states / max(seconds, 1e-9):,.0f} per CPU second, {memory_mib} MiB\n")
    return good


def replication_worlds() -> Worlds:
    """Return the worlds of replication."""
    return [
        (describe(bounds), partial(World, bounds, Switches(), strict=True)) for bounds in configurations.ALL
    ]


def tiering_worlds() -> Worlds:
    """Return the worlds of tiering."""
    return [
        (describe_tiering(bounds), partial(TieringWorld, bounds, TieringSwitches(), strict=True))
        for bounds in tiering_configurations.ALL
    ]


def replacing_worlds() -> Worlds:
    """Return the worlds of range replacement."""
    return [
        (
            (
                f"| `{' '.join(bounds.history)}`{', `compact` removed' * bounds.ends_compaction} "
                f"| {bounds.elections} | {bounds.rewrites} | {bounds.cleanings} |"
            ),
            partial(replacing.World, bounds),
        )
        for bounds in replacing.WORLDS
    ]


def points_worlds() -> Worlds:
    """Return the worlds of deletions and restore points."""
    return [
        (f"| {' | '.join(map(str, astuple(bounds)))} |", partial(points.World, bounds, points.Switches()))
        for bounds in points.WORLDS
    ]


def leaving_worlds() -> Worlds:
    """Return the world of a broker that leaves."""
    bounds = f"| {leaving.ROUNDS - 1} | {leaving.PLACEMENTS} | {leaving.RESTARTS} |"
    return [(bounds, partial(leaving.World, leaving.Switches()))]


def move_worlds() -> Worlds:
    """Return the world of a follower that is dropped and added again."""
    return [(f"| {moves.DROPS} | {moves.CONNECTIONS} |", partial(moves.World, moves.Switches()))]


def transaction_worlds() -> Worlds:
    """Return the worlds of transactions."""
    found: list[tuple[str, Callable[[], System]]] = []
    for bounds in transactions.WORLDS:
        late = {"records": bounds.late_records, "markers": bounds.late_markers, "ends": bounds.late_ends}
        cells = (
            bounds.version, bounds.transactions, ", ".join(name for name, is_on in late.items() if is_on) or "-",
            bounds.successors + 1, bounds.time_outs, bounds.restarts,
        )  # fmt: skip
        make = partial(transactions.World, bounds, transactions.Switches())
        found.append(("| " + " | ".join(map(str, cells)) + " |", make))
    return found


def check_mutants(mutants: Sequence[Mutant], wanted: str, *, write: bool) -> bool:
    """Find every mutant's trace, and return whether all mutants gave their expected results."""
    say(MUTANTS_HEADER)
    good = True
    for mutant in mutants:
        if wanted not in mutant.name:
            continue
        result = search(mutant)
        as_expected = result.exhausted if mutant.needless else bool(result.violation)
        good = good and as_expected
        found = result.violation or f"nothing: {mutant.needless}"
        if not as_expected:
            found = f"NOT AS EXPECTED, {found}"
        say(f"| {mutant.rule} | {result.states:,} | {len(result.steps) or '-'} | {found} |")
        if result.violation and write:
            trace_file(mutant).write_text(as_text(mutant, result), encoding="utf-8")
    say("")
    return good


def main() -> int:
    """Run the command."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--part",
        choices=(
            "replication",
            "tiering",
            "replacing",
            "points",
            "tails",
            "leaving",
            "moves",
            "transactions",
            "rollback",
        ),
        help="leave out the others",
    )
    parser.add_argument("--only", choices=("worlds", "mutants"), help="leave out the other half")
    parser.add_argument("--match", default="", help="only configurations or mutants that contain this")
    parser.add_argument("--write", action="store_true", help="rewrite the trace files")
    options = parser.parse_args()
    parts: dict[str, tuple[str, Worlds, Sequence[Mutant]]] = {
        "replication": (WORLDS_HEADER, replication_worlds(), MUTANTS),
        "tiering": (TIERING_HEADER, tiering_worlds(), tiering_mutants.MUTANTS),
        "replacing": (REPLACING_HEADER, replacing_worlds(), replacing.MUTANTS),
        "points": (POINTS_HEADER, points_worlds(), points.MUTANTS),
        "tails": (rollback.HEADER, tails.WORLDS, tails.MUTANTS),
        "leaving": (LEAVING_HEADER, leaving_worlds(), leaving.MUTANTS),
        "moves": (MOVES_HEADER, move_worlds(), moves.MUTANTS),
        "transactions": (TRANSACTIONS_HEADER, transaction_worlds(), transactions.MUTANTS),
        "rollback": (rollback.HEADER, rollback.WORLDS, rollback.MUTANTS),
    }
    good = True
    for name, (header, worlds, mutants) in parts.items():
        if options.part not in (None, name):
            continue
        say(f"## {name}\n")
        if options.only != "mutants":
            say(header)
            good = check_worlds(worlds, options.match) and good
        if options.only != "worlds":
            good = check_mutants(mutants, options.match, write=options.write) and good
    return 0 if good else 1


if __name__ == "__main__":
    sys.exit(main())
