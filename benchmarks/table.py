"""Measures a Table's writer against `strandline export`, and its commits. It prints the method too."""

import argparse
import contextlib
import json
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.harness.schemas.schema_registry import FakeRegistry
from tests.harness.table import tables
from tests.real.kafka.kafka_jars import REPOSITORY
from tests.real.systems import Strandline, strandline_executable

from benchmarks import report
from benchmarks.experiment import Values
from benchmarks.experiments.export import PARTITIONS
from benchmarks.experiments.table import COMMIT_EXPERIMENT, COMMITS, EXPERIMENT, RECORDS, WINDOW
from benchmarks.export import Bench, Usage, export, fill, run_measured
from benchmarks.export_loads import LOADS
from strandline_workers.table.commit import Outcome
from strandline_workers.table.iceberg_table import IcebergTable

_EARLY_COMMIT = 100
_COMMITS = "commits"
_JSON_COLUMNS = {
    "id": "long",
    "status": "string",
    "total": "double",
    "customer": "struct<name: string, country: string>",
    "items": "list<struct<sku: string, quantity: long>>",
    "note": "string",
}


def values_of(load: str, registry_url: str) -> dict[str, Any]:
    """Return `spec.values` for a load."""
    if load == "raw":
        return {"format": "bytes"}
    if load == "json":
        return {
            "format": "json",
            "columns": [{"name": name, "type": text} for name, text in _JSON_COLUMNS.items()],
        }
    return {"schemaRegistry": {"url": registry_url}}


def write_table(bench: Bench, load: str, records: int) -> Usage:
    """Write the whole topic of a load to a new table. Exits unless each record becomes a row without an error."""
    with tempfile.TemporaryDirectory(dir=bench.directory) as name:
        folder = Path(name)
        lake, manifest, properties = tables.Lake(folder), folder / "table.yaml", folder / "catalog.properties"
        spec = {"topic": load, "table": tables.NAME, "values": values_of(load, bench.registry_url)}
        manifest.write_text(
            json.dumps({"kind": "Table", "metadata": tables.IDENTITY._asdict(), "spec": spec})
        )
        properties.write_text("".join(f"{key}={value}\n" for key, value in lake.properties.items()))
        command = [strandline_executable(), "table", "run", str(manifest), "--once"]
        usage = run_measured(
            [*command, "--catalog-properties", str(properties), "--server", bench.broker.bootstrap]
        )
        with contextlib.closing(IcebergTable(tables.spec_of(load), tables.IDENTITY, lake.access)) as table:
            if table.checkpoint is None or (table.checkpoint.rows, table.checkpoint.error_rows) != (
                records,
                0,
            ):
                raise SystemExit(f"the table of {load} does not have {records} rows without errors")
    return usage


def measure_load(bench: Bench, load: str, records: int) -> Values:
    """Measure both commands for some records, and then for ten times as many."""
    fill(bench, load, records)
    table, exported = write_table(bench, load, records), export(bench, load, records)
    fill(bench, load, 9 * records, is_new=False)
    tenfold, tenfold_exported = write_table(bench, load, 10 * records), export(bench, load, 10 * records)
    return {
        "ratio": table.cpu_s / exported.cpu_s,
        "tenfold_ratio": tenfold.cpu_s / tenfold_exported.cpu_s,
        "tenfold_per_s": 10 * records / tenfold.cpu_s,
        "table_mb": table.peak_mb,
        "tenfold_mb": tenfold.peak_mb,
    }


def measure_loads(directory: Path, loads: Sequence[str], records: int) -> dict[str, Values]:
    """Return the values of each load."""
    broker = Strandline(directory / "strandline", "Replicated")
    try:
        broker.prepare()
        broker.start()
        with FakeRegistry() as registry:
            return {
                load: measure_load(Bench(broker, registry.url, directory), load, records) for load in loads
            }
    finally:
        broker.discard()


def measure_commits(directory: Path, count: int) -> Values:
    """Compare the commits around the hundredth with those after `count` others."""
    spec, costs_ms = tables.spec_of(), []
    with contextlib.closing(IcebergTable(spec, tables.IDENTITY, tables.Lake(directory).access)) as table:
        for offset in range(count + WINDOW):
            rows, now_ms, before_s = (
                tables.raw_rows([b"value"], offset),
                time.time_ns() // 10**6,
                time.process_time(),
            )
            if (
                tables.prepare_commit(table, spec, rows, now_ms, PARTITIONS).attempt(now_ms)
                is not Outcome.COMMITTED
            ):
                raise SystemExit(f"commit {offset} failed")
            costs_ms.append(1000 * (time.process_time() - before_s))
    early_ms = statistics.mean(costs_ms[_EARLY_COMMIT - WINDOW // 2 :][:WINDOW])
    late_ms = statistics.mean(costs_ms[-WINDOW:])
    return {"early_ms": early_ms, "late_ms": late_ms, "ratio": late_ms / early_ms}


def main() -> None:
    """Print the tables."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.table", description=__doc__)
    parser.add_argument(
        "--only", action="append", choices=[*LOADS, _COMMITS], help="measure this; repeatable"
    )
    parser.add_argument("--records", type=int, help="check with this many records")
    parser.add_argument("--commits", type=int, help="check with this many commits")
    options = parser.parse_args()
    if options.commits is not None and options.commits < _EARLY_COMMIT:
        parser.error(f"--commits must be at least {_EARLY_COMMIT}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # Unwinding stops the broker.
    cache = REPOSITORY / ".cache"
    cache.mkdir(exist_ok=True)
    chosen, measured = options.only or [*LOADS, _COMMITS], []
    with tempfile.TemporaryDirectory(prefix="table-", dir=cache) as directory:
        if loads := [load for load in chosen if load != _COMMITS]:
            records = (options.records or RECORDS) // PARTITIONS * PARTITIONS
            measured.append((EXPERIMENT, measure_loads(Path(directory), loads, records)))
        if _COMMITS in chosen:
            measured.append(
                (COMMIT_EXPERIMENT, {"SQLite": measure_commits(Path(directory), options.commits or COMMITS)})
            )
    for experiment, values_by_label in measured:
        print(report.section(experiment, values_by_label))


if __name__ == "__main__":
    main()
