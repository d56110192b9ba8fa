"""A process that has just started must not take objects that it has not listed yet for deleted objects."""

import pytest
from tests.harness.security.tenants import HOME, SCRAM, tenant_site

from strandline_cluster.access.user_credentials import credentials_secret_name
from strandline_cluster.model import ACCESS_RULES, CLUSTER, REBALANCE, USER
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

ANY_ACL = {
    "resource_type_filter": 1,
    "resource_name_filter": None,
    "pattern_type_filter": 1,
    "principal_filter": None,
    "host_filter": None,
    "operation": 1,
    "permission_type": 1,
}


def stored_access(site):
    """Return the versions of the objects that hold passwords and ACLs."""
    objects = [*site.server(HOME).list_objects(ACCESS_RULES)[0]]
    objects.append(site.get("Secret", HOME, credentials_secret_name("test")))
    return {obj["metadata"]["name"]: obj["metadata"]["resourceVersion"] for obj in objects}


@pytest.mark.parametrize("users_s", [0.1, 0.25, 0.4])
@pytest.mark.parametrize("rules_s", [0.0, 0.3])
async def test_a_new_operator_revokes_no_user_whichever_list_arrives_first(tmp_path, users_s, rules_s):
    async with tenant_site(tmp_path, "shop") as site:
        site.user("shop", authentication=SCRAM, username="shop.app", access="Tenant")
        site.topic("shop", "shop.orders")
        await site.settle()
        before = stored_access(site)
        assert list((await site.logins()).values()) == ["shop.app"]

        site.list_delays_s = {USER: users_s, ACCESS_RULES: rules_s}
        await site.restart_operator()
        await site.settle(5)
        assert stored_access(site) == before
        assert site.may("shop.app", "Read", "shop.orders")


async def test_a_user_that_was_deleted_without_an_operator_is_revoked_after_the_first_list(tmp_path):
    async with tenant_site(tmp_path, "shop") as site:
        site.user("shop", authentication=SCRAM, username="shop.app", access="Tenant")
        await site.settle()
        await site.stop_controller()
        site.delete(USER, "shop", "app")
        site.list_delays_s = {USER: 0.25, ACCESS_RULES: 0.3}
        await site.start_controller()
        await site.settle(5)
        assert await site.logins() == {}
        assert not site.may("shop.app", "Read", "shop.orders")


@pytest.mark.parametrize(
    ("key", "version", "body"),
    [
        (ApiKey.DESCRIBE_ACLS, 3, ANY_ACL),
        (ApiKey.DESCRIBE_CLIENT_QUOTAS, 1, {"components": [], "strict": False}),
    ],
)
async def test_unlisted_acls_and_quotas_are_an_error_and_not_an_empty_list(
    tmp_path, monkeypatch, key, version, body
):
    async with tenant_site(tmp_path) as site:
        client = await site.client("admin")
        assert (await client.ask(key, version, body)).error_code == ErrorCode.NONE
        monkeypatch.setattr(site.node.view, "access_rules", lambda: None)
        assert (await client.ask(key, version, body)).error_code == ErrorCode.REQUEST_TIMED_OUT


async def test_a_drain_is_not_stalled_while_a_new_operator_lists_the_rebalances(tmp_path):
    async with tenant_site(tmp_path) as site:
        await site.stop_controller()
        site.set_tenants(drainedBrokers=[0])
        site.list_delays_s = {REBALANCE: 3.0}
        await site.start_controller()
        await site.settle(2)
        assert "listing the Rebalances" in site.condition(CLUSTER, HOME, "test", "Reconciling")
        assert "no Rebalances" not in site.condition(CLUSTER, HOME, "test", "Stalled")
        await site.settle(5)
        assert "listing the Rebalances" not in str(site.get(CLUSTER, HOME, "test")["status"])
