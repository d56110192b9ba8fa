"""Searches for the highest rate at which a trial passes.

The rate is multiplied or divided by four until one rate has passed and one has failed. Bisection then narrows that
range. A rate fails only if two trials fail, so that a single stall does not end the search far too low.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from strandline_cli.perf.trial import Limit, Measurement

_FACTOR: Final = 4
_PRECISION: Final = 1.2
"""The search ends when the lowest failed rate is at most this multiple of the highest passed rate."""
_LOWEST_RATE: Final = 10


@dataclass(slots=True)
class Outcome:
    """The result of a search, or of a single trial."""

    trials: list[Measurement] = field(default_factory=list)
    limit: Limit | None = None
    """What prevented a higher rate. None if no limit was reached, or if an error or a signal ended the run."""

    @classmethod
    def of_single(cls, trial: Measurement) -> Outcome:
        """Return the outcome of a run at one rate. The tool can distort even a trial that has passed."""
        is_cluster_fast_enough = trial.limit is Limit.CLUSTER and not trial.has_missed_target
        return cls([trial], None if is_cluster_fast_enough else trial.limit)

    @property
    def limiting_trial(self) -> Measurement:
        """The trial that determined `limit`, which is the last one above the best rate, if there is one."""
        best_rate = self.best.rate if self.best else 0
        return next((trial for trial in reversed(self.trials) if trial.rate > best_rate), self.trials[-1])

    @property
    def best(self) -> Measurement | None:
        """The passed trial with the highest rate."""
        passed = (trial for trial in self.trials if trial.has_passed)
        return max(passed, key=lambda trial: trial.rate, default=None)


def search(
    measure: Callable[[int], Measurement], *, first_rate: int, duration_s: float, max_records: int
) -> Outcome:
    """Call `measure` with one rate after another. All trials together send at most `max_records`."""
    outcome = Outcome()
    passed_rate: int | None = None
    failed_rate: int | None = None
    rate: int | None = first_rate
    while rate is not None:
        remaining_records = max_records - sum(trial.sent for trial in outcome.trials)
        affordable_rate = int(remaining_records / duration_s)
        if affordable_rate < rate:
            if affordable_rate <= (passed_rate or 0) * _PRECISION:
                return Outcome(outcome.trials, Limit.MAX_BYTES)
            rate = affordable_rate
        is_repetition = any(trial.rate == rate for trial in outcome.trials)
        trial = measure(rate)
        outcome.trials.append(trial)
        if trial.is_throttled:
            # Brokers average a quota over many seconds, so they would also throttle the next trials at lower rates.
            return Outcome(outcome.trials, Limit.QUOTA)
        if trial.is_interrupted or trial.received < trial.sent:
            return Outcome(outcome.trials)
        if trial.has_passed:
            passed_rate = rate
        elif is_repetition:
            failed_rate = rate
            outcome.limit = trial.limit
        else:
            continue
        rate = _next_rate(passed_rate, failed_rate)
    return outcome


def _next_rate(passed_rate: int | None, failed_rate: int | None) -> int | None:
    """Return the rate to try after the highest passed and the lowest failed rate, or None if the search is over."""
    if passed_rate is None:
        assert failed_rate is not None, "a trial has run"
        lower_rate = failed_rate // _FACTOR
        return lower_rate if lower_rate >= _LOWEST_RATE else None
    if failed_rate is None:
        return passed_rate * _FACTOR
    if failed_rate <= math.ceil(passed_rate * _PRECISION):
        return None
    return round(math.sqrt(passed_rate * failed_rate))
