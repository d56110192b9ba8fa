"""Formats the results of a run as text and as JSON. This module does no I/O."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from strandline_cli.perf.load import Load
from strandline_cli.perf.search import Outcome
from strandline_cli.perf.trial import Limit, Measurement, ToolLimit
from strandline_cli.store.summary import HEADROOM_COLUMNS, headroom_cells
from strandline_client.text import format_table
from strandline_cluster.reports.headroom import Headroom
from strandline_cluster.reports.wording import plural

_COLUMNS: Final = ("RATE", "RECEIVED/S", "MB/S", "P50", "P99", "MAX", "RESULT")
_PERCENTILES: Final = {"p50": 50, "p99": 99, "max": 100}
_ADVICE: Final = {
    Limit.CLUSTER: "the cluster or the network is the limit; see the brokers' load during a run with: strandline brokers",
    Limit.QUOTA: "brokers throttled the clients, because of a quota or a nearly full volume; a quota allows short "
    "bursts, so see the lasting limit with: strandline quotas",
    Limit.MAX_BYTES: "--max-bytes ended the search; raise it to try further rates",
}
_TOOL_ADVICE: Final = {
    ToolLimit.LATE_SENDS: "strandline perf itself is the limit, because it sent records late; give it two idle cores, "
    "or divide the rate between several runs at once",
    ToolLimit.LINGER: "strandline perf itself is the limit, because records waited for linger.ms; lower that with -X, "
    "or raise --p99",
    ToolLimit.PRODUCER: "strandline perf itself may be the limit, because librdkafka's producer sends one partition in "
    "each request; use fewer partitions, or settings that the built-in producer supports",
    ToolLimit.CONSUMER: "strandline perf itself may be the limit, because only reads were slow, and its consumer lists "
    "all partitions in each fetch; divide the partitions between several runs at once",
}


@dataclass(frozen=True, slots=True)
class Report:
    """Everything that a run has found. It has at least one trial."""

    load: Load
    replicas: int
    outcome: Outcome
    is_search: bool
    headroom: Mapping[int, Headroom]
    """The load of the brokers at the end of the run, by id, as far as it is known."""

    @property
    def failure(self) -> str | None:
        """Why the command fails, or None if it succeeds."""
        last = self.outcome.trials[-1]
        if last.is_interrupted:
            return "the run was interrupted, so its results are incomplete"
        if last.received < last.sent:
            return "; ".join(_missing_records(last))
        if self.outcome.best is not None:
            return None
        if last.has_missed_target:
            return f"the p99 at {last.rate:,} records/s exceeds the {last.target_p99_ms:g} ms of --p99"
        return f"{last.rate:,} records/s were not sustained; try a lower --rate"

    def lines(self) -> Iterator[str]:
        """Yield the text output."""
        trials, best = self.outcome.trials, self.outcome.best
        yield format_table(_COLUMNS, map(self._row, trials))
        if self.headroom:
            rows = [
                (str(broker), *headroom_cells(values)) for broker, values in sorted(self.headroom.items())
            ]
            yield format_table(("BROKER", *HEADROOM_COLUMNS), rows)
        if self.is_search and best is not None:
            yield f"highest rate with a p99 within {best.target_p99_ms:g} ms: {best.rate:,} records/s"
        if duplicates := sum(trial.duplicates for trial in trials):
            yield f"{plural(duplicates, 'record')} arrived more than once"
        yield from self._limit_lines()

    def _limit_lines(self) -> Iterator[str]:
        limit, trial = self.outcome.limit, self.outcome.limiting_trial
        if limit in (Limit.CLUSTER, Limit.TOOL):
            yield _evidence(trial)
            yield _ADVICE[Limit.CLUSTER] if trial.tool_limit is None else _TOOL_ADVICE[trial.tool_limit]
        elif limit is not None:
            yield _ADVICE[limit]

    def _row(self, trial: Measurement) -> tuple[str, ...]:
        received_per_s = _received_per_s(trial)
        return (
            f"{trial.rate:,}",
            f"{received_per_s:,.0f}",
            f"{received_per_s * self.load.record_bytes / 1e6:.2f}",
            *(_latency_text(trial, percent) for percent in _PERCENTILES.values()),
            _verdict(trial),
        )

    def to_json(self) -> dict[str, Any]:
        """Return the JSON output."""
        best, limit = self.outcome.best, self.outcome.limit
        return {
            "topic": self.load.topic,
            "partitions": self.load.partitions,
            "replicas": self.replicas,
            "producers": self.load.producers,
            "recordBytes": self.load.record_bytes,
            "sustainedRate": None if best is None else best.rate,
            "limitedBy": None if limit is None else limit.value,
            "failure": self.failure,
            "trials": [_trial_json(trial) for trial in self.outcome.trials],
            "brokers": [
                {"broker": broker, **values.to_json()} for broker, values in sorted(self.headroom.items())
            ],
        }


def progress_text(trial: Measurement) -> str:
    """Describe a running trial in one line."""
    if trial.elapsed_s < 1:
        return f"{trial.rate:,} records/s: starting"
    return (
        f"{trial.rate:,} records/s: {trial.elapsed_s:.0f} of {trial.duration_s:g} s, "
        f"{trial.received:,} received, p99 {_latency_text(trial, 99)}"
    )


def result_text(trial: Measurement) -> str:
    """Describe a finished trial in one line."""
    return f"{trial.rate:,} records/s: {_verdict(trial)}, p50 {_latency_text(trial, 50)}, p99 {_latency_text(trial, 99)}"


def _evidence(trial: Measurement) -> str:
    stages = {
        "in total": trial.latencies.percentile_ms(99),
        "before the send": trial.tool_delays.percentile_ms(99),
        "from the send to the acknowledgement": trial.write_latencies.percentile_ms(99),
    }
    known = [f"{p99_ms:.1f}ms {stage}" for stage, p99_ms in stages.items() if p99_ms is not None]
    return f"p99 at {trial.rate:,} records/s: {', '.join(known)}"


def _trial_json(trial: Measurement) -> dict[str, Any]:
    return {
        "rate": trial.rate,
        "result": _verdict(trial),
        "seconds": round(trial.elapsed_s, 3),
        "receivedPerSecond": round(_received_per_s(trial), 1),
        "latencyMs": {name: trial.latencies.percentile_ms(percent) for name, percent in _PERCENTILES.items()},
        "targetP99Ms": trial.target_p99_ms,
        "toolDelayP99Ms": trial.tool_delays.percentile_ms(99),
        "writeP99Ms": trial.write_latencies.percentile_ms(99),
        "records": {
            "planned": trial.planned,
            "sent": trial.sent,
            "received": trial.received,
            "failed": trial.errors.total(),
            "lost": trial.lost,
            "unconfirmed": trial.unconfirmed,
            "duplicates": trial.duplicates,
        },
    }


def _missing_records(trial: Measurement) -> Iterator[str]:
    if trial.lost:
        yield (
            f"the cluster lost {plural(trial.lost, 'acknowledged record')}; check acks, the topic's retention, and "
            "the brokers' logs for an unclean election"
        )
    for reason, count in trial.errors.most_common():
        yield f"{plural(count, 'record')} could not be written: {reason}"
    if trial.unconfirmed:
        yield f"{plural(trial.unconfirmed, 'record')} did not arrive in time; try a lower rate, or see: strandline status"


def _verdict(trial: Measurement) -> str:
    if trial.is_interrupted:
        return "interrupted"
    if trial.received < trial.sent:
        return "incomplete"
    if trial.is_throttled:
        return "throttled"
    return "ok" if trial.has_passed else "slow"


def _received_per_s(trial: Measurement) -> float:
    if not trial.received:
        return 0.0
    # At a low rate, the last record may be due well before the end of the duration.
    is_complete = trial.sent == trial.planned
    return trial.received / (max(trial.elapsed_s, trial.duration_s) if is_complete else trial.elapsed_s)


def _latency_text(trial: Measurement, percent: float) -> str:
    latency_ms = trial.latencies.percentile_ms(percent)
    return "-" if latency_ms is None else f"{latency_ms:.1f}ms"
