"""Runs kcat and Apache Kafka's command-line tools against a running broker.

`pytest tests/foreign -m foreign` starts `strandline dev` with one broker. STRANDLINE_FOREIGN_SYSTEM=kafka starts Apache
Kafka instead, to validate the tests, and STRANDLINE_BOOTSTRAP=host:port uses a running cluster. FOREIGN_FACTOR=3 selects
three brokers and three replicas. `-rP` shows each program's output. Without `-m foreign`, the test modules are not
imported.
"""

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
    from tests.foreign.cluster import Cluster
    from tests.real.clusters import Cluster as ThreeBrokers

REPOSITORY = Path(__file__).resolve().parents[2]
SMALL_INTERNAL_TOPICS = {
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
    "share.coordinator.state.topic.num.partitions": "3",
}
SHORT_GROUP_TIMES_MS = {
    "consumer": {"session.timeout.ms": 8_000, "heartbeat.interval.ms": 1_000},
    "share": {"session.timeout.ms": 8_000, "heartbeat.interval.ms": 500, "record.lock.duration.ms": 4_000},
}


def group_settings(*, kafka: bool) -> dict[str, str]:
    """Return the broker settings for short group timeouts. Kafka also needs its lower limits changed."""
    return {
        f"group.{kind}.{prefix}{name}": str(value)
        for kind, times_ms in SHORT_GROUP_TIMES_MS.items()
        for name, value in times_ms.items()
        for prefix in (("", "min.") if kafka else ("",))
    }


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "foreign: needs kcat, Java, Maven or a running cluster")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if "foreign" not in (config.getoption("-m") or ""):
        return True
    if str(REPOSITORY) not in sys.path:  # for `examples`, which is not installed
        sys.path.insert(0, str(REPOSITORY))
    with warnings.catch_warnings():  # kafka-python's own, on import
        warnings.simplefilter("ignore", DeprecationWarning)
        import kafka  # type: ignore[import-untyped]  # noqa: F401
    return None


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    """The cluster under test, with topics full of real data on request."""
    from tests.foreign.cluster import Cluster
    from tests.real.systems import Broker, Kafka, Strandline

    if bootstrap := os.environ.get("STRANDLINE_BOOTSTRAP"):
        yield Cluster(bootstrap, None)
        return
    factor = int(os.environ.get("FOREIGN_FACTOR", "1"))
    kafka = os.environ.get("STRANDLINE_FOREIGN_SYSTEM") == "kafka"
    config = {
        **SMALL_INTERNAL_TOPICS,
        **group_settings(kafka=False),
        "default.replication.factor": str(factor),
        "min.insync.replicas": str(max(1, factor - 1)),
    }
    cache = REPOSITORY / ".cache"
    cache.mkdir(exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix="foreign-", dir=cache))
    broker: Broker = (
        Kafka(directory, config=group_settings(kafka=True))
        if kafka
        else Strandline(directory, brokers=factor, config=config)
    )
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
    from tests.real.clusters import KafkaCluster, StrandlineCluster

    if os.environ.get("STRANDLINE_BOOTSTRAP"):
        pytest.skip("needs brokers that may be killed")
    cache = REPOSITORY / ".cache"
    cache.mkdir(exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix="foreign-three-", dir=cache))
    kafka = os.environ.get("STRANDLINE_FOREIGN_SYSTEM") == "kafka"
    config = {
        **SMALL_INTERNAL_TOPICS,
        **group_settings(kafka=kafka),
        "default.replication.factor": "3",
        "min.insync.replicas": "2",
        "log.cleaner.backoff.ms": "2000",
        "log.retention.check.interval.ms": "2000",
    }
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
