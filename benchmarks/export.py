"""Compares `strandline.read` with a confluent-kafka loop, and measures exports. It prints the method too."""

import argparse
import contextlib
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[attr-defined]
from tests.harness.schemas.schema_registry import FakeRegistry
from tests.real import processes
from tests.real.kafka.kafka_jars import REPOSITORY
from tests.real.systems import Broker, Strandline, strandline_executable

from benchmarks import cpu, report
from benchmarks.experiment import Values
from benchmarks.experiments.export import BATCH_RECORDS, EXPERIMENT, PARTITIONS, RECORDS
from benchmarks.export_loads import LOADS, Encode, order

_DISTINCT_VALUES = 50_001
"""Values repeat after this many, in another partition. A row group holds fewer, so no repetition helps to compress it."""
_FLUSH_RECORDS = 50_000
_STALL_S = 60.0
_SAMPLE_INTERVAL_S = 0.05


class Usage(NamedTuple):
    """What a command and its children have used."""

    cpu_s: float
    elapsed_s: float
    peak_mb: float


class Bench(NamedTuple):
    """The servers and the scratch directory of a run."""

    broker: Broker
    registry_url: str
    directory: Path


def fill(bench: Bench, load: str, records: int, *, is_new: bool = True) -> None:
    """Write the records of a load to the topic of its name."""
    fill_topic(bench, load, LOADS[load].make_encoder(bench.registry_url), records, is_new=is_new)


def fill_topic(bench: Bench, topic: str, encode: Encode, records: int, *, is_new: bool = True) -> None:
    """Create a topic if it is new, and write records evenly to its partitions."""
    client = {"bootstrap.servers": bench.broker.bootstrap}
    admin = AdminClient(client)
    if is_new:
        admin.create_topics([NewTopic(topic, PARTITIONS)], request_timeout=_STALL_S)[topic].result()
    rng = random.Random(0)
    values = [encode(order(number, rng)) for number in range(min(_DISTINCT_VALUES, records))]
    batching = {"batch.num.messages": BATCH_RECORDS, "linger.ms": 100, "compression.type": "lz4"}
    producer = Producer({**client, **batching, "enable.idempotence": True})
    headers = [("source", b"shop")]
    for number in range(records):
        value = values[number % len(values)]
        producer.produce(topic, value, b"order-%d" % number, number % PARTITIONS, headers=headers)
        if (number + 1) % _FLUSH_RECORDS == 0:
            producer.flush(_STALL_S)
    if producer.flush(_STALL_S):
        raise SystemExit("the records were not written")


def compare_readers(bench: Bench, load: str, records: int) -> Values:
    """Build the table in both ways, each in a new process. Exits unless the tables are equal."""
    reader_s, broker_s, tables = {}, {}, {}
    for reader in ("read", "loop"):
        file = bench.directory / f"{reader}.arrow"
        arguments = [reader, load, bench.broker.bootstrap, bench.registry_url, records // PARTITIONS, file]
        command = [sys.executable, "-m", "benchmarks.export_loads", *map(str, arguments)]
        with cpu.of_broker(bench.broker) as use:
            reader_s[reader] = float(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
        broker_s[reader] = use.total_s
        tables[reader] = pa.ipc.open_file(pa.memory_map(str(file))).read_all()
        file.unlink()
    if len(tables["read"]) != records or not tables["read"].equals(tables["loop"]):
        raise SystemExit(f"the two tables of {load} differ")
    return {
        "read_per_s": records / reader_s["read"],
        "loop_per_s": records / reader_s["loop"],
        "ratio": reader_s["read"] / reader_s["loop"],
        "ratio_with_broker": (reader_s["read"] + broker_s["read"]) / (reader_s["loop"] + broker_s["loop"]),
    }


def measure_exports(bench: Bench, load: str, records: int) -> Values:
    """Export one record of each partition, then `records`, and then ten times as many."""
    start_up, once, tenfold = (export(bench, load, count) for count in (PARTITIONS, records, 10 * records))
    return {
        "export_cpu_s": once.cpu_s,
        "export_mb": once.peak_mb,
        "tenfold_cpu_ratio": (tenfold.cpu_s - start_up.cpu_s) / (once.cpu_s - start_up.cpu_s),
        "tenfold_time_ratio": (tenfold.elapsed_s - start_up.elapsed_s)
        / (once.elapsed_s - start_up.elapsed_s),
        "tenfold_mb": tenfold.peak_mb,
    }


def export(bench: Bench, load: str, records: int) -> Usage:
    """Run `strandline export` for the first records of a load."""
    file = bench.directory / "export.parquet"
    command = [strandline_executable(), "export", load, str(file), "--server", bench.broker.bootstrap]
    command += ["--to", str(records // PARTITIONS)]
    for name, value in LOADS[load].read_options(bench.registry_url).items():
        command += [f"--{name.replace('_', '-')}", value]
    usage = run_measured(command)
    if pq.read_metadata(file).num_rows != records:
        raise SystemExit(f"the export of {load} does not have {records} rows")
    file.unlink()
    return usage


def run_measured(command: Sequence[str]) -> Usage:
    """Run a command to its end. The peak memory is the sum of the peaks of its processes."""
    before, began, peak_bytes = os.times(), time.perf_counter(), 0
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            peak_bytes = max(peak_bytes, sum(map(_peak_bytes, processes.tree(process.pid))))
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(_SAMPLE_INTERVAL_S)
    if process.returncode:
        raise SystemExit(f"{' '.join(command)} exited with {process.returncode}")
    after = os.times()
    cpu_s = after.children_user + after.children_system - before.children_user - before.children_system
    return Usage(cpu_s, time.perf_counter() - began, peak_bytes / 1e6)


def _peak_bytes(pid: int) -> int:
    try:
        match = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    except FileNotFoundError, ProcessLookupError:
        return 0
    return int(match[1]) * 1024 if match else 0


def measure(directory: Path, loads: Sequence[str], records: int, *, with_exports: bool) -> dict[str, Values]:
    """Return the values of each load."""
    broker = Strandline(directory / "strandline", "Replicated")
    measured = {}
    try:
        broker.prepare()
        broker.start()
        with FakeRegistry() as registry:
            bench = Bench(broker, registry.url, directory)
            for load in loads:
                fill(bench, load, 10 * records if with_exports else records)
                measured[load] = compare_readers(bench, load, records)
                if with_exports:
                    measured[load] |= measure_exports(bench, load, records)
    finally:
        broker.discard()
    return measured


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.export", description=__doc__)
    parser.add_argument("--only", action="append", choices=LOADS, help="measure this load; repeatable")
    parser.add_argument("--records", type=int, help="check with this many records")
    parser.add_argument("--no-exports", action="store_true", help="only compare the readers")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # Unwinding stops the broker.
    cache = REPOSITORY / ".cache"
    cache.mkdir(exist_ok=True)
    records = (options.records or RECORDS) // PARTITIONS * PARTITIONS
    with tempfile.TemporaryDirectory(prefix="export-", dir=cache) as directory:
        loads = options.only or list(LOADS)
        measured = measure(Path(directory), loads, records, with_exports=not options.no_exports)
    print(report.section(EXPERIMENT, measured))


if __name__ == "__main__":
    main()
