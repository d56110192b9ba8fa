"""The example program, and proof that it would notice a difference."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from examples.real_data import Client, Confluent, DifferenceError, Record, Run, find_source
from tests.foreign.cluster import Cluster, real_records, run
from tests.harness.manual.examples import EXAMPLES

pytestmark = pytest.mark.foreign


def test_the_example_program(cluster: Cluster) -> None:
    script = EXAMPLES / "real_data.py"
    said = run([sys.executable, str(script), "--bootstrap", cluster.bootstrap, "--limit", "5000"])
    assert b"every byte came back" in said


class Lying(Client):
    """Reads through another client and changes one thing."""

    name = "lying"

    def __init__(self, bootstrap: str, lie: str) -> None:
        super().__init__(bootstrap)
        self._lie = lie

    def produce(self, topic: str, partitions: int, records: Iterator[Record]) -> None:
        raise AssertionError("not called here")

    def consume(self, topic: str, partition: int) -> Iterator[tuple[int, Record]]:
        for offset, record in Confluent(self.bootstrap).consume(topic, partition):
            if offset != 5 or partition != 1:
                yield offset, record
            elif self._lie == "value":
                yield offset, record._replace(value=record.value[:-1] + b"?")
            elif self._lie == "header":
                yield offset, record._replace(headers=record.headers[1:])
            elif self._lie == "timestamp":
                yield offset, record._replace(timestamp_ms=record.timestamp_ms + 1)
            elif self._lie == "twice":
                yield offset, record
                yield offset, record


@pytest.mark.parametrize("lie", ["value", "header", "timestamp", "twice", "missing"])
def test_a_difference_is_noticed(cluster: Cluster, lie: str, tmp_path: Path) -> None:
    index = tmp_path / "Packages"  # every pass over apt's own index would start apt-cache
    index.write_bytes(b"\n".join(record.value for record in real_records()))
    source = find_source(index)
    program = Run(cluster.bootstrap, source, partitions=3, replicas=1, limit=100)
    topic = cluster.new_topic(partitions=3)
    program.send(Confluent(cluster.bootstrap), topic)
    program.compare(Confluent(cluster.bootstrap), topic)
    with pytest.raises(DifferenceError):
        program.compare(Lying(cluster.bootstrap, lie), topic)
