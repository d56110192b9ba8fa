"""Times each command beside its peer, on one broker. The times include the start of each program.

Each cell has the elapsed time and the CPU time in seconds, without the broker's. The ratios compare a command with its
peer. The commands run with PYTHONUNBUFFERED, as in the image, and with cached bytecode, as after an installation.
A run fails if a command or a peer has a wrong result.
"""

import argparse
import fnmatch
import json
import os
import resource
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

import psutil
import pyarrow.parquet as pq
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec  # type: ignore[attr-defined]
from tests.harness.cli.console import Console
from tests.harness.schemas.schema_registry import FakeRegistry
from tests.real.systems import Broker, Strandline

from benchmarks import export
from benchmarks.commands import shapes
from benchmarks.commands.rows import ROWS, Job, Row
from benchmarks.experiments.export import PARTITIONS

_SIZES: Final = (20_000, 500_000)
_MIN_RECORDS: Final = 10
_TIMEOUT_S: Final = 300
_THIS_BUILD: Final = Path(sys.executable).parents[1]


class Usage(NamedTuple):
    """What a command and its children have used."""

    elapsed_s: float
    cpu_s: float

    def __str__(self) -> str:
        return f"{self.elapsed_s:.2f} / {self.cpu_s:.2f}"

    def ratio_to(self, peer: Usage) -> str:
        """Return the ratios of both times."""
        return f"{self.elapsed_s / peer.elapsed_s:.1f} / {self.cpu_s / peer.cpu_s:.1f}"


class Bench:
    """Prepares the input of rows, and runs them."""

    def __init__(self, broker: Broker, registry: FakeRegistry, directory: Path) -> None:
        self._broker = broker
        self._registry = registry
        self._directory = directory
        self._admin = AdminClient({"bootstrap.servers": broker.bootstrap})
        self._topics: set[str] = set()
        self._new_names = (f"new-{number}" for number in count())

    def prepare(self, row: Row, records: int) -> dict[str, str]:
        """Create a row's input unless it exists, and return the variables for its commands."""
        topic = f"{row.shape}-{records}"
        file = self._directory / topic
        if row.job is Job.DESCRIBE:
            names = [f"{topic}-{number}" for number in range(records)]
            self._create_topics(names, partitions=1)
            topic = " ".join(names)
        elif row.job is Job.LOAD:
            shapes.encoder_of(row.shape, self._registry)
            if not file.exists():
                shapes.write_file(file, row.shape, records)
        elif topic not in self._topics:
            self._topics.add(topic)
            servers = export.Bench(self._broker, self._registry.url, self._directory)
            export.fill_topic(servers, topic, shapes.encoder_of(row.shape, self._registry), records)
        return {
            "SERVER": self._broker.bootstrap,
            "REGISTRY": self._registry.url,
            "TOPIC": topic,
            "FILE": str(file),
            "SHAPE": row.shape,
            "COUNT": str(records),
            "OUT": str(self._directory / "out.parquet"),
            "PEER": f"{sys.executable} -P {Path(__file__).with_name('peers.py')}",
        }

    def run(self, row: Row, variables: Mapping[str, str], build: Path | None) -> Usage:
        """Run the command of a build, or with None the peer. Exits if the result is wrong."""
        if row.job is Job.SEARCH and build is not None:
            return self._search(build, variables["TOPIC"], row.command)
        new = next(self._new_names)
        if row.job is Job.LOAD or (row.job is Job.COPY and build is None):
            self._create_topics([new], PARTITIONS)
        environment = {**os.environ, **variables, "NEW": new}
        if build is not None:
            environment |= {"PATH": f"{build / 'bin'}:{os.environ['PATH']}", "PYTHONUNBUFFERED": "1"}
        output = self._directory / "output"
        usage = _run_shell(row.peer if build is None else row.command, environment, output)
        expected = {Job.FIND: 1, Job.SEARCH: 0}.get(row.job, int(variables["COUNT"]))
        actual = self._take_result(row.job, output, Path(variables["OUT"]), new)
        if actual != expected:
            raise SystemExit(
                f"{row.name} of {build or 'the peer'} has {actual} results instead of {expected}"
            )
        return usage

    def _take_result(self, job: Job, output: Path, parquet_file: Path, topic: str) -> int:
        """Count what a command has written, and delete it."""
        if job is Job.EXPORT:
            row_count = int(pq.read_metadata(parquet_file).num_rows)
            parquet_file.unlink()
            return row_count
        if job in (Job.LOAD, Job.COPY):
            latest = {TopicPartition(topic, number): OffsetSpec.latest() for number in range(PARTITIONS)}
            record_count = sum(end.result().offset for end in self._admin.list_offsets(latest).values())
            self._admin.delete_topics([topic])[topic].result()
            return record_count
        prefix = b"topic " if job is Job.DESCRIBE else b""
        with output.open("rb") as lines:
            return sum(line.startswith(prefix) for line in lines)

    def _create_topics(self, names: Sequence[str], partitions: int) -> None:
        topics = [NewTopic(name, partitions) for name in names]
        for future in self._admin.create_topics(topics, request_timeout=_TIMEOUT_S).values():
            future.result()

    def _search(self, build: Path, topic: str, query: str) -> Usage:
        """Time a search through a whole topic. The console's start is not counted, because it serves many searches."""
        command = [build / "bin" / "strandline", "console", "--port=0", "--server", self._broker.bootstrap]
        with subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
        ) as process:
            try:
                assert process.stdout is not None
                console, observer = Console(process.stdout.readline().strip()), psutil.Process(process.pid)
                before, began = observer.cpu_times(), time.perf_counter()
                records, omissions = console.search(topic, **json.loads(query))
                elapsed_s, after = time.perf_counter() - began, observer.cpu_times()
            finally:
                process.terminate()
        if records or omissions:
            raise SystemExit(f"the search {query} has {len(records)} records and the omissions {omissions}")
        return Usage(elapsed_s, after.user + after.system - before.user - before.system)


def _run_shell(line: str, environment: Mapping[str, str], output: Path) -> Usage:
    with output.open("wb") as file:
        before, began = _children_cpu_s(), time.perf_counter()
        command = ["bash", "-o", "pipefail", "-c", line]
        result = subprocess.run(
            command, env=environment, stdout=file, stderr=subprocess.PIPE, text=True, check=False
        )
        elapsed_s, after = time.perf_counter() - began, _children_cpu_s()
    if result.returncode:
        raise SystemExit(f"{line} exited with {result.returncode}: {result.stderr}")
    return Usage(elapsed_s, after - before)


def _children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _print_row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def _print_table(bench: Bench, rows: Sequence[Row], sizes: Sequence[int], before: Path | None) -> None:
    header = [
        "row",
        "records",
        "peer",
        "peer, s",
        "command, s",
        "ratio",
        *(["before, s", "ratio"] if before else []),
    ]
    _print_row(*header)
    _print_row(*["---"] * len(header))
    for row in rows:
        for size in sizes:
            records = max(size // row.divisor, _MIN_RECORDS)
            variables = bench.prepare(row, records)
            if size == sizes[0]:
                for build in (None, _THIS_BUILD, *([before] if before else [])):
                    bench.run(row, variables, build)  # The first run writes the bytecode.
            peer, usage = bench.run(row, variables, None), bench.run(row, variables, _THIS_BUILD)
            cells = [row.name, f"{records:,}", row.peer_name, peer, usage, usage.ratio_to(peer)]
            if before and row.shape in shapes.SCHEMA_SHAPES and size > min(sizes):
                cells += ["-", "-"]
            elif before:
                earlier = bench.run(row, variables, before)
                cells += [earlier, earlier.ratio_to(peer)]
            _print_row(*cells)


def main() -> None:
    """Print the table."""
    names = ", ".join(row.name for row in ROWS)
    parser = argparse.ArgumentParser(prog="python -m benchmarks.commands", description=__doc__)
    parser.add_argument("--only", nargs="+", default=["*"], metavar="ROW", help=f"rows or patterns: {names}")
    parser.add_argument(
        "--records", nargs="+", type=int, default=_SIZES, help=f"the sizes; default: {_SIZES}"
    )
    parser.add_argument(
        "--before",
        type=Path,
        metavar="BUILD",
        help="also measure this virtual environment; with a schema, only at the smallest size",
    )
    options = parser.parse_args()
    for pattern in options.only:
        if not fnmatch.filter([row.name for row in ROWS], pattern):
            parser.error(f"no row matches {pattern}; choose from {names}")
    rows = [row for row in ROWS if any(fnmatch.fnmatch(row.name, pattern) for pattern in options.only)]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # Unwinding stops the broker.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    print(__doc__)
    with tempfile.TemporaryDirectory(prefix="commands-") as directory, FakeRegistry() as registry:
        # A new group would otherwise wait for more members.
        broker = Strandline(
            Path(directory, "strandline"), "Replicated", {"group.initial.rebalance.delay.ms": "0"}
        )
        try:
            broker.prepare()
            broker.start()
            _print_table(Bench(broker, registry, Path(directory)), rows, options.records, options.before)
        finally:
            broker.discard()


if __name__ == "__main__":
    main()
