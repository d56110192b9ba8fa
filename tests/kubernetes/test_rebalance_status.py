"""The API server stores the whole status of a planned Rebalance, which `kubectl wait` reads."""

import asyncio

import pytest
from tests.harness.operator.trace_harness import Trace
from tests.real.servers.kubernetes_api import open_api
from tests.virtual.async_plugin import run_with

from strandline_cluster.model import REBALANCE, new_object
from strandline_cluster.stores.kubernetes_store import KubernetesStore

pytestmark = pytest.mark.kubernetes

COMMANDS = (
    "cluster replicas=2",
    "broker 0 running",
    "broker 1 running",
    "topic orders partitions=2",
    "settle quietly",
    "rebalance preview leaving=1",
    "settle quietly",
)


@run_with(asyncio.run)
async def test_the_status_of_a_dry_run_is_stored_unchanged(kubeconfig: str, namespace: str) -> None:
    trace, api = Trace(), open_api(kubeconfig)
    try:
        for command in COMMANDS:
            await trace.run(command)
        planned = await trace.store.get(REBALANCE, "preview")
        store = KubernetesStore(api, namespace)
        uid = (await store.create(REBALANCE, new_object(REBALANCE, "preview", planned["spec"])))["metadata"][
            "uid"
        ]
        operations = [{"op": "add", "path": "/status", "value": planned["status"]}]
        await store.patch_if(
            REBALANCE, "preview", uid=uid, tests=[], operations=operations, subresource="status"
        )
        status = (await store.get(REBALANCE, "preview"))["status"]
        assert status == planned["status"]
        assert (status["conditions"][0]["type"], status["conditions"][0]["status"]) == ("Ready", "True")
    finally:
        await trace.store.close()
        await api.close()
