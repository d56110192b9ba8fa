"""`strandline perf`: the options, the progress, and the order of a run's steps. The package `perf` does the work."""

import contextlib
import math
import re
import threading
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import click

from strandline_cli.client.admin.headroom import read_headroom
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.config_options import abbreviate_time_units, config_option, parse_assignments
from strandline_cli.client.connection import Target
from strandline_cli.client.denials import needs
from strandline_cli.client.options import Option, cluster_options
from strandline_cli.commands.stop_signals import stop_on_signals
from strandline_cli.output import output_option, print_object
from strandline_cli.perf.clients import KafkaClients
from strandline_cli.perf.load import ID_BYTES, Load
from strandline_cli.perf.producer_settings import linger_ms
from strandline_cli.perf.report import Report, progress_text, result_text
from strandline_cli.perf.search import Outcome, search
from strandline_cli.perf.topic import TemporaryTopic, new_topic_name
from strandline_cli.perf.trial import ClientSetup, Measurement, Trial
from strandline_cli.progress_line import ProgressLine
from strandline_client.text import note
from strandline_cluster.reports.headroom import WINDOW_S, Headroom
from strandline_cluster.reports.wording import plural
from strandline_cluster.settings.topic_config import Unit, parse_whole_number
from strandline_cluster.validation.quantity import size

# A search starts at the lower of these rates.
_FIRST_RECORDS_PER_S: Final = 1_000
_FIRST_BYTES_PER_S: Final = 1_000_000
_LOG_INTERVAL_S: Final = 10.0


class _Amount(click.ParamType[int]):
    """A time in milliseconds or a size in bytes, within limits. A plain number has the unit `plain_suffix`."""

    def __init__(self, unit: Unit, plain_suffix: str, lowest: str, highest: str) -> None:
        self.name = unit.name
        self._unit = unit
        self._plain_suffix = plain_suffix
        self._allowed = range(parse_whole_number(lowest, unit), parse_whole_number(highest, unit) + 1)
        self._advice = f"give a {unit.name.lower()} from {lowest} to {highest}"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        text = str(value).strip()
        if text[-1:].isdecimal():
            text += self._plain_suffix
        with contextlib.suppress(ValueError):
            amount = parse_whole_number(abbreviate_time_units(text), self._unit)
            if amount in self._allowed:
                return amount
        raise click.BadParameter(f"{value!r} is not valid; {self._advice}", ctx, param)


def _rate(text: str) -> int:
    """Parse records per second, such as `5000`, `5,000` or `5k/s`. Raises BadParameter."""
    word = re.sub(r"[,_](?=[0-9]{3})|/s$", "", text.strip().lower())
    rate = 0
    if re.fullmatch(r"[0-9]{1,8}", word):
        rate = int(word)
    elif re.fullmatch(r"[0-9]{1,5}(\.[0-9]{1,3})?k", word):
        rate = round(1000 * float(word.removesuffix("k")))
    if not rate:
        raise click.BadParameter(
            f"{text!r} is not valid; give records per second, such as 5000 or 5k, or omit it to search"
        )
    return rate


def _prefix(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9._-]{0,200}", text):
        raise click.BadParameter("use up to 200 ASCII letters, digits, dots, hyphens and underscores")
    return text


@dataclass(frozen=True, slots=True)
class _Plan:
    """What the user has asked for."""

    load: Load
    replicas: int | None
    config: Mapping[str, str]
    rate: int | None
    """None for a search."""
    duration_s: float
    target_p99_ms: int
    max_bytes: int

    @property
    def first_rate(self) -> int:
        return self.rate or min(_FIRST_RECORDS_PER_S, math.ceil(_FIRST_BYTES_PER_S / self.load.record_bytes))

    @property
    def first_trial_bytes(self) -> int:
        return self.load.stored_bytes(math.ceil(self.first_rate * self.duration_s))


@click.command()
@click.option(
    "--rate",
    cls=Option,
    aliases=("--throughput",),
    type=_rate,
    metavar="RECORDS",
    help="Records per second.  [default: search for the highest]",
)
@click.option(
    "--record-size",
    "record_bytes",
    type=_Amount(Unit.SIZE, "B", f"{ID_BYTES}B", "64MiB"),
    default="500B",
    show_default=True,
    help="Size of each record's value.",
)
@click.option(
    "-p",
    "--partitions",
    type=click.IntRange(1, 10_000),
    default=6,
    show_default=True,
    help="Number of partitions.",
)
@click.option(
    "-r",
    "--replicas",
    cls=Option,
    aliases=("--replication-factor",),
    type=click.IntRange(1, 10_000),
    help="Replication factor.  [default: the cluster's]",
)
@click.option(
    "--producers",
    type=click.IntRange(1, 100),
    default=1,
    show_default=True,
    help="Producers that share the rate. More producers send smaller batches.",
)
@click.option(
    "--duration",
    "duration_ms",
    type=_Amount(Unit.TIME, "s", "1s", "24h"),
    help="How long to send at each rate.  [default: 30s; 5s in a search]",
)
@click.option(
    "--p99",
    "target_p99_ms",
    type=_Amount(Unit.TIME, "ms", "1ms", "30s"),
    help="Latency that 99% of the records must keep.  [default: 1s; 100ms in a search]",
)
@click.option(
    "--max-bytes",
    type=_Amount(Unit.SIZE, "B", "1KiB", "1PiB"),
    default="1GiB",
    show_default=True,
    help="The most that the run writes, before replication.",
)
@click.option(
    "--prefix",
    type=_prefix,
    default="",
    metavar="TEXT",
    help="Start of the topic's name, such as a tenant's prefix.",
)
@config_option("Topic setting, such as min.insync.replicas=2.")
@output_option
@cluster_options
@needs(topic="Create (and Write, Read and Delete)")
def perf(
    *,
    rate: int | None,
    record_bytes: int,
    partitions: int,
    replicas: int | None,
    producers: int,
    duration_ms: int | None,
    target_p99_ms: int | None,
    max_bytes: int,
    prefix: str,
    assignments: Sequence[str],
    output: str,
    target: Target,
) -> None:
    """Write and read a load on any Kafka cluster, and measure its latency.

    Without --rate, this searches for the highest rate that keeps the --p99. A search overloads the cluster briefly, which
    slows its other clients.

    Latency runs from when a record was due until a consumer has it. The command creates its own topic, and deletes it
    afterwards, also after Ctrl-C. It fails if records are missing or no rate keeps the --p99.
    """
    if "transactional.id" in target.settings:
        raise click.UsageError("perf uses no transactions; remove transactional.id from the client settings")
    plan = _Plan(
        load=Load(new_topic_name(prefix), partitions, producers, record_bytes),
        replicas=replicas,
        config=parse_assignments(assignments),
        rate=rate,
        duration_s=(duration_ms or (30_000 if rate else 5_000)) / 1000,
        target_p99_ms=target_p99_ms or (1_000 if rate else 100),
        max_bytes=max_bytes,
    )
    if plan.first_trial_bytes > max_bytes:
        raise click.UsageError(
            f"{plan.first_rate:,} records/s for {plan.duration_s:g} s write up to {size(plan.first_trial_bytes)}, but "
            f"--max-bytes is {size(max_bytes)}; shorten --duration, or raise --max-bytes if the volumes have room"
        )
    with contextlib.closing(ProtocolAdmin(target)) as protocol:
        _Run(plan, target, protocol).execute(output)


class _Run:
    """One run, from the creation of its topic to the deletion."""

    def __init__(self, plan: _Plan, target: Target, protocol: ProtocolAdmin) -> None:
        self._plan = plan
        self._target = target
        self._protocol = protocol
        self._admin = target.admin()
        self._topic = TemporaryTopic(self._admin, plan.load.topic, plan.load.partitions)
        self._clients = KafkaClients(self._admin, plan.load)
        self._stop = threading.Event()
        self._progress_line = ProgressLine()
        self._log_at = 0.0
        """When to print the next line of progress, if there is no terminal."""

    def execute(self, output: str) -> None:
        """Measure, and print the results. Raises ClickException."""
        with stop_on_signals(self._stop):
            try:
                report = self._create_and_measure()
                if not print_object(output, report.to_json(), [f"topic/{report.load.topic}"]):
                    click.echo("\n".join(report.lines()))
                if self._stop.is_set():
                    note(f"deleting the topic; if you interrupt that too, {self._topic.removal_advice}")
            finally:
                self._topic.remove()
        if report.failure:
            raise click.ClickException(report.failure)
        if self._topic.may_exist:
            raise click.ClickException("the results are complete, but the topic was not deleted")

    def _create_and_measure(self) -> Report:
        plan, load = self._plan, self._plan.load
        replicas = self._topic.create(plan.replicas, plan.config)
        note(
            f"writing up to {size(plan.first_trial_bytes if plan.rate else plan.max_bytes)} to the temporary topic "
            f"{load.topic} ({plural(load.partitions, 'partition')}, {plural(replicas, 'replica')})"
        )
        with self._clients.connect(self._target):
            self._clients.warm_up(self._stop.is_set)
            outcome = self._run_trials()
            return Report(
                load, replicas, outcome, is_search=plan.rate is None, headroom=self._headroom(outcome)
            )

    def _run_trials(self) -> Outcome:
        plan = self._plan
        if plan.rate is None:
            max_records = plan.load.records_within(plan.max_bytes)
            return search(
                self._measure, first_rate=plan.first_rate, duration_s=plan.duration_s, max_records=max_records
            )
        return Outcome.of_single(self._measure(plan.rate))

    def _measure(self, rate: int) -> Measurement:
        setup = ClientSetup(
            linger_ms=linger_ms(self._target.settings),
            partitions_per_leader=self._topic.partitions_per_leader,
            uses_librdkafka_producer=self._clients.uses_librdkafka_producer,
        )
        result = Measurement(rate, self._plan.duration_s, self._plan.target_p99_ms, setup)
        trial = Trial(self._clients, result, time.monotonic, fail_fast=self._plan.rate is None)
        self._log_at = 0.0
        try:
            trial.run(self._stop.is_set, self._show_progress)
        finally:
            self._progress_line.clear()
        if self._plan.rate is None:
            click.echo(result_text(result), err=True)
        return result

    def _show_progress(self, result: Measurement) -> None:
        if self._progress_line.is_due():
            self._progress_line.show(progress_text(result))
        elif not self._progress_line.is_enabled and time.monotonic() >= self._log_at:
            click.echo(progress_text(result), err=True)
            self._log_at = time.monotonic() + _LOG_INTERVAL_S

    def _headroom(self, outcome: Outcome) -> Mapping[int, Headroom]:
        """Return the brokers' recent load, unless it would include a time without the requested rate."""
        if self._plan.rate is None or self._plan.duration_s < WINDOW_S:
            return {}
        (trial,) = outcome.trials
        if trial.received < trial.planned:
            return {}
        try:
            return read_headroom(self._admin, self._protocol, self._protocol.broker_ids())
        except click.ClickException as error:
            note(f"the brokers' load is unknown: {error.message}")
            return {}
