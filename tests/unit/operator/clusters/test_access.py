"""A Cluster is closed unless its spec opens it, and one that 0.7.0 has left open stays open until its spec says so."""

import random
from dataclasses import replace

import pytest
import yaml
from tests.harness.open_cluster import opened
from tests.harness.operator.clusters.bench import ROOT, SERVICES, bench
from tests.harness.operator.kubernetes.builders import SETTINGS, blueprint_of_spec, cluster_of
from tests.virtual.store import MemoryStore
from tests.virtual.store_server import StoreServer
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.access.acl import AclRule, Operation, Permission, ResourceType
from strandline_cluster.formats import FORMAT_10, FORMAT_11
from strandline_cluster.model import ACCESS_RULES, CLUSTER, AccessRules, BrokerLease
from strandline_cluster.reports.reasons import Effect
from strandline_operator.clusters.access_problems import held_image, read_restricted_users, unstated_access
from strandline_operator.kubernetes.access import with_access_defaults
from strandline_operator.kubernetes.blueprint import blueprint_of
from strandline_operator.kubernetes.objects import broker_settings, children, network_policy
from strandline_operator.kubernetes.openings import Openings
from strandline_operator.kubernetes.origin import current_origin
from strandline_operator.kubernetes.plan import key_of
from strandline_operator.kubernetes.worker_pod import open_address

NEXT = replace(SETTINGS, image="example.org/strandline:2.0.0")
UNSTATED = {"name": "PLAIN", "port": 9092}
OPEN = UNSTATED | {"authentication": {"type": "none"}}
PASSWORDS = {"name": "USERS", "port": 9093, "authentication": {"type": "scram-sha-512"}}
TOKENS = {"name": "PODS", "port": 9095, "tls": {"secretName": "tls"}, "authentication": {"type": "oauth"}}
MONITORED = {"networkPolicy": {"monitoring": []}}
ACLS = {"authorization": {"type": "simple"}}
# The specs of 0.7.0, with the ways in which that version leaves each one open.
FORMER = {
    "smallest": ({}, Openings(frozenset({"PLAIN"}), http_port=True)),
    "passwords": ({"listeners": [PASSWORDS]}, Openings(authorization=True, http_port=True)),
    "mixed": (
        {"listeners": [UNSTATED, PASSWORDS], **MONITORED},
        Openings(frozenset({"PLAIN"}), authorization=True),
    ),
    "unmonitored": ({"listeners": [PASSWORDS], **ACLS}, Openings(http_port=True)),
}


def leases(format_version):
    return {0: BrokerLease(0, "run", 1, {}, format_version=format_version)}


def stored(blueprint):
    return {key_of(obj): obj for obj in children(blueprint)}


def former_objects(spec, openings):
    """Return the objects that 0.7.0 builds. It writes no authorizer into the brokers' settings."""
    origin = replace(current_origin(cluster_of(spec), SETTINGS), image=SETTINGS.image)
    openings = replace(openings, authorization=True)
    return stored(
        replace(blueprint_of_spec(spec), openings=openings, running_image=SETTINGS.image, origin=str(origin))
    )


def upgraded(spec, objects, format_version=FORMAT_10):
    return blueprint_of(cluster_of(spec), "shop", NEXT, objects, (), leases=leases(format_version))


def template(objects):
    return objects["StatefulSet", "demo-broker"]["spec"]["template"]


def http_peers(blueprint):
    (rule,) = (
        rule for rule in network_policy(blueprint)["spec"]["ingress"] if rule["ports"][0]["port"] == 10092
    )
    return rule.get("from")


def test_the_smallest_cluster_needs_tls_a_password_and_acls():
    settings = broker_settings(blueprint_of_spec({}))
    assert settings["listener_security_protocol_map"] == "CLIENTS:SASL_SSL,INTER-BROKER:PLAINTEXT"
    assert settings["authorizer_class_name"].endswith("StandardAuthorizer")
    assert settings["super_users"] == "User:__admin"


def test_writing_the_defaults_restarts_no_broker():
    written = with_access_defaults(cluster_of({})).spec
    assert written.keys() == {"listeners", "authorization"}
    assert children(blueprint_of_spec(written)) == children(blueprint_of_spec({}))


@pytest.mark.parametrize(
    ("spec", "keys"),
    [
        ({"listeners": [OPEN]}, set()),
        ({"listeners": [OPEN], **ACLS}, set()),
        ({"listeners": [TOKENS]}, {"authorizer_class_name"}),
        ({"listeners": [PASSWORDS], **ACLS}, {"authorizer_class_name", "super_users"}),
    ],
)
def test_brokers_enforce_acls_by_themselves_if_a_listener_authenticates(spec, keys):
    assert broker_settings(blueprint_of_spec(spec)).keys() & {"authorizer_class_name", "super_users"} == keys


@pytest.mark.parametrize(
    ("listeners", "text"),
    [([UNSTATED], "listener PLAIN has no authentication"), ([OPEN, PASSWORDS], "set spec.authorization")],
)
def test_no_broker_starts_before_the_spec_states_the_access(listeners, text):
    async def scenario():
        async with bench() as b:
            await b.until(lambda: ROOT in b.api.objects)
            before = b.api.objects[ROOT]["spec"]["template"]
            external = [listener | {"type": "NodePort"} for listener in listeners]
            uid = (await b.store.get(CLUSTER, "demo"))["metadata"]["uid"]
            change = [{"op": "replace", "path": "/spec/listeners", "value": external}]
            await b.store.patch_if(CLUSTER, "demo", uid=uid, tests=[], operations=change)
            await b.until_said("AccessNotStated", text)
            assert b.api.objects[ROOT]["spec"]["template"] == before
            services = {path.rpartition("/")[2] for path in b.api.objects if path.startswith(SERVICES)}
            assert services == {"demo-bootstrap", "demo-brokers"}, "the open port must not become external"

    run_with_virtual_threads(scenario())
    (problem,) = unstated_access(blueprint_of_spec({"listeners": listeners}), serving=False)
    assert problem.effect is Effect.BLOCKED


def test_the_status_says_whether_acls_are_on_by_default():
    async def scenario():
        async with bench() as b:
            await b.until(lambda: b.controller.reports.platform.bootstrap)
            assert b.controller.view.cluster.enforced_authorization is None
            uid = b.controller.view.cluster.uid
            change = [{"op": "remove", "path": "/spec/listeners"}]
            await b.store.patch_if(CLUSTER, "demo", uid=uid, tests=[], operations=change)
            await b.until(lambda: b.controller.view.cluster.enforced_authorization)
            assert "authorizer_class_name" in b.broker_config()
            assert b.controller.view.cluster.spec == {"replicas": 2}

    run_with_virtual_threads(scenario())


def test_the_http_port_admits_prometheus_only_by_default():
    settings = replace(SETTINGS, monitoring_namespace="metrics")
    assert "metrics" in str(http_peers(blueprint_of_spec({}, settings=settings)))
    for spec in (MONITORED, {"tenants": [{"namespace": "a"}]}):
        assert http_peers(blueprint_of_spec(spec, settings=settings)) == http_peers(blueprint_of_spec(spec))


@pytest.mark.parametrize("name", FORMER)
@pytest.mark.parametrize("upgrade", [{"image": NEXT.image}, {"upgradePolicy": "WithOperator"}])
def test_an_open_cluster_keeps_its_image_until_the_printed_lines_are_applied(name, upgrade):
    spec, openings = FORMER[name]
    before = former_objects(spec, openings)
    idle = upgraded(spec, before)
    assert idle.openings == openings
    assert template(stored(idle)) == template(before)
    assert held_image(idle, ()).effect is Effect.NOTE

    objects = before
    for _ in range(2):
        held = upgraded(spec | upgrade, objects)
        objects = stored(held)
        assert held.openings == openings
        assert template(objects) == template(before)
        assert (http_peers(held) is None) == openings.http_port
        assert not list(unstated_access(held, serving=True))
    problem = held_image(held, ())
    assert problem.effect is Effect.CHANGE_BLOCKED

    lines = yaml.safe_load(problem.message[problem.message.index("\nspec:") :])["spec"]
    stated = upgraded(spec | upgrade | lines, objects)
    assert not stated.openings
    assert not list(unstated_access(stated, serving=True))
    assert stated.listeners == held.listeners
    assert template(stored(stated))["spec"]["containers"][0]["image"] == NEXT.image


def test_other_edits_of_a_held_cluster_apply_and_leave_it_open():
    spec, openings = FORMER["passwords"]
    edited = upgraded(spec | {"flush": "Replicated", "replicas": 5}, former_objects(spec, openings))
    settings = broker_settings(edited)
    assert (edited.retained, edited.replicas, settings["flush"]) == (None, 5, "Replicated")
    assert "authorizer_class_name" not in settings


def test_a_held_cluster_opens_no_further_listener():
    spec = {"listeners": [UNSTATED, {"name": "MORE", "port": 9094}]}
    (problem,) = unstated_access(upgraded(spec, former_objects(*FORMER["smallest"])), serving=True)
    assert "listener MORE has no authentication" in problem.message


def test_a_closed_cluster_of_0_7_0_may_drop_the_default_listener():
    spec = with_access_defaults(cluster_of(MONITORED)).spec
    without = {key: value for key, value in spec.items() if key != "listeners"}
    blueprint = upgraded(without | {"image": NEXT.image}, former_objects(spec, Openings()))
    assert (blueprint.openings, blueprint.image) == (Openings(), NEXT.image)
    assert blueprint.listeners == blueprint_of_spec(spec).listeners


def test_removing_the_open_listener_closes_a_cluster_of_this_version():
    objects = stored(upgraded(opened({}), {}))
    closed = upgraded({}, objects, FORMAT_11)
    assert [listener.name for listener in closed.listeners] == ["CLIENTS"]
    assert not closed.openings


def test_a_cluster_stays_open_while_its_leases_are_missing():
    blueprint = blueprint_of(cluster_of({}), "shop", NEXT, former_objects(*FORMER["smallest"]), ())
    assert [listener.name for listener in blueprint.listeners] == ["PLAIN"]


def test_a_restored_manifest_comes_back_closed():
    assert not upgraded({}, {}).openings


def test_workers_keep_the_address_of_a_held_cluster():
    held = replace(cluster_of({}), status={"listeners": [{"name": "PLAIN"}]})
    assert open_address(held, "shop", SETTINGS) == "demo-bootstrap.shop.svc.cluster.local:9092"
    assert open_address(cluster_of({}), "shop", SETTINGS) is None


async def test_the_printed_lines_exempt_the_users_that_stored_acls_would_lock_out():
    spec, openings = FORMER["mixed"]
    held = upgraded(spec, former_objects(spec, openings))
    store = MemoryStore(StoreServer(random.Random(1), now_ms=lambda: 0, time=lambda: 0.0))
    assert await read_restricted_users(store, held) == []
    rule = AclRule(ResourceType.TOPIC, "orders", "User:alice", Operation.READ, Permission.ALLOW)
    await store.create(ACCESS_RULES, AccessRules("demo", "User/alice", (rule,)).to_object())
    users = await read_restricted_users(store, held)
    assert "superUsers: [ANONYMOUS, alice]" in held_image(held, users).message
