"""Mutants that show that each check of tails can fail. `tests/harness/tails` has a mutant for each rule of the product."""

from collections.abc import Callable
from typing import Any

from tests.harness.mutation.patching import Patch
from tests.simulation.combined import troubled_faults
from tests.simulation.combined.mutants import CombinedMutant
from tests.simulation.combined.points import INTERVAL, TAIL_INTERVAL
from tests.simulation.combined.share_mutants import start_workers
from tests.simulation.combined.tails import ANNOUNCED_TOO_LATE
from tests.simulation.combined.tiering import QUIET_TOPIC
from tests.simulation.combined.troubled_clients import OFFLINE
from tests.simulation.combined.troubled_topics import CLAIMS_TOO_MUCH, LOSES_TOO_MUCH, STEP, TROUBLES
from tests.simulation.mutant import step
from tests.simulation.schedule import Step

from strandline_backup.restore.tails.after_uploads import UploadExtension
from strandline_backup.restore.tails.at_tail import ChainRestore
from strandline_backup.restore.tails.listing import TailListing
from strandline_broker.backup.cuts.messages import AttemptError
from strandline_broker.backup.tails import live_chain
from strandline_broker.backup.tails.attempt import TailAttempt
from strandline_broker.backup.tails.offsets import TailOffsets
from strandline_broker.backup.writer import collection
from strandline_broker.backup.writer.tail_schedule import TailSchedule
from strandline_broker.backup.writer.tails import TailWriter
from strandline_operator.controller.bucket import restore_points
from strandline_tiered.formats.keys import PointName
from strandline_tiered.tails.chain import Chain


def _claim_a_later_time() -> list[Patch]:
    result = TailAttempt.result
    return [(TailAttempt, "result", lambda attempt, taken_at_ms: result(attempt, taken_at_ms + 1_000))]


def _announce_before_storing() -> list[Patch]:
    extend = TailWriter._extend

    async def announced(writer: TailWriter, term: Any, step: Any) -> None:
        term.tails._tail_at_ms = writer._clock.now_ms()
        await extend(writer, term, step)

    return [(TailWriter, "_extend", announced)]


def _delete_all_tails() -> list[Patch]:
    delete = collection.delete_tails_below

    async def delete_all(store: Any, sizes: Any, point: PointName) -> None:
        await delete(store, sizes, PointName(point.epoch + 1, 0))

    return [(collection, "delete_tails_below", delete_all)]


def _keep_all_tails() -> list[Patch]:
    return [(collection, "may_delete_tails", lambda **facts: False)]


def _never_start_again() -> list[Patch]:
    note_failure = TailSchedule.note_failure

    def give_up(schedule: TailSchedule, error: Exception, began: float, now: float, **facts: bool) -> None:
        note_failure(schedule, error, began, now + 3600, **facts)

    return [(TailSchedule, "note_failure", give_up), (TailSchedule, "request", lambda _: None)]


def _reuse_changed_snapshots() -> list[Patch]:
    return [
        (TailOffsets, "_is_current", staticmethod(lambda snapshot, version, point: snapshot.point == point))
    ]


def _ignore_tails_after_uploads() -> list[Patch]:
    async def unchanged(extension: UploadExtension, stored: Any) -> Any:
        return stored

    return [(UploadExtension, "extend", unchanged)]


def _end_at_the_point() -> list[Patch]:
    return [(TailListing, "chain_of", lambda listing, point: Chain())]


def _stop_at_a_large_chain() -> list[Patch]:
    extend = TailWriter._extend

    async def unless_large(writer: TailWriter, term: Any, step: Any) -> None:
        if step.chain.size >= live_chain.LARGE_CHAIN_BYTES:
            raise AttemptError("the chain is too large")
        await extend(writer, term, step)

    return [
        (TailWriter, "_extend", unless_large),
        (TailSchedule, "needs_point", lambda schedule: False),
    ]


def _allow_no_lag() -> list[Patch]:
    def reject_lags(attempt: TailAttempt, reasons: Any) -> None:
        if any(attempt.needs_topic(topic_id) for topic_id, _ in attempt.lag_reasons()):
            raise AttemptError("a partition would lag")

    return [(TailAttempt, "_check_uncovered", reject_lags)]


def _promise_a_later_time() -> list[Patch]:
    format_time = restore_points.format_time
    return [(restore_points, "format_time", lambda time_ms: format_time(time_ms + 70_000))]


def _leave_out_credits() -> list[Patch]:
    covered = ChainRestore._covered

    def without_credits(restore: ChainRestore, partitions: Any) -> list[Any]:
        topics = restore._extender.topics
        return [
            key for key in covered(restore, partitions) if not topics[key[0]].keys.topic.endswith("credits")
        ]

    return [(ChainRestore, "_covered", without_credits)]


def _troubles(*troubles: str) -> Step:
    return step(1.0, STEP, troubles=troubles, point_interval_ms=600_000, span_ms=0)


_LOSE = step(7.0, "lose-cluster")


def _deny_tails(*, at: float) -> Step:
    hosts = [f"broker-{node}" for node in range(3)]
    return step(at, "bucket", hosts=hosts, rates={"REFUSED": 1.0}, requests="put tail", lasts=6.0)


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
        # The writer announces a chain's first tail at once, but later ones only once a minute.
        _deny_tails(at=0.0),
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
        "the writer does not retry a failed tail",
        _never_start_again,
        "tails do not resume",
        _deny_tails(at=3.0),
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
    "large-chain-stops-tails": _mutant(
        "a backfill stops the tails of all topics",
        _stop_at_a_large_chain,
        LOSES_TOO_MUCH,
        _troubles(*TROUBLES),
    ),
    "offline-topic-stops-tails": _mutant(
        "no partition may lag", _allow_no_lag, LOSES_TOO_MUCH, _troubles(OFFLINE)
    ),
    "ledger-split-during-faults": _mutant(
        "a restore applies no tail to one of the ledger's topics",
        _leave_out_credits,
        "transaction not whole at the point",
        step(1.0, troubled_faults.STEP, troubles=troubled_faults.TROUBLES, loss_after=7.0),
        step(5.0, "elect-preferred"),
        interval_ms=12_000,
    ),
    "status-promises-too-much": _mutant(
        "the status has a later time than the bucket", _promise_a_later_time, CLAIMS_TOO_MUCH, _troubles()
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
