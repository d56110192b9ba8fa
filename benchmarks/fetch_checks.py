"""Measures what it costs a broker to verify the batches of a fetch. It needs kcat.

kcat reads the same cached records twice in each round: under its own name, for which the broker verifies each batch, and
under the name of Java's consumer, which verifies batches itself. The table has the broker's CPU for both.
"""

import os
import tempfile
from functools import partial
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Producer
from tests.real.clients import topics
from tests.real.clusters import Cluster
from tests.real.systems import run_to_end
from tests.real.tls_listener import TlsListener

from benchmarks import turns
from benchmarks.experiment import REPLICATED, Workspace

_ROUNDS = 8
_TIMEOUT_S = 120
_SOFTWARE = {"verified": "librdkafka", "unverified": "apache-kafka-java"}


class _Shape(NamedTuple):
    topic: str
    record_bytes: int
    batch_records: int
    records: int


_SHAPES = (
    _Shape("full-1MB", 1000, 900, 180_000),
    _Shape("full-16KB", 1000, 16, 180_000),
    _Shape("single-100B", 100, 1, 100_000),
)


def main() -> None:
    """Print a row for each shape of batches, with and without TLS."""
    with tempfile.TemporaryDirectory(prefix="bench-") as name:
        tls = TlsListener(Path(name), 1)
        cluster = Workspace(Path(name)).new_cluster(REPLICATED, size=1, tls=tls)
        try:
            cluster.start()
            connections = {
                "TLS": [
                    "-b",
                    tls.bootstrap,
                    "-Xsecurity.protocol=ssl",
                    f"-Xssl.ca.location={tls.certificate}",
                ],
                "plain": ["-b", cluster.bootstrap],
            }
            print(
                "| batches | connection | CPU, verified over unverified | added µs per batch |\n|---|---|---|---|"
            )
            for shape in _SHAPES:
                _fill(cluster, shape)
                for label, options in connections.items():
                    print(f"| {shape.topic} | {label} | {_compare(cluster, shape, options)} |", flush=True)
        finally:
            cluster.discard()


def _fill(cluster: Cluster, shape: _Shape) -> None:
    topics.create(cluster, shape.topic, 1)
    settings = {"batch.num.messages": shape.batch_records, "linger.ms": 50, "queue.buffering.max.messages": 0}
    producer, value = (
        Producer({"bootstrap.servers": cluster.bootstrap, **settings}),
        os.urandom(shape.record_bytes),
    )
    for _ in range(shape.records):
        producer.produce(shape.topic, value)
    if producer.flush(_TIMEOUT_S):
        raise RuntimeError(f"{shape.topic} was not written within {_TIMEOUT_S} s")


def _compare(cluster: Cluster, shape: _Shape, options: list[str]) -> str:
    """Return the last two cells of a row."""

    def read(software: str) -> turns.Turn:
        command = ["kcat", "-qC", *options, "-t", shape.topic, "-c", str(shape.records), "-f", ""]
        command += [f"-Xclient.software.name={software}", "-Xqueued.min.messages=10000000"]
        command += ["-Xqueued.max.messages.kbytes=1000000", "-Xfetch.wait.max.ms=10"]
        # With a duration of 1 s, a turn's cores are its CPU seconds.
        return turns.measure(cluster.pids_of(0), partial(run_to_end, command), 1)

    taken = turns.alternate({name: partial(read, software) for name, software in _SOFTWARE.items()}, _ROUNDS)
    added_s = turns.mean(taken["verified"]).cores - turns.mean(taken["unverified"]).cores
    added_us = 1e6 * added_s * shape.batch_records / shape.records
    return f"{turns.ratio(taken['verified'], taken['unverified'])} | {added_us:.2f}"


if __name__ == "__main__":
    main()
