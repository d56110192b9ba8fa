"""Suspends and wakes the Cluster of a `scaling_stage.Stage`."""

import asyncio

from tests.harness.brokers.trio import patch_spec
from tests.harness.operator.clusters.scaling_stage import STEP_S

from strandline_cluster.model import CLUSTER


def conditions(stage, kind=CLUSTER, name="demo"):
    """Return the reason of Ready, and the types of the conditions that are true."""
    found = (stage.server.get(kind, name).get("status") or {}).get("conditions") or ()
    reason = next((one["reason"] for one in found if one["type"] == "Ready"), "")
    return reason, [one["type"] for one in found if one["status"] == "True"]


async def until(holds):
    while not holds():
        await asyncio.sleep(STEP_S)


async def suspend(stage):
    await patch_spec(stage.store, CLUSTER, "demo", "suspended", True)
    await until(lambda: conditions(stage) == ("Suspended", ["Suspended"]) and not stage.pods())


async def wake(stage):
    await patch_spec(stage.store, CLUSTER, "demo", "suspended", False)


async def delete_with_policy(store, name, policy):
    """Delete a Cluster that a finalizer keeps, and return the object."""
    await patch_spec(store, CLUSTER, name, "deletionPolicy", policy)
    uid = (await store.get(CLUSTER, name))["metadata"]["uid"]
    finalizer = {"op": "add", "path": "/metadata/finalizers", "value": ["strandline.io/cluster"]}
    await store.patch_if(CLUSTER, name, uid=uid, tests=[], operations=[finalizer])
    await store.delete_if(CLUSTER, name, uid=uid)
    return await store.get(CLUSTER, name)
