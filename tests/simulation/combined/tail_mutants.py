"""Mutants that show that each check of tails can fail. `tests/harness/tails` has a mutant for each rule of the product."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tests.harness.mutation.patching import Patch
from tests.simulation.combined.mutants import CombinedMutant
from tests.simulation.combined.points import INTERVAL, TAIL_INTERVAL
from tests.simulation.combined.share_mutants import start_workers
from tests.simulation.combined.tails import ANNOUNCED_TOO_LATE
from tests.simulation.combined.tiering import QUIET_TOPIC
from tests.simulation.mutant import step
from tests.simulation.schedule import Step

from strandline_broker.tiering.tails import collection
from strandline_broker.tiering.tails.attempt import TailAttempt
from strandline_broker.tiering.tails.keeper import TailKeeper
from strandline_broker.tiering.tails.part import SnapshotCache
from strandline_broker.tiering.tails.writer import TailWriter
from strandline_cli.restore.tails.after_uploads import UploadExtension
from strandline_cli.restore.tails.listing import TailListing
from strandline_tiered.formats.keys import PointName
from strandline_tiered.tails.chain import Chain


def _claim_a_later_time() -> list[Patch]:
    result = TailAttempt.result
    return [(TailAttempt, "result", lambda attempt, taken_at_ms: result(attempt, taken_at_ms + 1_000))]


def _announce_before_storing() -> list[Patch]:
    extend = TailWriter._extend

    async def announced(writer: TailWriter, term: Any, chain: Any) -> None:
        term.tail_at_ms = writer._clock.now_ms()
        await extend(writer, term, chain)

    return [(TailWriter, "_extend", announced)]


def _delete_all_tails() -> list[Patch]:
    delete = collection.delete_tails_below

    async def delete_all(store: Any, sizes: Any, point: PointName) -> None:
        await delete(store, sizes, PointName(point.epoch + 1, 0))

    return [(collection, "delete_tails_below", delete_all)]


def _keep_all_tails() -> list[Patch]:
    return [(collection, "may_delete_tails", lambda **facts: False)]


def _never_start_again() -> list[Patch]:
    note_point = TailKeeper.note_point

    def only_first(keeper: TailKeeper, point: Any) -> None:
        term = keeper._term
        if term is None or term.chain is not None or not term.failure:
            note_point(keeper, point)

    return [(TailKeeper, "note_point", only_first)]


def _reuse_changed_snapshots() -> list[Patch]:
    def keep_all(cache: SnapshotCache, slots: Any) -> dict[Any, Any]:
        return {key: snapshot.parts for key, snapshot in cache._snapshots.items()}

    return [(SnapshotCache, "keep_unchanged", keep_all)]


def _ignore_tails_after_uploads() -> list[Patch]:
    async def unchanged(extension: UploadExtension, stored: Any) -> Any:
        return stored

    return [(UploadExtension, "extend", unchanged)]


def _end_at_the_point() -> list[Patch]:
    return [(TailListing, "chain_of", lambda listing, point: Chain())]


_LOSE = step(7.0, "lose-cluster")
_DENY_TAILS = step(
    3.0,
    "bucket",
    hosts=[f"broker-{node}" for node in range(3)],
    rates={"REFUSED": 1.0},
    requests="put tail",
    lasts=6.0,
)


def _mutant(
    text: str, patches: Callable[[], list[Patch]], rule: str, *steps: Step, interval_ms: int = 3_000
) -> CombinedMutant:
    settings = {INTERVAL: str(interval_ms), TAIL_INTERVAL: "1000"}
    return CombinedMutant(
        text, patches, steps, rule=rule, topics=(QUIET_TOPIC,), deadline_ms=14_000, settings=settings
    )


TAIL_MUTANTS: dict[str, CombinedMutant] = {
    "tail-claims-a-later-time": _mutant(
        "a tail has a time after its cut", _claim_a_later_time, "wrong restored time", _LOSE
    ),
    "tail-announced-early": _mutant(
        "the writer announces a tail that it has not stored",
        _announce_before_storing,
        ANNOUNCED_TOO_LATE,
        _DENY_TAILS,
    ),
    "higher-tails-collected": _mutant(
        "a point deletes the tails that were taken during its uploads",
        _delete_all_tails,
        "tail deleted too early",
        _LOSE,
    ),
    "tails-never-collected": _mutant(
        "no point deletes the lower tails", _keep_all_tails, "tails not collected", _LOSE
    ),
    "no-new-chain": _mutant(
        "a point starts no chain after tails have failed",
        _never_start_again,
        "tails do not resume",
        _DENY_TAILS,
        step(9.0, "elect-preferred"),
    ),
    "chain-not-restored": _mutant(
        "a restore ends at the point",
        _end_at_the_point,
        "transaction not whole at the point",
        _LOSE,
        interval_ms=4_500,
    ),
    "newest-without-tails": _mutant(
        "the target Newest ignores tails",
        _ignore_tails_after_uploads,
        "record of a tail lost",
        _LOSE,
        interval_ms=4_500,
    ),
    "tail-with-old-offsets": _mutant(
        "a tail reuses a snapshot whose offsets have changed",
        _reuse_changed_snapshots,
        "stale restored offset",
        start_workers(),
        _LOSE,
        interval_ms=12_000,
    ),
}
