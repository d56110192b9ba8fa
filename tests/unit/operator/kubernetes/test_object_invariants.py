"""Invariants of the Kubernetes objects of every Cluster."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.harness.open_cluster import opened
from tests.harness.operator.kubernetes.builders import (
    SETTINGS,
    UID,
    blueprint_of_spec,
    broker_config,
    cluster_of,
    named,
)
from tests.harness.operator.kubernetes.golden_cases import CASES

from strandline_cli.commands.operate import on_all_addresses
from strandline_cluster.model import Object
from strandline_operator.kubernetes.client_listeners import client_listeners, internal_ports
from strandline_operator.kubernetes.objects import children, token_secret
from strandline_operator.kubernetes.settings import OperatorSettings

LISTENERS = st.lists(
    st.fixed_dictionaries(
        {
            "name": st.from_regex(r"[A-Z][A-Z0-9_]{0,31}", fullmatch=True),
            "port": st.one_of(st.integers(1024, 65535), st.sampled_from([9091, 9191, 10092, 10192])),
            "type": st.sampled_from(["ClusterIP", "NodePort", "LoadBalancer"]),
        },
        optional={
            "tls": st.just({"secretName": "tls"}),
            "advertisedHost": st.just("b%d.example.org"),
            "authentication": st.just({"type": "scram-sha-512"}),
        },
    ),
    max_size=8,
    unique_by=(lambda one: one["name"], lambda one: one["port"]),
)


def pod_of(spec: dict[str, Any], settings: OperatorSettings = SETTINGS) -> dict[str, Any]:
    objects = children(blueprint_of_spec(spec, settings=settings))
    pod: dict[str, Any] = named(objects, "StatefulSet", "demo-broker")["spec"]["template"]["spec"]
    return pod


@pytest.mark.parametrize("name", CASES)
def test_every_object_is_labelled_and_owned_by_the_cluster(name: str) -> None:
    spec, settings = CASES[name]
    for obj in children(blueprint_of_spec(spec, settings=settings)):
        metadata = obj["metadata"]
        assert metadata["namespace"] == "shop"
        assert metadata["labels"]["strandline.io/cluster"] == "demo"
        assert metadata["labels"]["app.kubernetes.io/managed-by"] == "strandline-operator"
        assert "app.kubernetes.io/instance" not in metadata["labels"], "Argo CD would take it for its own"
        assert [owner["uid"] for owner in metadata["ownerReferences"]] == [UID]


def test_volumes_have_no_owner_and_are_protected_from_pruning() -> None:
    stateful_set = named(children(blueprint_of_spec({})), "StatefulSet", "demo-broker")
    (claim,) = stateful_set["spec"]["volumeClaimTemplates"]
    assert "ownerReferences" not in claim["metadata"]
    assert claim["metadata"]["annotations"]["argocd.argoproj.io/sync-options"] == "Prune=false"
    assert claim["metadata"]["annotations"]["kustomize.toolkit.fluxcd.io/prune"] == "disabled"
    retention = stateful_set["spec"]["persistentVolumeClaimRetentionPolicy"]
    assert retention == {"whenDeleted": "Retain", "whenScaled": "Retain"}


@pytest.mark.parametrize("name", CASES)
def test_pods_have_minimal_privileges(name: str) -> None:
    spec, settings = CASES[name]
    pod = pod_of(spec, settings)
    assert pod["securityContext"]["runAsNonRoot"] is True
    assert pod["securityContext"]["runAsUser"] == pod["securityContext"]["fsGroup"] == 10001
    assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
    assert not pod.keys() & {"hostNetwork", "hostPID", "hostIPC"}
    containers = [*pod["containers"], *pod.get("initContainers", ())]
    for container in containers:
        context = container["securityContext"]
        assert context["readOnlyRootFilesystem"] is True
        assert context["allowPrivilegeEscalation"] is False
        assert context["capabilities"]["drop"] == ["ALL"]
    roots = [one["name"] for one in containers if one["securityContext"].get("runAsUser") == 0]
    assert roots == (["volume-permissions"] if settings.volume_permissions else [])


def test_a_stopping_broker_gets_the_time_that_it_takes() -> None:
    objects = children(blueprint_of_spec({}))
    pod = named(objects, "StatefulSet", "demo-broker")["spec"]["template"]["spec"]
    config = broker_config(objects)["data"]["broker.yaml"]
    (shutdown,) = [line for line in config.splitlines() if line.startswith("shutdown_timeout_ms")]
    assert pod["terminationGracePeriodSeconds"] * 1000 >= int(shutdown.split(": ")[1]) + 20_000


@pytest.mark.parametrize("name", CASES)
def test_no_secret_is_in_a_config_map_or_in_the_open(name: str) -> None:
    spec, settings = CASES[name]
    blueprint = blueprint_of_spec(spec, settings=settings)
    secret = token_secret(blueprint, "s3cr3t")
    assert secret["kind"] == "Secret"
    text = repr(children(blueprint))
    assert "s3cr3t" not in text
    assert secret["data"]["token"] not in text
    names = [variable["name"] for variable in pod_of(spec, settings)["containers"][0]["env"]]
    assert not [name for name in names if name.startswith("AWS_")]


@pytest.mark.parametrize("name", CASES)
def test_the_broker_role_has_no_wildcards(name: str) -> None:
    spec, settings = CASES[name]
    objects = children(blueprint_of_spec(spec, settings=settings))
    rules = named(objects, "Role", "demo-broker")["rules"]
    assert not any("*" in value for rule in rules for values in rule.values() for value in values)
    assert not [obj for obj in objects if obj["kind"].startswith("ClusterRole")]
    secrets = [rule for rule in rules if "secrets" in rule["resources"]]
    if name != "minimal":
        (rule,) = secrets
        assert (rule["verbs"], rule["resourceNames"]) == (["get", "patch"], ["demo-scram-credentials"])
    else:
        assert not secrets, "only where clients log in by a password"
    resources = {resource for rule in rules for resource in rule["resources"]} - {"secrets"}
    assert resources == {
        "accessrules",
        "clusters",
        "clusterstates",
        "partitionsets",
        "leases",
        "rebalances",
        "topics",
    }
    writes = {"create", "patch", "update", "delete", "deletecollection"}
    for rule in rules:
        if "clusters" in rule["resources"]:
            assert not writes & set(rule["verbs"])
        if "leases" in rule["resources"] and "patch" in rule["verbs"]:
            assert rule["resourceNames"][0] == "demo-broker-0"
            assert len(rule["resourceNames"]) == spec.get("replicas", 3)
    rules_of_clients = {
        verb for rule in rules if "accessrules" in rule["resources"] for verb in rule["verbs"]
    }
    assert bool(rules_of_clients & writes) is (spec.get("kafkaAdmin", "All") == "All")
    topics = {verb for rule in rules if "topics" in rule["resources"] for verb in rule["verbs"]}
    assert bool(topics & writes) is (spec.get("kafkaAdmin") != "None")


def test_the_port_between_brokers_is_open_to_brokers_alone() -> None:
    objects = children(blueprint_of_spec({"listeners": [{"name": "A", "port": 9091}]}))
    ingress = named(objects, "NetworkPolicy", "demo-broker")["spec"]["ingress"]
    open_to_all = {port["port"] for rule in ingress if "from" not in rule for port in rule["ports"]}
    restricted = {port["port"] for rule in ingress if "from" in rule for port in rule["ports"]}
    assert open_to_all == {9091}
    assert restricted == {9191, 10092}
    settings = OperatorSettings(network_policy=False)
    assert not [o for o in children(blueprint_of_spec({}, settings=settings)) if o["kind"] == "NetworkPolicy"]


def test_one_disruption_at_a_time() -> None:
    budget = named(children(blueprint_of_spec({})), "PodDisruptionBudget", "demo-broker")
    assert budget["spec"]["maxUnavailable"] == 1


@pytest.mark.parametrize(("replicas", "policy"), [(1, "AlwaysAllow"), (3, None)])
def test_only_a_single_broker_is_evicted_whenever_it_is_unready(replicas, policy) -> None:
    budget = named(children(blueprint_of_spec({"replicas": replicas})), "PodDisruptionBudget", "demo-broker")
    assert budget["spec"].get("unhealthyPodEvictionPolicy") == policy


def test_brokers_find_each_other_before_they_are_ready() -> None:
    service = named(children(blueprint_of_spec({})), "Service", "demo-brokers")
    assert service["spec"]["clusterIP"] == "None"
    assert service["spec"]["publishNotReadyAddresses"] is True


def test_the_template_changes_only_when_a_restart_is_needed() -> None:
    def template(spec: dict[str, Any], replicas: int = 3) -> Object:
        objects = children(blueprint_of_spec(spec, replicas=replicas))
        found: Object = named(objects, "StatefulSet", "demo-broker")["spec"]["template"]
        return found

    plain = template({})
    assert template({}, replicas=5) == plain
    assert template({"config": {"retention.ms": "1"}}) == plain
    assert template({"storage": {"size": "1Ti"}}) == plain
    assert template({"flush": "Replicated"}) != plain
    assert template({"listeners": [{"name": "PLAIN", "port": 9093}]}) != plain


def test_a_stateful_set_keeps_the_size_that_it_cannot_change() -> None:
    blueprint = blueprint_of_spec({"storage": {"size": "40Gi"}}, template_size="20Gi")
    (claim,) = named(children(blueprint), "StatefulSet", "demo-broker")["spec"]["volumeClaimTemplates"]
    assert claim["spec"]["resources"]["requests"]["storage"] == "20Gi"


@given(LISTENERS)
def test_ports_and_names_never_collide(listeners: list[dict[str, Any]]) -> None:
    found = client_listeners(cluster_of({"listeners": listeners}))
    ports = [*(one.port for one in found), *internal_ports(found)]
    assert len(ports) == len(set(ports))
    objects = children(blueprint_of_spec({"listeners": listeners, "replicas": 2}))
    keys = [(obj["kind"], obj["metadata"]["name"]) for obj in objects]
    assert len(keys) == len(set(keys))
    for kind, name in keys:
        assert kind != "Service" or len(name) <= 63
    for obj in objects:
        if obj["kind"] == "Service":
            names = [port["name"] for port in obj["spec"]["ports"]]
            assert len(names) == len(set(names))
    pod = named(objects, "StatefulSet", "demo-broker")["spec"]["template"]["spec"]
    names = [port["name"] for port in pod["containers"][0]["ports"]]
    assert len(names) == len(set(names))
    assert all(len(name) <= 15 for name in names), "Kubernetes' limit"


def ingress(spec: dict[str, Any]) -> dict[int, Any]:
    """Return who reaches each port, None for everybody."""
    policy = named(children(blueprint_of_spec(opened(spec))), "NetworkPolicy", "demo-broker")
    return {port["port"]: rule.get("from") for rule in policy["spec"]["ingress"] for port in rule["ports"]}


def test_the_network_policy_admits_the_configured_peers() -> None:
    brokers = [{"podSelector": {"matchLabels": blueprint_of_spec({}).selector()}}]
    clients = [{"namespaceSelector": {"matchLabels": {"team": "shop"}}}]
    mirrors = {"podSelector": {"matchLabels": {"strandline.io/mirrors-into": "demo"}}}
    tables = {"podSelector": {"matchLabels": {"strandline.io/reads-from": "demo"}}}
    found = ingress({"networkPolicy": {"clients": clients, "monitoring": []}})
    assert (found[9092], found[9091]) == ([*clients, mirrors, tables], brokers)
    operator, *others = found[10092]
    assert others == brokers, "one asks the others for what its page shows"
    assert operator["podSelector"]["matchLabels"]["app.kubernetes.io/component"] == "operator"
    own_namespace = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "shop"}}}
    assert ingress({}) == {9092: None, 10092: [own_namespace, *found[10092]], 9091: brokers}
    assert ingress({"tenants": [{"namespace": "shop"}]})[10092] == found[10092]
    assert ingress({"networkPolicy": {"clients": []}})[9092] == [mirrors, tables]


def test_pod_variables_are_not_expanded_in_user_input() -> None:
    """Kubernetes would replace it, by a secret if one is there."""
    listener = {"name": "OUT", "port": 9094, "advertisedHost": "b%d.$(AWS_SECRET_ACCESS_KEY).example.org"}
    pod = named(children(blueprint_of_spec({"listeners": [listener]})), "StatefulSet", "demo-broker")
    variables = pod["spec"]["template"]["spec"]["containers"][0]["env"]
    (shown,) = (one["value"] for one in variables if one["name"] == "STRANDLINE_ADVERTISED_LISTENERS")
    assert shown.startswith("OUT://b$(STRANDLINE_BROKER_ID).$$(AWS_SECRET_ACCESS_KEY).example.org:9094,")


@pytest.mark.parametrize(
    ("url", "api_server", "listens"),
    [
        ("http://:8080/healthz", "10.96.0.1", "http://0.0.0.0:8080/healthz"),
        ("http://:8080/healthz", "fd00::1", "http://[::]:8080/healthz"),
        ("http://127.0.0.1:1/x", "fd00::1", "http://127.0.0.1:1/x"),
    ],
)
def test_probes_listen_on_the_address_family_of_the_cluster(url: str, api_server: str, listens: str) -> None:
    assert on_all_addresses(url, api_server) == listens


def test_brokers_mount_only_the_certificate_of_a_ca() -> None:
    spec, settings = CASES["everything"]
    sources = {one["name"]: one["secret"] for one in pod_of(spec, settings)["volumes"] if "secret" in one}
    assert sources["client-ca-3"]["secretName"] == "partners"
    assert sources["client-ca-3"]["items"] == [{"key": "ca.crt", "path": "ca.crt"}]
    assert sources["users"]["optional"], "brokers start without it, and see it when it comes"
