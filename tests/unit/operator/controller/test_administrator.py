"""The generated administrator has a password exactly while it is a super user, and its name cannot be taken."""

from dataclasses import replace

from tests.harness.operator.kubernetes.builders import cluster_of
from tests.harness.operator.user_bench import SECRETS, Bench, play

from strandline_cluster.access.tenancy import obstacle_of
from strandline_cluster.model import CLUSTER

ON_BY_DEFAULT = {"defaultAuthorization": True}


async def change(b: Bench, path: str, value: object) -> None:
    uid = (await b.store.get(CLUSTER, "demo"))["metadata"]["uid"]
    operations = [{"op": "add", "path": path, "value": value}]
    subresource = "status" if path == "/status" else None
    await b.store.patch_if(CLUSTER, "demo", uid=uid, tests=[], operations=operations, subresource=subresource)


def test_the_password_follows_the_super_users():
    async def scenario(b: Bench) -> None:
        await b.declare("alice")
        await b.until_known(alice="alice")
        await change(b, "/status", ON_BY_DEFAULT)
        await b.until_known(alice="alice", __admin="__admin")
        password = b.secret("demo-admin")["password"]
        assert await b.knows("__admin", password)
        (owner,) = b.api.objects[f"{SECRETS}/demo-admin"]["metadata"]["ownerReferences"]
        assert (owner["kind"], owner["name"]) == (CLUSTER, "demo")

        await change(b, "/spec/authorization", {"type": "simple", "superUsers": ["__admin"]})
        await b.declare("bob")
        await b.until_known(alice="alice", bob="bob", __admin="__admin")
        assert await b.knows("__admin", password)

        await b.api.remove(f"{SECRETS}/demo-admin")

        async def is_replaced() -> bool:
            return not await b.knows("__admin", password)

        await b.until(is_replaced)
        assert await b.knows("__admin", b.secret("demo-admin")["password"])

        await change(b, "/spec/authorization", {"type": "simple"})
        await b.until_known(alice="alice", bob="bob")

    play(scenario)


def test_no_user_takes_the_name_or_the_secret():
    async def scenario(b: Bench) -> None:
        await change(b, "/status", ON_BY_DEFAULT)
        await b.until_known(__admin="__admin")
        before = b.secret("demo-admin")
        await b.declare("thief", username="__admin")
        await b.declare("demo-admin")
        await b.until_said("thief", "the name is reserved")
        await b.until_said("demo-admin", "belongs to another owner")
        assert b.secret("demo-admin") == before
        assert await b.names() == {"user.__admin": "__admin"}

    play(scenario)


def test_an_existing_user_keeps_its_secret_and_the_cluster_reports_that():
    async def scenario(b: Bench) -> None:
        problems = []
        b.keeper.report_administrator = problems.append
        await b.declare("demo-admin")
        await b.until_said("demo-admin", "True")
        await change(b, "/status", ON_BY_DEFAULT)

        async def is_reported() -> bool:
            return problems[-1] is not None

        await b.until(is_reported)
        assert "name your own super users" in problems[-1].message
        assert b.secret("demo-admin")["username"] == "demo-admin"

    play(scenario)


def test_tenants_need_acls_that_the_brokers_enforce():
    assert obstacle_of(cluster_of({}))
    assert not obstacle_of(replace(cluster_of({}), status=ON_BY_DEFAULT))


def test_an_earlier_user_without_a_password_does_not_hold_the_name():
    async def scenario(b: Bench) -> None:
        acls = [{"resource": {"type": "topic", "name": "t"}, "operations": ["Read"]}]
        await b.declare(
            "holder", username="__admin", authentication={"type": "tls"}, authorization={"acls": acls}
        )
        await b.until_said("holder", "the name is reserved")
        await change(b, "/status", ON_BY_DEFAULT)
        await b.until_known(__admin="__admin")

    play(scenario)
