"""The bootstrap Services lead to unready brokers only while no broker is ready."""

import asyncio

import pytest
from tests.harness.operator.clusters.bench import PODS, ROOT, Bench, bench
from tests.harness.operator.clusters.pods import pod
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.model import CLUSTER
from strandline_operator.controller.world import ANNOTATION_PAUSED

LISTENERS = [{"name": "PLAIN", "port": 9092}, {"name": "OUTSIDE", "port": 9094, "type": "NodePort"}]
ALWAYS = {"demo-brokers", "demo-broker-0-outside", "demo-broker-1-outside"}
BOOTSTRAP = {"demo-bootstrap", "demo-bootstrap-outside"}


async def set_pod(b: Bench, broker_id: int, *, ready: bool, started: bool = True) -> None:
    broker = pod(broker_id, conditions=[{"type": "Ready", "status": str(ready)}])
    broker["status"]["containerStatuses"][0]["started"] = started
    await b.api.put(f"{PODS}/demo-broker-{broker_id}", broker)
    await asyncio.sleep(0.5)


def publishing_unready(b: Bench) -> set[str]:
    return {name for name in ALWAYS | BOOTSTRAP if b.service(name)["spec"].get("publishNotReadyAddresses")}


@pytest.mark.parametrize("annotations", [{}, {ANNOTATION_PAUSED: "true"}], ids=["running", "paused"])
@run_with(run_with_virtual_threads)
async def test_unready_brokers_get_clients_only_while_none_is_ready(annotations: dict[str, str]) -> None:
    async with bench(listeners=LISTENERS) as b:
        await b.until(lambda: ROOT in b.api.objects)
        uid = (await b.store.get(CLUSTER, "demo"))["metadata"]["uid"]
        annotate = {"op": "add", "path": "/metadata/annotations", "value": annotations}
        await b.store.patch_if(CLUSTER, "demo", uid=uid, tests=[], operations=[annotate])
        await set_pod(b, 0, ready=False, started=False)
        assert publishing_unready(b) == ALWAYS
        await set_pod(b, 0, ready=True)
        await set_pod(b, 1, ready=False)
        assert publishing_unready(b) == ALWAYS
        await set_pod(b, 0, ready=False)
        assert publishing_unready(b) == ALWAYS | BOOTSTRAP
        await set_pod(b, 1, ready=True)
        assert publishing_unready(b) == ALWAYS
