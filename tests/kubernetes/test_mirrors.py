"""The API server accepts a Mirror's objects and its whole status, and the copier's Role allows nothing else."""

import asyncio
import contextlib
import random

import orjson
import pytest
from tests.harness.kubernetes.accounts import as_account
from tests.harness.mirror.mirror_reports import FULL_STATUS
from tests.harness.open_cluster import opened
from tests.harness.operator.kubernetes.builders import SETTINGS
from tests.real.servers.kubernetes_api import MERGE_PATCH, add, open_api, post, when_served
from tests.virtual.async_plugin import run_with

from strandline_cluster.model import CLUSTER, MIRROR, SECRET, new_object, new_secret
from strandline_cluster.stores.kubernetes_api import Denied
from strandline_cluster.stores.kubernetes_store import KubernetesStore
from strandline_cluster.stores.store import Invalid
from strandline_operator.controller.runtime.work_queue import Key
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.workers.mirrors import Mirrors
from strandline_workers.mirror.resource import request_promotion
from strandline_workers.mirror.resource_report import build_report
from strandline_workers.mirror.spec import MirrorSpec, Selector

pytestmark = pytest.mark.kubernetes

SPEC = {"clusterRef": {"name": "demo"}, "source": {"secretName": "old"}, "topics": [{"prefix": ""}]}


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"topics": [{"name": "a", "prefix": "b"}]}, "either name or prefix"),
        ({"promote": [{"force": True}]}, "either name or prefix"),
        ({"topics": [{"prefix": "shop.*"}]}, "should match"),
        ({"target": {"secretName": "old"}}, "the same Secret"),
    ],
)
@run_with(asyncio.run)
async def test_an_invalid_mirror_is_rejected(kubeconfig, namespace, change, message):
    store = KubernetesStore(open_api(kubeconfig), namespace)
    with pytest.raises(Invalid, match=message):
        await store.create(MIRROR, new_object(MIRROR, "move", SPEC | change))
    await store.close()


def test_the_objects_are_stable_and_the_copier_can_only_report(kubeconfig, namespace, caplog):
    async def scenario(stack):
        api = open_api(kubeconfig)
        stack.push_async_callback(api.close)
        store, client = KubernetesStore(api, namespace), KubernetesClient(api)
        labels = orjson.dumps({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}})
        await api.request("PATCH", f"/api/v1/namespaces/{namespace}", body=labels, content_type=MERGE_PATCH)
        await add(
            store,
            await store.create(CLUSTER, new_object(CLUSTER, "demo", opened({}))),
            "/status",
            {"clusterId": "id"},
        )
        await store.create(SECRET, new_secret("old", {}))
        mirror = await store.create(MIRROR, new_object(MIRROR, "move", SPEC))
        other = await store.create(MIRROR, new_object(MIRROR, "other", SPEC))
        mirrors, key = (
            Mirrors(client, lambda _: store, SETTINGS, random.Random(1)),
            Key(MIRROR, namespace, "move"),
        )
        with caplog.at_level("INFO"):
            for _ in range(2):
                assert not (await mirrors.reconcile(key)).retry
        assert caplog.text.count("applied ") == 5, "the second pass writes nothing"
        template = (await client.get("Deployment", namespace, "move-mirror"))["spec"]["template"]
        await post(
            api, f"/api/v1/namespaces/{namespace}/pods?dryRun=All", template | {"metadata": {"name": "p"}}
        )

        async with as_account(api, namespace, "move-mirror") as own_api:
            own = KubernetesStore(own_api, namespace)
            report = build_report(FULL_STATUS, MirrorSpec.from_manifest(mirror), 1, 3)
            await when_served(lambda: add(own, mirror, "/status/copier", report))
            assert (await own.get(MIRROR, "move"))["status"]["copier"] == report
            for forbidden in (
                lambda: own.get(MIRROR, "other"),
                lambda: own.get(SECRET, "old"),
                lambda: own.get(CLUSTER, "demo"),
                lambda: add(own, other, "/status", {}),
                lambda: add(own, mirror, "/spec/acls", True),
            ):
                with pytest.raises(Denied):
                    await forbidden()
        assert await request_promotion(store, mirror, [Selector("shop.", True, True)]) == 2
        assert not (await mirrors.reconcile(key)).retry
        status = (await store.get(MIRROR, "move"))["status"]
        assert (status["observedGeneration"], status["copier"]) == (2, report)

    async def run():
        async with contextlib.AsyncExitStack() as stack:
            await scenario(stack)

    asyncio.run(run())
