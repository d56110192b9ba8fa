"""Deleted or edited AccessRules and credentials come back before the next regular pass."""

from __future__ import annotations

import asyncio
import contextlib
import random

import pytest
from tests.harness.operator.user_bench import ORDERS, play

from strandline_broker.authentication.sasl import RELOAD_INTERVAL_S, UserDirectory
from strandline_cluster.acl import AclRule, Operation, Permission, ResourceType
from strandline_cluster.model import (
    ACCESS_RULES,
    CLUSTER_STATE,
    CREATED_BY_KAFKA_ADMIN,
    SECRET,
    USER,
    AccessRules,
)
from strandline_cluster.store import NotFound
from strandline_cluster.user_credentials import UserEntry, change_credentials, client_key
from strandline_cluster.view import ClusterView
from strandline_operator.controller.user_writes import in_background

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
