"""Deleted or edited AccessRules and credentials come back before the next regular pass."""

import asyncio
import contextlib
import random
import re
from dataclasses import replace

import pytest
from tests.harness.operator.stored_cluster import StoredCluster
from tests.harness.operator.user_bench import ORDERS, play
from tests.harness.security.access_control import AccessWorld, Rule, Spec

from strandline_broker.authentication.sasl import RELOAD_INTERVAL_S, UserDirectory
from strandline_cluster.access.acl import AclRule, Operation, Permission, ResourceType
from strandline_cluster.access.tenancy import Confinement, Tenant
from strandline_cluster.access.user_credentials import UserEntry, change_credentials, client_key
from strandline_cluster.model import (
    ACCESS_RULES,
    ANNOTATION_ACCEPT,
    CLUSTER,
    CLUSTER_STATE,
    CREATED_BY_KAFKA_ADMIN,
    SECRET,
    USER,
    AccessRules,
    Cluster,
    ClusterState,
    User,
    new_object,
)
from strandline_cluster.model.cluster_state import ANNOTATION_CLIENT_USERS
from strandline_cluster.stores.patches import annotate_state, swap_annotation
from strandline_cluster.stores.store import NotFound
from strandline_cluster.views.view import ClusterView
from strandline_operator.controller.users import client_users
from strandline_operator.controller.users.last_valid import LastValid
from strandline_operator.controller.users.user_plans import Declared, Stored, plan_users
from strandline_operator.controller.users.user_writes import in_background

CREDENTIALS = "demo-scram-credentials"


@pytest.mark.parametrize("is_deleted", [True, False])
def test_access_rules_are_repaired_at_once(is_deleted):
    async def scenario(bench):
        await bench.declare("alice", authorization={"type": "simple", "acls": [ORDERS]})
        await asyncio.sleep(5)
        rules = await bench.rules()
        (obj,), _ = await bench.store.list(ACCESS_RULES)
        name, uid = obj["metadata"]["name"], obj["metadata"]["uid"]
        if is_deleted:
            await bench.store.delete_if(ACCESS_RULES, name, uid=uid)
        else:
            edit = {"op": "remove", "path": "/spec/rules/0"}
            await bench.store.patch_if(ACCESS_RULES, name, uid=uid, tests=[], operations=[edit])
        await asyncio.sleep(1)
        assert await bench.rules() == rules

    play(scenario)


@pytest.mark.parametrize("is_revoked", [False, True])
def test_deleted_credentials_disconnect_only_a_user_that_no_longer_exists(is_revoked):
    async def scenario(bench):
        request = bench.api.request

        async def with_stored_credentials(method, path, **options):
            with contextlib.suppress(NotFound):
                if path.endswith(CREDENTIALS):
                    return await bench.store.get(SECRET, CREDENTIALS)
            return await request(method, path, **options)

        bench.api.request = with_stored_credentials
        view = ClusterView(bench.store, "demo", kinds=(CLUSTER_STATE,), rng=random.Random(1))
        bench.keeper.follow_recoveries(view, lambda *_: None)
        removed = set()
        broker = UserDirectory(None, bench.store, view, bytes(32), None, removed.update)
        async with in_background(view.run()):
            await bench.declare("alice")
            await asyncio.sleep(6)
            await broker.begin()
            uid = (await bench.store.get(SECRET, CREDENTIALS))["metadata"]["uid"]
            await bench.store.delete_if(SECRET, CREDENTIALS, uid=uid)
            if is_revoked:
                await bench.delete("alice")
            async with in_background(broker.follow_cluster()):
                await asyncio.sleep(6)
                assert await bench.knows("alice", bench.secret("alice")["password"]) != is_revoked
                await asyncio.sleep(RELOAD_INTERVAL_S)
        assert removed == ({"alice"} if is_revoked else set())

    play(scenario)


def test_an_invalid_user_cannot_log_in_once_its_access_rules_are_deleted():
    async def scenario(bench):
        await bench.declare("bob")
        user = await bench.declare("alice", authorization={"type": "simple", "acls": [ORDERS]})
        await asyncio.sleep(1)
        rename = {"op": "add", "path": "/spec/username", "value": "bob"}
        await bench.store.patch_if(USER, "alice", uid=user["metadata"]["uid"], tests=[], operations=[rename])
        await bench.until_said("alice", "the last valid spec stays in effect")
        (obj,), _ = await bench.store.list(ACCESS_RULES)
        await bench.store.delete_if(ACCESS_RULES, obj["metadata"]["name"], uid=obj["metadata"]["uid"])
        await asyncio.sleep(1)
        assert (await bench.said("alice")).endswith("its AccessRules were deleted")
        assert not await bench.knows("alice", bench.secret("alice")["password"])

    play(scenario)


def test_lost_acls_and_users_of_kafka_clients_are_reported_once_and_stay_deleted():
    async def scenario(bench):
        rule = AclRule(ResourceType.TOPIC, "orders", "User:bob", Operation.READ, Permission.ALLOW)
        rules = await bench.store.create(
            ACCESS_RULES, AccessRules("demo", CREATED_BY_KAFKA_ADMIN, (rule,)).to_object()
        )
        users = {client_key(name): UserEntry(name, {}) for name in ("bob", "carol")}
        await change_credentials(bench.store, "demo", lambda _: users)
        await asyncio.sleep(61)
        await change_credentials(bench.store, "demo", lambda _: {client_key("carol"): None})
        await asyncio.sleep(61)
        assert not bench.notices
        for kind, obj in ((ACCESS_RULES, rules), (SECRET, await bench.store.get(SECRET, CREDENTIALS))):
            await bench.store.delete_if(kind, obj["metadata"]["name"], uid=obj["metadata"]["uid"])
        await asyncio.sleep(130)
        about_rules, about_users = (notice.message for notice in bench.notices)
        assert "1 ACL and 0 quotas" in about_rules
        assert "cannot log in: bob." in about_users
        assert not (await bench.store.list(ACCESS_RULES))[0]

    play(scenario)


def test_an_invalid_edit_that_adds_the_first_acls_keeps_the_password():
    async def scenario(bench):
        await bench.declare("bob")
        user = await bench.declare("alice")
        await asyncio.sleep(1)
        edits = [
            {"op": "add", "path": "/spec/username", "value": "bob"},
            {"op": "add", "path": "/spec/authorization", "value": {"type": "simple", "acls": [ORDERS]}},
        ]
        await bench.store.patch_if(USER, "alice", uid=user["metadata"]["uid"], tests=[], operations=edits)
        await bench.until_said("alice", "the User has no ACLs")
        assert await bench.knows("alice", bench.secret("alice")["password"])

    play(scenario)


def test_an_invalid_user_cannot_log_in_without_its_deny_rules():
    async def scenario(bench):
        await bench.declare("bob")
        user = await bench.declare(
            "alice", authorization={"type": "simple", "acls": [ORDERS | {"type": "deny"}]}
        )
        await asyncio.sleep(1)
        password = bench.secret("alice")["password"]

        async def rename(username):
            change = {"op": "add", "path": "/spec/username", "value": username}
            await bench.store.patch_if(
                USER, "alice", uid=user["metadata"]["uid"], tests=[], operations=[change]
            )
            await asyncio.sleep(1)

        await rename("bob")
        assert await bench.knows("alice", password)
        (obj,), _ = await bench.store.list(ACCESS_RULES)
        await bench.store.delete_if(ACCESS_RULES, obj["metadata"]["name"], uid=obj["metadata"]["uid"])
        await asyncio.sleep(1)
        assert not await bench.knows("alice", password)
        await asyncio.sleep(61)
        assert "cannot log in" in await bench.said("alice")
        await rename("alice")
        assert await bench.knows("alice", password)

    play(scenario)


@pytest.fixture
def world():
    """Everybody may read `orders`, and topics without a rule are open."""
    made = AccessWorld(allow_everyone=True)
    made.set_client_rules([("*", Rule("orders"))])
    yield made
    made.close()


@pytest.mark.parametrize("is_operator_stopped", [False, True])
@pytest.mark.parametrize(("username", "kind"), [("CN=x", "tls"), ("bob", "oauth"), ("bob", "scram-sha-512")])
def test_an_invalid_user_keeps_its_deny_rules_without_its_access_rules(
    world, username, kind, is_operator_stopped
):
    valid = Spec(username, (Rule("salaries"), Rule("orders", allow=False)), kind)
    world.apply("a", valid)
    world.converge()
    world.apply("a", Spec("renamed", (), kind, mistake="host"))
    world.converge()
    broker, world.broker = world.broker, None  # The model must not blame the operator for the deletion.
    if is_operator_stopped:
        world.stop_operator()
    uid = world.server.get(ACCESS_RULES, "demo.user.a")["metadata"]["uid"]
    world.server.delete_if(ACCESS_RULES, "demo.user.a", uid, [])
    if is_operator_stopped:
        world.start_operator()
    world.run()
    world.broker = broker
    world.converge()
    assert world.ready("a").endswith("because its AccessRules were deleted")
    assert world.password_holder(username) is None
    assert not world.allows(username, "Read", "orders")
    assert not world.allows(username, "Read", "salaries"), "the deletion may be a revocation"
    assert not world.allows("stranger", "Read", "salaries")
    world.apply("a", valid)
    world.converge()
    world.apply("a", valid._replace(mistake="host"))
    world.converge()
    assert world.ready("a").endswith("the last valid spec stays in effect")
    assert world.allows(username, "Read", "salaries")


@pytest.mark.parametrize("is_crd_outdated", [False, True])
def test_an_invalid_user_keeps_its_quota_without_its_access_rules(is_crd_outdated):
    async def scenario(bench):
        patch_if, pruned_writes = bench.store.patch_if, []

        async def without_the_field(kind, name, **arguments):
            if arguments.get("subresource") == "status" and arguments["operations"][0]["value"].pop(
                "lastValid", None
            ):
                pruned_writes.append(name)
            return await patch_if(kind, name, **arguments)

        if is_crd_outdated:
            bench.store.patch_if = without_the_field
        user = await bench.declare("app", authentication={"type": "oauth"}, quotas={"producerByteRate": 1024})
        await asyncio.sleep(1)
        mistake = {"op": "add", "path": "/spec/quotas", "value": {"producerByteRate": 0}}
        await patch_if(USER, "app", uid=user["metadata"]["uid"], tests=[], operations=[mistake])
        await asyncio.sleep(1)
        (before,), _ = await bench.store.list(ACCESS_RULES)
        await bench.store.delete_if(ACCESS_RULES, before["metadata"]["name"], uid=before["metadata"]["uid"])
        await asyncio.sleep(121)
        (after,), _ = await bench.store.list(ACCESS_RULES)
        assert after["spec"] == before["spec"]
        assert "has only its Deny rules and its quota" in await bench.said("app")
        assert ("lastValid" in (await bench.store.get(USER, "app"))["status"]) != is_crd_outdated
        assert len(pruned_writes) < 10, "a pruned field starts no further pass"

    play(scenario)


async def lost_users(bench):
    state = ClusterState.from_object(await bench.store.get(CLUSTER_STATE, "demo"))
    return "".join(problem.message for problem in client_users.lost_user_problems(state))


async def create_client_users(bench, *names):
    users = {client_key(name): UserEntry(name, {}) for name in names}
    await change_credentials(bench.store, "demo", lambda _: users)
    await asyncio.sleep(61)


async def delete_credentials(bench):
    uid = (await bench.store.get(SECRET, CREDENTIALS))["metadata"]["uid"]
    await bench.store.delete_if(SECRET, CREDENTIALS, uid=uid)
    await asyncio.sleep(61)


def test_lost_users_of_kafka_clients_are_reported_until_they_return_or_the_loss_is_accepted():
    async def scenario(bench):
        await create_client_users(bench, "bob", "carol")
        assert not await lost_users(bench)
        await delete_credentials(bench)
        assert "cannot log in: bob, carol." in await lost_users(bench)
        await create_client_users(bench, "bob")
        message = await lost_users(bench)
        assert "cannot log in: carol." in message
        incident = re.search(r"accept=(\S+)", message)[1]
        cluster = await bench.store.get(CLUSTER, "demo")
        await swap_annotation(bench.store, CLUSTER, cluster, ANNOTATION_ACCEPT, incident)
        await asyncio.sleep(1)
        assert not await lost_users(bench)
        await delete_credentials(bench)
        assert "cannot log in: bob." in await lost_users(bench)
        await create_client_users(bench, "bob")
        assert not await lost_users(bench)

    play(scenario)


def test_the_cluster_reports_many_lost_users_until_their_secret_is_restored(tmp_path):
    stored = StoredCluster(tmp_path)
    stored.settle()
    cluster = Cluster.from_object(stored.get(CLUSTER, "demo"))
    names = [f"app-{number}" for number in range(200)]
    secret = {"salt-secret": "first"} | {client_key(name): UserEntry(name, {}).encode() for name in names}
    state = ClusterState(cluster="demo")
    messages = []
    for data in (secret, {"salt-secret": "second"}, secret):
        text = client_users.next_client_users(state, cluster, data).to_annotation()
        assert len(text) < 1_000
        state = replace(state, client_users=text)
        stored.use(lambda store, text=text: annotate_state(store, "demo", ANNOTATION_CLIENT_USERS, text))
        stored.settle()
        conditions = stored.get(CLUSTER, "demo")["status"]["conditions"]
        messages.append([entry["message"] for entry in conditions if entry["type"] == "AccessLost"])
    before, (during,), after = messages
    assert (before, after) == ([], [])
    assert "and up to 190 more" in during


@pytest.mark.parametrize(
    ("username", "principals"), [("apps.a", {"User:apps.a", "User:__placeholder"}), ("admin", set())]
)
def test_the_status_of_a_tenants_user_grants_nothing_and_restricts_no_other_user(username, principals):
    deny = AclRule(ResourceType.TOPIC, "apps.x", f"User:{username}", Operation.READ, Permission.DENY)
    rules = (deny, deny._replace(permission=Permission.ALLOW), deny._replace(principal="User:other"))
    spec = {"clusterRef": {"name": "demo"}, "authentication": {"type": "oauth"}, "username": "outside"}
    status = {"lastValid": LastValid(username, rules, ()).to_status()}
    user = User.from_object(new_object(USER, "a", spec) | {"status": status})
    tenants = {"apps": Confinement(Tenant("apps", "apps."))}
    declared = Declared({"apps/a": user}, {}, frozenset({"apps"}), frozenset(), True, tenants)
    (plan,) = plan_users(declared, Stored({}, {})).values()
    assert {rule.principal for rule in plan.rules} == principals
    assert all(rule.permission is Permission.DENY for rule in plan.rules)


def user_with_copy(name, username, copy=None):
    spec = {"clusterRef": {"name": "demo"}, "authentication": {"type": "oauth"}, "username": username}
    obj = new_object(USER, name, spec) | {"status": {"lastValid": copy.to_status()} if copy else {}}
    obj["metadata"]["uid"] = name
    return User.from_object(obj)


def plan_with_tenant(users, max_users=10):
    tenants = {"apps": Confinement(Tenant("apps", "apps.", {"users": max_users}))}
    declared = Declared(users, {}, frozenset({"", "apps"}), frozenset(), True, tenants)
    return {plan.owner: plan for plan in plan_users(declared, Stored({}, {})).values()}


@pytest.mark.parametrize("permission", [Permission.ALLOW, Permission.DENY])
def test_the_status_of_a_tenants_user_closes_no_resource_outside_the_tenant(permission):
    rules = tuple(
        AclRule(ResourceType.TOPIC, name, "User:apps.a", Operation.READ, permission)
        for name in ("*", "orders", "apps.x")
    )
    plans = plan_with_tenant({"apps/a": user_with_copy("a", "outside", LastValid("apps.a", rules, ()))})
    assert [rule.resource_name for rule in plans["apps/a"].rules] == ["apps.x"]


def test_the_status_of_a_tenants_user_reserves_no_username_outside_the_tenant():
    forged = user_with_copy("a", "outside", LastValid("admin", (), ()))
    plans = plan_with_tenant({"apps/a": forged, "admin": user_with_copy("admin", "admin")})
    assert plans["admin"].problem is None


@pytest.mark.parametrize("username", ["apps.b", "outside"])
def test_the_status_of_a_tenants_user_does_not_lift_the_limit_of_users(username):
    deny = AclRule(ResourceType.TOPIC, "apps.x", "User:apps.b", Operation.READ, Permission.DENY)
    forged = user_with_copy("b", username, LastValid("apps.b", (deny,), ()))
    plans = plan_with_tenant({"apps/a": user_with_copy("a", "apps.a"), "apps/b": forged}, max_users=1)
    assert plans["apps/a"].problem is None
    assert "may have 1 Users" in plans["apps/b"].problem.message
    assert not plans["apps/b"].rules
