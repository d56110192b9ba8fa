"""The results file, `benchmarks/results.json`: the latest values of each column, with the run that produced them."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from pathlib import Path

from benchmarks.experiment import Values

PATH = Path(__file__).resolve().with_name("results.json")
_SIGNIFICANT_DIGITS = 4


@dataclass(frozen=True, slots=True, order=True)
class Run:
    """The origin of some values."""

    date: str
    commit: str
    command: str
    machine: str
    form: str
    """Whether the broker's hot modules were "compiled" or "uncompiled"."""
    python_version: str
    kafka_version: str = "4.2.0"
    """The release in Kafka's columns. Runs that do not name it used the default."""


@dataclass(frozen=True, slots=True)
class Column:
    """The values of one system in one experiment."""

    run: Run
    values: Values


Results = dict[str, dict[str, Column]]
"""Columns by experiment name and system label."""


def load(path: Path = PATH) -> Results:
    """Read the results."""
    stored = json.loads(path.read_text(encoding="utf-8"))
    return {
        name: {label: Column(Run(**column["run"]), column["values"]) for label, column in columns.items()}
        for name, columns in stored.items()
    }


def require_compiled(run: Run) -> None:
    """Exit with a message unless the run may be recorded. A command calls this before it spends time on measuring."""
    if run.form != "compiled":
        raise SystemExit(
            "only results of the compiled form are recorded, and this installation is uncompiled; use the Python of "
            "`make bench`, or an option that records nothing (see --help)"
        )


def record(measured: Results, path: Path = PATH) -> None:
    """Replace the measured columns. Their tables lose the columns of other machines and forms, which are not comparable."""
    results = load(path)
    for name, columns in measured.items():
        for column in columns.values():
            require_compiled(column.run)
        setups = {(column.run.machine, column.run.form) for column in columns.values()}
        kept = {
            label: old
            for label, old in results.get(name, {}).items()
            if (old.run.machine, old.run.form) in setups
        }
        results[name] = kept | columns
    stored = {
        name: {label: _to_json(column) for label, column in columns.items()}
        for name, columns in results.items()
    }
    path.write_text(json.dumps(stored, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")


def _to_json(column: Column) -> dict[str, object]:
    values = {key: float(f"{value:.{_SIGNIFICANT_DIGITS}g}") for key, value in column.values.items()}
    return {"run": asdict(column.run), "values": values}
