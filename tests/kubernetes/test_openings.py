"""The real operator of 0.7.0 sets up open Clusters, and this version's operator then changes none of their objects.

In one case, the operator of 0.8.0 runs in between and holds their images.
The API server has no nodes, so the test creates the brokers' pods and Leases. It needs the repository's history.
"""

import asyncio
import contextlib
import os
import subprocess
import sys
from pathlib import Path

import pytest
from tests.real.earlier import checkout, running_from
from tests.real.servers.kubernetes_api import add, open_api
from tests.real.waiting import HANG_TIMEOUT_S
from tests.virtual.async_plugin import run_with

from strandline_cluster.formats import FORMAT_10
from strandline_cluster.model import (
    CLUSTER,
    LEASE,
    MIRROR,
    SECRET,
    TABLE,
    USER,
    BrokerLease,
    new_object,
    new_secret,
)
from strandline_cluster.stores.kubernetes_store import KubernetesStore
from strandline_operator.kubernetes.client import KubernetesClient

pytestmark = pytest.mark.kubernetes

TIMES = dict.fromkeys(("acquire_time", "renew_time"), "2026-01-01T00:00:00.000000Z")
COMMIT, HOLDING_COMMIT = "12eae4a2", "5e1f9ebd"
HELD_IMAGE = "example.org/strandline:0.8.0"
OLD_IMAGE, NEW_IMAGE = "example.org/strandline:0.7.0", "example.org/strandline:2.0.0"
KINDS = (
    *("ConfigMap", "NetworkPolicy", "Service", "StatefulSet", "Pod", "Secret", "Deployment"),
    *("ServiceAccount", "Role", "RoleBinding", "PodDisruptionBudget"),
)
PASSWORDS = {"name": "USERS", "port": 9093, "authentication": {"type": "scram-sha-512"}}
OPEN = {"listeners": [{"name": "PLAIN", "port": 9092, "authentication": {"type": "none"}}]}
NO_ACLS = {"authorization": {"type": "simple", "allowEveryoneIfNoAclFound": True, "superUsers": ["alice"]}}
MONITORED = {"networkPolicy": {"monitoring": [{"namespaceSelector": {}}]}}
# For each Cluster, its spec and the fields that state its openings.
CLUSTERS = {
    "small": ({}, OPEN | MONITORED),
    "asleep": ({"suspended": True}, OPEN | MONITORED),
    "scram": ({"listeners": [PASSWORDS]}, NO_ACLS | MONITORED),
}
WORKERS = {
    MIRROR: {"source": {"secretName": "far"}, "topics": [{"prefix": ""}]},
    TABLE: {"topic": "orders", "table": "shop.orders", "catalog": {"secretName": "far"}},
}
USERS = {"alice": "scram", "bob": "small"}
QUIET_S = 5


@contextlib.contextmanager
def operator(tree, image, kubeconfig, namespace):
    settings = {"IMAGE": image, "NAMESPACE": namespace, "OWN_NAMESPACE": namespace}
    variables = {f"STRANDLINE_OPERATOR_{name}": value for name, value in settings.items()}
    command = [Path(sys.executable).with_name("strandline"), "operator", "--liveness="]
    with running_from(tree):
        process = subprocess.Popen(command, env=os.environ | variables | {"KUBECONFIG": kubeconfig})
    with process:
        try:
            yield
            assert process.poll() is None, "the operator has exited"
        finally:
            process.terminate()


class Site:
    def __init__(self, api, namespace):
        self.namespace, self.client, self.store = (
            namespace,
            KubernetesClient(api),
            KubernetesStore(api, namespace),
        )

    async def until(self, kind, name, condition=bool):
        async with asyncio.timeout(HANG_TIMEOUT_S):
            while not ((obj := await self.client.get(kind, self.namespace, name)) and condition(obj)):
                await asyncio.sleep(0.2)
        return obj

    async def objects(self):
        lists = {kind: (await self.client.list(kind, self.namespace))[0] for kind in KINDS}
        return {(kind, obj["metadata"]["name"]): obj for kind, objects in lists.items() for obj in objects}

    async def add_broker(self, name):
        stateful_set = await self.until("StatefulSet", f"{name}-broker")
        await self.store.create(
            LEASE, BrokerLease(0, "", 1, {}, format_version=FORMAT_10, cluster=name, **TIMES).to_object()
        )
        if stateful_set["spec"]["replicas"]:
            template = stateful_set["spec"]["template"]
            template["spec"]["volumes"].append({"name": "data", "emptyDir": {}})
            template["metadata"] |= {"name": f"{name}-broker-0", "namespace": self.namespace}
            template["metadata"]["labels"]["apps.kubernetes.io/pod-index"] = "0"
            await self.client.apply({"apiVersion": "v1", "kind": "Pod", **template})

    async def set_up(self):
        for name, (spec, _) in CLUSTERS.items():
            await self.store.create(CLUSTER, new_object(CLUSTER, name, {"replicas": 1, **spec}))
            await self.add_broker(name)
        await self.store.create(SECRET, new_secret("far", {}))
        for kind, spec in WORKERS.items():
            await self.store.create(kind, new_object(kind, "move", spec | {"clusterRef": {"name": "small"}}))
            await self.until("Deployment", f"move-{kind.lower()}")
        for name, cluster in USERS.items():
            spec = {"clusterRef": {"name": cluster}, "authentication": {"type": "scram-sha-512"}}
            await self.store.create(USER, new_object(USER, name, spec))
        await self.until("Secret", "alice")

    async def hold_images(self):
        for name in CLUSTERS:
            await self.client.merge(CLUSTER, self.namespace, name, {"spec": {"image": HELD_IMAGE}})
            await self.until(CLUSTER, name, lambda cluster: is_stalled(cluster, "ImageHeld"))


def is_stalled(obj, reason="AccessNotStated"):
    conditions = obj.get("status", {}).get("conditions", ())
    stalled = {
        entry["reason"] for entry in conditions if (entry["type"], entry["status"]) == ("Stalled", "True")
    }
    return reason in stalled


def has_new_image(obj):
    return obj["spec"]["template"]["spec"]["containers"][0]["image"].startswith(NEW_IMAGE)


@pytest.mark.parametrize("is_held", [False, True], ids=["from 0.7.0", "held by 0.8.0"])
@run_with(asyncio.run)
async def test_open_clusters_stall_unchanged_until_their_specs_state_the_openings(
    kubeconfig, namespace, is_held
):
    site = Site(open_api(kubeconfig), namespace)
    try:
        with checkout(COMMIT) as tree, operator(tree, OLD_IMAGE, kubeconfig, namespace):
            await site.set_up()
        if is_held:
            with checkout(HOLDING_COMMIT) as tree, operator(tree, HELD_IMAGE, kubeconfig, namespace):
                await site.hold_images()
        before = await site.objects()
        assert {kind for kind, _ in before} == set(KINDS)

        with operator(None, NEW_IMAGE, kubeconfig, namespace):
            for name in CLUSTERS:
                await add(
                    site.store,
                    await site.until(CLUSTER, name, is_stalled),
                    "/spec/image",
                    NEW_IMAGE,
                )
            for kind in WORKERS:
                await site.until(kind, "move", is_stalled)
            await asyncio.sleep(QUIET_S)
            assert await site.objects() == before

            for name, (_, fields) in CLUSTERS.items():
                await site.client.merge(CLUSTER, namespace, name, {"spec": fields})
                await site.until("StatefulSet", f"{name}-broker", has_new_image)
                await site.until(CLUSTER, name, lambda cluster: not is_stalled(cluster))
            for kind in WORKERS:
                await site.until("Deployment", f"move-{kind.lower()}", has_new_image)
    finally:
        await site.client.close()
