"""A Table with the real writer and a broker: in its pod, in a tenant's Deployment, and in `strandline dev`."""

import asyncio
import contextlib
import json
import subprocess

import pytest
import yaml
from confluent_kafka import Producer
from tests.harness.cli import commands
from tests.harness.manual.pages import ROOT
from tests.harness.table.tables import NAME, Lake
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import HANG_TIMEOUT_S, wait_for

from strandline_cluster.model import TABLE, new_object
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_operator.kubernetes.settings import OperatorSettings
from strandline_operator.workers.tables import writer_image
from strandline_workers.table.pod import Connections, TablePod

SPEC = {"clusterRef": {"name": "demo"}, "topic": "shop.orders", "table": NAME, "values": {"format": "text"}}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with DevCluster(tmp_path_factory.mktemp("table"), internal_partitions=1) as made:
        commands.strandline(
            "topics", "create", "shop.orders", "--server", made.bootstrap, folder=made.data_dir
        )
        producer = Producer({"bootstrap.servers": made.bootstrap})
        producer.produce("shop.orders", b"tide")
        assert producer.flush(HANG_TIMEOUT_S) == 0
        del producer
        yield made


def mount(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def properties_text(lake):
    return "".join(f"{name}={value}\n" for name, value in lake.properties.items())


def test_the_pod_reports_a_wrong_warehouse_a_missing_secret_and_its_rows(cluster, tmp_path, monkeypatch):
    lake, secrets = Lake(tmp_path), tmp_path / "secrets"
    monkeypatch.setattr(Connections, "_catalog", lambda _: lake.properties)  # A pod rejects SQLite.

    async def report_with(store, holds):
        async with asyncio.timeout(HANG_TIMEOUT_S):
            while True:
                report = (await store.get(TABLE, "orders"))["status"].get("writer")
                if report and holds(report):
                    return report
                await asyncio.sleep(0.02)

    def has_reason(reason):
        return lambda report: reason in [entry["reason"] for entry in report["findings"]]

    async def scenario():
        store = SqliteStore(":memory:")
        uid = (await store.create(TABLE, new_object(TABLE, "orders", SPEC)))["metadata"]["uid"]
        operations = [{"op": "add", "path": "/status", "value": {}}]
        await store.patch_if(TABLE, "orders", uid=uid, tests=[], operations=operations, subresource="status")

        @contextlib.asynccontextmanager
        async def pod(reserved_location):
            connections = Connections(secrets, reserved_location=reserved_location)
            task = asyncio.create_task(TablePod(store, "orders", uid, connections, poll_s=0.02).run())
            try:
                yield
            finally:
                task.cancel()
                await asyncio.wait([task])

        async with pod(f"file://{tmp_path}"):
            assert (await report_with(store, has_reason("WarehouseNotAllowed")))["phase"] == "Stalled"
        async with pod("s3://records"):
            report = await report_with(store, lambda report: "tiered storage" not in str(report["findings"]))
            assert "lost with the writer's pod" in report["findings"][0]["message"]
        monkeypatch.setattr("strandline_workers.table.iceberg_table._is_local", lambda _: False)
        async with pod("s3://records"):
            report = await report_with(store, has_reason("SourceUnavailable"))
            assert "has no key client.properties" in report["findings"][0]["message"]
            mount(secrets / "source" / "client.properties", f"bootstrap.servers={cluster.bootstrap}")
            report = await report_with(store, lambda report: report["phase"] == "Writing" and report["rows"])
        assert (report["rows"], report["errorRows"], report["lag"]) == (1, 0, 0)
        await store.close()

    monkeypatch.setattr("strandline_workers.pod.REPORT_INTERVAL_S", 0)
    asyncio.run(scenario())
    assert lake.rows("value") == ["tide"]


def test_the_deployment_for_tenants_writes_the_table(cluster, tmp_path):
    _, settings, deployment = yaml.safe_load_all(
        (ROOT / "manifests/integrations/table/deployment.yaml").read_text()
    )
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    paths = {entry["name"]: tmp_path / entry["mountPath"][1:] for entry in container["volumeMounts"]}
    lake = Lake(tmp_path)
    mount(paths["table"] / "table.yaml", settings["data"]["table.yaml"])
    mount(paths["source"] / "client.properties", f"bootstrap.servers={cluster.bootstrap}")
    mount(paths["catalog"] / "catalog.properties", properties_text(lake))
    words = [word.replace("/etc/", f"{tmp_path}/etc/") for word in container["args"]]
    commands.strandline(*words, "--once", folder=tmp_path)
    assert lake.rows("value") == ["tide"]


def test_dev_stores_a_table_and_names_the_command_that_runs_it(cluster, tmp_path):
    def strandline(*words):
        return commands.strandline(*words, "--data-dir", str(cluster.data_dir), folder=tmp_path)

    (tmp_path / "orders.yaml").write_text(json.dumps(new_object(TABLE, "orders", SPEC)))
    strandline("apply", "-f", "orders.yaml")
    wait_for(lambda: "strandline table run" in strandline("describe", "table", "orders"))
    assert "orders" in strandline("get", "tables")
    strandline("delete", "table", "orders")
    assert "orders" not in strandline("get", "tables")


def test_make_builds_the_image_that_the_operator_expects():
    for image in (OperatorSettings().image, "registry:5000/strandline"):
        command = ["make", "--dry-run", "image-iceberg", f"IMAGE={image}"]
        printed = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
        assert f"--target iceberg --tag {writer_image(OperatorSettings(image=image))} ." in printed
