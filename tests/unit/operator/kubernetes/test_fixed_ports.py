"""Listeners with fixed node ports, and the address that commands in a broker's pod use."""

import json

import pytest
import yaml
from tests.harness.operator.kubernetes.builders import blueprint_of_spec

from strandline_cluster.validation.manifests import load_text
from strandline_operator.kubernetes.addresses import placement
from strandline_operator.kubernetes.objects import broker_settings, pod_template
from strandline_operator.kubernetes.services import services

HOST = {"name": "HOST", "port": 9094, "type": "NodePort", "advertisedHost": "127.0.0.1", "nodePort": 30000}
PLAIN = {"name": "PLAIN", "port": 9092}
TLS = {"name": "TLS", "port": 9093, "tls": {"secretName": "tls"}}
SCRAM = {"name": "SCRAM", "port": 9095, "authentication": {"type": "scram-sha-512"}}


def services_by_name(blueprint):
    return {service["metadata"]["name"]: service for service in services(blueprint)}


def broker_environment(spec):
    container = pod_template(blueprint_of_spec(spec))["spec"]["containers"][0]
    return {variable["name"]: variable.get("value") for variable in container["env"]}


def test_only_the_services_of_brokers_get_consecutive_node_ports():
    found = services_by_name(blueprint_of_spec({"listeners": [HOST]}))
    ports = {name: service["spec"]["ports"][0].get("nodePort") for name, service in found.items()}
    assert {name: port for name, port in ports.items() if port} == {
        "demo-broker-0-host": 30000,
        "demo-broker-1-host": 30001,
        "demo-broker-2-host": 30002,
    }


@pytest.mark.parametrize(("fields", "port"), [({}, 30002), ({"advertisedPort": 19092}, 19094)])
def test_a_broker_waits_for_the_port_that_it_advertises(fields, port):
    blueprint = blueprint_of_spec({"listeners": [HOST | fields]})
    annotation = json.loads(placement(blueprint, 2, None, services_by_name(blueprint)))
    assert annotation == {"advertised": {"HOST": {"host": "127.0.0.1", "port": port}}}
    assert broker_settings(blueprint)["placement_wait_ms"] > 0


@pytest.mark.parametrize(
    ("listener", "message"),
    [
        (PLAIN | {"nodePort": 30000}, "only to type NodePort"),
        (HOST | {"type": "LoadBalancer"}, "only to type NodePort"),
        (PLAIN | {"type": "NodePort", "advertisedPort": 9092}, "set nodePort too"),
    ],
)
def test_ports_that_would_have_no_effect_are_rejected(listener, message):
    cluster = {
        "apiVersion": "strandline.io/v1alpha1",
        "kind": "Cluster",
        "metadata": {"name": "demo"},
        "spec": {"listeners": [listener]},
    }
    (problem,) = load_text(yaml.safe_dump(cluster).encode(), "cluster.yaml", in_folder=False).problems
    assert message in str(problem)


@pytest.mark.parametrize(
    ("listeners", "port"), [([HOST, SCRAM, TLS, PLAIN], 9092), ([HOST, SCRAM, TLS], 9093), ([HOST], 9094)]
)
def test_commands_in_a_pod_use_the_listener_that_needs_the_fewest_settings(listeners, port):
    server = broker_environment({"listeners": listeners})["STRANDLINE_SERVER"]
    assert server == f"demo-bootstrap.shop.svc:{port}"
