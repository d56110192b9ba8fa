import json
from typing import Any

from tests.harness.operator.kubernetes.builders import blueprint_of_spec

from strandline_broker.config.broker import from_environment
from strandline_broker.server.endpoints import parse_placement
from strandline_cluster.model import Object
from strandline_operator.kubernetes.addresses import disallowed_rack_key, needs_node, node_address, placement
from strandline_operator.kubernetes.names import POD_ADDRESS_VARIABLE
from strandline_operator.kubernetes.objects import pod_template
from strandline_operator.kubernetes.settings import OperatorSettings

NODE: Object = {
    "metadata": {"name": "node-1", "labels": {"topology.kubernetes.io/zone": "zone-1", "shelf": "s7"}},
    "status": {
        "addresses": [
            {"type": "Hostname", "address": "node-1"},
            {"type": "InternalIP", "address": "10.0.0.11"},
        ]
    },
}


def services(**status: Any) -> dict[str, Object]:
    spec = {"ports": [{"port": 9094, "nodePort": 31234}]}
    return {"demo-broker-1-out": {"spec": spec, "status": status}}


def listener(kind: str, **more: Any) -> dict[str, Any]:
    return {"listeners": [{"name": "OUT", "port": 9094, "type": kind, **more}]}


def test_the_placement_is_empty_without_racks_and_external_addresses() -> None:
    blueprint = blueprint_of_spec({})
    assert not needs_node(blueprint)
    assert placement(blueprint, 1, None, {}) == "{}"


def test_the_rack_is_the_label_of_the_node() -> None:
    settings = OperatorSettings(rack_keys=("shel*", "no"))
    blueprint = blueprint_of_spec({"rack": {"topologyKey": "shelf"}}, settings=settings)
    assert placement(blueprint, 1, None, {}) is None
    assert placement(blueprint, 1, NODE, {}) == '{"rack":"s7"}'
    without = blueprint_of_spec({"rack": {"topologyKey": "no"}}, settings=settings)
    assert placement(without, 1, NODE, {}) == '{"rack":""}'


def test_a_disallowed_label_is_not_used_as_a_rack() -> None:
    blueprint = blueprint_of_spec({"rack": {"topologyKey": "shelf"}})
    assert disallowed_rack_key(blueprint) == "shelf"
    assert placement(blueprint, 1, NODE, {}) == "{}"
    for key in ("topology.kubernetes.io/zone", "topology.kubernetes.io/region", "kubernetes.io/hostname"):
        assert disallowed_rack_key(blueprint_of_spec({"rack": {"topologyKey": key}})) == ""


def test_hosts_as_racks_are_one_constraint() -> None:
    """The API server refuses a StatefulSet that names a key twice."""
    template = pod_template(blueprint_of_spec({"rack": {"topologyKey": "kubernetes.io/hostname"}}))
    assert [one["topologyKey"] for one in template["spec"]["topologySpreadConstraints"]] == [
        "kubernetes.io/hostname"
    ]


def test_required_host_spreading_uses_do_not_schedule() -> None:
    spec = {"podSpread": "Required", "rack": {"topologyKey": "topology.kubernetes.io/zone"}}
    zone, host = pod_template(blueprint_of_spec(spec))["spec"]["topologySpreadConstraints"]
    assert zone["whenUnsatisfiable"] == "ScheduleAnyway"
    assert (host["whenUnsatisfiable"], host["nodeTaintsPolicy"]) == ("DoNotSchedule", "Honor")


def test_the_pod_address_is_in_a_variable_that_older_brokers_ignore() -> None:
    assert not POD_ADDRESS_VARIABLE.startswith("STRANDLINE_")
    assert from_environment({POD_ADDRESS_VARIABLE: "10.0.0.7"}) == {"pod_address": "10.0.0.7"}


def test_a_broker_learns_its_machine_and_its_address() -> None:
    container = pod_template(blueprint_of_spec({}))["spec"]["containers"][0]
    assert {"STRANDLINE_NODE", POD_ADDRESS_VARIABLE} <= {variable["name"] for variable in container["env"]}


def test_a_node_port_is_reached_at_the_pods_own_node() -> None:
    text = placement(blueprint_of_spec(listener("NodePort")), 1, NODE, services())
    assert text is not None
    assert json.loads(text) == {"advertised": {"OUT": {"host": "10.0.0.11", "port": 31234}}}
    assert parse_placement(text).advertised["OUT"] == ("10.0.0.11", 31234)


def test_an_outside_address_of_the_node_is_preferred() -> None:
    outside = {"type": "ExternalIP", "address": "203.0.113.7"}
    node = {**NODE, "status": {"addresses": [*NODE["status"]["addresses"], outside]}}
    assert node_address(node) == "203.0.113.7"


def test_a_load_balancer_is_waited_for() -> None:
    blueprint = blueprint_of_spec(listener("LoadBalancer"))
    assert placement(blueprint, 1, None, services()) == "{}"
    ready = services(loadBalancer={"ingress": [{"ip": "198.51.100.4"}]})
    text = placement(blueprint, 1, None, ready)
    assert text == '{"advertised":{"OUT":{"host":"198.51.100.4","port":9094}}}'
    by_name = services(loadBalancer={"ingress": [{"hostname": "lb.example.org", "ip": ""}]})
    assert "lb.example.org" in str(placement(blueprint, 1, None, by_name))


def test_a_configured_advertised_address_wins() -> None:
    blueprint = blueprint_of_spec(listener("NodePort", advertisedHost="b%d.example.org"))
    assert not needs_node(blueprint)
    text = placement(blueprint, 1, None, services())
    assert text == '{"advertised":{"OUT":{"host":"b1.example.org","port":31234}}}'
