"""The results file, `benchmarks/results.json`: the latest values of each column, with the run that produced them."""

import json
from dataclasses import asdict, dataclass
from pathlib import Path

from benchmarks.experiment import Values

PATH = Path(__file__).resolve().with_name("results.json")
MODIFIED = " (modified)"
"""Follows the commit of a run whose code differs from that commit."""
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
    kafka_version: str
    version: str
    """The version of Strandline."""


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


def require_publishable(run: Run) -> None:
    """Exit with a message unless the run's values may be published. The runner calls this before it measures."""
    if run.form != "compiled":
        raise SystemExit("only results of the compiled form are published; use `make bench`, or --no-record")
    if run.commit.endswith(MODIFIED):
        raise SystemExit(
            "only results of a commit are published; commit and run `make bench`, or use --no-record"
        )
    if "--quick" in run.command.split():
        raise SystemExit("results of --quick are not published; run `make bench`")


def common_run(results: Results) -> Run | None:
    """Return a run that describes all results, or None if there are none. Exits if they do not belong on one page."""
    columns_by_setup: dict[str, list[str]] = {}
    run = None
    for name, columns in results.items():
        for label, column in columns.items():
            run = column.run
            require_publishable(run)
            columns_by_setup.setdefault(f"{run.commit} on {run.machine}", []).append(f"{name} ({label})")
    if len(columns_by_setup) > 1:
        listed = "".join(f"\n  {setup}: {', '.join(names)}" for setup, names in columns_by_setup.items())
        raise SystemExit(f"{PATH.name} mixes commits or machines; measure the older columns again:{listed}")
    return run


def record(measured: Results, path: Path = PATH) -> None:
    """Replace the measured columns, and keep the others, so that an interrupted run can be resumed."""
    results = load(path) if path.exists() else {}
    for name, columns in measured.items():
        results.setdefault(name, {}).update(columns)
    stored = {
        name: {label: _to_json(column) for label, column in columns.items()}
        for name, columns in results.items()
    }
    path.write_text(json.dumps(stored, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")


def _to_json(column: Column) -> dict[str, object]:
    values = {key: float(f"{value:.{_SIGNIFICANT_DIGITS}g}") for key, value in column.values.items()}
    return {"run": asdict(column.run), "values": values}
