"""Runs Strandline with a bucket, reads its tiering counters, and waits until only the tail of a topic is local."""

import json
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from tests.real import processes
from tests.real.clients.load import LoadError
from tests.real.servers.buckets import Bucket
from tests.real.systems import HOST, Strandline
from tests.real.urls import read_url

HTTP_ABOVE = 1000
_CREATE_TIMEOUT_S = 30.0
_WAIT_S = 300.0
_POLL_S = 0.1
_REST_S, _REST_SHARE = 1.0, 0.1
_CONFIG = {"log_retention_check_interval_ms": "200"}
_STAYS = {"retention.ms": "-1"}
TIERED = {**_STAYS, "remote.storage.enable": "true", "local.retention.bytes": "1"}
"""Topic settings with which every sealed segment is uploaded and then immediately deleted locally."""


class TieredBroker(Strandline):
    """`strandline dev` with a bucket of its own."""

    def __init__(
        self,
        directory: Path,
        bucket: Bucket,
        *,
        flush: str = "Replicated",
        brokers: int = 1,
        config: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(
            directory, flush, {**_CONFIG, **(config or {})}, brokers=brokers, options=bucket.options()
        )

    @property
    def all_bootstrap(self) -> str:
        """`host:port,...` of all brokers."""
        return ",".join(f"{HOST}:{self.port + broker}" for broker in range(self.brokers))

    def _answers(self) -> bool:
        """Also wait for the HTTP port, which brokers open slightly later."""
        if not super()._answers():
            return False
        try:
            return all(bool(self._get(broker, "/readyz")) for broker in range(self.brokers))
        except OSError:
            return False

    def create(self, topic: str, partitions: int, config: Mapping[str, str], *, replicas: int = 1) -> None:
        """Create a topic and wait until every replica is in sync and can be written. Raises LoadError."""
        admin = AdminClient({"bootstrap.servers": self.all_bootstrap, "log_level": 0})
        wanted = NewTopic(topic, partitions, replicas, config=dict(config))
        try:
            admin.create_topics([wanted])[topic].result(_CREATE_TIMEOUT_S)
        except KafkaException as refused:
            raise LoadError(f"{topic} was not created: {refused}") from refused

        def led() -> bool:
            rows = self.led(topic)
            return len(rows) == partitions and all(len(row["isr"]) == replicas for row in rows.values())

        self.wait_until(led, f"{topic} has leaders")

    def rows(self, topic: str, broker: int = 0) -> dict[int, dict[str, Any]]:
        """Return a broker's reports for its partitions of a topic."""
        answer = json.loads(self._get(broker, f"/v1/partitions?topic={topic}"))
        return {row["partition"]: row for row in answer["partitions"]}

    def led(self, topic: str) -> dict[int, dict[str, Any]]:
        """Return the leaders' reports for the partitions of a topic. `broker` identifies the leader in each."""
        return {
            partition: {**row, "broker": broker}
            for broker in range(self.brokers)
            for partition, row in self.rows(topic, broker).items()
            if row["role"] == "leader"
        }

    def counter(self, name: str, labels: str = "", broker: int = 0) -> float:
        """Return the sum of a metric over the series that match `labels`, such as `kind="get"`."""
        total = 0.0
        for line in self._get(broker, "/metrics").decode().splitlines():
            full, _, value = line.rpartition(" ")
            found, _, shown = full.partition("{")
            if found == name and labels in shown:
                total += float(value)
        return total

    def requests(self, kind: str, broker: int = 0) -> float:
        """Return the number of bucket requests of one kind: put, get, list or delete."""
        return self.counter("strandline_tier_requests_total", f'kind="{kind}"', broker)

    def log_files(self, topic: str, broker: int = 0) -> list[Path]:
        """Return the segment files of a topic on a broker's disk."""
        return sorted((self._data / f"broker-{broker}" / "data").glob(f"{topic}-*/*.log"))

    def await_tail_only(self, topic: str, partitions: int, broker: int = 0) -> None:
        """Wait until all sealed segments are uploaded and deleted locally. Raises LoadError."""
        self.wait_until(
            lambda: (
                len(self.log_files(topic, broker)) == partitions
                and self.counter("strandline_tier_uploads_under_way", broker=broker) == 0
            ),
            f"{topic} is in the bucket but for its tail",
        )

    def await_manifests(self, topic: str, partitions: int) -> dict[int, int]:
        """Wait until the leader can read the bucket, and return the local start offset of each partition."""

        def loaded() -> bool:
            rows = self.rows(topic)
            return len(rows) == partitions and all(
                row.get("tier", {}).get("remoteEndOffset", -1) >= 0 for row in rows.values()
            )

        self.wait_until(loaded, f"the manifests of {topic} are loaded")
        return {partition: row["localLogStartOffset"] for partition, row in self.rows(topic).items()}

    def settle(self) -> None:
        """Wait until the brokers are idle, so that their startup work is not measured. Raises LoadError."""

        def at_rest() -> bool:
            before = processes.cpu_s(self.broker_pids())
            time.sleep(_REST_S)
            return processes.cpu_s(self.broker_pids()) - before < _REST_SHARE * _REST_S * self.brokers

        self.wait_until(at_rest, "the brokers rest", timeout_s=30.0)

    def wait_until(self, condition: Callable[[], bool], what: str, timeout_s: float = _WAIT_S) -> None:
        """Poll until the condition is true. Raises LoadError."""
        deadline = time.monotonic() + timeout_s
        while not condition():
            self.check()
            if time.monotonic() > deadline:
                raise LoadError(f"not within {timeout_s} s: {what}\n{self.tail()}")
            time.sleep(_POLL_S)

    def _get(self, broker: int, path: str) -> bytes:
        return read_url(f"http://{HOST}:{self.port + broker + HTTP_ABOVE}{path}")
