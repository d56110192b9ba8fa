"""A User that was stored before the CRD rejected its values can still be edited, reported on and deleted."""

import asyncio
import contextlib
import itertools

import orjson
import pytest
from tests.harness.operator.rule_cases import STORED_INVALID_USER
from tests.real.servers.kubernetes_api import DEFINITIONS, install_definitions, open_api
from tests.virtual.async_plugin import run_with

from strandline_cluster.model import USER
from strandline_cluster.stores.kubernetes_store import KubernetesStore
from strandline_cluster.stores.store import Invalid, Unavailable

pytestmark = pytest.mark.kubernetes
SPEC = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties"
FIELDS = ("authorization/properties/acls", "quotas/properties/controllerMutationRate")


async def store_without_the_rules(api, store):
    removals = [{"op": "remove", "path": f"{SPEC}/{field}/x-kubernetes-validations"} for field in FIELDS]
    path = f"{DEFINITIONS}/users.strandline.io"
    await api.request("PATCH", path, body=orjson.dumps(removals), content_type="application/json-patch+json")
    try:
        while (
            True
        ):  # the API server loads a changed CRD asynchronously, and responds with 503 while it switches
            with contextlib.suppress(Invalid, Unavailable):
                return await store.create(USER, STORED_INVALID_USER)
            await asyncio.sleep(0.1)
    finally:
        await install_definitions(api)


async def wait_for_the_rules(store):
    for number in itertools.count():
        try:
            with contextlib.suppress(Unavailable):
                await store.create(USER, {**STORED_INVALID_USER, "metadata": {"name": f"probe-{number}"}})
        except Invalid:
            return
        await asyncio.sleep(0.1)


@run_with(asyncio.run)
async def test_a_stored_user_with_invalid_values_stays_editable(kubeconfig, namespace):
    async with contextlib.AsyncExitStack() as stack, asyncio.timeout(120):
        api = open_api(kubeconfig)
        stack.push_async_callback(api.close)
        store = KubernetesStore(api, namespace)
        uid = (await store_without_the_rules(api, store))["metadata"]["uid"]
        await wait_for_the_rules(store)
        for path, value, subresource in (
            ("/spec/quotas/producerByteRate", 1024, None),
            ("/status", {"username": "alice"}, "status"),
        ):
            operations = [{"op": "add", "path": path, "value": value}]
            await store.patch_if(
                USER, "alice", uid=uid, tests=[], operations=operations, subresource=subresource
            )
        await store.delete_if(USER, "alice", uid=uid)
