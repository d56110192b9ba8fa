"""A renamed User keeps its access without a gap, and every other deletion of a User stays a revocation."""

import asyncio
import base64

import pytest
from tests.harness.operator.user_bench import ORDERS, SECRETS, play, within

from strandline_cluster.model import ACCESS_RULES, USER, new_object, new_secret
from strandline_cluster.stores.store import Invalid, Unavailable

PASSWORD = "first-s3cret"
ARGO_CD = {"argocd.argoproj.io/tracking-id": "shop:strandline.io/User:shop/alice"}
GENERATED = {"type": "scram-sha-512"}
SUPPLIED = GENERATED | {"password": {"valueFrom": {"secretKeyRef": {"name": "login", "key": "password"}}}}
OTHER_SOURCE = GENERATED | {"password": {"valueFrom": {"secretKeyRef": {"name": "other", "key": "password"}}}}
SPEC = {"username": "alice", "authentication": SUPPLIED, "authorization": {"acls": [ORDERS]}}


async def declare(bench, name, annotations=ARGO_CD, **changes):
    spec = {"clusterRef": {"name": "demo"}, **SPEC, **changes}
    await bench.store.create(USER, within("shop", new_object(USER, name, spec, annotations=annotations)))
    await asyncio.sleep(1)


async def declare_old(bench, **changes):
    data = {"password": base64.b64encode(PASSWORD.encode()).decode()}
    source = new_secret("login", data, labels={"strandline.io/password-source": "true"})
    await bench.api.put(f"{SECRETS}/login", source)
    await declare(bench, "old", **changes)


async def access(bench):
    """Return the usernames that have a credential, and the distinct ACLs."""
    acls = {rule for rules in (await bench.rules()).values() for rule in rules}
    return tuple((await bench.names()).values()), frozenset(acls)


async def delete_old(bench):
    """Delete the old User, and return each state of `access` that a write has left."""
    states = set()

    def recording(write):
        async def write_and_record(*arguments, **options):
            result = await write(*arguments, **options)
            states.add(await access(bench))
            return result

        return write_and_record

    for method in ("create", "patch_if", "delete_if"):
        setattr(bench.store, method, recording(getattr(bench.store, method)))
    await bench.delete("old")
    await asyncio.sleep(1)
    return states


@pytest.mark.parametrize("annotations", [ARGO_CD, None], ids=["Argo CD", "kubectl"])
@pytest.mark.parametrize("authentication", [SUPPLIED, {"type": "oauth"}], ids=["password", "token"])
def test_no_write_of_a_rename_changes_the_access(authentication, annotations):
    async def scenario(bench):
        await declare_old(bench, authentication=authentication)
        before = await access(bench)
        await declare(bench, "new", annotations, authentication=authentication)
        assert await delete_old(bench) == {before}
        assert list(await bench.rules()) == ["User/new"]
        assert (await bench.said("new")).startswith("True")
        if authentication == SUPPLIED:
            assert await bench.knows("alice", bench.secret("new")["password"])

        await bench.delete("new")
        await asyncio.sleep(1)
        assert await access(bench) == ((), frozenset())

    play(scenario)


@pytest.mark.parametrize(
    ("changes", "is_ready"),
    [({}, True), ({"annotations": None}, False), ({"authorization": {"acls": []}}, False)],
    ids=["same spec", "not tracked", "other ACLs"],
)
def test_argo_cd_can_prune_last_if_the_rename_changes_nothing(changes, is_ready):
    async def scenario(bench):
        await declare_old(bench)
        await declare(bench, "new", **changes)
        assert (await bench.said("new")).startswith(f"{is_ready} ResourceConflict")

    play(scenario)


def test_a_generated_password_is_not_inherited():
    async def scenario(bench):
        await declare_old(bench, authentication=GENERATED)
        await declare(bench, "new", authentication=GENERATED)
        status = await bench.said("new")
        assert status.startswith("False ResourceConflict")
        assert "For a rename, delete old instead" in status
        bench.api.away = True
        await delete_old(bench)
        assert await bench.names() == {}

    play(scenario)


@pytest.mark.parametrize("difference", ["source", "namespace", "unapplied spec"])
def test_a_password_that_the_new_user_does_not_declare_is_revoked(difference):
    async def scenario(bench):
        await declare_old(bench)
        bench.api.away = True  # No other password can be read, so only a revocation removes the old one.
        if difference == "unapplied spec":
            uid = (await bench.store.get(USER, "old"))["metadata"]["uid"]
            change = {"op": "add", "path": "/spec/authentication", "value": OTHER_SOURCE}
            await bench.store.patch_if(USER, "old", uid=uid, tests=[], operations=[change])
            await asyncio.sleep(1)
        if difference == "namespace":
            await bench.allow("apps")
            await bench.declare_in_apps("new", **SPEC)
            await asyncio.sleep(1)
        else:
            await declare(bench, "new", authentication=OTHER_SOURCE)
        assert await bench.knows("alice", PASSWORD)
        await delete_old(bench)
        assert await bench.names() == {}

    play(scenario)


@pytest.mark.parametrize("delay_s", [0, 10], ids=["rejected", "slow"])
def test_a_failed_handover_falls_back_to_a_revocation(delay_s):
    async def scenario(bench):
        await declare_old(bench)
        await declare(bench, "new")
        create = bench.store.create

        async def reject_rules(kind, obj):
            assert kind == ACCESS_RULES
            await asyncio.sleep(delay_s)
            raise Invalid("rejected by a webhook")

        bench.store.create = reject_rules
        await delete_old(bench)
        assert await bench.names() == {}
        bench.store.create = create
        await asyncio.sleep(60)
        assert await bench.knows("alice", PASSWORD)

    play(scenario)


def test_an_heir_is_not_ready_while_it_lacks_the_access():
    async def scenario(bench):
        await declare_old(bench)
        await declare(bench, "new")
        create = bench.store.create

        async def fail(_kind, _obj):
            raise Unavailable("a webhook is unreachable")

        bench.store.create = fail
        await delete_old(bench)
        await asyncio.sleep(60)
        assert await bench.names() == {}
        assert (await bench.said("new")).startswith("False Applying")
        bench.store.create = create
        await asyncio.sleep(120)
        assert (await bench.said("new")).startswith("True Ready")

    play(scenario)
