"""A Cluster is closed unless its spec opens it."""

from dataclasses import replace

import pytest
from tests.harness.operator.clusters.bench import ROOT, SERVICES, bench
from tests.harness.operator.kubernetes.builders import SETTINGS, blueprint_of_spec, cluster_of
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.model import CLUSTER
from strandline_cluster.reports.reasons import Effect
from strandline_operator.clusters.access_problems import unstated_access
from strandline_operator.kubernetes.access import with_access_defaults
from strandline_operator.kubernetes.objects import broker_settings, children, network_policy

UNSTATED = {"name": "PLAIN", "port": 9092}
OPEN = UNSTATED | {"authentication": {"type": "none"}}
PASSWORDS = {"name": "USERS", "port": 9093, "authentication": {"type": "scram-sha-512"}}
TOKENS = {"name": "PODS", "port": 9095, "tls": {"secretName": "tls"}, "authentication": {"type": "oauth"}}
MONITORED = {"networkPolicy": {"monitoring": []}}
ACLS = {"authorization": {"type": "simple"}}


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
