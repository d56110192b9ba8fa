"""Generates docs/benchmarks.md, its chart, and the tables of the README and the sizing guide. `make docs` writes them.

The text is in `benchmarks/templates`, with these placeholders. A value that is not measured becomes a dash.

    {cloud.Fsync.peak_per_s}   one value, by experiment, column and row
    {failover.hang_s}          the same for an experiment with one column
    {cloud.*.peak_per_s}       a table cell for each column; `min` or `max` instead of `*` makes that value bold
    {cloud.method}             the experiment's method
    {large_brokers}            a figure of `benchmarks.sizing`, or a text of `_statements`
"""

import re
from collections.abc import Callable, Sequence
from pathlib import Path

from benchmarks import charts, sizing, warm_kafka
from benchmarks.experiment import Experiment
from benchmarks.experiments import EXPERIMENTS
from benchmarks.fair_latency import without_unfair_latencies
from benchmarks.java_loads import HEAVY, QUIET, STEADY
from benchmarks.report import format_value, wrap
from benchmarks.results import Results, Run, common_run
from benchmarks.sizing import Figures

_TEMPLATES = Path(__file__).with_name("templates")
_PLACEHOLDER = re.compile(r"\{([^{}]+)\}")
_GENERATED_BLOCK = re.compile(r"(?<=<!-- generated: benchmarks -->\n).*?(?=<!-- end -->)", re.DOTALL)
_SYSTEMS = ("Fsync", "Replicated", "Kafka")
_CLEAR_RATIO = 1.1
_HEADLINE_JIT_SHARES = {
    "rate of small records": "small-records.Kafka.keyed_jit_percent",
    "throughput": "cloud.Kafka.peak_jit_percent",
    "CPU": "side-by-side.steady_jit_percent",
}


def files(results: Results, readme: str, sizing_guide: str) -> dict[str, str]:
    """Return the text of each generated file by its path relative to docs/. The two given pages get new tables.

    Exits with a message unless all results come from one commit, compiled, on one machine.
    """
    run = common_run(results)
    results = without_unfair_latencies(results)
    figures: Figures = {}
    texts: dict[str, str] = {}
    for experiment in EXPERIMENTS:
        if experiment.suites.get("page"):
            figures |= _figures(experiment, results)
            texts |= _table_cells(experiment, results)
            texts[f"{experiment.name}.method"] = wrap(experiment.method)
    figures |= sizing.examples(figures)
    texts |= {
        name: format_value(value, 1 if name.endswith("_error") else 2) for name, value in figures.items()
    }
    texts |= _statements(run, figures)

    def fill(template: str) -> str:
        return _PLACEHOLDER.sub(
            lambda match: texts[match[1]], (_TEMPLATES / template).read_text(encoding="utf-8")
        )

    return {
        "benchmarks.md": fill("benchmarks.md"),
        "images/benchmarks/latency.svg": _draw_latency(figures),
        "../README.md": _GENERATED_BLOCK.sub(lambda _: fill("headlines.md"), readme),
        "guides/sizing.md": _GENERATED_BLOCK.sub(lambda _: fill("sizing.md"), sizing_guide),
    }


def _values_by_column(experiment: Experiment, results: Results, key: str) -> Figures:
    columns = results.get(experiment.name, {})
    values: Figures = {}
    for system in experiment.suites["page"]:
        column = columns.get(system.label)
        values[system.label.removeprefix("Strandline ")] = column.values.get(key) if column else None
    return values


def _figures(experiment: Experiment, results: Results) -> Figures:
    figures: Figures = {}
    for row in experiment.rows:
        values = _values_by_column(experiment, results, row.key)
        for label, value in values.items():
            column = f"{experiment.name}.{label}" if len(values) > 1 else experiment.name
            figures[f"{column}.{row.key}"] = value
    return figures


def _table_cells(experiment: Experiment, results: Results) -> dict[str, str]:
    cells = {}
    for row in experiment.rows:
        values = list(_values_by_column(experiment, results, row.key).values())
        cells[f"{experiment.name}.*.{row.key}"] = " | ".join(map(format_value, values))
        cells[f"{experiment.name}.min.{row.key}"] = _mark_best(values, min)
        cells[f"{experiment.name}.max.{row.key}"] = _mark_best(values, max)
    return cells


def _mark_best(values: Sequence[float | None], choose: Callable[[list[float]], float]) -> str:
    """Return table cells with the best value in bold, unless a value is missing or the difference may be noise."""
    cells = [format_value(value) for value in values]
    measured = [value for value in values if value is not None]
    if len(measured) == len(values) and max(measured) > _CLEAR_RATIO * min(measured):
        best = measured.index(choose(measured))
        cells[best] = f"**{cells[best]}**"
    return " | ".join(cells)


def _statements(run: Run | None, figures: Figures) -> dict[str, str]:
    return {
        "origin": wrap(_describe_origin(run)),
        "warmth": _describe_warmth(figures),
        "kept_up": _describe_backlogs(figures),
        "warm_jit_percent": format_value(warm_kafka.WARM_JIT_PERCENT),
        "max_busy_percent": format_value(warm_kafka.MAX_BUSY_PERCENT),
        "warm_up_minutes": format_value(warm_kafka.WARM_UP_S / 60),
    }


def _describe_origin(run: Run | None) -> str:
    if run is None:
        return "No results are recorded. `make bench` measures them on one machine."
    return (
        f"All results come from one commit of Strandline {run.version}, [compiled](guides/local.md#compile-the-broker) "
        f"as in the image, and from Apache Kafka {run.kafka_version}. They were measured on one machine: {run.machine}."
    )


def _describe_warmth(figures: Figures) -> str:
    """Call Kafka warm only if its JIT share shows that for each of the README's figures."""
    cold = []
    for title, name in _HEADLINE_JIT_SHARES.items():
        share = figures[name]
        if share is None:
            return "Kafka's figures are incomplete."
        if share >= warm_kafka.WARM_JIT_PERCENT:
            cold.append(title)
    if cold:
        return f"Kafka's JIT compiler was still busy after its warm-up, which favors Strandline's {' and '.join(cold)}."
    return "Kafka's JVM was warm."


def _describe_backlogs(figures: Figures) -> str:
    behind = [
        f"{system} in *{load.name}*"
        for system in _SYSTEMS
        for load in (QUIET, STEADY, HEAVY)
        if figures[f"cloud.{system}.{load.name}_kept_up"] == 0
    ]
    if behind:
        return f"**These runs ended over a second behind their load: {', '.join(behind)}.**"
    return "No run fell behind its load."


def _draw_latency(figures: Figures) -> str:
    groups = {
        f"{load.name}, {load.records_per_s:,} records/s": {
            system: value
            for system in _SYSTEMS
            if (value := figures[f"cloud.{system}.{load.name}_p50_ms"]) is not None
        }
        for load in (QUIET, STEADY, HEAVY)
    }
    return charts.bar_chart("Median end-to-end latency (ms)", groups, format_value)
