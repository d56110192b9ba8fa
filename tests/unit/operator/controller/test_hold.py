"""Old Clusters, Topics and Users wait after a write-back, with the real controllers over one store."""

import asyncio
import contextlib
import functools

import pytest
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cli.store.passwords import FolderPasswords
from strandline_cluster.formats import FORMAT_VERSION
from strandline_cluster.model import (
    ACCESS_RULES,
    ANNOTATION_ACCEPT,
    ANNOTATION_RECOVERY,
    CLUSTER,
    CLUSTER_STATE,
    CREATED_BY_KAFKA_ADMIN,
    LABEL_CREATED_BY,
    LEASE,
    PARTITION_SET,
    TOPIC,
    USER,
    BrokerLease,
    BrokerPhase,
    Cluster,
    Hold,
    Recovery,
    RecoveryPhase,
    new_object,
)
from strandline_cluster.stores.patches import annotate_state, swap_annotation
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import NotFound
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.manager import Environment, build_controllers
from strandline_operator.controller.users.outsiders import reject_outsiders

SPEC = {
    "retentionGracePeriod": "0s",
    "replicas": 2,
    "authorization": {"type": "simple"},
    "tenants": [{"namespace": "apps"}],
}
FROM_CLIENT = {LABEL_CREATED_BY: CREATED_BY_KAFKA_ADMIN}
TENANT = {"clusterRef": {"name": "demo", "namespace": "default"}}


async def put(store, kind, name, spec, labels=None):
    try:
        uid = (await store.get(kind, name))["metadata"]["uid"]
    except NotFound:
        obj = new_object(kind, name, spec, labels=labels)
        if name.startswith("apps."):
            obj["metadata"]["namespace"] = "apps"
        await store.create(kind, obj)
    else:
        await store.patch_if(
            kind, name, uid=uid, tests=[], operations=[{"op": "add", "path": "/spec", "value": spec}]
        )


async def delete(store, kind, name):
    await store.delete_if(kind, name, uid=(await store.get(kind, name))["metadata"]["uid"])


async def conditions(store, kind, name):
    await asyncio.sleep(5)  # Less than the rate limit of statuses, which must not delay a difference.
    return {
        entry["type"]: entry["message"] for entry in (await store.get(kind, name))["status"]["conditions"]
    }


class Bench:
    def __init__(self, directory):
        self.store = SqliteStore(":memory:")
        self.apps = self.store.in_namespace("apps")
        self._environment = Environment(
            self.store,
            Hooks(notify=lambda _: None, open_store=self.store.in_namespace),
            FolderPasswords(directory),
            lambda _: None,
            lambda _: None,
            auto_create_topics=False,
            monotonic=asyncio.get_running_loop().time,
        )
        self._tasks = []

    def start(self):
        self.controller, tasks = build_controllers("demo", self._environment)
        self._tasks = [asyncio.create_task(tasks[name]()) for name in ("controller", "users")]

    async def stop(self):
        await asyncio.sleep(2)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    @contextlib.asynccontextmanager
    async def restore(self, **hold):
        """Let the block put the old objects in place, and leave the store as a write-back does."""
        await self.stop()
        newest = (await self.store.get(CLUSTER, "demo"))["spec"]
        yield
        recovery = Recovery("abc", RecoveryPhase.HELD, 1, hold=Hold(newest, **hold))
        await annotate_state(self.store, "demo", ANNOTATION_RECOVERY, recovery.to_annotation())
        self.start()

    async def accept(self, incident="abc"):
        await swap_annotation(
            self.store, CLUSTER, await self.store.get(CLUSTER, "demo"), ANNOTATION_ACCEPT, incident
        )

    async def hold(self):
        message = (await conditions(self.store, CLUSTER, "demo")).get("RecoveryHeld", "")
        assert self.controller.view.state.recovery.is_held == bool(message)
        return message

    async def topic(self, name, retention="-1", labels=None, **spec):
        spec |= {"clusterRef": {"name": "demo"}, "config": {"retention.ms": retention} if retention else {}}
        await put(self.store, TOPIC, name, spec, labels)

    async def user(self, name, *operations):
        acls = [{"resource": {"type": "topic", "name": "orders"}, "operations": list(operations)}]
        spec = {
            "clusterRef": {"name": "demo"},
            "authentication": {"type": "oauth"},
            "authorization": {"acls": acls},
        }
        await put(self.store, USER, name, spec)

    async def allowed(self):
        rules = (rule for obj in (await self.store.list(ACCESS_RULES))[0] for rule in obj["spec"]["rules"])
        return {f"{rule['principal'].removeprefix('User:')} {rule['operation']}" for rule in rules}

    def slice(self, name):
        return next((sets.head for sets in self.controller.topics() if sets.topic_name == name), None)


@pytest.fixture
def play(tmp_path, caplog):
    async def run(scenario):
        bench = Bench(tmp_path)
        await put(bench.store, CLUSTER, "demo", SPEC)
        lease = functools.partial(
            BrokerLease,
            state=BrokerPhase.RUNNING,
            cluster="demo",
            format_version=FORMAT_VERSION,
            lease_duration_ms=10**9,
        )
        for broker_id in range(2):
            await bench.store.create(LEASE, lease(broker_id, "a", 1, {}).to_object())
        bench.start()
        try:
            await scenario(bench)
        finally:
            await bench.stop()
            await bench.store.close()
        assert "destructive change" not in caplog.text

    return lambda scenario: run_with_virtual_threads(run(scenario))


@pytest.mark.parametrize(("action", "retention"), [("sync", "-1"), ("accept", "1000")])
def test_an_old_retention_waits_for_git_or_an_acceptance(play, action, retention):
    async def scenario(bench):
        await bench.topic("audit")
        async with bench.restore():
            await bench.topic("audit", "1000")
            await bench.accept("an-earlier-incident")
        await bench.topic("new", partitions=150)
        assert "Topic audit: retention.ms changes from -1 to 1000, so records" in await bench.hold()
        assert "RecoveryHeld" in await conditions(bench.store, TOPIC, "audit")
        assert bench.slice("audit").config["retention.ms"] == "-1"
        assert bench.slice("new") is not None
        await (bench.topic("audit") if action == "sync" else bench.accept())
        assert not await bench.hold()
        assert bench.slice("audit").config["retention.ms"] == retention

    play(scenario)


@pytest.mark.parametrize(("risk", "text"), [("is_recreated", "clone"), ("has_older_credentials", "password")])
def test_a_risk_needs_an_acceptance_and_clients_manage_their_topics_meanwhile(play, risk, text):
    async def scenario(bench):
        await bench.topic("audit", labels=FROM_CLIENT, partitions=3)
        async with bench.restore(**{risk: True}):
            await bench.topic("audit", "1000", partitions=2)
        assert "audit" not in await bench.hold()
        spec = (await bench.store.get(TOPIC, "audit"))["spec"]
        assert (spec["partitions"], spec["config"]) == (3, {"retention.ms": "-1"})
        await bench.topic("audit", "5000", partitions=3, deletionPolicy="Delete", deletionGracePeriod="0s")
        assert text in await bench.hold()
        assert bench.slice("audit").config["retention.ms"] == "5000"
        await delete(bench.store, TOPIC, "audit")
        assert await bench.hold()
        assert bench.slice("audit").deleting
        await bench.accept()
        assert not await bench.hold()
        assert bench.slice("audit") is None

    play(scenario)


def test_old_deletions_and_topics_that_were_deleted_since_are_held(play):
    async def scenario(bench):
        await bench.topic("undeleted", deletionPolicy="Delete")
        await bench.topic("declared")
        await bench.topic("generated", labels=FROM_CLIENT)
        async with bench.restore():
            await delete(bench.store, TOPIC, "undeleted")
            purged = [str(bench.slice(name).topic_id) for name in ("declared", "generated")]
            state = await bench.store.get(CLUSTER_STATE, "demo")
            await put(bench.store, CLUSTER_STATE, "demo", state["spec"] | {"purgedTopicIds": purged})
        message = await bench.hold()
        assert (
            "Topic declared: it declares a topic that was deleted; Topic undeleted: the topic is deleted"
            in message
        )
        assert not bench.slice("undeleted").deleting
        await bench.accept()
        assert "was deleted" in (await conditions(bench.store, TOPIC, "declared"))["Stalled"]
        assert [topic.name for topic in bench.controller.topic_objects()] == ["declared"]
        assert bench.slice("declared") is None

    play(scenario)


@pytest.mark.parametrize("labels", [None, FROM_CLIENT])
def test_a_topic_that_was_deleted_with_its_namespace_is_not_replaced_by_an_empty_one(play, labels):
    async def scenario(bench):
        await bench.topic("audit", labels=labels, deletionPolicy="Delete")
        await asyncio.sleep(2)
        topic_id = bench.slice("audit").topic_id
        await delete(bench.store, TOPIC, "audit")
        async with bench.restore(is_recreated=True):
            await bench.topic("audit", labels=labels)
        assert "only with the annotation strandline.io/undelete" in await bench.hold()
        await swap_annotation(
            bench.store, TOPIC, await bench.store.get(TOPIC, "audit"), "strandline.io/undelete", "true"
        )
        assert "brings a deleted topic back" in await bench.hold()
        await bench.accept()
        assert not await bench.hold()
        assert (bench.slice("audit").topic_id, bench.slice("audit").deleting) == (topic_id, False)

    play(scenario)


def test_old_users_change_no_acl_but_new_revocations_apply(play):
    async def scenario(bench):
        await bench.user("alice", "Read", "Describe")
        await bench.user("bob", "Read")
        await bench.user("newer", "Read")
        async with bench.restore():
            await bench.user("alice", "Write", "Describe")
            await bench.user("revived", "Write")
            await delete(bench.store, USER, "newer")
        message = await bench.hold()
        assert "User alice: it gains Allow Write on Topic orders" in message
        assert "User newer is missing: it loses Allow Read" in message
        assert await bench.allowed() == {"alice Read", "alice Describe", "bob Read", "newer Read"}
        await bench.user("alice", "Write", "Read")
        await delete(bench.store, USER, "bob")
        assert await bench.hold()
        assert await bench.allowed() == {"alice Read", "newer Read"}
        await bench.user("alice", "Read")
        await bench.user("newer", "Read")
        await delete(bench.store, USER, "revived")
        assert not await bench.hold()
        assert await bench.allowed() == {"alice Read", "newer Read"}

    play(scenario)


def test_a_removed_deny_rule_and_quota_wait_but_a_new_user_is_limited_at_once(play):
    deny = {"type": "deny", "resource": {"type": "topic", "name": "orders"}, "operations": ["Read"]}
    unlimited = {"clusterRef": {"name": "demo"}, "authentication": {"type": "oauth"}}
    limited = unlimited | {"quotas": {"producerByteRate": 1024}, "authorization": {"acls": [deny]}}

    async def scenario(bench):
        await put(bench.store, USER, "alice", unlimited)
        async with bench.restore():
            await put(bench.store, USER, "alice", limited)
        assert "User alice: it gains Deny Read on Topic orders; User alice: its quota" in await bench.hold()
        await put(bench.store, USER, "bob", limited)
        assert "bob" not in await bench.hold()
        stored, _ = await bench.store.list(ACCESS_RULES)
        assert [obj["spec"]["managedBy"] for obj in stored] == ["User/bob"]
        await put(bench.store, USER, "alice", unlimited)
        assert not await bench.hold()

    play(scenario)


def test_an_old_cluster_changes_no_default_broker_tenant_or_share(play):
    async def scenario(bench):
        await bench.topic("audit", retention="")
        await put(bench.apps, TOPIC, "apps.orders", TENANT)
        async with bench.restore():
            state = bench.controller.view.state
            old = {"replicas": 1, "config": {"retention.ms": "1000"}, "tenants": [{"namespace": "former"}]}
            await put(bench.store, CLUSTER, "demo", SPEC | old)
            await put(bench.apps, TOPIC, "apps.orders", TENANT | {"sharedWith": ["former"]})
        message = await bench.hold()
        for text in (
            "removes brokers",
            "spec.config",
            "tenant former",
            "Topic apps/apps.orders: spec.sharedWith",
        ):
            assert text in message
        assert (bench.controller.view.state.tenants, bench.controller.view.state.leaving) == (
            state.tenants,
            {},
        )
        assert "retention.ms" not in bench.slice("audit").config
        assert bench.slice("apps.orders").owner.shared_with == ()
        await put(bench.store, CLUSTER, "demo", SPEC)
        await put(bench.apps, TOPIC, "apps.orders", TENANT)
        assert not await bench.hold()

    play(scenario)


def test_a_rejection_does_not_make_a_tenants_lost_partitions_look_new(play):
    async def scenario(bench):
        await put(bench.apps, TOPIC, "apps.orders", TENANT)
        await bench.stop()
        await delete(bench.store, PARTITION_SET, bench.slice("apps.orders").name)
        await delete(bench.store, CLUSTER_STATE, "demo")
        cluster = Cluster.from_object(await bench.store.get(CLUSTER, "demo"))
        await reject_outsiders(bench.apps, "apps", ("default", "demo"), cluster, None, 0)
        bench.start()
        assert "PartitionsLost" in await conditions(bench.apps, TOPIC, "apps.orders")
        assert bench.slice("apps.orders") is None

    play(scenario)


def test_a_tenant_that_the_old_cluster_lacks_can_revoke_access_during_the_hold(play):
    async def scenario(bench):
        await put(bench.apps, USER, "apps.web", TENANT | {"serviceAccountName": "web", "access": "Tenant"})
        async with bench.restore():
            await put(bench.store, CLUSTER, "demo", SPEC | {"tenants": []})
        assert "tenant apps" in await bench.hold()
        assert await bench.allowed()
        await delete(bench.apps, USER, "apps.web")
        assert await bench.hold()
        assert not await bench.allowed()

    play(scenario)


def test_a_hold_does_not_skip_the_grace_period_of_a_shorter_retention(play):
    async def scenario(bench):
        await put(bench.store, CLUSTER, "demo", SPEC | {"retentionGracePeriod": "1h"})
        await bench.topic("audit")
        await conditions(bench.store, TOPIC, "audit")
        await bench.topic("audit", "365")
        assert "RetentionPending" in await conditions(bench.store, TOPIC, "audit")
        async with bench.restore():
            await put(bench.store, CLUSTER, "demo", SPEC)
        assert "retention.ms changes from -1 to 365" in await bench.hold()
        assert not bench.slice("audit").pending_retention
        await bench.accept()
        assert not await bench.hold()
        assert "RetentionPending" in await conditions(bench.store, TOPIC, "audit")
        assert bench.slice("audit").config["retention.ms"] == "-1"

    play(scenario)
