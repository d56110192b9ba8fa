"""One Mirror or Table named `move`, its controller, and a clock that the test advances."""

import random

from tests.harness.open_cluster import opened
from tests.harness.operator.kubernetes.builders import SETTINGS
from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.model import CLUSTER, new_object
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.validation.quantity import format_time
from strandline_operator.controller.runtime.work_queue import Key
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.monitoring.metrics import OperatorMetrics

CORE = "/api/v1/namespaces/shop"
RUNNING = {"conditions": [{"type": "Ready", "status": "True"}]}


class Stage:
    def __init__(self, controller_class, usual_report):
        self._controller_class, self._usual_report = controller_class, usual_report
        self.worker, self.kind = controller_class.worker, controller_class.worker.kind
        self.api, self.store, self.now_s = FakeApi(), SqliteStore(":memory:"), 1_700_000_000
        self.restart_operator()

    def restart_operator(self, settings=SETTINGS):
        self.controller = self._controller_class(
            KubernetesClient(self.api),
            lambda _: self.store,
            settings,
            random.Random(1),
            monotonic=lambda: self.now_s,
            now_ms=lambda: self.now_s * 1000,
        )

    async def patch(self, kind, name, path, value):
        uid = (await self.store.get(kind, name))["metadata"]["uid"]
        operations = [{"op": "add", "path": path, "value": value}]
        subresource = "status" if path.startswith("/status") else None
        await self.store.patch_if(
            kind, name, uid=uid, tests=[], operations=operations, subresource=subresource
        )

    async def add_cluster(self, **spec):
        await self.store.create(CLUSTER, new_object(CLUSTER, "demo", opened(spec)))
        await self.patch(CLUSTER, "demo", "/status", {"clusterId": "id"})

    async def add_secret(self):
        await self.api.put(f"{CORE}/secrets/old", {"metadata": {"name": "old"}})

    async def set_pod(self, status):
        metadata = {"name": "pod", "labels": {f"strandline.io/{self.worker.component}": "move"}}
        await self.api.put(f"{CORE}/pods/pod", {"metadata": metadata, "status": status})

    async def report(self, **fields):
        report = {"observedGeneration": 1, "observedAt": format_time(self.now_s * 1000)}
        await self.patch(
            self.kind, "move", f"/status/{self.worker.role}", report | self._usual_report | fields
        )

    async def start(self):
        await self.add_cluster()
        await self.add_secret()
        assert await self.ready() == ("False", "PodsNotRunning")
        await self.set_pod(RUNNING)
        assert await self.ready() == ("False", "Creating")
        await self.report()
        assert await self.ready() == ("True", "Ready")

    async def ready(self):
        assert not (await self.controller.reconcile(Key(self.kind, "shop", "move"))).retry
        self.status = (await self.store.get(self.kind, "move"))["status"]
        self.conditions = {entry["type"]: entry for entry in self.status["conditions"]}
        return self.conditions["Ready"]["status"], self.conditions["Ready"]["reason"]

    def metric(self, name, **labels):
        metrics = OperatorMetrics()
        getattr(metrics, f"track_{self.worker.component}s")(self.controller.observed)
        labels |= {"cluster_namespace": "shop", "cluster_name": "demo", "name": "move"}
        return metrics.registry.get_sample_value(f"strandline_operator_{name}", labels)


def staging(controller_class, spec, usual_report):
    """Return a decorator that turns a scenario into a test with its own stage. The spec's Secret is named `old`."""

    def staged(scenario):
        async def run():
            stage = Stage(controller_class, usual_report)
            await stage.store.create(stage.kind, new_object(stage.kind, "move", spec))
            try:
                await scenario(stage)
            finally:
                await stage.store.close()

        def test():
            run_with_virtual_threads(run())

        test.__doc__ = scenario.__doc__
        return test

    return staged
