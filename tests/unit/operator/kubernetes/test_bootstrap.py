from typing import Any

import pytest
from tests.harness.operator.kubernetes.builders import blueprint_of_spec

from strandline_cluster.model import Object
from strandline_operator.kubernetes.addresses import (
    ANNOTATION_PLACEMENT,
    cluster_bootstrap,
    listener_statuses,
    node_address,
)

PLAIN = {"name": "PLAIN", "port": 9092}


def pod(number: int, placement: str | None) -> Object:
    annotations = {ANNOTATION_PLACEMENT: placement} if placement is not None else {}
    return {"metadata": {"name": f"demo-broker-{number}", "annotations": annotations}}


def outside(kind: str) -> dict[str, Any]:
    return {"name": "OUT", "port": 9094, "type": kind}


def test_without_listeners_there_is_the_usual_one() -> None:
    blueprint = blueprint_of_spec({})
    address = f"demo-bootstrap.{blueprint.namespace}.svc:9093"
    assert cluster_bootstrap(blueprint) == address
    (status,) = listener_statuses(blueprint, {}, [])
    assert "demo-bootstrap" in status.pop("dnsNames")
    assert status == {"name": "CLIENTS", "type": "ClusterIP", "bootstrap": address}


def test_clients_inside_get_one_listener_of_their_own() -> None:
    listeners = [outside("NodePort"), {"name": "SECURE", "port": 9093, "tls": {"secretName": "s"}}, PLAIN]
    assert cluster_bootstrap(blueprint_of_spec({"listeners": listeners})).endswith(".svc:9093")
    assert cluster_bootstrap(blueprint_of_spec({"listeners": listeners[:1]})).endswith(".svc:9094")


def test_a_node_port_is_reached_at_the_nodes_of_the_first_pods() -> None:
    blueprint = blueprint_of_spec({"listeners": [outside("NodePort")]})
    pods = [
        pod(number, f'{{"advertised":{{"OUT":{{"host":"10.0.0.{number}","port":3100{number}}}}}}}')
        for number in (4, 1, 2, 3)
    ]
    (status,) = listener_statuses(blueprint, {}, [*pods, pod(0, None)])
    assert status["bootstrap"] == "10.0.0.1:31001,10.0.0.2:31002,10.0.0.3:31003"


@pytest.mark.parametrize("placement", [None, "{}", "no json", "[]", '{"advertised":{"OTHER":{}}}'])
def test_an_address_that_is_not_known_is_left_out(placement: str | None) -> None:
    blueprint = blueprint_of_spec({"listeners": [outside("NodePort")]})
    assert listener_statuses(blueprint, {}, [pod(0, placement)]) == ({"name": "OUT", "type": "NodePort"},)


def test_a_load_balancer_has_one_address_for_all() -> None:
    blueprint = blueprint_of_spec({"listeners": [outside("LoadBalancer")]})
    waiting: Object = {"status": {"loadBalancer": {}}}
    assert "bootstrap" not in listener_statuses(blueprint, {"demo-bootstrap-out": waiting}, [])[0]
    ready: Object = {"status": {"loadBalancer": {"ingress": [{"ip": "203.0.113.9"}]}}}
    (status,) = listener_statuses(blueprint, {"demo-bootstrap-out": ready}, [])
    assert status["bootstrap"] == "203.0.113.9:9094"


def test_ipv6_addresses_have_brackets() -> None:
    blueprint = blueprint_of_spec({"listeners": [outside("NodePort")]})
    placed = pod(0, '{"advertised": {"OUT": {"host": "fd00::5", "port": 30001}}}')
    assert listener_statuses(blueprint, {}, [placed])[0]["bootstrap"] == "[fd00::5]:30001"
    blueprint = blueprint_of_spec({"listeners": [outside("LoadBalancer")]})
    services = {"demo-bootstrap-out": {"status": {"loadBalancer": {"ingress": [{"ip": "fd00::9"}]}}}}
    assert listener_statuses(blueprint, services, [])[0]["bootstrap"] == "[fd00::9]:9094"


def test_a_node_is_reached_at_its_first_address_of_the_best_type() -> None:
    entries = [("Hostname", "node"), ("InternalIP", "10.0.0.5"), ("InternalIP", "fd00::5")]
    addresses = [{"type": kind, "address": address} for kind, address in entries]
    assert node_address({"status": {"addresses": addresses}}) == "10.0.0.5"
