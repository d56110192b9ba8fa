"""KubernetesStore satisfies the store contract on a real API server."""

import asyncio
from contextlib import aclosing
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest
from tests.harness.cluster.store_contract import StoreContract, collect, names, put
from tests.harness.cluster.support import add, replace, run_with_hang_timeout, topic_object
from tests.real.servers import kubernetes_api as cluster
from tests.virtual.async_plugin import run_with

from strandline_broker.api.changes import create_rules, delete_rules, write_quotas
from strandline_broker.api.client_quotas import quotas_in
from strandline_broker.membership.lease_keeper import LeaseKeeper, micro_time
from strandline_cluster.access.acl import AclRule, Operation, ResourceType
from strandline_cluster.access.quotas import Entity, Limit
from strandline_cluster.model import (
    ACCESS_RULES,
    LEASE,
    MAX_RULES,
    TOPIC,
    AccessRules,
    BrokerLease,
    BrokerPhase,
    Endpoint,
    new_object,
)
from strandline_cluster.stores.kubernetes_store import KubernetesStore
from strandline_cluster.stores.store import ClusterStore, Invalid, Unavailable
from strandline_cluster.views.view import ClusterView

pytestmark = [pytest.mark.kubernetes, run_with(run_with_hang_timeout)]


class TestKubernetesStore(StoreContract):
    kubeconfig = ""
    namespace = ""

    @pytest.fixture(autouse=True)
    def _place(self, kubeconfig: str, namespace: str) -> None:
        self.kubeconfig, self.namespace = kubeconfig, namespace

    async def open_store(self, place: Path, *, small_history: bool = False) -> ClusterStore:
        return KubernetesStore(cluster.open_api(self.kubeconfig), self.namespace)


async def test_a_broker_takes_renews_and_releases_its_lease(kubeconfig: str, namespace: str) -> None:
    store = KubernetesStore(cluster.open_api(kubeconfig), namespace)
    lease = BrokerLease(1, "first", 5, {"PLAIN": Endpoint("h", 9092)}, cluster="dev")
    keeper = LeaseKeeper(store, lease, on_lost=lambda _: None)
    await keeper.acquire()
    await keeper.set_state(BrokerPhase.RUNNING)
    found = BrokerLease.from_object((await store.list(LEASE))[0][0])
    assert (found.held, found.state, found.transitions) == (True, BrokerPhase.RUNNING, 0)
    await keeper.release()
    assert not BrokerLease.from_object(await store.get(LEASE, lease.name)).held
    second = BrokerLease(1, "second", 5, {"PLAIN": Endpoint("h", 9092)}, cluster="dev")
    await LeaseKeeper(store, second, on_lost=lambda _: None).acquire()
    found = BrokerLease.from_object(await store.get(LEASE, lease.name))
    assert (found.incarnation, found.transitions) == ("second", 1)
    await store.close()


async def test_leases_of_others_are_neither_listed_nor_watched(kubeconfig: str, namespace: str) -> None:
    store = KubernetesStore(cluster.open_api(kubeconfig), namespace)
    _, version = await store.list(LEASE)
    foreign = {"holderIdentity": "x", "renewTime": micro_time()}
    await store.create(LEASE, new_object(LEASE, "somebody", foreign))
    lease = BrokerLease(1, "a", 1, {}, cluster="dev", acquire_time=micro_time(), renew_time=micro_time())
    await store.create(LEASE, lease.to_object())
    objects, _ = await store.list(LEASE)
    assert [(obj["metadata"]["name"], obj["kind"]) for obj in objects] == [("dev-broker-1", LEASE)]
    assert names(await collect(store.watch(LEASE, version), 1)) == [("ADDED", "dev-broker-1")]
    await store.close()


async def test_a_paginated_list_is_a_consistent_snapshot(kubeconfig: str, namespace: str) -> None:
    store = KubernetesStore(cluster.open_api(kubeconfig), namespace)
    expected = sorted(f"t{index}" for index in range(120))
    await asyncio.gather(*(store.create(TOPIC, topic_object(name)) for name in expected))
    objects, version = await store.list(TOPIC)
    assert [obj["metadata"]["name"] for obj in objects] == expected
    await store.create(TOPIC, topic_object("later"))
    assert names(await collect(store.watch(TOPIC, version), 1)) == [("ADDED", "later")]
    await store.close()


async def test_a_schema_or_cel_violation_raises_invalid_with_the_server_message(
    kubeconfig: str, namespace: str
) -> None:
    store = KubernetesStore(cluster.open_api(kubeconfig), namespace)
    topic = await store.create(TOPIC, topic_object("a", partitions=3))
    with pytest.raises(Invalid, match="partitions cannot be decreased"):
        await put(store, topic, replace("/spec/partitions", 2), tests=[("/spec/partitions", 3)])
    with pytest.raises(Invalid, match="replicas"):
        await put(store, topic, replace("/spec/replicas", 0))
    with pytest.raises(Invalid, match="partitoins"):
        await store.create(TOPIC, topic_object("b", partitoins=3))
    with pytest.raises(Invalid, match="partitoins"):
        await put(store, topic, add("/spec/partitoins", 3))
    await store.close()


async def test_a_namespace_or_kind_that_is_not_there_is_no_absent_object(kubeconfig: str) -> None:
    api = cluster.open_api(kubeconfig)
    store = KubernetesStore(api, "no-such-namespace-of-ours")
    with pytest.raises(Unavailable, match="namespaces"):
        await store.create(TOPIC, topic_object("a"))
    with pytest.raises(Unavailable, match="404"):
        await api.request("GET", "/apis/strandline.io/v1alpha1/namespaces/default/things/a")
    await store.close()


async def test_a_watch_neither_buffers_nor_polls(kubeconfig: str, namespace: str) -> None:
    writer = KubernetesStore(cluster.open_api(kubeconfig), namespace)
    obj = await writer.create(TOPIC, topic_object("a"))
    _, version = await writer.list(TOPIC)
    api = cluster.open_api(kubeconfig)
    with patch.object(api, "_send", wraps=api._send) as send:
        async with aclosing(KubernetesStore(api, namespace).watch(TOPIC, version)) as events:
            for count in range(2, 22):  # each write waits for the event of the previous one
                await put(writer, obj, replace("/spec/partitions", count))
                assert (await anext(events)).object["spec"]["partitions"] == count
    assert send.call_count == 1
    await api.close()
    await writer.close()


async def test_an_api_server_takes_access_rules_and_their_changes(kubeconfig: str, namespace: str) -> None:
    store = KubernetesStore(cluster.open_api(kubeconfig), namespace)
    view = ClusterView(store, "dev", kinds=[ACCESS_RULES])
    following = asyncio.create_task(view.run())
    await view.wait_until(lambda view: view.access_rules() == (), 30)
    broker: Any = SimpleNamespace(store=store, view=view)
    rules = [
        AclRule(ResourceType.TOPIC, f"t{n}", "User:CN=a,O=b", Operation.READ) for n in range(MAX_RULES + 1)
    ]
    await create_rules(broker, rules[:2])
    # Who was slower reads again.
    await asyncio.gather(*(create_rules(broker, part) for part in (rules[2:300], rules[200:])))
    objects = [AccessRules.from_object(obj) for obj in (await store.list(ACCESS_RULES))[0]]
    assert sorted(len(one.rules) for one in objects) == [1, MAX_RULES]
    assert {rule for one in objects for rule in one.rules} == set(rules)
    await delete_rules(broker, set(rules[1:]))
    assert [one.rules for one in view.access_rules() or () if one.rules] == [(rules[0],)]
    users = [Entity(f"u{n}", "" if n % 2 else None) for n in range(10)]
    await asyncio.gather(*(write_quotas(broker, {user: dict.fromkeys(Limit, 1.0)}) for user in users))
    await write_quotas(broker, {users[0]: dict.fromkeys(Limit), users[1]: {Limit.REQUEST: 12.5}})
    found = {quota.entity: quota.limits for quota in quotas_in(view)}
    assert found.keys() == {*users[1:]}
    assert found[users[1]] == {**dict.fromkeys(Limit, 1.0), Limit.REQUEST: 12.5}
    following.cancel()
    await store.close()
