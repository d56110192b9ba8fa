"""A Cluster with tenants on virtual time: a real broker, both real controllers, and a store for each namespace.

Manifests pass the CRDs' validation, as on Kubernetes. The Cluster `test` is in the namespace `kafka`.
"""

import asyncio
import contextlib
import itertools
import random
from types import SimpleNamespace

from tests.harness.brokers import in_process
from tests.harness.brokers.machines import SimulatedMachines
from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.virtual.store import MemoryStore
from tests.virtual.store_server import StoreServer

from strandline_backup.restore.runner import Platform, run_restore
from strandline_broker.api.authorization import AccessRequirement
from strandline_cluster.access.acl import Operation, ResourceType
from strandline_cluster.access.user_credentials import entries_of, read_credentials
from strandline_cluster.model import CLUSTER, NAMESPACE, TOPIC, USER, new_object
from strandline_cluster.stores.store import NotFound, Unavailable
from strandline_cluster.validation.manifests import validate
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.controller.users.controller import Connection, UserController
from strandline_operator.controller.users.outsiders import reject_outsiders
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.passwords import SecretPasswords

HOME = "kafka"
REFERENCE = {"name": "test", "namespace": HOME}
AUTHORIZATION = {"type": "simple", "superUsers": ["admin", "shop.root"]}
BY_LABEL = {"namespaceSelector": {"matchLabels": {"kafka": "yes"}}}
SCRAM = {"type": "scram-sha-512"}
SETTLE_S = 1.0
_seeds = itertools.count(1)


def account(namespace, name="app"):
    """Return the username of a ServiceAccount."""
    return f"system:serviceaccount:{namespace}:{name}"


def acls(*entries):
    """Return `spec.authorization` for (type, name, operation[, patternType[, allow or deny]]) entries."""

    def entry(kind, name, operation, pattern="literal", permission="allow"):
        resource = {"type": kind, "name": name, "patternType": pattern}
        return {"resource": resource, "operations": [operation], "type": permission}

    return {"type": "simple", "acls": [entry(*one) for one in entries]}


class _OperatorStore(MemoryStore):
    """The operator's client for one namespace. It can lose its permissions, and reports every write."""

    def __init__(self, site, namespace):
        super().__init__(site.server(namespace))
        self._site, self._namespace = site, namespace

    def _check(self, kind):
        if (NAMESPACE if kind == NAMESPACE else self._namespace) in self._site.forbidden:
            raise Unavailable("forbidden")

    async def list(self, kind, label=None):
        self._check(kind)
        if delay_s := self._site.list_delays_s.get(kind):
            await asyncio.sleep(delay_s)
        return await super().list(kind, label)

    async def create(self, kind, obj):
        return self._site.written(await super().create(kind, obj))

    async def patch_if(self, kind, name, **arguments):
        self._check(kind)
        if self._namespace in self._site.slow:
            await asyncio.sleep(1.0)
        return self._site.written(await super().patch_if(kind, name, **arguments))


class Site(in_process.Cluster):
    """`forbidden` holds the namespaces that the operator cannot access, and `slow` those where a write takes a second."""

    def __init__(self, directory, bucket=None):
        machines = SimulatedMachines(asyncio.get_running_loop())
        # The Cluster's UID becomes the cluster id, so Sites that share a bucket need different UIDs.
        seed = next(_seeds) if bucket is not None else 0
        self._servers = {HOME: StoreServer(random.Random(seed), now_ms=machines.clock.now_ms)}
        machines.store = MemoryStore(self._servers[HOME])
        super().__init__(machines, directory)
        self.bucket = bucket
        self._secrets = FakeApi()
        self.forbidden, self.slow = set(), set()
        self.list_delays_s = {}
        """How long the operator's lists take, by kind."""
        self.on_write = lambda: None
        self.node = None
        self.notices = []

    def written(self, obj):
        self.on_write()
        return obj

    def server(self, namespace):
        if namespace not in self._servers:
            self._servers[namespace] = StoreServer(
                random.Random(namespace), now_ms=self.machines.clock.now_ms
            )
        return self._servers[namespace]

    async def start_controller(self):
        clock, store = self.machines.clock, _OperatorStore(self, HOME)
        common = {"now_ms": clock.now_ms, "open_store": lambda namespace: _OperatorStore(self, namespace)}
        passwords = SecretPasswords(KubernetesClient(self._secrets))
        users = UserController(
            store,
            "test",
            passwords,
            lambda _: Connection("test:9093", "SASL_SSL"),
            rng=random.Random(1),
            **common,
        )
        self.controller = Controller(
            store,
            "test",
            monotonic=clock.monotonic,
            hooks=Hooks(notify=self.notices.append, confine=users.confine, open_store=common["open_store"]),
            rng=random.Random(0),
            placement_wait_s=0.05,
            check_interval_s=0.0,
            now_ms=clock.now_ms,
        )
        self._task = asyncio.gather(self.controller.run(), users.run())

    async def stop_controller(self):
        was_running = self._task is not None
        await super().stop_controller()
        assert not (was_running and self.controller.fallbacks), (
            "an incremental decision differs from a full one"
        )

    async def restore(self):
        view, now_ms = self.controller.view, self.machines.clock.now_ms
        await in_process.until(lambda: view.state is not None)
        platform = Platform(self.store, self.bucket, contextlib.nullcontext, now_ms)
        restoring = asyncio.create_task(run_restore(platform, "test", rng=random.Random(0)))
        await in_process.until(lambda: not view.state.restoring)
        restoring.cancel()
        await asyncio.gather(restoring, return_exceptions=True)

    async def restart_operator(self):
        await self.stop_controller()
        await self.start_controller()
        await self.settle()

    async def settle(self, seconds=SETTLE_S):
        """Let the controllers work, and reject the objects of namespaces that are not tenants, as the operator does."""
        await asyncio.sleep(seconds)
        view, now_ms = self.controller.view, self.machines.clock.now_ms()
        for name in sorted(self._servers.keys() - {HOME} - self.forbidden):
            store = MemoryStore(self.server(name))
            await reject_outsiders(store, name, (HOME, "test"), view.cluster, view.state, now_ms)
            await store.close()

    # -- user actions --

    def put(self, kind, namespace, name, spec, **metadata):
        """Create an object or replace its spec. Raises ManifestError if the API server would reject it."""
        obj, old = new_object(kind, name, spec, **metadata), self.get(kind, namespace, name)
        obj["metadata"]["namespace"] = namespace
        obj = validate(obj, old)
        if old is None:
            self.server(namespace).create(kind, obj)
            return
        operations = [{"op": "replace", "path": "/spec", "value": obj["spec"]}]
        self.server(namespace).patch_if(kind, name, old["metadata"]["uid"], [], operations, None)

    def set_tenants(self, *tenants, **spec):
        small = {"offsets.topic.num.partitions": 1}
        given = {
            "replicas": 1,
            "config": small,
            "authorization": AUTHORIZATION,
            "tenants": list(tenants),
            "retentionGracePeriod": "0s",
            **spec,
        }
        self.put(CLUSTER, HOME, "test", {key: value for key, value in given.items() if value is not None})

    def topic(self, namespace, name, annotations=None, **spec):
        self.put(TOPIC, namespace, name, {"clusterRef": REFERENCE, **spec}, annotations=annotations)

    def user(self, namespace, name="app", **spec):
        """Apply a User; without a spec, the short form for a ServiceAccount."""
        spec = spec or {"serviceAccountName": name, "access": "Tenant"}
        self.put(USER, namespace, name, {"clusterRef": REFERENCE, **spec})

    def label(self, namespace, **labels):
        self.delete(NAMESPACE, HOME, namespace)
        self.server(HOME).create(NAMESPACE, new_object(NAMESPACE, namespace, {}, labels=labels))

    def delete(self, kind, namespace, name):
        if (obj := self.get(kind, namespace, name)) is not None:
            self.server(namespace).delete_if(kind, name, obj["metadata"]["uid"], [])

    def names(self, kind, namespace):
        return [obj["metadata"]["name"] for obj in self.server(namespace).list_objects(kind)[0]]

    async def client(self, username):
        """Return a Kafka connection that has authenticated as `username`."""
        before = self.node.server.connections
        client = await self.connect(self.node)
        await in_process.until(lambda: bool(self.node.server.connections - before))
        (connection,) = self.node.server.connections - before
        connection.principal = f"User:{username}"
        return client

    # -- queries of the store and the broker --

    def get(self, kind, namespace, name):
        with contextlib.suppress(NotFound):
            return self.server(namespace).get(kind, name)
        return None

    def condition(self, kind, namespace, name, which="Ready"):
        """Return a condition as `reason: message`, or an empty string."""
        conditions = (self.get(kind, namespace, name).get("status") or {}).get("conditions") or ()
        return next(("{reason}: {message}".format(**one) for one in conditions if one["type"] == which), "")

    def served(self, name):
        """Return slice 0 of a visible topic, or None."""
        topic = self.node.view.topic_by_name(name)
        return topic.slices[0] if topic is not None else None

    def may(self, username, operation, name, kind="Topic"):
        """Return the decision of the broker's authorizer."""
        connection = SimpleNamespace(
            permissions=None,
            principal=f"User:{username}",
            peer=("10.0.0.1", 1),
            listener=SimpleNamespace(internal=False),
        )
        requirement = AccessRequirement(Operation.parse(operation), ResourceType.parse(kind))
        return self.node.access.may(connection, requirement, name)

    async def logins(self):
        """Return the SCRAM usernames by the key of their User."""
        return {key: one.name for key, one in entries_of(await read_credentials(self.store, "test")).items()}


@contextlib.asynccontextmanager
async def tenant_site(directory, *tenants, bucket=None, **spec):
    """Yield a running Site whose Cluster has these tenants. A string stands for an entry with that namespace.

    With a `bucket`, the restore that `spec.bootstrap` requests runs first.
    """
    site = Site(directory, bucket)
    site.set_tenants(*({"namespace": one} if isinstance(one, str) else one for one in tenants), **spec)
    await site.start_controller()
    try:
        if bucket is not None:
            await site.restore()
        async with in_process.running(site) as site.node:
            await site.settle()
            yield site
    finally:
        await site.disconnect()
        await site.stop_controller()
        await site.store.close()
