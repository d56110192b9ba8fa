"""The controller and the resource loop of one Cluster, with an API server in memory."""

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Callable
from typing import Any, cast

from tests.harness.open_cluster import opened
from tests.harness.operator.kubernetes.builders import SETTINGS
from tests.harness.operator.kubernetes.fake_api import FakeApi

from strandline_cluster.model import CLUSTER, Object, new_object
from strandline_cluster.stores.kubernetes_api import KubernetesApi
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_operator.clusters.resources import ResourceLoop
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.config_maps import mounted_config
from strandline_operator.kubernetes.settings import OperatorSettings

ROOT = "/apis/apps/v1/namespaces/shop/statefulsets/demo-broker"
SERVICES = "/api/v1/namespaces/shop/services"
PODS = "/api/v1/namespaces/shop/pods"


class Bench:
    def __init__(self, settings: OperatorSettings = SETTINGS) -> None:
        self.api = FakeApi()
        self.store = SqliteStore(":memory:")
        self.now = 100.0
        self.notices: list[Notice] = []
        self.controller = Controller(
            self.store,
            "demo",
            monotonic=lambda: self.now,
            now_ms=lambda: 1_700_000_000_000,
            hooks=Hooks(notify=self.notices.append),
            rng=random.Random(7),
        )
        self.loop = ResourceLoop(
            KubernetesClient(cast(KubernetesApi, self.api)),
            self.controller,
            "shop",
            "demo",
            settings,
            notify=self.notices.append,
            rng=random.Random(7),
        )

    async def until(self, condition: Callable[[], object]) -> None:
        async with asyncio.timeout(10):
            while not condition():
                await asyncio.sleep(0.005)

    async def until_said(self, condition: str, text: str) -> None:
        """Advance the clock while waiting, because status updates that change only a message are rate-limited."""

        def said() -> bool:
            self.now += 1
            return text in self.conditions().get(condition, "")

        await self.until(said)

    async def respec(self, **spec: Any) -> None:
        old = await self.store.get(CLUSTER, "demo")
        operations = [{"op": "replace", "path": "/spec", "value": opened({**old["spec"], **spec})}]
        await self.store.patch_if(
            CLUSTER, "demo", uid=old["metadata"]["uid"], tests=[], operations=operations
        )

    def conditions(self) -> dict[str, str]:
        cluster = self.controller.view.cluster
        found = cluster.status.get("conditions", ()) if cluster is not None else ()
        return {one["type"]: one["message"] for one in found if one["status"] == "True"}

    def broker_config(self) -> str:
        """Return the configuration that a new pod would read."""
        name = mounted_config(self.api.objects[ROOT]["spec"]["template"])
        text: str = self.api.objects[f"/api/v1/namespaces/shop/configmaps/{name}"]["data"]["broker.yaml"]
        return text

    def service(self, name: str) -> Object:
        return self.api.objects[f"{SERVICES}/{name}"]


@contextlib.asynccontextmanager
async def bench(settings: OperatorSettings = SETTINGS, /, **spec: Any) -> AsyncIterator[Bench]:
    b = Bench(settings)
    await b.store.create(CLUSTER, new_object(CLUSTER, "demo", opened({"replicas": 2, **spec})))
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(work()) for work in (b.controller.run, b.loop.run, b.loop.pods.run)]
        try:
            yield b
        finally:
            for task in tasks:
                task.cancel()
    await b.store.close()
