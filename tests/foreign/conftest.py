"""Runs kcat and Apache Kafka's command-line tools against a running broker.

`pytest tests/foreign -m foreign` starts `strandline dev` with one broker. STRANDLINE_FOREIGN_SYSTEM=kafka starts Apache
Kafka instead, to validate the tests, and STRANDLINE_BOOTSTRAP=host:port uses a running cluster. FOREIGN_FACTOR=3 selects
three brokers and three replicas. `-rP` shows each program's output. Without `-m foreign`, the test modules are not
imported.
"""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from benchmarks.clusters import Cluster as ThreeBrokers
    from tests.foreign.cluster import Cluster

REPOSITORY = Path(__file__).resolve().parents[2]
SMALL_INTERNAL_TOPICS = {"offsets.topic.num.partitions": "3", "transaction.state.log.num.partitions": "3"}


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "foreign: needs kcat, Java, Maven or a running cluster")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if "foreign" not in (config.getoption("-m") or ""):
        return True
    if str(REPOSITORY) not in sys.path:  # for `benchmarks` and `examples`, which are not installed
        sys.path.insert(0, str(REPOSITORY))
    with warnings.catch_warnings():  # kafka-python's own, on import
        warnings.simplefilter("ignore", DeprecationWarning)
        import kafka  # type: ignore[import-untyped]  # noqa: F401
    return None


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    """The cluster under test, with topics full of real data on request."""
    from benchmarks.systems import Broker, Kafka, Strandline
    from tests.foreign.cluster import Cluster

    if bootstrap := os.environ.get("STRANDLINE_BOOTSTRAP"):
        yield Cluster(bootstrap, None)
        return
    factor = int(os.environ.get("FOREIGN_FACTOR", "1"))
    config = {
        **SMALL_INTERNAL_TOPICS,
        "default.replication.factor": str(factor),
        "min.insync.replicas": str(max(1, factor - 1)),
    }
    cache = REPOSITORY / ".cache"
    cache.mkdir(exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix="foreign-", dir=cache))
    kafka = os.environ.get("STRANDLINE_FOREIGN_SYSTEM") == "kafka"
    broker: Broker = Kafka(directory) if kafka else Strandline(directory, brokers=factor, config=config)
    try:
        broker.prepare()
        broker.start()
        before = broker.broker_pids()
        yield Cluster(broker.bootstrap, broker, factor)
        broker.check()
        assert broker.broker_pids()[0] == before[0], f"the broker restarted: {broker.tail()}"
    finally:
        broker.stop()
        shutil.rmtree(directory, ignore_errors=True)


@pytest.fixture(scope="session")
def three_brokers() -> Iterator[ThreeBrokers]:
    """Three brokers that tests may kill, three replicas of every topic."""
    from benchmarks.clusters import KafkaCluster, StrandlineCluster

    if os.environ.get("STRANDLINE_BOOTSTRAP"):
        pytest.skip("needs brokers that may be killed")
    cache = REPOSITORY / ".cache"
    cache.mkdir(exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix="foreign-three-", dir=cache))
    config = {**SMALL_INTERNAL_TOPICS, "default.replication.factor": "3", "min.insync.replicas": "2"}
    kafka = os.environ.get("STRANDLINE_FOREIGN_SYSTEM") == "kafka"
    for name, value in {"session.timeout.ms": "8000", "heartbeat.interval.ms": "1000"}.items():
        if kafka:
            config |= {f"group.consumer.{name}": value, f"group.consumer.min.{name}": value}
        else:
            config[f"group_consumer_{name.replace('.', '_')}"] = value
    brokers: ThreeBrokers = (
        KafkaCluster(directory, "Kafka", config)
        if kafka
        else StrandlineCluster(directory, "Strandline", "Fsync", config)
    )
    try:
        brokers.start()
        yield brokers
    finally:
        brokers.discard()
        shutil.rmtree(directory, ignore_errors=True)
