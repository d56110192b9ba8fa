"""Compares a new cluster with one that ordinary applications have used for a week: `python -m benchmarks.old_cluster`.

Unlike the experiment `old-cluster` of `benchmarks.run`, it runs the applications' full load by default. The parts are:

    pauses     Three brokers are restarted one after another, and then killed one after another. A pause is the longest
               operation of a client until all leaderships have returned. `tests/crash/pause_probes.py` has the clients.
    kafka      One Kafka broker starts with the group coordinators of one of three brokers, as its cleaner leaves them. A
               pause lasts from the moment when it leads their partitions until it serves the groups.
    failover   The experiment `failover` of `benchmarks.run`, on the old cluster.
"""

import argparse
import os
import tempfile
from functools import partial
from pathlib import Path

from tests.crash.pause_probes import KINDS
from tests.real.old_cluster import builder, workload

from benchmarks import report
from benchmarks.experiment import FSYNC, Values, Workspace
from benchmarks.experiments import failover
from benchmarks.experiments.old_cluster import measure_kafka, measure_pauses
from strandline_broker.compiled.form import FORM

Columns = dict[str, Values]
"""The longest pause of each kind of client, by the title of a column."""

_PARTS = ("pauses", "kafka", "failover")


def format_table(columns: Columns) -> str:
    """Return a Markdown table with a row for each kind of client."""
    lines = [["longest pause (s)", *columns], ["---"] * (1 + len(columns))]
    for kind, title in KINDS.items():
        lines.append([title, *(report.format_value(values.get(kind)) for values in columns.values())])
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def main() -> None:
    """Measure the chosen parts, and print their tables."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.old_cluster",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--only", action="append", choices=_PARTS, help="one part; may be repeated")
    parser.add_argument("--age-hours", type=int, default=workload.WEEK_MS // workload.HOUR_MS)
    parser.add_argument("--skip-new", action="store_true", help="measure only the old cluster")
    parser.add_argument(
        "--light", action="store_true", help="keep the old state, but run only one client of each kind"
    )
    options = parser.parse_args()
    parts, old_ms = options.only or _PARTS, options.age_hours * workload.HOUR_MS
    ages_ms = {"old": old_ms} if options.skip_new else {"new": 0, "old": old_ms}
    columns: Columns = {}
    for part, measure in (
        ("pauses", partial(measure_pauses, is_light=options.light)),
        ("kafka", measure_kafka),
    ):
        if part not in parts:
            continue
        for age, age_ms in ages_ms.items():
            with _new_directory() as directory:
                pauses = measure(Path(directory), age, age_ms)
            for event, pause_by_kind in pauses.items():
                columns[f"{age}, {'Kafka' if part == 'kafka' else event}"] = pause_by_kind
    if columns:
        print(f"\n{format_table(columns)}\n")
    if "failover" in parts:
        with _new_directory() as directory:
            values = failover.measure(FSYNC, Workspace(Path(directory), age_ms=old_ms))
        print(report.section(failover.EXPERIMENT, {"old": values}))
    print(f"{FORM} form; load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")


def _new_directory() -> tempfile.TemporaryDirectory[str]:
    """Return a directory on the file system of the builder's templates, so that copies can use hard links."""
    builder.TEMPLATES.mkdir(parents=True, exist_ok=True)
    return tempfile.TemporaryDirectory(prefix="bench-", dir=builder.TEMPLATES.parent)


if __name__ == "__main__":
    main()
