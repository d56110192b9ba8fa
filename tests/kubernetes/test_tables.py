"""The API server validates a Table, accepts its objects and its whole status, and the writer's Role allows nothing else."""

import asyncio
import contextlib
import os
import random
import sys
from pathlib import Path

import pytest
import yaml
from tests.harness.kubernetes.accounts import as_account
from tests.harness.open_cluster import opened
from tests.harness.operator.kubernetes.builders import SETTINGS
from tests.real.servers.kubernetes_api import add, open_api, when_served
from tests.virtual.async_plugin import run_with

from strandline_cluster.model import CLUSTER, SECRET, TABLE, new_object, new_secret
from strandline_cluster.model.table import OpenTransaction, TableSpec, TableStatus
from strandline_cluster.stores.kubernetes_api import Denied
from strandline_cluster.stores.kubernetes_store import KubernetesStore
from strandline_cluster.stores.store import Invalid
from strandline_operator.controller.runtime.work_queue import Key
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.workers.tables import Tables
from strandline_workers.table.resource_report import Reporter

pytestmark = pytest.mark.kubernetes

SPEC = {
    "clusterRef": {"name": "demo"},
    "topic": "orders",
    "table": "shop.orders",
    "catalog": {"secretName": "lake"},
}
REGISTRY = {"url": "http://registry:8081", "secretName": "lake"}
COLUMNS = [{"name": "id", "type": "long"}]
MISTAKES = (
    ({"table": "orders"}, "should match"),
    ({"values": {"format": "json"}}, "needs the JSON's fields"),
    ({"values": {"format": "text", "columns": COLUMNS}}, "columns needs format json"),
    ({"values": {"format": "text", "schemaRegistry": REGISTRY}}, "either format or schemaRegistry"),
    ({"values": {"schemaRegistry": {"url": "http://user:password@registry"}}}, "should match"),
    ({"acceptedLosses": [{"partition": 0, "firstOffset": 2, "lastOffset": 1}]}, "below firstOffset"),
)


@run_with(asyncio.run)
async def test_an_invalid_table_is_rejected(kubeconfig, namespace):
    store = KubernetesStore(open_api(kubeconfig), namespace)
    for change, message in MISTAKES:
        with pytest.raises(Invalid, match=message):
            await store.create(TABLE, new_object(TABLE, "orders", SPEC | change))
    await store.close()


def test_the_objects_are_stable_and_the_writer_can_only_report(kubeconfig, namespace, caplog):
    async def scenario(stack):
        api = open_api(kubeconfig)
        stack.push_async_callback(api.close)
        store = KubernetesStore(api, namespace)
        cluster = await store.create(CLUSTER, new_object(CLUSTER, "demo", opened({})))
        await add(store, cluster, "/status", {"clusterId": "id"})
        await store.create(SECRET, new_secret("lake", {}))
        spec = SPEC | {"values": {"schemaRegistry": REGISTRY, "columns": COLUMNS}}
        table = await store.create(TABLE, new_object(TABLE, "orders", spec))
        assert TableSpec.from_manifest(table).commit_interval_ms == TableSpec("", "").commit_interval_ms
        await store.create(TABLE, new_object(TABLE, "other", SPEC))
        tables = Tables(KubernetesClient(api), lambda _: store, SETTINGS, random.Random(1))
        with caplog.at_level("INFO"):
            for _ in range(2):
                assert not (await tables.reconcile(Key(TABLE, namespace, "orders"))).retry
        assert caplog.text.count("applied ") == 5, "the second pass writes nothing"

        async with as_account(api, namespace, "orders-table") as own_api:
            own = KubernetesStore(own_api, namespace)
            status = TableStatus(1, 2, 3, 4, (OpenTransaction(0, 5),), warning="denied")
            report = Reporter(1, 1000).observe(status, 0)
            await when_served(lambda: add(own, table, "/status/writer", report))
            assert (await own.get(TABLE, "orders"))["status"]["writer"] == report
            for forbidden in (
                lambda: own.get(TABLE, "other"),
                lambda: own.get(SECRET, "lake"),
                lambda: own.get(CLUSTER, "demo"),
                lambda: add(own, table, "/spec/topic", "salaries"),
            ):
                with pytest.raises(Denied):
                    await forbidden()

    async def run():
        async with contextlib.AsyncExitStack() as stack:
            await scenario(stack)

    asyncio.run(run())


def test_the_command_of_the_pod_reports_a_missing_secret_and_exits_at_sigterm(
    kubeconfig, namespace, tmp_path
):
    config = yaml.safe_load(Path(kubeconfig).read_text())
    for context in config["contexts"]:
        context["context"]["namespace"] = namespace
    (tmp_path / "kubeconfig").write_text(yaml.safe_dump(config))
    environment = os.environ | {"KUBECONFIG": str(tmp_path / "kubeconfig")}

    async def scenario():
        store = KubernetesStore(open_api(kubeconfig), namespace)
        table = await store.create(TABLE, new_object(TABLE, "orders", SPEC))
        await add(store, table, "/status", {"phase": "Pending"})
        words = ["table", "serve", "--name=orders", f"--uid={table['metadata']['uid']}"]
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "strandline_cli", *words, env=environment
        )
        try:
            async with asyncio.timeout(60):
                while not (report := (await store.get(TABLE, "orders"))["status"].get("writer")):
                    await asyncio.sleep(0.2)
        finally:
            process.terminate()
            await process.wait()
            await store.close()
        assert "does not exist, or has no key" in report["findings"][0]["message"]
        assert process.returncode == 0

    asyncio.run(scenario())
