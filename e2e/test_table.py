"""A Table catches up after its pod is deleted and after a leader is killed, and has each acknowledged record once."""

import contextlib
import dataclasses
import importlib.util
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.checks.history import History, Read, check
from tests.crash.kill_load import decode
from tests.real.kafka.kafka_jars import KafkaUnavailableError
from tests.real.servers.iceberg_java import S3Settings, rest_catalog

from e2e.demo import READY_S, Demo
from e2e.environment import ROOT, Environment, Hooks
from e2e.kube import is_ready, wait_for
from e2e.load import Underway

pytestmark = pytest.mark.e2e

NAME, ICEBERG_TABLE = "orders", "shop.orders"
SELECTOR = f"--selector=strandline.io/table={NAME}"
DEFINITION = f"--filename={ROOT / 'crds' / 'tables.yaml'}"


@pytest.fixture
def catalog(environment: Environment, bucket: dict[str, str], tmp_path: Path) -> Iterator[dict[str, str]]:
    """The properties of Iceberg's REST catalog, which runs on this machine and stores its tables in the bucket."""
    if not environment.table_image or not environment.host_address:
        pytest.skip("E2E_TABLE_IMAGE or E2E_HOST_ADDRESS is not set; `make e2e-lab` sets both")
    if importlib.util.find_spec("pyiceberg") is None:
        pytest.skip("this Python lacks the extra `iceberg`, which reads the table")
    s3 = S3Settings(bucket["endpoint"], bucket["access_key"], bucket["secret_key"])
    warehouse = f"s3://{bucket['bucket']}/lake-{uuid.uuid4().hex[:8]}"
    with contextlib.ExitStack() as stack:
        try:
            properties = stack.enter_context(rest_catalog(tmp_path, warehouse, s3, environment.host_address))
        except KafkaUnavailableError as missing:
            pytest.skip(str(missing))
        yield properties


class WrittenTable:
    """The Table of the example Cluster."""

    def __init__(self, demo: Demo) -> None:
        self._demo = demo

    def kubectl(self, *arguments: str) -> str:
        return self._demo.kube.kubectl("--namespace", self._demo.namespace, *arguments)

    def create(self, topic: str, catalog: dict[str, str]) -> None:
        spec = {
            "clusterRef": {"name": self._demo.name},
            "topic": topic,
            "source": {"secretName": "table-source"},
            "catalog": {"secretName": "table-catalog"},
            "table": ICEBERG_TABLE,
            "commitInterval": "3s",
        }
        objects = [
            _secret("table-source", "client.properties", {"bootstrap.servers": self._demo.inside()}),
            _secret("table-catalog", "catalog.properties", catalog),
            {
                "apiVersion": "strandline.io/v1alpha1",
                "kind": "Table",
                "metadata": {"name": NAME},
                "spec": spec,
            },
        ]
        self._demo.kube.with_objects(objects, "apply", "--namespace", self._demo.namespace)

    def delete(self) -> None:
        self.kubectl("delete", "--ignore-not-found", f"table.strandline.io/{NAME}")
        self.kubectl("delete", "--ignore-not-found", "secrets", "table-source", "table-catalog")

    def wait_for_rows(self, count: int) -> dict[str, Any]:
        """Return the status once the Table is ready and reports at least this many rows."""

        def look() -> dict[str, Any]:
            table = self._demo.kube.custom(self._demo.namespace, "tables", NAME) or {}
            status: dict[str, Any] = table.get("status") or {}
            return status if is_ready(table) and status.get("rows", 0) >= count else {}

        try:
            return wait_for(look, READY_S / 2, f"{count} rows in the table", 1.0)
        except AssertionError:
            with contextlib.suppress(AssertionError):  # There may be no pod.
                print(self.kubectl("logs", SELECTOR, "--tail=50"))
            raise
        finally:
            print(self.kubectl("get", "tables.strandline.io", "--output=wide"))


def _secret(name: str, key: str, properties: dict[str, str]) -> dict[str, Any]:
    text = "".join(f"{setting}={value}\n" for setting, value in properties.items())
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": {key: text}}


@pytest.fixture
def table(catalog: dict[str, str], demo: Demo) -> Iterator[WrittenTable]:
    # As after `helm upgrade`, the CRD appears while the operator is running.
    demo.kube.kubectl("delete", "--ignore-not-found", DEFINITION)
    demo.kube.kubectl("apply", "--server-side", DEFINITION)
    demo.kube.kubectl("wait", "--for=condition=Established", DEFINITION)
    written = WrittenTable(demo)
    yield written
    written.delete()


def test_a_table_has_each_record_once_after_its_pod_and_a_leader_fail(
    catalog: dict[str, str], hooks: Hooks, table: WrittenTable, demo: Demo
) -> None:
    with Underway(demo, records_per_s=50) as load:

        def wait_for_new_rows() -> None:
            """Wait for a row of a record that is sent from now on, which only a working writer can commit."""
            sent = len(load.history.sends)
            load.recovery(range(load.partitions), time.monotonic())
            table.wait_for_rows(sent + 1)

        table.create(load.topic, catalog)
        wait_for_new_rows()
        table.kubectl("delete", "pod", SELECTOR)
        wait_for_new_rows()
        leader, partitions = demo.victim(load.topic)
        before = demo.leaderships(load.topic)[partitions[0]]
        hooks("signal", leader.node, leader.container_id, "KILL")
        wait_for(lambda: demo.leaderships(load.topic)[partitions[0]] != before, READY_S, "a new leader")
        wait_for_new_rows()
        demo.wait_until_ready()

    acknowledged = len(load.history.acks)
    status = table.wait_for_rows(acknowledged)
    assert (status["rows"], status["errorRows"], status["lag"]) == (acknowledged, 0, 0)
    table.delete()
    wait_for(
        lambda: not table.kubectl("get", "pods", SELECTOR, "--output=name"), READY_S, "the pod's removal", 1.0
    )
    _check_rows(catalog, load.history)


def _check_rows(catalog: dict[str, str], history: History) -> None:
    """Check the table's rows by the rules for the log itself: no acknowledged record is lost, moved or repeated."""
    from strandline_workers.table.catalog import open_catalog

    with contextlib.closing(open_catalog(catalog)) as opened:
        rows = opened.load_table(ICEBERG_TABLE).scan().to_arrow().to_pylist()
    reads = [Read(row["partition"], row["offset"], decode(row["value"])) for row in rows]
    verdict = check(dataclasses.replace(history, final=reads))
    print(f"the table: {verdict}")
    assert verdict.ok, str(verdict)
    assert verdict.read == verdict.acked > 0
