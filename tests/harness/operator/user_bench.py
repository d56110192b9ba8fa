"""The users controller of one Cluster on virtual time."""

import asyncio
import base64
import itertools
import random
from collections.abc import Awaitable, Callable
from typing import Any, cast

from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.security.users import ScramMechanism, stored_users
from strandline_cluster.access.user_credentials import (
    entries_of,
    read_credentials,
)
from strandline_cluster.model import (
    ACCESS_RULES,
    CLUSTER,
    CLUSTER_STATE,
    USER,
    ClusterState,
    Object,
    new_object,
)
from strandline_cluster.stores.kubernetes_api import KubernetesApi
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.users.controller import UserController
from strandline_operator.controller.users.user_passwords import Connection
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.passwords import SecretPasswords

SECRETS = "/api/v1/namespaces/shop/secrets"
THEIRS = "/api/v1/namespaces/apps/secrets"
CONNECTION = Connection("demo-bootstrap.shop.svc:9093", "SASL_SSL")
ORDERS = {
    "resource": {"type": "topic", "name": "orders", "patternType": "prefix"},
    "operations": ["Read", "Describe"],
}


class Bench:
    """A store, Secrets in a stand-in of the API server, and the keeper of the Users of one Cluster."""

    def __init__(self) -> None:
        # Of two objects one is older, however quick the test is.
        clock = itertools.count(1_700_000_000_000, 1_000)
        self.store = SqliteStore(":memory:", now_ms=lambda: next(clock))
        self.apps = SqliteStore(":memory:", now_ms=lambda: next(clock))
        """The namespace `apps`."""
        self.dismissed: list[str] = []
        self.notices: list[Notice] = []
        self.api = FakeApi()
        self.connection: Connection | None = CONNECTION
        client = KubernetesClient(cast(KubernetesApi, self.api))
        self.keeper = UserController(
            self.store,
            "demo",
            SecretPasswords(client),
            lambda cluster: self.connection,
            now_ms=lambda: 1_700_000_000_000,
            rng=random.Random(7),
            open_store=lambda namespace: {"apps": self.apps}[namespace],
            dismiss=self.dismissed.append,
            notify=self.notices.append,
        )

    async def declare(self, name: str, **spec: Any) -> Object:
        declared = {"clusterRef": {"name": "demo"}, "authentication": {"type": "scram-sha-512"}, **spec}
        return await self.store.create(USER, within("shop", new_object(USER, name, declared)))

    async def declare_in_apps(self, name: str, **spec: Any) -> Object:
        reference = {"name": "demo", "namespace": "shop"}
        declared = {"clusterRef": reference, "authentication": {"type": "scram-sha-512"}, **spec}
        return await self.apps.create(USER, within("apps", new_object(USER, name, declared)))

    async def allow(self, *namespaces: str) -> None:
        uid = (await self.store.get(CLUSTER, "demo"))["metadata"]["uid"]
        change = [{"op": "add", "path": "/spec/allowedNamespaces", "value": list(namespaces)}]
        await self.store.patch_if(CLUSTER, "demo", uid=uid, tests=[], operations=change)

    async def delete(self, name: str) -> None:
        await self.store.delete_if(USER, name, uid=(await self.store.get(USER, name))["metadata"]["uid"])

    async def until(self, condition: Callable[[], Awaitable[object]]) -> None:
        async with asyncio.timeout(20):
            while not await condition():
                self.keeper.request_pass()
                await asyncio.sleep(0.005)

    async def said(self, name: str, store: SqliteStore | None = None) -> str:
        """Return what the condition Ready says, with its status."""
        status = (await (store or self.store).get(USER, name)).get("status") or {}
        found = [one for one in status.get("conditions", ()) if one["type"] == "Ready"]
        return f"{found[0]['status']} {found[0]['reason']}: {found[0]['message']}" if found else ""

    async def until_said(self, name: str, text: str, store: SqliteStore | None = None) -> None:
        async def condition() -> bool:
            return text in await self.said(name, store)

        await self.until(condition)

    async def names(self) -> dict[str, str]:
        """Return the names that brokers know, by the key of their entry."""
        entries = entries_of(await read_credentials(self.store, "demo"))
        return {key: entry.name for key, entry in entries.items()}

    async def until_known(self, **names: str) -> None:
        async def condition() -> bool:
            return await self.names() == {f"user.{key}": name for key, name in names.items()}

        await self.until(condition)

    async def knows(
        self, name: str, password: str, mechanism: ScramMechanism = ScramMechanism.SHA_512
    ) -> bool:
        entries = entries_of(await read_credentials(self.store, "demo")).values()
        users, problems = stored_users(((one.name, one.credentials) for one in entries), b"s" * 32)
        assert not problems
        found = users.find(name, mechanism)
        return found.known and found.credential.verifies(password)

    def secret(self, name: str) -> dict[str, str]:
        data = self.api.objects[f"{SECRETS}/{name}"]["data"]
        return {key: base64.b64decode(text).decode() for key, text in data.items()}

    async def rules(self) -> dict[str, list[str]]:
        objects, _ = await self.store.list(ACCESS_RULES)
        return {
            obj["spec"]["managedBy"]: [
                f"{rule['principal']} {rule['permission']} {rule['operation']} {rule['patternType']} {rule['resourceName']}"
                for rule in obj["spec"]["rules"]
            ]
            for obj in objects
        }


def within(namespace: str, obj: Object) -> Object:
    obj["metadata"]["namespace"] = namespace
    return obj


def play(scenario: Callable[[Bench], Awaitable[None]]) -> None:
    async def run() -> None:
        bench = Bench()
        await bench.store.create(CLUSTER, within("shop", new_object(CLUSTER, "demo", {})))
        await bench.store.create(CLUSTER_STATE, ClusterState(cluster="demo").to_object())
        running = asyncio.create_task(bench.keeper.run())
        try:
            await scenario(bench)
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
            await bench.store.close()
            await bench.apps.close()

    run_with_virtual_threads(run())
