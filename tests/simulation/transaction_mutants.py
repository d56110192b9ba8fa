"""Mutants that each break one rule of transactions. `mutants.py` joins the tables of all modes."""

from dataclasses import dataclass
from typing import Any

from tests.harness.mutation.patching import Patch
from tests.simulation.mutant import Mutant, step
from tests.simulation.schedule import Schedule, TransactionPlan
from tests.simulation.transaction_schedule import transactional_topics

from strandline_broker.log.producers import ProducerState
from strandline_broker.replica.partition import Partition
from strandline_broker.txn.transaction import Transaction

_PLAN = TransactionPlan(writers=(1, 2, 1), copiers=(1, 2), timeout_ms=2_000)


@dataclass(frozen=True)
class TransactionMutant(Mutant):
    """A mutant that only a schedule with transactions detects."""

    plan: TransactionPlan = _PLAN
    seed: int = 0

    @property
    def schedule(self) -> Schedule:
        """A short schedule with these faults alone."""
        return Schedule(
            self.seed,
            transactional_topics(),
            self.steps,
            duration_s=self.steps[-1].at + 8,
            transactions=self.plan,
        )


def _producers_are_not_fenced() -> list[Patch]:
    judge = ProducerState.validate_batch

    def judge_any(self: ProducerState, producer_id: int, epoch: int, *rest: int) -> Any:
        entry = self.get(producer_id)
        return None if entry is not None and epoch < entry.epoch else judge(self, producer_id, epoch, *rest)

    return [
        (ProducerState, "validate_batch", judge_any),
        (Transaction, "check_producer", lambda self, producer: None),
        (Transaction, "_check_end_and_detect_retry", lambda self, producer: False),
    ]


def _time_out_keeps_the_epoch() -> list[Patch]:
    fenced = Transaction.fenced

    def mutated(self: Transaction, now_ms: int, *, has_successor: bool) -> Transaction:
        return fenced(self, now_ms, has_successor=has_successor)._replace(epoch=self.epoch)

    return [(Transaction, "fenced", mutated)]


def _coordinator_epochs_do_not_matter() -> list[Patch]:
    validate_marker = ProducerState.validate_marker

    def mutated(
        self: ProducerState, producer_id: int, epoch: int, coordinator_epoch: int, *rest: int
    ) -> None:
        validate_marker(self, producer_id, epoch, 1 << 30, *rest)

    return [(ProducerState, "validate_marker", mutated)]


def _marker_counts_before_it_is_committed() -> list[Patch]:
    def last_stable_offset(self: Partition) -> int:
        transactions, end = self.log.producers._transactions, self.high_watermark
        oldest = transactions.oldest_open if transactions is not None else None
        return end if oldest is None or oldest[0] >= end else max(oldest[0], self.log_start_offset)

    return [(Partition, "last_stable_offset", property(last_stable_offset))]


TRANSACTION_MUTANTS: dict[str, Mutant] = {
    "producers-not-fenced": TransactionMutant(
        "a producer goes on when another one has its transactional id",
        _producers_are_not_fenced,
        (step(6, "client-replaced", seat=0, lasts=0.0), step(7, "client-replaced", seat=1, lasts=0.0)),
    ),
    "epoch-kept-at-time-out": TransactionMutant(
        "a transaction that takes too long is aborted, and its producer goes on",
        _time_out_keeps_the_epoch,
        tuple(step(6 + number / 2, "client-stalls", seat=number % 3, lasts=3.0) for number in range(9)),
        seed=1,
    ),
    "coordinator-epochs-not-compared": TransactionMutant(
        "a leader takes a marker from a coordinator that has a successor",
        _coordinator_epochs_do_not_matter,
        tuple(step(4.0 + 9 * n, "late-markers", seat=n, partition=n % 2, lasts=1.0) for n in range(4)),
        plan=TransactionPlan(writers=(1, 1, 1), copiers=(), timeout_ms=8_000),
        seed=1,
    ),
    "marker-not-awaited": TransactionMutant(
        "readers go on when a marker is written, whether it is committed or not",
        _marker_counts_before_it_is_committed,
        tuple(step(5.0, "slow-disk", node=node, stall=1.0, lasts=6.0) for node in range(3)),
    ),
}
