"""The RBAC permissions for the Secrets with users' passwords, on a real API server."""

import asyncio
import base64
import contextlib
import logging
import random
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient
from tests.harness.kubernetes.accounts import as_account
from tests.harness.kubernetes.brokers import Processes, controlled
from tests.real import fast_yaml
from tests.real.ports import reserve_ports
from tests.real.servers.kubernetes_api import create_namespace, delete_namespace, open_api, post
from tests.virtual.async_plugin import run_with

from strandline_cluster.access.user_credentials import (
    UserEntry,
    change_credentials,
    credentials_secret_name,
    entries_of,
    read_credentials,
)
from strandline_cluster.model import (
    ACCESS_RULES,
    CLUSTER,
    CLUSTER_STATE,
    SECRET,
    USER,
    Cluster,
    ClusterState,
    Object,
    new_object,
    new_secret,
)
from strandline_cluster.stores.kubernetes_api import KubernetesApi
from strandline_cluster.stores.kubernetes_store import KubernetesStore
from strandline_cluster.stores.store import Unavailable
from strandline_operator.controller.users.controller import Connection, UserController
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.objects import credentials_secret, role, role_binding, service_account
from strandline_operator.kubernetes.passwords import SecretPasswords
from strandline_operator.kubernetes.settings import OperatorSettings

pytestmark = [pytest.mark.kubernetes, run_with(asyncio.run)]

INSTALL = Path(__file__).resolve().parents[2] / "manifests" / "install.yaml"
RBAC = "/apis/rbac.authorization.k8s.io/v1"
REVIEWS = "/apis/authorization.k8s.io/v1/subjectaccessreviews"
LISTENER = {"name": "USERS", "port": 9093, "authentication": {"type": "scram-sha-512"}}


async def install_operator(admin: KubernetesApi, namespace: str, *, users_of: str = "") -> str:
    """Give an account in `namespace` the rights that the chart gives the operator, in that namespace alone.

    `users_of` is one of the chart's `userNamespaces`.
    """
    (rules,) = (
        obj["rules"]
        for obj in fast_yaml.load_all(INSTALL.read_text())
        if obj and obj["kind"] == "ClusterRole"
    )
    name = "operator"
    await post(admin, f"/api/v1/namespaces/{namespace}/serviceaccounts", {"metadata": {"name": name}})
    for_users = [rule for rule in rules if rule["resources"] in (["users"], ["users/status"], ["secrets"])]
    assert len(for_users) == 3
    for place, granted in ((namespace, rules), (users_of, for_users)):
        if place:
            metadata = {"name": name}
            await post(admin, f"{RBAC}/namespaces/{place}/roles", {"metadata": metadata, "rules": granted})
            binding: dict[str, Any] = {
                "metadata": metadata,
                "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": name},
                "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": namespace}],
            }
            await post(admin, f"{RBAC}/namespaces/{place}/rolebindings", binding)
            await wait_for_binding(admin, f"system:serviceaccount:{namespace}:{name}", place)
    return name


async def wait_for_binding(admin: KubernetesApi, user: str, namespace: str) -> None:
    """Wait until the API server's authorizer, which reads from a cache, lets `user` list the Users of a namespace."""
    attributes = {"namespace": namespace, "group": "strandline.io", "resource": "users", "verb": "list"}
    review = {"spec": {"user": user, "resourceAttributes": attributes}}
    async with asyncio.timeout(60):
        while not (await post(admin, REVIEWS, review))["status"]["allowed"]:
            await asyncio.sleep(0.05)


async def test_brokers_change_the_credentials_of_their_own_cluster_and_see_no_other_secret(
    kubeconfig: str, namespace: str
) -> None:
    admin = open_api(kubeconfig)
    operator = await install_operator(admin, namespace)
    own = KubernetesStore(admin, namespace)
    # Without their owner, a garbage collector would delete the objects.
    cluster = await own.create(CLUSTER, new_object(CLUSTER, "demo", {"listeners": [LISTENER]}))
    blueprint = Blueprint(Cluster.from_object(cluster), namespace, OperatorSettings(), 1)
    async with as_account(admin, namespace, operator) as api:
        client = KubernetesClient(api)
        for obj in (service_account(blueprint), role(blueprint), role_binding(blueprint)):
            assert obj is not None
            await client.apply(obj)
        assert await client.create(credentials_secret(blueprint)) is not None
    await own.create(CLUSTER_STATE, ClusterState(cluster="demo").to_object())
    await own.create(SECRET, new_secret("other", {"password": "eA=="}))
    async with as_account(admin, namespace, "demo-broker") as api:
        store = KubernetesStore(api, namespace)
        async with asyncio.timeout(60):
            while True:  # the server's authorizer learns of the Role a moment later
                with contextlib.suppress(Unavailable):
                    assert await read_credentials(store, "demo")
                    break
                await asyncio.sleep(0.05)
        entry = UserEntry("alice", {"SCRAM-SHA-512": {}})
        assert await change_credentials(store, "demo", lambda _: {"client.a": entry})
        assert entries_of(await read_credentials(own, "demo")) == {"client.a": entry}
        state = ClusterState.from_object(await own.get(CLUSTER_STATE, "demo"))
        assert state.users_version
        for forbidden in (
            store.get(SECRET, "other"),
            store.list(SECRET),
            store.create(SECRET, new_secret("new", {})),
            store.delete_if(SECRET, credentials_secret_name("demo"), uid="x"),
        ):
            with pytest.raises(Unavailable, match="403"):
                await forbidden
    await admin.close()


async def test_the_operator_makes_passwords_and_reads_no_other_secret(
    kubeconfig: str, namespace: str
) -> None:
    admin = open_api(kubeconfig)
    own = KubernetesStore(admin, namespace)
    await own.create(CLUSTER, new_object(CLUSTER, "demo", {"listeners": [LISTENER]}))
    await own.create(CLUSTER_STATE, ClusterState(cluster="demo").to_object())
    await own.create(SECRET, new_secret("bob", {"password": "eA=="}))
    declared = {"clusterRef": {"name": "demo"}, "authentication": {"type": "scram-sha-512"}}
    acl = {"resource": {"type": "topic", "name": "orders"}, "operations": ["Read"]}
    for name in ("alice", "bob"):
        rules = {"authorization": {"type": "simple", "acls": [acl]}}
        await own.create(USER, new_object(USER, name, {**declared, **rules}))
    async with as_account(admin, namespace, await install_operator(admin, namespace)) as api:
        keeper = UserController(
            KubernetesStore(api, namespace),
            "demo",
            SecretPasswords(KubernetesClient(api)),
            lambda cluster: Connection("demo:9093", "SASL_PLAINTEXT"),
            now_ms=lambda: 1_700_000_000_000,
            rng=random.Random(7),
        )
        running = asyncio.create_task(keeper.run())
        async with asyncio.timeout(60):
            ready: dict[str, str] = {}
            while ready != {"alice": "Ready", "bob": "ResourceConflict"}:
                await asyncio.sleep(0.1)
                for name in ("alice", "bob"):
                    status = {"conditions": [{}]} | (await own.get(USER, name))["status"]
                    ready[name] = status["conditions"][0].get("reason", "")
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
    assert list(entries_of(await read_credentials(own, "demo"))) == ["user.alice"]
    assert (await own.get(SECRET, "bob"))["data"] == {"password": "eA=="}
    assert len((await own.get(SECRET, "alice"))["data"]["password"]) == 44
    assert [one["spec"]["managedBy"] for one in (await own.list(ACCESS_RULES))[0]] == [
        "User/alice",
        "User/bob",
    ]
    await admin.close()


async def test_a_user_can_be_in_the_namespace_of_its_application(kubeconfig: str, namespace: str) -> None:
    admin = open_api(kubeconfig)
    apps = await create_namespace(admin)
    own, theirs = KubernetesStore(admin, namespace), KubernetesStore(admin, apps)
    spec = {"listeners": [LISTENER], "allowedNamespaces": [apps]}
    await own.create(CLUSTER, new_object(CLUSTER, "demo", spec))
    await own.create(CLUSTER_STATE, ClusterState(cluster="demo").to_object())
    await theirs.create(SECRET, new_secret("bob", {"password": "eA=="}))
    acl = {"resource": {"type": "topic", "name": "orders"}, "operations": ["Read"]}
    declared = {
        "clusterRef": {"name": "demo", "namespace": namespace},
        "authentication": {"type": "scram-sha-512"},
        "authorization": {"type": "simple", "acls": [acl]},
    }
    for name in ("alice", "bob"):
        await theirs.create(USER, new_object(USER, name, declared))
    account = await install_operator(admin, namespace, users_of=apps)
    async with as_account(admin, namespace, account) as api:
        keeper = UserController(
            KubernetesStore(api, namespace),
            "demo",
            SecretPasswords(KubernetesClient(api)),
            lambda cluster: Connection("demo:9093", "SASL_PLAINTEXT"),
            now_ms=lambda: 1_700_000_000_000,
            rng=random.Random(7),
            open_store=lambda other: KubernetesStore(api, other),
        )
        running = asyncio.create_task(keeper.run())
        async with asyncio.timeout(60):
            ready: dict[str, str] = {}
            while ready != {"alice": "Ready", "bob": "ResourceConflict"}:
                await asyncio.sleep(0.1)
                for name in ("alice", "bob"):
                    status = {"conditions": [{}]} | (await theirs.get(USER, name))["status"]
                    ready[name] = status["conditions"][0].get("reason", "")
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
    assert list(entries_of(await read_credentials(own, "demo"))) == [f"user.{apps}_alice"]
    assert len((await theirs.get(SECRET, "alice"))["data"]["password"]) == 44
    assert (await theirs.get(SECRET, "bob"))["data"] == {"password": "eA=="}
    rules = (await own.list(ACCESS_RULES))[0]
    assert [one["spec"]["managedBy"] for one in rules] == [f"User/{apps}/alice", f"User/{apps}/bob"]
    await delete_namespace(admin, apps)
    await admin.close()


def login(port: int, secret: Object) -> bool:
    """Say whether a client with the settings of a Secret gets in."""
    data = {key: base64.b64decode(text).decode() for key, text in secret["data"].items()}
    settings = {
        "bootstrap.servers": data["bootstrap.servers"],
        "security.protocol": data["security.protocol"],
        "sasl.mechanism": data["sasl.mechanism"],
        "sasl.username": data["username"],
        "sasl.password": data["password"],
        "logger": logging.getLogger("rdkafka"),
    }
    assert data["bootstrap.servers"] == f"127.0.0.1:{port}"
    try:
        return bool(AdminClient(settings).list_topics(timeout=5).brokers)
    except KafkaException:
        return False


def test_a_user_can_authenticate_until_it_is_deleted(kubeconfig: str, namespace: str, tmp_path: Path) -> None:
    async def until(expected: bool, port: int, secret: Object) -> None:
        async with asyncio.timeout(120):
            while await asyncio.to_thread(login, port, secret) is not expected:
                await asyncio.sleep(0.1)

    async def scenario() -> None:
        admin, port = open_api(kubeconfig), reserve_ports()
        store = KubernetesStore(admin, namespace)
        await store.create(CLUSTER, new_object(CLUSTER, "dev", {"replicas": 1}))
        processes = Processes(tmp_path, namespace, kubeconfig)
        keeper = UserController(
            store,
            "dev",
            SecretPasswords(KubernetesClient(admin)),
            lambda cluster: Connection(f"127.0.0.1:{port}", "SASL_PLAINTEXT"),
            now_ms=lambda: 1_700_000_000_000,
            rng=random.Random(7),
        )
        running = asyncio.create_task(keeper.run())
        try:
            async with controlled(store):
                await processes.start(
                    0,
                    listeners=f"USERS://127.0.0.1:{port},INTERNAL://127.0.0.1:0",
                    listener_security_protocol_map="INTERNAL:PLAINTEXT,USERS:SASL_PLAINTEXT",
                )
                declared = {"clusterRef": {"name": "dev"}, "authentication": {"type": "scram-sha-512"}}
                user = await store.create(USER, new_object(USER, "alice", declared))
                async with asyncio.timeout(60):
                    while "user.alice" not in await read_credentials(store, "dev"):
                        await asyncio.sleep(0.1)
                secret = await store.get(SECRET, "alice")
                await until(True, port, secret)
                await store.delete_if(USER, "alice", uid=user["metadata"]["uid"])
                await until(False, port, secret)
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
            await processes.stop_all()
            await admin.close()

    asyncio.run(scenario())
