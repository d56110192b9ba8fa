"""The operator's leader lock, Events, deletions, Topics without a Cluster, and the restart loop."""

import asyncio
import random
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, cast
from unittest.mock import AsyncMock

import pytest
from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.access.user_credentials import SALT_SECRET
from strandline_cluster.formats import FORMAT_VERSION
from strandline_cluster.model import (
    API_VERSION,
    LEASE,
    TOPIC,
    USER,
    BrokerLease,
    FrozenView,
    Object,
    new_object,
)
from strandline_cluster.network.backoff import Backoff
from strandline_cluster.stores.kubernetes_api import Denied, KubernetesApi
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_operator.clusters import deletion
from strandline_operator.clusters.deletion import delete_cluster
from strandline_operator.controller.actions import Notice
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.monitoring.events import MAX_WAITING, EventPoster
from strandline_operator.process.application import run_with_restarts
from strandline_operator.process.lock import DURATION_S, OperatorLock, Waiter
from strandline_operator.process.orphans import Orphans

NOW = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)
OURS = f"/apis/{API_VERSION}/namespaces/shop"
CLAIMS = "/api/v1/namespaces/shop/persistentvolumeclaims"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/shop/leases"
EVENTS = "/api/v1/namespaces/shop/events"


def client_of(api: FakeApi) -> KubernetesClient:
    return KubernetesClient(cast(KubernetesApi, api))


def lease(holder: str, version: str) -> Object:
    return {"metadata": {"resourceVersion": version}, "spec": {"holderIdentity": holder}}


def test_a_lease_is_taken_when_it_is_free_ours_or_expired() -> None:
    waiter = Waiter("me")
    assert waiter.may_take(None, 0.0)
    assert waiter.may_take(lease("", "1"), 0.0)
    assert waiter.may_take(lease("me", "1"), 0.0)
    assert not waiter.may_take(lease("you", "1"), 100.0)
    assert not waiter.may_take(lease("you", "1"), 100.0 + DURATION_S - 0.1)
    assert not waiter.may_take(lease("you", "2"), 100.0 + DURATION_S)
    assert waiter.may_take(lease("you", "2"), 100.0 + 2 * DURATION_S)


def test_the_second_operator_waits_until_the_first_releases_the_lease() -> None:
    async def scenario() -> None:
        api = FakeApi()
        first, second = (OperatorLock(client_of(api), "shop", name, lambda: 0.0) for name in ("a", "b"))
        await first.acquire()
        waiting = asyncio.create_task(second.acquire())
        await asyncio.sleep(0.05)
        assert not waiting.done()
        await first.release()
        await waiting
        assert api.objects[f"{LEASES}/strandline-operator"]["spec"]["holderIdentity"] == "b"

    run_with_virtual_threads(asyncio.wait_for(scenario(), 10))


def test_a_holder_notices_a_successor(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        api = FakeApi()
        lock = OperatorLock(client_of(api), "shop", "a", lambda: 0.0)
        await lock.acquire()
        monkeypatch.setattr("strandline_operator.process.lock.RENEW_INTERVAL_S", 0.01)
        holding = asyncio.create_task(lock.hold())
        writes = len(api.writes)
        while len(api.writes) < writes + 2:
            await asyncio.sleep(0.01)
        assert not holding.done()
        await client_of(api).merge("Lease", "shop", "strandline-operator", {"spec": {"holderIdentity": "b"}})
        await holding

    run_with_virtual_threads(asyncio.wait_for(scenario(), 10))


def test_events_name_their_object_and_are_bounded() -> None:
    async def scenario() -> None:
        api = FakeApi()
        poster = EventPoster(client_of(api), lambda: NOW)
        notice = Notice("Topic", "orders", "Deleted", "m" * 2000, warning=True)
        for _ in range(MAX_WAITING + 5):
            poster.post("shop", notice, "u1")
        task = asyncio.create_task(poster.run())
        while len(api.writes) < MAX_WAITING:
            await asyncio.sleep(0.01)
        await asyncio.sleep(0.05)
        assert len(api.writes) == MAX_WAITING
        event = next(iter(api.objects.values()))
        assert event["involvedObject"] == {
            "apiVersion": API_VERSION,
            "kind": "Topic",
            "namespace": "shop",
            "name": "orders",
            "uid": "u1",
        }
        assert (event["type"], event["reason"], len(event["message"])) == ("Warning", "Deleted", 1024)
        task.cancel()

    run_with_virtual_threads(asyncio.wait_for(scenario(), 10))


# -- deletion -------------------------------------------------------------------------------------------------------


async def cluster_with_parts(api: FakeApi, policy: str, *, deleting: bool = True) -> Object:
    metadata: dict[str, Any] = {"name": "demo", "namespace": "shop", "uid": "c1"}
    if deleting:
        metadata["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    cluster = {"kind": "Cluster", "metadata": metadata, "spec": {"deletionPolicy": policy}}
    await api.put(f"{OURS}/clusters/demo", cluster)
    for name, owner in (("demo", "demo"), ("other", "other")):
        labels = {"labels": {"strandline.io/cluster": owner}, "name": name, "namespace": "shop"}
        for path in (
            f"{OURS}/partitionsets",
            f"{OURS}/clusterstates",
            f"{OURS}/accessrules",
            "/apis/apps/v1/namespaces/shop/statefulsets",
            LEASES,
        ):
            await api.put(f"{path}/{name}", {"metadata": dict(labels)})
        claim = f"data-{name}-broker-0"
        await api.put(f"{CLAIMS}/{claim}", {"metadata": labels | {"name": claim}})
    return await client_of(api).get("Cluster", "shop", "demo") or {}


def remaining(api: FakeApi) -> set[str]:
    return {
        path
        for path in api.objects
        if path.endswith(("/demo", "/data-demo-broker-0")) and "/clusters/" not in path
    }


def delete(api: FakeApi, cluster: Object) -> list[str]:
    return [notice.reason for notice in notices_of_deletion(api, cluster)]


def notices_of_deletion(api, cluster):
    async def scenario():
        poster = EventPoster(client_of(api), lambda: NOW)
        store = SqliteStore(":memory:")
        await delete_cluster(client_of(api), store, cluster, poster, AsyncMock())
        await store.close()
        return [poster._queue.get_nowait().notice for _ in range(poster._queue.qsize())]

    return run_with_virtual_threads(asyncio.wait_for(scenario(), 10))


def test_retain_leaves_everything() -> None:
    api = FakeApi()
    cluster = run_with_virtual_threads(cluster_with_parts(api, "Retain"))
    before = remaining(api)
    assert delete(api, cluster) == ["Retained"]
    assert remaining(api) == before


def test_retain_promises_no_volumes_when_the_namespace_is_deleted() -> None:
    api = FakeApi()
    cluster = run_with_virtual_threads(cluster_with_parts(api, "Retain"))
    namespace = {"metadata": {"name": "shop", "deletionTimestamp": "2026-01-01T00:00:00Z"}}
    run_with_virtual_threads(api.put("/api/v1/namespaces/shop", namespace))
    assert delete(api, cluster) == ["NamespaceDeleted"]


@pytest.mark.parametrize(
    ("policy", "reasons"),
    [("Retain", ["FlushIncomplete", "Retained"]), ("Delete", ["DeletionNotMarked", "Erased"])],
)
def test_a_deletion_that_cannot_reach_the_bucket_warns_and_continues(policy: str, reasons: list[str]) -> None:
    api = FakeApi()
    cluster = run_with_virtual_threads(cluster_with_parts(api, policy))
    assert delete(api, {**cluster, "spec": {**cluster["spec"], "tiering": {"bucket": "b"}}}) == reasons


@pytest.mark.parametrize("has_bucket", [False, True])
def test_the_event_of_an_erasure_says_whether_records_remain(has_bucket):
    api = FakeApi()
    cluster = run_with_virtual_threads(cluster_with_parts(api, "Delete"))
    spec = cluster["spec"] | ({"tiering": {"bucket": "b"}} if has_bucket else {})
    message = notices_of_deletion(api, {**cluster, "spec": spec})[-1].message
    assert ("records stay in the bucket" in message) == has_bucket
    assert ("records are deleted" in message) != has_bucket


def test_the_delete_policy_removes_only_the_objects_of_the_cluster() -> None:
    api = FakeApi()
    cluster = run_with_virtual_threads(cluster_with_parts(api, "Delete"))
    copy = {"name": "copy", "labels": {"strandline.io/cluster": "demo"}}
    run_with_virtual_threads(api.put(f"{CLAIMS}/copy", {"metadata": copy}))
    del api.objects[f"{CLAIMS}/data-demo-broker-0"]["metadata"]["labels"]
    others = {path for path in api.objects if "other" in path or path.endswith("/copy")}
    assert delete(api, cluster) == ["Erased"]
    assert remaining(api) == set()
    assert others <= set(api.objects)


def test_the_delete_policy_leaves_the_claims_of_an_unrelated_stateful_set_of_the_same_name() -> None:
    api = FakeApi()
    cluster = run_with_virtual_threads(cluster_with_parts(api, "Delete"))
    unrelated = {"metadata": {"name": "demo-broker"}}
    run_with_virtual_threads(api.put("/apis/apps/v1/namespaces/shop/statefulsets/demo-broker", unrelated))
    del api.objects[f"{CLAIMS}/data-demo-broker-0"]["metadata"]["labels"]
    delete(api, cluster)
    assert remaining(api) == {f"{CLAIMS}/data-demo-broker-0"}


def test_credentials_are_owned_by_a_cluster_only_under_the_delete_policy() -> None:
    """The operator may not delete Secrets; Kubernetes does it for an owner that is gone."""
    path = "/api/v1/namespaces/shop/secrets/demo-scram-credentials"
    for policy, owners in (("Delete", ["Cluster"]), ("Retain", [])):
        api = FakeApi()
        cluster = run_with_virtual_threads(cluster_with_parts(api, policy))
        run_with_virtual_threads(api.put(path, {"metadata": {"name": "demo-scram-credentials"}}))
        delete(api, cluster)
        found = api.objects[path]["metadata"].get("ownerReferences", [])
        assert [owner["kind"] for owner in found] == owners
        assert all(owner["uid"] == cluster["metadata"]["uid"] for owner in found)


def test_credentials_are_removed_from_their_secret_if_its_owner_cannot_be_changed() -> None:
    class OpenShift(FakeApi):
        async def request(self, method, path, **options):
            if b"ownerReferences" in (options.get("body") or b""):
                raise Denied(403, "cannot set an ownerRef on a resource you can't delete")
            return await super().request(method, path, **options)

    api, path = OpenShift(), "/api/v1/namespaces/shop/secrets/demo-scram-credentials"
    cluster = run_with_virtual_threads(cluster_with_parts(api, "Delete"))
    run_with_virtual_threads(api.put(path, {"metadata": {}, "data": {SALT_SECRET: "old", "user": "keys"}}))
    delete(api, cluster)
    assert list(api.objects[path]["data"]) == [SALT_SECRET]
    assert api.objects[path]["data"][SALT_SECRET] != "old"


def test_nothing_is_purged_unless_the_cluster_is_being_deleted() -> None:
    api = FakeApi()
    cluster = run_with_virtual_threads(cluster_with_parts(api, "Delete", deleting=False))
    before = remaining(api)
    delete(api, cluster)
    assert remaining(api) == before


def test_an_erasure_that_does_not_end_lets_the_object_go(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deletion, "DEADLINE_S", 0.1)
    monkeypatch.setattr(deletion, "_POLL_INTERVAL_S", 0.01)
    api = FakeApi()
    cluster = run_with_virtual_threads(cluster_with_parts(api, "Delete"))
    labels = {"labels": {"strandline.io/cluster": "demo"}, "name": "demo-broker-0"}
    run_with_virtual_threads(api.put("/api/v1/namespaces/shop/pods/demo-broker-0", {"metadata": labels}))
    assert delete(api, cluster) == ["ErasedInPart"]
    assert remaining(api) == {f"{LEASES}/demo"}, "a broker that still runs would make it again"


# -- Topics without a Cluster ------------------------------------------------------------------------------------------


def test_topics_without_a_cluster_say_so_and_can_be_deleted() -> None:
    async def scenario() -> None:
        api, store = FakeApi(), SqliteStore(":memory:")
        poster = EventPoster(client_of(api), lambda: NOW)
        orphans = Orphans(client_of(api), lambda _: store, poster, random.Random(1))
        held = new_object(
            TOPIC, "held", {"clusterRef": {"name": "gone"}}, finalizers=("strandline.io/topic",)
        )
        made = await store.create(TOPIC, held)
        await store.create(TOPIC, new_object(TOPIC, "lonely", {"clusterRef": {"name": "gone"}}))
        await store.create(TOPIC, new_object(TOPIC, "served", {"clusterRef": {"name": "demo"}}))
        spec = {"clusterRef": {"name": "gone"}, "authentication": {"type": "scram-sha-512"}}
        await store.create(USER, new_object(USER, "alice", spec))
        await store.delete_if(TOPIC, "held", uid=made["metadata"]["uid"])
        await api.put(f"{OURS}/clusters/demo", {"metadata": {"name": "demo"}})
        task = asyncio.create_task(orphans.run())
        orphans.enqueue("shop", "shop", "gone")
        orphans.enqueue("shop", "shop", "demo")
        while len(topics := (await store.list(TOPIC))[0]) == 3 or not topics[0].get("status"):
            await asyncio.sleep(0.01)
        lonely, served = topics
        assert (lonely["metadata"]["name"], served["metadata"]["name"]) == ("lonely", "served")
        reasons = {one["type"]: one["reason"] for one in lonely["status"]["conditions"]}
        assert reasons["Ready"] == reasons["Stalled"] == "ClusterNotFound"
        assert not served.get("status")
        user = await store.get(USER, "alice")
        assert user["status"]["conditions"][0]["reason"] == "ClusterNotFound"
        assert poster._queue.get_nowait().notice.reason == "Released"
        task.cancel()
        await store.close()

    run_with_virtual_threads(asyncio.wait_for(scenario(), 10))


def test_users_of_a_namespace_that_is_not_allowed_learn_which_line_is_missing() -> None:
    async def scenario() -> None:
        api, store = FakeApi(), SqliteStore(":memory:")
        poster = EventPoster(client_of(api), lambda: NOW)
        orphans = Orphans(client_of(api), lambda _: store, poster, random.Random(1))
        for name, cluster in (("alice", "demo"), ("bob", "open"), ("carol", "gone")):
            reference = {"name": cluster, "namespace": "shop"}
            spec = {"clusterRef": reference, "authentication": {"type": "scram-sha-512"}}
            await store.create(USER, new_object(USER, name, spec))
        for name, allowed in (("demo", ["elsewhere"]), ("open", ["apps"])):
            cluster = {
                "metadata": {"name": name, "namespace": "shop"},
                "spec": {"allowedNamespaces": allowed},
            }
            await api.put(f"{OURS}/clusters/{name}", cluster)
        task = asyncio.create_task(orphans.run())
        for name in ("open", "demo", "gone"):
            orphans.enqueue("apps", "shop", name)
        while not (await store.get(USER, "carol")).get("status"):
            await asyncio.sleep(0.01)
        said = [(await store.get(USER, name)).get("status") for name in ("alice", "bob", "carol")]
        assert said[1] is None, "its Cluster's controller looks after it"
        for status, cluster in ((said[0], "demo"), (said[2], "gone")):
            ready = status["conditions"][0]
            assert ready["reason"] == "NamespaceNotAllowed"
            assert ready["message"] == (
                f"no Cluster shop/{cluster} accepts Users from this namespace; check spec.clusterRef. If the Cluster "
                "or its namespace was deleted, keep this User until the Cluster is applied again. If the Cluster exists, "
                "add apps to "
                "the Cluster's spec.tenants (spec.allowedNamespaces would let this namespace grant itself every permission)"
            )
        await asyncio.sleep(0.1)
        rejected = {cluster: [obj.meta.name for obj in objects] for cluster, objects in orphans.rejected()}
        assert rejected == {("shop", "demo"): ["alice"], ("shop", "gone"): ["carol"]}
        task.cancel()
        await store.close()

    run_with_virtual_threads(asyncio.wait_for(scenario(), 10))


# -- the loop around a daemon -----------------------------------------------------------------------------------------


def test_a_task_restarts_after_a_failure_or_exit_until_it_is_stopped() -> None:
    async def scenario() -> None:
        stop = asyncio.Event()
        runs: list[str] = []

        async def work() -> None:
            runs.append("run")
            if len(runs) == 1:
                raise RuntimeError("an accident")
            if len(runs) == 2:
                return
            try:
                await asyncio.Event().wait()
            finally:
                runs.append("cancelled")

        backoff = Backoff(random.Random(1), first_s=0.001, cap_s=0.001)
        task = asyncio.create_task(run_with_restarts(work, stop.wait, name="test", backoff=backoff))
        while len(runs) < 3:
            await asyncio.sleep(0.005)
        stop.set()
        await task
        assert runs == ["run", "run", "run", "cancelled"]

    run_with_virtual_threads(asyncio.wait_for(scenario(), 10))


def test_a_cancelled_daemon_leaves_nothing_running() -> None:
    async def scenario() -> None:
        ended = asyncio.Event()

        async def work() -> None:
            try:
                await asyncio.Event().wait()
            finally:
                ended.set()

        backoff = Backoff(random.Random(1))
        task = asyncio.create_task(
            run_with_restarts(work, asyncio.Event().wait, name="test", backoff=backoff)
        )
        await asyncio.sleep(0.01)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert ended.is_set()

    run_with_virtual_threads(asyncio.wait_for(scenario(), 10))


@pytest.mark.parametrize(
    ("frozen", "reason"), [(None, "Erased"), (FrozenView(0, "an old Lease"), "Retained")]
)
@run_with(run_with_virtual_threads)
async def test_volumes_are_deleted_only_after_the_brokers_renew_without_objection(frozen, reason) -> None:
    api, store = FakeApi(), SqliteStore(":memory:")
    cluster, poster = await cluster_with_parts(api, "Delete"), EventPoster(client_of(api), lambda: NOW)
    before, lease = remaining(api), BrokerLease(0, "a", 1, {}, cluster="demo", format_version=FORMAT_VERSION)
    uid = (await store.create(LEASE, lease.to_object()))["metadata"]["uid"]
    deleting = asyncio.create_task(delete_cluster(client_of(api), store, cluster, poster, AsyncMock()))
    await asyncio.sleep(3)
    assert remaining(api) == before
    renewal = [
        {"op": "add", "path": "/spec/renewTime", "value": "2026-01-02T03:04:05.000000Z"},
        {
            "op": "add",
            "path": "/metadata/annotations",
            "value": replace(lease, frozen=frozen).annotations_object(),
        },
    ]
    await store.patch_if(LEASE, lease.name, uid=uid, tests=[], operations=renewal)
    await asyncio.wait_for(deleting, 2)
    assert poster._queue.get_nowait().notice.reason == reason
    assert remaining(api) == (before if frozen else set())
    await store.close()
