"""A namespace is a tenant: it is confined to its prefix, and nothing that happens to it deletes records by accident."""

import asyncio
import json
import logging
from datetime import timedelta
from functools import partial
from unittest import mock

from tests.harness.brokers.in_process import eventually, now, until
from tests.harness.brokers.raw_client import FETCH_V, PRODUCE_V, batch, fetch, produce, row, values
from tests.harness.security.tenants import (
    AUTHORIZATION,
    BY_LABEL,
    HOME,
    REFERENCE,
    SCRAM,
    account,
    acls,
    tenant_site,
)
from tests.harness.share.share_client import Ack, ShareMember, acquired, alter_offsets
from tests.virtual.memory_store import MemoryStore
from tests.virtual.store import MemoryStore as StoreClient
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.api.topics import find_topic, new_topic_object
from strandline_broker.coordinator.activity_report import Client, decode_obstacles
from strandline_broker.security.throttles import ANY_HOST
from strandline_cluster.access.acl import AclRule, Operation, ResourceType
from strandline_cluster.model import (
    ACCESS_RULES,
    CLUSTER,
    NAMESPACE,
    TOPIC,
    TOPIC_FINALIZER,
    USER,
    AccessRules,
    TopicOwner,
)
from strandline_cluster.model.declaration import ANNOTATION_LAST_APPLIED
from strandline_cluster.settings import cluster_settings
from strandline_cluster.settings.group_config import OBSTACLES_KEY
from strandline_operator.controller.bucket.flush import request_flush
from strandline_operator.controller.users.outsiders import reject_outsiders
from strandline_operator.monitoring.metrics import OperatorMetrics
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

SHOP, BILLING = account("shop"), account("billing")
TIMEOUT = timedelta(seconds=10)
UNDELETE = {"strandline.io/undelete": "true"}


def with_tenants(*tenants, **spec):
    """Run an async test in a Site. A logged error fails it, such as an incremental decision that differs."""

    def decorate(scenario):
        def test(tmp_path, caplog):
            async def main():
                async with tenant_site(tmp_path, *tenants, **spec) as site:
                    await scenario(site)

            run_on_virtual_time(main())
            assert not [record for record in caplog.records if record.levelno >= logging.ERROR]

        return test

    return decorate


async def create(client, name, partitions=1, **config):
    configs = [{"name": key.replace("_", "."), "value": value} for key, value in config.items()]
    topic = {
        "name": name,
        "num_partitions": partitions,
        "replication_factor": 1,
        "assignments": [],
        "configs": configs,
    }
    body = {"topics": [topic], "timeout": TIMEOUT, "validate_only": False}
    return (await client.ask(ApiKey.CREATE_TOPICS, 7, body)).topics[0]


async def grow(client, name, count):
    body = {
        "topics": [{"name": name, "count": count, "assignments": None}],
        "timeout": TIMEOUT,
        "validate_only": False,
    }
    return (await client.ask(ApiKey.CREATE_PARTITIONS, 3, body)).results[0]


async def configure(client, name, value, key="retention.ms"):
    """Set a topic config, or delete it if `value` is None."""
    configs = [{"name": key, "config_operation": int(value is None), "value": value}]
    body = {
        "resources": [{"resource_type": 2, "resource_name": name, "configs": configs}],
        "validate_only": False,
    }
    return (await client.ask(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, body)).responses[0]


async def delete(client, name):
    body = {"topics": [{"name": name, "topic_id": None}], "timeout": TIMEOUT}
    return (await client.ask(ApiKey.DELETE_TOPICS, 6, body)).responses[0]


async def write(client, name, value=b"x"):
    return await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce(name, {0: batch(value)}))


async def read(client, name):
    return row(await client.ask(ApiKey.FETCH, FETCH_V, fetch(name, {0: 0})))


def tenants_of(site):
    return sorted(one["namespace"] for one in site.controller.tenant_statuses)


@with_tenants("shop", "billing")
async def test_tenants_are_isolated_until_one_shares_a_topic(site):
    site.topic("shop", "shop.orders")
    site.topic("shop", "orders")
    site.user("shop")
    site.user("billing")
    await site.settle()
    assert 'use "shop.orders"' in site.condition(TOPIC, "shop", "orders")
    assert site.served("orders") is None
    shop, billing = await site.client(SHOP), await site.client(BILLING)
    assert row(await write(shop, "shop.orders")).error_code == ErrorCode.NONE
    assert (await read(billing, "shop.orders")).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED

    site.topic("shop", "shop.orders", sharedWith=["billing"])
    await site.settle()
    assert values(await read(billing, "shop.orders")) == [(0, b"x")]
    assert row(await write(billing, "shop.orders")).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED

    site.delete(TOPIC, "shop", "shop.orders")
    await site.settle(16)
    assert site.served("shop.orders").owner == TopicOwner("shop")
    assert not site.may(BILLING, "Read", "shop.orders")
    assert site.get(CLUSTER, HOME, "test")["status"]["tenants"][1] == {
        "namespace": "shop",
        "prefix": "shop.",
        "usage": {"topics": 1, "partitions": 1},
        "limits": {},
    }
    metrics = OperatorMetrics()
    metrics.track_brokers(HOME, "test", site.controller)
    labels = {"cluster_namespace": HOME, "cluster_name": "test", "tenant": "shop", "resource": "topics"}
    assert metrics.registry.get_sample_value("strandline_operator_tenant_usage", labels) == 1
    conditions = next(family for family in metrics.registry.collect() if family.name.endswith("_condition"))
    ready = [row.labels for row in conditions.samples if row.labels["type"] == "Ready"]
    assert ("Cluster", HOME, "True") in [
        (row["kind"], row["object_namespace"], row["status"]) for row in ready
    ]


@with_tenants(BY_LABEL)
async def test_a_selected_namespace_waits_for_its_grant_instead_of_being_stalled(site):
    cluster = site.controller.view.cluster
    for namespace, labels, stalled in (("shop", {"kafka": "yes"}, "False"), ("other", {}, "True")):
        site.user(namespace)
        store = StoreClient(site.server(namespace))
        # A restore records no grants until its brokers have started.
        await reject_outsiders(store, namespace, (HOME, "test"), cluster, None, 0, labels)
        await store.close()
        conditions = {row["type"]: row for row in site.get(USER, namespace, "app")["status"]["conditions"]}
        assert conditions["Stalled"]["status"] == stalled
        assert ("allowedNamespaces" in conditions["Ready"]["message"]) is (namespace == "other")


@with_tenants("shop", "billing")
async def test_a_withdrawn_share_ends_even_for_an_invalid_or_unreadable_user(site):
    reader = acls(("topic", "shop.orders", "Read"), ("topic", "billing.own", "Read"))
    site.user("billing", serviceAccountName="app", authorization=reader)
    for is_readable in (True, False):
        site.topic("shop", "shop.orders", sharedWith=["billing"])
        await site.settle()
        assert site.may(BILLING, "Read", "shop.orders")
        if not is_readable:
            site.forbidden.add("billing")
            await site.restart_operator()
        site.topic("shop", "shop.orders")
        await site.settle(5)
        assert not site.may(BILLING, "Read", "shop.orders")
        assert site.may(BILLING, "Read", "billing.own")


@with_tenants("shop", "billing")
async def test_a_user_cannot_claim_a_foreign_identity(site):
    rule = AclRule(ResourceType.TOPIC, "salaries", "User:shop.auditor", Operation.READ)
    await site.store.create(ACCESS_RULES, AccessRules("test", "kafka-admin", (rule,)).to_object())
    claims = [
        ("admin", "scram-sha-512", 'use "shop.admin"'),
        ("shop.root", "scram-sha-512", "reserved by the Cluster"),
        ("shop.auditor", "scram-sha-512", "a Kafka client has created ACLs"),
        ("billing.app", "scram-sha-512", 'must start with "shop."'),
        (BILLING, "oauth", "ServiceAccount of another namespace"),
        ("CN=admin,O=shop.", "tls", 'use "shop.admin"'),
        ("CN=shop.a,CN=admin", "tls", 'use "shop.admin"'),
        ("O=x\\,CN=shop.a", "tls", "needs a CN"),
    ]
    for number, (username, kind, _) in enumerate(claims):
        site.user("shop", f"u{number}", username=username, authentication={"type": kind}, access="Tenant")
    site.user("shop", "shop.good", authentication=SCRAM, access="Tenant")
    site.user("shop", "tls", username="CN=shop.a,O=Example", authentication={"type": "tls"}, access="Tenant")
    await site.settle()
    for number, (_, _, advice) in enumerate(claims):
        assert advice in site.condition(USER, "shop", f"u{number}")
    assert list((await site.logins()).values()) == ["shop.good"]
    assert site.may("CN=shop.a,O=Example", "Write", "shop.x")
    assert len(site.names(ACCESS_RULES, HOME)) == 3

    site.set_tenants({"namespace": "shop"}, authorization={"type": "simple", "superUsers": ["shop.good"]})
    await site.settle()
    assert "shop.good" not in (await site.logins()).values()


@with_tenants("shop")
async def test_overlapping_prefixes_never_displace_a_tenant(site):
    overlapping = {"eu": "shop.eu.", "short": "shop", "metrics": "shop_x"}
    entries = [{"namespace": name, "prefix": prefix} for name, prefix in overlapping.items()]
    site.set_tenants(*entries, {"namespace": "shopping"}, {"namespace": "shop"})
    site.topic("eu", "shop.eu.orders")
    await site.settle()
    assert tenants_of(site) == ["shop", "shopping"]
    assert site.condition(CLUSTER, HOME, "test", "TenantsRejected").count("overlaps the prefix") == 3
    assert site.condition(TOPIC, "eu", "shop.eu.orders").startswith("NamespaceNotAllowed")


@with_tenants("shop")
async def test_wildcards_and_rules_outside_the_prefix_are_rejected(site):
    entries = [
        ("topic", "*", "Read"),
        ("topic", "shop", "Read", "prefix"),
        ("topic", "billing.x", "Read", "literal", "deny"),
        ("group", "readers", "Read"),
        ("transactionalId", "*", "Write"),
        ("cluster", "kafka-cluster", "Create"),
    ]
    for number, entry in enumerate(entries):
        site.user("shop", f"u{number}", serviceAccountName=f"u{number}", authorization=acls(entry))
    site.user(HOME)
    await site.settle()
    assert all(site.condition(USER, "shop", f"u{n}").startswith("OutsideTenant") for n in range(len(entries)))
    assert site.condition(USER, "shop", "u1").endswith('use "shop."')
    assert "for Users in a tenant's namespace" in site.condition(USER, HOME, "app")
    assert not site.names(ACCESS_RULES, HOME)


@with_tenants({"namespace": "shop", "limits": {"topics": 3, "partitions": 6, "retentionMs": 5000}})
async def test_topics_of_kafka_clients_count_towards_the_limits(site):
    site.user("shop")
    site.topic("shop", "shop.declared", partitions=2)
    site.topic("shop", "shop.long", config={"retention.ms": 5001})
    await site.settle()
    assert "may use at most 5000" in site.condition(TOPIC, "shop", "shop.long")
    client = await site.client(SHOP)
    assert (await create(client, "other")).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    assert (await create(client, "shop.repartition", 2, retention_ms="-1")).error_code == ErrorCode.NONE
    assert {site.served(name).config["retention.ms"] for name in ("shop.declared", "shop.repartition")} == {
        "5000"
    }
    for response, limit in (
        (await create(client, "shop.wide", 3), "6 partitions"),
        (await grow(client, "shop.repartition", 5), "6 partitions"),
        (await create(client, "shop.old", retention_ms="9000"), "at most 5000"),
        (await configure(client, "shop.repartition", "9000"), "at most 5000"),
    ):
        assert (response.error_code, limit in response.error_message) == (ErrorCode.POLICY_VIOLATION, True)

    many = [
        {"name": f"shop.{n}", "num_partitions": 1, "replication_factor": 1, "assignments": [], "configs": []}
        for n in "xyz"
    ]
    checked = await client.ask(
        ApiKey.CREATE_TOPICS, 7, {"topics": many, "timeout": TIMEOUT, "validate_only": True}
    )
    assert [one.error_code for one in checked.topics] == [ErrorCode.NONE, *2 * [ErrorCode.POLICY_VIOLATION]]

    # The broker's check passes for both of two concurrent requests, so the operator decides.
    other = await site.client(SHOP)
    responses = await asyncio.gather(create(client, "shop.a"), create(other, "shop.b"))
    assert sorted(one.error_code for one in responses) == [ErrorCode.NONE, ErrorCode.POLICY_VIOLATION]
    site.topic("shop", "shop.waiting")
    await site.settle()
    assert "may have 3 topics" in site.condition(TOPIC, "shop", "shop.waiting")
    assert (await delete(client, "shop.repartition")).error_code == ErrorCode.NONE
    await site.settle()
    assert site.served("shop.waiting") is not None


@with_tenants({"namespace": "shop", "limits": {"retentionMs": 5000}})
async def test_a_config_change_succeeds_when_the_limit_replaces_its_value(site):
    site.user("shop")
    await site.settle()
    client = await site.client(SHOP)
    assert (await create(client, "shop.orders", retention_ms="1000")).error_code == ErrorCode.NONE
    assert (await configure(client, "shop.orders", None)).error_code == ErrorCode.NONE
    assert site.served("shop.orders").config["retention.ms"] == "5000"
    for local_ms, served in (("9000", "-2"), ("2000", "2000"), ("-1", "-2")):
        response = await configure(client, "shop.orders", local_ms, "local.retention.ms")
        assert response.error_code == ErrorCode.NONE
        assert site.served("shop.orders").config["local.retention.ms"] == served


@with_tenants({"namespace": "shop", "limits": {"retentionMs": 5000}})
async def test_a_retention_limit_needs_a_cleanup_policy_that_deletes(site):
    site.user("shop")
    site.topic("shop", "shop.table", config={"cleanup.policy": "compact"})
    await site.settle()
    assert "allowCompactOnly" in site.condition(TOPIC, "shop", "shop.table", "TenantLimitExceeded")
    client = await site.client(SHOP)
    assert not (await create(client, "shop.both", cleanup_policy="compact, delete")).error_code
    for policy in ("compact", ""):
        for response in (
            await create(client, "shop.new", cleanup_policy=policy),
            await configure(client, "shop.both", policy, "cleanup.policy"),
        ):
            assert response.error_code == ErrorCode.POLICY_VIOLATION
    assert site.get(TOPIC, HOME, "shop.both")["spec"]["config"] == {"cleanup.policy": "compact,delete"}

    entry = {"namespace": "shop", "limits": {"retentionMs": 5000}}
    site.set_tenants({**entry, "allowCompactOnly": True})
    await site.settle()
    assert not (await create(client, "shop.changelog", cleanup_policy="compact")).error_code
    assert (await create(client, "shop.new", cleanup_policy="")).error_code == ErrorCode.POLICY_VIOLATION
    assert not site.condition(CLUSTER, HOME, "test", "TenantLimitExceeded")

    site.set_tenants(entry, config={"cleanup.policy": "compact"})
    site.topic("shop", "shop.inherits")
    await site.settle()
    assert site.served("shop.inherits") is None
    assert site.served("shop.table").config["cleanup.policy"] == "compact", "no record is deleted"
    assert "shop.changelog, shop.table" in site.condition(CLUSTER, HOME, "test", "TenantLimitExceeded")


@with_tenants({"namespace": "shop", "limits": {"partitions": 4, "retentionMs": 9000}})
async def test_topics_that_a_lower_retention_limit_does_not_change_are_reported(site):
    def retention_ms():
        return [int(site.served(name).config["retention.ms"]) for name in names]

    names = ("shop.default", "shop.explicit", "shop.paused", "shop.retained")
    for name in names:
        site.topic("shop", name, config={"retention.ms": 9000} if name == "shop.explicit" else {})
    await site.settle()
    pause = {"op": "add", "path": "/metadata/annotations", "value": {"strandline.io/paused": "true"}}
    uid = site.get(TOPIC, "shop", "shop.paused")["metadata"]["uid"]
    site.server("shop").patch_if(TOPIC, "shop.paused", uid, [], [pause], None)
    site.topic("shop", "shop.paused", partitions=9, config={"retention.ms": -1})
    site.delete(TOPIC, "shop", "shop.retained")
    await site.settle()
    assert (retention_ms(), len(site.served("shop.paused").partitions)) == ([9000] * 4, 1)

    site.set_tenants({"namespace": "shop", "limits": {"partitions": 4, "retentionMs": 5000}})
    await site.settle()
    assert retention_ms() == [5000, 9000, 9000, 9000]
    assert f": {', '.join(names[1:])};" in site.condition(CLUSTER, HOME, "test", "TenantLimitExceeded")

    site.delete(TOPIC, "shop", "shop.paused")
    await site.settle()
    for name in names:
        site.topic("shop", name, config={"retention.ms": 5000})
    await site.settle()
    assert retention_ms() == [5000] * 4
    assert not site.condition(CLUSTER, HOME, "test", "TenantLimitExceeded")


@with_tenants({"namespace": "shop", "limits": {"partitions": 2}}, "billing")
async def test_deleted_topics_count_towards_twice_the_limit(site):
    site.user("shop")
    site.topic("shop", "shop.brief", deletionPolicy="Delete", deletionGracePeriod="20s")
    await site.settle()
    site.delete(TOPIC, "shop", "shop.brief")
    await site.settle()
    client = await site.client(SHOP)
    assert not (await create(client, "shop.loop", 2)).error_code
    assert not (await delete(client, "shop.loop")).error_code
    assert not (await create(client, "shop.small")).error_code
    for response in (await grow(client, "shop.small", 2), await create(client, "shop.loop")):
        assert response.error_code == ErrorCode.POLICY_VIOLATION
        assert "4 partitions including deleted" in response.error_message
    assert site.get(TOPIC, HOME, "shop.small")["spec"]["partitions"] == 1
    assert not (await delete(client, "shop.small")).error_code

    site.topic("shop", "shop.waiting")
    site.topic("billing", "billing.other")
    site.topic("shop", "shop.small", UNDELETE, deletionPolicy="Delete", deletionGracePeriod="0s")
    await site.settle()
    assert "including deleted" in site.condition(TOPIC, "shop", "shop.waiting", "TenantLimitExceeded")
    assert None not in (site.served("shop.small"), site.served("billing.other"))
    await site.settle(20)
    assert site.served("shop.waiting") is not None, "the purge of shop.brief made room"

    site.set_tenants({"namespace": "shop", "limits": {"partitions": 0}})
    site.delete(TOPIC, "shop", "shop.small")
    await site.settle()
    assert [topic.topic_name for topic in site.node.view.hidden_topics.values()] == ["shop.loop"]


@with_tenants("shop")
async def test_a_tenant_that_fills_the_limit_on_hidden_partitions_loses_its_own_topics(site):
    site.set_tenants({"namespace": "shop"}, config={"broker.max.partitions": 4})
    await site.settle()
    client = await site.client("admin")
    with mock.patch.object(cluster_settings, "DEFAULT_MAX_BROKER_PARTITIONS", 4):
        for name in ("oldest", *(f"shop.{number}" for number in range(8))):
            assert not (await create(client, name)).error_code
            assert not (await delete(client, name)).error_code
            await site.settle()
    hidden = sorted(topic.topic_name for topic in site.node.view.hidden_topics.values())
    assert hidden == ["oldest", "shop.4", "shop.5", "shop.6", "shop.7"]


@with_tenants(kafkaAdmin="CreatedByKafka")
async def test_admin_requests_use_the_topic_object_that_manages_the_topic(site):
    site.topic(HOME, "declared", topicName="orders")
    await site.settle(2)
    client = await site.client("admin")
    # The second duplicate has a finalizer, like an object from a backup.
    for finalizers in ((), (TOPIC_FINALIZER,)):
        site.delete(TOPIC, HOME, "orders")
        await site.settle()
        duplicate = new_topic_object(
            "test", "orders", "orders", partitions=1, replicas=1, config={}, finalizers=finalizers
        )
        # The operator would remove a duplicate that no manifest declares.
        duplicate["metadata"]["annotations"] = {ANNOTATION_LAST_APPLIED: json.dumps(duplicate)}
        await site.store.create(TOPIC, duplicate)
        if finalizers:
            await site.settle()
        assert (await delete(client, "orders")).error_code == ErrorCode.POLICY_VIOLATION

    site.set_tenants()
    await site.settle()
    assert not (await configure(client, "orders", "1000")).error_code
    assert not (await grow(client, "orders", 2)).error_code
    assert site.get(TOPIC, HOME, "orders")["spec"] == duplicate["spec"]
    assert not (await delete(client, "orders")).error_code
    await site.settle()
    assert site.names(TOPIC, HOME) == ["orders"]
    with mock.patch.object(site.store, "list", side_effect=AssertionError("the usual case needs no list")):
        assert (await find_topic(site.store, "test", "orders")).name == "orders"


@with_tenants("shop")
async def test_a_declared_topic_is_changed_only_in_its_namespace(site):
    admin = await site.client("admin")
    await create(admin, "shop.orders", 2)
    topic_id = site.served("shop.orders").topic_id
    site.topic("shop", "shop.orders")
    await site.settle()
    assert not site.names(TOPIC, HOME), "the tenant's Topic replaces the generated one"
    for response in (
        await grow(admin, "shop.orders", 3),
        await configure(admin, "shop.orders", "1"),
        await delete(admin, "shop.orders"),
    ):
        assert response.error_code == ErrorCode.POLICY_VIOLATION
        assert "in namespace shop" in response.error_message

    # A broker that does not know owners would serve DeleteTopics like this.
    obj = new_topic_object("test", "shop.orders", "shop.orders", partitions=2, replicas=1, config={})
    obj["spec"]["deletionPolicy"], obj["metadata"]["finalizers"] = "Delete", [TOPIC_FINALIZER]
    await site.store.create(TOPIC, obj)
    site.delete(TOPIC, HOME, "shop.orders")
    await site.settle()
    assert (site.served("shop.orders").topic_id, site.names(TOPIC, HOME)) == (topic_id, [])


@with_tenants(BY_LABEL)
async def test_deleting_a_namespace_follows_the_policies_and_ends_access(site):
    site.label("shop", kafka="yes")
    site.topic("shop", "shop.kept")
    site.topic("shop", "shop.scratch", deletionPolicy="Delete")
    site.user("shop")
    await site.settle()
    for kind in (TOPIC, USER):
        for name in site.names(kind, "shop"):
            site.delete(kind, "shop", name)
    await site.settle(0.1)
    assert not site.names(TOPIC, "shop")
    assert not site.may(SHOP, "Read", "shop.kept")
    site.delete(NAMESPACE, HOME, "shop")
    await site.settle()
    assert (tenants_of(site), site.served("shop.scratch")) == ([], None)

    site.label("shop", kafka="yes")
    site.topic("shop", "shop.scratch", UNDELETE)
    await site.settle()
    assert site.served("shop.kept").owner == TopicOwner("shop")
    assert not site.node.view.hidden_topics


@with_tenants("shop")
async def test_a_removed_tenant_loses_access_but_no_records(site):
    site.topic("shop", "shop.orders", deletionPolicy="Delete", sharedWith=["billing"])
    site.user("shop")
    await site.settle()
    site.set_tenants()
    await site.settle()
    assert not site.served("shop.orders").owner.shared_with
    assert not site.may(SHOP, "Read", "shop.orders")
    assert site.condition(USER, "shop", "app").startswith("NamespaceNotAllowed")
    site.delete(TOPIC, "shop", "shop.orders")
    assert not site.names(TOPIC, "shop")
    await site.settle()
    assert site.served("shop.orders").owner.namespace == "shop"

    site.topic(HOME, "shop.orders")
    await site.settle()
    assert site.served("shop.orders").owner is None, "the Cluster's author has taken it back"


@with_tenants(BY_LABEL)
async def test_nothing_changes_while_the_operator_cannot_list(site):
    site.label("shop", kafka="yes")
    site.topic("shop", "shop.orders", deletionPolicy="Delete", sharedWith=["billing"])
    site.user("shop")
    await site.settle()
    before = site.served("shop.orders")
    site.forbidden |= {"shop", NAMESPACE}
    await site.restart_operator()
    await site.settle(5)
    assert site.served("shop.orders") == before
    assert site.may(SHOP, "Read", "shop.orders")
    assert "Namespaces, the Topics of shop" in site.condition(CLUSTER, HOME, "test", "TenantsUnreadable")


@with_tenants(BY_LABEL, retentionGracePeriod="1h")
async def test_a_takeover_changes_no_condition_while_it_lists_the_tenants(site):
    def condition_types():
        return frozenset(entry["type"] for entry in site.get(CLUSTER, HOME, "test")["status"]["conditions"])

    site.label("shop", kafka="yes")
    site.topic("shop", "shop.orders")
    await site.settle()
    site.topic("shop", "shop.orders", config={"retention.ms": "365"})
    await site.settle()
    seen = {condition_types()}
    assert "RetentionPending" in condition_types()
    site.on_write = lambda: seen.add(condition_types())
    site.list_delays_s = {TOPIC: 2.0, NAMESPACE: 2.0}
    await site.restart_operator()
    await site.settle(20)
    assert len(seen) == 1


@with_tenants(
    {"namespaceSelector": {"matchLabels": {"kafka": "trial"}}, "limits": {"retentionMs": 1000}}, BY_LABEL
)
async def test_a_restart_never_gives_a_tenant_the_limits_of_another_selector(site):
    site.label("shop", kafka="yes")
    site.user("shop")
    await site.settle()
    assert not (await create(await site.client(SHOP), "shop.orders")).error_code
    await site.settle()
    before = site.served("shop.orders").config
    site.forbidden.add(NAMESPACE)
    await site.restart_operator()
    assert site.served("shop.orders").config == before
    assert [tenant["limits"] for tenant in site.controller.tenant_statuses] == [{}]


@with_tenants("shop")
async def test_tenancy_is_suspended_without_authorization(site):
    site.user("shop")
    for number, authorization in enumerate((None, {**AUTHORIZATION, "allowEveryoneIfNoAclFound": True})):
        site.set_tenants({"namespace": "shop"})
        site.topic("shop", f"shop.old{number}", deletionPolicy="Delete")
        await site.settle()
        rules = site.server(HOME).list_objects(ACCESS_RULES)[0]
        site.set_tenants({"namespace": "shop"}, {"namespace": "late"}, authorization=authorization)
        await site.settle(3)
        site.topic("shop", "shop.new")
        site.delete(TOPIC, "shop", f"shop.old{number}")
        await site.settle()
        assert site.condition(TOPIC, "shop", "shop.new").startswith("TenancySuspended")
        assert site.condition(USER, "shop", "app").startswith("TenancySuspended")
        assert (site.served("shop.new"), site.names(TOPIC, "shop"), tenants_of(site)) == (
            None,
            ["shop.new"],
            ["shop"],
        )
        assert site.served(f"shop.old{number}") is not None
        assert site.server(HOME).list_objects(ACCESS_RULES)[0] == rules
        site.delete(TOPIC, "shop", "shop.new")


@with_tenants("shop", {"namespace": "noisy", "limits": {"topics": 1, "users": 2}})
async def test_a_noisy_tenant_delays_no_other(site):
    site.slow.add("noisy")
    for number in range(150):
        site.topic("noisy", f"wrong{number}")
    for number in range(4):
        site.user("noisy", f"u{number}")
    await site.settle()
    started = now()
    site.topic("shop", "shop.orders")
    await until(lambda: site.served("shop.orders") is not None)
    assert now() - started < 5, "the 150 statuses take ten seconds"
    site.slow.clear()
    await site.settle(5)
    assert sum("may have 2 Users" in site.condition(USER, "noisy", f"u{n}") for n in range(4)) == 2


@with_tenants({"namespace": "shop", "limits": {"users": 1}})
async def test_a_tenant_at_its_limit_can_rename_a_user(site):
    spec = {"clusterRef": REFERENCE, "serviceAccountName": "app", "access": "Tenant"}
    for name in ("old", "new"):
        tracking = {"argocd.argoproj.io/tracking-id": f"shop:strandline.io/User:shop/{name}"}
        site.put(USER, "shop", name, spec, annotations=tracking)
        await site.settle()
    site.user("shop", "extra")
    await site.settle()
    assert "takes over when that one is deleted" in site.condition(USER, "shop", "new")
    site.delete(USER, "shop", "old")
    await site.settle()
    assert site.condition(USER, "shop", "new").startswith("Ready")
    assert site.condition(USER, "shop", "extra").startswith("TenantLimitExceeded")


@with_tenants(BY_LABEL)
async def test_only_the_clusters_author_hands_over_existing_topics(site):
    site.topic(HOME, "shop.orders")
    await site.settle()
    site.label("shop", kafka="yes")
    site.user("shop")
    site.topic("shop", "shop.orders", deletionPolicy="Delete")
    await site.settle()
    assert "covers existing topics" in site.condition(CLUSTER, HOME, "test", "TenantsRejected")
    assert not site.may(SHOP, "Read", "shop.orders")

    site.set_tenants({"namespace": "shop"})
    await site.settle()
    assert site.may(SHOP, "Read", "shop.orders")
    assert "managed by a Topic in the Cluster's namespace" in site.condition(TOPIC, "shop", "shop.orders")
    site.delete(TOPIC, HOME, "shop.orders")
    await site.settle()
    assert site.served("shop.orders").owner == TopicOwner("shop", "shop.orders")

    site.user("store")
    for transfer, owner in (({}, "shop"), ({"transferFrom": ["shop"]}, "store")):
        site.set_tenants({"namespace": "store", "prefix": "shop.", **transfer})
        await site.settle()
        assert site.served("shop.orders").owner.namespace == owner
        assert site.may(account("store"), "Read", "shop.orders") is bool(transfer)


@with_tenants("shop", {"namespace": "one", "prefix": ""}, {"namespace": "two", "prefix": ""})
async def test_trusted_namespaces_cannot_adopt_or_undelete_foreign_topics(site):
    site.topic("one", "kept")
    site.topic("one", "deleted", deletionPolicy="Delete")
    site.user("one")
    await site.settle()
    deleted_id = site.served("deleted").topic_id
    for name in ("kept", "deleted"):
        site.delete(TOPIC, "one", name)
    await site.settle()
    for name in ("kept", "deleted", "shop.new"):
        site.topic("two", name, UNDELETE)
    await site.settle()
    assert all(
        "belongs to another namespace" in site.condition(TOPIC, "two", name) for name in ("kept", "shop.new")
    )
    assert site.served("deleted").topic_id != deleted_id
    assert site.condition(USER, "one", "app").startswith("NamespaceNotAllowed")


@with_tenants("shop", "billing")
async def test_objects_of_the_same_name_stay_apart(site):
    for namespace in ("shop", "billing"):
        site.topic(namespace, "events", topicName=f"{namespace}.events")
    site.topic(HOME, "events")
    # These refer to a Cluster `test` in their own namespace, and to one in a third namespace.
    site.topic("shop", "shop.local", clusterRef={"name": "test"})
    site.user("shop", clusterRef={"name": "test"}, serviceAccountName="app", access="Tenant")
    site.topic(HOME, "elsewhere", clusterRef={"name": "test", "namespace": "other"})
    await site.settle()
    site.delete(TOPIC, "billing", "events")
    await site.settle()
    assert sorted(site.node.view.topics) == ["__consumer_offsets", "billing.events", "events", "shop.events"]
    assert site.served("shop.events").owner == TopicOwner("shop", "events")
    assert not site.condition(TOPIC, "shop", "shop.local") + site.condition(TOPIC, HOME, "elsewhere")
    assert not site.may(SHOP, "Read", "shop.events")


@with_tenants("shop", allowedNamespaces=["shop"])
async def test_a_namespace_is_either_trusted_or_confined(site):
    site.user("shop", "root", authentication=SCRAM, authorization=acls(("topic", "*", "All")))
    await site.settle()
    assert "also in spec.allowedNamespaces" in site.condition(CLUSTER, HOME, "test", "TenantsRejected")
    assert site.may("root", "Read", "salaries")
    site.set_tenants({"namespace": "shop"})
    await site.settle()
    assert (site.may("root", "Read", "salaries"), await site.logins()) == (False, {})


@with_tenants(
    {"namespace": "shop", "limits": {"producerByteRate": 1000, "consumerByteRate": 1000}}, "billing"
)
async def test_the_users_of_a_tenant_share_one_byte_rate(site):
    site.user("shop", "a")
    site.user("shop", "b", serviceAccountName="b", access="Tenant", quotas={"producerByteRate": 10**9})
    site.user("billing")
    site.topic("shop", "shop.t")
    site.topic("billing", "billing.t")
    await site.settle()
    a, b, other = [await site.client(name) for name in (account("shop", "a"), account("shop", "b"), BILLING)]
    large = b"x" * 7000
    assert not (await write(a, "shop.t", large)).throttle_time
    assert (await write(b, "shop.t", large)).throttle_time
    assert not (await write(other, "billing.t", large * 3)).throttle_time
    await site.settle(15)
    assert values(await read(a, "shop.t"))
    withheld = await b.ask(ApiKey.FETCH, FETCH_V, fetch("shop.t", {0: 0}))
    assert (withheld.responses, bool(withheld.throttle_time)) == ((), True)
    assert await sees_throttling(a, "shop.g")
    assert not await sees_throttling(other, "billing.g")


async def sees_throttling(client, group):
    """Return whether the broker reports pauses of the client id that all test clients have."""
    keys = [OBSTACLES_KEY, Client("test", ANY_HOST).key]
    resource = {"resource_type": 32, "resource_name": group, "configuration_keys": keys}
    response = await client.ask(ApiKey.DESCRIBE_CONFIGS, 4, {"resources": [resource]})
    return bool(
        decode_obstacles({entry.name: entry.value for entry in response.results[0].configs}).throttles
    )


async def share_consumer(site, username, group, topic):
    """Return a connection and a member that has joined a new share group, which starts at offset 0."""
    client, member = await site.client(username), ShareMember("m", group=group, topics=[topic])
    await member.join(client)
    await member.leave(client)
    await alter_offsets(client, {(topic, 0): 0}, group)
    await member.join(client)
    return client, member


@with_tenants({"namespace": "shop", "limits": {"consumerByteRate": 1000}})
async def test_share_fetches_count_towards_the_byte_rate_of_the_tenant(site):
    site.user("shop", "a")
    site.user("shop", "b", serviceAccountName="b", access="Tenant")
    site.topic("shop", "shop.t")
    await site.settle()
    a, first = await share_consumer(site, account("shop", "a"), "shop.first", "shop.t")
    b, second = await share_consumer(site, account("shop", "b"), "shop.second", "shop.t")
    await write(a, "shop.t", b"x" * 7000)
    assert acquired(await first.fetch(a)) == [(0, 0, 1)]
    withheld = await second.fetch(b)
    assert (acquired(withheld), bool(withheld.throttle_time)) == ([], True)
    await site.settle(15)
    assert acquired(await second.fetch(b)) == [(0, 0, 1)]


@with_tenants("shop")
async def test_a_share_session_belongs_to_the_principal_that_opened_it(site):
    site.user("shop", "a")
    site.user("shop", "b", serviceAccountName="b", access="Tenant")
    site.topic("shop", "shop.t")
    await site.settle()
    client, member = await share_consumer(site, account("shop", "a"), "shop.g", "shop.t")
    await write(client, "shop.t")
    assert acquired(await member.fetch(client)) == [(0, 0, 1)]
    other, acks = await site.client(account("shop", "b")), {member.partitions[0]: [Ack(0, 0)]}
    for response in (
        await member.acknowledge(other, acks, share_session_epoch=1),
        await member.close_session(other),
        await member.fetch(other),
    ):
        assert response.error_code is ErrorCode.SHARE_SESSION_NOT_FOUND
    reconnected = await site.client(account("shop", "a"))
    assert (
        row(await member.acknowledge(reconnected, acks, share_session_epoch=1)).error_code is ErrorCode.NONE
    )


async def test_topics_of_a_namespace_that_was_deleted_first_can_be_undeleted_after_a_restore(tmp_path):
    bucket = MemoryStore()
    spec = {"tiering": {"bucket": "events"}, "bootstrap": {"fromBucket": "IfPresent"}}
    async with tenant_site(tmp_path, "shop", bucket=bucket, **spec) as site:
        site.topic("shop", "shop.orders", deletionPolicy="Delete", config={"retention.ms": "-1"})
        await site.settle(2)
        await write(await site.client("admin"), "shop.orders")
        await request_flush(site.store, "test", "before the disaster")
        site.delete(TOPIC, "shop", "shop.orders")
        await site.settle(2)
    async with tenant_site(tmp_path, "shop", bucket=bucket, **spec) as site:
        assert (site.served("shop.orders"), site.names(TOPIC, HOME)) == (None, [])
        site.topic("shop", "shop.orders", annotations={"strandline.io/undelete": "true"})
        await site.settle(2)
        client = await site.client("admin")
        assert values(await eventually(partial(read, client, "shop.orders"), values)) == [(0, b"x")]


async def test_a_restore_gives_each_topic_back_to_its_tenant(tmp_path):
    bucket = MemoryStore()
    for is_restore in (False, True):
        # A selector gets a prefix with existing topics only if the bucket proves that they are the namespace's.
        spec = {"tiering": {"bucket": "events"}, "bootstrap": {"fromBucket": "IfPresent"}}
        async with tenant_site(tmp_path, BY_LABEL, bucket=bucket, **spec) as site:
            for namespace in ("shop", "billing"):
                site.user(namespace)
            site.label("shop", kafka="yes")
            site.topic("shop", "shop.orders", partitions=2 - is_restore, config={"retention.ms": "-1"})
            await site.settle(2)
            client = await site.client(SHOP)
            if not is_restore:
                site.topic(HOME, "billing.unowned")
                await write(client, "shop.orders")
                await request_flush(site.store, "test", "before the disaster")
                continue
            site.label("billing", kafka="yes")
            await site.settle(2)
            assert values(await eventually(partial(read, client, "shop.orders"), values)) == [(0, b"x")]
            assert site.served("shop.orders").owner == TopicOwner("shop", "shop.orders")
            assert site.condition(TOPIC, "shop", "shop.orders").startswith("Ready")
            assert (tenants_of(site), site.names(TOPIC, HOME)) == (["shop"], ["billing.unowned"])
