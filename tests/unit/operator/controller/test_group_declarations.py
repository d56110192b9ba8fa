"""The operator stores the group configs that Users declare, and reports every reason why they are not in effect."""

import asyncio
import contextlib
import copy
from types import SimpleNamespace

import pytest
from tests.harness.operator.user_bench import ORDERS, play

from strandline_cluster.access.tenancy import Confinement, Tenant
from strandline_cluster.model import ACCESS_RULES, CLUSTER, USER, AccessRules, GroupDeclaration
from strandline_cluster.settings.group_config import DEAD_LETTER_PRINCIPAL, DEAD_LETTER_TOPIC
from strandline_cluster.stores.store import Unavailable
from strandline_cluster.views.cache import ClusterCache
from strandline_operator.controller.rollback.user_hold import UserHold
from strandline_operator.controller.users import group_plans
from strandline_operator.controller.users.controller import declared_users
from strandline_operator.controller.users.user_plans import Plan, StoredRules
from strandline_operator.controller.users.user_writes import Enforcement

RESET = "share.auto.offset.reset"
EARLIEST = {RESET: "earliest"}
LETTERS = {DEAD_LETTER_TOPIC: "dlq.mailers"}
WRITE_LETTERS = {"resource": {"type": "topic", "name": "dlq.mailers"}, "operations": ["Write"]}


def groups(name="mailers", config=EARLIEST):
    return [{"name": name, "config": config}]


def acls(*entries):
    return {"type": "simple", "acls": list(entries)}


async def edit(store, kind, name, field, value):
    uid = (await store.get(kind, name))["metadata"]["uid"]
    operation = {"op": "add", "path": f"/spec/{field}", "value": value}
    await store.patch_if(kind, name, uid=uid, tests=[], operations=[operation])


async def in_effect(bench):
    """Return the owner and the visible configs of each declared group, as a broker sees them."""
    await asyncio.sleep(1)
    view = ClusterCache("demo")
    view.replace(ACCESS_RULES, (await bench.store.list(ACCESS_RULES))[0])
    configs = view.group_configs()
    return {
        name: (source.managed_by, {k: v for k, v in configs.by_group[name].items() if "strandline" not in k})
        for name, source in configs.declared_in.items()
    }


async def add_tenant(bench, prefix):
    await edit(bench.store, CLUSTER, "demo", "tenants", [{"namespace": "apps", "prefix": prefix}])
    bench.keeper.confine({"apps": Confinement(Tenant("apps", prefix))})


def test_a_declaration_follows_the_user_and_its_end_is_an_event():
    async def scenario(bench):
        await bench.declare("mailer", groups=groups(config={"share.delivery.count.limit": 3}))
        assert await in_effect(bench) == {"mailers": ("User/mailer", {"share.delivery.count.limit": "3"})}
        assert (await bench.said("mailer")).startswith("True")
        await edit(bench.store, USER, "mailer", "groups", groups())
        assert await in_effect(bench) == {"mailers": ("User/mailer", EARLIEST)}
        assert not bench.notices
        await bench.delete("mailer")
        assert await in_effect(bench) == {}
        assert await bench.rules() == {}
        (notice,) = bench.notices
        assert (notice.reason, notice.warning) == ("GroupConfigsRemoved", True)
        assert notice.message.startswith("User mailer no longer declares the configs of mailers;")

    play(scenario)


@pytest.mark.parametrize(
    ("declared", "message"),
    [
        (groups(config={"share.auto.offset.rest": "earliest"}), "Unknown group config name"),
        (groups(config={"share.isolation.level": "committed"}), "String must be one of"),
        (groups(config={DEAD_LETTER_TOPIC: "letters"}), 'must start with "dlq."'),
        (groups(config={DEAD_LETTER_PRINCIPAL: "User:admin"}), "Unknown group config name"),
        (groups("é" * 125), "1 to 249 bytes"),
        (groups() * 2, "two entries"),
        ([{"name": f"g{number}"} for number in range(21)], "the limit is 20"),
    ],
)
def test_an_invalid_value_keeps_the_last_valid_configs(declared, message):
    async def scenario(bench):
        await bench.declare("mailer", groups=groups(config=LETTERS))
        before = await in_effect(bench)
        await edit(bench.store, USER, "mailer", "groups", declared)
        assert await in_effect(bench) == before == {"mailers": ("User/mailer", LETTERS)}
        status = await bench.said("mailer")
        assert status.startswith("False InvalidConfig")
        assert message in status

    play(scenario)


def test_an_unreadable_user_keeps_its_group():
    async def scenario(bench):
        await bench.declare("mailer", groups=groups())
        await asyncio.sleep(1)
        await edit(bench.store, USER, "mailer", "authentication", {})
        await bench.declare("second", groups=groups(config={}))
        assert await in_effect(bench) == {"mailers": ("User/mailer", EARLIEST)}
        assert "User mailer already declares" in await bench.said("second")

    play(scenario)


def test_the_holder_keeps_a_group_against_an_older_user_which_keeps_its_login_and_acls():
    async def scenario(bench):
        await bench.declare("older", authorization=acls(ORDERS))
        await bench.declare("younger", groups=groups())
        await asyncio.sleep(1)
        await edit(bench.store, USER, "older", "groups", groups(config={}) + groups("own"))
        assert await in_effect(bench) == {
            "mailers": ("User/younger", EARLIEST),
            "own": ("User/older", EARLIEST),
        }
        assert (await bench.said("older")).startswith("False ResourceConflict: User younger already declares")
        assert await bench.knows("older", bench.secret("older")["password"])
        assert len((await bench.rules())["User/older"]) == 2

    play(scenario)


def test_the_older_of_two_new_users_gets_the_group_and_passes_it_on_without_a_gap():
    async def scenario(bench):
        await bench.declare("b", groups=groups())
        await bench.declare("a", groups=groups(config=LETTERS))
        assert await in_effect(bench) == {"mailers": ("User/b", EARLIEST)}
        create = bench.store.create

        async def unavailable(kind, obj):
            raise Unavailable("the store is busy")

        bench.store.create = unavailable
        await bench.delete("b")
        assert await in_effect(bench) == {"mailers": ("User/b", EARLIEST)}
        bench.store.create = create
        await asyncio.sleep(20)
        assert await in_effect(bench) == {"mailers": ("User/a", LETTERS)}
        assert list(await bench.rules()) == ["User/a"]
        assert not bench.notices

    play(scenario)


@pytest.mark.parametrize(
    ("entries", "is_ready"),
    [
        ([WRITE_LETTERS], True),
        ([ORDERS], False),
        ([WRITE_LETTERS | {"host": "10.0.0.1"}], False),
        ([WRITE_LETTERS, WRITE_LETTERS | {"type": "deny", "host": "10.0.0.1"}], False),
    ],
)
def test_a_user_that_cannot_write_its_letters_is_reported_before_a_job_fails(entries, is_ready):
    async def scenario(bench):
        await edit(bench.store, CLUSTER, "demo", "authorization", {"type": "simple"})
        await bench.declare("mailer", authorization=acls(*entries), groups=groups(config=LETTERS))
        assert await in_effect(bench) == {"mailers": ("User/mailer", LETTERS)}
        assert (await bench.said("mailer")).startswith("True" if is_ready else "False DeadLettersBlocked")

    play(scenario)


@pytest.mark.parametrize(
    "declared", [groups("mailers"), groups("apps.mailers", LETTERS)], ids=["group", "dead-letter topic"]
)
def test_a_tenant_cannot_declare_names_outside_its_prefix(declared):
    async def scenario(bench):
        await add_tenant(bench, "apps.")
        await bench.declare_in_apps("mailer", username="apps.mailer", groups=declared)
        assert await in_effect(bench) == {}
        assert (await bench.said("mailer", bench.apps)).startswith("False OutsideTenant")

    play(scenario)


def test_a_new_prefix_drops_the_declarations_that_a_tenant_may_no_longer_have():
    async def scenario(bench):
        await add_tenant(bench, "apps.")
        declared = groups("apps.x.kept") + groups("apps.lost", {DEAD_LETTER_TOPIC: "apps.dlq.jobs"})
        await bench.declare_in_apps("mailer", username="apps.x.mailer", groups=declared)
        assert set(await in_effect(bench)) == {"apps.x.kept", "apps.lost"}
        await add_tenant(bench, "apps.x.")
        assert set(await in_effect(bench)) == {"apps.x.kept"}

    play(scenario)


def test_dead_letter_topics_are_not_judged_before_the_tenants_are_known():
    async def scenario(bench):
        await edit(bench.store, CLUSTER, "demo", "tenants", [{"namespace": "apps", "prefix": "apps."}])
        await bench.declare("valid", groups=groups("apps.valid", {DEAD_LETTER_TOPIC: "apps.dlq.jobs"}))
        await bench.declare("invalid", groups=groups("apps.invalid", LETTERS))
        assert await in_effect(bench) == {}
        assert "InvalidConfig" not in await bench.said("valid")
        await add_tenant(bench, "apps.")
        assert set(await in_effect(bench)) == {"apps.valid"}
        assert (await bench.said("valid")).startswith("True")
        assert (await bench.said("invalid")).startswith("False InvalidConfig")

    play(scenario)


def test_a_tenant_uses_up_only_its_own_limit(monkeypatch):
    monkeypatch.setattr(group_plans, "MAX_GROUPS_PER_TENANT", 2)
    monkeypatch.setattr(group_plans, "MAX_GROUPS_OUTSIDE_TENANTS", 1)

    async def scenario(bench):
        await add_tenant(bench, "apps.")
        declared = [{"name": f"apps.{number}"} for number in range(3)]
        await bench.declare_in_apps("mailer", username="apps.mailer", groups=declared)
        await bench.declare("own", groups=groups("first") + groups("second"))
        assert set(await in_effect(bench)) == {"apps.0", "apps.1", "first"}
        assert (await bench.said("mailer", bench.apps)).startswith("False TenantLimitExceeded")
        assert "may declare 1 groups" in await bench.said("own")

    play(scenario)


def test_a_user_of_an_allowed_namespace_may_declare_any_group():
    async def scenario(bench):
        await bench.allow("apps")
        await bench.declare_in_apps("mailer", groups=groups())
        assert await in_effect(bench) == {"mailers": ("User/apps/mailer", EARLIEST)}

    play(scenario)


def test_groups_return_after_an_older_operator_has_rewritten_the_access_rules():
    async def scenario(bench):
        await bench.declare("mailer", authorization=acls(ORDERS), groups=groups())
        await asyncio.sleep(1)
        obj = await bench.store.get(ACCESS_RULES, "demo.user.mailer")
        removal = {"op": "remove", "path": "/spec/groups"}
        await bench.store.patch_if(
            ACCESS_RULES, "demo.user.mailer", uid=obj["metadata"]["uid"], tests=[], operations=[removal]
        )
        assert await in_effect(bench) == {"mailers": ("User/mailer", EARLIEST)}

    play(scenario)


@contextlib.contextmanager
def outdated_crd(store):
    """Drop `spec.groups` from all writes of AccessRules, as the API server does. Yield the list of those writes."""
    create, patch_if, writes = store.create, store.patch_if, []

    async def pruning_create(kind, obj):
        if kind == ACCESS_RULES:
            obj = copy.deepcopy(obj)
            writes.append(obj["spec"].pop("groups", None))
        return await create(kind, obj)

    async def pruning_patch(kind, name, *, operations, **options):
        if kind == ACCESS_RULES:
            operations = copy.deepcopy(operations)
            writes.append(operations[0]["value"].pop("groups", None))
        return await patch_if(kind, name, operations=operations, **options)

    store.create, store.patch_if = pruning_create, pruning_patch
    yield writes
    store.create, store.patch_if = create, patch_if


@pytest.mark.parametrize("spec", [{}, {"authorization": acls(ORDERS)}], ids=["only groups", "with ACLs"])
def test_an_outdated_crd_is_reported_and_costs_one_write_in_each_regular_pass(spec):
    async def scenario(bench):
        with outdated_crd(bench.store) as writes:
            await bench.declare("mailer", groups=groups(), **spec)
            await asyncio.sleep(5)
            writes.clear()
            await asyncio.sleep(300)
            assert 1 <= len(writes) <= 6
            status = await bench.said("mailer")
            assert status.startswith("False NotSupported: the configs in spec.groups are not in effect")
            assert await bench.knows("mailer", bench.secret("mailer")["password"])
        await asyncio.sleep(70)
        assert await in_effect(bench) == {"mailers": ("User/mailer", EARLIEST)}
        assert (await bench.said("mailer")).startswith("True")

    play(scenario)


def declaration(name, config=LETTERS):
    return GroupDeclaration(name, "User:mailer", config)


def test_restored_configs_stay_until_a_user_replaces_them():
    async def scenario(bench):
        restored = AccessRules("demo", "Restored/mailer", (), groups=(declaration("a"), declaration("b")))
        await bench.store.create(ACCESS_RULES, restored.to_object())
        await bench.declare("other", groups=groups("a"))
        assert await in_effect(bench) == {"a": ("User/other", EARLIEST), "b": ("Restored/mailer", LETTERS)}
        await bench.delete("other")
        await bench.declare("mailer", groups=groups("b", {RESET: "soon"}))
        assert await in_effect(bench) == {"b": ("Restored/mailer", LETTERS)}
        await edit(bench.store, USER, "mailer", "groups", [])
        assert await in_effect(bench) == {}
        assert await bench.rules() == {}

    play(scenario)


def test_restored_configs_end_when_their_group_leaves_the_tenant():
    async def scenario(bench):
        await add_tenant(bench, "a.")
        owners = {
            "a.x.jobs": "apps/mailer",
            "a.y.jobs": "apps/mailer",
            "b.jobs": "absent/mailer",
            "b.own": "admin",
        }
        for owner in set(owners.values()):
            declared = tuple(declaration(name, EARLIEST) for name in owners if owners[name] == owner)
            restored = AccessRules("demo", f"Restored/{owner}", (), groups=declared)
            await bench.store.create(ACCESS_RULES, restored.to_object())
        await add_tenant(bench, "a.x.")
        assert set(await in_effect(bench)) == {"a.x.jobs", "b.jobs", "b.own"}
        await add_tenant(bench, "b.")
        assert set(await in_effect(bench)) == {"b.own"}

    play(scenario)


def test_a_hold_keeps_the_recovered_configs_against_a_user_from_an_older_store():
    recovered = AccessRules("demo", "User/mailer", (), groups=(declaration("mailers"),))
    stored = {"user.mailer": StoredRules(recovered.to_object(), recovered)}
    user = SimpleNamespace(uid="1", meta=SimpleNamespace(generation=1), has_password=False)
    for plan in (Plan("mailer", user), Plan("mailer")):
        plans = {"user.mailer": plan}
        (difference,) = UserHold(1).restrict(plans, stored, frozenset({""}))
        assert "its group mailers" in difference
        assert plans["user.mailer"].groups == recovered.groups


def test_a_deleted_cluster_keeps_the_configs_of_its_users():
    async def scenario(bench):
        await bench.declare("mailer", groups=groups())
        before = await in_effect(bench)
        view = ClusterCache("demo")
        view.replace(USER, (await bench.store.list(USER))[0])
        declared = declared_users({"": view}, "shop", all_namespaces=False)
        await Enforcement(bench.store, "demo").run(declared, revoke_only=True)
        (obj,), _ = await bench.store.list(ACCESS_RULES)
        assert obj["metadata"]["generation"] == 1
        assert await in_effect(bench) == before

    play(scenario)
